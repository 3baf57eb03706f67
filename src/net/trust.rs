//! Whether this node and its peers can trust their data: watermarks, digests, and the heals in the catalog.
#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes have data"))]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use actix_supervision::Port;
use parking_lot::{Mutex, RwLock};

use super::Router;
use crate::logic::cluster::{Catalog, ClusterMap, Distrust};
use crate::logic::features::{HEALING, Level};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::integrity::Alarm;
use crate::logic::watermark::{Remembered, Standing, Watermark};
use crate::messages::integrity::{DigestTaken, IntegrityMessage, TakeDigest};

/// The parts of a node that the checks need.
pub(crate) struct TrustSpec {
    /// The random ID of this process.
    pub process: u64,
    /// The number of the next frame of the log when it was opened.
    pub first_frame: u64,
    /// Returns the number of the next frame of the log.
    pub next_frame: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Stops the node, and keeps it from starting on this directory again.
    pub stop: Box<dyn Fn(Distrust) + Send + Sync>,
    /// Whether a founder without data should stop if a cluster of another name has a member at its address.
    pub heals_under_any_name: bool,
    pub appliers: BTreeMap<ShardId, Port<TakeDigest>>,
    pub auditor: Port<DigestTaken>,
}

#[derive(Default)]
pub(super) struct TrustState {
    /// Empty unless this is a node.
    spec: OnceLock<TrustSpec>,
    is_distrusted: AtomicBool,
    /// The number of the next frame when a peer first accepted this process.
    accepted_at: OnceLock<u64>,
    has_new_link: AtomicBool,
    peers: Mutex<BTreeMap<NodeId, PeerMemory>>,
    disputed: RwLock<BTreeSet<ShardId>>,
    unconfirmed: RwLock<BTreeSet<ShardId>>,
}

struct PeerMemory {
    store: u64,
    remembered: Remembered,
    /// The connection of the remembered process.
    connection: Weak<()>,
}

/// The data of this node.
impl Router {
    pub(crate) fn check_trust_with(&self, spec: TrustSpec) {
        assert!(self.trust.spec.set(spec).is_ok(), "a node is assembled once");
    }

    /// Stops this node because it cannot trust its data. Only the first call counts.
    pub(crate) fn distrust(&self, distrust: Distrust) {
        if let Some(spec) = self.trust.spec.get()
            && !self.trust.is_distrusted.swap(true, Ordering::Relaxed)
        {
            (spec.stop)(distrust);
        }
    }

    /// Stops this node because its directory lacks what the node has written.
    pub(crate) fn went_back(&self, cause: String) {
        let Some(spec) = self.trust.spec.get() else { return };
        // Together with a peer that knew no better, it may have elected a leader that lacks acknowledged writes.
        let has_diverged = self.trust.accepted_at.get().is_some_and(|frame| (spec.next_frame)() > *frame);
        self.distrust(Distrust { cause, has_diverged });
    }

    /// Stops this node if the map has another directory for it, and returns whether it has.
    pub(crate) fn stop_if_replaced(&self, map: &ClusterMap) -> bool {
        let node = self.me.node;
        let is_replaced = map.nodes.get(&node).is_some_and(|own| ![0, self.me.store].contains(&own.store));
        if is_replaced {
            self.went_back(format!("the cluster has gone on with another data directory of {node}"));
        }
        is_replaced
    }

    pub(in crate::net) fn heals_under_any_name(&self) -> bool {
        self.trust.spec.get().is_some_and(|spec| spec.heals_under_any_name)
    }

    /// Returns the watermark for a peer whose program has this level, if both sides know watermarks.
    pub(in crate::net) fn watermark(&self, level: Level) -> Option<IntegrityMessage> {
        let spec = self.trust.spec.get()?;
        let mark = Watermark { process: spec.process, at_start: spec.first_frame, now: (spec.next_frame)() };
        (level.min(self.me.level) >= HEALING).then_some(IntegrityMessage::Watermark(mark))
    }

    pub(crate) fn send_watermarks(&self) {
        for node in self.connected() {
            if let Some(mark) = self.watermark(self.level()) {
                self.send_integrity(node, mark);
            }
        }
    }

    /// Returns whether a peer has accepted a link of this node since the last call.
    pub(crate) fn take_new_link(&self) -> bool {
        self.trust.has_new_link.swap(false, Ordering::Relaxed)
    }

