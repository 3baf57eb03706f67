//! Collects the status of all nodes and derives problems and notes from it, for `quorate status` and the web page.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::Serialize;

use crate::client::Client;
use crate::logic::capacity::{common_limit, size_text};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{ClusterMap, Zones};
use crate::logic::ids::{Index, NodeId, ShardId};
use crate::logic::requests::keeping::KeptDeletions;
use crate::messages::admin::{AdminReply, AdminRequest, NodeStatus, ShardStatus};
use crate::net::absence::Absence;

/// The response of one node.
#[derive(Clone)]
pub struct NodeResponse<T> {
    /// The node.
    pub node: NodeId,
    /// Its address.
    pub address: String,
    /// The response, or the reason why there is none.
    pub answer: Result<T, String>,
}

impl<T> NodeResponse<T> {
    /// Returns why the node has not answered, or `None` if it has.
    pub(crate) fn absence(&self) -> Option<Absence> {
        self.answer.as_ref().err().map(|reason| Absence::parse(reason))
    }
}

/// Sends the same request to all nodes concurrently. The client's deadline applies to each of them.
pub async fn ask_all<T, F: Future<Output = Result<T, ClerkError>>>(
    client: &Client,
    nodes: &[(NodeId, String)],
    ask: impl Fn(Client, NodeId) -> F,
) -> Vec<NodeResponse<T>> {
    let calls = nodes.iter().map(|(node, address)| {
        let answer = ask(client.clone(), *node);
        async move {
            let answer = answer.await.map_err(|error| match error {
                // The usual text says that a change may have taken effect, which makes no sense for a query.
                ClerkError::Timeout { cause, .. } => format!("timed out: {cause}"),
                error => error.to_string(),
            });
            NodeResponse { node: *node, address: address.clone(), answer }
        }
    });
    join_all(calls).await
}

/// Asks all nodes for their status.
pub(crate) async fn ask_statuses(client: &Client, map: &ClusterMap) -> Vec<NodeResponse<NodeStatus>> {
    ask_all(client, &addresses(map), |client, node| async move { client.status(node).await }).await
}

/// Asks a node for the zones, or else the shard controller. Returns none if there is no answer.
pub(crate) async fn ask_zones(client: &Client, map: &ClusterMap, node: Option<NodeId>) -> Zones {
    match client.with_shard(map.system_shard()).admin(node, AdminRequest::Integrity).await {
        Ok(AdminReply::Integrity(integrity)) => integrity.zones,
        _ => Zones::default(),
    }
}

/// Returns the nodes of the cluster.
pub(crate) fn addresses(map: &ClusterMap) -> Vec<(NodeId, String)> {
    map.members().map(|(node, member)| (node, member.address.clone())).collect()
}

/// Returns the replicas of all shards, ordered by shard and node.
pub fn shards(asked: &[NodeResponse<NodeStatus>]) -> Vec<(NodeId, &ShardStatus)> {
    let mut shards: Vec<(NodeId, &ShardStatus)> = Vec::new();
    for NodeResponse { node, answer, .. } in asked {
        let hosted = answer.as_ref().map_or(&[][..], |status| &status.shards);
        shards.extend(hosted.iter().map(|shard| (*node, shard)));
    }
    shards.sort_by_key(|(node, shard)| (shard.shard, *node));
    shards
}

/// Returns the leader of each shard that has one, with the node on which it runs.
pub fn leaders(asked: &[NodeResponse<NodeStatus>]) -> BTreeMap<ShardId, (NodeId, &ShardStatus)> {
    let led = shards(asked).into_iter().filter(|(_, shard)| shard.is_leader());
    led.map(|(node, shard)| (shard.shard, (node, shard))).collect()
}

/// Returns warnings that need attention before they become problems, one message each.
pub fn notes(asked: &[NodeResponse<NodeStatus>], map: Option<&ClusterMap>) -> Vec<String> {
    let of_nodes =
        asked.iter().filter_map(|NodeResponse { node, answer, .. }| Some((node, answer.as_ref().ok()?)));
    let of_nodes =
        of_nodes.flat_map(|(node, status)| status.notes.iter().map(move |note| format!("{node} {note}")));
    let of_shards = nearly_full(asked).into_iter().chain(slowed_down(asked)).chain(read_only(asked));
    let of_shards = of_shards.chain(waiting_transactions(asked));
    of_nodes.chain(of_shards).chain(leaving_notes(asked, map)).chain(upgrade_note(asked, map)).collect()
}

