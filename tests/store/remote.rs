//! Remote actors and singletons, in virtual time. So the durations here are exact, and take no time.

mod deploys;
mod intruders;
mod overload;
mod restarts;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{AnyChild, Child, Registry, Tree, TreeRef};
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate::Client;
use quorate::client::{Bytes, Fence, Range};
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::remote::{Bridge, BridgeOptions, Error, Monitor, Presence, Reason, RemoteMessage};
use quorate::sim::TestCluster;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

const TTL: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Message, Serialize, Deserialize)]
#[rtype(result = "Answer")]
enum Request {
    Note(u64),
    Echo(Option<Option<Bytes>>),
    /// The actor takes no message for this many seconds.
    Pause(u64),
    /// The reply has this many bytes.
    Produce(usize),
    Panic,
}

impl RemoteMessage for Request {
    const NAME: &str = "test.request";
}

/// The name of the process that has handled a request, and a value.
#[derive(Debug, PartialEq, MessageResponse, Serialize, Deserialize)]
struct Answer(String, Option<Option<Bytes>>);

/// The notes of all actors, in the order in which they were handled.
type Notes = Arc<Mutex<Vec<u64>>>;

struct Worker {
    host: String,
    notes: Notes,
    /// Counts the actors that exist.
    _alive: Arc<()>,
}

impl Actor for Worker {
    type Context = Context<Worker>;
}

impl Handler<Request> for Worker {
    type Result = Answer;

    fn handle(&mut self, request: Request, context: &mut Context<Worker>) -> Answer {
        let mut value = None;
        match request {
            Request::Note(number) => self.notes.lock().push(number),
            Request::Echo(echoed) => value = echoed,
            Request::Pause(seconds) => context.wait(sleep(Duration::from_secs(seconds)).into_actor(self)),
            Request::Produce(bytes) => value = Some(Some(vec![0; bytes].into())),
            Request::Panic => panic!("injected panic"),
        }
        Answer(self.host.clone(), value)
    }
}

#[derive(Clone)]
struct World {
    cluster: Cluster,
    notes: Notes,
    alive: Arc<()>,
}

struct Process {
    host: String,
    client: Client,
    bridge: Bridge,
    tree: TreeRef,
    registry: Arc<Registry>,
}

fn in_world(nodes: u64, test: impl AsyncFnOnce(World)) {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, nodes));
        cluster.wait_for_leader(TTL).await.expect("a leader is elected");
        test(World { cluster, notes: Notes::default(), alive: Arc::default() }).await;
    });
}

impl World {
    async fn process(&self, host: &str) -> Process {
        let client = self.cluster.client(host, |_| {}).await.unwrap();
        let bridge = Bridge::bind(&client, BridgeOptions::default()).await.unwrap();
        let registry = Registry::new(1);
        let tree = Tree::new("app").hang_timeout(Duration::MAX).on_give_up(|_| {});
        let tree = tree.child(bridge.child()).start_in(&registry);
        tree.ready().await.unwrap();
        Process { host: host.to_owned(), client, bridge, tree, registry }
    }

    fn factory<T>(&self, process: &Process) -> impl Fn(T) -> Worker + use<T> {
        let World { notes, alive, .. } = self;
        let (host, notes, alive) = (process.host.clone(), notes.clone(), Arc::downgrade(alive));
        move |_| Worker {
            host: host.clone(),
            notes: notes.clone(),
            _alive: alive.upgrade().unwrap_or_default(),
        }
    }

    /// Starts a worker with a small mailbox under a name.
    async fn expose(&self, process: &Process, name: &str) {
        let factory = self.factory(process);
        let worker = Child::new("worker", move |_| factory(())).capacity(4);
        let exposed = process.bridge.expose(name, &worker.address()).accept::<Request>();
        process.tree.start_child(Tree::new(name).child(worker).child(exposed)).await.unwrap();
    }

    async fn provider(&self, host: &str) -> Process {
        let process = self.process(host).await;
        self.expose(&process, "worker").await;
        process
    }

    async fn candidate(&self, host: &str) -> Process {
        let process = self.process(host).await;
        let singleton = process.bridge.singleton("one", self.factory::<Fence>(&process)).accept::<Request>();
        process.tree.start_child(singleton).await.unwrap();
        sleep(SECOND).await;
        process
    }

