//! Connections, nodes, and finding the leader.

use super::super::*;
use super::rig::*;
use crate::logic::access::Principal;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::Op;
use crate::messages::admin::{AdminReply, AdminRequest};
use crate::messages::call::Action;
use crate::messages::client::{Answer, Consistency, RequestBody, ServerError};
use crate::messages::wire::Welcome;

#[test]
fn a_call_waits_for_the_first_link() {
    let mut rig = Rig::new(ClerkOptions { stateless: true, ..Default::default() });
    rig.call(1, get(), None);
    rig.wait(ms(500));
    assert_eq!(rig.sent(), []);
    rig.up(2);
    assert_eq!(rig.sent1().0, 2);
}

#[test]
fn a_hint_is_followed_at_once_and_remembered() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    let request = rig.sent1();
    assert_eq!(request.0, 1);
    rig.answer(&request, not_leader(Some(3)));
    let request = rig.sent1();
    assert_eq!(request.0, 3);
    rig.answer(&request, absent());
    rig.call(2, get(), None);
    assert_eq!(rig.sent1().0, 3);
}

/// The leader would delay the response until the key is deleted, and all other calls would have to wait.
#[test]
fn a_long_polling_read_returns_immediately_while_it_probes_for_the_leader() {
    let mut rig = Rig::stateless();
    let op = Op::Get { key: key("k") };
    let read = Action::Read { op, consistency: Consistency::Linearizable, wait_ms: 10_000, node: None };
    rig.call(1, read, None);
    let asked_to_wait = |request: &Sent| match request.1.body {
        RequestBody::Read { wait_ms, .. } => wait_ms,
        ref other => panic!("{other:?} is not a read"),
    };
    let request = rig.sent1();
    assert_eq!(asked_to_wait(&request), 10_000);
    rig.answer(&request, not_leader(Some(2)));
    let probe = rig.sent1();
    assert_eq!((probe.0, asked_to_wait(&probe)), (2, 0));
    rig.call(2, get(), None);
    assert_eq!(rig.sent(), []);
    rig.wait(ms(1000));
    assert_ne!(rig.next_sent().0, 2, "a probe without a response is retried elsewhere");
}

#[test]
fn nodes_that_name_each_other_are_asked_with_pauses() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    let mut asked = 0;
    while rig.now < ms(2000) {
        for request in rig.sent() {
            asked += 1;
            let other = if request.0 == 1 { 2 } else { 1 };
            rig.answer(&request, not_leader(Some(other)));
        }
        if rig.out.send.is_empty() {
            rig.wait(ms(5));
        }
    }
    // Four attempts in a row, then a pause; pauses grow up to half a second.
    assert!((15..80).contains(&asked), "asked {asked} times in 2 s");
    assert_eq!(rig.results(), []);
}

#[test]
fn one_call_probes_for_the_leader_and_the_others_follow() {
    let mut rig = Rig::stateless();
    (0..100).for_each(|id| rig.call(id, get(), None));
    let sent = rig.sent();
    assert_eq!(sent.len(), 100);
    for request in &sent {
        rig.answer(request, not_leader(Some(2)));
    }
    let probe = rig.sent1();
    assert_eq!(probe.0, 2);
    rig.wait(ms(300));
    assert_eq!(rig.sent(), []);
    rig.answer(&probe, absent());
    let rest = rig.sent();
    assert_eq!(rest.len(), 99);
    assert!(rest.iter().all(|(node, _)| *node == 2));
}

#[test]
fn without_a_hint_the_next_node_is_asked() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    let first = rig.sent1();
    rig.answer(&first, not_leader(None));
    let second = rig.sent1();
    rig.answer(&second, not_leader(None));
    let third = rig.sent1();
    assert_eq!((first.0, second.0, third.0), (1, 2, 3));
}

#[test]
fn a_broken_link_to_the_leader_sends_its_requests_elsewhere_at_once() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    rig.call(2, get(), None);
    assert_eq!(rig.sent().len(), 2);
    rig.down(1);
    let probe = rig.sent1();
    assert_eq!(probe.0, 2);
    rig.answer(&probe, absent());
    assert_eq!(rig.sent1().0, 2);
}

