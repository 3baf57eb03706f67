//! Calls: the requests of the clerk's user.

use std::time::Duration;

use super::ClerkError;
use crate::logic::features::{Level, OLDEST};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::limits::check_depth;
use crate::logic::kv::op::{Command, KvError, LeaseId, Op, Stamp, Txn};
use crate::logic::kv::{Limits, Sharding, Stats, scans};
use crate::messages::admin::AdminRequest;
use crate::messages::call::Action;
use crate::messages::client::Consistency;

/// The ID of a call, chosen by the caller and returned with the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

/// A call to the cluster.
#[derive(Clone, Debug)]
pub struct Call {
    /// The ID, unique among the calls in progress.
    pub id: CallId,
    /// The shard to ask. `None`: the shard of the keys, or the system shard.
    pub shard: Option<ShardId>,
    /// The request.
    pub action: Action,
    /// The call fails after this time. `None`: never.
    pub deadline: Option<Duration>,
    /// Whether the call fails as soon as it is known that the nodes that can answer it cannot be reached. Otherwise it
    /// waits for them. Has no effect on calls to a leader.
    pub fail_fast: bool,
}

/// How the store recognizes the retries of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stamping {
    /// By the session of the clerk.
    Session,
    /// By the session of the clerk. If the outcome stays unknown, the caller gets the stamp as a receipt.
    WithReceipt,
    /// By a stamp of a session that the caller has opened.
    Own(Stamp),
}

/// The node that can answer a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The leader of the shard.
    Leader,
    /// Only this node.
    Node(NodeId),
    /// Any node.
    Any,
    /// The replica on the given node, or any replica if `None`. Falls back to the leader.
    Replica(Option<NodeId>),
}

impl Action {
    /// Returns the node that can answer the call.
    pub(super) fn destination(&self) -> Destination {
        match self {
            Action::Read { consistency: Consistency::Stale, node, .. } => {
                node.map_or(Destination::Any, Destination::Node)
            }
            Action::Read { consistency: Consistency::Replica, node, .. } => Destination::Replica(*node),
            Action::Read { .. } | Action::Write(_) | Action::MapReduce(_) => Destination::Leader,
            Action::Admin { node: Some(node), .. } => Destination::Node(*node),
            Action::Admin { request, .. } => match request {
                AdminRequest::TransferLeader { .. }
                | AdminRequest::Usage
                | AdminRequest::ClusterAt { .. }
                | AdminRequest::ChangeCluster(_)
                | AdminRequest::Roster { stale: false, .. }
                | AdminRequest::ChangeCatalog { .. } => Destination::Leader,
                _ => Destination::Any,
            },
        }
    }

    /// Whether the call is answered only while its shard has a leader.
    pub(super) fn needs_leader(&self) -> bool {
        matches!(self.destination(), Destination::Leader | Destination::Replica(_))
    }

    /// Returns the shard of the call, or `None` if that depends on the number of shards, which is not known yet.
    ///
    /// # Errors
    /// If the call concerns several shards, or does not determine a shard.
    pub(super) fn shard(&self, sharding: Option<Sharding>) -> Result<Option<ShardId>, ClerkError> {
        use AdminRequest::{Backup, BackupLeases, TransferLeader};
        match self {
            Action::Admin {
                request: TransferLeader { .. } | Backup { .. } | BackupLeases { .. }, ..
            } => {}
            Action::Admin { request: AdminRequest::Usage, .. } => {}
            Action::Admin { .. } | Action::MapReduce(_) => return Ok(Some(ShardId::SYSTEM)),
            Action::Write(_) | Action::Read { .. } => {}
        }
        let Some(sharding) = sharding else { return Ok(None) };
        let named = match self {
            Action::Write(command) => sharding.shard_of_command(command)?,
            Action::Read { op, .. } => sharding.shard_of_read(op),
            Action::Admin { .. } | Action::MapReduce(_) => None,
        };
        let only = sharding.is_single().then_some(ShardId(1));
        let several = || {
            let option = if matches!(self, Action::Write(_)) { "--for KEY" } else { "--shard N" };
            ClerkError::Invalid(format!("the cluster has several shards; choose one with `{option}`"))
        };
        named.or(only).map(Some).ok_or_else(several)
    }

