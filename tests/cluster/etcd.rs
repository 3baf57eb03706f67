//! Tests of the port for clients of etcd. `tests/interop` compares its answers with those of a real etcd.

mod bounds;
pub mod client;
mod compaction;
mod connections;
mod export;
mod faults;
mod healing;
mod health;
mod import;
mod leases;
mod locks;
mod logins;
mod members;
mod memory;
mod monitoring;
mod ports;
mod readiness;
mod reads;
mod recovery;
mod reshard;
mod restores;
mod rights;
mod rotation;
mod security;
mod small;
mod start;
mod start_tls;
mod table;
mod takeover;
mod tools;
mod urls;
mod users;
mod watches;

use std::time::Duration;

use bytes::Bytes;
use common::wait::wait_until;
use common::{Cluster, Reserved};
use futures_util::future::join_all;
use prost::Message;
use quorate::internal::logic::access::{Access, User};
use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::logic::kv::op::{Command, Op, Txn};
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use self::client::{Etcd, b64, frame, number, put, range, text, with};

/// A free port, which node N serves at 127.0.0.N.
struct Port(Reserved);

impl Port {
    fn reserve() -> Port {
        Port(Reserved::addresses(1))
    }

    fn of(&self, node: impl std::fmt::Display) -> String {
        self.0.addresses[0].replace("127.0.0.1", &format!("127.0.0.{node}"))
    }

    fn config(&self, more: &str) -> String {
        format!("[etcd]\naddress = \"{}\"\n{more}\n", self.of("{id}"))
    }
}

async fn single_node(more: &str) -> (Cluster, Etcd, Port) {
    let port = Port::reserve();
    let cluster = Cluster::start_without_launcher(1, &port.config(more)).await;
    (cluster, Etcd::connect(&port.of(1)).await, port)
}

#[tokio::test]
async fn both_protocols_share_the_keys_but_not_those_of_the_cluster() {
    let port = Port::reserve();
    let cluster = Cluster::start(1, &port.config(""));
    let (etcd, native) = (Etcd::connect(&port.of(1)).await, cluster.client().await);
    let revision = number(&etcd.call("kv/put", put("a", "1")).await["header"]["revision"]);
    assert_eq!(native.get("a").await.expect("read").expect("it exists").modified, revision as u64);
    native.put("b", "2").await.expect("written");
    let user = User { token: "0".repeat(64), access: Access { admin: true, ..Access::default() } };
    let change = ClusterChange::AddUser { name: "admin".to_owned(), user };
    native.change_cluster(change).await.expect("the map is in the store now");
    assert_eq!(etcd.keys(range("\0", "\0")).await, ["a", "b"]);
    assert!(etcd.keys(range("_quorate/cluster", "")).await.is_empty());
    let refused = etcd.try_call("kv/put", put("_quorate/cluster", "")).await.expect_err("reserved");
    assert!(refused.contains("reserved for the cluster"), "{refused}");
    let older =
        with(range("\0", "\0"), json!({"target": "MOD", "result": "LESS", "mod_revision": revision + 2}));
    assert_eq!(etcd.call("kv/txn", json!({"compare": [older]})).await["succeeded"], true);

    // The session of the gateway is a lease with a small number.
    for id in 1..5 {
        assert_eq!(
            etcd.call("lease/grant", json!({"ID": id, "TTL": 9_000_000_000u64})).await["ID"],
            id.to_string()
        );
    }
    let lease = etcd.call("lease/grant", json!({"TTL": 1})).await;
    assert_eq!(lease["TTL"], "2");
    let mut watch = etcd.watch(range("leased", "")).await;
    etcd.call("kv/put", with(put("leased", ""), json!({"lease": 1}))).await;
    etcd.call("lease/revoke", json!({"ID": 1})).await;
    assert_eq!(watch.events(2).await[1]["type"], "DELETE");
    let short = json!({"ID": lease["ID"]});
    wait_until("the lease has expired", async || {
        etcd.call("lease/timetolive", short.clone()).await["TTL"] == "-1"
    })
    .await;
    assert!(etcd.call("lease/keepalive", short).await["TTL"].is_null());
}

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(string, tag = 1)]
    key: String,
    #[prost(string, tag = 2)]
    range_end: String,
    #[prost(int64, tag = 3)]
    limit: i64,
    #[prost(int32, tag = 5)]
    sort_order: i32,
    #[prost(int32, tag = 6)]
    sort_target: i32,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = 2)]
    kvs: Vec<KeyValue>,
    #[prost(bool, tag = 3)]
    more: bool,
    #[prost(int64, tag = 4)]
    count: i64,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(string, tag = 1)]
    key: String,
    #[prost(bytes = "bytes", tag = 5)]
    value: Bytes,
}

