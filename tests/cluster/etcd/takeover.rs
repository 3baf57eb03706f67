//! The start on the files of etcd, with a log that is written here. `tests/interop` has those of a real etcd.

mod sources;

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use common::Reserved;
use common::wait::{wait_for, wait_until, with_details};
use prost::encoding::encode_varint;
use serde_json::json;
use tempfile::TempDir;

use super::client::{Etcd, b64, number, put, range, text, with};

/// See `import`. It has revision 50, and the leases 7 and -5.
const SNAPSHOT: &[u8] = include_bytes!("snapshot.db");
const PAGE: usize = 4096;

const DATABASE: &str = "member/snap/db";
const LOG: &str = "member/wal/0000000000000000-0000000000000000.wal";

/// Encodes a field of protobuf.
fn integer(field: u64, value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    [field << 3, value].into_iter().for_each(|part| encode_varint(part, &mut bytes));
    bytes
}

fn nested(field: u64, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    [(field << 3) | 2, value.len() as u64].into_iter().for_each(|part| encode_varint(part, &mut bytes));
    [&bytes, value].concat()
}

/// Returns the number of entries that the database has.
fn applied() -> u64 {
    let values =
        SNAPSHOT.windows(24).filter_map(|bytes| bytes.strip_prefix(b"consistent_index")?.try_into().ok());
    values.map(u64::from_be_bytes).max().expect("the database has the key")
}

/// Returns the log of the only member, whose last entries have these requests.
fn log(peer: &str, requests: &[Vec<u8>]) -> Vec<u8> {
    let entry = |kind, index, data: &[u8]| {
        [integer(1, kind), integer(2, 3), integer(3, index), nested(4, data)].concat()
    };
    let member = json!({"id": 0xa1, "name": "one", "peerURLs": [format!("http://{peer}")]}).to_string();
    let mut records = vec![(2, entry(1, 1, &[integer(3, 0xa1), nested(4, member.as_bytes())].concat()))];
    records.extend((2..=applied()).map(|index| (2, entry(0, index, b""))));
    records.extend((applied() + 1..).zip(requests).map(|(index, request)| (2, entry(0, index, request))));
    segment(0xa1, records)
}

/// Returns a file of the log of a member. Each record has a kind and data.
fn segment(member: u64, records: Vec<(u64, Vec<u8>)>) -> Vec<u8> {
    let head = [(4, Vec::new()), (1, [integer(1, member), integer(2, 0xc1)].concat())];
    let (mut bytes, mut checksum) = (Vec::new(), 0);
    for (kind, data) in head.into_iter().chain(records) {
        checksum = crc32c::crc32c_append(checksum, &data);
        let record = [integer(1, kind), integer(2, checksum.into()), nested(3, &data)].concat();
        let padding = record.len().next_multiple_of(8) - record.len();
        bytes.extend((record.len() as u64 | ((128 + padding as u64) << 56)).to_le_bytes());
        bytes.extend(record.into_iter().chain(vec![0; padding]));
    }
    [bytes, vec![0; PAGE]].concat()
}

fn put_request(key: &str, lease: u64) -> Vec<u8> {
    nested(4, &[nested(1, key.as_bytes()), nested(2, b"v"), integer(3, lease)].concat())
}

/// The data directory of etcd, and the addresses for clients and peers.
struct Member(TempDir, Reserved);

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl Member {
    fn new(requests: &[Vec<u8>]) -> Member {
        let member = Member(tempfile::tempdir().expect("a directory"), Reserved::addresses(2));
        member.write(DATABASE, &SNAPSHOT[..SNAPSHOT.len() - 32]);
        member.write(LOG, &log(&member.1.addresses[1], requests));
        member
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a directory"))
            .and_then(|()| fs::write(path, bytes))
            .expect("written");
    }

    fn command(&self) -> Command {
        self.task(&[])
    }

    /// Returns the command with these words before its flags.
    fn task(&self, words: &[&str]) -> Command {
        let [client, peer] = [0, 1].map(|number| format!("http://{}", self.1.addresses[number]));
        let mut command = Command::new(common::binary());
        command.arg("etcd").args(words).args(["--name", "one", "--data-dir"]).arg(self.0.path());
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command
    }

    async fn start(&self) -> (Running, Etcd) {
        let running = Running(self.command().stderr(Stdio::null()).spawn().expect("it starts"));
        let address = &self.1.addresses[0];
        wait_until("the node listens", async || std::net::TcpStream::connect(address).is_ok()).await;
        (running, Etcd::connect(address).await)
    }

    /// Starts the member with further flags, which replace earlier ones.
    fn spawn(&self, flags: &[String]) -> Running {
        let output = fs::File::create(self.path("output")).expect("a file");
        Running(self.command().args(flags).stderr(output).spawn().expect("it starts"))
    }

    fn output(&self) -> String {
        fs::read_to_string(self.path("output")).unwrap_or_default()
    }

    async fn logs(&self, text: &str) {
        wait_until(with_details(text, || self.output()), async || self.output().contains(text)).await;
    }

    /// Returns a connection when the member serves reads.
    async fn serving(&self) -> Etcd {
        wait_for(with_details("a read", || self.output()), async || {
            let etcd = Etcd::try_connect(&self.1.addresses[0], None).await.ok()?;
            etcd.try_call("kv/range", range("a", "")).await.ok().map(|_| etcd)
        })
        .await
    }

    /// Runs a task, and checks its exit code and its output.
    fn says(&self, task: &[&str], expected_code: i32, words: &str) -> String {
        let (code, stdout, stderr) = common::run(&mut self.task(task));
        let output = stdout + &stderr;
        assert!(
            code == Some(expected_code) && output.contains(words),
            "{task:?}, {words}: {code:?} {output}"
        );
        output
    }

    fn is_refused(&self, expected_code: i32, words: &str) {
        let (code, _, stderr) = common::run(&mut self.command());
        assert!(code == Some(expected_code) && stderr.contains(words), "{words}: {code:?} {stderr}");
    }
}