    /// Shows the heals and alarms of a new catalog.
    pub(super) fn follow_alarms(&self, before: &Catalog, catalog: &Catalog) {
        self.update_integrity(|integrity| {
            let heals = catalog.heals.get(&self.me.node);
            integrity.missing_replicas = catalog.vacancies.count as u64;
            integrity.heals = heals.map_or(0, |heals| heals.count);
            integrity.last_heal_unix_ms =
                heals.and_then(|heals| heals.replaced.last()).map(|(_, at_ms)| *at_ms);
            if catalog.alarms_cleared != before.alarms_cleared {
                integrity.alarms.clear();
            }
            let describe =
                |(node, cause)| format!("{cause}; the old files of {node} are in its folder set-aside");
            let causes: Vec<String> = catalog.diverged.iter().map(describe).collect();
            if !causes.is_empty() {
                let causes = causes.join(". ");
                let text =
                    format!("{causes}. Check whether writes are missing, then run `quorate alarm clear`");
                integrity.alarms.insert(Alarm::Corrupt, text);
            }
        });
    }

    /// Raises an alarm on this node, and logs it if its text is new.
    pub(crate) fn raise_alarm(&self, alarm: Alarm, text: String) {
        let before = self.update_integrity(|integrity| integrity.alarms.insert(alarm, text.clone()));
        if before.as_ref() != Some(&text) {
            tracing::error!(alarm = alarm.name(), "{text}");
        }
    }

    /// Whether a replica has started with data from disk, and no majority has had its hash since.
    ///
    /// After a rollback of several machines, two logs can have different entries with equal indexes and terms. Raft
    /// takes such logs for equal, so the replica must not serve linearizable reads yet.
    pub(crate) fn is_unconfirmed(&self, shard: ShardId) -> bool {
        self.trust.unconfirmed.read().contains(&shard)
    }

    pub(crate) fn require_confirmation(&self, shard: ShardId) {
        self.trust.unconfirmed.write().insert(shard);
    }

    pub(crate) fn confirm(&self, shard: ShardId) {
        if self.trust.unconfirmed.write().remove(&shard) {
            self.wake();
        }
    }

    /// Whether the replicas of a shard differ, and no majority of them agrees.
    pub(crate) fn is_disputed(&self, shard: ShardId) -> bool {
        self.trust.disputed.read().contains(&shard)
    }

    pub(crate) fn set_disputed(&self, shard: ShardId, is_disputed: bool) {
        let mut disputed = self.trust.disputed.write();
        if is_disputed {
            disputed.insert(shard);
        } else {
            disputed.remove(&shard);
        }
    }
}

/// The messages of peers.
impl Router {
    /// Sends a message to this node or to another. It may be lost.
    pub(crate) fn send_integrity(&self, to: NodeId, message: IntegrityMessage) {
        if to == self.me.node {
            self.deliver_integrity(to, message);
        } else if let Some(link) = self.outbound(to).filter(|link| link.is_connected()) {
            let _ = link.try_send(message);
        }
    }

    /// Passes on the messages of comparisons. An actor that is not running takes part in the next comparison.
    pub(in crate::net) fn deliver_integrity(&self, from: NodeId, message: IntegrityMessage) {
        let Some(spec) = self.trust.spec.get() else { return };
        match message {
            IntegrityMessage::Compare { shard, index } => {
                if let Some(applier) = spec.appliers.get(&shard) {
                    let _ = applier.tell(TakeDigest(index));
                }
            }
            IntegrityMessage::Digest(digest) if spec.appliers.contains_key(&digest.shard) => {
                let _ = spec.auditor.tell(DigestTaken(from, digest));
            }
            _ => {}
        }
    }

    /// Handles the answer of a peer to a watermark of this node.
    pub(in crate::net) fn receive_standing(&self, from: NodeId, message: &IntegrityMessage) {
        let Some(spec) = self.trust.spec.get() else { return };
        match message {
            IntegrityMessage::Accepted => {
                self.trust.accepted_at.get_or_init(&spec.next_frame);
                self.trust.has_new_link.store(true, Ordering::Relaxed);
            }
            IntegrityMessage::WentBack => self.went_back(format!(
                "{} has lost acknowledged writes: {from} remembers writes that its data directory lacks, which was \
                 damaged or replaced by an older copy",
                self.me.node
            )),
            _ => {}
        }
    }

    /// Whether the last process of a node that was accepted is still connected.
    pub(in crate::net) fn has_process_of(&self, node: NodeId) -> bool {
        self.trust.peers.lock().get(&node).is_some_and(|known| known.connection.strong_count() > 0)
    }

    /// Checks a watermark that has arrived over `connection`.
    pub(in crate::net) fn check_watermark(
        &self,
        node: NodeId,
        store: u64,
        address: &str,
        mark: Watermark,
        connection: &Arc<()>,
    ) -> Standing {
        let first =
            || PeerMemory { store, remembered: Remembered::new(mark, address), connection: Weak::new() };
        let mut peers = self.trust.peers.lock();
        let known = peers.entry(node).or_insert_with(first);
        if known.store != store {
            *known = first();
        }
        let standing = known.remembered.check(mark, address, known.connection.strong_count() > 0);
        if matches!(standing, Standing::Current | Standing::HasTwin(_)) {
            known.connection = Arc::downgrade(connection);
        }
        standing
    }
}
