//! A program with remote actors, and the rules for what its processes record. The simulation runs it, and so does a
//! test with real processes.
//!
//! Each process exposes a worker, offers a singleton, and sends numbered messages to both names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, Handler, Message, WrapFuture};
use actix_supervision::{Child, Fail, Registry, RestartPolicy, Tree, TreeRef};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::client::{Client, Fence};
use crate::remote::{Bridge, BridgeOptions, Error, Remote, RemoteMessage};

/// The names of the worker and of the singleton.
pub const NAMES: [&str; 2] = ["worker", "app/planner"];
/// The key to which the singleton keeps appending its fencing token.
pub const PLANS: &str = "plans";
/// Stands for the name in the messages of a balanced handle to the workers.
const BALANCED: usize = NAMES.len();
const PLAN_INTERVAL: Duration = Duration::from_millis(300);
/// How long the callers of an overload wait, by a deadline or by a timeout of their own.
const OVERLOAD_PATIENCE: Duration = Duration::from_millis(300);

/// Identifies a message: the number of its process, the position of its name in [`NAMES`], and a number that grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Message, Serialize, Deserialize)]
#[rtype(result = "Numbered")]
pub struct Numbered(pub u64, pub usize, pub u64);

impl RemoteMessage for Numbered {
    const NAME: &str = "numbered";
}

/// What a process records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// An actor has handled a message. The actor is named by its process, and its fencing token or 0.
    Handled((u64, u64), Numbered),
    /// An ask has returned this reply.
    Answered(Numbered, Numbered),
    /// A message has failed as not delivered.
    NotDelivered(Numbered),
    /// A message has failed with an unknown outcome.
    Maybe(Numbered),
}

/// Records an event before it returns.
pub type Recorder = Arc<dyn Fn(Event) + Send + Sync>;

#[derive(Clone)]
struct Receiver {
    process: u64,
    record: Recorder,
    /// The client of a singleton, and its fence.
    planner: Option<(Client, Fence)>,
}

impl Actor for Receiver {
    type Context = Context<Receiver>;

    fn started(&mut self, context: &mut Context<Receiver>) {
        let Some((client, fence)) = self.planner.clone() else { return };
        let plan = async move {
            let client = client.fenced(fence.clone());
            loop {
                let _ = client.append(PLANS, format!("{}\n", fence.token)).await;
                sleep(PLAN_INTERVAL).await;
            }
        };
        context.spawn(plan.into_actor(self));
    }
}

impl Handler<Numbered> for Receiver {
    type Result = actix::MessageResult<Numbered>;

    fn handle(&mut self, message: Numbered, context: &mut Context<Receiver>) -> Self::Result {
        let token = self.planner.as_ref().map_or(0, |(_, fence)| fence.token);
        (self.record)(Event::Handled((self.process, token), message));
        // A slow actor with a small mailbox lets messages wait in their connections.
        match fastrand::Rng::with_seed(message.0 ^ message.2).u8(..200) {
            0 => context.fail("injected failure"),
            1 if message.2.is_multiple_of(8) => context.wait(sleep(Duration::from_secs(7)).into_actor(self)),
            1 => context.wait(sleep(Duration::from_millis(1500)).into_actor(self)),
            2..40 => context.wait(sleep(Duration::from_millis(30)).into_actor(self)),
            _ => {}
        }
        actix::MessageResult(message)
    }
}

/// The running program of one process.
#[derive(Clone)]
pub struct Program {
    /// Its root supervisor.
    pub tree: TreeRef,
    /// Its actors, for injecting panics.
    pub registry: Arc<Registry>,
    pub(super) bridge: Bridge,
}

impl Program {
    /// Starts the program on this thread. `process` must be unique, and is also the seed.
    pub async fn start(client: Client, process: u64, options: BridgeOptions, record: Recorder) -> Program {
        let bridge = Bridge::bind(&client, options).await.expect("the bridge has a free port");
        let receiver = Receiver { process, record: record.clone(), planner: None };
        let worker = {
            let receiver = receiver.clone();
            Child::new("worker", move |_| receiver.clone()).capacity(2)
        };
        let exposed = bridge.expose(NAMES[0], &worker.address()).accept::<Numbered>();
        let planner = move |fence| Receiver { planner: Some((client.clone(), fence)), ..receiver.clone() };
        let singleton =
            bridge.singleton(NAMES[1], planner).accept::<Numbered>().configure(|child| child.capacity(2));
        let policy = RestartPolicy::intensity(u32::MAX, Duration::from_secs(1));
        let tree = Tree::new("app").policy(policy).on_give_up(|_| {});
        let registry = Registry::new(process);
        let tree =
            tree.child(bridge.child()).child(worker).child(exposed).child(singleton).start_in(&registry);
        for (name, text) in NAMES.into_iter().enumerate() {
            spawn_local(keep_sending(bridge.remote(text), Numbered(process, name, 0), record.clone()));
        }
        spawn_local(keep_sending(bridge.remote(NAMES[0]).balanced(), Numbered(process, BALANCED, 0), record));
        Program { tree, registry, bridge }
    }

