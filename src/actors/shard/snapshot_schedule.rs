//! Decides when a shard takes a snapshot.
//!
//! All shards of a node share one log, whose oldest segment is released only when no shard needs it. So a shard takes a
//! snapshot not only when its own log has grown, but also once in each *round*, that is, whenever the node's log has
//! grown by a certain amount. The shards' rounds are staggered, so that snapshots are written, and segments released,
//! at an even rate.

use std::time::Duration;

use crate::logic::ids::ShardId;

/// Pause after a failed snapshot, and between demanded ones: a disk that damages one snapshot may damage them all.
const RETRY: Duration = Duration::from_secs(5);

/// The minimum length of a round, in multiples of the smallest log size that justifies a snapshot. Each snapshot costs
/// a few syncs, however small it is, and a round has one snapshot for every shard.
const ROUND: u64 = 8;

/// A shard skips its snapshot of a round if its state is more than this many times as large as its log. Copying that
/// log to a new segment is cheaper.
const MAX_STATE_PER_LOG: u64 = 16;

/// A snapshot is replaced when the state has shrunk to half its size, and by at least this many bytes.
const LEAST_SAVING: u64 = 4 << 20;

/// The log that all shards of a node share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeLog {
    /// The size of all entries that were written since the node started.
    pub written: u64,
    /// The size of all stores.
    pub state: u64,
    /// The maximum size of the entries of all shards.
    pub space: u64,
}

/// Decides when to take the next snapshot of the shard's own state. It does not track the length of the log, but gets
/// it from the caller, so that the two cannot disagree after a restart, an installation or a failure.
#[derive(Default)]
pub(crate) struct Schedule {
    least: u64,
    most: u64,
    /// The size of the state in bytes.
    state: u64,
    /// The size of everything other than records in the latest snapshot (mainly the history), in bytes.
    history: u64,
    /// The current size of the store with its history; `store_of_snapshot` is that size as of the latest snapshot.
    /// Unlike `state`, both exclude leases and stored replies.
    store: u64,
    store_of_snapshot: u64,
    /// When the snapshot in progress was started.
    started_at: Option<Duration>,
    /// How long the latest snapshot took.
    took: Duration,
    demanded: bool,
    has_failed: bool,
    not_before: Duration,
    /// [`NodeLog::written`] at the start of the last snapshot, or of the replica.
    written: u64,
    /// The fraction of its first round that the shard skips, which staggers the shards.
    head_start: f64,
    /// The fraction of the node's log that this shard wrote in the round before its last snapshot.
    share: f64,
}

impl Schedule {
    /// Creates a schedule. A snapshot is due when the log has grown by half the size of the state, so that snapshots
    /// write at most twice as much as the log. The threshold is at least `least` and at most `most` bytes. `state` is
    /// the current size of the state, and `written` the current [`NodeLog::written`].
    pub(crate) fn new(shard: ShardId, least: u64, most: u64, state: u64, written: u64) -> Self {
        // Multiples of the golden ratio spread any range of shards evenly.
        let head_start = (f64::from(shard.0.wrapping_sub(1)) * 0.618_034).fract();
        Schedule {
            least,
            most,
            state,
            store: state,
            store_of_snapshot: state,
            written,
            head_start,
            share: 1.0,
            ..Schedule::default()
        }
    }

    /// Returns the size of the shard's log in bytes that justifies a snapshot.
    pub(crate) fn worth(&self) -> u64 {
        // Every snapshot rewrites the history, and a busy store has a full history even if it has few records.
        let for_history = self.history.saturating_mul(3).min(self.least.saturating_mul(ROUND));
        (self.state / 2).max(for_history).max(self.least).min(self.most)
    }

    /// Notes how many bytes of the latest snapshot were history.
    pub(crate) fn set_history(&mut self, bytes: u64) {
        self.history = bytes;
    }

    /// Returns how much log to keep after a snapshot; a follower that is further behind is better served by the
    /// snapshot. Together, all shards keep as much log as a single shard with all the data would.
    pub(crate) fn keep(&self, node: NodeLog) -> u64 {
        let all = (node.state / 2).max(self.least).min(node.space / 4);
        self.worth().min((all as f64 * self.share) as u64)
    }

    /// Returns whether the node's log has grown by a round since the last snapshot. A round and the retained entries
    /// together fill at most five eighths of the log's space. The rest is for entries that arrive while snapshots are
    /// written.
    fn has_turn(&self, log: u64, node: NodeLog) -> bool {
        let round = (node.state / 2).max(self.least.saturating_mul(ROUND)).min(node.space / 8 * 3);
        let is_over = node.written - self.written >= (round as f64 * (1.0 - self.head_start)) as u64;
        is_over && log >= self.state / MAX_STATE_PER_LOG
    }