/// Returns a note for each node that is leaving.
fn leaving_notes(asked: &[NodeResponse<NodeStatus>], map: Option<&ClusterMap>) -> Vec<String> {
    let Some(map) = map else { return Vec::new() };
    let leaving = map.members().map(|(node, _)| node).filter(|node| is_leaving(*node, asked, map));
    leaving.filter_map(|node| why_needed(node, asked, map)).collect()
}

/// Whether the node belongs to no replica group, but is still a member of a shard.
pub(crate) fn is_leaving(node: NodeId, asked: &[NodeResponse<NodeStatus>], map: &ClusterMap) -> bool {
    let is_listed = || shards(asked).iter().any(|(_, shard)| shard.members.contains(&node));
    map.is_unassigned(node)
        && is_listed()
        && !is_learner(node, asked)
        && why_needed(node, asked, map).is_some()
}

/// Whether the node is meant to have replicas without a vote.
pub(crate) fn is_learner(node: NodeId, asked: &[NodeResponse<NodeStatus>]) -> bool {
    shards(asked).iter().any(|(_, shard)| shard.learners.contains(&node))
}

/// Explains why the node must not be switched off yet; `None` if all shards have released it.
pub(crate) fn why_needed(
    node: NodeId,
    asked: &[NodeResponse<NodeStatus>],
    map: &ClusterMap,
) -> Option<String> {
    let statuses = asked.iter().filter_map(|asked| asked.answer.as_ref().ok());
    let reports: Vec<_> = statuses.flat_map(NodeStatus::committed_members).collect();
    let shard = map.shard_that_needs(node, &reports)?;
    let leader = leaders(asked).get(&shard).map(|(_, leader)| *leader);
    let state = step(shard, leader, map).map(|(_, text)| format!(" ({text})")).unwrap_or_default();
    Some(format!("{node} has not left {shard} yet{state}"))
}

/// Returns a note if old nodes keep the cluster from using new features.
fn upgrade_note(asked: &[NodeResponse<NodeStatus>], map: Option<&ClusterMap>) -> Option<String> {
    let level_of = |asked: &NodeResponse<NodeStatus>| asked.answer.as_ref().ok().map(|status| status.level);
    let newest = asked.iter().filter_map(level_of).max()?;
    let old: Vec<String> = asked
        .iter()
        .filter(|asked| level_of(asked) < Some(newest))
        .map(|asked| asked.node.to_string())
        .collect();
    let waits = map?.level < newest && !old.is_empty();
    waits.then(|| format!("new features wait for {}: upgrade or remove it", old.join(", ")))
}

/// Returns a note for each shard whose store is near its limit, which is the smallest of its members.
fn nearly_full(asked: &[NodeResponse<NodeStatus>]) -> Vec<String> {
    let all = shards(asked);
    let led = all.iter().filter(|(_, shard)| shard.is_leader());
    led.filter_map(|(_, leader)| {
        let members = all.iter().filter(|(_, shard)| shard.shard == leader.shard);
        let limits = members.filter_map(|(node, shard)| Some((*node, shard.limit?)));
        let (node, limit) = common_limit(leader.bytes, asked.len(), limits.collect())?;
        limit.is_near(leader.bytes).then(|| {
            let size = size_text(leader.bytes);
            let most = size_text(limit.bytes);
            format!("{} has {size} of at most {most}: {}", leader.shard, limit.advice(node))
        })
    })
    .collect()
}

/// Returns a note for each shard whose leader slows down writes.
fn slowed_down(asked: &[NodeResponse<NodeStatus>]) -> Vec<String> {
    let slow = shards(asked).into_iter().filter(|(_, shard)| shard.slows_writers);
    slow.map(|(_, shard)| {
        let size = size_text(shard.log_bytes);
        let most = size_text(shard.max_log_bytes);
        format!("writes to {} are slowed down: its log has {size} of at most {most}", shard.shard)
    })
    .collect()
}

