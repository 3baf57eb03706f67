//! The commands and methods that read the past, delete ranges, change lifetimes and show leases.

use std::io::{Read, Seek, Write};
use std::process::Stdio;
use std::time::Duration;

use common::{Cluster, quorate, run};
use quorate::client::Pages;
use quorate::internal::logic::kv::op::{
    Command, Compare, Lifetime, Op, OpResult, Order, Range, Record, Select, Txn,
};
use quorate::internal::messages::client::Consistency;
use quorate::logic::ids::{NodeId, ShardId};
use quorate::{Client, Error};
use serde_json::{Value, json};

/// Runs a command line with this input.
fn execute(cluster: &Cluster, line: &str, input: &str) -> (Option<i32>, String, String) {
    let mut file = tempfile::tempfile().expect("a temporary file");
    file.write_all(input.as_bytes()).and_then(|()| file.rewind()).expect("it is writable");
    let words = shlex::split(line).expect("the quotes are closed");
    run(quorate(&cluster.addresses, &[]).args(words).args(["--timeout", "60s"]).stdin(file))
}

#[track_caller]
fn output(cluster: &Cluster, line: &str, input: &str) -> String {
    let (code, stdout, stderr) = execute(cluster, line, input);
    assert_eq!((code, &*stderr), (Some(0), ""), "{line}: {stdout}");
    stdout
}

#[track_caller]
fn prints(cluster: &Cluster, line: &str, expected: &str) {
    assert_eq!(output(cluster, line, ""), expected, "{line}");
}

#[track_caller]
fn json(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&output(cluster, &format!("{line} --json"), "")).expect("JSON")
}

#[track_caller]
fn fails(cluster: &Cluster, line: &str, expected_code: i32, expected: &str) {
    let (code, stdout, stderr) = execute(cluster, line, "");
    assert!(code == Some(expected_code) && stderr.contains(expected), "{line}: {code:?} {stdout}{stderr}");
}

/// Starts one node with this number of shards.
async fn start(shards: u32) -> (Cluster, Client) {
    let cluster = Cluster::start_sharded(shards, &[1], "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    // The first change of the cluster map creates the keys of the cluster.
    assert_eq!(execute(&cluster, "user add ann --admin", "").0, Some(0));
    (cluster, client)
}

async fn put_all(client: &Client, keys: &[String]) {
    for key in keys {
        client.put(key.as_str(), "old").await.expect("the put succeeds");
    }
}

fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number:02}")).collect()
}

fn keys_of(records: &[Record]) -> Vec<String> {
    records.iter().map(|record| String::from_utf8_lossy(&record.key).into_owned()).collect()
}

async fn next_page(pages: &mut Pages) -> Option<Vec<Record>> {
    pages.next().await.expect("the page is read")
}

async fn remaining(pages: &mut Pages) -> Vec<Record> {
    let mut all = Vec::new();
    while let Some(records) = next_page(pages).await {
        all.extend(records);
    }
    all
}

#[tokio::test]
async fn commands_read_the_past_until_it_is_compacted() {
    let (cluster, _) = start(1).await;
    let c = &cluster;
    output(c, "batch", "put p/a 3\nput p/b 1\nput p/c 2");
    let then = json(c, "get p/a")["modified"].as_u64().expect("a revision");
    output(c, "batch", "put p/a 0\ndel p/b\nput p/d 2\nput p/e 9");
    let now = json(c, "get p/a")["modified"].as_u64().expect("a revision");
    prints(c, &format!("get p/b --at {then}"), "1");
    fails(c, &format!("get p/d --at {then}"), 1, "no such key");
    prints(c, &format!("range --at {then}"), "p/a\t3\np/b\t1\np/c\t2\n");
    prints(c, &format!("range --at {then} --count"), "3\n");
    assert_eq!(json(c, "range --count"), json!({"count": 4}));
    prints(c, "range --reverse --limit 2", "p/e\t9\np/d\t2\n");
    prints(c, "range --sort value --reverse --keys-only", "p/e\np/c\np/d\np/a\n");
    prints(c, "range --sort modified --limit 1 --keys-only", "p/c\n");
    assert_eq!(output(c, "batch", &format!("get p/b --at {then}\nget p/d --at {then}")), "1\nno such key\n");
    fails(c, "get p/a --at 999999", 1, "is in the future");
    fails(c, "get p/a --at 0", 2, "not a revision");
    fails(c, "range --prefix _quorate/ --count", 1, "cannot be counted");
    prints(c, &format!("compact {now}"), &format!("the history now begins at revision {now}\n"));
    assert_eq!(json(c, &format!("compact {then}")), json!({"compacted": false}));
    fails(c, &format!("range --at {then}"), 1, &format!("the history begins at revision {now}"));
    prints(c, &format!("get p/a --at {now}"), "0");
}