    /// Returns the size on disk above which the node's log is too long for the size of the stores. `file_bytes` is the
    /// size of one log file.
    pub(crate) fn ample_log(&self, node: NodeLog, file_bytes: u64) -> u64 {
        10 * file_bytes + 4 * self.state.max(node.state)
    }

    /// Records the size of the store with its history. If the store has shrunk enough, demands a snapshot, which frees
    /// the disk space of the larger previous one.
    pub(crate) fn observe(&mut self, store: u64) {
        self.store = store;
        if self.store_of_snapshot.saturating_sub(store) >= store.max(LEAST_SAVING) {
            self.demand();
        }
    }

    /// Whether the last snapshot has failed, which most likely means that it does not fit on the disk.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Demands a snapshot regardless of the log size. One in progress satisfies the demand.
    pub(crate) fn demand(&mut self) {
        self.demanded = self.started_at.is_none();
    }

    /// Returns whether a snapshot is due. `log` is the size of the log since the last snapshot. `pinned` is set if old
    /// segments are kept only for this shard: the size of the node's log, and the size that is too large. A snapshot is
    /// also due when the node's log outgrows the state.
    pub(crate) fn is_due(&self, now: Duration, log: u64, node: NodeLog, pinned: Option<(u64, u64)>) -> bool {
        let in_the_way =
            pinned.is_some_and(|(bytes, too_much)| bytes >= self.state.max(self.least / 2).min(too_much));
        let is_worth_it = self.demanded
            || self.has_failed
            || (log > 0 && (log >= self.worth() || self.has_turn(log, node) || in_the_way));
        self.started_at.is_none() && now >= self.not_before && is_worth_it
    }

    /// Notes that a snapshot was started.
    pub(crate) fn begin(&mut self, now: Duration, log: u64, node: NodeLog) {
        self.share = (log as f64 / (node.written - self.written).max(1) as f64).min(1.0);
        self.written = node.written;
        self.head_start = 0.0;
        self.started_at = Some(now);
        self.store_of_snapshot = self.store;
        if std::mem::take(&mut self.demanded) {
            self.not_before = now + RETRY;
        }
    }

    /// Notes that the snapshot was taken. `state` is the size of its state in bytes.
    pub(crate) fn taken(&mut self, now: Duration, state: u64) {
        if let Some(started_at) = self.started_at.take() {
            self.took = now.saturating_sub(started_at);
            self.state = state;
            self.has_failed = false;
        }
    }

    /// Notes that a snapshot from the leader has replaced the state. A snapshot in progress is void.
    pub(crate) fn replaced(&mut self, state: u64) {
        self.started_at = None;
        self.state = state;
        self.store_of_snapshot = state;
        self.has_failed = false;
    }

    /// Returns how long a snapshot takes: the duration of the latest, or of the one in progress if that is longer.
    pub(crate) fn snapshot_time(&self, now: Duration) -> Duration {
        self.started_at.map_or(self.took, |started_at| self.took.max(now.saturating_sub(started_at)))
    }

    /// Notes that the snapshot failed. Retry after a pause, because the log may be full and not grow any more.
    pub(crate) fn failed(&mut self, now: Duration) {
        self.started_at = None;
        self.not_before = now + RETRY;
        self.has_failed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);
    /// A node whose log gives no reason for a snapshot.
    const IDLE: NodeLog = NodeLog { written: 0, state: 0, space: u64::MAX };

    #[test]
    fn a_snapshot_is_due_when_the_log_reaches_half_the_state_size() {
        let mut schedule = Schedule::new(ShardId(1), 10, 1000, 0, 0);
        assert!(!schedule.is_due(NOW, 9, IDLE, None));
        assert!(schedule.is_due(NOW, 10, IDLE, None));
        schedule.begin(NOW, 10, IDLE);
        assert!(!schedule.is_due(NOW, 300, IDLE, None), "one at a time");
        schedule.taken(NOW, 400);
        assert!(!schedule.is_due(NOW, 199, IDLE, None), "less than half of the state");
        assert!(schedule.is_due(NOW, 200, IDLE, None));
        schedule.begin(NOW, 10, IDLE);
        schedule.taken(NOW, 1 << 40);
        assert!(!schedule.is_due(NOW, 999, IDLE, None));
        assert!(schedule.is_due(NOW, 1000, IDLE, None), "however large the state");
    }

    #[test]
    fn a_history_makes_snapshots_rarer_by_at_most_a_round() {
        let mut schedule = Schedule::new(ShardId(1), 10, 1000, 40, 0);
        for (history, worth) in [(0, 20), (20, 60), (1000, 80)] {
            schedule.set_history(history);
            assert_eq!(schedule.worth(), worth);
        }
    }

    #[test]
    fn a_failed_snapshot_is_retried_even_if_the_log_does_not_grow() {
        let mut schedule = Schedule::new(ShardId(1), 10, 1000, 0, 0);
        schedule.begin(NOW, 10, IDLE);
        schedule.failed(NOW);
        assert!(!schedule.is_due(NOW, 10, IDLE, None));
        assert!(schedule.is_due(NOW + RETRY, 10, IDLE, None));
    }

