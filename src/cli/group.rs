//! group: changes the replica groups, which share the shards; and `--wait` for replicas that move.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::json;

use super::cluster::{ClusterArgs, parse_node};
use super::output;
use super::progress::Progress;
use crate::client::Client;
use crate::logic::cluster::{ClusterChange, ClusterMap};
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::node::exit::{self, Failure};
use crate::node::monitoring::cluster_status::{MOVE_COMPLETE, ask_zones, leaders, step, why_needed};

/// The interval at which `--wait` checks the progress of the shards.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Manage replica groups, the sets of nodes that share the shards.
///
/// Clients keep working during a change. Each command can be interrupted and repeated: the cluster finishes what it has
/// begun.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Create a group from nodes without replicas, and move its share of the shards there.
    #[command(after_help = "Examples:
  quorate group join 2 --nodes 4,5,6 --wait")]
    Join {
        /// Number of the new group
        #[arg(value_name = "GROUP", value_parser = parse_group)]
        group: GroupId,
        /// Nodes of the new group
        #[arg(long, value_name = "ID,...", value_delimiter = ',', required = true, value_parser = parse_node)]
        nodes: Vec<NodeId>,
    },
    /// Move the shards of a group to the other groups, and dissolve it.
    ///
    /// With --wait, the nodes of the group can be shut down afterwards.
    #[command(after_help = "Examples:
  quorate group leave 2 --wait")]
    Leave {
        /// Group to dissolve
        #[arg(value_name = "GROUP", value_parser = parse_group)]
        group: GroupId,
    },
    /// Replace a node of a group by another node.
    ///
    /// The new node receives all data before the old one leaves. While the new node does not answer, the old one
    /// stays. Group 0 hosts the system shard.
    #[command(after_help = "Examples:
  quorate group replace 1 --node 3 --with 4 --wait")]
    Replace {
        /// Group to change
        #[arg(value_name = "GROUP", value_parser = parse_group)]
        group: GroupId,
        /// Node to replace
        #[arg(long, value_name = "ID", value_parser = parse_node)]
        node: NodeId,
        /// New node, which must not have replicas yet
        #[arg(long, value_name = "ID", value_parser = parse_node)]
        with: NodeId,
    },
    /// Add a node to a group, as one more replica of its shards.
    #[command(after_help = "Examples:
  quorate group add 1 --node 4 --wait")]
    Add {
        /// Group to change
        #[arg(value_name = "GROUP", value_parser = parse_group)]
        group: GroupId,
        /// Node to add
        #[arg(long, value_name = "ID", value_parser = parse_node)]
        node: NodeId,
    },
}

/// The common arguments of changes to the cluster.
#[derive(Debug, clap::Args)]
pub(super) struct ChangeArgs {
    /// Wait until all replicas have moved
    #[arg(long, global = true)]
    wait: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// Parses the number of a replica group.
pub(super) fn parse_group(text: &str) -> Result<GroupId, Failure> {
    text.parse()
        .map(GroupId)
        .map_err(|_| Failure::usage(format!("{text:?} is not a valid group; write its number, such as 2")))
}

/// Returns the name of a group in tables.
pub(super) fn group_name(group: GroupId) -> String {
    if group == GroupId::SYSTEM { "system".to_owned() } else { group.0.to_string() }
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        match self.action {
            Action::Join { group, nodes } => {
                let groups = [(group, nodes.into_iter().collect())].into();
                self.change.run(ClusterChange::Join { groups }, &|map| {
                    format!("{group} has {} of {} shards", map.load(group), map.shards)
                })
            }
            Action::Leave { group } => {
                let groups = [group].into();
                self.change.run(ClusterChange::Leave { groups }, &|_| format!("{group} has no shards"))
            }
            Action::Replace { group, node, with } => {
                let replace = ClusterChange::Replace { group, node, with };
                self.change.run(replace, &|_| format!("{with} replaces {node}"))
            }
            Action::Add { group, node } => {
                let extend = ClusterChange::Extend { group, node };
                self.change.run(extend, &|_| format!("{node} belongs to {group}"))
            }
        }
    }
}

impl ChangeArgs {
    /// Makes the change, waits for the replicas with `--wait`, and prints what `describe` returns for the new map.
    pub(super) fn run(
        self,
        change: ClusterChange,
        describe: &dyn Fn(&ClusterMap) -> String,
    ) -> Result<u8, Failure> {
        let (map, warnings) = self.cluster.run(async |client| {
            let freed = self.freed_by(client, &change).await?;
            if let ClusterChange::Remove { .. } = change {
                // The shard controller checks this, too. But it cannot tell the reason.
                self.wait_until_released(client, &freed, client.cluster_at(u64::MAX).await?).await?;
            }
            let map = client.change_cluster(change).await?;
            let warnings = self.zone_warnings(client, &map, &freed).await;
            warnings.iter().for_each(output::warn);
            if self.wait {
                self.wait_for_replicas(client, &map).await;
                self.wait_until_released(client, &freed, map.clone()).await?;
            }
            Ok((map, warnings))
        })?;
        let moving = moved_by(&map);
        let mut value = json!({"map": map.number, "groups": {}, "moves": moving, "done": self.wait});
        for (id, group) in &map.groups {
            value["groups"][group_name(*id)] = json!(group.nodes);
        }
        if !warnings.is_empty() {
            value["warnings"] = json!(warnings);
        }
        // The change may not have moved anything.
        let rest = if self.wait || moving.is_empty() {
            ""
        } else {
            "; replicas are still moving, see `quorate shard list`"
        };
        output::print(self.cluster.json, format_args!("{}{rest}", describe(&map)), &value)
    }

