//! The frames between a caller and a provider. `docs/reference/remote-protocol.md` describes their bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::logic::kv::op::LeaseId;
use crate::logic::messagepack;

/// The largest encoded message or reply.
pub(super) const MAX_BODY_BYTES: usize = 1 << 20;
/// The longest name of a type of message.
pub(super) const MAX_LABEL_BYTES: usize = u8::MAX as usize;
/// The largest frame, without its length.
pub const MAX_FRAME_BYTES: usize = FIXED_BYTES + MAX_LABEL_BYTES + MAX_BODY_BYTES;
/// The largest frame of a caller that has not been admitted yet.
pub(super) const MAX_HELLO_BYTES: usize = 1024;
/// The most asks and sends of one connection that wait for their replies.
pub(super) const MAX_OPEN_ASKS: usize = 1024;
/// A caller writes no message while the provider holds this [cost](Envelope::cost) outside of the mailbox.
pub(super) const WINDOW_BYTES: usize = 512 << 10;
/// What a waiting message takes beside its body.
pub(super) const OVERHEAD_BYTES: usize = 320;
/// The longest text of a failure, in characters. It may quote a message.
const MAX_TEXT_CHARS: usize = 512;

const LENGTH_BYTES: usize = 4;
/// The kind, the ID, and the length of the label.
const FIXED_BYTES: usize = 10;

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const TELL: u8 = 3;
const SEND: u8 = 4;
const ASK: u8 = 5;
const CANCEL: u8 = 6;
const REPLY: u8 = 7;
const FAILURE: u8 = 8;
const HEARTBEAT: u8 = 9;
const CLOSING: u8 = 10;
const DEADLINE: u8 = 11;
const CREDIT: u8 = 12;
const RECEIVED: u8 = 13;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The first frame of a caller, which then waits for `Welcome` or a failure.
    Hello(Hello),
    Welcome,
    Message(Envelope),
    /// The caller no longer waits for the reply with this ID.
    Cancel(u64),
    Reply(u64, Bytes),
    Failure(u64, Failure),
    /// The provider is alive. It sends these unasked, because a ping could not pass the messages that wait.
    Heartbeat,
    /// The provider is stopping. It handles what the caller has written up to the end of the stream.
    Closing,
    /// The caller waits this many milliseconds for the reply to its next message.
    Deadline(u64),
    /// Messages of this cost have left the backlog of the provider.
    Credit(u64),
    /// The provider has read the end of the stream, and all tells and sends are in the mailbox.
    Received,
    /// A frame of a later release, which is ignored.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Which of the actors of the provider's process is meant. Each tenure of a singleton has another number.
    pub offer: u64,
    /// Names the key with which the caller has registered.
    pub caller: LeaseId,
    /// Identifies the queue of messages within the caller's process.
    pub outbox: u64,
    /// Grows with each connection of that queue.
    pub connection: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub id: u64,
    pub mode: Mode,
    /// The name of the type of the message.
    pub label: Bytes,
    pub body: Bytes,
}

impl Envelope {
    pub(super) fn cost(&self) -> usize {
        self.body.len() + OVERHEAD_BYTES
    }
}

/// What the caller waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Nothing.
    Tell,
    /// An empty reply, when the message is in the mailbox.
    Send,
    /// The result of the handler.
    Ask,
}

/// Why a provider has failed a hello or a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Failure {
    /// A rejection, with its reason. In reply to a message, it means that the ask could not start in time.
    Rejected(String),
    UnknownMessage(String),
    BadMessage(String),
    /// The actor or the connection has ended before the message started.
    Closed,
    /// The actor ended before it replied.
    Lost,
    BadReply(String),
}

/// Shortens a text for a [`Failure`].
pub(super) fn brief(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

/// Why bytes are not a frame. The connection must be closed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("a frame of {length} bytes exceeds the limit of {limit}")]
    TooLong { length: usize, limit: usize },
    #[error("a frame is malformed")]
    Malformed,
}

