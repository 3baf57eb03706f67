//! Tests of caches on four shards, in virtual time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use quorate::client::{Bytes, Cache, Client, Error, Notice, Op, Range, Record, ShardId, WatchOptions};
use quorate::internal::maintenance::backup;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::replaced::wipe;

const SECOND: Duration = Duration::from_secs(1);
/// One transaction gives all of them the same number. The first two share a shard.
const KEYS: [&str; 6] = ["c/{pair}1", "c/{pair}2", "c/a", "c/b", "c/c", "c/d"];

async fn start(seed: u64) -> (Cluster, Client, Client) {
    let mut options = ClusterOptions::new(seed, 3);
    options.config.cluster.shards = 4;
    let cluster = Cluster::start(options);
    let writer = cluster.client("writer", |_| {}).await.unwrap().with_deadline(60 * SECOND);
    let reader = cluster.client("reader", |_| {}).await.unwrap();
    writer.ping().await.unwrap();
    (cluster, writer, reader)
}

fn number(record: Option<&Record>) -> usize {
    record.map_or(0, |record| str::from_utf8(&record.value).unwrap().parse().unwrap())
}

async fn assert_equals_store(cache: &Cache, client: &Client) {
    cache.sync().await.unwrap();
    let stored = client.pages(Range::prefix("c/")).all().await.unwrap();
    assert_eq!(Vec::from_iter(cache.snapshot().unwrap().iter().cloned()), stored);
}

#[test]
fn a_cache_ends_equal_to_the_store_and_never_understates_its_age() {
    for seed in seeds::draw(4) {
        println!("seed {seed}");
        simulate(async || follow_through_faults(seed).await);
    }
}

async fn follow_through_faults(seed: u64) {
    let (cluster, writer, reader) = start(seed).await;
    let cache = reader.cache("c/").await.unwrap();
    let mirror = Arc::<Mutex<BTreeMap<Bytes, Record>>>::default();
    let updated = mirror.clone();
    let callback = move |update: quorate::client::CacheUpdate| {
        let mut keys = updated.lock().unwrap();
        assert!(!update.is_reset || keys.is_empty(), "a new listing is reported as changes");
        for event in update.events {
            assert_eq!(keys.remove(&event.record.key), event.previous);
            if !event.is_deletion() {
                keys.insert(event.record.key.clone(), event.record);
            }
        }
    };
    cache.on_change(callback).unwrap();
    // The writes that the present cluster has acknowledged.
    let acknowledged = RefCell::new(BTreeMap::new());
    let last = Cell::new(0);
    let write = async |count| {
        for _ in 0..count {
            last.set(last.get() + 1);
            let mut ops = Vec::from(KEYS.map(|key| Op::put(key, last.get().to_string())));
            ops.push(Op::put(format!("c/n{}", last.get()), ""));
            ops.push(Op::Delete { key: format!("c/n{}", last.get() / 2).into() });
            match writer.batch(ops).await {
                Ok(_) => drop(acknowledged.borrow_mut().insert(Instant::now(), last.get())),
                Err(error) => assert_eq!(error, Error::Maybe),
            }
            sleep(Duration::from_millis(cluster.random() % 400)).await;
        }
    };
    let oldest = Cell::new(Duration::ZERO);
    let check = async {
        loop {
            oldest.set(oldest.get().max(cache.age()));
            let due = acknowledged
                .borrow()
                .range(..Instant::now() - cache.age())
                .next_back()
                .map_or(0, |(_, n)| *n);
            let snapshot = cache.snapshot().unwrap();
            let numbers = KEYS.map(|key| number(snapshot.get(key)));
            assert!(
                numbers.iter().all(|it| *it >= due),
                "{numbers:?} lacks {due} at the age {:?}",
                cache.age()
            );
            assert_eq!(numbers[0], numbers[1], "half of a revision");
            sleep(Duration::from_millis(20)).await;
        }
    };
    let all = ["n1", "n2", "n3"];
    let network = cluster.network();
    let faults = async {
        let mut faults = ["kill", "minority", "compact", "wipe", "restore", "kill", "minority"];
        fastrand::Rng::with_seed(seed).shuffle(&mut faults);
        for fault in faults {
            let victim = cluster.nodes()[cluster.random() as usize % 3];
            let name = victim.to_string();
            let others: Vec<&str> = all.into_iter().filter(|other| *other != name).collect();
            // A reader that is away finds revisions that have overtaken its own.
            let is_away = fault == "compact" || cluster.random().is_multiple_of(2);
            network.partition(&["reader"], &all, is_away);
            match fault {
                "kill" => cluster.lose_power(victim),
                "minority" => network.partition(&["reader", &name], &others, true),
                "wipe" | "restore" => {
                    let file = tempfile::NamedTempFile::new().unwrap();
                    let mut target = backup::Target::Stream(Box::new(file.reopen().unwrap()));
                    backup::save(&writer, &mut target, &|_, _| {}).await.unwrap();
                    write(3).await;
                    acknowledged.borrow_mut().clear();
                    wipe(&cluster).await;
                    if fault == "restore" {
                        backup::restore(&writer, &file, &|_| {}).await.unwrap();
                    }
                }
                _ => {}
            }
            write(if fault == "wipe" && is_away { last.get() + 20 } else { 20 }).await;
            for shard in (1..=4).map(ShardId).filter(|_| fault == "compact") {
                let shard = writer.with_shard(shard);
                shard
                    .compact(shard.read(Op::Range(Range::prefix("c/"))).await.unwrap().revision)
                    .await
                    .unwrap();
            }
            network.partition(&["reader", &name], &all, false);
            if !cluster.is_up(victim) {
                cluster.start_node(victim);
            }
            sleep(10 * SECOND).await;
            assert!(cache.age() < 2 * SECOND, "{fault}: {cache:?}");
            assert_equals_store(&cache, &writer).await;
            assert!(mirror.lock().unwrap().values().eq(cache.snapshot().unwrap().iter()), "{fault}");
        }
    };
    tokio::select! { biased; () = faults => {}, () = check => {} }
    assert!(oldest.get() > 2 * SECOND);
}

