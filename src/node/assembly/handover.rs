//! Hands over leadership before a node stops, so that clients do not notice the stop, and waits until the node
//! is ready after it has started.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::actors::cluster::admin::ShardPorts;
use crate::logic::health::Unready;
use crate::logic::ids::{Index, NodeId, ShardId};
use crate::messages::shard::{Freeze, ObservePeer, PeerMessage, ReplicaStatus};
use crate::net::server::health::probe_health;
use crate::net::server::router::Router;

/// After this time a node stops even if no other node has taken over.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How often the shards are polled. A handover takes about as long.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often they are polled after the start, which may wait long for other nodes.
const START_INTERVAL: Duration = Duration::from_millis(50);

/// Returns when the cluster exists, and each replica that this node is meant to have has known a leader, has caught up,
/// and has that on its disk, and when the node is healthy.
pub(super) async fn wait_until_ready(shards: Vec<ShardPorts>, router: Arc<Router>) {
    let knows_cluster = || router.map().is_some() && !router.catalog().is_awaited;
    router.wait_until(|| knows_cluster().then_some(())).await;
    for shard in shards {
        let mut caught_up_at = None;
        while !is_caught_up(&shard, &router, &mut caught_up_at).await {
            sleep(START_INTERVAL).await;
        }
    }
    // A service manager kills a node that does not finish its start. That would free no space, and a replaced cluster
    // must run to be reopened.
    while !matches!(
        probe_health(&router, None).await.ready(router.me().node),
        Ok(()) | Err(Unready::NoSpace | Unready::Replaced)
    ) {
        sleep(START_INTERVAL).await;
    }
}

/// `caught_up_at` keeps the end of the log at the first call that found the replica caught up.
async fn is_caught_up(shard: &ShardPorts, router: &Router, caught_up_at: &mut Option<Index>) -> bool {
    let me = router.me().node;
    let should_vote = router.should_vote(shard.shard, me);
    if !router.should_have_replica(shard.shard) {
        return true;
    }
    let Ok(ReplicaStatus { status, membership }) = shard.peer.ask(ObservePeer, TIMEOUT).await else {
        return false;
    };
    // A new replica finds itself among the members only when it has the log up to its own addition.
    let is_member = if should_vote { membership.voters.contains(&me) } else { status.members.contains(&me) };
    let has_caught_up = status.leader.is_some()
        && is_member
        && shard.freeze.ask(Freeze, TIMEOUT).await.is_ok_and(|store| store.revision() > 0);
    if !has_caught_up {
        return false;
    }
    // A follower applies entries before they are on its own disk. Under load, the disk is always behind the log.
    let needed = *caught_up_at.get_or_insert(status.last);
    status.durable >= needed.min(status.last)
}

/// Hands over all shards that this node leads, and returns when other nodes lead them. Skips shards that would lack a
/// majority without this node.
pub(super) async fn hand_over(shards: &[ShardPorts], router: &Router) {
    let deadline = Instant::now() + TIMEOUT;
    router.context.probes.with(|nodes, _| nodes.begin_stop());
    // The terms in which this node led its shards when the handover began.
    let mut terms = BTreeMap::new();
    while !advance(shards, router, &mut terms).await {
        if Instant::now() >= deadline {
            tracing::warn!("no other node took over leadership within {TIMEOUT:?}; stopping anyway");
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Starts the remaining handovers. Returns whether all shards are handed over.
async fn advance(shards: &[ShardPorts], router: &Router, terms: &mut BTreeMap<ShardId, u64>) -> bool {
    let connected = router.connected();
    let mut is_done = true;
    for shard in shards {
        // A shard that does not respond is restarting its actors, so it leads nothing.
        let Ok(peer) = shard.peer.ask(ObservePeer, TIMEOUT).await else { continue };
        if !others_have_majority(&peer, router.me().node, &connected) {
            continue;
        }
        let leads = peer.status.is_leader();
        if leads && *terms.entry(shard.shard).or_insert(peer.status.term) < peer.status.term {
            // Leadership came back, because the other nodes are stopping, too.
            continue;
        }
        is_done &= !leads && peer.status.leader.is_some();
        if leads {
            // The policy of the replica chooses the successor. Ignored while a handover is in progress.
            let _ = shard.transfer.tell(PeerMessage::TransferLeader { to: None });
        }
    }
    is_done
}

fn others_have_majority(peer: &ReplicaStatus, me: NodeId, connected: &[NodeId]) -> bool {
    let voters = &peer.membership.voters;
    let others = connected.iter().filter(|node| **node != me && voters.contains(node)).count();
    others > voters.len() / 2
}
