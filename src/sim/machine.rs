//! A simulated machine: its disks, identity and clock, which survive crashes. It is the environment of the node that
//! runs on it.

mod volume;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use actix_supervision::Registry;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

pub(super) use self::volume::Volume;
use super::disk::{DiskLatency, run_log};
use crate::actors::common::background::{Background, Job, perform};
use crate::actors::common::clock::{NodeClock, Skew, WallClock};
use crate::actors::shard::observer::ObserverHandle;
use crate::logic::cluster::{Catalog, ClusterMap, Distrust};
use crate::logic::divergence::NewerMembers;
use crate::logic::ids::NodeId;
use crate::net::transport::Transport;
use crate::node::config::Config;
use crate::node::exit::Failure;
use crate::node::platform::environment::{Disks, Environment, MemoryLimit, NodeFiles, NodeIdentity, OpenLog};
use crate::node::platform::resources::{DiskSpace, Resources};
use crate::storage::{Disk, DiskFaults, Fatal, Load, LogOptions, SimDisk, SteppedLog, StorageError};

/// The maximum time that a background job waits before it runs.
const MAX_JOB_DELAY: Duration = Duration::from_millis(4);

thread_local! {
    /// Whether the running code would be on a background thread in production, where it may block.
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
}

/// A simulated machine.
pub struct Machine {
    /// The disk with the log.
    pub log: Arc<SimDisk>,
    /// The disk with the snapshots.
    pub snapshots: Arc<SimDisk>,
    /// The latency of both disks.
    pub latency: Rc<DiskLatency>,
    /// The rate of its clock, relative to real time. Takes effect when the node starts.
    pub clock_rate: RefCell<f64>,
    /// The clock of the current process.
    pub clock: RefCell<Option<Arc<Skew>>>,
    /// The start of the simulation.
    started_at: Instant,
    /// The Unix time in milliseconds at that start.
    started_at_ms: Arc<AtomicI64>,
    store: Cell<u64>,
    is_rolled_back: Cell<bool>,
    /// The files that heals have kept for good.
    set_aside: RefCell<Vec<Volume>>,
    memory_bytes: Arc<AtomicU64>,
    volume_bytes: Cell<u64>,
    /// Its files besides the log and the snapshots.
    pub files: Arc<SimFiles>,
    transport: Arc<dyn Transport>,
    random: RefCell<fastrand::Rng>,
    observer: ObserverHandle,
}

/// The files of the node besides its log and snapshots. Changes are durable immediately.
#[derive(Default)]
pub struct SimFiles {
    map: Mutex<Option<Arc<ClusterMap>>>,
    catalog: Mutex<Catalog>,
    has_log: AtomicBool,
    damaged_bytes: AtomicU64,
    distrust: Mutex<Option<Distrust>>,
    newer_members: Mutex<NewerMembers>,
}

impl SimFiles {
    /// Returns the newest cluster map.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.map.lock().clone()
    }

    /// Replaces or deletes the cluster map.
    pub fn set_map(&self, map: Option<ClusterMap>) {
        *self.map.lock() = map.map(Arc::new);
    }
}

impl Machine {
    /// Creates a machine with empty disks.
    pub fn new(seed: u64, transport: Arc<dyn Transport>, observer: ObserverHandle) -> Machine {
        let mut random = fastrand::Rng::with_seed(seed);
        Machine {
            log: Arc::new(SimDisk::new(random.u64(..))),
            snapshots: Arc::new(SimDisk::new(random.u64(..))),
            latency: Rc::new(DiskLatency::new(random.u64(..))),
            clock_rate: RefCell::new(1.0),
            clock: RefCell::new(None),
            started_at: Instant::now(),
            started_at_ms: Arc::default(),
            store: Cell::new(random.u64(1..)),
            is_rolled_back: Cell::new(false),
            set_aside: RefCell::default(),
            memory_bytes: Arc::new(AtomicU64::new(u64::MAX)),
            volume_bytes: Cell::new(u64::MAX),
            files: Arc::default(),
            transport,
            random: RefCell::new(random),
            observer,
        }
    }