impl Frame {
    /// Appends this frame to a buffer.
    pub fn encode(&self, buffer: &mut BytesMut) {
        let mut put = |kind: u8, id: u64, label: &[u8], body: &[u8]| {
            let length = FIXED_BYTES + label.len() + body.len();
            assert!(length <= MAX_FRAME_BYTES, "the sender must check the size of a value");
            buffer.reserve(LENGTH_BYTES + length);
            buffer.put_u32(length as u32);
            buffer.put_u8(kind);
            buffer.put_u64(id);
            buffer.put_u8(u8::try_from(label.len()).expect("the name of a message must fit its frame"));
            buffer.put_slice(label);
            buffer.put_slice(body);
        };
        match self {
            Frame::Hello(hello) => put(HELLO, 0, &[], &to_bytes(hello)),
            Frame::Welcome => put(WELCOME, 0, &[], &[]),
            Frame::Message(Envelope { id, mode, label, body }) => {
                let kind = match mode {
                    Mode::Tell => TELL,
                    Mode::Send => SEND,
                    Mode::Ask => ASK,
                };
                put(kind, *id, label, body);
            }
            Frame::Cancel(id) => put(CANCEL, *id, &[], &[]),
            Frame::Reply(id, body) => put(REPLY, *id, &[], body),
            Frame::Failure(id, failure) => put(FAILURE, *id, &[], &to_bytes(failure)),
            Frame::Heartbeat => put(HEARTBEAT, 0, &[], &[]),
            Frame::Closing => put(CLOSING, 0, &[], &[]),
            Frame::Deadline(ms) => put(DEADLINE, *ms, &[], &[]),
            Frame::Credit(bytes) => put(CREDIT, *bytes, &[], &[]),
            Frame::Received => put(RECEIVED, 0, &[], &[]),
            Frame::Unknown => put(0, 0, &[], &[]),
        }
    }

    /// Removes the first frame from a buffer. Returns `None` while the frame is incomplete.
    pub fn decode(buffer: &mut BytesMut, limit: usize) -> Result<Option<Frame>, FrameError> {
        let Some((length, rest)) = buffer.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        if length > limit {
            return Err(FrameError::TooLong { length, limit });
        }
        if length < FIXED_BYTES {
            return Err(FrameError::Malformed);
        }
        if rest.len() < length {
            return Ok(None);
        }
        buffer.advance(LENGTH_BYTES);
        let mut body = buffer.split_to(length).freeze();
        let kind = body.get_u8();
        let id = body.get_u64();
        let label_length = usize::from(body.get_u8());
        if label_length > body.len() {
            return Err(FrameError::Malformed);
        }
        let label = body.split_to(label_length);
        Ok(Some(match kind {
            HELLO => Frame::Hello(from_bytes(&body)?),
            WELCOME => Frame::Welcome,
            TELL => Frame::Message(Envelope { id, mode: Mode::Tell, label, body }),
            SEND => Frame::Message(Envelope { id, mode: Mode::Send, label, body }),
            ASK => Frame::Message(Envelope { id, mode: Mode::Ask, label, body }),
            CANCEL => Frame::Cancel(id),
            REPLY => Frame::Reply(id, body),
            // A kind of failure that a later release has added says nothing about the delivery.
            FAILURE => Frame::Failure(id, from_bytes(&body).unwrap_or(Failure::Lost)),
            HEARTBEAT => Frame::Heartbeat,
            CLOSING => Frame::Closing,
            DEADLINE => Frame::Deadline(id),
            CREDIT => Frame::Credit(id),
            RECEIVED => Frame::Received,
            _ => Frame::Unknown,
        }))
    }
}

pub(super) fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("the types of the protocol can be encoded")
}

fn from_bytes<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, FrameError> {
    messagepack::from_slice(bytes).map_err(|_| FrameError::Malformed)
}

/// Decodes a stream that arrives in pieces, whose length is the first byte, and the values in its frames. Each frame
/// must survive another round trip.
pub fn fuzz(data: &[u8]) {
    let Some((step, data)) = data.split_first() else { return };
    let mut buffer = BytesMut::new();
    for piece in data.chunks(usize::from(*step) + 1) {
        buffer.extend_from_slice(piece);
        while let Some(frame) = Frame::decode(&mut buffer, MAX_FRAME_BYTES).transpose() {
            let Ok(frame) = frame else { return };
            if let Frame::Message(Envelope { body, .. }) | Frame::Reply(_, body) = &frame {
                let _ = super::value::decode::<serde::de::IgnoredAny>(body);
            }
            let mut again = BytesMut::new();
            frame.encode(&mut again);
            assert_eq!(Frame::decode(&mut again, MAX_FRAME_BYTES), Ok(Some(frame)));
        }
    }
}
