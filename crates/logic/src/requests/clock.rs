//! Log time: the timestamps that the leader writes into entries.

use std::time::Duration;

use super::expiry::MAX_IDLE_MS;
use crate::ids::Index;

/// How long log time keeps running while commands wait and nothing commits. A disk may take this long for a write.
const COMMIT_PATIENCE: Duration = Duration::from_secs(1);

/// A clock that continues the log time of the state machine.
///
/// The clock is independent of the wall clock. A new leader continues from the latest time that it has applied, and
/// adds what its own monotonic clock measures. So neither a change of the wall clock nor a difference between the
/// clocks of nodes moves a deadline. While there is no leader, or the leader commits nothing, no client can renew a
/// lease. Log time then stands still, which can only extend a lease.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogClock {
    base_ms: u64,
    base_at: Duration,
    /// When the clock stops unless an entry commits; `None` if no command has been proposed since the last commit.
    stops_at: Option<Duration>,
}

impl LogClock {
    /// Returns the log time at `now`, the monotonic time since the node started.
    pub fn read(&self, now: Duration) -> u64 {
        let end = self.stops_at.map_or(now, |stop| stop.min(now));
        self.base_ms.saturating_add(millis(end.saturating_sub(self.base_at)))
    }

    /// Records that a command needs a commit. That holds even if the command is then refused for lack of space.
    #[doc(hidden)]
    #[inline]
    pub fn expect_commit(&mut self, now: impl FnOnce() -> Duration) {
        self.stops_at.get_or_insert_with(|| now().saturating_add(COMMIT_PATIENCE));
    }

    /// Records that an entry has committed. A clock that has stopped continues from where it was.
    #[doc(hidden)]
    pub fn note_commit(&mut self, now: Duration) {
        if let Some(stop) = self.stops_at.take() {
            self.base_at += now.saturating_sub(stop.max(self.base_at));
        }
    }

    /// Whether the clock has stopped, or will unless an entry commits.
    #[doc(hidden)]
    pub fn is_waiting(&self) -> bool {
        self.stops_at.is_some()
    }

    /// Whether the clock stands still until an entry commits.
    #[doc(hidden)]
    pub fn has_stopped(&self, now: Duration) -> bool {
        self.stops_at.is_some_and(|stop| stop <= now)
    }

    /// Records that the log time of the store has reached `store_time_ms`. The clock never runs behind the store, and
    /// never backwards.
    pub fn observe(&mut self, store_time_ms: u64, now: Duration) {
        if store_time_ms > self.read(now) {
            *self = LogClock { base_ms: store_time_ms, base_at: now, ..*self };
        }
    }

    /// Restarts the clock at the given log time when this node becomes leader.
    pub fn start_leading(&mut self, store_time_ms: u64, now: Duration) {
        let base_ms = if mutant!(TimeFromLocalClock) { millis(now) } else { store_time_ms };
        *self = LogClock { base_ms, base_at: now, stops_at: None };
    }
}

/// What a new leader knows about the end of the previous leader's term.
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
    /// Records that the store has applied the entries up to this index. Returns whether that is progress.
    pub fn observe(&mut self, applied: Index, now: Duration) -> bool {
        let is_progress = applied != self.applied;
        if is_progress {
            *self = IdleTime { applied, applied_at: now };
        }
        is_progress
    }

    /// Restarts the measurement, because this replica may have refused entries in the meantime, so the leader may not
    /// have been idle.
    pub fn restart(&mut self, now: Duration) {
        self.applied_at = now;
    }

    /// Returns the milliseconds from the last entry until `end`, but at most `MAX_IDLE_MS`, after which a working
    /// leader would have written an entry.
    pub fn until(&self, end: Duration) -> u64 {
        millis(end.saturating_sub(self.applied_at)).min(MAX_IDLE_MS)
    }

    /// Returns the milliseconds for which the previous leader has worked after its last entry. The time without a
    /// leader does not count, because no client could renew.
    pub fn before(&self, takeover: Takeover) -> u64 {
        // An entry that is not applied yet may have just renewed a lease.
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
    fn the_clock_stands_still_while_commands_wait_and_nothing_commits() {
        let mut clock = LogClock::default();
        clock.start_leading(0, s(100));
        clock.expect_commit(|| s(110));
        clock.note_commit(s(110) + COMMIT_PATIENCE);
        assert_eq!(clock.read(s(120)), 20_000, "neither a slow commit nor idle time is an outage");
        clock.expect_commit(|| s(120));
        clock.expect_commit(|| s(150));
        assert!(clock.has_stopped(s(150)));
        assert_eq!(clock.read(s(150)), 21_000);
        clock.note_commit(s(160));
        assert!(!clock.has_stopped(s(165)));
        assert_eq!([160, 165].map(|now| clock.read(s(now))), [21_000, 26_000]);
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
