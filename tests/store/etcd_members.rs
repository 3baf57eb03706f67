//! Probes of members without a replica group, and the list of leases, in virtual time.

use std::time::Duration;

use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::logic::kv::Sharding;
use quorate::internal::sim::etcd::{EtcdClient, address, open_port};
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::GroupId;
use quorate::logic::ids::{NodeId, ShardId};
use quorate_etcd::logic::keyspace::Keyspace;
use quorate_etcd::logic::method::Method;
use quorate_etcd::logic::proto::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the answer to `/readyz`, if it comes within the default timeout of a probe of Kubernetes.
async fn readiness(cluster: &Cluster, node: NodeId) -> Option<String> {
    let request = async {
        let mut stream =
            cluster.network().host("client").dial(&address(node)).await.expect("the port is open");
        let head = "GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        stream.writer.write_all(head.as_bytes()).await.expect("it is sent");
        let mut answer = String::new();
        stream.reader.read_to_string(&mut answer).await.expect("it is text");
        answer
    };
    timeout(SECOND, request).await.ok()
}

#[test]
fn a_node_without_a_group_knows_whether_it_is_leaving_while_the_system_shard_is_down() {
    simulate(async || {
        let mut options = ClusterOptions { spares: 2, ..ClusterOptions::new(1, 6) };
        options.groups = [1, 1, 1, 2, 2, 2].map(GroupId).into();
        options.config.cluster.shards = 2;
        open_port(&mut options.config);
        let shard = Keyspace::new(&options.config.etcd.name, Sharding::new(2)).shard;
        let cluster = Cluster::start(options);
        cluster.run_for(5 * SECOND).await;
        let operator = cluster.client("operator", |_| {}).await.expect("the client starts");
        let system = cluster.replicas(ShardId::SYSTEM);
        let map = cluster.map().expect("the cluster exists");
        let other = map.groups.iter().find(|(_, group)| group.nodes.is_disjoint(&system));
        let to = *other.expect("one group lacks the system shard").0;
        operator.change_cluster(ClusterChange::Move { shard, to }).await.expect("the shard moves");
        let spare = cluster.join(&operator, None).await.expect("it joins");
        cluster.run_for(10 * SECOND).await;
        // The replacement never starts, so the old node keeps waiting for its removal.
        let leaving = *cluster.replicas(shard).first().expect("a voter");
        cluster.crash(cluster.join(&operator, Some(leaving)).await.expect("it is admitted"));
        cluster.run_for(3 * SECOND).await;

        system.iter().for_each(|node| cluster.crash(*node));
        cluster.run_for(5 * SECOND).await;
        let answer = readiness(&cluster, spare).await.expect("the spare answers in time");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        let answer = readiness(&cluster, leaving).await.expect("the leaving node answers in time");
        assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("being removed"), "{answer}");
    });
}

#[test]
fn leases_are_listed_in_the_order_of_their_expiry() {
    simulate(async || {
        let mut options = ClusterOptions::new(1, 1);
        open_port(&mut options.config);
        let cluster = Cluster::start(options);
        cluster.run_for(3 * SECOND).await;
        let host = cluster.network().host("client");
        let client = EtcdClient::dial(&*host, &address(NodeId(1))).await.expect("the port is open");
        let mut ids = Vec::new();
        for (id, ttl) in [(0, 100), (3, 60), (0, 20), (2, 55), (1, 300)] {
            let granted =
                client.call::<LeaseResponse>(Method::LeaseGrant, &LeaseGrantRequest { id, ttl }).await;
            ids.push(granted.expect("it is granted").id);
            cluster.run_for(4 * SECOND).await;
        }
        let list: LeaseLeasesResponse = client.call(Method::LeaseLeases, &Empty {}).await.expect("a list");
        assert_eq!(
            Vec::from_iter(list.leases.iter().map(|lease| lease.id)),
            [2, 1, 3, 0, 4].map(|at| ids[at])
        );
    });
}
