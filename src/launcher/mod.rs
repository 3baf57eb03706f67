//! The launcher: runs the nodes of a cluster as child processes and restarts them when they fail.
//!
//! * `child.rs`: one process: start, output, signals, exit.
//! * `exit_action.rs`: what to do when a process exits: restart it or leave it down.
//! * `console.rs`: the output of all processes on one stream, with the node's name before each line.
//! * `follower.rs`: the process that writes an archive.
//! * `ports.rs`: checks that the nodes' addresses are free before any process is started.
//! * `tether.rs`: ends a process with its parent on systems other than Linux.
//!
//! Guarantees:
//! * Child processes never outlive the launcher, however it ends.
//! * The terminal's Ctrl-C does not reach them, so the launcher determines the order of the shutdown.
//! * A stalled terminal does not stall a node: lines are dropped and counted.
//!
//! A node that fails is always restarted, but only rarely once it has failed too often. A node whose configuration is
//! rejected at its first start, or whose data is damaged, stays down until [`Order::Retry`]: an operator has to
//! repair it first, and it must not start in the middle of the repair. The launcher does not check whether the
//! cluster serves requests; `cli::up` does that with a client.

mod child;
mod console;
mod exit_action;
pub(crate) mod follower;
mod ports;
pub(crate) mod tether;

use std::collections::BTreeMap;
use std::fmt;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::logic::ids::NodeId;
use crate::logic::restart::{Decision, RestartPolicy, RestartState};
use crate::node::config::LauncherConfig;

use child::Child;
pub use child::{Ending, end_with_parent};
pub use console::Console;
use console::Source;
use exit_action::reason_to_stay_down;
pub use ports::check as check_addresses;

/// A request to a running launcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Stop all nodes gracefully, then return.
    Stop,
    /// Kill all nodes, then return.
    Kill,
    /// Start all nodes that are down or waiting for a restart, and reset their failure counts.
    Retry,
}

/// An event of a node process. `Display` formats it as a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The process was started.
    Started {
        /// The node.
        node: NodeId,
        /// Process id.
        pid: u32,
        /// The number of this start, from 1.
        generation: u32,
    },
    /// The process ended unexpectedly or could not be started.
    Failed {
        /// The node.
        node: NodeId,
        /// How the process ended.
        ending: Ending,
        /// The time until the restart.
        restart_in: Duration,
        /// Whether the node has failed more often than the policy allows, so that restarts are rare from now on.
        too_often: bool,
    },
    /// The process ended and is not restarted until [`Order::Retry`].
    LeftDown {
        /// The node.
        node: NodeId,
        /// How the process ended.
        ending: Ending,
        /// Why it is not restarted, and what to do.
        advice: String,
    },
    /// The process ended as requested.
    Stopped {
        /// The node.
        node: NodeId,
        /// How the process ended.
        ending: Ending,
    },
    /// The process did not end in time after a request, and is killed.
    Overdue {
        /// The node.
        node: NodeId,
    },
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started { node, pid, generation: 1 } => write!(f, "{node} started (process {pid})"),
            Self::Started { node, pid, generation } => {
                write!(f, "{node} restarted (process {pid}, start {generation})")
            }
            Self::Failed { node, ending, restart_in, too_often: false } => {
                write!(f, "{node} {ending}; restarting in {} ms", restart_in.as_millis())
            }
            Self::Failed { node, ending, restart_in, too_often: true } => write!(
                f,
                "{node} {ending}; it has failed too often (launcher.max_restarts), so the next restart is only \
                 in {} s; see its output above",
                restart_in.as_secs()
            ),
            Self::LeftDown { node, ending, advice } => write!(f, "{node} {ending}; {advice}"),
            Self::Stopped { node, ending } => write!(f, "{node} {ending}"),
            Self::Overdue { node } => write!(f, "{node} did not stop in time; killing it"),
        }
    }
}

/// The result of [`Launcher::run`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Nodes that were down, or had failed too often, before the launcher stopped.
    pub left_down: Vec<NodeId>,
}

