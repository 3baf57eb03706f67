//! Decides whether the data of a restore, an import or a reshard fits into a cluster, before any of it is written.
//!
//! A [`Plan`] gets each record and lease as it would be loaded, and compares their sums with the capacities that the
//! nodes report. The nodes admit whatever it accepts.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::Client;
use crate::logic::capacity::{Bound, Capacity, load_reserve, size_text};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::ClusterMap;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::limits::Limit;
use crate::logic::kv::op::Record;
use crate::logic::kv::{RECORD_OVERHEAD, Sharding, quoted};
use crate::messages::admin::ShardStatus;
use crate::node::monitoring::cluster_status::{ask_statuses, shards};

/// The number of problems that a refusal lists.
const LISTED_PROBLEMS: usize = 12;

/// What speaks against a load.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// What makes it impossible.
    pub obstacles: Vec<String>,
    /// What it would break, although it can finish.
    pub losses: Vec<String>,
    /// What the operator must know in any case.
    pub warnings: Vec<String>,
}

impl Findings {
    /// Returns the warnings, or else the reasons why the load must not begin.
    pub(super) fn accept(mut self, accepts_losses: bool) -> Result<Vec<String>, String> {
        if accepts_losses {
            self.warnings.append(&mut self.losses);
        }
        let remedy = if self.obstacles.is_empty() { "\nTo go on nevertheless, pass --force" } else { "" };
        let mut problems = [self.obstacles, self.losses].concat();
        if problems.is_empty() {
            return Ok(self.warnings);
        }
        if let Some(more @ 1..) = problems.len().checked_sub(LISTED_PROBLEMS) {
            problems.truncate(LISTED_PROBLEMS);
            problems.push(format!("and {more} more"));
        }
        Err(format!(
            "nothing was copied, because not everything can move:\n* {}{remedy}",
            problems.join("\n* ")
        ))
    }
}

/// A replica in the cluster that is filled.
#[derive(Clone, Copy, Debug)]
struct Replica {
    node: NodeId,
    shard: ShardId,
    /// The current size of its store.
    bytes: u64,
    capacity: Capacity,
}

/// What a shard would get.
#[derive(Clone, Debug, Default)]
struct Demand {
    bytes: u64,
    /// The most that `bytes` has been. An import also loads the keys that a later change deletes.
    peak_bytes: u64,
    leases: u64,
    /// The size of the longest key and of the largest value, each with its quoted key.
    longest_key: (u64, String),
    largest_value: (u64, String),
}

/// The nodes of a cluster, and what a load would give them.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub sharding: Sharding,
    /// The names of the etcd ports.
    pub ports: BTreeSet<String>,
    replicas: Vec<Replica>,
    demands: BTreeMap<ShardId, Demand>,
}

/// Returns the replicas of all nodes that answer.
pub(super) async fn replicas(client: &Client, map: &ClusterMap) -> Vec<(NodeId, ShardStatus)> {
    let asked = ask_statuses(&client.failing_fast(), map).await;
    shards(&asked).into_iter().map(|(node, status)| (node, status.clone())).collect()
}

/// Returns the names of the etcd ports.
pub(super) fn etcd_ports(replicas: &[(NodeId, ShardStatus)]) -> BTreeSet<String> {
    replicas.iter().filter_map(|(_, replica)| replica.etcd_port.clone()).collect()
}

/// Returns what a record counts for in the size of its store. That of a deletion has version 0.
pub(super) fn size_of(record: &Record) -> u64 {
    if record.version == 0 { 0 } else { record.payload() as u64 + RECORD_OVERHEAD }
}

impl Plan {
    /// Asks the nodes of a cluster for their capacities. Those that do not answer do not limit its shards either.
    pub(super) async fn for_cluster(client: &Client) -> Result<Plan, ClerkError> {
        let map = client.await_cluster().await?;
        Ok(Plan::new(map.shards, &replicas(client, &map).await))
    }

