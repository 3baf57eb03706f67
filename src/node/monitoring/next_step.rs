//! The one thing that an operator should do about nodes that wait, or replicas that are missing.

use std::collections::BTreeSet;

use super::cluster_status::NodeResponse;
use crate::logic::cluster::ClusterMap;
use crate::logic::ids::{GroupId, NodeId};
use crate::messages::admin::NodeStatus;
use crate::net::absence::{Absence, is_port_closed, may_be_down};
use crate::node::config::Config;

/// Nodes of 0.7.0 and 0.8.0 report lost data if they cannot decode an entry. They need no recovery, which loses writes.
macro_rules! unless_stopped_at_an_entry {
    () => {
        ". But if the waiting nodes log \"cannot read entry\", their data is intact: stop them all, and start them \
         with this release"
    };
}

/// Returns the advice for when no node answered at `addresses`. `reason` is the error of one of the nodes.
pub(crate) fn without_answers(reason: &str, addresses: &[&str]) -> Option<&'static str> {
    let local = Config::local().cluster.nodes;
    let is_local = |address: &&str| local.iter().any(|node| node.address == *address);
    if Absence::parse(reason) == Absence::WaitsToHeal {
        Some(concat!(
            "Start the nodes that have their data, and run `quorate status` with their addresses. If there is none, \
             use `quorate restore` or `quorate salvage`",
            unless_stopped_at_an_entry!()
        ))
    } else if !may_be_down(reason) {
        None
    } else if is_port_closed(reason) && addresses.iter().all(is_local) {
        Some("Is the cluster running? `quorate up` starts one on this machine")
    } else {
        // A new cluster on this machine would not answer there.
        Some("Is the cluster running? Check its nodes, and the addresses")
    }
}

/// Returns the advice for the replicas of a shard without a leader, if too few of them are up.
pub(super) fn without_leader<T>(
    replicas: &[&NodeResponse<T>],
    has_all_shards: impl Fn(NodeId) -> bool,
) -> Option<String> {
    let mut up = Vec::new();
    let mut silent = Vec::new();
    for replica in replicas {
        match replica.absence() {
            None => up.push(replica.node),
            Some(Absence::WaitsToHeal) => {}
            Some(Absence::Unexplained) => silent.push(replica.node),
        }
    }
    let names = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    let intact = [&up[..], &silent[..]].concat();
    if 2 * up.len() > replicas.len() {
        return None;
    }
    // A recovery keeps only one node, so it refuses one that lacks a shard.
    let complete: Vec<NodeId> = intact.iter().copied().filter(|node| has_all_shards(*node)).collect();
    let silent = names(&silent);
    if intact.len() == replicas.len() {
        let command = if complete.is_empty() { "salvage" } else { "shard recover" };
        return Some(format!(
            "next step: start {silent}; only if that data is lost, see `quorate {command} --help`"
        ));
    }
    if 2 * intact.len() > replicas.len() {
        return Some(format!("next step: start {silent}; the waiting nodes then heal by themselves"));
    }
    let recovery = if intact.is_empty() {
        "next step: no replica is intact, so put a backup into a new cluster with `quorate restore`"
            .to_owned()
    } else if complete.is_empty() {
        "next step: too few replicas are intact to heal the others, and no intact node has all shards, so stop all \
         nodes, run `quorate salvage FILE DIR...` with their directories, and restore FILE into a new cluster"
            .to_owned()
    } else {
        format!(
            "next step: too few replicas are intact to heal the others, so stop all nodes, and run `quorate shard \
             recover --data DIR` on {} (with `quorate etcd`, use --force-new-cluster)",
            names(&complete)
        )
    };
    Some(recovery + unless_stopped_at_an_entry!())
}

pub(super) fn with_missing_replicas(count: u64, lost: &BTreeSet<NodeId>) -> String {
    let lost = lost.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    format!(
        "copies missing since a recovery: {count}; unless this is a drill, move the data directories of the lost \
         nodes ({lost}) aside and start them at their old addresses, or add nodes with `quorate node --join`. To do \
         without a lost node, run `quorate node remove` with its ID"
    )
}

/// Returns the advice if a group tolerates no failure, while a node has no replicas.
pub(super) fn with_spare(asked: &[NodeResponse<NodeStatus>], map: &ClusterMap) -> Option<String> {
    let shard = map.all_shards().find(|shard| map.replicas(*shard).count() < 3)?;
    let group = map.group_of(shard).unwrap_or(GroupId::SYSTEM).0;
    let is_empty =
        |it: &&NodeResponse<NodeStatus>| it.answer.as_ref().is_ok_and(|status| status.shards.is_empty());
    let node = asked.iter().filter(is_empty).map(|it| it.node).find(|node| map.is_unassigned(*node))?;
    Some(format!(
        "{node} is a spare without data; to give it a copy, run `quorate group add {group} --node {node}`"
    ))
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::net::absence::WAITS_TO_HEAL;
    use crate::net::opening::OpenError;

    /// Only the nodes from `first_complete` on have all shards.
    fn advice_with(first_complete: u64, answers: [Result<(), &str>; 3]) -> String {
        let response = |at: usize| NodeResponse {
            node: NodeId(at as u64 + 1),
            address: String::new(),
            answer: answers[at].map_err(str::to_owned),
        };
        without_leader(&[&response(0), &response(1), &response(2)], |node| node.0 >= first_complete)
            .unwrap_or_default()
    }

    #[test]
    fn a_recovery_is_advised_only_on_a_node_with_all_shards() {
        let waits = Err(WAITS_TO_HEAL);
        let silent = Err("timed out");
        assert!(advice_with(3, [waits, waits, Ok(())]).contains("recover --data DIR` on n3"));
        assert!(advice_with(3, [Ok(()), waits, waits]).contains("`quorate salvage FILE DIR...`"));
        assert!(advice_with(1, [Ok(()), silent, silent]).contains("`quorate shard recover --help`"));
        assert!(advice_with(4, [Ok(()), silent, silent]).contains("`quorate salvage --help`"));
    }

    #[test]
    fn a_recovery_is_advised_only_if_no_majority_can_return() {
        let advice = |answers| advice_with(1, answers);
        let waits = Err(WAITS_TO_HEAL);
        let silent = Err("timed out");
        assert_eq!(advice([Ok(()), Ok(()), waits]), "");
        assert!(advice([Ok(()), silent, silent]).contains("start n2, n3;"));
        assert!(advice([Ok(()), silent, waits]).contains("start n2;"));
        assert!(advice([waits, waits, Ok(())]).contains("recover --data DIR` on n3"));
        assert!(advice([waits; 3]).contains("quorate restore"));
        assert!(advice([waits, waits, Ok(())]).contains("\"cannot read entry\", their data is intact"));
    }

    #[test]
    fn a_new_cluster_is_advised_only_if_nothing_runs_at_its_addresses() {
        let advice = |reason: &str, address| without_answers(reason, &[address]).unwrap_or_default();
        let local = "127.0.0.1:7101";
        let refused = OpenError::Unreachable(io::Error::from_raw_os_error(libc::ECONNREFUSED)).for_client();
        assert!(advice(&refused, local).contains("`quorate up`"));
        assert!(advice(&refused, "db1:7101").ends_with("Check its nodes, and the addresses"));
        assert!(advice(WAITS_TO_HEAL, local).starts_with("Start the nodes that have their data"));
        let expired = io::Error::other("the certificate of the other side is not valid: certificate expired");
        for error in [OpenError::Unreachable(expired), OpenError::NeedsTls] {
            assert_eq!(advice(&error.for_client(), local), "");
        }
    }
}
