//! Notices a client that does not read its responses while other clients wait for their memory.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use crate::net::server::budget::{Budget, Memory, Share};

/// How long a part of a response may stay unread while others wait for its memory.
const STALL: Duration = Duration::from_secs(3);

/// How much of a large response a client must read before its call is overdue.
pub(super) const PROGRESS_BYTES: usize = 256 << 10;

/// Parts up to this size are covered by the memory of their call.
pub(super) const FREE_BYTES: usize = 2 << 10;

/// The parts of responses that a connection has not sent yet.
pub(super) struct Backlog {
    pub(super) memory: Arc<Memory>,
    /// Each part that waits for the socket has a clone of the ticket that was current when it was made.
    current: RefCell<BacklogEntry>,
    /// Logs that a call is ended.
    report: Box<dyn Fn()>,
}

type BacklogEntry = Arc<()>;

struct Unsent {
    bytes: Bytes,
    _held: (Share, BacklogEntry),
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Backlog {
    pub(super) fn new(memory: Arc<Memory>, report: impl Fn() + 'static) -> Backlog {
        Backlog { memory, current: RefCell::default(), report: Box::new(report) }
    }

    /// Returns the same bytes, which count for the budget of responses until the socket has taken them.
    pub(super) fn charge(&self, bytes: Bytes) -> Bytes {
        if bytes.len() <= FREE_BYTES {
            return bytes;
        }
        let ticket = self.current.borrow().clone();
        Bytes::from_owner(Unsent { _held: (self.memory.responses.overdraw(bytes.len()), ticket), bytes })
    }

    /// Returns when a call that holds memory of this budget for its client must end.
    pub(super) async fn overdue(&self, budget: &Budget) {
        budget.wait_until_wanted().await;
        sleep(STALL).await;
        budget.wait_until_wanted().await;
        (self.report)();
    }

    /// Returns when the connection should be closed, because the client does not even read from its socket. The end of
    /// a single call could not reach it.
    pub(super) async fn stalled(&self) {
        let budget = &self.memory.responses;
        budget.wait_until_wanted().await;
        loop {
            let earlier = self.current.take();
            sleep(STALL).await;
            budget.wait_until_wanted().await;
            if Arc::strong_count(&earlier) > 1 {
                return;
            }
        }
    }
}
