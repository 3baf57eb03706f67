//! The lines of an archive, and the choice among them. A cluster that is restored, recovered or founded again begins a
//! new line, so that its changes are never applied to the data of another.

use std::sync::Arc;

use super::line::{About, Line};
use super::{ArchiveError, Target, target};
use crate::logic::kv::op::Revision;
use crate::maintenance::origin::Origin;
use crate::maintenance::store::Store;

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

    /// Returns the line from which to restore `target`. Fails unless the lines are known to follow each other.
    ///
    /// For a time, that is the last line that began before it. Otherwise it is the newest line, if its cluster was
    /// restored from an earlier one: a cluster that was founded again may lack the data. For revisions, it can also be
    /// a line that the newest descends from.
    pub(crate) fn choose(mut self, target: &Target) -> Result<Line, ArchiveError> {
        self.drop_abandoned();
        if self.lines.len() <= 1 {
            return self.lines.pop().ok_or(ArchiveError::NoBase);
        }
        let ambiguous = ArchiveError::Ambiguous(self.lines.iter().map(|line| line.name.clone()).collect());
        let abouts = self.lines.iter().map(Line::about).collect::<Result<Vec<_>, _>>()?;
        let last = if let Target::At(unix_ms) = target { self.place_at(*unix_ms) } else { abouts.len() - 1 };
        let descends = |earlier: &About| abouts[last].origin.may_descend_from(&earlier.origin);
        // The cluster of a drill is restored from the archive, too. If the other follower is down, only its name shows.
        let has_one_name =
            abouts.iter().all(|it| it.shards > 0 && it.origin.cluster == abouts[0].origin.cluster);
        let is_successor = abouts[..last].iter().any(|earlier| abouts[last].succeeds(&earlier.origin));
        if !has_one_name || self.overlaps(last) || !(is_successor || matches!(target, Target::At(_))) {
            return Err(ambiguous);
        }
        let has_target = |place: &usize| {
            let found = target::find(&self.lines[*place], target);
            !matches!(found, Err(ArchiveError::TooEarly { .. } | ArchiveError::NoRevision { .. }))
        };
        let mut candidates = Vec::new();
        if let Target::Before(_) = target {
            candidates.extend((0..=last).filter(|place| descends(&abouts[*place])).filter(has_target));
        }
        match candidates[..] {
            [] => Ok(self.lines.swap_remove(last)),
            [only] => Ok(self.lines.swap_remove(only)),
            _ => Err(ambiguous),
        }
    }

    /// Returns the line with the past of a cluster at this time, if it has written a line or was restored from one.
    pub(crate) fn of_cluster(&self, cluster: &Origin, unix_ms: u64) -> Result<Option<Line>, ArchiveError> {
        let mut own = Archive { lines: Vec::new() };
        for line in &self.lines {
            if line.restored_state(cluster).is_some() || line.about()?.origin.is_same(cluster) {
                own.lines.push(line.clone());
            }
        }
        own.drop_abandoned();
        Ok(own.lines.get(own.place_at(unix_ms)).cloned())
    }

    /// Whether two clusters have written to the archive at the same time.
    pub(crate) fn is_shared(&self) -> bool {
        let mut archive = Archive { lines: self.lines.clone() };
        archive.drop_abandoned();
        (0..archive.lines.len()).any(|place| archive.overlaps(place))
    }

    fn drop_abandoned(&mut self) {
        let newest = self.lines.pop();
        self.lines.retain(|line| !is_abandoned(line));
        self.lines.extend(newest);
    }

    /// Returns the index of the last line that had begun by `unix_ms`, or 0 if none had.
    fn place_at(&self, unix_ms: u64) -> usize {
        self.lines.iter().take_while(|line| began_ms(line) <= unix_ms).count().saturating_sub(1)
    }

    /// Whether an earlier line continues past the start of the line at index `place`.
    fn overlaps(&self, place: usize) -> bool {
        let mut runs = self.lines[..place].iter().flat_map(|line| &line.index.runs);
        runs.any(|run| run.to.unix_ms > began_ms(&self.lines[place]))
    }
}

impl Line {
    /// Returns the time and the revisions of the state of this line to which a cluster was restored, if it was.
    pub(crate) fn restored_state<'a>(&self, cluster: &'a Origin) -> Option<(u64, &'a [Revision])> {
        let source = cluster.identity.source.as_ref()?;
        let (_, unix_ms) = source.archived.as_ref().filter(|(line, _)| *line == self.name)?;
        Some((*unix_ms, &source.revisions))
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

/// Returns when a line began. Once its first files are deleted, only its name tells, in whole seconds.
fn began_ms(line: &Line) -> u64 {
    let first = line.index.start.or(line.index.runs.first().map(|run| run.from));
    let seconds = line.name.split('-').nth(1).and_then(|seconds| seconds.parse::<u64>().ok());
    let named_ms = seconds.map_or(u64::MAX, |seconds| seconds.saturating_mul(1000).saturating_add(999));
    named_ms.min(first.map_or(0, |first| first.unix_ms))
}
