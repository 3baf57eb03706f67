//! Reads and watches at the etcd port of a follower that is far from its leader, in virtual time.

use std::time::Duration;

use quorate::internal::sim::etcd::{EtcdClient, address, open_port};
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::NodeId;
use quorate_etcd::logic::method::Method;
use quorate_etcd::logic::proto::*;
use tokio::time::{Instant, timeout};

const SECOND: Duration = Duration::from_secs(1);
const ROUND_TRIP: Duration = Duration::from_millis(40);

struct Rig {
    cluster: Cluster,
    follower: NodeId,
    at_leader: EtcdClient,
    at_follower: EtcdClient,
}

impl Rig {
    /// The nodes other than the follower are `others_apart`.
    async fn start_with(nodes: u64, others_apart: Duration) -> Rig {
        let mut options = ClusterOptions::new(1, nodes);
        open_port(&mut options.config);
        let cluster = Cluster::start(options);
        cluster.run_for(5 * SECOND).await;
        let leader = cluster.wait_for_leader(10 * SECOND).await.expect("a leader");
        let follower = NodeId(leader.0 % nodes + 1);
        for from in cluster.nodes() {
            let instant = Duration::ZERO..=Duration::ZERO;
            cluster.network().set_delay("client", &from.to_string(), instant.clone());
            cluster.network().set_delay(&from.to_string(), "client", instant.clone());
            cluster.delay(from, from, instant);
            for to in cluster.nodes().into_iter().filter(|to| *to != from) {
                let delay = if [from, to].contains(&follower) { ROUND_TRIP / 2 } else { others_apart / 2 };
                cluster.delay(from, to, delay..=delay);
            }
        }
        let host = cluster.network().host("client");
        let connect = async |node| EtcdClient::dial(&*host, &address(node)).await.expect("the port is open");
        let rig =
            Rig { at_leader: connect(leader).await, at_follower: connect(follower).await, cluster, follower };
        rig.put().await;
        rig.get().await;
        rig
    }

    /// The leader commits a write before a message of the follower reaches it.
    async fn start() -> Rig {
        Rig::start_with(3, Duration::ZERO).await
    }

    /// Returns the revision.
    async fn put(&self) -> i64 {
        let request = PutRequest { key: "key".into(), ..PutRequest::default() };
        let done: Done = self.at_leader.call(Method::Put, &request).await.expect("it is written");
        done.header.expect("a header").revision
    }

    /// Returns the revision of the key.
    async fn get(&self) -> i64 {
        let request = RangeRequest { key: "key".into(), ..RangeRequest::default() };
        self.at_follower.call::<RangeResponse>(Method::Range, &request).await.expect("it is read").kvs[0]
            .mod_revision
    }
}

fn create(start_revision: i64) -> WatchRequest {
    WatchAction::Create(WatchCreateRequest { key: "key".into(), start_revision, ..Default::default() }).into()
}

fn round_trips_since(began: Instant) -> u32 {
    began.elapsed().div_duration_f64(ROUND_TRIP) as u32
}

#[test]
fn a_read_takes_one_round_trip_only_if_two_nodes_are_a_majority() {
    for (nodes, round_trips) in [(3, 1), (2, 1), (4, 2)] {
        simulate(async || {
            let rig = Rig::start_with(nodes, ROUND_TRIP).await;
            for _ in 0..10 {
                let written = rig.put().await;
                let began = Instant::now();
                assert_eq!(rig.get().await, written);
                assert_eq!(round_trips_since(began), round_trips, "{nodes} nodes");
            }
        });
    }
}

#[test]
fn a_watch_gets_each_write_that_begins_after_its_headers() {
    simulate(async || {
        let rig = Rig::start().await;
        for _ in 0..20 {
            let mut stream = rig.at_follower.stream(Method::Watch, &create(0)).await.expect("it starts");
            let first = rig.put().await;
            assert!(stream.next::<WatchResponse>().await.expect("no error").expect("a response").created);
            rig.put().await;
            let events = stream.next::<WatchResponse>().await.expect("no error").expect("a response").events;
            assert_eq!(events[0].kv.as_ref().expect("a key").mod_revision, first);
        }
    });
}

