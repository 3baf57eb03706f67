//! Reads the changes of a line in order, without duplicates, and reports missing ones. Used by `history` and `undo`.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;

use super::format::{Block, Change, Point, common_prefix};
use super::index::{ChangesFile, Run};
use super::line::Line;
use super::names::{Name, Position};
use super::{ArchiveError, Damage};
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Lifetime, Revision, Revisions};

/// How far a change's timestamp may lie outside the interval in its file's name. Each shard has its own clock.
pub(crate) const SKEW_MS: u64 = 5000;

/// The revision of a shard that has had no change.
const UNCHANGED: Revision = 1;

/// A range of changes that is missing from the archive.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Hole {
    #[serde(flatten)]
    pub cause: Lack,
    /// The time of the last point before the hole, if there is one.
    pub from_ms: Option<u64>,
    /// The time from which changes are available again.
    #[serde(skip)]
    pub to_ms: u64,
    /// The missing revisions of each affected shard.
    #[serde(skip)]
    pub revisions: BTreeMap<ShardId, Revisions>,
    /// The total number of shards.
    #[serde(skip)]
    pub shards: u32,
}

/// The cause of a `Hole`.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "cause", rename_all = "snake_case")]
pub(crate) enum Lack {
    /// The changes are older than the line.
    Start,
    /// The cluster's history dropped the changes before a follower saved them.
    Lost,
    /// The file with the changes is missing or damaged.
    File { file: String, problem: String },
    /// The changes are newer than the line, and the cluster's history has dropped them.
    End,
}

/// An item that a walk yields.
pub(crate) enum Found {
    /// A change. Its TTLs are the time remaining at [`Walk::now_ms`].
    Change(ShardId, Change),
    Hole(Hole),
}

/// A cursor over a range of a line, which reads one file at a time. It stays valid while a follower merges files.
#[derive(Clone, Debug)]
pub(crate) struct Walk {
    /// The reference time for the remaining TTLs of the changes.
    pub now_ms: u64,
    /// A prefix of all wanted keys.
    prefix: Bytes,
    /// Files that end at or before this position have been read.
    cursor: Position,
    /// The sum of the shards' revisions at which the range ends.
    end: u128,
    /// For each shard, the last revision to yield, because another walk has read the later ones. Empty: no limit.
    limits: Vec<Revision>,
    /// Whether the walk reports a hole that precedes its first point.
    looks_back: bool,
    /// The start position of the first file read, and the revisions just before its first point.
    first: Option<(Position, Vec<Revision>)>,
    /// The revision up to which each shard has been read.
    reached: Vec<Revision>,
    /// The time of the last point read.
    reached_ms: Option<u64>,
}

fn files(line: &Line) -> Vec<(&Run, ChangesFile)> {
    line.index.runs.iter().flat_map(|run| run.files.iter().map(move |file| (run, *file))).collect()
}

fn first_point(line: &Line, file: ChangesFile) -> Result<Point, ArchiveError> {
    Ok(line.read(file)?.next()?.expect("an intact file has a point"))
}

/// Counts, by binary search, the files whose first point satisfies `holds`. These files must precede all others.
fn count_files(line: &Line, holds: impl Fn(&Point) -> bool) -> Result<usize, ArchiveError> {
    let files = files(line);
    let (mut low, mut high) = (0, files.len());
    while low < high {
        let middle = low + (high - low) / 2;
        if holds(&first_point(line, files[middle].1)?) { low = middle + 1 } else { high = middle }
    }
    Ok(low)
}

impl From<Damage> for Lack {
    fn from(Damage { file, problem, .. }: Damage) -> Lack {
        Lack::File { file, problem }
    }
}

impl Line {
    fn last_file(&self) -> Result<ChangesFile, ArchiveError> {
        let last = files(self).last().map(|(_, file)| *file);
        last.ok_or_else(|| self.damage().next().map_or(ArchiveError::NoBase, |damage| damage.clone().into()))
    }

    pub(crate) fn last_point(&mut self) -> Result<Point, ArchiveError> {
        self.avoiding_damage(|line| line.verify_changes(line.last_file()?))
    }

    pub(crate) fn shards(&mut self) -> Result<u32, ArchiveError> {
        self.avoiding_damage(|line| Ok(first_point(line, line.last_file()?)?.shards.len() as u32))
    }

    /// Returns the first and last time of the line's changes, regardless of bases and of holes in between.
    pub(crate) fn changes_ms(&self) -> (u64, u64) {
        let runs = || self.index.runs.iter().filter(|run| !run.files.is_empty());
        let first_ms = runs().next().map_or(0, |run| run.from.unix_ms);
        (first_ms, runs().next_back().map_or(0, |run| run.to.unix_ms))
    }
}

