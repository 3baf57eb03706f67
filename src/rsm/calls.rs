//! The commands and queries that wait in a copy. Times are durations since the copy started.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::StateMachine;
use super::error::Error;
use super::format::EntryId;
use crate::logic::clerk::ClerkError;

/// The commands of one entry have at most this size, unless it has only one.
const ENTRY_BYTES: usize = 256 << 10;

/// What a command adds to an entry besides its bytes, at most.
const COMMAND_OVERHEAD_BYTES: usize = 5;

/// Takes the outcome of a call.
pub(super) trait Caller {
    type Reply;

    fn has_gone(&self) -> bool;
    fn answer(self, outcome: Result<Self::Reply, Error>);
}

/// A command, or an upgrade if it has no bytes.
pub(super) struct Submission<C> {
    pub command: Option<Bytes>,
    pub deadline: Duration,
    /// `None` once it has an answer.
    pub caller: Option<C>,
}

impl<C: Caller> Submission<C> {
    fn fail(&mut self, error: &Error) {
        if let Some(caller) = self.caller.take() {
            caller.answer(Err(error.clone()));
        }
    }
}

/// An entry of this copy that it has not applied yet.
struct Written<C> {
    submissions: VecDeque<Submission<C>>,
    /// Its index in the log, once the store has acknowledged it.
    index: Option<u64>,
}

/// The commands of a copy, from their submission to their reply.
pub(super) struct Commands<C> {
    queued: VecDeque<Submission<C>>,
    written: BTreeMap<EntryId, Written<C>>,
    last_id: EntryId,
    /// Shrinks if the store has a lower limit.
    entry_bytes: usize,
}

/// The commands for the next entry.
pub(super) struct Batch {
    pub id: EntryId,
    pub commands: Vec<Option<Bytes>>,
    /// The latest deadline of their callers.
    pub deadline: Duration,
}

impl<C: Caller> Commands<C> {
    pub fn new(writer: u64) -> Commands<C> {
        let last_id = EntryId { writer, number: 0 };
        Commands { queued: VecDeque::new(), written: BTreeMap::new(), last_id, entry_bytes: ENTRY_BYTES }
    }

    pub fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.written.is_empty()
    }

    pub fn push(&mut self, submission: Submission<C>) {
        self.queued.push_back(submission);
    }

    /// Takes the commands for one entry, if any wait. Those whose callers have gone are dropped.
    pub fn next_batch(&mut self) -> Option<Batch> {
        let mut submissions = VecDeque::new();
        let mut bytes = 0;
        while let Some(next) = self.queued.pop_front() {
            if next.caller.as_ref().is_none_or(C::has_gone) {
                continue;
            }
            bytes += next.command.as_ref().map_or(0, Bytes::len) + COMMAND_OVERHEAD_BYTES;
            if bytes > self.entry_bytes && !submissions.is_empty() {
                self.queued.push_front(next);
                break;
            }
            submissions.push_back(next);
        }
        let deadline = submissions.iter().map(|submission| submission.deadline).max()?;
        let commands = submissions.iter().map(|submission| submission.command.clone()).collect();
        self.last_id.number += 1;
        self.written.insert(self.last_id, Written { submissions, index: None });
        Some(Batch { id: self.last_id, commands, deadline })
    }

    /// Returns whether this copy has written the entry, and still waits for it.
    pub fn is_written(&self, id: EntryId) -> bool {
        self.written.contains_key(&id)
    }

    pub fn acknowledged(&mut self, id: EntryId, index: u64) {
        if let Some(written) = self.written.get_mut(&id) {
            written.index = Some(index);
        }
    }

    /// Handles that the store has refused an entry of this size as too large. Its commands are written again in smaller
    /// entries, so that only one that is too large by itself fails.
    pub fn too_large(&mut self, id: EntryId, bytes: usize, error: ClerkError) {
        if self.written.get(&id).is_none_or(|written| written.submissions.len() == 1) {
            return self.failed(id, error);
        }
        self.entry_bytes = self.entry_bytes.min(bytes / 2);
        self.write_again(id);
    }

    fn write_again(&mut self, id: EntryId) {
        let submissions = self.written.remove(&id).map(|written| written.submissions).unwrap_or_default();
        submissions.into_iter().rev().for_each(|submission| self.queued.push_front(submission));
    }

    /// Handles that a write has failed. If its outcome is unknown, writing it again could apply its commands twice.
    pub fn failed(&mut self, id: EntryId, error: ClerkError) {
        if mutant!(SubmitsAgain) && error.is_maybe() {
            return self.write_again(id);
        }
        let error = Error::Store(error);
        if let Some(mut written) = self.written.remove(&id) {
            written.submissions.iter_mut().for_each(|submission| submission.fail(&error));
        }
    }

    /// Passes on the reply to the next command of an entry, if this copy has written it.
    pub fn applied(&mut self, id: EntryId, reply: C::Reply) {
        let Some(written) = self.written.get_mut(&id) else { return };
        let submission = written.submissions.pop_front().expect("an entry has a submission for each command");
        if written.submissions.is_empty() {
            self.written.remove(&id);
        }
        if let Some(caller) = submission.caller {
            caller.answer(Ok(reply));
        }
    }

    /// Fails the commands of the entries that the copy has passed without applying them, by means of a snapshot.
    pub fn passed(&mut self, entries: u64) {
        let passed = self.written.extract_if(.., |_, written| written.index.is_some_and(|at| at <= entries));
        for (_, mut written) in passed {
            written.submissions.iter_mut().for_each(|submission| submission.fail(&Error::ReplyLost));
        }
    }

    /// Fails the commands whose deadline is at most `until`. `error` learns whether the command may be in the log.
    pub fn expire(&mut self, until: Duration, error: impl Fn(bool) -> Error) {
        let expire = |submission: &mut Submission<C>, maybe| {
            if submission.deadline <= until {
                submission.fail(&error(maybe));
            }
        };
        self.queued.retain_mut(|submission| {
            expire(submission, false);
            submission.caller.as_ref().is_some_and(|caller| !caller.has_gone())
        });
        self.written.retain(|_, written| {
            written.submissions.iter_mut().for_each(|submission| expire(submission, true));
            written.submissions.iter().any(|submission| submission.caller.is_some())
        });
    }
}

