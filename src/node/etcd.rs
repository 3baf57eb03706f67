//! Assembles the ports for clients of etcd.

mod clerks;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{ActorSlot, Child, FutureActor, Place, Strategy, Tree, TreeRef};

use self::clerks::PortClerks;
use super::assembly::server::server_name;
use super::assembly::shard::Shard;
use super::assembly::shared::Shared;
use super::config::{
    Config, EtcdConfig, EtcdPortConfig, HOST_PLACEHOLDER, SnapshotFormat, is_unix_socket, settings, with_id,
};
use super::exit::Failure;
use super::security::is_loopback;
use crate::actors::clerk::renewer::Renewer;
use crate::actors::common::listener::{LISTENER, ServeConnection, bind, server_on};
use crate::actors::etcd::{Feed, Gateway, GatewaySpec, Monitor};
use crate::actors::shard::watch_server::WatchServer;
use crate::logic::clients::{Resource, Scope};
use crate::logic::etcd::auth::Policy;
use crate::logic::etcd::compaction::Retention;
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::etcd::reported_version;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::Sharding;
use crate::net::etcd::{Entrance, EtcdPort, PortSpec};
use crate::net::server::shortcut::Shortcut;
use crate::net::tls::{PortFiles, PortTls};
use crate::net::transport::{Transport, for_node};
use crate::net::unix;

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

/// Returns the keys that a port serves.
fn keyspace(config: &Config, port: &EtcdPortConfig) -> Keyspace {
    Keyspace::new(&port.name, Sharding::new(config.cluster.shards))
}

/// Whether a shard has the keys of a port.
pub(super) fn has_port(config: &Config, shard: ShardId) -> bool {
    config.etcd_ports(NodeId(1)).any(|port| keyspace(config, &port).shard == shard)
}

/// Returns the names of the ports of a node, by the shard that has their keys.
pub(super) fn names_by_shard(config: &Config, id: NodeId) -> BTreeMap<ShardId, String> {
    config.etcd_ports(id).map(|port| (keyspace(config, &port).shard, port.name)).collect()
}

/// Checks that a node can serve its ports as configured.
///
/// # Errors
/// A message that says how to fix the configuration.
pub(crate) fn check(config: &Config, id: NodeId) -> Result<(), Failure> {
    check_layout(config, id)?;
    check_exposure(config, id)
}

/// Checks the addresses and shards of the ports, which no option and no file can correct.
pub(crate) fn check_layout(config: &Config, id: NodeId) -> Result<(), Failure> {
    let ports: Vec<EtcdPortConfig> = config.etcd_ports(id).collect();
    if config.cluster.shards > 1 && ports.iter().any(|port| port.name.is_empty()) {
        return Err(Failure::usage(format!(
            "the cluster has {} shards, but clients of etcd need one revision for all their keys; set etcd.name, which \
             keeps the keys of the port in one shard",
            config.cluster.shards
        )));
    }
    let mut taken: Vec<String> = config.addresses(id).collect();
    for address in config.etcd_addresses(id).filter(|address| !address.ends_with(":0")) {
        if taken.contains(&address) {
            return Err(Failure::usage(format!(
                "{id} cannot serve etcd's API on {address}, which is the address of another of its ports; choose a \
                 free one"
            )));
        }
        taken.push(address);
    }
    check_shards(config, &ports)
}

/// Returns why a node would not start here, although it may with other options or on another machine.
pub(crate) fn warnings(config: &Config, id: NodeId) -> impl Iterator<Item = String> {
    let files = config.etcd_ports(id).next().and_then(|_| open_tls(&config.etcd).err());
    let files = files.map(|failure| format!("no node can start on this machine: {}", failure.message));
    check_exposure(config, id).err().map(|failure| failure.message).into_iter().chain(files)
}

