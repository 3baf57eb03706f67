//! Some machines go back to their snapshots, and all boot in any order, with any clocks. Clients use whichever nodes
//! answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::stored::{State, Stored, StoredReplica};
use super::{Rollbacks, SECOND};
use crate::logic::cluster::{CatalogChange, ClusterMap};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::{Op, OpResult, Reply};
use crate::messages::admin::AdminRequest;
use crate::messages::client::{Answer, Consistency, RequestBody};
use crate::node::monitoring::survey::Survey;
use crate::sim::faults::Fault;
use crate::sim::nemesis::Nemesis;
use crate::sim::run::{Broken, RECOVERY};
use crate::sim::trace::{Kind, Who};

const KEPT: &str = "no write disappears that an intact majority had, or that a disk records as committed";
const FRESH: &str = "an intact node that has met a newer membership serves no stale read";
const FRESH_WHEN_RESTORED: &str = "a restored node that has met a newer membership serves no stale read";
const CARRIES_ON: &str = "an intact majority carries on, and redundancy returns";
pub(super) const CHECKS: &[&str] = &[KEPT, FRESH, FRESH_WHEN_RESTORED, CARRIES_ON];

const NONE_NEWER: &str = "reads of a shard are not checked, because no node has a newer membership";
const HEALED_FIRST: &str = "reads of a shard are not checked, because a restored node has healed first";
const REPEATED: &str = "a stale read is accepted, because restored nodes have repeated the change of members";
const NO_MAJORITY: &str = "redundancy need not return, because a shard has no intact majority";
pub(super) const EXEMPTIONS: &[&str] = &[NONE_NEWER, HEALED_FIRST, REPEATED, NO_MAJORITY];

/// How long machines are off while their volumes are restored.
const RESTORE_TIME: Duration = Duration::from_secs(12);

/// What is known before the first machine boots.
struct Outage {
    /// The last map before the outage.
    map: ClusterMap,
    voters: BTreeMap<ShardId, BTreeSet<NodeId>>,
    /// A key of each data shard that no snapshot has.
    markers: BTreeMap<ShardId, String>,
    restored: BTreeSet<NodeId>,
    intact: BTreeSet<NodeId>,
    /// The disks of the restored and the intact nodes.
    disks: BTreeMap<NodeId, Stored>,
}

impl Outage {
    fn replicas(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &StoredReplica)> {
        self.disks.iter().filter_map(move |(node, disk)| Some((*node, disk.get(&shard)?)))
    }

    fn is_mostly_intact(&self, nodes: &BTreeSet<NodeId>) -> bool {
        2 * nodes.intersection(&self.intact).count() > nodes.len()
    }

    fn has_intact_majority(&self, shard: ShardId) -> bool {
        self.is_mostly_intact(&self.voters[&shard]) && self.is_mostly_intact(&self.map.placement(shard).nodes)
    }

    /// Returns the nodes that have the marker of a shard, and a newer membership than all nodes without it.
    fn newer_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        let has_marker =
            |(_, replica): &(NodeId, &StoredReplica)| replica.committed.keys.contains(&self.markers[&shard]);
        let (with, without): (Vec<_>, Vec<_>) = self.replicas(shard).partition(has_marker);
        let is_newer = |(_, replica): &(NodeId, &StoredReplica)| {
            let new = &replica.committed.membership;
            without.iter().map(|(_, other)| &other.logged.membership).all(|old| {
                let is_reborn = new.voters.iter().any(|node| old.birth(*node) != new.birth(*node));
                // Use `voters_since`: a placement that has only added learners so far does not make the voters newer.
                old.placement < replica.committed.voters_since && (old.voters != new.voters || is_reborn)
            })
        };
        with.into_iter().filter(is_newer).map(|(node, _)| node).collect()
    }

    /// For each restored replica of a shard, returns the voters that its membership lacks.
    fn newcomers(&self, shard: ShardId) -> Vec<BTreeSet<NodeId>> {
        let restored = self.replicas(shard).filter(|(node, _)| self.restored.contains(node));
        restored.map(|(_, replica)| &self.voters[&shard] - &replica.logged.membership.voters).collect()
    }

    /// Returns the keys that must be kept.
    fn surviving_keys(&self, acknowledged: &BTreeSet<String>) -> BTreeSet<String> {
        let replicas = self.disks.values().flat_map(|disk| disk.values());
        let mut keys: BTreeSet<String> =
            replicas.flat_map(|replica| replica.committed.keys.clone()).collect();
        for (shard, voters) in &self.voters {
            let is_on_majority = |key: &&String| {
                let holders = self.replicas(*shard).filter(|(node, replica)| {
                    self.intact.contains(node) && voters.contains(node) && replica.logged.keys.contains(*key)
                });
                2 * holders.count() > voters.len()
            };
            keys.extend(acknowledged.iter().filter(is_on_majority).cloned());
        }
        keys
    }
}

