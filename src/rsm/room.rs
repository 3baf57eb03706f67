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
    /// The state must not grow so much.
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
        let needed = self.used() + self.state;
        needed + more > self.available / 10 * tenths
            && needed <= self.available
            && self.log > self.available / STEP_PART
    }

    /// Decides on a command of size `bytes` that adds `growth` to the state, behind `pending` bytes of other commands.
    pub fn fit(&self, bytes: u64, growth: u64, pending: u64) -> Fit {
        let state = self.state + pending;
        let may_grow = state + growth <= self.available / FREE_GROWTH_PART
            || growth <= (self.available / STATE_PART).saturating_sub(state) / GROWTH_PART;
        if pending > 0 && (!may_grow || pending + bytes > self.available / STEP_PART) {
            Fit::AfterWrites
        } else if !may_grow {
            Fit::Never
        } else if !self.was_refused && self.needs_snapshot(WAIT_TENTHS, 2 * pending + bytes + growth) {
            Fit::AfterSnapshot
        } else {
            Fit::Now
        }
    }

    /// Returns how much more space the state needs to grow freely by this much.
    pub fn shortage(&self, growth: u64) -> u64 {
        ((self.state + growth) * FREE_GROWTH_PART).saturating_sub(self.available).max(1)
    }
}
