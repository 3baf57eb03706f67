//! The scenarios of `rsm` again, with a counter that is written against `quorate::rsm`.
//!
//! | the course | here |
//! |---|---|
//! | a server | a node and a copy of the counter, which crash and are cut off together |
//! | Submit | `submit` of that copy, which finds the leader by itself |
//! | the counter of a server | a stale query of its copy |
//! | the size of the log | the bytes of the counter's entries in the store |
//!
//! The course's Submit fails when its server has lost the leadership, and `submit` retries instead. So the commands at a
//! partitioned leader are never executed if their deadline ends first, and otherwise they are executed once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::Range;
use quorate::logic::ids::NodeId;
use quorate::rsm::{Error, Meta, Replicated, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use super::lab::{Lab, SECOND, ms};

#[derive(Default, Serialize, Deserialize)]
struct Counter(i64);

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Command {
    Inc,
    Dec,
    Null,
}

impl StateMachine for Counter {
    type Command = Command;
    type Reply = i64;

    const SNAPSHOT_AFTER_BYTES: u64 = 1000;

    fn apply(&mut self, command: Command, _: &Meta) -> i64 {
        match command {
            Command::Inc => self.0 += 1,
            Command::Dec => self.0 -= 1,
            Command::Null => {}
        }
        self.0
    }
}

type Submitted = Vec<JoinHandle<Result<i64, Error>>>;

struct Tester {
    lab: Rc<Lab>,
    copies: RefCell<BTreeMap<NodeId, Replicated<Counter>>>,
}

fn host(server: NodeId) -> String {
    format!("copy-of-{server}")
}

impl Tester {
    async fn new(lab: Rc<Lab>) -> Tester {
        let tester = Tester { lab, copies: RefCell::default() };
        tester.open_all().await;
        tester
    }

    async fn open_all(&self) {
        for server in self.lab.nodes() {
            self.lab.set_client_delay(&host(server));
            let client = self.lab.cluster.client(&host(server), |_| {}).await.expect("the client starts");
            let copy = client.replicate("counter").await.expect("the machine opens");
            self.copies.borrow_mut().insert(server, copy);
        }
    }

    fn copy(&self, server: NodeId) -> Replicated<Counter> {
        self.copies.borrow()[&server].clone()
    }

    /// Returns a random server other than the isolated one.
    fn any(&self, isolated: Option<NodeId>) -> NodeId {
        let servers: Vec<NodeId> =
            self.lab.nodes().into_iter().filter(|node| Some(*node) != isolated).collect();
        servers[self.lab.random_below(servers.len() as u64) as usize]
    }

    async fn inc(&self, isolated: Option<NodeId>) -> i64 {
        self.copy(self.any(isolated)).submit(Command::Inc).await.expect("a majority serves")
    }

    fn submit_many(
        &self,
        count: usize,
        command: Command,
        copy: impl Fn() -> Replicated<Counter>,
    ) -> Submitted {
        let submit = |copy: Replicated<Counter>| spawn_local(async move { copy.submit(command).await });
        (0..count).map(|_| submit(copy())).collect()
    }

    /// Waits until this many servers have reached the count.
    async fn check(&self, count: i64, servers: usize) {
        let reach = async {
            loop {
                let copies: Vec<_> = self.copies.borrow().values().cloned().collect();
                let counts = join_all(copies.iter().map(|copy| copy.query_stale(|counter| counter.0))).await;
                if counts.iter().filter(|found| **found == Ok(count)).count() >= servers {
                    return;
                }
                sleep(ms(10)).await;
            }
        };
        timeout(30 * SECOND, reach)
            .await
            .unwrap_or_else(|_| panic!("fewer than {servers} have reached {count}"));
    }

    fn isolate(&self, server: NodeId, cut: bool) {
        self.lab.isolate(server, cut);
        let network = self.lab.cluster.network();
        for other in self.lab.nodes().into_iter().filter(|other| *other != server) {
            for (copy, node) in [(host(server), other.to_string()), (host(other), server.to_string())] {
                network.partition(&[&copy], &[&node], cut);
                network.break_connections(&copy, &node);
            }
        }
    }

    fn crash_all(&self) {
        self.lab.crash_all();
        self.copies.borrow_mut().clear();
    }

    async fn restart_all(&self) {
        self.crash_all();
        sleep(SECOND).await;
        self.lab.restart_all();
        self.open_all().await;
    }

    async fn increment(&self, times: i64) {
        for count in 1..=times {
            assert_eq!(self.inc(None).await, count);
            self.check(count, 3).await;
        }
    }

    /// Crashes all servers under 100 commands, whose callers must return within 11 s.
    async fn shut_down(&self) {
        let submitted = self.submit_many(100, Command::Null, || self.copy(self.any(None)));
        sleep(ms(20)).await;
        self.crash_all();
        outcomes(submitted, 11 * SECOND).await;
    }
}

async fn outcomes(submitted: Submitted, limit: Duration) -> Vec<Result<i64, Error>> {
    let ended = timeout(limit, join_all(submitted)).await.expect("all calls return in time");
    ended.into_iter().map(|task| task.expect("the task does not panic")).collect()
}

pub async fn basic(lab: Rc<Lab>) {
    Tester::new(lab).await.increment(10).await;
}

pub async fn concurrent(lab: Rc<Lab>) {
    let tester = Tester::new(lab).await;
    let submitted = tester.submit_many(50, Command::Inc, || tester.copy(tester.any(None)));
    let mut counts: Vec<i64> = outcomes(submitted, 10 * SECOND).await.into_iter().flatten().collect();
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=50));
    tester.check(50, 3).await;
}

