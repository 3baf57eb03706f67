//! Finds what the archive knows about the users after the state that is restored.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use super::{Source, archive, directory, latest, print_warnings};
use crate::logic::access::Roster;
use crate::maintenance::archive::{ArchiveError, Line};
use crate::maintenance::store;
use crate::node::exit::Failure;

/// Returns the last users of each line that continues the source, the oldest first.
pub(super) fn later_users(source: &Source) -> Result<Vec<Roster>, Failure> {
    let Some(parent) = source.file.parent().filter(|_| source.file != Path::new("-")) else {
        return Ok(Vec::new());
    };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    let explain = |error| {
        let Failure { code, message } = archive::explain(error, parent);
        Failure::new(
            code,
            format!("{message}. It may know that users were revoked; --old-users restores without it"),
        )
    };
    let is_line = source.state.is_some();
    let found = if is_line { archive::lines_in(parent)? } else { archive::find(parent)? };
    let mut lines = match found {
        // Credentials may grant access only to the backups.
        Err(ArchiveError::Store { error, .. }) if !is_line && error.kind() == ErrorKind::PermissionDenied => {
            Vec::new()
        }
        found => found.map_err(explain)?.lines,
    };
    let first = if is_line {
        lines.iter().position(|line| Some(&*line.name) == archive::line_of(&source.file))
    } else {
        line_after_backup(&source.file, parent, &lines)?
    };
    let mut later = Vec::new();
    let mut cluster = None;
    for line in lines.iter_mut().skip(first.unwrap_or(usize::MAX)) {
        let about = line.about().map_err(explain)?;
        // A cluster that was founded again has other users.
        if cluster.as_ref().is_some_and(|first| !about.succeeds(first)) {
            continue;
        }
        cluster.get_or_insert(about.origin);
        later.extend(line.last_users().map_err(explain)?);
        print_warnings(&Vec::from_iter(
            line.damage()
                .map(|damage| format!("{damage}; if users were revoked in that file, revoke them again")),
        ));
    }
    Ok(later)
}

/// Returns the position of the first line that has later states of the cluster of a backup.
fn line_after_backup(file: &Path, directory: &Path, lines: &[Line]) -> Result<Option<usize>, Failure> {
    if lines.is_empty() {
        return Ok(None);
    }
    let store = store::open(directory, &Arc::default())?;
    let Some(backup) = directory::entry_of(&*store, directory, file)? else { return Ok(None) };
    for (position, line) in lines.iter().enumerate() {
        if latest::continues(line, &backup).map_err(|error| archive::explain(error, directory))? {
            return Ok(Some(position));
        }
    }
    Ok(None)
}
