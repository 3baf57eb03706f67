//! Mutation tests: enables each bug of `crates/logic/src/mutants.rs`, one at a time, and runs the suites that should
//! detect it. A mutant that survives reveals a gap in the tests.
//!
//! `cargo test --features mutants --test mutants -- --nocapture` prints the first test that kills each mutant.
//! `QUORATE_MUTANTS=VotesTwice,ForgetsTerm` selects mutants. Each suite runs in its own process, because an environment
//! variable selects the mutant.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use common::profile;
use quorate::mutants::{ALL, Mutant};

/// A suite that takes longer counts as failed: the mutant made it hang.
const TIMEOUT: Duration = Duration::from_secs(300);

/// The tests of one test program whose names contain `filter`.
struct Suite {
    name: &'static str,
    target: &'static str,
    filter: &'static str,
}

const fn suite(name: &'static str, target: &'static str, filter: &'static str) -> Suite {
    Suite { name, target, filter }
}

const GOLDEN: Suite = suite("golden scripts", "consensus", "golden::");
const RANDOM: Suite = suite("random schedules", "consensus", "random::random_histories");
const CORE: Suite = suite("core", "quorate_logic", "raft::");
const LAB: Suite = suite("Raft labs", "consensus", "labs::Test");
const FOUNDING: Suite = suite("founding", "quorate_logic", "founding::");
const STORE: Suite = suite("store", "quorate_logic", "kv::");
const PENDING: Suite = suite("pending requests", "quorate_logic", "requests::");
const CLERK: Suite = suite("clerk", "quorate", "actors::clerk::core::");
const EMBEDDED: Suite = suite("nodes in one process", "store", "embedded::");
const SHARDS: Suite = suite("sharded store", "store", "labs::TestJoinLeave");
const CONTROLLER: Suite = suite("shard controller", "store", "labs::TestMulti");
const SERVER: Suite = suite("KV server", "quorate", "actors::shard::kv_server");
const PAGES: Suite = suite("pages", "quorate", "client::pages");
const OPERATOR: Suite = suite("simulated operator", "store", "simulation::any_command");
const WATCHERS: Suite = suite("simulated watchers", "store", "simulation::watchers");
const ETCD: Suite = suite("simulated clients of etcd", "store", "simulation::clients_of_etcd");
const RIGHTS: Suite = suite("simulated changes of rights", "store", "simulation::rights_hold");
const OPERATIONS: Suite = suite("simulated changes of members", "store", "simulation::members_keep");
const LIMITS: Suite = suite("simulated limits", "store", "simulation::writes_are_acknowledged");
const DAMAGE: Suite = suite("simulated damage", "store", "simulation::damaged_nodes");
const MACHINES: Suite = suite("simulated machines", "store", "simulation::copies_of");
const UPKEEP: Suite = suite("short-lived copies", "store", "rsm::upkeep::copies_that_end");
const REMOTE: Suite = suite("simulated remote actors", "store", "simulation::remote_actors");
const REMOTE_ORDER: Suite = suite("order of messages", "store", "remote::a_replaced_connection");
const TRANSACTIONS: Suite = suite("simulated transactions", "store", "simulation::transactions");
const PROGRESS: Suite = suite("simulated lasting faults", "store", "simulation::shards_make");
const COPIES: Suite = suite("simulated changes of shards", "store", "simulation::a_copy_to");
const PLANS: Suite = suite("simulated restores", "store", "simulation::backups_restore");
const RESERVATIONS: Suite = suite("failures in transactions", "store", "transactions::");
const LISTINGS: Suite = suite("listings", "store", "watches::");
const FOLLOWERS: Suite = suite("reads at followers", "store", "reads::a_follower");
const FAILOVER: Suite = suite("fail-over", "store", "failover::");
const MAP: Suite = suite("cluster map", "quorate_logic", "cluster::");
const MEMBERS: Suite = suite("changes of nodes", "store", "members::");
const SCHEDULER: Suite =
    suite("histories of a job", "quorate_mapreduce", "coordinator::tests::liveness::a_job_ends");
