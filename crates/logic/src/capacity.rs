//! Capacity planning: how much data a node may store with its disk, memory and file descriptors.
//!
//! ```text
//! disk    | log | newest snapshot | next snapshot | reserve |
//! memory  | process | work | log | store, and what its changes leave behind while a snapshot is written |
//! ```
//!
//! A store may grow as long as its next snapshot fits on the disk beside the newest one and a full log. So it is
//! always possible to take a snapshot and compact the log, and to delete keys, which needs only the log.
//!
//! *Work* is what calls and watchers hold. It borrows some of the memory that the stores have not grown into.

use serde::{Deserialize, Serialize};

use super::ids::NodeId;
use super::kv::limits::MAX_STORE_BYTES;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// Minimum size of a log segment, unless a smaller one is configured.
const MIN_SEGMENT_BYTES: u64 = 256 * KIB;
/// Segments begin with this part of their configured size.
const SEGMENT_GROWTH: u64 = 32;
/// A segment holds the writes of this many seconds. Fewer would make snapshots more frequent.
const SEGMENT_SECONDS: u64 = 4;
/// A segment holds this part of the stores. The log may grow as large as they are, and each segment is an open file.
const SEGMENTS_PER_STORE: u64 = 8;
/// Minimum number of segments in a full log. Up to seven of them may be overhead: the current one, spare ones, and
/// old ones with few live records.
const MIN_SEGMENTS: u64 = 24;
/// Memory of a process without data and work, in bytes.
const PROCESS_BYTES: u64 = 48 * MIB;
/// The memory that is kept for work: 3/16 of the memory, within these bounds.
const LEAST_WORK_BYTES: u64 = 24 * MIB;
const AMPLE_WORK_BYTES: u64 = 48 * MIB;
/// Memory per byte of the store ([`Stats::bytes`](super::kv::Stats::bytes)), in tenths of a byte. The allocator
/// rounds a record up by at most a quarter, and every record may exist twice while a snapshot is written or received.
/// See `docs/capacity.md`.
const MEMORY_TENTHS: u64 = 25;
/// The number of shards assumed to be busy at the same time, which need memory for the newest part of their logs.
pub const BUSY_SHARDS: u64 = 16;
/// The number of stores assumed to grow at the same time. They notice each other's growth only after about a second.
const GROWING_SHARDS: u64 = 4;
/// File descriptors for everything except segments, snapshots and client connections: 64 for connections that are
/// accepted only to be rejected, and the rest for the process itself.
const RESERVED_FILES: u64 = 96;

/// The connections that fit into [`PROCESS_BYTES`], and the memory of a node for each further one: four times what an
/// idle connection with TLS takes.
const LEAST_CONNECTIONS: u64 = 1024;
const BYTES_PER_CONNECTION: u64 = 160 * KIB;

/// The end of the remedy text for a limit of 0, which means that something other than keys has taken the space.
#[doc(hidden)]
pub const DELETING_IS_USELESS: &str = "deleting keys does not help";

/// The end of the warning about a full store.
#[doc(hidden)]
pub const LARGEST_KEYS: &str = "`quorate du` shows which keys take the space";

/// The resources of the machine that a node may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resources {
    /// Disk space in bytes: the space that the node already uses, and the free space.
    pub disk_bytes: u64,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// Maximum number of open files and connections.
    pub open_files: u64,
}

/// The settings that depend on the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// Maximum size of a log segment.
    pub segment_bytes: u64,
    /// Maximum size of the entries in the log of a shard.
    pub max_log_bytes: u64,
    /// Maximum size of the uncommitted entries of a shard.
    pub max_uncommitted_bytes: u64,
    /// Maximum size of the store of a shard.
    pub max_store_bytes: u64,
    /// Maximum number of client connections.
    pub max_connections: u64,
}

/// The result of capacity planning for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CapacityPlan {
    /// The configured sizes, reduced to what the machine allows.
    pub sizes: Sizes,
    configured: Sizes,
    /// The number of segments for which there are file descriptors.
    segments: u64,
    shards: u64,
    memory_bytes: u64,
}

