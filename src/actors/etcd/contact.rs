//! Tracks whether this node can reach a leader, by counting the ticks since a leader last answered.
//!
//! Only an answer counts, because it proves that the network works in both directions. Heartbeats do not: a node that
//! cannot connect to any other node still receives them. Answers come from client calls, from the replica's periodic
//! self-check, and from probes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The unit in which silence is measured. Counting ticks keeps a paused process from mistaking its pause for silence.
pub(super) const TICK: Duration = Duration::from_millis(500);

/// The ticks of silence after which the leader is probed. The replica checks itself once a second, so an answer is
/// overdue by then.
const OVERDUE: u64 = 3;

/// The ticks of silence after which this node is out of touch: a probe should have been answered by then.
const SILENT: u64 = 5;

/// The ticks of silence after which the leader counts as lost, three seconds after `OVERDUE`. An ordinary election
/// takes less, so clients do not notice it.
const LOST: u64 = 9;

/// The number of ticks since the last answer of a leader.
#[derive(Default)]
pub(super) struct Contact(AtomicU64);

impl Contact {
    fn silence(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Records an answer of the leader. Every call does this, so that a read right after a put does not find the leader
    /// lost.
    pub(super) fn note_answer(&self) {
        if self.silence() > 0 {
            self.0.store(0, Ordering::SeqCst);
        }
    }

    /// Counts a tick. Returns `true` only at the tick at which the leader becomes lost.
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
