//! The client library. A [`Client`] has a method for every operation of the store, and this module has the types that
//! they take and return.
//!
//! # A transaction
//!
//! Moves 10 from one account to another, unless another client has changed one of them in between. The keys may be in
//! any shards. [`Client::transact`] builds such a transaction from a closure, and repeats it after a conflict.
//!
//! ```no_run
//! use quorate::client::{Client, ClientOptions, Compare, Error, Op, Txn};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Error> {
//! let client = Client::connect(ClientOptions::new(["127.0.0.1:7101"])).await?;
//! let ann = client.put("bank/ann", "100").await?;
//! let bob = client.put("bank/bob", "0").await?;
//! let transfer = Txn {
//!     compare: vec![Compare::version("bank/ann", ann), Compare::version("bank/bob", bob)],
//!     then: vec![Op::put("bank/ann", "90"), Op::put("bank/bob", "10")],
//!     or_else: vec![],
//! };
//! let (is_done, _results) = client.txn(transfer).await?;
//! if !is_done {
//!     println!("another client was faster; read the accounts and retry");
//! }
//! client.close().await
//! # }
//! ```
//!
//! # A lease
//!
//! Registers a service. The key disappears at most 10 s after the last renewal.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate::client::{Client, Error, Lifetime};
//!
//! # async fn register(client: Client) -> Result<(), Error> {
//! let key = "services/web/1";
//! let lease = client.grant_lease_for(key.as_bytes(), Duration::from_secs(10)).await?;
//! client.put_for(key, "10.0.0.7:8080", Lifetime::Lease(lease.id)).await?;
//! loop {
//!     tokio::time::sleep(lease.ttl / 3).await;
//!     client.renew_lease(lease.id).await?;
//! }
//! # }
//! ```
//!
//! # A lock
//!
//! Writes under a lock. If the lock is lost, the store rejects the write with [`Error::LockLost`].
//!
//! ```no_run
//! use quorate::client::{Client, Error};
//!
//! # async fn report(client: Client) -> Result<(), Error> {
//! let guard = client.lock("report").acquire().await?;
//! client.fenced(guard.fence()).put("report/newest", "2026-03").await?;
//! guard.release().await
//! # }
//! ```
//!
//! # A stale read and a watch
//!
//! ```no_run
//! use quorate::client::{Client, Consistency, Error, Event, WatchOptions};
//!
//! # async fn follow(client: Client) -> Result<(), Error> {
//! // Any replica answers, also one that cannot reach the others.
//! let color = client.with_consistency(Consistency::Stale).get("config/color").await?;
//! println!("{color:?}");
//!
//! let mut watch = client.watch(WatchOptions::prefix("config/")).await?;
//! while let Some(batch) = watch.next().await {
//!     let events: Vec<Event> = batch?.events;
//!     println!("{events:?}");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Files
//!
//! | file | contents |
//! |---|---|
//! | `kv` | operations on keys and leases |
//! | `many` | reading and putting several keys with one call |
//! | `transaction` | closures that run as one transaction |
//! | `moment` | reads of several shards at one moment |
//! | `lifetimes` | the lifetimes of keys, and the state of leases |
//! | `bypass` | second connections for renewals that are late |
//! | `keeper` | the renewals of a lease, for locks, ephemeral keys and names |
//! | `clock` | the clock that measures a lease |
//! | `ephemeral` | keys that exist while their program runs |
//! | `lock` | locks, fencing and elections |
//! | `once` | jobs that succeed once in each period |
//! | `pages` | ranges of keys, page by page |
//! | `select` | reads of the past; counting and sorting |
//! | `history` | who has changed a key, and when |
//! | `sizes` | the space that folders and keys take |
//! | `removal` | deleting ranges, and compacting the history |
//! | `watch` | the changes of keys as a stream |
//! | `cache` | a live copy of a prefix |
//! | `load` | filling an empty shard, for restores and imports |
//! | `errors` | requests with more detailed errors |
//! | `receipt` | finding out whether a change has taken effect |
//! | `named` | writes that any node can repeat under their name |
//! | `admin` | status and administration of nodes |
//! | `mapreduce` | MapReduce jobs |
//! | `environment` | the addresses and credentials in environment variables |
//! | `runtime` | the thread and the supervisor behind a client |
//! | `host` | the thread and the supervisor for [replicated machines](crate::rsm) |
//! | `into_bytes` | the types that can be keys and values |

