//! Whether a replica is behind, whatever the cause, and who serves the clients of its node.
//!
//! A follower *checks* itself: it asks the leader for a read index, and measures the time until it has applied that
//! index. A full or stalled disk, a lost link and a long way to catch up all show in this time. The commit index in
//! heartbeats would not do, because it arrives as late as the entries before it.

use std::time::Duration;

use crate::ids::Index;
use crate::kv::op::Revision;

/// A check fails after this time. It is a little less than the second between two checks.
const MAX_LAG: Duration = Duration::from_millis(900);

/// The checks in a row that a late replica must pass, so that watchers do not move back and forth.
const PASSES_AFTER_LAG: u8 = 3;

/// The rounds for which a replica that has overtaken the mirror serves, before the mirror gets another chance.
const ROUNDS_AFTER_OVERTAKING: u8 = 15;

/// The checks of a replica.
#[derive(Debug)]
pub struct Lag {
    check: Option<Check>,
    missing_passes: u8,
}

#[derive(Debug)]
struct Check {
    began: Duration,
    /// `None` until the leader has answered.
    index: Option<Index>,
}

impl Default for Lag {
    /// A replica that has just started may have anything to catch up on.
    fn default() -> Self {
        Lag { check: None, missing_passes: 1 }
    }
}

impl Lag {
    /// Returns the state of a replica that needs no check, such as the leader.
    pub fn none() -> Lag {
        Lag { check: None, missing_passes: 0 }
    }

    /// Whether the present check has failed.
    pub fn is_overdue(&self, now: Duration) -> bool {
        self.check.as_ref().is_some_and(|check| now >= check.began + MAX_LAG)
    }

    /// Whether the replica is behind.
    pub fn is_behind(&self, now: Duration) -> bool {
        self.missing_passes > 0 || self.is_overdue(now)
    }

    /// Begins a check if the replica is in use or behind, so an idle shard sends nothing. Returns whether to ask the
    /// leader.
    pub fn tick(&mut self, now: Duration, is_in_use: bool) -> bool {
        if self.check.is_none() && (is_in_use || self.missing_passes > 0) {
            self.check = Some(Check { began: now, index: None });
        }
        self.check.as_ref().is_some_and(|check| check.index.is_none())
    }

    /// Takes the answer of the leader.
    pub fn note_index(&mut self, index: Index) {
        if let Some(check) = &mut self.check {
            check.index.get_or_insert(index);
        }
    }

    /// Ends the check if its index is applied.
    pub fn note_applied(&mut self, applied: Index, now: Duration) {
        if self.check.as_ref().and_then(|check| check.index).is_some_and(|index| index <= applied) {
            self.missing_passes =
                if self.is_overdue(now) { PASSES_AFTER_LAG } else { self.missing_passes.saturating_sub(1) };
            self.check = None;
        }
    }

    /// Forgets a check that the former leader has not answered. Its silence says nothing about this replica.
    pub fn leave_leader(&mut self) {
        self.check.take_if(|check| check.index.is_none());
    }
}

/// What the replica of a node is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The node has no replica.
    Absent,
    /// The replica knows no leader.
    Leaderless,
    /// The replica knows a leader, but does not keep up with it.
    Behind,
    /// The replica leads, or keeps up with the leader.
    Current,
}

/// Whether a node reaches the leader by any way, such as through a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The leader has answered.
    Answers,
    /// The leader is silent, but an election could still explain that.
    Silent,
    /// The leader has been silent for longer.
    Lost,
}

/// Who serves the reads and watches of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Its own replica.
    Replica,
    /// The leader.
    Leader,
}

impl Standing {
    /// Whether the replica shows that the shard has a leader.
    pub fn knows_leader(self) -> bool {
        matches!(self, Standing::Behind | Standing::Current)
    }

