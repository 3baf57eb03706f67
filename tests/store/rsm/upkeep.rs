//! A machine stays usable: in a full store, with short-lived or slow copies, and with wrong clocks.

use std::collections::VecDeque;
use std::sync::mpsc;
use std::time::UNIX_EPOCH;

use quorate::ClientOptions;
use quorate::client::Lifetime;

use super::*;

/// Its command adds a job, or takes one.
#[derive(Default, Serialize, Deserialize)]
struct Queue(VecDeque<String>);

impl StateMachine for Queue {
    type Command = Option<String>;
    type Reply = usize;

    fn apply(&mut self, job: Option<String>, _: &Meta) -> usize {
        match job {
            Some(job) => self.0.push_back(job),
            None => drop(self.0.pop_front()),
        }
        self.0.len()
    }
}

#[test]
fn a_full_queue_leaves_room_for_other_keys_and_can_be_emptied() {
    const LIMIT: usize = 100_000;
    simulate(async || {
        let mut options = ClusterOptions::new(1, 1);
        options.config.limits.max_store_bytes = LIMIT as u64;
        let cluster = Cluster::start(options);
        let client = cluster.client("c", |_| {}).await.expect("the client starts");
        let queue = open::<Queue>(&client).await;
        // The last jobs are as small as the command that takes them.
        for bytes in [1000, 100, 10, 0] {
            let outcomes = join_all((0..200).map(|_| queue.submit(Some("j".repeat(bytes))))).await;
            assert!(matches!(outcomes[199], Err(Error::Store(quorate::Error::Limit { .. }))), "{outcomes:?}");
        }
        let sizes =
            queue.query(|queue| Vec::from_iter(queue.0.iter().map(String::len))).await.expect("it serves");
        assert!(sizes.iter().sum::<usize>() > LIMIT / 4);
        client.put("other", vec![0; LIMIT / 10]).await.expect("the store has room");
        for left in (0..sizes.len()).rev() {
            assert_eq!(queue.submit(None).await, Ok(left));
        }
        assert_eq!(queue.submit(Some("j".repeat(10_000))).await, Ok(1));
    });
}

#[test]
fn a_copy_that_opens_behind_a_dead_writer_of_a_snapshot_leaves_room_for_the_next() {
    simulate(async || {
        let mut options = ClusterOptions::new(1, 1);
        options.config.limits.max_store_bytes = 100_000;
        let cluster = Cluster::start(options);
        let client = cluster.client("c", |options| options.deadline = Some(60 * SECOND)).await;
        let client = client.expect("the client starts");
        client.put("other", vec![0; 40_000]).await.expect("the store has room");
        let first = open::<Sum>(&client).await;
        force_snapshot(&first).await;

        // Two processes in a row have claimed the next snapshot, and have died.
        client.put_for("m/{m}/writing", "", Lifetime::Ttl(10_000)).await.expect("the store has room");
        client.incr("m/{m}/segment", 2).await.expect("the store has room");
        for _ in 0..170 {
            first.submit(1).await.expect("the log has room");
        }
        assert!(first.status().log_bytes > 35_000, "{:?}", first.status());
        let before = total(&first).await.expect("the store serves");

        // This copy overestimates the state at first, and so the chunks that the store may hold.
        let second = open::<Sum>(&client).await;
        for count in 1..=300 {
            assert_eq!(second.submit(1).await, Ok(before + count));
        }
    });
}

#[test]
fn copies_that_end_after_one_command_keep_the_log_short() {
    on_one_node(async |client| {
        for closes in [false, true] {
            for _ in 0..30 {
                let queue = open::<Queue>(&client).await;
                assert!(queue.status().log_bytes < 2 * Queue::SNAPSHOT_AFTER_BYTES);
                queue.submit(None).await.expect("the store serves");
                queue.submit(Some("j".repeat(60_000))).await.expect("the store serves");
                if closes {
                    queue.close().await.expect("the copy closes");
                }
            }
        }
        assert_eq!(count_keys(&client, "writing").await, 0);
    });
}

#[test]
fn closing_finishes_the_running_calls_and_stops_all_handles() {
    on_one_node(async |client| {
        let sum = open::<Sum>(&client).await;
        let (added, closed, late) = tokio::join!(sum.submit(1), sum.clone().close(), sum.submit(2));
        assert_eq!((added, closed), (Ok(1), Ok(())));
        assert_eq!(reason(late), Reason::Closed);
        assert_eq!(sum.status().position, 1);
        assert_eq!(reason(sum.changes().next().await.expect("it has an error")), Reason::Closed);
        assert_eq!(sum.close().await, Ok(()));
    });
}

