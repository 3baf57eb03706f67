//! Takes one lock again and again, with `Lock` or with `Campaign`. From the answer until it releases the lock or its
//! lease ends, a client must be the only holder, and its key must be the first of the queue.

use bytes::Bytes;

use super::caller::Caller;
use super::leases::Granted;
use super::{Shared, revision_of};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{
    CampaignRequest, CampaignResponse, Done, KeyValue, LeaderKey, LeaderRequest, LeaderResponse,
    LockResponse, ProclaimRequest, UnlockRequest,
};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::kv::op::Revision;
use crate::sim::faults::Fault;

const RULE: &str = "etcd's locks and elections";

const NAME: Bytes = Bytes::from_static(b"etcd/queue");
const QUEUE: &str = "etcd/queue/";

/// With these, a node may go on with a call before it notices that the client has given up. To the node, that call is
/// as good as a later one, so it may set the value, or take a waiting key with it when it leaves.
const LATE_CANCELLATIONS: &[Fault] = &[Fault::Hang, Fault::Freeze];

/// What a client knows of the lock that it holds.
#[derive(Clone, Debug)]
pub(super) struct Holding {
    leader: LeaderKey,
    /// `None` if a call that would change it has failed.
    value: Option<Bytes>,
}

/// Returns the first key of the queue.
fn head(shared: &Shared, at: Revision) -> Result<Option<KeyValue>, String> {
    Ok(shared.records(QUEUE, at)?.into_iter().min_by_key(|kv| kv.create_revision))
}

pub(super) struct Locker {
    caller: Caller,
    lease: i64,
    is_election: bool,
}

impl Locker {
    pub(super) fn new(caller: Caller) -> Locker {
        Locker { caller, lease: 0, is_election: false }
    }

    /// Uses one lease after another, until it has held the lock with one that was granted after the last fault.
    pub(super) async fn run(mut self, mut keeper: Caller) {
        loop {
            let is_last = keeper.is_stopped();
            let Some(mut lease) = Granted::new(&mut keeper).await else { continue };
            self.lease = lease.id;
            self.is_election = keeper.random.bool();
            let has_held = tokio::select! {
                biased;
                () = lease.keep_alive(&mut keeper) => false,
                has_held = self.use_lease() => has_held,
            };
            // The revocation may take effect before its answer arrives.
            self.caller.shared.holder.borrow_mut().take_if(|holding| holding.leader.lease == lease.id);
            lease.end(&mut keeper).await;
            if is_last && has_held {
                return;
            }
        }
    }

    /// Returns whether it has held the lock.
    async fn use_lease(&mut self) -> bool {
        let mut has_held = false;
        while let Some(holding) = self.acquire().await {
            has_held = true;
            let holding = self.hold(holding).await;
            // A release that has failed may still arrive, and would release the next lock with this lease.
            if self.caller.random.u8(0..10) == 0 || !self.release(holding).await || self.caller.is_stopped() {
                break;
            }
            self.caller.pause(300).await;
        }
        has_held
    }

    async fn acquire(&mut self) -> Option<Holding> {
        loop {
            match self.lock().await {
                Ok(holding) => return holding,
                Err(status) if matches!(status.code, Code::Unknown | Code::NotFound) => {
                    if !self.caller.shared.has_any(LATE_CANCELLATIONS) {
                        self.refused(&status);
                    }
                    return None;
                }
                Err(_) => {}
            }
        }
    }

    /// Checks a refusal which says that the client has lost its place.
    fn refused(&self, status: &Status) {
        let shared = &self.caller.shared;
        let lease = self.lease;
        if shared.has_lease(lease) {
            shared.violation(RULE, format!("lease {lease:x} lives, but its call fails: {}", status.message));
        }
    }

