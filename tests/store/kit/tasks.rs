//! Every kind of task belongs to its process.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::{pending, poll_fn};
use std::process::Command;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use actix::{Actor, Arbiter, AsyncContext, Context, Handler, Message, Supervised, System};
use quorate::sim::{Simulation, TestCluster};
use quorate::{Client, Error};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{spawn_blocking, spawn_local, yield_now};
use tokio::time::{Instant, timeout};

use super::{assert_has, pause, report_of};

/// The environment variable that tells a test that it runs as the child process.
const CHILD: &str = "IS_CHILD_OF_TEST";

const MAILS: u8 = 10;

fn simulation() -> Simulation {
    Simulation::new().strict().seeds(seeds::draw(2)).nodes(1)
}

async fn tick(ticks: Arc<AtomicU64>) {
    loop {
        pause(100).await;
        ticks.fetch_add(1, Relaxed);
    }
}

/// Checks that the task which `start` spawns ticks only while its process runs, and once after a restart.
fn assert_is_contained(start: fn(Arc<AtomicU64>)) {
    simulation().run(async |cluster| {
        let ticks = Arc::new(AtomicU64::new(0));
        let counted = ticks.clone();
        let process = cluster.process("ticker", async move |_| {
            start(counted.clone());
            pending::<()>().await
        });
        let ticks_in_a_second = async || {
            pause(50).await;
            ticks.store(0, Relaxed);
            pause(1000).await;
            ticks.load(Relaxed)
        };
        assert_eq!(ticks_in_a_second().await, 10);
        process.pause().await;
        assert_eq!(ticks_in_a_second().await, 0);
        process.resume().await;
        assert_eq!(ticks_in_a_second().await, 10);
        process.kill().await;
        assert_eq!(ticks_in_a_second().await, 0);
        assert_eq!(Arc::strong_count(&ticks), 2, "the task was not dropped");
        process.restart().await;
        assert_eq!(ticks_in_a_second().await, 10);
    });
}

#[test]
fn a_task_of_tokio_is_paused_and_killed_with_its_process() {
    assert_is_contained(|ticks| drop(tokio::spawn(async { drop(tokio::spawn(tick(ticks))) })));
}

#[test]
fn a_task_of_an_arbiter_is_paused_and_killed_with_its_process() {
    assert_is_contained(|ticks| assert!(Arbiter::current().spawn(tick(ticks))));
    assert_is_contained(|ticks| assert!(System::current().arbiter().spawn(tick(ticks))));
}

#[derive(Default)]
struct Service(u64);

/// The reply is the number of these messages so far.
#[derive(Message)]
#[rtype(result = "u64")]
struct Tick(Arc<AtomicU64>);

impl Actor for Service {
    type Context = Context<Self>;
}

impl Supervised for Service {}

#[allow(clippy::disallowed_types, reason = "users have such services")]
impl actix::SystemService for Service {}

impl Handler<Tick> for Service {
    type Result = u64;

    fn handle(&mut self, Tick(ticks): Tick, context: &mut Context<Self>) -> u64 {
        context.spawn(actix::fut::wrap_future(tick(ticks)));
        self.0 += 1;
        self.0
    }
}

#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "users have such services")]
fn service() -> actix::Addr<Service> {
    <Service as actix::SystemService>::from_registry()
}

#[test]
fn a_system_service_is_paused_and_killed_with_its_process() {
    assert_is_contained(|ticks| service().do_send(Tick(ticks)));
}

#[test]
fn each_start_of_a_process_has_system_services_of_its_own() {
    let use_service = async || {
        for expected in [1, 2] {
            assert_eq!(service().send(Tick(Arc::default())).await, Ok(expected));
        }
    };
    simulation().run(async |cluster| {
        use_service().await;
        let processes = ["a", "b"].map(|name| cluster.process(name, async move |_| use_service().await));
        // More starts than a run is prepared for at first.
        for process in processes.iter().cycle().take(200) {
            process.finished().await;
            process.restart().await;
        }
        let (sender, receiver) = oneshot::channel();
        assert!(Arbiter::current().spawn_fn(|| sender.send(()).unwrap()));
        receiver.await.unwrap();
    });
}

#[test]
fn the_thread_of_an_arbiter_ends_after_its_process() {
    simulation().run(async |cluster| {
        let arbiter = Rc::new(RefCell::new(None));
        let started = arbiter.clone();
        cluster
            .process("parallel", async move |_| drop(started.replace(Some(Arbiter::new()))))
            .finished()
            .await;
        pause(1).await;
        arbiter.take().unwrap().join().unwrap();
    });
}

