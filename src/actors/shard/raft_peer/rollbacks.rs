//! Guards a replica against the divergent histories that can arise when disks are restored to an earlier state (a
//! *rollback*). The rules are in `logic::divergence`.

use std::time::Duration;

use super::RaftPeer;
use crate::logic::divergence::is_destructive;
use crate::logic::raft::message::Envelope;

/// If a shard has had no leader for this duration, the machines of its other replicas may have been restored meanwhile.
const LONG_OUTAGE: Duration = Duration::from_secs(10);

impl RaftPeer {
    /// Whether this message may be passed to the core.
    pub(super) fn admits(&mut self, envelope: &Envelope) -> bool {
        if self.has_withdrawn {
            return false;
        }
        // Only one history has entries of this term. This covers nearly all messages.
        if envelope.term == self.core.commit_term() && !is_destructive(envelope, self.core.birth()) {
            return true;
        }
        self.replica.context().trust.admits(&self.core.summarize(), envelope)
    }

    /// Publishes the summary of the log, which is sent to the other nodes if it has changed.
    pub(super) fn publish_log(&mut self) {
        self.published = self.core.summary_version();
        self.replica.context().trust.publish_log(self.replica.shard, Some(self.core.summarize()));
    }

    /// Publishes the log summary, and withdraws the replica if it is outdated. Runs after each batch, before the
    /// batch's messages are sent.
    pub(super) fn guard_history(&mut self) {
        if self.published != self.core.summary_version() {
            self.publish_log();
        }
        if !self.has_withdrawn && self.replica.context().trust.is_outdated(self.replica.shard) {
            self.has_withdrawn = true;
            self.core.withdraw();
            self.publish_log();
        }
        if self.core.leader().is_some() && self.core.commit_term() == self.core.term() {
            self.led_at = Some(self.last_tick);
        }
        // The next terms may already have been used before a rollback. Skip them, because Raft assumes that entries
        // with the same index and term are identical.
        self.core.skip_terms(self.may_follow_rollback());
    }

    /// Whether a leader must not serve clients yet.
    ///
    /// After a rollback, a disk that stores a write must also record the first entry of the new history as committed.
    /// Otherwise a node with a newer volume and a higher term could replace the write unnoticed.
    pub(super) fn must_delay_leading(&self) -> bool {
        self.has_withdrawn || self.may_follow_rollback()
    }

    fn may_follow_rollback(&self) -> bool {
        self.led_at.is_none_or(|at| self.core.term() > 0 && self.last_tick.saturating_sub(at) >= LONG_OUTAGE)
    }
}
