//! Serves a transaction that only reads. One read decides its conditions, and fixes its revision. Unless that read has
//! all records, each range is then sent as it would be alone, page by page at that revision.

use prost::Message;

use super::Pages;
use super::lists::{List, OVERTAKEN, overtaken};
use crate::actors::etcd::{CallContext, Channel};
use crate::logic::etcd::outline::{self, Outline};
use crate::logic::etcd::proto::{RangeRequest, TxnRequest, TxnResponse};
use crate::logic::etcd::range::{self, SHORT_MEMORY};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::etcd::txn;
use crate::logic::kv::op::{Reply, Revision};
use crate::net::etcd::Responses;

/// The most lists of which the first read has a short page. A second read would nearly halve the rate
/// of short lists in `benches/sweep`.
const MAX_SHORT_LISTS: usize = 8;

/// The result of the first read.
enum First {
    Complete(TxnResponse),
    Outline(Outline),
}

impl<'a> CallContext<'a> {
    pub(super) async fn serve_reading_txn(self, request: TxnRequest, channel: Channel) -> Result<(), Status> {
        match self.read_first(&request, &channel.responses).await? {
            First::Complete(response) => channel.responses.send(&response).await,
            First::Outline(outline) => Box::pin(self.send_in_pages(request, outline, channel)).await,
        }
    }

    /// This read waits for the leader, so it takes little memory.
    async fn read_first(self, request: &TxnRequest, responses: &Responses) -> Result<First, Status> {
        let txn = self.admit_txn(request)?;
        let is_local = txn::is_serializable(request);
        let respond =
            |result, revision| txn::respond(self.keys, request, result, self.gateway.header(revision));
        let lists = txn::lists(self.keys, request).len();
        if lists <= MAX_SHORT_LISTS {
            let _memory =
                if lists > 0 { Some(responses.reserve_for_pages(lists * SHORT_MEMORY).await?) } else { None };
            match self.read_txn(txn::with_short_pages(&txn), is_local).await {
                Ok(Reply { revision, mut result }) => {
                    let is_complete =
                        !txn::has_more(&result) || txn::incomplete(&txn, &mut result, revision)?.is_empty();
                    let response = respond(result, revision)?;
                    if is_complete && response.encoded_len() <= SHORT_MEMORY {
                        return Ok(First::Complete(response));
                    }
                    return Ok(First::Outline(Outline::new(response)));
                }
                // The records may be too large for one reply. Any other cause shows again.
                Err(status) if status.code == Code::InvalidArgument => {}
                Err(status) => return Err(status),
            }
        }
        let counts = self.admit_txn(&outline::with_counts_only(request))?;
        let Reply { revision, result } = Box::pin(self.read_txn(counts, is_local)).await?;
        Ok(First::Outline(Outline::new(respond(result, revision)?)))
    }

    async fn send_in_pages(
        self,
        request: TxnRequest,
        outline: Outline,
        channel: Channel,
    ) -> Result<(), Status> {
        let largest = self.gateway.spec.max_request_bytes;
        let is_local = txn::is_serializable(&request);
        let mut reading_bytes = largest;
        let mut ranges: Vec<Pages<'a>> = Vec::new();
        for range @ RangeRequest { revision, .. } in outline.ranges(&request) {
            let op = range::translate(self.keys, &range)?;
            reading_bytes = reading_bytes.max(range::page_memory(&op, largest).unwrap_or(0));
            ranges.push(Pages::new(self, op, is_local).at(revision as Revision));
        }
        let mut list = List::new(channel, reading_bytes);
        match list.measure_each(&ranges).await {
            Ok(sizes) => list.send_between(outline.frame(&sizes)?, ranges).await.map_err(overtaken),
            // No compaction may fail ranges that fit one page each, so these are read at once.
            Err(status) if status == Status::COMPACTED => {
                let channel = list.into_channel();
                let lists = txn::lists(self.keys, &request);
                let sent = self.send_with_lists(lists, &channel.responses, || self.txn(request)).await;
                let is_too_long =
                    |status: &Status| matches!(status.code, Code::Unknown | Code::InvalidArgument);
                sent.map_err(|status| if is_too_long(&status) { OVERTAKEN } else { status })
            }
            Err(status) => Err(status),
        }
    }
}
