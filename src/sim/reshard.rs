//! A run in which an operator copies a cluster to another number of shards. Both clusters have faults, the command is
//! killed and repeated, and clients use both clusters all the time. The rules are:
//!
//! * The command ends when the faults have ended.
//! * The new cluster has every acknowledged write of either cluster, and the same keys as the old one.
//! * Once the new cluster has accepted a write, the old one serves no reads.
//! * A lock never has a holder in each cluster, and its tokens rise.
//!
//! The timeline is that of the new cluster.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Cluster, ClusterOptions};
use super::faults::Fault;
use super::nemesis::Nemesis;
use super::run::{Broken, Outcome, PROGRESS, RECOVERY, RunPlan};
use super::trace::{Kind, Who};
use crate::client::LockGuard;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Command, Op, Range, Record, Revision, Txn};
use crate::maintenance::backup::reopen::Reopening;
use crate::maintenance::backup::reshard::Reshard;
use crate::maintenance::load::temporary_file;

const FAULTS: [Fault; 7] = [
    Fault::Crash,
    Fault::Power,
    Fault::Freeze,
    Fault::Partition,
    Fault::SlowLink,
    Fault::SlowDisk,
    Fault::Reset,
];

/// How long a client waits for an answer.
const PATIENCE: Duration = Duration::from_secs(3);

/// The prefix of the keys that only clients of the old cluster write.
const KEYS: &str = "keys/";

/// A key that clients increment in both clusters.
const COUNTER: &str = "counter";

const LOCK: &str = "lock";

const NO_LOSS: &str = "a copy loses no write";
const NO_OLD_VALUES: &str = "a replaced cluster serves no old values";
const ONE_HOLDER: &str = "a lock keeps its one holder";

struct Run {
    old: Cluster,
    new: Cluster,
    random: RefCell<fastrand::Rng>,
    /// Whether the command has succeeded.
    is_copied: Cell<bool>,
    /// The keys whose writes the old cluster has acknowledged.
    acknowledged: RefCell<Vec<String>>,
    /// The holder of the lock in the old cluster, and the highest token there.
    old_holder: RefCell<Option<LockGuard>>,
    old_token: Cell<Revision>,
    /// Whether a client of the new cluster has got the lock.
    has_new_holder: Cell<bool>,
    /// The increments of the counter in the new cluster: the acknowledged ones, and all.
    increments: Cell<i64>,
    tried_increments: Cell<i64>,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let kinds = plan.faults.draw_among(&FAULTS, &mut random);
    let run = Run::start(plan, random);
    let nemeses = [&run.old, &run.new].map(|cluster| Nemesis::new(cluster, kinds.clone()));
    let watch = run.new.watch();
    watch.check(run.execute(plan, &nemeses).await);
    for violation in run.old.watch().violations() {
        watch.violation(&violation.rule, format!("in the old cluster: {}", violation.what));
    }
    let faults = nemeses.iter().map(Nemesis::injected).sum();
    let outcome = Outcome { faults, ..Outcome::finish(&run.new, kinds) };
    run.old.crash_all();
    outcome
}

fn increment() -> Op {
    Op::Incr { key: COUNTER.into(), by: 1 }
}

impl Run {
    fn start(plan: &RunPlan, mut random: fastrand::Rng) -> Run {
        let old_shards = plan.shards.unwrap_or_else(|| [1, 1, 2, 3][random.usize(..4)]);
        let others: Vec<u32> = [1, 2, 4].into_iter().filter(|shards| *shards != old_shards).collect();
        let mut old = ClusterOptions::new(random.u64(..), plan.nodes);
        old.config.cluster.shards = old_shards;
        old.config.raft.election_timeout_ms = 300;
        let mut new = plan.cluster_options(random.u64(..), plan.nodes);
        new.config = old.config.clone();
        new.config.cluster.shards = random.choice(others).expect("there are other numbers");
        new.config.restore.start_closed = true;
        Run {
            old: Cluster::start(old),
            new: Cluster::start(new),
            random: RefCell::new(random),
            is_copied: Cell::new(false),
            acknowledged: RefCell::default(),
            old_holder: RefCell::default(),
            old_token: Cell::new(0),
            has_new_holder: Cell::new(false),
            increments: Cell::new(0),
            tried_increments: Cell::new(0),
        }
    }

