//! Exchanges the summaries of the logs with other nodes, and carries out what `logic::divergence` decides.

use std::collections::{BTreeMap, BTreeSet};

use super::{Trust, describe_set_aside};
use crate::logic::cluster::{Catalog, ClusterMap, Distrust};
use crate::logic::divergence::{Coverage, KnownLogs, NewerMembers};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::integrity::Alarm;
use crate::logic::raft::lineage::{Lineage, LogSummary};
use crate::logic::raft::message::Envelope;
use crate::messages::integrity::IntegrityMessage;
use crate::net::outbound::Outbound;

/// An outdated node heals after this many reviews in a row at which it could be spared. By then, the other outdated
/// nodes have heard that it goes first.
const REVIEWS_BEFORE_HEAL: u32 = 3;

pub(super) struct Logs {
    pub known: KnownLogs,
    /// Whether the node is stopping, with a record that must not be replaced.
    pub is_distrusted: bool,
    /// The link to each peer that takes summaries, and the shards whose summaries it has not taken yet.
    links: BTreeMap<NodeId, (Outbound, BTreeSet<ShardId>)>,
    /// The number of the newest connection from each peer. An earlier one may stay open for a while.
    connections: BTreeMap<NodeId, u64>,
    spare_reviews: u32,
}

impl Logs {
    pub(super) fn new(me: NodeId, newer_members: NewerMembers) -> Self {
        Logs {
            known: KnownLogs::new(me, newer_members),
            is_distrusted: false,
            links: BTreeMap::new(),
            connections: BTreeMap::new(),
            spare_reviews: 0,
        }
    }

    fn send_unsent(&mut self) {
        for (link, unsent) in self.links.values_mut() {
            unsent.retain(|shard| {
                let summary = self.known.own().get(shard).cloned().map(Box::new);
                link.try_send(IntegrityMessage::Log { shard: *shard, summary }).is_err()
            });
        }
    }
}

/// The exchange.
impl Trust {
    /// Marks the link to a peer as connected, and queues the summaries ahead of all Raft messages.
    pub(in crate::net) fn open_link(&self, node: NodeId, link: &Outbound) {
        let mut logs = self.logs.lock();
        if self.spec.is_some() {
            let shards = logs.known.own().keys().copied().collect();
            logs.links.insert(node, (link.clone(), shards));
            logs.send_unsent();
        }
        link.set_connected(true);
    }

    pub(in crate::net) fn close_link(&self, node: NodeId, link: &Outbound) {
        self.logs.lock().links.remove(&node);
        link.set_connected(false);
    }

    /// Accepts a connection from a peer, and returns its number.
    pub(in crate::net) fn expect_logs(&self, node: NodeId) -> u64 {
        let mut logs = self.logs.lock();
        logs.known.connect(node);
        let newest = logs.connections.entry(node).or_default();
        *newest += 1;
        *newest
    }

    pub(in crate::net) fn note_disconnect(&self, node: NodeId, connection: u64) {
        let mut logs = self.logs.lock();
        if logs.connections.get(&node) == Some(&connection) {
            logs.known.disconnect(node);
        }
    }

    pub(in crate::net) fn receive_log(
        &self,
        from: NodeId,
        connection: u64,
        shard: ShardId,
        summary: Option<LogSummary>,
    ) {
        let mut logs = self.logs.lock();
        let is_valid = logs.connections.get(&from) == Some(&connection) && shard.0 <= self.me.shards;
        if is_valid && logs.known.record(from, shard, summary) {
            self.store_newer_member(&mut logs, shard);
            self.withdraw_if_outdated(&logs, shard);
        }
    }

    /// Tells the other nodes about a log of this node; `None` if its replica is deleted.
    pub(crate) fn publish_log(&self, shard: ShardId, summary: Option<LogSummary>) {
        let mut logs = self.logs.lock();
        if logs.known.record(self.me.node, shard, summary) {
            for (_, unsent) in logs.links.values_mut() {
                unsent.insert(shard);
            }
            logs.send_unsent();
            self.store_newer_member(&mut logs, shard);
            self.withdraw_if_outdated(&logs, shard);
        }
    }
}

