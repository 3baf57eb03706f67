//! Tests connections, links and listeners over an in-memory network with a paused clock.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::internal::logic::cluster::{ClusterMap, Member};
use quorate::internal::logic::features::OLDEST;
use quorate::internal::logic::kv::op::{KvError, Op, OpResult, Record, Reply};
use quorate::internal::logic::raft::message::{Envelope, Message};
use quorate::internal::messages::client::*;
use quorate::internal::messages::wire::{Hello, PROTOCOL_VERSION, Packet};
use quorate::internal::net::codec::Codec;
use quorate::internal::net::connection::{Connection, Disconnect};
use quorate::internal::net::faults::LinkFaults;
use quorate::internal::net::handshake::{HandshakeError, Identity, Peer, check_welcome, client_hello};
use quorate::internal::net::link::{Backoff, Link, LinkEvent};
use quorate::internal::net::listener::Listener;
use quorate::internal::net::log_limiter::LogLimiter;
use quorate::internal::net::opening::{OpenError, accept_arrival, dial};
use quorate::internal::net::outbound::{Outbound, SendError};
use quorate::internal::net::router::{Ask, Router, Service};
use quorate::internal::net::serve::serve_connection;
use quorate::logic::ids::{GroupId, NodeId, ShardId};
use quorate::net::NetSettings;
use quorate::net::memory::MemoryNetwork;
use quorate::net::transport::{Stream, TcpTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::{Instant, sleep};

const SHARD: ShardId = ShardId(1);

/// Runs `work` on one thread with a paused clock: time advances only when all tasks are idle.
fn simulate<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    LocalSet::new().block_on(&runtime.expect("a runtime"), work)
}

fn identity(node: u64) -> Identity {
    Identity { cluster: "test".to_owned(), node: NodeId(node), store: 100 + node, shards: 1, level: OLDEST }
}

fn addresses() -> Vec<(NodeId, String)> {
    (1..=3).map(|node| (NodeId(node), format!("n{node}:1"))).collect()
}

fn vote(from: u64, to: u64, term: u64) -> Envelope {
    let body = Message::VoteReply { pre: false, granted: true };
    Envelope { shard: SHARD, from: NodeId(from), to: NodeId(to), term, births: Default::default(), body }
}

fn get(id: u64) -> Request {
    Request { id, shard: SHARD, body: read("key") }
}

fn read(key: impl Into<Bytes>) -> RequestBody {
    RequestBody::Read { op: Op::Get { key: key.into() }, consistency: Consistency::Stale, wait_ms: 0 }
}

fn done(id: u64) -> Response {
    Response { id, result: Ok(Answer::Kv(Reply { revision: 1, result: OpResult::Done })) }
}

/// Returns a response with a value of this length.
fn value(id: u64, length: usize) -> Response {
    Response { id, result: Ok(Answer::Kv(Reply { revision: 1, result: record(length) })) }
}

fn record(length: usize) -> OpResult {
    OpResult::Record(Some(Record { value: vec![0; length].into(), ..Record::default() }))
}

