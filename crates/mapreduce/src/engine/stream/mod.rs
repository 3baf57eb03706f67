//! Shell commands as mappers, combiners and reducers, as in Hadoop Streaming.
//!
//! A command is run by `sh -c`. It reads lines from standard input and writes lines to standard output. A mapper reads
//! the lines of one file or a part of it, and its output lines are split at the first tab into key and value (see
//! [`Fields`](crate::logic::job::Fields)). Combiners and reducers read lines `key TAB value`, sorted by key.
//! Output lines of a combiner are pairs again, those of a reducer are the output of the job.
//!
//! * `command`: the command and its environment (`mapreduce_map_input_file`, `mapreduce_task_partition`, ...).
//! * `frames`: the input of a mapper that reads several files and needs their paths.
//! * `hadoop`: what differs for jobs that were written for Hadoop.
//! * `process`: runs the command, writes its input and reads its output. `unread`: notices that it reads.
//! * `pipelines`: notices that a command before a `|` has failed.
//! * `programs`: makes shipped scripts run. `orphans`: kills commands if this process is killed.
//! * `stderr`: reads counters and error messages from its standard error, and keeps the rest in a log.
//! * `explain`: the error message if it fails.
//!
//! Invariants: a command that exits with a code other than 0 or is killed by a signal fails the attempt. When a task is
//! cancelled, all processes of its command are killed. Memory is bounded whatever a command writes.
//!
//! Commands find the files of their job in their working directory ([`job_files`](super::job_files)). They do not run
//! in a sandbox.

mod command;
mod explain;
mod frames;
mod hadoop;
mod line_ends;
mod orphans;
mod pipelines;
mod process;
mod programs;
mod stderr;
mod unread;

pub(super) use command::Command;
pub(super) use frames::{source, write_file, write_frame};
pub use orphans::Guarded;
pub(super) use programs::{SHELL, add_file, make_runnable, spawn, wait_for_starts};
pub(super) use stderr::Remarks;
pub(super) use unread::UnreadInput;