#[test]
fn a_task_that_a_destructor_spawns_does_not_survive_a_kill() {
    struct CleansUp(Arc<AtomicU64>);

    impl Drop for CleansUp {
        fn drop(&mut self) {
            tokio::spawn(tick(self.0.clone()));
        }
    }

    simulation().run(async |cluster| {
        let ticks = Arc::new(AtomicU64::new(0));
        let counted = ticks.clone();
        let process = cluster.process("service", async move |_| {
            let _guard = CleansUp(counted.clone());
            pending::<()>().await
        });
        pause(100).await;
        process.kill().await;
        pause(1000).await;
        assert_eq!(ticks.load(Relaxed), 0);
    });
}

#[test]
fn spawned_tasks_have_exactly_the_time_of_the_test() {
    simulation().run(async |cluster| {
        let (questions, inbox) = mpsc::unbounded_channel::<(Duration, oneshot::Sender<Instant>)>();
        let inbox = RefCell::new(Some(inbox));
        cluster.process("clock", async move |_| {
            let mut inbox = inbox.take().unwrap();
            let answer = async move {
                while let Some((time, reply)) = inbox.recv().await {
                    tokio::time::sleep(time).await;
                    yield_now().await;
                    spawn_blocking(|| std::thread::sleep(Duration::from_millis(2))).await.unwrap();
                    reply.send(Instant::now()).unwrap();
                }
            };
            tokio::spawn(answer).await.unwrap();
        });
        for nanos in [0, 1, 999_999, 1_000_000, 1_000_001, 5_000_000_000] {
            let time = Duration::from_nanos(nanos);
            let (reply, replied) = oneshot::channel();
            questions.send((time, reply)).unwrap();
            let expected = async {
                tokio::time::sleep(time).await;
                Instant::now()
            };
            let (seen, expected) = tokio::join!(replied, expected);
            assert_eq!((seen.unwrap(), Instant::now()), (expected, expected), "after {time:?}");
        }
    });
}

#[test]
fn a_panic_in_a_task_of_tokio_fails_the_test() {
    let report = report_of(simulation(), async |cluster| {
        let program = async |_| {
            tokio::spawn(async { panic!("out of tea") });
            pause(5000).await;
        };
        cluster.process("service", program).finished().await;
    });
    assert_has(
        &report,
        &["in the process service, a task panicked at", "out of tea", "failed in the same way"],
    );
}

#[test]
fn spawned_tasks_work_off_their_queues_in_no_virtual_time() {
    simulation().run(async |cluster| {
        let program = async |_| {
            let began = Instant::now();
            let drain = |messages: u32| {
                let (sender, mut receiver) = mpsc::unbounded_channel();
                (0..messages).for_each(|message| sender.send(message).unwrap());
                tokio::spawn(async move {
                    pause(10).await;
                    while receiver.recv().await.is_some() {}
                    for _ in 0..messages / 100 {
                        yield_now().await;
                    }
                })
            };
            for task in [100_000, 0, 5000].map(drain) {
                task.await.unwrap();
            }
            assert_eq!(began.elapsed(), Duration::from_millis(10));
        };
        cluster.process("service", program).finished().await;
    });
}