const JOBS: Suite = suite("simulated jobs", "store", "jobs::jobs_end");
const LOG: Suite = suite("histories of the log", "storage", "histories::acknowledged");
const ROT: Suite = suite("damage to the log", "storage", "damage::a_sealed_log");

/// The suites that may detect a mutant, in the order in which they run. An entry also applies to the mutants that
/// follow it in [`Mutant`], up to the next entry.
const SUITES: &[(Mutant, &[Suite])] = &[
    (Mutant::VotesTwice, &[GOLDEN, CORE, RANDOM, LAB]),
    (Mutant::FoundsAlone, &[FOUNDING]),
    (Mutant::RetriesAgain, &[STORE]),
    (Mutant::UndoneTxnEmits, &[WATCHERS]),
    (Mutant::ListsBehindHistory, &[LISTINGS]),
    (Mutant::TimeFromLocalClock, &[PENDING]),
    (Mutant::NewNumberPerRetry, &[CLERK]),
    (Mutant::NeverSyncs, &[LOG]),
    (Mutant::RotPassesForTornWrite, &[ROT]),
    (Mutant::ServesStaleReads, &[EMBEDDED]),
    (Mutant::FollowerReadsWithoutWaiting, &[FOLLOWERS]),
    (Mutant::HandsOverToDeadNode, &[FAILOVER]),
    (Mutant::ServesForeignKeys, &[SERVER, CONTROLLER, SHARDS, PAGES]),
    (Mutant::LatePrepareReserves, &[TRANSACTIONS, RESERVATIONS]),
    (Mutant::AnswersLapsedReads, &[RESERVATIONS, PROGRESS]),
    (Mutant::CopiesWhileWritable, &[COPIES]),
    (Mutant::GivesUpOnPassingLimits, &[PLANS]),
    (Mutant::RemovesReplacedAtOnce, &[OPERATOR]),
    (Mutant::DrainsToDeadNode, &[MAP, MEMBERS]),
    (Mutant::ServesBeforeReplay, &[RIGHTS]),
    (Mutant::ReadyWithoutCopy, &[OPERATIONS]),
    (Mutant::HealingReplicaVotes, &[DAMAGE]),
    (Mutant::LeavesQueueForOthers, &[ETCD]),
    (Mutant::KeepsUnreadPages, &[LIMITS]),
    (Mutant::UnstartedReducersHoldSlots, &[SCHEDULER, JOBS]),
    (Mutant::QueriesWithoutWaiting, &[MACHINES]),
    (Mutant::OpensBeforeSnapshot, &[UPKEEP]),
    (Mutant::RepeatsAsks, &[REMOTE, REMOTE_ORDER]),
];

fn suites(mutant: Mutant) -> &'static [Suite] {
    let entry = SUITES.iter().rev().find(|(first, _)| *first as usize <= mutant as usize);
    entry.expect("the first mutant has an entry").1
}

/// Builds the test programs with mutants enabled. Returns their paths by target name.
fn build() -> BTreeMap<String, PathBuf> {
    let mut command = profile::cargo("test");
    command.args(["--no-run", "--workspace", "--features", "mutants", "--message-format", "json", "--lib"]);
    for target in ["consensus", "storage", "store"] {
        command.args(["--test", target]);
    }
    let built = command.stderr(Stdio::inherit()).output().expect("cargo runs");
    assert!(built.status.success(), "cannot build the test programs");
    let lines = String::from_utf8(built.stdout).expect("cargo writes UTF-8");
    let messages = lines.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    // The program `quorate` has the name of the library, and is no test.
    let programs = messages.filter(|message| message["profile"]["test"] == true).filter_map(|message| {
        let executable = message["executable"].as_str()?;
        Some((message["target"]["name"].as_str()?.to_owned(), PathBuf::from(executable)))
    });
    programs.collect()
}

