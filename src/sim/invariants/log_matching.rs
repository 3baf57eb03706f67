//! Log matching: if two logs have an entry with the same index and term, they are equal up to that entry.

use std::collections::BTreeMap;

use super::{Invariant, Step};
use crate::actors::shard::observer::Observation;
use crate::logic::ids::{Index, Term};
use crate::sim::shard_view::EntryMark;

/// See the module documentation. It is enough to compare each entry and the term before it: the rest follows by
/// induction.
#[derive(Default)]
pub struct LogMatching {
    known: BTreeMap<(Index, Term), Known>,
}

struct Known {
    digest: u64,
    term_before: Option<Term>,
}

impl Invariant for LogMatching {
    fn replica(&mut self, step: &Step<'_>) -> Result<(), String> {
        let Observation::Output { output, .. } = step.seen else { return Ok(()) };
        let log = &step.shard_view.replicas[&step.node].log;
        for entry in output.persist.iter().flat_map(|persist| &persist.entries) {
            let index = entry.index;
            let mark = EntryMark::of(entry);
            let term_before = log.term_at(index - 1);
            let fresh = Known { digest: mark.digest, term_before };
            let known = self.known.entry((index, mark.term)).or_insert(fresh);
            if known.digest != mark.digest {
                return Err(format!(
                    "{} appends an entry {index}@{} that differs from that of another replica",
                    step.node, mark.term
                ));
            }
            let Some(here) = term_before else { continue };
            let there = *known.term_before.get_or_insert(here);
            if there != here {
                return Err(format!(
                    "{} has {index}@{} after term {here}, but another replica has it after term {there}",
                    step.node, mark.term
                ));
            }
        }
        Ok(())
    }
}