/// Current store sizes of a node, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// Size of the store of the shard in question.
    pub shard: u64,
    /// Total size of all stores of the node.
    pub node: u64,
}

/// What the size of the log's files depends on.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// How fast the log has lately used up its files.
    pub bytes_per_second: u64,
    /// The size of all stores with their histories.
    pub stored: u64,
    /// The disk space that the node may use, and the space that is free.
    pub disk_bytes: u64,
    pub free_bytes: u64,
}

impl Demand {
    /// Returns the rate at which the log needs segments of this size.
    pub fn rate_for(segment_bytes: u64) -> u64 {
        segment_bytes / SEGMENT_SECONDS
    }
}

/// The current limits of a shard on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// Maximum disk space for the log of the node, including spare segments.
    pub log_disk_bytes: u64,
    /// Bytes of entries in the log of the shard.
    pub log_bytes: u64,
    /// Maximum size of the store.
    pub store: StoreLimit,
    /// Whether the disk has no space for another log segment.
    pub is_disk_full: bool,
}

impl Allowance {
    /// Returns the limits on a disk that other programs have filled.
    pub fn on_full_disk(self) -> Allowance {
        Allowance { store: StoreLimit::new(0, Bound::Disk), is_disk_full: true, ..self }
    }
}

impl CapacityPlan {
    /// Plans for a node with `shards` shards and links to `peers` other nodes. No size exceeds the `configured` one.
    pub fn new(configured: Sizes, shards: u32, peers: usize, resources: Resources) -> CapacityPlan {
        let Resources { disk_bytes, memory_bytes, open_files } = resources;
        let shards = u64::from(shards).max(1);
        let mut plan =
            CapacityPlan { sizes: configured, configured, segments: u64::MAX, shards, memory_bytes };
        let segment_bytes =
            previous_power_of_two(plan.log_space(disk_bytes) / MIN_SEGMENTS).max(MIN_SEGMENT_BYTES);
        plan.sizes.segment_bytes = configured.segment_bytes.min(segment_bytes);
        plan.segments = (plan.log_space(disk_bytes) / plan.sizes.segment_bytes)
            .max(4 * MIN_SEGMENTS)
            .min((open_files / 4).max(MIN_SEGMENTS));
        plan.sizes.max_log_bytes = plan.allowance(disk_bytes, Stored::default()).log_bytes;
        // Not all shards are busy at once.
        let uncommitted = (memory_bytes / 16 / shards.min(BUSY_SHARDS)).min(plan.sizes.max_log_bytes / 4);
        plan.sizes.max_uncommitted_bytes = configured.max_uncommitted_bytes.min(uncommitted);
        // Each segment is open twice, for buffered and for direct writes; a shard has up to four snapshot files.
        let reserved = RESERVED_FILES + 2 * plan.segments + 4 * shards + 2 * peers as u64;
        let connections = open_files.saturating_sub(reserved).max(1);
        let affordable = LEAST_CONNECTIONS + memory_bytes.saturating_sub(256 * MIB) / BYTES_PER_CONNECTION;
        plan.sizes.max_connections = configured.max_connections.min(connections).min(affordable);
        plan
    }

    fn log_space(&self, disk_bytes: u64) -> u64 {
        let Sizes { max_log_bytes, segment_bytes, .. } = self.configured;
        let wanted = max_log_bytes.saturating_mul(self.shards) / 3 * 4;
        let wanted =
            wanted.saturating_add(MIN_SEGMENTS / 3 * segment_bytes).max(MIN_SEGMENTS * segment_bytes);
        // On start, a node has all entries after its snapshots in memory for a moment.
        wanted.min(disk_bytes / 4).min(self.memory_bytes / 2)
    }

    /// Returns the same plan after the limit of the memory has changed.
    #[doc(hidden)]
    pub fn with_memory(self, memory_bytes: u64) -> CapacityPlan {
        CapacityPlan { memory_bytes, ..self }
    }

