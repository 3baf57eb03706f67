//! Runs the commands against a live cluster, and checks their exact output and exit codes.
//!
//! The checks of a sharded cluster share it, so each uses its own keys.

use std::process::{Command, Output, Stdio};
use std::time::Duration;

use common::wait::block_until;
use common::{Cluster, Reserved, cluster_id, feed_raw, quorate};

use quorate::logic::ids::NodeId;
use quorate::{Client, ClientOptions};
use serde_json::{Value, json};

/// The exit code and output of a command.
#[derive(Debug, PartialEq)]
struct Run {
    code: Option<i32>,
    stdout: Vec<u8>,
    stderr: String,
}

/// Runs commands with exact arguments, and keeps their standard output as bytes.
struct RawShell<'a> {
    cluster: &'a Cluster,
}

impl RawShell<'_> {
    fn with_input(&self, args: &[&str], input: &[u8]) -> Run {
        let Output { status, stdout, stderr } = feed_raw(&mut quorate(&self.cluster.addresses, args), input);
        let stderr = String::from_utf8(stderr).expect("messages are UTF-8");
        Run { code: status.code(), stdout, stderr }
    }

    fn run(&self, args: &[&str]) -> Run {
        self.with_input(args, b"")
    }

    /// Checks that a command succeeds with exactly this output, and prints no errors.
    fn prints(&self, args: &[&str], stdout: &str) {
        let run = self.run(args);
        let found = String::from_utf8_lossy(&run.stdout);
        assert_eq!((run.code, &*found, &*run.stderr), (Some(0), stdout, ""), "{args:?}");
    }

    /// Checks that a command fails with this exit code and error message, and prints nothing to standard output.
    fn fails(&self, args: &[&str], code: i32, stderr: &str) {
        let run = self.run(args);
        assert_eq!((run.code, &*run.stderr, &*run.stdout), (Some(code), stderr, &b""[..]), "{args:?}");
    }

    /// Runs a command with `--json`, and returns the values that it prints.
    fn json(&self, args: &[&str], code: i32) -> Vec<Value> {
        let run = self.run(&[args, &["--json"]].concat());
        assert_eq!((run.code, &*run.stderr), (Some(code), ""), "{args:?}");
        let text = String::from_utf8(run.stdout).expect("JSON is UTF-8");
        assert!(text.is_empty() || text.ends_with('\n'), "{args:?}: {text:?}");
        text.lines().map(|line| serde_json::from_str(line).expect("each line is JSON")).collect()
    }

    /// Like [`json`](Self::json) for records, whose revisions are checked and removed.
    fn records(&self, args: &[&str]) -> Vec<Value> {
        let mut records = self.json(args, 0);
        for record in records.iter_mut().map(|record| record.as_object_mut().expect("an object")) {
            let [created, modified] =
                ["created", "modified"].map(|name| record.remove(name).expect("it is there"));
            assert!(
                created.as_u64() > Some(0) && created.as_u64() <= modified.as_u64(),
                "{created}, {modified}"
            );
        }
        records
    }

    fn error(&self, args: &[&str], code: i32, kind: &str, message: &str) {
        let expected = json!({"error": {"kind": kind, "message": message, "code": code}});
        assert_eq!(self.json(args, code), [expected], "{args:?}");
    }
}

/// Makes a test of each of these functions, with a cluster of its own.
macro_rules! on_a_cluster {
    ($($check:ident),* $(,)?) => {
        mod the_commands_of_a_live_cluster {
            $(#[test]
            fn $check() {
                super::$check(&super::RawShell { cluster: &super::Cluster::start(3, "") });
            })*
        }
    };
}

on_a_cluster!(
    single_keys,
    conditions,
    bytes_of_any_kind,
    listings,
    batches,
    leases,
    limits,
    json_shapes,
    closed_and_full_outputs,
    consistency_levels,
    status,
    tree,
    chaos_is_refused,
    leadership_transfers,
    unreachable
);

/// The commands work as in a cluster with a single shard.
#[test]
fn the_commands_of_a_sharded_cluster() {
    let config = "[mapreduce]\nenabled = true\n";
    let cluster = Cluster::launch(4, &[1, 1, 1, 2, 2, 2], config, |_| {});
    let shell = RawShell { cluster: &cluster };
    conditions(&shell);
    bytes_of_any_kind(&shell);
    listings(&shell);
    json_shapes(&shell);
    across_shards(&shell);
    export_and_import(&shell);
    benchmark(&shell);
    job(&shell);
}

