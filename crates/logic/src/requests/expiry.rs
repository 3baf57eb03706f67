//! When the leader proposes `Advance`, the command that lets keys and leases expire in an idle store.

use std::time::Duration;

/// The longest time without a log entry while keys or leases can expire. A restarted replica does not know the age of
/// the last entry. This limit bounds how far it overestimates the remaining TTLs, and how far it extends them if it
/// becomes the leader.
pub(super) const MAX_IDLE_MS: u64 = 10_000;

/// Decides when to propose `Advance`. All times are log times in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Expiry {
    /// The time at which to propose `Advance`.
    deadline: Option<u64>,
    /// Whether an `Advance` is in flight.
    advancing: bool,
}

impl Expiry {
    /// Records that the store has applied entries up to `store_time_ms`, and when something in it expires next.
    #[inline]
    pub fn observe(&mut self, store_time_ms: u64, next_deadline: Option<u64>) {
        let latest = store_time_ms.saturating_add(MAX_IDLE_MS);
        *self = Expiry { deadline: next_deadline.map(|due| due.min(latest)), advancing: false };
    }

    /// Whether the deadline has passed.
    #[inline]
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.deadline.is_some_and(|due| due <= now_ms)
    }

    /// Returns the time until the deadline; `None` if nothing can expire.
    #[inline]
    pub fn time_left(&self, now_ms: u64) -> Option<Duration> {
        self.deadline.map(|due| Duration::from_millis(due.saturating_sub(now_ms)))
    }

    /// Returns whether to propose `Advance` now. If so, it counts as proposed.
    pub fn start_advance(&mut self, now_ms: u64) -> bool {
        let starts = self.is_due(now_ms) && !self.advancing;
        self.advancing |= starts;
        starts
    }

    /// Allows another `Advance`, because the last one was refused or the role of the replica has changed.
    pub fn abandon_advance(&mut self) {
        self.advancing = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_advance_is_in_flight_at_a_time() {
        let mut expiry = Expiry::default();
        assert!(!expiry.start_advance(u64::MAX), "nothing can expire");
        expiry.observe(100, Some(500));
        assert_eq!([499, 500, 501].map(|now| expiry.start_advance(now)), [false, true, false]);
        expiry.abandon_advance();
        assert!(expiry.start_advance(501));
        expiry.observe(501, Some(500));
        assert!(expiry.start_advance(501), "one entry has not removed all that has expired");
    }

    #[test]
    fn log_time_is_recorded_long_before_a_distant_deadline() {
        let mut expiry = Expiry::default();
        expiry.observe(100, Some(u64::MAX));
        assert_eq!(expiry.time_left(100), Some(Duration::from_millis(MAX_IDLE_MS)));
    }
}
