//! The probes of both ports, the metrics, `quorate status` and the web page agree on what works.

use common::Cluster;
use common::wait::{wait_for, wait_until};
use futures_util::future::join_all;
use quorate::Client;
use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::messages::admin::Chaos;
use quorate::logic::ids::{GroupId, NodeId};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::Port;
use super::client::{Etcd, put};
use super::monitoring::metrics;
use super::tools::get;

struct Test {
    cluster: Cluster,
    client: Client,
    etcd: Port,
    http: Port,
}

impl Test {
    async fn start() -> Test {
        let etcd = Port::reserve();
        let http = Port::reserve();
        let config =
            etcd.config(&format!("[chaos]\nenabled = true\n[http]\naddress = {:?}", http.of("{id}")));
        let cluster = Cluster::start_sharded(1, &[1, 1, 1], &config).await;
        let test = Test { client: cluster.client().await, cluster, etcd, http };
        test.wait_for_status(0, true, 1).await;
        test.wait_for_probes([true; 3]).await;
        test
    }

    /// Returns the problems.
    async fn wait_for_status(&self, code: i32, can_commit: bool, tolerated: u32) -> String {
        let health = json!([{"shard": 1, "can_commit": can_commit, "tolerated_failures": tolerated}]);
        wait_for(format!("the status {health}"), async || {
            let endpoints = self.cluster.options().endpoints;
            let (found, output, _) = common::run(&mut common::quorate(&endpoints, &["status", "--json"]));
            let status: Value = serde_json::from_str(&output).ok()?;
            (found == Some(code) && status["health"]["shards"] == health)
                .then(|| status["missing"].to_string())
        })
        .await
    }

    async fn wait_for_probes(&self, expected: [bool; 3]) {
        let probes = [(&self.etcd, "/readyz"), (&self.etcd, "/health"), (&self.http, "/health/ready")];
        let all = (1..).zip(expected).flat_map(|node| probes.map(|probe| (node, probe)));
        join_all(all.map(async |((node, is_ready), (port, path))| {
            let address = port.of(node);
            wait_until(format!("{path} of n{node} to be {is_ready}"), async || {
                TcpStream::connect(&address).await.is_ok()
                    && (get(&address, path).await.0 == 200) == is_ready
                    && metrics(&address).await["quorate_ready"] == f64::from(is_ready)
            })
            .await;
        }))
        .await;
    }

    async fn inject(&self, node: NodeId, fault: Chaos) {
        self.client.chaos(node, fault).await.expect("the fault is injected");
    }
}

#[tokio::test]
async fn an_idle_cluster_whose_followers_have_hung_disks_is_alive_but_not_ready() {
    let test = Test::start().await;
    let leader = test.cluster.leader(&test.client).await;
    for node in test.cluster.nodes().filter(|node| *node != leader) {
        test.inject(node, Chaos::DiskHang { ms: 600_000 }).await;
    }
    test.wait_for_probes([false; 3]).await;
    let problems = test.wait_for_status(1, false, 0).await;
    assert_eq!(problems.matches("completes no write to its disk").count(), 2, "{problems}");
    for node in 1..=3 {
        assert_eq!(get(&test.etcd.of(node), "/livez").await.0, 200);
        assert_eq!(get(&test.http.of(node), "/health/live").await.0, 200);
    }
}

#[tokio::test]
async fn one_full_disk_fails_the_status_and_only_its_own_member() {
    let test = Test::start().await;
    test.inject(NodeId(3), Chaos::DiskFull { after_bytes: Some(0) }).await;
    test.wait_for_probes([true, true, false]).await;
    let problems = test.wait_for_status(1, true, 0).await;
    assert!(problems.contains("n3 has no space"), "{problems}");
    // `etcdctl endpoint health` fails if this list has an entry.
    for node in 1..=3 {
        let etcd = Etcd::connect(&test.etcd.of(node)).await;
        wait_until("only the full member lists an alarm", async || {
            etcd.call("maintenance/alarm", json!({"action": "GET"})).await["alarms"].is_array() == (node == 3)
        })
        .await;
    }
    test.inject(NodeId(3), Chaos::DiskFull { after_bytes: None }).await;
    test.wait_for_status(0, true, 1).await;
}

#[tokio::test]
async fn a_node_without_a_group_is_ready_unless_it_is_being_removed() {
    let port = Port::reserve();
    // n1 has the system shard.
    let mut cluster = Cluster::start_sharded(4, &[0, 1, 2], &port.config("name = \"main\"")).await;
    let client = cluster.client().await;
    let probe = async |node: u64| get(&port.of(node), "/health").await;
    client.change_cluster(ClusterChange::Leave { groups: [GroupId(2)].into() }).await.expect("a group stays");
    wait_until("n3 only forwards", async || {
        client.status(NodeId(3)).await.is_ok_and(|status| status.shards.is_empty()) && probe(3).await.0 == 200
    })
    .await;
    wait_until("n2 is ready", async || probe(2).await.0 == 200).await;

    // The new node never starts, so n2 is never removed.
    let absent = Port::reserve();
    let replace = ClusterChange::Admit { store: 7, address: absent.of(1), replace: Some(NodeId(2)) };
    client.change_cluster(replace).await.expect("the node is admitted");
    wait_until("n2 is not ready", async || {
        let (status, body) = probe(2).await;
        status == 503 && body.contains("is being removed")
    })
    .await;
    assert_eq!(probe(3).await.0, 200);

    cluster.kill_node(NodeId(1));
    assert_eq!(probe(3).await.0, 200, "the port does not need the system shard");
}

#[tokio::test]
async fn an_outage_shows_as_failures_and_neither_as_writes_nor_as_a_move() {
    let mut test = Test::start().await;
    test.cluster.kill_node(NodeId(2));
    test.cluster.kill_node(NodeId(3));
    test.wait_for_status(1, false, 0).await;
    let address = test.http.of(1);
    let writes = async || metrics(&address).await[r#"quorate_request_duration_seconds_count{kind="write"}"#];
    let before = writes().await;
    let etcd = Etcd::connect(&test.etcd.of(1)).await.with_header("grpc-timeout", "500m");
    wait_until("the charts and the metrics show failures", async || {
        etcd.try_call("kv/put", put("key", "")).await.expect_err("there is no majority");
        let traffic: Value = serde_json::from_str(&get(&address, "/traffic").await.1).expect("JSON");
        let last = traffic["samples"].as_array().expect("a list").last();
        last.is_some_and(|sample| sample["failures"]["per_second"].as_f64() > Some(0.0))
            && metrics(&address).await[r#"quorate_request_failures_total{kind="write"}"#] > 0.0
    })
    .await;
    assert_eq!(writes().await, before);

    let mut stream = TcpStream::connect(&address).await.expect("the node listens");
    stream.write_all(b"GET /events HTTP/1.0\r\n\r\n").await.expect("the node reads");
    let mut lines = BufReader::new(stream).lines();
    let page: Value = wait_for("an event", async || {
        serde_json::from_str(lines.next_line().await.ok()??.strip_prefix("data:")?).ok()
    })
    .await;
    assert_eq!(page["moves"], json!([]));
    assert!(page["shards"][0]["keys"].is_null(), "{page}");
}
