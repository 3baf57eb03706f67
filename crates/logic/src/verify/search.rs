//! Searches for an order of the operations that explains all answers.
//!
//! This is the algorithm of Wing and Gong (Testing and verifying concurrent objects, 1993) with the cache of Lowe
//! (Testing for linearizability, 2017): a depth-first search over all orders that the times allow. It never visits a
//! configuration twice, that is, the same set of executed operations with the same state.
//!
//! Four optimizations keep the search short. If the answers contain revisions, as those of Quorate do, these
//! determine the [order](super::order) within a shard, and only the positions of changes without an answer must be
//! searched. Between shards, operations are postponed while they commute with the one that returns next. Operations
//! that changed nothing are executed as soon as their answers fit, because executing them later is never better. And
//! operations without an answer are tried last, because most of them are not needed.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_128_with_seed};

use super::guess::variants;
use super::history::Part;
use super::model::Model;
use super::operation::{Answer, Operation, is_consistent, json};
use super::order::Order;
use super::report::Violation;
use crate::kv::op::{Outcome, Record, Version};

/// The result of a search.
pub(super) enum Found {
    Order,
    /// No order explains all answers. The best one leaves this many.
    Violation(Violation, usize),
    /// The budget has ended.
    Nothing,
}

/// Records, or their absence, by the position of their key in the part.
type Changes = Vec<(usize, Option<Record>)>;

/// An executed operation, and how to undo it.
struct Executed {
    at: usize,
    replaced: Changes,
    bound: usize,
    /// Where to continue with the next alternative; `None` if there was no choice.
    resume: Option<SearchPosition>,
}

/// The call of an operation (`false`) or its return (`true`), with its time and the number of the operation. At equal
/// times, calls come first, so that the operations are concurrent.
type Event = (u64, bool, usize);

/// A position among the operations that can be next, and among the possible effects of that operation.
type SearchPosition = (usize, usize);

/// The search in one part, whose operations are sorted by the time of the call.
pub(super) struct Search<'a> {
    part: &'a Part,
    /// The calls and returns of the remaining operations. Only those called before the first return can be next.
    events: BTreeSet<Event>,
    order: Order,
    /// The record of each key, and a hash of them all.
    records: Vec<Option<Record>>,
    digest: u128,
    executed: Vec<Executed>,
    /// No operation from this one on was executed.
    bound: usize,
    /// The number of answered operations that were not executed yet.
    left: usize,
    visited: BTreeSet<u128>,
    budget: u64,
    deepest: Option<Deepest>,
}

/// The configuration in which most answers were explained.
struct Deepest {
    left: usize,
    /// The answered operation that had to be next, and did not fit.
    stuck: usize,
    /// The answer of the model to that operation.
    expected: Outcome,
    /// The operation with the earliest return among those not executed.
    returned: usize,
}

/// Returns the call of an operation and, if there was an answer, its return.
fn events(part: &Part, at: usize) -> impl Iterator<Item = Event> + use<> {
    let Operation { call, returned, answer, .. } = &part.operations[at].operation;
    let returned = (*answer != Answer::Unknown).then_some((*returned, true, at));
    std::iter::once((*call, false, at)).chain(returned)
}

fn hash(key: usize, record: Option<&Record>) -> u128 {
    let Some(Record { value, version, created, modified, .. }) = record else { return 0 };
    let numbers = [key as u64, *version, *created, *modified].map(u64::to_le_bytes);
    xxh3_128_with_seed(value, xxh3_64(numbers.as_flattened()))
}

impl<'a> Search<'a> {
    /// Creates a search. `groups` has the [group](super::order) of each key.
    pub(super) fn new(part: &'a Part, groups: Vec<u32>, budget: u64) -> Self {
        let answered = |at: &usize| part.operations[*at].operation.answer != Answer::Unknown;
        Search {
            part,
            events: (0..part.len()).flat_map(|at| events(part, at)).collect(),
            order: Order::new(part, groups),
            records: vec![None; part.keys.len()],
            digest: 0,
            executed: Vec::new(),
            bound: 0,
            left: (0..part.len()).filter(answered).count(),
            visited: BTreeSet::new(),
            budget,
            deepest: None,
        }
    }

    pub(super) fn run(mut self) -> Found {
        let mut from = SearchPosition::default();
        loop {
            if self.left == 0 {
                return Found::Order;
            }
            if self.budget == 0 {
                return Found::Nothing;
            }
            if self.execute_observations() || self.execute_next(from) {
                from = SearchPosition::default();
                continue;
            }
            self.remember_deepest();
            match self.backtrack() {
                Some(resume) => from = resume,
                None => return self.explain(),
            }
        }
    }

