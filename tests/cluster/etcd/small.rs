//! Members with little memory or disk.

use std::fs;
use std::path::Path;

use common::wait::wait_until;
use serde_json::json;

use super::client::{Etcd, number, put, range};
use super::members::{Member, add};
use super::tools::get;

const MIB: u64 = 1 << 20;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn bytes_below(path: &Path) -> u64 {
    // The node may delete files while this runs.
    let Ok(entries) = fs::read_dir(path) else { return path.metadata().map_or(0, |file| file.len()) };
    entries.flatten().map(|entry| bytes_below(&entry.path())).sum()
}

async fn restart(member: &mut Member, settings: &str) -> Etcd {
    member.kill();
    member.settings = settings.to_owned();
    member.start(&[], "new");
    member.etcd().await
}

async fn put_megabytes(etcd: &Etcd, count: usize) {
    let value = "x".repeat(1_000_000);
    for number in 0..count {
        etcd.call("kv/put", put(&format!("large/{number}"), &value)).await;
    }
}

#[tokio::test]
async fn a_member_with_large_files_writes_after_a_restart_with_less_room() {
    for limit in
        ["max_memory_bytes = \"384MiB\"", "max_disk_bytes = \"700MiB\"", "max_disk_bytes = \"64MiB\""]
    {
        let mut member = Member::new("one");
        // Its smallest files are as large as all those of earlier releases.
        let etcd = restart(&mut member, "[storage]\nsegment_bytes = \"2GiB\"").await;
        etcd.call("kv/put", put("key", "")).await;
        wait_until("the log has its spares", async || bytes_below(&member.data()) > 190 * MIB).await;

        let etcd = restart(&mut member, &format!("[node]\n{limit}")).await;
        etcd.call("kv/deleterange", range("key", "")).await;
        etcd.call("kv/put", put("other", "")).await;
        wait_until("the files are given back", async || bytes_below(&member.data()) <= 32 * MIB).await;
    }
}

#[tokio::test]
async fn a_few_keys_take_little_disk_also_after_many() {
    let mut member = Member::new("one");
    let etcd = restart(&mut member, "").await;
    etcd.call("kv/put", put("key", "")).await;
    assert!(bytes_below(&member.data()) <= 8 * MIB);
    put_megabytes(&etcd, 50).await;
    assert!(bytes_below(&member.data()) > 32 * MIB);
    let deleted = etcd.call("kv/deleterange", range("large/", "large0")).await;
    etcd.call("kv/compaction", json!({"revision": number(&deleted["header"]["revision"])})).await;
    wait_until("the space is given back", async || bytes_below(&member.data()) <= 32 * MIB).await;
}

#[tokio::test]
async fn a_store_far_above_its_limit_says_so_and_can_be_emptied() {
    for (settings, name) in [
        ("[limits]\nmax_store_bytes = \"4MiB\"", None),
        ("[node]\nmax_memory_bytes = \"128MiB\"", Some("set by the memory of n1")),
        ("[node]\nmax_disk_bytes = \"16MiB\"", Some("set by the disk of n1")),
    ] {
        let mut member = Member::new("one");
        put_megabytes(&restart(&mut member, "").await, 20).await;
        let etcd = restart(&mut member, settings).await;
        assert_eq!(etcd.try_call("kv/put", put("key", "")).await, Err(NO_SPACE.to_owned()), "{settings}");
        assert_eq!(get(member.client_address(), "/health").await.0, 503);
        let errors = etcd.call("maintenance/status", json!({})).await["errors"].to_string();
        assert!(
            errors.contains("alarm:NOSPACE") && name.is_none_or(|name| errors.contains(name)),
            "{errors}"
        );

        let learner = add(&etcd, &Member::new("two"), true).await;
        etcd.call("cluster/member/remove", json!({"ID": learner})).await;
        let lease = etcd.call("lease/grant", json!({"TTL": 60})).await;
        etcd.call("lease/revoke", json!({"ID": lease["ID"]})).await;
        let deleted = etcd.call("kv/deleterange", range("large/", "large0")).await;
        // A full store shortens its history by itself.
        let compacted =
            etcd.try_call("kv/compaction", json!({"revision": deleted["header"]["revision"]})).await;
        assert!(
            compacted.as_ref().err().is_none_or(|error| error.contains("has been compacted")),
            "{compacted:?}"
        );
        wait_until("a put succeeds", async || etcd.try_call("kv/put", put("key", "")).await.is_ok()).await;
        assert_eq!(get(member.client_address(), "/health").await.0, 200);
    }
}
