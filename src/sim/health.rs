//! A run that checks health both ways. In each round, some nodes get a lasting fault, while the cluster is idle or is
//! written to. After [`DELAY`], and again that long after the faults have ended, two rules hold:
//!
//! * If a probe or the status is green, a write commits, and the cluster has the good voters that it claims.
//! * A good member of a working cluster is ready, and the status of a cluster without faults has no problem.
//!
//! While a majority commits, watches must also get their changes at the nodes whose disks are full or hang.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, ClusterOptions};
use super::etcd;
use super::faults::Fault;
use super::run::{Broken, LIVENESS, Outcome, RECOVERY, RunPlan};
use super::trace::{Kind, Who};
use super::watch_delay::WatchDelays;
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::health::DELAY;
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::logic::kv::Sharding;
use crate::node::config::ID_PLACEHOLDER;
use crate::node::monitoring::cluster_status::ask_statuses;
use crate::node::monitoring::survey::Survey;

const GREEN: &str = "green means that a write commits";
const READY: &str = "a good member of a working cluster is ready";

/// The faults of this scenario. A slow disk is one that hangs.
const FAULTS: [Fault; 5] = [Fault::SlowDisk, Fault::FullDisk, Fault::Crash, Fault::Freeze, Fault::Partition];

/// How long the faults of a round last: for the delay, and for the checks.
const FAULTY_TIME: Duration = Duration::from_secs(30);

/// The time limit of a write and of a probe.
const PATIENCE: Duration = Duration::from_secs(4);

/// The number of changes that watches must receive in each check, and the time limit for each change. These changes
/// also use up the space that a full disk has left.
const WATCHED_CHANGES: usize = 40;
const WATCH_DELAY: Duration = Duration::from_secs(4);

const HTTP_PORT: u16 = 80;

struct Run {
    cluster: Cluster,
    client: Client,
    faults: BTreeMap<NodeId, Fault>,
}

/// What goes on while the nodes have time to notice a change.
#[derive(Clone, Copy, Debug)]
enum Load {
    Idle,
    Probes,
    Writes,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let kinds = plan.faults.all_among(&FAULTS, &mut random);
    let cluster = Cluster::start(options(plan, &mut random));
    // The renewals of a session would keep the disks busy.
    let client =
        cluster.start_client("client", |options| options.stateless = true).await.with_deadline(PATIENCE);
    let mut run = Run { cluster, client, faults: BTreeMap::new() };
    let result = run.rounds(plan.duration, &kinds, &mut random).await;
    run.cluster.watch().check(result);
    Outcome::finish(&run.cluster, kinds)
}

fn options(plan: &RunPlan, random: &mut fastrand::Rng) -> ClusterOptions {
    let shards = plan.shards.unwrap_or_else(|| [1, 1, 2, 3][random.usize(..4)]);
    let groups = random.u64(1..=u64::from(shards).min(2));
    let size = [1, 3, 3, 3, plan.nodes][random.usize(..5)];
    let mut options = plan.cluster_options(plan.seed, groups * size);
    options.groups = (0..groups * size).map(|at| GroupId((1 + at / size) as u32)).collect();
    options.config.cluster.shards = shards;
    options.config.raft.election_timeout_ms = [300, 1000][random.usize(..2)];
    options.config.http.address = format!("n{ID_PLACEHOLDER}:{HTTP_PORT}");
    etcd::open_port(&mut options.config);
    options
}

impl Run {
    async fn rounds(
        &mut self,
        duration: Duration,
        kinds: &[Fault],
        random: &mut fastrand::Rng,
    ) -> Result<(), Broken> {
        self.cluster.wait_for_leader(RECOVERY).await.map_err(|what| (LIVENESS, what))?;
        self.write_to_all().await;
        let mut watches = WatchDelays::start(&self.cluster).await;
        for _ in 0..duration.as_millis().div_ceil(FAULTY_TIME.as_millis()) {
            sleep(Duration::from_millis(random.u64(1000..4000))).await;
            let load = [Load::Idle, Load::Probes, Load::Writes][random.usize(..3)];
            let end = sleep(FAULTY_TIME);
            // Several faults of one kind, such as a majority of hung disks, would otherwise be rare.
            let common = random.choice(kinds);
            for node in self.cluster.nodes() {
                let kind = if random.bool() { common } else { random.choice(kinds) };
                if let Some(kind) = kind
                    && random.u8(..5) < 2
                {
                    self.cluster
                        .watch()
                        .fault(Who::World, format!("{} at {node}, load: {load:?}", kind.name()));
                    self.faults.insert(node, *kind);
                    self.switch(node, *kind, true);
                }
            }
            self.check_after_delay(load).await?;
            self.check_watches(&mut watches).await?;
            end.await;
            self.cluster.watch().note(Who::World, Kind::Heal, "all faults end".to_owned());
            for (node, kind) in std::mem::take(&mut self.faults) {
                self.switch(node, kind, false);
            }
            self.check_after_delay(load).await?;
            self.check_watches(&mut watches).await?;
        }
        Ok(())
    }

