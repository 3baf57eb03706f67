//! Derives the contents of a line from its file names alone: which files lead to a position, and where the gaps are.

use std::cmp::Reverse;

use super::names::{Name, Position, Span};

/// A file of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChangesFile {
    pub span: Span,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Base {
    pub at: Position,
    pub followed_s: u64,
    pub bytes: u64,
}

impl ChangesFile {
    pub(crate) fn name(self) -> Name {
        Name::Changes(self.span)
    }
}

impl Base {
    pub(crate) fn name(self) -> Name {
        Name::Base { at: self.at, followed_s: self.followed_s }
    }
}

/// A stretch of a line in which no change is missing. It can be restored from its first base onwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub from: Position,
    /// The end of the run. Its time is the last at which the cluster is known to have had these revisions.
    pub to: Position,
    /// Each file begins and ends later than the one before. There are none if the run is a single base.
    pub files: Vec<ChangesFile>,
    pub bases: Vec<Base>,
    /// The break between the previous run, or the start of the line, and this run. The flag is true if the break is
    /// expected, as when a `Lost` marker records it, and false if a file is missing.
    pub after: Option<(Span, bool)>,
}

/// An interval that cannot be restored, in milliseconds since 1970. Both ends are exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    pub from_ms: u64,
    pub to_ms: u64,
    pub cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The cluster's history dropped changes before a follower saved them.
    Lost,
    /// No follower was active. The changes were saved later, but without consistent cuts between them.
    Late,
    /// The changes were saved, but the next base was not complete yet.
    NoBase,
    /// This file is missing or damaged.
    Missing(Name),
}

/// The files of a line.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    /// All names with the sizes of their files.
    pub names: Vec<(Name, u64)>,
    /// The start of the line. Earlier files have expired.
    pub start: Option<Position>,
    /// The runs, ordered by position.
    pub runs: Vec<Run>,
    /// The redundant files, each paired with a file that contains all its changes.
    pub covered: Vec<(ChangesFile, ChangesFile)>,
    /// The file that reaches furthest. A follower continues after it.
    pub tip: Option<ChangesFile>,
}

impl Index {
    pub(crate) fn new(mut names: Vec<(Name, u64)>) -> Index {
        names.sort_unstable();
        let mut index = Index::default();
        let mut files = Vec::new();
        let mut bases = Vec::new();
        let mut lost = Vec::new();
        for &(name, bytes) in &names {
            match name {
                Name::Base { at, followed_s } => bases.push(Base { at, followed_s, bytes }),
                Name::Changes(span) => files.push(ChangesFile { span, bytes }),
                Name::Start(at) => index.start = Some(at),
                Name::Lost(span) => lost.push(span),
                Name::Late(_) | Name::Idle(_) => {}
            }
        }
        files.sort_by_key(|file| (file.span.from, Reverse(file.span.to)));
        files.into_iter().for_each(|file| index.add_file(file));
        let start = index.start.unwrap_or_default();
        bases.into_iter().filter(|base| base.at >= start).for_each(|base| index.add_base(base));
        index.explain_breaks(&lost);
        for (name, _) in &names {
            if let Name::Idle(span) = name {
                index.add_idle_time(*span);
            }
        }
        assert!(index.runs.is_sorted_by_key(|run| run.from), "lookups search the runs by position");
        Index { names, ..index }
    }

    /// Extends the last run, if the marker follows its last point. Otherwise a file with changes may be missing.
    fn add_idle_time(&mut self, Span { from, to }: Span) {
        if self.tip.is_none_or(|tip| tip.span.to == from)
            && let Some(run) = self.runs.last_mut().filter(|run| run.to.sum == to.sum)
        {
            run.to = run.to.max(to);
        }
    }

    /// Adds a file to the runs. Files must be added in order of their start, the longest first among equals.
    fn add_file(&mut self, file: ChangesFile) {
        if let Some(tip) = self.tip.filter(|tip| file.span.to <= tip.span.to) {
            return self.covered.push((file, tip));
        }
        self.tip = Some(file);
        let Span { from, to } = file.span;
        if self.start.is_some_and(|start| to <= start) {
            return;
        }
        match self.runs.last_mut().filter(|run| from <= run.to) {
            Some(run) => {
                run.to = to;
                run.files.push(file);
            }
            None => self.runs.push(Run { from, to, files: vec![file], bases: Vec::new(), after: None }),
        }
    }

