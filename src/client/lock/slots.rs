//! How a client of a lock with a limit gets a slot.
//!
//! One free slot is reserved for each waiting client, the oldest first. So a client may take a slot when the free slots
//! outnumber the clients ahead of it. It does not wait for those clients to take their slots, because they may be dead.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout_at};

use super::Fence;
use super::limit::{Limited, Ranges};
use super::queue::Entry;
use crate::client::kv::{found, outcome};
use crate::client::{Cursor, WatchOptions, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Command, Compare, Event, Op, OpResult, Range, Record, Revision, Target, Txn};

/// The number of slots that one request tries, so that clients that arrive together seldom need a second request.
const CHOICES: usize = 8;
/// After losing the race for the listed slots this many times, a client joins the queue, so that it cannot starve.
const LISTINGS_BEFORE_JOINING: usize = 2;
/// How long this client waits for a client with another limit to notice the conflict and leave, before failing itself.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often a client that is far back in the queue checks that it has not missed its turn.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The keys of the holders, and of the waiting clients ahead of this one. Both sets may be stale, so the request that
/// takes a slot checks that the slot is free.
#[derive(Default)]
struct View {
    holders: BTreeSet<Bytes>,
    ahead: BTreeSet<Bytes>,
}

impl View {
    fn is_full(&self, limit: u32) -> bool {
        self.holders.len() + self.ahead.len() >= limit as usize
    }

    /// Returns the free slots that are not reserved for the clients ahead.
    fn spare_slots(&self, limit: u32) -> Vec<u32> {
        // Fast path: every client near the front calls this after each change, and most of them find no slot.
        if self.is_full(limit) {
            return Vec::new();
        }
        let taken = BTreeSet::from_iter(self.holders.iter().filter_map(|key| Limited::parse(key)?.slot));
        (1..=limit).filter(|slot| !taken.contains(slot)).skip(self.ahead.len()).collect()
    }
}

/// Why a client may take a slot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Right {
    /// The client has read nothing, and assumes that no client is waiting. The transaction checks that.
    NoWaiters,
    /// The client has seen that the slot is not reserved for a waiting client.
    Spare,
    /// Like `Spare`, for a client whose entry in the waiting queue was created at this revision.
    Queued(Revision),
}

enum Attempt {
    Held(Fence),
    /// Other clients have taken the slots.
    TooLate,
    /// A condition of the whole request has failed, so the state must be read again.
    Refused,
}

/// A client that is trying to get a slot. Its entry's key is in the waiting queue, and exists only while the client
/// waits.
pub(super) struct Contender<'a> {
    entry: &'a Entry,
    ranges: Ranges,
    limit: u32,
}

impl<'a> Contender<'a> {
    pub fn new(entry: &'a Entry, ranges: Ranges) -> Self {
        Contender { entry, ranges, limit: entry.lock.limit }
    }

    /// Like [`Entry::acquire`]. Fails with `LeaseExpired` if it needs a new lease.
    pub async fn acquire(&self, may_wait: bool) -> Result<Option<Fence>, ClerkError> {
        let acquired = async {
            match self.take_spare_slot(may_wait).await? {
                None if may_wait => self.wait_for_slot().await.map(Some),
                fence => Ok(fence),
            }
        };
        acquired.await.map_err(|error| match without_position(without_position(error)) {
            // The request may still take effect, and would give the lease a second key.
            ClerkError::Maybe => ClerkError::LeaseExpired,
            error => error,
        })
    }

    /// Takes a slot without joining the queue.
    async fn take_spare_slot(&self, may_wait: bool) -> Result<Option<Fence>, ClerkError> {
        let client = self.entry.client();
        // Try random slots first. While most slots are free, this avoids listing the holders.
        if let Attempt::Held(fence) =
            self.take(&self.draw(Vec::from_iter(1..=self.limit)), Right::NoWaiters).await?
        {
            return Ok(Some(fence));
        }
        for _ in 0..if may_wait { LISTINGS_BEFORE_JOINING } else { usize::MAX } {
            let mut view = View::default();
            let mut pages = client.pages(Range { max_keys: self.limit, ..self.ranges.own.clone() });
            while let Some(records) = pages.next().await? {
                for Record { key, .. } in records {
                    if self.ranges.is_slot(&key) { &mut view.holders } else { &mut view.ahead }.insert(key);
                }
                if view.is_full(self.limit) {
                    return Ok(None);
                }
            }
            if let Attempt::Held(fence) =
                self.take(&self.draw(view.spare_slots(self.limit)), Right::Spare).await?
            {
                return Ok(Some(fence));
            }
        }
        Ok(None)
    }

