//! Messages to the host, which creates and deletes the replicas of a node.

use actix::Message;

use crate::logic::raft::message::Envelope;

/// From a link to the host: [`HostState`](crate::actors::host_state::HostState) has changed.
#[derive(Message)]
#[rtype(result = "()")]
pub struct HostStateChanged;

/// Raft messages for replicas that do not exist on this node.
#[derive(Message)]
#[rtype(result = "()")]
pub struct UnknownReplicas(pub Vec<Envelope>);
