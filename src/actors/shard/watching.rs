//! What the watch server of a replica exchanges with the other actors.
//!
//! ```text
//! KV server  --Poll, Deposed--> watch server --Follow, Read-------------> applier
//! subscriber --Subscriber----->              <--Journal, Compacting, Read--
//!            <--Delivery-------
//! ```
//!
//! The messages to the watch server and its subscribers hold callers and shares of the memory budget, which belong to
//! `net`. So they cannot be declared in `messages`, as those to the applier are.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::Message;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use crate::actors::common::caller::Caller;
use crate::logic::etcd::watch::EncodedEvents;
use crate::logic::kv::op::{Audit, Changes, Event, KvError, OpResult, Outcome, Reply, Revision};
use crate::logic::kv::{Frozen, Journal};
use crate::logic::watch::Notice;
use crate::net::server::budget::Share;

/// A message to the watch server.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum WatchMessage {
    /// From the KV server: a poll that it has checked, and how long it may wait.
    Poll(Changes, Duration, Watcher),
    /// From the KV server: a read of changes that a compaction has removed.
    Audit(Box<Audit>, Caller),
    /// From the KV server: this replica no longer leads, or may be behind.
    Deposed,
    /// From the etcd port: have all subscribers continue at another watch server.
    Dismiss,
    /// From a subscriber, with its ID.
    Subscriber(u64, Subscribe),
    /// From the applier: its journal has changed. `written` counts the bytes that it has added to the store.
    Journal { journal: Journal, written: u64 },
    /// From the applier: a copy of the store, taken before the next entry shortens its history. If `is_for_others` is
    /// set, the copy is sent even if this replica has no watchers: the follower of an archive may need it, and watchers
    /// of another node's etcd port may move here.
    Compacting { store: Box<Frozen>, written: u64, is_for_others: bool },
    /// From the applier: the outcomes of the first reads of a `FeedMessage::Read`, at least one.
    Read { generation: u64, outcomes: Vec<Outcome> },
}

/// A request of a subscriber, which numbers its own watchers; see
/// [`Subscriptions`](crate::logic::watch::Subscriptions).
pub(crate) enum Subscribe {
    /// Registers the subscriber. If its watchers move here from another watch server, the revision is the one that they
    /// have reached.
    Open(Inbox, Option<Revision>),
    Start {
        number: u64,
        changes: Changes,
        origin: Origin,
    },
    Cancel {
        number: u64,
    },
    /// Answers [`Notice::Paused`].
    Resume,
    Progress {
        least: Revision,
        tag: u64,
    },
    /// Reads a part of a [large revision](Delivery::Large), or of events that were [dropped](Delivery::Dropped).
    Read {
        number: u64,
        changes: Changes,
        reply: oneshot::Sender<Outcome>,
    },
    /// Continues a watcher after a large revision.
    Continue {
        number: u64,
        after: Revision,
    },
    Close,
}

/// Where the cursor of a new watcher comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The cursor is a recent current revision, or a revision that a running watcher has reached.
    Present,
    /// A client chose the cursor, so the watcher must fail if that revision is compacted.
    Client,
}

/// The channel to a subscriber. It closes when the watch server stops.
pub(crate) struct Inbox {
    pub(crate) deliveries: UnboundedSender<Delivery>,
    /// The total size of the subscriber's [`Unread`] events, in bytes.
    pub(crate) unread: Arc<AtomicUsize>,
}

/// A message to a subscriber.
pub(crate) enum Delivery {
    /// The watcher gets the events of the page up to a revision.
    Events {
        number: u64,
        page: Arc<Page>,
        upto: Revision,
        unread: Unread,
    },
    /// A placeholder for events that the subscriber has dropped to free memory. The events still count as unread.
    Dropped {
        number: u64,
        span: Span,
        unread: Unread,
    },
    /// The next revision of the watcher does not fit into a page.
    Large {
        number: u64,
        revision: Revision,
    },
    /// The watcher has ended.
    Failed {
        number: u64,
        error: Box<KvError>,
    },
    Notice(Notice),
    /// The subscriber must subscribe again, and ignore later deliveries. Its watchers have reached these revisions.
    Cursors(Vec<(u64, Revision)>),
}

/// The events of whole revisions, which all watchers of the same range share.
pub(crate) struct Page {
    /// The outcome of the read that found the events.
    pub(super) read: Arc<Outcome>,
    /// The encoded events, set by the first subscriber that sends them.
    pub(crate) encoded: OnceLock<EncodedEvents>,
    pub(crate) memory: Share,
}

/// Consecutive revisions.
#[derive(Clone, Copy)]
pub(crate) struct Span {
    pub(crate) after: Revision,
    pub(crate) upto: Revision,
}

impl Page {
    /// Returns the span from the page's first event to `upto`.
    pub(crate) fn span(&self, upto: Revision) -> Span {
        Span { after: self.events().first().map_or(upto, |first| upto.min(first.revision() - 1)), upto }
    }

    pub(crate) fn events(&self) -> &[Event] {
        let Ok(Reply { result: OpResult::Changes { events, .. }, .. }) = &*self.read else {
            unreachable!("a page is made from changes")
        };
        events
    }
}

/// A guard for the bytes of a delivery. They count against the subscriber's limit of unread events until it is dropped.
pub(crate) struct Unread(Arc<AtomicUsize>, usize);

impl Delivery {
    /// Returns the revision that the subscriber shows to its client.
    pub(crate) fn revision(&self) -> Option<Revision> {
        match self {
            Delivery::Events { upto: revision, .. }
            | Delivery::Dropped { span: Span { upto: revision, .. }, .. }
            | Delivery::Large { revision, .. }
            | Delivery::Notice(Notice::Progress { revision, .. }) => Some(*revision),
            Delivery::Notice(Notice::Paused) | Delivery::Failed { .. } | Delivery::Cursors(_) => None,
        }
    }
}

impl Inbox {
    pub(super) fn occupy(&self, bytes: usize) -> Unread {
        self.unread.fetch_add(bytes, Ordering::Relaxed);
        Unread(self.unread.clone(), bytes)
    }
}

impl Unread {
    pub(crate) fn bytes(&self) -> usize {
        self.1
    }

    /// Merges another guard of the same subscriber into this one.
    pub(crate) fn join(&mut self, mut other: Unread) {
        self.1 += std::mem::take(&mut other.1);
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// The client of a poll.
pub(crate) struct Watcher {
    pub(crate) caller: Caller,
    /// Whether the poll needs an up-to-date replica. Otherwise it is a stale read, which any replica may serve.
    pub(crate) needs_leader: bool,
}

/// The statistics of the watches of a shard on this node.
#[derive(Debug, Default)]
pub(crate) struct WatchCounts {
    /// The polls that wait.
    pub(crate) waiting: AtomicU64,
    /// The unanswered polls of clients, without the watchers of the etcd port.
    pub(crate) polls: AtomicU64,
    /// The events that were sent in answer to polls since the node started.
    pub(crate) events: AtomicU64,
}
