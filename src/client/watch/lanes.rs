//! The connections on which watches, caches and the waiters of locks wait.
//!
//! A waiting poll is one of the unanswered requests of its connection, which a node limits. So only the first watches
//! of a client share the connections of its other calls. Further ones get *lanes*: clerks of their own, on the same
//! thread, which end with their last watch, except for the newest.
//! Each shard of a watch has a *seat* in a lane.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::client::Client;
use crate::client::runtime::ClerkRuntime;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::messages::call::Action;
use crate::messages::client::Answer;

/// The deadline of a call, in addition to the time that it may wait at the server.
const PATIENCE: Duration = Duration::from_secs(30);

/// How long an answer waits for the connections that show which cluster it came from, and how often they are checked.
const DOUBT_TIMEOUT: Duration = Duration::from_secs(3);
const DOUBT_INTERVAL: Duration = Duration::from_millis(20);

/// The lanes of a client.
#[derive(Debug)]
pub(in crate::client) struct Lanes {
    /// Uses the clerk of the client.
    first: Arc<Lane>,
    others: Mutex<Vec<Weak<Lane>>>,
    /// Stays open, so that a program that starts and drops many watches does not connect for each.
    newest: Mutex<Option<Arc<Lane>>>,
    max_in_flight: usize,
}

#[derive(Debug)]
struct Lane {
    /// Stays empty in the first lane.
    runtime: OnceCell<Arc<ClerkRuntime>>,
    seats: Mutex<Seats>,
}

#[derive(Debug)]
struct Seats {
    /// Negative while abandoned polls use more than the free seats.
    free: isize,
    /// When each abandoned poll ends at the server.
    abandoned: BinaryHeap<Reverse<Instant>>,
}

impl Seats {
    fn forget_ended(&mut self) {
        while self.abandoned.peek().is_some_and(|Reverse(end)| *end <= Instant::now()) {
            self.abandoned.pop();
            self.free += 1;
        }
    }
}

impl Lane {
    fn new(seats: usize) -> Arc<Lane> {
        let seats = Seats { free: seats.cast_signed(), abandoned: BinaryHeap::new() };
        Arc::new(Lane { runtime: OnceCell::new(), seats: Mutex::new(seats) })
    }

    fn take_seat(&self) -> bool {
        let mut seats = self.seats.lock();
        seats.forget_ended();
        let has_one = seats.free > 0;
        seats.free -= isize::from(has_one);
        has_one
    }
}

impl Lanes {
    /// Creates the lanes for connections with this many unanswered requests.
    pub(in crate::client) fn new(max_in_flight: usize) -> Lanes {
        Lanes {
            first: Lane::new(max_in_flight / 4),
            others: Mutex::default(),
            newest: Mutex::default(),
            max_in_flight,
        }
    }

    /// Takes a seat, and returns its lane.
    fn take_seat(&self) -> Arc<Lane> {
        if self.first.take_seat() {
            return self.first.clone();
        }
        let mut others = self.others.lock();
        others.retain(|lane| lane.strong_count() > 0);
        others.iter().filter_map(Weak::upgrade).find(|lane| lane.take_seat()).unwrap_or_else(|| {
            // The rest is for polls that the clerk repeats while the server still has them.
            let lane = Lane::new((self.max_in_flight / 4 * 3).saturating_sub(1));
            others.push(Arc::downgrade(&lane));
            *self.newest.lock() = Some(lane.clone());
            lane
        })
    }
}

/// The right to have one poll wait at a shard.
pub(in crate::client) struct Seat {
    pub shard: ShardId,
    /// Sends to the shard, through the lane.
    pub client: Client,
    /// The gaps in the contact of its clerk when the position of the watch was read.
    gaps: AtomicU64,
    /// The last gap in contact for which this seat has already waited in `await_certainty`.
    doubted_in: AtomicU64,
    lane: Arc<Lane>,
    /// Keeps the thread of the lane running.
    _owner: Arc<ClerkRuntime>,
}

impl Client {
    /// Takes a seat for each shard.
    pub(in crate::client) async fn take_seats(
        &self,
        shards: &[ShardId],
    ) -> Result<Vec<Arc<Seat>>, ClerkError> {
        let lanes = &self.runtime.lanes;
        let mut seats = Vec::new();
        for &shard in shards {
            let client = self.with_shard(shard).with_deadline(PATIENCE);
            let mut seat = Seat {
                shard,
                client,
                gaps: 0.into(),
                doubted_in: 0.into(),
                lane: lanes.take_seat(),
                _owner: self.runtime.clone(),
            };
            if !Arc::ptr_eq(&seat.lane, &lanes.first) {
                let start = || async { self.runtime.start_another(self.token.clone()).await.map(Arc::new) };
                seat.client.runtime = seat.lane.runtime.get_or_try_init(start).await?.clone();
            }
            seat.begin();
            seats.push(Arc::new(seat));
        }
        Ok(seats)
    }
}

impl Seat {
    /// Notes that the position of the watch is read now.
    pub(in crate::client) fn begin(&self) {
        self.gaps.store(self.client.runtime.reports.continuity.lock().gaps, Ordering::Relaxed);
    }

    /// Whether the data of the cluster may have been replaced since [`begin`](Self::begin).
    pub(in crate::client) fn has_gap(&self) -> bool {
        self.client.runtime.reports.continuity.lock().gaps > self.gaps.load(Ordering::Relaxed)
    }

    /// Whether another cluster has answered since [`begin`](Self::begin).
    pub(super) fn is_replaced(&self) -> bool {
        self.client.runtime.reports.continuity.lock().replaced_in > self.gaps.load(Ordering::Relaxed)
    }

    /// Waits while it is uncertain whether an answer came from a different cluster. The first node may answer before
    /// the clerk has reached a second one. If no other node is reachable, the first may merely have been healed, so the
    /// wait has a limit.
    pub(super) async fn await_certainty(&self) {
        let doubted_in = || self.client.runtime.reports.continuity.lock().doubted_in;
        let gap = doubted_in();
        if gap <= self.gaps.load(Ordering::Relaxed) || gap == self.doubted_in.load(Ordering::Relaxed) {
            return;
        }
        let end = Instant::now() + DOUBT_TIMEOUT;
        while doubted_in() == gap && Instant::now() < end {
            tokio::time::sleep(DOUBT_INTERVAL).await;
        }
        self.doubted_in.store(gap, Ordering::Relaxed);
    }

    /// Makes a call that may wait at the server for this time.
    pub(in crate::client) async fn call(&self, action: Action, wait: Duration) -> Result<Answer, ClerkError> {
        let mut waiting = Waiting { lane: &self.lane, end: Some(Instant::now() + wait) };
        let outcome = self.client.with_deadline(wait + PATIENCE).call(action).await;
        waiting.end.take();
        outcome
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.lane.seats.lock().free += 1;
    }
}

/// A poll in progress. The server does not learn that it was dropped, so it then keeps a seat until its `end`.
/// Otherwise a program that starts and drops many watches would use up the requests of its connection.
struct Waiting<'a> {
    lane: &'a Lane,
    end: Option<Instant>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Some(end) = self.end else { return };
        let mut seats = self.lane.seats.lock();
        seats.forget_ended();
        seats.abandoned.push(Reverse(end));
        seats.free -= 1;
    }
}
