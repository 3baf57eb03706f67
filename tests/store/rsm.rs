//! Tests state machines of the user, and the cluster that users test them with.

mod changes;
mod upkeep;

use std::time::Duration;

use common::wait::wait_until;
use futures_util::future::{join_all, try_join_all};
use quorate::client::{Bytes, Client, Range};
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::NodeId;
use quorate::rsm::{Error, Meta, Reason, Replicated, StateMachine};
use quorate::sim::TestCluster;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Adds numbers. Below `LEVEL` 1 it panics at 13. Version 2 adds twice as much.
#[derive(Default, Serialize, Deserialize)]
struct Sum<const LEVEL: u32 = 1> {
    total: u64,
    #[serde(default)]
    upgrades: Vec<(u32, u32)>,
}

impl<const LEVEL: u32> StateMachine for Sum<LEVEL> {
    type Command = u64;
    type Reply = u64;

    const VERSION: u32 = if LEVEL == 2 { 2 } else { 1 };
    const SNAPSHOT_AFTER_BYTES: u64 = 10_000;

    fn apply(&mut self, count: u64, meta: &Meta) -> u64 {
        assert!(LEVEL > 0 || count != 13, "an unlucky number");
        self.total += count * u64::from(meta.version);
        self.total
    }

    fn upgrade(&mut self, from: u32, meta: &Meta) {
        self.upgrades.push((from, meta.version));
    }
}

/// Keeps what it is given.
#[derive(Default, Serialize, Deserialize)]
struct Blobs(Vec<Bytes>);

impl StateMachine for Blobs {
    type Command = Bytes;
    type Reply = usize;

    fn apply(&mut self, blob: Bytes, _: &Meta) -> usize {
        self.0.push(blob);
        self.0.len()
    }
}

/// Runs a test in the simulation.
fn on_one_node(test: impl AsyncFnOnce(Client)) {
    TestCluster::simulate(1, 1, async |cluster| test(cluster.client().await).await);
}

async fn open<M: StateMachine>(client: &Client) -> Replicated<M> {
    client.replicate("m").await.expect("the machine opens")
}

async fn total<const LEVEL: u32>(sum: &Replicated<Sum<LEVEL>>) -> Result<u64, Error> {
    sum.query(|sum| sum.total).await
}

async fn count_keys(client: &Client, kind: &str) -> u64 {
    client.count(Range::prefix(format!("m/{{m}}/{kind}")), 0).await.expect("the store serves")
}

/// Adds 1 until the machine has a snapshot, and returns the total.
async fn force_snapshot(sum: &Replicated<Sum>) -> u64 {
    for _ in 0..99 {
        sum.submit(1).await.expect("the store serves");
    }
    sleep(SECOND).await;
    sum.submit(1).await.expect("the store serves")
}

#[track_caller]
fn reason<T>(outcome: Result<T, Error>) -> Reason {
    match outcome {
        Err(Error::Stopped { reason, .. }) => reason,
        other => panic!("the copy has not stopped: {:?}", other.err()),
    }
}

async fn survives_faults(cluster: TestCluster) -> Vec<NodeId> {
    let one = open::<Sum>(&cluster.client().await).await.with_deadline(None);
    let other = open::<Sum>(&cluster.client().await).await.with_deadline(None);
    assert_eq!(one.submit(3).await, Ok(3));
    let first = cluster.leader().await;
    cluster.kill(first).await;
    assert_eq!(other.submit(4).await, Ok(7));
    cluster.restart(first).await;
    let second = cluster.leader().await;
    cluster.cut_off(second).await;
    assert_eq!(one.submit(5).await, Ok(12));
    let third = cluster.leader().await;
    assert_ne!(third, second);
    cluster.reconnect(second).await;
    join_all(cluster.nodes().into_iter().map(|node| cluster.restart(node))).await;
    assert_eq!(total(&other).await, Ok(12));
    vec![first, second, third]
}

