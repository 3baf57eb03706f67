//! The body of a request.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use hyper::body::Body;
use tokio::time::timeout;

/// The most that a call takes at once. Only then may its client send as much again.
const PART_BYTES: usize = 64 << 10;

/// How long a refusal waits for the rest of its request.
const SKIP_TIMEOUT: Duration = Duration::from_secs(1);

/// The most that it reads meanwhile in HTTP/2. That is enough for the largest request that a port may allow, in JSON.
const SKIP_BYTES: usize = 16 << 20;

pub(super) enum Incoming {
    Http1(hyper::body::Incoming),
    Http2(Inbox),
}

/// The client has canceled the call, or its connection has failed.
#[derive(Clone, Copy)]
pub(super) struct Broken;

/// What a call of HTTP/2 has received and not yet read.
///
/// Clients send each message in a frame of its own, and a waiting frame takes hundreds of bytes in h2, whatever its
/// length. So the frames are joined here at once. The window of the call limits their bytes.
#[derive(Clone)]
pub(super) struct Inbox(Rc<RefCell<Received>>);

struct Received {
    stream: RecvStream,
    bytes: Bytes,
    end: Option<Result<(), Broken>>,
    /// The call, while it waits for more.
    reader: Option<Waker>,
}

impl Inbox {
    pub(super) fn new(stream: RecvStream) -> Inbox {
        Inbox(Rc::new(RefCell::new(Received { stream, bytes: Bytes::new(), end: None, reader: None })))
    }

    /// Takes the frames that have arrived, and arranges for a wake-up at the next one.
    pub(super) fn fill(&self, cx: &mut Context<'_>) {
        let this = &mut *self.0.borrow_mut();
        while this.end.is_none()
            && let Poll::Ready(frame) = this.stream.poll_data(cx)
        {
            match frame {
                Some(Ok(data)) if this.bytes.is_empty() => this.bytes = data,
                Some(Ok(data)) => {
                    let mut joined = BytesMut::from(std::mem::take(&mut this.bytes));
                    joined.extend_from_slice(&data);
                    this.bytes = joined.freeze();
                }
                Some(Err(_)) => this.end = Some(Err(Broken)),
                None => this.end = Some(Ok(())),
            }
            if let Some(reader) = this.reader.take() {
                reader.wake();
            }
        }
    }

    /// Drops what the client still sends, for a limited time and size. The caller must [`fill`](Self::fill) meanwhile.
    pub(super) async fn skip(&self) {
        if self.0.borrow().end.is_none() {
            // The timer is boxed, because the future of every call would otherwise have room for it.
            Box::pin(Incoming::Http2(self.clone()).skip(SKIP_BYTES)).await;
        }
    }

    fn poll_take(&self, cx: &Context<'_>) -> Poll<Option<Result<Bytes, Broken>>> {
        let this = &mut *self.0.borrow_mut();
        if !this.bytes.is_empty() {
            let is_long = this.bytes.len() > PART_BYTES;
            let part =
                if is_long { this.bytes.split_to(PART_BYTES) } else { std::mem::take(&mut this.bytes) };
            // This fails only if the stream has ended.
            let _ = this.stream.flow_control().release_capacity(part.len());
            return Poll::Ready(Some(Ok(part)));
        }
        let Some(end) = this.end else {
            this.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(end.err().map(Err))
    }
}

impl Incoming {
    /// Returns the next part, which may be empty; `None` after the last one. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, Broken>> {
        match self {
            Incoming::Http1(body) => {
                let frame = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await?;
                Some(frame.map(|frame| frame.into_data().unwrap_or_default()).map_err(|_| Broken))
            }
            Incoming::Http2(inbox) => poll_fn(|cx| inbox.poll_take(cx)).await,
        }
    }

    /// Drops what the client still sends, for a limited time and up to about this many bytes.
    pub(super) async fn skip(&mut self, mut bytes: usize) {
        let read = async {
            while bytes > 0
                && let Some(Ok(part)) = self.next().await
            {
                bytes = bytes.saturating_sub(part.len());
            }
        };
        let _ = timeout(SKIP_TIMEOUT, read).await;
    }
}
