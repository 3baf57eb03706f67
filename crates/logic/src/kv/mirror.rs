//! The newest changes of a shard, on a node that has no replica of it.

use std::collections::VecDeque;

use super::changes::Excerpt;
use super::history::History;
use super::journal::{Change, Journal};
use super::lock_keys::LockIndex;
use super::op::{Event, Lifetime, Outcome, Record, Revision};
use super::row::{Expiry, Meta, Row};
use super::select::Source;
use super::tree::Tree;

/// The approximate memory of a change without its keys and values, in bytes.
const CHANGE_BYTES: usize = 256;

/// A history that is made from events, and has no store. Positions within a revision differ from those at a replica.
pub struct Mirror {
    history: History,
    /// Stays empty: each change has its whole records.
    rows: Tree,
    /// The last revision and the size of each batch of events.
    batches: VecDeque<(Revision, usize)>,
    bytes: usize,
}

fn row(record: &Record) -> Row {
    let expiry =
        if let Lifetime::Lease(lease) = record.lifetime { Expiry::Lease(lease) } else { Expiry::Never };
    let meta = Meta { version: record.version, created: record.created, modified: record.modified, expiry };
    Row::new(&record.key, meta, &record.value)
}

impl Mirror {
    /// Creates a mirror for the changes after a revision.
    pub fn after(revision: Revision) -> Mirror {
        let history = History::new(revision, revision, revision);
        Mirror { history, rows: Tree::default(), batches: VecDeque::new(), bytes: 0 }
    }

    /// Returns the keys that have changed.
    pub fn journal(&self) -> &Journal {
        self.history.journal()
    }

    /// Adds the events of the next whole revisions, and keeps about `most` bytes of earlier ones.
    pub fn push(&mut self, events: &[Event], upto: Revision, most: usize) {
        // The store has withheld the only record that a deletion has.
        if events.iter().any(|event| event.is_deletion() && event.previous.is_none()) {
            *self = Mirror::after(upto);
            return;
        }
        while self.bytes > most
            && let Some((last, bytes)) = self.batches.pop_front()
        {
            self.bytes -= bytes;
            self.history.forget_while(|revision, _| revision <= last);
        }
        self.history.extend(events.iter().map(|event| {
            let new = (!event.is_deletion()).then(|| row(&event.record));
            let old = event.previous.as_ref().map(row);
            Change::new(event.revision(), old.into(), new.into())
        }));
        self.history.reach(upto);
        let bytes = CHANGE_BYTES + events.iter().map(|event| CHANGE_BYTES + event.payload()).sum::<usize>();
        self.batches.push_back((upto, bytes));
        self.bytes += bytes;
    }

    /// Reads changes that a search of the journal has found. Returns `None` if only a replica can answer.
    pub fn excerpt(&self, excerpt: &Excerpt) -> Option<Outcome> {
        let locks = &LockIndex::default();
        let source = Source { rows: &self.rows, locks, history: &self.history, time_ms: 0 };
        excerpt.found.map(|_| source.excerpt(excerpt)).filter(Result::is_ok)
    }
}
