//! Applies the steps of transactions over several shards.

use super::claims::Claim;
use super::split::check_reply;
use super::state::{Held, Open, Request, Transactions, exceeds_limits, footprint, leases_of};
use super::step::{Attempt, Decision, Resolution, Step, Trial, TxnId, Vote};
use crate::features;
use crate::ids::ShardId;
use crate::kv::execute::check_size;
use crate::kv::limits::caps;
use crate::kv::machine::Machine;
use crate::kv::op::{KvError, Op, OpResult, Record, Reply, Revision, Stamp, Txn};
use crate::kv::read_only::READ_ONLY;
use crate::kv::reply::Outcome;

/// A side effect of an entry that the leader must know about, in addition to the entry's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnEvent {
    /// The entry had no effect, because an attempt has reserved some of these keys. Propose it again when they are
    /// free.
    Blocked { by: Attempt, claims: Vec<Claim> },
    /// The caller of the entry waits for the end of the transaction with this age.
    Joined { age: u64 },
    /// The entry affected this attempt.
    Changed(TxnId),
    /// The home's part of a new attempt has voted.
    Voted { number: u64, vote: Vote },
    /// The transaction with this age has ended.
    Ended { age: u64, outcome: Outcome },
    /// This attempt is committed, but applying its part failed. The store lacks the changes, so the replica must stop.
    Unappliable { id: TxnId, error: KvError },
}

/// The outcome of an entry whose caller has [joined](TxnEvent::Joined) a transaction.
fn in_progress() -> KvError {
    KvError::Deferred("transactions in progress".to_owned())
}

impl Machine {
    /// Returns the state of the transactions over several shards.
    #[doc(hidden)]
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// Removes and returns the events of the last entry.
    #[doc(hidden)]
    pub fn take_txn_events(&mut self) -> impl Iterator<Item = TxnEvent> {
        self.txn_events.drain(..)
    }

    /// Makes a client's retry wait for the original transaction, if that is still undecided.
    pub(in crate::kv) fn check_not_begun(&mut self, stamp: Stamp) -> Result<(), KvError> {
        let Some(age) = self.transactions.age_of_stamp(stamp.session, stamp.seq) else { return Ok(()) };
        self.txn_events.push(TxnEvent::Joined { age });
        Err(in_progress())
    }

    /// Returns the operations that a step may execute.
    pub(in crate::kv) fn txn_of_step<'a>(&'a self, step: &'a Step) -> Option<&'a Txn> {
        let id = match step {
            Step::Decide { number, .. } => TxnId { home: self.state.shard, number: *number },
            Step::Finish { id, .. } => *id,
            step => return step.txn(),
        };
        self.transactions.held.get(&id).map(|held| &held.part)
    }

    pub(in crate::kv) fn step(&mut self, step: Step, stamp: Option<Stamp>) -> Result<OpResult, KvError> {
        match step {
            Step::Begin { txn, shards, reserve, lapse_ms } => {
                check_lapse(&txn, lapse_ms)?;
                let stamp = stamp.map(|stamp| (stamp.session, stamp.seq));
                let user = self.user.clone().unwrap_or_default();
                let request = Request { txn, shards, stamp, user, first: None, is_in_doubt: false, lapse_ms };
                self.begin(request, reserve)?;
                // The caller gets its outcome from the entry that decides.
                return Err(in_progress());
            }
            Step::Defer { reason } => return Err(KvError::Deferred(reason)),
            Step::Prepare { attempt, part, lapse_ms, .. } => {
                self.txn_events.push(TxnEvent::Changed(attempt.id));
                check_lapse(&part, lapse_ms)?;
                let claims = Claim::of_txn(&part);
                // A repeated `Prepare` would conflict with its own reservation, and a late one reserves nothing.
                if self.needs_keys(attempt.id) {
                    self.check_free(self.transactions.blocker(&claims), |_| claims.clone())?;
                }
                let held = Held { attempt, since_ms: self.state.time_ms, part, lapse_ms };
                return Ok(OpResult::Vote(Box::new(self.prepare(held, &claims)?)));
            }
            Step::Release { id } => return Ok(OpResult::Vote(Box::new(self.release_early(id)))),
            Step::Decide { number, clock, decision } => {
                self.transactions.observe(clock);
                self.decide(number, decision);
            }
            Step::Finish { id, branch, over_below, label } if id.home != self.state.shard => {
                self.label = label;
                self.transactions.observe(id.number);
                self.finish(id, branch);
                // Every committed attempt of the home below `over_below` is finished here, so the remaining ones were
                // aborted.
                for aborted in self.transactions.note_finished(id, over_below) {
                    self.finish(aborted, Resolution::Abort);
                }
            }
            Step::Finish { .. } => return Err(KvError::Malformed("a home finishes by deciding".to_owned())),
            Step::Forget { numbers } => numbers.into_iter().for_each(|number| self.forget(number)),
            Step::Inquire { number, participant } => self.answer_inquiry(number, participant),
        }
        Ok(OpResult::Done)
    }

