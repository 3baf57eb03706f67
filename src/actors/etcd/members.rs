//! Lists and changes the members of the cluster.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{CallContext, REQUEST_TIMEOUT};
use crate::logic::cluster::{CatalogChange, ClusterChange, MemberChange, MemberError, Profile};
use crate::logic::etcd::proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberRequest,
};
use crate::logic::etcd::status::Status;
use crate::logic::ids::NodeId;
use crate::messages::admin::{AdminReply, AdminRequest, ShardStatus};
use crate::net::tls::random_secret;

/// How long a promotion waits for the member to catch up, and then to vote. kubeadm gives the whole call two seconds.
const PROMOTION_TIMEOUT: Duration = Duration::from_millis(900);
/// How often a promotion polls the member's status.
const PROMOTION_INTERVAL: Duration = Duration::from_millis(20);

fn random_id() -> u64 {
    u64::from_le_bytes(*random_secret().first_chunk().expect("a secret is long")).max(1)
}

impl CallContext<'_> {
    /// Changes the catalog, and waits until this node has received the resulting map.
    pub(super) async fn change_catalog(self, change: CatalogChange) -> Result<(), Status> {
        self.configure(AdminRequest::ChangeCatalog { request: random_id(), change }).await
    }

    async fn configure(self, request: AdminRequest) -> Result<(), Status> {
        let number = match self.admin(request, None).await? {
            AdminReply::Cluster(map) => map.number,
            AdminReply::Refused(error) => return Err(error.into()),
            _ => return Err(Status::UNEXPECTED),
        };
        let router = &self.gateway.spec.router;
        let arrival = router.wait_until(|| router.map().filter(|map| map.number >= number));
        timeout(REQUEST_TIMEOUT, arrival).await.map(drop).map_err(|_| Status::TIMED_OUT)
    }

    /// Waits until this node knows every change of the map that was made before the call.
    pub(super) async fn await_newest_map(self) -> Result<(), Status> {
        self.configure(AdminRequest::ClusterAt { number: u64::MAX }).await
    }

    async fn change_member(self, change: MemberChange) -> Result<(), Status> {
        self.change_catalog(CatalogChange::Member(change)).await
    }

    fn profiles(self) -> Vec<Profile> {
        let router = &self.gateway.spec.router;
        router.map().map(|map| router.catalog().members(&map)).unwrap_or_default()
    }

    /// Returns the node of the member with this ID, as far as this node knows.
    pub(super) fn node_of(self, id: u64) -> Option<NodeId> {
        self.profiles().into_iter().find(|profile| profile.id == id)?.node
    }

    fn member_list(self) -> MemberListResponse {
        let spec = &self.gateway.spec;
        let map = spec.router.map();
        let has_directory = |node: NodeId| {
            map.as_ref().and_then(|map| map.nodes.get(&node)).is_some_and(|member| member.store != 0)
        };
        let member = |profile: Profile| {
            let Profile { id, node, mut name, mut peer_urls, mut client_urls, is_learner } = profile;
            if let Some(node) = node {
                let address = spec.router.address(node);
                let own = &spec.description;
                // Use this node's own URLs, because they reach the catalog only shortly after its start.
                if node == spec.router.me().node && !own.client_urls.is_empty() {
                    client_urls.clone_from(&own.client_urls);
                }
                // A member with peer URLs but no client URLs has not started yet, so it gets no default URL.
                if spec.is_further_port || (client_urls.is_empty() && peer_urls.is_empty()) {
                    client_urls = vec![(spec.client_url)(node, &address)];
                }
                if node == spec.router.me().node && name.is_empty() {
                    name.clone_from(&own.name);
                }
                // Clients treat a member with a name as started. After a takeover, even unstarted members have a node,
                // so check for a data directory.
                if name.is_empty() && (peer_urls.is_empty() || has_directory(node)) {
                    name = node.to_string();
                }
                if peer_urls.is_empty() {
                    peer_urls.push(format!("quorate://{address}"));
                }
            }
            Member { id, name, peer_urls, client_urls, is_learner }
        };
        let mut members: Vec<Member> = self.profiles().into_iter().map(member).collect();
        members.sort_by_key(|member| member.id);
        MemberListResponse { header: self.gateway.last_header(), members }
    }

    pub(super) async fn members(self, request: MemberListRequest) -> Result<MemberListResponse, Status> {
        // Without a leader, answer from the local map: operators need the list most then, and earlier releases did the
        // same.
        if request.linearizable && !self.gateway.monitored.is_leaderless() {
            self.gateway.own().await_newest_map().await?;
            self.verify()?;
        }
        let membership = self.gateway.membership().await;
        let mut list = self.member_list();
        for member in &mut list.members {
            if let Some(node) = self.node_of(member.id) {
                member.is_learner = self.gateway.is_learner(node, membership.as_ref());
            }
        }
        Ok(list)
    }

    /// Lists only the client URLs of the members, for an unauthenticated client. Patroni uses them to choose a node to
    /// log in at.
    pub(super) fn client_urls(self) -> MemberListResponse {
        let urls = |Member { client_urls, .. }| Member { client_urls, ..Member::default() };
        MemberListResponse {
            header: None,
            members: self.member_list().members.into_iter().map(urls).collect(),
        }
    }

    pub(super) async fn add_member(self, request: MemberAddRequest) -> Result<MemberAddResponse, Status> {
        let MemberAddRequest { peer_urls, is_learner } = request;
        let id = random_id();
        self.change_member(MemberChange::Add { id, peer_urls: peer_urls.clone(), is_learner }).await?;
        let MemberListResponse { header, members } = self.member_list();
        let member = Some(Member { id, peer_urls, is_learner, ..Member::default() });
        Ok(MemberAddResponse { header, member, members })
    }

    pub(super) async fn update_member(self, request: MemberRequest) -> Result<MemberListResponse, Status> {
        self.change_member(MemberChange::Update { id: request.id, peer_urls: request.peer_urls }).await?;
        Ok(self.member_list())
    }

    /// Removes a member, and returns once it can be switched off. The removal completes even if the client cancels.
    pub(super) async fn remove_member(self, request: MemberRequest) -> Result<MemberListResponse, Status> {
        self.change_member(MemberChange::Remove { id: request.id }).await?;
        if let Some(node) = self.node_of(request.id) {
            self.configure(AdminRequest::ChangeCluster(ClusterChange::Remove { node })).await?;
        }
        Ok(self.member_list())
    }

    pub(super) async fn promote_member(self, request: MemberRequest) -> Result<MemberListResponse, Status> {
        self.change_catalog(CatalogChange::Barrier).await?;
        let learners = self.gateway.spec.router.catalog().learners();
        let learner = self.node_of(request.id).filter(|node| learners.contains(node));
        if let Some(node) = learner
            && timeout(PROMOTION_TIMEOUT, self.wait_for_log(node)).await.is_err()
        {
            return Err(MemberError::LearnerNotReady.into());
        }
        self.change_member(MemberChange::Promote { id: request.id }).await?;
        if let Some(node) = learner {
            // The cluster completes the promotion in any case.
            let _ = timeout(PROMOTION_TIMEOUT, self.wait_for_vote(node)).await;
        }
        Ok(self.member_list())
    }

    /// Polls until a learner has caught up. One check is not enough: this node may not be connected yet to a learner
    /// that has just started.
    async fn wait_for_log(self, node: NodeId) {
        while !self.has_caught_up(node).await {
            sleep(PROMOTION_INTERVAL).await;
        }
    }

    /// Whether a node has nine tenths of the committed log, as etcd requires.
    async fn has_caught_up(self, node: NodeId) -> bool {
        let Ok(Some(learner)) = self.shard_status(node).await else { return false };
        let Some(leader) = learner.leader else { return false };
        if learner.applied == 0 {
            return false;
        }
        matches!(self.shard_status(leader).await, Ok(Some(leader)) if learner.last >= leader.commit / 10 * 9)
    }

    async fn wait_for_vote(self, node: NodeId) {
        let votes = |shard: ShardStatus| {
            shard.role != "learner" && shard.is_membership_committed && !shard.is_changing
        };
        while !self.shard_status(node).await.is_ok_and(|shard| shard.is_some_and(votes)) {
            sleep(PROMOTION_INTERVAL).await;
        }
    }
}
