//! What watchers and reads of the past must see: a model of each shard that applies the committed entries, and forgets
//! nothing.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::ledger::{self, Ledger};
use super::run::Broken;
use super::watchers;
use crate::actors::shard::observer::Observation;
use crate::logic::clients::{ClientName, Held};
use crate::logic::ids::{Index, NodeId, ShardId};
use crate::logic::kv::op::{
    Changes, Command, Event, Label, LeaseId, Lifetime, LogCommand, OpResult, Range, Record, Revision, Select,
};
use crate::logic::raft::entry::{Entry, Payload};
use crate::logic::verify::store::StoreModel;

const HOLDINGS: &str = "each lease, session and remembered request counts for the client that has opened it";

/// The number of entries between two checks of `HOLDINGS`. Summing all leases is slow, and a mismatch persists until
/// the next check.
const HOLDINGS_INTERVAL: Index = 8;

/// The models of all data shards.
#[derive(Default)]
pub(super) struct Oracle {
    shards: BTreeMap<ShardId, Shard>,
    pub(super) ledger: Ledger,
}

#[derive(Default)]
struct Shard {
    model: StoreModel,
    applied: Index,
    /// The highest revision whose changes any replica has forgotten.
    forgotten: Revision,
    /// How often the replica of each node has started or installed a snapshot.
    loads: BTreeMap<NodeId, u64>,
    /// When each revision was committed.
    commits: BTreeMap<Revision, Instant>,
}

impl Oracle {
    /// Follows a replica.
    ///
    /// # Errors
    /// A rule and a message, if the replica differs from the model, or the logs of the shards contradict each other.
    pub(super) fn observe(
        &mut self,
        shard: ShardId,
        node: NodeId,
        seen: &Observation<'_>,
    ) -> Result<(), Broken> {
        if shard == ShardId::SYSTEM {
            return Ok(());
        }
        let new = || Shard { model: StoreModel::new(shard), ..Shard::default() };
        let known = self.shards.entry(shard).or_insert_with(new);
        match seen {
            Observation::Output { output, .. } => {
                // The model must get all entries, also after a violation.
                let mut result = Ok(());
                for entry in &output.committed {
                    result = result.and(self.apply(shard, entry));
                }
                return result;
            }
            Observation::Applied { position, machine } => {
                known.forgotten = known.forgotten.max(machine.journal().floor());
                let found = machine.stats().revision;
                let expected = known.model.model.revision;
                if position.index == known.applied && found != expected {
                    let what = format!("{shard} has revision {found} at {position}, expected {expected}");
                    return Err((watchers::RULE, what));
                }
                if position.index == known.applied && position.index.is_multiple_of(HOLDINGS_INTERVAL) {
                    let copy = machine.freeze();
                    let found =
                        BTreeMap::from_iter(copy.holdings().map(|(name, load)| ((*name).clone(), load.held)));
                    let expected = known.model.holdings();
                    if found != expected {
                        let what = format!("{shard} has {found:?} at {position}, expected {expected:?}");
                        return Err((HOLDINGS, what));
                    }
                }
                let status = machine.transactions().status(0, Vec::new());
                let found = [status.open, status.reserving];
                let expected = known.model.transactions();
                if position.index == known.applied && found != expected {
                    let what = format!(
                        "{shard} has {found:?} open and prepared at {position}, expected {expected:?}"
                    );
                    return Err((ledger::RULE, what));
                }
            }
            Observation::Loaded { .. } => *known.loads.entry(node).or_default() += 1,
            _ => {}
        }
        Ok(())
    }

    /// Applies a committed entry of a known shard, unless another replica has committed it before.
    fn apply(&mut self, shard: ShardId, entry: &Entry) -> Result<(), Broken> {
        let known = self.shards.get_mut(&shard).expect("the shard is known");
        known.apply(entry);
        let milestones = known.model.take_milestones();
        let model = |shard| self.shards.get(&shard).map(|known| &known.model);
        milestones.into_iter().try_for_each(|milestone| self.ledger.note(shard, milestone, model))
    }

    /// Returns the newest committed revision.
    pub(super) fn revision(&self, shard: ShardId) -> Revision {
        self.shards.get(&shard).map_or(0, |known| known.model.model.revision)
    }

    /// Returns the feature level whose rules a shard follows.
    pub(super) fn level(&self, shard: ShardId) -> crate::logic::features::Level {
        self.shards.get(&shard).map_or(0, |known| known.model.level)
    }

