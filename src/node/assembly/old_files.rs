//! Deletes the damaged files that a heal has set aside, when the node needs their space.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::shared::Shared;
use crate::actors::cluster::host_state::Presence;
use crate::logic::cluster::all_shards;
use crate::node::platform::environment::NodeFiles;

/// Short, because a new replica receives its data at once.
const REPLICA_POLL: Duration = Duration::from_millis(50);
const SPACE_POLL: Duration = Duration::from_secs(5);

/// Returns when no such files are left.
pub(super) async fn free_when_needed(shared: Arc<Shared>, files: Arc<dyn NodeFiles>) {
    if shared.router.integrity().heals == 0 {
        return;
    }
    // A leader adds the new replica only after it has committed the removal of the lost one. A majority of the other
    // nodes then has every entry that the lost replica has helped to commit.
    let is_missing = |shard| {
        shared.router.should_have_replica(shard) && shared.host_state.presence(shard) != Presence::Here
    };
    while all_shards(shared.config.cluster.shards).any(is_missing) {
        sleep(REPLICA_POLL).await;
    }
    loop {
        let node = shared.clone();
        let files = files.clone();
        if shared.disk_watch.ask(move || free_if_tight(&node, &*files)).await.unwrap_or(true) {
            return;
        }
        sleep(SPACE_POLL).await;
    }
}

/// Returns whether nothing is left to delete.
fn free_if_tight(shared: &Shared, files: &dyn NodeFiles) -> bool {
    let bytes = files.damaged_bytes();
    if bytes == 0 {
        return true;
    }
    // Until the replicas are refilled, the old files tell best how large they will be.
    let stored = shared.resident.load(Ordering::Relaxed).max(bytes);
    if shared.sizing.is_disk_tight(stored, shared.storage.wal.disk_bytes()) {
        match files.delete_damaged() {
            Ok(()) => tracing::info!(bytes, "deleted set-aside/damaged-* to make room"),
            Err(error) => {
                tracing::warn!(%error, "the disk needs the space of set-aside/damaged-*")
            }
        }
    }
    false
}
