//! Listings and backups that show one moment of all shards.

use std::cell::Cell;
use std::io::{BufWriter, Write};

use common::Cluster;
use common::wait::wait_until;
use futures_util::future::join_all;
use quorate::Client;
use quorate::client::{Consistency, Lifetime, NodeId, Op, Range, Record, Select, Sharding};
use quorate::internal::maintenance::backup::{self, BackupError, Target};
use quorate::internal::messages::admin::Chaos;

use super::{DEADLINE, incr_all, keys_of, number, numbers, start};
use crate::random_faults::CONFIG;

/// More than the copies that a node keeps for different backups.
const SHARDS: usize = 20;

/// Forgets the whole history, and waits until all nodes have done so.
async fn compact(client: &Client, sharding: Sharding, nodes: &[NodeId]) {
    let compact = async |shard| {
        let client = client.with_shard(shard);
        let revision = client.read(Op::LoadStatus).await.expect("it is read").revision;
        client.compact(revision).await.expect("it is compacted");
        for node in nodes {
            let past = Op::Select(Box::new(Select { at: revision - 1, ..Select::default() }));
            let is_lost = async || {
                let outcome = client.reading_from(*node).read(past.clone()).await;
                matches!(outcome, Err(quorate::Error::Compacted { .. }))
            };
            wait_until("the compaction", is_lost).await;
        }
    };
    join_all(sharding.all().map(compact)).await;
}

#[tokio::test]
async fn a_listing_shows_one_moment_or_fails() {
    let (cluster, client) = start(3, &[1], "").await;
    // Some keys come before the reserved ones, and some after them.
    let keys = &[keys_of::<3>("A"), keys_of::<3>("k"), keys_of::<3>("z")].concat();
    let (atomic, range) = (client.clone(), Range { max_keys: 2, ..Range::default() });
    client.batch(incr_all(keys)).await.expect("it commits");
    let is_done = Cell::new(false);
    let write = async {
        while !is_done.get() {
            client.batch(incr_all(keys)).await.expect("it commits");
            client
                .batch(keys_of::<3>("new").iter().map(|key| Op::put(key.as_str(), "0")).collect())
                .await
                .expect("it commits");
            atomic.delete_prefix("new").await.expect("it commits");
        }
    };
    let read = async {
        let check = |records: Vec<Record>| {
            let (new, old): (Vec<_>, Vec<_>) =
                records.iter().map(|it| number(&it.value)).partition(|it| *it == 0);
            assert!(old == [old[0]; 9] && new.len().is_multiple_of(3), "{records:?}");
        };
        for _ in 0..20 {
            check(atomic.pages(range.clone()).all().await.expect("they are read"));
            check(atomic.range(Range::default()).await.expect("they are read").records);
            check(
                atomic
                    .select(Select { reverse: true, ..range.clone().into() })
                    .all()
                    .await
                    .expect("they are read"),
            );
            assert!(matches!(atomic.count(Range::default(), 0).await, Ok(9 | 12)));
        }
        is_done.set(true);
    };
    tokio::join!(write, read);

    let mut pages = atomic.pages(range.clone());
    pages.next().await.expect("the first page is read");
    client.batch(incr_all(keys)).await.expect("it commits");
    numbers(&client, keys).await;
    compact(&client, Sharding::new(3), &[]).await;
    let error = pages.all().await.expect_err("the moment is lost");
    assert!(error.is_history_lost(), "{error}");
    client
        .atomic()
        .with_consistency(Consistency::Stale)
        .pages(range)
        .all()
        .await
        .expect_err("stale reads have no moment");
    assert_eq!(cluster.run(&["range", "--atomic", "--count"]).1, "9\n");
    assert_eq!(cluster.run(&["del", "--prefix", "k", "--atomic"]).1, "deleted 3 keys\n");
    assert_eq!(cluster.run(&["range", "--atomic"]).1.lines().count(), 6);
}

#[tokio::test]
async fn a_listing_has_a_transaction_that_a_participant_has_not_applied_yet() {
    let (cluster, client) = start(2, &[1, 2], CONFIG).await;
    client.chaos(NodeId(2), Chaos::DiskDelay { ms: 200 }).await.expect("faults are enabled");
    client.batch(incr_all(&keys_of::<2>("k"))).await.expect("it commits");
    assert_eq!(cluster.run(&["range", "--timeout", "60s"]).1.lines().count(), 2);
}

