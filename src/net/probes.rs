//! Measures the round trips to the other nodes, for `logic::fitness`.
#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes send probes"))]

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::logic::fitness::{RoundTrips, Slowness};
use crate::logic::ids::NodeId;
use crate::messages::integrity::IntegrityMessage;

/// The status shows a slowness for this time after a replica has last reported it.
const SHOWN_FOR: Duration = Duration::from_secs(10);

pub(crate) struct Probes {
    started: Instant,
    round_trips: Mutex<RoundTrips>,
    slowness: Mutex<Option<(Slowness, Instant)>>,
}

impl Probes {
    pub(super) fn new(me: NodeId) -> Self {
        Probes {
            started: Instant::now(),
            round_trips: Mutex::new(RoundTrips::new(me)),
            slowness: Mutex::default(),
        }
    }

    /// Calls a function with the round trips, and the time by their clock.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut RoundTrips, Duration) -> T) -> T {
        work(&mut self.round_trips.lock(), self.started.elapsed())
    }

    /// Returns a probe whose round trip counts from the time at which it was due.
    pub(crate) fn next_probe(&self, lateness: Duration) -> IntegrityMessage {
        self.with(|trips, now| IntegrityMessage::Probe {
            sent_us: now.saturating_sub(lateness).as_micros() as u64,
            report: trips.report(now),
        })
    }

    pub(super) fn receive_echo(&self, from: NodeId, sent_us: u64) {
        self.with(|trips, now| {
            trips.add_sample(from, now.saturating_sub(Duration::from_micros(sent_us)), now)
        });
    }

    pub(crate) fn note_slowness(&self, slowness: Slowness) {
        *self.slowness.lock() = Some((slowness, Instant::now()));
    }

    /// Says why this node is slow, if it is.
    pub(crate) fn describe_slowness(&self) -> Option<String> {
        self.slowness.lock().filter(|(_, at)| at.elapsed() < SHOWN_FOR).map(|(why, _)| why.to_string())
    }
}
