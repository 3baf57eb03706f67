//! The steps of transactions over several shards in the model of a shard: which entries reserve, wait and write.
//!
//! It has no votes. Instead, it reports [milestones](Milestone), so that the decisions in the logs can be compared with
//! the whole transaction on the keys of all shards.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::StoreModel;
use crate::ids::ShardId;
use crate::kv::Sharding;
use crate::kv::op::{
    Command, Compare, KvError, LeaseId, Lifetime, LoadStep, Op, OpResult, Record, Reply, Revision, Stamp,
    Target, Txn,
};
use crate::kv::two_phase::{Decision, Split, Step, TxnId};
use crate::verify::Model;
use crate::verify::model::is_between;
use crate::verify::operation::is_consistent;

/// What has been expired for this many milliseconds cannot be reserved.
const OVERDUE_MS: u64 = 500;

/// The transactions of a shard.
#[derive(Default)]
pub(super) struct Transactions {
    /// The highest number of an attempt that the shard has seen.
    pub(super) clock: u64,
    /// The attempts of this home, each with its request until it is decided.
    open: BTreeMap<u64, Option<Request>>,
    prepared: BTreeMap<TxnId, Txn>,
    /// The attempts whose parts can lapse, and the records at the time at which such a part was released.
    lapsing: BTreeSet<TxnId>,
    released: BTreeMap<TxnId, BTreeMap<Bytes, Record>>,
    /// All attempts that were ever finished here, and for each home the number below which all are over.
    finished: BTreeSet<TxnId>,
    over_below: BTreeMap<ShardId, u64>,
    milestones: Vec<Milestone>,
}

struct Request {
    txn: Txn,
    sharding: Sharding,
    stamp: Option<Stamp>,
    can_lapse: bool,
}

/// What an entry has done to a transaction.
pub enum Milestone {
    /// The home has committed it, or has found that one of its operations fails.
    Decided(Box<Decided>),
    /// The shard has applied this branch of its part, or none.
    Released { id: TxnId, branch: Option<bool> },
    /// The shard has reserved a part that can lapse.
    ReadBegun(TxnId),
    /// The shard has released such a part.
    ReadEnded(TxnId),
}

/// A transaction at its decision.
pub struct Decided {
    pub id: TxnId,
    pub txn: Txn,
    pub participants: BTreeSet<ShardId>,
    pub outcome: Result<OpResult, KvError>,
    /// Whether it only reads, and releases its parts before the decision.
    pub can_lapse: bool,
    /// The records of the home before its part was applied, if that was prepared.
    home: Option<BTreeMap<Bytes, Record>>,
}

impl Decided {
    /// Checks the outcome. `model` returns the models of the shards right after the decision.
    pub fn check<'a>(&self, model: impl Fn(ShardId) -> Option<&'a StoreModel>) -> Result<(), String> {
        let mut whole = Model::default();
        let mut txn = self.txn.clone();
        for shard in &self.participants {
            let unprepared = || format!("is decided, but not prepared at {shard}");
            let store = model(*shard).ok_or_else(unprepared)?;
            let records = if *shard == self.id.home { self.home.clone() } else { store.records_for(self.id) };
            whole.records.extend(records.ok_or_else(unprepared)?);
            whole.leases.extend(&store.model.leases);
            whole.spares_locks |= store.model.spares_locks;
        }
        // Only the shard of an absent key knows when it was deleted. The home may have applied its part by now.
        for compare in &mut txn.compare {
            if let Target::Changed(than) = compare.target
                && !whole.records.contains_key(&compare.key)
            {
                let stores = self.participants.iter().filter_map(|shard| model(*shard));
                let deletions = stores.filter_map(|store| store.last_deletion(&compare.key));
                let holds = compare.result.holds(deletions.max().unwrap_or(0).cmp(&than));
                *compare = Compare::new(compare.key.clone(), Target::Empty(holds));
            }
        }
        match (&self.outcome, whole.execute(&Command::Txn(txn))) {
            (Ok(result), Ok(expected)) if is_consistent(result, &expected.result) => Ok(()),
            (Err(error), Err(expected)) if without_current_revision(error) == expected => Ok(()),
            (outcome, expected) => Err(format!("is decided as {outcome:?}, expected {expected:?}")),
        }
    }
}

