//! How a copy loads its machine, and then follows the log.

use std::time::Duration;

use actix::prelude::*;

use super::Copy;
use crate::client::{Batch, RequestError};
use crate::logic::clerk::ClerkError;
use crate::rsm::StateMachine;
use crate::rsm::error::Reason;
use crate::rsm::state::State;
use crate::rsm::store::{Failure, Loaded};

/// The delay after a load that has failed for a reason that may pass.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// While a copy follows the log, `index` is that of the last entry that the load or the watch has brought.
pub(super) enum Phase {
    Loading,
    Following { watch: SpawnHandle, index: u64 },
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
        ctx.spawn(async move { store.load(known).await }.into_actor(self).map(|loaded, copy, ctx| {
            if !matches!(copy.phase, Phase::Loading) {
                return;
            }
            let outcome = match loaded {
                Ok(loaded) => copy.install(loaded, ctx),
                Err(Failure::Store(error)) => copy.load_failed(error, ctx),
                Err(Failure::Damaged(reason)) => Err(reason),
            };
            if let Err(reason) = outcome {
                copy.stop(reason, ctx);
            }
            copy.advance(ctx);
        }));
    }

    fn load_failed(&mut self, error: ClerkError, ctx: &mut Context<Self>) -> Result<(), Reason> {
        if self.shared.status.lock().is_none() {
            // The program that opens the machine gets the error, and drops this copy.
            self.shared.publish(Err(error.into()));
        } else if matches!(error, ClerkError::PermissionDenied(_)) {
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
        if let Some(snapshot) = snapshot {
            // Two large states may not fit into the memory.
            self.state = None;
            self.state = Some(State::restore(log.marks.manifest.progress, &snapshot)?);
        }
        for entry in log.after(self.entries()) {
            self.apply(entry)?;
        }
        // These may be from before a restore of the store. Otherwise the watch brings them again.
        self.arrived.clear();
        self.segment = 0;
        self.marks = log.marks;
        let follow = fut::wrap_stream(watch).map(|batch, copy: &mut Self, ctx| copy.follow(batch, ctx));
        self.phase = Phase::Following { watch: ctx.spawn(follow.finish()), index: log.marks.head };
        Ok(())
    }

    fn follow(&mut self, batch: Result<Batch, RequestError>, ctx: &mut Context<Self>) {
        // The load finds out what is wrong, if anything.
        if !batch.is_ok_and(|batch| self.note_changes(batch)) {
            self.load(ctx);
        }
        self.advance(ctx);
    }

    /// Returns false if the changes are not those that copies make.
    fn note_changes(&mut self, batch: Batch) -> bool {
        let Phase::Following { index, .. } = &mut self.phase else { return true };
        for event in batch.events {
            let key = &event.record.key;
            let record = (!event.is_deletion()).then_some(&event.record);
            if self.marks.note(self.store.keys.suffix(key), record).is_err() {
                return false;
            }
            // A write counts its entry in the head, and then puts it.
            if !event.is_deletion() && self.store.keys.is_entry(key) {
                *index += 1;
                if *index != self.marks.head {
                    return false;
                }
                self.arrived.insert(*index, event.record.value);
            }
        }
        batch.is_partial || *index == self.marks.head
    }

    /// Stops the copy for good. A restart would only meet the same command again.
    pub(super) fn stop(&mut self, reason: Reason, ctx: &mut Context<Self>) {
        match self.phase {
            Phase::Stopped(_) => return,
            Phase::Following { watch, .. } => drop(ctx.cancel_future(watch)),
            Phase::Loading => {}
        }
        tracing::error!(machine = self.shared.name, "copy of a replicated machine stopped: {reason}");
        self.shared.publish(Err(self.shared.stopped(reason.clone(), false)));
        self.phase = Phase::Stopped(reason);
        self.arrived.clear();
        self.state = None;
    }
}
