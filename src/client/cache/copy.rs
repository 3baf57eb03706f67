//! The keys of a cache, how current they are, and the updates that its subscribers have not read.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use imbl::OrdMap;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::CacheUpdate;
use crate::client::Cursor;
use crate::client::clock::LeaseClock;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Event, Lifetime, Range, Record, Revision};

const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);
const MAX_BACKLOG_BYTES: usize = 16 << 20;
/// About what an update needs in memory besides its events.
const UPDATE_OVERHEAD: usize = 400;

/// What a cache and its follower share.
pub(super) struct Shared {
    pub range: Range,
    pub copy: RwLock<LocalCopy>,
    /// Whether the program has dropped all clones of the cache. A stream may still keep the follower.
    pub is_dropped: AtomicBool,
    pub changed: Notify,
    pub schedule: Mutex<Schedule>,
    pub rescheduled: Notify,
}

/// When the copy must be confirmed.
pub(super) struct Schedule {
    pub interval: Duration,
    /// The number of calls that have asked for a confirmation. Times would not do, because two can be equal.
    pub round: u64,
}

/// The moment just before a linearizable read was sent.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    pub round: u64,
    /// By the clock that keeps running while the machine is suspended.
    at: Instant,
}

impl Asked {
    pub fn age(&self) -> Duration {
        LeaseClock::SYSTEM.now().saturating_duration_since(self.at)
    }
}

impl Shared {
    pub fn new(range: Range) -> Shared {
        Shared {
            range,
            copy: RwLock::default(),
            is_dropped: AtomicBool::new(false),
            changed: Notify::new(),
            schedule: Mutex::new(Schedule { interval: DEFAULT_INTERVAL, round: 0 }),
            rescheduled: Notify::new(),
        }
    }

    pub fn confirm_every(&self, interval: Duration) {
        let mut schedule = self.schedule.lock();
        schedule.interval = schedule.interval.min(interval);
        drop(schedule);
        self.request_round();
    }

    /// Asks for a confirmation, and returns its round.
    pub fn request_round(&self) -> u64 {
        let mut schedule = self.schedule.lock();
        schedule.round += 1;
        self.rescheduled.notify_waiters();
        schedule.round
    }

    pub fn ask(&self) -> Asked {
        Asked { round: self.schedule.lock().round, at: LeaseClock::SYSTEM.now() }
    }

    pub fn update<T>(&self, change: impl FnOnce(&mut LocalCopy) -> T) -> T {
        let result = change(&mut self.copy.write());
        self.changed.notify_waiters();
        result
    }
}

#[derive(Default)]
pub(super) struct LocalCopy {
    pub keys: OrdMap<Bytes, Record>,
    cursor: Cursor,
    /// For each shard, the last read whose revision the copy has reached. Empty before the first listing.
    confirmed: BTreeMap<ShardId, Asked>,
    /// The last error with its round, until all shards are confirmed again.
    pub failure: Option<(u64, ClerkError)>,
    pub has_ended: bool,
    backlogs: Vec<Weak<Mutex<Backlog>>>,
}

impl LocalCopy {
    pub fn is_loaded(&self) -> bool {
        !self.confirmed.is_empty()
    }

    pub fn age(&self) -> Duration {
        self.confirmed.values().min_by_key(|asked| asked.at).map_or(Duration::MAX, Asked::age)
    }

    pub fn has_confirmed(&self, round: u64) -> bool {
        self.is_loaded() && self.confirmed.values().all(|asked| asked.round >= round)
    }

    /// Describes why the copy is not confirmed.
    pub fn cause(&self) -> String {
        match &self.failure {
            Some((_, ClerkError::Timeout { cause, .. })) => cause.clone(),
            Some((_, error)) => error.to_string(),
            None => "the cluster has not answered yet".to_owned(),
        }
    }

    pub fn revision(&self, shard: ShardId) -> Revision {
        self.cursor.revision(shard).expect("the shard was listed")
    }

    pub fn confirm(&mut self, shard: ShardId, asked: Asked) {
        let is_oldest = self.confirmed.values().all(|other| self.confirmed[&shard].at <= other.at);
        if is_oldest {
            self.failure = None;
        }
        self.confirmed.insert(shard, asked);
    }

