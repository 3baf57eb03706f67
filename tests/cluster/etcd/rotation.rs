//! Tests of `quorate user rotate` at all ports.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use common::wait::wait_until;
use common::{Cluster, STEADY_LEADER, quorate, run};
use quorate::client::WatchOptions;
use quorate::logic::ids::NodeId;
use quorate::{Client, ClientOptions, Error};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Port;
use super::client::{Etcd, put, range, text};
use crate::relay::OnePort;

const INVALID: &str = "etcdserver: invalid auth token";

fn try_command(cluster: &Cluster, token: &str, line: &str) -> Result<String, String> {
    let words: Vec<&str> = line.split(' ').chain(["--timeout", "60s"]).collect();
    let (code, stdout, stderr) = run(quorate(&cluster.addresses, &words).env("QUORATE_TOKEN", token));
    if code == Some(0) { Ok(stdout.trim().to_owned()) } else { Err(stderr) }
}

fn command(cluster: &Cluster, token: &str, line: &str) -> String {
    try_command(cluster, token, line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Enables authentication, and returns the tokens of `root` and of `app`, which may write `app/`.
fn set_up(cluster: &Cluster) -> (String, String) {
    let root = command(cluster, "", "user add root --admin");
    let app = command(cluster, "", "user add app --write app/");
    command(cluster, "", "user logins on");
    (root, app)
}

/// Tests a token with a read. A write would have an unknown outcome if its connection closed when the token expired.
fn is_valid(cluster: &Cluster, token: &str) -> bool {
    let outcome = try_command(cluster, token, "range --prefix app/");
    assert!(outcome.as_ref().err().is_none_or(|error| error.contains("invalid token")), "{outcome:?}");
    outcome.is_ok()
}

/// Sends a request on an open connection to the HTTP port, and returns the status.
async fn http_status(stream: &mut TcpStream, token: &str) -> u16 {
    let request =
        format!("HEAD /status HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a response"));
    }
    String::from_utf8_lossy(&head[9..12]).parse().expect("a status")
}

#[tokio::test]
async fn a_client_with_a_token_file_keeps_its_lock_its_watch_and_its_writes() {
    let cluster = Cluster::launch(2, &[1, 1, 1], STEADY_LEADER, |_| {});
    let (root, mut token) = set_up(&cluster);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token");
    std::fs::write(&file, &token).expect("written");
    let options = ClientOptions { deadline: Some(Duration::from_secs(60)), ..cluster.options() };
    let client = Client::connect(options.with_token_file(&file).expect("read")).await.expect("it starts");
    let held = client.lock("app/job").with_ttl(Duration::from_secs(600)).acquire().await.expect("it is free");
    let mut watch = client.watch(WatchOptions::key("app/count")).await.expect("the watch starts");
    let fenced = client.fenced(held.fence());
    let is_done = Arc::new(AtomicBool::new(false));
    let ends = is_done.clone();
    // The commands block this thread, and writes must be in flight meanwhile.
    let writer = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let mut count = 0;
        while !ends.load(Ordering::Relaxed) {
            count += 1;
            assert_eq!(runtime.block_on(fenced.incr("app/count", 1)), Ok(count));
        }
        count
    });
    for overlap in ["0s", "1s"] {
        let old = token;
        token = command(&cluster, &root, &format!("user rotate app --overlap {overlap}"));
        // Update the token file late, when the old token is already refused.
        wait_until("the old token to end", async || !is_valid(&cluster, &old)).await;
        std::fs::write(&file, &token).expect("written");
        client.put("app/k", "").await.expect("the client has the new token");
    }
    is_done.store(true, Ordering::Relaxed);
    let last = writer.join().expect("each write has succeeded once");
    let mut seen = 0;
    while seen < last {
        for event in watch.next().await.expect("a batch").expect("no error").events {
            seen += 1;
            assert_eq!(event.record.value, seen.to_string());
        }
    }
    assert!(held.is_held());
    held.release().await.expect("the lease is still its own");
}

