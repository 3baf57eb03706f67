//! A cursor over the bytes of a record, a command or a snapshot item.

use std::borrow::Cow;

use bytes::{Buf, Bytes};
use quorate_logic::ids::LogPosition;
use quorate_logic::kv::quoted;

use crate::types::Id;

/// What is wrong with the data of the first release.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("the data ends too early")]
    Truncated,
    /// The bytes do not have the format, or contradict other data.
    #[error("{0}")]
    Invalid(Cow<'static, str>),
    /// An error within a frame, a chunk or an entry, which the text names.
    #[error("{0}: {1}")]
    Within(String, Box<DecodeError>),
    /// The data is intact, but two of its keys become this one.
    #[error("the key {} would exist twice after the migration; rename it with the old version", quoted(.0))]
    DuplicateKey(Bytes),
}

impl DecodeError {
    pub(super) fn within(self, place: String) -> DecodeError {
        DecodeError::Within(place, Box::new(self))
    }
}

pub(super) type Decoded<T> = Result<T, DecodeError>;

pub(super) fn invalid(why: impl Into<Cow<'static, str>>) -> DecodeError {
    DecodeError::Invalid(why.into())
}

/// The bytes that were not read yet. Numbers of a fixed width are little-endian.
pub(super) struct Reader(pub Bytes);

impl Reader {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take(&mut self, length: u64) -> Decoded<Bytes> {
        let length = usize::try_from(length).ok().filter(|length| *length <= self.0.len());
        Ok(self.0.split_to(length.ok_or(DecodeError::Truncated)?))
    }

    pub fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.0)
    }

    pub fn u8(&mut self) -> Decoded<u8> {
        self.0.try_get_u8().map_err(|_| DecodeError::Truncated)
    }

    pub fn u32(&mut self) -> Decoded<u32> {
        self.0.try_get_u32_le().map_err(|_| DecodeError::Truncated)
    }

    pub fn u64(&mut self) -> Decoded<u64> {
        self.0.try_get_u64_le().map_err(|_| DecodeError::Truncated)
    }

    /// Reads bytes that follow their length (u32).
    pub fn bytes(&mut self) -> Decoded<Bytes> {
        let length = self.u32()?;
        self.take(length.into())
    }

    pub fn position(&mut self) -> Decoded<LogPosition> {
        Ok(LogPosition { index: self.u64()?, term: self.u64()? })
    }

    pub fn id(&mut self) -> Decoded<Id> {
        Ok(Id { group: self.u32()?, index: self.u64()? })
    }

    /// Reads an unsigned LEB128 number.
    pub fn varint(&mut self) -> Decoded<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(invalid("a number has more than 64 bits"))
    }
}
