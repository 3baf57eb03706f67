//! A replicated machine that remembers every command, and the check of a history of calls to it. The simulation and a
//! test of real processes share them.

#![allow(missing_docs, reason = "hidden")]

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::rsm::{self, Meta, Replicated, StateMachine};

/// The commands so far, each with a digest of everything up to it. A command is a number that no other command has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    pub links: Vec<(u64, u64)>,
}

/// What a call has seen of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub length: usize,
    pub digest: u64,
}

impl Chain {
    pub(super) fn seen(&self) -> Seen {
        self.seen_at(self.links.len()).expect("a chain has its own length")
    }

    fn seen_at(&self, length: usize) -> Option<Seen> {
        Some(Seen { length, digest: self.links.get(..length)?.last().map_or(0, |(_, digest)| *digest) })
    }
}

impl StateMachine for Chain {
    type Command = u64;
    type Reply = Seen;

    const SNAPSHOT_AFTER_BYTES: u64 = 2000;

    fn apply(&mut self, command: u64, meta: &Meta) -> Seen {
        let parts = [self.seen().digest, command, meta.position, meta.time_ms, meta.seed];
        let digest = xxhash_rust::xxh3::xxh3_64(parts.map(u64::to_le_bytes).as_flattened());
        self.links.push((command, digest));
        self.seen()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Submit(u64),
    Query,
    StaleQuery,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Seen(Seen),
    /// The command has taken effect.
    ReplyLost,
    /// The call has no effect.
    Refused,
    Unknown,
}

impl Request {
    /// Returns a request of a random kind. `command` must be new.
    pub fn draw(command: u64, random: &mut fastrand::Rng) -> Request {
        match random.u8(..10) {
            0 => Request::StaleQuery,
            1..4 => Request::Query,
            _ => Request::Submit(command),
        }
    }

    /// # Errors
    /// Only if the copy has stopped.
    pub async fn send(self, chain: &Replicated<Chain>) -> Result<Answer, rsm::Error> {
        Answer::of(match self {
            Request::Submit(command) => chain.submit(command).await,
            Request::Query => chain.query(Chain::seen).await,
            Request::StaleQuery => chain.query_stale(Chain::seen).await,
        })
    }
}

impl Answer {
    /// Fails only if the copy has stopped.
    pub(super) fn of(outcome: Result<Seen, rsm::Error>) -> Result<Answer, rsm::Error> {
        match outcome {
            Ok(seen) => Ok(Answer::Seen(seen)),
            Err(rsm::Error::ReplyLost) => Ok(Answer::ReplyLost),
            Err(rsm::Error::Store(error)) if error.is_maybe() => Ok(Answer::Unknown),
            Err(rsm::Error::Store(_)) => Ok(Answer::Refused),
            Err(error) => Err(error),
        }
    }
}

/// A call, with times on any clock that all callers share. One that has not ended is `Unknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    pub request: Request,
    pub begun: u64,
    pub ended: u64,
    pub answer: Answer,
}

#[derive(Debug, Error)]
pub enum Violation {
    #[error("command {0} has taken effect twice")]
    Twice(u64),
    #[error("{0:?} is not what the final state has")]
    Differs(Call),
    #[error("{call:?} comes before the length {floor}, which an earlier call had seen")]
    NotLinearizable { call: Call, floor: usize },
}

/// Checks calls against the final state. That gives the order of the commands, so no search is needed.
///
/// # Errors
/// The first violation.
pub fn check(calls: &[Call], last: &Chain) -> Result<(), Violation> {
    let mut positions = BTreeMap::new();
    for (position, (command, _)) in (1..).zip(&last.links) {
        if positions.insert(*command, position).is_some() {
            return Err(Violation::Twice(*command));
        }
    }
    // The place of a call in the order: the length after it.
    let length = |call: &Call| match (call.request, call.answer) {
        (Request::Submit(command), _) => positions.get(&command).copied(),
        (_, Answer::Seen(seen)) => Some(seen.length),
        _ => None,
    };
    let mut ends = Vec::new();
    for call in calls {
        let is_right = match call.answer {
            Answer::Seen(seen) => length(call).and_then(|length| last.seen_at(length)) == Some(seen),
            Answer::ReplyLost => length(call).is_some(),
            Answer::Refused => length(call).is_none(),
            Answer::Unknown => continue,
        };
        if !is_right {
            return Err(Violation::Differs(*call));
        }
        ends.extend(length(call).map(|length| (call.ended, length)));
    }
    ends.sort_unstable();
    for at in 1..ends.len() {
        ends[at].1 = ends[at].1.max(ends[at - 1].1);
    }
    for call in calls {
        let Some(length) = length(call) else { continue };
        let earlier = &ends[..ends.partition_point(|(ended, _)| *ended < call.begun)];
        let floor = earlier.last().map_or(0, |(_, length)| *length);
        let is_in_order = match call.request {
            Request::Submit(_) => length > floor,
            Request::Query => length >= floor,
            Request::StaleQuery => true,
        };
        if !is_in_order {
            return Err(Violation::NotLinearizable { call: *call, floor });
        }
    }
    Ok(())
}
