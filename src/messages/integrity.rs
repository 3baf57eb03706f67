//! The messages with which nodes check each other's data, and heal a node.

use actix::Message;
use serde::{Deserialize, Serialize};

use super::wire::Packet;
use crate::logic::cluster::{Catalog, ClusterMap, HealError, HealRequest};
use crate::logic::comparison::Digest;
use crate::logic::ids::{Index, NodeId, ShardId};
use crate::logic::leadership::Report;
use crate::logic::raft::lineage::LogSummary;
use crate::logic::watermark::Watermark;

/// A message from a node to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum IntegrityMessage {
    /// From the dialler: the first packet after the handshake, and then once a second.
    Watermark(Watermark),
    /// From the acceptor: the first watermark contradicts nothing that it remembers.
    Accepted,
    /// From the acceptor: the dialler runs on an older copy of its directory.
    WentBack,
    /// From a leader, before it announces a later commit index: send a digest after this entry.
    Compare {
        /// The shard.
        shard: ShardId,
        /// The entry.
        index: Index,
    },
    /// From a replica to all other members of its shard.
    Digest(Digest),
    /// Instead of a welcome, from a node that waits to be healed.
    Heal(HealRequest),
    /// The answer to `Heal` if the node is not healed.
    NotHealed(HealError),
    /// The answer to `Heal` if the node is healed. It also replaces the welcome if the dialler has missed a heal.
    Configuration {
        /// The newest map.
        map: Box<ClusterMap>,
        /// Its catalog, or a newer one.
        catalog: Box<Catalog>,
    },
    /// From the dialler: the log of one of its replicas. It precedes the
    /// Raft messages of a connection or of a new term, and follows other changes within a second.
    Log {
        /// The shard.
        shard: ShardId,
        /// `None` if the node has no replica.
        summary: Option<Box<LogSummary>>,
    },
    /// Like `WentBack`, from a node that has a cluster map.
    Outdated {
        /// The newest placement in the map of the acceptor.
        placement: u64,
    },
    /// From the dialler, once a second: measures the round trip.
    Probe {
        /// The time by a clock of the sender.
        sent_us: u64,
        /// What the sender has measured.
        report: Report,
    },
    /// From the acceptor: the `sent_us` of a probe.
    Echo(u64),
}

impl From<IntegrityMessage> for Packet {
    fn from(message: IntegrityMessage) -> Self {
        Packet::Integrity(Box::new(message))
    }
}

/// From the auditor to a Raft peer: start a comparison as soon as you lead.
#[derive(Message)]
#[rtype(result = "()")]
pub struct StartComparison;

/// To an applier: send a digest after the entry with this index.
#[derive(Message)]
#[rtype(result = "()")]
pub struct TakeDigest(pub Index);

/// To the auditor: the digest of a replica on this node or on another.
#[derive(Message)]
#[rtype(result = "()")]
pub struct DigestTaken(pub NodeId, pub Digest);
