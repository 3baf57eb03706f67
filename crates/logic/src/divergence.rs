//! Decides whether data may be deleted, and which replicas give way when the history of a shard has diverged.
//!
//! Restored disks can form a majority of an old membership, and commit other entries than the cluster did. The terms
//! and births of such a history prove nothing about the other one. So each node tells its peers a [`LogSummary`] of
//! each replica, ahead of the Raft messages that depend on it. Two replicas whose committed entries contradict each
//! other are *rivals*.
//!
//! | what removes committed entries | the proof that newer copies exist |
//! |---|---|
//! | `Removed`, or a message for a later birth, deletes a replica | the sender has committed them, and the removal |
//! | a snapshot replaces a log | the snapshot and the lineage of its sender continue them |
//! | an append truncates a log | none is needed: Raft truncates only entries that are not committed |
//! | a compaction shortens a log | the replica's own snapshot |
//! | a removed node deletes its directory | each of its replicas was deleted as in the first row |
//! | a heal gives up an outdated directory | a connected replica has committed them; else the files are kept |
//! | a heal gives up an unreadable directory | each of its shards has a leader and a majority without it |
//!
//! Rivals take no message from each other. A replica is *outdated* if a rival has a newer membership, or an equally new
//! one and its majority. It then withdraws, and its node heals as soon as its shards can spare it.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{LogPosition, NodeId, ShardId};
use crate::raft::lineage::{Lineage, LogSummary};
use crate::raft::membership::Membership;
use crate::raft::message::{Envelope, Message};

/// Whether the cluster has the committed entries of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coverage {
    /// Other replicas have committed all of them.
    Complete,
    /// That is not known yet.
    Unknown,
    /// Another replica has committed other entries in their place.
    Diverged,
}

#[derive(Debug, Default)]
struct Summaries {
    by_shard: BTreeMap<ShardId, LogSummary>,
    /// Whether the connection has ended. Messages that it has brought may still be waiting.
    is_gone: bool,
}

/// For each shard, a node whose membership is newer than that of this node's replica, with its log. A node stores them,
/// because it may restart before its history diverges, and never meet that node again.
pub type NewerMembers = BTreeMap<ShardId, (NodeId, LogSummary)>;

/// The logs of the cluster, as one node knows them.
#[derive(Debug)]
pub struct KnownLogs {
    me: NodeId,
    nodes: BTreeMap<NodeId, Summaries>,
    newer_members: NewerMembers,
}

/// Whether a message would delete or replace the log of the replica that was born as `birth`.
pub fn is_destructive(envelope: &Envelope, birth: LogPosition) -> bool {
    envelope.births.to.is_later_than(birth)
        || matches!(envelope.body, Message::Removed | Message::SnapshotChunk(_))
}

fn are_rivals(one: &LogSummary, other: &LogSummary) -> bool {
    one.committed.contradicts(&other.committed)
}

fn is_majority(membership: &Membership, counts: impl Fn(NodeId) -> bool) -> bool {
    let has_most =
        |nodes: &BTreeSet<NodeId>| 2 * nodes.iter().filter(|node| counts(**node)).count() > nodes.len();
    has_most(&membership.voters) && (!membership.is_joint() || has_most(&membership.outgoing))
}

fn is_voter(membership: &Membership, node: NodeId, replica: &LogSummary) -> bool {
    membership.birth(node) == Some(replica.birth) && !membership.learners.contains(&node)
}

fn have_same_voters(one: &Membership, other: &Membership) -> bool {
    one.voters == other.voters && one.voters.iter().all(|node| one.birth(*node) == other.birth(*node))
}

/// What the nodes tell.
impl KnownLogs {
    /// Begins with the newer members that earlier processes have stored.
    pub fn new(me: NodeId, newer_members: NewerMembers) -> Self {
        KnownLogs { me, nodes: BTreeMap::from([(me, Summaries::default())]), newer_members }
    }

    /// Notes a new connection from a peer, whose messages count only after its summaries.
    pub fn connect(&mut self, node: NodeId) {
        if node != self.me {
            self.nodes.insert(node, Summaries::default());
        }
    }