impl Walk {
    /// Creates a walk over the files with the changes between two times, narrowed to `revisions` unless that is empty.
    pub(crate) fn new(
        line: &mut Line,
        (since_ms, until_ms): (Option<u64>, Option<u64>),
        revisions: &BTreeMap<ShardId, Revisions>,
        now_ms: u64,
    ) -> Result<Walk, ArchiveError> {
        // A listing that races with a merge can miss both the merged file and its inputs.
        if line.index.runs.iter().any(|run| matches!(run.after, Some((_, false)))) {
            line.list()?;
        }
        let named = |point: &Point| {
            let shards = point.shards.iter().zip(1..);
            Vec::from_iter(shards.filter_map(|(it, id)| Some((it.after, *revisions.get(&ShardId(id))?))))
        };
        let (cursor, end) = line.avoiding_damage(|line| {
            let last = line.last_file()?;
            let files = Vec::from_iter(files(line).into_iter().map(|(_, file)| file.span));
            let mut since_ms = since_ms.unwrap_or(0);
            let mut count = files.len();
            if !revisions.is_empty() {
                let before =
                    count_files(line, |point| named(point).iter().all(|(after, it)| *after < it.min))?;
                // Other shards' parts of a deletion may be slightly older, so choose the first file by time.
                since_ms = since_ms.max(files[..before].last().map_or(0, |span| span.from.unix_ms));
                count = count_files(line, |point| named(point).iter().any(|(after, it)| *after < it.max))?;
            }
            // File times can be out of order if the clock was wrong for a while.
            let first = files.iter().find(|span| span.to.unix_ms.saturating_add(SKEW_MS) >= since_ms);
            let until_ms = until_ms.unwrap_or(u64::MAX).saturating_add(SKEW_MS);
            let end = match files[..count].iter().rfind(|span| span.from.unix_ms <= until_ms) {
                Some(span) if *span == last.span => u128::MAX,
                span => span.map_or(0, |span| span.to.sum),
            };
            Ok((first.unwrap_or(&last.span).from, end))
        })?;
        Ok(Walk {
            now_ms,
            prefix: Bytes::new(),
            cursor,
            end,
            limits: Vec::new(),
            looks_back: true,
            first: None,
            reached: Vec::new(),
            reached_ms: None,
        })
    }

    /// Lets the walk skip changes of keys outside of this range more quickly.
    pub(crate) fn within(self, start: &Bytes, end: &[u8]) -> Walk {
        Walk { prefix: common_prefix(start, end), ..self }
    }

    /// Makes the walk go on to the end of the line.
    pub(crate) fn endless(self) -> Walk {
        Walk { end: u128::MAX, ..self }
    }

    /// Steps backwards through this walk's range. Returns a walk over the last file if `later` is `None`, and otherwise
    /// over the file before those that `later` has read. Returns `None` once the start is reached.
    pub(crate) fn backwards(&self, line: &Line, later: Option<&Walk>) -> Option<Walk> {
        let mut walk = self.clone();
        let mut spans = files(line).into_iter().map(|(_, file)| file.span);
        let span = match later {
            None => spans.rfind(|span| span.from.sum < self.end),
            Some(later) if later.looks_back => return None,
            Some(later) => {
                let (from, limits) = later.first.clone().expect("a walk that has ended has read a point");
                walk.end = later.end.min(from.sum);
                walk.limits = limits;
                spans.rfind(|span| span.from < from)
            }
        };
        walk.cursor = span.map_or(self.cursor, |span| span.from.max(self.cursor));
        walk.looks_back = walk.cursor == self.cursor;
        Some(walk)
    }

    /// Returns the revision of each shard up to which the changes were read.
    pub(crate) fn reached(&self) -> &[Revision] {
        &self.reached
    }

