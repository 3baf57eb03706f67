//! Runs a job on this machine, and shows its progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::cli::progress::Progress;
use crate::cli::signals::Signals;
use crate::cli::text::size_text;
use crate::logic::mapreduce::coordinator::JobStatus;
use crate::logic::mapreduce::job::Job;
use crate::mapreduce::local::{JobFailure, JobReport, LocalOptions, run};
use crate::mapreduce::task::{raise_open_file_limit, return_freed_memory};
use crate::node::exit::{self, Failure};

/// The assumed shares of the map tasks and of the commit task in the total work, in thousandths.
const MAP_SHARE: u64 = 600;
const COMMIT_SHARE: u64 = 10;

/// Runs a job. It is cancelled when `goes_on` returns false.
pub(super) fn run_locally(
    job: Job,
    options: &LocalOptions,
    shows_progress: bool,
    goes_on: &mut dyn FnMut(&JobStatus) -> bool,
) -> Result<JobReport, Failure> {
    let cancel = cancel_on_signals()?;
    raise_open_file_limit();
    return_freed_memory();
    let progress = shows_progress.then(|| Progress::bar("mapreduce", 1000));
    let started = Instant::now();
    let report = run(job, options, &cancel, |status| {
        let (done, text) = progress_summary(status, started.elapsed());
        if let Some(progress) = &progress {
            progress.set(done, text);
        }
        if !goes_on(status) {
            cancel.store(true, Ordering::Relaxed);
        }
    });
    report.map_err(failure)
}

fn failure(failure: JobFailure) -> Failure {
    let code = match failure {
        JobFailure::Refused(_) | JobFailure::Failed { .. } => exit::REFUSED,
        JobFailure::Machine(_) => exit::UNAVAILABLE,
        JobFailure::Cancelled => exit::INTERRUPTED,
    };
    Failure::new(code, failure.to_string())
}

/// Returns a flag that is set by SIGINT, SIGTERM or SIGHUP. A second signal ends the process immediately.
pub(super) fn cancel_on_signals() -> Result<Arc<AtomicBool>, Failure> {
    let failed = |error| Failure::internal(format!("cannot listen to signals: {error}"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let mut signals = runtime.block_on(async { Signals::listen() })?;
    let cancel = Arc::new(AtomicBool::new(false));
    let flag = cancel.clone();
    std::thread::spawn(move || {
        runtime.block_on(async {
            loop {
                signals.any().await;
                if flag.swap(true, Ordering::Relaxed) {
                    std::process::exit(i32::from(exit::INTERRUPTED));
                }
            }
        });
    });
    Ok(cancel)
}

/// Returns the progress in thousandths, and a description.
pub(super) fn progress_summary(status: &JobStatus, elapsed: Duration) -> (u64, String) {
    let [map, reduce, commit] =
        [status.map, status.reduce, status.commit].map(|phase| u64::from(phase.permille));
    let map_share = if status.reduce.tasks == 0 { 1000 } else { MAP_SHARE };
    let mut done = (map * map_share + reduce * (1000 - map_share)) / 1000;
    let seconds = elapsed.as_secs_f64();
    let read = status.input_bytes as f64 * map as f64 / 1000.0;
    let mut text = format!("map {}%", map / 10);
    if status.reduce.tasks > 0 {
        text += &format!("  reduce {}%", reduce / 10);
    }
    if status.commit.tasks > 0 {
        text += &format!("  commit {}%", commit / 10);
        done = (done * (1000 - COMMIT_SHARE) + commit * COMMIT_SHARE) / 1000;
    }
    if seconds > 0.5 && map < 1000 {
        text += &format!("  {}/s", size_text((read / seconds) as u64));
    }
    if seconds > 2.0 && done > 50 {
        let remaining = seconds * (1000 - done) as f64 / done as f64;
        text += &format!("  about {remaining:.0} s left");
    }
    if status.failures() > 0 {
        text += &format!("  {} failed attempts", status.failures());
    }
    (done, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::mapreduce::coordinator::PhaseProgress;

    #[test]
    fn a_job_that_commits_its_output_is_not_complete() {
        let done = PhaseProgress { tasks: 1, done: 1, permille: 1000, ..PhaseProgress::default() };
        let commit = PhaseProgress { tasks: 1, ..PhaseProgress::default() };
        let summary = |commit| {
            let status = JobStatus { map: done, reduce: done, commit, ..JobStatus::default() };
            progress_summary(&status, Duration::ZERO)
        };
        assert_eq!(summary(commit), (990, "map 100%  reduce 100%  commit 0%".to_owned()));
        assert_eq!(summary(done).0, 1000);
    }
}
