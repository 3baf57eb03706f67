//! Reads of one key from the local replica. They take the [shortcut](crate::net::server::shortcut), and fall back to a
//! clerk only if the replica cannot answer or is slow.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{CallContext, REQUEST_TIMEOUT};
use crate::logic::clerk_error::ClerkError;
use crate::logic::etcd::status::Status;
use crate::logic::kv::op::Op;
use crate::logic::kv::scans::is_long;
use crate::messages::call::{Action, Outcome};
use crate::messages::client::{Answer, Consistency, ServerError};
use crate::net::server::shortcut::Pending;

/// How long a read waits for the replica before it also asks the leader. This equals a clerk's timeout for one attempt.
const PATIENCE: Duration = Duration::from_secs(1);

impl CallContext<'_> {
    /// Sends `action` through the shortcut if it is a short read from the local replica. Otherwise returns `None`.
    pub(super) fn begin_short_read(self, action: &Action) -> Option<Pending> {
        let spec = &self.gateway.spec;
        let Action::Read { op, consistency, wait_ms: 0, node: Some(node) } = action else { return None };
        // Long reads must go through the clerk, where they take turns.
        let is_short = matches!(op, Op::Get { .. } | Op::Select(_)) && !is_long(op);
        if !is_short || *node != spec.router.me().node {
            return None;
        }
        self.verify().ok()?;
        spec.shortcut.read(self.keys.shard, op.clone(), *consistency, self.principal, self.account)
    }

    pub(super) async fn finish_short_read(
        self,
        mut pending: Pending,
        action: Action,
    ) -> Result<Outcome, Status> {
        let began = Instant::now();
        let Ok(result) = timeout_at(began + PATIENCE, &mut pending).await else {
            return Box::pin(self.race_with_leader(pending, action)).await;
        };
        // A read that was lost is retried like one that was cancelled.
        let result = result.unwrap_or(Err(ServerError::Cancelled));
        let retry = retry_after(&result, action);
        match final_outcome(result) {
            Some(outcome) => Ok(outcome),
            None => {
                Box::pin(self.send_to_clerk(retry, REQUEST_TIMEOUT.saturating_sub(began.elapsed()))).await
            }
        }
    }

    /// Also asks the leader, and returns whichever answer comes first: the leader's or the replica's.
    async fn race_with_leader(self, pending: Pending, action: Action) -> Result<Outcome, Status> {
        let mut other = pin!(self.send_to_clerk(for_leader(action), REQUEST_TIMEOUT - PATIENCE));
        tokio::select! {
            biased;
            Some(outcome) = async { final_outcome(pending.await.ok()?) } => Ok(outcome),
            outcome = &mut other => outcome,
        }
    }
}

/// Turns a read that any replica may answer into one for the leader. A stale read stays with its node.
fn for_leader(mut action: Action) -> Action {
    if let Action::Read { consistency: consistency @ Consistency::Replica, node, .. } = &mut action {
        *consistency = Consistency::Linearizable;
        *node = None;
    }
    action
}

/// Returns the read that a clerk would send next. Only a busy replica is asked again: a replica whose leader is silent
/// would wait for that leader a second time.
fn retry_after(result: &Result<Answer, ServerError>, action: Action) -> Action {
    if matches!(result, Ok(_) | Err(ServerError::Busy { .. })) { action } else { for_leader(action) }
}

/// Converts a result as a clerk would. Returns `None` if a clerk would retry.
fn final_outcome(result: Result<Answer, ServerError>) -> Option<Outcome> {
    match result {
        Ok(answer) => Some(Ok(answer)),
        Err(ServerError::Refused(error)) => Some(Ok(Answer::Rejected(error))),
        Err(ServerError::Invalid(text)) => Some(Err(ClerkError::Invalid(text))),
        Err(ServerError::PermissionDenied(text)) => Some(Err(ClerkError::PermissionDenied(text))),
        Err(
            ServerError::NotLeader { .. }
            | ServerError::Busy { .. }
            | ServerError::Unknown
            | ServerError::NoSuchShard
            | ServerError::Cancelled,
        ) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::ids::NodeId;

    #[test]
    fn a_read_that_the_replica_cannot_confirm_goes_to_the_leader() {
        let here = Some(NodeId(1));
        let retry = |consistency, error| {
            let read =
                Action::Read { op: Op::Get { key: "key".into() }, consistency, wait_ms: 0, node: here };
            let Action::Read { consistency, node, .. } = retry_after(&Err(error), read) else {
                unreachable!()
            };
            (consistency, node)
        };
        let not_leader = || ServerError::NotLeader { leader: Some(NodeId(2)) };
        assert_eq!(retry(Consistency::Replica, not_leader()), (Consistency::Linearizable, None));
        assert_eq!(retry(Consistency::Replica, ServerError::busy("requests")), (Consistency::Replica, here));
        assert_eq!(retry(Consistency::Stale, not_leader()), (Consistency::Stale, here));
    }
}
