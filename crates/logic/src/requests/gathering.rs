//! Lets writes that arrive independently of each other gather to larger batches.
//!
//! [`batching`](super::batching) makes batches grow only as far as the nodes fall behind. So under a steady stream of
//! writes, the nodes spend all spare processor time on more and smaller batches. Here a batch of a busy shard waits
//! for the writes that are expected within a few milliseconds. But it waits for at most half as many as were lately
//! unanswered at once, because clients that wait for their answers send no more.

use std::time::Duration;

use super::batching::FULL_BATCH_BYTES;

/// The longest time from one batch to the next, if writes wait.
const INTERVAL: Duration = Duration::from_millis(5);

/// The time over which the writes are counted.
const WINDOW: Duration = Duration::from_millis(20);

/// Writes do not wait if fewer are expected in an interval.
const MIN_EXPECTED: usize = 10;

/// Follows the writes of a shard.
#[derive(Debug, Default)]
pub struct Gathering {
    window_start: Duration,
    /// The writes in this window, and the most that were unanswered at once.
    arrivals: usize,
    peak: usize,
    /// The size of a batch, from the last window.
    target: usize,
    sent_at: Duration,
}

impl Gathering {
    /// Notes a write, with which this many are unanswered.
    pub fn arrive(&mut self, now: Duration, unanswered: usize) {
        let passed = now.saturating_sub(self.window_start);
        if passed >= WINDOW {
            let expected = (self.arrivals as u128 * INTERVAL.as_micros() / passed.as_micros()) as usize;
            self.target = if expected < MIN_EXPECTED { 0 } else { expected.min(self.peak / 2) };
            (self.window_start, self.arrivals, self.peak) = (now, 0, 0);
        }
        self.arrivals += 1;
        self.peak = self.peak.max(unanswered);
    }

    /// Returns how long these writes, with `bytes` in total, should wait for more; `None` if they should be sent.
    pub fn delay(&mut self, now: Duration, waiting: usize, bytes: usize) -> Option<Duration> {
        let left = (self.sent_at + INTERVAL).saturating_sub(now);
        if waiting < self.target && bytes < FULL_BATCH_BYTES && !left.is_zero() {
            return Some(left);
        }
        self.sent_at = now;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the mean size of the batches of writes that arrive this far apart, beside other unanswered ones.
    fn batch(apart_us: u64, others: usize) -> usize {
        const WRITES: usize = 100_000;
        let (mut gathering, mut waiting, mut batches) = (Gathering::default(), 0, 0);
        for number in 0..WRITES as u64 {
            let now = Duration::from_micros(number * apart_us);
            waiting += 1;
            gathering.arrive(now, others + 1);
            match gathering.delay(now, waiting, 100 * waiting) {
                Some(delay) => assert!(delay <= INTERVAL),
                None => (waiting, batches) = (0, batches + 1),
            }
        }
        (WRITES as f64 / f64::from(batches)).round() as usize
    }

    #[test]
    fn only_many_writes_of_many_clients_wait() {
        assert!((30..=50).contains(&batch(100, 200)), "those of an interval");
        assert!((6..=8).contains(&batch(100, 15)), "half of the clients");
        assert_eq!(batch(100, 2), 1, "few clients");
        assert_eq!(batch(1000, 200), 1, "few writes");
    }
}
