//! The environment of a node: time, randomness, the network, disks, threads.
//!
//! [`OperatingSystem`] is the real one. The simulation provides another one, in which a seed determines everything.

use std::any::Any;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use actix_supervision::{Registry, Watchdog};
use tokio::sync::oneshot;

use super::disk::{bytes_below, closer};
use super::identity::{DataDir, make_private};
use super::resources::{Resources, memory_of_one, neighbours};
use super::volume::check_mounted;
use crate::actors::common::background::Background;
use crate::actors::common::clock::{NodeClock, WallClock};
use crate::actors::shard::observer::ObserverHandle;
use crate::logic::cluster::{Catalog, ClusterMap, Distrust};
use crate::logic::divergence::NewerMembers;
use crate::logic::ids::NodeId;
use crate::net::transport::Transport;
use crate::node::config::{Config, WARNED_VARIABLE, settings};
use crate::node::exit::{Failure, INTERNAL};
use crate::node::process::logging;
use crate::storage::{
    Disk, DiskFaults, Fatal, Load, LogOptions, LogWriter, OpenDir, RealDisk, Recovered, StorageError,
    WalHandle,
};

/// The environment of one node.
pub trait Environment {
    /// Returns the network of this node.
    fn transport(&self) -> Arc<dyn Transport>;

    /// Returns the same network without TLS, for a port that has certificates of its own.
    fn plain_transport(&self) -> Arc<dyn Transport> {
        self.transport()
    }

    /// Returns an unpredictable random number, to be used as a seed.
    fn random(&self) -> u64;

    /// Returns random bytes that nothing else reveals, to be used as a key.
    #[doc(hidden)]
    fn secret(&self) -> [u8; 32] {
        crate::net::tls::random_secret()
    }

    /// Returns a clock that starts at zero.
    fn clock(&self) -> NodeClock;

    /// Returns a clock of Unix time in milliseconds.
    fn wall_clock(&self) -> WallClock;

    /// Opens the identity of the node.
    ///
    /// # Errors
    /// If it belongs to another node, is in use, or is damaged.
    fn identify(&self, config: &Config, id: NodeId) -> Result<NodeIdentity, Failure>;

    /// Returns the resources that the node can use.
    fn resources(&self, config: &Config, id: NodeId) -> Resources;

    /// Returns how to read the limit of the memory again; `None` if it cannot change.
    #[doc(hidden)]
    fn memory_limit(&self, _config: &Config, _id: NodeId) -> Option<MemoryLimit> {
        None
    }

    /// Returns the number of processors that the node has to itself. With more than one, it may start arbiters, which
    /// need an actix `System`.
    fn processors(&self, _config: &Config, _id: NodeId) -> usize {
        1
    }

    /// Whether time is virtual. It does not wait for another thread, so the node must hash passwords on its own.
    #[doc(hidden)]
    fn has_virtual_time(&self) -> bool {
        false
    }

    /// Opens the disks of the log and of the snapshots.
    ///
    /// # Errors
    /// If they cannot be used.
    fn disks(&self, config: &Config, id: NodeId) -> Result<Disks, StorageError>;

    /// Opens the log and starts its writer.
    ///
    /// # Errors
    /// See [`StorageError`].
    fn open_log(&self, disk: Arc<dyn Disk>, how: LogOptions, fatal: Fatal) -> Result<OpenLog, StorageError>;

    /// Starts a thread for work that may block.
    ///
    /// # Errors
    /// If no thread can be started.
    fn background(&self, name: &'static str) -> io::Result<Background>;

    /// Ends the process when one of its threads is blocked. Stops watching when the returned value is dropped.
    ///
    /// # Errors
    /// If no thread can be started.
    fn start_watchdog(&self, config: &Config, registry: &Arc<Registry>) -> io::Result<Box<dyn Any>>;

    /// Returns the observer of the shards' actors.
    fn observer(&self) -> ObserverHandle;
}

/// Returns the bytes of memory that a node may use. May block.
#[doc(hidden)]
pub type MemoryLimit = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The identity of a node.
pub struct NodeIdentity {
    /// The store id of its data directory, never 0.
    pub store: u64,
    /// Its files besides its log and snapshots.
    pub files: Arc<dyn NodeFiles>,
    /// Locks the data directory until it is dropped.
    pub lock: Box<dyn Any>,
}

/// The files of a node besides its log and snapshots.
pub trait NodeFiles: Send + Sync {
    /// Reads the newest cluster map; `None` before the cluster is created.
    ///
    /// # Errors
    /// If the map is damaged or cannot be read.
    fn read_map(&self) -> Result<Option<ClusterMap>, Failure>;