    /// Returns the feature level that a node needs to decode the request.
    pub(super) fn level(&self) -> Level {
        match self {
            Action::Write(command) => command.level(),
            Action::Read { op, .. } => op.level(),
            Action::Admin { .. } | Action::MapReduce(_) => OLDEST,
        }
    }

    /// Whether the call is a read that the server answers as soon as it can.
    pub(super) fn is_prompt_read(&self) -> bool {
        matches!(self, Action::Read { wait_ms: 0, .. })
    }

    pub(super) fn is_scan(&self) -> bool {
        matches!(self, Action::Read { op, .. } if scans::is_scan(op))
    }

    pub(super) fn is_long_read(&self) -> bool {
        matches!(self, Action::Read { op, .. } if scans::is_long(op))
    }

    /// Whether the call is a command that only reads. Such a call needs no session: it can be repeated, a node keeps it
    /// out of the log if it concerns one shard, and a read-only user cannot open a session.
    pub(super) fn only_reads(&self) -> bool {
        matches!(self, Action::Write(command @ (Command::Do(_) | Command::Txn(_))) if command.ops().all(Op::is_read))
    }

    /// Whether the call may change anything.
    pub fn has_effect(&self) -> bool {
        match self {
            // An empty transaction settles a receipt.
            Action::Write(command) => !self.only_reads() || command.txn().is_some_and(Txn::is_empty),
            Action::Read { .. } => false,
            Action::MapReduce(request) => request.has_effect(),
            Action::Admin { request, .. } => !matches!(
                request,
                AdminRequest::Status
                    | AdminRequest::Tree
                    | AdminRequest::Latencies
                    | AdminRequest::Replicas { .. }
                    | AdminRequest::Integrity
                    | AdminRequest::Usage
                    | AdminRequest::Clients
                    | AdminRequest::Cluster
                    | AdminRequest::ClusterAt { .. }
                    | AdminRequest::Roster { .. }
                    | AdminRequest::Backup { .. }
                    | AdminRequest::BackupLeases { .. }
                    | AdminRequest::HoldCopies { .. }
            ),
        }
    }

    /// Returns why the request is not allowed, if it is not.
    pub(super) fn invalid_reason(&self) -> Option<&'static str> {
        const TOO_DEEP: &str = "transactions can be nested at most 12 deep; flatten this one";
        match self {
            Action::MapReduce(request) if request.is_for_worker() => {
                Some("send this request directly to a worker")
            }
            Action::Write(Command::Advance) => Some("only the leader may propose `Advance`"),
            Action::Write(Command::Restricted { .. } | Command::Labeled(..)) => {
                Some("only the leader may restrict a command")
            }
            // A node closes the connection when a frame is nested too deeply.
            Action::Write(command) if command.txn().is_some_and(|txn| check_depth(txn).is_err()) => {
                Some(TOO_DEEP)
            }
            Action::Read { op: Op::Txn(txn), .. } if check_depth(txn).is_err() => Some(TOO_DEEP),
            _ => None,
        }
    }

    /// Returns the refusal of a call that is too large for a frame: the limit that it exceeds, whatever the node's
    /// configuration.
    pub(super) fn exceeded_cap(&self) -> Option<KvError> {
        let limits = Limits::highest();
        match self.clone() {
            Action::Write(command) => limits.admit(command, &Stats::default()).err(),
            Action::Read { op, .. } => limits.admit_read(op).err(),
            Action::Admin { .. } | Action::MapReduce(_) => None,
        }
    }

    /// Whether the call is sent ahead of queued calls.
    pub(super) fn is_urgent(&self) -> bool {
        matches!(self, Action::Write(Command::RenewMany { .. }))
    }

    /// Whether the call only reads, deletes, renews or revokes. Such a call must work even if the shard has reached its
    /// limit of sessions.
    pub(super) fn is_essential(&self) -> bool {
        let adds_nothing = |op: &Op| op.is_read() || matches!(op, Op::Delete { .. } | Op::DeleteRange { .. });
        match self {
            Action::Write(command @ (Command::Do(_) | Command::Txn(_))) => command.ops().all(adds_nothing),
            action => matches!(action, Action::Write(Command::Renew { .. } | Command::Revoke { .. })),
        }
    }

    /// Whether the call renews or ends this session.
    pub(super) fn targets_session(&self, session: LeaseId) -> bool {
        matches!(self, Action::Write(Command::Renew { lease } | Command::Revoke { lease }) if *lease == session)
    }
}
