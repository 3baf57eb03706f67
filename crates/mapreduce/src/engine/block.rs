//! Blocks: the unit in which sorted pairs are written, compressed and verified.
//!
//! ```text
//! block   stored length u32 | raw length u32 | CRC-32 u32 of both lengths and the stored bytes | stored bytes
//! raw     pairs: key length varint | value length varint | key | value
//! ```
//!
//! Numbers are little-endian. If fewer bytes are stored than the raw length, they are an lz4 block, otherwise they are
//! the raw bytes. A block contains whole pairs. Its raw length is about 64 KiB, or more if it has only one pair.

use std::io::{self, Read};
use std::ops::Range;

use crate::logic::job::Limits;
use crate::logic::split::encoding::push_varint;

/// The raw size at which a block is closed, in bytes.
pub(super) const BLOCK: usize = 64 << 10;
/// The maximum raw size of a block, even if a file declares more: the longest pair and its overhead.
pub(super) const MAX_BLOCK: usize = *Limits::RECORD_BYTES.end() as usize + BLOCK;
/// The size of the header in bytes.
pub(super) const HEADER: usize = 12;

/// Collects pairs and encodes them as a block.
#[derive(Debug)]
pub(super) struct BlockBuilder {
    /// The header, which is filled in at the end, and the raw bytes.
    bytes: Vec<u8>,
    compressed: Vec<u8>,
    compress: bool,
}

impl BlockBuilder {
    pub(super) fn new(compress: bool) -> Self {
        let mut bytes = Vec::with_capacity(HEADER + BLOCK + BLOCK / 4);
        bytes.resize(HEADER, 0);
        Self { bytes, compressed: Vec::new(), compress }
    }

    #[inline]
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        push_pair(&mut self.bytes, key, value);
    }

    /// The raw size of the pending pairs in bytes.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - HEADER
    }

    /// Returns the encoded block with its header. Call [`clear`](Self::clear) afterwards.
    pub(super) fn seal(&mut self) -> &[u8] {
        let raw = self.len();
        if self.compress {
            self.compressed.resize(HEADER + lz4_flex::block::get_maximum_output_size(raw), 0);
            let stored =
                lz4_flex::block::compress_into(&self.bytes[HEADER..], &mut self.compressed[HEADER..])
                    .expect("the buffer has the maximum output size");
            if stored < raw {
                self.compressed.truncate(HEADER + stored);
                return write_header(&mut self.compressed, raw);
            }
        }
        write_header(&mut self.bytes, raw)
    }

    pub(super) fn clear(&mut self) {
        self.bytes.truncate(HEADER);
        // Release the memory of an unusually long pair.
        self.bytes.shrink_to(2 * BLOCK);
        self.compressed.clear();
        self.compressed.shrink_to(2 * BLOCK);
    }
}

/// Fills in the header.
fn write_header(block: &mut [u8], raw: usize) -> &[u8] {
    let (header, stored) = block.split_at_mut(HEADER);
    header[..4].copy_from_slice(&length(stored.len()).to_le_bytes());
    header[4..8].copy_from_slice(&length(raw).to_le_bytes());
    let checksum = checksum(&header[..8], stored);
    header[8..].copy_from_slice(&checksum.to_le_bytes());
    block
}

#[inline]
fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a block is shorter than 4 GiB")
}

fn checksum(lengths: &[u8], stored: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(lengths);
    hasher.update(stored);
    hasher.finalize()
}

/// Reads the next block into `raw`, and returns its size in the file. `compressed` is a reusable buffer. `max_raw` is
/// the maximum raw size to accept.
///
/// # Errors
/// If reading fails or the block is corrupt.
pub(super) fn read_block(
    from: &mut dyn Read,
    raw: &mut Vec<u8>,
    compressed: &mut Vec<u8>,
    max_raw: usize,
) -> io::Result<u64> {
    let mut header = [0; HEADER];
    from.read_exact(&mut header)?;
    let word = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
    let stored = word(0) as usize;
    let length = word(4) as usize;
    if length == 0 || stored > length || length > max_raw.min(MAX_BLOCK) {
        return Err(corrupt("a block has an invalid length"));
    }
    let target = if stored == length { &mut *raw } else { &mut *compressed };
    target.resize(stored, 0);
    from.read_exact(target)?;
    if checksum(&header[..8], target) != word(8) {
        return Err(corrupt("the checksum of a block does not match"));
    }
    if stored < length {
        raw.resize(length, 0);
        match lz4_flex::block::decompress_into(compressed, raw) {
            Ok(found) if found == length => {}
            _ => return Err(corrupt("a block cannot be decompressed")),
        }
    }
    Ok((HEADER + stored) as u64)
}