fn across_shards(shell: &RawShell<'_>) {
    let sharding = quorate::client::Sharding::new(4);
    let run = shell.with_input(&["batch"], b"put foo 70\nput bar 30\n");
    assert_ne!(sharding.shard_of(b"foo"), sharding.shard_of(b"bar"));
    assert_eq!((run.code, &*run.stdout), (Some(0), &b"version 1\nversion 1\n"[..]));
    let run = shell.with_input(&["batch"], b"put foo 60\ncas bar 2 40\n");
    assert_eq!(run.stderr, "quorate: \"bar\" has version 1, not 2; read the key and retry\n");
    shell.prints(&["get", "foo"], "70");
    let run = shell.with_input(&["batch"], b"put {t}ann 70\nput {t}bob 30\n");
    assert_eq!((run.code, &*run.stdout), (Some(0), &b"version 1\nversion 1\n"[..]));
    let put = |key| format!("quorate put {key} x --fence \"$QUORATE_FENCE\"");
    let binary = std::path::Path::new(env!("CARGO_BIN_EXE_quorate")).parent().expect("a directory");
    let path = format!("{}:{}", binary.display(), std::env::var("PATH").unwrap_or_default());
    let locked = |lock: &str, key| {
        let script = format!("PATH='{path}'; {}", put(key));
        shell.run(&["lock", lock, "--", "sh", "-c", &script])
    };
    assert_eq!(locked("foo", "bar").stdout, b"version 2\n");
    assert_eq!(locked("{t}lock", "{t}key").stdout, b"version 1\n");
    shell.prints(&["lock", "{t}lock", "--status"], "free\n");
}

/// Uses more keys than a transaction may have, in all shards.
fn export_and_import(shell: &RawShell<'_>) {
    let import = |input: &[u8]| shell.with_input(&["batch", "--no-atomic"], input);
    let lines = |line: fn(u32) -> String| (0..1500).map(line).collect::<String>().into_bytes();
    let list = || shell.records(&["range", "--prefix", "i/"]);
    let run = import(&lines(|n| format!("put i/{n} v{n} {}\n", if n % 2 == 0 { "--ttl 1h" } else { "" })));
    assert_eq!(run, Run { code: Some(0), stdout: b"version 1\n".repeat(1500), stderr: String::new() });
    let before = list();
    let exported = shell.run(&["range", "--prefix", "i/", "--json"]).stdout;
    assert_eq!(import(&lines(|n| format!("del i/{n}\n"))).stdout, b"deleted\n".repeat(1500));
    assert_eq!(import(&exported).code, Some(0));
    let after = list();
    assert_eq!((before.len(), after.len()), (1500, 1500));
    for (before, after) in before.iter().zip(&after) {
        assert_eq!((&before["key"], &before["value"]), (&after["key"], &after["value"]));
        let [old, new] = [before, after].map(|record| record["lifetime"]["ttl_ms"].as_u64());
        assert_eq!(old.is_some(), new.is_some(), "{before} {after}");
        assert!(new.is_none_or(|left| (3_000_000..=3_600_000).contains(&left)), "{after}");
    }
    assert_eq!(after.iter().filter(|record| record["lifetime"].is_object()).count(), 750);

    for (input, code, problem) in [
        ("cas i/1 9 x\n", 1, "\"i/1\" has version 1, not 9; read the key and retry"),
        ("check i/1 9\n", 2, "`check` needs an atomic batch; use --version"),
    ] {
        let run = import(format!("get i/1\n# a comment\n{input}del i/1\n").as_bytes());
        let stderr =
            format!("quorate: line 3: {problem}\nall earlier lines were applied, and no later one\n");
        assert_eq!(run, Run { code: Some(code), stdout: b"v1\n".to_vec(), stderr });
        shell.prints(&["get", "i/1"], "v1");
    }
}

