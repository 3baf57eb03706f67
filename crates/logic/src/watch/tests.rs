//! Tests of waiting polls, with a real store.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::copies::{GRACE, LONGEST};
use super::index::Index;
use super::*;
use crate::ids::ShardId;
use crate::kv::Machine;
use crate::kv::op::{Command, Event, KvError, LogCommand, Op, OpResult, Range, Txn};

const LATER: Duration = Duration::from_secs(3600);

/// A store, and polls whose callers are numbers.
pub(super) struct Rig<T = usize> {
    pub(super) machine: Machine,
    pub(super) watchers: Watchers<T>,
    pub(super) copies: Copies,
}

impl<T> Rig<T> {
    pub(super) fn new() -> Rig<T> {
        let mut rig = Rig {
            machine: Machine::new(ShardId(1)),
            watchers: Watchers::default(),
            copies: Copies::default(),
        };
        rig.apply(Command::LimitHistory { bytes: u64::MAX });
        rig
    }

    fn apply_unseen(&mut self, command: Command) {
        let index = self.machine.applied() + 1;
        self.machine.apply(index, LogCommand::new(0, None, command)).expect("the command is valid");
    }

    pub(super) fn apply(&mut self, command: Command) {
        if matches!(command, Command::Compact { .. }) {
            self.copies.push(self.machine.freeze(), 0, Duration::ZERO);
        }
        self.apply_unseen(command);
        self.watchers.follow(self.machine.journal().clone());
    }

    pub(super) fn put(&mut self, key: &str) {
        self.apply(Command::Do(Op::put(key, "v")));
    }

    pub(super) fn revision(&self) -> Revision {
        self.machine.stats().revision
    }

    fn watch(&mut self, prefix: &str, after: Revision, caller: T) {
        self.watchers.add(Changes::of(&Range::prefix(prefix), after), Some(LATER), caller);
    }

    /// Matches all changes, and returns the number of steps.
    fn settle(&mut self) -> usize {
        std::iter::from_fn(|| self.watchers.has_work().then(|| self.watchers.step(&self.copies))).count()
    }

    /// Reads from a copy if there is one, as the watch server does for a watcher that was there first.
    pub(super) fn read(&self, read: &Excerpt) -> Result<(Vec<Event>, Position), KvError> {
        let copied = self.copies.find(read.changes.after, 0).and_then(|copy| self.copies.read(copy, read));
        match copied.unwrap_or_else(|| self.machine.excerpt(read))?.result {
            OpResult::Changes { events, upto, skip } => Ok((events, (upto, skip))),
            other => panic!("{other:?}"),
        }
    }

    fn uptos(&mut self) -> Vec<Revision> {
        self.watchers.end_if(|_, _| true).iter().map(|ended| ended.upto).collect()
    }
}

#[test]
fn identical_polls_share_a_read_that_begins_at_their_change() {
    let mut rig = <Rig>::new();
    for caller in 0..3 {
        rig.watch("a", rig.revision(), caller);
        rig.put("other");
    }
    rig.watch("b", rig.revision(), 3);
    rig.put("a1");
    rig.settle();
    let reads: Vec<_> =
        rig.watchers.take_reads().map(|(read, callers)| (read.changes.after, callers)).collect();
    assert_eq!(reads, [(rig.revision() - 1, vec![0, 1, 2])]);
    assert_eq!(rig.uptos(), [rig.revision()]);
}

#[test]
fn a_large_revision_is_matched_in_slices_and_a_poll_that_arrives_meanwhile_sees_all_of_it() {
    let mut rig = <Rig>::new();
    (0..3 * SLICE).for_each(|number| rig.put(&format!("k{number:05}")));
    rig.settle();
    let before = rig.revision();
    rig.watch("other", before, 0);
    rig.apply(Command::Do(Op::delete_prefix("k")));
    rig.watchers.step(&rig.copies);
    assert_eq!(rig.watchers.front.position, (before, SLICE as u64));
    rig.watch("k00000", before, 1);
    rig.watch("k06000", before, 2);
    assert!(rig.settle() >= 2);
    let reads: Vec<_> =
        rig.watchers.take_reads().map(|(read, callers)| (read.changes.skip, callers)).collect();
    assert_eq!(reads, [(0, vec![1]), (6000, vec![2])]);
    assert_eq!(rig.uptos(), [before + 1]);
}

#[test]
fn compaction_does_not_cancel_a_poll_that_waits_or_is_on_its_way() {
    let mut rig = <Rig>::new();
    let start = rig.revision();
    rig.watch("idle", start, 0);
    (0..5).for_each(|_| rig.put("other"));
    rig.apply(Command::Compact { below: rig.revision() });
    assert!(rig.copies.take_unused(GRACE / 2, || Revision::MAX).is_empty());
    rig.watch("idle", start, 1);
    assert!(
        rig.copies.take_unused(GRACE, || rig.watchers.needed()).is_empty(),
        "both polls need the older journal"
    );
    rig.settle();
    assert_eq!(rig.copies.take_unused(GRACE, || rig.watchers.needed()).len(), 1);
    assert_eq!(rig.watchers.take_reads().count(), 0);
    assert_eq!(rig.uptos(), [start + 5; 2]);
}

