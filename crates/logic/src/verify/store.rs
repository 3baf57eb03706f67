//! The model with leases, sessions and past revisions, which histories do not contain. It checks the state machine of
//! the store, and the watchers of the simulation. `steps` has the transactions over several shards, and
//! `reserve` what each client holds.

mod reserve;
mod steps;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub use self::steps::{Decided, Milestone};
use super::model::{admits, is_between, is_reserved};
use crate::access::{begins_with_any, lock_in_braces};
use crate::clients::ClientName;
use crate::features::{HISTORY, Level, NAMED_SESSIONS, PROGRESS, RIGHTS, TRANSACTIONS, VISITORS};
use crate::ids::ShardId;
use crate::kv::named;
use crate::kv::op::{
    Changes, Command, Event, KvError, Label, LeaseId, Lifetime, LoadStep, LockKeys, LogCommand, OpResult,
    Outcome, RIGHTS_HAVE_CHANGED, Record, Renewal, Reply, Restrictions, Revision, Select, Stamp,
};
use crate::kv::two_phase::Step;
use crate::kv::{CLOSED_AT_START, READ_ONLY};
use crate::verify::Model;

/// A model of a whole store.
#[doc(hidden)]
#[derive(Default)]
pub struct StoreModel {
    pub model: Model,
    /// The feature level whose rules apply.
    pub level: Level,
    /// The oldest cluster map by which a command may be judged.
    rights: u64,
    /// The number of entries before the history has started.
    early_entries: u64,
    leases: BTreeMap<LeaseId, Lease>,
    /// The user of the current command.
    user: Option<String>,
    restrictions: Restrictions,
    label: Option<Label>,
    /// The label of each revision that has one. The labels of cross-shard transactions are not kept.
    pub labels: BTreeMap<Revision, Label>,
    /// The number of the last lease; `None` until the history has started.
    last_lease: Option<u64>,
    /// Every change since the history has started, whatever was compacted. TTLs are stored as in the model.
    events: Vec<Event>,
    /// The last attempt of a load.
    attempt: u64,
    /// The number of its writes so far; `None` if the store is open.
    loaded: Option<u64>,
    is_read_only: bool,
    transactions: steps::Transactions,
}

/// A lease, or a session.
struct Lease {
    owner: Option<String>,
    client: ClientName,
    ttl_ms: u64,
    deadline_ms: u64,
    window: u32,
    acked_below: u64,
    replies: BTreeMap<u64, Outcome>,
}

impl StoreModel {
    /// Creates an empty store.
    pub fn new(shard: ShardId) -> StoreModel {
        StoreModel { model: Model { shard, ..Model::default() }, ..StoreModel::default() }
    }

    /// Applies an entry without a command.
    pub fn skip(&mut self) {
        self.model.revision += u64::from(self.last_lease.is_none());
        self.early_entries += u64::from(self.last_lease.is_none());
    }

    /// Returns the events of a range after `request.after`, up to a revision. It ignores the limits of the request.
    pub fn changes(&self, request: &Changes, upto: Revision) -> Vec<Event> {
        let first = self.events.partition_point(|event| event.revision() <= request.after);
        let events = self.events[first..].iter().take_while(|event| event.revision() <= upto);
        let is_wanted = |key| is_between(key, &request.start, &request.end) && !is_reserved(key);
        let for_reply = |Event { record, previous }: &Event| Event {
            record: self.model.for_reply(record),
            previous: match previous {
                Some(record) if request.previous => Some(self.model.for_reply(record)),
                _ => None,
            },
        };
        let is_admitted = |Event { record, previous }: &Event| {
            let mut states = previous.iter().chain((record.version > 0).then_some(record));
            request.lock_keys != LockKeys::Excluded || states.any(|it| admits(request.lock_keys, it))
        };
        events.filter(|event| is_wanted(&event.record.key) && is_admitted(event)).map(for_reply).collect()
    }

