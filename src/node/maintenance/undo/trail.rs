//! Keeps "a later change wins" for absent keys while the history moves on.
//!
//! Only the history can tell that an absent key has come and gone since the plan, and the writes of a large undo may
//! push that revision out of it. So the writer follows the changes of the keys that it has not reached yet. It then
//! needs the history only from the revision up to which it has followed.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::plan::{Seen, Step};
use crate::client::{Client, RequestError, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::RECORD_OVERHEAD;
use crate::logic::kv::op::{Audit, Changes, Compare, Op, OpResult, Range, Revision};

/// The memory for the keys that others delete in a shard meanwhile.
const DELETED_BYTES: u64 = 16 << 20;

/// The condition of a write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Guard {
    /// The condition that the plan has for the key.
    Planned,
    /// The key is absent, and has not changed after this revision, up to which the trail has no deletion of it.
    Followed(Revision),
    /// The key is absent. Whether it has come and gone is not known.
    Absent,
}

impl Guard {
    pub(super) fn conditions(self, step: &Step) -> Vec<Compare> {
        let with = |seen| Step { seen, ..step.clone() }.condition();
        match self {
            Guard::Planned => vec![step.condition()],
            Guard::Followed(upto) => vec![with(Seen::Modified(0)), with(Seen::AbsentAt(upto))],
            Guard::Absent => vec![with(Seen::Modified(0))],
        }
    }
}

/// What is known about the absent keys of a plan in one shard.
pub(super) struct Trail {
    /// A client of that shard.
    client: Client,
    /// The first and the last of the keys that are still to be written.
    first: Bytes,
    last: Bytes,
    /// The revision after which the history has all changes, as far as the writer has noticed.
    oldest: Revision,
    /// The changes after `gap` and up to `upto` were read.
    gap: Revision,
    upto: Revision,
    /// The last deletion of each key among these changes.
    deleted: BTreeMap<Bytes, Revision>,
    deleted_bytes: u64,
    /// Whether the user may not read all keys from the first to the last, or too many of them are deleted.
    has_stopped: bool,
}

impl Trail {
    /// Creates the trail for a key that was absent at a revision.
    pub(super) fn new(client: Client, key: &Bytes, seen: Revision) -> Trail {
        Trail {
            client,
            first: key.clone(),
            last: key.clone(),
            oldest: 0,
            gap: 0,
            upto: seen,
            deleted: BTreeMap::new(),
            deleted_bytes: 0,
            has_stopped: false,
        }
    }

    /// Adds a key that follows all others.
    pub(super) fn extend(&mut self, key: &Bytes, seen: Revision) {
        self.last = key.clone();
        self.upto = self.upto.min(seen);
    }

    /// Notes that the keys before this one are done. So the trail does not read the writes of the undo itself.
    pub(super) fn skip_to(&mut self, key: &Bytes) {
        self.first = key.max(&self.first).clone();
    }

    /// Returns the revision at which the key was absent, unless the trail has seen it come and go since.
    fn absent_at(&self, step: &Step) -> Option<Revision> {
        let Seen::AbsentAt(seen) = step.seen else { return None };
        self.deleted.get(&step.key).is_none_or(|deleted| *deleted <= seen).then_some(seen)
    }

    /// Returns the condition for a step. An atomic plan may have no room for a second one.
    pub(super) fn guard(&self, step: &Step, is_atomic: bool) -> Guard {
        match self.absent_at(step).filter(|seen| *seen < self.oldest) {
            None => Guard::Planned,
            Some(seen) if seen < self.gap || is_atomic => Guard::Absent,
            Some(_) => Guard::Followed(self.upto),
        }
    }

    /// Whether a condition may have failed only because the history has moved on.
    pub(super) fn is_outdated(&self, step: &Step, guard: Guard) -> bool {
        self.absent_at(step).is_some_and(|seen| match guard {
            Guard::Planned => seen < self.oldest,
            Guard::Followed(upto) => upto < self.oldest,
            Guard::Absent => false,
        })
    }

    /// Finds out how far the history has moved on. `key` is one of the plan, which the user may read.
    pub(super) async fn check_history(&mut self, key: &Bytes) -> Result<(), ClerkError> {
        let Range { start, end, .. } = Range::version_of(key);
        for reader in self.client.audits(Audit { start, end, ..Audit::default() }).await? {
            self.oldest = self.oldest.max(reader.reach().await?.oldest);
        }
        self.follow().await
    }

    /// Reads the changes so far.
    pub(super) async fn follow(&mut self) -> Result<(), ClerkError> {
        let end = Range::version_of(&self.last).end;
        let mut request = Changes { start: self.first.clone(), end, after: self.upto, ..Changes::default() };
        let mut goal = None;
        let mut was_overtaken = false;
        while !self.has_stopped && self.first <= self.last && goal.is_none_or(|goal| self.upto < goal) {
            match self.client.try_read(Op::Changes(Box::new(request.clone()))).await {
                Ok(reply) => {
                    let OpResult::Changes { events, upto, skip } = reply.result else {
                        return Err(unexpected_response());
                    };
                    for event in events.iter().filter(|event| event.is_deletion()) {
                        self.note_deletion(&event.record.key, event.revision());
                    }
                    goal.get_or_insert(reply.revision);
                    self.upto = upto;
                    request.skip = skip;
                }
                Err(RequestError::Compacted { oldest, .. }) => {
                    self.upto = oldest - 1;
                    self.gap = self.upto;
                    self.oldest = self.oldest.max(self.upto);
                    request.skip = 0;
                    // The history may move on faster than it can be read.
                    if std::mem::replace(&mut was_overtaken, true) {
                        break;
                    }
                }
                Err(RequestError::Other(ClerkError::PermissionDenied(_))) => self.has_stopped = true,
                Err(error) => return Err(error.into()),
            }
            request.after = self.upto;
        }
        if self.upto < self.oldest {
            self.gap = self.oldest;
        }
        Ok(())
    }

    fn note_deletion(&mut self, key: &[u8], revision: Revision) {
        // A copy, because the key shares the memory of the whole reply.
        if self.deleted.insert(Bytes::copy_from_slice(key), revision).is_none() {
            self.deleted_bytes += key.len() as u64 + RECORD_OVERHEAD;
            self.has_stopped |= self.deleted_bytes > DELETED_BYTES;
        }
    }
}
