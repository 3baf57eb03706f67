//! Tests of locks with three nodes and many clients in one process, on an in-memory network.

use std::rc::Rc;
use std::time::Duration;

use common::wait::wait_for;

use crate::support::{Embedded, HOSTS, NODES};
use quorate::client::{Fence, LockGuard};
use quorate::internal::logic::kv::op::{Compare, Lifetime, Op, OpResult, Range, Record, Txn};
use quorate::logic::ids::{NodeId, ShardId};
use quorate::{Client, Error};
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};

/// The shortest lease that a node grants, for holders that are to lose their locks.
const SHORT: Duration = Duration::from_millis(500);
/// Never expires during a test, however busy the machine is.
const LONG: Duration = Duration::from_secs(3600);

async fn with_cluster(test: impl AsyncFnOnce(Rc<Embedded>)) {
    LocalSet::new().run_until(async { test(Rc::new(Embedded::start().await)).await }).await;
}

async fn client(cluster: &Embedded, host: &str) -> Client {
    let nodes: Vec<NodeId> = (1..=NODES).map(NodeId).collect();
    cluster.client(host, &nodes).await.with_deadline(Duration::from_secs(60))
}

async fn acquire(client: &Client, lock: &'static str, ttl: Duration) -> LockGuard {
    client.lock(lock).with_ttl(ttl).acquire().await.expect("acquired")
}

/// The error for the lost lock `l`.
fn lost() -> Error {
    Error::LockLost { lock: "l".into() }
}

