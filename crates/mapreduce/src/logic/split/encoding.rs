//! The encoding of the files in a split. It is compact, because a job can have a million small files, and the plan of a
//! job is stored, sent, and kept in memory.
//!
//! Paths that follow each other usually differ in a few characters, so each is encoded as its difference to the
//! previous one. A small file with a numbered name takes about 8 bytes.
//!
//! ```text
//! range   flags u8 | shared start varint | length of the middle varint | middle | length varint | fingerprint u16
//!         | offset varint, size varint (if PART)
//! flags   bits 0 and 1: compression; PART; 0; bits 4 to 7: length of the end shared with the previous path
//! ```

use bytes::Buf as _;

use super::{Compression, FileRange, FileVersion};

const PART: u8 = 1 << 2;
/// The maximum length of the shared end of two paths, such as `.json.gz`.
const MAX_SHARED_END: usize = 15;
/// The maximum length of a path in bytes. Without a limit, a few invalid bytes could decode to very long paths.
const MAX_PATH: usize = 64 << 10;

/// The encoded split is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the list of input files is damaged")]
pub struct InvalidSplit;

pub(super) fn encode(ranges: &[FileRange]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut previous: &[u8] = &[];
    for range in ranges {
        push(&mut bytes, previous, range);
        previous = range.file.as_bytes();
    }
    bytes
}

fn push(bytes: &mut Vec<u8>, previous: &[u8], range: &FileRange) {
    let FileRange { file, offset, length, compression, version } = range;
    let path = file.as_bytes();
    let start = path.iter().zip(previous).take_while(|(a, b)| a == b).count();
    let ends = path[start..].iter().rev().zip(previous[start..].iter().rev());
    let end = ends.take(MAX_SHARED_END).take_while(|(a, b)| a == b).count();
    let middle = &path[start..path.len() - end];

    let compression = match compression {
        Compression::Plain => 0,
        Compression::Gzip => 1,
        Compression::Zstd => 2,
    };
    let is_part = (*offset, *length) != (0, version.size);
    let end = u8::try_from(end).expect("at most MAX_SHARED_END");
    let part = if is_part { PART } else { 0 };
    bytes.push(compression | part | end << 4);
    push_varint(bytes, start as u64);
    push_varint(bytes, middle.len() as u64);
    bytes.extend_from_slice(middle);
    push_varint(bytes, *length);
    bytes.extend_from_slice(&version.fingerprint.to_le_bytes());
    if is_part {
        push_varint(bytes, *offset);
        push_varint(bytes, version.size);
    }
}

#[inline]
pub(crate) fn push_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Decodes the ranges of a split one by one. Ends after the first error.
#[derive(Clone, Debug)]
pub struct FileRanges<'a> {
    rest: &'a [u8],
    /// The path of the previous range.
    path: Vec<u8>,
}

impl<'a> FileRanges<'a> {
    pub(super) fn new(encoded: &'a [u8]) -> Self {
        Self { rest: encoded, path: Vec::new() }
    }

    /// Returns `None` if the bytes are invalid.
    fn decode(&mut self) -> Option<FileRange> {
        let flags = self.rest.try_get_u8().ok()?;
        let compression = match flags & 0x0f & !PART {
            0 => Compression::Plain,
            1 => Compression::Gzip,
            2 => Compression::Zstd,
            _ => return None,
        };
        let file = self.decode_path(usize::from(flags >> 4))?;
        let length = self.varint()?;
        let fingerprint = self.rest.try_get_u16_le().ok()?;
        let (offset, size) = if flags & PART != 0 { (self.varint()?, self.varint()?) } else { (0, length) };
        // So that the end of the range can be computed without an overflow.
        offset.checked_add(length)?;
        let version = FileVersion { size, fingerprint };
        Some(FileRange { file, offset, length, compression, version })
    }

    fn decode_path(&mut self, shared_end: usize) -> Option<String> {
        let shared_start = usize::try_from(self.varint()?).ok()?;
        let middle_length = usize::try_from(self.varint()?).ok()?;
        let middle = self.rest.split_off(..middle_length)?;
        let end_at = self.path.len().checked_sub(shared_end)?;
        if shared_start > end_at || shared_start + middle.len() + shared_end > MAX_PATH {
            return None;
        }
        self.path.splice(shared_start..end_at, middle.iter().copied());
        String::from_utf8(self.path.clone()).ok()
    }

    fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.rest.try_get_u8().ok()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                return None;
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }
}

impl Iterator for FileRanges<'_> {
    type Item = Result<FileRange, InvalidSplit>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let range = self.decode();
        if range.is_none() {
            self.rest = &[];
        }
        Some(range.ok_or(InvalidSplit))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_range() -> impl Strategy<Value = FileRange> {
        let compression =
            prop_oneof![Just(Compression::Plain), Just(Compression::Gzip), Just(Compression::Zstd)];
        let sizes = (0..u64::MAX / 2, 0..u64::MAX / 2, any::<u64>());
        // Few different letters, so that paths share their starts and ends.
        ("[a-c/é]{0,30}", sizes, compression, any::<u16>(), any::<bool>()).prop_map(
            |(file, (offset, length, size), compression, fingerprint, is_whole)| {
                let (offset, size) = if is_whole { (0, length) } else { (offset, size) };
                let version = FileVersion { size, fingerprint };
                FileRange { file, offset, length, compression, version }
            },
        )
    }

    proptest! {
        #[test]
        fn all_ranges_can_be_encoded(ranges in proptest::collection::vec(any_range(), 0..20)) {
            let decoded: Result<Vec<_>, _> = FileRanges::new(&encode(&ranges)).collect();
            prop_assert_eq!(decoded, Ok(ranges));
        }

        #[test]
        fn invalid_bytes_do_no_harm(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(FileRanges::new(&bytes).flatten().all(|range| range.file.len() <= MAX_PATH));
        }
    }

    /// The plan of a job on a cluster has at most 8 MiB.
    #[test]
    fn a_million_small_files_fit_into_a_plan() {
        let range = |number: u64| {
            let version = FileVersion { size: 1000 + number % 15_000, fingerprint: 0x1234 };
            let file = format!("/data/logs/2024/part-{number:06}.json.gz");
            FileRange { file, offset: 0, length: version.size, compression: Compression::Gzip, version }
        };
        let ranges: Vec<FileRange> = (0..10_000).map(range).collect();
        let bytes = encode(&ranges).len();
        assert!(bytes * 100 < 8 << 20, "{bytes} bytes for {} files", ranges.len());
    }
}
