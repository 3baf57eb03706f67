//! Mutation tests: enables each bug of `crates/logic/src/mutants.rs`, one at a time, and runs the suites that should
//! detect it. A mutant that survives reveals a gap in the tests.
//!
//! `cargo test --features mutants --test mutants -- --nocapture` prints the first test that kills each mutant.
//! `QUORATE_MUTANTS=VotesTwice,ForgetsTerm` selects mutants. Each suite runs in its own process, because an environment
//! variable selects the mutant.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate::internal::logic::mutants::{ALL, Mutant};

/// A suite that takes longer is stopped. It has no result, because the machine may only be busy.
const TIMEOUT: Duration = Duration::from_secs(300);

/// The tests of one test program whose names contain `filter`.
struct Suite {
    name: &'static str,
    target: &'static str,
    filter: &'static str,
    /// The value of `QUORATE_SEED_FACTOR`.
    factor: u64,
}

impl Suite {
    const fn times(self, factor: u64) -> Suite {
        Suite { factor, ..self }
    }
}

/// How a suite has ended.
#[derive(Debug, PartialEq)]
enum End {
    Passed,
    Failed(String),
    TimedOut,
}

const fn suite(name: &'static str, target: &'static str, filter: &'static str) -> Suite {
    Suite { name, target, filter, factor: 1 }
}

const GOLDEN: Suite = suite("golden scripts", "consensus", "golden::");
const RANDOM: Suite = suite("random schedules", "consensus", "random::random_histories").times(3);
const CORE: Suite = suite("core", "quorate_logic", "raft::");
const LAB: Suite = suite("Raft labs", "consensus", "labs::Test");
const FOUNDING: Suite = suite("founding", "quorate_logic", "founding::");
const STORE: Suite = suite("store", "quorate_logic", "kv::");
const PENDING: Suite = suite("pending requests", "quorate_logic", "requests::");
const CLERK: Suite = suite("clerk", "quorate", "actors::clerk::core::");
const EMBEDDED: Suite = suite("nodes in one process", "store", "embedded::");
const SHARDS: Suite = suite("sharded store", "store", "labs::TestJoinLeave").times(16);
const CONTROLLER: Suite = suite("shard controller", "store", "labs::TestMulti").times(16);
const SERVER: Suite = suite("KV server", "quorate", "actors::shard::kv_server");
const PAGES: Suite = suite("pages", "quorate", "client::pages");
const OPERATOR: Suite = suite("simulated operator", "store", "simulation::any_command").times(3);
const WATCHERS: Suite = suite("simulated watchers", "store", "simulation::watchers");
const ETCD: Suite = suite("simulated clients of etcd", "store", "simulation::clients_of_etcd");
const RIGHTS: Suite = suite("simulated changes of rights", "store", "simulation::rights_hold").times(50);
const OPERATIONS: Suite =
    suite("simulated changes of members", "store", "simulation::members_keep").times(50);
const LIMITS: Suite = suite("simulated limits", "store", "simulation::writes_are_acknowledged");
const DAMAGE: Suite = suite("simulated damage", "store", "simulation::damaged_nodes").times(3);
const ROLLBACKS: Suite = suite("simulated rollbacks", "store", "simulation::rollbacks_across").times(3);
const STALE_READS: Suite =
    suite("simulated reads after rollbacks", "store", "simulation::rollbacks_serve_no_stale_read").times(6);
const SLOWNESS: Suite = suite("simulated slowness", "store", "simulation::slow_nodes_keep");
const MACHINES: Suite = suite("simulated machines", "store", "simulation::copies_of").times(7);
const UPKEEP: Suite = suite("short-lived copies", "store", "rsm::upkeep::copies_that_end");
const REMOTE: Suite = suite("simulated remote actors", "store", "simulation::remote_actors").times(10);
const REMOTE_ORDER: Suite = suite("order of messages", "store", "remote::a_replaced_connection");
const TRANSACTIONS: Suite = suite("simulated transactions", "store", "simulation::transactions").times(2);
const PROGRESS: Suite = suite("simulated lasting faults", "store", "simulation::shards_make").times(3);
const COPIES: Suite = suite("simulated changes of shards", "store", "simulation::a_copy_to").times(4);
const PLANS: Suite = suite("simulated restores", "store", "simulation::backups_restore").times(8);
const RESERVATIONS: Suite = suite("failures in transactions", "store", "transactions::");
const LISTINGS: Suite = suite("listings", "store", "watches::");
const FOLLOWERS: Suite = suite("reads at followers", "store", "reads::a_follower");
const FAILOVER: Suite = suite("fail-over", "store", "failover::");
const MAP: Suite = suite("cluster map", "quorate_logic", "cluster::");
const MEMBERS: Suite = suite("changes of nodes", "store", "members::");
const SCHEDULER: Suite =
    suite("histories of a job", "quorate_mapreduce", "coordinator::tests::liveness::a_job_ends").times(6);
