//! Nodes whose data directories are damaged, emptied or rolled back, and that are started with the same command.
//!
//! To see how long a heal takes with more data:
//! `QUORATE_HEAL_MIB=100 cargo test --test cluster ten_times -- --nocapture`

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use common::writers::Writers;
use common::{Cluster, Reserved, quorate, run};
use quorate::Client;
use quorate::internal::messages::admin::ShardStatus;
use quorate::internal::messages::admin::{AdminReply, AdminRequest};
use quorate::internal::messages::call::Action;
use quorate::internal::messages::client::Answer;
use quorate::logic::ids::NodeId;
use quorate::logic::ids::ShardId;

use crate::members::Machine;

const WAITS: &str = "waits for a working majority";

pub fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
    paths.sort();
    paths
}

fn last_segment(dir: &Path) -> PathBuf {
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "wal");
    files(&dir.join("log")).into_iter().rfind(is_segment).expect("a log has a segment")
}

fn flip_bit(path: &Path, offset: impl Fn(usize) -> usize) {
    let mut bytes = fs::read(path).expect("a file");
    let offset = offset(bytes.len());
    bytes[offset] ^= 1;
    fs::write(path, bytes).expect("written");
}

fn empty(dir: &Path) {
    fs::remove_dir_all(dir).expect("deleted");
}

pub fn save_volume(dir: &Path) {
    let copied = Command::new("cp").arg("-a").arg(dir).arg(dir.with_extension("saved")).status();
    assert!(copied.expect("cp runs").success());
}

pub fn roll_back(dir: &Path) {
    empty(dir);
    fs::rename(dir.with_extension("saved"), dir).expect("moved");
}

async fn wait_for_status(cluster: &Cluster, code: i32, words: &str) {
    let says = async || {
        let (found, output, _) = run(&mut quorate(&cluster.addresses, &["status"]));
        (found == Some(code) && output.contains(words)).then_some(())
    };
    cluster.wait_for(words, says).await;
}

async fn store_of(client: &Client, node: NodeId) -> u64 {
    client.cluster_at(u64::MAX).await.expect("the cluster answers").nodes[&node].store
}

/// Waits until the node has another directory than `old_store`, and votes in all shards.
async fn wait_until_healed(cluster: &Cluster, client: &Client, node: NodeId, old_store: u64) {
    let has_healed = async || {
        let map = client.cluster_at(u64::MAX).await.ok().filter(|map| map.nodes[&node].store != old_store)?;
        let shards = client.status(node).await.ok()?.shards;
        let votes = |replica: &ShardStatus| {
            replica.placement == map.placement(replica.shard).number
                && !replica.is_changing
                && replica.members.len() == 3
        };
        (shards.len() == map.all_shards().count() && shards.iter().all(votes)).then_some(())
    };
    cluster.wait_for("the node to heal", has_healed).await;
}

async fn damage_and_heal(cluster: &mut Cluster, client: &Client, node: NodeId, damage: fn(&Path)) {
    let old_store = store_of(client, node).await;
    cluster.kill_node(node);
    damage(&cluster.data_dir(node));
    let started = Instant::now();
    cluster.start_node(node);
    wait_until_healed(cluster, client, node, old_store).await;
    println!("{node} votes again after {:.1?}", started.elapsed());
}

