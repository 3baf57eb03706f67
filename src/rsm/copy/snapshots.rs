//! When and how a copy writes a snapshot. All copies see that one is due, and the first to claim it writes it.

use std::time::Duration;

use actix::prelude::*;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Copy, Stage};
use crate::encoding::Digest;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::Revision;
use crate::rsm::format::{Flag, Manifest, Marks};
use crate::rsm::identity::Description;
use crate::rsm::state::{CodecError, encode};
use crate::rsm::store::{Failure, SnapshotClaim, is_full};
use crate::rsm::{StateMachine, audit};

/// How long the other copies wait for a sign of life from a copy that has claimed a snapshot.
const PATIENCE: Duration = Duration::from_secs(10);

/// The delay after a failure, and the multiple of the time for encoding that is added to it.
const RETRY_DELAY: Duration = Duration::from_secs(5);
const RETRY_FACTOR: u32 = 10;

#[derive(Default)]
pub(super) struct Snapshots {
    step: Step,
    /// The segment and the revision of the manifest at the last claim. Until the watch shows others, the next claim
    /// would fail.
    tried: Option<(u64, Revision)>,
    /// Whether the copy has made a claim in its present stage.
    pub has_tried: bool,
    /// The segment of the last manifest that the copy has seen.
    seen: u64,
    /// The last manifest that it has written, which the watch may not have shown yet.
    pub written: Manifest,
    encoding_time: Duration,
    pub error: Option<String>,
    /// Whether the error is that the store was full.
    pub was_refused: bool,
    /// Whether the copy has just tried to set [`Flag::Blocked`], or may not.
    is_flagging: bool,
}

#[derive(Default)]
enum Step {
    #[default]
    Idle,
    Claiming,
    /// Waits until the copy has applied the entries that the snapshot frees.
    Claimed(SnapshotClaim),
    Writing,
    /// Waits after a failure.
    Resting,
    /// The user of this copy may only read.
    Denied,
}

impl Snapshots {
    pub fn is_in_progress(&self) -> bool {
        matches!(self.step, Step::Claiming | Step::Claimed(_) | Step::Writing)
    }
}

impl<M: StateMachine> Copy<M> {
    /// Handles a new manifest, if there is one.
    pub(super) fn note_snapshot(&mut self) {
        if self.snapshots.seen != self.marks.manifest.segment {
            self.snapshots.seen = self.marks.manifest.segment;
            self.snapshots.error = None;
            self.snapshots.was_refused = false;
            self.state_mut().bytes = self.room().used();
        }
    }

    /// Whether the copy may apply an entry of a later segment. Its snapshot must have the state just before.
    pub(super) fn may_leave_segment(&mut self, ctx: &mut Context<Self>) -> bool {
        self.write_if_reached(ctx);
        !matches!(self.snapshots.step, Step::Claiming)
    }

    pub(super) fn advance_snapshot(&mut self, ctx: &mut Context<Self>) {
        self.write_if_reached(ctx);
        let Marks { segment, manifest, manifest_revision, is_claimed, .. } = self.marks;
        if !matches!(self.snapshots.step, Step::Idle)
            || self.snapshots.tried == Some((segment, manifest_revision))
            || self.comparisons.is_in_progress
            || (self.snapshots.has_tried && self.stage != Stage::Serving)
            || self.entries() == 0
        {
            return;
        }
        let room = self.room();
        // So snapshots at most double the bytes that are written.
        let due_bytes = audit::snapshot_after_bytes::<M>().max(manifest.bytes).max(1);
        // The first claim may be that of a process which has ended right after its command. Later ones are left alone,
        // or new copies could keep each other from finishing.
        let takes_over =
            self.stage == Stage::Opening && room.log / 2 >= due_bytes && segment == manifest.segment + 1;
        if is_claimed && !takes_over {
            return;
        }
        let is_due = room.log >= due_bytes
            || room.is_tight()
            || self.writes.needs_snapshot
            || self.marks.has(Flag::MayDrop);
        let is_unfinished = segment > manifest.segment;
        if let Some(position) = self.state().ignored_at() {
            // During a rolling upgrade, a newer copy writes the snapshot long before it is overdue. A simulation that
            // takes early snapshots must not shorten that grace period.
            let is_overdue = room.log / 2 >= due_bytes.max(M::SNAPSHOT_AFTER_BYTES) || room.is_tight();
            if is_overdue && !self.marks.has(Flag::Blocked) && !self.snapshots.is_flagging {
                self.flag_blocked(ctx);
            }
            if is_overdue && self.snapshots.error.is_none() {
                self.report(&CodecError::Ignored(position).of_state());
            }
        } else if is_due || is_unfinished || self.comparisons.lacks_data || self.lacks_description() {
            self.claim(ctx);
        }
    }

    /// Whether the store does not say what the machine is, or how it began. A copy that only reads leaves it so.
    fn lacks_description(&self) -> bool {
        self.writes.has_written
            && self.marks.description.as_deref().is_none_or(
                |Description { identity, digest, first_state, .. }| {
                    (self.marks.manifest.segment == 0 && digest.is_some() && first_state.is_none())
                        || self.identity.adds_to(identity, self.state().progress.version)
                },
            )
    }