    /// Returns the events that lead from this copy to a listing. The revision of a deletion is unknown, and so 0.
    pub fn changes_to(&self, keys: &OrdMap<Bytes, Record>) -> Vec<Event> {
        if !self.is_loaded() {
            return Vec::new();
        }
        // Times to live count down, so they are not compared.
        let timeless = |record: &Record| Record { lifetime: Lifetime::Forever, ..record.clone() };
        let deletion = |old: &Record| Record {
            value: Bytes::new(),
            version: 0,
            created: 0,
            modified: 0,
            ..timeless(old)
        };
        let deleted = self.keys.values().filter(|old| !keys.contains_key(&old.key)).map(deletion);
        let changed =
            keys.values().filter(|new| self.keys.get(&new.key).map(timeless) != Some(timeless(new)));
        let event = |record: Record| Event { previous: self.keys.get(&record.key).cloned(), record };
        deleted.chain(changed.cloned()).map(event).collect()
    }

    /// Continues from a listing. Returns the old keys, which take long to free.
    pub fn restart(
        &mut self,
        keys: OrdMap<Bytes, Record>,
        changes: &[Event],
        cursor: Cursor,
        asked: Asked,
    ) -> OrdMap<Bytes, Record> {
        self.confirmed = cursor.revisions().map(|(shard, _)| (shard, asked)).collect();
        self.cursor = cursor;
        self.failure = None;
        self.publish(changes);
        std::mem::replace(&mut self.keys, keys)
    }

    /// Returns the keys with their age, without subscribers.
    pub fn frozen(&self) -> LocalCopy {
        LocalCopy {
            keys: self.keys.clone(),
            confirmed: self.confirmed.clone(),
            has_ended: true,
            ..LocalCopy::default()
        }
    }

    /// Applies the whole revisions of a shard up to `upto`, except those that another reply has brought.
    pub fn apply(&mut self, shard: ShardId, mut events: Vec<Event>, upto: Revision) {
        let applied = self.revision(shard);
        self.cursor.set(shard, applied.max(upto), 0);
        events.retain(|event| event.revision() > applied);
        for event in &mut events {
            event.previous = if event.is_deletion() {
                self.keys.remove(&event.record.key)
            } else {
                self.keys.insert(event.record.key.clone(), event.record.clone())
            };
        }
        self.publish(&events);
    }

    fn publish(&self, events: &[Event]) {
        if events.is_empty() {
            return;
        }
        for backlog in self.backlogs.iter().filter_map(Weak::upgrade) {
            backlog.lock().push(CacheUpdate {
                events: events.to_vec(),
                cursor: self.cursor.clone(),
                is_reset: false,
            });
        }
    }

    pub fn subscribe(&mut self) -> Arc<Mutex<Backlog>> {
        let backlog = Arc::default();
        self.backlogs.retain(|other| other.strong_count() > 0);
        self.backlogs.push(Arc::downgrade(&backlog));
        backlog
    }
}

/// What a subscriber has not read.
#[derive(Default)]
pub(super) struct Backlog {
    /// `None`: the subscriber needs all keys.
    updates: Option<VecDeque<CacheUpdate>>,
    bytes: usize,
}

fn bytes_of(update: &CacheUpdate) -> usize {
    let of_event = |it: &Event| {
        size_of::<Event>() + it.record.payload() + it.previous.as_ref().map_or(0, Record::payload)
    };
    UPDATE_OVERHEAD + update.events.iter().map(of_event).sum::<usize>()
}

impl Backlog {
    fn push(&mut self, update: CacheUpdate) {
        let Some(updates) = &mut self.updates else { return };
        self.bytes += bytes_of(&update);
        updates.push_back(update);
        if self.bytes > MAX_BACKLOG_BYTES {
            *self = Backlog::default();
        }
    }

    pub fn take(&mut self, copy: &LocalCopy) -> Option<CacheUpdate> {
        if let Some(updates) = &mut self.updates {
            return updates.pop_front().inspect(|update| self.bytes -= bytes_of(update));
        }
        if !copy.is_loaded() {
            return None;
        }
        self.updates = Some(VecDeque::new());
        let events =
            copy.keys.values().map(|record| Event { record: record.clone(), previous: None }).collect();
        Some(CacheUpdate { events, cursor: copy.cursor.clone(), is_reset: true })
    }
}