/// Waits until this number of clients wait for the lock.
async fn wait_for_queue(client: &Client, lock: &'static str, waiting: u64) {
    wait_for("clients to wait for the lock", async || {
        let status = client.lock_status(lock).await.expect("lock status");
        (status.holder.is_some() && status.waiting == waiting).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_lock_has_one_holder_and_serves_waiters_in_order() {
    with_cluster(async |cluster| {
        let observer = client(&cluster, "observer").await;
        assert!(observer.lock_status("l").await.expect("lock status").holder.is_none());
        let first = observer.lock("l").with_owner("first").with_ttl(LONG).acquire().await.expect("free");
        let other = observer.lock("another").acquire().await.expect("locks are independent");
        assert!(observer.lock("l").try_acquire().await.expect("the request succeeds").is_none());

        let mut waiters = Vec::new();
        for n in 0..5_u64 {
            let waiter = client(&cluster, &format!("waiter-{n}")).await;
            waiters.push(tokio::task::spawn_local(async move { acquire(&waiter, "l", LONG).await }));
            wait_for_queue(&observer, "l", n + 1).await;
        }
        let holder = observer.lock_status("l").await.expect("lock status").holder.expect("held");
        assert_eq!(holder.token, first.token());
        assert_eq!(holder.owner, b"first"[..]);

        let mut token = first.token();
        first.release().await.expect("still held");
        for waiter in waiters {
            let guard = waiter.await.expect("no panic");
            assert!(guard.token() > token && guard.is_held());
            token = guard.token();
            // Dropping the guard releases the lock in the background.
            drop(guard);
        }
        other.release().await.expect("still held");
        assert!(observer.lock("l").acquire().await.is_ok());
    })
    .await;
}

#[tokio::test]
async fn keys_and_locks_with_similar_names_do_not_block_a_lock() {
    with_cluster(async |cluster| {
        let client = client(&cluster, "client").await;
        let part = client.lock("l/part").acquire().await.expect("free");
        for _ in 0..2 {
            let guard = client.lock("l").try_acquire().await.expect("the request succeeds").expect("free");
            client.fenced(guard.fence()).put("l/newest", "v").await.expect("still held");
            guard.release().await.expect("still held");
        }
        part.release().await.expect("still held");
        for name in ["l/", "l//part"] {
            assert!(
                client.lock(name).acquire().await.is_err(),
                "{name} could be in the queue of another lock"
            );
        }
    })
    .await;
}

#[tokio::test]
async fn a_cancelled_waiter_leaves_the_queue() {
    with_cluster(async |cluster| {
        let observer = client(&cluster, "observer").await;
        let lock = observer.lock("l").with_ttl(LONG);
        let first = lock.acquire().await.expect("free");
        let second = lock.clone();
        let second = tokio::task::spawn_local(async move { second.acquire().await });
        wait_for_queue(&observer, "l", 1).await;
        let third = lock.clone();
        let third = tokio::task::spawn_local(async move { third.acquire().await });
        wait_for_queue(&observer, "l", 2).await;
        second.abort();
        wait_for_queue(&observer, "l", 1).await;
        first.release().await.expect("still held");
        third.await.expect("no panic").expect("acquired").release().await.expect("still held");
    })
    .await;
}

#[tokio::test]
async fn a_partitioned_holder_loses_the_lock_and_its_writes_are_refused() {
    with_cluster(async |cluster| {
        let near = client(&cluster, "near").await;
        let far = client(&cluster, "far").await;
        let old = acquire(&far, "l", SHORT).await;
        cluster.set_partitioned("far", &HOSTS, true);
        let new = acquire(&near, "l", LONG).await;
        assert!(new.token() > old.token());
        old.lost().await;
        assert!(!old.is_held());
        near.fenced(new.fence()).put("k", "by the second").await.expect("the client holds the lock");

        cluster.set_partitioned("far", &HOSTS, false);
        let late = far.fenced(old.fence());
        assert_eq!(late.put("k", "too late").await, Err(lost()));
        assert_eq!(late.append("k", "too late").await, Err(lost()));
        assert_eq!(late.delete("k").await, Err(lost()));
        assert_eq!(late.batch(Vec::new()).await, Err(lost()));
        assert_eq!(old.release().await, Err(lost()));
        let found = near.get("k").await.expect("the read succeeds").expect("the key exists");
        assert_eq!(&found.value[..], b"by the second");
    })
    .await;
}

#[tokio::test]
async fn fenced_operations_return_the_same_results_as_unfenced_ones() {
    with_cluster(async |cluster| {
        let client = client(&cluster, "client").await;
        let guard = acquire(&client, "l", LONG).await;
        let fenced = client.fenced(guard.fence());
        assert_eq!(fenced.put("k", "1").await, Ok(1));
        assert_eq!(fenced.append("k", "2").await, Ok(2));
        let mismatch = Error::VersionMismatch { key: "k".into(), expected: 7, actual: 2 };
        assert_eq!(fenced.put_if("k", "3", 7).await, Err(mismatch));
        assert_eq!(fenced.put_if("absent", "3", 7).await, Err(Error::NotFound { key: "absent".into() }));
        assert_eq!(fenced.put_if("k", "3", 2).await, Ok(3));
        assert_eq!(fenced.delete("k").await, Ok(true));
        let ops = vec![Op::put("a", "v"), Op::Get { key: "a".into() }];
        let Ok([OpResult::Version(1), OpResult::Record(Some(found))]) =
            fenced.batch(ops.clone()).await.map(|results| <[_; 2]>::try_from(results).expect("two results"))
        else {
            panic!("the batch fails or has other results");
        };
        assert_eq!(&found.value[..], b"v");
        let txn = Txn {
            compare: vec![Compare::version("a", 7)],
            then: ops,
            or_else: vec![Op::Get { key: "b".into() }],
        };
        assert_eq!(fenced.txn(txn).await, Ok((false, vec![OpResult::Record(None)])));
        guard.release().await.expect("still held");
        assert_eq!(fenced.put("k", "4").await, Err(lost()));
    })
    .await;
}

#[tokio::test]
async fn a_former_holder_cannot_write_in_the_else_branch() {
    with_cluster(async |cluster| {
        let client = client(&cluster, "client").await;
        let guard = acquire(&client, "l", LONG).await;
        let fenced = client.fenced(guard.fence());
        guard.release().await.expect("still held");
        let result = fenced.txn(Txn { or_else: vec![Op::put("k", "too late")], ..Txn::default() }).await;
        assert_eq!(client.get("k").await, Ok(None));
        assert_eq!(result, Err(lost()));
    })
    .await;
}

/// Returns the entry of the client that has joined the queue of the lock `l` last.
async fn newest_entry(client: &Client) -> Record {
    let entries = client.range(Range::prefix("l//")).await.expect("the read succeeds").records;
    entries.into_iter().max_by_key(|entry| entry.created).expect("the queue is not empty")
}

#[tokio::test]
async fn a_waiter_whose_lease_was_revoked_joins_the_queue_again() {
    with_cluster(async |cluster| {
        let client = client(&cluster, "client").await;
        let first = acquire(&client, "l", LONG).await;
        let waiter = client.clone();
        let second = tokio::task::spawn_local(async move { acquire(&waiter, "l", LONG).await });
        wait_for_queue(&client, "l", 1).await;
        let entry = newest_entry(&client).await;
        let too_early = client.fenced(Fence { place: entry.key, token: entry.created });
        assert_eq!(too_early.put_if("k", "v", 0).await, Err(lost()));

        let Lifetime::Lease(lease) = entry.lifetime else { panic!("an entry has a lease") };
        client.revoke_lease(lease).await.expect("the lease exists");
        first.release().await.expect("still held");
        let second = second.await.expect("no panic");
        let holder = client.lock_status("l").await.expect("lock status").holder;
        assert_eq!(holder.map(|holder| holder.token), Some(second.token()));
    })
    .await;
}

#[tokio::test]
async fn a_lock_survives_a_change_of_leader() {
    with_cluster(async |cluster| {
        let nodes: Vec<NodeId> = (1..=NODES).map(NodeId).collect();
        let holder = client(&cluster, "holder").await;
        let waiter = client(&cluster, "waiter").await;
        let guard = acquire(&holder, "l", LONG).await;
        let waiting = tokio::task::spawn_local(async move { acquire(&waiter, "l", LONG).await });
        wait_for_queue(&holder, "l", 1).await;
        let old = cluster.leader(&holder, &nodes).await;
        let next = nodes.iter().copied().find(|node| *node != old);
        holder.transfer_leader(next).await.expect("the transfer starts");
        wait_for("another leader", async || (cluster.leader(&holder, &nodes).await != old).then_some(()))
            .await;
        assert!(holder.fenced(guard.fence()).put("k", "v").await.is_ok());
        guard.release().await.expect("still held");
        waiting.await.expect("no panic").release().await.expect("still held");
    })
    .await;
}

struct Counts {
    acquired: usize,
    refused: usize,
}

/// Many clients compete for one lock. Each holder appends its fencing token to a log, with fenced writes. Some holders
/// are partitioned until their lease has expired, and then write again. The tokens in the log must be in order: no
/// holder can write after its successor.
#[tokio::test]
async fn a_former_holder_cannot_write_after_its_successor() {
    const CLIENTS: usize = 100;
    with_cluster(async |cluster| {
        let mut running = Vec::new();
        for n in 0..CLIENTS {
            let cluster = cluster.clone();
            running.push(tokio::task::spawn_local(async move {
                let host = format!("client-{n}");
                compete(&cluster, &host, n).await
            }));
        }
        let mut counts = Counts { acquired: 0, refused: 0 };
        for client in running {
            let client = client.await.expect("no panic");
            counts.acquired += client.acquired;
            counts.refused += client.refused;
        }
        let observer = client(&cluster, "observer").await;
        let log = observer.get("log").await.expect("the read succeeds").expect("the log exists").value;
        let log = String::from_utf8(log.to_vec()).expect("numbers");
        let tokens: Vec<u64> = log.split_whitespace().map(|token| token.parse().expect("a number")).collect();
        println!(
            "{} acquired the lock; {} writes, {} refused",
            counts.acquired,
            tokens.len(),
            counts.refused
        );
        assert!(tokens.is_sorted(), "a holder wrote after its successor: {tokens:?}");
        assert!(counts.acquired >= CLIENTS && counts.refused > 0, "no write was refused");
    })
    .await;
}

async fn compete(cluster: &Embedded, host: &str, n: usize) -> Counts {
    let me = client(cluster, host).await;
    let mut counts = Counts { acquired: 1, refused: 0 };
    let guard = acquire(&me, "l", SHORT).await;
    let fenced = me.fenced(guard.fence());
    let mut write = async || match fenced.append("log", format!("{} ", guard.token())).await {
        Err(Error::LockLost { .. }) => counts.refused += 1,
        other => assert!(other.is_ok(), "{other:?}"),
    };
    write().await;
    match n % 20 {
        // Partitioned forever.
        7 => cluster.set_partitioned(host, &HOSTS, true),
        // Partitioned until the lease has expired; then it tries to write.
        13 => {
            cluster.set_partitioned(host, &HOSTS, true);
            sleep(SHORT * 2).await;
            cluster.set_partitioned(host, &HOSTS, false);
            for _ in 0..3 {
                write().await;
            }
        }
        _ => {
            write().await;
            match guard.release().await {
                Ok(()) | Err(Error::LockLost { .. }) => {}
                other => panic!("{other:?}"),
            }
        }
    }
    counts
}

#[test]
fn an_ephemeral_key_returns_after_its_lease_has_ended_but_replaces_no_other_value() {
    quorate::sim::TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let ttl = Duration::from_secs(3);
        let later = async || {
            sleep(3 * ttl).await;
            client.get("k").await.expect("a majority runs").expect("the key exists")
        };
        let key = client.ephemeral("k", "mine", ttl).await.expect("it is put");
        let first = later().await;
        cluster.kill(cluster.leader().await).await;
        assert_eq!(later().await, first);

        let Lifetime::Lease(lease) = first.lifetime else { panic!("{first:?}") };
        cluster.client().await.put("k", "other").await.expect("it is put");
        client.revoke_lease(lease).await.expect("the lease exists");
        assert_eq!(later().await.value, "other");
        client.delete("k").await.expect("it is deleted");
        assert_eq!(later().await.value, "mine");
        key.delete().await.expect("it is deleted");
        assert_eq!(client.get("k").await, Ok(None));
    });
}

#[test]
fn a_lock_passes_at_once_beside_a_thousand_other_waits() {
    quorate::sim::TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let mut locks = Vec::new();
        for number in 0..1000 {
            let lock = client.lock(format!("l{number}")).with_ttl(LONG);
            let guard = lock.acquire().await.expect("it is free");
            locks.push((guard, tokio::task::spawn_local(async move { lock.acquire().await })));
        }
        sleep(SHORT).await;
        for _ in 0..20 {
            let (guard, waiter) = locks.pop().expect("there are more");
            guard.release().await.expect("it was held");
            let acquired = timeout(SHORT, waiter).await.expect("no virtual time is spent in a queue");
            acquired.expect("no panic").expect("acquired");
        }
    });
}

