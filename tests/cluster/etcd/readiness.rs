//! What members say about themselves, while the leader can or cannot reach them.

use common::wait::wait_until;
use serde_json::json;

use super::client::{Etcd, frame, number, put, range, text};
use super::members::{Member, add, id_of, list};
use super::monitoring::metrics;
use super::tools::get;

const READY: &str = "ready to serve client requests";

/// The answers of gRPC's health service, and its code for an unknown name.
const SERVING: u8 = 1;
const NOT_SERVING: u8 = 2;
const NOT_FOUND: &str = "5";

/// Waits until one of the members leads, and reports this number of failures.
async fn tolerates(members: &[&Member], failures: f64) {
    wait_until("the leader reports the failures", async || {
        for member in members {
            if metrics(member.client_address()).await.get("quorate_shard_tolerated_failures")
                == Some(&failures)
            {
                return true;
            }
        }
        false
    })
    .await;
}

#[tokio::test]
async fn a_member_without_a_copy_is_neither_ready_nor_a_voter() {
    let [mut one, mut two] = ["one", "two"].map(Member::new);
    one.start(&[], "new");
    let first = one.etcd().await;
    first.call("kv/put", put("kept", "")).await;
    add(&first, &two, false).await;
    two.block_peer_url();
    two.start(&[&one], "existing");
    let second = two.etcd().await;

    let address = two.client_address().to_owned();
    let (ready, health, hash) = tokio::join!(
        get(&address, "/readyz"),
        get(&address, "/health"),
        second.try_call("maintenance/hashkv", json!({}))
    );
    assert!(ready.0 == 503 && ready.1.contains("[-]linearizable_read") && ready.1.contains("[-]non_learner"));
    assert!(health.0 == 503 && health.1.contains("lacks the current data"), "{health:?}");
    assert!(hash.as_ref().is_err_and(|error| error.contains("no copy")), "{hash:?}");
    assert_eq!(get(&address, "/livez").await.0, 200);
    for (etcd, service, expected) in [
        (&first, "readyz", Ok(SERVING)),
        (&second, "readyz", Ok(NOT_SERVING)),
        (&second, "", Ok(SERVING)),
        (&second, "other", Err(NOT_FOUND.to_owned())),
    ] {
        let request = frame(&[&[0x0a, service.len() as u8], service.as_bytes()].concat());
        let answer = etcd.grpc("/grpc.health.v1.Health/Check", request).await;
        assert_eq!(answer.map(|framed| framed[6]).map_err(|(code, _)| code), expected, "{service}");
    }
    let status = second.call("maintenance/status", json!({})).await;
    assert!(
        status["raftAppliedIndex"].is_null() && status["errors"].to_string().contains("no copy"),
        "{status}"
    );
    assert_eq!(status["isLearner"], true);
    assert_eq!(number(&status["header"]["revision"]), 1);
    for etcd in [&first, &second] {
        let members = list(etcd).await;
        assert!(members[0]["isLearner"].is_null() && members[1]["isLearner"] == true, "{members:?}");
    }

    two.kill();
    two.flags.clear();
    two.start(&[&one], "existing");
    two.logs(READY).await;
    assert_eq!(get(&address, "/readyz").await.0, 200);
    assert!(list(&first).await[1]["isLearner"].is_null());
    let hash = two.etcd().await.call("maintenance/hashkv", json!({})).await;
    assert_eq!(hash["hash"], first.call("maintenance/hashkv", json!({})).await["hash"]);
}

#[tokio::test]
async fn a_member_that_restarts_without_a_majority_is_alive_but_serves_no_read() {
    let [mut one, mut two] = ["one", "two"].map(Member::new);
    one.start(&[&two], "new");
    two.start(&[&one], "new");
    two.etcd().await.call("kv/put", put("key", "value")).await;
    one.kill();
    two.kill();
    // After a way back, 0.8.0 must not find the file in which it has noted a revision.
    let returned = two.data().join("quorate/returned");
    std::fs::write(&returned, "[]").expect("it is written");
    two.start(&[&one], "new");
    let etcd = Etcd::connect(two.client_address()).await;
    let error = etcd.serializable("key", false).await.expect_err("no leader has answered");
    assert!(error.contains("reaches no leader"), "{error}");
    for path in ["/livez", "/health?serializable=true"] {
        assert_eq!(get(two.client_address(), path).await.0, 200, "{path}");
    }
    assert!(!returned.exists());

    one.start(&[&two], "new");
    wait_until("a read", async || etcd.serializable("key", false).await.is_ok_and(|it| it.value == "value"))
        .await;
}

