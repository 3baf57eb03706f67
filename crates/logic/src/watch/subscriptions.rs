//! In-process watchers. Each is a poll without a deadline, which restarts after its events are delivered.
//!
//! A *subscriber* has any number of watchers, and receives their events in one ordered stream. If the subscriber has no
//! room for the events of a watcher, that watcher is *held*: it keeps only its cursor until the subscriber resumes.
//!
//! A progress report says that the subscriber has received all events up to a revision, and no later event. So while a
//! report is due, the watchers that have reached its revision wait for the other watchers.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Watchers;
use crate::kv::Position;
use crate::kv::op::{Changes, Revision};

/// The number of watchers that one call resumes, removes or checks.
const SLICE: usize = 2048;

/// A subscriber, and the number that it has given to one of its watchers. The numbers of new watchers increase.
pub type WatchId = (u64, u64);

/// The subscribers of a replica.
#[derive(Default)]
pub struct Subscriptions {
    subscribers: BTreeMap<u64, Subscriber>,
    watches: BTreeMap<WatchId, Watch>,
    /// The watchers without a poll, by their cursors.
    resting: BTreeSet<(Revision, WatchId)>,
    /// The watchers that have got their events and are about to poll again, with their cursors.
    settled: Vec<(Revision, WatchId)>,
    /// The subscribers that have asked for progress, by the revision that the store must reach first.
    asking: BTreeSet<(Revision, u64)>,
    /// The subscribers whose report of progress waits for polls.
    reporting: BTreeSet<u64>,
    /// Subscribers that have left, and whose watchers are yet to be removed.
    closed: Vec<u64>,
    notices: Vec<(u64, Notice)>,
}

#[derive(Default)]
struct Subscriber {
    held: VecDeque<u64>,
    /// Whether the subscriber was sent `Notice::Paused`, and has not resumed yet.
    is_paused: bool,
    /// The highest revision of the events sent to the subscriber.
    sent: Revision,
    /// The minimum revision and the tag of the last progress request, until a report is started for it.
    asked: Option<(Revision, u64)>,
    report: Option<Report>,
}

struct Report {
    revision: Revision,
    tag: u64,
    /// The watchers below this number have reached the revision.
    next: u64,
    /// The watchers with later events.
    ahead: Vec<u64>,
}

struct Watch {
    changes: Changes,
    first_copy: u64,
    poll: Option<u64>,
}

/// What a subscriber must be told, in order with its events.
#[derive(Debug, PartialEq, Eq)]
pub enum Notice {
    /// Watchers are held until the subscriber calls [`Subscriptions::resume`].
    Paused,
    /// All watchers that the subscriber had when it asked with this tag have reached this revision.
    Progress { revision: Revision, tag: u64 },
}

/// What to do with the result of a read.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Nothing,
    /// Send the events up to this revision.
    Send(Revision),
    /// This revision does not fit into one read. The subscriber reads it in parts, and then continues the watcher.
    Large(Revision),
}

impl Subscriptions {
    pub fn open(&mut self, subscriber: u64) {
        self.subscribers.insert(subscriber, Subscriber::default());
    }

    pub fn close(&mut self, subscriber: u64) {
        self.withdraw_request(subscriber);
        self.subscribers.remove(&subscriber);
        self.closed.push(subscriber);
    }

    /// Starts a watcher, which may use the [copies](super::Copies) from `first_copy` on. With `must_read`, its first
    /// read does not wait for a change, so it fails if the cursor is compacted.
    pub fn start<T: From<WatchId>>(
        &mut self,
        id: WatchId,
        changes: Changes,
        first_copy: u64,
        must_read: bool,
        polls: &mut Watchers<T>,
    ) {
        if !self.subscribers.contains_key(&id.0) {
            return;
        }
        self.watches.insert(id, Watch { changes: changes.clone(), first_copy, poll: None });
        if must_read { polls.read_at_once(changes, id.into()) } else { self.poll(id, 0, polls) }
    }

