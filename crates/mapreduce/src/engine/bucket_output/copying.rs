//! The last step of a replacement: the client copies the staged output into place.
//!
//! `_SUCCESS` is deleted before the first copy, and written last, with the ID of the job as its label. The label is the
//! only lasting evidence of whose output is in place.
//!
//! Several processes may do this at once for one job, because they write the same bytes. The only harmful race is a
//! slow process that deletes `_SUCCESS` after a faster one has finished. So each process writes a `deleting-` record
//! before the deletion. If the faster process finds such a record when all parts are in place, it writes
//! `_attempts/copied`. That object tells the slow process to write `_SUCCESS` again.

use std::collections::BTreeMap;
use std::io::{Cursor, Read};

use super::open_uploads;
use super::records::{Entry, Session, Success, UNFINISHED, in_parallel, parts};
use super::replacement::{MARKER, Marker, Replacement, check_is_output, staging_directory};
use crate::engine::decompress;
use crate::engine::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::job::SUCCESS;
use crate::logic::split::Format;

/// The name prefix of the record that a process writes while it deletes `_SUCCESS`.
const DELETING: &str = "deleting-";
/// The object that contains the ID of a job whose parts are all in place.
pub(super) const COPIED: &str = "_attempts/copied";
/// The maximum size of a compressed file without data, for any codec.
const MAX_EMPTY_BYTES: u64 = 64;

/// The result of a completed replacement.
#[derive(Debug)]
pub struct Replaced {
    /// The URLs of the new parts.
    pub parts: Vec<String>,
    /// Whether an empty output has replaced one that was not empty.
    pub has_emptied: bool,
    /// The error that prevented the removal of the staged copy, if any.
    pub cleanup_failure: Option<TaskFailure>,
}

/// How the copying has ended.
enum Copied {
    Whole {
        has_emptied: bool,
    },
    /// Another process has completed this replacement, or has revoked it.
    Overtaken,
}

impl Replacement {
    /// Replaces the earlier output. After a failure or a crash, any process can call this again. `control` counts the
    /// copied bytes. `has_input` says whether the job is known to have had input; jobs of 0.7.0 do not record that.
    pub fn complete(&self, has_input: bool, control: &Control) -> Result<Replaced, TaskFailure> {
        let session = self.target.open(control)?;
        let earlier = session.entries()?;
        // The user may have put objects there while the job ran.
        check_is_output(&session, &earlier).map_err(|failure| {
            TaskFailure::permanent(format!("{failure}; the new output is in {}", self.staged_url()))
        })?;
        let copied = if open_uploads::is_accepted(&session)? {
            open_uploads::replace(&session, &earlier, has_input)
                .map(|()| Copied::Whole { has_emptied: false })?
        } else {
            self.copy_into_place(&session, &parts(&earlier))?
        };
        let is_in_place = matches!(copied, Copied::Whole { .. })
            || match session.success()? {
                // A slow process deleted the new `_SUCCESS`, and crashed before restoring it.
                Success::Missing => restore_success(&session)?,
                success => success == Success::Of(session.job),
            };
        if !is_in_place {
            self.remove()?;
            return Err(TaskFailure::permanent(format!(
                "the new output has not replaced {}: its job was cancelled, or a later job with --overwrite has taken \
                 over",
                self.url()
            )));
        }
        Ok(Replaced {
            parts: session.part_urls()?,
            has_emptied: matches!(copied, Copied::Whole { has_emptied: true }),
            cleanup_failure: session.delete(UNFINISHED).and_then(|()| self.remove()).err(),
        })
    }

