//! The requests that wait for reserved keys, at the leader of a shard.
//!
//! The store decides whether an entry conflicts. The queue only makes that fair: parts get their keys and their space
//! in the order of their age, and the writes of a session stay in the order of their arrival.
//!
//! Each waiter sleeps until one specific event, usually the departure of the waiter just ahead of it. So the cost of
//! ending a transaction does not depend on the number of waiters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::claims::{Blocker, Claim};
use super::index::Claims;
use super::state::{Transactions, exceeds_limits, footprint};
use super::step::{Attempt, TxnId};
use crate::ids::ShardId;
use crate::kv::op::{LeaseId, Txn};

/// The longest time that a request waits without an answer. It is below the timeouts of clients and coordinators.
pub const MAX_WAIT: Duration = Duration::from_millis(500);

/// A proposed part counts as lost if its outcome is still unknown after this time.
const MAX_PROPOSAL_AGE: Duration = Duration::from_secs(30);

/// The memory limit of the queue, and the overhead of each request and each claim beyond their keys and values.
const MAX_BYTES: usize = 16 << 20;
const REQUEST_BYTES: usize = 3840;
const CLAIM_BYTES: usize = 256;

/// What a request does with its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// The request reads or writes the keys in one step. It queues with the age of the attempt that blocks it.
    Use { behind: Attempt, session: Option<LeaseId> },
    /// The request reserves the keys, and takes `bytes` of the space for parts; see
    /// [`Step::Prepare`](super::Step::Prepare).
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

/// Why a request is returned from the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The request's keys are free. Execute the requests in the order in which they leave.
    Go,
    /// The request is a part that must not wait, because an older transaction may be waiting for its other parts.
    Conflict,
    /// The request is a part whose coordinator needs an answer. The coordinator asks again, and the part keeps its
    /// place meanwhile.
    Waiting,
    /// The request has timed out waiting for this reservation, or the reservation is stuck.
    Blocked(Blocker),
    /// The queue is full, and all other requests in it are older.
    Full,
}

/// The place of a waiter: its age, and then the number of its arrival.
type QueuePosition = (Attempt, u64);

/// The event that wakes a waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wakeup {
    /// An entry of this attempt is applied.
    Applied(TxnId),
    /// The waiter with this arrival number leaves.
    Left(u64),
    /// An entry of any attempt is applied, which may free space.
    Space,
    /// The waiter times out, or its coordinator asks again.
    Timeout,
}

enum Next {
    Leave(Departure),
    Sleep(Wakeup),
}

struct Waiter<R> {
    /// `None` for a part that was answered with `Waiting`, until its coordinator asks again.
    request: Option<R>,
    want: Want,
    claims: Vec<Claim>,
    bytes: usize,
    until: Duration,
    /// Whether the waiter duplicates a part that was already proposed. Proposing it again would repeat a slow trial.
    is_copy: bool,
    /// The event that the waiter sleeps until; `None` while the waiter is due for a review.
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
    /// The waiters, by arrival number.
    waiters: BTreeMap<u64, Waiter<R>>,
    time_limits: BTreeSet<(Duration, QueuePosition)>,
    parts: BTreeMap<TxnId, QueuePosition>,
    arrivals: u64,
    bytes: usize,
    places: BTreeSet<QueuePosition>,
    claims: Claims<QueuePosition>,
    sleeping: BTreeSet<(Wakeup, QueuePosition)>,
    due: BTreeSet<QueuePosition>,
    /// The parts that have found no space.
    short_of_space: BTreeSet<QueuePosition>,
    /// The writes of each session, by the number of their arrival.
    sessions: BTreeSet<(LeaseId, u64)>,
    /// The requests that were evicted or superseded by other requests. The next review returns them.
    displaced: Vec<(R, Departure)>,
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
            time_limits: BTreeSet::new(),
            parts: BTreeMap::new(),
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

    /// Returns the Lamport clock to report in votes. The store has not seen the waiting attempts, but new transactions
    /// that compete with them must be younger.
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

    /// Notes that a proposal was refused. It could belong to any proposed part, so all of them are cleared.
    pub fn note_refusal(&mut self) {
        while let Some(&id) = self.proposed.keys().next() {
            self.note_applied(id);
        }
    }

    /// Notes that an entry of this attempt was applied. From then on, the store shows whether the attempt holds its
    /// keys.
    pub fn note_applied(&mut self, id: TxnId) {
        if let Some(Proposed { attempt, claims, bytes, .. }) = self.proposed.remove(&id) {
            self.proposed_claims.remove(attempt, &claims);
            self.proposed_bytes -= bytes;
            if self.proposed.is_empty() {
                assert_eq!(self.proposed_bytes, 0, "only proposed parts may take space");
                assert!(self.proposed_claims.oldest().is_none(), "only proposed parts may claim keys");
            }
        }
        if let Some(&place) = self.parts.get(&id) {
            self.wake_at(place);
        }
        self.wake(Wakeup::Applied(id));
        self.wake(Wakeup::Space);
    }

