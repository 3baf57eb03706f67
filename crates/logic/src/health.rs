//! The definition of health. [`assess`] decides from what the nodes report about their durable progress. Probes,
//! `quorate status`, the metrics and the web page show its result, and decide nothing themselves.
//!
//! A replica answers heartbeats without its disk, so an answer proves nothing. `progress` has the evidence that counts.

mod progress;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use self::progress::{DELAY, Disk, DiskEvidence, Lags, STALL};
use crate::cluster::Zones;
use crate::ids::{NodeId, ShardId, Term};

/// What a node says about itself.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Its replicas.
    pub replicas: BTreeMap<ShardId, Replica>,
    /// Whether it is being refilled by its peers.
    pub is_healing: bool,
}

/// What a replica says about itself.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    /// Whether its actors do not answer.
    pub is_restarting: bool,
    /// The leader that it follows, which may be itself.
    pub leader: Option<NodeId>,
    /// `None` if the node is too old to report its disk. Then only the word of the leader counts.
    pub disk: Option<Disk>,
    /// Whether the node has lost the disk space or the memory for its store.
    pub lacks_space: bool,
    /// Whether another cluster has replaced this one.
    pub is_replaced: bool,
    /// `None` unless it leads.
    pub leading: Option<Leading>,
}

/// What a leader knows about its shard.
#[derive(Clone, Debug, Default)]
pub struct Leading {
    /// Its term.
    pub term: Term,
    /// The sets of voters that each need a majority: two during a change, and none if the leader does not say.
    pub quorums: Vec<BTreeSet<NodeId>>,
    /// The members that are meant to stay without a vote.
    pub learners: BTreeSet<NodeId>,
    /// The members that do not answer, or do not make new entries durable.
    pub behind: BTreeSet<NodeId>,
    /// Whether its log stays too full for another entry.
    pub is_blocked: bool,
}

/// Why a node cannot serve. The causes in the node itself come first. Each text follows a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Unready {
    /// It is being refilled.
    #[error("is healing")]
    Healing,
    /// See [`Disk::Stalled`].
    #[error("completes no write to its disk; check the disk")]
    DiskStalled,
    /// The node's clients must use another cluster. This variant takes precedence over `NoSpace`, because a full
    /// cluster is a reason to reshard, and more space would not make the node ready.
    #[error("belongs to a cluster that was replaced; `quorate status` names the new one")]
    Replaced,
    /// The shard goes on without it.
    #[error("has no space for its data; give it more disk or memory")]
    NoSpace,
    /// The actors of a replica do not answer.
    #[error("is restarting")]
    Restarting,
    /// The shard has a leader, but the replica knows none.
    #[error("does not follow the leader")]
    NotFollowing,
    /// The leader cannot count on the replica.
    #[error("does not keep up with the leader")]
    Behind,
    /// The node itself may be good.
    #[error("needs a shard that cannot commit")]
    ShardDown,
    /// A report or the evidence of a disk is missing.
    #[error("is not known to work")]
    Unknown,
    /// The replica is new.
    #[error("has no vote yet")]
    Joining,
}

impl Unready {
    /// Whether the cause outlasts an election or a reconnection, so that it is useless to ask again at once.
    pub fn is_lasting(self) -> bool {
        matches!(self, Unready::Healing | Unready::DiskStalled | Unready::NoSpace | Unready::Replaced)
    }
}

/// Whether a shard can commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Commits {
    /// A write commits.
    Yes,
    /// A majority lacks space, so the leader accepts only writes that add no data.
    OnlyDeletes,
    /// None of the replicas that have reported knows a leader.
    NoLeader,
    /// Too few voters make entries durable.
    NoMajority,
    /// The log of the leader stays full.
    Blocked,
    /// Another cluster has replaced this one.
    Replaced,
    /// The answer depends on a missing report.
    #[default]
    Unknown,
}

impl Commits {
    /// Whether a put commits; `None` if that is unknown.
    pub fn puts(self) -> Option<bool> {
        (self != Commits::Unknown).then_some(self == Commits::Yes)
    }
}