/// Returns a problem for each shard that is closed for a restore or an import. The Helm chart reads its first words.
pub(super) fn closed(asked: &[NodeResponse<NodeStatus>]) -> impl Iterator<Item = String> {
    leaders(asked).into_iter().filter(|(_, (_, leader))| leader.is_closed).map(|(shard, _)| {
        format!(
            "{shard} serves no clients until a restore or import has finished; run or repeat it, or open the empty \
             shard with `quorate import --cancel`"
        )
    })
}

/// Returns the addresses of the cluster that has replaced this one.
pub(crate) fn replaced_by(asked: &[NodeResponse<NodeStatus>]) -> Option<String> {
    leaders(asked).values().find_map(|(_, leader)| leader.replaced_by.as_ref()).map(|it| it.join(","))
}

/// Returns a note if shards are read-only.
fn read_only(asked: &[NodeResponse<NodeStatus>]) -> Option<String> {
    if replaced_by(asked).is_some() {
        return None;
    }
    let leaders = leaders(asked);
    let count = leaders.values().filter(|(_, leader)| leader.is_read_only).count();
    let shards = leaders.keys().filter(|shard| **shard != ShardId::SYSTEM).count();
    let subject = match count {
        0 => return None,
        _ if count == shards => "the cluster is".to_owned(),
        _ => format!("{count} of the shards are"),
    };
    Some(format!("{subject} read-only; `quorate read-only off` ends that"))
}

/// The transactions across shards of a whole cluster.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct TransactionTotals {
    pub(crate) open: u64,
    pub(crate) conflicts: u64,
    pub(crate) oldest_wait_ms: u64,
}

/// Adds up the transactions of all shards.
pub(crate) fn transaction_totals(asked: &[NodeResponse<NodeStatus>]) -> TransactionTotals {
    let mut totals = TransactionTotals::default();
    for ShardStatus { transactions, .. } in newest_replicas(asked).into_values() {
        totals.open += transactions.open;
        totals.conflicts += transactions.conflicts;
        totals.oldest_wait_ms = totals.oldest_wait_ms.max(transactions.oldest_wait_ms);
    }
    totals
}

/// Returns the time from which every shard's history is complete, and the shard with the shortest history. See
/// [`ShardStatus::history_since_ms`]. Returns `None` if a shard that answered does not know its time.
pub(crate) fn history_reach(asked: &[NodeResponse<NodeStatus>]) -> Option<(u64, ShardId)> {
    let replicas = newest_replicas(asked).into_values().filter(|status| status.shard != ShardId::SYSTEM);
    let reaches: Option<Vec<_>> =
        replicas.map(|status| Some((status.history_since_ms?, status.shard))).collect();
    reaches?.into_iter().max()
}

/// Returns the large deletions that the leaders report.
pub(crate) fn kept_deletions(asked: &[NodeResponse<NodeStatus>]) -> BTreeMap<ShardId, KeptDeletions> {
    leaders(asked)
        .into_iter()
        .filter_map(|(shard, (_, leader))| Some((shard, leader.kept_deletions?)))
        .collect()
}

/// Returns the leader of each shard, or else the replica that has applied the most.
fn newest_replicas(asked: &[NodeResponse<NodeStatus>]) -> BTreeMap<ShardId, &ShardStatus> {
    let mut replicas = shards(asked);
    replicas.sort_by_key(|(_, status)| (status.is_leader(), status.applied));
    let mut newest = BTreeMap::new();
    newest.extend(replicas.into_iter().map(|(_, status)| (status.shard, status)));
    newest
}

