//! Election safety: there is at most one leader in a term.

use std::collections::BTreeMap;

use super::{Invariant, Step};
use crate::actors::shard::observer::Observation;
use crate::logic::ids::{NodeId, Term};
use crate::logic::raft::Role;

/// See the module documentation.
#[derive(Default)]
pub struct ElectionSafety {
    leaders: BTreeMap<Term, NodeId>,
}

impl Invariant for ElectionSafety {
    fn replica(&mut self, step: &Step<'_>) -> Result<(), String> {
        let Observation::Output { output, .. } = step.seen else { return Ok(()) };
        let Some(change) = output.role.filter(|change| change.role == Role::Leader) else { return Ok(()) };
        let first = *self.leaders.entry(change.term).or_insert(step.node);
        if first != step.node {
            return Err(format!("{first} and {} both lead in term {}", step.node, change.term));
        }
        Ok(())
    }
}