/// The decisions.
impl Trust {
    /// See [`KnownLogs::admits`].
    pub(crate) fn admits(&self, own: &LogSummary, envelope: &Envelope) -> bool {
        self.logs.lock().known.admits(own, envelope)
    }

    /// See [`KnownLogs::coverage`].
    pub(in crate::net) fn coverage(&self, node: NodeId, lineages: &BTreeMap<ShardId, Lineage>) -> Coverage {
        self.logs.lock().known.coverage(node, lineages)
    }

    pub(in crate::net) fn has_replica(&self, shard: ShardId) -> bool {
        self.logs.lock().known.own().contains_key(&shard)
    }

    /// Whether this node's replica of a shard has given way to another history, and must serve nothing.
    pub(crate) fn is_outdated(&self, shard: ShardId) -> bool {
        self.withdrawal.read().outdated.contains(&shard) && !mutant!(ServesOutdatedHistory)
    }

    fn store_newer_member(&self, logs: &mut Logs, shard: ShardId) {
        if let Some(spec) = self.spec.as_ref().filter(|_| !logs.is_distrusted)
            && let Some(newer_members) = logs.known.update_newer_member(shard, self.is_unconfirmed(shard))
        {
            (spec.record_newer_members)(newer_members.clone());
        }
    }

    fn withdraw_if_outdated(&self, logs: &Logs, shard: ShardId) {
        let Some(spec) = self.spec.as_ref().filter(|_| !self.is_outdated(shard)) else { return };
        let Some(rival) = logs.known.outdated_by(shard) else { return };
        let mut outdated = self.withdrawal.read().outdated.clone();
        outdated.insert(shard);
        let cause = format!(
            "{} has committed other entries of {} than {rival}, because data directories were restored from older \
             copies",
            self.me.node,
            list(&outdated)
        );
        let withdrawal = Distrust { outdated, ..Distrust::diverged(cause) };
        self.withdrawal.write().clone_from(&withdrawal);
        if !logs.is_distrusted {
            (spec.record)(withdrawal);
        }
    }

    /// Raises the alarm while logs differ, and starts the heal of an outdated node. Runs once a second.
    pub(crate) fn review_logs(&self, map: Option<&ClusterMap>, catalog: &Catalog) {
        let Some(map) = map else { return };
        let me = self.me.node;
        let Distrust { cause, outdated, .. } = self.withdrawal.read().clone();
        let mut logs = self.logs.lock();
        logs.send_unsent();
        let may_heal = !outdated.is_empty() && !map.is_removed(me) && logs.known.can_spare_this_node();
        logs.spare_reviews = if may_heal { logs.spare_reviews + 1 } else { 0 };
        let is_heal_due = logs.spare_reviews >= REVIEWS_BEFORE_HEAL;
        let shards = logs.known.own().keys();
        let rivals: BTreeSet<NodeId> =
            shards.flat_map(|shard| logs.known.rivals(*shard).into_keys()).collect();
        drop(logs);

        // The map of an outdated node says nothing about the present members.
        let (former, members): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            rivals.iter().partition(|node| outdated.is_empty() && map.is_removed(**node));
        let mut texts = Vec::new();
        if !outdated.is_empty() {
            texts.push(format!("{cause}. {me} keeps that data, but no longer serves it. {NEXT_STEP}"));
        } else if !members.is_empty() {
            texts.push(format!(
                "{me} has committed other entries than {}, because data directories were restored from older copies. \
                 Both sides keep their data. {NEXT_STEP}",
                list(&members)
            ));
        }
        texts.extend(former.into_iter().map(describe_former_member));
        if !texts.is_empty() {
            texts.extend(describe_set_aside(catalog));
            self.raise_alarm(Alarm::Corrupt, texts.join(". "));
        }
        if is_heal_due {
            self.distrust(Distrust::diverged(cause));
        }
    }
}

const NEXT_STEP: &str = "Next step: start all nodes; the outdated ones then heal one at a time, and set their files \
                         aside. If they do not, choose a side as in docs/restores.md";

pub(in crate::net) fn describe_former_member(node: NodeId) -> String {
    format!(
        "{node} is not a member, but runs on restored data, and may have accepted writes. Stop {node} and keep its \
         data directory, then run `quorate alarm clear`"
    )
}

fn list(items: &BTreeSet<impl ToString>) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
