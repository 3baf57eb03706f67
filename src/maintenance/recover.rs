//! Recovers a cluster from one node when the majority is lost for good. The node must be stopped.
//!
//! Each of its replicas becomes the only voter of its shard, by an entry at the end of its log. A second entry raises
//! the revision: new entries reuse the indices of lost ones, but fencing tokens and session IDs must not repeat.
//!
//! The other nodes are removed from the cluster. They do not know this yet, and may still have a majority. So the
//! cluster map records the recovery, and nodes compare it in each handshake: the two sides refuse each other
//! ([`crate::net::handshake::check_recovery`]).

use std::collections::BTreeSet;
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use super::check::NodeData;
use super::revisions::{Calendar, LEAST_LONG_REVISION, clock};
use crate::logic::cluster::{CATALOG_KEY, Catalog, ClusterMap, ReplicaGroup, Vacancies, address_of};
use crate::logic::features::{HEALING, HISTORY, REVISIONS};
use crate::logic::ids::{LogPosition, NodeId, ShardId};
use crate::logic::kv::op::{Command, Compare, LogCommand, Op, OpResult, Revision, Txn};
use crate::logic::messagepack;
use crate::logic::raft::entry::{Entry, HardState, Payload};
use crate::logic::raft::membership::Membership;
use crate::node::exit::{Failure, REFUSED};
use crate::storage::{Batch, RecoveredShard};

/// A node that does not accept a connection within this time counts as lost.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// More revisions than a replica can have missed in a day.
const MISSED_REVISIONS: Revision = 100_000_000_000;

/// Returns a revision above all that the lost nodes have issued. `known` is the highest of this node, and
/// `last_recovery_us` is the time of the last recovery, or 0.
///
/// The result is far ahead of `known`, and ahead of a clock that counts 100,000 revisions per second. It is too low
/// only if the cluster has outrun that clock, and this node has also missed [`MISSED_REVISIONS`].
fn revision_after(known: Revision, last_recovery_us: u64, now_us: u64) -> Revision {
    let revision = known.saturating_add(MISSED_REVISIONS).max(clock(now_us));
    // Restores and recoveries by earlier releases continue at the time in microseconds.
    let has_missed_recovery = known < clock(last_recovery_us);
    if revision >= LEAST_LONG_REVISION || has_missed_recovery { revision.max(now_us) } else { revision }
}

/// The data directory of a stopped node. It is locked until this value is dropped.
pub struct Recovery {
    map: ClusterMap,
    data: NodeData,
    keeps_places: bool,
}

impl Recovery {
    /// Opens a directory from which a cluster can be recovered. This changes nothing: the node can still be started
    /// normally.
    ///
    /// # Errors
    /// If it is in use, damaged, or has no replica.
    pub fn open(path: &Path) -> Result<Recovery, Failure> {
        Recovery::of(NodeData::open(path)?)
    }

    pub(crate) fn of(mut data: NodeData) -> Result<Recovery, Failure> {
        let has_entries = |shard: &RecoveredShard| shard.last() != LogPosition::default();
        data.recovered.shards.retain(|_, shard| !shard.incarnation.removed && has_entries(shard));
        match data.map.take() {
            Some(map) if !data.recovered.shards.is_empty() && !map.is_removed(data.node) => {
                Ok(Recovery { map, data, keeps_places: true })
            }
            _ => Err(Failure::new(REFUSED, format!("{} has no replica; choose another node", data.node))),
        }
    }

    /// Makes the single node a complete cluster, as etcd does.
    pub(crate) fn forgetting_others(self) -> Recovery {
        Recovery { keeps_places: false, ..self }
    }

    /// The node that owns the directory.
    pub fn node(&self) -> NodeId {
        self.data.node
    }

    /// The newest cluster map that the node knows.
    pub fn map(&self) -> &ClusterMap {
        &self.map
    }

    /// Returns the places that this recovery keeps open, beside those of earlier recoveries.
    #[cfg(feature = "cli")]
    pub(crate) fn vacancies(&self) -> Vacancies {
        let mut vacancies = Vacancies::default();
        if self.keeps_places && self.map.level >= HEALING {
            vacancies.add_recovery(&self.map, self.node());
        }
        vacancies
    }

