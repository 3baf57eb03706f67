//! Exit codes of the binary, and an error type that carries one.

use crate::logic::cluster::Distrust;
use crate::storage::REPLACE_NODE;

/// Success.
pub const OK: u8 = 0;
/// The request was rejected, for example because of a missing key, a version mismatch or a limit; or a check failed.
pub const REFUSED: u8 = 1;
/// The command line or the configuration is invalid.
pub const USAGE: u8 = 2;
/// The cluster or another resource is temporarily unavailable; retry.
pub const UNAVAILABLE: u8 = 3;
/// A write may or may not have taken effect.
pub const MAYBE: u8 = 4;
/// `mr run --check` has neither confirmed nor refuted a job.
pub const INCONCLUSIVE: u8 = 5;
/// The command has given an answer, or made changes, but a part may be missing.
pub const INCOMPLETE: u8 = 6;
/// Data on disk is damaged. A restart does not help.
pub const DAMAGED: u8 = 65;
/// The node was removed from its cluster. A restart does not help.
pub const REMOVED: u8 = 66;
/// The cluster was recovered without the node, so its data is outdated. A restart does not help.
pub const OUTDATED: u8 = 67;
/// A bug in Quorate, or a failure of the machine.
pub const INTERNAL: u8 = 70;
/// Interrupted by Ctrl-C or a signal.
pub const INTERRUPTED: u8 = 130;

/// The reader of standard output closed it early, as `| head` does. Shells show the same code for programs that
/// SIGPIPE ends.
pub const STDOUT_CLOSED: u8 = 141;

/// Why a command failed: a message, and the exit code of the process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// What failed, and what to do.
    pub message: String,
    /// One of the codes of this module, not [`OK`].
    pub code: u8,
}

impl Failure {
    /// Creates a failure with one of the codes of this module.
    pub fn new(code: u8, message: impl Into<String>) -> Self {
        Self { message: message.into(), code }
    }

    /// The command line or the configuration is invalid.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(USAGE, message)
    }

    /// A resource is temporarily unavailable.
    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(UNAVAILABLE, message)
    }

    /// Data on disk is damaged or lost.
    pub(crate) fn damaged(message: impl Into<String>) -> Self {
        Self::new(DAMAGED, message)
    }

    /// The files of a node look intact, but other nodes have shown that they are wrong.
    pub(crate) fn distrusted(distrust: &Distrust) -> Self {
        let remedy = if distrust.has_diverged {
            "Keep its data directory: it may have the only copy of some writes. To continue without them,"
        } else {
            "Put the newest data directory in the place of this one; if it is lost:"
        };
        Self::damaged(format!("{}. {remedy} {REPLACE_NODE}", distrust.cause))
    }

    /// A failure of the machine or of Quorate itself.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(INTERNAL, message)
    }

    /// The kind of failure, for machine-readable output.
    pub fn kind(&self) -> &'static str {
        match self.code {
            REFUSED => "refused",
            USAGE => "usage",
            UNAVAILABLE => "unavailable",
            MAYBE => "maybe",
            INCOMPLETE => "incomplete",
            DAMAGED => "damaged",
            REMOVED => "removed",
            OUTDATED => "outdated",
            INTERRUPTED => "interrupted",
            _ => "internal",
        }
    }
}

/// The error if no thread can be started.
pub(crate) fn no_thread(error: std::io::Error) -> Failure {
    Failure::internal(format!("cannot start a thread: {error}"))
}

impl From<super::config::ConfigProblems> for Failure {
    fn from(problems: super::config::ConfigProblems) -> Self {
        Self::usage(problems.to_string())
    }
}
