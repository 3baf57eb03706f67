//! Estimates the memory for the ranges of a transaction, which must be reserved for a whole round of Raft.
//!
//! The replica of this node tells their size without any message. Reading the rest of a long range afterwards would
//! need no estimate, but could fail after the transaction was executed, because the history may be compacted.

use std::time::Duration;

use tokio::time::timeout;

use crate::actors::etcd::CallContext;
use crate::logic::etcd::range::{self, Page, SHORT_MEMORY};
use crate::logic::etcd::status::Status;
use crate::logic::kv::op::Op;
use crate::net::etcd::Responses;

/// The memory for the records of one reply of the store, if they are short.
const MAX_BYTES: usize = 16 << 20;

/// The memory for a range that is empty at present. It may grow before the transaction is executed.
const MIN_BYTES: usize = 32 << 10;

/// How long the replica may take. A store that is being restored does not answer.
const TIMEOUT: Duration = Duration::from_secs(1);

impl CallContext<'_> {
    /// Returns the memory to reserve for these reads.
    pub(in crate::actors::etcd) async fn memory_for(
        self,
        lists: Vec<Op>,
        responses: &Responses,
    ) -> Result<usize, Status> {
        let most = MAX_BYTES.min(responses.memory().pages.limit() / 2);
        let mut bytes = 0;
        for list in lists {
            // At a follower, the records are there twice: as the leader has sent them, and in the response.
            bytes +=
                self.memory_at_replica(&list, responses).await?.map_or(most, |found| MIN_BYTES + 2 * found);
            if bytes >= most {
                return Ok(most);
            }
        }
        Ok(bytes)
    }

    /// Returns the memory for a range at the replica of this node; `None` if it exceeds a page, or cannot be read.
    async fn memory_at_replica(self, list: &Op, responses: &Responses) -> Result<Option<usize>, Status> {
        let page_memory = range::page_memory(list, 0).unwrap_or(SHORT_MEMORY);
        for (memory, read) in [(SHORT_MEMORY, range::short_page(list)), (page_memory, range::one_page(list))]
        {
            let _reading = responses.reserve_for_pages(memory).await?;
            let Ok(Ok(reply)) = timeout(TIMEOUT, self.read_stale(read)).await else { break };
            let page = Page::try_from(reply.result)?;
            if range::next_page(list, &page.records, page.more, reply.revision).is_none() {
                return Ok(Some(page.memory()));
            }
        }
        Ok(None)
    }
}
