//! The watchers of a stream, and their events in protobuf.
//!
//! The watch server of the shard finds the events. It knows each watcher by a number that is never used again, whereas
//! a client may choose the same ID again while events of the earlier watcher are on their way.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use prost::Message;
use quorate_logic::kv::op::{Changes, Event, Revision};

use super::keyspace::Keyspace;
use super::pair::{self, Pair};
use super::proto::{FilterType, ResponseHeader, WatchCreateRequest};
use super::status::Status;

/// The approximate memory of a watcher here and in the watch server, without its keys.
const WATCHER_BYTES: usize = 1024;

/// The number of requests for progress that a stream remembers. A later one is answered together with these.
const MAX_PROGRESS_REQUESTS: usize = 64;

/// The numbers of fields in a [`WatchResponse`](super::proto::WatchResponse).
const HEADER: u8 = 1;
const WATCH_ID: u8 = 2;
const FRAGMENT: u8 = 7;
const EVENTS: u8 = 11;

/// The ID in responses that concern no single watcher.
pub const NO_WATCHER: i64 = -1;

/// Events as the fields of a response, encoded once for all their watchers.
#[derive(Debug)]
pub struct EncodedEvents {
    bytes: Bytes,
    events: Vec<Encoded>,
}

#[derive(Debug)]
struct Encoded {
    place: std::ops::Range<usize>,
    revision: Revision,
    is_deletion: bool,
}

/// The parts of an [`Event`](super::proto::Event).
struct EventMessage<'a> {
    /// Also the number of its kind.
    is_deletion: bool,
    record: Pair<'a>,
    previous: Option<Pair<'a>>,
}

impl<'a> EventMessage<'a> {
    fn new(keys: &Keyspace, event: &'a Event) -> Self {
        let previous = event.previous.as_ref().map(|record| keys.pair(record));
        EventMessage { is_deletion: event.is_deletion(), record: keys.pair(&event.record), previous }
    }

    fn length(&self) -> usize {
        let previous = self.previous.as_ref().map_or(0, Pair::field_len);
        pair::number_len(self.is_deletion.into()) + self.record.field_len() + previous
    }

    /// Appends the event as a field of a response.
    fn put_field(&self, out: &mut Vec<u8>) {
        pair::begin_field(EVENTS, self.length(), out);
        pair::put_number(1, self.is_deletion.into(), out);
        self.record.put_field(2, out);
        if let Some(previous) = &self.previous {
            previous.put_field(3, out);
        }
    }
}

impl EncodedEvents {
    pub fn new(keys: &Keyspace, events: &[Event]) -> EncodedEvents {
        let mut bytes = Vec::with_capacity(events.iter().map(|event| event.payload() + 64).sum());
        let encode = |event: &Event| {
            let start = bytes.len();
            EventMessage::new(keys, event).put_field(&mut bytes);
            Encoded {
                place: start..bytes.len(),
                revision: event.revision(),
                is_deletion: event.is_deletion(),
            }
        };
        let events = events.iter().map(encode).collect();
        EncodedEvents { bytes: bytes.into(), events }
    }
}

/// Encodes what precedes the events in a response. The watchers of a stream often get the same header in a row.
#[derive(Debug, Default)]
pub struct Heads {
    /// The header with which the buffer begins, and its length there.
    header: Option<ResponseHeader>,
    length: usize,
    buffer: Vec<u8>,
}

impl Heads {
    pub fn encode(&mut self, header: ResponseHeader, watch_id: i64, is_fragment: bool) -> &[u8] {
        if self.header.as_ref() != Some(&header) {
            self.buffer.clear();
            pair::begin_field(HEADER, header.encoded_len(), &mut self.buffer);
            header.encode(&mut self.buffer).expect("the buffer grows");
            (self.header, self.length) = (Some(header), self.buffer.len());
        }
        self.buffer.truncate(self.length);
        pair::put_number(WATCH_ID, watch_id as u64, &mut self.buffer);
        pair::put_number(FRAGMENT, is_fragment.into(), &mut self.buffer);
        &self.buffer
    }
}

/// The encoded events of one response.
#[derive(Debug, Default)]
pub struct Parts {
    pub parts: Vec<Bytes>,
    pub length: usize,
}

/// A watcher of a stream.
#[derive(Debug)]
pub struct Watcher {
    pub id: i64,
    /// It has all events up to the revision `after`.
    pub cursor: Changes,
    no_puts: bool,
    no_deletions: bool,
    /// A client that reconnects continues after the revision of its last event. So a response is split only for one
    /// that can join the fragments.
    pub accepts_fragments: bool,
    wants_progress: bool,
    /// Whether it has had no event since the last periodic report of progress.
    is_quiet: bool,
}

