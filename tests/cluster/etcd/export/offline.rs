//! The export, the check and the salvage of stopped members.

use std::time::Duration;

use common::wait::{wait_for, wait_until};
use futures_util::future::join_all;
use serde_json::json;

use crate::disk_faults::damage::{find, flip, offline, text_of};
use crate::etcd::client::{put, range};
use crate::etcd::members::Member;

/// Exports the data of a member to `saved.db` in its directory, and returns the output.
fn export(member: &Member) -> String {
    let dir = member.data();
    std::fs::write(dir.join("saved.db.part"), "what a killed export has left").expect("written");
    offline(&["etcd", "export", text_of(&dir.join("saved.db")), "--data-dir", text_of(&dir)], 0)
}

#[tokio::test]
async fn the_advice_of_an_export_and_the_choice_of_a_salvage_keep_acknowledged_writes() {
    let [mut one, mut two, mut three] = ["one", "two", "three"].map(Member::new);
    one.start(&[&two, &three], "new");
    two.start(&[&one, &three], "new");
    three.start(&[&one, &two], "new");
    let mut members = [one, two, three];
    let connections = join_all(members.iter().map(Member::etcd)).await;
    let leader = wait_for("a leader", async || {
        let statuses =
            join_all(connections.iter().map(|etcd| etcd.call("maintenance/status", json!({})))).await;
        statuses.iter().position(|status| status["leader"] == status["header"]["member_id"])
    })
    .await;
    members.swap(0, leader);
    let [deposed, second, third] = &mut members;
    connections[leader].call("kv/put", put("first", "")).await;
    second.kill();
    third.kill();
    let puts = (0..20).map(|_| connections[leader].try_call("kv/put", put("unanswered", "")));
    let _ = tokio::time::timeout(Duration::from_secs(1), join_all(puts)).await;
    deposed.kill();
    second.start(&[deposed, third], "new");
    third.start(&[deposed, second], "new");
    second.etcd().await.call("kv/put", put("acknowledged", "")).await;
    second.kill();
    third.kill();

    let rank = |member: &&Member| {
        let output = export(member);
        assert!(output.contains("the highest term, and among those the highest entry"), "{output}");
        let number = |name| output.split_once(name)?.1.split([' ', '.']).next()?.parse::<u64>().ok();
        [" term ", " entry "].map(|name| number(name).expect("the output has it"))
    };
    let best = members.iter().max_by_key(rank).expect("there are three").data();
    assert!(!find(&best, "saved.db", "acknowledged").is_empty());

    let file = best.join("salvaged.db");
    let dirs = members.each_ref().map(Member::data);
    offline(&["salvage", text_of(&file), text_of(&dirs[1]), text_of(&dirs[0]), text_of(&dirs[2])], 0);
    assert!(offline(&["check", text_of(&file)], 0).contains("etcd"));
    assert!(!find(&best, "salvaged.db", "acknowledged").is_empty());
    assert!(find(&best, "salvaged.db", "unanswered").is_empty());
}

#[tokio::test]
async fn damage_that_a_snapshot_covers_prevents_nothing() {
    let mut member = Member::new("one");
    member.settings = "[storage]\nsnapshot_after_log_bytes = 65536".to_owned();
    member.start(&[], "new");
    let etcd = member.etcd().await;
    let dir = member.data();
    let own = dir.join("quorate");
    for number in 0..10 {
        etcd.call("kv/put", put(&format!("key-{number}"), &"x".repeat(10_000))).await;
    }
    wait_until("the log names a snapshot", async || !find(&dir, ".wal", ".snap").is_empty()).await;
    etcd.call("kv/put", put("key-last", "")).await;
    member.kill();
    assert!(flip(&dir, ".wal", "key-3"));
    assert!(offline(&["check", text_of(&own)], 0).contains("harmless"));
    export(&member);
    assert!(!find(&dir, "saved.db", "key-3").is_empty());
    offline(&["shard", "recover", "--data", text_of(&own), "--yes"], 0);
    member.start(&[], "new");
    assert_eq!(member.etcd().await.keys(range("key-", "key.")).await.len(), 11);
    member.logs("damage repaired").await;
    member.kill();
    assert!(!offline(&["check", text_of(&dir)], 0).contains("damaged"));
}

#[tokio::test]
async fn a_check_refuses_a_damaged_catalog_as_the_start_does() {
    let mut member = Member::new("the-name");
    member.start(&[], "new");
    member.etcd().await;
    member.kill();
    let own = member.data().join("quorate");
    assert!(flip(&own, "cluster-map", "the-name"));
    assert!(offline(&["check", text_of(&own)], 65).contains("cluster-map is damaged"));
    member.start(&[], "new");
    assert!(member.exit().await.contains("cluster-map is damaged"));
}
