//! Tests of `quorate backup`, `restore` and `check`.
//!
//! With 1 GiB of data: `QUORATE_BACKUP_MIB=1024 cargo test --test cluster backup -- --nocapture`

use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use common::wait::wait_until;
use common::writers::Writers;
use common::{Cluster, project_file};
use futures_util::stream::{StreamExt, iter};
use quorate::Client;
use quorate::internal::logic::kv::op::{Command, Lifetime, LoadStep, Op, OpResult, Range, Record};
use quorate::logic::ids::{NodeId, ShardId};

use super::members::quorate;

const VALUE_BYTES: usize = 1000;

fn mebibytes() -> usize {
    std::env::var("QUORATE_BACKUP_MIB").map_or(8, |text| text.parse().expect("a number"))
}

/// Returns all records whose keys have this prefix.
async fn read_all(client: &Client, prefix: &'static str) -> BTreeMap<Bytes, Bytes> {
    let mut contents = BTreeMap::new();
    let mut pages = client.pages(Range::prefix(prefix));
    while let Some(records) = pages.next().await.expect("a page") {
        contents.extend(records.into_iter().map(|record| (record.key, record.value)));
    }
    contents
}

async fn fill(client: &Client, keys: usize) {
    let value = |key: usize| format!("{key:>VALUE_BYTES$}");
    let puts = iter(0..keys).map(|key| client.put(format!("saved/{key:08}"), value(key)));
    puts.buffer_unordered(256).for_each(async |put| assert!(put.is_ok(), "{put:?}")).await;
}

#[tokio::test]
async fn a_backup_taken_under_load_restores_into_a_cluster_with_fewer_shards() {
    let keys = (mebibytes() << 20) / VALUE_BYTES;
    let old = Cluster::start_sharded(3, &[1, 1, 1], "").await;
    let client = old.client().await;
    let began = Instant::now();
    fill(&client, keys).await;
    client.put_for("expires", "soon", Lifetime::Ttl(3_600_000)).await.expect("the put succeeds");
    println!("filled in {:.1?}", began.elapsed());

    let writers = Writers::start(&old, 8, Duration::ZERO).await;
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("all.backup");
    let file = file.to_str().expect("UTF-8");
    let began = Instant::now();
    let (endpoints, path) = (old.addresses.join(","), file.to_owned());
    // The writers run on this thread, so the command must not block it.
    let saved = tokio::task::spawn_blocking(move || quorate(&endpoints, &["backup", &path]));
    let output = saved.await.expect("no panic").expect("the backup succeeds");
    let ended = Instant::now();
    writers.wait_for_writes_since(ended).await;
    let slowest = writers.slowest(began, ended);
    assert!(!slowest.is_zero(), "no write overlapped the backup");
    println!("saved in {:.1?}, the slowest write took {slowest:.1?}: {}", ended - began, output.trim());
    writers.finish(&old).await;

    let new = Cluster::start_sharded(2, &[1], "").await;
    let endpoints = new.addresses.join(",");
    let began = Instant::now();
    let output = quorate(&endpoints, &["restore", file]).expect("the restore succeeds");
    println!("restored in {:.1?}: {}", began.elapsed(), output.trim());
    let restored = new.client().await;
    let (expected, found) = (read_all(&client, "saved/").await, read_all(&restored, "saved/").await);
    assert_eq!(expected.len(), keys);
    assert!(expected == found, "{} of {keys} keys are restored, or values differ", found.len());
    let left = restored.get("expires").await.expect("the get succeeds").expect("the key exists").lifetime;
    assert!(matches!(left, Lifetime::Ttl(left) if left <= 3_600_000), "{left:?}");

    let refused = quorate(&endpoints, &["restore", file]).expect_err("the cluster has data");
    assert!(refused.contains("has data") && refused.contains("restore to a new cluster"), "{refused}");
}

async fn records(client: &Client) -> Vec<Record> {
    let (mut pages, mut all) = (client.pages(Range::prefix("k")), Vec::new());
    while let Some(records) = pages.next().await.expect("a page") {
        all.extend(records);
    }
    all
}

fn lease_of(record: &Record) -> Option<quorate::internal::logic::kv::op::LeaseId> {
    if let Lifetime::Lease(lease) = record.lifetime { Some(lease) } else { None }
}

