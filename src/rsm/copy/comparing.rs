//! How a copy compares its state with each snapshot.
//!
//! A snapshot has the state at the end of a segment, so every copy takes a digest there. Another digest than the
//! writer's proves nothing yet, because the writer may be another release. The copy then reads the snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::prelude::*;

use super::Copy;
use crate::encoding::Digest;
use crate::rsm::StateMachine;
use crate::rsm::error::Reason;
use crate::rsm::format::Manifest;
use crate::rsm::state::{Comparison, ORDER_TRIALS, State};
use crate::rsm::store::Failure;

/// The digests that are kept. Only the last segments can still get a snapshot.
const MAX_DIGESTS: usize = 4;

/// The delay after a snapshot could not be read.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long a copy that closes waits for each part of the snapshot. It must also be able to close without a majority.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Comparisons {
    /// By the number of applied entries.
    digests: BTreeMap<u64, Digest>,
    /// The segment of the last snapshot that was compared or loaded.
    pub segment: u64,
    pub is_in_progress: bool,
    /// Whether that snapshot lacks data of this copy, because older code has written it, or it is damaged.
    pub lacks_data: bool,
}

impl Comparisons {
    pub fn remember(&mut self, entries: u64, digest: Digest) {
        self.digests.insert(entries, digest);
        if self.digests.len() > MAX_DIGESTS {
            self.digests.pop_first();
        }
    }

    /// Forgets the old state, because the copy has loaded the snapshot of this segment.
    pub fn restart(&mut self, segment: u64) {
        *self = Comparisons { segment, is_in_progress: self.is_in_progress, ..Comparisons::default() };
    }
}

impl<M: StateMachine> Copy<M> {
    /// Handles that the next entry belongs to a later segment.
    pub(super) fn end_segment(&mut self, next: u64) {
        if next >= self.marks.segment || self.entries() == self.marks.manifest.progress.entries {
            self.take_digest();
        }
    }

    fn take_digest(&mut self) {
        // A state without a digest has no snapshot either, which the next claim reports.
        if !self.comparisons.digests.contains_key(&self.entries())
            && let Ok(digest) = self.state().digest()
        {
            self.comparisons.remember(self.entries(), digest);
        }
    }

    pub(super) fn compare(&mut self, ctx: &mut Context<Self>) {
        let manifest = self.marks.manifest;
        let is_new = manifest.segment > self.comparisons.segment;
        if !is_new || self.comparisons.is_in_progress || self.entries() < manifest.progress.entries {
            return;
        }
        self.comparisons.lacks_data = false;
        // Release 0.3.0 writes snapshots without a digest.
        let description = self.marks.description.as_ref().filter(|it| it.segment == manifest.segment);
        let Some(theirs) = description.and_then(|description| description.digest) else { return };
        if self.entries() == manifest.progress.entries {
            self.take_digest();
        }
        let own = self.comparisons.digests.get(&manifest.progress.entries).copied();
        if own == Some(theirs) {
            self.comparisons.segment = manifest.segment;
            return;
        }
        self.comparisons.is_in_progress = true;
        let store = self.store.clone();
        let marks = self.marks.clone();
        let is_early = marks.is_early();
        let read = async move { store.read_snapshot(&marks).await };
        ctx.spawn(read.into_actor(self).map(move |snapshot, copy, ctx| {
            match (snapshot, &mut copy.state) {
                (Ok(Some(snapshot)), Some(state)) => {
                    match state.compare(own, theirs, &snapshot, manifest.progress, is_early) {
                        Comparison::OtherOrder(read) => {
                            return copy.try_order(snapshot, read, theirs, manifest, ctx);
                        }
                        comparison => copy.conclude(comparison, manifest, ctx),
                    }
                }
                (Err(Failure::Store(_)), _) => {
                    ctx.run_later(RETRY_DELAY, Self::end_comparison);
                    return;
                }
                // The snapshot was replaced, or it is damaged and the next one will replace it.
                _ => {}
            }
            copy.comparisons.segment = copy.comparisons.segment.max(manifest.segment);
            copy.end_comparison(ctx);
        }));
    }

    fn conclude(&mut self, comparison: Comparison, manifest: Manifest, ctx: &mut Context<Self>) {
        self.comparisons.lacks_data = comparison == Comparison::LacksFields;
        if comparison == Comparison::Differs && !mutant!(IgnoresDigests) {
            self.stop(Reason::Diverged { position: manifest.progress.position }, ctx);
        }
    }

    /// Finds out whether the order of a snapshot is random. The other machines of the thread run between the trials.
    fn try_order(
        &mut self,
        snapshot: Vec<u8>,
        read: Digest,
        theirs: Digest,
        manifest: Manifest,
        ctx: &mut Context<Self>,
    ) {
        let trials = async move {
            for _ in 0..ORDER_TRIALS {
                if State::<M>::digest_of_snapshot(&snapshot) != Some(read) {
                    return Comparison::Agrees;
                }
                tokio::task::yield_now().await;
            }
            if read.fields > theirs.fields { Comparison::LacksFields } else { Comparison::Differs }
        };
        ctx.spawn(trials.into_actor(self).map(move |comparison, copy, ctx| {
            copy.conclude(comparison, manifest, ctx);
            copy.comparisons.segment = copy.comparisons.segment.max(manifest.segment);
            copy.end_comparison(ctx);
        }));
    }

    /// Reads the snapshot before the copy closes. If it is damaged, this copy may have the only intact state.
    pub(super) fn check_snapshot(&mut self, ctx: &mut Context<Self>) {
        if self.comparisons.is_in_progress || self.marks.manifest_revision == 0 {
            return;
        }
        self.comparisons.is_in_progress = true;
        let now = self.shared.waiting().now();
        let store = self.store_until(now + CLOSING_TIMEOUT);
        let marks = self.marks.clone();
        let is_damaged = async move { matches!(store.read_snapshot(&marks).await, Err(Failure::Stop(_))) };
        ctx.spawn(is_damaged.into_actor(self).map(|is_damaged, copy, ctx| {
            copy.comparisons.lacks_data |= is_damaged;
            copy.end_comparison(ctx);
        }));
    }

    fn end_comparison(&mut self, ctx: &mut Context<Self>) {
        self.comparisons.is_in_progress = false;
        self.advance(ctx);
    }
}
