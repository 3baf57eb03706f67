//! Implements etcd's health checks for the port's shard. As in etcd, they also read from the local replica. An ordinary
//! call would not show that the replica works, because the node can forward calls to the leader.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Gateway;
use crate::logic::health::{Commits, Disk, Unready};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::Revision;
use crate::logic::raft::membership::Membership;
use crate::net::etcd::{Check, Unhealthy};
use crate::net::server::health::probe_health;

/// How long the replica may take to apply what the leader has committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the replica's revision is polled during that time.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);

impl Gateway {
    /// Whether this node is meant to have a replica of the port's shard. Otherwise it only forwards calls.
    pub(super) fn should_have_replica(&self) -> bool {
        self.spec.router.should_have_replica(self.spec.keys.shard)
    }

    /// Returns the members according to the replica on this node.
    pub(super) async fn membership(&self) -> Option<Membership> {
        Some(self.local_replica().await?.membership)
    }

    /// Whether a node was added as a learner, or is not yet the voter that it is meant to be.
    pub(super) fn is_learner(&self, node: NodeId, membership: Option<&Membership>) -> bool {
        if !self.spec.router.should_vote(self.spec.keys.shard, node) || mutant!(ReadyWithoutCopy) {
            return self.spec.router.catalog().learners().contains(&node);
        }
        let me = self.spec.router.me().node;
        match membership {
            Some(membership) if membership.voters.contains(&me) => !membership.voters.contains(&node),
            // A replica that is catching up has an outdated membership, so it can tell only that it is a learner
            // itself.
            _ => node == me,
        }
    }

    pub(super) async fn is_learner_itself(&self) -> bool {
        self.is_learner(self.spec.router.me().node, self.membership().await.as_ref())
    }

    fn is_removed(&self) -> bool {
        self.spec.router.map().is_some_and(|map| map.is_removed(self.spec.router.me().node))
    }

    /// Whether the removal of this node has begun. The map does not distinguish such a node from one that only forwards
    /// calls. If it passed the checks, operators would count it as a voter, and might recover from its outdated
    /// replica.
    fn is_leaving(&self) -> bool {
        self.spec.router.catalog().leaving.contains(&self.spec.router.me().node)
    }

    /// Waits until the local replica has reached `revision`. Returns `false` after a timeout.
    pub(super) async fn reaches(&self, revision: Revision) -> bool {
        let wait = async {
            while !self.spec.peer.is_up() || self.own().local_revision().await < Some(revision) {
                sleep(CATCH_UP_INTERVAL).await;
            }
        };
        timeout(CATCH_UP_TIMEOUT, wait).await.is_ok()
    }

    pub(super) async fn check(&self, check: Check) -> Result<(), Unhealthy> {
        match check {
            Check::Alive if !self.own().is_alive().await => Err(Unhealthy::Silent),
            // A removed node keeps running for a moment, and forwards calls.
            Check::Voter | Check::Copy | Check::Put if self.is_removed() => Err(Unhealthy::Removed),
            Check::Copy | Check::Put if self.is_leaving() => Err(Unhealthy::Leaving),
            Check::Voter if self.is_learner_itself().await => Err(Unhealthy::Learner),
            Check::Alive | Check::Voter => Ok(()),
            Check::Leader | Check::Copy | Check::Put if self.check_not_replaced().is_err() => {
                Err(Unhealthy::Unready(Unready::Replaced))
            }
            Check::Leader => self.leader_revision().await.map(drop),
            Check::Copy | Check::Put => {
                let revision = self.leader_revision().await?;
                if self.should_have_replica() && !mutant!(ReadyWithoutCopy) && !self.reaches(revision).await {
                    return Err(self.cause_of_lag().await);
                }
                self.check_health(check).await
            }
        }
    }

    /// Returns why the replica is behind. `Behind` advises checking the network, so it is used only if the disk is
    /// fine.
    async fn cause_of_lag(&self) -> Unhealthy {
        match self.local_status().await {
            Some(own) if own.has_full_disk() => Unhealthy::Unready(Unready::NoSpace),
            Some(own) if own.disk == Some(Disk::Stalled) => Unhealthy::Unready(Unready::DiskStalled),
            _ => Unhealthy::Behind,
        }
    }

    async fn check_health(&self, check: Check) -> Result<(), Unhealthy> {
        let router = &self.spec.router;
        let health = probe_health(router, Some(self.spec.keys.shard)).await;
        if check == Check::Put && health.shards.values().any(|shard| shard.commits == Commits::OnlyDeletes) {
            return Err(Unhealthy::Full);
        }
        match health.ready(router.me().node) {
            // A joining replica passes: `Check::Voter` is the separate check for voting, as in etcd.
            Ok(()) | Err(Unready::Joining) => Ok(()),
            Err(reason) => Err(Unhealthy::Unready(reason)),
        }
    }

    async fn leader_revision(&self) -> Result<Revision, Unhealthy> {
        if self.monitored.is_leaderless() {
            return Err(Unhealthy::NoLeader);
        }
        self.own().revision().await.map_err(|_| Unhealthy::NoLeader)
    }
}
