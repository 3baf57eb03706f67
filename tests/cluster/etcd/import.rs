//! `quorate import`, and snapshots through the port. Another cluster plays the running etcd; `tests/interop` has a
//! real one.
//!
//! etcd 3.4.23 wrote `snapshot.db`, and listed its keys in `snapshot.json`. It has revision 50, overwritten and deleted
//! keys, a compaction, a branch page, a value of two pages, and the leases 7 and -5.

use std::fs::File;
use std::io::{BufRead, BufReader, Cursor, Write};
use std::os::fd::FromRawFd;
use std::path::Path;
use std::process::{Child, Stdio};
use std::ptr::null_mut;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use common::wait::wait_until;
use common::{Cluster, project_file};
use quorate::internal::logic::kv::op::{Command, LoadStep, Op, OpResult};
use quorate::internal::maintenance::import::verify_snapshot;
use serde_json::{Value, json};

use super::client::{Etcd, number, put, range, with};
use super::security::{Authority, add_user};
use super::{Port, single_node};

const SNAPSHOT: &[u8] = include_bytes!("snapshot.db");
const PAGE: usize = 4096;

pub(super) fn succeed(cluster: &Cluster, args: &[&str]) -> Value {
    let mut command = common::quorate(&cluster.addresses, args);
    serde_json::from_str(&common::succeed(command.args(["--json", "--timeout", "60s"]))).expect("JSON")
}

pub(super) fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// Returns all keys, and all leases with their times to live.
pub(super) async fn contents(etcd: &Etcd) -> (Value, Vec<(i64, i64)>) {
    let mut leases = Vec::new();
    for lease in etcd.call("lease/leases", json!({})).await["leases"].as_array().into_iter().flatten() {
        let ttl = number(&etcd.call("lease/timetolive", lease.clone()).await["grantedTTL"]);
        leases.push((number(&lease["ID"]), ttl));
    }
    leases.sort_unstable();
    (etcd.call("kv/range", range("\0", "\0")).await["kvs"].take(), leases)
}

async fn header(etcd: &Etcd) -> Value {
    etcd.call("kv/range", range("a", "")).await["header"].take()
}

/// Starts an import, and waits until it has copied all keys.
fn start_import(cluster: &Cluster, url: &str, idle: &str) -> Child {
    let args = ["import", "--from-etcd", url, "--idle", idle, "--port", "main", "--json", "--timeout", "60s"];
    let mut command = common::quorate(&cluster.addresses, &args);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let mut line = String::new();
    BufReader::new(child.stderr.as_mut().expect("a pipe")).read_line(&mut line).expect("text");
    assert!(line.contains("stop the programs that write"), "{line}{:?}", child.wait_with_output());
    child
}

#[tokio::test]
async fn an_import_follows_a_quiet_source_until_the_operator_confirms() {
    let (_old, source, source_port) = single_node("").await;
    let (new, etcd, _port) = single_node("").await;
    let url = format!("http://{}", source_port.of(1));
    let mut command = common::quorate(&new.addresses, &["import", "--from-etcd", &url, "--timeout", "60s"]);
    let (code, _, stderr) = common::run(command.stdin(Stdio::null()));
    assert!(code == Some(2) && stderr.contains("stop them first, and pass --idle"), "{stderr}");

    let mut descriptors = [0; 2];
    let [keyboard, terminal] = &mut descriptors;
    // SAFETY: the pointers are valid or null, and nothing else owns the new descriptors.
    let [mut keyboard, terminal] = unsafe {
        assert_eq!(libc::openpty(keyboard, terminal, null_mut(), null_mut(), null_mut()), 0);
        descriptors.map(|descriptor| File::from_raw_fd(descriptor))
    };
    writeln!(keyboard).expect("the terminal is open");
    let mut import =
        command.stdin(terminal).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it starts");
    let mut line = String::new();
    BufReader::new(import.stderr.as_mut().expect("a pipe")).read_line(&mut line).expect("text");
    assert!(line.contains("type \"done\""), "{line}");
    // This is longer than the import waits for a write once it is confirmed.
    tokio::time::sleep(Duration::from_secs(4)).await;
    source.call("kv/put", put("late", "1")).await;
    writeln!(keyboard, "done").expect("the terminal is open");
    assert!(import.wait().expect("it ends").success());
    assert_eq!(contents(&etcd).await, contents(&source).await);
}

