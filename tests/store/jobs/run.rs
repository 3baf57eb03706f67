//! Runs a MapReduce job in the simulation. Real coordinators and stores run on simulated nodes that fail. The workers
//! have real actors, but their tasks only take virtual time.
//!
//! This tests scheduling and durability of jobs under faults. It does not test how workers read and write files,
//! because blocking threads cannot run in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use quorate::Client;
use quorate::internal::logic::mapreduce::coordinator::JobState;
use quorate::internal::logic::mapreduce::problems::FileProblems;
use quorate::internal::logic::mapreduce::record::{JobEvent, JobId, WorkerId};
use quorate::internal::logic::mapreduce::report::{OutputPart, Work};
use quorate::internal::logic::mapreduce::split::{Compression, FileVersion, InputFile, Split};
use quorate::internal::sim::panics::PanicCollector;
use quorate::internal::sim::{Cluster, ClusterOptions, Faults, Nemesis, Violation, simulate};
use quorate::logic::mapreduce::job::{Function, Job, Plan, Setup, TaskId};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use super::worker::{Output, WORKERS, WorkerPool};
use super::worker_faults;

/// How long a job may take after the last fault.
const RECOVERY: Duration = Duration::from_secs(120);
/// The interval at which the client polls a job.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct JobPlan {
    /// Determines all random choices.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: u64,
    /// The number of map tasks.
    pub maps: u32,
    /// The number of reduce tasks.
    pub reduces: u32,
    /// The kinds of faults to inject into nodes.
    pub faults: Faults,
    /// How long faults are injected. Workers also crash, lose their disks, are cut off or paused, accept no
    /// connections, run out of disk space, or cannot read the input.
    pub duration: Duration,
    /// An outage of the coordinator: its kind, its start after the first leader was elected, and its duration.
    pub outage: Option<(Outage, Duration, Duration)>,
    /// Whether some workers and a minority of the nodes die for good when the random faults have ended. A second job
    /// follows the first one.
    pub deaths: bool,
    /// A fault that the job must survive with the default number of attempts. Attempts do not fail at random then.
    pub trouble: Option<Trouble>,
    /// Whether a repeated map task has other output.
    pub has_random_keys: bool,
}

/// A single fault of the workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The input cannot be read for this duration, starting with the first failure of a map task.
    Input(Duration),
    /// One worker never accepts connections. A second job follows the first one, and must not be affected.
    UnreachableWorker,
}

/// Why the coordinator processes no reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The machine of the leader, which runs the coordinator, has lost power.
    Power,
    /// It waits for a write, because the disks of all followers stall.
    Write,
    /// Its process is stopped.
    Process,
}

impl JobPlan {
    /// A plan with three nodes, four workers, twelve map and four reduce tasks, and all faults for fifteen seconds.
    pub fn new(seed: u64) -> JobPlan {
        JobPlan {
            seed,
            nodes: 3,
            maps: 12,
            reduces: 4,
            faults: Faults::All,
            duration: Duration::from_secs(15),
            outage: None,
            deaths: false,
            trouble: None,
            has_random_keys: false,
        }
    }

