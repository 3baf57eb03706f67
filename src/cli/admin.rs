//! status, tree, leader: show the state of the nodes, and transfer leadership.

use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::json;

use super::cluster::{ClusterArgs, parse_node};
use super::group::POLL_INTERVAL;
use super::text::{Keep, age_text, aligned, counted, printable, size_text};
use super::times;
use super::{deletion, output};
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{CatalogChange, ClusterMap};
use crate::logic::ids::{NodeId, ShardId};
use crate::messages::admin::{ActorStatus, NodeStatus};
use crate::messages::lagging::failed_transfer;
use crate::net::absence::{Absence, may_be_down};
use crate::node::exit::{self, Failure};
use crate::node::monitoring::archives::Archive;
use crate::node::monitoring::cluster_status::{
    NodeResponse, TransactionTotals, addresses, ask_all, history_reach, leaders, shards, step,
    transaction_totals,
};
use crate::node::monitoring::next_step;
use crate::node::monitoring::survey::Survey;
use crate::node::monitoring::upgrade::Upgrade;

/// Show the nodes and shards of the cluster.
///
/// With several shards, prints a summary, and lists only those that have a problem or are moving. It also
/// shows the transactions across shards, if any are open or have had conflicts, and names keys that stay reserved.
///
/// The exit code is 0 if all nodes answer, every shard can commit, all its voters keep up, and no node has an alarm,
/// has unrepaired damage, or is healing. It is 1 if there is a problem, such as a shard that is closed for a restore,
/// and 3 if no node answers.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate status
  quorate status --shards    list every replica
  quorate status --json
  quorate status --config config/cluster/three-machines.toml")]
pub(super) struct StatusArgs {
    /// List every replica of every shard
    #[arg(long)]
    shards: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// Show the actors of each node, with their restarts.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate tree      all nodes
  quorate tree 2    only n2")]
pub(super) struct TreeArgs {
    /// Show only this node
    #[arg(value_parser = parse_node)]
    node: Option<NodeId>,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// Transfer the leadership of a shard, or keep a node from leading.
#[derive(Debug, clap::Args)]
pub(super) struct LeaderArgs {
    #[command(subcommand)]
    action: LeaderAction,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Subcommand)]
enum LeaderAction {
    /// Transfer the leadership of a shard to another node.
    ///
    /// With --to, returns when that node leads; otherwise immediately. `quorate status` shows the current leader.
    #[command(after_help = "Examples:
  quorate leader transfer             to the best other node
  quorate leader transfer --to 2")]
    Transfer {
        /// New leader [default: the best other node]
        #[arg(long, value_name = "ID", value_parser = parse_node)]
        to: Option<NodeId>,
    },
    /// Keep a node from leading, until `quorate leader allow`.
    ///
    /// The node hands over all its shards within a few seconds, and keeps its votes. It still leads a shard if no other
    /// node can.
    #[command(after_help = "Examples:
  quorate leader avoid 3")]
    Avoid {
        /// ID of the node
        #[arg(value_parser = parse_node)]
        node: NodeId,
    },
    /// Let an avoided node lead again.
    #[command(after_help = "Examples:
  quorate leader allow 3")]
    Allow {
        /// ID of the node
        #[arg(value_parser = parse_node)]
        node: NodeId,
    },
}

/// Sends a request to all nodes, or to one of them, and passes the cluster map and the responses to `finish`. If there
/// is no map, the configured nodes are asked, so that those that are down can be reported.
///
/// # Errors
/// No node answered, or the cluster rejects this client.
fn ask_nodes<T, R, F: Future<Output = Result<T, ClerkError>>>(
    args: &ClusterArgs,
    only: Option<NodeId>,
    ask: impl Fn(Client, NodeId) -> F,
    finish: impl AsyncFnOnce(&Client, Option<ClusterMap>, Vec<NodeResponse<T>>) -> R,
) -> Result<R, Failure> {
    let target = args.target()?;
    args.run_at(&target, async |client| {
        let client = client.failing_fast();
        let no_answer = |addresses: Vec<&str>, reason: &str| {
            let remedy = next_step::without_answers(reason, &addresses).map(|remedy| format!(". {remedy}"));
            let addresses = addresses.join(", ");
            Failure::unavailable(format!(
                "no node answers at {addresses} ({reason}){}",
                remedy.unwrap_or_default()
            ))
        };
        let found = match &target.nodes[..] {
            [] => client.cluster().await,
            _ => client.with_deadline(Duration::from_secs(1)).cluster().await,
        };
        let found = match found {
            Ok(map) => Some(map),
            Err(error @ ClerkError::PermissionDenied(_)) => return Err(error.into()),
            Err(_) if !target.nodes.is_empty() => None,
            Err(ClerkError::Unavailable(reason)) => {
                return Err(no_answer(target.endpoints.iter().map(String::as_str).collect(), &reason));
            }
            Err(error) => return Err(error.into()),
        };
        let mut nodes = found.as_ref().map_or_else(|| target.nodes.clone(), addresses);
        if let Some(only) = only {
            nodes.retain(|(node, _)| *node == only);
            if nodes.is_empty() {
                return Err(Failure::usage(format!("the cluster has no node {only}; see `quorate status`")));
            }
        }
        let asked = ask_all(&client, &nodes, ask).await;
        if asked.iter().any(|asked| asked.answer.is_ok()) {
            return Ok(finish(&client, found, asked).await);
        }
        let waiting = asked.iter().find(|asked| asked.absence() == Some(Absence::WaitsToHeal));
        let runs = asked.iter().find(|asked| asked.answer.as_ref().is_err_and(|reason| !may_be_down(reason)));
        let quoted = waiting.or(runs).or(asked.first());
        let reason = quoted.and_then(|asked| asked.answer.as_ref().err()).map_or("", String::as_str);
        Err(no_answer(nodes.iter().map(|(_, address)| address.as_str()).collect(), reason))
    })
}

impl StatusArgs {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let status = |client: Client, node| async move { client.status(node).await };
        let survey = ask_nodes(&self.cluster, None, status, async |client, map, asked| {
            Survey::of(asked, map.as_ref()).complete(client).await
        })?;
        output::print(self.cluster.json, status_text(&survey, self.shards), &survey.json())?;
        Ok(if survey.problems().is_empty() { exit::OK } else { exit::REFUSED })
    }
}

