//! Requests that query or control a node.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::logic::access::{Need, Principal, Rights, Roster};
use crate::logic::capacity::{Capacity, StoreLimit};
use crate::logic::clients::Top;
use crate::logic::cluster::{CatalogChange, CatalogError, ClusterChange, ClusterMap, CommittedMembers};
use crate::logic::features::Level;
use crate::logic::health::{self, Disk, Leading, Report};
use crate::logic::ids::{Index, NodeId, ShardId, Term};
use crate::logic::integrity::Integrity;
use crate::logic::is_default;
use crate::logic::kv::op::{LeaseId, Op, Range, Reply, Revision};
use crate::logic::kv::{HeldLock, Stats, TxnStatus};
use crate::logic::requests::keeping::KeptDeletions;

/// The prefix of the reserved keys in which `quorate backup --follow` records its archives. The hash tag keeps these
/// keys in one shard.
pub(crate) const ARCHIVE_KEYS: &str = "_quorate/{archive}/";

/// A query or command for a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// The status of the node and its shards.
    Status,
    /// The supervision tree.
    Tree,
    /// Transfer leadership of the request's shard to another voter.
    TransferLeader {
        /// The new leader; `None`: the best voter.
        to: Option<NodeId>,
    },
    /// The cluster map, as the node knows it.
    Cluster,
    /// An earlier cluster map, from the leader of the system shard. A number beyond the newest returns the newest.
    ClusterAt {
        /// The number of the map.
        number: u64,
    },
    /// Change the cluster map. Only the leader of the system shard accepts this, because its store holds the map.
    ChangeCluster(ClusterChange),
    /// Read keys of the request's shard from a point-in-time copy that the node keeps for this purpose. The node drops
    /// a copy that has not been read for a minute.
    Backup {
        /// The copy, from an earlier reply; 0: create one.
        copy: u64,
        /// A new copy must include the changes up to this revision.
        revision: Revision,
        /// The keys to read.
        range: Range,
    },
    /// Inject a fault. Refused unless `[chaos] enabled = true`.
    Chaos(Chaos),
    /// How long the node has taken for its requests.
    Latencies,
    /// Like `Backup`, but lists the leases of the copy.
    BackupLeases {
        /// The copy, from an earlier reply; 0: create one.
        copy: u64,
        /// A new copy must include the changes up to this revision.
        revision: Revision,
        /// The last lease of the previous page.
        #[serde(default)]
        after: Option<LeaseId>,
    },
    /// Like `ChangeCluster`, for the catalog.
    #[doc(hidden)]
    ChangeCatalog {
        /// A random number by which a repetition is recognized; 0 if the change may take effect twice.
        request: u64,
        /// The change.
        change: CatalogChange,
    },
    /// The users and roles, for an administrator.
    #[doc(hidden)]
    Roster {
        /// Whether to include the hashes of the passwords, as a backup needs them.
        hashes: bool,
        /// Whether any node answers with what it knows, instead of the leader of the system shard.
        stale: bool,
    },
    /// Answers `Done` when the node has this map or a newer one on its disk. The shard controller sends it.
    #[doc(hidden)]
    AwaitMap {
        /// The number of the map.
        number: u64,
    },
    /// Makes the node keep copies of exactly these shards under one number, for another minute. `Backup` then reads
    /// each as of its revision.
    #[doc(hidden)]
    HoldCopies {
        /// A random number that is not 0.
        copy: u64,
        /// The shards, with their revisions.
        shards: Vec<(ShardId, Revision)>,
    },
    /// Like `Status`, but only what Raft knows about some replicas, so that it waits for no store. Needs feature
    /// level 11.
    #[doc(hidden)]
    Replicas {
        /// The shards.
        shards: BTreeSet<ShardId>,
    },
    /// The alarms of the node, its damage and its healing.
    #[doc(hidden)]
    Integrity,
    /// The size and the limit of the store of the request's shard, and the clock of its leader.
    #[doc(hidden)]
    Usage,
    /// The busiest clients of the node, with what they hold in the shards that it leads.
    #[doc(hidden)]
    Clients,
}

/// A fault that can be injected into a running node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Chaos {
    /// Make an actor panic.
    Panic {
        /// Its path in the supervision tree, such as `node/shard-1/raft`; `*` picks one at random.
        actor: String,
    },
    /// Make an actor block its thread.
    Hang {
        /// The actor, as for `Panic`.
        actor: String,
        /// Duration in milliseconds.
        ms: u64,
    },
    /// Delay packets sent to a peer; zero restores the link.
    LinkDelay {
        /// The peer.
        peer: NodeId,
        /// The delay in milliseconds.
        ms: u64,
    },
    /// Drop a share of the packets sent to a peer; zero restores the link, 1000 cuts it.
    LinkDrop {
        /// The peer.
        peer: NodeId,
        /// The share to drop, in thousandths.
        permille: u16,
    },
    /// Delay every write to the log; zero restores the disk.
    DiskDelay {
        /// The delay in milliseconds.
        ms: u64,
    },
    /// Make the disk hang once.
    DiskHang {
        /// Duration in milliseconds.
        ms: u64,
    },
    /// Make the next sync fail, which is fatal to the process.
    DiskFail,
    /// Make the disk report that it is full.
    DiskFull {
        /// The number of bytes that can still be written; `None` restores the disk.
        after_bytes: Option<u64>,
    },
}

