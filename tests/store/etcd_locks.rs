//! The orders in which the writes of a lock call that was given up can meet those of other calls.

use std::time::Duration;

use bytes::Bytes;
use quorate::internal::sim::etcd::{EtcdClient, address, open_port};
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::NodeId;
use quorate_etcd::logic::method::Method;
use quorate_etcd::logic::proto::{
    CampaignRequest, CampaignResponse, Done, LeaseGrantRequest, LeaseResponse, RangeRequest, RangeResponse,
    UnlockRequest,
};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

/// The time that a message takes between the leader and the slow node.
const DELAY: Duration = Duration::from_millis(20);

/// The leases. The second client is the one that gives up.
const FIRST: i64 = 1;
const SECOND: i64 = 2;
const THIRD: i64 = 3;

/// A cluster with a follower whose messages are slow, so that it can be cut off between any two steps of a call.
struct Rig {
    cluster: Cluster,
    leader: NodeId,
    slow: NodeId,
}

impl Rig {
    async fn start() -> Rig {
        let mut options = ClusterOptions::new(1, 3);
        open_port(&mut options.config);
        let cluster = Cluster::start(options);
        cluster.watch().start_oracle();
        let leader = cluster.wait_for_leader(Duration::from_secs(10)).await.expect("a leader");
        let rig = Rig { cluster: cluster.clone(), leader, slow: NodeId(leader.0 % 3 + 1) };
        // This also opens the session of the slow node.
        for id in [FIRST, SECOND, THIRD] {
            let request = LeaseGrantRequest { ttl: 3600, id };
            let connection = connect(&cluster, rig.slow).await;
            connection.call::<LeaseResponse>(Method::LeaseGrant, &request).await.expect("it is granted");
        }
        cluster.delay(leader, rig.slow, DELAY..=DELAY);
        cluster.delay(rig.slow, leader, DELAY..=DELAY);
        rig
    }

    /// Starts a call. Its task ends when it has won.
    fn campaign(&self, node: NodeId, lease: i64, value: &'static str) -> JoinHandle<()> {
        let cluster = self.cluster.clone();
        spawn_local(async move {
            let request = CampaignRequest { name: "q".into(), lease, value: value.into() };
            let connection = connect(&cluster, node).await;
            connection.call::<CampaignResponse>(Method::Campaign, &request).await.expect("it wins");
        })
    }

    /// Starts a call at the leader, and gives it the time to enter the queue.
    async fn enter(&self, lease: i64, value: &'static str) -> JoinHandle<()> {
        let call = self.campaign(self.leader, lease, value);
        sleep(DELAY).await;
        call
    }

    /// Starts a call of the second client at the slow node. After this many messages have arrived, cuts the node off,
    /// and gives up. Returns whether the call had won by then.
    async fn give_up_after(&self, messages: u32) -> bool {
        let call = self.campaign(self.slow, SECOND, "given up");
        sleep(DELAY * messages + DELAY / 2).await;
        self.cluster.isolate(self.slow, true);
        call.abort();
        call.await.is_ok()
    }

    /// Lets the slow node finish what it has begun.
    async fn heal(&self) {
        self.cluster.isolate(self.slow, false);
        sleep(Duration::from_secs(2)).await;
    }

    async fn unlock(&self, lease: i64) {
        let request = UnlockRequest { key: format!("q/{lease}").into() };
        let connection = connect(&self.cluster, self.leader).await;
        connection.call::<Done>(Method::Unlock, &request).await.expect("it is released");
    }

    /// Returns the values in the order of the queue.
    async fn queue(&self) -> Vec<Bytes> {
        let request = RangeRequest { key: "q/".into(), range_end: "q0".into(), ..RangeRequest::default() };
        let connection = connect(&self.cluster, self.leader).await;
        let mut queue =
            connection.call::<RangeResponse>(Method::Range, &request).await.expect("it is read").kvs;
        queue.sort_by_key(|kv| kv.create_revision);
        queue.into_iter().map(|kv| kv.value).collect()
    }
}

async fn connect(cluster: &Cluster, node: NodeId) -> EtcdClient {
    EtcdClient::dial(&*cluster.network().host("client"), &address(node)).await.expect("the node is up")
}

/// Runs a scenario for each step at which a call can be given up: two writes and a read, and their replies.
fn at_each_step(scenario: impl AsyncFn(&Rig, u32)) {
    simulate(async || {
        let rig = Rig::start().await;
        for messages in 0..=6 {
            scenario(&rig, messages).await;
            for lease in [FIRST, SECOND, THIRD] {
                rig.unlock(lease).await;
            }
        }
        assert_eq!(rig.cluster.watch().violations(), []);
    });
}

#[test]
fn a_retry_keeps_what_it_has_won() {
    at_each_step(async |rig, messages| {
        rig.give_up_after(messages).await;
        rig.enter(SECOND, "retry").await.await.expect("it wins");
        rig.heal().await;
        assert_eq!(rig.queue().await, ["retry"], "after {messages} messages");
    });
}