#[test]
fn an_ephemeral_key_stays_so_through_several_changes_in_one_transaction() {
    quorate::sim::TestCluster::simulate(1, 1, async |cluster| {
        let client = cluster.client().await;
        let incr = || Op::Incr { key: "k".into(), by: 1 };
        let forever = Op::SetLifetime { key: "k".into(), lifetime: Lifetime::Forever };
        for (ops, value) in [
            (vec![incr(), incr()], "7"),
            (vec![incr(), Op::Delete { key: "k".into() }, incr(), incr()], "2"),
            (vec![Op::put("k", "9")], "9"),
            (vec![Op::Delete { key: "k".into() }, Op::put("k", "1"), incr()], "2"),
            (vec![forever.clone(), incr(), forever], "6"),
        ] {
            for is_missing in [false, true] {
                let key = client.ephemeral("k", "5", LONG).await.expect("it is put");
                if is_missing {
                    client.delete("k").await.expect("it is deleted");
                }
                assert_eq!(client.batch(ops.clone()).await.expect("it succeeds").len(), ops.len());
                assert_eq!(client.get("k").await.expect("a read").expect("it exists").value, value);
                key.delete().await.expect("it is deleted");
                assert_eq!(client.get("k").await, Ok(None), "{ops:?}");
            }
        }
    });
}

