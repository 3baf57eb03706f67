//! Handles reports from children and requests about them.

use super::{ChildEntry, Runner};
use crate::child::AnyChild;
use crate::core::{ChildId, Outcome, Phase};
use crate::current::ActorId;
use crate::event::EventKind;
use crate::exit::Exit;
use crate::handle::{ChildError, Reply};
use crate::registry::Registry;
use crate::status::State;

impl Runner {
    pub(super) fn child_up(&mut self, child: ChildId, generation: u64) {
        let now = self.now();
        if !self.core.up(child, generation, now) {
            // An incarnation that starts for a drain stays in the state `Stopping`.
            if let Some(entry) = self.entries.get(&child)
                && entry.child.options.drains
                && entry.drain_began.is_some()
            {
                entry.publish(&self.link.registry, EventKind::Started);
            }
            return;
        }
        let entry = self.entries.get_mut(&child).expect("the core refers to known children only");
        entry.record.set_state(State::Running);
        if let Some(reply) = entry.start.take() {
            let _ = reply.send(Ok(generation));
        }
        entry.publish(&self.link.registry, EventKind::Started);
        tracing::debug!(actor = &*entry.record.path, generation, "up");
    }

    pub(super) fn child_exited(&mut self, child: ChildId, generation: u64, exit: Exit) {
        let now = self.now();
        let Some(entry) = self.entries.get(&child) else { return };
        if entry.signals.has_taken_message() {
            self.core.took_message(child, generation);
        }
        if self.continue_drain(child, generation, &exit) {
            return;
        }
        let outcome = self.core.exited(child, generation, &exit, now);
        if outcome == Outcome::Stale {
            return;
        }
        let done = self.core.phase(child) == Phase::Done;
        let state = match &outcome {
            _ if done => State::Stopped,
            Outcome::Restart(_) => State::BackingOff,
            _ => State::Starting,
        };
        let entry = self.entries.get_mut(&child).expect("the entry was found above");
        entry.report_exit(&self.link.registry, state, &exit, &outcome);
        // A child that ends with its supervisor may also start again with it.
        if done && (!self.core.is_closing() || !entry.stops.is_empty()) {
            entry.child.close_mailboxes(&entry.record.path);
        }
        for reply in entry.stops.drain(..) {
            let _ = reply.send(Ok(exit.clone()));
        }
        if outcome != Outcome::Expected || done {
            entry.fail_start(exit);
        }
    }

    pub(super) fn start_child(&mut self, child: AnyChild, reply: Reply<u64>) {
        let error = if self.core.is_closing() {
            ChildError::SupervisorGone
        } else if !child.has_valid_name() {
            ChildError::BadName(child.name.to_string())
        } else if self.names.get(&child.name).is_some_and(|other| !self.core.remove_ended(*other)) {
            ChildError::Duplicate(child.name.to_string())
        } else {
            self.remove_finished();
            self.add_child(child, Some(reply));
            return;
        };
        let _ = reply.send(Err(error));
    }

    pub(super) fn stop_child(&mut self, name: &str, reply: Reply<Exit>) {
        let Some(&id) = self.names.get(name) else {
            let _ = reply.send(Err(ChildError::Unknown(name.to_owned())));
            return;
        };
        self.prepare_drain(id);
        let alive = self.core.stop_child(id);
        let entry = self.entries.get_mut(&id).expect("named children have an entry");
        if alive {
            entry.stops.push(reply);
        } else {
            entry.record.set_state(State::Stopped);
            entry.child.close_mailboxes(&entry.record.path);
            entry.fail_start(Exit::Stopped);
            let _ = reply.send(Ok(Exit::Stopped));
        }
    }
}

impl ChildEntry {
    pub(super) fn report_exit(&self, registry: &Registry, state: State, exit: &Exit, outcome: &Outcome) {
        self.record.note_exit(state, Some(exit));
        log_exit(&self.actor, exit, outcome);
        self.publish(registry, EventKind::Exited(exit.clone()));
        if let Outcome::Restart(delay) = outcome {
            self.publish(registry, EventKind::Restarting(*delay));
        }
    }

    fn publish(&self, registry: &Registry, kind: EventKind) {
        if let Some(claim) = &self.child.claim {
            claim.mailbox.monitors.publish(&self.actor, &kind);
        }
        registry.subscribers.publish(&self.actor, &kind);
    }

    /// Answers the request to start the child with an error, if it is still open.
    fn fail_start(&mut self, exit: Exit) {
        if let Some(reply) = self.start.take() {
            let _ = reply.send(Err(ChildError::NotStarted(exit)));
        }
    }
}

fn log_exit(ActorId { path, generation }: &ActorId, exit: &Exit, outcome: &Outcome) {
    let actor = &**path;
    match outcome {
        Outcome::Restart(delay) => {
            tracing::warn!(
                actor,
                generation,
                delay_ms = delay.as_millis() as u64,
                "actor exited, restarting it: {exit}"
            );
        }
        Outcome::GiveUp => tracing::error!(actor, generation, "actor exited, restart limit reached: {exit}"),
        Outcome::NotRestarted if exit.is_failure() => {
            tracing::warn!(actor, generation, "actor exited: {exit}")
        }
        _ => tracing::debug!(actor, generation, "actor exited: {exit}"),
    }
}
