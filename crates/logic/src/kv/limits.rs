//! Limits of the store, on two levels.
//!
//! **Server limits** ([`Limits`]): before a server proposes a command, it checks the command against its own
//! configuration. These limits may differ between nodes and change on restart, because every replica executes what is
//! in the log, whatever its own configuration.
//!
//! **Caps of the machine** ([`caps`]): constants that are checked when an entry is applied. They must be the same on
//! all replicas; changing one changes the meaning of existing logs.
//!
//! If a configured limit affects the state for longer than one command (the maximum size of a value after appends,
//! the TTL and window of a session), the server writes it into the log entry. The quota of the whole store is also a
//! server limit. It is checked against the latest [`Stats`] of the machine, so the commands in flight at that moment
//! can exceed it. Deletes are always accepted. Whether another command makes a full store grow is known only when it is
//! applied, so the server proposes it with that restriction.

use super::machine::Stats;
use super::op::{Command, Compare, KvError, Lifetime, LoadStep, Op, Txn};
use super::row::RECORD_OVERHEAD;
use super::succession::ADDRESS_BYTES;
use crate::cluster::MAP_KEY;

mod limit;

#[doc(hidden)]
pub use limit::{Exceeded, Limit};

/// Constant limits that the machine enforces when it applies an entry.
pub mod caps {
    use super::Exceeded;

    /// Maximum size of a key in bytes.
    pub const KEY_BYTES: u64 = 64 << 10;
    /// Maximum size of a value in bytes. Appends are also subject to the limit in their log entry.
    pub const VALUE_BYTES: u64 = 8 << 20;
    /// Maximum number of conditions and operations in a transaction.
    pub const TXN_OPS: u64 = 16_384;
    /// Maximum number of transactions within each other. Deeper ones would exceed the nesting that a frame may have.
    pub const TXN_DEPTH: u64 = 12;
    /// Maximum size of the keys and values in a transaction, in bytes.
    pub const TXN_BYTES: u64 = 16 << 20;
    /// Maximum cost of a transaction, as counted by [`Machine::effort`](crate::kv::Machine::effort). Each
    /// append in a transaction copies the whole value, and the old value is kept until the transaction has succeeded.
    /// So without this limit, a small request could block every replica for seconds and take gigabytes of memory.
    pub const TXN_EFFORT: u64 = 32 << 20;
    /// The cost of a record in a range, apart from its key and value. It is less than the record takes in a frame, so
    /// no deliverable reply is refused. It is enough to keep a stored reply within one chunk of a snapshot.
    pub(crate) const LISTED_RECORD_EFFORT: u64 = 40;
    /// Maximum size of the results of a transaction over several shards, and of each branch in each shard, as a frame
    /// has them. A vote with two branches must fit into a frame.
    pub(crate) const TXN_REPLY_BYTES: u64 = 7 << 20;
    /// Maximum number of undecided transactions over several shards at their home, and of those and the decided ones
    /// that a participant has not finished. Further ones get `Busy`.
    pub(crate) const OPEN_TXNS: usize = 4096;
    pub(crate) const UNFINISHED_TXNS: usize = 65_536;
    /// Maximum size of the undecided transactions of a home, and of the prepared parts of a shard, unless there is one.
    pub(crate) const OPEN_TXN_BYTES: u64 = 32 << 20;
    /// Maximum number of reserved ranges in a shard, unless they belong to one part.
    pub(crate) const RESERVED_RANGES: usize = 4096;
    /// Maximum window of a session; larger ones are reduced.
    pub const SESSION_WINDOW: u32 = 4096;
    /// Maximum size of the stored replies of a session, in bytes. A session above it accepts no further commands.
    pub const SESSION_BYTES: u64 = 16 << 20;
    /// Maximum number of leases, including sessions.
    pub const LEASES: u64 = 1 << 20;
    /// Maximum number of leases that one command renews. Only the server checks it.
    pub const RENEWALS: usize = 4096;
    /// Maximum size of the keys and values in the reply to a range, in bytes. At least one record is always returned.
    pub const REPLY_BYTES: u64 = 8 << 20;
    /// Maximum number of records in the reply to a range.
    pub const REPLY_RECORDS: usize = 65_536;
    /// Maximum number of keys per lease below feature level [`HISTORY`](crate::features::HISTORY).
    pub const LEASE_KEYS: u64 = 1024;
    /// Number of keys and leases after which an `Advance` stops. It can remove more, because a lease is removed with
    /// all its keys.
    pub const EXPIRIES: usize = 1024;
    /// Maximum revision that `RaiseRevision` can set; higher ones are reduced. It leaves enough revisions for all later
    /// entries, and floating-point numbers, as which many programs read JSON, are exact up to this one.
    pub const RAISED_REVISION: u64 = 1 << 53;
    /// Maximum revision and version in a load. It leaves enough for all later entries, also as signed numbers.
    pub const LOADED_REVISION: u64 = 1 << 62;
    /// More revisions than a cluster can be expected to have made since its last backup.
    #[doc(hidden)]
    pub const REVISION_GAP: u64 = 1_000_000_000;