impl Rollbacks {
    /// The `lost` nodes stay down. `faults` are injected while the others boot.
    pub(in crate::sim) async fn restore(
        &self,
        lost: &BTreeSet<NodeId>,
        faults: Vec<Fault>,
    ) -> Result<(), Broken> {
        if self.snapshots.borrow().is_empty() {
            return Ok(());
        }
        let outage = self.roll_back(lost).await?;
        let mut required = outage.surviving_keys(&self.acknowledged.take());
        let readers = outage.disks.keys().flat_map(|node| outage.markers.keys().map(|shard| (*node, *shard)));
        let reading = try_join_all(readers.map(|(node, shard)| self.read_at(&outage, node, shard)));
        tokio::select! {
            biased;
            Err(broken) = reading => return Err(broken),
            () = self.boot(&outage, faults) => {}
        }
        required.extend(self.acknowledged.take());

        // The operator switches off the machines that are no longer members, and keeps their disks.
        for node in outage.restored.iter().filter(|node| !outage.map.is_member(**node)) {
            self.cluster.crash(*node);
        }
        let is_survivable = outage.map.all_shards().all(|shard| outage.has_intact_majority(shard));
        if is_survivable {
            self.reach(CARRIES_ON);
            self.follow_advice(&outage, &mut required).await;
            self.eventually(async || self.check_redundant(&outage).await.map(drop)).await?;
        } else {
            self.excuse(NO_MAJORITY);
        }
        self.check_served(&outage).await?;
        self.eventually(async || self.check_kept(&outage, required.clone()).await).await?;
        if is_survivable {
            self.eventually(async || self.clear_alarms(&outage).await).await?;
        }
        Ok(())
    }

    async fn roll_back(&self, lost: &BTreeSet<NodeId>) -> Result<Outage, Broken> {
        let cluster = &self.cluster;
        let markers = self.write_everywhere().await?;
        self.pause(1500).await;
        cluster.wait_for_leader(SECOND).await.ok();
        let voters_of = |shard| (shard, cluster.members(shard).into_iter().flatten().collect());
        let voters = cluster.shards().map(voters_of).collect();
        let map = self.map();
        let snapshots = self.snapshots.take();
        let chosen = self.choose(&snapshots);
        let mut restored: BTreeSet<NodeId> = chosen.volumes.keys().copied().collect();
        match self.draw(6) {
            0 | 1 => restored = [self.choose(restored)].into(),
            2 | 3 => restored = &restored & &self.choose(chosen.map.groups.values()).nodes,
            4 => restored.retain(|_| self.draw(2) == 0),
            _ => {}
        }
        restored.retain(|node| !lost.contains(node) || !map.is_member(*node));
        if self.draw(4) > 0 {
            cluster.crash_all();
        }
        let has_different_ages = self.draw(3) == 0;
        for node in &restored {
            let own = snapshots.iter().filter(|snapshot| snapshot.volumes.contains_key(node));
            let snapshot = if has_different_ages { self.choose(own) } else { chosen };
            cluster.watch().fault(Who::Node(*node), format!("its volume goes back to {:?}", snapshot.at));
            cluster.watch().happened("rollback", snapshot.at..Duration::MAX);
            cluster.crash(*node);
            // The node forgets entries and votes that it has acknowledged.
            cluster.watch().stop_checking_replicas();
            cluster.machine(*node).restore_volume(&snapshot.volumes[node]);
        }
        sleep(RESTORE_TIME).await;
        let mut intact: BTreeSet<NodeId> = cluster.nodes().into_iter().collect();
        intact.retain(|node| map.is_member(*node) && !restored.contains(node) && !lost.contains(node));
        let disks = intact.union(&restored).map(|node| (*node, self.read_disk(*node))).collect();
        Ok(Outage { map, voters, markers, restored, intact, disks })
    }

