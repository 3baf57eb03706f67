//! Notices a client that does not read its responses while other clients wait for their memory.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use crate::net::budget::{Memory, Share};

/// How long a part of a response may stay unread while memory is short.
const STALL: Duration = Duration::from_secs(3);

/// Parts up to this size are covered by the memory of their call.
const FREE_BYTES: usize = 2 << 10;

/// The parts of responses that a connection has not sent yet.
pub(super) struct Backlog {
    pub(super) memory: Arc<Memory>,
    /// Each part has a clone of the ticket that was current when it was made.
    current: RefCell<Ticket>,
}

pub(super) type Ticket = Arc<()>;

struct Unsent {
    bytes: Bytes,
    _held: (Share, Ticket),
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Backlog {
    pub(super) fn new(memory: Arc<Memory>) -> Backlog {
        Backlog { memory, current: RefCell::default() }
    }

    /// Returns a ticket, to be held until the connection asks for more.
    pub(super) fn ticket(&self) -> Ticket {
        self.current.borrow().clone()
    }

    /// Returns the same bytes, which count for the budget of responses until they have been sent.
    pub(super) fn charge(&self, bytes: Bytes) -> Bytes {
        if bytes.len() <= FREE_BYTES {
            return bytes;
        }
        Bytes::from_owner(Unsent {
            _held: (self.memory.responses.overdraw(bytes.len()), self.ticket()),
            bytes,
        })
    }

    /// Returns when the connection should be closed. Nothing else frees what its buffers hold.
    pub(super) async fn stalled(&self) {
        loop {
            self.memory.wait_until_short().await;
            let earlier = self.current.take();
            loop {
                sleep(STALL).await;
                if Arc::strong_count(&earlier) == 1 {
                    break;
                }
                if self.memory.is_short() {
                    return;
                }
            }
        }
    }
}
