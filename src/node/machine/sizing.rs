//! Adapts a node to its machine: lowers configured sizes to what disk, memory and file descriptors allow, and tracks
//! how large the stores may become. [`capacity`](crate::logic::capacity) does the calculations.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::resources::{DiskSpace, Resources};
use crate::actors::common::background::Background;
use crate::actors::common::clock::NodeClock;
use crate::logic::capacity::{self, Allowance, CapacityPlan, Sizes, StoreLimit, Stored};
use crate::net::budget::Memory;
use crate::net::listener::Slots;
use crate::node::config::{Config, settings};
use crate::node::exit::{Failure, INTERNAL};
use crate::storage::DiskFaults;

/// How often the free disk space is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A node that accepts fewer connections says so.
const FEW_CONNECTIONS: u64 = 1024;

/// The sizes of a node, adapted to its machine.
pub(crate) struct Sizing {
    /// What was lowered and how to avoid that, one message each.
    pub(crate) notes: Vec<String>,
    /// The connections that all ports together may have.
    pub(crate) connections: Slots,
    plan: CapacityPlan,
    most_disk: u64,
    disk_bytes: u64,
    free_bytes: u64,
    pub(crate) resources: Resources,
}

impl Sizing {
    /// Lowers the sizes in the configuration to what the machine allows. The data directory must exist.
    pub(crate) fn new(config: &mut Config, resources: Resources) -> Result<Sizing, Failure> {
        let most = |bytes| if bytes == 0 { u64::MAX } else { bytes };
        let most_disk = most(config.node.max_disk_bytes);
        let space = (resources.disk)().map_err(|error| {
            Failure::new(INTERNAL, format!("cannot determine the free space for the data directory: {error}"))
        })?;
        let disk_bytes = node_share(space, u64::MAX).min(most_disk);
        let peers = config.cluster.nodes.len().saturating_sub(1);
        let available = capacity::Resources {
            disk_bytes,
            memory_bytes: resources.memory_bytes.min(most(config.node.max_memory_bytes)),
            open_files: resources.open_files,
        };
        let plan = CapacityPlan::new(sizes(config), config.cluster.shards, peers, available);
        let unlimited = Sizes { max_connections: u64::MAX, ..sizes(config) };
        let most_connections =
            CapacityPlan::new(unlimited, config.cluster.shards, peers, available).sizes.max_connections;
        let connections = Slots::new(usize::try_from(most_connections).unwrap_or(usize::MAX));
        let notes = notes(config, &plan, resources.open_files);
        set_sizes(config, plan.sizes);
        Ok(Sizing { notes, connections, plan, most_disk, disk_bytes, free_bytes: space.free, resources })
    }

    /// Returns the limit of the only store of a node, if that has this size.
    pub(crate) fn store_limit(&self, bytes: u64) -> StoreLimit {
        self.plan.allowance(self.disk_bytes, Stored { shard: bytes, node: bytes }).store
    }

    /// Returns the budgets for calls and watchers. `resident` is the size of all stores with their histories.
    pub(crate) fn memory(&self, config: &Config, resident: Arc<AtomicU64>) -> Arc<Memory> {
        let plan = self.plan;
        let work = move || settings::bytes(plan.work_bytes(resident.load(Ordering::Relaxed)));
        Memory::new(Arc::new(work), settings::bytes(config.etcd.max_request_bytes))
    }

    /// Returns a function that says how much a shard may use on this node. It updates the free disk space regularly,
    /// on `thread`.
    pub(crate) fn watch(
        &self,
        clock: NodeClock,
        thread: Background,
        faults: DiskFaults,
    ) -> Arc<dyn Fn(Stored) -> Allowance + Send + Sync> {
        let (disk_bytes, free_bytes) = (self.disk_bytes, self.free_bytes);
        let state = DiskState { disk_bytes, free_bytes, checked_at: clock.now(), is_checking: false };
        let state = Arc::new(Mutex::new(state));
        let (plan, most_disk, disk) = (self.plan, self.most_disk, self.resources.disk.clone());
        Arc::new(move |stored| {
            let mut watched = state.lock();
            let mut allowance = plan.allowance(watched.disk_bytes, stored);
            if watched.free_bytes < plan.sizes.segment_bytes {
                allowance = allowance.on_full_disk();
            }
            let now = clock.now();
            if !watched.is_checking && now.saturating_sub(watched.checked_at) >= CHECK_INTERVAL {
                (watched.is_checking, watched.checked_at) = (true, now);
                drop(watched);
                let (state, disk, faults) = (state.clone(), disk.clone(), faults.clone());
                thread.run(move || {
                    let space = disk();
                    let mut watched = state.lock();
                    watched.is_checking = false;
                    // If the check fails, the last result stays valid.
                    if let Ok(space) = space {
                        watched.disk_bytes = node_share(space, faults.space()).min(most_disk);
                        watched.free_bytes = space.free.min(faults.space());
                    }
                });
            }
            allowance
        })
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

/// The result of the last check.
struct DiskState {
    disk_bytes: u64,
    free_bytes: u64,
    checked_at: Duration,
    is_checking: bool,
}

/// Returns the part of the disk that one node may use. `free` is an upper bound for the free space, for fault
/// injection.
fn node_share(space: DiskSpace, free: u64) -> u64 {
    space.free.min(free).saturating_add(space.stored) / space.nodes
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
    let (wanted, allowed) = (u64::from(config.limits.max_connections), plan.sizes.max_connections);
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
    use crate::logic::capacity::Bound;
    use crate::logic::ids::{NodeId, ShardId};

    const MIB: u64 = 1 << 20;

    fn disk(free: Arc<AtomicU64>) -> Resources {
        let disk = move || Ok(DiskSpace { free: free.load(Ordering::Relaxed), stored: 30 * MIB, nodes: 3 });
        Resources { disk: Arc::new(disk), ..Resources::unlimited() }
    }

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

    #[tokio::test(start_paused = true)]
    async fn the_limit_of_the_store_follows_the_disk() {
        let free = Arc::new(AtomicU64::new(1500 * MIB));
        let sizing = Sizing::new(&mut Config::local(), disk(free.clone())).expect("the disk is readable");
        let watched = sizing.watch(NodeClock::start(), Background::queue(|job| job()), DiskFaults::default());
        let limit = || watched(Stored::default());
        let before = limit().store;
        assert!(before.by == Bound::Disk && before.bytes > 150 * MIB, "{before:?}");
        free.store(300 * MIB, Ordering::Relaxed);
        assert_eq!(limit().store, before, "it was checked just now");
        tokio::time::advance(CHECK_INTERVAL).await;
        limit();
        assert!(limit().store.bytes < before.bytes / 10);
    }
}
