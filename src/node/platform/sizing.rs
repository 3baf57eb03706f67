//! Adapts a node to its machine: lowers configured sizes to what disk, memory and file descriptors allow. `tracking`
//! follows later changes. [`capacity`](crate::logic::capacity) does the calculations.

mod tracking;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use self::tracking::Sources;
use super::resources::{DiskSpace, Resources};
use crate::logic::capacity::{self, Bound, CapacityPlan, Sizes, StoreLimit, Stored, size_text};
use crate::logic::ids::NodeId;
use crate::mapreduce::disk_reserve::DiskReserve;
use crate::net::listener::Slots;
use crate::net::server::budget::Memory;
use crate::node::config::{ClusterNode, Config, settings};
use crate::node::exit::{Failure, REFUSED};

/// A node that accepts fewer connections says so.
const FEW_CONNECTIONS: u64 = 1024;
/// The bounds of the space that jobs leave to an empty store, in bytes. Within them, it is a quarter of the
/// node's disk.
const HEADROOM_BYTES: [u64; 2] = [16 << 20, 1 << 30];

/// The sizes of a node, adapted to its machine.
#[derive(Clone)]
pub(crate) struct Sizing {
    /// What was lowered and how to avoid that, one message each.
    pub(crate) notes: Vec<String>,
    /// The connections that all ports together may have.
    pub(crate) connections: Slots,
    pub(crate) plan: CapacityPlan,
    most_disk: u64,
    most_memory: u64,
    /// The memory that the node may use now.
    memory_bytes: Arc<AtomicU64>,
    disk_bytes: u64,
    free_bytes: u64,
    pub(crate) resources: Resources,
}

impl Sizing {
    /// Lowers the sizes in the configuration to what the machine allows. The data directory must exist.
    pub(crate) fn new(config: &mut Config, resources: Resources) -> Result<Sizing, Failure> {
        let most = |bytes| if bytes == 0 { u64::MAX } else { bytes };
        let most_disk = most(config.node.max_disk_bytes);
        let most_memory = most(config.node.max_memory_bytes);
        let space = (resources.disk)().map_err(|error| {
            Failure::internal(format!("cannot determine the free space for the data directory: {error}"))
        })?;
        let disk_bytes = node_share(space, u64::MAX).min(most_disk);
        let peers = config.cluster.nodes.len().saturating_sub(1);
        let available = capacity::Resources {
            disk_bytes,
            memory_bytes: resources.memory_bytes.min(most_memory),
            open_files: resources.open_files,
        };
        let plan = CapacityPlan::new(sizes(config), config.cluster.shards, peers, available);
        let unlimited = Sizes { max_connections: u64::MAX, ..sizes(config) };
        let most_connections =
            CapacityPlan::new(unlimited, config.cluster.shards, peers, available).sizes.max_connections;
        let connections = Slots::new(usize::try_from(most_connections).unwrap_or(usize::MAX));
        let notes = notes(config, &plan, resources.open_files);
        set_sizes(config, plan.sizes);
        let memory_bytes = Arc::new(AtomicU64::new(available.memory_bytes));
        Ok(Sizing {
            notes,
            connections,
            plan,
            most_disk,
            most_memory,
            memory_bytes,
            disk_bytes,
            free_bytes: space.free,
            resources,
        })
    }

    /// Returns the sizes of a node that has this machine to itself. Its data directory need not exist, and its
    /// store has no quota.
    pub(crate) fn before_first_start(mut config: Config) -> Result<Sizing, Failure> {
        const NODE: NodeId = NodeId(1);
        config.limits.max_store_bytes = u64::MAX;
        config.cluster.nodes = vec![ClusterNode { id: NODE, ..ClusterNode::default() }];
        let existing = config.node.data_dir.ancestors().find(|dir| dir.exists());
        config.node.data_dir = existing.unwrap_or(Path::new(".")).to_owned();
        let resources = Resources::of_machine(&config, NODE);
        Sizing::new(&mut config, resources)
    }

    /// Returns the limit of the only store of a node, if that has this size.
    pub(crate) fn store_limit(&self, bytes: u64) -> StoreLimit {
        self.plan.allowance(self.disk_bytes, Stored { shard: bytes, node: bytes }).store
    }

    /// Fails if the only store of a node would be full with this size.
    pub(crate) fn check_store(&self, bytes: u64) -> Result<(), Failure> {
        let limit = self.store_limit(bytes);
        if bytes < limit.bytes {
            return Ok(());
        }
        let resource = if limit.by == Bound::Disk { "disk" } else { "memory" };
        let bytes = size_text(bytes);
        let most = size_text(limit.bytes);
        let text = format!(
            "the store would be full, and refuse writes: it has {bytes}, and {most} fit; give this member more \
             {resource}, or delete the keys that are no longer needed"
        );
        Err(Failure::new(REFUSED, text))
    }

    /// Returns the space that jobs must leave free on the file system of the data directory. `used` returns the size of
    /// all stores, and the size of the log on disk.
    pub(crate) fn reserve(
        &self,
        data_dir: &Path,
        used: impl Fn() -> (u64, u64) + Send + Sync + 'static,
    ) -> std::io::Result<DiskReserve> {
        // Nodes that share a disk divide its free space.
        let nodes = (self.resources.disk)()?.nodes;
        let disk_bytes = self.disk_bytes;
        DiskReserve::new(data_dir, move || {
            let (stored, log_bytes) = used();
            reserved_bytes(disk_bytes, stored, log_bytes).saturating_mul(nodes)
        })
    }

    /// Whether stores and a log of these sizes may soon need more than the free space. May block.
    pub(crate) fn is_disk_tight(&self, stored: u64, log_bytes: u64) -> bool {
        let needed = reserved_bytes(self.disk_bytes, stored, log_bytes);
        (self.resources.disk)().is_ok_and(|space| space.free / space.nodes < needed)
    }

