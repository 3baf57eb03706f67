//! A leader's view of one follower's progress.
//!
//! ```text
//!             accepted at the probed position
//!      Probe ---------------------------------> Replicate     entries are pipelined
//!        ^  <---------------------------------     |
//!        |   rejected                              |  next entry is compacted
//!        |                                         v
//!        +------------------------------------- Snapshot
//!                       installed
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use super::entry::SnapshotMeta;
use crate::ids::Index;

/// What the leader knows about one follower.
#[derive(Debug)]
pub(super) struct Progress {
    /// The match index: the follower's log equals the leader's up to here and is durable. It never decreases.
    pub matched: Index,
    /// The next index: the next entry to send. Above `matched`, except while a snapshot is sent.
    pub next: Index,
    /// How the follower is replicated to.
    pub mode: Mode,
    /// The highest heartbeat round that the follower has confirmed.
    pub round: u64,
    /// When it has confirmed that round.
    pub round_at: Duration,
    /// The commit index in the last append to the follower.
    pub commit_sent: Index,
    /// The heartbeat round in that append, and when it was sent.
    pub round_sent: u64,
    pub sent_at: Duration,
    /// When the follower last answered, or when the leader began to track it.
    pub contact: Duration,
    /// When the follower last said that a long message is arriving.
    pub receiving_at: Option<Duration>,
    /// Whether the follower has answered this leader.
    pub has_answered: bool,
    /// Whether the process of the follower seems to have ended since its last answer.
    pub is_suspected: bool,
    /// While the follower needs a snapshot or entries that are no longer in memory: when it last made progress.
    pub behind: Option<Duration>,
}

#[derive(Debug)]
pub(super) enum Mode {
    /// The leader is looking for the match index, with one append at a time.
    Probe {
        /// An append is in flight. Until the reply arrives, only heartbeats are sent.
        waiting: bool,
    },
    /// The logs match up to `next - 1`, unless a message was lost.
    Replicate(Window),
    /// The follower needs a snapshot.
    Snapshot(SnapshotTransfer),
}

/// The appends in flight.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// The last index of each append.
    pub appends: VecDeque<Index>,
    /// Whether the next entries are being read from disk.
    pub is_reading: bool,
}

/// A snapshot transfer to a follower.
#[derive(Debug)]
pub(super) struct SnapshotTransfer {
    pub meta: SnapshotMeta,
    /// The number of chunks that the follower has stored.
    pub stored: u32,
    /// The next chunk to request from the caller.
    pub wanted: u32,
    /// The total number of chunks, known once the last one has been read.
    pub total: Option<u32>,
    /// When the transfer last made progress. Lost chunks are sent again after a timeout.
    pub advanced_at: Duration,
    /// When the follower last said that a long message is arriving.
    pub receiving_at: Duration,
    /// How often the transfer had to start over.
    restarts: u32,
    /// No chunks are sent before this time.
    paused_until: Duration,
}

/// The pause between attempts doubles at most this many times.
const MAX_DOUBLINGS: u32 = 5;

impl SnapshotTransfer {
    pub fn new(meta: SnapshotMeta, now: Duration) -> Self {
        SnapshotTransfer {
            meta,
            stored: 0,
            wanted: 0,
            total: None,
            advanced_at: now,
            receiving_at: now,
            restarts: 0,
            paused_until: now,
        }
    }

    /// Continues with another snapshot. The pause is kept, because what went wrong with the old snapshot will
    /// probably go wrong with the new one.
    pub fn switch_to(&mut self, meta: SnapshotMeta, now: Duration) {
        let restarts = self.restarts;
        let paused_until = self.paused_until;
        *self = SnapshotTransfer { restarts, paused_until, ..SnapshotTransfer::new(meta, now) };
    }

    /// Delays the repetition of chunks, by at most `limit`: the messages that are arriving may be of other shards.
    pub fn note_receiving(&mut self, now: Duration, limit: Duration) {
        self.receiving_at = now.min(self.advanced_at.saturating_add(limit));
    }

    /// Whether the transfer is paused because the follower could not store the snapshot.
    pub fn is_paused(&self, now: Duration) -> bool {
        now < self.paused_until
    }