    /// Returns for each shard the last entry of its log, and the index up to which entries are known to be committed.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, LogPosition, u64)> {
        let known = |shard: &RecoveredShard| {
            shard.commit.max(shard.snapshot.as_ref().map_or(0, |mark| mark.meta.last.index))
        };
        self.data.recovered.shards.iter().map(move |(id, shard)| (*id, shard.last(), known(shard)))
    }

    /// Returns the other nodes with replicas whose addresses accept connections. Blocks until they have responded or
    /// timed out.
    fn answering(&self) -> BTreeSet<NodeId> {
        let catalog = self.data.files.read_catalog().unwrap_or_default();
        let answers = |node: &NodeId| {
            let first = self.map.nodes.get(node).map(|member| member.address.clone());
            let urls = catalog.profile(*node).into_iter().flat_map(|profile| &profile.peer_urls);
            let addresses: BTreeSet<String> = urls.filter_map(|url| address_of(url)).chain(first).collect();
            let mut resolved =
                addresses.iter().filter_map(|address| address.to_socket_addrs().ok()).flatten();
            resolved.any(|to| TcpStream::connect_timeout(&to, CONNECT_TIMEOUT).is_ok())
        };
        let replicas: BTreeSet<NodeId> =
            self.map.groups.values().flat_map(|group| group.nodes.iter().copied()).collect();
        replicas.into_iter().filter(|node| *node != self.node() && answers(node)).collect()
    }

    /// Makes this node the only one of the cluster. May be repeated after a crash.
    ///
    /// # Errors
    /// If a majority of a replica group is reachable, or the disk fails.
    pub fn execute(self) -> Result<ClusterMap, Failure> {
        let answering = self.answering();
        // Two recoveries differ in their time.
        self.execute_at(Calendar::System.now_us(), &answering)
    }

    /// Like [`execute`](Self::execute), given the time and the other nodes that accept connections.
    pub(crate) fn execute_at(
        mut self,
        now_us: u64,
        answering: &BTreeSet<NodeId>,
    ) -> Result<ClusterMap, Failure> {
        let shards = &self.data.recovered.shards;
        let missing = self.map.all_shards().filter(|shard| !shards.contains_key(shard)).collect::<Vec<_>>();
        if !missing.is_empty() {
            let names = missing.iter().map(ShardId::to_string).collect::<Vec<_>>().join(", ");
            let text = format!(
                "{} has no replica of {names}, so the cluster cannot be recovered from this node alone",
                self.node()
            );
            return Err(Failure::new(REFUSED, text));
        }
        let me = self.node();
        let can_go_on = |group: &ReplicaGroup| {
            let alive = group.nodes.iter().filter(|node| **node == me || answering.contains(node)).count();
            group.nodes.len() > 1 && alive > group.nodes.len() / 2
        };
        if self.map.groups.values().any(can_go_on) {
            let names = answering.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
            return Err(Failure::new(
                REFUSED,
                format!(
                    "the addresses of {names} accept connections, and with {me} these nodes are a majority of a \
                     replica group: start {me} instead, and this group loses no data. If these nodes have lost their \
                     data, or another group is lost, shut them down first"
                ),
            ));
        }
        let map = self.map.recover(me, now_us);
        let mut catalog = self.data.files.read_catalog()?;
        let mut logged: Option<Catalog> = None;
        let mut known = 0;
        let mut revisions = Vec::new();
        for id in shards.keys() {
            let machine = self.data.replay(*id)?;
            // Leases and transactions are numbered on from the last raise, too, with at most one for each entry.
            known = known.max(machine.stats().revision.saturating_add(machine.applied()));
            revisions.extend((*id != ShardId::SYSTEM).then(|| machine.stats().revision));
            if *id == map.system_shard()
                && let Ok(reply) = machine.read(&Op::Get { key: CATALOG_KEY.into() })
                && let OpResult::Record(Some(record)) = reply.result
            {
                logged = messagepack::from_slice(&record.value).ok();
            }
        }
        let mut vacancies = Vacancies::default();
        if self.keeps_places && map.level >= HEALING {
            vacancies = catalog.vacancies.clone();
            vacancies.add_recovery(&self.map, me);
        }
        // The file may lack what the log has, and from now on supersedes it.
        let newest = logged.filter(|logged| logged.supersedes(&catalog)).unwrap_or_else(|| catalog.clone());
        let identity = newest.identity(&self.map).recovered(map.recovery, revisions);
        if vacancies != catalog.vacancies || identity != newest.identity {
            catalog = Catalog { number: map.number, vacancies, identity, ..newest };
        }
        let revision = revision_after(known, self.map.recovery, now_us);
        let batches: Vec<Batch> =
            shards.iter().map(|(id, shard)| self.batch(*id, shard, map.number, revision)).collect();
        // The map comes first: if a crash interrupts this, the node cannot commit anything. With only the log, it would
        // serve clients, and the other nodes would not stop.
        self.data.files.write_map_and_catalog(&map, &catalog)?;
        let written = self.data.log.append(&batches).and_then(|()| self.data.log.seal());
        written.map_err(|error| Failure::internal(format!("cannot write the log: {error}")))?;
        // The operator has chosen this copy, whatever other nodes have said about it.
        self.data.files.write_newer_members(&Default::default())?;
        self.data.files.write_distrust(None)?;
        if let Some(dir) = &self.data.dir {
            dir.restore_owner()?;
        }
        Ok(map)
    }

    /// Returns the changes that make this node the only voter of a shard.
    fn batch(&self, id: ShardId, shard: &RecoveredShard, placement: u64, revision: Revision) -> Batch {
        let birth = Some(shard.incarnation.birth).filter(|birth| *birth != LogPosition::default());
        let membership = Membership {
            voters: [self.node()].into(),
            births: birth.map(|birth| (self.node(), birth)).into_iter().collect(),
            placement,
            ..Membership::default()
        };
        // A higher term than that of any leader whose entries are in this log.
        let term = shard.hard_state.term.max(shard.last().term) + 1;
        let mut payloads = vec![Payload::Membership(membership)];
        if self.map.level >= REVISIONS {
            let command = Command::RaiseRevision { to: revision };
            let command = LogCommand::new(0, None, command);
            payloads.push(Payload::Command(command.encode()));
        }
        if self.map.level >= HISTORY && id != ShardId::SYSTEM {
            payloads.push(Payload::Command(LogCommand::new(0, None, empty_revision()).encode()));
        }
        let entries = (shard.last().index + 1..).zip(payloads);
        Batch {
            hard_state: Some(HardState { term, vote: Some(self.node()) }),
            entries: entries.map(|(index, payload)| Entry { index, term, payload }).collect(),
            ..Batch::new(id)
        }
    }
}

