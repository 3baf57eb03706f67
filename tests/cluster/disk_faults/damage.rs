//! Damaged and deleted files: what a running node repairs, what a start and a check refuse, and what a salvage saves.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use common::wait::wait_until;
use common::writers::Writers;
use common::{Cluster, quorate, run};
use futures_util::future::select_all;
use quorate::Client;
use quorate::internal::logic::kv::op::{Command, LogCommand, Op};
use quorate::internal::logic::raft::entry::{Entry, Payload};
use quorate::internal::storage::{Batch, Log, LogOptions, RealDisk};
use quorate::logic::ids::{NodeId, ShardId};
use serde_json::{Value, json};

const FIRST: NodeId = NodeId(1);
const SCRUBS: &str = "[scrub]\ninterval_ms = 100\n";
const SMALL_FILES: &str = "[storage]\nsegment_bytes = 1048576\nsnapshot_after_log_bytes = 65536\n";

/// Returns the files below a directory, with their contents.
pub(crate) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else if let Ok(bytes) = fs::read(&path) {
            found.insert(path, bytes);
        }
    }
    found
}

/// Returns where a text occurs in the files whose names have this ending.
pub(crate) fn find(dir: &Path, ending: &str, text: &str) -> Vec<(PathBuf, usize)> {
    let named = files(dir).into_iter().filter(|(path, _)| path.to_string_lossy().ends_with(ending));
    let pattern = regex::bytes::Regex::new(&regex::escape(text)).expect("a literal");
    let place = |bytes: &[u8]| pattern.find_iter(bytes).last().map(|found| found.start());
    named.filter_map(|(path, bytes)| Some((path, place(&bytes)?))).collect()
}

/// Flips a bit of a text in the files that have it. Returns whether there are any.
pub(crate) fn flip(dir: &Path, ending: &str, text: &str) -> bool {
    let write = |(path, at): &(PathBuf, usize)| {
        fs::File::options().write(true).open(path)?.write_all_at(&[text.as_bytes()[0] ^ 1], *at as u64)
    };
    // A running node may just have replaced a file.
    find(dir, ending, text).iter().filter(|place| write(place).is_ok()).count() > 0
}

pub(crate) fn text_of(path: &Path) -> &str {
    path.to_str().expect("a plain name")
}

/// Runs a command that needs no cluster, checks its exit code, and returns its output.
pub(crate) fn offline(words: &[&str], expected_code: i32) -> String {
    let (code, stdout, stderr) = run(quorate(&[], words).env_remove("QUORATE_ENDPOINTS"));
    assert_eq!(code, Some(expected_code), "{words:?}: {stdout}{stderr}");
    stdout + &stderr
}

async fn client(cluster: &Cluster) -> Client {
    cluster.client().await.with_deadline(Duration::from_secs(60))
}

async fn fill(client: &Client, numbers: Range<u32>, bytes: usize) {
    for number in numbers {
        client
            .put(format!("key-{number:03}"), format!("value-{number:03}{}", "x".repeat(bytes)))
            .await
            .expect("written");
    }
}

async fn numbers(cluster: &Cluster) -> Vec<u32> {
    let records =
        client(cluster).await.pages(quorate::internal::logic::kv::op::Range::prefix("key-")).all().await;
    let number =
        |value: &[u8]| String::from_utf8_lossy(&value[..9]).replace("value-", "").parse().expect("intact");
    records.expect("the cluster serves").iter().map(|record| number(&record.value)).collect()
}

async fn stop(cluster: &Cluster, node: NodeId) {
    assert!(cluster.signal(node, libc::SIGTERM));
    assert_eq!(cluster.ended(node).await, Some(0));
}

