//! Tests that each rule detects violations. Correct nodes never cause the events shown here.

use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::logic::ids::{Index, LogPosition, ShardId, Term};
use crate::logic::kv::machine::Machine;
use crate::logic::kv::op::{Command, LeaseId, Lifetime, Op, OpResult, Record, Reply, Txn};
use crate::logic::raft::entry::{Entry, HardState, Payload};
use crate::logic::raft::membership::Membership;
use crate::logic::raft::message::{Envelope, Message};
use crate::logic::raft::{Output, Persist, Restored, Role, RoleChange};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

/// A shard with three replicas, and all rules.
struct Checker {
    shard_view: ShardView,
    rules: Vec<Rule>,
    order: u64,
}

impl Checker {
    fn new() -> Checker {
        let mut checker = Checker { shard_view: ShardView::default(), rules: all(), order: 0 };
        for node in [A, B, C] {
            checker.expect_ok(node, &starts(1, &restored(0, &[])));
        }
        checker
    }

    /// Returns the rules that an event violates.
    fn check(&mut self, node: NodeId, seen: &Observation<'_>) -> Vec<String> {
        self.shard_view.note(node, seen);
        let step = Step { node, seen, shard_view: &self.shard_view };
        let broken = broken(&mut self.rules, |rule| rule.replica(&step));
        if let Observation::Output { output, .. } = seen {
            self.shard_view.note_committed(&output.committed);
        }
        broken
    }

    fn expect_ok(&mut self, node: NodeId, seen: &Observation<'_>) {
        assert_eq!(self.check(node, seen), [] as [&str; 0]);
    }

    fn output(&mut self, node: NodeId, commit: Index, output: &Output) -> Vec<String> {
        self.check(node, &Observation::Output { commit, output })
    }

    /// Appends durable entries with these terms, starting at `first`.
    fn append(&mut self, node: NodeId, ticket: u64, first: Index, terms: &[Term]) {
        assert_eq!(self.output(node, 0, &appends(ticket, first, terms)), [] as [&str; 0]);
        self.expect_ok(node, &Observation::Durable { ticket });
    }

    fn end(&mut self) -> Vec<String> {
        broken(&mut self.rules, |rule| rule.end())
    }

    fn call(&mut self, client: u32, at: [u64; 2], command: Command, result: OpResult) -> Vec<String> {
        let (before, after) = (self.order, self.order + 1);
        self.order += 2;
        let [begun, ended] = at.map(Duration::from_millis);
        let call =
            Call { client, begun, ended, before, after, command, reply: Ok(Reply { revision: 1, result }) };
        broken(&mut self.rules, |rule| rule.call(&call))
    }
}

fn broken(
    rules: &mut [Rule],
    mut check: impl FnMut(&mut dyn Invariant) -> Result<(), String>,
) -> Vec<String> {
    let fails = |(name, rule): &mut Rule| check(&mut **rule).is_err().then(|| (*name).to_owned());
    rules.iter_mut().filter_map(fails).collect()
}

fn starts(generation: u64, restored: &Restored) -> Observation<'_> {
    Observation::PeerStarts { generation, birth: LogPosition::default(), restored }
}

fn entries(first: Index, terms: &[Term]) -> Vec<Entry> {
    (first..).zip(terms).map(|(index, term)| Entry { index, term: *term, payload: Payload::Noop }).collect()
}

fn restored(term: Term, terms: &[Term]) -> Restored {
    Restored {
        hard_state: HardState { term, vote: None },
        entries: entries(1, terms),
        bootstrap: Membership::of_voters([A, B, C]),
        ..Restored::default()
    }
}

fn appends(ticket: u64, first: Index, terms: &[Term]) -> Output {
    let persist =
        Persist { ticket, snapshot: None, hard_state: None, commit: 0, entries: entries(first, terms) };
    Output { persist: Some(persist), ..Output::default() }
}

fn leads(term: Term) -> Output {
    let role = RoleChange { role: Role::Leader, term, leader: None };
    Output { role: Some(role), ..Output::default() }
}

fn commits(first: Index, terms: &[Term]) -> Output {
    Output { committed: entries(first, terms), ..Output::default() }
}

fn vote(from: NodeId, to: NodeId, term: Term) -> Output {
    let body = Message::VoteReply { pre: false, granted: true };
    let shard = ShardId(1);
    Output {
        send: vec![Envelope { shard, from, to, term, births: Default::default(), body }],
        ..Output::default()
    }
}

#[test]
fn two_leaders_in_a_term() {
    let mut checker = Checker::new();
    assert!(checker.output(A, 0, &leads(2)).is_empty());
    assert!(checker.output(B, 0, &leads(3)).is_empty());
    assert_eq!(checker.output(B, 0, &leads(2)), ["election safety"]);
}

#[test]
fn two_votes_in_a_term() {
    let mut checker = Checker::new();
    assert!(checker.output(C, 0, &vote(C, A, 2)).is_empty());
    assert!(checker.output(C, 0, &vote(C, A, 2)).is_empty(), "the same vote again");
    assert_eq!(checker.output(C, 0, &vote(C, B, 2)), ["one vote in a term"]);
}

#[test]
fn logs_that_agree_on_an_entry_but_not_before_it() {
    let mut checker = Checker::new();
    checker.append(A, 1, 1, &[1, 2]);
    checker.append(B, 1, 1, &[1]);
    checker.append(C, 1, 1, &[2]);
    assert!(checker.output(B, 0, &appends(2, 2, &[2])).is_empty());
    assert_eq!(checker.output(C, 0, &appends(2, 2, &[2])), ["log matching"]);
}