    /// Notes the end of the last connection from a peer.
    pub fn disconnect(&mut self, node: NodeId) {
        self.nodes.entry(node).and_modify(|summaries| summaries.is_gone = true);
    }

    /// Records the log of this node or of a peer; `None` if the replica is deleted. Returns whether that is new.
    pub fn record(&mut self, node: NodeId, shard: ShardId, summary: Option<LogSummary>) -> bool {
        let Some(Summaries { by_shard, .. }) = self.nodes.get_mut(&node) else { return false };
        let is_new = by_shard.get(&shard) != summary.as_ref();
        match summary {
            Some(summary) => by_shard.insert(shard, summary),
            None => by_shard.remove(&shard),
        };
        is_new
    }

    /// Updates the newer member of a shard after a new record. Returns all newer members if they must be stored again.
    /// Only a replica that `may_be_restored` notes a new one, so an ordinary change of members stores nothing.
    pub fn update_newer_member(&mut self, shard: ShardId, may_be_restored: bool) -> Option<&NewerMembers> {
        let rank = |log: &LogSummary| log.committed.membership_rank();
        let own = self.own().get(&shard);
        if own.is_none() && may_be_restored {
            // The replica is still starting.
            return None;
        }
        let is_newer = |(node, other): &(NodeId, &LogSummary)| {
            let has_withdrawn = self.told(shard).any(|(teller, log)| teller == *node && log.is_outdated);
            !has_withdrawn && own.is_some_and(|own| !own.is_outdated && rank(other) > rank(own))
        };
        let stored = self.newer_member(shard);
        let candidates = self.told(shard).filter(|_| may_be_restored).chain(stored);
        let newest = candidates.filter(is_newer).max_by_key(|(_, log)| rank(log));
        if newest == stored {
            return None;
        }
        match newest.map(|(node, log)| (node, log.clone())) {
            Some(newer_member) => self.newer_members.insert(shard, newer_member),
            None => self.newer_members.remove(&shard),
        };
        Some(&self.newer_members)
    }

    fn newer_member(&self, shard: ShardId) -> Option<(NodeId, &LogSummary)> {
        self.newer_members.get(&shard).map(|(node, log)| (*node, log))
    }

    /// Returns the last log of a shard that each node has told this process, even if that node is gone.
    fn told(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &LogSummary)> {
        self.nodes.iter().filter_map(move |(node, all)| Some((*node, all.by_shard.get(&shard)?)))
    }

    /// Returns the logs of this node.
    pub fn own(&self) -> &BTreeMap<ShardId, LogSummary> {
        &self.nodes[&self.me].by_shard
    }

    /// Returns the replicas of a shard on this node and on the connected ones.
    fn replicas(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &LogSummary)> {
        let connected = self.nodes.iter().filter(|(_, summaries)| !summaries.is_gone);
        connected.filter_map(move |(node, summaries)| Some((*node, summaries.by_shard.get(&shard)?)))
    }

    /// Like [`replicas`](Self::replicas), without those that have withdrawn.
    fn active(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &LogSummary)> {
        self.replicas(shard).filter(|(_, replica)| !replica.is_outdated)
    }
}

/// The decisions.
impl KnownLogs {
    /// Whether the replica with the log `own` may take a message. A sender repeats a message that came too early.
    pub fn admits(&self, own: &LogSummary, envelope: &Envelope) -> bool {
        let Some(summaries) = self.nodes.get(&envelope.from) else { return true };
        if mutant!(DeletesWithoutProof) {
            return true;
        }
        let Some(sender) = summaries.by_shard.get(&envelope.shard) else { return false };
        if are_rivals(own, sender) {
            return false;
        }
        if envelope.births.to.is_later_than(own.birth) || envelope.body == Message::Removed {
            return sender.committed.contains(&own.committed)
                && sender.committed.last().is_later_than(own.birth)
                && sender.membership.birth(self.me) != Some(own.birth);
        }
        // Unless disks have gone back, each leader has all committed entries (paper, section 5.4.3).
        let may_lead = !own.committed.contradicts(&sender.uncommitted);
        match &envelope.body {
            // The answer tells a deposed leader the current term.
            _ if envelope.term < own.last().term => true,
            Message::SnapshotChunk(chunk) => {
                let last = chunk.meta.last;
                may_lead && sender.committed.last().term >= last.term && !own.committed.excludes(last)
            }
            Message::Append { .. } | Message::TimeoutNow => may_lead,
            // Raft itself refuses this candidate.
            Message::RequestVote { last, .. } if own.last().is_later_than(*last) => true,
            Message::RequestVote { last, .. } => {
                // With this vote, restored nodes could start another history beside a node that has the real one.
                let has_more = |(node, other): (NodeId, &LogSummary)| {
                    is_voter(&other.membership, node, other)
                        && other.committed.last().is_later_than(*last)
                        && !are_rivals(sender, other)
                };
                may_lead && !self.active(envelope.shard).any(has_more)
            }
            _ => true,
        }
    }

