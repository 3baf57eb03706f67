//! Polls one shard for a watch, on the thread of the clerk.
//!
//! Polling continues while the program does not read, until a reply with events is pending. Otherwise the changes of
//! other keys would push the cursor of a busy program out of the history.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{RETRY_DELAY, Seat, may_pass};
use crate::client::Consistency;
use crate::client::kv::reply_in;
use crate::client::runtime::unavailable;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Changes, Op, OpResult, Reply, Revision};
use crate::net::wait::wait_until;

/// How long a watch waits for the leader to name its revision. A stale watch must go on without a leader.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The polls of one shard. Dropping it ends them.
pub(super) struct Follower {
    pub(super) shard: ShardId,
    mailbox: Arc<Mailbox>,
    /// Closes when the polling task has ended. Dropping this receiver stops the task.
    task: oneshot::Receiver<()>,
}

#[derive(Default)]
struct Mailbox {
    /// The newest outcome that the watch has not taken yet. Only a reply without events is ever overwritten.
    outcome: Mutex<Option<Result<Reply, ClerkError>>>,
    filled: Notify,
    emptied: Notify,
}

impl Follower {
    /// Starts polling. `future` is the position of a cursor that the shard may not have reached yet.
    pub(super) fn start(
        seat: Arc<Seat>,
        changes: Changes,
        wait: Duration,
        future: Option<Revision>,
    ) -> Follower {
        let (mut running, task) = oneshot::channel();
        let follower = Follower { shard: seat.shard, mailbox: Arc::default(), task };
        let mailbox = follower.mailbox.clone();
        let runtime = seat.client.runtime.clone();
        // If the thread has ended, the channel closes.
        let _ = runtime.run(async move {
            tokio::select! {
                biased;
                () = running.closed() => {}
                () = follow(&seat, changes, wait, future, &mailbox) => {}
            }
        });
        follower
    }

    /// Waits for the next outcome, which is the last one if it is an error.
    pub(super) async fn next(mut self) -> (Follower, Result<Reply, ClerkError>) {
        let mailbox = &self.mailbox;
        let take = || mailbox.outcome.lock().take();
        let outcome = tokio::select! {
            biased;
            outcome = wait_until(&mailbox.filled, take) => outcome,
            _ = &mut self.task => take().unwrap_or_else(|| Err(unavailable("the client's thread has ended"))),
        };
        mailbox.emptied.notify_waiters();
        (self, outcome)
    }
}

async fn follow(
    seat: &Seat,
    mut changes: Changes,
    wait: Duration,
    future: Option<Revision>,
    mailbox: &Mailbox,
) {
    loop {
        let outcome = poll(seat, &changes, wait, future.is_none_or(|future| changes.after > future)).await;
        let next = match &outcome {
            Ok(Reply { result: OpResult::Changes { events, upto, skip }, .. }) => {
                let must_be_read = !events.is_empty() || *skip > 0 || changes.skip > 0;
                Some((*upto, *skip, must_be_read))
            }
            _ => None,
        };
        *mailbox.outcome.lock() = Some(outcome);
        mailbox.filled.notify_waiters();
        let Some((after, skip, must_be_read)) = next else { return };
        if must_be_read {
            wait_until(&mailbox.emptied, || mailbox.outcome.lock().is_none().then_some(())).await;
        }
        changes = Changes { after, skip, ..changes };
    }
}

/// Retries a poll until it gets an answer or a permanent error. `was_reached` says whether the shard is known to have
/// reached the poll's revision before.
async fn poll(
    seat: &Seat,
    changes: &Changes,
    wait: Duration,
    was_reached: bool,
) -> Result<Reply, ClerkError> {
    // A poll that resumes in the middle of a revision returns at once, even from a replica that lacks that revision.
    let is_ahead = |reply: &Reply| changes.skip > 0 && reply.revision <= changes.after;
    loop {
        let op = Op::Changes(Box::new(changes.clone()));
        let read = seat.client.read_action(op, wait.as_millis() as u32);
        let outcome = seat.call(read, wait).await.and_then(reply_in);
        seat.await_certainty().await;
        match outcome {
            Err(error) if may_pass(&error) => tokio::time::sleep(RETRY_DELAY).await,
            Ok(_) if seat.is_replaced() => return Err(ClerkError::HistoryReplaced),
            Ok(reply)
                if was_reached && reply.revision < changes.after && has_gone_back(seat, changes).await =>
            {
                return Err(ClerkError::HistoryReplaced);
            }
            Ok(reply) if is_ahead(&reply) => tokio::time::sleep(RETRY_DELAY).await,
            outcome => return outcome,
        }
    }
}

/// Whether the shard as a whole is behind the position of a poll, and not only the replica that has answered.
async fn has_gone_back(seat: &Seat, changes: &Changes) -> bool {
    let leader = seat.client.with_consistency(Consistency::Linearizable).with_deadline(CHECK_TIMEOUT);
    let none = Op::Changes(Box::new(Changes { after: Revision::MAX, skip: 0, ..changes.clone() }));
    seat.has_gap() && leader.read(none).await.is_ok_and(|reply| reply.revision < changes.after)
}
