//! Transactions. One that may write goes through the log. A replica answers the others like any read.

use prost::Message;

use super::Pages;
use crate::actors::etcd::{CallContext, Channel};
use crate::logic::etcd::proto::{TxnRequest, TxnResponse};
use crate::logic::etcd::status::Status;
use crate::logic::etcd::txn::{self, Incomplete};
use crate::logic::kv::op::{Command, Op, OpResult, Reply, Txn};
use crate::net::etcd::Responses;

/// The most that the ranges of a transaction may have beyond their first pages.
const MAX_TXN_RESULT_BYTES: usize = 64 << 20;

impl CallContext<'_> {
    pub(in crate::actors::etcd) async fn serve_txn(self, mut channel: Channel) -> Result<(), Status> {
        let request = channel.requests.only().await?;
        if txn::only_reads(&request) {
            return Box::pin(self.serve_reading_txn(request, channel)).await;
        }
        let lists = txn::lists(self.keys, &request);
        self.send_with_lists(lists, &channel.responses, || self.txn(request)).await
    }

    /// Executes a call and sends its response. It first waits for the memory of its lists, because that is too late
    /// once a change is executed.
    pub(super) async fn send_with_lists<A: Message>(
        self,
        lists: Vec<Op>,
        responses: &Responses,
        execute: impl AsyncFnOnce() -> Result<A, Status>,
    ) -> Result<(), Status> {
        if lists.is_empty() {
            let response = execute().await?;
            return responses.send(&response).await;
        }
        let bytes = Box::pin(self.memory_for(lists, responses)).await?;
        Box::pin(responses.send_ranges(bytes, execute())).await
    }

    pub(super) async fn txn(self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let txn = self.admit_txn(&request)?;
        let is_local = txn::is_serializable(&request);
        let Reply { revision, mut result } = if txn::only_reads(&request) {
            Box::pin(self.read_txn(txn, is_local)).await?
        } else {
            self.write_txn(txn).await?
        };
        if txn::has_more(&result) {
            let ranges = txn::incomplete(&self.translate_txn(&request)?, &mut result, revision)?;
            Box::pin(self.complete(ranges, is_local)).await?;
        }
        txn::respond(self.keys, &request, result, self.gateway.header(revision))
    }

    fn translate_txn(self, request: &TxnRequest) -> Result<Txn, Status> {
        txn::translate(self.keys, request, self.gateway.spec.max_operations)
    }

    pub(super) fn admit_txn(self, request: &TxnRequest) -> Result<Txn, Status> {
        let txn = self.translate_txn(request)?;
        // As in etcd, a condition needs the permission to read, even if a write would tell as much.
        if self.principal.login().is_some() {
            txn::check_conditions(self.keys, request, &|op| self.check(op))?;
        }
        Ok(txn)
    }

    async fn write_txn(self, mut txn: Txn) -> Result<Reply, Status> {
        let is_single = txn.compare.is_empty() && txn.then.len() == 1 && txn.or_else.is_empty();
        let command = if is_single { Command::Do(txn.then.remove(0)) } else { Command::Txn(txn) };
        let mut reply = self.write(command).await?;
        if is_single {
            reply.result = OpResult::Txn { succeeded: true, results: vec![reply.result] };
        }
        Ok(reply)
    }

    /// Executes a transaction that only reads, at a replica. With `is_local`, it needs no leader.
    ///
    /// Unlike a serializable range, it is linearizable while there is a leader: Go's STM sets that flag by itself.
    pub(super) async fn read_txn(self, txn: Txn, is_local: bool) -> Result<Reply, Status> {
        let op = Op::Txn(Box::new(txn));
        if is_local { Box::pin(self.read_newest(op)).await } else { self.read(op).await }
    }

    /// Reads the rest of the ranges of a transaction that was executed.
    async fn complete(self, ranges: Vec<Incomplete<'_>>, is_local: bool) -> Result<(), Status> {
        // Lists can wait for memory, but the transaction has been executed.
        let mut bytes = 0;
        let mut memory = self.gateway.spec.memory.pages.urgent_share();
        for Incomplete { next, records, more } in ranges {
            let mut pages = Pages::new(self, next, is_local);
            while let Some((page, _)) =
                pages.next().await.map_err(|error| txn::executed_but(&error.message))?
            {
                bytes +=
                    page.records.iter().map(|record| record.payload() + size_of_val(record)).sum::<usize>();
                if bytes > MAX_TXN_RESULT_BYTES {
                    return Err(txn::executed_but("it exceeds 64 MiB"));
                }
                memory.resize(bytes).map_err(|_| txn::executed_but("the node has no memory for it"))?;
                records.extend(page.records);
                *more = page.more;
            }
        }
        Ok(())
    }
}