#[test]
fn a_holder_learns_that_its_key_was_deleted() {
    quorate::sim::TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let ttl = Duration::from_secs(3);
        // Before, during and between the requests that watch the key.
        for held_ms in [0, 2_000, 11_500, 40_000] {
            let guard = acquire(&client, "l", LONG).await;
            let leadership = client.election("e").with_ttl(ttl).campaign("me").await.expect("it leads");
            if held_ms > 20_000 {
                cluster.kill(cluster.leader().await).await;
            }
            sleep(Duration::from_millis(held_ms)).await;
            assert!(guard.is_held() && leadership.is_held());
            client.delete(guard.fence().place).await.expect("it is deleted");
            client.delete(leadership.fence().place).await.expect("it is deleted");
            timeout(ttl, async { tokio::join!(guard.lost(), leadership.lost()) })
                .await
                .expect("both learn it");
            assert!(!guard.is_held() && !leadership.is_held());
            assert_eq!(guard.release().await, Err(lost()));
        }
        let guard = acquire(&client, "l", LONG).await;
        client.delete(guard.fence().place).await.expect("it is deleted");
        assert_eq!(guard.release_checked().await, Err(lost()));
        assert_eq!(client.leases().await, Ok(Vec::new()));
    });
}

#[test]
fn a_waiter_whose_key_was_deleted_joins_the_queue_again() {
    quorate::sim::TestCluster::simulate(1, 1, async |cluster| {
        let client = cluster.client().await;
        let first = acquire(&client, "l", LONG).await;
        let delete = async {
            wait_for_queue(&client, "l", 1).await;
            client.delete(newest_entry(&client).await.key).await.expect("it is deleted");
            first.release().await.expect("still held");
        };
        let (second, ()) = tokio::join!(acquire(&client, "l", LONG), delete);
        client.fenced(second.fence()).put("k", "v").await.expect("the client holds the lock");
    });
}

