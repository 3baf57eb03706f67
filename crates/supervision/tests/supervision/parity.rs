//! Runs the same tests against actix and this crate: `SyncArbiter` and a pool, and the recipients of both.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "they are the subject of the comparison"
)]

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Barrier, mpsc};
use std::thread;

use actix::prelude::*;
use actix_supervision::{Child, Tree};
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::support::{Journal, fixed_delays, ms};
use crate::worker::SECOND;

/// Each is answered with the number of jobs that its actor has taken.
#[derive(Message)]
#[rtype(result = "u64")]
enum Job {
    Run(Box<dyn FnOnce() + Send>),
    Stop,
}

fn job(work: impl FnOnce() + Send + 'static) -> Job {
    Job::Run(Box::new(work))
}

fn note(journal: &Journal, number: u64) -> Job {
    let journal = journal.clone();
    job(move || journal.note(number.to_string()))
}

/// Like the blocking client of a database, it has a runtime inside.
struct Connection(Runtime);

impl Connection {
    fn open() -> Self {
        let connection = Self(Builder::new_current_thread().enable_all().build().expect("a runtime"));
        connection.query();
        connection
    }

    fn query(&self) {
        self.0.block_on(async { sleep(ms(1)).await });
    }
}

macro_rules! actors {
    ($($actor:ident in $context:ident),*) => {$(
        #[derive(Default)]
        struct $actor(u64, Option<Connection>);

        impl Actor for $actor {
            type Context = $context<Self>;

            fn started(&mut self, _: &mut Self::Context) {
                self.1.iter().for_each(Connection::query);
            }

            fn stopped(&mut self, _: &mut Self::Context) {
                self.1.iter().for_each(Connection::query);
            }
        }

        impl Handler<Job> for $actor {
            type Result = u64;

            fn handle(&mut self, job: Job, context: &mut Self::Context) -> u64 {
                match job {
                    Job::Run(work) => work(),
                    Job::Stop => context.stop(),
                }
                self.0 += 1;
                self.0
            }
        }
    )*};
}

actors!(Blocking in SyncContext, Ordinary in Context);

/// An address of either library.
struct Subject {
    new_recipient: Box<dyn Fn() -> Recipient<Job> + Send + Sync>,
    tell: Box<dyn Fn(Job)>,
    end: LocalBoxFuture<'static, ()>,
}

impl Subject {
    fn recipient(&self) -> Recipient<Job> {
        (self.new_recipient)()
    }

    fn of_actix<A>(address: Addr<A>) -> Self
    where
        A: Handler<Job, Context: actix::dev::ToEnvelope<A, Job>>,
    {
        let for_tell = address.clone();
        let for_end = address.clone();
        Self {
            new_recipient: Box::new(move || address.clone().recipient()),
            tell: Box::new(move |job| for_tell.do_send(job)),
            end: Box::pin(async move { assert!(for_end.send(Job::Stop).await.is_ok()) }),
        }
    }

    async fn of_tree(child: Child<Ordinary>, tree: impl FnOnce(Child<Ordinary>) -> Tree) -> Self {
        let address = child.address();
        let for_tell = child.address();
        // A restart with a delay makes the test fail.
        let day = 86_400 * SECOND;
        let app = tree(child).policy(fixed_delays().delays(day, day, day)).start().await.expect("it starts");
        Self {
            new_recipient: Box::new(move || address.recipient()),
            tell: Box::new(move |job| for_tell.tell(job).expect("there is room")),
            end: Box::pin(async move { app.shutdown().await.expect("it stops") }),
        }
    }
}

fn check(name: &str, subject: impl Future<Output = Subject>, test: impl AsyncFn(Subject)) {
    println!("testing {name}");
    let run = async { timeout(300 * SECOND, async { test(subject.await).await }).await };
    System::new().block_on(run).expect("the test is not stuck");
}

fn with_actors(test: impl AsyncFn(Subject)) {
    check("an actor of actix", async { Subject::of_actix(Ordinary(0, None).start()) }, &test);
    let child = Child::new("a", |_| Ordinary(0, None)).capacity(16).shutdown_timeout(300 * SECOND);
    check("a child", Subject::of_tree(child, |child| Tree::new("top").child(child)), &test);
}

fn with_pools(workers: usize, test: impl AsyncFn(Subject)) {
    let start = || SyncArbiter::start(workers, || Blocking(0, Some(Connection::open())));
    check("a SyncArbiter", async { Subject::of_actix(start()) }, &test);
    let child = Child::new("pool", |_| Ordinary(0, Some(Connection::open())));
    check("a pool", Subject::of_tree(child, |child| child.pool(workers)), &test);
}

fn with_all(test: impl AsyncFn(Subject)) {
    with_actors(&test);
    with_pools(1, &test);
}

#[test]
fn the_recipients_of_an_address_are_equal() {
    with_all(async |subject| {
        let other = Child::new("other", |_| Ordinary(0, None));
        let recipients = [subject.recipient(), subject.recipient(), other.address().recipient()];
        assert_eq!(recipients[0], recipients[1]);
        assert_eq!(HashSet::from(recipients).len(), 2);
    });
}