/// A node without actors: a listener that serves its connections.
struct Node {
    router: Arc<Router>,
    raft: Rc<RefCell<Vec<Envelope>>>,
    ends: Rc<RefCell<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Starts node `number` at `n<number>:1`. It answers requests immediately, or never if `mute`.
async fn start(network: &MemoryNetwork, number: u64, settings: NetSettings, mute: bool) -> Node {
    let name = format!("n{number}");
    let router = Router::new(identity(number), addresses());
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    router.register_raft(
        SHARD,
        Arc::new(move |envelopes| {
            sender.send(envelopes).expect("the receiver is open");
        }),
    );
    let unanswered = std::sync::Mutex::new(Vec::new());
    router.register(
        Service::Kv(SHARD),
        Arc::new(move |asks: Vec<Ask>| {
            if mute {
                return unanswered.lock().expect("no panic").extend(asks);
            }
            for ask in &asks {
                ask.reply.tell(done(ask.request.id)).expect("the client is connected");
            }
        }),
    );
    let transport = network.host(&name);
    let listener = Listener::bind(&*transport, &format!("{name}:1"), &settings).await.expect("free address");
    let raft = Rc::new(RefCell::new(Vec::new()));
    let ends = Rc::new(RefCell::new(Vec::new()));
    let (inbox, log, routes) = (raft.clone(), ends.clone(), router.clone());
    let task = spawn_local(async move {
        let connections = LocalSet::new();
        connections.spawn_local(async move {
            while let Some(envelopes) = receiver.recv().await {
                inbox.borrow_mut().extend(envelopes);
            }
        });
        let serve = listener.accept_all(|accepted| {
            let (router, settings, log) = (routes.clone(), settings.clone(), log.clone());
            connections.spawn_local(async move {
                let served =
                    serve_connection(accepted, router, &settings, &LogLimiter::default(), None).await;
                let end = served.map_or_else(|error| error.to_string(), |end| end.to_string());
                log.borrow_mut().push(end);
            });
        });
        connections.run_until(serve).await;
    });
    Node { router, raft, ends, task }
}

/// Dials node 1 from host `client`.
async fn call(
    network: &MemoryNetwork,
    hello: &Hello,
    expected: Option<u64>,
) -> Result<Connection, OpenError> {
    let transport = network.host("client");
    let router = Router::new(identity(2), addresses());
    let expected = expected.map(|node| (NodeId(node), &*router));
    dial(&*transport, "n1:1", hello, expected, &NetSettings::default())
        .await
        .map(|(connection, _)| connection)
}

/// A running client connection, its send queue, and the packets that it received.
struct Client {
    outbound: Outbound,
    received: Rc<RefCell<Vec<Packet>>>,
    end: JoinHandle<Disconnect>,
}

fn run(connection: Connection, settings: &NetSettings) -> Client {
    let outbound = Outbound::new(settings, true);
    let received = Rc::new(RefCell::new(Vec::new()));
    let (queue, inbox) = (outbound.clone(), received.clone());
    let end = spawn_local(async move {
        let faults = LinkFaults::default();
        let sink = |packets| {
            inbox.borrow_mut().extend(packets);
            Ok(())
        };
        connection.run(&queue, &faults, sink).await
    });
    Client { outbound, received, end }
}

/// A link from node 2 to node 1, and the events that it reported.
struct Linked {
    outbound: Outbound,
    faults: Arc<LinkFaults>,
    events: Rc<RefCell<Vec<(Duration, String)>>>,
    task: JoinHandle<()>,
}

fn link(network: &MemoryNetwork, settings: NetSettings) -> Linked {
    let outbound = Outbound::new(&settings, false);
    let faults = Arc::new(LinkFaults::new(7));
    let link = Link {
        to: NodeId(1),
        router: Router::new(identity(2), addresses()),
        hello: identity(2).hello(),
        transport: network.host("n2"),
        settings,
        outbound: outbound.clone(),
        faults: faults.clone(),
        seed: 3,
    };
    let events = Rc::new(RefCell::new(Vec::new()));
    let log = events.clone();
    let begin = Instant::now();
    let task = spawn_local(async move {
        let record = |event: LinkEvent| {
            let text = match event {
                LinkEvent::Up { store } => format!("up {store}"),
                LinkEvent::Down { reason } => format!("down: {reason}"),
                LinkEvent::Failed { reason } => format!("failed: {reason}"),
                LinkEvent::Packets(packets) => format!("packets: {packets:?}"),
            };
            log.borrow_mut().push((begin.elapsed(), text));
        };
        link.run(record).await;
    });
    Linked { outbound, faults, events, task }
}

impl Linked {
    fn last(&self) -> String {
        self.events.borrow().last().map(|(_, text)| text.clone()).unwrap_or_default()
    }
}

/// Waits for everything that takes at most a millisecond.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

#[test]
fn requests_are_answered_in_order() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings::default();
        let _node = start(&network, 1, settings.clone(), false).await;
        let connection = call(&network, &client_hello(""), None).await.expect("welcome");
        assert_eq!(connection.peer(), Peer::Node { node: NodeId(1), store: 101, level: OLDEST });
        let client = run(connection, &settings);
        for id in 0..1000 {
            client.outbound.try_send(get(id)).expect("queued");
        }
        settle().await;
        let expected: Vec<_> = (0..1000).map(|id| Packet::Response(done(id))).collect();
        assert_eq!(*client.received.borrow(), expected);
        assert_eq!(client.outbound.stats().waiting, 0);
        assert_eq!(client.outbound.stats().waiting_bytes, 0);
    });
}

#[test]
fn both_sides_learn_why_a_handshake_is_refused() {
    let cases: Vec<(Hello, Option<u64>, &str)> = vec![
        (client_hello("elsewhere"), None, "cluster ID mismatch: expected `test`, got `elsewhere`"),
        (Hello { version: 99, ..client_hello("") }, None, "protocol version 99 is not supported, expected 1"),
        (Hello { cluster: "other".to_owned(), ..identity(2).hello() }, Some(1), "got `other`"),
        (identity(9).hello(), Some(1), "n9 is not a node of this cluster"),
        (identity(1).hello(), Some(1), "both sides have the node ID n1"),
        (identity(2).hello(), Some(3), "expected n3 at this address, but n1 answered"),
    ];
    for (hello, expected, words) in cases {
        simulate(async {
            let network = MemoryNetwork::new(1);
            let node = start(&network, 1, NetSettings::default(), false).await;
            let error = call(&network, &hello, expected).await.expect_err(words).to_string();
            assert!(error.contains(words), "the dialler should get `{words}`, not `{error}`");
            settle().await;
            let ends = node.ends.borrow();
            assert!(ends[0].contains(words), "the acceptor should get `{words}`: {ends:?}");
        });
    }
}

