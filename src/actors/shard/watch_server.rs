//! The watch server of a replica: holds long polls until the store has a change for them. It also serves *subscribers*,
//! which are watchers within this process, such as the etcd port's. [`Watchers`] makes the decisions. Begin reading at
//! `WatchServer::take_turn`.
//!
//! The server has no state that a client could not send again. When the server stops, its polls get an error that makes
//! their clients retry, and its subscribers subscribe again.

mod answers;
mod subscribers;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::Port;
use bytes::Bytes;
use tokio::sync::oneshot;

use self::answers::Pending;
use super::watching::{Inbox, WatchCounts, WatchMessage, Watcher};
use crate::actors::common::background::Background;
use crate::actors::common::clock::NodeClock;
use crate::actors::common::ticks::every;
use crate::logic::access::Principal;
use crate::logic::invariants::should_recount;
use crate::logic::kv::op::{Changes, OpResult, Outcome, Reply, Revision};
use crate::logic::kv::{Excerpt, Journal, Position};
use crate::logic::watch::{Copies, Ended, Subscriptions, WatchId, Watchers};
use crate::messages::client::{Answer, ServerError};
use crate::messages::shard::FeedMessage;
use crate::net::server::budget::Memory;

/// How often the deadlines of polls are checked. Without watchers there is no timer. With only a few subscriptions, the
/// check is needed only while the store changes, so the changes trigger it instead of a fast timer.
const TICK: Duration = Duration::from_millis(50);

/// How often polls are checked for clients that are gone, or have lost their permission.
const SWEEP: Duration = Duration::from_secs(1);

/// The maximum number of polls that one tick ends because their deadline has passed.
const DUE_PER_TICK: usize = 2048;

/// The maximum number of polls that one tick ends early, to refresh their cursors. Each client polls again at once, so
/// this limits the cost of idle watchers when the history is short.
const AGING_PER_TICK: usize = 100;

/// The maximum number of reads that are sent to the applier at a time.
const READS: usize = 64;

/// A turn for at most this many watchers is too short to be worth a yield.
const FEW_WATCHERS: usize = 16;

/// The dependencies of a watch server.
#[derive(Clone)]
pub(crate) struct WatchServerSpec {
    pub(crate) clock: NodeClock,
    pub(crate) background: Background,
    pub(crate) memory: Arc<Memory>,
    pub(crate) applier: Port<FeedMessage>,
    /// Whether the node has no replica, and `applier` is an actor that polls another node.
    pub(crate) is_mirror: bool,
    pub(crate) counts: Arc<WatchCounts>,
    /// The maximum number of polls of clients.
    pub(crate) max_polls: usize,
}

/// The recipient of a read's result.
enum Reader {
    /// A client's poll, with the number of the oldest [copy](Copies) of the store that it may read.
    Client(Box<Watcher>, u64),
    Subscription(WatchId),
    /// A subscriber that reads a large revision.
    Part(WatchId, oneshot::Sender<Outcome>),
}

impl From<WatchId> for Reader {
    fn from(id: WatchId) -> Reader {
        Reader::Subscription(id)
    }
}

/// The polls that are expected to follow recent answers, each with the oldest copy of the store that it may read. So a
/// compaction between two polls does not fail a client that keeps up.
type Expected = BTreeMap<(Position, Bytes, Bytes), u64>;

/// The watch server of a replica.
pub(crate) struct WatchServer {
    spec: WatchServerSpec,
    generation: u64,
    watchers: Watchers<Reader>,
    copies: Copies,
    subscriptions: Subscriptions,
    inboxes: BTreeMap<u64, Inbox>,
    /// The expected polls: first those recorded since the last sweep, then those of the interval before it.
    expected: [Expected; 2],
    /// Reads that are due. If `is_reading` is set, the applier is executing the first ones.
    reads: VecDeque<(Excerpt, Vec<Reader>)>,
    is_reading: bool,
    /// Results that some readers have not received yet. Nothing more is read while there are any, which limits their
    /// memory.
    answers: VecDeque<Pending>,
    /// The number of polls of clients that have no answer yet.
    open: usize,
    /// The timer with its interval, while the applier sends its journal.
    ticks: Option<(Duration, SpawnHandle)>,
    last_tick: Duration,
    last_poll: Duration,
    last_sweep: Duration,
    is_scheduled: bool,
}

impl WatchServer {
    pub(crate) fn new(spec: WatchServerSpec, generation: u64) -> Self {
        WatchServer {
            spec,
            generation,
            watchers: Watchers::default(),
            copies: Copies::default(),
            subscriptions: Subscriptions::default(),
            inboxes: BTreeMap::new(),
            expected: Default::default(),
            reads: VecDeque::new(),
            is_reading: false,
            answers: VecDeque::new(),
            open: 0,
            ticks: None,
            last_tick: Duration::ZERO,
            last_poll: Duration::ZERO,
            last_sweep: Duration::ZERO,
            is_scheduled: false,
        }
    }

