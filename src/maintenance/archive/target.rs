//! Finds the cut of a line that the user asked for, and the files needed to rebuild it.

use std::collections::BTreeMap;

use super::ArchiveError;
use super::format::{Block, Point};
use super::index::{Base, Cause, ChangesFile, Gap, Run};
use super::line::{Line, Points};
use super::names::{Name, Position};
use crate::logic::ids::ShardId;
use crate::logic::kv::op::Revision;

/// The state to read or to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The last saved state.
    Latest,
    /// The last state up to this time, in milliseconds since 1970.
    At(u64),
    /// The last state that includes none of these revisions, and splits no transaction.
    Before(BTreeMap<ShardId, Revision>),
}

/// A consistent cut, with the base and the files from which it is rebuilt.
#[derive(Debug)]
pub(super) struct Cut {
    pub base: Base,
    pub files: Vec<ChangesFile>,
    /// The points up to this position belong to the cut.
    pub position: Position,
    /// The revision of each shard, unless the cut is the end of its files.
    pub revisions: Option<Vec<Revision>>,
    /// Whether the line has changes after the cut that cannot be restored.
    pub is_short: bool,
}

/// For each shard of a point, the timestamps of its changes by revision.
type Times = Vec<BTreeMap<Revision, u64>>;

pub(super) fn find(line: &Line, target: &Target) -> Result<Cut, ArchiveError> {
    match target {
        Target::Latest => latest(line),
        Target::At(unix_ms) => at(line, *unix_ms),
        Target::Before(revisions) => before(line, revisions),
    }
}

fn latest(line: &Line) -> Result<Cut, ArchiveError> {
    // Leaving out the last file would restore an earlier state, and call it the latest.
    check_end(line, Position { sum: u128::MAX, unix_ms: 0 })?;
    let runs = &line.index.runs;
    for (skipped, run) in runs.iter().rev().enumerate() {
        match cut_of(line, run, run.to, None) {
            // The follower has not completed a base since the history lost changes.
            Err(ArchiveError::InGap(_)) => {}
            cut => return cut.map(|cut| Cut { is_short: skipped > 0, ..cut }),
        }
    }
    Err(ArchiveError::NoBase)
}

/// Fails if a damaged or missing file contains changes after the last intact file and before `position`.
fn check_end(line: &Line, position: Position) -> Result<(), ArchiveError> {
    let end = line.index.runs.last().map(|run| run.to).unwrap_or_default();
    let is_beyond = |name: &Name| match name {
        Name::Changes(span) => end < span.to && span.from < position,
        name => end.sum < name.end().sum && name.end() <= position,
    };
    let damaged = line.damaged.iter().find(|(name, _)| is_beyond(name)).map(|(_, damage)| damage.clone());
    let missing =
        || line.index.missing_end().map(Name::Changes).filter(is_beyond).map(|name| line.missing(name));
    damaged.or_else(missing).map_or(Ok(()), |damage| Err(damage.into()))
}

fn at(line: &Line, unix_ms: u64) -> Result<Cut, ArchiveError> {
    let runs = &line.index.runs;
    let mut candidates = Vec::new();
    for (place, run) in runs.iter().enumerate() {
        let times = |file: &ChangesFile| file.span.from.unix_ms..file.span.to.unix_ms;
        let files = run.files.iter().filter(|file| times(file).contains(&unix_ms));
        candidates.extend(files.map(|file| (times(file).end - times(file).start, run, Some(*file))));
        let last_ms = run.files.last().map_or(run.from, |file| file.span.to).unix_ms;
        if last_ms <= unix_ms && (unix_ms <= run.to.unix_ms || place + 1 == runs.len()) {
            candidates.push((unix_ms - last_ms, run, None));
        }
    }
    // Prefer the shortest match: a clock that was wrong for a while leaves a file that seems to span a long time.
    let Some((_, run, file)) = candidates.into_iter().min_by_key(|(length_ms, ..)| *length_ms) else {
        return Err(no_such_time(line, unix_ms));
    };
    let Some(file) = file else {
        let position = Position { unix_ms, ..run.to };
        if unix_ms > run.to.unix_ms {
            check_end(line, position)?;
            return Err(ArchiveError::TooLate { last_ms: run.to.unix_ms });
        }
        return cut_of(line, run, position, None);
    };
    if unix_ms == file.span.from.unix_ms && run.files.iter().any(|other| other.span.to == file.span.from) {
        return cut_of(line, run, file.span.from, None);
    }
    let (next, mut points) =
        first_point(line, file, |point| point.unix_ms > unix_ms)?.expect("the file ends after that time");
    let mut revisions = Vec::from_iter(next.shards.iter().map(|shard| shard.after));
    let mut cut_ms = unix_ms.min(next.since_ms);
    if unix_ms >= next.since_ms && next.is_divisible() {
        revisions = cut_at(&next, &times_of(&next, &mut points)?, unix_ms + 1);
        cut_ms = unix_ms;
    } else if unix_ms > next.since_ms && next.follows_gap() {
        if let Some(first) = line.index.bases().next().filter(|first| next.position() <= first.at) {
            return Err(ArchiveError::TooEarly { first_ms: first.at.unix_ms });
        }
        return Err(ArchiveError::InGap(Gap {
            from_ms: next.since_ms,
            to_ms: next.unix_ms,
            cause: Cause::Late,
        }));
    }
    cut_of(line, run, Position::new(revisions.iter().copied(), cut_ms), Some(revisions))
}

