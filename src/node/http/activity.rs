//! Decides when a connection has been idle for too long. That depends on what the node is short of.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep};

/// Longer than proxies and libraries keep idle connections, so that none sends a request while the node closes it.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(130);
/// The limit during a shortage for a client that does not read its response.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit between two requests while connections are short.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(1);
/// An idle connection notices a shortage within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// A shorter write may only answer a ping of HTTP/2, which does not count.
const MIN_PROGRESS_BYTES: usize = 64;

/// What a node is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortage {
    Memory,
    Connections,
}

/// How a connection is used. Handlers get it as an extension.
#[derive(Clone, Debug)]
pub(super) struct Activity(Arc<Mutex<Use>>);

#[derive(Clone, Copy, Debug)]
struct Use {
    last: Instant,
    /// The number of requests whose response has not begun.
    handlers: usize,
    /// Whether the last response was a stream, or has had to wait for its reader.
    is_sending: bool,
}

/// Keeps a connection open while a handler runs.
pub(super) struct Handling(Activity);

impl Drop for Handling {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.handlers -= 1;
        state.last = Instant::now();
    }
}

impl Activity {
    pub(super) fn new() -> Activity {
        Activity(Arc::new(Mutex::new(Use { last: Instant::now(), handlers: 0, is_sending: false })))
    }

    pub(super) fn begin_request(&self) -> Handling {
        let mut state = self.0.lock();
        state.handlers += 1;
        state.is_sending = false;
        Handling(self.clone())
    }

    /// Notes that the connection has taken a part of a stream.
    pub(super) fn record(&self) {
        let mut state = self.0.lock();
        state.last = Instant::now();
        state.is_sending = true;
    }

    pub(super) async fn wait_until_idle(&self, shortage: impl Fn() -> Option<Shortage>) {
        loop {
            let Use { last, handlers, is_sending } = *self.0.lock();
            let limit = match shortage() {
                Some(Shortage::Connections) if !is_sending => CROWDED_TIMEOUT,
                Some(_) => STALL_TIMEOUT,
                None => IDLE_TIMEOUT,
            };
            if handlers == 0 && last.elapsed() >= limit {
                return;
            }
            sleep(last.elapsed().clamp(CROWDED_TIMEOUT, CHECK_INTERVAL)).await;
        }
    }
}

/// A socket whose writes count as activity. It is shared, so that it can outlive the HTTP library's use of it.
pub(super) struct Observed<S>(pub Arc<Mutex<S>>, pub Activity);

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.0.lock()).poll_write_vectored(context, slices);
        match written {
            Poll::Pending => self.1.0.lock().is_sending = true,
            Poll::Ready(Ok(MIN_PROGRESS_BYTES..)) => self.1.0.lock().last = Instant::now(),
            Poll::Ready(_) => {}
        }
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}
