//! Batching of requests, and throttling of writes.
//!
//! A batch (a log frame, a message to each follower, their responses) costs nearly the same for one request as for
//! fifty: wake-ups, system calls, a sync. So while requests are in flight, new ones wait until there are as many of
//! them as in flight, or until some of the earlier ones have completed. This is Nagle's algorithm (RFC 896) with
//! requests instead of bytes. It needs no timer, a single client never waits, and batches grow with the load.

use std::time::Duration;

/// A batch of this size is sent regardless of the requests in flight.
const FULL_BATCH_BYTES: usize = 64 << 10;

/// Whether to send the `waiting` requests (`bytes` in total) now, while `in_flight` earlier ones are unanswered.
pub fn should_send_batch(waiting: usize, bytes: usize, in_flight: usize) -> bool {
    waiting >= in_flight || bytes >= FULL_BATCH_BYTES
}

/// Throttles writes as the log approaches its size limit. The allowed rate would fill the free log space in the time
/// that a snapshot takes, because after that the log can be compacted. With much free space the throttle has no
/// effect; then writes slow down gradually, and never reach the limit.
#[derive(Clone, Copy, Debug)]
pub struct Throttle {
    /// The bytes that may be written; negative after a larger command.
    allowance: f64,
    refilled_at: Duration,
}

impl Default for Throttle {
    fn default() -> Self {
        Throttle { allowance: f64::INFINITY, refilled_at: Duration::ZERO }
    }
}

impl Throttle {
    /// Unused allowance accumulates for at most this time, which is also the minimum assumed duration of a snapshot.
    const BURST: Duration = Duration::from_millis(100);

    /// Returns the bytes that may be written at `now`, when the log has `free` bytes left and a snapshot takes
    /// `snapshot`. The last command may exceed the allowance.
    pub fn allowance(&mut self, now: Duration, free: u64, snapshot: Duration) -> usize {
        let rate = free as f64 / snapshot.max(Self::BURST).as_secs_f64();
        let earned = rate * now.saturating_sub(self.refilled_at).as_secs_f64();
        self.refilled_at = now;
        self.allowance = (self.allowance + earned).min(rate * Self::BURST.as_secs_f64());
        self.allowance.max(0.0) as usize
    }

    /// Records that `bytes` were written.
    pub fn spend(&mut self, bytes: usize) {
        self.allowance -= bytes as f64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_client_never_waits_and_many_form_two_batches() {
        assert!(should_send_batch(1, 100, 0));
        assert!(!should_send_batch(1, 100, 2));
        assert!(!should_send_batch(31, 31 * 300, 32));
        assert!(should_send_batch(32, 32 * 300, 32));
        assert!(should_send_batch(1, 1 << 20, 500), "a large request is a batch by itself");
    }

    const MIB: u64 = 1 << 20;
    const SNAPSHOT: Duration = Duration::from_secs(4);

    /// Writes as fast as the throttle allows, but at most `rate` bytes per second. Returns the bytes written in each
    /// second.
    fn write(rate: u64, mut free: u64, seconds: u64) -> Vec<u64> {
        let mut throttle = Throttle::default();
        let mut written = vec![0; seconds as usize];
        for step in 1..=seconds * 100 {
            let now = Duration::from_secs(100) + Duration::from_millis(step * 10);
            let bytes = (throttle.allowance(now, free, SNAPSHOT) as u64).min(rate / 100);
            throttle.spend(bytes as usize);
            free = free.checked_sub(bytes).expect("the limit is never exceeded");
            written[((step - 1) / 100) as usize] += bytes;
        }
        written
    }

    #[test]
    fn writes_are_not_throttled_while_there_is_free_space() {
        assert_eq!(write(100 * MIB, 1024 * MIB, 5), [rate_of(100); 5]);
    }

    #[test]
    fn writes_slow_down_gradually_but_never_stop() {
        let written = write(100 * MIB, 300 * MIB, 15);
        assert!(written.is_sorted_by(|before, after| after <= before), "{written:?}");
        assert!(written.windows(2).all(|pair| pair[1] > pair[0] / 2), "{written:?}");
        assert!(written[14] > MIB, "{written:?}");
    }

    #[test]
    fn a_command_above_the_allowance_delays_the_next() {
        let mut throttle = Throttle::default();
        let at = Duration::from_secs;
        assert!(throttle.allowance(at(1), 4 * MIB, SNAPSHOT) > 0);
        throttle.spend(3 * MIB as usize);
        assert_eq!(throttle.allowance(at(3), 4 * MIB, SNAPSHOT), 0);
        assert!(throttle.allowance(at(4), 4 * MIB, SNAPSHOT) > 0);
    }

    /// The bytes written in a second at `mib` MiB/s.
    fn rate_of(mib: u64) -> u64 {
        mib * MIB / 100 * 100
    }
}