#[tokio::test]
async fn a_test_cluster_works_under_tokio() {
    // The future must be `Send`, as under a runtime with several threads.
    tokio::spawn(survives_faults(TestCluster::start(3).await)).await.expect("the test passes");
}

#[actix::test]
async fn a_test_cluster_works_under_actix() {
    survives_faults(TestCluster::start(3).await).await;
}

#[test]
fn a_test_cluster_works_in_the_simulation_and_repeats_a_seed() {
    let leaders = |seed| TestCluster::simulate(seed, 3, survives_faults);
    let runs: Vec<_> = (0..8).map(leaders).collect();
    assert_eq!(runs, Vec::from_iter((0..8).map(leaders)));
    assert!(runs.iter().any(|run| *run != runs[0]), "the seed has no effect");
}

#[test]
fn a_panic_stops_only_its_machine_until_the_code_is_corrected() {
    TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let faulty = open::<Sum<0>>(&client).await;
        let bystander = client.replicate::<Sum<0>>("bystander").await.expect("the machine opens");
        let mut changes = faulty.changes();
        assert_eq!(changes.next().await, Some(Ok(0)));

        let (before, unlucky, after) = tokio::join!(faulty.submit(1), faulty.submit(13), faulty.submit(100));
        assert_eq!(before, Ok(1));
        let unlucky = unlucky.expect_err("it panics");
        assert_eq!(
            unlucky.to_string(),
            "this copy of the machine \"m\" has stopped: command 2 panicked: an unlucky number; correct the code of the \
             machine (the submitted command may still take effect)"
        );
        assert!(after.is_err_and(|error| error.is_maybe()));
        assert!(faulty.submit(1000).await.is_err_and(|error| !error.is_maybe()));
        assert!(matches!(reason(faulty.query_stale(|_| ()).await), Reason::Panicked { position: 2, .. }));
        assert!(matches!(reason(changes.next().await.expect("it has an error")), Reason::Panicked { .. }));
        assert_eq!(changes.next().await, None);
        assert!(matches!(
            reason(client.replicate::<Sum<0>>("m").await),
            Reason::Panicked { position: 2, .. }
        ));

        assert_eq!(bystander.submit(2).await, Ok(2));
        client.put("key", "value").await.expect("the store serves");
        assert_eq!(total(&open::<Sum>(&client).await).await, Ok(114));
    });
}

/// Like `Sum`, but also knows commands that are text, and cannot read a snapshot with a total of 10 or more.
#[derive(Default, Serialize, Deserialize)]
struct Tolerant {
    #[serde(deserialize_with = "digit")]
    total: u64,
}

fn digit<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let total = u64::deserialize(deserializer)?;
    if total < 10 { Ok(total) } else { Err(serde::de::Error::custom("it is not a digit")) }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Count {
    Number(u64),
    Text(String),
}

impl StateMachine for Tolerant {
    type Command = Count;
    type Reply = u64;

    fn apply(&mut self, count: Count, _: &Meta) -> u64 {
        self.total += match count {
            Count::Number(number) => number,
            Count::Text(text) => text.len() as u64,
        };
        self.total
    }
}

#[test]
fn an_unknown_command_stops_the_old_copies_and_is_never_skipped() {
    TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let old = open::<Sum>(&client).await;
        old.submit(1).await.expect("the store serves");
        let new = open::<Tolerant>(&client).await;
        assert_eq!(new.submit(Count::Text("four".into())).await, Ok(5));
        assert_eq!(new.submit(Count::Number(2)).await, Ok(7));
        assert!(matches!(reason(total(&old).await), Reason::UnknownCommand { position: 2, .. }));
        assert_eq!(open::<Tolerant>(&client).await.query(|it| it.total).await, Ok(7));
    });
}