#[test]
fn an_acquisition_that_ends_in_an_outage_holds_nothing_afterwards() {
    quorate::sim::TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let _holder = acquire(&client, "l", LONG).await;
        // Some are cancelled while they wait, some while they replace their lease, and the others fail.
        let waiters = [45, 3600].into_iter().flat_map(|ttl_s| (1..20).map(move |step| (ttl_s, 5 * step)));
        let waiters = waiters.map(|(ttl_s, patience_s)| {
            let lock = client.lock("l").with_ttl(Duration::from_secs(ttl_s));
            timeout(Duration::from_secs(patience_s), async move { lock.acquire().await })
        });
        let outage = async {
            wait_for_queue(&client, "l", 38).await;
            for node in cluster.nodes() {
                cluster.cut_off(node).await;
            }
            sleep(Duration::from_secs(150)).await;
        };
        let (outcomes, ()) = tokio::join!(futures_util::future::join_all(waiters), outage);
        assert!(outcomes.iter().any(Result::is_err) && outcomes.iter().any(Result::is_ok));
        assert!(outcomes.iter().flatten().all(Result::is_err));
        for node in cluster.nodes() {
            cluster.reconnect(node).await;
        }
        cluster.leader().await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(client.lock_status("l").await.expect("a majority runs").waiting, 0);
    });
}

#[test]
fn a_wait_lasts_as_long_as_asked_through_an_outage() {
    quorate::sim::TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let _holder = acquire(&client, "held", LONG).await;
        let minute = Duration::from_secs(60);
        assert!(matches!(client.lock("held").acquire_within(minute).await, Ok(None)));
        for node in cluster.nodes() {
            cluster.kill(node).await;
        }
        let newcomer = cluster.client().await;
        let locks =
            [client.lock("a"), client.lock("b").with_limit(2), newcomer.lock("c"), newcomer.lock("d")];
        let election = newcomer.election("e");
        let outage = async {
            let mut short = std::pin::pin!(locks[3].acquire_within(minute));
            timeout(minute - SHORT, &mut short).await.expect_err("it still waits");
            assert!(matches!(short.await, Err(Error::Timeout { maybe: false, .. })));
            let unreached = locks[3].acquire_within(None).await;
            assert!(matches!(unreached, Err(Error::Timeout { .. })), "the address may be wrong");
            for node in cluster.nodes() {
                cluster.restart(node).await;
            }
        };
        let (a, b, c, leadership, ()) = tokio::join!(
            locks[0].acquire_within(None),
            locks[1].acquire_within(10 * minute),
            locks[2].acquire_within(Duration::MAX),
            election.campaign_within("me", 10 * minute),
            outage
        );
        assert!(matches!((a, b, c, leadership), (Ok(Some(_)), Ok(Some(_)), Ok(Some(_)), Ok(Some(_)))));
    });
}

