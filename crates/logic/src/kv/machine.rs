//! The state machine: applies committed commands.

use serde::{Deserialize, Serialize};

use super::deletions::Deletions;
use super::history::History;
use super::journal::{Change, Journal};
use super::key::Key;
use super::label::{Authors, Label};
use super::lease::{Lease, Leases};
use super::limits::caps;
use super::load::LastLoad;
use super::op::{
    Command, KvError, LeaseId, LoadStep, LogCommand, Op, OpResult, Outcome, Renewal, Reply, Restrictions,
    Revision, Stamp,
};
use super::row::RECORD_OVERHEAD;
use super::rows::Rows;
use super::state_hash::StateHash;
use super::succession::Successor;
use super::term::NumberedTerm;
use super::two_phase::{Transactions, TxnEvent};
use crate::features;
use crate::ids::{Index, ShardId};
use crate::invariants::should_recount;
use crate::raft::lineage::Lineage;

/// The number of keys or changes that an entry can remove without blocking its thread for more than a few milliseconds.
const QUICK_REMOVALS: usize = 16_384;

/// How long expiry pauses after an `Advance` had to keep expired keys that a transaction has reserved, in milliseconds.
/// Every `KEPT_PER_MS` kept keys or leases add 1 ms.
const EXPIRY_PAUSE_MS: u64 = 100;
const KEPT_PER_MS: u64 = 100;

/// The replicated store of one shard. It is deterministic: the same commands at the same indices give the same state
/// and the same outcomes.
pub struct Machine {
    pub(super) state: Scalars,
    pub(super) rows: Rows,
    pub(super) leases: Leases,
    pub(super) history: History,
    pub(super) transactions: Transactions,
    /// The cluster that has replaced this one. A store with a successor is read-only.
    pub(super) successor: Option<Successor>,
    /// The effects of the last entry on cross-shard transactions.
    pub(super) txn_events: Vec<TxnEvent>,
    /// The log time before which another `Advance` would find only reserved keys and leases. It is a hint for the
    /// leader.
    pub(super) expiry_paused_until: u64,
    /// The changes of the revision that is being made. They are also the undo log of a transaction.
    pub(super) changes: Vec<Change>,
    /// The maximum size of a value after an append, as stored in the current entry.
    pub(super) max_value_bytes: u64,
    /// The user of the current entry.
    pub(super) user: Option<String>,
    /// The label for the changes of the current entry.
    pub(super) label: Option<Label>,
    pub(super) authors: Authors,
    /// The restrictions of the current entry.
    pub(super) restrictions: Restrictions,
    /// The keys that the last entry deleted; see [`deleted`](Self::deleted).
    pub(super) deleted: Vec<Key>,
    /// The cost of the last entry; see [`effort`](Self::effort).
    pub(super) effort: u64,
    /// The part of the last entry's cost that does not count towards [`caps::TXN_EFFORT`].
    pub(super) unlimited_effort: u64,
    /// The number of puts that this instance has executed, for a metric. It is not replicated.
    pub(super) puts: u64,
    /// The lineage in the snapshot that this instance was restored from. It is not replicated.
    pub(super) lineage: Option<Lineage>,
}

/// The part of the replicated state that has a fixed size. A frozen store has a copy of it.
#[derive(Clone, Copy, Default)]
pub(super) struct Scalars {
    pub(super) shard: ShardId,
    pub(super) applied: Index,
    pub(super) revision: Revision,
    pub(super) time_ms: u64,
    /// Whether an entry of feature level [`HISTORY`](features::HISTORY) was applied. Before that, the store keeps no
    /// history, every entry takes a revision, and a lease is numbered by the revision of its grant.
    pub(super) has_history: bool,
    /// The feature level whose rules apply; 0 before the first [`Command::UseLevel`].
    pub(super) level: features::Level,
    /// The cluster map number in the last [`Command::RequireRights`]; 0 if there was none.
    pub(super) rights: u64,
    /// The highest number that the shard has chosen for a lease, once it has a history.
    pub(super) last_lease: u64,
    pub(super) last_load: LastLoad,
    /// Whether the last [`Command::SetReadOnly`] has stopped all changes.
    pub(super) is_read_only: bool,
    pub(super) numbered_term: NumberedTerm,
}

