//! Ensures that an undo does not override later changes of absent keys, even when the history is compacted meanwhile.
//!
//! Only the history can show that an absent key was created and deleted after the plan was made, and the writes of a
//! large undo may push the plan's revision out of the history. So the writer keeps a *trail*: it reads the changes of
//! the keys that it has not written yet. Its conditions then need the history only from the last revision that it has
//! read.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::plan::{Seen, Step};
use crate::client::{Client, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::RECORD_OVERHEAD;
use crate::logic::kv::op::{Audit, Changes, Compare, Op, OpResult, Range, Revision};

/// The memory limit for tracking the keys that other clients delete in a shard during the undo.
const DELETED_BYTES: u64 = 16 << 20;

/// The condition of a write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Guard {
    /// The condition that the plan has for the key.
    Planned,
    /// The key is absent, and has not changed after this revision. The trail saw no deletion of the key up to there.
    Followed(Revision),
    /// The key is absent. Whether it was created and deleted in the meantime is unknown.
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
    /// The trail has read the changes after revision `gap`, up to and including revision `upto`.
    gap: Revision,
    upto: Revision,
    /// The last deletion of each key among these changes.
    deleted: BTreeMap<Bytes, Revision>,
    deleted_bytes: u64,
    /// Whether tracking has stopped, because the user may not read the whole key range or too many keys were deleted.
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

    /// Extends the trail to `key`, which must sort after all keys added so far.
    pub(super) fn extend(&mut self, key: &Bytes, seen: Revision) {
        self.last = key.clone();
        self.upto = self.upto.min(seen);
    }

    /// Stops tracking the keys before `key`, which are done, so that the trail does not read the undo's own writes.
    pub(super) fn skip_to(&mut self, key: &Bytes) {
        self.first = key.max(&self.first).clone();
    }

    /// Returns the revision at which the key was absent, unless the trail has seen a later deletion of it.
    fn absent_at(&self, step: &Step) -> Option<Revision> {
        let Seen::AbsentAt(seen) = step.seen else { return None };
        self.deleted.get(&step.key).is_none_or(|deleted| *deleted <= seen).then_some(seen)
    }

    /// Returns the guard for a step. An atomic plan never gets `Followed`, whose second comparison might not fit into
    /// the transaction.
    pub(super) fn guard(&self, step: &Step, is_atomic: bool) -> Guard {
        match self.absent_at(step).filter(|seen| *seen < self.oldest) {
            None => Guard::Planned,
            Some(seen) if seen < self.gap || is_atomic => Guard::Absent,
            Some(_) => Guard::Followed(self.upto),
        }
    }

    /// Whether a condition may have failed only because the history has dropped its revision.
    pub(super) fn is_outdated(&self, step: &Step, guard: Guard) -> bool {
        self.absent_at(step).is_some_and(|seen| match guard {
            Guard::Planned => seen < self.oldest,
            Guard::Followed(upto) => upto < self.oldest,
            Guard::Absent => false,
        })
    }

    /// Updates `oldest`, and catches up with the changes. `key` is any key of the plan, which the user is allowed to
    /// read.
    pub(super) async fn check_history(&mut self, key: &Bytes) -> Result<(), ClerkError> {
        let Range { start, end, .. } = Range::version_of(key);
        for reader in self.client.audits(Audit { start, end, ..Audit::default() }).await? {
            self.oldest = self.oldest.max(reader.reach().await?.oldest);
        }
        self.follow().await
    }

    /// Reads the changes of the remaining keys up to the shard's current revision.
    pub(super) async fn follow(&mut self) -> Result<(), ClerkError> {
        let end = Range::version_of(&self.last).end;
        let mut request = Changes { start: self.first.clone(), end, after: self.upto, ..Changes::default() };
        let mut goal = None;
        let mut was_overtaken = false;
        while !self.has_stopped && self.first <= self.last && goal.is_none_or(|goal| self.upto < goal) {
            match self.client.read(Op::Changes(Box::new(request.clone()))).await {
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
                Err(ClerkError::Compacted { oldest, .. }) => {
                    self.upto = oldest - 1;
                    self.gap = self.upto;
                    self.oldest = self.oldest.max(self.upto);
                    request.skip = 0;
                    // The history may move on faster than it can be read.
                    if std::mem::replace(&mut was_overtaken, true) {
                        break;
                    }
                }
                Err(ClerkError::PermissionDenied(_)) => self.has_stopped = true,
                Err(error) => return Err(error),
            }
            request.after = self.upto;
        }
        if self.upto < self.oldest {
            self.gap = self.oldest;
        }
        Ok(())
    }

    fn note_deletion(&mut self, key: &[u8], revision: Revision) {
        // Copy the key, because it would otherwise keep the whole reply in memory.
        if self.deleted.insert(Bytes::copy_from_slice(key), revision).is_none() {
            self.deleted_bytes += key.len() as u64 + RECORD_OVERHEAD;
            self.has_stopped |= self.deleted_bytes > DELETED_BYTES;
        }
    }
}
