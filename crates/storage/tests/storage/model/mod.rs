//! A simple model of the log's contents, and random batches that are valid in its current state.

pub mod history;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_logic::ids::{Index, LogPosition, NodeId, ShardId};
use quorate_logic::raft::entry::{Entry, HardState, Payload, SnapshotMeta};
use quorate_logic::raft::membership::Membership;
use quorate_storage::{Batch, RecoveredShard, SnapshotMark};

/// The state of all shards.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Model(pub BTreeMap<ShardId, RecoveredShard>);

impl Model {
    /// Creates a model from a recovered log. Shards that were never changed are left out.
    pub fn of(mut shards: BTreeMap<ShardId, RecoveredShard>) -> Model {
        shards.retain(|_, shard| *shard != RecoveredShard::default());
        Model(shards)
    }

    /// Returns what replicas must not lose: all but the commit indexes, and the entries that snapshots cover.
    pub fn needed(&self) -> Model {
        let mut shards = self.0.clone();
        for shard in shards.values_mut() {
            shard.commit = 0;
            shard.compacted = shard.snapshot.as_ref().map_or(shard.compacted, |mark| mark.meta.last);
            shard.entries.retain(|entry| entry.index > shard.compacted.index);
        }
        Model::of(shards)
    }

    /// Applies a batch.
    pub fn apply(&mut self, batch: &Batch) {
        let shard = self.0.entry(batch.shard).or_default();
        if let Some(hard_state) = batch.hard_state {
            shard.hard_state = hard_state;
        }
        if let Some(mark) = &batch.snapshot {
            shard.snapshot = Some(mark.clone());
        }
        if let Some(to) = batch.reset {
            let matches = to == shard.compacted || shard.entries.iter().any(|entry| entry.position() == to);
            shard.entries.retain(|entry| matches && entry.index > to.index);
            shard.compacted = to;
        }
        shard.commit = shard.commit.max(batch.commit);
        if let Some(first) = batch.entries.first() {
            shard.entries.retain(|entry| entry.index < first.index);
            shard.entries.extend(batch.entries.iter().cloned());
        }
        if let Some(to) = batch.compact_to.filter(|to| to.index > shard.compacted.index) {
            shard.entries.retain(|entry| entry.index > to.index);
            shard.compacted = to;
        }
    }

    /// Returns a random batch that is valid in the current state.
    pub fn random_batch(&self, shard: ShardId, rng: &mut fastrand::Rng) -> Batch {
        let default = RecoveredShard::default();
        let state = self.0.get(&shard).unwrap_or(&default);
        let mut batch = Batch::new(shard);
        if rng.u8(0..8) == 0 {
            batch.hard_state = Some(next_hard_state(state.hard_state, rng));
        }
        match rng.u8(0..20) {
            0 => snapshot_and_compact(state, &mut batch, rng),
            1 => install(state, &mut batch, rng),
            2 => batch.snapshot = random_mark(state, shard, rng),
            3 => batch.compact_to = state.snapshot.as_ref().map(|mark| mark.meta.last),
            _ => batch.entries = random_entries(state, rng),
        }
        if batch == Batch::new(shard) {
            batch.entries = random_entries(state, rng);
        }
        if rng.u8(0..4) == 0 {
            batch.commit = rng.u64(0..=state.last().index);
        }
        batch
    }
}

fn next_hard_state(old: HardState, rng: &mut fastrand::Rng) -> HardState {
    let node = Some(NodeId(rng.u64(1..4)));
    match rng.u8(0..3) {
        0 if old.vote.is_none() => HardState { vote: node, ..old },
        1 => HardState { term: old.term + 1, vote: None },
        _ => HardState { term: old.term + 1, vote: node },
    }
}

fn position_of(state: &RecoveredShard, index: Index) -> LogPosition {
    let found = state.entries.iter().find(|entry| entry.index == index);
    found.map_or(state.compacted, Entry::position)
}

fn random_mark(state: &RecoveredShard, shard: ShardId, rng: &mut fastrand::Rng) -> Option<SnapshotMark> {
    let index = rng.u64(state.compacted.index..=state.last().index);
    let last = position_of(state, index);
    let older = state.snapshot.as_ref().is_some_and(|mark| mark.meta.last.index > last.index);
    (last.index > 0 && !older).then(|| mark_at(last, shard, rng))
}

fn mark_at(last: LogPosition, shard: ShardId, rng: &mut fastrand::Rng) -> SnapshotMark {
    let membership = Membership::of_voters((1..=rng.u64(1..4)).map(NodeId));
    SnapshotMark {
        meta: SnapshotMeta { shard, last, membership },
        name: format!("{last}"),
        digest: rng.u32(..),
    }
}

fn snapshot_and_compact(state: &RecoveredShard, batch: &mut Batch, rng: &mut fastrand::Rng) {
    batch.snapshot = random_mark(state, batch.shard, rng);
    batch.compact_to = batch
        .snapshot
        .as_ref()
        .map(|mark| position_of(state, rng.u64(state.compacted.index..=mark.meta.last.index)));
}

fn install(state: &RecoveredShard, batch: &mut Batch, rng: &mut fastrand::Rng) {
    let covered = state.snapshot.as_ref().map_or(0, |mark| mark.meta.last.index).max(state.compacted.index);
    let index = covered + rng.u64(1..6);
    let mut to = LogPosition { index, term: state.last().term + rng.u64(0..2) };
    if rng.bool() && state.entries.iter().any(|entry| entry.index == index) {
        to = position_of(state, index);
    }
    batch.snapshot = Some(mark_at(to, batch.shard, rng));
    batch.reset = Some(to);
}

fn random_entries(state: &RecoveredShard, rng: &mut fastrand::Rng) -> Vec<Entry> {
    let (from, last) = (state.compacted.index + 1, state.last());
    // Never replace entries that a snapshot covers, because they are committed.
    let from =
        from.max(state.snapshot.as_ref().map_or(0, |mark| mark.meta.last.index) + 1).min(last.index + 1);
    let first = if rng.u8(0..6) == 0 { rng.u64(from..=last.index + 1) } else { last.index + 1 };
    let term = last.term + u64::from(first <= last.index || rng.u8(0..10) == 0);
    let count = if rng.u8(0..30) == 0 { 20 } else { rng.u64(1..4) };
    (first..first + count)
        .map(|index| {
            let payload = match rng.u8(0..20) {
                0 => Payload::Noop,
                1 => Payload::Membership(Membership::of_voters((1..=rng.u64(1..4)).map(NodeId))),
                _ => {
                    let length = if rng.u8(0..200) == 0 { 10_000 } else { rng.usize(0..300) };
                    Payload::Command(Bytes::from(vec![rng.u8(..); length]))
                }
            };
            Entry { index, term, payload }
        })
        .collect()
}
