//! The clerk without sessions, as in the MIT labs: the server stores nothing per client.

use super::super::*;
use super::rig::*;
use crate::logic::kv::op::{Command, Compare, KvError, Op, Txn};
use crate::messages::call::Action;
use crate::messages::client::{Answer, ServerError};

/// How the outcome of the first attempt becomes unknown.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Link,
    NoResponse,
    Deposed,
}

const LOSSES: [Loss; 3] = [Loss::Link, Loss::NoResponse, Loss::Deposed];

/// Makes the call, loses its first attempt, and answers the second, if there is one.
fn after(loss: Loss, action: Action, answer: Result<Answer, ServerError>) -> Outcome {
    let mut rig = Rig::stateless();
    rig.call(1, action, None);
    let first = rig.sent1();
    match loss {
        Loss::Link => rig.down(1),
        Loss::NoResponse => rig.wait(ms(1000)),
        Loss::Deposed => rig.answer(&first, Err(ServerError::Unknown)),
    }
    if rig.out.done.is_empty() {
        let second = rig.next_sent();
        rig.answer(&second, answer);
    }
    rig.result()
}

fn first_attempt(action: Action, answer: Result<Answer, ServerError>) -> Outcome {
    let mut rig = Rig::stateless();
    rig.call(1, action, None);
    let request = rig.sent1();
    assert_eq!(stamp(&request.1), None);
    rig.answer(&request, answer);
    rig.result()
}

#[test]
fn the_answer_to_the_first_attempt_is_final() {
    for outcome in [txn(true), txn(false)] {
        assert_eq!(first_attempt(put(Some(3)), outcome.clone()).ok(), outcome.ok());
    }
    assert_eq!(first_attempt(put(None), refused(KvError::LeaseExpired)), Err(ClerkError::LeaseExpired));
}

#[test]
fn a_conditional_put_after_a_lost_attempt() {
    for loss in LOSSES {
        // The first attempt may have been executed and changed the version.
        assert_eq!(after(loss, put(Some(3)), txn(false)), Err(ClerkError::Maybe), "{loss:?}");
        assert!(after(loss, put(Some(3)), txn(true)).is_ok(), "{loss:?}");
    }
}

#[test]
fn rejected_attempts_leave_the_result_certain() {
    let mut rig = Rig::stateless();
    rig.call(1, put(Some(3)), None);
    let request = rig.sent1();
    rig.answer(&request, not_leader(Some(2)));
    let request = rig.sent1();
    rig.answer(&request, Err(ServerError::Busy { limit: "x".into() }));
    let request = rig.next_sent();
    rig.answer(&request, txn(false));
    assert_eq!(rig.result().ok(), txn(false).ok());
}

#[test]
fn an_unknown_outcome_stays_unknown() {
    let mut rig = Rig::stateless();
    rig.call(1, put(Some(3)), None);
    let request = rig.sent1();
    rig.answer(&request, Err(ServerError::Unknown));
    let request = rig.next_sent();
    rig.answer(&request, not_leader(Some(3)));
    let request = rig.next_sent();
    rig.answer(&request, txn(false));
    assert_eq!(rig.result(), Err(ClerkError::Maybe));
}

#[test]
fn only_changes_that_invalidate_their_condition_are_retried() {
    for loss in LOSSES {
        // A retry could overwrite a change that another client has made in between.
        assert_eq!(after(loss, put(None), version(2)), Err(ClerkError::Maybe));
        assert_eq!(after(loss, delete(None), done()), Err(ClerkError::Maybe));
        assert_eq!(after(loss, append(None), version(9)), Err(ClerkError::Maybe));
        assert!(after(loss, append(Some(1)), txn(true)).is_ok());
        assert!(after(loss, delete(Some(2)), txn(true)).is_ok());
        assert!(after(loss, get(), absent()).is_ok());
        assert!(after(loss, Action::Write(Command::Do(Op::Get { key: key("k") })), absent()).is_ok());
    }
}

#[test]
fn a_transaction_is_retried_if_it_invalidates_a_condition() {
    let action = |compare: &[Compare], then: &[Op], or_else: &[Op]| {
        let (compare, then, or_else) = (compare.to_vec(), then.to_vec(), or_else.to_vec());
        Action::Write(Command::Txn(Txn { compare, then, or_else }))
    };
    let is_retried = |action: Action| after(Loss::Link, action, txn(true)).is_ok();
    let (put, delete) = (Op::put("k", "v"), Op::Delete { key: key("k") });
    let (get, other) = (Op::Get { key: key("k") }, Op::put("other", "v"));
    let (at, absent) = (Compare::version("k", 1), Compare::version("k", 0));
    assert!(is_retried(action(
        std::slice::from_ref(&at),
        &[other.clone(), put.clone()],
        std::slice::from_ref(&get)
    )));
    assert!(is_retried(action(&[], std::slice::from_ref(&get), &[])), "it is read-only");
    // The condition still holds, or can hold again, after the transaction was executed.
    for (compare, then) in [
        (vec![], vec![put.clone()]),
        (vec![at.clone()], vec![other.clone()]),
        (vec![absent.clone()], vec![delete.clone()]),
        (vec![absent], vec![put.clone(), delete]),
        (vec![Compare::version("k", 0).every()], vec![put.clone()]),
    ] {
        assert!(!is_retried(action(&compare, &then, &[])), "{compare:?} {then:?}");
    }
    assert!(!is_retried(action(&[at], &[put], &[other])), "a retry would execute the other branch");
}

#[test]
fn clients_cannot_propose_advance() {
    let mut rig = Rig::stateless();
    rig.call(1, Action::Write(Command::Advance), None);
    assert!(matches!(rig.result(), Err(ClerkError::Invalid(_))));
}
