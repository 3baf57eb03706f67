//! Tracks whether this node and its peers can trust their data, based on watermarks, replica hashes, and the heals that
//! the catalog records. `logs` compares the logs of the nodes.
#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes have data"))]

mod logs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::Notify;

use self::logs::Logs;
pub(in crate::net) use self::logs::describe_former_member;
use crate::logic::cluster::{Catalog, ClusterMap, Distrust};
use crate::logic::divergence::NewerMembers;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::integrity::{Alarm, Integrity};
use crate::logic::watermark::{Remembered, SenderState, Watermark};
use crate::messages::integrity::IntegrityMessage;
use crate::net::handshake::Identity;
use crate::net::wait::wait_until;

/// The parts of a node that the checks need.
pub(crate) struct TrustSpec {
    /// The random ID of this process.
    pub process: u64,
    /// The number of the next frame of the log when it was opened.
    pub first_frame: u64,
    /// Returns the number of the next frame of the log.
    pub next_frame: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Persists why the node distrusts its data, for later starts. Also stops the node, unless only some replicas are
    /// affected.
    pub record: Box<dyn Fn(Distrust) + Send + Sync>,
    /// The distrust that earlier processes have persisted.
    pub recorded: Distrust,
    /// Persists the newer members asynchronously, for later starts. A *newer member* of a shard is a peer whose
    /// membership is newer than the local replica's. It is stored with a summary of its log.
    pub record_newer_members: Box<dyn Fn(NewerMembers) + Send + Sync>,
    /// The newer members that earlier processes have stored.
    pub newer_members: NewerMembers,
    /// Whether a founder without data should stop if a cluster of another name has a member at its address.
    pub heals_under_any_name: bool,
}

pub(crate) struct Trust {
    me: Identity,
    /// `None` unless this is a node.
    spec: Option<TrustSpec>,
    integrity: Mutex<Integrity>,
    logs: Mutex<Logs>,
    /// The replicas that were withdrawn because another history has won, and the reason.
    withdrawal: RwLock<Distrust>,
    /// The number of the next log frame at the time when a peer first accepted this process.
    accepted_at: OnceLock<u64>,
    has_new_link: AtomicBool,
    peers: Mutex<BTreeMap<NodeId, PeerMemory>>,
    disputed: RwLock<BTreeSet<ShardId>>,
    unconfirmed: RwLock<BTreeSet<ShardId>>,
    confirmed: Notify,
}

struct PeerMemory {
    store: u64,
    remembered: Remembered,
    /// The connection of the remembered process.
    connection: Weak<()>,
}

/// Names the nodes that have healed, and whose old files may have writes that the cluster lacks.
fn describe_set_aside(catalog: &Catalog) -> Option<String> {
    let describe = |(node, cause)| format!("{cause}; the old files of {node} are in its folder set-aside. ");
    let causes: String = catalog.diverged.iter().map(describe).collect();
    (!causes.is_empty()).then(|| {
        format!(
            "{causes}Check whether writes are missing (see docs/restores.md), then run `quorate alarm clear`"
        )
    })
}

/// The data of this node.
impl Trust {
    pub(crate) fn new(me: Identity, spec: Option<TrustSpec>) -> Self {
        let newer_members = spec.as_ref().map(|spec| spec.newer_members.clone()).unwrap_or_default();
        Trust {
            logs: Mutex::new(Logs::new(me.node, newer_members)),
            withdrawal: RwLock::new(spec.as_ref().map(|spec| spec.recorded.clone()).unwrap_or_default()),
            me,
            spec,
            integrity: Mutex::default(),
            accepted_at: OnceLock::new(),
            has_new_link: AtomicBool::new(false),
            peers: Mutex::default(),
            disputed: RwLock::default(),
            unconfirmed: RwLock::default(),
            confirmed: Notify::new(),
        }
    }