    fn actors(&self) -> usize {
        Arc::strong_count(&self.alive) - 1
    }

    fn cut(&self, one: &str, other: &str, cut: bool) {
        self.cluster.network().partition(&[one], &[other], cut);
    }

    fn noted(&self) -> Vec<u64> {
        self.notes.lock().clone()
    }

    fn assert_noted_up_to(&self, end: usize) {
        let noted = self.noted();
        let misplaced = (0..).zip(&noted).find(|(position, number)| position != *number);
        assert_eq!((misplaced, noted.len()), (None, end));
    }
}

impl Process {
    /// Returns the host that answers for a name.
    async fn who(&self, name: &str) -> Result<String, Error> {
        Ok(self.bridge.remote(name).ask(Request::Echo(None)).await?.0)
    }

    async fn keys(&self, prefix: &str) -> usize {
        self.client.including_locks().pages(Range::prefix(prefix)).all().await.unwrap().len()
    }
}

async fn next(monitor: &mut Monitor) -> Presence {
    timeout(6 * TTL, monitor.next()).await.expect("the presence changes").unwrap()
}

#[test]
fn local_and_remote_callers_get_the_same_results() {
    in_world(1, async |world| {
        let provider = world.provider("a").await;
        let caller = world.process("b").await;
        // A caller in the same process needs no network.
        world.cut("a", "a", true);
        for process in [&provider, &caller] {
            let worker = process.bridge.remote("worker");
            for value in [None, Some(None), Some(Some(Bytes::from(vec![7; 1_000_000])))] {
                assert_eq!(worker.ask(Request::Echo(value.clone())).await, Ok(Answer("a".to_owned(), value)));
            }
            let large = worker.ask(Request::Echo(Some(Some(vec![0; 1 << 20].into())))).await;
            assert!(matches!(large, Err(Error::NotDelivered(Reason::BadMessage(_)))), "{large:?}");
            let large = worker.ask(Request::Produce(1 << 20)).await;
            assert!(matches!(large, Err(Error::Maybe(Reason::BadReply(_)))), "{large:?}");
            assert_eq!(worker.ask(Request::Panic).await, Err(Error::Maybe(Reason::ActorEnded)));

            world.notes.lock().clear();
            (0..5000).for_each(|number| worker.tell(Request::Note(number)).unwrap());
            worker.send(Request::Note(5000)).await.unwrap();
            let asks = join_all((5001..8000).map(|number| worker.ask(Request::Note(number)))).await;
            assert!(asks.iter().all(Result::is_ok));
            world.assert_noted_up_to(8000);
        }
    });
}

#[test]
fn a_message_waits_for_a_provider_until_its_deadline() {
    in_world(1, async |world| {
        let caller = world.process("b").await;
        let worker = caller.bridge.remote("worker");
        worker.tell(Request::Note(1)).unwrap();
        let missing = Error::NotDelivered(Reason::NoProvider("worker".to_owned()));
        assert_eq!(worker.ask(Request::Note(2)).await, Err(missing));
        sleep(2 * SECOND).await;
        worker.tell(Request::Note(3)).unwrap();
        let (answer, _provider) = tokio::join!(worker.ask(Request::Note(4)), world.provider("a"));
        assert!(answer.is_ok());
        assert_eq!(world.noted(), [3, 4]);

        let invalid = caller.who("a//b").await.unwrap_err();
        assert!(matches!(invalid, Error::NotDelivered(Reason::InvalidName(_))), "{invalid}");
        caller.tree.shutdown().await;
        assert_eq!(caller.who("worker").await, Err(Error::NotDelivered(Reason::BridgeStopped)));
    });
}

#[test]
fn an_ask_that_is_given_up_leaves_the_mailbox_and_its_place_in_the_connection() {
    in_world(1, async |world| {
        let _provider = world.provider("a").await;
        let caller = world.process("b").await;
        let worker = caller.bridge.remote("worker");
        worker.ask(Request::Pause(5)).await.unwrap();
        let late = worker.with_deadline(SECOND).ask(Request::Note(1)).await;
        assert_eq!(late, Err(Error::NotDelivered(Reason::Timeout)));
        worker.ask(Request::Note(2)).await.unwrap();
        assert_eq!(world.noted(), [2]);

        // More asks are given up than a connection may have open.
        worker.ask(Request::Pause(5)).await.unwrap();
        let hasty = worker.with_deadline(SECOND);
        join_all((0..3000).map(|_| hasty.ask(Request::Echo(None)))).await;
        worker.ask(Request::Note(3)).await.unwrap();
    });
}

