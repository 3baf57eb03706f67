//! The rules of the handshake: checks the first frame of each side, without I/O.
//!
//! ```text
//! dialler                      acceptor
//!    | -- Hello ----------------> |   authenticate, check_hello, Router::check_self, check_recovery,
//!    |                            |   Router::check_peer
//!    | <------------ Welcome ---- |   or Goodbye with the reason
//!    |   check_welcome,           |
//!    |   check_recovery,          |
//!    |   Router::check_peer       |
//!    | -- Goodbye (if refused) -> |
//! ```

use std::cmp::Ordering;

use thiserror::Error;

use super::transport::Security;
use crate::logic::access::{Token, Users, user_of};
use crate::logic::features::{Level, OLDEST};
use crate::logic::ids::NodeId;
use crate::messages::wire::{Hello, OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION, Welcome};

/// The largest first frame that an acceptor reads, in bytes. Small, because the dialler is not authenticated yet.
pub const MAX_HELLO: usize = 4 << 10;

/// The largest first frame that a dialler reads, in bytes. The welcome lists the addresses of all nodes.
pub const MAX_WELCOME: usize = 64 << 10;

/// The oldest supported protocol version, as sent in the handshake; 0 if only one version is supported.
const OLDEST_ANNOUNCED: u32 =
    if OLDEST_PROTOCOL_VERSION == PROTOCOL_VERSION { 0 } else { OLDEST_PROTOCOL_VERSION };

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
    /// The ID of its data directory.
    pub store: u64,
    /// The number of data shards of the cluster; 0 for a worker, which is not a member of the cluster.
    pub shards: u32,
    /// The highest feature level that its program supports.
    pub level: Level,
}

impl Identity {
    /// Returns the first frame of this node as a dialler, without what depends on the cluster map.
    pub fn hello(&self) -> Hello {
        Hello { level: self.level, node: Some(self.node), store: self.store, ..client_hello(&self.cluster) }
    }

    /// Returns the first frame of this node as an acceptor, without the last recovery. `nodes` lists the addresses of
    /// all nodes of the cluster.
    pub fn welcome(&self, nodes: Vec<(NodeId, String)>) -> Welcome {
        Welcome {
            version: PROTOCOL_VERSION,
            oldest: OLDEST_ANNOUNCED,
            level: self.level,
            cluster: self.cluster.clone(),
            node: self.node,
            store: self.store,
            nodes,
            shards: self.shards,
            recovery: 0,
        }
    }
}

/// Returns the first frame of a client. An empty `cluster` accepts any cluster.
pub fn client_hello(cluster: &str) -> Hello {
    Hello {
        version: PROTOCOL_VERSION,
        oldest: OLDEST_ANNOUNCED,
        level: 0,
        cluster: cluster.to_owned(),
        node: None,
        store: 0,
        peer_store: 0,
        recovery: 0,
        address: String::new(),
        token: Token::default(),
    }
}

/// The other side of a connection, as established by the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// A client.
    Client,
    /// A node of the cluster.
    Node {
        /// The node.
        node: NodeId,
        /// The ID of its data directory.
        store: u64,
        /// The highest feature level that its program supports.
        level: Level,
    },
}

impl std::fmt::Display for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Peer::Client => write!(f, "client"),
            Peer::Node { node, .. } => write!(f, "{node}"),
        }
    }
}