    fn copy_into_place(&self, session: &Session<'_>, earlier: &[Entry]) -> Result<Copied, TaskFailure> {
        let control = session.control;
        let staged = self.staged().open(control)?;
        let marker: Option<Marker> = session.read(MARKER)?;
        // The staged `_SUCCESS` is written last and deleted first. So if it exists both before and after the listing,
        // the listing is complete.
        let was_staged = staged.exists(SUCCESS)?;
        let new = parts(&staged.entries()?);
        let success = session.success()?;
        let is_revoked = marker.is_none() && success != Success::Missing;
        if is_revoked || success == Success::Of(session.job) || !was_staged || !staged.exists(SUCCESS)? {
            return Ok(Copied::Overtaken);
        }
        let marker = match marker {
            Some(marker) => marker,
            // The marker makes readers refuse the prefix while it mixes old and new parts.
            None => session.write(MARKER, &Marker::default()).map(|()| Marker::default())?,
        };
        let has_emptied = are_empty(&staged, &new)? && !are_empty(session, earlier)?;
        if has_emptied && !marker.has_input {
            self.remove()?;
            return Err(TaskFailure::permanent(format!(
                "the input is empty, so {} was kept; check --input, or remove the output",
                self.url()
            )));
        }
        marker.supersedes.iter().try_for_each(|job| self.of_job(*job).remove())?;
        if success != Success::Missing && !delete_earlier_success(session)? {
            return Ok(Copied::Overtaken);
        }

        control.expect_bytes(new.iter().map(|(_, size)| size).sum());
        let sources_exist = in_parallel(&new, |(name, size)| {
            let source = format!("{}/{name}", staging_directory(session.job));
            session.folder.copy(&source, name, *size, control).inspect(|_| control.add_done(*size))
        })?;
        let mut surplus: BTreeMap<String, u64> = parts(&session.entries()?).into_iter().collect();
        // A later job may have taken over during the copying, and its parts must not count as surplus.
        if sources_exist.contains(&false) || !staged.exists(SUCCESS)? {
            return Ok(Copied::Overtaken);
        }
        if let Some((name, _)) = new.iter().find(|(name, size)| surplus.remove(name) != Some(*size)) {
            return Err(TaskFailure::machine(format!("{}/{name} differs from its original", self.url())));
        }
        in_parallel(&Vec::from_iter(surplus.keys()), |name| session.delete(name))?;
        if session.records()?.iter().any(|(job, name)| *job == session.job && name.starts_with(DELETING)) {
            session.folder.put(COPIED, label(session).into(), control)?;
        }
        session.folder.put_label(SUCCESS, &label(session), control)?;
        Ok(Copied::Whole { has_emptied })
    }
}

fn label(session: &Session<'_>) -> String {
    format!("{:016x}", session.job)
}

/// Deletes `_SUCCESS`. Returns false if another process has completed the replacement meanwhile.
fn delete_earlier_success(session: &Session<'_>) -> Result<bool, TaskFailure> {
    let record = format!("{DELETING}{:016x}", fastrand::u64(..));
    session.write(&record, &())?;
    // If another process missed the record, it has already deleted the earlier `_SUCCESS` before this check.
    let success = session.success()?;
    if ![Success::Missing, Success::Of(session.job)].contains(&success) {
        session.delete(SUCCESS)?;
    }
    session.delete(&session.record(&record))?;
    Ok(!restore_success(session)? && success != Success::Of(session.job))
}

/// Returns the job whose parts a process has found in place while another one was deleting `_SUCCESS`.
pub(super) fn copied_job(session: &Session<'_>) -> Result<Option<u64>, TaskFailure> {
    let content = session.folder.get(COPIED, session.control)?;
    Ok(content.and_then(|label| u64::from_str_radix(str::from_utf8(&label).ok()?, 16).ok()))
}

/// Writes `_SUCCESS` if the parts of the job are known to be in place, and returns whether they are.
fn restore_success(session: &Session<'_>) -> Result<bool, TaskFailure> {
    let is_copied = copied_job(session)? == Some(session.job);
    if is_copied {
        session.folder.put_label(SUCCESS, &label(session), session.control)?;
        session.delete(COPIED)?;
    }
    Ok(is_copied)
}

fn are_empty(session: &Session<'_>, parts: &[Entry]) -> Result<bool, TaskFailure> {
    if parts.iter().any(|(_, size)| *size > MAX_EMPTY_BYTES) {
        return Ok(false);
    }
    for (name, size) in parts.iter().filter(|(_, size)| *size > 0) {
        // A missing object does not count as empty. The copying step finds out why it is missing.
        let Some(bytes) = session.folder.get(name, session.control)? else { return Ok(false) };
        let content =
            decompress::content(Format::of_name(name), Box::new(Cursor::new(bytes)), *size as usize);
        if !matches!(content.and_then(|mut content| content.read(&mut [0])), Ok(0)) {
            return Ok(false);
        }
    }
    Ok(true)
}