#[test]
fn a_clean_stop_loses_no_message_and_no_reply() {
    in_world(1, async |world| {
        let first = world.provider("a").await;
        let caller = world.process("b").await;
        world.cluster.network().set_delay("b", "a", SECOND / 10..=SECOND / 5);
        world.cluster.network().set_delay("a", "b", SECOND / 10..=SECOND / 5);
        assert_eq!(caller.who("worker").await.unwrap(), "a");
        let _second = world.provider("c").await;
        let worker = caller.bridge.remote("worker");
        let asks = join_all((0..200).map(async |number| {
            sleep(number as u32 * SECOND / 100).await;
            worker.ask(Request::Note(number)).await.unwrap().0
        }));
        let stop = async {
            sleep(SECOND / 2).await;
            first.tree.shutdown().await;
        };
        let (hosts, ()) = tokio::join!(asks, stop);
        assert_eq!((&*hosts[0], &*hosts[199]), ("a", "c"));
        world.assert_noted_up_to(200);

        // A program that only tells, and ends at once.
        let brief = world.process("d").await;
        (200..3000).for_each(|number| brief.bridge.remote("worker").tell(Request::Note(number)).unwrap());
        brief.tree.shutdown().await;
        sleep(SECOND).await;
        world.assert_noted_up_to(3000);
    });
}

#[test]
fn a_replaced_connection_delivers_nothing_after_its_successor() {
    in_world(1, async |world| {
        let _provider = world.provider("a").await;
        let caller = world.process("b").await;
        let worker = caller.bridge.remote("worker");
        worker.ask(Request::Echo(None)).await.unwrap();
        // The provider sees the reset at once, and closes the connection itself. The next test covers the eviction.
        sleep(SECOND / 2).await;
        worker.ask(Request::Pause(1)).await.unwrap();
        (0..100).for_each(|number| worker.tell(Request::Note(number)).unwrap());
        sleep(SECOND * 3 / 5).await;
        world.cluster.network().break_connections("a", "b");
        sleep(SECOND / 10).await;
        worker.ask(Request::Note(100)).await.unwrap();
        sleep(SECOND).await;
        let noted = world.noted();
        assert!(noted.is_sorted() && noted.last() == Some(&100), "{noted:?}");
    });
}

#[test]
fn a_replaced_connection_that_its_provider_thinks_open_delivers_nothing_more() {
    // With one of these pauses, the actor continues after the caller has given up the silent connection, and before
    // the provider's next heartbeat fails.
    for seconds in 9..=13 {
        in_world(1, async |world| {
            let _provider = world.provider("a").await;
            let caller = world.process("b").await;
            let set_delays = |delay| {
                world.cluster.network().set_delay("a", "b", delay..=delay);
                world.cluster.network().set_delay("b", "a", delay..=delay);
            };
            // With this delay, the caller gives up just after a heartbeat, so the next one is almost a second away.
            set_delays(SECOND / 20);
            let worker = caller.bridge.remote("worker").with_deadline(3 * TTL);
            worker.ask(Request::Echo(None)).await.unwrap();
            sleep(SECOND / 2).await;
            worker.ask(Request::Pause(seconds)).await.unwrap();
            (0..100).for_each(|number| worker.tell(Request::Note(number)).unwrap());
            sleep(SECOND / 10).await;

            // One late frame in each direction holds back all that follows it, even the end of the stream.
            set_delays(6 * TTL);
            let (stuck, ()) = tokio::join!(worker.ask(Request::Echo(None)), async {
                sleep(SECOND).await;
                set_delays(Duration::ZERO);
            });
            assert!(matches!(stuck, Err(Error::Maybe(_))), "{stuck:?}");
            worker.ask(Request::Note(100)).await.unwrap();
            sleep(SECOND).await;
            let noted = world.noted();
            assert!(noted.is_sorted() && noted.last() == Some(&100), "pause of {seconds} s: {noted:?}");
        });
    }
}