    /// Reads the next file, and returns whether there was one. Passes the holes and the changes of wanted keys to
    /// `found`. The changes of each shard arrive oldest first.
    pub(crate) fn step(
        &mut self,
        line: &mut Line,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        found: &mut dyn FnMut(Found),
    ) -> Result<bool, ArchiveError> {
        line.avoiding_damage(|line| {
            // If the last files turned out to be damaged, step back to an intact one to learn the last revisions.
            let last = line.last_file()?;
            if self.first.is_none() && last.span.to <= self.cursor {
                self.cursor = last.span.from;
            }
            let files = files(line);
            let place = files.partition_point(|(_, file)| file.span.to <= self.cursor);
            let Some(&(run, file)) = files.get(place) else { return Ok(false) };
            let sum = Position::new(self.reached.iter().copied(), 0).sum;
            if self.first.is_some() && sum >= self.end && (file.span.from.sum <= sum || sum > self.end) {
                return Ok(false);
            }
            let mut points = line.read(file)?;
            while let Some(point) = points.next()? {
                let before = place.checked_sub(1).map(|place| files[place].1);
                if let Some(hole) = self.begin(line, &point, (run, file), before) {
                    found(Found::Hole(hole));
                }
                if Position::new(point.shards.iter().map(|shard| shard.after), 0).sum >= self.end {
                    return Ok(false);
                }
                // Buffer the changes, so that none is yielded before the whole point has been verified.
                let mut changes = Vec::new();
                while let Some(block) = points.block_for(Some(&self.prefix))? {
                    let Block::Changes(shard, all) = block else { continue };
                    let at = shard.0 as usize - 1;
                    let new = self.reached[at] + 1..=self.limits.get(at).copied().unwrap_or(Revision::MAX);
                    let is_new = |it: &Change| new.contains(&it.event.revision());
                    let wanted = all.into_iter().filter(|it| is_new(it) && is_wanted(&it.event.record.key));
                    changes.extend(wanted.map(|change| (shard, change)));
                }
                for (shard, change) in changes.into_iter().rev() {
                    found(Found::Change(shard, change.aged(point.unix_ms, self.now_ms)));
                }
                for (reached, shard) in self.reached.iter_mut().zip(&point.shards) {
                    *reached = shard.revision.max(*reached);
                }
                self.reached_ms = Some(point.unix_ms);
            }
            self.cursor = file.span.to;
            Ok(true)
        })
    }

    /// Advances to the start of `point`, and returns the hole that this skips, if any. `before` is the previous file.
    fn begin(
        &mut self,
        line: &Line,
        point: &Point,
        (run, file): (&Run, ChangesFile),
        before: Option<ChangesFile>,
    ) -> Option<Hole> {
        let afters = Vec::from_iter(point.shards.iter().map(|shard| shard.after));
        let from = file.span.from;
        if self.first.is_none() {
            self.first = Some((from, afters.clone()));
            if !self.looks_back || before.is_some_and(|before| from.sum <= before.span.to.sum) {
                self.reached.clone_from(&afters);
            }
        }
        self.reached.resize(afters.len().max(self.reached.len()), UNCHANGED);
        let mut revisions = BTreeMap::new();
        for ((reached, after), id) in self.reached.iter_mut().zip(&afters).zip(1..) {
            if *reached < *after {
                revisions.insert(ShardId(id), Revisions { min: *reached + 1, max: *after });
                *reached = *after;
            }
        }
        if revisions.is_empty() {
            return None;
        }
        let mut from_ms = before.map(|before| before.span.to.unix_ms).max(self.reached_ms);
        let cause = match run.after {
            Some((span, false)) => line.missing(Name::Changes(span)).into(),
            Some((span, true)) if before.is_some() => {
                // The `Lost` marker shows how long the cluster was idle before the lost changes.
                if before.is_some_and(|before| before.span.to.sum == span.from.sum) {
                    from_ms = Some(span.from.unix_ms);
                }
                Lack::Lost
            }
            _ => Lack::Start,
        };
        Some(Hole { cause, from_ms, to_ms: from.unix_ms + 1, revisions, shards: afters.len() as u32 })
    }

    /// Returns the hole that a damaged file leaves after the last readable file, if the walk has reached that far.
    pub(crate) fn last_hole(&self, line: &Line) -> Option<Hole> {
        let last = line.last_file().ok().filter(|last| last.span.to <= self.cursor)?;
        let sum = Position::new(self.reached.iter().copied(), 0).sum.max(last.span.to.sum);
        let is_beyond = |name: &Name| matches!(name, Name::Changes(span) if sum < span.to.sum);
        let (name, damage) = line.damaged.iter().rfind(|(name, _)| is_beyond(name))?;
        let later = |(reached, id): (&Revision, u32)| (ShardId(id), Revisions { min: reached + 1, max: 0 });
        Some(Hole {
            cause: damage.clone().into(),
            from_ms: Some(last.span.to.unix_ms),
            to_ms: name.end().unix_ms + 1,
            revisions: self.reached.iter().zip(1..).map(later).collect(),
            shards: self.reached.len() as u32,
        })
    }
}

impl Change {
    /// Converts TTLs that were read at `read_ms` to the time remaining at `now_ms`.
    pub(crate) fn aged(mut self, read_ms: u64, now_ms: u64) -> Change {
        for record in std::iter::once(&mut self.event.record).chain(&mut self.event.previous) {
            if let Lifetime::Ttl(left_ms @ 1..) = &mut record.lifetime {
                *left_ms = left_ms.saturating_add(read_ms).saturating_sub(now_ms);
            }
        }
        self
    }
}
