//! Decides when the leader starts and shortens the history of the store, and raises its feature level.

use std::collections::VecDeque;
use std::time::Duration;

use super::keeping::large_bytes;
use crate::features::Level;
use crate::kv::{Limits, Stats};

/// For at least this time, and at most twice as long, the history may exceed its budget to hold deleted records. So
/// watchers receive a deletion that is larger than the budget, and the node needs hardly more memory than before the
/// deletion.
const GRACE: Duration = Duration::from_secs(60);

/// How long the history keeps the revision of a consistent snapshot (a *moment*), so that a backup can take its copies
/// of the shards.
const MOMENT_TIME: Duration = Duration::from_secs(10);

/// Moments within this interval count as one, which limits their number.
const MOMENT_STEP: Duration = Duration::from_secs(1);

/// A proposal that has had no effect after this time is repeated.
const RETRY: Duration = Duration::from_millis(200);

/// The history is shortened by its size divided by this number at a time. Smaller steps would need more log entries,
/// and larger steps would block the event loop for longer.
const STEPS: u64 = 16;

/// A full store keeps a history of its size limit divided by this number, so that its watchers can keep up.
const LEAST_PART: u64 = 32;

/// Returns what the limit of a store leaves for its history.
pub(super) fn free_bytes(stats: &Stats, limits: &Limits) -> u64 {
    limits.max_store_bytes.saturating_sub(stats.bytes).max(limits.max_store_bytes / LEAST_PART)
}

/// Returns how far below its allowed size a history is shortened.
pub(super) fn step_bytes(allowed: u64, limits: &Limits) -> u64 {
    allowed.min(limits.history_bytes) / STEPS
}

/// Follows the size of a store and its history.
#[derive(Debug, Default)]
pub struct Retention {
    stats: Stats,
    /// The largest size of the store in the previous and in the current period of [`GRACE`].
    peaks: [u64; 2],
    period_start: Duration,
    /// The time of the last proposal; `None` once the oldest revision or the feature level has changed.
    proposed: Option<Duration>,
    /// The bytes that were ever added to the history.
    added: u64,
    /// The times of the recent moments, each with the value of `added` then.
    moments: VecDeque<(Duration, u64)>,
    is_disk_taken: bool,
    /// The size that the history may have because of large deletions.
    for_deletions: u64,
}

impl Retention {
    /// Notes the statistics of the store. Followers do this too, because they may become the leader.
    pub fn observe(&mut self, stats: Stats, now: Duration) {
        self.pass_time(now);
        self.peaks[1] = self.peaks[1].max(stats.bytes);
        if stats.oldest_revision != self.stats.oldest_revision || stats.level != self.stats.level {
            self.proposed = None;
        }
        self.added += stats.history_bytes.saturating_sub(self.stats.history_bytes);
        self.stats = stats;
    }

    /// Notes whether other programs have left too little disk space even for the records. Shortening the history would
    /// then make no room for writes, and would only lose the keys that an operator deletes to free space.
    #[doc(hidden)]
    pub fn set_disk_taken(&mut self, is_taken: bool) {
        self.is_disk_taken = is_taken;
    }

    /// Notes the size that the history may have because of large deletions; 0 if it has none.
    #[doc(hidden)]
    pub fn keep(&mut self, history_bytes: u64) {
        self.for_deletions = history_bytes;
    }

    /// Notes that a client takes a consistent snapshot, and will read the store at the current revision.
    #[doc(hidden)]
    pub fn keep_moment(&mut self, now: Duration) {
        if self.moments.back().is_none_or(|(last, _)| now >= *last + MOMENT_STEP) {
            self.moments.push_back((now, self.added));
        }
    }

    fn pass_time(&mut self, now: Duration) {
        while self.moments.pop_front_if(|(at, _)| now >= *at + MOMENT_TIME + MOMENT_STEP).is_some() {}
        let passed = now.saturating_sub(self.period_start);
        if passed >= GRACE {
            let previous = if passed >= 2 * GRACE { self.stats.bytes } else { self.peaks[1] };
            self.peaks = [previous, self.stats.bytes];
            self.period_start = now;
        }
    }

    fn is_waiting(&self, now: Duration) -> bool {
        self.proposed.is_some_and(|at| now < at + RETRY)
    }

    /// Whether the leader should now propose raising the store to `level`, the feature level of the cluster.
    #[doc(hidden)]
    pub fn is_level_due(&mut self, level: Level, now: Duration) -> bool {
        let is_due = self.stats.level < level && !self.is_waiting(now);
        if is_due {
            self.proposed = Some(now);
        }
        is_due
    }

    /// Returns the size to which the leader should limit the history now, if it should.
    pub fn due(&mut self, limits: &Limits, now: Duration) -> Option<u64> {
        self.due_beside(limits, now, || false)
    }

