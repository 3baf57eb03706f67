//! Large deletions and their undo, on clusters in virtual time.

use std::cell::Cell;

use tokio::time::sleep;

use super::*;
use crate::logic::kv::op::{Audit, Range, Revision, Revisions};
use crate::maintenance::undo::{Selection, from_history};
use crate::messages::admin::{AdminReply, AdminRequest};
use crate::node::config::Config;
use crate::sim::cluster::{Cluster, ClusterOptions};
use crate::sim::simulate;

const MIB: u64 = 1 << 20;
const MINUTE: Duration = Duration::from_secs(60);
const SHARD: ShardId = ShardId(1);

fn key(number: usize) -> String {
    format!("app/{number:05}")
}

async fn start(nodes: u64, adjust: impl FnOnce(&mut Config)) -> (Cluster, Client) {
    let mut options = ClusterOptions::new(1, nodes);
    options.config.storage.segment_bytes = MIB;
    options.config.storage.snapshot_after_log_bytes = MIB;
    options.config.internal = Config::default().internal;
    options.config.history.max_bytes = MIB;
    adjust(&mut options.config);
    let cluster = Cluster::start(options);
    let client = cluster.client("ann", |options| options.deadline = Some(MINUTE)).await.expect("a client");
    sleep(Duration::from_secs(5)).await;
    (cluster, client)
}

async fn fill(client: &Client, keys: usize, value_bytes: usize) {
    for numbers in Vec::from_iter(0..keys).chunks(500) {
        let puts = numbers.iter().map(|number| Op::put(key(*number), vec![0; value_bytes]));
        client.batch(puts.collect()).await.expect("they are written");
    }
}

/// Deletes the keys, and returns a selection of that deletion.
async fn delete(client: &Client) -> Selection {
    let range = Range::prefix("app/");
    let deletion = client.non_atomic().delete_keys(range.clone(), false).await.expect("they are deleted");
    let revisions =
        deletion.before.iter().map(|(shard, at)| (*shard, Revisions { min: at + 1, max: at + 1 }));
    let request = Audit { start: range.start, end: range.end, ..Audit::default() };
    Selection { request, revisions: revisions.collect(), ..Selection::default() }
}

async fn plan_of(client: &Client, selection: &Selection) -> Plan {
    from_history(client, selection, &|_| {}).await.expect("the history has the deletion")
}

/// Adds 100 kB to the history for each round.
async fn overwrite(client: &Client, rounds: usize) {
    for number in 0..rounds {
        client.put(format!("other/{}", number % 8), vec![0; 100_000]).await.expect("it is written");
    }
}

async fn revision(client: &Client) -> Revision {
    client.with_shard(SHARD).read(Op::LoadStatus).await.expect("it is read").revision
}

async fn oldest(client: &Client) -> Revision {
    let readers = client.with_shard(SHARD).audits(Audit::default()).await.expect("the shards");
    readers[0].reach().await.expect("it is read").oldest
}

async fn missing(client: &Client, keys: usize) -> Vec<usize> {
    let mut missing = std::collections::BTreeSet::from_iter(0..keys);
    let mut pages = client.pages(Range::prefix("app/"));
    while let Some(records) = pages.next().await.expect("they are read") {
        for record in records {
            missing.remove(&String::from_utf8_lossy(&record.key[4..]).parse::<usize>().expect("a number"));
        }
    }
    Vec::from_iter(missing)
}

async fn come_and_go(client: &Client, number: usize) {
    client.put(key(number), "later").await.expect("it is written");
    client.delete(key(number)).await.expect("it is deleted");
}

#[test]
fn a_large_deletion_can_be_undone_for_an_hour_through_a_new_leader_and_a_restart() {
    const KEYS: usize = 4000;
    simulate(async || {
        let (cluster, client) = start(3, |config| config.cluster.shards = 2).await;
        let set_time = |minutes| {
            cluster
                .nodes()
                .into_iter()
                .for_each(|node| cluster.machine(node).set_wall_clock(MINUTE * minutes));
        };
        let minutes_left = async || {
            let Ok(AdminReply::Usage(usage)) =
                client.with_shard(SHARD).admin(None, AdminRequest::Usage).await
            else {
                panic!("the leader must answer");
            };
            usage.kept_deletions.map(|kept| kept.newest.left_ms / 60_000)
        };
        set_time(1000);
        fill(&client, KEYS, 500).await;
        let selection = delete(&client).await;
        assert_eq!(minutes_left().await, Some(60));

        set_time(1020);
        let leader = cluster.leader_of(SHARD).expect("a leader");
        cluster.crash(leader);
        overwrite(&client, 40).await;
        assert_eq!(minutes_left().await, Some(40));

        cluster.nodes().into_iter().filter(|node| *node != leader).for_each(|node| cluster.crash(node));
        sleep(Duration::from_secs(1)).await;
        set_time(1057);
        cluster.nodes().into_iter().for_each(|node| cluster.start_node(node));
        // The leader's retention of history for watchers ends within this time.
        sleep(2 * MINUTE + Duration::from_secs(10)).await;
        overwrite(&client, 10).await;
        assert_eq!(minutes_left().await, Some(1));

        let undo = async {
            let mut plan = plan_of(&client, &selection).await;
            let mut writer = Writer::prepare(&client, &mut plan).await.expect("it is allowed");
            writer.run(&mut plan, &|_| {}).await.expect("it is written");
            writer.tally
        };
        let (tally, ()) = tokio::join!(biased; undo, overwrite(&client, 40));
        assert_eq!(tally, Tally { written: KEYS as u64, ..Tally::default() });
        assert!(missing(&client, KEYS).await.is_empty());

        set_time(1062);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(minutes_left().await, None);
        assert!(oldest(&client).await >= selection.revisions[&SHARD].max, "the history returns to its size");
    });
}

