//! The client side of a session: sequence numbers, the window, acknowledgements.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::logic::kv::op::{LeaseId, Stamp};

/// How long an unused session is kept alive, in multiples of its TTL. Each renewal is a log entry, so without this
/// limit, idle clients would cause a load proportional to clients times shards.
const IDLE_TTLS: u32 = 2;

/// An open session.
///
/// A sequence number is complete when the response has arrived *or the call was abandoned*. The clerk never sends an
/// abandoned command again, and acknowledging its number makes the store reject copies that are still in flight
/// (`Duplicate`), so the command cannot take effect long afterwards.
#[derive(Debug)]
pub(super) struct Session {
    id: LeaseId,
    window: u64,
    ttl: Duration,
    /// The next sequence number.
    next: u64,
    /// The assigned numbers that are not complete.
    incomplete: BTreeSet<u64>,
    /// The time at which the newest command that has reached the store was sent.
    touched: Duration,
    /// When a caller's command was last assigned a sequence number.
    used: Duration,
}

impl Session {
    /// Creates a session. `now`: the time at which the request to open it was sent.
    pub(super) fn new(id: LeaseId, window: u32, ttl_ms: u64, now: Duration) -> Self {
        Session {
            id,
            window: u64::from(window.max(1)),
            ttl: Duration::from_millis(ttl_ms),
            next: 1,
            incomplete: BTreeSet::new(),
            touched: now,
            used: now,
        }
    }

    pub(super) fn id(&self) -> LeaseId {
        self.id
    }

    /// Returns the lowest incomplete number, or the next one if all are complete.
    pub(super) fn base(&self) -> u64 {
        self.incomplete.first().copied().unwrap_or(self.next)
    }

    /// Returns the number of incomplete sequence numbers.
    pub(super) fn incomplete(&self) -> usize {
        self.incomplete.len()
    }

    /// Whether the window allows another command. The store keeps at most `window` unacknowledged replies.
    pub(super) fn has_capacity(&self) -> bool {
        self.next - self.base() < self.window || mutant!(WindowIgnored)
    }

    /// Assigns the next sequence number.
    pub(super) fn next_seq(&mut self) -> u64 {
        let seq = self.next;
        self.incomplete.insert(seq);
        self.next += 1;
        seq
    }

    /// Returns the stamp of the command with this number, including the newest acknowledgement.
    pub(super) fn stamp(&self, seq: u64) -> Stamp {
        assert!(self.incomplete.contains(&seq), "a completed command must not be sent again");
        let ahead = if mutant!(AcknowledgesUnanswered) { 1 } else { 0 };
        Stamp { session: self.id, seq, acked_below: self.base() + ahead }
    }

    /// Marks a number as complete.
    pub(super) fn complete_seq(&mut self, seq: u64) {
        self.incomplete.remove(&seq);
    }

    /// Records that a command sent at `sent` has reached the store, which renews the session.
    pub(super) fn touch(&mut self, sent: Duration) {
        self.touched = self.touched.max(sent);
    }

    pub(super) fn note_use(&mut self, now: Duration) {
        self.used = now;
    }

    /// Whether no command depends on the session, and callers have not used it for [`IDLE_TTLS`].
    pub(super) fn is_idle(&self, now: Duration) -> bool {
        self.incomplete.is_empty() && now >= self.used.saturating_add(self.ttl.saturating_mul(IDLE_TTLS))
    }

    /// Returns the time of the next renewal: a third of the TTL after the last one.
    pub(super) fn keep_alive_at(&self) -> Duration {
        self.touched + self.ttl / 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::ids::ShardId;

    #[test]
    fn the_lowest_incomplete_number_is_acknowledged() {
        let id = LeaseId { shard: ShardId(1), revision: 9 };
        let mut session = Session::new(id, 3, 3000, Duration::from_secs(1));
        assert_eq!([session.next_seq(), session.next_seq(), session.next_seq()], [1, 2, 3]);
        assert!(!session.has_capacity());
        session.complete_seq(2);
        assert!(!session.has_capacity(), "the store still keeps the replies from 1 on");
        assert_eq!(session.stamp(3), Stamp { session: id, seq: 3, acked_below: 1 });
        session.complete_seq(1);
        assert!(session.has_capacity());
        assert_eq!(session.stamp(3).acked_below, 3);
        session.complete_seq(1); // repeated: no effect
        session.complete_seq(3);
        assert_eq!(session.next_seq(), 4);
        assert_eq!(session.stamp(4).acked_below, 4);
        session.touch(Duration::from_secs(5));
        session.touch(Duration::from_secs(2));
        assert_eq!(session.keep_alive_at(), Duration::from_secs(6));
    }
}
