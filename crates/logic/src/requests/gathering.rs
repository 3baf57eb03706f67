//! Lets writes that arrive independently of each other gather to larger batches.
//!
//! [`batching`](super::batching) makes batches grow only as far as the nodes fall behind. So under a steady stream of
//! writes, the nodes spend all spare processor time on more and smaller batches. Here a batch of a busy shard waits
//! for the writes that are expected within a few milliseconds. But it waits for at most half as many as were lately
//! unanswered at once, because clients that wait for their answers send no more. That peak fades over seconds:
//! independent writes show their number only when the nodes fall behind for a moment.

use std::time::Duration;

use super::batching::FULL_BATCH_BYTES;

/// The longest time from one batch to the next, if writes wait.
const INTERVAL: Duration = Duration::from_millis(10);

/// The time over which the writes are counted.
const WINDOW: Duration = Duration::from_millis(20);

/// Writes do not wait if fewer are expected in an interval.
const MIN_EXPECTED: usize = 20;

/// Writes of this total size do not wait.
const MAX_BYTES: usize = 2 * FULL_BATCH_BYTES;

/// The time in which a peak fades to about a third.
const FADING: Duration = Duration::from_secs(4);

/// Follows the writes of a shard.
#[derive(Debug, Default)]
pub struct Gathering {
    window_start: Duration,
    /// The writes in this window, and the most that were unanswered at once.
    arrivals: usize,
    peak: usize,
    /// The faded peak of the earlier windows.
    writers: f64,
    /// The size of a batch, from the last window.
    target: usize,
    arrived_at: Duration,
    sent_at: Duration,
}

impl Gathering {
    /// Notes a write, with which this many are unanswered.
    pub fn arrive(&mut self, now: Duration, unanswered: usize) {
        let passed = now.saturating_sub(self.window_start);
        if passed >= WINDOW {
            let expected = (self.arrivals as u128 * INTERVAL.as_micros() / passed.as_micros()) as usize;
            self.writers = self.writers.max(self.peak as f64);
            self.target = if expected < MIN_EXPECTED { 0 } else { expected.min(self.writers as usize / 2) };
            self.writers *= 1.0 - passed.div_duration_f64(FADING).min(1.0);
            self.window_start = now;
            self.arrivals = 0;
            self.peak = 0;
        }
        self.arrivals += 1;
        self.arrived_at = now;
        self.peak = self.peak.max(unanswered);
    }

    /// Returns how long these writes, with `bytes` in total, should wait for more; `None` if they should be sent.
    pub fn delay(&mut self, now: Duration, waiting: usize, bytes: usize) -> Option<Duration> {
        let left = (self.sent_at + INTERVAL).saturating_sub(now);
        if waiting < self.target && bytes < MAX_BYTES {
            if !left.is_zero() {
                return Some(left);
            }
            // The batch has waited in vain, so some of the writers have gone.
            if now >= self.arrived_at + INTERVAL / 2 {
                self.writers = 0.0;
            }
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
        assert!((60..=100).contains(&batch(100, 400)), "those of an interval");
        assert!((6..=8).contains(&batch(100, 15)), "half of the clients");
        assert_eq!(batch(100, 2), 1, "few clients");
        assert_eq!(batch(1000, 200), 1, "few writes");
    }

    /// Lets ten writes a millisecond arrive during these milliseconds.
    fn stream(gathering: &mut Gathering, ms: std::ops::Range<u64>, unanswered: usize) {
        for tenth in 10 * ms.start..10 * ms.end {
            gathering.arrive(Duration::from_micros(100 * tenth), unanswered);
        }
    }

    #[test]
    fn a_peak_keeps_the_batches_large_for_some_seconds() {
        let mut gathering = Gathering::default();
        stream(&mut gathering, 0..20, 400);
        stream(&mut gathering, 20..2000, 16);
        assert_eq!(gathering.target, 100);
        stream(&mut gathering, 2000..15_000, 16);
        assert_eq!(gathering.target, 8);
    }

    #[test]
    fn the_clients_that_remain_after_a_peak_soon_wait_no_more() {
        const CLIENTS: usize = 32;
        let mut gathering = Gathering::default();
        stream(&mut gathering, 0..100, 4000);
        let (mut now, mut waited) = (Duration::from_millis(100), Duration::ZERO);
        for _ in 0..1000 {
            (1..=CLIENTS).for_each(|unanswered| gathering.arrive(now, unanswered));
            while let Some(delay) = gathering.delay(now, CLIENTS, 100 * CLIENTS) {
                (now, waited) = (now + delay, waited + delay);
            }
            now += Duration::from_millis(1);
        }
        assert!(waited <= 2 * WINDOW, "{waited:?}");
    }
}
