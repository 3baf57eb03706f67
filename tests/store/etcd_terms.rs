//! The term that the etcd port reports, in virtual time.

use std::time::Duration;

use quorate::internal::sim::etcd::{EtcdClient, address, open_port};
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::NodeId;
use quorate_etcd::logic::method::Method;
use quorate_etcd::logic::proto::*;

const SECOND: Duration = Duration::from_secs(1);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

struct Rig {
    cluster: Cluster,
    seed: u64,
    highest: u64,
}

impl Rig {
    fn start(seed: u64) -> Rig {
        let mut options = ClusterOptions::new(seed, 3);
        open_port(&mut options.config);
        options.config.storage.snapshot_after_log_bytes = 1 << 10;
        let cluster = Cluster::start(options);
        for node in cluster.nodes() {
            // The clocks differ by less than a restore takes.
            cluster.machine(node).set_wall_clock(57 * YEAR + Duration::from_millis(cluster.random() % 5000));
        }
        Rig { cluster, seed, highest: 0 }
    }

    /// Returns the term of the first read that a node answers.
    async fn term_at(&self, node: NodeId) -> u64 {
        let get = RangeRequest { key: "key".into(), ..RangeRequest::default() };
        let host = self.cluster.network().host("client");
        for _ in 0..1000 {
            if let Ok(client) = EtcdClient::dial(&*host, &address(node)).await
                && let Ok(RangeResponse { header: Some(header), .. }) = client.call(Method::Range, &get).await
            {
                return header.raft_term;
            }
            self.cluster.run_for(SECOND / 100).await;
        }
        panic!("seed {}: {node} does not answer", self.seed)
    }

    /// Checks that no member reports a lower term than before, and that all come to report the same.
    async fn check(&mut self, step: &str) {
        let seed = self.seed;
        for node in self.cluster.nodes() {
            let term = self.term_at(node).await;
            assert!(
                term >= self.highest,
                "seed {seed}, {step}: {node} reports {term} after {}",
                self.highest
            );
        }
        self.cluster.run_for(3 * SECOND).await;
        self.highest = self.term_at(NodeId(1)).await;
        for node in self.cluster.nodes() {
            let host = self.cluster.network().host("client");
            let client = EtcdClient::dial(&*host, &address(node)).await.expect("the port is open");
            let put = PutRequest { key: "key".into(), value: vec![0; 500].into(), ..PutRequest::default() };
            let done: Done = client.call(Method::Put, &put).await.expect("it is written");
            let status: StatusResponse = client.call(Method::Status, &Empty {}).await.expect("it answers");
            let terms = [done.header.expect("a header").raft_term, status.raft_term];
            assert_eq!(terms, [self.highest; 2], "seed {seed}, {step}: at {node}");
        }
    }

    fn crash_all(&self) {
        self.cluster.nodes().into_iter().for_each(|node| self.cluster.crash(node));
    }

    async fn start_all(&self) {
        self.cluster.run_for(10 * SECOND).await;
        self.cluster.nodes().into_iter().for_each(|node| self.cluster.start_node(node));
    }
}

#[test]
fn the_term_does_not_fall_after_a_restore() {
    for seed in seeds::draw(3) {
        simulate(async || {
            let mut rig = Rig::start(seed);
            let cluster = rig.cluster.clone();
            rig.check("start").await;
            rig.crash_all();
            let copies = Vec::from_iter(
                cluster.nodes().into_iter().map(|node| (node, cluster.machine(node).copy_volume())),
            );
            for _ in 0..5 {
                for (node, copy) in &copies {
                    cluster.machine(*node).restore_volume(copy);
                }
                rig.start_all().await;
                rig.check("restore").await;
                rig.crash_all();
                cluster.run_for(SECOND).await;
            }
        });
    }
}

#[test]
fn the_term_rises_with_each_leader_whatever_the_clocks_say() {
    for seed in seeds::draw(3) {
        simulate(async || {
            let mut rig = Rig::start(seed);
            let cluster = rig.cluster.clone();
            rig.check("start").await;
            for _ in 0..8 {
                for node in cluster.nodes() {
                    cluster.machine(node).set_wall_clock(YEAR * (cluster.random() % 100) as u32);
                }
                if cluster.random().is_multiple_of(2) {
                    rig.crash_all();
                    rig.start_all().await;
                } else {
                    let leader = cluster.leader().expect("a leader");
                    cluster.crash(leader);
                    cluster.run_for(3 * SECOND).await;
                    cluster.start_node(leader);
                }
                rig.highest += 1;
                rig.check("election").await;
            }
            assert_eq!(cluster.watch().violations(), [], "seed {seed}");
        });
    }
}