#[test]
fn a_damaged_snapshot_stops_new_copies_until_a_running_one_replaces_it() {
    TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let running = open::<Sum>(&client).await;
        force_snapshot(&running).await;
        assert!(matches!(reason(client.replicate::<Tolerant>("m").await), Reason::UnknownSnapshot { .. }));
        assert_eq!(total(&open::<Sum>(&client).await).await, Ok(100));

        let chunk =
            client.range(Range::prefix("m/{m}/chunk/")).await.expect("the store serves").records.remove(0);
        let mut damaged = chunk.value.to_vec();
        damaged[7] ^= 1;
        client.put(&chunk.key, damaged).await.expect("the store serves");
        assert!(matches!(reason(client.replicate::<Sum>("m").await), Reason::Damaged(_)));
        force_snapshot(&running).await;
        assert_eq!(total(&open::<Sum>(&client).await).await, Ok(200));
    });
}

#[test]
fn the_last_copy_replaces_a_damaged_snapshot_when_it_closes() {
    TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let running = open::<Sum>(&client).await;
        force_snapshot(&running).await;
        client.delete_prefix("m/{m}/chunk/").await.expect("the store serves");
        assert_eq!(running.close().await, Ok(()));
        assert_eq!(total(&open::<Sum>(&client).await).await, Ok(100));
    });
}

#[test]
fn a_missing_entry_is_damage_and_a_deleted_machine_stops_its_copies() {
    TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let running = open::<Sum>(&client).await;
        running.submit(1).await.expect("the store serves");
        running.submit(2).await.expect("the store serves");
        let entry =
            client.range(Range::prefix("m/{m}/log/")).await.expect("the store serves").records.remove(0);
        client.delete(&entry.key).await.expect("the store serves");
        assert!(matches!(reason(client.replicate::<Sum>("m").await), Reason::Damaged(_)));

        client.delete_prefix("m/{m}/").await.expect("the store serves");
        assert!(matches!(reason(running.submit(4).await), Reason::Replaced { position: 2, .. }));
        assert_eq!(count_keys(&client, "").await, 0);
        assert_eq!(open::<Sum>(&client).await.submit(5).await, Ok(5));
    });
}

#[test]
fn an_upgrade_changes_the_meaning_of_later_commands_only() {
    TestCluster::simulate(1, 3, async |cluster| {
        let client = cluster.client().await;
        let old = open::<Sum>(&client).await;
        old.submit(1).await.expect("the store serves");
        let new = open::<Sum<2>>(&client).await;
        assert_eq!(new.submit(10).await, Ok(11));
        assert_eq!(total(&old).await, Ok(11));

        new.upgrade().await.expect("the store serves");
        new.upgrade().await.expect("it can be repeated");
        assert_eq!(new.submit(100).await, Ok(211));
        assert!(matches!(reason(total(&old).await), Reason::NewerVersion { version: 2, supported: 1, .. }));
        let replayed = open::<Sum<2>>(&client).await.query(|sum| (sum.total, sum.upgrades.clone())).await;
        assert_eq!(replayed, Ok((211, vec![(1, 2)])));

        for _ in 0..100 {
            new.submit(0).await.expect("the store serves");
        }
        assert!(count_keys(&client, "chunk/").await > 0);
        assert!(matches!(reason(client.replicate::<Sum>("m").await), Reason::NewerVersion { .. }));
        let fresh = client.replicate::<Sum<2>>("fresh").await.expect("the machine opens");
        assert_eq!(fresh.submit(1).await, Ok(2), "a new machine has the version of its first command");
    });
}