#[test]
fn a_node_with_another_data_directory_is_refused() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let _node = start(&network, 1, NetSettings::default(), false).await;
        call(&network, &identity(2).hello(), Some(1)).await.expect("first time");
        call(&network, &identity(2).hello(), Some(1)).await.expect("the same again");
        let replaced = Hello { store: 999, ..identity(2).hello() };
        let error = call(&network, &replaced, Some(1)).await.expect_err("replaced");
        assert!(error.to_string().contains("restore the old directory"), "{error}");
        assert!(matches!(error, OpenError::Goodbye { fatal: true, .. }), "{error:?}");
    });
}

/// The initial map of a cluster of three nodes.
fn cluster_map() -> ClusterMap {
    let member = |(node, address): (NodeId, String)| {
        (node, Member { address, store: identity(node.0).store, removed: false })
    };
    let groups = [(GroupId(1), (1..=3).map(NodeId).collect())].into();
    ClusterMap::initial("test", 1, OLDEST, addresses().into_iter().map(member).collect(), groups)
}

#[test]
fn a_node_without_a_majority_must_stop_if_it_dials_the_recovered_node() {
    simulate(async {
        let (network, settings) = (MemoryNetwork::new(1), NetSettings::default());
        let recovered = start(&network, 1, settings.clone(), false).await;
        let old = start(&network, 2, settings.clone(), false).await;
        assert!(recovered.router.adopt(cluster_map().recover(NodeId(1), 7)));
        assert!(old.router.adopt(cluster_map()));
        let is_n2 = |reason: &HandshakeError| *reason == HandshakeError::Recovered { node: NodeId(2) };

        let expected = Some((NodeId(1), &*old.router));
        let dialled = dial(&*network.host("n2"), "n1:1", &identity(2).hello(), expected, &settings).await;
        let Err(OpenError::MustStop { peer: NodeId(1), reason }) = dialled else { panic!("{dialled:?}") };
        assert!(is_n2(&reason), "{reason}");

        let expected = Some((NodeId(2), &*recovered.router));
        let dialled = dial(&*network.host("n1"), "n2:1", &identity(1).hello(), expected, &settings).await;
        let Err(OpenError::Refused(reason)) = dialled else { panic!("{dialled:?}") };
        assert!(is_n2(&reason), "{reason}");
    });
}

/// An old address of the peer may belong to another cluster with the same name.
#[test]
fn a_node_that_is_in_the_cluster_map_does_not_stop_because_a_foreign_node_refuses_it() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let foreign = start(&network, 1, NetSettings::default(), false).await;
        let other = Peer::Node { node: NodeId(2), store: 5, level: OLDEST };
        foreign.router.check_peer(other).expect("the first data directory is accepted");
        let router = Router::new(identity(2), addresses());
        assert!(router.adopt(cluster_map()));
        let (transport, hello) = (network.host("n2"), identity(2).hello());
        let expected = Some((NodeId(1), &*router));
        let refused = dial(&*transport, "n1:1", &hello, expected, &NetSettings::default()).await;
        assert!(matches!(refused, Err(OpenError::Goodbye { fatal: false, .. })), "{refused:?}");
    });
}

#[test]
fn the_dialler_checks_the_data_directory_too() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let _node = start(&network, 1, NetSettings::default(), false).await;
        let router = Router::new(identity(2), addresses());
        let before = Peer::Node { node: NodeId(1), store: 5, level: OLDEST };
        router.check_peer(before).expect("the first data directory is accepted");
        let (transport, hello) = (network.host("n2"), identity(2).hello());
        let expected = Some((NodeId(1), &*router));
        let error = dial(&*transport, "n1:1", &hello, expected, &NetSettings::default()).await;
        assert!(matches!(error, Err(OpenError::Refused(HandshakeError::Store { actual: 101, .. }))));
    });
}

/// An operator upgrades one node of an old cluster. The others must go on.
#[test]
fn a_node_that_is_too_old_is_refused_but_need_not_stop() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let node = start(&network, 1, NetSettings::default(), false).await;
        assert!(node.router.adopt(ClusterMap { level: OLDEST - 1, ..cluster_map() }));
        let old = Identity { level: OLDEST - 1, ..identity(2) };
        let refused = dial(&*network.host("n2"), "n1:1", &old.hello(), None, &NetSettings::default()).await;
        let Err(OpenError::Goodbye { reason, fatal: false }) = refused else { panic!("{refused:?}") };
        assert!(reason.contains("stop all nodes") && reason.contains("to 0.8.0 first"), "{reason}");

        let too_old = HandshakeError::TooOld { node: NodeId(2), theirs: OLDEST - 1 };
        assert_eq!(check_welcome(&client_hello("test"), None, &old.welcome(Vec::new())), Err(too_old));
    });
}

/// Reads the first frame from a raw stream.
async fn first_frame(stream: &mut Stream) -> Packet {
    let mut buffer = bytes::BytesMut::new();
    loop {
        if let Some(packet) = Codec::new(1 << 20).decode(&mut buffer).expect("a frame") {
            return packet;
        }
        assert!(stream.reader.read_buf(&mut buffer).await.expect("open") > 0, "closed without a frame");
    }
}

