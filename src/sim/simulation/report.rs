//! Decides whether a seed has failed, and describes that for the author of the test.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::Write;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::Instant;
use tracing::dispatcher::{Dispatch, with_default};

use super::SEED_VARIABLE;
use crate::rsm::audit::{Audit, Divergence, Findings};
use crate::sim::cluster::Cluster;
use crate::sim::journal::{self, Journal, MAX_WARNINGS};
use crate::sim::logs;
use crate::sim::panics::{PanicCollector, forget_unsupervised};
use crate::sim::watch::Watch;

/// The snapshot thresholds that a seed can choose, as powers of two of bytes. They range from a snapshot after each
/// command to one after about a hundred small commands.
const SNAPSHOT_BITS: RangeInclusive<u32> = 5..=13;

/// Makes the snapshot threshold independent of the cluster's random numbers, which come from the same seed.
const SALT: u64 = 0x736e_6170;

const NOT_REPEATED: &str = "\
This seed does NOT repeat: a second run went differently. The usual causes, in the test or in the service:
  * `tokio::select!` without `biased;`, or several tasks that wait for one `tokio::sync::watch` channel
  * the order of a `HashMap` or `HashSet`; use a `BTreeMap` or `BTreeSet`
  * random numbers, such as UUIDs; draw them from `fastrand`, which follows the seed
  * `SystemTime` or `std::time::Instant`; use `Client::unix_time_ms` or `tokio::time::Instant`
  * `Sleep::reset` in a task of `tokio::spawn`; create a new timer with `sleep_until`
  * threads, `spawn_blocking`, files or sockets
  * state that outlives a run, such as a static or a variable outside of the closure";

const LEFT_BEHIND: &str =
    "If it passes alone, an earlier seed has left state in a static, a thread-local or an `ArbiterService`.";

/// Fragments of tokio's panic messages, each with a hint on what that panic means in a simulation.
const HINTS: [(&str, &str); 2] = [
    (
        "`enable_io`",
        "A simulation has no signals or sockets. In the place of `tokio::signal::ctrl_c()`, pass \
         `quorate::sim::stop_requested()` to your service.",
    ),
    (
        "context was found, but it is being shutdown",
        "A timer has outlived the process that created it, and with it its runtime. Do not keep a `Sleep` or an \
         `Interval` in state that a process shares with the test or with its next start; keep the deadline instead.",
    ),
];

/// The text before and after a task ID in the messages of tokio's `JoinError`.
const AROUND_TASK_IDS: [(&str, &str); 4] =
    [("Panic(Id(", ")"), ("Cancelled(Id(", ")"), ("task ", " panicked"), ("task ", " was cancelled")];

/// Checks the seeds of one test. When it is dropped, it prints each warning once.
pub(super) struct Reporter {
    is_strict: bool,
    /// The number of seeds that have passed.
    seeds: u64,
    /// The warnings of all seeds so far, by the key that the journal gave them.
    warnings: BTreeMap<String, Warning>,
}

struct Warning {
    text: String,
    first_seed: u64,
    seeds: u64,
}

/// Records the timeline and the outcome of one run.
pub(super) struct Recorder {
    seed: u64,
    journal: Journal,
    audit: Audit,
    watch: RefCell<Option<Watch>>,
    /// The virtual time and the hash of the trace at the end of the run.
    end: Cell<(Duration, u64)>,
    start_over: Cell<Option<String>>,
}

/// How a run has ended.
struct Run {
    outcome: Outcome,
    journal: Journal,
    /// The paragraph of the report that says why the run was started over.
    start_over: Option<String>,
}

/// The results that must be equal in two runs of a seed. Log lines may differ, because they can contain addresses or
/// real times.
struct Outcome {
    /// Why the run failed, not counting the findings about replicated state machines.
    cause: Option<String>,
    at: Duration,
    /// The hash of all steps of the replicas, and of the faults.
    trace: u64,
    machines: Findings,
}

impl Outcome {
    fn is_like(&self, other: &Outcome) -> bool {
        let Outcome { cause, at, trace, machines } = self;
        cause.as_deref().map(without_task_ids) == other.cause.as_deref().map(without_task_ids)
            && (at, trace, machines) == (&other.at, &other.trace, &other.machines)
    }
}