    /// Returns the source that the node should use; `None` if it should keep the present one. A node whose replica is
    /// behind acts like a node without one. Only without any leader is old data better than none.
    pub fn source(self, contact: Contact) -> Option<Source> {
        match (self, contact) {
            (Standing::Current, _) => Some(Source::Replica),
            (_, Contact::Answers) => Some(Source::Leader),
            (Standing::Absent, _) | (_, Contact::Silent) => None,
            (_, Contact::Lost) => Some(Source::Replica),
        }
    }
}

/// Compares a replica that is behind with the mirror that stands in for it. If the leader is the cause, for example by
/// a narrow uplink, the mirror is later still, and its polls take bandwidth from the replicas.
#[derive(Debug, Default)]
pub struct Race {
    replica: Revision,
    rounds: u8,
}

impl Race {
    /// Takes the revisions that both have reached; the mirror has none unless it is in use. Returns whether the replica
    /// should serve: it has overtaken the mirror lately, and still advances.
    pub fn favours_replica(&mut self, replica: Revision, mirror: Option<Revision>) -> bool {
        let advances = replica > std::mem::replace(&mut self.replica, replica);
        self.rounds = match mirror {
            Some(mirror) if mirror < replica => ROUNDS_AFTER_OVERTAKING,
            _ if advances => self.rounds.saturating_sub(1),
            _ => 0,
        };
        self.rounds > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn pass(lag: &mut Lag, now: Duration) {
        assert!(lag.tick(now, false));
        lag.note_index(7);
        lag.note_applied(7, now);
    }

    #[test]
    fn a_new_replica_is_behind_until_it_passes_a_check_and_then_rests() {
        let mut lag = Lag::default();
        assert!(lag.is_behind(at(0)));
        pass(&mut lag, at(0));
        assert!(!lag.tick(at(1), false));
        assert!(!lag.is_behind(at(100)));
    }

    #[test]
    fn a_late_replica_stays_behind_until_it_has_passed_several_checks() {
        let mut lag = Lag::none();
        assert!(lag.tick(at(0), true));
        lag.note_index(7);
        lag.note_applied(6, at(0));
        assert!(!lag.is_behind(at(0)));
        assert!(!lag.tick(at(1), true), "it still has an index to reach");
        lag.leave_leader();
        assert!(lag.is_behind(at(1)));
        lag.note_applied(7, at(2));
        for second in 3..3 + u64::from(PASSES_AFTER_LAG) {
            assert!(lag.is_behind(at(second)));
            pass(&mut lag, at(second));
        }
        assert!(!lag.is_behind(at(9)));
    }

    #[test]
    fn a_silent_leader_is_asked_again_and_counts_only_while_it_leads() {
        let mut lag = Lag::none();
        assert!(lag.tick(at(0), true));
        assert!(lag.tick(at(1), false));
        assert!(lag.is_behind(at(1)));
        lag.leave_leader();
        assert!(!lag.is_behind(at(1)));
    }

    #[test]
    fn a_replica_that_overtakes_the_mirror_serves_for_a_while_unless_it_stops() {
        let mut race = Race::default();
        assert!(!race.favours_replica(5, None));
        assert!(!race.favours_replica(6, Some(6)));
        assert!(race.favours_replica(8, Some(7)));
        assert!(race.favours_replica(9, None));
        assert!(!race.favours_replica(9, None));
        assert!(race.favours_replica(11, Some(10)));
        let rounds = (12..100).take_while(|replica| race.favours_replica(*replica, None)).count();
        assert_eq!(rounds + 1, usize::from(ROUNDS_AFTER_OVERTAKING));
    }

    #[test]
    fn a_replica_that_is_not_current_serves_only_without_any_leader() {
        for standing in [Standing::Leaderless, Standing::Behind] {
            assert_eq!(standing.source(Contact::Answers), Standing::Absent.source(Contact::Answers));
            assert_eq!(standing.source(Contact::Silent), None);
            assert_eq!(standing.source(Contact::Lost), Some(Source::Replica));
        }
    }
}