#[test]
fn sync_waits_for_a_transaction_that_a_participant_has_not_applied() {
    simulate(async || {
        let (cluster, writer, reader) = start(1).await;
        let cache = reader.cache("c/").await.unwrap();
        for (from, to) in [("n1", "n2"), ("n2", "n3"), ("n3", "n1")] {
            cluster.network().set_delay(from, to, Duration::ZERO..=SECOND / 25);
        }
        for round in 1..100 {
            writer.put_many(KEYS.map(|key| (key, round.to_string()))).await.unwrap();
            cache.sync().await.unwrap();
            assert_eq!(KEYS.map(|key| number(cache.get(key).unwrap().as_ref())), [round; 6]);
        }
    });
}

#[test]
fn an_outage_fails_only_reads_with_a_maximum_age_and_is_no_change() {
    simulate(async || {
        let (cluster, writer, reader) = start(2).await;
        writer.put("c/a", "1").await.unwrap();
        let cache = reader.cache("c/").await.unwrap();
        let strict = cache.clone().with_max_age(SECOND / 2);
        let mut changes = cache.changes();
        assert!(changes.next().await.unwrap().is_reset);
        for _ in 0..30 {
            sleep(SECOND / 10).await;
            strict.get("c/a").unwrap();
        }
        cluster.nodes().into_iter().for_each(|node| cluster.crash(node));
        assert!(matches!(cache.sync().await, Err(Error::Timeout { maybe: false, .. })));
        assert!(matches!(strict.get("c/a"), Err(Error::Unavailable(text)) if text.contains("reached")));
        assert!(cache.get("c/a").unwrap().is_some());
        cluster.nodes().into_iter().for_each(|node| cluster.start_node(node));
        assert!(timeout(20 * SECOND, changes.next()).await.is_err());
        strict.get("c/a").unwrap();
        drop((cache, strict));
        assert_eq!(changes.next().await, None);
    });
}

#[test]
fn a_stream_of_changes_outlives_a_cache_that_was_only_made_for_it() {
    simulate(async || {
        let (_cluster, writer, reader) = start(4).await;
        let prefix = "c/".to_owned();
        let temporary = reader.cache(&prefix).await.unwrap().changes();
        let cache = reader.cache(&prefix).await.unwrap();
        let mut borrowed = cache.changes();
        let mut owned = cache.clone().into_changes();
        assert!(borrowed.next().await.unwrap().is_reset && owned.next().await.unwrap().is_reset);
        drop(cache);
        assert_eq!([borrowed.next().await, borrowed.next().await], [None, None]);
        let mut sizes = temporary.map(|update| update.events.len());
        assert_eq!(sizes.next().await, Some(0));
        writer.put("c/a", "1").await.unwrap();
        assert_eq!(sizes.next().await, Some(1));
        assert_eq!(owned.next().await.unwrap().events[0].record.key, "c/a");

        // The other calls take a reference to a string, too.
        for options in [WatchOptions::prefix(&prefix), WatchOptions::key(&prefix)] {
            drop(reader.watch(options).await.unwrap());
        }
        let name = "job".to_owned();
        let guard = reader.lock(&name).with_owner(&prefix).acquire().await.unwrap();
        assert_eq!(reader.election(&name).leader().await.unwrap().unwrap().fence, guard.fence());
        assert_eq!(reader.get_at(&prefix, 0).await, Ok(None));
        assert_eq!(reader.delete_prefix(&prefix).await, Ok(1));
    });
}

