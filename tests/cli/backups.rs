//! Directories of backups: `--keep`, `--list` and `--latest`, and the age of the last backup. `tests/buckets` tests
//! backups in a bucket.

use std::fs;
use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use common::wait::{wait_for, wait_until};
use common::{Cluster, Shell, project_file, quorate};
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};

/// Returns a shell for lines with the arguments of `quorate`.
fn operator_of(cluster: &Cluster) -> Shell {
    Shell::new(command).calling(&cluster.addresses)
}

fn command(line: &str) -> Command {
    let patience =
        if line.starts_with("check") || line.contains("--timeout") { "" } else { " --timeout 60s" };
    let line = format!("{line}{patience}");
    quorate(&[], &Vec::from_iter(line.split(' ')))
}

trait Operator {
    fn json(&self, line: &str) -> Value;
    /// Takes a backup. Returns its file, and the number of older backups that the command deleted.
    fn back_up(&self, keep: usize) -> (String, usize);
}

impl Operator for Shell {
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"))).expect("it is JSON")
    }

    fn back_up(&self, keep: usize) -> (String, usize) {
        let done = self.json(&format!("backup backups/ --keep {keep}"));
        let deleted = done["deleted"].as_array().expect("it is a list").len();
        (done["file"].as_str().expect("it is a text").to_owned(), deleted)
    }
}

/// Stops a cluster of one node, and starts it again without its data.
async fn found_again(cluster: &mut Cluster) {
    cluster.kill_node(NodeId(1));
    fs::remove_dir_all(cluster.data_dir(NodeId(1))).expect("the directory can be deleted");
    cluster.start_node(NodeId(1));
    cluster.settled(&cluster.client().await).await;
}

#[tokio::test]
async fn a_cluster_that_is_founded_again_spares_the_backups_with_the_data() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    operator.run("put config old");
    assert_eq!([(); 2].map(|()| operator.back_up(2).1), [0, 0]);
    operator.run("put config precious");
    let (good, deleted) = operator.back_up(2);
    assert_eq!(deleted, 1);
    assert_eq!(operator.json("check backups --latest")["file"], *good);

    found_again(&mut cluster).await;
    // An application writes its defaults to the new cluster, so that neither keys nor revisions tell the clusters
    // apart.
    (0..5).for_each(|_| drop(operator.run("put config default")));
    assert_eq!([(); 3].map(|()| operator.back_up(1).1), [0, 1, 1]);
    let (_, _, warning) = operator.attempt("backup backups --keep 1");
    assert!(warning.contains("also has 2 backups that the new one does not replace"), "{warning}");
    let listed = operator.json("backup backups/ --list");
    let series: Vec<_> =
        listed["backups"].as_array().expect("a list").iter().map(|it| &it["series"]).collect();
    assert_eq!(series, [1, 1, 2]);

    found_again(&mut cluster).await;
    operator.fails("restore backups/ --latest", 1, good.trim_start_matches("backups/"));
    assert_eq!(operator.run("range --count"), "0\n");
    operator.run(&format!("restore {good}"));
    assert_eq!(operator.run("get config"), "precious");
}

#[tokio::test]
async fn a_named_backup_replaces_only_an_earlier_backup_of_its_cluster() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    operator.write("db.backup", "");
    for value in ["old", "precious"] {
        operator.run(&format!("put config {value}"));
        operator.run("backup db.backup");
    }
    operator.write("cluster.toml", "[cluster]");
    operator.fails("backup cluster.toml", 1, "is not a complete backup");
    assert_eq!(operator.read("cluster.toml"), "[cluster]");
    operator.fails("backup list", 2, "--list");
    assert!(!operator.path("list").exists());
    operator.run("del config");
    operator.fails("backup db.backup", 1, "the cluster is now empty");

    found_again(&mut cluster).await;
    (0..5).for_each(|_| drop(operator.run("put config default")));
    operator.fails("backup db.backup", 1, "a backup with 1 key of another cluster");
    assert_eq!(operator.run("get config --backup db.backup"), "precious");
    let in_berlin = operator.with("TZ", "CET-1CEST,M3.5.0,M10.5.0/3");
    in_berlin.fails("get config --backup backups/ --at 2026-10-25T02:30", 2, "when the clocks change");
    let mistyped = operator.with("TZ", "Europe/Berlni");
    mistyped.fails("restore backups/ --at 2026-10-25T14:30", 2, "names no time zone");
    mistyped.fails("restore backups/ --at 2026-10-25T14:30Z", 2, "backups");
}

