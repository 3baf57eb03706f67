//! The state machine of the first release, which gives the entries of its log their meaning.
//!
//! It differs from today's in more than the encoding. A key, lease or session counts as absent from its deadline on,
//! whether or not it was removed; each condition of a batch sees the changes before it; and a lock is a queue of
//! leases.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_logic::kv::op::Version;

use crate::types::{Change, Changed, Command, Id, KvError, Lifetime, Outcome, Reply, Stamp};

/// The limits that could reject a committed command. The others were checked before it was proposed.
const MAX_VALUE_BYTES: u64 = 8 << 20;
const MAX_BATCH_EFFORT: u64 = 32 << 20;
/// What each change adds to the effort of a batch, besides the value that it writes.
const CHANGE_EFFORT: u64 = 128;
const MAX_WINDOW: u32 = 4096;

/// The store of one group.
#[derive(Default)]
pub struct Store {
    pub(super) group: u32,
    pub(super) applied: u64,
    pub(super) time_ms: u64,
    pub(super) rows: BTreeMap<Bytes, Row>,
    pub(super) leases: BTreeMap<Id, Lease>,
    pub(super) sessions: BTreeMap<Id, Session>,
    /// The leases in the queue of each lock. The first that lives is the holder.
    queues: BTreeMap<Bytes, BTreeSet<Id>>,
}

#[derive(Clone)]
pub(super) struct Row {
    pub value: Bytes,
    pub version: Version,
    pub expiry: Expiry,
}

#[derive(Clone, Copy)]
pub(super) enum Expiry {
    Never,
    /// At this log time.
    At(u64),
    Lease(Id),
}

pub(super) struct Lease {
    pub ttl_ms: u64,
    pub deadline_ms: u64,
    /// The lock in whose queue the lease is, and the name of the client.
    pub claim: Option<(Bytes, Bytes)>,
}

pub(super) struct Session {
    pub ttl_ms: u64,
    pub deadline_ms: u64,
    pub window: u32,
    pub acked_below: u64,
    pub replies: BTreeMap<u64, Outcome>,
}

impl Store {
    /// Creates the empty store of a group.
    pub fn new(group: u32) -> Store {
        Store { group, ..Store::default() }
    }

    /// Applies the command of the entry at `index`, and returns what its client was told.
    pub fn apply(&mut self, index: u64, time_ms: u64, stamp: Option<Stamp>, command: Command) -> Outcome {
        (self.applied, self.time_ms) = (index, self.time_ms.max(time_ms));
        let Some(Stamp { session: id, seq, acked_below }) = stamp else { return self.execute(command) };
        let now_ms = self.time_ms;
        let session = self.sessions.get_mut(&id).filter(|session| session.deadline_ms > now_ms);
        let session = session.ok_or(KvError::SessionExpired)?;
        session.deadline_ms = now_ms.saturating_add(session.ttl_ms);
        session.acked_below = session.acked_below.max(acked_below);
        session.replies = session.replies.split_off(&session.acked_below);
        match command {
            Command::KeepAlive => Ok(Reply::Done),
            Command::CloseSession => {
                self.sessions.remove(&id);
                Ok(Reply::Done)
            }
            _ if seq < session.acked_below => Err(KvError::Duplicate),
            _ if let Some(stored) = session.replies.get(&seq) => stored.clone(),
            _ => {
                let asked = session.replies.len() as u64 + 1;
                at_most("session_window", "unacknowledged commands", session.window.into(), asked)?;
                let outcome = self.execute(command);
                self.sessions
                    .entry(id)
                    .and_modify(|session| drop(session.replies.insert(seq, outcome.clone())));
                outcome
            }
        }
    }

