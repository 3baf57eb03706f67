//! The order in which waiting requests get their keys.

use std::time::Duration;

use super::*;
use crate::kv::tests::{Rig, SHARD, put};
use crate::kv::two_phase::index::VISITS;

/// A participant at which the attempt 5 has reserved `k` for reading.
struct Participant {
    rig: Rig,
    queue: Queue<&'static str>,
}

fn reading() -> Txn {
    batch(vec![Op::Get { key: "k".into() }])
}

fn writing() -> Txn {
    batch(vec![put("k", "")])
}

impl Participant {
    fn new() -> Participant {
        let mut rig = Rig::new();
        rig.run(prepare(5, reading())).expect("it votes");
        Participant { rig, queue: Queue::new(SHARD) }
    }

    fn add(&mut self, name: &'static str, want: Want, txn: &Txn) {
        self.queue.add(name, want, Claim::of_txn(txn), 0, Duration::ZERO);
    }

    fn add_part(&mut self, name: &'static str, number: u64, is_first: bool, part: &Txn) {
        self.add(name, Want::of_part(attempt(number), is_first, part), part);
    }

    fn apply(&mut self, number: u64, step: Command) {
        self.rig.run(step).expect("it is applied");
        self.queue.note_applied(attempt(number).id);
    }

    fn review_with(&mut self, after_ms: u64, is_silent: bool) -> Vec<(&'static str, Departure)> {
        let now = Duration::from_millis(after_ms);
        self.queue.tick(now);
        self.queue.review(self.rig.machine.transactions(), self.rig.now_ms + after_ms, now, &|_| is_silent)
    }

    fn review(&mut self, after_ms: u64) -> Vec<(&'static str, Departure)> {
        self.review_with(after_ms, false)
    }

    fn is_free(&self, part: &Txn) -> bool {
        self.queue.is_free(part, &Claim::of_txn(part), self.rig.machine.transactions())
    }
}

fn using(number: u64) -> Want {
    Want::Use { behind: attempt(number), session: None }
}

#[test]
fn a_younger_part_waits_only_if_it_has_nothing_else() {
    let mut at = Participant::new();
    at.add_part("young", 7, false, &writing());
    at.add_part("first", 6, true, &writing());
    at.add_part("old", 4, false, &writing());
    assert_eq!(at.review(0), [("young", Departure::Conflict)]);
    at.apply(5, finish(5, None, 0));
    assert_eq!(at.review(0), [("old", Departure::Go)]);
    assert_eq!(at.review(0), [], "the keys are promised");
    at.queue.note_applied(attempt(4).id);
    assert_eq!(at.review(0), [("first", Departure::Go)]);
}

#[test]
fn a_part_stops_waiting_when_an_older_one_gets_ahead_of_it() {
    let mut at = Participant::new();
    at.add_part("old", 4, false, &writing());
    assert_eq!(at.review(0), []);
    at.add_part("oldest", 3, false, &writing());
    at.apply(5, finish(5, None, 0));
    assert_eq!(at.review(0), [("oldest", Departure::Go), ("old", Departure::Conflict)]);
}

#[test]
fn later_readers_do_not_overtake_a_write() {
    let mut at = Participant::new();
    assert!(at.is_free(&reading()));
    at.add("put", using(5), &writing());
    at.add_part("reader", 6, true, &reading());
    assert!(at.review(0).is_empty() && !at.is_free(&reading()));
    at.apply(5, finish(5, None, 0));
    assert_eq!(at.review(0), [("put", Departure::Go), ("reader", Departure::Go)]);
}

#[test]
fn a_request_waits_briefly_and_not_at_all_for_a_stuck_transaction() {
    let mut at = Participant::new();
    at.add("put", using(5), &writing());
    assert!(matches!(at.review(500)[..], [("put", Departure::Blocked(_))]));
    at.add("put", using(5), &writing());
    at.add_part("reader", 6, false, &reading());
    assert!(matches!(at.review(STUCK_MS)[..], [("put", Departure::Blocked(_)), ("reader", Departure::Go)]));
}

#[test]
fn a_part_keeps_its_age_behind_a_slow_transaction_whose_home_answers() {
    let mut at = Participant::new();
    at.add_part("part", 6, true, &writing());
    assert_eq!(at.review_with(10 * STUCK_MS, false), [("part", Departure::Waiting)]);
    at.add_part("part", 6, true, &writing());
    assert!(matches!(at.review_with(STUCK_MS, true)[..], [("part", Departure::Blocked(_))]));
}

