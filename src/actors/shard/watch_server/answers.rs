//! Passes the results of reads on to their readers, a slice at a time.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use super::subscribers::PAGE_BYTES;
use super::{Reader, WatchServer};
use crate::actors::common::caller::Caller;
use crate::actors::shard::watching::{Delivery, Page};
use crate::logic::kv::op::{OpResult, Outcome, Reply};
use crate::logic::kv::{Excerpt, Journal};
use crate::logic::watch::{Step, WatchId};
use crate::messages::client::{Answer, ServerError};

/// The bytes of answers to send before the thread's other actors run, and the overhead charged for each part of an
/// answer.
const ANSWER_SLICE: usize = 1 << 20;
const ANSWER_OVERHEAD: usize = 512;

/// The bytes of unread events at which a subscriber's watchers are paused.
const ROOM: usize = 4 * PAGE_BYTES as usize;

/// The result of a read, and the readers that have not received it yet.
pub(super) struct Pending {
    pub(super) read: Excerpt,
    outcome: Arc<Outcome>,
    /// The number of a copy of the store from before a compaction. The read is still to be repeated on that copy, which
    /// may give a more complete outcome.
    copy: Option<u64>,
    /// The shared page of events, created when the first subscriber gets them.
    page: Option<Arc<Page>>,
    readers: Vec<Reader>,
}

impl Pending {
    pub(super) fn new(read: Excerpt, outcome: Outcome, readers: Vec<Reader>) -> Pending {
        Pending { read, outcome: Arc::new(outcome), copy: None, page: None, readers }
    }

    pub(super) fn readers(&self) -> &[Reader] {
        &self.readers
    }
}

fn size(outcome: &Outcome) -> usize {
    outcome.as_ref().map_or(ANSWER_OVERHEAD, |it| ANSWER_OVERHEAD * it.result.parts() + it.result.payload())
}

impl WatchServer {
    pub(super) fn note_read(&mut self, outcomes: Vec<Outcome>) {
        self.is_reading = false;
        let floor = self.watchers.journal().map_or(0, Journal::floor);
        for outcome in outcomes {
            let (read, readers) = self.reads.pop_front().expect("each outcome has its read");
            // A read from before a compaction is answered from a copy of the store that was taken earlier. That
            // includes a read that starts exactly at the floor: the journal has its changes, but may lack their
            // previous records.
            if read.changes.after > floor {
                self.answers.push_back(Pending::new(read, outcome, readers));
                continue;
            }
            let mut by_copy = BTreeMap::<_, Vec<Reader>>::new();
            for reader in readers {
                let first = match &reader {
                    Reader::Client(_, first) => Some(*first),
                    Reader::Subscription(id) | Reader::Part(id, _) => self.subscriptions.first_copy(*id),
                };
                let copy = first.and_then(|first| self.copies.find(read.changes.after, first));
                by_copy.entry(copy).or_default().push(reader);
            }
            for (copy, readers) in by_copy {
                self.answers
                    .push_back(Pending { copy, ..Pending::new(read.clone(), outcome.clone(), readers) });
            }
        }
    }

    pub(super) fn answer_slice(&mut self) {
        let mut bytes = 0;
        while bytes < ANSWER_SLICE
            && let Some(mut pending) = self.answers.pop_front()
        {
            if let Some(outcome) = pending.copy.take().and_then(|copy| self.copies.read(copy, &pending.read))
            {
                pending.outcome = Arc::new(outcome);
                bytes += ANSWER_SLICE / 16;
            }
            while bytes < ANSWER_SLICE
                && let Some(reader) = pending.readers.pop()
            {
                bytes += match reader {
                    Reader::Client(watcher, first_copy) => {
                        self.answer_client(watcher.caller, first_copy, &pending)
                    }
                    Reader::Subscription(id) => self.answer_subscription(id, &mut pending),
                    Reader::Part(_, reply) => {
                        let _ = reply.send(Outcome::clone(&pending.outcome));
                        size(&pending.outcome)
                    }
                };
            }
            if !pending.readers.is_empty() {
                self.answers.push_front(pending);
            }
        }
    }

    /// Delivers the result. Returns its cost, in bytes charged against `ANSWER_SLICE`.
    fn answer_client(&mut self, caller: Caller, first_copy: u64, pending: &Pending) -> usize {
        let changes = &pending.read.changes;
        // The permission was checked when the poll arrived, which may be seconds ago.
        let checked = if caller.is_outdated() { Err(ServerError::rights_have_changed()) } else { Ok(()) };
        let result = checked.and_then(|()| Outcome::clone(&pending.outcome).map_err(ServerError::of_store));
        if let Ok(Reply { result: OpResult::Changes { events, upto, skip }, .. }) = &result {
            self.spec.counts.events.fetch_add(events.len() as u64, Ordering::Relaxed);
            let next = ((*upto, *skip), changes.start.clone(), changes.end.clone());
            if self.expected[0].len() < self.spec.max_polls {
                let known = self.expected[0].entry(next).or_insert(first_copy);
                *known = first_copy.min(*known);
            }
        }
        self.open -= 1;
        caller.answer(result.map(Answer::Kv));
        size(&pending.outcome)
    }

    /// Delivers the result. Returns its cost, in bytes charged against `ANSWER_SLICE`.
    fn answer_subscription(&mut self, id: WatchId, pending: &mut Pending) -> usize {
        let (subscriber, number) = id;
        let Some(inbox) = self.inboxes.get(&subscriber) else { return ANSWER_OVERHEAD };
        let (events, to) = match &*pending.outcome {
            Ok(Reply { result: OpResult::Changes { events, upto, skip }, .. }) => (events, (*upto, *skip)),
            Ok(_) => unreachable!("a read of changes has changes as its result"),
            Err(error) => {
                self.subscriptions.cancel(id, &mut self.watchers);
                self.deliver(subscriber, Delivery::Failed { number, error: Box::new(error.clone()) });
                return ANSWER_OVERHEAD;
            }
        };
        let budget = &self.spec.memory.responses;
        let has_memory = pending.page.is_some() || !budget.is_overdrawn();
        let has_room = has_memory && inbox.unread.load(Ordering::Relaxed) < ROOM;
        let span = (pending.read.changes.after, to);
        match self.subscriptions.settle(id, span, !events.is_empty(), has_room) {
            Step::Nothing => {}
            Step::Large(revision) => self.deliver(subscriber, Delivery::Large { number, revision }),
            Step::Send(upto) => {
                let page = pending.page.get_or_insert_with(|| {
                    // Charge twice: for the records, which may outlive the history, and for their encoded form.
                    let memory = budget.overdraw(2 * size(&pending.outcome));
                    Arc::new(Page { read: pending.outcome.clone(), encoded: OnceLock::new(), memory })
                });
                let unread = inbox.occupy(page.memory.bytes() / 2);
                self.spec.counts.events.fetch_add(events.len() as u64, Ordering::Relaxed);
                self.deliver(subscriber, Delivery::Events { number, page: page.clone(), upto, unread });
            }
        }
        ANSWER_OVERHEAD
    }
}
