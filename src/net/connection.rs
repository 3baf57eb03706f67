//! A connection after its handshake: reads, writes and sends keep-alives, as one future on the current thread.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, sleep, timeout};

use super::codec::{Codec, CodecError, HEADER};
use super::faults::LinkFaults;
use super::handshake::{Peer, printable};
use super::opening::goodbye;
use super::outbound::Outbound;
use super::server::authentication::Authentication;
use super::server::budget::{Budget, Share};
use super::server::intake::{Intake, Taken};
use super::settings::NetSettings;
use super::traffic::Traffic;
use super::transport::Stream;
use super::writer::Writer;
use crate::logic::access::Login;
use crate::messages::client::{Request, RequestBody};
use crate::messages::encoding;
use crate::messages::wire::Packet;

/// Free space reserved in the read buffer before every read, in bytes.
const READ_CHUNK: usize = 64 << 10;

/// The largest read buffer that a client connection keeps between frames, in bytes.
const CLIENT_BUFFER: usize = 256 << 10;

/// How long a client may take for a long frame while others wait for its memory.
const LONG_FRAME_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a long frame may wait for memory before its client counts as silent. Dead clients must leave the queue.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of packets passed to the sink at once, so that a flood of tiny frames does not starve other tasks
/// on the thread.
const MAX_BATCH: usize = 1024;

/// While long frames keep arriving, the receiver says so at this interval. The sender's pings wait behind them.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// The number of the ping that says so. Other pings are numbered from 1.
const STILL_RECEIVING: u64 = 0;

/// An open connection that has completed its handshake.
pub struct Connection {
    peer: Peer,
    stream: Stream,
    /// Bytes received after the handshake.
    buffer: BytesMut,
    settings: NetSettings,
    /// The address at which a dialling node can be reached; empty if it sent none.
    pub(super) address: String,
    /// The user to whom the client's token belongs; `None` for unrestricted access.
    pub(super) login: Option<Login>,
    pub(super) authentication: Authentication,
    /// The memory for the long frames of a client.
    pub(super) budget: Option<Arc<Budget>>,
    /// Decodes the frames of a client.
    pub(super) intake: Option<Intake>,
    /// Where to count the traffic with a node.
    pub(super) traffic: Option<Arc<Traffic>>,
    /// Where to count the bytes that a node sends over all its connections.
    pub(super) load: Option<Arc<AtomicU64>>,
    /// Whether several shards send over it, so that a write should wait for the others that are ready to run.
    pub(super) is_shared: bool,
    /// Whether the other side has the rights of a node, but acts on behalf of a user, with only that user's rights.
    pub(super) is_on_behalf: bool,
    /// The connection to the node that this client has asked to be relayed to.
    pub(super) relayed_to: Option<Box<Connection>>,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// Why a connection ended.
#[derive(Debug, Error)]
pub enum Disconnect {
    /// The other side closed it.
    #[error("closed by the other side")]
    Closed,
    /// The other side closed it and said why.
    #[error("closed by the other side: {0}")]
    Goodbye(String),
    /// The other side sent nothing, not even replies to pings.
    #[error("nothing received for {0:?}")]
    IdleTimeout(Duration),
    /// The other side does not accept data.
    #[error("write made no progress for {0:?}")]
    WriteTimeout(Duration),
    /// The operating system reported an error.
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
    /// The received data is not a valid frame.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The other side sent a packet that it may not send; the text says which.
    #[error("{0}")]
    NotAllowed(String),
    /// The queue is full of responses that the client does not read.
    #[error("client does not read its responses")]
    Overrun,
    /// The send queue on this side was closed.
    #[error("connection stopped")]
    Stopped,
}

impl Disconnect {
    /// Whether the other side has closed or reset the connection, as every process does when it stops.
    pub(super) fn is_hang_up(&self) -> bool {
        match self {
            Disconnect::Closed => true,
            Disconnect::Io(error) => is_hang_up(error),
            _ => false,
        }
    }
}

/// Whether an error means that the other side has closed its socket. With unread data, that causes a reset.
pub(super) fn is_hang_up(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | NotConnected | UnexpectedEof)
}