/// Ports in one shard would share its revision and its leases, and compact each other's history.
fn check_shards(config: &Config, ports: &[EtcdPortConfig]) -> Result<(), Failure> {
    let count = ports.len();
    let shards = config.cluster.shards;
    if count > shards as usize {
        return Err(Failure::usage(format!(
            "each of the {count} etcd ports needs a shard of its own, but cluster.shards is {shards}"
        )));
    }
    let taken: Vec<ShardId> = ports.iter().map(|port| keyspace(config, port).shard).collect();
    for (position, port) in ports.iter().enumerate() {
        let Some(other) = taken[..position].iter().position(|shard| *shard == taken[position]) else {
            continue;
        };
        let mut names = (1..).map(|number| format!("{}-{number}", &port.name[..port.name.len().min(56)]));
        let free = names.find(|name| !taken.contains(&Keyspace::new(name, Sharding::new(shards)).shard));
        return Err(Failure::usage(format!(
            "the names of the etcd ports {:?} and {:?} both hash to shard {}, but each port needs its own; name the \
             second one {:?}",
            ports[other].name,
            port.name,
            taken[position].0,
            free.expect("the ports leave a shard free")
        )));
    }
    Ok(())
}

fn check_exposure(config: &Config, id: NodeId) -> Result<(), Failure> {
    let etcd = &config.etcd;
    let knows_clients = is_set(&etcd.client_authority) || is_set(&config.security.certificates);
    let exposed =
        config.etcd_ports(id).flat_map(|port| config.entrances(id, &port)).find(|(address, entrance)| {
            !(entrance.has_tls && knows_clients || entrance.is_for_monitoring || is_loopback(address))
        });
    let Some((address, _)) = exposed else { return Ok(()) };
    if config.security.insecure {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "refusing to serve etcd's API on {address} without TLS and authentication: any machine that can reach it could \
         read and change all data. Set etcd.certificate, etcd.key and etcd.client_authority, and use https in \
         etcd.listen_urls, or set security.insecure = true (or --insecure) to listen anyway"
    )))
}

/// Whether the peer URLs of `quorate etcd` must ask commands for a user even while logins are off, because no client
/// URL would serve all of their callers.
pub(crate) fn peer_urls_need_user(config: &Config, id: NodeId) -> bool {
    let mut peer_urls = config.listen_address(id).into_iter().chain(config.further_addresses(id));
    let are_local = peer_urls.all(|address| is_loopback(&address));
    let serves_them = |(address, entrance): (String, Entrance)| {
        !entrance.is_for_monitoring
            && !is_unix_socket(&address)
            && (are_local || !is_loopback(&address))
            && (config.member.tls.is_some() || !entrance.has_tls)
    };
    is_set(&config.etcd.client_authority)
        || !config.etcd_ports(id).flat_map(|port| config.entrances(id, &port)).any(serves_them)
}

/// Checks that the certificates of the ports can be used.
pub(crate) fn check_certificates(config: &Config) -> Result<(), Failure> {
    open_tls(&config.etcd).map(drop)
}

pub(super) fn open_tls(etcd: &EtcdConfig) -> Result<Option<Arc<PortTls>>, Failure> {
    let EtcdConfig { certificate, key, client_authority, tls_rules: rules, ignores_common_names, .. } =
        etcd.clone();
    let client_authority = is_set(&client_authority).then_some(client_authority);
    let tls = is_set(&certificate).then(|| {
        PortTls::open(PortFiles { certificate, key, client_authority, rules, ignores_common_names })
    });
    tls.transpose().map_err(|error| Failure::usage(error.to_string()))
}

/// What a node needs to stop a port in order.
pub(super) struct OpenPort {
    servers: Vec<TreeRef>,
    port: Arc<EtcdPort>,
}

impl OpenPort {
    /// Stops accepting connections, sends the clients to other nodes, and waits a limited time for their calls.
    pub(super) async fn drain(&self) {
        // If the server is restarting, the port closes what its new listener accepts.
        for server in &self.servers {
            drop(server.stop_child(LISTENER));
        }
        self.port.drain().await;
    }
}

