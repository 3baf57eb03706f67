//! Reads that a node also serves without a majority, from what its replica has.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::{CallContext, REQUEST_TIMEOUT};
use crate::logic::etcd::status::Status;
use crate::logic::kv::op::{Op, Reply};
use crate::messages::call::Action;
use crate::messages::client::Consistency;
use crate::messages::shard::ObservePeer;

/// How long such a read waits for a leader. An ordinary election takes less.
const PATIENCE: Duration = Duration::from_secs(1);

impl CallContext<'_> {
    /// Executes a read that is linearizable while there is a leader, and may be stale otherwise.
    pub(super) async fn read_newest(self, op: Op) -> Result<Reply, Status> {
        match self.read_while_led(op.clone()).await {
            Some(outcome) => outcome,
            None => Box::pin(self.read_without_leader(op)).await,
        }
    }

    /// The leader may be unable to reach the replica, and still acknowledge the writes that this node forwards.
    async fn read_without_leader(self, op: Op) -> Result<Reply, Status> {
        let shown = self.gateway.revision.load(Ordering::Relaxed);
        let stale = self.read_stale(op.clone()).await;
        if stale.as_ref().is_ok_and(|reply| reply.revision < shown) && self.reaches_majority() {
            let read = Action::Read { op, consistency: Consistency::Linearizable, wait_ms: 0, node: None };
            if let Ok(reply) = self.execute(read).await {
                return Ok(reply);
            }
        }
        stale
    }

    /// Whether the links of this node reach enough replicas for one of them to lead.
    fn reaches_majority(self) -> bool {
        let router = &self.gateway.spec.router;
        let Some(map) = router.map() else { return false };
        let connected = router.connected();
        let others = map
            .replicas(self.keys.shard)
            .filter(|node| *node != router.me().node && connected.contains(node));
        others.count() > map.replicas(self.keys.shard).count() / 2
    }

    /// Executes a linearizable read. Returns `None` if this node has a replica, and that knows no leader.
    pub(super) async fn read_while_led(self, op: Op) -> Option<Result<Reply, Status>> {
        let peer = &self.gateway.spec.peer;
        if self.gateway.monitored.is_leaderless() && peer.is_up() {
            return None;
        }
        let mut read = pin!(self.read(op));
        loop {
            if let Ok(outcome) = timeout(PATIENCE, &mut read).await {
                return Some(outcome);
            }
            let replica = peer.ask(ObservePeer, REQUEST_TIMEOUT).await;
            if replica.is_ok_and(|replica| replica.status.leader.is_none()) {
                return None;
            }
        }
    }

    /// Reads what the replica of this node has.
    pub(super) async fn read_stale(self, op: Op) -> Result<Reply, Status> {
        let node = Some(self.gateway.spec.router.me().node);
        self.execute(Action::Read { op, consistency: Consistency::Stale, wait_ms: 0, node }).await
    }
}
