//! The replicas of a node, and what it has heard about its cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::actors::shard::watching::WatchCounts;
use crate::logic::cluster::ClusterMap;
use crate::logic::founding::Founding;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::TxnStatus;
use crate::logic::raft::entry::Incarnation;
use crate::logic::requests::keeping::KeptDeletions;
use crate::messages::wire::Packet;
use crate::net::link::LinkEvent;

/// Whether this node has a replica of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The node will have a replica once the cluster is created.
    Awaited,
    /// The node has a replica.
    Here,
    /// The replica is being created.
    Creating,
    /// The replica is being deleted.
    Deleting,
    /// The node has no replica.
    Absent,
}

/// What this founder has found at the address of another founder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    /// The expected founder, or no process at all.
    Harmless,
    /// A process that refuses this node. It may belong to an existing cluster, whose data this node has lost.
    Stranger,
}

/// The replicas of a node, and what it has heard about its cluster. It is shared with other components and outlives the
/// host, so that nothing is lost while the host restarts.
#[derive(Debug, Default)]
pub struct HostState {
    replicas: Mutex<BTreeMap<ShardId, (Presence, Incarnation)>>,
    /// What is known about the other founders; `None` once the cluster exists.
    founding: Mutex<Option<Founding>>,
    /// What was found at the addresses of the other founders.
    findings: Mutex<BTreeMap<NodeId, Finding>>,
    /// The newest map that other nodes have sent and the host has not processed.
    received_map: Mutex<Option<ClusterMap>>,
    watches: Mutex<BTreeMap<ShardId, Arc<WatchCounts>>>,
    transactions: Mutex<BTreeMap<ShardId, Arc<Mutex<TxnStatus>>>>,
    kept_deletions: Mutex<BTreeMap<ShardId, Arc<Mutex<Option<KeptDeletions>>>>>,
}

impl HostState {
    /// Creates the state with these replicas. For an absent replica, pass the incarnation of the shard's last replica
    /// on this node.
    pub fn new(
        replicas: impl IntoIterator<Item = (ShardId, (Presence, Incarnation))>,
        founding: Option<Founding>,
    ) -> Self {
        let replicas = Mutex::new(replicas.into_iter().collect());
        let founding = Mutex::new(founding);
        HostState { replicas, founding, ..HostState::default() }
    }

    /// Returns the statistics of the watches of a shard. They outlive its replica.
    pub(crate) fn watches(&self, shard: ShardId) -> Arc<WatchCounts> {
        self.watches.lock().entry(shard).or_default().clone()
    }

    /// Returns the status of the transactions of a shard, which its KV server updates.
    pub(crate) fn transactions(&self, shard: ShardId) -> Arc<Mutex<TxnStatus>> {
        self.transactions.lock().entry(shard).or_default().clone()
    }

    /// Returns the large deletions that the history of a shard keeps, which its KV server updates.
    pub(crate) fn kept_deletions(&self, shard: ShardId) -> Arc<Mutex<Option<KeptDeletions>>> {
        self.kept_deletions.lock().entry(shard).or_default().clone()
    }

    /// Records an event on the link to a node. Returns whether the host should act on it immediately.
    pub fn handle_link_event(&self, node: NodeId, event: LinkEvent) -> bool {
        let mut founding = self.founding.lock();
        if founding.is_some() {
            self.note_finding(node, &event);
        }
        match event {
            LinkEvent::Up { store, .. } => {
                founding.as_mut().map(|founding| founding.connected(node, store)).is_some()
            }
            LinkEvent::Down { .. } => founding.as_mut().map(|founding| founding.disconnected(node)).is_some(),
            LinkEvent::Failed { .. } => false,
            LinkEvent::Packets(packets) => {
                for packet in packets {
                    match (packet, &mut *founding) {
                        (Packet::Map(map), _) => {
                            let mut received = self.received_map.lock();
                            if received.as_ref().is_none_or(|known| known.number < map.number) {
                                *received = Some(*map);
                            }
                        }
                        (Packet::Founding(digest), Some(founding)) => founding.receive_digest(node, digest),
                        _ => {}
                    }
                }
                true
            }
        }
    }

    fn note_finding(&self, node: NodeId, event: &LinkEvent) {
        let mut findings = self.findings.lock();
        let finding = match event {
            LinkEvent::Up { .. } => Finding::Harmless,
            LinkEvent::Failed { reason } if reason.is_answer() => Finding::Stranger,
            // Keep an earlier `Stranger` finding: a cluster that has stopped still exists.
            LinkEvent::Failed { .. } => findings.get(&node).copied().unwrap_or(Finding::Harmless),
            LinkEvent::Down { .. } | LinkEvent::Packets(_) => return,
        };
        findings.insert(node, finding);
    }

    /// Whether every missing founder has been dialled, and no other cluster has answered at any of their addresses.
    pub(super) fn may_found(&self, founding: &Founding) -> bool {
        let findings = self.findings.lock();
        founding.missing().iter().all(|node| findings.get(node) == Some(&Finding::Harmless))
    }

    /// Returns whether this node has a replica of the shard.
    pub fn presence(&self, shard: ShardId) -> Presence {
        self.get(shard).0
    }

    /// Like [`HostState::presence`], with the incarnation of the current or last replica.
    pub(super) fn get(&self, shard: ShardId) -> (Presence, Incarnation) {
        self.replicas.lock().get(&shard).copied().unwrap_or((Presence::Absent, Incarnation::default()))
    }

    pub(super) fn all(&self) -> Vec<(ShardId, (Presence, Incarnation))> {
        self.replicas.lock().iter().map(|(shard, known)| (*shard, *known)).collect()
    }

    /// Returns what is known about the other founders; `None` if the cluster exists.
    pub(super) fn founding(&self) -> Option<Founding> {
        self.founding.lock().clone()
    }

    /// Takes the newest map that another node has sent since the last call.
    pub(super) fn take_received_map(&self) -> Option<ClusterMap> {
        self.received_map.lock().take()
    }

    /// Forgets the other founders, because the cluster exists.
    pub(super) fn end_founding(&self) {
        *self.founding.lock() = None;
    }

    /// Returns why the cluster does not exist yet, for the operator. The text omits its subject, the node.
    pub fn note(&self) -> Option<String> {
        if let Some(note) = self.stranger_note() {
            return Some(note);
        }
        let founding = self.founding.lock();
        let founding = founding.as_ref()?;
        if founding.has_conflict() {
            let note = "waits for all nodes to have the same configuration and program version, and the same \
                        QUORATE_HOLD_LEVEL if any has it";
            return Some(note.to_owned());
        }
        let missing: Vec<String> = founding.missing().iter().map(NodeId::to_string).collect();
        (!missing.is_empty()).then(|| {
            let names = missing.join(", ");
            let needed = if founding.catalog().is_some() { "most" } else { "all" };
            format!("waits for {names}: {needed} configured nodes must be running to create the cluster")
        })
    }

    /// Like [`note`](Self::note), if the reason is another cluster at the address of a founder.
    pub(super) fn stranger_note(&self) -> Option<String> {
        self.founding.lock().as_ref()?.catalog()?;
        let findings = self.findings.lock();
        let (node, _) = findings.iter().find(|(_, finding)| **finding == Finding::Stranger)?;
        Some(format!(
            "creates no cluster, because another one has answered at the address of {node}. If this member has lost \
             its data, remove it from that cluster, and add it again"
        ))
    }

    pub(super) fn set(&self, shard: ShardId, presence: Presence, incarnation: Incarnation) {
        self.replicas.lock().insert(shard, (presence, incarnation));
    }
}
