//! verify: checks whether a recorded history is linearizable.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::entries::Entries;
use super::input;
use super::output;
use super::progress::Progress;
use super::text::{Keep, counted, escape};
use crate::logic::kv::quoted;
use crate::logic::verify::{DEFAULT_BUDGET, History, Operation, Report, Violation};
use crate::node::exit::{self, Failure};
use crate::node::text_input::TextError;

/// The number of invalid lines after which reading stops.
const MAX_PROBLEMS: usize = 20;
/// The number of operations between two updates of the progress line.
const STEP: u64 = 10_000;

/// Check whether a recorded history is linearizable.
///
/// A history can come from any key/value store. It has one operation per line, as JSON.
///
/// The exit code is 0 if the history is linearizable, 1 if it is not or the budget was too small to decide, and 2 if
/// the file is not a valid history.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "A line has the client, the start and end of the call, the command and the answer; see docs/verify.md:

  {\"client\":1,\"call\":10,\"return\":25,\"command\":{\"do\":{\"put\":{\"key\":\"k\",\"value\":\"v\"}}},
   \"answer\":{\"ok\":{\"result\":{\"version\":1}}}}
  {\"client\":2,\"call\":12,\"command\":{\"do\":{\"delete\":{\"key\":\"k\"}}},\"answer\":\"unknown\"}

Examples:
  quorate verify history.jsonl
  quorate verify history.jsonl --json
  quorate verify history.jsonl --shards 16
  quorate verify - < history.jsonl"
)]
pub(super) struct Args {
    /// File with the history; `-` for standard input
    file: PathBuf,
    /// Maximum number of search steps per key
    #[arg(
        long,
        value_name = "STEPS",
        default_value_t = DEFAULT_BUDGET,
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    budget: u64,
    /// Number of shards of the cluster, so that the revisions of all keys of a shard are compared [default: unknown]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16384))]
    shards: Option<u32>,
    /// Print results and errors as JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let report = check(self.read()?, self.budget);
        output::print(self.json, text(&report, self.budget), &value(&report))?;
        Ok(if report.is_linearizable() { exit::OK } else { exit::REFUSED })
    }

    /// Reads the whole history.
    fn read(&self) -> Result<History, Failure> {
        let (name, input) = input::open(Some(&self.file))?;
        let _waiting = Progress::waiting(format!("reading {name}"));
        let mut history = self.shards.map_or_else(History::default, History::with_shards);
        let mut problems = Vec::new();
        let describe = |error| match error {
            TextError::Io(error) => input::unreadable(&name, &error).message,
            error => format!("{name}, {error}"),
        };
        for entry in Entries::new(input).map_err(|error| Failure::usage(describe(error)))? {
            let added = entry.and_then(|(number, text)| add(&mut history, number, &text));
            problems.extend(added.err().map(describe));
            if problems.len() == MAX_PROBLEMS {
                problems.push("stopped after this line; there may be more invalid lines".into());
                break;
            }
        }
        if problems.is_empty() { Ok(history) } else { Err(Failure::usage(problems.join("\n"))) }
    }
}

fn add(history: &mut History, number: usize, text: &str) -> Result<(), TextError> {
    let invalid = |cause| TextError::Line { number, cause };
    let operation = serde_json::from_str::<Operation>(text).map_err(|error| invalid(error.to_string()))?;
    history.add(number as u64, operation).map_err(invalid)
}

fn check(history: History, budget: u64) -> Report {
    let progress = Progress::bar("checking", history.len() as u64);
    let mut report = Report::default();
    let mut done = 0;
    let mut shown = 0;
    for part in history.into_parts() {
        done += part.len() as u64;
        part.check(budget, &mut report);
        if done - shown >= STEP {
            shown = done;
            progress.set(done, format!("{done} operations, {} violations", report.violations.len()));
        }
    }
    report
}

fn keys_text(keys: &[bytes::Bytes]) -> String {
    const MOST: usize = 8;
    let mut shown: Vec<String> = keys.iter().take(MOST).map(|key| quoted(key)).collect();
    if keys.len() > MOST {
        shown.push(format!("and {} more", keys.len() - MOST));
    }
    shown.join(", ")
}

fn text(report: &Report, budget: u64) -> String {
    let mut lines = Vec::new();
    for Violation { keys, why, .. } in &report.violations {
        lines.push(format!("key {}: {why}", keys_text(keys)));
    }
    for keys in &report.undecided {
        let keys = keys_text(keys);
        lines.push(format!("key {keys}: undecided after {budget} steps; try a larger --budget"));
    }
    let summary = if report.is_linearizable() {
        "linearizable".to_owned()
    } else {
        format!(
            "NOT shown to be linearizable ({}, {} undecided)",
            counted(report.violations.len() as u64, "violation"),
            report.undecided.len()
        )
    };
    let operations = report.operations as u64;
    let keys = report.keys as u64;
    lines.push(format!("{summary}: {} on {}", counted(operations, "operation"), counted(keys, "key")));
    lines.join("\n")
}

fn value(report: &Report) -> Value {
    let keys = |keys: &[bytes::Bytes]| keys.iter().map(|key| escape(key, Keep::Nothing)).collect::<Vec<_>>();
    let violations = report.violations.iter().map(|violation| {
        json!({"keys": keys(&violation.keys), "operations": violation.operations, "why": violation.why})
    });
    json!({
        "linearizable": report.is_linearizable(),
        "operations": report.operations,
        "keys": report.keys,
        "violations": violations.collect::<Vec<_>>(),
        "undecided": report.undecided.iter().map(|part| keys(part)).collect::<Vec<_>>(),
    })
}