impl Recorder {
    /// Sets the clocks of a cluster that has just started, and begins the timeline. A run that starts over calls this
    /// again, which forgets the first attempt.
    pub fn attach(&self, cluster: &Cluster) {
        cluster.set_date(self.seed);
        self.watch.replace(Some(cluster.watch().clone()));
        self.journal.begin(Instant::now() - cluster.watch().now());
        self.audit.start_over();
        forget_unsupervised();
    }

    /// Sets the paragraph of the report that says why the run has started over.
    pub fn set_start_over(&self, text: Option<String>) {
        self.start_over.set(text);
    }

    /// Ends the timeline. The clock must still be virtual.
    pub fn finish(&self) {
        self.journal.end();
        self.end.set(self.watch.take().map(|watch| (watch.now(), watch.hash())).unwrap_or_default());
    }

    /// Returns the timeline, which another thread can read while the run hangs.
    pub fn journal(&self) -> Journal {
        self.journal.clone()
    }
}

impl Reporter {
    pub fn new(is_strict: bool) -> Reporter {
        Reporter { is_strict, seeds: 0, warnings: BTreeMap::new() }
    }

    /// Runs a seed with `play`, which returns the cause of a failure. A seed that fails is run again.
    ///
    /// # Panics
    /// With the report, if the seed fails.
    #[track_caller]
    pub fn check(&mut self, seed: u64, play: impl Fn(&Recorder) -> Result<(), String>) {
        let snapshot_after_bytes = draw_snapshot_threshold(seed);
        let mut run = self.run(seed, snapshot_after_bytes, &play);
        // A test that provokes a divergence expects it at the production snapshot threshold, so retry with that
        // threshold.
        let machines = &run.outcome.machines;
        if !self.is_strict && machines.snapshot_after_bytes.is_some() && !machines.told.is_empty() {
            let plain = self.run(seed, None, &play);
            if !plain.outcome.machines.told.is_empty() && self.passes(&plain.outcome) {
                run = plain;
            }
        }
        if !self.passes(&run.outcome) {
            let again = self.run(seed, snapshot_after_bytes, &play).outcome;
            panic!("{}", self.report(seed, &run, &again));
        }
        self.note_warnings(seed, &run);
    }

    fn run(
        &self,
        seed: u64,
        snapshot_after_bytes: Option<u64>,
        play: &impl Fn(&Recorder) -> Result<(), String>,
    ) -> Run {
        let journal = Journal::new(self.is_strict);
        let audit = Audit::start(snapshot_after_bytes);
        let recorder = Recorder {
            seed,
            journal: journal.clone(),
            audit,
            watch: RefCell::default(),
            end: Cell::default(),
            start_over: Cell::default(),
        };
        let played = {
            let _panics = PanicCollector::start();
            let _journal = journal.enter();
            let _logs = logs::capture();
            play(&recorder)
        };
        // The lines that `apply` logs must not appear a second time.
        let machines = with_default(&Dispatch::none(), || recorder.audit.finish());
        let (at, trace) = recorder.end.get();
        let (at, cause) = journal.fatal_panic().map_or((at, played.err()), |(at, text)| (at, Some(text)));
        Run {
            outcome: Outcome { cause, at, trace, machines },
            journal,
            start_over: recorder.start_over.take(),
        }
    }

    /// Whether a run passes. Unless the simulation is strict, a divergence is tolerated if the program was told of it
    /// as it would be in production, because the test may provoke it deliberately.
    fn passes(&self, Outcome { cause, machines, .. }: &Outcome) -> bool {
        let may_provoke = !self.is_strict && machines.snapshot_after_bytes.is_none();
        cause.is_none()
            && (!self.is_strict || machines.unchecked.is_empty())
            && machines.divergences.keys().all(|name| may_provoke && machines.told.contains(name))
    }

    fn note_warnings(&mut self, seed: u64, Run { outcome, journal, .. }: &Run) {
        let _journal = journal.enter();
        for name in outcome.machines.divergences.keys() {
            journal::warn(format!(
                "a copy of the machine {name:?} has stopped with `Diverged`; `Simulation::strict` makes this a failure"
            ));
        }
        outcome.machines.warnings().into_iter().for_each(journal::warn);
        self.seeds += 1;
        for (key, text) in journal.take_warnings() {
            if self.warnings.len() < MAX_WARNINGS || self.warnings.contains_key(&key) {
                self.warnings.entry(key).or_insert(Warning { text, first_seed: seed, seeds: 0 }).seeds += 1;
            }
        }
    }