impl Connection {
    pub(super) fn new(stream: Stream, peer: Peer, buffer: BytesMut, settings: &NetSettings) -> Self {
        let settings = settings.clone();
        Connection {
            peer,
            stream,
            buffer,
            settings,
            address: String::new(),
            login: None,
            authentication: Authentication::Known,
            budget: None,
            intake: None,
            traffic: None,
            load: None,
            is_shared: false,
            is_on_behalf: false,
            relayed_to: None,
        }
    }

    /// Returns the stream, and the bytes that were received after the handshake.
    pub(super) fn into_stream(self) -> (Stream, BytesMut) {
        (self.stream, self.buffer)
    }

    /// The identity of the other side.
    pub fn peer(&self) -> Peer {
        self.peer
    }

    /// The address of the other side, for display.
    pub fn remote(&self) -> &str {
        &self.stream.remote
    }

    /// Runs the connection until it ends. Dropping the future closes it.
    ///
    /// Sends the packets queued in `outbound`, and passes received packets to `sink` in order, in batches. `sink` is
    /// called on the current thread and must not block. If it returns an error, the connection is closed with that
    /// text. Pings and pongs are handled here and never reach the sink.
    ///
    /// When the connection ends, packets not yet encoded stay in `outbound`; encoded packets are lost.
    pub async fn run(
        self,
        outbound: &Outbound,
        faults: &LinkFaults,
        mut sink: impl FnMut(Vec<Packet>) -> Result<(), String>,
    ) -> Disconnect {
        let Connection { peer, stream, buffer, settings, budget, intake, traffic, load, is_shared, .. } =
            self;
        let shared = &Shared {
            codec: Codec::new(settings.max_frame),
            settings,
            outbound,
            traffic,
            load,
            is_shared,
            last_seen: Cell::new(Instant::now()),
            open_ping: Cell::new(None),
        };
        let Stream { reader, writer, .. } = stream;
        let mut writer = Writer::new(writer, shared, faults);
        let reader = Reader {
            reader,
            shared,
            buffer,
            peer,
            more: false,
            budget,
            intake,
            frame: None,
            backlog: Duration::ZERO,
        };
        let end = tokio::select! {
            biased;
            Err(end) = reader.run(&mut sink) => end,
            Err(end) = writer.run() => end,
            end = keep_alive(shared) => end,
            end = outbound.ended() => end,
        };
        let tell_peer = matches!(end, Disconnect::Codec(_) | Disconnect::NotAllowed(_) | Disconnect::Stopped);
        if tell_peer && let Some(writer) = writer.between_frames() {
            goodbye(writer, end.to_string(), false).await;
        }
        end
    }
}

/// What the reader, the writer and the keep-alives of a running connection share.
pub(super) struct Shared<'a> {
    pub(super) codec: Codec,
    pub(super) settings: NetSettings,
    pub(super) outbound: &'a Outbound,
    pub(super) traffic: Option<Arc<Traffic>>,
    pub(super) load: Option<Arc<AtomicU64>>,
    pub(super) is_shared: bool,
    last_seen: Cell<Instant>,
    /// When the oldest ping that has no answer yet was sent.
    open_ping: Cell<Option<Instant>>,
}

struct Reader<'a> {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    shared: &'a Shared<'a>,
    buffer: BytesMut,
    peer: Peer,
    /// The last read filled the buffer, so more data may be available.
    more: bool,
    budget: Option<Arc<Budget>>,
    intake: Option<Intake>,
    /// The memory of the long frame that is arriving, and the time at which it was granted.
    frame: Option<(Share, Instant)>,
    /// The time spent in the middle of frames since it was last reported.
    backlog: Duration,
}