#[tokio::test]
async fn a_running_source_is_followed_and_an_interrupted_import_is_repeated() {
    let (_old, source, source_port) = single_node("").await;
    let url = format!("http://{}", source_port.of(1));
    source.call("lease/grant", json!({"ID": -5, "TTL": 3600})).await;
    source.call("lease/grant", json!({"ID": 8, "TTL": 7200})).await;
    for n in 0..60 {
        source.call("kv/put", with(put(&format!("k{}", n % 50), "v"), json!({"lease": -5 * (n % 2)}))).await;
    }
    let port = Port::reserve();
    let mut new = Cluster::start_sharded(2, &[1], &port.config("name = \"main\"")).await;
    let (code, _, stderr) = new.run(&["import", "--from-etcd", &url, "--idle", "1s"]);
    assert!(code == Some(2) && stderr.contains("pass --port"), "{stderr}");

    assert_eq!(succeed(&new, &["import", "--from-etcd", &url, "--port", "main", "--check"])["keys"], 50);
    let small = Cluster::start_without_launcher(1, "[limits]\nmax_leases = 1").await;
    let (code, _, stderr) = small.run(&["import", "--from-etcd", &url, "--check", "--timeout", "60s"]);
    assert!(code == Some(1) && stderr.contains("raise limits.max_leases"), "{stderr}");
    drop(small);

    let mut interrupted = start_import(&new, &url, "1h");
    interrupted.kill().and_then(|()| interrupted.wait()).expect("it ends");
    let node = new.nodes().next().expect("a node");
    new.kill_node(node);
    new.start_node(node);
    for args in [&["get", "{main}k1"][..], &["put", "{main}k1", "2"]] {
        let args = [args, &["--timeout", "500ms"]].concat();
        let is_refused = async || {
            let (code, _, stderr) = new.run(&args);
            assert!(matches!(code, Some(3 | 4)), "{stderr}");
            stderr.contains("quorate import --cancel")
        };
        wait_until("the shard says that it is closed", is_refused).await;
    }
    let closed_shards = |cluster: &Cluster| cluster.run(&["status"]).1.matches("serves no clients").count();
    assert_eq!(closed_shards(&new), 1);
    assert_eq!(new.run(&["status"]).0, Some(1), "the cluster serves nobody");

    source.call("kv/deleterange", range("k1", "k2")).await;
    let import = start_import(&new, &url, "4s");
    // It must not finish between these writes.
    assert!(common::signal(import.id(), libc::SIGSTOP));
    source.call("kv/deleterange", range("k2", "k3")).await;
    source.call("kv/put", put("k2", "again")).await;
    source.call("kv/put", with(put("late", "1"), json!({"lease": 8}))).await;
    assert!(common::signal(import.id(), libc::SIGCONT));
    let output = import.wait_with_output().expect("it ends");
    let (revision, etcd) = (number(&header(&source).await["revision"]), Etcd::connect(&port.of(1)).await);
    assert_eq!(
        serde_json::from_slice::<Value>(&output.stdout).expect("JSON"),
        json!({
            "keys": 30, "leases": 2, "users": 0, "source_revision": revision, "revision": revision + 1, "warnings": [],
        })
    );
    assert_eq!(contents(&etcd).await, contents(&source).await);
    assert_eq!(closed_shards(&new), 0);
    // A client that has seen all changes continues its watch.
    let mut watch = etcd.watch(with(range("k2", ""), json!({"start_revision": revision + 1}))).await;
    etcd.call("kv/put", put("k2", "new")).await;
    let kv = &watch.events(1).await[0]["kv"];
    assert_eq!((number(&kv["mod_revision"]), number(&kv["version"])), (revision + 2, 2));

    let (code, _, stderr) = new.run(&["import", "--from-etcd", &url, "--port", "main", "--idle", "1s"]);
    assert!(
        code == Some(1) && stderr.contains("already has data") && stderr.contains("new cluster"),
        "{stderr}"
    );
    etcd.call("kv/deleterange", range("\0", "\0")).await;
    let mut cancelled = start_import(&new, &url, "1h");
    cancelled.kill().and_then(|()| cancelled.wait()).expect("it ends");
    assert_eq!(succeed(&new, &["import", "--cancel"])["shards"].as_array().map(Vec::len), Some(1));
    assert_eq!(contents(&etcd).await, (Value::Null, Vec::new()));
}

