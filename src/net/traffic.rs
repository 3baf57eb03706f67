//! Measures the connections with another node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The upper bound of the first bucket of round trips. Each further one is twice as high.
pub(super) const FIRST_BUCKET: Duration = Duration::from_micros(100);
pub(super) const BUCKETS: usize = 16;

/// The maximum that an unfinished wait for the next piece of a frame adds to the backlog. Unfinished waits must count,
/// because after a pause of this process, the replicas' timers may fire before the connections read what has arrived.
/// The limit also bounds the extra delay in detecting a node that fails in the middle of a frame.
const MAX_OPEN_WAIT: Duration = Duration::from_millis(200);

/// The traffic statistics of both connections with a peer, since this node started.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(super) sent_bytes: AtomicU64,
    pub(super) received_bytes: AtomicU64,
    backlog: Mutex<Backlog>,
    /// The number of answered pings in each bucket, and above the last.
    pub(super) round_trips: [AtomicU64; BUCKETS + 1],
    /// The sum of all round-trip times.
    pub(super) round_trip_nanos: AtomicU64,
}

/// The total time that the connections have spent waiting for the rest of a partly received frame.
#[derive(Debug, Default)]
struct Backlog {
    /// The sum of the waits that have ended.
    ended: Duration,
    /// When the current wait began; `None` if no wait is in progress.
    open_since: Option<Instant>,
}

impl Backlog {
    fn total(&self) -> Duration {
        self.ended + self.open_since.map_or(Duration::ZERO, |since| since.elapsed().min(MAX_OPEN_WAIT))
    }
}

impl Traffic {
    /// Returns the total time for which the peer's messages have been delayed behind long frames.
    #[cfg(feature = "server")]
    pub(crate) fn backlog(&self) -> Duration {
        self.backlog.lock().total()
    }

    /// Notes that a connection has waited for the next piece of a frame `since` this time.
    pub(super) fn await_piece(&self, since: Instant) {
        let mut backlog = self.backlog.lock();
        // A failed connection never ends its wait. Keep what that wait has added, because the total must not decrease.
        *backlog = Backlog { ended: backlog.total(), open_since: Some(since) };
    }

    /// Notes that the piece has arrived after this time.
    pub(super) fn count_backlog(&self, time: Duration) {
        let mut backlog = self.backlog.lock();
        *backlog = Backlog { ended: backlog.total().max(backlog.ended + time), open_since: None };
    }

    pub(super) fn count_round_trip(&self, time: Duration) {
        let bucket = (0..BUCKETS).take_while(|bucket| time > FIRST_BUCKET * (1 << bucket)).count();
        self.round_trips[bucket].fetch_add(1, Ordering::Relaxed);
        self.round_trip_nanos.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_piece_counts_while_it_lasts_and_only_once() {
        let traffic = Traffic::default();
        traffic.await_piece(Instant::now());
        advance(90 * MS).await;
        assert_eq!(traffic.backlog(), 90 * MS);
        advance(410 * MS).await;
        traffic.count_backlog(500 * MS);
        advance(100 * MS).await;
        assert_eq!(traffic.backlog(), 500 * MS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_piece_that_never_arrives_counts_for_a_limited_time() {
        let traffic = Traffic::default();
        traffic.await_piece(Instant::now());
        advance(60_000 * MS).await;
        assert_eq!(traffic.backlog(), MAX_OPEN_WAIT);
        traffic.await_piece(Instant::now());
        traffic.count_backlog(MS);
        assert_eq!(traffic.backlog(), MAX_OPEN_WAIT + MS);
    }
}