    fn time_below(&self, limit: Duration) -> Duration {
        limit.mul_f64(self.random.borrow_mut().f64())
    }

    fn chance(&self, probability: f64) -> bool {
        self.random.borrow_mut().f64() < probability
    }

    async fn execute(&self, plan: &RunPlan, nemeses: &[Nemesis]) -> Result<(), Broken> {
        self.old.wait_for_leader(RECOVERY).await.map_err(|what| (PROGRESS, what))?;
        let faulty_time = plan.duration / 2;
        let faults = async {
            join_all(nemeses.iter().map(|nemesis| nemesis.run(faulty_time))).await;
            Ok(())
        };
        let clients = async {
            let writers = join_all((1..=plan.clients).map(|number| self.write_to_old(number)));
            tokio::join!(biased; writers, self.write_to_new());
            Ok(())
        };
        let operator = async {
            sleep(self.time_below(faulty_time / 2)).await;
            self.copy(Instant::now() + faulty_time + RECOVERY).await
        };
        let work = async { tokio::try_join!(biased; faults, clients, operator, self.lock_in_new()) };
        tokio::select! {
            biased;
            broken = self.lock_in_old() => return Err(broken),
            result = work => result?,
        };
        self.compare().await
    }

    /// Runs the command until it succeeds. Some attempts are killed, and some follow a success.
    async fn copy(&self, deadline: Instant) -> Result<(), Broken> {
        loop {
            let old = self.old.client_with_deadline("operator", PATIENCE).await;
            let new = self.new.client_with_deadline("operator", PATIENCE).await;
            let file = temporary_file(&std::env::temp_dir(), "reshard");
            let file =
                file.map_err(|error| (PROGRESS, format!("cannot create a temporary file: {error}")))?;
            let progress = |_, _, _| {};
            let reshard = Reshard {
                old: &old,
                new: &new,
                port_move: None,
                accepts_losses: false,
                file,
                progress: &progress,
            };
            let time = if self.chance(0.7) { self.time_below(Duration::from_millis(400)) } else { RECOVERY };
            let end = match timeout(time, reshard.run()).await {
                Ok(Ok(_)) if self.chance(0.7) => break,
                Ok(Ok(_)) => "succeeds".to_owned(),
                Ok(Err(error)) if Instant::now() > deadline => {
                    return Err((PROGRESS, format!("the command still fails: {error}")));
                }
                Ok(Err(error)) => format!("fails: {error}"),
                Err(_) => "is killed".to_owned(),
            };
            self.new.watch().note(Who::World, Kind::Call, format!("the command {end}"));
            drop(reshard);
            drop((old, new));
            sleep(self.time_below(Duration::from_millis(500))).await;
        }
        self.is_copied.set(true);
        Ok(())
    }

    /// Writes new keys and the counter in transactions, and single keys.
    async fn write_to_old(&self, number: u32) {
        let client = self.old.client_with_deadline(&format!("c{number}"), PATIENCE).await;
        let mut round = 0;
        while !self.is_copied.get() {
            round += 1;
            let key = format!("{KEYS}{number}/{round}");
            let put = Op::put(key.clone(), "value");
            let command = if self.chance(0.5) {
                Command::Txn(Txn { then: vec![put, increment()], ..Txn::default() })
            } else {
                Command::Do(put)
            };
            self.new.watch().counts().calls += 1;
            if client.write(command).await.is_ok() {
                self.new.watch().counts().acknowledged += 1;
                self.acknowledged.borrow_mut().push(key);
            }
            sleep(self.time_below(Duration::from_millis(200))).await;
        }
    }