/// Returns the report of a salvage, and the numbers in a cluster to which its file was restored.
async fn salvage(dirs: &[&Path], flags: &[&str], expected_code: i32) -> (Value, Vec<u32>) {
    let contents = || dirs.iter().map(|dir| files(dir)).collect::<Vec<_>>();
    let before = contents();
    let target = tempfile::tempdir().expect("a directory");
    let file = target.path().join("saved");
    let mut words = [&["salvage", "--json", text_of(&file)], flags].concat();
    words.extend(dirs.iter().map(|dir| text_of(dir)));
    let report = serde_json::from_str(&offline(&words, expected_code)).expect("JSON");
    assert!(contents() == before, "the sources have changed");
    let new = Cluster::start_without_launcher(1, "").await;
    let (code, _, stderr) =
        run(&mut quorate(&new.addresses, &["restore", text_of(&file), "--timeout", "60s"]));
    assert_eq!(code, Some(0), "{stderr}");
    (report, numbers(&new).await)
}

#[tokio::test]
async fn rot_in_the_last_write_of_one_node_does_not_erase_it_everywhere() {
    let cluster = Cluster::start_without_launcher(3, "").await;
    let client = client(&cluster).await;
    let leader = cluster.leader(&client).await;
    let others: Vec<_> = cluster.nodes().filter(|node| *node != leader).collect();
    stop(&cluster, others[0]).await;
    fill(&client, 0..1, 0).await;
    stop(&cluster, others[1]).await;
    stop(&cluster, leader).await;
    let dir = cluster.data_dir(others[1]);
    assert!(flip(&dir, ".wal", "value-000"));
    assert!(offline(&["check", text_of(&dir)], 65).contains("quorate salvage"));
    others.iter().for_each(|node| cluster.start_node(*node));
    let read = client.with_deadline(Duration::from_secs(3)).get("key-000").await;
    assert!(read.is_err(), "these two must not form a majority: {read:?}");
    cluster.start_node(leader);
    assert_eq!(numbers(&cluster).await, [0]);
}

/// Damages the files of a single node while it runs, and restarts it after each repair.
async fn repair_everything(shards: u32) {
    let mut cluster = Cluster::start_sharded(shards, &[1], &format!("{SCRUBS}{SMALL_FILES}")).await;
    let dir = cluster.data_dir(FIRST);
    let client = client(&cluster).await;
    fill(&client, 0..40, 20_000).await;
    let delete = |ending: &str| {
        let named = files(&dir).into_keys().filter(|path| text_of(path).ends_with(ending));
        named.filter(|path| fs::remove_file(path).is_ok()).count() > 0
    };
    let faults: [&dyn Fn() -> bool; 8] = [
        &|| flip(&dir, ".wal", "value-039"),
        &|| flip(&dir, ".snap", "value-000"),
        &|| flip(&dir, "identity.toml", "store"),
        &|| flip(&dir, "cluster-map", "address"),
        &|| delete(".snap"),
        &|| delete(".wal"),
        &|| delete("identity.toml"),
        &|| delete("cluster-map"),
    ];
    for (number, fault) in faults.iter().enumerate() {
        let seen = cluster.log().len();
        // The node must see all of a fault at once.
        assert!(cluster.signal(FIRST, libc::SIGSTOP) && fault() && cluster.signal(FIRST, libc::SIGCONT));
        let is_repaired = async || cluster.log()[seen..].contains("damage repaired").then_some(());
        cluster.wait_for(&format!("repair {number}"), is_repaired).await;
        // The next fault hits a snapshot that no entry follows.
        if number > 0 {
            cluster.kill_node(FIRST);
            assert!(!offline(&["check", text_of(&dir)], 0).contains("damaged"));
            cluster.start_node(FIRST);
        }
        assert_eq!(numbers(&cluster).await, Vec::from_iter(0..40));
    }
}

#[tokio::test]
async fn a_single_node_repairs_its_files_from_memory() {
    repair_everything(1).await;
}

#[tokio::test]
async fn a_single_node_with_many_shards_repairs_its_files_from_memory() {
    repair_everything(4).await;
}