#[tokio::test]
async fn a_restore_leaves_out_the_keys_whose_time_to_live_has_ended_since() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    operator.run("put session long --ttl 1h");
    wait_until("a backup with both keys", async || {
        operator.run("put token short --ttl 3s");
        operator.json("backup db.backup")["keys"] == 2
    })
    .await;
    found_again(&mut cluster).await;
    wait_until("the time to live to end", async || operator.json("restore db.backup --check")["keys"] == 1)
        .await;
    assert_eq!(operator.json("restore db.backup --check --old-ttls")["keys"], 2);
    let warnings = operator.json("restore db.backup")["warnings"].to_string();
    assert!(warnings.contains("--old-ttls"), "{warnings}");
    assert_eq!(operator.run("range"), "session\tlong\n");
}

#[tokio::test]
async fn a_cluster_that_has_lost_all_its_keys_spares_the_backups_with_them() {
    let cluster = Cluster::start_sharded(2, &[1], "").await;
    let operator = operator_of(&cluster);
    operator.run("put app/a precious");
    operator.run("put app/b precious");
    let (good, _) = operator.back_up(1);
    operator.run("del --prefix app/");
    operator.run("put heartbeat here");
    assert_eq!([(); 2].map(|()| operator.back_up(1).1), [0, 1]);
    operator.ends("restore backups/ --latest --prefix app/ --yes", 1);
    operator.run(&format!("restore file://{} --prefix app/ --yes", operator.path(&good).display()));
    assert_eq!(operator.run("get app/a"), "precious");

    let (newest, _) = operator.back_up(1);
    operator.fails("check backups --latest", 1, "move the backups of the other series");
    fs::rename(operator.path(&good), operator.path("moved.backup")).expect("it can be moved");
    assert_eq!(operator.json("check backups --latest")["file"], *newest);
}

#[tokio::test]
async fn the_warnings_follow_a_loss_from_its_repair_to_the_deletion_of_its_backup() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let back_up = || operator.json("backup backups/ --keep 1")["warnings"].to_string();
    ["app/a", "app/b", "other"].iter().for_each(|key| drop(operator.run(&format!("put {key} precious"))));
    let (good, _) = operator.back_up(1);
    operator.run("del --prefix app/");
    let warning = back_up();
    let advice = warning.split('`').nth(1).and_then(|command| command.strip_prefix("quorate "));
    let advice = advice.expect("it names a command").replace(" --json", "").replace("''", "");
    operator.run(&format!("{advice} --yes"));
    assert_eq!(operator.run("get app/a"), "precious");

    assert!(back_up().contains(&format!("spares {good} only until the next fall")));
    assert_eq!(back_up(), "[]");
    let checked = operator.json("check backups/ --latest");
    assert_eq!((&checked["warnings"], &checked["spared"]), (&json!([]), &json!([good])));
    let (_, _, stderr) = operator.attempt("check backups/ --latest");
    assert!(stderr.contains("has risen again") && !stderr.contains("restore"), "{stderr}");

    let (second, _) = operator.back_up(1);
    operator.run("del --prefix app/");
    let warning = back_up();
    assert!(warning.contains(&format!("deletes {good} with 3 keys, which it had spared")), "{warning}");
    assert!(
        warning.contains(&format!("moving {} and all earlier", &second["backups/".len()..])),
        "{warning}"
    );
    fs::rename(operator.path(&second), operator.path("moved.backup")).expect("it can be moved");
    assert_eq!(back_up(), "[]");
}

