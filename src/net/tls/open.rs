//! Ends the open connections whose certificates are no longer trusted.
//!
//! TLS verifies a certificate only in the handshake. So the certificates of open connections are kept, and verified
//! again when an authority or a revocation list changes. Each certificate is verified as of the time of its handshake,
//! so that an expiry alone does not disconnect a running cluster.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::IDLE_RELOAD;

/// What the other side has presented in a handshake.
pub(super) struct Presented {
    pub(super) chain: Vec<CertificateDer<'static>>,
    /// The name that was dialled; `None` if the connection was accepted.
    pub(super) server: Option<ServerName<'static>>,
    pub(super) time: UnixTime,
    pub(super) remote: String,
}

/// The owner of files that decide which certificates are trusted.
pub(super) trait Trust: Send + Sync + 'static {
    /// The connections that depend on the files.
    fn connections(&self) -> &Arc<OpenConnections>;

    /// Checks a certificate against the files that are loaded now.
    fn trusts(&self, presented: &Presented) -> bool;

    /// Reloads the files, if that is due.
    fn refresh(self: &Arc<Self>) -> impl Future<Output = ()> + Send;

    /// Registers a connection after its handshake. `is_current` says whether the files used in the handshake are still
    /// loaded. Returns `None` if the other side has no certificate that could be revoked.
    fn register(self: &Arc<Self>, presented: Presented, is_current: impl FnOnce() -> bool) -> Option<Pass> {
        if presented.chain.is_empty() {
            return None;
        }
        let entry =
            Arc::new(Entry { presented, has_ended: AtomicBool::new(false), wakers: Default::default() });
        let connections = self.connections().clone();
        let mut state = connections.0.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.entries.insert(number, entry.clone());
        // The task may also have ended because its runtime was shut down.
        if state.refresher.as_ref().is_none_or(JoinHandle::is_finished) {
            state.refresher = Some(tokio::spawn(refresh_while_in_use(Arc::downgrade(self))));
        }
        drop(state);
        // A reload during the handshake has missed this connection.
        if !is_current() && !self.trusts(&entry.presented) {
            entry.end();
        }
        Some(Pass { entry, number, connections })
    }

    /// Ends the connections that the files no longer admit. Call it after they have changed.
    fn end_untrusted(&self) {
        let mut entries = Vec::from_iter(self.connections().0.lock().entries.values().cloned());
        // Cache the results: thousands of clients may share a certificate, and each check verifies signatures.
        let mut results = BTreeMap::new();
        let mut is_trusted = |presented: &Presented| {
            let chain = Vec::from_iter(presented.chain.iter().map(|der| der.to_vec()));
            let server = presented.server.as_ref().map(|name| name.to_str().into_owned());
            *results.entry((chain, server)).or_insert_with(|| self.trusts(presented))
        };
        entries.retain(|entry| !entry.has_ended.load(Ordering::Acquire) && !is_trusted(&entry.presented));
        entries.iter().for_each(|entry| entry.end());
        if let Some(Presented { remote, .. }) = entries.first().map(|entry| &entry.presented) {
            let count = entries.len();
            tracing::warn!(count, first = %remote, "closing the connections whose certificates are no longer trusted");
        }
    }
}

/// Reloads the files periodically while connections are open, so that changes are noticed without a new handshake.
async fn refresh_while_in_use<T: Trust + ?Sized>(trust: Weak<T>) {
    loop {
        sleep(IDLE_RELOAD).await;
        let Some(trust) = trust.upgrade() else { return };
        {
            let mut state = trust.connections().0.lock();
            if state.entries.is_empty() {
                state.refresher = None;
                return;
            }
        }
        trust.refresh().await;
    }
}

/// The open connections whose other side has a certificate.
#[derive(Default)]
pub(super) struct OpenConnections(Mutex<State>);

#[derive(Default)]
struct State {
    entries: BTreeMap<u64, Arc<Entry>>,
    last_number: u64,
    refresher: Option<JoinHandle<()>>,
}

struct Entry {
    presented: Presented,
    has_ended: AtomicBool,
    /// The tasks that wait, by [`Direction`].
    wakers: [AtomicWaker; 2],
}

impl Entry {
    fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.wakers.iter().for_each(AtomicWaker::wake);
    }
}

/// The registration of an open connection, which is removed on drop.
pub(super) struct Pass {
    entry: Arc<Entry>,
    number: u64,
    connections: Arc<OpenConnections>,
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.connections.0.lock().entries.remove(&self.number);
    }
}

#[derive(Clone, Copy)]
enum Direction {
    Read,
    Write,
}

/// A stream that fails as soon as the certificate of its `Pass` is no longer trusted.
pub(super) struct Revocable<T>(pub(super) T, pub(super) Option<Pass>);

impl<T: Unpin> Revocable<T> {
    fn poll_with<R>(
        &mut self,
        direction: Direction,
        cx: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut T>, &mut Context<'_>) -> Poll<io::Result<R>>,
    ) -> Poll<io::Result<R>> {
        if let Some(Pass { entry, .. }) = &self.1 {
            entry.wakers[direction as usize].register(cx.waker());
            if entry.has_ended.load(Ordering::Acquire) {
                return Poll::Ready(Err(io::Error::other(
                    "the certificate of the other side is no longer trusted",
                )));
            }
        }
        poll(Pin::new(&mut self.0), cx)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Revocable<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().poll_with(Direction::Read, cx, |inner, cx| inner.poll_read(cx, buffer))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Revocable<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().poll_with(Direction::Write, cx, |inner, cx| inner.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll_with(Direction::Write, cx, |inner, cx| inner.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_with(Direction::Write, cx, |inner, cx| inner.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_with(Direction::Write, cx, |inner, cx| inner.poll_shutdown(cx))
    }
}

impl Presented {
    /// Describes a handshake that has just ended.
    pub(super) fn new(
        chain: Option<&[CertificateDer<'static>]>,
        server: Option<ServerName<'static>>,
        remote: &str,
    ) -> Presented {
        Presented {
            chain: chain.unwrap_or_default().to_vec(),
            server,
            time: UnixTime::now(),
            remote: remote.to_owned(),
        }
    }
}
