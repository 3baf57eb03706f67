//! Decides which files of a line to merge and delete, and when the line needs a new base. These rules make the cost of
//! a restore or a listing depend on the amount of data rather than on the age of the archive.

use std::time::Duration;

use super::index::{Base, ChangesFile, Index};
use super::names::{Name, Span};

/// The merge windows. Files are merged first by minute, and later by hour.
const WINDOWS_MS: [u64; 2] = [3_600_000, 60_000];

/// The largest file that a merge makes. It is built in memory, and a larger one would save few requests.
const MERGED_BYTES: u64 = 8 << 20;

/// A new base is due once the changes since the last base are as large as that base, and at least this large.
const LEAST_CHANGES_BYTES: u64 = 32 << 20;

/// The minimum size that a revision counts as. Changes that compress well still take time to apply. With this size,
/// the changes after a base take at most about twice as long as the base.
const REVISION_BYTES: u128 = 512;

/// Even an idle cluster gets a base this often, so that `status` shows a recent backup.
const DAY: Duration = Duration::from_secs(86_400);

/// The number of markers of idle time that stay. A listing could miss a single one while the next replaces it.
pub(super) const IDLE_MARKERS: usize = 2;

/// A safety margin for the step size of the pruning clock. Another 1% of the retention period covers the clock's drift.
const MARGIN: Duration = Duration::from_secs(3);

/// Returns the longest time between two bases of a changing cluster. Files outlive `keep_for` by at most this time.
pub(super) fn base_interval(keep_for: Option<Duration>) -> Duration {
    keep_for.map_or(DAY, |keep_for| DAY.min(keep_for / 2))
}

/// Whether the line needs a new base. `followed_s` is the current value of the pruning clock.
pub(super) fn needs_base(index: &Index, keep_for: Option<Duration>, followed_s: u64) -> bool {
    let Some((run, base)) = index.runs.last().and_then(|run| Some((run, run.bases.last()?))) else {
        return true;
    };
    let age = Duration::from_secs(followed_s.saturating_sub(base.followed_s));
    let has_changed = run.files.last().is_some_and(|file| file.span.to > base.at);
    weight_until_base(index) == 0 || age >= if has_changed { base_interval(keep_for) } else { DAY }
}

/// Returns how much a file of changes adds to the time of a restore, in bytes of a base.
pub(super) fn weight(ChangesFile { span, bytes }: ChangesFile) -> u64 {
    let of_revisions = (span.to.sum - span.from.sum).saturating_mul(REVISION_BYTES);
    u64::try_from(of_revisions).unwrap_or(u64::MAX).max(bytes)
}

/// Returns the [`weight`] of the further changes with which a new base is due.
pub(super) fn weight_until_base(index: &Index) -> u64 {
    let Some((run, base)) = index.runs.last().and_then(|run| Some((run, run.bases.last()?))) else {
        return 0;
    };
    // Skip the bytes of a merged file that begins before the base: they would make the next base due at once.
    let bytes = run.files.iter().filter(|file| file.span.from >= base.at).map(|file| file.bytes).sum();
    let since = ChangesFile { span: Span { from: base.at, to: run.to }, bytes };
    base.bytes.max(LEAST_CHANGES_BYTES).saturating_sub(weight(since))
}

/// Returns the groups of files to merge. The window that contains the last file is still open, and is skipped. So
/// nothing new is written to a line that has stopped growing.
pub(super) fn merges(index: &Index) -> Vec<Vec<ChangesFile>> {
    let Some(tip) = index.tip else { return Vec::new() };
    let window = |file: &ChangesFile| {
        let windows = WINDOWS_MS.into_iter().map(|length_ms| (length_ms, file.span.to.unix_ms / length_ms));
        windows.into_iter().find(|(length_ms, number)| tip.span.to.unix_ms / length_ms != *number)
    };
    let mut groups: Vec<Vec<ChangesFile>> = Vec::new();
    let mut bytes = 0;
    for file in index.runs.iter().flat_map(|run| &run.files).filter(|file| window(file).is_some()) {
        let joins = |last: &ChangesFile| last.span.to == file.span.from && window(last) == window(file);
        match groups.last_mut().filter(|group| group.last().is_some_and(joins)) {
            Some(group) if bytes + file.bytes <= MERGED_BYTES => group.push(*file),
            _ => {
                groups.push(vec![*file]);
                bytes = 0;
            }
        }
        bytes += file.bytes;
    }
    groups.retain(|group| group.len() > 1);
    groups
}

/// Returns the base with which the line can begin: the newest one that is older than `keep_for`.
pub(super) fn oldest_needed(index: &Index, keep_for: Duration, followed_s: u64) -> Option<Base> {
    let least_age = keep_for.saturating_add(keep_for / 100).saturating_add(MARGIN);
    let is_old = |base: &Base| Duration::from_secs(followed_s.saturating_sub(base.followed_s)) >= least_age;
    index.bases().take_while(is_old).last()
}

/// Returns the files before the start of the line, and the markers of idle time that killed followers have left. The
/// last file of changes stays, because followers continue from it.
pub(super) fn expired(index: &Index) -> Vec<Name> {
    let start = index.start.unwrap_or_default();
    let markers = index.names.iter().filter(|(name, _)| matches!(name, Name::Idle(_)));
    let oldest_kept = markers.rev().nth(IDLE_MARKERS - 1).map(|(name, _)| *name);
    let is_expired = |name: &Name| match name {
        Name::Idle(_) => oldest_kept.is_some_and(|kept| *name < kept),
        _ if index.start.is_none() => false,
        Name::Base { .. } | Name::Start(_) => name.end() < start,
        Name::Changes(_) if index.tip.is_some_and(|tip| tip.name() == *name) => false,
        Name::Changes(_) | Name::Lost(_) | Name::Late(_) => name.end() <= start,
    };
    index.names.iter().map(|(name, _)| *name).filter(is_expired).collect()
}