/// Formats the tables of `quorate status`. `replicas`: list every replica even if there are several shards.
fn status_text(survey: &Survey, replicas: bool) -> String {
    let asked = &survey.asked;
    let summary = survey.map.as_ref().filter(|map| map.shards > 1 && !replicas);
    let header = ["NODE", "ADDRESS", "STATE", "UPTIME", "RESTARTS", "DISK", "MEMORY", "VERSION"];
    let mut nodes = vec![header.map(str::to_owned)];
    for NodeResponse { node, address, answer } in asked {
        nodes.push(match answer {
            Ok(status) => [
                node.to_string(),
                address.clone(),
                "up".into(),
                age_text(status.uptime_ms),
                status.restarts.to_string(),
                size_text(status.disk_bytes),
                size_text(status.memory_bytes),
                status.version.clone(),
            ],
            Err(_) => [&*node.to_string(), address, "down", "-", "-", "-", "-", "-"].map(str::to_owned),
        });
    }
    let mut lines = vec![aligned(&nodes), String::new()];
    match summary {
        Some(map) => lines.extend(summary_lines(asked, map)),
        None => lines.push(replica_table(asked)),
    }
    lines.push(health_line(survey));
    lines.extend(
        history_reach(asked).map(|(since_ms, _)| format!("history: {}", times::reach_text(since_ms))),
    );
    lines.extend(deletion::status_lines(asked));
    lines.extend(survey.upgrade().iter().flat_map(Upgrade::lines));
    if let Some(unix_ms) = survey.last_backup_unix_ms() {
        let age = age_text(times::now_ms().saturating_sub(unix_ms));
        lines.push(format!("last verified backup: {age} ago, at {}", times::text(unix_ms)));
    }
    lines.extend(survey.archives().iter().flatten().map(archive_line));
    let totals = transaction_totals(asked);
    if totals != TransactionTotals::default() {
        let open = totals.open;
        let conflicts = counted(totals.conflicts, "conflict");
        let wait = totals.oldest_wait_ms;
        lines.push(format!(
            "transactions across shards: {open} open, {conflicts} so far, oldest wait {wait} ms"
        ));
    }
    for mut sentences in [survey.problems(), survey.notes(), recent_heals(survey)] {
        if !sentences.is_empty() {
            if summary.is_some() {
                shorten(&mut sentences);
            }
            lines.push(String::new());
            lines.extend(sentences);
        }
    }
    lines.join("\n")
}

fn archive_line(archive: &Archive) -> String {
    let place = printable(&archive.place, Keep::Nothing);
    let Some((unix_ms, age_ms)) = archive.saved_unix_ms.zip(archive.age_ms) else {
        return format!("archive {place}: nothing saved yet");
    };
    format!("archive {place}: all changes saved until {} ago, at {}", age_text(age_ms), times::text(unix_ms))
}

