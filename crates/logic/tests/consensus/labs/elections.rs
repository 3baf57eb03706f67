//! Part A: elections.

use super::tasks::Lab;
use super::tester::ELECTION_TIMEOUT;

/// Stricter than the course, which only warns if the term changes: without a failure there must be no election.
pub async fn initial_election(lab: Lab) {
    let first = lab.check_one_leader().await;
    lab.sleep(50).await;
    let before = lab.check_terms();
    assert!(before >= 1, "the term is {before}");
    lab.sleep(2 * ELECTION_TIMEOUT).await;
    assert_eq!(lab.check_terms(), before, "the term changed although nothing failed");
    assert_eq!(lab.check_one_leader().await, first, "the leader changed although nothing failed");
}

pub async fn re_election(lab: Lab) {
    let first = lab.check_one_leader().await;
    lab.disconnect(first);
    lab.check_one_leader().await;
    lab.connect(first);
    let second = lab.check_one_leader().await;
    let next = (second + 1) % lab.servers();
    lab.disconnect(second);
    lab.disconnect(next);
    lab.sleep(2 * ELECTION_TIMEOUT).await;
    lab.check_no_leader();
    lab.connect(next);
    lab.check_one_leader().await;
    lab.connect(second);
    lab.check_one_leader().await;
}

pub async fn many_elections(lab: Lab) {
    lab.check_one_leader().await;
    for _ in 0..9 {
        let servers = lab.servers() as u64;
        let drawn: Vec<usize> = (0..3).map(|_| lab.random(servers) as usize).collect();
        drawn.iter().for_each(|at| lab.disconnect(*at));
        lab.check_one_leader().await;
        drawn.iter().for_each(|at| lab.connect(*at));
    }
    lab.check_one_leader().await;
}
