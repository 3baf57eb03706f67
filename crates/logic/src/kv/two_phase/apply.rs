//! Applies the steps of transactions over several shards.

use super::claims::Claim;
use super::split::check_reply;
use super::state::{Held, Open, Request, Transactions, footprint, leases_of};
use super::step::{Attempt, Decision, Step, Trial, TxnId, Vote};
use crate::ids::ShardId;
use crate::kv::execute::check_size;
use crate::kv::limits::caps;
use crate::kv::machine::Machine;
use crate::kv::op::{KvError, Op, OpResult, Record, Reply, Revision, Stamp, Txn};
use crate::kv::reply::Outcome;

/// What the leader must learn about an entry, beside its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// The entry has had no effect, because an attempt has some of these keys. Propose it again when they are free.
    Blocked { by: Attempt, claims: Vec<Claim> },
    /// The caller of the entry waits for the end of the transaction with this age.
    Joined { age: u64 },
    /// The entry has concerned this attempt.
    Changed(TxnId),
    /// The home's part of a new attempt has voted.
    Voted { number: u64, vote: Vote },
    /// The transaction with this age has ended.
    Ended { age: u64, outcome: Outcome },
}

/// The outcome of an entry whose caller has [joined](News::Joined) a transaction.
fn in_progress() -> KvError {
    KvError::Deferred("transactions in progress".to_owned())
}

impl Machine {
    /// Returns the state of the transactions over several shards.
    #[doc(hidden)]
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// Removes and returns the news of the last entry.
    #[doc(hidden)]
    pub fn take_news(&mut self) -> impl Iterator<Item = News> {
        self.news.drain(..)
    }

    /// Lets the retry of a transaction that is still undecided wait for it.
    pub(in crate::kv) fn check_not_begun(&mut self, stamp: Stamp) -> Result<(), KvError> {
        let Some(age) = self.transactions.age_of_stamp(stamp.session, stamp.seq) else { return Ok(()) };
        self.news.push(News::Joined { age });
        Err(in_progress())
    }

    /// Returns the operations that a step may execute.
    pub(in crate::kv) fn txn_of_step<'a>(&'a self, step: &'a Step) -> Option<&'a Txn> {
        let id = match step {
            Step::Decide { number, .. } => TxnId { home: self.shard, number: *number },
            Step::Finish { id, .. } => *id,
            step => return step.txn(),
        };
        self.transactions.held.get(&id).map(|held| &held.part)
    }

    pub(in crate::kv) fn step(&mut self, step: Step, stamp: Option<Stamp>) -> Result<OpResult, KvError> {
        match step {
            Step::Begin { txn, shards, reserve } => {
                let stamp = stamp.map(|stamp| (stamp.session, stamp.seq));
                let user = self.user.clone().unwrap_or_default();
                self.begin(Request { txn, shards, stamp, user, first: None, is_in_doubt: false }, reserve)?;
                return Err(in_progress());
            }
            Step::Recall { reason } => return Err(KvError::Deferred(reason)),
            Step::Prepare { attempt, part, .. } => {
                self.news.push(News::Changed(attempt.id));
                let claims = Claim::of_txn(&part);
                if self.needs_keys(attempt.id) {
                    self.check_free(self.transactions.blocker(&claims), |_| claims.clone())?;
                }
                return Ok(OpResult::Vote(Box::new(self.prepare(attempt, part, &claims)?)));
            }
            Step::Decide { number, clock, decision } => {
                self.transactions.observe(clock);
                self.decide(number, decision);
            }
            Step::Finish { id, branch, over_below } if id.home != self.shard => {
                self.transactions.observe(id.number);
                self.finish(id, branch);
                for aborted in self.transactions.note_finished(id, over_below) {
                    self.finish(aborted, None);
                }
            }
            Step::Finish { .. } => return Err(KvError::Malformed("a home finishes by deciding".to_owned())),
            Step::Forget { numbers } => numbers.into_iter().for_each(|number| self.forget(number)),
            Step::Remind { number, participant } => self.remind(number, participant),
        }
        Ok(OpResult::Done)
    }

    fn set_open(&mut self, number: u64, open: Open) {
        self.transactions.add_open(number, open);
        self.news.push(News::Changed(TxnId { home: self.shard, number }));
    }

