//! mr cat: prints the lines of inputs.

use std::ops::Range;

use super::pipes;
use super::reading::ReadingArgs;
use crate::cli::output::Output;
use crate::mapreduce::cat::cat_with;
use crate::node::exit::{self, Failure};

/// Print the lines of files, directories, patterns or objects, decompressed.
///
/// Prints what the mapper of a job would read. With --bytes, prints only the lines that begin in a byte range, such as
/// the split of a map task.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate mr cat 'logs/*.gz' | head
  quorate mr cat s3://bucket/logs/today.txt --bytes 1048576-2097152")]
pub(super) struct Args {
    /// File, directory, quoted pattern, object (s3://bucket/key), or - for standard input
    #[arg(required = true, value_name = "INPUT")]
    inputs: Vec<String>,
    /// Print only lines that begin at or after byte FROM and before byte TO of the decompressed file
    #[arg(long, value_name = "FROM-TO", value_parser = parse_range)]
    bytes: Option<Range<u64>>,
    #[command(flatten)]
    reading: ReadingArgs,
}

impl Args {
    pub(super) fn run(mut self) -> Result<u8, Failure> {
        let _stdin = pipes::copy_stdin(&mut self.inputs, None)?;
        let mut out = Output::new(false);
        let to_error = |text| Failure::new(exit::REFUSED, text);
        let written = cat_with(&self.inputs, self.bytes, self.reading.options(), to_error, |line| {
            out.raw(line)?;
            out.raw(b"\n")
        });
        // Print the lines that were read before an error.
        out.flush().and(written)?;
        Ok(exit::OK)
    }
}

fn parse_range(text: &str) -> Result<Range<u64>, Failure> {
    let range = text.split_once('-').and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    range.ok_or_else(|| Failure::usage(format!("{text:?} is not a range FROM-TO, such as 0-1000")))
}
