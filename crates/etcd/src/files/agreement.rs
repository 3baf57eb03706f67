//! Decides whose data the cluster gets. No I/O.
//!
//! No member knows alone which entries of its log are committed. But among any majority, the most up-to-date log has
//! them all. Different majorities may have different such logs, so the members choose one with Paxos:
//!
//! 1. A member that is the most up-to-date of a majority opens a ballot. The others promise to accept no earlier one.
//! 2. With the promises of a majority, it proposes what it has accepted before, or else its own data.
//! 3. The others accept that by storing a copy. When a majority has accepted the same ballot, the data is chosen.
//!
//! A member that has accepted a later ballot is more up-to-date, so every later proposal repeats the chosen data.
//! There are no other messages than [`Offer`]s, which say only what is on disk, and may be arbitrarily old.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// No agreement gets this far, because each round takes a write to disk.
const MAX_ROUND: u64 = 1 << 48;

/// An attempt to agree. The default precedes all attempts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    round: u64,
    member: u64,
}

/// How up-to-date the files of a member are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Progress {
    /// The last entry of its log.
    pub term: u64,
    pub index: u64,
    /// Differs only between members that were restored from different snapshots.
    pub revision: u64,
}

/// What a member tells the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub member: u64,
    pub progress: Progress,
    /// A hash of its keys.
    pub digest: u64,
    pub promised: Ballot,
    pub accepted: Ballot,
    /// Whether it [can lead](Offer::can_lead). Members that are behind it then open no ballots.
    pub is_candidate: bool,
}

/// The sets of voters of which a majority each must agree. There are two while a change may be uncommitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum(pub Vec<BTreeSet<u64>>);

/// What a member does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// What it has accepted is chosen.
    Finish,
    /// Accepts what this member has accepted.
    CopyFrom(u64),
    Promise(Ballot),
    /// Accepts its own ballot.
    Propose,
    Wait,
}

impl Offer {
    /// Whether a member that follows these rules can make this offer. Any other offer must be ignored: a promise is
    /// stored, so one for the last round would block the agreement even after the faulty member has gone.
    pub fn is_possible(&self) -> bool {
        self.accepted <= self.promised && self.promised.round <= MAX_ROUND
    }

    /// Whether two members have other keys at the same revision, and neither has accepted data yet. One of them is
    /// damaged, so they must not count each other towards a majority.
    pub fn contradicts(&self, other: &Offer) -> bool {
        let is_own = |offer: &Offer| offer.accepted == Ballot::default();
        self.progress.revision == other.progress.revision
            && self.digest != other.digest
            && is_own(self)
            && is_own(other)
    }

    fn rank(&self) -> (Ballot, Progress, u64) {
        (self.accepted, self.progress, self.member)
    }

    /// Whether this member and those others that meet a condition are a quorum.
    fn has_quorum(&self, quorum: &Quorum, others: &[Offer], counts: impl Fn(&Offer) -> bool) -> bool {
        let others = others.iter().filter(|other| counts(other));
        let members: BTreeSet<u64> = others.chain([self]).map(|offer| offer.member).collect();
        quorum.0.iter().all(|voters| 2 * voters.intersection(&members).count() > voters.len())
    }

    /// Whether this member is the most up-to-date of a quorum.
    pub fn can_lead(&self, quorum: &Quorum, others: &[Offer]) -> bool {
        self.has_quorum(quorum, others, |other| other.rank() < self.rank())
    }

    /// `quorum` is that of the data that this member has accepted, or else that of its own.
    pub fn next_step(&self, quorum: &Quorum, others: &[Offer]) -> Step {
        let has_accepted = self.accepted != Ballot::default();
        if has_accepted && self.has_quorum(quorum, others, |other| other.accepted == self.accepted) {
            return Step::Finish;
        }
        if let Some(source) = others.iter().max_by_key(|other| other.accepted)
            && self.may_accept(source.accepted)
        {
            return Step::CopyFrom(source.member);
        }
        let latest = others.iter().map(|other| other.promised).fold(self.promised, Ballot::max);
        let leads = self.can_lead(quorum, others)
            && !others.iter().any(|other| other.is_candidate && other.rank() > self.rank());
        let has_promised = |other: &Offer| other.promised == latest && other.rank() < self.rank();
        if !leads {
            if latest > self.promised { Step::Promise(latest) } else { Step::Wait }
        } else if has_accepted && self.accepted == latest {
            // The others can copy it from here.
            Step::Wait
        } else if latest != self.promised || latest.member != self.member {
            // Only a faulty member offers the last round. A ballot in that round could lower the promise.
            let Some(round) = latest.round.checked_add(1) else { return Step::Wait };
            Step::Promise(Ballot { round, member: self.member })
        } else if self.has_quorum(quorum, others, has_promised) {
            assert!(
                !others.iter().any(|other| self.may_accept(other.accepted)),
                "a member copies what it may accept before it proposes"
            );
            Step::Propose
        } else {
            Step::Wait
        }
    }

