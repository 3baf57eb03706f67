//! Runs a client: a supervised clerk, on its own thread or on the caller's.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use actix_supervision::{ActorSlot, Child, Exit, Port, Registry, Tree};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, mpsc, oneshot, watch};
use tokio::task::LocalSet;

use super::host::{Host, Simulated};
use super::transaction::RetryQueues;
use super::watch::Lanes;
use super::{ClientOptions, Token};
use crate::actors::clerk::ClerkActor;
use crate::actors::clerk::renewer::Renewer;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{Command, LeaseId};
use crate::messages::call::Action;
use crate::messages::clerk::{Invoke, InvokeWithReceipt, KnownAddresses, KnownSharding, OpenSessions};
use crate::messages::clerk::{Renew, Reports};
use crate::net::server::router::Router;

/// Timeout for queries to the clerk itself.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a dropped client tries to close its sessions.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// A task that runs on the thread of the clerk.
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The node that passes the answers of a client on.
#[derive(Clone, Debug)]
pub(crate) struct RelayingNode {
    pub router: Arc<Router>,
    /// Whether the client reaches this node without the network.
    pub is_direct: bool,
}

/// A running clerk. Dropping it stops the clerk.
#[derive(Debug)]
pub(super) struct ClerkRuntime {
    pub(super) clerk: ActorSlot<ClerkActor>,
    /// The port of the clerk that every call needs.
    pub(super) calls: Port<Invoke>,
    pub(super) calls_with_receipts: Port<InvokeWithReceipt>,
    pub(super) renewals: Port<Renew>,
    /// Has a receiver for each lock that is held, waited for, or being released.
    pub(super) locks: watch::Sender<()>,
    /// The keys of the held locks.
    pub(super) held: Mutex<BTreeSet<Bytes>>,
    /// The abandoned leases whose revocation the cluster has not answered yet.
    pub(super) unrevoked: Arc<Mutex<BTreeSet<LeaseId>>>,
    pub(super) reports: Arc<Reports>,
    /// The ID of the cluster's data, with the number of gaps in the contact after which it was read.
    pub(super) data_id: Mutex<Option<(u64, u32)>>,
    pub(super) retries: OnceLock<RetryQueues>,
    /// The connections on which watches and locks wait.
    pub(super) lanes: Lanes,
    /// The clerk that repeats late renewals, while there are any.
    pub(super) bypass: tokio::sync::Mutex<Weak<ClerkRuntime>>,
    pub(super) options: ClientOptions,
    /// Runs the copies of replicated machines.
    pub(super) host: OnceCell<Host>,
    pub(super) simulated: OnceLock<Simulated>,
    pub(super) has_own_thread: bool,
    relay: Option<RelayingNode>,
    /// The registry of the client's actors, unless they are part of another supervision tree.
    pub(super) registry: Weak<Registry>,
    /// Starts tasks. Dropping it stops the clerk and its thread.
    tasks: mpsc::UnboundedSender<Task>,
}

impl ClerkRuntime {
    /// Runs the keeper of a lock on the thread of the clerk. The keeper holds a client, so the clerk runs at least as
    /// long.
    pub(super) fn run_keeper(
        &self,
        keeper: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), ClerkError> {
        let running = self.locks.subscribe();
        let task = async move {
            keeper.await;
            drop(running);
        };
        self.run(task)
    }

    /// Runs a task on the thread of the clerk.
    pub(super) fn run(&self, task: impl Future<Output = ()> + Send + 'static) -> Result<(), ClerkError> {
        self.tasks.send(Box::pin(task)).map_err(|_| unavailable("the client's thread has ended"))
    }