#[test]
fn a_monitor_tells_an_unreachable_provider_from_one_whose_lease_has_ended() {
    in_world(1, async |world| {
        let caller = world.process("b").await;
        let worker = caller.bridge.remote::<Request>("worker");
        let mut monitor = worker.monitor();
        assert_eq!(next(&mut monitor).await, Presence::Gone);
        let provider = world.provider("a").await;
        let Presence::Connected(member) = next(&mut monitor).await else { panic!("it is not connected") };
        assert_eq!(member.address(), provider.bridge.address());

        world.cut("a", "b", true);
        assert_eq!(next(&mut monitor).await, Presence::Unreachable(member.clone()));
        assert!(matches!(caller.who("worker").await, Err(Error::NotDelivered(Reason::Unreachable(_)))));
        world.cut("a", "b", false);
        assert_eq!(next(&mut monitor).await, Presence::Connected(member.clone()));

        world.cut("a", "n1", true);
        assert_eq!(next(&mut monitor).await, Presence::Gone);
        world.cut("a", "n1", false);
        assert!(matches!(next(&mut monitor).await, Presence::Connected(new) if new != member));
    });
}

#[test]
fn a_provider_stays_registered_behind_its_clients_own_large_values() {
    in_world(1, async |world| {
        let caller = world.process("b").await;
        let mut monitor = caller.bridge.remote::<Request>("worker").monitor();
        assert_eq!(next(&mut monitor).await, Presence::Gone);
        let provider = world.provider("a").await;
        assert!(matches!(next(&mut monitor).await, Presence::Connected(_)));
        world.cluster.network().set_bandwidth("a", "n1", Some(500_000));

        // The values take more than twice the time to live.
        let client = provider.client.with_deadline(12 * TTL);
        let puts = join_all((0..12).map(|number| client.put(format!("key{number}"), vec![7; 1_000_000])));
        tokio::select! {
            outcomes = puts => assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}"),
            presence = monitor.next() => panic!("the provider is now {presence:?}"),
        }
    });
}

#[test]
fn members_are_listed_and_called_one_by_one() {
    in_world(1, async |world| {
        let first = world.provider("a").await;
        sleep(SECOND).await;
        let caller = world.process("c").await;
        let mut members = caller.bridge.members("worker").await.unwrap();
        assert_eq!(members.next().await.unwrap().len(), 1);
        let _second = world.provider("b").await;
        let both = members.next().await.unwrap();
        let workers = Vec::from_iter(both.iter().map(|member| caller.bridge.remote("worker").to(member)));
        for (worker, host) in workers.iter().zip(["a", "b"]) {
            assert_eq!(worker.ask(Request::Echo(None)).await.unwrap().0, host);
        }

        // The end of the actor ends its name.
        first.tree.stop_child("worker").await.unwrap();
        assert_eq!(members.next().await.unwrap(), both[1..]);
        let gone = workers[0].with_deadline(None).ask(Request::Echo(None)).await;
        assert_eq!(gone, Err(Error::NotDelivered(Reason::NoProvider("worker".to_owned()))));
    });
}

#[test]
fn connections_continue_without_a_majority_and_deleted_keys_return() {
    in_world(3, async |world| {
        let _provider = world.provider("a").await;
        let caller = world.process("b").await;
        let worker = caller.bridge.remote("worker");
        worker.ask(Request::Note(0)).await.unwrap();
        let nodes = world.cluster.nodes();
        nodes.iter().for_each(|node| world.cluster.crash(*node));
        for number in 1..60 {
            sleep(SECOND).await;
            worker.ask(Request::Note(number)).await.unwrap();
        }
        nodes.iter().for_each(|node| world.cluster.start_node(*node));
        sleep(TTL).await;
        for record in caller.client.pages(Range::prefix("worker/")).all().await.unwrap() {
            caller.client.delete(record.key).await.unwrap();
        }
        sleep(TTL).await;
        assert_eq!(caller.keys("worker/").await, 2);
        assert_eq!(caller.who("worker").await.unwrap(), "a");
    });
}