    fn new(shards: u32, statuses: &[(NodeId, ShardStatus)]) -> Plan {
        let replica = |(node, status): &(NodeId, ShardStatus)| {
            let capacity = status.capacity?;
            Some(Replica { node: *node, shard: status.shard, bytes: status.bytes, capacity })
        };
        let mut replicas: Vec<Replica> = statuses.iter().filter_map(replica).collect();
        // A shard goes on without a minority whose disks are full.
        let mut majorities: BTreeMap<ShardId, i64> = BTreeMap::new();
        for Replica { shard, capacity, .. } in &replicas {
            *majorities.entry(*shard).or_default() += if capacity.total.bytes > 0 { 1 } else { -1 };
        }
        replicas.retain(|replica| replica.capacity.total.bytes > 0 || majorities[&replica.shard] <= 0);
        Plan {
            sharding: Sharding::new(shards),
            ports: etcd_ports(statuses),
            replicas,
            demands: BTreeMap::new(),
        }
    }

    /// Adds a record that replaces one of this [size](size_of), or 0 if its key is new.
    pub(super) fn add_record(&mut self, record: &Record, replaced: u64) {
        let demand = self.demands.entry(self.sharding.shard_of(&record.key)).or_default();
        demand.bytes = (demand.bytes + size_of(record)).saturating_sub(replaced);
        demand.peak_bytes = demand.peak_bytes.max(demand.bytes);
        let sizes =
            [(&mut demand.longest_key, record.key.len()), (&mut demand.largest_value, record.value.len())];
        for (largest, size) in sizes {
            if record.version > 0 && size as u64 > largest.0 {
                *largest = (size as u64, quoted(&record.key));
            }
        }
    }

    pub(super) fn add_leases(&mut self, shard: ShardId, count: u64) {
        self.demands.entry(shard).or_default().leases += count;
    }

    /// Finds what does not fit, if these shards are emptied and filled, and the others keep what they have.
    pub(super) fn assess(&self, filled: &BTreeSet<ShardId>) -> Findings {
        let mut findings = Findings::default();
        let demand_of = |shard: &ShardId| self.demands.get(shard).filter(|_| filled.contains(shard));
        let mut by_node: BTreeMap<NodeId, Vec<&Replica>> = BTreeMap::new();
        let mut by_shard: BTreeMap<ShardId, Vec<Capacity>> = BTreeMap::new();
        for replica in &self.replicas {
            by_node.entry(replica.node).or_default().push(replica);
            by_shard.entry(replica.shard).or_default().push(replica.capacity);
        }
        for (node, replicas) in by_node {
            let added: u64 =
                replicas.iter().filter_map(|it| demand_of(&it.shard)).map(|it| it.peak_bytes).sum();
            let kept: u64 = replicas.iter().filter(|it| !filled.contains(&it.shard)).map(|it| it.bytes).sum();
            if added > 0 {
                let total = replicas[0].capacity.total;
                let resource = if total.by == Bound::Disk { "disk" } else { "memory" };
                let remedy = format!("give {node} more {resource}");
                findings.compare(&node.to_string(), added + kept, total.bytes, &total.name(node), &remedy);
            }
        }
        for (shard, capacities) in by_shard {
            if let Some(demand) = demand_of(&shard) {
                findings.compare_with_settings(shard, demand, &capacities);
            }
        }
        findings
    }
}

impl Findings {
    /// Compares the size that a node or a shard would have with its limit.
    fn compare(&mut self, subject: &str, bytes: u64, limit: u64, name: &str, remedy: &str) {
        let excess = || {
            format!(
                "{subject} needs {}, which exceeds the limit {name} = {}",
                size_text(bytes),
                size_text(limit)
            )
        };
        if bytes > limit.saturating_add(load_reserve(limit)) {
            self.obstacles.push(format!("{}; {remedy}", excess()));
        } else if bytes > limit {
            self.losses.push(format!("{}, so it will refuse puts; {remedy}", excess()));
        }
    }

