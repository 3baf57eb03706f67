//! The size limit of the store: refusing commands, and warning the operator before the store is full.

use super::KvServer;
use crate::actors::common::caller::Caller;
use crate::logic::capacity::{StoreLimit, common_limit};
use crate::logic::ids::NodeId;
use crate::logic::kv::Stats;
use crate::logic::kv::limits::Exceeded;
use crate::logic::kv::op::KvError;
use crate::messages::client::ServerError;
use crate::messages::shard::StoreLimits;

/// The log target, which users filter by.
const LOG: &str = "quorate::actors::kv_server::quota";

/// The limit in effect, and the warnings already logged.
#[derive(Default)]
pub(super) struct Quota {
    /// The node that imposes the limit; `None` until the Raft peer reports it: then the configured limit applies.
    limit: Option<(NodeId, StoreLimit)>,
    was_near: bool,
    was_full: bool,
}

impl KvServer {
    /// Returns an upper bound for the size of the store once all commands in flight are applied.
    pub(super) fn expected_stats(&self) -> Stats {
        Stats { bytes: self.stats.bytes.saturating_add(self.pending.bytes() as u64), ..self.stats }
    }

    pub(super) fn set_limits(&mut self, StoreLimits { members, voters }: StoreLimits) {
        let Some((node, limit)) = common_limit(self.stats.bytes, voters, members) else { return };
        self.quota.limit = Some((node, limit));
        self.spec.limits.max_store_bytes = limit.bytes;
        self.spec.limits.store_limit = limit.name(node);
        let is_near = limit.is_near(self.stats.bytes);
        if is_near && !self.quota.was_near {
            tracing::warn!(
                target: LOG,
                shard = %self.replica.shard, bytes = self.stats.bytes, limit = limit.bytes,
                "the store is nearly full: {}", limit.remedy(node)
            );
        }
        self.quota.was_near = is_near;
        self.quota.was_full &= is_near;
    }

    /// Answers a command that a limit does not allow.
    pub(super) fn reject(&mut self, caller: Caller, error: KvError) {
        let is_full = matches!(&error, KvError::Limit { limit, .. } if Exceeded::of(limit).is_store_size());
        let Some((node, limit)) = self.quota.limit.filter(|_| is_full) else {
            return caller.answer(Err(ServerError::Refused(error)));
        };
        if !std::mem::replace(&mut self.quota.was_full, true) {
            tracing::warn!(
                target: LOG,
                shard = %self.replica.shard, bytes = self.stats.bytes, limit = limit.bytes,
                "the store is full; it accepts only reads, deletes and other changes that add no data: {}",
                limit.remedy(node)
            );
        }
        if limit.is_far_below(self.stats.bytes) {
            // Another program has used up the space and may free it again, so the client should retry.
            return caller.answer(Err(ServerError::Busy { limit: format!("disk space on {node}") }));
        }
        caller.answer(Err(ServerError::Refused(error)));
    }
}
