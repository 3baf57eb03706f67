//! The trace of a simulation: a hash of all events, and the lines of the timeline.

use std::hash::{DefaultHasher, Hash};
use std::time::Duration;

use crate::actors::shard::observer::Observation;
use crate::logic::ids::NodeId;
use crate::logic::raft::{Role, RoleChange};

/// Adds an observed event to the hash of a run.
pub(super) fn mix(hash: &mut DefaultHasher, seen: &Observation<'_>) {
    match seen {
        Observation::PeerStarts { generation, restored, .. } => {
            (1, generation, restored.hard_state.term, restored.entries.len()).hash(hash);
        }
        Observation::Output { commit, output } => {
            (2, commit, output.role.map(|change| (change.role as u8, change.term, change.leader))).hash(hash);
            if let Some(persist) = &output.persist {
                (persist.ticket, persist.hard_state.map(|state| (state.term, state.vote))).hash(hash);
                persist.entries.iter().for_each(|entry| (entry.index, entry.term).hash(hash));
            }
            output.send.iter().for_each(|envelope| (envelope.to, envelope.term).hash(hash));
        }
        Observation::Durable { ticket } => (3, ticket).hash(hash),
        Observation::Loaded { last: position, .. } | Observation::Applied { position, .. } => {
            (4, position.index, position.term).hash(hash);
        }
    }
}

/// The origin of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Who {
    /// The simulated environment, such as a fault.
    World,
    /// A node.
    Node(NodeId),
    /// A client.
    Client(u32),
}

impl std::fmt::Display for Who {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Who::World => f.pad("world"),
            Who::Node(node) => f.pad(&node.to_string()),
            Who::Client(number) => f.pad(&format!("c{number}")),
        }
    }
}

/// The kind of an event. The timeline shows the names of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A fault was injected.
    Fault,
    /// A fault was healed.
    Heal,
    /// A replica started.
    Start,
    /// A process ended.
    End,
    /// A replica became leader.
    Leader,
    /// A replica became candidate or pre-candidate.
    Candidate,
    /// A replica became follower.
    Follower,
    /// A replica loaded a snapshot.
    Snapshot,
    /// A successful call.
    Call,
    /// A failed call.
    Failed,
    /// A violated rule.
    Violation,
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

/// A line of the timeline.
#[derive(Clone, Debug)]
pub struct Line {
    /// When it happened, since the start of the simulation.
    pub at: Duration,
    /// The origin of the event.
    pub who: Who,
    /// The kind of the event.
    pub kind: Kind,
    /// The description.
    pub text: String,
}

/// Describes an event for the timeline. Returns `None` for events that it omits.
pub(super) fn describe(seen: &Observation<'_>) -> Option<(Kind, String)> {
    Some(match seen {
        Observation::PeerStarts { generation, restored, .. } => {
            let last = restored.entries.last().map_or(0, |entry| entry.index);
            let term = restored.hard_state.term;
            let text = format!("replica starts, generation {generation}, term {term}, last index {last}");
            (Kind::Start, text)
        }
        Observation::Output { output, .. } => {
            let RoleChange { role, term, leader } = output.role?;
            match (role, leader) {
                (Role::Leader, _) => (Kind::Leader, format!("became leader in term {term}")),
                (Role::Candidate, _) => (Kind::Candidate, format!("became candidate in term {term}")),
                (Role::PreCandidate, _) => (Kind::Candidate, format!("became pre-candidate in term {term}")),
                (Role::Follower, Some(leader)) => {
                    (Kind::Follower, format!("follows {leader} in term {term}"))
                }
                (Role::Follower, None) => (Kind::Follower, format!("has no leader in term {term}")),
            }
        }
        Observation::Loaded { last, .. } if last.index > 0 => {
            (Kind::Snapshot, format!("loads the snapshot at {last}"))
        }
        _ => return None,
    })
}