    /// Any replica may become the leader, whose settings then apply.
    fn compare_with_settings(&mut self, shard: ShardId, demand: &Demand, capacities: &[Capacity]) {
        let least = |setting: fn(&Capacity) -> u64| capacities.iter().map(setting).min().unwrap_or(u64::MAX);
        let remedy = |limit: Limit| format!("raise limits.{} in the nodes' configuration", limit.key());
        let store = Limit::StoreBytes;
        let most = least(|it| it.max_store_bytes);
        self.compare(&shard.to_string(), demand.peak_bytes, most, store.key(), &remedy(store));

        let mut check = |limit: Limit, most: u64, size: u64, what: String| {
            if size > most {
                let text = format!("{what} is {size}, which exceeds the limit {} = {most}", limit.key());
                self.obstacles.push(format!("{text}; {}", remedy(limit)));
            }
        };
        let (size, key) = &demand.longest_key;
        check(Limit::KeyBytes, least(|it| it.max_key_bytes), *size, format!("the size of the key {key}"));
        let (size, key) = &demand.largest_value;
        check(
            Limit::ValueBytes,
            least(|it| it.max_value_bytes),
            *size,
            format!("the size of the value of {key}"),
        );
        check(
            Limit::Leases,
            least(|it| it.max_leases),
            demand.leases,
            format!("the number of leases in {shard}"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::capacity::StoreLimit;

    const TOTAL: u64 = 16_000;

    /// Returns the plan for four shards on nodes with these totals. Each store has 1,000 bytes.
    fn plan(totals: &[u64]) -> Plan {
        let status = |shard, total| {
            let capacity = Capacity {
                total: StoreLimit::new(total, Bound::Memory),
                max_store_bytes: 1 << 20,
                max_key_bytes: 10,
                max_value_bytes: 20_000,
                max_leases: 2,
            };
            ShardStatus { shard, bytes: 1000, capacity: Some(capacity), ..ShardStatus::default() }
        };
        let nodes = (1..).map(NodeId).zip(totals);
        let statuses =
            nodes.flat_map(|(node, total)| Sharding::new(4).all().map(move |it| (node, status(it, *total))));
        Plan::new(4, &statuses.collect::<Vec<_>>())
    }

    fn record(key: &str, size: u64) -> Record {
        let value = vec![0; (size - RECORD_OVERHEAD) as usize - key.len()].into();
        Record { key: key.to_owned().into(), value, version: 1, ..Record::default() }
    }

    /// Returns the numbers of obstacles and losses.
    fn problems(plan: &Plan, filled: impl IntoIterator<Item = ShardId>) -> (usize, usize) {
        let findings = plan.assess(&filled.into_iter().collect());
        (findings.obstacles.len(), findings.losses.len())
    }

    #[test]
    fn one_shard_may_take_all_the_space_that_the_others_leave() {
        let shard = Sharding::new(4).shard_of(b"a");
        for (size, of_all, of_one) in [
            (TOTAL - 3000, (0, 0), (0, 0)),
            (TOTAL, (0, 0), (1, 0)),
            (TOTAL + 2000, (0, 1), (1, 0)),
            (TOTAL + 2001, (1, 0), (1, 0)),
        ] {
            let mut plan = plan(&[TOTAL]);
            plan.add_record(&record("a", size), 0);
            assert_eq!(
                (problems(&plan, plan.sharding.all()), problems(&plan, [shard])),
                (of_all, of_one),
                "{size}"
            );
        }
    }

    #[test]
    fn keys_that_are_deleted_later_must_fit_too() {
        let mut plan = plan(&[TOTAL]);
        plan.add_record(&record("a", 10_000), 0);
        plan.add_record(&record("a", 10_000), 10_000);
        assert_eq!(problems(&plan, plan.sharding.all()), (0, 0));
        plan.add_record(&record("{a}b", 10_000), 0);
        plan.add_record(&Record { key: "a".into(), ..Record::default() }, 10_000);
        assert_eq!(problems(&plan, plan.sharding.all()), (1, 0));
    }

    #[test]
    fn only_a_minority_may_have_full_disks() {
        for (totals, obstacles) in [([TOTAL, TOTAL, 0], 0), ([TOTAL, 0, 0], 2), ([TOTAL, TOTAL, 10], 1)] {
            let mut plan = plan(&totals);
            plan.add_record(&record("a", 1000), 0);
            assert_eq!(problems(&plan, plan.sharding.all()), (obstacles, 0), "{totals:?}");
        }
    }

    #[test]
    fn each_setting_is_named() {
        let mut plan = plan(&[1 << 20]);
        plan.add_record(&record("a long key!", 30_000), 0);
        plan.add_leases(ShardId(1), 3);
        let refusal = plan.assess(&plan.sharding.all().collect()).accept(true).expect_err("it does not fit");
        for setting in ["limits.max_key_bytes", "limits.max_value_bytes", "limits.max_leases"] {
            assert!(refusal.contains(setting), "{refusal}");
        }
    }
}