/// When nodes are restarted, and how long they may take to stop.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The restart policy of each node.
    pub policy: RestartPolicy,
    /// A node that has not stopped after this time is killed.
    pub stop_timeout: Duration,
}

impl From<&LauncherConfig> for Settings {
    fn from(config: &LauncherConfig) -> Self {
        // A process takes about this long to start, so an immediate restart would gain little.
        let first = Duration::from_millis(100);
        let max = Duration::from_millis(config.backoff_max_ms);
        let policy = RestartPolicy::intensity(config.max_restarts, Duration::from_secs(60))
            .delays(first, (first * 2).min(max), max)
            .stable_after(Duration::from_secs(30));
        Self { policy, stop_timeout: Duration::from_secs(config.stop_timeout_s) }
    }
}

/// Runs node processes.
pub struct Launcher<C> {
    command: C,
    settings: Settings,
    console: Console,
    input: Bytes,
    notices: mpsc::UnboundedSender<Notice>,
    slots: BTreeMap<NodeId, Slot>,
    started_at: Instant,
    stopping: bool,
    events: mpsc::UnboundedSender<Event>,
    inbox: mpsc::UnboundedReceiver<Event>,
}

/// The state of one node.
struct Slot {
    state: State,
    generation: u32,
    restarts: RestartState,
    /// Whether its configuration and data directory have ever been accepted.
    accepted: bool,
}

enum State {
    Running {
        child: Child,
        since: Instant,
    },
    /// Waits for its restart.
    Waiting {
        too_often: bool,
    },
    /// Not restarted until [`Order::Retry`].
    Down,
    Stopped,
}

enum Event {
    /// The process ended.
    Ended(NodeId, Ending),
    /// The restart delay after this start of a node is over.
    Due(NodeId, u32),
    /// The time for a graceful stop is over.
    Overdue,
}

impl<C: Fn(NodeId) -> Command> Launcher<C> {
    /// Creates a launcher without starting any process. `command` returns the command line of a node. The output of
    /// the processes goes to `console`, events to `notices`.
    pub fn new(
        nodes: &[NodeId],
        command: C,
        settings: Settings,
        console: Console,
        notices: mpsc::UnboundedSender<Notice>,
    ) -> Self {
        let (events, inbox) = mpsc::unbounded_channel();
        let slot = |&node: &NodeId| {
            let restarts = RestartState::new(&settings.policy, node.0);
            (node, Slot { state: State::Down, generation: 0, restarts, accepted: false })
        };
        let slots = nodes.iter().map(slot).collect();
        let started_at = Instant::now();
        let input = Bytes::new();
        let stopping = false;
        Self { command, settings, console, input, notices, slots, started_at, stopping, events, inbox }
    }

    /// Sets the standard input of every process. Empty by default.
    pub fn input(mut self, text: impl Into<Bytes>) -> Self {
        self.input = text.into();
        self
    }

    /// Starts all nodes and keeps them running until it is told to stop (a closed channel counts as [`Order::Stop`])
    /// or no node is left that could run. When it returns, all child processes have ended.
    ///
    /// Run it on a thread that lives as long as the nodes, such as the main thread: the kernel kills the child
    /// processes when the thread that started them ends.
    pub async fn run(mut self, mut orders: mpsc::Receiver<Order>) -> Outcome {
        self.retry();
        let mut listening = true;
        while !self.finished() {
            tokio::select! {
                biased;
                order = orders.recv(), if listening => {
                    listening = order.is_some();
                    match order {
                        Some(Order::Retry) => self.retry(),
                        Some(Order::Kill) => self.end_all(libc::SIGKILL),
                        Some(Order::Stop) | None => self.stop(),
                    }
                }
                event = self.inbox.recv() => match event.expect("the launcher holds a sender") {
                    Event::Ended(node, ending) => self.ended(node, ending),
                    Event::Due(node, generation) => self.due(node, generation),
                    Event::Overdue => self.overdue(),
                },
            }
        }
        let down = |(&node, slot): (&NodeId, &Slot)| matches!(slot.state, State::Down).then_some(node);
        Outcome { left_down: self.slots.iter().filter_map(down).collect() }
    }

