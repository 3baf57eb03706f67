//! Feature levels, which allow nodes of different versions in one cluster.
//!
//! Every replica must understand every entry of the log, or the replicas would diverge. So a release that adds a
//! command, or changes what a command does, adds a level, and [`Command::level`](super::kv::op::Command::level) returns
//! the level that a command requires. The [configuration](super::cluster::ClusterMap) contains the level in use. The
//! shard controller raises the level when every node supports the next one, and no node is set to hold it back. The
//! level never decreases, so a node that supports only a lower level is rejected from then on.
//!
//! Nodes serve clients only from [`OLDEST`] on. The levels below it give old log entries their meaning, and only the
//! tools that read a data directory name some of them.

/// A feature level.
pub type Level = u32;

/// The initial level.
pub const FIRST: Level = 1;
/// Adds [`Op::Incr`](super::kv::op::Op::Incr).
pub(crate) const INCR: Level = 2;
/// Adds [`Command::RaiseRevision`](super::kv::op::Command::RaiseRevision).
pub const REVISIONS: Level = 4;
/// Adds [`LogCommand::user`](super::kv::op::LogCommand::user), which gives leases and sessions an owner.
pub(crate) const OWNERS: Level = 5;
/// Adds the history of the store and the operations on it, and makes revisions count changes instead of entries.
pub const HISTORY: Level = 6;
/// Adds linearizable reads at followers, and the cancellation of scans.
pub(crate) const REPLICA_READS: Level = 7;
/// Adds the renewal of many leases with one command.
pub(crate) const JOINT_RENEWALS: Level = REPLICA_READS;
/// Adds [`Command::UseLevel`](super::kv::op::Command::UseLevel). With it, a store can start closed, a compaction erases
/// the values that its revision has replaced, and a transaction can count any number of keys.
pub(crate) const STORE_LEVELS: Level = REPLICA_READS;
/// Lets entries carry the restrictions of users and of a full store.
pub(crate) const RESTRICTIONS: Level = REPLICA_READS;
/// Adds transactions over several shards, and [`Op::Moment`](super::kv::op::Op::Moment).
pub(crate) const TRANSACTIONS: Level = 8;
/// Orders each change of rights in the log of every shard, and signs the tokens of logins with a secret. The keys of
/// the cluster itself take no revision. A role covers the queues of its locks in every shard.
pub const RIGHTS: Level = 9;
/// Lets the reservations of transactions that only read lapse, and nodes relay the steps of transactions. A store can
/// be read-only. A replica stops at a committed part that it cannot apply.
pub(crate) const PROGRESS: Level = 10;
/// Lets replicas compare their hashes, and gives a node that has lost its data a new data directory.
pub const HEALING: Level = 11;
/// Lets the users of an etcd port share its connections and its session. The owner of a lease or session needs the
/// right to write its keys.
pub(crate) const VISITORS: Level = HEALING;
/// Lets a cluster know that a copy has replaced it, and the copy whether clients have used it.
pub(crate) const SUCCESSORS: Level = HEALING;
/// Counts each record that a transaction lists towards its effort, not only the keys and values.
pub(crate) const LISTING_EFFORT: Level = HEALING;
/// Lets snapshots keep the lineage of their log, and nodes compare lineages before they delete data.
pub(crate) const LINEAGES: Level = 12;
/// Lets a stamp open a session under a name.
pub(crate) const NAMED_SESSIONS: Level = LINEAGES;
/// Lets leaders write the number that the etcd port reports as their term.
pub(crate) const TERM_NUMBERS: Level = 13;
/// Lets nodes forward the hosts of their clients to each other, and leases record the name of their client. Adds the
/// lease reserve, and selections that return only the sizes or the prefixes of values.
pub(crate) const CLIENTS: Level = TERM_NUMBERS;
/// Gives each change in the history its time and author, and adds the reads and the condition that an undo needs.
pub(crate) const LABELS: Level = TERM_NUMBERS;
/// The lowest level at which nodes serve clients, and that a peer must support. Older data rises to it first.
pub const OLDEST: Level = 13;
/// Every node proposes only commands that it has decoded again, so no entry can stop the replicas.
pub const CHECKED_ENTRIES: Level = 14;
/// Range deletions spare the [keys of locks](super::kv::lock_keys), and reads can leave them out.
pub const LOCK_KEYS: Level = CHECKED_ENTRIES;
/// The cluster has an [identity](super::cluster::Identity), which cursors of watches name in a form that every node can
/// parse.
pub const IDENTITY: Level = CHECKED_ENTRIES;
/// Lets the follower of an archive read the changes that a compaction has just removed.
pub const COMPACTED_CHANGES: Level = CHECKED_ENTRIES;
/// Workers read tables, exchange objects with jobs in Python, and know all encodings of the Encoding Standard.
pub const PYTHON_OBJECTS: Level = CHECKED_ENTRIES;
/// The highest level that this program supports.
pub const NEWEST: Level = CHECKED_ENTRIES;