#[tokio::test]
async fn a_copy_that_differs_from_the_source_is_made_again() {
    let (_old, source, source_port) = single_node("").await;
    let (new, etcd, _port) = single_node("name = \"main\"").await;
    source.call("kv/put", put("a", "1")).await;
    let import = start_import(&new, &format!("http://{}", source_port.of(1)), "4s");
    assert!(common::signal(import.id(), libc::SIGSTOP));
    // The next write of the import is then taken for a duplicate, and lost.
    let native = new.client().await;
    let OpResult::LoadStatus(status) = native.read(Op::LoadStatus).await.expect("read").result else {
        panic!("a status")
    };
    let step = Box::new(LoadStep::Write { number: 2, leases: Vec::new(), records: Vec::new() });
    native.write(Command::Load { attempt: status.attempt, step }).await.expect("written");
    source.call("kv/put", put("a", "1")).await;
    assert!(common::signal(import.id(), libc::SIGCONT));
    let output = String::from_utf8(import.wait_with_output().expect("it ends").stdout).expect("UTF-8");
    assert!(output.contains("copied again") && output.contains("{main}a"), "{output}");
    assert_eq!(contents(&etcd).await, contents(&source).await);
}

#[tokio::test]
async fn a_snapshot_of_etcd_is_imported_saved_through_the_port_and_restored() {
    let (cluster, etcd, _port) = single_node("").await;
    let file = project_file("tests/cluster/etcd/snapshot.db");
    let piped = std::fs::File::open(&file).expect("it exists");
    let (code, _, stderr) = common::run(common::quorate(&cluster.addresses, &["restore", "-"]).stdin(piped));
    assert!(code == Some(65) && stderr.contains("use `quorate restore FILE`"), "{stderr}");
    assert_eq!(
        succeed(&cluster, &["import", "--from-etcd", text(&file)]),
        json!({"keys": 11, "leases": 2, "users": 0, "source_revision": 50, "revision": 1_000_000_050, "warnings": []})
    );
    let expected =
        (serde_json::from_str(include_str!("snapshot.json")).expect("JSON"), vec![(-5, 3600), (7, 3600)]);
    assert_eq!(contents(&etcd).await, expected);

    let saved = snapshot(&etcd).await.expect("saved");
    let (padded, hash) = saved.split_at(saved.len() - 32);
    assert_eq!((padded.len() % 512, hash), (0, ring::digest::digest(&ring::digest::SHA256, padded).as_ref()));
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved");
    std::fs::write(&file, saved).expect("written");
    let (code, _, stderr) = cluster.run(&["import", "--from-etcd", text(&file)]);
    assert!(code == Some(2) && stderr.contains("use `quorate restore`"), "{stderr}");

    etcd.call("kv/deleterange", range("\0", "\0")).await;
    let before = header(&etcd).await;
    assert_eq!(succeed(&cluster, &["restore", text(&file)])["keys"], 11);
    let after = header(&etcd).await;
    assert_eq!(contents(&etcd).await, expected);
    assert!(number(&after["revision"]) > number(&before["revision"]), "{before} {after}");
    assert_ne!(after["cluster_id"], before["cluster_id"]);
}

