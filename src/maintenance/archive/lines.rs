//! The lines of an archive, and the choice among them. A cluster that is restored, recovered or founded again begins a
//! new line, so that its changes are never applied to the data of another.

use std::sync::Arc;

use super::line::Line;
use super::store::Store;
use super::{ArchiveError, Target};

/// The name of the archive within a directory of backups.
pub(crate) const DIRECTORY: &str = "archive";

/// The prefix of a line's directory name.
const PREFIX: &str = "line-";

/// Returns the name of a new line.
pub(super) fn new_name(unix_ms: u64) -> String {
    format!("{PREFIX}{}-{:04x}", unix_ms / 1000, fastrand::u16(..))
}

/// The lines that have files, in the order in which they began.
pub(crate) struct Archive {
    pub lines: Vec<Line>,
}

impl Archive {
    /// Whether a directory has the name of a line.
    pub(crate) fn is_line(name: &str) -> bool {
        let parts = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-'));
        parts.is_some_and(|(date, tag)| date.parse::<u64>().is_ok() && u16::from_str_radix(tag, 16).is_ok())
    }

    /// Lists all lines, or only the one with this name.
    pub(crate) fn open(store: &Arc<dyn Store>, only: Option<&str>) -> Result<Archive, ArchiveError> {
        let mut lines = Vec::new();
        for name in only.map_or_else(|| names(store), |name| Ok(vec![name.to_owned()]))? {
            let mut line = Line::unlisted(store.clone(), name);
            line.list()?;
            if !line.index.runs.is_empty() {
                lines.push(line);
            }
        }
        Ok(Archive { lines })
    }

    /// Returns the line from which to restore `target`.
    ///
    /// For a time, chooses the last line that began before that time. For other targets, chooses the newest line, but
    /// only if it is the only one or began with a restore: a cluster that was founded again may lack the data. If an
    /// earlier line continues past the start of the chosen line, two clusters have shared the archive, and the user
    /// must choose.
    pub(crate) fn choose(mut self, target: &Target) -> Result<Line, ArchiveError> {
        let newest = self.lines.pop();
        self.lines.retain(|line| !is_abandoned(line));
        self.lines.extend(newest);
        let names = Vec::from_iter(self.lines.iter().map(|line| line.name.clone()));
        if let Target::At(unix_ms) = target {
            let began = self.lines.iter().take_while(|line| first_ms(line) <= *unix_ms).count();
            self.lines.truncate(began.max(1));
        }
        let last = self.lines.pop().ok_or(ArchiveError::NoBase)?;
        let overlaps = |line: &Line| line.index.runs.iter().any(|run| run.to.unix_ms > first_ms(&last));
        let is_clear = self.lines.is_empty()
            || (!self.lines.iter().any(overlaps)
                && (matches!(target, Target::At(_)) || last.about()?.is_restored));
        if is_clear { Ok(last) } else { Err(ArchiveError::Ambiguous(names)) }
    }
}

/// Returns the names of all lines, the oldest first.
pub(super) fn names(store: &Arc<dyn Store>) -> Result<Vec<String>, ArchiveError> {
    let listed = store.list("").map_err(store.failure("list", ""))?;
    let directories = listed.into_iter().filter(|it| it.bytes.is_none() && Archive::is_line(&it.name));
    let mut names = Vec::from_iter(directories.map(|it| it.name));
    names.sort_by(|one, other| (one.len(), one).cmp(&(other.len(), other)));
    names.dedup();
    Ok(names)
}

/// Whether a line contains only the first points of a follower that was paused before its first upload. Another
/// follower has started a line in the meantime, so the abandoned line never gets a base.
fn is_abandoned(line: &Line) -> bool {
    matches!(&line.index.runs[..], [run] if run.bases.is_empty() && run.files.len() <= 2)
}

fn first_ms(line: &Line) -> u64 {
    line.index.start.or(line.index.runs.first().map(|run| run.from)).map_or(0, |start| start.unix_ms)
}
