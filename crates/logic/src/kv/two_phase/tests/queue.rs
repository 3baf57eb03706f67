//! The order in which waiting requests get their keys.

use std::time::Duration;

use super::*;
use crate::kv::tests::{Rig, SHARD, put};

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
        self.queue.add(name, want, Claim::of_txn(txn), 0, Duration::ZERO).expect("the queue has space");
    }

    fn review(&mut self, after_ms: u64) -> Vec<(&'static str, Verdict)> {
        let now = Duration::from_millis(after_ms);
        self.queue.review(self.rig.machine.transactions(), self.rig.now_ms + after_ms, now)
    }
}

fn part(number: u64, is_first: bool) -> Want {
    Want::Reserve { attempt: attempt(number), is_first }
}

#[test]
fn a_younger_part_waits_only_if_it_has_nothing_else() {
    let mut at = Participant::new();
    at.add("young", part(7, false), &writing());
    at.add("first", part(6, true), &writing());
    at.add("old", part(4, false), &writing());
    assert_eq!(at.review(0), [("young", Verdict::Conflict)]);
    at.rig.run(finish(5, None, 0)).expect("it is finished");
    assert_eq!(at.review(0), [("old", Verdict::Go)]);
    assert_eq!(at.review(0), [], "the keys are promised");
    at.queue.note_applied(attempt(4).id);
    assert_eq!(at.review(0), [("first", Verdict::Go)]);
}

#[test]
fn later_readers_do_not_overtake_a_write() {
    let mut at = Participant::new();
    let is_free =
        |at: &Participant| at.queue.is_free(&Claim::of_txn(&reading()), at.rig.machine.transactions());
    assert!(is_free(&at));
    at.add("put", Want::Use(attempt(5)), &writing());
    at.add("reader", part(6, true), &reading());
    assert!(at.review(0).is_empty() && !is_free(&at));
    at.rig.run(finish(5, None, 0)).expect("it is finished");
    assert_eq!(at.review(0), [("put", Verdict::Go), ("reader", Verdict::Go)]);
}

#[test]
fn a_request_waits_briefly_and_not_at_all_for_a_stuck_transaction() {
    let mut at = Participant::new();
    at.add("put", Want::Use(attempt(5)), &writing());
    assert!(matches!(at.review(500)[..], [("put", Verdict::Late(_))]));
    at.add("put", Want::Use(attempt(5)), &writing());
    at.add("reader", part(6, false), &reading());
    assert!(matches!(at.review(STUCK_MS)[..], [("put", Verdict::Stuck(_)), ("reader", Verdict::Go)]));
}

#[test]
fn the_queue_is_limited() {
    let mut queue = Queue::new(SHARD);
    let add =
        |_: &u32| queue.add((), Want::Use(attempt(5)), Claim::of_txn(&writing()), 0, Duration::ZERO).is_ok();
    assert_eq!((0..100_000).filter(add).count(), 4096);
}

#[test]
fn a_copy_of_a_part_is_not_proposed_before_the_part_is_applied() {
    let mut at = Participant::new();
    let admits = |at: &mut Participant| {
        at.queue.admits(
            attempt(6).id,
            &Claim::of_txn(&reading()),
            at.rig.machine.transactions(),
            Duration::ZERO,
        )
    };
    assert_eq!([admits(&mut at), admits(&mut at)], [true, false]);
    at.add("copy", part(6, false), &reading());
    assert_eq!(at.review(0), []);
    assert_eq!(at.review(500), [("copy", Verdict::Copy)]);
    at.queue.note_refusal();
    assert!(admits(&mut at));
}
