//! The options of a job that are not among the fields of `Job`.

use super::key_fields::KeyFields;
use super::naming::Codec;
use super::reading::Reading;
use super::streaming::Streaming;
use super::text::Encoding;

/// The options of a job. `Job::options` returns them, and `Job::add_options` sets them.
///
/// Programs build a `Job` from its fields, so it cannot get any more. A new option is a field here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobOptions {
    /// Combiners and reducers read the separator after each key, also after one without a value.
    pub always_separator: bool,
    /// On a cluster, commands run in the working directory of the worker instead of a new one.
    pub worker_directory: bool,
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
}

impl JobOptions {
    /// Returns how tasks turn files into lines.
    pub(crate) fn reading(&self) -> Reading {
        let &Self { header, cr_ends_lines, encoding, has_new_formats, .. } = self;
        Reading { header, cr_ends_lines, encoding: encoding.unwrap_or_default(), has_new_formats }
    }
}
