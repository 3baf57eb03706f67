//! The recent events of a port, and the watchers of a stream.
//!
//! A watcher is a cursor without a queue. It takes its events from [`Recent`], which one poll of the store fills for
//! all watchers of the node. A watcher that starts in the past, or has fallen behind, reads the history itself.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::keyspace::Keyspace;
use super::proto::{self, ResponseHeader, WatchCreateRequest, WatchResponse};
use crate::logic::kv::op::{Changes, Event, Revision};

/// The size of the recent events, beside the newest batch.
const RECENT_BYTES: usize = 8 << 20;

/// The approximate memory of a batch, an event and a watcher, without keys and values.
const OVERHEAD: usize = 128;

/// The number of requests for progress that a stream remembers. A later one is answered together with these.
const MAX_PROGRESS_REQUESTS: usize = 64;

/// The key of an event in an encoded [`WatchResponse`].
const EVENT_FIELD: u8 = (11 << 3) | 2;

/// The ID in responses that concern no single watcher.
pub(crate) const NO_WATCHER: i64 = -1;

/// An event, encoded once for all watchers.
#[derive(Debug)]
struct Encoded {
    /// The key in the store.
    key: Box<[u8]>,
    revision: Revision,
    is_deletion: bool,
    /// The message, which ends with the previous record.
    bytes: Vec<u8>,
    /// Its length without the previous record.
    without_previous: usize,
}

/// The events of whole revisions.
#[derive(Debug)]
pub(crate) struct Batch {
    upto: Revision,
    events: Vec<Encoded>,
    /// The positions of the events in the order of their keys, so that a watcher looks only at its own.
    by_key: Vec<usize>,
    bytes: usize,
}

impl Batch {
    /// Encodes the events that belong to the port.
    pub(crate) fn new(keys: &Keyspace, events: Vec<Event>, upto: Revision) -> Batch {
        let encode = |event: Event| {
            let (key, revision, is_deletion) =
                (event.record.key[..].into(), event.revision(), event.is_deletion());
            let kv = Some(keys.key_value(event.record));
            let mut bytes = proto::Event { kind: is_deletion.into(), kv, prev_kv: None }.encode_to_vec();
            let without_previous = bytes.len();
            let prev_kv = event.previous.map(|record| keys.key_value(record));
            bytes.extend(proto::Event { prev_kv, ..Default::default() }.encode_to_vec());
            Encoded { key, revision, is_deletion, bytes, without_previous }
        };
        let of_port = events.into_iter().filter(|event| keys.strip(&event.record.key).is_some());
        let events: Vec<Encoded> = of_port.map(encode).collect();
        let mut by_key: Vec<usize> = (0..events.len()).collect();
        by_key.sort_by_key(|position| &events[*position].key);
        let bytes: usize = events.iter().map(|event| OVERHEAD + event.key.len() + event.bytes.len()).sum();
        Batch { upto, events, by_key, bytes: OVERHEAD + bytes }
    }

    /// Returns the events that a cursor wants, in their order.
    fn select<'a>(&'a self, cursor: &Changes) -> impl Iterator<Item = &'a Encoded> + use<'a> {
        let first = self.by_key.partition_point(|position| *self.events[*position].key < *cursor.start);
        let covered =
            self.by_key[first..].iter().take_while(|position| cursor.covers(&self.events[**position].key));
        let mut positions: Vec<usize> =
            covered.copied().filter(|position| self.events[*position].revision > cursor.after).collect();
        positions.sort_unstable();
        positions.into_iter().map(|position| &self.events[position])
    }
}

/// All events of the port within the latest revisions.
#[derive(Debug)]
pub(crate) struct Recent {
    /// The revision before the first batch.
    floor: Revision,
    batches: VecDeque<Arc<Batch>>,
    bytes: usize,
}

impl Recent {
    pub(crate) fn after(floor: Revision) -> Recent {
        Recent { floor, batches: VecDeque::new(), bytes: 0 }
    }

