//! Part B: replication.

use bytes::Bytes;
use quorate_logic::ids::Term;

use super::server::Value;
use super::tasks::Lab;
use super::tester::{ELECTION_TIMEOUT, number};

pub async fn basic_agree(lab: Lab) {
    for index in 1..=3 {
        assert_eq!(lab.committed(index).0, 0, "a command was applied before any was proposed");
        assert_eq!(lab.agree_without_retry(&number(100 * index as u64), 3).await, index);
    }
}

/// Stricter than the course, which allows 200 000 bytes (four copies): each command is sent once to each follower.
pub async fn rpc_bytes(lab: Lab) {
    lab.agree_without_retry(&number(99), 3).await;
    let before = lab.with(|world| world.network.bytes);
    for index in 2..=11 {
        let text: Vec<u8> = lab.with(|world| (0..5000).map(|_| world.rng.alphanumeric() as u8).collect());
        assert_eq!(lab.agree_without_retry(&Bytes::from(text), 3).await, index);
    }
    let spent = lab.with(|world| world.network.bytes) - before;
    assert!(
        (100_000..=120_000).contains(&spent),
        "{spent} bytes for 10 commands of 5000 bytes to 2 followers"
    );
}

pub async fn follower_failure(lab: Lab) {
    lab.agree_without_retry(&number(101), 3).await;
    let first = lab.check_one_leader().await;
    lab.disconnect((first + 1) % 3);
    lab.agree_without_retry(&number(102), 2).await;
    lab.sleep(ELECTION_TIMEOUT).await;
    lab.agree_without_retry(&number(103), 2).await;
    let second = lab.check_one_leader().await;
    lab.ring(second, 1..=2).into_iter().for_each(|at| lab.disconnect(at));
    let (index, _) = lab.start(second, &number(104)).expect("the leader accepts a proposal");
    assert_eq!(index, 4);
    lab.sleep(2 * ELECTION_TIMEOUT).await;
    lab.check_no_agreement(4);
}

pub async fn leader_failure(lab: Lab) {
    lab.agree_without_retry(&number(101), 3).await;
    let first = lab.check_one_leader().await;
    lab.disconnect(first);
    lab.agree_without_retry(&number(102), 2).await;
    lab.sleep(ELECTION_TIMEOUT).await;
    lab.agree_without_retry(&number(103), 2).await;
    let second = lab.check_one_leader().await;
    lab.disconnect(second);
    for at in 0..3 {
        lab.start(at, &number(104));
    }
    lab.sleep(2 * ELECTION_TIMEOUT).await;
    lab.check_no_agreement(4);
}

pub async fn fail_agree(lab: Lab) {
    lab.agree_without_retry(&number(101), 3).await;
    let leader = lab.check_one_leader().await;
    let follower = (leader + 1) % 3;
    lab.disconnect(follower);
    lab.agree_without_retry(&number(102), 2).await;
    lab.agree_without_retry(&number(103), 2).await;
    lab.sleep(ELECTION_TIMEOUT).await;
    lab.agree_without_retry(&number(104), 2).await;
    lab.agree_without_retry(&number(105), 2).await;
    lab.connect(follower);
    lab.agree(&number(106), 3).await;
    lab.sleep(ELECTION_TIMEOUT).await;
    lab.agree(&number(107), 3).await;
}

pub async fn fail_no_agree(lab: Lab) {
    lab.agree_without_retry(&number(10), 5).await;
    let first = lab.check_one_leader().await;
    let away = lab.ring(first, 1..=3);
    away.iter().for_each(|at| lab.disconnect(*at));
    let (index, _) = lab.start(first, &number(20)).expect("the leader accepts a proposal");
    assert_eq!(index, 2);
    lab.sleep(2 * ELECTION_TIMEOUT).await;
    lab.check_no_agreement(2);
    away.iter().for_each(|at| lab.connect(*at));
    let second = lab.check_one_leader().await;
    let (index, _) = lab.start(second, &number(30)).expect("the leader accepts a proposal");
    assert!((2..=3).contains(&index), "index {index}");
    lab.agree(&number(1000), 5).await;
}

pub async fn concurrent_starts(lab: Lab) {
    for attempt in 0..5 {
        if attempt > 0 {
            lab.sleep(3 * ELECTION_TIMEOUT).await;
        }
        let leader = lab.check_one_leader().await;
        let Some((_, term)) = lab.start(leader, &number(1)) else { continue };
        let proposals: Vec<_> =
            (0..5).map(|i| lab.spawn(propose_soon(lab.clone(), leader, 100 + i))).collect();
        let mut accepted = Vec::new();
        for proposal in proposals {
            accepted.extend(proposal.join().await.filter(|(_, of)| *of == term).map(|(index, _)| index));
        }
        if !is_in_term(&lab, term) {
            continue;
        }
        let mut applied = Vec::new();
        for index in accepted {
            applied.push(lab.wait(index, 3, Some(term)).await);
        }
        if applied.iter().all(Option::is_some) {
            for value in 100..105 {
                assert!(applied.contains(&Some(number(value))), "command {value} was not applied");
            }
            return;
        }
    }
    panic!("the term changed in each of five attempts");
}