    /// Increments the counter as soon as its shard opens, which a repeated command must not undo.
    async fn write_to_new(&self) {
        let client = self.new.client_with_deadline("early", PATIENCE).await;
        let forgotten = self.old.client_with_deadline("forgotten", PATIENCE).await;
        while !self.is_copied.get() {
            self.tried_increments.set(self.tried_increments.get() + 1);
            if client.write(Command::Do(increment())).await.is_ok() {
                self.increments.set(self.increments.get() + 1);
                if forgotten.get(COUNTER).await.is_ok() {
                    self.new
                        .watch()
                        .violation(NO_OLD_VALUES, "the old cluster has answered a read".to_owned());
                }
            }
            sleep(self.time_below(Duration::from_millis(200))).await;
        }
    }

    /// Takes the lock in the old cluster, and again whenever it is lost. Ends only if a rule is broken.
    async fn lock_in_old(&self) -> Broken {
        let client = self.old.client_with_deadline("holder", PATIENCE).await;
        let lock =
            client.lock(LOCK).with_ttl(Duration::from_secs(3) + self.time_below(Duration::from_secs(5)));
        loop {
            let is_held = self.old_holder.borrow().as_ref().is_some_and(LockGuard::is_held);
            if !is_held {
                self.old_holder.take();
                if let Ok(Some(guard)) = lock.try_acquire().await {
                    if self.has_new_holder.get() && guard.is_held() {
                        return (
                            ONE_HOLDER,
                            "the old cluster gives out the lock after the new one".to_owned(),
                        );
                    }
                    self.old_token.set(guard.token());
                    self.old_holder.replace(Some(guard));
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Asks the new cluster for the lock until it is granted.
    async fn lock_in_new(&self) -> Result<(), Broken> {
        let client = self.new.client_with_deadline("contender", PATIENCE).await;
        let mut copied_at = None;
        let guard = loop {
            if let Ok(Some(guard)) = client.lock(LOCK).try_acquire().await {
                break guard;
            }
            if self.is_copied.get() && copied_at.get_or_insert_with(Instant::now).elapsed() > RECOVERY {
                return Err((PROGRESS, "the new cluster never gives out the lock".to_owned()));
            }
            sleep(Duration::from_millis(200)).await;
        };
        self.has_new_holder.set(true);
        if self.old_holder.borrow().as_ref().is_some_and(LockGuard::is_held) {
            return Err((ONE_HOLDER, "the lock has a holder in each cluster".to_owned()));
        }
        if guard.token() <= self.old_token.get() {
            return Err((ONE_HOLDER, format!("token {} follows {}", guard.token(), self.old_token.get())));
        }
        Ok(())
    }

    async fn compare(&self) -> Result<(), Broken> {
        let unreadable = |error| (PROGRESS, format!("the keys cannot be read: {error}"));
        let operator = self.old.client_with_deadline("operator", RECOVERY).await;
        // The old cluster must be reopened to be read.
        let reopen = async { Reopening::begin(&operator).await?.regardless().await };
        reopen.await.map_err(|error| (PROGRESS, format!("the old cluster cannot be reopened: {error}")))?;
        let (old_keys, old_count) = contents(&self.old).await.map_err(unreadable)?;
        let (new_keys, new_count) = contents(&self.new).await.map_err(unreadable)?;
        let is_missing = |key: &&String| !new_keys.iter().any(|record| record.key == key.as_bytes());
        if let Some(key) = self.acknowledged.borrow().iter().find(is_missing) {
            return Err((NO_LOSS, format!("the new cluster lacks {key}")));
        }
        if old_keys != new_keys {
            return Err((
                NO_LOSS,
                format!("the clusters differ, with {} and {} keys", old_keys.len(), new_keys.len()),
            ));
        }
        let possible = old_count + self.increments.get()..=old_count + self.tried_increments.get();
        if !possible.contains(&new_count) {
            return Err((NO_LOSS, format!("the counter is {new_count}, and should be in {possible:?}")));
        }
        Ok(())
    }
}

/// Returns the keys of the writers, and the value of the counter.
async fn contents(cluster: &Cluster) -> Result<(Vec<Record>, i64), ClerkError> {
    let client = cluster.client_with_deadline("checker", RECOVERY).await;
    let keys = client.pages(Range::prefix(KEYS)).all().await?;
    let counter = client.get(COUNTER).await?;
    // Each increment is a new version.
    Ok((keys, counter.map_or(0, |record| record.version as i64)))
}