/// Statistics of a store, for limits, status and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// The number of keys, including expired ones that have not been removed yet, but not the reserved ones.
    pub keys: u64,
    /// The memory for records, stored replies of sessions and open transactions, in bytes: keys, values, and a constant
    /// overhead for each.
    pub bytes: u64,
    /// The number of leases, including sessions.
    pub leases: u64,
    /// Log time in milliseconds: the latest time of all commands so far.
    pub time_ms: u64,
    /// The current revision.
    pub revision: Revision,
    /// The oldest revision that can be read; 0 until the shard keeps a history.
    #[serde(default)]
    pub oldest_revision: Revision,
    /// The memory for the history, in bytes. It is not part of `bytes`, because the history gives way to records.
    #[serde(default)]
    pub history_bytes: u64,
    /// Whether a restore or an import has begun and not finished, so that the store serves no clients.
    #[serde(default)]
    pub is_closed: bool,
    /// The feature level whose rules the store follows; 0 before the first [`Command::UseLevel`].
    #[serde(default)]
    pub level: features::Level,
    /// The number of leases that are sessions.
    #[serde(default)]
    pub sessions: u64,
    /// The number of the oldest cluster map whose authorization the store still accepts for a request.
    #[doc(hidden)]
    #[serde(default)]
    pub rights: u64,
    /// Whether the store is read-only.
    #[serde(default)]
    pub is_read_only: bool,
    /// The time since which the history contains all changes with their times and authors, in milliseconds since 1970.
    /// It is 0 if the history contains every change that the shard ever had, and `None` below feature level 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_since_ms: Option<u64>,
    /// The term of the last [`Command::NumberTerm`].
    #[doc(hidden)]
    #[serde(skip)]
    pub numbered_term: u64,
    /// The part of `bytes` that requests with an idempotency key take.
    #[doc(hidden)]
    #[serde(skip)]
    pub remembered_bytes: u64,
    /// An upper bound on the part of `bytes` that the entries in lock queues take.
    #[doc(hidden)]
    #[serde(skip)]
    pub lock_bytes: u64,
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
            state: Scalars { shard, ..Scalars::default() },
            rows: Rows::default(),
            leases: Leases::default(),
            history: History::default(),
            transactions: Transactions::default(),
            successor: None,
            txn_events: Vec::new(),
            expiry_paused_until: 0,
            changes: Vec::new(),
            max_value_bytes: caps::VALUE_BYTES,
            user: None,
            label: None,
            authors: Authors::default(),
            restrictions: Restrictions::default(),
            deleted: Vec::new(),
            effort: 0,
            unlimited_effort: 0,
            puts: 0,
            lineage: None,
        }
    }

    /// Applies the command of the committed entry at `index`.
    ///
    /// # Panics
    /// If `index` does not follow [`applied`](Self::applied). No content of `command` causes a panic.
    pub fn apply(&mut self, index: Index, mut entry: LogCommand) -> Outcome {
        // The label is removed first, so that it cannot affect what the command does.
        (entry.command, self.label) = entry.command.without_label();
        let unix_ms = self.label.as_ref().map(|label| label.unix_ms);
        let outcome = self.apply_unlabeled(index, entry);
        if let Some(unix_ms) = unix_ms.filter(|_| self.state.has_history) {
            self.history.note_time(unix_ms);
        }
        outcome
    }

    fn apply_unlabeled(&mut self, index: Index, command: LogCommand) -> Outcome {
        if !self.state.has_history && command.level() >= features::HISTORY {
            self.start_history(command.level());
            self.close_at_start(&command.command);
        }
        self.skip(index);
        // Time comes from the log, so that all replicas expire the same keys. It never goes back, although the clock of
        // a new leader may be behind.
        self.state.time_ms = self.state.time_ms.max(command.time_ms);
        self.max_value_bytes = command.max_value_bytes.unwrap_or(u64::MAX).min(caps::VALUE_BYTES);
        // This check precedes the session lookup: the client will retry, so the session must not store the error.
        if self.state.last_load.is_closed() && !command.command.passes_load() {
            return Err(KvError::Loading);
        }
        self.user = command.user;
        let stamp = command.stamp;
        let (command, restrictions) = command.command.without_restrictions();
        self.restrictions = restrictions;
        self.check_judged(&command)?;
        let revision = self.state.revision;
        let outcome = match stamp {
            None => self.execute(command, None),
            Some(stamp) => self.execute_once(stamp, command),
        };
        self.check_invariants(revision);
        outcome
    }

    /// Asserts, in debug builds, the invariants between two entries. `before` is the revision before the last command.
    fn check_invariants(&self, before: Revision) {
        let revision = self.state.revision;
        debug_assert!(revision >= before, "the revision must not fall from {before} to {revision}");
        debug_assert!(self.changes.is_empty(), "a command must commit or undo all its changes");
        let journal = self.history.journal();
        let oldest = self.history.oldest();
        debug_assert_eq!(journal.revision(), revision, "the history must end at the revision of the store");
        debug_assert!(oldest <= revision, "the current revision must be readable");
        debug_assert!(journal.floor() <= oldest, "the journal must have all changes after revision {oldest}");
        if should_recount(self.rows.map().len()) {
            self.rows.locks().recount(self.rows.map());
        }
    }

    /// Advances to the committed entry at `index`. An entry without a command (a no-op or a membership change) needs
    /// nothing else.
    ///
    /// # Panics
    /// If `index` does not follow [`applied`](Self::applied).
    pub fn skip(&mut self, index: Index) {
        assert_eq!(index, self.state.applied + 1, "entries must be applied one by one, in order");
        self.state.applied = index;
        if !self.state.has_history {
            self.state.revision += 1;
            self.forget_history();
        }
        self.txn_events.clear();
        self.deleted.clear();
        self.deleted.shrink_to(QUICK_REMOVALS);
        self.effort = 0;
        self.unlimited_effort = 0;
    }

    fn start_history(&mut self, level: features::Level) {
        // Each election so far has taken a revision, but an unused store begins with revision 1, as in etcd.
        let is_unused =
            self.state.time_ms == 0 && self.rows.map().is_empty() && self.leases.table().is_empty();
        if level >= features::RIGHTS && is_unused && self.state.revision == self.state.applied {
            self.state.revision = self.state.revision.min(1);
        }
        let is_new = self.state.revision <= 1 && self.rows.map().is_empty();
        self.state.has_history = true;
        self.state.last_lease = self.state.revision;
        // In requests, revision 0 means the current one.
        self.state.revision = self.state.revision.max(1);
        let floor = if is_new { 0 } else { self.state.revision };
        self.history = History::new(floor, self.state.revision, self.state.revision);
    }

    /// Discards the history, which then starts at the current revision.
    pub(super) fn forget_history(&mut self) {
        self.history = History::new(self.state.revision, self.state.revision, self.state.revision);
    }

    /// Whether a command may remove so many keys or changes that it should be applied on a thread that may block.
    pub fn is_slow(&self, LogCommand { command, time_ms, .. }: &LogCommand) -> bool {
        fn is_many(mut removed: impl Iterator) -> bool {
            removed.nth(QUICK_REMOVALS).is_some()
        }
        let deletes_many = |ops: &mut dyn Iterator<Item = &Op>| {
            let ranges = ops.filter(|op| !op.is_read()).filter_map(Op::bounds);
            is_many(ranges.flat_map(|(start, end)| self.rows.map().between(start, end)))
        };
        let command = command.inner();
        match command {
            Command::Do(Op::DeleteRange { .. } | Op::Txn(_)) | Command::Txn(_) => {
                deletes_many(&mut command.ops())
            }
            Command::Step(step) => self.txn_of_step(step).is_some_and(|txn| deletes_many(&mut txn.ops())),
            Command::Revoke { lease } => is_many(self.rows.keys_of_lease(*lease)),
            Command::Advance => {
                let due = self.leases.due(self.state.time_ms.max(*time_ms)).take(caps::EXPIRIES);
                is_many(due.flat_map(|lease| self.rows.keys_of_lease(lease)))
            }
            Command::Compact { below } => self.history.journal().position_after(*below) > QUICK_REMOVALS,
            Command::UseLevel { level, .. } => {
                self.ends_reserved_history(*level) && self.history.journal().changes.len() > QUICK_REMOVALS
            }
            Command::RequireRights { .. } | Command::NumberTerm { .. } => false,
            Command::Succession(_) => true,
            Command::SetReadOnly { .. } => self.leases.table().len() > QUICK_REMOVALS,
            Command::LimitHistory { bytes } => self.history.limit_forgets_more_than(*bytes, QUICK_REMOVALS),
            Command::Load { step, .. } => matches!(**step, LoadStep::Begin { .. } | LoadStep::Open { .. }),
            Command::RaiseRevision { .. } => self.history.journal().changes.len() > QUICK_REMOVALS,
            Command::RenewMany { .. } | Command::Restricted { .. } | Command::Labeled(..) => false,
            Command::Do(_) | Command::Grant { .. } | Command::GrantWithId { .. } | Command::Renew { .. } => {
                false
            }
        }
    }

    /// Whether moving to this level removes the cluster's internal keys from the history.
    fn ends_reserved_history(&self, level: features::Level) -> bool {
        self.state.level < features::RIGHTS && level >= features::RIGHTS
    }

    /// Returns the keys that have changed within the history. Cloning it is cheap.
    pub fn journal(&self) -> &Journal {
        self.history.journal()
    }

    /// Returns the recent deletions in the history.
    #[doc(hidden)]
    pub fn deletions(&self) -> &Deletions {
        self.history.deletions()
    }

    /// Returns the last index that was applied or skipped; initially 0.
    pub fn applied(&self) -> Index {
        self.state.applied
    }

    /// Returns statistics, in constant time.
    pub fn stats(&self) -> Stats {
        Stats {
            keys: self.rows.keys(),
            bytes: self.rows.bytes() + self.leases.bytes() + self.transactions.bytes(),
            leases: self.leases.count(),
            time_ms: self.state.time_ms,
            revision: self.state.revision,
            oldest_revision: if self.state.has_history { self.history.oldest() } else { 0 },
            history_bytes: self.history.bytes(),
            is_closed: self.state.last_load.is_closed(),
            level: self.state.level,
            sessions: self.leases.sessions(),
            rights: self.state.rights,
            is_read_only: self.state.is_read_only,
            history_since_ms: self.history.since_ms().filter(|_| self.state.level >= features::LABELS),
            numbered_term: self.state.numbered_term.term,
            remembered_bytes: self.leases.named_bytes(),
            lock_bytes: self.rows.lock_bytes(),
        }
    }

    /// Returns the cost of the last entry: the bytes of all values that it read and wrote, plus a constant for each
    /// operation, each key that a condition checked, and each expired key or lease that was removed. An append in a
    /// transaction copies the whole value; other appends copy at most its last block.
    pub fn effort(&self) -> u64 {
        self.effort + self.unlimited_effort
    }

    /// Returns the keys that the last entry deleted, for clients that wait for a deletion.
    pub fn deleted(&self) -> impl Iterator<Item = &[u8]> {
        self.deleted.iter().map(Key::as_slice)
    }

    /// Returns the log time at which the next key or lease expires, if any does. If it is not after
    /// [`Stats::time_ms`], something has expired and will be removed by an [`Advance`](Command::Advance).
    pub fn next_deadline(&self) -> Option<u64> {
        if self.state.last_load.is_closed() || self.state.is_read_only {
            return None;
        }
        let key = self.rows.next_deadline();
        let lease = self.leases.next_deadline().map(|(deadline_ms, _)| deadline_ms);
        let first = key.into_iter().chain(lease).min();
        first.map(|deadline_ms| deadline_ms.max(self.expiry_paused_until))
    }

    /// Returns a hash of the replicated state, which is equal on all replicas with the same log. The time it takes
    /// depends on the number of leases and stored replies, but not on the number of keys.
    pub fn hash(&self) -> StateHash {
        self.freeze().hash()
    }

    /// Removes expired leases with all their keys, and expired keys, in a fixed order, until [`caps::EXPIRIES`] is
    /// reached. Keys and leases that a transaction has reserved stay.
    fn remove_expired(&mut self) {
        let mut removed = 0;
        let mut kept = 0;
        let now_ms = self.state.time_ms;
        if let Some(label) = &mut self.label {
            label.is_expiry = true;
        }
        let mut is_free = |is_kept: bool| {
            kept += u64::from(is_kept);
            !is_kept
        };
        let leases = self.leases.due(now_ms).filter(|lease| is_free(self.keeps_lease(*lease)));
        for lease in leases.take(caps::EXPIRIES).collect::<Vec<_>>() {
            // A lease ends with all its keys in one revision, so the limit applies only between leases.
            if removed < caps::EXPIRIES {
                removed += 1 + self.end_lease(lease);
            }
        }
        let keys = self.rows.due(now_ms).filter(|key| is_free(self.keeps_key(key)));
        for key in keys.take(caps::EXPIRIES.saturating_sub(removed)).cloned().collect::<Vec<_>>() {
            self.delete(key);
            self.commit();
            removed += 1;
        }
        // If everything that is still due is reserved, pause. Otherwise the leader would propose one `Advance` after
        // another.
        let pauses = kept > 0 && removed < caps::EXPIRIES;
        self.expiry_paused_until =
            if pauses { now_ms.saturating_add(EXPIRY_PAUSE_MS + kept / KEPT_PER_MS) } else { 0 };
        self.effort += removed as u64 * RECORD_OVERHEAD;
    }

    /// Removes a lease and its keys. Returns the number of keys.
    fn end_lease(&mut self, id: LeaseId) -> usize {
        self.leases.remove(id);
        if mutant!(LeasesNeverEnd) {
            return 0;
        }
        let keys: Vec<Key> = self.rows.keys_of_lease(id).cloned().collect();
        let count = keys.len();
        keys.into_iter().for_each(|key| self.delete(key));
        debug_assert!(self.rows.keys_of_lease(id).next().is_none(), "no key may outlive the lease {id}");
        self.commit();
        count
    }

    /// Checks that the user of the current entry may use a lease, if it exists.
    pub(super) fn check_owner(&self, lease: LeaseId) -> Result<(), KvError> {
        let Some(user) = self.user.as_ref().filter(|user| !user.is_empty()) else { return Ok(()) };
        let owner = self.leases.table().get(&lease).map(|found| {
            let is_shared = self.restrictions.shares_leases && found.window == 0;
            found.owner.as_ref().filter(|owner| !(is_shared && owner.is_empty()))
        });
        match owner {
            _ if mutant!(IgnoresOwners) => Ok(()),
            Some(Some(owner)) if owner != user => Err(KvError::NotOwner { user: user.clone(), lease }),
            Some(Some(_)) if self.state.level < features::VISITORS || mutant!(OwnersKeepKeys) => Ok(()),
            // The user must be allowed to write all keys of the lease. A revocation deletes them, a renewal keeps them
            // alive, and attaching another key could stop their writer from doing either.
            Some(owner) if !self.may_write_keys_of(lease, owner.is_some()) => {
                Err(KvError::NotWriter { user: user.clone(), lease })
            }
            _ => Ok(()),
        }
    }

    /// Checks that the current entry may use a session. Each use renews the session, and so keeps its keys.
    fn check_session(&self, session: LeaseId) -> Result<(), KvError> {
        if self.restrictions.borrows_session || self.user.as_ref().is_none_or(String::is_empty) {
            return Ok(());
        }
        let may_have_lost_keys =
            || self.state.rights > 0 && self.rows.keys_of_lease(session).next().is_some();
        match self.check_owner(session) {
            checked if self.state.level < features::VISITORS => checked,
            // The client goes on in a new session, and this one expires with its keys.
            Err(KvError::NotWriter { .. }) => Err(KvError::SessionExpired),
            Ok(()) if self.restrictions.writable.is_none() && may_have_lost_keys() => {
                Err(KvError::UncheckedSession)
            }
            checked => checked,
        }
    }

    /// Renews one lease of a [`Command::RenewMany`].
    fn renew(&mut self, lease: LeaseId) -> Renewal {
        self.effort += RECORD_OVERHEAD;
        if let Err(error) = self.check_owner(lease) {
            return Renewal::Denied(error.to_string());
        }
        self.leases
            .renew(lease, self.state.time_ms, 0)
            .map_or(Renewal::Expired, |found| Renewal::TtlMs(found.ttl_ms))
    }

    fn execute_once(&mut self, stamp: Stamp, command: Command) -> Outcome {
        self.open_named(stamp)?;
        let is_session = self.is_session(stamp.session);
        // Another user may have chosen the ID of an expired session for a lease.
        if is_session || !self.state.has_history {
            self.check_session(stamp.session)?;
        }
        // The replies of an expired session are gone, so a retry cannot be told from a new command, and neither may be
        // executed (Raft dissertation, section 6.3).
        if !is_session {
            return Err(KvError::SessionExpired);
        }
        let session =
            self.leases.renew(stamp.session, self.state.time_ms, stamp.acked_below).expect("it exists");
        // Renewing or revoking the session itself is idempotent, so it needs no sequence number and does not count for
        // the window: a client with a full window can still acknowledge replies.
        if matches!(command, Command::Renew { lease } | Command::Revoke { lease } if lease == stamp.session) {
            return self.execute(command, None);
        }
        let known = session.outcome(stamp.seq);
        // A transaction over several shards has no reply until it is decided, so its retry must be recognized by its
        // open attempt.
        if matches!(command, Command::Step(_)) {
            self.check_not_begun(stamp)?;
        }
        if let Some(outcome) = known {
            return outcome;
        }
        let outcome = self.execute(command, Some(stamp));
        // Final errors are stored, too. A retry that succeeded later would contradict an answer that the client may
        // have seen.
        self.leases.remember_final(stamp.session, stamp.seq, &outcome);
        outcome
    }

    fn execute(&mut self, command: Command, stamp: Option<Stamp>) -> Outcome {
        self.check_writable(&command)?;
        self.note_use(&command);
        if let Command::Renew { lease } | Command::Revoke { lease } = command {
            self.check_owner(lease)?;
        }
        for lease in command.ops().filter_map(Op::lease) {
            self.check_owner(lease)?;
        }
        // Prepared parts have voted on the present state of their keys, and the check must precede any change.
        if self.transactions.has_parts() {
            self.check_unreserved(&command)?;
        }
        let result = match command {
            Command::Step(step) => self.step(*step, stamp)?,
            Command::Do(Op::Txn(txn)) => self.txn(&txn)?,
            Command::Do(op) => self.execute_alone(&op)?,
            Command::Txn(txn) => self.txn(&txn)?,
            Command::Grant { ttl_ms, window } => self.grant(None, ttl_ms, window)?,
            Command::GrantWithId { lease, ttl_ms } => self.grant(Some(lease), ttl_ms, 0)?,
            Command::Renew { lease } => match self.leases.renew(lease, self.state.time_ms, 0) {
                Some(found) => OpResult::Lease { lease, ttl_ms: found.ttl_ms, window: found.window },
                None => return Err(KvError::LeaseExpired),
            },
            Command::RenewMany { leases } => {
                OpResult::Renewed(leases.into_iter().map(|lease| self.renew(lease)).collect())
            }
            Command::Restricted { .. } | Command::Labeled(..) => {
                return Err(KvError::Malformed("restrictions cannot be nested".to_owned()));
            }
            Command::Revoke { lease } => {
                if !self.leases.table().contains_key(&lease) {
                    return Err(KvError::LeaseExpired);
                }
                self.effort += self.end_lease(lease) as u64 * RECORD_OVERHEAD;
                OpResult::Done
            }
            Command::Advance if self.state.is_read_only => OpResult::Done,
            Command::SetReadOnly { on } => {
                self.set_read_only(on)?;
                OpResult::Done
            }
            Command::Succession(step) => {
                self.hand_over(*step)?;
                OpResult::Done
            }
            Command::Advance => {
                self.remove_expired();
                OpResult::Done
            }
            Command::RaiseRevision { to } => {
                let to = to.min(caps::RAISED_REVISION);
                if self.state.has_history {
                    self.state.last_lease = self.state.last_lease.max(to);
                }
                if self.state.level >= features::TRANSACTIONS {
                    self.transactions.recover(to);
                }
                // The revisions in between may have had other changes in the cluster that was lost.
                if to > self.state.revision {
                    self.state.revision = to;
                    self.forget_history();
                }
                OpResult::Done
            }
            Command::Load { attempt, step } => self.load(attempt, *step)?,
            Command::Compact { below } => OpResult::Compacted(self.history.compact(below, self.state.level)?),
            Command::UseLevel { .. } => {
                if self.ends_reserved_history(command.level()) {
                    self.history.forget_reserved();
                }
                self.state.level = self.state.level.max(command.level());
                OpResult::Done
            }
            Command::RequireRights { .. } if self.state.level < features::RIGHTS => {
                return Err(KvError::Deferred(
                    "changes of rights before the shard has their level".to_owned(),
                ));
            }
            Command::RequireRights { map } => {
                self.state.rights = self.state.rights.max(map);
                OpResult::Done
            }
            // Snapshots store the term number in their `LEVEL` item.
            Command::NumberTerm { .. } if self.state.level < features::TERM_NUMBERS => {
                return Err(KvError::Deferred("requests before the shard has their level".to_owned()));
            }
            Command::NumberTerm { term, unix_ms } => {
                self.state.numbered_term = self.state.numbered_term.next(term, unix_ms);
                OpResult::Done
            }
            Command::LimitHistory { bytes } => {
                self.history.limit(bytes);
                OpResult::Done
            }
        };
        Ok(Reply { revision: self.state.revision, result })
    }

    /// Returns an ID that the shard has never chosen, and that no client has chosen for an existing lease.
    fn next_lease(&mut self) -> LeaseId {
        if !self.state.has_history {
            return LeaseId { shard: self.state.shard, revision: self.state.revision };
        }
        loop {
            self.state.last_lease += 1;
            let lease = LeaseId { shard: self.state.shard, revision: self.state.last_lease };
            if !self.leases.table().contains_key(&lease) {
                return lease;
            }
        }
    }

    /// Grants a lease with the chosen ID, or with a new one.
    fn grant(&mut self, chosen: Option<LeaseId>, ttl_ms: u64, window: u32) -> Result<OpResult, KvError> {
        self.leases.check_room_for(1)?;
        self.check_lease_reserve(window > 0)?;
        let lease = match chosen {
            Some(lease) if lease.shard != self.state.shard || lease.revision == 0 => {
                let text =
                    format!("{lease} is not a valid lease ID; use {}:N, with N above 0", self.state.shard.0);
                return Err(KvError::Malformed(text));
            }
            Some(lease) if self.leases.table().contains_key(&lease) => {
                return Err(KvError::LeaseExists { lease });
            }
            Some(lease) => lease,
            None => self.next_lease(),
        };
        let window = window.min(caps::SESSION_WINDOW);
        let mut granted = Lease::new(ttl_ms, window, self.state.time_ms);
        granted.client = self.client();
        granted.owner = if window > 0 || !self.restrictions.shares_leases { self.user.clone() } else { None };
        self.leases.add(lease, granted);
        Ok(OpResult::Lease { lease, ttl_ms, window })
    }
}