    /// Returns the chunks to request now. Until the follower has answered this is only one, because it may have
    /// stored some chunks earlier.
    pub fn take_requests(&mut self, window: u32) -> std::ops::Range<u32> {
        let window = if self.stored == 0 { 1 } else { window };
        let end = self.stored.saturating_add(window).min(self.total.unwrap_or(u32::MAX));
        let wanted = self.wanted..end.max(self.wanted);
        self.wanted = wanted.end;
        wanted
    }

    /// Handles a reply that asks for chunk `next`. Returns whether it contains news. `min_pause` is the shortest
    /// pause.
    pub fn on_reply(&mut self, next: u32, now: Duration, min_pause: Duration) -> bool {
        let starts_over = next < self.stored || (next == 0 && self.wanted > 0);
        if next == self.stored && !starts_over {
            return false;
        }
        self.stored = next;
        self.advanced_at = now;
        if starts_over {
            self.wanted = next;
            self.paused_until = now.saturating_add(self.pause(min_pause));
            self.restarts = self.restarts.saturating_add(1);
        } else {
            self.wanted = self.wanted.max(next);
            self.paused_until = now;
        }
        true
    }

    /// Returns the pause before the next attempt. The first restart causes none, because the follower may just have
    /// been restarted. After that the pause grows: the follower's disk is probably full, and will be for a while.
    /// Storing some chunks does not reset it, since they are deleted again.
    fn pause(&self, min_pause: Duration) -> Duration {
        match self.restarts.checked_sub(1) {
            None => Duration::ZERO,
            Some(doublings) => min_pause.saturating_mul(1 << doublings.min(MAX_DOUBLINGS)),
        }
    }

    /// Sends again from the first chunk that the follower lacks. If it lacks none, the last chunk is sent to provoke
    /// a reply.
    pub fn resend(&mut self, now: Duration) {
        let last = self.total.map_or(u32::MAX, |total| total.saturating_sub(1));
        self.wanted = self.stored.min(last);
        self.advanced_at = now;
    }
}

impl Progress {
    /// Returns the progress of a new follower; `next` is a guess.
    pub fn new(next: Index, now: Duration) -> Self {
        Progress {
            matched: 0,
            next,
            mode: Mode::Probe { waiting: false },
            round: 0,
            round_at: now,
            commit_sent: 0,
            contact: now,
            round_sent: 0,
            sent_at: now,
            receiving_at: None,
            has_answered: false,
            is_suspected: false,
            behind: None,
        }
    }

    /// Notes an answer of the follower.
    pub fn heard(&mut self, now: Duration) {
        self.contact = now;
        self.has_answered = true;
        self.is_suspected = false;
    }

    /// The follower's log matches the leader's up to `matched` and is durable up to there.
    pub fn accept(&mut self, matched: Index) {
        // Replies can be reordered, and an older one must not take back what was counted for a commit.
        self.matched = self.matched.max(matched);
        match &mut self.mode {
            Mode::Probe { .. } => {
                if self.matched + 1 >= self.next {
                    self.next = self.matched + 1;
                    self.mode = Mode::Replicate(Window::default());
                }
            }
            Mode::Replicate(window) => {
                while window.appends.pop_front_if(|last| *last <= self.matched).is_some() {}
                self.next = self.next.max(self.matched + 1);
            }
            Mode::Snapshot(_) => {}
        }
    }

    /// The follower rejected an append after `prev`; `retry` is the last index at which the logs may still match.
    /// Returns whether the rejection contains news.
    pub fn reject(&mut self, prev: Index, retry: Index) -> bool {
        // Only a rejection of an append that is still in flight says anything about the follower's log as it is now.
        let current = match self.mode {
            Mode::Probe { .. } => prev == self.next - 1,
            Mode::Replicate(_) => prev > self.matched && prev < self.next,
            Mode::Snapshot(_) => false,
        };
        if mutant!(LateRefusalRaisesMatch) && !current && self.next == self.matched + 1 {
            self.matched = self.matched.max(prev);
            self.next = self.matched + 1;
        }
        if current && prev > self.matched {
            self.probe_from(prev.min(retry.saturating_add(1)));
            return true;
        }
        false
    }