mod admin;
mod bypass;
mod cache;
mod clock;
#[doc(hidden)]
pub mod environment;
mod ephemeral;
mod history;
mod host;
mod into_bytes;
mod keeper;
mod kv;
#[cfg(feature = "server")]
pub(crate) mod level;
mod lifetimes;
mod load;
mod lock;
mod many;
mod mapreduce;
mod moment;
pub(crate) mod named;
mod once;
mod pages;
mod receipt;
mod removal;
mod runtime;
mod select;
#[cfg(feature = "server")]
pub(crate) mod sizes;
#[cfg(test)]
mod tests;
mod transaction;
mod watch;

use std::sync::Arc;
use std::time::Duration;

#[doc(no_inline)]
pub use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

pub use self::cache::{Cache, CacheChanges, CacheSnapshot, CacheSubscription, CacheUpdate};
pub(crate) use self::clock::LeaseClock;
pub use self::ephemeral::Ephemeral;
pub use self::history::KeyChange;
#[cfg(feature = "server")]
pub(crate) use self::history::{Audits, json_of_change};
pub(crate) use self::host::{Guest, SimulatedClock};
pub use self::into_bytes::IntoBytes;
pub(crate) use self::keeper::Keeper;
pub use self::kv::Lease;
pub(crate) use self::kv::{only, without_position};
pub(crate) use self::load::{Loader, waiting_for_space};
pub use self::lock::{
    Election, Fence, Leader, Leadership, Lock, LockGuard, LockHolder, LockStatus, Observer,
};
#[cfg(feature = "server")]
pub(crate) use self::lock::{Limited, LockTicket};
pub(crate) use self::lock::{SEPARATOR, queue_of_lock};
#[cfg(feature = "server")]
pub(crate) use self::moment::Moment;
#[cfg(feature = "cli")]
pub(crate) use self::once::LastSuccess;
pub use self::once::Once;
pub use self::pages::{Page, Pages};
pub use self::receipt::{Receipt, ReceiptError, Settlement};
pub(crate) use self::runtime::RelayingNode;
use self::runtime::{ClerkRuntime, close_sessions};
pub use self::select::Selection;
pub(crate) use self::select::key_at;
pub use self::transaction::Transaction;
#[cfg(feature = "server")]
pub(crate) use self::watch::Source;
pub use self::watch::{Batch, Cursor, CursorError, ListAndWatch, Update, Watch, WatchOptions};
#[doc(hidden)]
pub use self::{ephemeral::OwnKeys, transaction::RetryTurn};
#[doc(hidden)]
pub use self::{lock::LockQueue, lock::OuterLock, once::OnceCall};
use crate::actors::clerk::ClerkSettings;
use crate::actors::clerk::core::ClerkOptions;
use crate::logic::access::Principal;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::Stamp;
use crate::logic::kv::scans;
use crate::logic::notation::parse_endpoint;
use crate::messages::call::Action;
#[doc(hidden)]
pub use crate::messages::call::Notice;
use crate::messages::clerk::{Asker, Invoke, InvokeAs, InvokeStamped, InvokeWithReceipt, Unsettled};
use crate::messages::client::Answer;
use crate::net::transport::{TcpTransport, Transport};
use crate::net::{NetSettings, token_file};

#[doc(inline)]
pub use crate::{
    logic::access::Token,
    logic::clerk_error::ClerkError as Error,
    logic::ids::{NodeId, ShardId},
    logic::kv::Sharding,
    logic::kv::op::{
        Changes, Command, Compare, Event, KvError, LeaseId, LeaseStatus, Lifetime, Op, OpResult, Order,
        Range, Record, Relation, Renewal, Reply, Revision, Revisions, Select, Target, Txn, Version,
    },
    messages::admin::Chaos,
    messages::client::Consistency,
    messages::mapreduce::{JobSummary, WorkerSummary},
};

/// The options of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Addresses (`host:port`) of one or more nodes. The client learns the others from them.
    pub endpoints: Vec<String>,
    /// Name of the cluster. Nodes of other clusters are rejected. If empty, the default, any cluster is accepted.
    pub cluster: String,
    /// Work without a session. The server then stores nothing for this client, and a change whose response was lost
    /// may end in [`Error::Maybe`]. Off by default: each change takes effect exactly once.
    pub stateless: bool,
    /// Timeout of a call; `None` for no timeout. Default: 10 s. See [`Client::with_deadline`].
    pub deadline: Option<Duration>,
    /// After this time without a sign that its node still leads, the client makes another attempt. Default: 1 s.
    pub attempt_timeout: Duration,
    /// Limits and timeouts of connections.
    pub net: NetSettings,
    /// The transport. Default: TCP. For a cluster with certificates, use
    /// [`TlsTransport::client`](crate::net::tls::TlsTransport::client).
    pub transport: Arc<dyn Transport>,
    /// The token of a user, for a cluster with certificates or logins: `"TOKEN".into()`. Without TLS, it is sent only
    /// to a node that asks for a login.
    pub token: Token,
    /// Seed for the delays between attempts. Random by default.
    pub seed: Option<u64>,
}

