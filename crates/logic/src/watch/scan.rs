//! A group of polls that moves through the journal together.

use std::collections::BTreeSet;

use super::index::Index;
use crate::kv::Journal;
use crate::kv::op::{Changes, Revision};

/// A place in the journal: a revision, and the number of changes of the next one. These are the `after` and the `skip`
/// of a read from there.
pub(super) type Position = (Revision, u64);

/// Polls, and the position up to which no change matches any of them.
#[derive(Default)]
pub(super) struct Scan {
    pub(super) position: Position,
    ids: BTreeSet<u64>,
    index: Index,
}

impl Scan {
    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.ids.contains(&id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.ids.iter().copied()
    }

    pub(super) fn insert(&mut self, id: u64, changes: &Changes) {
        self.ids.insert(id);
        self.index.insert(id, &changes.start, &changes.end);
    }

    /// Removes a poll. Returns whether it was in this scan.
    pub(super) fn remove(&mut self, id: u64, changes: &Changes) -> bool {
        let was_here = self.ids.remove(&id);
        if was_here {
            self.index.remove(id, &changes.start, &changes.end);
        }
        was_here
    }

    /// Moves towards `target` through a journal that has the changes after the position, until the budget is spent.
    /// Removes the polls that match, and returns each with the position of its first change. `request` returns the
    /// request of a poll.
    pub(super) fn advance<'a>(
        &mut self,
        journal: &Journal,
        target: Position,
        budget: &mut usize,
        request: impl Fn(u64) -> &'a Changes,
    ) -> Vec<(u64, Position)> {
        let (mut matched, mut covering) = (Vec::new(), Vec::new());
        for (revision, key) in journal.keys_after(self.position.0, self.position.1 as usize) {
            self.position = self.position.max((revision - 1, 0));
            if self.position >= target || *budget == 0 || self.is_empty() {
                return matched;
            }
            if let Some(key) = key {
                self.index.find(key, &mut covering);
            }
            *budget = budget.saturating_sub(1 + covering.len());
            for id in covering.drain(..).filter(|id| request(*id).after < revision) {
                self.remove(id, request(id));
                matched.push((id, self.position));
            }
            self.position.1 += 1;
        }
        self.position = (journal.revision(), 0);
        matched
    }

    /// Moves to a revision without seeing the changes before it. Removes the polls that may need them, and returns each
    /// with the position that it has reached.
    pub(super) fn jump_to<'a>(
        &mut self,
        revision: Revision,
        request: impl Fn(u64) -> &'a Changes,
    ) -> Vec<(u64, Position)> {
        let earlier = self.ids().filter(|id| request(*id).after < revision);
        let left: Vec<_> = earlier.map(|id| (id, self.position.max((request(id).after, 0)))).collect();
        for (id, _) in &left {
            self.remove(*id, request(*id));
        }
        self.position = (revision, 0);
        left
    }
}