#[tokio::test]
async fn a_restore_follows_a_deletion_that_a_participant_has_not_applied_yet() {
    let (_cluster, client) = start(2, &[1, 2], CONFIG).await;
    client.batch(incr_all(&keys_of::<2>("k"))).await.expect("it commits");
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut out = Target::Stream(Box::new(file.reopen().expect("it exists")));
    backup::save(&client, &mut out, &|_, _| {}).await.expect("it is saved");
    for node in [NodeId(1), NodeId(2)] {
        client.chaos(node, Chaos::DiskDelay { ms: 200 }).await.expect("faults are enabled");
    }
    client.delete_range(Range::default()).await.expect("they are deleted");
    assert_eq!(backup::restore(&client, file, &|_| {}).await.expect("it is restored"), 2);
}

/// Saves a backup, and runs `disturb` when its first part is written.
async fn save(client: &Client, mut out: Target, disturb: impl AsyncFn() + Sync) -> Result<u64, BackupError> {
    let has_begun = Cell::new(false);
    let progress = |_, _| {
        if !has_begun.replace(true) {
            let runtime =
                || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            std::thread::scope(|scope| drop(scope.spawn(|| runtime().block_on(disturb()))));
        }
    };
    backup::save(client, &mut out, &progress).await
}

/// Restarts the actors that have the copies.
async fn drop_copies(client: &Client, nodes: &[NodeId]) {
    for node in nodes {
        let before = client.status(*node).await.expect("the node answers").restarts;
        // The panic may overtake the answer.
        let _ = client.chaos(*node, Chaos::Panic { actor: "node/admin".to_owned() }).await;
        wait_until("the restart", async || client.status(*node).await.is_ok_and(|it| it.restarts > before))
            .await;
    }
}

#[tokio::test]
async fn a_backup_keeps_its_moment_or_takes_a_new_one() {
    let (cluster, client) = start(SHARDS as u32, &[1, 1, 1], CONFIG).await;
    let (keys, leased) = (&keys_of::<SHARDS>("k"), &keys_of::<SHARDS>("leased")[SHARDS - 1]);
    let (sharding, nodes) = (Sharding::new(SHARDS as u32), &cluster.nodes().collect::<Vec<_>>());
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("all.backup");
    let create = || std::fs::File::create(&path).expect("it is created");
    let stream = || Target::Stream(Box::new(create()) as Box<dyn Write>);
    let other = Cluster::start_sharded(2, &[1], "").await;
    let other_client = other.client().await.with_deadline(DEADLINE);
    let restore = async || {
        other_client.delete_range(Range::default()).await.expect("they are deleted");
        let file = std::fs::File::open(&path).expect("it exists");
        let count = backup::restore(&other_client, file, &|_| {}).await.expect("it is restored");
        (count as usize, numbers(&other_client, keys).await)
    };
    let change = async || {
        client.batch(incr_all(keys)).await.expect("it commits");
        numbers(&client, keys).await;
    };
    change().await;

    // The copies have a history of their own.
    let disturb = async || {
        change().await;
        compact(&client, sharding, nodes).await;
    };
    save(&client, stream(), disturb).await.expect("it is saved");
    assert_eq!(restore().await, (SHARDS, vec![1; SHARDS]));

    // New copies have the moment in their history, but not a lease that has ended since.
    let lease = client.grant_lease_for(leased.as_bytes(), DEADLINE * 10).await.expect("it is granted").id;
    client.put_for(leased.as_str(), "v", Lifetime::Lease(lease)).await.expect("it is written");
    let disturb = async || {
        client.revoke_lease(lease).await.expect("it exists");
        change().await;
        drop_copies(&client, nodes).await;
    };
    save(&client, stream(), disturb).await.expect("it is saved");
    assert_eq!(restore().await, (SHARDS + 1, vec![2; SHARDS]));
    wait_until("the end of the lease", async || other_client.get(leased.as_str()).await == Ok(None)).await;

    // Without the copies and the history, only a file can start again.
    let disturb = async || {
        change().await;
        compact(&client, sharding, nodes).await;
        drop_copies(&client, nodes).await;
    };
    save(&client, Target::File(BufWriter::new(create())), disturb).await.expect("it is saved");
    assert_eq!(restore().await, (SHARDS, vec![4; SHARDS]));
    let error = save(&client, stream(), disturb).await.expect_err("the moment is lost").to_string();
    assert!(error.contains("repeat the backup"), "{error}");
}
