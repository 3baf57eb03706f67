//! The state of the cluster for the web page.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{AppState, with_paths};
use crate::client::{Client, Limited};
use crate::logic::access::{Need, Principal};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::ClusterMap;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::integrity::Integrity;
use crate::messages::admin::{ActorStatus, NodeStatus, ShardStatus, may_see_lock};
use crate::messages::mapreduce::JobSummary;
use crate::node::monitoring::cluster_status::{
    NodeResponse, ask_all, ask_statuses, leaders, shards, step, transaction_totals,
};
use crate::node::monitoring::survey::Survey;

/// All open pages share one result for this time, so that their number does not add load to the nodes.
const CACHE_TIME: Duration = Duration::from_millis(400);
/// Maximum number of restarted actors that are shown.
const MAX_ACTORS: usize = 50;
/// Maximum number of jobs that are shown, newest first.
const MAX_JOBS: usize = 20;
/// The maximum number of locks that the status of a shard lists.
const MAX_LOCKS: usize = 1000;
/// Maximum number of shards or nodes that a sentence names.
const MAX_NAMES: usize = 8;

/// The newest result, with the time at which it was determined.
pub(super) type Cache = Mutex<Option<(Instant, Arc<Value>)>>;

/// Returns the cluster map and the status of all nodes.
pub(super) async fn ask(state: &AppState, names_clients: bool) -> Result<(ClusterMap, Survey), ClerkError> {
    let map = state.client.cluster().await?;
    let client = state.client.failing_fast();
    let mut survey = Survey::of(ask_statuses(&client, &map).await, Some(&map)).complete(&client).await;
    for asked in &mut survey.asked {
        asked.answer = asked.answer.clone().map(NodeStatus::without_keys);
    }
    if !names_clients {
        survey.integrity.values_mut().for_each(Integrity::hide_clients);
    }
    Ok((map, survey))
}

/// Returns the data of the page as JSON, with the locks and jobs that the principal may see.
pub(super) async fn json(state: &AppState, principal: &Principal) -> String {
    let all = cached(state).await;
    if state.is_administrator(principal) {
        return all.to_string();
    }
    let rights = state.shared.router.rights();
    let mut value = Value::clone(&all);
    if let Some(Value::Array(locks)) = value.get_mut("locks") {
        locks.retain(|lock| lock["name"].as_str().is_some_and(|name| may_see_lock(&rights, principal, name)));
    }
    if let Some(Value::Array(jobs)) = value.get_mut("jobs")
        && rights.decide(principal, Need::Jobs).is_err()
    {
        jobs.clear();
    }
    value.to_string()
}

async fn cached(state: &AppState) -> Arc<Value> {
    let mut last = state.overview.lock().await;
    if let Some((_, value)) = last.as_ref().filter(|(at, _)| at.elapsed() < CACHE_TIME) {
        return value.clone();
    }
    // All users share the result, so it names no client.
    let (asked, jobs) = tokio::join!(ask(state, false), state.client.jobs());
    let value = match asked {
        Ok((map, survey)) => {
            let tree = |client: Client, node| async move { client.tree(node).await };
            let up = survey.asked.iter().filter(|asked| asked.answer.is_ok());
            let up: Vec<_> = up.map(|asked| (asked.node, asked.address.clone())).collect();
            let trees = ask_all(&state.client, &up, tree).await;
            // Without MapReduce, there are no jobs to miss.
            let jobs = jobs.ok().or_else(|| (!state.shared.config.mapreduce.enabled).then(Vec::new));
            let mut value = overview(&map, &survey, &trees, jobs.as_deref().unwrap_or_default());
            value["incomplete"] = gaps(&map, &survey, &trees, jobs.as_deref());
            value
        }
        Err(error) => json!({"error": error.to_string()}),
    };
    last.insert((Instant::now(), Arc::new(value))).1.clone()
}

fn overview(
    map: &ClusterMap,
    survey: &Survey,
    trees: &[NodeResponse<ActorStatus>],
    jobs: &[JobSummary],
) -> Value {
    let asked = &survey.asked;
    let nodes = asked.iter().map(|NodeResponse { node, address, answer }| match answer {
        Ok(status) => json!({
            "id": node, "address": address, "up": true, "version": status.version, "uptime_ms": status.uptime_ms,
            "restarts": status.restarts, "disk_bytes": status.disk_bytes, "memory_bytes": status.memory_bytes,
        }),
        Err(error) => json!({"id": node, "address": address, "up": false, "error": error}),
    });
    let nodes = nodes.zip(asked).map(|(object, asked)| survey.with_health_of(asked.node, object));
    let replicas = shards(asked);
    let leader_of = |shard: ShardId| {
        let leader = survey.health.shards.get(&shard)?.leader?;
        replicas.iter().find(|(node, status)| status.shard == shard && *node == leader).copied()
    };
    let locks =
        replicas.iter().filter(|(_, status)| status.is_leader()).flat_map(|(_, status)| locks(status));
    let moves = map.all_shards().filter_map(|shard| {
        // Without a leader, nothing moves.
        let (permille, text) = step(shard, Some(leader_of(shard)?.1), map)?;
        Some(json!({"text": text, "permille": permille}))
    });
    let shards = survey.health.shards.iter().map(|(shard, health)| {
        let mut object = shard_value(*shard, leader_of(*shard), &replicas);
        object["can_commit"] = json!(health.commits.puts());
        object["tolerated_failures"] = json!(health.tolerated_failures);
        object
    });
    json!({
        "cluster": map.cluster,
        "nodes": nodes.collect::<Value>(),
        "shards": shards.collect::<Value>(),
        "tolerated_failures": survey.health.tolerated_failures(),
        "missing": survey.problems(),
        "notes": survey.notes(),
        "transactions": (map.shards > 1).then(|| transaction_totals(asked)),
        "moves": moves.collect::<Value>(),
        "restarted": restarted(trees),
        "locks": locks.collect::<Value>(),
        "jobs": jobs.iter().rev().take(MAX_JOBS).map(job_value).collect::<Value>(),
    })
}

