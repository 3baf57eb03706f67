//! Sends the responses of a call, without letting its client keep memory from others.
//!
//! What can be read from the store again is only [offered](Responses::offer): the call drops it when its memory is
//! wanted, and continues when the client reads. A call that holds anything else is ended instead.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::Xxh3Default;

use super::backlog::PROGRESS_BYTES;
use super::flow::{Flow, TURN_BYTES};
use crate::logic::etcd::framing;
use crate::logic::etcd::status::{Code, Status};
use crate::net::server::budget::{Budget, Exhausted, Memory, Share};

/// A response up to this size does not wait for memory, so clients that do not read cannot make it fail.
const SMALL_BYTES: usize = 16 << 10;

/// How long a response waits for memory.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a call may keep a page in any case. A client that keeps up needs less, so its pages are read once.
const GRACE: Duration = Duration::from_millis(50);

const OVERDUE: Status = Status::fixed(
    Code::Unavailable,
    "the client does not read the response, and other clients wait for its memory; read faster, or give the node \
     more memory",
);
const CHANGED: Status =
    Status::fixed(Code::Unavailable, "the rest of the response is no longer in the store; try again");

/// Takes the responses of a call. Sending waits until the client reads.
pub(crate) struct Responses(pub(super) Rc<Flow>);

/// How much of a page the client has taken.
#[derive(Default)]
pub(crate) struct Taken {
    bytes: usize,
    /// The hash of the page, if it was dropped after its first byte.
    hash: Option<u64>,
}

impl Taken {
    pub(crate) fn is_nothing(&self) -> bool {
        self.bytes == 0
    }
}

impl Responses {
    pub(crate) fn memory(&self) -> &Memory {
        &self.0.backlog.memory
    }

    /// Sends the headers of gRPC without waiting for the first response. Clients take them as a sign that the call sees
    /// all later changes.
    pub(crate) fn establish(&self) {
        self.0.is_established.set(true);
    }

    /// Whether each message is one chunk of JSON. It is collected in memory, unless it is [announced](Self::announce).
    pub(crate) fn joins_messages(&self) -> bool {
        self.0.joins_messages.get()
    }

    /// Tells the lengths of the next messages in JSON. The call must have been [ready](Self::ready) since its last one.
    pub(crate) fn announce(&self, lengths: impl Iterator<Item = usize>) {
        self.0.announced.borrow_mut().extend(lengths);
    }

    pub(crate) async fn send(&self, response: &impl Message) -> Result<(), Status> {
        let encode = |out: &mut Vec<u8>| response.encode(out).expect("the buffer grows");
        self.send_with(response.encoded_len(), &encode).await
    }

    async fn send_with(&self, length: usize, encode: &dyn Fn(&mut Vec<u8>)) -> Result<(), Status> {
        let prefix = framing::prefix(length)?;
        let write = |out: &mut Vec<u8>| {
            out.extend_from_slice(&prefix);
            encode(out);
        };
        if length > SMALL_BYTES {
            return Box::pin(async {
                let _share = reserve(&self.memory().responses, length).await?;
                let mut framed = Vec::with_capacity(prefix.len() + length);
                write(&mut framed);
                self.send_held(&framed).await
            })
            .await;
        }
        poll_fn(|cx| self.0.poll_space(cx, prefix.len() + length)).await;
        self.0.put(prefix.len() + length, write);
        Ok(())
    }

    /// Sends bytes for which the caller has a share of the budget of responses.
    async fn send_held(&self, framed: &[u8]) -> Result<(), Status> {
        for mut rest in framed.chunks(PROGRESS_BYTES) {
            let sending = poll_fn(|cx| self.0.poll_put(cx, &mut rest).map(Ok));
            self.unless_overdue(&self.memory().responses, sending).await?;
        }
        Ok(())
    }

    /// Fails if `sending` takes long while others wait for a budget of which the call has a share.
    pub(crate) async fn unless_overdue(
        &self,
        budget: &Budget,
        sending: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), Status> {
        tokio::select! {
            biased;
            sent = sending => sent,
            () = self.0.backlog.overdue(budget) => Err(OVERDUE),
        }
    }

