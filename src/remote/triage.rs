//! Load shedding: decides which of the asks that wait for an actor are skipped.
//!
//! Under overload, the caller of the oldest ask is about to give up. Starting that ask wastes the actor's time on a
//! reply that comes too late, and meanwhile the next ask grows just as old. An ask is *late* if its caller gives up
//! after its handler has started. When late asks keep occurring, the queue is *cut* until the actor has caught up: an
//! ask is skipped if it is older than the newest ask by more than half of the late ask's queueing time. The cut applies
//! only to asks of the same `Class` as asks whose callers gave up.
//!
//! A caller cancels its ask whenever it gives up, so this needs no deadline, and no estimate of a handler's duration.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// The number of late asks after which the queue is cut. An ask counts only if it started after the previous late ask
/// was given up, so a caller that drops many asks at once counts once.
const STRIKES: u32 = 3;
/// The number of starts that each late ask adds to `starts_until_calm`, up to `MAX_CALM_STARTS`. Once that many asks
/// have started, the count of late asks is reset.
const CALM_STARTS: u32 = 8;
const MAX_CALM_STARTS: u32 = 128;
/// A late ask counts only if it spent more than `1/PARTS` of its caller's wait in the queue.
const PARTS: u32 = 16;
/// A cut lasts at most this many times as long as the late ask's caller had waited. The limit is needed because patient
/// callers may keep the actor from ever catching up, and the other callers may have become more patient.
const CUT_FACTOR: u32 = 30;
/// The most classes that are remembered, because callers may come and go during an overload that never ends.
const MAX_CLASSES: usize = 16_384;

/// Asks whose callers are assumed to be equally patient.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class {
    /// The number of the connection, or `None` for all connections.
    pub connection: Option<u64>,
    /// The name of the message.
    pub kind: &'static [u8],
    /// The binary logarithm of the deadline in milliseconds. Equal deadlines differ a little when they arrive.
    pub deadline: Option<u32>,
}

/// A received ask.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    number: u64,
    arrived: Instant,
    class: Class,
    /// When the ask must be answered, if it has a deadline.
    pub due: Option<Instant>,
}

/// The queueing time of an ask, and the count of late asks when it started.
#[derive(Clone, Copy)]
pub(super) struct Start {
    wait: Duration,
    strikes: u32,
}

#[derive(Clone, Copy)]
struct Cut {
    /// An ask of an impatient class is skipped if it is older than the newest ask by more than this.
    max_lag: Duration,
    until: Instant,
}

#[derive(Default)]
pub(super) struct Triage {
    last_number: u64,
    /// The arrival times of the asks that have not started, by ask number.
    waiting: BTreeMap<u64, Instant>,
    cut: Option<Cut>,
    /// The classes of the asks that were given up since the actor last caught up, or a cut ended.
    impatient: BTreeSet<Class>,
    strikes: u32,
    starts_until_calm: u32,
}

impl Triage {
    pub fn add(&mut self, class: Class, due: Option<Instant>, now: Instant) -> Entry {
        self.last_number += 1;
        self.waiting.insert(self.last_number, now);
        Entry { number: self.last_number, arrived: now, class, due }
    }

    /// Removes the ask whose turn it is. Returns `None` if it is skipped.
    pub fn start(&mut self, ask: &Entry, now: Instant) -> Option<Start> {
        // Measured against the newest ask, not the clock, so that the actor is never left without work.
        let lag = self.waiting.last_key_value().map_or(Duration::ZERO, |(_, newest)| *newest - ask.arrived);
        let classes = [ask.class, Class { connection: None, ..ask.class }];
        let is_cut = self.cut.is_some_and(|cut| lag > cut.max_lag)
            && classes.iter().any(|class| self.impatient.contains(class));
        if self.remove(ask, now) || is_cut {
            return None;
        }
        match self.starts_until_calm.checked_sub(1) {
            Some(starts) => self.starts_until_calm = starts,
            None => self.strikes = 0,
        }
        Some(Start { wait: now - ask.arrived, strikes: self.strikes })
    }

    /// Removes a waiting ask. Returns whether it is due.
    pub fn remove(&mut self, ask: &Entry, now: Instant) -> bool {
        self.waiting.remove(&ask.number);
        let is_due = ask.due.is_some_and(|due| due <= now);
        if is_due {
            self.note_given_up(ask, None, now);
        }
        is_due
    }

    /// Records that a caller has stopped waiting. If its ask had started, the handler's work was wasted.
    pub fn note_given_up(&mut self, ask: &Entry, start: Option<Start>, now: Instant) {
        // A deadline that is too short for one caller is too short for all.
        let connection = ask.class.connection.filter(|_| ask.due.is_none_or(|due| now < due));
        if self.impatient.len() == MAX_CLASSES {
            self.impatient.pop_first();
        }
        self.impatient.insert(Class { connection, ..ask.class });
        let patience = now - ask.arrived;
        let Some(Start { wait, strikes }) = start.filter(|it| it.wait > patience / PARTS) else { return };
        self.strikes = self.strikes.max(strikes + 1).min(STRIKES);
        self.starts_until_calm = (self.starts_until_calm + CALM_STARTS).min(MAX_CALM_STARTS);
        if strikes + 1 >= STRIKES {
            let cut = self.cut.get_or_insert(Cut { max_lag: wait, until: now + patience * CUT_FACTOR });
            cut.max_lag = cut.max_lag.min(wait / 2);
        }
    }

    /// Records the end of a handler. The actor has caught up if no ask is waiting.
    pub fn note_finished(&mut self, now: Instant) {
        if self.waiting.is_empty() || self.cut.is_some_and(|cut| cut.until <= now) {
            self.cut = None;
            self.impatient.clear();
        }
    }
}
