//! The part of a running node in the heal of another one.
//!
//! ```text
//! link of a running node          node that waits to be healed
//!    | -- Hello ---------------------> |
//!    | <--------------------- Heal --- |
//!    |    asks its shard controller    |
//!    | -- Configuration, NotHealed --> |
//! ```
//!
//! Every node dials every member, so the leader of the system shard does, too. The waiting node therefore needs neither
//! a map nor credentials from its lost directory, and only a process at the address of a member can be healed.

use std::future::pending;

use tokio::sync::mpsc::unbounded_channel;

use super::router::Router;
use super::trust::describe_former_member;
use crate::logic::cluster::{Catalog, CatalogChange, CatalogError, ClusterMap, HealError, HealRequest};
use crate::logic::divergence::Coverage;
use crate::logic::ids::{LogPosition, NodeId};
use crate::logic::integrity::Alarm;
use crate::messages::admin::{AdminReply, AdminRequest};
use crate::messages::client::{Answer, RequestBody};
use crate::messages::integrity::IntegrityMessage;
use crate::messages::wire::Hello;
use crate::net::handshake::Peer;

/// Answers the request that has come from `address`, where `node` was dialled.
pub(in crate::net) async fn answer(
    router: &Router,
    node: NodeId,
    address: &str,
    request: HealRequest,
) -> IntegrityMessage {
    heal(router, node, address, request).await.unwrap_or_else(IntegrityMessage::NotHealed)
}

async fn heal(
    router: &Router,
    node: NodeId,
    address: &str,
    mut request: HealRequest,
) -> Result<IntegrityMessage, HealError> {
    let map = router.map().ok_or(HealError::NoMajority)?;
    // Links also try addresses that may belong to another node by now.
    if request.node.is_none() && map.nodes.get(&node).is_none_or(|member| member.address != address) {
        return Err(HealError::NoMajority);
    }
    // This may be a copy in a drill, which must not end the wait of a node for its real cluster.
    if map.recovery != 0 && map.is_removed(node) && !request.follows_recovery(&map) {
        return Err(HealError::NoMajority);
    }
    if map.newest_placement() < request.distrust.placement {
        return Err(HealError::NoMajority);
    }
    // This refusal needs no leader, because the name never changes.
    let has_other_name = request.cluster.as_ref().is_some_and(|cluster| *cluster != map.cluster);
    if has_other_name && router.catalog().last_of_etcd == LogPosition::default() {
        request.check(node, &map, &router.catalog())?;
    }
    match router.context.trust.coverage(node, &std::mem::take(&mut request.distrust.lineages)) {
        Coverage::Diverged => request.distrust.has_diverged = true,
        Coverage::Unknown if !request.distrust.has_diverged => {
            return Err(HealError::NoMajority);
        }
        Coverage::Unknown | Coverage::Complete => {}
    }
    if request.distrust.has_diverged
        && request.old_store.and_then(|store| map.node_of(store)) == Some(node)
        && map.is_removed(node)
    {
        router.context.trust.raise_alarm(Alarm::Corrupt, describe_former_member(node));
    }
    let change = CatalogChange::Heal { node, request: Box::new(request) };
    let body = RequestBody::Admin(AdminRequest::ChangeCatalog { request: 0, change });
    let (reply, mut responses) = unbounded_channel();
    router.ask(router.me().node, None, map.system_shard(), body, &reply);
    drop(reply);
    let Some(Ok(Answer::Admin(reply))) = responses.recv().await.map(|response| response.result) else {
        return Err(HealError::NoMajority);
    };
    match *reply {
        AdminReply::Cluster(map) => Ok(configuration(router, &map)),
        AdminReply::Refused(CatalogError::Heal(error)) => Err(error),
        _ => Err(HealError::NoMajority),
    }
}

fn configuration(router: &Router, map: &ClusterMap) -> IntegrityMessage {
    let catalog = Box::new(Catalog::clone(&router.catalog()));
    IntegrityMessage::Configuration { map: Box::new(map.clone()), catalog }
}

