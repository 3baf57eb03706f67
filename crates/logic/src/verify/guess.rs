//! Conditions on revisions that a history does not show: those of changes without an answer, and those of the changes
//! that a transaction makes outside the shard of its first key. The model has 0 for them, and the search tries both
//! results of such a condition.

use std::borrow::Cow;

use super::model::{Model, is_between};
use crate::kv::op::{Command, Compare, Op, Relation, Target, Txn};

/// The number of transactions in one command whose results are guessed independently.
const MAX_GUESSES: u32 = 8;

/// Returns the commands that this one may amount to, none of which has a condition on an unknown revision.
pub(super) fn variants<'a>(command: &'a Command, model: &Model) -> Vec<Cow<'a, Command>> {
    let Some(txn) = command.txn().filter(|txn| txn.conditions().any(|compare| is_unknown(compare, model)))
    else {
        return vec![Cow::Borrowed(command)];
    };
    let mut variants = Vec::new();
    let mut guessed = 0;
    while variants.len() < 1 << guessed.min(MAX_GUESSES) {
        let mut variant = txn.clone();
        guessed = guess(&mut variant, model, variants.len());
        variants.push(Cow::Owned(Command::Txn(variant)));
    }
    variants
}

/// Decides the unknown conditions of each transaction by one of the `bits`. Returns the number of such transactions.
fn guess(txn: &mut Txn, model: &Model, bits: usize) -> u32 {
    let mut guessed = 0;
    let mut remaining = vec![txn];
    while let Some(Txn { compare, then, or_else }) = remaining.pop() {
        for Compare { target, .. } in compare.iter_mut() {
            // Revision 0 is that of an absent key, like version 0.
            if matches!(target, Target::Created(0) | Target::Modified(0)) {
                *target = Target::Version(0);
            }
        }
        if compare.extract_if(.., |compare| is_unknown(compare, model)).count() > 0 {
            if (bits >> (guessed % MAX_GUESSES)) & 1 == 1 {
                compare.push(Compare { result: Relation::Less, ..Compare::version("", 0) });
            }
            guessed += 1;
        }
        for op in then.iter_mut().chain(or_else) {
            if let Op::Txn(nested) = op {
                remaining.push(nested);
            }
        }
    }
    guessed
}

fn is_unknown(Compare { key, target, range_end, .. }: &Compare, model: &Model) -> bool {
    let is_compared =
        |other| if range_end.is_empty() { other == key } else { is_between(other, key, range_end) };
    let mut records = model.records.values().filter(|record| is_compared(&record.key));
    match target {
        Target::Created(_) => records.any(|record| record.created == 0),
        Target::Modified(_) => records.any(|record| record.modified == 0),
        _ => false,
    }
}
