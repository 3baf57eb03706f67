//! The property that every accepted message is handled once or counted once, in random trees with random faults.
//!
//! `SUPERVISION_SEEDS` sets the number of runs.

use std::collections::HashSet;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{Address, Child, Fail, NoAnswer, Restart, Strategy, TestKit, Tree};
use fastrand::Rng;
use futures_util::FutureExt;
use tokio::task::{spawn_local, yield_now};
use tokio::time::sleep;

use crate::support::ms;
use crate::worker::SECOND;

fn seeds() -> u64 {
    std::env::var("SUPERVISION_SEEDS").map_or(500, |count| count.parse().expect("a number of seeds"))
}

/// What the senders and the handlers saw.
#[derive(Default)]
struct Ledger {
    next_id: AtomicU64,
    accepted: AtomicU64,
    handled: Mutex<Vec<u64>>,
}

impl Ledger {
    fn check(&self, address: &Address<Server>, seed: u64) {
        let handled = self.handled.lock().unwrap();
        let metrics = address.metrics();
        assert_eq!(handled.iter().collect::<HashSet<_>>().len(), handled.len(), "seed {seed}");
        let settled = handled.len() as u64 + metrics.dropped + metrics.panicked;
        assert_eq!((self.accepted.load(SeqCst), metrics.queued), (settled, 0), "seed {seed}: {metrics:?}");
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Panic,
    PanicInFuture,
    Fail,
    Stop,
}

const ALL_FAULTS: &[Fault] = &[Fault::Panic, Fault::PanicInFuture, Fault::Fail, Fault::Stop];

struct Work {
    id: u64,
    ledger: Arc<Ledger>,
    fault: Option<Fault>,
    time: Duration,
}

impl Work {
    fn begin(&self, context: &mut Context<Server>) {
        match self.fault {
            // Unlike `panic!`, this prints nothing.
            Some(Fault::Panic) => resume_unwind(Box::new("on request")),
            Some(Fault::Fail) => context.fail("on request"),
            Some(Fault::Stop) => context.stop(),
            Some(Fault::PanicInFuture) | None => {}
        }
    }

    fn finish(self) {
        self.ledger.handled.lock().unwrap().push(self.id);
    }

    async fn finish_later(self) {
        if !self.time.is_zero() {
            sleep(self.time).await;
        }
        if self.fault == Some(Fault::PanicInFuture) {
            resume_unwind(Box::new("on request"));
        }
        self.finish();
    }
}

struct Server;

impl Actor for Server {
    type Context = Context<Self>;
}

macro_rules! handlers {
    ($($message:ident: $response:ty = |$work:ident| $make:expr;)*) => {$(
        #[derive(Message)]
        #[rtype(result = "()")]
        struct $message(Work);

        impl Handler<$message> for Server {
            type Result = $response;

            fn handle(&mut self, $message($work): $message, context: &mut Context<Self>) -> Self::Result {
                $work.begin(context);
                $make
            }
        }
    )*};
}

handlers! {
    AtOnce: () = |work| work.finish();
    Atomic: AtomicResponse<Self, ()> = |work| AtomicResponse::new(Box::pin(fut::wrap_future(work.finish_later())));
    InContext: ResponseActFuture<Self, ()> = |work| Box::pin(fut::wrap_future(work.finish_later()));
    InTask: ResponseFuture<()> = |work| Box::pin(work.finish_later());
    MaybeInContext: ActorResponse<Self, ()> = |work| ActorResponse::r#async(fut::wrap_future(work.finish_later()));
    MaybeInTask: Response<()> = |work| Response::fut(work.finish_later());
}

#[derive(Clone, Copy)]
enum Way {
    Tell,
    Send,
    Ask,
    TrySend,
    DoSend,
    Request,
    Weak,
    Withdrawn,
}

/// The ways whose result says whether the message was accepted. Only they can be checked across threads.
const CONFIRMED_WAYS: &[Way] = &[Way::Tell, Way::Send, Way::Ask, Way::TrySend, Way::Weak];
const OTHER_WAYS: &[Way] = &[Way::DoSend, Way::Request];

/// Returns whether the message was accepted.
async fn send<M>(address: &Address<Server>, message: M, way: Way) -> bool
where
    Server: Handler<M>,
    M: Message<Result = ()> + Send + 'static,
{
    let connected = || Some(address.recipient()).filter(Recipient::connected);
    match way {
        Way::Tell => address.tell(message).is_ok(),
        Way::Send => address.send(message).await.is_ok(),
        Way::Ask => !matches!(address.ask(message).await, Err(NoAnswer::Closed(_))),
        Way::TrySend => address.recipient().try_send(message).is_ok(),
        Way::Weak => {
            let weak = address.recipient().downgrade();
            weak.upgrade().is_some_and(|recipient| recipient.try_send(message).is_ok())
        }
        Way::DoSend => connected().map(|recipient| recipient.do_send(message)).is_some(),
        Way::Request => connected().map(|recipient| spawn_local(recipient.send(message))).is_some(),
        Way::Withdrawn => connected().map(|recipient| recipient.send(message).now_or_never()).is_some(),
    }
}

/// What a sender draws its messages from.
#[derive(Clone)]
struct Load {
    address: Address<Server>,
    ledger: Arc<Ledger>,
    ways: Vec<Way>,
    faults: &'static [Fault],
    asynchronous: bool,
    longest_ms: u64,
}

impl Load {
    fn new(child: &Child<Server>, ways: &[&[Way]]) -> Self {
        Self {
            address: child.address(),
            ledger: Arc::default(),
            ways: ways.concat(),
            faults: ALL_FAULTS,
            asynchronous: true,
            longest_ms: 50,
        }
    }