#[tokio::test]
async fn a_watch_from_the_last_revision_of_etcd_gets_its_events() {
    let put_op = nested(2, &nested(2, &[nested(1, b"~put"), nested(2, b"new")].concat()));
    let delete_op = nested(2, &nested(3, &nested(1, b"~deleted")));
    let txn = nested(6, &[put_op, delete_op].concat());
    let member = Member::new(&[put_request("~deleted", 0), put_request("~put", 0), txn]);
    for _start in 0..2 {
        let (_running, etcd) = member.start().await;
        let listed = etcd.call("kv/range", range("~", "~~")).await;
        assert_eq!(listed["header"]["revision"], "53");
        let from = |revision| with(range("~", "~~"), json!({"start_revision": revision, "prev_kv": true}));
        let deletion = json!({"type": "DELETE", "kv": {"key": b64("~deleted"), "mod_revision": "53"}});
        assert_eq!(text(&listed["kvs"][0]["value"]), "new");
        assert_eq!(etcd.watch(from(53)).await.events(2).await, [json!({"kv": listed["kvs"][0]}), deletion]);
        assert_eq!(etcd.watch(from(52)).await.next().await.expect("a response")["compact_revision"], "53");
    }
}

#[tokio::test]
async fn a_single_member_goes_on_after_its_last_entry_until_the_files_of_etcd_change() {
    let grant = |id| nested(8, &[integer(1, 900), integer(2, id)].concat());
    let revoke = nested(9, &integer(1, 12));
    let member = Member::new(&[
        put_request("~no lease yet", 11),
        grant(11),
        grant(12),
        put_request("~revoked", 12),
        revoke,
        put_request("~kept", 11),
    ]);
    let (running, etcd) = member.start().await;
    let found = etcd.call("kv/range", range("~", "~~")).await;
    let kv = json!({"key": b64("~kept"), "value": b64("v"), "version": "1", "lease": "11",
        "create_revision": "53", "mod_revision": "53"});
    assert_eq!(found["kvs"], json!([kv]));
    let header = ["cluster_id", "member_id"].map(|name| number(&found["header"][name]));
    assert_eq!(header, [0xc1, 0xa1]);
    assert_eq!(number(&etcd.call("lease/timetolive", json!({"ID": 11})).await["grantedTTL"]), 900);
    assert_eq!(number(&etcd.call("kv/put", put("~new", "1")).await["header"]["revision"]), 54);
    drop(running);

    member.write(DATABASE, &[&SNAPSHOT[..SNAPSHOT.len() - 32], &[0; PAGE]].concat());
    member.is_refused(65, "has changed or appeared");
    member.says(&["dry-run"], 65, "has changed or appeared");
    fs::rename(member.path("member"), member.path("member.old")).expect("moved");
    let (running, etcd) = member.start().await;
    assert_eq!(number(&etcd.call("kv/range", range("~new", "")).await["count"]), 1);
    drop(running);
    fs::rename(member.path("member.old"), member.path("member")).expect("moved");
    fs::remove_file(member.path("quorate/takeover")).expect("removed");
    member.is_refused(65, "has changed or appeared");
}