#[test]
fn no_key_is_left_after_a_retry_has_won_and_unlocked() {
    at_each_step(async |rig, messages| {
        rig.give_up_after(messages).await;
        rig.enter(SECOND, "retry").await.await.expect("it wins");
        rig.unlock(SECOND).await;
        rig.heal().await;
        assert_eq!(rig.queue().await, [""; 0], "after {messages} messages");
    });
}

#[test]
fn a_retry_that_waits_keeps_its_place() {
    at_each_step(async |rig, messages| {
        rig.enter(FIRST, "first").await.await.expect("it wins");
        rig.give_up_after(messages).await;
        let retry = rig.enter(SECOND, "retry").await;
        let third = rig.enter(THIRD, "third").await;
        rig.heal().await;
        assert_eq!(rig.queue().await, ["first", "retry", "third"], "after {messages} messages");
        rig.unlock(FIRST).await;
        retry.await.expect("it wins");
        rig.unlock(SECOND).await;
        third.await.expect("it wins");
    });
}

#[test]
fn a_holder_that_calls_again_and_gives_up_keeps_the_lock() {
    at_each_step(async |rig, messages| {
        rig.enter(SECOND, "held").await.await.expect("it wins");
        rig.give_up_after(messages).await;
        rig.heal().await;
        assert_eq!(rig.queue().await.len(), 1, "after {messages} messages");
    });
}

#[test]
fn a_late_write_does_not_replace_a_newer_value() {
    at_each_step(async |rig, messages| {
        rig.enter(SECOND, "held").await.await.expect("it wins");
        rig.give_up_after(messages).await;
        rig.enter(SECOND, "newer").await.await.expect("it wins");
        rig.heal().await;
        assert_eq!(rig.queue().await, ["newer"], "after {messages} messages");
    });
}

#[test]
fn an_earlier_call_that_still_waited_keeps_what_it_has_won() {
    at_each_step(async |rig, messages| {
        rig.enter(FIRST, "first").await.await.expect("it wins");
        let earlier = rig.enter(SECOND, "earlier").await;
        rig.give_up_after(messages).await;
        rig.unlock(FIRST).await;
        earlier.await.expect("it wins");
        rig.heal().await;
        assert_eq!(rig.queue().await.len(), 1, "after {messages} messages");
    });
}

#[test]
fn a_key_leaves_the_queue_if_the_retry_is_given_up_too() {
    at_each_step(async |rig, messages| {
        rig.enter(FIRST, "first").await.await.expect("it wins");
        rig.give_up_after(messages).await;
        rig.enter(SECOND, "retry").await.abort();
        sleep(DELAY).await;
        assert_eq!(rig.queue().await, ["first"], "after {messages} messages");
        rig.heal().await;
        assert_eq!(rig.queue().await, ["first"], "after {messages} messages");
    });
}

#[test]
fn a_call_leaves_the_queue_after_an_outage_that_is_longer_than_a_request_may_take() {
    simulate(async || {
        let rig = Rig::start().await;
        assert!(!rig.give_up_after(1).await);
        sleep(Duration::from_secs(15)).await;
        assert_eq!(rig.queue().await, ["given up"]);
        rig.heal().await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(rig.queue().await, [""; 0]);
    });
}

#[test]
fn native_clients_and_those_of_etcd_wait_for_each_other() {
    simulate(async || {
        let rig = Rig::start().await;
        let client = rig.cluster.client("native", |_| {}).await.expect("it starts");
        let wait = || sleep(Duration::from_secs(2));
        // A key with a lease in the folder is not an entry of the queue, unless it is named after that lease.
        let worker = client.ephemeral("q/abc", "", Duration::from_secs(60)).await.expect("it is put");
        for limit in [1, 2] {
            let lock = client.lock("q").with_limit(limit);
            lock.try_acquire()
                .await
                .expect("an answer")
                .expect("it is free")
                .release()
                .await
                .expect("it was held");
        }
        worker.delete().await.expect("it is deleted");

        rig.enter(FIRST, "first").await.await.expect("it wins");
        for limit in [1, 2] {
            assert!(client.lock("q").with_limit(limit).try_acquire().await.expect("an answer").is_none());
        }
        let lock = client.lock("q");
        let native = spawn_local(async move { lock.acquire().await.expect("it is acquired") });
        wait().await;
        let third = rig.enter(THIRD, "third").await;
        assert!(!native.is_finished());
        assert_eq!(client.lock_status("q").await.expect("an answer").waiting, 1);
        rig.unlock(FIRST).await;
        let guard = native.await.expect("no panic");
        wait().await;
        assert!(!third.is_finished());
        guard.release().await.expect("it was held");
        third.await.expect("it wins");
    });
}
