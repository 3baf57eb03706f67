//! The watch server of a replica: keeps polls until the store has a change for them. [`Watchers`] makes the decisions.
//!
//! It has no state that a client could not send again. When it ends, its polls are answered with an error that makes
//! their clients repeat them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::Port;

use super::replica::Replica;
use super::watching::{FeedMessage, WatchCounts, WatchMessage, Watcher};
use crate::logic::kv::Journal;
use crate::logic::kv::op::{Changes, Op, OpResult, Outcome, Reply};
use crate::logic::watch::{Ended, Watchers};
use crate::messages::client::{Answer, ServerError};

/// How often polls are checked for their deadlines. Without polls there is no timer.
const TICK: Duration = Duration::from_millis(50);

/// How often polls are checked for clients that are gone, or have lost their permission.
const SWEEP: Duration = Duration::from_secs(1);

/// The polls that one tick ends at their deadline.
const DUE_PER_TICK: usize = 2048;

/// The polls that one tick ends early, to renew their cursors. Each comes back at once, so this limits what idle
/// watchers cost when the history is short.
const AGING_PER_TICK: usize = 100;

/// The reads that are sent to the applier at a time.
const READS: usize = 64;

/// The bytes of answers to send before the thread's other actors run, and what each part of an answer counts for.
const ANSWER_SLICE: usize = 1 << 20;
const ANSWER_OVERHEAD: usize = 512;

/// The dependencies of a watch server.
#[derive(Clone)]
pub(crate) struct WatchServerSpec {
    pub(crate) replica: Replica,
    pub(crate) applier: Port<FeedMessage>,
    pub(crate) counts: Arc<WatchCounts>,
    /// The maximum number of polls.
    pub(crate) max_polls: usize,
}

/// The watch server of a replica.
pub(crate) struct WatchServer {
    spec: WatchServerSpec,
    generation: u64,
    watchers: Watchers<Watcher>,
    /// Reads that are due. The first ones are at the applier if `is_reading`.
    reads: VecDeque<(Changes, Vec<Watcher>)>,
    is_reading: bool,
    /// Results, each with its request and the watchers that have not received it yet. Nothing more is read while there
    /// are any, which limits their memory.
    answers: VecDeque<(Op, Outcome, Vec<Watcher>)>,
    /// The number of polls that have no answer yet.
    open: usize,
    /// The timer, while the applier sends its journal.
    ticks: Option<SpawnHandle>,
    last_poll: Duration,
    last_sweep: Duration,
    has_turn: bool,
}

impl WatchServer {
    pub(crate) fn new(spec: WatchServerSpec, generation: u64) -> Self {
        WatchServer {
            spec,
            generation,
            watchers: Watchers::default(),
            reads: VecDeque::new(),
            is_reading: false,
            answers: VecDeque::new(),
            open: 0,
            ticks: None,
            last_poll: Duration::ZERO,
            last_sweep: Duration::ZERO,
            has_turn: false,
        }
    }

    fn add(&mut self, changes: Changes, wait: Duration, watcher: Watcher, ctx: &mut Context<Self>) {
        if self.open >= self.spec.max_polls {
            return watcher.caller.answer(Err(ServerError::Busy { limit: "waiting watchers".to_owned() }));
        }
        if self.ticks.is_none() {
            self.tell_applier(FeedMessage::Follow(true));
            self.ticks = Some(ctx.run_interval(TICK, Self::tick));
        }
        self.last_poll = self.spec.replica.clock.now();
        self.open += 1;
        self.watchers.add(changes, self.last_poll + wait, watcher);
    }

    fn tell_applier(&self, message: FeedMessage) {
        // If the applier has ended, this actor is about to be stopped, too.
        let _ = self.spec.applier.tell(message);
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let now = self.spec.replica.clock.now();
        let mut ended = self.watchers.end_due(now, DUE_PER_TICK);
        ended.extend(self.watchers.end_aging(AGING_PER_TICK));
        if now >= self.last_sweep + SWEEP {
            self.last_sweep = now;
            let users = self.spec.replica.router.users().borrow().clone();
            ended.extend(self.watchers.end_if(|changes, Watcher { caller, .. }| {
                let op = || Op::Changes(Box::new(changes.clone()));
                caller.is_disconnected() || caller.check_again(&users, op).is_err()
            }));
        }
        self.end(ended);
        if self.open == 0
            && now >= self.last_poll + SWEEP
            && let Some(ticks) = self.ticks.take()
        {
            ctx.cancel_future(ticks);
            self.stop_following();
        }
        self.continue_later(ctx);
    }