/// The other nodes may notice the end of its process a little later than the client, or never.
#[test]
fn only_the_first_pauses_after_a_broken_link_to_the_leader_are_minimal() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    rig.sent1();
    rig.down(1);
    let mut rounds = Vec::new();
    for _ in 0..3 {
        let mut asked = 0;
        while let Some(request) = rig.sent().pop() {
            asked += 1;
            rig.answer(&request, not_leader(Some(1)));
        }
        rounds.push(asked);
        rig.wait(ms(5));
    }
    assert_eq!(rounds, [3, 3, 3]);
    let mut asked = 0;
    while rig.now < ms(2000) {
        for request in rig.sent() {
            asked += 1;
            rig.answer(&request, not_leader(Some(1)));
        }
        if rig.out.send.is_empty() {
            rig.wait(ms(5));
        }
    }
    assert!(asked < 100, "{asked}");
}

#[test]
fn a_hanging_leader_is_replaced_but_its_late_answer_counts() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    let first = rig.sent1();
    rig.wait(ms(1060));
    let second = rig.sent1();
    assert_eq!((first.0, second.0), (1, 2));
    // The other nodes still consider it the leader, but the hint is ignored.
    rig.answer(&second, not_leader(Some(1)));
    assert_eq!(rig.sent1().0, 3);
    rig.answer(&first, absent());
    assert_eq!(rig.result(), absent().map_err(|_| ClerkError::Maybe));
}

#[test]
fn failures_of_old_attempts_are_ignored() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    let first = rig.sent1();
    rig.wait(ms(1060));
    let second = rig.sent1();
    rig.answer(&first, not_leader(Some(3)));
    assert_eq!(rig.sent(), []);
    rig.answer(&second, absent());
    assert_eq!(rig.result(), absent().map_err(|_| ClerkError::Maybe));
}

#[test]
fn a_slow_answer_does_not_matter_if_the_leader_answers_others() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    let slow = rig.sent1();
    rig.wait(ms(500));
    rig.call(2, get(), None);
    let quick = rig.sent1();
    rig.answer(&quick, absent());
    rig.wait(ms(505));
    assert_eq!(rig.sent(), []);
    rig.answer(&slow, absent());
    assert!(matches!(rig.results()[..], [(2, Ok(_)), (1, Ok(_))]));
}

/// Each copy of a command is written to the log, which delays an overloaded leader even more.
#[test]
fn a_responsive_leader_gets_no_copy_of_a_slow_request() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    let slow = rig.sent1();
    let mut sent_at = vec![rig.now];
    for id in 2..=80 {
        rig.call(id, get(), None);
        for request in rig.sent() {
            if request.1.id >> 16 == slow.1.id >> 16 {
                sent_at.push(rig.now);
            } else {
                rig.answer(&request, absent());
            }
        }
        rig.wait(ms(100));
    }
    assert_eq!(sent_at.len(), 1, "{sent_at:?}");
    rig.down(1);
    rig.wait(ms(55));
    assert_eq!(rig.sent1().0, 2, "a lost connection is noticed at once");
}

#[test]
fn busy_is_retried_after_a_pause_and_within_the_deadline() {
    let mut rig = Rig::stateless();
    rig.call(1, put(Some(4)), Some(ms(300)));
    let mut tries = 0;
    while rig.now < ms(400) {
        for request in rig.sent() {
            tries += 1;
            rig.answer(&request, Err(ServerError::Busy { limit: "max_pending".into() }));
            assert_eq!(rig.sent(), []);
        }
        rig.wait(ms(5));
    }
    assert!((2..20).contains(&tries), "{tries}");
    let cause = "the server is at its limit of max_pending".into();
    assert_eq!(rig.result(), Err(ClerkError::Timeout { maybe: false, cause }));
}

#[test]
fn a_call_that_waits_for_a_node_after_a_pause_ends_at_its_deadline() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), Some(ms(5000)));
    // The pause grows with each refusal, until it ends after the clerk has dialled all nodes again.
    let mut refused = rig.sent1();
    for _ in 0..6 {
        rig.answer(&refused, Err(ServerError::Busy { limit: "max_pending".into() }));
        refused = rig.next_sent();
    }
    rig.answer(&refused, Err(ServerError::Busy { limit: "max_pending".into() }));
    [1, 2, 3].into_iter().for_each(|node| rig.down(node));
    rig.wait(ms(5000));
    assert!(matches!(rig.result(), Err(ClerkError::Timeout { maybe: false, .. })));
}

