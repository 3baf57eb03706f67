//! Input as people save and type it gives the result of the clean form, or an error that names the cause.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use common::{Certificates, Cluster, Outcome, Reserved, feed, quorate};
use quorate::internal::node::identity::DataDir;
use quorate::logic::ids::NodeId;
use quorate::node::config::Config;
use serde_json::Value;

const SMALL: &str = "[storage]\nsegment_bytes = \"1M\"\n";
const NODE: &str = "[[cluster.nodes]]\nid = 1\naddress = \"a:1\"\n";

#[track_caller]
fn succeeds((code, stdout, stderr): Outcome) -> String {
    assert_eq!((code, &*stderr), (Some(0), ""), "{stdout}");
    stdout
}

#[track_caller]
fn says((found, stdout, stderr): Outcome, code: i32, message: &str) {
    assert!(found == Some(code) && stderr.contains(message), "{found:?}: {stdout}{stderr}");
}

/// Returns the text as editors and shells save it.
fn saved(text: &str) -> [Vec<u8>; 5] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |unit: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(unit).collect();
    let latin1_comment = [b"# caf\xe9\n", text.as_bytes()].concat();
    let only_cr = text.replace('\n', "\r").into_bytes();
    [windows.clone().into_bytes(), only_cr, utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), latin1_comment]
}

fn batch(cluster: &Cluster, options: &[&str], input: &[u8]) -> Outcome {
    feed(quorate(&cluster.addresses, &["batch"]).args(options), input)
}

fn ttl_ms(cluster: &Cluster, key: &str) -> Option<u64> {
    let record: Value = serde_json::from_str(&succeeds(cluster.run(&["get", key, "--json"]))).expect("JSON");
    record["lifetime"]["ttl_ms"].as_u64()
}

#[test]
fn commands_on_a_cluster() {
    let cluster = Cluster::start(1, SMALL);
    batches(&cluster);
    options(&cluster);
    partly_applied_input(&cluster);
    exports(&cluster);
}

