//! Replica groups for the sharded labs. The system shard is on nodes 1 to 3, replica group `g` on the three nodes
//! after those of group `g - 1`. All nodes run from the start; those of a group that has not joined have no data.
//!
//! In the course the controllers move the shards, and the tests partition them in the middle of a move. Here
//! controllers only write configurations, and the leaders of the shards do the rest. So where the course partitions a
//! controller, these tests also isolate the leader of a moving shard.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use quorate::internal::logic::cluster::{ClusterChange, ClusterMap, Groups as Nodes};
use quorate::internal::logic::kv::Sharding;
use quorate::logic::ids::{GroupId, NodeId, ShardId};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::lab::{Clerk, Lab, Put, SECOND, ms};

/// The number of replicas of a shard.
const REPLICAS: u64 = 3;

/// Returns the nodes of a replica group.
pub fn nodes_of(group: u32) -> BTreeSet<NodeId> {
    let first = REPLICAS * u64::from(group) + 1;
    (first..first + REPLICAS).map(NodeId).collect()
}

pub fn join(groups: &[u32]) -> ClusterChange {
    let groups: Nodes = groups.iter().map(|group| (GroupId(*group), nodes_of(*group))).collect();
    ClusterChange::Join { groups }
}

pub fn leave(groups: &[u32]) -> ClusterChange {
    ClusterChange::Leave { groups: groups.iter().copied().map(GroupId).collect() }
}

/// Functions for groups, and for sets of keys with one value each.
impl Lab {
    pub fn map(&self) -> Arc<ClusterMap> {
        self.cluster.map().expect("the cluster is initialized")
    }

    fn sharding(&self) -> Sharding {
        Sharding::new(self.map().shards)
    }

    /// Writes a new configuration. The shards follow it in the background.
    pub async fn begin(&self, change: ClusterChange) -> ClusterMap {
        self.main_clerk().change_cluster(change).await.expect("the controller accepts it")
    }

    /// Whether exactly these nodes hold a shard and one of them leads it, so that no other node is needed any more.
    pub fn is_at(&self, shard: ShardId, nodes: &BTreeSet<NodeId>) -> bool {
        let is_led = self.cluster.leader_of(shard).is_some_and(|leader| nodes.contains(&leader));
        is_led && self.cluster.members(shard) == std::slice::from_ref(nodes) && self.cluster.is_led(shard)
    }

    /// Whether every shard is where the latest configuration places it.
    fn is_placed(&self) -> bool {
        let map = self.map();
        map.all_shards().all(|shard| self.is_at(shard, &map.replicas(shard).collect()))
    }

    pub async fn placed(&self) {
        let placed = async {
            while !self.is_placed() {
                sleep(ms(10)).await;
            }
        };
        timeout(60 * SECOND, placed).await.expect("the shards reach their groups");
    }

    /// Like the course's `ChangeConfigTo`, which returns when all data has moved.
    pub async fn change(&self, change: ClusterChange) -> ClusterMap {
        let map = self.begin(change).await;
        while self.map().number < map.number {
            sleep(ms(10)).await;
        }
        self.placed().await;
        map
    }

    pub fn shut_down(&self, groups: &[u32]) {
        for group in groups {
            nodes_of(*group).into_iter().for_each(|node| self.cluster.lose_power(node));
        }
    }

    pub fn restart(&self, groups: &[u32]) {
        for group in groups {
            nodes_of(*group).into_iter().for_each(|node| self.cluster.start_node(node));
        }
    }

    pub fn owner(&self, key: &str) -> u32 {
        let shard = self.sharding().shard_of(key.as_bytes());
        self.map().group_of(shard).expect("every shard has a group").0
    }

    /// Returns `per_shard` keys for every shard, in the order of the shards.
    pub fn even_keys(&self, per_shard: usize) -> Vec<String> {
        let sharding = self.sharding();
        let of = |shard: ShardId| {
            let keys = (0..).map(|number: u32| number.to_string());
            keys.filter(move |key| sharding.shard_of(key.as_bytes()) == shard).take(per_shard)
        };
        sharding.all().flat_map(of).collect()
    }

    /// Shuts down a group and checks that exactly the keys of the other groups can be read. (The course only requires
    /// "fewer than all".)
    pub async fn check_while_down(self: &Rc<Self>, group: u32, data: &[(String, String)]) {
        self.shut_down(&[group]);
        let mut asked = Vec::new();
        for (key, value) in data {
            let (lab, key, value) = (self.clone(), key.clone(), value.clone());
            let is_up = self.owner(&key) != group;
            let get = spawn_local(async move {
                let clerk = lab.clerk().await;
                match timeout(2 * SECOND, clerk.get(&key)).await {
                    Ok(found) => {
                        assert!(is_up, "{key} was read although its group is down");
                        assert_eq!(found.map(|(found, _)| found), Some(value), "{key}");
                    }
                    Err(_) => assert!(!is_up, "{key} could not be read although its group is running"),
                }
            });
            asked.push(get);
        }
        for get in asked {
            get.await.expect("the check succeeds");
        }
        self.restart(&[group]);
    }
}

/// The course's `SpreadPuts`: stores a random value under each key.
pub async fn spread(lab: &Rc<Lab>, keys: Vec<String>, length: usize) -> Vec<(String, String)> {
    let mut data = Vec::new();
    for key in keys {
        let value: String = (0..length).map(|_| char::from(b'a' + lab.random_below(26) as u8)).collect();
        // An unreliable network may lose the answer.
        let put = lab.main_clerk().put(&key, &value, 0).await;
        assert!(matches!(put, Put::Ok | Put::Maybe), "{put:?}");
        data.push((key, value));
    }
    data
}

pub async fn check_all(clerk: &Clerk, data: &[(String, String)]) {
    for (key, value) in data {
        clerk.check_get(key, value, 1).await;
    }
}

/// Waits for a result, and panics if it takes longer than `time`.
pub async fn within<T>(time: std::time::Duration, what: &str, done: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let result = timeout(time, done).await;
    result.unwrap_or_else(|_| panic!("{what} took longer than {:?}", began.elapsed()))
}
