//! The rules of transactions over several shards, which relate the committed logs of all shards to each other:
//!
//! * When a transaction commits, all its participants have reserved their parts, and its result is what it returns on
//!   the keys of all shards at that moment. So its conditions hold then, also a fence in another shard.
//! * A transaction that only reads may release its parts earlier, but commits only if all were reserved at once.
//! * Each participant applies the committed branch once, and nothing of an attempt that has not committed.
//! * A client gets only a result that is committed, and its transaction takes effect at most once.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::run::Broken;
use super::workload::Call;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, Compare, Op, OpResult, Relation, Reply, Target, Txn};
use crate::logic::kv::two_phase::TxnId;
use crate::logic::verify::store::{Milestone, StoreModel};

/// The name of the rule in violations.
pub(super) const RULE: &str = "transactions over several shards";

/// The transactions that have committed.
#[derive(Default)]
pub(super) struct Ledger {
    /// Their number.
    pub(super) committed: u64,
    /// The branch of each committed part that is not applied yet.
    owed: BTreeMap<(TxnId, ShardId), bool>,
    /// The attempts that only read and have released a part, and those of them that have reserved another afterwards.
    ended_reads: BTreeSet<TxnId>,
    torn_reads: BTreeSet<TxnId>,
    /// The results of each numbered transaction. Without a session, a client repeats what is harmless.
    results: BTreeMap<u64, Vec<OpResult>>,
}

/// Returns a condition that always holds. As the first of a transaction, it gives that a number.
pub(super) fn label(key: Bytes, number: u64) -> Compare {
    Compare { result: Relation::NotEqual, ..Compare::version(key, number) }
}

/// Returns the number of a transaction with a [`label`].
pub(super) fn number_of(txn: &Txn) -> Option<u64> {
    match txn.compare.first()? {
        Compare { target: Target::Version(number), result: Relation::NotEqual, .. } => Some(*number),
        _ => None,
    }
}

/// Whether a transaction has taken a branch that writes.
fn has_effect(txn: &Txn, result: &OpResult) -> bool {
    let succeeded = matches!(result, OpResult::Txn { succeeded: true, .. });
    !if succeeded { &txn.then } else { &txn.or_else }.iter().all(Op::is_read)
}

impl Ledger {
    /// Checks what the newest committed entry of a shard has done.
    pub(super) fn note<'a>(
        &mut self,
        shard: ShardId,
        milestone: Milestone,
        model: impl Fn(ShardId) -> Option<&'a StoreModel>,
    ) -> Result<(), Broken> {
        let decided = match milestone {
            Milestone::Decided(decided) => decided,
            Milestone::ReadBegun(id) => {
                if self.ended_reads.contains(&id) {
                    self.torn_reads.insert(id);
                }
                return Ok(());
            }
            Milestone::ReadEnded(id) => {
                self.ended_reads.insert(id);
                return Ok(());
            }
            Milestone::Released { id, branch } => {
                let owed = self.owed.remove(&(id, shard));
                if owed != branch {
                    return Err((RULE, format!("{shard} applies branch {branch:?} of {id:?}, not {owed:?}")));
                }
                return Ok(());
            }
        };
        let id = decided.id;
        if self.torn_reads.contains(&id) {
            let what = format!("{id:?} is decided, although its parts were never reserved at once");
            return Err((RULE, what));
        }
        decided.check(model).map_err(|what| (RULE, format!("{id:?} of {:?} {what}", decided.txn)))?;
        let Ok(result @ OpResult::Txn { succeeded, .. }) = &decided.outcome else { return Ok(()) };
        self.committed += 1;
        if !decided.can_lapse {
            self.owed.extend(decided.participants.iter().map(|shard| ((decided.id, *shard), *succeeded)));
        }
        let Some(number) = number_of(&decided.txn) else { return Ok(()) };
        let results = self.results.entry(number).or_default();
        results.push(result.clone());
        match results.iter().filter(|result| has_effect(&decided.txn, result)).count() {
            0 | 1 => Ok(()),
            _ => Err((RULE, format!("{:?} takes effect twice: {results:?}", decided.txn))),
        }
    }

    /// Checks a result that a client has just received.
    pub(super) fn check_answer(&self, command: &Command, result: &OpResult) -> Result<(), Broken> {
        let Some(number) = command.txn().and_then(number_of) else { return Ok(()) };
        match self.results.get(&number) {
            Some(committed) if committed.contains(result) => Ok(()),
            committed => {
                Err((RULE, format!("{command:?} returns {result:?}, but the log has {committed:?}")))
            }
        }
    }

    /// Checks at the end of a run that all committed parts are applied. Gives each transaction that had no answer its
    /// result, which may have come at any time, and removes those without an effect.
    pub(super) fn settle(&self, calls: Vec<Call>) -> Result<Vec<Call>, Broken> {
        if let Some((id, shard)) = self.owed.keys().next() {
            return Err((RULE, format!("{shard} has not applied its part of {id:?}")));
        }
        let mut settled = Vec::new();
        for call in calls {
            if let Err(error) = &call.reply
                && let Some(txn) = call.command.txn()
                && let Some(number) = number_of(txn)
            {
                let mut results = self.results.get(&number).into_iter().flatten();
                let Some(result) = results.find(|result| has_effect(txn, result)).cloned() else { continue };
                if !error.is_maybe() {
                    return Err((RULE, format!("{txn:?} has committed, but its client was told: {error}")));
                }
                settled.push(Call { after: u64::MAX, reply: Ok(Reply { revision: 0, result }), ..call });
            } else {
                settled.push(call);
            }
        }
        Ok(settled)
    }
}
