//! The archive: backups, and the changes between them. `docs/reference/archive-format.md` describes its files.
//!
//! The consistent cuts of a cluster are totally ordered, so an archive is a set of intervals on one line. A *base* is
//! a backup at one position, and a file of changes leads from one position to a later one. Files never change, and may
//! overlap. So two followers, a repeated upload or an interrupted merge can only add what is already there.
//!
//! * `store`: where the files are. `names` and `format`: what they are called, and what they contain.
//! * `index`: what the names of a line's files say. `tidy` decides from that what to merge, delete and save again.
//! * `line`: reads the files of one cluster. `lines` chooses among those of several.
//! * `target` finds the cut for a time or for revisions, and `rebuild` makes a backup of it. `check` reads all files.
//! * `changes`: the changes themselves in their order, for `history` and `undo`.
//! * `follower`: the actors that write an archive. `claim`: the record in the cluster that lets one follower work.

mod changes;
mod check;
pub(crate) mod claim;
mod follower;
mod format;
mod index;
mod line;
mod lines;
mod names;
mod rebuild;
mod store;
mod target;
mod tidy;

use std::io;

use thiserror::Error;

pub(crate) use self::changes::{Found, Hole, Lack, SKEW_MS, Walk};
pub(crate) use self::check::{Checked, check};
pub(crate) use self::follower::{Event, Follower, Settings};
pub(crate) use self::format::{Block, Change, Point};
pub(crate) use self::index::{Cause, Gap};
pub(crate) use self::line::{About, Line};
pub(crate) use self::lines::{Archive, DIRECTORY};
pub(crate) use self::rebuild::{Rebuilt, is_rebuilt_from, rebuild};
pub(crate) use self::store::{Listed, Store, offload};
pub(crate) use self::target::Target;
use super::backup::BackupError;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::Revision;

/// Why an archive cannot be written or read. Times are in milliseconds since 1970, and commands show them.
#[derive(Debug, Error)]
pub(crate) enum ArchiveError {
    #[error(transparent)]
    Cluster(#[from] ClerkError),
    /// The store has failed. `file` is a path or a URL.
    #[error("cannot {action} {file}: {error}")]
    Store { action: &'static str, file: String, error: io::Error },
    #[error("cannot use a temporary file: {0}; set TMPDIR to a directory with space")]
    Temporary(io::Error),
    #[error(transparent)]
    Damaged(#[from] Damage),
    #[error("{0} was written by a newer version of Quorate; read it with that version")]
    Newer(String),
    #[error("the archive has no complete base")]
    NoBase,
    #[error("the archive begins later")]
    TooEarly { first_ms: u64 },
    #[error("the archive has a gap there")]
    InGap(Gap),
    #[error("the archive does not have revision {revision} of {shard}")]
    NoRevision { shard: ShardId, revision: Revision },
    /// The names of the lines among which the user must choose.
    #[error("the archive has the data of several clusters")]
    Ambiguous(Vec<String>),
}

/// A file that is missing, truncated or damaged.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{file} {problem}")]
pub(crate) struct Damage {
    /// Its path or URL. A hole that several files have filled gets the name that they would have after a merge.
    pub file: String,
    /// The rest of a sentence about the file.
    pub problem: String,
    /// The last time before the damage that can be restored, if that is known.
    pub intact_until_ms: Option<u64>,
}

impl ArchiveError {
    /// Converts an error of a backup that is written to a temporary file.
    fn of_temporary(error: BackupError) -> ArchiveError {
        match error {
            BackupError::Cluster(error) => error.into(),
            BackupError::Io(_, error) => ArchiveError::Temporary(error),
            error => ArchiveError::Temporary(io::Error::other(error)),
        }
    }
}
