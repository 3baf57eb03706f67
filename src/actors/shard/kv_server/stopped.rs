//! Refuses requests to a store that is read-only or was replaced by another cluster. The store would refuse them too,
//! but clients retry a refused write, and each attempt would take space in the log.

use super::KvServer;
use crate::logic::kv::op::{Command, Op};
use crate::messages::client::ServerError;
use crate::messages::shard::Applied;

impl KvServer {
    /// Checks that the store's mode allows a command, as far as the server can tell without asking the store.
    pub(super) fn check_writable(&self, command: &Command) -> Result<(), ServerError> {
        // A new leader may not have applied the entry that ends the mode.
        if !self.stats.is_read_only || self.applied_term != self.leadership.term {
            return Ok(());
        }
        // Only the store knows which leases are sessions, so let those commands through. They are tiny.
        let mode = self.replica.context().modes.store_mode(self.replica.shard);
        mode.check(command, |_| true).map_err(ServerError::of_store)
    }

    /// Checks that a poll can still get changes. Without this check, a poll would wait at a replaced store, because
    /// waiting polls do not consult the store.
    pub(super) fn check_watchable(&self, op: &Op) -> Result<(), ServerError> {
        if self.stats.is_read_only
            && matches!(op, Op::Changes(_))
            && !op.passes_load()
            && let Some(successor) = self.replica.context().modes.successor(self.replica.shard)
        {
            return Err(ServerError::of_store(successor.refusal()));
        }
        Ok(())
    }

    /// Records the applied term. If the store was replaced, ends the waiting polls, so that their clients poll again
    /// and get the error.
    pub(super) fn note_mode(&mut self, applied: &Applied) {
        self.applied_term = applied.upto.term;
        if applied.stats.is_read_only && self.replica.context().modes.successor(self.replica.shard).is_some()
        {
            self.end_polls();
        }
    }
}
