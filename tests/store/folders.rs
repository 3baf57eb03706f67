//! What calls on several keys do by default: they see one state, and leave the keys of locks alone.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use quorate::client::{
    Command, Compare, Event, NodeId, Op, OpResult, Range, Record, Select, Settlement, Txn, WatchOptions,
};
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::{Client, Error};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

fn with_shards(shards: u32, test: impl AsyncFnOnce(&Cluster, Client) + 'static) {
    simulate(async move || {
        let mut options = ClusterOptions::new(shards.into(), 3);
        options.config.cluster.shards = shards;
        let cluster = Cluster::start(options);
        cluster.watch().start_oracle();
        let client = connect(&cluster, "client").await;
        client.ping().await.unwrap();
        sleep(SECOND).await;
        test(&cluster, client).await;
        assert_eq!(cluster.watch().violations(), []);
    });
}

async fn connect(cluster: &Cluster, host: &str) -> Client {
    cluster.client(host, |_| {}).await.unwrap().with_deadline(60 * SECOND)
}

fn keys_of<'a>(records: impl IntoIterator<Item = &'a Record>) -> Vec<String> {
    records.into_iter().map(|record| String::from_utf8_lossy(&record.key).into_owned()).collect()
}

#[test]
fn a_lock_and_its_job_are_no_part_of_the_folder_with_their_name() {
    for (shards, name) in [(1, "f"), (4, "f"), (4, "{f}")] {
        with_shards(shards, async move |cluster, client| {
            let key = |rest: &str| format!("{name}/{rest}");
            let folder = Range::prefix(key(""));
            let mut watch = client.watch(WatchOptions::prefix(key(""))).await.unwrap();
            let cache = client.cache(key("")).await.unwrap();
            let job = client.once(name, HOUR);
            let runs = async || job.run(async |_| Ok::<_, Error>(())).await.unwrap().is_some();
            assert!(runs().await);
            let held = client.lock(name).acquire().await.unwrap();
            let waiter = client.lock(name);
            let waiter = spawn_local(async move { waiter.acquire().await });
            // The first sorts after the keys of the queue, and the others only look like keys of locks.
            let own = [key("a"), key("b//1:2"), key("b/once")];
            for key in &own {
                client.put(key, "").await.unwrap();
            }
            sleep(SECOND).await;

            let small_pages = Range { max_keys: 1, ..folder.clone() };
            assert_eq!(keys_of(&client.pages(small_pages.clone()).all().await.unwrap()), own);
            assert_eq!(keys_of(&client.range(small_pages).await.unwrap().records), own[..1]);
            let rest = client.select(Select { offset: 1, ..folder.clone().into() });
            assert_eq!(keys_of(&rest.all().await.unwrap()), own[1..]);
            assert_eq!(client.count(folder.clone(), 0).await, Ok(3));
            assert_eq!(cache.snapshot().unwrap().len(), 3);
            let listed = client.batch(vec![Op::Range(folder.clone())]).await.unwrap();
            assert!(matches!(&listed[..], [OpResult::Records { records, .. }] if keys_of(records) == own));
            assert_eq!(client.count(Range::prefix(key("once")), 0).await, Ok(1));
            assert_eq!(client.including_locks().count(Range::default(), 0).await, Ok(6));

            assert_eq!(connect(cluster, "other").await.delete_prefix(key("")).await, Ok(3));
            assert_eq!(client.delete_range(Range::default()).await, Ok(0));
            let status = client.lock_status(name).await.unwrap();
            assert_eq!((status.holder.map(|it| it.token), status.waiting), (Some(held.token()), 1));
            held.release().await.unwrap();
            waiter.await.unwrap().unwrap().release().await.unwrap();
            assert!(!runs().await);

            let mut events: Vec<Event> = Vec::new();
            while let Ok(batch) = timeout(SECOND, watch.next()).await {
                events.extend(batch.unwrap().unwrap().events);
            }
            let mut changed = keys_of(events.iter().map(|event| &event.record));
            changed.sort();
            assert_eq!(changed, Vec::from_iter(own.iter().flat_map(|key| [key.clone(), key.clone()])));

            assert_eq!(client.delete(key("once")).await, Ok(true));
            assert!(runs().await);
        });
    }
}

