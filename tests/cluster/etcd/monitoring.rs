//! etcd's metrics, its version, its alarm, `Hash` and `RangeStream`. `tests/interop` has a real Prometheus.

use std::collections::BTreeMap;

use bytes::Bytes;
use common::Cluster;
use common::wait::wait_until;
use prost::Message;
use quorate::logic::ids::NodeId;
use serde_json::json;

use super::client::{Etcd, frame, number, put, range};
use super::tools::get;
use super::{Port, RANGE, RangeRequest, RangeResponse, single_node};

/// Returns the value of each series.
pub(super) async fn metrics(address: &str) -> BTreeMap<String, f64> {
    let (status, page) = get(address, "/metrics").await;
    assert!(status == 200 && !page.contains("secret"), "{page}");
    let samples = page.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    samples.map(|(series, value)| (series.to_owned(), value.parse().expect("a number"))).collect()
}

fn handled(code: &str, service: &str, method: &str, kind: &str) -> String {
    let labels =
        format!("grpc_method=\"{method}\",grpc_service=\"etcdserverpb.{service}\",grpc_type=\"{kind}\"");
    format!("grpc_server_handled_total{{grpc_code=\"{code}\",{labels}}}")
}

#[tokio::test]
async fn the_metrics_of_etcd_follow_the_calls_the_peers_and_the_leader() {
    let port = Port::reserve();
    let mut cluster = Cluster::start_without_launcher(2, &port.config("")).await;
    let (etcd, address) = (Etcd::connect(&port.of(1)).await, port.of(1));
    etcd.call("kv/put", put("secret", &"x".repeat(5000))).await;
    etcd.call("kv/range", range("secret", "")).await;
    let members = etcd.call("cluster/member/list", json!({})).await;
    let [me, other] = [0, 1].map(|at| {
        let id: u64 = members["members"][at]["ID"].as_str().expect("an ID").parse().expect("a number");
        format!("{id:x}")
    });
    // Both kinds of stream are reading their requests when they are canceled.
    let grpc = etcd.with_header("content-type", "application/grpc");
    for (service, method, request) in
        [("Watch", "Watch", &b"\x0a\x03\x0a\x01k"[..]), ("Lease", "LeaseKeepAlive", b"")]
    {
        let other = Etcd::connect(&address).await.with_header("content-type", "application/grpc");
        for client in [grpc.clone(), other] {
            let path = format!("/etcdserverpb.{service}/{method}");
            drop(client.post_unfinished(&path, frame(request).into()).await.expect("it begins"));
        }
    }
    let round_trips =
        format!("etcd_network_peer_round_trip_time_seconds_bucket{{To=\"{other}\",le=\"3.2768\"}}");
    wait_until("a ping is answered", async || metrics(&address).await[&round_trips] > 0.0).await;
    let found = metrics(&address).await;
    for (series, value) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_proposals_failed_total", 0.0),
        ("etcd_cluster_version{cluster_version=\"3.7\"}", 1.0),
        ("etcd_disk_backend_commit_duration_seconds_count", 0.0),
        ("quorate_shard_members", 2.0),
        (&format!("etcd_server_id{{server_id=\"{me}\"}}"), 1.0),
        (&handled("OK", "KV", "Put", "unary"), 1.0),
        (&handled("Unavailable", "Watch", "Watch", "bidi_stream"), 0.0),
        (&handled("Unavailable", "Lease", "LeaseKeepAlive", "bidi_stream"), 0.0),
    ] {
        assert_eq!(found.get(series), Some(&value), "{series}");
    }
    for (series, least) in [
        ("etcd_server_leader_changes_seen_total", 1.0),
        ("etcd_server_proposals_pending", 0.0),
        ("etcd_mvcc_db_total_size_in_bytes", 5000.0),
        ("etcd_server_quota_backend_bytes", 1e6),
        ("etcd_disk_wal_fsync_duration_seconds_bucket{le=\"8.192\"}", 1.0),
        ("etcd_network_client_grpc_received_bytes_total", 5000.0),
        ("etcd_network_client_grpc_sent_bytes_total", 5000.0),
        (&format!("etcd_network_peer_sent_bytes_total{{To=\"{other}\"}}"), 100.0),
        (&format!("etcd_network_peer_received_bytes_total{{From=\"{other}\"}}"), 100.0),
        ("process_resident_memory_bytes", 1e6),
        ("process_cpu_seconds_total", f64::MIN_POSITIVE),
    ] {
        assert!(found.get(series).is_some_and(|value| *value >= least), "{series}: {:?}", found.get(series));
    }
    assert_eq!(found.keys().filter(|series| series.starts_with("etcd_disk_wal_fsync")).count(), 14 + 3);

    cluster.kill_node(NodeId(2));
    let failures = format!("etcd_network_peer_sent_failures_total{{To=\"{other}\"}}");
    wait_until("the node reports that it is alone", async || {
        let found = metrics(&address).await;
        found["etcd_server_has_leader"] + found["etcd_server_is_leader"] == 0.0 && found[&failures] > 0.0
    })
    .await;
}