const RANGE: &str = "/etcdserverpb.KV/Range";

#[tokio::test]
async fn results_above_one_reply_of_the_store_are_complete() {
    const KEYS: usize = 24;
    let (cluster, etcd, _port) = single_node("").await;
    let native = cluster.client().await;
    let all: Vec<KeyValue> = (0..KEYS)
        .map(|n| KeyValue { key: format!("k{n:02}"), value: vec![n as u8; 300_000].into() })
        .collect();
    for kv in &all {
        native.put(kv.key.clone(), kv.value.to_vec()).await.expect("written");
    }
    for (limit, sort_order, sort_target) in [(0, 0, 0), (22, 2, 0), (5, 1, 3), (0, 2, 4)] {
        let request = RangeRequest { key: "k".into(), range_end: "l".into(), limit, sort_order, sort_target };
        let framed = etcd.grpc(RANGE, frame(&request.encode_to_vec())).await.expect("read");
        assert!(framed == frame(&framed[5..]), "the length is that of the message");
        let mut kvs = all.clone();
        if sort_order == 2 {
            kvs.reverse();
        }
        kvs.truncate(if limit == 0 { KEYS } else { limit as usize });
        let expected = RangeResponse { kvs, more: limit > 0, count: KEYS as i64 };
        assert!(RangeResponse::decode(&framed[5..]).expect("valid") == expected, "{request:?}");
    }

    // The first range must not see the changes, the second one must.
    let (some, lengths) = (range("k00", "k05"), |list: &Value| -> Vec<usize> {
        list.as_array().expect("a list").iter().map(|kv| text(&kv["value"]).len()).collect()
    });
    let ops = json!([{"request_range": some}, {"request_put": put("k04", "x")}, {"request_range": some}]);
    let responses = &etcd.call("kv/txn", json!({"success": ops})).await["responses"];
    assert_eq!(lengths(&responses[0]["response_range"]["kvs"]), [300_000; 5]);
    assert_eq!(lengths(&responses[2]["response_range"]["kvs"]), [300_000, 300_000, 300_000, 300_000, 1]);

    let some = with(range("k05", "k11"), json!({"prev_kv": true}));
    let mut whole = etcd.watch(some.clone()).await;
    let mut in_parts = etcd.watch(with(some.clone(), json!({"fragment": true}))).await;
    assert_eq!(lengths(&etcd.call("kv/deleterange", some).await["prev_kvs"]), [300_000; 6]);
    let shape = |response: Value| (response["events"].as_array().map(Vec::len), response["fragment"] == true);
    // A stream that is not read uses up the window of the connection.
    let (whole, parts) = tokio::join!(whole.next(), async { [in_parts.next().await, in_parts.next().await] });
    assert_eq!(whole.map(shape), Ok((Some(6), false)), "a revision is not split");
    assert_eq!(parts.map(|part| part.map(shape)), [Ok((Some(5), true)), Ok((Some(1), false))]);
}