#[test]
fn handles_find_their_providers_in_a_cluster_that_has_lost_its_data() {
    in_world(1, async |world| {
        let first = world.provider("a").await;
        let caller = world.process("b").await;
        // The new cluster does not reach the revision of the caller's watch.
        for _ in 0..100 {
            caller.client.put("filler", "").await.unwrap();
        }
        let worker = caller.bridge.remote("worker");
        worker.ask(Request::Note(0)).await.unwrap();
        let node = world.cluster.nodes()[0];
        world.cluster.lose_power(node);
        world.cluster.machine(node).wipe();
        first.tree.shutdown().await;
        world.cluster.start_node(node);
        let _second = world.provider("c").await;
        assert_eq!(worker.with_deadline(3 * TTL).ask(Request::Note(1)).await.unwrap().0, "c");
    });
}

#[test]
fn a_receiver_that_never_reads_takes_bounded_memory_and_delays_no_other_name() {
    in_world(1, async |world| {
        let provider = world.provider("a").await;
        world.expose(&provider, "other").await;
        let caller = world.process("b").await;
        let worker = caller.bridge.remote("worker");
        worker.ask(Request::Pause(1_000_000)).await.unwrap();
        caller.who("other").await.unwrap();
        let message = Request::Echo(Some(Some(vec![0; 10_000].into())));
        let mut accepted = 0;
        for _ in 0..30 {
            while worker.tell(message.clone()).is_ok() {
                accepted += 1;
            }
            let asked = Instant::now();
            caller.who("other").await.unwrap();
            assert_eq!(asked.elapsed(), Duration::ZERO);
            sleep(SECOND).await;
        }
        // The queue has 8 MiB, and the buffers of the connection less than one more.
        assert!((700..950).contains(&accepted), "{accepted}");
        assert_eq!(worker.tell(message.clone()), Err(Error::NotDelivered(Reason::Full)));
        assert_eq!(worker.send(message).await, Err(Error::NotDelivered(Reason::Timeout)));
    });
}

/// It has 200 callers, unless `QUORATE_REMOTE_CALLERS` is set.
#[test]
fn callers_that_have_gone_leave_no_connection_key_or_task() {
    let callers =
        std::env::var("QUORATE_REMOTE_CALLERS").map_or(200_u64, |text| text.parse().expect("a number"));
    in_world(1, async |world| {
        let provider = world.provider("a").await;
        let call = async |number: u64| {
            let caller = world.process(&format!("caller-{number}")).await;
            caller.bridge.remote("worker").ask(Request::Note(number)).await.unwrap();
            // Callers stop, vanish from the network, or only stop calling.
            if number % 3 == 1 {
                world.cut(&caller.host, "a", true);
                world.cut(&caller.host, "n1", true);
            }
            if number % 3 == 2 {
                sleep(2 * TTL).await;
                assert_eq!(caller.bridge.tasks(), 0);
            }
            caller.tree.shutdown().await;
        };
        for first in (0..callers).step_by(100) {
            join_all((first..callers.min(first + 100)).map(call)).await;
        }
        sleep(2 * TTL).await;
        assert_eq!(world.noted().len() as u64, callers);
        assert_eq!((provider.bridge.tasks(), provider.keys("worker/").await), (0, 1));
        assert_eq!(provider.client.leases().await.unwrap().len(), 1);
    });
}

#[test]
fn a_singleton_moves_at_once_after_a_clean_stop_and_after_its_lease_otherwise() {
    in_world(1, async |world| {
        let first = world.candidate("a").await;
        let standby = world.candidate("standby").await;
        let _second = world.candidate("b").await;
        let _third = world.candidate("c").await;
        let caller = world.process("d").await;
        let one = caller.bridge.remote("one");
        assert_eq!((&*caller.who("one").await.unwrap(), world.actors()), ("a", 1));

        // A candidate that stops leaves the queue, and a holder handles its mailbox first.
        standby.tree.shutdown().await;
        one.ask(Request::Pause(1)).await.unwrap();
        one.send(Request::Note(1)).await.unwrap();
        first.tree.shutdown().await;
        let stopped = Instant::now();
        assert_eq!((&*caller.who("one").await.unwrap(), world.actors()), ("b", 1));
        assert!(stopped.elapsed() < SECOND, "{:?}", stopped.elapsed());

        // A holder without the cluster is killed before its successor starts, and does not handle its mailbox.
        one.ask(Request::Pause(12)).await.unwrap();
        one.send(Request::Note(2)).await.unwrap();
        world.cut("b", "n1", true);
        for _ in 0..2000 {
            sleep(TTL / 1000).await;
            assert!(world.actors() <= 1);
        }
        assert_eq!((&*caller.who("one").await.unwrap(), world.noted()), ("c", vec![1]));
    });
}

