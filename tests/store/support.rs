//! A cluster of three nodes in one process, connected by an in-memory network.

use std::time::Duration;

use common::wait::wait_for;

use quorate::internal::messages::admin::NodeStatus;
use quorate::logic::ids::NodeId;
use quorate::net::memory::MemoryNetwork;
use quorate::node::assembly::Node;
use quorate::node::config::{ClusterNode, Config};
use quorate::{Client, ClientOptions};

pub const NODES: u64 = 3;
pub const HOSTS: [&str; 3] = ["host-1", "host-2", "host-3"];

/// Three nodes on the current thread. Each has its own host in the network, so that it can be partitioned.
pub struct Embedded {
    pub network: MemoryNetwork,
    config: Config,
    nodes: Vec<Node>,
    _dir: tempfile::TempDir,
}

impl Embedded {
    pub async fn start() -> Embedded {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut config = Config::default();
        config.cluster.id = "embedded".into();
        config.cluster.nodes = (1..=NODES).map(cluster_node).collect();
        config.set_data_root(dir.path());
        // The default of 64 MiB makes starts slow.
        config.storage.segment_bytes = 1 << 20;
        let network = MemoryNetwork::new(7);
        let mut nodes = Vec::new();
        for id in 1..=NODES {
            let host = network.host(host(NodeId(id)));
            nodes.push(Node::start(&config, NodeId(id), host).await.expect("the node starts"));
        }
        Embedded { network, config, nodes, _dir: dir }
    }

    /// A client on its own host, which initially knows only these nodes.
    pub async fn client(&self, host: &str, endpoints: &[NodeId]) -> Client {
        let address = |id: &NodeId| self.config.cluster_node(*id).expect("a node").address.clone();
        let mut options = ClientOptions::new(endpoints.iter().map(address));
        options.transport = self.network.host(host);
        options.attempt_timeout = Duration::from_millis(300);
        Client::local(options).await.expect("the client starts")
    }

    /// Waits until one of these nodes leads, and returns it.
    pub async fn leader(&self, client: &Client, among: &[NodeId]) -> NodeId {
        wait_for("a leader", async || {
            for node in among {
                let status = client.with_deadline(Duration::from_secs(1)).status(*node).await.ok()?;
                if status.shards[0].role == "leader" {
                    return Some(*node);
                }
            }
            None
        })
        .await
    }

    /// Cuts the links between a host and the others, or restores them if `cut` is false.
    pub fn set_partitioned(&self, one: &str, others: &[&str], cut: bool) {
        self.network.partition(&[one], others, cut);
    }

    /// Waits until all replicas have applied the whole log and are equal, and returns the status of all nodes.
    pub async fn settled(&self, client: &Client) -> Vec<NodeStatus> {
        wait_for("equal replicas", async || {
            let mut states = Vec::new();
            for id in 1..=NODES {
                states.push(client.with_deadline(Duration::from_secs(1)).status(NodeId(id)).await.ok()?);
            }
            let state = |s: &NodeStatus| (s.shards[0].applied, s.shards[0].last, s.shards[0].hash.clone());
            let (applied, last, _) = state(&states[0]);
            let equal = states.windows(2).all(|pair| state(&pair[0]) == state(&pair[1]));
            (equal && applied == last).then_some(states)
        })
        .await
    }

    pub async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }
}

fn cluster_node(id: u64) -> ClusterNode {
    ClusterNode { id: NodeId(id), address: format!("{}:1", host(NodeId(id))), ..ClusterNode::default() }
}

pub fn host(node: NodeId) -> &'static str {
    HOSTS[node.0 as usize - 1]
}