    fn execute(&mut self, command: Command) -> Outcome {
        match command {
            Command::Change(change) => {
                self.batch(vec![change]).map(|changed| Reply::Changed(changed[0])).map_err(|(_, error)| error)
            }
            Command::Batch(changes) => {
                self.batch(changes).map(Reply::Batch).map_err(|(position, error)| error.at(position))
            }
            Command::OpenSession => Ok(self.open_session(60_000, 1024)),
            Command::OpenSessionAs { ttl_ms, window } => Ok(self.open_session(ttl_ms, window)),
            Command::KeepAlive | Command::CloseSession => {
                Err(KvError::Malformed("a command about a session must have its stamp".to_owned()))
            }
            Command::GrantLease { ttl_ms } => Ok(Reply::Lease { lease: self.grant(ttl_ms, None), ttl_ms }),
            Command::RenewLease { lease } => self.renew(lease).map(|ttl_ms| Reply::Lease { lease, ttl_ms }),
            Command::RevokeLease { lease } if self.is_alive(lease) => {
                self.leases.remove(&lease);
                Ok(Reply::Done)
            }
            Command::RevokeLease { .. } => Err(KvError::LeaseExpired),
            Command::Advance => Ok(Reply::Done),
            Command::Claim { lock, owner, ttl_ms, queue } => self.claim(&lock, &owner, ttl_ms, queue),
        }
    }

    /// Applies all changes or none. The error has the position of the change that failed.
    fn batch(&mut self, changes: Vec<Change>) -> Result<Vec<Changed>, (usize, KvError)> {
        let mut results = Vec::new();
        let mut replaced = Vec::new();
        let mut effort = 0;
        for (position, change) in changes.into_iter().enumerate() {
            match self.change(change, &mut effort) {
                Ok((changed, write)) => {
                    results.push(changed);
                    replaced.extend(write.map(|(key, row)| (key.clone(), self.replace(key, row))));
                }
                Err(error) => {
                    replaced.into_iter().rev().for_each(|(key, row)| drop(self.replace(key, row)));
                    return Err((position, error));
                }
            }
        }
        Ok(results)
    }

    /// Returns the result of a change, and the key that it writes or deletes.
    fn change(&mut self, change: Change, effort: &mut u64) -> Result<(Changed, Option<Write>), KvError> {
        *effort += CHANGE_EFFORT;
        let (key, expect) = match &change {
            Change::Put { key, expect, .. } | Change::Append { key, expect, .. } => (key, expect),
            Change::Delete { key, expect } | Change::Check { key, expect } => (key, expect),
            Change::Fence { lock, token } => {
                let holder = self.queue(lock).first().map(|lease| lease.index);
                return if holder == Some(*token) {
                    Ok((Changed::Held, None))
                } else {
                    Err(KvError::Fenced { holder })
                };
            }
        };
        let old = self.rows.get(key).filter(|row| self.is_live(row));
        let version = old.map_or(0, |row| row.version);
        expect.check(version)?;
        // Copies, so that a record does not keep the memory of its whole entry.
        let key = Bytes::copy_from_slice(key);
        let (value, expiry) = match &change {
            Change::Put { value, lifetime, .. } => (value.to_vec(), self.expiry(*lifetime)?),
            Change::Append { value, .. } => match old {
                Some(old) => ([&old.value[..], value].concat(), old.expiry),
                None => (value.to_vec(), Expiry::Never),
            },
            Change::Delete { .. } => {
                return Ok((Changed::Deleted { existed: version > 0 }, Some((key, None))));
            }
            Change::Check { .. } | Change::Fence { .. } => return Ok((Changed::Held, None)),
        };
        at_most("max_value_bytes", "value size", MAX_VALUE_BYTES, value.len() as u64)?;
        *effort += value.len() as u64;
        at_most("max_batch_effort", "bytes written by the batch", MAX_BATCH_EFFORT, *effort)?;
        let row = Row { value: value.into(), version: version + 1, expiry };
        Ok((Changed::Version(row.version), Some((key, Some(row)))))
    }

    fn replace(&mut self, key: Bytes, row: Option<Row>) -> Option<Row> {
        match row {
            Some(row) => self.rows.insert(key, row),
            None => self.rows.remove(&key),
        }
    }

