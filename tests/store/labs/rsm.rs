//! The replicated state machine of 2025 (4A, and one test of 4C). The state machine is a counter.
//!
//! | the course | here |
//! |---|---|
//! | Inc, its result | an append of one byte to a key; the key's new version, which counts the appends |
//! | Null | a transaction with a condition and no operations: it goes through the log and changes nothing |
//! | Dec, which must never be executed | a put of another key, which must never exist on any server |
//! | Submit | one request on its own connection to that server, without a session or retries (`raw`) |
//! | ErrWrongLeader, or another error | any error, or the end of the connection |
//! | the counter of a server | the version of the key as that server has applied it (a stale read) |

use std::rc::Rc;
use std::time::Duration;

use quorate::internal::logic::kv::op::{Command, Compare, Op, OpResult, Reply, Txn};
use quorate::logic::ids::NodeId;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use super::lab::{Lab, SECOND, ms};
use super::raw::{stale_get, submit};

/// How long `inc` and similar functions retry.
const BUDGET: Duration = Duration::from_secs(10);

fn inc() -> Command {
    Command::Do(Op::Append { key: "counter".into(), value: "i".into() })
}

fn null() -> Command {
    Command::Txn(Txn { compare: vec![Compare::version("nothing", 0)], ..Txn::default() })
}

fn dec() -> Command {
    Command::Do(Op::put("dec", "executed"))
}

/// Submits like the course's tester: to one server after the other, except isolated ones, until one succeeds.
struct Tester {
    lab: Rc<Lab>,
    last_good: std::cell::Cell<u64>,
}

impl Tester {
    fn new(lab: &Rc<Lab>) -> Rc<Tester> {
        Rc::new(Tester { lab: lab.clone(), last_good: std::cell::Cell::new(1) })
    }

    /// Returns `None` if no server has executed the command within ten seconds.
    async fn try_all(&self, command: Command, isolated: &[NodeId]) -> Option<Reply> {
        let began = Instant::now();
        let count = self.lab.nodes().len() as u64;
        while began.elapsed() < BUDGET {
            let first = self.last_good.get();
            for server in (0..count).map(|step| NodeId((first - 1 + step) % count + 1)) {
                if isolated.contains(&server) {
                    continue;
                }
                if let Ok(reply) = submit(&self.lab, server, command.clone()).await {
                    self.last_good.set(server.0);
                    return Some(reply);
                }
            }
            sleep(ms(50)).await;
        }
        None
    }

    async fn inc(&self, isolated: &[NodeId]) -> u64 {
        match self.try_all(inc(), isolated).await {
            Some(Reply { result: OpResult::Version(count), .. }) => count,
            other => panic!("unexpected result of an increment: {other:?}"),
        }
    }

    /// Waits until this many servers have reached the count.
    async fn check(&self, count: u64, servers: usize) {
        let mut pause = 10;
        let mut reached = 0;
        for _ in 0..30 {
            reached = 0;
            for server in self.lab.nodes() {
                if counter(&self.lab, server).await == Some(count) {
                    reached += 1;
                }
            }
            if reached >= servers {
                return;
            }
            sleep(ms(pause)).await;
            pause = (2 * pause).min(1280);
        }
        panic!("{reached} servers have reached {count}, expected {servers}");
    }

    /// Submits `count` commands concurrently. Each task returns the reply, or `None` after a timeout.
    fn submit_many(self: &Rc<Self>, command: Command, count: usize) -> Vec<JoinHandle<Option<Reply>>> {
        let one = |_| {
            let (tester, command) = (self.clone(), command.clone());
            spawn_local(async move { tester.try_all(command, &[]).await })
        };
        (0..count).map(one).collect()
    }

    async fn restart_all(&self) {
        self.lab.crash_all();
        sleep(SECOND).await;
        self.lab.restart_all();
    }
}

/// Returns the counter of a server, or `None` if it does not answer.
async fn counter(lab: &Lab, server: NodeId) -> Option<u64> {
    match stale_get(lab, server, "counter").await {
        Ok(Reply { result: OpResult::Record(Some(record)), .. }) => Some(record.version),
        _ => None,
    }
}

pub async fn basic(lab: Rc<Lab>) {
    let tester = Tester::new(&lab);
    for count in 1..=10 {
        assert_eq!(tester.inc(&[]).await, count);
        tester.check(count, 3).await;
    }
}

pub async fn concurrent(lab: Rc<Lab>) {
    let tester = Tester::new(&lab);
    for one in tester.submit_many(inc(), 50) {
        assert!(one.await.expect("the task does not panic").is_some());
    }
    tester.check(50, 3).await;
}