    /// Returns the attempt that a new write of a session must wait behind, if any. If the write were proposed, the
    /// store would reject it, and later writes of the session could overtake it.
    pub fn obstacle(
        &self,
        session: LeaseId,
        claims: &[Claim],
        state: &Transactions,
        time_ms: u64,
    ) -> Option<Attempt> {
        let reserved = self.reservation(claims, state, None).map(|blocker| blocker.attempt);
        // The write may be a retry whose reply is stored. Only the store can tell, so the write must not wait behind a
        // stuck transaction.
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
        let attempt = want.attempt();
        let is_part = matches!(want, Want::Reserve { .. });
        if is_part && let Some(&place) = self.parts.get(&attempt.id) {
            return self.ask_again(place, request, now);
        }
        self.arrivals += 1;
        let place = (attempt, self.arrivals);
        let bytes = bytes + REQUEST_BYTES + CLAIM_BYTES * claims.len();
        // The youngest give way, so that a full queue cannot starve the oldest transaction.
        while self.bytes + bytes > MAX_BYTES
            && let Some(&youngest) = self.places.last()
        {
            if youngest < place {
                return self.displaced.push((request, Departure::Full));
            }
            if let Some(request) = self.remove(youngest).request {
                self.displaced.push((request, Departure::Full));
            }
        }
        let is_copy = is_part && self.is_proposed(attempt.id);
        if is_part {
            self.clock = self.clock.max(attempt.id.number);
        }
        if is_part && !is_copy {
            self.parts.insert(attempt.id, place);
        }
        if let Want::Use { session: Some(session), .. } = want {
            self.sessions.insert((session, self.arrivals));
        }
        let claims = if is_copy { Vec::new() } else { claims };
        let until = now + MAX_WAIT;
        self.claims.add(place, &claims);
        self.bytes += bytes;
        self.places.insert(place);
        self.time_limits.insert((until, place));
        self.due.insert(place);
        let waiter = Waiter { request: Some(request), want, claims, bytes, until, is_copy, wakeup: None };
        self.waiters.insert(self.arrivals, waiter);
    }

    /// Replaces the request of a waiting part with the coordinator's newest request.
    fn ask_again(&mut self, place: QueuePosition, request: R, now: Duration) {
        self.extend_time(place, now);
        let waiter = self.waiter_at(place);
        let has_missed_turn = waiter.wakeup == Some(Wakeup::Timeout);
        if let Some(earlier) = waiter.request.replace(request) {
            self.displaced.push((earlier, Departure::Waiting));
        }
        if has_missed_turn {
            self.wake_at(place);
        }
    }

    fn waiter_at(&mut self, (_, arrival): QueuePosition) -> &mut Waiter<R> {
        self.waiters.get_mut(&arrival).expect("each place has a waiter")
    }

    fn extend_time(&mut self, place: QueuePosition, now: Duration) {
        let earlier = std::mem::replace(&mut self.waiter_at(place).until, now + MAX_WAIT);
        self.time_limits.remove(&(earlier, place));
        self.time_limits.insert((now + MAX_WAIT, place));
    }

    fn remove(&mut self, place: QueuePosition) -> Waiter<R> {
        let (attempt, arrival) = place;
        let waiter = self.waiters.remove(&arrival).expect("each place has a waiter");
        self.bytes -= waiter.bytes;
        self.places.remove(&place);
        self.time_limits.remove(&(waiter.until, place));
        self.claims.remove(place, &waiter.claims);
        self.short_of_space.remove(&place);
        self.due.remove(&place);
        if let Some(wakeup) = waiter.wakeup {
            self.sleeping.remove(&(wakeup, place));
        }
        if self.parts.get(&attempt.id) == Some(&place) {
            self.parts.remove(&attempt.id);
        }
        if let Want::Use { session: Some(session), .. } = waiter.want {
            self.sessions.remove(&(session, arrival));
        }
        assert_eq!(self.places.len(), self.waiters.len(), "each waiter must have one place");
        assert_eq!(self.time_limits.len(), self.waiters.len(), "each waiter must have one time limit");
        if self.waiters.is_empty() {
            assert_eq!(self.bytes, 0, "only waiters may take space");
            assert!(self.claims.oldest().is_none(), "only waiters may claim keys");
            assert!(self.parts.is_empty() && self.sessions.is_empty(), "only waiters may be indexed");
        }
        self.wake(Wakeup::Left(arrival));
        waiter
    }

    fn wake(&mut self, wakeup: Wakeup) {
        while let Some(&(found, place)) = self.sleeping.range((wakeup, (Attempt::OLDEST, 0))..).next()
            && found == wakeup
        {
            self.wake_at(place);
        }
    }

