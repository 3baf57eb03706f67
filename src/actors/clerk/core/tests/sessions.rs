//! Sessions: sequence numbers, retries, the window, expiry.

use super::super::*;
use super::rig::*;
use crate::logic::kv::op::{Command, KvError, LeaseId};
use crate::messages::call::Action;
use crate::messages::client::{RequestBody, ServerError};
use crate::messages::wire::Welcome;

fn numbers(sent: &[Sent]) -> Vec<(u64, u64)> {
    sent.iter().filter_map(|(_, request)| stamp(request)).map(|s| (s.seq, s.acked_below)).collect()
}

fn expired<T>() -> Result<T, ServerError> {
    refused(KvError::SessionExpired)
}

#[test]
fn a_session_is_opened_when_the_first_change_needs_it() {
    let mut rig = Rig::new(ClerkOptions::default());
    rig.up(1);
    rig.call(1, get(), None);
    let read = rig.sent1();
    assert!(matches!(read.1.body, RequestBody::Read { .. }));
    rig.answer(&read, absent());
    rig.call(2, append(None), None);
    rig.call(3, append(None), None);
    let open = rig.sent1();
    rig.answer(&open, opened(7, 8));
    let sent = rig.sent();
    assert_eq!(numbers(&sent), [(1, 1), (2, 1)]);
    assert_eq!(stamp(&sent[0].1).map(|s| s.session), Some(LeaseId { shard: SHARD, revision: 7 }));
    rig.answer(&sent[0], version(1));
    rig.call(4, append(None), None);
    assert_eq!(numbers(&rig.sent()), [(3, 2)]);
}

#[test]
fn retries_carry_the_same_number() {
    let mut rig = Rig::session(8);
    rig.call(1, append(Some(3)), None);
    let request = rig.sent1();
    assert_eq!(numbers(std::slice::from_ref(&request)), [(2, 2)]);
    rig.answer(&request, Err(ServerError::Unknown));
    let request = rig.next_sent();
    assert_eq!(numbers(std::slice::from_ref(&request)), [(2, 2)]);
    rig.down(request.0);
    let request = rig.next_sent();
    assert_eq!(numbers(std::slice::from_ref(&request)), [(2, 2)]);
    rig.answer(&request, not_leader(None));
    let request = rig.next_sent();
    assert_eq!(numbers(std::slice::from_ref(&request)), [(2, 2)]);
    // The store answers for the attempt that took effect, so the failed condition is certain, and not a `Maybe`.
    rig.answer(&request, txn(false));
    assert_eq!(rig.result().ok(), txn(false).ok());
}

fn limit() -> KvError {
    KvError::Limit { limit: "max_store_bytes".to_owned(), what: "store size".to_owned(), max: 1, asked: 2 }
}

#[test]
fn a_limit_error_does_not_settle_an_earlier_attempt() {
    let mut rig = Rig::session(8);
    rig.call(1, append(None), None);
    let request = rig.sent1();
    rig.answer(&request, refused(limit()));
    assert!(matches!(rig.result(), Err(ClerkError::Limit { .. })), "the only attempt was rejected");
    rig.call(2, append(None), None);
    let request = rig.sent1();
    rig.answer(&request, Err(ServerError::Unknown));
    let request = rig.next_sent();
    rig.answer(&request, refused(limit()));
    assert_eq!(rig.result(), Err(ClerkError::Maybe), "the first attempt may have been executed");
}

#[test]
fn a_limit_error_is_certain_if_the_slow_attempt_before_it_was_declined() {
    for late in [refused(limit()), Err(ServerError::busy("raft.max_log_bytes"))] {
        let mut rig = Rig::session(8);
        rig.call(1, append(None), None);
        let first = rig.sent1();
        rig.wait(ms(1060));
        let second = rig.sent1();
        rig.answer(&first, late);
        assert_eq!(rig.results(), [], "the second attempt may still succeed");
        rig.answer(&second, refused(limit()));
        assert!(matches!(rig.result(), Err(ClerkError::Limit { .. })));
    }
}

