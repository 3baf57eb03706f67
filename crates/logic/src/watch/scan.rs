//! A group of polls that moves through the journal together.

use std::collections::{BTreeMap, BTreeSet};

use super::index::Index;
use crate::kv::op::{Changes, Revision};
use crate::kv::{Found, Journal, Position};

/// A poll leaves its scan once it has this many matching changes. Its read finds the remaining changes cheaply, whereas
/// many such polls in a scan would delay all other polls.
const MANY: usize = 256;

/// Polls, and the position up to which their changes are known.
#[derive(Default)]
pub(super) struct Scan {
    pub(super) position: Position,
    ids: BTreeSet<u64>,
    index: Index,
    /// The polls with matching changes. Each stays until the scan has passed the whole revision of its last match.
    matches: BTreeMap<u64, Matches>,
}

#[derive(Clone, Copy)]
struct Matches {
    first: Position,
    last: Position,
    count: usize,
}

/// A poll that has left its scan, with the start of its read.
pub(super) type Left = (u64, Position, Option<Found>);

impl Scan {
    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Returns the revision up to which a poll has no changes; `None` if it is not in this scan.
    pub(super) fn passed(&self, id: u64) -> Option<Revision> {
        self.ids.contains(&id).then(|| self.matches.get(&id).map_or(self.position.0, |found| found.first.0))
    }

    /// Returns the revision up to which no poll has changes; `None` without polls.
    pub(super) fn passed_by_all(&self) -> Option<Revision> {
        let firsts = self.matches.values().map(|found| found.first.0);
        (!self.is_empty()).then(|| firsts.fold(self.position.0, Revision::min))
    }

    pub(super) fn insert(&mut self, id: u64, changes: &Changes) {
        self.ids.insert(id);
        self.index.insert(id, &changes.start, &changes.end);
    }

    /// Takes over the polls of a scan that has caught up with this one.
    pub(super) fn absorb<'a>(&mut self, other: Scan, request: impl Fn(u64) -> &'a Changes) {
        other.ids.into_iter().for_each(|id| self.insert(id, request(id)));
        self.matches.extend(other.matches);
    }

    /// Removes a poll, if it is in this scan.
    pub(super) fn remove(&mut self, id: u64, changes: &Changes) {
        if self.ids.remove(&id) {
            self.index.remove(id, &changes.start, &changes.end);
            self.matches.remove(&id);
        }
    }

    /// Moves towards `target` through a journal that has the changes after the position, until the budget is spent.
    /// Removes the polls that have changes, and returns them. `request` returns the request of a poll.
    pub(super) fn advance<'a>(
        &mut self,
        journal: &Journal,
        target: Position,
        budget: &mut usize,
        request: impl Fn(u64) -> &'a Changes,
    ) -> Vec<Left> {
        let mut left = Vec::new();
        let mut covering = Vec::new();
        let mut keys = journal.keys_after(self.position.0, self.position.1 as usize);
        loop {
            let Some((revision, key)) = keys.next() else {
                self.position = (journal.revision(), 0);
                break;
            };
            self.position = self.position.max((revision - 1, 0));
            if self.position >= target || *budget == 0 || self.is_empty() {
                break;
            }
            if let Some(key) = key {
                self.index.find(key, &mut covering);
            }
            *budget = budget.saturating_sub(1 + covering.len());
            let here = self.position;
            for id in covering.drain(..).filter(|id| request(*id).after < revision) {
                let found = self.matches.entry(id).or_insert(Matches { first: here, last: here, count: 0 });
                found.last = here;
                found.count += 1;
                if found.count == MANY {
                    left.push((id, found.first, Some(Found::MANY)));
                    self.remove(id, request(id));
                }
            }
            self.position.1 += 1;
        }
        let upto = self.position.0;
        let complete: Vec<_> = self.matches.extract_if(.., |_, found| found.last.0 < upto).collect();
        for (id, Matches { first, last, .. }) in complete {
            self.remove(id, request(id));
            left.push((id, first, Some(Found { last, upto })));
        }
        left
    }

    /// Goes back to a revision that all polls have passed, and forgets their later changes.
    pub(super) fn restart_after(&mut self, revision: Revision) {
        self.position = (revision, 0);
        self.matches.clear();
    }

    /// Moves to a revision without seeing the changes before it. Removes the polls that may need them, and returns
    /// them.
    pub(super) fn jump_to<'a>(
        &mut self,
        revision: Revision,
        request: impl Fn(u64) -> &'a Changes,
    ) -> Vec<Left> {
        let earlier = self.ids.iter().copied().filter(|id| request(*id).after < revision);
        let start = |id| (self.passed(id).expect("it is in this scan").max(request(id).after), 0);
        let left: Vec<Left> = earlier.map(|id| (id, start(id), Some(Found::MANY))).collect();
        for (id, ..) in &left {
            self.remove(*id, request(*id));
        }
        self.position = (revision, 0);
        left
    }
}
