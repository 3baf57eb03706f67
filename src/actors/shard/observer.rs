//! Hooks that let a simulation observe the actors of a shard, to check them against the invariants of Raft.

use std::fmt;
use std::sync::Arc;

use crate::logic::ids::{Index, LogPosition, ShardId};
use crate::logic::kv::machine::Machine;
use crate::logic::raft::{Output, Restored};

/// An event of an actor.
pub enum Observation<'a> {
    /// The Raft peer starts from the state on its disk.
    PeerStarts {
        /// The generation of the peer.
        generation: u64,
        /// Position of the entry that added the replica to its shard; 0@0 for a founder.
        birth: LogPosition,
        /// The state on disk.
        restored: &'a Restored,
    },
    /// The Raft peer is about to carry out this output of its core.
    Output {
        /// Its commit index.
        commit: Index,
        /// The output.
        output: &'a Output,
    },
    /// The Raft peer has learned that the data that it persisted under this ticket is durable.
    Durable {
        /// The ticket.
        ticket: u64,
    },
    /// The applier starts with, or installs, the state of a snapshot or the empty state.
    Loaded {
        /// The last entry included in the state.
        last: LogPosition,
        /// The state.
        machine: &'a Machine,
    },
    /// The applier has applied an entry.
    Applied {
        /// The entry.
        position: LogPosition,
        /// The state after it.
        machine: &'a Machine,
    },
}

type Observer = dyn Fn(ShardId, Observation<'_>) + Send + Sync;

/// An optional observer. In production there is none, and the check for it is cheap.
#[derive(Clone, Default)]
pub struct ObserverHandle(Option<Arc<Observer>>);

impl ObserverHandle {
    /// Creates a handle with an observer, which is called on the thread of the actors, in the middle of their work: it
    /// must not block or send them messages.
    pub fn new(observer: impl Fn(ShardId, Observation<'_>) + Send + Sync + 'static) -> Self {
        ObserverHandle(Some(Arc::new(observer)))
    }

    /// Passes an event to the observer, if there is one.
    pub(crate) fn observe<'a>(&self, shard: ShardId, seen: impl FnOnce() -> Observation<'a>) {
        if let Some(observer) = &self.0 {
            observer(shard, seen());
        }
    }
}

impl fmt::Debug for ObserverHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ObserverHandle({})", if self.0.is_some() { "observed" } else { "not observed" })
    }
}
