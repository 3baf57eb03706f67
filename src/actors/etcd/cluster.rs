//! etcd's maintenance calls for a member's status, its hashes, and leadership transfer.

use std::time::Duration;

use actix_supervision::AskError;
use prost::Message;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{sleep, timeout};

use super::kv::Pages;
use super::{CallContext, REQUEST_TIMEOUT};
use crate::logic::capacity::{Bound, size_text};
use crate::logic::etcd::proto::{
    Done, DowngradeInfo, HashKvResponse, HashResponse, MoveLeaderRequest, RevisionRequest, StatusResponse,
};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::etcd::storage_version;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{Op, Revision, Select};
use crate::messages::admin::{AdminReply, AdminRequest, ShardStatus};
use crate::messages::lagging::failed_transfer;
use crate::messages::shard::FollowLeader;
use crate::messages::shard::ObservePeer;

/// How often to ask the target of a transfer whether it leads. Only a node without a replica polls, because it sees no
/// elections.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(20);

/// How often to ask the leader whether the transfer has failed. Most transfers succeed before the first poll.
const FAILURE_INTERVAL: Duration = Duration::from_millis(500);

const NO_COPY: Status = Status::fixed(
    Code::FailedPrecondition,
    "this member has no copy of the data to serve yet; if that lasts, check that the leader can reach its peer URL",
);

