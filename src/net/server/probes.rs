//! Measures the round trips to the other nodes, and the load of this one, for `logic::leadership`.
#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes send probes"))]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::logic::ids::NodeId;
use crate::logic::leadership::{Measurements, Slowness};
use crate::messages::integrity::IntegrityMessage;

/// How long the status shows this node as slow after a replica last reported that.
const SHOWN_FOR: Duration = Duration::from_secs(10);

pub(crate) struct Probes {
    started: Instant,
    /// The bytes sent to nodes and to native clients, which is the traffic that moves with the leadership.
    pub(in crate::net) sent_bytes: Arc<AtomicU64>,
    measurements: Mutex<Measurements>,
    slowness: Mutex<Option<(Slowness, Instant)>>,
}

impl Probes {
    pub(in crate::net) fn new(me: NodeId) -> Self {
        Probes {
            started: Instant::now(),
            sent_bytes: Arc::default(),
            measurements: Mutex::new(Measurements::new(me)),
            slowness: Mutex::default(),
        }
    }

    /// Calls a function with the measurements, and the time by their clock.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Measurements, Duration) -> T) -> T {
        work(&mut self.measurements.lock(), self.started.elapsed())
    }

    /// Returns the periodic probes for the connected nodes. Each is backdated by `lateness`, so that its round trip
    /// counts from when it was due.
    pub(crate) fn next_probes(
        &self,
        connected: &[NodeId],
        lateness: Duration,
    ) -> Vec<(NodeId, IntegrityMessage)> {
        let sent_bytes = self.sent_bytes.load(Ordering::Relaxed);
        self.with(|nodes, now| {
            let sent_us = now.saturating_sub(lateness).as_micros() as u64;
            let reports = nodes.probes(connected, sent_bytes, Duration::from_micros(sent_us));
            reports
                .into_iter()
                .map(|(node, report)| (node, IntegrityMessage::Probe { sent_us, report }))
                .collect()
        })
    }

    /// Returns an additional probe, for a report that cannot wait for the next periodic one.
    pub(crate) fn extra_probe(&self) -> IntegrityMessage {
        self.with(|nodes, now| IntegrityMessage::Probe {
            sent_us: now.as_micros() as u64,
            report: nodes.report(now),
        })
    }

    pub(in crate::net) fn receive_echo(&self, from: NodeId, sent_us: u64) {
        self.with(|nodes, now| nodes.receive_echo(from, Duration::from_micros(sent_us), now));
    }

    pub(crate) fn note_slowness(&self, slowness: Slowness) {
        *self.slowness.lock() = Some((slowness, Instant::now()));
    }

    /// Says why this node is slow, if it is.
    pub(crate) fn describe_slowness(&self) -> Option<String> {
        self.slowness.lock().filter(|(_, at)| at.elapsed() < SHOWN_FOR).map(|(why, _)| why.to_string())
    }
}
