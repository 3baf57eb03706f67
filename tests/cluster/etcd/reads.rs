//! Reads at the replica of a node: without a majority, with many clients, and for maintenance.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use common::wait::wait_until;
use common::{Cluster, quorate, run};
use futures_util::future::join_all;
use quorate::internal::logic::kv::op::Op;
use serde_json::{Value, json};

use super::client::{Etcd, b64, number, put, range, with};
use super::{Port, single_node};

/// Returns the bytes of a snapshot, after checking what each response says about the rest.
async fn snapshot(etcd: &Etcd) -> Vec<u8> {
    const HASH_BYTES: usize = 32;
    let mut responses = etcd.stream("maintenance/snapshot", &["{}"]).await;
    let mut bytes = Vec::new();
    let mut lengths = Vec::new();
    while let Ok(response) = responses.next().await {
        bytes.extend(BASE64_STANDARD.decode(response["blob"].as_str().expect("a blob")).expect("base64"));
        lengths.push(bytes.len() + number(&response["remaining_bytes"]) as usize);
    }
    assert_eq!(lengths.pop(), Some(bytes.len()), "the hash is last");
    assert!(lengths.iter().all(|length| length + HASH_BYTES == bytes.len()), "{lengths:?}");
    assert_eq!(bytes.len() % 512, HASH_BYTES);
    bytes
}

fn contains(bytes: &[u8], text: &str) -> bool {
    regex::bytes::Regex::new(&regex::escape(text)).expect("a literal").is_match(bytes)
}

#[tokio::test]
async fn the_last_node_serves_what_its_replica_has() {
    let port = Port::reserve();
    let mut cluster = Cluster::start_without_launcher(3, &port.config("")).await;
    let leader = cluster.leader(&cluster.client().await).await;
    let survivor = cluster.nodes().find(|node| *node != leader).expect("a follower");
    let etcd = Etcd::connect(&port.of(survivor.0)).await;
    etcd.call("lease/grant", json!({"ID": 7, "TTL": 1000})).await;
    for round in 0..20 {
        let value = format!("value {round}");
        etcd.call("kv/put", put("key", &value)).await;
        let read = etcd.serializable("key", false).await.expect("it is read");
        assert_eq!(read.value, value, "a client reads its own writes");
    }
    let last = etcd.call("kv/put", put("last", "")).await;
    // The answer can arrive before the replica learns that the write is committed.
    wait_until("the replica is current", async || {
        etcd.call("maintenance/status", json!({})).await["header"]["revision"] == last["header"]["revision"]
    })
    .await;
    for node in cluster.nodes().filter(|node| *node != survivor) {
        cluster.kill_node(node);
    }

    let in_json = with(range("key", ""), json!({"serializable": true}));
    let (read, txn, json_read, json_txn, hash, leases, saved) = tokio::join!(
        etcd.serializable("key", false),
        etcd.serializable("key", true),
        etcd.try_call("kv/range", &in_json),
        etcd.try_call("kv/txn", json!({"success": [{"request_range": in_json}]})),
        etcd.call("maintenance/hashkv", json!({})),
        etcd.call("lease/leases", json!({})),
        snapshot(&etcd),
    );
    assert_eq!(read.as_ref().expect("it is read").value, "value 19");
    assert_eq!(txn, read);
    // Patroni sets the flag in JSON, and must not get old data.
    assert!(json_read.is_err() && json_txn.is_err(), "{json_read:?}, {json_txn:?}");
    assert_eq!(hash["hash_revision"], hash["header"]["revision"]);
    assert_eq!(leases["leases"], json!([{"ID": "7"}]));
    assert!(contains(&saved, "value 19"));
    wait_until("the status says that there is no leader", async || {
        etcd.call("maintenance/status", json!({})).await["errors"] == json!(["etcdserver: no leader"])
    })
    .await;

    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("backup");
    let backup = |option: &[&str]| run(quorate(&cluster.addresses, &["backup"]).args(option).arg(&file));
    let (code, _, errors) = backup(&["--timeout", "500ms"]);
    assert!(code != Some(0) && !file.exists(), "{errors}");
    let (code, _, errors) = backup(&["--stale"]);
    assert!(code == Some(0) && errors.contains("the backup may be old"), "{errors}");
    assert!(contains(&std::fs::read(&file).expect("the backup exists"), "value 19"));
}