#[tokio::test]
async fn busy_nodes_find_no_damage_until_all_of_them_have_some() {
    let mut cluster =
        Cluster::start_without_launcher(3, &format!("[scrub]\ninterval_ms = 1\n{SMALL_FILES}")).await;
    let client = client(&cluster).await;
    let writers = Writers::start(&cluster, 4, Duration::ZERO).await;
    fill(&client, 0..200, 30_000).await;
    writers.finish(&cluster).await;
    fill(&client, 200..201, 0).await;
    assert!(!cluster.log().contains("damage"), "{}", cluster.log());
    for node in cluster.nodes() {
        wait_until("the write", async || flip(&cluster.data_dir(node), ".wal", "value-200")).await;
    }
    let are_repaired = async || (cluster.log().matches("damage repaired").count() >= 3).then_some(());
    cluster.wait_for("three repairs", are_repaired).await;
    for node in cluster.nodes() {
        cluster.kill_node(node);
        offline(&["check", text_of(&cluster.data_dir(node))], 0);
    }
    cluster.nodes().for_each(|node| cluster.start_node(node));
    assert_eq!(numbers(&cluster).await, Vec::from_iter(0..201));
}

#[tokio::test]
async fn a_node_whose_directory_is_deleted_stops() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let dir = cluster.data_dir(FIRST);
    wait_until("the deletion", async || fs::remove_dir_all(&dir).is_ok()).await;
    assert_eq!(cluster.ended(FIRST).await, Some(70));
    assert!(!dir.exists());
}

#[tokio::test]
async fn a_salvage_stops_at_a_lost_entry_unless_it_is_told_to_go_on() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let dir = cluster.data_dir(FIRST);
    let client = client(&cluster).await;
    fill(&client, 0..10, 0).await;
    let unused = dir.with_file_name("unused");
    assert!(offline(&["salvage", text_of(&unused), text_of(&dir)], 3).contains("in use"));
    stop(&cluster, FIRST).await;
    assert!(
        flip(&dir, "identity.toml", "store")
            && flip(&dir, "cluster-map", "address")
            && flip(&dir, ".wal", "QUORWAL")
    );
    assert_eq!(salvage(&[&dir], &[], 0).await.1, Vec::from_iter(0..10));

    assert!(flip(&dir, ".wal", "value-004"));
    let (report, saved) = salvage(&[&dir], &[], 65).await;
    assert_eq!(saved, [0, 1, 2, 3]);
    assert_eq!(report["shards"][0]["has_more"], true);
    let lost = report["shards"][0]["index"].as_u64().expect("a number") + 1;
    assert!(flip(&dir, ".wal", "value-009"));
    let (report, saved) = salvage(&[&dir], &["--past-gaps"], 65).await;
    assert_eq!(saved, [0, 1, 2, 3, 5, 6, 7, 8]);
    let missing = report["shards"][0]["missing"].as_array().expect("a list");
    assert!(missing[0].to_string().contains(&format!(" {lost}")) && missing.len() > 1, "{report}");
}

#[tokio::test]
async fn a_salvage_stops_before_an_entry_that_it_cannot_decode_unless_it_is_told_to_go_on() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let dir = cluster.data_dir(FIRST);
    fill(&client(&cluster).await, 0..3, 0).await;
    stop(&cluster, FIRST).await;
    let append = |command: Bytes| {
        let disk = Arc::new(RealDisk::open(dir.join("log")).expect("the node has stopped"));
        let (mut log, recovered) = Log::open(disk, LogOptions::new(FIRST)).expect("it is intact");
        let last = recovered.shards[&ShardId(1)].last();
        let entry = Entry { index: last.index + 1, term: last.term, payload: Payload::Command(command) };
        log.append(&[Batch { entries: vec![entry], ..Batch::new(ShardId(1)) }]).expect("it is written");
        last.index + 1
    };
    let unreadable = append("?".into());
    let saved = async |flags: &[&str]| {
        let (report, numbers) = salvage(&[&dir], flags, 65).await;
        let shard = &report["shards"][0];
        let (first, rest) =
            shard["missing"].as_array().expect("a list").split_first().expect("one is missing");
        assert!(
            first.to_string().contains(&format!("entry {unreadable}, which this version cannot read")),
            "{first}"
        );
        (numbers, json!(rest), shard["has_more"] == true)
    };
    assert_eq!(saved(&[]).await, (vec![0, 1, 2], json!([]), false));
    let later = append(LogCommand::new(0, None, Command::Do(Op::put("key-003", "value-003"))).encode());
    assert_eq!(saved(&[]).await, (vec![0, 1, 2], json!([format!("entry {later}")]), true));
    assert_eq!(saved(&["--past-gaps"]).await, (vec![0, 1, 2, 3], json!([]), false));
}