#[test]
fn a_singleton_moves_if_its_actor_keeps_failing_or_its_thread_hangs_or_its_keys_are_deleted() {
    in_world(1, async |world| {
        let first = world.candidate("a").await;
        let second = world.candidate("b").await;
        let caller = world.process("c").await;
        for restarts in 0..6 {
            assert_eq!(caller.who("one").await.unwrap(), "a", "after {restarts} restarts");
            assert!(caller.bridge.remote("one").ask(Request::Panic).await.unwrap_err().is_maybe());
        }
        sleep(TTL / 2).await;
        assert_eq!((&*caller.who("one").await.unwrap(), world.actors()), ("b", 1));

        // The client of the holder keeps running, as it does on its own thread.
        second.registry.stall("app/singleton-one/campaign", 2 * TTL).unwrap();
        sleep(TTL + SECOND).await;
        assert_eq!(caller.who("one").await.unwrap(), "a");
        sleep(TTL).await;
        assert_eq!(world.actors(), 1);

        let holder = caller.client.election("one/{one}/singleton").leader().await.unwrap().unwrap();
        assert_eq!(holder.value, first.bridge.address());
        caller.client.delete(holder.fence.place).await.unwrap();
        sleep(TTL).await;
        assert_eq!((&*caller.who("one").await.unwrap(), world.actors()), ("b", 1));
    });
}

#[test]
fn two_releases_of_a_program_work_together() {
    mod old {
        use super::*;

        #[derive(Message, Serialize, Deserialize)]
        #[rtype(result = "Total")]
        pub struct Add {
            pub amount: u64,
        }

        #[derive(Debug, PartialEq, MessageResponse, Serialize, Deserialize)]
        pub struct Total {
            pub sum: u64,
        }
    }

    mod new {
        use super::*;

        #[derive(Message, Serialize, Deserialize)]
        #[rtype(result = "Total")]
        pub struct Add {
            pub amount: u64,
            #[serde(default)]
            pub bonus: u64,
        }

        #[derive(Debug, PartialEq, MessageResponse, Serialize, Deserialize)]
        pub struct Total {
            #[serde(default)]
            pub bonus: u64,
            pub sum: u64,
        }

        #[derive(Message, Serialize, Deserialize)]
        #[rtype(result = "()")]
        pub struct Reset;

        /// Has the name of `Add`, but not its fields.
        #[derive(Message, Serialize, Deserialize)]
        #[rtype(result = "()")]
        pub struct Mistake(pub String);
    }

    macro_rules! named {
        ($($type:ty => $name:literal),*) => {$(impl RemoteMessage for $type { const NAME: &str = $name; })*};
    }
    named!(old::Add => "add", new::Add => "add", new::Reset => "reset", new::Mistake => "add");

    impl Handler<old::Add> for Worker {
        type Result = old::Total;

        fn handle(&mut self, add: old::Add, _: &mut Context<Worker>) -> old::Total {
            old::Total { sum: add.amount }
        }
    }

    impl Handler<new::Add> for Worker {
        type Result = new::Total;

        fn handle(&mut self, new::Add { amount, bonus }: new::Add, _: &mut Context<Worker>) -> new::Total {
            new::Total { bonus, sum: amount + bonus }
        }
    }

    in_world(1, async |world| {
        let provider = world.process("a").await;
        let factory = world.factory(&provider);
        let worker = Child::new("worker", move |_| factory(()));
        let exposed = |name| provider.bridge.expose(name, &worker.address());
        let names: [AnyChild; 2] =
            [exposed("old").accept::<old::Add>().into(), exposed("new").accept::<new::Add>().into()];
        let tree = names.into_iter().fold(Tree::new("calc").child(worker), Tree::child);
        provider.tree.start_child(tree).await.unwrap();

        let bridge = world.process("b").await.bridge;
        let unknown = bridge.remote("old").ask(new::Reset).await.unwrap_err();
        assert_eq!(unknown, Error::NotDelivered(Reason::UnknownMessage("reset".to_owned())));
        assert!(unknown.to_string().contains("\"reset\""), "{unknown}");
        let undecodable = bridge.remote("old").ask(new::Mistake("one".to_owned())).await;
        assert!(matches!(undecodable, Err(Error::NotDelivered(Reason::BadMessage(_)))), "{undecodable:?}");
        let add = new::Add { amount: 1, bonus: 2 };
        assert_eq!(bridge.remote("old").ask(add).await, Ok(new::Total { bonus: 0, sum: 1 }));
        assert_eq!(bridge.remote("new").ask(old::Add { amount: 1 }).await, Ok(old::Total { sum: 1 }));
    });
}

