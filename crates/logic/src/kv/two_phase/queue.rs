//! The requests that wait for reserved keys, at the leader of a shard.
//!
//! The store decides whether an entry conflicts. The queue only makes that fair: parts get their keys and their space
//! in the order of their age, and the writes of a session stay in the order of their arrival.
//!
//! Each waiter sleeps until one thing has happened, mostly that the waiter just ahead of it has left. So the end of a
//! transaction costs the same, however many wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::claims::{Blocker, Claim};
use super::index::Claims;
use super::state::{Transactions, exceeds_limits, footprint};
use super::step::{Attempt, TxnId};
use crate::ids::ShardId;
use crate::kv::op::{LeaseId, Txn};

/// A request is answered after this time, which is less than clients and coordinators wait for an answer.
pub const MAX_WAIT: Duration = Duration::from_millis(500);

/// A part that was proposed counts as lost after this time, if nothing else has told.
const MAX_PROPOSAL_AGE: Duration = Duration::from_secs(30);

/// The memory for the requests, and what a request and each of its claims count beside their keys and values.
const MAX_BYTES: usize = 16 << 20;
const REQUEST_BYTES: usize = 3840;
const CLAIM_BYTES: usize = 256;

/// What a request does with its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// It reads or writes them at once. It takes the age of the attempt that is in its way.
    Use { behind: Attempt, session: Option<LeaseId> },
    /// It reserves them, and takes this much of the space for parts; see [`Step::Prepare`](super::Step::Prepare).
    Reserve { attempt: Attempt, is_first: bool, bytes: u64 },
}

impl Want {
    /// Returns what a part wants.
    pub fn of_part(attempt: Attempt, is_first: bool, part: &Txn) -> Want {
        Want::Reserve { attempt, is_first, bytes: footprint(part) }
    }

    fn attempt(self) -> Attempt {
        let (Want::Use { behind: attempt, .. } | Want::Reserve { attempt, .. }) = self;
        attempt
    }
}

/// Why a request leaves the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Departure {
    /// Its keys are free. Execute the requests in the order in which they leave.
    Go,
    /// It is a part that must not wait, because an older transaction may wait for its other parts.
    Conflict,
    /// It is a part whose coordinator needs an answer. That asks again, and the part returns to its place.
    Waiting,
    /// It has waited long enough for this reservation, or would wait for one that is stuck.
    Blocked(Blocker),
    /// The queue is full, and all others in it are older.
    Full,
}

/// The place of a waiter: its age, and then the number of its arrival.
type Place = (Attempt, u64);

/// What a waiter sleeps for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wakeup {
    /// An entry of this attempt is applied.
    Applied(TxnId),
    /// The waiter with this number of arrival leaves.
    Left(u64),
    /// An entry of any attempt is applied, which may free space.
    Space,
    /// Only its time limit.
    Timeout,
}

enum Next {
    Leave(Departure),
    Sleep(Wakeup),
}

struct Waiter<R> {
    request: R,
    want: Want,
    claims: Vec<Claim>,
    bytes: usize,
    until: Duration,
    /// Whether it is a part that was proposed already when it arrived. It would repeat a trial that is slow.
    is_copy: bool,
    /// `None` while it is due for a review.
    wakeup: Option<Wakeup>,
}

/// A part that is proposed and not applied. Its keys and its space count as taken.
struct Proposed {
    attempt: Attempt,
    claims: Vec<Claim>,
    bytes: u64,
    lost_at: Duration,
}

/// The waiting requests of a shard.
pub struct Queue<R> {
    shard: ShardId,
    /// By the number of their arrival, which is also the order of their time limits.
    waiters: BTreeMap<u64, Waiter<R>>,
    arrivals: u64,
    bytes: usize,
    places: BTreeSet<Place>,
    claims: Claims<Place>,
    sleeping: BTreeSet<(Wakeup, Place)>,
    due: BTreeSet<Place>,
    /// The parts that have found no space.
    short_of_space: BTreeSet<Place>,
    /// The writes of each session, by the number of their arrival.
    sessions: BTreeSet<(LeaseId, u64)>,
    /// The requests that older ones have pushed out.
    displaced: Vec<R>,
    proposed: BTreeMap<TxnId, Proposed>,
    proposed_claims: Claims<Attempt>,
    proposed_bytes: u64,
    /// The highest number of an attempt that has waited here.
    clock: u64,
}

