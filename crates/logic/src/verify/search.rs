//! Searches for an order of the operations that explains all answers.
//!
//! This is the algorithm of Wing and Gong (Testing and verifying concurrent objects, 1993) with the cache of Lowe
//! (Testing for linearizability, 2017): a depth-first search over all orders that the times allow. It never visits a
//! configuration twice, that is, the same set of executed operations with the same state.
//!
//! Three optimizations keep the search short. If the answers contain revisions, as those of Quorate do, these
//! determine the order, and only the positions of changes without an answer must be searched. Operations that changed
//! nothing are executed as soon as their answers fit, because executing them later is never better. And operations
//! without an answer are tried last, because most of them are not needed.

use std::collections::BTreeSet;
use std::ops::Bound;

use xxhash_rust::xxh3::Xxh3;

use super::history::Part;
use super::model::Model;
use super::operation::{Answer, Operation, is_consistent, json};
use super::report::{Report, Violation};
use crate::kv::op::{Outcome, Reply, Revision};

/// An executed operation, and how to undo it.
struct Executed {
    at: usize,
    before: Option<Model>,
    bound: usize,
    /// Where to continue with the next alternative; `None` if there was no choice.
    resume: Option<Place>,
}

/// The call of an operation (`false`) or its return (`true`), with its time and the number of the operation. At equal
/// times, calls come first, so that the operations are concurrent.
type Event = (u64, bool, usize);

/// A position among the events, in the pass over answered or over unanswered operations.
#[derive(Clone, Copy)]
struct Place {
    open: bool,
    after: Option<Event>,
}

/// The search in one part, whose operations are sorted by the time of the call.
pub(super) struct Search<'a> {
    part: &'a Part,
    /// The calls and returns of the remaining operations. Only those called before the first return can be next.
    events: BTreeSet<Event>,
    /// The operations with a known revision, in this order, and how many of them were executed.
    ordered: Vec<usize>,
    ordered_executed: usize,
    model: Model,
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
    model: Model,
    /// The answered operation that had to be next, and did not fit.
    stuck: usize,
    /// The operation with the earliest return among those not executed.
    returned: usize,
}

/// Returns the call of an operation and, if there was an answer, its return.
fn events(part: &Part, at: usize) -> impl Iterator<Item = Event> + use<> {
    let Operation { call, returned, answer, .. } = &part.operations[at].operation;
    let returned = (*answer != Answer::Unknown).then_some((*returned, true, at));
    std::iter::once((*call, false, at)).chain(returned)
}

/// Returns the revision in the answer, if known.
fn revision(operation: &Operation) -> Option<Revision> {
    match &operation.answer {
        Answer::Ok(Reply { revision, .. }) if *revision > 0 => Some(*revision),
        _ => None,
    }
}

impl<'a> Search<'a> {
    pub(super) fn new(part: &'a Part, budget: u64) -> Self {
        let answered = |at: &usize| part.operations[*at].operation.answer != Answer::Unknown;
        let place = |at: &usize| {
            let operation = &part.operations[*at].operation;
            // A read has the revision of the newest change that it saw, so it comes after it.
            (revision(operation), operation.is_observation())
        };
        let mut ordered: Vec<usize> = (0..part.len()).filter(|at| place(at).0.is_some()).collect();
        ordered.sort_by_key(place);
        Search {
            part,
            events: (0..part.len()).flat_map(|at| events(part, at)).collect(),
            ordered,
            ordered_executed: 0,
            model: Model::default(),
            executed: Vec::new(),
            bound: 0,
            left: (0..part.len()).filter(answered).count(),
            visited: BTreeSet::new(),
            budget,
            deepest: None,
        }
    }

    /// Adds the result to the report.
    pub(super) fn run(mut self, report: &mut Report) {
        let mut from = None;
        loop {
            if self.left == 0 {
                return;
            }
            if self.budget == 0 {
                return report.undecided.push(self.part.keys.clone());
            }
            if self.execute_observations() || self.execute_next(from) {
                from = None;
                continue;
            }
            self.remember_deepest();
            match self.backtrack() {
                Some(resume) => from = Some(resume),
                None => return report.violations.push(self.explain()),
            }
        }
    }