    /// Executes a selection.
    pub fn select(&self, select: &Select) -> Result<OpResult, KvError> {
        self.model.select(select)
    }

    /// Forgets the revisions below this one. Returns whether there was one.
    pub fn compact(&mut self, below: Revision) -> bool {
        let kept = self.model.past.split_off(&below);
        !std::mem::replace(&mut self.model.past, kept).is_empty()
    }

    /// Ends a revision in which these keys were changed, if there are any.
    fn commit(&mut self, mut keys: Vec<Bytes>) {
        if self.level >= RIGHTS {
            keys.retain(|key| !is_reserved(key));
        }
        if self.last_lease.is_none() || keys.is_empty() {
            return;
        }
        let Model { revision, records, past, .. } = &mut self.model;
        let before = past.get(revision).expect("the current revision can be read");
        *revision += 1;
        self.labels.extend(self.label.clone().map(|label| (*revision, label)));
        for (at, key) in keys.iter().enumerate() {
            let record = records.get(key).cloned();
            let previous = before.get(key).cloned();
            if !keys[..at].contains(key) && (record.is_some() || previous.is_some()) {
                let deletion = Record { key: key.clone(), modified: *revision, ..Record::default() };
                self.events.push(Event { record: record.unwrap_or(deletion), previous });
            }
        }
        past.insert(*revision, records.clone());
    }

    fn end_lease(&mut self, lease: LeaseId) {
        self.leases.remove(&lease);
        self.model.leases.remove(&lease);
        let ended = self.model.records.extract_if(.., |_, record| record.lifetime == Lifetime::Lease(lease));
        let keys = ended.map(|(key, _)| key).collect();
        self.commit(keys);
    }

    fn renew_all_leases(&mut self) {
        self.leases.values_mut().for_each(|lease| lease.deadline_ms = self.model.now_ms + lease.ttl_ms);
    }

    fn remove_expired(&mut self) {
        let now = self.model.now_ms;
        self.label = self.label.take().map(|label| Label { by: String::new(), is_expiry: true, ..label });
        let mut leases: Vec<_> = self.leases.iter().map(|(id, lease)| (lease.deadline_ms, *id)).collect();
        leases.retain(|(deadline, lease)| *deadline <= now && !self.keeps_lease(*lease));
        leases.sort();
        leases.into_iter().for_each(|(_, lease)| self.end_lease(lease));
        let expired = |record: &Record| match record.lifetime {
            Lifetime::Ttl(deadline) if deadline <= now => Some((deadline, record.key.clone())),
            _ => None,
        };
        let mut keys: Vec<_> = self.model.records.values().filter_map(expired).collect();
        keys.retain(|(_, key)| !self.keeps_key(key));
        keys.sort();
        for (_, key) in keys {
            self.model.records.remove(&key);
            self.commit(vec![key]);
        }
    }

    fn grant(&mut self, lease: LeaseId, ttl_ms: u64, window: u32) -> OpResult {
        let owner = if self.restrictions.shares_leases && window == 0 { None } else { self.user.clone() };
        let deadline_ms = self.model.now_ms + ttl_ms;
        let client = self.holder(owner.as_deref());
        let granted =
            Lease { owner, client, ttl_ms, deadline_ms, window, acked_below: 1, replies: BTreeMap::new() };
        self.leases.insert(lease, granted);
        self.model.leases.insert(lease);
        OpResult::Lease { lease, ttl_ms, window }
    }

    fn next_lease(&mut self) -> LeaseId {
        let id = |revision| LeaseId { shard: self.model.shard, revision };
        let Some(last) = self.last_lease else { return id(self.model.revision) };
        let lease = (last + 1..).map(id).find(|lease| !self.leases.contains_key(lease)).expect("one is free");
        self.last_lease = Some(lease.revision);
        lease
    }