    pub fn may_accept(&self, ballot: Ballot) -> bool {
        ballot > self.accepted && ballot >= self.promised && ballot.round <= MAX_ROUND
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn offer(member: u64, term: u64, index: u64) -> Offer {
        Offer { member, progress: Progress { term, index, revision: 0 }, ..Offer::default() }
    }

    #[test]
    fn members_with_other_keys_at_one_revision_contradict_each_other_until_one_has_accepted() {
        let (intact, damaged) = (offer(1, 3, 10), Offer { digest: 1, ..offer(2, 4, 11) });
        assert!(intact.contradicts(&damaged) && !intact.contradicts(&offer(3, 3, 9)));
        let later = Offer { progress: Progress { revision: 1, ..damaged.progress }, ..damaged };
        let accepted = Offer { accepted: Ballot { round: 1, member: 1 }, ..intact };
        assert!(!intact.contradicts(&later) && !damaged.contradicts(&accepted));
    }

    #[test]
    fn an_offer_of_the_last_round_does_not_lower_a_promise() {
        let quorum = Quorum(vec![[1, 2, 3].into()]);
        let promised = Ballot { round: u64::MAX, member: 2 };
        let own = Offer { promised, ..offer(1, 3, 10) };
        let other = Offer { promised, ..offer(2, 1, 1) };
        assert_eq!(own.next_step(&quorum, &[other]), Step::Wait);
        assert!(!other.is_possible());
        assert!(!Offer { accepted: promised, ..offer(2, 1, 1) }.is_possible());
        assert!(!offer(1, 3, 10).may_accept(promised));
    }

    #[test]
    fn a_change_that_may_be_uncommitted_needs_both_majorities() {
        let quorum = Quorum(vec![[1, 2, 3].into(), [1, 2, 3, 4].into()]);
        let own = offer(1, 3, 10);
        assert!(!own.can_lead(&quorum, &[offer(2, 2, 90), offer(9, 1, 1)]), "9 has no vote");
        assert!(own.can_lead(&quorum, &[offer(2, 2, 90), offer(4, 1, 1)]));
        assert!(!own.can_lead(&quorum, &[offer(2, 3, 11), offer(4, 1, 1)]), "2 is ahead");
        assert!(!own.can_lead(&Quorum(vec![BTreeSet::new()]), &[]), "its log has no members yet");
    }

    /// A member, with the number of the member whose data it has accepted, and the offers that it has heard.
    #[derive(Clone, Default)]
    struct Member {
        offer: Offer,
        data: Option<usize>,
        heard: BTreeMap<usize, Offer>,
    }

    /// Lets a member take a step. Returns the data that it knows to be chosen.
    fn step(members: &mut [Member], own: usize, quorum: &Quorum) -> Option<usize> {
        let others: Vec<Offer> = members[own].heard.values().copied().collect();
        let mut next = members[own].clone();
        next.offer.is_candidate = next.offer.can_lead(quorum, &others);
        match next.offer.next_step(quorum, &others) {
            Step::Finish => return next.data,
            Step::CopyFrom(source) => {
                let Member { offer, data, .. } = &members[source as usize - 1];
                assert!(next.offer.may_accept(offer.accepted));
                (next.offer.promised, next.offer.accepted, next.data) =
                    (offer.accepted, offer.accepted, *data);
            }
            Step::Promise(ballot) => next.offer.promised = ballot,
            Step::Propose => {
                (next.offer.accepted, next.data) = (next.offer.promised, next.data.or(Some(own)))
            }
            Step::Wait => {}
        }
        assert!(next.offer.is_possible() && next.offer.promised >= members[own].offer.promised);
        members[own] = next;
        None
    }

    #[test]
    fn all_choose_the_same_data_which_has_every_committed_entry() {
        for seed in 0..1000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let count = random.usize(1..=5);
            let quorum = Quorum(vec![(1..=count as u64).collect()]);
            let member = |id| Member { offer: offer(id, 1, random.u64(1..5)), ..Member::default() };
            let mut members: Vec<Member> = (1..=count as u64).map(member).collect();
            let mut lengths: Vec<u64> = members.iter().map(|member| member.offer.progress.index).collect();
            lengths.sort_unstable();
            let committed = lengths[count - (count / 2 + 1)];

            let mut chosen = BTreeSet::new();
            for _ in 0..random.usize(..400) {
                let (own, other) = (random.usize(..count), random.usize(..count));
                let offer = members[other].offer;
                match random.u8(..10) {
                    0 => members[own].heard.clear(),
                    1..=2 => drop(members[own].heard.remove(&other)),
                    3..=5 if own != other => drop(members[own].heard.insert(other, offer)),
                    _ => chosen.extend(step(&mut members, own, &quorum)),
                }
            }
            // Then a bare majority is left.
            let mut alive: Vec<usize> = (0..count).collect();
            random.shuffle(&mut alive);
            alive.truncate(count / 2 + 1);
            let finished = alive.iter().cycle().take(100).find_map(|&own| {
                let others = alive.iter().filter(|other| **other != own);
                members[own].heard = others.map(|other| (*other, members[*other].offer)).collect();
                step(&mut members, own, &quorum)
            });
            let data = finished.unwrap_or_else(|| panic!("seed {seed}: a majority must agree"));
            assert!(chosen.iter().all(|earlier| *earlier == data), "seed {seed}: {chosen:?}, and {data}");
            assert!(members[data].offer.progress.index >= committed, "seed {seed}");
        }
    }
}
