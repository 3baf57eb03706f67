//! Keeps room in the store for the snapshot that frees the log.
//!
//! The old snapshot, the log and the new snapshot must fit side by side. So the state may take a third of what other
//! keys leave, and commands wait for a snapshot when the three near the limit. The rest is for the writes of other
//! copies, and for the keys of the chunks.

/// The state grows freely up to this part of the available space, and never beyond the next.
const FREE_GROWTH_PART: u64 = 4;
const STATE_PART: u64 = 3;

/// In between, a command may take this part of what is left. So producers are refused long before a consumer that
/// only marks a job as taken.
const GROWTH_PART: u64 = 16;

/// A copy writes at most this part at a time, and a shorter log is not worth a snapshot.
const STEP_PART: u64 = 32;

/// A snapshot is due at this many tenths of the available space, and commands wait for it at the next.
const DUE_TENTHS: u64 = 7;
const WAIT_TENTHS: u64 = 8;

/// The sizes of a machine in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    /// The limit of the store, less all other keys.
    pub available: u64,
    pub snapshot: u64,
    pub log: u64,
    /// An estimate of the next snapshot.
    pub state: u64,
    /// Whether the store has refused the last snapshot of this copy as too large.
    pub was_refused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    Now,
    /// Ask again when the writes of this copy are applied.
    AfterWrites,
    AfterSnapshot,
    /// The state must not grow so much, or the log must not grow at all.
    Never,
}

impl Room {
    pub fn used(&self) -> u64 {
        self.snapshot + self.log
    }

    /// Whether a snapshot is due, although the log may be shorter than usual.
    pub fn is_tight(&self) -> bool {
        self.needs_snapshot(DUE_TENTHS, 0)
    }

    /// A snapshot that does not fit is no help. Only commands that shrink the state are.
    fn needs_snapshot(&self, tenths: u64, more: u64) -> bool {
        self.is_past(tenths, more) && self.needed() <= self.available
    }

    /// Whether a snapshot has no room, mostly because of the log. Commands would take each byte that other keys free,
    /// until no snapshot fits even into an otherwise empty store.
    fn is_log_in_the_way(&self, more: u64) -> bool {
        self.is_past(WAIT_TENTHS, more)
            && (self.was_refused || self.needed() > self.available)
            && self.log > self.snapshot + self.state
    }

    fn is_past(&self, tenths: u64, more: u64) -> bool {
        self.needed() + more > self.available / 10 * tenths && self.log > self.available / STEP_PART
    }

    /// Returns the size of the machine while it writes its next snapshot.
    fn needed(&self) -> u64 {
        self.used() + self.state
    }

    /// Decides on a command of size `bytes` that adds `growth` to the state, behind `pending` bytes of other commands.
    pub fn fit(&self, bytes: u64, growth: u64, pending: u64) -> Fit {
        let state = self.state + pending;
        let may_grow = state + growth <= self.available / FREE_GROWTH_PART
            || growth <= (self.available / STATE_PART).saturating_sub(state) / GROWTH_PART;
        let more = 2 * pending + bytes + growth;
        let is_refused = !may_grow || self.is_log_in_the_way(more);
        if pending > 0 && (is_refused || pending + bytes > self.available / STEP_PART) {
            Fit::AfterWrites
        } else if is_refused {
            Fit::Never
        } else if !self.was_refused && self.needs_snapshot(WAIT_TENTHS, more) {
            Fit::AfterSnapshot
        } else {
            Fit::Now
        }
    }

    /// Returns how much more space the machine needs to grow freely by this much, and to write its snapshot.
    pub fn shortage(&self, growth: u64) -> u64 {
        let for_state = (self.state + growth) * FREE_GROWTH_PART;
        let for_snapshot = (self.needed() + growth) * 10 / WAIT_TENTHS;
        for_state.max(for_snapshot).saturating_sub(self.available).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_does_not_take_the_space_that_other_keys_free() {
        const LIMIT: u64 = 128_000;
        for was_refused in [false, true] {
            // Other keys have filled the store, and now leave it a little at a time.
            let mut room = Room { available: 0, snapshot: 4000, log: 30_000, state: 5000, was_refused };
            while room.available < LIMIT {
                room.available = (room.used() + 200).max(room.available + 200).min(LIMIT);
                if room.fit(200, 0, 0) == Fit::Now {
                    room.log += 200;
                }
            }
            assert!(room.needed() <= LIMIT, "no snapshot fits: {room:?}");
        }
    }

    #[test]
    fn a_large_state_can_shrink_while_no_snapshot_fits() {
        let room =
            Room { available: 55_000, snapshot: 33_000, log: 15_000, state: 10_000, was_refused: true };
        assert_eq!(room.fit(20, 0, 0), Fit::Now);
    }
}