    /// Applies the next command of a log.
    pub fn apply(&mut self, entry: &LogCommand) -> Outcome {
        let (command, label) = entry.command.clone().without_label();
        let entry = &LogCommand { command, user: entry.user.clone(), ..*entry };
        self.label = label;
        let LogCommand { time_ms, stamp, command, user, .. } = entry;
        self.user = user.clone();
        if self.last_lease.is_none() && entry.level() >= HISTORY {
            let is_unused = self.model.now_ms == 0 && self.model.records.is_empty() && self.leases.is_empty();
            if entry.level() >= RIGHTS && is_unused && self.model.revision == self.early_entries {
                self.model.revision = self.model.revision.min(1);
            }
            self.last_lease = Some(self.model.revision);
            self.model.revision = self.model.revision.max(1);
            self.model.past.insert(self.model.revision, self.model.records.clone());
            if let Command::UseLevel { closed: true, .. } = command {
                let _ = self.load(CLOSED_AT_START, &LoadStep::Begin { backup: 0 });
            }
        }
        self.skip();
        self.model.now_ms = self.model.now_ms.max(*time_ms);
        self.check_open(command)?;
        let (command, restrictions) = command.clone().without_restrictions();
        let begins =
            command.step().is_none_or(|step| matches!(step, Step::Begin { .. } | Step::Defer { .. }));
        if user.is_some() && begins && restrictions.judged_by < self.rights {
            return Err(KvError::Deferred(RIGHTS_HAVE_CHANGED.to_owned()));
        }
        self.restrictions = restrictions;
        let outcome = match stamp {
            None => self.execute(&command),
            Some(stamp) => self.execute_once(stamp, &command),
        };
        self.restrictions = Restrictions::default();
        outcome
    }

    fn check_open(&self, command: &Command) -> Result<(), KvError> {
        if self.loaded.is_none() || command.passes_load() { Ok(()) } else { Err(KvError::Loading) }
    }

    fn load(&mut self, attempt: u64, step: &LoadStep) -> Result<OpResult, KvError> {
        let mut revisions = self.model.revision..=self.model.revision;
        match (step, self.loaded) {
            (LoadStep::Begin { .. }, _) if attempt != self.attempt => {
                if let (Some(key), None) =
                    (self.model.records.keys().find(|key| !is_reserved(key)), self.loaded)
                {
                    return Err(KvError::NotEmpty { key: key.clone() });
                }
                self.model.records.retain(|key, _| is_reserved(key));
                let has_keys =
                    |id| self.model.records.values().any(|record| record.lifetime == Lifetime::Lease(id));
                self.leases.retain(|id, lease| lease.window > 0 || has_keys(*id));
                self.model.leases = self.leases.keys().copied().collect();
                let next = self.model.revision + u64::from(self.loaded.is_none());
                self.attempt = attempt;
                self.loaded = Some(0);
                revisions = next..=next;
            }
            _ if attempt != self.attempt => return Err(KvError::LoadReplaced),
            (LoadStep::Read(range), _) => return Ok(self.model.range(range)),
            (LoadStep::Write { number, .. }, Some(written)) if *number > written + 1 => {
                return Err(KvError::Malformed(format!("write {} of the load is missing", written + 1)));
            }
            (LoadStep::Write { number, leases, records }, Some(written)) if *number > written => {
                self.loaded = Some(*number);
                for loaded in leases {
                    self.user = loaded.owner.clone();
                    self.grant(loaded.lease, loaded.ttl_ms, 0);
                }
                for mut record in records.iter().cloned() {
                    if let Lifetime::Ttl(left_ms) = &mut record.lifetime {
                        *left_ms += self.model.now_ms;
                    }
                    self.model.records.insert(record.key.clone(), record);
                }
                self.model.records.retain(|_, record| record.version > 0);
                let newest = records.iter().map(|record| record.modified).fold(self.model.revision, u64::max);
                revisions = newest..=newest;
            }
            (LoadStep::Open { after }, Some(_)) => {
                let is_missing =
                    |lifetime| matches!(lifetime, Lifetime::Lease(id) if !self.leases.contains_key(&id));
                if self.model.records.values().any(|record| is_missing(record.lifetime)) {
                    return Err(KvError::LeaseExpired);
                }
                self.renew_all_leases();
                let first = self.model.revision.max(*after);
                revisions = first..=first + 1;
                (self.loaded, self.last_lease) = (None, self.last_lease.max(Some(first + 1)));
            }
            _ => return Ok(OpResult::Done),
        }
        self.model.revision = *revisions.end();
        self.model.past = revisions.map(|revision| (revision, self.model.records.clone())).collect();
        Ok(OpResult::Done)
    }

