//! Executes selections: ranges as of any revision, counted, filtered and sorted.

use super::history::History;
use super::lock_keys::LockIndex;
use super::op::{KvError, OpResult, Order, Record, Select};
use super::read::Page;
use super::sorting::sort_window;
use super::tree::Tree;
use super::walk::{Steps, Walk};

/// Why a selection has no result.
pub(super) enum Stop {
    Rejected(KvError),
    /// It needs more steps than were allowed.
    TooLong,
}

/// The keys that a selection reads from.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) rows: &'a Tree,
    pub(super) locks: &'a LockIndex,
    pub(super) history: &'a History,
    pub(super) time_ms: u64,
}

impl<'a> Source<'a> {
    /// Executes a selection in at most `most` [steps](Steps), and returns their number with the result.
    pub(super) fn select(self, select: &'a Select, most: u64) -> Result<(OpResult, u64), Stop> {
        self.check_revision(select)?;
        let mut steps = Steps::up_to(most);
        let count =
            (select.count || select.count_only).then(|| self.count(select, &mut steps)).transpose()?;
        let (records, more) = if select.count_only {
            (Vec::new(), false)
        } else if select.order != Order::Key && self.count_now(&select.range) > steps.left() {
            // The sort would visit all these keys.
            return Err(Stop::TooLong);
        } else {
            self.walk(select, &mut steps, &|walk| self.page(select, walk))?
        };
        Ok((OpResult::Selected { records, more, count }, steps.used))
    }

    /// Like [`select`](Self::select), with the steps that decide below feature level
    /// `STORE_LEVELS` whether a transaction is too costly: a count visits every key.
    pub(super) fn select_by_scan(self, select: &'a Select, most: u64) -> Result<(OpResult, u64), Stop> {
        self.check_revision(select)?;
        let mut walk = Walk::new(self, select, None, Steps::up_to(most));
        let (records, more) =
            if select.count_only { (Vec::new(), false) } else { self.page(select, &mut walk)? };
        let count = (select.count || select.count_only).then(|| walk.count()).transpose()?;
        Ok((OpResult::Selected { records, more, count }, walk.steps.used))
    }

    pub(super) fn check_revision(self, select: &Select) -> Result<(), Stop> {
        if select.at == 0 { Ok(()) } else { self.history.check_readable(select.at).map_err(Stop::Rejected) }
    }

    /// Returns the records of the reply, and whether more follow.
    fn page(self, select: &Select, walk: &mut Walk<'a>) -> Result<(Vec<Record>, bool), Stop> {
        let mut page = Page::of_selection(select, self.time_ms);
        if select.order != Order::Key {
            let more = sort_window(select, walk, page.most + 1)?.into_iter().any(|past| !page.add(past));
            return Ok((page.records, more));
        }
        let mut passed = 0;
        while let Some(past) = walk.next_selected()? {
            if passed < select.offset {
                passed += 1;
            } else if !page.add(past) {
                return Ok((page.records, true));
            }
        }
        Ok((page.records, false))
    }
}