fn benchmark(shell: &RawShell<'_>) {
    for args in [
        &["bench", "mixed"][..],
        &["bench", "put", "--direct"],
        &["bench", "txn", "--txn-shards", "2", "--txn-keys", "2", "--clients", "4"],
    ] {
        let found = shell.json(&[args, &["--seconds", "1", "--keys", "100"]].concat(), 0);
        assert!(found.iter().any(|line| line["errors"] == 0), "{found:?}");
    }
    for (prefix, more) in [("library/", &[][..]), ("direct/", &["--direct"])] {
        let args = ["bench", "get", "--seconds", "1", "--warmup", "0", "--keys", "20", "--clients", "2"];
        shell.json(&[&args[..], &["--shard", "2", "--key-prefix", prefix], more].concat(), 0);
        for (shard, count) in [("1", 0), ("2", 20)] {
            let found = shell.json(&["range", "--prefix", prefix, "--count", "--shard", shard], 0);
            assert_eq!(found[0]["count"], count, "{prefix} in shard {shard}");
        }
    }
}

fn job(shell: &RawShell<'_>) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
    std::fs::write(path("speech.txt"), "to be or not to be\n").expect("written");
    let args = ["mr", "run", "wc", "--input", &path("speech.txt"), "--output", &path("out")];
    let run = shell.run(&[&args[..], &["--cluster"]].concat());
    assert_eq!(run.code, Some(0), "{}", run.stderr);
    let parts = std::fs::read_dir(path("out")).expect("there is output");
    let text = parts.map(|part| std::fs::read_to_string(part.expect("readable").path()).expect("UTF-8"));
    assert_eq!(text.collect::<String>(), "be\t2\nnot\t1\nor\t1\nto\t2\n");
}

fn single_keys(shell: &RawShell<'_>) {
    shell.prints(&["put", "s/greeting", "hello"], "version 1\n");
    shell.prints(&["get", "s/greeting"], "hello");
    shell.prints(&["put", "s/greeting", "good day"], "version 2\n");
    shell.prints(&["append", "s/greeting", ", world"], "version 3\n");
    shell.prints(&["get", "s/greeting"], "good day, world");
    shell.prints(&["append", "s/new", "first"], "version 1\n");
    shell.prints(&["put", "s/dash", "-1"], "version 1\n");
    shell.prints(&["put", "s/empty", ""], "version 1\n");
    shell.prints(&["get", "s/empty"], "");
    shell.prints(&["del", "s/new"], "deleted\n");
    shell.prints(&["del", "s/new"], "not found\n");
    shell.fails(&["get", "s/new"], 1, "quorate: no such key: \"s/new\"\n");
    for flags in [&["--stateless"][..], &["--timeout", "20s"], &["--shard", "1"]] {
        shell.prints(&[&["put", "s/flags", "x"], flags].concat(), &version_after(shell, "s/flags"));
    }
    shell.prints(&["del", "s/flags", "--stateless"], "deleted\n");
    shell.fails(&["get", "s/flags", "--stateless"], 1, "quorate: no such key: \"s/flags\"\n");
    shell.prints(&["put", "s/ttl", "x", "--ttl", "1h"], "version 1\n");
    shell.fails(&["get", "k", "--shard", "7", "--timeout", "300ms"], 3, SHARD_7);
}

const SHARD_7: &str = "quorate: no reachable node hosts s7\n";

/// Returns the expected output of the next put of a key.
fn version_after(shell: &RawShell<'_>, key: &str) -> String {
    let run = shell.run(&["get", key, "--json"]);
    let found: Value = serde_json::from_slice(&run.stdout).expect("JSON");
    format!("version {}\n", found["version"].as_u64().unwrap_or(0) + 1)
}

fn conditions(shell: &RawShell<'_>) {
    shell.prints(&["cas", "c/key", "0", "one"], "version 1\n");
    shell.prints(&["cas", "c/key", "1", "two"], "version 2\n");
    let has = |actual, expected| {
        format!("quorate: \"c/key\" has version {actual}, not {expected}; read the key and retry\n")
    };
    let absent = "quorate: no such key: \"c/none\"\n";
    shell.fails(&["cas", "c/key", "1", "three"], 1, &has(2, 1));
    shell.fails(&["cas", "c/key", "0", "three"], 1, &has(2, 0));
    shell.fails(&["cas", "c/none", "5", "x"], 1, absent);
    shell.fails(&["append", "c/key", "x", "--version", "9"], 1, &has(2, 9));
    shell.prints(&["append", "c/key", "x", "--version", "2"], "version 3\n");
    shell.fails(&["del", "c/none", "--version", "3"], 1, absent);
    shell.fails(&["cas", "c/key", "2", "x", "--stateless"], 1, &has(3, 2));
    shell.prints(&["del", "c/key", "--version", "3"], "deleted\n");
}