    async fn boot(&self, outage: &Outage, faults: Vec<Fault>) {
        let cluster = &self.cluster;
        let mut order: Vec<NodeId> =
            outage.disks.keys().copied().filter(|node| !cluster.is_up(*node)).collect();
        self.random.borrow_mut().shuffle(&mut order);
        match self.draw(4) {
            0 | 1 => order.sort_by_key(|node| outage.intact.contains(node)),
            2 => order.sort_by_key(|node| outage.restored.contains(node)),
            _ => {}
        }
        let longest_ms = self.choose([1, 1000, 4000]);
        let nemesis = Nemesis::new(cluster, faults);
        nemesis.leave_alone(cluster.nodes().into_iter().filter(|node| !cluster.is_up(*node)));
        let booting = async {
            for node in order {
                cluster.watch().note(Who::Node(node), Kind::Heal, "boots".to_owned());
                self.set_any_clock(node);
                nemesis.boot(node);
                if longest_ms > 1 && self.draw(2) == 0 {
                    self.use_node(outage, node).await;
                }
                self.pause(longest_ms).await;
            }
            sleep(SECOND).await;
        };
        nemesis.run_during(booting).await;
        for node in outage.restored.iter().take(2) {
            self.use_node(outage, *node).await;
        }
        sleep(7 * SECOND).await;
    }

    /// Writes to the cluster that a node belongs to, if that works.
    async fn use_node(&self, outage: &Outage, node: NodeId) {
        let client = self.client_of([node], 2 * SECOND).await;
        for shard in self.sharding().all() {
            for _ in 0..self.choose([1, 3, 30]) {
                if self.write(&client, shard).await.is_err() {
                    break;
                }
            }
        }
        let cluster = &self.cluster;
        let is_unnoticed = outage.disks.keys().all(|node| cluster.machine(*node).set_aside().is_empty());
        if is_unnoticed && outage.intact.iter().all(|node| !cluster.is_up(*node)) {
            // Each call makes a new map, so that of the restored nodes may get the higher number.
            for _ in 0..self.choose([0, 0, 1, 12]) {
                if client.change_catalog(0, CatalogChange::ClearAlarms).await.is_err() {
                    break;
                }
            }
        }
    }

