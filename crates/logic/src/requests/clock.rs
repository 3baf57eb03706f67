//! Log time: the timestamps that the leader writes into entries.

use std::time::Duration;

/// A clock that continues the log time of the state machine.
///
/// It is independent of the wall clock. A new leader continues from the latest time that it has applied, and adds
/// what its own monotonic clock measures. So neither a change of the wall clock nor a difference between the clocks of
/// nodes moves a deadline. While there is no leader, log time stands still, which can only extend a lease.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogClock {
    base_ms: u64,
    base_at: Duration,
}

impl LogClock {
    /// Returns the log time at `now`, the monotonic time since the node started.
    pub fn read(&self, now: Duration) -> u64 {
        self.base_ms.saturating_add(millis(now.saturating_sub(self.base_at)))
    }

    /// Records that the log time of the store has reached `store_time_ms`. The clock never runs behind it, and never
    /// backwards.
    pub fn observe(&mut self, store_time_ms: u64, now: Duration) {
        if store_time_ms > self.read(now) {
            *self = LogClock { base_ms: store_time_ms, base_at: now };
        }
    }

    /// Restarts the clock when this node becomes leader: time as a follower does not count.
    pub fn start_leading(&mut self, store_time_ms: u64, now: Duration) {
        let base_ms = if mutant!(TimeFromLocalClock) { millis(now) } else { store_time_ms };
        *self = LogClock { base_ms, base_at: now };
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_new_leader_continues_log_time() {
        let mut clock = LogClock::default();
        clock.start_leading(5_000, s(1000));
        assert_eq!(clock.read(s(1002)), 7_000);
    }

    #[test]
    fn the_clock_follows_the_state_machine_only_forwards() {
        let mut clock = LogClock::default();
        clock.start_leading(5_000, s(10));
        clock.observe(60_000, s(10));
        assert_eq!(clock.read(s(11)), 61_000);
        clock.observe(1_000, s(11));
        assert_eq!(clock.read(s(11)), 61_000);
    }

    #[test]
    fn extreme_times_saturate() {
        let mut clock = LogClock::default();
        clock.observe(u64::MAX, s(1));
        assert_eq!(clock.read(s(2)), u64::MAX);
    }
}