#[test]
fn files_that_are_damaged_endless_or_in_use_are_refused_and_nothing_is_written() {
    type Damage = fn(&Path);
    fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(path).expect("a file");
        change(&mut bytes);
        fs::write(path, bytes).expect("written");
    }
    fn link(path: &Path, target: &Path) {
        fs::remove_file(path).and_then(|()| symlink(target, path)).expect("a link");
    }
    let fifo: Damage = |path| {
        fs::remove_file(path).expect("removed");
        assert!(Command::new("mkfifo").arg(path).status().expect("it runs").success());
    };
    let zeros: Damage = |path| link(path, Path::new("/dev/zero"));
    let sparse: Damage =
        |path| fs::File::create(path).and_then(|file| file.set_len(1 << 36)).expect("a hole");
    let cycle: Damage = |path| {
        edit(path, |bytes| {
            // The first child of each branch page becomes that page itself.
            for page in bytes.chunks_mut(PAGE).filter(|page| page[8..10] == [1, 0]) {
                page.copy_within(..8, 24);
            }
        });
    };
    let cases: [(&str, Damage, &str); 14] = [
        (DATABASE, fifo, "not a regular file"),
        (DATABASE, zeros, "not a regular file"),
        (DATABASE, sparse, "not a database"),
        (DATABASE, cycle, "cycle"),
        (DATABASE, |path| edit(path, |bytes| bytes.truncate(3 * PAGE)), "truncated"),
        (DATABASE, |path| fs::remove_file(path).expect("removed"), "missing"),
        (LOG, fifo, "not a regular file"),
        (LOG, zeros, "not a regular file"),
        (LOG, sparse, "empty"),
        (LOG, |path| edit(path, |bytes| bytes.truncate(bytes.len() - PAGE - 9)), "truncated"),
        (LOG, |path| edit(path, |bytes| bytes[100] ^= 1), "checksum"),
        (LOG, |path| edit(path, |bytes| bytes[5] = 1), "invalid length"),
        (LOG, |path| edit(path, |bytes| bytes[512..].fill(0)), "before the database"),
        (LOG, |path| fs::remove_file(path).expect("removed"), "--wal-dir"),
    ];
    let check = |member: &Member, code, words| {
        member.is_refused(code, words);
        // A dry run does not mind that etcd runs.
        if code != 3 {
            member.says(&["dry-run"], code, words);
        }
        assert!(!member.path("quorate").exists(), "{words}");
    };
    for (file, damage, words) in cases {
        let member = Member::new(&[]);
        damage(&member.path(file));
        check(&member, 65, words);
    }
    check(&Member::new(&[nested(77, b"")]), 65, "a version after 3.7");
    check(&Member::new(&[put_request("_quorate/cluster", 0)]), 65, "reserved");
    check(&Member::new(&[put_request(&"k".repeat(65_537), 0)]), 65, "exceeds 64 KiB");
    let alarm = nested(10, &[integer(1, 1), integer(2, 0xa1), integer(3, 2)].concat());
    check(&Member::new(&[alarm]), 65, "the alarm CORRUPT");
    let member = Member::new(&[]);
    member.write(LOG, &log("no port", &[]));
    check(&member, 65, "does not have the form");

    let member = Member::new(&[]);
    let database = fs::File::open(member.path(DATABASE)).expect("a file");
    database.lock().expect("locked");
    check(&member, 3, "etcd still runs");

    // A takeover has begun, and has promised nothing yet.
    member.write("quorate/takeover", format!("{:08x} {{}}\n", crc32fast::hash(b"{}")).as_bytes());
    fs::remove_dir_all(member.path("member")).expect("removed");
    member.is_refused(2, "is missing now");
    member.says(&["dry-run"], 2, "is missing now");
}

#[tokio::test]
async fn a_swap_is_tried_made_cleaned_up_and_undone_with_the_flags_of_etcd() {
    let member = Member::new(&[put_request("~only in the log", 0)]);
    let untouched = files_in(&member.path(""));
    let database = fs::File::open(member.path(DATABASE)).expect("a file");
    database.lock().expect("locked");
    let report = member.says(&["dry-run", "--snapshot-count=9"], 0, "Quorate can take over");
    for words in ["ignored: --snapshot-count", "at revision 51", "of memory, and", "limit of the store here"]
    {
        assert!(report.contains(words), "{words}: {report}");
    }
    drop(database);
    let report = member.says(&["dry-run", "--proxy=on", "--listen-metrics-urls=x"], 2, "refused: --proxy");
    assert!(report.contains("at revision 51") && report.contains("cannot take over"), "{report}");
    member.says(&["dry-run", "--force-new-cluster"], 2, "start etcd with the flag");
    member.says(&["--force-new-cluster"], 2, "start etcd with the flag");
    member.says(&["clean-up"], 1, "nothing is deleted");
    assert_eq!(files_in(&member.path("")), untouched);

    let (running, etcd) = member.start().await;
    etcd.call("kv/put", put("~new", "1")).await;
    assert!(member.path("proxy").is_file() && !member.path(DATABASE).exists());
    let saved = member.path("back.db");
    let saved = saved.to_str().expect("text");
    member.says(&["export", saved], 3, "in use by another process");
    member.says(&["clean-up"], 0, "deleted the files of etcd");
    member.says(&["clean-up"], 0, "found no files of etcd");
    assert!(member.path("proxy").is_file() && !member.path("member").exists());
    drop(running);

    member.says(&["export", saved], 0, "at revision 52");
    member.says(&["export", saved], 2, "exists");
    member.says(&["dry-run", saved], 0, "at revision 52");
    let (_running, etcd) = member.start().await;
    assert_eq!(etcd.keys(range("~", "~~")).await, ["~new", "~only in the log"]);
}

