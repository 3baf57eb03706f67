//! Tests of the client library with simulated nodes.

use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::task::LocalSet;

use super::*;
use crate::actors::clerk::tests::fake::FakeCluster;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{Compare, Op, OpResult, Range};
use crate::messages::admin::Chaos;
use crate::net::memory::MemoryNetwork;

fn run(paused: bool, test: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(paused).build().expect("a runtime");
    LocalSet::new().block_on(&runtime, test);
}

/// Creates a local client of three nodes in memory.
async fn local() -> (Client, Rc<FakeCluster>) {
    let network = MemoryNetwork::new(1);
    let cluster = FakeCluster::new();
    let nodes: Vec<_> = (1..=3).map(|n| (NodeId(n), format!("n{n}:1"))).collect();
    for (NodeId(n), address) in &nodes {
        cluster.serve(*n, address, &network.host(&format!("n{n}")), nodes.clone()).await;
    }
    let transport = network.host("client");
    let options = ClientOptions { transport, ..ClientOptions::new(["n2:1"]) };
    (Client::local(options).await.expect("it starts"), cluster)
}

#[test]
fn operations_on_keys() {
    run(true, async {
        let (client, _) = local().await;
        assert_eq!(client.get("a").await, Ok(None));
        assert_eq!(client.put("a", "1").await, Ok(1));
        assert_eq!(client.put_if("a", "2", 1).await, Ok(2));
        let mismatch = |expected| ClerkError::VersionMismatch { key: "a".into(), expected, actual: 2 };
        assert_eq!(client.put_if("a", "3", 1).await, Err(mismatch(1)));
        assert_eq!(client.put_if("b", "3", 1).await, Err(ClerkError::NotFound { key: "b".into() }));
        assert_eq!(client.put_if("a", "3", 0).await, Err(mismatch(0)));
        assert_eq!(client.append("a", "!").await, Ok(3));
        let found = client.get("a").await.expect("a read").expect("it is there");
        assert_eq!((&found.value[..], found.version), (&b"2!"[..], 3));
        let ops = || vec![Op::put("a", "4"), Op::put("b", "5")];
        let versions = |a, b| vec![Compare::version("a", a), Compare::version("b", b)];
        assert_eq!(
            client.batch_if(versions(2, 0), ops()).await,
            Err(ClerkError::VersionMismatch { key: "a".into(), expected: 2, actual: 3 })
        );
        assert_eq!(
            client.batch_if(versions(3, 1), ops()).await,
            Err(ClerkError::NotFound { key: "b".into() })
        );
        let results = vec![OpResult::Version(4), OpResult::Version(1)];
        assert_eq!(client.batch_if(versions(3, 0), ops()).await, Ok(results));
        assert_eq!(client.delete("a").await, Ok(true));
        assert_eq!(client.delete("a").await, Ok(false));
    });
}

#[test]
fn a_lease_keeps_running_while_the_machine_is_suspended() {
    static SUSPENDED_S: AtomicU64 = AtomicU64::new(0);
    run(true, async {
        let (client, _) = local().await;
        let mut lock = client.lock("job").with_ttl(Duration::from_secs(600));
        lock.clock.suspended = || Duration::from_secs(SUSPENDED_S.load(Ordering::Relaxed));
        let guard = lock.acquire().await.expect("the lock is free");
        let is_lost_soon = async || tokio::time::timeout(Duration::from_secs(1), guard.lost()).await.is_ok();
        // After each of these, the lease is renewed at once.
        for _ in 0..3 {
            SUSPENDED_S.fetch_add(400, Ordering::Relaxed);
            assert!(guard.is_held() && !is_lost_soon().await);
        }
        SUSPENDED_S.fetch_add(600, Ordering::Relaxed);
        assert!(!guard.is_held() && is_lost_soon().await);
    });
}

#[test]
fn pages_follow_each_other() {
    run(true, async {
        // The fake cluster keeps no history, so it cannot be read at one revision.
        let client = local().await.0.non_atomic();
        for n in 0..25 {
            client.put(format!("p/{n:02}"), "v").await.expect("put");
        }
        client.put("q", "v").await.expect("put");
        let range = Range { max_keys: 10, ..Range::prefix("p/") };
        let mut pages = client.pages(range.clone());
        let mut sizes = Vec::new();
        while let Some(records) = pages.next().await.expect("a page") {
            sizes.push(records.len());
        }
        assert_eq!(sizes, [10, 10, 5]);
        let all = client.pages(range).all().await.expect("all pages");
        assert_eq!(all.len(), 25);
        assert!(all.is_sorted_by_key(|record| record.key.clone()));
    });
}