    /// Replaces the cluster map durably. May block.
    ///
    /// # Errors
    /// If the map cannot be written.
    fn write_map(&self, map: &ClusterMap) -> Result<(), Failure>;

    /// Reads the catalog that was written with the map.
    #[doc(hidden)]
    fn read_catalog(&self) -> Result<Catalog, Failure> {
        Ok(Catalog::default())
    }

    /// Like [`write_map`](Self::write_map), and replaces the catalog at the same moment.
    #[doc(hidden)]
    fn write_map_and_catalog(&self, map: &ClusterMap, _catalog: &Catalog) -> Result<(), Failure> {
        self.write_map(map)
    }

    /// Reads the newer memberships that the node has heard of, but not reached.
    #[doc(hidden)]
    fn read_newer_members(&self) -> NewerMembers {
        NewerMembers::new()
    }

    /// Durably replaces the record of the newer members.
    #[doc(hidden)]
    fn write_newer_members(&self, _meetings: &NewerMembers) -> Result<(), Failure> {
        Ok(())
    }

    /// Reads why the node must not use its data, if it has recorded that.
    #[doc(hidden)]
    fn read_distrust(&self) -> Option<Distrust> {
        None
    }

    /// Writes or deletes that record durably.
    #[doc(hidden)]
    fn write_distrust(&self, _distrust: Option<&Distrust>) -> Result<(), Failure> {
        Ok(())
    }

    /// Fails if there is such a record for the whole directory.
    #[doc(hidden)]
    fn check_trusted(&self) -> Result<(), Failure> {
        let record = self.read_distrust().filter(|distrust| distrust.outdated.is_empty());
        record.map_or(Ok(()), |distrust| Err(Failure::distrusted(&distrust)))
    }

    /// Returns the open data directory; `None` in a simulation.
    #[doc(hidden)]
    fn directory(&self) -> Option<Arc<OpenDir>> {
        None
    }

    /// Returns the size of the damaged files that heals have set aside.
    #[doc(hidden)]
    fn damaged_bytes(&self) -> u64 {
        self.directory().map_or(0, |dir| super::identity::damaged_bytes(dir.path()))
    }

    /// Deletes those files.
    #[doc(hidden)]
    fn delete_damaged(&self) -> Result<(), Failure> {
        self.check_in_place()?;
        self.directory().map_or(Ok(()), |dir| super::identity::delete_damaged(dir.path()))
    }

