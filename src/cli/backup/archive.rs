//! Opens the archive in a backup directory, and turns archive errors into messages for the user.
//! The archive itself is implemented in `maintenance::archive`.

pub(super) mod lines;

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use super::directory::{self, Found};
use crate::cli::text::shell_word;
use crate::cli::times;
use crate::maintenance::archive::{Archive, ArchiveError, DIRECTORY, Damage, Gap, ID};
use crate::maintenance::store::{self, Store, is_url};
use crate::mapreduce::task::Control;
use crate::node::exit::{self, Failure};
use crate::node::platform::sandbox;

/// Opens the archive in a backup directory, or a single line if `path` is a line's directory. Fails if there is no
/// archive.
pub(in crate::cli) fn open(path: &Path) -> Result<Archive, Failure> {
    let path = super::as_directory_for(path, "an archive is in")?;
    let archive = find(path)?.map_err(|error| explain(error, path))?;
    if archive.lines.is_empty() {
        let text = format!(
            "{} has no archive; check the path. `quorate backup DIR/ --follow` writes one, and `quorate backup {} \
             --list` shows the backups",
            path.display(),
            word(path)
        );
        return Err(Failure::new(exit::REFUSED, text));
    }
    Ok(archive)
}

/// Like [`open`], but the archive may have no lines. The outer error is about the path itself.
pub(super) fn find(path: &Path) -> Result<Result<Archive, ArchiveError>, Failure> {
    let control = Arc::default();
    if let Some(line) = line_of(path) {
        return Ok(Archive::open(&store::open(path.parent().unwrap_or(path), &control)?, Some(line)));
    }
    Ok(match Archive::open(&store(path, &control)?, None) {
        // An unrelated file has the name of the archive's directory.
        Err(ArchiveError::Store { error, .. }) if error.kind() == ErrorKind::NotADirectory => {
            Ok(Archive { lines: Vec::new() })
        }
        // The user may have named the archive itself, or a copy of it.
        Ok(archive) if archive.lines.is_empty() && (path.ends_with(DIRECTORY) || path.join(ID).is_file()) => {
            Archive::open(&store::open(path, &control)?, None)
        }
        opened => opened,
    })
}

/// Like [`find`], for the directory that directly contains the lines.
pub(super) fn lines_in(root: &Path) -> Result<Result<Archive, ArchiveError>, Failure> {
    Ok(Archive::open(&store::open(root, &Arc::default())?, None))
}

/// Returns the name of the line if `path` is the directory of a line.
pub(super) fn line_of(path: &Path) -> Option<&str> {
    let is_bucket = is_url(path) && path.components().count() <= 2;
    path.file_name()?.to_str().filter(|name| Archive::is_line(name) && !is_bucket)
}

/// Returns the store for the archive in a backup directory. Cancelling `control` interrupts its operations.
pub(in crate::cli) fn store(directory: &Path, control: &Arc<Control>) -> Result<Arc<dyn Store>, Failure> {
    store::open(&directory.join(DIRECTORY), control)
}

/// Formats a path for a shell.
pub(super) fn word(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}

/// Adds the times and a remedy to an error of the archive at `path`.
pub(in crate::cli) fn explain(error: ArchiveError, path: &Path) -> Failure {
    explain_with(error, path, &|unix_ms| Some(times::precise(unix_ms)))
}

