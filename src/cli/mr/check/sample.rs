//! Chooses the files that `--check` samples, and how much of each. The runner's `sample.py` reads them.
//!
//! Each input gets an equal share, so that a large one cannot crowd out the other side of a join.

use serde::Serialize;

use crate::logic::mapreduce::job::{Job, Plan};
use crate::logic::mapreduce::split::{Compression, FileRange, Split};
use crate::mapreduce::function::Functions;
use crate::mapreduce::plan::plan;
use crate::mapreduce::task::Control;

const MAX_RECORDS: u64 = 30_000;
const MAX_RECORDS_OF_FILE: u64 = 10_000;
const MAX_BYTES: u64 = 32 << 20;
const MAX_FILES_OF_INPUT: usize = 1000;
/// The split size of the sampling job. A file of at least this size is the last file of its task, so the task can stop
/// partway through it.
pub(super) const TASK_BYTES: u64 = 1 << 20;
/// The factor by which a compressed file is assumed to expand.
const COMPRESSION_RATIO: u64 = 4;

/// The sample of one `--input`.
#[derive(Debug, Serialize)]
pub(super) struct InputSample {
    name: String,
    has_all_files: bool,
    pub(super) files: Vec<FileSample>,
}

/// A file, and the limits for its records.
#[derive(Debug, Serialize)]
pub(super) struct FileSample {
    pub(super) path: String,
    records: u64,
    bytes: u64,
    ends_task: bool,
}

/// Returns the sample of each input.
pub(super) fn choose(job: &Job) -> Result<Vec<InputSample>, String> {
    let reads_files = job.options.whole_bytes;
    let all = find(job.clone())?;
    let shares = job.inputs.len() as u64;
    let of_inputs = if shares == 1 { vec![all] } else { by_input(job, all.len())? };
    let sample = |(name, files): (&String, Vec<FileRange>)| {
        let chosen = spread(&files, MAX_BYTES / shares, reads_files);
        let parts = shares * chosen.len() as u64;
        let limits = |file: &&FileRange| FileSample {
            path: file.file.clone(),
            records: MAX_RECORDS.div_ceil(parts).min(MAX_RECORDS_OF_FILE),
            bytes: MAX_BYTES.div_ceil(parts),
            ends_task: file.length >= TASK_BYTES,
        };
        let has_all_files = chosen.len() == files.len();
        InputSample { name: name.clone(), has_all_files, files: chosen.iter().map(limits).collect() }
    };
    Ok(job.inputs.iter().zip(of_inputs).map(sample).collect())
}

/// Returns the files that a job reads.
fn find(mut job: Job) -> Result<Vec<FileRange>, String> {
    // The job that reads the samples reports a table that is malformed.
    job.options.python = None;
    let Plan { splits, .. } = plan(String::new(), job, 1, &Functions::builtin(), &Control::default())?;
    let files: Result<_, _> = splits.iter().flat_map(Split::ranges).collect();
    files.map_err(|error| error.to_string())
}

/// Returns the files of each input of a job that has `total` files.
fn by_input(job: &Job, total: usize) -> Result<Vec<Vec<FileRange>>, String> {
    let mut first_error = None;
    let mut of_inputs = Vec::new();
    for input in &job.inputs {
        match find(Job { inputs: vec![input.clone()], ..job.clone() }) {
            Ok(files) => of_inputs.push(files),
            Err(error) => {
                first_error.get_or_insert(error);
                of_inputs.push(Vec::new());
            }
        }
    }
    // An input whose files are all excluded fails when planned alone, but not as part of the job. So report
    // an error only if files are missing from the total.
    match first_error {
        Some(error) if of_inputs.iter().map(Vec::len).sum::<usize>() < total => Err(error),
        _ => Ok(of_inputs),
    }
}

/// Returns as many files as fit into `max_bytes`, evenly spaced from the first to the last, and at least one.
fn spread(files: &[FileRange], max_bytes: u64, reads_files: bool) -> Vec<&FileRange> {
    let cost = |file: &&FileRange| match file.compression {
        _ if !reads_files => file.length.min(TASK_BYTES),
        Compression::Plain => file.length,
        _ => file.length.saturating_mul(COMPRESSION_RATIO),
    };
    let pick = |count: usize| -> Vec<&FileRange> {
        (0..count).map(|at| &files[at * (files.len() - 1) / (count - 1).max(1)]).collect()
    };
    let fits = |chosen: &Vec<&FileRange>| {
        chosen.len() == 1 || chosen.iter().map(cost).fold(0, u64::saturating_add) <= max_bytes
    };
    (1..=files.len().min(MAX_FILES_OF_INPUT)).rev().map(pick).find(fits).unwrap_or_default()
}