    /// Both disks.
    pub fn disks(&self) -> [&SimDisk; 2] {
        [&self.log, &self.snapshots]
    }

    /// Sets the limit of the memory that the node sees. Nothing enforces it.
    #[doc(hidden)]
    pub fn limit_memory(&self, bytes: u64) {
        self.memory_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets the space that both disks share with the files that are set aside, from the next start. Only the node
    /// enforces it.
    pub(super) fn limit_volume(&self, bytes: u64) {
        self.volume_bytes.set(bytes);
    }

    /// Sets the wall clock to this Unix time.
    #[doc(hidden)]
    pub fn set_wall_clock(&self, now: Duration) {
        let at_start = now.as_millis() as i64 - self.started_at.elapsed().as_millis() as i64;
        self.started_at_ms.store(at_start, Ordering::Relaxed);
    }

    /// Handles the end of the process: the page cache survives.
    pub fn process_ended(&self) {
        self.disks().into_iter().for_each(SimDisk::process_crash);
    }

    /// The references to the disks besides those of this machine.
    fn disk_references(&self) -> usize {
        Arc::strong_count(&self.log) + Arc::strong_count(&self.snapshots) - 2
    }

    /// The ID of the data on this machine.
    pub fn store(&self) -> u64 {
        self.store.get()
    }

    /// Deletes all data. The node must be down.
    pub fn wipe(&self) {
        self.disks().into_iter().for_each(SimDisk::format);
        self.store.set(self.random.borrow_mut().u64(1..));
        self.files.has_log.store(false, Ordering::Relaxed);
        self.files.set_map(None);
        *self.files.distrust.lock() = None;
        self.files.newer_members.lock().clear();
        self.is_rolled_back.set(false);
        *self.files.catalog.lock() = Catalog::default();
    }

    /// Handles a power failure: any part of the unsynced data may be lost.
    pub fn power_failed(&self) {
        self.disks().into_iter().for_each(SimDisk::power_loss);
    }
}

impl Environment for Machine {
    fn transport(&self) -> Arc<dyn Transport> {
        self.transport.clone()
    }

    fn random(&self) -> u64 {
        self.random.borrow_mut().u64(..)
    }

    fn secret(&self) -> [u8; 32] {
        let mut secret = [0; 32];
        fastrand::Rng::with_seed(self.store()).fill(&mut secret);
        secret
    }

    fn clock(&self) -> NodeClock {
        let skew = Skew::new(*self.clock_rate.borrow());
        *self.clock.borrow_mut() = Some(skew.clone());
        NodeClock::skewed(skew)
    }

    fn wall_clock(&self) -> WallClock {
        let started_at = self.started_at;
        let started_at_ms = self.started_at_ms.clone();
        Arc::new(move || {
            (started_at.elapsed().as_millis() as u64)
                .saturating_add_signed(started_at_ms.load(Ordering::Relaxed))
        })
    }

    fn identify(&self, _: &Config, _: NodeId) -> Result<NodeIdentity, Failure> {
        Ok(NodeIdentity { store: self.store(), files: self.files.clone(), lock: Box::new(()) })
    }

    fn resources(&self, _: &Config, _: NodeId) -> Resources {
        let log = self.log.clone();
        let snapshots = self.snapshots.clone();
        let files = self.files.clone();
        let volume_bytes = self.volume_bytes.get();
        let disk = move || {
            let stored = log.used_bytes() + snapshots.used_bytes();
            let left = volume_bytes.saturating_sub(stored + files.damaged_bytes());
            Ok(DiskSpace { free: log.available()?.min(snapshots.available()?).min(left), stored, nodes: 1 })
        };
        let memory_bytes = self.memory_bytes.load(Ordering::Relaxed);
        Resources { disk: Arc::new(disk), memory_bytes, ..Resources::unlimited() }
    }

    fn memory_limit(&self, _: &Config, _: NodeId) -> Option<MemoryLimit> {
        let bytes = self.memory_bytes.clone();
        Some(Arc::new(move || bytes.load(Ordering::Relaxed)))
    }