#[test]
fn a_deletion_spares_locks_with_all_their_clients() {
    quorate::sim::TestCluster::simulate(1, 1, async |cluster| {
        let client = cluster.client().await;
        let other = cluster.client().await;
        let pool = |client: &Client| client.lock("f/pool").with_limit(2).with_ttl(LONG);
        let own = pool(&client).acquire().await.expect("it is free");
        let _beside = pool(&other).acquire().await.expect("it has two slots");
        let waiter = pool(&other);
        let _waiter = tokio::task::spawn_local(async move { waiter.acquire().await });
        wait_for_queue(&client, "f/pool", 1).await;
        let helper = cluster.client().await.fenced(own.fence());
        let nested = || Op::Txn(Box::new(Txn { then: vec![Op::delete_prefix("f/")], ..Txn::default() }));
        let deleted = || OpResult::DeletedRange(3);
        for (deleter, entries) in [(&helper, 3), (&client, 4), (&cluster.client().await, 3)] {
            let _plain = if entries == 4 { Some(acquire(&client, "f", LONG).await) } else { None };
            for way in 0..5 {
                other.put_many([("f/!", ""), ("f/k", ""), ("f/z", "")]).await.expect("they are put");
                match way {
                    0 => assert_eq!(deleter.delete_prefix("f/").await, Ok(3)),
                    1 => assert_eq!(deleter.with_shard(ShardId(1)).delete_prefix("f").await, Ok(3)),
                    2 => assert_eq!(deleter.execute(Op::delete_prefix("f/")).await, Ok(deleted())),
                    3 => assert_eq!(deleter.batch(vec![Op::delete_prefix("f/")]).await, Ok(vec![deleted()])),
                    _ => assert_eq!(
                        deleter.execute(nested()).await,
                        Ok(OpResult::Txn { succeeded: true, results: vec![deleted()] })
                    ),
                }
                assert_eq!(other.including_locks().count(Range::prefix("f/"), 0).await, Ok(entries), "{way}");
            }
        }
        cluster.client().await.delete_prefix("f/pool//").await.expect("they are deleted");
        timeout(LONG, own.lost()).await.expect("the deletion of its queue takes the lock away");
    });
}

#[test]
fn an_ephemeral_key_that_begins_in_an_outage_is_put_afterwards() {
    quorate::sim::TestCluster::simulate(1, 1, async |cluster| {
        let other = cluster.client().await;
        other.put("k", "earlier").await.expect("it is put");
        cluster.kill(NodeId(1)).await;
        let client = cluster.client().await;
        let start = async |key: &'static str| {
            client.eventual_ephemeral(key.into(), "mine".into(), LONG).await.expect("an outage is no error")
        };
        let key = start("k").await;
        start("withdrawn").await.delete().await.expect("there is nothing to delete");
        timeout(SHORT, key.lost()).await.expect_err("it has not begun");
        cluster.restart(NodeId(1)).await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(other.get("k").await.expect("a read").expect("it exists").value, "mine");
        assert!(!key.is_lost());
        key.delete().await.expect("it is deleted");
        assert_eq!(other.including_locks().count(Range::default(), 0).await, Ok(0));
    });
}

#[test]
fn an_exclusive_ephemeral_key_reports_its_loss() {
    quorate::sim::TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let other = cluster.client().await;
        let ttl = Duration::from_secs(6);
        for cause in ["deleted", "replaced", "revoked", "outage"] {
            let key = client.exclusive_ephemeral(cause, "mine", ttl).await.expect("it is free");
            key.set("still mine").await.expect("it is put");
            timeout(3 * ttl, key.lost()).await.expect_err("nothing has happened");
            assert!(!key.is_lost());
            let record = other.get(cause).await.expect("a read").expect("the key exists");
            let Lifetime::Lease(lease) = record.lifetime else { panic!("{record:?}") };
            match cause {
                "deleted" => assert_eq!(other.delete(cause).await, Ok(true)),
                "replaced" => assert!(other.put(cause, "other").await.is_ok()),
                "revoked" => other.revoke_lease(lease).await.expect("the lease exists"),
                _ => {
                    for node in cluster.nodes() {
                        cluster.cut_off(node).await;
                    }
                }
            }
            timeout(ttl, key.lost()).await.expect(cause);
            for node in cluster.nodes() {
                cluster.reconnect(node).await;
            }
            sleep(3 * ttl).await;
            let value = other.get(cause).await.expect("a read").expect("the key exists").value;
            assert_eq!(value, if cause == "replaced" { "other" } else { "still mine" });
            assert!(key.is_lost(), "{cause}");
        }
    });
}
