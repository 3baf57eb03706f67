//! The two buffered halves of a connection. All their futures are cancel-safe.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};

use super::frame::Frame;

/// The least room for one read.
const READ_BYTES: usize = 4 << 10;
/// No further frame is added while this many bytes wait to be written.
const BATCH_BYTES: usize = 64 << 10;

/// A byte stream.
pub trait Io: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Io for T {}

pub fn split(stream: Box<dyn Io>) -> (Reader, Writer) {
    let (reader, writer) = tokio::io::split(stream);
    let writer = Writer { stream: writer, buffer: BytesMut::new(), is_flushed: true, state: State::Open };
    (Reader { stream: reader, buffer: BytesMut::new() }, writer)
}

pub struct Reader {
    stream: ReadHalf<Box<dyn Io>>,
    buffer: BytesMut,
}

impl Reader {
    /// Returns the next frame that has been read completely.
    pub fn buffered(&mut self, limit: usize) -> io::Result<Option<Frame>> {
        Frame::decode(&mut self.buffer, limit)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// Reads more bytes. Returns false at the end of the stream.
    pub async fn fill(&mut self) -> io::Result<bool> {
        self.buffer.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.buffer).await {
            // The message of rustls speaks only of TLS.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(io::Error::new(
                error.kind(),
                "the connection was cut off, as by a crash or a shutdown timeout",
            )),
            outcome => Ok(outcome? > 0),
        }
    }

    /// Waits for the next frame.
    pub async fn next(&mut self, limit: usize) -> io::Result<Frame> {
        loop {
            if let Some(frame) = self.buffered(limit)? {
                return Ok(frame);
            }
            if !self.fill().await? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

pub struct Writer {
    stream: WriteHalf<Box<dyn Io>>,
    buffer: BytesMut,
    is_flushed: bool,
    state: State,
}

#[derive(PartialEq, Eq)]
enum State {
    Open,
    /// The stream ends after the buffer.
    Closing,
    Closed,
}

impl Writer {
    pub fn push(&mut self, frame: &Frame) {
        assert!(self.is_open(), "no frame follows the end of the stream");
        frame.encode(&mut self.buffer);
        self.is_flushed = false;
    }

    pub fn has_room(&self) -> bool {
        self.buffer.len() < BATCH_BYTES
    }

    pub fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// Whether [`flush`](Self::flush) has nothing to do.
    pub fn is_flushed(&self) -> bool {
        self.is_flushed
    }

    /// Lets the next flush end the stream. The other direction stays open.
    pub fn close(&mut self) {
        if self.is_open() {
            self.state = State::Closing;
            self.is_flushed = false;
        }
    }

    pub async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.buffer).await?;
        self.stream.flush().await?;
        if self.state == State::Closing {
            self.stream.shutdown().await?;
            self.state = State::Closed;
        }
        self.is_flushed = true;
        Ok(())
    }
}