#[test]
fn an_observer_gets_each_value_from_its_headers_on_and_needs_no_leader_for_them() {
    simulate(async || {
        let rig = Rig::start().await;
        let request = LeaderRequest { name: "q".into() };
        rig.at_follower.stream(Method::Observe, &request).await.expect("it starts");
        let proclaim = async |value: &'static str| {
            let put = PutRequest { key: "q/1".into(), value: value.into(), ..PutRequest::default() };
            rig.at_leader.call::<Done>(Method::Put, &put).await.expect("it is written");
        };
        proclaim("one").await;
        let mut stream = rig.at_follower.stream(Method::Observe, &request).await.expect("it starts");
        proclaim("two").await;
        for value in ["one", "two"] {
            let response = stream.next::<LeaderResponse>().await.expect("no error").expect("a response");
            assert_eq!(response.kv.expect("a key").value, value);
        }
    });
}

#[test]
fn a_client_may_wait_for_the_headers_of_a_watch_before_its_first_request() {
    simulate(async || {
        let rig = Rig::start().await;
        let tcp =
            rig.cluster.network().host("client").dial(&address(rig.follower)).await.expect("it is open");
        let (mut sender, connection) =
            h2::client::handshake(tokio::io::join(tcp.reader, tcp.writer)).await.expect("it speaks HTTP/2");
        tokio::task::spawn_local(connection);
        let head = hyper::Request::post("http://node/etcdserverpb.Watch/Watch")
            .header("content-type", "application/grpc");
        let (response, mut requests) =
            sender.send_request(head.body(()).expect("valid"), false).expect("sent");
        let mut body =
            timeout(SECOND, response).await.expect("the headers arrive").expect("no error").into_body();
        let framed = quorate_etcd::logic::framing::frame(&prost::Message::encode_to_vec(&create(0)));
        requests.send_data(framed.expect("it is short"), false).expect("sent");
        let data = body.data().await.expect("a response").expect("no error");
        assert!(<WatchResponse as prost::Message>::decode(&data[5..]).expect("it is whole").created);
        // This request has no response.
        rig.at_follower.stream(Method::Watch, &WatchRequest::default()).await.expect("it starts");
    });
}

#[test]
fn watchers_resume_without_asking_the_leader() {
    simulate(async || {
        let rig = Rig::start().await;
        // The follower does not have this revision yet.
        let resume = create(rig.put().await + 1);
        let began = Instant::now();
        let mut stream = rig.at_follower.stream(Method::Watch, &resume).await.expect("it starts");
        for number in 0..1000 {
            if number > 0 {
                stream.send(&resume).expect("the stream is open");
            }
            assert!(stream.next::<WatchResponse>().await.expect("no error").expect("a response").created);
        }
        assert_eq!(round_trips_since(began), 0);
        let written = rig.put().await;
        for _ in 0..1000 {
            let events = stream.next::<WatchResponse>().await.expect("no error").expect("a response").events;
            assert_eq!(events[0].kv.as_ref().expect("a key").mod_revision, written);
        }
    });
}

#[test]
fn a_member_that_has_compacted_the_history_cancels_the_next_watcher_of_it() {
    simulate(async || {
        let rig = Rig::start().await;
        let old = rig.put().await;
        let compaction = RevisionRequest { revision: rig.put().await };
        let leader = rig.cluster.leader().expect("a leader");
        rig.cluster.link_faults(leader, rig.follower).expect("a link").set_delay_ms(80);
        rig.at_follower.call::<Done>(Method::Compact, &compaction).await.expect("it is compacted");
        let mut stream = rig.at_follower.stream(Method::Watch, &create(old)).await.expect("it starts");
        assert!(stream.next::<WatchResponse>().await.expect("no error").expect("a response").created);
        let response = stream.next::<WatchResponse>().await.expect("no error").expect("a response");
        assert_eq!(response.compact_revision, compaction.revision);
    });
}

#[test]
fn a_serializable_transaction_sees_each_acknowledged_write_while_there_is_a_leader() {
    simulate(async || {
        let rig = Rig::start().await;
        let get = RangeRequest { key: "key".into(), serializable: true, ..RangeRequest::default() };
        let request = TxnRequest { success: vec![Operation::Range(get).into()], ..TxnRequest::default() };
        for _ in 0..20 {
            let written = rig.put().await;
            let response: TxnResponse =
                rig.at_follower.call(Method::Txn, &request).await.expect("it is read");
            let Some(Outcome::Range(range)) = &response.responses[0].response else { panic!("{response:?}") };
            assert_eq!(range.kvs[0].mod_revision, written);
        }
    });
}
