//! Leases, probes, transfers, snapshots and locks beside a disk or a store that is full, in virtual time.

use std::time::Duration;

use quorate::Client;
use quorate::internal::logic::access::{Access, Token, User};
use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::logic::kv::op::LeaseId;
use quorate::internal::sim::etcd::{EtcdClient, address, open_port};
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::NodeId;
use quorate::node::config::{Config, SnapshotFormat};
use quorate_etcd::logic::method::Method;
use quorate_etcd::logic::proto::{Done, Empty, MoveLeaderRequest, SnapshotResponse};
use quorate_etcd::logic::status::Code;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// How long a fault lasts.
const OUTAGE: Duration = Duration::from_secs(40);

const TTL: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Disk {
    Full,
    Hung,
}

struct Rig {
    cluster: Cluster,
    client: Client,
    leader: NodeId,
    sick: NodeId,
    third: NodeId,
}

impl Rig {
    async fn start(adjust: impl FnOnce(&mut Config)) -> Rig {
        let mut options = ClusterOptions::new(1, 3);
        open_port(&mut options.config);
        options.config.leaders.hand_over_when_slow = false;
        adjust(&mut options.config);
        let cluster = Cluster::start(options);
        sleep(5 * SECOND).await;
        let leader = cluster.wait_for_leader(10 * SECOND).await.expect("a leader");
        let sick = NodeId(leader.0 % 3 + 1);
        let client = cluster.client("client", |_| {}).await.expect("the client starts");
        client.put("key", "").await.expect("it is written");
        sleep(SECOND).await;
        Rig { cluster, client, leader, sick, third: NodeId(sick.0 % 3 + 1) }
    }

    fn break_disk(&self, node: NodeId, disk: Disk) {
        match disk {
            Disk::Full => self.limit_space(node, 0),
            Disk::Hung => self.cluster.machine(node).latency.stall(OUTAGE),
        }
    }

    fn limit_space(&self, node: NodeId, bytes: u64) {
        self.cluster.machine(node).disks().iter().for_each(|disk| disk.limit_space(bytes));
    }

    /// Writes more than the files of a full disk can take.
    async fn leave_behind(&self) {
        for _ in 0..200 {
            self.client.put("filler", vec![0; 4 << 10]).await.expect("a majority has space");
        }
    }

    /// Renews a lease until nothing commits. Deletes use up the files of a full disk.
    async fn renew_until_outage(&self, lease: LeaseId) {
        let hasty = self.client.with_deadline(SECOND / 2);
        for _ in 0..5000 {
            let _ = hasty.delete(vec![b'k'; 4000]).await;
            if hasty.renew_lease(lease).await.is_err() {
                return;
            }
        }
        panic!("the outage does not begin");
    }

    /// Checks that a lease is alive when the cluster works again, and that it then expires without further writes.
    async fn assert_expires_later(&self, lease: LeaseId, case: &str) {
        let status = async || self.client.lease_status(lease).await.expect("the cluster works");
        sleep(3 * SECOND).await;
        assert!(status().await.is_some(), "{case}: the outage has ended the lease");
        sleep(TTL + 2 * SECOND).await;
        assert!(status().await.is_none(), "{case}: the lease does not expire");
        assert_eq!(self.cluster.watch().violations(), [], "{case}");
    }

    async fn etcd(&self, node: NodeId) -> EtcdClient {
        let host = self.cluster.network().host("client");
        EtcdClient::dial(&*host, &address(node)).await.expect("the port is open")
    }

    async fn readiness(&self, node: NodeId) -> String {
        let host = self.cluster.network().host("probe");
        let mut stream = host.dial(&address(node)).await.expect("the port is open");
        let head = "GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        stream.writer.write_all(head.as_bytes()).await.expect("the node reads");
        let mut answer = String::new();
        stream.reader.read_to_string(&mut answer).await.expect("the node answers");
        answer
    }
}

#[test]
fn leases_do_not_age_while_the_only_other_voter_stores_nothing() {
    for disk in [Disk::Full, Disk::Hung] {
        simulate(async || {
            let rig = Rig::start(|_| {}).await;
            let lease = rig.client.grant_lease(TTL).await.expect("a lease").id;
            rig.cluster.crash(rig.third);
            rig.break_disk(rig.sick, disk);
            rig.renew_until_outage(lease).await;
            sleep(OUTAGE).await;
            assert_eq!(rig.cluster.leader(), Some(rig.leader), "{disk:?}: heartbeats need no disk");
            rig.limit_space(rig.sick, u64::MAX);
            rig.assert_expires_later(lease, &format!("{disk:?}")).await;
        });
    }
}

/// The leader refuses the renewals, so none of them waits in its log.
#[test]
fn leases_do_not_age_while_all_logs_are_full() {
    simulate(async || {
        let rig = Rig::start(|_| {}).await;
        let lease = rig.client.grant_lease(TTL).await.expect("a lease").id;
        rig.cluster.nodes().into_iter().for_each(|node| rig.break_disk(node, Disk::Full));
        rig.renew_until_outage(lease).await;
        sleep(OUTAGE).await;
        rig.cluster.nodes().into_iter().for_each(|node| rig.limit_space(node, u64::MAX));
        rig.assert_expires_later(lease, "all disks").await;
    });
}