    /// Chooses slots at random, because clients that arrive together have the same view.
    fn draw(&self, mut slots: Vec<u32>) -> Vec<u32> {
        let mut random = fastrand::Rng::with_seed(self.entry.client().random());
        (0..slots.len().min(CHOICES)).map(|_| slots.swap_remove(random.usize(..slots.len()))).collect()
    }

    async fn wait_for_slot(&self) -> Result<Fence, ClerkError> {
        let Contender { entry, limit, .. } = *self;
        // An entry that is deleted joins again, at the end.
        loop {
            let created = self.join().await?;
            loop {
                let (entries, revision) = entry.newest_entries(created, limit + 1).await?;
                let Some((_, ahead)) = entries.split_first().filter(|(own, _)| own.key == entry.key) else {
                    break;
                };
                if ahead.len() >= limit as usize {
                    self.wait_far_back(ahead).await;
                } else if let Some(fence) = self.wait_in_front(ahead, created, revision).await? {
                    return Ok(fence);
                }
            }
        }
    }

    /// Returns the revision that has created the entry.
    async fn join(&self) -> Result<Revision, ClerkError> {
        let entry = self.entry;
        loop {
            let then = vec![entry.put(), Op::Get { key: entry.key.clone() }];
            let txn = Txn { compare: self.ranges.no_others(), then, or_else: Vec::new() };
            match outcome(entry.client().write(Command::Txn(txn)).await?)? {
                (true, mut results) => {
                    let own = results.pop().map(found).transpose()?.flatten();
                    return Ok(own.ok_or_else(unexpected_response)?.created);
                }
                (false, _) => self.check_others().await?,
            }
        }
    }