    /// Returns the connected nodes whose replicas of a shard are rivals of this node's.
    pub fn rivals(&self, shard: ShardId) -> BTreeMap<NodeId, &LogSummary> {
        let Some(own) = self.own().get(&shard) else { return BTreeMap::new() };
        self.replicas(shard).filter(|(node, other)| *node != self.me && are_rivals(own, other)).collect()
    }

    /// Returns a node in favor of whose history this node's replica must withdraw.
    pub fn outdated_by(&self, shard: ShardId) -> Option<NodeId> {
        let own = self.own().get(&shard)?;
        let rivals = self.rivals(shard);
        // A newer membership counts even if the node that has told of it was gone before the histories diverged.
        let met = || self.told(shard).chain(self.newer_member(shard));
        let prevails = |rival: &LogSummary| {
            // This replica may lag behind the others of its history.
            let replicas = met().map(|(_, other)| other);
            let allies = replicas.filter(|other| other.committed.contains(&own.committed));
            let newest = allies.max_by_key(|ally| ally.committed.last()).unwrap_or(own);
            let ours = newest.committed.membership_rank();
            let theirs = rival.committed.membership_rank();
            if ours != theirs && !have_same_voters(&newest.membership, &rival.membership) {
                return theirs > ours;
            }
            let supports = |other: &&LogSummary| !other.is_outdated && !are_rivals(rival, other);
            is_majority(&rival.membership, |node| rivals.get(&node).is_some_and(supports))
        };
        met()
            .find(|(_, other)| !other.is_outdated && are_rivals(own, other) && prevails(other))
            .map(|(node, _)| node)
    }

    /// Whether each shard of this node keeps a majority while the node heals. Of several nodes with outdated replicas,
    /// the one with the lowest ID goes first: together they may still serve other shards.
    pub fn can_spare_this_node(&self) -> bool {
        let goes_first =
            |node: NodeId| node <= self.me && self.nodes[&node].by_shard.values().any(|it| it.is_outdated);
        self.own().keys().all(|shard| {
            let staying: BTreeMap<NodeId, &LogSummary> =
                self.active(*shard).filter(|(node, _)| !goes_first(*node)).collect();
            let age = |replica: &&LogSummary| (replica.committed.membership_rank(), replica.committed.last());
            let Some(newest) = self.active(*shard).map(|(_, replica)| replica).max_by_key(age) else {
                return false;
            };
            is_majority(&newest.membership, |node| {
                staying
                    .get(&node)
                    .is_some_and(|it| is_voter(&newest.membership, node, it) && !are_rivals(newest, it))
            })
        })
    }

    /// Compares the committed entries of a node that asks to be healed with those of the other nodes.
    pub fn coverage(&self, node: NodeId, lineages: &BTreeMap<ShardId, Lineage>) -> Coverage {
        let of_shard = |(shard, lineage): (&ShardId, &Lineage)| {
            let others =
                || self.active(*shard).filter(|(other, _)| *other != node).map(|(_, it)| &it.committed);
            if others().any(|other| other.contradicts(lineage)) {
                Coverage::Diverged
            } else if others().any(|other| other.contains(lineage)) {
                Coverage::Complete
            } else {
                Coverage::Unknown
            }
        };
        lineages.iter().map(of_shard).max().unwrap_or(Coverage::Complete)
    }
}

#[cfg(test)]
mod tests;