#[test]
fn a_follower_with_a_full_disk_does_not_take_the_outage_for_idle_time() {
    simulate(async || {
        let rig = Rig::start(|_| {}).await;
        let lease = rig.client.grant_lease(TTL).await.expect("a lease").id;
        rig.cluster.crash(rig.third);
        rig.break_disk(rig.sick, Disk::Full);
        rig.renew_until_outage(lease).await;
        sleep(OUTAGE).await;
        rig.cluster.crash(rig.leader);
        rig.limit_space(rig.sick, u64::MAX);
        sleep(3 * SECOND).await;
        rig.cluster.start_node(rig.third);
        assert_eq!(rig.cluster.wait_for_leader(20 * SECOND).await, Ok(rig.sick));
        rig.assert_expires_later(lease, "a new leader").await;
    });
}

#[test]
fn a_member_that_its_disk_has_left_behind_says_so() {
    for (disk, advice) in [(Disk::Full, "give it more disk"), (Disk::Hung, "check the disk")] {
        simulate(async || {
            let rig = Rig::start(|_| {}).await;
            rig.break_disk(rig.sick, disk);
            rig.leave_behind().await;
            sleep(OUTAGE / 2).await;
            let answer = rig.readiness(rig.sick).await;
            assert!(answer.starts_with("HTTP/1.1 503") && answer.contains(advice), "{disk:?}: {answer}");
        });
    }
}

#[test]
fn a_transfer_to_a_node_with_a_bad_disk_holds_no_write_and_names_the_disk() {
    for (disk, problem) in [(Disk::Full, "is full; free space"), (Disk::Hung, "check its disk")] {
        // In an idle shard, the node has all entries.
        for is_behind in [true, false] {
            simulate(async || {
                let case = format!("{disk:?}, behind: {is_behind}");
                let rig = Rig::start(|_| {}).await;
                rig.break_disk(rig.sick, disk);
                if is_behind {
                    rig.leave_behind().await;
                }
                sleep(3 * SECOND).await;
                let operator = rig.etcd(rig.leader).await;
                let request = MoveLeaderRequest { target_id: rig.sick.0 };
                let write = async {
                    for _ in 0..20 {
                        sleep(SECOND / 5).await;
                        let began = Instant::now();
                        rig.client.put("key", "").await.expect("a majority works");
                        assert!(began.elapsed() < SECOND / 20, "{case}: a write took {:?}", began.elapsed());
                        assert_eq!(rig.cluster.leader(), Some(rig.leader), "{case}");
                    }
                };
                let (moved, ()) =
                    tokio::join!(biased; operator.call::<Done>(Method::MoveLeader, &request), write);
                let error = moved.expect_err(&case);
                assert_eq!(error.code, Code::FailedPrecondition, "{case}: {error:?}");
                assert!(error.message.contains(problem), "{case}: {error:?}");
            });
        }
    }
}

/// `behind.rs` tests snapshots in etcd's format, which only the node's own replica can provide.
#[test]
fn a_node_that_its_disk_has_left_behind_saves_the_copy_of_another_at_once() {
    for disk in [Disk::Full, Disk::Hung] {
        simulate(async || {
            let rig = Rig::start(|config| config.etcd.snapshot_format = SnapshotFormat::Quorate).await;
            rig.break_disk(rig.sick, disk);
            rig.leave_behind().await;
            rig.client.put("key", "the last write").await.expect("a majority works");
            let began = Instant::now();
            let mut stream =
                rig.etcd(rig.sick).await.stream(Method::Snapshot, &Empty {}).await.expect("it is called");
            let mut saved = Vec::new();
            while let Some(response) = stream.next::<SnapshotResponse>().await.expect("no error") {
                saved.extend(response.blob);
            }
            assert!(saved.windows(14).any(|bytes| bytes == b"the last write"), "{disk:?}");
            assert!(began.elapsed() < 4 * SECOND, "{disk:?}: it took {:?}", began.elapsed());
        });
    }
}

/// Cluster maps are stored even if the store is over its limit.
#[test]
fn changes_of_the_cluster_leave_the_reserve_of_a_full_store_to_locks() {
    simulate(async || {
        let rig = Rig::start(|config| {
            config.limits.max_store_bytes = 96 << 10;
            config.limits.max_value_bytes = 4 << 10;
        })
        .await;
        for bytes in [1000, 0] {
            let mut number = 0;
            while rig.client.put(format!("{bytes}-{number}"), vec![0; bytes]).await.is_ok() {
                number += 1;
            }
        }
        for number in 0..20 {
            let user = User { token: Token::new([b'a' + number; 32]).digest(), access: Access::default() };
            let change = ClusterChange::AddUser { name: format!("user-{number}"), user };
            rig.client.change_cluster(change).await.expect("a full store accepts it");
        }
        let stored = rig.client.status(rig.leader).await.expect("it answers").shards[0].bytes;
        assert!(stored > (96 + 6) << 10, "{stored} bytes do not exceed the limit by the size of the reserve");

        let newcomer = rig.cluster.client("newcomer", |_| {}).await.expect("the client starts");
        let name = "lock".repeat(50);
        newcomer.lock(name).acquire().await.expect("it holds little").release().await.expect("it is held");
    });
}