    /// Returns the cap for the configured limit with this name.
    pub fn of(limit: &str) -> u64 {
        match Exceeded::of(limit) {
            Exceeded::Limit(limit) => limit.cap(),
            Exceeded::Capacity | Exceeded::Unknown => u64::MAX,
        }
    }
}

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Minimum TTL of a lease in milliseconds. A shorter one is raised, and the reply contains the actual TTL. Renewals are
/// written to the log, so shorter leases would mostly cause load.
const MIN_LEASE_TTL_MS: u64 = 500;

/// Maximum TTL of a key in milliseconds. A longer one is probably a mistake, such as a wrong unit.
const MAX_KEY_TTL_MS: u64 = 3650 * DAY_MS;

/// The number of sessions that can be opened beyond [`Limits::max_leases`], because clients need one for their writes.
pub(super) const SESSION_RESERVE: u64 = 4096;

/// The etcd port of release 5d6c033 recognizes the error of a full store by this text.
pub(super) const STORE_SIZE: &str = "store size";

/// The name of the configured limit of the store size.
pub const MAX_STORE_BYTES: &str = "max_store_bytes";
/// The name of the limit of the unacknowledged replies of a session, both their number and their size.
pub const SESSION_WINDOW: &str = "session_window";

/// The configured limits of a server. See the module documentation for the difference to [`caps`].
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum size of a key in bytes.
    pub max_key_bytes: u64,
    /// Maximum size of a value in bytes, including appends.
    pub max_value_bytes: u64,
    /// Maximum number of conditions and operations in a transaction.
    pub max_txn_ops: u64,
    /// Maximum size of the keys and values in a transaction, in bytes.
    pub max_txn_bytes: u64,
    /// Maximum size of the keys and values in the reply to a range, in bytes.
    pub max_reply_bytes: u64,
    /// Maximum size of the store, as [`Stats::bytes`] counts it. Above it, only commands that do not make it grow are
    /// accepted.
    pub max_store_bytes: u64,
    /// The name of that limit in errors, because it may depend on the disk or memory of a node.
    pub store_limit: String,
    /// Maximum window of a session.
    pub session_window: u32,
    /// The TTL of a session in milliseconds. Every command of the session renews it.
    pub session_ttl_ms: u64,
    /// Maximum number of leases, including sessions. Sessions have a reserve beyond it.
    pub max_leases: u64,
    /// Maximum TTL of a lease in milliseconds.
    pub max_lease_ttl_ms: u64,
    /// The size of the history that the leader keeps, as [`Stats::history_bytes`] counts it.
    pub history_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            max_key_bytes: 4 << 10,
            max_value_bytes: 1 << 20,
            max_txn_ops: 1024,
            max_txn_bytes: 2 << 20,
            // Takes 10 ms at 1 Gbit/s. The client then requests the next page.
            max_reply_bytes: 1 << 20,
            max_store_bytes: 4 << 30,
            store_limit: MAX_STORE_BYTES.to_owned(),
            // As many requests as a connection may have unanswered.
            session_window: 1024,
            session_ttl_ms: 60_000,
            max_leases: 200_000,
            max_lease_ttl_ms: DAY_MS,
            history_bytes: 64 << 20,
        }
    }
}

impl Limits {
    /// Returns the highest limits on the size of a request that a server can have.
    #[doc(hidden)]
    pub fn highest() -> Limits {
        Limits {
            max_key_bytes: caps::KEY_BYTES,
            max_value_bytes: caps::VALUE_BYTES,
            max_txn_ops: caps::TXN_OPS,
            max_txn_bytes: caps::TXN_BYTES,
            ..Limits::default()
        }
    }

    /// Checks a command before it is proposed, and adds the settings of this server, such as the TTL of a session.
    /// Returns the command for the log.
    ///
    /// # Errors
    /// [`KvError::Limit`], or a [`KvError::Operation`] that contains it.
    pub fn admit(&self, mut command: Command, stats: &Stats) -> Result<Command, KvError> {
        self.check(&mut command, stats).map(|()| command)
    }

