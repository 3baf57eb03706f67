//! Tests actors under load: backlogs of slow messages, asynchronous handlers, bad messages, and many children.

use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{Child, Exit, Registry, TestKit, Tree, Watchdog};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::support::{Journal, ms, no_restarts};
use crate::worker::{Do, SECOND, new_worker, worker};

#[test]
fn timers_fire_between_slow_messages() {
    System::new().block_on(async {
        let (child, a) = worker("a");
        let app = Tree::new("top").child(child.drain(false)).start().await.expect("it starts");
        (0..100).for_each(|_| a.tell(Do::BlockThread(ms(40))).expect("there is room"));
        sleep(ms(1)).await;
        assert!(a.metrics().queued > 90, "the timer has waited for the backlog: {:?}", a.metrics());
        app.shutdown().await.expect("it stops");
    });
}

#[test]
fn the_shutdown_timeout_ends_the_drain_of_a_backlog() {
    System::new().block_on(async {
        let (child, a) = worker("a");
        let app = Tree::new("top").child(child.shutdown_timeout(ms(1))).start().await.expect("it starts");
        (0..100).for_each(|_| a.tell(Do::BlockThread(ms(40))).expect("there is room"));
        app.shutdown().await.expect("it stops");
        assert!(a.metrics().dropped > 80, "{:?}", a.metrics());
        assert_eq!(app.status().children[0].last_exit, Some(Exit::Killed));
    });
}

/// The quick messages hide the slow ones from the limit of a turn, so the supervisor waits for longer than the limit.
/// The limit exceeds the stalls of a busy machine, which the watchdog would rightly report.
#[test]
fn a_busy_thread_is_not_blocked() {
    System::new().block_on(async {
        let registry = Registry::new(1);
        let blocked = Arc::new(Mutex::new(Vec::new()));
        let reported = blocked.clone();
        let report = move |path: &str| reported.lock().unwrap().push(path.to_owned());
        let _watchdog = Watchdog::start(&registry, 3 * SECOND, report).expect("it starts");
        let (child, a) = worker("a");
        Tree::new("top").child(child).start_in(&registry).ready().await.expect("it starts");
        (0..64).for_each(|_| a.tell(Do::Nothing).expect("there is room"));
        (0..64).for_each(|_| a.tell(Do::BlockThread(ms(120))).expect("there is room"));
        a.ask(Do::Nothing).await.expect("it answers");
        assert_eq!(*blocked.lock().unwrap(), [""; 0]);
    });
}

/// Saves asynchronously, in each of the ways that actix has.
struct Saver {
    saved: Arc<AtomicU64>,
    journal: Journal,
}

impl Actor for Saver {
    type Context = Context<Self>;

    fn stopped(&mut self, _: &mut Context<Self>) {
        self.journal.note("stopped");
    }
}

impl Saver {
    fn save(&self, time: Duration) -> impl Future<Output = u64> + use<> {
        let saved = self.saved.clone();
        async move {
            sleep(time).await;
            saved.fetch_add(1, Ordering::SeqCst) + 1
        }
    }
}

macro_rules! saves {
    ($($message:ident: $response:ty = $make:expr;)*) => {$(
        #[derive(Message)]
        #[rtype(result = "u64")]
        struct $message(Duration);

        impl Handler<$message> for Saver {
            type Result = $response;

            fn handle(&mut self, $message(time): $message, _: &mut Context<Self>) -> $response {
                $make(self.save(time))
            }
        }
    )*};
}

saves! {
    InContext: ResponseActFuture<Self, u64> = |save| Box::pin(fut::wrap_future(save));
    InTask: ResponseFuture<u64> = Box::pin;
    MaybeInContext: ActorResponse<Self, u64> = |save| ActorResponse::r#async(fut::wrap_future(save));
    MaybeInTask: Response<u64> = Response::fut;
}

fn saver(saved: &Arc<AtomicU64>, journal: &Journal) -> Child<Saver> {
    let saved = saved.clone();
    let journal = journal.clone();
    Child::new("saver", move |_| Saver { saved: saved.clone(), journal: journal.clone() })
}