    fn operation(&self, at: usize) -> &'a Operation {
        &self.part.operations[at].operation
    }

    fn is_open(&self, at: usize) -> bool {
        self.operation(at).answer == Answer::Unknown
    }

    fn version(&self, key: usize) -> Version {
        self.records[key].as_ref().map_or(0, |record| record.version)
    }

    /// Returns the remaining operations that were called before the first return.
    fn called(&self) -> impl Iterator<Item = usize> {
        self.events.iter().take_while(|(_, is_return, _)| !is_return).map(|(.., at)| *at)
    }

    /// Returns the remaining operation that returns first.
    fn returns_first(&self) -> usize {
        self.events.iter().find(|(_, is_return, _)| *is_return).expect("an answered call is left").2
    }

    /// Returns remaining operations that must precede this one.
    fn before(&self, at: usize) -> impl Iterator<Item = usize> {
        self.order.before(at, move |key| self.version(key))
    }

    /// Whether the operation can be next according to the revisions and versions.
    fn is_in_order(&self, at: usize) -> bool {
        let mut accesses = self.order.accesses(at).iter();
        accesses.all(|(key, access)| access.sees.is_none_or(|version| version == self.version(*key)))
            && self.before(at).next().is_none()
    }

    /// Executes all operations that changed nothing and whose answers fit now. Returns whether there was one.
    fn execute_observations(&mut self) -> bool {
        let executed = self.executed.len();
        let mut from = Event::default();
        while let Some(&(time, false, at)) = self.events.range(from..).next() {
            if self.operation(at).is_observation() && self.is_in_order(at) && !self.effects(at).is_empty() {
                self.push(at, Vec::new(), None);
            }
            from = (time, false, at + 1);
        }
        self.executed.len() > executed
    }

    /// Returns the operation that returns first, and those that may have to precede it. All others commute with these,
    /// so they can follow (a stubborn set; Valmari, 1989).
    fn urgent(&self) -> BTreeSet<usize> {
        let called: Vec<usize> = self.called().collect();
        let mut urgent = BTreeSet::new();
        let mut found = vec![self.returns_first()];
        while let Some(at) = found.pop() {
            if called.binary_search(&at).is_err() || !urgent.insert(at) {
                continue;
            }
            if let Some(earlier) = self.before(at).next() {
                found.push(earlier);
                continue;
            }
            let may_precede = |other: &&usize| {
                self.order.conflict(at, **other) && !self.before(**other).any(|earlier| earlier == at)
            };
            found.extend(called.iter().filter(may_precede));
        }
        urgent
    }

    /// Executes the next alternative that leads to an unvisited configuration. Returns whether there was one.
    fn execute_next(&mut self, from: SearchPosition) -> bool {
        let mut choices: Vec<usize> =
            if self.order.is_partial { self.urgent().into_iter().collect() } else { self.called().collect() };
        choices.sort_by_key(|at| self.is_open(*at));
        for (choice, at) in choices.into_iter().enumerate().skip(from.0) {
            if self.operation(at).is_observation() || !self.is_in_order(at) {
                continue;
            }
            let effects = self.effects(at);
            let count = effects.len();
            for (effect, changes) in effects.into_iter().enumerate() {
                if (choice, effect) < from || (self.is_open(at) && changes.is_empty()) {
                    continue;
                }
                let resume = if effect + 1 < count { (choice, effect + 1) } else { (choice + 1, 0) };
                self.push(at, changes, Some(resume));
                if self.visited.insert(self.configuration()) {
                    return true;
                }
                self.pop();
            }
        }
        false
    }

    /// Returns a model with the keys of an operation, at its revision.
    fn model(&self, at: usize) -> Model {
        let records = self.order.accesses(at).iter().filter_map(|(key, _)| self.records[*key].clone());
        Model {
            revision: self.operation(at).revision().unwrap_or(0),
            records: records.map(|record| (record.key.clone(), record)).collect(),
            spares_locks: true,
            ..Model::default()
        }
    }

    /// Returns the changes of each execution of the operation that is consistent with its answer. There is at most
    /// one, unless conditions must be [guessed](super::guess).
    fn effects(&mut self, at: usize) -> Vec<Changes> {
        self.budget = self.budget.saturating_sub(1);
        let Operation { command, answer, .. } = self.operation(at);
        let mut effects = Vec::new();
        let before = self.model(at);
        for command in variants(command, &before) {
            let mut model = before.clone();
            let fits = match (answer, model.execute(&command)) {
                (Answer::Ok(actual), Ok(expected)) => is_consistent(&actual.result, &expected.result),
                (Answer::Ok(_), Err(_)) => false,
                (Answer::OkOrFailed | Answer::Unknown | Answer::Failed, _) => true,
            };
            if fits {
                effects.push(self.changes(at, model));
            }
        }
        effects
    }

    /// Returns the records that an operation has changed in its model.
    fn changes(&self, at: usize, mut model: Model) -> Changes {
        let mut changes = Changes::new();
        for (key, _) in self.order.accesses(at) {
            let name = &self.part.keys[*key];
            let mut record = model.records.remove(name);
            if let Some(record) = &mut record
                && !self.order.is_at_home(at, *key)
                && model.written.contains(name)
            {
                record.modified = 0;
                record.created = if record.created == model.revision { 0 } else { record.created };
            }
            if record != self.records[*key] {
                changes.push((*key, record));
            }
        }
        changes
    }

    /// Exchanges records with those of the state.
    fn exchange(&mut self, changes: &mut Changes) {
        for (key, record) in changes {
            self.digest ^= hash(*key, record.as_ref()) ^ hash(*key, self.records[*key].as_ref());
            std::mem::swap(record, &mut self.records[*key]);
        }
    }

    fn push(&mut self, at: usize, mut changes: Changes, resume: Option<SearchPosition>) {
        for event in events(self.part, at) {
            self.events.remove(&event);
        }
        self.exchange(&mut changes);
        changes.shrink_to_fit();
        self.executed.push(Executed { at, replaced: changes, bound: self.bound, resume });
        self.bound = self.bound.max(at + 1);
        self.left -= usize::from(!self.is_open(at));
        self.order.set_remaining(at, false);
    }

    /// Undoes the last operation. Returns where to continue, if it was a choice.
    fn pop(&mut self) -> Option<Option<SearchPosition>> {
        let Executed { at, mut replaced, bound, resume } = self.executed.pop()?;
        self.events.extend(events(self.part, at));
        self.exchange(&mut replaced);
        self.bound = bound;
        self.left += usize::from(!self.is_open(at));
        self.order.set_remaining(at, true);
        Some(resume)
    }

    /// Undoes all operations up to and including the last choice.
    fn backtrack(&mut self) -> Option<SearchPosition> {
        loop {
            if let Some(resume) = self.pop()? {
                return Some(resume);
            }
        }
    }

    /// Returns a hash of the current configuration: the set of executed operations, and the state.
    fn configuration(&self) -> u128 {
        let mut hasher = Xxh3::new();
        hasher.update(&self.bound.to_le_bytes());
        let left = self.events.iter().filter(|(_, is_return, _)| !is_return).map(|(.., at)| *at);
        left.take_while(|at| *at < self.bound).for_each(|at| hasher.update(&at.to_le_bytes()));
        hasher.update(&self.digest.to_le_bytes());
        hasher.digest128()
    }

    fn remember_deepest(&mut self) {
        if self.deepest.as_ref().is_some_and(|deepest| deepest.left <= self.left) {
            return;
        }
        let returned = self.returns_first();
        let mut stuck = match self.order.first() {
            Some(first) if !self.order.is_partial => first,
            _ => returned,
        };
        // Answers that contradict each other can make operations wait for each other.
        let mut waiting = BTreeSet::new();
        while waiting.insert(stuck) && self.operation(stuck).call <= self.operation(returned).returned {
            stuck = self.before(stuck).next().unwrap_or(stuck);
        }
        let expected = self.model(stuck).execute(&self.operation(stuck).command);
        self.deepest = Some(Deepest { left: self.left, stuck, expected, returned });
    }

    fn explain(mut self) -> Found {
        let Deepest { left, stuck, expected, returned } =
            self.deepest.take().expect("the search has reached a dead end");
        let answered = (0..self.part.len()).filter(|at| !self.is_open(*at)).count();
        let name = self.part.name(stuck);
        let earlier = self.operation(returned);
        let (operations, why) = if self.operation(stuck).call > earlier.returned {
            let other = self.part.name(returned);
            let by = if self.order.is_partial { "revision or version" } else { "revision" };
            let why = format!("{name} comes before {other} by {by}, but was called after that had returned");
            (vec![stuck, returned], why)
        } else {
            let expected = match expected {
                Ok(reply) => json(&reply.result),
                Err(error) => error.to_string(),
            };
            let explained = answered - left;
            let why = format!(
                "no order explains all answers; the best one explains {explained} of {answered}, but then {name} \
                 should return {expected}"
            );
            (vec![stuck], why)
        };
        let operations = operations.into_iter().map(|at| self.part.operations[at].number).collect();
        Found::Violation(Violation { keys: self.part.keys.clone(), operations, why }, left)
    }
}
