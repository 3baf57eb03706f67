//! When and how a copy writes a snapshot. All copies see that one is due, and the first to claim it writes it.

use std::time::Duration;

use actix::prelude::*;

use super::Copy;
use crate::logic::clerk::ClerkError;
use crate::logic::kv::op::Revision;
use crate::rsm::StateMachine;
use crate::rsm::format::Marks;
use crate::rsm::state::encode;
use crate::rsm::store::{Claim, Failure};

/// How long the other copies wait for a copy that has claimed a snapshot, if its state is small.
const PATIENCE: Duration = Duration::from_secs(10);

/// They wait one more second for this many bytes, which the copy must first encode.
const BYTES_PER_SECOND: u64 = 10 << 20;

/// The delay after a claim that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Snapshots {
    step: Step,
    /// The segment and the revision of the manifest at the last claim. Until the watch shows others, the next claim
    /// would fail.
    tried: Option<(u64, Revision)>,
}

#[derive(Default)]
enum Step {
    #[default]
    Idle,
    Claiming,
    /// Waits until the copy has applied the entries that the snapshot frees.
    Claimed(Claim),
    Writing,
    /// The user of this copy may only read.
    Denied,
}

impl<M: StateMachine> Copy<M> {
    pub(super) fn advance_snapshot(&mut self, ctx: &mut Context<Self>) {
        let Some(state) = &self.state else { return };
        let Marks { segment, manifest, manifest_revision, is_claimed, .. } = self.marks;
        match self.snapshots.step {
            Step::Idle if !is_claimed && self.snapshots.tried != Some((segment, manifest_revision)) => {
                let log_bytes = state.progress.log_bytes.saturating_sub(manifest.progress.log_bytes);
                // So snapshots at most double the bytes that are written.
                if log_bytes >= M::SNAPSHOT_AFTER_BYTES.max(manifest.bytes).max(1) {
                    self.snapshots.tried = Some((segment, manifest_revision));
                    self.claim(PATIENCE + Duration::from_secs(2 * log_bytes / BYTES_PER_SECOND), ctx);
                }
            }
            Step::Claimed(claim) if state.progress.entries >= claim.entries => {
                self.write_snapshot(claim, ctx)
            }
            _ => {}
        }
    }

    fn claim(&mut self, patience: Duration, ctx: &mut Context<Self>) {
        self.snapshots.step = Step::Claiming;
        let store = self.store.clone();
        let marks = self.marks;
        let claim = async move { store.claim(marks, patience).await };
        ctx.spawn(claim.into_actor(self).map(|claim, copy, ctx| {
            match claim {
                Ok(claim) => copy.snapshots.step = claim.map_or(Step::Idle, Step::Claimed),
                Err(Failure::Store(ClerkError::PermissionDenied(_))) => copy.snapshots.step = Step::Denied,
                Err(failure) => {
                    copy.report(&failure);
                    ctx.run_later(RETRY_DELAY, |copy, ctx| {
                        copy.snapshots = Snapshots::default();
                        copy.advance(ctx);
                    });
                }
            }
            copy.advance(ctx);
        }));
    }

    /// After a failure, the claim expires, and any copy tries again.
    fn write_snapshot(&mut self, claim: Claim, ctx: &mut Context<Self>) {
        let state = self.state.as_ref().expect("only a copy with a state writes a snapshot");
        let progress = state.progress;
        let snapshot = match encode(&state.machine) {
            Ok(snapshot) => snapshot,
            Err(error) => {
                tracing::error!(
                    machine = self.shared.name,
                    "the state cannot be stored, so the log grows: {error}"
                );
                self.snapshots.step = Step::Idle;
                return;
            }
        };
        self.snapshots.step = Step::Writing;
        let store = self.store.clone();
        let write = async move { store.write_snapshot(claim, progress, snapshot.into()).await };
        ctx.spawn(write.into_actor(self).map(|written, copy, ctx| {
            if let Err(failure) = written {
                copy.report(&failure);
            }
            copy.snapshots.step = Step::Idle;
            copy.advance(ctx);
        }));
    }

    fn report(&self, failure: &Failure) {
        tracing::warn!(machine = self.shared.name, "snapshot of a replicated machine failed: {failure}");
    }
}