fn bytes_of_any_kind(shell: &RawShell<'_>) {
    let all: Vec<u8> = (0..=255).collect();
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("value");
    std::fs::write(&path, &all).expect("written");
    let path = path.to_str().expect("UTF-8");
    shell.prints(&["put", "b/file", "--file", path], "version 1\n");
    assert_eq!(
        shell.run(&["get", "b/file"]),
        Run { code: Some(0), stdout: all.clone(), stderr: String::new() }
    );
    let run = shell.with_input(&["put", "b/stdin", "--stdin"], &all);
    assert_eq!(run, Run { code: Some(0), stdout: b"version 1\n".to_vec(), stderr: String::new() });
    assert_eq!(shell.run(&["get", "b/stdin"]).stdout, all);
    shell.prints(&["put", "00ff", "0a0d", "--hex"], "version 1\n");
    assert_eq!(shell.run(&["get", "00ff", "--hex"]).stdout, b"\n\r");
    let found = shell.records(&["get", "00FF", "--hex"]);
    assert_eq!(found, [json!({"key": {"hex": "00ff"}, "value": "\n\r", "version": 1})]);
    shell.prints(&["append", "00ff", "ff", "--hex"], "version 2\n");
    let found = shell.records(&["get", "00ff", "--hex"]);
    let (key, value) = (json!({"hex": "00ff"}), json!({"hex": "0a0dff"}));
    assert_eq!(found, [json!({"key": key, "value": value, "version": 2})]);
    shell.prints(&["range", "00", "01", "--hex"], "\\x00\\xff\t\\n\\r\\xff\n");
    shell.prints(&["del", "00ff", "--hex"], "deleted\n");
    shell.prints(&["put", "b/ümlaut", "é"], "version 1\n");
    shell.prints(&["get", "b/ümlaut"], "é");
    let missing = shell.run(&["put", "k", "--file", "/nowhere/value"]);
    assert_eq!(missing.code, Some(2));
    assert!(missing.stderr.starts_with("quorate: cannot read /nowhere/value: "), "{}", missing.stderr);
}

fn listings(shell: &RawShell<'_>) {
    for (key, value) in [("r/a", "1"), ("r/b", "two\tand\nmore"), ("r/c", ""), ("r/c/d", "4")] {
        shell.prints(&["put", key, value], "version 1\n");
    }
    shell.prints(&["range", "r/a", "r/c"], "r/a\t1\nr/b\ttwo\\tand\\nmore\n");
    shell.prints(&["range", "--prefix", "r/c"], "r/c\t\nr/c/d\t4\n");
    shell.prints(&["range", "--prefix", "r/", "--keys-only"], "r/a\nr/b\nr/c\nr/c/d\n");
    shell.prints(&["range", "--prefix", "r/", "--keys-only", "--limit", "2"], "r/a\nr/b\n");
    shell.prints(&["range", "r/z", "r/a"], "");
    shell.prints(&["range", "--prefix", "nothing/"], "");
    let found = shell.records(&["range", "--prefix", "r/c"]);
    assert_eq!(
        found,
        [
            json!({"key": "r/c", "value": "", "version": 1}),
            json!({"key": "r/c/d", "value": "4", "version": 1})
        ]
    );
    let found = shell.records(&["range", "r/a", "r/b", "--keys-only"]);
    assert_eq!(found, [json!({"key": "r/a", "version": 1})]);
    assert_eq!(shell.json(&["range", "--prefix", "nothing/"], 0), [] as [Value; 0]);
}