    fn set_open(&mut self, number: u64, open: Open) {
        self.transactions.add_open(number, open);
        self.txn_events.push(TxnEvent::Changed(TxnId { home: self.state.shard, number }));
    }

    /// Opens an attempt whose number is also its age. Without a request, the attempt is aborted.
    fn open_first_attempt(&mut self, number: u64, others: Vec<ShardId>, request: Option<Request>) {
        let label = self.label.clone().filter(|_| request.is_some());
        let since_ms = self.state.time_ms;
        let open = Open { age: number, since_ms, others, request, branch: Resolution::Abort, label };
        self.set_open(number, open);
    }

    fn next_number(&mut self) -> u64 {
        self.transactions.clock = self.transactions.clock.saturating_add(1);
        self.transactions.clock
    }

    fn begin(&mut self, mut request: Request, reserve: bool) -> Result<(), KvError> {
        let home = self.state.shard;
        check_size(&request.txn)?;
        request.split(home).check()?;
        let known = &self.transactions;
        let bytes = known.open_bytes + footprint(&request.txn);
        let is_full = known.undecided >= caps::OPEN_TXNS || known.open.len() >= caps::UNFINISHED_TXNS;
        if is_full || (bytes > caps::OPEN_TXN_BYTES && known.undecided > 0) {
            return Err(KvError::Deferred(format!("open transactions of shard {}", home.0)));
        }

        // The number of the first attempt is the age of the transaction, which all later attempts keep.
        let number = self.next_number();
        let attempt = Attempt { age: number, id: TxnId { home, number } };

        // Preparing the home's part now saves an entry. If that fails, the part waits in the queue like any other.
        let part = request.split(home).part(home);
        let claims = Claim::of_txn(&part);
        let mut vote = None;
        if reserve && self.needs_no_wait(attempt.id, &claims) {
            let held = Held { attempt, since_ms: self.state.time_ms, part, lapse_ms: request.lapse_ms };
            vote = self.reserve(held, &claims).ok();
        }
        if vote.is_none() {
            request.first = Some(home);
        }

        let others = request.split(home).participants().into_iter().filter(|shard| *shard != home).collect();
        self.open_first_attempt(number, others, Some(request));
        self.txn_events.push(TxnEvent::Joined { age: number });
        if let Some(vote) = vote {
            self.txn_events.push(TxnEvent::Voted { number, vote });
        }
        Ok(())
    }

    fn needs_no_wait(&self, id: TxnId, claims: &[Claim]) -> bool {
        !self.transactions.held.contains_key(&id) && self.transactions.blocker(claims).is_none()
    }

    /// Whether an attempt is neither prepared nor over.
    fn needs_keys(&self, id: TxnId) -> bool {
        !self.transactions.held.contains_key(&id)
            && (!self.transactions.is_over(id, self.state.shard) || mutant!(LatePrepareReserves))
    }

    /// Prepares a part that no reservation blocks, or votes again.
    fn prepare(&mut self, new: Held, claims: &[Claim]) -> Result<Vote, KvError> {
        let id = new.attempt.id;
        self.transactions.observe(id.number);
        if self.needs_keys(id) {
            return self.reserve(new, claims);
        }
        // A new leader of the home asks again for the votes. The keys have not changed, so the vote is the same.
        Ok(match self.transactions.held.get(&id).cloned() {
            Some(held) => {
                debug_assert!(
                    self.transactions.has_reserved(&held.part),
                    "a prepared part must hold its keys"
                );
                self.vote(&held.part)
            }
            None => Vote::Over,
        })
    }