    /// Like [`admit`](Self::admit), but keeps the command. The size of the store is the last limit that it checks.
    #[doc(hidden)]
    pub fn check(&self, command: &mut Command, stats: &Stats) -> Result<(), KvError> {
        // The limits are for clients, which cannot write the cluster map. It must be possible to change it even if the
        // store is full: to add a node with more space, or to remove a user.
        if command.ops().any(|op| !op.is_read() && is_of_cluster_map(op)) {
            return Ok(());
        }
        let growth = match command {
            Command::Do(op) => self.check_op(op)?,
            Command::Txn(txn) => self.check_txn(txn)?,
            Command::Grant { ttl_ms, window: window @ 1.. } => {
                // Grants that were in flight together can exceed the limit. They do not use up the reserve.
                let others = stats.leases.saturating_sub(stats.sessions).min(self.max_leases);
                if others + stats.sessions >= self.max_leases.saturating_add(SESSION_RESERVE) {
                    at_most(Limit::Leases, "number of leases", self.max_leases, stats.leases + 1)?;
                }
                *ttl_ms = self.session_ttl_ms;
                *window = self.session_window.min(*window);
                0
            }
            Command::Grant { ttl_ms, .. } | Command::GrantWithId { ttl_ms, .. } => {
                at_most(Limit::Leases, "number of leases", self.max_leases, stats.leases + 1)?;
                at_most(Limit::LeaseTtl, "lease TTL", self.max_lease_ttl_ms, *ttl_ms)?;
                *ttl_ms = MIN_LEASE_TTL_MS.max(*ttl_ms);
                0
            }
            Command::Load { step, .. } => self.check_load(step, stats)?,
            Command::RenewMany { leases } if leases.len() > caps::RENEWALS => {
                let count = leases.len();
                let most = caps::RENEWALS;
                return Err(KvError::Malformed(format!(
                    "it renews {count} leases; send at most {most} at a time"
                )));
            }
            Command::Renew { .. } | Command::RenewMany { .. } | Command::Revoke { .. } => 0,
            Command::Restricted { .. } | Command::Labeled(..) => {
                return Err(KvError::Malformed("only the leader may restrict a command".to_owned()));
            }
            // The server checks the transaction and its parts before it makes steps of them.
            Command::Step(_) => 0,
            Command::Advance | Command::RaiseRevision { .. } | Command::RequireRights { .. } => 0,
            Command::Succession(step) if step.payload() > ADDRESS_BYTES => {
                return Err(KvError::Malformed(format!(
                    "its addresses exceed {ADDRESS_BYTES} bytes; send fewer"
                )));
            }
            Command::SetReadOnly { .. } | Command::Succession(_) | Command::NumberTerm { .. } => 0,
            Command::Compact { .. } | Command::LimitHistory { .. } | Command::UseLevel { .. } => 0,
        };
        let asked = stats.bytes.saturating_add(growth);
        if growth > 0 && asked > self.max_store_bytes {
            return Err(self.store_is_full(asked));
        }
        Ok(())
    }

    /// Returns the error for a command that would let the store grow to `asked` bytes.
    #[doc(hidden)]
    pub fn store_is_full(&self, asked: u64) -> KvError {
        exceeds(&self.store_limit, STORE_SIZE, self.max_store_bytes, asked)
    }

    /// Checks a read, and reduces its size limit to that of this server.
    ///
    /// # Errors
    /// [`KvError::Limit`] if a key is too long.
    pub fn admit_read(&self, mut op: Op) -> Result<Op, KvError> {
        if !is_of_cluster_map(&op) {
            self.check_op(&mut op)?;
        }
        Ok(op)
    }

    fn check_key(&self, key: &[u8]) -> Result<(), KvError> {
        at_most(Limit::KeyBytes, "key size", self.max_key_bytes, key.len() as u64)
    }

