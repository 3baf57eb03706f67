//! Requests that some nodes are too old for.

use super::super::*;
use super::rig::*;
use crate::logic::access::Principal;
use crate::logic::features::{HISTORY, Level};
use crate::logic::kv::op::{Command, Op};
use crate::messages::call::Action;
use crate::messages::client::Consistency;
use crate::messages::wire::Welcome;

/// The core knows no lowest level, so any level that has added requests serves as an example.
const EARLIER: Level = HISTORY - 1;

fn rig(levels: [Level; 3]) -> Rig {
    let mut rig = Rig::new(ClerkOptions { stateless: true, ..Default::default() });
    for (node, level) in (1..).zip(levels) {
        let welcome = Welcome { level, ..welcome(node, &[1, 2, 3]) };
        rig.step(Input::LinkUp { endpoint: rig.endpoint(node), welcome });
    }
    rig
}

fn poll(consistency: Consistency) -> Action {
    Action::Read { op: Op::Changes(Box::default()), consistency, wait_ms: 0, node: None }
}

fn assert_too_old(outcome: Outcome) {
    let Err(ClerkError::Invalid(text)) = outcome else { panic!("{outcome:?}") };
    assert!(
        text.contains("needs feature level 6, and the cluster uses 5 at most: n1 has an older"),
        "{text}"
    );
}

#[test]
fn a_request_is_not_sent_to_a_node_that_does_not_know_it() {
    let mut rig = rig([EARLIER; 3]);
    rig.call(1, poll(Consistency::Linearizable), None);
    assert_too_old(rig.result());
    rig.call(2, get(), None);
    let probe = rig.sent1();
    rig.call(3, Action::Write(Command::Do(Op::delete_prefix("k"))), None);
    rig.call(4, get(), None);
    rig.answer(&probe, absent());
    assert!(matches!(rig.results()[..], [(2, Ok(_)), (3, Err(ClerkError::Invalid(_)))]));
    assert_eq!(rig.sent1().0, probe.0, "the call after it is sent");
}

#[test]
fn a_newer_node_is_asked_instead_until_it_names_the_old_one_as_the_leader() {
    let mut rig = rig([EARLIER, EARLIER, HISTORY]);
    for id in 1..=3 {
        rig.call(id, poll(Consistency::Stale), None);
        assert_eq!(rig.sent1().0, 3);
    }
    rig.call(4, poll(Consistency::Linearizable), None);
    let probe = rig.sent1();
    assert_eq!(probe.0, 3);
    rig.answer(&probe, not_leader(Some(1)));
    assert_too_old(rig.result());
    assert!(rig.sent().is_empty());
}

#[test]
fn all_calls_fail_at_a_cluster_with_another_number_of_shards() {
    let mut clerk = Clerk::new(ClerkOptions { endpoints: vec![address(1)], ..ClerkOptions::default() });
    let mut out = Output::default();
    let endpoint = EndpointId(0);
    let call = Call { id: CallId(1), shard: Some(SHARD), action: get(), deadline: None, fail_fast: false };
    let inputs = [
        Input::Tick,
        Input::LinkUp { endpoint, welcome: welcome(1, &[1]) },
        Input::LinkDown { endpoint, reason: "it has stopped".to_owned(), is_rejection: false },
        Input::Call(call, Principal::Node),
        Input::LinkUp { endpoint, welcome: Welcome { shards: 8, ..welcome(1, &[1]) } },
    ];
    inputs.into_iter().for_each(|input| clerk.step(ms(0), input, &mut out));
    assert!(out.send.is_empty(), "the answer would be taken for that of all shards");
    assert!(matches!(&out.done[..], [(_, Err(ClerkError::Invalid(text)))] if text.contains("from 1 to 8")));
    assert_eq!(clerk.sharding(), None);
}
