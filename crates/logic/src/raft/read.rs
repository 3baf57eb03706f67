//! Linearizable reads without log entries (dissertation, section 6.4). A read waits until a heartbeat round that
//! started after its arrival has confirmed the leader. One round serves all waiting reads, and the next one starts
//! without waiting for the previous one. Each confirmed round also extends the leader's lease.
//!
//! A lease delays the election after the leader's process has ended, so a leader keeps one only while clients use it.
//! Each round tells the followers whether it does.

use std::collections::VecDeque;
use std::time::Duration;

use super::timeouts::Timeouts;
use crate::ids::Index;

/// A leader gives up its lease after this many election timeouts without a lease read.
const UNUSED_LEASE_TIMEOUTS: u32 = 10;

/// A heartbeat round. Messages carry its [ID](Self::id).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Round {
    /// Counted from 0 in each term.
    pub number: u64,
    /// Whether confirming the round can extend the lease of the leader; `None` if the leader does not tell, because it
    /// has no lease reads or is of an earlier release.
    pub extends_lease: Option<bool>,
}

/// The pending reads of a leader, and the heartbeat rounds that will confirm them.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Reads that are not yet part of a round.
    waiting: Vec<u64>,
    /// Reads that may be answered under the lease.
    lease_reads: Vec<u64>,
    /// Reads that need no round.
    confirmed: Vec<u64>,
    /// Rounds that are not yet confirmed, in ascending order.
    rounds: VecDeque<PendingRound>,
    latest: Round,
    lease_until: Duration,
    /// How long the lease is kept without a lease read.
    keep_unused: Duration,
    /// The start of the first round after the last lease read; `None` until that round.
    lease_used_at: Option<Duration>,
    /// The ID of the latest round that cannot extend the lease. Earlier ones cannot either, because an answer to this
    /// one confirms them without a promise.
    without_lease: u64,
}

#[derive(Debug)]
struct PendingRound {
    id: u64,
    sent_at: Duration,
    index: Index,
    reads: Vec<u64>,
}

impl Reads {
    /// Creates the state of a leader with lease reads. It begins with a lease, in case that clients use it.
    pub fn with_leases(timeouts: &Timeouts) -> Self {
        let keep_unused = timeouts.election.start.saturating_mul(UNUSED_LEASE_TIMEOUTS);
        Reads { latest: Round { number: 0, extends_lease: Some(true) }, keep_unused, ..Reads::default() }
    }

    /// The number of reads that wait for a confirmation.
    pub fn unanswered(&self) -> usize {
        let started: usize = self.rounds.iter().map(|round| round.reads.len()).sum();
        started + self.waiting.len() + self.lease_reads.len()
    }

    pub fn add(&mut self, id: u64, lease: bool) {
        if lease { &mut self.lease_reads } else { &mut self.waiting }.push(id);
        self.lease_used_at.take_if(|_| lease);
    }

    pub fn add_confirmed(&mut self, id: u64) {
        self.confirmed.push(id);
    }

    /// Answers the reads that need no round.
    pub fn answer_confirmed(&mut self, index: Index, answers: &mut Vec<(u64, Index)>) {
        answers.extend(self.confirmed.drain(..).map(|id| (id, index)));
    }

    /// The ID of the latest round. Every append carries it.
    pub fn round(&self) -> u64 {
        self.latest.id()
    }

    /// Returns when the first round after this one has started that reads still wait for.
    pub fn first_start_after(&self, round: u64) -> Option<Duration> {
        let later = self.rounds.range(self.rounds.partition_point(|it| it.id <= round)..);
        later.filter(|it| !it.reads.is_empty()).map(|it| it.sent_at).next()
    }