    /// Runs a future that needs a timer on the thread of the clerk, because the caller's runtime may have none. The
    /// future is dropped when the caller gives up. Returns `None` if the thread has ended.
    pub(super) async fn with_timer<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (mut reply, output) = oneshot::channel();
        let task = async move {
            tokio::select! {
                biased;
                () = reply.closed() => {}
                output = future => drop(reply.send(output)),
            }
        };
        self.run(task).ok()?;
        output.await.ok()
    }

    /// Runs code of the user on a new thread with this name, or beside the clerk if that has no thread of its own.
    pub(super) fn run_beside(
        &self,
        name: &str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), ClerkError> {
        if !self.has_own_thread {
            return self.run(task);
        }
        spawn_thread(name, move || actix::System::new().block_on(task))
    }

    /// Like [`run_beside`](Self::run_beside), for a callback that gets each item of a stream, and may block its thread.
    pub(super) fn call_beside<T: Send>(
        &self,
        name: &str,
        mut items: impl Stream<Item = T> + Unpin + Send + 'static,
        mut callback: impl FnMut(T) + Send + 'static,
    ) -> Result<(), ClerkError> {
        if !self.has_own_thread {
            return self.run(async move {
                while let Some(item) = items.next().await {
                    callback(item);
                }
            });
        }
        spawn_thread(name, move || {
            let system = actix::System::new();
            let runtime = system.block_on(async { Handle::current() });
            let tasks = LocalSet::new();
            // tokio forbids blocking within `block_on`, so the callback runs outside. The guards let it spawn tasks.
            let _runtime = runtime.enter();
            while let Some(item) = system.block_on(tasks.run_until(items.next())) {
                let _tasks = tasks.enter();
                callback(item);
            }
        })
    }

    /// Whether a node passes the answers on to its own clients.
    pub(super) fn is_relay(&self) -> bool {
        self.relay.is_some()
    }

    /// Returns how keys are distributed over shards, if already known.
    pub(super) async fn sharding(&self) -> Option<Sharding> {
        self.with_timer(self.clerk.port().ask(KnownSharding, QUERY_TIMEOUT)).await?.ok().flatten()
    }

    /// Returns the addresses of the nodes: those that the user has named, and those that the nodes have.
    pub(super) async fn addresses(&self) -> Result<Vec<String>, ClerkError> {
        let known = self.with_timer(self.clerk.port().ask(KnownAddresses, QUERY_TIMEOUT)).await;
        known.and_then(Result::ok).ok_or_else(|| unavailable("the client is restarting; try again"))
    }

    /// Starts a clerk, on a thread of its own or on the current one.
    /// `relay` is the node that passes its answers on, if any.
    pub(super) async fn start(
        options: ClientOptions,
        own_thread: bool,
        relay: Option<RelayingNode>,
    ) -> Result<ClerkRuntime, ClerkError> {
        let is_quiet = relay.is_some() || options.token.store() != 0;
        ClerkRuntime::start_with(options, own_thread, relay, is_quiet).await
    }

    async fn start_with(
        options: ClientOptions,
        own_thread: bool,
        relay: Option<RelayingNode>,
        is_quiet: bool,
    ) -> Result<ClerkRuntime, ClerkError> {
        let Parts { mut runtime, tree, inbox, seed } = Parts::new(options, own_thread, relay, is_quiet)?;
        let (started, ready) = oneshot::channel();
        // A client is part of another program, whose process it must not end.
        let running = run(tree.on_give_up(|_| {}), seed, runtime.clerk.clone(), inbox, started);
        if own_thread {
            let thread = std::thread::Builder::new().name("quorate-client".to_owned());
            let spawned = thread.spawn(move || actix::System::new().block_on(running));
            spawned
                .map_err(|error| unavailable(format!("the client's thread could not be started: {error}")))?;
        } else {
            tokio::task::spawn_local(running);
        }
        runtime.registry = match ready.await {
            Ok(Ok(registry)) => registry,
            Ok(Err(exit)) => return Err(unavailable(format!("the client could not be started: {exit}"))),
            Err(_) => return Err(unavailable("the client's thread has ended")),
        };
        Ok(runtime)
    }

    /// Returns a clerk that runs as soon as the caller has started its tree, on the current thread.
    #[cfg(feature = "server")]
    pub(super) fn as_subtree(options: ClientOptions) -> Result<(ClerkRuntime, Tree), ClerkError> {
        assert!(options.stateless, "the other tree would not close the sessions");
        let is_quiet = options.token.store() != 0;
        let Parts { runtime, tree, inbox, .. } = Parts::new(options, false, None, is_quiet)?;
        tokio::task::spawn_local(start_tasks(inbox));
        Ok((runtime, tree))
    }

    /// Starts another clerk with the same options but a different token. The new clerk runs on this clerk's thread, so
    /// this clerk must outlive it.
    pub(super) async fn start_another(&self, token: Token) -> Result<ClerkRuntime, ClerkError> {
        let mut options = ClientOptions { token, ..self.options.clone() };
        // The nodes that the user has named may be gone by now.
        options.endpoints.extend(self.addresses().await.unwrap_or_default());
        let (reply, started) = oneshot::channel();
        let relay = self.relay.clone();
        let start =
            async move { drop(reply.send(ClerkRuntime::start_with(options, false, relay, true).await)) };
        // If the thread has ended, the reply is dropped.
        let _ = self.tasks.send(Box::pin(start));
        started.await.map_err(|_| unavailable("the client's thread has ended"))?
    }
}