    /// Returns the size of the smallest segments.
    #[doc(hidden)]
    pub fn least_segment_bytes(&self) -> u64 {
        (self.configured.segment_bytes / SEGMENT_GROWTH).max(MIN_SEGMENT_BYTES).min(self.sizes.segment_bytes)
    }

    /// Returns the size that the files of the log should have now.
    #[doc(hidden)]
    pub fn segment_bytes(&self, demand: Demand) -> u64 {
        let Demand { bytes_per_second, stored, disk_bytes, free_bytes } = demand;
        let wanted = bytes_per_second.saturating_mul(SEGMENT_SECONDS).max(stored / SEGMENTS_PER_STORE);
        let affordable = (self.log_space(disk_bytes) / MIN_SEGMENTS).min(free_bytes / 4);
        let bytes = previous_power_of_two(wanted.min(affordable));
        bytes.clamp(self.least_segment_bytes(), self.sizes.segment_bytes)
    }

    /// Returns the limits of a shard for the available `disk_bytes`, which other programs can change, and the current
    /// size of the stores.
    pub fn allowance(&self, disk_bytes: u64, stored: Stored) -> Allowance {
        // A disk that is too small for the minimum log may get more free space soon. Until then, writes fail when it
        // is full.
        let least = MIN_SEGMENTS * self.sizes.segment_bytes.min(MIN_SEGMENT_BYTES);
        let least = least.max(MIN_SEGMENTS / 2 * self.least_segment_bytes());
        let most = self.sizes.segment_bytes.saturating_mul(self.segments);
        let log_disk_bytes = self.log_space(disk_bytes).clamp(least, most);
        let log_bytes = self.configured.max_log_bytes.min(log_disk_bytes / 4 * 3);
        let [disk, memory] = self.totals(disk_bytes, log_disk_bytes);
        let limits = [
            StoreLimit::new(self.sizes.max_store_bytes, Bound::Configuration),
            self.store_limit(disk.bytes, stored, disk.by),
            self.store_limit(memory.bytes, stored, memory.by),
        ];
        let store = limits.into_iter().min_by_key(|limit| limit.bytes).expect("the list is not empty");
        Allowance { log_disk_bytes, log_bytes, store, is_disk_full: false }
    }

    /// Returns the limit of all stores of the node together.
    #[doc(hidden)]
    pub fn total(&self, disk_bytes: u64) -> StoreLimit {
        let log_disk_bytes = self.allowance(disk_bytes, Stored::default()).log_disk_bytes;
        let [disk, memory] = self.totals(disk_bytes, log_disk_bytes);
        if disk.bytes <= memory.bytes { disk } else { memory }
    }

    /// Returns what the disk and the memory allow all stores together.
    fn totals(&self, disk_bytes: u64, log_disk_bytes: u64) -> [StoreLimit; 2] {
        let reserve = disk_bytes / 32;
        let disk = disk_bytes.saturating_sub(log_disk_bytes).saturating_sub(reserve) / 2;
        let memory = self.store_memory() / MEMORY_TENTHS * 10;
        [StoreLimit::new(disk, Bound::Disk), StoreLimit::new(memory, Bound::Memory)]
    }

    /// Returns the memory for all stores.
    fn store_memory(&self) -> u64 {
        // The log keeps as many bytes in memory as may be uncommitted.
        let log = 2 * self.shards.min(BUSY_SHARDS) * self.sizes.max_uncommitted_bytes;
        // That size is fixed at the start. After the memory has shrunk, a small store must still accept writes.
        let log = log.min(self.memory_bytes / 8);
        self.memory_bytes.saturating_sub(PROCESS_BYTES + self.kept_for_work()).saturating_sub(log)
    }

    fn kept_for_work(&self) -> u64 {
        (self.memory_bytes / 16 * 3).clamp(LEAST_WORK_BYTES, AMPLE_WORK_BYTES)
    }