    fn add(&mut self, changes: Changes, wait: Duration, watcher: Watcher, ctx: &mut Context<Self>) {
        if !watcher.caller.may_wait(self.open, self.spec.max_polls) {
            return watcher.caller.answer(Err(ServerError::busy("waiting watchers")));
        }
        self.follow(None, ctx);
        self.open += 1;
        let poll = ((changes.after, changes.skip), changes.start.clone(), changes.end.clone());
        let known = self.expected.iter().filter_map(|expected| expected.get(&poll)).min();
        // A node polls with its own identity only for watchers that started before any copy was taken, so it may read
        // all copies.
        let is_of_node = watcher.caller.auth().is_some_and(|auth| auth.principal == Principal::Node);
        let first_copy = if is_of_node { 0 } else { known.copied().unwrap_or(self.copies.next()) };
        let reader = Reader::Client(Box::new(watcher), first_copy);
        self.watchers.add(changes, Some(self.last_poll + wait), reader);
    }

    /// Makes the applier send its journal, because there is a watcher.
    fn follow(&mut self, after: Option<Revision>, ctx: &mut Context<Self>) {
        if self.ticks.is_none() {
            self.tell_applier(FeedMessage::Follow { after });
        }
        self.tick_every(TICK, ctx);
        self.last_poll = self.spec.clock.now();
    }

    fn tick_every(&mut self, interval: Duration, ctx: &mut Context<Self>) {
        if self.ticks.is_some_and(|(set, _)| set == interval) {
            return;
        }
        if let Some((_, earlier)) = self.ticks.replace((interval, every(ctx, interval, Self::tick))) {
            ctx.cancel_future(earlier);
        }
    }

    fn tell_applier(&self, message: FeedMessage) {
        // If the applier has ended, this actor is about to be stopped, too.
        let _ = self.spec.applier.tell(message);
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let now = self.spec.clock.now();
        self.last_tick = now;
        let mut ended = self.watchers.end_due(now, DUE_PER_TICK);
        ended.extend(self.watchers.end_aging(AGING_PER_TICK));
        if now >= self.last_sweep + SWEEP {
            self.last_sweep = now;
            self.expected[1] = std::mem::take(&mut self.expected[0]);
            let is_void = |Watcher { caller, .. }: &Watcher| caller.is_disconnected() || caller.is_outdated();
            ended.extend(self.end_clients_if(is_void));
        }
        self.end(ended);
        let mut copies = std::mem::take(&mut self.copies);
        let unused = copies.take_unused(now, || self.needed());
        self.copies = copies;
        self.free(unused);
        if self.open == 0 && now >= self.last_poll + SWEEP {
            if let Some((_, ticks)) =
                self.ticks.take_if(|_| self.inboxes.is_empty() && self.copies.is_empty())
            {
                ctx.cancel_future(ticks);
                self.stop_following();
            } else if self.watchers.waiting() <= AGING_PER_TICK {
                self.tick_every(SWEEP, ctx);
            }
        }
        self.continue_later(ctx);
    }

    /// Returns the lowest revision after which a watcher still needs changes.
    fn needed(&self) -> Revision {
        let reads = self.reads.iter().map(|(read, _)| read).chain(self.answers.iter().map(|it| &it.read));
        let expected = self.expected.iter().filter_map(|polls| polls.keys().next()).map(|(at, ..)| at.0);
        let waiting = self.watchers.needed().min(self.subscriptions.needed());
        reads.map(|read| read.changes.after).chain(expected).fold(waiting, Revision::min)
    }

    /// Drops all watchers, the journal and the copies.
    fn stop_following(&mut self) {
        self.spec.counts.waiting.store(0, Ordering::Relaxed);
        self.spec.counts.polls.store(0, Ordering::Relaxed);
        self.tell_applier(FeedMessage::Unfollow);
        self.subscriptions = Subscriptions::default();
        self.expected = Default::default();
        let journal = std::mem::take(&mut self.watchers).follow(Journal::default());
        let copies = std::mem::take(&mut self.copies);
        self.free(journal.map(|journal| (journal, copies)).into_iter().collect());
    }

    fn end_clients_if(&mut self, condition: impl Fn(&Watcher) -> bool) -> Vec<Ended<Reader>> {
        self.watchers.end_if(|_, reader| matches!(reader, Reader::Client(it, _) if condition(it)))
    }

    /// Answers polls without events.
    fn end(&mut self, ended: Vec<Ended<Reader>>) {
        for Ended { changes, upto, caller } in ended {
            let read = Excerpt { changes, found: None };
            let Some(revision) = self.watchers.journal().map(Journal::revision) else {
                // The applier has not reported the revision yet.
                self.reads.push_back((read, vec![caller]));
                continue;
            };
            let reply = Reply { revision, result: OpResult::Changes { events: Vec::new(), upto, skip: 0 } };
            self.answers.push_back(Pending::new(read, Ok(reply), vec![caller]));
        }
    }

    /// Drops journals or copies on another thread, because they may hold the last references to a million changes.
    fn free(&self, unused: Vec<impl Send + 'static>) {
        if !unused.is_empty() {
            self.spec.background.run(move || drop(unused));
        }
    }

