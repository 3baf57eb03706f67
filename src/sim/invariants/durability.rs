//! Durability: data that was reported durable survives any crash, and committed entries are durable on a majority.

use std::collections::VecDeque;

use super::{Invariant, Step};
use crate::actors::shard::observer::Observation;
use crate::logic::ids::NodeId;
use crate::logic::raft::Persist;
use crate::logic::raft::entry::Entry;
use crate::logic::raft::membership::Membership;
use crate::sim::shard_view::LogState;

/// See the module documentation.
pub struct Durability;

impl Invariant for Durability {
    fn replica(&mut self, step: &Step<'_>) -> Result<(), String> {
        match step.seen {
            Observation::PeerStarts { .. } => {
                let replica = &step.shard_view.replicas[&step.node];
                let Some((durable, pending)) = &replica.before_restart else { return Ok(()) };
                check_restart(durable, pending, &replica.durable)
                    .map_err(|lost| format!("{} restarts {lost}", step.node))
            }
            Observation::Output { output, .. } => output.committed.iter().try_for_each(|entry| {
                if step.shard_view.committed.contains_key(&entry.index) {
                    return Ok(());
                }
                on_majority(step, entry)
            }),
            _ => Ok(()),
        }
    }
}

/// Checks an entry that no replica has committed before.
fn on_majority(step: &Step<'_>, entry: &Entry) -> Result<(), String> {
    let deciding = step.shard_view.replicas[&step.node].deciding();
    let results = deciding.iter().map(|membership| on_majority_of(membership, step, entry));
    results.reduce(Result::or).unwrap_or(Ok(()))
}

fn on_majority_of(membership: &Membership, step: &Step<'_>, entry: &Entry) -> Result<(), String> {
    let has = |node: &&NodeId| {
        step.shard_view
            .replicas
            .get(node)
            .is_some_and(|replica| replica.durable.holds(entry.index, entry.term))
    };
    for voters in [&membership.voters, &membership.outgoing] {
        let count = voters.iter().filter(has).count();
        if !voters.is_empty() && 2 * count <= voters.len() {
            let node = step.node;
            let position = entry.position();
            return Err(format!("{node} commits {position}, which is durable on only {count} of {voters:?}"));
        }
    }
    Ok(())
}

/// Checks the log after a restart. It must contain everything durable, and may contain pending writes: each
/// completely or not at all, and none without the earlier ones. A snapshot may have replaced its beginning.
fn check_restart(durable: &LogState, pending: &VecDeque<Persist>, found: &LogState) -> Result<(), String> {
    let mut expected = durable.clone();
    let first = compare(&expected, found);
    let Err(lost) = first else { return Ok(()) };
    for change in pending {
        expected.write(change);
        if compare(&expected, found).is_ok() {
            return Ok(());
        }
    }
    Err(lost)
}

fn compare(expected: &LogState, found: &LogState) -> Result<(), String> {
    if expected.hard_state != found.hard_state {
        return Err(format!("with {:?}, but {:?} was durable", found.hard_state, expected.hard_state));
    }
    if found.base.index < expected.base.index {
        return Err(format!("with a snapshot at {}, but one at {} was durable", found.base, expected.base));
    }
    let first = found.base.index + 1;
    let mut actual = found.entries.range(first..);
    for (index, mark) in expected.entries.range(first..) {
        if actual.next() != Some((index, mark)) {
            return Err(format!("without the durable entry {index}@{}", mark.term));
        }
    }
    match actual.next() {
        Some((index, mark)) => Err(format!("with the entry {index}@{}, which was never written", mark.term)),
        None => Ok(()),
    }
}
