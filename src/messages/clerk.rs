//! Messages to a clerk and to the renewer of its leases, from a client or from the etcd port.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::Message;
use actix_supervision::Port;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::call::{Action, Continuity, Notice, Outcome, Renewed};
use crate::logic::access::Principal;
use crate::logic::clerk_error::ClerkError;
use crate::logic::clients::ClientName;
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{LeaseId, Stamp};

/// Starts a call and sends its result to `reply`. If `reply` closes without a result, the clerk has crashed and the
/// outcome is unknown. The caller cancels the call by dropping the receiver.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Invoke {
    /// The shard; `None`: determined by the keys in the action, or the system shard.
    pub shard: Option<ShardId>,
    /// The operation.
    pub action: Action,
    /// The timeout of the call; `None`: wait forever.
    pub deadline: Option<Duration>,
    /// As in the `Call` of the clerk's core.
    pub fail_fast: bool,
    /// Receives the result.
    pub reply: oneshot::Sender<Outcome>,
}

/// The client on whose behalf a node's clerk makes a call.
#[derive(Clone, Debug)]
pub(crate) struct Asker {
    /// The principal whose rights apply to the call.
    pub(crate) principal: Principal,
    /// The client's name; `None` for the node itself, and for a request that is made for several clients.
    pub(crate) name: Option<Arc<ClientName>>,
}

impl From<Principal> for Asker {
    fn from(principal: Principal) -> Asker {
        Asker { principal, name: None }
    }
}

/// Like [`Invoke`], for a client of the clerk's node.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct InvokeAs(pub(crate) Invoke, pub(crate) Asker);

/// Like [`InvokeAs`], for a write with a stamp of a session that the caller has opened.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct InvokeStamped(pub(crate) Invoke, pub(crate) Stamp, pub(crate) Asker);

/// Like [`Invoke`]. If the outcome of a change stays unknown, the clerk notes its stamp before it replies.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct InvokeWithReceipt(pub(crate) Invoke, pub(crate) Unsettled);

/// The sessions and sequence numbers of the latest changes whose outcome is unknown.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unsettled(Arc<Mutex<VecDeque<(LeaseId, u64)>>>);

impl Unsettled {
    const MAX: usize = 16;

    pub(crate) fn push(&self, stamp: (LeaseId, u64)) {
        let mut stamps = self.0.lock();
        if stamps.len() == Self::MAX {
            stamps.pop_front();
        }
        stamps.push_back(stamp);
    }

    pub(crate) fn take(&self) -> VecDeque<(LeaseId, u64)> {
        std::mem::take(&mut self.0.lock())
    }
}

/// What a clerk shows to its client. It outlives restarts of the clerk.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// It changes before any answer from after a gap is passed on.
    pub continuity: Mutex<Continuity>,
    /// Gets the notices instead of `tracing`.
    pub listener: OnceLock<mpsc::Sender<Notice>>,
    /// Set for the further clerks of a client, which would repeat the first, and for those within a node.
    pub is_quiet: bool,
}

impl Reports {
    pub(crate) fn notify(&self, notice: Notice) {
        match (self.listener.get(), notice) {
            _ if self.is_quiet => {}
            // A log that is stuck must not stop the client.
            (Some(listener), notice) => drop(listener.try_send(notice)),
            (None, Notice::Info(text)) => tracing::info!(target: "quorate::client", "{text}"),
            (None, Notice::Warning(text)) => tracing::warn!(target: "quorate::client", "{text}"),
        }
    }
}

/// Returns how keys are assigned to shards; `None` until the clerk has connected to a node.
#[derive(Debug, Message)]
#[rtype(result = "Option<Sharding>")]
pub struct KnownSharding;

/// Returns the addresses of the nodes that the clerk knows.
#[derive(Debug, Message)]
#[rtype(result = "Vec<String>")]
pub(crate) struct KnownAddresses;

/// Returns the open sessions.
#[derive(Debug, Message)]
#[rtype(result = "Vec<LeaseId>")]
pub struct OpenSessions;

/// To the renewer: renews leases. The caller cancels it by dropping the receiver of `reply`.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Renew {
    /// Requests with the same principal and shard are joined, and one of their clerks sends them.
    pub(crate) principal: Principal,
    pub(crate) clerk: Port<InvokeAs>,
    pub(crate) shard: ShardId,
    pub(crate) leases: Vec<LeaseId>,
    /// `None`: wait forever.
    pub(crate) timeout: Option<Duration>,
    pub(crate) reply: oneshot::Sender<Result<Renewed, ClerkError>>,
}