#[test]
fn a_store_that_the_machine_cannot_hold_is_refused_before_the_takeover() {
    let large = |key: &str| nested(4, &[nested(1, key.as_bytes()), nested(2, &vec![7; 1 << 20])].concat());
    let member = Member::new(&Vec::from_iter((0..17).map(|number| large(&number.to_string()))));
    member.says(&["dry-run", "--quota-backend-bytes=1048576"], 0, "warning: the store will exceed its quota");
    member.write("small.toml", b"[node]\nmax_memory_bytes = \"128MiB\"");
    for task in [&["dry-run"][..], &[]] {
        let (code, stdout, stderr) =
            common::run(member.task(task).env("QUORATE_ETCD_SETTINGS", member.path("small.toml")));
        let output = stdout + &stderr;
        assert!(
            code == Some(1) && output.contains("give this member more memory"),
            "{task:?}: {code:?} {output}"
        );
    }
    assert!(member.path(DATABASE).exists() && !member.path("proxy").exists());
}

/// Returns all files below a directory.
fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

fn without_umask(command: &mut Command) -> &mut Command {
    // SAFETY: between fork and exec only umask is called, which is async-signal-safe and allocates nothing.
    unsafe {
        command.pre_exec(|| {
            libc::umask(0);
            Ok(())
        })
    }
}

#[tokio::test]
async fn all_that_a_node_and_the_commands_write_is_private_except_certificates() {
    let member = Member::new(&[]);
    let data = member.path("quorate");
    let metrics = Reserved::addresses(1);
    let set_mode =
        |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("set");
    fs::create_dir(&data).expect("a directory");
    set_mode(&data, 0o777);
    let start = async || {
        let mut command = member.command();
        command.args(["--auto-tls", "--listen-metrics-urls", &format!("https://{}", metrics.addresses[0])]);
        let running = Running(without_umask(&mut command).stderr(Stdio::null()).spawn().expect("it starts"));
        let etcd = Etcd::connect(&member.1.addresses[0]).await;
        wait_until("the node serves", async || etcd.try_call("kv/put", put("a", "1")).await.is_ok()).await;
        running
    };
    let run = |args: &[&str]| {
        let mut command = common::quorate(&member.1.addresses[1..], args);
        let (code, _, stderr) = common::run(without_umask(&mut command).current_dir(member.path("")));
        assert_eq!(code, Some(0), "{args:?}: {stderr}");
    };
    let check = |expected: &[&str]| {
        let mut files = files_in(&member.path(""));
        files.retain(|file| !file.starts_with(member.path("member")));
        for file in &files {
            let mode = fs::metadata(file).expect("a file").permissions().mode() & 0o777;
            let is_public = file.extension().is_some_and(|extension| extension == "crt");
            assert_eq!(mode, if is_public { 0o644 } else { 0o600 }, "{} has {mode:o}", file.display());
        }
        for end in expected {
            assert!(files.iter().any(|file| file.to_string_lossy().ends_with(end)), "no {end} in {files:?}");
        }
    };

    let running = start().await;
    member.write("backup", b"");
    run(&["user", "add", "app", "--write", "app/", "--timeout", "60s"]);
    run(&["backup", "backup", "--timeout", "60s"]);
    run(&["cert", "certificates"]);
    drop(running);
    check(&[
        "cluster-map",
        "takeover",
        "identity.toml",
        ".wal",
        ".snap",
        "backup",
        "self-signed.key",
        "ca.key",
    ]);

    // Earlier releases left the modes to the umask, also that of a temporary file.
    member.write("quorate/cluster-map.tmp", b"");
    member.write("quorate/takeover.tmp", b"");
    files_in(&data).iter().for_each(|file| set_mode(file, 0o666));
    member.write("quorate/of-the-operator.crt", b"");
    set_mode(&data.join("of-the-operator.crt"), 0o644);
    drop(start().await);
    check(&["takeover.tmp"]);

    member.write("quorate/cluster-map.tmp", b"");
    set_mode(&data.join("cluster-map.tmp"), 0o666);
    run(&["check", "quorate"]);
    run(&["shard", "recover", "--data", "quorate", "--yes"]);
    check(&["cluster-map"]);
}
