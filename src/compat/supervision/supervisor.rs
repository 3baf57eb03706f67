//! Supervisors and references to them, with the released defaults and enums.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_supervision::{self as engine, RestartPolicy, Tree, TreeRef};

use super::{Child, ChildError, Exit, Place, Registry, Strategy};

/// The specification of a supervisor. Start it as the root of a tree with [`start`](Self::start), or add it to
/// another supervisor as a [`child`](Self::child). See [`Tree`] for the details of its methods.
pub struct Supervisor {
    tree: Tree,
    /// Whether [`progress_timeout`](Self::progress_timeout) was called.
    has_timeouts: bool,
}

impl Supervisor {
    /// Creates a supervisor without children and with the default [`RestartPolicy`].
    pub fn new(name: impl Into<Arc<str>>, strategy: Strategy) -> Self {
        Self::wrap(Tree::new(name).strategy(strategy))
    }

    /// Wraps a tree without timeouts and callback for a released signature.
    pub(crate) fn wrap(tree: Tree) -> Self {
        // Without a callback, a failed root would end the process.
        Self { tree: tree.on_give_up(|_| {}), has_timeouts: false }
    }

    /// Sets how often, and after which delays, children are restarted.
    pub fn policy(self, policy: RestartPolicy) -> Self {
        Self { tree: self.tree.policy(policy), ..self }
    }

    /// Adds a child. Children start in the order in which they were added, and stop in reverse order.
    ///
    /// # Panics
    /// If a child of this name exists, or if the name is empty or contains a `/`.
    pub fn child(self, child: impl Into<Child>) -> Self {
        Self { tree: self.tree.child(child), ..self }
    }

    /// Sets the thread on which this supervisor and its children run.
    pub fn place(self, place: Place) -> Self {
        Self { tree: self.tree.place(place), ..self }
    }

    /// As a child: like [`ChildSpec::unlimited_restarts`](super::ChildSpec::unlimited_restarts), for the whole subtree.
    pub fn unlimited_restarts(self) -> Self {
        Self { tree: self.tree.unlimited_restarts(), ..self }
    }

    /// Sets the [start timeout](Tree::start_timeout) and the [hang timeout](Tree::hang_timeout) of the actors below.
    pub fn progress_timeout(self, timeout: Duration) -> Self {
        Self { tree: self.tree.start_timeout(timeout).hang_timeout(timeout), has_timeouts: true }
    }

    /// Sets a callback for when this supervisor fails, for example because its children failed too often. No supervisor
    /// restarts a root, so its callback should end the process with a non-zero exit code.
    pub fn on_give_up(self, callback: impl Fn(&Exit) + Send + Sync + 'static) -> Self {
        Self { tree: self.tree.on_give_up(move |exit| callback(&Exit::of(exit.clone()))), ..self }
    }

    /// Returns a reference to this supervisor that stays valid across restarts. It can be taken before the start.
    pub fn handle(&self) -> SupervisorRef {
        SupervisorRef(self.tree.handle())
    }

    /// Starts this supervisor as the root of a tree, on the `LocalSet` of the current thread (an actix `System` or
    /// arbiter has one).
    ///
    /// # Panics
    /// If there is no tokio runtime with a `LocalSet`, or if the registry has a running root of this name.
    pub fn start(self, registry: &Arc<Registry>) -> SupervisorRef {
        let root = if self.has_timeouts { self } else { self.progress_timeout(Duration::MAX) };
        SupervisorRef(root.tree.start_in(registry.inner()))
    }
}

impl From<Supervisor> for Child {
    fn from(supervisor: Supervisor) -> Self {
        supervisor.tree.into()
    }
}

/// A cheap reference to a supervisor that stays valid across its restarts. See [`TreeRef`] for the details.
#[derive(Clone, Debug)]
pub struct SupervisorRef(TreeRef);

impl SupervisorRef {
    /// Wraps a reference for a released signature.
    pub(crate) fn wrap(tree: TreeRef) -> Self {
        Self(tree)
    }

    /// Returns the reference that a released signature has passed.
    pub(crate) fn inner(&self) -> &TreeRef {
        &self.0
    }

    /// Adds a child to the running supervisor and starts it. The future returns the child's generation once it is up.
    pub fn start_child(&self, child: impl Into<Child>) -> Pending<u64> {
        Pending::new(self.0.start_child(child), |generation| generation)
    }

    /// Stops a child for good. The future returns how it ended.
    pub fn stop_child(&self, name: impl Into<String>) -> Pending<Exit> {
        Pending::new(self.0.stop_child(name), Exit::of)
    }

    /// Stops all children in reverse order, then the supervisor. The request is sent immediately; the future may be
    /// dropped.
    pub fn shutdown(&self) -> impl Future<Output = Exit> {
        let ended = self.0.shutdown();
        async move { Exit::of(ended.await) }
    }

    /// Waits until all children have started.
    ///
    /// # Errors
    /// The exit of the supervisor, if it ended instead.
    pub async fn ready(&self) -> Result<(), Exit> {
        self.0.ready().await.map_err(Exit::of)
    }

    /// Waits until the supervisor has ended.
    pub async fn ended(&self) -> Exit {
        Exit::of(self.0.ended().await)
    }

    /// Whether all children have started and the supervisor has not ended.
    pub fn is_up(&self) -> bool {
        self.0.is_up()
    }
}

/// The result of a request to a supervisor. The request is carried out even if this is dropped.
pub struct Pending<T>(Pin<Box<dyn Future<Output = Result<T, ChildError>> + Send + Sync>>);

impl<T: 'static> Pending<T> {
    fn new<U: Send + 'static>(reply: engine::Pending<U>, convert: fn(U) -> T) -> Self {
        Self(Box::pin(async move { reply.await.map(convert).map_err(ChildError::of) }))
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, ChildError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(cx)
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pending")
    }
}
