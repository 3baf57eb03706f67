//! Whether this node is in touch with a leader.
//!
//! Only an answer counts, because it has needed both directions: a node that can connect to no other still gets
//! heartbeats. The answers come from the calls of clients, from the checks of the replica, and from probes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Silence is counted in ticks, so a process that was paused does not take the pause for silence.
pub(super) const TICK: Duration = Duration::from_millis(500);

/// The replica checks itself once a second, so an answer is overdue after three ticks.
const OVERDUE: u64 = 3;

/// By now a probe would have been answered.
const SILENT: u64 = 5;

/// Three seconds after an answer was due. An ordinary election takes less, so clients do not notice it.
const LOST: u64 = 9;

/// The number of ticks since the last answer of a leader.
#[derive(Default)]
pub(super) struct Contact(AtomicU64);

impl Contact {
    fn silence(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Each call does this, so that the read after a put knows of the leader.
    pub(super) fn note_answer(&self) {
        if self.silence() > 0 {
            self.0.store(0, Ordering::SeqCst);
        }
    }

    /// Returns whether the leader is lost with this tick.
    pub(super) fn tick(&self) -> bool {
        self.0.fetch_add(1, Ordering::SeqCst) + 1 == LOST
    }

    pub(super) fn needs_probe(&self) -> bool {
        self.silence() >= OVERDUE
    }

    pub(super) fn is_in_touch(&self) -> bool {
        self.silence() < SILENT
    }

    /// Whether the leader is lost, and has been silent for at least this time.
    pub(super) fn is_lost_for(&self, time: Duration) -> bool {
        self.is_lost() && TICK.mul_f64(self.silence() as f64) >= time
    }

    pub(super) fn is_lost(&self) -> bool {
        self.silence() >= LOST
    }
}