#[test]
fn reads_of_several_keys_never_show_a_part_of_a_transaction() {
    for shards in [1, 4] {
        with_shards(shards, async |cluster, client| {
            // More keys than one transaction can read. The first ten always have the same value.
            let all = Vec::from_iter((0..1100).map(|number| format!("a/{:04}", number * 7 % 1100)));
            let equal = Vec::from_iter(all.iter().step_by(110).cloned());
            for keys in all.chunks(550) {
                client.put_many(keys.iter().map(|key| (key, "0"))).await.unwrap();
            }
            // Reads must take time, so that writes fall between them.
            for (from, to) in (0..9).map(|pair| (NodeId(1 + pair / 3), NodeId(1 + pair % 3))) {
                cluster.delay(from, to, Duration::from_millis(1)..=Duration::from_millis(4));
            }
            let writer = connect(cluster, "writer").await;
            let is_done = Cell::new(false);
            let write = async {
                for number in (1..).take_while(|_| !is_done.get()) {
                    writer.put_many(equal.iter().map(|key| (key, format!("{number}")))).await.unwrap();
                    sleep(Duration::from_millis(number % 7 * 3)).await;
                }
            };
            let read = async {
                let mut values = Vec::<Bytes>::new();
                let mut check = |records: Vec<Record>| {
                    let is_equal = |record: &Record| equal.iter().any(|key| record.key == key.as_bytes());
                    let found = Vec::from_iter(records.into_iter().filter(is_equal).map(|it| it.value));
                    assert_eq!(found, vec![found[0].clone(); equal.len()]);
                    values.push(found[0].clone());
                };
                for _ in 0..20 {
                    check(client.get_many(&equal).await.unwrap().into_iter().flatten().collect());
                    check(client.get_many(&all).await.unwrap().into_iter().flatten().collect());
                    check(client.pages(Range { max_keys: 300, ..Range::prefix("a/") }).all().await.unwrap());
                }
                values.dedup();
                assert!(values.len() > 10, "the keys must change during the reads: {values:?}");
                is_done.set(true);
            };
            tokio::join!(write, read);
        });
    }
}

#[test]
fn a_change_under_nested_locks_needs_both_and_names_the_lost_one() {
    for (shards, lost) in [(1, 0), (1, 1), (4, 0), (4, 1)] {
        with_shards(shards, async move |_, client| {
            let mut guards = Vec::new();
            let mut locks = Vec::new();
            for (name, limit) in [("{outer}", 1), ("{inner}", 2)] {
                let guard = client.lock(name).with_limit(limit).acquire().await.unwrap();
                locks.push(client.outer_lock(&guard).await.unwrap());
                guards.push((name, guard));
            }
            let process = client.clone().under(locks);
            let puts = |value: &str| Vec::from_iter(["a", "b", "c"].map(|key| Op::put(key, value)));
            let otherwise = |value| Txn {
                compare: vec![Compare::version("a", 99)],
                then: Vec::new(),
                or_else: puts(value),
            };
            assert_eq!(process.txn(otherwise("held")).await, Ok((false, vec![OpResult::Version(1); 3])));
            let command = Command::Do(Op::put("a", "held"));
            let receipt = process.receipt_for(&command).await.unwrap();
            assert_eq!(process.write_once(receipt, command).await.unwrap().result, OpResult::Version(2));

            let (name, guard) = guards.swap_remove(lost);
            guard.release().await.unwrap();
            let refusal = Some(Error::LockLost { lock: name.into() });
            assert_eq!(process.put("a", "late").await.err(), refusal);
            assert_eq!(process.txn(otherwise("late")).await.err(), refusal);
            assert_eq!(process.put_if("a", "late", 2).await.err(), refusal);
            assert_eq!(process.delete_prefix("a").await.err(), refusal);
            assert_eq!(process.ephemeral("a", "late", HOUR).await.err(), refusal);
            let command = Command::Do(Op::put("a", "late"));
            let receipt = process.receipt_for(&command).await.unwrap();
            assert_eq!(process.write_once(receipt, command).await.err(), refusal);
            assert_eq!(process.settle(receipt).await, Ok(Settlement::NoEffect));

            let found = process.get_many(["a", "b", "c"]).await.unwrap();
            assert!(found.iter().all(|record| record.as_ref().unwrap().value == "held"), "{found:?}");
            assert_eq!(process.unfenced().put("a", "free").await, Ok(3));
        });
    }
}

#[test]
fn a_late_conditional_put_does_not_take_a_key_that_was_created_again() {
    with_shards(1, async |_, client| {
        assert_eq!(client.put_if_unchanged("seat", "ann", None).await, Ok(true));
        let of_ann = client.get("seat").await.unwrap();
        client.delete("seat").await.unwrap();
        assert_eq!(client.put_if_unchanged("seat", "bob", None).await, Ok(true));
        let of_bob = client.get("seat").await.unwrap();
        assert_eq!(client.put_if_unchanged("seat", "ann", of_ann.as_ref()).await, Ok(false));
        assert_eq!(client.put_if_unchanged("seat", "eve", None).await, Ok(false));
        assert_eq!(client.put_if_unchanged("seat", "bob again", of_bob.as_ref()).await, Ok(true));
    });
}