    /// Names the zones whose loss would stop a shard of this map. No remedy uses the `freed` nodes.
    async fn zone_warnings(&self, client: &Client, map: &ClusterMap, freed: &[NodeId]) -> Vec<String> {
        let zones = ask_zones(client, map, None).await;
        if zones.risks(map, &BTreeSet::new()).is_empty() {
            return Vec::new();
        }
        let asked = self.cluster.statuses(client, map).await;
        let down = asked.iter().filter(|asked| asked.answer.is_err()).map(|asked| asked.node);
        let unavailable = down.chain(freed.iter().copied()).collect();
        zones.risks(map, &unavailable).into_iter().map(|risk| risk.text).collect()
    }

    /// Returns the nodes that the operator may want to switch off after a change.
    async fn freed_by(&self, client: &Client, change: &ClusterChange) -> Result<Vec<NodeId>, Failure> {
        Ok(match change {
            ClusterChange::Drain { node, .. }
            | ClusterChange::Remove { node }
            | ClusterChange::Replace { node, .. } => vec![*node],
            ClusterChange::Leave { groups } if self.wait => {
                let map = client.cluster_at(u64::MAX).await?;
                let leaving = groups.iter().filter_map(|group| map.groups.get(group));
                leaving.flat_map(|group| group.nodes.iter().copied()).collect()
            }
            _ => Vec::new(),
        })
    }

    /// Waits until no shard needs those of the nodes that belong to no replica group. An earlier change may still be
    /// moving replicas away from them.
    ///
    /// # Errors
    /// Without `--wait`: the reason, if a shard still needs a node after the timeout.
    async fn wait_until_released(
        &self,
        client: &Client,
        nodes: &[NodeId],
        mut map: ClusterMap,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let mut progress = None;
        while nodes.iter().any(|node| map.is_unassigned(*node)) {
            let asked = self.cluster.statuses(client, &map).await;
            let mut unassigned = nodes.iter().filter(|node| map.is_unassigned(**node));
            let Some(reason) = unassigned.find_map(|node| why_needed(*node, &asked, &map)) else { break };
            if !self.wait && began.elapsed() >= self.cluster.timeout {
                let remedy = "keep it running and try again later, or use --wait; see `quorate status`";
                return Err(Failure::new(exit::REFUSED, format!("{reason}; {remedy}")));
            }
            progress.get_or_insert_with(|| Progress::waiting(String::new())).set(0, reason);
            tokio::time::sleep(POLL_INTERVAL).await;
            map = client.cluster().await.ok().filter(|known| known.number > map.number).unwrap_or(map);
        }
        Ok(())
    }

    /// Waits until all shards that the change moves have the members that the map assigns to them. If the change had
    /// been made before, these are unknown, and it waits for all shards.
    async fn wait_for_replicas(&self, client: &Client, map: &ClusterMap) {
        let mut moving = moved_by(map);
        if moving.is_empty() {
            moving = map.all_shards().collect();
        }
        let progress = Progress::bar("moving shards", MOVE_COMPLETE * moving.len() as u64);
        let mut newest = map.clone();
        loop {
            let asked = self.cluster.statuses(client, &newest).await;
            let leaders = leaders(&asked);
            let step = |shard: &ShardId| step(*shard, leaders.get(shard).map(|(_, leader)| *leader), map);
            let pending: Vec<(u64, String)> = moving.iter().filter_map(step).collect();
            let Some((_, first)) = pending.first() else { return };
            let done = moving.len() - pending.len();
            let parts: u64 = pending.iter().map(|(part, _)| part).sum();
            progress.set(
                MOVE_COMPLETE * done as u64 + parts,
                format!("{done} of {} done; {first}", moving.len()),
            );
            tokio::time::sleep(POLL_INTERVAL).await;
            // Another change may move the shards on, to nodes that joined later.
            if let Ok(map) = client.cluster().await {
                newest = map;
            }
        }
    }
}

/// Returns the shards whose replicas are moved by the last change of the map.
fn moved_by(map: &ClusterMap) -> Vec<ShardId> {
    map.all_shards().filter(|shard| map.placement(*shard).number == map.number).collect()
}