fn batches(cluster: &Cluster) {
    let array = "[\n  {\n    \"key\": \"a\",\n    \"value\": \"é\"\n  },\n  {\"get\": {\"key\": \"a\"}}\n]\n";
    for options in [&[][..], &["--no-atomic"]] {
        for text in ["# c\nput a é\nget a\n", "{\"key\": \"a\", \"value\": \"é\"}\nget a\n", array] {
            for input in saved(text) {
                assert_eq!(succeeds(batch(cluster, options, &input)), "version 1\né\n", "{input:?}");
                succeeds(cluster.run(&["del", "a"]));
            }
        }
        says(
            batch(cluster, options, b"get a\nput a caf\xe9\n"),
            2,
            "line 2: invalid UTF-8 (the byte 0xe9); if",
        );
        let unknown = br#"{"key":"s","value":"1","expires":5}"#;
        says(batch(cluster, options, unknown), 2, "line 1: unknown field \"expires\"");
        succeeds(batch(cluster, options, br#"{"key":"s","value":"1","ttl_ms":3600000}"#));
        assert!(ttl_ms(cluster, "s").is_some_and(|left| (3_000_000..=3_600_000).contains(&left)));
    }
}

fn options(cluster: &Cluster) {
    for (ttl, ms) in [("1h30m", 5_400_000), ("1.5h", 5_400_000), ("900 s", 900_000), ("15min", 900_000)] {
        succeeds(cluster.run(&["put", "t", "v", "--ttl", ttl]));
        assert!(ttl_ms(cluster, "t").is_some_and(|left| (ms - 300_000..=ms).contains(&left)), "{ttl}");
    }
    let address = &cluster.addresses[0];
    for endpoints in [format!("http://{address}"), format!("{address},"), format!(" tcp://{address}/ ,\r")] {
        assert_eq!(succeeds(cluster.run(&["get", "t", "--endpoints", &endpoints])), "v");
        assert_eq!(succeeds(common::run(&mut quorate(&[endpoints], &["get", "t"]))), "v");
    }
    says(cluster.run(&["get", "t", "--endpoints", ","]), 2, "the list of endpoints is empty");

    for args in
        [&["put", "k", "-h"][..], &["cas", "-h", "0", "v"], &["append", "k", "--help"], &["del", "-hat"]]
    {
        let (code, help, stderr) = cluster.run(args);
        assert!(code == Some(2) && stderr.contains("write `--` before"), "{args:?}: {code:?} {stderr}");
        assert!(help.contains("Usage:"), "{args:?}: {help}");
    }
    for args in [&["put", "-h"][..], &["put", "k", "v", "--help"], &["get", "--json", "-h"]] {
        assert!(succeeds(cluster.run(args)).contains("Usage:"), "{args:?}");
    }
    succeeds(cluster.run(&["put", "--", "k", "-h"]));
    assert_eq!(succeeds(cluster.run(&["get", "k"])), "-h");

    succeeds(cluster.run(&["put", "five", "5\n"]));
    says(cluster.run(&["incr", "five"]), 1, "; its value is \"5\\n\"");
    says(batch(cluster, &[], b"get k\nincr five"), 1, "; its value is \"5\\n\"");
    says(batch(cluster, &[], b"incr new\nincr five\nincr k"), 1, "; its value is \"5\\n\"");
}

/// Codes 1 to 3 promise that nothing has changed.
fn partly_applied_input(cluster: &Cluster) {
    for (input, code) in [
        (&b"incr c\nbogus\n"[..], 4),
        (b"incr c\ncas c 99 v\n", 4),
        (b"incr c\n\xff\n", 4),
        (b"get c\nbogus\n", 2),
        (b"get c\ncas c 99 v\n", 1),
    ] {
        says(batch(cluster, &["--no-atomic"], input), code, "line 2: ");
    }
    assert_eq!(succeeds(cluster.run(&["get", "c"])), "3");
}

fn exports(cluster: &Cluster) {
    // Earlier exports contain the keys of the cluster itself. Locks and leases stay behind in their cluster.
    let export = r#"{"key":"_quorate/cluster","value":"x","version":1,"created":2,"modified":2}
        {"key":"l//1:900000","value":"x","version":1,"created":3,"modified":3,"lifetime":{"lease":"1:900000"}}
        {"key":"last","value":"x","version":1,"created":4,"modified":4}"#;
    says(batch(cluster, &["--no-atomic"], export.as_bytes()), 0, "line 2: skipped");
    assert_eq!(succeeds(cluster.run(&["get", "last"])), "x");
}

#[test]
fn an_exported_key_is_skipped_whichever_shard_its_lease_has() {
    let cluster = Cluster::launch(2, &[1], SMALL, |_| {});
    for shard in [1, 2] {
        let export = format!(
            r#"{{"key":"k","value":"x","version":1,"created":3,"modified":3,"lifetime":{{"lease":"{shard}:900000"}}}}"#
        );
        says(batch(&cluster, &["--no-atomic"], export.as_bytes()), 0, "line 1: skipped");
        says(
            batch(&cluster, &["--no-atomic"], format!("put k x --lease {shard}:900000").as_bytes()),
            1,
            "lease",
        );
    }
}

#[test]
fn values_and_revisions_guard_writes_across_shards() {
    let cluster = Cluster::launch(4, &[1], SMALL, |_| {});
    let modified = || {
        let record: Value =
            serde_json::from_str(&succeeds(cluster.run(&["get", "ann", "--json"]))).expect("JSON");
        record["modified"].to_string()
    };
    succeeds(cluster.run(&["put", "ann", "70", "--modified", "0"]));
    let stale = modified();
    succeeds(cluster.run(&["del", "ann", "--value", "70"]));
    succeeds(cluster.run(&["put", "ann", "70"]));
    says(cluster.run(&["del", "ann", "--modified", &stale]), 1, "the condition on \"ann\" does not hold");
    let transfer = |check: &str| {
        batch(&cluster, &[], format!("check ann {check}\nincr ann\nincr bob\nincr cid").as_bytes())
    };
    says(transfer("--value 99"), 1, "does not hold");
    assert_eq!(succeeds(transfer("--value 70")), "71\n1\n1\n");
    assert_eq!(succeeds(transfer(&format!("--modified {}", modified()))), "72\n2\n2\n");
    let txn = br#"{"txn": {"compare": [{"key": "ann", "target": {"value": "72"}}],
        "then": [{"delete": {"key": "ann"}}, {"delete": {"key": "bob"}}, {"delete": {"key": "cid"}}]}}"#;
    succeeds(batch(&cluster, &[], txn));
    assert_eq!(succeeds(cluster.run(&["ls"])), "");
    says(batch(&cluster, &[], txn), 1, "the condition on \"ann\" does not hold");
}

