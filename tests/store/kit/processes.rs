//! What each fault does to a process.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message, System};
use actix_supervision::{Child, RestartPolicy, Tree};
use quorate::sim::{Process, Simulation, TestCluster};
use quorate::{Client, Error};
use tokio::time::timeout;

use super::{assert_has, pause, report_of};

fn simulation() -> Simulation {
    Simulation::new().seeds(seeds::draw(1))
}

async fn count(client: &Client) -> i64 {
    client.incr("count", 0).await.unwrap()
}

/// Starts a process that adds 1 to a key, ten times a second.
fn counter(cluster: &TestCluster) -> Process {
    cluster.process("counter", async |client| {
        loop {
            let _ = client.incr("count", 1).await;
            pause(100).await;
        }
    })
}

async fn is_counting(client: &Client) -> bool {
    pause(3000).await;
    let before = count(client).await;
    pause(1000).await;
    count(client).await > before
}

#[test]
fn a_process_works_unless_it_is_killed_paused_or_cut_off() {
    simulation().run(async |cluster| {
        let client = cluster.client().await;
        let counter = counter(&cluster);
        assert!(is_counting(&client).await);
        counter.kill().await;
        assert!(!is_counting(&client).await);
        counter.restart().await;
        assert!(is_counting(&client).await);
        counter.pause().await;
        assert!(!is_counting(&client).await);
        counter.resume().await;
        assert!(is_counting(&client).await);
        counter.cut_off().await;
        assert!(!is_counting(&client).await);
        counter.reconnect().await;
        assert!(is_counting(&client).await);
    });
}

#[test]
fn a_killed_process_releases_no_lock() {
    simulation().run(async |cluster| {
        let holder = cluster.process("holder", async |client| {
            let _guard = client.lock("lock").with_ttl(Duration::from_secs(10)).acquire().await.unwrap();
            pending::<()>().await;
        });
        pause(1000).await;
        holder.kill().await;
        let client = cluster.client().await;
        pause(5000).await;
        assert!(client.lock("lock").try_acquire().await.unwrap().is_none());
        pause(7000).await;
        assert!(client.lock("lock").try_acquire().await.unwrap().is_some());
    });
}

#[test]
fn a_write_whose_reply_is_lost_takes_effect() {
    simulation().run(async |cluster| {
        let outcome = Rc::new(RefCell::new(None));
        let seen = outcome.clone();
        let writer = cluster.process("writer", async move |client| {
            client.put("connected", "").await.unwrap();
            pause(2000).await;
            let written = client.incr("count", 1).await;
            seen.replace(Some(written));
        });
        pause(1000).await;
        writer.lose_replies().await;
        writer.finished().await;
        assert!(matches!(outcome.take(), Some(Err(error)) if error.is_maybe()));
        assert_eq!(count(&cluster.client().await).await, 1);
    });
}

#[test]
fn a_program_that_returns_an_error_is_started_again_until_it_finishes() {
    simulation().run(async |cluster| {
        let job = cluster.process("job", async |client| match client.incr("count", 1).await? {
            ..3 => Err(Error::LeaseExpired),
            _ => Ok(()),
        });
        job.finished().await;
        cluster.with_faults(pause(30_000)).await;
        assert_eq!(count(&cluster.client().await).await, 3);
    });
}

#[derive(Message)]
#[rtype(result = "bool")]
struct IsOn(std::thread::ThreadId);

struct Worker;

impl Actor for Worker {
    type Context = Context<Self>;
}

impl Handler<IsOn> for Worker {
    type Result = bool;

    fn handle(&mut self, IsOn(thread): IsOn, _: &mut Context<Self>) -> bool {
        std::thread::current().id() == thread && System::is_registered()
    }
}