    /// Waits while at least as many clients are ahead as there are slots. `ahead` lists those clients, the nearest
    /// first.
    ///
    /// A client this far back does not watch the slots, so a release costs the same in a queue of any length. Instead,
    /// it waits for the client `limit` places ahead, which normally leaves just when this client gets near the front.
    /// Because that client may be dead, the departure of the nearest client ends the wait, too.
    async fn wait_far_back(&self, ahead: &[Record]) {
        let entry = self.entry;
        entry.lock.is_queued.store(true, Ordering::Relaxed);
        let both_are_dead = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                let held = entry.client().count(self.ranges.slots.clone(), 0).await;
                if held.is_ok_and(|held| held < self.limit.into()) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = entry.wait_behind(&ahead[self.limit as usize - 1]) => {}
            () = entry.wait_behind(&ahead[0]) => {}
            () = both_are_dead => {}
        }
    }

    /// Watches the holders and the clients ahead, which were read at `revision`, until this client gets a slot. Returns
    /// `None` if the queue must be read again.
    async fn wait_in_front(
        &self,
        ahead: &[Record],
        created: Revision,
        revision: Revision,
    ) -> Result<Option<Fence>, ClerkError> {
        let entry = self.entry;
        let client = entry.client();
        let holders = client.pages(self.ranges.slots.clone()).all().await?;
        let keys = |records: &[Record]| records.iter().map(|record| record.key.clone()).collect();
        let mut view = View { holders: keys(&holders), ahead: keys(ahead) };
        let mut watch = None;
        loop {
            let slots = view.spare_slots(self.limit);
            entry.lock.is_queued.store(slots.is_empty(), Ordering::Relaxed);
            match self.take(&slots, Right::Queued(created)).await? {
                Attempt::Held(fence) => return Ok(Some(fence)),
                Attempt::Refused => return Ok(None),
                Attempt::TooLate => {}
            }
            let changes = match &mut watch {
                Some(watch) => watch,
                None => {
                    let start = Cursor::at(entry.keeper.lease().id.shard, revision);
                    let options = WatchOptions::from(self.ranges.own.clone()).after(start).allow_future();
                    watch.insert(client.watch(options).await?)
                }
            };
            let Some(Ok(batch)) = changes.next().await else { return Ok(None) };
            for event in batch.events {
                let is_deletion = event.is_deletion();
                let Event { record: Record { key, .. }, .. } = event;
                if is_deletion && key == entry.key {
                    return Ok(None);
                } else if is_deletion {
                    view.holders.remove(&key);
                    view.ahead.remove(&key);
                } else if self.ranges.is_slot(&key) {
                    view.holders.insert(key);
                }
            }
        }
    }

    /// Takes the first of some slots that is free.
    async fn take(&self, slots: &[u32], right: Right) -> Result<Attempt, ClerkError> {
        if slots.is_empty() {
            return Ok(Attempt::TooLate);
        }
        let attempt = match self.take_one_of(&slots[..slots.len().min(CHOICES)], right).await {
            // A limit is too low for several slots. Any other cause fails the retry, too.
            Err(ClerkError::Invalid(_) | ClerkError::Limit { .. }) => {
                self.take_one_of(&slots[..1], right).await
            }
            attempt => attempt,
        }?;
        if matches!(attempt, Attempt::Refused) && right != Right::NoWaiters {
            self.check_others().await?;
        }
        Ok(attempt)
    }

    /// Takes the first free one of `slots`. The client leaves the waiting queue in the same transaction, so that it is
    /// always counted exactly once.
    async fn take_one_of(&self, slots: &[u32], right: Right) -> Result<Attempt, ClerkError> {
        let entry = self.entry;
        let is_empty = |queue: Bytes| Compare::new(queue, Target::Version(0)).every();
        let take = |slot: u32, or_else: Vec<Op>| {
            let queue = self.ranges.slot(slot);
            let leave = matches!(right, Right::Queued(_)).then(|| Op::Delete { key: entry.key.clone() });
            let then = [entry.put_in(&queue)].into_iter().chain(leave).collect();
            Txn { compare: vec![is_empty(queue)], then, or_else }
        };
        let mut txn = if let [only] = slots {
            take(*only, Vec::new())
        } else {
            let nest = |or_else, slot: &u32| vec![Op::Txn(Box::new(take(*slot, or_else)))];
            Txn { then: slots.iter().rev().fold(Vec::new(), nest), ..Txn::default() }
        };
        txn.compare.extend(self.ranges.no_others());
        txn.compare.extend(match right {
            Right::NoWaiters => Some(is_empty(self.ranges.waiting())),
            Right::Spare => None,
            Right::Queued(created) => Some(Compare::new(entry.key.clone(), Target::Created(created))),
        });
        let reply = entry.client().write(Command::Txn(txn)).await.map_err(without_position)?;
        let token = reply.revision;
        let held = |slot: u32| Attempt::Held(Fence { place: entry.key_in(&self.ranges.slot(slot)), token });
        let (true, mut results) = outcome(reply)? else { return Ok(Attempt::Refused) };
        if let [only] = slots {
            return Ok(held(*only));
        }
        for &slot in slots {
            match results.pop() {
                Some(OpResult::Txn { succeeded: true, .. }) => return Ok(held(slot)),
                Some(OpResult::Txn { results: of_next, .. }) => results = of_next,
                _ => return Err(unexpected_response()),
            }
        }
        Ok(Attempt::TooLate)
    }

    /// Fails if a client keeps using the lock with another limit.
    async fn check_others(&self) -> Result<(), ClerkError> {
        let end = Instant::now() + PATIENCE;
        while let Some(other) = self.ranges.find_other(self.entry.client()).await? {
            if Instant::now() >= end {
                return Err(self.entry.lock.disagreement(&other));
            }
            let _ = timeout_at(end, self.entry.wait_behind(&other)).await;
        }
        Ok(())
    }
}