fn batches(shell: &RawShell<'_>) {
    let done = shell.with_input(
        &["batch"],
        b"put a/x 1\nappend a/x 2\n# a comment\ncheck a/none 0\nget a/x\ndel a/none\ndel a/x\n",
    );
    let expected = b"version 1\nversion 2\n12\nnot found\ndeleted\n".to_vec();
    assert_eq!(done, Run { code: Some(0), stdout: expected, stderr: String::new() });
    shell.fails(&["get", "a/x"], 1, "quorate: no such key: \"a/x\"\n");

    let run = shell.with_input(&["batch"], b"put a/y 1\ncheck a/y 7\n");
    let expected = "quorate: no such key: \"a/y\"\n";
    assert_eq!(run, Run { code: Some(1), stdout: vec![], stderr: expected.to_owned() });
    shell.fails(&["get", "a/y"], 1, "quorate: no such key: \"a/y\"\n");

    let run = shell.with_input(&["batch"], b"put a/y\nfly\n");
    assert_eq!(run.code, Some(2));
    assert_eq!(
        run.stderr,
        "quorate: line 1: the following required arguments were not provided: <VALUE|--stdin|--file <PATH>>\nline 2: unrecognized subcommand 'fly'\n"
    );
    let run = shell.with_input(&["batch", "--json"], b"put a/z 1\ndel a/z\n");
    let found: Value = serde_json::from_slice(&run.stdout).expect("JSON");
    assert_eq!(found, json!({"results": [{"version": 1}, {"deleted": true}]}));
    let run = shell.with_input(&["batch"], b"\n");
    assert_eq!(run.code, Some(2), "{}", run.stderr);
}

fn leases(shell: &RawShell<'_>) {
    let run = shell.run(&["lease", "grant", "1h"]);
    let text = String::from_utf8(run.stdout).expect("UTF-8");
    let lease = text.trim_end();
    shell.prints(&["put", "l/key", "x", "--lease", lease], "version 1\n");
    shell.prints(&["lease", "renew", lease], &text);
    let found = shell.json(&["lease", "renew", lease], 0);
    assert_eq!(found, [json!({"lease": lease, "ttl_ms": 3_600_000})]);
    shell.prints(&["lease", "revoke", lease], "revoked\n");
    shell.fails(&["get", "l/key"], 1, "quorate: no such key: \"l/key\"\n");
    let over = "the lease has expired or never existed; create a new one with `quorate lease grant`";
    shell.fails(&["lease", "renew", lease], 1, &format!("quorate: {over}\n"));
    shell.fails(&["lease", "revoke", lease], 1, &format!("quorate: {over}\n"));
    shell.fails(&["put", "l/key", "x", "--lease", lease], 1, &format!("quorate: {over}\n"));
    shell.error(&["lease", "renew", lease], 1, "refused", over);
    // A shorter time to live is raised to the minimum, which is printed.
    let found = shell.json(&["lease", "grant", "1ms"], 0);
    assert_eq!(found[0]["ttl_ms"], 500);
}

fn limits(shell: &RawShell<'_>) {
    let long = "k".repeat(5000);
    let expected = "key size 5000 exceeds the limit max_key_bytes = 4096; \
                    to change it, set limits.max_key_bytes in the nodes' configuration";
    shell.fails(&["put", &long, "x"], 1, &format!("quorate: {expected}\n"));
    shell.fails(&["get", &long], 1, &format!("quorate: {expected}\n"));
    shell.error(&["del", &long], 1, "refused", expected);
    let run = shell.with_input(&["put", "k", "--stdin"], &vec![0; (1 << 20) + 1]);
    let expected = "quorate: value size 1048577 exceeds the limit max_value_bytes = 1048576; \
                    use several keys, or raise limits.max_value_bytes in the nodes' configuration\n";
    assert_eq!(run, Run { code: Some(1), stdout: vec![], stderr: expected.to_owned() });
    shell.fails(&["lease", "grant", "2d"], 1, LEASE_LIMIT);
}

const LEASE_LIMIT: &str = "quorate: lease TTL 172800000 exceeds the limit max_lease_ttl_ms = \
                           86400000; to change it, set limits.max_lease_ttl_ms in the nodes' configuration\n";

