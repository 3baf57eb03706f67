//! Reads the files of etcd, and converts them to the first state of a cluster. The callers open the files.
//!
//! In reading order:
//!
//! * [`bolt`]: the buckets of a database. [`snapshot`]: the keys, leases and users in them.
//! * [`wal`]: the log. [`entries`]: the requests in the log. [`version`]: which etcd has written all this.
//! * [`members`]: finds the members. [`replay`]: applies the entries that the database lacks.
//! * [`state`]: passes the contents of the files to these two.
//! * [`data`]: converts the result. [`agreement`]: decides which member's result the cluster gets.

pub mod agreement;
pub mod bolt;
pub mod data;
pub mod entries;
pub mod members;
pub mod replay;
pub mod snapshot;
pub mod state;
pub mod version;
pub mod wal;

use std::io;

/// Why a file cannot be read.
#[derive(Debug)]
pub enum Error {
    Io(io::Error),
    /// It has no valid meta page.
    Foreign,
    Damaged(String),
    /// It has this version, whose format and rules are not known.
    UnknownVersion(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Io(error)
    }
}

/// Returns [`Error::Damaged`].
pub fn damaged<T>(text: impl Into<String>) -> Result<T, Error> {
    Err(Error::Damaged(text.into()))
}