    /// Lets a watcher wait for the changes after its cursor, or after a later revision.
    pub fn poll<T: From<WatchId>>(&mut self, id: WatchId, after: Revision, polls: &mut Watchers<T>) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        if self.resting.remove(&(watch.changes.after, id)) {
            self.reporting.insert(id.0);
        }
        watch.changes.after = watch.changes.after.max(after);
        watch.poll = Some(polls.add(watch.changes.clone(), None, id.into()));
    }

    pub fn cancel<T>(&mut self, id: WatchId, polls: &mut Watchers<T>) {
        let Some(watch) = self.watches.remove(&id) else { return };
        self.resting.remove(&(watch.changes.after, id));
        self.reporting.insert(id.0);
        if let Some(poll) = watch.poll {
            polls.end(poll);
        }
    }

    /// Returns the number of the first copy that a watcher may use; `None` if the watcher has ended.
    pub fn first_copy(&self, id: WatchId) -> Option<u64> {
        self.watches.get(&id).map(|watch| watch.first_copy)
    }

    /// Returns the lowest cursor of a watcher without a poll.
    pub fn needed(&self) -> Revision {
        let settled = self.settled.iter().filter(|(_, id)| self.watches.contains_key(id));
        let waiting = settled.chain(self.resting.first());
        waiting.map(|(after, _)| *after).fold(Revision::MAX, Revision::min)
    }

    /// Returns the revision that each watcher of a subscriber has reached, by its number.
    pub fn cursors<T>(&self, subscriber: u64, polls: &Watchers<T>) -> Vec<(u64, Revision)> {
        let watches = self.watches.range((subscriber, 0)..=(subscriber, u64::MAX));
        watches.map(|((_, number), watch)| (*number, watch.reached(polls))).collect()
    }

    /// Handles the result of a read from the revision `from` to the position `to`.
    pub fn settle(
        &mut self,
        id: WatchId,
        (from, to): (Revision, Position),
        has_events: bool,
        has_room: bool,
    ) -> Step {
        let Some(subscriber) = self.subscribers.get_mut(&id.0) else { return Step::Nothing };
        let Some(watch) = self.watches.get_mut(&id) else { return Step::Nothing };
        watch.changes.after = watch.changes.after.max(from);
        watch.poll = None;
        let after = watch.changes.after;
        let mut step = Step::Nothing;
        match &mut subscriber.report {
            Some(report) if after >= report.revision => report.ahead.push(id.1),
            _ if to.1 > 0 => {
                subscriber.sent = subscriber.sent.max(after + 1);
                step = Step::Large(after + 1);
            }
            _ if has_events && !has_room => {
                subscriber.held.push_back(id.1);
                self.pause(id.0);
            }
            report => {
                let upto = report.as_ref().map_or(to.0, |report| report.revision.min(to.0));
                if has_events {
                    subscriber.sent = subscriber.sent.max(upto);
                    step = Step::Send(upto);
                }
                watch.changes.after = after.max(upto);
                self.settled.push((watch.changes.after, id));
                return step;
            }
        }
        self.resting.insert((after, id));
        step
    }

    /// Restarts the polls of the watchers that have received their events. This is a separate step, so that it does not
    /// delay those events.
    pub fn poll_settled<T: From<WatchId>>(&mut self, polls: &mut Watchers<T>) {
        for (after, id) in std::mem::take(&mut self.settled) {
            self.poll(id, after, polls);
        }
    }

    fn pause(&mut self, id: u64) {
        let subscriber = self.subscribers.get_mut(&id).expect("the caller has checked it");
        if !subscriber.held.is_empty() && !std::mem::replace(&mut subscriber.is_paused, true) {
            self.notices.push((id, Notice::Paused));
        }
    }

    /// Resumes a slice of the held watchers of a subscriber. Resuming more would only fill the subscriber's buffer, and
    /// they would be held again.
    pub fn resume<T: From<WatchId>>(&mut self, id: u64, polls: &mut Watchers<T>) {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return };
        subscriber.is_paused = false;
        let numbers: Vec<u64> = subscriber.held.drain(..subscriber.held.len().min(SLICE)).collect();
        numbers.into_iter().for_each(|number| self.poll((id, number), 0, polls));
        self.pause(id);
    }

    /// Requests a progress report once the store has reached the revision `least`. This replaces an earlier request
    /// that still waits for its revision. The call has no effect while a report is being prepared, which the subscriber
    /// learns from the tag of that report.
    pub fn ask_for_progress(&mut self, id: u64, least: Revision, tag: u64) {
        self.withdraw_request(id);
        if let Some(subscriber) = self.subscribers.get_mut(&id).filter(|it| it.report.is_none()) {
            subscriber.asked = Some((least, tag));
            self.asking.insert((least, id));
        }
    }

    fn withdraw_request(&mut self, id: u64) {
        if let Some((least, _)) = self.subscribers.get_mut(&id).and_then(|subscriber| subscriber.asked.take())
        {
            self.asking.remove(&(least, id));
        }
    }

    /// Does a slice of the work on reports of progress and on subscribers that have left. Call it whenever polls have
    /// moved. Returns whether more can be done at once, here or by [`poll_settled`](Self::poll_settled).
    pub fn step<T>(&mut self, polls: &mut Watchers<T>) -> bool {
        let mut budget = SLICE;
        while budget > 0
            && let Some(&id) = self.closed.last()
        {
            budget -= 1;
            match self.watches.range((id, 0)..=(id, u64::MAX)).next() {
                Some((watch, _)) => self.cancel(*watch, polls),
                None => drop(self.closed.pop()),
            }
        }
        let front = polls.front.position.0;
        while polls.journal.is_some()
            && let Some(&(least, id)) = self.asking.first()
            && least <= front
        {
            self.asking.pop_first();
            let subscriber = self.subscribers.get_mut(&id).expect("a request ends with its subscriber");
            let (_, tag) = subscriber.asked.take().expect("it has asked");
            let revision = front.max(subscriber.sent);
            subscriber.report = Some(Report { revision, tag, next: 0, ahead: Vec::new() });
            self.reporting.insert(id);
        }
        for id in std::mem::take(&mut self.reporting) {
            if self.prepare_report(id, polls, &mut budget) {
                self.reporting.insert(id);
            }
        }
        budget == 0 || !self.settled.is_empty()
    }

    /// Sends a subscriber's report if all its watchers have reached the report's revision. Returns whether the report
    /// still waits for a poll.
    fn prepare_report<T>(&mut self, id: u64, polls: &Watchers<T>, budget: &mut usize) -> bool {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return false };
        let Some(report) = &mut subscriber.report else { return false };
        for (watch_id, watch) in self.watches.range((id, report.next)..=(id, u64::MAX)) {
            report.next = watch_id.1;
            if watch.reached(polls) < report.revision {
                return !self.resting.contains(&(watch.changes.after, *watch_id));
            }
            if *budget == 0 {
                return true;
            }
            *budget -= 1;
        }
        let Report { revision, tag, ahead, .. } = subscriber.report.take().expect("it was there above");
        subscriber.held.extend(ahead);
        self.notices.push((id, Notice::Progress { revision, tag }));
        self.pause(id);
        false
    }

    /// Removes the notices, each with its subscriber. Send them before any further event.
    pub fn take_notices(&mut self) -> Vec<(u64, Notice)> {
        std::mem::take(&mut self.notices)
    }
}

impl Watch {
    fn reached<T>(&self, polls: &Watchers<T>) -> Revision {
        self.poll.and_then(|poll| polls.passed(poll)).unwrap_or(self.changes.after)
    }
}
