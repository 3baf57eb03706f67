//! Builds a store from records and leases that no log of this shard has written.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::history::History;
use super::journal::{Change, State};
use super::key::is_reserved;
use super::lease::Lease;
use super::machine::{Machine, Scalars};
use super::op::{LeaseId, Outcome, Record, Revision};
use super::row::Row;
use crate::ids::{Index, ShardId};

/// The first state of a shard. Versions, revisions and lease IDs are kept as given, and no limit applies.
#[doc(hidden)]
pub struct Seed(Machine);

/// What makes a lease a session.
#[doc(hidden)]
pub struct SeedSession {
    pub window: u32,
    pub acked_below: u64,
    /// The stored replies, by sequence number.
    pub replies: Vec<(u64, Outcome)>,
}

impl Seed {
    /// Starts an empty store with this applied index, revision and log time.
    pub fn new(shard: ShardId, applied: Index, revision: Revision, time_ms: u64) -> Seed {
        let mut machine = Machine::new(shard);
        machine.state = Scalars { applied, revision, time_ms, ..machine.state };
        machine.forget_history();
        Seed(machine)
    }

    /// Lets the history begin at the revision of the store, which then counts changes instead of entries.
    pub fn with_history(mut self) -> Seed {
        self.0.state.has_history = true;
        self.0.state.last_lease = self.0.state.revision;
        self
    }

    /// Adds a lease that expires after `left_ms` unless it is renewed.
    ///
    /// # Panics
    /// If the lease exists, or the shard could grant it again.
    pub fn add_lease(&mut self, id: LeaseId, ttl_ms: u64, left_ms: u64, session: Option<SeedSession>) {
        assert!(
            self.0.state.has_history || id.revision <= self.0.state.revision,
            "the lease {id} must be older than the store"
        );
        let renewed_ms = self.0.state.time_ms.saturating_add(left_ms).saturating_sub(ttl_ms);
        let session = session.unwrap_or(SeedSession { window: 0, acked_below: 1, replies: Vec::new() });
        let mut lease = Lease::new(ttl_ms, session.window, renewed_ms);
        lease.acked_below = session.acked_below;
        self.0.leases.add(id, lease);
        for (seq, outcome) in session.replies {
            self.0.leases.remember(id, seq, outcome);
        }
    }

    /// Adds a record, whose time to live is the remaining one. Returns `false`, and changes nothing, if the key exists.
    pub fn add_record(&mut self, record: &Record) -> bool {
        if self.0.rows.get(&record.key).is_some() {
            return false;
        }
        self.0.rows.replace(&record.key, Some(Row::of_record(record, self.0.state.time_ms)));
        true
    }

    /// Lets a watch start at the revision of the store, which has changed these keys. Call it after adding the records.
    /// As after a compaction at that revision, no read shows what the changes have replaced.
    pub fn add_last_changes(&mut self, keys: &[Bytes]) {
        let revision = self.0.state.revision;
        let before = revision.saturating_sub(1);
        let change = |key: &Bytes| match self.0.rows.get(key) {
            Some(row) => Change::new(revision, State::Absent, State::of(row)),
            None => {
                // A deletion has its key only in the old record.
                let old = Record {
                    key: key.clone(),
                    version: 1,
                    created: before,
                    modified: before,
                    ..Record::default()
                };
                Change::new(revision, State::Whole(Row::of_record(&old, 0)), State::Absent)
            }
        };
        let mut seen = BTreeSet::new();
        let mut history = History::new(before, revision, revision);
        history.extend(keys.iter().filter(|key| !is_reserved(key) && seen.insert(*key)).map(change));
        self.0.history = history;
    }

    /// Returns the store.
    pub fn finish(self) -> Machine {
        self.0
    }
}
