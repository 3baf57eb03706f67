//! Tests of how the status and the metrics report archives, of the cluster's record behind them, and of `up --archive`.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use common::wait::{wait_for, wait_until};
use common::{Cluster, Reserved, quorate, run, signal};
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};

const KEYS: &str = "_quorate/{archive}/";

fn command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = quorate(&cluster.addresses, args);
    if let Some(certificates) = &cluster.certificates {
        command.env("QUORATE_CERTIFICATES", certificates.node());
    }
    command
}

#[track_caller]
fn output(command: &mut Command) -> String {
    common::succeed(command.args(["--timeout", "60s"]))
}

#[track_caller]
fn succeed(cluster: &Cluster, args: &[&str]) -> String {
    output(&mut command(cluster, args))
}

/// Returns the status, also of a cluster with problems.
fn status(cluster: &Cluster) -> Value {
    serde_json::from_str(&run(&mut command(cluster, &["status", "--json"])).1).expect("it is JSON")
}

/// Waits until the only archive is in a state. Returns the status.
async fn reaches(cluster: &Cluster, state: &str) -> Value {
    let check = async || Some(status(cluster)).filter(|status| status["archives"][0]["state"] == state);
    cluster.wait_for(&format!("an archive that is {state}"), check).await
}

fn saved_ms(status: &Value) -> u64 {
    status["archives"][0]["saved_unix_ms"].as_u64().expect("the archive has a base")
}

fn notes(status: &Value) -> Vec<&str> {
    let notes = status["notes"].as_array().expect("it is a list").iter().filter_map(Value::as_str);
    notes.filter(|note| note.contains("archive") || note.contains("backup")).collect()
}

/// Returns the body of a response.
fn http(address: &str, request: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("the port is open");
    let length = body.len();
    write!(stream, "{request} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {length}\r\n\r\n{body}")
        .expect("the request is sent");
    let response = std::io::read_to_string(stream).expect("the response is text");
    response.split_once("\r\n\r\n").expect("it has a body").1.to_owned()
}

/// Returns the samples of the metrics that begin with this name.
fn metrics(address: &str, name: &str) -> Vec<String> {
    let page = http(address, "GET /metrics", "");
    assert!(page.contains("quorate_uptime_seconds"), "{page}");
    page.lines().filter(|line| line.starts_with(name)).map(str::to_owned).collect()
}

/// A running follower. Dropping it kills the process.
struct Follower(Child);

impl Follower {
    fn start(cluster: &Cluster, dir: &Path) -> Follower {
        let mut command = command(cluster, &["backup", "--follow"]);
        Follower(command.arg(dir).stdout(Stdio::null()).spawn().expect("it starts"))
    }

