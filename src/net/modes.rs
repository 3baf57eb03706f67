//! What this node has last seen of the modes of stores. It is a cache: the store decides what it executes.

use std::collections::BTreeMap;

use parking_lot::RwLock;

use super::Router;
use crate::logic::ids::ShardId;
use crate::logic::kv::{StoreMode, Successor};

/// The stores that are not writable.
pub(super) type Modes = RwLock<BTreeMap<ShardId, StoreMode>>;

impl Router {
    /// Returns the mode of a store.
    pub(crate) fn store_mode(&self, shard: ShardId) -> StoreMode {
        self.modes.read().get(&shard).cloned().unwrap_or_default()
    }

    /// Returns the cluster that has replaced this one, according to a store.
    pub(crate) fn successor(&self, shard: ShardId) -> Option<Successor> {
        if let StoreMode::Replaced(successor) = self.store_mode(shard) { Some(successor) } else { None }
    }

    /// Records the mode of a store. A change wakes those that [wait](Self::wait_until).
    pub(crate) fn note_store_mode(&self, shard: ShardId, mode: StoreMode) {
        if self.store_mode(shard) == mode {
            return;
        }
        match mode {
            StoreMode::Writable => self.modes.write().remove(&shard),
            mode => self.modes.write().insert(shard, mode),
        };
        self.wake();
    }
}