#[tokio::test]
async fn versions_revisions_and_leases_are_restored_with_any_number_of_shards() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("all.backup");
    let file = file.to_str().expect("UTF-8");
    let old = Cluster::start_sharded(2, &[1], "").await;
    let (client, sharding) = (old.client().await, quorate::internal::logic::kv::Sharding::new(2));
    let mut leases = BTreeMap::new();
    for shard in sharding.all() {
        let grant = client.with_shard(shard).write(Command::Grant { ttl_ms: 3_600_000, window: 0 }).await;
        let OpResult::Lease { lease, .. } = grant.expect("granted").result else { panic!("a lease") };
        leases.insert(shard, lease);
    }
    for number in 0..60 {
        let key = format!("k{}", number % 40);
        let lease = Lifetime::Lease(leases[&sharding.shard_of(key.as_bytes())]);
        client
            .put_for(key, "v", if number % 3 == 0 { Lifetime::Forever } else { lease })
            .await
            .expect("written");
    }
    let saved = records(&client).await;
    quorate(&old.addresses.join(","), &["backup", file]).expect("the backup succeeds");

    for shards in [2, 3] {
        let new = Cluster::start_sharded(shards, &[1], "").await;
        let (client, restore) =
            (new.client().await, || quorate(&new.addresses.join(","), &["restore", file]));
        // A refusal because of one shard closes no other.
        client.put("k0", "v").await.expect("written");
        assert!(restore().expect_err("it has a key").contains("has data"));
        assert_eq!(records(&client).await.len(), 1);
        client.delete("k0").await.expect("deleted");
        restore().expect("the restore succeeds");

        // As if it had been interrupted after it opened the first shard.
        let last = client.with_shard(ShardId(shards));
        let OpResult::LoadStatus(status) = last.read(Op::LoadStatus).await.expect("read").result else {
            panic!("a status")
        };
        last.write(Command::Do(Op::delete_prefix(""))).await.expect("deleted");
        let step = Box::new(LoadStep::Begin { backup: status.backup });
        last.write(Command::Load { attempt: 1, step }).await.expect("closed");
        restore().expect("the restore is repeated");

        let restored = records(&client).await;
        assert_eq!(restored.len(), saved.len());
        for (restored, saved) in restored.iter().zip(&saved) {
            assert_eq!(&Record { lifetime: saved.lifetime, ..restored.clone() }, saved);
            assert_eq!(lease_of(restored).is_some(), lease_of(saved).is_some());
            if let Some(lease) = lease_of(restored) {
                assert_eq!(Some(lease) == lease_of(saved), shards == 2);
                let renewed = client.write(Command::Renew { lease }).await.expect("it exists").result;
                assert_eq!(renewed, OpResult::Lease { lease, ttl_ms: 3_600_000, window: 0 });
            }
        }
    }
}

/// A node keeps a limited number of copies for backups, and a node that is down must not delay each shard.
#[tokio::test]
async fn many_shards_are_saved_while_a_node_is_down() {
    save_while_a_node_is_down(40).await;
}

#[tokio::test]
async fn one_shard_is_saved_while_a_node_is_down() {
    save_while_a_node_is_down(1).await;
}

async fn save_while_a_node_is_down(shards: u32) {
    let mut cluster = Cluster::start_sharded(shards, &[1, 1, 1], "").await;
    fill(&cluster.client().await, 100).await;
    cluster.kill_node(NodeId(3));
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("all.backup");
    // With this timeout, a backup that waits for the node even once does not end.
    let args = ["backup", file.to_str().expect("UTF-8"), "--timeout", "1h"];
    let mut command = tokio::process::Command::from(common::quorate(&cluster.addresses, &args));
    let backup = tokio::spawn(command.kill_on_drop(true).output());
    wait_until("the end of the backup", async || backup.is_finished()).await;
    let output = backup.await.expect("the task ends").expect("the binary runs");
    assert!(output.status.success() && output.stdout.starts_with(b"saved 100 keys"), "{output:?}");
}

/// Each cluster is lost after it has issued more tokens, and the next one is restored from the same backup.
#[tokio::test]
async fn fencing_tokens_increase_from_restore_to_restore() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("all.backup");
    let file = file.to_str().expect("UTF-8");
    let mut newest = 0;
    for (command, shards) in [("backup", 1), ("restore", 4), ("restore", 2)] {
        let cluster = Cluster::start_sharded(shards, &[1], "").await;
        quorate(&cluster.addresses.join(","), &[command, file]).expect("the command succeeds");
        let client = cluster.client().await;
        fill(&client, 1000).await;
        let guard = client.lock("nightly").acquire().await.expect("the lock is free");
        assert!(guard.token() > newest, "{} after {newest}", guard.token());
        newest = guard.token();
    }
}

