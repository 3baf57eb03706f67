//! Jobs in Python: their options, and what their commands need. The engine has the runner that calls their functions.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use serde::Serialize;
use serde_json::json;

use super::functions::{Task, command, quote};
use crate::cli::output::warn;
use crate::logic::mapreduce::job::Job;
use crate::logic::mapreduce::order::KeyOrder;
use crate::logic::mapreduce::partition::Partitioning;
use crate::logic::mapreduce::python::{self, Python, TableRules};
use crate::mapreduce::input::names;
use crate::mapreduce::python::{CHECK, RUNNER, START, add_neighbours, maps_files};
use crate::node::exit::Failure;

pub(super) const HEADING: &str = "Only for Python files";

const HASH_SEED: &str = "PYTHONHASHSEED";
/// The time for which a task may wait in a debugger: a year.
const INLINE_TIMEOUT_MS: u64 = 365 * 24 * 3600 * 1000;
/// Above the descriptors that a shell uses.
const FIRST_TERMINAL_DESCRIPTOR: i32 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Format {
    Lines,
    Csv,
    Jsonl,
    File,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
enum OutputFormat {
    Text,
    Csv,
    Jsonl,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Quoting {
    Strict,
    Lenient,
    None,
}

// Not a doc comment, which would replace the description of the command.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(super) struct PythonArgs {
    /// What map gets: each line, each row of CSV as a dict, or the value of each line of JSON. With file, map_file gets
    /// each whole file [default: lines, or file if the job has only map_file]
    #[arg(long, help_heading = HEADING)]
    format: Option<Format>,
    /// Separator of CSV input: a character, or an escape such as \t or \x01 [default: found in each file]
    #[arg(long, value_name = "C", value_parser = parse_delimiter, help_heading = HEADING)]
    delimiter: Option<char>,
    /// Line of CSV input with the names of the columns; with 0, map gets each row as a list [default: found in each
    /// file]
    #[arg(long, value_name = "N", help_heading = HEADING)]
    header_line: Option<u16>,
    /// Quotes in CSV input: with strict, a field ends at its closing quote; with lenient, text may follow; with none,
    /// quotes are ordinary characters [default: strict, or none for a file with tabs and stray quotes]
    #[arg(long, value_name = "RULE", help_heading = HEADING)]
    quoting: Option<Quoting>,
    /// Give map also the rows of CSV input whose fields are all blank
    #[arg(long, help_heading = HEADING)]
    keep_blank_rows: bool,
    /// Give map also the rows of CSV input that are longer than the header, or may be notes, totals or further headers
    #[arg(long, help_heading = HEADING)]
    all_rows: bool,
    /// Divide CSV files among the tasks even if they are small, or if there are enough files for all slots
    #[arg(long, conflicts_with = "whole_files", help_heading = HEADING)]
    split_csv: bool,
    /// Maximum number of records in a call of map_batch [default: 1000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), help_heading = HEADING)]
    batch_size: Option<u32>,
    /// Skip and name up to N lines of JSON or rows of CSV that cannot be parsed, in the whole job [default: 0]
    #[arg(long, value_name = "N", overrides_with = "skip_bad_records", help_heading = HEADING)]
    skip_bad_records: Option<u64>,
    /// Format of the output [default: text, with tabs between the fields]
    #[arg(long, value_name = "FORMAT", help_heading = HEADING)]
    output_format: Option<OutputFormat>,
    /// In CSV output, do not put ' before text that a spreadsheet would run as a formula
    #[arg(long, help_heading = HEADING)]
    keep_formulas: bool,
    /// Python interpreter, such as .venv/bin/python; each worker must have it [default: python3]
    #[arg(long, value_name = "PROGRAM", help_heading = HEADING)]
    python: Option<String>,
    /// Run all functions in one process with this terminal, for print and breakpoint(). All pairs must fit into memory
    #[arg(long, conflicts_with = "on_cluster", help_heading = HEADING)]
    pub(super) inline: bool,
    /// Write no output, but run the job on a sample of each input, as a plain loop and as several tasks, and show the
    /// first difference. The exit code is 5 if the check is inconclusive
    #[arg(long, conflicts_with_all = ["on_cluster", "inline"], help_heading = HEADING)]
    pub(super) check: bool,
}

/// Parses a character, or its escape as Python's `repr` prints it, because error messages suggest that form.
fn parse_delimiter(text: &str) -> Result<char, Failure> {
    let parsed = match text.as_bytes() {
        b"\\t" => Some('\t'),
        b"\\\\" => Some('\\'),
        [b'\\', b'x' | b'u' | b'U', ..] => u32::from_str_radix(&text[2..], 16).ok().and_then(char::from_u32),
        _ => text.parse().ok(),
    };
    parsed.filter(|it| !"\"\r\n".contains(*it)).ok_or_else(|| {
        Failure::usage(format!(
            "{text:?} is not a single character that can separate fields; write a tab as \\t, and other control \
             characters like \\x01"
        ))
    })
}

impl PythonArgs {
    /// Rejects these options for another kind of job.
    pub(super) fn reject(&self) -> Result<(), Failure> {
        if *self == (Self { skip_bad_records: self.skip_bad_records, ..Self::default() }) {
            self.max_bad_records(Format::Lines);
            return Ok(());
        }
        Err(Failure::usage(
            "--format, --delimiter, --header-line, --quoting, --keep-blank-rows, --all-rows, --split-csv, \
             --batch-size, --output-format, --keep-formulas, --python, --inline and --check are only for Python \
             files; leave them out",
        ))
    }

    /// Returns the number of bad records that a job may skip. Formats other than CSV and JSON Lines only get a warning,
    /// because earlier releases accepted the option for all jobs.
    fn max_bad_records(&self, format: Format) -> Option<u64> {
        let limit = self.skip_bad_records.filter(|limit| *limit > 0)?;
        if matches!(format, Format::Csv | Format::Jsonl) {
            return Some(limit);
        }
        warn(
            "--skip-bad-records no longer has an effect, except for a Python file with --format csv or jsonl; let the \
             mapper leave such records out",
        );
        None
    }

    /// Gives a job, which has all its other options, the commands for the file `path` with this `name`. Returns the
    /// descriptors that must stay open while it runs.
    pub(super) fn apply(&self, path: &Path, name: &str, job: &mut Job) -> Result<Vec<OwnedFd>, Failure> {
        let format = self.format.unwrap_or(if maps_files(path) { Format::File } else { Format::Lines });
        let options = job.options.clone();
        let reads_files = matches!(format, Format::Csv | Format::File);
        let mistakes = [
            (format != Format::Csv && self.delimiter.is_some(), "--delimiter needs --format csv"),
            (format != Format::Csv && self.header_line.is_some(), "--header-line needs --format csv"),
            (format != Format::Csv && self.quoting.is_some(), "--quoting needs --format csv"),
            (format != Format::Csv && self.keep_blank_rows, "--keep-blank-rows needs --format csv"),
            (format != Format::Csv && self.all_rows, "--all-rows needs --format csv"),
            (format != Format::Csv && self.split_csv, "--split-csv needs --format csv"),
            (
                format == Format::Csv && job.limits.lines_per_task.is_some(),
                "CSV is divided by size; use --split instead of --lines-per-task",
            ),
            (
                self.keep_formulas && self.output_format != Some(OutputFormat::Csv),
                "--keep-formulas needs --output-format csv",
            ),
            (format == Format::Jsonl && options.header, "JSON lines have no header; leave out --header"),
            (
                format == Format::File && options.encoding.is_some(),
                "map_file gets bytes; leave out --encoding",
            ),
            (
                reads_files && job.limits.lines_per_task.is_some(),
                "this job reads whole files; leave out --lines-per-task",
            ),
            (reads_files && job.allow_damaged, "this job reads whole files; leave out --allow-damaged"),
        ];
        if let Some((_, text)) = mistakes.into_iter().find(|(is_made, _)| *is_made) {
            return Err(Failure::usage(text));
        }
        let max_bad_records = self.max_bad_records(format);
        let table = (format == Format::Csv).then(|| self.table_rules());
        job.options.python = Some(Python { table, named_inputs: take_names(&mut job.inputs)? });
        job.options.whole_bytes = format == Format::File;
        job.options.whole_files |= format == Format::File || self.inline;
        job.options.lines_are_records = matches!(self.format, Some(Format::Lines | Format::Jsonl));
        job.options.max_bad_records = max_bad_records;
        let named_files = job.files.len();
        add_neighbours(path, &mut job.files);
        let neighbours: Vec<_> =
            job.files[named_files..].iter().filter_map(|file| file.rsplit('/').next()).collect();
        job.environment.extend(RUNNER.map(|(variable, text)| (variable.to_owned(), text.to_owned())));
        // Otherwise `hash` and the order of a set would differ between tasks.
        if !job.environment.iter().any(|(variable, _)| variable == HASH_SEED) {
            let seed = std::env::var(HASH_SEED).ok().and_then(|seed| seed.parse::<u32>().ok());
            job.environment.push((HASH_SEED.to_owned(), seed.unwrap_or(0).to_string()));
        }

        let terminal = if self.inline { share_terminal()? } else { Vec::new() };
        let descriptors: Vec<_> = terminal.iter().map(AsRawFd::as_raw_fd).collect();
        let settings = json!({
            "format": format, "batch_size": self.batch_size, "skip_bad_records": max_bad_records,
            "output_format": self.output_format, "keep_formulas": self.keep_formulas, "reverse": job.order.reverse,
            "whole_files": options.whole_files, "neighbours": neighbours,
            "reducers": job.reducers, "header": options.header,
            "job_path": path.to_string_lossy(), "caller": std::env::current_dir().unwrap_or_default().to_string_lossy(),
            "terminal": self.inline.then(|| json!({"descriptors": descriptors, "parent": std::process::id()})),
        });
        let interpreter = quote(&self.interpreter()?);
        let arguments = format!("{} {}", quote(name), quote(&settings.to_string()));
        let run = |role: &str| command(&format!("{interpreter} -B -c '{START}' {role} {arguments}"));
        if self.check {
            job.environment.extend(CHECK.map(|(variable, text)| (variable.to_owned(), text.to_owned())));
            job.mapper = run("check");
        } else if job.reducers == Some(0) {
            job.mapper = run(Task::MapOnly.name());
        } else if self.inline {
            job.mapper = run("all");
        } else {
            job.mapper = run(Task::Map.name());
            job.reducer = run(Task::Reduce.name());
        }
        if self.inline || self.check {
            make_one_task(job);
        }
        Ok(terminal)
    }

    fn table_rules(&self) -> TableRules {
        TableRules {
            delimiter: self.delimiter,
            header_line: self.header_line.map(u64::from),
            quoting: self.quoting.map(|quoting| match quoting {
                Quoting::Strict => python::Quoting::Strict,
                Quoting::Lenient => python::Quoting::Lenient,
                Quoting::None => python::Quoting::None,
            }),
            keeps_blank_rows: self.keep_blank_rows,
            keeps_all_rows: self.all_rows,
            divides_all: self.split_csv,
            ..TableRules::default()
        }
    }

    fn interpreter(&self) -> Result<String, Failure> {
        match &self.python {
            // Tasks run in other directories. Following links would leave a virtual environment.
            Some(path) if path.contains('/') => super::run::absolute(path),
            name => Ok(name.as_deref().unwrap_or("python3").to_owned()),
        }
    }
}

/// Removes the names from the inputs `NAME=PATH`, and returns them with their absolute paths.
fn take_names(inputs: &mut [String]) -> Result<Vec<(String, String)>, Failure> {
    let mut named = Vec::new();
    for input in inputs {
        let Some((name, path)) = names::split(input) else { continue };
        if super::pipes::is_stdin(path) {
            return Err(Failure::usage("standard input cannot have a name; save it in a file"));
        }
        named.push((name.to_owned(), super::run::absolute(path)?));
        *input = path.to_owned();
    }
    Ok(named)
}

/// Lets one attempt of one mapper do the whole job.
fn make_one_task(job: &mut Job) {
    job.reducers = Some(0);
    job.order = KeyOrder::default();
    job.partitioning = Partitioning::Hash;
    job.limits.split_bytes = Some(u64::MAX);
    job.limits.lines_per_task = None;
    job.limits.attempts = 1;
    job.limits.task_timeout_ms = INLINE_TIMEOUT_MS;
}

/// Returns the standard streams for the functions, as descriptors that commands inherit. What the functions print goes
/// to standard error, because standard output may have the result.
fn share_terminal() -> Result<Vec<OwnedFd>, Failure> {
    let inheritable = |stream| {
        let copy = rustix::io::fcntl_dupfd_cloexec(stream, FIRST_TERMINAL_DESCRIPTOR)?;
        rustix::io::fcntl_setfd(&copy, rustix::io::FdFlags::empty()).map(|()| copy)
    };
    let stdin = std::io::stdin();
    let stderr = std::io::stderr();
    let copies: Result<_, _> =
        [stdin.as_fd(), stderr.as_fd(), stderr.as_fd()].into_iter().map(inheritable).collect();
    copies.map_err(|error| Failure::unavailable(format!("cannot give the terminal to the job: {error}")))
}
