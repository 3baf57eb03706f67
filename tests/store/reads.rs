//! Tests of linearizable reads at followers, in virtual time.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::{Consistency, Lifetime, Op, OpResult, Range, Record, WatchOptions};
use quorate::internal::logic::kv::op::{Command, Txn};
use quorate::internal::messages::call::Action;
use quorate::internal::messages::client::Answer;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::NodeId;
use quorate::{Client, Error};

const SECOND: Duration = Duration::from_secs(1);

struct Scene {
    cluster: Cluster,
    leader: NodeId,
    follower: NodeId,
    writer: Client,
    reader: Client,
}

impl Scene {
    async fn start() -> Scene {
        let cluster = Cluster::start(ClusterOptions::new(1, 3));
        let writer = cluster.client("writer", |_| {}).await.expect("the client starts");
        let reader = cluster.client("reader", |_| {}).await.expect("the client starts");
        // The cluster raises its feature level meanwhile.
        cluster.run_for(5 * SECOND).await;
        let leader = cluster.wait_for_leader(10 * SECOND).await.expect("a leader is elected");
        let follower = cluster.nodes().into_iter().find(|node| *node != leader).expect("a follower");
        writer.put("key", "first").await.expect("the write succeeds");
        Scene { cluster, leader, follower, writer, reader }
    }

    /// Makes sure that whatever the reader gets is from a follower.
    fn separate_reader_from_leader(&self) {
        self.cluster.network().partition(&["reader"], &[&self.leader.to_string()], true);
        // A relay needs a new connection. The open ones stay.
        for node in self.cluster.nodes() {
            self.cluster.network().reject("reader", &node.to_string(), true);
        }
    }