#[tokio::test]
async fn commands_change_lifetimes_and_show_leases() {
    let (cluster, _) = start(1).await;
    let c = &cluster;
    fails(c, "expire k 1h", 1, "no such key");
    fails(c, "put k v --keep-lifetime", 1, "no such key");
    fails(c, "expire k", 2, "required");
    prints(c, "put k one", "version 1\n");
    prints(c, "expire k 1h", "version 2\n");
    prints(c, "get k", "one");
    prints(c, "put k two --keep-lifetime", "version 3\n");
    assert!(json(c, "get k")["lifetime"]["ttl_ms"].is_u64());
    prints(c, "lease grant 1h --id 1:7000", "1:7000\n");
    fails(c, "lease grant 1h --id 1:7000", 1, "the lease 1:7000 exists");
    fails(c, "lease grant 1h --id 2:7000", 1, "no shard 2");
    let lines =
        "expire k --lease 1:7000\ncas k 3 three --keep-lifetime\nput --hex ff 00 --lease 1:7000\nget k";
    assert_eq!(output(c, "batch", lines), "version 4\nversion 5\nversion 1\nthree\n");
    let shown = json(c, "lease show 1:7000");
    assert_eq!((&shown["ttl_ms"], &shown["keys"]), (&json!(3_600_000), &json!(["k", {"hex": "ff"}])));
    assert!(output(c, "lease show 1:7000 --prefix k", "").ends_with("\n\nKEYS\nk\n"));
    assert_eq!(json(c, "lease list")["leases"].as_array().map(Vec::len), Some(1));
    assert!(output(c, "lease list", "").contains("\n1:7000  1h00m  "));
    prints(c, "expire k --never", "version 6\n");
    prints(c, "lease revoke 1:7000", "revoked\n");
    fails(c, "lease show 1:7000", 1, "expired or never existed");
    prints(c, "range", "k\tthree\n");
}

#[tokio::test]
async fn deleting_a_prefix_needs_a_prefix_and_spares_the_keys_of_the_cluster() {
    let (cluster, client) = start(1).await;
    let c = &cluster;
    output(c, "batch", "put A 1\nput a/1 1\nput a/2 1\nput a0 1\nput z 1");
    fails(c, "del --prefix ''", 2, "add --all");
    for line in ["del --all", "del z --all", "del z --prefix a/", "del --prefix a/ --version 1"] {
        fails(c, line, 2, "error: ");
    }
    assert_eq!(execute(c, "batch", "del --prefix ''").0, Some(2));
    assert!(matches!(client.delete_prefix("").await, Err(Error::Invalid(_))));
    fails(c, "del --prefix _quorate/", 1, "reserved");
    prints(c, "del --prefix a/", "deleted 2 keys\n");
    let nested = r#"{"txn": {"compare": [{"key": "z", "target": {"version": 1}}], "then": [{"delete_range": {"start": "z", "end": ""}}]}}"#;
    let expected = r#"{"txn":{"succeeded":true,"results":[{"deleted_range":1}]}}"#;
    assert_eq!(
        output(c, "batch", &format!("del --prefix a\n{nested}")),
        format!("deleted 1 key\n{expected}\n")
    );
    assert_eq!(json(c, "del --prefix '' --all"), json!({"deleted_range": 1}));
    prints(c, "range", "");
    assert!(output(c, "range --prefix _quorate/ --keys-only", "").contains("_quorate/cluster\n"));
}

