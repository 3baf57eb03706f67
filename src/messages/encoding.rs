//! The MessagePack encoding of packets, and their size without encoding them. Structs are encoded as maps from field
//! names, so that fields can be added.

use std::io;

use bytes::BytesMut;
use serde::Serialize;

use super::client::{Answer, Request, RequestBody, Response};
use super::mapreduce::MapReduceReply;
use super::wire::Packet;
use crate::logic::kv::op::{Command, Op, Txn};
use crate::logic::messagepack::{self, DecodeError};
use crate::logic::raft::message::{Envelope, Message};

/// Appends the packet's encoding to `out`.
pub fn write(packet: &Packet, out: &mut BytesMut) {
    out.reserve(packet.cost());
    append(packet, out);
}

fn append(value: &impl Serialize, out: &mut BytesMut) {
    let mut serializer = rmp_serde::Serializer::new(Appender(out)).with_struct_map();
    value.serialize(&mut serializer).expect("plain data can be written to memory");
}

/// Like [`bytes::BufMut::writer`], but inlined: most writes are single bytes, which are not worth a call.
struct Appender<'a>(&'a mut BytesMut);

impl io::Write for Appender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decodes a packet from all of `bytes`.
///
/// # Errors
/// If the bytes are malformed, cut short, or continue after the packet.
pub fn read(bytes: &[u8]) -> Result<Packet, DecodeError> {
    messagepack::from_slice(bytes)
}

impl Packet {
    /// Returns an upper bound of the packet's encoded length in bytes, which queues use to limit their size. It visits
    /// the fields of the packet, but does not copy or scan payloads.
    pub fn cost(&self) -> usize {
        match self {
            Packet::Ping(_) | Packet::Pong(_) => 16,
            Packet::Cancel(_) => 24,
            Packet::Raft(envelope) => envelope_cost(envelope),
            Packet::Request(request) => request_cost(request),
            Packet::Response(response) => response_cost(response),
            _ => measured(self),
        }
    }
}

/// Length of a byte string or text of `len` bytes, with its longest header.
fn blob(len: usize) -> usize {
    5 + len
}

fn envelope_cost(envelope: &Envelope) -> usize {
    // Node and shard ids, numbers, incarnations, and the largest fixed part of any message.
    const FIXED: usize = 304;
    FIXED
        + match &envelope.body {
            // `Entry::cost` leaves out a few bytes of array and number headers.
            Message::Append { entries, .. } => entries.iter().map(|entry| entry.cost() + 8).sum(),
            Message::SnapshotChunk(chunk) => blob(chunk.data.len()) + 64 + chunk.meta.membership.cost(),
            _ => 0,
        }
}

/// Maximum size of an operation, condition, record or result, without its keys and values.
const PART: usize = 114;

fn request_cost(request: &Request) -> usize {
    const FIXED: usize = 176;
    FIXED
        + match &request.body {
            RequestBody::Write { command, .. } if command.step().is_none() => {
                let parts = match command {
                    Command::Do(op) => parts(op),
                    Command::Txn(txn) => parts_of_txn(txn),
                    Command::Load { step, .. } => 1 + step.contents().0.len() + step.contents().1.len(),
                    _ => 0,
                };
                PART * parts + command.payload()
            }
            RequestBody::Read { op, .. } => PART * parts(op) + op.payload(),
            RequestBody::ReadIndex => 0,
            RequestBody::WitnessedReadIndex(_) => PART,
            body => measured(body),
        }
}

/// Returns the size of an operation in units of [`PART`].
fn parts(op: &Op) -> usize {
    match op {
        Op::Txn(txn) => 1 + parts_of_txn(txn),
        Op::Select(_) => 2,
        _ => 1,
    }
}

fn parts_of_txn(txn: &Txn) -> usize {
    txn.compare.len() + txn.then.iter().chain(&txn.or_else).map(parts).sum::<usize>()
}

fn response_cost(response: &Response) -> usize {
    const FIXED: usize = 112;
    FIXED
        + match &response.result {
            Ok(Answer::Kv(reply)) => PART * reply.result.parts() + reply.result.payload(),
            // Most traffic is task output, so it must not be encoded to be measured.
            Ok(Answer::MapReduce(MapReduceReply::Chunk { bytes, .. })) => 64 + blob(bytes.len()),
            Ok(Answer::ReadIndex { .. }) => PART,
            result => measured(result),
        }
}

/// Returns the exact length of a rare value by encoding it.
fn measured(value: &impl Serialize) -> usize {
    let mut out = BytesMut::new();
    append(value, &mut out);
    out.len()
}