    fn finished(&self) -> bool {
        self.slots.values().all(|slot| matches!(slot.state, State::Down | State::Stopped))
    }

    fn notify(&self, notice: Notice) {
        // The receiver may be gone.
        let _ = self.notices.send(notice);
    }

    fn slot(&mut self, node: NodeId) -> &mut Slot {
        self.slots.get_mut(&node).expect("events name nodes of this launcher")
    }

    fn start(&mut self, node: NodeId) {
        let spawned =
            Child::spawn((self.command)(node), self.input.clone(), Source::Node(node), &self.console);
        let slot = self.slot(node);
        slot.generation += 1;
        match spawned {
            Ok((child, ending)) => {
                let pid = child.pid();
                let generation = slot.generation;
                slot.state = State::Running { child, since: Instant::now() };
                let events = self.events.clone();
                tokio::spawn(async move {
                    // Fails only if the launcher was dropped.
                    let _ = events.send(Event::Ended(node, ending.await));
                });
                self.notify(Notice::Started { node, pid, generation });
            }
            Err(error) => self.failed(node, Ending::not_started(&error), Duration::ZERO),
        }
    }

    fn ended(&mut self, node: NodeId, ending: Ending) {
        let State::Running { since, .. } = self.slot(node).state else { return };
        if self.stopping {
            self.slot(node).state = State::Stopped;
            self.notify(Notice::Stopped { node, ending });
        } else {
            self.failed(node, ending, since.elapsed());
        }
    }

    fn failed(&mut self, node: NodeId, ending: Ending, uptime: Duration) {
        let now = self.started_at.elapsed();
        let healthy_time = exit_action::healthy_time(&ending, uptime);
        let policy = &self.settings.policy;
        let seldom = policy.window.max(policy.max_delay);
        let slot = self.slot(node);
        slot.accepted |= !exit_action::is_rejection(&ending);
        if let Some(advice) = reason_to_stay_down(&ending, slot.accepted) {
            slot.state = State::Down;
            return self.notify(Notice::LeftDown { node, ending, advice });
        }
        let (restart_in, too_often) = match slot.restarts.failed(now, healthy_time) {
            Decision::Restart(delay) => (delay, false),
            Decision::GiveUp => (seldom, true),
        };
        slot.state = State::Waiting { too_often };
        let due = Event::Due(node, slot.generation);
        self.send_later(restart_in, due);
        self.notify(Notice::Failed { node, ending, restart_in, too_often });
    }

    fn due(&mut self, node: NodeId, generation: u32) {
        let slot = self.slot(node);
        if matches!(slot.state, State::Waiting { .. }) && slot.generation == generation {
            self.start(node);
        }
    }

    fn retry(&mut self) {
        if self.stopping {
            return;
        }
        for node in self.slots.keys().copied().collect::<Vec<_>>() {
            let restarts = RestartState::new(&self.settings.policy, node.0);
            let slot = self.slot(node);
            if matches!(slot.state, State::Down | State::Waiting { .. }) {
                slot.restarts = restarts;
                self.start(node);
            }
        }
    }

    fn stop(&mut self) {
        if !self.stopping {
            self.end_all(libc::SIGTERM);
            self.send_later(self.settings.stop_timeout, Event::Overdue);
        }
    }

    fn end_all(&mut self, signal: i32) {
        self.stopping = true;
        for slot in self.slots.values_mut() {
            match &slot.state {
                State::Running { child, .. } => child.signal(signal),
                State::Waiting { too_often: false } => slot.state = State::Stopped,
                State::Waiting { too_often: true } => slot.state = State::Down,
                State::Down | State::Stopped => {}
            }
        }
    }

    fn overdue(&mut self) {
        for (&node, slot) in &self.slots {
            if let State::Running { child, .. } = &slot.state {
                self.notify(Notice::Overdue { node });
                child.signal(libc::SIGKILL);
            }
        }
    }

    fn send_later(&self, delay: Duration, event: Event) {
        let events = self.events.clone();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let _ = events.send(event);
        });
    }
}