#[test]
fn bad_names_and_large_commands_are_refused_and_harm_no_other_command() {
    simulate(async || {
        let mut options = ClusterOptions::new(1, 1);
        options.config.limits.max_value_bytes = 2000;
        let cluster = Cluster::start(options);
        let client = cluster.client("c", |_| {}).await.expect("the client starts");
        for name in ["", "a{b}", "}", &"x".repeat(1025)] {
            let refused = client.replicate::<Blobs>(name).await;
            assert!(matches!(refused, Err(Error::Store(quorate::Error::Invalid(_)))), "{name}");
        }
        let blobs = open::<Blobs>(&client).await;
        let sizes = (0..50).map(|number| if number == 20 { 3000 } else { 500 });
        let replies = join_all(sizes.map(|size| blobs.submit(vec![0; size].into()))).await;
        let refused: Vec<_> = (0..50).filter(|number| replies[*number].is_err()).collect();
        assert_eq!(refused, [20]);
        assert!(replies[20].as_ref().is_err_and(|error| !error.is_maybe()));
        assert_eq!(blobs.query(|blobs| blobs.0.len()).await, Ok(49));
    });
}

#[test]
fn a_query_that_panics_leaves_the_copy_running() {
    TestCluster::simulate(1, 1, async |cluster| {
        let sum = open::<Sum>(&cluster.client().await).await;
        let asker = sum.clone();
        let query = tokio::spawn(async move { asker.query(|sum| sum.upgrades[0]).await });
        assert!(query.await.is_err_and(|error| error.is_panic()));
        assert_eq!(sum.submit(1).await, Ok(1));
    });
}

#[test]
fn without_a_majority_calls_time_out_and_stale_queries_are_answered() {
    TestCluster::simulate(1, 3, async |cluster| {
        let sum = open::<Sum>(&cluster.client().await).await;
        sum.submit(1).await.expect("the store serves");
        cluster.kill(NodeId(1)).await;
        cluster.kill(NodeId(2)).await;
        // The first eight commands use all writes of the copy, so the others stay in its queue.
        let late = |number: u32| {
            let sum = sum.with_deadline(if number < 8 { 10 * SECOND } else { SECOND });
            async move {
                sleep(SECOND / 10 * number).await;
                sum.submit(10).await.expect_err("there is no majority")
            }
        };
        let errors = join_all((0..11).map(late)).await;
        assert!(errors[8..].iter().all(|error| !error.is_maybe()), "these were never written: {errors:?}");
        assert!(total(&sum).await.is_err_and(|error| !error.is_maybe()));
        assert_eq!(sum.query_stale(|sum| sum.total).await, Ok(1));

        cluster.restart(NodeId(1)).await;
        let unknown = errors.iter().filter(|error| error.is_maybe()).count() as u64;
        assert!(total(&sum).await.is_ok_and(|total| total <= 1 + 10 * unknown));
    });
}

/// The writer's requests arrive, but the answers are held back until the history and a snapshot have passed them.
#[test]
fn an_overtaken_copy_reports_a_lost_reply_and_goes_on() {
    simulate(async || {
        let mut options = ClusterOptions::new(1, 1);
        options.config.history.max_bytes = 2 << 10;
        let cluster = Cluster::start(options);
        let slow =
            cluster.client("slow", |options| options.deadline = None).await.expect("the client starts");
        let slow = open::<Sum>(&slow).await;
        let quick = open::<Sum>(&cluster.client("quick", |_| {}).await.expect("the client starts")).await;
        slow.submit(1).await.expect("the store serves");
        cluster.network().cut("n1", "slow");
        // This ends the poll of the watch, so that it does not bring the next entry.
        quick.submit(1).await.expect("the store serves");
        sleep(SECOND / 10).await;
        let overtake = async {
            sleep(SECOND / 10).await;
            force_snapshot(&quick).await;
            sleep(5 * SECOND).await;
            cluster.network().heal("n1", "slow");
        };
        assert_eq!(tokio::join!(slow.submit(1000), overtake).0, Err(Error::ReplyLost));
        assert_eq!(slow.submit(1).await, Ok(1103));
    });
}