    /// Makes one call. Returns `None` if it has succeeded, but the lease has ended since.
    async fn lock(&mut self) -> Result<Option<Holding>, Status> {
        let shared = self.caller.shared.clone();
        let lease = self.lease;
        let value = if self.is_election { self.caller.value() } else { Bytes::new() };
        let request = CampaignRequest { name: NAME, lease, value: value.clone() };
        let (header, mut leader) = if self.is_election {
            let CampaignResponse { header, leader } = self.caller.call(Method::Campaign, &request).await?;
            (header, leader.unwrap_or_default())
        } else {
            let LockResponse { header, key } = self.caller.call(Method::Lock, &request).await?;
            (header, LeaderKey { name: NAME, key, rev: 0, lease })
        };
        let at = revision_of(&header);
        match head(&shared, at) {
            Ok(Some(first)) if first.key == leader.key && first.lease == lease => {
                leader.rev = if self.is_election { leader.rev } else { first.create_revision };
            }
            first => shared.violation(RULE, format!("{leader:?} wins at revision {at}, behind {first:?}")),
        }
        if !shared.has_lease(lease) {
            return Ok(None);
        }
        let holding = Holding { leader, value: Some(value) };
        let other = shared.holder.replace(Some(holding.clone())).map(|other| other.leader.lease);
        if let Some(other) = other.filter(|other| *other != lease && shared.has_lease(*other)) {
            shared.violation(RULE, format!("the living leases {other:x} and {lease:x} both hold the lock"));
        }
        Ok(Some(holding))
    }

    async fn hold(&mut self, mut holding: Holding) -> Holding {
        for _ in 0..self.caller.random.u8(1..4) {
            let longest_ms =
                if self.caller.is_stopped() { 0 } else { [20, 200, 1500][self.caller.random.usize(0..3)] };
            self.caller.pause(longest_ms).await;
            self.check(&holding);
            match self.caller.random.u8(0..4) {
                0 => holding.value = self.lock().await.ok().flatten().and_then(|again| again.value),
                1 if self.is_election => {
                    holding.value = self.proclaim(&holding).await;
                    // It may replace any later value.
                    if holding.value.is_none() {
                        break;
                    }
                }
                _ => {}
            }
        }
        self.check(&holding);
        holding
    }

    fn check(&self, holding: &Holding) {
        let shared = &self.caller.shared;
        let Holding { leader, value } = holding;
        let value = if shared.has_any(LATE_CANCELLATIONS) { None } else { value.as_ref() };
        let first = head(shared, shared.revision()).ok().flatten();
        let is_own = |first: &KeyValue| {
            (&first.key, first.create_revision) == (&leader.key, leader.rev)
                && value.is_none_or(|value| *value == first.value)
        };
        if shared.has_lease(self.lease) && !first.as_ref().is_some_and(is_own) {
            let what = format!("{holding:?} has a living lease, but the queue begins with {first:?}");
            shared.violation(RULE, what);
        }
    }

    /// Returns the new value, if the call has succeeded.
    async fn proclaim(&mut self, holding: &Holding) -> Option<Bytes> {
        let request = ProclaimRequest { leader: Some(holding.leader.clone()), value: self.caller.value() };
        let outcome = self.caller.call::<Done>(Method::Proclaim, &request).await;
        if let Err(status @ Status { code: Code::Unknown, .. }) = &outcome {
            self.refused(status);
        }
        outcome.ok().map(|_| request.value)
    }

    /// Returns whether the call has succeeded.
    async fn release(&mut self, Holding { leader, .. }: Holding) -> bool {
        self.caller.shared.holder.borrow_mut().take_if(|holding| holding.leader.lease == self.lease);
        let done: Result<Done, Status> = if self.is_election {
            self.caller
                .call(Method::Resign, &ProclaimRequest { leader: Some(leader), value: Bytes::new() })
                .await
        } else {
            self.caller.call(Method::Unlock, &UnlockRequest { key: leader.key }).await
        };
        done.is_ok()
    }
}

/// Observes the queue until the faults end. Each response must have its first key, and none may go back in time.
pub(super) async fn observe(mut caller: Caller) {
    while !caller.is_stopped() {
        caller.pause(300).await;
        let Some(mut stream) = caller.stream(Method::Observe, &LeaderRequest { name: NAME }).await else {
            continue;
        };
        let mut last = 0;
        while let Some(LeaderResponse { header, kv }) = stream.next().await {
            let at = revision_of(&header);
            let first = head(&caller.shared, at);
            if at < last || first.as_ref() != Ok(&kv) {
                let what = format!("an observer at revision {last} gets {kv:?} at {at}, expected {first:?}");
                caller.shared.violation(RULE, what);
            }
            last = at;
        }
    }
}