#[test]
fn a_subscription_keeps_its_cache_and_ends_alone() {
    simulate(async || {
        let (_cluster, writer, reader) = start(5).await;
        let cache = reader.cache("c/").await.unwrap();
        let subscribe = || {
            let (sender, updates) = mpsc::unbounded_channel();
            (cache.subscribe(move |update| sender.send(update).unwrap()).unwrap(), updates)
        };
        let (first, mut of_first) = subscribe();
        let (_second, mut of_second) = subscribe();
        assert!(of_first.recv().await.unwrap().is_reset && of_second.recv().await.unwrap().is_reset);
        drop((cache, first));
        writer.put("c/a", "1").await.unwrap();
        assert_eq!(of_first.recv().await, None);
        assert_eq!(of_second.recv().await.unwrap().events[0].record.key, "c/a");
    });
}

fn warnings(notices: &mut mpsc::Receiver<Notice>) -> Vec<String> {
    let of_cache = |notice| match notice {
        Notice::Warning(text) if text.contains("cache") => Some(text),
        _ => None,
    };
    std::iter::from_fn(|| notices.try_recv().ok()).filter_map(of_cache).collect()
}

#[test]
fn the_first_read_of_a_key_outside_the_prefix_warns() {
    simulate(async || {
        let (_cluster, _, reader) = start(6).await;
        let (listener, mut notices) = mpsc::channel(100);
        reader.send_notices_to(listener);
        let reads: [fn(&Cache, &str) -> bool; 2] = [
            |cache, key| cache.get(key).unwrap().is_none(),
            |cache, key| cache.snapshot().unwrap().get(key).is_none(),
        ];
        for is_missing in reads {
            let cache = reader.cache("flags/").await.unwrap();
            assert!(is_missing(&cache, "flags/dark"));
            assert_eq!(warnings(&mut notices), [""; 0]);
            assert!(is_missing(&cache, "dark") && is_missing(&cache.clone(), "limits/rate"));
            let [warning] = &warnings(&mut notices)[..] else { panic!("there is not exactly one warning") };
            assert!(warning.contains(r#""flags/" never has the key "dark""#), "{warning}");
        }
    });
}

#[test]
fn a_cache_that_starts_in_an_outage_says_so_once_and_loads_afterwards() {
    simulate(async || {
        let (cluster, _, _) = start(7).await;
        cluster.nodes().into_iter().for_each(|node| cluster.crash(node));
        let reader = cluster.client("late", |_| {}).await.unwrap();
        let (listener, mut notices) = mpsc::channel(100);
        reader.send_notices_to(listener);
        let cache = reader.start_cache(b"c/".to_vec());
        sleep(4 * SECOND).await;
        let [warning] = &warnings(&mut notices)[..] else { panic!("there is not exactly one warning") };
        assert!(warning.contains(r#"cannot load the cache of "c/""#), "{warning}");
        let read = cache.get("c/a");
        assert!(matches!(&read, Err(Error::Unavailable(text)) if text.contains("reached")), "{read:?}");
        sleep(30 * SECOND).await;
        cluster.nodes().into_iter().for_each(|node| cluster.start_node(node));
        cache.sync().await.unwrap();
        assert_eq!((cache.get("c/a"), warnings(&mut notices)), (Ok(None), vec![]));
    });
}

#[test]
fn five_hundred_closures_of_one_client_change_one_key() {
    simulate(async || {
        let (_cluster, client, _) = start(3).await;
        let runs = Cell::new(0);
        let add = async || {
            let work = async |txn: quorate::client::Transaction| {
                runs.set(runs.get() + 1);
                txn.put("k", [&txn.get("k").await?.unwrap_or_default()[..], b"x"].concat());
                Ok::<_, Error>(())
            };
            client.transact(work).await.unwrap();
        };
        futures_util::future::join_all((0..500).map(|_| add())).await;
        assert_eq!(client.get("k").await.unwrap().unwrap().value.len(), 500);
        assert!(runs.get() <= 1100, "{runs:?} runs");
    });
}