    pub(crate) fn upto(&self) -> Revision {
        self.batches.back().map_or(self.floor, |batch| batch.upto)
    }

    /// Adds the events that follow, and forgets old ones.
    pub(crate) fn push(&mut self, batch: Batch) {
        while self.bytes > RECENT_BYTES
            && let Some(oldest) = self.batches.pop_front()
        {
            (self.floor, self.bytes) = (oldest.upto, self.bytes - oldest.bytes);
        }
        self.bytes += batch.bytes;
        self.batches.push_back(Arc::new(batch));
    }

    fn batches_after(&self, revision: Revision) -> impl Iterator<Item = &Arc<Batch>> {
        self.batches.range(self.batches.partition_point(|batch| batch.upto <= revision)..)
    }

    /// Whether the keys of a cursor may have changed. If they have not, it is moved forward.
    pub(crate) fn may_have_changed(&self, cursor: &mut Changes) -> bool {
        let changed = cursor.after < self.floor
            || self.batches_after(cursor.after).any(|batch| batch.select(cursor).next().is_some());
        if !changed {
            cursor.after = cursor.after.max(self.upto());
        }
        changed
    }
}

#[derive(Debug)]
struct Watcher {
    cursor: Changes,
    /// The revision below which no progress may be reported: that of its last event, or the one before its start.
    reached: Revision,
    /// Whether it starts in the past, and the store has not confirmed yet that this revision is not compacted.
    is_unconfirmed: bool,
    no_puts: bool,
    no_deletions: bool,
    accepts_fragments: bool,
    wants_progress: bool,
    /// Whether it has had no event since the last periodic report of progress.
    is_quiet: bool,
}

/// Where the next events of a watcher are.
#[derive(Debug)]
pub(crate) enum Source {
    Recent(Arc<Batch>),
    History(Changes),
}

/// The watchers of a stream.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    all: BTreeMap<i64, Watcher>,
    next_id: i64,
    bytes: usize,
    /// For each request for progress, the revision of the store at that time.
    progress_requests: VecDeque<Revision>,
}

/// Returns the cursor for a new watcher, given the current revision.
pub(crate) fn cursor(keys: &Keyspace, request: &WatchCreateRequest, current: Revision) -> Changes {
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
    let after = if request.start_revision > 0 { request.start_revision as Revision - 1 } else { current };
    let range = keys.range(&key, &request.range_end);
    // Copies do not keep the memory of the request.
    let (start, end) = (Bytes::copy_from_slice(&range.start), Bytes::copy_from_slice(&range.end));
    Changes { start, end, after, previous: request.prev_kv, ..Changes::default() }
}

impl Watchers {
    /// Adds a watcher, and returns its ID or the reason for the client.
    pub(crate) fn create(
        &mut self,
        request: &WatchCreateRequest,
        cursor: Changes,
    ) -> Result<i64, &'static str> {
        if cursor.start == cursor.end {
            return Err("mvcc: watcher range is empty");
        }
        let id = match request.watch_id {
            0 => {
                while self.all.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id if self.all.contains_key(&id) => {
                return Err("mvcc: duplicate watch ID provided on the WatchStream");
            }
            id => id,
        };
        self.bytes += footprint(&cursor);
        let watcher = Watcher {
            reached: cursor.after,
            cursor,
            is_unconfirmed: request.start_revision > 0,
            no_puts: request.filters.contains(&0),
            no_deletions: request.filters.contains(&1),
            accepts_fragments: request.fragment,
            wants_progress: request.progress_notify,
            is_quiet: true,
        };
        self.all.insert(id, watcher);
        Ok(id)
    }

    /// Removes a watcher. Returns whether it existed.
    pub(crate) fn cancel(&mut self, id: i64) -> bool {
        self.all.remove(&id).map(|watcher| self.bytes -= footprint(&watcher.cursor)).is_some()
    }

