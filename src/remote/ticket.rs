//! Tracks whether the handler of a received message has started, or is guaranteed never to start.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::frame::Failure;
use super::status::{Counters, count};
use super::triage::{Entry, Start, Triage};

/// The maximum margin for timer and scheduling delays while a refusal travels to the caller.
const MAX_SLACK: Duration = Duration::from_millis(250);
/// The cap on the round-trip estimate. A longer handshake indicates a busy thread rather than a slow network.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(500);

/// Returns the time by which the provider must answer an ask, so that the answer arrives before the caller gives up.
pub(super) fn due_time(now: Instant, left: Duration, round_trip: Duration) -> Option<Instant> {
    let margin = (left / 10).min(MAX_SLACK) + round_trip.min(MAX_ROUND_TRIP);
    now.checked_add(left - margin.min(left / 2))
}

/// The refusal of an ask that cannot start in time. Callers of all releases report it as not delivered.
pub(super) fn too_busy() -> Failure {
    Failure::Rejected("the actor is too busy to answer in time".to_owned())
}

/// A received message's permission to start. Either the actor uses it or the connection revokes it, never both.
pub(super) struct StartPermit {
    /// The message's triage entry, if the message is an ask.
    entry: Option<Entry>,
    stage: Mutex<Stage>,
    triage: Arc<Mutex<Triage>>,
    counters: Arc<Counters>,
}

enum Stage {
    Waiting,
    Started(Option<Start>),
    Refused(Failure),
}

impl StartPermit {
    pub fn new(
        entry: Option<Entry>,
        triage: Arc<Mutex<Triage>>,
        counters: Arc<Counters>,
    ) -> Arc<StartPermit> {
        Arc::new(StartPermit { entry, stage: Mutex::new(Stage::Waiting), triage, counters })
    }

    pub fn due(&self) -> Option<Instant> {
        self.entry?.due
    }

    /// Lets the handler start, unless the message was refused or is skipped. Keep the guard until the handler has
    /// finished.
    pub fn start(&self) -> Option<Handling> {
        let mut stage = self.stage.lock();
        let Stage::Waiting = *stage else { return None };
        let Some(entry) = &self.entry else {
            *stage = Stage::Started(None);
            return Some(Handling(None));
        };
        let Some(start) = self.triage.lock().start(entry, Instant::now()) else {
            *stage = Stage::Refused(too_busy());
            return None;
        };
        *stage = Stage::Started(Some(start));
        Some(Handling(Some(self.triage.clone())))
    }

    /// Ensures that the handler never starts, and returns the earliest refusal. Returns `None` if it has already
    /// started.
    pub fn refuse(&self, failure: Failure) -> Option<Failure> {
        let mut stage = self.stage.lock();
        match &*stage {
            Stage::Started(_) => return None,
            Stage::Refused(earlier) => return Some(earlier.clone()),
            Stage::Waiting => *stage = Stage::Refused(failure.clone()),
        }
        if let Some(entry) = &self.entry {
            self.triage.lock().remove(entry, Instant::now());
        }
        Some(failure)
    }

    /// Notes that the caller of this closed ask has given up.
    pub fn note_given_up(&self) {
        let start = if let Stage::Started(start) = *self.stage.lock() { start } else { None };
        if let Some(entry) = &self.entry {
            self.triage.lock().note_given_up(entry, start, Instant::now());
        }
    }
}

impl Drop for StartPermit {
    fn drop(&mut self) {
        if self.refuse(Failure::Closed).is_some() && self.entry.is_none() {
            count(&self.counters.dropped, 1);
        }
    }
}

/// A guard that, when dropped, tells the triage that an ask's handler has finished.
pub(super) struct Handling(Option<Arc<Mutex<Triage>>>);

impl Drop for Handling {
    fn drop(&mut self) {
        if let Some(triage) = &self.0 {
            triage.lock().note_finished(Instant::now());
        }
    }
}
