//! etcd's locks and elections. Both are a queue of keys `NAME/LEASE`, ordered by creation revision; the owner of the
//! first key holds the lock, or is the leader. The keys have the same layout as in etcd's Go package `concurrency`, so
//! users of that package can share a queue with these calls. `waiting` enters a queue, and leaves it if the call is
//! cancelled.

mod waiting;

use bytes::Bytes;

use self::waiting::Waiting;
use super::{CallContext, Channel};
use crate::logic::etcd::proto::{
    CampaignRequest, CampaignResponse, DeleteRangeRequest, Done, LeaderKey, LeaderRequest, LeaderResponse,
    LeaseGrantRequest, LockResponse, ProclaimRequest, UnlockRequest,
};
use crate::logic::etcd::range::Page;
use crate::logic::etcd::status::{Code, Status};
use crate::logic::kv::op::{
    Changes, Command, Compare, Op, OpResult, Order, Range, Record, Reply, Revision, Revisions, Select,
    Target, Txn,
};

/// The time to live of the lease for a request without one, in seconds.
const DEFAULT_TTL: i64 = 60;

const NOT_LEADER: Status = Status::fixed(Code::Unknown, "election: not leader");
const NO_LEADER: Status = Status::fixed(Code::Unknown, "election: no leader");
const NO_LEADER_KEY: Status = Status::fixed(Code::Unknown, "\"leader\" field must be provided");
const EXPIRED: Status = Status::fixed(Code::Unknown, "mutex: session is expired");

