//! The sharded store of 2022 (`shardkv`): three groups, of which the first holds all shards at the start. The
//! course's groups 100, 101 and 102 are 1, 2 and 3 here. Clients append exactly once while shards move.

use std::rc::Rc;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use super::groups::{join, leave, nodes_of, within};
use super::lab::{Clerk, Lab, SECOND, Stop, ms};

/// Keys with their expected values.
struct Data {
    clerk: Rc<Clerk>,
    keys: Vec<(String, String)>,
    length: usize,
}

impl Data {
    async fn put(lab: &Rc<Lab>, per_shard: usize, length: usize) -> Data {
        let clerk = lab.session().await;
        let mut data = Data { clerk, keys: Vec::new(), length };
        for key in lab.even_keys(per_shard) {
            let value = random(lab, length);
            data.clerk.plain_put(&key, &value).await;
            data.keys.push((key, value));
        }
        data.check().await;
        data
    }

    async fn check(&self) {
        for (key, value) in &self.keys {
            assert_eq!(self.clerk.plain_get(key).await, *value, "{key}");
        }
    }

    /// Checks each key and appends to it.
    async fn cycle(&mut self, lab: &Lab) {
        for (key, value) in &mut self.keys {
            assert_eq!(self.clerk.plain_get(key).await, *value, "{key}");
            let more = random(lab, self.length);
            self.clerk.append(key, &more).await;
            value.push_str(&more);
        }
    }
}

fn random(lab: &Lab, length: usize) -> String {
    (0..length).map(|_| char::from(b'a' + lab.random_below(26) as u8)).collect()
}

/// Changes the configuration without waiting for the shards.
async fn change(lab: &Lab, joining: &[u32], leaving: &[u32]) {
    if !joining.is_empty() {
        lab.begin(join(joining)).await;
    }
    if !leaving.is_empty() {
        lab.begin(leave(leaving)).await;
    }
}

/// Checks that logs are at most 8 times as large as the limit or the state, whichever is larger.
async fn check_logs(lab: &Lab) {
    let Some(limit) = lab.setup.max_raft_state else { return };
    for node in lab.nodes() {
        let status = lab.main_clerk().status(node).await.expect("the server answers");
        for shard in status.shards {
            let bytes = (shard.last - shard.snapshot) * 80;
            assert!(bytes <= 8 * limit.max(shard.bytes), "the log has {bytes} bytes: {shard:?}");
        }
    }
}

pub async fn static_shards(lab: Rc<Lab>) {
    let data = Data::put(&lab, 1, 20).await;
    lab.change(join(&[2])).await;
    data.check().await;
    let of_second = data.keys.iter().filter(|(key, _)| lab.owner(key) == 2).count();
    assert_eq!((data.keys.len(), of_second), (10, 5));
    check_logs(&lab).await;
    lab.check_while_down(2, &data.keys).await;
    data.check().await;
}

pub async fn join_leave(lab: Rc<Lab>) {
    let mut data = Data::put(&lab, 1, 5).await;
    change(&lab, &[2], &[]).await;
    data.cycle(&lab).await;
    change(&lab, &[], &[1]).await;
    data.cycle(&lab).await;
    lab.placed().await;
    check_logs(&lab).await;
    lab.shut_down(&[1]);
    data.check().await;
}

pub async fn snapshot(lab: Rc<Lab>) {
    let mut data = Data::put(&lab, 3, 20).await;
    change(&lab, &[2], &[]).await;
    change(&lab, &[3], &[1]).await;
    data.cycle(&lab).await;
    change(&lab, &[1], &[2]).await;
    data.cycle(&lab).await;
    sleep(SECOND).await;
    data.check().await;
    sleep(SECOND).await;
    check_logs(&lab).await;
    lab.shut_down(&[1, 2, 3]);
    lab.restart(&[1, 2, 3]);
    data.check().await;
}