#[test]
fn a_weak_recipient_lives_as_long_as_the_address() {
    with_all(async |subject| {
        let weak = subject.recipient().downgrade();
        sleep(ms(1)).await;
        assert_eq!(weak.upgrade().expect("the actor lives").send(job(|| {})).await, Ok(1));
    });
}

#[test]
fn a_recipient_needs_neither_a_runtime_nor_the_thread_that_made_it() {
    with_all(async |subject| {
        let recipient = thread::spawn(subject.new_recipient).join().expect("it does not panic");
        assert_eq!(recipient.send(job(|| {})).await, Ok(1));
    });
}

#[test]
fn messages_keep_their_order_across_recipients_and_the_address() {
    with_all(async |subject| {
        let journal = Journal::new();
        subject.recipient().do_send(note(&journal, 1));
        (subject.tell)(note(&journal, 2));
        subject.recipient().try_send(note(&journal, 3)).expect("there is room");
        let last = subject.recipient();
        (0..2000).for_each(|_| last.do_send(job(|| {})));
        assert_eq!(subject.recipient().send(note(&journal, 4)).await, Ok(2004));
        assert_eq!(journal.text(), "1 2 3 4");
    });
}

#[test]
fn recipients_are_disconnected_at_the_end() {
    with_actors(async |subject| {
        let early = subject.recipient();
        assert!(early.connected());
        subject.end.await;
        for recipient in [early, (subject.new_recipient)()] {
            assert!(!recipient.connected());
            assert!(matches!(recipient.try_send(job(|| {})), Err(SendError::Closed(_))));
            assert_eq!(recipient.send(job(|| {})).await, Err(MailboxError::Closed));
        }
    });
}

#[test]
fn messages_that_were_sent_before_the_end_are_handled() {
    with_actors(async |subject| {
        let journal = Journal::new();
        let recipient = subject.recipient();
        (0..3000).for_each(|number| recipient.do_send(note(&journal, number)));
        subject.end.await;
        assert_eq!(journal.take(), Vec::from_iter((0..3000).map(|number| number.to_string())));
    });
}

#[test]
fn try_send_is_refused_until_there_is_room() {
    with_actors(async |subject| {
        let recipient = subject.recipient();
        assert_eq!((0..100).filter(|_| recipient.try_send(job(|| {})).is_ok()).count(), 16);
        assert_eq!(recipient.send(job(|| {})).await, Ok(17));
        assert!(recipient.try_send(job(|| {})).is_ok());
    });
}

#[test]
fn a_request_that_timed_out_is_withdrawn() {
    with_pools(1, async |subject| {
        let (release, released) = mpsc::channel();
        (subject.tell)(job(move || released.recv().expect("the test goes on")));
        assert_eq!(subject.recipient().send(job(|| {})).timeout(ms(1)).await, Err(MailboxError::Timeout));
        release.send(()).expect("the worker waits");
        assert_eq!(subject.recipient().send(job(|| {})).await, Ok(2));
    });
}

#[test]
fn a_recipient_reaches_every_free_worker() {
    with_pools(3, async |subject| {
        for _ in 0..50 {
            let barrier = Arc::new(Barrier::new(3));
            let meet = |_| {
                let barrier = barrier.clone();
                subject.recipient().send(job(move || _ = barrier.wait()))
            };
            assert!(join_all((0..3).map(meet)).await.iter().all(Result::is_ok));
        }
    });
}

impl Supervised for Ordinary {}
impl SystemService for Ordinary {}

#[test]
fn workers_belong_to_the_system_of_the_program() {
    with_pools(2, async |subject| {
        let system = System::current().id();
        let calls = Arc::new(AtomicU64::new(0));
        for _ in 0..20 {
            let calls = calls.clone();
            let call = move || {
                assert_eq!(System::current().id(), system);
                Ordinary::from_registry().do_send(job(move || _ = calls.fetch_add(1, Ordering::SeqCst)));
            };
            subject.recipient().send(job(call)).await.expect("it answers");
        }
        assert_eq!(Ordinary::from_registry().send(job(|| {})).await, Ok(21));
        assert_eq!(calls.load(Ordering::SeqCst), 20);
    });
}

#[test]
fn workers_may_make_blocking_calls() {
    with_pools(1, async |subject| {
        let program = Handle::current();
        let (send, receive) = oneshot::channel();
        send.send(()).expect("the receiver exists");
        let calls = [
            job(|| Connection::open().query()),
            job(move || program.block_on(async { sleep(ms(1)).await })),
            job(move || receive.blocking_recv().expect("it was sent")),
            job(|| match Handle::try_current() {
                Ok(runtime) => runtime.block_on(sleep(ms(1))),
                Err(_) => Connection::open().query(),
            }),
        ];
        for (count, call) in (1..).zip(calls) {
            assert_eq!(subject.recipient().send(call).await, Ok(count));
        }
    });
}

#[test]
fn a_worker_that_stops_itself_is_replaced_without_a_delay() {
    with_pools(1, async |subject| {
        for _ in 0..20 {
            assert_eq!(subject.recipient().send(Job::Stop).await, Ok(1));
        }
    });
}
