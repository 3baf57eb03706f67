//! Moves the reads and watches of a port between the replica of its node and the leader. The monitor says when.

use std::sync::Arc;
use std::time::Duration;

use actix_supervision::Port;
use tokio::time::{sleep, timeout};

use super::Gateway;
use super::subscriber::Subscriber;
use crate::actors::shard::watching::WatchMessage;
use crate::logic::kv::op::Revision;
use crate::logic::requests::lag::Source;

/// The longest time for which watchers stay with a watch server that is on its way to where the other one begins.
const OVERLAP: Duration = Duration::from_secs(3);

/// A watch server that gains no revision in this time, or does not answer, is not on its way.
const STEP: Duration = Duration::from_millis(250);

impl Gateway {
    /// Whether this node acts like one without a replica, even if it has one.
    pub(super) fn bypasses_replica(&self) -> bool {
        self.monitored.source() == Source::Leader
    }

    /// Whether this node has a replica, and serves its clients from it.
    pub(super) fn uses_replica(&self) -> bool {
        self.spec.peer.is_up() && !self.bypasses_replica()
    }

    /// Returns the revision that watchers of the replica would see, if there is one that answers.
    pub(super) async fn revision_of_replica(&self) -> Option<Revision> {
        timeout(STEP, Subscriber::open(&self.spec.watches).revision()).await.ok()?
    }

    /// Sends all later reads to a source, and has the watchers continue there. Cancel-safe.
    pub(super) async fn use_source(self: Arc<Self>, source: Source) {
        if self.monitored.source() == source {
            return;
        }
        let spec = &self.spec;
        let (old, new) = match source {
            Source::Replica => (&spec.mirror, &spec.watches),
            Source::Leader => (&spec.watches, &spec.mirror),
        };
        let _ = timeout(OVERLAP, overlap(old, new)).await;
        self.monitored.set_source(source);
        // If the watch server has ended, so have its subscriptions.
        let _ = old.tell(WatchMessage::Dismiss);
        let shard = spec.keys.shard;
        spec.router.modes.count_source_change(shard);
        if source == Source::Replica {
            tracing::info!(%shard, "the etcd port uses the replica of this node");
        } else if spec.peer.is_up() {
            tracing::info!(%shard, "the replica of this node is behind; the etcd port uses the leader");
        }
    }
}

/// Has the new watch server follow the store, and waits until the old one has come as far. Otherwise a compaction could
/// remove the changes between the two before the watchers have read them.
async fn overlap(old: &Port<WatchMessage>, new: &Port<WatchMessage>) -> Option<()> {
    let mut at_old = Subscriber::open(old);
    let mut reached = timeout(STEP, at_old.revision()).await.ok()??;
    let mut at_new = Subscriber::open(new);
    let start = at_new.revision().await?;
    loop {
        // Even a server that has reached the start needs a moment to deliver the changes before it.
        sleep(STEP).await;
        let before = std::mem::replace(&mut reached, at_old.revision().await?);
        if before >= start || before == reached {
            return Some(());
        }
    }
}
