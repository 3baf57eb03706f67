//! Keeps track of the leases of a cluster. They have no history, so the follower compares lists.
//!
//! The lease of a changed key is looked up with that change. The others are listed, one page of each shard for each
//! point, so that 100,000 leases cost an idle cluster no more than a page of them.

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
use crate::node::maintenance::backup::LeaseTable;

/// Listing all leases is cheaper than looking up more than this many.
const MAX_LOOKUPS: usize = 4096;
const LOOKUPS_IN_FLIGHT: usize = 64;
const LEASES_IN_BLOCK: usize = 8192;

#[derive(Default)]
pub(super) struct Leases {
    /// Shared with the keeper, which gives them to a base.
    pub known: Arc<LeaseTable>,
    /// The sum of their hashes.
    digest: u64,
    /// The last lease of each shard's last page, unless that was the end of its list.
    cursors: BTreeMap<ShardId, LeaseId>,
    /// The leases whose state no point has yet.
    unsaved: BTreeSet<LeaseId>,
    /// The leases that changes have named, and that are still to be looked up.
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

    /// Reads the next page of each of these shards, and returns their revisions.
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

    /// Notes the lease that a change has given a key, and the one that it has taken away, which may have ended.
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

    /// Looks up the leases that were noted.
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

    /// Notes that a point has the present state.
    pub(super) fn note_saved(&mut self) {
        self.unsaved.clear();
    }
}
