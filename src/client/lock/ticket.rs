//! Acquires a lock for a caller that renews and releases it by itself, possibly through other nodes.
//!
//! Retries of a [named](Client::named) request, called copies here, get the same lease, and so share one entry in the
//! queue. One copy may give up while another tells the caller that it holds the lock. So the version of the entry
//! records which of the two happened first.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::queue::Entry;
use super::{Fence, Lock, SEPARATOR};
use crate::client::keeper::{Keeper, RETRY_DELAY, is_outage};
use crate::client::kv::found;
use crate::client::{Client, Lease, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Compare, LeaseId, Op, Range, Relation, Txn, Version};

/// The states of a shared entry, stored as the version of its key. Any version above `GIVEN_UP` also means given up.
const WAITING: Version = 1;
const HELD: Version = 2;
const GIVEN_UP: Version = 3;
/// A waiter refreshes the name of its request at least this often, so that the name lasts for a minute after the reply.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// The range of lease numbers for tickets, just below the range of [`LeaseId::from_random`]. A renewal names only its
/// lease, so only the number distinguishes a lock that was deleted from an ordinary lease that has no keys yet.
const LEASE_NUMBERS: std::ops::Range<u64> = 900_000_000_000..1_000_000_000_000;

/// An entry in the queue of a lock. Dropping it leaves the queue in the background, unless the lock was handed out.
pub(crate) struct LockTicket {
    entry: Entry,
    /// The client with the name of the request, if it has one.
    named: Client,
    exit: Option<Exit>,
}

/// How a ticket leaves the queue when it is dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exit {
    /// The request is over, and any later copy of it is refused.
    GiveUp,
    /// The caller is told to repeat the request, but may never do so. A copy joins the queue again.
    Withdraw,
}

/// A lock that was handed out: its lease, its fence, and for how long the lease is certain to last.
type Granted = (Lease, Fence, Duration);

impl LockTicket {
    /// Waits for a lock. Returns `None` if another client still has it at `until`.
    ///
    /// A node cannot distinguish a cluster outage from being partitioned itself. So a named request ends at the first
    /// error: the caller retries it, and keeps its place if another node can serve it. An unnamed request keeps
    /// waiting.
    pub async fn wait_for(lock: Lock, until: Instant) -> Result<Option<Granted>, ClerkError> {
        let goes_on = || lock.client.request_name.is_none() && Instant::now() < until;
        let attempt = || async {
            loop {
                match async { LockTicket::take(lock.clone()).await?.acquire(until).await }.await {
                    Err(ClerkError::LeaseExpired | ClerkError::Maybe) if goes_on() => {}
                    outcome => return outcome,
                }
            }
        };
        lock.client.through_outages(attempt, |_| goes_on()).await
    }

    async fn take(lock: Lock) -> Result<LockTicket, ClerkError> {
        let queue = lock.prefix().await?;
        let named = lock.client.clone();
        let shard = named.sharding().await?.shard_of(&queue);
        let id = |shard, random: u64| LeaseId {
            shard,
            revision: LEASE_NUMBERS.start + random % (LEASE_NUMBERS.end - LEASE_NUMBERS.start),
        };
        let sent = lock.clock.now();
        let lease = named.with_shard(shard).grant_lease_as(id, lock.ttl).await?;
        let keeper = Keeper::of(lease, sent, lock.clock);
        Ok(LockTicket { entry: Entry::new(lock, queue, keeper), named, exit: Some(Exit::GiveUp) })
    }

    fn lease(&self) -> Lease {
        self.entry.keeper.lease()
    }

    async fn acquire(mut self, until: Instant) -> Result<Option<Granted>, ClerkError> {
        let acquired = tokio::select! {
            biased;
            acquired = self.acquire_or_give_up(until) => acquired,
            Err(error) = self.keep_alive() => Err(error),
        };
        let acquired = acquired.map_err(without_position).map_err(without_position);
        self.exit = match &acquired {
            Ok(_) => None,
            Err(error) if is_outage(error) || error.is_maybe() => Some(Exit::Withdraw),
            Err(_) => Some(Exit::GiveUp),
        };
        // Another copy may have given up and revoked the lease. This copy should then return the same answer.
        if acquired == Err(ClerkError::LeaseExpired) && Instant::now() >= until {
            let first = Range { max_keys: 1, keys_only: true, ..Range::prefix(self.entry.queue.clone()) };
            if !self.entry.client().range(first).await?.records.is_empty() {
                return Ok(None);
            }
        }
        Ok(acquired?.map(|fence| (self.lease(), fence, self.entry.keeper.time_left().unwrap_or_default())))
    }

    async fn acquire_or_give_up(&self, until: Instant) -> Result<Option<Fence>, ClerkError> {
        let entry = &self.entry;
        loop {
            match entry.acquire(Some(until)).await? {
                Some(fence) => {
                    // Mark the entry as held last, because a failure after the mark could not take the lock back.
                    entry.keeper.renew(entry.client()).await?;
                    if !entry.is_shared || mark_as_held(entry, &fence).await? {
                        return Ok(Some(fence));
                    }
                }
                None if give_up(entry).await? => return Ok(None),
                None => {}
            }
        }
    }

