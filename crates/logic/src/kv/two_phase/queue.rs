//! The requests that wait for reserved keys, at the leader of a shard.
//!
//! The store decides whether an entry conflicts. The queue only makes that fair: requests get their keys in the order
//! of their age, and parts that arrive later do not overtake them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::STUCK_MS;
use super::claims::{Blocker, Claim, Claims};
use super::state::Transactions;
use super::step::{Attempt, TxnId};
use crate::ids::ShardId;

/// A request is answered after this time, which is less than clients and coordinators wait for an answer.
pub const MAX_WAIT: Duration = Duration::from_millis(500);

/// A part that was proposed counts as lost after this time, if nothing else has told.
const MAX_PROPOSAL_AGE: Duration = Duration::from_secs(30);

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
    /// It is a copy of a part that was not applied yet when the copy arrived.
    Copy,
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
    is_copy: bool,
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
    /// All parts that are proposed and not applied, with the same time. A copy would repeat a trial that is slow.
    proposed: BTreeMap<TxnId, Duration>,
    /// The highest number of an attempt that has waited here.
    clock: u64,
    is_review_due: bool,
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
            proposed: BTreeMap::new(),
            clock: 0,
            is_review_due: false,
        }
    }

    /// Whether a review has nothing to do.
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty() && self.granted.is_empty()
    }

    /// Whether a request was added or the state has changed since the last review.
    pub fn is_review_due(&self) -> bool {
        self.is_review_due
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

    /// Returns whether a part can be proposed at once, and notes that it is. Otherwise it must be added.
    pub fn admits(&mut self, id: TxnId, claims: &[Claim], state: &Transactions, now: Duration) -> bool {
        let admits = !self.is_proposed(id, now) && self.is_free(claims, state);
        self.proposed.extend(admits.then_some((id, now + MAX_PROPOSAL_AGE)));
        admits
    }

    fn is_proposed(&self, id: TxnId, now: Duration) -> bool {
        self.proposed.get(&id).is_some_and(|until| now < *until)
    }

    /// Notes that a proposal has failed, which may be that of any part.
    pub fn note_refusal(&mut self) {
        self.proposed.clear();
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
        self.is_review_due = true;
        let is_copy = matches!(want, Want::Reserve { .. }) && self.is_proposed(attempt.id, now);
        let waiter = Waiter { request, want, claims, bytes, until: now + MAX_WAIT, is_copy };
        self.waiters.insert((attempt, self.arrivals), waiter);
        Ok(())
    }

    /// Notes that an entry of this attempt was applied, so that the state shows whether it has its keys.
    pub fn note_applied(&mut self, id: TxnId) {
        self.is_review_due = !self.waiters.is_empty();
        self.proposed.remove(&id);
        self.end_grant(id);
    }

    fn end_grant(&mut self, id: TxnId) {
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
        lost.collect::<Vec<_>>().into_iter().for_each(|id| self.end_grant(id));
        (self.waiting, self.is_review_due) = (Claims::default(), false);
        let stuck = state.held.iter().filter(|(_, held)| time_ms.saturating_sub(held.since_ms) >= STUCK_MS);
        let stuck: BTreeSet<TxnId> = stuck.map(|(id, _)| *id).collect();
        let mut leaving = Vec::new();
        for (key @ (attempt, _), waiter) in std::mem::take(&mut self.waiters) {
            let Some(verdict) = self.verdict(&waiter, state, &stuck, now) else {
                self.waiting.add(attempt, if waiter.is_copy { &[] } else { &waiter.claims });
                self.waiters.insert(key, waiter);
                continue;
            };
            if verdict == Verdict::Go && matches!(waiter.want, Want::Reserve { .. }) {
                self.proposed.insert(attempt.id, now + MAX_PROPOSAL_AGE);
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
        stuck: &BTreeSet<TxnId>,
        now: Duration,
    ) -> Option<Verdict> {
        let (claims, is_late) = (&waiter.claims, now >= waiter.until);
        if let Want::Reserve { attempt: Attempt { id, .. }, .. } = waiter.want {
            if waiter.is_copy || self.is_proposed(id, now) {
                return is_late.then_some(Verdict::Copy);
            }
            // It reserves nothing.
            if state.held.contains_key(&id) || state.is_over(id, self.shard) {
                return Some(Verdict::Go);
            }
        }
        let mut held = (!stuck.is_empty()).then(|| state.claims.conflicts(claims)).into_iter().flatten();
        if let Some(blocker) = held.find(|blocker| stuck.contains(&blocker.attempt.id)) {
            return Some(Verdict::Stuck(blocker.clone()));
        }
        // A request that uses its keys at once delays no older one.
        let ahead = matches!(waiter.want, Want::Reserve { .. }).then_some(&self.waiting);
        let all = [&state.claims, &self.granted_claims].into_iter().chain(ahead);
        let mut blockers = all.flat_map(|it| it.conflicts(claims)).peekable();
        let Some(first) = blockers.peek().copied() else { return Some(Verdict::Go) };
        match waiter.want {
            Want::Reserve { attempt, is_first: false }
                if blockers.any(|it| it.attempt.is_older_than(attempt)) =>
            {
                Some(Verdict::Conflict)
            }
            _ => is_late.then(|| Verdict::Late(first.clone())),
        }
    }
}
