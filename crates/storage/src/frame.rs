//! The binary format of a segment: its header and its frames. `docs/internals/storage.md` is the reference.

use super::error::StorageError;
use quorate_logic::ids::NodeId;

/// The first bytes of every segment.
pub(crate) const MAGIC: [u8; 8] = *b"QUORWAL\0";
/// The format version that this program writes, and the newest that it reads.
const VERSION: u32 = 1;
/// Bytes of a segment header that carry information. The header is padded to a whole block.
const HEADER_BYTES: usize = 64;
/// Offset of the checksum in a segment header; the same in every version.
const HEADER_CRC: usize = 60;
/// Length of a frame header in bytes.
pub(crate) const FRAME_HEADER: usize = 24;

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// Number of the segment, which is also in its file name. Numbers ascend without gaps.
    pub id: u32,
    /// The node that wrote it.
    pub node: NodeId,
    /// Alignment of frames in bytes.
    pub block: u32,
    /// Sequence number of its first frame.
    pub first_seq: u64,
    /// Length of the file in bytes. Every byte has been written at least once.
    pub bytes: u64,
    /// A random number that every frame of the segment repeats. It distinguishes frames from the previous contents of a
    /// recycled file and from values of clients, who cannot guess it.
    pub salt: u64,
}

impl SegmentHeader {
    /// Writes the header to the start of `out`.
    pub fn write(&self, out: &mut [u8]) {
        out[..8].copy_from_slice(&MAGIC);
        out[8..12].copy_from_slice(&VERSION.to_le_bytes());
        out[12..16].copy_from_slice(&self.block.to_le_bytes());
        let numbers = [u64::from(self.id), self.node.0, self.first_seq, self.bytes, self.salt];
        for (field, number) in out[16..].as_chunks_mut().0.iter_mut().zip(numbers) {
            *field = number.to_le_bytes();
        }
        out[56..HEADER_CRC].fill(0);
        let crc = crc32fast::hash(&out[..HEADER_CRC]);
        out[HEADER_CRC..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    }

    /// Decodes the header of the segment `name`. The checksum is at the same offset in every version, to tell a newer
    /// file from a damaged one.
    ///
    /// # Errors
    /// `Damaged`, or `Unusable` if a newer program wrote the file.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<SegmentHeader, StorageError> {
        let damaged = |found: &str| StorageError::damaged(name, 0, found);
        let header = bytes.get(..HEADER_BYTES).ok_or_else(|| {
            StorageError::damaged(name, bytes.len() as u64, "the file ends here, within the segment header")
        })?;
        if header[..8] != MAGIC || crc32fast::hash(&header[..HEADER_CRC]) != u32_at(header, HEADER_CRC) {
            return Err(damaged("the checksum of the segment header does not match"));
        }
        let version = u32_at(header, 8);
        if version > VERSION {
            return Err(StorageError::Unusable(format!(
                "{name} has format version {version}, but this program reads only up to {VERSION}. Start a newer \
                 quorate"
            )));
        }
        let block = u32_at(header, 12);
        let id = u32::try_from(u64_at(header, 16)).map_err(|_| damaged("the segment number is too large"))?;
        let node = NodeId(u64_at(header, 24));
        let first_seq = u64_at(header, 32);
        let bytes = u64_at(header, 40);
        let salt = u64_at(header, 48);
        // Header, first frame and last block.
        let least = 3 * u64::from(block);
        if !(512..=65536).contains(&block) || !block.is_power_of_two() || bytes < least {
            return Err(damaged("the segment header contains an invalid block size or length"));
        }
        Ok(SegmentHeader { id, node, block, first_seq, bytes, salt })
    }

    /// Returns the offset where the frames end at the latest. The block after it notes whether another segment follows.
    pub fn end(&self) -> u64 {
        let block = u64::from(self.block);
        (self.bytes / block - 1) * block
    }
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    /// Length of the payload in bytes; 0: there is no frame.
    pub length: usize,
    /// Sequence number.
    pub seq: u64,
    /// Salt of the segment that the frame belongs to.
    pub salt: u64,
}

impl FrameHeader {
    /// Reads the header without verifying it.
    pub fn read(bytes: &[u8]) -> Option<FrameHeader> {
        let header = bytes.get(..FRAME_HEADER)?;
        let length = u32_at(header, 4) as usize;
        let seq = u64_at(header, 8);
        let salt = u64_at(header, 16);
        Some(FrameHeader { length, seq, salt })
    }
}

