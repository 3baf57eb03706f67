//! shard: lists and moves shards, and recovers them after most replicas were lost.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::cluster::ClusterArgs;
use super::group::{ChangeArgs, group_name, parse_group};
use super::output;
use super::text::aligned;
use crate::logic::cluster::ClusterChange;
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::maintenance::recover::Recovery;
use crate::node::exit::Failure;
use crate::node::monitoring::cluster_status::{leaders, step};

/// List, move and recover shards.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Action {
    /// List the shards with their replica group, nodes and leader.
    #[command(after_help = "Examples:
  quorate shard list
  quorate shard list --number 7     as of configuration 7 of the cluster")]
    List {
        /// Show an earlier configuration of the cluster
        #[arg(long, value_name = "N")]
        number: Option<u64>,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Move a shard to another replica group.
    ///
    /// Clients keep working meanwhile. The shard may move again when a group joins or leaves.
    #[command(after_help = "Examples:
  quorate shard move 5 --to 2 --wait")]
    Move {
        /// Number of the shard
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        number: u32,
        /// Replica group to move the shard to
        #[arg(long, value_name = "GROUP", value_parser = parse_group)]
        to: GroupId,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Recover a cluster from a single node after most nodes were lost for good.
    ///
    /// Works on the data directory of a stopped node, which must have replicas of all shards. Without --yes, it only
    /// prints what the node has and what would be lost. With --yes, the node becomes the only node of its cluster:
    /// start it as before, and let new nodes join.
    ///
    /// Shut down the other nodes first, or destroy them. They stop when they connect to the recovered node, but until
    /// then, they may serve clients with other data.
    #[command(after_help = "Examples:
  quorate shard recover --data quorate-data/node-1
  quorate shard recover --data quorate-data/node-1 --yes")]
    Recover {
        /// Data directory of the node
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Recover, and remove all other nodes from the cluster
        #[arg(long)]
        yes: bool,
        /// Print results and errors as JSON
        #[arg(long)]
        json: bool,
    },
}

impl Action {
    pub(super) fn run(self) -> Result<u8, Failure> {
        match self {
            Action::List { number, cluster } => list(number, &cluster),
            Action::Move { number, to, change } => change
                .run(ClusterChange::Move { shard: ShardId(number), to }, &|_| {
                    format!("shard {number} belongs to {to}")
                }),
            Action::Recover { data, yes, json } => recover(&data, yes, json),
        }
    }
}

fn list(number: Option<u64>, args: &ClusterArgs) -> Result<u8, Failure> {
    let (map, asked) = args.run(async |client| {
        let map = client.cluster_at(number.unwrap_or(u64::MAX)).await?;
        let asked = if number.is_none() { args.statuses(client, &map).await } else { Vec::new() };
        Ok((map, asked))
    })?;
    let leaders = leaders(&asked);
    let mut rows = vec![["SHARD", "GROUP", "NODES", "LEADER", "KEYS", "MOVES"].map(str::to_owned)];
    let mut values = Vec::new();
    for shard in map.all_shards() {
        let group = map.group_of(shard).unwrap_or(GroupId::SYSTEM);
        let nodes: Vec<NodeId> = map.replicas(shard).collect();
        let (leader, status) = leaders.get(&shard).copied().unzip();
        let moves = if number.is_none() { step(shard, status, &map).map(|(_, text)| text) } else { None };
        values
            .push(json!({"shard": shard, "group": group, "nodes": nodes, "leader": leader, "moves": moves}));
        let or_none = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        rows.push([
            shard.to_string(),
            group_name(group),
            nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" "),
            or_none(leader.map(|node| node.to_string())),
            or_none(status.map(|status| status.keys.to_string())),
            or_none(moves),
        ]);
    }
    output::print(args.json, aligned(&rows), &json!({"map": map.number, "shards": values}))
}

fn recover(data: &Path, yes: bool, json: bool) -> Result<u8, Failure> {
    let recovery = Recovery::open(data)?;
    let me = recovery.node();
    let others: Vec<NodeId> =
        recovery.map().members().map(|(node, _)| node).filter(|node| *node != me).collect();
    let list = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    let names = list(&others);
    let mut lines = Vec::new();
    let mut shards = Vec::new();
    for (shard, last, committed) in recovery.shards() {
        lines.push(format!("{me} has {shard} up to entry {} of term {}", last.index, last.term));
        if committed < last.index {
            lines.push(format!(
                "  entries {} to {} may not have been acknowledged; they will take effect",
                committed + 1,
                last.index
            ));
        }
        shards.push(json!({"shard": shard, "last": last.index, "term": last.term, "committed": committed}));
    }
    lines.push("Writes that were acknowledged after these entries are lost.".to_owned());
    if yes {
        let lost = recovery.vacancies().lost;
        let (returning, removed): (Vec<NodeId>, Vec<NodeId>) =
            others.iter().copied().partition(|node| lost.contains(node));
        recovery.execute()?;
        lines.push(format!("{me} is now the only node of its cluster. Start it, and let new nodes join."));
        if !others.is_empty() {
            lines.push(format!(
                "Do not start {names} on their data: they would serve other data until they reach {me}."
            ));
        }
        if !returning.is_empty() {
            lines.push(format!(
                "With empty data directories, these nodes take their places again: {}.",
                list(&returning)
            ));
        }
        if !removed.is_empty() {
            lines.push(format!(
                "No place is kept for {}. To add such a node again, start it last, with an empty data directory and \
                 `quorate node --join`.",
                list(&removed)
            ));
        }
    } else if others.is_empty() {
        lines.push(
            "Nothing is changed. This cluster has no other nodes, so it needs this command only if an earlier recovery \
             was interrupted."
                .to_owned(),
        );
    } else {
        lines.push(format!(
            "Nothing is changed yet. If most of {names} are lost for good, run this command on every remaining node, \
             choose the one with the highest term, and among those the highest entry, and run it there again with \
             --yes. All other nodes are then removed from the cluster. Make sure that they are down, and stay down."
        ));
    }
    let value = json!({"node": me, "shards": shards, "others": others, "done": yes});
    output::print(json, lines.join("\n"), &value)
}
