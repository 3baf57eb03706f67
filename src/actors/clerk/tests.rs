//! Tests of the actor with an in-memory network and a paused clock.

pub(crate) mod fake;

use std::future::Future;
use std::rc::Rc;

use actix_supervision::{ActorSlot, Child, Port, Registry, Tree};
use bytes::Bytes;
use tokio::task::LocalSet;

use self::fake::FakeCluster;
use super::*;
use crate::logic::access::Token;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, Op, OpResult, Record, Reply};
use crate::messages::call::Action;
use crate::messages::client::{Answer, Consistency};
use crate::net::memory::MemoryNetwork;

fn run(test: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().expect("a runtime");
    LocalSet::new().block_on(&runtime, test);
}

struct Rig {
    network: MemoryNetwork,
    cluster: Rc<FakeCluster>,
    registry: Arc<Registry>,
    calls: Port<Invoke>,
    _slot: ActorSlot<ClerkActor>,
}

/// Starts three nodes, and a clerk that knows the address of the first.
async fn rig(options: ClerkOptions) -> Rig {
    let network = MemoryNetwork::new(1);
    let cluster = FakeCluster::new();
    let nodes: Vec<_> = (1..=3).map(|n| (NodeId(n), format!("n{n}:1"))).collect();
    for (NodeId(n), address) in &nodes {
        cluster.serve(*n, address, &network.host(&format!("n{n}")), nodes.clone()).await;
    }
    let clerk = ClerkOptions { endpoints: vec!["n1:1".into()], ..options };
    let (net, transport) = (NetSettings::default(), network.host("client"));
    let settings = ClerkSettings { clerk, net, transport, token: Token::default() };
    let slot = ActorSlot::new("clerk");
    let registry = Registry::new(1);
    let child = Child::new("clerk", move |_| ClerkActor::new(settings.clone())).slot(&slot);
    let root = Tree::new("client").on_give_up(|_| {}).child(child).start_in(&registry);
    root.ready().await.expect("it starts");
    Rig { network, cluster, registry, calls: slot.port(), _slot: slot }
}

impl Rig {
    fn invoke(&self, action: Action, deadline: Option<Duration>) -> oneshot::Receiver<Outcome> {
        let (reply, result) = oneshot::channel();
        self.calls
            .tell(Invoke { shard: Some(ShardId(1)), action, deadline, fail_fast: false, reply })
            .expect("the clerk runs");
        result
    }

    async fn call(&self, action: Action) -> Outcome {
        self.invoke(action, Some(Duration::from_secs(20))).await.expect("the clerk answers")
    }
}

fn put(value: &[u8]) -> Action {
    Action::Write(Command::Do(Op::put("k", Bytes::copy_from_slice(value))))
}

fn get() -> Action {
    let op = Op::Get { key: "k".into() };
    Action::Read { op, consistency: Consistency::Linearizable, wait_ms: 0, node: None }
}

fn found(outcome: Outcome) -> Record {
    match outcome {
        Ok(Answer::Kv(Reply { result: OpResult::Record(Some(record)), .. })) => record,
        other => panic!("{other:?}"),
    }
}

fn value(outcome: Outcome) -> Bytes {
    found(outcome).value
}

#[test]
fn calls_follow_the_leader() {
    run(async {
        let rig = rig(ClerkOptions::default()).await;
        for leader in [1, 3, 2, 1] {
            rig.cluster.leader.set(leader);
            assert!(rig.call(put(&[leader as u8])).await.is_ok());
            assert_eq!(value(rig.call(get()).await), &[leader as u8][..]);
        }
        assert_eq!(rig.cluster.sessions(), 1, "all calls share a session");
    });
}

#[test]
fn the_clerk_reconnects_after_a_broken_connection() {
    run(async {
        let rig = rig(ClerkOptions::default()).await;
        for round in 0..5_u8 {
            assert!(rig.call(put(&[round])).await.is_ok());
            (1..=3).for_each(|n| rig.network.break_connections("client", &format!("n{n}")));
        }
        assert_eq!(value(rig.call(get()).await), &[4][..]);
    });
}

