//! A cluster with small limits, and how they are drawn.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::failed;
use crate::client::Client;
use crate::logic::capacity::Capacity;
use crate::logic::ids::{GroupId, NodeId};
use crate::sim::cluster::Cluster;
use crate::sim::etcd::open_port;
use crate::sim::run::{Broken, RECOVERY, RunPlan};

/// The name of the etcd port, if it has one.
pub(super) const PORT: &str = "etcd";

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The memory of a small node without its stores and their logs.
const BASE_MEMORY: u64 = 72 * MIB;

/// What limits the stores.
#[derive(Clone, Copy, Debug)]
enum Space {
    /// The memory has space for about this many bytes.
    Memory(u64),
    /// `node.max_disk_bytes`.
    Disk(u64),
    /// `limits.max_store_bytes`.
    Setting(u64),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) shards: u32,
    /// The number of nodes in each of the replica groups.
    nodes: u64,
    pub(super) groups: u64,
    space: Space,
    max_key_bytes: u64,
    max_value_bytes: u64,
    max_leases: u64,
    pub(super) has_port: bool,
    is_port_named: bool,
}

impl Settings {
    pub(super) fn draw(shards: u32, nodes: u64, random: &mut fastrand::Rng) -> Settings {
        let space = match random.u8(..10) {
            0 => Space::Disk(random.u64(6 * MIB..8 * MIB)),
            1 if shards <= 2 => Space::Setting(MIB),
            _ => Space::Memory(random.u64(100 * KIB..MIB)),
        };
        let nodes = if random.u8(..4) == 0 { nodes } else { 1 };
        Settings {
            shards,
            nodes,
            groups: if shards > 1 && nodes == 1 && random.u8(..4) == 0 { 2 } else { 1 },
            space,
            max_key_bytes: 4 * KIB,
            max_value_bytes: MIB,
            max_leases: [3, 1000][random.usize(..2)],
            has_port: random.bool(),
            is_port_named: shards > 1,
        }
    }

    /// Returns the settings of a cluster with another number of shards. Often its space is almost the same.
    pub(super) fn draw_successor(self, nodes: u64, random: &mut fastrand::Rng) -> Settings {
        let others: Vec<u32> = [1, 2, 4, 8].into_iter().filter(|shards| *shards != self.shards).collect();
        let drawn = Settings::draw(others[random.usize(..others.len())], nodes, random);
        let space = match self.space {
            _ if random.u8(..4) == 0 => drawn.space,
            Space::Memory(bytes) => Space::Memory(bytes / 100 * random.u64(70..140)),
            same => same,
        };
        let mut rarely = |low: u64, usual: u64| if random.u8(..12) == 0 { low } else { usual };
        Settings {
            space,
            max_key_bytes: rarely(100, self.max_key_bytes),
            max_value_bytes: rarely(20 * KIB, self.max_value_bytes),
            max_leases: rarely(1, self.max_leases),
            has_port: self.has_port,
            is_port_named: true,
            ..drawn
        }
    }
}

/// A cluster that ends when this is dropped.
pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) client: Client,
    pub(super) settings: Settings,
}

impl Site {
    pub(super) async fn start(plan: &RunPlan, settings: Settings, is_closed: bool, seed: u64) -> Site {
        let mut options = plan.cluster_options(seed, settings.nodes * settings.groups);
        options.groups = (0..options.nodes).map(|at| GroupId(1 + (at / settings.nodes) as u32)).collect();
        let config = &mut options.config;
        config.cluster.shards = settings.shards;
        config.restore.start_closed = is_closed;
        config.storage.snapshot_after_log_bytes = 256 * KIB;
        config.internal.snapshot_chunk_bytes = 64 << 10;
        config.limits.max_key_bytes = settings.max_key_bytes;
        config.limits.max_value_bytes = settings.max_value_bytes;
        config.limits.max_leases = settings.max_leases;
        if settings.has_port {
            open_port(config);
            config.etcd.name = if settings.is_port_named { PORT.to_owned() } else { String::new() };
        }
        let mut memory = u64::MAX;
        match settings.space {
            Space::Memory(bytes) => {
                let logs = 2 * u64::from(settings.shards) * config.internal.max_uncommitted_bytes;
                memory = BASE_MEMORY + logs + bytes / 2 * 5;
            }
            Space::Disk(bytes) => config.node.max_disk_bytes = bytes,
            Space::Setting(bytes) => config.limits.max_store_bytes = bytes,
        }
        // Other scenarios check the replicas, which takes most of their time.
        let cluster = Cluster::start_unobserved(options);
        cluster.nodes().into_iter().for_each(|node| cluster.machine(node).limit_memory(memory));
        let client = cluster.client_with_deadline("operator", RECOVERY).await;
        let is_founded = |node| cluster.router(node).is_some_and(|router| router.map().is_some());
        let deadline = Instant::now() + RECOVERY;
        // If that takes too long, the first request fails.
        while !cluster.nodes().into_iter().all(is_founded) && Instant::now() < deadline {
            sleep(Duration::from_millis(20)).await;
        }
        Site { cluster, client, settings }
    }

    /// Returns the capacity of the first node, with the lowest limits among its shards.
    pub(super) async fn capacity(&self) -> Result<Capacity, Broken> {
        self.client.load_statuses().await.map_err(failed)?;
        let status = self.client.status(NodeId(1)).await.map_err(failed)?;
        let of_data = status.shards.iter().filter(|it| it.shard.0 > 0).filter_map(|it| it.capacity);
        let least = of_data.min_by_key(|it| (it.max_key_bytes, it.max_value_bytes));
        least.ok_or_else(|| failed("n1 reports no capacity"))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.cluster.crash_all();
    }
}
