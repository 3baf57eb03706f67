//! etcd's alarms. NOSPACE is computed, not stored: it is active while a member is out of space. CORRUPT means that
//! replicas have diverged, and stays active until an operator clears it.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{CallContext, Gateway};
use crate::logic::access::Need;
use crate::logic::cluster::CatalogChange;
use crate::logic::etcd::proto::{AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::health::Commits;
use crate::logic::ids::NodeId;
use crate::logic::integrity::Alarm;
use crate::logic::kv::Frozen;
use crate::messages::admin::ShardStatus;
use crate::messages::shard::{Freeze, ObservePeer, ReplicaStatus};
use crate::net::server::health::measure_health;

/// How long to wait for a replica's status. Health checks list the alarms, and must not block on a hung member.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Gateway {
    /// Returns the status of the local Raft peer; `None` if this node has no replica, or the peer does not answer.
    pub(super) async fn local_replica(&self) -> Option<ReplicaStatus> {
        if !self.spec.peer.is_up() {
            return None;
        }
        self.spec.peer.ask(ObservePeer, TIMEOUT).await.ok()
    }

    pub(super) async fn local_status(&self) -> Option<ShardStatus> {
        Some(self.local_replica().await?.status)
    }

    pub(super) async fn local_store(&self) -> Option<Frozen> {
        self.spec.freeze.ask(Freeze, TIMEOUT).await.ok()
    }

    /// Like [`local_status`](Self::local_status), with the statistics of the store. Cheaper than the full node status,
    /// whose hash takes time for each lease.
    pub(super) async fn local_status_with_store(&self) -> Option<ShardStatus> {
        let mut status = self.local_status().await?;
        if let Some(store) = self.local_store().await {
            status.add_store(store.applied(), &store.stats());
        }
        Some(status)
    }

    /// Returns a CORRUPT alarm for each member that has set diverged files aside. If there is no such member, returns
    /// this member's own alarm, if any.
    pub(super) fn corrupt_members(&self) -> Vec<AlarmMember> {
        let router = &self.spec.router;
        let catalog = router.catalog();
        let mut nodes: Vec<NodeId> = catalog.diverged.keys().copied().collect();
        if nodes.is_empty() && router.integrity().alarms.contains_key(&Alarm::Corrupt) {
            nodes.push(router.me().node);
        }
        nodes
            .into_iter()
            .map(|node| AlarmMember { member_id: catalog.member_id(node), alarm: AlarmType::Corrupt.into() })
            .collect()
    }

    /// Whether this member has the NOSPACE alarm.
    pub(super) async fn has_no_space(&self) -> bool {
        self.local_status().await.is_some_and(|shard| self.is_full(&shard))
    }

    /// Whether a store counts as full. A store never quite reaches its limit, so it is full once the free space is at
    /// most the largest request, or an eighth of the limit if that is less.
    fn is_full(&self, shard: &ShardStatus) -> bool {
        shard.limit.is_some_and(|limit| {
            limit.bytes.saturating_sub(shard.bytes)
                <= (limit.bytes / 8).min(self.spec.max_request_bytes as u64)
        })
    }
}

impl CallContext<'_> {
    /// Disarming NOSPACE succeeds and clears nothing: a store accepts writes again as soon as it has space.
    pub(super) async fn alarm(self, request: AlarmRequest) -> Result<AlarmResponse, Status> {
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                let mut alarms = self.gateway.own().alarms().await;
                alarms.extend(self.gateway.corrupt_members());
                alarms.retain(|member| [AlarmType::None.into(), member.alarm].contains(&request.alarm));
                alarms
            }
            _ if let Err(refusal) = self.require(Need::Maintenance) => return Err(refusal),
            Ok(AlarmAction::Deactivate) if request.alarm() == AlarmType::Corrupt => {
                let cleared = self.gateway.corrupt_members();
                if !cleared.is_empty() {
                    self.change_catalog(CatalogChange::ClearAlarms).await?;
                }
                cleared
            }
            Ok(AlarmAction::Deactivate) => Vec::new(),
            _ => {
                return Err(Status::fixed(
                    Code::Unimplemented,
                    "Quorate has no alarms that a client can raise",
                ));
            }
        };
        Ok(AlarmResponse { header: self.gateway.last_header(), alarms })
    }

    /// Returns the NOSPACE alarms of the members that answer. Tools treat any listed alarm as a failure of the member
    /// that they asked, so this omits other full members if the shard commits without them.
    async fn alarms(self) -> Vec<AlarmMember> {
        let router = &self.gateway.spec.router;
        let Some(map) = router.map() else { return Vec::new() };
        let catalog = router.catalog();
        let connected = router.connected();
        let is_full = async |node: NodeId| {
            if node == router.me().node {
                return self.gateway.has_no_space().await;
            }
            connected.contains(&node)
                && matches!(
                    timeout(TIMEOUT, self.shard_status(node)).await,
                    Ok(Ok(Some(shard))) if self.gateway.is_full(&shard)
                )
        };
        let nodes: Vec<NodeId> = map.replicas(self.keys.shard).collect();
        let answers = join_all(nodes.iter().map(|node| is_full(*node))).await;
        let mut full: Vec<NodeId> =
            nodes.into_iter().zip(answers).filter_map(|(node, is_full)| is_full.then_some(node)).collect();
        if !full.is_empty()
            && let Some(shard) =
                measure_health(router, Some(self.keys.shard)).await.shards.get(&self.keys.shard)
            && shard.commits == Commits::Yes
        {
            full.retain(|node| *node == router.me().node || shard.replicas.get(node) == Some(&Ok(())));
        }
        full.into_iter()
            .map(|node| AlarmMember { member_id: catalog.member_id(node), alarm: AlarmType::NoSpace.into() })
            .collect()
    }
}
