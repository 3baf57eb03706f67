//! Snapshots in etcd's format. `tests/interop` gives them to a real etcd.

mod offline;

use std::collections::BTreeMap;
use std::time::Duration;

use common::wait::wait_until;
use common::{Cluster, project_file};
use prost::Message;
use quorate::internal::logic::kv::op::{Command, Lifetime, LogCommand, Op, Range, Txn};
use quorate::internal::logic::kv::{ByRevision, Machine};
use quorate::logic::ids::ShardId;
use serde_json::{Value, json};

use super::client::{Etcd, b64, number, put, range, with};
use super::import::{contents, snapshot, succeed, text};
use super::security::{Authority, add_user};
use super::{KeyValue, Port, single_node};

const FORMAT: &str = "snapshot_format = \"etcd\"\n";
const PAGE: usize = 4096;

type Entries<'a> = Vec<(&'a [u8], &'a [u8])>;

fn number_at(bytes: &[u8], at: usize, length: usize) -> usize {
    bytes[at..at + length].iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

/// Returns the entries below a page, and collects the pages that it visits.
fn entries<'a>(file: &'a [u8], id: usize, visited: &mut Vec<usize>) -> Entries<'a> {
    let page = &file[id * PAGE..];
    let page = &page[..(1 + number_at(page, 12, 4)) * PAGE];
    assert_eq!(number_at(page, 0, 8), id);
    visited.extend(id..id + page.len() / PAGE);
    let (kind, count, mut found) = (number_at(page, 8, 2), number_at(page, 10, 2), Vec::new());
    assert!(kind == 2 || (kind == 1 && count > 1), "page {id} is a leaf, or a branch with siblings in it");
    for element in (1..=count).map(|position| &page[16 * position..]) {
        let [first, second, third, fourth] = [0, 4, 8, 12].map(|at| number_at(element, at, 4));
        if kind == 2 {
            found.push(element[second..][..third + fourth].split_at(third));
        } else {
            let below = entries(file, third, visited);
            assert_eq!(below[0].0, &element[first..][..second], "a branch has the first key of each child");
            found.extend(below);
        }
    }
    assert!(found.is_sorted_by(|one, other| one.0 < other.0));
    found
}

/// Returns the buckets of a snapshot, after the checks of `etcdctl snapshot status`.
fn buckets(file: &[u8]) -> BTreeMap<&str, Entries<'_>> {
    let (file, hash) = file.split_at(file.len() - 32);
    assert_eq!(ring::digest::digest(&ring::digest::SHA256, file).as_ref(), hash);
    let [root, freelist, pages] = [32, 48, 56].map(|at| number_at(file, PAGE + at, 8));
    assert_eq!((pages * PAGE, number_at(file, freelist * PAGE + 8, 4)), (file.len(), 0x10));
    let (mut visited, mut buckets) = (vec![0, 1, freelist], BTreeMap::new());
    for (name, value) in entries(file, root, &mut visited) {
        buckets.insert(
            str::from_utf8(name).expect("UTF-8"),
            entries(file, number_at(value, 0, 8), &mut visited),
        );
    }
    visited.sort_unstable();
    assert!(visited.into_iter().eq(0..pages), "each page is used once");
    buckets
}

/// Returns the revision, the position, the mark of a deletion and the key of the last changes.
fn last_changes(file: &[u8], count: usize) -> Vec<(i64, u8, bool, String)> {
    let changes = &buckets(file)["key"];
    let describe = |(place, value): &(&[u8], &[u8])| {
        let revision = i64::from_be_bytes(*place.first_chunk().expect("a revision"));
        (revision, place[16], place.ends_with(b"t"), KeyValue::decode(*value).expect("valid").key)
    };
    changes[changes.len() - count..].iter().map(describe).collect()
}

fn check(file: &str) -> (Option<i32>, Value) {
    let (code, stdout, _) = common::run(&mut common::quorate(&[], &["check", file, "--json"]));
    (code, serde_json::from_str(&stdout).unwrap_or_default())
}