/// One server of each group misses configuration changes.
pub async fn miss_change(lab: Rc<Lab>) {
    let mut data = Data::put(&lab, 1, 20).await;
    let absent = |at: usize| {
        (1..=3).map(move |group| *nodes_of(group).iter().nth(at).expect("a group has three nodes"))
    };
    change(&lab, &[2], &[]).await;
    lab.placed().await;
    absent(0).for_each(|node| lab.cluster.lose_power(node));
    change(&lab, &[3], &[2, 1]).await;
    data.cycle(&lab).await;
    change(&lab, &[2], &[]).await;
    data.cycle(&lab).await;
    absent(0).for_each(|node| lab.cluster.start_node(node));
    data.cycle(&lab).await;
    sleep(2 * SECOND).await;
    lab.placed().await;
    absent(1).for_each(|node| lab.cluster.lose_power(node));
    change(&lab, &[1], &[3]).await;
    data.cycle(&lab).await;
    absent(1).for_each(|node| lab.cluster.start_node(node));
    data.check().await;
}

/// Starts a client for each key, which appends to it until it is told to stop.
async fn appenders(
    lab: &Rc<Lab>,
    data: Data,
    pause: Duration,
    stop: &Stop,
) -> Vec<JoinHandle<(String, String)>> {
    let mut running = Vec::new();
    for (key, mut value) in data.keys {
        let (lab, clerk, stop, length) = (lab.clone(), lab.session().await, stop.clone(), data.length);
        running.push(spawn_local(async move {
            while !stop.is_set() {
                let more = random(&lab, length);
                clerk.append(&key, &more).await;
                value.push_str(&more);
                sleep(pause).await;
            }
            (key, value)
        }));
    }
    running
}

async fn check_appended(lab: &Rc<Lab>, running: Vec<JoinHandle<(String, String)>>) {
    for one in running {
        let (key, value) = one.await.expect("the client does not panic");
        assert_eq!(lab.main_clerk().plain_get(&key).await, value, "{key}");
    }
    lab.check_linearizable();
}

pub async fn concurrent_1(lab: Rc<Lab>) {
    let (data, stop) = (Data::put(&lab, 1, 5).await, Stop::default());
    let running = appenders(&lab, data, ms(10), &stop).await;
    sleep(ms(150)).await;
    change(&lab, &[2], &[]).await;
    sleep(ms(500)).await;
    change(&lab, &[3], &[]).await;
    sleep(ms(500)).await;
    change(&lab, &[], &[1]).await;
    for group in 1..=3 {
        lab.shut_down(&[group]);
        sleep(ms(100)).await;
    }
    change(&lab, &[], &[3]).await;
    sleep(ms(100)).await;
    lab.restart(&[1, 2, 3]);
    sleep(ms(100)).await;
    change(&lab, &[1], &[2]).await;
    sleep(ms(500)).await;
    change(&lab, &[2], &[]).await;
    sleep(SECOND).await;
    stop.set();
    check_appended(&lab, running).await;
}

pub async fn concurrent_2(lab: Rc<Lab>) {
    change(&lab, &[2, 3], &[]).await;
    let (data, stop) = (Data::put(&lab, 1, 1).await, Stop::default());
    let running = appenders(&lab, data, ms(50), &stop).await;
    change(&lab, &[], &[1, 3]).await;
    sleep(3 * SECOND).await;
    change(&lab, &[1, 3], &[2]).await;
    sleep(3 * SECOND).await;
    change(&lab, &[2], &[1, 3]).await;
    sleep(3 * SECOND).await;
    lab.shut_down(&[2, 3]);
    sleep(SECOND).await;
    lab.restart(&[2, 3]);
    sleep(2 * SECOND).await;
    stop.set();
    check_appended(&lab, running).await;
}

pub async fn concurrent_3(lab: Rc<Lab>) {
    let (data, stop) = (Data::put(&lab, 1, 1).await, Stop::default());
    let running = appenders(&lab, data, Duration::ZERO, &stop).await;
    let began = tokio::time::Instant::now();
    while began.elapsed() < 12 * SECOND {
        change(&lab, &[3], &[]).await;
        change(&lab, &[2], &[]).await;
        sleep(ms(lab.random_below(900))).await;
        lab.shut_down(&[1, 2, 3]);
        lab.restart(&[1, 2, 3]);
        sleep(ms(lab.random_below(900))).await;
        change(&lab, &[], &[2, 3]).await;
        sleep(ms(lab.random_below(900))).await;
    }
    sleep(2 * SECOND).await;
    stop.set();
    check_appended(&lab, running).await;
}

pub async fn unreliable_1(lab: Rc<Lab>) {
    let mut data = Data::put(&lab, 1, 5).await;
    change(&lab, &[2, 3], &[1]).await;
    data.cycle(&lab).await;
    data.cycle(&lab).await;
    change(&lab, &[1], &[2]).await;
    data.check().await;
    data.check().await;
}

