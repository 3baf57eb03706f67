//! The binary format of a snapshot file. `docs/internals/storage.md` is the reference.

use crate::frame::{u32_at, u64_at};
use quorate_logic::ids::{LogPosition, ShardId};
use quorate_logic::raft::entry::SnapshotMeta;
use quorate_logic::raft::membership::Membership;

const MAGIC: [u8; 8] = *b"QUORSNAP";
const END: [u8; 8] = *b"QUOREND\0";
/// The version of the format.
pub(super) const VERSION: u32 = 1;
/// Maximum size of a chunk's data in bytes. A chunk has at least one item, and a value of the store has up to 8 MiB.
pub(super) const MAX_CHUNK: usize = 64 << 20;
/// Length of a chunk header in bytes: length, checksum, number.
pub(super) const CHUNK_HEADER: usize = 12;
/// Length of the footer in bytes.
pub(super) const FOOTER: usize = 32;
/// The value in place of a chunk length that marks the footer.
const FOOTER_MARK: u32 = u32::MAX;
/// Length of a header without its membership, in bytes.
const FIXED_HEADER: usize = 40;

/// Encodes the header of a snapshot, including its checksum.
pub(super) fn encode_header(meta: &SnapshotMeta) -> Vec<u8> {
    let membership = meta.membership.to_bytes();
    let mut out = Vec::with_capacity(FIXED_HEADER + membership.len());
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&meta.shard.0.to_le_bytes());
    out.extend_from_slice(&meta.last.index.to_le_bytes());
    out.extend_from_slice(&meta.last.term.to_le_bytes());
    let length = u32::try_from(membership.len()).expect("a membership is shorter than 4 GiB");
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&membership);
    out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
    out
}

/// Describes a header, for errors about an unexpected one.
pub(super) fn describe_header(bytes: &[u8]) -> String {
    let Some(fixed) = bytes.get(..36).filter(|fixed| fixed[..8] == MAGIC) else {
        return "no snapshot header".to_owned();
    };
    let version = u32_at(fixed, 8);
    if version > VERSION {
        return format!(
            "format version {version}, but this program reads only up to {VERSION}; start a newer quorate"
        );
    }
    let last = LogPosition { index: u64_at(fixed, 16), term: u64_at(fixed, 24) };
    let members = bytes.get(36..).and_then(|rest| Membership::from_bytes(rest.get(..rest.len() - 4)?).ok());
    format!("the header of {} at {last}, members {members:?}", ShardId(u32_at(fixed, 12)))
}

/// Encodes what precedes the data of a chunk.
pub(super) fn encode_chunk_header(number: u32, data: &[u8]) -> [u8; CHUNK_HEADER] {
    let length = u32::try_from(data.len()).expect("a chunk is at most 64 MiB");
    let fields = [length, chunk_crc(number, data), number].map(u32::to_le_bytes);
    fields.as_flattened().try_into().expect("a header has three fields")
}

fn chunk_crc(number: u32, data: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(data);
    hasher.finalize()
}

/// Verifies a stored chunk and returns its data.
pub(super) fn verify_chunk(stored: &[u8], number: u32) -> Result<&[u8], &'static str> {
    let data = stored.get(CHUNK_HEADER..).ok_or("it is truncated")?;
    if data.len() > MAX_CHUNK || u32_at(stored, 0) as usize != data.len() {
        return Err("its length differs from its header");
    }
    if u32_at(stored, 8) != number {
        return Err("its number is wrong");
    }
    if chunk_crc(number, data) != u32_at(stored, 4) {
        return Err("its checksum does not match");
    }
    Ok(data)
}

/// Returns the data length of the chunk with this header; `None` for the footer or an invalid length.
pub(super) fn chunk_length(header: &[u8]) -> Option<usize> {
    Some(u32_at(header, 0) as usize).filter(|length| *length <= MAX_CHUNK)
}

/// The running totals and digest of a snapshot file, stored in its footer.
#[derive(Clone)]
pub(super) struct Summary {
    /// The number of chunks.
    pub count: u32,
    /// The size of their data in bytes.
    pub total: u64,
    hasher: crc32fast::Hasher,
}

impl Summary {
    /// Creates the summary of a file with this header and no chunks.
    pub fn new(header: &[u8]) -> Summary {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(header);
        Summary { count: 0, total: 0, hasher }
    }

    /// Adds the next chunk, given at least its header.
    pub fn add(&mut self, stored: &[u8]) {
        self.count += 1;
        self.total += u64::from(u32_at(stored, 0));
        self.hasher.update(&stored[..CHUNK_HEADER]);
    }

    /// Returns the digest of the file header and all chunk headers. These contain checksums, so it covers all data.
    pub fn digest(&self) -> u32 {
        self.hasher.clone().finalize()
    }

    /// Encodes the footer.
    pub fn encode(&self) -> [u8; FOOTER] {
        let mut out = [0; FOOTER];
        out[..4].copy_from_slice(&FOOTER_MARK.to_le_bytes());
        out[4..8].copy_from_slice(&self.count.to_le_bytes());
        out[8..16].copy_from_slice(&self.total.to_le_bytes());
        out[16..20].copy_from_slice(&self.digest().to_le_bytes());
        let crc = crc32fast::hash(&out[..20]);
        out[20..24].copy_from_slice(&crc.to_le_bytes());
        out[24..].copy_from_slice(&END);
        out
    }
}
