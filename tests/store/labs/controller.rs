//! The shard controller of 2022 (`shardctrler`). The groups of the course consist of servers that do not exist. Here
//! all groups except the first consist of nodes that never start, so their shards stay with the first group, and only
//! the configurations are checked. The first group cannot leave, so it exists in addition to the groups of the
//! course.

use std::collections::BTreeSet;
use std::rc::Rc;

use quorate::internal::logic::cluster::{ClusterChange, ClusterMap};
use quorate::logic::ids::{GroupId, NodeId, ShardId};
use tokio::task::spawn_local;

use super::groups::leave;
use super::lab::{Clerk, Lab};

const FIRST: u32 = 1;

/// Admits three nodes that never start.
async fn admit_nodes(clerk: &Clerk, group: u32) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    for index in 0..3 {
        let store = u64::from(group) * 10 + index;
        let admit = ClusterChange::Admit { store, address: format!("g{group}-{index}:1"), replace: None };
        let map = clerk.change_cluster(admit).await.expect("the controller accepts the node");
        nodes.extend(map.node_of(store));
    }
    nodes
}

async fn join(clerk: &Clerk, groups: &[u32]) -> ClusterMap {
    let mut all = ClusterChange::Join { groups: Default::default() };
    for group in groups {
        let nodes = admit_nodes(clerk, *group).await;
        let ClusterChange::Join { groups } = &mut all else { unreachable!("constructed above") };
        groups.insert(GroupId(*group), nodes);
    }
    clerk.change_cluster(all).await.expect("the groups are new")
}

async fn leave_all(clerk: &Clerk, groups: &[u32]) -> ClusterMap {
    clerk.change_cluster(leave(groups)).await.expect("the first group remains")
}

/// Checks that exactly these groups exist besides the first, and that the shards are balanced.
fn check(map: &ClusterMap, groups: impl IntoIterator<Item = u32>) {
    let expected: BTreeSet<GroupId> = groups.into_iter().chain([FIRST]).map(GroupId).collect();
    let found: BTreeSet<GroupId> = map.groups.keys().copied().filter(|id| *id != GroupId::SYSTEM).collect();
    assert_eq!(found, expected);
    let loads: Vec<usize> = found.iter().map(|group| map.load(*group)).collect();
    assert_eq!(loads.iter().sum::<usize>(), 10);
    assert!(loads.iter().max() <= loads.iter().min().map(|least| least + 1).as_ref(), "{loads:?}");
}

fn owners(map: &ClusterMap) -> Vec<GroupId> {
    map.owners.iter().map(|owner| owner.group).collect()
}

/// Runs ten clients concurrently. Each leaves one group behind.
async fn run_concurrent_clients(lab: &Rc<Lab>, several: bool) -> Vec<u32> {
    let mut running = Vec::new();
    for client in 0..10 {
        let (clerk, group) = (lab.clerk().await, 100 + 10 * client);
        running.push(spawn_local(async move {
            if several {
                join(&clerk, &[group, group + 1000, group + 2000]).await;
                leave_all(&clerk, &[group + 1000, group + 2000]).await;
            } else {
                join(&clerk, &[group + 1000]).await;
                join(&clerk, &[group]).await;
                leave_all(&clerk, &[group + 1000]).await;
            }
            group
        }));
    }
    let mut groups = Vec::new();
    for client in running {
        groups.push(client.await.expect("the client does not panic"));
    }
    groups
}

/// Checks that shards only move to new groups and from leaving groups. (The course checks groups that do not exist,
/// so its check cannot fail.)
async fn minimal_transfers(clerk: &Clerk, several: bool) {
    let before = owners(&clerk.cluster_at(u64::MAX).await.expect("the server answers"));
    let new: Vec<u32> = (11..=15).collect();
    let steps: Vec<&[u32]> = if several { vec![&new] } else { new.chunks(1).collect() };
    for step in &steps {
        join(clerk, step).await;
    }
    let joined = owners(&clerk.cluster_at(u64::MAX).await.expect("the server answers"));
    let is_new = |group: &GroupId| (11..=15).contains(&group.0);
    assert!(before.iter().zip(&joined).all(|(old, now)| old == now || is_new(now)), "{before:?} {joined:?}");
    for step in &steps {
        leave_all(clerk, step).await;
    }
    let left = owners(&clerk.cluster_at(u64::MAX).await.expect("the server answers"));
    assert!(joined.iter().zip(&left).all(|(old, now)| old == now || is_new(old)), "{joined:?} {left:?}");
}

pub async fn basic(lab: Rc<Lab>) {
    let clerk = lab.clerk().await;
    let mut maps = vec![clerk.cluster_at(u64::MAX).await.expect("the server answers")];
    maps.push(join(&clerk, &[2]).await);
    check(&maps[1], [2]);
    maps.push(join(&clerk, &[3]).await);
    check(&maps[2], [2, 3]);
    assert_eq!(maps[2].groups[&GroupId(2)], maps[1].groups[&GroupId(2)]);
    maps.push(leave_all(&clerk, &[2]).await);
    check(&maps[3], [3]);
    maps.push(leave_all(&clerk, &[3]).await);
    check(&maps[4], []);

    for server in (1..=3).map(NodeId) {
        lab.cluster.lose_power(server);
        for map in &maps {
            assert_eq!(clerk.cluster_at(map.number).await.as_ref(), Ok(map));
        }
        lab.cluster.start_node(server);
    }

    join(&clerk, &[503, 504]).await;
    for shard in 1..=10 {
        let (before, to) = (
            clerk.cluster_at(u64::MAX).await.expect("the server answers"),
            GroupId(503 + u32::from(shard > 5)),
        );
        let change = ClusterChange::Move { shard: ShardId(shard), to };
        let after = clerk.change_cluster(change).await.expect("both groups exist");
        let is_there = before.group_of(ShardId(shard)) == Some(to);
        assert_eq!(after.number, before.number + u64::from(!is_there));
    }
    let expected: Vec<GroupId> = (1..=10).map(|shard| GroupId(503 + u32::from(shard > 5))).collect();
    assert_eq!(owners(&clerk.cluster_at(u64::MAX).await.expect("the server answers")), expected);
    leave_all(&clerk, &[503, 504]).await;

    let groups = run_concurrent_clients(&lab, false).await;
    check(&clerk.cluster_at(u64::MAX).await.expect("the server answers"), groups);
    minimal_transfers(&clerk, false).await;
}

pub async fn multi(lab: Rc<Lab>) {
    let clerk = lab.clerk().await;
    let two = join(&clerk, &[2, 3]).await;
    check(&two, [2, 3]);
    let three = join(&clerk, &[4]).await;
    check(&three, [2, 3, 4]);
    let one = leave_all(&clerk, &[2, 4]).await;
    check(&one, [3]);
    assert_eq!(one.groups[&GroupId(3)], two.groups[&GroupId(3)]);
    leave_all(&clerk, &[3]).await;

    let groups = run_concurrent_clients(&lab, true).await;
    check(&clerk.cluster_at(u64::MAX).await.expect("the server answers"), groups);
    minimal_transfers(&clerk, true).await;

    let before = clerk.cluster_at(u64::MAX).await.expect("the server answers");
    let leader = lab.cluster.leader_of(ShardId::SYSTEM).expect("the system shard has a leader");
    lab.cluster.lose_power(leader);
    assert_eq!(clerk.cluster_at(u64::MAX).await, Ok(before));
}