#[test]
fn commands_refuse_what_a_script_would_not_expect() {
    let cluster = Cluster::start(1, SMALL);
    let mixed = b"put password 'tulip'\nput name O'Brien\n";
    says(batch(&cluster, &["--syntax", "shell"], mixed), 2, "line 2");
    says(batch(&cluster, &[], mixed), 2, "line 2: the quote ' within a word");
    says(batch(&cluster, &[], b"put a 'b\n"), 2, "line 1: a quote is not closed");
    says(batch(&cluster, &[], b"put a '5$'\nput b $'\\n'"), 2, "line 2");
    assert_eq!(succeeds(cluster.run(&["ls"])), "");
    succeeds(batch(&cluster, &[], b"put password 'tulip'\nput name \"O'Brien\"\n"));
    assert_eq!(succeeds(cluster.run(&["range"])), "name\tO'Brien\npassword\ttulip\n");
    says(cluster.run(&["put", "k", "-"]), 2, "use --stdin");
}

/// Starts a cluster with TLS.
fn secure_cluster(shards: u32) -> (Cluster, Certificates) {
    let certificates = Certificates::create();
    // A client's variable must not keep the nodes from starting.
    let cluster = Cluster::launch(shards, &[1], &format!("{SMALL}{}", certificates.config()), |up| {
        up.env("QUORATE_CERTIFICATES", certificates.authority().join("ca.crt"));
    });
    (cluster, certificates)
}

fn as_node(cluster: &Cluster, certificates: &Certificates, args: &[&str]) -> String {
    succeeds(common::run(quorate(&cluster.addresses, args).env("QUORATE_CERTIFICATES", certificates.node())))
}

#[test]
fn the_keys_of_the_cluster_are_neither_listed_nor_counted() {
    let (cluster, certificates) = secure_cluster(1);
    let run = |args: &[&str]| as_node(&cluster, &certificates, args);
    run(&["user", "add", "app"]);
    for key in ["A", "_quorate0", "z"] {
        run(&["put", key, "v"]);
    }
    assert!(run(&["range", "--prefix", "_quorate/", "--keys-only"]).contains("_quorate/cluster\n"));
    assert_eq!(run(&["range", "--keys-only"]), "A\n_quorate0\nz\n");
    assert_eq!(run(&["range", "--keys-only", "--limit", "2"]), "A\n_quorate0\n");
    assert_eq!(run(&["range", "--keys-only", "--prefix", "_"]), "_quorate0\n");
    assert_eq!(run(&["range", "--keys-only", "A", "_quorate/x"]), "A\n");
    let status: Value = serde_json::from_str(&run(&["status", "--json"])).expect("JSON");
    assert_eq!(status["nodes"][0]["status"]["shards"][0]["keys"], 3);
}

