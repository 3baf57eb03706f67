//! A node votes for at most one candidate in a term.

use std::collections::BTreeMap;

use super::{Invariant, Step};
use crate::actors::shard::observer::Observation;
use crate::logic::ids::{LogPosition, NodeId, Term};
use crate::logic::raft::message::Message;

/// See the module documentation. Only sent votes are checked: others have no effect.
#[derive(Default)]
pub struct OneVote {
    /// The key includes the birth, because a replica that was removed and added again may vote again.
    votes: BTreeMap<(NodeId, LogPosition, Term), NodeId>,
}

impl Invariant for OneVote {
    fn replica(&mut self, step: &Step<'_>) -> Result<(), String> {
        let Observation::Output { output, .. } = step.seen else { return Ok(()) };
        for envelope in &output.send {
            let candidate = match envelope.body {
                Message::VoteReply { pre: false, granted: true } => envelope.to,
                Message::RequestVote { pre: false, .. } => envelope.from,
                _ => continue,
            };
            let voter = step.node;
            let term = envelope.term;
            let first = *self.votes.entry((voter, envelope.births.from, term)).or_insert(candidate);
            if first != candidate {
                return Err(format!("{voter} votes for both {first} and {candidate} in term {term}"));
            }
        }
        Ok(())
    }
}
