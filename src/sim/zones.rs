//! The scenario `zones`: an operator drains and replaces nodes in three zones, of which each has a spare at first. Some
//! nodes die for good. After each step, a zone fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::run::{Broken, Outcome, PROGRESS, RECOVERY, RunPlan};
use super::trace::Who;
use crate::client::Client;
use crate::logic::cluster::{ClusterChange, ClusterMap};
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::logic::kv::op::Op;
use crate::node::monitoring::cluster_status::ask_statuses;
use crate::node::monitoring::survey::Survey;

const SPREADS: &str = "a drain keeps majorities out of single zones if it can";
const RESTS: &str = "a drained node gets replicas only from a change that names it";
const NAMED: &str = "the status names exactly the zones whose loss stops a shard";

const ZONES: [&str; 3] = ["east", "north", "west"];
const STEPS: u64 = 4;
const SECOND: Duration = Duration::from_secs(1);

/// A shard that answers no read for this time has stopped.
const PATIENCE: Duration = Duration::from_secs(5);

struct Run {
    cluster: Cluster,
    operator: Client,
    random: Rng,
    zones: BTreeMap<NodeId, &'static str>,
    dead: Option<NodeId>,
    drained: BTreeSet<NodeId>,
}

pub(super) async fn run(plan: &RunPlan, mut random: Rng) -> Outcome {
    let shards = plan.shards.unwrap_or_else(|| random.u32(1..=2));
    let sizes: &[usize] = match random.u8(..3) {
        0 => &[5],
        1 if shards > 1 => &[3, 3],
        _ => &[3],
    };
    let groups: Vec<GroupId> = (1..).zip(sizes).flat_map(|(id, size)| vec![GroupId(id); *size]).collect();
    let mut options = plan.cluster_options(random.u64(..), groups.len() as u64);
    options.groups = groups;
    options.spares = ZONES.len() as u64 + STEPS;
    options.config.cluster.shards = shards;
    let cluster = Cluster::start(options);
    let operator = cluster.client_with_deadline("operator", RECOVERY).await;
    let mut run =
        Run { cluster, operator, random, zones: BTreeMap::new(), dead: None, drained: BTreeSet::new() };
    let result = run.execute().await;
    run.cluster.watch().check(result);
    Outcome::finish(&run.cluster, Vec::new())
}

impl Run {
    async fn execute(&mut self) -> Result<(), Broken> {
        for (node, zone) in self.cluster.nodes().into_iter().zip(ZONES.into_iter().cycle()) {
            self.restart_in(node, zone);
        }
        self.cluster.wait_for_leader(RECOVERY).await.map_err(|what| (PROGRESS, what))?;
        let mut zones = ZONES;
        self.random.shuffle(&mut zones);
        for zone in zones {
            self.join(zone, None).await?;
        }
        for _ in 0..STEPS {
            let map = self.settle().await?;
            self.take_step(&map).await?;
            let map = self.settle().await?;
            self.lose_zone(&map).await?;
        }
        Ok(())
    }

    fn choose<T>(&mut self, items: impl IntoIterator<Item = T>) -> T {
        self.random.choice(Vec::from_iter(items)).expect("there is something to choose")
    }

    /// Later starts have no label, so the cluster must remember it.
    fn restart_in(&mut self, node: NodeId, zone: &'static str) {
        self.zones.insert(node, zone);
        self.cluster.crash(node);
        self.cluster.start_node_with(node, &|config| config.member.zone = zone.to_owned());
    }

    async fn join(&mut self, zone: &'static str, replace: Option<NodeId>) -> Result<(), Broken> {
        let node = self.cluster.join(&self.operator, replace).await;
        self.restart_in(node.ok_or((PROGRESS, "a node cannot join".to_owned()))?, zone);
        Ok(())
    }

    async fn change(&self, change: ClusterChange) -> Result<ClusterMap, Broken> {
        self.cluster.watch().fault(Who::World, format!("{change:?}"));
        let changed = self.operator.change_cluster(change.clone()).await;
        changed.map_err(|error| (PROGRESS, format!("{change:?} fails: {error}")))
    }

    async fn take_step(&mut self, map: &ClusterMap) -> Result<(), Broken> {
        let shard = ShardId(self.random.u32(1..=map.shards));
        let group = map.group_of(shard).expect("each shard has an owner");
        let node = self.choose(map.replicas(shard));
        match self.random.u8(..8) {
            0 => {
                let with = self.choose(self.candidates(map, group));
                self.change(ClusterChange::Replace { group, node, with }).await?;
                self.drained.remove(&with);
            }
            1 => {
                let zone = self.choose(ZONES);
                self.cluster.watch().fault(Who::Node(node), format!("is replaced by a new node in {zone}"));
                self.join(zone, Some(node)).await?;
            }
            2 if self.dead.is_none() => {
                let victim = self.choose(map.members().map(|(node, _)| node));
                self.cluster.watch().fault(Who::Node(victim), "dies for good".to_owned());
                self.cluster.crash(victim);
                self.dead = Some(victim);
            }
            _ => {
                let map = self.provide_spare(map, node).await?;
                self.drain(&map, node).await?;
            }
        }
        Ok(())
    }