/// The reply to an admin request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminReply {
    /// To `Status`.
    Status(NodeStatus),
    /// To `Tree`.
    Tree(ActorStatus),
    /// To `Cluster`, `ClusterAt` and `ChangeCluster`: the map.
    Cluster(Box<ClusterMap>),
    /// To `Backup` and `BackupLeases`.
    Backup {
        /// The copy.
        copy: u64,
        /// The records.
        reply: Reply,
    },
    /// To a command that was carried out. A leadership transfer may still be in progress.
    Done,
    /// To `Latencies`.
    Latencies(Latencies),
    /// To `ChangeCatalog`, if the change is not possible. Otherwise the reply is `Cluster`.
    #[doc(hidden)]
    Refused(CatalogError),
    /// To `Roster`.
    #[doc(hidden)]
    Roster(Box<Roster>),
    /// To `HoldCopies`: the shards of which the node has a copy with the revision.
    #[doc(hidden)]
    Held(Vec<ShardId>),
    /// To `Replicas`.
    #[doc(hidden)]
    Replicas(Vec<ShardStatus>),
    /// To `Integrity`.
    #[doc(hidden)]
    Integrity(Box<Integrity>),
    /// To `Usage`.
    #[doc(hidden)]
    Usage(Usage),
    /// To `Clients`.
    #[doc(hidden)]
    Clients(Box<Top>),
}

/// How full the store of a shard is, as its leader sees it.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// The size of the store.
    pub bytes: u64,
    /// The size above which the leader refuses growth.
    pub max_bytes: u64,
    /// The name of that limit in errors.
    pub limit: String,
    /// The clock of the leader.
    pub unix_ms: Option<u64>,
    /// See [`ShardStatus::kept_deletions`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_deletions: Option<Box<KeptDeletions>>,
}

/// The numbers of requests that a node has answered since it started, by their duration. Element `i` counts those that
/// took up to 2^`i` × 0.1 ms and are not in an earlier element. The last element has no upper bound.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Latencies {
    /// The reads, except those that wait for a change.
    pub reads: Vec<u64>,
    /// The writes.
    pub writes: Vec<u64>,
    /// The number of reads and writes that it could not serve. They are in neither list.
    #[serde(default)]
    pub failures: u64,
}

/// The status of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node.
    pub node: NodeId,
    /// Version of the program.
    pub version: String,
    /// The highest feature level that the program supports.
    #[serde(default)]
    pub level: Level,
    /// Milliseconds since the process started.
    pub uptime_ms: u64,
    /// Actor restarts since then.
    pub restarts: u64,
    /// Size of the node's data directory in bytes.
    pub disk_bytes: u64,
    /// Memory used by the process, in bytes.
    #[serde(default)]
    pub memory_bytes: u64,
    /// Warnings for the operator, one sentence each, without the subject.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Its shards.
    pub shards: Vec<ShardStatus>,
}

