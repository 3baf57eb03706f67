//! Stops children for good, so that they handle their waiting messages first.

use std::time::Duration;

use super::Runner;
use crate::core::{ChildId, Outcome, Phase};
use crate::exit::Exit;
use crate::signals::Signal;
use crate::status::State;

impl Runner {
    /// Prepares a child for its drain. Call this before the core learns of the stop.
    pub(super) fn prepare_drain(&mut self, child: ChildId) {
        let now = self.now();
        let spec = &self.entries[&child].child;
        spec.leave_mailboxes();
        if spec.options.drains
            && let Some(generation) = self.core.resume(child, now)
        {
            self.start(child, generation);
        }
    }

    fn stops_for_good(&self, child: ChildId) -> bool {
        self.draining || !self.entries[&child].stops.is_empty()
    }

    /// Asks the current incarnation of a child to stop.
    pub(super) fn stop(&mut self, child: ChildId) {
        let now = self.now();
        let for_good = self.stops_for_good(child);
        let entry = self.entries.get_mut(&child).expect("the core refers to known children only");
        entry.record.set_state(State::Stopping);
        if !for_good {
            return entry.signals.send(Signal::Stop);
        }
        if let Some(claim) = &entry.child.claim {
            claim.seal();
        }
        let began = *entry.drain_began.get_or_insert(now);
        entry.signals.send(Signal::Drain(now.saturating_sub(began)));
    }

    /// Restarts a child that a message has ended during its drain, or while it waited for its turn to stop. Returns
    /// whether it did.
    pub(super) fn continue_drain(&mut self, child: ChildId, generation: u64, exit: &Exit) -> bool {
        let spec = &self.entries[&child].child;
        if !spec.options.drains || !self.stops_for_good(child) {
            return false;
        }
        let is_stopping = self.core.phase(child) == Phase::Stopping;
        if is_stopping && !spec.claim.as_ref().is_some_and(|claim| claim.mailbox.needs_drain()) {
            return false;
        }
        let Some(next) = self.core.replace(child, generation, exit, self.now()) else { return false };
        let outcome = Outcome::Restart(Duration::ZERO);
        self.entries[&child].report_exit(&self.link.registry, State::Starting, exit, &outcome);
        self.start(child, next);
        if is_stopping {
            self.stop(child);
        }
        true
    }
}