/// Completes the frame that begins at `start` of `out`: [`FRAME_HEADER`] bytes to fill in, then the payload.
pub(crate) fn seal(out: &mut Vec<u8>, start: usize, salt: u64, seq: u64, block: u32) {
    let frame = &mut out[start..];
    let length = frame.len() - FRAME_HEADER;
    assert!(length > 0, "a frame of length 0 reads as empty space");
    let length = u32::try_from(length).expect("batches are limited so that a frame fits u32");
    frame[4..8].copy_from_slice(&length.to_le_bytes());
    frame[8..16].copy_from_slice(&seq.to_le_bytes());
    frame[16..24].copy_from_slice(&salt.to_le_bytes());
    let crc = crc32fast::hash(&frame[4..]);
    frame[..4].copy_from_slice(&crc.to_le_bytes());
    let padded = padded(frame.len(), block);
    out.resize(start + padded, 0);
}

/// Rounds `bytes` up to whole blocks.
pub(crate) fn padded(bytes: usize, block: u32) -> usize {
    bytes.next_multiple_of(block as usize)
}

/// Returns the sequence number and payload of the frame at the start of `bytes`, if its checksum matches and it belongs
/// to the segment with this salt.
pub(crate) fn open(bytes: &[u8], salt: u64) -> Option<(u64, &[u8])> {
    let header = FrameHeader::read(bytes).filter(|header| header.salt == salt && header.length > 0)?;
    let frame = bytes.get(..FRAME_HEADER + header.length)?;
    (crc32fast::hash(&frame[4..]) == u32_at(frame, 0)).then_some((header.seq, &frame[FRAME_HEADER..]))
}

/// Returns the offset, sequence number and payload of all valid frames of a segment, also of those after damage.
pub(crate) fn scan(bytes: &[u8], salt: u64, block: u32) -> impl Iterator<Item = (usize, u64, &[u8])> {
    let mut next = block as usize;
    std::iter::from_fn(move || {
        let mut offsets = (next..bytes.len()).step_by(block as usize);
        let (offset, (seq, payload)) = offsets.find_map(|at| Some((at, open(&bytes[at..], salt)?)))?;
        next = offset + padded(FRAME_HEADER + payload.len(), block);
        Some((offset, seq, payload))
    })
}

/// Reads a number at an offset.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// Reads a number at an offset.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: SegmentHeader =
        SegmentHeader { id: 7, node: NodeId(3), block: 512, first_seq: 41, bytes: 1 << 20, salt: 0xabcd };

    #[test]
    fn segment_bytes_match_the_documentation() {
        let mut bytes = vec![0; 512];
        HEADER.write(&mut bytes);
        bytes.extend_from_slice(&[0; FRAME_HEADER]);
        bytes.extend_from_slice(b"payload");
        seal(&mut bytes, 512, HEADER.salt, 41, 512);
        assert_eq!(bytes.len(), 1024);
        // A link to `docs/internals/storage.md`, so that the package of this crate contains the page.
        let documented = include_str!("documented.txt");
        assert!(documented.contains(&hex(&bytes[..HEADER_BYTES])), "header {}", hex(&bytes[..HEADER_BYTES]));
        assert!(documented.contains(&hex(&bytes[512..543])), "frame {}", hex(&bytes[512..543]));
        assert_eq!(SegmentHeader::decode("f", &bytes), Ok(HEADER));
        assert_eq!(open(&bytes[512..], HEADER.salt), Some((41, &b"payload"[..])));
        assert_eq!(open(&bytes[512..], 0xabce), None, "a frame of another segment does not verify");
    }

    #[test]
    fn a_newer_header_is_distinguished_from_a_damaged_one() {
        let mut bytes = vec![0; 512];
        HEADER.write(&mut bytes);
        bytes[8] = 9;
        assert!(matches!(SegmentHeader::decode("f", &bytes), Err(StorageError::Damaged { .. })));
        let crc = crc32fast::hash(&bytes[..HEADER_CRC]);
        bytes[HEADER_CRC..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
        let newer = SegmentHeader::decode("f", &bytes).expect_err("the version is 9").to_string();
        assert!(newer.contains("has format version 9"), "{newer}");
    }

    #[test]
    fn a_segment_that_is_too_short_is_rejected() {
        let mut bytes = vec![0; 512];
        for (length, valid) in [(0, false), (3 * 512 - 1, false), (3 * 512, true)] {
            SegmentHeader { bytes: length, ..HEADER }.write(&mut bytes);
            assert_eq!(SegmentHeader::decode("f", &bytes).is_ok(), valid, "{length} bytes");
        }
    }

    fn hex(bytes: &[u8]) -> String {
        let pairs: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        pairs.join(" ")
    }
}