    /// Reads the key, and asks the follower first.
    async fn read(&self) -> Result<Record, Error> {
        let op = Op::Get { key: "key".into() };
        let read =
            Action::Read { op, consistency: Consistency::Replica, wait_ms: 0, node: Some(self.follower) };
        match self.reader.call(read).await? {
            Answer::Kv(reply) => match reply.result {
                OpResult::Record(Some(record)) => Ok(record),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_follower_waits_for_the_writes_that_were_acknowledged() {
    simulate(async || {
        let scene = Scene::start().await;
        scene.separate_reader_from_leader();
        // The read index takes the other connection, and overtakes the entries.
        scene.cluster.link_faults(scene.leader, scene.follower).expect("a link").set_delay_ms(80);
        for value in ["a", "b", "c"] {
            scene.writer.put("key", value).await.expect("the write succeeds");
            for read in join_all((0..100).map(|_| scene.read())).await {
                assert_eq!(read.expect("the follower answers").value, value);
            }
        }
        let at_leader = scene.reader.get("key").await;
        assert!(matches!(at_leader, Err(Error::Timeout { .. })), "{at_leader:?}");
    });
}

#[test]
fn a_follower_that_lags_or_gets_no_answer_sends_reads_to_the_leader() {
    for is_deaf in [true, false] {
        simulate(async || {
            let scene = Scene::start().await;
            let (from, to) =
                if is_deaf { (scene.leader, scene.follower) } else { (scene.follower, scene.leader) };
            let faults = scene.cluster.link_faults(from, to).expect("a link");
            faults.set_drop_permille(1000);
            for value in ["a", "b", "c"] {
                scene.writer.put("key", value).await.expect("the write succeeds");
                assert_eq!(scene.read().await.expect("the leader answers").value, value);
            }
            faults.set_drop_permille(0);
            scene.cluster.run_for(2 * SECOND).await;
            scene.separate_reader_from_leader();
            assert_eq!(scene.read().await.expect("the follower answers again").value, "c");
        });
    }
}

#[test]
fn a_follower_without_a_leader_serves_only_stale_reads() {
    simulate(async || {
        let scene = Scene::start().await;
        scene.read().await.expect("the follower answers");
        scene.separate_reader_from_leader();
        scene.cluster.isolate(scene.follower, true);
        scene.writer.put("key", "second").await.expect("the write succeeds");
        let read = scene.read().await;
        assert!(matches!(read, Err(Error::Timeout { .. })), "{read:?}");
        let stale = scene.reader.reading_from(scene.follower).get("key").await;
        assert_eq!(stale.expect("the follower answers").expect("the key exists").value, "first");
    });
}

#[test]
fn a_follower_counts_the_time_to_live_as_the_leader_does() {
    simulate(async || {
        let scene = Scene::start().await;
        scene.separate_reader_from_leader();
        scene.writer.put_for("key", "", Lifetime::Ttl(60_000)).await.expect("the write succeeds");
        scene.cluster.run_for(4 * SECOND).await;
        let lifetime = scene.read().await.expect("the follower answers").lifetime;
        assert!(matches!(lifetime, Lifetime::Ttl(55_000..=56_000)), "{lifetime:?}");
    });
}

#[test]
fn followers_apply_a_write_without_waiting_for_a_heartbeat() {
    simulate(async || {
        let scene = Scene::start().await;
        for node in scene.cluster.nodes().into_iter().filter(|node| *node != scene.leader) {
            scene.cluster.delay(scene.leader, node, Duration::ZERO..=Duration::ZERO);
        }
        for round in 0..20 {
            scene.writer.put("key", round.to_string()).await.expect("the write succeeds");
            scene.cluster.run_for(Duration::from_millis(5)).await;
            let commit = |node| scene.cluster.watch().replica(node, |replica| replica.commit);
            assert_eq!(commit(scene.follower), commit(scene.leader));
        }
    });
}

#[test]
fn long_reads_and_watches_are_spread_over_the_replicas() {
    simulate(async || {
        let scene = Scene::start().await;
        let mut watches = Vec::new();
        for number in 0..30 {
            let range = Range { start: "key".into(), end: format!("key{number}").into(), ..Range::default() };
            watches.push(scene.reader.watch(WatchOptions::from(range)).await.expect("the watch starts"));
        }
        let write = async {
            scene.cluster.run_for(SECOND).await;
            for node in scene.cluster.nodes() {
                let status = scene.writer.status(node).await.expect("the node answers");
                assert!(status.shards[0].watchers > 0, "{node} has no watcher");
            }
            // The watchers of a follower that is cut off continue elsewhere.
            scene.cluster.isolate(scene.follower, true);
            scene.writer.put("key", "second").await.expect("the write succeeds");
        };
        let batches =
            tokio::time::timeout(5 * SECOND, join_all(watches.iter_mut().map(|watch| watch.next())));
        let (batches, ()) = tokio::join!(batches, write);
        for batch in batches.expect("no watcher waits for the end of its poll") {
            assert_eq!(batch.expect("a batch").expect("no error").events[0].record.value, "second");
        }

        scene.cluster.isolate(scene.follower, false);
        scene.cluster.run_for(3 * SECOND).await;
        scene.separate_reader_from_leader();
        let counts = join_all((0..30).map(|_| scene.reader.count(Range::prefix("k"), 0))).await;
        assert!(counts.contains(&Ok(1)), "{counts:?}");
    });
}

#[test]
fn a_watcher_stays_at_one_replica_so_that_no_compaction_overtakes_it_between_two_polls() {
    simulate(async || {
        let scene = Scene::start().await;
        let mut watch = scene.reader.watch(WatchOptions::key("key")).await.expect("the watch starts");
        let put = async || {
            scene.writer.write(Command::Do(Op::put("key", ""))).await.expect("the write succeeds").revision
        };
        for _ in 0..20 {
            let first = put().await;
            assert_eq!(watch.next().await.expect("a batch").expect("no error").upto, first);
            let mut written = vec![put().await, put().await];
            scene.writer.write(Command::Compact { below: written[1] }).await.expect("it is compacted");
            scene.cluster.run_for(SECOND / 10).await;
            while !written.is_empty() {
                for event in watch.next().await.expect("a batch").expect("it is not overtaken").events {
                    assert_eq!(event.revision(), written.remove(0));
                }
            }
        }
    });
}

#[test]
fn a_read_takes_a_transaction_unless_it_writes() {
    simulate(async || {
        let scene = Scene::start().await;
        let txn = |op| Op::Txn(Box::new(Txn { then: vec![op], ..Txn::default() }));
        let put = Op::Put { key: "key".into(), value: "second".into(), lifetime: Lifetime::Ttl(60_000) };
        let refused = scene.reader.read(txn(put.clone())).await;
        assert!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");

        scene.writer.write(Command::Do(put)).await.expect("the write succeeds");
        scene.cluster.run_for(3 * SECOND).await;
        let reply = scene.reader.read(txn(Op::Get { key: "key".into() })).await.expect("it is a read");
        let OpResult::Txn { results, .. } = reply.result else { panic!("{reply:?}") };
        let [OpResult::Record(Some(record))] = &results[..] else { panic!("{results:?}") };
        assert_eq!(record.version, 2);
        assert!(matches!(record.lifetime, Lifetime::Ttl(..=57_000)), "{record:?}");
    });
}
