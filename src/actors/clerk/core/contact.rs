//! Tracks the state of the cluster as a whole: whether it is available, and whether it still has the same data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::logic::ids::{NodeId, ShardId};
use crate::messages::call::{Continuity, Notice};
use crate::messages::wire::Welcome;

/// A shard counts as unavailable once all attempts have failed for this duration, which is longer than an election.
const OUTAGE: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reported {
    #[default]
    Serving,
    Unreachable,
    Refused,
    Leaderless(ShardId),
}

#[derive(Debug, Default)]
pub(crate) struct Contact {
    pub continuity: Continuity,
    /// Notices for the application. The code that drives the clerk drains this list.
    pub notices: Vec<Notice>,
    reported: Reported,
    /// The times of the first and the last failure of each shard since its last answer.
    failing: BTreeMap<ShardId, (Duration, Duration)>,
    /// The ID of the data directory that each node reported in its last handshake.
    stores: BTreeMap<NodeId, u64>,
    /// Tracks whether the cluster was replaced during an outage: the number of the gap in `continuity`, and the nodes
    /// that have returned with a different data directory. Set at the first connection after all were lost, and cleared
    /// when a node returns with its old data, or a majority returns with different data.
    emptied: Option<(u64, BTreeSet<NodeId>)>,
}

impl Contact {
    /// Handles a new connection. `is_only`: no other node is connected.
    pub(super) fn connected(&mut self, welcome: &Welcome, is_only: bool) {
        let follows_outage = is_only && !self.stores.is_empty();
        let known = self.stores.insert(welcome.node, welcome.store);
        let has_other_data = known.is_some_and(|store| store != welcome.store);
        if follows_outage || has_other_data {
            self.continuity.gaps += 1;
        }
        if follows_outage {
            self.emptied.get_or_insert((self.continuity.gaps, BTreeSet::new()));
            self.failing.clear();
        }
        if matches!(self.reported, Reported::Unreachable | Reported::Refused) {
            self.regain();
        }
        let Some((gap, emptied)) = &mut self.emptied else { return };
        if has_other_data {
            emptied.insert(welcome.node);
        }
        // Healing replaces the data of a minority at most, so a majority with different data is another cluster.
        if 2 * emptied.len() > welcome.nodes.len() {
            self.continuity.replaced_in = *gap;
            self.emptied = None;
            self.notify(Notice::Warning(
                "another cluster has taken over the addresses of the nodes".to_owned(),
            ));
        } else if known.is_some() && !emptied.contains(&welcome.node) {
            self.emptied = None;
        }
        let doubt = self.emptied.as_ref().filter(|(_, emptied)| !emptied.is_empty());
        self.continuity.doubted_in = doubt.map_or(0, |(gap, _)| *gap);
    }

    /// Records that no node can be reached.
    pub(super) fn unreachable(&mut self, cause: &str) {
        if !self.stores.is_empty() && self.reported != Reported::Refused {
            self.lose(Reported::Unreachable, cause);
        }
    }

    /// Records that all nodes reject the credentials.
    pub(super) fn refused(&mut self, cause: &str) {
        if std::mem::replace(&mut self.reported, Reported::Refused) != Reported::Refused {
            self.notify(Notice::Warning(format!(
                "the cluster refuses the credentials of this client: {cause}"
            )));
        }
    }

    /// Records that an attempt has not found the leader of a shard.
    pub(super) fn failed(&mut self, shard: ShardId, now: Duration, cause: &str) {
        let (first, last) = self.failing.entry(shard).or_insert((now, now));
        if now - *last >= OUTAGE {
            *first = now;
        }
        *last = now;
        if now - *first >= OUTAGE && self.reported == Reported::Serving {
            self.lose(Reported::Leaderless(shard), cause);
        }
    }

    /// Records an answer that shows that the shard has a leader.
    pub(super) fn served(&mut self, shard: ShardId) {
        self.failing.remove(&shard);
        if self.reported == Reported::Leaderless(shard) {
            self.failing.clear();
            self.regain();
        }
    }

    fn lose(&mut self, how: Reported, cause: &str) {
        if std::mem::replace(&mut self.reported, how) == Reported::Serving {
            self.notify(Notice::Warning(format!("lost the cluster: {cause}")));
        }
    }

    fn regain(&mut self) {
        self.reported = Reported::Serving;
        self.notify(Notice::Info("reached the cluster again".to_owned()));
    }

    fn notify(&mut self, notice: Notice) {
        // Bound the list, because a program that drives the core directly never drains it.
        self.notices.truncate(3);
        self.notices.push(notice);
    }
}