/// The status of a shard on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatus {
    /// The shard.
    pub shard: ShardId,
    /// `leader`, `follower`, `candidate`, `pre-candidate` or `learner`; `restarting` while its actors are.
    pub role: String,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The term.
    pub term: Term,
    /// Last index in the log.
    pub last: Index,
    /// Last index on the disk. Only the node itself sees it.
    #[doc(hidden)]
    #[serde(skip)]
    pub durable: Index,
    /// Highest index known to be committed.
    pub commit: Index,
    /// Highest index applied.
    pub applied: Index,
    /// Last index of the newest snapshot.
    pub snapshot: Index,
    /// Entries up to this index were compacted: followers that lack them need a snapshot.
    #[serde(default)]
    pub compacted: Index,
    /// Size of the log in bytes.
    #[serde(default)]
    pub log_bytes: u64,
    /// Size limit of the log in bytes.
    #[serde(default)]
    pub max_log_bytes: u64,
    /// Whether writes are being slowed down because the log approaches its size limit.
    #[serde(default)]
    pub slows_writers: bool,
    /// Keys in the store.
    pub keys: u64,
    /// Bytes of keys and values in the store.
    pub bytes: u64,
    /// The size limit of the store on this node.
    #[serde(default)]
    pub limit: Option<StoreLimit>,
    /// Leases, including sessions.
    pub leases: u64,
    /// Log time of the state machine, in milliseconds.
    pub time_ms: u64,
    /// Hash of the replicated state at `applied`, in hexadecimal.
    pub hash: String,
    /// On the leader: the match index of each peer.
    pub peers: Vec<(NodeId, Index)>,
    /// On the leader: the peers that are receiving a snapshot, and roughly how many bytes they have received.
    #[serde(default)]
    pub receiving: Vec<(NodeId, u64)>,
    /// The members of the shard, as this replica knows them.
    #[serde(default)]
    pub members: Vec<NodeId>,
    /// The members that are meant to stay without a vote.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub learners: Vec<NodeId>,
    /// The number of the placement that the membership reflects.
    #[serde(default)]
    pub placement: u64,
    /// Whether a membership change is in progress.
    #[serde(default)]
    pub is_changing: bool,
    /// Whether the membership is committed. It may be so during a change, while learners catch up.
    #[serde(default)]
    pub is_membership_committed: bool,
    /// On the leader: the peers that do not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<NodeId>,
    /// On the leader: how many more voters can fail before the shard loses its majority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tolerated_failures: Option<u32>,
    /// The held locks whose keys the client may read, by name. The list is truncated if there are very many.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub locks: BTreeMap<String, HeldLock>,
    /// The revision of the store.
    #[serde(default)]
    pub revision: Revision,
    /// The oldest revision that can be read; 0 until the shard keeps a history.
    #[serde(default)]
    pub oldest_revision: Revision,
    /// The memory for the history in bytes.
    #[serde(default)]
    pub history_bytes: u64,
    /// The time since which the history is complete, in milliseconds since 1970. It is 0 if the history has dropped no
    /// changes, and `None` before the store has its level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_since_ms: Option<u64>,
    /// On the leader: the large deletions of the last hour, and how long the history keeps them.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_deletions: Option<KeptDeletions>,
    /// The watchers that wait for a change at this replica.
    #[serde(default)]
    pub watchers: u64,
    /// The events that this node has sent to watchers since it started.
    #[serde(default)]
    pub watch_events: u64,
    /// Whether a restore or an import has begun and not finished, so that the shard serves no clients.
    #[serde(default)]
    pub is_closed: bool,
    /// The transactions over several shards.
    #[serde(default, skip_serializing_if = "is_default")]
    pub transactions: TxnStatus,
    /// Whether the shard is read-only.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_read_only: bool,
    /// The name of the node's etcd port that has its keys in this shard, if there is one. The name may be empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_port: Option<String>,
    /// The state of the node's disk; `None` while the replica restarts.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Disk>,
    /// On the leader: the sets of voters that each need a majority.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quorums: Vec<BTreeSet<NodeId>>,
    /// On the leader: the peers that do not make entries durable in time.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub late: Vec<NodeId>,
    /// On the leader: the target of the last requested leadership transfer, if that transfer failed because the target
    /// lacked entries or disk space.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_successor: Option<NodeId>,
    /// On the leader: whether its log stays too full for another entry.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_blocked: bool,
    /// What the node can take into this store.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
    /// The addresses of the cluster that has replaced this one.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<Vec<String>>,
    /// The archives of the cluster. Reported only by replicas of the shard that stores the archives' records.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archives: Option<Vec<ArchiveStatus>>,
    /// The node's wall clock. Reported by the replicas that report `archives`, and by the leader of shard 1, whose
    /// clock dates the archives.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unix_ms: Option<u64>,
}

/// The status that the writer of an archive (`quorate backup --follow`) has recorded in the cluster.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// The last part of the key of the record.
    pub id: String,
    /// The path or the URL of the archive.
    pub place: String,
    /// Whether the last process that wrote the archive has stopped gracefully.
    pub is_released: bool,
    /// The time up to which all changes can be restored; `None` before the first base.
    pub saved_unix_ms: Option<u64>,
    /// The time between two files of changes.
    pub interval_ms: u64,
}

/// The inputs of [`health::assess`].
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes and commands assess health"))]
impl ShardStatus {
    /// Returns the report of a node that has these replicas.
    pub(crate) fn report(replicas: &[ShardStatus], is_healing: bool) -> Report {
        Report {
            replicas: replicas.iter().map(|status| (status.shard, status.replica())).collect(),
            is_healing,
        }
    }

    fn replica(&self) -> health::Replica {
        let role = self.known_role();
        let follows =
            matches!(role, Some(ReplicaRole::Leader | ReplicaRole::Follower | ReplicaRole::Learner));
        health::Replica {
            is_restarting: role == Some(ReplicaRole::Restarting),
            leader: if follows { self.leader } else { None },
            disk: self.disk,
            lacks_space: self.limit.is_some_and(|limit| limit.is_far_below(self.bytes)),
            is_replaced: self.replaced_by.is_some(),
            leading: self.is_leader().then(|| self.leading()),
        }
    }

