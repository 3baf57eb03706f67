//! The sharded store of 2025 (`shardkv1`): groups that join, leave and fail, and controllers that fail in the middle
//! of a change.

use std::rc::Rc;

use quorate::logic::ids::{GroupId, NodeId, ShardId};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::groups::{check_all, join, leave, nodes_of, spread, within};
use super::lab::{Lab, SECOND, Stop, ms};
use super::versioned::race;

fn keys() -> Vec<String> {
    (0..60).map(|number| format!("k{number}")).collect()
}

async fn setup(lab: &Rc<Lab>) -> Vec<(String, String)> {
    spread(lab, keys(), 10).await
}

pub async fn init_query(lab: Rc<Lab>) {
    let map = lab.main_clerk().cluster_at(u64::MAX).await.expect("the controller answers");
    assert_eq!((map.groups.len(), map.load(GroupId(1))), (2, 12));
}

pub async fn static_one_group(lab: Rc<Lab>) {
    let data = setup(&lab).await;
    check_all(&lab.main_clerk(), &data).await;
    let led = |node: &NodeId| {
        lab.cluster.shards().filter(|shard| lab.cluster.leader_of(*shard) == Some(*node)).count()
    };
    let busiest = nodes_of(1).into_iter().max_by_key(led).expect("a group has three nodes");
    lab.cluster.lose_power(busiest);
    check_all(&lab.main_clerk(), &data).await;
}

pub async fn join_basic(lab: Rc<Lab>) {
    let data = setup(&lab).await;
    let before = lab.map().number;
    let map = lab.change(join(&[2])).await;
    assert_eq!((map.number, map.load(GroupId(2))), (before + 1, 6));
    lab.check_while_down(1, &data).await;
    check_all(&lab.main_clerk(), &data).await;
    lab.check_while_down(2, &data).await;
    check_all(&lab.main_clerk(), &data).await;
}

/// Returns the bytes stored by a group, counting each shard once.
async fn stored(lab: &Lab, group: u32) -> u64 {
    let mut most = 0;
    for node in nodes_of(group) {
        let status = lab.main_clerk().status(node).await.expect("the server answers");
        most = most.max(status.shards.iter().map(|shard| shard.bytes).sum());
    }
    most
}

/// The course allows both groups together 10 000 bytes more than the first had alone. Here the first must also
/// shrink.
pub async fn delete_basic(lab: Rc<Lab>) {
    let data = spread(&lab, keys(), 1000).await;
    let before = stored(&lab, 1).await;
    lab.change(join(&[2])).await;
    for _ in 0..5 {
        check_all(&lab.main_clerk(), &data).await;
    }
    let (one, other) = (stored(&lab, 1).await, stored(&lab, 2).await);
    assert!(one + other <= before + 10_000, "{one} + {other} bytes, {before} before the move");
    assert!(one < before / 4 * 3 && other > 0, "the first group still has {one} of {before} bytes");
}

pub async fn join_leave_basic(lab: Rc<Lab>) {
    let data = setup(&lab).await;
    lab.change(join(&[2])).await;
    lab.check_while_down(1, &data).await;
    check_all(&lab.main_clerk(), &data).await;
    lab.change(leave(&[1])).await;
    lab.shut_down(&[1]);
    check_all(&lab.main_clerk(), &data).await;
    lab.restart(&[1]);
    lab.change(join(&[1])).await;
    check_all(&lab.main_clerk(), &data).await;
    lab.check_while_down(2, &data).await;
}

pub async fn many_join_leave(lab: Rc<Lab>) {
    let data = setup(&lab).await;
    for group in 2..=9 {
        lab.change(join(&[group])).await;
    }
    lab.check_while_down(2, &data).await;
    check_all(&lab.main_clerk(), &data).await;
    for group in 2..=9 {
        lab.change(leave(&[group])).await;
    }
    check_all(&lab.main_clerk(), &data).await;
}

pub async fn shutdown(lab: Rc<Lab>) {
    let data = setup(&lab).await;
    lab.change(join(&[2])).await;
    lab.change(join(&[3])).await;
    lab.check_while_down(2, &data).await;
    check_all(&lab.main_clerk(), &data).await;
    lab.shut_down(&[1, 2, 3]);
    lab.restart(&[1, 2, 3]);
    check_all(&lab.main_clerk(), &data).await;
}

pub async fn progress_shutdown(lab: Rc<Lab>) {
    let data = setup(&lab).await;
    for group in 2..=5 {
        lab.change(join(&[group])).await;
    }
    lab.shut_down(&[2, 3]);
    let up: Vec<_> = data.into_iter().filter(|(key, _)| ![2, 3].contains(&lab.owner(key))).collect();
    assert!(up.len() > 20);
    within(2 * SECOND, "reading the running groups", check_all(&lab.main_clerk(), &up)).await;
}

/// The course only reads keys that do not move. Here all keys are read.
pub async fn progress_join(lab: Rc<Lab>) {
    let data = setup(&lab).await;
    for group in 2..=5 {
        lab.change(join(&[group])).await;
    }
    let stop = Stop::default();
    let changes = spawn_local({
        let (lab, stop) = (lab.clone(), stop.clone());
        async move {
            while !stop.is_set() {
                lab.begin(join(&[6])).await;
                lab.placed().await;
                lab.begin(leave(&[6])).await;
                lab.placed().await;
            }
        }
    });
    let (began, mut gets) = (Instant::now(), 0);
    while began.elapsed() < 4 * SECOND {
        let (key, value) = &data[lab.random_below(60) as usize];
        within(2 * SECOND, "a get", lab.main_clerk().check_get(key, value, 1)).await;
        gets += 1;
    }
    stop.set();
    changes.await.expect("the task does not panic");
    assert!(gets >= 100, "only {gets} gets");
}

