//! The state machine: applies committed commands.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde::{Deserialize, Serialize};

use super::key::Key;
use super::lease::{Lease, Leases};
use super::limits::{at_most, caps};
use super::op::{
    Command, KvError, LeaseId, Lifetime, LogCommand, OpResult, Outcome, Record, Reply, Revision, Stamp,
};
use super::row::RECORD_OVERHEAD;
use super::rows::Rows;
use super::state_hash::StateHash;
use crate::logic::ids::{Index, ShardId};

/// The replicated store of one shard. It is deterministic: the same commands at the same indices give the same state
/// and the same outcomes.
pub struct Machine {
    pub(super) shard: ShardId,
    pub(super) applied: Index,
    pub(super) revision: Revision,
    pub(super) time_ms: u64,
    pub(super) rows: Rows,
    pub(super) leases: Leases,
    /// The maximum size of a value after an append, as stored in the current entry.
    pub(super) max_value_bytes: u64,
    /// The user of the current entry.
    user: Option<String>,
    /// The keys that the last entry deleted; see [`deleted`](Self::deleted).
    pub(super) deleted: Vec<Key>,
    /// The cost of the last entry; see [`effort`](Self::effort).
    pub(super) effort: u64,
}

/// Statistics of a store, for limits, status and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// The number of keys, including expired ones that have not been removed yet, but not the reserved ones.
    pub keys: u64,
    /// The memory for records and stored replies of sessions, in bytes: keys, values, and a constant overhead for
    /// each.
    pub bytes: u64,
    /// The number of leases, including sessions.
    pub leases: u64,
    /// Log time in milliseconds: the latest time of all commands so far.
    pub time_ms: u64,
    /// The revision of the last applied entry.
    pub revision: Revision,
}

/// A lock that is held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLock {
    /// The fencing token.
    pub token: Revision,
    /// The lease of the holder. Revoking it releases the lock.
    pub lease: LeaseId,
    /// The name that the holder chose.
    pub owner: String,
    /// The number of clients that wait for the lock.
    pub waiting: u64,
}

impl Machine {
    /// Creates the empty store of a shard.
    pub fn new(shard: ShardId) -> Machine {
        Machine {
            shard,
            applied: 0,
            revision: 0,
            time_ms: 0,
            rows: Rows::default(),
            leases: Leases::default(),
            max_value_bytes: caps::VALUE_BYTES,
            user: None,
            deleted: Vec::new(),
            effort: 0,
        }
    }

    /// Applies the command of the committed entry at `index`.
    ///
    /// # Panics
    /// If `index` does not follow [`applied`](Self::applied). No content of `command` causes a panic.
    pub fn apply(&mut self, index: Index, command: LogCommand) -> Outcome {
        self.skip(index);
        self.time_ms = self.time_ms.max(command.time_ms);
        self.max_value_bytes = command.max_value_bytes.unwrap_or(u64::MAX).min(caps::VALUE_BYTES);
        self.user = command.user;
        match command.stamp {
            None => self.execute(command.command),
            Some(stamp) => self.execute_once(stamp, command.command),
        }
    }

    /// Advances to the committed entry at `index`. An entry without a command (a no-op or a membership change) needs
    /// nothing else.
    ///
    /// # Panics
    /// If `index` does not follow [`applied`](Self::applied).
    pub fn skip(&mut self, index: Index) {
        assert_eq!(index, self.applied + 1, "entries must be applied one by one, in order");
        self.applied = index;
        self.revision += 1;
        self.deleted.clear();
        self.effort = 0;
    }

    /// Returns the last index that was applied or skipped; initially 0.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Returns statistics, in constant time.
    pub fn stats(&self) -> Stats {
        Stats {
            keys: self.rows.keys(),
            bytes: self.rows.bytes() + self.leases.bytes(),
            leases: self.leases.table().len() as u64,
            time_ms: self.time_ms,
            revision: self.revision,
        }
    }

    /// Returns the cost of the last entry: the bytes of all values that it read and wrote, plus a constant for each
    /// operation, each key that a condition checked, and each expired key or lease that was removed. An append in a
    /// transaction copies the whole value; other appends copy at most its last block.
    pub fn effort(&self) -> u64 {
        self.effort
    }

    /// Returns the keys that the last entry deleted, for clients that wait for a deletion.
    pub fn deleted(&self) -> impl Iterator<Item = &[u8]> {
        self.deleted.iter().map(Key::as_slice)
    }

    /// Returns the log time at which the next key or lease expires, if any does. If it is not after
    /// [`Stats::time_ms`], something has expired and will be removed by an [`Advance`](Command::Advance).
    pub fn next_deadline(&self) -> Option<u64> {
        let key = self.rows.next_deadline().map(|(deadline_ms, _)| deadline_ms);
        let lease = self.leases.next_deadline().map(|(deadline_ms, _)| deadline_ms);
        key.into_iter().chain(lease).min()
    }

    /// Returns a hash of the replicated state, which is equal on all replicas with the same log. The time it takes
    /// depends on the number of leases and stored replies, but not on the number of keys.
    pub fn hash(&self) -> StateHash {
        self.freeze().hash()
    }

