//! etcd's `KV` service: ranges, puts, deletions, transactions and compaction.
//!
//! Start at `Pages`, which reads a range at one revision and chooses the replica for each page.

mod estimate;
mod lists;
mod reading_txn;
mod transactions;

use self::lists::List;
use super::{CallContext, Channel};
use crate::logic::etcd::proto::{
    DeleteRangeRequest, DeleteRangeResponse, Done, Operation, Outcome, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, RequestOp, ResponseOp, RevisionRequest, TxnRequest, TxnResponse,
};
use crate::logic::etcd::range::{self, Page};
use crate::logic::etcd::status::Status;
use crate::logic::etcd::txn;
use crate::logic::kv::op::{Command, Op, OpResult, Range, Reply, Revision, Select};

/// Reads a range page by page, at one revision.
#[derive(Clone)]
pub(super) struct Pages<'a> {
    client: CallContext<'a>,
    next: Option<Op>,
    /// The revision that the local replica must have reached to serve the next page; `None` if the read must be
    /// confirmed by the leader.
    local_from: Option<Revision>,
    /// Whether the local replica has failed to serve a page, so that later pages skip it.
    is_remote: bool,
    /// Whether the read is serializable, and so may be served without a leader.
    is_local: bool,
    /// Whether only the local replica may answer.
    is_own: bool,
}

impl<'a> Pages<'a> {
    /// Starts a paged read. A serializable read (`is_local`) still sees every change that the gateway has shown to a
    /// client.
    pub(super) fn new(client: CallContext<'a>, first: Op, is_local: bool) -> Self {
        let local_from = client.gateway.returned.least().filter(|_| is_local);
        Pages { client, next: Some(first), local_from, is_remote: false, is_local, is_own: false }
    }

    /// Receives a range request. Also returns the memory needed for one page, or `None` if the range has at most one
    /// record.
    async fn requested(
        client: CallContext<'a>,
        channel: &mut Channel,
    ) -> Result<(Option<usize>, Self), Status> {
        let request: RangeRequest = channel.requests.only().await?;
        let op = range::translate(client.keys, &request)?;
        let memory = range::page_memory(&op, client.gateway.spec.max_request_bytes);
        Ok((memory, Pages::new(client, op, request.serializable)))
    }

    /// Starts a paged read from the local replica, however stale it is.
    pub(super) fn of_own_replica(client: CallContext<'a>, first: Op) -> Self {
        Pages { is_own: true, ..Pages::new(client, first, false) }
    }

    /// Returns the response for a range with at most one record.
    async fn only(&mut self) -> Result<RangeResponse, Status> {
        let (Page { records, more, count }, revision) = self.next().await?.expect("there is a first page");
        let kvs = self.client.keys.key_values(records);
        Ok(RangeResponse { header: self.client.header(revision), kvs, more, count: count as i64 })
    }

    /// Returns the next page, with the current revision.
    pub(super) async fn next(&mut self) -> Result<Option<(Page, Revision)>, Status> {
        self.next_within(range::one_page).await
    }

    async fn next_within(&mut self, limit: fn(&Op) -> Op) -> Result<Option<(Page, Revision)>, Status> {
        let Some(op) = self.next.take() else { return Ok(None) };
        let local = match self.local_from {
            Some(least) if !self.client.gateway.bypasses_replica() => {
                let reply = Box::pin(self.client.read_stale(limit(&op))).await.ok();
                reply.filter(|reply| self.client.gateway.may_return(reply.revision, Some(least)))
            }
            _ => None,
        };
        self.is_remote |= self.local_from.is_some() && local.is_none();
        let Reply { revision, result } = match local {
            Some(reply) => reply,
            None if self.is_own => Box::pin(self.client.read_stale(limit(&op))).await?,
            None if self.is_local => Box::pin(self.client.read_newest(limit(&op))).await?,
            None => self.client.read(limit(&op)).await?,
        };
        let page = Page::try_from(result)?;
        self.next = range::next_page(&op, &page.records, page.more, revision);
        // Any replica that has reached the first page's revision can serve the other pages, without a round of
        // heartbeats.
        self.local_from = match &self.next {
            Some(Op::Select(next)) if !self.is_remote => Some(next.at),
            _ => None,
        };
        Ok(Some((page, revision)))
    }
}

impl CallContext<'_> {
    pub(super) async fn range(self, mut channel: Channel) -> Result<(), Status> {
        let (memory, mut pages) = Pages::requested(self, &mut channel).await?;
        if let Some(bytes) = memory {
            return Box::pin(List::new(channel, bytes).whole(pages)).await;
        }
        let response = pages.only().await?;
        channel.responses.send(&response).await
    }

    pub(super) async fn range_stream(self, mut channel: Channel) -> Result<(), Status> {
        let (memory, mut pages) = Pages::requested(self, &mut channel).await?;
        if let Some(bytes) = memory {
            return List::new(channel, bytes).stream(pages).await;
        }
        channel.responses.send(&RangeStreamResponse { range_response: Some(pages.only().await?) }).await
    }

    async fn single(self, op: RequestOp) -> Result<(ResponseOp, TxnResponse), Status> {
        let mut response = self.txn(TxnRequest { success: vec![op], ..Default::default() }).await?;
        Ok((response.responses.pop().ok_or(Status::UNEXPECTED)?, response))
    }

    pub(super) async fn put(self, request: PutRequest) -> Result<PutResponse, Status> {
        if let Some(op) = txn::plain_put(self.keys, &request) {
            let Reply { revision, .. } = self.write(Command::Do(op)).await?;
            return Ok(PutResponse { header: self.header(revision), prev_kv: None });
        }
        let (op, txn) = Box::pin(self.single(RequestOp::from(Operation::Put(request)))).await?;
        let Some(Outcome::Put(response)) = op.response else { return Err(Status::UNEXPECTED) };
        Ok(PutResponse { header: txn.header, ..response })
    }

    pub(super) async fn serve_delete(self, mut channel: Channel) -> Result<(), Status> {
        let request = channel.requests.only().await?;
        let lists = txn::lists_of_delete(self.keys, &request);
        self.send_with_lists(lists, &channel.responses, || self.delete(request)).await
    }

    pub(super) async fn delete(self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Status> {
        let (op, txn) = self.single(RequestOp::from(Operation::DeleteRange(request))).await?;
        let Some(Outcome::DeleteRange(response)) = op.response else { return Err(Status::UNEXPECTED) };
        Ok(DeleteRangeResponse { header: txn.header, ..response })
    }

    pub(super) async fn compact(self, request: RevisionRequest) -> Result<Done, Status> {
        let below = request.revision.max(0) as Revision;
        match self.write(Command::Compact { below }).await? {
            Reply { revision, result: OpResult::Compacted(true) } => {
                // As in etcd, the next watcher on this member must find the history compacted, so wait with a read
                // until the local replica has caught up. The compaction has succeeded even if that read fails.
                let _ = self.gateway.own().read_while_led(self.nothing()).await;
                Ok(Done { header: self.header(revision) })
            }
            // In etcd, the first revision of a new store can be compacted, although nothing precedes it.
            _ if (0..=1).contains(&request.revision) => {
                let first = Select { at: 1, ..Range::version_of(&self.keys.all().start).into() };
                let Reply { revision, .. } = self.read(Op::Select(Box::new(first))).await?;
                Ok(Done { header: self.header(revision) })
            }
            _ => Err(Status::COMPACTED),
        }
    }
}
