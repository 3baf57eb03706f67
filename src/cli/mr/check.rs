//! mr run --check: runs a Python job on a sample, and prints the report of the runner's `check.py`.
//!
//! The check runs two local jobs that share a directory. The first job stores samples of the input there, so that each
//! format is read exactly as in a real run. The second job has a single task, which runs the user's functions.

mod sample;

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::pipes::{self, PrintedOutput};
use super::{local, problems, show};
use crate::cli::output::{print, unwritable};
use crate::cli::text::{Keep, counted, printable};
use crate::logic::mapreduce::coordinator::JobStatus;
use crate::logic::mapreduce::job::Job;
use crate::logic::mapreduce::python::Python;
use crate::mapreduce::local::LocalOptions;
use crate::node::exit::{self, Failure};

/// The environment variable with the directory that the two jobs share.
const DIRECTORY_VARIABLE: &str = "QUORATE_CHECK_DIRECTORY";
/// The environment variable with the current step: `sample` or `compare`.
const STEP_VARIABLE: &str = "QUORATE_CHECK_STEP";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Same,
    Different,
    /// The input is malformed, or the plain loop has failed.
    Failed,
    /// Nothing was compared, or the sample may explain a failure.
    Inconclusive,
}

#[derive(Debug, Deserialize)]
struct Report {
    result: Outcome,
    text: String,
    /// The usual causes of the difference.
    causes: Vec<String>,
    /// The size of the sample.
    records: u64,
    files: u64,
    inputs: Vec<InputReport>,
}

/// The size of the sample of one `--input`.
#[derive(Debug, Deserialize, Serialize)]
struct InputReport {
    input: String,
    records: u64,
}

impl Report {
    fn description(&self) -> String {
        let mut text = self.text.clone();
        if !self.causes.is_empty() {
            text += "\n\nUsual causes:";
            for cause in &self.causes {
                text += "\n  * ";
                text += cause;
            }
        }
        text += &format!(
            "\n\nThe check saw only a sample: {} from {}. It wrote no output.",
            counted(self.records, "record"),
            counted(self.files, "file")
        );
        for InputReport { input, records } in self.inputs.iter().filter(|_| self.inputs.len() > 1) {
            text += &format!("\n  {} of {input}", counted(*records, "record"));
        }
        text
    }
}

/// Checks a job whose mapper is the check. Its output directory is replaced by a temporary one.
pub(super) fn run(mut job: Job, options: &LocalOptions, json: bool) -> Result<u8, Failure> {
    let scratch = options.scratch.as_deref();
    let _stdin = pipes::copy_stdin(&mut job.inputs, scratch)?;
    for input in &mut job.inputs {
        *input = super::run::absolute(input)?;
    }
    let temporary = PrintedOutput::create(scratch)?;
    let directory = &temporary.path;
    job.output.directory.clone_from(directory);
    job.options.whole_files = true;
    let inputs = sample::choose(&job).map_err(|error| Failure::new(exit::REFUSED, error))?;

    std::fs::create_dir(directory).map_err(|error| unwritable(Path::new(directory), &error))?;
    let create = |name: &str, text: String| {
        let path = format!("{directory}/{name}");
        std::fs::write(&path, text).map_err(|error| unwritable(Path::new(&path), &error)).map(|()| path)
    };
    create("inputs.json", json!(inputs).to_string())?;
    let step = |name: &str, inputs: Vec<String>| -> Result<JobStatus, Failure> {
        let mut job = Job { inputs, exclude: Vec::new(), ..job.clone() };
        if name == "compare" {
            job.options.python = Some(Python::default());
            job.options.encoding = None;
        }
        job.output.directory = format!("{directory}/{name}");
        job.limits.split_bytes = Some(sample::TASK_BYTES);
        job.environment.push((DIRECTORY_VARIABLE.to_owned(), directory.clone()));
        job.environment.push((STEP_VARIABLE.to_owned(), name.to_owned()));
        Ok(local::run_locally(job, options, false, &mut |_| true)?.status)
    };
    let files: BTreeSet<&String> =
        inputs.iter().flat_map(|input| &input.files).map(|file| &file.path).collect();
    let mut warnings = Vec::new();
    if !files.is_empty() {
        match step("sample", files.into_iter().cloned().collect()) {
            Ok(sampled) => {
                problems::warn("damaged input files, read up to the damage", &sampled.damaged);
                problems::warn_of_commands(&sampled);
                warnings = show::warnings(&sampled);
            }
            Err(failure) if failure.code == exit::REFUSED => drop(create("error", failure.message)?),
            Err(failure) => return Err(failure),
        }
    }
    // A job without input would have no task.
    let compared = step("compare", vec![create("unread", "text".to_owned())?])?;
    problems::warn_of_commands(&compared);
    warnings.extend(show::warnings(&compared));

    let path = format!("{directory}/report.json");
    let unreadable = |error: String| Failure::internal(format!("cannot read the report in {path}: {error}"));
    let bytes = std::fs::read(&path).map_err(|error| unreadable(error.to_string()))?;
    let report: Report = serde_json::from_slice(&bytes).map_err(|error| unreadable(error.to_string()))?;
    let value = json!({
        "result": report.result, "text": report.text, "causes": report.causes, "warnings": warnings,
        "sample": {"records": report.records, "files": report.files}, "inputs": report.inputs,
    });
    print(json, printable(&report.description(), Keep::Lines), &value)?;
    Ok(match report.result {
        Outcome::Same => exit::OK,
        Outcome::Different | Outcome::Failed => exit::REFUSED,
        Outcome::Inconclusive => exit::INCONCLUSIVE,
    })
}
