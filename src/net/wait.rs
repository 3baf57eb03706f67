//! Waiting for a change of state that tasks share.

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