#[test]
fn a_silent_dialler_is_refused_after_the_handshake_timeout() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings::default();
        let _node = start(&network, 1, settings.clone(), false).await;
        let begin = Instant::now();
        let mut stream = network.host("client").dial("n1:1").await.expect("open");
        let Packet::Goodbye { reason, .. } = first_frame(&mut stream).await else { panic!("a goodbye") };
        assert!(reason.contains("handshake timed out"), "{reason}");
        assert!(begin.elapsed() >= settings.handshake_timeout);
        assert!(begin.elapsed() < settings.handshake_timeout + Duration::from_millis(10));
    });
}

#[test]
fn a_large_first_frame_is_refused() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let _node = start(&network, 1, NetSettings::default(), false).await;
        let mut stream = network.host("client").dial("n1:1").await.expect("open");
        stream.writer.write_all(&5000u32.to_be_bytes()).await.expect("written");
        let Packet::Goodbye { reason, .. } = first_frame(&mut stream).await else { panic!("a goodbye") };
        assert!(reason.contains("5000 bytes exceeds the limit"), "{reason}");
    });
}

#[test]
fn requests_sent_right_after_the_hello_are_not_lost() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let _node = start(&network, 1, NetSettings::default(), false).await;
        let mut stream = network.host("client").dial("n1:1").await.expect("open");
        let mut bytes = bytes::BytesMut::new();
        let codec = Codec::new(1 << 20);
        codec.encode(&Packet::Hello(client_hello("")), &mut bytes).expect("fits");
        codec.encode(&Packet::Request(get(5)), &mut bytes).expect("fits");
        stream.writer.write_all(&bytes).await.expect("written");
        let mut buffer = bytes::BytesMut::new();
        let mut packets = Vec::new();
        while packets.len() < 2 {
            stream.reader.read_buf(&mut buffer).await.expect("open");
            while let Some(packet) = codec.decode(&mut buffer).expect("a frame") {
                packets.push(packet);
            }
        }
        assert!(matches!(&packets[0], Packet::Welcome(welcome)
            if welcome.version == PROTOCOL_VERSION && welcome.nodes == addresses()));
        assert_eq!(packets[1], Packet::Response(done(5)));
    });
}

#[test]
fn dialling_an_unreachable_host_times_out() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let _node = start(&network, 1, NetSettings::default(), false).await;
        network.partition(&["client"], &["n1"], true);
        let error = call(&network, &client_hello(""), None).await.expect_err("the host is unreachable");
        assert!(matches!(error, OpenError::TimedOut { what: "connecting", .. }), "{error}");
    });
}

#[test]
fn an_idle_connection_stays_open_and_both_sides_detect_a_half_open_one() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings::default();
        let node = start(&network, 1, settings.clone(), false).await;
        let client = run(call(&network, &client_hello(""), None).await.expect("welcome"), &settings);
        sleep(Duration::from_secs(3600)).await;
        assert!(!client.end.is_finished(), "pings keep it alive");
        assert!(client.received.borrow().is_empty(), "pings and pongs do not reach the sink");

        network.partition(&["client"], &["n1"], true);
        let cut = Instant::now();
        let end = client.end.await.expect("no panic");
        assert!(matches!(end, Disconnect::IdleTimeout(_)), "{end}");
        assert!(cut.elapsed() <= settings.idle_timeout);
        sleep(settings.idle_timeout).await;
        assert_eq!(*node.ends.borrow(), ["nothing received for 4s"]);
    });
}

#[test]
fn a_cut_in_one_direction_is_detected() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings::default();
        let node = start(&network, 1, settings.clone(), false).await;
        let client = run(call(&network, &client_hello(""), None).await.expect("welcome"), &settings);
        network.cut("client", "n1");
        let end = client.end.await.expect("no panic");
        // The node times out and closes the connection, which the client notices.
        assert!(matches!(end, Disconnect::Closed | Disconnect::IdleTimeout(_)), "{end}");
        assert_eq!(node.ends.borrow()[0], "nothing received for 4s");
    });
}

#[test]
fn a_link_comes_up_goes_down_and_comes_up_again() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings::default();
        let link = link(&network, settings.clone());
        sleep(Duration::from_secs(60)).await;
        let failures = link.events.borrow().len();
        // Pauses of half a second on average, after the first few.
        assert!((90..200).contains(&failures), "{failures} attempts in a minute");
        let early = link.events.borrow().iter().filter(|(at, _)| *at < Duration::from_millis(200)).count();
        assert!(early >= 3, "the first attempts follow quickly: {early}");
        assert!(link.last().contains("cannot connect"), "{}", link.last());

        let node = start(&network, 1, settings.clone(), false).await;
        sleep(settings.retry_cap).await;
        assert_eq!(link.last(), "up 101");
        link.outbound.try_send(vote(2, 1, 5)).expect("up");
        settle().await;
        assert_eq!(*node.raft.borrow(), [vote(2, 1, 5)]);

        sleep(Duration::from_secs(5)).await;
        network.break_connections("n1", "n2");
        sleep(settings.retry_first + Duration::from_millis(5)).await;
        assert_eq!(link.last(), "up 101", "after a stable connection the first attempt follows immediately");
        let events = link.events.borrow();
        assert!(events[events.len() - 2].1.starts_with("down: "), "{events:?}");
    });
}

