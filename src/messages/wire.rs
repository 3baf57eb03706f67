//! The packets that two processes exchange, one per frame. `docs/reference/wire.md` describes every byte.

use serde::{Deserialize, Serialize};

use super::client::{Request, Response};
use super::integrity::IntegrityMessage;
use crate::logic::access::Token;
use crate::logic::cluster::{Catalog, ClusterMap};
use crate::logic::features::Level;
use crate::logic::ids::NodeId;
use crate::logic::is_default;
use crate::logic::raft::message::Envelope;

/// The newest version of the protocol that this program supports.
pub const PROTOCOL_VERSION: u32 = 1;
/// The oldest supported version. Two programs use the newest version that both support.
pub const OLDEST_PROTOCOL_VERSION: u32 = 1;

/// The contents of a frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Packet {
    /// The first frame from the side that opened the connection.
    Hello(Hello),
    /// The first frame from the side that accepted the connection.
    Welcome(Welcome),
    /// The sender rejects the other side or shuts down. It closes the connection after this packet.
    Goodbye {
        /// The reason, in a sentence.
        reason: String,
        /// The other side is a node that must stop, because its data directory was replaced or its program is too old
        /// for the cluster; or a client without a valid token.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        fatal: bool,
    },
    /// Checks whether the other side is alive.
    Ping(u64),
    /// The response to a ping, with the same number.
    Pong(u64),
    /// From a client to a node.
    Request(Request),
    /// From a node to a client.
    Response(Response),
    /// From a node to a node.
    Raft(Envelope),
    /// From a node to a client or node that connected to it: the nodes of the cluster or their addresses changed since
    /// the welcome.
    Nodes(Vec<(NodeId, String)>),
    /// From a node to a node that connected to it: the newest cluster map that the sender knows.
    Map(Box<ClusterMap>),
    /// From a node to a node that connected to it, before the cluster is created: a digest of the data directories and
    /// settings of all founders, or 0 while the sender is not connected to all of them. See
    /// [`Founding`](crate::logic::founding::Founding).
    Founding(u64),
    /// From a client to a node: the client no longer waits for the read with this ID. The
    /// read still gets a response.
    Cancel(u64),
    /// Precedes each `Map`: the catalog that belongs to it, or a newer one.
    #[doc(hidden)]
    Catalog(Box<Catalog>),
    /// Instead of `Hello`, from a node that starts on the files of etcd: asks for the cluster that has taken over.
    #[doc(hidden)]
    EtcdMember {
        /// The ID of the cluster in these files.
        cluster_id: u64,
        /// The ID of the member.
        member_id: u64,
    },
    /// From a client within a node to a node. It holds for the requests that follow.
    #[doc(hidden)]
    Within {
        /// The number of the cluster map that the client's node has. While it lacks a change of rights, the client is
        /// not served with the rights of a node, because that node decides what it passes on.
        map: u64,
        /// The client of an etcd port for which the requests are made. It is ignored on the connection of a user.
        #[serde(default)]
        visitor: Option<Visitor>,
    },
    /// From a node to a node: a step of a transaction for another node, which the sender
    /// cannot reach. The response comes back the same way.
    #[doc(hidden)]
    Relay {
        /// The node that gets the request.
        to: NodeId,
        /// The request.
        request: Box<Request>,
    },
    /// Between nodes: a check of their data, or a step of a heal.
    #[doc(hidden)]
    Integrity(Box<IntegrityMessage>),
    /// Names the client host for the requests that follow. Sent by a client within a node, or by a relay, to a node.
    #[doc(hidden)]
    From {
        /// The host of the client for which the requests are made; empty for the node itself.
        host: String,
    },
}

/// A client of an etcd port.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Visitor {
    /// It has proved nothing.
    Anonymous,
    /// The port trusts its certificate.
    Certified,
    /// A user, with the fields of its `Login`.
    User {
        name: String,
        seal: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        password: Option<String>,
    },
}

/// Introduces the side that opened the connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// [`PROTOCOL_VERSION`] of the sender.
    pub version: u32,
    /// [`OLDEST_PROTOCOL_VERSION`] of the sender; 0: it supports only `version`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub oldest: u32,
    /// The highest feature level that the node's program supports; 0 for a client.
    #[serde(default, skip_serializing_if = "is_default")]
    pub level: Level,
    /// The name of the cluster. A client may leave it empty.
    #[serde(default)]
    pub cluster: String,
    /// The connecting node; `None` for a client.
    #[serde(default)]
    pub node: Option<NodeId>,
    /// The random ID of the node's data directory, chosen when the directory was created. A client within a node
    /// sends that of its node, and any other 0.
    #[serde(default)]
    pub store: u64,
    /// The ID of the other side's data directory according to the cluster map; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub peer_store: u64,
    /// The last recovery of the node's cluster ([`ClusterMap::recovery`]); 0 for a client.
    #[serde(default, skip_serializing_if = "is_default")]
    pub recovery: u64,
    /// The address that the node listens on. A client leaves it empty, or names the member to be relayed to.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// Authenticates a client that has no node certificate. Without TLS, it is only sent to a node that has refused the
    /// client without it.
    #[serde(default, skip_serializing_if = "Token::is_empty")]
    pub token: Token,
}

/// Introduces the side that accepted the connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// [`PROTOCOL_VERSION`] of the sender.
    pub version: u32,
    /// As in [`Hello`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub oldest: u32,
    /// As in [`Hello`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub level: Level,
    /// The name of the cluster.
    pub cluster: String,
    /// The accepting node.
    pub node: NodeId,
    /// The random ID of its data directory.
    pub store: u64,
    /// Addresses of all nodes of the cluster, for clients that know only one.
    #[serde(default)]
    pub nodes: Vec<(NodeId, String)>,
    /// The number of data shards in the cluster; 0: the node belongs to no cluster.
    #[serde(default)]
    pub shards: u32,
    /// As in [`Hello`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub recovery: u64,
}

impl From<Envelope> for Packet {
    fn from(envelope: Envelope) -> Self {
        Packet::Raft(envelope)
    }
}

impl From<Request> for Packet {
    fn from(request: Request) -> Self {
        Packet::Request(request)
    }
}

impl From<Response> for Packet {
    fn from(response: Response) -> Self {
        Packet::Response(response)
    }
}
