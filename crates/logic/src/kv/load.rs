//! Fills an empty store with records and leases that keep their versions, revisions and IDs. Restores and imports use
//! this.
//!
//! From [`Begin`](LoadStep::Begin) to [`Open`](LoadStep::Open) the store is *closed*: nothing expires, and it refuses
//! every request that is not part of the load, or confined to the keys of the cluster itself. Loaded records bypass the
//! history, which begins when the store opens.
//!
//! The steps of an attempt can be repeated and delayed, so they need no session. A session would not do, because a
//! loaded lease may take its ID.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::blob;
use super::key::{Key, RESERVED_END, is_reserved, quoted};
use super::lease::Lease;
use super::limits::{Limit, at_most, caps};
use super::machine::Machine;
use super::op::{Command, KvError, LeaseId, Op, OpResult, Range, Record, Revision};
use super::optional_fields::serialize_with_optional_fields;
use super::row::{RECORD_OVERHEAD, Row};
use super::succession::Successor;
use super::term::NumberedTerm;
use crate::features::SUCCESSORS;

/// The attempt of a store that has started closed. The first restore or import replaces it.
pub(crate) const CLOSED_AT_START: u64 = u64::MAX;

/// A step of a load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum LoadStep {
    /// Closes a store without keys, and ends its leases. If it is closed already, this attempt replaces the earlier
    /// one, whose records are removed.
    Begin {
        /// The ID of the backup that is restored; 0 for an import.
        #[serde(default)]
        backup: u64,
    },
    /// Stores leases and records, which replace those with the same ID or key.
    Write {
        /// Counts the writes of the attempt: 1, 2, ...
        number: u64,
        /// The leases.
        #[serde(default)]
        leases: Vec<LoadedLease>,
        /// The records, in the order of their changes. Version 0 removes the key. Leases may follow their keys.
        #[serde(default)]
        records: Vec<Record>,
    },
    /// Reads what was written.
    Read(Range),
    /// Renews all leases, and serves clients from the next revision on. It fails if the lease of a key is missing.
    Open {
        /// The revision whose state was loaded. If the store has a higher one, that is used.
        after: Revision,
    },
}

/// A lease in a load or a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LoadedLease {
    /// The ID.
    pub lease: LeaseId,
    /// The time to live in milliseconds.
    pub ttl_ms: u64,
    /// The user that owns it; empty for the administrators. `None`: every user that may write its keys can use it.
    #[serde(default)]
    pub owner: Option<String>,
}

impl LoadedLease {
    /// Creates a lease.
    pub fn new(lease: LeaseId, ttl_ms: u64, owner: Option<String>) -> LoadedLease {
        LoadedLease { lease, ttl_ms, owner }
    }
}

/// The state of the last load of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct LoadStatus {
    /// The last attempt that has begun; 0 if there was none.
    pub attempt: u64,
    /// The backup that it restores; 0 for an import.
    pub backup: u64,
    /// Whether it has not finished.
    pub closed: bool,
    /// Whether the store has keys, besides those of the cluster.
    pub has_keys: bool,
    /// The first of them.
    #[serde(with = "blob")]
    pub first_key: Bytes,
    /// Whether the store is read-only.
    #[serde(default)]
    pub read_only: bool,
    /// Whether the store has opened with a backup, and no client has written or kept a lease since.
    #[doc(hidden)]
    #[serde(default)]
    pub unused: bool,
    /// The cluster that has replaced this one.
    #[doc(hidden)]
    #[serde(default)]
    pub successor: Option<Successor>,
    /// What the etcd port reports as the term.
    #[doc(hidden)]
    #[serde(default)]
    pub numbered_term: NumberedTerm,
}

serialize_with_optional_fields!(LoadStatus {
    required: attempt, backup, closed, has_keys, first_key as blob::Blob;
    optional: read_only, unused, successor, numbered_term;
});

impl LoadStatus {
    /// Whether the store has started closed, and no restore or import has begun since.
    #[doc(hidden)]
    pub fn is_closed_since_start(&self) -> bool {
        self.closed && self.attempt == CLOSED_AT_START
    }
}

/// What a store remembers of its last load. It is replicated state.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastLoad {
    pub(super) attempt: u64,
    pub(super) backup: u64,
    /// The number of the write that is expected; 0 if the store is open.
    pub(super) next_write: u64,
    /// See [`LoadStatus::unused`].
    pub(super) is_unused: bool,
}

impl LastLoad {
    pub(super) fn is_closed(self) -> bool {
        self.next_write > 0
    }
}

