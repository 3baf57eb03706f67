//! Asks all nodes for their status and integrity, and puts their health into words, for `quorate status` and the web
//! page.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::archives::{self, Archive};
use super::cluster_status::{
    MOVE_COMPLETE, NodeResponse, ask_all, closed, history_reach, kept_deletions, leaders, notes, replaced_by,
    shards, transaction_totals,
};
use super::upgrade::{NodeLevels, Upgrade};
use super::{certificates, next_step};
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{ClusterMap, Identity, Source, ZoneRisk, Zones};
use crate::logic::features::OLDEST;
use crate::logic::health::{Commits, Health, STALL, Unready, assess};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::integrity::Integrity;
use crate::messages::admin::{AdminReply, AdminRequest, NodeStatus, ShardStatus};

/// How long a replica may take to find a new leader, before it counts as a problem.
const SETTLING: Duration = Duration::from_secs(1);

/// The first and the longest pause before the nodes are asked again.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// What the nodes have said, and the health that follows from it.
pub(crate) struct Survey {
    pub(crate) map: Option<ClusterMap>,
    pub(crate) asked: Vec<NodeResponse<NodeStatus>>,
    /// The integrity records of the nodes that have answered.
    pub(crate) integrity: BTreeMap<NodeId, Integrity>,
    pub(crate) health: Health,
    /// Whether the disks have had the time for their tests, so that unknown health is a problem.
    has_waited: bool,
}

impl Survey {
    /// Assesses statuses without asking for more.
    pub(crate) fn of(asked: Vec<NodeResponse<NodeStatus>>, map: Option<&ClusterMap>) -> Survey {
        let mut survey = Survey {
            map: map.cloned(),
            asked,
            integrity: BTreeMap::new(),
            health: Health::default(),
            has_waited: false,
        };
        survey.assess();
        survey
    }

    /// Adds the integrity of the nodes, and waits for the tests of idle disks that the first requests have started.
    pub(crate) async fn complete(mut self, client: &Client) -> Survey {
        let started = Instant::now();
        let mut pause = FIRST_PAUSE;
        while started.elapsed() < self.patience() {
            sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            let up = self.asked.iter_mut().filter(|asked| asked.answer.is_ok());
            join_all(up.map(|asked| ask_again(client, asked)).collect::<Vec<_>>()).await;
            self.assess();
        }
        let records: Vec<_> = self.asked.iter_mut().map(|asked| ask_integrity(client, asked)).collect();
        self.integrity = join_all(records).await.into_iter().flatten().collect();
        self.has_waited = true;
        self.assess();
        self
    }

    /// Returns for how long in all it is worth asking again.
    fn patience(&self) -> Duration {
        let led = self.health.shards.values().filter(|shard| shard.leader.is_some());
        let times = led.flat_map(|shard| shard.replicas.values()).map(|state| match state {
            Err(Unready::Unknown) => STALL + SETTLING,
            Err(Unready::Behind | Unready::NotFollowing | Unready::Restarting) => SETTLING,
            _ => Duration::ZERO,
        });
        times.max().unwrap_or_default()
    }

    fn assess(&mut self) {
        let mut placement: BTreeMap<ShardId, BTreeSet<NodeId>> = BTreeMap::new();
        if let Some(map) = &self.map {
            placement.extend(map.all_shards().map(|shard| (shard, map.replicas(shard).collect())));
        } else {
            for (node, replica) in shards(&self.asked) {
                placement.entry(replica.shard).or_default().insert(node);
            }
        }
        let reports = self.asked.iter().filter_map(|NodeResponse { node, answer, .. }| {
            Some((*node, ShardStatus::report(&answer.as_ref().ok()?.shards, self.is_healing(*node))))
        });
        self.health = assess(&placement, &reports.collect());
        // A leader alone knows only an upper bound.
        let statuses = self.asked.iter_mut().flat_map(|asked| &mut asked.answer);
        for leader in statuses.flat_map(|status| &mut status.shards).filter(|replica| replica.is_leader()) {
            leader.tolerated_failures =
                self.health.shards.get(&leader.shard).and_then(|shard| shard.tolerated_failures);
        }
    }

