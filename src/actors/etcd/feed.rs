//! Polls the store for its changes, once for all watchers and waiting locks of the node.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{sleep, timeout};

use super::{Client, Gateway, lock};
use crate::logic::clerk::Action;
use crate::logic::etcd::status::Status;
use crate::logic::etcd::watch::{Batch, Recent};
use crate::logic::kv::op::{Changes, KvError, Op, OpResult, Range, Reply, Revision};
use crate::messages::client::{Answer, Consistency};

/// How long a poll waits. A revision that changes only reserved keys is noticed after this time, and Kubernetes waits
/// three seconds for progress.
const WAIT_MS: u32 = 1000;

/// The pause after a request has failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Feed {
    /// `None` while the feed is idle or starting.
    recent: Mutex<Option<Recent>>,
    subscribers: AtomicUsize,
    subscribed: Notify,
    advanced: Notify,
}

/// Keeps the feed running.
pub(super) struct Subscription<'a>(&'a Feed);

/// The result of a poll.
pub(super) enum Polled {
    Events {
        batch: Batch,
        upto: Revision,
    },
    /// The history begins at this revision, which is after the cursor.
    Compacted(Revision),
}

impl Feed {
    pub(super) fn subscribe(&self) -> Subscription<'_> {
        self.subscribers.fetch_add(1, Ordering::Relaxed);
        self.subscribed.notify_one();
        Subscription(self)
    }

    fn is_wanted(&self) -> bool {
        self.subscribers.load(Ordering::Relaxed) > 0
    }

    fn change(&self, change: impl FnOnce(&mut Option<Recent>)) {
        change(&mut lock(&self.recent));
        self.advanced.notify_waiters();
    }

    /// Gives the feed a moment to read the changes that a compaction is about to remove, which would cancel watchers
    /// that have kept up.
    pub(super) async fn wait_for(&self, revision: Revision) {
        if self.is_wanted() {
            let subscription = self.subscribe();
            let reached = subscription.wait_until(|recent| recent.upto() >= revision);
            let _ = timeout(Duration::from_millis(2 * u64::from(WAIT_MS)), reached).await;
        }
    }
}

impl Subscription<'_> {
    /// Looks at the recent events; `None` until the feed has started.
    pub(super) fn look<T>(&self, look: impl FnOnce(&Recent) -> Option<T>) -> Option<T> {
        lock(&self.0.recent).as_ref().and_then(look)
    }

    /// Returns a future that ends when the recent events have changed since this call.
    pub(super) fn advanced(&self) -> Notified<'_> {
        self.0.advanced.notified()
    }

    async fn wait_until(&self, mut holds: impl FnMut(&Recent) -> bool) {
        loop {
            let advanced = self.advanced();
            if self.look(|recent| Some(holds(recent))) == Some(true) {
                return;
            }
            advanced.await;
        }
    }

    /// Waits until keys of the range may have changed after a revision.
    pub(super) async fn wait_for_change(&self, range: &Range, after: Revision) {
        let mut cursor = Changes::of(range, after);
        self.wait_until(|recent| recent.may_have_changed(&mut cursor)).await;
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        self.0.subscribers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Gateway {
    /// Keeps the recent events up to date while they have subscribers, until the future is dropped.
    pub(crate) async fn run_feed(self: Arc<Self>) {
        let (feed, client) = (&self.feed, self.own());
        loop {
            feed.change(|recent| *recent = None);
            while !feed.is_wanted() {
                feed.subscribed.notified().await;
            }
            let Ok(mut after) = client.revision().await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            feed.change(|recent| *recent = Some(Recent::after(after)));
            while feed.is_wanted() {
                // Keys of other ports end the wait, too, so that the revision stays current.
                match client.poll(Changes { after, previous: true, ..Changes::default() }, WAIT_MS).await {
                    Ok(Polled::Events { upto, .. }) if upto == after => {}
                    Ok(Polled::Events { batch, upto }) => {
                        after = upto;
                        feed.change(|recent| recent.as_mut().expect("it was set above").push(batch));
                    }
                    Ok(Polled::Compacted(oldest)) => {
                        after = oldest - 1;
                        feed.change(|recent| *recent = Some(Recent::after(after)));
                    }
                    Err(_) => sleep(RETRY_DELAY).await,
                }
            }
        }
    }
}

impl Client<'_> {
    /// Reads the events of the next whole revisions.
    pub(super) async fn poll(self, mut cursor: Changes, wait_ms: u32) -> Result<Polled, Status> {
        let mut all = Vec::new();
        loop {
            let (op, consistency) = (Op::Changes(Box::new(cursor.clone())), Consistency::Linearizable);
            match self.call(Action::Read { op, consistency, wait_ms, node: None }).await? {
                Answer::Kv(Reply { result: OpResult::Changes { events, upto, skip }, .. }) => {
                    all.extend(events);
                    if skip == 0 {
                        return Ok(Polled::Events { batch: Batch::new(self.keys, all, upto), upto });
                    }
                    (cursor.after, cursor.skip) = (upto, skip);
                }
                Answer::Rejected(KvError::Compacted { oldest, .. }) => return Ok(Polled::Compacted(oldest)),
                _ => return Err(Status::UNEXPECTED),
            }
        }
    }
}