/// Returns a note for each shard whose transactions wait for another, and for keys that stay reserved, with the cause.
fn waiting_transactions(asked: &[NodeResponse<NodeStatus>]) -> Vec<String> {
    let newest = newest_replicas(asked);
    let awaited = |home: &ShardStatus| {
        let shards: Vec<String> = home.transactions.unreachable.iter().map(ToString::to_string).collect();
        (!shards.is_empty()).then(|| format!("cannot reach a leader of {}", shards.join(", ")))
    };
    let mut notes = Vec::new();
    for (shard, status) in &newest {
        notes
            .extend(awaited(status).map(|cause| format!("transactions of {shard} wait, because it {cause}")));
        for stuck in &status.transactions.stuck {
            let cause = match newest.get(&stuck.home).filter(|home| home.is_leader()) {
                None => "has no leader; start a majority of its replicas".to_owned(),
                Some(home) => awaited(home).unwrap_or_else(|| "has not finished it yet".to_owned()),
            };
            let keys = if stuck.keys.is_empty() { "keys".to_owned() } else { stuck.keys.join(", ") };
            let seconds = stuck.wait_ms / 1000;
            let home = stuck.home;
            notes.push(format!(
                "a transaction has reserved {keys} in {shard} for {seconds} s: its home {home} {cause}"
            ));
        }
    }
    notes
}

/// The progress value of a completed move.
pub const MOVE_COMPLETE: u64 = 1000;