impl Watcher {
    fn wants(&self, revision: Revision, is_deletion: bool, upto: Revision) -> bool {
        revision <= upto && !if is_deletion { self.no_deletions } else { self.no_puts }
    }

    /// Returns the length of its events up to a revision, in a response.
    pub fn measure(&self, keys: &Keyspace, events: &[Event], upto: Revision) -> usize {
        let wanted = events.iter().filter(|event| self.wants(event.revision(), event.is_deletion(), upto));
        wanted.map(|event| pair::field_len(EventMessage::new(keys, event).length())).sum()
    }

    /// Adds its events up to a revision to a response. Returns the fragments that were full before that.
    pub fn collect(
        &mut self,
        events: &EncodedEvents,
        upto: Revision,
        response: &mut Parts,
        fragment_bytes: usize,
    ) -> Vec<Parts> {
        let mut fragments = Vec::new();
        let mut run = 0..0;
        let finish = |run: &std::ops::Range<usize>, response: &mut Parts| {
            response.parts.extend((!run.is_empty()).then(|| events.bytes.slice(run.clone())));
        };
        for Encoded { place, revision, is_deletion } in &events.events {
            if !self.wants(*revision, *is_deletion, upto) {
                continue;
            }
            let is_full = self.accepts_fragments
                && response.length > 0
                && response.length + place.len() > fragment_bytes;
            if is_full || run.end != place.start {
                finish(&run, response);
                run.start = place.start;
            }
            if is_full {
                fragments.push(std::mem::take(response));
            }
            run.end = place.end;
            response.length += place.len();
            self.is_quiet = false;
        }
        finish(&run, response);
        fragments
    }

    pub fn reach(&mut self, revision: Revision) {
        self.cursor.after = self.cursor.after.max(revision);
    }
}

/// The watchers of a stream.
#[derive(Debug, Default)]
pub struct Watchers {
    by_number: BTreeMap<u64, Watcher>,
    numbers: BTreeMap<i64, u64>,
    next_number: u64,
    next_id: i64,
    bytes: usize,
    wanting_progress: usize,
    /// The highest revision at which a watcher has started; it may be in the future.
    latest_start: Revision,
    /// For each request for progress, the revision of the store at that time.
    progress_requests: VecDeque<Revision>,
    /// The lowest revision that the pending periodic progress notification may carry; `None` if none is due.
    due_report: Option<Revision>,
}

/// Returns the cursor for a new watcher, given the current revision.
pub fn cursor(keys: &Keyspace, request: &WatchCreateRequest, current: Revision) -> Changes {
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
    let after = if request.start_revision > 0 { request.start_revision as Revision - 1 } else { current };
    let range = keys.range(&key, &request.range_end);
    // Copies do not keep the memory of the request.
    let start = Bytes::copy_from_slice(&range.start);
    let end = Bytes::copy_from_slice(&range.end);
    Changes { start, end, after, previous: request.prev_kv, ..Changes::default() }
}

/// Returns the approximate memory of a watcher.
pub fn footprint(cursor: &Changes) -> usize {
    WATCHER_BYTES + cursor.start.len() + cursor.end.len()
}

impl Watchers {
    /// Adds a watcher, and returns its number and its ID. The client gets only the message of an error.
    pub fn create(&mut self, request: &WatchCreateRequest, cursor: Changes) -> Result<(u64, i64), Status> {
        if request.start_revision < 0 {
            return Err(Status::COMPACTED);
        }
        if cursor.start == cursor.end {
            return Err(Status::invalid("mvcc: watcher range is empty"));
        }
        let id = match request.watch_id {
            0 => {
                while self.numbers.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id if self.numbers.contains_key(&id) => {
                return Err(Status::invalid("mvcc: duplicate watch ID provided on the WatchStream"));
            }
            id => id,
        };
        self.bytes += footprint(&cursor);
        self.wanting_progress += usize::from(request.progress_notify);
        self.latest_start = self.latest_start.max(cursor.after);
        let watcher = Watcher {
            id,
            cursor,
            no_puts: request.filters().any(|filter| filter == FilterType::NoPut),
            no_deletions: request.filters().any(|filter| filter == FilterType::NoDelete),
            accepts_fragments: request.fragment,
            wants_progress: request.progress_notify,
            is_quiet: true,
        };
        let number = self.next_number;
        self.next_number += 1;
        self.numbers.insert(id, number);
        self.by_number.insert(number, watcher);
        Ok((number, id))
    }

    /// Removes a watcher, and returns its number if it existed.
    pub fn cancel(&mut self, id: i64) -> Option<u64> {
        let number = self.numbers.remove(&id)?;
        let watcher = self.by_number.remove(&number).expect("each ID has its watcher");
        self.bytes -= footprint(&watcher.cursor);
        self.wanting_progress -= usize::from(watcher.wants_progress);
        Some(number)
    }

    /// Returns the approximate memory of the watchers.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn count(&self) -> usize {
        self.by_number.len()
    }