    fn take_journal(&mut self, journal: Journal, written: u64) {
        let floor = journal.floor();
        let shortened = self.watchers.follow(journal).filter(|before| before.floor() < floor);
        self.free(shortened.into_iter().collect());
        let costly = self.copies.take_costly(written, self.spec.memory.for_copies());
        self.free(costly);
    }

    /// Schedules a turn after the thread's other actors, which also lets further messages arrive.
    fn continue_later(&mut self, ctx: &mut Context<Self>) {
        self.schedule_turn(true, ctx);
    }

    /// Schedules a turn. If `yields` is false, the turn runs right after the messages in the mailbox, which saves a
    /// system call.
    fn schedule_turn(&mut self, yields: bool, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.is_scheduled, true) {
            let turn = async move {
                if yields {
                    tokio::task::yield_now().await;
                }
            };
            ctx.spawn(turn.into_actor(self).map(|(), server, ctx| server.take_turn(ctx)));
        }
    }

    fn take_turn(&mut self, ctx: &mut Context<Self>) {
        self.is_scheduled = false;
        self.subscriptions.poll_settled(&mut self.watchers);
        self.watchers.step(&self.copies);
        self.answer_slice();
        let has_more = self.subscriptions.step(&mut self.watchers);
        self.send_notices();
        self.read_next();
        self.spec.counts.waiting.store(self.watchers.waiting() as u64, Ordering::Relaxed);
        self.spec.counts.polls.store(self.open as u64, Ordering::Relaxed);
        if has_more || self.watchers.has_work() || !self.answers.is_empty() {
            self.continue_later(ctx);
        }
        self.check_invariants();
    }

    /// Checks that no poll is lost or counted twice, at the end of a turn.
    fn check_invariants(&self) {
        assert!(self.open == 0 || self.ticks.is_some(), "open polls need the timer that ends them");
        assert!(
            !(self.is_reading && self.reads.is_empty()),
            "the reads at the applier must stay in the queue"
        );
        let readers = || {
            let reading = self.reads.iter().flat_map(|(_, readers)| readers);
            self.watchers.callers().chain(reading).chain(self.answers.iter().flat_map(Pending::readers))
        };
        if should_recount(self.watchers.waiting())
            && readers().zip(1..).all(|(_, count)| should_recount(count))
        {
            let polls = readers().filter(|reader| matches!(reader, Reader::Client(..))).count();
            assert_eq!(self.open, polls, "each open poll must wait, be read or be answered");
        }
    }

    fn read_next(&mut self) {
        if self.is_reading || !self.answers.is_empty() {
            return;
        }
        // Later reads wait for the next round, so that none is overtaken forever.
        if self.reads.is_empty() {
            self.reads.extend(self.watchers.take_reads());
        }
        if !self.reads.is_empty() {
            self.is_reading = true;
            let reads = self.reads.iter().take(READS).map(|(read, _)| read.clone()).collect();
            self.tell_applier(FeedMessage::Read { generation: self.generation, reads });
        }
    }
}

impl Drop for WatchServer {
    fn drop(&mut self) {
        self.send_cursors();
        self.stop_following();
    }
}

impl Actor for WatchServer {
    type Context = Context<Self>;
}

impl Handler<WatchMessage> for WatchServer {
    type Result = ();

    fn handle(&mut self, message: WatchMessage, ctx: &mut Self::Context) {
        // A change for many watchers must not delay the answer to its writer.
        let is_small =
            matches!(message, WatchMessage::Subscriber(..)) || self.watchers.waiting() <= FEW_WATCHERS;
        match message {
            WatchMessage::Poll(changes, wait, watcher) => self.add(changes, wait, watcher, ctx),
            WatchMessage::Audit(request, caller) => {
                let outcome = self.copies.audit(&request, self.spec.clock.now());
                return caller.answer(outcome.map(Answer::Kv).map_err(ServerError::of_store));
            }
            WatchMessage::Deposed => {
                // The clients get their newest cursor from this answer, and are redirected to the leader at their next
                // poll.
                let ended = self.end_clients_if(|watcher| watcher.needs_leader);
                self.end(ended);
            }
            WatchMessage::Dismiss => self.send_cursors(),
            WatchMessage::Subscriber(id, request) => self.serve_subscriber(id, request, ctx),
            WatchMessage::Journal { journal, written } if let Some((interval, _)) = self.ticks => {
                self.take_journal(journal, written);
                if interval > TICK && self.spec.clock.now() >= self.last_tick + TICK {
                    self.tick(ctx);
                }
            }
            WatchMessage::Compacting { store, written, is_for_others: true } => {
                self.follow(None, ctx);
                self.copies.push_for_others(*store, written, self.spec.clock.now());
            }
            WatchMessage::Compacting { store, written, .. } if self.watchers.journal().is_some() => {
                self.copies.push(*store, written, self.spec.clock.now());
            }
            WatchMessage::Read { generation, outcomes } if generation == self.generation => {
                self.note_read(outcomes);
            }
            WatchMessage::Journal { .. } | WatchMessage::Compacting { .. } | WatchMessage::Read { .. } => {
                return;
            }
        }
        self.schedule_turn(!is_small, ctx);
    }
}