const JOBS: Suite = suite("simulated jobs", "store", "jobs::jobs_end").times(3);
const LOG: Suite = suite("histories of the log", "storage", "histories::acknowledged").times(12);
const ROT: Suite = suite("damage to the log", "storage", "damage::a_sealed_log");

/// Returns the suites that may detect a mutant, in the order in which they run.
fn suites(mutant: Mutant) -> &'static [Suite] {
    use Mutant::*;
    match mutant {
        VotesTwice
        | VotesForOlderLog
        | VotesForShorterLog
        | VotesBeforeSync
        | CampaignsBeforeSync
        | ForgetsVotes
        | ForgetsTerm
        | ElectsUnderALeader
        | ForgetsLoyalty
        | AlarmEndsLease
        | HalfIsAMajority
        | OneMajorityOfTwo
        | LearnersCount
        | NeverStepsDown
        | LeadsWithStuckDisk
        | CountsOldTerms
        | CountsItselfBeforeSync
        | AcknowledgesBeforeSync
        | AcknowledgesForgottenTerm
        | AnswersNewTermUnseen
        | LateRefusalRaisesMatch
        | IgnoresTermOfPrevious
        | TruncatesOnRepetition
        | CommitsWhatItDidNotCheck
        | AppliesUncommitted
        | ServesAfterLoss
        | AppliesAgainAfterRestart
        | SnapshotOfPresentTerm
        | SnapshotKeepsTail
        | SnapshotAcknowledgedBeforeSync
        | CutIsNotRetried
        | NewerSnapshotOfTheDead
        | ReadsWithoutConfirmation
        | ReadsJoinOldRound
        | ReadsBeforeOwnEntry
        | IgnoresTermOfWitness
        | CommitsLearnedIndexOnly
        | LeaseTooLong
        | LeaseWithoutPromise
        | LeaseByOldClock
        | LeaseSurvivesTransfer
        | ChangesBeforeOwnEntry
        | ChangesOverlap
        | TruncatedMembershipStays
        | FollowsOldPlacement
        | PromotesTooEarly
        | TakesBackChangesOfOthers
        | DropsReplicaForSilentNode
        | VotesOfFormerReplica
        | IgnoresBirths => &[GOLDEN, CORE, RANDOM, LAB],
        FoundsAlone => &[FOUNDING],
        RetriesAgain
        | LateDuplicates
        | RepliesPileUp
        | SnapshotWithoutSessions
        | SnapshotWithoutReplies
        | SnapshotWithoutOwners
        | IgnoresOwners
        | OwnersKeepKeys
        | DeadSessionsServe
        | TxnByHalves
        | DeleteLeavesTheKey
        | ConditionsAlwaysHold
        | HidesMissingKeys
        | CursorIgnored
        | LeasesNeverEnd
        | RenewalsAreLost => &[STORE],
        UndoneTxnEmits | UptoOvertakes | HidesCompaction => &[WATCHERS],
        ListsBehindHistory => &[LISTINGS],
        TimeFromLocalClock | AnswersForOthers => &[PENDING],
        NewNumberPerRetry
        | RetriesWithoutSession
        | AcknowledgesUnanswered
        | SureOfRefusals
        | RetriesInNewSession
        | WindowIgnored => &[CLERK],
        NeverSyncs | FramesFitAnywhere | ManyUnsyncedFrames | HardStateOnlyOnce | RelocatesParts
        | DemandsTheBeginning | NameBeforeHead | ReusesBeforeSync | NamesUnsyncedAtOpen
        | FilesUnsyncedAtOpen | StalePagesAtOpen | RetriesFailedSync => &[LOG],
        RotPassesForTornWrite => &[ROT],
        ServesStaleReads | ServesLeaseReadsStale => &[EMBEDDED],
        FollowerReadsWithoutWaiting => &[FOLLOWERS],
        HandsOverToDeadNode | TransferEndsSilently => &[FAILOVER],
        ServesForeignKeys | OverwritesConfigurations | PagesSkipKeys => &[SERVER, CONTROLLER, SHARDS, PAGES],
        LatePrepareReserves | ReadsPassReservations | ReservedKeysExpire | AnswersBeforeDecision => {
            &[TRANSACTIONS, RESERVATIONS]
        }
        DeletesLocks | IgnoresOuterLocks | TrustsFirstRevisions => &[TRANSACTIONS],
        AnswersLapsedReads | ReadsNeverLapse | NeverRelays | WritesWhileReadOnly => &[RESERVATIONS, PROGRESS],
        CopiesWhileWritable | LeavesLockEntries => &[COPIES],
        GivesUpOnPassingLimits | LeavesPermissions | OpensBesideOriginal | RetractsUsedCopies => &[PLANS],
        RemovesReplacedAtOnce | RemovesVoters | WaitsForDeadVoters => &[OPERATOR],
        DrainsToDeadNode | RejectsNewerNodes => &[MAP, MEMBERS],
        ServesBeforeReplay | LendsNodeRights | IgnoresRightsNumber | OpensBeforeLogins => &[RIGHTS],
        ReadyWithoutCopy | FoundsBesideCluster => &[OPERATIONS],
        HealingReplicaVotes | ComparesNoHashes | ForgetsWatermarks => &[DAMAGE],
        TakesTransferForSilence => &[SLOWNESS],
        RelaysWithNodeRights => &[RIGHTS],
        DeletesWithoutProof => &[ROLLBACKS],
        ServesOutdatedHistory => &[STALE_READS],
        LeavesQueueForOthers => &[ETCD],
        KeepsUnreadPages => &[LIMITS],
        UnstartedReducersHoldSlots => &[SCHEDULER, JOBS],
        QueriesWithoutWaiting
        | FreesLogEarly
        | SubmitsAgain
        | TrustsOwnClock
        | BeginsWithOwnDefault
        | StoresPartialState
        | IgnoresDigests
        | DigestsOrderOfSets
        | KeepsNoRoom => &[MACHINES],
        OpensBeforeSnapshot => &[UPKEEP],
        KeepsEarlierConnections | TimeoutsAreNotDelivered | IgnoresFences => &[REMOTE, REMOTE_ORDER],
    }
}