#[test]
fn a_leader_that_lacks_a_committed_entry() {
    let mut checker = Checker::new();
    checker.append(A, 1, 1, &[1]);
    checker.append(B, 1, 1, &[1]);
    assert!(checker.output(A, 1, &commits(1, &[1])).is_empty());
    assert!(checker.output(B, 0, &leads(2)).is_empty());
    assert_eq!(checker.output(C, 0, &leads(3)), ["leader completeness"]);
}

#[test]
fn two_entries_committed_or_applied_at_one_index() {
    let mut checker = Checker::new();
    checker.append(A, 1, 1, &[1]);
    checker.append(B, 1, 1, &[1]);
    assert!(checker.output(A, 1, &commits(1, &[1])).is_empty());
    assert_eq!(checker.output(C, 1, &commits(1, &[2])), ["state machine safety"]);
    let machine = Machine::new(ShardId(1));
    let applied = |term| Observation::Applied { position: LogPosition { index: 1, term }, machine: &machine };
    checker.expect_ok(A, &applied(1));
    assert_eq!(checker.check(B, &applied(2)), ["state machine safety"]);
}

#[test]
fn durable_data_missing_after_a_restart() {
    let mut checker = Checker::new();
    checker.append(A, 1, 1, &[1, 1]);
    assert!(checker.output(A, 0, &appends(2, 3, &[1])).is_empty(), "a pending write may or may not survive");
    let start =
        |checker: &mut Checker, term, terms: &[Term]| checker.check(A, &starts(2, &restored(term, terms)));
    assert!(start(&mut checker, 0, &[1, 1, 1]).is_empty());
    assert_eq!(start(&mut checker, 0, &[1, 1]), ["durability"]);
    assert_eq!(start(&mut checker, 0, &[1, 2]), ["durability"]);
    assert_eq!(start(&mut checker, 1, &[1, 2]), ["durability"], "with a term that was never written");
}

#[test]
fn an_entry_committed_on_a_minority_of_disks() {
    let mut checker = Checker::new();
    checker.append(A, 1, 1, &[1]);
    assert!(checker.output(B, 0, &appends(1, 1, &[1])).is_empty());
    assert_eq!(checker.output(A, 1, &commits(1, &[1])), ["durability"], "B has the entry only in memory");
}

#[test]
fn indexes_that_decrease_or_skip() {
    let mut checker = Checker::new();
    assert!(checker.output(A, 5, &Output::default()).is_empty());
    assert_eq!(checker.output(A, 4, &Output::default()), ["monotonic commit and apply"]);
    let machine = Machine::new(ShardId(1));
    let applied =
        |index| Observation::Applied { position: LogPosition { index, term: 1 }, machine: &machine };
    checker.expect_ok(A, &applied(1));
    assert_eq!(checker.check(A, &applied(3)), ["monotonic commit and apply"]);
}

#[test]
fn replicas_that_diverged() {
    let mut checker = Checker::new();
    let (one, other) = (Machine::new(ShardId(1)), Machine::new(ShardId(2)));
    let position = LogPosition { index: 1, term: 1 };
    checker.expect_ok(A, &Observation::Applied { position, machine: &one });
    checker.expect_ok(B, &Observation::Loaded { last: position, machine: &one });
    assert_eq!(checker.check(C, &Observation::Applied { position, machine: &other }), ["equal states"]);
}

fn read(value: &'static str) -> OpResult {
    OpResult::Record(Some(Record {
        value: Bytes::from_static(value.as_bytes()),
        version: 1,
        ..Record::default()
    }))
}

#[test]
fn appends_that_are_lost_repeated_or_out_of_order() {
    let log = Bytes::from_static(b"log");
    let mut checker = Checker::new();
    for token in ["1.1;", "1.2;"] {
        let append = Op::Append { key: log.clone(), value: Bytes::from_static(token.as_bytes()) };
        assert!(checker.call(1, [0, 0], Command::Do(append), OpResult::Version(1)).is_empty());
    }
    let mut get = |value| checker.call(2, [0, 0], Command::Do(Op::Get { key: log.clone() }), read(value));
    assert!(get("1.1;2.7;1.2;").is_empty());
    for bad in ["1.1;", "1.1;1.2;1.1;", "1.2;1.1;", "1.1;1.2;nonsense;"] {
        assert_eq!(get(bad), ["exactly once"], "{bad}");
    }
}

#[test]
fn a_key_locked_by_two_clients() {
    let mut checker = Checker::new();
    let lease = |revision| LeaseId { shard: ShardId(1), revision };
    let take = |lease| {
        let put = Op::Put { key: "lock".into(), value: Bytes::new(), lifetime: Lifetime::Lease(lease) };
        Command::Txn(Txn { then: vec![put], ..Txn::default() })
    };
    let taken = || OpResult::Txn { succeeded: true, results: vec![OpResult::Version(1)] };
    for index in 1..4 {
        let granted = OpResult::Lease { lease: lease(index), ttl_ms: 1050, window: 0 };
        let grant = Command::Grant { ttl_ms: 1050, window: 0 };
        assert!(checker.call(index as u32, [0, 5], grant, granted).is_empty());
    }
    assert!(checker.call(1, [5, 10], take(lease(1)), taken()).is_empty());
    assert!(checker.call(3, [1900, 1950], take(lease(3)), taken()).is_empty());
    assert!(checker.end().is_empty(), "the first lease has expired");
    assert!(checker.call(2, [900, 950], take(lease(2)), taken()).is_empty());
    assert_eq!(checker.end(), ["lease exclusion"]);
}
