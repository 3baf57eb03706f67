//! The evidence of durable progress: of the disk of a node, and of the members of a shard.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{Index, NodeId, Term};
use crate::raft::Status;

/// How long a completed write vouches for a disk. Health lags behind a fault by at most this time.
pub const DELAY: Duration = Duration::from_secs(15);

/// A good disk on a busy machine can take this long for one write.
pub const STALL: Duration = Duration::from_secs(5);

/// Older evidence is renewed with a test write, well before it expires.
const RENEWAL: Duration = Duration::from_secs(5);

/// A member is late if it lacks an entry of this age.
const MAX_LAG: Duration = Duration::from_secs(10);

/// The state of the disk with the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Disk {
    /// It has completed a write within [`DELAY`].
    Working,
    /// It has not, but no write has waited long.
    Unconfirmed,
    /// It has not, and a write has waited for [`STALL`].
    Stalled,
}

/// What is known about a disk. It is tested only on request, and only if ordinary writes give no evidence.
#[derive(Debug, Default)]
pub struct DiskEvidence {
    /// A write has completed at this time or later.
    confirmed_at: Option<Duration>,
    /// The time of the last observation, and the bytes that were written by then.
    observed: Option<(Duration, u64)>,
    testing_since: Option<Duration>,
    is_requested: bool,
}

impl DiskEvidence {
    /// Notes that current evidence is needed.
    pub fn request(&mut self) {
        self.is_requested = true;
    }

    /// Returns whether evidence was requested since the last call.
    pub fn take_request(&mut self) -> bool {
        std::mem::take(&mut self.is_requested)
    }

    /// Notes how many bytes the log has written so far.
    pub fn observe(&mut self, now: Duration, written: u64) {
        if let Some((then, before)) = self.observed.replace((now, written))
            && written > before
        {
            self.confirmed_at = self.confirmed_at.max(Some(then));
        }
    }

    /// Returns whether the caller must now make a test write, and then call [`end_test`](Self::end_test).
    pub fn start_test(&mut self, now: Duration) -> bool {
        let starts = self.testing_since.is_none() && !self.has_written(now, RENEWAL);
        if starts {
            self.testing_since = Some(now);
        }
        starts
    }

    /// Notes that the disk has answered the test write.
    pub fn end_test(&mut self, now: Duration) {
        self.testing_since = None;
        self.confirmed_at = Some(now);
    }

    /// Returns the state of the disk.
    pub fn state(&self, now: Duration) -> Disk {
        if self.has_written(now, DELAY) {
            Disk::Working
        } else if self.testing_since.is_some_and(|since| now >= since + STALL) {
            Disk::Stalled
        } else {
            Disk::Unconfirmed
        }
    }

    fn has_written(&self, now: Duration, within: Duration) -> bool {
        self.confirmed_at.is_some_and(|at| now < at + within)
    }
}

/// What keeps up with the log of a replica. It needs an observation about once a second.
#[derive(Debug, Default)]
pub struct Lags {
    disk: Lag,
    /// Late if the log stays full.
    room: Lag,
    /// The followers of this term.
    peers: BTreeMap<NodeId, Lag>,
    term: Term,
    observed_at: Duration,
}

impl Lags {
    /// Notes the state of the replica.
    pub fn observe(&mut self, now: Duration, status: &Status, is_log_full: bool) {
        // The replica itself was paused or absent, which says nothing about the others.
        if now >= self.observed_at + STALL {
            *self = Lags::default();
        }
        self.observed_at = now;
        let last = status.last.index;
        self.disk.observe(now, status.durable, last);
        self.room.observe(now, last, if is_log_full { last + 1 } else { last });
        let is_same_term =
            std::mem::replace(&mut self.term, status.hard_state.term) == status.hard_state.term;
        self.peers.retain(|node, _| is_same_term && status.peers.iter().any(|peer| peer.node == *node));
        for peer in &status.peers {
            self.peers.entry(peer.node).or_default().observe(now, peer.matched, last);
        }
    }

    /// Whether entries wait too long for the replica's own disk.
    pub fn is_disk_late(&self) -> bool {
        self.disk.is_late()
    }

    /// Whether the log has long been too full for another entry.
    pub fn is_blocked(&self) -> bool {
        self.room.is_late()
    }

    /// Returns the followers that do not make entries durable in time.
    pub fn late_peers(&self) -> Vec<NodeId> {
        self.peers.iter().filter(|(_, lag)| lag.is_late()).map(|(node, _)| *node).collect()
    }
}

/// Follows whether an index keeps up with a target that moves.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lag {
    /// The target of an earlier observation, and its time.
    goal: Index,
    since: Duration,
    is_late: bool,
}

impl Lag {
    /// Notes the index that is reached, and the present target.
    pub(super) fn observe(&mut self, now: Duration, reached: Index, target: Index) {
        let is_overdue = now >= self.since + MAX_LAG;
        if reached < self.goal.min(target) {
            self.is_late |= is_overdue;
        } else {
            // To reach an old goal late is not to have caught up.
            let is_late = self.is_late && is_overdue && reached < target;
            *self = Lag { goal: target, since: now, is_late };
        }
    }

    /// Whether the index has failed to reach a target in time, and has not reached a later one in time since.
    pub(super) fn is_late(&self) -> bool {
        self.is_late
    }
}