/// Returns an error as the keys of several shards give it, which have no common revision.
fn without_current_revision(error: &KvError) -> KvError {
    match error {
        KvError::FutureRevision { asked, .. } => KvError::FutureRevision { asked: *asked, current: 0 },
        KvError::Operation { position, error } => {
            KvError::Operation { position: *position, error: Box::new(without_current_revision(error)) }
        }
        error => error.clone(),
    }
}

/// The start and the end of a range, and whether it is written.
type Use = (Bytes, Bytes, bool);

fn use_of_key(key: &Bytes, writes: bool) -> Use {
    (key.clone(), [key, &b"\0"[..]].concat().into(), writes)
}

/// Returns what a command may read or write in the present.
fn uses(command: &Command) -> Vec<Use> {
    let compared = command.conditions().map(|compare| {
        if compare.range_end.is_empty() {
            use_of_key(&compare.key, false)
        } else {
            (compare.key.clone(), compare.range_end.clone(), false)
        }
    });
    let present = command.ops().filter(|op| !matches!(op, Op::Select(select) if select.at != 0));
    let executed = present.map(|op| match op.bounds() {
        Some((start, end)) => (start.clone(), end.clone(), !op.is_read()),
        None => use_of_key(op.key(), !op.is_read()),
    });
    compared.chain(executed).filter(|(start, end, _)| is_between(start, start, end)).collect()
}

fn uses_of_part(part: &Txn) -> Vec<Use> {
    uses(&Command::Txn(part.clone()))
}

fn conflict(some: &[Use], others: &[Use]) -> bool {
    some.iter().any(|(start, end, writes)| {
        others.iter().any(|(other, other_end, other_writes)| {
            (*writes || *other_writes)
                && (is_between(start, other, other_end) || is_between(other, start, end))
        })
    })
}

fn puts_under(part: &Txn, lease: LeaseId) -> bool {
    part.ops().any(|op| op.lifetime() == Some(Lifetime::Lease(lease)))
}

/// The error of an entry that has no outcome yet. Its session does not store it.
fn deferred() -> KvError {
    KvError::Deferred("the model defers the command".to_owned())
}

impl StoreModel {
    fn last_deletion(&self, key: &Bytes) -> Option<Revision> {
        let last = self.events.iter().rfind(|event| event.is_deletion() && event.record.key == key);
        last.map(|event| event.revision())
    }

    /// Returns the numbers of the open attempts of this home, and of the parts that are prepared here.
    pub fn transactions(&self) -> [u64; 2] {
        [self.transactions.open.len() as u64, self.transactions.prepared.len() as u64]
    }

    /// Removes and returns the milestones of the entries so far.
    pub fn take_milestones(&mut self) -> Vec<Milestone> {
        std::mem::take(&mut self.transactions.milestones)
    }

    /// Returns the records, if the attempt is prepared, or as they were when it was released.
    fn records_for(&self, id: TxnId) -> Option<BTreeMap<Bytes, Record>> {
        if self.transactions.prepared.contains_key(&id) {
            return Some(self.model.records.clone());
        }
        self.transactions.released.get(&id).cloned()
    }

    fn is_reserved(&self, uses: &[Use]) -> bool {
        self.transactions.prepared.values().any(|part| conflict(&uses_of_part(part), uses))
    }

    /// Whether a part keeps a key from expiring.
    pub(super) fn keeps_key(&self, key: &Bytes) -> bool {
        self.is_reserved(&[use_of_key(key, true)])
    }

    /// Whether a part keeps a lease from ending.
    pub(super) fn keeps_lease(&self, lease: LeaseId) -> bool {
        self.transactions.prepared.values().any(|part| self.needs_lease(part, lease))
    }