    fn check_owner(&self, lease: LeaseId) -> Result<(), KvError> {
        let owner = match self.leases.get(&lease).map(|lease| (lease.owner.as_deref(), lease.window)) {
            Some((Some(""), 0)) if self.restrictions.shares_leases => None,
            found => found.and_then(|(owner, _)| owner),
        };
        match (self.user.as_deref(), owner) {
            (None | Some(""), _) => Ok(()),
            (Some(user), Some(owner)) if user != owner => {
                Err(KvError::NotOwner { user: user.to_owned(), lease })
            }
            (Some(_), Some(_)) if self.level < VISITORS => Ok(()),
            (Some(user), _) => {
                let leased = self.model.records.values().filter(|it| it.lifetime == Lifetime::Lease(lease));
                let mut keys = leased.filter(|it| !self.restrictions.writable_ranges.contains(&it.key));
                let entry = owner.is_none().then(|| format!("//{lease}"));
                match &self.restrictions.writable {
                    Some(writable) if keys.any(|it| !self.may_write(&it.key, entry.as_deref(), writable)) => {
                        Err(KvError::NotWriter { user: user.to_owned(), lease })
                    }
                    _ => Ok(()),
                }
            }
        }
    }

    fn check_session(&self, session: LeaseId) -> Result<(), KvError> {
        if self.restrictions.borrows_session {
            return Ok(());
        }
        let checked = self.check_owner(session);
        if self.level < VISITORS || matches!(self.user.as_deref(), None | Some("")) {
            return checked;
        }
        if let Err(KvError::NotWriter { .. }) = checked {
            return Err(KvError::SessionExpired);
        }
        checked?;
        let has_keys = self.model.records.values().any(|it| it.lifetime == Lifetime::Lease(session));
        if has_keys && self.rights > 0 && self.restrictions.writable.is_none() {
            return Err(KvError::UncheckedSession);
        }
        Ok(())
    }

    /// Whether the prefixes cover a key of a lease, or the user may take the lock in whose queue the key is. With an
    /// `entry`, only that key of the queue counts.
    fn may_write(&self, key: &[u8], entry: Option<&str>, prefixes: &BTreeSet<String>) -> bool {
        if self.level < RIGHTS {
            return begins_with_any(key, prefixes);
        }
        let has_prefix = |key: &[u8]| prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
        let lock =
            lock_in_braces(key).filter(|(_, rest)| entry.is_none_or(|entry| entry.as_bytes() == *rest));
        let plain = lock.map(|(name, rest)| [name, rest].concat());
        has_prefix(key)
            || plain.is_some_and(|key| has_prefix(&key) || self.restrictions.writable_ranges.contains(&key))
    }

    /// Checks that a command does not make the records larger, by executing it on a copy.
    fn check_growth(&self, command: &Command) -> Result<(), KvError> {
        let size = |model: &Model| model.records.values().map(|record| record.payload() as u64 + 128).sum();
        let mut copy = self.model.clone();
        copy.revision += 1;
        let _ = copy.execute(command);
        let max = size(&self.model);
        let asked = size(&copy);
        if asked > max {
            return Err(exceeded("max_store_bytes", "store size", max, asked));
        }
        Ok(())
    }

