//! Acquires a lock for a caller that renews and releases it by itself, possibly through other nodes.
//!
//! The copies of a [named](Client::named) request get the same lease, and so share one entry in the queue. One may give
//! up while another tells the caller that it holds the lock. So the version of the entry records which came first.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until};

use super::keeper::{valid_until, wait_until_deleted};
use super::{Fence, Lock};
use crate::client::kv::found;
use crate::client::{Client, Lease, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{
    Compare, Lifetime, Op, Order, Range, Record, Relation, Revisions, Select, Txn, Version,
};

/// The versions of an entry. Any higher one is given up, too.
const WAITING: Version = 1;
const HELD: Version = 2;
const GIVEN_UP: Version = 3;
/// A waiter uses the name of its request this often, so that the name lasts for a minute after the reply.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// An entry in the queue of a lock. Dropping it leaves the queue in the background, unless the lock was handed out.
pub(crate) struct Ticket {
    lock: Lock,
    /// The client of the lock, without the name of the request.
    client: Client,
    queue: Bytes,
    key: Bytes,
    pub lease: Lease,
    is_finished: bool,
}

impl Ticket {
    pub async fn take(lock: Lock) -> Result<Ticket, ClerkError> {
        let queue = lock.prefix().await?;
        let lease = lock.client.grant_lease_for(&queue, lock.ttl).await?;
        let key = [&queue, lease.id.to_string().as_bytes()].concat().into();
        let client = Client { request_name: None, ..lock.client.clone() };
        Ok(Ticket { lock, client, queue, key, lease, is_finished: false })
    }

    /// Returns the fence, and for how long the lease is certain to last; or `None` if another client has the lock.
    pub async fn acquire(mut self, wait_until: Instant) -> Result<Option<(Fence, Duration)>, ClerkError> {
        let acquired = tokio::select! {
            biased;
            acquired = self.wait_and_claim(wait_until) => acquired,
            Err(error) = self.keep_alive() => Err(error),
        };
        match acquired.map_err(without_position) {
            Ok(acquired) => {
                self.is_finished = true;
                Ok(acquired)
            }
            // Another copy may have given up, and then this one should have the same answer.
            Err(ClerkError::LeaseExpired)
                if Instant::now() >= wait_until && self.newest_entry(0).await?.is_some() =>
            {
                Ok(None)
            }
            Err(error) => {
                // The caller is told to repeat the request, and then continues with this entry.
                self.is_finished =
                    self.is_shared() && matches!(error, ClerkError::Timeout { .. } | ClerkError::Maybe);
                Err(error)
            }
        }
    }

    fn is_shared(&self) -> bool {
        self.lock.client.request_name.is_some()
    }

    fn put(&self) -> Op {
        Op::Put {
            key: self.key.clone(),
            value: self.lock.owner.clone(),
            lifetime: Lifetime::Lease(self.lease.id),
        }
    }

    fn version_is(&self, result: Relation, version: Version) -> Compare {
        Compare { result, ..Compare::version(self.key.clone(), version) }
    }

    async fn wait_and_claim(&self, wait_until: Instant) -> Result<Option<(Fence, Duration)>, ClerkError> {
        let get = Op::Get { key: self.key.clone() };
        let compare = vec![self.version_is(Relation::Equal, 0)];
        let enter = Txn { compare, then: vec![self.put(), get.clone()], or_else: vec![get] };
        let entry = self.client.txn(enter).await?.1.pop().map(found).transpose()?.flatten();
        let fence = Fence { place: self.key.clone(), token: entry.ok_or_else(unexpected_response)?.created };
        while let Some(ahead) = self.newest_entry(fence.token - 1).await? {
            let deleted = async {
                while !wait_until_deleted(&self.client, &ahead, self.lease.id.shard).await? {}
                Ok::<_, ClerkError>(())
            };
            tokio::select! {
                biased;
                () = sleep_until(wait_until) => if self.leave().await? { return Ok(None) },
                deleted = deleted, if Instant::now() < wait_until => deleted?,
            }
        }
        let compare = vec![self.version_is(Relation::Equal, WAITING)];
        let mark = Op::Txn(Box::new(Txn { compare, then: vec![self.put()], or_else: Vec::new() }));
        let compare =
            fence.conditions().into_iter().chain([self.version_is(Relation::Less, GIVEN_UP)]).collect();
        let (is_held, _) = self.client.txn(Txn { compare, then: vec![mark], or_else: Vec::new() }).await?;
        if !is_held {
            return Err(ClerkError::LeaseExpired);
        }
        let sent = self.lock.clock.now();
        let lease = self.client.renew_lease(self.lease.id).await?;
        Ok(Some((fence, self.lock.clock.until(valid_until(sent, lease.ttl)).unwrap_or_default())))
    }

    /// Returns the newest entry that was created up to this revision; 0 stands for any.
    async fn newest_entry(&self, max: u64) -> Result<Option<Record>, ClerkError> {
        let range = Range { max_keys: 1, keys_only: true, ..Range::prefix(self.queue.clone()) };
        let select = Select {
            order: Order::Created,
            reverse: true,
            created: Revisions { min: 0, max },
            ..range.into()
        };
        Ok(self.client.select_once(&select).await?.records.pop())
    }

    async fn keep_alive(&self) -> Result<Infallible, ClerkError> {
        // A repeated request finds a lease that no node has renewed for a while.
        let mut pause = self.lease.ttl / 20;
        loop {
            sleep(pause.min(LONGEST_PAUSE)).await;
            pause = self.lease.ttl / 3;
            self.client.renew_lease(self.lease.id).await?;
            if self.is_shared() {
                self.lock.client.grant_lease_for(&self.queue, self.lock.ttl).await?;
            }
        }
    }

    /// Leaves the queue. Returns false if another copy of the request has got the lock.
    fn leave(&self) -> impl Future<Output = Result<bool, ClerkError>> + use<> {
        let compare = vec![self.version_is(Relation::NotEqual, HELD)];
        // These puts reach the version even if the entry does not exist yet.
        let give_up = Txn { compare, then: vec![self.put(); GIVEN_UP as usize], or_else: Vec::new() };
        let is_shared = self.is_shared();
        let client = self.client.clone();
        let lease = self.lease.id;
        async move {
            if is_shared && !client.txn(give_up).await?.0 {
                return Ok(false);
            }
            client.revoke_lease(lease).await.map(|()| true)
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.is_finished {
            let leave = self.leave();
            // If this fails, the lease expires.
            let _ = self.client.runtime.run(async move { drop(leave.await) });
        }
    }
}
