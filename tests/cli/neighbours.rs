//! The commands and log lines that name a client or a key, and the memory of a node whose data changes.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek, Write};
use std::os::fd::FromRawFd;
use std::ptr::null_mut;

use common::wait::block_until;
use common::{Cluster, quorate, run};
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};

/// Runs a command line with a token and an input.
fn execute(cluster: &Cluster, token: &str, line: &str, input: &str) -> (Option<i32>, String, String) {
    let mut file = tempfile::tempfile().expect("a temporary file");
    file.write_all(input.as_bytes()).and_then(|()| file.rewind()).expect("it is writable");
    let mut command = quorate(&cluster.addresses, &["--timeout", "60s"]);
    run(command.args(line.split(' ')).env("QUORATE_TOKEN", token).stdin(file))
}

#[track_caller]
fn output(cluster: &Cluster, token: &str, line: &str) -> String {
    let (code, stdout, stderr) = execute(cluster, token, line, "");
    assert_eq!(code, Some(0), "{line}: {stdout}{stderr}");
    stdout
}

#[track_caller]
fn json(cluster: &Cluster, token: &str, line: &str) -> Value {
    serde_json::from_str(&output(cluster, token, &format!("{line} --json"))).expect("JSON")
}

/// Runs a command line that prompts on a terminal, and types `answer`. Returns the exit code and the terminal's output.
fn answering(cluster: &Cluster, line: &str, answer: &str) -> (Option<i32>, String) {
    answering_with(cluster, line, answer, None)
}

/// Like [`answering`], with standard error in a `log` if there is one.
fn answering_with(cluster: &Cluster, line: &str, answer: &str, log: Option<File>) -> (Option<i32>, String) {
    let mut descriptors = [0; 2];
    let [keyboard, terminal] = &mut descriptors;
    // SAFETY: the pointers are valid or null, and nothing else owns the new descriptors.
    let [mut keyboard, mut terminal] = unsafe {
        assert_eq!(libc::openpty(keyboard, terminal, null_mut(), null_mut(), null_mut()), 0);
        descriptors.map(|descriptor| File::from_raw_fd(descriptor))
    };
    writeln!(keyboard, "{answer}").expect("the terminal is open");
    let copy = || terminal.try_clone().expect("a second descriptor");
    let mut command = quorate(&cluster.addresses, &["--timeout", "60s"]);
    let stderr = log.unwrap_or_else(copy);
    let output = command.args(line.split(' ')).env("TERM", "dumb").stdin(copy()).stderr(stderr).output();
    // Child processes of other tests may have inherited the terminal, so end-of-file may never come.
    writeln!(terminal, "\nFINISHED").expect("the terminal is open");
    let lines = BufReader::new(keyboard).lines().map(|line| line.expect("the terminal is open"));
    let shown = Vec::from_iter(lines.take_while(|line| line != "FINISHED")).join("\n");
    (output.expect("it starts").status.code(), shown)
}

fn put_all(cluster: &Cluster, records: impl Iterator<Item = (String, String)>) {
    let lines: String =
        records.map(|(key, value)| format!("{}\n", json!({"key": key, "value": value}))).collect();
    let (code, _, stderr) = execute(cluster, "", "batch --no-atomic", &lines);
    assert_eq!(code, Some(0), "{stderr}");
}

/// Enables authentication, and returns the tokens of an administrator and of `bob`, who may write `bob/`.
fn add_users(cluster: &Cluster) -> [String; 2] {
    let tokens = ["user add root --admin", "user add bob --write bob/"].map(|line| output(cluster, "", line));
    output(cluster, "", "user logins on");
    tokens.map(|token| token.trim().to_owned())
}

