//! Encodes and decodes frames: a big-endian u32 length, followed by that many bytes of MessagePack.

use bytes::{Buf, BufMut, BytesMut};
use thiserror::Error;

use crate::logic::messagepack::DecodeError;
use crate::messages::encoding;
use crate::messages::wire::Packet;

/// The size of the length prefix of a frame, in bytes.
pub const HEADER: usize = 4;

/// Why a frame could not be decoded or encoded. A connection must be closed after a decoding error, because the start
/// of the next frame is unknown.
#[derive(Debug, Error)]
pub enum CodecError {
    /// The frame exceeds the size limit.
    #[error("frame of {length} bytes exceeds the limit of {limit}; send less data at a time")]
    TooLong {
        /// The length of the frame without its header.
        length: usize,
        /// The limit.
        limit: usize,
    },
    /// The frame is not exactly one packet.
    #[error("not a packet: {0}")]
    Packet(#[from] DecodeError),
}

/// Encodes and decodes frames up to a maximum size.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    max_frame: usize,
}

impl Codec {
    /// Creates a codec for frames of at most `max_frame` bytes, without the header.
    pub fn new(max_frame: usize) -> Self {
        Codec { max_frame: max_frame.min(u32::MAX as usize) }
    }

    /// Removes the first frame from `buffer` and decodes it. Returns `None`, and leaves the buffer unchanged, while the
    /// frame is incomplete.
    ///
    /// The decoder allocates for the elements that are present, not for the lengths that they announce.
    ///
    /// # Errors
    /// When the frame is malformed, or its header announces more than the maximum size. Discard the buffer then.
    pub fn decode(&self, buffer: &mut BytesMut) -> Result<Option<Packet>, CodecError> {
        let Some(body) = self.first_frame(buffer)? else { return Ok(None) };
        let packet = encoding::read(body)?;
        buffer.advance(HEADER + body.len());
        Ok(Some(packet))
    }

    /// Returns the first frame of `buffer` without its header, or `None` while it is incomplete.
    pub(super) fn first_frame<'a>(&self, buffer: &'a [u8]) -> Result<Option<&'a [u8]>, CodecError> {
        let Some((header, rest)) = buffer.split_first_chunk::<HEADER>() else { return Ok(None) };
        let length = u32::from_be_bytes(*header) as usize;
        if length > self.max_frame {
            return Err(CodecError::TooLong { length, limit: self.max_frame });
        }
        Ok(rest.get(..length))
    }

    /// Appends the packet to `buffer` as a frame. The buffer is unchanged on error.
    ///
    /// # Errors
    /// When the frame would exceed the maximum size.
    pub fn encode(&self, packet: &Packet, buffer: &mut BytesMut) -> Result<(), CodecError> {
        let start = buffer.len();
        buffer.put_bytes(0, HEADER);
        encoding::write(packet, buffer);
        let length = buffer.len() - start - HEADER;
        if length > self.max_frame {
            buffer.truncate(start);
            return Err(CodecError::TooLong { length, limit: self.max_frame });
        }
        let header = u32::try_from(length).expect("max_frame is at most u32::MAX").to_be_bytes();
        buffer[start..start + HEADER].copy_from_slice(&header);
        Ok(())
    }
}