#[test]
fn a_copy_serves_only_earlier_watchers_and_only_within_its_limits() {
    let mut rig = <Rig>::new();
    let start = rig.revision();
    for _ in 0..3 {
        rig.put("a");
        rig.put("a");
        rig.apply(Command::Compact { below: rig.revision() });
    }
    assert_eq!([0, 1, 3].map(|first| rig.copies.find(start, first)), [Some(0), None, None]);
    assert_eq!([2, 5, 6].map(|later| rig.copies.find(start + later, 0)), [Some(1), Some(2), None]);
    assert_eq!(rig.copies.take_unused(GRACE, || start + 3).len(), 1);
    assert!(rig.copies.take_costly(100, 100).is_empty());
    assert_eq!(rig.copies.take_unused(LONGEST, || start).len(), 2);
    rig.apply(Command::Compact { below: rig.revision() });
    assert_eq!((rig.copies.take_costly(101, 100).len(), rig.copies.next()), (1, 4));
}

#[test]
fn a_change_costs_the_same_beside_any_number_of_idle_polls_and_each_read_looks_only_at_its_changes() {
    const KEYS: usize = 100_000;
    let mut rig = <Rig>::new();
    let key = |number| format!("k{number:06}");
    for first in (0..KEYS).step_by(1000) {
        let then = (first..first + 1000).map(|number| Op::put(key(number), "v")).collect();
        rig.apply(Command::Txn(Txn { then, ..Txn::default() }));
    }
    rig.settle();
    for number in 0..KEYS {
        rig.watchers.add(Changes::of(&Range::version_of(&key(number).into()), rig.revision()), None, number);
    }
    rig.put("other");
    assert_eq!((rig.settle(), rig.watchers.take_reads().count()), (1, 0));
    rig.apply(Command::Do(Op::delete_prefix("k")));
    rig.settle();
    let reads: Vec<_> = rig.watchers.take_reads().collect();
    assert_eq!(reads.len(), KEYS);
    for (read, _) in &reads {
        assert!(read.effort(rig.machine.journal()) <= 1);
        let (events, position) = rig.read(read).expect("nothing is compacted");
        assert_eq!((events.len(), position), (1, (rig.revision(), 0)));
    }
}

#[test]
fn a_poll_fails_if_a_snapshot_has_skipped_changes_after_its_cursor() {
    let mut rig = <Rig>::new();
    let start = rig.revision();
    rig.watch("a", start, 0);
    rig.watch("a", start + 2, 1);
    for key in ["a", "other", "other"] {
        rig.apply_unseen(Command::Do(Op::put(key, "v")));
    }
    rig.apply_unseen(Command::Compact { below: start + 3 });
    rig.watchers.follow(rig.machine.journal().clone());
    rig.settle();
    let reads: Vec<_> = rig.watchers.take_reads().collect();
    let [(changes, callers)] = &reads[..] else { panic!("{reads:?}") };
    assert_eq!(*callers, [0]);
    assert_eq!(rig.read(changes), Err(KvError::Compacted { asked: start + 1, oldest: start + 3 }));
    assert_eq!(rig.uptos(), [start + 3]);
}

#[test]
fn polls_end_at_their_deadline_or_when_their_cursor_nears_the_end_of_the_history() {
    let mut rig = <Rig>::new();
    for caller in 0..10 {
        rig.watch("idle", rig.revision(), caller);
        rig.put("other");
    }
    rig.settle();
    let callers = |ended: Vec<Ended<usize>>| ended.iter().map(|ended| ended.caller).collect::<Vec<_>>();
    assert!(rig.watchers.end_aging(9).is_empty(), "the history is complete");
    rig.apply(Command::Compact { below: 4 });
    assert_eq!(callers(rig.watchers.end_aging(2)), [0, 1]);
    assert_eq!(callers(rig.watchers.end_aging(9)), [2, 3, 4, 5]);
    assert!(rig.watchers.end_due(LATER / 2, 9).is_empty());
    assert_eq!(callers(rig.watchers.end_due(LATER, 3)), [6, 7, 8]);
}

#[derive(Clone, Debug)]
enum Step {
    Put(String),
    Delete(String),
    /// Moves each scan by at most this many changes, without the bookkeeping of a whole step.
    Creep(usize),
    Match,
    Read,
    End(usize),
    Poll(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => "[a-c]{1,3}".prop_map(Step::Put),
        1 => "[a-c]{0,1}".prop_map(Step::Delete),
        2 => (1..4_usize).prop_map(Step::Creep),
        1 => Just(Step::Match),
        2 => Just(Step::Read),
        1 => (0..4_usize).prop_map(Step::End),
        4 => (0..4_usize).prop_map(Step::Poll),
    ]
}

pub(super) fn bounds() -> impl Strategy<Value = (Bytes, Bytes)> {
    let one_key = "[a-c]{1,2}".prop_map(|key| (key.clone(), key + "\0"));
    prop_oneof![one_key, ("[a-c]{0,2}", "[a-c]{0,2}")].prop_map(|(start, end)| (start.into(), end.into()))
}