    /// Makes one of the actors panic, which may be one of the bridge.
    pub fn inject_panic(&self, random: &mut fastrand::Rng) {
        if let Some(path) = random.choice(self.registry.actors()) {
            let _ = self.registry.crash(&path, super::panics::INJECTED_PANIC);
        }
    }
}

async fn keep_sending(remote: Remote<Numbered>, mut message: Numbered, record: Recorder) {
    let mut random = fastrand::Rng::with_seed(message.0.wrapping_mul(2) + message.1 as u64);
    loop {
        for _ in 0..random.u8(1..8) {
            message.2 += 1;
            let remote =
                remote.with_deadline(Duration::from_millis([20, 500, 10_000, 10_000][random.usize(..4)]));
            // Tasks first run in the order in which they were spawned, so the messages are queued in that order.
            spawn_local(send(remote, message, random.u8(..10), record.clone()));
        }
        if random.u8(..100) == 0 {
            // An overload, of which the actor can handle a small part in time.
            let has_deadline = random.bool();
            let hasty = if has_deadline { remote.with_deadline(OVERLOAD_PATIENCE) } else { remote.clone() };
            let patience = if has_deadline { Duration::MAX } else { OVERLOAD_PATIENCE };
            let batch = [5, 300][random.usize(..2)];
            for number in 1..=300 {
                message.2 += 1;
                spawn_local(timeout(patience, send(hasty.clone(), message, u8::MAX, record.clone())));
                if number % batch == 0 {
                    sleep(Duration::from_millis(15)).await;
                }
            }
        }
        sleep(Duration::from_millis(random.u64(..800))).await;
    }
}

async fn send(remote: Remote<Numbered>, message: Numbered, way: u8, record: Recorder) {
    let outcome = match way {
        0..3 => remote.tell(message),
        3..5 => remote.send(message).await,
        // This caller gives up.
        5 => timeout(Duration::from_millis(10), remote.ask(message)).await.map_or(Ok(()), |it| it.map(drop)),
        _ => remote.ask(message).await.map(|reply| record(Event::Answered(message, reply))),
    };
    match outcome {
        Ok(()) => {}
        Err(Error::NotDelivered(_)) => record(Event::NotDelivered(message)),
        Err(Error::Maybe(_)) => record(Event::Maybe(message)),
    }
}

/// Checks the events of all processes, and the value of [`PLANS`]. The events of each process are in order.
///
/// # Errors
/// The rule that is violated, and how.
pub fn check(events: &[Event], plans: &[u8]) -> Result<(), (&'static str, String)> {
    let mut handled = BTreeSet::new();
    let mut newest = BTreeMap::new();
    for event in events {
        let Event::Handled(actor, message @ Numbered(process, name, number)) = *event else { continue };
        if !handled.insert(message) {
            return Err(("at most once", format!("{message:?} was handled twice")));
        }
        if let Some(earlier) = newest
            .insert((actor, process, name), number)
            .filter(|earlier| *earlier > number && name != BALANCED)
        {
            return Err(("in order", format!("{actor:?} has handled {message:?} after number {earlier}")));
        }
    }
    for event in events {
        match event {
            Event::NotDelivered(message) if handled.contains(message) => {
                return Err(("not delivered means not handled", format!("{message:?} was handled")));
            }
            Event::Answered(message, reply) if message != reply || !handled.contains(message) => {
                return Err(("a reply is that of its message", format!("{message:?} got {reply:?}")));
            }
            _ => {}
        }
    }
    let tokens: Vec<u64> =
        String::from_utf8_lossy(plans).lines().filter_map(|line| line.parse().ok()).collect();
    match tokens.windows(2).find(|pair| pair[0] > pair[1]) {
        Some(pair) => {
            Err(("one fenced writer", format!("token {} has written after token {}", pair[1], pair[0])))
        }
        None => Ok(()),
    }
}

/// Whether these events have an answer from each name to this process.
pub fn has_answers(events: &[Event], process: u64) -> bool {
    (0..=BALANCED).all(|name| {
        events.iter().any(|event| matches!(event, Event::Answered(it, _) if (it.0, it.1) == (process, name)))
    })
}
