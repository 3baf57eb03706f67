//! A call's subscription to the changes of the shard.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix_supervision::Port;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;

use super::{CallContext, Gateway};
use crate::actors::shard::watching::{Delivery, Inbox, Origin, Subscribe, WatchMessage};
use crate::logic::kv::op::{Changes, Range, Revision};
use crate::net::etcd::Responses;

/// How long a call waits for the replica of this node to start or restart before it uses another node.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum size of a watcher's dropped events that are merged, and later read again in one request.
const JOINED_BYTES: usize = 512 << 10;

/// The next subscriber ID. It is global, because a watch server outlives the gateway.
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// The connection to a watch server. Its watchers end when it is dropped.
pub(super) struct Subscriber {
    id: u64,
    server: Port<WatchMessage>,
    /// Closes when the watch server ends.
    deliveries: UnboundedReceiver<Delivery>,
    /// Deliveries that `drop_events` took from the channel and stripped of their events. They precede `deliveries`.
    earlier: VecDeque<Delivery>,
}

impl Gateway {
    /// Subscribes at the replica of this node, or at the mirror if that replica is missing or stuck. Watchers that
    /// move from another watch server name the revision that they have `reached`.
    pub(super) async fn subscribe(&self, reached: Option<Revision>) -> Subscriber {
        let spec = &self.spec;
        let expects_replica = spec.router.should_vote(spec.keys.shard, spec.router.me().node);
        if expects_replica && !spec.watches.is_up() && !self.bypasses_replica() {
            let _ = timeout(START_TIMEOUT, spec.watches.up()).await;
        }
        loop {
            let bypasses = self.bypasses_replica();
            // A replica that was removed from the map is still usable: it follows the log until it is deleted, which
            // ends its subscriptions.
            let server = if spec.watches.is_up() && !bypasses { &spec.watches } else { &spec.mirror };
            server.up().await;
            let subscriber = Subscriber::open(server, reached);
            // If the source has changed meanwhile, retry: the server may have dismissed its subscribers just before
            // this one arrived.
            if self.bypasses_replica() == bypasses {
                return subscriber;
            }
        }
    }
}

impl Subscriber {
    fn open(server: &Port<WatchMessage>, reached: Option<Revision>) -> Subscriber {
        let (sender, deliveries) = unbounded_channel();
        let subscriber = Subscriber {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            server: server.clone(),
            deliveries,
            earlier: VecDeque::new(),
        };
        subscriber.tell(Subscribe::Open(Inbox { deliveries: sender, unread: Default::default() }, reached));
        subscriber
    }

    /// Returns the next delivery; `None` if the watch server has ended. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Delivery> {
        if self.earlier.is_empty() { self.deliveries.recv().await } else { self.earlier.pop_front() }
    }

    pub(super) fn try_next(&mut self) -> Option<Delivery> {
        self.earlier.pop_front().or_else(|| self.deliveries.try_recv().ok())
    }

    /// Awaits `step`, which waits for the client. Meanwhile, drops queued events whenever other work needs their
    /// memory.
    pub(super) async fn await_client<T>(
        &mut self,
        responses: &Responses,
        step: impl Future<Output = T>,
    ) -> T {
        let mut step = std::pin::pin!(step);
        loop {
            tokio::select! {
                biased;
                result = &mut step => return result,
                () = responses.holds_up(&responses.memory().responses) => self.drop_events(),
            }
        }
    }

    /// Frees the queued events, and keeps only their revisions, so that they can be read again later.
    pub(super) fn drop_events(&mut self) {
        while let Ok(delivery) = self.deliveries.try_recv() {
            let Delivery::Events { number, page, upto, unread } = delivery else {
                self.earlier.push_back(delivery);
                continue;
            };
            match self.earlier.back_mut() {
                Some(Delivery::Dropped { number: last, span, unread: joined })
                    if *last == number && joined.bytes() + unread.bytes() <= JOINED_BYTES =>
                {
                    span.upto = upto;
                    joined.join(unread);
                }
                _ => self.earlier.push_back(Delivery::Dropped { number, span: page.span(upto), unread }),
            }
        }
    }

    /// Starts a watcher at a revision that was current a moment ago, or that the watcher has already reached.
    pub(super) fn follow(&self, number: u64, changes: Changes) {
        self.tell(Subscribe::Start { number, changes, origin: Origin::Present });
    }

    pub(super) fn tell(&self, request: Subscribe) {
        // If the watch server has ended, the channel closes.
        let _ = self.server.tell(WatchMessage::Subscriber(self.id, request));
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.tell(Subscribe::Close);
    }
}

impl CallContext<'_> {
    /// Waits until keys of the range may have changed after a revision.
    pub(super) async fn wait_for_change(self, range: &Range, after: Revision) {
        let mut subscriber = self.gateway.subscribe(None).await;
        subscriber.follow(0, Changes::of(range, after));
        subscriber.next().await;
    }
}