    fn switch(&self, node: NodeId, kind: Fault, is_on: bool) {
        let machine = self.cluster.machine(node);
        match kind {
            Fault::SlowDisk => machine.latency.stall(if is_on { FAULTY_TIME } else { Duration::ZERO }),
            Fault::FullDisk => {
                for disk in machine.disks() {
                    disk.limit_space(if is_on { 0 } else { u64::MAX });
                }
            }
            Fault::Crash if is_on => self.cluster.crash(node),
            Fault::Crash => self.cluster.start_node(node),
            Fault::Freeze => self.cluster.freeze(node, is_on),
            Fault::Partition => self.cluster.isolate(node, is_on),
            _ => unreachable!("the scenario does not draw {kind:?}"),
        }
    }

    async fn check_after_delay(&self, load: Load) -> Result<(), Broken> {
        let busy = async {
            loop {
                match load {
                    Load::Idle => {}
                    Load::Probes => drop(self.probe_all().await),
                    Load::Writes => drop(self.write_to_all().await),
                }
                sleep(Duration::from_secs(2)).await;
            }
        };
        // A write that was under way when its disk began to hang completes a moment later.
        let _: Result<(), _> = timeout(DELAY + Duration::from_millis(10), busy).await;
        // The writes come last, because they would reveal the disks that hang.
        let (probes, survey) = tokio::join!(self.probe_all(), self.survey());
        let written = self.write_to_all().await;
        let result = self.check_status(&survey, &written).and_then(|()| self.check_probes(&probes));
        result.map_err(|(rule, what)| {
            (rule, format!("{what}; faults: {:?}; status: {:?}", self.faults, survey.problems()))
        })
    }

    async fn check_watches(&self, watches: &mut WatchDelays) -> Result<(), Broken> {
        let shard = etcd::keyspace(self.cluster.config()).shard;
        let is_reached = self.cluster.replicas(shard).iter().any(|voter| !self.faults.contains_key(voter));
        if self.spare(shard, None).is_none() || !is_reached {
            return Ok(());
        }
        let mut nodes = self.cluster.nodes();
        nodes.retain(|node| matches!(self.faults.get(node), None | Some(Fault::SlowDisk | Fault::FullDisk)));
        for _ in 0..WATCHED_CHANGES {
            let outcome = watches.check(&nodes, WATCH_DELAY).await;
            if !outcome.map_err(|(rule, what)| (rule, format!("{what}; faults: {:?}", self.faults)))? {
                break;
            }
        }
        Ok(())
    }

    /// Returns how many good voters a shard has beyond a majority; `None` if it has too few.
    fn spare(&self, shard: ShardId, excused: Option<Fault>) -> Option<u32> {
        let voters = self.cluster.replicas(shard);
        let good = voters.iter().filter(|node| self.is_good(**node, excused)).count();
        Some(good.checked_sub(voters.len() / 2 + 1)? as u32)
    }

    fn is_good(&self, node: NodeId, excused: Option<Fault>) -> bool {
        match self.faults.get(&node) {
            None => true,
            // A node that is alone in its group needs no other.
            Some(Fault::Partition) => self.cluster.replicas(ShardId(1)).len() == 1,
            Some(fault) => Some(*fault) == excused,
        }
    }