#[tokio::test]
async fn progress_follows_the_events_and_a_slow_watcher_misses_none() {
    let (cluster, etcd, port) = single_node("progress_interval_ms = 100").await;
    let native = cluster.client().await;
    let mut slow = Etcd::connect(&port.of(1)).await.watch(range("big", "")).await;
    let mut quiet = etcd.watch(with(range("other", ""), json!({"progress_notify": true}))).await;
    // More than the connection and the room of a stream hold.
    let mut last = 0;
    for _ in 0..40 {
        let write =
            Txn { then: vec![Op::put("big", vec![b'x'; 200_000]), Op::put("small", "")], ..Txn::default() };
        last = native.write(Command::Txn(write)).await.expect("written").revision as i64;
    }
    while number(&quiet.next().await.expect("progress")["header"]["revision"]) < last {}
    let versions =
        |events: Vec<Value>| events.iter().map(|event| number(&event["kv"]["version"])).collect::<Vec<_>>();
    assert_eq!(versions(slow.events(40).await), Vec::from_iter(1..=40));

    let past = json!({"create_request": with(range("big", ""), json!({"start_revision": last - 11}))});
    let mut stream = etcd.stream("watch", &[past.clone(), json!({"progress_request": {}})]).await;
    assert_eq!(stream.next().await.expect("a response")["created"], true);
    let mut events = 0;
    let progress = loop {
        let response = stream.next().await.expect("a response");
        let Some(more) = response["events"].as_array() else { break response };
        events += more.len();
    };
    assert_eq!(
        (events, number(&progress["watch_id"]), number(&progress["header"]["revision"])),
        (12, -1, last)
    );

    // A copy of the store still has this revision, but only for earlier watchers.
    etcd.call("kv/compaction", json!({"revision": last})).await;
    let mut stream = etcd.stream("watch", &[past]).await;
    assert_eq!(stream.next().await.expect("a response")["created"], true);
    let canceled = stream.next().await.expect("a response");
    assert_eq!((&canceled["canceled"], number(&canceled["compact_revision"])), (&json!(true), last));
}

#[tokio::test]
async fn calls_that_wait_for_a_silent_leader_follow_its_successor() {
    let port = Port::reserve();
    let cluster = Cluster::start_without_launcher(3, &port.config(common::QUICK_FAILOVER)).await;
    // No timeout of an attempt helps this client.
    let mut options = cluster.options();
    options.attempt_timeout = Duration::from_secs(3600);
    let native = quorate::Client::connect(options).await.expect("connected");
    let leader = cluster.leader(&native).await;
    let follower = cluster.nodes().find(|node| *node != leader).expect("a follower");
    let etcd = Etcd::connect(&port.of(follower.0)).await;
    let write = async || tokio::join!(native.put("native", ""), etcd.call("kv/put", put("port", ""))).0;
    assert_eq!(write().await, Ok(1));
    assert!(cluster.signal(leader, libc::SIGSTOP));
    assert_eq!(write().await, Ok(2));
    assert_eq!(etcd.call("kv/range", range("port", "")).await["kvs"][0]["version"], "2");
    assert!(cluster.signal(leader, libc::SIGCONT));
}

#[tokio::test]
async fn clients_of_another_node_do_not_notice_the_death_of_the_leader() {
    const WRITERS: usize = 8;
    const PUTS: usize = 30;
    let port = Port::reserve();
    let mut cluster = Cluster::start_without_launcher(3, &port.config(common::QUICK_FAILOVER)).await;
    let native = cluster.client().await;
    let leader = cluster.leader(&native).await;
    let [own, other] = [1, 2].map(|step| NodeId((leader.0 + step - 1) % 3 + 1));
    let etcd = Etcd::connect(&port.of(own.0)).await;
    let mut watch = etcd.watch(range("k", "")).await;
    let writers = join_all((0..WRITERS).map(async |_| {
        for _ in 0..PUTS {
            let revision = number(&etcd.call("kv/put", put("k", "")).await["header"]["revision"]);
            let local = etcd.serializable("k", false).await.expect("it is read");
            assert!(local.mod_revision >= revision, "a client reads its own writes");
        }
    }));
    let watcher = async {
        let mut events = watch.events(PUTS).await;
        // The writers may all be reading, so one more put is certainly in flight when it dies.
        assert!(cluster.signal(leader, libc::SIGSTOP));
        tokio::join!(etcd.call("kv/put", put("other", "")), async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            cluster.kill_node(leader);
        });
        events.extend(watch.events(WRITERS * PUTS - events.len()).await);
        events
    };
    let (_, events) = tokio::join!(writers, watcher);
    let versions: Vec<i64> = events.iter().map(|event| number(&event["kv"]["version"])).collect();
    assert_eq!(versions, Vec::from_iter(1..=(WRITERS * PUTS) as i64));
    assert_eq!(
        number(&etcd.call("kv/range", range("k", "")).await["kvs"][0]["version"]),
        versions.len() as i64
    );

    let impatient = etcd.with_header("hasleader", "true");
    let mut ending = impatient.watch(range("k", "")).await;
    cluster.kill_node(other);
    let no_leader = Err("etcdserver: no leader".to_owned());
    assert_eq!(ending.next().await, no_leader);
    assert_eq!(impatient.try_call("kv/put", put("k", "")).await, no_leader);
    cluster.start_node(other);
    wait_until("there is a leader", async || impatient.try_call("kv/put", put("k", "again")).await.is_ok())
        .await;
    assert_eq!(text(&watch.events(1).await[0]["kv"]["value"]), "again");
}

