//! A simulated process that runs a program with a client, and the faults that can be injected into it.

use std::any::type_name_of_val;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::process::{ExitCode, Termination};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{Registry, SimulatedProcess, panic_text};
use futures_util::future::LocalBoxFuture;
use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Cluster, address};
use super::panics::INJECTED_PANIC;
use super::process::{Common, Container, Identity, ProcessTasks, is_inside_process};
use super::trace::{Kind, Who};
use super::{clocks, journal};
use crate::client::{Client, ClientOptions};
use crate::logic::ids::NodeId;
use crate::net::memory::Outage;
use crate::net::wait::wait_until;

/// How long after its failure a process is started again, as by systemd or Kubernetes.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// How long a program has to return after a request to stop: the default of systemd.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// After this many immediate failures in a row, a process counts as unable to start.
const FAILED_STARTS: u32 = 3;

/// The rule that a program breaks with a panic outside of its actors and tasks.
const NO_PANIC: &str = "no process panics";

/// A simulated process, from [`TestCluster::process`](super::TestCluster::process). Clones refer to the same process,
/// and dropping them does not end it.
///
/// Only the test may kill, stop, start or pause it, not a process.
#[derive(Clone)]
pub struct Process(Rc<Shared>);

struct Shared {
    cluster: Cluster,
    name: String,
    number: usize,
    program: Box<dyn Fn(Client) -> LocalBoxFuture<'static, Result<(), String>>>,
    /// The state shared with the `Driver` of a user's simulation; `None` in Quorate's own scenarios.
    common: Option<Weak<Common>>,
    state: RefCell<State>,
    /// The number of starts. It identifies the incarnation, so that the end of one does not affect the next.
    starts: Cell<u64>,
    /// The reason for the last failure, and the number of consecutive starts that failed immediately.
    failures: RefCell<(String, u32)>,
    has_ended: Notify,
}

#[derive(Clone)]
enum State {
    Running(Tasks, Identity),
    Killed,
    /// The program has returned after a request to stop.
    Stopped,
    /// The process has failed, and is about to be restarted.
    Failed,
    Finished,
}

#[derive(Clone)]
enum Tasks {
    Local(ProcessTasks),
    Contained(Rc<Container>),
}

/// Returns the name of the host of a process.
pub(super) fn host(number: usize) -> String {
    format!("p{number}")
}

/// Converts the return value of a `main` into a result. A failure becomes the value's debug text.
pub(super) fn outcome_of(value: impl Termination + fmt::Debug) -> Result<(), String> {
    let text = format!("{value:?}");
    // Avoid `report` for an `Err`: it would print each failed start without the process or seed. The timeline shows
    // both.
    let is_error = type_name_of_val(&value).starts_with("core::result::Result<") && text.starts_with("Err(");
    if !is_error && value.report() == ExitCode::SUCCESS { Ok(()) } else { Err(text) }
}

impl Process {
    /// Creates a process that does not run yet. `number` must be unique in the cluster. Its program must spawn only
    /// local tasks.
    pub(super) fn new<T: Termination + fmt::Debug>(
        cluster: &Cluster,
        number: usize,
        name: &str,
        program: impl AsyncFn(Client) -> T + 'static,
    ) -> Process {
        Process::new_in(None, cluster, number, name, program)
    }