#[test]
fn a_limit_that_other_writes_have_caused_does_not_drop_a_deletion() {
    simulate(async || {
        let (_cluster, client) = start(3, |_| {}).await;
        for rounds in 0..6 {
            client.with_shard(SHARD).compact(revision(&client).await).await.expect("it is compacted");
            fill(&client, 500, 3000).await;
            // The history is full, so each of these writes makes the leader propose a limit.
            overwrite(&client, 20).await;
            let delete = async {
                sleep(Duration::from_millis(rounds)).await;
                delete(&client).await
            };
            let (selection, ()) = tokio::join!(biased; delete, overwrite(&client, 3));
            assert_eq!(plan_of(&client, &selection).await.writes(), 500);
        }
    });
}

#[test]
fn an_undo_that_pushes_its_deletion_out_of_a_small_store_finishes() {
    const KEYS: usize = 14_000;
    simulate(async || {
        let (_cluster, client) = start(1, |config| {
            config.limits.max_store_bytes = 4 * MIB;
            config.history.max_bytes = MIB / 4;
        })
        .await;
        fill(&client, KEYS, 10).await;
        let selection = delete(&client).await;
        let mut plan = plan_of(&client, &selection).await;
        let mut writer = Writer::prepare(&client, &mut plan).await.expect("it is allowed");
        come_and_go(&client, KEYS - 1).await;
        let planned = revision(&client).await;
        writer.run(&mut plan, &|_| {}).await.expect("it is written");
        assert!(oldest(&client).await > planned, "the history must have moved on");
        assert_eq!((writer.tally.changed, writer.tally.warning()), (1, None));
        assert_eq!(missing(&client, KEYS).await, [KEYS - 1]);
    });
}

#[test]
fn later_changes_win_although_a_client_compacts_in_the_middle() {
    const KEYS: usize = 7000;
    for overtakes in [false, true] {
        simulate(async move || {
            let (_cluster, client) = start(1, |_| {}).await;
            fill(&client, KEYS, 10).await;
            let mut plan = plan_of(&client, &delete(&client).await).await;
            let mut writer = Writer::prepare(&client, &mut plan).await.expect("it is allowed");
            come_and_go(&client, KEYS - 2).await;
            client.put(key(KEYS - 3), "later").await.expect("it is written");
            let earlier = revision(&client).await;
            let done = Cell::new(0);
            let compact = async {
                while done.get() < 3000 {
                    sleep(Duration::from_millis(1)).await;
                }
                let below = if overtakes { revision(&client).await + 1 } else { earlier };
                come_and_go(&client, 0).await;
                client.with_shard(SHARD).compact(below).await.expect("it is compacted");
            };
            let progress = |count| done.set(count);
            tokio::join!(biased; writer.run(&mut plan, &progress), compact).0.expect("it is written");
            assert_eq!((writer.tally.written, writer.tally.changed), (KEYS as u64 - 2, 2));
            assert_eq!(writer.tally.warning().is_some(), overtakes, "{:?}", writer.tally);
            assert_eq!(missing(&client, KEYS).await, [0, KEYS - 2]);
            let later = client.get(key(KEYS - 3)).await.expect("it is read").expect("it exists");
            assert_eq!(later.value, "later");
        });
    }
}

#[test]
fn a_compaction_before_the_confirmation_leaves_a_plan_atomic_and_is_reported() {
    const KEYS: usize = 512;
    simulate(async || {
        let (_cluster, client) = start(1, |_| {}).await;
        fill(&client, KEYS, 10).await;
        let mut plan = plan_of(&client, &delete(&client).await).await;
        let mut writer = Writer::prepare(&client, &mut plan).await.expect("it is allowed");
        client.put(key(1), "later").await.expect("it is written");
        overwrite(&client, 2).await;
        client.with_shard(SHARD).compact(revision(&client).await).await.expect("it is compacted");
        come_and_go(&client, 2).await;
        let before = revision(&client).await;
        writer.run(&mut plan, &|_| {}).await.expect("it is written");
        assert_eq!(revision(&client).await, before + 1);
        assert_eq!((writer.tally.written, writer.tally.unchecked, writer.tally.changed), (510, 510, 2));
        assert_eq!(missing(&client, KEYS).await, [2]);
    });
}