/// Returns the error for invalid data in a file.
pub(super) fn corrupt(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

/// Appends a pair in the format of a block.
#[inline]
pub(super) fn push_pair(bytes: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    push_varint(bytes, length(key.len()).into());
    push_varint(bytes, length(value.len()).into());
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value);
}

/// Returns the positions of the key and the value of the pair that begins at `at`.
#[inline]
pub(super) fn pair(raw: &[u8], at: usize) -> io::Result<(Range<usize>, Range<usize>)> {
    let (key, value, at) = match raw.get(at..at + 2) {
        Some(&[key @ ..0x80, value @ ..0x80]) => (usize::from(key), usize::from(value), at + 2),
        _ => long_lengths(raw, at)?,
    };
    let middle = at + key;
    if raw.len() < middle + value {
        return Err(corrupt("a pair extends beyond its block"));
    }
    Ok((at..middle, middle..middle + value))
}

/// Returns the lengths of the key and the value, and the position after them. This is not inlined, so that the callers
/// of [`pair`] can inline the case of short pairs.
#[inline(never)]
fn long_lengths(raw: &[u8], mut at: usize) -> io::Result<(usize, usize, usize)> {
    let key = varint(raw, &mut at)?;
    let value = varint(raw, &mut at)?;
    Ok((key, value, at))
}

#[inline]
fn varint(bytes: &[u8], at: &mut usize) -> io::Result<usize> {
    let mut number = 0u64;
    for shift in (0..35).step_by(7) {
        let Some(byte) = bytes.get(*at) else { break };
        *at += 1;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number as usize);
        }
    }
    Err(corrupt("a pair has an invalid length"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(bytes: &[u8], max_raw: usize) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut from = bytes;
        let (mut raw, mut compressed, mut pairs) = (Vec::new(), Vec::new(), Vec::new());
        while !from.is_empty() {
            read_block(&mut from, &mut raw, &mut compressed, max_raw)?;
            let mut at = 0;
            while at < raw.len() {
                let (key, value) = pair(&raw, at)?;
                at = value.end;
                pairs.push((raw[key].to_vec(), raw[value].to_vec()));
            }
        }
        Ok(pairs)
    }

    type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

    fn pairs() -> impl Strategy<Value = Pairs> {
        let bytes = || proptest::collection::vec(0u8..4, 0..200);
        proptest::collection::vec((bytes(), bytes()), 1..20)
    }

    fn block(pairs: &Pairs, compress: bool) -> Vec<u8> {
        let mut builder = BlockBuilder::new(compress);
        for (key, value) in pairs {
            builder.push(key, value);
        }
        builder.seal().to_vec()
    }

    proptest! {
        #[test]
        fn written_pairs_are_read_back(pairs in pairs(), compress in any::<bool>()) {
            prop_assert_eq!(read(&block(&pairs, compress), MAX_BLOCK).expect("readable"), pairs);
        }

        #[test]
        fn a_flipped_bit_is_detected(pairs in pairs(), compress in any::<bool>(), at in any::<prop::sample::Index>(),
                                    bit in 0u8..8) {
            let mut bytes = block(&pairs, compress);
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(read(&bytes, MAX_BLOCK).is_err());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..60), at in 0usize..60) {
            let _ = read(&bytes, MAX_BLOCK);
            let _ = pair(&bytes, at);
        }
    }

    #[test]
    fn a_block_above_the_maximum_is_rejected() {
        let bytes = block(&vec![(vec![0; 1000], vec![])], false);
        assert!(read(&bytes, 1001).is_err());
        assert!(read(&bytes, 1003).is_ok());
    }
}
