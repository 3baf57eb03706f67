//! Storage errors, by what the caller should do next.

use std::io;

/// The remedy if a replica has permanently lost part of its data; the end of a sentence.
#[doc(hidden)]
pub const REPLACE_NODE: &str = "start a new node with `quorate node --join HOST:PORT`, then replace this node \
    with it using `quorate group replace`. If most nodes are damaged, or there is no other, `quorate salvage FILE \
    DATA_DIR...` saves what is readable";

/// Returns whether the device or the user's quota is full. In both cases no data is damaged.
#[doc(hidden)]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Why a log or a snapshot store failed, or did not open. A node whose storage does not open does not start, so it
/// neither votes nor leads.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The disk is full. Nothing was written, and the request may be retried later.
    #[error(
        "the disk is full: writing {file} needs {needed} bytes. Free space on the device of the data directory"
    )]
    Full {
        /// The file to write.
        file: String,
        /// The number of bytes to write.
        needed: u64,
    },
    /// A read, write or sync failed. The state on disk is unknown, so nothing may be retried: the process must restart
    /// and recover from the files.
    #[error("cannot {call} {file}: {reason}")]
    Failed {
        /// The call that failed.
        call: &'static str,
        /// The file or directory.
        file: String,
        /// The error of the operating system.
        reason: String,
    },
    /// Stored bytes are missing, or differ from what was written.
    #[error(
        "{file} is damaged at byte {offset}: {found}. Votes or acknowledged writes may be lost. Do not delete the file \
         to force a start; {REPLACE_NODE}"
    )]
    Damaged {
        /// The name of the file within its directory.
        file: String,
        /// The position of the damage in bytes.
        offset: u64,
        /// A description of the damage.
        found: String,
    },
    /// The snapshot was deleted while it was being read, because newer ones exist. Read the newest instead.
    #[error("the snapshot {file} is gone: newer ones have replaced it")]
    Gone {
        /// The snapshot file.
        file: String,
    },
    /// The request is invalid: a received chunk that does not belong to its snapshot, or a batch that is too large.
    #[error("{0}")]
    Refused(String),
    /// The log was closed, or stopped after an earlier error.
    #[error("the log has stopped")]
    Stopped,
    /// Another process uses the directory.
    #[error(
        "{directory} is in use by another process. Stop that process, or give this node its own data directory"
    )]
    Locked {
        /// The directory.
        directory: String,
    },
    /// The files belong to another node or a newer program, or are missing.
    #[error("{0}")]
    Unusable(String),
}

impl StorageError {
    /// Returns whether the process must end. Other errors refuse a single request without side effects.
    pub fn is_fatal(&self) -> bool {
        !matches!(self, StorageError::Full { .. } | StorageError::Gone { .. } | StorageError::Refused(_))
    }

    /// Returns the error if the process must end, for callers that continue after any other.
    pub(crate) fn ignore_unless_fatal(self) -> Result<(), Self> {
        if self.is_fatal() { Err(self) } else { Ok(()) }
    }

    /// Converts an error of a write: a full disk is not fatal, because no existing data was touched.
    pub(crate) fn of_write(call: &'static str, file: &str, needed: u64, error: &io::Error) -> Self {
        if is_full(error) {
            return StorageError::Full { file: file.to_owned(), needed };
        }
        StorageError::failed(call, file, error)
    }

    /// Creates the fatal error for a failed call.
    #[doc(hidden)]
    pub fn failed(call: &'static str, file: &str, error: &io::Error) -> Self {
        StorageError::Failed { call, file: file.to_owned(), reason: error.to_string() }
    }

    /// Converts an error of a read. Bytes that are missing, or that the device cannot return, are damage.
    #[doc(hidden)]
    pub fn of_read(file: &str, offset: u64, error: &io::Error) -> Self {
        let is_missing = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
        if is_missing || matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADMSG)) {
            return StorageError::damaged(file, offset, format!("it cannot be read: {error}"));
        }
        StorageError::failed("read", file, error)
    }

    /// Creates the error for a file that has left its directory.
    pub(crate) fn displaced(file: &str) -> Self {
        StorageError::damaged(file, 0, "the file was deleted or replaced")
    }

    /// Describes the error without a remedy for damage.
    #[doc(hidden)]
    pub fn finding(&self) -> String {
        match self {
            StorageError::Damaged { file, offset, found } => {
                format!("{file} is damaged at byte {offset}: {found}")
            }
            other => other.to_string(),
        }
    }

    /// Creates the error for damage in `file`.
    pub(crate) fn damaged(file: &str, offset: u64, found: impl Into<String>) -> Self {
        StorageError::Damaged { file: file.to_owned(), offset, found: found.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_that_is_used_up_is_a_full_disk_and_other_errors_are_not() {
        for code in [libc::ENOSPC, libc::EDQUOT] {
            let error = StorageError::of_write("write", "f", 5, &io::Error::from_raw_os_error(code));
            assert_eq!(error, StorageError::Full { file: "f".to_owned(), needed: 5 });
        }
        assert!(StorageError::of_write("write", "f", 5, &io::Error::from_raw_os_error(libc::EIO)).is_fatal());
    }
}
