//! Passes the responses of a call to its connection, only as fast as the client takes them.
//!
//! The connection tells the call how much *room* it has. Without room, the call is still polled, so that it can give
//! back its memory, or end.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use futures_util::Stream;
use futures_util::future::LocalBoxFuture;

use super::backlog::Backlog;
use super::call::GONE;
use super::metrics::Meter;
use crate::logic::etcd::status::Status;

/// The most that a call sends before the other calls of its connection have a turn.
pub(super) const TURN_BYTES: usize = 64 << 10;

/// The room of a call for which the connection has set nothing aside.
pub(super) const ASSUMED_BYTES: usize = 16 << 10;

/// The least size of the buffer for a turn with several responses. Growing it step by step would copy them often.
const JOINED_BYTES: usize = 4 << 10;

type Work = LocalBoxFuture<'static, Result<(), Status>>;

/// What a call and its connection share.
pub(super) struct Flow {
    pub(super) backlog: Rc<Backlog>,
    work: RefCell<Option<Work>>,
    /// The result of the work, until the connection takes it.
    result: Cell<Option<Result<(), Status>>>,
    /// What the call sends in its next turn. It is a copy, because a slice would keep a whole page in memory.
    outbox: RefCell<Vec<u8>>,
    room: Cell<usize>,
    /// Whether the client may get the headers before the first response.
    pub(super) is_established: Cell<bool>,
    /// Whether each message must be one chunk of HTTP/1.
    pub(super) joins_messages: Cell<bool>,
    /// The lengths of the next chunks. Any other chunk is collected in memory.
    pub(super) announced: RefCell<VecDeque<usize>>,
    /// The sender, while it waits for room.
    sender: Cell<Option<Waker>>,
}

impl Flow {
    pub(super) fn is_running(&self) -> bool {
        self.work.borrow().is_some()
    }

    pub(super) fn room(&self) -> usize {
        self.room.get()
    }

    /// Sets the number of bytes that the connection takes in the next turn.
    pub(super) fn set_room(&self, bytes: usize) {
        if self.room.replace(bytes) < bytes {
            self.wake_sender();
        }
    }

    fn wake_sender(&self) {
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
    }

    /// Polls the work of the call.
    pub(super) fn advance(&self, cx: &mut Context<'_>) {
        let mut work = self.work.borrow_mut();
        if let Some(Poll::Ready(result)) = work.as_mut().map(|work| work.as_mut().poll(cx)) {
            *work = None;
            self.result.set(Some(result));
        }
    }

    /// Returns the room that is left in this turn.
    pub(super) fn space(&self) -> usize {
        self.room().saturating_sub(self.outbox.borrow().len())
    }

    /// Is ready once the turn has space for this many bytes, or has all its room left.
    pub(super) fn poll_space(&self, cx: &Context<'_>, length: usize) -> Poll<()> {
        if self.room() > 0 && self.space() >= length.min(self.room()) {
            return Poll::Ready(());
        }
        self.sender.set(Some(cx.waker().clone()));
        Poll::Pending
    }

    /// Lets `write` append this many bytes to the turn.
    pub(super) fn put(&self, length: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let mut outbox = self.outbox.borrow_mut();
        let spare = if outbox.is_empty() { 0 } else { JOINED_BYTES.saturating_sub(outbox.len()) };
        outbox.reserve(spare.max(length));
        write(&mut outbox);
    }

    /// Takes as much from the beginning of `bytes` as fits. Is ready when nothing is left.
    pub(super) fn poll_put(&self, cx: &Context<'_>, bytes: &mut &[u8]) -> Poll<()> {
        let length = bytes.len().min(self.space());
        if length > 0 {
            self.put(length, |out| out.extend_from_slice(&bytes[..length]));
            bytes.advance(length);
        }
        if bytes.is_empty() { Poll::Ready(()) } else { self.poll_space(cx, 1) }
    }
}

/// A running call, as the stream of its responses in the framing of gRPC.
pub(super) struct Running {
    pub(super) flow: Rc<Flow>,
    error: Option<Status>,
    meter: Meter,
}

impl Running {
    pub(super) fn start(backlog: Rc<Backlog>, meter: Meter, work: impl FnOnce(Rc<Flow>) -> Work) -> Running {
        let flow = Rc::new(Flow {
            backlog,
            work: RefCell::default(),
            result: Cell::default(),
            outbox: RefCell::default(),
            room: Cell::new(ASSUMED_BYTES),
            is_established: Cell::new(false),
            joins_messages: Cell::new(false),
            announced: RefCell::default(),
            sender: Cell::default(),
        });
        flow.work.replace(Some(work(flow.clone())));
        Running { flow, error: None, meter }
    }

    /// Whether the call has ended without an error, and all its responses are taken.
    pub(super) fn has_succeeded(&self) -> bool {
        self.meter.outcome == Some(Ok(())) && self.flow.outbox.borrow().is_empty()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The work refers to the flow, so neither would be freed.
        drop(self.flow.work.take());
    }
}

impl Stream for Running {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.flow.advance(cx);
        if let Some(result) = self.flow.result.take() {
            // A call that reads from a canceled stream fails before it is dropped. That is no fault of the node.
            if result.as_ref().err() != Some(&GONE) {
                self.meter.outcome = Some(result.as_ref().copied().map_err(|status| status.code));
            }
            self.error = result.err();
        }
        // Only the work fills the outbox, so that needs no waker.
        let part = self.flow.outbox.take();
        if !part.is_empty() {
            self.flow.wake_sender();
            self.meter.count_sent(part.len());
            return Poll::Ready(Some(Ok(part.into())));
        }
        if self.flow.is_running() { Poll::Pending } else { Poll::Ready(self.error.take().map(Err)) }
    }
}