#[test]
fn a_shard_without_a_host_is_an_error() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    for node in [1, 2, 3] {
        let request = rig.sent1();
        assert_eq!(request.0, node);
        rig.answer(&request, Err(ServerError::NoSuchShard));
    }
    let text = "no reachable node hosts s1".into();
    assert_eq!(rig.result(), Err(ClerkError::Unavailable(text)));
}

#[test]
fn a_stale_read_passes_the_nodes_without_its_shard_at_once() {
    let mut rig = Rig::stateless();
    let op = Op::Get { key: "k".into() };
    rig.call(1, Action::Read { op, consistency: Consistency::Stale, wait_ms: 0, node: None }, None);
    let mut asked = Vec::new();
    let redirect = ServerError::NotLeader { leader: None };
    for refusal in [redirect.clone(), ServerError::NoSuchShard, redirect] {
        let request = rig.sent1();
        asked.push(request.0);
        rig.answer(&request, Err(refusal));
    }
    asked.sort_unstable();
    assert_eq!(asked, [1, 2, 3]);
    assert_eq!(rig.sent(), [], "the second round waits");
    rig.wait(ms(50));
    assert_eq!(rig.sent().len(), 1);
}

#[test]
fn timeouts_say_whether_the_change_may_have_taken_effect() {
    let timeout = |maybe, cause: &str| Err(ClerkError::Timeout { maybe, cause: cause.into() });
    let mut rig = Rig::new(ClerkOptions { stateless: true, ..Default::default() });
    rig.call(1, put(None), Some(ms(100)));
    rig.down(1);
    rig.wait(ms(100));
    assert_eq!(rig.result(), timeout(false, "no node can be reached (host1:1: reset)"));
    let mut rig = Rig::stateless();
    rig.call(2, put(None), Some(ms(100)));
    rig.wait(ms(100));
    assert_eq!(rig.result(), timeout(true, "n1 has not answered yet"));
    rig.call(3, get(), Some(ms(100)));
    rig.wait(ms(100));
    assert_eq!(rig.result(), timeout(false, "n1 has not answered yet"));
    rig.sent();
    rig.call(4, put(None), Some(ms(100)));
    let request = rig.sent1();
    rig.down(2);
    rig.down(3);
    rig.answer(&request, not_leader(None));
    rig.wait(ms(5));
    rig.sent();
    rig.down(1);
    rig.wait(ms(95));
    assert!(matches!(rig.result(), Err(ClerkError::Timeout { maybe: false, .. })));
}

#[test]
fn too_many_calls_are_refused_at_once() {
    let mut rig = Rig::new(ClerkOptions { stateless: true, max_pending: 2, ..Default::default() });
    (1..=3).for_each(|id| rig.call(id, get(), None));
    assert_eq!(rig.results(), [(3, Err(ClerkError::Overloaded { limit: 2 }))]);
    rig.step(Input::Abandon(vec![CallId(1)]));
    rig.call(4, get(), None);
    assert_eq!(rig.results(), []);
    assert_eq!(rig.clerk.pending.len(), 2);
}

#[test]
fn nodes_are_discovered_from_the_welcome_message() {
    let mut rig = Rig::new(ClerkOptions::default());
    let endpoint = rig.endpoint(1);
    rig.step(Input::LinkUp { endpoint, welcome: welcome(1, &[1, 2, 3, 4]) });
    assert!(rig.dialled(4));
    // A discovered node that is no longer in the list is dropped; configured addresses stay.
    rig.step(Input::LinkUp { endpoint: rig.endpoint(2), welcome: welcome(2, &[1, 2]) });
    assert_eq!(rig.out.close, [rig.endpoint(4)]);
}

#[test]
fn the_old_address_of_a_node_is_dropped_when_the_node_is_connected_at_the_new_one() {
    let mut rig = Rig::new(ClerkOptions::default());
    let endpoint = rig.endpoint(1);
    rig.step(Input::LinkUp { endpoint, welcome: welcome(1, &[1, 4]) });
    let old = rig.endpoint(4);
    let nodes = vec![(NodeId(1), address(1)), (NodeId(4), address(5))];
    rig.step(Input::Nodes(nodes.clone()));
    assert_eq!(rig.out.close, [], "the list may be wrong");
    let endpoint = rig.endpoint(5);
    rig.step(Input::LinkUp { endpoint, welcome: Welcome { nodes, ..welcome(4, &[]) } });
    assert_eq!(rig.out.close, [old]);
}