#[tokio::test]
async fn a_damaged_backup_is_not_spared_in_place_of_a_good_one() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    ["app/a", "app/b", "other"].iter().for_each(|key| drop(operator.run(&format!("put {key} precious"))));
    let [oldest, good, damaged] = [(); 3].map(|()| operator.back_up(3).0);
    let mut bytes = fs::read(operator.path(&damaged)).expect("the file can be read");
    let value = bytes.windows(8).position(|part| part == b"precious").expect("it has the value");
    bytes[value] ^= 1;
    fs::write(operator.path(&damaged), bytes).expect("the file can be written");
    operator.run("del --prefix app/");
    for _ in 0..2 {
        let done = operator.json("backup backups/ --keep 1");
        assert_eq!(done["spared"], json!([good]));
        assert!(done["warnings"].to_string().contains(&format!("{damaged} replaces no other")), "{done}");
    }
    assert_eq!([oldest, good, damaged].map(|file| operator.path(&file).exists()), [false, true, true]);
}

#[tokio::test]
async fn the_backup_before_a_large_fall_is_spared_and_named() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    // In the first case, a key of bookkeeping survives. In the second, all keys have a time to live.
    for (directory, option, survivor) in [("kept", "", "compact_rev_key"), ("expiring", " --ttl 1h", "app/c")]
    {
        operator.run("del --prefix compact_");
        for key in ["app/a", "app/b", survivor] {
            operator.run(&format!("put {key} precious{option}"));
        }
        let back_up = format!("backup {directory}/ --keep 1");
        let good = operator.json(&back_up)["file"].as_str().expect("it is a text").to_owned();
        let names_it = |warning: &str| warning.contains(&format!("spares {good} with 3 keys"));
        operator.run("del --prefix app/");
        let (_, stdout, stderr) = operator.attempt(&back_up);
        assert!(stdout.contains(&format!("\nspared {good}: ")) && names_it(&stderr), "{stdout}{stderr}");
        let done = operator.json(&back_up);
        assert_eq!((&done["spared"], done["deleted"].as_array().map(Vec::len)), (&json!([good]), Some(1)));

        let list = format!("backup {directory}/ --list");
        let listed = operator.json(&list);
        assert_eq!([0, 1].map(|at| &listed["backups"][at]["spared"]), [true, false]);
        assert!(operator.run(&list).contains(".backup is spared: the last backup before a fall from 3 keys"));

        let (code, _, stderr) =
            operator.attempt(&format!("restore {directory}/ --latest --prefix app/ --yes"));
        assert!(names_it(&stderr), "{code:?} {stderr}");
        operator.run("del --prefix compact_");
        for command in ["check", "restore --check", "restore"] {
            let (code, stdout, stderr) = operator.attempt(&format!("{command} {directory}/ --latest --json"));
            assert!(code == Some(0) && names_it(&stderr), "{command}: {stderr}");
            let result: Value = serde_json::from_str(&stdout).expect("it is JSON");
            assert!(result["warnings"][0].as_str().is_some_and(names_it), "{result}");
            assert_eq!(result["spared"], json!([good]));
        }
    }
}

#[tokio::test]
async fn a_cluster_keeps_its_backups_in_one_series_when_all_its_disks_are_replaced() {
    let mut cluster = Cluster::start_sharded(2, &[1, 1, 1], "").await;
    let operator = operator_of(&cluster);
    let is_healthy = async || operator.attempt("status").0 == Some(0);
    operator.run("put config precious");
    wait_until("the cluster to be healthy", is_healthy).await;
    operator.back_up(1);
    let client = cluster.client().await;
    let store_of = async |node| client.cluster_at(u64::MAX).await.ok().map(|map| map.nodes[&node].store);
    for node in cluster.nodes() {
        let old = cluster.wait_for("the map", async || store_of(node).await).await;
        cluster.kill_node(node);
        fs::remove_dir_all(cluster.data_dir(node)).expect("the directory can be deleted");
        cluster.start_node(node);
        wait_until("the node to heal", async || store_of(node).await.is_some_and(|new| new != old)).await;
        wait_until("the cluster to be healthy", is_healthy).await;
    }
    let (second, deleted) = operator.back_up(1);
    assert_eq!((deleted, &operator.json("check backups --latest")["file"]), (1, &json!(second)));
}