    pub(in crate::net) fn integrity(&self) -> MutexGuard<'_, Integrity> {
        self.integrity.lock()
    }

    /// Stops this node because it cannot trust its data. Only the first call counts.
    pub(crate) fn distrust(&self, mut distrust: Distrust) {
        let mut logs = self.logs.lock();
        if let Some(spec) = self.spec.as_ref()
            && !std::mem::replace(&mut logs.is_distrusted, true)
        {
            distrust.has_diverged |= self.withdrawal.read().has_diverged;
            distrust.lineages =
                logs.known.own().iter().map(|(shard, log)| (*shard, log.committed.clone())).collect();
            (spec.record)(distrust);
        }
    }

    /// Stops this node because its directory lacks what the node has written. See [`Distrust::placement`].
    pub(crate) fn went_back(&self, placement: u64, cause: String) {
        let Some(spec) = self.spec.as_ref() else { return };
        // If the node has written since a peer accepted it, the two may have elected a leader that lacks acknowledged
        // writes.
        let has_diverged = self.accepted_at.get().is_some_and(|frame| (spec.next_frame)() > *frame);
        self.distrust(Distrust { cause, has_diverged, placement, ..Distrust::default() });
    }

    /// Stops this node if the map lists a different data directory for it. Returns whether that is the case.
    pub(crate) fn stop_if_replaced(&self, map: &ClusterMap) -> bool {
        let node = self.me.node;
        let is_replaced = map.nodes.get(&node).is_some_and(|own| ![0, self.me.store].contains(&own.store));
        if is_replaced {
            self.went_back(
                map.newest_placement(),
                format!("the cluster has gone on with another data directory of {node}"),
            );
        }
        is_replaced
    }

    pub(in crate::net) fn heals_under_any_name(&self) -> bool {
        self.spec.as_ref().is_some_and(|spec| spec.heals_under_any_name)
    }

    /// Returns the watermark to send to a peer; `None` in a process that has no log.
    pub(crate) fn watermark(&self) -> Option<IntegrityMessage> {
        let spec = self.spec.as_ref()?;
        let mark = Watermark { process: spec.process, at_start: spec.first_frame, now: (spec.next_frame)() };
        Some(IntegrityMessage::Watermark(mark))
    }

    /// Returns whether a peer has accepted a link of this node since the last call.
    pub(crate) fn take_new_link(&self) -> bool {
        self.has_new_link.swap(false, Ordering::Relaxed)
    }

    /// Copies the heals, alarms and related facts of a new catalog into the node's integrity status.
    pub(in crate::net) fn follow_alarms(&self, before: &Catalog, catalog: &Catalog) {
        let mut integrity = self.integrity();
        let heals = catalog.heals.get(&self.me.node);
        integrity.is_avoided = catalog.avoided.contains(&self.me.node);
        integrity.last_backup_unix_ms = catalog.last_backup_unix_ms;
        integrity.zones.clone_from(&catalog.zones);
        integrity.missing_replicas = catalog.vacancies.count as u64;
        integrity.lost_nodes.clone_from(&catalog.vacancies.lost);
        integrity.heals = heals.map_or(0, |heals| heals.count);
        integrity.last_heal_unix_ms = heals.and_then(|heals| heals.replaced.last()).map(|(_, at_ms)| *at_ms);
        if catalog.alarms_cleared != before.alarms_cleared {
            integrity.alarms.clear();
        }
        if let Some(text) = describe_set_aside(catalog) {
            integrity.alarms.insert(Alarm::Corrupt, text);
        }
    }

    /// Raises an alarm on this node, and logs it if its text is new.
    pub(crate) fn raise_alarm(&self, alarm: Alarm, text: String) {
        let before = self.integrity().alarms.insert(alarm, text.clone());
        if before.as_ref() != Some(&text) {
            tracing::error!(alarm = alarm.name(), "{text}");
        }
    }

    /// Whether a replica has started with data from disk, and a majority has not yet confirmed its hash.
    ///
    /// After a rollback of several machines, two logs can have different entries with the same index and term. Raft
    /// treats such logs as equal, so the replica must not serve linearizable reads until it is confirmed.
    pub(crate) fn is_unconfirmed(&self, shard: ShardId) -> bool {
        self.unconfirmed.read().contains(&shard)
    }

    pub(crate) fn require_confirmation(&self, shard: ShardId) {
        self.unconfirmed.write().insert(shard);
    }

    pub(crate) fn confirm(&self, shard: ShardId) {
        if self.unconfirmed.write().remove(&shard) {
            self.confirmed.notify_waiters();
        }
    }

    pub(crate) async fn wait_for_confirmation(&self, shard: ShardId) {
        wait_until(&self.confirmed, || (!self.is_unconfirmed(shard)).then_some(())).await;
    }

    /// Whether the replicas of a shard differ, and no majority of them agrees.
    pub(crate) fn is_disputed(&self, shard: ShardId) -> bool {
        self.disputed.read().contains(&shard)
    }

    pub(crate) fn set_disputed(&self, shard: ShardId, is_disputed: bool) {
        let mut disputed = self.disputed.write();
        if is_disputed {
            disputed.insert(shard);
        } else {
            disputed.remove(&shard);
        }
    }
}

/// The messages of peers.
impl Trust {
    /// Handles the answer of a peer to a watermark of this node.
    pub(in crate::net) fn receive_report(&self, from: NodeId, message: &IntegrityMessage) {
        let Some(spec) = self.spec.as_ref() else { return };
        let cause = || {
            format!(
                "{} has lost acknowledged writes: {from} remembers writes that its data directory lacks, which was \
                 damaged or replaced by an older copy",
                self.me.node
            )
        };
        match message {
            IntegrityMessage::Accepted => {
                self.accepted_at.get_or_init(&spec.next_frame);
                self.has_new_link.store(true, Ordering::Relaxed);
            }
            IntegrityMessage::WentBack => self.went_back(0, cause()),
            IntegrityMessage::Outdated { placement } => self.went_back(*placement, cause()),
            _ => {}
        }
    }

    /// Whether the most recently accepted process of `node` is still connected.
    pub(in crate::net) fn has_process_of(&self, node: NodeId) -> bool {
        self.peers.lock().get(&node).is_some_and(|known| known.connection.strong_count() > 0)
    }

    /// Checks a watermark that has arrived over `connection`.
    pub(in crate::net) fn check_watermark(
        &self,
        node: NodeId,
        store: u64,
        address: &str,
        mark: Watermark,
        connection: &Arc<()>,
    ) -> SenderState {
        let first =
            || PeerMemory { store, remembered: Remembered::new(mark, address), connection: Weak::new() };
        let mut peers = self.peers.lock();
        let known = peers.entry(node).or_insert_with(first);
        if known.store != store {
            *known = first();
        }
        let sender_state = known.remembered.check(mark, address, known.connection.strong_count() > 0);
        if matches!(sender_state, SenderState::Current | SenderState::HasTwin(_)) {
            known.connection = Arc::downgrade(connection);
        }
        sender_state
    }
}