/// The permission of the user may have been removed after the first attempt.
#[test]
fn a_missing_permission_says_nothing_about_earlier_attempts() {
    let denied = || Err(ServerError::PermissionDenied("the user may not write \"k\"".into()));
    let mut rig = Rig::session(8);
    rig.call(1, append(None), None);
    let request = rig.sent1();
    rig.answer(&request, denied());
    assert!(matches!(rig.result(), Err(ClerkError::PermissionDenied(_))), "the only attempt was rejected");
    rig.call(2, append(None), None);
    let request = rig.sent1();
    rig.answer(&request, Err(ServerError::Unknown));
    let request = rig.next_sent();
    rig.answer(&request, denied());
    assert_eq!(rig.result(), Err(ClerkError::Maybe), "the first attempt may have been executed");
}

#[test]
fn a_session_goes_on_with_a_new_token_unless_that_is_of_another_user() {
    let mut rig = Rig::session(8);
    rig.call(1, append(None), None);
    let first = rig.sent1();
    rig.answer(&first, Err(ServerError::Unknown));
    rig.clerk.note_new_token();
    let second = rig.next_sent();
    assert_eq!(stamp(&second.1), stamp(&first.1));
    rig.answer(&second, version(2));
    assert!(rig.result().is_ok());

    let denied = || Err(ServerError::PermissionDenied("denied".into()));
    rig.call(2, append(None), None);
    let foreign = rig.sent1();
    rig.answer(&foreign, denied());
    let open = rig.sent1();
    assert!(opens(&open.1));
    rig.answer(&open, opened(20, 8));
    let own = rig.sent1();
    rig.answer(&own, denied());
    assert!(matches!(rig.result(), Err(ClerkError::PermissionDenied(_))));
}

#[test]
fn calls_wait_for_a_new_token_until_their_deadline_or_a_limit() {
    let mut rig = Rig::session(8);
    rig.clerk.expects_new_token = true;
    (1..=3).for_each(|node| rig.down(node));
    rig.call(1, get(), Some(ms(2000)));
    rig.call(2, get(), None);
    let mut denied = Vec::new();
    for second in 0..12 {
        (1..=3).for_each(|node| rig.reject(node));
        for (call, outcome) in rig.results() {
            assert!(matches!(outcome, Err(ClerkError::PermissionDenied(_))), "{outcome:?}");
            denied.push((call, second));
        }
        rig.wait(ms(1000));
    }
    assert_eq!(denied, [(1, 2), (2, 10)]);
}

#[test]
fn an_answer_to_any_attempt_counts() {
    let mut rig = Rig::session(8);
    rig.call(1, append(None), None);
    let first = rig.sent1();
    rig.wait(ms(1060));
    let second = rig.sent1();
    assert_ne!(first.1.id, second.1.id);
    rig.answer(&first, version(2));
    assert!(rig.result().is_ok());
    rig.answer(&second, version(2));
    assert_eq!(rig.results(), []);
}

#[test]
fn calls_beyond_the_window_wait() {
    let mut rig = Rig::session(2);
    (1..=4).for_each(|id| rig.call(id, append(None), None));
    let sent = rig.sent();
    assert_eq!(numbers(&sent), [(2, 2), (3, 2)]);
    // The store keeps replies from the lowest incomplete number on.
    rig.answer(&sent[1], version(3));
    assert_eq!(rig.sent(), []);
    rig.answer(&sent[0], version(2));
    assert_eq!(numbers(&rig.sent()), [(4, 4), (5, 4)]);
    // Reads do not count.
    rig.call(5, get(), None);
    assert_eq!(rig.sent().len(), 1);
}

#[test]
fn a_timed_out_call_is_acknowledged() {
    let mut rig = Rig::session(8);
    rig.call(1, append(None), Some(ms(100)));
    assert_eq!(rig.sent().len(), 1);
    rig.wait(ms(100));
    assert!(matches!(rig.result(), Err(ClerkError::Timeout { maybe: true, .. })));
    rig.call(2, append(None), None);
    assert_eq!(numbers(&rig.sent()), [(3, 3)]);
}