#[test]
fn stale_raft_traffic_is_dropped_and_requests_are_kept() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings::default();
        let link = link(&network, settings.clone());
        assert_eq!(link.outbound.try_send(vote(2, 1, 1)), Err(SendError::Down));
        link.outbound.try_send(get(1)).expect("requests wait");
        let node = start(&network, 1, settings.clone(), false).await;
        sleep(settings.retry_cap).await;
        assert!(link.last().contains("Response"), "the request was sent later: {}", link.last());

        // Neither side has detected the partition yet: packets queued now will be stale when it heals.
        network.partition(&["n2"], &["n1"], true);
        let mut sent = 0u64;
        let long = "x".repeat(10_000);
        while link.outbound.stats().waiting < 100 {
            sent += 1;
            link.outbound.try_send(vote(2, 1, sent)).expect("queued");
            link.outbound.try_send(Packet::Goodbye { reason: long.clone(), fatal: false }).expect("queued");
            settle().await;
        }
        link.task.abort();
        settle().await;
        let stats = link.outbound.stats();
        assert!(stats.dropped_disconnected > 1, "unwritten votes are dropped: {stats:?}");
        assert!(stats.waiting >= 30, "other packets stay queued: {stats:?}");
        assert_eq!(link.outbound.try_send(vote(2, 1, 1)), Err(SendError::Down));
        assert!(node.raft.borrow().is_empty());
    });
}

#[test]
fn a_link_ends_when_its_queue_is_closed() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings::default();
        let node = start(&network, 1, settings.clone(), false).await;
        let link = link(&network, settings.clone());
        settle().await;
        link.outbound.close();
        sleep(settings.retry_cap).await;
        assert!(link.task.is_finished());
        assert_eq!(link.last(), "down: connection stopped");
        assert_eq!(*node.ends.borrow(), ["closed by the other side: connection stopped"]);
        assert_eq!(link.outbound.try_send(get(1)), Err(SendError::Closed));
    });
}

#[test]
fn injected_faults_affect_raft_traffic_but_not_keep_alives() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings::default();
        let node = start(&network, 1, settings.clone(), false).await;
        let link = link(&network, settings.clone());
        settle().await;
        let terms = || node.raft.borrow().iter().map(|envelope| envelope.term).collect::<Vec<_>>();

        link.faults.set_delay_ms(300);
        let sent = Instant::now();
        for term in 1..=3 {
            link.outbound.try_send(vote(2, 1, term)).expect("up");
            sleep(Duration::from_millis(50)).await;
        }
        link.faults.set_delay_ms(0);
        link.outbound.try_send(vote(2, 1, 4)).expect("up");
        sleep(Duration::from_millis(299).saturating_sub(sent.elapsed())).await;
        assert!(terms().is_empty(), "nothing arrives early");
        sleep(Duration::from_millis(200)).await;
        assert_eq!(terms(), [1, 2, 3, 4], "the order is preserved");

        node.raft.borrow_mut().clear();
        link.faults.set_drop_permille(500);
        for term in 0..1000 {
            link.outbound.try_send(vote(2, 1, term)).expect("up");
        }
        settle().await;
        assert!((400..600).contains(&terms().len()), "{}", terms().len());
        assert!(terms().is_sorted());
        assert_eq!(link.outbound.stats().waiting, 0);

        node.raft.borrow_mut().clear();
        link.faults.set_drop_permille(1000);
        for term in 0..100 {
            link.outbound.try_send(vote(2, 1, term)).expect("up");
        }
        sleep(Duration::from_secs(60)).await;
        assert!(terms().is_empty());
        assert_eq!(link.events.borrow().len(), 1, "keep-alives are exempt");
    });
}

#[test]
fn a_queue_is_bounded_by_packets_and_bytes() {
    let settings = NetSettings { queue_packets: 10, queue_bytes: 10_000, ..NetSettings::default() };
    let queue = Outbound::new(&settings, true);
    for id in 0..10 {
        queue.try_send(get(id)).expect("queued");
    }
    assert_eq!(queue.try_send(get(10)), Err(SendError::Full));
    assert_eq!(queue.stats().refused_full, 1);

    let queue = Outbound::new(&settings, true);
    queue.try_send(Packet::Goodbye { reason: "x".repeat(9_000), fatal: false }).expect("queued");
    assert_eq!(
        queue.try_send(Packet::Goodbye { reason: "x".repeat(2_000), fatal: false }),
        Err(SendError::Full)
    );
    queue.try_send(get(1)).expect("a small packet fits");

    let settings = NetSettings { max_frame: 5_000, ..settings };
    let queue = Outbound::new(&settings, true);
    assert_eq!(
        queue.try_send(Packet::Goodbye { reason: "x".repeat(6_000), fatal: false }),
        Err(SendError::TooLarge)
    );
}

