//! The address on which a node listens, if it differs from the one at which others reach it.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::logic::cluster::ClusterMap;
use crate::logic::ids::NodeId;
use crate::net::transport::{Acceptor, BoxFuture, Stream, Transport, resolve};
use crate::node::config::Config;
use crate::node::security::is_loopback;

/// A name that is not resolved within this time counts as unknown.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a transport that takes connections of a node to itself directly to its listener. Behind address translation,
/// a node often cannot reach the address at which all others reach it.
pub(crate) fn with_loopback(inner: Arc<dyn Transport>, address: &str, listen: &str) -> Arc<dyn Transport> {
    if address == listen {
        return inner;
    }
    let local = match listen.parse() {
        Ok(SocketAddr::V4(all)) if all.ip().is_unspecified() => format!("127.0.0.1:{}", all.port()),
        // Containers often have no IPv6 address of their own, but such a listener also accepts IPv4 on most systems.
        Ok(SocketAddr::V6(all)) if all.ip().is_unspecified() => {
            let has_ipv6 = std::net::UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
            format!("{}:{}", if has_ipv6 { "[::1]" } else { "127.0.0.1" }, all.port())
        }
        _ => listen.to_owned(),
    };
    Arc::new(Loopback { inner, address: address.to_owned(), local })
}

struct Loopback {
    inner: Arc<dyn Transport>,
    address: String,
    local: String,
}

impl Transport for Loopback {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.inner.dial_via(address, if address == self.address { &self.local } else { address })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Acceptor>>> {
        self.inner.bind(address)
    }

    fn certificate_expiry(&self) -> Option<u64> {
        self.inner.certificate_expiry()
    }
}

/// Makes a node listen on all interfaces if its name stands for a loopback address here, and its cluster has other
/// machines. Debian and Ubuntu map the name of every machine to 127.0.1.1.
pub(crate) async fn avoid_loopback(config: &mut Config, id: NodeId, map: Option<&ClusterMap>) {
    let recorded =
        map.into_iter().flat_map(ClusterMap::members).map(|(node, member)| (node, &member.address));
    let configured = config.cluster.nodes.iter().map(|node| (node.id, &node.address));
    let moved = if config.cluster_node(id).is_none() { Some((id, &config.node.address)) } else { None };
    let known = recorded.chain(moved).chain(configured).filter(|(_, address)| !address.is_empty());
    // A later address of a node replaces an earlier one.
    let mut others: BTreeMap<NodeId, &String> = known.collect();
    let Some(address) = others.remove(&id).cloned() else { return };
    if config.listen_address(id).is_some() || is_loopback(&address) {
        return;
    }
    let Some(loopback) = resolve_to_loopback(&address).await else { return };
    let others = join_all(others.into_values().map(|other| resolve_to_loopback(other))).await;
    if others.iter().all(Option::is_some) {
        tracing::info!(
            "{address} is {loopback} on this machine, so other machines cannot connect; set listen.address if they \
             should"
        );
        return;
    }
    let all: IpAddr =
        if loopback.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    config.listen.address = SocketAddr::new(all, loopback.port()).to_string();
    tracing::info!(
        "{address} is {loopback} on this machine, which other nodes cannot reach, so this node listens on all \
         interfaces; set listen.address to choose one"
    );
}

/// Returns a loopback address for which `address` stands on this machine.
async fn resolve_to_loopback(address: &str) -> Option<SocketAddr> {
    timeout(LOOKUP_TIMEOUT, resolve(address))
        .await
        .ok()?
        .ok()?
        .into_iter()
        .find(|found| found.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::config::ClusterNode;

    #[tokio::test]
    async fn a_name_for_loopback_opens_all_interfaces_only_if_the_cluster_has_other_machines() {
        // This is not an IP address for Rust, but every resolver turns it into 127.0.0.1 without asking a server.
        let name = "127.1:7101";
        for (own, other, configured, expected) in [
            (name, "10.0.0.2:7101", "", "0.0.0.0:7101"),
            (name, "10.0.0.2:7101", "10.0.0.1:7000", "10.0.0.1:7000"),
            (name, "127.1:7102", "", ""),
            ("127.0.0.1:7101", "10.0.0.2:7101", "", ""),
            ("10.0.0.1:7101", "10.0.0.2:7101", "", ""),
        ] {
            let node =
                |id, address: &str| ClusterNode { id, address: address.to_owned(), ..ClusterNode::default() };
            let mut config = Config::default();
            config.cluster.nodes = vec![node(NodeId(1), own), node(NodeId(2), other)];
            config.listen.address = configured.to_owned();
            avoid_loopback(&mut config, NodeId(1), None).await;
            assert_eq!(config.listen.address, expected, "{own} with {other}");
        }
    }
}