#[tokio::test]
async fn a_backup_follows_links_and_replaces_only_regular_files() {
    let cluster = Cluster::start_sharded(1, &[1], "").await;
    let dir = tempfile::tempdir().expect("a directory");
    let [file, link, socket] = ["all.backup", "newest", "socket"].map(|name| dir.path().join(name));
    let backup =
        |path: &Path| quorate(&cluster.addresses.join(","), &["backup", path.to_str().expect("UTF-8")]);
    symlink("all.backup", &link).expect("the link can be created");
    // The first backup creates the file, the second one replaces it.
    for _ in 0..2 {
        backup(&link).expect("the backup succeeds");
        let found = std::fs::symlink_metadata(&file).expect("the file exists");
        assert_eq!((link.is_symlink(), found.permissions().mode() & 0o777), (true, 0o600));
    }
    let _listener = UnixListener::bind(&socket).expect("the socket can be created");
    let refused = backup(&socket).expect_err("it is a socket");
    assert!(refused.contains("not a regular file"), "{refused}");
}

#[tokio::test]
async fn an_interrupted_restore_can_be_repeated() {
    let old = Cluster::start(1, "");
    fill(&old.client().await, 20_000).await;
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("all.backup");
    quorate(&old.addresses.join(","), &["backup", file.to_str().expect("UTF-8")])
        .expect("the backup succeeds");
    let new = Cluster::start(1, "");
    let client = new.client().await;
    let file = std::fs::File::open(file).expect("the file exists");
    // Interrupt the restore after a few of its 20 batches.
    let interrupt = tokio::sync::Notify::new();
    let progress = |keys| {
        if keys > 2000 {
            interrupt.notify_one();
        }
    };
    tokio::select! {
        biased;
        () = interrupt.notified() => {}
        ended = quorate::internal::maintenance::backup::restore(&client, &file, &progress) => panic!("{ended:?}"),
    }
    let early = client.with_deadline(Duration::from_millis(300)).get("saved/00000500").await;
    early.expect_err("no client is served before the end");
    use std::io::Seek;
    (&file).rewind().expect("a file");
    assert_eq!(
        quorate::internal::maintenance::backup::restore(&client, &file, &|_| {})
            .await
            .expect("the restore succeeds"),
        20_000
    );
    assert_eq!(
        read_all(&client, "").await.keys().filter(|key| !key.starts_with(b"_quorate/")).count(),
        20_000
    );
}

/// Runs a command on a cluster with certificates: with a token, or as a node if that is empty. Returns the exit code,
/// standard output and standard error.
fn run_as(cluster: &Cluster, token: &str, args: &[&str]) -> (Option<i32>, String, String) {
    let node = cluster.certificates.as_ref().expect("the cluster uses TLS").node();
    let certificates = if token.is_empty() { node } else { node.join("ca.crt") };
    let mut command = common::quorate(&cluster.addresses, &[args, &["--timeout", "60s"]].concat());
    common::run(command.env("QUORATE_CERTIFICATES", certificates).env("QUORATE_TOKEN", token))
}

/// Starts a node with certificates, and returns it with the token of its first administrator.
async fn start_with_admin() -> (Cluster, String) {
    let cluster = Cluster::start_secure(1, "");
    let client = cluster.client().await;
    let has_users = async || !client.cluster().await.expect("the node answers").users.is_empty();
    wait_until("the first administrator", has_users).await;
    let token = std::fs::read_to_string(cluster.data_dir(NodeId(1)).join("admin-token")).expect("a token");
    (cluster, token)
}