#[test]
fn a_user_takes_locks_below_its_prefix_with_several_shards() {
    let (cluster, certificates) = secure_cluster(2);
    let added = as_node(&cluster, &certificates, &["user", "add", "app", "--write", "app/", "--json"]);
    let added: Value = serde_json::from_str(&added).expect("JSON");
    let token = added["token"].as_str().expect("a token").as_bytes();
    let run = |mark: &[u8], args: &[&str]| {
        let mut command = quorate(&cluster.addresses, args);
        command
            .env("QUORATE_CERTIFICATES", certificates.authority().join("ca.crt"))
            .env("Q", common::binary());
        common::run(command.env("QUORATE_TOKEN", OsStr::from_bytes(&[mark, token, b"\r"].concat())))
    };
    let put = r#""$Q" put 'app/{app/l}' v --fence "$QUORATE_FENCE""#;
    assert_eq!(succeeds(run(b"", &["lock", "app/l", "--", "sh", "-c", put])), "version 1\n");
    says(run(b"", &["lock", "other/l", "--", "true"]), 1, "may not");
    // `$(cat token)` keeps the byte order mark of UTF-8 or UTF-16.
    for mark in [&b"\xef\xbb\xbf"[..], b"\xff\xfe"] {
        assert_eq!(succeeds(run(mark, &["lock", "app/l", "--status"])), "free\n");
    }
}

#[test]
fn histories() {
    let put = r#"{"call":1,"return":2,"command":{"do":{"put":{"key":"é","value":"v"}}},"answer":"maybe"}"#;
    let verify = |input: &[u8]| feed(&mut quorate(&[], &["verify", "-"]), input);
    for input in [saved(&format!("{put}\n{put}\n")), saved(&format!("[\n{put},\n{put}\n]"))].concat() {
        assert_eq!(succeeds(verify(&input)), "linearizable: 2 operations on 1 key\n");
    }
    says(verify(b"\n{\"key\":\"\xe9\"}"), 2, "standard input, line 2: invalid UTF-8");
}

#[test]
fn configuration_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("c.toml");
    let load = |bytes: &[u8]| {
        fs::write(&path, bytes).expect("the file can be written");
        Config::load(&path).map_err(|problems| problems.to_string())
    };
    let text = format!("# c\nnode.data_dir = \"é\"\n{NODE}");
    let clean = load(text.as_bytes()).expect("valid");
    for input in saved(&text) {
        assert_eq!(load(&input).as_ref(), Ok(&clean), "{input:?}");
    }
    let latin1 = load(b"\nnode.data_dir = \"\xe9\"").expect_err("not UTF-8");
    assert!(latin1.contains("line 2: cannot be read: invalid UTF-8") && !latin1.contains("path"), "{latin1}");
}