impl CallContext<'_> {
    /// Returns whether this node and its replica, if it has one, are responsive. This requires neither a leader nor
    /// data: a node that fails a liveness probe is restarted, which would not help it to catch up.
    pub(super) async fn is_alive(self) -> bool {
        let asked = self.gateway.spec.peer.ask(ObservePeer, REQUEST_TIMEOUT).await;
        !matches!(asked, Err(AskError::Timeout))
    }

    pub(super) async fn status(self) -> Result<StatusResponse, Status> {
        let mut shard = self.gateway.own().nearest_status().await?;
        // The replica may receive heartbeats from a leader that this node cannot reach.
        shard.leader.take_if(|_| self.gateway.monitored.is_leaderless());
        if shard.oldest_revision > 0 {
            self.gateway.returned.note(shard.revision);
        }
        self.verify()?;
        let catalog = self.gateway.spec.router.catalog();
        let me = self.gateway.spec.router.me().node;
        let mut errors =
            Vec::from_iter(shard.leader.is_none().then(|| Status::NO_LEADER.message.to_string()));
        if shard.applied == 0 {
            errors.push(NO_COPY.message.to_string());
        }
        for alarm in self.gateway.corrupt_members() {
            errors.push(format!("memberID:{} alarm:CORRUPT ", alarm.member_id));
        }
        if self.gateway.has_no_space().await {
            // Same format as in etcd, including the trailing space.
            errors.push(format!("memberID:{} alarm:NOSPACE ", catalog.member_id(me)));
            // Clients match the error of a put by its exact text, so the limit can be named only here.
            let limit = shard.limit.filter(|limit| limit.by != Bound::Configuration);
            errors.extend(limit.map(|limit| {
                let most = size_text(limit.bytes);
                let name = limit.name(me);
                let remedy = limit.remedy(me);
                format!("database space exceeded: the limit is {most}, {name}; {remedy}")
            }));
        }
        // Kubernetes treats a size of 0 as an error.
        let db_size = (shard.bytes + shard.history_bytes).max(1) as i64;
        Ok(StatusResponse {
            header: self.header(shard.revision),
            version: self.gateway.spec.version.clone(),
            db_size,
            leader: shard.leader.map_or(0, |leader| catalog.member_id(leader)),
            raft_index: shard.commit,
            raft_term: self.gateway.reported_term().max(shard.term),
            raft_applied_index: shard.applied,
            errors,
            db_size_in_use: db_size,
            is_learner: self.gateway.is_learner_itself().await,
            storage_version: storage_version(&self.gateway.spec.version),
            db_size_quota: shard.limit.map_or(0, |limit| i64::try_from(limit.bytes).unwrap_or(i64::MAX)),
            downgrade_info: Some(DowngradeInfo::default()),
        })
    }

    /// Returns the status of the local replica. Asks other nodes only if this node is not meant to have a replica.
    async fn nearest_status(self) -> Result<ShardStatus, Status> {
        let mut shard = self.gateway.local_status_with_store().await;
        if self.gateway.should_have_replica() {
            return Ok(shard.unwrap_or_default());
        }
        if let (None, Some(map)) = (&shard, self.gateway.spec.router.map()) {
            for node in map.replicas(self.keys.shard) {
                if shard.is_none() {
                    shard = self.shard_status(node).await.unwrap_or_default();
                }
            }
        }
        shard.ok_or(Status::NO_LEADER)
    }

    pub(super) async fn shard_status(self, node: NodeId) -> Result<Option<ShardStatus>, Status> {
        let reply = self.admin(AdminRequest::Status, Some(node)).await?;
        let AdminReply::Status(status) = reply else { return Err(Status::UNEXPECTED) };
        Ok(status.shards.into_iter().find(|status| status.shard == self.keys.shard))
    }

    /// Transfers the leadership of the port's shard, and returns once the target leads. Unlike in etcd, any node
    /// accepts this call.
    pub(super) async fn move_leader(self, request: MoveLeaderRequest) -> Result<Done, Status> {
        // This call does not go through the log, so first catch up with all acknowledged changes.
        self.gateway.catch_up().await;
        let target = self.node_of(request.target_id).ok_or(Status::BAD_TRANSFEREE)?;
        if !self.gateway.spec.router.should_vote(self.keys.shard, target) {
            return Err(Status::BAD_TRANSFEREE);
        }
        self.admin(AdminRequest::TransferLeader { to: Some(target) }, None).await?;
        tokio::select! {
            biased;
            () = self.wait_for_leader(target) => Ok(Done { header: self.gateway.last_header() }),
            failure = self.wait_for_failed_transfer(target) => Err(failure),
            () = sleep(REQUEST_TIMEOUT) => Err(Status::TIMED_OUT),
        }
    }

    /// Waits until the leader has abandoned its transfer to `target`, and returns the reason.
    async fn wait_for_failed_transfer(self, target: NodeId) -> Status {
        loop {
            sleep(FAILURE_INTERVAL).await;
            if let Ok(ShardStatus { leader: Some(leader), .. }) = self.nearest_status().await
                && let Ok(Some(status)) = self.shard_status(leader).await
                && status.failed_successor == Some(target)
            {
                let replica = timeout(FAILURE_INTERVAL, self.shard_status(target)).await;
                let replica = replica.ok().and_then(Result::ok).flatten();
                return Status::new(
                    Code::FailedPrecondition,
                    failed_transfer(self.keys.shard, target, replica.as_ref()),
                );
            }
        }
    }

    async fn wait_for_leader(self, target: NodeId) {
        let (sender, mut roles) = unbounded_channel();
        // Without a replica on this node, the channel ends at once.
        let _ = self.gateway.spec.replica.tell(FollowLeader(sender));
        while let Some(view) = roles.recv().await {
            if view.leadership.leader == Some(target) {
                return;
            }
        }
        while !matches!(self.shard_status(target).await, Ok(Some(shard)) if shard.leader == Some(target)) {
            sleep(TRANSFER_INTERVAL).await;
        }
    }

    /// Like [`hash`](Self::hash), at the current revision.
    pub(super) async fn current_hash(self) -> Result<HashResponse, Status> {
        let HashKvResponse { header, hash, .. } = self.hash(RevisionRequest::default()).await?;
        Ok(HashResponse { header, hash })
    }

    /// Returns a checksum of all records at a revision, for comparing the nodes with each other.
    pub(super) async fn hash(self, request: RevisionRequest) -> Result<HashKvResponse, Status> {
        let all = Select { at: request.revision.max(0) as Revision, ..self.keys.all().into() };
        let all = Op::Select(Box::new(all));
        let mut pages = if self.gateway.should_have_replica() {
            let has_caught_up = self.gateway.reaches(self.gateway.returned.newest()).await;
            if !has_caught_up && self.gateway.own().nearest_status().await?.oldest_revision == 0 {
                return Err(NO_COPY);
            }
            Pages::of_own_replica(self, all)
        } else {
            Pages::new(self, all, true)
        };
        let mut hasher = crc32fast::Hasher::new();
        let mut current = None;
        while let Some((page, revision)) = pages.next().await? {
            current.get_or_insert(revision);
            for record in page.records {
                hasher.update(&self.keys.key_value(record).encode_length_delimited_to_vec());
            }
        }
        let current = current.expect("there is a first page");
        let oldest = self.nearest_status().await?.oldest_revision as i64;
        Ok(HashKvResponse {
            header: self.header(current),
            hash: hasher.finalize(),
            // As in etcd, -1 means that nothing was compacted.
            compact_revision: if oldest > 1 { oldest } else { -1 },
            hash_revision: if request.revision > 0 { request.revision } else { current as i64 },
        })
    }
}
