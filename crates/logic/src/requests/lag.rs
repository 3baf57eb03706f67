//! Whether a replica is behind, whatever the cause, and whether it is catching up.
//!
//! A follower *checks* itself: it asks the leader for a read index, and measures the time until it has applied that
//! index. A full or stalled disk, a lost link and a large backlog all show in this time. The commit index in heartbeats
//! would not work, because it arrives as late as the entries before it.

use std::time::Duration;

use crate::ids::Index;

/// A check fails after this time. It is a little less than the second between two checks.
const MAX_LAG: Duration = Duration::from_millis(900);

/// The replica counts as advancing if it has spent this long receiving large messages from the leader since the last
/// tick. On a narrow link, one append can take seconds.
const RECEIVING: Duration = Duration::from_millis(250);

/// The checks of a replica.
#[derive(Debug, Default)]
pub struct Lag {
    check: Option<Check>,
    /// Whether the last check has ended in time.
    has_passed: bool,
    applied: Index,
    /// See [`note_backlog`](Self::note_backlog).
    backlog: Option<Duration>,
    advanced_at: Duration,
}

#[derive(Debug)]
struct Check {
    began: Duration,
    /// `None` until the leader has answered.
    index: Option<Index>,
}

/// How a replica follows its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LagState {
    /// The replica leads, or keeps up with the leader.
    Current,
    /// The replica is behind, but advances. Its link to the leader may be the bottleneck. Serving its watchers from the
    /// leader would then be no faster, and would take bandwidth that the replica needs.
    CatchingUp,
    /// The replica is missing, knows no leader, or is behind and either stands still or waits for its disk. Only the
    /// leader can serve its watchers.
    #[default]
    Stuck,
}

impl Lag {
    /// Returns the state of a replica that needs no check, such as the leader.
    pub fn none() -> Lag {
        Lag { has_passed: true, ..Lag::default() }
    }

    /// Whether the present check has failed.
    pub fn is_overdue(&self, now: Duration) -> bool {
        self.check.as_ref().is_some_and(|check| now >= check.began + MAX_LAG)
    }

    /// Returns the state of a replica that knows a leader.
    pub fn state(&self, now: Duration, waits_for_disk: impl FnOnce() -> bool) -> LagState {
        let is_overdue = self.is_overdue(now);
        if self.has_passed && !is_overdue {
            LagState::Current
        } else if (is_overdue && now >= self.advanced_at + MAX_LAG) || waits_for_disk() {
            LagState::Stuck
        } else {
            LagState::CatchingUp
        }
    }

    /// Begins a check if the replica is in use or behind, so an idle shard sends nothing. Returns whether to ask the
    /// leader for a read index. A running check asks at every tick, because each answer also shows that the leader is
    /// reachable.
    pub fn tick(&mut self, now: Duration, is_in_use: bool) -> bool {
        if self.check.is_none() && (is_in_use || !self.has_passed) {
            self.check = Some(Check { began: now, index: None });
        }
        self.check.is_some()
    }

    /// Records the cumulative time spent receiving large messages from the leader. Call it once per tick.
    pub fn note_backlog(&mut self, total: Duration, now: Duration) {
        if self.backlog.replace(total).is_some_and(|before| total >= before + RECEIVING) {
            self.advanced_at = now;
        }
    }

    /// Records the read index that the leader has returned.
    pub fn note_index(&mut self, index: Index) {
        if let Some(check) = &mut self.check {
            check.index.get_or_insert(index);
        }
    }

    /// Ends the check if its index is applied.
    pub fn note_applied(&mut self, applied: Index, now: Duration) {
        if applied > std::mem::replace(&mut self.applied, applied) {
            self.advanced_at = now;
        }
        if self.check.as_ref().and_then(|check| check.index).is_some_and(|index| index <= applied) {
            self.has_passed = !self.is_overdue(now);
            self.check = None;
        }
    }

    /// Forgets a check that the former leader has not answered. Its silence says nothing about this replica.
    pub fn leave_leader(&mut self) {
        self.check.take_if(|check| check.index.is_none());
        self.backlog = None;
    }
}

#[cfg(test)]
mod tests {
    use super::LagState::*;
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn state(lag: &Lag, seconds: u64) -> LagState {
        lag.state(at(seconds), || false)
    }

    fn pass(lag: &mut Lag, now: Duration) {
        assert!(lag.tick(now, false));
        lag.note_index(7);
        lag.note_applied(7, now);
    }

    #[test]
    fn a_new_replica_is_behind_until_it_passes_a_check_and_then_rests() {
        let mut lag = Lag::default();
        assert_eq!(state(&lag, 0), CatchingUp);
        pass(&mut lag, at(0));
        assert!(!lag.tick(at(1), false));
        assert_eq!(state(&lag, 100), Current);
    }

    #[test]
    fn a_late_replica_is_stuck_only_while_it_stands_still() {
        let mut lag = Lag::none();
        assert!(lag.tick(at(0), true));
        lag.note_index(7);
        lag.note_applied(4, at(0));
        assert_eq!(state(&lag, 0), Current);
        lag.leave_leader();
        assert_eq!(state(&lag, 1), Stuck);
        lag.note_applied(5, at(2));
        assert_eq!(state(&lag, 2), CatchingUp);
        assert!(lag.tick(at(3), false));
        lag.note_index(9);
        lag.note_applied(5, at(3));
        assert_eq!(state(&lag, 3), Stuck);
        lag.note_applied(7, at(4));
        assert_eq!(state(&lag, 5), CatchingUp, "it has ended its check too late");
        pass(&mut lag, at(5));
        assert_eq!(state(&lag, 9), Current);
    }

    #[test]
    fn a_replica_advances_while_a_long_append_arrives() {
        let mut lag = Lag::none();
        assert!(lag.tick(at(0), true));
        lag.note_index(7);
        lag.note_backlog(at(50), at(1));
        assert_eq!(state(&lag, 1), Stuck, "the first total may be from long ago");
        lag.note_backlog(at(51), at(2));
        assert_eq!(state(&lag, 2), CatchingUp);
        lag.note_backlog(at(51) + RECEIVING / 2, at(3));
        assert_eq!(state(&lag, 3), Stuck);
    }

    #[test]
    fn a_late_replica_that_waits_for_its_disk_is_stuck_although_it_advances() {
        let mut lag = Lag::none();
        assert!(lag.tick(at(0), true));
        lag.note_index(7);
        assert_eq!(lag.state(at(0), || true), Current);
        for second in 1..=7 {
            lag.note_applied(second, at(second));
            assert_eq!(lag.state(at(second), || true), Stuck);
        }
    }

    #[test]
    fn a_silent_leader_is_asked_again_and_counts_only_while_it_leads() {
        let mut lag = Lag::none();
        assert!(lag.tick(at(0), true));
        assert!(lag.tick(at(1), false));
        assert_eq!(state(&lag, 1), Stuck);
        lag.leave_leader();
        assert_eq!(state(&lag, 1), Current);
    }
}