fn no_such_time(line: &Line, unix_ms: u64) -> ArchiveError {
    let gap = line.index.gaps().into_iter().find(|gap| (gap.from_ms..=gap.to_ms).contains(&unix_ms));
    match (gap, line.index.reach_ms()) {
        (Some(Gap { cause: Cause::Missing(name), .. }), _) => line.missing(name).into(),
        (Some(gap), _) => ArchiveError::InGap(gap),
        (None, Some((first_ms, _))) => ArchiveError::TooEarly { first_ms },
        (None, None) => ArchiveError::NoBase,
    }
}

fn before(line: &Line, named: &BTreeMap<ShardId, Revision>) -> Result<Cut, ArchiveError> {
    let unknown = |(shard, revision): (&ShardId, &Revision)| ArchiveError::NoRevision {
        shard: *shard,
        revision: *revision,
    };
    let first_named = named.iter().next().expect("the user has named a revision");
    let has_any = |revisions: &mut dyn Iterator<Item = Revision>| {
        revisions
            .zip(1..)
            .any(|(revision, shard)| named.get(&ShardId(shard)).is_some_and(|it| *it <= revision))
    };
    // File names contain only the sum of the revisions, so the binary search reads the first point of a few files.
    let files =
        Vec::from_iter(line.index.runs.iter().flat_map(|run| run.files.iter().map(move |it| (run, *it))));
    let (mut low, mut high) = (0, files.len());
    while low < high {
        let middle = low + (high - low) / 2;
        let first = line.read(files[middle].1)?.next()?.expect("an intact file has a point");
        if let Some(named) =
            named.iter().find(|(shard, _)| !(1..=first.shards.len()).contains(&(shard.0 as usize)))
        {
            return Err(unknown(named));
        }
        if has_any(&mut first.shards.iter().map(|shard| shard.after)) {
            high = middle
        } else {
            low = middle + 1
        }
    }
    let is_next = |point: &Point| has_any(&mut point.shards.iter().map(|shard| shard.revision));
    // The line of an idle cluster may begin at its last point. That point shows whether the revision is in the future.
    if let Some(tip) = line.index.tip.filter(|_| files.is_empty())
        && !is_next(&line.verify_changes(tip)?)
    {
        return Err(unknown(first_named));
    }
    let found = files[..low].last().map(|(_, file)| first_point(line, *file, is_next)).transpose()?.flatten();
    let Some((next, mut points)) = found else {
        // The revision is between two runs, or outside of all.
        return Err(match files.get(low).and_then(|(run, _)| run.after) {
            Some((span, false)) => line.missing(Name::Changes(span)).into(),
            Some((span, true)) => no_such_time(line, span.to.unix_ms),
            None if low == 0 => no_such_time(line, 0),
            None => {
                check_end(line, Position { sum: u128::MAX, unix_ms: 0 }).err().unwrap_or(unknown(first_named))
            }
        });
    };
    let times = times_of(&next, &mut points)?;
    let limit = |shard: usize| named.get(&ShardId(shard as u32 + 1)).copied().unwrap_or(Revision::MAX);
    let mut revisions =
        Vec::from_iter(next.shards.iter().enumerate().map(|(shard, it)| it.revision.min(limit(shard) - 1)));
    let mut first_ms = first_time_after(&times, &revisions).unwrap_or(next.unix_ms);
    // The parts of a transaction have the same time. So none is split if all included changes are older than the rest.
    while next.spans_shards() {
        revisions = cut_at(&next, &times, first_ms);
        revisions.iter_mut().enumerate().for_each(|(shard, it)| *it = (*it).min(limit(shard) - 1));
        match first_time_after(&times, &revisions) {
            Some(earlier_ms) if earlier_ms < first_ms => first_ms = earlier_ms,
            _ => break,
        }
    }
    let cut_ms = first_ms.min(next.unix_ms).saturating_sub(1).max(next.since_ms);
    let (run, position) = (files[low - 1].0, Position::new(revisions.iter().copied(), cut_ms));
    // If the clock has gone back, a base with exactly these revisions can have a later time.
    let twin = run.bases.iter().map(|base| base.at).rfind(|at| at.sum == position.sum);
    cut_of(line, run, position.max(twin.unwrap_or_default()), Some(revisions))
}