#[test]
fn one_link_to_a_node_is_enough() {
    let mut rig = Rig::new(ClerkOptions { stateless: true, ..Default::default() });
    rig.up(1);
    // The second address also leads to node 1.
    let second = rig.endpoint(2);
    rig.step(Input::LinkUp { endpoint: second, welcome: welcome(1, &[]) });
    assert_eq!(std::mem::take(&mut rig.out.close), [second]);
    rig.down(1);
    rig.step(Input::LinkUp { endpoint: second, welcome: welcome(1, &[]) });
    assert_eq!(rig.out.close, []);
    rig.call(1, get(), None);
    rig.wait(ms(60));
    assert_eq!(rig.sent1().0, 2);
}

#[test]
fn nodes_of_another_cluster_are_disconnected() {
    let mut rig = Rig::new(ClerkOptions { stateless: true, cluster: "other".into(), ..Default::default() });
    rig.up(1);
    assert_eq!(rig.out.close, [rig.endpoint(1)]);
    rig.call(1, get(), Some(ms(50)));
    rig.wait(ms(50));
    let Err(ClerkError::Timeout { cause, .. }) = rig.result() else { panic!("it timed out") };
    assert!(cause.contains("belongs to the cluster \"test\""), "{cause}");
}

#[test]
fn reconnects_have_pauses() {
    let mut rig = Rig::new(ClerkOptions::default());
    let endpoint = rig.endpoint(1);
    let mut out = Output::default();
    let mut dials = 0;
    let failed = |endpoint| Input::LinkDown { endpoint, reason: "refused".into(), is_rejection: false };
    rig.step(failed(endpoint));
    while rig.now < ms(10_000) {
        rig.now += ms(5);
        rig.clerk.step(rig.now, Input::Tick, &mut out);
        for (endpoint, _) in std::mem::take(&mut out.dial) {
            dials += 1;
            rig.clerk.step(rig.now, failed(endpoint), &mut out);
        }
    }
    assert!((15..120).contains(&dials), "{dials} dials in 10 s");
}

#[test]
fn stale_reads_go_to_any_node_or_the_one_named() {
    let mut rig = Rig::stateless();
    let stale = |node: Option<u64>| Action::Read {
        op: Op::Get { key: key("k") },
        wait_ms: 0,
        consistency: Consistency::Stale,
        node: node.map(NodeId),
    };
    (0..6).for_each(|id| rig.call(id, stale(None), None));
    let mut nodes: Vec<_> = rig.sent().into_iter().map(|(node, _)| node).collect();
    nodes.sort();
    assert_eq!(nodes, [1, 1, 2, 2, 3, 3]);
    rig.call(7, stale(Some(2)), None);
    assert_eq!(rig.sent1().0, 2);
    rig.call(8, stale(Some(7)), None);
    assert_eq!(rig.results(), [(8, Err(ClerkError::Invalid("the cluster has no node n7".into())))]);
}

#[test]
fn a_request_to_a_node_waits_for_this_node() {
    let mut rig = Rig::stateless();
    rig.down(2);
    let status = |node| Action::Admin { request: AdminRequest::Status, node: Some(NodeId(node)) };
    rig.call(1, status(2), Some(ms(200)));
    rig.call(2, status(2), None);
    rig.wait(ms(200));
    let cause = "n2 cannot be reached at host2:1: reset".into();
    assert_eq!(rig.results(), [(1, Err(ClerkError::Timeout { maybe: false, cause }))]);
    rig.up(2);
    let request = rig.sent1();
    assert_eq!(request.0, 2);
    rig.answer(&request, Ok(Answer::Admin(Box::new(AdminReply::Done))));
    assert!(rig.result().is_ok());
}

