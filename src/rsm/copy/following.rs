//! How a copy loads its machine, and then follows the log.

use std::time::Duration;

use actix::prelude::*;

use super::Copy;
use crate::client::Batch;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::Revision;
use crate::rsm::error::Reason;
use crate::rsm::format::Stored;
use crate::rsm::state::State;
use crate::rsm::store::{Failure, Head, Loaded, may_pass};
use crate::rsm::{StateMachine, Status, audit};

/// The delay after a load that has failed for a reason that may pass.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// While a copy follows the log, `index` is that of the last entry that the load or the watch has brought, and
/// `revision` is that of the store at the last batch.
pub(super) enum Phase {
    Loading,
    Following { watch: SpawnHandle, index: u64, revision: Revision },
    Stopped(Reason),
}

impl<M: StateMachine> Copy<M> {
    /// Reads the machine again, because the watch has ended or the log does not fit the state.
    pub(super) fn load(&mut self, ctx: &mut Context<Self>) {
        if let Phase::Following { watch, .. } = self.phase {
            ctx.cancel_future(watch);
            self.phase = Phase::Loading;
            self.start_load(ctx);
        }
    }

    pub(super) fn start_load(&mut self, ctx: &mut Context<Self>) {
        let store = self.store.clone();
        let known = self.state.as_ref().map(|state| state.progress);
        let created = self.created;
        ctx.spawn(async move { store.load(known, created).await }.into_actor(self).map(
            |loaded, copy, ctx| {
                if !matches!(copy.phase, Phase::Loading) {
                    return;
                }
                let outcome = match loaded {
                    Ok(loaded) => copy.install(loaded, ctx),
                    Err(Failure::Store(error)) => copy.load_failed(error, ctx),
                    Err(Failure::Stop(reason)) => Err(reason),
                };
                if let Err(reason) = outcome {
                    copy.stop(reason, ctx);
                }
                copy.advance(ctx);
            },
        ));
    }

    fn load_failed(&mut self, error: ClerkError, ctx: &mut Context<Self>) -> Result<(), Reason> {
        if self.shared.status.lock().is_none() {
            // The program that opens the machine gets the error, and drops this copy.
            self.shared.publish(Err(error));
        } else if !may_pass(&error) {
            return Err(Reason::Refused(error));
        } else {
            ctx.run_later(RETRY_DELAY, Self::start_load);
        }
        Ok(())
    }

    fn install(
        &mut self,
        Loaded { log, snapshot, watch }: Loaded,
        ctx: &mut Context<Self>,
    ) -> Result<(), Reason> {
        self.marks = log.marks.clone();
        self.created = log.marks.created;
        if let Some(snapshot) = snapshot {
            let manifest = log.marks.manifest;
            let mut digest = None;
            if let Some(description) = &log.marks.description {
                self.identity.check(&description.identity)?;
                digest = description.digest.filter(|_| description.segment == manifest.segment);
            }
            self.recorder.end(self.state.as_ref());
            // Two large states may not fit into the memory.
            self.state = None;
            self.state = Some(State::restore(manifest.progress, &snapshot, digest, log.marks.is_early())?);
            self.applied_segment = manifest.segment;
            self.comparisons.restart(manifest.segment);
        }
        for entry in log.after(self.entries()) {
            self.apply(entry)?;
        }
        // These may be from before a restore of the store. Otherwise the watch brings them again.
        self.arrived.clear();
        self.writes.segment = 0;
        let follow = fut::wrap_stream(watch).map(|batch, copy: &mut Self, ctx| copy.follow(batch, ctx));
        self.phase =
            Phase::Following { watch: ctx.spawn(follow.finish()), index: log.marks.head, revision: 0 };
        Ok(())
    }

    fn follow(&mut self, batch: Result<Batch, ClerkError>, ctx: &mut Context<Self>) {
        if let (Ok(batch), Phase::Following { revision, .. }) = (&batch, &mut self.phase)
            && std::mem::replace(revision, batch.revision) != batch.revision
            && batch.events.is_empty()
        {
            self.check_head(ctx);
        }
        // The load finds out what is wrong, if anything.
        if !batch.is_ok_and(|batch| self.note_changes(batch)) {
            self.load(ctx);
        }
        self.advance(ctx);
    }

    /// A watch does not notice that another cluster answers it, so an idle copy reads the head now and then.
    fn check_head(&self, ctx: &mut Context<Self>) {
        let applied = Head { entries: self.entries(), created: self.created };
        let store = self.store.clone();
        let read = async move {
            let _chore = store.client.begin_chore().await;
            store.head().await
        };
        ctx.spawn(read.into_actor(self).map(move |head, copy, ctx| {
            if !head.is_ok_and(|head| !head.contradicts(&applied)) {
                copy.load(ctx);
            }
        }));
    }

    /// Returns false if the copy must load the machine, above all if the changes are not those that copies make.
    fn note_changes(&mut self, batch: Batch) -> bool {
        let is_new = self.entries() == 0;
        let Phase::Following { index, .. } = &mut self.phase else { return true };
        for event in batch.events {
            let key = &event.record.key;
            let record = (!event.is_deletion()).then_some(&event.record);
            if self.marks.note(self.store.keys.suffix(key), record).is_err() || self.marks.head < *index {
                return false;
            }
            if self.created == 0 {
                self.created = self.marks.created;
            }
            // A write counts its entry in the head, and then puts it.
            if let Some(segment) = self.store.keys.segment_of_entry(key).filter(|_| !event.is_deletion()) {
                *index += 1;
                if *index != self.marks.head || self.created != self.marks.created {
                    return false;
                }
                self.arrived.insert(*index, Stored { segment, bytes: event.record.value });
            }
        }
        let has_missed_first_state =
            is_new && self.marks.description.as_ref().is_some_and(|it| it.segment > 0);
        !has_missed_first_state
            && batch.revision >= batch.upto
            && (batch.is_partial || *index == self.marks.head)
    }

    /// Stops the copy for good. A restart would only meet the same command again.
    pub(super) fn stop(&mut self, reason: Reason, ctx: &mut Context<Self>) {
        match self.phase {
            Phase::Stopped(_) => return,
            Phase::Following { watch, .. } => drop(ctx.cancel_future(watch)),
            Phase::Loading => {}
        }
        if reason != Reason::Closed {
            tracing::error!(machine = self.shared.name, "copy of a replicated machine stopped: {reason}");
        }
        audit::note_stop(&self.shared.name, &reason);
        // Any other reason may have left a command half applied.
        self.recorder.end(self.state.as_ref().filter(|_| reason == Reason::Closed));
        let last = self.shared.status.lock().clone().and_then(Result::ok).unwrap_or_default();
        self.shared.publish(Ok(Status { stopped: Some(reason.clone()), ..last }));
        self.phase = Phase::Stopped(reason);
        self.arrived.clear();
        self.state = None;
    }
}