impl<R> Queue<R> {
    /// Creates an empty queue.
    pub fn new(shard: ShardId) -> Self {
        Queue {
            shard,
            waiters: BTreeMap::new(),
            arrivals: 0,
            bytes: 0,
            places: BTreeSet::new(),
            claims: Claims::default(),
            sleeping: BTreeSet::new(),
            due: BTreeSet::new(),
            short_of_space: BTreeSet::new(),
            sessions: BTreeSet::new(),
            displaced: Vec::new(),
            proposed: BTreeMap::new(),
            proposed_claims: Claims::default(),
            proposed_bytes: 0,
            clock: 0,
        }
    }

    /// Whether no request waits, and no part is on its way into the log.
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty() && self.proposed.is_empty() && self.displaced.is_empty()
    }

    /// Whether a request was added or woken since the last review.
    pub fn is_review_due(&self) -> bool {
        !self.due.is_empty() || !self.displaced.is_empty()
    }

    /// Returns the clock for votes. The store has not seen the attempts that wait, but their rivals must grow younger.
    pub fn clock(&self) -> u64 {
        self.clock
    }

    /// Whether a new part can be proposed without overtaking a request, meeting a reservation or exceeding a limit.
    pub fn is_free(&self, part: &Txn, claims: &[Claim], state: &Transactions) -> bool {
        self.short_of_space.is_empty()
            && self.has_space(footprint(part), claims, state)
            && self.reservation(claims, state, None).is_none()
            && self.claims.conflict(claims, None).is_none()
    }

    /// Whether a part is proposed and not applied.
    pub fn is_proposed(&self, id: TxnId) -> bool {
        self.proposed.contains_key(&id)
    }

    /// Notes that a part is proposed without having waited.
    pub fn note_proposed(&mut self, attempt: Attempt, part: &Txn, claims: Vec<Claim>, now: Duration) {
        self.add_proposed(attempt, claims, footprint(part), now);
    }

    fn add_proposed(&mut self, attempt: Attempt, claims: Vec<Claim>, bytes: u64, now: Duration) {
        self.proposed_claims.add(attempt, &claims);
        self.proposed_bytes += bytes;
        let proposed = Proposed { attempt, claims, bytes, lost_at: now + MAX_PROPOSAL_AGE };
        let earlier = self.proposed.insert(attempt.id, proposed);
        assert!(earlier.is_none(), "a part is proposed once at a time");
    }

    /// Notes that a proposal has failed, which may be that of any part.
    pub fn note_refusal(&mut self) {
        while let Some(&id) = self.proposed.keys().next() {
            self.note_applied(id);
        }
    }

    /// Notes that an entry of this attempt was applied, so that the state shows whether it has its keys.
    pub fn note_applied(&mut self, id: TxnId) {
        if let Some(Proposed { attempt, claims, bytes, .. }) = self.proposed.remove(&id) {
            self.proposed_claims.remove(attempt, &claims);
            self.proposed_bytes -= bytes;
        }
        self.wake(Wakeup::Applied(id));
        self.wake(Wakeup::Space);
    }

    /// Returns the attempt that a new write of a session must wait behind, if there is one. Proposing the write would
    /// let the next ones of its session overtake it, while the store sends it back.
    pub fn obstacle(
        &self,
        session: LeaseId,
        claims: &[Claim],
        state: &Transactions,
        time_ms: u64,
    ) -> Option<Attempt> {
        let reserved = self.reservation(claims, state, None).map(|blocker| blocker.attempt);
        // The write may be a retry whose reply is stored. Only the store can tell, and that must not wait forever.
        if reserved.is_some_and(|attempt| state.is_stuck(attempt.id, time_ms)) {
            return None;
        }
        reserved.or_else(|| Some(self.waiters[&self.write_before(session, u64::MAX)?].want.attempt()))
    }

    fn write_before(&self, session: LeaseId, arrival: u64) -> Option<u64> {
        self.sessions.range((session, 0)..(session, arrival)).next_back().map(|(_, earlier)| *earlier)
    }

    /// Adds a request of this size in bytes. A [review](Self::review) must follow.
    pub fn add(&mut self, request: R, want: Want, claims: Vec<Claim>, bytes: usize, now: Duration) {
        self.arrivals += 1;
        let place = (want.attempt(), self.arrivals);
        let bytes = bytes + REQUEST_BYTES + CLAIM_BYTES * claims.len();
        while self.bytes + bytes > MAX_BYTES
            && let Some(&youngest) = self.places.last()
        {
            if youngest < place {
                return self.displaced.push(request);
            }
            let waiter = self.remove(youngest);
            self.displaced.push(waiter.request);
        }
        let mut is_copy = false;
        match want {
            Want::Reserve { attempt, .. } => {
                self.clock = self.clock.max(attempt.id.number);
                is_copy = self.is_proposed(attempt.id);
            }
            Want::Use { session: Some(session), .. } => drop(self.sessions.insert((session, self.arrivals))),
            Want::Use { session: None, .. } => {}
        }
        let claims = if is_copy { Vec::new() } else { claims };
        self.claims.add(place, &claims);
        self.bytes += bytes;
        self.places.insert(place);
        self.due.insert(place);
        let waiter = Waiter { request, want, claims, bytes, until: now + MAX_WAIT, is_copy, wakeup: None };
        self.waiters.insert(self.arrivals, waiter);
    }

    fn remove(&mut self, place: Place) -> Waiter<R> {
        let (_, arrival) = place;
        let waiter = self.waiters.remove(&arrival).expect("each place has a waiter");
        self.bytes -= waiter.bytes;
        self.places.remove(&place);
        self.claims.remove(place, &waiter.claims);
        self.short_of_space.remove(&place);
        self.due.remove(&place);
        if let Some(wakeup) = waiter.wakeup {
            self.sleeping.remove(&(wakeup, place));
        }
        if let Want::Use { session: Some(session), .. } = waiter.want {
            self.sessions.remove(&(session, arrival));
        }
        self.wake(Wakeup::Left(arrival));
        waiter
    }

    fn wake(&mut self, wakeup: Wakeup) {
        while let Some(&(found, place)) = self.sleeping.range((wakeup, (Attempt::OLDEST, 0))..).next()
            && found == wakeup
        {
            self.sleeping.remove(&(wakeup, place));
            self.waiters.get_mut(&place.1).expect("each place has a waiter").wakeup = None;
            self.due.insert(place);
        }
    }

    /// Removes and returns all requests.
    pub fn take_all(&mut self) -> impl Iterator<Item = R> + use<R> {
        let Queue { waiters, displaced, .. } = std::mem::replace(self, Queue::new(self.shard));
        waiters.into_values().map(|waiter| waiter.request).chain(displaced)
    }

    /// Lets time pass: wakes the requests that have waited long enough. A [review](Self::review) must follow.
    pub fn tick(&mut self, now: Duration) {
        let lost = self.proposed.iter().filter(|(_, proposed)| proposed.lost_at <= now);
        for id in lost.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.note_applied(id);
        }
        for (arrival, waiter) in self.waiters.iter_mut().take_while(|(_, waiter)| waiter.until <= now) {
            let place = (waiter.want.attempt(), *arrival);
            if let Some(wakeup) = waiter.wakeup.take() {
                self.sleeping.remove(&(wakeup, place));
                self.due.insert(place);
            }
        }
    }

    /// Removes and returns the requests that need not or must not wait any longer. `time_ms` is the log time, and
    /// `is_silent` tells whether a shard has stopped answering.
    pub fn review(
        &mut self,
        state: &Transactions,
        time_ms: u64,
        now: Duration,
        is_silent: &dyn Fn(ShardId) -> bool,
    ) -> Vec<(R, Departure)> {
        let mut leaving: Vec<_> = self.displaced.drain(..).map(|it| (it, Departure::Full)).collect();
        // A home that answers will end its attempt, however slowly. Giving up would only cost the waiters their age.
        let is_abandoned = |id: TxnId| state.is_stuck(id, time_ms) && is_silent(id.home);
        while let Some(place) = self.due.pop_first() {
            let next = match self.waiters[&place.1].want {
                Want::Use { session, .. } => self.next_of_use(place, session, state, time_ms, now),
                Want::Reserve { is_first, bytes, .. } => {
                    self.next_of_part(place, is_first, bytes, state, &is_abandoned, now)
                }
            };
            match next {
                Next::Sleep(wakeup) => {
                    self.waiters.get_mut(&place.1).expect("each place has a waiter").wakeup = Some(wakeup);
                    self.sleeping.insert((wakeup, place));
                }
                Next::Leave(departure) => {
                    let Waiter { request, want, claims, .. } = self.remove(place);
                    if let (Departure::Go, Want::Reserve { attempt, bytes, .. }) = (&departure, want) {
                        self.add_proposed(attempt, claims, bytes, now);
                    }
                    leaving.push((request, departure));
                }
            }
        }
        leaving
    }

    /// Returns a conflicting claim of a part that is prepared or proposed, and older than `below` if that is given.
    fn reservation(&self, claims: &[Claim], state: &Transactions, below: Option<Attempt>) -> Option<Blocker> {
        let found = state.claims.conflict(claims, below);
        found.or_else(|| self.proposed_claims.conflict(claims, below)).map(Blocker::from)
    }

    fn has_space(&self, bytes: u64, claims: &[Claim], state: &Transactions) -> bool {
        let is_alone = !state.has_parts() && self.proposed.is_empty();
        let ranges = state.claims.ranges() + self.proposed_claims.ranges();
        is_alone || !exceeds_limits(state.held_bytes + self.proposed_bytes + bytes, ranges, claims)
    }

    /// Decides about a read or a write. It delays no part, so it need not wait for the parts ahead of it.
    fn next_of_use(
        &self,
        (_, arrival): Place,
        session: Option<LeaseId>,
        state: &Transactions,
        time_ms: u64,
        now: Duration,
    ) -> Next {
        // The earlier write reaches its time limit first, so this one is not late for long.
        if let Some(earlier) = session.and_then(|session| self.write_before(session, arrival)) {
            return Next::Sleep(Wakeup::Left(earlier));
        }
        let waiter = &self.waiters[&arrival];
        let Some(blocker) = self.reservation(&waiter.claims, state, None) else {
            return Next::Leave(Departure::Go);
        };
        if now >= waiter.until || state.is_stuck(blocker.attempt.id, time_ms) {
            return Next::Leave(Departure::Blocked(blocker));
        }
        Next::Sleep(Wakeup::Applied(blocker.attempt.id))
    }

    /// Decides about a part: it needs its keys first, and then its space.
    fn next_of_part(
        &mut self,
        place: Place,
        is_first: bool,
        bytes: u64,
        state: &Transactions,
        is_abandoned: &dyn Fn(TxnId) -> bool,
        now: Duration,
    ) -> Next {
        let (attempt, arrival) = place;
        let Waiter { claims, until, is_copy, .. } = &self.waiters[&arrival];
        let is_late = now >= *until;
        let sleep = |wakeup| if is_late { Next::Leave(Departure::Waiting) } else { Next::Sleep(wakeup) };
        if *is_copy {
            return sleep(Wakeup::Timeout);
        }
        if self.is_proposed(attempt.id) {
            return sleep(Wakeup::Applied(attempt.id));
        }
        // It reserves nothing, and only votes again.
        if state.held.contains_key(&attempt.id) || state.is_over(attempt.id, self.shard) {
            return Next::Leave(Departure::Go);
        }

        let reservation = self.reservation(claims, state, None);
        if let Some(blocker) = &reservation
            && is_abandoned(blocker.attempt.id)
        {
            return Next::Leave(Departure::Blocked(blocker.clone()));
        }
        // An attempt that has reserved keys elsewhere must not wait for an older one, which may wait for these keys.
        let older = attempt.first_of_transaction();
        if !is_first
            && (self.reservation(claims, state, Some(older)).is_some()
                || self.claims.conflict(claims, Some((older, 0))).is_some())
        {
            return Next::Leave(Departure::Conflict);
        }
        if let Some((_, (_, ahead))) = self.claims.conflict(claims, Some(place)) {
            return sleep(Wakeup::Left(ahead));
        }
        if let Some(blocker) = reservation {
            return sleep(Wakeup::Applied(blocker.attempt.id));
        }

        let ahead = self.short_of_space.range(..place).next_back().map(|(_, ahead)| *ahead);
        if ahead.is_none() && self.has_space(bytes, claims, state) {
            return Next::Leave(Departure::Go);
        }
        // All parts share the space, so the same rule holds against each of them.
        let waiting = self.short_of_space.first().map(|(first, _)| *first);
        let rivals = [waiting, state.claims.oldest(), self.proposed_claims.oldest()];
        if !is_first && rivals.into_iter().flatten().any(|rival| rival < older) {
            return Next::Leave(Departure::Conflict);
        }
        // Space that never comes back must not hold up the smaller parts behind this one.
        if is_late
            && ahead.is_none()
            && let Some(blocker) = state.any_claim_of(is_abandoned)
        {
            return Next::Leave(Departure::Blocked(blocker));
        }
        self.short_of_space.insert(place);
        sleep(ahead.map_or(Wakeup::Space, Wakeup::Left))
    }
}