    fn operation(&self, at: usize) -> &'a Operation {
        &self.part.operations[at].operation
    }

    fn is_open(&self, at: usize) -> bool {
        self.operation(at).answer == Answer::Unknown
    }

    /// Returns the first call after this event, unless there is a return before it.
    fn next_call(&self, after: Option<Event>) -> Option<Event> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.events.range((from, Bound::Unbounded)).next();
        next.copied().filter(|(_, is_return, _)| !is_return)
    }

    /// Whether the operation can be next according to the revisions.
    fn is_in_order(&self, at: usize) -> bool {
        revision(self.operation(at)).is_none() || self.ordered.get(self.ordered_executed) == Some(&at)
    }

    /// Executes all operations that changed nothing and whose answers fit now. Returns whether there was one.
    fn execute_observations(&mut self) -> bool {
        let executed = self.executed.len();
        let mut after = None;
        while let Some(call) = self.next_call(after) {
            let (.., at) = call;
            if self.operation(at).is_observation() && self.is_in_order(at) {
                let before = self.model.clone();
                if self.fits(at) {
                    self.push(at, None, None);
                }
                self.model = before;
            }
            after = Some(call);
        }
        self.executed.len() > executed
    }

    /// Executes the next alternative that leads to an unvisited configuration. Returns whether there was one.
    fn execute_next(&mut self, from: Option<Place>) -> bool {
        let mut place = from.unwrap_or(Place { open: false, after: None });
        loop {
            let Some(call) = self.next_call(place.after) else {
                if place.open {
                    return false;
                }
                place = Place { open: true, after: None };
                continue;
            };
            place.after = Some(call);
            let (.., at) = call;
            let is_choice = self.is_open(at) == place.open && !self.operation(at).is_observation();
            if is_choice && self.is_in_order(at) && self.enter(at, place) {
                return true;
            }
        }
    }

    /// Executes the operation in the model. Returns whether the result is consistent with the recorded answer.
    fn fits(&mut self, at: usize) -> bool {
        self.budget = self.budget.saturating_sub(1);
        match (&self.operation(at).answer, self.expected_answer(at)) {
            (Answer::Ok(actual), Ok(expected)) => is_consistent(&actual.result, &expected.result),
            (Answer::Ok(_), Err(_)) => false,
            (Answer::OkOrFailed | Answer::Unknown | Answer::Failed, _) => true,
        }
    }

    /// Returns the answer of the model.
    fn expected_answer(&mut self, at: usize) -> Outcome {
        let operation = self.operation(at);
        self.model.revision = revision(operation).unwrap_or(0);
        self.model.execute(&operation.command)
    }

    fn enter(&mut self, at: usize, resume: Place) -> bool {
        let before = self.model.clone();
        if !self.fits(at) || (self.is_open(at) && self.model.records == before.records) {
            self.model = before;
            return false;
        }
        self.push(at, Some(before), Some(resume));
        if self.visited.insert(self.configuration()) {
            return true;
        }
        self.pop();
        false
    }

    fn push(&mut self, at: usize, before: Option<Model>, resume: Option<Place>) {
        for event in events(self.part, at) {
            self.events.remove(&event);
        }
        self.executed.push(Executed { at, before, bound: self.bound, resume });
        self.bound = self.bound.max(at + 1);
        self.left -= usize::from(!self.is_open(at));
        self.ordered_executed += usize::from(revision(self.operation(at)).is_some());
    }

    /// Undoes the last operation. Returns where to continue, if it was a choice.
    fn pop(&mut self) -> Option<Option<Place>> {
        let Executed { at, before, bound, resume } = self.executed.pop()?;
        self.events.extend(events(self.part, at));
        if let Some(before) = before {
            self.model = before;
        }
        self.bound = bound;
        self.left += usize::from(!self.is_open(at));
        self.ordered_executed -= usize::from(revision(self.operation(at)).is_some());
        Some(resume)
    }

    /// Undoes all operations up to and including the last choice.
    fn backtrack(&mut self) -> Option<Place> {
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
        for (key, record) in &self.model.records {
            for bytes in [key, &record.value] {
                hasher.update(&bytes.len().to_le_bytes());
                hasher.update(bytes);
            }
            hasher.update(&record.version.to_le_bytes());
        }
        hasher.digest128()
    }

    fn remember_deepest(&mut self) {
        if self.deepest.as_ref().is_some_and(|deepest| deepest.left <= self.left) {
            return;
        }
        let first_return = self.events.iter().find(|(_, is_return, _)| *is_return);
        let (.., returned) = *first_return.expect("an answered call is left");
        let stuck = self.ordered.get(self.ordered_executed).copied().unwrap_or(returned);
        self.deepest = Some(Deepest { left: self.left, model: self.model.clone(), stuck, returned });
    }

    fn explain(mut self) -> Violation {
        let Deepest { left, model, stuck, returned } =
            self.deepest.take().expect("the search has reached a dead end");
        let answered = (0..self.part.len()).filter(|at| !self.is_open(*at)).count();
        let (name, earlier) = (self.part.name(stuck), self.operation(returned));
        let (operations, why) = if self.operation(stuck).call > earlier.returned {
            let other = self.part.name(returned);
            let why =
                format!("{name} comes before {other} by revision, but was called after that had returned");
            (vec![stuck, returned], why)
        } else {
            self.model = model;
            let expected = match self.expected_answer(stuck) {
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
        Violation { keys: self.part.keys.clone(), operations, why }
    }
}