/// A client whose actors have not started.
struct Parts {
    runtime: ClerkRuntime,
    tree: Tree,
    inbox: mpsc::UnboundedReceiver<Task>,
    seed: u64,
}

impl Parts {
    fn new(
        options: ClientOptions,
        own_thread: bool,
        relay: Option<RelayingNode>,
        is_quiet: bool,
    ) -> Result<Parts, ClerkError> {
        let reports = Arc::new(Reports { is_quiet, ..Reports::default() });
        let reports_of_clerk = reports.clone();
        let settings = options.settings()?;
        let seed = settings.clerk.seed;
        let max_in_flight = settings.clerk.max_in_flight;
        let slot = ActorSlot::<ClerkActor>::new("clerk");
        let node = relay.clone();
        let child = Child::new("clerk", move |context| {
            let mut settings = settings.clone();
            // Each incarnation uses other delays.
            settings.clerk.seed = seed.wrapping_add(context.generation);
            let clerk = ClerkActor::new(settings).reporting(reports_of_clerk.clone());
            match &node {
                Some(RelayingNode { router, is_direct: true }) => {
                    clerk.within_node(router.clone()).relaying(router.clone())
                }
                Some(RelayingNode { router, .. }) => clerk.relaying(router.clone()),
                None => clerk,
            }
        });
        // A client is part of another program, which may starve its thread.
        let root = Tree::new("client").start_timeout(Duration::MAX).hang_timeout(Duration::MAX);
        let renewer = ActorSlot::<Renewer>::new("renewer");
        let tree =
            root.child(child.slot(&slot)).child(Child::new("renewer", |_| Renewer::new()).slot(&renewer));
        let (tasks, inbox) = mpsc::unbounded_channel();
        let runtime = ClerkRuntime {
            calls: slot.port(),
            calls_with_receipts: slot.port(),
            clerk: slot,
            renewals: renewer.port(),
            locks: watch::Sender::new(()),
            held: Mutex::default(),
            unrevoked: Arc::default(),
            reports,
            data_id: Mutex::default(),
            retries: OnceLock::new(),
            lanes: Lanes::new(max_in_flight),
            bypass: Weak::new().into(),
            options,
            host: OnceCell::new(),
            simulated: OnceLock::new(),
            has_own_thread: own_thread,
            relay,
            registry: Weak::new(),
            tasks,
        };
        Ok(Parts { runtime, tree, inbox, seed })
    }
}

/// Runs a clerk until the client is dropped.
async fn run(
    clerk: Tree,
    seed: u64,
    slot: ActorSlot<ClerkActor>,
    tasks: mpsc::UnboundedReceiver<Task>,
    started: oneshot::Sender<Result<Weak<Registry>, Exit>>,
) {
    let registry = Registry::unlisted(seed);
    let clerk = clerk.start_in(&registry);
    // If the caller was dropped, so was the sender of the tasks.
    let _ = started.send(clerk.ready().await.map(|()| Arc::downgrade(&registry)));
    start_tasks(tasks).await;
    // If this fails, the sessions expire.
    let _ = close_sessions(&slot, Some(CLOSE_TIMEOUT)).await;
    clerk.shutdown().await;
}

/// Starts the tasks of a client until it is dropped.
async fn start_tasks(mut tasks: mpsc::UnboundedReceiver<Task>) {
    while let Some(task) = tasks.recv().await {
        tokio::task::spawn_local(task);
    }
}

fn spawn_thread(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), ClerkError> {
    let spawned = crate::encoding::spawn_deep_thread(name, run);
    spawned.map(drop).map_err(|error| unavailable(format!("the thread {name} could not be started: {error}")))
}

pub(super) fn unavailable(text: impl Into<String>) -> ClerkError {
    ClerkError::Unavailable(text.into())
}

/// Closes all sessions of a clerk, so that the servers do not keep them until they expire.
pub(super) async fn close_sessions(
    clerk: &ActorSlot<ClerkActor>,
    deadline: Option<Duration>,
) -> Result<(), ClerkError> {
    // A restarting clerk has no sessions.
    let open = clerk.port().ask(OpenSessions, deadline.unwrap_or(QUERY_TIMEOUT)).await.unwrap_or_default();
    let closed = open.into_iter().map(|lease| {
        let (reply, closed) = oneshot::channel();
        let action = Action::Write(Command::Revoke { lease });
        let invoke = Invoke { shard: Some(lease.shard), action, deadline, fail_fast: false, reply };
        let _ = clerk.port().tell(invoke);
        closed
    });
    let closed = join_all(closed).await;
    closed.into_iter().flatten().try_for_each(|outcome| outcome.map(drop))
}