/// The client may be reading as fast as its network allows, and would repeat all its reads if it were disconnected.
#[test]
fn reads_that_exceed_the_queue_are_answered_with_busy() {
    let settings = NetSettings { queue_packets: 20, queue_bytes: 10_000, ..NetSettings::default() };
    let queue = Outbound::new(&settings, true);
    for id in 0..19 {
        queue.try_send(value(id, 4_000)).expect("queued, or replaced by a busy response");
    }
    let (before, sum) = (queue.stats().waiting_bytes, Packet::from(value(19, 2)));
    queue.try_send(sum.clone()).expect("there is space for short responses");
    let stats = queue.stats();
    assert_eq!(stats.waiting_bytes, before + sum.cost(), "an increment must not be repeated");
    assert_eq!((stats.waiting, stats.refused_full), (20, 0));
    assert!(stats.waiting_bytes < 13_000, "{stats:?}");
    assert_eq!(
        queue.try_send(value(20, 4_000)),
        Err(SendError::Full),
        "the number of packets is limited, too"
    );
}

#[test]
fn a_response_too_large_for_a_frame_becomes_an_error() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings { max_frame: 50_000, ..NetSettings::default() };
        let node = start(&network, 1, settings.clone(), true).await;
        node.router.register(
            Service::Kv(SHARD),
            Arc::new(|asks: Vec<Ask>| {
                for Ask { request, reply } in asks {
                    // The second request is a transaction that has also changed a key.
                    let result = match request.id {
                        1 => record(60_000),
                        _ => OpResult::Txn {
                            succeeded: true,
                            results: vec![OpResult::Version(1), record(60_000)],
                        },
                    };
                    let result = Ok(Answer::Kv(Reply { revision: 1, result }));
                    reply.tell(Response { id: request.id, result }).expect("replaced");
                }
            }),
        );
        let client = run(call(&network, &client_hello(""), None).await.expect("welcome"), &settings);
        client.outbound.try_send(get(1)).expect("queued");
        client.outbound.try_send(get(2)).expect("queued");
        settle().await;
        let received = client.received.borrow();
        let [
            Packet::Response(Response { id: 1, result: Err(ServerError::Invalid(text)) }),
            Packet::Response(Response { id: 2, result: Err(ServerError::Refused(KvError::Duplicate)) }),
        ] = &received[..]
        else {
            panic!("{received:?}");
        };
        assert!(text.contains("50000 bytes"), "{text}");
    });
}

#[test]
fn a_client_that_does_not_read_is_disconnected() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings { queue_packets: 100, max_in_flight: 10_000, ..NetSettings::default() };
        let node = start(&network, 1, settings.clone(), true).await;
        node.router.register(
            Service::Kv(SHARD),
            Arc::new(|asks: Vec<Ask>| {
                for ask in asks {
                    // The test expects the queue to refuse some responses.
                    let _ = ask.reply.tell(done(ask.request.id));
                }
            }),
        );
        let client = run(call(&network, &client_hello(""), None).await.expect("welcome"), &settings);
        network.cut("n1", "client");
        for id in 0..20_000 {
            if client.outbound.try_send(get(id)).is_err() {
                settle().await;
            }
        }
        settle().await;
        assert_eq!(*node.ends.borrow(), ["client does not read its responses"]);
    });
}

/// The queue is full of answers, and the cluster does not change again.
#[test]
fn an_announcement_waits_for_space_in_the_queue() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let answer = |id| value(id, 60_000);
        let queue_bytes = Packet::Response(answer(0)).cost() + 50;
        let settings = NetSettings { queue_bytes, ..NetSettings::default() };
        let node = start(&network, 1, settings.clone(), true).await;
        node.router.register(
            Service::Kv(SHARD),
            Arc::new(move |asks: Vec<Ask>| {
                for ask in asks {
                    ask.reply.tell(answer(ask.request.id)).expect("queued, or replaced by a busy response");
                }
            }),
        );
        let client = run(call(&network, &identity(2).hello(), Some(1)).await.expect("welcome"), &settings);
        network.cut("n1", "client");
        for id in 0..10 {
            client.outbound.try_send(get(id)).expect("queued");
            settle().await;
        }
        node.router.announce_founders(7);
        settle().await;
        network.heal("n1", "client");
        sleep(Duration::from_secs(1)).await;
        let received = client.received.borrow();
        let busy = |packet: &&Packet| matches!(packet, Packet::Response(Response { result: Err(_), .. }));
        assert!(received.iter().filter(busy).count() > 1, "the queue was full");
        assert_eq!(received.last(), Some(&Packet::Founding(7)));
    });
}

