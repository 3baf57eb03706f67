//! Reading what is left of snapshots, without the log that names them.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::format::{self, CHUNK_HEADER};
use super::parse_name;
use crate::frame::u32_at;
use crate::salvage::{names_in, read_around_errors};
use quorate_logic::ids::{LogPosition, ShardId};

/// No chunk but the last is shorter. This spares the search most checksums.
const LEAST_CHUNK: usize = 1024;

/// The file of a snapshot that was once complete.
#[doc(hidden)]
pub struct SnapshotRemains {
    pub path: PathBuf,
    pub shard: ShardId,
    pub last: LogPosition,
}

impl SnapshotRemains {
    /// Returns the snapshots in a directory, which may be missing.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn list(dir: &Path) -> io::Result<Vec<SnapshotRemains>> {
        let snapshot = |name: &String| match parse_name(name)? {
            (shard, last, "snap") => Some(SnapshotRemains { path: dir.join(name), shard, last }),
            _ => None,
        };
        Ok(names_in(dir)?.iter().filter_map(snapshot).collect())
    }

    /// Returns the data of the intact chunks, in order.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn chunks(&self) -> io::Result<Vec<Bytes>> {
        let bytes = Bytes::from(read_around_errors(&self.path)?);
        let mut chunks = Vec::new();
        let mut next = 0;
        let mut end = 0;
        let mut at = 0;
        while let Some(head) = bytes.get(at..at + CHUNK_HEADER) {
            let number = u32_at(head, 8);
            if (next..=next + 1 + (at - end) / LEAST_CHUNK).contains(&(number as usize))
                && let Some(length) = format::chunk_length(head)
                && let Some(stored) = bytes.get(at..at + CHUNK_HEADER + length)
                && let Ok(data) = format::verify_chunk(stored, number)
            {
                chunks.push(bytes.slice_ref(data));
                next = number as usize + 1;
                end = at + stored.len();
                at = end;
            } else {
                at += 1;
            }
        }
        Ok(chunks)
    }
}
