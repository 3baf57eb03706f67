//! The first snapshot and log of a node whose data was converted from other files.

use std::path::Path;
use std::sync::Arc;

use quorate_logic::ids::NodeId;
use quorate_logic::kv::Machine;
use quorate_logic::kv::snapshot::DEFAULT_CHUNK_BYTES;
use quorate_logic::raft::entry::{HardState, SnapshotMark};

use super::{Batch, Log, LogOptions, RealDisk, SnapshotWriter, StorageError};

/// The size of the first segment of the new log, which only names the snapshot. The node adds its own.
const SEGMENT_BYTES: u64 = 1 << 20;

/// Writes a whole store as a snapshot. `progress` is called with the number of bytes so far.
///
/// # Errors
/// As [`SnapshotWriter::push`].
#[doc(hidden)]
pub fn write_first_snapshot(
    mut writer: SnapshotWriter,
    machine: &Machine,
    progress: &dyn Fn(u64),
) -> Result<SnapshotMark, StorageError> {
    let mut bytes = 0;
    for chunk in machine.freeze().chunks(DEFAULT_CHUNK_BYTES) {
        writer.push(&chunk)?;
        bytes += chunk.len() as u64;
        progress(bytes);
    }
    writer.finish()
}

/// Creates a log in a directory without one. It continues after the snapshot, or is empty if there is none.
///
/// # Errors
/// See [`StorageError`].
#[doc(hidden)]
pub fn write_first_log(dir: &Path, node: NodeId, snapshot: Option<SnapshotMark>) -> Result<(), StorageError> {
    let options = LogOptions { segment_bytes: SEGMENT_BYTES, ..LogOptions::new(node) };
    let (mut log, _) = Log::open(Arc::new(RealDisk::open(dir)?), options)?;
    let Some(mark) = snapshot else { return Ok(()) };
    let shard = mark.meta.shard;
    let last = mark.meta.last;
    let hard_state = Some(HardState { term: last.term, vote: None });
    log.append(&[Batch { hard_state, snapshot: Some(mark), reset: Some(last), ..Batch::new(shard) }])?;
    log.seal()
}