/// Names the nodes that have healed within a week. A heal needs no operator, but its cause may.
fn recent_heals(survey: &Survey) -> Vec<String> {
    const WEEK_MS: u64 = 7 * 24 * 60 * 60 * 1000;
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let healed = survey.integrity.iter().filter(|(_, integrity)| integrity.healing.is_none());
    let ages = healed
        .filter_map(|(node, integrity)| Some((node, now_ms.saturating_sub(integrity.last_heal_unix_ms?))));
    let advice = "if you did not expect that, check its disk, and that its volume is mounted";
    ages.filter(|(_, age_ms)| *age_ms < WEEK_MS)
        .map(|(node, age_ms)| format!("{node} lost its data and healed {} ago; {advice}", age_text(age_ms)))
        .collect()
}

/// Says how many failures the cluster survives, and how old the oldest of the nodes' last scrubs is.
fn health_line(survey: &Survey) -> String {
    let tolerated =
        survey.health.tolerated_failures().map_or("unknown".to_owned(), |count| count.to_string());
    let scrubs = survey.asked.iter().map(|asked| Some(survey.integrity.get(&asked.node)?.last_scrub_unix_ms));
    let scrub = match scrubs.min().flatten() {
        None => "unknown".to_owned(),
        Some(None) => "not yet".to_owned(),
        Some(Some(unix_ms)) => {
            let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
            format!("{} ago", age_text(now_ms.saturating_sub(unix_ms)))
        }
    };
    format!("tolerated failures: {tolerated}; all nodes scrubbed: {scrub}")
}

/// The number of lines in a list, after which the rest is only counted.
const MAX_SENTENCES: usize = 10;

fn shorten(sentences: &mut Vec<String>) {
    if sentences.len() > MAX_SENTENCES {
        let left = sentences.len() - MAX_SENTENCES;
        sentences.truncate(MAX_SENTENCES);
        sentences.push(format!("and {left} more; use --json to list all"));
    }
}

/// Summarizes all shards, and lists those that are moving.
fn summary_lines(asked: &[NodeResponse<NodeStatus>], map: &ClusterMap) -> Vec<String> {
    let leaders = leaders(asked);
    let moving = leaders.iter().filter_map(|(shard, (_, leader))| step(*shard, Some(leader), map));
    let mut moving: Vec<String> = moving.map(|(_, text)| text).collect();
    let keys: u64 = leaders.values().map(|(_, shard)| shard.keys).sum();
    let contents = if leaders.len() < map.all_shards().count() {
        "the number of keys is unknown".to_owned()
    } else {
        format!(
            "{}, {}",
            counted(keys, "key"),
            size_text(leaders.values().map(|(_, shard)| shard.bytes).sum())
        )
    };
    let summary = format!(
        "{} shards: {} have a leader, {} moving; {contents}. `--shards` shows each.",
        map.all_shards().count(),
        leaders.len(),
        moving.len()
    );
    shorten(&mut moving);
    moving.insert(0, summary);
    moving
}

fn replica_table(asked: &[NodeResponse<NodeStatus>]) -> String {
    let header = [
        "SHARD", "NODE", "ROLE", "TERM", "LAST", "COMMIT", "APPLIED", "SNAPSHOT", "KEYS", "BYTES", "LIMIT",
        "STATE",
    ];
    let mut table = vec![header.map(str::to_owned)];
    for (node, shard) in shards(asked) {
        // The hash is missing if the state machine did not answer in time.
        let applied =
            |text: String| if shard.knows_store() && !text.is_empty() { text } else { "-".to_owned() };
        table.push([
            shard.shard.to_string(),
            node.to_string(),
            shard.role.clone(),
            shard.term.to_string(),
            shard.last.to_string(),
            shard.commit.to_string(),
            applied(shard.applied.to_string()),
            shard.snapshot.to_string(),
            applied(shard.keys.to_string()),
            applied(size_text(shard.bytes)),
            shard.limit.map_or_else(|| "-".to_owned(), |limit| size_text(limit.bytes)),
            applied(shard.hash.chars().take(8).collect()),
        ]);
    }
    aligned(&table)
}

impl TreeArgs {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let tree = |client: Client, node| async move { client.tree(node).await };
        let asked = ask_nodes(&self.cluster, self.node, tree, async |_, _, asked| asked)?;
        for NodeResponse { node, answer, .. } in &asked {
            let (text, value) = match answer {
                Ok(tree) => {
                    (format!("{node}\n{}", tree_lines(tree).join("\n")), json!({"node": node, "tree": tree}))
                }
                Err(error) => {
                    (format!("{node} does not answer: {error}"), json!({"node": node, "error": error}))
                }
            };
            output::print(self.cluster.json, text, &value)?;
        }
        Ok(if asked.iter().all(|asked| asked.answer.is_ok()) { exit::OK } else { exit::REFUSED })
    }
}

