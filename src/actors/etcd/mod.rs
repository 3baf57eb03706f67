//! The gateway for clients of etcd. It executes their calls as native requests through a clerk, so every node serves
//! every call, and a change of the leader is a retry that takes effect once.
//!
//! Calls run within the actors of their connections. They share the [`Gateway`], which two actors keep up to date:
//! `monitor` follows the leader and the users, and `feed` the changes of the store.
//!
//! The calls: `kv`, `lease`, `watch`, `concurrency` (locks and elections), `cluster` (members and status),
//! `snapshot`. `restores` notices when the shard is restored.

mod cluster;
mod concurrency;
mod feed;
mod kv;
mod lease;
mod monitor;
mod restores;
mod snapshot;
mod watch;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use actix_supervision::Port;
use futures_util::future::LocalBoxFuture;
use prometheus::IntGauge;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use self::feed::Feed;
use self::monitor::Monitor;
use self::restores::Restores;
use super::clerk::Invoke;
use crate::logic::access::Users;
use crate::logic::clerk::{Action, Outcome};
use crate::logic::etcd::auth::{Login, Policy};
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{AuthStatusResponse, AuthenticateResponse, Done, Empty, ResponseHeader};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::features::HISTORY;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{Command, Op, Range, Reply, Revision, Select};
use crate::messages::client::{Answer, Consistency};
use crate::messages::shard::ObservePeer;
use crate::net::etcd::{Call, Requests, Responses, Service};
use crate::net::router::Router;
use crate::net::wait::Unfinished;

/// The time that a request to the store may take, as in etcd. A change of the leader takes much less.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// How often a call looks whether a cluster that is starting, or being upgraded, can serve it.
const START_INTERVAL: Duration = Duration::from_millis(50);

/// The clerks of a gateway. Each acts as one user, so nodes admit its requests as they do those of that user.
pub(crate) trait Clerks: Send + Sync {
    /// Returns the clerk for a user, or the one with the rights of the node. It may not be running.
    fn get(&self, login: Option<&Login>) -> Port<Invoke>;

    /// Stops the clerks of users that were removed or changed.
    fn retain(&self, users: &Users);
}

/// The settings and dependencies of a gateway.
pub(crate) struct GatewaySpec {
    pub(crate) keys: Keyspace,
    pub(crate) policy: Policy,
    pub(crate) max_operations: usize,
    pub(crate) max_request_bytes: usize,
    pub(crate) progress_interval: Duration,
    pub(crate) router: Arc<Router>,
    pub(crate) clerks: Arc<dyn Clerks>,
    /// The replica of the shard on this node, if there is one.
    pub(crate) peer: Port<ObservePeer>,
    /// Returns the URL of the port of a node, given the address at which other nodes reach it.
    pub(crate) client_url: Box<UrlOf>,
    /// The number of watchers, for monitoring.
    pub(crate) watchers: IntGauge,
}

type UrlOf = dyn Fn(NodeId, &str) -> String + Send + Sync;

/// What the calls of a port share.
pub(crate) struct Gateway {
    spec: GatewaySpec,
    monitor: Monitor,
    feed: Feed,
    restores: Restores,
    clean_ups: Unfinished,
    /// The highest revision in a reply of the store.
    revision: AtomicU64,
}