/// Runs a suite. Returns a description of the failure, or `None` if it passed.
fn run(programs: &BTreeMap<String, PathBuf>, suite: &Suite, mutant: &str) -> Option<String> {
    let mut child = Command::new(&programs[suite.target])
        .arg(suite.filter)
        .env("QUORATE_MUTANT", mutant)
        .env("QUORATE_LAB_SEEDS", "2")
        .env("QUORATE_RAFT_SCHEDULES", "2000")
        .env("QUORATE_RIGHTS_SEEDS", "300")
        .env("QUORATE_MEMBERS_SEEDS", "300")
        .env("QUORATE_SIM_SEEDS", "12")
        .env("QUORATE_DAMAGE_SEEDS", "36")
        .env("QUORATE_MACHINES_SEEDS", "40")
        .env("QUORATE_REMOTE_SEEDS", "60")
        .env("QUORATE_RESHARD_SEEDS", "24")
        .env("QUORATE_RESTORE_SEEDS", "100")
        .env("QUORATE_SIM_JOBS", "10")
        .env("QUORATE_MR_HISTORIES", "300")
        .env("QUORATE_HISTORIES", "3000")
        .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1")
        .env("RUST_TEST_THREADS", "1")
        .env("RUST_BACKTRACE", "0")
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("the test program runs");
    let stdout = BufReader::new(child.stdout.take().expect("it is piped"));
    // The reader ends at the first failure, because later tests may hang until the timeout.
    let reader = std::thread::spawn(move || {
        let mut output = String::new();
        for line in stdout.split(b'\n') {
            output += &String::from_utf8_lossy(&line.expect("a pipe can be read"));
            if output.ends_with(" ... FAILED") {
                break;
            }
            output.push('\n');
        }
        output
    });
    let began = Instant::now();
    while !reader.is_finished() && began.elapsed() < TIMEOUT {
        std::thread::sleep(Duration::from_millis(20));
    }
    let timed_out = !reader.is_finished();
    child.kill().expect("a child can be killed");
    child.wait().expect("a child can be waited for");
    let output = reader.join().expect("the reader does not panic");
    assert!(!output.contains("running 0 tests"), "{}: no test matches the filter", suite.name);
    let failed = output.lines().find_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
    match failed {
        Some(test) => Some(format!("`{test}`")),
        None if output.contains("test result: ok") => None,
        None if timed_out => Some(format!("timed out after {} s", TIMEOUT.as_secs())),
        None => Some("the process crashed".to_owned()),
    }
}

#[test]
fn every_mutant_is_killed() {
    let programs = build();
    for (_, suites) in SUITES {
        for suite in *suites {
            let failure = run(&programs, suite, "");
            assert_eq!(failure, None, "{}: fails without a mutant", suite.name);
        }
    }
    let chosen = std::env::var("QUORATE_MUTANTS").unwrap_or_default();
    let chosen: Vec<&str> = chosen.split(',').filter(|name| !name.is_empty()).collect();
    let is_chosen = |name: &str| chosen.is_empty() || chosen.contains(&name);
    let mutants: Vec<_> = ALL.iter().filter(|(_, name, _)| is_chosen(name)).collect();
    let next = AtomicUsize::new(0);
    let survivors = Mutex::new(Vec::new());
    println!("\n| mutant | bug | killed by |\n|---|---|---|");
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some((mutant, name, what)) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let kill = suites(*mutant).iter().find_map(|suite| {
                        run(&programs, suite, name).map(|failure| format!("{}: {failure}", suite.name))
                    });
                    println!("| {name} | {what} | {} |", kill.as_deref().unwrap_or("SURVIVED"));
                    if kill.is_none() {
                        survivors.lock().expect("no thread panics").push(name);
                    }
                }
            });
        }
    });
    let survivors = survivors.into_inner().expect("no thread panics");
    assert!(survivors.is_empty(), "{} of {} mutants survived: {survivors:?}", survivors.len(), mutants.len());
}