#[tokio::test]
async fn every_port_takes_the_old_token_during_the_overlap_and_not_afterwards() {
    let (port, web) = (Port::reserve(), Port::reserve());
    let http = format!("[http]\naddress = '{}'\n{STEADY_LEADER}", web.of("{id}"));
    let cluster = Cluster::start(2, &port.config(&http));
    let leader = cluster.leader(&cluster.client().await).await;
    let follower = cluster.nodes().find(|node| *node != leader).expect("two nodes").0;
    let (root, old) = set_up(&cluster);
    let relay = cluster.addresses[follower as usize - 1].clone();
    let connect = async |token: &str, is_relayed: bool| {
        let mut options = ClientOptions { token: token.into(), ..cluster.options() };
        options.deadline = Some(Duration::from_secs(60));
        if is_relayed {
            options.transport = Arc::new(OnePort(relay.clone()));
        }
        let client = Client::connect(options).await.expect("it starts");
        client.put("app/k", "").await.expect("the token is valid");
        client
    };
    let mut clients = vec![connect(&old, false).await, connect(&old, true).await];
    let etcd = Etcd::connect(&port.of(follower)).await;
    let with_old = etcd.with_header("authorization", &old);
    let mut etcd_watch = with_old.watch(range("app/w", "")).await;
    let mut watch = clients[1].watch(WatchOptions::key("app/w")).await.expect("the watch starts");
    let mut page = TcpStream::connect(web.of(follower)).await.expect("it listens");

    let printed = command(&cluster, &root, "user rotate app --overlap 1h --json");
    let printed: Value = serde_json::from_str(&printed).expect("JSON");
    assert_eq!((&printed["user"], &printed["overlap_ms"]), (&json!("app"), &json!(3_600_000)));
    let second = printed["token"].as_str().expect("a token");
    assert!(
        command(&cluster, &root, "user list").contains("write app/*; an earlier token is valid until 20")
    );
    for token in [&*old, second] {
        clients.extend([connect(token, false).await, connect(token, true).await]);
        assert_eq!(http_status(&mut page, token).await, 200);
        let login = etcd.call("auth/authenticate", json!({"name": "app", "password": token})).await;
        assert_eq!(login["token"], token);
    }
    with_old.call("kv/put", put("app/w", "during")).await;
    assert_eq!(text(&etcd_watch.events(1).await[0]["kv"]["value"]), "during");
    assert_eq!(watch.next().await.expect("a batch").expect("no error").events.len(), 1);

    // A rotation without an overlap also ends the overlap of the previous rotation.
    let third = command(&cluster, &root, "user rotate app");
    etcd.with_header("authorization", &third).call("kv/put", put("app/w", "afterwards")).await;
    for client in clients {
        assert!(matches!(client.get("app/w").await, Err(Error::PermissionDenied(_))));
    }
    assert!(watch.next().await.expect("its end").is_err());
    assert!(etcd_watch.next().await.is_err());
    for token in [&*old, second] {
        assert_eq!(http_status(&mut page, token).await, 401);
        let refused = etcd.with_header("authorization", token).try_call("kv/range", range("app/w", "")).await;
        assert_eq!(refused, Err(INVALID.to_owned()));
        assert!(etcd.try_call("auth/authenticate", json!({"name": "app", "password": token})).await.is_err());
    }
    assert!(![&old, second, &third].iter().any(|token| cluster.log().contains(token)));
}

#[tokio::test]
async fn an_interrupted_rotation_locks_nobody_out_and_an_overlap_ends_after_a_restart() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let (first, app) = set_up(&cluster);
    assert!(try_command(&cluster, &app, "user rotate app").is_err_and(|error| error.contains("may not")));
    assert!(
        try_command(&cluster, &first, "user rotate eve").is_err_and(|error| error.contains("no such user"))
    );
    let mut unprinted = quorate(&cluster.addresses, &["user", "rotate", "root", "--timeout", "60s"]);
    let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux");
    assert_ne!(run(unprinted.env("QUORATE_TOKEN", &first).stdout(full)).0, Some(0));
    assert!(command(&cluster, &first, "user list").contains("valid without an end"));
    let second = command(&cluster, &first, "user rotate root");
    assert!(!is_valid(&cluster, &first));

    let new_app = command(&cluster, &second, "user rotate app --overlap 1h");
    let third = command(&cluster, &second, "user rotate root --overlap 1s");
    cluster.kill_node(NodeId(1));
    cluster.start_node(NodeId(1));
    wait_until("the overlap to end", async || !is_valid(&cluster, &second)).await;
    assert!(is_valid(&cluster, &app));

    // A backup has only the newest tokens.
    let dir = tempfile::tempdir().expect("a directory");
    let backup = dir.path().join("backup").display().to_string();
    command(&cluster, &third, &format!("backup {backup}"));
    let restored = Cluster::start_without_launcher(1, "").await;
    command(&restored, "", &format!("restore {backup}"));
    assert_eq!([&app, &new_app, &third].map(|token| is_valid(&restored, token)), [false, true, true]);
}
