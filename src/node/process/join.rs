//! Adds a new node to a running cluster. The cluster assigns a node id, and the data directory records it.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::client::{Client, ClientOptions};
use crate::logic::access::Token;
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{Catalog, CatalogChange, ClusterChange, MemberChange};
use crate::logic::ids::NodeId;
use crate::node::config::{Config, ID_PLACEHOLDER};
use crate::node::exit::Failure;
use crate::node::platform::environment::NodeFiles;
use crate::node::platform::identity::{DataDir, OwnFiles, check_unused};
use crate::node::security;

/// How long a node tries to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long it then waits until the cluster has recorded its zone.
const ZONE_TIMEOUT: Duration = Duration::from_secs(5);
/// Without a configured address, a node listens on the first of these ports that is free.
const PORTS: std::ops::Range<u16> = 7101..7201;

/// Joins the cluster at `endpoints` and returns its name and the id of this node. The new node takes over from
/// `replace`, if given.
///
/// May be repeated after a crash at any point. Does nothing if the data directory already belongs to a node.
///
/// # Errors
/// If the cluster cannot be reached or rejects the node, or if the directory cannot be used.
pub async fn join(
    config: &Config,
    endpoints: &[String],
    replace: Option<NodeId>,
) -> Result<(String, NodeId), Failure> {
    let dir = &config.node.data_dir;
    if let Some((cluster, node)) = DataDir::owner(dir)? {
        if replace == Some(node) {
            let dir = dir.display();
            let text =
                format!("{dir} belongs to {node}, which cannot replace itself; use an empty directory");
            return Err(Failure::usage(text));
        }
        return Ok((cluster, node));
    }
    if dir.to_string_lossy().contains(ID_PLACEHOLDER) {
        return Err(Failure::usage(format!(
            "the cluster chooses the ID of a new node, so its data directory cannot be {}; choose one with --data DIR",
            dir.display()
        )));
    }
    let address = match &*config.node.address {
        "" => own_address(endpoints).await?,
        address => address.to_owned(),
    };
    security::check_exposure(&address, &config.security)?;
    let store = DataDir::begin_to_join(dir)?;
    let files = OwnFiles::open(dir)?;
    // A volume may have been mounted since the directory was found empty.
    check_unused(dir)?;
    let mut options = ClientOptions::new(endpoints.iter().cloned());
    options.transport = security::peer_transport(options.transport, config)?;
    let (cluster, node) = enter(config, options, address, store, replace, &files).await?;
    files.check_in_place()?;
    // The map comes first: a directory with an identity but no map would be that of a founder.
    drop(DataDir::open(dir, &cluster, node)?);
    tracing::info!("joined cluster {cluster:?} as {node}");
    Ok((cluster, node))
}

/// Asks the cluster to admit the data directory `store`, and writes its map. Returns the same as [`join`].
pub(crate) async fn enter(
    config: &Config,
    mut options: ClientOptions,
    address: String,
    store: u64,
    replace: Option<NodeId>,
    files: &dyn NodeFiles,
) -> Result<(String, NodeId), Failure> {
    let endpoints = &options.endpoints.clone();
    options.deadline = Some(JOIN_TIMEOUT);
    options.stateless = true;
    // While logins are on, a node without certificates needs an administrator, unless one has added it as a member.
    options.token = if config.member.was_added {
        Token::default().within_node(store)
    } else {
        crate::client::environment::token().map_err(|error| Failure::usage(error.to_string()))?
    };
    let client = Client::local(options).await.map_err(|error| unavailable(endpoints, &error))?;
    tracing::info!(address, "joining the cluster at {}", endpoints.join(", "));
    let map = client.await_cluster().await.map_err(|error| unavailable(endpoints, &error))?;
    if map.level > config.internal.level {
        let version = env!("CARGO_PKG_VERSION");
        let supported = config.internal.level;
        let text = format!(
            "the cluster uses feature level {}, but this program (version {version}) supports only level {supported}; \
             use the version that the other nodes run",
            map.level
        );
        return Err(Failure::usage(text));
    }
    // This includes a founder whose directory the map lacks: it may have voted before it lost that directory.
    if let Some((node, _)) =
        map.members().find(|(_, member)| member.address == address && member.store != store)
        && replace != Some(node)
        // A port that this node has chosen because it was free may be that of a stopped node.
        && !config.node.address.is_empty()
        && config.healing.enabled
    {
        return Err(Failure::damaged(format!(
            "{address} is the address of {node}, whose data is not in this directory"
        )));
    }
    let joined = if config.member.was_added {
        let description = config.description(NodeId(0), store);
        client.change_catalog(0, CatalogChange::Member(MemberChange::Start { address, description })).await
    } else {
        client.change_cluster(ClusterChange::Admit { store, address, replace }).await
    };
    let map = joined.map_err(|error| match error {
        // Another attempt would be refused, too.
        ClerkError::Invalid(reason) => Failure::usage(format!("the cluster refuses this node: {reason}")),
        error => unavailable(endpoints, &error),
    })?;
    let node =
        map.node_of(store).ok_or_else(|| Failure::internal("the cluster map does not list this node"))?;
    let description = config.description(node, store);
    if !description.zone.is_empty() && !config.member.was_added {
        // A drain may choose this node as soon as it answers. If this fails, the running node repeats it.
        let describe = CatalogChange::Member(MemberChange::Describe { node, description });
        let _ = client.with_deadline(ZONE_TIMEOUT).change_catalog(0, describe).await;
    }
    let catalog = Catalog { is_awaited: true, ..Catalog::default() };
    files.write_map_and_catalog(&map, &catalog)?;
    Ok((map.cluster, node))
}

fn unavailable(endpoints: &[String], error: &dyn std::fmt::Display) -> Failure {
    Failure::unavailable(format!("cannot join the cluster at {}: {error}", endpoints.join(", ")))
}

/// The local IP address that this machine uses to reach the cluster, with a free port.
async fn own_address(endpoints: &[String]) -> Result<String, Failure> {
    let mut problem = "no address given".to_owned();
    for endpoint in endpoints {
        match timeout(Duration::from_secs(5), TcpStream::connect(endpoint)).await {
            Ok(Ok(stream)) => {
                let local = stream.local_addr().map_err(|error| unavailable(endpoints, &error))?;
                for port in PORTS {
                    let address = SocketAddr::new(local.ip(), port);
                    if TcpListener::bind(address).await.is_ok() {
                        return Ok(address.to_string());
                    }
                }
                return Err(Failure::unavailable(
                    "ports 7101 to 7200 are all in use; choose another with --address HOST:PORT",
                ));
            }
            Ok(Err(error)) => problem = error.to_string(),
            Err(_) => problem = "timed out".to_owned(),
        }
    }
    Err(unavailable(endpoints, &problem))
}
