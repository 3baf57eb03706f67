//! Log time: the timestamps that the leader writes into entries.

use std::time::Duration;

use super::expiry::MAX_IDLE_MS;
use crate::ids::Index;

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

    /// Restarts the clock at the given log time when this node becomes leader.
    pub fn start_leading(&mut self, store_time_ms: u64, now: Duration) {
        let base_ms = if mutant!(TimeFromLocalClock) { millis(now) } else { store_time_ms };
        *self = LogClock { base_ms, base_at: now };
    }
}

/// What a new leader knows about the end of the previous one.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Takeover {
    /// The last index that earlier leaders have written.
    pub last_index: Index,
    /// When this replica last heard from a leader.
    pub heard_at: Duration,
}

/// Measures the log time that has passed since the last entry, which only the clock of the leader shows.
///
/// The measurement begins when this replica applies the entry, and so after every client of the entry has sent its
/// request. Counting that time therefore never ends a lease early.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct IdleTime {
    applied: Index,
    applied_at: Duration,
}

impl IdleTime {
    /// Records that the store has applied the entries up to this index.
    pub fn observe(&mut self, applied: Index, now: Duration) {
        if applied != self.applied {
            *self = IdleTime { applied, applied_at: now };
        }
    }

    /// Returns the milliseconds from the last entry until `end`. A working leader lets no more than a limit pass.
    pub fn until(&self, end: Duration) -> u64 {
        millis(end.saturating_sub(self.applied_at)).min(MAX_IDLE_MS)
    }

    /// Returns the milliseconds for which the previous leader has worked after its last entry. The time without a
    /// leader does not count, because no client could renew.
    pub fn before(&self, takeover: Takeover) -> u64 {
        // An entry that is not applied yet may be a renewal of a moment ago.
        if takeover.last_index == self.applied { self.until(takeover.heard_at) } else { 0 }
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
    fn a_new_leader_counts_only_the_time_in_which_the_previous_one_was_idle() {
        let mut idle = IdleTime::default();
        idle.observe(5, s(100));
        idle.observe(5, s(103));
        let before = |last_index, heard_at| idle.before(Takeover { last_index, heard_at: s(heard_at) });
        assert_eq!(before(5, 107), 7000);
        assert_eq!(before(6, 107), 0, "a later entry may have renewed a lease");
        assert_eq!(before(5, 99), 0, "the replica has applied its log after a restart");
        assert_eq!(before(5, 5000), MAX_IDLE_MS, "the replica was paused");
    }

    #[test]
    fn extreme_times_saturate() {
        let mut clock = LogClock::default();
        clock.observe(u64::MAX, s(1));
        assert_eq!(clock.read(s(2)), u64::MAX);
    }
}
