//! State machine safety: no two replicas commit or apply different entries at an index.

use super::{Invariant, Step};
use crate::actors::shard::observer::Observation;
use crate::sim::shard_view::EntryMark;

/// See the module documentation.
pub struct StateMachineSafety;

impl Invariant for StateMachineSafety {
    fn replica(&mut self, step: &Step<'_>) -> Result<(), String> {
        let node = step.node;
        let committed = &step.shard_view.committed;
        match step.seen {
            Observation::Output { output, .. } => {
                for entry in &output.committed {
                    let mark = EntryMark::of(entry);
                    if let Some(other) = committed.get(&entry.index).filter(|known| **known != mark) {
                        return Err(format!(
                            "{node} commits {}, but another replica committed an entry of term {} there",
                            entry.position(),
                            other.term
                        ));
                    }
                }
            }
            Observation::Applied { position, .. } | Observation::Loaded { last: position, .. } => {
                let known = committed.get(&position.index).map(|mark| mark.term);
                if let Some(term) = known.filter(|term| *term != position.term) {
                    return Err(format!(
                        "{node} applies {position}, but the entry of term {term} is committed there"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