#[test]
fn an_idle_session_is_kept_alive() {
    let mut rig = Rig::session(8);
    rig.wait(ms(995));
    assert_eq!(rig.sent(), []);
    rig.wait(ms(5));
    let keep = rig.sent1();
    assert!(renews(&keep.1));
    rig.answer(&keep, done());
    rig.wait(ms(600));
    rig.call(1, append(None), None);
    let request = rig.sent1();
    rig.answer(&request, version(2));
    rig.wait(ms(995));
    assert_eq!(rig.sent(), [], "a command also renews the session");
    rig.wait(ms(10));
    assert!(renews(&rig.sent1().1));
    assert!(rig.results().iter().all(|(id, _)| *id == 1));
}

#[test]
fn a_session_that_callers_no_longer_use_expires_and_the_next_write_opens_another() {
    // Returns the number of renewals in ten TTLs.
    let idle = |rig: &mut Rig| {
        let mut renewals = 0;
        for _ in 0..300 {
            rig.wait(ms(100));
            for request in rig.sent().iter().filter(|(_, request)| renews(request)) {
                rig.answer(request, done());
                renewals += 1;
            }
        }
        renewals
    };
    assert_eq!(idle(&mut Rig::session(8)), 30, "keys may be attached to this one");
    let mut rig = Rig::session(8);
    rig.clerk.lets_sessions_expire = true;
    assert_eq!((idle(&mut rig), rig.clerk.sessions()), (5, vec![]));
    rig.call(1, append(None), None);
    let open = rig.sent1();
    assert!(opens(&open.1));
    rig.answer(&open, opened(20, 8));
    let write = rig.sent1();
    assert_eq!(stamp(&write.1).map(|stamp| (stamp.session.revision, stamp.seq)), Some((20, 1)));
    rig.wait(ms(30_000));
    assert_eq!(rig.clerk.sessions().len(), 1, "a write without an answer needs its session");
}

/// The store has not seen the command, so it does not renew the session.
#[test]
fn commands_rejected_by_a_limit_do_not_renew_the_session() {
    let mut rig = Rig::session(8);
    rig.wait(ms(600));
    rig.call(1, append(None), None);
    let request = rig.sent1();
    let full = KvError::Limit { limit: "max_store_bytes".into(), what: "bytes".into(), max: 1, asked: 2 };
    rig.answer(&request, refused(full));
    rig.wait(ms(400));
    assert!(renews(&rig.sent1().1));
}

#[test]
fn unexecuted_commands_are_retried_in_a_new_session() {
    let mut rig = Rig::session(8);
    rig.call(1, append(None), None);
    rig.call(2, append(None), None);
    let sent = rig.sent();
    rig.answer(&sent[0], expired());
    let open = rig.sent1();
    assert!(opens(&open.1));
    rig.answer(&sent[1], expired());
    rig.answer(&open, opened(99, 8));
    let again = rig.sent();
    assert_eq!(numbers(&again), [(1, 1), (2, 1)]);
    assert!(again.iter().all(|(_, r)| stamp(r).is_some_and(|s| s.session.revision == 99)));
    again.iter().for_each(|request| rig.answer(request, version(2)));
    assert!(rig.results().into_iter().all(|(_, outcome)| outcome.is_ok()));
}

#[test]
fn commands_of_unknown_outcome_in_a_lost_session_end_in_maybe() {
    let mut rig = Rig::session(8);
    rig.call(1, append(None), None);
    let first = rig.sent1();
    rig.answer(&first, Err(ServerError::Unknown));
    let second = rig.next_sent();
    rig.answer(&second, expired());
    assert_eq!(rig.result(), Err(ClerkError::Maybe));
    assert_eq!(rig.sent(), [], "no command needs a session");
}

