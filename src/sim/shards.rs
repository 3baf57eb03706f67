//! A run in which transactions over several shards meet faults that last. After some ordinary faults, three rules are
//! checked in turn, and at the end the history:
//!
//! * With any one link cut, every transaction ends, and so does what a backup does: a moment, and reads at it.
//! * While the cluster is read-only, no revision changes.
//! * With a replica group dead, the other groups write every key that no writing transaction holds. When the group is
//!   back, a receipt tells correctly what has become of a transaction that it has interrupted.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, ClusterOptions};
use super::faults::Fault;
use super::nemesis::Nemesis;
use super::run::{Broken, Outcome, PROGRESS, RECOVERY, RunPlan, check_calls, recover};
use super::transactors::{ACCOUNTS, Transactor};
use super::workload::{WorkloadOptions, call};
use crate::client::{Client, Settlement};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{Command, Op, Range, Select, Txn};

const READ_ONLY: &str = "a read-only cluster does not change";

/// The ordinary faults of this scenario.
const FAULTS: [Fault; 6] =
    [Fault::Crash, Fault::Freeze, Fault::Partition, Fault::SlowLink, Fault::SlowDisk, Fault::Reset];

/// How long a transaction may take while a fault lasts.
const TRANSACTION_TIME: Duration = Duration::from_secs(15);

/// How long a write may take after a group has died. The longest reservation of a reader lapses after 4 s.
const WRITE_TIME: Duration = Duration::from_secs(6);

/// The number of clients that make transactions. One more only reads.
const TRANSACTORS: u32 = 2;

struct Run {
    cluster: Cluster,
    sharding: Sharding,
    /// The client of the checks. Its keys are not in the history.
    client: Client,
    random: fastrand::Rng,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let kinds = plan.faults.draw_among(&FAULTS, &mut random);
    let cluster = Cluster::start(options(plan, &mut random));
    let sharding = Sharding::new(cluster.config().cluster.shards);
    let watch = cluster.watch();
    watch.start_oracle();
    let nemesis = Nemesis::new(&cluster, kinds.clone());
    let client = cluster.client_with_deadline("checker", TRANSACTION_TIME).await;
    let mut run = Run { cluster: cluster.clone(), sharding, client, random };
    watch.check(run.execute(&nemesis, plan.duration / 5).await);
    let transactions = watch.oracle(|oracle| oracle.ledger.committed);
    Outcome { transactions, ..Outcome::finish(&cluster, kinds) }
}

/// Chooses one group of three nodes, two such groups, or three groups of one node.
fn options(plan: &RunPlan, random: &mut fastrand::Rng) -> ClusterOptions {
    let (groups, size) = [(1, 3), (2, 3), (3, 1)][random.usize(..3)];
    let mut options = plan.cluster_options(random.u64(..), u64::from(groups * size));
    options.groups = (0..groups * size).map(|at| GroupId(1 + at / size)).collect();
    options.config.cluster.shards = plan.shards.unwrap_or_else(|| random.u32(2..=4)).max(groups).max(2);
    options.config.raft.election_timeout_ms = [300, 600][random.usize(..2)];
    options
}

fn batch(then: Vec<Op>) -> Command {
    Command::Txn(Txn { then, ..Txn::default() })
}

impl Run {
    async fn execute(&mut self, nemesis: &Nemesis, faulty_time: Duration) -> Result<(), Broken> {
        let stopped = Rc::new(Cell::new(false));
        let clients = self.start_clients(&stopped).await;
        nemesis.run(faulty_time).await;
        nemesis.retire();
        self.cluster.wait_for_leader(RECOVERY).await.map_err(|what| (PROGRESS, what))?;

        let link = self.cut_a_link();
        self.check_transactions(&link).await?;
        self.check_read_only().await?;
        self.cluster.heal_network();
        self.check_dead_group().await?;

        stopped.set(true);
        for client in clients {
            let ended =
                timeout(RECOVERY, client).await.map_err(|_| (PROGRESS, "a client still waits".to_owned()))?;
            ended.map_err(|error| ("clients", error.to_string()))?;
        }
        recover(&self.cluster, nemesis, RECOVERY).await?;
        let watch = self.cluster.watch();
        if watch.is_violated() {
            return Ok(());
        }
        watch.end();
        check_calls(watch, self.sharding.all().count() as u32)
    }

