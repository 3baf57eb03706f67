//! Reads at a follower in one round trip. With at most three voters, the leader and the follower that asks are a
//! majority, so the request takes the place of a round of heartbeats. No clock is involved.
//!
//! A read arrives at the follower F. Afterwards F states that its term is T. The leader L of term T then returns its
//! commit index, if it has committed an entry of T, and its latest membership M is committed and not joint.
//!
//! That index covers each write that was acknowledged before the read arrived, unless a leader of a later term had been
//! elected by then. Take the first such leader. It has all entries that L commits, so it has M and an entry of T.
//! Whatever follows these in its log is from L, so its membership was M. Hence it had the vote of L or of F, and that
//! voter had a term above T on its disk before the read arrived. But both have the term T after that.
//!
//! The argument needs a voter that remembers its votes. So the witness must have the birth that M names, and the node
//! uses none while its disk may have been rolled back.

use serde::{Deserialize, Serialize};

use super::replica::{Raft, State};
use crate::ids::{LogPosition, NodeId, Term};

/// The most voters of which two are a majority.
const MAX_VOTERS: usize = 3;

/// The statement of a follower that it has voted in no later term than this.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    pub node: NodeId,
    pub birth: LogPosition,
    pub term: Term,
}

impl Raft {
    /// Returns the statement for the reads that have arrived so far; `None` if it would not help the leader.
    #[doc(hidden)]
    pub fn witness(&self) -> Option<Witness> {
        let is_of_use = !self.has_stopped && self.is_majority_with(self.leader?);
        is_of_use.then_some(Witness {
            node: self.config.id,
            birth: self.config.birth,
            term: self.hard_state.term,
        })
    }

    /// Like [`Input::Read`](super::Input::Read), for a follower. Unless its statement proves the leadership, the read
    /// waits for a round of heartbeats.
    #[doc(hidden)]
    pub fn read_with_witness(&mut self, id: u64, witness: Witness) {
        let is_confirmed = self.is_confirmed_by(witness);
        match &mut self.state {
            State::Leader(leading) if is_confirmed => leading.reads.add_confirmed(id),
            _ => self.on_read(id, false),
        }
    }

    fn is_confirmed_by(&self, witness: Witness) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        (witness.term == self.hard_state.term || mutant!(IgnoresTermOfWitness))
            && self.log.commit() >= leading.first.max(self.history.current_index())
            && self.is_majority_with(witness.node)
            && self.history.current().birth(witness.node) == Some(witness.birth)
    }

    fn is_majority_with(&self, other: NodeId) -> bool {
        let membership = self.history.current();
        other != self.config.id
            && !membership.is_joint()
            && membership.voters.len() <= MAX_VOTERS
            && membership.voters.contains(&other)
            && membership.voters.contains(&self.config.id)
    }
}