/// Returns the supervisor of the gateway of a port, and the port. `transport` has no TLS.
pub(super) fn supervisor(
    shared: &Arc<Shared>,
    transport: Arc<dyn Transport>,
    tls: Option<Arc<PortTls>>,
    port: EtcdPortConfig,
    shards: &BTreeMap<ShardId, Arc<Shard>>,
    seed: u64,
) -> Result<(Tree, OpenPort), Failure> {
    let config = &shared.config;
    let transport = for_node(transport, config.security.insecure);
    let keys = keyspace(&shared.config, &port);
    let entrances = config.entrances(shared.node, &port);
    let name = port.name;
    let is_further = config.etcd.ports.iter().any(|port| port.name == name);
    let label = if is_further { format!("etcd-{name}") } else { "etcd".to_owned() };
    let trust_certificates = config.etcd.trust_certificates;
    let has_users = is_set(&config.security.certificates)
        || (is_set(&config.etcd.client_authority) && !trust_certificates);
    let policy = settings::restart_policy(config);
    let net = settings::net(config);
    let (clerks, clerks_supervisor) = PortClerks::new(shared, seed);
    let max_request_bytes = settings::bytes(config.etcd.max_request_bytes);
    let of_urls = config.clone();
    let me = shared.node;
    let monitor = ActorSlot::new("monitor");
    let feed = ActorSlot::new("feed");
    let mirror = ActorSlot::new("mirror");
    // Its actors run only if the node has a replica.
    let shard = &shards[&keys.shard];
    let renewer = ActorSlot::<Renewer>::new("renewer");
    let metrics = shared.etcd_metrics.of_port(&label);
    let spec = GatewaySpec {
        shortcut: Shortcut::new(shared.router.clone(), &net),
        memory: shared.memory.clone(),
        monitor: monitor.port(),
        revisions: monitor.port(),
        peer: shard.peer.port(),
        replica: shard.server.port(),
        watches: shard.watches.port(),
        freeze: shard.applier.port(),
        saves_etcd_format: config.etcd.snapshot_format == SnapshotFormat::Etcd,
        mirror: mirror.port(),
        keys,
        policy: Policy {
            has_users,
            trusts_certificates: trust_certificates && !config.etcd.logins_end_trust,
            ignores_passwords: config.etcd.logins_end_trust,
        },
        password_cost: config.etcd.password_cost,
        max_operations: config.etcd.max_operations as usize,
        max_request_bytes,
        progress_interval: Duration::from_millis(config.etcd.progress_interval_ms),
        election_timeout: Duration::from_millis(config.raft.election_timeout_ms),
        router: shared.router.clone(),
        clerks,
        renewer: renewer.port(),
        client_url: Box::new(move |node, address| client_url(&of_urls, &name, node, node == me, address)),
        description: config.description(me, shared.router.me().store),
        is_further_port: is_further,
        version: reported_version(&config.etcd.reported_version).to_owned(),
        metrics: metrics.clone(),
        log_writes: shared.timings.log_writes.clone(),
        memory_used: shared.sizing.resources.memory_used,
    };
    let gateway = Gateway::new(seed, spec);
    let watchers = shared.memory.watchers.clone();
    // A stream with many watchers is refused before the small ones are.
    let measure = move || Some((watchers.used() as u64, watchers.limit_of_large_shares() as u64));
    shared.context().clients.limits.add(Resource::WatchMemory, Scope::Node, measure);
    let port = EtcdPort::new(PortSpec {
        service: gateway.clone(),
        tls,
        rules: config.etcd.http_rules.clone(),
        handshake_timeout: net.handshake_timeout,
        max_request_bytes,
        memory: shared.memory.clone(),
        clients: shared.context().clients.clone(),
        metrics,
        native_address: shared.address.to_string(),
    });
    let mut servers = Vec::new();
    for (number, (address, entrance)) in (1..).zip(entrances) {
        let served = port.clone();
        let transport = transport.clone();
        let net = net.clone();
        let serve: ServeConnection =
            Arc::new(move |accepted| Box::pin(served.clone().serve(accepted, entrance)));
        // Other nodes, operators and probes must get through, however many clients of etcd there are.
        let all = &shared.sizing.connections;
        let slots = if entrance.is_for_monitoring { all.clone() } else { all.except_reserve() };
        let clients = shared.context().clients.clone();
        let name = if number == 1 { label.clone() } else { format!("{label}/{}", server_name(number)) };
        servers.push(server_on(vec![Place::Here], &server_name(number), policy.clone(), move || {
            let transport = transport.clone();
            let address = address.clone();
            let net = net.clone();
            let serve = serve.clone();
            let slots = slots.clone();
            let clients = clients.clone();
            let name = name.clone();
            async move {
                let listener = bind(&*transport, &address, &net).await?;
                Ok((listener.sharing(slots).reporting(&clients.limits, &name), serve))
            }
        }));
    }
    let open = OpenPort { servers: servers.iter().map(Tree::handle).collect(), port };
    let compactor = retention(&config.etcd).map(|retention| {
        let gateway = gateway.clone();
        Child::new("compactor", move |_| FutureActor::new(gateway.clone().compact_regularly(retention)))
    });
    let fed = gateway.clone();
    let watching = shared.watch_server(feed.port());
    let watch = Tree::new("watch")
        .strategy(Strategy::OneForAll)
        .policy(policy.clone())
        .child(Child::new("feed", move |_| Feed::new(fed.clone())).slot(&feed))
        .child(
            Child::new("server", move |it| WatchServer::new(watching.clone(), it.generation)).slot(&mirror),
        );
    let tree = Tree::new(label)
        .policy(policy)
        .child(clerks_supervisor)
        .child(Child::new("monitor", move |_| Monitor::new(gateway.clone())).slot(&monitor))
        .child(watch)
        .child(Child::new("renewer", |_| Renewer::new()).slot(&renewer));
    let tree = compactor.into_iter().fold(tree, Tree::child);
    Ok((servers.into_iter().fold(tree, Tree::child), open))
}

