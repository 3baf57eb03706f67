//! Reads that a node serves from its own replica when it cannot reach a majority. They fail if the replica is behind a
//! revision that the port has already returned.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use super::{CallContext, Gateway};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::kv::op::{Op, Reply, Revision};
use crate::messages::call::Action;
use crate::messages::client::Consistency;

/// How long such a read waits for a leader. An ordinary election takes less.
const PATIENCE: Duration = Duration::from_secs(1);

const TOO_OLD: Status = Status::fixed(
    Code::Unavailable,
    "this member reaches no leader, and its replica may be out of date; use another member, or \
     read what the replica has with `quorate get --consistency stale`",
);

impl Gateway {
    /// Whether the port may return data at `revision`: it must not be older than `least`, the highest revision returned
    /// before the read began, nor precede the term that the header reports.
    pub(super) fn may_return(&self, revision: Revision, least: Option<Revision>) -> bool {
        least.is_some_and(|least| revision >= least.max(self.term.since()))
    }
}

impl CallContext<'_> {
    /// Executes a read that is linearizable while there is a leader, and may be stale otherwise.
    pub(super) async fn read_newest(self, op: Op) -> Result<Reply, Status> {
        match self.read_while_led(op.clone()).await {
            Some(outcome) => outcome,
            None => Box::pin(self.read_without_leader(op)).await,
        }
    }

    async fn read_without_leader(self, op: Op) -> Result<Reply, Status> {
        let least = self.gateway.returned.least();
        // Check the revision for errors, too: a lagging replica might reject an already returned revision as a future
        // one.
        let outcome = self.read_stale(op).await;
        let revision = match &outcome {
            Ok(reply) => reply.revision,
            Err(_) if let Some(revision) = self.local_revision().await => revision,
            Err(_) => return outcome,
        };
        if self.gateway.may_return(revision, least) { outcome } else { Err(TOO_OLD) }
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
            if !gateway.monitored.contact.is_in_touch() && gateway.uses_replica() {
                return None;
            }
        }
    }

    /// Reads from the local replica, however stale it is.
    pub(super) async fn read_stale(self, op: Op) -> Result<Reply, Status> {
        let node = Some(self.gateway.spec.router.me().node);
        self.execute(Action::Read { op, consistency: Consistency::Stale, wait_ms: 0, node }).await
    }
}