    fn expiry(&self, lifetime: Lifetime) -> Result<Expiry, KvError> {
        match lifetime {
            Lifetime::Forever => Ok(Expiry::Never),
            Lifetime::Ttl(ttl_ms) => Ok(Expiry::At(self.time_ms.saturating_add(ttl_ms))),
            Lifetime::Lease(lease) if self.is_alive(lease) => Ok(Expiry::Lease(lease)),
            Lifetime::Lease(_) => Err(KvError::LeaseExpired),
        }
    }

    /// Whether a record has not expired.
    pub(super) fn is_live(&self, row: &Row) -> bool {
        match row.expiry {
            Expiry::Never => true,
            Expiry::At(deadline_ms) => deadline_ms > self.time_ms,
            Expiry::Lease(lease) => self.is_alive(lease),
        }
    }

    fn is_alive(&self, lease: Id) -> bool {
        self.leases.get(&lease).is_some_and(|lease| lease.deadline_ms > self.time_ms)
    }

    fn open_session(&mut self, ttl_ms: u64, window: u32) -> Reply {
        let id = Id { group: self.group, index: self.applied };
        let window = window.clamp(1, MAX_WINDOW);
        let deadline_ms = self.time_ms.saturating_add(ttl_ms);
        let session = Session { ttl_ms, deadline_ms, window, acked_below: 1, replies: BTreeMap::new() };
        self.sessions.insert(id, session);
        Reply::Session { session: id, ttl_ms, window }
    }

    fn grant(&mut self, ttl_ms: u64, claim: Option<(Bytes, Bytes)>) -> Id {
        let id = Id { group: self.group, index: self.applied };
        self.add_lease(id, Lease { ttl_ms, deadline_ms: self.time_ms.saturating_add(ttl_ms), claim });
        id
    }

    pub(super) fn add_lease(&mut self, id: Id, lease: Lease) {
        if let Some((lock, _)) = &lease.claim {
            self.queues.entry(lock.clone()).or_default().insert(id);
        }
        self.leases.insert(id, lease);
    }

    /// Renews a lease, and returns its time to live.
    fn renew(&mut self, id: Id) -> Result<u64, KvError> {
        let now_ms = self.time_ms;
        let lease = self.leases.get_mut(&id).filter(|lease| lease.deadline_ms > now_ms);
        let lease = lease.ok_or(KvError::LeaseExpired)?;
        lease.deadline_ms = now_ms.saturating_add(lease.ttl_ms);
        Ok(lease.ttl_ms)
    }

    /// Returns the leases in the queue of a lock, and forgets those that have ended.
    fn queue(&mut self, lock: &Bytes) -> Vec<Id> {
        let mut queue = self.queues.remove(lock).unwrap_or_default();
        queue.retain(|lease| self.is_alive(*lease));
        let leases = queue.iter().copied().collect();
        if !queue.is_empty() {
            self.queues.insert(Bytes::copy_from_slice(lock), queue);
        }
        leases
    }

    /// Gives the owner a place in the queue of a lock, or renews the one that it has.
    fn claim(&mut self, lock: &Bytes, owner: &Bytes, ttl_ms: u64, wait: bool) -> Outcome {
        let queue = self.queue(lock);
        let is_own = |id: &&Id| self.leases[*id].claim.as_ref().is_some_and(|(_, name)| name == owner);
        let (lease, ttl_ms) = match (queue.iter().find(is_own), queue.first()) {
            (Some(&own), _) => (own, self.renew(own)?),
            (None, Some(holder)) if !wait => return Err(KvError::LockHeld { token: holder.index }),
            (None, _) => {
                let claim = (Bytes::copy_from_slice(lock), Bytes::copy_from_slice(owner));
                (self.grant(ttl_ms, Some(claim)), ttl_ms)
            }
        };
        Ok(Reply::Claim { lease, ttl_ms, held: queue.first().is_none_or(|holder| *holder == lease) })
    }
}

/// A key, and its new record; `None` deletes it.
type Write = (Bytes, Option<Row>);

fn at_most(limit: &str, what: &str, max: u64, asked: u64) -> Result<(), KvError> {
    if asked <= max {
        return Ok(());
    }
    Err(KvError::Limit { limit: limit.to_owned(), what: what.to_owned(), max, asked })
}
