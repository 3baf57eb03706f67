//! Follows the free disk space, the limit of the memory and the rate of writes while the node runs. The limits of the
//! stores and the size of the log's files depend on them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::{Sizing, node_share};
use crate::actors::common::background::Background;
use crate::actors::common::clock::NodeClock;
use crate::actors::shard::store_size::TotalLimit;
use crate::logic::capacity::{Allowance, Bound, CapacityPlan, Demand, StoreLimit, Stored};
use crate::node::platform::environment::MemoryLimit;
use crate::storage::{DiskFaults, WalHandle};

/// How often the disk is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the limit of the memory is read, which takes a dozen files.
const MEMORY_INTERVAL: Duration = Duration::from_secs(5);

/// The time constant with which the rate of writes is forgotten. Files that shrink in each pause must grow again.
const RATE_DECAY: Duration = Duration::from_secs(8);

/// Where the measurements come from.
pub(crate) struct Sources {
    pub(crate) wal: WalHandle,
    pub(crate) faults: DiskFaults,
    pub(crate) memory: Option<MemoryLimit>,
    /// The size of all stores with their histories.
    pub(crate) resident: Arc<AtomicU64>,
}

/// The current limits of a node.
pub(crate) struct Tracked {
    /// Returns how much a shard may use. Its calls start the checks.
    pub(crate) allowance: Arc<dyn Fn(Stored) -> Allowance + Send + Sync>,
    pub(crate) total_limit: TotalLimit,
}

struct Tracker {
    sources: Sources,
    sizing: Sizing,
    last: Mutex<Measured>,
}

/// The result of the last check.
#[derive(Clone, Copy)]
struct Measured {
    plan: CapacityPlan,
    demand: Demand,
    /// The space for the node as it was read, before [`confirmed`].
    reading: u64,
    at: Duration,
    memory_at: Duration,
    /// [`WalHandle::used_bytes`] at that time.
    used_bytes: u64,
    is_outdated: bool,
}

impl Sizing {
    /// Returns functions for the current limits. The checks run on `thread`.
    pub(crate) fn track(&self, sources: Sources, clock: NodeClock, thread: Background) -> Tracked {
        let Sizing { plan, disk_bytes, free_bytes, .. } = *self;
        // A node that restarts under load keeps its files.
        let bytes_per_second = Demand::rate_for(sources.wal.file_bytes());
        let demand = Demand { bytes_per_second, stored: 0, disk_bytes, free_bytes };
        sources.wal.resize(plan.segment_bytes(demand));
        let at = clock.now();
        let last = Mutex::new(Measured {
            plan,
            demand,
            reading: disk_bytes,
            at,
            memory_at: at,
            used_bytes: 0,
            is_outdated: false,
        });
        let tracker = Arc::new(Tracker { sources, sizing: self.clone(), last });
        let of_total = tracker.clone();
        let total_limit = Arc::new(move || of_total.total_limit());
        let allowance = Arc::new(move |stored| {
            let now = clock.now();
            let mut last = tracker.last.lock();
            let allowance = last.plan.allowance(last.demand.disk_bytes, stored);
            // The log notices it first, and the next check may come after its files are used up.
            let is_disk_full = tracker.sources.wal.lacks_space() || last.lacks_space();
            if !last.is_outdated && now.saturating_sub(last.at) >= CHECK_INTERVAL {
                last.is_outdated = true;
                drop(last);
                let tracker = tracker.clone();
                thread.run(move || tracker.check(now));
            }
            if is_disk_full { allowance.on_full_disk() } else { allowance }
        });
        Tracked { allowance, total_limit }
    }
}

impl Measured {
    fn lacks_space(&self) -> bool {
        self.demand.free_bytes < self.plan.least_segment_bytes()
    }
}

impl Tracker {
    fn total_limit(&self) -> StoreLimit {
        let last = *self.last.lock();
        if self.sources.wal.lacks_space() || last.lacks_space() {
            return StoreLimit::new(0, Bound::Disk);
        }
        last.plan.total(last.demand.disk_bytes)
    }

