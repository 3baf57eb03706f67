//! A run in which the memory and the disk of nodes shrink and grow, at a restart or while they run, and clients fill
//! and empty the store. Three rules hold:
//!
//! * Each write is acknowledged, or refused with the limit that it exceeds.
//! * Deletes, compactions, revocations and changes of the cluster work under any limit, unless a disk is full.
//! * After deletes, the store takes puts again.
//!
//! `room`: the limits of a node. `writes`: the clients. `readers`: the slow clients with which some runs end.

mod readers;
mod room;
mod writes;

use std::time::Duration;

use tokio::time::Instant;

use self::room::Room;
pub(super) use self::room::draw_memory;
use self::writes::{SPACE_DETECTION_TIME, Writes};
use super::cluster::{Cluster, ClusterOptions};
use super::etcd::open_port;
use super::faults::Fault;
use super::run::{Broken, LIVENESS, Outcome, RECOVERY, RunPlan};
use super::trace::Who;
use crate::logic::ids::NodeId;

/// The faults of this scenario.
const FAULTS: [Fault; 3] = [Fault::Crash, Fault::Power, Fault::FullDisk];

struct Operator {
    cluster: Cluster,
    random: fastrand::Rng,
    kinds: Vec<Fault>,
    /// The limits of each node, in the order of their IDs.
    rooms: Vec<Room>,
    /// Until then, a node may believe that its disk is still full.
    noticed_at: Instant,
    writes: Writes,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let kinds = plan.faults.all_among(&FAULTS, &mut random);
    let cluster = Cluster::start(options(plan, &mut random));
    let writes = Writes::start(&cluster, plan.clients, random.fork()).await;
    let rooms = vec![Room::AMPLE; cluster.nodes().len()];
    let mut operator = Operator { cluster, random, kinds, rooms, noticed_at: Instant::now(), writes };
    let result = operator.run(plan.duration).await;
    operator.cluster.watch().check(result);
    Outcome::finish(&operator.cluster, operator.kinds)
}

/// All sizes are small, so that a run can fill them.
fn options(plan: &RunPlan, random: &mut fastrand::Rng) -> ClusterOptions {
    let mut options = plan.cluster_options(plan.seed, if random.u8(..3) == 0 { 1 } else { plan.nodes });
    let config = &mut options.config;
    config.storage.segment_bytes = 1 << 20;
    config.storage.snapshot_after_log_bytes = [256 << 10, 4 << 20][random.usize(..2)];
    config.internal.max_uncommitted_bytes = 256 << 10;
    config.internal.snapshot_chunk_bytes = 64 << 10;
    config.limits.max_store_bytes = 3 << 20;
    options
}

impl Operator {
    async fn run(&mut self, duration: Duration) -> Result<(), Broken> {
        self.wait_for_leaders().await?;
        let end = Instant::now() + duration;
        while Instant::now() < end && !self.cluster.watch().is_violated() {
            let has_full_disk = self.rooms.iter().any(Room::may_fill_up) || Instant::now() < self.noticed_at;
            match self.random.u8(..12) {
                0..3 => self.change_limits(false).await?,
                3..5 => self.change_limits(true).await?,
                5..8 => self.writes.fill().await?,
                8..10 => self.writes.free_some(has_full_disk).await?,
                10 if self.rooms.iter().all(Room::suffices) => self.writes.empty_and_put().await?,
                _ => self.cluster.run_for(Duration::from_millis(self.random.u64(..6000))).await,
            }
        }
        for node in self.cluster.nodes() {
            self.set_room(node, Room { quota: self.room(node).quota, ..Room::AMPLE });
        }
        self.writes.check_keys().await?;
        self.writes.empty_and_put().await?;
        if self.random.bool() { self.read_slowly().await } else { Ok(()) }
    }

    /// Restarts the nodes with little memory and an etcd port, and lets slow clients read from one of them.
    async fn read_slowly(&mut self) -> Result<(), Broken> {
        for node in self.cluster.nodes() {
            self.set_room(node, Room { memory: 128 << 20, ..Room::AMPLE });
            self.cluster.kill(node, false);
            self.cluster.start_node_with(node, &|config| {
                open_port(config);
                // The history must have room for all that the watchers read.
                config.limits.max_store_bytes = 64 << 20;
            });
        }
        self.wait_for_leaders().await?;
        self.cluster.run_for(SPACE_DETECTION_TIME).await;
        readers::run(&self.cluster, &mut self.random).await
    }

    fn room(&self, node: NodeId) -> Room {
        self.rooms[node.0 as usize - 1]
    }

    fn set_room(&mut self, node: NodeId, room: Room) {
        if std::mem::replace(&mut self.rooms[node.0 as usize - 1], room).may_fill_up() {
            self.noticed_at = Instant::now() + SPACE_DETECTION_TIME / 2;
        }
        room.apply(self.cluster.machine(node));
        self.writes.are_disks_full =
            self.rooms.iter().filter(|room| room.is_full()).count() > self.rooms.len() / 2;
        self.writes.is_any_disk_full = self.rooms.iter().any(Room::is_full);
    }

    /// Gives one node or all other limits.
    async fn change_limits(&mut self, restarts: bool) -> Result<(), Broken> {
        let loses_power = self.kinds.contains(&Fault::Power) && self.random.bool();
        let restarts = restarts && (loses_power || self.kinds.contains(&Fault::Crash));
        let mut nodes = self.cluster.nodes();
        if self.random.bool() {
            nodes = Vec::from_iter(self.random.choice(nodes));
        }
        let change = Room::draw_change(restarts, self.kinds.contains(&Fault::FullDisk), &mut self.random);
        for node in nodes {
            let room = self.room(node).with(change);
            let when = if restarts { "restarts with" } else { "now has" };
            self.cluster.watch().fault(Who::World, format!("{node} {when} {room}"));
            self.set_room(node, room);
            if restarts {
                self.cluster.kill(node, loses_power);
                self.cluster.start_node_with(node, &|config| config.node.max_disk_bytes = room.quota);
            }
        }
        if restarts {
            self.wait_for_leaders().await?;
        }
        Ok(())
    }

    async fn wait_for_leaders(&self) -> Result<(), Broken> {
        self.cluster.wait_for_leader(RECOVERY).await.map(drop).map_err(|what| (LIVENESS, what))
    }
}