    fn reserve(&mut self, new: Held, claims: &[Claim]) -> Result<Vote, KvError> {
        debug_assert!(
            self.transactions.blocker(claims).is_none(),
            "a part may only reserve keys that are free"
        );
        let known = &self.transactions;
        // A part that exceeds the limits by itself is prepared when it is alone.
        if known.has_parts()
            && exceeds_limits(known.held_bytes + footprint(&new.part), known.claims.ranges(), claims)
        {
            return Err(KvError::Deferred(format!("reserved keys of shard {}", self.state.shard.0)));
        }
        self.check_not_overdue(&new.part, claims)?;
        let revision = self.state.revision;
        let vote = self.vote(&new.part);
        let is_undone = self.state.revision == revision || mutant!(TxnByHalves);
        assert!(is_undone || mutant!(UndoneTxnEmits), "a trial changes nothing");
        // The vote is a promise to carry out either branch. The reservation is in the same entry, so every later leader
        // of this shard keeps that promise.
        if matches!(vote, Vote::Prepared { .. }) {
            self.transactions.hold(new, claims);
        }
        Ok(vote)
    }

    /// Releases a part of a read-only transaction before the decision.
    fn release_early(&mut self, id: TxnId) -> Vote {
        if self.transactions.held.get(&id).is_none_or(|held| held.lapse_ms == 0) {
            return Vote::Over;
        }
        self.finish(id, Resolution::Abort);
        // If a late `Prepare` reserved the keys again, the home would not notice that they were free in between.
        self.transactions.finished.insert(id);
        Vote::Released { revision: self.state.revision }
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
            results.iter_mut().for_each(|result| hide_revision(result, self.state.revision + 1));
            check_reply(&results, u64::MAX).map(|()| results)
        };
        Ok(Trial { truths, then: try_branch(&part.then), or_else: try_branch(&part.or_else) })
    }

    /// Ends an attempt. If it commits, this entry is the moment at which the transaction takes effect in all shards.
    fn decide(&mut self, number: u64, decision: Decision) {
        // Only the first decision counts. Others come from an earlier leader, or are copies.
        let Some(open) = self.transactions.open.get(&number).cloned() else { return };
        let Some(request) = &open.request else { return };
        let id = TxnId { home: self.state.shard, number };

        // The coordinator based its decision on the votes. Entries applied since then may overrule the decision.
        let wanted = self.check_wanted(request);
        let is_wanted = wanted.is_ok();
        let may_commit = !self.state.is_read_only || request.txn.only_reads();
        // No participant applies its part before this entry, so a commit can still become an abort. An attempt that is
        // in doubt may have been applied, so its client must not be told that it had no effect.
        let decision = match (wanted, decision) {
            (Ok(()), commit @ Decision::Commit(_)) if may_commit => commit,
            _ if request.is_in_doubt => Decision::Fail(KvError::Duplicate),
            (Ok(()), Decision::Commit(_)) => Decision::GiveUp(READ_ONLY.to_owned()),
            (Ok(()), decision) => decision,
            (Err(error), _) => Decision::Fail(error),
        };
        let branch = match &decision {
            Decision::Commit(OpResult::Txn { succeeded: true, .. }) => Resolution::CommitThen,
            Decision::Commit(OpResult::Txn { succeeded: false, .. }) => Resolution::CommitElse,
            _ => Resolution::Abort,
        };

        // The changes are labeled with the author of the `Begin` entry, and the time of this entry.
        let mut label = open.label.clone().filter(|_| branch != Resolution::Abort);
        if let (Some(label), Some(now)) = (&mut label, &self.label) {
            label.unix_ms = now.unix_ms;
        }
        self.label.clone_from(&label);

        // The attempt stays open without its request, until all other participants have finished it.
        self.set_open(number, Open { others: open.others.clone(), request: None, branch, label, ..*open });
        self.transactions.finished.remove(&id);
        self.finish(id, branch);
        assert!(
            self.transactions.is_over(id, self.state.shard),
            "a decided attempt must not be prepared again"
        );

        let outcome = match decision {
            Decision::Commit(result) => Ok(Reply { revision: self.state.revision, result }),
            Decision::Read { result, revision } => Ok(Reply { revision, result }),
            Decision::Fail(error) => Err(error),
            Decision::GiveUp(reason) => Err(KvError::Deferred(reason)),
            Decision::Repeat { first } => {
                return self.repeat(&open, Request { first: Some(first), ..request.clone() });
            }
            Decision::Lapsed { first } => {
                let lapse_ms = request.lapse_ms.saturating_mul(2);
                return self.repeat(&open, Request { first: Some(first), lapse_ms, ..request.clone() });
            }
        };
        // The reply is stored by the entry that commits, so no retry finds the transaction neither open nor answered.
        if is_wanted && let Some((session, seq)) = request.stamp {
            self.leases.remember_final(session, seq, &outcome);
        }
        self.txn_events.push(TxnEvent::Ended { age: open.age, outcome });
    }

    /// Opens the next attempt of a transaction. Its new number keeps late steps of the previous attempt from affecting
    /// it.
    fn repeat(&mut self, last: &Open, request: Request) {
        self.transactions.conflicts = self.transactions.conflicts.saturating_add(1);
        let number = self.next_number();
        self.set_open(
            number,
            Open { others: last.others.clone(), request: Some(request), label: last.label.clone(), ..*last },
        );
    }

    /// Checks that the session has space for the reply, and that the client has not given up on the transaction. An
    /// abandoned transaction must not take effect after the client's later commands.
    fn check_wanted(&self, request: &Request) -> Result<(), KvError> {
        let Some((session, seq)) = request.stamp else { return Ok(()) };
        let session = self.leases.table().get(&session).filter(|lease| lease.window > 0);
        let known = session.ok_or(KvError::SessionExpired)?.outcome(seq);
        known.map_or(Ok(()), |outcome| outcome.and(Err(KvError::Duplicate)))
    }

    /// Releases the part of an attempt, if it is prepared, and executes one of its branches or none.
    fn finish(&mut self, id: TxnId, resolution: Resolution) {
        self.txn_events.push(TxnEvent::Changed(id));
        // The part is removed before it is executed, so a repeated `Finish` finds nothing to do.
        let Some(held) = self.transactions.release(id) else { return };
        // Expired keys that the part has kept can be removed now.
        self.expiry_paused_until = 0;
        let ops = match resolution {
            Resolution::Abort => return,
            Resolution::CommitThen => &held.part.then,
            Resolution::CommitElse => &held.part.or_else,
        };
        // The trial succeeded with the same keys and leases, so a failure means a bug or corruption. Earlier releases
        // continued without the part, and their logs must still replay to the same state.
        if let Err(error) = self.txn(&Txn { then: writes_of(ops), ..Txn::default() })
            && self.state.level >= features::PROGRESS
        {
            self.txn_events.push(TxnEvent::Unappliable { id, error });
        }
    }

    fn forget(&mut self, number: u64) {
        // An undecided attempt must stay, or its participants would keep their keys without anything to finish them.
        if self.transactions.open.get(&number).is_some_and(|open| open.request.is_none()) {
            self.transactions.remove_open(number);
            self.txn_events.push(TxnEvent::Changed(TxnId { home: self.state.shard, number }));
        }
    }

    /// Answers a participant that asks about an attempt. If the attempt is not open, it is reopened as aborted: either
    /// it was lost, or it was finished everywhere and another `Finish` does nothing.
    fn answer_inquiry(&mut self, number: u64, participant: ShardId) {
        if participant != self.state.shard && !self.transactions.open.contains_key(&number) {
            self.transactions.observe(number);
            self.open_first_attempt(number, vec![participant], None);
        }
    }
}

/// Checks that only a transaction without writes can lapse.
fn check_lapse(txn: &Txn, lapse_ms: u64) -> Result<(), KvError> {
    if lapse_ms > 0 && !txn.only_reads() {
        return Err(KvError::Malformed("a transaction that writes cannot lapse".to_owned()));
    }
    Ok(())
}

/// Returns the operations without the reads. Their results are already known, and they could fail after a compaction.
fn writes_of(ops: &[Op]) -> Vec<Op> {
    let writes = ops.iter().filter(|op| !op.is_read()).map(|op| match op {
        Op::Txn(txn) => {
            let then = writes_of(&txn.then);
            let or_else = writes_of(&txn.or_else);
            Op::Txn(Box::new(Txn { compare: txn.compare.clone(), then, or_else }))
        }
        op => op.clone(),
    });
    writes.collect()
}

/// Replaces the tentative revision of a trial with 0 in a result. The part gets a later revision if other keys change
/// before it is finished.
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