    /// Measures again, and resizes the files of the log. May block.
    fn check(&self, now: Duration) {
        let Sources { wal, faults, memory, resident } = &self.sources;
        let Measured {
            mut plan, mut demand, mut reading, at, mut memory_at, used_bytes: used_before, ..
        } = *self.last.lock();
        // If the check fails, the last result stays valid.
        if let Ok(space) = (self.sizing.resources.disk)() {
            let earlier = reading;
            reading = node_share(space, faults.space()).min(self.sizing.most_disk);
            demand.disk_bytes = confirmed(demand.disk_bytes, earlier, reading);
            demand.free_bytes = space.free.min(faults.space());
        }
        if let Some(memory) = &memory
            && now - memory_at >= MEMORY_INTERVAL
        {
            let bytes = memory().min(self.sizing.most_memory);
            self.sizing.memory_bytes.store(bytes, Ordering::Relaxed);
            plan = plan.with_memory(bytes);
            memory_at = now;
        }
        let used_bytes = wal.used_bytes();
        demand.bytes_per_second = rate(demand.bytes_per_second, used_bytes - used_before, now - at);
        demand.stored = resident.load(Ordering::Relaxed);
        let file_bytes = plan.segment_bytes(demand);
        let measured = Measured { plan, demand, reading, at: now, memory_at, used_bytes, is_outdated: false };
        if file_bytes != wal.file_bytes() || measured.lacks_space() != wal.lacks_space() {
            wal.resize(file_bytes);
        }
        *self.last.lock() = measured;
    }
}

/// Returns the space for the node, given two readings. A file that is written or deleted during a reading counts twice
/// or not at all. So a change that one file can explain must show in both.
fn confirmed(current: u64, earlier: u64, reading: u64) -> u64 {
    if reading.abs_diff(current) > current / 2 {
        return reading;
    }
    current.clamp(earlier.min(reading), earlier.max(reading))
}

/// Returns the rate of writes after `bytes` were written in `time`. It rises at once, and falls slowly.
fn rate(before: u64, bytes: u64, time: Duration) -> u64 {
    let remembered = before as f64 * (1.0 - time.div_duration_f64(RATE_DECAY));
    remembered.max(bytes as f64 / time.as_secs_f64()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::ids::NodeId;
    use crate::node::config::Config;
    use crate::node::platform::resources::{DiskSpace, Resources};
    use crate::storage::{LogOptions, SimDisk, SteppedLog};

    const MIB: u64 = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn the_limit_of_the_store_follows_the_disk_and_the_memory() {
        let (free, memory) = (Arc::new(AtomicU64::new(1500 * MIB)), Arc::new(AtomicU64::new(u64::MAX)));
        let (space, bytes) = (free.clone(), memory.clone());
        let disk = move || Ok(DiskSpace { free: space.load(Ordering::Relaxed), stored: 30 * MIB, nodes: 3 });
        let resources = Resources { disk: Arc::new(disk), ..Resources::unlimited() };
        let sizing = Sizing::new(&mut Config::local(), resources).expect("the disk is readable");
        let options = LogOptions { segment_bytes: 64 << 10, ..LogOptions::new(NodeId(1)) };
        let (_log, wal, _) =
            SteppedLog::open(Arc::new(SimDisk::new(1)), options, Box::new(drop)).expect("new");
        let read_memory: MemoryLimit = Arc::new(move || bytes.load(Ordering::Relaxed));
        let sources = Sources {
            wal,
            faults: DiskFaults::default(),
            memory: Some(read_memory),
            resident: Arc::default(),
        };
        let tracked = sizing.track(sources, NodeClock::start(), Background::queue(|job| job()));
        let limit = || (tracked.allowance)(Stored::default()).store;
        let before = limit();
        assert!(before.by == Bound::Disk && before.bytes > 150 * MIB, "{before:?}");
        for (mib, has_fallen) in
            [(1400, false), (1600, false), (1400, false), (1400, true), (1500, true), (1500, false)]
        {
            free.store(mib * MIB, Ordering::Relaxed);
            tokio::time::advance(CHECK_INTERVAL).await;
            limit();
            assert_eq!(limit() != before, has_fallen, "a single reading changes nothing");
        }
        free.store(300 * MIB, Ordering::Relaxed);
        assert_eq!(limit(), before, "it was checked just now");
        tokio::time::advance(CHECK_INTERVAL).await;
        limit();
        assert!((before.bytes / 5..before.bytes / 4).contains(&limit().bytes), "{:?}", limit());
        memory.store(128 * MIB, Ordering::Relaxed);
        tokio::time::advance(MEMORY_INTERVAL).await;
        limit();
        assert_eq!((limit().by, limit().bytes.div_ceil(MIB)), (Bound::Memory, 16));
    }

    #[test]
    fn the_rate_rises_at_once_and_falls_slowly() {
        let second = Duration::from_secs(1);
        assert_eq!(
            [rate(0, 3200, 2 * second), rate(1600, 0, second), rate(1600, 0, 20 * second)],
            [1600, 1400, 0]
        );
    }
}