#[test]
fn an_idle_copy_notices_that_the_cluster_was_replaced() {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, 1));
        let sum = open::<Sum>(&cluster.client("c", |_| {}).await.expect("the client starts")).await;
        force_snapshot(&sum).await;
        let mut changes = sum.changes();
        assert_eq!(changes.next().await, Some(Ok(100)));
        cluster.crash(NodeId(1));
        sleep(SECOND).await;
        cluster.machine(NodeId(1)).wipe();
        cluster.start_node(NodeId(1));
        let next = tokio::time::timeout(60 * SECOND, changes.next()).await.expect("the stream is not silent");
        assert!(matches!(reason(next.expect("it has an error")), Reason::Replaced { position: 100, .. }));
    });
}

#[derive(Default, Serialize, Deserialize)]
struct Clock;

impl StateMachine for Clock {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): (), meta: &Meta) -> u64 {
        meta.time_ms
    }
}

#[test]
fn a_clock_that_is_ahead_of_the_store_does_not_freeze_the_time() {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, 1));
        let right = cluster.client("right", |_| {}).await.expect("the client starts");
        // It has the real clock, and the simulation begins in 1970.
        let endpoints = [quorate::internal::sim::cluster::address(NodeId(1))];
        let options =
            ClientOptions { transport: cluster.network().host("wrong"), ..ClientOptions::new(endpoints) };
        let wrong = Client::local(options).await.expect("the client starts");
        let before = open::<Clock>(&wrong).await.submit(()).await.expect("the store serves");
        sleep(3 * SECOND).await;
        assert!(open::<Clock>(&right).await.submit(()).await.is_ok_and(|after| after >= before + 1900));
    });
}

#[tokio::test]
async fn calls_time_out_while_another_machine_blocks_the_thread() {
    let cluster = TestCluster::start(1).await;
    let client = cluster.client().await.with_deadline(None);
    let clock = open::<Clock>(&client).await;
    let yesterday = UNIX_EPOCH.elapsed().expect("it is after 1970") - 86_400 * SECOND;
    let time_ms = clock.submit(()).await.expect("the store serves");
    assert!(Duration::from_millis(time_ms) > yesterday, "the nodes have the real time");

    let slow = client.replicate::<Sum>("slow").await.expect("the machine opens");
    let (block, blocked) = tokio::sync::oneshot::channel();
    let (release, released) = mpsc::channel::<()>();
    let calls = async {
        blocked.await.expect("the query runs");
        let clock = clock.with_deadline(SECOND / 5);
        let outcomes = [clock.submit(()).await, clock.query(|_| 0).await, clock.query_stale(|_| 0).await];
        drop(release);
        outcomes
    };
    let (_, outcomes) =
        tokio::join!(slow.query(move |_| (block.send(()), released.recv_timeout(120 * SECOND))), calls);
    for outcome in outcomes {
        assert!(
            matches!(outcome, Err(Error::Store(quorate::Error::Timeout { maybe: false, .. }))),
            "{outcome:?}"
        );
    }
    assert_eq!(clock.query(|_| ()).await, Ok(()));
    assert_eq!(clock.status().position, 1);
}

#[tokio::test]
async fn a_claim_is_renewed_while_the_state_is_encoded() {
    static GATE: tokio::sync::RwLock<()> = tokio::sync::RwLock::const_new(());

    #[derive(Default, Deserialize)]
    struct Slow(bool);

    impl Serialize for Slow {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            while self.0 && GATE.try_read().is_err() {
                std::thread::sleep(SECOND / 50);
            }
            self.0.serialize(serializer)
        }
    }

    impl StateMachine for Slow {
        type Command = ();
        type Reply = ();

        const SNAPSHOT_AFTER_BYTES: u64 = 1;

        fn apply(&mut self, (): (), _: &Meta) {
            self.0 = true;
        }
    }

    let cluster = TestCluster::start(1).await;
    let client = cluster.client().await.with_deadline(None);
    let gate = GATE.write().await;
    let slow = open::<Slow>(&client).await;
    slow.submit(()).await.expect("the store serves");
    wait_until(
        "a renewal",
        async || matches!(client.get("m/{m}/writing").await, Ok(Some(claim)) if claim.version > 1),
    )
    .await;
    drop(gate);
    wait_until("the snapshot", async || slow.status().snapshot.is_some()).await;
}
