//! `--overwrite`: a job writes a complete output beside the earlier one, and its client then copies it into place.
//!
//! ```text
//! out/_attempts/3f9c21d07b5e8a64-replacement     the marker of the job
//! out/_attempts/3f9c21d07b5e8a64/part-r-00000    its staged output, which workers write like any other
//! out/_attempts/3f9c21d07b5e8a64/_SUCCESS
//! ```
//!
//! The client's step is in `copying`.
//!
//! Completing open uploads over the earlier parts would save the copy. But if the store dropped some of these uploads,
//! neither output would be whole.
//!
//! Invariants:
//!
//! * The earlier output is not touched until the staged one has its `_SUCCESS`.
//! * A complete staged output is deleted only when a whole output exists that is at least as new: its copy, or the
//!   staged output of a later job. So the copying can be repeated at any time, by any process.
//! * A staged output without its marker replaces no complete output: its job was cancelled, or has been overtaken.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::copying::{COPIED, copied_job};
use super::records::{Entry, Session, Success, UNFINISHED, in_parallel, is_attempts, parts};
use super::{BucketOutput, open_uploads};
use crate::engine::output::{ATTEMPTS, is_part};
use crate::engine::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::job::{Job, SUCCESS};
use crate::logic::split::InputFile;

pub(super) const MARKER: &str = "replacement";
const RUN_AGAIN: &str = "wait for the job, or if it has ended, run the job again with --overwrite";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Marker {
    pub(super) has_input: bool,
    /// The jobs whose staged output was complete when this job began.
    pub(super) supersedes: Vec<u64>,
}

/// The replacement of an output in an object store by the output of one job.
#[derive(Clone, Debug)]
pub struct Replacement {
    /// The earlier output, with the ID of the new job.
    pub(super) target: BucketOutput,
}

impl BucketOutput {
    /// Returns the replacement for which this is the staged output, if any. It sends no request.
    pub fn replacement(&self) -> Option<Replacement> {
        let url = self.url.strip_suffix(&staging_directory(self.job))?.strip_suffix('/')?;
        Some(Replacement { target: Self { url: url.to_owned(), ..self.clone() } })
    }

    /// Returns the replacement that this job has yet to [`complete`](Replacement::complete), if any.
    pub fn pending_replacement(&self) -> Result<Option<Replacement>, TaskFailure> {
        let replacement = self.replacement().unwrap_or_else(|| Replacement { target: self.clone() });
        Ok(replacement.is_ready()?.then_some(replacement))
    }
}

impl Replacement {
    /// Returns the replacement that a job with `--overwrite` needs, or `None` if its output is empty or not in a store.
    pub fn prepare(job: &Job) -> Result<Option<Self>, TaskFailure> {
        let Some(target) = BucketOutput::of(job) else { return Ok(None) };
        let is_empty = target.open(&Control::default())?.entries()?.is_empty();
        Ok((!is_empty).then_some(Self { target }))
    }

    /// Returns the replacement that was interrupted at a URL.
    ///
    /// # Errors
    /// Fails also if there is no such replacement. The message then describes the state of the prefix.
    pub fn find(url: &str) -> Result<Self, TaskFailure> {
        let control = Control::default();
        let any = Self { target: BucketOutput::new(url, 0) };
        let session = any.target.open(&control)?;
        let url = &session.url;
        let jobs = jobs_in(&session)?;
        let mut markers = BTreeMap::new();
        let mut ready = BTreeSet::new();
        for job in &jobs {
            let marker: Option<Marker> = any.of_job(*job).target.open(&control)?.read(MARKER)?;
            markers.extend(marker.map(|marker| (*job, marker)));
            if any.of_job(*job).is_ready()? {
                ready.insert(*job);
            }
        }
        // Read `_SUCCESS` last: a replacement that finishes meanwhile writes it before removing its records.
        let success = session.success()?;
        // The user means the latest job. An earlier job is chosen only if that is the way to restore a complete output.
        let overtakes = |job: &u64| success != Success::Missing || ready.contains(job);
        let later = markers.iter().filter(|(job, _)| overtakes(job));
        let overtaken: BTreeSet<&u64> = later.flat_map(|(_, marker)| &marker.supersedes).collect();
        let latest: Vec<Self> =
            ready.iter().filter(|job| !overtaken.contains(job)).map(|job| any.of_job(*job)).collect();
        let is_unfinished = markers.keys().any(|job| !ready.contains(job) && success != Success::Of(*job));
        let text = match (&latest[..], success) {
            ([only], _) => return Ok(only.clone()),
            ([], Success::Missing) => match copied_job(&session)? {
                Some(job) => return Ok(any.of_job(job)),
                None => format!("{url} has no complete output, and no job has staged one; {RUN_AGAIN}"),
            },
            ([], _) if is_unfinished => {
                format!(
                    "{url} still has its earlier output, because the new job has not finished; {RUN_AGAIN}"
                )
            }
            // The output is in place, and only the job's cleanup remains.
            ([], Success::Of(job)) if jobs.contains(&job) => return Ok(any.of_job(job)),
            ([], _) => format!("no replacement is pending in {url}, which has a complete output"),
            _ => format!(
                "several jobs have a complete output for {url}: {}; remove those that you do not want",
                latest.iter().map(Self::staged_url).collect::<Vec<_>>().join(", ")
            ),
        };
        Err(TaskFailure::permanent(text))
    }

