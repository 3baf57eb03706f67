//! `--overwrite`: a job writes a complete output beside the earlier one, and its client then copies it into place.
//!
//! ```text
//! out/_attempts/3f9c21d07b5e8a64-replacement     the marker of the job
//! out/_attempts/3f9c21d07b5e8a64/part-r-00000    its staged output, which workers write like any other
//! out/_attempts/3f9c21d07b5e8a64/_SUCCESS
//! ```
//!
//! Completing open uploads over the earlier parts would save the copy. But if the store dropped some of these uploads,
//! neither output would be whole.
//!
//! Invariants:
//!
//! * The earlier output is not touched until the staged one has its `_SUCCESS`.
//! * A complete staged output is deleted only when a whole output exists that is at least as new: its copy, or the
//!   staged output of a later job. So the copying can be repeated at any time, by any process.
//! * `_SUCCESS` is deleted before the first copy, and is the last object to be copied.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Cursor, Read};

use serde::{Deserialize, Serialize};

use super::records::{Entry, Session, UNFINISHED, in_parallel, is_attempts, parts};
use super::{BucketOutput, compat};
use crate::engine::decompress;
use crate::engine::output::{ATTEMPTS, is_part};
use crate::engine::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::job::{Job, SUCCESS};
use crate::logic::split::{Format, InputFile};

const MARKER: &str = "replacement";
/// No codec makes a larger file of no data.
const MAX_EMPTY_BYTES: u64 = 64;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Marker {
    has_input: bool,
    /// The jobs whose staged output was complete when this job began.
    supersedes: Vec<u64>,
}

/// The replacement of an output in an object store by the output of one job.
#[derive(Clone, Debug)]
pub struct Replacement {
    /// The earlier output, with the ID of the new job.
    target: BucketOutput,
}

/// A new output that is in place.
#[derive(Debug)]
pub struct Replaced {
    /// The URLs of its parts.
    pub parts: Vec<String>,
    /// Why its staged copy remains.
    pub cleanup_failure: Option<TaskFailure>,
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

    /// Returns the replacement that is ready at a URL, or `None` if its output is complete and no job is unfinished.
    pub fn find(url: &str) -> Result<Option<Self>, TaskFailure> {
        let control = Control::default();
        let any = Self { target: BucketOutput::new(url, 0) };
        let session = any.target.open(&control)?;
        let url = &session.url;
        let mut ready = BTreeMap::new();
        let mut superseded = BTreeSet::new();
        let mut is_unfinished = false;
        let jobs = jobs_in(&session)?;
        for job in &jobs {
            let replacement = any.of_job(*job);
            let marker: Option<Marker> = replacement.target.open(&control)?.read(MARKER)?;
            is_unfinished |= marker.is_some();
            if replacement.is_ready()? {
                superseded.extend(marker.unwrap_or_default().supersedes);
                ready.insert(*job, replacement);
            }
        }
        ready.retain(|job, _| !superseded.contains(job));
        if ready.len() > 1 {
            let staged: Vec<String> = ready.values().map(Self::staged_url).collect();
            return Err(TaskFailure::permanent(format!(
                "several jobs have a complete output for {url}: {}; remove those that you do not want",
                staged.join(", ")
            )));
        }
        if let Some((_, replacement)) = ready.pop_first() {
            return Ok(Some(replacement));
        }
        let state = match (session.exists(SUCCESS)?, is_unfinished) {
            (true, false) => {
                // A command was interrupted while it deleted its staged output.
                return jobs.iter().try_for_each(|job| any.of_job(*job).remove_staged()).map(|()| None);
            }
            (true, true) => "still has its earlier output, because the new job has not finished",
            (false, _) => "has no complete output, and no job has staged one",
        };
        Err(TaskFailure::permanent(format!(
            "{url} {state}; wait for the job, or if it has ended, run the job again with --overwrite"
        )))
    }

    /// Returns the URL of the output that is replaced.
    pub fn url(&self) -> &str {
        &self.target.url
    }

    /// Returns the URL to which the job writes.
    pub fn staged_url(&self) -> String {
        format!("{}/{}", self.target.url, staging_directory(self.target.job))
    }

    pub(super) fn target(&self) -> &BucketOutput {
        &self.target
    }

    fn staged(&self) -> BucketOutput {
        BucketOutput { url: self.staged_url(), ..self.target.clone() }
    }