#[test]
fn too_many_requests_and_connections_are_refused_with_a_reason() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings { max_in_flight: 10, max_connections: 2, ..NetSettings::default() };
        let _node = start(&network, 1, settings.clone(), true).await;
        let client = run(call(&network, &client_hello(""), None).await.expect("welcome"), &settings);
        for id in 0..15 {
            client.outbound.try_send(get(id)).expect("queued");
        }
        settle().await;
        let busy = |id| {
            let limit = "unanswered requests per connection".to_owned();
            Packet::Response(Response { id, result: Err(ServerError::Busy { limit }) })
        };
        assert_eq!(*client.received.borrow(), (10..15).map(busy).collect::<Vec<_>>());

        let second = run(call(&network, &client_hello(""), None).await.expect("welcome"), &settings);
        let error = call(&network, &client_hello(""), None).await.expect_err("full");
        assert!(error.to_string().contains("all 2 connections are in use"), "{error}");
        call(&network, &identity(2).hello(), Some(1)).await.expect("clients cannot lock out other nodes");
        second.outbound.close();
        sleep(Duration::from_millis(10)).await;
        call(&network, &client_hello(""), None).await.expect("a slot is free again");
    });
}

#[test]
fn raft_messages_with_a_forged_sender_or_recipient_are_refused() {
    let cases = [
        (client_hello(""), vote(2, 1, 1), "a client may not send Raft messages"),
        (identity(2).hello(), vote(3, 1, 1), "n2 sent a Raft message on behalf of n3"),
        (identity(2).hello(), vote(2, 3, 1), "n2 sent a Raft message for n3 to n1"),
    ];
    for (hello, envelope, words) in cases {
        simulate(async {
            let network = MemoryNetwork::new(1);
            let settings = NetSettings::default();
            let node = start(&network, 1, settings.clone(), false).await;
            let client = run(call(&network, &hello, Some(1)).await.expect("welcome"), &settings);
            client.outbound.try_send(envelope).expect("queued");
            let end = client.end.await.expect("no panic").to_string();
            assert!(end.contains(words), "{end}");
            assert!(node.raft.borrow().is_empty());
        });
    }
}

#[test]
fn unknown_shards_are_counted_or_answered() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings::default();
        let node = start(&network, 1, settings.clone(), false).await;
        let client = run(call(&network, &identity(2).hello(), Some(1)).await.expect("welcome"), &settings);
        let elsewhere = ShardId(77);
        client.outbound.try_send(Envelope { shard: elsewhere, ..vote(2, 1, 1) }).expect("queued");
        client.outbound.try_send(Request { shard: elsewhere, ..get(8) }).expect("queued");
        client.outbound.try_send(get(9)).expect("queued");
        settle().await;
        let refused = Packet::Response(Response { id: 8, result: Err(ServerError::NoSuchShard) });
        let received = client.received.borrow();
        assert!(received.contains(&refused) && received.contains(&Packet::Response(done(9))), "{received:?}");
        assert_eq!(node.router.undelivered(), 1);
    });
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let history = |seed| {
        simulate(async {
            let network = MemoryNetwork::new(seed);
            let settings = NetSettings::default();
            let ms = Duration::from_millis;
            network.set_delay("n2", "n1", ms(1)..=ms(40));
            network.set_delay("n1", "n2", ms(1)..=ms(40));
            let _node = start(&network, 1, settings.clone(), false).await;
            let link = link(&network, settings);
            for id in 0..300 {
                let _ = link.outbound.try_send(get(id));
                if id % 50 == 7 {
                    network.partition(&["n1"], &["n2"], id % 100 == 7);
                }
                if id == 120 {
                    network.break_connections("n1", "n2");
                }
                sleep(ms(97)).await;
            }
            link.events.borrow().clone()
        })
    };
    let first = history(1);
    assert!(first.len() > 100, "{}", first.len());
    assert_eq!(first, history(1));
    assert_ne!(first, history(2));
}

#[test]
fn envelopes_reach_local_and_remote_peers() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings::default();
        let local = start(&network, 2, settings.clone(), false).await;
        let remote = start(&network, 1, settings.clone(), false).await;
        let link = link(&network, settings);
        local.router.set_link(NodeId(1), link.outbound.clone());
        settle().await;
        for (to, inbox) in [(1, &remote.raft), (2, &local.raft)] {
            local.router.send_raft([vote(2, to, 1), vote(2, to, 2), vote(2, 3, 9)]);
            settle().await;
            assert_eq!(*inbox.borrow(), [vote(2, to, 1), vote(2, to, 2)]);
        }
        assert_eq!(local.router.undelivered(), 2);
    });
}

