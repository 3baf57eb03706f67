//! The reading side of a connection. Tells the protocols apart, and passes HTTP/2 through [`Repair`].

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::timeout;

use crate::logic::etcd::authority::{PREFACE, Repair};
use crate::net::wrong_port;

/// The number of frames with data after which the calls have a turn. h2 reads for as long as there is input, and
/// keeps hundreds of bytes for each frame until its call takes it.
const FRAMES_PER_TURN: usize = 256;

/// The first byte of a connection with TLS.
const TLS_HANDSHAKE: u8 = 0x16;

pub(super) struct Reader {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    /// The first bytes, until they have been passed on.
    first: Vec<u8>,
    /// `None` for HTTP/1.
    repair: Option<Repair>,
    /// The number of frames with data in this turn.
    frames: usize,
}

impl Reader {
    /// Reads until the protocol is known.
    pub(super) async fn open(mut reader: Box<dyn AsyncRead + Send + Unpin>) -> io::Result<Reader> {
        let mut first = Vec::with_capacity(PREFACE.len());
        while first.len() < PREFACE.len() && PREFACE.starts_with(&first) {
            if reader.read_buf(&mut first).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let repair = first.starts_with(PREFACE).then(Repair::before_preface);
        Ok(Reader { reader, first, repair, frames: 0 })
    }

    pub(super) fn is_http2(&self) -> bool {
        self.repair.is_some()
    }

    pub(super) fn begins_with_tls(&self) -> bool {
        self.first.first() == Some(&TLS_HANDSHAKE)
    }

    pub(super) fn is_native(&self) -> bool {
        wrong_port::is_native(&self.first)
    }

    /// Reads until the client closes the connection, unless nothing arrives for `patience`. A client that does send
    /// more is in the middle of a request, and may pause for longer.
    pub(super) async fn discard(&mut self, patience: Duration) {
        let mut space = vec![0; 1024];
        if let Ok(Ok(1..)) = timeout(patience, self.reader.read(&mut space)).await {
            while let Ok(1..) = self.reader.read(&mut space).await {}
        }
    }
}

impl AsyncRead for Reader {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // Whatever returns `Pending` ends the turn.
        let frames = std::mem::take(&mut this.frames);
        if frames >= FRAMES_PER_TURN {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let start = out.filled().len();
        out.put_slice(this.first.drain(..this.first.len().min(out.remaining())).as_slice());
        // If the first request came in two reads, hyper would double its buffer for good.
        if out.remaining() > 0
            && Pin::new(&mut this.reader).poll_read(cx, out)?.is_pending()
            && out.filled().len() == start
        {
            return Poll::Pending;
        }
        if let Some(repair) = &mut this.repair {
            this.frames = frames + repair.apply(&mut out.filled_mut()[start..]);
        }
        Poll::Ready(Ok(()))
    }
}
