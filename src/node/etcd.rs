//! Assembles the port for clients of etcd.

mod clerks;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use self::clerks::UserClerks;
use super::config::{Config, EtcdConfig};
use super::exit::Failure;
use super::security::is_loopback;
use super::settings;
use super::shared::Shared;
use crate::actors::admin::ShardPorts;
use crate::actors::etcd::{Gateway, GatewaySpec};
use crate::actors::listener::{Serve, bind, server};
use crate::actors::supervision::{ChildSpec, FutureActor, Strategy, Supervisor};
use crate::logic::etcd::auth::Policy;
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::ids::NodeId;
use crate::logic::kv::Sharding;
use crate::net::etcd::EtcdPort;
use crate::net::tls::{PortFiles, PortTls};
use crate::net::transport::Transport;

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

/// Returns the keys that the port serves.
pub(super) fn keyspace(config: &Config) -> Keyspace {
    Keyspace::new(&config.etcd.name, Sharding::new(config.cluster.shards))
}

/// Checks that a node can serve the port as configured, if it has one.
///
/// # Errors
/// A message that says how to fix the configuration.
pub(crate) fn check(config: &Config, id: NodeId) -> Result<(), Failure> {
    let (Some(address), etcd) = (config.etcd_address(id), &config.etcd) else { return Ok(()) };
    if config.cluster.shards > 1 && etcd.name.is_empty() {
        return Err(Failure::usage(format!(
            "the cluster has {} shards, but clients of etcd need one revision for all their keys; set etcd.name, which \
             keeps the keys of the port in one shard",
            config.cluster.shards
        )));
    }
    let knows_clients = is_set(&etcd.client_authority) || is_set(&config.security.certificates);
    if (is_set(&etcd.certificate) && knows_clients) || config.security.insecure || is_loopback(&address) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "refusing to serve etcd's API on {address} without TLS and authentication: any machine that can reach it could \
         read and change all data. Set etcd.certificate, etcd.key and etcd.client_authority, or set \
         security.insecure = true (or --insecure) to listen anyway"
    )))
}

/// Returns the supervisor of the gateway. `transport` has no TLS.
pub(super) fn supervisor(
    shared: &Arc<Shared>,
    transport: Arc<dyn Transport>,
    address: String,
    shards: &[ShardPorts],
    seed: u64,
) -> Result<Supervisor, Failure> {
    let (config, keys) = (&shared.config, keyspace(&shared.config));
    let EtcdConfig { certificate, key, client_authority, trust_certificates, .. } = config.etcd.clone();
    let client_authority = is_set(&client_authority).then_some(client_authority);
    let has_users =
        is_set(&config.security.certificates) || (client_authority.is_some() && !trust_certificates);
    let tls = is_set(&certificate).then(|| PortTls::open(PortFiles { certificate, key, client_authority }));
    let tls = tls.transpose().map_err(|error| Failure::usage(error.to_string()))?;
    let (policy, net) = (settings::restart_policy(config), settings::net(config));
    let (clerks, clerks_supervisor) = UserClerks::new(shared, seed);
    let max_request_bytes = settings::bytes(config.etcd.max_request_bytes);
    let (of_urls, me) = (config.clone(), shared.node);
    let gateway = Gateway::new(GatewaySpec {
        peer: shards
            .iter()
            .find(|ports| ports.shard == keys.shard)
            .expect("every node knows all shards")
            .peer
            .clone(),
        keys,
        policy: Policy { has_users, trusts_certificates: trust_certificates },
        max_operations: config.etcd.max_operations as usize,
        max_request_bytes,
        progress_interval: Duration::from_millis(config.etcd.progress_interval_ms),
        router: shared.router.clone(),
        clerks,
        client_url: Box::new(move |node, address| client_url(&of_urls, node, node == me, address)),
    });
    let port = EtcdPort::new(gateway.clone(), tls, net.handshake_timeout, max_request_bytes);
    let serve: Serve = Arc::new(move |accepted| Box::pin(port.clone().serve(accepted)));
    let server = server("server", policy.clone(), move || {
        let (transport, address, net, serve) =
            (transport.clone(), address.clone(), net.clone(), serve.clone());
        async move { Ok((bind(&*transport, &address, &net).await?, serve)) }
    });
    let monitored = gateway.clone();
    Ok(Supervisor::new("etcd", Strategy::OneForOne)
        .policy(policy)
        .child(clerks_supervisor)
        .child(ChildSpec::new("monitor", move |_| FutureActor::new(monitored.clone().run_monitor())))
        .child(ChildSpec::new("feed", move |_| FutureActor::new(gateway.clone().run_feed())))
        .child(server))
}

/// Returns the URL of the port of a node, assuming that it is configured like this one. `address` is the one at which
/// other nodes reach it.
fn client_url(config: &Config, node: NodeId, is_me: bool, address: &str) -> String {
    fn split(address: &str) -> (&str, &str) {
        address.rsplit_once(':').unwrap_or((address, ""))
    }
    let configured = config.etcd_address(node).unwrap_or_default();
    let (host, port) = split(&configured);
    let is_per_node = !config.etcd.address.starts_with(host);
    let is_right = !matches!(host, "0.0.0.0" | "[::]") && (is_me || is_per_node || is_loopback(&configured));
    let scheme = if is_set(&config.etcd.certificate) { "https" } else { "http" };
    format!("{scheme}://{}:{port}", if is_right { host } else { split(address).0 })
}
