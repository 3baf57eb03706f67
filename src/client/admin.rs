//! Status and administration of nodes.

use super::{Client, unexpected_response};
use crate::logic::access::{AccountChange, Roster};
use crate::logic::clerk_error::ClerkError;
use crate::logic::clients::Top;
use crate::logic::cluster::{CatalogChange, CatalogError, ClusterChange, ClusterMap, Identity};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{Range, Reply, Revision};
use crate::messages::admin::{ActorStatus, AdminReply, AdminRequest, Chaos, Latencies, NodeStatus};
use crate::messages::call::Action;
use crate::messages::client::Answer;

impl Client {
    /// Returns the status of a node and its shards; `None` for any node.
    ///
    /// # Errors
    /// See [`ClerkError`].
    #[doc(hidden)]
    pub async fn status(&self, node: impl Into<Option<NodeId>>) -> Result<NodeStatus, ClerkError> {
        match self.admin(node.into(), AdminRequest::Status).await? {
            AdminReply::Status(status) => Ok(status),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns the supervision tree of a node.
    ///
    /// # Errors
    /// See [`ClerkError`].
    #[doc(hidden)]
    pub async fn tree(&self, node: impl Into<Option<NodeId>>) -> Result<ActorStatus, ClerkError> {
        match self.admin(node.into(), AdminRequest::Tree).await? {
            AdminReply::Tree(tree) => Ok(tree),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns the ID of the cluster's data, if the answering node knows it. The ID is cached until all connections are
    /// lost. Call this after a read, because only a new connection reveals that the cached ID is outdated.
    pub(super) async fn data_id(&self) -> Result<Option<u32>, ClerkError> {
        let gaps = self.runtime.reports.continuity.lock().gaps;
        let known = *self.runtime.data_id.lock();
        if let Some((_, id)) = known.filter(|(after, _)| *after == gaps) {
            return Ok(Some(id));
        }
        // Half of the bits keep a cursor short.
        let id = self.identity().await?.id().map(|id| id as u32);
        *self.runtime.data_id.lock() = id.map(|id| (gaps, id));
        Ok(id)
    }

    /// Returns the identity of the cluster's data, as far as the answering node knows it.
    pub(crate) async fn identity(&self) -> Result<Identity, ClerkError> {
        match self.admin(None, AdminRequest::Integrity).await? {
            AdminReply::Integrity(integrity) => Ok(integrity.identity),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns how long a node has taken for its requests.
    pub(crate) async fn latencies(&self, node: NodeId) -> Result<Latencies, ClerkError> {
        match self.admin(Some(node), AdminRequest::Latencies).await? {
            AdminReply::Latencies(latencies) => Ok(latencies),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns the busiest clients of a node.
    #[doc(hidden)]
    pub async fn clients(&self, node: NodeId) -> Result<Top, ClerkError> {
        match self.admin(Some(node), AdminRequest::Clients).await? {
            AdminReply::Clients(top) => Ok(*top),
            _ => Err(unexpected_response()),
        }
    }

    /// Asks the leader of the shard to transfer leadership to another voter; `None` for the best one.
    /// Returns once the transfer has started.
    ///
    /// # Errors
    /// See [`ClerkError`].
    #[doc(hidden)]
    pub async fn transfer_leader(&self, to: impl Into<Option<NodeId>>) -> Result<(), ClerkError> {
        self.admin(None, AdminRequest::TransferLeader { to: to.into() }).await.map(drop)
    }

    /// Returns the cluster map: the nodes, and where replicas are placed. Any node responds, so very recent changes
    /// may be missing; [`cluster_at`](Self::cluster_at) with `u64::MAX` includes them.
    ///
    /// # Errors
    /// See [`ClerkError`].
    #[doc(hidden)]
    pub async fn cluster(&self) -> Result<ClusterMap, ClerkError> {
        self.cluster_map(AdminRequest::Cluster).await
    }

    /// Like [`cluster`](Self::cluster), but waits until the deadline for a cluster that is still being created.
    pub(crate) async fn await_cluster(&self) -> Result<ClusterMap, ClerkError> {
        match self.cluster().await {
            // This request waits for a leader.
            Err(refusal @ ClerkError::Invalid(_)) => match self.cluster_at(u64::MAX).await {
                Err(ClerkError::Timeout { .. }) => Err(refusal),
                outcome => outcome,
            },
            outcome => outcome,
        }
    }

    /// Returns an earlier cluster map, or the newest if `number` is higher. The last thousand are kept.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Invalid`](ClerkError::Invalid) if the map is no longer kept.
    #[doc(hidden)]
    pub async fn cluster_at(&self, number: u64) -> Result<ClusterMap, ClerkError> {
        self.cluster_map(AdminRequest::ClusterAt { number }).await
    }

    /// Changes the cluster map, and returns the map that includes the change. The shards then move automatically;
    /// [`status`](Self::status) shows their progress. May be repeated safely.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Invalid`](ClerkError::Invalid) if the change is not possible.
    #[doc(hidden)]
    pub async fn change_cluster(&self, change: ClusterChange) -> Result<ClusterMap, ClerkError> {
        self.cluster_map(AdminRequest::ChangeCluster(change)).await
    }

    /// Like [`change_cluster`](Self::change_cluster), for the catalog. Repetitions of `request` have no effect.
    pub(crate) async fn change_catalog(
        &self,
        request: u64,
        change: CatalogChange,
    ) -> Result<ClusterMap, ClerkError> {
        self.cluster_map(AdminRequest::ChangeCatalog { request, change }).await
    }

    /// Changes a user or a role, exactly once.
    #[doc(hidden)]
    pub async fn change_accounts(&self, change: AccountChange) -> Result<(), ClerkError> {
        self.change_catalog(fastrand::u64(1..), CatalogChange::Account(change)).await.map(drop)
    }

    /// Returns the users and roles. With a client that makes stale reads, the latest changes may be missing.
    #[doc(hidden)]
    pub async fn roster(&self, hashes: bool) -> Result<Roster, ClerkError> {
        let stale = self.reads_stale();
        match self.admin(None, AdminRequest::Roster { hashes, stale }).await? {
            AdminReply::Roster(roster) => Ok(*roster),
            _ => Err(unexpected_response()),
        }
    }

    /// Reads keys of the client's shard (see [`with_shard`](Self::with_shard)) from a consistent copy that `node`
    /// keeps. Pass `copy` = 0 to create a copy once the replica has reached `revision`, and the returned number for
    /// further pages.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Invalid`](ClerkError::Invalid) if the copy no longer exists.
    #[doc(hidden)]
    pub async fn read_copy(
        &self,
        node: NodeId,
        copy: u64,
        revision: Revision,
        range: Range,
    ) -> Result<(u64, Reply), ClerkError> {
        match self.admin(Some(node), AdminRequest::Backup { copy, revision, range }).await? {
            AdminReply::Backup { copy, reply } => Ok((copy, reply)),
            _ => Err(unexpected_response()),
        }
    }

    /// Injects a fault at a node. Sent only once: if the response is lost, the call ends in
    /// [`Maybe`](ClerkError::Maybe).
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Invalid`](ClerkError::Invalid) if fault injection is disabled on the node.
    pub async fn chaos(&self, node: NodeId, chaos: Chaos) -> Result<(), ClerkError> {
        self.admin(Some(node), AdminRequest::Chaos(chaos)).await.map(drop)
    }

    async fn cluster_map(&self, request: AdminRequest) -> Result<ClusterMap, ClerkError> {
        match self.admin(None, request).await? {
            AdminReply::Cluster(map) => Ok(*map),
            AdminReply::Refused(error @ CatalogError::Unconfirmed(_)) => {
                Err(ClerkError::Timeout { cause: error.to_string(), maybe: true })
            }
            AdminReply::Refused(error) => Err(ClerkError::Invalid(error.to_string())),
            _ => Err(unexpected_response()),
        }
    }

    pub(crate) async fn admin(
        &self,
        node: Option<NodeId>,
        request: AdminRequest,
    ) -> Result<AdminReply, ClerkError> {
        match self.call(Action::Admin { request, node }).await? {
            Answer::Admin(reply) => Ok(*reply),
            _ => Err(unexpected_response()),
        }
    }
}
