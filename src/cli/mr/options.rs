//! Options for the tasks of a job.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::cli::text::{parse_duration, parse_size};
use crate::logic::mapreduce::job::{Form, Job};
use crate::logic::mapreduce::naming::Codec;
use crate::logic::mapreduce::order::KeyOrder;

/// Options for the tasks of a job and their limits.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Tasks")]
pub(super) struct WorkArgs {
    /// Name the output files mr-out-N and separate key and value by a space, as in the MIT 6.5840 labs
    #[arg(long)]
    lab_names: bool,
    /// Number of reducers and output files; 0 writes the output of the mapper without reducing [default: depends on the
    /// size of the input]
    #[arg(long, short, value_name = "N")]
    reducers: Option<u32>,
    /// Sort keys by the number at their start, like `sort -n`
    #[arg(long, help_heading = "Keys")]
    numeric: bool,
    /// Sort keys in descending order
    #[arg(long, help_heading = "Keys")]
    reverse: bool,
    /// Input size of a map task [default: depends on the size of the input]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    split: Option<u64>,
    /// Maximum number of lines of a map task, for few lines that take long
    #[arg(long, value_name = "N", conflicts_with = "split")]
    lines_per_task: Option<u64>,
    /// Never divide a file, for records that span lines, or for a mapper that remembers earlier records
    #[arg(long, conflicts_with = "lines_per_task")]
    whole_files: bool,
    /// Leave out input files whose name, or path below the input, matches this pattern. Can be repeated
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Use the lines before the damage if a compressed file is damaged, instead of failing
    #[arg(long)]
    allow_damaged: bool,
    /// Fail if a file in an input directory, or a match of a pattern, cannot be read. This is the default
    #[arg(long = "strict-input", id = "strict_input", conflicts_with = "allow_damaged")]
    _strict_input: bool,
    /// Compress map output, for slow disks and networks
    #[arg(long)]
    compress: bool,
    /// Compress the output files
    #[arg(long, value_name = "FORMAT", value_parser = codecs())]
    compress_output: Option<Codec>,
    /// Maximum size of a line, and of a key with its value
    #[arg(long, value_name = "SIZE", default_value = "16M", value_parser = parse_size)]
    max_record: u64,
    /// Maximum number of attempts of a task before the job fails
    #[arg(long, value_name = "N", default_value_t = 4)]
    attempts: u32,
    /// Stop an attempt that makes no progress for this time (30s, 5m)
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    task_timeout: Duration,
}

fn codecs() -> impl TypedValueParser<Value = Codec> {
    PossibleValuesParser::new(["gzip", "deflate", "bzip2", "zstd"]).try_map(|name| name.parse::<Codec>())
}

impl WorkArgs {
    pub(super) fn is_numeric(&self) -> bool {
        self.numeric
    }

    /// Applies the options to a job.
    pub(super) fn apply(&self, job: &mut Job) {
        job.reducers = self.reducers;
        job.order = KeyOrder { numeric: self.numeric, reverse: self.reverse };
        job.compress = self.compress;
        if self.lab_names {
            job.output.form = Form::Labs;
        }
        job.exclude.clone_from(&self.exclude);
        job.allow_damaged = self.allow_damaged;
        job.options.codec = self.compress_output;
        job.limits.split_bytes = self.split;
        job.limits.lines_per_task = self.lines_per_task;
        if self.whole_files {
            job.keep_files_whole();
        }
        job.limits.max_record_bytes = u32::try_from(self.max_record).unwrap_or(u32::MAX);
        job.limits.attempts = self.attempts;
        job.limits.task_timeout_ms = u64::try_from(self.task_timeout.as_millis()).unwrap_or(u64::MAX);
    }
}