fn tree_lines(root: &ActorStatus) -> Vec<String> {
    let mut lines = vec![actor_text(root)];
    branches(root, "", &mut lines);
    lines
}

fn branches(actor: &ActorStatus, indent: &str, lines: &mut Vec<String>) {
    for (position, child) in actor.children.iter().enumerate() {
        let last = position + 1 == actor.children.len();
        let (branch, below) = if last { ("└─ ", "   ") } else { ("├─ ", "│  ") };
        lines.push(format!("{indent}{branch}{}", actor_text(child)));
        branches(child, &format!("{indent}{below}"), lines);
    }
}

fn actor_text(actor: &ActorStatus) -> String {
    let mut text = format!("{}  {}", actor.name, actor.state);
    if actor.restarts > 0 {
        text.push_str(&format!(", {}", counted(actor.restarts, "restart")));
    }
    if let Some(cause) = &actor.last_cause {
        text.push_str(&format!(", last ended: {cause}"));
    }
    // The message of a panic may contain any text of a user.
    printable(&text, Keep::Nothing)
}

impl LeaderArgs {
    pub(super) fn run(self) -> Result<u8, Failure> {
        match self.action {
            LeaderAction::Transfer { to } => self.transfer(to),
            LeaderAction::Avoid { node } => self.avoid(node, true),
            LeaderAction::Allow { node } => self.avoid(node, false),
        }
    }

    fn avoid(&self, node: NodeId, is_avoided: bool) -> Result<u8, Failure> {
        if self.cluster.shard.is_some() {
            return Err(Failure::usage("a node is avoided or allowed for all its shards; leave out --shard"));
        }
        let change = CatalogChange::AvoidLeader { node, is_avoided };
        self.cluster.run(async |client| Ok(client.change_catalog(fastrand::u64(1..), change).await?))?;
        let effect = if is_avoided {
            "hands over its shards, and leads only if no other node can"
        } else {
            "may lead"
        };
        output::print(
            self.cluster.json,
            format!("{node} {effect}"),
            &json!({"node": node, "avoided": is_avoided}),
        )
    }

    fn transfer(&self, to: Option<NodeId>) -> Result<u8, Failure> {
        self.cluster.run(async |client| {
            client.transfer_leader(to).await?;
            match to {
                Some(to) => self.wait_until_leads(client, to).await,
                None => Ok(()),
            }
        })?;
        let text = match to {
            Some(node) => format!("{node} is the leader of shard {}", self.cluster.shard.unwrap_or(1)),
            None => "started leadership transfer to the best other node".to_owned(),
        };
        output::print(self.cluster.json, text, &json!({"begun": true, "to": to}))
    }