    fn of_job(&self, job: u64) -> Self {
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
            return Err(not_an_output(&session, &format!("has no {SUCCESS}")));
        }
        let take_over = || {
            let mut marker = Marker { has_input, supersedes: Vec::new() };
            self.staged().open(&control)?.write_claim()?;
            session.write(MARKER, &marker)?;
            // Of two jobs that start at once, at least one sees the other now.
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

    /// Ends the writing of the job, and removes its objects. Returns true if it keeps them, because they are complete.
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
            || compat::is_accepted(&self.target.open(&control)?)?)
    }

    /// Removes all that the job has in `_attempts`. The marker goes first, because a marker beside an incomplete staged
    /// output says that the job must run again.
    fn remove(&self) -> Result<(), TaskFailure> {
        self.target.open(&Control::default())?.clean_up()?;
        self.remove_staged()
    }

    fn remove_staged(&self) -> Result<(), TaskFailure> {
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

    /// Replaces the earlier output. After a failure or a crash, any process can call it again. `control` counts the
    /// copied bytes. `has_input`: the caller knows that the job had input, which a job of 0.7.0 has not recorded.
    pub fn complete(&self, has_input: bool, control: &Control) -> Result<Replaced, TaskFailure> {
        let session = self.target.open(control)?;
        let earlier = session.entries()?;
        // The user may have put objects there while the job ran.
        check_is_output(&session, &earlier).map_err(|failure| {
            TaskFailure::permanent(format!("{failure}; the new output is in {}", self.staged_url()))
        })?;
        let names = if compat::is_accepted(&session)? {
            compat::replace(&session, &earlier, has_input)?
        } else {
            self.copy_into_place(&session, &earlier)?
        };
        Ok(Replaced {
            parts: names.iter().map(|name| format!("{}/{name}", self.url())).collect(),
            cleanup_failure: session.delete(UNFINISHED).and_then(|()| self.remove()).err(),
        })
    }

    fn copy_into_place(&self, session: &Session<'_>, earlier: &[Entry]) -> Result<Vec<String>, TaskFailure> {
        let control = session.control;
        let staged = self.staged().open(control)?;
        let check_is_staged = || if staged.exists(SUCCESS)? { Ok(()) } else { Err(self.taken_over()) };
        let marker: Option<Marker> = session.read(MARKER)?;
        // `_SUCCESS` is the last object to appear and the first to go, so a listing between these checks is whole.
        check_is_staged()?;
        let new = parts(&staged.entries()?);
        check_is_staged()?;
        let marker = match marker {
            Some(marker) => marker,
            // Readers need the marker to refuse the mixture.
            None => session.write(MARKER, &Marker::default()).map(|()| Marker::default())?,
        };
        if !marker.has_input && are_empty(&staged, &new)? && !are_empty(session, &parts(earlier))? {
            self.remove()?;
            return Err(TaskFailure::permanent(format!(
                "the input is empty, so {} was kept; check --input, or remove the output",
                self.url()
            )));
        }
        marker.supersedes.iter().try_for_each(|job| self.of_job(*job).remove())?;

        let copy = |name: &str, size: u64| {
            let source = format!("{}/{name}", staging_directory(session.job));
            if !session.folder.copy(&source, name, size, control)? {
                return Err(self.taken_over());
            }
            control.add_done(size);
            Ok(())
        };
        control.expect_bytes(new.iter().map(|(_, size)| size).sum());
        session.delete(SUCCESS)?;
        in_parallel(&new, |(name, size)| copy(name, *size))?;
        let present: BTreeMap<String, u64> = parts(&session.entries()?).into_iter().collect();
        // A later job may have taken over during the copying, and its parts must not count as surplus.
        check_is_staged()?;
        if let Some((name, _)) = new.iter().find(|(name, size)| present.get(name) != Some(size)) {
            return Err(TaskFailure::machine(format!("{}/{name} differs from its original", self.url())));
        }
        let names: BTreeSet<&String> = new.iter().map(|(name, _)| name).collect();
        let surplus: Vec<&String> = present.keys().filter(|name| !names.contains(name)).collect();
        in_parallel(&surplus, |name| session.delete(name))?;
        copy(SUCCESS, 0)?;
        Ok(new.into_iter().map(|(name, _)| name).collect())
    }

    fn taken_over(&self) -> TaskFailure {
        TaskFailure::permanent(format!(
            "the new output is no longer in {}: another command has completed the replacement, or a later job with \
             --overwrite has taken over",
            self.staged_url()
        ))
    }
}

fn staging_directory(job: u64) -> String {
    format!("{ATTEMPTS}/{job:016x}")
}

/// Returns the jobs that have records or a staged output.
fn jobs_in(session: &Session<'_>) -> Result<BTreeSet<u64>, TaskFailure> {
    let job = |(name, _): Entry| u64::from_str_radix(name.split_once(['-', '/'])?.0, 16).ok();
    Ok(session.folder.list(ATTEMPTS, session.control)?.into_iter().filter_map(job).collect())
}

/// Returns whether the job of this session has begun a replacement, and not ended it.
pub(super) fn is_pending(session: &Session<'_>) -> Result<bool, TaskFailure> {
    session.exists(&session.record(MARKER))
}

pub(super) fn are_empty(session: &Session<'_>, parts: &[Entry]) -> Result<bool, TaskFailure> {
    if parts.iter().any(|(_, size)| *size > MAX_EMPTY_BYTES) {
        return Ok(false);
    }
    for (name, size) in parts.iter().filter(|(_, size)| *size > 0) {
        let bytes = session.folder.get(name, session.control)?.unwrap_or_default();
        let content =
            decompress::content(Format::of_name(name), Box::new(Cursor::new(bytes)), *size as usize);
        if !matches!(content.and_then(|mut content| content.read(&mut [0])), Ok(0)) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn check_is_output(session: &Session<'_>, entries: &[Entry]) -> Result<(), TaskFailure> {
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
