//! What a node knows about the integrity of its data: alarms, damage, healing and scrubs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::clients::LimitWarning;
use crate::cluster::{Identity, Zones};
use crate::features::Level;
use crate::ids::NodeId;
use crate::is_default;

/// The integrity of the data of one node. All counters but `heals` start at zero with each process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Integrity {
    /// The raised alarms. Each text says what happened and what to do.
    pub alarms: BTreeMap<Alarm, String>,
    /// The cause, while this node is refilled by its peers.
    pub healing: Option<String>,
    /// The number of times that this node has healed.
    pub heals: u64,
    /// The start of the last heal.
    pub last_heal_unix_ms: Option<u64>,
    /// Damage that the scrub has found, and that is not repaired yet.
    pub damage: Option<String>,
    /// The number of times that damage was found.
    pub damage_found: u64,
    /// The number of times that damage was repaired from memory.
    pub repairs: u64,
    /// The number of complete scrubs.
    pub scrubs: u64,
    /// The end of the last complete scrub.
    pub last_scrub_unix_ms: Option<u64>,
    /// The number of replicas of each shard that the cluster has lost in a recovery, and not replaced yet.
    pub missing_replicas: u64,
    /// The nodes that had those replicas.
    pub lost_nodes: BTreeSet<NodeId>,
    /// The zones of all nodes, as far as this one knows them.
    #[serde(skip_serializing_if = "Zones::is_empty")]
    pub zones: Zones,
    /// Whether an operator keeps this node from leading.
    pub is_avoided: bool,
    /// Why this node is too slow to lead, while it is.
    pub slowness: Option<String>,
    /// The number of times that this node has begun to hand over a shard because it was slow.
    pub slow_hand_overs: u64,
    /// The date of the cluster's last verified backup, as far as this node knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup_unix_ms: Option<u64>,
    /// The certificates of the ports with TLS, by `node` and `etcd`.
    pub certificates: BTreeMap<String, CertificateStatus>,
    /// The limits that the clients of this node have nearly used up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub near_limits: Vec<LimitWarning>,
    /// The highest feature level that an operator allows the cluster to reach.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold_level: Option<Level>,
    /// Which data the cluster has, as far as this node knows.
    #[serde(skip_serializing_if = "is_default")]
    pub identity: Identity,
}

impl Integrity {
    /// Removes the names of clients, which only administrators may see.
    pub fn hide_clients(&mut self) {
        self.near_limits.iter_mut().for_each(|warning| warning.holder = None);
    }
}

/// The certificates that a port uses. Times are in seconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateStatus {
    /// When the certificate of the port or an intermediate one expires.
    pub expires_s: Option<u64>,
    /// When the next of the trusted authorities expires.
    pub authority_expires_s: Option<u64>,
    /// Why the present files are not in use.
    pub refusal: Option<String>,
}

/// A condition that needs an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Alarm {
    /// Replicas had different data at the same index.
    Corrupt,
    /// A cluster has met a node that was recovered from a copy of its data.
    RecoveredCopy,
    /// Two processes run with the identity of one node.
    ClonedNode,
}

impl Alarm {
    /// All alarms.
    pub const ALL: [Alarm; 3] = [Alarm::Corrupt, Alarm::RecoveredCopy, Alarm::ClonedNode];

    /// Returns the name of the alarm in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Alarm::Corrupt => "corrupt",
            Alarm::RecoveredCopy => "recovered_copy",
            Alarm::ClonedNode => "cloned_node",
        }
    }
}