async fn propose_soon(lab: Lab, at: usize, value: u64) -> Option<(usize, Term)> {
    let micros = lab.random(100);
    lab.sleep_for(std::time::Duration::from_micros(micros)).await;
    lab.start(at, &number(value))
}

fn is_in_term(lab: &Lab, term: Term) -> bool {
    (0..lab.servers()).all(|at| lab.state(at).is_some_and(|(now, _)| now == term))
}

pub async fn rejoin(lab: Lab) {
    lab.agree(&number(101), 3).await;
    let first = lab.check_one_leader().await;
    lab.disconnect(first);
    for value in 102..=104 {
        lab.start(first, &number(value));
    }
    lab.agree(&number(103), 2).await;
    let second = lab.check_one_leader().await;
    lab.disconnect(second);
    lab.connect(first);
    lab.agree(&number(104), 2).await;
    lab.connect(second);
    lab.agree(&number(105), 3).await;
}

fn propose_many(lab: &Lab, at: usize) {
    for _ in 0..50 {
        lab.start(at, &lab.any_value());
    }
}

async fn agree_on_many(lab: &Lab) {
    for _ in 0..50 {
        lab.agree(&lab.any_value(), 3).await;
    }
}

pub async fn backup(lab: Lab) {
    lab.agree(&lab.any_value(), 5).await;
    let first = lab.check_one_leader().await;
    let (minority, majority) = (lab.ring(first, 0..2), lab.ring(first, 2..5));
    majority.iter().for_each(|at| lab.disconnect(*at));
    propose_many(&lab, first);
    lab.sleep(ELECTION_TIMEOUT / 2).await;
    minority.iter().for_each(|at| lab.disconnect(*at));
    majority.iter().for_each(|at| lab.connect(*at));
    agree_on_many(&lab).await;
    let second = lab.check_one_leader().await;
    let mut other = (first + 2) % 5;
    if other == second {
        other = (second + 1) % 5;
    }
    lab.disconnect(other);
    propose_many(&lab, second);
    lab.sleep(ELECTION_TIMEOUT / 2).await;
    (0..5).for_each(|at| lab.disconnect(at));
    minority.iter().for_each(|at| lab.connect(*at));
    lab.connect(other);
    agree_on_many(&lab).await;
    (0..5).for_each(|at| lab.connect(at));
    lab.agree(&lab.any_value(), 5).await;
}

pub async fn count(lab: Lab) {
    let handled = || lab.with(|world| world.network.handled);
    lab.check_one_leader().await;
    let election = handled();
    assert!((1..=30).contains(&election), "{election} requests to elect a leader");
    for attempt in 0..5 {
        if attempt > 0 {
            lab.sleep(3 * ELECTION_TIMEOUT).await;
        }
        let leader = lab.check_one_leader().await;
        let before = handled();
        let Some((first, term)) = lab.start(leader, &number(1)) else { continue };
        let Some(proposed) = propose_eleven(&lab, leader, first, term) else { continue };
        let mut in_time = true;
        for (index, value) in (first + 1..).zip(&proposed) {
            let applied = lab.wait(index, 3, Some(term)).await;
            assert!(
                applied.is_none() || applied.as_ref() == Some(value),
                "a different command was applied at index {index}"
            );
            in_time &= applied.is_some();
        }
        if !in_time || !is_in_term(&lab, term) {
            continue;
        }
        let agreement = handled() - before;
        assert!(agreement <= 42, "{agreement} requests for 12 commands");
        let before = handled();
        lab.sleep(ELECTION_TIMEOUT).await;
        let idle = handled() - before;
        assert!(idle <= 60, "{idle} requests in one idle second");
        return;
    }
    panic!("the term changed in each of five attempts");
}

/// Returns `None` if the leader or its term changed.
fn propose_eleven(lab: &Lab, leader: usize, first: usize, term: Term) -> Option<Vec<Value>> {
    let mut proposed = Vec::new();
    for index in first + 1..=first + 11 {
        let value = number(lab.random(1 << 31));
        let (accepted, now) = lab.start(leader, &value)?;
        if now != term {
            return None;
        }
        assert_eq!(accepted, index, "commands of one leader get consecutive indexes");
        proposed.push(value);
    }
    Some(proposed)
}
