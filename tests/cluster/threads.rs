//! Tests a node that spreads its shards and connections over more threads than this machine may have processors.

use std::time::Duration;

use common::Reserved;

use futures_util::future::join_all;
use quorate::internal::node::environment::OperatingSystem;
use quorate::logic::ids::NodeId;
use quorate::net::transport::TcpTransport;
use quorate::node::assembly::Node;
use quorate::node::config::{ClusterNode, Config};
use quorate::{Client, ClientOptions};

/// Returns the number of arbiters in this process. No other test of this program starts one.
fn arbiters() -> usize {
    let threads = std::fs::read_dir("/proc/self/task").expect("Linux").flatten();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    names.filter(|name| name.starts_with("actix-rt")).count()
}

#[test]
fn a_node_with_eight_processors_serves_from_eight_threads() {
    let (root, reserved) = (tempfile::tempdir().expect("a directory"), Reserved::addresses(1));
    let mut config = Config::default();
    config.set_data_root(root.path());
    config.storage.segment_bytes = 1 << 20;
    config.cluster.shards = 16;
    let (id, address) = (NodeId(1), reserved.addresses[0].clone());
    config.cluster.nodes = vec![ClusterNode { id, address, ..ClusterNode::default() }];
    actix::System::new().block_on(async {
        let before = arbiters();
        let machine = OperatingSystem::new(TcpTransport::shared()).with_processors(8);
        let node = Node::start_in(&machine, &config, id).await.expect("the node starts");
        assert_eq!(arbiters() - before, 7, "besides this thread");
        let append = async |number: usize| {
            let client = Client::local(ClientOptions::new(reserved.addresses.clone())).await;
            let client = client.expect("the client starts").with_deadline(Duration::from_secs(60));
            for key in 0..32 {
                client.append(format!("key-{key}"), [number as u8]).await.expect("the write succeeds");
            }
            client
        };
        let clients = join_all((0..8).map(append)).await;
        for (key, client) in (0..32).zip(clients.iter().cycle()) {
            let found = client.get(format!("key-{key}")).await.expect("the read succeeds");
            let mut value = found.expect("the key exists").value.to_vec();
            value.sort_unstable();
            assert_eq!(value, [0, 1, 2, 3, 4, 5, 6, 7]);
        }
        node.stop().await;
    });
}