    /// Cancels a replacement, unless the copying has begun. The staged output is left for the next replacement to
    /// delete, because a client may be about to copy it.
    pub fn cancel(&self) -> Result<(), TaskFailure> {
        let control = Control::default();
        let session = self.target.open(&control)?;
        if session.success()? == Success::Missing { Ok(()) } else { session.delete(&session.record(MARKER)) }
    }

    /// Returns the URL of the output that is replaced.
    pub fn url(&self) -> &str {
        &self.target.url
    }

    /// Returns the URL to which the job writes.
    pub fn staged_url(&self) -> String {
        format!("{}/{}", self.target.url, staging_directory(self.target.job))
    }

    pub(super) fn staged(&self) -> BucketOutput {
        BucketOutput { url: self.staged_url(), ..self.target.clone() }
    }

    pub(super) fn of_job(&self, job: u64) -> Self {
        Self { target: BucketOutput { job, ..self.target.clone() } }
    }

    /// Refuses a job that would replace objects which one of its inputs includes by accident.
    pub(in crate::engine) fn check_input(
        &self,
        inputs: &[String],
        files: &[InputFile],
    ) -> Result<(), String> {
        let is_inside =
            |url: &str| url.strip_prefix(self.url()).is_some_and(|it| it.is_empty() || it.starts_with('/'));
        if files.iter().any(|file| is_inside(&file.path)) && !inputs.iter().any(|input| is_inside(input)) {
            return Err(format!(
                "an input contains the earlier output {}; choose an output outside of it",
                self.url()
            ));
        }
        Ok(())
    }

    /// Claims the staged output, and revokes the claims of all other jobs.
    pub(super) fn begin(&self, has_input: bool) -> Result<(), TaskFailure> {
        let control = Control::default();
        let session = self.target.open(&control)?;
        let entries = session.entries()?;
        session.check_is_prefix()?;
        check_is_output(&session, &entries)?;
        let has_parts = entries.iter().any(|(name, _)| is_part(name));
        let is_complete = entries.iter().any(|(name, _)| name == SUCCESS);
        if has_parts && !is_complete && jobs_in(&session)?.is_empty() && !session.is_marked_unfinished()? {
            let job =
                copied_job(&session)?.ok_or_else(|| not_an_output(&session, &format!("has no {SUCCESS}")))?;
            self.of_job(job).complete(false, &control)?;
        }
        let take_over = || {
            let mut marker = Marker { has_input, supersedes: Vec::new() };
            self.staged().open(&control)?.write_claim()?;
            session.write(MARKER, &marker)?;
            // A late process of an earlier job must not write `_SUCCESS` while this job copies.
            if session.exists(COPIED)? {
                session.delete(COPIED)?;
            }
            // If two jobs start at once, at least one sees the other here.
            for other in jobs_in(&session)?.into_iter().filter(|job| *job != session.job) {
                if self.of_job(other).revoke()? {
                    marker.supersedes.push(other);
                }
            }
            if marker.supersedes.is_empty() { Ok(()) } else { session.write(MARKER, &marker) }
        };
        take_over().inspect_err(|_: &TaskFailure| {
            // Report the first error.
            let _ = self.revoke();
        })
    }

    /// Stops the job from writing. Keeps its staged output and returns true if that is complete; otherwise removes it.
    pub(super) fn revoke(&self) -> Result<bool, TaskFailure> {
        let control = Control::default();
        // After this, the staged output cannot become complete any more.
        self.staged().open(&control)?.clean_up()?;
        let is_ready = self.is_ready()?;
        if !is_ready {
            self.remove()?;
        }
        Ok(is_ready)
    }

    fn is_ready(&self) -> Result<bool, TaskFailure> {
        let control = Control::default();
        Ok(self.staged().open(&control)?.exists(SUCCESS)?
            || open_uploads::is_accepted(&self.target.open(&control)?)?)
    }

    /// Removes all of the job's objects in `_attempts`. The marker is removed first, because a marker beside an
    /// incomplete staged output would mean that the job must run again.
    pub(super) fn remove(&self) -> Result<(), TaskFailure> {
        self.target.open(&Control::default())?.clean_up()?;
        let control = Control::default();
        let staged = self.staged().open(&control)?;
        staged.clean_up()?;
        let entries = staged.entries()?;
        if entries.iter().any(|(name, _)| name == SUCCESS) {
            staged.delete(SUCCESS)?;
        }
        in_parallel(&parts(&entries), |(name, _)| staged.delete(name))?;
        if entries.iter().any(|(name, _)| is_attempts(name)) { staged.delete(UNFINISHED) } else { Ok(()) }
    }
}

pub(super) fn staging_directory(job: u64) -> String {
    format!("{ATTEMPTS}/{job:016x}")
}

/// Returns the jobs that have records or a staged output.
fn jobs_in(session: &Session<'_>) -> Result<BTreeSet<u64>, TaskFailure> {
    let job = |(name, _): Entry| u64::from_str_radix(name.split_once(['-', '/'])?.0, 16).ok();
    Ok(session.folder.list(ATTEMPTS, session.control)?.into_iter().filter_map(job).collect())
}

pub(super) fn check_is_output(session: &Session<'_>, entries: &[Entry]) -> Result<(), TaskFailure> {
    match entries.iter().find(|(name, _)| name != SUCCESS && !is_attempts(name) && !is_part(name)) {
        Some((name, _)) => Err(not_an_output(session, &format!("contains {name:?}"))),
        None => Ok(()),
    }
}

fn not_an_output(session: &Session<'_>, problem: &str) -> TaskFailure {
    TaskFailure::permanent(format!(
        "--overwrite replaces only the output of a job, but {} {problem}; remove it or choose another output",
        session.url
    ))
}
