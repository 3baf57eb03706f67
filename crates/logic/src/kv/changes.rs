//! Reads the changes of a range from the history.

use bytes::Bytes;

use super::history::Past;
use super::journal::{Change, State};
use super::key::is_reserved;
use super::limits::caps;
use super::op::{Changes, Event, KvError, OpResult, Record};
use super::select::Source;

/// The number of changes that one read looks at. It takes about a millisecond.
const MAX_EXAMINED: usize = 16_384;

/// The approximate size of an event on the wire without its keys and values, in bytes.
const EVENT_OVERHEAD: u64 = 64;

impl<'a> Source<'a> {
    /// Returns the events of whole revisions up to the limits, or a part of the first one if that exceeds them.
    pub(super) fn changes(self, request: &Changes) -> Result<OpResult, KvError> {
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
        let (mut events, mut bytes) = (Vec::new(), 0);
        // The revision of the last change, the number of its changes so far, and that of the events before it.
        let (mut revision, mut passed, mut earlier) = (after + 1, skipped, 0);
        for (examined, change) in journal.from(first + skipped).enumerate() {
            if change.revision > revision {
                (revision, passed, earlier) = (change.revision, 0, events.len());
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
            if request.covers(key) && !is_reserved(key) {
                let event = self.event(change, previous);
                bytes += event.payload() as u64 + EVENT_OVERHEAD;
                events.push(event);
            }
        }
        Ok(OpResult::Changes { events, upto: journal.revision(), skip: 0 })
    }

    fn event(self, change: &'a Change, with_previous: bool) -> Event {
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