    fn is_healing(&self, node: NodeId) -> bool {
        self.integrity.get(&node).is_some_and(|integrity| integrity.healing.is_some())
    }

    /// Returns how far the replicas of a healing node are refilled, out of [`MOVE_COMPLETE`]; `None` if it does not
    /// heal, or if a leader is missing.
    fn refilled(&self, node: NodeId) -> Option<u64> {
        if !self.is_healing(node) {
            return None;
        }
        let leaders = leaders(&self.asked);
        let own = self.health.shards.iter().filter_map(|(id, shard)| Some((id, shard.replicas.get(&node)?)));
        let mut parts = Vec::new();
        for (id, state) in own {
            let (_, leader) = leaders.get(id)?;
            let part = |list: &[(NodeId, u64)], all: u64| {
                let (_, done) = list.iter().find(|(peer, _)| *peer == node)?;
                all.min(*done).saturating_mul(MOVE_COMPLETE).checked_div(all)
            };
            let received = part(&leader.receiving, leader.bytes).or_else(|| part(&leader.peers, leader.last));
            parts.push(match state {
                Ok(()) => MOVE_COMPLETE,
                Err(Unready::Joining) => received.unwrap_or(0),
                // The leader may still have the progress of the lost replica.
                Err(_) => 0,
            });
        }
        parts.iter().sum::<u64>().checked_div(parts.len() as u64)
    }