#[tokio::test]
async fn maintenance_calls_report_sizes_and_revisions() {
    let (_cluster, etcd, _port) = single_node("").await;
    let mut revision = 0;
    for key in ["a", "b", "c", "d"] {
        revision = number(&etcd.call("kv/put", put(key, &key.repeat(400_000))).await["header"]["revision"]);
    }
    assert!(snapshot(&etcd).await.len() > 1_600_000);
    let revisions = async |at: i64| {
        let hash = etcd.call("maintenance/hashkv", json!({"revision": at})).await;
        (number(&hash["compact_revision"]), number(&hash["hash_revision"]))
    };
    assert_eq!(revisions(0).await, (-1, revision));
    etcd.call("kv/compaction", json!({"revision": revision - 2})).await;
    assert_eq!(revisions(revision - 1).await, (revision - 2, revision - 1));
    let status = etcd.call("maintenance/status", json!({})).await;
    assert!(number(&status["dbSizeQuota"]) > number(&status["dbSize"]), "{status}");
    assert!(status["errors"].is_null(), "{status}");
}

#[tokio::test]
async fn many_listers_are_all_served() {
    const KEYS: usize = 2000;
    let (cluster, etcd, port) = single_node("").await;
    let native = cluster.client().await;
    for written in join_all((0..KEYS).map(|key| native.put(format!("d/{key:07}"), ""))).await {
        written.expect("the write succeeds");
    }
    let list = async |_| {
        let etcd = Etcd::connect(&port.of(1)).await;
        let page = || etcd.call("kv/range", with(range("d/", "d0"), json!({"limit": 10})));
        join_all((0..10).map(|_| page())).await
    };
    let (pages, _) = tokio::join!(join_all((0..30).map(list)), etcd.call("kv/put", put("small", "")));
    assert!(pages.iter().flatten().all(|page| number(&page["count"]) == KEYS as i64));
}

#[tokio::test]
async fn lists_around_the_size_of_the_first_read_are_complete_beside_compactions() {
    let (cluster, etcd, _port) = single_node("").await;
    let puts = (0..200).map(|key| Op::put(format!("k{key:03}"), ""));
    cluster.client().await.batch(puts.collect()).await.expect("written");
    let compact = async {
        loop {
            let revision = &etcd.call("kv/put", put("other", "")).await["header"]["revision"];
            etcd.call("kv/compaction", json!({"revision": revision})).await;
        }
    };
    let lists = [127, 128, 129, 199, 200].map(async |limit| {
        for _ in 0..20 {
            let request = with(range("k", "l"), json!({"limit": limit}));
            let txn = etcd.call("kv/txn", json!({"success": [{"request_range": request}]})).await;
            let list = etcd.call("kv/range", request).await;
            assert_eq!(txn["responses"][0]["response_range"]["kvs"], list["kvs"]);
            let found = (list["kvs"].as_array().map(Vec::len), list["more"] == true, number(&list["count"]));
            assert_eq!(found, (Some(limit), limit < 200, 200));
        }
    });
    tokio::select! {
        _ = join_all(lists) => {}
        () = compact => {}
    }
}