    #[test]
    fn a_snapshot_is_replaced_when_half_of_its_store_is_deleted() {
        let mut schedule = Schedule::new(ShardId(1), 10, 1000, 4 * LEAST_SAVING, 0);
        for (store, is_due) in [(3 * LEAST_SAVING, false), (2 * LEAST_SAVING, true)] {
            schedule.observe(store);
            assert_eq!(schedule.is_due(NOW, 1, IDLE, None), is_due);
        }
        schedule.begin(NOW, 1, IDLE);
        // Leases make the snapshot larger than the store.
        schedule.taken(NOW, 9 * LEAST_SAVING);
        schedule.observe(2 * LEAST_SAVING);
        assert!(!schedule.is_due(NOW + RETRY, 1, IDLE, None));
    }

    #[test]
    fn a_demanded_snapshot_needs_no_log_growth_but_a_pause() {
        let mut schedule = Schedule::new(ShardId(1), 10, 1000, 0, 0);
        schedule.demand();
        assert!(schedule.is_due(NOW, 0, IDLE, None));
        schedule.begin(NOW, 10, IDLE);
        schedule.taken(NOW, 500);
        assert!(!schedule.is_due(NOW + RETRY, 0, IDLE, None), "it was taken");
        schedule.demand();
        assert!(!schedule.is_due(NOW, 0, IDLE, None));
        assert!(schedule.is_due(NOW + RETRY, 0, IDLE, None));
    }

    #[test]
    fn old_segments_that_outgrow_the_state_trigger_a_snapshot() {
        let schedule = Schedule::new(ShardId(1), 10, 1000, 500, 0);
        assert!(!schedule.is_due(NOW, 0, IDLE, Some((600, 1000))), "nothing was written since the last one");
        assert!(!schedule.is_due(NOW, 1, IDLE, Some((499, 1000))));
        assert!(schedule.is_due(NOW, 1, IDLE, Some((500, 1000))));
        assert!(schedule.is_due(NOW, 1, IDLE, Some((400, 400))), "the disk has no more space for the log");
    }

    /// Writes a million bytes to shards with `state` bytes in all, each byte to the shard that `choose` returns for it.
    /// Returns the positions in the node's log at which snapshots began, and the longest that this log has been.
    fn write(shards: u32, state: u64, space: u64, choose: impl Fn(u64) -> u64) -> (Vec<u64>, u64) {
        let new =
            |shard| (Schedule::new(ShardId(shard), 4000, space / 4, state / u64::from(shards), 0), 0, 0);
        let mut all: Vec<(Schedule, u64, u64)> = (1..=shards).map(new).collect();
        let (mut snapshots, mut longest) = (Vec::new(), 0);
        for written in (10..=1_000_000).step_by(10) {
            let node = NodeLog { written, state, space };
            all[(choose(written / 10) % u64::from(shards)) as usize].1 += 10;
            for (schedule, log, kept) in &mut all {
                if schedule.is_due(NOW, *log, node, None) {
                    schedule.begin(NOW, *log, node);
                    schedule.taken(NOW, state / u64::from(shards));
                    (*kept, *log) = (schedule.keep(node).min(*kept + *log), 0);
                    snapshots.push(written);
                }
            }
            longest = longest.max(all.iter().map(|(_, log, kept)| log + kept).sum());
        }
        (snapshots, longest)
    }

    #[test]
    fn the_log_of_a_node_follows_its_space_and_not_its_shards() {
        for shards in [1, 2, 3, 16, 64] {
            let (_, longest) = write(shards, 10_000, 20_000, |byte| byte);
            assert!(longest <= 20_000 / 8 * 5, "{shards} shards on a small disk keep {longest}");
            let (_, longest) = write(shards, 10_000, u64::MAX, |byte| byte);
            assert!(longest <= (ROUND + 2) * 4000, "{shards} shards keep {longest}");
        }
    }

    #[test]
    fn shards_take_turns() {
        let (snapshots, _) = write(64, 10_000, u64::MAX, |byte| byte);
        let round = ROUND * 4000;
        let burst = snapshots
            .iter()
            .map(|at| snapshots.iter().filter(|other| other.abs_diff(*at) < round / 16).count());
        assert!(burst.max() <= Some(64 / 8 + 2), "an eighth of a round has about an eighth of the shards");
        assert!(snapshots.len() as u64 <= 64 * (1_000_000 / round + 1), "{} snapshots", snapshots.len());
    }

    #[test]
    fn a_shard_with_few_entries_skips_its_turn() {
        // Shard 2 gets 100 bytes in all, and shard 1 takes a snapshot after every 5,000.
        let (snapshots, _) = write(2, 20_000, u64::MAX, |byte| u64::from(byte % 10_000 == 0));
        assert_eq!(snapshots.len(), 199);
    }
}
