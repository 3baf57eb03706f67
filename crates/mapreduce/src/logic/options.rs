//! The options of a job that only the methods of `Job` and the commands of Quorate set.

use super::csv_split::CsvSplit;
use super::key_fields::KeyFields;
use super::naming::Codec;
use super::python::{Python, TableRules};
use super::shipped::Archive;
use super::streaming::Streaming;
use super::text::Encoding;
use quorate_logic::features::{Level, OLDEST, PYTHON_OBJECTS};

/// The size in bytes at which the log of an attempt begins a new file. Only the last two files are kept.
pub const LOG_BYTES: u64 = 512 << 10;
/// The extension of the earlier one.
pub const EARLIER_LOG: &str = "earlier";

/// The options of a job. `carriers` encodes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobOptions {
    /// Combiners and reducers read the separator after each key, also after one without a value.
    pub always_separator: bool,
    /// On a cluster, commands run in the working directory of the worker instead of a new one.
    pub worker_directory: bool,
    /// Whether the output is in an object store, and replaces the output of an earlier job.
    pub replaces_objects: bool,
    /// See `Job::repeat_header`.
    pub header: bool,
    /// See `Job::end_lines_at_cr`.
    pub cr_ends_lines: bool,
    /// See `Job::set_input_encoding`.
    pub encoding: Option<Encoding>,
    /// See `Job::sort_by_fields`.
    pub sort_keys: Option<KeyFields>,
    /// See `Job::partition_by_fields`.
    pub partition_keys: Option<KeyFields>,
    /// See `Job::compress_output`.
    pub codec: Option<Codec>,
    /// See `Job::keep_files_whole`.
    pub whole_files: bool,
    /// The rules of a job that was written for Hadoop Streaming.
    pub streaming: Option<Streaming>,
    /// The planner found a compression or a byte order mark that workers below feature level 6 misread.
    pub has_new_formats: bool,
    /// Mappers that read text also get lines that are not valid in their encoding.
    pub allows_invalid_text: bool,
    /// The user has said that each line is a record, even in a file that is named like a table.
    pub lines_are_records: bool,
    /// Ends the records of the input, instead of the line ends. Files are then read as bytes, whatever their encoding.
    pub record_delimiter: Option<String>,
    /// One process of a mapper command reads all files of a split, and splits are filled up to their size.
    pub combines_files: bool,
    /// Like `combines_files`, but the mapper reads frames with the path of their file.
    pub framed_input: bool,
    /// With `framed_input`: the frames have the bytes of whole files of any format, instead of lines.
    pub whole_bytes: bool,
    /// With `whole_bytes`, in a job of 0.8.0: large files are CSV, and are divided between their rows.
    pub csv_split: Option<CsvSplit>,
    /// Set if the commands run a job in Python. Requires `framed_input`.
    pub python: Option<Python>,
    /// The number of records that all mappers together may skip because they cannot parse them.
    pub max_bad_records: Option<u64>,
    /// The lines of a combiner command stay in the partition of its input, and are divided by
    /// `Streaming::cut_combined`.
    pub hadoop_combiner: bool,
    /// The archives that workers unpack for the commands.
    pub archives: Vec<Archive>,
    /// Each mapper and reducer gets copies of its files, in a directory of its own.
    pub isolated: bool,
    /// If map tasks start several mappers, each of which has its own task number: runs of tasks in their order, as the
    /// number of tasks and the number of mappers in each.
    pub mappers: Vec<(u32, u32)>,
    /// An existing directory, in which attempts keep their standard error if their worker can write there.
    pub log_directory: Option<String>,
}

impl JobOptions {
    /// Returns the feature level that a worker needs for the job.
    pub fn level(&self) -> Level {
        let is_new = self.python.is_some() || matches!(self.encoding, Some(Encoding::Other(_)));
        if is_new { PYTHON_OBJECTS } else { OLDEST }
    }

    /// Returns how the job reads CSV, if it does.
    pub fn table(&self) -> Option<&TableRules> {
        self.python.as_ref()?.table.as_ref()
    }

    /// Returns whether one process of a mapper command reads all files of a split.
    pub(crate) fn has_one_mapper(&self) -> bool {
        self.combines_files || self.framed_input
    }

    /// Returns the number of mappers in the map tasks before this one, or `None` if each task has one.
    pub(crate) fn mappers_before(&self, task: u32) -> Option<u32> {
        let mut left = task;
        let counts = self.mappers.iter().map(|&(tasks, each)| {
            let before = tasks.min(left);
            left -= before;
            before.saturating_mul(each)
        });
        counts.reduce(u32::saturating_add)
    }

    /// Returns the one of two texts that suits the command line which the job came from.
    pub(crate) fn wording<'a>(&self, of_mr_run: &'a str, of_hadoop: &'a str) -> &'a str {
        if self.streaming.is_some() { of_hadoop } else { of_mr_run }
    }
}