#[tokio::test]
async fn users_keep_their_tokens_and_permissions() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("all.backup");
    let file = file.to_str().expect("UTF-8");
    let (old, old_admin) = start_with_admin().await;
    let add = |args: &[&str]| run_as(&old, "", &[&["user", "add"], args].concat()).1;
    let (app, replaced) = (add(&["app", "--write", "app/"]), add(&["replaced", "--read", ""]));
    add(&["reports", "--read", "app/", "--jobs"]);
    assert_eq!(run_as(&old, &app, &["put", "app/a", "1"]).0, Some(0));
    let saved = format!("saved 1 key and 4 users to {file}\n");
    assert_eq!(run_as(&old, &old_admin, &["backup", file]), (Some(0), saved, String::new()));

    let (new, new_admin) = start_with_admin().await;
    assert_eq!(run_as(&new, "", &["user", "add", "replaced"]).0, Some(0));
    let (code, stdout, stderr) = run_as(&new, &new_admin, &["restore", file]);
    assert_eq!((code, &*stdout), (Some(0), "restored 1 key and 3 users\n"), "{stderr}");
    assert!(stderr.contains("admin of the backup is now called admin-2"), "{stderr}");
    assert!(stderr.contains("the user replaced was not restored"), "{stderr}");
    let users = run_as(&new, "", &["user", "list", "--json"]).1;
    let expected = serde_json::json!({
        "admin": {"admin": true}, "admin-2": {"admin": true}, "app": {"write": ["app/"]}, "replaced": {},
        "reports": {"read": ["app/"], "jobs": true},
    });
    assert_eq!(serde_json::from_str::<serde_json::Value>(&users).expect("JSON"), expected);
    for (token, key, code) in
        [(&app, "app/a", 0), (&app, "b", 1), (&old_admin, "b", 0), (&new_admin, "b", 0), (&replaced, "b", 1)]
    {
        assert_eq!(run_as(&new, token, &["put", key, "2"]).0, Some(code), "{key}");
    }
}

/// The file was written by the last release whose backups had no users.
#[tokio::test]
async fn a_backup_of_format_1_is_restored_with_a_warning_about_users() {
    let (cluster, admin) = start_with_admin().await;
    let file = project_file("tests/cluster/format-1.backup");
    let (code, stdout, stderr) = run_as(&cluster, &admin, &["restore", file.to_str().expect("UTF-8")]);
    assert_eq!((code, &*stdout), (Some(0), "restored 3 keys\n"), "{stderr}");
    assert!(stderr.contains("the backup has no users"), "{stderr}");
    for (key, value) in [("greeting", "hello"), ("expires", "later"), ("quorate-restore", "an ordinary key")]
    {
        assert_eq!(run_as(&cluster, &admin, &["get", key]).1, value);
    }
}

#[tokio::test]
async fn a_backup_of_a_cluster_that_is_half_restored_warns() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("half.backup");
    let whole = std::fs::read(project_file("tests/cluster/format-1.backup")).expect("the file exists");
    let half = Cluster::start(1, "");
    let cut = quorate::internal::maintenance::backup::restore(
        &half.client().await,
        &whole[..whole.len() - 1],
        &|_| {},
    )
    .await;
    cut.expect_err("the last part is incomplete");
    for (cluster, command, result, warning) in [
        (&half, "backup", "saved 3 keys", "a restore to this cluster has not finished"),
        (&Cluster::start(1, ""), "restore", "restored 2 keys", "taken before a restore had finished"),
    ] {
        let (code, stdout, stderr) = common::run(common::quorate(&cluster.addresses, &[command]).arg(&file));
        assert!(
            code == Some(0) && stdout.starts_with(result) && stderr.contains(warning),
            "{stdout}{stderr}"
        );
    }
}

#[tokio::test]
async fn check_finds_a_flipped_bit_in_a_snapshot() {
    let mut cluster =
        Cluster::start_without_launcher(1, "[storage]\nsnapshot_after_log_bytes = 1048576\n").await;
    fill(&cluster.client().await, 4_000).await;
    let node = cluster.nodes().next().expect("a node");
    let dir = cluster.data_dir(node);
    let check = || quorate("", &["check", dir.to_str().expect("UTF-8")]);
    let refused = check().expect_err("the node is running");
    assert!(refused.contains("in use"), "{refused}");
    cluster.kill_node(node);
    let output = check().expect("the data is intact");
    assert!(output.contains("s1: good") && output.contains("n1 can be started"), "{output}");
    let snapshots = std::fs::read_dir(dir.join("snapshots")).expect("the directory exists").flatten();
    let snapshot =
        snapshots.map(|file| file.path()).find(|path| path.extension().is_some_and(|e| e == "snap"));
    let snapshot = snapshot.expect("a snapshot exists");
    let mut bytes = std::fs::read(&snapshot).expect("the snapshot is readable");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&snapshot, bytes).expect("the snapshot is writable");
    let output = std::process::Command::new(common::binary()).arg("check").arg(&dir).output();
    let output = output.expect("the binary runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(65), "{stdout}");
    assert!(stdout.contains("is damaged") && stdout.contains("quorate group replace"), "{stdout}");
}