pub async fn leader_failure(lab: Rc<Lab>) {
    let tester = Tester::new(&lab);
    let count = tester.inc(&[]).await;
    tester.check(count, 3).await;
    let old = NodeId(tester.last_good.get());
    lab.isolate(old, true);
    let count = tester.inc(&[old]).await;
    tester.check(count, 2).await;
    lab.isolate(old, false);
    tester.check(count, 3).await;
}

pub async fn leader_partition(lab: Rc<Lab>) {
    let tester = Tester::new(&lab);
    let count = tester.inc(&[]).await;
    tester.check(count, 3).await;
    let old = lab.leader().await;
    let others: Vec<NodeId> = lab.nodes().into_iter().filter(|node| *node != old).collect();
    lab.partition(&others, &[old]);
    let decs: Vec<JoinHandle<_>> = (0..100)
        .map(|_| {
            let lab = lab.clone();
            spawn_local(async move { submit(&lab, old, dec()).await })
        })
        .collect();
    sleep(ms(10)).await;
    let count = tester.inc(&[old]).await;
    sleep(SECOND).await;
    assert!(!decs.iter().all(JoinHandle::is_finished), "an isolated leader answered all requests");
    lab.connect_all();
    let healed = Instant::now();
    for one in decs {
        let left = SECOND.saturating_sub(healed.elapsed());
        let done = timeout(left, one)
            .await
            .expect("the request returns within a second")
            .expect("the task does not panic");
        assert!(done.is_err(), "a command of an isolated leader succeeded: {done:?}");
    }
    tester.check(count, 3).await;
    for server in lab.nodes() {
        let found = stale_get(&lab, server, "dec").await.expect("the server answers").result;
        assert_eq!(found, OpResult::Record(None), "{server} has executed the command");
    }
}

async fn increment_100_times(tester: &Tester) {
    for _ in 0..100 {
        let count = tester.inc(&[]).await;
        tester.check(count, 3).await;
    }
}

pub async fn restart_replay(lab: Rc<Lab>) {
    let tester = Tester::new(&lab);
    increment_100_times(&tester).await;
    tester.restart_all().await;
    assert_eq!(tester.inc(&[]).await, 101);
    sleep(SECOND).await;
    tester.check(101, 3).await;
}

/// Checks that all submissions return within 11 s. They retry for 10 s.
async fn all_return(submit_many: Vec<JoinHandle<Option<Reply>>>) {
    let began = Instant::now();
    for one in submit_many {
        let left = Duration::from_secs(11).saturating_sub(began.elapsed());
        timeout(left, one).await.expect("the request returns in time").expect("the task does not panic");
    }
}

pub async fn shutdown(lab: Rc<Lab>) {
    let tester = Tester::new(&lab);
    let submit_many = tester.submit_many(null(), 100);
    sleep(ms(20)).await;
    lab.crash_all();
    all_return(submit_many).await;
}

pub async fn restart_submit(lab: Rc<Lab>) {
    let tester = Tester::new(&lab);
    increment_100_times(&tester).await;
    tester.restart_all().await;
    assert_eq!(tester.inc(&[]).await, 101);
    sleep(SECOND).await;
    let submit_many = tester.submit_many(null(), 100);
    sleep(ms(20)).await;
    lab.crash_all();
    all_return(submit_many).await;
    lab.restart_all();
    let count = tester.inc(&[]).await;
    tester.check(count, 3).await;
}

/// In the course's shutdown test there is usually no leader yet, so no requests are pending when the servers stop.
/// Here all are pending, because the leader is isolated before they are submitted.
pub async fn shutdown_pending(lab: Rc<Lab>) {
    let old = lab.leader().await;
    lab.isolate(old, true);
    let pending: Vec<JoinHandle<_>> = (0..100)
        .map(|_| {
            let lab = lab.clone();
            spawn_local(async move { submit(&lab, old, null()).await })
        })
        .collect();
    sleep(ms(20)).await;
    assert!(pending.iter().all(|one| !one.is_finished()), "a request returned without a majority");
    lab.cluster.stop(old).await;
    let down = Instant::now();
    for one in pending {
        let left = SECOND.saturating_sub(down.elapsed());
        let done = timeout(left, one)
            .await
            .expect("the request returns within a second")
            .expect("the task does not panic");
        assert!(done.is_err(), "{done:?}");
    }
}

pub async fn snapshot(lab: Rc<Lab>) {
    let tester = Tester::new(&lab);
    for _ in 0..100 {
        tester.inc(&[]).await;
    }
    tester.check(100, 3).await;
    let bytes = lab.log_bytes(&lab.nodes()).await;
    assert!(bytes <= 2000 && lab.snapshot_bytes() > 0, "the log has {bytes} bytes");
    tester.restart_all().await;
    assert_eq!(tester.inc(&[]).await, 101);
    tester.check(101, 3).await;
}