impl CallContext<'_> {
    fn queue(self, name: &[u8]) -> Range {
        self.keys.range(&[name, b"/"].concat().into(), &[name, b"0"].concat().into())
    }

    /// Returns the first key of a queue or, with `upto`, the last two keys created up to that revision, newest first.
    /// Also returns the current revision.
    async fn end_of(self, name: &[u8], upto: Option<Revision>) -> Result<(Vec<Record>, Revision), Status> {
        let reverse = upto.is_some();
        let range = Range { max_keys: if reverse { 2 } else { 1 }, keys_only: reverse, ..self.queue(name) };
        let created = Revisions { min: 0, max: upto.unwrap_or(0) };
        let select = Select { order: Order::Created, reverse, created, ..range.into() };
        let Reply { revision, result } = self.read(Op::Select(Box::new(select))).await?;
        Ok((Page::try_from(result)?.records, revision))
    }

    pub(super) async fn campaign(self, request: CampaignRequest) -> Result<CampaignResponse, Status> {
        self.wait_for_turn(request.name, request.lease, Some(request.value)).await
    }

    /// Enters a queue, and waits until the caller's key is first. If `value` is `None`, an existing key keeps its
    /// value.
    async fn wait_for_turn(
        self,
        name: Bytes,
        mut lease: i64,
        value: Option<Bytes>,
    ) -> Result<CampaignResponse, Status> {
        if lease == 0 {
            lease = self.grant(LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 }).await?.id;
        }
        let sign = if lease < 0 { "-" } else { "" };
        let key = Bytes::from([&name[..], format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat());
        let own = self.keys.key(&key);
        let mut waiting = Waiting::new(self, self.queue(&name)).await?;
        let created = waiting.enter(&own, value, self.keys.lease(lease)).await?;
        loop {
            let (last, revision) = self.end_of(&name, Some(created)).await?;
            match &last[..] {
                [first] if first.key == own => {
                    waiting.stay();
                    let leader = LeaderKey { name, key, rev: created as i64, lease };
                    return Ok(CampaignResponse { header: self.header(revision), leader: Some(leader) });
                }
                [last, before] if last.key == own => {
                    self.wait_for_change(&Range::version_of(&before.key), revision).await;
                }
                _ => return Err(EXPIRED),
            }
        }
    }

    pub(super) async fn lock(self, request: CampaignRequest) -> Result<LockResponse, Status> {
        let CampaignResponse { header, leader } =
            self.wait_for_turn(request.name, request.lease, None).await?;
        Ok(LockResponse { header, key: leader.unwrap_or_default().key })
    }

    pub(super) async fn unlock(self, UnlockRequest { key }: UnlockRequest) -> Result<Done, Status> {
        Ok(Done { header: self.delete(DeleteRangeRequest { key, ..Default::default() }).await?.header })
    }

    /// Executes an operation on a candidate's key, in a transaction that fails if the key was deleted or recreated.
    async fn if_queued(self, leader: &LeaderKey, op: impl FnOnce(Bytes) -> Op) -> Result<Reply, Status> {
        if leader.key.is_empty() {
            return Err(Status::EMPTY_KEY);
        }
        // Revision 0 would match an absent key, so replace an invalid revision with one that no key has.
        let created = Revision::try_from(leader.rev).ok().filter(|rev| *rev > 0).unwrap_or(Revision::MAX);
        let key = self.keys.key(&leader.key);
        let compare = vec![Compare::new(key.clone(), Target::Created(created))];
        self.write(Command::Txn(Txn { compare, then: vec![op(key)], or_else: Vec::new() })).await
    }

    pub(super) async fn proclaim(
        self,
        ProclaimRequest { leader, value }: ProclaimRequest,
    ) -> Result<Done, Status> {
        let leader = leader.ok_or(NO_LEADER_KEY)?;
        let reply = self.if_queued(&leader, |key| Op::SetValue { key, value }).await?;
        let is_queued = matches!(reply.result, OpResult::Txn { succeeded: true, .. });
        if is_queued { Ok(Done { header: self.header(reply.revision) }) } else { Err(NOT_LEADER) }
    }

    pub(super) async fn resign(self, request: ProclaimRequest) -> Result<Done, Status> {
        let leader = request.leader.ok_or(NO_LEADER_KEY)?;
        let reply = self.if_queued(&leader, |key| Op::Delete { key }).await?;
        Ok(Done { header: self.header(reply.revision) })
    }

    pub(super) async fn leader(
        self,
        LeaderRequest { name }: LeaderRequest,
    ) -> Result<LeaderResponse, Status> {
        let (mut first, revision) = self.end_of(&name, None).await?;
        Ok(self.leader_response(first.pop().ok_or(NO_LEADER)?, revision))
    }

    fn leader_response(self, record: Record, revision: Revision) -> LeaderResponse {
        LeaderResponse { header: self.header(revision), kv: Some(self.keys.key_value(record)) }
    }

    /// Streams the current leader and each value that it proclaims, and then does the same for each later leader.
    pub(super) async fn observe(self, mut channel: Channel) -> Result<(), Status> {
        let LeaderRequest { name } = channel.requests.only().await?;
        'leaders: loop {
            let (mut first, revision) = self.end_of(&name, None).await?;
            let Some(leader) = first.pop() else {
                channel.responses.establish();
                self.wait_for_change(&self.queue(&name), revision).await;
                continue;
            };
            let key = Range::version_of(&leader.key);
            channel.responses.send(&self.leader_response(leader, revision)).await?;
            let mut cursor = Changes::of(&key, revision);
            loop {
                self.wait_for_change(&key, cursor.after).await;
                let result = match self.read(Op::Changes(Box::new(cursor.clone()))).await {
                    // For a read of changes, `OutOfRange` can only mean that the history was compacted. Start again.
                    Err(error) if error.code == Code::OutOfRange => continue 'leaders,
                    reply => reply?.result,
                };
                let OpResult::Changes { events, upto, skip } = result else { return Err(Status::UNEXPECTED) };
                for event in events {
                    if event.is_deletion() {
                        continue 'leaders;
                    }
                    let revision = event.revision();
                    channel.responses.send(&self.leader_response(event.record, revision)).await?;
                }
                cursor.after = upto;
                cursor.skip = skip;
            }
        }
    }
}