#[tokio::test]
async fn a_snapshot_in_etcds_format_has_all_keys_revisions_and_leases() {
    let (old, etcd, _port) = single_node(&format!("{FORMAT}name = \"main\"")).await;
    let empty = snapshot(&etcd).await.expect("saved");
    assert_eq!(buckets(&empty).len(), 10);
    for id in [7, -5, 1 << 61, i64::MAX] {
        etcd.call("lease/grant", json!({"ID": id.to_string(), "TTL": 3600})).await;
    }
    // Enough leaves for two levels of branches, in another order than that of their keys.
    for batch in (0..3).rev() {
        let request = |n: usize| with(put(&format!("k{batch}-{n}"), &"v".repeat(3800)), json!({"lease": -5}));
        let ops: Vec<_> = (0..60).map(|n| json!({"request_put": request(n)})).collect();
        etcd.call("kv/txn", json!({"success": ops})).await;
    }
    for (key, bytes) in [("large", 600_000), ("k0-1", 0), ("gone", 1), ("k0-1", 2100)] {
        etcd.call("kv/put", put(key, &"x".repeat(bytes))).await;
    }
    let ops = json!([{"request_delete_range": range("gone", "")}, {"request_put": put("last", "")}]);
    let revision = number(&etcd.call("kv/txn", json!({"success": ops})).await["header"]["revision"]);
    let saved = snapshot(&etcd).await.expect("saved");
    let expected = [(revision, 0, false, "last".to_owned()), (revision, 1, true, "gone".to_owned())];
    assert_eq!(last_changes(&saved, 2), expected);
    let mark = [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
    assert_eq!(
        buckets(&saved)["meta"],
        [(&b"finishedCompactRev"[..], &mark[..]), (b"scheduledCompactRev", &mark)]
    );

    // The last change is none of the port, and etcd has no keys with a time to live of their own.
    let native = old.client().await;
    let lease = native.grant_lease(Duration::from_millis(90_500)).await.expect("granted");
    native.put_for("{main}leased", "", Lifetime::Lease(lease.id)).await.expect("written");
    native.put_for("{main}ttl", "", Lifetime::Ttl(3_600_000)).await.expect("written");
    native.put("other", "").await.expect("written");
    let saved = snapshot(&etcd).await.expect("saved");
    assert_eq!(last_changes(&saved, 1), [(revision + 3, 0, true, String::new())]);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved");
    std::fs::write(&file, &saved).expect("written");
    let good = json!({"good": true, "format": "etcd", "revision": revision + 3, "notes": []});
    assert_eq!(check(text(&file)), (Some(0), good));

    let (new, restored, _new_port) = single_node("name = \"new\"").await;
    assert_eq!(succeed(&new, &["restore", text(&file), "--port", "new"])["keys"], 184);
    let ((mut keys, mut leases), (found, found_leases)) = (contents(&etcd).await, contents(&restored).await);
    let stand_in = &found[183]["lease"];
    let ttl = number(&restored.call("lease/timetolive", json!({"ID": stand_in})).await["grantedTTL"]);
    assert!((3000..=3600).contains(&ttl) && found[183]["key"] == b64("ttl"), "{ttl} {}", found[183]);
    keys[183]["lease"] = stand_in.clone();
    leases.iter_mut().filter(|(_, ttl)| *ttl == 90).for_each(|(_, ttl)| *ttl = 91);
    leases.push((number(stand_in), ttl));
    leases.sort_unstable();
    assert!(found == keys);
    assert_eq!(found_leases, leases);

    std::fs::write(&file, &saved[..saved.len() - PAGE]).expect("written");
    assert_eq!(check(text(&file)).0, Some(65));
    let (code, backup) = check(text(&project_file("tests/cluster/format-1.backup")));
    assert_eq!((code, &backup["format"], &backup["keys"]), (Some(0), &json!("quorate"), &json!(3)));
}

#[tokio::test]
async fn a_snapshot_in_etcds_format_needs_an_administrator() {
    let (dir, port, authority) =
        (tempfile::tempdir().expect("a directory"), Port::reserve(), Authority::new());
    let cluster =
        Cluster::start_secure(1, &port.config(&format!("{FORMAT}{}", authority.settings(dir.path()))));
    add_user(&cluster.client().await, "reader", 2, &[""], &[""]).await;
    cluster.add_user("root", &["--admin"]);
    let (reader, root) =
        (authority.client(&port.of(1), "reader").await, authority.client(&port.of(1), "root").await);
    wait_until("the node knows the users", async || root.try_call("kv/range", range("a", "")).await.is_ok())
        .await;
    assert_eq!(snapshot(&reader).await, Err("etcdserver: permission denied".to_owned()));
    let saved = snapshot(&root).await.expect("saved");
    assert!(buckets(&saved)["authUsers"].iter().any(|(name, _)| name == b"reader"));
}

#[tokio::test]
async fn a_snapshot_in_etcds_format_needs_a_replica_but_no_leader() {
    let port = Port::reserve();
    let mut cluster = Cluster::start_sharded(1, &[1, 1, 2], &port.config(FORMAT)).await;
    let (etcd, without_replica) = (Etcd::connect(&port.of(1)).await, Etcd::connect(&port.of(3)).await);
    without_replica.call("kv/put", put("k", "")).await;
    assert!(
        snapshot(&without_replica).await.is_err_and(|error| error.contains("needs a node with a replica"))
    );
    let saved = snapshot(&etcd).await.expect("saved");
    assert_eq!(last_changes(&saved, 1)[0].3, "k");
    cluster.kill_node(cluster.nodes().nth(1).expect("a node"));
    assert!(snapshot(&etcd).await == Ok(saved));
}

#[test]
fn the_order_by_revision_does_not_depend_on_the_memory_for_it() {
    let mut machine = Machine::new(ShardId(1));
    for n in 0..300_u64 {
        let put =
            |n: u64| Op::Put { key: n.to_string().into(), value: "".into(), lifetime: Lifetime::Forever };
        // Revisions with more keys than a window holds.
        let then = (0..n % 7 + 1).map(|step| put((n * 37 + step * 101) % 500)).collect();
        let command = Command::Txn(Txn { then, ..Default::default() });
        machine.apply(n + 1, LogCommand::new(0, None, command)).expect("applied");
    }
    let (store, all) = (machine.freeze(), Range::default());
    let sorted: Vec<_> = ByRevision::new(&store, &all, usize::MAX).collect();
    assert_eq!(sorted.len(), store.counts().0);
    assert!(sorted.is_sorted_by(|one, other| (one.modified, &one.key) < (other.modified, &other.key)));
    for entries in [0, 5, 64, sorted.len(), sorted.len() + 1] {
        let mut records = ByRevision::new(&store, &all, entries * ByRevision::ENTRY_BYTES);
        for _ in 0..2 {
            assert!(records.by_ref().eq(sorted.iter().cloned()), "{entries}");
            records.rewind();
        }
    }
}