    /// Looks for the match index again, starting below `next`.
    pub fn probe_from(&mut self, next: Index) {
        self.next = next.max(self.matched + 1);
        self.mode = Mode::Probe { waiting: false };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn replicating(matched: Index, next: Index) -> Progress {
        Progress { matched, next, mode: Mode::Replicate(Window::default()), ..Progress::new(next, NOW) }
    }

    #[test]
    fn a_delayed_rejection_changes_nothing() {
        let mut progress = replicating(10, 11);
        assert!(!progress.reject(5, 3));
        assert!(!progress.reject(10, 3));
        assert!(!progress.reject(11, 3));
        assert_eq!((progress.matched, progress.next), (10, 11));
        progress.probe_from(20);
        assert!(!progress.reject(15, 12), "a reply to another probe");
        assert!(progress.reject(19, 12));
        assert_eq!((progress.matched, progress.next), (10, 13));
    }

    #[test]
    fn a_rejection_never_moves_next_below_the_match_index() {
        let mut progress = replicating(10, 20);
        assert!(progress.reject(15, 4));
        assert_eq!((progress.matched, progress.next), (10, 11));
        assert!(matches!(progress.mode, Mode::Probe { waiting: false }));
    }

    #[test]
    fn a_rejection_with_a_hint_above_the_probe_still_lowers_next() {
        let mut progress = Progress::new(20, NOW);
        assert!(progress.reject(19, u64::MAX));
        assert_eq!(progress.next, 19);
    }

    #[test]
    fn acknowledged_appends_leave_the_window() {
        let mut progress = replicating(3, 10);
        progress.mode = Mode::Replicate(Window { appends: [5, 9].into(), is_reading: false });
        progress.accept(8);
        assert!(matches!(&progress.mode, Mode::Replicate(window) if window.appends == [9]));
    }

    fn transfer() -> SnapshotTransfer {
        let meta = SnapshotMeta {
            shard: crate::ids::ShardId(1),
            last: crate::ids::LogPosition { index: 9, term: 1 },
            membership: Default::default(),
        };
        SnapshotTransfer::new(meta, NOW)
    }

    const MIN_PAUSE: Duration = Duration::from_secs(1);

    #[test]
    fn each_restart_of_a_transfer_doubles_the_pause() {
        let (mut transfer, mut now) = (transfer(), NOW);
        let mut pauses = Vec::new();
        for round in 0..9 {
            assert_eq!(transfer.take_requests(4), 0..1);
            if round % 2 == 0 {
                // The follower stores some chunks.
                assert!(transfer.on_reply(3, now, MIN_PAUSE));
                assert_eq!(transfer.take_requests(4), 3..7);
            }
            assert!(transfer.on_reply(0, now, MIN_PAUSE));
            assert!(!transfer.on_reply(0, now, MIN_PAUSE), "a reply to an earlier chunk");
            if round == 4 {
                transfer.switch_to(transfer.meta.clone(), now);
            }
            let begun = now;
            while transfer.is_paused(now) {
                now += MIN_PAUSE / 2;
            }
            pauses.push((now - begun).as_secs());
        }
        assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 32, 32, 32]);
    }

    #[test]
    fn a_pause_ends_when_the_follower_makes_progress() {
        let mut transfer = transfer();
        for _ in 0..2 {
            transfer.take_requests(4);
            transfer.on_reply(0, NOW, MIN_PAUSE);
        }
        assert!(transfer.is_paused(NOW));
        assert!(transfer.on_reply(1, NOW, MIN_PAUSE), "an earlier chunk was stored");
        assert!(!transfer.is_paused(NOW));
        assert_eq!(transfer.take_requests(4), 1..5);
    }

    #[test]
    fn a_transfer_resumes_at_the_chunk_that_the_follower_needs() {
        let mut transfer = transfer();
        assert_eq!(transfer.take_requests(4), 0..1);
        assert!(transfer.take_requests(4).is_empty());
        assert!(transfer.on_reply(5, NOW, MIN_PAUSE), "the follower already had five chunks");
        assert_eq!(transfer.take_requests(4), 5..9);
        assert!(!transfer.on_reply(5, NOW, MIN_PAUSE));
        transfer.total = Some(7);
        assert!(transfer.on_reply(6, NOW, MIN_PAUSE));
        assert!(transfer.take_requests(4).is_empty());
        transfer.resend(NOW);
        assert_eq!(transfer.take_requests(4), 6..7);
        assert!(transfer.on_reply(7, NOW, MIN_PAUSE));
        transfer.resend(NOW);
        assert_eq!(transfer.take_requests(4), 6..7, "nothing is missing, so the last chunk is sent again");
        assert!(transfer.on_reply(0, NOW, MIN_PAUSE), "the follower lost everything");
        assert_eq!(transfer.take_requests(4), 0..1);
    }
}
