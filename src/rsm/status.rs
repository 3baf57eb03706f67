//! What a copy tells about itself.

use super::error::Reason;

/// The state of a copy and of its log; see [`Replicated::status`](super::Replicated::status).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The version of the rules for the next command. Before the first command, it is the version of this code.
    pub version: u32,
    /// The position of the last command that the copy has applied.
    pub position: u64,
    /// About how much the entries after the last snapshot take in the store.
    pub log_bytes: u64,
    /// The last snapshot, whichever copy has written it.
    pub snapshot: Option<Snapshot>,
    /// Why this copy could not write the snapshot that is due. The next snapshot of any copy clears it.
    pub snapshot_error: Option<String>,
    /// Why the copy has stopped, if it has.
    pub stopped: Option<Reason>,
}

/// A snapshot in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Snapshot {
    /// The position of its last command.
    pub position: u64,
    /// The size of the encoded state.
    pub bytes: u64,
}
