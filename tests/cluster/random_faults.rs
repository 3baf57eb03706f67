//! Random faults in clusters of real processes: links are cut, processes are killed and paused, and disks are slow,
//! full or hang. The recorded history must be linearizable, every client must be served after each fault, and the
//! replicas must end up equal.
//!
//! For a longer run:
//! `QUORATE_FAULT_SECONDS=1800 cargo test --test cluster under_random_faults -- --nocapture`

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use common::namespaces::Namespaces;
use common::nemesis::{Fault, InjectedNetworkFaults, Nemesis, NetworkFaults};
use common::recorder::{Recorder, perform};
use common::skip::skip_without;
use common::{Cluster, tail};

use quorate::internal::logic::kv::op::{Command, Op, OpResult, Reply};
use quorate::internal::messages::client::Consistency;
use quorate::logic::ids::NodeId;
use quorate::logic::verify::{self, Answer, Operation, Report};
use quorate::{Client, ClientOptions};

/// Allows any number of restarts. Small segments and logs make full disks noticeable and snapshots frequent. The
/// election timeout is short, so that short faults cause elections.
pub const CONFIG: &str = r#"
[raft]
election_timeout_ms = 300
[chaos]
enabled = true
[supervision]
max_restarts = 1000
[launcher]
max_restarts = 100000
backoff_max_ms = 500
[storage]
segment_bytes = 1048576
snapshot_after_log_bytes = 1048576
"#;

const SESSIONS: usize = 12;
const STATELESS: usize = 4;

/// The deadline of each operation. After it, the outcome is recorded as unknown.
const DEADLINE: Duration = Duration::from_secs(5);

fn from_environment(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text:?} is not a number")))
}

pub struct Run {
    pub seconds: u64,
    pub seed: u64,
    /// The longest pause of a client between two operations.
    pub pause: Duration,
}

impl Run {
    pub fn from_environment(default_seconds: u64) -> Run {
        let seconds = from_environment("QUORATE_FAULT_SECONDS");
        // Use longer pauses in long runs, so that the history fits into memory.
        let pause = if seconds.is_some() { Duration::from_millis(30) } else { Duration::from_millis(10) };
        Run { seconds: seconds.unwrap_or(default_seconds), seed: seeds::chosen().unwrap_or(1), pause }
    }
}

/// Starts clients, of which every other one reads at any replica.
pub async fn clients(cluster: &Cluster, count: usize, stateless: bool) -> Vec<Client> {
    let mut clients = Vec::new();
    for consistency in [Consistency::Linearizable, Consistency::Replica].into_iter().cycle().take(count) {
        let options = ClientOptions {
            stateless,
            deadline: Some(DEADLINE),
            ..ClientOptions::new(cluster.addresses.clone())
        };
        clients
            .push(Client::connect(options).await.expect("the client starts").with_consistency(consistency));
    }
    clients
}

/// Injects and heals random faults, one or two at a time, until the time is over and every kind has been injected.
/// Returns the number of each kind.
async fn inject_faults<W: NetworkFaults>(
    nemesis: &Nemesis<'_, W>,
    recorder: &Recorder,
    run: &Run,
) -> BTreeMap<Fault, u64> {
    let mut rng = fastrand::Rng::with_seed(run.seed);
    let mut injected = BTreeMap::new();
    let until = Instant::now() + Duration::from_secs(run.seconds);
    let mut pending = Vec::new();
    while Instant::now() < until || injected.len() < Fault::ALL.len() {
        // Inject all kinds before repeating any.
        if pending.len() < 2 {
            let mut more = Fault::ALL.to_vec();
            rng.shuffle(&mut more);
            more.append(&mut pending);
            pending = more;
        }
        for _ in 0..rng.usize(1..=2) {
            let fault = pending.pop().expect("at least two are pending");
            nemesis.inject(fault, &mut rng).await;
            *injected.entry(fault).or_default() += 1;
        }
        tokio::time::sleep(Duration::from_millis(rng.u64(200..2000))).await;
        nemesis.heal().await;
        let healed = Instant::now();
        let served = recorder.wait_for_successes_since(healed).await;
        let log = || tail(&nemesis.cluster.log(), 80);
        assert!(served, "seed {}: not all clients are served after {injected:?}\n{}", run.seed, log());
        println!(
            "{:?} left; {} operations answered",
            until.duration_since(Instant::now()),
            recorder.acknowledged()
        );
    }
    injected
}

/// Panics if the history is not linearizable, after saving it to a file.
pub fn assert_linearizable(name: &str, run: &Run, history: Vec<Operation>) -> Report {
    let save = || {
        let line = |operation| serde_json::to_string(operation).expect("plain data") + "\n";
        let lines: String = history.iter().map(line).collect();
        let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}.jsonl", run.seed));
        std::fs::write(&path, lines).expect("the history can be written");
        path
    };
    if std::env::var_os("QUORATE_FAULT_KEEP_HISTORY").is_some() {
        println!("history: {}", save().display());
    }
    let report =
        verify::check(history.iter().cloned(), verify::DEFAULT_BUDGET).expect("the history is well-formed");
    if !report.is_linearizable() {
        panic!("{name}, seed {}: quorate verify {}\n{report:#?}", run.seed, save().display());
    }
    report
}