#[test]
fn an_error_of_a_running_node_is_reported_before_closed_ports() {
    for running in [1, 2, 3] {
        let mut rig = Rig::new(ClerkOptions { stateless: true, ..Default::default() });
        let action = Action::Admin { request: AdminRequest::Status, node: None };
        rig.call(1, action.clone(), Some(ms(10)));
        rig.step(Input::Call(
            Call { id: CallId(2), shard: None, action, deadline: None, fail_fast: true },
            Principal::Node,
        ));
        for node in [1, 2, 3] {
            let reason = if node == running { "certificate expired" } else { "Connection refused" };
            let endpoint = rig.endpoint(node);
            rig.step(Input::LinkDown { endpoint, reason: reason.into(), is_rejection: false });
        }
        rig.wait(ms(10));
        let results = format!("{:?}", rig.results());
        assert_eq!(results.matches("certificate expired").count(), 2, "{results}");
    }
}

#[test]
fn a_request_that_fails_fast_does_not_wait_for_a_node_that_is_down() {
    let status = |id, node: Option<u64>| {
        let action = Action::Admin { request: AdminRequest::Status, node: node.map(NodeId) };
        Input::Call(
            Call { id: CallId(id), shard: None, action, deadline: None, fail_fast: true },
            Principal::Node,
        )
    };
    let unreachable = || Err(ClerkError::Unavailable("reset".into()));
    let mut rig = Rig::new(ClerkOptions { stateless: true, ..Default::default() });
    rig.step(status(1, Some(2)));
    rig.step(status(2, None));
    rig.up(1);
    assert_eq!(rig.sent1().0, 1);
    rig.down(3);
    assert_eq!(rig.results(), [], "node 2 was not tried yet");
    rig.down(2);
    assert_eq!(rig.results(), [(1, unreachable())]);
    rig.step(status(3, Some(3)));
    assert_eq!(rig.results(), [(3, unreachable())]);
    rig.down(1);
    rig.wait(ms(60));
    assert_eq!(rig.results(), [], "node 1 may accept a new connection");
    rig.down(1);
    assert_eq!(rig.results(), [(2, unreachable())]);

    // The node at each address is unknown.
    let mut rig = Rig::new(ClerkOptions::default());
    rig.step(status(1, Some(2)));
    (1..=2).for_each(|node| rig.down(node));
    assert_eq!(rig.results(), []);
    rig.down(3);
    assert_eq!(rig.results(), [(1, unreachable())]);
}

/// A node closes the connections of users when the cluster begins to sign tokens.
#[test]
fn a_request_that_fails_fast_outlasts_a_closed_connection() {
    let mut rig = Rig::new(ClerkOptions { stateless: true, ..Default::default() });
    (1..=3).for_each(|node| rig.up(node));
    let action = Action::Admin { request: AdminRequest::Status, node: Some(NodeId(2)) };
    rig.step(Input::Call(
        Call { id: CallId(1), shard: None, action, deadline: None, fail_fast: true },
        Principal::Node,
    ));
    assert_eq!(rig.sent1().0, 2);
    rig.down(2);
    rig.wait(ms(60));
    assert_eq!(rig.results(), []);
    rig.up(2);
    let request = rig.sent1();
    rig.answer(&request, Ok(Answer::Admin(Box::new(AdminReply::Done))));
    assert!(rig.result().is_ok());
}

#[test]
fn calls_fail_if_all_nodes_reject_the_credentials() {
    let mut rig = Rig::new(ClerkOptions::default());
    rig.call(1, put(None), None);
    rig.call(2, get(), None);
    let action = Action::Admin { request: AdminRequest::Cluster, node: None };
    rig.step(Input::Call(
        Call { id: CallId(3), shard: None, action, deadline: None, fail_fast: true },
        Principal::Node,
    ));
    (1..=3).for_each(|node| rig.reject(node));
    rig.wait(ms(200));
    rig.reject(1);
    assert_eq!(rig.results(), [], "the nodes may not know a new user yet");
    rig.wait(ms(100));
    rig.reject(1);
    let denied = || Err(ClerkError::PermissionDenied("invalid token".into()));
    assert_eq!(rig.results(), [(1, denied()), (2, denied()), (3, denied())]);
}