#[test]
fn a_handler_can_reply_with_the_errors_of_the_library() {
    type Errors = (quorate::Error, Error, quorate::rsm::Error);

    #[derive(Message, Serialize, Deserialize)]
    #[rtype(result = "Errors")]
    struct Return(Errors);

    impl RemoteMessage for Return {
        const NAME: &str = "return";
    }

    impl Handler<Return> for Worker {
        type Result = MessageResult<Return>;

        fn handle(&mut self, Return(errors): Return, _: &mut Context<Worker>) -> Self::Result {
            MessageResult(errors)
        }
    }

    in_world(1, async |world| {
        let process = world.process("a").await;
        let singleton = process.bridge.singleton("one", world.factory::<Fence>(&process));
        process.tree.start_child(singleton.accept::<Return>()).await.unwrap();
        let missing = process.client.put_if(&b"\xff"[..], "", 7).await.unwrap_err();
        let nested = quorate::Error::Operation { position: 1, error: Box::new(missing.clone()) };
        let timeout = quorate::Error::Timeout { maybe: true, cause: "no leader".to_owned() };
        for error in [missing, nested, timeout, quorate::Error::Maybe, quorate::Error::HistoryReplaced] {
            let of_name = Error::NotDelivered(Reason::Store(error.clone()));
            let errors: Errors = (error.clone(), of_name, error.into());
            assert_eq!(process.bridge.remote("one").ask(Return(errors.clone())).await, Ok(errors));
        }
    });
}

#[actix::test]
async fn a_singleton_runs_in_a_test_cluster_in_real_time_and_is_called_from_another_thread() {
    let cluster = TestCluster::start(3).await;
    let mut options = BridgeOptions::default();
    options.ttl = Duration::from_secs(60);
    let starts = Arc::new(AtomicUsize::new(0));
    let mut bridges = Vec::new();
    for name in ["a", "b"] {
        let bridge = Bridge::bind(&cluster.client().await, options.clone()).await.unwrap();
        let starts = starts.clone();
        let singleton = bridge.singleton("one", move |_| {
            starts.fetch_add(1, Ordering::Relaxed);
            Worker { host: name.to_owned(), notes: Notes::default(), _alive: Arc::default() }
        });
        let tree = Tree::new(name).child(bridge.child()).child(singleton.accept::<Request>());
        tree.on_give_up(|_| {}).start_in(&Registry::new(0));
        bridges.push(bridge);
    }
    let asks = bridges.iter().map(|bridge| {
        let one = bridge.remote("one").with_deadline(None);
        tokio::task::spawn_blocking(move || System::new().block_on(one.ask(Request::Echo(None))))
    });
    let answers = Vec::from_iter(join_all(asks).await.into_iter().map(|answer| answer.unwrap().unwrap()));
    assert_eq!((&answers[0], starts.load(Ordering::Relaxed)), (&answers[1], 1));
}

#[test]
fn options_that_cannot_work_are_refused() {
    TestCluster::simulate(1, 1, async |cluster| {
        let client = cluster.client().await;
        let bind = async |listen: &str, advertise: Option<&str>, ttl: u64| {
            let mut options = BridgeOptions::default();
            options.listen = listen.to_owned();
            options.advertise = advertise.map(str::to_owned);
            options.ttl = Duration::from_secs(ttl);
            Bridge::bind(&client, options).await.map(|bridge| bridge.address().to_owned())
        };
        assert!(bind("0.0.0.0:1", None, 10).await.unwrap_err().to_string().contains("advertise"));
        assert!(bind("0.0.0.0:1", Some("web"), 10).await.unwrap_err().to_string().contains("HOST:PORT"));
        assert!(bind("127.0.0.1:0", None, 61).await.unwrap_err().to_string().contains("60s"));
        assert_eq!(bind("[::]:7", Some("web:0"), 10).await.unwrap(), "web:7");
    });
}