    async fn start_clients(&mut self, stopped: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        let workload =
            WorkloadOptions { think: Duration::from_secs(1), leases: true, lease_reads: false, padding: 0 };
        let mut clients = Vec::new();
        for number in 1..=TRANSACTORS {
            let transactor = Transactor::new(&self.cluster, number, workload).await;
            clients.push(spawn_local(transactor.run(stopped.clone())));
        }
        let reader = self.cluster.client_with_deadline("reader", WRITE_TIME).await;
        let watch = self.cluster.watch().clone();
        let stopped = stopped.clone();
        let mut random = self.random.fork();
        clients.push(spawn_local(async move {
            while !stopped.get() {
                sleep(Duration::from_millis(random.u64(..600))).await;
                // The first key chooses the home.
                let first = Op::Get { key: format!("{ACCOUNTS}{}", random.u8(..6)).into() };
                let accounts = batch(vec![first, Op::Range(Range::prefix(ACCOUNTS))]);
                // The history has the result.
                let _ = call(&watch, TRANSACTORS + 1, &reader, accounts).await;
            }
        }));
        clients
    }

    fn shards(&self) -> Vec<ShardId> {
        self.sharding.all().collect()
    }

    fn any_shard(&mut self) -> ShardId {
        self.random.choice(self.shards()).expect("there are shards")
    }

    /// Returns a write of a key in this shard that no other client writes.
    fn write_in(&self, shard: ShardId) -> Op {
        self.increment("probe", shard)
    }

    fn increment(&self, prefix: &str, shard: ShardId) -> Op {
        let mut keys = (0..).map(|number| format!("{prefix}/{number}"));
        let key =
            keys.find(|key| self.sharding.shard_of(key.as_bytes()) == shard).expect("each shard has keys");
        Op::Incr { key: key.into(), by: 1 }
    }

    /// Cuts the link between the leaders of two shards if they differ, and else another one. Returns its name.
    fn cut_a_link(&mut self) -> String {
        let mut leaders: Vec<NodeId> =
            self.sharding.all().filter_map(|it| self.cluster.leader_of(it)).collect();
        let mut others = self.cluster.nodes();
        self.random.shuffle(&mut leaders);
        self.random.shuffle(&mut others);
        let mut nodes = leaders.into_iter().chain(others);
        let one = nodes.next().expect("there are nodes");
        let other = nodes.find(|node| *node != one).expect("there are three nodes");
        match self.random.u8(..4) {
            0 => self.cluster.reject(one, other, true),
            1 => self.cluster.cut(one, other, true),
            2 => self.cluster.partition(&[one], &[other], true),
            // The connections stay up, and lose everything.
            _ => {
                let links = [(one, other), (other, one)].map(|(from, to)| self.cluster.link_faults(from, to));
                links.into_iter().flatten().for_each(|link| link.set_drop_permille(1000));
            }
        }
        format!("the link between {one} and {other}")
    }

    async fn check_transactions(&mut self, link: &str) -> Result<(), Broken> {
        let failed = |what: &str, error| (PROGRESS, format!("with {link} cut, {what}: {error}"));
        for home in self.shards() {
            let writes = self.sharding.all().map(|shard| self.write_in(shard)).collect();
            let written = self.client.with_shard(home).write(batch(writes)).await;
            written.map_err(|error| failed(&format!("a transaction of {home} fails"), error))?;
        }
        let moment =
            self.client.moment_of_cluster().await.map_err(|error| failed("a moment fails", error))?;
        for (shard, at) in moment {
            let select = Op::Select(Box::new(Select { at, ..Select::default() }));
            let read = self.client.with_shard(shard).read(select).await;
            read.map_err(|error| failed(&format!("{shard} cannot be read at the moment"), error))?;
        }
        Ok(())
    }