/// Builds the test programs of these suites with mutants enabled. Returns their paths by target name.
fn build(suites: &[&Suite]) -> BTreeMap<String, PathBuf> {
    let mut command = Command::new(env!("CARGO"));
    command.args(["test", "--no-run", "--features", "mutants", "--message-format", "json"]);
    let option = |suite: &&Suite| {
        if suite.target.starts_with("quorate") {
            "--lib".to_owned()
        } else {
            format!("--test={}", suite.target)
        }
    };
    command.args(suites.iter().map(option).collect::<BTreeSet<_>>());
    // Cargo sets these for tests. The build script of ring depends on them, so it would be built again.
    for (variable, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|start| variable.to_string_lossy().starts_with(start))
        {
            command.env_remove(variable);
        }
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

fn run(programs: &BTreeMap<String, PathBuf>, suite: &Suite, mutant: &str) -> End {
    let mut child = Command::new(&programs[suite.target])
        .arg(suite.filter)
        .env("QUORATE_MUTANT", mutant)
        .env("QUORATE_SEED_FACTOR", suite.factor.to_string())
        .env_remove("QUORATE_SEED")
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
        Some(test) => End::Failed(format!("`{test}`")),
        None if output.contains("test result: ok") => End::Passed,
        None if timed_out => End::TimedOut,
        None => End::Failed("the process crashed".to_owned()),
    }
}

/// Returns the failure that kills a mutant, or else why there is none.
fn find_kill(suites: &[Suite], run: impl Fn(&Suite) -> End) -> Result<String, String> {
    let mut reason = "SURVIVED".to_owned();
    for suite in suites {
        match run(suite) {
            End::Passed => {}
            End::Failed(failure) => return Ok(format!("{}: {failure}", suite.name)),
            End::TimedOut => reason = format!("NO RESULT: {} timed out after {TIMEOUT:?}", suite.name),
        }
    }
    Err(reason)
}

/// Calls `work` for each item, on all cores.
fn in_parallel<T: Sync>(items: &[T], work: impl Fn(&T) + Sync) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
                    work(item);
                }
            });
        }
    });
}

#[test]
fn a_timeout_kills_no_mutant() {
    let result =
        find_kill(
            &[GOLDEN, CORE],
            |suite| if suite.name == GOLDEN.name { End::TimedOut } else { End::Passed },
        );
    assert!(result.is_err_and(|reason| reason.starts_with("NO RESULT")));
}

#[test]
fn every_mutant_is_killed() {
    let chosen = std::env::var("QUORATE_MUTANTS").unwrap_or_default();
    let find =
        |name| ALL.iter().find(|it| it.1 == name).unwrap_or_else(|| panic!("{name} is not a known mutant"));
    let mutants: Vec<_> =
        if chosen.is_empty() { ALL.iter().collect() } else { chosen.split(',').map(find).collect() };
    let mut needed: Vec<&Suite> = mutants.iter().flat_map(|(mutant, ..)| suites(*mutant)).collect();
    needed.sort_by_key(|suite| suite.name);
    needed.dedup_by_key(|suite| suite.name);
    let programs = build(&needed);
    in_parallel(&needed, |suite| {
        assert_eq!(run(&programs, suite, ""), End::Passed, "{} without a mutant", suite.name);
    });
    let missed = Mutex::new(Vec::new());
    println!("\n| mutant | bug | killed by |\n|---|---|---|");
    in_parallel(&mutants, |(mutant, name, what)| {
        let result =
            find_kill(suites(*mutant), |suite| run(&programs, suite, name)).unwrap_or_else(|reason| {
                missed.lock().expect("no thread panics").push(*name);
                reason
            });
        println!("| {name} | {what} | {result} |");
    });
    let missed = missed.into_inner().expect("no thread panics");
    assert!(missed.is_empty(), "{} of {} mutants were not killed: {missed:?}", missed.len(), mutants.len());
}