/// Returns the first point in `file` that satisfies `is_wanted`, and a reader for its blocks.
fn first_point(
    line: &Line,
    file: ChangesFile,
    is_wanted: impl Fn(&Point) -> bool,
) -> Result<Option<(Point, Points<'_>)>, ArchiveError> {
    let mut points = line.read(file)?;
    while let Some(point) = points.next()? {
        if is_wanted(&point) {
            return Ok(Some((point, points)));
        }
    }
    Ok(None)
}

/// Reads the timestamps of a point's changes. Of consecutive revisions with the same time, keeps only the first and
/// last.
fn times_of(point: &Point, points: &mut Points<'_>) -> Result<Times, ArchiveError> {
    let mut times: Times = vec![BTreeMap::new(); point.shards.len()];
    while let Some(block) = points.block()? {
        let Block::Changes(shard, changes) = block else { continue };
        let times = &mut times[shard.0 as usize - 1];
        for change in changes {
            let unix_ms = change.label.as_ref().map_or(point.unix_ms, |label| label.unix_ms);
            // The changes come from the newest to the oldest.
            if times.values().take(2).filter(|it| **it == unix_ms).count() == 2 {
                times.pop_first();
            }
            times.insert(change.event.revision(), unix_ms);
        }
    }
    Ok(times)
}

/// Returns, for each shard, the revision just before its first change at or after `unix_ms`.
fn cut_at(point: &Point, times: &Times, unix_ms: u64) -> Vec<Revision> {
    let first =
        |times: &BTreeMap<Revision, u64>| times.iter().find(|(_, it)| **it >= unix_ms).map(|(it, _)| *it);
    point
        .shards
        .iter()
        .zip(times)
        .map(|(shard, times)| first(times).map_or(shard.revision, |it| it - 1))
        .collect()
}

/// Returns the earliest time of the changes after these revisions.
fn first_time_after(times: &Times, revisions: &[Revision]) -> Option<u64> {
    times
        .iter()
        .zip(revisions)
        .flat_map(|(times, revision)| times.range(revision + 1..))
        .map(|(_, it)| *it)
        .min()
}

/// Chooses the base and the files for a position of a run.
fn cut_of(
    line: &Line,
    run: &Run,
    position: Position,
    revisions: Option<Vec<Revision>>,
) -> Result<Cut, ArchiveError> {
    let Some(base) = run.bases.iter().rfind(|base| base.at <= position).copied() else {
        return Err(no_base(line, run, position)?);
    };
    let is_needed = |file: &ChangesFile| base.at < file.span.to && file.span.from < position;
    let files = run.files.iter().copied().filter(is_needed).collect();
    Ok(Cut { base, files, position, revisions, is_short: false })
}

/// Explains why a run has no base up to a position.
fn no_base(line: &Line, run: &Run, position: Position) -> Result<ArchiveError, ArchiveError> {
    let start = line.index.start.unwrap_or_default();
    let would_serve =
        |name: &Name| matches!(name, Name::Base { at, .. } if run.from.max(start) <= *at && *at <= position);
    if let Some(name) = line.damaged.keys().find(|name| would_serve(name)) {
        return Ok(line.missing(*name).into());
    }
    if let Some((span, false)) = run.after {
        return Ok(line.missing(Name::Changes(span)).into());
    }
    // A base is mentioned by a point after it, so search the points for a base that has disappeared.
    let first = run.bases.first().map(|base| base.at);
    for file in run.files.iter().filter(|file| first.is_none_or(|first| file.span.from < first)) {
        let mut points = line.read(*file)?;
        while points.next()?.is_some() {
            while let Some(block) = points.block()? {
                if let Block::Base(name) = block
                    && let Some(name) = Name::parse(&name).filter(would_serve)
                {
                    return Ok(line.missing(name).into());
                }
            }
        }
    }
    let to_ms = first.unwrap_or(run.to).unix_ms;
    Ok(match (run.after, first) {
        (None, Some(first)) => ArchiveError::TooEarly { first_ms: first.unix_ms },
        (None, None) => ArchiveError::InGap(Gap { from_ms: run.from.unix_ms, to_ms, cause: Cause::NoBase }),
        (Some((span, _)), _) => {
            ArchiveError::InGap(Gap { from_ms: span.from.unix_ms, to_ms, cause: Cause::Lost })
        }
    })
}