    fn execute_once(&mut self, stamp: &Stamp, command: &Command) -> Outcome {
        if self.level >= NAMED_SESSIONS
            && named::is_name(stamp.session)
            && stamp.session.shard == self.model.shard
        {
            let owner = Some(self.user.clone().unwrap_or_default());
            self.check_remembered(stamp.session)?;
            let client = self.holder(owner.as_deref());
            self.model.leases.insert(stamp.session);
            let session = self.leases.entry(stamp.session).or_insert_with(|| Lease {
                owner: owner.clone(),
                client,
                ttl_ms: named::TTL_MS,
                deadline_ms: 0,
                window: 1,
                acked_below: stamp.seq,
                replies: BTreeMap::new(),
            });
            if (session.window, session.acked_below, &session.owner) != (1, stamp.seq, &owner) {
                return Err(KvError::LeaseExists { lease: stamp.session });
            }
        }
        if self.last_lease.is_none() || self.leases.get(&stamp.session).is_some_and(|lease| lease.window > 0)
        {
            self.check_session(stamp.session)?;
        }
        let session = self.leases.get_mut(&stamp.session).filter(|lease| lease.window > 0);
        let session = session.ok_or(KvError::SessionExpired)?;
        session.deadline_ms = self.model.now_ms + session.ttl_ms;
        session.acked_below = session.acked_below.max(stamp.acked_below);
        session.replies.retain(|seq, _| *seq >= session.acked_below);
        if matches!(command, Command::Renew { lease } | Command::Revoke { lease } if *lease == stamp.session)
        {
            return self.execute(command);
        }
        if matches!(command, Command::Step(_)) {
            self.check_not_begun(stamp)?;
        }
        let session = &self.leases[&stamp.session];
        if stamp.seq < session.acked_below {
            return Err(KvError::Duplicate);
        }
        if let Some(reply) = session.replies.get(&stamp.seq) {
            return reply.clone();
        }
        if session.replies.len() >= session.window as usize {
            let what = "number of unacknowledged commands of the session";
            let max = u64::from(session.window);
            return Err(exceeded("session_window", what, max, max + 1));
        }
        let outcome = self.execute_in(Some(stamp), command);
        let session = self.leases.get_mut(&stamp.session).expect("only its own commands end a session");
        if !matches!(outcome, Err(KvError::Deferred(_))) {
            session.replies.insert(stamp.seq, outcome.clone());
        }
        outcome
    }

    /// Executes an operation or a transaction, in a new revision if it changes keys.
    fn write(&mut self, command: &Command) -> Outcome {
        let next = u64::from(self.last_lease.is_some());
        self.model.reserved_revision = (self.level >= RIGHTS).then_some(self.model.revision);
        self.model.revision += next;
        let outcome = self.model.execute(command);
        self.model.revision -= next;
        let written = std::mem::take(&mut self.model.written);
        self.commit(written);
        outcome
    }

    /// Executes a command at the current revision.
    pub fn execute(&mut self, command: &Command) -> Outcome {
        self.execute_in(None, command)
    }