fn json_shapes(shell: &RawShell<'_>) {
    assert_eq!(shell.json(&["put", "j/k", "v"], 0), [json!({"version": 1})]);
    assert_eq!(shell.json(&["append", "j/k", "w"], 0), [json!({"version": 2})]);
    assert_eq!(shell.json(&["cas", "j/k", "2", "x"], 0), [json!({"version": 3})]);
    assert_eq!(shell.records(&["get", "j/k"]), [json!({"key": "j/k", "value": "x", "version": 3})]);
    let mismatch = "\"j/k\" has version 3, not 2; read the key and retry";
    shell.error(&["cas", "j/k", "2", "y"], 1, "refused", mismatch);
    assert_eq!(shell.json(&["del", "j/k"], 0), [json!({"deleted": true})]);
    assert_eq!(shell.json(&["del", "j/k"], 0), [json!({"deleted": false})]);
    shell.error(&["get", "j/k"], 1, "refused", "no such key: \"j/k\"");
}

/// A closed pipe ends a command quietly, after it has taken effect. Any other failure to write is an error.
fn closed_and_full_outputs(shell: &RawShell<'_>) {
    let run = |args: &[&str], stdout: Stdio| {
        let (code, _, stderr) = common::run(quorate(&shell.cluster.addresses, args).stdout(stdout));
        (code, stderr)
    };
    for args in [
        &["put", "n/k", "v"][..],
        &["get", "n/k"],
        &["get", "n/k", "--json"],
        &["range", "n/"],
        &["status"],
        &["tree"],
        &["lock", "n", "--status"],
        &["lease", "grant", "1s"],
    ] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        assert_eq!(run(args, writer.into()), (Some(141), String::new()), "{args:?}");
        let full = std::fs::File::options().write(true).open("/dev/full").expect("it is there");
        let (code, text) = run(args, full.into());
        assert_eq!(code, Some(70), "{args:?}");
        assert!(text.starts_with("quorate: cannot write to standard output: "), "{args:?}: {text}");
    }
    shell.prints(&["put", "n/k", "w"], "version 3\n");
}

fn consistency_levels(shell: &RawShell<'_>) {
    shell.prints(&["put", "f/k", "v"], "version 1\n");
    for consistency in ["linearizable", "lease"] {
        shell.prints(&["get", "f/k", "--consistency", consistency], "v");
    }
    // The put was acknowledged by a majority, so one follower may apply it later.
    let stale = || {
        (1..=3).map(|node| shell.run(&["get", "f/k", "--consistency", "stale", "--node", &node.to_string()]))
    };
    block_until("all nodes to apply the put", || {
        stale().all(|run| run.code == Some(0) && run.stdout == b"v")
    });
    let run = shell.run(&["get", "f/k", "--consistency", "stale", "--node", "9", "--timeout", "1s"]);
    assert_eq!((run.code, &*run.stderr), (Some(1), "quorate: the cluster has no node n9\n"));
}

fn status(shell: &RawShell<'_>) {
    let run = shell.run(&["status"]);
    assert_eq!((run.code, &*run.stderr), (Some(0), ""));
    let text = String::from_utf8(run.stdout).expect("UTF-8");
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines.len(), 14, "{text}");
    assert!(lines[9].join(" ").starts_with("tolerated failures: 1; all nodes scrubbed: "), "{text}");
    assert_eq!(lines[10].join(" "), "history: has all changes so far");
    assert_eq!(lines[11].join(" "), "feature level: 14; the way back to 0.8.0 is closed");
    assert!(lines[13].join(" ").starts_with("the cluster has no verified backup yet; "), "{text}");
    assert_eq!(lines[0].join(" "), "NODE ADDRESS STATE UPTIME RESTARTS DISK MEMORY VERSION");
    assert_eq!(
        lines[5].join(" "),
        "SHARD NODE ROLE TERM LAST COMMIT APPLIED SNAPSHOT KEYS BYTES LIMIT STATE"
    );
    for (node, address) in shell.cluster.addresses.iter().enumerate() {
        let name = format!("n{}", node + 1);
        assert_eq!(lines[node + 1][..3], [&name, address, "up"], "{text}");
        assert_eq!(lines[node + 6][..2], ["s1", &name], "{text}");
    }
    let leaders = lines[6..9].iter().filter(|line| line[2] == "leader").count();
    assert_eq!(leaders, 1, "{text}");

    let found = &shell.json(&["status"], 0)[0];
    assert_eq!(found["shards_without_leader"], json!([]));
    assert_eq!(found["nodes"].as_array().map(Vec::len), Some(3));
    for (node, address) in shell.cluster.addresses.iter().enumerate() {
        let entry = &found["nodes"][node];
        assert_eq!(
            (&entry["node"], &entry["address"], &entry["up"]),
            (&json!(node + 1), &json!(address), &json!(true))
        );
        assert_eq!(entry["status"]["restarts"], 0);
        assert_eq!(entry["status"]["shards"][0]["shard"], 1);
    }
    // The client learns the addresses of the other nodes from a single one.
    let run = shell.run(&["status", "--endpoints", &shell.cluster.addresses[1]]);
    let text = String::from_utf8(run.stdout).expect("UTF-8");
    assert!(
        run.code == Some(0) && shell.cluster.addresses.iter().all(|address| text.contains(address)),
        "{text}"
    );
}