pub(super) async fn snapshot(etcd: &Etcd) -> Result<Vec<u8>, String> {
    let (mut lines, mut saved) = (etcd.stream("maintenance/snapshot", &["{}"]).await, Vec::new());
    loop {
        match lines.next().await {
            Ok(line) => {
                saved.extend(BASE64_STANDARD.decode(line["blob"].as_str().expect("a blob")).expect("base64"))
            }
            Err(error) if error == "the stream has ended" => return Ok(saved),
            Err(error) => return Err(error),
        }
    }
}

#[tokio::test]
async fn a_snapshot_and_an_import_need_a_user_who_may_read_everything() {
    let (dir, port, authority) =
        (tempfile::tempdir().expect("a directory"), Port::reserve(), Authority::new());
    let old = Cluster::start_secure(1, &port.config(&authority.settings(dir.path())));
    let native = old.client().await;
    let token = add_user(&native, "app", 1, &["a"], &["a"]).await;
    add_user(&native, "reader", 2, &[""], &[]).await;
    let admin = old.add_user("root", &["--admin"]);
    native.put("secret", "1").await.expect("written");
    let (app, reader) =
        (authority.client(&port.of(1), "app").await, authority.client(&port.of(1), "reader").await);
    wait_until("the node knows the user", async || reader.try_call("kv/range", range("a", "")).await.is_ok())
        .await;
    assert_eq!(snapshot(&app).await, Err("etcdserver: permission denied".to_owned()));
    let has = |saved: &[u8], text: &str| saved.windows(text.len()).any(|window| window == text.as_bytes());
    let saved = snapshot(&reader).await.expect("saved");
    assert!(has(&saved, "secret") && !has(&saved, &token.digest()));
    assert!(has(
        &snapshot(&authority.client(&port.of(1), "root").await).await.expect("saved"),
        &token.digest()
    ));

    let (new, etcd, _new_port) = single_node("").await;
    let url = format!("https://{}", port.of(1).replace("127.0.0.1", "localhost"));
    let own = common::succeed(&mut common::quorate(
        &new.addresses,
        &["user", "add", "root", "--admin", "--timeout", "60s"],
    ));
    let import = |flags: &[(&str, &str)], user: &str, password: &str| {
        let args = ["import", "--from-etcd", &url, "--idle", "1ms", "--etcd-user", user, "--timeout", "60s"];
        let mut command = common::quorate(&new.addresses, &args);
        for (flag, file) in flags {
            command.arg(flag).arg(dir.path().join(file));
        }
        common::run(command.env("ETCDCTL_PASSWORD", password.trim()).env("QUORATE_TOKEN", own.trim()))
    };
    let tls = [("--etcd-cacert", "client_authority"), ("--etcd-cert", "certificate"), ("--etcd-key", "key")];
    for (flags, user, password, code, message) in [
        (&tls[..0], "root", &*admin, 2, "needs --etcd-cacert"),
        (&tls[..1], "root", &admin, 3, "check the URL, its scheme and the certificates"),
        (&tls, "root", "wrong", 1, "authentication failed"),
        (&tls, "app", token.expose(), 1, "permission denied; pass --etcd-user"),
        // Only `quorate etcd` has snapshots with users in etcd's format.
        (&tls, "root", &admin, 1, "run `quorate user logins on`"),
    ] {
        let (found, _, stderr) = import(flags, user, password);
        assert!(found == Some(code) && stderr.contains(message), "{found:?} {stderr}");
        assert!(etcd.keys(range("\0", "\0")).await.is_empty(), "the cluster stays open");
    }
    assert_eq!(new.run(&["user", "logins", "on", "--timeout", "60s"]).0, Some(0));
    let (code, _, stderr) = import(&tls, "root", &admin);
    assert!(code == Some(0) && stderr.contains("were not imported"), "{stderr}");
    let mut get = common::quorate(&new.addresses, &["get", "secret", "--timeout", "60s"]);
    assert_eq!(common::succeed(get.env("QUORATE_TOKEN", own.trim())), "1");
}