    /// Whether reads are waiting for a new round.
    pub fn needs_round(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Starts a round for all waiting reads. If there are none, it only confirms leadership. `index` is the commit
    /// index, which must have reached the current term.
    pub fn start_round(&mut self, now: Duration, index: Index) {
        if mutant!(ReadsJoinOldRound)
            && let Some(round) = self.rounds.back_mut().filter(|round| !round.reads.is_empty())
        {
            return round.reads.append(&mut self.waiting);
        }
        self.latest.number += 1;
        if let Some(extends_lease) = &mut self.latest.extends_lease {
            *extends_lease = now.saturating_sub(*self.lease_used_at.get_or_insert(now)) < self.keep_unused;
        }
        let id = self.latest.id();
        if self.latest.extends_lease == Some(false) {
            self.without_lease = id;
        }
        if let Some(previous) = self.rounds.back() {
            assert!(previous.id < id, "the IDs of rounds must rise, because a reply confirms all lower ones");
            assert!(previous.index <= index, "a later read must not be served at a lower commit index");
        }
        let reads = std::mem::take(&mut self.waiting);
        self.rounds.push_back(PendingRound { id, sent_at: now, index, reads });
    }

    /// A quorum has acknowledged the round with this ID: answers its reads and those of all earlier rounds.
    pub fn confirm(&mut self, round: u64, lease: Option<Duration>, answers: &mut Vec<(u64, Index)>) {
        assert!(round <= self.round(), "a quorum can only confirm a round that has started");
        let round = if mutant!(ReadsWithoutConfirmation) { self.round() } else { round };
        while let Some(first) = self.rounds.pop_front_if(|first| first.id <= round) {
            let is_promised = first.id > self.without_lease || mutant!(LeaseWithoutPromise);
            if is_promised && let Some(lease) = lease {
                let lease = if mutant!(LeaseTooLong) { lease * 2 } else { lease };
                // The lease counts from when the round was sent, because no follower made its promise before that
                // (dissertation, section 6.4.1).
                self.lease_until = self.lease_until.max(first.sent_at.saturating_add(lease));
            }
            answers.extend(first.reads.into_iter().map(|id| (id, first.index)));
        }
    }

    /// Answers the lease reads if the lease is valid at `now`; otherwise they wait for a round like the others. Pass
    /// `None` if leases must not be used.
    pub fn answer_lease_reads(
        &mut self,
        now: Option<Duration>,
        index: Index,
        answers: &mut Vec<(u64, Index)>,
    ) {
        if now.is_some_and(|now| now < self.lease_until) {
            answers.extend(self.lease_reads.drain(..).map(|id| (id, index)));
        } else {
            self.waiting.append(&mut self.lease_reads);
        }
    }

    /// Removes and returns all reads without an answer, in order of arrival within each kind.
    pub fn drain(&mut self) -> impl Iterator<Item = u64> {
        let started: Vec<u64> = self.rounds.drain(..).flat_map(|round| round.reads).collect();
        let waiting = std::mem::take(&mut self.waiting);
        let lease_reads = std::mem::take(&mut self.lease_reads);
        started.into_iter().chain(waiting).chain(lease_reads).chain(std::mem::take(&mut self.confirmed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Option<Duration> = Some(Duration::from_millis(100));

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn one_round_serves_all_waiting_reads_and_does_not_delay_the_next() {
        let mut reads = Reads::default();
        let mut answers = Vec::new();
        reads.add(1, false);
        reads.add(2, false);
        reads.start_round(at(0), 5);
        reads.add(3, false);
        assert!(reads.needs_round());
        reads.start_round(at(1), 6);
        assert!(!reads.needs_round());
        reads.confirm(1, None, &mut answers);
        assert_eq!(answers, [(1, 5), (2, 5)]);
        assert_eq!(reads.unanswered(), 1);
        reads.confirm(1, None, &mut answers);
        reads.confirm(2, None, &mut answers);
        assert_eq!(answers, [(1, 5), (2, 5), (3, 6)]);
        assert_eq!(reads.unanswered(), 0);
    }

    #[test]
    fn a_leader_with_leases_sends_the_released_ids() {
        let timeouts = Timeouts::new(at(100));
        let unused = timeouts.election.start * UNUSED_LEASE_TIMEOUTS;
        let mut reads = Reads::with_leases(&timeouts);
        let mut ids = vec![reads.round()];
        for (now, has_lease_read) in [(at(0), false), (unused, false), (unused, false), (unused, true)] {
            if has_lease_read {
                reads.add(1, true);
            }
            reads.start_round(now, 0);
            ids.push(reads.round());
        }
        assert_eq!(ids, [1, 3, 4, 6, 9].map(|id| (1 << 62) + id));
    }

    #[test]
    fn a_lease_starts_when_the_confirmed_round_was_sent() {
        let mut reads = Reads::default();
        let mut answers = Vec::new();
        reads.start_round(at(10), 0);
        reads.confirm(1, LEASE, &mut answers);
        reads.add(1, true);
        reads.answer_lease_reads(Some(at(109)), 3, &mut answers);
        assert_eq!(answers, [(1, 3)]);
        reads.add(2, true);
        reads.answer_lease_reads(Some(at(110)), 4, &mut answers);
        assert_eq!(answers.len(), 1, "the lease has expired");
        assert!(reads.needs_round());
        reads.add(3, true);
        reads.answer_lease_reads(None, 4, &mut answers);
        assert_eq!(reads.drain().collect::<Vec<_>>(), [2, 3]);
        assert_eq!(reads.unanswered(), 0);
    }
}