#[test]
fn configuration_values() {
    let parse =
        |text: &str| Config::parse(&format!("{text}\n{NODE}"), "c").map_err(|problems| problems.to_string());
    for (typed, clean) in [
        (r#"node.max_memory_bytes = "1GB""#, "node.max_memory_bytes = 1073741824"),
        (r#"storage.snapshot_rate_bytes_per_s = "1.5 MiB/s""#, "storage.snapshot_rate_bytes_per_s = 1572864"),
        (r#"raft.election_timeout_ms = "1.5s""#, "raft.election_timeout_ms = 1500"),
        (r#"supervision.window_s = "1h30m""#, "supervision.window_s = 5400"),
        (r#"http.address = "http://a:2/""#, r#"http.address = "a:2""#),
    ] {
        assert_eq!(parse(typed).expect("valid"), parse(clean).expect("valid"), "{typed}");
    }
    for (text, expected) in [
        (r#"node.max_memory_bytes = "lots""#, r#"(line 1): "lots" is not a size"#),
        (r#"node.max_memory_bytes = 1.5"#, r#"or a size in quotes"#),
        (r#"supervision.window_s = "1.5s""#, "is not a whole number of seconds"),
        (r#"raft.election_timeout_ms = "1h""#, "3600000 is out of range"),
        (r#"node.address = "10.0.0.300:7101""#, "has no valid host"),
    ] {
        let found = parse(text).expect_err("invalid");
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn config_check_names_missing_certificates() {
    let dir = tempfile::tempdir().expect("a directory");
    let text = format!("security.certificates = \"~/certificates\"\n{NODE}");
    let check = |home: Option<&std::path::Path>| {
        let mut command = quorate(&[], &["config", "check", "/dev/stdin"]);
        command.env_remove("HOME").envs(home.map(|home| ("HOME", home))).current_dir(dir.path());
        feed(&mut command, text.as_bytes())
    };
    let missing = format!("{}/certificates/ca.crt does not exist", dir.path().display());
    says(check(Some(dir.path())), 0, &missing);
    says(check(None), 2, "security.certificates (line 1): begins with ~, but HOME is not set");
}

#[test]
fn a_data_directory_in_the_home_directory_and_a_changed_number_of_shards() {
    let (dir, reserved) = (tempfile::tempdir().expect("a directory"), Reserved::addresses(1));
    let (home, log) = (dir.path().join("home"), dir.path().join("log"));
    // Returns the log of a cluster that has become ready.
    let up = |shards: u32| {
        let (id, address) = (common::cluster_id(), &reserved.addresses[0]);
        let nodes = NODE.replace("a:1", address);
        let text =
            format!("node.data_dir = \"~/x\"\n[cluster]\nid = {id:?}\nshards = {shards}\n{nodes}{SMALL}");
        fs::write(dir.path().join("c.toml"), text).expect("the file can be written");
        let file = fs::File::create(&log).expect("the log can be created");
        let mut command = quorate(&[], &["up", "--config", "c.toml"]);
        command
            .env("HOME", &home)
            .current_dir(dir.path())
            .stdout(file.try_clone().expect("a file"))
            .stderr(file);
        let mut child = command.spawn().expect("the binary starts");
        let (deadline, read) =
            (Instant::now() + Duration::from_secs(60), || fs::read_to_string(&log).expect("text"));
        while !read().contains("is ready after") && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
        common::signal(child.id(), libc::SIGTERM);
        assert!(child.wait().expect("it ends").success() && read().contains("is ready after"), "{}", read());
        read()
    };
    assert!(!up(1).contains("cluster.shards"));
    assert!(home.join("x/log").is_dir() && !dir.path().join("~").exists());

    // Earlier releases have put the data into a directory named `~`.
    fs::rename(&home, dir.path().join("~")).expect("the directory can be moved");
    let log = up(3);
    assert!(log.contains("cluster.shards = 3 has no effect: the cluster was created with 1"), "{log}");
    assert!(log.contains("a directory named ~") && !home.exists(), "{log}");
}

#[test]
fn a_new_data_directory_may_contain_dot_files() {
    let dir = tempfile::tempdir().expect("a directory");
    for name in [".gitkeep", ".DS_Store", "notes"] {
        fs::write(dir.path().join(name), "").expect("the file can be written");
    }
    let open = || DataDir::open(dir.path(), "c", NodeId(1)).map(drop).map_err(|failure| failure.message);
    assert!(open().is_err_and(|message| message.contains("\"notes\"")));
    fs::remove_file(dir.path().join("notes")).expect("the file can be deleted");
    assert_eq!(open(), Ok(()));
}

#[test]
fn a_backup_is_checked_and_restored_from_the_path_of_a_pipe() {
    let old = Cluster::start(1, SMALL);
    succeeds(old.run(&["put", "k", "v"]));
    let backup = quorate(&old.addresses, &["backup", "-"]).output().expect("the binary starts").stdout;
    let new = Cluster::start(1, SMALL);
    let read = |command| succeeds(feed(&mut quorate(&new.addresses, &[command, "/dev/stdin"]), &backup));
    assert!(read("check").starts_with("/dev/stdin: good; a backup with 1 key\nof the cluster "));
    assert_eq!(read("restore"), "restored 1 key\n");
}

#[test]
fn the_names_and_prefixes_of_users_cannot_control_the_terminal() {
    let cluster = Cluster::start(1, SMALL);
    succeeds(cluster.run(&["user", "add", "e\x1b[31m", "--no-password"]));
    assert_eq!(succeeds(cluster.run(&["user", "remove", "e\x1b[31m"])), "removed user e\\x1b[31m\n");
    says(cluster.run(&["user", "remove", "a\nb"]), 1, "no such user: a\\nb;");
    succeeds(cluster.run(&["user", "add", "app", "--read", "e\x1b[31m"]));
    assert!(succeeds(cluster.run(&["user", "list"])).contains("read e\\x1b[31m*"));
}