/// Like [`explain`]. `advice` formats a time to suggest instead, or returns `None` if that time cannot be restored.
pub(super) fn explain_with(
    error: ArchiveError,
    path: &Path,
    advice: &dyn Fn(u64) -> Option<String>,
) -> Failure {
    let archive = format!("the archive in {}", path.display());
    let list = format!("`quorate backup {} --list`", word(path));
    let refused = |text: String| Failure::new(exit::REFUSED, text);
    match error {
        ArchiveError::Cluster(error) => error.into(),
        ArchiveError::Store { action, file, error } => {
            let code = match error.kind() {
                ErrorKind::PermissionDenied if is_url(path) => exit::REFUSED,
                ErrorKind::InvalidInput | ErrorKind::NotADirectory => exit::USAGE,
                _ => exit::UNAVAILABLE,
            };
            let is_of_other_user = error.kind() == ErrorKind::PermissionDenied && !is_url(path);
            // Do not advise changing the owner of the files: that would lock out a running follower.
            let remedy = if is_of_other_user {
                "; use the account that runs the follower, which must own all files of the archive"
            } else {
                ""
            };
            Failure::new(code, format!("cannot {action} {file}: {}{remedy}", sandbox::explain(&error)))
        }
        ArchiveError::Temporary(_) => Failure::unavailable(error.to_string()),
        ArchiveError::Damaged(damage @ Damage { intact_until_ms, .. }) => {
            let earlier =
                intact_until_ms.and_then(advice).map(|it| format!("use the last time before it, {it}"));
            let earlier = earlier.unwrap_or("name another time".to_owned());
            Failure::damaged(format!(
                "{damage}; put a good copy in its place, or {earlier}. `quorate check {}` shows all times that can \
                 still be restored",
                word(path)
            ))
        }
        ArchiveError::Newer(_) => Failure::damaged(error.to_string()),
        ArchiveError::NoBase => refused(format!(
            "{archive} has no complete base yet, so it has no state; let `quorate backup --follow` run until it \
             reports one. {list} shows the other backups"
        )),
        ArchiveError::TooEarly { first_ms } => refused(format!(
            "{archive} begins later; use {} or a later time. {list} shows all periods, and the other backups",
            advice(first_ms).unwrap_or(times::precise(first_ms))
        )),
        ArchiveError::TooLate { last_ms } => {
            let before = advice(last_ms).map(|it| format!("use {it} for the state of that time, or "));
            // The details are optional.
            let others = find(path).ok().and_then(|archive| archive.ok()).filter(|it| it.lines.len() > 1);
            let lines = others.and_then(|archive| lines::table(&archive.lines).ok());
            let found = store::open(path, &Arc::default()).and_then(|store| directory::read(&*store, path));
            let is_later = |found: &Found| found.date.is_some_and(|date| date * 1000 > last_ms);
            let backups = found.ok().filter(|found| found.iter().any(is_later));
            let tables = lines.into_iter().chain(backups.map(|found| directory::table_of(&found, is_later)));
            refused(format!(
                "{archive} does not show what the cluster had at that time: no follower was at work after {}; {}\
                 restore with --latest. {list} shows all periods{}",
                times::precise(last_ms),
                before.unwrap_or_default(),
                tables.map(|table| format!("\n{table}")).collect::<String>()
            ))
        }
        ArchiveError::Occupied { .. } | ArchiveError::Copied { .. } => refused(error.to_string()),
        ArchiveError::InGap(Gap { from_ms, to_ms, cause }) => {
            let ends = [(from_ms, "before"), (to_ms, "after")].into_iter();
            let remedies = ends.filter_map(|(unix_ms, side)| {
                Some(format!("For the state {side} the gap, use {}. ", advice(unix_ms)?))
            });
            refused(format!(
                "{archive} has a gap from {} to {}: {}. {}{list} shows all periods",
                times::precise(from_ms),
                times::precise(to_ms),
                lines::reason(cause),
                remedies.collect::<String>()
            ))
        }
        ArchiveError::NoRevision { shard, revision } => refused(format!(
            "{archive} has no revision {revision} of shard {}; `quorate history --prefix '' --verbose --backup {}` \
             shows its changes with their revisions",
            shard.0,
            word(path)
        )),
        ArchiveError::Ambiguous(names) => {
            // If the store fails to describe the lines, list only their names.
            let described = find(path).ok().and_then(|archive| lines::table(&archive.ok()?.lines).ok());
            refused(format!(
                "{archive} has the data of several clusters, and the newest is not known to replace the others, as \
                 after a drill or a new founding. Name one of these lines instead of {}:\n{}\n{list} shows their \
                 periods. To end this, move the lines that you do not need to another place",
                path.display(),
                described.unwrap_or_else(|| names.join("\n"))
            ))
        }
    }
}