#[test]
fn requests_stop_counting_when_the_actor_that_held_them_is_replaced() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let settings = NetSettings { max_in_flight: 10, ..NetSettings::default() };
        let node = start(&network, 1, settings.clone(), true).await;
        let client = run(call(&network, &client_hello(""), None).await.expect("welcome"), &settings);
        for id in 0..10 {
            client.outbound.try_send(get(id)).expect("queued");
        }
        settle().await;
        client.outbound.try_send(get(10)).expect("queued");
        settle().await;
        assert!(matches!(
            client.received.borrow()[..],
            [Packet::Response(Response { id: 10, result: Err(_) })]
        ));
        // The actor that held them is replaced by one that answers.
        node.router.register(
            Service::Kv(SHARD),
            Arc::new(|asks: Vec<Ask>| {
                asks.iter()
                    .try_for_each(|ask| ask.reply.tell(done(ask.request.id)))
                    .expect("the client is connected");
            }),
        );
        for id in 11..100 {
            client.outbound.try_send(get(id)).expect("queued");
            settle().await;
        }
        let received = client.received.borrow();
        assert_eq!(received[1..], (11..100).map(|id| Packet::Response(done(id))).collect::<Vec<_>>());
    });
}

#[test]
fn the_log_is_not_flooded() {
    simulate(async {
        let log = LogLimiter::new(Duration::from_secs(30));
        assert_eq!(log.admit("refused"), Some(0));
        assert_eq!(log.admit("refused"), None);
        assert_eq!(log.admit("refused"), None);
        assert_eq!(log.admit("another"), Some(0));
        sleep(Duration::from_secs(30)).await;
        assert_eq!(log.admit("refused"), Some(2), "the suppressed messages are counted");
        let admitted = (0..1000).filter(|line| log.admit(&line.to_string()).is_some()).count();
        assert!(admitted < 100, "{admitted} distinct messages admitted");
        assert_eq!(log.admit("refused"), None, "other messages do not reset the interval");
    });
}

#[test]
fn pauses_are_jittered_and_grow_up_to_their_cap() {
    let (first, cap) = (Duration::from_millis(30), Duration::from_secs(1));
    let mut longest = [Duration::ZERO; 10];
    for seed in 0..200 {
        let mut pauses = Backoff::new(first, cap, seed);
        for (attempt, longest) in longest.iter_mut().enumerate() {
            let (pause, bound) = (pauses.next(), (first * (1 << attempt)).min(cap));
            assert!(pause <= bound && !pause.is_zero(), "{pause:?} of {bound:?}");
            *longest = pause.max(*longest);
        }
        pauses.reset();
        assert!(pauses.next() <= first);
    }
    assert!(longest[9] > cap / 2 && longest[0] > first / 2, "{longest:?}");
}

#[test]
fn text_from_peers_is_sanitized_for_the_log() {
    simulate(async {
        let network = MemoryNetwork::new(1);
        let node = start(&network, 1, NetSettings::default(), false).await;
        let hello = client_hello(&format!("a\nb\u{1b}[31m{}", "x".repeat(3000)));
        let error = call(&network, &hello, None).await.expect_err("another cluster").to_string();
        settle().await;
        for text in [&error, &node.ends.borrow()[0]] {
            assert!(!text.contains(char::is_control) && text.len() < 1000, "{text}");
        }
    });
}

/// Uses the real network and the real clock.
#[test]
fn connections_work_over_tcp() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    LocalSet::new().block_on(&runtime, async {
        let settings = NetSettings::default();
        let listener = Listener::bind(&TcpTransport, "127.0.0.1:0", &settings).await.expect("a free port");
        let address = listener.local_address();
        let server = settings.clone();
        spawn_local(listener.accept_all(move |accepted| {
            let settings = server.clone();
            spawn_local(async move {
                let router = Router::new(identity(1), addresses());
                let opened =
                    accept_arrival(accepted.arrival, None, &router, &settings, &LogLimiter::default(), None)
                        .await;
                let outbound = Outbound::new(&settings, true);
                let echo = outbound.clone();
                let sink = |packets: Vec<Packet>| {
                    let sent = packets.into_iter().try_for_each(|packet| echo.try_send(packet));
                    sent.map_err(|error| error.to_string())
                };
                opened.expect("a client").run(&outbound, &LinkFaults::default(), sink).await;
            });
        }));
        let hello = client_hello("test");
        let dialled = dial(&TcpTransport, &address, &hello, None, &settings).await;
        let (connection, welcome) = dialled.expect("welcome");
        assert_eq!(welcome.nodes, addresses());
        let outbound = Outbound::new(&settings, true);
        let big = Packet::Request(Request { id: 2, shard: SHARD, body: read(vec![7; 2 << 20]) });
        outbound.try_send(get(1)).expect("queued");
        outbound.try_send(big.clone()).expect("queued");
        let mut received = Vec::new();
        let (queue, sent) = (outbound.clone(), vec![Packet::Request(get(1)), big]);
        let sink = |packets| {
            received.extend(packets);
            if received.len() == 2 {
                queue.close();
            }
            Ok(())
        };
        let end = connection.run(&outbound, &LinkFaults::default(), sink).await;
        assert!(matches!(end, Disconnect::Stopped), "{end}");
        assert_eq!(received, sent);
    });
}
