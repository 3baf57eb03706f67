//! Replicas that have applied the same entries have the same state.

use std::collections::BTreeMap;

use super::{Invariant, Step};
use crate::actors::shard::observer::Observation;
use crate::logic::ids::{Index, NodeId};
use crate::logic::kv::StateHash;

/// Hashing a state with more leases takes long, and each session has one. Such states are compared only at every eighth
/// index, and when they are loaded from snapshots: a difference usually persists.
const MAX_LEASES: u64 = 16;
const INTERVAL: Index = 8;

/// See the module documentation.
#[derive(Default)]
pub struct StateHashes {
    known: BTreeMap<Index, (StateHash, NodeId)>,
}

impl Invariant for StateHashes {
    fn replica(&mut self, step: &Step<'_>) -> Result<(), String> {
        let (position, hash) = match step.seen {
            Observation::Applied { position, machine }
                if position.index.is_multiple_of(INTERVAL) || machine.stats().leases <= MAX_LEASES =>
            {
                (position, machine.hash())
            }
            Observation::Loaded { last, machine } => (last, machine.hash()),
            _ => return Ok(()),
        };
        let (first, who) = *self.known.entry(position.index).or_insert((hash, step.node));
        if first != hash {
            return Err(format!("{who} and {} have different states at {position}", step.node));
        }
        Ok(())
    }
}