#[tokio::test]
async fn a_stale_backup_of_a_lagging_replica_is_not_the_latest_and_begins_no_series() {
    let mut cluster = Cluster::start_without_launcher(3, "").await;
    let operator = operator_of(&cluster);
    operator.run("put config old");
    cluster.settled(&cluster.client().await).await;
    cluster.kill_node(NodeId(3));
    operator.run("put config new");
    // A backup waits for a node that is down until its timeout.
    let back_up = async |options: &str| {
        let line = format!("backup backups/ --keep 1 --json --timeout 2s{options}");
        let attempt = async || serde_json::from_str::<Value>(&operator.attempt(&line).1).ok();
        wait_for("a backup", async || attempt().await.filter(|done| done["file"].is_string())).await
    };
    let good = back_up("").await;
    cluster.kill_node(NodeId(1));
    cluster.kill_node(NodeId(2));
    cluster.start_node(NodeId(3));
    let stale = back_up(" --stale").await;
    assert!(stale["warnings"].to_string().contains("--latest does not take this one"), "{stale}");
    assert_eq!(operator.json("check backups --latest")["file"], good["file"]);
    cluster.start_node(NodeId(1));
    cluster.start_node(NodeId(2));
    assert_eq!(operator.back_up(1).1, 2);
}

#[tokio::test]
async fn keys_are_read_and_restored_from_a_snapshot_of_etcd() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    // The snapshot contains overwritten and deleted keys. The JSON file is etcd's listing of the remaining keys.
    let snapshot = project_file("tests/cluster/etcd/snapshot.db");
    fs::copy(&snapshot, operator.path("etcd.db")).expect("it can be copied");
    let listed = fs::read(snapshot.with_extension("json")).expect("it can be read");
    let listed: Vec<Value> = serde_json::from_slice(&listed).expect("it is JSON");
    let read = operator.run("range --backup etcd.db --json");
    let read: Vec<Value> = read.lines().map(|line| serde_json::from_str(line).expect("it is JSON")).collect();
    let revisions: Vec<_> = listed.iter().map(|record| record["mod_revision"].clone()).collect();
    assert_eq!(Vec::from_iter(read.iter().map(|record| json!(record["modified"].to_string()))), revisions);

    let permanent = listed.iter().find(|record| record["lease"].is_null()).expect("there is one");
    let [key, value] = ["key", "value"].map(|field| {
        let bytes = BASE64_STANDARD.decode(permanent[field].as_str().expect("a text")).expect("base64");
        String::from_utf8(bytes).expect("UTF-8")
    });
    assert_eq!(operator.run(&format!("get {key} --backup etcd.db")), value);
    operator.run(&format!("restore etcd.db --prefix {key} --yes"));
    assert_eq!(operator.run(&format!("get {key}")), value);

    let sharded = Cluster::start_sharded(2, &[1], "").await;
    let operator = operator.calling(&sharded.addresses);
    operator.fails(&format!("restore etcd.db --prefix {key} --yes"), 2, "pass --port");
    operator.fails(&format!("restore etcd.db --port k8s --prefix {key} --yes"), 1, "{k8s}");
    operator.run(&format!("restore etcd.db --port k8s --prefix {{k8s}}{key} --yes"));
    assert_eq!(operator.run(&format!("get {{k8s}}{key}")), value);
    operator.run("backup own.backup");
    operator.fails("restore own.backup --port k8s --prefix k --yes", 2, "leave out --port");
}

