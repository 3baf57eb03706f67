//! Measures the connections with another node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bound of the first bucket of round trips. Each further one is twice as high.
pub(super) const FIRST_BUCKET: Duration = Duration::from_micros(100);
pub(super) const BUCKETS: usize = 16;

/// What has passed over both connections with a node since this one started.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(super) sent_bytes: AtomicU64,
    pub(super) received_bytes: AtomicU64,
    /// The time for which a connection has been in the middle of a frame that went on arriving.
    backlog_nanos: AtomicU64,
    /// The number of answered pings in each bucket, and above the last.
    pub(super) round_trips: [AtomicU64; BUCKETS + 1],
    /// The sum of their times.
    pub(super) round_trip_nanos: AtomicU64,
}

impl Traffic {
    /// Returns for how long in all the messages of the node have waited behind long ones.
    #[cfg(feature = "server")]
    pub(crate) fn backlog(&self) -> Duration {
        Duration::from_nanos(self.backlog_nanos.load(Ordering::Relaxed))
    }

    pub(super) fn count_backlog(&self, time: Duration) {
        self.backlog_nanos.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }

    pub(super) fn count_round_trip(&self, time: Duration) {
        let bucket = (0..BUCKETS).take_while(|bucket| time > FIRST_BUCKET * (1 << bucket)).count();
        self.round_trips[bucket].fetch_add(1, Ordering::Relaxed);
        self.round_trip_nanos.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }
}
