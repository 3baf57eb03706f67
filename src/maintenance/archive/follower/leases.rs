//! Tracks the leases of a cluster. Leases have no history, so the follower polls them and compares the results.
//!
//! The lease of a changed key is looked up when the change is read. All other leases are found by an incremental scan
//! of one page per shard and poll, so an idle cluster with 100,000 leases serves only one page at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use futures_util::future::try_join_all;
use futures_util::stream::{StreamExt, TryStreamExt, iter};
use xxhash_rust::xxh3::xxh3_64;

use super::super::format::Block;
use crate::client::{Client, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Event, LeaseId, LeaseStatus, Lifetime, LoadedLease, Op, OpResult, Revision};
use crate::maintenance::backup::LeaseTable;

/// Listing all leases is cheaper than looking up more than this many.
const MAX_LOOKUPS: usize = 4096;
const LOOKUPS_IN_FLIGHT: usize = 64;
const LEASES_IN_BLOCK: usize = 8192;

#[derive(Default)]
pub(super) struct Leases {
    /// All known leases. Shared with the keeper, which writes them into bases.
    pub known: Arc<LeaseTable>,
    /// The wrapping sum of the hashes of the known leases.
    digest: u64,
    /// For each shard whose scan is incomplete, the last lease that was read.
    cursors: BTreeMap<ShardId, LeaseId>,
    /// The leases that have changed since the last point.
    unsaved: BTreeSet<LeaseId>,
    /// The leases that key changes refer to, and that still have to be looked up.
    doubtful: BTreeSet<LeaseId>,
}

fn hash(lease: &LoadedLease) -> u64 {
    xxh3_64(&rmp_serde::to_vec(lease).expect("plain data has a MessagePack form"))
}

impl Leases {
    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    fn set(&mut self, id: LeaseId, status: Option<LeaseStatus>) {
        let lease = status.map(|it| LoadedLease::new(id, it.ttl_ms, (!it.unowned).then_some(it.owner)));
        if self.known.get(&id) == lease.as_ref() {
            return;
        }
        self.unsaved.insert(id);
        self.digest = self.digest.wrapping_add(lease.as_ref().map_or(0, hash));
        let known = Arc::make_mut(&mut self.known);
        let old = match lease {
            Some(lease) => known.insert(id, lease),
            None => known.remove(&id),
        };
        self.digest = self.digest.wrapping_sub(old.as_ref().map_or(0, hash));
    }

    /// Reads the next page of leases from each of `shards`, and returns the shards' revisions.
    pub(super) async fn scan(
        &mut self,
        client: &Client,
        shards: &[ShardId],
    ) -> Result<Vec<Revision>, ClerkError> {
        let read = async |shard: &ShardId| {
            client.with_shard(*shard).read(Op::Leases { after: self.cursors.get(shard).copied() }).await
        };
        let replies = try_join_all(shards.iter().map(read)).await?;
        let mut revisions = Vec::new();
        for (&shard, reply) in shards.iter().zip(replies) {
            let OpResult::Leases { leases, more } = reply.result else { return Err(unexpected_response()) };
            let first = Bound::Included(LeaseId { shard, revision: 0 });
            let first = self.cursors.remove(&shard).map_or(first, Bound::Excluded);
            let cursor = leases.last().map(|last| last.lease).filter(|_| more);
            self.cursors.extend(cursor.map(|cursor| (shard, cursor)));
            let last = Bound::Included(cursor.unwrap_or(LeaseId { shard, revision: Revision::MAX }));
            let is_absent = |id: &LeaseId| leases.binary_search_by_key(id, |status| status.lease).is_err();
            let ended = Vec::from_iter(self.known.range((first, last)).map(|(id, _)| *id).filter(is_absent));
            ended.into_iter().for_each(|id| self.set(id, None));
            leases.into_iter().for_each(|status| self.set(status.lease, Some(status)));
            revisions.push(reply.revision);
        }
        Ok(revisions)
    }

    /// Reads all leases of these shards.
    pub(super) async fn scan_all(
        &mut self,
        client: &Client,
        mut shards: Vec<ShardId>,
    ) -> Result<(), ClerkError> {
        self.cursors.retain(|shard, _| !shards.contains(shard));
        while !shards.is_empty() {
            self.scan(client, &shards).await?;
            shards.retain(|shard| self.cursors.contains_key(shard));
        }
        Ok(())
    }

    /// Queues lookups for a change: of the key's new lease if that is unknown, and of its old lease, which may have
    /// ended.
    pub(super) fn note(&mut self, Event { record, previous }: &Event) {
        if let Lifetime::Lease(id) = record.lifetime
            && !self.known.contains_key(&id)
        {
            self.doubtful.insert(id);
        }
        if let Some(previous) = previous.as_ref().filter(|previous| previous.lifetime != record.lifetime)
            && let Lifetime::Lease(id) = previous.lifetime
        {
            self.doubtful.insert(id);
        }
    }

    /// Looks up the leases that `note` has queued.
    pub(super) async fn resolve(&mut self, client: &Client) -> Result<(), ClerkError> {
        if self.doubtful.len() > MAX_LOOKUPS {
            let shards = BTreeSet::from_iter(self.doubtful.iter().map(|id| id.shard));
            self.scan_all(client, Vec::from_iter(shards)).await?;
        } else {
            let lookups = self.doubtful.iter().map(async |id| Ok((*id, client.lease_status(*id).await?)));
            let found: Result<Vec<_>, ClerkError> =
                iter(lookups).buffered(LOOKUPS_IN_FLIGHT).try_collect().await;
            found?.into_iter().for_each(|(id, status)| self.set(id, status));
        }
        self.doubtful.clear();
        Ok(())
    }

    /// Returns the blocks for the next point: all leases, or those that have changed.
    pub(super) fn blocks(&self, is_complete: bool) -> Vec<Block> {
        let mut blocks = Vec::from_iter(is_complete.then_some(Block::AllLeasesEnded));
        let ids = if is_complete { Vec::from_iter(self.known.keys()) } else { Vec::from_iter(&self.unsaved) };
        for ids in ids.chunks(LEASES_IN_BLOCK) {
            let granted = Vec::from_iter(ids.iter().filter_map(|id| self.known.get(id).cloned()));
            let ended = Vec::from_iter(ids.iter().map(|id| **id).filter(|id| !self.known.contains_key(id)));
            blocks.extend((!granted.is_empty()).then_some(Block::Granted(granted)));
            blocks.extend((!ended.is_empty()).then_some(Block::Ended(ended)));
        }
        blocks
    }

    /// Records that the current state of all leases has been saved in a point.
    pub(super) fn note_saved(&mut self) {
        self.unsaved.clear();
    }
}