#[tokio::test]
async fn locks_and_elections_are_queues_that_a_canceled_call_leaves() {
    let (_cluster, etcd, _port) = single_node("").await;
    for id in 10..14 {
        etcd.call("lease/grant", json!({"ID": id, "TTL": 600})).await;
    }
    let queue_is = async |keys: &[&str]| {
        wait_until("the queue is as expected", async || etcd.keys(range("q/", "q0")).await == keys).await;
    };
    let join = |path: &'static str, lease: i64| {
        let (etcd, request) = (etcd.clone(), json!({"name": b64("q"), "lease": lease, "value": b64("two")}));
        tokio::spawn(async move { etcd.try_call(path, request).await })
    };
    let observe = [json!({"name": b64("q")})];
    let campaign =
        etcd.call("election/campaign", json!({"name": b64("q"), "lease": 10, "value": b64("one")}));
    let (mut observer, first) = tokio::join!(etcd.stream("election/observe", &observe), campaign);
    let canceled = join("lock/lock", 11);
    queue_is(&["q/a", "q/b"]).await;
    let expired = join("lock/lock", 12);
    queue_is(&["q/a", "q/b", "q/c"]).await;
    let second = join("election/campaign", 13);
    queue_is(&["q/a", "q/b", "q/c", "q/d"]).await;
    etcd.call("lease/revoke", json!({"ID": 12})).await;
    canceled.abort();
    queue_is(&["q/a", "q/d"]).await;
    assert_eq!(expired.await.expect("no panic"), Err("mutex: session is expired".to_owned()));

    let proclaim = json!({"leader": first["leader"], "value": b64("still one")});
    etcd.call("election/proclaim", proclaim.clone()).await;
    assert_eq!(
        text(&etcd.call("election/leader", json!({"name": b64("q")})).await["kv"]["value"]),
        "still one"
    );
    assert!(!second.is_finished());
    etcd.call("election/resign", json!({"leader": first["leader"]})).await;
    let second = second.await.expect("no panic").expect("elected");
    assert_eq!(etcd.try_call("election/proclaim", proclaim).await, Err("election: not leader".to_owned()));
    for value in ["one", "still one", "two"] {
        assert_eq!(text(&observer.next().await.expect("a leader")["kv"]["value"]), value);
    }
    etcd.call("lock/unlock", json!({"key": second["leader"]["key"]})).await;
    let none = etcd.try_call("election/leader", json!({"name": b64("q")})).await;
    assert_eq!(none, Err("election: no leader".to_owned()));
}

