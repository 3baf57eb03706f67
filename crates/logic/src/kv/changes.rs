//! Reads the changes of a range from the history.

use bytes::Bytes;

use super::history::Past;
use super::journal::{Change, Journal, State};
use super::key::is_reserved;
use super::limits::caps;
use super::machine::Machine;
use super::op::{Changes, Event, KvError, OpResult, Outcome, Record, Reply, Revision};
use super::select::Source;
use super::snapshot::Frozen;

/// The number of changes that one read looks at. It takes about a millisecond.
pub(super) const MAX_EXAMINED: usize = 16_384;

/// The approximate size of an event on the wire without its keys and values, in bytes.
pub(super) const EVENT_OVERHEAD: u64 = 64;

/// A place in the journal: a revision, and the number of changes of the next one. These are the `after` and the `skip`
/// of a read from there.
pub type Position = (Revision, u64);

/// A read of changes for watchers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excerpt {
    /// The range, and where to begin.
    pub changes: Changes,
    /// The result of the journal search that led to this read, if any. The search either found a change of the range at
    /// the start of the read, or found that the journal lacks the changes there.
    pub found: Option<Found>,
}

/// Where a search of the journal has found the last change of a range, so that a read need not look further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Found {
    /// The position of that change.
    pub last: Position,
    /// The revision up to which the search has looked.
    pub upto: Revision,
}

impl Found {
    /// The search has stopped before the last change.
    pub const MANY: Found = Found { last: (Revision::MAX, u64::MAX), upto: Revision::MAX };
}

impl Excerpt {
    /// Returns the number of changes that the read looks at, at most.
    pub fn effort(&self, journal: &Journal) -> usize {
        let place = |(after, skip): Position| journal.position_after(after).saturating_add(skip as usize);
        let end = place(self.found.unwrap_or(Found::MANY).last).min(journal.changes.len());
        end.saturating_sub(place((self.changes.after, self.changes.skip))).min(MAX_EXAMINED)
    }
}

impl Machine {
    /// Reads changes, like [`read`](Self::read).
    #[doc(hidden)]
    pub fn excerpt(&self, excerpt: &Excerpt) -> Outcome {
        if self.state.last_load.is_closed() { Err(KvError::Loading) } else { self.source().excerpt(excerpt) }
    }
}

impl Frozen {
    /// Returns the journal of the copy.
    pub(crate) fn journal(&self) -> &Journal {
        self.source().history.journal()
    }

    /// Reads changes from the copy.
    pub(crate) fn excerpt(&self, excerpt: &Excerpt) -> Outcome {
        self.source().excerpt(excerpt)
    }
}

impl<'a> Source<'a> {
    pub(super) fn excerpt(self, Excerpt { changes, found }: &Excerpt) -> Outcome {
        let result = self.changes(changes, found.unwrap_or(Found::MANY))?;
        Ok(Reply { revision: self.history.journal().revision(), result })
    }

    /// Returns the events of whole revisions up to the limits, or a part of the first one if that exceeds them.
    pub(super) fn changes(self, request: &Changes, found: Found) -> Result<OpResult, KvError> {
        let Changes { after, skip, previous, max_bytes, .. } = *request;
        let journal = self.history.journal();
        if after < journal.floor() && !mutant!(HidesCompaction) {
            return Err(KvError::Compacted { asked: after + 1, oldest: journal.floor() + 1 });
        }
        // A replica that lags behind the reader has nothing to add.
        if after >= journal.revision() {
            return Ok(OpResult::Changes { events: Vec::new(), upto: after, skip });
        }
        let budget = if max_bytes == 0 { caps::REPLY_BYTES } else { caps::REPLY_BYTES.min(max_bytes.into()) };
        let first = journal.position_after(after);
        let skipped = match skip {
            0 => 0,
            _ => skip.min((journal.position_after(after + 1) - first) as u64) as usize,
        };
        let mut events = Vec::new();
        let mut bytes = 0;
        // The revision of the last change, the number of its changes so far, and that of the events before it.
        let mut revision = after + 1;
        let mut passed = skipped;
        let mut earlier = 0;
        for (examined, change) in journal.from(first + skipped).enumerate() {
            if change.revision > revision {
                revision = change.revision;
                passed = 0;
                earlier = events.len();
            }
            if (revision - 1, passed as u64) > found.last {
                return Ok(OpResult::Changes { events, upto: found.upto.min(journal.revision()), skip: 0 });
            }
            if bytes >= budget || examined >= MAX_EXAMINED {
                if revision > after + 1 {
                    events.truncate(earlier);
                    passed = 0;
                }
                let upto = if mutant!(UptoOvertakes) { revision } else { revision - 1 };
                return Ok(OpResult::Changes { events, upto, skip: passed as u64 });
            }
            passed += 1;
            let key = change.key();
            let is_admitted = |state: &State| state.head().is_some_and(|row| request.lock_keys.admits(row));
            if request.covers(key)
                && !is_reserved(key)
                && (is_admitted(&change.new) || is_admitted(&change.old))
            {
                let event = self.event(change, previous);
                bytes += event.payload() as u64 + EVENT_OVERHEAD;
                events.push(event);
            }
        }
        Ok(OpResult::Changes { events, upto: journal.revision(), skip: 0 })
    }

    pub(super) fn event(self, change: &'a Change, with_previous: bool) -> Event {
        let key = change.key();
        let later = || self.history.checkpoint_after(key, change.revision).or_else(|| self.rows.get(key));
        let record = |state: &'a State| Past::of(state, later).map(|past| past.record(self.time_ms, false));
        let deletion =
            || Record { key: Bytes::copy_from_slice(key), modified: change.revision, ..Record::default() };
        // A compaction keeps the changes of its revision, but must hide what they have replaced.
        let is_readable = change.revision > self.history.oldest();
        let previous = if with_previous && is_readable { record(&change.old) } else { None };
        Event { record: record(&change.new).unwrap_or_else(deletion), previous }
    }
}