    /// Returns the problems of the cluster, one message each. The cluster is healthy if there is none.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems: Vec<String> = self.asked.iter().flat_map(|asked| self.problems_of(asked)).collect();
        if let Some(addresses) = replaced_by(&self.asked) {
            problems.push(format!(
                "the cluster is read-only and serves no keys, because the cluster at {addresses} has replaced it; \
                 point its clients there, and stop it"
            ));
        }
        if let Some(level @ ..OLDEST) = self.map.as_ref().map(|map| map.level) {
            problems.push(format!(
                "the cluster serves no clients until its data has risen from feature level {level} to {OLDEST}; that \
                 needs a majority of the nodes with free disk space, and no node that holds a lower level"
            ));
        }
        problems.extend(closed(&self.asked));
        for (id, shard) in &self.health.shards {
            let what = match shard.commits {
                _ if shard.leader.is_none() => "has no leader",
                Commits::OnlyDeletes => "refuses puts: too few of its voters have space",
                Commits::NoMajority => "cannot commit: too few of its voters complete their writes",
                Commits::Blocked => {
                    "cannot commit: its leader accepts no entries; check the alarms, and the disk of the leader"
                }
                Commits::Unknown if self.has_waited => {
                    "is not known to commit: too few of its voters have reported"
                }
                Commits::Yes | Commits::NoLeader | Commits::Replaced | Commits::Unknown => continue,
            };
            problems.push(format!("{id} {what}"));
        }
        for (id, shard) in self.health.shards.iter().filter(|(_, shard)| shard.leader.is_some()) {
            for (node, state) in shard.replicas.iter().filter(|(node, _)| !self.is_healing(**node)) {
                if let Err(reason) = *state
                    && !reason.is_lasting()
                    && reason != Unready::Joining
                    && (reason != Unready::Unknown || self.has_waited)
                {
                    problems.push(format!("{id} on {node} {reason}; see the log of {node}"));
                }
            }
        }
        problems.extend(self.zone_risks().into_iter().filter(|risk| risk.is_avoidable).map(|risk| risk.text));
        // It comes first, because a long list is shortened.
        self.next_step().into_iter().chain(problems).collect()
    }

    fn next_step(&self) -> Option<String> {
        let mut leaderless = self.health.shards.iter().filter(|(_, shard)| shard.leader.is_none());
        let for_waiting = leaderless.find_map(|(id, _)| {
            let map = self.map.as_ref()?;
            let nodes = map.placement(*id).nodes;
            let replicas: Vec<_> = self.asked.iter().filter(|asked| nodes.contains(&asked.node)).collect();
            let has_all_shards =
                |node| map.all_shards().all(|shard| map.replicas(shard).any(|it| it == node));
            next_step::without_leader(&replicas, has_all_shards)
        });
        let missing = self.integrity.values().find(|integrity| integrity.missing_replicas > 0);
        for_waiting
            .or(missing.map(|it| next_step::with_missing_replicas(it.missing_replicas, &it.lost_nodes)))
    }

    /// Returns the problems of a node as a whole.
    fn problems_of(&self, NodeResponse { node, answer, .. }: &NodeResponse<NodeStatus>) -> Vec<String> {
        if let Err(error) = answer {
            return vec![format!("{node} does not answer: {error}")];
        }
        let faults = self.health.shards.values().filter_map(|shard| shard.replicas.get(node)?.err());
        let lasting: BTreeSet<Unready> = faults.filter(|reason| reason.is_lasting()).collect();
        let mut problems: Vec<String> = lasting.iter().map(|reason| format!("{node} {reason}")).collect();
        let Some(integrity) = self.integrity.get(node) else { return problems };
        for (alarm, text) in &integrity.alarms {
            problems.push(format!("{node} has the alarm {}: {text}", alarm.name()));
        }
        problems.extend(certificates::problems(*node, integrity, now_s()));
        if let Some(damage) = &integrity.damage {
            problems.push(format!("{node} has damage that is not repaired yet: {damage}"));
        }
        if let Some(cause) = &integrity.healing {
            let progress =
                self.refilled(*node).map(|done| format!(" ({} % refilled)", done * 100 / MOVE_COMPLETE));
            problems.push(format!("{node} is healing{}: {cause}", progress.unwrap_or_default()));
        }
        problems
    }

    /// Returns the warnings, one message each.
    pub(crate) fn notes(&self) -> Vec<String> {
        let mended = self.integrity.iter().filter(|(_, integrity)| integrity.repairs > 0);
        let mended = mended
            .map(|(node, _)| format!("{node} has repaired damaged files since its start; check its disk"));
        let expiring = self.integrity.iter().flat_map(|(node, it)| certificates::notes(*node, it, now_s()));
        let spare = self.map.as_ref().and_then(|map| next_step::with_spare(&self.asked, map));
        let mut notes = notes(&self.asked, self.map.as_ref());
        notes.extend(mended.chain(expiring).chain(spare));
        for (node, integrity) in &self.integrity {
            notes.extend(integrity.near_limits.iter().map(|warning| format!("{node} {warning}")));
            if let Some(why) = &integrity.slowness {
                notes.push(format!("{node} is too slow to lead: {why}; check its CPU and its network"));
            }
            if integrity.is_avoided {
                notes.push(format!(
                    "{node} leads only if no other node can; `quorate leader allow {node}` ends that"
                ));
            }
        }
        notes.extend(self.zone_notes());
        notes.extend(self.archives().iter().flatten().filter_map(Archive::note));
        if self.map.is_some() && !self.integrity.is_empty() && self.last_backup_unix_ms().is_none() {
            let remedy = "run `quorate backup DIRECTORY/ --keep 28` on a schedule";
            notes.push(format!("the cluster has no verified backup yet; {remedy}"));
        }
        notes
    }

    /// Returns the date of the last verified backup.
    pub(crate) fn last_backup_unix_ms(&self) -> Option<u64> {
        self.integrity.values().filter_map(|integrity| integrity.last_backup_unix_ms).max()
    }

    fn identity(&self) -> Option<&Identity> {
        self.integrity.values().map(|integrity| &integrity.identity).find(|identity| identity.id().is_some())
    }

    /// Returns the archives; `None` if no node with their records has answered.
    pub(crate) fn archives(&self) -> Option<Vec<Archive>> {
        archives::assess(&self.asked)
    }

    /// Returns the state of an upgrade; `None` without a map.
    pub(crate) fn upgrade(&self) -> Option<Upgrade> {
        let nodes = self.asked.iter().filter_map(|NodeResponse { node, answer, .. }| {
            let hold = self.integrity.get(node).and_then(|integrity| integrity.hold_level);
            Some((*node, NodeLevels { supported: answer.as_ref().ok()?.level, hold }))
        });
        Some(Upgrade::of(self.map.as_ref()?.level, &nodes.collect()))
    }

    /// Returns the zones as the shard controller knows them, or else as any node does.
    fn zones(&self) -> Option<&Zones> {
        let system = self.health.shards.get(&self.map.as_ref()?.system_shard())?;
        let of_leader = system.leader.and_then(|leader| self.integrity.get(&leader));
        of_leader
            .into_iter()
            .chain(self.integrity.values())
            .map(|it| &it.zones)
            .find(|zones| !zones.is_empty())
    }

    fn zone_risks(&self) -> Vec<ZoneRisk> {
        let Some((zones, map)) = self.zones().zip(self.map.as_ref()) else { return Vec::new() };
        zones.risks(
            map,
            &self.asked.iter().filter(|asked| asked.answer.is_err()).map(|asked| asked.node).collect(),
        )
    }

    /// Returns the zones whose loss would stop a shard, now or after its move.
    pub(crate) fn needed_zones(&self) -> BTreeSet<String> {
        let Some(zones) = self.zones() else { return BTreeSet::new() };
        let is_needed = |zone: &&str| self.health.shards.values().any(|shard| shard.needs_zone(zone, zones));
        let now = zones.names().into_iter().filter(is_needed).map(str::to_owned);
        now.chain(self.zone_risks().into_iter().map(|risk| risk.zone)).collect()
    }

    fn zone_notes(&self) -> Vec<String> {
        let Some(zones) = self.zones() else { return Vec::new() };
        let mut unexplained = self.needed_zones();
        let mut notes = Vec::new();
        for risk in self.zone_risks() {
            unexplained.remove(&risk.zone);
            if !risk.is_avoidable {
                notes.push(risk.text);
            }
        }
        for zone in unexplained {
            notes.push(format!(
                "the loss of zone {zone} would stop a shard until its replicas in other zones work and have a vote"
            ));
        }
        for NodeResponse { node, .. } in self.asked.iter().filter(|asked| zones.of(asked.node).is_none()) {
            notes.push(format!(
                "{node} has no zone, and may share one with other nodes; start it with member.zone or --zone"
            ));
        }
        notes
    }

    /// Adds the health and the integrity of a node to an object. Unknown values are null.
    pub(crate) fn with_health_of(&self, node: NodeId, mut object: Value) -> Value {
        let ready = self.health.ready(node);
        object["ready"] = json!((ready != Err(Unready::Unknown)).then_some(ready.is_ok()));
        object["integrity"] = json!(self.integrity.get(&node));
        object["refilled_permille"] = json!(self.refilled(node));
        if let Some(zones) = self.zones() {
            object["zone"] = json!(zones.of(node));
        }
        object
    }

    /// Returns the output of `quorate status --json`.
    pub(crate) fn json(&self) -> Value {
        let nodes = self.asked.iter().map(|NodeResponse { node, address, answer }| {
            let object = match answer {
                Ok(status) => json!({"node": node, "address": address, "up": true, "status": status}),
                Err(error) => json!({"node": node, "address": address, "up": false, "error": error}),
            };
            self.with_health_of(*node, object)
        });
        let leaderless = self.health.shards.iter().filter(|(_, shard)| shard.leader.is_none());
        let shards = self.health.shards.iter().map(|(id, shard)| {
            json!({"shard": id, "can_commit": shard.commits.puts(), "tolerated_failures": shard.tolerated_failures})
        });
        let mut value = json!({
            "nodes": nodes.collect::<Value>(),
            "shards_without_leader": leaderless.map(|(id, _)| id.to_string()).collect::<Value>(),
            "missing": self.problems(), "notes": self.notes(), "transactions": transaction_totals(&self.asked),
            "health": {"shards": shards.collect::<Value>(), "tolerated_failures": self.health.tolerated_failures()},
        });
        value["last_backup_unix_ms"] = json!(self.last_backup_unix_ms());
        if let Some(Identity { id, source }) = self.identity() {
            let text = |id: &u64| format!("{id:016x}");
            value["id"] = json!(text(id));
            value["source"] = json!(source.as_ref().map(|Source { ids, revisions, .. }| {
                json!({"id": ids.first().map(text), "revisions": revisions})
            }));
        }
        value["archives"] = json!(self.archives());
        if let Some((since_ms, _)) = history_reach(&self.asked) {
            value["history_since_ms"] = since_ms.into();
        }
        if let Some(left_ms) = kept_deletions(&self.asked).values().map(|kept| kept.oldest.left_ms).min() {
            value["undoable_ms"] = left_ms.into();
        }
        if let Some(upgrade) = self.upgrade() {
            value["upgrade"] = json!(upgrade);
        }
        if self.zones().is_some() {
            value["health"]["needed_zones"] = json!(self.needed_zones());
        }
        value
    }
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

