//! Checks whether the nodes' addresses are free on this machine.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::TcpListener;

use crate::logic::ids::NodeId;
use crate::node::config::{Config, ID_PLACEHOLDER, is_unix_socket};
use crate::node::exit::Failure;

/// Checks that every node can listen on its addresses. Unix sockets only have to differ: each node checks its own,
/// because it may first have to replace the file of a killed process.
///
/// # Errors
/// A usage error that lists all addresses that cannot be used, with the reasons.
pub fn check(config: &Config) -> Result<(), Failure> {
    // All ports stay open until the end, so that two nodes with the same address are noticed.
    let mut open: BTreeMap<String, (NodeId, Option<TcpListener>)> = BTreeMap::new();
    let mut problems = Vec::new();
    let nodes = config.cluster.nodes.iter().map(|node| node.id);
    let addresses = |id| config.addresses(id).chain(config.etcd_addresses(id));
    for (id, address) in nodes.flat_map(|id| addresses(id).map(move |address| (id, address))) {
        let is_unix = is_unix_socket(&address);
        let bound = if !is_unix {
            TcpListener::bind(&address).map(Some)
        } else if open.contains_key(&address) {
            Err(ErrorKind::AddrInUse.into())
        } else {
            Ok(None)
        };
        let error = match bound {
            Ok(listener) => {
                open.insert(address, (id, listener));
                continue;
            }
            Err(error) => error,
        };
        problems.push(match error.kind() {
            ErrorKind::AddrInUse => match open.get(&address) {
                Some((other, _)) => {
                    let part = if is_unix { "path" } else { "port" };
                    format!("{other} and {id} have the same address: {address}; put {ID_PLACEHOLDER} into its {part}")
                }
                None => format!(
                    "{address}, an address of {id}, is in use by another program (another `quorate up`?)"
                ),
            },
            ErrorKind::AddrNotAvailable => format!(
                "{address}, an address of {id}, does not belong to this machine; \
                 run `quorate node --id {}` on the machine that has it",
                id.0
            ),
            _ => format!("{address}, an address of {id}, cannot be used: {error}"),
        });
    }
    if problems.is_empty() {
        return Ok(());
    }
    problems.push("Free these addresses, or configure others in a file: --config FILE".into());
    Err(Failure::usage(problems.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::config::ClusterNode;

    fn config(nodes: Vec<ClusterNode>) -> Config {
        let mut config = Config::default();
        config.cluster.nodes = nodes;
        config
    }

    #[test]
    fn every_address_that_is_taken_is_named() {
        let taken: Vec<TcpListener> =
            (0..3).map(|_| TcpListener::bind("127.0.0.1:0").expect("a port")).collect();
        let node = |(i, listener): (usize, &TcpListener)| {
            let address = listener.local_addr().expect("bound").to_string();
            ClusterNode { id: NodeId(i as u64 + 1), address, ..ClusterNode::default() }
        };
        let mut config = config(taken[..2].iter().enumerate().map(node).collect());
        config.http.address = taken[2].local_addr().expect("bound").to_string();
        let message = check(&config).expect_err("taken").message;
        for node in &config.cluster.nodes {
            for address in [&node.address, &config.http.address] {
                let problem = format!("{address}, an address of {}, is in use", node.id);
                assert!(message.contains(&problem), "{message}");
            }
        }
    }

    #[test]
    fn nodes_cannot_share_an_http_address() {
        // Nothing else uses this loopback address.
        let node = |id| ClusterNode {
            id: NodeId(id),
            address: format!("127.71.0.1:710{id}"),
            ..ClusterNode::default()
        };
        let mut config = config(vec![node(1), node(2)]);
        config.http.address = "127.71.0.1:7200".to_owned();
        let message = check(&config).expect_err("used twice").message;
        assert!(message.contains("n1 and n2 have the same address"), "{message}");
    }

    #[test]
    fn unix_sockets_are_accepted_unless_nodes_share_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let node =
            |id| ClusterNode { id: NodeId(id), address: "127.0.0.1:0".into(), ..ClusterNode::default() };
        let mut config = config(vec![node(1), node(2)]);
        config.etcd.listen_urls = vec![format!("unix://{}/{ID_PLACEHOLDER}.sock", dir.path().display())];
        assert_eq!(check(&config), Ok(()));

        config.etcd.listen_urls = vec![format!("unix://{}/etcd.sock", dir.path().display())];
        let message = check(&config).expect_err("used twice").message;
        assert!(message.contains("n1 and n2 have the same address"), "{message}");
        assert!(message.contains("into its path"), "{message}");
    }

    #[test]
    fn an_address_of_another_machine_has_its_own_message() {
        // 192.0.2.0/24 is reserved for documentation.
        let node = ClusterNode { id: NodeId(3), address: "192.0.2.1:7101".into(), ..ClusterNode::default() };
        let message = check(&config(vec![node])).expect_err("not ours").message;
        assert!(message.contains("quorate node --id 3"), "{message}");
    }
}
