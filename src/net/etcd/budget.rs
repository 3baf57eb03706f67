//! Limits the memory that all calls of a port hold together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::logic::etcd::status::Status;

/// A number of bytes, and the error when they are used up.
#[derive(Debug)]
pub(super) struct Budget {
    free: AtomicUsize,
    refusal: Status,
}

/// A part of a budget, which is returned on drop.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    pub(super) fn new(bytes: usize, refusal: Status) -> Arc<Budget> {
        Arc::new(Budget { free: AtomicUsize::new(bytes), refusal })
    }

    /// Returns an empty share.
    pub(super) fn share(self: &Arc<Self>) -> Share {
        Share { budget: self.clone(), bytes: 0 }
    }
}

impl Share {
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), Status> {
        let change = |free: usize| (free + self.bytes).checked_sub(bytes);
        let changed = self.budget.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, change);
        changed.map_err(|_| self.budget.refusal.clone())?;
        self.bytes = bytes;
        Ok(())
    }

    /// Returns an empty share of the same budget.
    pub(super) fn another(&self) -> Share {
        self.budget.share()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.budget.free.fetch_add(self.bytes, Ordering::Relaxed);
    }
}