#[tokio::test]
async fn bad_input_is_refused_and_the_connection_goes_on() {
    const TXN: &str = "/etcdserverpb.KV/Txn";
    let (cluster, etcd, _port) = single_node("").await;
    let field = |number: u8, contents: Vec<u8>| {
        let mut field = vec![(number << 3) | 2];
        prost::encode_length_delimiter(contents.len(), &mut field).expect("it grows");
        [field, contents].concat()
    };
    let nested = (0..500).fold(Vec::new(), |txn, _| field(2, field(4, txn)));
    for (path, framed, code, message) in [
        (RANGE, vec![0, 0xff, 0xff, 0xff, 0xff], "3", "etcdserver: request is too large"),
        (RANGE, vec![0, 0, 0, 0, 9, 1], "3", "ends within a message"),
        (RANGE, vec![1, 0, 0, 0, 0], "12", "compressed"),
        (RANGE, Vec::new(), "3", "exactly one request"),
        (RANGE, frame(&[0x0a, 0x7f]), "3", "failed to decode"),
        (RANGE, frame(&[0x0a, 1, b'a', 0x30, 9]), "3", "etcdserver: invalid sort option"),
        (TXN, frame(&nested), "3", "at most 12 deep"),
        (TXN, frame(&[0x12, 0].repeat(700_000)), "3", "etcdserver: too many operations in txn request"),
        (TXN, frame(&[0x12, 0]), "3", "etcdserver: key not found"),
        ("/etcdserverpb.Cluster/MemberAdd", frame(&[]), "3", "etcdserver: given member URLs are invalid"),
        ("/etcdserverpb.Maintenance/Downgrade", frame(&[]), "12", "does not have this call"),
    ] {
        let (found_code, found) = etcd.grpc(path, framed).await.expect_err(message);
        assert!(found_code == code && found.contains(message), "{message}: {found_code} {found}");
    }
    for (request, message) in [
        ("[]".to_owned(), "expected an object"),
        ("{\"key\": \"a".to_owned(), "ends within a message"),
        ("{\"key\": \"!\"}".to_owned(), "key: expected a string in base64"),
        ("{\"lease\": 1e99}".to_owned(), "lease: expected a whole number"),
        (format!("{}1{}", "{\"a\":".repeat(5000), "}".repeat(5000)), "recursion limit"),
        (format!("{{\"a\":[{}0]}}", "0,".repeat(100_000)), "request is too large"),
        (put("a", &"x".repeat(1_600_000)).to_string(), "request is too large"),
    ] {
        let found = etcd.try_call("kv/put", request).await.expect_err(message);
        assert!(found.contains(message), "{message}: {found}");
    }
    let of_page = etcd.with_header("origin", "http://example.org").try_call("kv/put", put("a", "")).await;
    assert_eq!(of_page, Err("web pages may not use this port".to_owned()));

    // Valid requests with random damage get any answer.
    let mut random = fastrand::Rng::with_seed(1);
    let key = || field(1, b"key".to_vec());
    let ops = [1, 2, 3].map(|kind| field(2, field(kind, key()))).concat();
    let binary = [field(1, field(3, b"key".to_vec())), field(3, field(4, ops.clone())), ops].concat();
    let json =
        json!({"compare": [range("a", "b")], "success": [{"request_put": put("a", "\"")}]}).to_string();
    for _ in 0..200 {
        let [binary, json] = [binary.clone(), json.clone().into_bytes()].map(|mut request| {
            let position = random.usize(..request.len());
            request[position] = random.choice(*b"\x00\x01\x08\x12\x22\xff{}[],\\").expect("not empty");
            request
        });
        let _ = etcd.grpc(TXN, frame(&binary)).await;
        etcd.post("/v3/kv/txn", json).await.expect("an answer");
    }
    etcd.call("kv/put", put(&"k".repeat(5000), &"x".repeat(1_500_000))).await;
    assert_eq!(cluster.client().await.status(NodeId(1)).await.expect("it answers").restarts, 0);
}

#[tokio::test]
async fn with_several_shards_a_port_has_a_name_and_shows_only_its_own_keys() {
    let port = Port::reserve();
    let cluster = Cluster::start_sharded(4, &[1], &port.config("name = \"app\"")).await;
    let (etcd, native) = (Etcd::connect(&port.of(1)).await, cluster.client().await);
    let mut watch = etcd.watch(range("\0", "\0")).await;
    for key in ["x{app}", "{app}native", "~{app}"] {
        native.put(key, "").await.expect("written");
    }
    let ops = json!([{"request_put": put("{other}a", "")}, {"request_range": range("\0", "\0")}]);
    let exist = with(range("a", "\0"), json!({"result": "GREATER"}));
    let response = etcd.call("kv/txn", json!({"compare": [exist], "success": ops})).await;
    assert_eq!(response["responses"][1]["response_range"]["count"], "2");
    assert!(native.get("{app}{other}a").await.expect("read").is_some());
    let keys: Vec<String> = watch.events(2).await.iter().map(|event| text(&event["kv"]["key"])).collect();
    assert_eq!(keys, ["native", "{other}a"]);
    assert_eq!(etcd.call("kv/deleterange", range("\0", "\0")).await["deleted"], "2");
    assert!(native.get("~{app}").await.expect("read").is_some());
}

