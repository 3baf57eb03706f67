//! A separate tokio runtime for one process. A task from `tokio::spawn` can be killed only by dropping its runtime, and
//! paused only by not running that runtime.
//!
//! Each runtime has its own clock, which is advanced manually to the time of the shared runtime. A runtime's timers
//! fire at whole milliseconds after the real instant at which it was built. The timers of two runtimes therefore fire
//! at the same virtual times only if the runtimes were built a whole number of milliseconds apart, to the nanosecond.
//! tokio has no setting for this, so runtimes are built at the right instant until one is aligned. That takes a few
//! dozen attempts, one per millisecond.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant as RealInstant};

use futures_util::FutureExt;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::yield_now;
use tokio::time::{Instant, advance};

use crate::sim::{journal, paused_builder};

/// The resolution of tokio's timers.
pub(super) const TICK: Duration = Duration::from_millis(1);

/// How far the shared clock starts ahead of real time. A new runtime starts at the real time, and no clock can go back,
/// so the head start must exceed the real duration of any run, even in a debugger.
pub(super) const HEAD_START: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// After this many passes over the ready tasks, the local tasks and the other processes get their turn.
const PASSES_PER_STEP: u32 = 2;

const MAX_ATTEMPTS: u32 = 10_000;

/// Each attempt is preceded by trial builds, which fill the caches and measure how long a build takes.
const TRIAL_BUILDS: u32 = 5;
const TRIAL_BUILD_TIME: Duration = Duration::from_micros(20);

/// How long before an attempt the thread plans to wake up, because a sleep may end late.
const WAKING_TIME: Duration = Duration::from_micros(200);

pub(super) struct OwnRuntime {
    runtime: Droppable,
    threads: Arc<Threads>,
    /// The time at which the runtime last ran out of ready tasks, or `None` if it has been busy since.
    idle_at: Cell<Option<Instant>>,
}

/// Counts the threads of `spawn_blocking`.
#[derive(Default)]
pub(in crate::sim) struct Threads {
    started: AtomicU64,
    ended: AtomicU64,
}

/// A runtime that can be dropped from within a task, because dropping it does not wait for its threads.
struct Droppable(Option<Runtime>);

impl OwnRuntime {
    /// `origin` is the time that the shared runtime had when it was built.
    pub fn new(origin: Instant, threads: Arc<Threads>) -> OwnRuntime {
        let mut builder = paused_builder();
        threads.count(&mut builder);
        // A blocking thread must exit as soon as its work is done.
        builder.thread_keep_alive(Duration::ZERO);
        // For `run_ready_tasks`: one task runs in each yield, and those that were woken from outside come first.
        builder.event_interval(1).global_queue_interval(1);
        let runtime = (0..MAX_ATTEMPTS).find_map(|attempt| build_in_phase(&mut builder, origin, attempt));
        let runtime = runtime.unwrap_or_else(|| {
            journal::warn(
                "the clock of this computer is too irregular to align the timers of a process that calls \
                 `tokio::spawn`; they fire up to 1 ms late, and the seed may not repeat"
                    .to_owned(),
            );
            build_at(&mut builder, RealInstant::now()).0
        });
        OwnRuntime { runtime, threads, idle_at: Cell::new(None) }
    }

    pub fn handle(&self) -> &Handle {
        self.runtime.get().handle()
    }

    /// Whether the runtime needs a step before virtual time advances.
    pub fn is_due(&self, now: Instant) -> bool {
        self.idle_at.get() != Some(now)
            || self.threads.are_working()
            || self.handle().metrics().global_queue_depth() > 0
    }

    /// Fires the timers that are due, and runs the ready tasks. The runtime's clock must have been advanced first.
    pub fn step(&self) {
        // As on the shared runtime, virtual time waits for `spawn_blocking`.
        if self.threads.are_working() {
            std::thread::sleep(TICK);
        }
        let now = Instant::now();
        // A runtime with a task that has yielded is not idle, so it does not move its clock.
        let is_idle = self.runtime.get().block_on(async {
            // This fires the timers.
            yield_now().await;
            for _ in 0..PASSES_PER_STEP {
                if run_ready_tasks().await == 0 {
                    return true;
                }
            }
            false
        });
        self.idle_at.set(is_idle.then_some(now));
    }
}

/// Polls each task that is ready, and returns their number.
///
/// No stable tokio metric provides that number, and `on_thread_park` would never fire while a task spins. Instead, this
/// function queues an empty task, and counts the tasks that run before it.
async fn run_ready_tasks() -> u64 {
    let last = tokio::spawn(async {});
    let mut polls = 0;
    while !last.is_finished() {
        yield_now().await;
        polls += 1;
    }
    polls - 1
}

impl Threads {
    pub fn count(self: &Arc<Self>, builder: &mut Builder) {
        let threads = self.clone();
        // Unlike `on_thread_start`, this runs before `spawn_blocking` returns.
        builder.thread_name_fn(move || {
            threads.started.fetch_add(1, SeqCst);
            "simulation-blocking".to_owned()
        });
        let threads = self.clone();
        builder.on_thread_stop(move || {
            threads.ended.fetch_add(1, SeqCst);
        });
    }

    pub fn started(&self) -> u64 {
        self.started.load(SeqCst)
    }

    fn are_working(&self) -> bool {
        self.ended.load(SeqCst) < self.started()
    }
}

impl Droppable {
    fn get(&self) -> &Runtime {
        self.0.as_ref().expect("only `drop` takes the runtime")
    }
}

impl Drop for Droppable {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Advances the clock of the current runtime to `time`, if the clock is behind.
pub(super) fn catch_up(time: Instant) {
    let behind = time.saturating_duration_since(Instant::now());
    if !behind.is_zero() {
        // The first poll of `advance` moves the clock. The rest of that future only yields.
        advance(behind).now_or_never();
    }
}

/// Tries to build a runtime at the next real instant that is a whole number of ticks after `origin`. Returns `None` if
/// it misses that instant.
fn build_in_phase(builder: &mut Builder, origin: Instant, attempt: u32) -> Option<Droppable> {
    let phase = |time: RealInstant| (time - origin.into_std()).as_nanos() % TICK.as_nanos();
    let earliest = RealInstant::now() + WAKING_TIME;
    let target = earliest + TICK - Duration::from_nanos(phase(earliest) as u64);
    std::thread::sleep(target - earliest);
    let delay_of_trial = |number| {
        let at = target - TRIAL_BUILD_TIME * number;
        build_at(builder, at).1 - at
    };
    let mut delays: Vec<Duration> = (1..=TRIAL_BUILDS).rev().map(delay_of_trial).collect();
    delays.sort_unstable();
    // Without jitter, a machine with very regular timing could miss by the same few nanoseconds each time.
    let scatter = Duration::from_nanos((attempt % 16).into());
    let (runtime, built) = build_at(builder, target - delays[delays.len() / 2] + scatter);
    (phase(built) == 0).then_some(runtime)
}

/// Waits until `at`, builds a runtime, and returns it with the time of its clock.
fn build_at(builder: &mut Builder, at: RealInstant) -> (Droppable, RealInstant) {
    while RealInstant::now() < at {}
    let runtime = builder.build().expect("a runtime without I/O can always be built");
    let built = {
        let _inside = runtime.enter();
        Instant::now().into_std()
    };
    (Droppable(Some(runtime)), built)
}