    /// Like [`due`](Self::due). `may_delete` tells whether unapplied entries may delete a range. A limit would be
    /// applied after them, and would drop a large deletion at once. So the limit is postponed until the history exceeds
    /// its allowed size by half of the budget.
    #[doc(hidden)]
    pub fn due_beside(
        &mut self,
        limits: &Limits,
        now: Duration,
        may_delete: impl FnOnce() -> bool,
    ) -> Option<u64> {
        self.pass_time(now);
        let Stats { bytes, history_bytes, oldest_revision, .. } = self.stats;
        // The history of a deleted record needs less than twice its size.
        let grace = 2 * self.peaks[0].max(self.peaks[1]).saturating_sub(bytes);
        let free = free_bytes(&self.stats, limits);
        // Twice what has changed since the moment, because more is written before a limit reaches the log.
        let for_moments = self.moments.front().map_or(0, |(_, added)| 2 * (self.added - added));
        let wanted = limits.history_bytes.saturating_add(grace).saturating_add(for_moments);
        let wanted = wanted.max(self.for_deletions);
        let allowed = if self.is_disk_taken { wanted } else { wanted.min(free) };
        if self.is_waiting(now) || (oldest_revision > 0 && history_bytes <= allowed) {
            return None;
        }
        let can_wait = history_bytes <= allowed.saturating_add(limits.history_bytes / 2).min(free);
        if oldest_revision > 0 && bytes >= large_bytes(limits) && can_wait && may_delete() {
            return None;
        }
        self.proposed = Some(now);
        // Before the first statistics, the store may have a history that the limits would allow.
        Some(if oldest_revision == 0 { u64::MAX } else { allowed - step_bytes(allowed, limits) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        Limits { history_bytes: 1600, max_store_bytes: 32_000, ..Limits::default() }
    }

    fn stats(bytes: u64, history_bytes: u64) -> Stats {
        Stats { bytes, history_bytes, oldest_revision: 1, ..Stats::default() }
    }

    fn due(stats: Stats) -> Option<u64> {
        let mut retention = Retention::default();
        retention.observe(stats, Duration::ZERO);
        retention.due(&limits(), Duration::ZERO)
    }

    #[test]
    fn the_history_is_started_kept_within_its_budget_and_gives_way_to_records() {
        assert_eq!(due(Stats::default()), Some(u64::MAX));
        assert_eq!(due(stats(100, 1600)), None);
        assert_eq!(due(stats(100, 1601)), Some(1500));
        assert_eq!(due(stats(30_720, 1600)), Some(1200));
        assert_eq!(due(stats(32_000, 1000)), None);
        assert_eq!(due(stats(32_000, 1001)), Some(938));
    }

    #[test]
    fn a_disk_that_others_have_filled_does_not_shorten_the_history() {
        let full = Limits { max_store_bytes: 0, ..limits() };
        let mut retention = Retention::default();
        retention.set_disk_taken(true);
        retention.observe(stats(100, 1600), Duration::ZERO);
        assert_eq!(retention.due(&full, Duration::ZERO), None);
        retention.observe(stats(100, 1601), Duration::ZERO);
        assert_eq!(retention.due(&full, Duration::ZERO), Some(1500), "its own budget still applies");
    }

    #[test]
    fn a_proposal_is_repeated_only_after_a_pause_or_its_effect() {
        let mut retention = Retention::default();
        retention.observe(stats(0, 2000), Duration::ZERO);
        assert!(retention.due(&limits(), Duration::ZERO).is_some());
        retention.observe(stats(0, 2100), RETRY / 2);
        assert_eq!(retention.due(&limits(), RETRY / 2), None);
        assert!(retention.due(&limits(), RETRY).is_some());
        retention.observe(Stats { oldest_revision: 9, ..stats(0, 1700) }, RETRY);
        assert!(retention.due(&limits(), RETRY).is_some());
    }

    #[test]
    fn a_limit_waits_for_a_deletion_in_flight_but_not_forever() {
        let limits = Limits { max_store_bytes: 1 << 30, ..limits() };
        let due = |stats| {
            let mut retention = Retention::default();
            retention.observe(stats, Duration::ZERO);
            retention.due_beside(&limits, Duration::ZERO, || true)
        };
        assert_eq!(due(stats(1 << 20, 2400)), None);
        assert_eq!(due(stats(1 << 20, 2401)), Some(1500));
        assert_eq!(due(stats(100, 1601)), Some(1500), "no deletion in this store can be large");
    }

    #[test]
    fn a_moment_keeps_its_history_for_a_while_unless_the_store_is_full() {
        let mut retention = Retention::default();
        retention.observe(stats(100, 1600), Duration::ZERO);
        retention.keep_moment(Duration::ZERO);
        retention.observe(stats(100, 20_000), MOMENT_TIME);
        assert_eq!(retention.due(&limits(), MOMENT_TIME), None);
        retention.observe(stats(20_000, 20_000), MOMENT_TIME);
        assert_eq!(retention.due(&limits(), MOMENT_TIME), Some(11_900));
        assert_eq!(retention.due(&limits(), 2 * MOMENT_TIME), Some(1500));
    }

    #[test]
    fn a_large_deletion_is_kept_for_a_while_whenever_it_happens() {
        for idle_s in [0, 59, 60, 119, 120, 5000] {
            let mut retention = Retention::default();
            retention.observe(stats(10_000, 1500), Duration::ZERO);
            let deleted = Duration::from_secs(idle_s);
            retention.observe(stats(0, 21_000), deleted);
            let is_due = |s: &u64| retention.due(&limits(), deleted + Duration::from_secs(*s)).is_some();
            let kept_s = (0..).find(is_due).expect("the search has no end");
            assert!((60..=120).contains(&kept_s), "{kept_s} s after {idle_s} s");
        }
    }
}