/// Runs on the state, or learns why it cannot.
pub(super) type Look<M> = Box<dyn FnOnce(Result<&M, Error>) + Send>;

struct Query<M> {
    look: Look<M>,
    deadline: Duration,
}

/// The queries of a copy. One read of the head serves all that arrived before it began.
pub(super) struct Queries<M> {
    arrived: Vec<Query<M>>,
    /// Those for which the head is being read; `None` if it is not.
    reading: Option<Vec<Query<M>>>,
    /// By the number of entries that the copy must have applied.
    waiting: BTreeMap<u64, Vec<Query<M>>>,
}

impl<M: StateMachine> Queries<M> {
    pub fn new() -> Queries<M> {
        Queries { arrived: Vec::new(), reading: None, waiting: BTreeMap::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.arrived.is_empty() && self.reading.is_none() && self.waiting.is_empty()
    }

    pub fn push(&mut self, look: Look<M>, deadline: Duration) {
        self.arrived.push(Query { look, deadline });
    }

    /// Adds a query that needs no entry.
    pub fn push_stale(&mut self, look: Look<M>, deadline: Duration) {
        self.waiting.entry(0).or_default().push(Query { look, deadline });
    }

    /// Begins a read of the head if one is needed, and returns its deadline.
    pub fn next_read(&mut self) -> Option<Duration> {
        if self.reading.is_some() {
            return None;
        }
        let deadline = self.arrived.iter().map(|query| query.deadline).max()?;
        self.reading = Some(std::mem::take(&mut self.arrived));
        Some(deadline)
    }

    pub fn read(&mut self, head: Result<u64, Error>) {
        let queries = self.reading.take().expect("the head was being read");
        match head {
            Ok(_) if mutant!(QueriesWithoutWaiting) => self.waiting.entry(0).or_default().extend(queries),
            Ok(head) => self.waiting.entry(head).or_default().extend(queries),
            Err(error) => queries.into_iter().for_each(|query| (query.look)(Err(error.clone()))),
        }
    }

    /// Runs the queries that need no more than these entries.
    pub fn run(&mut self, machine: &M, entries: u64) {
        for (_, queries) in self.waiting.extract_if(..=entries, |_, _| true) {
            queries.into_iter().for_each(|query| (query.look)(Ok(machine)));
        }
    }

    /// Fails the queries whose deadline is at most `until`.
    pub fn expire(&mut self, until: Duration, error: &Error) {
        for queries in self.waiting.values_mut().chain(&mut self.reading).chain([&mut self.arrived]) {
            let expired = queries.extract_if(.., |query| query.deadline <= until);
            expired.for_each(|query| (query.look)(Err(error.clone())));
        }
        self.waiting.retain(|_, queries| !queries.is_empty());
    }
}