/// The gateway, for one client.
#[derive(Clone, Copy)]
struct Client<'a> {
    gateway: &'a Gateway,
    keys: &'a Keyspace,
    /// `None`: all keys of the port.
    login: Option<&'a Login>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Gateway {
    pub(crate) fn new(spec: GatewaySpec) -> Arc<Gateway> {
        Arc::new(Gateway {
            spec,
            monitor: Monitor::default(),
            feed: Feed::default(),
            restores: Restores::default(),
            clean_ups: Unfinished::default(),
            revision: AtomicU64::new(0),
        })
    }

    /// Returns the client for the gateway's own requests.
    fn own(&self) -> Client<'_> {
        Client { gateway: self, keys: &self.spec.keys, login: None }
    }

    fn users(&self) -> Arc<Users> {
        self.spec.router.users().borrow().clone()
    }

    fn header(&self, revision: Revision) -> ResponseHeader {
        let (cluster_id, raft_term) = (self.monitor.cluster_id(&self.spec.router), self.monitor.term());
        ResponseHeader {
            cluster_id: cluster_id ^ self.restores.last(),
            member_id: self.spec.router.me().node.0,
            revision: revision as i64,
            raft_term,
        }
    }

    /// Returns a header for an answer that needs no request to the store.
    fn last_header(&self) -> Option<ResponseHeader> {
        Some(self.header(self.revision.load(Ordering::Relaxed)))
    }

    /// Waits until the cluster exists, and all its nodes have the operations that the gateway uses.
    async fn wait_for_cluster(&self) -> Result<(), Status> {
        let router = &self.spec.router;
        let wait = async {
            while router.level() < HISTORY {
                sleep(START_INTERVAL).await;
            }
        };
        timeout(REQUEST_TIMEOUT, wait).await.map_err(|_| match router.map() {
            None => Status::NO_LEADER,
            Some(_) => {
                Status::fixed(Code::Unavailable, "a node has an older version; `quorate status` names it")
            }
        })
    }

    async fn serve(&self, call: Call) -> Result<(), Status> {
        let Call { method, credentials, needs_leader, mut requests, responses } = call;
        // Rare steps are boxed here and below, because the future of every call is allocated and copied.
        if self.spec.router.level() < HISTORY {
            Box::pin(self.wait_for_cluster()).await?;
        }
        if method == Method::Authenticate {
            let token = self.spec.policy.authenticate(&requests.only().await?, &self.users())?;
            let response =
                AuthenticateResponse { header: self.last_header(), token: token.expose().to_owned() };
            return responses.send(&response).await;
        }
        let login = self.spec.policy.identify(&credentials, &self.users());
        if login.is_err() && method == Method::MemberList && credentials.token.is_empty() {
            return responses.send(&self.own().client_urls()).await;
        }
        let login = login?;
        let check = || match &login {
            Some(login) if !login.is_current(&self.users()) => Err(Status::INVALID_TOKEN),
            _ if needs_leader && self.monitor.is_leaderless() => Err(Status::NO_LEADER),
            _ => Ok(()),
        };
        check()?;
        if matches!(method, Method::Status | Method::MemberList) {
            // They read nothing from the store, whose revision would show a restore.
            self.check_restores(0).await;
        }
        let client = Client { login: login.as_ref(), ..self.own() };
        if method.has_time_limit() {
            return client.serve(method, requests, responses).await;
        }
        // A call without a time limit is checked again before each of its steps.
        let (mut work, mut alarm) =
            (pin!(client.serve(method, requests, responses)), pin!(self.monitor.alarm()));
        poll_fn(|cx| {
            while alarm.as_mut().poll(cx).is_ready() {
                alarm.set(self.monitor.alarm());
            }
            match check() {
                Ok(()) => work.as_mut().poll(cx),
                refusal => Poll::Ready(refusal),
            }
        })
        .await
    }
}

impl Service for Gateway {
    fn call(self: Arc<Self>, call: Call) -> LocalBoxFuture<'static, Result<(), Status>> {
        Box::pin(async move { self.serve(call).await })
    }

    fn clean_ups(&self) -> &Unfinished {
        &self.clean_ups
    }

    fn is_healthy(self: Arc<Self>, is_serializable: bool) -> LocalBoxFuture<'static, bool> {
        Box::pin(async move {
            if is_serializable {
                return self.own().is_alive().await;
            }
            !self.monitor.is_leaderless() && self.own().revision().await.is_ok()
        })
    }
}

/// Serves a call with one request and one response.
fn unary<'a, Q: Message + Default + 'a, A: Message + 'a>(
    mut requests: Requests,
    responses: Responses,
    handle: impl AsyncFnOnce(Q) -> Result<A, Status> + 'a,
) -> LocalBoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let response = handle(requests.only().await?).await?;
        responses.send(&response).await
    })
}