#[tokio::test]
async fn a_voter_that_the_leader_cannot_reach_uses_up_the_margin_but_reads_its_own_writes() {
    let [mut one, mut two, mut three] = ["one", "two", "three"].map(Member::new);
    one.start(&[&two, &three], "new");
    two.start(&[&one, &three], "new");
    three.start(&[&one, &two], "new");
    for member in [&one, &two, &three] {
        member.logs(READY).await;
        member.logs("established TCP streaming connection with remote peer").await;
    }
    three.etcd().await.call("kv/put", put("key", "old")).await;
    tolerates(&[&one, &two, &three], 1.0).await;

    three.kill();
    three.block_peer_url();
    three.start(&[&one, &two], "new");
    tolerates(&[&one, &two], 0.0).await;
    let third = three.etcd().await;
    // The third member's outgoing connections still reach the leader.
    let led = third.with_header("grpc-metadata-hasleader", "true");
    let mut watch = led.watch(range("key", "")).await;
    let revision = number(&led.call("kv/put", put("key", "new")).await["header"]["revision"]);
    assert_eq!(text(&watch.events(1).await[0]["kv"]["value"]), "new");
    assert_eq!(third.serializable("key", false).await.expect("it is read").value, "new");
    // Without a leader, a restarted replica does not learn which entries of its log are committed.
    match third.try_call("maintenance/hashkv", json!({})).await {
        Ok(hash) => assert!(number(&hash["hash_revision"]) < revision, "{hash}"),
        Err(error) => assert!(error.contains("no copy"), "{error}"),
    }
    assert_eq!(get(three.client_address(), "/readyz").await.0, 503);
}

#[tokio::test]
async fn a_learner_reports_its_start_when_it_can_be_promoted_and_says_when_it_was_removed() {
    let [mut one, mut two] = ["one", "two"].map(Member::new);
    one.start(&[], "new");
    let first = one.etcd().await;
    first.call("kv/put", put("kept", "")).await;
    add(&first, &two, true).await;
    two.start(&[&one], "existing");
    two.logs(READY).await;
    let id = id_of(&two.etcd().await).await;
    assert_eq!(get(two.client_address(), "/readyz/non_learner").await.0, 503);
    assert_eq!(get(two.client_address(), "/health").await.0, 200);
    first.call("cluster/member/promote", json!({"ID": id})).await;

    first.call("cluster/member/remove", json!({"ID": id})).await;
    two.exit().await;
    two.start(&[&one], "new");
    let log = two.exit().await;
    let last = log.lines().last().expect("a line");
    assert!(last.contains("the member has been permanently removed from the cluster"), "{log}");
    assert!(!log.contains("cluster.id"), "{log}");
}

#[tokio::test]
async fn a_put_whose_time_is_over_when_it_arrives_is_not_executed() {
    let (_cluster, etcd, _port) = super::single_node("").await;
    etcd.call("kv/put", put("key", "in time")).await;
    let late = etcd.with_header("grpc-timeout", "0n").try_call("kv/put", put("key", "late")).await;
    assert_eq!(late, Err("context deadline exceeded".to_owned()));
    etcd.call("kv/put", put("key", "in time")).await;
    assert_eq!(number(&etcd.call("kv/range", range("key", "")).await["kvs"][0]["version"]), 2);
}

#[tokio::test]
async fn a_member_reports_the_configured_version_and_its_own_puts() {
    let (_cluster, etcd, port) = super::single_node("reported_version = \"3.5.24\"").await;
    let before = metrics(&port.of(1)).await;
    etcd.call("kv/put", put("key", "")).await;
    let after = metrics(&port.of(1)).await;
    assert_eq!(after["etcd_mvcc_put_total"], before["etcd_mvcc_put_total"] + 1.0);
    assert!(after["etcd_server_proposals_applied_total"] > before["etcd_server_proposals_applied_total"]);
    assert_eq!(after["etcd_cluster_version{cluster_version=\"3.5\"}"], 1.0);
    assert_eq!(etcd.call("maintenance/status", json!({})).await["version"], "3.5.24");
    assert_eq!(
        get(&port.of(1), "/version").await.1,
        r#"{"etcdserver":"3.5.24","etcdcluster":"3.5.0","storage":"3.5.0"}"#
    );
}
