//! The commands and queries that wait in a copy. Times are durations since the copy was opened.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::error::Error;
use super::format::EntryId;
use crate::logic::clerk_error::ClerkError;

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
    /// The size of its commands.
    bytes: usize,
    /// Its index in the log, once the store has acknowledged it.
    index: Option<u64>,
}

/// The commands of a copy, from their submission to their reply.
pub(super) struct Commands<C> {
    queued: VecDeque<Submission<C>>,
    written: BTreeMap<EntryId, Written<C>>,
    last_number: u64,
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
    pub fn new() -> Commands<C> {
        Commands {
            queued: VecDeque::new(),
            written: BTreeMap::new(),
            last_number: 0,
            entry_bytes: ENTRY_BYTES,
        }
    }

    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.written.is_empty()
    }

    pub fn push(&mut self, submission: Submission<C>) {
        self.queued.push_back(submission);
    }

    fn written_bytes(&self) -> usize {
        self.written.values().map(|written| written.bytes).sum()
    }

    /// Takes the commands for one entry, up to the first that `admits` rejects. That also gets the size of the earlier
    /// commands that are not applied yet. Commands whose callers have gone are dropped.
    pub fn next_batch(&mut self, writer: u64, admits: impl Fn(&Bytes, u64) -> bool) -> Option<Batch> {
        let written_bytes = self.written_bytes();
        let mut submissions = VecDeque::new();
        let mut bytes = 0;
        while let Some(next) = self.queued.pop_front() {
            if next.caller.as_ref().is_none_or(C::has_gone) {
                continue;
            }
            let size = next.command.as_ref().map_or(0, Bytes::len) + COMMAND_OVERHEAD_BYTES;
            let fits = bytes + size <= self.entry_bytes || submissions.is_empty();
            let pending = (written_bytes + bytes) as u64;
            if !fits || next.command.as_ref().is_some_and(|command| !admits(command, pending)) {
                self.queued.push_front(next);
                break;
            }
            bytes += size;
            submissions.push_back(next);
        }
        let deadline = submissions.iter().map(|submission| submission.deadline).max()?;
        let commands = submissions.iter().map(|submission| submission.command.clone()).collect();
        self.last_number += 1;
        let id = EntryId { writer, number: self.last_number };
        self.written.insert(id, Written { submissions, bytes, index: None });
        Some(Batch { id, commands, deadline })
    }

    /// Returns the first queued command, and the size of those that are written but not applied.
    pub fn first(&self) -> Option<(Bytes, u64)> {
        Some((self.queued.front()?.command.clone()?, self.written_bytes() as u64))
    }

    /// Fails the first queued command, unless it has timed out and left its place to another.
    pub fn refuse_first(&mut self, command: &Bytes, error: ClerkError) {
        if let Some(mut first) = self.queued.pop_front_if(|first| first.command.as_ref() == Some(command)) {
            first.fail(&error.into());
        }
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

    /// Queues the commands of an entry that the store has not written.
    pub fn write_again(&mut self, id: EntryId) {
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
    /// Those that run on any state.
    stale: Vec<Query<M>>,
    /// The calls of `close`, which only an error ends.
    closers: Vec<Query<M>>,
}

impl<M> Queries<M> {
    pub fn new() -> Queries<M> {
        Queries {
            arrived: Vec::new(),
            reading: None,
            waiting: BTreeMap::new(),
            stale: Vec::new(),
            closers: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.are_answered() && self.closers.is_empty()
    }

    pub fn are_answered(&self) -> bool {
        let is_reading = self.reading.as_ref().is_some_and(|queries| !queries.is_empty());
        self.arrived.is_empty() && !is_reading && self.waiting.is_empty() && self.stale.is_empty()
    }

    pub fn push(&mut self, look: Look<M>, deadline: Duration) {
        self.arrived.push(Query { look, deadline });
    }

    /// Adds a query that needs no entry.
    pub fn push_stale(&mut self, look: Look<M>, deadline: Duration) {
        self.stale.push(Query { look, deadline });
    }

    pub fn push_closer(&mut self, look: Look<M>, deadline: Duration) {
        self.closers.push(Query { look, deadline });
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
            _ if queries.is_empty() => {}
            Ok(_) if mutant!(QueriesWithoutWaiting) => self.waiting.entry(0).or_default().extend(queries),
            Ok(head) => self.waiting.entry(head).or_default().extend(queries),
            Err(error) => queries.into_iter().for_each(|query| (query.look)(Err(error.clone()))),
        }
    }

    /// Takes a query that needs no more than these entries. `None`: the copy does not follow the log.
    pub fn next_ready(&mut self, entries: Option<u64>) -> Option<Look<M>> {
        if let Some(query) = self.stale.pop() {
            return Some(query.look);
        }
        let mut first = self.waiting.first_entry().filter(|first| Some(*first.key()) <= entries)?;
        let query = first.get_mut().pop().expect("no list of waiting queries is empty");
        if first.get().is_empty() {
            first.remove();
        }
        Some(query.look)
    }

    /// Fails the queries whose deadline is at most `until`.
    pub fn expire(&mut self, until: Duration, error: impl Fn() -> Error) {
        let others = [&mut self.arrived, &mut self.stale, &mut self.closers];
        for queries in self.waiting.values_mut().chain(&mut self.reading).chain(others) {
            let expired = queries.extract_if(.., |query| query.deadline <= until);
            expired.for_each(|query| (query.look)(Err(error())));
        }
        self.waiting.retain(|_, queries| !queries.is_empty());
    }
}