    fn stop(mut self) {
        assert!(signal(self.0.id(), libc::SIGTERM));
        assert_eq!(self.0.wait().expect("it ends").code(), Some(0));
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn an_idle_archive_is_up_to_date_but_one_without_a_follower_warns_until_it_is_retired() {
    let reserved = Reserved::addresses(1);
    let web = &reserved.addresses[0];
    let cluster = Cluster::start_sharded(4, &[1], &format!("[http]\naddress = \"{web}\"\n")).await;
    let dir = tempfile::tempdir().expect("a directory");
    succeed(&cluster, &["put", "a", "1"]);
    assert_eq!(status(&cluster)["archives"], json!([]));
    assert_eq!(metrics(web, "quorate_archive_"), [""; 0]);

    let follower = Follower::start(&cluster, dir.path());
    let first_ms = saved_ms(&reaches(&cluster, "up_to_date").await);
    let advanced = async || Some(status(&cluster)).filter(|status| saved_ms(status) > first_ms + 3000);
    wait_for("the time to advance without a change", advanced).await;
    wait_until("the base to count as a backup", async || notes(&status(&cluster)).is_empty()).await;
    let line = format!("\narchive {}", dir.path().display());
    let text = succeed(&cluster, &["status"]);
    assert!(text.contains(&line) && text.contains(": all changes saved until "), "{text}");

    follower.stop();
    let stopped = reaches(&cluster, "stopped").await;
    assert!(matches!(notes(&stopped)[..], [note] if note.contains("has no follower")), "{stopped}");
    let id = stopped["archives"][0]["id"].as_str().expect("it is a text");
    let seconds = saved_ms(&stopped) as f64 / 1000.0;
    let expected = [
        format!("quorate_archive_interval_seconds{{archive=\"{id}\"}} 1"),
        format!("quorate_archive_saved_timestamp_seconds{{archive=\"{id}\"}} {seconds}"),
    ];
    assert_eq!(metrics(web, "quorate_archive_"), expected);
    let [clock] = &metrics(web, "quorate_clock_timestamp_seconds")[..] else { panic!("it leads shard 1") };
    assert!(clock.split(' ').nth(1).and_then(|now| now.parse().ok()) >= Some(seconds), "{clock}");
    let over_http: Value = serde_json::from_str(&http(web, "GET /status", "")).expect("it is JSON");
    assert_eq!((saved_ms(&over_http), notes(&over_http)), (saved_ms(&stopped), notes(&stopped)));

    let follower = Follower::start(&cluster, dir.path());
    reaches(&cluster, "up_to_date").await;
    drop(follower);
    let behind = reaches(&cluster, "behind").await;
    assert_eq!(behind["missing"], json!([]), "the cluster itself has no problem");
    let remedy = notes(&behind)[0].rsplit('`').nth(1).expect("it names a command");
    let script = remedy.replacen("quorate", "\"$0\"", 1) + " \"$@\"";
    let endpoints = ["--endpoints", &cluster.addresses[0]];
    output(
        Command::new("sh").args(["-c", &script]).arg(command(&cluster, &[]).get_program()).args(endpoints),
    );
    let retired = status(&cluster);
    assert_eq!((&retired["archives"], notes(&retired)), (&json!([]), vec![]));
    assert_eq!(metrics(web, "quorate_archive_"), [""; 0]);
}

#[tokio::test]
async fn an_archive_whose_store_fails_falls_behind_although_its_follower_runs() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let dir = tempfile::tempdir().expect("a directory");
    let (place, away) = (dir.path().join("backups"), dir.path().join("away"));
    let mut follower = Follower::start(&cluster, &place);
    reaches(&cluster, "up_to_date").await;
    std::fs::rename(&place, &away).expect("it is moved");
    std::fs::write(&place, "").expect("a file takes its place");
    succeed(&cluster, &["put", "a", "1"]);
    reaches(&cluster, "behind").await;
    assert!(follower.0.try_wait().expect("it is known").is_none());
    std::fs::remove_file(&place).and_then(|()| std::fs::rename(&away, &place)).expect("it is moved back");
    reaches(&cluster, "up_to_date").await;
}

#[tokio::test]
async fn any_user_sees_the_archives_as_text_also_without_a_leader() {
    let mut cluster = Cluster::start_without_launcher(3, "").await;
    let record = json!({"place": format!("\x1b[2J\n{}", "x".repeat(5000)), "follower": "f"}).to_string();
    succeed(&cluster, &["put", &format!("{KEYS}a1"), &record]);
    succeed(&cluster, &["put", &format!("{KEYS}'; no follower has written this"), "{}"]);
    let add = |args: &[&str]| {
        let added: Value = serde_json::from_str(&succeed(&cluster, args)).expect("it is JSON");
        added["token"].as_str().expect("it is a text").to_owned()
    };
    let token = add(&["user", "add", "viewer", "--json"]);
    add(&["user", "add", "root", "--admin", "--json"]);
    succeed(&cluster, &["user", "logins", "on"]);
    let addresses = cluster.addresses.clone();
    let as_viewer = |args: &[&str]| run(quorate(&addresses[..1], args).env("QUORATE_TOKEN", &token));
    for action in ["get", "del"] {
        let (code, _, stderr) = as_viewer(&[action, &format!("{KEYS}a1"), "--timeout", "60s"]);
        assert!(code == Some(1) && stderr.contains("may not"), "{stderr}");
    }
    let shows =
        |text: &str| text.contains("\narchive \\x1b[2J\\nxxx") && text.contains("has no complete base");
    wait_until("all replicas to have the record", async || {
        let status: Value = serde_json::from_str(&as_viewer(&["status", "--json"]).1).expect("it is JSON");
        (0..3).all(|node| status["nodes"][node]["status"]["shards"].to_string().contains("\"a1\""))
    })
    .await;
    cluster.kill_node(NodeId(2));
    cluster.kill_node(NodeId(3));
    let leaderless = async || Some(as_viewer(&["status"]).1).filter(|text| text.contains("has no leader"));
    let text = wait_for("the loss of the leader", leaderless).await;
    assert!(shows(&text) && !text.contains("no follower has written"), "{text}");
    assert!(!text.contains('\x1b') && !text.contains(&"x".repeat(300)), "{text}");
}

#[tokio::test]
async fn the_record_is_no_key_of_a_user_and_does_not_use_a_restored_cluster() {
    let reserved = Reserved::addresses(1);
    let etcd = &reserved.addresses[0];
    let cluster = Cluster::start_without_launcher(1, &format!("[etcd]\naddress = \"{etcd}\"\n")).await;
    let dir = tempfile::tempdir().expect("a directory");
    let (client, key) = (cluster.client().await, format!("{KEYS}a1"));
    succeed(&cluster, &["put", "a", "1"]);
    let listings = || {
        let commands: [&[&str]; 7] = [
            &["range"],
            &["range", "--prefix", "_"],
            &["range", "--count"],
            &["range", "--atomic", "--json"],
            &["ls"],
            &["du"],
            &["history", "--prefix", "", "--json"],
        ];
        let all = http(etcd, "POST /v3/kv/range", r#"{"key": "AA==", "range_end": "AA=="}"#);
        assert!(all.contains("\"YQ==\""), "{all}");
        (commands.map(|args| succeed(&cluster, args)), all)
    };
    let before = listings();
    let revision = client.get("a").await.expect("it is read").expect("it exists").modified;
    succeed(&cluster, &["put", &key, "{}"]);
    assert_eq!(listings(), before);
    let encoded = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, &key);
    let request = json!({"key": encoded}).to_string();
    assert!(!http(etcd, "POST /v3/kv/range", &request).contains("kvs"));
    for method in ["put", "deleterange"] {
        let response = http(etcd, &format!("POST /v3/kv/{method}"), &request);
        assert!(response.contains("reserved for the cluster"), "{method}: {response}");
    }
    succeed(&cluster, &["del", "--prefix", "_"]);
    assert_eq!(status(&cluster)["archives"][0]["id"], "a1");
    succeed(&cluster, &["put", "z", "2"]);
    let from = format!("1:{revision}");
    let watched = succeed(&cluster, &["watch", "--prefix", "", "--from", &from, "--count", "1", "--json"]);
    assert!(watched.contains("\"z\"") && !watched.contains("archive"), "{watched}");

    let file = dir.path().join("one.backup");
    output(command(&cluster, &["backup"]).arg(&file));
    let copy = Cluster::start(1, "[restore]\nstart_closed = true\n");
    // The follower waits for the restore, and does not block it.
    let follower = Follower::start(&copy, &dir.path().join("of-copy"));
    output(command(&copy, &["restore"]).arg(&file));
    assert!(status(&copy)["archives"].as_array().expect("a list").iter().all(|it| it["id"] != "a1"));
    let has_followed = async || status(&copy)["archives"].to_string().contains("up_to_date");
    wait_until("the archive of the copy", has_followed).await;
    follower.stop();
    let client = copy.client().await;
    let is_unused = async || {
        use quorate::internal::logic::kv::op::{Op, OpResult};
        let reply = client.read(Op::LoadStatus).await.expect("it is read");
        matches!(reply.result, OpResult::LoadStatus(status) if status.unused)
    };
    assert!(is_unused().await);
    succeed(&copy, &["put", "b", "2"]);
    assert!(!is_unused().await);
}

#[tokio::test]
async fn a_follower_begins_in_a_store_that_is_full_and_read_only() {
    let cluster = Cluster::start_without_launcher(1, "[limits]\nmax_store_bytes = \"1MiB\"\n").await;
    let dir = tempfile::tempdir().expect("a directory");
    let client = cluster.client().await;
    let mut keys = (0..).map(|number| format!("k{number}"));
    for bytes in [50_000, 1000, 1] {
        while client.put(keys.next().expect("they do not end"), vec![0; bytes]).await.is_ok() {}
    }
    let (code, _, stderr) = run(&mut command(&cluster, &["put", "one-more-key", "1", "--timeout", "60s"]));
    assert!(code == Some(1) && stderr.contains("max_store_bytes"), "{stderr}");
    succeed(&cluster, &["read-only", "on"]);
    let follower = Follower::start(&cluster, dir.path());
    let id = reaches(&cluster, "up_to_date").await["archives"][0]["id"].clone();
    follower.stop();
    succeed(&cluster, &["del", &format!("{KEYS}{}", id.as_str().expect("it is a text"))]);
    assert_eq!(status(&cluster)["archives"], json!([]));
}

/// Returns the process ID of the last follower that the launcher has started.
fn follower_pid(cluster: &Cluster) -> Option<u32> {
    cluster.log().rsplit_once("the follower started (process ")?.1.split_once(')')?.0.parse().ok()
}

/// Kills the follower of `up`, writes a key just before Ctrl-C, and finds that key in the archive.
async fn check_up(certificates: Option<common::Certificates>) {
    let dir = tempfile::tempdir().expect("a directory");
    let config = certificates.as_ref().map(common::Certificates::config).unwrap_or_default();
    let mut cluster = Cluster::start_with(1, &config, |up| {
        up.args(["--keep-for", "7d", "--archive"]).arg(dir.path()).env("QUORATE_TOKEN", "of-another-cluster");
    });
    cluster.certificates = certificates;
    reaches(&cluster, "up_to_date").await;
    let admin: Value =
        serde_json::from_str(&succeed(&cluster, &["user", "add", "root", "--admin", "--json"]))
            .expect("it is JSON");
    let token = admin["token"].as_str().expect("it is a text");
    succeed(&cluster, &["user", "logins", "on"]);
    let first = follower_pid(&cluster).expect("it has started");
    assert!(signal(first, libc::SIGKILL));
    cluster.wait_for_log("following: continuing").await;
    assert_ne!(follower_pid(&cluster), Some(first));
    output(command(&cluster, &["put", "last", "word"]).env("QUORATE_TOKEN", token));
    assert_eq!(cluster.interrupt(), Some(0), "{}", cluster.log());

    let new = Cluster::start_without_launcher(1, "").await;
    output(command(&new, &["restore", "--latest"]).arg(dir.path()).env("QUORATE_TOKEN", token));
    assert_eq!(output(command(&new, &["get", "last"]).env("QUORATE_TOKEN", token)).trim(), "word");
}

#[tokio::test]
async fn up_restarts_its_follower_with_logins_on_and_stops_it_before_the_nodes() {
    check_up(None).await;
}

#[tokio::test]
async fn the_follower_of_up_has_the_certificates_of_the_nodes() {
    check_up(Some(common::Certificates::create())).await;
}

#[tokio::test]
async fn the_three_lines_of_the_readme_read_the_archive() {
    let readme = std::fs::read_to_string(common::project_file("README.md")).expect("it is there");
    let dir = tempfile::tempdir().expect("a directory");
    let place = format!("{}/", dir.path().display());
    let lines = readme.lines().filter(|line| line.contains(" backups/")).map(|line| {
        let words = line.split_whitespace().skip(1).take_while(|word| *word != "#");
        Vec::from_iter(words.map(|word| if word == "backups/" { &place } else { word }))
    });
    let [up, history, get] = &Vec::from_iter(lines)[..] else { panic!("the README has three such lines") };
    assert_eq!(up[0], "up");
    let cluster = Cluster::start_with(1, "", |command| {
        command.args(&up[1..]);
    });
    reaches(&cluster, "up_to_date").await;
    succeed(&cluster, &["put", "color", "red"]);
    let reads = async |value| run(&mut command(&cluster, get)).1.trim() == value;
    wait_until("the first value to be old enough", async || reads("red").await).await;
    succeed(&cluster, &["put", "color", "blue"]);
    wait_until("the second value to be old enough", async || reads("blue").await).await;
    let changes = succeed(&cluster, history);
    assert!(changes.contains("\"red\"") && changes.contains("\"blue\""), "{changes}");
}

#[test]
fn up_does_not_run_without_the_archive_that_it_was_given() {
    let reserved = Reserved::addresses(1);
    let dir = tempfile::tempdir().expect("a directory");
    let (id, address) = (common::cluster_id(), &reserved.addresses[0]);
    let config = format!("[cluster]\nid = \"{id}\"\n[[cluster.nodes]]\nid = 1\naddress = \"{address}\"\n");
    std::fs::write(dir.path().join("one.toml"), config).expect("it is written");
    let args = ["up", "--config", "one.toml", "--data", "data", "--archive", "one.toml"];
    let (code, _, stderr) = run(quorate(&reserved.addresses, &args).current_dir(dir.path()));
    assert!(code == Some(2) && stderr.contains("correct --archive"), "{stderr}");
}
