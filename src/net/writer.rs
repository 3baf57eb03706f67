//! The writing half of a connection: encodes all queued packets into one buffer and writes it at once.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::atomic::Ordering;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout};

use super::connection::{Disconnect, Shared};
use super::faults::LinkFaults;
use crate::messages::integrity::IntegrityMessage;
use crate::messages::wire::Packet;

type Sink = Box<dyn AsyncWrite + Send + Unpin>;

/// Writes the packets of a queue. On drop, packets that were not encoded yet go back into the queue.
pub(super) struct Writer<'a> {
    sink: Sink,
    shared: &'a Shared<'a>,
    faults: &'a LinkFaults,
    /// Packets to be encoded, with their costs.
    batch: VecDeque<(Packet, usize)>,
    /// Packets held back by an injected delay, in the order in which they are due.
    delayed: VecDeque<(Instant, (Packet, usize))>,
    /// Encoded frames to be written.
    buffer: BytesMut,
    /// The number of packets in `buffer`, and their total cost.
    encoded: (usize, usize),
}

impl<'a> Writer<'a> {
    pub(super) fn new(sink: Sink, shared: &'a Shared<'a>, faults: &'a LinkFaults) -> Self {
        Writer {
            sink,
            shared,
            faults,
            batch: VecDeque::new(),
            delayed: VecDeque::new(),
            buffer: BytesMut::new(),
            encoded: (0, 0),
        }
    }

    /// Writes packets until an error occurs, and returns it.
    pub(super) async fn run(&mut self) -> Result<Infallible, Disconnect> {
        loop {
            self.next_batch().await;
            while !self.batch.is_empty() {
                self.encode();
                self.flush().await?;
            }
        }
    }

    /// Returns the sink, or `None` if a frame is partly written, so that no other frame can follow.
    pub(super) fn between_frames(&mut self) -> Option<&mut Sink> {
        if self.buffer.is_empty() { Some(&mut self.sink) } else { None }
    }

    /// Waits until `batch` holds packets to encode. Cancel-safe.
    async fn next_batch(&mut self) {
        loop {
            let now = Instant::now();
            while let Some((_, packet)) = self.delayed.pop_front_if(|(due, _)| *due <= now) {
                self.batch.push_back(packet);
            }
            if !self.batch.is_empty() {
                return;
            }
            match self.delayed.front().map(|(due, _)| *due) {
                None => self.take_queued().await,
                Some(due) => tokio::select! {
                    biased;
                    () = sleep_until(due) => {}
                    () = self.shared.outbound.next_batch(&mut self.batch) => {}
                },
            }
            if self.faults.any() || !self.delayed.is_empty() {
                self.apply_faults();
            }
        }
    }

    /// Waits for packets, and moves them from the queue into `batch`.
    async fn take_queued(&mut self) {
        self.shared.outbound.next_batch(&mut self.batch).await;
        if self.shared.is_shared {
            // A sync wakes many replicas, but tasks that another thread has woken run after this one. Without the
            // yield, each of their answers would take a system call here, and a wake-up at the peer.
            tokio::task::yield_now().await;
            self.shared.outbound.extend_batch(&mut self.batch);
        }
    }

    /// Applies the injected faults to the new batch.
    fn apply_faults(&mut self) {
        for (packet, cost) in std::mem::take(&mut self.batch) {
            // The summary of a log is sent only once, because a real connection loses nothing before it ends.
            let is_summary =
                matches!(&packet, Packet::Integrity(it) if matches!(**it, IntegrityMessage::Log { .. }));
            if is_control(cost) || is_summary {
                self.batch.push_back((packet, cost));
            } else if self.faults.drops_next() {
                self.shared.outbound.written(1, cost);
            } else {
                if self.faults.duplicates_next() {
                    // The queue counted this packet only once.
                    self.delay((packet.clone(), 0));
                }
                self.delay((packet, cost));
            }
        }
    }

    /// Delays a packet. It stays behind earlier packets unless reordering is on.
    fn delay(&mut self, packet: (Packet, usize)) {
        let due = Instant::now() + self.faults.delay();
        let position = if self.faults.reorders() {
            self.delayed.partition_point(|(other, _)| *other <= due)
        } else {
            self.delayed.len()
        };
        self.delayed.insert(position, (due, packet));
    }

    /// Encodes packets until the buffer holds a full batch.
    fn encode(&mut self) {
        let Shared { codec, settings, .. } = self.shared;
        while self.buffer.len() < settings.write_batch
            && let Some((packet, cost)) = self.batch.pop_front()
        {
            if let Err(error) = codec.encode(&packet, &mut self.buffer) {
                // The queue refuses packets whose cost exceeds the maximum frame size, so the cost was too low.
                tracing::error!(%error, "cannot encode packet; dropping it");
            }
            if !is_control(cost) {
                self.encoded.0 += 1;
                self.encoded.1 += cost;
            }
        }
    }

    /// Writes the whole buffer and flushes the sink.
    async fn flush(&mut self) -> Result<(), Disconnect> {
        let Shared { settings, traffic, load, .. } = self.shared;
        if let Some(load) = load {
            load.fetch_add(self.buffer.len() as u64, Ordering::Relaxed);
        }
        if let Some(traffic) = traffic {
            traffic.sent_bytes.fetch_add(self.buffer.len() as u64, Ordering::Relaxed);
        }
        let stalled = |_| Disconnect::WriteTimeout(settings.idle_timeout);
        while !self.buffer.is_empty() {
            match timeout(settings.idle_timeout, self.sink.write(&self.buffer)).await.map_err(stalled)?? {
                0 => return Err(Disconnect::Io(std::io::ErrorKind::WriteZero.into())),
                written => self.buffer.advance(written),
            }
        }
        // TLS buffers data that the socket did not accept immediately.
        timeout(settings.idle_timeout, self.sink.flush()).await.map_err(stalled)??;
        let (packets, bytes) = std::mem::take(&mut self.encoded);
        if bytes > 2 * settings.write_batch && self.shared.outbound.is_charged() {
            // Each of many clients would keep the memory of its longest frame.
            self.buffer = BytesMut::new();
        }
        self.shared.outbound.written(packets, bytes);
        Ok(())
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        let (packets, bytes) = self.encoded;
        self.shared.outbound.written(packets, bytes);
        let mut rest: VecDeque<_> = self.delayed.drain(..).map(|(_, packet)| packet).collect();
        rest.append(&mut self.batch);
        self.shared.outbound.requeue(rest);
    }
}

/// Returns whether a packet does not count against the queue limits: pings, pongs and injected duplicates have cost 0.
fn is_control(cost: usize) -> bool {
    cost == 0
}
