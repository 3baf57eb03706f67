//! Restoring the state of a shard from a snapshot.

use thiserror::Error;

use crate::logic::ids::{LogPosition, ShardId};
use crate::logic::kv::{Machine, Restorer};
use crate::logic::raft::entry::SnapshotMark;
use crate::logic::raft::membership::Membership;
use crate::messages::shard::ShardState;
use crate::storage::{SnapshotStore, StorageError};

/// Why a snapshot cannot be restored.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The file is damaged. Reading it again does not help.
    #[error("{0}")]
    Damaged(String),
    /// The file does not exist.
    #[error("the snapshot {0} does not exist")]
    Gone(String),
    /// Any other error. The next attempt may succeed.
    #[error("{0}")]
    Failed(String),
}

impl From<StorageError> for RestoreError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Damaged { .. } => RestoreError::Damaged(error.to_string()),
            StorageError::Gone { file } => RestoreError::Gone(file),
            _ => RestoreError::Failed(error.to_string()),
        }
    }
}

/// Restores the state from a snapshot, or returns the empty state for `None`. Blocks on the disk.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(
    shard: ShardId,
    store: &SnapshotStore,
    mark: Option<&SnapshotMark>,
    bootstrap: Membership,
) -> Result<ShardState, RestoreError> {
    let Some(mark) = mark else {
        let last = LogPosition::default();
        return Ok(ShardState { machine: Machine::new(shard), last, membership: bootstrap });
    };
    let reader = store.read(mark)?;
    // All checksums match, so invalid content was written by a bug or another program.
    let invalid = |error: &dyn std::fmt::Display| {
        RestoreError::Damaged(format!("cannot restore the snapshot {}: {error}", mark.name))
    };
    let mut restorer = Restorer::new(shard);
    for number in 0..reader.chunk_count() {
        let chunk = reader.chunk(number)?;
        restorer = restorer.chunk(&chunk).map_err(|error| invalid(&error))?;
    }
    let machine = restorer.finish().map_err(|error| invalid(&error))?;
    Ok(ShardState { machine, last: mark.meta.last, membership: mark.meta.membership.clone() })
}