    fn needs_lease(&self, part: &Txn, lease: LeaseId) -> bool {
        let records = self.model.records.values().filter(|record| record.lifetime == Lifetime::Lease(lease));
        let keys: Vec<Use> = records.map(|record| use_of_key(&record.key, true)).collect();
        puts_under(part, lease) || conflict(&uses_of_part(part), &keys)
    }

    /// Checks that a command need not wait for a part.
    pub(super) fn check_unreserved(&self, command: &Command) -> Result<(), KvError> {
        let waits = match command {
            Command::Revoke { lease } => self.keeps_lease(*lease),
            Command::Load { step, .. } if matches!(**step, LoadStep::Begin { .. }) => {
                self.is_reserved(&[(Bytes::new(), Bytes::new(), true)])
            }
            command => self.is_reserved(&uses(command)),
        };
        if waits { Err(deferred()) } else { Ok(()) }
    }

    /// Checks that a command of a session is not a transaction that is still undecided.
    pub(super) fn check_not_begun(&self, stamp: &Stamp) -> Result<(), KvError> {
        let mut begun = self.transactions.open.values().flatten().filter_map(|request| request.stamp);
        if begun.any(|other| (other.session, other.seq) == (stamp.session, stamp.seq)) {
            Err(deferred())
        } else {
            Ok(())
        }
    }

    pub(super) fn step(&mut self, step: &Step, stamp: Option<&Stamp>) -> Result<OpResult, KvError> {
        let home = self.model.shard;
        let known = &mut self.transactions;
        match step {
            Step::Begin { txn, shards, reserve, lapse_ms } => {
                let can_lapse = *lapse_ms > 0;
                let sharding = Sharding::new(*shards);
                let id = self.open(Request { txn: txn.clone(), sharding, stamp: stamp.copied(), can_lapse });
                if *reserve {
                    self.prepare(id, &Split { txn, sharding, home }.part(home), can_lapse);
                }
                return Err(deferred());
            }
            Step::Defer { .. } => return Err(deferred()),
            Step::Prepare { attempt, part, lapse_ms, .. } => {
                let id = attempt.id;
                let is_over = known.finished.contains(&id)
                    || known.over_below.get(&id.home).is_some_and(|below| id.number < *below);
                let is_new = !is_over && !known.prepared.contains_key(&id);
                if is_new && self.is_reserved(&uses_of_part(part)) {
                    return Err(deferred());
                }
                self.transactions.clock = self.transactions.clock.max(id.number);
                if is_new {
                    self.prepare(id, part, *lapse_ms > 0);
                }
            }
            Step::Release { id } => {
                if known.lapsing.contains(id) && known.prepared.contains_key(id) {
                    known.released.insert(*id, self.model.records.clone());
                    self.finish(*id, None);
                }
            }
            Step::Decide { number, clock, decision } => {
                known.clock = known.clock.max(*clock);
                if let Some(request) = known.open.get_mut(number).and_then(Option::take) {
                    self.decide(TxnId { home, number: *number }, request, decision);
                }
            }
            Step::Finish { id, branch, over_below, .. } => {
                known.clock = known.clock.max(id.number);
                let below = known.over_below.entry(id.home).or_default();
                *below = (*below).max(*over_below);
                let over = TxnId { number: 0, ..*id }..TxnId { number: *below, ..*id };
                let aborted: Vec<TxnId> = known.prepared.range(over).map(|(id, _)| *id).collect();
                self.finish(*id, (*branch).into());
                aborted.into_iter().for_each(|id| self.finish(id, None));
            }
            Step::Forget { numbers } => {
                known.open.retain(|number, request| request.is_some() || !numbers.contains(number));
            }
            Step::Inquire { number, .. } => {
                known.clock = known.clock.max(*number);
                known.open.entry(*number).or_default();
            }
        }
        Ok(OpResult::Done)
    }

