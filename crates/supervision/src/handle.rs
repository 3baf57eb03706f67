//! References to running supervisors.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Poll};

use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::child::AnyChild;
use super::exit::Exit;
use super::runner::Input;

/// A cheap reference to a supervisor that stays valid across its restarts.
#[derive(Clone)]
pub struct TreeRef {
    shared: Arc<Shared>,
}

struct Shared {
    name: Arc<str>,
    inbox: RwLock<Option<mpsc::UnboundedSender<Input>>>,
    /// The current stage. The channel has one receiver for each waiting task.
    stage: watch::Sender<Stage>,
    /// Wakes the waiting tasks. The `watch` channel would wake them in random order, which a simulation cannot
    /// reproduce.
    changed: Notify,
}

/// The state of a supervisor, as seen by those who wait for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Idle,
    Starting,
    Up,
    Ended(Exit),
}

/// Why a request to a supervisor failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChildError {
    /// The supervisor is not running, or is shutting down.
    #[error("the supervisor is not running")]
    SupervisorGone,
    /// A child of this name is running.
    #[error("there already is a child named {0}")]
    Duplicate(String),
    /// There is no child of this name.
    #[error("there is no child named {0}")]
    Unknown(String),
    /// The name is empty or contains a `/`.
    #[error("{0:?} is not a valid name for a child")]
    BadName(String),
    /// The child ended before it was up. It may be restarted, depending on its [`Restart`](super::Restart).
    #[error("the child did not start: {0}")]
    NotStarted(Exit),
}

/// Answers a request.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, ChildError>>;

impl TreeRef {
    pub(crate) fn new(name: Arc<str>) -> Self {
        let stage = watch::Sender::new(Stage::Idle);
        Self { shared: Arc::new(Shared { name, inbox: RwLock::new(None), stage, changed: Notify::new() }) }
    }

    /// Adds a child to the running supervisor and starts it. The future returns the child's generation once it is up.
    /// The request is sent immediately; the future may be dropped.
    ///
    /// The child is not started again when the supervisor itself restarts. After its last exit it is removed from the
    /// tree, and its name can be reused.
    pub fn start_child(&self, child: impl Into<AnyChild>) -> Pending<u64> {
        let (reply, started) = oneshot::channel();
        self.send(Input::StartChild(child.into(), reply));
        Pending(started)
    }

    /// Stops a child for good. The future returns how it ended. The request is sent immediately; the future may be
    /// dropped.
    pub fn stop_child(&self, name: impl Into<String>) -> Pending<Exit> {
        let (reply, stopped) = oneshot::channel();
        self.send(Input::StopChild(name.into(), reply));
        Pending(stopped)
    }

    /// Like [`stop_child`](Self::stop_child), for a child that is a supervisor. Its actors are killed: they neither
    /// handle their waiting messages nor run their hooks.
    #[doc(hidden)]
    pub fn kill_subtree(&self, name: impl Into<String>) -> Pending<Exit> {
        let (reply, stopped) = oneshot::channel();
        self.send(Input::KillSubtree(name.into(), reply));
        Pending(stopped)
    }

    /// Stops all children in reverse order, then the supervisor. The future returns how it ended. The request is sent
    /// immediately; the future may be dropped. Use this only for the root of a tree: any other supervisor would be
    /// restarted by its parent.
    pub fn shutdown(&self) -> impl Future<Output = Exit> {
        let was_started = *self.shared.stage.borrow() != Stage::Idle;
        self.send(Input::Shutdown);
        async move { if was_started { self.ended().await } else { Exit::Stopped } }
    }

    /// Waits until all children have started.
    ///
    /// # Errors
    /// The exit of the supervisor, if it ended instead.
    pub async fn ready(&self) -> Result<(), Exit> {
        match self.stage(|stage| matches!(stage, Stage::Up | Stage::Ended(_))).await {
            Stage::Ended(exit) => Err(exit),
            _ => Ok(()),
        }
    }

    /// Waits until the supervisor has ended.
    pub async fn ended(&self) -> Exit {
        match self.stage(|stage| matches!(stage, Stage::Ended(_))).await {
            Stage::Ended(exit) => exit,
            _ => Exit::Lost,
        }
    }

    /// Whether all children have started and the supervisor has not ended.
    pub fn is_up(&self) -> bool {
        *self.shared.stage.borrow() == Stage::Up
    }

    async fn stage(&self, reached: impl Fn(&Stage) -> bool) -> Stage {
        let seen = self.shared.stage.subscribe();
        loop {
            let changed = self.shared.changed.notified();
            let stage = seen.borrow().clone();
            if reached(&stage) {
                return stage;
            }
            changed.await;
        }
    }

    fn set_stage(&self, stage: Stage) {
        self.shared.stage.send_replace(stage);
        self.shared.changed.notify_waiters();
    }

    /// If there is no supervisor, the command is dropped. This closes its reply channel, so the caller gets an error.
    fn send(&self, event: Input) {
        let inbox = self.shared.inbox.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(inbox) = inbox.as_ref() {
            let _ = inbox.send(event);
        }
    }

    pub(crate) fn attach(&self, inbox: mpsc::UnboundedSender<Input>) {
        *self.shared.inbox.write().unwrap_or_else(PoisonError::into_inner) = Some(inbox);
        self.set_stage(Stage::Starting);
    }

    /// Whether a task waits for this supervisor, and so would learn of its end.
    pub(crate) fn is_awaited(&self) -> bool {
        self.shared.stage.receiver_count() > 0
    }

    pub(crate) fn up(&self) {
        self.set_stage(Stage::Up);
    }

    pub(crate) fn detach(&self, exit: Exit) {
        *self.shared.inbox.write().unwrap_or_else(PoisonError::into_inner) = None;
        self.set_stage(Stage::Ended(exit));
    }
}

impl fmt::Debug for TreeRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TreeRef({})", self.shared.name)
    }
}

/// The result of a request to a supervisor. The request is carried out even if this is dropped.
#[derive(Debug)]
pub struct Pending<T>(oneshot::Receiver<Result<T, ChildError>>);

impl<T> Future for Pending<T> {
    type Output = Result<T, ChildError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|reply| reply.unwrap_or(Err(ChildError::SupervisorGone)))
    }
}