    /// Like [`new`](Self::new). With `common`, the program may spawn any kind of task.
    pub(super) fn new_in<T: Termination + fmt::Debug>(
        common: Option<Weak<Common>>,
        cluster: &Cluster,
        number: usize,
        name: &str,
        program: impl AsyncFn(Client) -> T + 'static,
    ) -> Process {
        let program = Rc::new(program);
        let program = move |client| -> LocalBoxFuture<'static, Result<(), String>> {
            let program = program.clone();
            Box::pin(async move { outcome_of(program(client).await) })
        };
        Process(Rc::new(Shared {
            cluster: cluster.clone(),
            name: name.to_owned(),
            number,
            program: Box::new(program),
            common,
            state: RefCell::new(State::Killed),
            starts: Cell::new(0),
            failures: RefCell::default(),
            has_ended: Notify::new(),
        }))
    }

    /// Ends the process at once, like `kill -9`. The process releases no locks and closes no sessions, so they have to
    /// expire. Unlike `kill -9`, this method runs the program's destructors.
    pub async fn kill(&self) {
        if matches!(self.state(), State::Running(..) | State::Failed) {
            self.fault("is killed");
            self.end(State::Killed);
        }
    }

    /// Stops the process like `systemctl stop`, and waits for it to exit. [`stop_requested`](super::stop_requested)
    /// completes, and the program is killed, with a warning, unless it returns within 90 s. A program that has not
    /// called `stop_requested` is killed at once, like a program without a signal handler.
    ///
    /// Whatever the program returns, the process does not count as [`finished`](Self::finished), and stays down until
    /// [`restart`](Self::restart).
    pub async fn stop(&self) {
        self.request_stop().await;
        self.stopped().await;
    }

    /// Starts the program again, with a new client. A process that is running is killed first.
    pub async fn restart(&self) {
        self.kill().await;
        self.note(Kind::Heal, "starts again");
        self.start();
    }

    /// Stops all tasks until [`resume`](Self::resume), like `SIGSTOP`. Its leases expire meanwhile.
    pub async fn pause(&self) {
        if let State::Running(tasks, _) = self.state()
            && !tasks.is_frozen()
        {
            self.fault("is paused");
            tasks.freeze(true);
        }
    }

    /// Lets a paused process continue where it was.
    pub async fn resume(&self) {
        if let State::Running(tasks, _) = self.state()
            && tasks.is_frozen()
        {
            self.note(Kind::Heal, "resumes");
            tasks.freeze(false);
        }
    }

    /// Separates the process from all nodes, processes and clients, until [`reconnect`](Self::reconnect). Its
    /// connections go silent but stay open, so data that was already sent may arrive late.
    pub async fn cut_off(&self) {
        self.fault("is cut off");
        self.0.cluster.network().set_outage(&self.host(), Some(Outage::CutOff));
    }

    /// Drops the replies to and from the process, until [`reconnect`](Self::reconnect). Requests still arrive over open
    /// connections, so a call can take effect without its caller finding out.
    pub async fn lose_replies(&self) {
        self.fault("loses replies");
        self.0.cluster.network().set_outage(&self.host(), Some(Outage::LosesReplies));
    }

    /// Ends [`cut_off`](Self::cut_off) and [`lose_replies`](Self::lose_replies).
    pub async fn reconnect(&self) {
        self.note(Kind::Heal, "is reconnected");
        self.0.cluster.network().set_outage(&self.host(), None);
    }

    /// Steps the wall clock of the process, so that it is wrong by this many milliseconds, also after a restart. 0
    /// corrects it. This changes [`Client::unix_time_ms`], but no timer.
    pub async fn skew_clock(&self, error_ms: i64) {
        match error_ms {
            0 => self.note(Kind::Heal, &clocks::describe(error_ms)),
            _ => self.fault(&clocks::describe(error_ms)),
        }
        self.0.cluster.clocks().set_error(&self.host(), error_ms);
    }

    /// Makes a supervised actor panic. `path` consists of the names of its trees and its own, such as `app/worker`.
    ///
    /// # Panics
    /// If no actor or supervisor runs at this path. The message lists the actors that do.
    pub async fn crash_actor(&self, path: &str) {
        let is_crashed =
            self.registries().iter().any(|registry| registry.crash(path, INJECTED_PANIC).is_ok());
        assert!(is_crashed, "{} has no running actor at {path}; it has {:?}", self.0.name, self.actors());
        self.fault(&format!("has a panic in its actor {path}"));
    }

    /// Waits until the program has returned by itself, without an error.
    pub async fn finished(&self) {
        wait_until(&self.0.has_ended, || matches!(*self.0.state.borrow(), State::Finished).then_some(()))
            .await;
    }

    /// Like [`stop`](Self::stop), without waiting.
    pub(super) async fn request_stop(&self) {
        match self.state() {
            State::Running(_, identity) if identity.stop.is_sent() => {}
            State::Running(_, identity) if identity.stop.has_handler() => {
                self.fault("is asked to stop");
                // systemd sends `SIGCONT`, too.
                self.resume().await;
                identity.stop.send();
                spawn_local(self.clone().kill_if_late(self.0.starts.get()));
            }
            State::Running(..) | State::Failed => {
                self.fault("is asked to stop, and is killed because it does not wait for `stop_requested`");
                self.end(State::Killed);
            }
            State::Killed | State::Stopped | State::Finished => {}
        }
    }

    /// Whether the process is still running after a request to stop.
    pub(super) fn is_stopping(&self) -> bool {
        matches!(self.state(), State::Running(_, identity) if identity.stop.is_sent())
    }

    /// Waits while the process [is stopping](Self::is_stopping).
    pub(super) async fn stopped(&self) {
        wait_until(&self.0.has_ended, || (!self.is_stopping()).then_some(())).await;
    }

    async fn kill_if_late(self, start: u64) {
        let has_ended = || (self.0.starts.get() != start || !self.is_running()).then_some(());
        if timeout(STOP_TIMEOUT, wait_until(&self.0.has_ended, has_ended)).await.is_err() {
            self.fault(&format!("has not stopped within {STOP_TIMEOUT:?}, and is killed"));
            journal::warn(format!(
                "{} has called `stop_requested`, but had to be killed; make its program return within \
                 {STOP_TIMEOUT:?} of the request",
                self.0.name
            ));
            self.end(State::Killed);
        }
    }

    /// Returns the paths of the running actors, excluding the client's own actors.
    pub(super) fn actors(&self) -> Vec<String> {
        self.registries().iter().flat_map(|registry| registry.actors()).collect()
    }

    /// Returns an error if the process keeps failing at its start, which means that the test has run without it.
    pub(super) fn check_starts(&self) -> Result<(), String> {
        let (reason, in_a_row) = &*self.0.failures.borrow();
        if *in_a_row < FAILED_STARTS || !matches!(self.state(), State::Failed) {
            return Ok(());
        }
        Err(format!(
            "the test has ended, but the last {in_a_row} starts of {} have failed at once: {reason}; if that is \
             intended, kill the process before the test ends",
            self.0.name
        ))
    }

    /// Says what the process is doing, unless it has finished.
    pub(super) fn describe(&self) -> Option<String> {
        let state = match self.state() {
            State::Running(tasks, _) if tasks.is_frozen() => "is paused",
            State::Running(..) if !self.is_healthy() => "is cut off, or loses replies",
            State::Running(..) => "is running",
            State::Killed => "was killed",
            State::Stopped => "was stopped",
            State::Failed => "has failed",
            State::Finished => return None,
        };
        Some(format!("the process {} {state}", self.0.name))
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.state(), State::Running(..))
    }

    /// Whether the process is running, is not paused, and has no network outage.
    pub(super) fn is_healthy(&self) -> bool {
        matches!(self.state(), State::Running(tasks, _) if !tasks.is_frozen())
            && self.0.cluster.network().outage(&self.host()).is_none()
    }

    pub(super) fn host(&self) -> String {
        host(self.0.number)
    }

    pub(super) fn who(&self) -> Who {
        Who::Client(self.0.number as u32 + 1)
    }

    /// Separates the process from the nodes, or connects it with them again. It still reaches other processes.
    pub(super) fn cut_from_nodes(&self, cut: bool) {
        if cut {
            self.fault("is cut off from the nodes");
        } else {
            self.note(Kind::Heal, "reaches the nodes again");
        }
        for node in self.0.cluster.nodes() {
            self.0.cluster.network().partition(&[&self.host()], &[&node.to_string()], cut);
        }
    }

    /// Resets all connections of the process. Data in flight is lost.
    pub(super) fn reset_connections(&self) {
        self.fault("loses its connections");
        self.0.cluster.network().break_all_connections(&self.host());
    }

    /// Starts the program, which must not be running.
    pub(super) fn start(&self) {
        assert!(!self.is_running(), "a process runs once at a time");
        let (end, ended) = mpsc::unbounded_channel();
        let trees = SimulatedProcess::new(move |reason| drop(end.send(reason)));
        let identity = Identity::new(&self.0.name, trees);
        let tasks = match &self.0.common {
            Some(common) => {
                let common =
                    common.upgrade().expect("a process can start only in the run that has created it");
                Tasks::Contained(common.start(self.0.number, identity.clone()))
            }
            None => Tasks::Local(ProcessTasks::start_as(Some(identity.clone()))),
        };
        let shared = self.0.clone();
        let main = tasks.spawn(async move {
            let cluster = &shared.cluster;
            // An operator may replace every node that a paused process knows, so include the nodes that may join later.
            let machines = (cluster.nodes().len() + cluster.spares()) as u64;
            let adjust = |options: &mut ClientOptions| {
                options.endpoints = (1..=machines).map(NodeId).map(address).collect()
            };
            (shared.program)(cluster.start_client(&host(shared.number), adjust).await).await
        });
        self.0.state.replace(State::Running(tasks, identity));
        self.0.starts.set(self.0.starts.get() + 1);
        spawn_local(self.clone().supervise(self.0.starts.get(), main, ended));
    }

    /// Ends the process without counting that as a fault.
    pub(super) fn remove(&self) {
        self.end(State::Killed);
    }

    /// Waits until an incarnation ends by itself, and does what the operating system and a service manager would do.
    async fn supervise(
        self,
        start: u64,
        main: JoinHandle<Result<(), String>>,
        mut ended: mpsc::UnboundedReceiver<String>,
    ) {
        let started = Instant::now();
        let outcome = tokio::select! {
            biased;
            Some(reason) = ended.recv() => Err(reason),
            outcome = main => match outcome.map_err(|error| error.try_into_panic()) {
                Ok(outcome) => outcome.map_err(|error| format!("its program has returned {error}")),
                Err(Ok(panic)) => {
                    let text = format!("{} panicked: {}", self.0.name, panic_text(&*panic));
                    return self.0.cluster.watch().violation(NO_PANIC, text);
                }
                Err(Err(_killed)) => return,
            },
        };
        if self.0.starts.get() != start || !self.is_running() {
            return;
        }
        if self.is_stopping() {
            let reason = outcome.err().map(|reason| format!(": {reason}")).unwrap_or_default();
            self.note(Kind::End, &format!("has stopped{reason}"));
            return self.end(State::Stopped);
        }
        let Err(reason) = outcome else {
            self.note(Kind::End, "has finished");
            return self.end(State::Finished);
        };
        self.note(Kind::End, &format!("exits: {reason}"));
        let in_a_row = if started.elapsed() < RESTART_DELAY { self.0.failures.borrow().1 + 1 } else { 0 };
        self.0.failures.replace((reason, in_a_row));
        self.end(State::Failed);
        sleep(RESTART_DELAY).await;
        if self.0.starts.get() == start && matches!(self.state(), State::Failed) {
            self.note(Kind::Heal, "starts again");
            self.start();
        }
    }

    fn end(&self, next: State) {
        if let State::Running(tasks, _) = self.0.state.replace(next) {
            tasks.kill();
        }
        self.0.has_ended.notify_waiters();
    }

    fn registries(&self) -> Vec<Arc<Registry>> {
        let State::Running(_, identity) = self.state() else { return Vec::new() };
        identity.trees.registries()
    }

    fn state(&self) -> State {
        // Only the test may control processes. A process started by another would become part of it, and a process
        // cannot drop the task that is running.
        assert!(
            !is_inside_process(),
            "a process cannot start, pause or kill {}; do that in the test",
            self.0.name
        );
        self.0.state.borrow().clone()
    }

    fn fault(&self, text: &str) {
        self.0.cluster.watch().fault(self.who(), format!("{} {text}", self.0.name));
    }

    fn note(&self, kind: Kind, text: &str) {
        self.0.cluster.watch().note(self.who(), kind, format!("{} {text}", self.0.name));
    }
}

impl Tasks {
    fn spawn<F: Future + 'static>(&self, task: F) -> JoinHandle<F::Output> {
        match self {
            Tasks::Local(tasks) => tasks.spawn(task),
            Tasks::Contained(container) => container.spawn(task),
        }
    }

    fn freeze(&self, is_frozen: bool) {
        match self {
            Tasks::Local(tasks) => tasks.freeze(is_frozen),
            Tasks::Contained(container) => container.freeze(is_frozen),
        }
    }

    fn is_frozen(&self) -> bool {
        match self {
            Tasks::Local(tasks) => tasks.is_frozen(),
            Tasks::Contained(container) => container.is_frozen(),
        }
    }

    fn kill(&self) {
        match self {
            Tasks::Local(tasks) => tasks.kill(),
            Tasks::Contained(container) => container.kill(),
        }
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Process({})", self.0.name)
    }
}