    async fn check_read_only(&mut self) -> Result<(), Broken> {
        let failed = |error: ClerkError| (READ_ONLY, format!("a request fails: {error}"));
        self.client.set_read_only(true).await.map_err(failed)?;
        let before = self.client.moment_of_cluster().await.map_err(failed)?;
        let shard = self.any_shard();
        let hasty = self.client.with_deadline(Duration::from_millis(self.random.u64(100..1500)));
        if hasty.write(Command::Do(self.write_in(shard))).await.is_ok() {
            return Err((READ_ONLY, format!("{shard} has accepted a write")));
        }
        let after = self.client.moment_of_cluster().await.map_err(failed)?;
        if before != after {
            return Err((READ_ONLY, format!("the revisions have changed from {before:?} to {after:?}")));
        }
        self.client.set_read_only(false).await.map_err(failed)
    }

    /// Kills a group while each of its shards takes a moment, and starts it again after the check.
    async fn check_dead_group(&mut self) -> Result<(), Broken> {
        let victim = self.any_shard();
        let dead: BTreeSet<NodeId> = self.cluster.replicas(victim);
        let (lost, healthy): (Vec<_>, Vec<_>) =
            self.sharding.all().partition(|it| self.cluster.replicas(*it) == dead);
        if healthy.is_empty() {
            return Ok(());
        }
        let payment = [victim, healthy[0]].map(|shard| self.increment("payment", shard));
        let command = batch(payment.to_vec());
        let receipt = self.client.receipt_for(&command).await;
        let receipt = receipt.map_err(|error| (PROGRESS, format!("no receipt: {error}")))?;
        // A slow way back keeps the moment open for longer.
        for from in self.cluster.nodes() {
            let delay = Duration::from_millis(self.random.u64(5..50));
            dead.iter().for_each(|to| self.cluster.delay(from, *to, delay..=delay));
        }
        let take_moment = |home: &ShardId| {
            let client = self.client.with_shard(*home);
            let moment = Op::Moment { start: "".into(), end: "".into() };
            spawn_local(async move { client.write(batch(vec![moment])).await })
        };
        let mut calls: Vec<_> = lost.iter().map(take_moment).collect();
        let payer = self.client.clone();
        calls.push(spawn_local(async move { payer.write_once(receipt, command).await }));
        sleep(Duration::from_millis(self.random.u64(..200))).await;
        dead.iter().for_each(|node| self.cluster.crash(*node));
        calls.iter().for_each(JoinHandle::abort);

        let failed = |what: &str, error| (PROGRESS, format!("with {dead:?} dead, {what} fails: {error}"));
        for shard in &healthy {
            let written =
                self.client.with_deadline(WRITE_TIME).write(Command::Do(self.write_in(*shard))).await;
            written.map_err(|error| failed("a write to another group", error))?;
        }
        let writes = healthy.iter().map(|shard| self.write_in(*shard)).collect();
        let written = self.client.write(batch(writes)).await;
        written.map_err(|error| failed("a transaction of the others", error))?;
        self.cluster.heal_network();
        dead.iter().for_each(|node| self.cluster.start_node(*node));

        let patient = self.client.with_deadline(RECOVERY);
        let settlement =
            patient.settle(receipt).await.map_err(|error| (PROGRESS, format!("cannot settle: {error}")))?;
        sleep(Duration::from_millis(self.random.u64(..500))).await;
        for op in payment {
            let found = patient.get(op.key().clone()).await;
            let found = found.map_err(|error| (PROGRESS, format!("cannot read: {error}")))?;
            match (&settlement, &found) {
                (Settlement::Executed(_), Some(_)) | (Settlement::NoEffect, None) => {}
                _ => {
                    let what = format!("a payment is settled as {settlement:?}, but its key is {found:?}");
                    return Err((PROGRESS, what));
                }
            }
        }
        Ok(())
    }
}
