//! Tests pools for blocking work.

use std::collections::HashSet;
use std::sync::{Arc, Barrier, Mutex};
use std::thread::{self, ThreadId};

use actix::prelude::*;
use actix_supervision::{Child, Registry, TestKit, Tree, Watchdog};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::support::{Journal, ms};
use crate::worker::{Do, SECOND, noting_worker, worker};

struct Blocker;

impl Actor for Blocker {
    type Context = Context<Self>;
}

/// Blocks until as many workers have one of these as the barrier needs.
#[derive(Message)]
#[rtype(result = "Option<ThreadId>")]
struct Meet(Arc<Barrier>);

impl Handler<Meet> for Blocker {
    type Result = Option<ThreadId>;

    fn handle(&mut self, Meet(barrier): Meet, _: &mut Context<Self>) -> Option<ThreadId> {
        barrier.wait();
        Some(thread::current().id())
    }
}

#[test]
fn all_workers_block_at_once_also_after_a_restart() {
    System::new().block_on(async {
        let child = Child::new("pool", |_| Blocker);
        let pool = child.address();
        let app = Tree::new("top").child(child.pool(3)).start().await.expect("it starts");
        for round in 0..200 {
            if round == 100 {
                let mut events = pool.monitor();
                app.registry().crash("top/pool/2", "why").expect("it runs");
                events.recv().await.expect("it exits");
            }
            let barrier = Arc::new(Barrier::new(3));
            let answers = join_all((0..3).map(|_| pool.ask(Meet(barrier.clone())))).await;
            let threads: HashSet<_> = answers.into_iter().map(|answer| answer.expect("it answers")).collect();
            assert_eq!(threads.len(), 3);
        }
        assert_eq!(app.registry().total_restarts(), 1);
        app.shutdown().await.expect("it stops");
    });
}

#[test]
fn the_watchdog_lets_a_worker_block() {
    System::new().block_on(async {
        let registry = Registry::new(1);
        let blocked = Arc::new(Mutex::new(Vec::new()));
        let reported = blocked.clone();
        let report = move |path: &str| reported.lock().unwrap().push(path.to_owned());
        let (child, pool) = worker("pool");
        let top = Tree::new("top").child(child.pool(1)).start_in(&registry);
        // If the supervisor stalls while it starts the worker, the watchdog reports the worker, too.
        top.ready().await.expect("it starts");
        let _watchdog = Watchdog::start(&registry, ms(20), report).expect("it starts");
        pool.ask(Do::BlockThread(ms(300))).await.expect("it answers");
        assert!(!blocked.lock().unwrap().contains(&"top/pool/1".to_owned()));
        top.shutdown().await;
    });
}

#[test]
fn a_pool_loses_only_the_bad_message_and_drains() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let (child, pool) = noting_worker("pool", &journal);
        let app = kit.start(Tree::new("top").child(child.pool(2))).await.expect("it starts");
        pool.tell(Do::Panic).expect("there is room");
        kit.settle().await;
        assert!(pool.is_up());
        for number in 0..10 {
            pool.tell(Do::Wait(SECOND / 10)).expect("there is room");
            pool.tell(Do::Note(number)).expect("there is room");
        }
        app.shutdown().await.expect("it stops");
        assert_eq!(journal.take().len(), 10);
        assert_eq!(pool.metrics().dropped, 0);
        assert!(!pool.is_up());
    });
}

/// Uses a timer, a local task, a task of the runtime and the arbiter.
#[derive(Message)]
#[rtype(result = "()")]
struct UseRuntime;

impl Handler<UseRuntime> for Blocker {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, _: UseRuntime, _: &mut Context<Self>) -> Self::Result {
        let tasks = [actix::spawn(sleep(ms(1))), tokio::spawn(sleep(ms(1)))];
        let (send, receive) = tokio::sync::oneshot::channel();
        Arbiter::current().spawn_fn(move || send.send(thread::current().id()).expect("the worker waits"));
        Box::pin(fut::wrap_future(async {
            sleep(ms(1)).await;
            assert!(join_all(tasks).await.iter().all(Result::is_ok));
            assert_eq!(receive.await, Ok(thread::current().id()));
        }))
    }
}

#[test]
fn a_worker_is_an_ordinary_actor_even_if_the_program_has_no_system() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let child = Child::new("pool", |_| Blocker);
        let pool = child.address();
        let app = child.pool(1).start().await.expect("it starts");
        pool.ask(UseRuntime).await.expect("it answers");
        app.shutdown().await.expect("it stops");
    });
}