    /// Drops all waiting polls and the journals.
    fn stop_following(&mut self) {
        self.spec.counts.waiting.store(0, Ordering::Relaxed);
        self.tell_applier(FeedMessage::Follow(false));
        let watchers = std::mem::take(&mut self.watchers);
        self.free(watchers.into_journals());
    }

    /// Answers polls without events.
    fn end(&mut self, ended: Vec<Ended<Watcher>>) {
        for Ended { changes, upto, caller } in ended {
            let Some(revision) = self.watchers.journal().map(Journal::revision) else {
                // The applier has not reported the revision yet.
                self.reads.push_back((changes, vec![caller]));
                continue;
            };
            let reply = Reply { revision, result: OpResult::Changes { events: Vec::new(), upto, skip: 0 } };
            self.answers.push_back((Op::Changes(Box::new(changes)), Ok(reply), vec![caller]));
        }
    }

    /// Drops journals on another thread, because they may hold the last references to a million changes.
    fn free(&self, journals: Vec<Journal>) {
        if !journals.is_empty() {
            self.spec.replica.background.run(move || drop(journals));
        }
    }

    /// Schedules a turn after the thread's other actors, which also lets further messages arrive.
    fn continue_later(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.has_turn, true) {
            let turn = tokio::task::yield_now().into_actor(self);
            ctx.spawn(turn.map(|(), server, ctx| server.take_turn(ctx)));
        }
    }

    fn take_turn(&mut self, ctx: &mut Context<Self>) {
        self.has_turn = false;
        self.watchers.step();
        let outdated = self.watchers.take_outdated(self.spec.replica.clock.now());
        self.free(outdated);
        self.answer_slice();
        self.read_next();
        self.spec.counts.waiting.store(self.watchers.waiting() as u64, Ordering::Relaxed);
        if self.watchers.has_work() || !self.answers.is_empty() {
            self.continue_later(ctx);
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
            let reads = self.reads.iter().take(READS).map(|(changes, _)| changes.clone()).collect();
            self.tell_applier(FeedMessage::Read { generation: self.generation, reads });
        }
    }

    fn note_read(&mut self, outcomes: Vec<Outcome>) {
        self.is_reading = false;
        for outcome in outcomes {
            let (changes, watchers) = self.reads.pop_front().expect("each outcome has its read");
            self.answers.push_back((Op::Changes(Box::new(changes)), outcome, watchers));
        }
    }

    fn answer_slice(&mut self) {
        if self.answers.is_empty() {
            return;
        }
        let users = self.spec.replica.router.users().borrow().clone();
        let (mut bytes, mut events) = (0, 0);
        while bytes < ANSWER_SLICE
            && let Some((op, outcome, watchers)) = self.answers.front_mut()
        {
            let Some(Watcher { caller, .. }) = watchers.pop() else {
                self.answers.pop_front();
                continue;
            };
            // The permission was checked when the poll arrived, which may be seconds ago.
            let result = caller.check_again(&users, || op.clone());
            let result = result.and_then(|()| outcome.clone().map_err(ServerError::of_store));
            let (parts, payload) =
                result.as_ref().map_or((1, 0), |it| (it.result.parts(), it.result.payload()));
            bytes += ANSWER_OVERHEAD * parts + payload;
            if let Ok(Reply { result: OpResult::Changes { events: sent, .. }, .. }) = &result {
                events += sent.len() as u64;
            }
            self.open -= 1;
            caller.answer(result.map(Answer::Kv));
        }
        self.spec.counts.events.fetch_add(events, Ordering::Relaxed);
    }
}

impl Drop for WatchServer {
    fn drop(&mut self) {
        self.stop_following();
    }
}

impl Actor for WatchServer {
    type Context = Context<Self>;
}

impl Handler<WatchMessage> for WatchServer {
    type Result = ();

    fn handle(&mut self, message: WatchMessage, ctx: &mut Self::Context) {
        match message {
            WatchMessage::Poll(changes, wait, watcher) => self.add(changes, wait, watcher, ctx),
            WatchMessage::Deposed => {
                // Their clients learn the newest cursor from this answer, and the next leader from the one after it.
                let ended = self.watchers.end_if(|_, watcher| watcher.needs_leader);
                self.end(ended);
            }
            WatchMessage::Journal(journal) if self.ticks.is_some() => {
                self.watchers.follow(journal, self.spec.replica.clock.now());
            }
            WatchMessage::Read { generation, outcomes } if generation == self.generation => {
                self.note_read(outcomes);
            }
            WatchMessage::Journal(_) | WatchMessage::Read { .. } => return,
        }
        self.continue_later(ctx);
    }
}
