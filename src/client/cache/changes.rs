//! Following the updates of a cache, as a stream or with a callback.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt, unfold};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Cache;
use super::copy::{Backlog, Shared};
use crate::client::Cursor;
use crate::client::runtime::unavailable;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::Event;
use crate::net::wait::wait_until;

impl Cache {
    /// Returns the updates of the copy, in order. The first update contains all keys.
    ///
    /// Dropping the last clone of the cache ends a stream that has already been read. A stream that has not been read
    /// yet keeps the copy alive instead, so `client.cache(prefix).await?.changes()` works. To move the stream to
    /// another task without keeping the cache, call [`into_changes`](Self::into_changes).
    pub fn changes(&self) -> CacheChanges {
        self.follow(Hold::UntilRead(self.owner.stop.clone()))
    }

    /// Like [`changes`](Self::changes), but the stream keeps the copy current for as long as the stream exists.
    pub fn into_changes(self) -> CacheChanges {
        self.follow(Hold::Always { _stop: self.owner.stop.clone() })
    }

    /// Like [`changes`](Self::changes), but dropping the cache always ends the stream.
    #[doc(hidden)]
    pub fn weak_changes(&self) -> CacheChanges {
        self.follow(Hold::Never)
    }

    fn follow(&self, hold: Hold) -> CacheChanges {
        let backlog = self.shared.copy.write().subscribe();
        let reader = Reader { shared: self.shared.clone(), backlog, hold };
        let updates = unfold(reader, |mut reader| async move { Some((reader.next().await?, reader)) });
        CacheChanges { prefix: self.shared.range.start.clone(), updates: Box::pin(updates.fuse()) }
    }

    /// Calls a function with each of the [`changes`](Self::changes), until the cache is dropped. To end the calls
    /// sooner, use [`subscribe`](Self::subscribe). A panic ends only that call.
    ///
    /// The function gets a thread of its own, which it may block, as with `blocking_send`. If the client is
    /// [local](crate::Client::local), the function runs on the thread of the client, and must not block.
    ///
    /// # Errors
    /// [`Unavailable`](ClerkError::Unavailable) if the thread cannot be started.
    pub fn on_change(&self, callback: impl FnMut(CacheUpdate) + Send + 'static) -> Result<(), ClerkError> {
        self.call_with(self.weak_changes(), callback)
    }

    /// Like [`on_change`](Self::on_change), but the calls end when the returned subscription is dropped. An actor can
    /// keep the subscription in a field, so that the calls end with the actor. The subscription also keeps the copy
    /// current.
    ///
    /// # Errors
    /// As for [`on_change`](Self::on_change).
    pub fn subscribe(
        &self,
        callback: impl FnMut(CacheUpdate) + Send + 'static,
    ) -> Result<CacheSubscription, ClerkError> {
        let (stop, stopped) = oneshot::channel();
        self.call_with(self.weak_changes().take_until(stopped), callback)?;
        Ok(CacheSubscription { _stop: stop, _cache: self.clone() })
    }

    fn call_with(
        &self,
        updates: impl Stream<Item = CacheUpdate> + Unpin + Send + 'static,
        mut callback: impl FnMut(CacheUpdate) + Send + 'static,
    ) -> Result<(), ClerkError> {
        let runtime = self.runtime.upgrade().ok_or_else(|| unavailable("the client was closed"))?;
        runtime.call_beside("quorate-cache", updates, move |update| {
            if catch_unwind(AssertUnwindSafe(|| callback(update))).is_err() {
                tracing::error!(target: "quorate::client", "the callback of a cache has panicked");
            }
        })
    }
}

/// A callback's subscription to the updates of a [`Cache`]; see [`Cache::subscribe`]. Dropping the subscription ends
/// the calls and their thread, without waiting for a call in progress.
#[derive(Debug)]
#[must_use = "dropping a subscription ends its calls"]
#[non_exhaustive]
pub struct CacheSubscription {
    _stop: oneshot::Sender<()>,
    _cache: Cache,
}

/// Changes that a [`Cache`] has already applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheUpdate {
    /// The changes, each with the previous record: either whole revisions of one shard, or the differences that a new
    /// listing has found. If `is_reset` is true, the events are all existing keys instead.
    pub events: Vec<Event>,
    /// The position after these events.
    pub cursor: Cursor,
    /// Whether the events are all keys that exist, so that every other key must be forgotten.
    pub is_reset: bool,
}

/// The updates of a [`Cache`]. A reader that falls behind by 16 MiB gets all keys again instead of what it has missed.
#[must_use = "the updates must be read"]
#[non_exhaustive]
pub struct CacheChanges {
    prefix: Bytes,
    updates: Pin<Box<dyn Stream<Item = CacheUpdate> + Send + Sync>>,
}

impl CacheChanges {
    /// Returns the next update, or `None` after the [end of the cache](Cache::changes). Dropping the future loses
    /// nothing.
    pub async fn next(&mut self) -> Option<CacheUpdate> {
        self.updates.next().await
    }
}

impl Stream for CacheChanges {
    type Item = CacheUpdate;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<CacheUpdate>> {
        self.updates.poll_next_unpin(context)
    }
}

impl fmt::Debug for CacheChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheChanges").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

/// Whether a stream keeps the follower running after the cache is dropped.
enum Hold {
    Never,
    /// Only if the cache is dropped before the first read. Programs drop a cache to end the streams that they read.
    UntilRead(Arc<oneshot::Sender<()>>),
    Always {
        _stop: Arc<oneshot::Sender<()>>,
    },
}

struct Reader {
    shared: Arc<Shared>,
    backlog: Arc<Mutex<Backlog>>,
    hold: Hold,
}

impl Reader {
    async fn next(&mut self) -> Option<CacheUpdate> {
        let is_dropped = || self.shared.is_dropped.load(Ordering::SeqCst);
        if let Hold::UntilRead(stop) = &self.hold {
            self.hold = if is_dropped() { Hold::Always { _stop: stop.clone() } } else { Hold::Never };
        }
        let next = || {
            let copy = self.shared.copy.read();
            let has_ended = copy.has_ended || (is_dropped() && matches!(self.hold, Hold::Never));
            if has_ended { Some(None) } else { self.backlog.lock().take(&copy).map(Some) }
        };
        wait_until(&self.shared.changed, next).await
    }
}