    /// Fails if the path of the data directory leads elsewhere now. What was opened by path may then be other data.
    #[doc(hidden)]
    fn check_in_place(&self) -> Result<(), Failure> {
        match self.directory() {
            Some(dir) if dir.is_at_path().is_ok_and(|is_there| !is_there) => {
                Err(Failure::unavailable(format!(
                    "the data directory {} was replaced, for example by a volume that was mounted late; start the node \
                 again, and set volume.mount_point to prevent this",
                    dir.path().display()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Whether the log was created.
    ///
    /// # Errors
    /// If the record cannot be read.
    fn has_log(&self) -> Result<bool, Failure>;

    /// Records durably that the log was created. Call it once the log is durable and before the node promises
    /// anything: a crash in between leaves a log without a record, which is harmless.
    ///
    /// # Errors
    /// If the record cannot be written.
    fn record_log(&self) -> Result<(), Failure>;
}

/// The disks of a node.
pub struct Disks {
    /// For the log.
    pub log: Arc<dyn Disk>,
    /// For snapshots.
    pub snapshots: Arc<dyn Disk>,
    /// Controls the faults of both disks.
    pub faults: DiskFaults,
    /// Returns the bytes on both disks.
    pub bytes: Arc<dyn Fn() -> u64 + Send + Sync>,
}

/// An open log.
pub struct OpenLog {
    /// Closes the log.
    pub close: CloseLog,
    /// Sends requests to the log.
    pub wal: WalHandle,
    /// The recovered contents of the log.
    pub recovered: Recovered,
}

/// Closes a log without blocking, when it is used or dropped. The sender that is passed to it reports when everything
/// is written.
pub type CloseLog = oneshot::Sender<oneshot::Sender<()>>;

/// The real environment.
pub struct OperatingSystem {
    transport: Arc<dyn Transport>,
    plain: Arc<dyn Transport>,
    processors: usize,
}

impl OperatingSystem {
    /// Creates an environment with this network: TCP, or one in memory.
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        OperatingSystem { plain: transport.clone(), transport, processors: 1 }
    }

    /// Sets the number of processors that the nodes on this machine share, from which a node derives its threads unless
    /// `runtime.arbiters` is set. The default is 1. With more, the node must be started in an actix `System`.
    pub fn with_processors(self, processors: usize) -> Self {
        OperatingSystem { processors, ..self }
    }

    /// Sets the network for nodes and native clients, which is the given one with TLS.
    pub(crate) fn secured(self, transport: Arc<dyn Transport>) -> Self {
        OperatingSystem { transport, ..self }
    }
}

impl Environment for OperatingSystem {
    fn transport(&self) -> Arc<dyn Transport> {
        self.transport.clone()
    }

    fn plain_transport(&self) -> Arc<dyn Transport> {
        self.plain.clone()
    }

    fn random(&self) -> u64 {
        // The keys of `RandomState` come from the operating system's randomness. `fastrand` seeds itself from the
        // clock.
        RandomState::new().hash_one(())
    }

    fn clock(&self) -> NodeClock {
        NodeClock::start()
    }

    fn wall_clock(&self) -> WallClock {
        Arc::new(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)
    }

    fn identify(&self, config: &Config, id: NodeId) -> Result<NodeIdentity, Failure> {
        if std::env::var_os(WARNED_VARIABLE).is_none() {
            for warning in &config.warnings {
                tracing::warn!("configuration: {warning}");
            }
        }
        check_mounted(config, Some(id), &config.data_dir(id))?;
        let data = DataDir::open(&config.data_dir(id), &config.cluster.id, id)?;
        make_private(&config.data_dir(id));
        // A node that has joined takes the number from the cluster.
        let configured = config.cluster.shards;
        let is_founder = config.cluster_node(id).is_some();
        if let Some(map) = data.files().read_map()?.filter(|map| is_founder && map.shards != configured) {
            tracing::warn!(
                "cluster.shards = {configured} has no effect: the cluster was created with {}; to change the number, \
                 restore a backup to a new cluster",
                map.shards
            );
        }
        Ok(NodeIdentity { store: data.store(), files: Arc::new(data.own_files()), lock: Box::new(data) })
    }

    fn resources(&self, config: &Config, id: NodeId) -> Resources {
        Resources::of_machine(config, id)
    }

    fn memory_limit(&self, config: &Config, id: NodeId) -> Option<MemoryLimit> {
        let nodes = neighbours(config, id).count() as u64;
        Some(Arc::new(move || memory_of_one(nodes)))
    }

    fn processors(&self, config: &Config, id: NodeId) -> usize {
        (self.processors / neighbours(config, id).count().max(1)).max(1)
    }

    fn disks(&self, config: &Config, id: NodeId) -> Result<Disks, StorageError> {
        let dir = config.data_dir(id);
        let faults = DiskFaults::default();
        let open = |name| Ok(Arc::new(RealDisk::open(dir.join(name))?.with_faults(faults.clone())));
        let log = open("log")?;
        let snapshots = open("snapshots")?;
        Ok(Disks { log, snapshots, faults, bytes: Arc::new(move || bytes_below(&dir)) })
    }

    fn open_log(&self, disk: Arc<dyn Disk>, how: LogOptions, fatal: Fatal) -> Result<OpenLog, StorageError> {
        let (writer, wal, recovered) = LogWriter::start_with(disk, how, Load::AfterSnapshot, fatal)?;
        Ok(OpenLog { close: closer(writer)?, wal, recovered })
    }

    fn background(&self, name: &'static str) -> io::Result<Background> {
        Background::start(name)
    }

    fn start_watchdog(&self, config: &Config, registry: &Arc<Registry>) -> io::Result<Box<dyn Any>> {
        Ok(Box::new(end_when_blocked(registry, settings::hang_timeout(config))?))
    }

    fn observer(&self) -> ObserverHandle {
        ObserverHandle::default()
    }
}

/// Ends the process when one of its threads is blocked for `limit`. Stops watching when the returned value is
/// dropped.
pub(crate) fn end_when_blocked(registry: &Arc<Registry>, limit: Duration) -> io::Result<Watchdog> {
    // A graceful stop is impossible, because it needs the blocked thread.
    Watchdog::start(registry, limit, |actor| {
        // Flushing the log may hang, too.
        let end = || {
            std::thread::sleep(logging::FLUSH_TIMEOUT * 2);
            std::process::exit(INTERNAL.into());
        };
        if std::thread::Builder::new().name("end".to_owned()).spawn(end).is_ok() {
            tracing::error!(%actor, "a thread is blocked; the process ends");
            logging::flush();
            if !tracing::dispatcher::has_been_set() {
                // A program that contains a node may have no logger, but must not end without a message.
                let _ = writeln!(io::stderr(), "quorate: {actor}: a thread is blocked; the process ends");
            }
        }
        std::process::exit(INTERNAL.into());
    })
}