    /// Returns the approximate memory of the watchers.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn ids(&self) -> Vec<i64> {
        self.all.keys().copied().collect()
    }

    /// Returns where the next events of a watcher are; `None` if it has all.
    pub(crate) fn source(&self, id: i64, recent: &Recent) -> Option<Source> {
        let watcher = self.all.get(&id)?;
        if watcher.is_unconfirmed || watcher.cursor.after < recent.floor {
            return Some(Source::History(watcher.cursor.clone()));
        }
        recent.batches_after(watcher.cursor.after).next().cloned().map(Source::Recent)
    }

    /// Moves a watcher past a batch from its source, and returns the encoded responses. A client that reconnects
    /// continues after the revision of its last event, so a batch is split only for one that can join the fragments.
    pub(crate) fn deliver(
        &mut self,
        id: i64,
        batch: &Batch,
        header: impl Fn(Revision) -> ResponseHeader,
        fragment_bytes: usize,
    ) -> Vec<Vec<u8>> {
        let Some(watcher) = self.all.get_mut(&id) else { return Vec::new() };
        let mut responses: Vec<Vec<u8>> = Vec::new();
        for event in batch.select(&watcher.cursor) {
            let is_filtered = if event.is_deletion { watcher.no_deletions } else { watcher.no_puts };
            if is_filtered {
                continue;
            }
            let length = if watcher.cursor.previous { event.bytes.len() } else { event.without_previous };
            let fits = |last: &Vec<u8>| !watcher.accepts_fragments || last.len() + length <= fragment_bytes;
            if !responses.last().is_some_and(fits) {
                if let Some(full) = responses.last_mut() {
                    full.extend(WatchResponse { fragment: true, ..Default::default() }.encode_to_vec());
                }
                let first =
                    WatchResponse { header: Some(header(batch.upto)), watch_id: id, ..Default::default() };
                responses.push(first.encode_to_vec());
            }
            let response = responses.last_mut().expect("there is one");
            response.push(EVENT_FIELD);
            prost::encode_length_delimiter(length, response).expect("a vector grows");
            response.extend_from_slice(&event.bytes[..length]);
            (watcher.reached, watcher.is_quiet) = (event.revision, false);
        }
        (watcher.cursor.after, watcher.is_unconfirmed) = (watcher.cursor.after.max(batch.upto), false);
        responses
    }

    /// Notes a request for progress, given the current revision.
    pub(crate) fn request_progress(&mut self, current: Revision) {
        self.progress_requests.truncate(MAX_PROGRESS_REQUESTS - 1);
        self.progress_requests.push_back(current);
    }

    /// Returns the revision that answers the oldest request for progress, once all watchers have got that far.
    pub(crate) fn requested_progress(&mut self, recent: &Recent) -> Option<Revision> {
        let asked = *self.progress_requests.front()?;
        let revision =
            self.all.values().map(|watcher| watcher.cursor.after).fold(recent.upto(), Revision::min);
        let is_safe = self.all.values().all(|watcher| !watcher.is_unconfirmed && watcher.reached <= revision);
        self.progress_requests.pop_front_if(|_| is_safe && asked <= revision).map(|_| revision)
    }

    /// Returns the watchers that are due for a periodic report of progress, with their revisions.
    pub(crate) fn periodic_progress(&mut self, recent: &Recent) -> Vec<(i64, Revision)> {
        let due = self.all.iter_mut().filter_map(|(id, watcher)| {
            let was_quiet = std::mem::replace(&mut watcher.is_quiet, true);
            // A cursor beyond the recent events may be in the future.
            let is_known = !watcher.is_unconfirmed && watcher.cursor.after <= recent.upto();
            (watcher.wants_progress && was_quiet && is_known).then_some((*id, watcher.cursor.after))
        });
        due.collect()
    }
}

fn footprint(cursor: &Changes) -> usize {
    2 * OVERHEAD + cursor.start.len() + cursor.end.len()
}