#[tokio::test]
async fn requests_are_timed_by_their_type_and_outcome() {
    let (_cluster, etcd, port) = single_node("").await;
    etcd.call("kv/put", put("key", "")).await;
    etcd.call("kv/compaction", json!({"revision": 2})).await;
    for _ in 0..2 {
        etcd.try_call("kv/compaction", json!({"revision": 1000})).await.expect_err("it is in the future");
    }
    etcd.call("auth/role/list", json!({})).await;
    let found = metrics(&port.of(1)).await;
    for (success, kind, count) in
        [(true, "Compaction", 1.0), (false, "Compaction", 2.0), (true, "AuthRoleList", 1.0)]
    {
        let labels = format!("success=\"{success}\",type=\"{kind}\"");
        assert_eq!(found[&format!("etcd_server_request_duration_seconds_count{{{labels}}}")], count);
        assert!(
            found.contains_key(&format!(
                "etcd_server_request_duration_seconds_bucket{{{labels},le=\"8.192\"}}"
            ))
        );
        assert_eq!(found.keys().filter(|series| series.contains(&labels)).count(), 14 + 3);
    }
    let labels = r#"grpc_method="Compact",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    assert_eq!(found[&format!("grpc_server_handling_seconds_count{{{labels}}}")], 3.0);
    let bucket = format!("grpc_server_handling_seconds_bucket{{{labels}");
    assert_eq!(found.keys().filter(|series| series.starts_with(&bucket)).count(), 11 + 1);
}

#[tokio::test]
async fn the_answers_have_the_version_fields_of_etcd_3_7() {
    let (_cluster, etcd, port) = single_node("").await;
    etcd.call("kv/put", put("key", "")).await;
    let versions = r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}"#;
    assert_eq!(get(&port.of(1), "/version").await.1, versions);
    let status = etcd.call("maintenance/status", json!({})).await;
    assert_eq!(status["version"], "3.7.5");
    assert_eq!(status["storageVersion"], "3.7.0");
    assert_eq!(status["downgradeInfo"], json!({}));
    let snapshot = etcd.grpc("/etcdserverpb.Maintenance/Snapshot", frame(&[])).await.expect("saved");
    assert!(snapshot.ends_with(b"\x22\x053.7.0"), "the last response must have the version in field 4");
}

#[tokio::test]
async fn a_full_store_has_an_alarm_until_keys_are_deleted() {
    let port = Port::reserve();
    let config = port.config("[limits]\nmax_store_bytes = \"1MiB\"");
    let _cluster = Cluster::start_without_launcher(2, &config).await;
    let (etcd, address) = (Etcd::connect(&port.of(1)).await, port.of(1));
    let alarms = async || etcd.call("maintenance/alarm", json!({"action": "GET"})).await["alarms"].take();
    assert!(alarms().await.is_null());
    let mut count = 0;
    while etcd.try_call("kv/put", put(&format!("k{count}"), &"x".repeat(100_000))).await.is_ok() {
        count += 1;
    }
    let members = etcd.call("cluster/member/list", json!({})).await;
    let ids = [0, 1].map(|at| members["members"][at]["ID"].as_str().expect("an ID"));
    let expected = json!(ids.map(|id| json!({"memberID": id, "alarm": "NOSPACE"})));
    wait_until("both members have the alarm", async || alarms().await == expected).await;
    let status = etcd.call("maintenance/status", json!({})).await;
    assert_eq!(status["errors"], json!([format!("memberID:{} alarm:NOSPACE ", ids[0])]));
    assert_eq!(
        get(&address, "/health").await,
        (503, r#"{"health":"false","reason":"ALARM NOSPACE"}"#.to_owned())
    );
    for path in ["/health?exclude=NOSPACE", "/health?serializable=true", "/livez", "/readyz"] {
        assert_eq!(get(&address, path).await.0, 200, "{path}");
    }
    let disarm = json!({"action": "DEACTIVATE", "memberID": ids[0], "alarm": "NOSPACE"});
    assert!(etcd.call("maintenance/alarm", disarm).await["alarms"].is_null());
    assert_eq!(alarms().await, expected);

    etcd.call("kv/deleterange", range("k0", "k3")).await;
    wait_until("the alarm ends", async || alarms().await.is_null()).await;
    assert_eq!(get(&address, "/health").await.0, 200);
}

#[derive(Clone, PartialEq, Message)]
struct RangeStreamResponse {
    #[prost(bytes = "bytes", tag = 1)]
    range_response: Bytes,
}

#[tokio::test]
async fn the_parts_of_a_streamed_range_add_up_to_the_range_and_hash_is_that_of_the_current_keys() {
    let (cluster, etcd, _port) = single_node("").await;
    let native = cluster.client().await;
    for n in 0..8 {
        native.put(format!("k{n}"), vec![n; 300_000]).await.expect("written");
    }
    for (key, limit, sort_order, count) in [("k", 0, 0, 3), ("k", 4, 0, 2), ("k", 7, 2, 3), ("k9", 0, 0, 1)] {
        let request =
            RangeRequest { key: key.into(), range_end: "l".into(), limit, sort_order, sort_target: 0 };
        let request = frame(&request.encode_to_vec());
        let mut framed = etcd.grpc("/etcdserverpb.KV/RangeStream", request.clone()).await.expect("read");
        let mut parts = Vec::new();
        while let Some(&[_, a, b, c, d]) = framed.first_chunk() {
            let message = framed.split_to(5 + u32::from_be_bytes([a, b, c, d]) as usize).slice(5..);
            parts.push(RangeStreamResponse::decode(message).expect("valid").range_response);
        }
        // The header is the first field.
        let has_header: Vec<bool> = parts.iter().map(|part| part[0] == 0x0a).collect();
        assert!(has_header.into_iter().eq((1..=count).map(|position| position == count)), "{key} {limit}");
        let whole = etcd.grpc(RANGE, request).await.expect("read");
        assert!(
            RangeResponse::decode(&parts.concat()[..]) == RangeResponse::decode(&whole[5..]),
            "{key} {limit}"
        );
    }

    let hash = etcd.call("maintenance/hash", json!({})).await;
    let at = json!({"revision": number(&hash["header"]["revision"])});
    native.delete("k0").await.expect("deleted");
    assert_eq!(etcd.call("maintenance/hashkv", at).await["hash"], hash["hash"]);
    assert_ne!(etcd.call("maintenance/hash", json!({})).await["hash"], hash["hash"]);
}