#[test]
fn one_node_that_accepts_the_credentials_is_enough() {
    let mut rig = Rig::new(ClerkOptions { stateless: true, ..Default::default() });
    rig.call(1, get(), None);
    rig.reject(1);
    rig.down(2);
    rig.wait(ms(400));
    rig.reject(1);
    assert_eq!(rig.results(), [], "node 3 was not tried yet");
    rig.up(3);
    let request = rig.next_sent();
    rig.answer(&request, absent());
    assert!(rig.result().is_ok());
    rig.call(2, get(), None);
    assert_eq!(rig.sent1().0, 3);
    rig.down(3);
    assert_eq!(rig.results(), [], "the node that accepted them may only be restarting");
}

#[test]
fn control_requests_are_not_retried() {
    let mut rig = Rig::stateless();
    let transfer = Action::Admin { request: AdminRequest::TransferLeader { to: None }, node: None };
    rig.call(1, transfer, None);
    let request = rig.sent1();
    rig.answer(&request, not_leader(Some(2)));
    assert_eq!(rig.sent1().0, 2);
    rig.down(2);
    assert_eq!(rig.result(), Err(ClerkError::Maybe));
}

#[test]
fn unexpected_answers_are_ignored() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    let (node, mut request) = rig.sent1();
    for id in [0, 1, u64::MAX, request.id + (1 << 16)] {
        let genuine = std::mem::replace(&mut request.id, id);
        rig.answer(&(node, request.clone()), absent());
        request.id = genuine;
    }
    assert_eq!(rig.results(), []);
    rig.answer(&(node, request.clone()), absent());
    rig.answer(&(node, request), absent());
    assert_eq!(rig.results().len(), 1);
}

#[test]
fn the_number_of_requests_in_flight_per_node_is_limited() {
    let mut rig = Rig::new(ClerkOptions { stateless: true, max_in_flight: 3, ..Default::default() });
    rig.up(1);
    (0..10).for_each(|id| rig.call(id, get(), None));
    let mut answered = 0;
    while answered < 10 {
        let sent = rig.sent();
        assert!((1..=3).contains(&sent.len()), "{}", sent.len());
        answered += sent.len();
        sent.iter().for_each(|request| rig.answer(request, absent()));
    }
    assert_eq!(rig.results().len(), 10);
    (0..3).for_each(|id| rig.call(id, get(), Some(ms(50))));
    rig.wait(ms(50));
    assert_eq!((rig.sent().len(), rig.results().len()), (3, 3));
    rig.call(3, get(), None);
    assert_eq!(rig.sent().len(), 1, "timed-out calls free their slots");
}

#[test]
fn a_shard_with_many_calls_leaves_capacity_for_the_others() {
    let mut rig = Rig::new(ClerkOptions { stateless: true, max_in_flight: 2, ..Default::default() });
    rig.up(1);
    let read = |id, shard| {
        let shard = Some(ShardId(shard));
        Input::Call(
            Call { id: CallId(id), shard, action: get(), deadline: None, fail_fast: false },
            Principal::Node,
        )
    };
    for shard in [1, 2] {
        rig.step(read(0, shard));
        let request = rig.sent1();
        rig.answer(&request, absent());
    }
    (1..=3).for_each(|id| rig.step(read(id, 1)));
    rig.step(read(4, 2));
    (5..=6).for_each(|id| rig.step(read(id, 1)));
    let mut order = Vec::new();
    let mut in_flight = rig.sent();
    while !in_flight.is_empty() {
        let request = in_flight.remove(0);
        order.push(request.1.shard.0);
        rig.answer(&request, absent());
        in_flight.extend(rig.sent());
    }
    assert_eq!(order, [1, 1, 1, 2, 1, 1], "the order of the calls");
}

#[test]
fn calls_that_end_before_their_attempts_time_out_leave_a_frozen_leader_but_not_a_slow_one() {
    for (deadline, answers_late) in [(Some(ms(300)), false), (None, false), (Some(ms(300)), true)] {
        let mut rig = Rig::stateless();
        let asked = [1, 2, 3, 4, 5].map(|id| {
            rig.call(id, put(None), deadline);
            let sent = rig.next_sent();
            rig.wait(ms(300));
            rig.step(Input::Abandon(vec![CallId(id)]));
            if answers_late {
                rig.answer(&sent, version(1));
            }
            sent.0
        });
        assert_eq!(asked, [1, 1, 1, 1, if answers_late { 1 } else { 2 }], "{deadline:?}");
    }
}
