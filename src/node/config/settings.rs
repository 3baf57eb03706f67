//! Converts the configuration into the options of the other layers.
//!
//! Each section is destructured field by field, so that an unused key does not compile.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{
    Config, InternalConfig, LimitsConfig, NetConfig, RaftConfig, RequestsConfig, StorageConfig,
    SupervisionConfig,
};
use crate::logic::capacity::BUSY_SHARDS;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::Limits;
use crate::logic::kv::limits::caps;
use crate::logic::mapreduce::coordinator::JobTimeouts;
use crate::logic::raft::{self, Timeouts};
use crate::logic::requests::keeping::Compaction;
use crate::logic::restart::RestartPolicy;
use crate::net::NetSettings;
use crate::net::server::clients::Thresholds;

/// A task is not a straggler before this time.
const STRAGGLER: Duration = Duration::from_secs(5);

/// The minimum size of a snapshot chunk. Smaller ones would mostly add overhead.
const MIN_CHUNK_BYTES: usize = 16 << 10;

/// Converts a configured size to `usize`.
pub(crate) fn bytes(configured: u64) -> usize {
    usize::try_from(configured).unwrap_or(usize::MAX)
}

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

pub(crate) fn hang_timeout(config: &Config) -> Duration {
    ms(config.supervision.hang_timeout_ms)
}

/// How long an actor may start or wait without progress before it is restarted. A wait depends on other threads, which
/// a loaded machine delays, so this is well above the limit for a blocked thread.
pub(crate) fn progress_timeout(hang_timeout: Duration) -> Duration {
    hang_timeout.saturating_mul(6).max(Duration::from_secs(60))
}

/// Like [`progress_timeout`], for an applier. It waits for whole snapshots and large entries, behind those of other
/// shards, and a restart would begin the same work again.
pub(crate) fn applier_timeout(config: &Config) -> Duration {
    progress_timeout(hang_timeout(config)) * 60
}

pub(crate) fn raft(config: &Config, shard: ShardId, node: NodeId, seed: u64) -> raft::Config {
    let RaftConfig { election_timeout_ms, max_log_bytes, lease_reads } = config.raft;
    let InternalConfig {
        // Used by the assembly.
        level: _,
        max_append_bytes,
        max_inflight_appends,
        max_uncommitted_bytes,
        // Used by snapshot_chunk_bytes().
        snapshot_chunk_bytes: _,
    } = config.internal;
    let defaults = raft::Config::new(shard, node, seed);
    let shards = u64::from(config.cluster.shards);
    raft::Config {
        timeouts: Timeouts::new(ms(election_timeout_ms)).for_shards(config.cluster.shards),
        lease_reads,
        max_append_bytes,
        max_inflight_appends,
        max_uncommitted_bytes: bytes(max_uncommitted_bytes),
        // Committed entries need no more memory than uncommitted ones. Idle shards keep them, too, so all share it.
        cache_bytes: bytes(max_uncommitted_bytes * BUSY_SHARDS / shards.max(BUSY_SHARDS)),
        max_log_bytes: bytes(max_log_bytes),
        keep_bytes: defaults.keep_bytes.min(bytes(max_log_bytes / 8)),
        ..defaults
    }
}

/// Returns the size of a snapshot chunk. The writer pauses between chunks to keep to the rate limit, so a low rate
/// needs small chunks: each takes at most 1/128 s.
pub(crate) fn snapshot_chunk_bytes(config: &Config) -> usize {
    let StorageConfig {
        // Used by the log and the Raft peer.
        segment_bytes: _,
        snapshot_after_log_bytes: _,
        snapshot_rate_bytes_per_s: rate,
    } = config.storage;
    let largest = config.internal.snapshot_chunk_bytes;
    if rate == 0 { largest } else { largest.min(bytes(rate / 128).max(MIN_CHUNK_BYTES)) }
}

pub(crate) fn limits(config: &Config) -> Limits {
    let LimitsConfig {
        max_key_bytes,
        max_value_bytes,
        max_txn_ops,
        max_txn_bytes,
        max_store_bytes,
        session_ttl_ms,
        max_leases,
        max_lease_ttl_ms,
        // Used by the connections.
        max_connections: _,
    } = config.limits;
    Limits {
        max_key_bytes,
        max_value_bytes,
        max_txn_ops,
        max_txn_bytes,
        max_store_bytes,
        session_ttl_ms,
        max_leases,
        max_lease_ttl_ms,
        history_bytes: history_bytes(config),
        ..Limits::default()
    }
}