    /// Returns the budgets for calls and watchers. `stored` is the size of all stores, and `resident` includes
    /// their histories.
    pub(crate) fn memory(
        &self,
        config: &Config,
        stored: Arc<AtomicU64>,
        resident: Arc<AtomicU64>,
    ) -> Arc<Memory> {
        let plan = self.plan;
        let memory_bytes = self.memory_bytes.clone();
        let work = move || {
            let plan = plan.with_memory(memory_bytes.load(Ordering::Relaxed));
            let stored = stored.load(Ordering::Relaxed);
            settings::bytes(plan.work_bytes(stored, resident.load(Ordering::Relaxed).saturating_sub(stored)))
        };
        Memory::new(Arc::new(work), settings::bytes(config.etcd.max_request_bytes))
    }
}

/// Returns the least memory and the least disk, in steps of 64 MiB, with which a store of this size is not near its
/// limit.
pub(crate) fn needs(config: &Config, peers: usize, bytes: u64) -> (u64, u64) {
    const STEP: u64 = 64 << 20;
    const PLENTY: u64 = 1 << 42;
    let sizes = Sizes { max_store_bytes: PLENTY, ..sizes(config) };
    let suffice = |memory_bytes, disk_bytes| {
        let resources = capacity::Resources { disk_bytes, memory_bytes, open_files: u64::MAX };
        let plan = CapacityPlan::new(sizes, 1, peers, resources);
        !plan.allowance(disk_bytes, Stored { shard: bytes, node: bytes }).store.is_near(bytes)
    };
    let steps = || (1..PLENTY / STEP).map(|count| count * STEP);
    let memory = steps().find(|memory| suffice(*memory, PLENTY)).unwrap_or(PLENTY);
    (memory, steps().find(|disk| suffice(memory, *disk)).unwrap_or(PLENTY))
}

/// Returns the part of the disk that one node may use. `free` is an upper bound for the free space, for fault
/// injection.
fn node_share(space: DiskSpace, free: u64) -> u64 {
    space.free.min(free).saturating_add(space.stored) / space.nodes
}

/// Returns the free space with which a node's stores and log stay well below their limits. The limit of the stores is
/// about a third of the node's space, and the limit of the log is a quarter.
fn reserved_bytes(disk_bytes: u64, stored: u64, log_bytes: u64) -> u64 {
    let headroom = (disk_bytes / 4).clamp(HEADROOM_BYTES[0], HEADROOM_BYTES[1]);
    stored.max(log_bytes).saturating_mul(4).saturating_add(headroom)
}

fn sizes(config: &Config) -> Sizes {
    Sizes {
        segment_bytes: config.storage.segment_bytes,
        max_log_bytes: config.raft.max_log_bytes,
        max_uncommitted_bytes: config.internal.max_uncommitted_bytes,
        max_store_bytes: config.limits.max_store_bytes,
        max_connections: config.limits.max_connections.into(),
    }
}

fn set_sizes(config: &mut Config, sizes: Sizes) {
    config.storage.segment_bytes = sizes.segment_bytes;
    config.raft.max_log_bytes = sizes.max_log_bytes;
    config.internal.max_uncommitted_bytes = sizes.max_uncommitted_bytes;
    // Never above the configured number, which is a `u32`.
    config.limits.max_connections = u32::try_from(sizes.max_connections).unwrap_or(u32::MAX);
}

fn notes(config: &Config, plan: &CapacityPlan, open_files: u64) -> Vec<String> {
    let wanted = u64::from(config.limits.max_connections);
    let allowed = plan.sizes.max_connections;
    // The default is more than many machines allow, and than most clusters need.
    let is_default = config.limits.max_connections == Config::default().limits.max_connections;
    let connections = (allowed < if is_default { FEW_CONNECTIONS } else { wanted }).then(|| {
        format!(
            "accepts only {allowed} connections instead of limits.max_connections = {wanted}, because its process may \
             open only {open_files} files, or has too little memory; raise that limit (ulimit -Hn), or give it \
             more memory"
        )
    });
    connections.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::ids::ShardId;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_small_disk_lowers_sizes_to_valid_settings() {
        for disk_mib in [1, 32, 500, 5000] {
            let mut config = Config::local();
            config.node.max_disk_bytes = disk_mib * MIB;
            let configured = config.storage.segment_bytes;
            Sizing::new(&mut config, Resources::unlimited()).expect("the disk is readable");
            assert!(config.storage.segment_bytes < configured || disk_mib == 5000);
            let raft = settings::raft(&config, ShardId(1), NodeId(1), 1);
            assert_eq!(raft.validate(), Ok(()), "{disk_mib} MiB");
        }
    }

    #[test]
    fn the_space_that_jobs_leave_keeps_the_store_and_the_log_below_their_limits() {
        for (disk_mib, stored_mib, log_mib) in [(128, 0, 3), (128, 10, 8), (9000, 900, 100), (9000, 1, 1000)]
        {
            let mut config = Config::local();
            config.node.max_disk_bytes = disk_mib * MIB;
            config.limits.max_store_bytes = u64::MAX;
            let plan = Sizing::new(&mut config, Resources::unlimited()).expect("the disk is readable").plan;
            let (stored, log) = (stored_mib * MIB, log_mib * MIB);
            let free = reserved_bytes(disk_mib * MIB, stored, log);
            let allowance = plan.allowance(free + log, Stored { shard: stored, node: stored });
            assert!(!allowance.store.is_near(stored + MIB), "{disk_mib} {allowance:?}");
            assert!(log + MIB < allowance.log_disk_bytes / 8 * 7, "{disk_mib} {allowance:?}");
        }
    }
}