    /// Waits for the memory in which a change can read ranges, executes it, and sends its response. Once a change is
    /// executed, it is too late to wait.
    pub(crate) async fn send_ranges<M: Message>(
        &self,
        bytes: usize,
        execute: impl Future<Output = Result<M, Status>>,
    ) -> Result<(), Status> {
        let budget = &self.memory().responses;
        let admitted = async {
            loop {
                // Lists must not queue behind a call that waits until other clients read.
                budget.wait_while_overdrawn().await;
                let share = self.memory().pages.reserve(bytes).await;
                if !budget.is_overdrawn() {
                    return share;
                }
            }
        };
        let pages = timeout(MEMORY_TIMEOUT, admitted).await.map_err(|_| Exhausted::Responses)?;
        let response = execute.await?;
        let length = response.encoded_len();
        check_size(budget, length)?;
        let _share = budget.overdraw(length);
        let mut framed = framing::prefix(length)?.to_vec();
        framed.reserve(length);
        response.encode(&mut framed).expect("the buffer grows");
        drop((response, pages));
        self.send_held(&framed).await
    }

    /// Sends a response that is encoded already, if that needs no waiting. Returns whether it has.
    pub(crate) fn try_send(&self, head: &[u8], parts: &[Bytes]) -> Result<bool, Status> {
        let length = head.len() + length_of(parts);
        let prefix = framing::prefix(length)?;
        if prefix.len() + length > self.0.space() {
            return Ok(false);
        }
        self.0.put(prefix.len() + length, |out| {
            out.extend_from_slice(&prefix);
            out.extend_from_slice(head);
            parts.iter().for_each(|part| out.extend_from_slice(part));
        });
        Ok(true)
    }

    /// Sends the rest of a page, which includes the framing. `memory` is the share for the page.
    ///
    /// Returns `false` if that memory is wanted while the client does not read. The caller must then drop the page,
    /// wait until the call is [ready](Self::ready), and offer the same bytes again.
    pub(crate) async fn offer(
        &self,
        page: &[Bytes],
        memory: &Share,
        taken: &mut Taken,
    ) -> Result<bool, Status> {
        if taken.hash.is_some_and(|hash| hash != hash_of(page)) {
            return Err(CHANGED);
        }
        // Sockets that are not read, and the conversion to JSON, turn pages into memory that cannot be taken back.
        let is_of_pages = Arc::ptr_eq(memory.budget(), &self.memory().pages);
        if is_of_pages && length_of(page) > SMALL_BYTES && self.memory().responses.is_far_overdrawn() {
            return Ok(false);
        }
        let sending = async {
            let mut end = 0;
            for part in page {
                let mut rest = part.get(taken.bytes - end..).unwrap_or_default();
                end += part.len();
                poll_fn(|cx| {
                    let before = rest.len();
                    let poll = self.0.poll_put(cx, &mut rest);
                    taken.bytes += before - rest.len();
                    poll
                })
                .await;
            }
        };
        tokio::select! {
            biased;
            () = sending => return Ok(true),
            () = self.holds_up(memory.budget()) => {}
        }
        if taken.hash.is_none() && !taken.is_nothing() {
            taken.hash = Some(hash_of(page));
        }
        Ok(false)
    }

    /// Returns when the call has had its time, and waits for its client while others want memory of this budget.
    pub(crate) async fn holds_up(&self, budget: &Budget) {
        if mutant!(KeepsUnreadPages) {
            return std::future::pending().await;
        }
        sleep(GRACE).await;
        budget.wait_until_wanted().await;
        // The connection polls the call when it has no more room.
        poll_fn(|_| if self.0.room() == 0 { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Waits until the client can take more, so that it is worth reading a page. The call must hold no memory.
    pub(crate) async fn ready(&self) -> Result<(), Status> {
        poll_fn(|cx| self.0.poll_space(cx, TURN_BYTES)).await;
        let budget = &self.memory().responses;
        if budget.is_far_overdrawn() {
            timeout(MEMORY_TIMEOUT, budget.wait_while_overdrawn()).await.map_err(|_| Exhausted::Responses)?;
        }
        Ok(())
    }

    /// Waits for the memory in which to read the first page of a response.
    pub(crate) async fn reserve_for_pages(&self, bytes: usize) -> Result<Share, Status> {
        reserve(&self.memory().pages, bytes).await
    }
}

fn length_of(parts: &[Bytes]) -> usize {
    parts.iter().map(Bytes::len).sum()
}

fn hash_of(parts: &[Bytes]) -> u64 {
    let mut hasher = Xxh3Default::new();
    parts.iter().for_each(|part| hasher.update(part));
    hasher.digest()
}

fn check_size(budget: &Budget, bytes: usize) -> Result<(), Exhausted> {
    if bytes / 2 > budget.limit() { Err(budget.refusal) } else { Ok(()) }
}

async fn reserve(budget: &Arc<Budget>, bytes: usize) -> Result<Share, Status> {
    check_size(budget, bytes)?;
    timeout(MEMORY_TIMEOUT, budget.reserve(bytes)).await.map_err(|_| budget.refusal.into())
}