/// The client of a watch.
struct Follower {
    next: Changes,
    is_waiting: bool,
    events: Vec<Event>,
}

fn execute(rig: &mut Rig, followers: &mut [Follower], step: Step) {
    let mut answer = |caller: usize, events: &[Event], position: Position| {
        let follower = &mut followers[caller];
        assert!(position >= (follower.next.after, follower.next.skip), "a cursor goes back");
        assert!(std::mem::take(&mut follower.is_waiting), "a poll is answered twice");
        (follower.next.after, follower.next.skip) = position;
        follower.events.extend_from_slice(events);
    };
    match step {
        Step::Put(key) => rig.put(&key),
        Step::Delete(prefix) => rig.apply(Command::Do(Op::delete_prefix(prefix))),
        Step::Creep(budget) => {
            let (newest, watchers) = ((rig.revision(), 0), &mut rig.watchers);
            let (mut front, mut arrived) =
                (std::mem::take(&mut watchers.front), std::mem::take(&mut watchers.arrived));
            watchers.advance(&mut front, newest, budget, &rig.copies);
            watchers.advance(&mut arrived, front.position, budget, &rig.copies);
            (watchers.front, watchers.arrived) = (front, arrived);
        }
        Step::Match => rig.watchers.step(&rig.copies),
        Step::Read => {
            for (changes, callers) in rig.watchers.take_reads() {
                let (events, position) = rig.read(&changes).expect("nothing is compacted");
                callers.into_iter().for_each(|caller| answer(caller, &events, position));
            }
        }
        Step::End(chosen) => {
            for Ended { upto, caller, .. } in rig.watchers.end_if(|_, caller| *caller == chosen) {
                answer(caller, &[], (upto, 0));
            }
        }
        Step::Poll(caller) => {
            if !std::mem::replace(&mut followers[caller].is_waiting, true) {
                rig.watchers.add(followers[caller].next.clone(), Some(LATER), caller);
            }
        }
    }
}

proptest! {
    #[test]
    fn each_watcher_receives_exactly_the_changes_of_its_range(
        watches in prop::collection::vec((bounds(), 0..6_u64, prop_oneof![Just(0), Just(100)]), 4),
        steps in prop::collection::vec(step(), 0..120),
    ) {
        let mut rig = <Rig>::new();
        let first = |((start, end), after, max_bytes)| Changes { start, end, after, max_bytes, ..Changes::default() };
        let first: Vec<Changes> = watches.into_iter().map(first).collect();
        let follower = |next: &Changes| Follower { next: next.clone(), is_waiting: false, events: Vec::new() };
        let mut followers: Vec<Follower> = first.iter().map(follower).collect();
        steps.into_iter().for_each(|step| execute(&mut rig, &mut followers, step));
        while rig.watchers.waiting() < followers.len() || rig.watchers.has_work() {
            let round = (0..4).map(Step::Poll).chain([Step::Match, Step::Read]);
            round.for_each(|step| execute(&mut rig, &mut followers, step));
        }
        for (first, follower) in first.into_iter().zip(followers) {
            let whole = Excerpt { changes: Changes { max_bytes: 0, ..first }, found: None };
            let (all, _) = rig.read(&whole).expect("nothing is compacted");
            prop_assert_eq!(follower.events, all);
        }
    }

    #[test]
    fn the_index_finds_exactly_the_ranges_that_contain_a_key(
        steps in prop::collection::vec((0..24_u64, bounds(), "[a-c]{0,3}"), 0..150),
    ) {
        let (mut index, mut ranges) = (Index::default(), BTreeMap::<u64, Changes>::new());
        for (id, (start, end), key) in steps {
            if let Some(old) = ranges.remove(&id) {
                index.remove(id, &old.start, &old.end);
            } else {
                index.insert(id, &start, &end);
                ranges.insert(id, Changes { start, end, ..Changes::default() });
            }
            let mut found = Vec::new();
            index.find(key.as_bytes(), &mut found);
            found.sort_unstable();
            let covering = ranges.iter().filter(|(_, range)| range.covers(key.as_bytes()));
            prop_assert_eq!(found, covering.map(|(id, _)| *id).collect::<Vec<_>>());
        }
    }
}

#[test]
fn polls_get_their_changes_after_the_revision_of_a_new_store_has_fallen() {
    let mut rig =
        Rig { machine: Machine::new(ShardId(1)), watchers: Watchers::default(), copies: Copies::default() };
    (1..=8).for_each(|election| rig.machine.skip(election));
    rig.watchers.follow(rig.machine.journal().clone());
    rig.apply(Command::use_level(crate::features::NEWEST));
    assert_eq!(rig.watchers.front.position, (rig.revision(), 0), "otherwise a step never ends");
    rig.watch("k", 1, 0);
    rig.settle();
    rig.put("k");
    rig.settle();
    let (read, _) = rig.watchers.take_reads().next().expect("the poll has a change");
    assert_eq!(rig.read(&read).expect("it is in the history").0[0].revision(), 2);
}