    /// Returns what this replica knows as the leader.
    pub(crate) fn leading(&self) -> Leading {
        let unfilled = self.peers.iter().filter(|(_, matched)| *matched == 0).chain(&self.receiving);
        let behind = unfilled.map(|(node, _)| node).chain(&self.unreachable).chain(&self.late);
        let behind: BTreeSet<NodeId> = behind.copied().collect();
        let learners: BTreeSet<NodeId> = self.learners.iter().copied().collect();
        let mut quorums = self.quorums.clone();
        if quorums.is_empty() && !self.members.is_empty() {
            // Older leaders do not name their voters. During a change, the members that are behind may be new.
            let is_learner =
                |node: &NodeId| learners.contains(node) || (self.is_changing && behind.contains(node));
            quorums.push(self.members.iter().copied().filter(|node| !is_learner(node)).collect());
        }
        Leading { term: self.term, quorums, learners, behind, is_blocked: self.is_blocked }
    }
}

impl ShardStatus {
    /// Returns the role; `None` for one that a later release has added.
    pub(crate) fn known_role(&self) -> Option<ReplicaRole> {
        ReplicaRole::NAMES.iter().find(|(_, name)| *name == self.role).map(|(role, _)| *role)
    }

    /// Adds the store's statistics to the status that the Raft peer has reported.
    pub(crate) fn add_store(&mut self, applied: Index, stats: &Stats) {
        self.applied = applied;
        self.keys = stats.keys;
        self.bytes = stats.bytes;
        self.leases = stats.leases;
        self.time_ms = stats.time_ms;
        self.revision = stats.revision;
        self.oldest_revision = stats.oldest_revision;
        self.history_bytes = stats.history_bytes;
        self.history_since_ms = stats.history_since_ms;
        self.is_closed = stats.is_closed;
        self.is_read_only = stats.is_read_only;
    }

    /// Whether the status includes the store's statistics. If not, those fields are 0.
    pub(crate) fn knows_store(&self) -> bool {
        self.applied > 0 || !self.hash.is_empty()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.known_role() == Some(ReplicaRole::Leader)
    }
}

/// The values of [`ShardStatus::role`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaRole {
    Leader,
    Follower,
    Candidate,
    PreCandidate,
    Learner,
    Restarting,
}

impl ReplicaRole {
    /// Each role with its name in the protocol, in the order of the variants.
    const NAMES: [(ReplicaRole, &str); 6] = [
        (ReplicaRole::Leader, "leader"),
        (ReplicaRole::Follower, "follower"),
        (ReplicaRole::Candidate, "candidate"),
        (ReplicaRole::PreCandidate, "pre-candidate"),
        (ReplicaRole::Learner, "learner"),
        (ReplicaRole::Restarting, "restarting"),
    ];

    pub(crate) fn name(self) -> &'static str {
        Self::NAMES[self as usize].1
    }
}

/// Whether the principal may read the keys of a lock, which have its name and the value of its holder.
pub(crate) fn may_see_lock(rights: &Rights, principal: &Principal, name: &str) -> bool {
    rights.decide(principal, Need::Op(&Op::Range(Range::prefix(format!("{name}//"))))).is_ok()
}

impl NodeStatus {
    /// Leaves out the locks that the principal may not see.
    pub(crate) fn hide_locks(&mut self, rights: &Rights, principal: &Principal) {
        for shard in &mut self.shards {
            shard.locks.retain(|name, _| may_see_lock(rights, principal, name));
        }
    }

    /// Leaves out the reserved keys, for users that may not be allowed to read them.
    pub(crate) fn without_keys(mut self) -> NodeStatus {
        let stuck = self.shards.iter_mut().flat_map(|shard| &mut shard.transactions.stuck);
        stuck.for_each(|txn| txn.keys.clear());
        self
    }

    /// Returns the committed memberships that the replicas of the node know.
    pub(crate) fn committed_members(&self) -> impl Iterator<Item = CommittedMembers> {
        // A replica that is new or restarting knows no members.
        let is_committed = |shard: &&ShardStatus| {
            (shard.is_membership_committed || !shard.is_changing) && !shard.members.is_empty()
        };
        self.shards.iter().filter(is_committed).map(|shard| CommittedMembers {
            shard: shard.shard,
            placement: shard.placement,
            members: shard.members.clone(),
        })
    }
}

/// One actor of the supervision tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActorStatus {
    /// Its name under its supervisor.
    pub name: String,
    /// `running`, `starting`, `backing-off`, `stopping` or `stopped`.
    pub state: String,
    /// How often it was started.
    pub generation: u64,
    /// How often it was restarted after a failure.
    pub restarts: u64,
    /// Why it last ended, if it did.
    pub last_cause: Option<String>,
    /// The children of a supervisor, in start order.
    pub children: Vec<ActorStatus>,
}