async fn ask_again(client: &Client, asked: &mut NodeResponse<NodeStatus>) {
    let status = |client: Client, node| async move { client.status(node).await };
    *asked = ask_all(client, &[(asked.node, asked.address.clone())], status).await.remove(0);
}

/// A node that gives no record counts as silent, because it may have an alarm.
async fn ask_integrity(client: &Client, asked: &mut NodeResponse<NodeStatus>) -> Option<(NodeId, Integrity)> {
    asked.answer.as_ref().ok()?;
    asked.answer = Err(match client.admin(Some(asked.node), AdminRequest::Integrity).await {
        Ok(AdminReply::Integrity(integrity)) => return Some((asked.node, *integrity)),
        Ok(_) => "it has sent an unexpected response".to_owned(),
        Err(ClerkError::Timeout { cause, .. }) => format!("timed out: {cause}"),
        Err(error) => error.to_string(),
    });
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::integrity::Alarm;
    use crate::node::monitoring::cluster_status::tests::status;

    #[test]
    fn a_closed_shard_is_a_problem_but_a_read_only_one_is_not() {
        let survey = |change: fn(&mut ShardStatus)| {
            let mut asked = vec![status(1, "leader"), status(2, "follower")];
            change(&mut asked[0].answer.as_mut().expect("it responded").shards[0]);
            let survey = Survey::of(asked, None);
            (survey.problems().len(), survey.notes().len())
        };
        assert_eq!(survey(|leader| leader.is_closed = true), (1, 0));
        assert_eq!(survey(|leader| leader.is_read_only = true), (0, 1));
    }

    #[test]
    fn alarms_damage_and_healing_are_problems_but_only_healing_makes_a_node_unready() {
        let mut asked = vec![status(1, "leader"), status(2, "follower"), status(3, "learner")];
        let leader = &mut asked[0].answer.as_mut().expect("it responded").shards[0];
        leader.quorums = vec![[1, 2].map(NodeId).into()];
        leader.receiving = vec![(NodeId(3), 512)];
        let mut survey = Survey::of(asked, None);
        assert!(survey.problems().is_empty());
        survey.integrity.entry(NodeId(1)).or_default().alarms.insert(Alarm::Corrupt, "a".to_owned());
        survey.integrity.entry(NodeId(2)).or_default().damage = Some("b".to_owned());
        survey.integrity.entry(NodeId(3)).or_default().healing = Some("c".to_owned());
        survey.assess();
        let expected = [
            "n1 has the alarm corrupt: a",
            "n2 has damage that is not repaired yet: b",
            "n3 is healing (25 % refilled): c",
        ];
        assert_eq!(survey.problems(), expected);
        let json = survey.json();
        assert_eq!([0, 1, 2].map(|at| json["nodes"][at]["ready"] == true), [true, true, false]);
        assert_eq!(json["nodes"][0]["integrity"]["alarms"], json!({"corrupt": "a"}));
    }
}
