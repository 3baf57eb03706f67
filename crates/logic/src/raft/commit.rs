//! How followers learn the commit index before the next heartbeat, which matters if they serve reads and watches.

use std::time::Duration;

use super::replica::{Raft, State};
use crate::ids::LogPosition;

impl Raft {
    /// Notes that the leader of `position.term` has committed this entry, as its answer to a read index request says
    /// (dissertation, section 6.4). The answer may overtake the entry, which is then committed when it arrives.
    #[doc(hidden)]
    pub fn learn_commit(&mut self, position: LogPosition) {
        // Of several entries that have not arrived, the first is enough: later appends carry the commit index, or are
        // followed by a heartbeat.
        if self.learned_commit.index <= self.log.commit() || self.log.position(position.index).is_some() {
            self.learned_commit = position;
            self.commit_learned();
        }
    }

    /// Commits the learned entry if the log has it. All entries before it then match, too (paper, section 5.3).
    pub(super) fn commit_learned(&mut self) {
        let LogPosition { index, term } = self.learned_commit;
        if index <= self.log.commit() || matches!(self.state, State::Leader(_)) {
            return;
        }
        if self.log.term_at(index).is_some_and(|found| found == term || mutant!(CommitsLearnedIndexOnly)) {
            self.log.commit_to(index);
        }
    }

    /// Makes a leader send a new commit index after this delay, unless an append has carried it by then, and at once
    /// while proposals are much further apart. It also omits the heartbeats that appends have made needless.
    #[doc(hidden)]
    pub fn announce_commits(&mut self, delay: Duration) {
        self.announce_delay = Some(delay);
    }
}