/// The health of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardHealth {
    /// The leader, if it has reported.
    pub leader: Option<NodeId>,
    /// Whether it can commit.
    pub commits: Commits,
    /// How many more voters can fail while puts still commit; `None` if that is unknown.
    pub tolerated_failures: Option<u32>,
    /// See [`Leading::quorums`].
    pub quorums: Vec<BTreeSet<NodeId>>,
    /// The replicas on the nodes that have reported, each with its own fault.
    pub replicas: BTreeMap<NodeId, Result<(), Unready>>,
}

/// The health of some shards, and of the nodes with regard to these shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The shards.
    pub shards: BTreeMap<ShardId, ShardHealth>,
    /// Whether each node that has reported can serve.
    pub nodes: BTreeMap<NodeId, Result<(), Unready>>,
}

impl Health {
    /// Checks whether a node can serve.
    ///
    /// # Errors
    /// The first reason why it cannot.
    pub fn ready(&self, node: NodeId) -> Result<(), Unready> {
        self.nodes.get(&node).copied().unwrap_or(Err(Unready::Unknown))
    }

    /// Returns how many more failures all shards survive; `None` if that is unknown.
    pub fn tolerated_failures(&self) -> Option<u32> {
        let margins = || self.shards.values().map(|shard| shard.tolerated_failures);
        if margins().any(|margin| margin == Some(0)) { Some(0) } else { margins().min()? }
    }
}

/// Decides the health of the shards in `placement`, which lists the nodes that are meant to have each of them.
pub fn assess(placement: &BTreeMap<ShardId, BTreeSet<NodeId>>, reports: &BTreeMap<NodeId, Report>) -> Health {
    let shards =
        placement.iter().map(|(shard, nodes)| (*shard, assess_shard(*shard, nodes, reports))).collect();
    let nodes = reports.iter().map(|(node, report)| (*node, assess_node(*node, report, &shards))).collect();
    Health { shards, nodes }
}

fn assess_node(
    node: NodeId,
    report: &Report,
    shards: &BTreeMap<ShardId, ShardHealth>,
) -> Result<(), Unready> {
    if report.is_healing {
        return Err(Unready::Healing);
    }
    // A node without replicas forwards the requests for all shards.
    let only_forwards = !shards.values().any(|shard| shard.replicas.contains_key(&node));
    let needed = shards.values().filter(|shard| only_forwards || shard.replicas.contains_key(&node));
    let results: Vec<_> = needed.map(|shard| shard.serves(node)).collect();
    match results.iter().filter_map(|result| result.err()).min() {
        // Otherwise the move of a shard would take a whole replica group out of service.
        Some(Unready::Joining) if results.contains(&Ok(())) => Ok(()),
        Some(reason) => Err(reason),
        None if results.is_empty() => Err(Unready::Unknown),
        None => Ok(()),
    }
}

impl ShardHealth {
    /// Whether a zone has a working voter, and those outside of it are no majority.
    pub fn needs_zone(&self, zone: &str, zones: &Zones) -> bool {
        let works = |node: &&NodeId| matches!(self.replicas.get(node), Some(Ok(()) | Err(Unready::Unknown)));
        self.quorums.iter().any(|voters| {
            let working = || voters.iter().filter(works);
            let outside = working().filter(|node| zones.of(**node) != Some(zone)).count();
            outside < working().count() && 2 * outside <= voters.len()
        })
    }

    fn serves(&self, node: NodeId) -> Result<(), Unready> {
        let own = self.replicas.get(&node).and_then(|result| result.err());
        let common = match self.commits {
            // The deletes that end this state must reach the nodes.
            Commits::OnlyDeletes if own == Some(Unready::NoSpace) => return Ok(()),
            // The missing report decides whether that is the case.
            Commits::Unknown if own == Some(Unready::NoSpace) => return Err(Unready::Unknown),
            Commits::Yes | Commits::OnlyDeletes => None,
            Commits::NoLeader | Commits::NoMajority | Commits::Blocked => Some(Unready::ShardDown),
            Commits::Replaced => Some(Unready::Replaced),
            Commits::Unknown => Some(Unready::Unknown),
        };
        own.into_iter().chain(common).min().map_or(Ok(()), Err)
    }
}