#[tokio::test]
async fn a_salvage_fills_the_gaps_of_one_directory_from_another() {
    let cluster = Cluster::start_sharded(3, &[1, 1, 1], "").await;
    let client = client(&cluster).await;
    fill(&client, 0..5, 0).await;
    stop(&cluster, FIRST).await;
    fill(&client, 5..30, 0).await;
    let dirs: Vec<_> = cluster.nodes().map(|node| cluster.data_dir(node)).collect();
    for (node, value) in [(NodeId(2), "value-007"), (NodeId(3), "value-012")] {
        stop(&cluster, node).await;
        assert!(flip(&cluster.data_dir(node), ".wal", value));
    }
    let (report, saved) = salvage(&[&dirs[0], &dirs[1], &dirs[2]], &[], 0).await;
    assert_eq!(saved, Vec::from_iter(0..30), "{report}");

    let other = Cluster::start_without_launcher(1, "").await;
    stop(&other, FIRST).await;
    let foreign = other.data_dir(FIRST);
    let unused = foreign.with_file_name("unused");
    let refusal = offline(&["salvage", text_of(&unused), text_of(&dirs[0]), text_of(&foreign)], 2);
    assert!(refusal.contains("different clusters"), "{refusal}");
}

#[tokio::test]
async fn a_salvage_finishes_the_transactions_that_a_crash_has_interrupted() {
    let mut cluster = Cluster::start_sharded(4, &[1], "").await;
    let client = client(&cluster).await;
    let put =
        |number| Op::put(Bytes::from(format!("key-{number:03}")), Bytes::from(format!("value-{number:03}")));
    let write = async |batch: u32| {
        client.batch((10 * batch..10 * batch + 10).map(put).collect()).await.expect("written");
    };
    write(0).await;
    // The node is killed at the first answer, while the others are at all stages.
    select_all((1..100).map(|batch| Box::pin(write(batch)))).await;
    cluster.kill_node(FIRST);
    let (_, saved) = salvage(&[&cluster.data_dir(FIRST)], &[], 0).await;
    let is_whole = saved.chunk_by(|one, next| one / 10 == next / 10).all(|batch| batch.len() == 10);
    assert!(is_whole && saved.len() >= 20, "{saved:?}");
}

#[tokio::test]
async fn a_salvage_names_the_keys_that_a_damaged_snapshot_has_lost() {
    let cluster = Cluster::start_without_launcher(1, SMALL_FILES).await;
    let dir = cluster.data_dir(FIRST);
    fill(&client(&cluster).await, 0..100, 100_000).await;
    let is_only_in_snapshot =
        async || find(&dir, ".wal", "value-000").is_empty() && !find(&dir, ".snap", "value-050").is_empty();
    wait_until("a compaction", is_only_in_snapshot).await;
    stop(&cluster, FIRST).await;
    assert!(flip(&dir, ".snap", "value-000") && flip(&dir, ".snap", "value-030"));
    let (report, saved) = salvage(&[&dir], &["--past-gaps"], 65).await;
    let gaps: Vec<_> = saved.windows(2).filter(|pair| pair[0] + 1 != pair[1]).collect();
    assert!(gaps.len() == 1 && saved.len() > 70 && saved.last() == Some(&99), "{saved:?} {report}");
    let missing = report["shards"][0]["missing"].to_string();
    for number in [saved[0], gaps[0][0], gaps[0][1]] {
        assert!(missing.contains(&format!("key-{number:03}")), "{number}: {missing}");
    }
}
