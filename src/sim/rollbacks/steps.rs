//! The steps of the operator between the snapshots and the rollback. Each must free its disk space, without an alarm.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::{Rollbacks, SECOND};
use crate::logic::cluster::{ClusterChange, Distrust};
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::node::config::ClusterNode;
use crate::node::platform::environment::NodeFiles;
use crate::sim::cluster::address;
use crate::sim::returns::recover;
use crate::sim::run::{Broken, PROGRESS, RECOVERY};
use crate::sim::trace::Who;

pub(super) const ORDINARY: &str = "an ordinary step deletes the old replicas, and raises no alarm";
pub(super) const RECOVERED: &str = "the invariants of the replicas end before the rollback, with a recovery";

#[derive(Clone, Copy, Debug)]
enum Step {
    Grow,
    Shrink,
    Replace,
    Drain,
    Heal,
    Move,
    Recover,
    Reboot,
}

impl Rollbacks {
    pub(super) async fn change_cluster(&self) -> Result<(), Broken> {
        for _ in 0..=self.draw(3) {
            self.write_everywhere().await?;
            self.pause(1500).await;
            self.take_snapshot(&BTreeSet::new());
            self.take_step().await?;
            if self.draw(4) == 0 {
                self.pause(60).await;
                self.take_snapshot(&BTreeSet::new());
            }
            self.eventually(async || self.check_settled().await).await?;
        }
        Ok(())
    }

    async fn take_step(&self) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let map = self.map();
        let shard = self.choose(self.sharding().all());
        let group = map.group_of(shard).expect("each shard has an owner");
        let node = self.choose(map.replicas(shard));
        let size = map.replicas(shard).count();
        let mut steps = vec![Step::Grow, Step::Replace, Step::Drain, Step::Reboot];
        if map.groups.values().all(|group| group.nodes.len() > 2) {
            steps.extend([Step::Shrink, Step::Heal]);
        } else {
            steps.extend([Step::Grow; 4]);
        }
        if map.groups.contains_key(&GroupId(2)) {
            steps.extend([Step::Move; 6]);
        } else if self.can_recover() {
            steps.push(Step::Recover);
        }
        let step = self.choose(steps);
        cluster.watch().fault(Who::Node(node), format!("the operator's step is {step:?}"));

        let client = self.client_of(cluster.nodes(), RECOVERY).await;
        let change = async |change: ClusterChange| {
            let changed = client.change_cluster(change.clone()).await;
            changed.map(drop).map_err(|error| (PROGRESS, format!("{change:?} fails: {error}")))
        };
        let join = async |replace| {
            cluster.join(&client, replace).await.ok_or((PROGRESS, "a node cannot join".to_owned()))
        };
        match step {
            Step::Grow => {
                for _ in 0..if size == 1 { 2 } else { 1 } {
                    let added = join(None).await?;
                    for group in map.groups_of(node) {
                        change(ClusterChange::Extend { group, node: added }).await?;
                    }
                }
            }
            Step::Shrink => change(ClusterChange::Drain { node, shrink: true }).await?,
            Step::Replace => drop(join(Some(node)).await?),
            Step::Drain => {
                join(None).await?;
                self.eventually(async || change(ClusterChange::Drain { node, shrink: false }).await).await?;
            }
            Step::Heal => {
                cluster.crash(node);
                let distrust = Distrust { cause: "injected damage".to_owned(), ..Distrust::default() };
                cluster.machine(node).files.write_distrust(Some(&distrust)).expect("no fault is planned");
                cluster.start_node(node);
            }
            Step::Move => change(ClusterChange::Move { shard, to: GroupId(3 - group.0) }).await?,
            Step::Recover => self.recover().await?,
            Step::Reboot => {
                cluster.crash_all();
                for (node, _) in map.members() {
                    self.set_any_clock(node);
                    cluster.start_node(node);
                }
            }
        }
        // The map reaches a disk a moment later.
        sleep(SECOND / 100).await;
        Ok(())
    }

    /// Whether there are several nodes, and each has all shards.
    pub(in crate::sim) fn can_recover(&self) -> bool {
        let map = self.map();
        let nodes = map.members().count();
        nodes > 1 && map.all_shards().all(|shard| map.replicas(shard).count() == nodes)
    }

    /// Recovers the cluster from one node, and waits until the others have returned with empty directories.
    pub(in crate::sim) async fn recover(&self) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let nodes = cluster.replicas(ShardId(1));
        let survivor = *self.choose(&nodes);
        cluster.crash_all();
        // The survivor may lack committed entries, and begins a new history.
        cluster.watch().stop_checking_replicas();
        self.excuse(RECOVERED);
        recover(cluster, cluster.machine(survivor), survivor)?;
        cluster.start_node(survivor);
        for node in nodes.into_iter().filter(|node| *node != survivor) {
            self.start_emptied(node);
        }
        self.eventually(async || self.check_settled().await).await
    }

    /// Empties the directory of a node, and starts it with a configuration that lists all nodes.
    pub(super) fn start_emptied(&self, node: NodeId) {
        let cluster = &self.cluster;
        cluster.crash(node);
        cluster.machine(node).wipe();
        let entry = |id| ClusterNode { id, address: address(id), ..ClusterNode::default() };
        cluster.start_node_with(node, &|config| {
            config.cluster.nodes = cluster.nodes().into_iter().map(entry).collect();
        });
    }

    /// Makes the wall clock of a machine right, unset, or eight hours fast.
    pub(in crate::sim) fn set_any_clock(&self, node: NodeId) {
        let now = self.cluster.watch().now();
        let time = self.choose([now, now, Duration::ZERO, now + 8 * 3600 * SECOND]);
        self.cluster.machine(node).set_wall_clock(time);
    }

    async fn check_settled(&self) -> Result<(), Broken> {
        self.reach(ORDINARY);
        let map = self.map();
        let survey = self.status(&map).await;
        if let Some(problem) = survey.problems().pop() {
            return Err((ORDINARY, problem));
        }
        if let Some(shard) =
            map.all_shards().find(|it| self.cluster.members(*it) != [map.placement(*it).nodes])
        {
            return Err((ORDINARY, format!("{shard} has not moved")));
        }
        for node in self.cluster.nodes() {
            let stored = self.read_disk(node);
            if let Some(shard) = stored.keys().find(|shard| !map.placement(**shard).nodes.contains(&node)) {
                return Err((ORDINARY, format!("{node} still has {shard}")));
            }
        }
        Ok(())
    }
}