impl ClientOptions {
    /// Returns the default options with these addresses.
    pub fn new<A: Into<String>>(endpoints: impl IntoIterator<Item = A>) -> Self {
        ClientOptions {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            cluster: String::new(),
            stateless: false,
            deadline: Some(Duration::from_secs(10)),
            attempt_timeout: ClerkOptions::default().attempt_timeout,
            net: NetSettings::default(),
            transport: TcpTransport::shared(),
            token: Token::default(),
            seed: None,
        }
    }

    /// Takes the token from a file. The client reads the file again whenever it connects, which it also does when the
    /// cluster stops accepting the old token.
    ///
    /// # Errors
    /// If the file cannot be read now, or does not contain a token.
    pub fn with_token_file(self, path: impl AsRef<std::path::Path>) -> std::io::Result<Self> {
        Ok(ClientOptions { token: token_file::read(path.as_ref())?, ..self })
    }

    fn settings(&self) -> Result<ClerkSettings, ClerkError> {
        let has_tls = self.transport.without_tls().is_some();
        for endpoint in &self.endpoints {
            environment::check_scheme(endpoint, has_tls).map_err(ClerkError::Invalid)?;
        }
        // Other transports than TCP may have addresses of their own form.
        let plain = |endpoint: &String| parse_endpoint(endpoint).unwrap_or_else(|_| endpoint.clone());
        let endpoints: Vec<String> =
            self.endpoints.iter().filter(|text| !text.is_empty()).map(plain).collect();
        if endpoints.is_empty() {
            return Err(ClerkError::Invalid("a client needs the address of at least one node".to_owned()));
        }
        let clerk = ClerkOptions {
            endpoints,
            cluster: self.cluster.clone(),
            stateless: self.stateless,
            attempt_timeout: self.attempt_timeout,
            max_in_flight: self.net.max_in_flight,
            seed: self.seed.unwrap_or_else(|| fastrand::u64(..)),
            ..ClerkOptions::default()
        };
        let transport = self.transport.clone();
        let token = self.token.clone();
        Ok(ClerkSettings { clerk, net: self.net.clone(), transport, token })
    }
}

/// A client of a cluster. Clones share one connection to each node and one session. Any number of calls may run
/// concurrently, from any thread. Dropping a future cancels the call, but a change may still take effect.
///
/// When the last clone is dropped, the session is closed if a node can be reached; otherwise it expires.
#[derive(Clone, Debug)]
pub struct Client {
    runtime: Arc<ClerkRuntime>,
    /// `None`: the shard of the keys.
    shard: Option<ShardId>,
    deadline: Option<Duration>,
    fail_fast: bool,
    consistency: Consistency,
    fence: Option<Arc<Fence>>,
    outer_locks: Option<Arc<[OuterLock]>>,
    /// Whether calls on several keys must be atomic, if the caller has chosen.
    atomicity: Option<bool>,
    /// Whether listings, counts and watches include the keys of locks.
    includes_locks: bool,
    /// The node that answers stale reads. `None`: any node.
    node: Option<NodeId>,
    /// Set if the client keeps receipts.
    unsettled: Option<Unsettled>,
    /// The ephemeral keys that writes must keep ephemeral.
    own_keys: Option<Arc<OwnKeys>>,
    request_name: Option<named::RequestName>,
    /// For whom a relaying client asks.
    asker: Option<Asker>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) token: Token,
}

impl Client {
    /// Returns the addresses that the user has named.
    #[cfg(feature = "server")]
    pub(crate) fn endpoints(&self) -> &[String] {
        &self.runtime.options.endpoints
    }