#[tokio::test]
async fn nodes_heal_ten_times_in_turn_under_load() {
    let damages: [fn(&Path); 10] = [
        empty,
        |dir| flip_bit(&last_segment(dir), |_| 20),
        |dir| fs::write(last_segment(dir), "").expect("cut"),
        |dir| fs::remove_file(last_segment(dir)).expect("deleted"),
        |dir| empty(&dir.join("log")),
        |dir| flip_bit(&dir.join("cluster-map"), |length| length - 9),
        |dir| fs::remove_file(dir.join("cluster-map")).expect("deleted"),
        |dir| flip_bit(&dir.join("identity.toml"), |length| length - 5),
        |dir| fs::remove_file(dir.join("identity.toml")).expect("deleted"),
        empty,
    ];
    let mut cluster = Cluster::start_without_launcher(3, "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let mebibytes: usize =
        std::env::var("QUORATE_HEAL_MIB").map_or(1, |text| text.parse().expect("a number"));
    for number in 0..8 * mebibytes {
        client.put(format!("ballast/{number}"), vec![7; 128 << 10]).await.expect("it is acknowledged");
    }
    let writers = Writers::start(&cluster, 4, Duration::from_millis(10)).await;
    for (damage, node) in damages.into_iter().zip([1, 2, 3].map(NodeId).into_iter().cycle()) {
        damage_and_heal(&mut cluster, &client, node, damage).await;
        writers.wait_for_writes_since(Instant::now()).await;
        assert_eq!(
            files(&cluster.data_dir(node).join("set-aside")).len(),
            1,
            "only the newest files are kept"
        );
    }
    writers.finish(&cluster).await;
    cluster.settled(&client).await;
    let is_healthy = async || (run(&mut quorate(&cluster.addresses, &["status"])).0 == Some(0)).then_some(());
    cluster.wait_for("a status without alarms", is_healthy).await;
}

#[tokio::test]
async fn a_node_with_several_shards_heals_until_it_reaches_its_limit() {
    let mut cluster = Cluster::start_sharded(4, &[1, 1, 1], "[healing]\nmax_per_day = 2\n").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let node = NodeId(2);
    cluster.kill_node(node);
    save_volume(&cluster.data_dir(node));
    cluster.start_node(node);
    let writers = Writers::start(&cluster, 4, Duration::from_millis(10)).await;
    damage_and_heal(&mut cluster, &client, node, empty).await;
    damage_and_heal(&mut cluster, &client, node, roll_back).await;
    // The first two heals say nothing about the disk, and do not count.
    let lose_log = |dir: &Path| empty(&dir.join("log"));
    damage_and_heal(&mut cluster, &client, node, lose_log).await;
    damage_and_heal(&mut cluster, &client, node, lose_log).await;
    writers.finish(&cluster).await;

    cluster.kill_node(node);
    lose_log(&cluster.data_dir(node));
    cluster.start_node(node);
    assert_eq!(cluster.ended(node).await, Some(65));
    let words =
        format!("{} does not heal: it has reached healing.max_per_day", cluster.data_dir(node).display());
    cluster.wait_for_log(&words).await;
}

#[tokio::test]
async fn a_damaged_node_changes_nothing_until_a_majority_is_back() {
    let mut cluster = Cluster::start_without_launcher(3, "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    client.put("kept", "v").await.expect("it is acknowledged");
    let [damaged, absent] = [2, 3].map(NodeId);
    let old_store = store_of(&client, damaged).await;
    cluster.kill_node(absent);
    cluster.kill_node(damaged);
    let segment = last_segment(&cluster.data_dir(damaged));
    flip_bit(&segment, |_| 20);
    let before = fs::read(&segment).expect("a file");

    cluster.start_node(damaged);
    cluster.wait_for("the note", async || cluster.log().contains(WAITS).then_some(())).await;
    client
        .with_deadline(Duration::from_secs(3))
        .put("k", "v")
        .await
        .expect_err("the damaged node has no vote");
    assert!(fs::read(&segment).expect("it is still there") == before);

    cluster.start_node(absent);
    wait_until_healed(&cluster, &client, damaged, old_store).await;
    assert!(client.get("kept").await.expect("it is served").is_some());
    let set_aside = files(&cluster.data_dir(damaged).join("set-aside"));
    assert!(fs::read(last_segment(&set_aside[0])).expect("it is kept") == before);
}

#[tokio::test]
async fn a_node_heals_over_tls() {
    let cluster = Cluster::start_secure(3, "");
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let node = NodeId(3);
    let old_store = store_of(&client, node).await;
    // The launcher starts it again.
    assert!(cluster.signal(node, libc::SIGSTOP));
    fs::rename(cluster.data_dir(node), cluster.data_dir(node).with_extension("lost")).expect("moved");
    assert!(cluster.signal(node, libc::SIGKILL));
    wait_until_healed(&cluster, &client, node, old_store).await;
}

#[tokio::test]
async fn an_emptied_node_whose_settings_list_no_other_raises_an_alarm_and_heals_with_the_right_ones() {
    let mut cluster = Cluster::start_without_launcher(3, "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let node = NodeId(1);
    let old_store = store_of(&client, node).await;
    let entry = |id: usize| {
        format!("[[cluster.nodes]]\nid = {id}\naddress = \"{}\"\ngroup = 1\n", cluster.addresses[id - 1])
    };
    let first = entry(1);
    let all = [1, 2, 3].map(entry).concat();
    cluster.kill_node(node);
    empty(&cluster.data_dir(node));
    cluster.reconfigure(&all, &first);
    // If a peer reached the node first, the node would not create a cluster.
    let signal_peers = |signal| assert!([2, 3].into_iter().all(|peer| cluster.signal(NodeId(peer), signal)));
    signal_peers(libc::SIGSTOP);
    cluster.start_node(node);
    let (code, _, error) = run(&mut quorate(&cluster.addresses[..1], &["put", "k", "v", "--timeout", "60s"]));
    assert_eq!(code, Some(0), "{error}");
    signal_peers(libc::SIGCONT);
    let has_alarm = async || {
        let (code, output, _) = run(&mut quorate(&cluster.addresses[..1], &["status"]));
        (code != Some(0) && output.contains("created a second cluster")).then_some(())
    };
    cluster.wait_for("the alarm", has_alarm).await;

    cluster.kill_node(node);
    empty(&cluster.data_dir(node));
    cluster.reconfigure(&first, &all);
    cluster.start_node(node);
    wait_until_healed(&cluster, &client, node, old_store).await;
}

#[tokio::test]
async fn a_running_node_is_not_displaced_by_an_empty_one_with_its_address() {
    let cluster = Cluster::start_without_launcher(3, "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let store = store_of(&client, NodeId(3)).await;
    let words = ["node", "--join", &cluster.addresses[0], "--address", &cluster.addresses[2], "--data"];
    let (code, _, error) = run(quorate(&cluster.addresses, &words).arg(cluster.data_dir(NodeId(4))));
    assert!(code == Some(2) && error.contains("is already the address of n3"), "{code:?} {error}");
    assert_eq!(store_of(&client, NodeId(3)).await, store);
    assert_eq!(
        run(&mut quorate(&cluster.addresses, &["alarm", "clear", "--json"])).1,
        "{\"cleared\":true}\n"
    );
}

#[tokio::test]
async fn a_waiting_node_is_alive_but_not_ready_and_its_metrics_say_why() {
    let mut cluster = Cluster::start_without_launcher(3, "[http]\naddress = ''\n").await;
    cluster.settled(&cluster.client().await).await;
    let [damaged, absent] = [2, 3].map(NodeId);
    cluster.kill_node(absent);
    cluster.kill_node(damaged);
    flip_bit(&last_segment(&cluster.data_dir(damaged)), |_| 20);
    let port = Reserved::addresses(1);
    let setting = format!("address = '{}'", port.addresses[0]);
    cluster.reconfigure("address = ''", &setting);
    cluster.start_node(damaged);
    let get = |path: &str| {
        let mut stream = TcpStream::connect(&port.addresses[0]).ok()?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
        std::io::read_to_string(stream).ok()
    };
    let live = cluster.wait_for("the HTTP port", async || get("/health/live")).await;
    assert!(live.starts_with("HTTP/1.1 200"), "{live}");
    assert!(get("/health/ready").expect("it answers").starts_with("HTTP/1.1 503"));
    assert!(get("/metrics").expect("it answers").contains("\nquorate_healing 1\n"));

    cluster.reconfigure(&setting, "address = ''");
    cluster.start_node(absent);
    cluster
        .wait_for("the heal", async || get("/health/ready").filter(|it| it.starts_with("HTTP/1.1 200")))
        .await;
}

#[tokio::test]
async fn a_lone_founder_that_others_can_reach_heals_instead_of_creating_a_cluster() {
    let mut cluster = Cluster::start_without_launcher(3, "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let node = NodeId(1);
    let old_store = store_of(&client, node).await;
    let addresses = cluster.addresses.clone();
    let moved = addresses[0].replace("127.0.0.1", "127.0.0.2");
    cluster.kill_node(node);
    cluster.reconfigure(&addresses[0], &moved);
    cluster.start_node(node);
    let has_moved = async || client.cluster().await.ok().filter(|map| map.nodes[&node].address == moved);
    cluster.wait_for("the new address", has_moved).await;

    cluster.kill_node(node);
    empty(&cluster.data_dir(node));
    for id in [2, 3] {
        let address = &addresses[id - 1];
        cluster
            .reconfigure(&format!("[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"\ngroup = 1\n"), "");
    }
    cluster.start_node(node);
    cluster.wait_for_log("a running cluster has a member at this address").await;
    wait_until_healed(&cluster, &client, node, old_store).await;
}

#[tokio::test]
async fn status_leads_from_two_lost_disks_back_to_three_copies_with_the_same_commands() {
    let mut cluster = Cluster::start_sharded(2, &[1, 1, 1], "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    client.put("kept", "v").await.expect("it is acknowledged");
    cluster.settled(&client).await;
    let [survivor, lost @ ..] = [1, 2, 3].map(NodeId);
    // In a cluster this young, only the other two nodes may have stored a shard.
    let has_all_shards = async || {
        let request = AdminRequest::Replicas { shards: [0, 1, 2].map(ShardId).into() };
        let answer = client.call(Action::Admin { request, node: Some(survivor) }).await;
        let Ok(Answer::Admin(reply)) = answer else { return None };
        let AdminReply::Replicas(replicas) = *reply else { return None };
        let stored = replicas.iter().filter(|it| it.commit > 0 && it.last == it.commit);
        (stored.count() == 3).then_some(())
    };
    cluster.wait_for("the survivor to store all shards", has_all_shards).await;
    lost.into_iter().for_each(|node| cluster.kill_node(node));
    for node in lost {
        empty(&cluster.data_dir(node));
        cluster.start_node(node);
    }
    wait_for_status(&cluster, 1, "`quorate shard recover --data DIR` on n1").await;
    [1, 2, 3].into_iter().for_each(|node| cluster.kill_node(NodeId(node)));
    let dir = cluster.data_dir(survivor);
    let recover = ["shard", "recover", "--yes", "--data", dir.to_str().expect("UTF-8")];
    let (code, _, error) = run(&mut quorate(&cluster.addresses, &recover));
    assert_eq!(code, Some(0), "{error}");
    cluster.start_node(survivor);
    wait_for_status(&cluster, 1, "copies missing since a recovery: 2").await;
    lost.into_iter().for_each(|node| cluster.start_node(node));
    wait_for_status(&cluster, 0, "tolerated failures: 1").await;
    cluster.kill_node(survivor);
    assert!(client.get("kept").await.expect("two nodes run").is_some());
}

#[tokio::test]
async fn the_advice_for_an_empty_node_at_a_new_address_restores_the_redundancy() {
    let mut cluster = Cluster::start_without_launcher(3, "").await;
    let lost = NodeId(3);
    wait_for_status(&cluster, 0, "tolerated failures: 1").await;
    cluster.kill_node(lost);
    empty(&cluster.data_dir(lost));
    let moved = Reserved::addresses(1);
    cluster.reconfigure(&cluster.addresses[2], &moved.addresses[0]);
    cluster.start_node(lost);
    cluster.wait_for_log("can heal only at").await;
    let log = cluster.log();
    let advice =
        log.split("can heal only at").nth(1).and_then(|rest| rest.split('`').nth(1)).expect("a command");
    cluster.kill_node(lost);
    let flags = advice.strip_prefix("quorate node --join HOST:PORT --data DIR").expect("it lets a node join");
    let mut new = Machine::new(&cluster, "new", None);
    new.start_with(&cluster.addresses[0], &flags.split_whitespace().collect::<Vec<_>>());
    wait_for_status(&cluster, 0, "tolerated failures: 1").await;
}

#[tokio::test]
async fn nodes_that_are_added_to_the_configuration_join_in_the_order_of_their_ids() {
    let cluster = Cluster::start_without_launcher(3, "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let added = Reserved::addresses(2);
    for (id, address) in (4..).zip(&added.addresses) {
        let first = "[[cluster.nodes]]\nid = 1\n";
        cluster
            .reconfigure(first, &format!("[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"\n{first}"));
    }
    cluster.start_node(NodeId(5));
    cluster.wait_for_log("the next new node must be n4").await;
    cluster.start_node(NodeId(4));
    let has_all = async || client.cluster_at(u64::MAX).await.ok().filter(|map| map.members().count() == 5);
    let map = cluster.wait_for("five members", has_all).await;
    assert_eq!(map.nodes[&NodeId(5)].address, added.addresses[1]);
    for node in ["4", "5"] {
        let (code, _, error) =
            run(&mut quorate(&cluster.addresses, &["group", "add", "1", "--node", node, "--timeout", "60s"]));
        assert_eq!(code, Some(0), "{error}");
    }
    let tolerates_two = async || {
        run(&mut quorate(&cluster.addresses, &["status"])).1.contains("tolerated failures: 2").then_some(())
    };
    cluster.wait_for("five replicas", tolerates_two).await;
}

#[tokio::test]
async fn the_status_shows_a_spare_beside_a_single_copy_and_a_removed_node_stays_out() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let added = Reserved::addresses(1);
    let first = "[[cluster.nodes]]\nid = 1\n";
    cluster.reconfigure(
        first,
        &format!("[[cluster.nodes]]\nid = 2\naddress = {:?}\n{first}", added.addresses[0]),
    );
    cluster.start_node(NodeId(2));
    let advises = async || {
        run(&mut quorate(&cluster.addresses, &["status", "--json"]))
            .1
            .contains("group add 1 --node n2")
            .then_some(())
    };
    cluster.wait_for("the advice", advises).await;
    assert_eq!(run(&mut quorate(&cluster.addresses, &["node", "remove", "2"])).0, Some(0));
    assert_eq!(cluster.ended(NodeId(2)).await, Some(66));
    empty(&cluster.data_dir(NodeId(2)));
    cluster.start_node(NodeId(2));
    cluster.wait_for_log("n2 was removed from the cluster, and cannot heal").await;
}

/// Adds a node to the configuration, and waits until it has joined as a spare.
pub async fn add_spare(cluster: &Cluster, node: NodeId, address: &str) {
    let first = "[[cluster.nodes]]\nid = 1\n";
    cluster
        .reconfigure(first, &format!("[[cluster.nodes]]\nid = {}\naddress = {address:?}\n{first}", node.0));
    cluster.start_node(node);
    let client = cluster.client().await.with_deadline(Duration::from_secs(2));
    let has_joined = async || client.cluster_at(u64::MAX).await.ok().filter(|map| map.is_member(node));
    cluster.wait_for("the spare to join", has_joined).await;
    let has_map = async || cluster.data_dir(node).join("cluster-map").exists().then_some(());
    cluster.wait_for("the spare to store the map", has_map).await;
}

#[tokio::test]
async fn an_added_node_joins_a_cluster_that_a_majority_has_founded() {
    let cluster = Cluster::start_without_launcher(3, "[member]\nfound_with_majority = true\n").await;
    let added = Reserved::addresses(1);
    add_spare(&cluster, NodeId(4), &added.addresses[0]).await;
}

#[tokio::test]
async fn after_a_recovery_a_spare_returns_as_the_command_advises() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let added = Reserved::addresses(1);
    let address = &added.addresses[0];
    add_spare(&cluster, NodeId(2), address).await;
    let dir = cluster.data_dir(NodeId(1));
    let is_saved =
        async || fs::read_to_string(dir.join("cluster-map")).ok().filter(|map| map.contains(address));
    cluster.wait_for("the founder to store the map", is_saved).await;
    cluster.kill_node(NodeId(1));
    cluster.kill_node(NodeId(2));

    let recover = ["shard", "recover", "--yes", "--data", dir.to_str().expect("UTF-8")];
    let (code, advice, error) = run(&mut quorate(&cluster.addresses, &recover));
    assert_eq!(code, Some(0), "{error}");
    assert!(advice.contains("No place is kept for n2"), "{advice}");
    assert!(!advice.contains("places again"), "{advice}");

    cluster.reconfigure(&format!("[[cluster.nodes]]\nid = 2\naddress = {address:?}\n"), "");
    cluster.start_node(NodeId(1));
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    client.put("key", "value").await.expect("the recovered node serves");
    let spare_dir = cluster.data_dir(NodeId(2));
    empty(&spare_dir);
    let mut join = quorate(&[], &["node", "--join", &cluster.addresses[0], "--address", address, "--data"]);
    join.arg(spare_dir);
    let _spare = tokio::process::Command::from(join).kill_on_drop(true).spawn().expect("it starts");
    cluster.wait_for("the spare to answer", async || client.status(NodeId(3)).await.ok()).await;
}