    pub fn get(&mut self, number: u64) -> Option<&mut Watcher> {
        self.by_number.get_mut(&number)
    }

    pub fn cursors(&self) -> impl Iterator<Item = (u64, &Changes)> {
        self.by_number.iter().map(|(number, watcher)| (*number, &watcher.cursor))
    }

    /// Whether a watcher has asked for periodic reports of progress.
    pub fn wants_reports(&self) -> bool {
        self.wanting_progress > 0
    }

    /// Notes that a periodic progress notification is due. `newest` is the newest revision that the node has seen.
    pub fn request_report(&mut self, newest: Revision) {
        self.due_report = Some(newest);
    }

    /// Notes that the watchers move to another watch server, which may be behind their cursors.
    pub fn note_move(&mut self) {
        self.latest_start = self.latest_cursor();
    }

    fn latest_cursor(&self) -> Revision {
        self.cursors().map(|(_, cursor)| cursor.after).max().unwrap_or(0)
    }

    /// Notes a request for progress, given the current revision.
    pub fn request_progress(&mut self, current: Revision) {
        self.progress_requests.truncate(MAX_PROGRESS_REQUESTS - 1);
        self.progress_requests.push_back(current);
    }

    /// Returns the least revision that answers the oldest request for progress. It also concerns the watchers that
    /// start later, whose clients would go back to it.
    fn requested(&mut self) -> Option<Revision> {
        let asked = *self.progress_requests.front()?;
        if self.latest_start > asked {
            self.latest_start = self.latest_cursor();
        }
        Some(asked.max(self.latest_start))
    }

    /// Returns the least revision and the tag with which to ask the watch server for progress, if there is a reason.
    pub fn wanted_progress(&mut self) -> Option<(Revision, u64)> {
        let least = self.requested().into_iter().chain(self.due_report).min();
        least.map(|least| (least, self.next_number))
    }

    /// Takes the answer of the watch server. Returns the ID for each notification of this revision.
    pub fn progress(&mut self, revision: Revision, tag: u64) -> Vec<i64> {
        let mut due = Vec::new();
        if self.due_report.take_if(|least| *least <= revision).is_some() {
            for watcher in self.by_number.range_mut(..tag).map(|(_, watcher)| watcher) {
                let was_quiet = std::mem::replace(&mut watcher.is_quiet, true);
                if watcher.wants_progress && was_quiet && watcher.cursor.after <= revision {
                    due.push(watcher.id);
                }
            }
        }
        // The answer says nothing about watchers that were created after the question.
        while tag == self.next_number && self.requested().is_some_and(|least| least <= revision) {
            self.progress_requests.pop_front();
            due.push(NO_WATCHER);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::proto::WatchResponse;

    fn one_watcher() -> Watchers {
        let request = WatchCreateRequest { key: "k".into(), progress_notify: true, ..Default::default() };
        let mut watchers = Watchers::default();
        watchers.create(&request, cursor(&Keyspace::plain(), &request, 5)).expect("it is valid");
        watchers
    }

    #[test]
    fn a_periodic_report_waits_for_the_newest_revision_of_the_node() {
        let mut watchers = one_watcher();
        watchers.request_report(9);
        assert_eq!(watchers.wanted_progress(), Some((9, 1)));
        assert_eq!(watchers.progress(8, 1), [0; 0]);
        assert_eq!(watchers.progress(9, 1), [0]);
    }

    #[test]
    fn progress_does_not_go_back_after_a_move() {
        let mut watchers = one_watcher();
        watchers.request_progress(6);
        watchers.get(0).expect("it exists").reach(9);
        watchers.note_move();
        assert_eq!(watchers.progress(7, 1), [0; 0]);
        assert_eq!(watchers.progress(9, 1), [NO_WATCHER]);
    }

    #[test]
    fn heads_are_encoded_like_whole_responses() {
        let mut heads = Heads::default();
        for revision in [0, i64::MAX, 5] {
            for (watch_id, fragment) in [(-7, true), (0, false), (300, false), (0, true)] {
                let header = ResponseHeader { cluster_id: u64::MAX, member_id: 2, revision, raft_term: 3 };
                let whole =
                    WatchResponse { header: Some(header.clone()), watch_id, fragment, ..Default::default() };
                assert_eq!(heads.encode(header, watch_id, fragment), whole.encode_to_vec());
            }
        }
    }
}
