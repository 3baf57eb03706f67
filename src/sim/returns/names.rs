//! Nodes restart while their names are stale or swapped. Some clients know only one name for all nodes, and some reach
//! only forwarded ports.

use std::io;
use std::sync::Arc;

use fastrand::Rng;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::{SECOND, pause, shuffled};
use crate::client::Client;
use crate::logic::ids::{NodeId, ShardId};
use crate::net::transport::{Acceptor, Stream, Transport};
use crate::sim::cluster::{Cluster, address};
use crate::sim::run::{Broken, PROGRESS, RECOVERY};
use crate::sim::trace::{Kind, Who};

const REACHES: &str = "once the names are right, every client reaches every leader";

const SERVICE: &str = "service:1";
const FORWARDER: &str = "forwarder";

/// The network of a client that reaches nothing but forwarded ports.
struct Outside(Arc<dyn Transport>);

impl Transport for Outside {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        if address.starts_with(FORWARDER) { self.0.dial(address) } else { Box::pin(std::future::pending()) }
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Acceptor>>> {
        self.0.bind(address)
    }
}

/// Makes the name of one node lead to another node.
pub(in crate::sim) fn mislead(cluster: &Cluster, name: NodeId, node: NodeId) {
    cluster.watch().fault(Who::Node(name), format!("its name leads to {node}"));
    cluster.network().resolve(&address(name), vec![address(node)]);
}

/// Returns the number of puts that were served.
pub(super) async fn run(cluster: &Cluster, random: &mut Rng) -> Result<u64, Broken> {
    cluster.wait_for_leader(RECOVERY).await.map_err(|what| (PROGRESS, what))?;
    let network = cluster.network();
    let clients = start_clients(cluster).await;
    for _ in 0..random.u8(1..6) {
        pause(random, 2000).await;
        let [one, other, _] = shuffled(random);
        // No name is wrong, one is stale, or two are swapped.
        for (name, node) in [(one, other), (other, one)].into_iter().take(random.usize(..3)) {
            mislead(cluster, name, node);
        }
        let restarted = &[one, other][..random.usize(1..3)];
        restarted.iter().for_each(|node| cluster.crash(*node));
        pause(random, 2000).await;
        restarted.iter().for_each(|node| cluster.start_node(*node));
        pause(random, 3000).await;
        cluster.watch().note(Who::World, Kind::Heal, "all names are right".to_owned());
        for node in [one, other] {
            network.resolve(&address(node), vec![address(node)]);
        }
    }
    sleep(3 * SECOND).await;

    let operator = cluster.client_with_deadline("operator", RECOVERY).await;
    let mut served = 0;
    for leader in shuffled(random) {
        let moved = operator.with_shard(ShardId(1)).transfer_leader(leader).await;
        moved.map_err(|error| (PROGRESS, format!("{leader} does not become the leader: {error}")))?;
        sleep(SECOND / 2).await;
        for (name, client) in &clients {
            let failed = |error| (REACHES, format!("the client {name} does not reach {leader}: {error}"));
            client.status(leader).await.map_err(failed)?;
            client.put("key", "value").await.map_err(failed)?;
            served += 1;
        }
    }
    Ok(served)
}

async fn start_clients(cluster: &Cluster) -> Vec<(&'static str, Client)> {
    let all: Vec<String> = cluster.nodes().into_iter().map(address).collect();
    cluster.network().resolve(SERVICE, all.clone());
    let ports: Vec<String> = (1..=all.len()).map(|port| format!("{FORWARDER}:{port}")).collect();
    for (port, address) in ports.iter().zip(&all) {
        cluster.network().resolve(port, vec![address.clone()]);
    }
    let mut clients = Vec::new();
    for (name, endpoints, is_outside) in [
        ("of-service", vec![SERVICE.to_owned()], false),
        ("of-one-node", all[..1].to_vec(), false),
        ("of-all-nodes", all.clone(), false),
        ("of-forwarded-ports", ports, true),
    ] {
        let client = cluster.start_client(name, |options| {
            options.endpoints = endpoints;
            if is_outside {
                options.transport = Arc::new(Outside(options.transport.clone()));
            }
        });
        clients.push((name, client.await.with_deadline(2 * SECOND)));
    }
    clients
}