    /// Checks an operation. Returns the maximum growth of the store.
    fn check_op(&self, op: &mut Op) -> Result<u64, KvError> {
        if let Op::Txn(txn) = op {
            return self.check_txn(txn);
        }
        if let Some((start, end)) = op.bounds() {
            // A range that starts or ends right after a key has a bound that is one byte longer than the key.
            for bound in [start, end] {
                self.check_key(bound.trim_suffix(b"\0"))?;
            }
        } else {
            self.check_key(op.key())?;
        }
        let max_bytes = match op {
            Op::Range(range) => Some(&mut range.max_bytes),
            Op::Select(select) => Some(&mut select.range.max_bytes),
            Op::Changes(changes) => Some(&mut changes.max_bytes),
            Op::Audit(audit) => Some(&mut audit.max_bytes),
            Op::Lease { keys: Some(range), .. } => Some(&mut range.max_bytes),
            _ => None,
        };
        if let Some(max_bytes) = max_bytes {
            let most = u32::try_from(self.max_reply_bytes).unwrap_or(u32::MAX);
            *max_bytes = if *max_bytes == 0 { most } else { most.min(*max_bytes) };
        }
        if let Some(Lifetime::Ttl(ttl_ms)) = op.lifetime() {
            at_most(Limit::KeyTtl, "key TTL", MAX_KEY_TTL_MS, ttl_ms)?;
        }
        if let Some(value) = op.value() {
            at_most(Limit::ValueBytes, "value size", self.max_value_bytes, value.len() as u64)?;
        }
        Ok(op.stored_bytes().map_or(0, |bytes| (op.key().len() + bytes) as u64 + RECORD_OVERHEAD))
    }

    /// Like [`check_op`](Self::check_op). Loaded leases keep their TTL, whatever the limit for new ones.
    fn check_load(&self, step: &LoadStep, stats: &Stats) -> Result<u64, KvError> {
        let (leases, records) = step.contents();
        if !leases.is_empty() {
            // Sessions have a reserve of their own, and those in a closed store do not expire.
            let count = stats.leases.saturating_sub(stats.sessions) + leases.len() as u64;
            at_most(Limit::Leases, "number of leases", self.max_leases, count)?;
        }
        let mut growth = 0;
        for record in records.iter().filter(|record| record.version > 0) {
            self.check_key(&record.key)?;
            at_most(Limit::ValueBytes, "value size", self.max_value_bytes, record.value.len() as u64)?;
            growth += record.payload() as u64 + RECORD_OVERHEAD;
        }
        Ok(growth)
    }

    /// Like [`check_op`](Self::check_op). Only one of the two lists of operations is executed.
    fn check_txn(&self, txn: &mut Txn) -> Result<u64, KvError> {
        check_depth(txn)?;
        check_txn_ops(self.max_txn_ops, txn.len() as u64)?;
        at_most(Limit::TxnBytes, "transaction size", self.max_txn_bytes, txn.payload() as u64)?;
        txn.compare.iter().try_for_each(|Compare { key, .. }| self.check_key(key))?;
        let check = |ops: &mut [Op]| -> Result<u64, KvError> {
            let growth = ops.iter_mut().enumerate();
            growth.map(|(position, op)| self.check_op(op).map_err(|error| at_position(position, error))).sum()
        };
        Ok(check(&mut txn.then)?.max(check(&mut txn.or_else)?))
    }
}

/// Whether an operation concerns a cluster map in the store.
fn is_of_cluster_map(op: &Op) -> bool {
    op.bounds().is_none() && !matches!(op, Op::Txn(_)) && op.key().starts_with(MAP_KEY.as_bytes())
}

/// Checks that transactions are not nested too deeply.
#[doc(hidden)]
pub fn check_depth(txn: &Txn) -> Result<(), KvError> {
    at_most(Limit::TxnDepth, "depth of nested transactions", caps::TXN_DEPTH, txn.depth() as u64)
}

/// Checks the number of conditions and operations in a transaction against the limit `max`.
#[doc(hidden)]
pub fn check_txn_ops(max: u64, count: u64) -> Result<(), KvError> {
    at_most(Limit::TxnOps, "number of transaction operations", max, count)
}

/// Returns the error of a transaction whose operation at `position` has failed.
pub(super) fn at_position(position: usize, error: KvError) -> KvError {
    KvError::Operation { position: position as u32, error: Box::new(error) }
}

/// Returns [`KvError::Limit`] if `asked` exceeds `max`.
#[inline]
pub(super) fn at_most(limit: Limit, what: &str, max: u64, asked: u64) -> Result<(), KvError> {
    if asked <= max { Ok(()) } else { Err(exceeds(limit.key(), what, max, asked)) }
}

fn exceeds(limit: &str, what: &str, max: u64, asked: u64) -> KvError {
    KvError::Limit { limit: limit.to_owned(), what: what.to_owned(), max, asked }
}

#[cfg(test)]
mod tests;