impl LoadStep {
    /// Returns the leases and records that the step writes.
    pub fn contents(&self) -> (&[LoadedLease], &[Record]) {
        match self {
            LoadStep::Write { leases, records, .. } => (leases, records),
            LoadStep::Begin { .. } | LoadStep::Read(_) | LoadStep::Open { .. } => (&[], &[]),
        }
    }

    /// Returns the size of the keys, values and names in bytes.
    #[doc(hidden)]
    pub fn payload(&self) -> usize {
        if let LoadStep::Read(range) = self {
            return range.start.len() + range.end.len();
        }
        let (leases, records) = self.contents();
        let owners = leases.iter().flat_map(|lease| &lease.owner).map(String::len);
        owners.chain(records.iter().map(Record::payload)).sum()
    }
}

/// Whether an operation concerns only keys of the cluster itself.
fn is_of_cluster(start: &[u8], end: Option<&[u8]>) -> bool {
    is_reserved(start) && end.is_none_or(|end| is_reserved(end) || end == RESERVED_END)
}

impl Op {
    /// Whether a store executes the operation during a load. The cluster must go on working.
    #[doc(hidden)]
    pub fn passes_load(&self) -> bool {
        matches!(self, Op::LoadStatus) || is_of_cluster(self.key(), self.bounds().map(|(_, end)| &end[..]))
    }
}

impl Command {
    /// Whether a store executes the command during a load.
    #[doc(hidden)]
    pub fn passes_load(&self) -> bool {
        match self {
            Command::Do(_) | Command::Txn(_) => {
                let mut conditions = self.conditions();
                self.ops().all(Op::passes_load)
                    && conditions.all(|it| {
                        is_of_cluster(&it.key, Some(&it.range_end[..]).filter(|end| !end.is_empty()))
                    })
            }
            Command::Load { .. } | Command::RaiseRevision { .. } | Command::LimitHistory { .. } => true,
            Command::UseLevel { .. } | Command::RequireRights { .. } | Command::Succession(_) => true,
            Command::NumberTerm { .. } => true,
            Command::Grant { .. } | Command::GrantWithId { .. } | Command::Compact { .. } => false,
            Command::Renew { .. } | Command::Revoke { .. } | Command::Advance => false,
            Command::RenewMany { .. } | Command::SetReadOnly { .. } => false,
            Command::Step(step) => step.is_ending(),
            Command::Restricted { command, .. } | Command::Labeled(.., command) => command.passes_load(),
        }
    }
}

impl Machine {
    pub(super) fn load_status(&self) -> LoadStatus {
        let LastLoad { attempt, backup, .. } = self.state.last_load;
        let first = self.keys_of_users().next();
        let first_key = Bytes::copy_from_slice(first.unwrap_or_default());
        LoadStatus {
            attempt,
            backup,
            closed: self.state.last_load.is_closed(),
            has_keys: first.is_some(),
            first_key,
            read_only: self.state.is_read_only,
            unused: self.state.last_load.is_unused,
            successor: self.successor.clone(),
            numbered_term: self.state.numbered_term,
        }
    }

    fn keys_of_users(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.map().between(b"", b"").map(Row::key).filter(|key| !is_reserved(key))
    }

    pub(super) fn load(&mut self, attempt: u64, step: LoadStep) -> Result<OpResult, KvError> {
        if attempt == 0 {
            return Err(KvError::Malformed("the attempt of a load must not be 0".to_owned()));
        }
        let is_current = attempt == self.state.last_load.attempt;
        let next_write = self.state.last_load.next_write;
        match step {
            LoadStep::Begin { backup } if !is_current => self.begin_load(attempt, backup)?,
            _ if !is_current => return Err(KvError::LoadReplaced),
            LoadStep::Read(range) => return Ok(self.source().range(&range)),
            LoadStep::Write { number, leases, records } if next_write > 0 && number >= next_write => {
                // Later writes may replace the records of earlier ones, so none may be skipped or reordered.
                if number > next_write {
                    return Err(KvError::Malformed(format!("write {next_write} of the load is missing")));
                }
                // Loaded records have no undo log, so everything is checked before the first one is stored.
                self.check_loaded(&leases, &records)?;
                self.write_loaded(leases, &records);
            }
            LoadStep::Open { after } if next_write > 0 => self.open_loaded(after)?,
            // A duplicate.
            LoadStep::Begin { .. } | LoadStep::Write { .. } | LoadStep::Open { .. } => {}
        }
        Ok(OpResult::Done)
    }

