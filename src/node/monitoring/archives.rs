//! Decides whether the archives of a cluster are up to date, and formats the warnings.
//!
//! Here, a *follower* is the `quorate backup --follow` process that writes an archive, not a Raft follower.

use serde::Serialize;

use super::cluster_status::{NodeResponse, leaders, shards};
use crate::logic::ids::ShardId;
use crate::logic::terminal::field;
use crate::messages::admin::{ARCHIVE_KEYS, ArchiveStatus, NodeStatus};

/// How far an archive may lag beyond its interval. This allows for taking a consistent snapshot, uploading the changes,
/// recording the progress in the cluster, and a fail-over to another follower.
const TOLERANCE_MS: u64 = 15_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
    UpToDate,
    /// The archive's follower has died, or cannot save.
    Behind,
    /// The archive's follower was stopped, and no other has taken over.
    Stopped,
    /// The archive has no complete base of this cluster yet, so nothing can be restored.
    NoBase,
}

/// An archive, as `quorate status --json` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Archive {
    pub(crate) id: String,
    pub(crate) place: String,
    pub(crate) state: State,
    pub(crate) saved_unix_ms: Option<u64>,
    pub(crate) age_ms: Option<u64>,
    pub(crate) interval_ms: u64,
}

/// Returns the archives according to the most up-to-date replica, or `None` if no replica has reported them.
pub(crate) fn assess(asked: &[NodeResponse<NodeStatus>]) -> Option<Vec<Archive>> {
    let reports = shards(asked).into_iter().filter(|(_, replica)| replica.archives.is_some());
    let (_, newest) = reports.max_by_key(|(_, replica)| replica.applied)?;
    // An archive's times come from the leader of shard 1. Without that leader, another node's clock is the best guess.
    let of_leader = leaders(asked).get(&ShardId(1)).and_then(|(_, leader)| leader.unix_ms);
    let now_ms = of_leader.or(newest.unix_ms)?;
    Some(newest.archives.iter().flatten().map(|status| Archive::at(status, now_ms)).collect())
}

impl Archive {
    fn at(status: &ArchiveStatus, now_ms: u64) -> Archive {
        let ArchiveStatus { id, place, is_released, saved_unix_ms, interval_ms } = status.clone();
        let age_ms = saved_unix_ms.map(|saved_ms| now_ms.saturating_sub(saved_ms));
        let state = match age_ms {
            None => State::NoBase,
            Some(_) if is_released => State::Stopped,
            Some(age_ms) if age_ms > interval_ms.saturating_add(TOLERANCE_MS) => State::Behind,
            Some(_) => State::UpToDate,
        };
        Archive { id, place, state, saved_unix_ms, age_ms, interval_ms }
    }

    /// Returns the warning, unless the archive is up to date.
    pub(crate) fn note(&self) -> Option<String> {
        let what = match self.state {
            State::UpToDate => return None,
            State::Behind => "is behind; check that `quorate backup --follow` runs, and read its log",
            State::Stopped => "has no follower; start `quorate backup --follow` for it",
            State::NoBase => {
                "has no complete base of this cluster yet; if that lasts, check that `quorate backup --follow` runs, \
                 and read its log"
            }
        };
        let (place, id) = (field(&self.place), &self.id);
        Some(format!(
            "the archive {place} {what}. To retire it, stop its followers, and run `quorate del '{ARCHIVE_KEYS}{id}'`"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::monitoring::cluster_status::tests::status;

    fn saved(saved_unix_ms: Option<u64>, interval_ms: u64) -> ArchiveStatus {
        ArchiveStatus { id: "a1".to_owned(), saved_unix_ms, interval_ms, ..ArchiveStatus::default() }
    }

    #[test]
    fn an_archive_may_lag_by_its_interval_and_the_tolerance() {
        let state = |status: ArchiveStatus, now_ms| Archive::at(&status, now_ms).state;
        assert_eq!(state(saved(Some(1000), 60_000), 76_000), State::UpToDate);
        assert_eq!(state(saved(Some(1000), 60_000), 76_001), State::Behind);
        assert_eq!(state(saved(Some(1000), u64::MAX), u64::MAX), State::UpToDate);
        assert_eq!(state(saved(None, 1000), 0), State::NoBase);
        assert_eq!(
            state(ArchiveStatus { is_released: true, ..saved(Some(1000), 1000) }, 1000),
            State::Stopped
        );
    }

    #[test]
    fn the_age_is_that_of_the_newest_replica_by_the_clock_of_the_first_leader() {
        let node = |id, role, applied, clock_ms, saved_ms| {
            let mut node = status(id, role);
            let replica = &mut node.answer.as_mut().expect("it responded").shards[0];
            replica.applied = applied;
            replica.unix_ms = Some(clock_ms);
            replica.archives = Some(vec![saved(Some(saved_ms), 1000)]);
            node
        };
        let asked = [node(1, "leader", 8, 5000, 3000), node(2, "follower", 9, 90_000, 4000)];
        assert_eq!(assess(&asked).expect("both have reported")[0].age_ms, Some(1000));
        assert_eq!(assess(&asked[1..]).expect("one has reported")[0].age_ms, Some(86_000));
        assert_eq!(assess(&[status(1, "leader")]), None);
    }
}