fn tree(shell: &RawShell<'_>) {
    let run = shell.run(&["tree", "2"]);
    let text = String::from_utf8(run.stdout).expect("UTF-8");
    assert_eq!((run.code, &*run.stderr), (Some(0), ""));
    assert!(text.starts_with("n2\nnode  running\n├─ "), "{text}");
    assert!(text.contains("raft  running\n") && !text.contains("restarted"), "{text}");
    let run = shell.run(&["tree"]);
    let text = String::from_utf8(run.stdout).expect("UTF-8");
    assert!(["n1\n", "n2\n", "n3\n"].iter().all(|name| text.contains(name)), "{text}");
    let found = shell.json(&["tree"], 0);
    assert_eq!(found.len(), 3);
    assert_eq!((&found[0]["node"], &found[0]["tree"]["name"]), (&json!(1), &json!("node")));
    shell.fails(&["tree", "9"], 2, "quorate: the cluster has no node n9; see `quorate status`\n");
}

fn chaos_is_refused(shell: &RawShell<'_>) {
    let off = "fault injection is off: set `[chaos] enabled = true` and restart";
    for fault in [&["panic", "*"][..], &["link-drop", "2", "100"], &["disk-fail"], &["disk-delay", "1s"]] {
        let args = [&["chaos"], fault, &["--node", "1"]].concat();
        shell.fails(&args, 1, &format!("quorate: {off}\n"));
        shell.error(&args, 1, "refused", off);
    }
}

fn leader(shell: &RawShell<'_>) -> Option<u64> {
    let found = &shell.json(&["status"], 0)[0];
    let nodes = found["nodes"].as_array().expect("nodes").clone();
    let leads = |node: &&Value| node["status"]["shards"][0]["role"] == "leader";
    nodes.iter().find(leads).and_then(|node| node["node"].as_u64())
}

fn leadership_transfers(shell: &RawShell<'_>) {
    let old = leader(shell).expect("there is a leader");
    let to = old % 3 + 1;
    shell.prints(
        &["leader", "transfer", "--to", &to.to_string()],
        &format!("n{to} is the leader of shard 1\n"),
    );
    let is_healthy = || shell.run(&["status", "--json"]).code == Some(0);
    block_until(format!("n{to} to lead"), || is_healthy() && leader(shell) == Some(to));
    shell.fails(&["leader", "transfer", "--to", "9"], 1, "quorate: node 9 is not another voter of shard 1\n");
    shell.error(&["leader", "transfer", "--to", "9"], 1, "refused", "node 9 is not another voter of shard 1");
    // The command can be repeated.
    assert_eq!(shell.run(&["leader", "transfer", "--to", &to.to_string()]).code, Some(0));
    assert_eq!(leader(shell), Some(to));
    shell.prints(&["leader", "transfer"], "started leadership transfer to the best other node\n");
    block_until(format!("n{to} to hand over"), || is_healthy() && leader(shell) != Some(to));
    let found = shell.json(&["leader", "transfer", "--to", &to.to_string()], 0);
    assert_eq!(found, [json!({"begun": true, "to": to})]);
    // The cluster keeps serving.
    shell.prints(&["put", "leader/k", "v"], "version 1\n");
}