    /// Keeps reading the marker at a node, once it has met a newer one.
    async fn read_at(&self, outage: &Outage, node: NodeId, shard: ShardId) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let newer = outage.newer_nodes(shard);
        if newer.is_empty() {
            self.excuse(NONE_NEWER);
            return Ok(());
        }
        let newcomers = outage.newcomers(shard);
        let has_no_newcomer = newcomers.iter().any(BTreeSet::is_empty);
        let needs_no_intact_node = newcomers.iter().any(|nodes| nodes.is_subset(&outage.restored));
        let stores = || Vec::from_iter(outage.restored.iter().map(|node| cluster.machine(*node).store()));
        let first_stores = stores();
        let knows_placement = |node: &NodeId| {
            let map = cluster.router(*node).and_then(|router| router.map());
            map.is_some_and(|map| map.placement(shard) == outage.map.placement(shard))
        };
        let mut may_repeat_change = false;
        while needs_no_intact_node && newer.iter().all(|node| !cluster.is_up(*node)) {
            // After a heal among the restored nodes, their membership is the newer one.
            if has_no_newcomer && stores() != first_stores {
                self.excuse(HEALED_FIRST);
                return Ok(());
            }
            // A snapshot may have the newer map already, or a node without a replica may bring it.
            may_repeat_change |= outage.restored.iter().any(knows_placement);
            sleep(SECOND / 20).await;
        }
        let op = Op::Get { key: outage.markers[&shard].clone().into() };
        let read = RequestBody::Read { op, consistency: Consistency::Replica, wait_ms: 0 };
        let mut has_met = newer.contains(&node);
        loop {
            // The answer shows that the node has processed what the newer one has sent before.
            for other in &newer {
                let greeting = RequestBody::Admin(AdminRequest::Integrity);
                has_met = has_met || cluster.ask(*other, node, shard, greeting).await.is_some();
            }
            if has_met && let Some(response) = cluster.ask(node, node, shard, read.clone()).await {
                let is_stale =
                    matches!(response.result, Ok(Answer::Kv(Reply { result: OpResult::Record(None), .. })));
                if is_stale && may_repeat_change && self.has_repeated_change(outage, shard) {
                    self.excuse(REPEATED);
                    return Ok(());
                }
                let rule = if outage.restored.contains(&node) { FRESH_WHEN_RESTORED } else { FRESH };
                self.reach(rule);
                if is_stale {
                    return Err((rule, format!("{node} lacks a key of {shard} that {newer:?} have")));
                }
            }
            self.pause(1000).await;
        }
    }

    /// Whether the restored nodes have followed the last placement in their own history. The other side is then no
    /// longer newer, and the majority of the voters carries on.
    fn has_repeated_change(&self, outage: &Outage, shard: ShardId) -> bool {
        let placement = outage.map.placement(shard).number;
        let mut replicas = outage.restored.iter().filter_map(|node| self.read_disk(*node).remove(&shard));
        replicas.any(|replica| {
            let State { keys, membership, .. } = replica.logged;
            membership.placement >= placement && !keys.contains(&outage.markers[&shard])
        })
    }

    /// Empties the directories for which the status advises that. The operator keeps their files.
    async fn follow_advice(&self, outage: &Outage, required: &mut BTreeSet<String>) {
        let problems = self.status(&outage.map).await.problems();
        for node in outage.disks.keys() {
            let advice = format!("Stop {node}, move its data directory aside");
            if problems.iter().any(|problem| problem.contains(&advice)) {
                self.cluster.watch().note(Who::Node(*node), Kind::Heal, advice);
                forget_keys_of(&self.read_disk(*node), required);
                self.start_emptied(*node);
            }
        }
    }

    async fn check_redundant(&self, outage: &Outage) -> Result<Survey, Broken> {
        let survey = self.status(&outage.map).await;
        for (shard, health) in &survey.health.shards {
            for (node, state) in &health.replicas {
                let should_vote = outage.disks.contains_key(node) && outage.voters[shard].contains(node);
                if should_vote && state.is_err() {
                    return Err((
                        CARRIES_ON,
                        format!("{shard} on {node} is {state:?}: {:?}", survey.problems()),
                    ));
                }
            }
        }
        Ok(survey)
    }

    async fn check_served(&self, outage: &Outage) -> Result<(), Broken> {
        for (shard, marker) in &outage.markers {
            // An intact node may have to stop because of another of its shards.
            let voters = &outage.voters[shard];
            let mut neighbours = outage.voters.iter().filter(|(_, others)| !others.is_disjoint(voters));
            if outage.has_intact_majority(*shard) && neighbours.all(|(it, _)| outage.has_intact_majority(*it))
            {
                let found = self.client_of(voters & &outage.intact, RECOVERY).await.get(marker.clone()).await;
                if !matches!(found, Ok(Some(_))) {
                    return Err((CARRIES_ON, format!("a read of {shard} gives {found:?}")));
                }
            }
        }
        Ok(())
    }

    async fn check_kept(&self, outage: &Outage, mut missing: BTreeSet<String>) -> Result<(), Broken> {
        if !missing.is_empty() {
            self.reach(KEPT);
        }
        let survey = self.status(&outage.map).await;
        let problems = survey.problems();
        for node in outage.disks.keys() {
            let name = node.to_string();
            let is_named = problems.iter().any(|text| text.split([' ', ',', ';']).any(|word| word == name));
            let mut disk = self.read_disk(*node);
            if is_named {
                for volume in self.cluster.machine(*node).set_aside() {
                    forget_keys_of(&self.read_volume(*node, &volume), &mut missing);
                }
            } else if outage.map.is_member(*node) {
                // The store is what the leader has. A shard without a leader is a problem in the status.
                disk.retain(|shard, _| {
                    survey.health.shards[shard].leader.is_none_or(|leader| leader == *node)
                });
            }
            forget_keys_of(&disk, &mut missing);
        }
        if missing.is_empty() {
            Ok(())
        } else {
            Err((KEPT, format!("{missing:?} are gone; the status says {problems:?}")))
        }
    }

    async fn clear_alarms(&self, outage: &Outage) -> Result<(), Broken> {
        let survey = self.check_redundant(outage).await?;
        let should_answer = |node: NodeId| outage.disks.contains_key(&node) && !self.has_left(outage, node);
        let is_silent = survey.asked.iter().any(|it| it.answer.is_err() && should_answer(it.node));
        if !is_silent && survey.integrity.values().all(|integrity| integrity.alarms.is_empty()) {
            return Ok(());
        }
        let client = self.client_of(outage.intact.iter().copied(), SECOND).await;
        let cleared = client.change_catalog(0, CatalogChange::ClearAlarms).await;
        // An alarm whose cause remains is raised again.
        sleep(SECOND).await;
        Err((CARRIES_ON, format!("after {:?}, the status says {:?}", cleared.map(drop), survey.problems())))
    }

    /// Whether an intact node knows that `node` was removed. A removal can complete during the outage.
    fn has_left(&self, outage: &Outage, node: NodeId) -> bool {
        let mut maps = outage.intact.iter().filter_map(|other| self.cluster.machine(*other).files.map());
        maps.any(|map| map.is_removed(node))
    }
}

fn forget_keys_of(disk: &Stored, keys: &mut BTreeSet<String>) {
    keys.retain(|key| disk.values().all(|replica| !replica.logged.keys.contains(key)));
}