#[test]
fn du_adds_up_the_folders_of_all_shards() {
    let cluster = Cluster::launch(4, &[1], "", |_| {});
    let small = (0..20_000).map(|number| (format!("app/cache/{number:05}"), "v".to_owned()));
    let large =
        [("app/logs/today", 900_000), ("top", 5)].map(|(key, bytes)| (key.to_owned(), "v".repeat(bytes)));
    put_all(&cluster, small.chain(large));
    let sizes = json(&cluster, "", "du");
    let folders = json!([
        {"folder": "app/", "keys": 20_001, "bytes": 3_780_142},
        {"folder": "app/cache/", "keys": 20_000, "bytes": 2_880_000},
        {"folder": "app/logs/", "keys": 1, "bytes": 900_142},
    ]);
    assert_eq!(sizes["folders"], folders);
    assert_eq!(sizes["others"], json!({"keys": 1, "bytes": 136}));
    assert_eq!(sizes["largest_keys"][0], json!({"key": "app/logs/today", "bytes": 900_142}));
    let text = output(&cluster, "", "du --prefix app/ --depth 1 --limit 1");
    let names = Vec::from_iter(text.lines().filter_map(|line| line.split(' ').next_back()));
    assert_eq!(
        names,
        ["FOLDER", "(total)", "app/cache/", "(others)", "", "KEYS", "app/logs/today"],
        "{text}"
    );
    assert_eq!([&sizes["omitted_folders"], &json(&cluster, "", "du --limit 1")["omitted_folders"]], [0, 2]);
    assert!(execute(&cluster, "", "du --limit 1", "").2.contains("not shown: 2 smaller folders"));
    assert_eq!(execute(&cluster, "", "du", "").2, "");
}

#[test]
fn du_names_the_space_that_no_key_explains() {
    let cluster = Cluster::start(1, "");
    // The store keeps the earlier cluster maps, each with all users.
    let rights = String::from_iter((0..10).map(|number| format!(" --read {number:0>1000}")));
    for number in 0..5 {
        output(&cluster, "", &format!("user add u{number}{rights}"));
    }
    let sizes = json(&cluster, "", "du");
    assert!(sizes["total"]["bytes"] == 0 && sizes["store_bytes"].as_u64() > Some(100_000), "{sizes}");
    assert!(execute(&cluster, "", "du", "").2.contains("not counted: "));
    assert_eq!(json(&cluster, "", "du app/")["store_bytes"], Value::Null);
}

#[tokio::test]
async fn no_command_reports_the_shards_that_answer_as_all() {
    let mut cluster = Cluster::start_sharded(2, &[1, 2], "").await;
    for shard in 1..=2 {
        output(&cluster, "", &format!("lease grant 1h --id {shard}:7000"));
    }
    cluster.kill_node(NodeId(2));
    let lines = [
        "du",
        "ls",
        "range --count",
        "lease list",
        "lease list --owner 127.0.0.1",
        "lease revoke --owner 127.0.0.1",
        "lease show 4000000000001b58",
        "actor list",
        "machine list",
    ];
    std::thread::scope(|scope| {
        for line in lines {
            let mut command = quorate(&cluster.addresses[..1], &["--timeout", "1s"]);
            scope.spawn(move || {
                let (code, stdout, stderr) = run(command.args(line.split(' ')));
                assert_eq!((code, &*stdout), (Some(3), ""), "{line}: {stderr}");
            });
        }
    });
    assert!(output(&cluster, "", "lease list --shard 1").contains("1:7000"));
    let (_, stdout, stderr) = execute(&cluster, "", "top --json", "");
    assert!(
        stdout.contains("\"node\":2") && stderr.contains("the clients of n2 are missing"),
        "{stdout}{stderr}"
    );
}

