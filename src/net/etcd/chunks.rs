//! Writes a long chunk of HTTP/1 piece by piece. hyper makes a chunk of each frame, so it would need all of the chunk
//! in memory for as long as the client does not read.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;

use super::corked::Corked;

/// The writer for hyper. The body of a response has a clone, and passes pieces to it instead of returning frames. They
/// are written by the next flush, and so after all that hyper has buffered.
#[derive(Clone)]
pub(super) struct ChunkWriter {
    writer: Corked,
    chunk: Rc<RefCell<Chunk>>,
}

#[derive(Default)]
struct Chunk {
    /// The number of its bytes that have not been passed yet.
    missing: usize,
    /// The last piece, and the framing before and after it.
    unsent: [Bytes; 3],
}

impl ChunkWriter {
    pub(super) fn new(writer: Corked) -> ChunkWriter {
        ChunkWriter { writer, chunk: Rc::default() }
    }

    /// Whether the last piece is written. The task is woken when that happens.
    pub(super) fn is_ready(&self) -> bool {
        self.chunk.borrow().unsent.iter().all(Bytes::is_empty)
    }

    /// Takes the next piece of a chunk of this length. Returns whether the chunk is complete.
    pub(super) fn push(&self, length: usize, piece: Bytes) -> bool {
        assert!(self.is_ready(), "pieces must be written one by one");
        let mut chunk = self.chunk.borrow_mut();
        let mut before = String::new();
        if chunk.missing == 0 {
            chunk.missing = length;
            before = format!("{length:X}\r\n");
        }
        chunk.missing = chunk.missing.checked_sub(piece.len()).expect("a chunk has its announced length");
        let after = if chunk.missing == 0 { "\r\n" } else { "" };
        chunk.unsent = [before.into(), piece, after.into()];
        chunk.missing == 0
    }
}

impl AsyncWrite for ChunkWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        // The client would take these bytes for a part of the chunk, and wait for the rest forever.
        if self.is_ready() && self.chunk.borrow().missing > 0 {
            return Poll::Ready(Err(io::Error::other("a response has ended within a message")));
        }
        Pin::new(&mut self.writer).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.is_ready() {
            for part in &mut this.chunk.borrow_mut().unsent {
                while !part.is_empty() {
                    let written = ready!(Pin::new(&mut this.writer).poll_write(cx, part))?;
                    part.advance(written);
                }
                // An empty slice would keep the memory.
                *part = Bytes::new();
            }
            cx.waker().wake_by_ref();
        }
        Pin::new(&mut this.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}