#[test]
fn waiting_calls_are_checked_when_the_session_is_lost() {
    let mut rig = Rig::session(8);
    (1..=3).for_each(|id| rig.call(id, append(None), None));
    let sent = rig.sent();
    // The outcome of the first command is unknown, the second was definitely not executed; both wait for a retry.
    rig.answer(&sent[0], Err(ServerError::Unknown));
    rig.answer(&sent[1], not_leader(None));
    rig.answer(&sent[2], expired());
    assert_eq!(rig.results(), [(1, Err(ClerkError::Maybe))]);
    let open = rig.next_sent();
    rig.answer(&open, opened(99, 8));
    assert_eq!(numbers(&rig.sent()), [(1, 1), (2, 1)]);
}

#[test]
fn the_open_request_is_retried_like_any_other() {
    let mut rig = Rig::new(ClerkOptions::default());
    rig.all_up();
    rig.call(1, put(None), None);
    let open = rig.sent1();
    rig.down(open.0);
    let open = rig.next_sent();
    rig.answer(&open, not_leader(Some(3)));
    let open = rig.next_sent();
    assert_eq!(open.0, 3);
    rig.answer(&open, opened(5, 4));
    assert_eq!(numbers(&rig.sent()), [(1, 1)]);
}

#[test]
fn when_no_session_can_be_opened_the_waiting_calls_fail() {
    let mut rig = Rig::new(ClerkOptions::default());
    rig.up(1);
    rig.call(1, put(None), None);
    let open = rig.sent1();
    let limit = |limit: &str| KvError::Limit { limit: limit.into(), what: "leases".into(), max: 1, asked: 2 };
    rig.answer(&open, refused(limit("max_leases")));
    assert_eq!(rig.result(), Err(limit("max_leases").into()));
    rig.call(2, put(None), None);
    assert!(opens(&rig.sent1().1));
}

#[test]
fn an_abandoned_call_frees_its_place_in_the_window() {
    let mut rig = Rig::session(1);
    rig.call(1, append(None), None);
    rig.call(2, append(None), None);
    assert_eq!(numbers(&rig.sent()), [(2, 2)]);
    rig.step(Input::Abandon(vec![CallId(1)]));
    assert_eq!(numbers(&rig.sent()), [(3, 3)]);
}

#[test]
fn a_session_can_be_closed() {
    let mut rig = Rig::session(8);
    let session = rig.clerk.sessions()[0];
    rig.call(1, Action::Write(Command::Revoke { lease: session }), None);
    let close = rig.sent1();
    assert_eq!(numbers(std::slice::from_ref(&close)), [(2, 2)]);
    rig.answer(&close, done());
    assert!(rig.result().is_ok() && rig.clerk.sessions().is_empty());
    rig.wait(ms(5000));
    assert_eq!(rig.sent(), [], "a closed session is not renewed");
    rig.call(3, append(None), None);
    assert_eq!(stamp(&rig.sent1().1), None, "a new session is opened");
}

/// The store refuses commands when the stored replies of a session are too large, even if there are few.
#[test]
fn a_command_without_space_for_its_reply_gets_a_later_number() {
    let mut rig = Rig::session(8);
    (1..=3).for_each(|id| rig.call(id, append(None), None));
    let sent = rig.sent();
    assert_eq!(numbers(&sent), [(2, 2), (3, 2), (4, 2)]);
    let what = "number of unacknowledged commands of the session".to_owned();
    rig.answer(
        &sent[0],
        refused(KvError::Limit { limit: "session_window".to_owned(), what, max: 8, asked: 9 }),
    );
    rig.answer(&sent[1], version(2));
    rig.answer(&sent[2], version(3));
    // The replies to 3 and 4 could not be dropped while 2 is incomplete.
    let again = rig.next_sent();
    assert_eq!(numbers(std::slice::from_ref(&again)), [(5, 5)]);
    rig.answer(&again, version(4));
    let results = rig.results();
    assert!(results.len() == 3 && results.iter().all(|(_, outcome)| outcome.is_ok()), "{results:?}");
}