    /// Returns the held locks by name, for status output. To be fast, it checks only the first thousand records with
    /// a lease.
    pub fn locks(&self) -> BTreeMap<String, HeldLock> {
        const MAX_RECORDS: usize = 1000;
        let first = LeaseId { shard: ShardId::default(), revision: 0 };
        let mut locks: BTreeMap<String, HeldLock> = BTreeMap::new();
        for (lease, key) in self.rows.leased_from(first).take(MAX_RECORDS) {
            // A client's entry in the queue for a lock; see `Client::lock`.
            let suffix = format!("//{lease}");
            let Some(name) = key.as_slice().strip_suffix(suffix.as_bytes()) else { continue };
            let Some(row) = self.rows.get(key.as_slice()) else { continue };
            let Record { created, value, .. } = row.record(self.time_ms, false);
            let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).into_owned();
            let held = HeldLock { token: created, lease, owner: text(&value), waiting: 0 };
            match locks.entry(text(name)) {
                Entry::Vacant(first) => drop(first.insert(held)),
                Entry::Occupied(mut known) => {
                    let known = known.get_mut();
                    let waiting = known.waiting + 1;
                    if held.token < known.token {
                        *known = held;
                    }
                    known.waiting = waiting;
                }
            }
        }
        locks
    }

    /// Removes expired leases with all their keys, and expired keys, in a fixed order, until [`caps::EXPIRIES`] is
    /// reached.
    fn remove_expired(&mut self) {
        let (mut removed, now_ms) = (0, self.time_ms);
        while removed < caps::EXPIRIES {
            if let Some((_, id)) = self.leases.next_deadline().filter(|(at, _)| *at <= now_ms) {
                removed += 1 + self.end_lease(id);
            } else if let Some((_, key)) = self.rows.next_deadline().filter(|(at, _)| *at <= now_ms) {
                let key = key.clone();
                self.rows.replace(key.clone(), None);
                self.deleted.push(key);
                removed += 1;
            } else {
                break;
            }
        }
        self.effort += removed as u64 * RECORD_OVERHEAD;
    }

    /// Removes a lease and its keys. Returns the number of keys.
    fn end_lease(&mut self, id: LeaseId) -> usize {
        self.leases.remove(id);
        if mutant!(LeasesNeverEnd) {
            return 0;
        }
        let keys: Vec<Key> = self.rows.keys_of_lease(id).cloned().collect();
        for key in &keys {
            self.rows.replace(key.clone(), None);
        }
        let count = keys.len();
        self.deleted.extend(keys);
        count
    }

    /// Checks that the user of the current entry may use a lease, if it exists.
    fn check_owner(&self, lease: LeaseId) -> Result<(), KvError> {
        let Some(user) = self.user.as_ref().filter(|user| !user.is_empty()) else { return Ok(()) };
        let owner = self.leases.table().get(&lease).and_then(|found| found.owner.as_ref());
        if owner.is_some_and(|owner| owner != user) && !mutant!(IgnoresOwners) {
            return Err(KvError::NotOwner { user: user.clone(), lease });
        }
        Ok(())
    }

    fn execute_once(&mut self, stamp: Stamp, command: Command) -> Outcome {
        self.check_owner(stamp.session)?;
        let is_session = self.leases.table().get(&stamp.session).is_some_and(|lease| lease.window > 0);
        if !is_session {
            return Err(KvError::SessionExpired);
        }
        let session = self.leases.renew(stamp.session, self.time_ms, stamp.acked_below).expect("it exists");
        // Renewing or revoking the session itself is idempotent, so it needs no sequence number and does not count for
        // the window: a client with a full window can still acknowledge replies.
        if matches!(command, Command::Renew { lease } | Command::Revoke { lease } if lease == stamp.session) {
            return self.execute(command);
        }
        if let Some(outcome) = session.outcome(stamp.seq) {
            return outcome;
        }
        let outcome = self.execute(command);
        self.leases.remember(stamp.session, stamp.seq, outcome.clone());
        outcome
    }

    fn execute(&mut self, command: Command) -> Outcome {
        if let Command::Renew { lease } | Command::Revoke { lease } = command {
            self.check_owner(lease)?;
        }
        for op in command.ops() {
            if let Some(Lifetime::Lease(lease)) = op.lifetime() {
                self.check_owner(lease)?;
            }
        }
        let result = match command {
            Command::Do(op) => self.execute_op(&op, None)?,
            Command::Txn(txn) => self.txn(&txn)?,
            Command::Grant { ttl_ms, window } => self.grant(ttl_ms, window)?,
            Command::Renew { lease } => match self.leases.renew(lease, self.time_ms, 0) {
                Some(found) => OpResult::Lease { lease, ttl_ms: found.ttl_ms, window: found.window },
                None => return Err(KvError::LeaseExpired),
            },
            Command::Revoke { lease } => {
                if !self.leases.table().contains_key(&lease) {
                    return Err(KvError::LeaseExpired);
                }
                self.effort += self.end_lease(lease) as u64 * RECORD_OVERHEAD;
                OpResult::Done
            }
            Command::Advance => {
                self.remove_expired();
                OpResult::Done
            }
            Command::RaiseRevision { to } => {
                self.revision = self.revision.max(to.min(caps::RAISED_REVISION));
                OpResult::Done
            }
        };
        Ok(Reply { revision: self.revision, result })
    }

    /// Grants a lease, whose ID contains the current revision.
    fn grant(&mut self, ttl_ms: u64, window: u32) -> Result<OpResult, KvError> {
        let asked = self.leases.table().len() as u64 + 1;
        at_most("max_leases", "number of leases", caps::LEASES, asked)?;
        let lease = LeaseId { shard: self.shard, revision: self.revision };
        let window = window.min(caps::SESSION_WINDOW);
        let mut granted = Lease::new(ttl_ms, window, self.time_ms);
        granted.owner = self.user.clone();
        self.leases.add(lease, granted);
        Ok(OpResult::Lease { lease, ttl_ms, window })
    }
}