    fn open(&mut self, request: Request) -> TxnId {
        self.transactions.clock += 1;
        self.transactions.open.insert(self.transactions.clock, Some(request));
        TxnId { home: self.model.shard, number: self.transactions.clock }
    }

    /// Reserves a part, unless that is not allowed now.
    fn prepare(&mut self, id: TxnId, part: &Txn, can_lapse: bool) {
        let used = uses_of_part(part);
        let is_overdue =
            |deadline_ms: u64| !self.is_read_only && deadline_ms + OVERDUE_MS <= self.model.now_ms;
        let has_overdue_key = self.model.records.values().any(|record| {
            matches!(record.lifetime, Lifetime::Ttl(deadline_ms) if is_overdue(deadline_ms))
                && conflict(&used, &[use_of_key(&record.key, true)])
        });
        let has_bad_lease = self.leases.iter().any(|(id, lease)| {
            (is_overdue(lease.deadline_ms) && self.needs_lease(part, *id))
                || (puts_under(part, *id) && self.check_owner(*id).is_err())
        });
        if !(has_overdue_key || has_bad_lease || self.is_reserved(&used)) {
            self.transactions.prepared.insert(id, part.clone());
            if can_lapse {
                self.transactions.lapsing.insert(id);
                self.transactions.milestones.push(Milestone::ReadBegun(id));
            }
        }
    }

    fn decide(&mut self, id: TxnId, request: Request, decision: &Decision) {
        // The client may have settled the transaction, which stores another reply under its number.
        let is_wanted = request.stamp.is_none_or(|Stamp { session, seq, .. }| {
            self.leases.get(&session).is_some_and(|lease| {
                lease.window > 0 && seq >= lease.acked_below && !lease.replies.contains_key(&seq)
            })
        });
        let outcome = match decision {
            Decision::Commit(_) if self.is_read_only && !request.txn.only_reads() => {
                return self.finish(id, None);
            }
            Decision::Commit(result) | Decision::Read { result, .. } if is_wanted => Ok(result.clone()),
            Decision::Fail(error) if is_wanted => Err(error.clone()),
            Decision::Repeat { .. } | Decision::Lapsed { .. } if is_wanted => {
                self.open(request);
                return self.finish(id, None);
            }
            _ => return self.finish(id, None),
        };
        let Request { txn, sharding, stamp, can_lapse } = request;
        if matches!(outcome, Ok(_) | Err(KvError::Operation { .. })) {
            let participants = Split { txn: &txn, sharding, home: id.home }.participants();
            let decided = Decided {
                id,
                txn,
                participants,
                outcome: outcome.clone(),
                can_lapse,
                home: self.records_for(id),
            };
            self.transactions.milestones.push(Milestone::Decided(Box::new(decided)));
        }
        self.finish(
            id,
            if let Ok(OpResult::Txn { succeeded, .. }) = &outcome { Some(*succeeded) } else { None },
        );
        if let Some(Stamp { session, seq, .. }) = stamp {
            let revision =
                if let Decision::Read { revision, .. } = decision { *revision } else { self.model.revision };
            let outcome = outcome.map(|result| Reply { revision, result });
            self.leases.get_mut(&session).expect("the client waits").replies.insert(seq, outcome);
        }
    }

    fn finish(&mut self, id: TxnId, branch: Option<bool>) {
        self.transactions.finished.insert(id);
        let Some(Txn { then, or_else, .. }) = self.transactions.prepared.remove(&id) else { return };
        if self.transactions.lapsing.remove(&id) {
            return self.transactions.milestones.push(Milestone::ReadEnded(id));
        }
        self.transactions.milestones.push(Milestone::Released { id, branch });
        if let Some(succeeded) = branch {
            let mut then = if succeeded { then } else { or_else };
            // The past may have been compacted since the vote.
            then.retain(|op| !op.is_read());
            let _ = self.write(&Command::Txn(Txn { then, ..Txn::default() }));
        }
    }
}