#[test]
fn nodes_return_their_status() {
    run(true, async {
        let (client, _) = local().await;
        for node in [3, 1, 2].map(NodeId) {
            assert_eq!(client.status(node).await.map(|status| status.node), Ok(node));
        }
        assert!(client.status(NodeId(9)).await.is_err());
        assert_eq!(client.tree(NodeId(1)).await, Err(unexpected_response()));
        assert_eq!(client.transfer_leader(NodeId(2)).await, Ok(()));
        assert_eq!(client.chaos(NodeId(2), Chaos::DiskFail).await, Ok(()));
    });
}

#[test]
fn a_client_that_is_dropped_closes_its_session() {
    run(true, async {
        let (client, cluster) = local().await;
        client.put("a", "1").await.expect("put");
        let clone = client.with_deadline(Duration::from_secs(1));
        drop(client);
        clone.put("a", "1").await.expect("the clone lives");
        assert_eq!(cluster.sessions(), 1);
        drop(clone);
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(cluster.sessions(), 0);
        let (client, cluster) = local().await;
        client.put("a", "1").await.expect("put");
        assert_eq!(client.close().await, Ok(()));
        assert_eq!(cluster.sessions(), 0);
    });
}

#[test]
fn a_client_with_its_own_thread_over_tcp() {
    run(false, async {
        let cluster = FakeCluster::new();
        let transport: Arc<dyn Transport> = TcpTransport::shared();
        let address = cluster.serve(1, "127.0.0.1:0", &transport, Vec::new()).await;
        let client = Client::connect(ClientOptions::new([address])).await.expect("it starts");
        fn assert_shareable<T: Clone + Send + Sync + 'static>(_: &T) {}
        assert_shareable(&client);
        let puts = (0..20).map(|n| {
            let client = client.clone();
            tokio::task::spawn_local(async move { client.put(format!("k{n}"), "v").await })
        });
        for put in puts.collect::<Vec<_>>() {
            assert_eq!(put.await.expect("no panic"), Ok(1));
        }
        assert_eq!(client.close().await, Ok(()));
        assert_eq!(cluster.sessions(), 0);
    });
}

#[test]
fn leases_need_no_timer_on_the_callers_thread() {
    run(false, async {
        let cluster = FakeCluster::new();
        let transport: Arc<dyn Transport> = TcpTransport::shared();
        let address = cluster.serve(1, "127.0.0.1:0", &transport, Vec::new()).await;
        let (granted, is_granted) = oneshot::channel();
        let (silenced, is_silenced) = oneshot::channel();
        let program = async move {
            let client = Client::connect(ClientOptions::new([address])).await?;
            let client = client.with_deadline(Duration::from_secs(60));
            let lease = client.grant_lease(Duration::from_secs(600)).await?;
            client.renew_lease(lease.id).await?;
            granted.send(client.clone()).expect("the test waits");
            is_silenced.await.expect("the test runs");
            client.renew_lease(lease.id).await?;
            client.revoke_lease(lease.id).await
        };
        let caller = tokio::task::spawn_blocking(|| {
            tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(program)
        });
        let client = is_granted.await.expect("the lease is granted and renewed");
        cluster.silent.set(1);
        silenced.send(()).expect("the caller waits");
        while !caller.is_finished() && client.runtime.bypass.lock().await.strong_count() == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        cluster.silent.set(0);
        assert_eq!(caller.await.expect("no panic"), Ok(()));
    });
}

#[test]
fn late_renewals_share_second_connections_that_close_with_the_last() {
    run(true, async {
        let (client, cluster) = local().await;
        let client = client.with_deadline(Duration::from_secs(60));
        let lease = client.grant_lease(Duration::from_secs(600)).await.expect("the lease is granted");
        let pause = || tokio::time::sleep(Duration::from_secs(5));
        for node in [1, 2, 3].map(NodeId) {
            client.status(node).await.expect("the node answers");
        }
        assert_eq!(cluster.connections.get(), 3);

        for is_given_up in [false, true] {
            cluster.silent.set(1);
            let mut renewals = Box::pin(try_join_all((0..100).map(|_| client.renew_lease(lease.id))));
            tokio::select! {
                _ = &mut renewals => panic!("the leader is silent"),
                () = pause() => {}
            }
            assert!((4..=6).contains(&cluster.connections.get()), "{}", cluster.connections.get());
            if is_given_up {
                drop(renewals);
            } else {
                cluster.silent.set(0);
                renewals.await.expect("the leader answers");
            }
            pause().await;
            assert_eq!(cluster.connections.get(), 3, "given up: {is_given_up}");
        }
    });
}

#[test]
fn a_client_needs_an_address() {
    run(true, async {
        let none: [&str; 0] = [];
        assert!(matches!(Client::local(ClientOptions::new(none)).await, Err(ClerkError::Invalid(_))));
    });
}