/// Returns a command that takes a revision, and causes no event. The history begins after a raised revision, but
/// clients such as Patroni watch from the very revision of their list.
fn empty_revision() -> Command {
    // Any absent key would do.
    const KEY: &str = "\0recovery";
    let then = vec![Op::put(KEY, ""), Op::Delete { key: KEY.into() }];
    Command::Txn(Txn { compare: vec![Compare::version(KEY, 0)], then, or_else: Vec::new() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::revisions::EPOCH_US;

    const YEAR_US: u64 = 365 * 86_400 * 1_000_000;
    const NOW_US: u64 = EPOCH_US + YEAR_US;

    #[test]
    fn revisions_stay_short_and_rise_through_many_recoveries() {
        let mut known = 7;
        let mut last_us = 0;
        for now_us in (1..=500).map(|round| NOW_US + round * YEAR_US / 100) {
            let revision = revision_after(known, last_us, now_us);
            assert!(revision >= known + MISSED_REVISIONS && revision < LEAST_LONG_REVISION, "{revision}");
            known = revision;
            last_us = now_us;
        }
    }

    #[test]
    fn a_cluster_that_may_have_long_revisions_stays_above_them() {
        let earlier_us = NOW_US - YEAR_US / 2;
        assert_eq!(revision_after(earlier_us + 9, 0, NOW_US), NOW_US);
        assert_eq!(revision_after(7, earlier_us, NOW_US), NOW_US);
        assert!(revision_after(NOW_US, 0, 0) > NOW_US, "the clock is not set");
    }
}
