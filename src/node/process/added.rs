//! Lets a node join that was added to the configuration of a running cluster.
//!
//! Such a node starts as a founder, and cannot create a cluster without the others. Once it is admitted, they connect
//! to it and send their map, as they do for any founder that starts late.

use std::time::Duration;

use tokio::time::sleep;

use crate::client::{Client, ClientOptions};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{ClusterChange, ClusterMap};
use crate::logic::ids::NodeId;
use crate::net::LogLimiter;
use crate::net::server::router::Router;
use crate::node::config::Config;
use crate::node::exit::Failure;

const ATTEMPT_INTERVAL: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns when the node has a cluster. `options` has the transport and the credentials.
pub(crate) async fn join_if_added(
    config: &Config,
    router: &Router,
    mut options: ClientOptions,
) -> Result<(), Failure> {
    let me = router.me().node;
    let others = config.cluster.nodes.iter().filter(|node| node.id != me);
    options.endpoints = others.map(|node| node.address.clone()).collect();
    options.cluster.clone_from(&config.cluster.id);
    options.deadline = Some(CALL_TIMEOUT);
    options.stateless = true;
    let log = LogLimiter::default();
    loop {
        sleep(ATTEMPT_INTERVAL).await;
        // Members of etcd are added with `etcdctl member add`.
        let has_flags_of_etcd = !config.member.founders.is_empty();
        if router.map().is_some() || has_flags_of_etcd {
            return Ok(());
        }
        let Ok(client) = Client::local(options.clone()).await else { continue };
        let obstacle = match client.cluster_at(u64::MAX).await {
            Ok(map) if !map.nodes.contains_key(&me) => ask(&client, config, router, &map).await?,
            Err(error @ ClerkError::PermissionDenied(_)) => Some(error.to_string()),
            // The cluster knows this node already, does not exist yet, or has no leader.
            _ => None,
        };
        if let Some(obstacle) = obstacle
            && log.admit(&obstacle).is_some()
        {
            tracing::warn!("this node cannot join its cluster yet: {obstacle}");
        }
    }
}

/// Asks to be admitted. Returns what is in the way.
async fn ask(
    client: &Client,
    config: &Config,
    router: &Router,
    map: &ClusterMap,
) -> Result<Option<String>, Failure> {
    let me = router.me();
    let next = NodeId(map.nodes.keys().last().map_or(0, |node| node.0) + 1);
    if map.shards != me.shards || map.level > me.level {
        return Err(Failure::usage(format!(
            "the running cluster has {} shards and feature level {}; use the configuration and the version of its \
             nodes",
            map.shards, map.level
        )));
    }
    if next != me.node {
        return Ok(Some(format!(
            "the next new node must be {next}; start it first, or give this one that ID"
        )));
    }
    let change = ClusterChange::Admit { store: me.store, address: router.address(me.node), replace: None };
    let assigned = match client.change_cluster(change).await {
        Ok(map) => {
            if let Some(advice) = advise_spare(config, &map, me.node) {
                tracing::warn!("{advice}");
            }
            map.node_of(me.store)
        }
        Err(error) => return Ok(Some(error.to_string())),
    };
    match assigned {
        Some(node) if node != me.node => Err(Failure::usage(format!(
            "another node has just joined as {}, so this one has become {node}; give it that ID in the configuration, \
             and start it on an empty data directory",
            me.node
        ))),
        _ => Ok(None),
    }
}

/// Names the command that puts a spare into the group of its configuration. Data moves only on an operator's command.
fn advise_spare(config: &Config, map: &ClusterMap, me: NodeId) -> Option<String> {
    let group = config.cluster_node(me).filter(|_| map.is_unassigned(me))?.group;
    let command = if map.groups.contains_key(&group) {
        format!("add {} --node {me}", group.0)
    } else {
        let nodes = config.cluster.nodes.iter().filter(|node| node.group == group);
        format!(
            "join {} --nodes {}",
            group.0,
            nodes.map(|node| node.id.to_string()).collect::<Vec<_>>().join(",")
        )
    };
    Some(format!(
        "{me} has joined as a spare without data, because `group` in the configuration only applies when a cluster is \
         created; to put it into {group}, run `quorate group {command}`"
    ))
}