    fn next_number(&mut self) -> u64 {
        self.transactions.clock = self.transactions.clock.saturating_add(1);
        self.transactions.clock
    }

    fn begin(&mut self, mut request: Request, reserve: bool) -> Result<(), KvError> {
        check_size(&request.txn)?;
        let (home, known) = (self.shard, &self.transactions);
        request.split(home).check()?;
        let bytes = known.open_bytes + footprint(&request.txn);
        let is_full = known.undecided >= caps::OPEN_TXNS || known.open.len() >= caps::UNFINISHED_TXNS;
        if is_full || (bytes > caps::OPEN_TXN_BYTES && known.undecided > 0) {
            return Err(KvError::Deferred(format!("open transactions of shard {}", home.0)));
        }
        let part = request.split(home).part(home);
        let others = request.split(home).participants().into_iter().filter(|shard| *shard != home).collect();
        let (number, claims) = (self.next_number(), Claim::of_txn(&part));
        let attempt = Attempt { age: number, id: TxnId { home, number } };
        let is_free = reserve && self.transactions.blocker(&claims).is_none();
        let vote = is_free.then(|| self.reserve(attempt, part, &claims).ok()).flatten();
        request.first = vote.is_none().then_some(home);
        let open = Open { age: number, since_ms: self.time_ms, others, request: Some(request), branch: None };
        self.set_open(number, open);
        self.news.push(News::Joined { age: number });
        self.news.extend(vote.map(|vote| News::Voted { number, vote }));
        Ok(())
    }

    /// Whether an attempt is neither prepared nor over.
    fn needs_keys(&self, id: TxnId) -> bool {
        !self.transactions.held.contains_key(&id)
            && (!self.transactions.is_over(id, self.shard) || mutant!(LatePrepareReserves))
    }

    /// Prepares a part that no reservation blocks, or votes again.
    fn prepare(&mut self, attempt: Attempt, part: Txn, claims: &[Claim]) -> Result<Vote, KvError> {
        self.transactions.observe(attempt.id.number);
        if self.needs_keys(attempt.id) {
            return self.reserve(attempt, part, claims);
        }
        Ok(match self.transactions.held.get(&attempt.id).cloned() {
            Some(held) => self.vote(&held.part),
            None => Vote::Over,
        })
    }

    fn reserve(&mut self, attempt: Attempt, part: Txn, claims: &[Claim]) -> Result<Vote, KvError> {
        let known = &self.transactions;
        let ranges = known.claims.ranges() + claims.iter().filter(|claim| claim.is_range()).count();
        let is_full =
            known.held_bytes + footprint(&part) > caps::OPEN_TXN_BYTES || ranges > caps::RESERVED_RANGES;
        if is_full && known.has_parts() {
            return Err(KvError::Deferred(format!("reserved keys of shard {}", self.shard.0)));
        }
        self.check_not_overdue(&part, claims)?;
        let vote = self.vote(&part);
        if matches!(vote, Vote::Prepared { .. }) {
            self.transactions.hold(Held { attempt, since_ms: self.time_ms, part }, claims);
        }
        Ok(vote)
    }

    fn vote(&mut self, part: &Txn) -> Vote {
        match self.try_part(part) {
            Ok(trial) => Vote::Prepared { clock: self.transactions.clock, trial },
            Err(error) => Vote::Refused(error),
        }
    }

    /// Evaluates the conditions of a part, and tries both branches without changing anything.
    fn try_part(&mut self, part: &Txn) -> Result<Trial, KvError> {
        check_size(part)?;
        leases_of(part).try_for_each(|(lease, _)| self.check_owner(lease))?;
        let truths = part.compare.iter().map(|compare| self.holds(compare)).collect::<Result<_, _>>()?;
        let mut try_branch = |ops: &[Op]| {
            let mut results = self.try_ops(ops)?;
            results.iter_mut().for_each(|result| hide_revision(result, self.revision + 1));
            check_reply(&results, u64::MAX).map(|()| results)
        };
        Ok(Trial { truths, then: try_branch(&part.then), or_else: try_branch(&part.or_else) })
    }