fn assess_shard(
    shard: ShardId,
    placed: &BTreeSet<NodeId>,
    reports: &BTreeMap<NodeId, Report>,
) -> ShardHealth {
    let found = || reports.iter().filter_map(|(node, report)| Some((*node, report.replicas.get(&shard)?)));
    let leaders = found().filter_map(|(node, replica)| Some((node, replica.leading.as_ref()?)));
    let leader = leaders.max_by_key(|(_, leading)| leading.term);
    let leading = leader.map(|(_, leading)| leading);
    let mut replicas = BTreeMap::new();
    for (node, report) in reports {
        let replica = report.replicas.get(&shard);
        // A replica that was removed from its shard exists until its node has deleted it.
        if placed.contains(node) || (replica.is_some() && leading.is_some_and(|it| it.is_settled(*node))) {
            replicas.insert(*node, assess_replica(*node, replica, leading));
        }
    }
    let Some((leader, leading)) = leader else {
        let may_have_leader = found().all(|(_, replica)| replica.is_restarting)
            || found().any(|(_, replica)| replica.leader.is_some());
        let commits = if may_have_leader { Commits::Unknown } else { Commits::NoLeader };
        return ShardHealth {
            leader: None,
            commits,
            tolerated_failures: commits.puts().map(|_| 0),
            quorums: Vec::new(),
            replicas,
        };
    };
    let spare = |excused: &[Unready]| {
        leading.spare(|node| {
            let state = replicas.get(&node).copied().unwrap_or(Err(Unready::Unknown));
            state.err().is_none_or(|reason| excused.contains(&reason))
        })
    };
    let certain = spare(&[]);
    let possible = spare(&[Unready::Unknown]);
    let commits = if found().any(|(node, replica)| node == leader && replica.is_replaced) {
        Commits::Replaced
    } else if leading.is_blocked {
        Commits::Blocked
    } else if certain.is_some() || leading.quorums.is_empty() {
        Commits::Yes
    } else if possible.is_none() && spare(&[Unready::NoSpace]).is_some() {
        Commits::OnlyDeletes
    } else if spare(&[Unready::NoSpace, Unready::Unknown]).is_some() {
        Commits::Unknown
    } else {
        Commits::NoMajority
    };
    let tolerated_failures = match commits.puts() {
        Some(true) if certain == possible => certain,
        Some(false) => Some(0),
        Some(true) | None => None,
    };
    ShardHealth {
        leader: Some(leader),
        commits,
        tolerated_failures,
        quorums: leading.quorums.clone(),
        replicas,
    }
}

fn assess_replica(node: NodeId, replica: Option<&Replica>, leading: Option<&Leading>) -> Result<(), Unready> {
    if replica.is_some_and(|replica| replica.disk == Some(Disk::Stalled)) {
        return Err(Unready::DiskStalled);
    }
    if leading.is_some_and(|leading| !leading.is_settled(node)) {
        return Err(Unready::Joining);
    }
    let Some(replica) = replica else { return Err(Unready::Behind) };
    if replica.lacks_space {
        Err(Unready::NoSpace)
    } else if replica.is_restarting {
        Err(Unready::Restarting)
    } else if leading.is_some() && replica.leader.is_none() {
        Err(Unready::NotFollowing)
    } else if leading.is_some_and(|leading| leading.behind.contains(&node)) {
        Err(Unready::Behind)
    } else if replica.disk == Some(Disk::Unconfirmed) {
        Err(Unready::Unknown)
    } else {
        Ok(())
    }
}

impl Leading {
    /// Whether a node votes, or is a member that is not meant to.
    fn is_settled(&self, node: NodeId) -> bool {
        self.quorums.is_empty()
            || self.learners.contains(&node)
            || self.quorums.iter().any(|voters| voters.contains(&node))
    }

    /// Returns how many of the voters that keep up and `work` are not needed for a majority; `None` without a majority.
    pub fn spare(&self, works: impl Fn(NodeId) -> bool) -> Option<u32> {
        let spare = self.quorums.iter().map(|voters| {
            let working = voters.difference(&self.behind).filter(|node| works(**node)).count();
            Some(working.checked_sub(voters.len() / 2 + 1)? as u32)
        });
        spare.min()?
    }
}