#[tokio::test]
async fn commands_cover_all_shards_or_ask_for_one() {
    let (cluster, client) = start(4).await;
    let (c, keys) = (&cluster, numbered("k/", 30));
    for (number, key) in keys.iter().enumerate() {
        client.put(key.as_str(), (number % 3).to_string()).await.expect("the put succeeds");
    }
    prints(c, "range --prefix k/ --count", "30\n");
    prints(c, "range --reverse --limit 3 --keys-only", "k/29\nk/28\nk/27\n");
    for line in ["range --at 1", "range --sort created", "range --count --at 1", "compact 1"] {
        fails(c, line, 1, "choose one with `--shard N`");
    }
    prints(c, "range --at 1 --shard 2", "");
    prints(c, "range --at 1 --prefix {k}/", "");

    // Small pages, so that the merge has to wait for each shard many times.
    let range = Range { max_keys: 2, keys_only: true, ..Range::default() };
    let select =
        |order, reverse, offset| client.select(Select { order, reverse, offset, ..range.clone().into() });
    let listed = select(Order::Key, true, 0).all().await.expect("the pages are read");
    assert_eq!(keys_of(&listed), keys.iter().rev().cloned().collect::<Vec<_>>());
    let by_value: Vec<String> =
        [2, 1, 0].iter().flat_map(|at| keys[*at..].iter().step_by(3)).cloned().collect();
    let listed = select(Order::Value, true, 5).all().await.expect("the pages are read");
    assert_eq!(keys_of(&listed), by_value[5..]);
    assert!(listed.iter().all(|record| record.value.is_empty()));

    prints(c, "lease grant 1h --id 4:9", "4:9\n");
    prints(c, "lease grant 1h --id 2:9", "2:9\n");
    let leases = client.leases().await.expect("the leases are listed");
    assert_eq!(leases.iter().map(|status| status.lease.shard).collect::<Vec<_>>(), [ShardId(2), ShardId(4)]);

    put_all(&client, &numbered("tmp/", 20)).await;
    assert_eq!(output(c, "batch", "del --prefix tmp/"), "deleted 20 keys\n");
    // A range is deleted after the lines before it, and before those after it.
    let lines = |prefix| numbered(prefix, 50).iter().map(|key| format!("put {key} v\n")).collect::<String>();
    let printed =
        output(c, "batch --no-atomic", &format!("{}del --prefix k/\n{}", lines("k/a"), lines("k/b")));
    assert_eq!(printed.lines().nth(50), Some("deleted 80 keys"));
    prints(c, "del --prefix k/", "deleted 50 keys\n");
}

