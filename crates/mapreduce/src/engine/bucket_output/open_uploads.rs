//! Supports `--overwrite` for jobs that a 0.7.0 client submitted. Such a job leaves its uploads open, under the names
//! of the earlier parts. The commit only records the accepted attempts, and the client completes their uploads.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::records::{Entry, Session, in_parallel};
use crate::engine::output::is_part;
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::job::SUCCESS;

const ACCEPTED: &str = "accepted";

#[derive(Serialize, Deserialize)]
struct Accepted {
    attempts: Vec<String>,
    /// Whether the earlier `_SUCCESS` has been deleted.
    has_begun: bool,
}

/// Records the attempts that the client is to publish.
pub(super) fn accept(session: &Session<'_>, attempts: Vec<String>) -> Result<(), TaskFailure> {
    if !is_accepted(session)? {
        session.write(ACCEPTED, &Accepted { attempts, has_begun: false })?;
    }
    session.claim().map(drop).inspect_err(|failure| {
        if failure.cause == Cause::Unsuitable {
            // The cleanup that revoked the claim may have missed the new record.
            let _ = session.clean_up();
        }
    })
}

/// Returns whether the uploads of the job wait for its client.
pub(super) fn is_accepted(session: &Session<'_>) -> Result<bool, TaskFailure> {
    session.exists(&session.record(ACCEPTED))
}

/// Publishes the accepted uploads on behalf of a 0.7.0 client that was interrupted.
pub(super) fn replace(session: &Session<'_>, earlier: &[Entry], has_input: bool) -> Result<(), TaskFailure> {
    let claim = session.claim()?;
    let accepted: Accepted = session.read(ACCEPTED)?.ok_or_else(|| session.revoked())?;
    let uploads = session.uploads(&accepted.attempts)?;
    if !accepted.has_begun {
        let kept = |why: &str| format!("{why}, so {} was kept; run the job again", session.url);
        if !has_input && uploads.iter().all(|upload| upload.lines == 0) {
            return Err(TaskFailure::permanent(kept("the job has written nothing")));
        }
        // The `_SUCCESS` upload is the job's oldest. If the store still accepts parts for it, no upload has expired.
        session.folder.add(SUCCESS, &claim.success, 0, Vec::new(), session.control).map_err(|failure| {
            TaskFailure::permanent(kept(&format!("the uploads of the job may have expired ({failure})")))
        })?;
        session.delete(SUCCESS)?;
        session.write(ACCEPTED, &Accepted { has_begun: true, ..accepted })?;
    }
    session.publish_parts(&uploads, &BTreeSet::new()).map_err(|failure| match failure.cause {
        Cause::Lost { .. } => TaskFailure::permanent(format!(
            "{failure}, and the client of 0.7.0 had already begun to replace the earlier output; neither is whole, so \
             run the job again with --overwrite"
        )),
        _ => failure,
    })?;
    let new: BTreeSet<&String> = uploads.iter().map(|upload| &upload.name).collect();
    let surplus: Vec<_> = earlier.iter().filter(|(name, _)| is_part(name) && !new.contains(name)).collect();
    in_parallel(&surplus, |(name, _)| session.delete(name))?;
    session.publish_success().map(drop)
}