/// Counts the operations by kind and outcome.
fn count_outcomes(history: &[Operation]) -> BTreeMap<String, u64> {
    let mut kinds = BTreeMap::new();
    for operation in history {
        let command = match &operation.command {
            Command::Do(op) if op.is_read() => "read",
            Command::Do(_) => "write",
            _ => "transaction",
        };
        let answer = match &operation.answer {
            Answer::Ok(Reply { result: OpResult::Txn { succeeded: false, .. }, .. }) => {
                "with failed condition"
            }
            Answer::Ok(_) => "succeeded",
            Answer::OkOrFailed | Answer::Unknown => "unknown",
            Answer::Failed => "failed",
        };
        *kinds.entry(format!("{command} {answer}")).or_default() += 1;
    }
    kinds
}

async fn check_under_faults<W: NetworkFaults>(name: &str, nemesis: Nemesis<'_, W>, run: Run) {
    let cluster = nemesis.cluster;
    let sessions = clients(cluster, SESSIONS, false).await;
    let recorder = Recorder::start(sessions, clients(cluster, STATELESS, true).await, run.pause, run.seed);
    let injected = inject_faults(&nemesis, &recorder, &run).await;
    let acknowledged = recorder.acknowledged();
    let history = recorder.finish(nemesis.admin).await;
    cluster.settled(nemesis.admin).await;
    let kinds = count_outcomes(&history);
    let began = Instant::now();
    let report = assert_linearizable(name, &run, history);
    println!(
        "{name}: {} s, seed {}: {acknowledged} operations acknowledged, linearizable ({} keys, checked in {:.2?}), \
         replicas equal\n  faults: {injected:?}\n  operations: {kinds:?}",
        run.seconds,
        run.seed,
        report.keys,
        began.elapsed()
    );
}

#[tokio::test]
async fn five_processes_are_linearizable_under_random_faults() {
    let cluster = Cluster::start(5, CONFIG);
    let admin = cluster.client().await;
    let nemesis = Nemesis {
        cluster: &cluster,
        admin: &admin,
        network: InjectedNetworkFaults { cluster: &cluster, admin: &admin },
    };
    check_under_faults("processes", nemesis, Run::from_environment(0)).await;
}

/// Cuts the links by a router between network namespaces. Skipped on machines that do not allow that.
#[test]
fn three_network_namespaces_are_linearizable_under_random_faults() {
    // A thread cannot leave the namespace that it has entered, so the test starts its own thread.
    let test = || {
        let namespaces = match Namespaces::enter(3) {
            Ok(namespaces) => namespaces,
            Err(why) => return skip_without(&format!("network namespaces ({why})")),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let cluster = Cluster::start_in_namespaces(&namespaces, CONFIG).await;
            let admin = cluster.client().await;
            let nemesis = Nemesis { cluster: &cluster, admin: &admin, network: &namespaces };
            check_under_faults("network namespaces", nemesis, Run::from_environment(0)).await;
        });
    };
    if let Err(panic) = std::thread::spawn(test).join() {
        std::panic::resume_unwind(panic);
    }
}

/// Makes sure that the checker can fail: a stale read from a partitioned follower must violate linearizability.
#[tokio::test]
async fn the_checker_detects_a_stale_read_from_a_follower() {
    let cluster = Cluster::start(3, CONFIG);
    let client = cluster.client().await;
    let began = Instant::now();
    let now = || u64::try_from(began.elapsed().as_nanos()).expect("a short test");
    let leader = cluster.leader(&client).await;
    let follower = cluster.nodes().find(|node| *node != leader).expect("there are followers");
    let mut history = Vec::new();
    let mut record = async |command: Command, stale_at: Option<NodeId>| {
        let call = now();
        let result = match stale_at {
            Some(node) => {
                let found = client.reading_from(node).get("k").await;
                found.map(|found| Reply { revision: 0, result: OpResult::Record(found) })
            }
            None => perform(&client, &command).await,
        };
        history.push(Operation { client: 1, call, returned: now(), command, answer: Answer::of(&result) });
    };
    let put = |value: &'static str| Command::Do(Op::put("k", value));
    let get = || Command::Do(Op::Get { key: "k".into() });
    record(put("old"), None).await;
    let network = InjectedNetworkFaults { cluster: &cluster, admin: &client };
    for node in cluster.nodes().filter(|node| *node != follower) {
        network.cut(node, follower).await;
    }
    record(put("new"), None).await;
    record(get(), None).await;
    record(get(), Some(follower)).await;
    let report = verify::check(history, verify::DEFAULT_BUDGET).expect("the history is well-formed");
    assert_eq!(report.violations.len(), 1, "{report:#?}");
    assert!(report.violations[0].operations.contains(&4), "{report:#?}");
}