/// Takes the received packets. It is a trait object, so that the reader is compiled only once.
type Sink<'a> = &'a mut dyn FnMut(Vec<Packet>) -> Result<(), String>;

impl Reader<'_> {
    async fn run(mut self, sink: Sink<'_>) -> Result<Infallible, Disconnect> {
        loop {
            let mut batch = Vec::new();
            let before = self.buffer.len();
            let decoded = self.decode(&mut batch);
            let any = !batch.is_empty();
            if self.buffer.len() < before {
                self.end_long_frame(batch.first());
            }
            if any && let Err(reason) = sink(batch) {
                return Err(Disconnect::NotAllowed(reason));
            }
            let drained = decoded?;
            if !drained || (any && self.more) {
                // Let the receivers of the batch and the writer run before the next read. When no more data is
                // available, the next read yields by itself.
                tokio::task::yield_now().await;
            }
            if drained {
                self.reserve_for_frame().await?;
                let is_in_frame = !self.buffer.is_empty();
                if is_in_frame && let Some(traffic) = &self.shared.traffic {
                    traffic.await_piece(self.shared.last_seen.get());
                }
                if self.read().await? == 0 {
                    return Err(Disconnect::Closed);
                }
                let now = Instant::now();
                let before = self.shared.last_seen.replace(now);
                if is_in_frame {
                    self.note_backlog(now - before);
                }
            }
        }
    }

    /// Keeps both sides from taking the time in which a frame has made progress for silence.
    fn note_backlog(&mut self, time: Duration) {
        let Shared { traffic, outbound, .. } = self.shared;
        if let Some(traffic) = traffic {
            traffic.count_backlog(time);
        }
        self.backlog += time;
        if self.backlog >= PROGRESS_INTERVAL {
            self.backlog = Duration::ZERO;
            outbound.note_transfer();
            outbound.ping(STILL_RECEIVING);
        }
    }

    /// Decodes complete frames into `batch`. Returns whether the buffer has no further complete frame.
    fn decode(&mut self, batch: &mut Vec<Packet>) -> Result<bool, Disconnect> {
        for _ in 0..MAX_BATCH {
            let Some(frame) = self.shared.codec.first_frame(&self.buffer)? else { return Ok(true) };
            let packet = self.decode_frame(frame)?;
            self.buffer.advance(HEADER + frame.len());
            match packet {
                None | Some(Packet::Pong(STILL_RECEIVING)) => {}
                Some(Packet::Ping(number)) => {
                    if number == STILL_RECEIVING {
                        self.shared.outbound.note_transfer();
                    }
                    self.shared.outbound.pong(number);
                }
                Some(Packet::Pong(_)) => {
                    if let (Some(sent), Some(traffic)) = (self.shared.open_ping.take(), &self.shared.traffic)
                    {
                        traffic.count_round_trip(sent.elapsed());
                    }
                }
                Some(Packet::Goodbye { reason, .. }) => return Err(Disconnect::Goodbye(printable(&reason))),
                Some(Packet::Hello(_) | Packet::Welcome(_)) => {
                    return Err(Disconnect::NotAllowed("unexpected second handshake".to_owned()));
                }
                Some(packet) => batch.push(packet),
            }
        }
        Ok(false)
    }

    /// Returns the packet in a frame, or `None` if it is a request that was refused.
    fn decode_frame(&self, frame: &[u8]) -> Result<Option<Packet>, CodecError> {
        let Some(intake) = &self.intake else { return Ok(Some(encoding::read(frame)?)) };
        let outbound = self.shared.outbound;
        Ok(match intake.take(frame, self.frame.is_some())? {
            Taken::Packet(packet) => Some(packet),
            Taken::Large(request, share) => {
                outbound.hold(request.id, share);
                Some(request.into())
            }
            Taken::Refused(response) => {
                // If the queue is full of unread responses, the connection closes itself.
                let _ = outbound.try_send(response);
                None
            }
        })
    }

    /// Returns the length of the frame that is arriving, without its header.
    fn announced_length(&self) -> usize {
        u32::from_be_bytes(*self.buffer.first_chunk().expect("the frame has begun")) as usize
    }

    /// Waits for memory before the rest of a long frame is read. Meanwhile TCP holds up the client.
    async fn reserve_for_frame(&mut self) -> Result<(), Disconnect> {
        let Some(budget) = &self.budget else { return Ok(()) };
        if self.buffer.len() <= READ_CHUNK {
            return Ok(());
        }
        match &self.frame {
            None => {
                // The request is a copy of the frame.
                let mut reserving = Box::pin(budget.reserve(2 * self.announced_length()));
                let since = Instant::now();
                let share = loop {
                    if let Ok(share) = timeout(PROGRESS_INTERVAL, &mut reserving).await {
                        break share;
                    }
                    // The node makes this pause, so neither side may take it for silence.
                    if since.elapsed() < MEMORY_TIMEOUT {
                        self.shared.last_seen.set(Instant::now());
                        self.shared.outbound.ping(STILL_RECEIVING);
                    }
                };
                self.frame = Some((share, Instant::now()));
            }
            Some((_, since)) if since.elapsed() > LONG_FRAME_TIMEOUT && budget.is_short() => {
                return Err(Disconnect::IdleTimeout(LONG_FRAME_TIMEOUT));
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Frees the buffer of a long frame, if one was decoded. A write keeps its share, because it may wait in the
    /// mailbox of a busy server.
    fn end_long_frame(&mut self, packet: Option<&Packet>) {
        let Some((mut share, _)) = self.frame.take() else { return };
        self.buffer = BytesMut::from(&self.buffer[..]);
        if let Some(Packet::Request(Request { id, body: RequestBody::Write { .. }, .. })) = packet {
            share.set(share.bytes() / 2);
            self.shared.outbound.hold(*id, share);
        }
    }

    async fn read(&mut self) -> io::Result<usize> {
        if self.buffer.is_empty() && self.peer == Peer::Client && self.buffer.capacity() > CLIENT_BUFFER {
            self.buffer = BytesMut::new();
        }
        // For a long frame the buffer grows with the data received, not with the length that the header announces.
        self.buffer.reserve(READ_CHUNK.max(self.buffer.len()));
        let mut free = self.buffer.capacity() - self.buffer.len();
        if self.frame.is_some() {
            // The next frame has no share yet.
            free = free.min(HEADER + self.announced_length() - self.buffer.len());
        }
        let read = match self.reader.read_buf(&mut (&mut self.buffer).limit(free)).await {
            // A TLS connection closed without close_notify. Truncation is detected anyway, because frames have a
            // length.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
            read => read?,
        };
        self.more = read == free;
        if let Some(traffic) = &self.shared.traffic {
            traffic.received_bytes.fetch_add(read as u64, Ordering::Relaxed);
        }
        Ok(read)
    }
}

/// Sends pings to an idle peer, and returns when it does not respond.
async fn keep_alive(
    Shared { settings, outbound, last_seen, open_ping, traffic, .. }: &Shared<'_>,
) -> Disconnect {
    let mut number = 0;
    let mut pinged_at = Instant::now();
    loop {
        let silent = last_seen.get().elapsed();
        if silent >= settings.idle_timeout {
            return Disconnect::IdleTimeout(settings.idle_timeout);
        }
        let mut next = settings.idle_timeout - silent;
        // Frequent probes keep both connections with a node busy, and its round trips must still be measured.
        let needs_sample = traffic.is_some() && pinged_at.elapsed() >= settings.idle_timeout;
        if silent >= settings.ping_after || needs_sample {
            pinged_at = Instant::now();
            number += 1;
            outbound.ping(number);
            open_ping.set(open_ping.get().or(Some(Instant::now())));
            next = next.min(settings.ping_after);
        } else {
            next = next.min(settings.ping_after - silent);
        }
        sleep(next).await;
    }
}
