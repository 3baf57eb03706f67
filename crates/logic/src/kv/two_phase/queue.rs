//! The requests that wait for reserved keys, at the leader of a shard.
//!
//! The store decides whether an entry conflicts. The queue only makes that fair: requests get their keys in the order
//! of their age, and parts that arrive later do not overtake them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::STUCK_MS;
use super::claims::{Blocker, Claim, Claims};
use super::state::Transactions;
use super::step::{Attempt, TxnId};
use crate::ids::ShardId;

/// A request is answered after this time, which is less than clients and coordinators wait for an answer.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// The memory for the requests. Every review visits all their claims, so each counts as much more than its size.
const MAX_BYTES: usize = 16 << 20;
const CLAIM_BYTES: usize = 2 << 10;

/// What a request does with its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// It reads or writes them at once. It takes the age of this attempt, which is in its way.
    Use(Attempt),
    /// It reserves them; see [`Step::Prepare`](super::Step::Prepare).
    Reserve { attempt: Attempt, is_first: bool },
}

/// Why a request leaves the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Its keys are free. Execute the requests in the order in which they leave.
    Go,
    /// It is a part that must not wait, because an older transaction may wait for its other parts.
    Conflict,
    /// It has waited long enough.
    Late(Blocker),
    /// It would wait for a transaction that is stuck.
    Stuck(Blocker),
}

struct Waiter<R> {
    request: R,
    want: Want,
    claims: Vec<Claim>,
    bytes: usize,
    until: Duration,
}

/// The waiting requests of a shard.
pub struct Queue<R> {
    shard: ShardId,
    /// By age, and then in the order of arrival.
    waiters: BTreeMap<(Attempt, u64), Waiter<R>>,
    arrivals: u64,
    bytes: usize,
    /// The claims of the waiters, as of the last review.
    waiting: Claims,
    /// The parts that have left the queue and are not applied yet, each with the time at which it counts as lost.
    granted: BTreeMap<TxnId, (Attempt, Vec<Claim>, Duration)>,
    granted_claims: Claims,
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
            waiting: Claims::default(),
            granted: BTreeMap::new(),
            granted_claims: Claims::default(),
            clock: 0,
        }
    }

    /// Whether a review has nothing to do.
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty() && self.granted.is_empty()
    }

    /// Returns the clock for votes. The store has not seen the attempts that wait, but their rivals must grow younger.
    pub fn clock(&self) -> u64 {
        self.clock
    }

    /// Whether a new part can be proposed without overtaking a request or meeting a reservation.
    pub fn is_free(&self, claims: &[Claim], state: &Transactions) -> bool {
        [&state.claims, &self.waiting, &self.granted_claims]
            .iter()
            .all(|it| it.conflicts(claims).next().is_none())
    }

    /// Adds a request of this size in bytes. A [review](Self::review) must follow.
    ///
    /// # Errors
    /// The request, if the queue is full.
    pub fn add(
        &mut self,
        request: R,
        want: Want,
        claims: Vec<Claim>,
        bytes: usize,
        now: Duration,
    ) -> Result<(), R> {
        let bytes = bytes + CLAIM_BYTES * (1 + claims.len());
        if self.bytes + bytes > MAX_BYTES && !self.waiters.is_empty() {
            return Err(request);
        }
        let (Want::Use(attempt) | Want::Reserve { attempt, .. }) = want;
        self.clock = self.clock.max(attempt.id.number);
        self.arrivals += 1;
        self.bytes += bytes;
        self.waiters
            .insert((attempt, self.arrivals), Waiter { request, want, claims, bytes, until: now + MAX_WAIT });
        Ok(())
    }

    /// Notes that an entry of this attempt was applied, so that the state shows whether it has its keys.
    pub fn note_applied(&mut self, id: TxnId) {
        if let Some((attempt, claims, _)) = self.granted.remove(&id) {
            self.granted_claims.remove(attempt, claims);
        }
    }

    /// Removes and returns all requests.
    pub fn take_all(&mut self) -> impl Iterator<Item = R> + use<R> {
        std::mem::replace(self, Queue::new(self.shard)).waiters.into_values().map(|waiter| waiter.request)
    }

    /// Removes and returns the requests that need not or must not wait any longer. `time_ms` is the log time.
    pub fn review(&mut self, state: &Transactions, time_ms: u64, now: Duration) -> Vec<(R, Verdict)> {
        let lost = self.granted.iter().filter(|(_, (.., until))| *until <= now).map(|(id, _)| *id);
        lost.collect::<Vec<_>>().into_iter().for_each(|id| self.note_applied(id));
        self.waiting = Claims::default();
        let mut leaving = Vec::new();
        for (key @ (attempt, _), waiter) in std::mem::take(&mut self.waiters) {
            let Some(verdict) = self.verdict(&waiter, state, time_ms, now) else {
                self.waiting.add(attempt, &waiter.claims);
                self.waiters.insert(key, waiter);
                continue;
            };
            if verdict == Verdict::Go && matches!(waiter.want, Want::Reserve { .. }) {
                self.granted_claims.add(attempt, &waiter.claims);
                self.granted.insert(attempt.id, (attempt, waiter.claims, now + MAX_WAIT));
            }
            self.bytes -= waiter.bytes;
            leaving.push((waiter.request, verdict));
        }
        leaving
    }

    /// Decides about a request after all older ones. Returns `None` if it goes on waiting.
    fn verdict(
        &self,
        waiter: &Waiter<R>,
        state: &Transactions,
        time_ms: u64,
        now: Duration,
    ) -> Option<Verdict> {
        let claims = &waiter.claims;
        if let Want::Reserve { attempt: Attempt { id, .. }, .. } = waiter.want
            && (state.held.contains_key(&id)
                || self.granted.contains_key(&id)
                || state.is_over(id, self.shard))
        {
            // It is a copy, which reserves nothing.
            return Some(Verdict::Go);
        }
        let is_stuck = |blocker: &&Blocker| {
            let held = state.held.get(&blocker.attempt.id);
            held.is_some_and(|held| time_ms.saturating_sub(held.since_ms) >= STUCK_MS)
        };
        if let Some(blocker) = state.claims.conflicts(claims).find(is_stuck) {
            return Some(Verdict::Stuck(blocker.clone()));
        }
        // A request that uses its keys at once delays no older one.
        let ahead = matches!(waiter.want, Want::Reserve { .. }).then_some(&self.waiting);
        let all = [&state.claims, &self.granted_claims].into_iter().chain(ahead);
        let Some(oldest) = all.flat_map(|it| it.conflicts(claims)).min_by_key(|blocker| blocker.attempt)
        else {
            return Some(Verdict::Go);
        };
        match waiter.want {
            Want::Reserve { attempt, is_first: false } if oldest.attempt.is_older_than(attempt) => {
                Some(Verdict::Conflict)
            }
            _ => (now >= waiter.until).then(|| Verdict::Late(oldest.clone())),
        }
    }
}