    fn has_virtual_time(&self) -> bool {
        true
    }

    fn disks(&self, _: &Config, _: NodeId) -> Result<Disks, StorageError> {
        let log = self.log.clone();
        let snapshots = self.snapshots.clone();
        let both = [log.clone(), snapshots.clone()];
        let bytes = move || both.iter().map(|disk| disk.used_bytes()).sum();
        Ok(Disks { log, snapshots, faults: DiskFaults::default(), bytes: Arc::new(bytes) })
    }

    fn open_log(&self, disk: Arc<dyn Disk>, how: LogOptions, fatal: Fatal) -> Result<OpenLog, StorageError> {
        let (log, wal, recovered) = SteppedLog::open_with(disk, how, Load::AfterSnapshot, fatal)?;
        let (close, closing) = oneshot::channel();
        tokio::task::spawn_local(run_log(log, self.latency.clone(), closing));
        Ok(OpenLog { close, wal, recovered })
    }

    fn background(&self, _: &'static str) -> io::Result<Background> {
        let (jobs, mut queue) = mpsc::unbounded_channel::<Job>();
        let mut random = fastrand::Rng::with_seed(self.random());
        tokio::task::spawn_local(async move {
            while let Some(job) = queue.recv().await {
                let longest = MAX_JOB_DELAY.as_millis() as u64;
                tokio::time::sleep(Duration::from_millis(random.u64(0..=longest))).await;
                IS_BACKGROUND.set(true);
                perform(job);
                IS_BACKGROUND.set(false);
            }
        });
        // Sending fails only while the machine goes off.
        Ok(Background::queue(move |job| drop(jobs.send(job))))
    }

    fn start_watchdog(&self, _: &Config, _: &Arc<Registry>) -> io::Result<Box<dyn Any>> {
        // No thread is ever blocked here: hangs are simulated as frozen processes and stalled actors.
        Ok(Box::new(()))
    }

    fn observer(&self) -> ObserverHandle {
        if self.is_rolled_back.get() { ObserverHandle::default() } else { self.observer.clone() }
    }
}

impl NodeFiles for SimFiles {
    fn read_map(&self) -> Result<Option<ClusterMap>, Failure> {
        Ok(self.map().map(Arc::unwrap_or_clone))
    }

    fn write_map(&self, map: &ClusterMap) -> Result<(), Failure> {
        self.set_map(Some(map.clone()));
        Ok(())
    }

    fn read_catalog(&self) -> Result<Catalog, Failure> {
        Ok(self.catalog.lock().clone())
    }

    fn write_map_and_catalog(&self, map: &ClusterMap, catalog: &Catalog) -> Result<(), Failure> {
        *self.catalog.lock() = catalog.clone();
        self.write_map(map)
    }

    fn read_newer_members(&self) -> NewerMembers {
        self.newer_members.lock().clone()
    }

    fn write_newer_members(&self, newer_members: &NewerMembers) -> Result<(), Failure> {
        // A recovery clears the record while its node is stopped.
        let may_block = IS_BACKGROUND.get() || newer_members.is_empty();
        assert!(may_block, "a real disk would block the replicas and the network here");
        self.newer_members.lock().clone_from(newer_members);
        Ok(())
    }

    fn read_distrust(&self) -> Option<Distrust> {
        self.distrust.lock().clone()
    }

    fn write_distrust(&self, distrust: Option<&Distrust>) -> Result<(), Failure> {
        *self.distrust.lock() = distrust.cloned();
        Ok(())
    }

    fn damaged_bytes(&self) -> u64 {
        self.damaged_bytes.load(Ordering::Relaxed)
    }

    fn delete_damaged(&self) -> Result<(), Failure> {
        self.damaged_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn has_log(&self) -> Result<bool, Failure> {
        Ok(self.has_log.load(Ordering::Relaxed))
    }

    fn record_log(&self) -> Result<(), Failure> {
        self.has_log.store(true, Ordering::Relaxed);
        Ok(())
    }
}
