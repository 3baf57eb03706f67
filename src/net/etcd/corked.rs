//! Collects what a connection writes in one turn of its task, and sends it with one system call.
//!
//! The library h2 flushes after every frame with more than a few hundred bytes. That is two writes for a response, and
//! as many packets that wake the client.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

/// The number of bytes that are sent without waiting for the end of the turn.
const FULL_BYTES: usize = 64 << 10;

thread_local! {
    /// An empty buffer. The connections of a thread take turns, so they need not grow one each, or keep it when idle.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A writer whose `flush` does nothing. Its owner keeps a clone, and calls [`poll_send`](Self::poll_send) in the same
/// task whenever the user of the writer has been polled.
#[derive(Clone)]
pub(super) struct Corked(Rc<RefCell<Buffered>>);

struct Buffered {
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    buffer: Vec<u8>,
    /// How much of the buffer has been written.
    written: usize,
}

impl Buffered {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            match ready!(Pin::new(&mut self.writer).poll_write(cx, &self.buffer[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length => self.written += length,
            }
        }
        // TLS has a buffer of its own.
        ready!(Pin::new(&mut self.writer).poll_flush(cx))?;
        self.buffer.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl Corked {
    pub(super) fn new(writer: Box<dyn AsyncWrite + Send + Unpin>) -> Corked {
        Corked(Rc::new(RefCell::new(Buffered { writer, buffer: Vec::new(), written: 0 })))
    }

    /// Sends all that has been written.
    pub(super) fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut this = self.0.borrow_mut();
        if !this.buffer.is_empty() {
            ready!(this.poll_drain(cx))?;
        }
        if this.buffer.capacity() > 0 {
            SPARE.set(std::mem::take(&mut this.buffer));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Corked {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut this = self.0.borrow_mut();
        if this.buffer.len() >= FULL_BYTES {
            ready!(this.poll_drain(cx))?;
        }
        if this.buffer.capacity() == 0 {
            this.buffer = SPARE.take();
        }
        let taken = &bytes[..bytes.len().min(FULL_BYTES)];
        this.buffer.extend_from_slice(taken);
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.0.borrow_mut().writer).poll_shutdown(cx)
    }
}
