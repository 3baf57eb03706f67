//! The queue of a lock: how an entry joins it, waits for its turn, and notices that it was deleted.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout_at};

use super::limit::any_with_limit;
use super::{Fence, Lock};
use crate::client::keeper::{Keeper, RETRY_DELAY};
use crate::client::kv::found;
use crate::client::{Client, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{
    Command, Compare, Lifetime, Op, OpResult, Order, Range, Record, Reply, Revision, Revisions, Select,
    Target, Txn,
};
use crate::messages::call::Action;
use crate::messages::client::{Answer, Consistency};

/// How long the server waits for an entry to be deleted before the request is repeated.
const SERVER_WAIT_MS: u32 = 10_000;
/// The longest delay before a holder starts to watch its entry. The delay saves a request if the lock is held briefly.
const WATCH_DELAY: Duration = Duration::from_secs(1);

/// An entry in the queue of a lock, with its lease. The key need not exist.
#[derive(Clone)]
pub(super) struct Entry {
    /// The lock. Its client has no request name (idempotency key), because a name would allow only one write.
    pub lock: Lock,
    /// The common prefix of all keys in the queue.
    pub queue: Bytes,
    pub key: Bytes,
    pub keeper: Arc<Keeper>,
    /// Whether other processes use the same entry. That happens when several nodes receive copies of one named request.
    pub is_shared: bool,
}

fn key_of(queue: &[u8], keeper: &Keeper) -> Bytes {
    [queue, keeper.lease().id.to_string().as_bytes()].concat().into()
}

impl Entry {
    pub fn new(mut lock: Lock, queue: Bytes, keeper: Keeper) -> Entry {
        let is_shared = lock.client.request_name.take().is_some();
        let key = key_of(&queue, &keeper);
        Entry { lock, queue, key, keeper: Arc::new(keeper), is_shared }
    }

    pub fn client(&self) -> &Client {
        &self.lock.client
    }

    pub fn put(&self) -> Op {
        self.put_in(&self.queue)
    }

    /// Returns the key that this client has in another queue.
    pub fn key_in(&self, queue: &[u8]) -> Bytes {
        key_of(queue, &self.keeper)
    }

    pub fn put_in(&self, queue: &[u8]) -> Op {
        let lifetime = Lifetime::Lease(self.keeper.lease().id);
        Op::Put { key: self.key_in(queue), value: self.lock.owner.clone(), lifetime }
    }

    /// Joins the queue, and waits until this entry is the oldest. Returns `None` if another entry is still ahead at
    /// `until`. If the entry is deleted, it rejoins at the end of the queue. The caller must renew the lease meanwhile,
    /// and must end the lease unless this returns a fence.
    pub async fn acquire(&self, until: Option<Instant>) -> Result<Option<Fence>, ClerkError> {
        'join: loop {
            let may_wait = until.is_none_or(|until| Instant::now() < until);
            let (is_first, token) = match self.join(may_wait).await {
                Ok(Some(joined)) => joined,
                Ok(None) => return Ok(None),
                // If the entry exists, the next attempt finds it.
                Err(ClerkError::Maybe) => continue,
                Err(error) => return Err(without_position(error)),
            };
            let fence = Fence { place: self.key.clone(), token };
            if is_first {
                return self.after_etcd(&self.queue, fence, until).await;
            }
            self.lock.is_queued.store(true, Ordering::Relaxed);
            loop {
                // Read the queue even if this entry was next, because its lease may have been revoked meanwhile.
                let mut entries = self.newest_entries(token, 2).await?.0.into_iter();
                if entries.next().is_none_or(|own| own.key != self.key) {
                    continue 'join;
                }
                let Some(ahead) = entries.next() else {
                    return self.after_etcd(&self.queue, fence, until).await;
                };
                let gone = self.wait_behind(&ahead);
                match until {
                    Some(until) if Instant::now() >= until => return Ok(None),
                    Some(until) => drop(timeout_at(until, gone).await),
                    None => gone.await,
                }
            }
        }
    }

    /// Waits until no client of etcd is ahead of an entry that is otherwise first, and returns its fence. Those clients
    /// wait for all older native entries, too. Returns `None` if one is still ahead at `until`.
    pub async fn after_etcd(
        &self,
        queue: &Bytes,
        fence: Fence,
        until: Option<Instant>,
    ) -> Result<Option<Fence>, ClerkError> {
        let mut has_waited = false;
        while let Some(ahead) = self.lock.first_of_etcd(queue).await?.filter(|it| it.created < fence.token) {
            self.lock.is_queued.store(true, Ordering::Relaxed);
            has_waited = true;
            match until {
                Some(until) if Instant::now() >= until => return Ok(None),
                Some(until) => drop(timeout_at(until, self.wait_behind(&ahead)).await),
                None => self.wait_behind(&ahead).await,
            }
        }
        // Callers begin again with a new lease if their entry has ended.
        if has_waited && self.client().get(fence.key()).await?.is_none_or(|own| own.created != fence.token) {
            return Err(ClerkError::LeaseExpired);
        }
        Ok(Some(fence))
    }

    /// Creates the key if the queue is empty, or if the caller may wait. Returns whether the queue was empty, and the
    /// key's creation revision; `None` if there is no key.
    async fn join(&self, may_wait: bool) -> Result<Option<(bool, Revision)>, ClerkError> {
        let mut or_else = vec![Op::Range(any_with_limit(&self.queue))];
        if may_wait && self.is_shared {
            // Do not overwrite a shared entry: its version records the state of the request (see `ticket`).
            let compare = vec![Compare::version(self.key.clone(), 0)];
            or_else.push(Op::Txn(Box::new(Txn { compare, then: vec![self.put()], or_else: Vec::new() })));
        } else if may_wait {
            or_else.push(self.put());
        }
        or_else.push(Op::Get { key: self.key.clone() });
        let is_free = Compare::new(self.queue.clone(), Target::Version(0)).every();
        let txn = Txn { compare: vec![is_free], then: vec![self.put()], or_else };
        let Reply { revision, result } =
            self.client().write(Command::Txn(txn)).await.map_err(without_position)?;
        match result {
            OpResult::Txn { succeeded: true, .. } => Ok(Some((true, revision))),
            OpResult::Txn { mut results, .. } => {
                if let Some(OpResult::Records { records, .. }) = results.first()
                    && let Some(other) = records.first()
                {
                    return Err(self.lock.disagreement(other));
                }
                let entry = found(results.pop().ok_or_else(unexpected_response)?)?;
                Ok(entry.map(|entry| (false, entry.created)))
            }
            _ => Err(unexpected_response()),
        }
    }

    /// Returns at least the `count` newest entries that were created up to a revision, the newest first, and a revision
    /// that is no later than the read.
    pub async fn newest_entries(
        &self,
        max: Revision,
        count: u32,
    ) -> Result<(Vec<Record>, Revision), ClerkError> {
        let range = Range { keys_only: true, ..Range::prefix(self.queue.clone()) };
        let select = Select {
            order: Order::Created,
            reverse: true,
            created: Revisions { min: 0, max },
            ..Range { max_keys: count, ..range.clone() }.into()
        };
        let selected = self.client().select_once(&select).await;
        let revision = selected.as_ref().map_or(max, |page| page.revision);
        let mut entries = match selected {
            Ok(page) if page.records.len() == count as usize || page.rest.is_none() => page.records,
            // A limit is too low to sort, or the page is too small. Any other cause fails this read, too.
            Ok(_) | Err(ClerkError::Invalid(_)) => self.client().pages(range).all().await?,
            Err(error) => return Err(error),
        };
        entries.retain(|entry| entry.created <= max);
        entries.sort_unstable_by_key(|entry| Reverse(entry.created));
        Ok((entries, revision))
    }

    /// Waits until an entry is gone, or until the cluster does not answer, which the next request then reports.
    pub async fn wait_behind(&self, ahead: &Record) {
        let shard = self.keeper.lease().id.shard;
        loop {
            match wait_until_deleted(self.client(), &ahead.key, ahead.created, shard).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(_) => return sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Waits until the holder's key is deleted. Renewals do not reveal a deletion, because the lease outlives the key.
    pub async fn deleted(&self, fence: &Fence) {
        let lease = self.keeper.lease();
        loop {
            sleep(WATCH_DELAY.min(lease.ttl / 3)).await;
            if wait_until_deleted(self.client(), &fence.place, fence.token, lease.id.shard).await == Ok(true)
            {
                return;
            }
        }
    }
}

/// Waits at most [`SERVER_WAIT_MS`] for the deletion of the key that was created at revision `created`. Returns whether
/// that key is gone.
pub(super) async fn wait_until_deleted(
    client: &Client,
    key: &Bytes,
    created: Revision,
    shard: ShardId,
) -> Result<bool, ClerkError> {
    let seats = client.take_seats(&[shard]).await?;
    let read = Action::Read {
        op: Op::Get { key: key.clone() },
        consistency: Consistency::Linearizable,
        wait_ms: SERVER_WAIT_MS,
        node: None,
    };
    match seats[0].call(read, Duration::from_millis(SERVER_WAIT_MS.into())).await? {
        Answer::Kv(reply) => Ok(found(reply.result)?.is_none_or(|record| record.created != created)),
        _ => Err(unexpected_response()),
    }
}