impl<'a> Client<'a> {
    /// Each call has a future of its own size.
    fn serve(
        self,
        method: Method,
        input: Requests,
        output: Responses,
    ) -> LocalBoxFuture<'a, Result<(), Status>> {
        match method {
            Method::Range => Box::pin(self.range(input, output)),
            Method::Put => unary(input, output, move |request| self.put(request)),
            Method::DeleteRange => unary(input, output, move |request| self.delete(request)),
            Method::Txn => unary(input, output, move |request| self.txn(request)),
            Method::Compact => unary(input, output, move |request| self.compact(request)),
            Method::Watch => Box::pin(self.watch(input, output)),
            Method::LeaseGrant => unary(input, output, move |request| self.grant(request)),
            Method::LeaseRevoke => unary(input, output, move |request| self.revoke(request)),
            Method::LeaseKeepAlive => Box::pin(self.keep_alive(input, output)),
            Method::LeaseTimeToLive => unary(input, output, move |request| self.time_to_live(request)),
            Method::LeaseLeases => unary(input, output, move |Empty {}| self.leases()),
            Method::MemberList => unary(input, output, move |Empty {}| self.members()),
            Method::Status => unary(input, output, move |Empty {}| self.status()),
            Method::Alarm => unary(input, output, move |request| self.alarm(request)),
            Method::HashKv => unary(input, output, move |request| self.hash(request)),
            Method::MoveLeader => unary(input, output, move |request| self.move_leader(request)),
            Method::Snapshot => Box::pin(self.snapshot(input, output)),
            Method::Defragment => {
                unary(input, output, async move |Empty {}| Ok(Done { header: self.gateway.last_header() }))
            }
            Method::AuthStatus => unary(input, output, async move |Empty {}| {
                let enabled = self.gateway.spec.policy.has_users;
                Ok(AuthStatusResponse { header: self.gateway.last_header(), enabled })
            }),
            Method::Authenticate => unreachable!("it is served before the client is known"),
            Method::Lock => unary(input, output, move |request| self.lock(request)),
            Method::Unlock => unary(input, output, move |request| self.unlock(request)),
            Method::Campaign => unary(input, output, move |request| self.campaign(request)),
            Method::Proclaim => unary(input, output, move |request| self.proclaim(request)),
            Method::Leader => unary(input, output, move |request| self.leader(request)),
            Method::Observe => Box::pin(self.observe(input, output)),
            Method::Resign => unary(input, output, move |request| self.resign(request)),
        }
    }

    fn header(self, revision: Revision) -> Option<ResponseHeader> {
        Some(self.gateway.header(revision))
    }

    /// Passes a request to a clerk. Dropping the receiver cancels it.
    fn invoke(self, clerk: &Port<Invoke>, action: Action) -> oneshot::Receiver<Outcome> {
        let (reply, outcome) = oneshot::channel();
        let (shard, deadline) = (Some(self.keys.shard), Some(REQUEST_TIMEOUT));
        // If the clerk is gone, the channel closes.
        let _ = clerk.tell(Invoke { shard, action, deadline, fail_fast: true, reply });
        outcome
    }

    fn clerk(self) -> Port<Invoke> {
        self.gateway.spec.clerks.get(self.login)
    }

    async fn running_clerk(self) -> Result<Port<Invoke>, Status> {
        let mut clerk = self.clerk();
        if !clerk.is_up() {
            let start = async {
                while !clerk.is_up() {
                    sleep(Duration::from_millis(5)).await;
                    clerk = self.clerk();
                }
            };
            Box::pin(timeout(REQUEST_TIMEOUT, start)).await.map_err(|_| Status::TIMED_OUT)?;
        }
        Ok(clerk)
    }

    async fn call(self, action: Action) -> Result<Answer, Status> {
        let clerk = self.running_clerk().await?;
        Ok(self.invoke(&clerk, action).await.map_err(|_| Status::TIMED_OUT)??)
    }

    async fn execute(self, action: Action) -> Result<Reply, Status> {
        match self.call(action).await? {
            Answer::Kv(reply) => {
                self.gateway.revision.fetch_max(reply.revision, Ordering::Relaxed);
                if self.gateway.restores.is_due(reply.revision) {
                    Box::pin(self.gateway.check_restores(reply.revision)).await;
                }
                Ok(reply)
            }
            Answer::Rejected(error) => Err(error.into()),
            Answer::Admin(_) | Answer::MapReduce(_) | Answer::ReadIndex { .. } => Err(Status::UNEXPECTED),
        }
    }

    async fn write(self, command: Command) -> Result<Reply, Status> {
        self.execute(Action::Write(command)).await
    }

    /// Executes a linearizable read, at the replica of this node if it has one that is up to date.
    async fn read(self, op: Op) -> Result<Reply, Status> {
        let spec = &self.gateway.spec;
        let node = spec.peer.is_up().then_some(spec.router.me().node);
        let consistency = if node.is_some() { Consistency::Replica } else { Consistency::Linearizable };
        self.execute(Action::Read { op, consistency, wait_ms: 0, node }).await
    }

    /// Reads from the replica of this node. Returns `None` if that lacks the revision `least`, or cannot answer.
    async fn read_locally(self, op: Op, least: Revision) -> Option<Reply> {
        let node = Some(self.gateway.spec.router.me().node);
        let local = Action::Read { op, consistency: Consistency::Stale, wait_ms: 0, node };
        self.execute(local).await.ok().filter(|reply| reply.revision >= least)
    }

    /// Returns the current revision, which every client may know.
    async fn revision(self) -> Result<Revision, Status> {
        let start = self.keys.all().start;
        // Unlike a get, a selection waits until the history has started.
        let nothing = Select::from(Range { end: start.clone(), start, ..Range::default() });
        Ok(self.gateway.own().read(Op::Select(Box::new(nothing))).await?.revision)
    }
}