/// Returns the limits of one shard. In that of an etcd port, those with their default value are raised to what clients
/// of etcd expect.
pub(crate) fn limits_of_shard(config: &Config, shard: ShardId) -> Limits {
    let mut limits = limits(config);
    if !crate::node::etcd::has_port(config, shard) {
        return limits;
    }
    let defaults = Config::default();
    let request = config.etcd.max_request_bytes;
    let raise = |limit: &mut u64, default: u64, wanted: u64| {
        if *limit == default {
            *limit = wanted.max(default);
        }
    };
    raise(&mut limits.max_key_bytes, defaults.limits.max_key_bytes, caps::KEY_BYTES);
    raise(&mut limits.max_value_bytes, defaults.limits.max_value_bytes, request);
    // The translation repeats keys, and adds operations.
    raise(&mut limits.max_txn_bytes, defaults.limits.max_txn_bytes, (2 * request).min(15 << 20));
    raise(&mut limits.max_txn_ops, defaults.limits.max_txn_ops, caps::TXN_OPS);
    raise(&mut limits.max_lease_ttl_ms, defaults.limits.max_lease_ttl_ms, 9_000_000_000_000);
    // Kubernetes compacts the history itself, and expects five minutes of it.
    if config.history == defaults.history {
        limits.history_bytes = limits.history_bytes.max(limits.max_store_bytes / 4);
    }
    limits
}

/// Returns the number by which the node's memory for histories is divided to get this shard's share. Returns `None` if
/// no share applies: the node has no etcd port, or the operator has configured the history's size.
pub(crate) fn history_sharers(config: &Config, shard: ShardId) -> Option<u64> {
    let ports = config.etcd_ports(NodeId(1)).count() as u64;
    if ports == 0 || config.history != Config::default().history {
        return None;
    }
    // The shards with an etcd port get half of that memory, because Kubernetes needs their history.
    let others = shards_of_node(config).saturating_sub(ports);
    let has_port = crate::node::etcd::has_port(config, shard);
    Some(if others == 0 { ports } else { 2 * if has_port { ports } else { others } })
}

/// Returns when the etcd port of a shard compacts its history, if the shard has a port.
pub(crate) fn compaction(config: &Config, shard: ShardId) -> Option<Compaction> {
    let compaction =
        Compaction { keep_ms: config.etcd.keep_history_ms, keep_revisions: config.etcd.keep_revisions };
    crate::node::etcd::has_port(config, shard).then_some(compaction)
}

pub(crate) fn request_thresholds(config: &Config) -> Thresholds {
    let RequestsConfig { slow_ms, large_bytes } = config.requests;
    Thresholds { slow: ms(slow_ms), large_bytes }
}

pub(crate) fn net(config: &Config) -> NetSettings {
    let NetConfig { queue_bytes, connect_timeout_ms, handshake_timeout_ms, idle_timeout_ms } = config.net;
    NetSettings {
        connect_timeout: ms(connect_timeout_ms),
        handshake_timeout: ms(handshake_timeout_ms),
        // A connection is closed only if several pings remain unanswered.
        ping_after: ms(idle_timeout_ms) / 4,
        idle_timeout: ms(idle_timeout_ms),
        queue_bytes: bytes(queue_bytes),
        max_connections: config.limits.max_connections as usize,
        ..NetSettings::default()
    }
}

pub(crate) fn job_timeouts(config: &Config) -> JobTimeouts {
    let section = &config.mapreduce;
    JobTimeouts {
        worker: ms(section.worker_timeout_ms),
        straggler_min_runtime: STRAGGLER,
        uncollected_ttl: Duration::from_secs(section.uncollected_ttl_s),
        max_uncollected: section.max_uncollected as usize,
    }
}

pub(crate) fn restart_policy(config: &Config) -> RestartPolicy {
    let SupervisionConfig { max_restarts, window_s, hang_timeout_ms: _ } = config.supervision;
    let window = Duration::from_secs(window_s);
    // Most faults are transient, so the first restart is immediate.
    RestartPolicy::intensity(max_restarts, window)
        .delays(Duration::ZERO, ms(5), ms(2000))
        .stable_after(window)
}

/// Returns the budget for the history of one shard.
fn history_bytes(config: &Config) -> u64 {
    const LEAST: u64 = 1 << 20;
    (config.history.max_bytes / shards_of_node(config)).max(config.history.max_bytes.min(LEAST))
}

fn shards_of_node(config: &Config) -> u64 {
    let groups: BTreeSet<_> = config.cluster.nodes.iter().map(|node| node.group).collect();
    u64::from(config.cluster.shards).div_ceil(groups.len().max(1) as u64).max(1)
}