    fn decide(&mut self, number: u64, decision: Decision) {
        let Some(open) = self.transactions.open.get(&number).cloned() else { return };
        let Open { age, since_ms, others, request: Some(request), .. } = &*open else { return };
        let (age, since_ms) = (*age, *since_ms);
        let wanted = self.check_wanted(request);
        let stamp = request.stamp.filter(|_| wanted.is_ok());
        let decision = match (wanted, decision) {
            (Ok(()), commit @ Decision::Commit(_)) => commit,
            _ if request.is_in_doubt => Decision::Fail(KvError::Duplicate),
            (Ok(()), decision) => decision,
            (Err(error), _) => Decision::Fail(error),
        };
        let branch = match &decision {
            Decision::Commit(OpResult::Txn { succeeded, .. }) => Some(*succeeded),
            _ => None,
        };
        self.set_open(number, Open { age, since_ms, others: others.clone(), request: None, branch });
        self.finish(TxnId { home: self.shard, number }, branch);
        let outcome = match decision {
            Decision::Commit(result) => Ok(Reply { revision: self.revision, result }),
            Decision::Fail(error) => Err(error),
            Decision::GiveUp(reason) => Err(KvError::Deferred(reason)),
            Decision::Repeat { first } => {
                self.transactions.conflicts = self.transactions.conflicts.saturating_add(1);
                let request = Some(Request { first: Some(first), ..request.clone() });
                let next = self.next_number();
                return self.set_open(next, Open { age, since_ms, others: others.clone(), request, branch });
            }
        };
        if let Some((session, seq)) = stamp {
            self.leases.remember_final(session, seq, &outcome);
        }
        self.news.push(News::Ended { age, outcome });
    }

    /// Checks that the session has space for the reply, and that the client has not given up: its later commands must
    /// not be overtaken by this one.
    fn check_wanted(&self, request: &Request) -> Result<(), KvError> {
        let Some((session, seq)) = request.stamp else { return Ok(()) };
        let session = self.leases.table().get(&session).filter(|lease| lease.window > 0);
        let known = session.ok_or(KvError::SessionExpired)?.outcome(seq);
        known.map_or(Ok(()), |outcome| outcome.and(Err(KvError::Duplicate)))
    }

    /// Releases the part of an attempt, if it is prepared, and executes one of its branches or none.
    fn finish(&mut self, id: TxnId, branch: Option<bool>) {
        self.news.push(News::Changed(id));
        let Some(held) = self.transactions.release(id) else { return };
        self.expiry_paused_until = 0;
        let Some(succeeded) = branch else { return };
        let then = writes_of(if succeeded { &held.part.then } else { &held.part.or_else });
        // The trial has succeeded with the same keys and leases. Only a forged entry commits a branch that fails.
        let _ = self.txn(&Txn { then, ..Txn::default() });
    }

    fn forget(&mut self, number: u64) {
        if self.transactions.open.get(&number).is_some_and(|open| open.request.is_none()) {
            self.transactions.remove_open(number);
            self.news.push(News::Changed(TxnId { home: self.shard, number }));
        }
    }

    /// An attempt that is not open was either finished everywhere, so that another `Finish` does nothing, or lost.
    fn remind(&mut self, number: u64, participant: ShardId) {
        if participant != self.shard && !self.transactions.open.contains_key(&number) {
            self.transactions.observe(number);
            let others = vec![participant];
            self.set_open(
                number,
                Open { age: number, since_ms: self.time_ms, others, request: None, branch: None },
            );
        }
    }
}

/// Returns operations without their reads, whose results are known, and which could fail after a compaction.
fn writes_of(ops: &[Op]) -> Vec<Op> {
    let writes = ops.iter().filter(|op| !op.is_read()).map(|op| match op {
        Op::Txn(txn) => {
            let (then, or_else) = (writes_of(&txn.then), writes_of(&txn.or_else));
            Op::Txn(Box::new(Txn { compare: txn.compare.clone(), then, or_else }))
        }
        op => op.clone(),
    });
    writes.collect()
}

/// Replaces the revision of a trial by 0. The part gets a later one if other keys change before it is finished.
fn hide_revision(result: &mut OpResult, revision: Revision) {
    let records = match result {
        OpResult::Record(record) => record.as_mut_slice(),
        OpResult::Records { records, .. } | OpResult::Selected { records, .. } => records,
        OpResult::Txn { results, .. } => {
            return results.iter_mut().for_each(|it| hide_revision(it, revision));
        }
        _ => return,
    };
    for Record { created, modified, .. } in records {
        [created, modified].into_iter().filter(|it| **it == revision).for_each(|it| *it = 0);
    }
}
