//! Admits a former etcd member that starts as Quorate after the other members have completed the takeover.
//!
//! The member's node is in the cluster map, but the member knows neither its node ID nor the name of the cluster. Any
//! node answers it, not only the leader, because the cluster may need the member's vote to elect a leader.

use super::router::Router;
use crate::logic::cluster::{Catalog, ClusterMap};
use crate::logic::ids::LogPosition;
use crate::messages::wire::Packet;
use crate::net::exchange::send;
use crate::net::opening::OpenError;
use crate::net::transport::Stream;

/// Answers [`Packet::EtcdMember`]. Returns why the connection ends then.
pub(in crate::net) async fn answer(
    stream: &mut Stream,
    router: &Router,
    cluster_id: u64,
    member_id: u64,
) -> OpenError {
    for packet in packets(router, cluster_id, member_id) {
        if let Err(error) = send(stream, &packet).await {
            return OpenError::Broken(error);
        }
    }
    OpenError::Goodbye { reason: "a member of etcd has asked for the cluster".to_owned(), fatal: false }
}

fn packets(router: &Router, cluster_id: u64, member_id: u64) -> Vec<Packet> {
    let goodbye = |reason: String, fatal| vec![Packet::Goodbye { reason, fatal }];
    // Read the map first: a catalog is adopted before its map, so the catalog is then at least as new.
    let map = router.map();
    let catalog = router.catalog();
    let is_same = catalog.cluster_id == cluster_id && catalog.last_of_etcd != LogPosition::default();
    let map = match map {
        Some(map) if is_same && !catalog.is_awaited => map,
        _ => return goodbye("it runs without the data of this etcd".to_owned(), false),
    };
    let node =
        catalog.profiles.iter().find(|profile| profile.id == member_id).and_then(|profile| profile.node);
    match node.and_then(|node| map.nodes.get(&node)) {
        // The catalog contains password hashes, so only a member that has never started as Quorate gets it.
        Some(member) if member.store == 0 => vec![
            Packet::Catalog(Box::new(Catalog::clone(&catalog))),
            Packet::Map(Box::new(ClusterMap::clone(&map))),
        ],
        Some(_) => goodbye(
            format!(
                "it has run as Quorate before. Put back the directory `quorate` in its data directory; or empty the \
                 data directory and start the member again, which then heals. If it cannot heal, run \
                 `etcdctl member remove {member_id:x}` and `etcdctl member add`. To restore a \
                 snapshot, first stop all members"
            ),
            true,
        ),
        None => goodbye(
            "it was removed. To add it again, move its data directory aside, and run `etcdctl member add`"
                .to_owned(),
            true,
        ),
    }
}