/// Compares the directories that a dialling node knows with the map. Returns the map if that node has missed a heal of
/// itself or of this node: the handshake would fail, and no other node may be up to tell it.
pub(in crate::net) fn check_directories(router: &Router, hello: &Hello) -> Option<IntegrityMessage> {
    let peer = hello.node?;
    let map = router.map()?;
    let catalog = router.catalog();
    // A directory from before a recovery counts only if its node has healed since. Otherwise this may be a drill.
    let is_healed_copy = hello.recovery < map.recovery && catalog.has_replaced(peer, hello.store);
    if catalog.is_awaited
        || (hello.recovery != map.recovery && !is_healed_copy)
        || !catalog.recognizes(&map, peer, hello.store)
    {
        return None;
    }
    let me = router.me();
    let knows_other = ![0, me.store].contains(&hello.peer_store);
    if catalog.has_replaced(peer, hello.store) || (knows_other && catalog.heals.contains_key(&me.node)) {
        return Some(configuration(router, &map));
    }
    if knows_other && map.nodes[&peer].store == 0 {
        let text = format!(
            "{peer} knows {} with another data directory, so this cluster was created again after most of its \
             members had lost their data. Keep the data directory of {peer}, which has the earlier writes",
            me.node
        );
        router.context.trust.raise_alarm(Alarm::Corrupt, text);
    }
    None
}

/// Explains why a dialling node with a new data directory cannot heal, if so. The usual advice would fail.
pub(in crate::net) fn obstacle(router: &Router, hello: &Hello) -> Option<String> {
    let node = hello.node?;
    let map = router.map()?;
    let member = map.nodes.get(&node).filter(|member| ![0, hello.store].contains(&member.store))?;
    let catalog = router.catalog();
    let has_moved = !hello.address.is_empty() && hello.address != member.address;
    if member.removed && !catalog.vacancies.lost.contains(&node) {
        Some(format!(
            "{node} was removed from the cluster, and cannot heal; give this node the next unused ID in the \
             configuration, and an empty data directory"
        ))
    } else if has_moved && !catalog.fixes_address(node) {
        Some(format!(
            "{node} has a different data directory, and can heal only at {}; start it there, or replace it with a \
             new node: `quorate node --join HOST:PORT --data DIR --replace {}` with an empty DIR",
            member.address, node.0
        ))
    } else {
        None
    }
}

/// Raises the alarm if this node is a cluster by itself, while a dialling node expects another data directory at its
/// address. That happens when the first member of a grown cluster loses its disk, and its settings list no other node.
pub(in crate::net) fn check_second_cluster(router: &Router, hello: &Hello) {
    // Nodes join a single node only through that node, so its map is never outdated.
    let is_alone = router.map().is_some_and(|map| map.nodes.len() == 1);
    if is_alone && ![0, router.me().store].contains(&hello.peer_store) {
        let text = "the nodes of another cluster expect one of their members at this address. If \
                    this node is that member, it has lost its data and created a second cluster: stop it, move its \
                    data directory away, and start it with settings that list the other members. Otherwise remove \
                    this address from the other cluster";
        router.context.trust.raise_alarm(Alarm::Corrupt, text.to_owned());
    }
}

/// Adopts what [`check_directories`] has sent, if it continues the cluster of this node.
pub(in crate::net) fn catch_up(router: &Router, map: ClusterMap, catalog: Catalog) {
    let Some(known) = router.map() else { return };
    let me = router.me();
    let is_own = map.cluster == known.cluster
        && map.recovery >= known.recovery
        && catalog.recognizes(&map, me.node, me.store);
    // A restored node may have made maps of its own, so a heal of this node counts whatever the number is.
    if is_own
        && !router.context.trust.stop_if_replaced(&map)
        && map.recovery == known.recovery
        && router.takes_map(&map)
    {
        router.adopt_catalog(catalog);
        router.adopt(map);
    }
}

/// Returns when a heal has replaced the directory of a connected peer. Nothing that it sends may count any more.
pub(in crate::net) async fn replaced(router: &Router, peer: Peer) {
    let Peer::Node { node, store, .. } = peer else { return pending().await };
    let is_replaced = || router.catalog().heals.contains_key(&node) && router.store_of(node) != Some(store);
    router.wait_until(|| is_replaced().then_some(())).await;
}