    /// Returns the last revision whose commit time satisfies `is_early`.
    pub(super) fn revision_when(&self, shard: ShardId, is_early: impl Fn(Instant) -> bool) -> Revision {
        let last =
            self.shards.get(&shard).and_then(|known| known.commits.iter().rfind(|(_, at)| is_early(**at)));
        last.map_or(0, |(revision, _)| *revision)
    }

    /// Returns when a revision was committed.
    pub(super) fn commit_of(&self, shard: ShardId, revision: Revision) -> Option<Instant> {
        self.shards.get(&shard)?.commits.range(revision..).next().map(|(_, at)| *at)
    }

    /// Returns the label (time and author) of a revision, unless a cross-shard transaction created the revision.
    pub(super) fn label(&self, shard: ShardId, revision: Revision) -> Option<Label> {
        self.shards.get(&shard)?.model.labels.get(&revision).cloned()
    }

    /// Returns what a client holds in a shard.
    pub(super) fn held(&self, shard: ShardId, client: &ClientName) -> Held {
        self.shards.get(&shard).and_then(|known| known.model.holdings().remove(client)).unwrap_or_default()
    }

    /// Returns how often the replica of a node has started or installed a snapshot.
    pub(super) fn loads(&self, shard: ShardId, node: NodeId) -> u64 {
        self.shards.get(&shard).and_then(|known| known.loads.get(&node).copied()).unwrap_or(0)
    }

    /// Whether a lease exists in the newest committed state.
    pub(super) fn has_lease(&self, lease: LeaseId) -> bool {
        self.shards.get(&lease.shard).is_some_and(|known| known.model.model.leases.contains(&lease))
    }

    /// Returns the records of a range with an end; `None` if the revision is not committed.
    pub(super) fn records(&self, shard: ShardId, range: &Range, at: Revision) -> Option<Vec<Record>> {
        let records = self.shards.get(&shard)?.model.model.past.get(&at)?;
        Some(
            records.range(range.start.clone()..range.end.clone()).map(|(_, record)| record.clone()).collect(),
        )
    }

    /// Returns the committed events of a request up to a revision, [without their TTLs](without_ttls).
    pub(super) fn changes(&self, shard: ShardId, request: &Changes, upto: Revision) -> Vec<Event> {
        without_ttls(
            self.shards.get(&shard).map_or_else(Vec::new, |known| known.model.changes(request, upto)),
        )
    }

    /// Returns the highest revision at which a replica may have compacted its history.
    pub(super) fn compacted(&self, shard: ShardId) -> Revision {
        self.shards.get(&shard).map_or(0, |known| known.forgotten + 1)
    }

    /// Checks the result of a selection at a revision.
    pub(super) fn check_select(
        &self,
        shard: ShardId,
        select: &Select,
        mut found: OpResult,
    ) -> Result<(), Broken> {
        let expected = self.shards[&shard].model.select(select);
        let mut expected = expected.map_err(|error| (watchers::RULE, error.to_string()))?;
        found.age_by(u64::MAX);
        expected.age_by(u64::MAX);
        if found == expected {
            Ok(())
        } else {
            Err((watchers::RULE, format!("{select:?} returns {found:?}, expected {expected:?}")))
        }
    }

    /// Checks an error which says that the history begins at `oldest`, after the revision `asked`.
    pub(super) fn check_compacted(
        &self,
        shard: ShardId,
        asked: Revision,
        oldest: Revision,
    ) -> Result<(), Broken> {
        let forgotten = self.shards[&shard].forgotten;
        if asked < oldest && oldest <= forgotten + 1 {
            return Ok(());
        }
        let what =
            format!("revision {asked} is said to be before {oldest}, but {shard} has all after {forgotten}");
        Err((watchers::RULE, what))
    }
}

impl Shard {
    fn apply(&mut self, entry: &Entry) {
        if entry.index != self.applied + 1 {
            return;
        }
        self.applied = entry.index;
        let Payload::Command(encoded) = &entry.payload else { return self.model.skip() };
        let mut command = LogCommand::decode(encoded).expect("the nodes propose valid commands");
        if let Command::Compact { .. } = command.command.inner() {
            command.command = Command::LimitHistory { bytes: u64::MAX };
            command.user = None;
        }
        let _ = self.model.apply(&command);
        self.commits.entry(self.model.model.revision).or_insert_with(Instant::now);
    }
}

/// Sets each remaining TTL to 0, because it depends on the time of the read.
pub(super) fn without_ttls(mut events: Vec<Event>) -> Vec<Event> {
    for Event { record, previous } in &mut events {
        for Record { lifetime, .. } in std::iter::once(record).chain(previous) {
            if let Lifetime::Ttl(left_ms) = lifetime {
                *left_ms = 0;
            }
        }
    }
    events
}