#[test]
fn a_part_keeps_its_place_until_its_coordinator_asks_again_or_has_gone() {
    for asks_again in [true, false] {
        let mut at = Participant::new();
        at.add_part("old", 6, true, &writing());
        assert_eq!(at.review(500), [("old", Departure::Waiting)]);
        at.apply(5, finish(5, None, 0));
        let young = Want::of_part(attempt(7), true, &writing());
        at.queue.add("young", young, Claim::of_txn(&writing()), 0, Duration::from_millis(600));
        assert_eq!(at.review(600), []);
        if asks_again {
            at.add_part("old", 6, true, &writing());
        }
        assert_eq!(at.review(1000), [(if asks_again { "old" } else { "young" }, Departure::Go)]);
    }
}

#[test]
fn a_full_queue_keeps_the_oldest() {
    let mut at = Participant::new();
    (0..5000).for_each(|_| at.add("young", using(9), &writing()));
    at.add("old", using(8), &writing());
    assert_eq!(at.review(0), vec![("young", Departure::Full); 5001 - 4096]);
    at.apply(5, finish(5, None, 0));
    assert_eq!(at.review(0)[..2], [("old", Departure::Go), ("young", Departure::Go)]);
}

#[test]
fn a_copy_of_a_part_is_not_proposed_before_the_part_is_applied() {
    let mut at = Participant::new();
    at.queue.note_proposed(attempt(6), &reading(), Claim::of_txn(&reading()), Duration::ZERO);
    at.add_part("copy", 6, false, &reading());
    assert_eq!(at.review(0), []);
    assert_eq!(at.review(500), [("copy", Departure::Waiting)]);
    at.queue.note_refusal();
    assert!(!at.queue.is_proposed(attempt(6).id));
}

#[test]
fn parts_wait_for_space_by_the_rule_of_ages() {
    let ranges =
        |count: u32| batch((0..count).map(|it| Op::Range(Range::prefix(format!("r{it}/")))).collect());
    let mut at = Participant::new();
    at.apply(6, prepare(6, ranges(3000)));
    at.add_part("old", 4, false, &ranges(3000));
    at.add_part("young", 7, false, &ranges(3000));
    at.add_part("small", 8, true, &ranges(1));
    assert_eq!(at.review(0), [("young", Departure::Conflict)]);
    assert!(!at.is_free(&ranges(1)), "small parts must not starve a large one");
    at.apply(6, finish(6, None, 0));
    assert_eq!(at.review(0), [("old", Departure::Go), ("small", Departure::Go)]);
}

#[test]
fn the_writes_of_a_session_keep_their_order() {
    let mut at = Participant::new();
    let session = LeaseId { shard: SHARD, revision: 1 };
    let other_key = batch(vec![put("free", "")]);
    let obstacle = |at: &Participant, txn: &Txn| {
        at.queue.obstacle(session, &Claim::of_txn(txn), at.rig.machine.transactions(), at.rig.now_ms)
    };
    assert_eq!(obstacle(&at, &other_key), None);
    for (name, txn) in [("first", writing()), ("second", other_key)] {
        let behind = obstacle(&at, &txn).expect("it must wait");
        at.add(name, Want::Use { behind, session: Some(session) }, &txn);
    }
    assert_eq!(at.review(0), []);
    at.apply(5, finish(5, None, 0));
    assert_eq!(at.review(0), [("first", Departure::Go), ("second", Departure::Go)]);
}

#[test]
fn the_work_for_a_part_hardly_grows_with_the_number_that_wait() {
    let visits_per_part = |count: u64| {
        let mut at = Participant::new();
        VISITS.set(0);
        (6..6 + count).for_each(|number| at.add_part("part", number, true, &writing()));
        for number in 6..6 + count {
            assert_eq!(at.review(0), []);
            at.apply(number - 1, finish(number - 1, None, 0));
            assert_eq!(at.review(0), [("part", Departure::Go)]);
            assert!(at.queue.is_proposed(attempt(number).id), "the oldest is next");
            at.apply(number, prepare(number, writing()));
        }
        VISITS.get() / count
    };
    let few = visits_per_part(64);
    let many = visits_per_part(2000);
    assert!(many <= 2 * few, "{few} visits with 64 waiters, {many} with 2000");
}
