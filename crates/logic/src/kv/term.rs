//! The number that the etcd port reports as the term.
//!
//! Clients such as Patroni reject a member whose term is lower than a term that they have already seen. The Raft term
//! cannot guarantee that it never falls, because disks restored from a backup forget its random jumps. So each leader
//! writes its wall clock into the log, and the reported number is derived from that. Only the etcd port reads the
//! number, so a wrong clock affects neither elections nor which data survives.

use serde::{Deserialize, Serialize};

use crate::ids::Term;

/// etcd's clients in some languages read the term as a signed number.
const HIGHEST: u64 = i64::MAX as u64;

/// The reported number of a term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberedTerm {
    /// Raft's term; 0 if no term has a number.
    pub term: Term,
    /// The number that is reported for `term`.
    pub number: u64,
}

impl NumberedTerm {
    /// Returns the state after the leader of `term` has written its clock. The number exceeds the previous number
    /// whatever the clock says. It is also at least the Raft term, which earlier releases reported.
    pub fn next(self, term: Term, unix_ms: u64) -> NumberedTerm {
        if term == self.term {
            return self;
        }
        NumberedTerm { term, number: (self.number.saturating_add(1)).max(unix_ms).max(term).min(HIGHEST) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_rises_once_in_each_term_with_any_clock() {
        let first = NumberedTerm::default().next(2, 5000);
        assert_eq!(first.number, 5000);
        assert_eq!(first.next(2, 6000), first);
        assert_eq!(first.next(3, 0).number, 5001);
        assert_eq!(first.next(9000, 6000).number, 9000);
        assert_eq!(first.next(3, u64::MAX).next(4, 0).number, HIGHEST);
    }
}
