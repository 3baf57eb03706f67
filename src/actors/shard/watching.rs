//! What the watch server of a replica exchanges with the other actors.
//!
//! ```text
//! KV server --Poll, Deposed--> watch server --Follow, Read--> applier
//!                                           <--Journal, Read--
//! ```

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use actix::Message;

use crate::actors::common::caller::Caller;
use crate::logic::kv::Journal;
use crate::logic::kv::op::{Changes, Outcome};

/// A message to the watch server.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum WatchMessage {
    /// From the KV server: a poll that it has checked, and how long it may wait.
    Poll(Changes, Duration, Watcher),
    /// From the KV server: this replica no longer leads.
    Deposed,
    /// From the applier: its journal has changed.
    Journal(Journal),
    /// From the applier: the outcomes of the first reads of a [`FeedMessage::Read`], at least one.
    Read { generation: u64, outcomes: Vec<Outcome> },
}

/// The client of a poll.
pub(crate) struct Watcher {
    pub(crate) caller: Caller,
    /// Whether it has asked for the leader. Otherwise any replica may serve it.
    pub(crate) needs_leader: bool,
}

/// A message of the watch server to the applier.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum FeedMessage {
    /// Whether to send the journal, now and whenever it changes.
    Follow(bool),
    /// Execute as many of these reads as one turn allows. The reply repeats the generation of the watch server, which
    /// may restart in the meantime.
    Read { generation: u64, reads: Vec<Changes> },
}

/// The statistics of the watches of a shard on this node.
#[derive(Debug, Default)]
pub(crate) struct WatchCounts {
    /// The polls that wait.
    pub(crate) waiting: AtomicU64,
    /// The events that were sent in answer to such polls since the node started.
    pub(crate) events: AtomicU64,
}
