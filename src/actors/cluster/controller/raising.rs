//! Raises the feature level when every node supports a higher one, and none holds it.
//!
//! A *hold* is a node's configured cap on the level. It does not lower the level that the node announces in handshakes,
//! because a cluster that already uses a higher level would then refuse the node. So the controller asks each node for
//! its hold, and does not raise the level until all have answered.
//!
//! Data below [`OLDEST`] serves no client, so it rises to that level without the nodes that are not connected. They can
//! return only with a program that supports it.

use std::collections::BTreeSet;

use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

use super::spreading::Forget;
use super::{STATUS_TIMEOUT, Task};
use crate::logic::cluster::ClusterChange;
use crate::logic::features::{Level, OLDEST};
use crate::logic::ids::{NodeId, ShardId};
use crate::messages::admin::{AdminReply, AdminRequest};
use crate::messages::client::{Answer, RequestBody};

impl Task {
    pub(super) async fn raise_level(self) {
        if let Some(level) = self.next_level().await
            && let Err(error) = self.change(ClusterChange::Raise { level }).await
        {
            tracing::warn!(level, %error, "cannot raise the feature level; will retry");
        }
    }

    async fn next_level(&self) -> Option<Level> {
        let map = self.router.map()?;
        let mut nodes: BTreeSet<NodeId> = map.members().map(|(node, _)| node).collect();
        if !self.router.has_risen() {
            nodes = &nodes - &self.down(&map);
        }
        let supported = || self.router.common_level().or((!self.router.has_risen()).then_some(OLDEST));
        let is_higher = |level: &Level| *level > self.router.level() && *level >= OLDEST;
        let level = Some(supported()?.min(self.router.wanted_level())).filter(is_higher)?;
        self.check_leads().await.ok()?;
        let level = timeout(STATUS_TIMEOUT, self.allowed_by_holds(&nodes, level)).await.ok()??;
        // Meanwhile a node may have joined, or gone back to its earlier release.
        let has_same_nodes = self.router.map()?.nodes == map.nodes;
        // A node that was not asked may have a hold.
        let level = if nodes.len() < map.members().count() { level.min(OLDEST) } else { level };
        Some(level.min(supported()?)).filter(|level| has_same_nodes && is_higher(level))
    }

    /// Returns the lowest of `level` and the holds of these nodes; `None` unless all of them answer.
    async fn allowed_by_holds(&self, nodes: &BTreeSet<NodeId>, mut level: Level) -> Option<Level> {
        let (reply, mut responses) = unbounded_channel();
        let body = RequestBody::Admin(AdminRequest::Integrity);
        let ask = |node: &NodeId| self.router.ask(*node, None, ShardId::SYSTEM, body.clone(), &reply);
        let _forget = Forget(self, nodes.iter().filter_map(ask).collect());
        drop(reply);
        for _ in nodes {
            let Ok(Answer::Admin(reply)) = responses.recv().await?.result else { return None };
            let AdminReply::Integrity(integrity) = *reply else { return None };
            level = integrity.hold_level.map_or(level, |hold| hold.min(level));
        }
        Some(level)
    }
}
