//! Brings a change of rights into force everywhere.
//!
//! The connected nodes write the new map to their disks. That spares their clients a refusal, but a node may be cut
//! off. So a change that takes rights away also enters the log of each shard, which from then on sends back the
//! requests that an earlier map has allowed.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{sleep, timeout};

use super::Task;
use crate::logic::cluster::{CatalogError, ClusterMap};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::Sharding;
use crate::logic::kv::op::Command;
use crate::messages::admin::AdminRequest;
use crate::messages::client::{RequestBody, ServerError};

/// How long a change waits for the nodes. One that hangs must not prevent changes.
const NODES_TIMEOUT: Duration = Duration::from_millis(500);

/// How long it then waits for the shards. That covers an election, and ends before a call of the etcd port does.
const SHARDS_TIMEOUT: Duration = Duration::from_secs(4);

/// How long one attempt waits for the leader of a shard, and the pause before the next.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);

impl Task {
    /// Waits until this node has a map on its disk.
    pub(super) async fn wait_for_map(&self, number: u64) -> Result<(), ServerError> {
        let has_map = || self.router.saved_map() >= number || mutant!(ServesBeforeReplay);
        let saved = self.router.wait_until(|| has_map().then_some(()));
        timeout(NODES_TIMEOUT, saved).await.map_err(|_| ServerError::Unknown)
    }

    /// Waits until the connected nodes have a map.
    pub(super) async fn tell_nodes(&self, map: &ClusterMap) {
        let mut responses = self.router.ask_connected(AdminRequest::AwaitMap { number: map.number });
        let _ = timeout(NODES_TIMEOUT, async { while responses.recv().await.is_some() {} }).await;
    }

    /// Writes the number of a map to the log of each shard. Returns an error that names the shards that have not
    /// confirmed it: they may be serving clients that this node cannot reach.
    pub(super) async fn tell_shards(&self, map: &ClusterMap) -> Result<Option<CatalogError>, ServerError> {
        let tell = |shard| async move {
            timeout(SHARDS_TIMEOUT, self.tell_shard(map, shard)).await.map_err(|_| shard)
        };
        let outcomes = join_all(Sharding::new(map.shards).all().map(tell)).await;
        let missing: Vec<ShardId> = outcomes.into_iter().filter_map(Result::err).collect();
        if missing.is_empty() {
            return Ok(None);
        }
        // This node may be the one that is cut off. The client then repeats the change at the next leader.
        self.check_leads().await.map_err(|_| ServerError::Unknown)?;
        Ok(Some(CatalogError::Unconfirmed(missing)))
    }

    async fn tell_shard(&self, map: &ClusterMap, shard: ShardId) {
        // While the shard moves, its leader may belong to either group.
        let mut nodes: BTreeSet<NodeId> = map.replicas(shard).chain(map.replicas_before(shard)).collect();
        let body = RequestBody::Write { stamp: None, command: Command::RequireRights { map: map.number } };
        loop {
            let (reply, mut responses) = unbounded_channel();
            let ask = |node: &NodeId| self.router.ask(*node, None, shard, body.clone(), &reply);
            let _forget = Forget(self, nodes.iter().filter_map(ask).collect());
            drop(reply);
            while let Ok(Some(response)) = timeout(ATTEMPT_TIMEOUT, responses.recv()).await {
                match response.result {
                    Ok(_) => return,
                    Err(ServerError::NotLeader { leader }) => nodes.extend(leader),
                    Err(_) => {}
                }
            }
            sleep(ATTEMPT_PAUSE).await;
        }
    }
}

/// Forgets requests when it is dropped, because their responses may be lost.
pub(super) struct Forget<'a>(pub(super) &'a Task, pub(super) Vec<u64>);

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.1.iter().for_each(|id| self.0.router.forget(*id));
    }
}