/// Describes what is missing from each list on the page. `jobs` is `None` if the coordinator has not answered.
fn gaps(
    map: &ClusterMap,
    survey: &Survey,
    trees: &[NodeResponse<ActorStatus>],
    jobs: Option<&[JobSummary]>,
) -> Value {
    let leaders = leaders(&survey.asked);
    let unled = names(map.all_shards().filter(|shard| !leaders.contains_key(shard)));
    let cut = leaders.iter().filter(|(_, (_, status))| status.locks.len() >= MAX_LOCKS);
    let cut = names(cut.map(|(shard, _)| shard));
    let has_tree = |node: &NodeId| trees.iter().any(|tree| tree.node == *node && tree.answer.is_ok());
    let silent = names(survey.asked.iter().map(|asked| asked.node).filter(|node| !has_tree(node)));
    let actors = trees.iter().flat_map(|tree| tree.answer.iter().flat_map(with_paths));
    let restarted = actors.filter(|(_, actor)| actor.restarts > 0).count();
    let uncounted = unled.as_ref().filter(|_| map.shards > 1);
    let sentences = |all: [Option<String>; 2]| Value::from_iter(all.into_iter().flatten());
    json!({
        "locks": sentences([
            unled.as_ref().map(|shards| format!("The locks of {shards} are missing: no leader answers.")),
            cut.map(|shards| format!("Only the first {MAX_LOCKS} locks of {shards} are shown.")),
        ]),
        "transactions": Value::from_iter(
            uncounted.map(|shards| format!("Those of {shards} may be missing: no leader answers."))
        ),
        "restarted": sentences([
            silent.map(|nodes| format!("The actors of {nodes} are missing: no answer.")),
            (restarted > MAX_ACTORS).then(|| format!("Only {MAX_ACTORS} of {restarted} actors are shown.")),
        ]),
        "jobs": Value::from_iter(match jobs.map(<[JobSummary]>::len) {
            None => Some("The jobs are missing: the coordinator does not answer.".to_owned()),
            Some(all) => (all > MAX_JOBS).then(|| format!("Only the newest {MAX_JOBS} of {all} jobs are shown.")),
        }),
    })
}

/// Names the first few shards or nodes. Returns `None` if there is none.
fn names(all: impl Iterator<Item = impl ToString>) -> Option<String> {
    let mut names = Vec::from_iter(all.map(|name| name.to_string()));
    if let more @ 1.. = names.len().saturating_sub(MAX_NAMES) {
        names.truncate(MAX_NAMES);
        names.push(format!("and {more} more"));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

/// Returns each holder of a lock. The store represents a lock with a limit as several locks: its slots, and a gate at
/// which clients wait.
fn locks(status: &ShardStatus) -> Vec<Value> {
    let limited = |name: &str| Limited::parse(format!("{name}//").as_bytes());
    let at_gates = status.locks.iter().filter_map(|(name, lock)| {
        let gate = limited(name).filter(|part| part.slot.is_none())?;
        Some((&name[..gate.name_length], lock.waiting + 1))
    });
    let at_gates = BTreeMap::from_iter(at_gates);
    let holders = status.locks.iter().filter_map(|(name, lock)| {
        let (name, waiting) = match limited(name) {
            None => (&name[..], lock.waiting),
            Some(Limited { slot: None, .. }) => return None,
            Some(slot) => {
                let name = &name[..slot.name_length];
                (name, at_gates.get(name).copied().unwrap_or(0))
            }
        };
        Some(json!({"name": name, "owner": lock.owner, "token": lock.token, "waiting": waiting}))
    });
    holders.collect()
}

fn shard_value(
    shard: ShardId,
    leader: Option<(NodeId, &ShardStatus)>,
    replicas: &[(NodeId, &ShardStatus)],
) -> Value {
    let nodes = replicas.iter().filter(|(_, status)| status.shard == shard);
    let nodes: Vec<Value> = nodes
        .map(|(node, status)| {
            let behind = leader.map(|(_, leader)| leader.commit.saturating_sub(status.applied));
            json!({"node": node, "role": status.role, "behind": behind})
        })
        .collect();
    match leader {
        Some((node, status)) => json!({
            "id": shard.0, "leader": node, "term": status.term, "keys": status.keys, "bytes": status.bytes,
            "limit": status.limit.map(|limit| limit.bytes), "replicas": nodes,
        }),
        None => json!({"id": shard.0, "leader": null, "replicas": nodes}),
    }
}

/// Returns the actors that were restarted most often, each with its last failure.
fn restarted(trees: &[NodeResponse<ActorStatus>]) -> Vec<Value> {
    let mut found = Vec::new();
    for NodeResponse { node, answer, .. } in trees {
        for (path, actor) in answer.iter().flat_map(with_paths).filter(|(_, actor)| actor.restarts > 0) {
            let value = json!({
                "node": node, "actor": path, "state": actor.state, "restarts": actor.restarts,
                "cause": actor.last_cause,
            });
            found.push((actor.restarts, value));
        }
    }
    found.sort_by_key(|(restarts, _)| std::cmp::Reverse(*restarts));
    found.into_iter().take(MAX_ACTORS).map(|(_, value)| value).collect()
}

fn job_value(job: &JobSummary) -> Value {
    json!({
        "id": job.job.0, "name": job.name, "state": job.status.state.name(), "submitted_ms": job.submitted_ms,
        "map_permille": job.status.map.permille, "reduce_permille": job.status.reduce.permille,
    })
}