    fn add_base(&mut self, base: Base) {
        let place = self.runs.partition_point(|run| run.from <= base.at);
        // The base of an idle cluster has the revisions of the last point, and a later time.
        match self.runs[..place].last_mut().filter(|run| base.at.sum <= run.to.sum) {
            Some(run) => {
                run.to = run.to.max(base.at);
                run.bases.push(base);
            }
            None => {
                let run =
                    Run { from: base.at, to: base.at, files: Vec::new(), bases: vec![base], after: None };
                self.runs.insert(place, run);
            }
        }
    }

    fn explain_breaks(&mut self, lost: &[Span]) {
        let last_file = self.tip.map(|tip| tip.span.to);
        let mut reached = self.start;
        for place in 0..self.runs.len() {
            let Run { from: to, to: end, .. } = self.runs[place];
            if let Some(mut from) = reached.filter(|reached| *reached < to) {
                let record = lost.iter().find(|lost| lost.from.sum <= from.sum && to <= lost.to);
                // The `Lost` marker also shows how long the cluster was idle before the lost changes.
                if let Some(lost) = record.filter(|lost| from < lost.from && lost.from < to && place > 0) {
                    from = lost.from;
                    self.runs[place - 1].to = from;
                }
                // A follower may end after it has saved a base, and before it has saved the changes up to that base.
                let is_ahead = last_file.is_some_and(|last_file| last_file < to);
                self.runs[place].after = Some((Span { from, to }, record.is_some() || is_ahead));
            }
            reached = Some(end);
        }
    }

    pub(crate) fn bases(&self) -> impl DoubleEndedIterator<Item = Base> {
        self.runs.iter().flat_map(|run| run.bases.iter().copied())
    }

    /// Returns the first and the last time that can be restored.
    pub(crate) fn reach_ms(&self) -> Option<(u64, u64)> {
        let last = self.runs.iter().rfind(|run| !run.bases.is_empty())?;
        Some((self.bases().next()?.at.unix_ms, last.to.unix_ms))
    }

    /// Returns the changes after the last run that a marker of idle time proves to have been saved.
    pub(crate) fn missing_end(&self) -> Option<Span> {
        let from = self.runs.last()?.to;
        self.names.iter().find_map(|(name, _)| match name {
            Name::Idle(idle) if from.sum < idle.from.sum => Some(Span { from, to: idle.from }),
            _ => None,
        })
    }

    /// Whether the last saved change can be restored.
    pub(crate) fn is_restorable(&self) -> bool {
        self.runs.last().is_some_and(|run| !run.bases.is_empty())
    }

    /// Returns the gaps from the start of the line to its last change, in the order of their times.
    pub(crate) fn gaps(&self) -> Vec<Gap> {
        let gap = |Span { from, to }, cause| Gap { from_ms: from.unix_ms, to_ms: to.unix_ms, cause };
        let mut gaps = Vec::new();
        for run in &self.runs {
            let cause =
                run.after.map(
                    |(span, is_recorded)| {
                        if is_recorded { Cause::Lost } else { Cause::Missing(Name::Changes(span)) }
                    },
                );
            let based = run.bases.first().map_or(run.to, |base| base.at);
            match run.after.zip(cause) {
                Some(((span, _), cause)) => gaps.push(gap(Span { from: span.from, to: based }, cause)),
                None if run.bases.is_empty() => {
                    gaps.push(gap(Span { from: run.from, to: based }, Cause::NoBase))
                }
                None => {}
            }
        }
        let start = self.bases().next().map(|base| base.at);
        gaps.extend(self.names.iter().filter_map(|(name, _)| match name {
            Name::Late(span) if start.is_some_and(|start| start < span.to) => Some(gap(*span, Cause::Late)),
            _ => None,
        }));
        gaps.sort_by_key(|gap| (gap.from_ms, gap.to_ms));
        gaps
    }

    /// Returns the first and the last time of each period that can be restored.
    pub(crate) fn periods(&self) -> Vec<(u64, u64)> {
        let late = Vec::from_iter(self.gaps().into_iter().filter(|gap| gap.cause == Cause::Late));
        let mut periods = Vec::new();
        for run in &self.runs {
            let Some(mut from_ms) = run.bases.first().map(|base| base.at.unix_ms) else { continue };
            for gap in late.iter().filter(|gap| gap.from_ms < run.to.unix_ms) {
                if gap.from_ms >= from_ms {
                    periods.push((from_ms, gap.from_ms));
                }
                from_ms = from_ms.max(gap.to_ms);
            }
            if from_ms <= run.to.unix_ms {
                periods.push((from_ms, run.to.unix_ms));
            }
        }
        periods
    }
}
