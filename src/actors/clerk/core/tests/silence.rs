//! A leader that stays connected, but does not answer.

use super::super::*;
use super::rig::*;
use crate::messages::client::Response;

fn with_inquiries(mut rig: Rig) -> Rig {
    rig.gets_inquiries = true;
    rig
}

/// Waits for an inquiry at another node than the silent one.
fn next_inquiry(rig: &mut Rig) -> Sent {
    for _ in 0..400 {
        let sent = rig.sent();
        assert!(sent.iter().all(|(_, request)| inquires(request)), "{sent:?}");
        if let Some(inquiry) = sent.into_iter().find(|(node, _)| *node != 1) {
            return inquiry;
        }
        rig.wait(ms(5));
    }
    panic!("no other node is asked");
}

#[test]
fn a_write_moves_as_soon_as_another_node_leads_and_keeps_its_stamp() {
    let mut rig = with_inquiries(Rig::session(8));
    rig.call(1, put(None), None);
    let first = rig.sent1();
    let inquiry = next_inquiry(&mut rig);
    rig.answer(&inquiry, not_leader(Some(1)));
    assert_eq!(rig.sent(), [], "the leader may only be slow");

    let inquiry = next_inquiry(&mut rig);
    let successor = 5 - inquiry.0;
    rig.answer(&inquiry, not_leader(Some(successor)));
    let inquiry = rig.sent1();
    rig.answer(&inquiry, done());
    let second = rig.sent1();
    assert_eq!((second.0, stamp(&second.1)), (successor, stamp(&first.1)));
    rig.answer(&second, version(2));
    assert!(rig.result().is_ok());
    rig.wait(ms(500));
    assert_eq!(rig.sent(), []);
}

#[test]
fn a_write_without_a_session_waits_for_its_answer_while_reads_move() {
    let mut rig = with_inquiries(Rig::stateless());
    rig.call(1, put(None), None);
    let write = rig.sent1();
    rig.call(2, get(), None);
    let read = rig.sent1();
    let inquiry = next_inquiry(&mut rig);
    rig.answer(&inquiry, done());
    let moved = rig.sent1();
    assert_eq!((moved.0, moved.1.body), (inquiry.0, read.1.body));
    rig.answer(&write, version(1));
    assert!(rig.result().is_ok());
}

#[test]
fn nodes_that_name_each_other_cause_no_storm() {
    let mut rig = with_inquiries(Rig::stateless());
    rig.call(1, get(), None);
    rig.sent1();
    let first = next_inquiry(&mut rig);
    rig.answer(&first, not_leader(Some(5 - first.0)));
    let second = rig.sent1();
    rig.answer(&second, not_leader(Some(first.0)));
    assert_eq!(rig.sent(), []);
}

#[test]
fn the_silence_adds_up_over_callers_that_give_up() {
    let mut rig = with_inquiries(Rig::stateless());
    for call in 0..5 {
        rig.call(call, get(), Some(ms(50)));
        rig.wait(ms(50));
    }
    assert!(rig.sent().iter().any(|(node, _)| *node != 1));
}

#[test]
fn a_write_without_a_session_waits_for_a_slow_node_that_still_leads() {
    let mut rig = with_inquiries(Rig::stateless());
    rig.call(1, put(None), None);
    let write = rig.sent1();
    // That is four times the timeout of an attempt.
    for _ in 0..100 {
        let inquiry = next_inquiry(&mut rig);
        rig.answer(&inquiry, not_leader(Some(1)));
    }
    rig.answer(&write, version(1));
    assert!(rig.result().is_ok());
}

/// Lets a second pass, in which nodes 2 and 3 say that node 1 leads. Returns the relayed connections that were dialled.
fn dials_in_silence(rig: &mut Rig, answers_tests: bool) -> Vec<EndpointId> {
    rig.clerk.take_relayed_dials();
    rig.gets_inquiries = true;
    for _ in 0..100 {
        rig.wait(ms(10));
        for inquiry in rig.sent() {
            assert!(inquires(&inquiry.1), "{inquiry:?}");
            if inquiry.0 != 1 {
                rig.answer(&inquiry, not_leader(Some(1)));
            } else if answers_tests {
                rig.answer(&inquiry, done());
            }
        }
    }
    let dials = rig.clerk.take_relayed_dials();
    assert!(dials.iter().all(|dial| dial.to == address(1) && dial.via != dial.to), "{dials:?}");
    dials.iter().map(|dial| dial.endpoint).collect()
}

#[test]
fn a_relay_takes_over_from_a_stalled_connection_which_may_still_answer_a_write() {
    let mut rig = Rig::stateless();
    let direct = rig.endpoint(1);
    rig.call(1, put(None), None);
    let write = rig.sent1();
    rig.call(2, get(), None);
    let read = rig.sent1();
    let [relayed] = dials_in_silence(&mut rig, false)[..] else { panic!("one relay is tried at a time") };
    rig.step(Input::LinkUp { endpoint: relayed, welcome: welcome(1, &[1, 2, 3]) });
    let moved = Vec::from_iter(rig.out.send.drain(..).map(|(to, request)| (to, request.body)));
    assert_eq!(moved, [(relayed, read.1.body)]);
    assert_ne!(rig.endpoint(1), direct, "the address is dialled again");
    assert_eq!(rig.out.close, []);
    rig.step(Input::Response { from: direct, response: Response { id: write.1.id, result: version(1) } });
    assert!(rig.result().is_ok());

    rig.up(1);
    assert_eq!(rig.out.close, [direct]);
    rig.call(3, get(), None);
    assert_eq!(rig.sent1().0, 1);
}

#[test]
fn a_slow_leader_keeps_its_connection() {
    let mut rig = Rig::stateless();
    rig.call(1, put(None), None);
    rig.sent1();
    assert_eq!(dials_in_silence(&mut rig, true), []);
}

#[test]
fn a_late_answer_keeps_a_connection_from_being_replaced() {
    let mut rig = Rig::stateless();
    rig.call(1, get(), None);
    let read = rig.sent1();
    let relayed = dials_in_silence(&mut rig, false);
    rig.answer(&read, absent());
    rig.step(Input::LinkUp { endpoint: relayed[0], welcome: welcome(1, &[1, 2, 3]) });
    assert_eq!(rig.out.close, relayed);
}
