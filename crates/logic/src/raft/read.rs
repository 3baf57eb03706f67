//! Linearizable reads without log entries (dissertation, section 6.4). A read waits until a heartbeat round that
//! started after its arrival has confirmed the leader. One round serves all waiting reads, and the next one starts
//! without waiting for the previous one. Each confirmed round also extends the leader's lease.

use std::collections::VecDeque;
use std::time::Duration;

use crate::ids::Index;

/// The pending reads of a leader, and the heartbeat rounds that will confirm them.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Reads that are not yet part of a round.
    waiting: Vec<u64>,
    /// Reads that may be answered under the lease.
    lease_reads: Vec<u64>,
    /// Rounds that are not yet confirmed, in ascending order.
    rounds: VecDeque<Round>,
    started: u64,
    lease_until: Duration,
}

#[derive(Debug)]
struct Round {
    number: u64,
    sent_at: Duration,
    index: Index,
    reads: Vec<u64>,
}

impl Reads {
    /// The number of reads without an answer.
    pub fn unanswered(&self) -> usize {
        let started: usize = self.rounds.iter().map(|round| round.reads.len()).sum();
        started + self.waiting.len() + self.lease_reads.len()
    }

    pub fn add(&mut self, id: u64, lease: bool) {
        if lease { &mut self.lease_reads } else { &mut self.waiting }.push(id);
    }

    /// The number of the latest round. Every append carries it.
    pub fn round(&self) -> u64 {
        self.started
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
        self.started += 1;
        let reads = std::mem::take(&mut self.waiting);
        self.rounds.push_back(Round { number: self.started, sent_at: now, index, reads });
    }

    /// A quorum has acknowledged `round`: answers its reads and those of all earlier rounds.
    pub fn confirm(&mut self, round: u64, lease: Option<Duration>, answers: &mut Vec<(u64, Index)>) {
        let round = if mutant!(ReadsWithoutConfirmation) { self.started } else { round };
        while let Some(first) = self.rounds.pop_front_if(|first| first.number <= round) {
            if let Some(lease) = lease {
                let lease = if mutant!(LeaseTooLong) { lease * 2 } else { lease };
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
        started.into_iter().chain(waiting).chain(lease_reads)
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
