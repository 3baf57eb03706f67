//! Tests of changes of the nodes while others are down, in virtual time.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::sim::cluster::address;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::{GroupId, NodeId, ShardId};
use quorate::node::exit::REMOVED;
use quorate::{Client, Error};
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);
const SHARD: ShardId = ShardId(1);
const NODES: [NodeId; 5] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4), NodeId(5)];

/// Starts three nodes, of which n3 leads.
async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start(ClusterOptions { spares: 2, ..ClusterOptions::new(1, 3) });
    cluster.wait_for_leader(10 * SECOND).await.expect("a leader is elected");
    let client = cluster.client("operator", |options| options.deadline = Some(5 * SECOND)).await;
    let client = client.expect("the client starts");
    client.transfer_leader(NodeId(3)).await.expect("n3 answers");
    cluster.run_for(2 * SECOND).await;
    assert_eq!(cluster.leader(), Some(NodeId(3)));
    (cluster, client)
}

fn is_removed(cluster: &Cluster, node: NodeId) -> bool {
    cluster.map().expect("the cluster exists").is_removed(node)
}

#[test]
fn a_replaced_node_hands_over_leadership_and_votes_until_its_replacement_has_the_data() {
    simulate(async || {
        let (cluster, client) = start().await;
        let [n1, n2, n3, n4, _] = NODES;
        cluster.crash(n2);
        assert_eq!(cluster.join(&client, Some(n3)).await, Some(n4));
        cluster.crash(n4);
        cluster.run_for(3 * SECOND).await;
        assert_eq!(cluster.leader(), Some(n1));
        cluster.run_for(120 * SECOND).await;
        let waits = client.change_cluster(ClusterChange::Remove { node: n3 }).await;
        assert!(matches!(waits, Err(Error::Timeout { .. })), "{waits:?}");
        assert!(!is_removed(&cluster, n3));
        assert_eq!(cluster.members(SHARD), [BTreeSet::from([n1, n2, n3])]);
        // Another controller completes the replacement.
        cluster.crash(n1);
        cluster.start_node(n1);
        cluster.start_node(n4);
        cluster.run_for(15 * SECOND).await;
        assert_eq!(cluster.members(SHARD), [BTreeSet::from([n1, n2, n4])]);
        assert_eq!(cluster.failure(n3).map(|failure| failure.code), Some(REMOVED));
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn a_removal_waits_for_replicas_that_are_moving() {
    simulate(async || {
        let (cluster, client) = start().await;
        let [n1, n2, n3, n4, _] = NODES;
        assert_eq!(cluster.join(&client, None).await, Some(n4));
        let replace = ClusterChange::Replace { group: GroupId(1), node: n3, with: n4 };
        client.change_cluster(replace).await.expect("n4 is free");
        client.change_cluster(ClusterChange::Remove { node: n3 }).await.expect("the replica moves in time");
        assert_eq!(cluster.members(SHARD), [BTreeSet::from([n1, n2, n4])]);
    });
}

#[test]
fn a_node_returns_after_all_nodes_that_it_knows_were_replaced() {
    simulate(async || {
        let (cluster, client) = start().await;
        let [n1, n2, n3, n4, _] = NODES;
        cluster.crash(n1);
        for old in [n2, n3] {
            cluster.join(&client, Some(old)).await.expect("two nodes are up");
            cluster.run_for(5 * SECOND).await;
            assert!(is_removed(&cluster, old));
            cluster.crash(old);
        }
        cluster.start_node(n1);
        cluster.crash(n4);
        let client = cluster.client("client", |options| options.endpoints = vec![address(n1)]).await;
        let client = client.expect("the client starts").with_deadline(10 * SECOND);
        client.put("k", "v").await.expect("n1 and n5 are a majority");
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn a_removed_node_is_not_dialled_but_learns_of_its_removal_when_it_returns() {
    simulate(async || {
        let (cluster, client) = start().await;
        let gone = NodeId(2);
        cluster.crash(gone);
        cluster.join(&client, Some(gone)).await.expect("two nodes are up");
        // A client keeps dialling the addresses that it was given.
        drop(client);
        cluster.run_for(15 * SECOND).await;
        assert!(is_removed(&cluster, gone));
        let host = cluster.network().host(&gone.to_string());
        let mut listener = host.bind(&address(gone)).await.expect("the address is free");
        assert!(timeout(120 * SECOND, listener.accept()).await.is_err(), "a node has dialled it");
        drop(listener);
        cluster.start_node(gone);
        cluster.run_for(10 * SECOND).await;
        assert_eq!(cluster.failure(gone).map(|failure| failure.code), Some(REMOVED));
    });
}

#[test]
fn leadership_is_not_transferred_to_a_node_that_does_not_answer() {
    simulate(async || {
        let (cluster, client) = start().await;
        let [n1, n2, n3, ..] = NODES;
        assert_eq!(client.transfer_leader(n3).await, Ok(()), "it leads already");
        let is_refused = async |node| match client.transfer_leader(node).await {
            Err(Error::Invalid(reason)) => reason.contains("does not answer"),
            _ => false,
        };
        cluster.freeze(n1, true);
        cluster.run_for(SECOND).await;
        assert!(is_refused(n1).await, "it is paused");
        cluster.freeze(n1, false);
        cluster.run_for(SECOND).await;
        cluster.crash(n2);
        cluster.run_for(SECOND / 20).await;
        assert!(is_refused(n2).await, "its connection is closed");
        assert_eq!(cluster.leader(), Some(n3));
    });
}