#[test]
fn calls_leave_a_node_that_hangs() {
    run(async {
        let rig = rig(ClerkOptions::default()).await;
        assert!(rig.call(put(b"a")).await.is_ok());
        rig.cluster.silent.set(1);
        rig.cluster.leader.set(2);
        let start = Instant::now();
        assert!(rig.call(put(b"b")).await.is_ok());
        assert!(start.elapsed() < Duration::from_millis(1200), "{:?}", start.elapsed());
    });
}

#[test]
fn calls_end_at_their_deadline() {
    run(async {
        let rig = rig(ClerkOptions { stateless: true, ..Default::default() }).await;
        assert!(rig.call(put(b"a")).await.is_ok());
        rig.cluster.silent.set(1);
        let start = Instant::now();
        let outcome = rig.invoke(put(b"b"), Some(Duration::from_millis(40))).await.expect("an answer");
        assert!(matches!(outcome, Err(ClerkError::Timeout { maybe: true, .. })), "{outcome:?}");
        let late = start.elapsed() - Duration::from_millis(40);
        assert!(late <= 2 * TIMER_RESOLUTION + Duration::from_millis(1), "{late:?} late");
    });
}

#[test]
fn a_crash_ends_all_calls_and_the_restarted_clerk_works() {
    run(async {
        let rig = rig(ClerkOptions::default()).await;
        assert!(rig.call(put(b"a")).await.is_ok());
        rig.cluster.silent.set(1);
        let call = rig.invoke(put(b"b"), None);
        tokio::time::sleep(Duration::from_millis(50)).await;
        rig.registry.crash("client/clerk", "injected").expect("it runs");
        assert!(call.await.is_err(), "the outcome is unknown");
        rig.cluster.silent.set(0);
        while !rig.calls.is_up() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(value(rig.call(get()).await), &b"a"[..]);
    });
}

#[test]
fn a_request_that_exceeds_the_frame_size_is_refused() {
    run(async {
        let rig = rig(ClerkOptions { stateless: true, ..Default::default() }).await;
        let outcome = rig.call(put(&vec![0; NetSettings::default().max_frame])).await;
        assert!(
            matches!(&outcome, Err(ClerkError::Limit { limit, .. }) if limit == "max_value_bytes"),
            "{outcome:?}"
        );
        assert!(rig.call(put(b"a")).await.is_ok(), "the connection stays open");
    });
}

#[test]
fn abandoned_calls_free_their_slots() {
    run(async {
        let rig = rig(ClerkOptions { max_pending: 10, ..Default::default() }).await;
        assert!(rig.call(put(b"a")).await.is_ok());
        for node in 1..=3 {
            rig.network.partition(&["client"], &[&format!("n{node}")], true);
        }
        for _ in 0..10 {
            drop(rig.invoke(put(b"b"), None));
        }
        let crowded = rig.invoke(put(b"c"), None).await.expect("an answer");
        assert_eq!(crowded, Err(ClerkError::Overloaded { limit: 10 }));
        tokio::time::sleep(Duration::from_secs(5)).await;
        for node in 1..=3 {
            rig.network.partition(&["client"], &[&format!("n{node}")], false);
        }
        assert!(rig.call(put(b"d")).await.is_ok());
    });
}

#[test]
fn the_clerk_handles_thousands_of_concurrent_calls() {
    run(async {
        let rig = rig(ClerkOptions::default()).await;
        let calls: Vec<_> = (0..5000).map(|_| rig.invoke(put(b"x"), None)).collect();
        for call in calls {
            assert!(call.await.expect("an answer").is_ok());
        }
        assert_eq!(found(rig.call(get()).await).version, 5000);
    });
}