/// The clients of the course use one key. Here some seeds use all keys.
pub async fn clerks(lab: Rc<Lab>, clients: u32) {
    let keys = if lab.random_below(2) == 0 { keys() } else { vec!["k0".to_owned()] };
    let changes = async {
        for group in 2..=9 {
            lab.change(join(&[group])).await;
        }
        for group in 2..=9 {
            lab.change(leave(&[group])).await;
        }
    };
    assert!(race(&lab, clients, changes, keys).await.ok > 0);
    lab.check_linearizable();
}

pub async fn join_leave_outage(lab: Rc<Lab>) {
    let data = setup(&lab).await;
    let before = lab.map().number;
    lab.shut_down(&[1]);
    assert_eq!(lab.begin(join(&[2])).await.number, before + 1);
    assert!(
        timeout(2 * SECOND, lab.placed()).await.is_err(),
        "the shards moved although their source is down"
    );
    lab.restart(&[1]);
    within(4 * SECOND, "joining", lab.placed()).await;
    lab.shut_down(&[2]);
    lab.begin(leave(&[1])).await;
    assert!(
        timeout(2 * SECOND, lab.placed()).await.is_err(),
        "the shards moved although their target is down"
    );
    lab.restart(&[2]);
    within(4 * SECOND, "leaving", lab.placed()).await;
    check_all(&lab.main_clerk(), &data).await;
}

/// A round of the course's `partitionCtrler`: the client that changes the configuration is disconnected while a group
/// is down, and another client must find the change completed.
async fn fail_over(lab: &Rc<Lab>, data: &[(String, String)]) {
    let (clerk, before, group) = (lab.clerk().await, lab.map().number, 2 + lab.random_below(3) as u32);
    let first = spawn_local({
        let clerk = clerk.clone();
        async move { clerk.change_cluster(join(&[group])).await }
    });
    sleep(ms(lab.random_below(400))).await;
    // Isolate the leader of a moving shard, if there is one. When it returns, another one leads.
    let moving = lab.cluster.shards().find(|shard| lab.cluster.members(*shard).len() > 1);
    let leader = lab.cluster.leader_of(moving.unwrap_or(ShardId(1)));
    leader.into_iter().for_each(|leader| lab.isolate(leader, true));
    lab.shut_down(&[1]);
    sleep(SECOND).await;
    clerk.disconnect(true);
    sleep(SECOND).await;
    lab.restart(&[1]);
    leader.into_iter().for_each(|leader| lab.isolate(leader, false));
    let map = lab.main_clerk().cluster_at(u64::MAX).await.expect("the controller answers");
    assert!(map.number > before && map.groups.contains_key(&GroupId(group)));
    lab.placed().await;
    clerk.disconnect(false);
    assert!(first.await.expect("the task does not panic").is_ok());
    lab.change(leave(&[group])).await;
    check_all(&lab.main_clerk(), data).await;
}

pub async fn recover(lab: Rc<Lab>, fail_overs: u32) {
    let data = setup(&lab).await;
    for _ in 0..fail_overs {
        fail_over(&lab, &data).await;
    }
}

/// The number of failovers in a run with clerks. The course has five on a reliable network.
const FAIL_OVERS: u32 = 3;

pub async fn recover_with_clerks(lab: Rc<Lab>) {
    let fail_overs = async {
        for _ in 0..FAIL_OVERS {
            fail_over(&lab, &[]).await;
        }
    };
    assert!(race(&lab, 5, fail_overs, vec!["k".to_owned()]).await.ok > 0);
    lab.check_linearizable();
}

/// Four operators change the configuration concurrently, each with its own group that joins and leaves.
pub async fn operators(lab: Rc<Lab>) {
    let data = setup(&lab).await;
    let (stop, mut running) = (Stop::default(), Vec::new());
    for group in 2..=5 {
        let (clerk, stop) = (lab.clerk().await, stop.clone());
        running.push(spawn_local(async move {
            let mut rounds = 0;
            while !stop.is_set() {
                clerk.change_cluster(join(&[group])).await.expect("the group joins");
                sleep(ms(200)).await;
                clerk.change_cluster(leave(&[group])).await.expect("the group leaves");
                sleep(ms(200)).await;
                rounds += 1;
            }
            rounds
        }));
    }
    sleep(2 * SECOND).await;
    stop.set();
    for operator in running {
        assert!(operator.await.expect("the task does not panic") > 0);
    }
    lab.placed().await;
    check_all(&lab.main_clerk(), &data).await;
}

pub async fn partition_join(lab: Rc<Lab>) {
    let data = setup(&lab).await;
    let clerk = lab.clerk().await;
    lab.shut_down(&[2]);
    clerk.change_cluster(join(&[2])).await.expect("the controller accepts it");
    assert!(timeout(SECOND, lab.placed()).await.is_err(), "the shards moved although the new group is down");
    clerk.disconnect(true);
    sleep(SECOND).await;
    check_all(&lab.main_clerk(), &data).await;
    lab.restart(&[2]);
    assert!(lab.map().groups.contains_key(&GroupId(2)));
    lab.placed().await;
    clerk.disconnect(false);
    sleep(SECOND).await;
    check_all(&lab.main_clerk(), &data).await;
}