#[test]
fn a_drain_finishes_asynchronous_handlers() {
    TestKit::run(1, async |kit| {
        let sends: [fn(&actix_supervision::Address<Saver>) -> bool; 5] = [
            |saver| saver.tell(InContext(SECOND)).is_ok(),
            |saver| saver.tell(InTask(SECOND)).is_ok(),
            |saver| saver.tell(MaybeInContext(SECOND)).is_ok(),
            |saver| saver.tell(MaybeInTask(SECOND)).is_ok(),
            |saver| saver.recipient().try_send(InContext(SECOND)).is_ok(),
        ];
        for send in sends {
            let saved = Arc::default();
            let child = saver(&saved, &Journal::new());
            let address = child.address();
            let app = kit.start(Tree::new("top").child(child)).await.expect("it starts");
            assert!((0..100).all(|_| send(&address)));
            let began = kit.elapsed();
            app.shutdown().await.expect("it stops");
            assert_eq!((saved.load(Ordering::SeqCst), address.metrics().dropped), (100, 0));
            assert_eq!(kit.elapsed() - began, SECOND, "the drain ends with the last answer");
        }
    });
}

#[test]
fn a_drain_counts_the_handlers_that_take_too_long_and_runs_the_hooks() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let child = saver(&Arc::default(), &journal);
        let address = child.address();
        let app = kit.start(Tree::new("top").child(child)).await.expect("it starts");
        let shutdown = async {
            kit.settle().await;
            app.shutdown().await.expect("it stops");
        };
        let (quick, slow, ()) =
            tokio::join!(address.ask(InContext(SECOND)), address.ask(InContext(60 * SECOND)), shutdown);
        assert_eq!((quick.ok(), slow.ok()), (Some(1), None));
        assert_eq!(address.metrics().dropped, 1);
        assert_eq!(journal.text(), "stopped");
    });
}

#[test]
fn tolerated_bad_messages_delay_nothing() {
    TestKit::run(1, async |kit| {
        let (child, a) = worker("a");
        let tree = Tree::new("top").policy(no_restarts()).child(child.tolerate_bad_messages());
        let app = kit.start(tree).await.expect("it starts");
        let began = kit.elapsed();
        let request = |number| match number % 20 {
            0 => Do::Fail,
            1 if number < 100 => Do::Panic,
            _ => Do::Nothing,
        };
        let answers = join_all((0..1000).map(|number| a.ask(request(number)))).await;
        assert_eq!(answers.iter().filter(|answer| answer.is_err()).count(), 5);
        assert_eq!(kit.status("top/a").restarts, 55);
        assert_eq!(kit.elapsed(), began);

        a.tell(Do::Panic).expect("there is room");
        kit.settle().await;
        kit.panic("top/a");
        let exit = app.run_until(pending::<()>()).await;
        assert!(matches!(exit, Err(Exit::GaveUp(_))), "a failure without a message counts: {exit:?}");
    });
}

/// If an event cost time for each waiting child, this would take hours: every child is up at a moment of its own.
#[test]
fn many_children_start_and_stop() {
    const COUNT: u64 = 50_000;
    TestKit::run(1, async |kit| {
        let child = |number: u64, delay: u64| {
            let build = move |_| async move {
                sleep(ms(delay)).await;
                Ok::<_, String>(new_worker(1))
            };
            Child::prepared(number.to_string(), build)
        };
        let tree = (0..COUNT).fold(Tree::new("top"), |tree, number| tree.child(child(number, 0)));
        let app = kit.start(tree.hang_timeout(Duration::MAX)).await.expect("it starts");
        let starts: Vec<_> =
            (0..COUNT).map(|number| app.root().start_child(child(COUNT + number, number))).collect();
        for start in starts {
            assert_eq!(start.await, Ok(1));
        }
        assert_eq!(app.status().children.len() as u64, 2 * COUNT);
        app.shutdown().await.expect("it stops");
    });
}