fn unreachable(shell: &RawShell<'_>) {
    let reserved = Reserved::addresses(1);
    let closed = reserved.addresses[0].clone();
    for args in [&["get", "k"][..], &["put", "k", "v"], &["status"], &["tree"], &["lease", "grant", "5s"]] {
        let args = [args, &["--endpoints", &closed, "--timeout", "300ms"]].concat();
        let run = shell.run(&args);
        assert_eq!((run.code, &*run.stdout), (Some(3), &b""[..]), "{args:?}: {run:?}");
        assert!(run.stderr.starts_with("quorate: ") && run.stderr.ends_with('\n'), "{args:?}: {run:?}");
        let found = shell.json(&args, 3);
        assert_eq!(found[0]["error"]["kind"], "unavailable", "{args:?}");
    }
    let run = shell.run(&["status", "--endpoints", &closed]);
    assert!(run.stderr.contains(&format!("no node answers at {closed} (cannot connect: ")), "{run:?}");
    // One address of three is enough.
    let mixed = format!("{closed},{}", shell.cluster.addresses[0]);
    shell.prints(&["put", "u/k", "v", "--endpoints", &mixed], "version 1\n");
}

#[tokio::test]
async fn a_stopped_node_is_reported_without_waiting_for_it() {
    let mut cluster = Cluster::start_without_launcher(3, "").await;
    cluster.kill_node(NodeId(3));
    let shell = RawShell { cluster: &cluster };
    for command in ["status", "tree"] {
        let run = shell.run(&[command, "--timeout", "60s"]);
        let text = String::from_utf8_lossy(&run.stdout);
        assert_eq!(run.code, Some(1), "{run:?}");
        // After a timeout, the text would say so.
        assert!(text.contains("n3 does not answer: cannot connect"), "{text}");
    }
}

/// The configuration only names the first nodes. If a node trusted it later, it could form a majority without the
/// current members, and lose acknowledged writes.
#[tokio::test]
async fn a_node_ignores_the_configured_nodes_after_its_first_start() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    cluster.kill_node(NodeId(1));
    let data = cluster.data_dir(NodeId(1));
    let config = data.with_file_name("other.toml");
    let node = |id, address: &str| format!("[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"\n");
    let reserved = Reserved::addresses(2);
    let addresses = &reserved.addresses;
    let text =
        format!("[cluster]\nid = \"{}\"\n", cluster_id()) + &node(1, &addresses[0]) + &node(2, &addresses[1]);
    std::fs::write(&config, text).expect("written");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["node", "--id", "1", "--config"]).arg(&config);
    command.arg("--data").arg(data.parent().expect("it is below the directory of all nodes"));
    let mut node = command.stderr(std::process::Stdio::null()).spawn().expect("the binary runs");
    let client = Client::connect(ClientOptions::new([addresses[0].clone()])).await.expect("a client");
    // The second node does not run, and is not needed, because it is not a member of the cluster.
    let version = client.with_deadline(Duration::from_secs(30)).put("greeting", "hello").await;
    node.kill().and_then(|()| node.wait()).expect("it ends");
    assert_eq!(version.expect("it serves alone"), 1);
}

/// Two nodes with empty directories would be a majority, and could lose the writes that the third node still has.
#[tokio::test]
async fn nodes_that_lost_their_data_are_rejected_until_it_is_restored() {
    let mut cluster = Cluster::start_without_launcher(3, "[healing]\nenabled = false\n").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    client.put("precious", "data").await.expect("it is acknowledged");
    let lost = [NodeId(2), NodeId(3)];
    for node in cluster.nodes() {
        cluster.kill_node(node);
    }
    let elsewhere = |cluster: &Cluster, node| cluster.data_dir(node).with_extension("elsewhere");
    for node in lost {
        std::fs::rename(cluster.data_dir(node), elsewhere(&cluster, node)).expect("moved away");
    }
    for node in cluster.nodes() {
        cluster.start_node(node);
    }
    for node in lost {
        assert_eq!(cluster.ended(node).await, Some(65), "{}", cluster.log());
    }
    let log = cluster.log();
    assert!(log.contains("n1 refuses this node: n2 has a different data directory"), "{log}");
    for node in lost {
        std::fs::remove_dir_all(cluster.data_dir(node)).expect("removed");
        std::fs::rename(elsewhere(&cluster, node), cluster.data_dir(node)).expect("brought back");
        cluster.start_node(node);
    }
    // The first node has rejected the empty directories, and accepts the old ones without a restart.
    let found = client.get("precious").await.expect("it is served").expect("it is there");
    assert_eq!(&found.value[..], b"data");
    cluster.settled(&client).await;
}