    /// Returns the working memory of the node, given the total size of its stores and of their histories. Histories
    /// grow as a node ages, so only their excess over their share counts. Otherwise an old node would have less working
    /// memory than it granted to its clients when it was new.
    #[doc(hidden)]
    pub fn work_bytes(&self, stored: u64, history: u64) -> u64 {
        let share = history_room(self.store_memory() / MEMORY_TENTHS * 10, stored);
        let stored = stored.saturating_add(history.saturating_sub(share));
        let unused = self.store_memory().saturating_sub((stored / 10).saturating_mul(MEMORY_TENTHS));
        self.kept_for_work() + unused / 8
    }

    /// Returns the limit of one store if all stores of the node together may have `bytes`: its current size, and a
    /// share of the free space. The other stores may grow before this one is notified.
    fn store_limit(&self, bytes: u64, stored: Stored, by: Bound) -> StoreLimit {
        let growing = self.shards.min(GROWING_SHARDS);
        let upto = |bytes: u64| match bytes.checked_sub(stored.node) {
            Some(free) => stored.shard + free / growing,
            None => stored.shard.saturating_sub(stored.node - bytes),
        };
        let warn_at = bytes / 10 * 8;
        let warn_at = if stored.node < warn_at { upto(warn_at) } else { stored.shard.min(upto(bytes)) };
        StoreLimit { bytes: upto(bytes), warn_at, by }
    }
}

/// Returns how large the histories can be without reducing the working memory, if the stores contain `stored` bytes of
/// at most `limit`. Working memory can take a little less than half of what the stores leave free.
fn history_room(limit: u64, stored: u64) -> u64 {
    (limit.saturating_sub(stored) / 2).max(limit / 32)
}

/// Returns the size limit of the histories on a node with an etcd port. Keeping a large deletion may exceed it.
#[doc(hidden)]
pub fn history_share(limit: u64, stored: u64) -> u64 {
    history_room(limit, stored).min(limit / 4)
}

/// Returns a lower bound on how much all stores of a node can still grow, if one store has `free` bytes left.
#[doc(hidden)]
pub fn free_of_node(free: u64, shards: u64) -> u64 {
    free.saturating_mul(shards.min(GROWING_SHARDS))
}

/// Returns the largest power of two that is at most `number`; 0 for 0.
fn previous_power_of_two(number: u64) -> u64 {
    number.checked_ilog2().map_or(0, |log| 1 << log)
}

/// The reason for the limit of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bound {
    /// `limits.max_store_bytes`.
    Configuration,
    /// The disk of a node.
    Disk,
    /// The memory of a node.
    Memory,
}

/// The maximum size of a shard's store on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreLimit {
    /// The limit in bytes, as [`Stats::bytes`](super::kv::Stats::bytes) counts them.
    pub bytes: u64,
    /// From this size on, the operator is warned.
    pub warn_at: u64,
    /// The reason for the limit.
    pub by: Bound,
}

impl StoreLimit {
    /// Creates a limit that the store does not share with others.
    pub fn new(bytes: u64, by: Bound) -> StoreLimit {
        StoreLimit { bytes, warn_at: bytes / 10 * 8, by }
    }

    /// Returns the name of the limit on `node` for error messages.
    pub fn name(&self, node: NodeId) -> String {
        // The command line of the releases up to 5d6c033 takes its advice from these texts.
        match self.by {
            Bound::Configuration => MAX_STORE_BYTES.to_owned(),
            Bound::Disk => format!("set by the disk of {node}"),
            Bound::Memory => format!("set by the memory of {node}"),
        }
    }

    /// Returns the remedy when the limit on `node` is reached.
    pub fn remedy(&self, node: NodeId) -> String {
        match self.by {
            Bound::Configuration => "delete keys, or raise limits.max_store_bytes".to_owned(),
            Bound::Disk if self.bytes == 0 => {
                format!("free space on the disk of {node}; {DELETING_IS_USELESS}")
            }
            Bound::Memory if self.bytes == 0 => format!("give {node} more memory; {DELETING_IS_USELESS}"),
            Bound::Disk => format!("free space on the disk of {node}, give it a larger one, or delete keys"),
            Bound::Memory => format!("give {node} more memory, or delete keys"),
        }
    }