#[tokio::test]
async fn leases_without_a_known_client_make_the_list_of_an_owner_incomplete() {
    let (source, cluster) = (Cluster::start(1, ""), Cluster::start(1, ""));
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("all.backup");
    output(&source, "", "lease grant 1h");
    // A backup does not record the clients of its leases.
    output(&source, "", &format!("backup {}", file.display()));
    output(&cluster, "", &format!("restore {}", file.display()));
    for verb in ["list", "revoke"] {
        let line = format!("lease {verb} --owner 127.0.0.1");
        let (code, _, stderr) = execute(&cluster, "", &line, "");
        assert!(code == Some(6) && stderr.contains("leaves out 1 lease without a known client"), "{stderr}");
        let (code, stdout, _) = execute(&cluster, "", &format!("{line} --json"), "");
        assert!(code == Some(6) && stdout.contains(r#""leases_without_client":1"#), "{stdout}");
    }
}

#[test]
fn revoking_the_leases_of_a_host_shows_them_and_asks_on_a_terminal() {
    let cluster = Cluster::start(1, "");
    let lease = output(&cluster, "", "lease grant 1h");
    for key in ["a", "b", "c"] {
        output(&cluster, "", &format!("put workers/{key} v --lease {}", lease.trim()));
    }
    let count = || json(&cluster, "", "lease list")["leases"].as_array().expect("a list").len();
    let line = "lease revoke --owner 127.0.0.1";
    let plan = output(&cluster, "", &format!("{line} --dry-run"));
    assert!(plan.ends_with("workers/a workers/b ...\nwould revoke 1 lease\n"), "{plan}");
    assert_eq!(json(&cluster, "", &format!("{line} --dry-run"))["leases"][0]["lease"], lease.trim());
    assert_eq!(execute(&cluster, "", &format!("lease revoke {} --dry-run", lease.trim()), "").0, Some(2));
    let (code, shown) = answering(&cluster, line, "");
    assert!(code == Some(1) && shown.contains("workers/a") && shown.contains("Revoke 1 lease"), "{shown}");
    let (code, shown) = answering_with(&cluster, line, "n", Some(tempfile::tempfile().expect("a file")));
    assert!(code == Some(1) && shown.contains("about to revoke 1 lease"), "{code:?} {shown}");
    assert_eq!(count(), 1);
    assert_eq!((answering(&cluster, line, "y").0, count()), (Some(0), 0));
    output(&cluster, "", "lease grant 1h");
    assert_eq!((answering(&cluster, &format!("{line} --yes"), "n").0, count()), (Some(0), 0));
}

#[test]
fn lease_commands_take_the_ids_that_etcdctl_prints() {
    let cluster = Cluster::launch(4, &[1], "", |_| {});
    let fails = |line: &str, expected: i32, text: &str| {
        let (code, _, stderr) = execute(&cluster, "", line, "");
        assert!(code == Some(expected) && stderr.contains(text), "{line}: {code:?} {stderr}");
    };
    output(&cluster, "", "lease grant 1h --id 3:7000");
    for id in ["4000000000001b58", "4611686018427394904"] {
        assert_eq!(json(&cluster, "", &format!("lease show {id}"))["lease"], "3:7000");
    }
    assert_eq!(output(&cluster, "", "lease renew 4000000000001b58"), "3:7000\n");
    fails("lease show 7000", 2, "is not a lease ID");
    fails("lease show 0000000000000001", 1, "expired or never existed");
    fails("lease grant 1h --id 4000000000001b58", 2, "--shard");
    assert_eq!(output(&cluster, "", "lease grant 1h --id 4000000000001b58 --shard 2"), "2:7000\n");
    fails("lease revoke 4000000000001b58", 2, "2:7000 or 3:7000");
    output(&cluster, "", "lease revoke 4000000000001b58 --shard 2");
    output(&cluster, "", "lease revoke 4000000000001b58");
    assert_eq!(json(&cluster, "", "lease list")["leases"], json!([]));
}

#[test]
fn status_names_the_holder_of_leaked_leases_and_one_command_ends_them() {
    let cluster = Cluster::start(1, "[limits]\nmax_leases = 20\n");
    let [root, bob] = add_users(&cluster);
    output(&cluster, &root, "lease grant 1h");
    let mut granted = 0;
    while execute(&cluster, &bob, "lease grant 1h", "").0 == Some(0) {
        granted += 1;
    }
    let advice = "`quorate lease list --owner bob`";
    block_until("status names the user", || output(&cluster, &root, "status").contains(advice));
    block_until("the log names the user", || cluster.log().contains(advice));
    let of_limited_user = output(&cluster, &bob, "status");
    assert!(of_limited_user.contains("leases and sessions") && !of_limited_user.contains(advice));
    let top = json(&cluster, &root, "top");
    let of_bob = top["clients"].as_array().expect("a list").iter().find(|client| client["user"] == "bob");
    assert_eq!(
        of_bob.map(|client| (&client["host"], &client["leases"])),
        Some((&json!("127.0.0.1"), &json!(granted)))
    );
    assert!(output(&cluster, &root, "top --once").contains("bob"));
    let (code, stdout, stderr) = execute(&cluster, &bob, "top", "");
    assert!(code != Some(0) && stdout.is_empty() && stderr.contains("may not administer"), "{stderr}");

    let (_, _, stderr) = execute(&cluster, &root, "user remove bob", "");
    assert!(stderr.contains(&format!("has left {granted} leases")), "{stderr}");
    assert_eq!(output(&cluster, &root, "lease list --owner bob").matches("bob@127.0.0.1").count(), granted);
    assert_eq!(output(&cluster, &root, "lease revoke --owner bob"), format!("revoked {granted} leases\n"));
    assert_eq!(json(&cluster, &root, "lease list")["leases"].as_array().map(Vec::len), Some(1));
    block_until("the warning ends", || !output(&cluster, &root, "status").contains(advice));
}

#[test]
fn the_log_names_user_and_key_but_no_value_or_secret() {
    let cluster = Cluster::start(1, "[requests]\nslow_ms = 60000\nlarge_bytes = 1000\n");
    let [root, bob] = add_users(&cluster);
    let value = "classified".repeat(200);
    output(&cluster, &bob, &format!("put bob/large {value}"));
    output(&cluster, &bob, "put bob/small classified");
    assert_ne!(execute(&cluster, &bob, "put ann/key classified", "").0, Some(0));
    output(&cluster, &bob, "del --prefix bob/");
    let ann = output(&cluster, &root, "user add ann");
    for parts in [
        &["large request", "user=bob", "address=127.0.0.1", "key=\"bob/large\"", "bytes=2", "duration_ms="][..],
        &["rejected request", "user=bob", "key=\"ann/key\""],
        &["deleted a range", "user=bob", "key=\"bob/\"", "keys=2"],
        &["change by an administrator", "user=root", "ann"],
    ] {
        let has_line = || cluster.log().lines().any(|line| parts.iter().all(|part| line.contains(part)));
        block_until(common::wait::with_details(parts[0], || cluster.log()), has_line);
    }
    let log = cluster.log();
    for hidden in ["classified", "bob/small", &root, &bob, ann.trim()] {
        assert!(!log.contains(hidden), "{hidden}: {log}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn the_memory_of_deleted_values_is_returned() {
    let cluster = Cluster::start(1, "[history]\nmax_bytes = 1048576\n");
    let pid = cluster.pid(NodeId(1)).expect("it runs");
    let memory_mib = || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("Linux reports it");
        line.trim_end_matches("kB").trim().parse::<u64>().expect("a number") >> 10
    };
    let empty = memory_mib();
    put_all(&cluster, (0..25_000).map(|number| (format!("small/{number}"), "v".repeat(4000))));
    assert!(memory_mib() > empty + 90);
    output(&cluster, "", "del --prefix small/");
    output(&cluster, "", "put key value");
    output(&cluster, "", &format!("compact {}", json(&cluster, "", "get key")["modified"]));
    let details = || format!("{} MiB, and {empty} MiB at the start", memory_mib());
    block_until(common::wait::with_details("the memory is returned", details), || memory_mib() < empty + 45);
}
