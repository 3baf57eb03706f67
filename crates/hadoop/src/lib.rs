//! Hadoop's command lines, paths and file system shell, for the command `quorate hadoop`. That command starts the jobs,
//! and does all that needs a cluster.
//!
//! This crate is internal to `quorate`: its items are public only for that crate, and may change in any release.
//!
//! * `options`, `properties` and `conf` read the command line of a job of Hadoop Streaming. `translate` and `command`
//!   turn it into a job, `stage` gathers its files, `launch` prepares its paths, and `log` reports on it.
//! * `fs`: the commands for files. `paths`: where Hadoop's paths are on this machine. `patterns`: their syntax.
//!   `name_node`: their hosts.
//! * `registry`: what jobs leave for the commands that list them.
//! * `setup`: creates the links to the program. `site`: finds the configuration.
//!
//! Scripts and libraries read the output of these commands, so it is that of Hadoop.

#![doc(hidden)]

mod command;
mod conf;
pub mod fs;
pub mod launch;
pub mod log;
mod name_node;
pub mod options;
pub mod paths;
mod patterns;
mod properties;
pub mod registry;
pub mod setup;
pub mod site;
pub mod stage;
pub mod translate;

/// Hadoop's programs. Each of these names stands for the command `hadoop`, also as the name of a link to the program.
pub const NAMES: [&str; 4] = ["hadoop", "hdfs", "yarn", "mapred"];
/// The size of a block of HDFS, and so of a split. With smaller ones, a mapper that skips the first line of its input
/// would lose lines that it does not lose in Hadoop.
const BLOCK_BYTES: u64 = 128 << 20;
/// The release of Hadoop that `version` names. Libraries choose commands and names of properties by it.
pub const HADOOP_VERSION: &str = "3.4.0";
/// Hadoop's exit code for invalid options and for failures.
pub const FAILED: u8 = 1;
/// Hadoop's exit code if `jar` or `fs` cannot make sense of its arguments.
pub const UNKNOWN: u8 = 255;

/// Why a command has failed. Each text is the message for the user.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The arguments of `fs` do not fit its command. Hadoop has a separate exit code for this.
    #[error("{0}")]
    Usage(String),
    /// An option, a property, a configuration file or a variable is invalid, or is not supported.
    #[error("{0}")]
    Invalid(String),
    /// A path or a pattern is invalid, or the operation on it has failed.
    #[error("{0}")]
    Path(String),
    /// Standard output cannot be written, so `fs` does not continue with its next path.
    #[error("cannot write to standard output: {0}")]
    Output(std::io::Error),
}

impl Error {
    fn invalid(error: impl ToString) -> Error {
        Error::Invalid(error.to_string())
    }

    fn path(error: impl ToString) -> Error {
        Error::Path(error.to_string())
    }
}