#[tokio::test]
async fn files_that_prove_nothing_are_neither_deleted_nor_chosen() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    operator.run("put a 1");
    let (first, _) = operator.back_up(1);
    // The second file has no trailer, like the backups of earlier releases, and is older than the cluster.
    let kept = ["by-hand.backup", "quorate-20010101T000000Z.backup", "quorate-29990101T000000Z.backup"];
    let kept = kept.map(|name| format!("backups/{name}"));
    operator.run(&format!("backup {}", kept[0]));
    operator.run(&format!("backup {}", kept[1]));
    fs::write(operator.path(&kept[2]), "").expect("the file can be written");
    let of_killed = operator.path("backups/quorate-20020101T000000Z.backup.part");
    fs::write(&of_killed, "quorate backup 3\n").expect("the file can be written");

    let (second, deleted) = operator.back_up(1);
    assert_eq!((deleted, operator.path(&first).exists(), of_killed.exists()), (1, false, false));
    assert!(kept.iter().all(|file| operator.path(file).exists()));
    let table = operator.run("backup backups --list");
    let row = table.lines().find(|line| line.ends_with("20010101T000000Z.backup")).expect("it is listed");
    assert!(row.starts_with("2001-01-01 00:00:00Z") && table.contains("it is incomplete"), "{table}");

    fs::remove_file(operator.path(&kept[1])).expect("the file can be deleted");
    operator.fails("check backups --latest", 1, "the newest file cannot be read");
    fs::remove_file(operator.path(&kept[2])).expect("the file can be deleted");
    assert_eq!(operator.json("check backups --latest")["file"], *second);

    let mut bytes = fs::read(operator.path(&second)).expect("the file can be read");
    bytes[40] ^= 1;
    fs::write(operator.path(&second), bytes).expect("the file can be written");
    operator.fails("check backups --latest", 65, "--list");
    operator.ends("check backups", 65);
    operator.fails("range --backup backups", 65, &second);

    for (line, advice) in [
        ("backup monday.backup --keep 3", "need a directory"),
        ("backup - --keep 3", "need a directory"),
        ("backup s3:/bucket/db/ --keep 3", "s3://"),
        ("restore backups/", "--latest"),
        ("backup missing/ --list", "cannot list missing/"),
    ] {
        operator.fails(line, 2, advice);
    }
}

#[tokio::test]
async fn the_age_of_the_last_verified_backup_outlasts_a_restart() {
    let reserved = common::Reserved::addresses(1);
    let http = &reserved.addresses[0];
    let mut cluster = Cluster::start_without_launcher(1, &format!("[http]\naddress = \"{http}\"\n")).await;
    let operator = operator_of(&cluster);
    let metric = || {
        let mut stream = std::net::TcpStream::connect(http).expect("the port is open");
        let request = format!("GET /metrics HTTP/1.0\r\nHost: {http}\r\n\r\n");
        std::io::Write::write_all(&mut stream, request.as_bytes()).expect("the request is sent");
        let page = std::io::read_to_string(stream).expect("the page is text");
        assert!(page.contains("quorate_uptime_seconds"), "{page}");
        let value =
            page.lines().find_map(|line| line.strip_prefix("quorate_backup_verified_timestamp_seconds "));
        value.map(|value| (value.parse::<f64>().expect("it is a number") * 1000.0).round() as u64)
    };
    // Neither backup counts as verified: the first may be stale, and the second is not read back.
    operator.run("backup stale.backup --stale");
    assert!(quorate(&cluster.addresses, &["backup", "-"]).output().is_ok_and(|done| done.status.success()));
    assert!(operator.run("status").contains("the cluster has no verified backup yet"));
    assert_eq!((operator.json("status")["last_backup_unix_ms"].as_u64(), metric()), (None, None));

    operator.run("backup one.backup");
    let date = operator.json("status")["last_backup_unix_ms"].as_u64();
    assert!(date.is_some());
    cluster.kill_node(NodeId(1));
    cluster.start_node(NodeId(1));
    wait_until("the node to be healthy", async || operator.attempt("status").0 == Some(0)).await;
    let text = operator.run("status");
    assert!(text.contains("\nlast verified backup: ") && !text.contains("no verified backup"), "{text}");
    assert_eq!((operator.json("status")["last_backup_unix_ms"].as_u64(), metric()), (date, date));
}
