//! Switches the reads and watches of a port between the local replica and the leader. The monitor decides when.
//!
//! A watcher does not lose events to a compaction while it switches, because replicas keep compacted changes for a few
//! seconds.

use super::Gateway;
use crate::actors::shard::watching::WatchMessage;

/// What serves the reads and watches of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The replica on this node.
    Replica,
    /// The leader.
    Leader,
}

impl Gateway {
    /// Whether this node acts like one without a replica, even if it has one.
    pub(super) fn bypasses_replica(&self) -> bool {
        self.monitored.source() == Source::Leader
    }

    /// Whether this node has a replica, and serves its clients from it.
    pub(super) fn uses_replica(&self) -> bool {
        self.spec.peer.is_up() && !self.bypasses_replica()
    }

    /// Sends all later reads to `source`, and moves the watchers there.
    pub(super) fn use_source(&self, source: Source) {
        if self.monitored.source() == source {
            return;
        }
        let spec = &self.spec;
        let old = if source == Source::Replica { &spec.mirror } else { &spec.watches };
        self.monitored.set_source(source);
        // If the watch server has ended, so have its subscriptions.
        let _ = old.tell(WatchMessage::Dismiss);
        let shard = spec.keys.shard;
        spec.router.context.modes.count_source_change(shard);
        if source == Source::Replica {
            tracing::info!(%shard, "the etcd port uses the replica of this node");
        } else if spec.peer.is_up() {
            tracing::info!(%shard, "the replica of this node is behind; the etcd port uses the leader");
        }
    }
}