    /// Closes the store if the command that has started its history says so. A store with keys stays open.
    pub(super) fn close_at_start(&mut self, command: &Command) {
        if let Command::UseLevel { closed: true, .. } = command {
            let _ = self.begin_load(CLOSED_AT_START, 0);
        }
    }

    fn begin_load(&mut self, attempt: u64, backup: u64) -> Result<(), KvError> {
        if let Some(key) = self.keys_of_users().next()
            && !self.state.last_load.is_closed()
        {
            return Err(KvError::NotEmpty { key: Bytes::copy_from_slice(key) });
        }
        self.close_empty(attempt, backup);
        Ok(())
    }

    /// Removes the keys of users with their leases, and closes the store for this attempt.
    pub(super) fn close_empty(&mut self, attempt: u64, backup: u64) {
        // A client that has seen the empty store must not be able to continue a watch past the load.
        self.state.revision += u64::from(!self.state.last_load.is_closed());
        self.forget_history();
        for key in self.keys_of_users().map(Key::new).collect::<Vec<_>>() {
            self.rows.replace(key.as_slice(), None);
        }
        let leases = self.leases.table().iter().filter(|(_, lease)| lease.window == 0).map(|(id, _)| *id);
        for lease in leases.filter(|id| self.rows.keys_of_lease(*id).next().is_none()).collect::<Vec<_>>() {
            self.leases.remove(lease);
        }
        self.state.last_load = LastLoad { attempt, backup, next_write: 1, is_unused: false };
    }

    fn check_loaded(&self, leases: &[LoadedLease], records: &[Record]) -> Result<(), KvError> {
        let count = (leases.len() + records.len()) as u64;
        at_most(Limit::TxnOps, "number of loaded records and leases", caps::TXN_OPS, count)?;
        self.leases.check_room_for(leases.len())?;
        if let Some(LoadedLease { lease, .. }) =
            leases.iter().find(|loaded| loaded.lease.shard != self.state.shard)
        {
            return Err(KvError::Malformed(format!("the lease {lease} belongs to another shard")));
        }
        for Record { key, value, version, created, modified, .. } in records {
            at_most(Limit::KeyBytes, "key size", caps::KEY_BYTES, key.len() as u64)?;
            at_most(Limit::ValueBytes, "value size", caps::VALUE_BYTES, value.len() as u64)?;
            if is_reserved(key) {
                return Err(KvError::Malformed(format!(
                    "the key {} is reserved for the cluster",
                    quoted(key)
                )));
            }
            if created > modified || *version.max(modified) > caps::LOADED_REVISION {
                let text = format!("the key {} has an invalid version or revision", quoted(key));
                return Err(KvError::Malformed(text));
            }
        }
        Ok(())
    }

    fn write_loaded(&mut self, leases: Vec<LoadedLease>, records: &[Record]) {
        assert!(self.state.last_load.is_closed(), "only a closed store may bypass its history");
        self.state.last_load.next_write += 1;
        for LoadedLease { lease: id, ttl_ms, owner } in leases {
            let mut lease = Lease::new(ttl_ms, 0, self.state.time_ms);
            lease.owner = owner;
            self.leases.remove(id);
            self.leases.add(id, lease);
            self.unlimited_effort += RECORD_OVERHEAD;
        }
        for record in records {
            let row = (record.version > 0).then(|| Row::of_record(record, self.state.time_ms));
            self.rows.replace(&record.key, row);
            // Reads of the past rely on no record being newer than the store.
            self.state.revision = self.state.revision.max(record.modified);
            self.unlimited_effort += record.payload() as u64 + RECORD_OVERHEAD;
        }
        self.forget_history();
    }

    fn open_loaded(&mut self, after: Revision) -> Result<(), KvError> {
        assert!(self.state.last_load.is_closed(), "only a closed store can be opened");
        // Leases may follow their keys, so only now is it clear whether a key would never expire.
        if self.rows.leased().any(|(lease, _)| !self.leases.table().contains_key(&lease)) {
            return Err(KvError::LeaseExpired);
        }
        self.renew_all_leases();
        // The history begins before the first revision that is served, so a client that has seen all of the loaded
        // state can continue its watch.
        self.state.revision = self.state.revision.max(after.min(caps::LOADED_REVISION));
        self.forget_history();
        self.state.revision += 1;
        self.history.reach(self.state.revision);
        self.state.last_lease = self.state.last_lease.max(self.state.revision);
        self.state.last_load.next_write = 0;
        self.state.last_load.is_unused = self.state.last_load.backup != 0 && self.state.level >= SUCCESSORS;
        Ok(())
    }
}