    /// Adds a node if only drained ones could take the replicas of `node`, as the refusal of such a drain advises.
    async fn provide_spare(&mut self, map: &ClusterMap, node: NodeId) -> Result<ClusterMap, Broken> {
        let has_spare = |group| self.candidates(map, group).iter().any(|other| !self.drained.contains(other));
        if map.groups_of(node).all(has_spare) {
            return Ok(map.clone());
        }
        let zone = self.choose(ZONES);
        self.join(zone, None).await?;
        self.settle().await
    }

    /// Returns the running nodes that can join a group.
    fn candidates(&self, map: &ClusterMap, group: GroupId) -> Vec<NodeId> {
        let excludes = |own: GroupId| own == group || ![own, group].contains(&GroupId::SYSTEM);
        let can_join = |node: &NodeId| self.dead != Some(*node) && !map.groups_of(*node).any(excludes);
        map.members().map(|(node, _)| node).filter(can_join).collect()
    }

    fn is_spread(&self, nodes: &BTreeSet<NodeId>) -> bool {
        ZONES
            .iter()
            .all(|zone| 2 * nodes.iter().filter(|node| self.zones[node] == *zone).count() < nodes.len())
    }

    async fn drain(&mut self, before: &ClusterMap, node: NodeId) -> Result<(), Broken> {
        let is_fresh = |other: &NodeId| !self.drained.contains(other);
        let after = self.change(ClusterChange::Drain { node, shrink: false }).await?;
        if let Some(chosen) = self.drained.iter().find(|drained| after.groups_of(**drained).next().is_some())
        {
            return Err((RESTS, format!("the drain of {node} has chosen {chosen}")));
        }
        for group in before.groups_of(node).filter(|group| !self.is_spread(&after.groups[group].nodes)) {
            let is_better =
                |other: &NodeId| self.is_spread(&(&before.groups[&group].nodes ^ &[node, *other].into()));
            if let Some(better) = self.candidates(before, group).into_iter().filter(is_fresh).find(is_better)
            {
                return Err((
                    SPREADS,
                    format!("{group} does not get {better}; the zones are {:?}", self.zones),
                ));
            }
        }
        self.drained.insert(node);
        Ok(())
    }

    /// Waits until the replicas have moved, and returns the map.
    async fn settle(&self) -> Result<ClusterMap, Broken> {
        let end = Instant::now() + RECOVERY;
        let is_placed = |shard| {
            self.cluster.is_led(shard) && self.cluster.members(shard) == [self.cluster.replicas(shard)]
        };
        sleep(SECOND).await;
        while !self.cluster.shards().all(is_placed) {
            if Instant::now() > end {
                return Err((PROGRESS, "the replicas do not move".to_owned()));
            }
            sleep(SECOND / 10).await;
        }
        // Meanwhile new nodes report their zones, and replaced ones are removed.
        sleep(3 * SECOND).await;
        self.operator.cluster_at(u64::MAX).await.map_err(|error| (PROGRESS, error.to_string()))
    }

    async fn lose_zone(&mut self, map: &ClusterMap) -> Result<(), Broken> {
        let client = self.operator.with_deadline(SECOND).failing_fast();
        let survey = Survey::of(ask_statuses(&client, map).await, Some(map)).complete(&client).await;
        let status = [survey.problems(), survey.notes()].concat();
        let zone = self.choose(ZONES);
        let is_named = survey.needed_zones().contains(zone);
        if is_named && !status.iter().any(|line| line.contains(zone)) {
            return Err((NAMED, format!("no message names {zone}: {status:?}")));
        }

        let mut victims: Vec<NodeId> = map.members().map(|(node, _)| node).collect();
        victims.retain(|node| self.zones[node] == zone && self.dead != Some(*node));
        self.cluster.watch().fault(Who::World, format!("zone {zone} loses power"));
        victims.iter().for_each(|node| self.cluster.lose_power(*node));
        let client = self.operator.with_deadline(PATIENCE);
        // Only the leader of the system shard answers this.
        let mut has_stopped = client.cluster_at(u64::MAX).await.is_err();
        for shard in (1..=map.shards).map(ShardId) {
            has_stopped =
                has_stopped || client.with_shard(shard).read(Op::Leases { after: None }).await.is_err();
        }
        if has_stopped != is_named {
            let effect = if has_stopped { "a shard" } else { "no shard" };
            return Err((NAMED, format!("the loss of {zone} stops {effect}, but the status was {status:?}")));
        }
        victims.into_iter().for_each(|node| self.cluster.start_node(node));
        Ok(())
    }
}