    /// Returns the remedy, and how to find the largest keys if deleting them would help.
    #[doc(hidden)]
    pub fn advice(&self, node: NodeId) -> String {
        if self.bytes == 0 { self.remedy(node) } else { format!("{}; {LARGEST_KEYS}", self.remedy(node)) }
    }

    /// Whether the limit has dropped far below the stored size. The store itself cannot cause this, because it stops
    /// growing at the limit.
    pub fn is_far_below(&self, stored: u64) -> bool {
        self.bytes <= stored / 10 * 9
    }

    /// Whether the node has no room left on its disk.
    #[doc(hidden)]
    pub fn is_of_full_disk(&self) -> bool {
        self.by == Bound::Disk && self.bytes == 0
    }

    /// Whether the store has reached the warning size.
    pub fn is_near(&self, stored: u64) -> bool {
        stored >= self.warn_at
    }
}

/// What a node can take into the store of a shard. Unlike a [`StoreLimit`], it does not depend on what is stored.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// The limit of all stores of the node together.
    pub total: StoreLimit,
    /// The configured limit of this store.
    pub max_store_bytes: u64,
    /// The maximum size of a key.
    pub max_key_bytes: u64,
    /// The maximum size of a value.
    pub max_value_bytes: u64,
    /// The maximum number of leases.
    pub max_leases: u64,
}

impl Capacity {}

/// Returns by how much a restore may exceed a limit of this size. The writes that are in flight to several stores
/// overshoot their common limit, and the backup of such a cluster must fit onto the same nodes.
#[doc(hidden)]
pub fn load_reserve(limit: u64) -> u64 {
    limit / 8
}

/// Returns the limit of a shard's store and the node that causes it: the smallest limit among the replicas, so that
/// each of them can hold the store. `None` if no replica has reported.
///
/// A replica whose disk was filled by other programs does not block the others while a majority has space. `members`
/// are the replicas that have reported, `voters` is the total number.
pub fn common_limit(
    stored: u64,
    voters: usize,
    mut members: Vec<(NodeId, StoreLimit)>,
) -> Option<(NodeId, StoreLimit)> {
    members.sort_by_key(|(node, limit)| (limit.bytes, *node));
    let not_needed = members.len().saturating_sub(voters / 2 + 1);
    let lost = members.iter().take(not_needed).take_while(|(_, limit)| limit.is_far_below(stored)).count();
    members.get(lost).copied()
}