#[tokio::test]
async fn a_deletion_that_misses_a_shard_does_not_claim_that_nothing_has_changed() {
    let mut cluster = Cluster::start_sharded(4, &[1, 2], "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    put_all(&client, &numbered("k/", 30)).await;
    cluster.kill_node(NodeId(2));
    let (code, _, stderr) =
        run(&mut quorate(&cluster.addresses, &["del", "--prefix", "k/", "--timeout", "4s"]));
    cluster.start_node(NodeId(2));
    let left = client.count(Range::prefix("k/"), 0).await.expect("the keys are counted");
    assert!(
        left > 0 && (code == Some(4) || (code, left) == (Some(3), 30)),
        "{code:?}, {left} keys: {stderr}"
    );
}

#[tokio::test]
async fn pages_show_each_shard_at_one_revision() {
    for shards in [1, 3] {
        let (_cluster, client) = start(shards).await;
        // Some keys come before the reserved ones, and some after them.
        let keys = [numbered("A", 10), numbered("k", 10)].concat();
        put_all(&client, &keys).await;
        let before = client.range(Range::default()).await.expect("the keys are read").records;
        assert_eq!(keys_of(&before).contains(&"_quorate/cluster".to_owned()), shards == 1);
        let range = Range { max_keys: 3, ..Range::default() };
        let mut pages = client.pages(range.clone());
        let mut backwards = client.select(Select { reverse: true, ..range.into() });
        let mut listed = next_page(&mut pages).await.expect("a first page");
        let mut reversed = backwards.next().await.expect("the page is read").expect("a first page");
        assert_eq!(client.delete_range(Range::default()).await, Ok(20));
        put_all(&client, &["A05".to_owned(), "k05x".to_owned()]).await;
        listed.extend(remaining(&mut pages).await);
        assert_eq!(listed, before);
        assert!(pages.is_consistent());
        reversed.extend(backwards.all().await.expect("the pages are read"));
        reversed.reverse();
        assert_eq!(keys_of(&reversed), keys);
    }
}

#[tokio::test]
async fn non_atomic_pages_continue_with_the_current_keys_if_they_cannot_read_the_past() {
    let cluster = start(1).await.0;
    for (consistency, compacts) in [(Consistency::Linearizable, true), (Consistency::Stale, false)] {
        let client = cluster.client().await.with_deadline(Duration::from_secs(60));
        let keys = numbered("k", 9);
        put_all(&client, &keys).await;
        let range = Range { max_keys: 3, ..Range::prefix("k") };
        let mut pages = client.non_atomic().with_consistency(consistency).pages(range.clone());
        let mut atomic = client.pages(range.clone());
        next_page(&mut atomic).await.expect("a first page");
        let mut listed = next_page(&mut pages).await.expect("a first page");
        let mut selection = client.select(range.into());
        if compacts {
            selection.next().await.expect("the page is read");
        }
        client.put("k08", "new").await.expect("the put succeeds");
        if compacts {
            let now = client.get("k08").await.expect("the key is read").expect("it exists").modified;
            assert_eq!(client.compact(now).await, Ok(true));
            assert!(matches!(selection.next().await, Err(Error::Compacted { .. })));
            assert!(matches!(atomic.next().await, Err(Error::Compacted { .. })));
        }
        listed.extend(remaining(&mut pages).await);
        assert_eq!((keys_of(&listed), &listed[8].value[..]), (keys, &b"new"[..]));
        assert!(!pages.is_consistent());
    }
}

#[tokio::test]
async fn a_listing_shows_one_revision_or_fails() {
    let (cluster, client) = start(1).await;
    // The first page is larger than a pipe, and ends before the reserved keys.
    client.put("A", vec![b'x'; 500_000]).await.expect("the put succeeds");
    for (compacts, option, code, expected) in [
        (false, "--locks", 0, "z\told\n"),
        (true, "--locks", 6, "xx\n"),
        (true, "--no-atomic", 0, "z\tnew\n"),
    ] {
        client.put("z", "old").await.expect("the put succeeds");
        let mut range = quorate(&cluster.addresses, &["range", option, "--timeout", "60s"]);
        let mut range = range.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        range.stdout.as_mut().expect("piped").read_exact(&mut [0]).expect("it prints the first page");
        let now = client.write(Command::Do(Op::put("z", "new"))).await.expect("the put succeeds").revision;
        if compacts {
            assert_eq!(client.compact(now).await, Ok(true));
        }
        let output = range.wait_with_output().expect("it ends");
        assert!(
            output.status.code() == Some(code) && output.stdout.ends_with(expected.as_bytes()),
            "{expected}"
        );
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("was compacted"), code == 6);
    }
}

#[tokio::test]
async fn a_lost_fence_stops_the_operations_on_ranges_lifetimes_and_nested_transactions() {
    let (_cluster, client) = start(2).await;
    let guard = client.lock("job").acquire().await.expect("the lock is free");
    let fenced = client.fenced(guard.fence());
    put_all(&fenced, &numbered("{job}/", 3)).await;
    assert_eq!(fenced.delete_prefix("{job}/00").await, Ok(1));
    put_all(&fenced, &numbered("other/", 3)).await;
    assert_eq!(fenced.delete_prefix("other/00").await, Ok(1));
    let nested = |op: Op| {
        let never = vec![Compare::version("{job}/01", 99)];
        Op::Txn(Box::new(Txn { compare: never, then: Vec::new(), or_else: vec![op] }))
    };
    let (write, read) = (nested(Op::put("{job}/x", "v")), nested(Op::Get { key: "{job}/x".into() }));
    let otherwise = |op: &Op| Txn { or_else: vec![nested(op.clone())], ..Txn::default() };
    assert_eq!(fenced.txn(otherwise(&read)).await, Ok((true, Vec::new())));
    let results = vec![OpResult::Record(None)];
    assert_eq!(fenced.execute(read).await, Ok(OpResult::Txn { succeeded: false, results }));

    guard.release().await.expect("the lock is released");
    let before = client.range(Range::default()).await.expect("the keys are read");
    for error in [
        fenced.delete_prefix("{job}/").await.err(),
        fenced.delete_prefix("other/").await.err(),
        fenced.set_value("{job}/01", "new").await.err(),
        fenced.set_lifetime("{job}/01", Lifetime::Ttl(1)).await.err(),
        fenced.execute(write.clone()).await.err(),
    ] {
        assert!(matches!(error, Some(Error::LockLost { .. })), "{error:?}");
    }
    assert!(matches!(fenced.txn(otherwise(&write)).await, Err(Error::LockLost { .. })));
    assert_eq!(client.range(Range::default()).await, Ok(before));
}