    fn wake_at(&mut self, place: QueuePosition) {
        if let Some(wakeup) = self.waiter_at(place).wakeup.take() {
            self.sleeping.remove(&(wakeup, place));
            self.due.insert(place);
        }
    }

    /// Removes and returns all requests.
    pub fn take_all(&mut self) -> impl Iterator<Item = R> + use<R> {
        let Queue { waiters, displaced, .. } = std::mem::replace(self, Queue::new(self.shard));
        let displaced = displaced.into_iter().map(|(request, _)| request);
        waiters.into_values().filter_map(|waiter| waiter.request).chain(displaced)
    }

    /// Wakes the requests that have timed out. A [review](Self::review) must follow.
    pub fn tick(&mut self, now: Duration) {
        let lost = self.proposed.iter().filter(|(_, proposed)| proposed.lost_at <= now);
        for id in lost.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.note_applied(id);
        }
        let late = self.time_limits.iter().take_while(|(until, _)| *until <= now);
        for place in late.map(|(_, place)| *place).collect::<Vec<_>>() {
            self.wake_at(place);
        }
    }

    /// Returns the requests that need not or must not wait any longer. `time_ms` is the log time, and `is_silent` tells
    /// whether a shard has stopped answering.
    pub fn review(
        &mut self,
        state: &Transactions,
        time_ms: u64,
        now: Duration,
        is_silent: &dyn Fn(ShardId) -> bool,
    ) -> Vec<(R, Departure)> {
        let mut leaving = std::mem::take(&mut self.displaced);
        // A home that answers will end its attempt, however slowly. Giving up would only cost the waiters their age.
        let is_abandoned = |id: TxnId| state.is_stuck(id, time_ms) && is_silent(id.home);
        while let Some(place) = self.due.pop_first() {
            let Waiter { ref request, want, until, is_copy, .. } = self.waiters[&place.1];
            let is_late = now >= until;
            let next = match want {
                Want::Use { session, .. } => self.next_of_use(place, session, state, time_ms, now),
                Want::Reserve { attempt, .. } if is_copy || request.is_none() => {
                    let is_over = !is_copy && state.is_over(attempt.id, self.shard);
                    if is_late || is_over {
                        Next::Leave(Departure::Waiting)
                    } else {
                        Next::Sleep(Wakeup::Timeout)
                    }
                }
                Want::Reserve { is_first, bytes, .. } => {
                    self.next_of_part(place, is_first, bytes, state, &is_abandoned, is_late)
                }
            };
            match next {
                Next::Sleep(wakeup) => {
                    self.waiter_at(place).wakeup = Some(wakeup);
                    self.sleeping.insert((wakeup, place));
                    if is_late && matches!(want, Want::Reserve { .. }) {
                        self.extend_time(place, now);
                        let request = self.waiter_at(place).request.take();
                        leaving.push((
                            request.expect("a late part without a request leaves"),
                            Departure::Waiting,
                        ));
                    }
                }
                Next::Leave(departure) => {
                    let Waiter { request, claims, .. } = self.remove(place);
                    // The store shows the reservation only after the entry is applied. Until then the queue must
                    // remember it, or the next waiter would get the same keys.
                    if departure == Departure::Go
                        && let Want::Reserve { attempt, bytes, .. } = want
                    {
                        self.add_proposed(attempt, claims, bytes, now);
                    }
                    if let Some(request) = request {
                        leaving.push((request, departure));
                    }
                }
            }
        }
        assert_eq!(self.sleeping.len(), self.waiters.len(), "each waiter must have something that wakes it");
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

    /// Decides whether a plain read or write leaves or sleeps. It delays no part, so it need not wait for the parts
    /// ahead of it.
    fn next_of_use(
        &self,
        (_, arrival): QueuePosition,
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

    /// Decides whether a part leaves or sleeps. The part waits first for its keys, and then for space.
    fn next_of_part(
        &mut self,
        place: QueuePosition,
        is_first: bool,
        bytes: u64,
        state: &Transactions,
        is_abandoned: &dyn Fn(TxnId) -> bool,
        is_late: bool,
    ) -> Next {
        let (attempt, arrival) = place;
        let claims = &self.waiters[&arrival].claims;
        if self.is_proposed(attempt.id) {
            return Next::Sleep(Wakeup::Applied(attempt.id));
        }
        // The part is already prepared or finished, so it reserves nothing and only votes again.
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
            return Next::Sleep(Wakeup::Left(ahead));
        }
        if let Some(blocker) = reservation {
            return Next::Sleep(Wakeup::Applied(blocker.attempt.id));
        }

        let ahead = self.short_of_space.range(..place).next_back().map(|(_, ahead)| *ahead);
        if ahead.is_none() && self.has_space(bytes, claims, state) {
            return Next::Leave(Departure::Go);
        }
        // All parts share the space, so wait-die applies against each of them.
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
        Next::Sleep(ahead.map_or(Wakeup::Space, Wakeup::Left))
    }
}