#[tokio::test]
async fn a_follower_answers_transactions_that_only_read_without_the_log() {
    const ROUNDS: u64 = 20;
    let port = Port::reserve();
    let cluster = Cluster::start_without_launcher(3, &port.config("")).await;
    let native = cluster.client().await;
    let leader = cluster.leader(&native).await;
    let follower = cluster.nodes().find(|node| *node != leader).expect("a follower");
    let etcd = Etcd::connect(&port.of(follower.0)).await;
    native.batch((0..200).map(|key| Op::put(format!("k{key:03}"), "")).collect()).await.expect("written");
    let last_index = async || native.status(leader).await.expect("it answers").shards[0].last;
    let before = last_index().await;
    for round in 0..ROUNDS {
        native.put("round", round.to_string()).await.expect("written");
        // A short page has 128 records.
        for limit in [1, 128, 129, 200] {
            let list = json!({"request_range": with(range("k", "l"), json!({"limit": limit}))});
            let is_old =
                json!({"key": b64("round"), "target": "VERSION", "result": "LESS", "version": round + 1});
            let request = json!({"compare": [is_old], "failure": [{"request_txn": {"success": [list]}}]});
            let response = etcd.call("kv/txn", request).await;
            let list = &response["responses"][0]["response_txn"]["responses"][0]["response_range"];
            let found = (list["kvs"].as_array().map(Vec::len), list["more"] == true, number(&list["count"]));
            assert_eq!(found, (Some(limit), limit < 200, 200));
        }
    }
    // Sessions and elections add a few entries to those of the puts.
    assert!(last_index().await < before + 2 * ROUNDS);
}

/// Checks that ranges give the same in a transaction as alone. The condition must hold.
async fn compare_with_ranges_alone(etcd: &Etcd, condition: &Value, ranges: &[Value]) {
    let ops: Vec<Value> = ranges.iter().map(|range| json!({"request_range": range})).collect();
    let nested = json!([{"request_txn": {"compare": [condition], "success": ops}}, {"request_txn": {}}]);
    let mut response = etcd.call("kv/txn", json!({"success": nested})).await;
    assert_eq!(response["responses"][1]["response_txn"]["succeeded"], true);
    for (position, range) in ranges.iter().enumerate() {
        let mut alone = etcd.call("kv/range", range.clone()).await;
        let within = &mut response["responses"][0]["response_txn"]["responses"][position]["response_range"];
        assert_eq!(within["header"].take()["revision"], alone["header"].take()["revision"]);
        assert!(*within == alone, "{range}");
    }
}

fn all_exist(start: &str, end: &str) -> Value {
    with(range(start, end), json!({"target": "VERSION", "result": "GREATER", "version": 0}))
}

#[tokio::test]
async fn a_small_node_returns_as_much_in_a_transaction_as_for_its_ranges_alone() {
    let (cluster, etcd, _port) = single_node("[node]\nmax_memory_bytes = \"512MiB\"").await;
    let native = cluster.client().await;
    for key in 0..36 {
        native.put(format!("k{key:02}"), vec![key; 1_000_000]).await.expect("written");
    }
    let list = |more| with(range("k", "l"), more);
    let lists = [
        list(json!({"limit": 3, "sort_order": "DESCEND"})),
        list(json!({})),
        list(json!({"count_only": true})),
        list(json!({"revision": 4})),
        range("absent", ""),
    ];
    let gets: Vec<Value> = (0..36).map(|key| range(&format!("k{key:02}"), "")).collect();
    let many: Vec<Value> = (0..40).map(|limit| list(json!({"keys_only": true, "limit": limit}))).collect();
    for ranges in [&lists[..], &gets, &many] {
        compare_with_ranges_alone(&etcd, &all_exist("k", "l"), ranges).await;
    }
}

#[tokio::test]
async fn a_transaction_that_only_reads_compares_and_sorts_any_number_of_keys() {
    let (cluster, etcd, _port) = single_node("").await;
    let native = cluster.client().await;
    for first in (0..300_000).step_by(500) {
        let puts = (first..first + 500).map(|key| Op::put(format!("k{key}"), ""));
        native.batch(puts.collect()).await.expect("written");
    }
    let newest = with(range("k", "l"), json!({"sort_target": "MOD", "sort_order": "DESCEND", "limit": 5}));
    compare_with_ranges_alone(&etcd, &all_exist("k", "l"), &[newest]).await;
    etcd.call("kv/put", put("kz", "last")).await;
    let are_empty = with(range("k", "l"), json!({"target": "VALUE", "value": ""}));
    assert!(etcd.call("kv/txn", json!({"compare": [are_empty]})).await["succeeded"].is_null());
    let excess = json!({"compare": vec![all_exist("k", "l"); 100]});
    assert!(etcd.try_call("kv/txn", excess).await.is_err_and(|error| error.contains("max_txn_effort")));
}