    /// Waits for the end of a transfer. The node may have failed so recently that the leader has not noticed it.
    async fn wait_until_leads(&self, client: &Client, node: NodeId) -> Result<(), Failure> {
        let began = Instant::now();
        let shard = ShardId(self.cluster.shard.unwrap_or(1));
        // Ask all nodes, because this machine may not reach the new leader.
        let map = client.cluster().await?;
        loop {
            let statuses = self.cluster.statuses(client, &map).await;
            let mut replicas = shards(&statuses);
            replicas.retain(|(_, status)| status.shard == shard);
            if replicas.iter().any(|(_, status)| status.leader == Some(node)) {
                return Ok(());
            }
            if replicas.iter().any(|(_, status)| status.failed_successor == Some(node)) {
                let replica = replicas.iter().find(|(of, _)| *of == node).map(|(_, status)| *status);
                return Err(Failure::unavailable(failed_transfer(shard, node, replica)));
            }
            if began.elapsed() >= self.cluster.timeout {
                let text =
                    format!("{node} has not become the leader of shard {}; see `quorate status`", shard.0);
                return Err(Failure::unavailable(text));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::logic::cluster::{Member, founding_groups};
    use crate::logic::ids::GroupId;
    use crate::messages::admin::ShardStatus;
    use crate::node::monitoring::cluster_status::notes;
    use crate::node::monitoring::cluster_status::tests::status;

    fn actor(name: &str, children: Vec<ActorStatus>) -> ActorStatus {
        let (name, state) = (name.into(), "running".into());
        ActorStatus { name, state, generation: 1, restarts: 0, last_cause: None, children }
    }

    #[test]
    fn a_cause_cannot_control_the_terminal_or_forge_a_line() {
        let raft = ActorStatus { last_cause: Some("\x1b[2J\nkv  running".into()), ..actor("raft", vec![]) };
        let text = actor_text(&raft);
        assert!(text.contains("kv  running") && !text.contains(char::is_control), "{text:?}");
    }

    #[test]
    fn a_tree_is_drawn_with_its_branches() {
        let mut raft = actor("raft", vec![]);
        (raft.restarts, raft.last_cause) = (2, Some("panic: boom".into()));
        let tree =
            actor("node", vec![actor("shard-1", vec![raft, actor("kv", vec![])]), actor("net", vec![])]);
        let expected = [
            "node  running",
            "├─ shard-1  running",
            "│  ├─ raft  running, 2 restarts, last ended: panic: boom",
            "│  └─ kv  running",
            "└─ net  running",
        ];
        assert_eq!(tree_lines(&tree), expected);
    }

    #[test]
    fn status_lists_nodes_replicas_and_problems() {
        let down = NodeResponse { node: NodeId(3), address: "a:3".into(), answer: Err("refused".to_owned()) };
        let good = [status(1, "leader"), status(2, "follower"), down];
        let text = status_text(&Survey::of(good.to_vec(), None), false);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "NODE  ADDRESS  STATE  UPTIME  RESTARTS  DISK     MEMORY   VERSION");
        assert_eq!(lines[1], "n1    a:1      up     1m01s   0         4.0 KiB  5.0 MiB  0.1.0");
        assert_eq!(
            lines[6],
            "s1     n1    leader    2     9     9       9        0         3     2.0 KiB  8.0 KiB  01234567"
        );
        assert_eq!(lines.last(), Some(&"n3 does not answer: refused"));
    }

    #[test]
    fn status_summarizes_several_shards_and_lists_problems_and_moves() {
        let member = Member { address: String::new(), store: 0, removed: false };
        let founders: BTreeMap<NodeId, Member> = [1, 2].map(|node| (NodeId(node), member.clone())).into();
        let groups = founding_groups(2, [(NodeId(1), GroupId(1)), (NodeId(2), GroupId(2))]);
        let map = ClusterMap::initial("c", 2, 13, founders, groups);
        let mut asked = [status(1, "leader"), status(2, "leader")];
        for (asked, members) in asked.iter_mut().zip([[NodeId(1)], [NodeId(2)]]) {
            let status = asked.answer.as_mut().expect("it answered");
            status.shards[0].members = members.into();
            status
                .shards
                .push(ShardStatus { shard: ShardId(members[0].0 as u32), ..status.shards[0].clone() });
        }
        let system = &mut asked[0].answer.as_mut().expect("it answered").shards[0];
        system.shard = ShardId::SYSTEM;
        asked[1].answer.as_mut().expect("it answered").shards.remove(0);
        let shown = |asked: &[NodeResponse<NodeStatus>]| -> Vec<String> {
            status_text(&Survey::of(asked.to_vec(), Some(&map)), false)
                .lines()
                .skip(4)
                .map(str::to_owned)
                .collect()
        };
        let all = "3 shards: 3 have a leader, 0 moving; 9 keys, 6.0 KiB. `--shards` shows each.";
        let health = "tolerated failures: 0; all nodes scrubbed: unknown";
        let level = "feature level: 13";
        assert_eq!(shown(&asked), [all, health, level]);
        let second = &mut asked[1].answer.as_mut().expect("it answered").shards[0];
        (second.members, second.receiving) = ([NodeId(1)].into(), [(NodeId(2), 1024)].into());
        let all = "3 shards: 3 have a leader, 1 moving; 9 keys, 6.0 KiB. `--shards` shows each.";
        assert_eq!(shown(&asked), [all, "s2: n2 has received 1.0 KiB of 2.0 KiB", health, level]);
        asked[0].answer.as_mut().expect("it answered").level = 14;
        assert_eq!(notes(&asked, Some(&map)), ["new features wait for n2: upgrade or remove it"]);
        asked[1].answer = Err("refused".to_owned());
        asked[0].answer.as_mut().expect("it answered").level = 13;
        let all =
            "3 shards: 2 have a leader, 0 moving; the number of keys is unknown. `--shards` shows each.";
        let step = "next step: start n2; only if that data is lost, see `quorate salvage --help`";
        assert_eq!(
            shown(&asked),
            [all, health, level, "", step, "n2 does not answer: refused", "s2 has no leader"]
        );
    }
}
