//! Executes scans: range reads and read-only transactions. Connections are served round-robin, in slices that alternate
//! with the thread's other work. A scan is dropped when its client has gone, and a slow scan runs on another thread.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use actix::prelude::*;
use parking_lot::Mutex;

use super::{ANSWER_SLICE, Applier, answer_bytes};
use crate::actors::common::caller::Caller;
use crate::logic::ids::Index;
use crate::logic::invariants::should_recount;
use crate::logic::kv::Sortings;
use crate::logic::kv::op::{Op, Outcome};
use crate::logic::kv::scans::is_long;
use crate::messages::client::ServerError;
use crate::messages::reads::{Scan, Scans};

/// The maximum number of scans in each queue: 16 connections with 1024 unanswered requests each.
const MAX_QUEUED: usize = 16 * 1024;

/// The cost of a scan, and of each key or change that it examines, in bytes charged against `ANSWER_SLICE`.
const SCAN_OVERHEAD: usize = ANSWER_SLICE / 64;
const STEP_OVERHEAD: usize = 64;

/// The scans of a replica.
#[derive(Default)]
pub(super) struct ScanQueues {
    /// Scans that wait until their read index is applied.
    waiting: BTreeMap<Index, Vec<Scan<Caller>>>,
    /// Scans that look for a single key, as locks and elections do.
    short: Queue,
    long: Queue,
    /// Slow scans that wait for the background thread.
    slow: Queue,
    /// The sort orders that slow scans cache for their next pages.
    sortings: Arc<Mutex<Sortings>>,
    is_scheduled: bool,
    is_thread_busy: bool,
}

/// A queue that serves connections round-robin.
#[derive(Default)]
struct Queue {
    /// The connections that have scans, in the order of their next turns.
    turns: VecDeque<usize>,
    scans: BTreeMap<usize, VecDeque<Scan<Caller>>>,
    len: usize,
}

impl ScanQueues {
    pub(super) fn check_invariants(&self, applied: Index) {
        assert!(
            self.waiting.keys().next().is_none_or(|index| applied < *index),
            "a scan must not wait for an applied entry"
        );
        assert!(
            self.short.len + self.long.len == 0 || self.is_scheduled,
            "due scans must have a slice scheduled"
        );
        assert!(self.slow.len == 0 || self.is_thread_busy, "slow scans may wait only for a running one");
        for Queue { turns, scans, len } in [&self.short, &self.long, &self.slow] {
            assert_eq!(turns.len(), scans.len(), "each connection with scans must have one turn");
            if should_recount(scans.len()) {
                assert_eq!(
                    *len,
                    scans.values().map(VecDeque::len).sum::<usize>(),
                    "len must count the queued scans"
                );
            }
        }
    }
}

impl Queue {
    fn push(&mut self, scan: Scan<Caller>) {
        if self.len >= MAX_QUEUED {
            return scan.caller.answer(Err(ServerError::busy("waiting reads of ranges")));
        }
        let connection = scan.caller.connection();
        let scans = self.scans.entry(connection).or_default();
        if scans.is_empty() {
            self.turns.push_back(connection);
        }
        scans.push_back(scan);
        self.len += 1;
    }

    /// Returns the next scan whose client still waits.
    fn pop(&mut self) -> Option<Scan<Caller>> {
        loop {
            let connection = self.turns.pop_front()?;
            let scans = self.scans.get_mut(&connection).expect("a connection with a turn has scans");
            let scan = scans.pop_front().expect("a connection with a turn has scans");
            self.len -= 1;
            if scans.is_empty() {
                drop(self.scans.remove(&connection))
            } else {
                self.turns.push_back(connection)
            }
            if !scan.caller.has_gone() {
                return Some(scan);
            }
            scan.caller.answer(Err(ServerError::Cancelled));
        }
    }
}

/// Answers a scan. `store_time_ms` is the log time of the store that was read; TTLs are adjusted to the scan's time.
fn answer(scan: Scan<Caller>, mut outcome: Outcome, store_time_ms: u64) {
    if let Ok(reply) = &mut outcome {
        reply.result.age_by(scan.time_ms.saturating_sub(store_time_ms));
    }
    scan.caller.answer_outcome(outcome);
}

impl Applier {
    /// Queues the scans whose index is applied.
    pub(super) fn take_due_scans(&mut self, ctx: &mut Context<Self>) {
        let ScanQueues { waiting, short, long, .. } = &mut self.scans;
        while let Some(first) = waiting.first_entry().filter(|first| *first.key() <= self.state.last.index) {
            for scan in first.remove() {
                if is_long(&scan.op) { long.push(scan) } else { short.push(scan) }
            }
        }
        if !self.scans.is_scheduled {
            self.scan_slice(ctx);
        }
    }

    /// Executes a slice of each queue, and schedules the rest after the thread's other actors.
    fn scan_slice(&mut self, ctx: &mut Context<Self>) {
        self.scans.is_scheduled = self.scans.short.len + self.scans.long.len > 0;
        if !self.scans.is_scheduled {
            return;
        }
        let ScanQueues { short, long, slow, .. } = &mut self.scans;
        let machine = &self.state.machine;
        for queue in [short, long] {
            let mut bytes = 0;
            while bytes < ANSWER_SLICE
                && let Some(scan) = queue.pop()
            {
                let Some(scan) = self.reporter.unless_blocked(scan, machine) else { continue };
                let read = match &scan.op {
                    Op::Txn(txn) => machine.read_txn(txn),
                    op => machine.read_with_steps(op),
                };
                let Some((outcome, steps)) = read else {
                    slow.push(scan);
                    break;
                };
                bytes +=
                    SCAN_OVERHEAD + steps as usize * STEP_OVERHEAD + outcome.as_ref().map_or(0, answer_bytes);
                answer(scan, outcome, machine.stats().time_ms);
            }
        }
        self.scan_slowly(ctx);
        // Schedule a slice even if the queues are empty. Otherwise each new scan would run at once, without yielding.
        self.continue_later(Self::scan_slice, ctx);
    }

    /// Executes the next slow scan on a copy of the store. Only one runs at a time, because each holds a copy, and slow
    /// entries need the same background thread.
    fn scan_slowly(&mut self, ctx: &mut Context<Self>) {
        if self.scans.is_thread_busy {
            return;
        }
        let mut scans = std::iter::from_fn(|| self.scans.slow.pop());
        let Some(scan) = scans.find_map(|scan| self.reporter.unless_blocked(scan, &self.state.machine))
        else {
            return;
        };
        let op = scan.op.clone();
        let frozen = self.state.machine.freeze();
        let time_ms = self.state.machine.stats().time_ms;
        self.scans.is_thread_busy = true;
        let sortings = self.scans.sortings.clone();
        let read = self.replica.background.ask(move || match &op {
            Op::Select(select) => frozen.select_with(select, &mut sortings.lock()),
            Op::Txn(txn) => frozen.read_txn(txn),
            _ => unreachable!("no other read takes long"),
        });
        ctx.spawn(read.into_actor(self).map(move |outcome, applier, ctx| {
            answer(scan, outcome.expect("a read does not panic"), time_ms);
            applier.scans.is_thread_busy = false;
            applier.scan_slowly(ctx);
        }));
    }
}

impl Handler<Scans<Caller>> for Applier {
    type Result = ();

    fn handle(&mut self, Scans { index, scans }: Scans<Caller>, ctx: &mut Self::Context) {
        self.scans.waiting.entry(index).or_default().extend(scans);
        self.take_due_scans(ctx);
    }
}
