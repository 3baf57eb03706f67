//! Tells the connections and calls of a port that the node stops, and waits for them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use crate::net::wait::{Unfinished, wait_until};

/// How long a node that stops waits for the calls that it has accepted.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Stop {
    has_begun: AtomicBool,
    beginning: Notify,
    pub(super) connections: Unfinished,
}

impl Stop {
    /// Returns when the node has begun to stop.
    pub(super) async fn begun(&self) {
        wait_until(&self.beginning, || self.has_begun.load(Ordering::SeqCst).then_some(())).await;
    }

    /// Begins the stop. Waits a limited time for all connections to end, and for the clean-ups of their calls.
    pub(super) async fn drain(&self, clean_ups: &Unfinished) {
        self.has_begun.store(true, Ordering::SeqCst);
        self.beginning.notify_waiters();
        let ended = async {
            self.connections.ended().await;
            clean_ups.ended().await;
        };
        if timeout(DRAIN_TIMEOUT, ended).await.is_err() {
            tracing::info!(
                connections = self.connections.count(),
                "closing connections to the etcd port that are still open {DRAIN_TIMEOUT:?} after the stop began; \
                 their clients must repeat unfinished calls at another node"
            );
        }
    }
}