pub async fn leader_failure(lab: Rc<Lab>) {
    let tester = Tester::new(lab).await;
    tester.increment(1).await;
    let old = tester.lab.leader().await;
    tester.isolate(old, true);
    assert_eq!(tester.inc(Some(old)).await, 2);
    tester.check(2, 2).await;
    tester.isolate(old, false);
    tester.check(2, 3).await;
}

/// `has_deadline`: the commands at the old leader time out before the partition ends.
pub async fn leader_partition(lab: Rc<Lab>, has_deadline: bool) {
    let tester = Tester::new(lab).await;
    tester.increment(1).await;
    let old = tester.lab.leader().await;
    tester.isolate(old, true);
    let deadline = has_deadline.then_some(10 * SECOND);
    let decs = tester.submit_many(100, Command::Dec, || tester.copy(old).with_deadline(deadline));
    sleep(ms(10)).await;
    assert_eq!(tester.inc(Some(old)).await, 2);
    sleep(SECOND).await;
    assert!(!decs.iter().any(JoinHandle::is_finished), "an isolated server has answered");
    if has_deadline {
        assert!(outcomes(decs, 10 * SECOND).await.iter().all(Result::is_err));
        tester.isolate(old, false);
        assert_eq!(tester.inc(None).await, 3);
        tester.check(3, 3).await;
    } else {
        tester.isolate(old, false);
        assert!(outcomes(decs, 3 * SECOND).await.iter().all(Result::is_ok));
        tester.check(2 - 100, 3).await;
    }
}

async fn replay(lab: Rc<Lab>) -> Tester {
    let tester = Tester::new(lab).await;
    tester.increment(100).await;
    tester.restart_all().await;
    assert_eq!(tester.inc(None).await, 101);
    sleep(SECOND).await;
    tester.check(101, 3).await;
    tester
}

pub async fn restart_replay(lab: Rc<Lab>) {
    replay(lab).await;
}

pub async fn shutdown(lab: Rc<Lab>) {
    Tester::new(lab).await.shut_down().await;
}

pub async fn restart_submit(lab: Rc<Lab>) {
    let tester = replay(lab).await;
    tester.shut_down().await;
    tester.restart_all().await;
    assert_eq!(tester.inc(None).await, 102);
    tester.check(102, 3).await;
}

pub async fn snapshot(lab: Rc<Lab>) {
    let tester = Tester::new(lab).await;
    tester.increment(100).await;
    let log = tester.lab.main_clerk().pages(Range::prefix("counter/{counter}/log/")).all().await;
    let bytes: usize = log.expect("the store serves").iter().map(|record| record.payload()).sum();
    assert!(bytes <= 2000, "the log has {bytes} bytes");
    tester.restart_all().await;
    assert_eq!(tester.inc(None).await, 101);
    tester.check(101, 3).await;
}