    /// Creates a client with its own background thread, for any program that uses tokio.
    ///
    /// Does not wait for a connection: the first call does. In a process below `quorate lock`, the client's changes
    /// carry the [fences](Self::fenced) of those locks.
    ///
    /// # Errors
    /// [`Invalid`](ClerkError::Invalid) if there is no address; [`Unavailable`](ClerkError::Unavailable) if the
    /// thread cannot be started.
    pub async fn connect(options: ClientOptions) -> Result<Client, ClerkError> {
        Ok(Client::new(ClerkRuntime::start(options, true, None).await?).under(environment::outer_locks()))
    }

    /// Creates a client that runs on the current thread, which saves a switch between threads. For programs that run
    /// in an actix `System` or a tokio `LocalSet`, such as load generators and simulations.
    ///
    /// # Errors
    /// As for [`connect`](Self::connect).
    ///
    /// # Panics
    /// If called outside a `LocalSet`.
    pub async fn local(options: ClientOptions) -> Result<Client, ClerkError> {
        Ok(Client::new(ClerkRuntime::start(options, false, None).await?).under(environment::outer_locks()))
    }

    /// Like [`local`](Self::local), for a node that passes the answers on to its own clients.
    pub(crate) async fn relaying(options: ClientOptions, node: RelayingNode) -> Result<Client, ClerkError> {
        Ok(Client::new(ClerkRuntime::start(options, false, Some(node)).await?))
    }

    /// Like [`local`](Self::local), for a client without sessions whose actors the caller adds to its own tree.
    #[cfg(feature = "server")]
    pub(crate) fn as_subtree(
        options: ClientOptions,
    ) -> Result<(Client, actix_supervision::Tree), ClerkError> {
        ClerkRuntime::as_subtree(options).map(|(runtime, tree)| (Client::new(runtime), tree))
    }

    /// Returns the registry of the client's actors, if they run in their own supervision tree.
    #[cfg(feature = "simulation")]
    pub(crate) fn registry(&self) -> Option<Arc<actix_supervision::Registry>> {
        self.runtime.registry.upgrade()
    }

    /// Returns a client like this one, which logs in with another token. This one must outlive it.
    pub(crate) async fn with_token(&self, token: Token) -> Result<Client, ClerkError> {
        let runtime = Arc::new(self.runtime.start_another(token.clone()).await?);
        Ok(Client { runtime, token, ..self.clone() })
    }

    /// Returns a clone of a relaying client whose requests are decided with the rights of this asker.
    #[cfg(feature = "server")]
    pub(crate) fn on_behalf_of(&self, asker: Asker) -> Client {
        Client { asker: Some(asker), ..self.clone() }
    }

    /// Returns for whom this client asks. [`Principal::Node`] stands for the rights of its own connections.
    fn asker(&self) -> Asker {
        self.asker.clone().unwrap_or(Principal::Node.into())
    }

    fn new(runtime: ClerkRuntime) -> Client {
        Client {
            shard: None,
            deadline: runtime.options.deadline,
            fail_fast: false,
            consistency: Consistency::Linearizable,
            fence: None,
            outer_locks: None,
            atomicity: None,
            includes_locks: false,
            node: None,
            unsettled: None,
            own_keys: Some(Arc::default()),
            request_name: None,
            asker: None,
            transport: runtime.options.transport.clone(),
            token: runtime.options.token.clone(),
            runtime: Arc::new(runtime),
        }
    }

    /// Returns a clone of this client with another timeout for calls; `None` for no timeout.
    pub fn with_deadline(&self, deadline: impl Into<Option<Duration>>) -> Client {
        Client { deadline: deadline.into(), ..self.clone() }
    }

    /// Returns a clone of this client that does not wait for nodes that cannot be reached, for showing their status.
    /// Calls to the leader of a shard still wait.
    pub(crate) fn failing_fast(&self) -> Client {
        Client { fail_fast: true, ..self.clone() }
    }

    /// Returns a clone of this client with another consistency for reads. With the default, watches and reads of many
    /// keys are spread over the replicas, as all reads are with [`Consistency::Replica`].
    pub fn with_consistency(&self, consistency: Consistency) -> Client {
        Client { consistency, node: None, ..self.clone() }
    }

    /// Whether the reads of this client may return old data.
    pub(crate) fn reads_stale(&self) -> bool {
        self.consistency == Consistency::Stale
    }

    /// Returns the call for a read that may wait at the server for this many milliseconds.
    fn read_action(&self, op: Op, wait_ms: u32) -> Action {
        // For a small read, the leader would do about as much work to give a follower its read index.
        let is_costly = scans::is_long(&op) || wait_ms > 0;
        let consistency = match self.consistency {
            Consistency::Linearizable if is_costly => Consistency::Replica,
            other => other,
        };
        Action::Read { op, consistency, wait_ms, node: self.node }
    }

