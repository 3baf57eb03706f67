//! The size of a shard's store, and the total size of all stores on the node, which share its disk and memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::logic::capacity::{StoreLimit, Stored};
use crate::logic::kv::Deletions;

/// Returns the limit of all stores of the node together.
pub(crate) type TotalLimit = Arc<dyn Fn() -> StoreLimit + Send + Sync>;

/// The size of one store. Its applier updates it, and its Raft peer reads it.
#[derive(Debug)]
pub struct StoreSize {
    own: AtomicU64,
    history: AtomicU64,
    deletions: Mutex<Deletions>,
    node: Arc<AtomicU64>,
}

impl StoreSize {
    /// Creates the size of an empty store, which is counted in `node`.
    pub fn new(node: Arc<AtomicU64>) -> StoreSize {
        StoreSize { own: AtomicU64::new(0), history: AtomicU64::new(0), deletions: Mutex::default(), node }
    }

    /// Sets the size of the store in bytes.
    pub fn set(&self, bytes: u64) {
        let before = self.own.swap(bytes, Ordering::Relaxed);
        self.node.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Sets the size of the history in bytes, and the recent deletions in it. The node's total excludes the history.
    pub(crate) fn set_history(&self, bytes: u64, deletions: &Deletions) {
        self.history.store(bytes, Ordering::Relaxed);
        self.deletions.lock().clone_from(deletions);
    }

    pub(crate) fn deletions(&self) -> Deletions {
        self.deletions.lock().clone()
    }

    /// Returns the size of the store with its history.
    pub(crate) fn with_history(&self) -> u64 {
        self.own.load(Ordering::Relaxed) + self.history.load(Ordering::Relaxed)
    }

    /// Returns the current sizes.
    pub fn stored(&self) -> Stored {
        Stored { shard: self.own.load(Ordering::Relaxed), node: self.node.load(Ordering::Relaxed) }
    }
}

impl Drop for StoreSize {
    fn drop(&mut self) {
        self.set(0);
    }
}
