//! The parameters of a replica and the constraints between them.

use std::time::Duration;

use super::timeouts::Timeouts;
use crate::ids::{LogPosition, NodeId, ShardId};

/// The maximum number of bytes of entries in flight to one follower. It suffices for 1 Gbit/s and a round trip of
/// 100 ms.
pub(super) const MAX_INFLIGHT_BYTES: usize = 16 << 20;

/// The bytes of entries that stay in memory although no follower is known to need them. After a change of the leader,
/// one may lack the last few. The memory of the others is used again while it is still in the processor's cache.
pub(super) const RECENT_BYTES: usize = 1 << 20;

/// The parameters of a replica. All except `id`, `birth` and `seed` should be the same on all replicas of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The node of this replica.
    pub id: NodeId,
    /// The shard.
    pub shard: ShardId,
    /// The position of the entry that added this replica; 0@0 for a founding member. See [`Membership::births`].
    ///
    /// [`Membership::births`]: super::membership::Membership::births
    pub birth: LogPosition,
    /// The seed of the random election timeouts. It must differ between the replicas of a shard.
    pub seed: u64,
    /// The heartbeat interval and all timeouts.
    pub timeouts: Timeouts,
    /// Whether lease reads are answered without a heartbeat round while the leader has a lease. If not, they are
    /// answered like other reads. All replicas must agree.
    pub lease_reads: bool,
    /// The maximum number of bytes of entries in one append. A larger entry is sent alone. The default takes 10 ms at
    /// 1 Gbit/s, so it hardly delays heartbeats.
    pub max_append_bytes: usize,
    /// The maximum number of appends with entries in flight to one follower. The default suffices for one append every
    /// millisecond and a round trip of 250 ms.
    pub max_inflight_appends: usize,
    /// A leader refuses proposals while it has this many bytes of uncommitted entries.
    pub max_uncommitted_bytes: usize,
    /// A leader refuses proposals while its log has this many bytes, until it is compacted. A follower accepts no
    /// more entries while it has this many bytes of committed ones.
    pub max_log_bytes: usize,
    /// The maximum number of bytes of entries to keep in memory for followers that lag behind. Older ones are read
    /// from disk.
    pub cache_bytes: usize,
    /// Bytes of the log to keep below a snapshot, for followers that were away for a short time. Each new snapshot
    /// sets its own value ([`super::Input::SnapshotTaken`]).
    pub keep_bytes: usize,
}

impl Config {
    /// Returns the defaults for a local network.
    pub fn new(shard: ShardId, id: NodeId, seed: u64) -> Self {
        Config {
            id,
            shard,
            birth: LogPosition::default(),
            seed,
            timeouts: Timeouts::new(Duration::from_millis(300)),
            lease_reads: false,
            max_append_bytes: 1 << 20,
            max_inflight_appends: 256,
            max_uncommitted_bytes: 64 << 20,
            max_log_bytes: 512 << 20,
            cache_bytes: 64 << 20,
            keep_bytes: 32 << 20,
        }
    }

    /// Checks all constraints.
    ///
    /// # Errors
    /// A description of all that are violated.
    pub fn validate(&self) -> Result<(), String> {
        let rules = [
            (self.max_append_bytes > 0, "max_append_bytes must be above zero"),
            (self.max_append_bytes <= MAX_INFLIGHT_BYTES, "max_append_bytes must be at most 16 MiB"),
            (self.max_inflight_appends > 0, "max_inflight_appends must be above zero"),
            (self.max_uncommitted_bytes > 0, "max_uncommitted_bytes must be above zero"),
            (
                self.max_log_bytes > self.max_uncommitted_bytes.saturating_add(self.keep_bytes),
                "max_log_bytes must exceed max_uncommitted_bytes + keep_bytes, or a full log may never be compacted",
            ),
        ];
        let violated: Vec<&str> = rules.iter().filter(|(holds, _)| !holds).map(|(_, text)| *text).collect();
        if violated.is_empty() {
            return Ok(());
        }
        Err(format!("invalid Raft configuration: {}", violated.join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_all_violations_are_reported() {
        let good = Config::new(ShardId(1), NodeId(1), 7);
        assert_eq!(good.validate(), Ok(()));
        let bad = Config { max_append_bytes: 1 << 30, max_inflight_appends: 0, ..good };
        let problems = bad.validate().expect_err("two constraints are violated");
        assert!(
            problems.contains("max_append_bytes") && problems.contains("max_inflight_appends"),
            "{problems}"
        );
    }
}