    /// Returns a clone of this client that reads the local state of this node, which may be stale. Meant for
    /// inspecting a node. Reads end in [`Invalid`](ClerkError::Invalid) if the node does not exist.
    pub fn reading_from(&self, node: NodeId) -> Client {
        Client { consistency: Consistency::Stale, node: Some(node), ..self.clone() }
    }

    /// Returns a clone of this client that sends all calls to this shard: for leases, leaders, and inspecting one
    /// shard. Otherwise a call goes to the shard of its keys.
    pub fn with_shard(&self, shard: ShardId) -> Client {
        Client { shard: Some(shard), ..self.clone() }
    }

    /// Returns how the cluster distributes its keys over shards. This never changes, so the result is cached. If a
    /// cluster with another number of shards takes over the addresses, all calls of this client fail.
    ///
    /// # Errors
    /// See [`ClerkError`], if no node can be reached.
    pub async fn sharding(&self) -> Result<Sharding, ClerkError> {
        if let Some(sharding) = self.runtime.sharding().await {
            return Ok(sharding);
        }
        // Any call will do: nodes send this information in the handshake.
        let asked = self.cluster().await;
        match (self.runtime.sharding().await, asked) {
            (Some(sharding), _) => Ok(sharding),
            (None, Err(error)) => Err(error),
            (None, Ok(_)) => Err(ClerkError::Unavailable("the client is restarting; try again".to_owned())),
        }
    }

    /// Sends what this client would log to a channel instead. Only the first call counts.
    #[doc(hidden)]
    pub fn send_notices_to(&self, listener: mpsc::Sender<Notice>) {
        self.runtime.reports.listener.get_or_init(|| listener);
    }

    /// Logs a problem for which no call returns an error.
    #[doc(hidden)]
    pub fn warn(&self, text: String) {
        self.runtime.reports.notify(Notice::Warning(text));
    }

    /// Closes the sessions of this client, one for each shard that it has changed. Call it at the end of a program,
    /// when no calls are running: a running change may end in [`Maybe`](ClerkError::Maybe). Later changes open a new
    /// session.
    ///
    /// # Errors
    /// If no node can be reached in time. The session then expires by itself.
    pub async fn close(self) -> Result<(), ClerkError> {
        close_sessions(&self.runtime.clerk, self.deadline).await
    }

    /// Makes a call.
    ///
    /// # Errors
    /// See [`ClerkError`].
    #[doc(hidden)]
    pub async fn call(&self, action: Action) -> Result<Answer, ClerkError> {
        match (&self.request_name, action) {
            (Some(name), Action::Write(command)) => Box::pin(self.write_named(name, command)).await,
            (_, action) => self.call_with(action, None).await,
        }
    }

    /// Makes a call. With a stamp, it is not part of the session of this client.
    async fn call_with(&self, action: Action, stamp: Option<Stamp>) -> Result<Answer, ClerkError> {
        let effect = action.has_effect();
        let (reply, result) = oneshot::channel();
        let Client { shard, deadline, fail_fast, .. } = *self;
        let invoke = Invoke { shard, action, deadline, fail_fast, reply };
        let is_sent = match (stamp, &self.unsettled) {
            (None, _) if let Some(asker) = &self.asker => {
                self.runtime.clerk.port().tell(InvokeAs(invoke, asker.clone())).is_ok()
            }
            (Some(stamp), _) => {
                self.runtime.clerk.port().tell(InvokeStamped(invoke, stamp, self.asker())).is_ok()
            }
            (None, Some(unsettled)) if effect => {
                self.runtime.calls_with_receipts.tell(InvokeWithReceipt(invoke, unsettled.clone())).is_ok()
            }
            (None, _) => self.runtime.calls.tell(invoke).is_ok(),
        };
        if !is_sent {
            return Err(ClerkError::Unavailable("the client is restarting; try again".to_owned()));
        }
        match result.await {
            Ok(outcome) => outcome,
            Err(_) if effect => Err(ClerkError::Maybe),
            Err(_) => Err(ClerkError::Unavailable("the client was restarted; try again".to_owned())),
        }
    }
}

/// The error for a response of the wrong type.
pub(crate) fn unexpected_response() -> ClerkError {
    ClerkError::Invalid("the server sent an unexpected response".to_owned())
}

/// Compiles the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/rust-client.md")]
struct Manual;
