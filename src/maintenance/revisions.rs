//! The revision at which a restored or recovered cluster continues. It must be above every fencing token so far, even
//! those of which no copy is left, so it follows a clock.

use std::time::{SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use crate::client::Client;
use crate::logic::kv::limits::caps::REVISION_GAP;
use crate::logic::kv::op::Revision;

/// Lua's JSON keeps 14 digits, so some clients of etcd cannot watch from this revision on.
pub(super) const LEAST_LONG_REVISION: Revision = 100_000_000_000_000;

/// The start of the year 2026, in microseconds since 1970.
pub(super) const EPOCH_US: u64 = 1_767_225_600_000_000;

/// The date at which a simulated cluster starts. Its own wall clocks may begin in 1970, long before [`EPOCH_US`].
const SIMULATED_START_US: u64 = EPOCH_US + 365 * 86_400 * 1_000_000;

/// The clock that revisions follow. In a simulation it runs in virtual time, so that a seed gives the same revisions on
/// any day.
#[derive(Clone, Copy)]
pub(super) enum Calendar {
    System,
    SimulatedSince(Instant),
}

impl Calendar {
    pub(super) fn of(client: &Client) -> Calendar {
        client.simulated_since().map_or(Calendar::System, Calendar::SimulatedSince)
    }

    /// Returns the time in microseconds since 1970. Earlier releases continue at this revision.
    pub(super) fn now_us(self) -> u64 {
        match self {
            Calendar::System => {
                SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
            }
            Calendar::SimulatedSince(start) => SIMULATED_START_US + start.elapsed().as_micros() as u64,
        }
    }
}

/// Returns the revision of a clock that counts 100,000 per second. It has 14 digits until the year 2057.
pub(super) fn clock(time_us: u64) -> Revision {
    time_us.saturating_sub(EPOCH_US) / 10
}

/// Returns the revision above which a copy opens, if `known` is the highest of its source. It is the clock itself
/// wherever possible, so that two restores of one backup are in order, too.
pub(super) fn after_copy(known: Revision, now_us: u64) -> Revision {
    let revision = if known.max(clock(now_us)) < LEAST_LONG_REVISION { clock(now_us) } else { now_us };
    if revision > known { revision } else { known.saturating_add(REVISION_GAP) }
}

/// Whether the clock is too far behind to decide [`after_copy`].
pub(super) fn is_ahead_of_clock(known: Revision, now_us: u64) -> bool {
    after_copy(known, now_us) == known.saturating_add(REVISION_GAP)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_US: u64 = 86_400 * 1_000_000;
    const NOW_US: u64 = EPOCH_US + 365 * DAY_US;

    #[test]
    fn revisions_stay_short_and_rise_from_copy_to_copy() {
        let mut known = 7;
        for now_us in (0..10_000).map(|day| NOW_US + day * DAY_US) {
            let revision = after_copy(known, now_us);
            assert!(revision > known && revision < LEAST_LONG_REVISION, "{revision}");
            assert_eq!(after_copy(7, now_us), revision, "an older backup must not set the revision back");
            known = revision + 1_000_000;
        }
    }

    #[test]
    fn revisions_rise_above_long_ones_and_despite_a_wrong_clock() {
        assert_eq!(after_copy(NOW_US - DAY_US, NOW_US), NOW_US);
        assert!(!is_ahead_of_clock(NOW_US - DAY_US, NOW_US));
        for (known, now_us) in
            [(NOW_US, NOW_US), (NOW_US, 0), (7, 0), (clock(NOW_US) + 1, NOW_US), (1 << 60, NOW_US)]
        {
            assert!(
                after_copy(known, now_us) > known && is_ahead_of_clock(known, now_us),
                "{known} {now_us}"
            );
        }
    }
}