/// Why a handshake was refused. The text is logged and sent to the other side, so it includes the remedy.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum HandshakeError {
    /// The two programs have no protocol version in common.
    #[error("protocol version {theirs} is not supported, expected {ours}: upgrade the older program")]
    Version {
        /// The newest version of the other side.
        theirs: u32,
        /// The newest version of this program.
        ours: u32,
    },
    /// The program of the other node lacks features that the cluster uses.
    #[error(
        "{node} supports feature level {theirs}, but the cluster uses level {used}: \
         run {node} with the same version as the other nodes (see `quorate status`)"
    )]
    Level {
        /// The node.
        node: NodeId,
        /// The highest level that its program supports.
        theirs: Level,
        /// The level that the cluster uses.
        used: Level,
    },
    /// The program of the other node is older than any with which this one can work. That node need not stop.
    #[error(
        "{node} runs a release that supports only feature level {theirs}: stop all nodes before you upgrade them, or \
         upgrade them to 0.8.0 first (see docs/upgrade-older.md)"
    )]
    TooOld {
        /// The node.
        node: NodeId,
        /// The highest level that its program supports.
        theirs: Level,
    },
    /// The other side belongs to another cluster.
    #[error(
        "cluster ID mismatch: expected `{ours}`, got `{theirs}`; \
         check the address and `cluster.id` in the configuration"
    )]
    Cluster {
        /// The cluster of the other side.
        theirs: String,
        /// The cluster of this side.
        ours: String,
    },
    /// Another node answered at the address that was dialled.
    #[error("expected {expected} at this address, but {actual} answered: check the configured addresses")]
    WrongNode {
        /// The node that was dialled.
        expected: NodeId,
        /// The node that answered.
        actual: NodeId,
    },
    /// The dialling node is not in the cluster map.
    #[error(
        "{node} is not a node of this cluster; unless it is joining right now, start it with `quorate node --join \
         HOST:PORT`"
    )]
    UnknownNode {
        /// The node.
        node: NodeId,
    },
    /// The other side has the same node ID.
    #[error("both sides have the node ID {node}: give each node its own ID")]
    SameNode {
        /// The ID.
        node: NodeId,
    },
    /// The node has another data directory than before.
    #[error(
        "{node} has a different data directory ({actual:016x}) than before ({known:016x}), so its votes and \
         acknowledged writes are missing. Unless it heals by itself, restore the old directory (never a backup \
         of it); if that is lost, replace this node with a new one: `quorate node --join HOST:PORT --data DIR \
         --replace {0}` with an empty DIR",
        node.0
    )]
    Store {
        /// The node.
        node: NodeId,
        /// The ID of its previous data directory.
        known: u64,
        /// The ID of its current data directory.
        actual: u64,
    },
    /// The cluster, or a copy of it, was recovered without the node.
    #[error("the cluster, or a copy of it, was recovered without {node} (`quorate shard recover`)")]
    Recovered {
        /// The node.
        node: NodeId,
    },
    /// The node is at its limit of connections.
    #[error(
        "all {limit} connections are in use: close some, or raise `limits.max_connections` and the limits of the \
         node's open files and memory"
    )]
    TooManyConnections {
        /// The limit.
        limit: usize,
    },
    /// The other side claims to be a node, but presented no node certificate.
    #[error(
        "{node} presented no node certificate: create one with `quorate cert`, and set `security.certificates` in the \
         configuration of {node}. Without certificates, nodes must share a machine and an account, or set \
         `security.insecure`"
    )]
    NodeCertificate {
        /// The node that it claims to be.
        node: NodeId,
    },
    /// The client has neither a certificate nor a token.
    #[error(
        "authentication required: set QUORATE_TOKEN, or QUORATE_USER and QUORATE_PASSWORD; create users with \
         `quorate user add`. Only the node's own account and root need none, on a cluster without certificates and \
         logins"
    )]
    NoToken,
    /// The token belongs to no user.
    #[error(
        "invalid token or password: it is mistyped, was replaced, or belongs to no user of this cluster; correct or \
         unset QUORATE_TOKEN, QUORATE_TOKEN_FILE or QUORATE_USER"
    )]
    UnknownToken,
    /// The first frame holds the wrong kind of packet.
    #[error("the first frame must be {expected}: is this the right port?")]
    Unexpected {
        /// The kind of packet expected.
        expected: &'static str,
    },
}

impl HandshakeError {
    /// Whether the dialler should not try again: it is a node that must stop, or a client without a valid token.
    pub(super) fn is_fatal(&self) -> bool {
        use HandshakeError::{Level, NoToken, Store, UnknownToken};
        matches!(self, Store { .. } | Level { .. } | NoToken | UnknownToken)
    }
}

/// Authenticates the dialler by its certificate or token. Returns the name of its user, or `None` for unrestricted
/// access. This is the first check of a handshake, so that the other checks reveal nothing to an unauthenticated peer.
///
/// # Errors
/// The reason to refuse the connection.
pub fn authenticate(
    security: Security,
    users: &Users,
    hello: &Hello,
) -> Result<Option<String>, HandshakeError> {
    match (security, hello.node) {
        (Security::Plain | Security::Node, None) if let Some(digest) = hello.token.represented() => {
            let (name, _) =
                users.iter().find(|(_, user)| user.token == digest).ok_or(HandshakeError::UnknownToken)?;
            Ok(Some(name.clone()))
        }
        (Security::Plain | Security::Node, _) => Ok(None),
        (Security::Client, Some(node)) => Err(HandshakeError::NodeCertificate { node }),
        (Security::Client, None) if hello.token.is_empty() => Err(HandshakeError::NoToken),
        (Security::Client, None) => {
            let (name, _) = user_of(users, &hello.token).ok_or(HandshakeError::UnknownToken)?;
            Ok(Some(name.to_owned()))
        }
    }
}

/// Checks the dialler's first frame. The acceptor calls [`authenticate`] first.
///
/// # Errors
/// The reason to refuse the connection.
pub fn check_hello(me: &Identity, hello: &Hello) -> Result<Peer, HandshakeError> {
    share_version(hello.version, hello.oldest)?;
    same_cluster(hello, &me.cluster, &hello.cluster)?;
    match hello.node {
        None => Ok(Peer::Client),
        Some(node) if node == me.node => Err(HandshakeError::SameNode { node }),
        Some(node) => Ok(Peer::Node { node, store: hello.store, level: hello.level }),
    }
}

