//! Locks that several clients may hold at a time: counting semaphores.
//!
//! Such a lock consists of ordinary lock queues: a *slot* for each holder, and one waiting queue. A client takes a slot
//! only while the slot is empty. So the slots alone enforce the limit, and the waiting queue only ensures fairness;
//! `slots` has that algorithm. A client of 0.7.0 calls the waiting queue the gate, and takes a slot only once it is the
//! oldest waiter.
//!
//! With a limit of 3, the queues are `NAME//limit=3/1//` to `NAME//limit=3/3//`, and `NAME//limit=3/gate//`. They lie
//! within the queue of the plain lock `NAME`, so they need the same permissions and are in one shard. A client with
//! another limit, or without one, also finds their keys there. That client gets an error or, if its release predates
//! this check, waits until the keys are gone.

use bytes::Bytes;
use futures_util::future::try_join;

use super::{Lock, SEPARATOR};
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Compare, Range, Record};
use crate::logic::kv::quoted;

/// The highest limit. Each acquisition lists the holders.
const MAX_LIMIT: u32 = 1000;
/// The text in a key between the plain lock's queue prefix and the limit.
const MARK: &str = "limit=";
const GATE: &str = "gate";

/// The parsed key of a queue entry whose client has a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limited {
    /// The length of the key up to the separator after the lock's name.
    pub name_length: usize,
    pub limit: u32,
    /// The slot that the client holds, or `None` for a waiting client.
    pub slot: Option<u32>,
}

impl Limited {
    pub(crate) fn parse(key: &[u8]) -> Option<Limited> {
        let mark = [SEPARATOR, MARK.as_bytes()].concat();
        let name_length = key.windows(mark.len()).position(|bytes| bytes == mark)?;
        let (limit, rest) = str::from_utf8(&key[name_length + mark.len()..]).ok()?.split_once('/')?;
        let (part, _lease) = rest.split_once("//")?;
        let slot = if part == GATE { None } else { Some(part.parse().ok()?) };
        Some(Limited { name_length, limit: limit.parse().ok()?, slot })
    }
}

/// Returns a range that reads at most one of the queue's entries whose clients have a limit.
pub(super) fn any_with_limit(queue: &[u8]) -> Range {
    Range { max_keys: 1, keys_only: true, ..Range::prefix([queue, MARK.as_bytes()].concat()) }
}

/// The ranges of keys of a lock with a limit.
pub(super) struct Ranges {
    /// The slots, followed by the waiting clients.
    pub own: Range,
    pub slots: Range,
    /// The rest of the plain lock's queue.
    others: [Range; 2],
}

impl Ranges {
    pub fn new(queue: &[u8], limit: u32) -> Ranges {
        let key = |suffix: &str| [queue, format!("{MARK}{limit}/{suffix}").as_bytes()].concat();
        let between = |start: Bytes, end: Bytes| Range { start, end, keys_only: true, ..Range::default() };
        let all = Range::prefix(queue);
        let own = Range { keys_only: true, ..Range::prefix(key("")) };
        let others = [between(all.start, own.start.clone()), between(own.end.clone(), all.end)];
        Ranges {
            slots: between(own.start.clone(), key(GATE).into()),
            own,
            others: others.map(|range| Range { max_keys: 1, ..range }),
        }
    }

    /// Returns the common prefix of the keys of a slot.
    pub fn slot(&self, slot: u32) -> Bytes {
        [&self.own.start, slot.to_string().as_bytes(), SEPARATOR].concat().into()
    }

    /// Returns the common prefix of the keys of the waiting clients.
    pub fn waiting(&self) -> Bytes {
        [&self.slots.end, SEPARATOR].concat().into()
    }

    /// Whether a key in [`own`](Self::own) belongs to a holder, as opposed to a waiting client.
    pub fn is_slot(&self, key: &Bytes) -> bool {
        *key < self.slots.end
    }

    /// Returns the conditions that no client uses the lock with another limit.
    pub fn no_others(&self) -> Vec<Compare> {
        let is_empty = |range: &Range| Compare {
            range_end: range.end.clone(),
            ..Compare::version(range.start.clone(), 0)
        };
        self.others.iter().map(is_empty).collect()
    }

    /// Returns an entry whose client has another limit.
    pub async fn find_other(&self, client: &Client) -> Result<Option<Record>, ClerkError> {
        let [before, after] = self.others.clone().map(|range| client.range(range));
        let (before, after) = try_join(before, after).await?;
        Ok(before.records.into_iter().chain(after.records).next())
    }
}

impl Lock {
    /// Lets up to `limit` clients hold the lock at a time: from 1, the default, to 1000. Each holder has its own fence,
    /// so the fences do not order the holders' changes.
    ///
    /// All clients must use the same limit. While any holder or waiting client uses a different limit, acquiring the
    /// lock fails with [`Invalid`](ClerkError::Invalid).
    pub fn with_limit(self, limit: u32) -> Lock {
        Lock { limit, ..self }
    }

    pub(super) fn check_limit(&self) -> Result<(), ClerkError> {
        if (1..=MAX_LIMIT).contains(&self.limit) {
            return Ok(());
        }
        Err(ClerkError::Invalid(format!(
            "the limit of a lock must be between 1 and {MAX_LIMIT}, not {}",
            self.limit
        )))
    }

    /// Returns the error for an entry of the queue whose client has another limit.
    pub(super) fn disagreement(&self, other: &Record) -> ClerkError {
        let theirs = Limited::parse(&other.key).map_or(1, |other| other.limit);
        ClerkError::Invalid(format!(
            "the lock {} is in use with a limit of {theirs}, but this client has a limit of {}; give all its clients \
             the same limit, or wait until the others have finished",
            quoted(&self.name),
            self.limit
        ))
    }
}