    fn report(&self, seed: u64, Run { outcome, journal, start_over }: &Run, again: &Outcome) -> String {
        let Outcome { cause, at, trace, machines } = outcome;
        let divergences =
            machines.divergences.iter().take(MAX_WARNINGS).map(|(name, found)| describe(name, *found));
        let unchecked = machines.unchecked.values().take(MAX_WARNINGS).cloned();
        let causes: Vec<String> = cause.iter().cloned().chain(divergences).chain(unchecked).collect();
        let mut parts =
            vec![format!("seed {seed} failed at {:.3} s: {}", at.as_secs_f64(), causes.join("\n\nAlso, "))];
        let hints =
            HINTS.iter().filter(|(words, _)| cause.as_ref().is_some_and(|cause| cause.contains(words)));
        parts.extend(hints.map(|(_, hint)| (*hint).to_owned()));
        parts.extend(start_over.clone());
        parts.extend(machines.snapshot_after_bytes.map(|bytes| {
            format!("With this seed, the snapshot of a machine is due after {bytes} bytes of log.")
        }));
        parts.extend(Some(journal.text()).filter(|text| !text.is_empty()));
        let is_random = |found: &Divergence| !matches!(found, Divergence::Snapshot(_));
        let repeats = again.is_like(outcome);
        parts.push(if repeats {
            format!("A second run failed in the same way (trace {trace:016x}). {}", advice(seed))
        } else if machines.divergences.values().any(is_random) {
            let result = if self.passes(again) { "passed" } else { "failed in another way" };
            format!(
                "A second run {result}. That is to be expected: what makes the copies differ, such as the order of a \
                 `HashMap`, does not follow the seed. {}",
                advice(seed)
            )
        } else {
            format!("{NOT_REPEATED}\n\nThe failure may take several attempts. {}", advice(seed))
        });
        if self.seeds > 0 && repeats {
            parts.push(LEFT_BEHIND.to_owned());
        }
        parts.join("\n\n")
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        let test = test_name().map(|name| format!(" of {name}")).unwrap_or_default();
        for Warning { text, first_seed, seeds } in self.warnings.values() {
            let line = format!(
                "warning from the simulation{test}, in {seeds} of {} seeds, first with {SEED_VARIABLE}={first_seed}: \
                 {text}\n",
                self.seeds
            );
            // Write to stderr directly: the test harness discards the output of `eprintln!` if the test passes.
            let _ = std::io::stderr().write_all(line.as_bytes());
        }
    }
}

/// Draws the snapshot threshold. A third of the seeds keep the default (`None`), so that copies replay long logs.
fn draw_snapshot_threshold(seed: u64) -> Option<u64> {
    let mut random = fastrand::Rng::with_seed(seed ^ SALT);
    (random.u8(..3) > 0).then(|| 1 << random.u32(SNAPSHOT_BITS))
}

fn describe(name: &str, divergence: Divergence) -> String {
    let explanation = match divergence {
        Divergence::Apply(position) => format!(
            "the same commands lead to different states or replies after command {position}; `apply` must not use the \
             order of a `HashMap` or `HashSet`, clocks, random numbers or shared variables"
        ),
        Divergence::Snapshot(position) => format!(
            "a copy that was restored from a snapshot differs after command {position}; serialize every field that \
             `apply` reads, and look for `#[serde(skip)]`"
        ),
        Divergence::Stopped(position) => format!(
            "a copy has stopped, because it differs from the snapshot of another after command {position}; `apply` \
             must be deterministic, and the same in all processes"
        ),
    };
    format!("the machine {name:?} diverges: {explanation}")
}

/// tokio numbers the tasks of all runtimes with one counter, so their IDs differ between two runs of a seed.
fn without_task_ids(text: &str) -> String {
    AROUND_TASK_IDS.iter().fold(text.to_owned(), |text, (before, after)| {
        let pieces = text.split_inclusive(before).map(|piece| {
            let rest = piece.trim_start_matches(|character: char| character.is_ascii_digit());
            if rest.starts_with(after) { rest } else { piece }
        });
        pieces.collect()
    })
}

/// The test harness names the thread after the test.
fn test_name() -> Option<String> {
    std::thread::current().name().filter(|name| *name != "main").map(str::to_owned)
}

pub(super) fn advice(seed: u64) -> String {
    match test_name() {
        Some(test) => format!("To repeat it:\n    {SEED_VARIABLE}={seed} cargo test {test} -- --exact"),
        None => format!("To repeat it, run the same command with:\n    {SEED_VARIABLE}={seed}"),
    }
}