#[test]
fn a_crashed_actor_is_restarted_and_a_failed_tree_ends_only_its_process() {
    simulation().run(async |cluster| {
        let starts = Rc::new(Cell::new(0));
        let counted = starts.clone();
        let service = cluster.process("service", async move |_| {
            counted.set(counted.get() + 1);
            let policy = RestartPolicy::intensity(1, Duration::from_secs(60));
            Tree::new("app").policy(policy).child(Child::new("worker", |_| Worker)).start().await.unwrap();
            pending::<()>().await;
        });
        for expected in [1, 2] {
            pause(100).await;
            service.crash_actor("app/worker").await;
            pause(5000).await;
            assert_eq!(starts.get(), expected);
        }
    });
}

#[test]
fn pools_and_trees_stay_on_the_thread_of_the_test() {
    let ask_pool = async || {
        let worker = Child::new("worker", |_| Worker);
        let address = worker.address();
        Tree::new("app").child(worker.pool(2)).start_on_new_thread().await.unwrap();
        assert!(address.ask(IsOn(std::thread::current().id())).await.unwrap());
    };
    simulation().run(async |cluster| {
        ask_pool().await;
        cluster.process("service", async move |_| ask_pool().await).finished().await;
    });
}

#[test]
fn the_seed_decides_a_race_between_two_callers() {
    let winners = RefCell::new(BTreeSet::new());
    Simulation::new().seeds(0..12).nodes(1).run(async |cluster| {
        let clients = [cluster.client().await, cluster.client().await];
        let (first, _) = tokio::join!(clients[0].incr("count", 1), clients[1].incr("count", 1));
        winners.borrow_mut().insert(first.unwrap());
    });
    assert_eq!(winners.take(), [1, 2].into());
}

#[test]
fn faults_are_healed_when_their_workload_is_dropped() {
    Simulation::new().seeds(seeds::draw(4)).run(async |cluster| {
        counter(&cluster);
        timeout(Duration::from_secs(10), cluster.with_faults(pending::<()>())).await.unwrap_err();
        assert!(is_counting(&cluster.client().await).await);
    });
}

#[test]
fn a_report_has_the_faults_in_order() {
    let report = report_of(Simulation::new().seeds(7..9), async |cluster| {
        let service = cluster.process("service", async |client| {
            pause(1000).await;
            assert!(client.get("coffee").await.unwrap().is_some(), "out of coffee");
        });
        pause(100).await;
        service.pause().await;
        cluster.kill(cluster.nodes()[1]).await;
        service.resume().await;
        pending::<()>().await
    });
    let command = "QUORATE_SEED=7 cargo test kit::processes::a_report_has_the_faults";
    let faults = ["service is paused", "node n2 is killed", "service resumes"];
    assert_has(&report, &["seed 7 failed", "service panicked: out of coffee", "Timeline:", command]);
    assert_has(&report, &faults);
}

#[test]
fn misuse_is_explained() {
    let report = report_of(simulation(), async |cluster| counter(&cluster).crash_actor("app/none").await);
    assert_has(&report, &["counter has no running actor at app/none"]);
    let report = report_of(simulation(), async |cluster| {
        let counter = counter(&cluster);
        cluster.process("killer", async move |_| counter.kill().await).finished().await;
    });
    assert_has(&report, &["killer panicked: a process cannot start, pause or kill counter"]);
}

#[test]
fn a_panic_in_a_task_fails_the_test() {
    let report = report_of(simulation(), async |cluster| {
        let program = async |_| {
            actix::spawn(async { panic!("out of tea") });
            pause(5000).await;
        };
        cluster.process("service", program).finished().await;
    });
    assert_has(&report, &["a task panicked at", "out of tea", "failed in the same way"]);
}

#[test]
fn a_process_that_cannot_start_fails_the_test() {
    let report = report_of(simulation(), async |cluster| {
        cluster.process("service", async |_| Err::<(), _>("bad config"));
        pause(3500).await;
    });
    assert_has(&report, &["starts of service have failed at once", "Err(\"bad config\")"]);
}

#[test]
fn a_test_may_return_an_error() {
    let report =
        report_of(simulation(), async |cluster| cluster.client().await.lock("").acquire().await.map(drop));
    assert_has(&report, &["the test has returned Err(", "a lock needs a name"]);
}
