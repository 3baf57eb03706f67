//! Leader completeness: a leader has all entries that were committed in earlier terms.

use super::{Invariant, Step};
use crate::actors::shard::observer::Observation;
use crate::logic::raft::Role;

/// See the module documentation. By log matching, it is enough to check the last committed entry.
pub struct LeaderCompleteness;

impl Invariant for LeaderCompleteness {
    fn replica(&mut self, step: &Step<'_>) -> Result<(), String> {
        let Observation::Output { output, .. } = step.seen else { return Ok(()) };
        let Some(change) = output.role.filter(|change| change.role == Role::Leader) else { return Ok(()) };
        let Some((index, mark)) = step.shard_view.committed.last_key_value() else { return Ok(()) };
        let log = &step.shard_view.replicas[&step.node].log;
        if mark.term < change.term && !log.holds(*index, mark.term) {
            return Err(format!(
                "{} leads in term {}, but lacks the committed entry {index}@{}",
                step.node, change.term, mark.term
            ));
        }
        Ok(())
    }
}