    async fn run(self, mut rng: Rng, messages: u32) {
        let Self { address, ledger, .. } = &self;
        for _ in 0..messages {
            let work = Work {
                id: ledger.next_id.fetch_add(1, SeqCst),
                ledger: ledger.clone(),
                fault: rng.choice(self.faults).copied().filter(|_| rng.u8(..15) == 0),
                time: ms(rng.u64(..=self.longest_ms)),
            };
            let way = *rng.choice(&self.ways).expect("there are ways");
            let is_accepted = match self.asynchronous.then(|| rng.u8(..7)) {
                Some(0) => send(address, Atomic(work), way).await,
                Some(1) => send(address, InContext(work), way).await,
                Some(2) => send(address, InTask(work), way).await,
                Some(3) => send(address, MaybeInContext(work), way).await,
                Some(4) => send(address, MaybeInTask(work), way).await,
                _ => send(address, AtOnce(work), way).await,
            };
            ledger.accepted.fetch_add(is_accepted.into(), SeqCst);
        }
    }
}

fn server(rng: &mut Rng) -> Child<Server> {
    let start = ms(10 * rng.u64(..2));
    let build = move |_| async move {
        if !start.is_zero() {
            sleep(start).await;
        }
        Ok::<_, String>(Server)
    };
    Child::prepared("server", build).capacity([1, 3, 20, usize::MAX][rng.usize(..4)])
}

/// Lets a few turns or some time pass.
async fn pause(rng: &mut Rng) {
    if rng.bool() {
        sleep(ms(rng.u64(..100))).await;
    }
    for _ in 0..rng.u8(..4) {
        yield_now().await;
    }
}

#[test]
fn every_accepted_message_is_handled_or_counted() {
    for seed in 0..seeds() {
        TestKit::run(seed, async |kit| {
            let mut rng = Rng::with_seed(seed);
            let mut child = server(&mut rng).drain(rng.u8(..5) > 0).shutdown_timeout(ms(rng.u64(..500)));
            if rng.bool() {
                child = child.tolerate_bad_messages();
            }
            let load = Load::new(&child, &[CONFIRMED_WAYS, OTHER_WAYS, &[Way::Withdrawn]]);
            let sibling = Child::new("1", |_| Server);
            let restart = [Restart::Permanent, Restart::Transient, Restart::Temporary][rng.usize(..3)];
            let below = match rng.u8(..3) {
                0 => child.pool(rng.usize(1..4)),
                1 => Tree::new("server").child(child.restart(restart)).child(sibling),
                _ => Tree::new("server").child(sibling.at(&load.address)).child(child.restart(restart)),
            };
            let strategy = [Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne][rng.usize(..3)];
            let supervisor = below.handle();
            let tree = Tree::new("top").hang_timeout(SECOND).child(below.strategy(strategy));
            let app = kit.start(tree).await.expect("it starts");
            let mut senders = Vec::new();
            for _ in 0..rng.u8(1..12) {
                senders.push(spawn_local(load.clone().run(rng.fork(), 20)));
                pause(&mut rng).await;
                match (rng.u8(..16), kit.random_actor()) {
                    (0, Some(actor)) => kit.panic(&actor),
                    (1, Some(actor)) => kit.hang(&actor),
                    (2, _) => drop(app.registry().crash("top/server", "on request")),
                    (3, _) => drop(supervisor.stop_child(["1", "server"][rng.usize(..2)])),
                    _ => {}
                }
            }
            app.root().shutdown().await;
            for sender in senders {
                sender.await.expect("it does not panic");
            }
            // A `ResponseFuture` may outlive its actor.
            kit.advance(SECOND).await;
            load.ledger.check(&load.address, seed);
        });
    }
}

/// A tree that dropped and counted everything would pass the test above.
#[test]
fn with_enough_time_only_bad_messages_are_lost() {
    for seed in 0..seeds() {
        TestKit::run(seed, async |kit| {
            let mut rng = Rng::with_seed(seed);
            let child = server(&mut rng).tolerate_bad_messages().shutdown_timeout(Duration::MAX);
            // A bad message also costs the asynchronous handlers in progress, so a run has only one of the two.
            let asynchronous = rng.u8(..4) == 0;
            let faults: &[Fault] = if asynchronous { &[] } else { &[Fault::Panic, Fault::Fail] };
            let load = Load { faults, asynchronous, ..Load::new(&child, &[CONFIRMED_WAYS, OTHER_WAYS]) };
            let top = Tree::new("top");
            let tree = if rng.bool() { top.child(child.pool(rng.usize(1..4))) } else { top.child(child) };
            let app = kit.start(tree).await.expect("it starts");
            let senders = [(); 8].map(|()| spawn_local(load.clone().run(rng.fork(), 20)));
            pause(&mut rng).await;
            app.shutdown().await.expect("it stops");
            for sender in senders {
                sender.await.expect("it does not panic");
            }
            load.ledger.check(&load.address, seed);
            assert_eq!(load.address.metrics().dropped, 0, "seed {seed}");
        });
    }
}

/// Uses real time and real threads.
#[test]
fn no_message_slips_through_while_a_pool_shuts_down() {
    for seed in 0..seeds() / 25 {
        System::new().block_on(async {
            let mut rng = Rng::with_seed(seed);
            let child = server(&mut rng).tolerate_bad_messages().drain(rng.bool());
            let load = Load { longest_ms: 1, ..Load::new(&child, &[CONFIRMED_WAYS]) };
            let app = child.pool(2).start().await.expect("it starts");
            let senders = [rng.fork(), rng.fork(), rng.fork()].map(|rng| {
                let load = load.clone();
                thread::spawn(move || System::new().block_on(load.run(rng, 200)))
            });
            let sent_before = rng.u64(..200);
            while load.ledger.next_id.load(SeqCst) < sent_before {
                sleep(ms(1)).await;
            }
            app.shutdown().await.expect("it stops");
            let at_end = load.address.metrics();
            senders.into_iter().for_each(|sender| sender.join().expect("it does not panic"));
            load.ledger.check(&load.address, seed);
            assert_eq!(load.address.metrics().dropped, at_end.dropped, "seed {seed}");
        });
    }
}
