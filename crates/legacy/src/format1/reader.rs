//! A cursor over the bytes of a record, a command or a snapshot item.

use bytes::{Buf, Bytes};

use crate::compat::types::Id;
use crate::logic::ids::LogPosition;

/// The error says what is wrong with the bytes.
pub(super) type Decoded<T> = Result<T, String>;

/// The bytes that were not read yet. Numbers of a fixed width are little-endian.
pub(super) struct Reader(pub Bytes);

impl Reader {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take(&mut self, length: u64) -> Decoded<Bytes> {
        let length = usize::try_from(length).ok().filter(|length| *length <= self.0.len());
        Ok(self.0.split_to(length.ok_or_else(truncated)?))
    }

    pub fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.0)
    }

    pub fn u8(&mut self) -> Decoded<u8> {
        self.0.try_get_u8().map_err(|_| truncated())
    }

    pub fn u32(&mut self) -> Decoded<u32> {
        self.0.try_get_u32_le().map_err(|_| truncated())
    }

    pub fn u64(&mut self) -> Decoded<u64> {
        self.0.try_get_u64_le().map_err(|_| truncated())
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
        Err("a number has more than 64 bits".to_owned())
    }
}

fn truncated() -> String {
    "the data ends too early".to_owned()
}