/// Unlike with `yield_now`, the task is ready again at once.
async fn wake_and_yield() {
    let mut has_yielded = false;
    poll_fn(|context| {
        context.waker().wake_by_ref();
        if std::mem::replace(&mut has_yielded, true) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await
}

/// A spinning task of `tokio::spawn` therefore fails a run like a local task: by too many rounds at one instant.
#[test]
fn a_spawned_task_that_never_waits_holds_up_time_but_not_the_test() {
    for wakes_itself in [false, true] {
        simulation().run(async |cluster| {
            let (spins, mut spun) = mpsc::unbounded_channel();
            let spinner = cluster.process("spinner", async move |_| {
                let spins = spins.clone();
                let spin = async move {
                    while spins.send(Instant::now()).is_ok() {
                        if wakes_itself {
                            wake_and_yield().await;
                        } else {
                            yield_now().await;
                        }
                    }
                };
                tokio::spawn(spin).await
            });
            let began = spun.recv().await;
            for _ in 0..1000 {
                assert_eq!(spun.recv().await, began);
            }
            spinner.kill().await;
        });
    }
}

#[test]
fn a_timer_that_outlives_its_process_is_explained() {
    let report = report_of(simulation(), async |cluster| {
        let timer = Rc::new(RefCell::new(None));
        let shared = timer.clone();
        let program = async move |_| {
            tokio::spawn(async {});
            shared.replace(Some(Box::pin(tokio::time::sleep(Duration::from_secs(1)))));
        };
        cluster.process("service", program).finished().await;
        timer.take().unwrap().await;
    });
    assert_has(&report, &["A timer has outlived the process"]);
}

#[test]
fn the_seed_orders_tasks_that_wake_together_but_they_start_in_order() {
    let orders = RefCell::new(BTreeSet::new());
    Simulation::new().seeds(0..30).nodes(1).run(async |cluster| {
        let order = Rc::new(RefCell::new(Vec::new()));
        let seen = order.clone();
        let program = async move |_| {
            for number in 0..3 {
                let seen = seen.clone();
                spawn_local(async move {
                    seen.borrow_mut().push(number);
                    pause(10).await;
                    seen.borrow_mut().push(number);
                });
            }
            pause(20).await;
        };
        cluster.process("service", program).finished().await;
        assert_eq!(order.borrow()[..3], [0, 1, 2]);
        orders.borrow_mut().insert(order.take());
    });
    assert_eq!(orders.take().len(), 6);
}

#[test]
fn only_a_process_that_calls_tokio_spawn_makes_a_seed_start_over_and_its_task_runs_once() {
    for (spawns, expected) in [(false, 1), (true, 2)] {
        let runs = Cell::new(0);
        let tasks = Arc::new(AtomicU64::new(0));
        Simulation::new().seeds(0..1).nodes(1).run(async |cluster| {
            runs.set(runs.get() + 1);
            tokio::spawn(pause(10));
            let tasks = tasks.clone();
            let program = async move |_| {
                let tasks = tasks.clone();
                let task = async move { tasks.fetch_add(1, Relaxed) };
                if spawns { tokio::spawn(task) } else { spawn_local(task) }.await.map(drop)
            };
            cluster.process("service", program).finished().await;
        });
        assert_eq!((runs.get(), tasks.load(Relaxed)), (expected, 1));
    }
}

#[test]
fn a_test_that_passes_warns_of_what_escapes_from_a_process() {
    if std::env::var_os(CHILD).is_some() {
        return Simulation::new().seeds(0..1).nodes(1).run(async |cluster| {
            cluster.process("hasher", async |_| spawn_blocking(|| ()).await).finished().await;
            let (sender, receiver) = oneshot::channel();
            let receiver = RefCell::new(Some(receiver));
            let waiter = cluster.process("waiter", async move |_| receiver.take().unwrap().await);
            pause(100).await;
            std::thread::spawn(|| sender.send(())).join().unwrap().unwrap();
            waiter.finished().await;
            let handle = Handle::current();
            cluster.process("guest", async move |_| handle.spawn(pause(10)).await).finished().await;
            cluster.process("host", async |_| Handle::current().spawn(pause(10)).await).finished().await;
            cluster.process("stopper", async |_| assert!(Arbiter::current().stop())).finished().await;
            cluster.process("successor", async |_| ()).finished().await;
        });
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.arg("kit::tasks::a_test_that_passes_warns").env(CHILD, "1").output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{text}");
    assert_has(&text, &["hasher has called `spawn_blocking`", "waiter is woken by another thread"]);
    assert_has(
        &text,
        &["guest has spawned a task through a `Handle`", "stopper has stopped `Arbiter::current()`"],
    );
    assert!(!text.contains("host has") && !text.contains("successor"), "{text}");
}

/// Acknowledges a mail by deleting it from the outbox, and sends it from a task. The buggy version deletes it first.
async fn mail(client: Client, server: mpsc::UnboundedSender<u8>, is_fixed: bool) -> Result<(), Error> {
    for id in 0..MAILS {
        let key = format!("outbox/{id}");
        if client.get(key.clone()).await?.is_none() {
            continue;
        }
        let server = server.clone();
        let send = async move {
            pause(200).await;
            server.send(id).unwrap();
        };
        if is_fixed {
            tokio::spawn(send).await.unwrap();
            client.delete(key).await?;
        } else {
            // Only a kill must lose the mail, not a failed call.
            while client.delete(key.clone()).await.is_err() {}
            tokio::spawn(send);
        }
    }
    pause(1000).await;
    Ok(())
}

async fn each_mail_is_sent(cluster: TestCluster, is_fixed: bool) {
    let client = cluster.client().await;
    for id in 0..MAILS {
        client.put(format!("outbox/{id}"), "mail").await.unwrap();
    }
    let (server, mut received) = mpsc::unbounded_channel();
    let mailer = cluster.process("mailer", async move |client| mail(client, server.clone(), is_fixed).await);
    cluster.with_faults(mailer.finished()).await;
    let mut sent = BTreeSet::new();
    while let Ok(Some(id)) = timeout(Duration::from_secs(1), received.recv()).await {
        sent.insert(id);
    }
    assert!(sent.len() == usize::from(MAILS), "a mail is lost: {sent:?}");
}

#[test]
fn a_spawned_task_that_loses_an_acknowledged_message_in_a_kill_is_found() {
    let report = report_of(Simulation::new(), async |cluster| each_mail_is_sent(cluster, false).await);
    assert_has(&report, &["a mail is lost", "killed", "A second run failed in the same way"]);
}

#[test]
fn a_spawned_task_that_ends_before_the_acknowledgement_passes() {
    let simulation = Simulation::new().strict().seeds(seeds::draw(5));
    simulation.run(async |cluster| each_mail_is_sent(cluster, true).await);
}
