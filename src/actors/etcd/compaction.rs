//! Compacts the history of a port at regular intervals.

use std::sync::Arc;

use tokio::time::{Instant, sleep};

use super::Gateway;
use crate::logic::etcd::compaction::{Compactor, Retention};
use crate::logic::kv::op::Command;

impl Gateway {
    /// Runs until it is dropped.
    pub(crate) async fn compact_regularly(self: Arc<Self>, retention: Retention) {
        let mut compactor = Compactor::new(retention);
        let start = Instant::now();
        let me = self.spec.router.me().node;
        loop {
            sleep(compactor.step()).await;
            if !self.has_cluster() {
                continue;
            }
            let Some(shard) = self.local_status_with_store().await else { continue };
            let now = start.elapsed();
            let Some(below) = compactor.observe(now, shard.revision) else { continue };
            if shard.leader != Some(me) {
                continue;
            }
            match self.own().write(Command::Compact { below }).await {
                Ok(_) => {
                    tracing::debug!(revision = below, "compacted the history");
                    compactor.compacted(now, below);
                }
                Err(status) => {
                    tracing::warn!(reason = %status.message, "cannot compact the history; retrying")
                }
            }
        }
    }
}
