//! Reads that a node also serves without a majority, from what its replica has.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use super::CallContext;
use crate::logic::etcd::status::Status;
use crate::logic::kv::op::{Op, Reply};
use crate::logic::requests::lag::Contact;
use crate::messages::call::Action;
use crate::messages::client::Consistency;

/// How long such a read waits for a leader. An ordinary election takes less.
const PATIENCE: Duration = Duration::from_secs(1);

impl CallContext<'_> {
    /// Executes a read that is linearizable while there is a leader, and may be stale otherwise.
    pub(super) async fn read_newest(self, op: Op) -> Result<Reply, Status> {
        match self.read_while_led(op.clone()).await {
            Some(outcome) => outcome,
            None => Box::pin(self.read_stale(op)).await,
        }
    }

    /// Executes a linearizable read. Returns `None` if this node uses its replica, and reaches no leader.
    pub(super) async fn read_while_led(self, op: Op) -> Option<Result<Reply, Status>> {
        let gateway = self.gateway;
        if gateway.monitored.is_leaderless() && gateway.uses_replica() {
            return None;
        }
        let mut read = pin!(self.read(op));
        loop {
            if let Ok(outcome) = timeout(PATIENCE, &mut read).await {
                return Some(outcome);
            }
            if gateway.monitored.contact() != Contact::Answers && gateway.uses_replica() {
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