async fn move_shards(lab: &Lab) {
    for (joining, leaving) in [(&[2][..], &[][..]), (&[3], &[]), (&[], &[1]), (&[], &[2]), (&[2, 1], &[])] {
        sleep(ms(500)).await;
        change(lab, joining, leaving).await;
    }
    sleep(2 * SECOND).await;
}

pub async fn unreliable_2(lab: Rc<Lab>) {
    let (data, stop) = (Data::put(&lab, 1, 5).await, Stop::default());
    let running = appenders(&lab, data, Duration::ZERO, &stop).await;
    move_shards(&lab).await;
    stop.set();
    check_appended(&lab, running).await;
}

pub async fn unreliable_3(lab: Rc<Lab>) {
    let (data, stop) = (Data::put(&lab, 1, 5).await, Stop::default());
    let mut running = Vec::new();
    for _ in 0..10 {
        let keys: Vec<String> = data.keys.iter().map(|(key, _)| key.clone()).collect();
        let (lab, clerk, stop) = (lab.clone(), lab.session().await, stop.clone());
        running.push(spawn_local(async move {
            while !stop.is_set() {
                let (key, value) = (&keys[lab.random_below(10) as usize], random(&lab, 5));
                match lab.random_below(20) {
                    0..10 => clerk.append(key, &value).await,
                    10 => clerk.plain_put(key, &value).await,
                    _ => drop(clerk.plain_get(key).await),
                }
            }
        }));
    }
    move_shards(&lab).await;
    stop.set();
    for client in running {
        client.await.expect("the task does not panic");
    }
    lab.check_linearizable();
}

/// Shards that have moved must be deleted from their old group: all replicas together store at most three times the
/// data.
pub async fn delete(lab: Rc<Lab>) {
    let data = Data::put(&lab, 3, 1000).await;
    for _ in 0..2 {
        change(&lab, &[2], &[1]).await;
        change(&lab, &[3], &[]).await;
        sleep(3 * SECOND).await;
        data.check().await;
        change(&lab, &[1], &[2, 3]).await;
        sleep(3 * SECOND).await;
        data.check().await;
    }
    lab.change(join(&[2, 3])).await;
    // A removed replica learns of its removal within some seconds.
    sleep(5 * SECOND).await;
    let mut bytes = 0;
    for node in (1..=3).flat_map(nodes_of) {
        let status = lab.main_clerk().status(node).await.expect("the server answers");
        bytes += status.shards.iter().map(|shard| shard.bytes).sum::<u64>();
    }
    assert!(bytes <= 117_000, "{bytes} bytes");
    data.check().await;
}

/// A group continues to serve its shards while other shards cannot move to it.
pub async fn unaffected(lab: Rc<Lab>) {
    let mut data = Data::put(&lab, 1, 3).await;
    lab.change(join(&[2])).await;
    data.keys.retain(|(key, _)| lab.owner(key) == 2);
    assert_eq!(data.keys.len(), 5);
    lab.shut_down(&[1]);
    change(&lab, &[], &[1]).await;
    sleep(SECOND).await;
    within(10 * SECOND, "accessing the old shards", data.cycle(&lab)).await;
    within(10 * SECOND, "accessing the old shards", data.check()).await;
}

/// Shards move from a running group while those of a failed one are unavailable. (The course only checks that they
/// are served; here their old group is then shut down.)
pub async fn partial(lab: Rc<Lab>) {
    lab.change(join(&[2, 3])).await;
    let mut data = Data::put(&lab, 1, 3).await;
    data.keys.retain(|(key, _)| lab.owner(key) == 3);
    assert!(!data.keys.is_empty());
    lab.shut_down(&[1]);
    let map = lab.begin(leave(&[1, 3])).await;
    let sharding = quorate::internal::logic::kv::Sharding::new(map.shards);
    let arrived = async {
        for (key, _) in &data.keys {
            while !lab.is_at(sharding.shard_of(key.as_bytes()), &nodes_of(2)) {
                sleep(ms(10)).await;
            }
        }
    };
    within(10 * SECOND, "moving shards from a running group", arrived).await;
    lab.shut_down(&[3]);
    within(10 * SECOND, "accessing the moved shards", data.cycle(&lab)).await;
    within(10 * SECOND, "accessing the moved shards", data.check()).await;
}
