//! Three nodes and their clients on one thread, connected by an in-memory network that the tests can partition.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{Embedded, NODES, host};
use quorate::internal::messages::client::Consistency;
use quorate::logic::ids::NodeId;
use quorate::{Client, Error};
use tokio::task::LocalSet;

async fn value(client: &Client, key: &'static str) -> Option<Vec<u8>> {
    client.get(key).await.expect("the read succeeds").map(|found| found.value.to_vec())
}

#[tokio::test]
async fn three_nodes_and_a_client_run_on_one_thread() {
    LocalSet::new()
        .run_until(async {
            let cluster = Embedded::start().await;
            let all: Vec<NodeId> = (1..=NODES).map(NodeId).collect();
            let client = Arc::new(cluster.client("client", &all).await);
            client.put("greeting", "hello").await.expect("the write succeeds");
            assert_eq!(value(&client, "greeting").await, Some(b"hello".to_vec()));
            let settled = cluster.settled(&client).await;
            assert!(settled.iter().all(|status| status.shards[0].keys == 1), "{settled:#?}");
            cluster.stop().await;
        })
        .await;
}

#[tokio::test]
async fn a_partitioned_leader_serves_no_linearizable_read() {
    LocalSet::new()
        .run_until(async {
            let cluster = Embedded::start().await;
            let all: Vec<NodeId> = (1..=NODES).map(NodeId).collect();
            let majority = cluster.client("majority", &all).await;
            majority.put("k", "old").await.expect("the write succeeds");
            let old = cluster.leader(&majority, &all).await;
            let others: Vec<NodeId> = all.into_iter().filter(|node| *node != old).collect();
            let other_hosts: Vec<&str> = others.iter().map(|node| host(*node)).collect();

            // `minority` reaches only the old leader, `majority` only the other nodes.
            let minority = cluster.client("minority", &[old]).await.with_deadline(Duration::from_millis(400));
            assert_eq!(value(&minority, "k").await, Some(b"old".to_vec()));
            cluster.set_partitioned("minority", &other_hosts, true);
            cluster.set_partitioned("majority", &[host(old)], true);
            cluster.set_partitioned(host(old), &other_hosts, true);

            // Read immediately, while the old leader does not know yet that it is partitioned.
            for round in 0..6 {
                let written = majority.put("k", format!("new-{round}")).await;
                written.expect("the majority accepts writes");
                // Read concurrently: after one read has failed, the old leader may have stepped down.
                let reader = |consistency| minority.with_consistency(consistency);
                let (linearizable, lease) = (reader(Consistency::Linearizable), reader(Consistency::Lease));
                let reads = tokio::join!(linearizable.get("k"), lease.get("k"));
                for (consistency, read) in [("linearizable", reads.0), ("lease", reads.1)] {
                    let text = format!("{consistency} read at the old leader, round {round}");
                    assert!(matches!(read, Err(Error::Timeout { .. })), "{text}: {read:?}");
                }
            }
            let stale = minority.reading_from(old).get("k").await;
            let stale = stale.expect("a stale read succeeds").expect("the key exists");
            assert_eq!(&stale.value[..], b"old");
            // Use another key, because this write may still take effect after the partition heals.
            let lost = minority.put("unacknowledged", "?").await;
            assert!(lost.is_err(), "{lost:?}");

            cluster.set_partitioned("minority", &other_hosts, false);
            cluster.set_partitioned("majority", &[host(old)], false);
            cluster.set_partitioned(host(old), &other_hosts, false);
            majority.put("k", "after").await.expect("the write succeeds");
            let minority = minority.with_deadline(Duration::from_secs(30));
            assert_eq!(value(&minority, "k").await, Some(b"after".to_vec()));
            cluster.settled(&majority).await;
            cluster.stop().await;
        })
        .await;
}