/// A cluster that was deleted and created again gives the same IDs to the sessions of other clients, and would answer
/// with the replies to their commands.
#[test]
fn sessions_end_with_their_cluster() {
    let mut rig = Rig::session(8);
    rig.call(1, append(None), None);
    assert_eq!(rig.sent().len(), 1);
    (1..=3).for_each(|node| rig.down(node));
    assert_eq!(rig.sent1().0, 2, "the retry is lost with the second connection");
    rig.call(2, append(None), None);
    let welcome = |node, store| Welcome { store, ..welcome(node, &[1, 2, 3]) };
    rig.step(Input::LinkUp { endpoint: rig.endpoint(2), welcome: welcome(2, 102) });
    assert_eq!(rig.result(), Err(ClerkError::Maybe));
    let open = rig.next_sent();
    assert!(opens(&open.1), "{open:?}");
    rig.answer(&open, opened(10, 8));
    let request = rig.sent1();
    assert_eq!(numbers(std::slice::from_ref(&request)), [(1, 1)]);
    // The other nodes also have new data directories, but the session belongs to the new cluster.
    rig.step(Input::LinkUp { endpoint: rig.endpoint(1), welcome: welcome(1, 101) });
    assert_eq!(rig.clerk.sessions().len(), 1);
}

#[test]
fn a_node_that_lost_its_data_does_not_end_the_sessions() {
    let mut rig = Rig::session(8);
    rig.down(2);
    rig.step(Input::LinkUp {
        endpoint: rig.endpoint(2),
        welcome: Welcome { store: 102, ..welcome(2, &[1, 2, 3]) },
    });
    assert_eq!(rig.clerk.sessions().len(), 1);
}

#[test]
fn deletes_and_revocations_need_no_session_if_the_shard_has_too_many() {
    let mut rig = Rig::new(ClerkOptions::default());
    rig.up(1);
    rig.call(1, put(None), None);
    rig.call(2, delete(Some(1)), None);
    rig.call(3, Action::Write(Command::Revoke { lease: LeaseId { shard: SHARD, revision: 4 } }), None);
    let open = rig.sent1();
    let limit = KvError::Limit { limit: "max_leases".into(), what: "leases".into(), max: 1, asked: 2 };
    rig.answer(&open, refused(limit.clone()));
    assert_eq!(rig.results(), [(1, Err(limit.into()))]);
    let sent = rig.sent();
    assert_eq!(sent.len(), 2);
    assert!(sent.iter().all(|(_, request)| stamp(request).is_none() && !opens(request)));
}

#[test]
fn joint_renewals_wait_neither_for_the_window_nor_for_requests_in_flight() {
    let mut rig = Rig::session(1);
    let options = ClerkOptions::default();
    for id in 0..options.max_pending as u64 {
        rig.call(id, if id < 2 { put(None) } else { get() }, None);
    }
    assert_eq!(rig.sent().len(), options.max_in_flight);
    let leases = vec![LeaseId { shard: SHARD, revision: 4 }];
    rig.call(u64::MAX, Action::Write(Command::RenewMany { leases }), None);
    assert_eq!(stamp(&rig.sent1().1), None);
}

#[test]
fn a_change_with_a_receipt_is_never_acknowledged_and_others_finish_in_its_session() {
    let mut rig = Rig::session(8);
    let action = append(None);
    let call = Call { id: CallId(1), shard: Some(SHARD), action, deadline: Some(ms(50)), fail_fast: false };
    rig.clerk.call_with_receipt(rig.now, call, &mut rig.out);
    rig.call(2, append(None), None);
    rig.call(3, append(None), None);
    let sent = rig.sent();
    rig.wait(ms(50));
    assert!(rig.result().is_err_and(|error| error.is_maybe()));
    assert_eq!(rig.out.receipts, [(CallId(1), (LeaseId { shard: SHARD, revision: 10 }, 2))]);
    assert_eq!(rig.clerk.sessions(), [], "closing the client must not revoke the session");

    rig.answer(&sent[1], Err(ServerError::Unknown));
    let retry = rig.next_sent();
    assert_eq!(stamp(&retry.1), stamp(&sent[1].1));
    rig.answer(&retry, version(2));
    assert!(rig.result().is_ok());

    rig.answer(&sent[2], expired());
    let open = rig.sent1();
    rig.answer(&open, opened(11, 8));
    assert_eq!(numbers(&rig.sent()), [(1, 1)]);
}