    /// Renews the lease. Returns at the first error, so that the caller can try another node before its entry expires.
    async fn keep_alive(&self) -> Result<Infallible, ClerkError> {
        let Entry { keeper, queue, lock, is_shared, .. } = &self.entry;
        // The first renewal comes early, because a retried request finds a lease that has not been renewed for a while.
        let mut pause = LONGEST_PAUSE.min(keeper.lease().ttl / 20);
        loop {
            let _ = timeout(pause, keeper.due()).await;
            pause = LONGEST_PAUSE;
            keeper.renew(&lock.client).await?;
            if *is_shared {
                self.named.grant_lease_for(queue, lock.ttl).await?;
            }
        }
    }

    /// Whether a lease belongs to a ticket whose entry was deleted. The client must be allowed to read all keys.
    pub async fn was_deleted(client: &Client, lease: LeaseId) -> Result<bool, ClerkError> {
        if !LEASE_NUMBERS.contains(&lease.revision) {
            return Ok(false);
        }
        let end_of_entry = [SEPARATOR, lease.to_string().as_bytes()].concat();
        let keys = client.lease_keys(lease, Range::prefix(Bytes::new())).await?;
        Ok(!keys.iter().any(|key| key.ends_with(&end_of_entry)))
    }
}

impl Drop for LockTicket {
    fn drop(&mut self) {
        let Some(exit) = self.exit else { return };
        let entry = self.entry.clone();
        let client = self.entry.client();
        if !entry.is_shared {
            return client.revoke_in_background(self.lease().id);
        }
        // If the thread has ended, the lease expires.
        let _ = client.runtime.run(async move {
            let is_unsettled = |error: &ClerkError| is_outage(error) || error.is_maybe();
            // After an outage, only withdraw: the caller may have moved to another node, whose copy must not be
            // refused.
            let mut remains =
                exit == Exit::Withdraw || give_up(&entry).await.is_err_and(|it| is_unsettled(&it));
            while remains {
                remains = withdraw(&entry).await.is_err_and(|it| is_unsettled(&it));
                sleep(RETRY_DELAY).await;
            }
        });
    }
}

fn version_is(entry: &Entry, result: Relation, version: Version) -> Compare {
    Compare { result, ..Compare::version(entry.key.clone(), version) }
}

/// Runs an operation if conditions hold. Otherwise returns the version of the entry, which is 0 if it is missing.
async fn change_if(entry: &Entry, compare: Vec<Compare>, op: Op) -> Result<Option<Version>, ClerkError> {
    let or_else = vec![Op::Get { key: entry.key.clone() }];
    match entry.client().txn(Txn { compare, then: vec![op], or_else }).await? {
        (true, _) => Ok(None),
        (false, mut results) => {
            let record = results.pop().map(found).transpose()?.flatten();
            Ok(Some(record.map_or(0, |record| record.version)))
        }
    }
}

/// Marks the entry as held, so that other copies cannot leave the queue. Returns false if a copy has withdrawn the
/// entry.
async fn mark_as_held(entry: &Entry, fence: &Fence) -> Result<bool, ClerkError> {
    let compare = vec![version_is(entry, Relation::Equal, WAITING)];
    let mark = Op::Txn(Box::new(Txn { compare, then: vec![entry.put()], or_else: Vec::new() }));
    let compare = fence.conditions().into_iter().chain([version_is(entry, Relation::Less, GIVEN_UP)]);
    match change_if(entry, compare.collect(), mark).await? {
        Some(GIVEN_UP..) => Err(ClerkError::LeaseExpired),
        refused => Ok(refused.is_none()),
    }
}

/// Leaves the queue for all copies. Returns false if one of them has got the lock.
async fn give_up(entry: &Entry) -> Result<bool, ClerkError> {
    let left = async {
        let compare = vec![version_is(entry, Relation::NotEqual, HELD)];
        // These puts raise the version to at least `GIVEN_UP`, even if the entry does not exist yet.
        let mark = Txn { compare, then: vec![entry.put(); GIVEN_UP as usize], or_else: Vec::new() };
        if entry.is_shared && !entry.client().txn(mark).await?.0 {
            return Ok(false);
        }
        entry.keeper.end(entry.client()).await.map(|()| true)
    };
    match left.await.map_err(without_position) {
        Err(ClerkError::LeaseExpired) => Ok(true),
        outcome => outcome,
    }
}

/// Deletes an entry that still waits, but leaves its lease to the other copies.
async fn withdraw(entry: &Entry) -> Result<(), ClerkError> {
    let compare = vec![version_is(entry, Relation::Less, HELD)];
    if let Some(GIVEN_UP..) = change_if(entry, compare, Op::Delete { key: entry.key.clone() }).await? {
        entry.client().revoke_in_background(entry.keeper.lease().id);
    }
    Ok(())
}
