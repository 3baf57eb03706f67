//! The commit index of an incarnation never decreases, and entries are applied one by one.

use std::collections::BTreeMap;

use super::{Invariant, Step};
use crate::actors::shard::observer::Observation;
use crate::logic::ids::{Index, NodeId};

/// See the module documentation.
#[derive(Default)]
pub struct Monotonic {
    commit: BTreeMap<NodeId, Index>,
    applied: BTreeMap<NodeId, Index>,
}

impl Invariant for Monotonic {
    fn replica(&mut self, step: &Step<'_>) -> Result<(), String> {
        let node = step.node;
        match step.seen {
            Observation::PeerStarts { .. } => {
                self.commit.insert(node, 0);
            }
            Observation::Output { commit, .. } => {
                let before = self.commit.insert(node, *commit).unwrap_or(0);
                if *commit < before {
                    return Err(format!("the commit index of {node} decreases from {before} to {commit}"));
                }
            }
            Observation::Loaded { last, .. } => {
                // The applier restarted, or installed a snapshot from the leader.
                self.applied.insert(node, last.index);
            }
            Observation::Applied { position, .. } => {
                let before = self.applied.insert(node, position.index).unwrap_or(0);
                if position.index != before + 1 {
                    return Err(format!("{node} applies {position} after {before}"));
                }
            }
            Observation::Durable { .. } => {}
        }
        Ok(())
    }
}