fn retention(etcd: &EtcdConfig) -> Option<Retention> {
    match (etcd.keep_history_ms, etcd.keep_revisions) {
        (0, 0) => None,
        (0, revisions) => Some(Retention::Revisions(revisions)),
        (ms, _) => Some(Retention::Time(Duration::from_millis(ms))),
    }
}

/// Returns the URL of a port of a node, assuming that it is configured like this one. `address` is the one at which
/// other nodes reach it.
fn client_url(config: &Config, name: &str, node: NodeId, is_me: bool, address: &str) -> String {
    fn split(address: &str) -> (&str, &str) {
        address.rsplit_once(':').unwrap_or((address, ""))
    }
    let own = config.etcd_ports(node).find(|port| port.name == name).unwrap_or_default();
    let (configured, entrance) = config.entrances(node, &own).swap_remove(0);
    let client_url = own.client_url;
    if !client_url.is_empty() {
        return with_id(&client_url, node).replace(HOST_PLACEHOLDER, split(address).0);
    }
    if let Some(path) = configured.strip_prefix(unix::PREFIX) {
        return format!("{}://{path}", if entrance.has_tls { "unixs" } else { "unix" });
    }
    let (host, port) = split(&configured);
    let of_other = config.etcd_ports(NodeId(node.0 + 1)).find(|port| port.name == name).unwrap_or_default();
    let is_per_node = split(&of_other.address).0 != host;
    let is_right = !matches!(host, "0.0.0.0" | "[::]") && (is_me || is_per_node || is_loopback(&configured));
    let scheme = if entrance.has_tls { "https" } else { "http" };
    format!("{scheme}://{}:{port}", if is_right { host } else { split(address).0 })
}
