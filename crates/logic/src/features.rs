//! Feature levels, which allow nodes of different versions in one cluster.
//!
//! Every replica must understand every entry of the log, or the replicas would diverge. So a release that adds a
//! command, or changes what a command does, adds a level, and [`Command::level`](super::kv::op::Command::level) returns
//! the level that a command requires. The [configuration](super::cluster::ClusterMap) contains the level in use. The
//! shard controller raises the level when every node supports the next one, and no node is set to hold it back. The
//! level never decreases, so a node that supports only a lower level is rejected from then on.

/// A feature level.
pub type Level = u32;

/// The initial level.
pub const FIRST: Level = 1;
/// Adds [`Op::Incr`](super::kv::op::Op::Incr).
pub const INCR: Level = 2;
/// Adds [users](super::access).
pub const USERS: Level = 3;
/// Adds [`Command::RaiseRevision`](super::kv::op::Command::RaiseRevision).
pub const REVISIONS: Level = 4;
/// Adds [`LogCommand::user`](super::kv::op::LogCommand::user), which gives leases and sessions an owner.
pub const OWNERS: Level = 5;
/// Adds the history of the store and the operations on it, and makes revisions count changes instead of entries.
pub const HISTORY: Level = 6;
/// Adds the options of jobs that earlier nodes would ignore.
pub const JOB_OPTIONS: Level = HISTORY;
/// Adds linearizable reads at followers, and the cancellation of scans.
#[doc(hidden)]
pub const REPLICA_READS: Level = 7;
/// Adds the renewal of many leases with one command.
#[doc(hidden)]
pub const JOINT_RENEWALS: Level = REPLICA_READS;
/// Adds [`Command::UseLevel`](super::kv::op::Command::UseLevel). With it, a store can start closed, a compaction erases
/// the values that its revision has replaced, and a transaction can count any number of keys.
#[doc(hidden)]
pub const STORE_LEVELS: Level = REPLICA_READS;
/// Lets entries carry the restrictions of users and of a full store.
#[doc(hidden)]
pub const RESTRICTIONS: Level = REPLICA_READS;
/// Adds the catalog beside the cluster map.
#[doc(hidden)]
pub const CATALOG: Level = REPLICA_READS;
/// Lets users have passwords and roles, and share leases.
#[doc(hidden)]
pub const ACCOUNTS: Level = REPLICA_READS;
/// Lets jobs have archives, input in Snappy and LZ4, and more of Hadoop's rules.
#[doc(hidden)]
pub const HADOOP_OPTIONS: Level = REPLICA_READS;
/// Level 7 as a whole, named after reads at any replica. It also adds joint renewals of leases, levels of the store,
/// restrictions in entries, the catalog, passwords and roles, and more options of Hadoop.
pub const REPLICAS: Level = REPLICA_READS;
/// Adds transactions over several shards, and [`Op::Moment`](super::kv::op::Op::Moment).
pub const TRANSACTIONS: Level = 8;
/// Orders each change of rights in the log of every shard, and signs the tokens of logins with a secret. The keys of
/// the cluster itself take no revision. A role covers the queues of its locks in every shard.
pub const RIGHTS: Level = 9;
/// Lets the reservations of transactions that only read lapse, and nodes relay the steps of transactions. A store can
/// be read-only. A replica stops at a committed part that it cannot apply.
pub const PROGRESS: Level = 10;
/// Lets replicas compare their hashes, and gives a node that has lost its data a new data directory.
pub const HEALING: Level = 11;
/// Lets the users of an etcd port share its connections and its session. The owner of a lease or session needs the
/// right to write its keys.
#[doc(hidden)]
pub const VISITORS: Level = HEALING;
/// Lets a cluster know that a copy has replaced it, and the copy whether clients have used it.
#[doc(hidden)]
pub const SUCCESSORS: Level = HEALING;
/// Counts each record that a transaction lists towards its effort, not only the keys and values.
#[doc(hidden)]
pub const LISTING_EFFORT: Level = HEALING;
/// Lets snapshots keep the lineage of their log, and nodes compare lineages before they delete data.
#[doc(hidden)]
pub const LINEAGES: Level = 12;
/// Lets nodes relay the connections of clients.
#[doc(hidden)]
pub const RELAYS: Level = LINEAGES;
/// Lets nodes measure their round trips, and lets an operator keep a node from leading.
#[doc(hidden)]
pub const FITNESS: Level = LINEAGES;
/// Lets a follower state its term when it asks for a read index.
#[doc(hidden)]
pub const WITNESSES: Level = LINEAGES;
/// Lets the catalog keep the zones of the nodes.
#[doc(hidden)]
pub const ZONES: Level = LINEAGES;
/// Lets a stamp open a session under a name.
#[doc(hidden)]
pub const NAMED_SESSIONS: Level = LINEAGES;
/// Lets leaders write the number that the etcd port reports as their term.
#[doc(hidden)]
pub const TERM_NUMBERS: Level = 13;
/// Lets the catalog keep the nodes that are drained, and those that await their removal.
#[doc(hidden)]
pub const DEPARTURES: Level = TERM_NUMBERS;
/// Lets nodes forward the hosts of their clients to each other, and leases record the name of their client. Adds the
/// lease reserve, and selections that return only the sizes or the prefixes of values.
#[doc(hidden)]
pub const CLIENTS: Level = TERM_NUMBERS;
/// Gives each change in the history its time and author, and adds the reads and the condition that an undo needs.
#[doc(hidden)]
pub const LABELS: Level = TERM_NUMBERS;
/// Lets the catalog keep the date of the last verified backup.
#[doc(hidden)]
pub const BACKUP_DATES: Level = TERM_NUMBERS;
/// Adds token rotation: a user gets a new token, and its earlier tokens stay valid for a time.
#[doc(hidden)]
pub const ROTATION: Level = TERM_NUMBERS;
/// Every node proposes only commands that it has decoded again, so no entry can stop the replicas.
#[doc(hidden)]
pub const CHECKED_ENTRIES: Level = 14;
/// The highest level that this program supports.
pub const NEWEST: Level = CHECKED_ENTRIES;