    fn claim(&mut self, ctx: &mut Context<Self>) {
        self.snapshots.step = Step::Claiming;
        self.snapshots.tried = Some((self.marks.segment, self.marks.manifest_revision));
        self.snapshots.has_tried = true;
        if mutant!(OpensBeforeSnapshot) && self.stage == Stage::Opening {
            self.stage = Stage::Serving;
        }
        if self.stage == Stage::Opening {
            self.limit_opening(ctx);
        }
        // A local client cannot renew the claim while it encodes.
        let patience = PATIENCE + 2 * self.snapshots.encoding_time;
        let store = self.store.clone();
        // The reply to the first write may have come before the watch has shown the head.
        let marks = Marks { created: self.created, ..self.marks.clone() };
        let claim = async move { store.claim(&marks, patience).await };
        ctx.spawn(claim.into_actor(self).map(|claim, copy, ctx| {
            match claim {
                Ok(claim) => copy.snapshots.step = claim.map_or(Step::Idle, Step::Claimed),
                Err(Failure::Store(ClerkError::PermissionDenied(_))) => copy.snapshots.step = Step::Denied,
                Err(Failure::Store(error)) => copy.snapshot_failed(&error, ctx),
                Err(Failure::Stop(reason)) => copy.stop(reason, ctx),
            }
            copy.advance(ctx);
        }));
    }

    /// Lets the copy serve although the store takes no writes, or its watch is stuck.
    fn limit_opening(&self, ctx: &mut Context<Self>) {
        ctx.run_later(self.store.client.deadline().unwrap_or(PATIENCE), |copy, ctx| {
            if copy.stage == Stage::Opening && !matches!(copy.snapshots.step, Step::Writing) {
                copy.stage = Stage::Serving;
                copy.advance(ctx);
            }
        });
    }

    /// Tells operators that this copy cannot write the snapshot that is overdue.
    fn flag_blocked(&mut self, ctx: &mut Context<Self>) {
        self.snapshots.is_flagging = true;
        let store = self.store.clone();
        let marks = self.marks.clone();
        let flag = async move {
            // If the flag does not appear, this is repeated.
            let outcome = store.set_flag(&marks, Flag::Blocked).await;
            tokio::time::sleep(RETRY_DELAY).await;
            outcome
        };
        ctx.spawn(flag.into_actor(self).map(|outcome, copy, ctx| {
            copy.snapshots.is_flagging = matches!(outcome, Err(ClerkError::PermissionDenied(_)));
            copy.advance(ctx);
        }));
    }

    fn write_if_reached(&mut self, ctx: &mut Context<Self>) {
        if self.marks.has(Flag::MayDrop)
            && let Some(state) = &mut self.state
        {
            state.give_up_ignored();
        }
        let Step::Claimed(claim) = self.snapshots.step else { return };
        let progress = self.state().progress;
        if progress.entries < claim.entries {
            return;
        }
        self.snapshots.step = Step::Writing;
        let encoded = self.encode_state(claim);
        let identity = match &self.marks.description {
            Some(recorded) => self.identity.following(&recorded.identity, progress.version),
            None => self.identity.clone(),
        };
        let store = self.store.clone();
        let write = async move {
            let written = match encoded {
                Ok((snapshot, digest)) => {
                    let description = Description {
                        identity,
                        segment: claim.segment,
                        digest: Some(digest),
                        first_state: None,
                    };
                    store
                        .write_snapshot(
                            claim,
                            progress,
                            snapshot.into(),
                            description,
                            M::VERSION > progress.version,
                        )
                        .await
                }
                Err(error) => Err(error.of_state()),
            };
            if written.is_err() {
                store.release(claim).await;
            }
            written
        };
        ctx.spawn(write.into_actor(self).map(|written, copy, ctx| {
            copy.snapshots.step = Step::Idle;
            match written {
                Ok(Some(manifest)) => {
                    copy.snapshots.written = manifest;
                    copy.snapshots.error = None;
                }
                Ok(None) => {}
                Err(error) => copy.snapshot_failed(&error, ctx),
            }
            copy.advance(ctx);
        }));
    }

    fn encode_state(&mut self, claim: SnapshotClaim) -> Result<(Vec<u8>, Digest), CodecError> {
        // The entries since the claim may have had such data.
        if let Some(position) = self.state().ignored_at() {
            return Err(CodecError::Ignored(position));
        }
        if std::mem::take(&mut self.state_mut().has_ignored_blanks) {
            tracing::info!(
                machine = self.shared.name,
                "the snapshot leaves out blank fields of a later VERSION"
            );
        }
        let (_encoding, ended) = oneshot::channel();
        // Without the thread of the clerk, the snapshot fails anyway.
        let _ = self.store.client.run_timer(self.store.clone().keep_claim(claim, ended));
        let began = Instant::now();
        let encoded = encode(&self.state().machine);
        self.snapshots.encoding_time = began.elapsed();
        let (snapshot, digest) = encoded?;
        self.state_mut().bytes = snapshot.len() as u64;
        self.comparisons.remember(self.entries(), digest);
        Ok((snapshot, digest))
    }

    fn snapshot_failed(&mut self, error: &ClerkError, ctx: &mut Context<Self>) {
        self.snapshots.step = Step::Resting;
        self.report(error);
        ctx.run_later(RETRY_DELAY + RETRY_FACTOR * self.snapshots.encoding_time, |copy, ctx| {
            copy.snapshots.step = Step::Idle;
            copy.snapshots.tried = None;
            copy.advance(ctx);
        });
    }

    fn report(&mut self, error: &ClerkError) {
        self.snapshots.error = Some(error.to_string());
        self.snapshots.was_refused = is_full(error);
        tracing::warn!(machine = self.shared.name, "snapshot of a replicated machine failed: {error}");
    }
}