/// Checks the acceptor's first frame. `hello` is the frame that the dialler sent, `expected` the node that it dialled,
/// if it dialled a specific one.
///
/// # Errors
/// The reason to refuse the connection.
pub fn check_welcome(
    hello: &Hello,
    expected: Option<NodeId>,
    welcome: &Welcome,
) -> Result<Peer, HandshakeError> {
    share_version(welcome.version, welcome.oldest)?;
    same_cluster(hello, &hello.cluster, &welcome.cluster)?;
    let actual = welcome.node;
    match expected {
        Some(expected) if expected != actual => Err(HandshakeError::WrongNode { expected, actual }),
        _ if welcome.level < OLDEST => Err(HandshakeError::TooOld { node: actual, theirs: welcome.level }),
        _ => Ok(Peer::Node { node: actual, store: welcome.store, level: welcome.level }),
    }
}

/// Checks that the cluster was not recovered without one of the two nodes. They would then have different data.
///
/// # Errors
/// [`HandshakeError::Recovered`] with the node that lacks the recovery.
pub fn check_recovery(hello: &Hello, welcome: &Welcome) -> Result<(), HandshakeError> {
    // A dialler that does not know the acceptor's data directory has reached another cluster with the same name, or has
    // no data yet. Other checks apply then.
    if hello.peer_store != welcome.store {
        return Ok(());
    }
    let Some(dialler) = hello.node else { return Ok(()) };
    match hello.recovery.cmp(&welcome.recovery) {
        Ordering::Less => Err(HandshakeError::Recovered { node: dialler }),
        Ordering::Equal => Ok(()),
        Ordering::Greater => Err(HandshakeError::Recovered { node: welcome.node }),
    }
}

/// Checks that both sides support a common protocol version. The other side supports the versions from `oldest` to
/// `newest`; an `oldest` of 0 means `newest` only.
fn share_version(newest: u32, oldest: u32) -> Result<(), HandshakeError> {
    let oldest = if oldest == 0 { newest } else { oldest };
    let common = newest.min(PROTOCOL_VERSION);
    if common >= oldest.max(OLDEST_PROTOCOL_VERSION) {
        return Ok(());
    }
    Err(HandshakeError::Version { theirs: newest, ours: PROTOCOL_VERSION })
}

fn same_cluster(hello: &Hello, ours: &str, theirs: &str) -> Result<(), HandshakeError> {
    let accepts_any = hello.node.is_none() && hello.cluster.is_empty();
    if accepts_any || ours == theirs {
        return Ok(());
    }
    Err(HandshakeError::Cluster { theirs: printable(theirs), ours: ours.to_owned() })
}

/// Makes text from the other side safe to log: escapes line breaks and control characters, and limits the length.
pub(crate) fn printable(text: &str) -> String {
    const LONGEST: usize = 512;
    let escaped = |it: char| it.escape_debug().skip(usize::from(it == '\''));
    text.chars().take(LONGEST).flat_map(escaped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_programs_need_a_protocol_version_in_common() {
        let newest = PROTOCOL_VERSION;
        assert_eq!(share_version(newest, 0), Ok(()));
        assert_eq!(share_version(newest + 2, newest), Ok(()), "the newer program supports our version");
        let refused = Err(HandshakeError::Version { theirs: newest + 2, ours: newest });
        assert_eq!(share_version(newest + 2, newest + 1), refused);
        assert_eq!(share_version(newest + 2, 0), refused, "the other side supports one version only");
        assert!(share_version(OLDEST_PROTOCOL_VERSION - 1, 0).is_err());
    }

    #[test]
    fn the_node_without_the_last_recovery_is_named() {
        let identity = |node| Identity {
            cluster: "test".to_owned(),
            node: NodeId(node),
            store: 100 + node,
            shards: 1,
            level: OLDEST,
        };
        let check = |peer_store, dialler, acceptor| {
            let hello = Hello { peer_store, recovery: dialler, ..identity(1).hello() };
            check_recovery(&hello, &Welcome { recovery: acceptor, ..identity(2).welcome(Vec::new()) })
        };
        let stops = |node| Err(HandshakeError::Recovered { node: NodeId(node) });
        assert_eq!((check(102, 0, 0), check(102, 7, 7)), (Ok(()), Ok(())));
        assert_eq!((check(102, 0, 7), check(102, 8, 7)), (stops(1), stops(2)));
        assert_eq!(check(999, 0, 7), Ok(()), "the acceptor belongs to another cluster with the same name");
    }
}