/// Returns the progress of a shard towards its placement in the map, out of [`MOVE_COMPLETE`], with a description.
/// `None` if it is complete.
pub fn step(shard: ShardId, leader: Option<&ShardStatus>, map: &ClusterMap) -> Option<(u64, String)> {
    let Some(leader) = leader else { return Some((0, format!("{shard} has no leader"))) };
    let placement = map.placement(shard);
    let wanted: Vec<NodeId> = placement.nodes.iter().copied().collect();
    let voters = leader.members.iter().filter(|node| !leader.learners.contains(node));
    if leader.placement > placement.number
        || (leader.placement == placement.number && !leader.is_changing && voters.eq(&wanted))
    {
        return None;
    }
    if let Some((node, bytes)) = leader.receiving.iter().min_by_key(|(_, bytes)| *bytes) {
        let bytes = (*bytes).min(leader.bytes);
        let all = leader.bytes.max(1);
        let text = format!("{shard}: {node} has received {} of {}", size_text(bytes), size_text(all));
        return Some((bytes * MOVE_COMPLETE / all, text));
    }
    // The leader has heard nothing from them yet, or not for a while.
    let is_silent = |(node, matched): &&(NodeId, Index)| {
        (*matched == 0 || leader.unreachable.contains(node)) && wanted.contains(node)
    };
    let silent: Vec<String> =
        leader.peers.iter().filter(is_silent).map(|(node, _)| node.to_string()).collect();
    if !silent.is_empty() {
        return Some((0, format!("{shard}: waits for {}", silent.join(", "))));
    }
    let is_there = wanted.iter().all(|node| leader.members.contains(node));
    Some((if is_there { MOVE_COMPLETE } else { 0 }, format!("{shard}: changing its members")))
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;
    use crate::node::monitoring::survey::Survey;

    fn missing(asked: &[NodeResponse<NodeStatus>]) -> Vec<String> {
        Survey::of(asked.to_vec(), None).problems()
    }
    use crate::logic::capacity::{Bound, StoreLimit};

    /// Returns a node that has one shard in this role.
    pub(crate) fn status(node: u64, role: &str) -> NodeResponse<NodeStatus> {
        let shard = serde_json::json!({
            "shard": 1, "role": role, "leader": 1, "term": 2, "last": 9, "commit": 9, "applied": 9, "snapshot": 0,
            "keys": 3, "bytes": 2048, "limit": {"bytes": 8192, "warn_at": 6000, "by": "Disk"},
            "leases": 0, "time_ms": 5, "hash": "0123456789abcdef", "peers": [],
        });
        let answer = serde_json::from_value(serde_json::json!({
            "node": node, "version": "0.1.0", "uptime_ms": 61_000, "restarts": 0, "disk_bytes": 4096,
            "memory_bytes": 5 << 20, "shards": [shard],
        }));
        NodeResponse {
            node: NodeId(node),
            address: format!("a:{node}"),
            answer: Ok(answer.expect("a status")),
        }
    }

    #[test]
    fn a_store_near_its_limit_is_reported_with_a_remedy() {
        let mut asked = [status(1, "leader"), status(2, "follower")];
        assert!(notes(&asked, None).is_empty());
        let small = asked[1].answer.as_mut().expect("it responded");
        small.shards[0].limit = Some(StoreLimit::new(2500, Bound::Memory));
        small.notes.push("is small".to_owned());
        let expected = [
            "n2 is small",
            &format!(
                "s1 has 2.0 KiB of at most 2.4 KiB: give n2 more memory, or delete keys; {}",
                crate::logic::capacity::LARGEST_KEYS
            ),
        ];
        assert_eq!(notes(&asked, None), expected);
    }

    #[test]
    fn slow_writes_are_reported_with_the_reason() {
        let mut asked = [status(1, "leader"), status(2, "follower")];
        let leader = &mut asked[0].answer.as_mut().expect("it responded").shards[0];
        leader.slows_writers = true;
        leader.log_bytes = 3 << 10;
        leader.max_log_bytes = 4 << 10;
        assert_eq!(
            notes(&asked, None),
            ["writes to s1 are slowed down: its log has 3.0 KiB of at most 4.0 KiB"]
        );
    }

    #[test]
    fn reserved_keys_are_reported_with_the_cause() {
        let mut asked = [status(1, "leader"), status(2, "follower"), status(3, "candidate")];
        let reserved = json!({"reserving": 1, "oldest_wait_ms": 7500, "stuck": [
            {"home": 2, "keys": ["\"a\"", "\"b\""], "wait_ms": 7500},
        ]});
        let open = json!({"open": 1, "conflicts": 4, "oldest_wait_ms": 10, "unreachable": []});
        for (asked, (shard, transactions)) in
            asked.iter_mut().zip([(1, &reserved), (1, &reserved), (2, &open)])
        {
            let status = &mut asked.answer.as_mut().expect("it responded").shards[0];
            status.shard = ShardId(shard);
            status.transactions = serde_json::from_value(transactions.clone()).expect("a status");
        }
        assert_eq!(
            transaction_totals(&asked),
            TransactionTotals { open: 1, conflicts: 4, oldest_wait_ms: 7500 }
        );
        let note =
            |cause| format!("a transaction has reserved \"a\", \"b\" in s1 for 7 s: its home s2 {cause}");
        assert_eq!(notes(&asked, None), [note("has no leader; start a majority of its replicas")]);
        let home = &mut asked[2].answer.as_mut().expect("it responded").shards[0];
        home.role = "leader".to_owned();
        home.transactions.unreachable = vec![ShardId(3)];
        let waits = "transactions of s2 wait, because it cannot reach a leader of s3".to_owned();
        assert_eq!(notes(&asked, None), [note("cannot reach a leader of s3"), waits]);
        asked[0].answer = asked[0].answer.clone().map(NodeStatus::without_keys);
        assert!(notes(&asked, None)[0].starts_with("a transaction has reserved keys in s1"));
    }

    #[test]
    fn leaderless_shards_and_inactive_replicas_are_reported() {
        let good = [status(1, "leader"), status(2, "follower")];
        let leaderless =
            |asked: &[_]| Survey::of(asked.to_vec(), None).json()["shards_without_leader"].take();
        assert_eq!(leaderless(&[status(1, "candidate"), status(2, "follower")]), json!(["s1"]));
        assert_eq!(leaderless(&good), json!([]));
        assert_eq!(missing(&[status(1, "candidate"), status(2, "follower")]), ["s1 has no leader"]);
        assert_eq!(
            missing(&[status(1, "leader"), status(2, "restarting"), status(3, "pre-candidate")]),
            [
                "s1 on n2 is restarting; see the log of n2",
                "s1 on n3 does not follow the leader; see the log of n3"
            ]
        );
        // After a move, the old replica campaigns in vain until its node has deleted it.
        let mut moved = [status(1, "leader"), status(2, "follower"), status(3, "pre-candidate")];
        let leader = &mut moved[0].answer.as_mut().expect("it responded").shards[0];
        leader.members = [1, 2].map(NodeId).to_vec();
        assert!(missing(&moved).is_empty());
    }
}
