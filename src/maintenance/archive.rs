//! The archive: a continuous backup, made of full backups and the changes between them.
//! `docs/reference/archive-format.md` describes its files.
//!
//! * A *cut* is one revision of each shard, chosen so that no transaction is split.
//! * A *point* is a saved cut, together with everything that changed since the previous point.
//! * A *base* is a full backup of one cut, and a *file of changes* is a sequence of points.
//! * A *line* is the directory that holds the files of one cluster.
//! * The *follower* is the client that writes the archive (`quorate backup --follow`). It is not a Raft follower.
//!
//! The cuts of a cluster are totally ordered, so each file of changes covers an interval of that order. Files are
//! immutable, and may overlap. So a second follower, a repeated upload or an interrupted merge can only add duplicates.
//!
//! Begin with `names` and `index`, which derive the contents of a line from one directory listing. Then read `follower`
//! for how an archive is written, and `rebuild` for how it is restored.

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
mod users;

use std::io;
use std::time::Duration;

use thiserror::Error;

pub(crate) use self::changes::{Found, Hole, Lack, SKEW_MS, Walk};
pub(crate) use self::check::{Checked, check};
pub(crate) use self::follower::{Event, Follower, ID, Settings};
pub(crate) use self::format::{Block, Change, Point};
pub(crate) use self::index::{Cause, Gap};
pub(crate) use self::line::{About, Line};
pub(crate) use self::lines::{Archive, DIRECTORY};
pub(crate) use self::rebuild::{Rebuilt, rebuild};
pub(crate) use self::store::offload;
pub(crate) use self::target::Target;
use super::backup::BackupError;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::Revision;

/// How much later than its interval a follower may write, and still count as being at work.
pub(crate) const LATENESS: Duration = Duration::from_secs(4);

/// Why an archive cannot be written or read. Times are in milliseconds since 1970; the commands format them.
#[derive(Debug, Error)]
pub(crate) enum ArchiveError {
    #[error(transparent)]
    Cluster(#[from] ClerkError),
    /// An operation on the archive's storage failed. `file` is a path or a URL.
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
    /// Nothing shows what the cluster had after this time.
    #[error("the archive ends earlier")]
    TooLate { last_ms: u64 },
    #[error("the archive has a gap there")]
    InGap(Gap),
    #[error("the archive does not have revision {revision} of {shard}")]
    NoRevision { shard: ShardId, revision: Revision },
    /// The names of the lines among which the user must choose.
    #[error("the archive has the data of several clusters")]
    Ambiguous(Vec<String>),
    /// The follower of another cluster is writing this line.
    #[error(
        "another cluster, {cluster:?}, is alive and is saved to {line}; give each cluster its own place, or stop that \
         cluster's follower first"
    )]
    Occupied { line: String, cluster: String },
    /// The active follower writes to `other`, which has the same ID, and is not the same place.
    #[error(
        "this archive does not get the changes that another follower saves to {other}, so one is a copy of the other; \
         to follow into both, delete {id} and start again"
    )]
    Copied { id: String, other: String },
}

/// A file that is missing, truncated or damaged.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{file} {problem}")]
pub(crate) struct Damage {
    /// The path or URL of the file. A missing interval is named like the single file that would cover it.
    pub file: String,
    /// What is wrong, as a phrase that follows the file name, such as "is missing".
    pub problem: String,
    /// The last time before the damage that can be restored, if that is known.
    pub intact_until_ms: Option<u64>,
}

impl ArchiveError {
    /// Converts an error that occurred while a backup was written to a temporary file.
    fn of_temporary(error: BackupError) -> ArchiveError {
        match error {
            BackupError::Cluster(error) => error.into(),
            BackupError::Io(_, error) => ArchiveError::Temporary(error),
            error => ArchiveError::Temporary(io::Error::other(error)),
        }
    }
}