    fn execute_in(&mut self, stamp: Option<&Stamp>, command: &Command) -> Outcome {
        self.check_open(command)?;
        let is_session = |id| self.leases.get(&id).is_some_and(|lease| lease.window > 0);
        if self.is_read_only && !command.passes_read_only(is_session) {
            return Err(KvError::Deferred(READ_ONLY.to_owned()));
        }
        match command {
            Command::Renew { lease } | Command::Revoke { lease } => self.check_owner(*lease)?,
            _ => command.ops().try_for_each(|op| match op.lifetime() {
                Some(Lifetime::Lease(lease)) => self.check_owner(lease),
                _ => Ok(()),
            })?,
        }
        self.check_unreserved(command)?;
        let result = match command {
            Command::Step(step) => {
                self.label = None;
                self.step(step, stamp)?
            }
            Command::Do(_) | Command::Txn(_) => {
                if self.restrictions.no_growth && !self.may_use_lock_reserve() {
                    self.check_growth(command)?;
                }
                self.write(command)?.result
            }
            Command::Grant { ttl_ms, window } => {
                self.check_lease_reserve(*window > 0)?;
                let lease = self.next_lease();
                self.grant(lease, *ttl_ms, *window)
            }
            Command::GrantWithId { lease, ttl_ms } => {
                self.check_lease_reserve(false)?;
                if self.leases.contains_key(lease) {
                    return Err(KvError::LeaseExists { lease: *lease });
                }
                self.grant(*lease, *ttl_ms, 0)
            }
            Command::Renew { lease } => {
                let found = self.leases.get_mut(lease).ok_or(KvError::LeaseExpired)?;
                found.deadline_ms = self.model.now_ms + found.ttl_ms;
                OpResult::Lease { lease: *lease, ttl_ms: found.ttl_ms, window: found.window }
            }
            Command::RenewMany { leases } => {
                let renew = |lease: &LeaseId| match self.execute(&Command::Renew { lease: *lease }) {
                    Ok(Reply { result: OpResult::Lease { ttl_ms, .. }, .. }) => Renewal::TtlMs(ttl_ms),
                    Err(KvError::LeaseExpired) => Renewal::Expired,
                    denied => Renewal::Denied(denied.expect_err("a renewal returns its lease").to_string()),
                };
                OpResult::Renewed(leases.iter().map(renew).collect())
            }
            Command::Restricted { .. } | Command::Labeled(..) => {
                return Err(KvError::Malformed("restrictions cannot be nested".to_owned()));
            }
            Command::Revoke { lease } => {
                self.leases.get(lease).ok_or(KvError::LeaseExpired)?;
                self.end_lease(*lease);
                OpResult::Done
            }
            Command::SetReadOnly { .. } if self.level < PROGRESS => {
                return Err(KvError::Deferred("requests before the shard has their level".to_owned()));
            }
            Command::SetReadOnly { on } => {
                if self.is_read_only && !on {
                    self.renew_all_leases();
                }
                self.is_read_only = *on;
                OpResult::Done
            }
            Command::Succession(_) => {
                return Err(KvError::Malformed("the model has no second cluster".to_owned()));
            }
            Command::Advance if self.is_read_only => OpResult::Done,
            Command::Advance => {
                self.remove_expired();
                OpResult::Done
            }
            Command::RaiseRevision { to } => {
                self.last_lease = self.last_lease.map(|last| last.max(*to));
                if self.level >= TRANSACTIONS {
                    self.transactions.clock = self.transactions.clock.max(*to);
                }
                if *to > self.model.revision && self.last_lease.is_some() {
                    self.model.past = BTreeMap::from([(*to, self.model.records.clone())]);
                }
                self.model.revision = self.model.revision.max(*to);
                OpResult::Done
            }
            Command::Compact { below } if *below > self.model.revision => {
                return Err(KvError::FutureRevision { asked: *below, current: self.model.revision });
            }
            Command::Compact { below } => OpResult::Compacted(self.compact(*below)),
            Command::Load { attempt, step } => self.load(*attempt, step)?,
            Command::UseLevel { .. } => {
                self.level = self.level.max(command.level());
                self.model.spares_locks = self.level >= crate::features::LOCK_KEYS;
                OpResult::Done
            }
            Command::RequireRights { .. } if self.level < RIGHTS => {
                return Err(KvError::Deferred(
                    "changes of rights before the shard has their level".to_owned(),
                ));
            }
            Command::RequireRights { map } => {
                self.rights = self.rights.max(*map);
                OpResult::Done
            }
            Command::NumberTerm { .. } if self.level < crate::features::TERM_NUMBERS => {
                return Err(KvError::Deferred("requests before the shard has their level".to_owned()));
            }
            // No operation of a client depends on the number.
            Command::NumberTerm { .. } => OpResult::Done,
            // The model does not know sizes.
            Command::LimitHistory { .. } => OpResult::Done,
        };
        Ok(Reply { revision: self.model.revision, result })
    }
}

fn exceeded(limit: &str, what: &str, max: u64, asked: u64) -> KvError {
    KvError::Limit { limit: limit.to_owned(), what: what.to_owned(), max, asked }
}
