//! The size limit of the store: refusing commands, and warning the operator before the store is full.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::KvServer;
use crate::actors::common::caller::Caller;
use crate::logic::capacity::{Bound, StoreLimit, common_limit, free_of_node, history_share, load_reserve};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::Stats;
use crate::logic::kv::limits::Exceeded;
use crate::logic::kv::op::{Command, KvError};
use crate::logic::requests::keeping::Space;
use crate::messages::admin::{AdminReply, Usage};
use crate::messages::client::ServerError;
use crate::messages::shard::StoreLimits;

/// If followers have full disks and nothing is committed for this duration, they have used up the space in their log
/// files.
const STALL: Duration = Duration::from_millis(300);

const LEAST_HISTORY_BYTES: u64 = 1 << 20;

/// The limit in effect, and the warnings already logged.
#[derive(Default)]
pub(super) struct Quota {
    /// The limit of the store, and the node that imposes it. `None` until the Raft peer reports a limit; the configured
    /// limit applies until then.
    limit: Option<(NodeId, StoreLimit)>,
    /// The combined limit of all stores of this node; `None` if the shard can do without this node.
    total: Option<StoreLimit>,
    /// The node whose disk is full, if the shard cannot do without it.
    pub(super) full_disk: Option<NodeId>,
    /// The last time at which an entry was applied, or no entry was in flight.
    progress_at: Duration,
    /// Whether other programs have taken so much of the disk that even the records, without the history, do not fit.
    is_disk_taken: bool,
    was_near: bool,
    was_full: bool,
}

/// Whether an error says that the store is full.
pub(super) fn is_full(error: &KvError) -> bool {
    matches!(error, KvError::Limit { limit, .. } if Exceeded::of(limit).is_store_size())
}

impl KvServer {
    /// Returns an upper bound for the size of the store once all commands in flight are applied.
    pub(super) fn expected_stats(&self) -> Stats {
        let grown = |bytes: u64| bytes.saturating_add(self.pending.bytes() as u64);
        Stats { bytes: grown(self.stats.bytes), lock_bytes: grown(self.stats.lock_bytes), ..self.stats }
    }

    /// Reports the size and the limit of the store. Only the leader answers, because it knows the limits of all
    /// members.
    pub(super) fn report_usage(&mut self, caller: Caller) {
        if !self.leadership.leads {
            return self.redirect(caller);
        }
        caller.answer_admin(Ok(AdminReply::Usage(Usage {
            bytes: self.stats.bytes,
            max_bytes: self.spec.limits.max_store_bytes,
            limit: self.spec.limits.store_limit.clone(),
            unix_ms: Some((self.spec.wall_clock)()),
            kept_deletions: self.spec.kept_deletions.lock().map(Box::new),
        })));
    }

    pub(super) fn set_limits(&mut self, StoreLimits { members, voters }: StoreLimits) {
        let me = self.replica.router.me().node;
        let own = members.iter().copied().find(|(node, _)| *node == me);
        let Some((node, limit)) = common_limit(self.stats.bytes, voters, members) else { return };
        self.quota.limit = Some((node, limit));
        // This node's own disk also matters if the other members lack space, because none of them will then take over
        // as leader.
        let needed = [self.quota.limit, if limit.is_far_below(self.stats.bytes) { own } else { None }];
        let full = needed.into_iter().flatten().find(|(_, limit)| limit.is_of_full_disk());
        self.quota.full_disk = full.map(|(node, _)| node);
        let counts =
            own.is_some_and(|(_, own)| own.bytes >= limit.bytes) && self.replica.shard != ShardId::SYSTEM;
        let total = counts.then(|| (self.spec.total_limit)());
        self.quota.total = total.filter(|total| total.bytes > 0);
        let is_disk_taken = limit.by == Bound::Disk && limit.is_far_below(self.stats.bytes);
        self.quota.is_disk_taken = is_disk_taken;
        self.retention.set_disk_taken(is_disk_taken);
        if !is_disk_taken {
            self.size_history();
        }
        self.spec.limits.max_store_bytes = limit.bytes;
        self.spec.limits.store_limit = limit.name(node);
        let is_near = limit.is_near(self.stats.bytes);
        if is_near && !self.quota.was_near {
            tracing::warn!(
                shard = %self.replica.shard, bytes = self.stats.bytes, limit = limit.bytes,
                "the store is nearly full: {}", limit.advice(node)
            );
        }
        self.quota.was_near = is_near;
        self.quota.was_full &= is_near;
    }

    /// Limits the history to its share of the node's memory, so that enough remains for calls and watchers.
    fn size_history(&mut self) {
        let Some((total, (configured, shards))) = self.quota.total.zip(self.spec.history_share) else {
            return;
        };
        let share = history_share(total.bytes, self.replica.size.stored().node) / shards;
        self.spec.limits.history_bytes = configured.min(share.max(LEAST_HISTORY_BYTES));
    }