#[test]
fn the_chunks_of_a_copy_that_dies_are_deleted_by_the_next_snapshot() {
    simulate(async || {
        let mut options = ClusterOptions::new(1, 1);
        options.config.limits.max_value_bytes = 10_000;
        let cluster = Cluster::start(options);
        let client = cluster.client("c", |_| {}).await.expect("the client starts");
        let dying = open::<Blobs>(&client).await;
        let mut written = 0;
        while count_keys(&client, "chunk/").await == 0 {
            written = dying.submit(vec![1; 5000].into()).await.expect("the store serves");
        }
        drop(dying);
        sleep(SECOND).await;
        assert_eq!(count_keys(&client, "snapshot").await, 0, "the snapshot was not finished");

        let next = open::<Blobs>(&client).await;
        sleep(15 * SECOND).await;
        assert_eq!(count_keys(&client, "chunk/0000000000000001").await, 0);
        assert_eq!(count_keys(&client, "log/").await, 0);
        drop(next);
        assert_eq!(open::<Blobs>(&client).await.query(|blobs| blobs.0.len()).await, Ok(written));
    });
}

/// `benches/rsm.rs` does the same with ten million commands, and with 200 MB.
#[tokio::test]
async fn the_log_stays_short_and_a_snapshot_has_many_chunks() {
    let cluster = TestCluster::start(1).await;
    let client = cluster.client().await.with_deadline(None);
    let sum = open::<Sum>(&client).await;
    let caller = async || {
        for _ in 0..100 {
            sum.submit(1).await.expect("the store serves");
        }
    };
    join_all((0..1000).map(|_| caller())).await;
    wait_until("a short log", async || count_keys(&client, "").await < 100).await;
    assert_eq!(total(&open::<Sum>(&client).await).await, Ok(100_000));

    let blobs = client.replicate::<Blobs>("blobs").await.expect("the machine opens");
    try_join_all((0..100).map(|byte| blobs.submit(vec![byte; 100_000].into())))
        .await
        .expect("the store serves");
    let chunks = Range::prefix("blobs/{blobs}/chunk/");
    wait_until("a large snapshot", async || {
        client.count(chunks.clone(), 0).await.is_ok_and(|count| count >= 8)
    })
    .await;
    let late = client.replicate::<Blobs>("blobs").await.expect("the machine opens");
    let content = |blobs: &Blobs| blobs.0.clone();
    assert!(late.query(content).await.expect("it serves") == blobs.query(content).await.expect("it serves"));
}

#[tokio::test]
async fn the_position_includes_each_command_that_has_its_reply() {
    /// Takes its time, so that a caller can look while the next command of the same entry runs.
    #[derive(Default, Serialize, Deserialize)]
    struct Slow;

    impl StateMachine for Slow {
        type Command = ();
        type Reply = u64;

        fn apply(&mut self, (): (), meta: &Meta) -> u64 {
            std::thread::sleep(Duration::from_millis(5));
            meta.position
        }
    }

    let cluster = TestCluster::start(1).await;
    let slow = open::<Slow>(&cluster.client().await.with_deadline(None)).await;
    let caller = async || {
        let position = slow.submit(()).await.expect("the store serves");
        let shown = slow.changes().next().await.expect("the stream goes on").expect("the copy runs");
        assert!(shown >= position, "command {position} has its reply, but the position is {shown}");
    };
    join_all((0..50).map(|_| caller())).await;
}

#[tokio::test]
async fn ten_thousand_machines_are_open_in_one_process() {
    let cluster = TestCluster::start(1).await;
    let client = &cluster.client().await.with_deadline(None);
    let open = async |number| client.replicate::<Sum>(format!("m{number}")).await;
    let machines = try_join_all((0..10_000).map(open)).await.expect("the machines open");
    let replies = try_join_all(machines.iter().zip(0..).map(|(sum, count)| sum.submit(count))).await;
    assert_eq!(replies, Ok((0..10_000).collect()));

    let mut changes = machines[9999].changes();
    assert_eq!(changes.next().await, Some(Ok(1)));
    let other = cluster.client().await.with_deadline(None).replicate::<Sum>("m9999").await.expect("it opens");
    other.submit(1).await.expect("the store serves");
    assert_eq!(changes.next().await, Some(Ok(2)));
}