/// Formats a size with a binary unit.
pub fn size_text(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let unit = (bytes.max(1).ilog(KIB) as usize).min(UNITS.len() - 1);
    let size = bytes as f64 / KIB.pow(unit as u32) as f64;
    if unit == 0 { format!("{bytes} B") } else { format!("{size:.1} {}", UNITS[unit]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    const CONFIGURED: Sizes = Sizes {
        segment_bytes: 64 * MIB,
        max_log_bytes: 4 * GIB,
        max_uncommitted_bytes: 64 * MIB,
        max_store_bytes: 4 * GIB,
        max_connections: 1024,
    };

    const PLENTY: Resources = Resources { disk_bytes: 100 * GIB, memory_bytes: 32 * GIB, open_files: 65_536 };

    fn plan(resources: Resources) -> CapacityPlan {
        CapacityPlan::new(CONFIGURED, 1, 2, resources)
    }

    fn limit(bytes: u64) -> StoreLimit {
        StoreLimit::new(bytes, Bound::Disk)
    }

    #[test]
    fn a_large_machine_gets_what_is_configured() {
        let plan = plan(PLENTY);
        assert_eq!(plan.sizes, CONFIGURED);
        let Allowance { log_bytes, store, .. } = plan.allowance(100 * GIB, Stored::default());
        assert_eq!((log_bytes, store), (4 * GIB, StoreLimit::new(4 * GIB, Bound::Configuration)));
    }

    #[test]
    fn two_snapshots_and_a_full_log_fit_on_every_disk() {
        for disk_bytes in (24..40).map(|log| 3 << log) {
            for shards in [1, 3, 100] {
                let plan = CapacityPlan::new(CONFIGURED, shards, 2, Resources { disk_bytes, ..PLENTY });
                let Allowance { log_disk_bytes, log_bytes, store, .. } =
                    plan.allowance(disk_bytes, Stored::default());
                let growing = u64::from(shards).min(GROWING_SHARDS);
                assert!(2 * growing * store.bytes + log_disk_bytes <= disk_bytes, "{plan:?}");
                assert!(2 * plan.sizes.max_uncommitted_bytes <= log_bytes, "{plan:?}");
                assert!(log_bytes < log_disk_bytes, "{plan:?}");
            }
        }
        let small = plan(Resources { disk_bytes: 500 * MIB, ..PLENTY });
        let Allowance { log_disk_bytes, store, .. } = small.allowance(500 * MIB, Stored::default());
        assert_eq!((log_disk_bytes, small.sizes.segment_bytes), (125 * MIB, 4 * MIB));
        assert!(store.by == Bound::Disk && store.bytes > 170 * MIB, "{store:?}");
    }

    /// All stores grow to their limits at the same time, and learn about each other afterwards.
    #[test]
    fn stores_of_any_size_share_the_free_space() {
        let disk_bytes = 8 * GIB;
        let plan = CapacityPlan::new(CONFIGURED, 8, 2, Resources { disk_bytes, ..PLENTY });
        let limit = |stores: &[u64], at: usize| {
            plan.allowance(disk_bytes, Stored { shard: stores[at], node: stores.iter().sum() }).store
        };
        let most = 4 * limit(&[0; 8], 0).bytes;
        for growing in [1, 2, 4] {
            let mut stores = [0; 8];
            for _ in 0..60 {
                let limits: Vec<StoreLimit> = (0..growing).map(|at| limit(&stores, at)).collect();
                for (store, limit) in stores.iter_mut().zip(limits) {
                    *store = limit.bytes;
                }
                assert!(stores.iter().sum::<u64>() <= most, "{stores:?} of {most}");
            }
            let sum: u64 = stores.iter().sum();
            assert!(sum >= most / 100 * 99, "{stores:?} of {most}");
            assert!(limit(&stores, 0).is_near(stores[0]));
            let half = stores.map(|store| store / 2);
            assert!(!limit(&half, 0).is_near(half[0]), "half of the space is free");
        }
    }

    #[test]
    fn a_node_that_started_on_a_full_disk_uses_space_that_is_freed_later() {
        let plan = plan(Resources { disk_bytes: 1000, ..PLENTY });
        let Allowance { log_disk_bytes, log_bytes, store, .. } = plan.allowance(1000, Stored::default());
        assert!(log_bytes > 4 * MIB && log_disk_bytes >= MIN_SEGMENTS * plan.sizes.segment_bytes);
        assert_eq!(store.bytes, 0);
        let later = plan.allowance(100 * GIB, Stored::default());
        assert!(later.log_bytes >= 3 * log_bytes && later.store.bytes == 4 * GIB, "{later:?}");
    }

    #[test]
    fn segments_follow_the_writes_the_stores_and_the_disk() {
        let size = |mib_per_second: u64, stored_mib: u64, free_mib: u64| {
            let (stored, free_bytes) = (stored_mib * MIB, free_mib * MIB);
            let demand =
                Demand { bytes_per_second: mib_per_second * MIB, stored, disk_bytes: free_bytes, free_bytes };
            plan(PLENTY).segment_bytes(demand) / MIB
        };
        assert_eq!([0, 1, 5, 100].map(|rate| size(rate, 0, 100_000)), [2, 4, 16, 64]);
        assert_eq!([10, 100, 4000].map(|stored| size(0, stored, 100_000)), [2, 8, 64]);
        assert_eq!([0, 256, 1000].map(|free| size(100, 0, free)), [2, 2, 8]);
    }

    #[test]
    fn a_small_store_accepts_writes_after_its_machine_has_shrunk() {
        let shrunk = plan(PLENTY).with_memory(128 * MIB);
        let stored = Stored { shard: 5 * MIB, node: 5 * MIB };
        for disk_bytes in [48 * MIB, 256 * MIB, GIB] {
            let Allowance { store, log_disk_bytes, .. } = shrunk.allowance(disk_bytes, stored);
            assert!(!store.is_near(stored.shard), "{store:?}");
            assert!(log_disk_bytes >= 12 * shrunk.least_segment_bytes());
        }
    }

    #[test]
    fn a_small_memory_limits_the_store() {
        let small = plan(Resources { memory_bytes: GIB, ..PLENTY });
        let StoreLimit { bytes, by, .. } = small.allowance(100 * GIB, Stored::default()).store;
        assert!(by == Bound::Memory && (250 * MIB..400 * MIB).contains(&bytes), "{bytes}");
        assert_eq!(
            plan(Resources { memory_bytes: 0, ..PLENTY }).allowance(GIB, Stored::default()).store.bytes,
            0
        );
    }

    #[test]
    fn work_gives_way_to_the_stores() {
        for memory_bytes in [256 * MIB, GIB, 8 * GIB] {
            let plan = plan(Resources { memory_bytes, ..PLENTY });
            let full = plan.allowance(100 * GIB, Stored::default()).store.bytes;
            assert!(plan.work_bytes(full, 0) < AMPLE_WORK_BYTES + KIB);
            assert!(
                (memory_bytes / 10..=memory_bytes / 4).contains(&plan.work_bytes(0, 0)),
                "{memory_bytes}"
            );
            for stored in [0, full / 2, full] {
                let aged = plan.work_bytes(stored, history_share(plan.total(100 * GIB).bytes, stored));
                assert_eq!(aged, plan.work_bytes(stored, 0), "age must take nothing from {memory_bytes}");
            }
            for freed in [full / 10, full / 2] {
                let kept = plan.work_bytes(0, full / 2 + freed);
                assert!(
                    kept >= plan.work_bytes(freed, 0),
                    "a kept deletion must take nothing from {memory_bytes}"
                );
            }
            assert!(
                plan.work_bytes(0, full) < plan.work_bytes(0, 0),
                "a history beyond its share is counted"
            );
        }
    }

    #[test]
    fn the_memory_limits_the_connections() {
        let most = |memory_bytes| {
            let resources = Resources { memory_bytes, open_files: 1 << 20, ..PLENTY };
            CapacityPlan::new(Sizes { max_connections: 100_000, ..CONFIGURED }, 1, 2, resources)
                .sizes
                .max_connections
        };
        assert_eq!([256 * MIB, GIB, 16 * GIB].map(most), [1024, 5939, 100_000]);
    }

    #[test]
    fn connections_leave_file_descriptors_for_the_log_snapshots_and_peers() {
        let plan = plan(Resources { open_files: 1024, ..PLENTY });
        assert_eq!(
            plan.sizes.max_connections,
            1024 - RESERVED_FILES - 2 * 4 * MIN_SEGMENTS - 4 - 2 * 2,
            "{plan:?}"
        );
    }

    #[test]
    fn the_smallest_replica_sets_the_limit_unless_its_disk_was_filled_by_others() {
        let common = |stored, voters, limits: &[u64]| {
            let members = limits.iter().zip(1..).map(|(bytes, node)| (NodeId(node), limit(*bytes)));
            common_limit(stored, voters, members.collect()).map(|(node, limit)| (node.0, limit.bytes))
        };
        assert_eq!(common(500, 3, &[900, 700, 800]), Some((2, 700)));
        assert_eq!(
            common(700, 3, &[900, 700, 800]),
            Some((2, 700)),
            "it is full, but holds the current data"
        );
        assert_eq!(common(500, 3, &[900, 10, 800]), Some((3, 800)));
        assert_eq!(common(500, 3, &[10, 10, 800]), Some((2, 10)), "two of three replicas have no space");
        assert_eq!(common(500, 3, &[900, 10]), Some((2, 10)), "one of three replicas has not reported");
        assert_eq!(common(0, 3, &[900, 0, 800]), Some((3, 800)));
        assert_eq!(common(0, 3, &[]), None);
    }
}