#[tokio::test]
async fn a_full_store_has_the_error_of_etcd_and_accepts_writes_after_a_delete() {
    let (_cluster, etcd, _port) = single_node("[limits]\nmax_store_bytes = \"1MiB\"").await;
    let value = "x".repeat(600_000);
    etcd.call("kv/put", put("a", &value)).await;
    let refused = etcd.try_call("kv/put", put("b", &value)).await;
    assert_eq!(refused, Err("etcdserver: mvcc: database space exceeded".to_owned()));
    etcd.call("kv/deleterange", range("a", "")).await;
    etcd.call("kv/put", put("b", &value)).await;
}

#[tokio::test]
async fn a_url_as_the_authority_of_the_first_request_is_accepted() {
    let (_cluster, _etcd, port) = single_node("").await;
    // `http://127.0.0.1` and `https://127.0.0.1` in the Huffman code of HPACK.
    for authority in [
        &b"\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x7f"[..],
        b"\x9d\x29\xad\x17\x18\x60\x22\x75\x70\x2e\x05\xc3",
    ] {
        let block =
            [b"\x82\x86\x45\x08/version\x41", &[0x80 | authority.len() as u8][..], authority].concat();
        let start = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        let mut stream = TcpStream::connect(port.of(1)).await.expect("connected");
        stream.set_nodelay(true).expect("set");
        for byte in [start, &[0, 0, block.len() as u8, 1, 5, 0, 0, 0, 1][..], &block].concat() {
            stream.write_u8(byte).await.expect("written");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // The first frame of the stream must be its headers, not a reset.
        let kind = loop {
            let mut header = [0; 9];
            stream.read_exact(&mut header).await.expect("a frame");
            stream.read_exact(&mut vec![0; header[2].into()]).await.expect("it is short");
            if header[8] == 1 {
                break header[3];
            }
        };
        assert_eq!(kind, 1);
    }
}

#[test]
fn a_port_that_cannot_be_served_safely_is_refused_at_the_start() {
    let (dir, port) = (tempfile::tempdir().expect("a directory"), Port::reserve());
    let node = format!("[[cluster.nodes]]\nid = 1\naddress = \"{}\"\n", port.of(2));
    let further =
        |name: &str, address: &str| format!("ports = [{{ name = {name:?}, address = {address:?} }}]");
    let named = format!("name = \"a\"\n{}", further("a", &port.of(3)));
    for (config, problem) in [
        (format!("{node}{}", port.config(&further("a", &port.of(3)))), "needs a shard of its own"),
        (format!("[cluster]\nshards = 2\n{node}{}", port.config(&named)), "name the second one \"a-"),
        (format!("{node}[etcd]\n{}", further("", &port.of(3))), "needs a name and an address"),
        (
            format!("{node}[etcd]\n{}", further("a", &port.of(1).replace("127.0.0.1", "0.0.0.0"))),
            "without TLS",
        ),
        (format!("[cluster]\nshards = 2\n{node}{}", port.config("")), "set etcd.name"),
        (
            format!("{node}[etcd]\naddress = \"{}\"", port.of(1).replace("127.0.0.1", "0.0.0.0")),
            "without TLS",
        ),
        (format!("{node}{}", port.config("client_authority = \"ca.crt\"")), "also needs etcd.certificate"),
        (format!("{node}{}", port.config("certificate = \"a.crt\"\nkey = \"a.key\"")), "cannot use a.crt"),
    ] {
        std::fs::write(dir.path().join("config"), config).expect("written");
        let mut node = common::quorate(&[], &["node", "--config", "config", "--data", "data"]);
        let (code, _, errors) = common::run(node.current_dir(dir.path()));
        assert!(
            code == Some(quorate::node::exit::USAGE.into()) && errors.contains(problem),
            "{code:?} {errors}"
        );
    }
}
