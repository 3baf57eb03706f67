//! Migrates the data directories that c8b55f2 wrote. `c8b55f2/histories.py` says how they were made.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use common::wait::{wait_until, with_details};
use common::{Certificates, Reserved, project_file, quorate, run};
use quorate::client::{LeaseId, Lifetime, Range};
use quorate::logic::ids::{NodeId, ShardId};
use quorate::{Client, ClientOptions, Error};
use serde_json::Value;

use crate::archive::unpack;

const DAY_MS: u64 = 24 * 3600 * 1000;
/// The time limit for everything that must happen. It is only reached by a failure.
const DEADLINE: Duration = Duration::from_secs(60);

/// The directories of a killed cluster of c8b55f2, and the processes that were started for them.
struct OldCluster {
    dir: tempfile::TempDir,
    reserved: Reserved,
    processes: Vec<Child>,
}

impl OldCluster {
    fn unpack() -> OldCluster {
        let dir = tempfile::tempdir().expect("a temporary directory");
        unpack(&project_file("tests/releases/c8b55f2/data.tar.gz"), dir.path());
        let cluster = OldCluster { dir, reserved: Reserved::addresses(3), processes: Vec::new() };
        cluster.configure(3, "");
        cluster
    }

    /// Writes a configuration with the first nodes. `extra` begins in the section `cluster`.
    fn configure(&self, nodes: usize, extra: &str) {
        let mut text = format!("[cluster]\nid = \"first\"\n{extra}\n[storage]\nsegment_bytes = 1048576\n");
        // A change of the leader would repeat the requests that have no session.
        text += "[raft]\nelection_timeout_ms = 1000\n";
        for (id, address) in (1..).zip(&self.reserved.addresses[..nodes]) {
            text += &format!("[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"\n");
        }
        fs::write(self.dir.path().join("cluster.toml"), text).expect("it can be written");
    }

    fn path(&self, node: u64, name: &str) -> PathBuf {
        self.dir.path().join(format!("data/node-{node}")).join(name)
    }

    fn command(&self, words: &str) -> Command {
        let mut command = quorate(&self.reserved.addresses, &words.split(' ').collect::<Vec<_>>());
        command.args(["--config", "cluster.toml", "--data", "data"]).current_dir(self.dir.path());
        command
    }

    /// Runs a command that must end with this code, and returns all that it prints.
    #[track_caller]
    fn expect(&self, words: &str, code: i32) -> String {
        let (found, stdout, stderr) = run(&mut self.command(words));
        assert_eq!(found, Some(code), "{words}: {stdout}{stderr}");
        stdout + &stderr
    }

    /// Runs `migrate` for each of these nodes at the same time. All must succeed.
    fn migrate_each(&self, nodes: &[u64], options: &str) -> Vec<String> {
        std::thread::scope(|scope| {
            let migrate =
                |node| scope.spawn(move || self.expect(&format!("migrate --id {node}{options}"), 0));
            let threads: Vec<_> = nodes.iter().map(migrate).collect();
            threads.into_iter().map(|thread| thread.join().expect("it succeeds")).collect()
        })
    }

    fn start(&mut self, words: &str) -> &mut Child {
        let child = self.command(words).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        self.processes.push_mut(child.expect("the binary starts"))
    }

    fn up(&mut self) {
        let (stdout, mut line) = (self.start("up --json").stdout.as_mut().expect("a pipe"), String::new());
        BufReader::new(stdout).read_line(&mut line).expect("it is text");
        assert!(line.contains("\"ready\":true"), "{line}");
    }

    /// Returns the contents of all files.
    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        fn add(dir: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
            for path in fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()) {
                match fs::read(&path) {
                    Ok(bytes) if bytes.is_empty() => {}
                    Ok(bytes) => drop(files.insert(path, bytes)),
                    Err(_) => add(&path, files),
                }
            }
        }
        let mut files = BTreeMap::new();
        add(&self.dir.path().join("data"), &mut files);
        files
    }

    /// Compares the running cluster with what c8b55f2 finds in the same directories. `nodes` must have equal replicas.
    async fn compare(&self, nodes: &[u64]) {
        let text = fs::read_to_string(project_file("tests/releases/c8b55f2/data.jsonl")).expect("it exists");
        let recorded = Vec::from_iter(text.lines().map(|line| line.parse::<Value>().expect("it is JSON")));
        let (locks, steps) = recorded.split_first().expect("it is not empty");
        let client = Client::connect(ClientOptions::new(self.reserved.addresses.clone())).await;
        let client = client.expect("the client starts").with_deadline(DEADLINE);

        for (name, expected) in locks.as_object().expect("locks by name") {
            let status = client.lock_status(name.as_str()).await.expect("the cluster serves");
            let holder = status.holder.map(|holder| {
                let owner = format!("b:{}", String::from_utf8_lossy(&holder.owner));
                serde_json::json!({"token": holder.token, "owner": owner})
            });
            assert_eq!(
                (&Value::from(holder), status.waiting.into()),
                (&expected["holder"], expected["waiting"].clone())
            );
        }
        for key in ["ttl", "_quorate-group-2/ttl"] {
            let lifetime = client.get(key).await.expect("the cluster serves").expect("it exists").lifetime;
            assert!(
                matches!(lifetime, Lifetime::Ttl(left) if (DAY_MS / 2..=DAY_MS).contains(&left)),
                "{lifetime:?}"
            );
        }
        let words = ["lock", "_quorate-group-2/held", "--status", "--json", "--timeout", "60s"];
        let (_, status, _) = run(&mut quorate(&self.reserved.addresses, &words));
        assert!(status.contains(r#""owner":"holder""#) && status.contains(r#""waiting":1"#), "{status}");
        assert_eq!(client.get("uncommitted").await, Ok(None));
        assert!(steps.len() > 100, "{} steps", steps.len());
        for step in steps {
            repeat(&client, step).await;
        }

        // The lock passes from the old holder to the old waiter, and then to a new client.
        let (lock, mut token) = (client.lock("held"), 0);
        for owner in ["holder", "waiter"] {
            assert!(lock.try_acquire().await.expect("the cluster serves").is_none());
            let holder =
                client.lock_status("held").await.expect("the cluster serves").holder.expect("it is held");
            assert!(holder.owner == owner && holder.token > token, "{holder:?}");
            token = holder.token;
            client.revoke_lease(holder.lease).await.expect("the lease exists");
        }
        let guard = lock.acquire().await.expect("it is free");
        assert!(guard.token() > token);
        guard.release().await.expect("it was held");

        let last = RefCell::new(Vec::new());
        let what = with_details("the replicas to apply the same index", || format!("{:?}", last.borrow()));
        wait_until(what, async || {
            let mut states = Vec::new();
            for node in nodes {
                let status = client.status(NodeId(*node)).await.expect("the node runs");
                states.push((status.shards[0].applied, status.shards[0].hash.clone()));
            }
            let is_same_index = states.iter().all(|state| state.0 == states[0].0);
            last.replace(states);
            is_same_index
        })
        .await;
        let states = last.into_inner();
        assert!(states.iter().all(|state| *state == states[0]), "{states:?}");
    }
}

/// Repeats a request of c8b55f2 with today's client, and compares the result. The reads show the keys of each group,
/// and the revocations between them show which lease each key has.
async fn repeat(client: &Client, step: &Value) {
    let group = step["group"].as_u64().expect("a number");
    let prefix = if group == 1 { String::new() } else { format!("_quorate-group-{group}/") };
    // Bytes are recorded as "b:" and one character for each byte.
    let bytes = |text: &Value| Vec::from_iter(text.as_str().expect("bytes").chars().skip(2).map(|c| c as u8));
    let key = |text: &Value| [prefix.as_bytes(), &bytes(text)].concat();
    let lease = |id: &Value| {
        let [group, index] = ["group", "index"].map(|name| id[name].as_u64().expect("a number"));
        LeaseId { shard: ShardId(1), revision: ((group - 1) << 40) + index }
    };
    let found = |path| step["body"].pointer(path).filter(|value| !value.is_null());
    let reply = &step["result"]["Ok"]["Kv"];

    if let Some(range) = found("/Read/query/Range") {
        let end = if range["end"].is_null() {
            Range::prefix(prefix.clone()).end
        } else {
            key(&range["end"]).into()
        };
        let range = Range { start: key(&range["start"]).into(), end, ..Range::default() };
        let records = client.range(range).await.expect("the cluster serves").records;
        let records =
            records.iter().map(|record| (record.key.to_vec(), record.value.to_vec(), record.version.into()));
        let pairs = reply["Pairs"]["pairs"].as_array().expect("a page").iter();
        let pairs = pairs.map(|pair| (key(&pair["key"]), bytes(&pair["value"]), pair["version"].clone()));
        assert_eq!(Vec::from_iter(records), Vec::from_iter(pairs), "{step}");
    } else if let Some(name) = found("/Read/query/Get/key") {
        let record = client.get(key(name)).await.expect("the cluster serves").expect("it exists");
        let expected = (bytes(&reply["Value"]["value"]), reply["Value"]["version"].clone());
        assert_eq!((record.value.to_vec(), record.version.into()), expected, "{step}");
    } else if let Some(session) = found("/Write/stamp/session") {
        // This is a retry, which has changed nothing. Only a client of c8b55f2 could send it.
        client
            .write(quorate::client::Command::Renew { lease: lease(session) })
            .await
            .expect("the session exists");
    } else {
        let id = found("/Write/command/RevokeLease/lease").expect("there are no other steps");
        let expected = if reply == "Done" { Ok(()) } else { Err(Error::LeaseExpired) };
        assert_eq!(client.revoke_lease(lease(id)).await, expected, "{step}");
    }
}

impl Drop for OldCluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Changes a byte of each file with this extension in a directory.
fn damage(dir: &Path, extension: &str, offset: usize) {
    let files = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    for path in files.filter(|path| path.extension().is_some_and(|found| found == extension)) {
        let mut bytes = fs::read(&path).expect("a file");
        bytes[offset] ^= 1;
        fs::write(path, bytes).expect("it can be written");
    }
}

#[tokio::test]
async fn up_migrates_by_itself() {
    let mut cluster = OldCluster::unpack();
    let refused = cluster.expect("node --id 1", 2);
    assert!(refused.contains("has format 1") && refused.contains("`quorate migrate`"), "{refused}");
    cluster.up();
    cluster.compare(&[1, 2, 3]).await;
}

#[tokio::test]
async fn up_migrates_without_any_one_directory() {
    for lost in 1..=3 {
        let mut cluster = OldCluster::unpack();
        fs::remove_dir_all(cluster.path(lost, "")).expect("it exists");
        cluster.up();
        cluster.compare(&[1, 2, 3]).await;
    }
}

#[test]
fn a_job_that_was_not_collected_is_named_and_keeps_its_files() {
    let mut cluster = OldCluster::unpack();
    cluster.configure(3, "[mapreduce]\nenabled = true");
    let printed = cluster.expect("migrate", 0);
    assert!(printed.contains("job 2 was not collected") && !printed.contains("job 1"), "{printed}");
    cluster.up();
    let mr = |words: &[&str]| run(quorate(&cluster.reserved.addresses, words).args(["--timeout", "60s"]));
    let (_, jobs, _) = mr(&["mr", "list"]);
    let rows: Vec<Vec<&str>> =
        jobs.lines().skip(1).map(|row| row.split_whitespace().take(2).collect()).collect();
    assert_eq!(rows, [["2", "unreadable"]]);
    assert!((1..=3).any(|node| cluster.path(node, "mapreduce/job-2/reduce-0.1").exists()));
    assert_eq!(mr(&["mr", "cancel", "2"]).0, Some(0));
}

#[tokio::test]
async fn the_commands_on_separate_machines_migrate_together() {
    let (mut cluster, certificates) = (OldCluster::unpack(), Certificates::create());
    let before = cluster.files();
    let waited = cluster.expect("migrate --id 2 --timeout 300ms", 3);
    assert!(
        waited.contains("run `quorate migrate` there, too") && waited.contains("--without 3"),
        "{waited}"
    );
    assert!(cluster.files() == before, "nothing is changed");

    let printed =
        cluster.migrate_each(&[1, 2, 3], &format!(" --certificates {}", certificates.node().display()));
    assert!(printed[1].contains("group 1 from n2") && printed[1].contains("group 2 from n3"), "{printed:?}");
    assert_eq!(cluster.expect("migrate --id 1", 0), "nothing to migrate\n");
    for node in 1..=3 {
        assert!(!cluster.path(node, "members").exists() && !cluster.path(node, "migration").exists());
        cluster.start(&format!("node --id {node}"));
    }
    cluster.compare(&[1, 2, 3]).await;
}

#[tokio::test]
async fn a_lost_machine_is_left_out_and_replaced() {
    let mut cluster = OldCluster::unpack();
    let printed = cluster.migrate_each(&[1, 3], " --without 2");
    assert!(printed[0].contains("n2 was left out") && printed[0].contains("--replace 2"), "{printed:?}");
    let late = cluster.expect("migrate", 65);
    assert!(late.contains("n2 was left out of the migration; its data is unchanged"), "{late}");
    cluster.up();
    cluster.compare(&[1, 3]).await;

    let spare = Reserved::addresses(1);
    let words = [
        "node",
        "--join",
        &cluster.reserved.addresses[0],
        "--address",
        &spare.addresses[0],
        "--replace",
        "2",
    ];
    let mut join = quorate(&[], &words);
    join.arg("--data").arg(cluster.dir.path().join("new")).stderr(Stdio::null());
    cluster.processes.push(join.spawn().expect("the binary starts"));
    let words = ["get", "newest", "--consistency", "stale", "--node", "4"];
    let has_data = async || run(&mut quorate(&cluster.reserved.addresses, &words)).0 == Some(0);
    wait_until("the new node to get the data", has_data).await;
}

#[tokio::test]
async fn a_migration_that_stops_at_any_step_is_completed() {
    // A directory in the place of a file makes the step fail that writes it: before the plan is stored, before the old
    // version is locked out, after the old files are deleted, and after the first directory is migrated.
    let mut cluster = OldCluster::unpack();
    let steps =
        [(2, "migration.tmp"), (2, "identity.toml.tmp"), (2, "cluster-map.tmp"), (1, "cluster-map.tmp")];
    let before = cluster.files();
    for (step, (node, name)) in steps.into_iter().chain([(3, "migration.tmp")]).enumerate() {
        fs::create_dir(cluster.path(node, name)).expect("it is free");
        cluster.expect("migrate", 3);
        fs::remove_dir(cluster.path(node, name)).expect("it is empty");
        let now = cluster.files();
        let is_intact = before.iter().all(|(path, bytes)| now.get(path) == Some(bytes));
        assert_eq!(is_intact, step < 2, "the old files at {name} of n{node}");
        if name == "cluster-map.tmp" {
            let refused = cluster.expect(&format!("node --id {node}"), 2);
            assert!(refused.contains("is partly migrated: repeat `quorate migrate`"), "{refused}");
        }
    }
    // n1 and n2 are migrated, and serve their copy again.
    cluster.migrate_each(&[1, 2, 3], "");
    cluster.up();
    cluster.compare(&[1, 2, 3]).await;
}

#[test]
fn a_node_whose_old_data_has_changed_does_not_adopt_an_earlier_migration() {
    let cluster = OldCluster::unpack();
    // The last frame of n3 has one entry. It appears only after n2 is migrated, as if the old version had run since.
    let files =
        fs::read_dir(cluster.path(3, "log")).expect("a directory").flatten().map(|entry| entry.path());
    let segment = files.filter(|path| path.extension().is_some_and(|found| found == "wal")).max();
    let segment = segment.expect("there is a log");
    let later = fs::read(&segment).expect("a file");
    let seq = |block: &usize| u64::from_le_bytes(later[block + 8..][..8].try_into().expect("8 bytes"));
    let blocks = (4096..later.len()).step_by(4096).filter(|block| seq(block) < 1 << 32);
    let mut earlier = later.clone();
    earlier[blocks.max_by_key(seq).expect("a frame") + 4] ^= 1;
    fs::write(&segment, earlier).expect("it can be written");
    fs::create_dir(cluster.path(1, "migration.tmp")).expect("it is free");
    cluster.expect("migrate", 3);
    fs::remove_dir(cluster.path(1, "migration.tmp")).expect("it is empty");
    fs::write(&segment, &later).expect("it can be written");

    let refused = cluster.expect("migrate", 65);
    assert!(refused.contains("n3 has other data than when the migration began"), "{refused}");
    assert!(fs::read(&segment).expect("it is kept") == later);
}

#[test]
fn a_migration_that_could_lose_data_is_refused_and_changes_nothing() {
    type Case = (fn(&OldCluster), i32, &'static str);
    let cases: [Case; 8] = [
        (
            |cluster| (2..=3).for_each(|node| fs::remove_dir_all(cluster.path(node, "")).expect("it exists")),
            65,
            "needs the data of at least 2 of the 3 nodes",
        ),
        (|cluster| damage(&cluster.path(1, "log"), "wal", 4096 + 20), 65, "the data of n1 is damaged"),
        (|cluster| damage(&cluster.path(2, "snapshots"), "snap", 200), 65, "the data of n2 is damaged"),
        (
            |cluster| fs::remove_dir_all(cluster.path(3, "log")).expect("it exists"),
            65,
            "all segments are missing",
        ),
        (
            |cluster| fs::remove_file(cluster.path(3, "identity.toml")).expect("it exists"),
            65,
            "n3 is damaged",
        ),
        (|cluster| cluster.configure(1, ""), 2, "the configuration has the nodes n1, but"),
        (|cluster| cluster.configure(3, "shards = 4"), 2, "a migrated cluster has one shard"),
        (
            |cluster| drop(fs::copy(cluster.path(1, "identity.toml"), cluster.path(2, "identity.toml"))),
            65,
            "it is segment",
        ),
    ];
    for (spoil, code, text) in cases {
        let cluster = OldCluster::unpack();
        spoil(&cluster);
        let before = cluster.files();
        let refused = cluster.expect("up", code);
        assert!(refused.contains(text), "{refused}");
        assert!(cluster.files() == before, "{text}");
    }
}