    fn check_status(&self, survey: &Survey, written: &BTreeMap<ShardId, bool>) -> Result<(), Broken> {
        for (id, shard) in &survey.health.shards {
            let spare = self.spare(*id, None);
            let claimed = if shard.commits.puts() == Some(true) { shard.tolerated_failures } else { None };
            if shard.commits.puts() == Some(true) && written.get(id) == Some(&false) {
                return Err((GREEN, format!("a write to {id} has failed, but its health is {shard:?}")));
            }
            if claimed != spare {
                let rule = if claimed > spare { GREEN } else { READY };
                return Err((rule, format!("{id} has {spare:?} spare voters, but its health is {shard:?}")));
            }
        }
        let are_all_good = self.cluster.nodes().into_iter().all(|node| self.is_good(node, None));
        if survey.problems().is_empty() != are_all_good {
            return Err((if are_all_good { READY } else { GREEN }, "the status is wrong".to_owned()));
        }
        Ok(())
    }

    /// The status has shown that exactly the shards with a good majority commit.
    fn check_probes(&self, probes: &[(NodeId, &str, bool)]) -> Result<(), Broken> {
        let of_port = etcd::keyspace(self.cluster.config()).shard;
        for &(node, path, passes) in probes {
            let has = |shard: &ShardId| self.cluster.replicas(*shard).contains(&node);
            let shard = if path == "/health/ready" {
                self.cluster.shards().find(has).unwrap_or(of_port)
            } else {
                of_port
            };
            let works = self.spare(shard, None).is_some();
            // Readiness lets deletes reach a shard that has no space.
            let excused = (!works && path != "/health").then_some(Fault::FullDisk);
            let may_pass =
                self.spare(shard, excused).is_some() && (!has(&shard) || self.is_good(node, excused));
            if passes && !may_pass {
                return Err((GREEN, format!("{path} passes at {node}")));
            }
            // A node that forwards to a single replica must also reach it.
            let is_reached =
                self.cluster.replicas(shard).iter().any(|voter| !self.faults.contains_key(voter));
            if !passes && works && is_reached && !self.faults.contains_key(&node) {
                return Err((READY, format!("{path} fails at {node}")));
            }
        }
        Ok(())
    }

    async fn survey(&self) -> Survey {
        let map = self.cluster.map().expect("the cluster exists");
        let client = self.client.with_deadline(Duration::from_secs(2)).failing_fast();
        Survey::of(ask_statuses(&client, &map).await, Some(&map)).complete(&client).await
    }

    /// Returns for each data shard whether a put commits.
    async fn write_to_all(&self) -> BTreeMap<ShardId, bool> {
        let sharding = Sharding::new(self.cluster.config().cluster.shards);
        let writes = sharding.all().map(async |shard| {
            let mut keys = std::iter::repeat_with(|| self.cluster.random().to_string());
            let key =
                keys.find(|key| sharding.shard_of(key.as_bytes()) == shard).expect("each shard has keys");
            // With a condition, a client without a session may repeat the put at another node.
            let outcome = self.client.put_if(key.clone(), "value", 0).await;
            let is_written = match outcome {
                Err(ClerkError::Maybe) => matches!(self.client.get(key).await, Ok(Some(_))),
                outcome => outcome.is_ok(),
            };
            let mut counts = self.cluster.watch().counts();
            counts.calls += 1;
            counts.acknowledged += u64::from(is_written);
            (shard, is_written)
        });
        join_all(writes).await.into_iter().collect()
    }

    /// Returns whether each probe of each node passes.
    async fn probe_all(&self) -> Vec<(NodeId, &'static str, bool)> {
        let probes = self.cluster.nodes().into_iter().flat_map(|node| {
            let native = format!("{node}:{HTTP_PORT}");
            [
                (node, native, "/health/ready"),
                (node, etcd::address(node), "/readyz"),
                (node, etcd::address(node), "/health"),
            ]
        });
        join_all(probes.map(async |(node, address, path)| (node, path, self.passes(&address, path).await)))
            .await
    }

    async fn passes(&self, address: &str, path: &str) -> bool {
        let request = async {
            let mut stream = self.cluster.network().host("client").dial(address).await.ok()?;
            let head = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
            stream.writer.write_all(head.as_bytes()).await.ok()?;
            let mut line = [0; "HTTP/1.1 200".len()];
            stream.reader.read_exact(&mut line).await.ok()?;
            Some(line.ends_with(b"200"))
        };
        timeout(PATIENCE, request).await == Ok(Some(true))
    }
}
