//! Passes the beginning of a connection through [`authority::repair`].

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use crate::logic::etcd::authority;

pub(super) struct Repaired<R> {
    reader: R,
    received: Vec<u8>,
    /// How much of that has been passed on.
    passed: usize,
    /// How much of it may be; `None`: all, and whatever follows.
    limit: Option<usize>,
}

impl<R> Repaired<R> {
    pub(super) fn new(reader: R) -> Self {
        Repaired { reader, received: Vec::new(), passed: 0, limit: Some(0) }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Repaired<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.limit == Some(this.passed) {
            let mut space = [0; 1024];
            let mut read = ReadBuf::new(&mut space);
            ready!(Pin::new(&mut this.reader).poll_read(cx, &mut read))?;
            this.received.extend_from_slice(read.filled());
            this.limit = if read.filled().is_empty() { None } else { authority::repair(&mut this.received) };
        }
        let waiting = &this.received[this.passed..this.limit.unwrap_or(this.received.len())];
        if waiting.is_empty() {
            return Pin::new(&mut this.reader).poll_read(cx, out);
        }
        let length = waiting.len().min(out.remaining());
        out.put_slice(&waiting[..length]);
        this.passed += length;
        Poll::Ready(Ok(()))
    }
}