    /// Returns the space that this history shares with the others, on the smallest node that the shard needs.
    pub(super) fn space_of_histories(&self) -> Space {
        let shards = self.spec.sharding.all().count() as u64;
        let stored = self.replica.size.stored();
        let of_smallest =
            free_of_node(self.spec.limits.max_store_bytes.saturating_sub(self.stats.bytes), shards);
        let here = self.quota.total.map_or(u64::MAX, |total| total.bytes.saturating_sub(stored.node));
        let others =
            self.spec.resident.load(Ordering::Relaxed).saturating_sub(self.replica.size.with_history());
        Space {
            free: of_smallest.min(here),
            of_others: others.saturating_sub(stored.node.saturating_sub(stored.shard)),
            shards,
            is_disk_taken: self.quota.is_disk_taken,
        }
    }

    /// Whether a command that exceeds the size limit may still fit, because it may free as much space as it takes. Only
    /// the store can tell. Never true on a full disk, where the remaining log space is reserved for deletes.
    pub(super) fn may_still_fit(&self, command: &Command, error: &KvError) -> bool {
        is_full(error)
            && matches!(command, Command::Do(_) | Command::Txn(_))
            && self.quota.full_disk.is_none()
    }

    /// Whether a command is a step of a load that may exceed the limit of the store.
    ///
    /// The size of the step itself is ignored: the limit includes only a share of the free space, and a large record
    /// may never fit into that share. The reserve is larger than the one that the load has planned with, because the
    /// cluster's own keys grow, too.
    pub(super) fn may_load(&self, command: &Command) -> bool {
        if !matches!(command, Command::Load { .. }) {
            return false;
        }
        let limit = self.quota.limit.map_or(self.spec.limits.max_store_bytes, |(_, limit)| limit.bytes);
        let whole = match self.quota.limit {
            Some((_, StoreLimit { by: Bound::Disk | Bound::Memory, .. })) => (self.spec.total_limit)().bytes,
            _ => limit,
        };
        self.expected_stats().bytes <= limit.saturating_add(load_reserve(whole) / 4 * 5)
    }

    /// Lowers the limit of the store if the other stores of this node have taken its share since the last report. Many
    /// busy shards would otherwise grow far beyond the memory of the node, and their backup would not fit again.
    pub(super) fn follow_other_stores(&mut self) {
        let Some(total) = self.quota.total else { return };
        let stored = self.replica.size.stored();
        let others = stored.node.saturating_sub(stored.shard);
        let left = total.bytes.saturating_sub(others);
        if others > 0 && left < self.spec.limits.max_store_bytes {
            self.spec.limits.max_store_bytes = left;
            self.spec.limits.store_limit = total.name(self.replica.router.me().node);
        }
    }

    pub(super) fn note_progress(&mut self) {
        self.quota.progress_at = self.replica.clock.now();
    }

    /// Whether full disks keep further commands from being committed. `in_flight` is the size of the proposed ones.
    pub(super) fn has_log_run_out(&mut self, in_flight: usize) -> bool {
        if in_flight == 0 {
            self.note_progress();
        }
        self.quota.full_disk.is_some()
            && (self.replica.log_space.free() == 0
                || self.replica.clock.now() >= self.quota.progress_at + STALL)
    }

    /// Answers a command that a limit does not allow.
    pub(super) fn reject(&mut self, caller: Caller, error: KvError) {
        if is_full(&error) {
            self.warn_of_full_store();
            // A full disk may have space again soon, so the actors that write to this shard retry.
            if let Some(node) = self.quota.full_disk
                && self.replica.shard == ShardId::SYSTEM
            {
                return caller.answer(Err(ServerError::Busy { limit: format!("disk space on {node}") }));
            }
        }
        caller.answer(Err(ServerError::Refused(error)));
    }

    pub(super) fn error_of_growth(&mut self, growth: u64) -> KvError {
        self.warn_of_full_store();
        let limits = &self.spec.limits;
        let asked = self.stats.bytes.saturating_add(growth).max(limits.max_store_bytes.saturating_add(1));
        limits.store_is_full(asked)
    }

    fn warn_of_full_store(&mut self) {
        let Some((node, limit)) = self.quota.limit else { return };
        if !std::mem::replace(&mut self.quota.was_full, true) {
            tracing::warn!(
                shard = %self.replica.shard, bytes = self.stats.bytes, limit = limit.bytes,
                "the store is full; it accepts only reads, deletes and other changes that add no data: {}",
                limit.advice(node)
            );
        }
    }
}