#[test]
fn the_database_of_a_member_and_its_authentication_are_imported_with_warnings() {
    // Turns the only entry of the bucket `auth` into that of `auth enable`. The sizes of its key and value precede it.
    let mut database = SNAPSHOT[..SNAPSHOT.len() - 32].to_vec();
    let key = database.windows(12).position(|bytes| bytes == b"authRevision").expect("etcd has written it");
    database[key - 8..key + 12].copy_from_slice(b"\x0b\0\0\0\x01\0\0\0authEnabled\x01");
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("db");
    std::fs::write(&file, database).expect("written");
    let cluster = Cluster::start(1, "");
    let import = ["import", "--from-etcd", text(&file)];
    // The database has no user root, so logins cannot be turned on, and the keys must not be served without them.
    let (code, _, error) = cluster.run(&[&import[..], &["--timeout", "60s"]].concat());
    assert!(code == Some(1) && error.contains("quorate user add root"), "{code:?} {error}");
    assert_eq!(cluster.run(&["get", "any", "--timeout", "300ms"]).0, Some(3));
    assert_eq!(succeed(&cluster, &["user", "list"]), json!({}), "the temporary administrator is gone");
    succeed(&cluster, &["user", "add", "root", "--admin"]);
    let warnings = succeed(&cluster, &import)["warnings"].to_string();
    assert!(warnings.contains("etcdctl snapshot save"), "{warnings}");
    let (code, _, error) = cluster.run(&["get", "any", "--timeout", "60s"]);
    assert!(code == Some(1) && error.contains("authentication required"), "{code:?} {error}");
}

#[test]
fn damaged_snapshots_are_explained() {
    let check = |file: &[u8]| verify_snapshot(Cursor::new(file)).map_err(|failure| failure.message);
    let database = &SNAPSHOT[..SNAPSHOT.len() - 32];
    assert_eq!((check(SNAPSHOT), check(database)), (Ok(50), Ok(50)));
    let changed =
        |file: &[u8], at: usize, bytes: &[u8]| [&file[..at], bytes, &file[at + bytes.len()..]].concat();
    // After a crash, one of the two meta pages may be incomplete.
    assert_eq!(check(&changed(database, 32, &[0xff])), Ok(50));
    // A raised revision is a change without a value.
    assert_eq!(check(&changed(database, 4 * PAGE + 28, &[0; 4])), Ok(50));
    // Page 9 is the root of the changes, and page 4 one of its leaves.
    let child = |number: usize, page: u8| changed(database, 9 * PAGE + 16 * number + 24, &[page]);
    for (file, problem) in [
        (Vec::new(), "not written by etcd"),
        (vec![0; 3 * PAGE], "not written by etcd"),
        (SNAPSHOT[..5 * PAGE].to_vec(), "truncated"),
        (SNAPSHOT[..SNAPSHOT.len() - 1].to_vec(), "truncated"),
        (changed(SNAPSHOT, 7 * PAGE, b"y"), "SHA-256 does not match"),
        (child(0, 9), "cycle"),
        (child(3, 4), "out of order, or repeated"),
        (child(1, 200), "refers to page 200"),
        (child(1, 2), "not part of a tree"),
        (changed(database, 4 * PAGE + 12, &[0xff; 4]), "invalid header"),
        (changed(database, 4 * PAGE + 28, &[0xff; 4]), "invalid entry"),
    ] {
        let message = check(&file).expect_err(problem);
        assert!(message.contains(problem), "{problem}: {message}");
    }
}