    /// The same plan without random faults.
    pub fn quiet(seed: u64) -> JobPlan {
        let faults = Faults::Only(BTreeSet::new());
        JobPlan { faults, duration: Duration::ZERO, ..JobPlan::new(seed) }
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct JobOutcome {
    /// The violations found; empty if the run is correct.
    pub violations: Vec<Violation>,
    /// A hash of everything that happened.
    pub hash: u64,
    /// The virtual time from submitting the job to collecting its output.
    pub job_time: Duration,
    /// The number of started attempts.
    pub attempts: u64,
    /// The number of attempts that failed or were lost with their worker.
    pub failed_attempts: u64,
    /// The number of those that were lost.
    pub lost_attempts: u64,
    /// The number of outputs that were lost after their task had finished.
    pub reopened: u64,
    /// The number of finished reducers that were repeated, because a map task gave other output.
    pub repeated_reducers: u64,
    /// The number of times that a node became coordinator.
    pub coordinator_elections: u64,
    /// Whether the first job was still running at the time of the deaths.
    pub was_hit: bool,
}

/// Runs a job until its output is collected and the workers have deleted their data.
pub fn run(plan: &JobPlan) -> JobOutcome {
    let panics = PanicCollector::start();
    simulate(async || {
        let mut random = fastrand::Rng::with_seed(plan.seed);
        let kinds = plan.faults.draw(&mut random);
        let mut options = ClusterOptions::new(random.u64(..), plan.nodes);
        options.config.mapreduce.enabled = true;
        options.config.mapreduce.worker = false;
        let cluster = Cluster::start(options);
        let pool = WorkerPool::start(&cluster, random);
        let nemesis = Nemesis::new(&cluster, kinds);
        let mut outcome = execute(plan, &pool, &nemesis).await;
        for text in panics.take() {
            cluster.watch().violation("no unexpected panics", text);
        }
        outcome.violations = cluster.watch().violations();
        outcome.hash = cluster.watch().hash();
        pool.stop_all();
        for node in cluster.nodes() {
            cluster.crash(node);
        }
        outcome
    })
}

async fn execute(plan: &JobPlan, pool: &Rc<WorkerPool>, nemesis: &Nemesis) -> JobOutcome {
    let (cluster, watch) = (pool.cluster(), pool.cluster().watch());
    if plan.trouble.is_some() {
        // A worker that joins late may get no map task, and then no other worker tries to reach it.
        wait_for_workers(pool).await;
    }
    let began = watch.now();
    let user = spawn_local(run_job(pool.clone(), job(plan)));
    if let Some((outage, after, time)) = plan.outage {
        spawn_local(interrupt_coordinator(cluster.clone(), outage, after, time));
    }
    pool.flaky.set(plan.trouble.is_none());
    pool.has_random_keys.set(plan.has_random_keys);
    match plan.trouble {
        Some(Trouble::Input(time)) => drop(spawn_local(interrupt_input(pool.clone(), time))),
        Some(Trouble::UnreachableWorker) => {
            pool.workers[pool.random_below(pool.workers.len() as u64) as usize].unreachable.set(true);
        }
        None => {}
    }
    tokio::join!(nemesis.run(plan.duration), worker_faults::run(pool, plan.duration));
    let mut outcome = JobOutcome::default();
    if plan.deaths {
        outcome.was_hit = !user.is_finished();
        kill_for_good(pool).await;
    }
    let later = plan.deaths.then(|| spawn_local(run_job(pool.clone(), job(plan))));
    check_job(plan, cluster, user, began, &mut outcome).await;
    if let Some(later) = later.filter(|_| !watch.is_violated()) {
        check_job(plan, cluster, later, began, &mut outcome).await;
    }
    if plan.trouble == Some(Trouble::UnreachableWorker) && !watch.is_violated() {
        let mut next = JobOutcome::default();
        check_job(plan, cluster, spawn_local(run_job(pool.clone(), job(plan))), began, &mut next).await;
        if next.failed_attempts + next.reopened > 0 {
            watch.violation("an unreachable worker delays only one job", format!("{next:?}"));
        }
    }
    if !watch.is_violated() && timeout(RECOVERY, pool.wait_until_empty()).await.is_err() {
        watch.violation("workers delete the data of collected jobs", "a worker still has output".to_owned());
    }
    outcome
}

/// Kills or stops a minority of the nodes, mostly with the coordinator, and any workers but one.
async fn kill_for_good(pool: &WorkerPool) {
    let cluster = pool.cluster();
    let Ok(leader) = cluster.wait_for_leader(RECOVERY).await else { return };
    let mut nodes = cluster.nodes();
    let minority = (nodes.len() - 1) / 2;
    nodes.sort_by_cached_key(|_| pool.draw());
    if pool.random_below(4) > 0 {
        nodes.sort_by_key(|node| *node != leader);
    }
    for node in nodes.into_iter().take(minority) {
        if pool.random_below(2) == 0 { cluster.lose_power(node) } else { cluster.freeze(node, true) }
    }
    let survivor = pool.random_below(pool.workers.len() as u64);
    for (worker, number) in pool.workers.iter().zip(0..) {
        if number != survivor && pool.random_below(2) == 0 {
            worker.dead.set(true);
            if pool.random_below(2) == 0 { worker.crash() } else { worker.freeze(true) }
        }
    }
}

/// Waits until the user has the output of a job, and checks it.
async fn check_job(
    plan: &JobPlan,
    cluster: &Cluster,
    user: JoinHandle<Result<Report, Box<dyn Error>>>,
    began: Duration,
    outcome: &mut JobOutcome,
) {
    let watch = cluster.watch();
    match timeout(RECOVERY, user).await {
        Ok(Ok(Ok(report))) => {
            outcome.job_time = report.ended - began;
            outcome.coordinator_elections = report.coordinator_elections;
            if let Err(what) = check_output(plan, &report, outcome) {
                watch.violation("the output and history of a job are correct", what);
            }
        }
        Ok(Ok(Err(error))) => watch.violation("a job succeeds", error.to_string()),
        Ok(Err(error)) => watch.violation("a job succeeds", error.to_string()),
        Err(_) => {
            watch.violation("progress", format!("the job is still running {RECOVERY:?} after the last fault"))
        }
    }
}

async fn wait_for_workers(pool: &WorkerPool) {
    let client = pool.cluster().client("observer", |options| options.deadline = Some(RECOVERY)).await;
    let client = client.expect("it connects later");
    while client.workers().await.expect("the cluster has no faults").len() < pool.workers.len() {
        sleep(POLL_INTERVAL).await;
    }
}

async fn interrupt_input(pool: Rc<WorkerPool>, time: Duration) {
    pool.input_down.set(true);
    while pool.input_failures.get() == 0 {
        sleep(POLL_INTERVAL).await;
    }
    sleep(time).await;
    pool.input_down.set(false);
}

async fn interrupt_coordinator(cluster: Cluster, outage: Outage, after: Duration, time: Duration) {
    if cluster.wait_for_leader(RECOVERY).await.is_err() {
        return;
    }
    sleep(after).await;
    let Some(leader) = cluster.leader() else { return };
    match outage {
        Outage::Power => {
            cluster.lose_power(leader);
            sleep(time).await;
            cluster.start_node(leader);
        }
        Outage::Write => {
            let followers = cluster.nodes().into_iter().filter(|node| *node != leader);
            followers.for_each(|node| cluster.machine(node).latency.stall(time));
        }
        Outage::Process => {
            cluster.freeze(leader, true);
            sleep(time).await;
            cluster.freeze(leader, false);
        }
    }
}

fn job(plan: &JobPlan) -> Plan {
    let words = || Function::builtin("wc", Vec::new());
    let mut job = Job::new("simulated", vec!["text".to_owned()], words(), words(), "out");
    if plan.trouble.is_none() {
        // A disk may be full for long, which must not fail the job.
        job.limits.attempts = 10_000;
    }
    let split = |index: u32| {
        let version = FileVersion { size: 1, ..FileVersion::default() };
        let file = InputFile { path: format!("text-{index}"), compression: Compression::Plain, version };
        Split::new(&[file.into()])
    };
    let setup = Setup::new(String::new(), job, plan.maps, plan.reduces);
    Plan { setup, splits: (0..plan.maps).map(split).collect(), skipped: FileProblems::default() }
}

/// The output and history of a finished job.
struct Report {
    parts: Vec<Output>,
    history: Vec<(u64, JobEvent)>,
    /// The number of accepted map tasks, according to the counters.
    maps: u64,
    coordinator_elections: u64,
    ended: Duration,
}

/// Submits a job, waits for it, and collects its output.
async fn run_job(pool: Rc<WorkerPool>, plan: Plan) -> Result<Report, Box<dyn Error>> {
    let client = pool.cluster().client("user", |options| options.deadline = Some(RECOVERY)).await?;
    let nonce = pool.draw();
    let job = loop {
        match client.submit_job(nonce, plan.clone()).await {
            // While disks are full, the store refuses new jobs, and the user tries again. If the answer to an earlier
            // attempt was lost, that refusal leaves the outcome open.
            Err(quorate::Error::Limit { .. } | quorate::Error::Maybe) => sleep(POLL_INTERVAL).await,
            submitted => break submitted?,
        }
    };
    let parts = collect(&pool, &client, job).await?;
    client.job_collected(job).await?;
    let ended = pool.cluster().watch().now();
    let history = client.job_history(job).await?;
    let maps = client.job(job).await?.status.counters.get("sim", "maps");
    // Only a node may read the keys of the coordinator.
    let stores = client.cluster().await?.nodes.into_values().map(|member| member.store);
    let token =
        quorate::internal::logic::access::Token::default().within_node(stores.max().unwrap_or_default());
    let node = pool
        .cluster()
        .client("user", |options| (options.token, options.deadline) = (token, Some(RECOVERY)))
        .await?;
    let coordinator = node.get("_quorate/mapreduce/coordinator").await?;
    let coordinator_elections = coordinator.map_or(0, |coordinator| coordinator.version);
    Ok(Report { parts, history, maps, coordinator_elections, ended })
}

async fn collect(pool: &WorkerPool, client: &Client, job: JobId) -> Result<Vec<Output>, Box<dyn Error>> {
    let mut found: Vec<(u64, Output)> = Vec::new();
    loop {
        let (parts, _) = client.job_parts(job).await?;
        if parts.is_empty() {
            match client.job(job).await?.status.state {
                JobState::Running | JobState::Succeeded => sleep(POLL_INTERVAL).await,
                state => return Err(format!("{state:?}").into()),
            }
            continue;
        }
        found.truncate(
            found.iter().zip(&parts).take_while(|((checksum, _), part)| *checksum == part.checksum).count(),
        );
        while let Some(OutputPart { location, checksum, .. }) = parts.get(found.len()) {
            let work = Work { job, attempt: location.attempt };
            match pool.fetch(work, &location.address, None).await {
                Ok(part) => found.push((*checksum, part)),
                Err(error) => {
                    client.job_part_missing(work, format!("{error:?}")).await?;
                    break;
                }
            }
        }
        if found.len() == parts.len() {
            return Ok(found.into_iter().map(|(_, part)| part).collect());
        }
    }
}

/// Checks that each reduce task has read the same output of each map task, exactly once, and checks the history.
fn check_output(plan: &JobPlan, report: &Report, outcome: &mut JobOutcome) -> Result<(), String> {
    let checksums = report.parts.iter().flatten().map(|(_, checksum)| *checksum);
    let expected = vec![
        Output::from_iter((0..plan.maps).zip(checksums.chain(std::iter::repeat(0))));
        plan.reduces as usize
    ];
    if report.parts != expected {
        return Err(format!("the output is {:?}, expected {expected:?}", report.parts));
    }
    if report.maps != u64::from(plan.maps) {
        return Err(format!("{} map tasks were counted, expected {}", report.maps, plan.maps));
    }
    let mut finished: BTreeSet<TaskId> = BTreeSet::new();
    let mut attempts: BTreeMap<TaskId, u32> = BTreeMap::new();
    let mut tried: BTreeMap<TaskId, BTreeSet<WorkerId>> = BTreeMap::new();
    for (_, record) in &report.history {
        let Some(attempt) = record.attempt() else { continue };
        let task = attempt.task;
        let fits = match record {
            JobEvent::Started { by, .. } => {
                // Only a run with a `trouble` guarantees that all workers keep reporting.
                let tried = tried.entry(task).or_default();
                if plan.trouble.is_some() && !tried.insert(by.worker) && tried.len() < WORKERS {
                    return Err(format!(
                        "{record:?} returns to a worker, although it has had only {tried:?}"
                    ));
                }
                let number = attempts.entry(task).or_default();
                *number += 1;
                outcome.attempts += 1;
                attempt.number == *number && !finished.contains(&task)
            }
            JobEvent::Done { .. } => finished.insert(task),
            JobEvent::Reopened { why, .. } => {
                outcome.repeated_reducers += u64::from(why.contains("other output"));
                outcome.reopened += 1;
                finished.remove(&task)
            }
            _ => {
                outcome.failed_attempts += 1;
                outcome.lost_attempts += u64::from(matches!(record, JobEvent::Lost { .. }));
                !finished.contains(&task)
            }
        };
        if !fits {
            return Err(format!("{record:?} contradicts the records before it"));
        }
    }
    Ok(())
}
