//! What this node has last seen of the modes of stores. It is a cache: the store decides what it executes.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use tokio::sync::Notify;

use crate::logic::ids::ShardId;
use crate::logic::kv::{StoreMode, Successor};
use crate::net::wait::wait_until;

#[derive(Default)]
pub(crate) struct Modes {
    /// The stores that are not writable.
    modes: RwLock<BTreeMap<ShardId, StoreMode>>,
    changed: Notify,
    /// How often the etcd port of each shard has left its replica or returned to it. The simulation reads this.
    source_changes: RwLock<BTreeMap<ShardId, u64>>,
}

impl Modes {
    /// Returns the mode of a store.
    pub(crate) fn store_mode(&self, shard: ShardId) -> StoreMode {
        self.modes.read().get(&shard).cloned().unwrap_or_default()
    }

    /// Returns the cluster that has replaced this one, according to a store.
    pub(crate) fn successor(&self, shard: ShardId) -> Option<Successor> {
        if let StoreMode::Replaced(successor) = self.store_mode(shard) { Some(successor) } else { None }
    }

    /// Records the mode of a store.
    pub(crate) fn note_store_mode(&self, shard: ShardId, mode: StoreMode) {
        if self.store_mode(shard) == mode {
            return;
        }
        match mode {
            StoreMode::Writable => self.modes.write().remove(&shard),
            mode => self.modes.write().insert(shard, mode),
        };
        self.changed.notify_waiters();
    }

    pub(crate) fn count_source_change(&self, shard: ShardId) {
        *self.source_changes.write().entry(shard).or_default() += 1;
    }

    /// Returns how often the etcd port of a shard has switched its source. The count is odd while the port bypasses the
    /// local replica.
    pub(crate) fn source_changes(&self, shard: ShardId) -> u64 {
        self.source_changes.read().get(&shard).copied().unwrap_or(0)
    }

    /// Waits until a store has another mode than this one.
    pub(crate) async fn wait_for_change(&self, shard: ShardId, seen: &StoreMode) {
        wait_until(&self.changed, || (self.store_mode(shard) != *seen).then_some(())).await;
    }
}
