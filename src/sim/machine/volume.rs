//! Copies of the data of a simulated machine, and its side of a heal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Machine;
use crate::logic::cluster::{Catalog, ClusterMap};
use crate::logic::divergence::NewerMembers;
use crate::logic::ids::NodeId;
use crate::node::config::Config;
use crate::node::exit::Failure;
use crate::node::platform::environment::{Environment, NodeFiles};
use crate::node::platform::identity::Owner;
use crate::node::process::damaged::{DamagedNode, Healed};
use crate::storage::{Disk, SimDisk};

/// Longer than any injected hang, and shorter than the wait of a scenario for a heal.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(25);

const WORKS: &str = "no fault is planned for the disk";

/// All data of a machine at one instant, like the snapshot of a volume.
#[derive(Clone, PartialEq)]
pub struct Volume {
    disks: [BTreeMap<String, Vec<u8>>; 2],
    store: u64,
    map: Option<Arc<ClusterMap>>,
    catalog: Catalog,
    newer_members: NewerMembers,
    has_log: bool,
}

impl Machine {
    #[doc(hidden)]
    pub fn copy_volume(&self) -> Volume {
        let copy = |disk: &SimDisk| {
            // This cancels the planned faults, which are meant for the node.
            disk.process_crash();
            let read = |(name, length): (String, u64)| {
                let mut bytes = vec![0; length as usize];
                disk.read(&name, 0, &mut bytes).expect(WORKS);
                (name, bytes)
            };
            disk.files().into_iter().map(read).collect()
        };
        Volume {
            disks: self.disks().map(copy),
            store: self.store(),
            map: self.files.map(),
            catalog: self.files.catalog.lock().clone(),
            newer_members: self.files.read_newer_members(),
            has_log: self.files.has_log.load(Ordering::Relaxed),
        }
    }

    /// Replaces all data. The node must be down. The monitor does not see it until it has healed, because it would
    /// report what the replicas have forgotten.
    #[doc(hidden)]
    pub fn restore_volume(&self, volume: &Volume) {
        self.wipe();
        for (disk, files) in self.disks().into_iter().zip(&volume.disks) {
            for (name, bytes) in files {
                disk.create(name).and_then(|()| disk.write_durable(name, 0, bytes)).expect(WORKS);
            }
            disk.sync_dir().expect(WORKS);
        }
        self.store.set(volume.store);
        self.files.map.lock().clone_from(&volume.map);
        self.files.catalog.lock().clone_from(&volume.catalog);
        self.files.newer_members.lock().clone_from(&volume.newer_members);
        self.files.has_log.store(volume.has_log, Ordering::Relaxed);
        self.is_rolled_back.set(true);
    }

    /// Returns the files that heals have kept for good.
    pub(in crate::sim) fn set_aside(&self) -> Vec<Volume> {
        self.set_aside.borrow().clone()
    }

    /// Does what the process of a node does after it has found damage. Succeeds if the node should start again.
    pub(in crate::sim) async fn heal(
        &self,
        config: &Config,
        node: NodeId,
        failure: Failure,
    ) -> Result<(), Failure> {
        let owner = Owner { cluster: config.cluster.id.clone(), node, store: self.store() };
        let new_store = self.random().max(1);
        let unix_ms = self.wall_clock()();
        let damaged =
            DamagedNode::new(config, Some(node), Some(owner), &*self.files, &failure, new_store, unix_ms);
        // The tasks of the stopped node must have ended, and with them its listener.
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while self.disk_references() > 0 {
            assert!(Instant::now() < deadline, "a node that has ended must leave no reference to its disks");
            sleep(Duration::from_millis(5)).await;
        }
        let healed = damaged.wait(config, &*self.transport).await;
        let Healed { store, map, catalog, distrust, .. } =
            healed.map_err(|why| Failure::damaged(format!("{failure}. The node does not heal: {why}")))?;
        if distrust.has_diverged {
            self.set_aside.borrow_mut().push(self.copy_volume());
        }
        self.files
            .damaged_bytes
            .store(self.log.used_bytes() + self.snapshots.used_bytes(), Ordering::Relaxed);
        self.wipe();
        self.store.set(store);
        self.files.write_map_and_catalog(&map, &catalog)
    }
}
