//! Reads at any replica, and reads that take long.

use std::collections::BTreeSet;

use super::super::*;
use super::rig::*;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{Op, Range};
use crate::messages::call::Action;
use crate::messages::client::{Consistency, RequestBody};

fn get_at_replica(node: Option<u64>) -> Action {
    let op = Op::Get { key: key("k") };
    Action::Read { op, consistency: Consistency::Replica, wait_ms: 0, node: node.map(NodeId) }
}

fn list() -> Action {
    let op = Op::Range(Range::prefix("k"));
    Action::Read { op, consistency: Consistency::Linearizable, wait_ms: 0, node: None }
}

/// Returns the node and the consistency of a read.
fn route((node, request): &Sent) -> (u64, Consistency) {
    let RequestBody::Read { consistency, .. } = request.body else { panic!("{request:?}") };
    (*node, consistency)
}

#[test]
fn a_read_that_a_replica_does_not_serve_goes_to_the_leader() {
    let faults: [fn(&mut Rig, &Sent); 3] = [
        |rig, sent| rig.answer(sent, not_leader(Some(1))),
        |rig, _| rig.down(2),
        |rig, _| rig.wait(ms(1005)),
    ];
    for fault in faults {
        let mut rig = Rig::stateless();
        rig.call(1, get_at_replica(Some(2)), None);
        let first = rig.sent1();
        assert_eq!(route(&first), (2, Consistency::Replica));
        fault(&mut rig, &first);
        assert_eq!(route(&rig.sent1()), (1, Consistency::Linearizable));
    }
}

#[test]
fn reads_are_spread_over_the_replicas_that_serve_them() {
    let mut rig = Rig::stateless();
    let chosen = |rig: &mut Rig| -> BTreeSet<u64> {
        let mut nodes = BTreeSet::new();
        for id in 0..50 {
            rig.call(id, get_at_replica(None), None);
            let mut sent = rig.sent1();
            nodes.insert(sent.0);
            if sent.0 == 3 {
                rig.answer(&sent, not_leader(Some(1)));
                sent = rig.sent1();
            }
            rig.answer(&sent, absent());
        }
        nodes
    };
    assert_eq!(chosen(&mut rig), [1, 2, 3].into());
    assert_eq!(chosen(&mut rig), [1, 2].into());
    rig.wait(ms(3000));
    assert_eq!(chosen(&mut rig), [1, 2, 3].into());
}

#[test]
fn a_slow_read_is_repeated_only_when_its_node_is_silent() {
    let mut rig = Rig::stateless();
    rig.call(1, list(), None);
    assert_eq!(rig.sent1().0, 1);
    for _ in 0..20 {
        let check = rig.next_sent();
        assert!(matches!(check.1.body, RequestBody::Admin(_)), "{check:?}");
        rig.answer(&check, done());
    }
    assert!(matches!(rig.next_sent().1.body, RequestBody::Admin(_)));
    assert_eq!(route(&rig.next_sent()), (2, Consistency::Linearizable));
}

#[test]
fn a_read_is_cancelled_when_its_caller_has_gone_or_its_time_is_over() {
    let mut rig = Rig::stateless();
    rig.call(1, list(), None);
    rig.call(2, list(), Some(ms(100)));
    let sent: Vec<_> =
        rig.sent().into_iter().map(|(node, request)| (rig.endpoint(node), request.id)).collect();
    rig.step(Input::Abandon(vec![CallId(1)]));
    rig.wait(ms(100));
    assert_eq!(rig.out.cancel, sent);
    assert!(!rig.clerk.has_reads());
}

#[test]
fn a_flood_of_long_reads_leaves_room_for_other_calls() {
    const LISTERS: u64 = 100_000;
    let mut rig = Rig::stateless();
    (0..LISTERS).for_each(|id| rig.call(id, list(), Some(ms(900))));
    let running = rig.sent();
    assert_eq!(running.len(), 64);
    let refused = rig.results();
    assert_eq!(refused.len() as u64, LISTERS - 64 - 16_384);
    assert!(refused.iter().all(|(_, outcome)| matches!(outcome, Err(ClerkError::Overloaded { .. }))));
    rig.call(LISTERS, put(None), None);
    rig.call(LISTERS + 1, get(), None);
    assert_eq!(rig.sent().len(), 2);

    rig.step(Input::Abandon((64..16_000).map(CallId).collect()));
    rig.answer(&running[0], done());
    assert_eq!(rig.sent().len(), 1, "the next read has its turn");
    rig.results();
    rig.wait(ms(305));
    rig.call(LISTERS + 2, list(), Some(ms(900)));
    assert!(matches!(rig.result(), Err(ClerkError::Overloaded { .. })), "the queue moves too slowly");
}

#[test]
fn reads_at_the_replica_of_the_leader_do_not_starve_writes() {
    for consistency in [Consistency::Replica, Consistency::Stale] {
        let mut rig = Rig::stateless();
        let read =
            || Action::Read { op: Op::Get { key: key("k") }, consistency, wait_ms: 0, node: Some(NodeId(1)) };
        (0..1024).for_each(|id| rig.call(id, read(), None));
        rig.call(1024, put(None), None);
        (1025..2000).for_each(|id| rig.call(id, read(), None));
        let sent = rig.sent();
        assert_eq!(sent.len(), 1024);
        rig.answer(&sent[0], absent());
        assert!(matches!(rig.sent1().1.body, RequestBody::Write { .. }));
    }
}
