//! Waiting for a change of state that tasks share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// Waits until `check` returns a value. Code that changes what `check` reads must notify `changed` afterwards.
/// Cancel-safe.
///
/// [`Notify`] wakes tasks in a fixed order. tokio's `watch` channels wake them in random order, so a simulation that
/// waited for one could not be reproduced.
pub(crate) async fn wait_until<T>(changed: &Notify, mut check: impl FnMut() -> Option<T>) -> T {
    loop {
        // This comes first, so that a change on another thread right after the check is not missed.
        let notified = changed.notified();
        if let Some(found) = check() {
            return found;
        }
        notified.await;
    }
}

/// Counts pieces of work, so that a stop can wait for them.
#[derive(Default)]
pub(crate) struct Unfinished(Arc<(AtomicUsize, Notify)>);

/// A piece of [`Unfinished`] work, which ends when it is dropped.
pub(crate) struct Piece(Arc<(AtomicUsize, Notify)>);

impl Unfinished {
    pub(crate) fn begin(&self) -> Piece {
        self.0.0.fetch_add(1, Ordering::SeqCst);
        Piece(self.0.clone())
    }

    pub(crate) fn count(&self) -> usize {
        self.0.0.load(Ordering::SeqCst)
    }

    /// Waits until no piece is left.
    pub(crate) async fn ended(&self) {
        wait_until(&self.0.1, || (self.count() == 0).then_some(())).await;
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        let (count, ended) = &*self.0;
        if count.fetch_sub(1, Ordering::SeqCst) == 1 {
            ended.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_change_right_after_the_check_is_not_missed() {
        let changed = Notify::new();
        let mut value = None;
        let check = || {
            let seen = value.replace(7);
            changed.notify_waiters();
            seen
        };
        assert_eq!(wait_until(&changed, check).now_or_never(), Some(7));
    }
}
