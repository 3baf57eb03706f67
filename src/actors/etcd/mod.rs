//! The gateway for etcd clients. It executes their calls as native requests through a clerk. So every node can serve
//! every call, and a leader change causes only a retry, which takes effect once.
//!
//! Each call runs inside the actor of its connection. All calls share the [`Gateway`], which holds the ports to the
//! clerks, to the watch server of the replica, and to the actors of this module. Start reading at `Gateway::serve`,
//! which authenticates a call, and at `CallContext::serve`, which dispatches it to the submodule for its service.
//!
//! Reads and watches normally use the local replica. If that replica is missing or stuck, `monitor` moves them to the
//! leader, which `feed` then polls for changes. Whatever the source, clients must not see the store go back in time:
//! `returned` tracks the revision below which the port serves nothing, and `term` the term in the headers.

mod accounts;
mod alarms;
mod cluster;
mod compaction;
mod concurrency;
mod contact;
mod feed;
mod isolated;
mod kv;
mod lease;
mod logins;
mod members;
mod monitor;
mod readiness;
mod restores;
mod returned;
mod short_reads;
mod snapshot;
mod source;
mod stopped;
mod subscriber;
mod term;
mod watch;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use actix_supervision::Port;
use futures_util::future::LocalBoxFuture;
use prometheus::Histogram;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::feed::Feed;
pub(crate) use self::monitor::Monitor;
use self::monitor::MonitorState;
use self::restores::Restores;
use self::returned::Returned;
use self::term::{ReportedTerm, has_lasting_revision};
use crate::actors::shard::watching::WatchMessage;
use crate::logic::access::{AccountChange, Principal};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::Description;
use crate::logic::etcd::auth::{Credentials, Policy};
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{
    Done, Empty, NameRequest, ResponseHeader, RevokeRoleRequest, RoleRequest, UserRoleRequest,
};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{Command, Op, OpResult, Range, Reply, Revision};
use crate::messages::admin::{AdminReply, AdminRequest};
use crate::messages::call::{Action, Outcome};
use crate::messages::clerk::{Asker, Invoke, InvokeAs, Renew};
use crate::messages::client::{Answer, Consistency};
use crate::messages::monitor::{AskRevision, Detach};
use crate::messages::shard::{FollowLeader, Freeze, ObservePeer};
use crate::net::etcd::{Call, Check, Member, PortMetrics, Requests, Responses, Service, Unhealthy};
use crate::net::server::admission::{Refusal, is_of_archive};
use crate::net::server::budget::Memory;
use crate::net::server::clients::{Account, Holding};
use crate::net::server::health::measure_health;
use crate::net::server::router::Router;
use crate::net::server::shortcut::Shortcut;
use crate::net::wait::Unfinished;

/// The time that a request to the store may take, as in etcd. A change of the leader takes much less.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// How long a call waits for its clerk to start before it requests the clerk again. The clerk's supervisor may have
/// restarted meanwhile.
const CLERK_TIMEOUT: Duration = Duration::from_millis(250);

/// What a clerk is used for. Lease renewals have their own clerks and connections, so that they never queue behind
/// other calls.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Calls,
    Renewals,
}

/// The clerks of a gateway. Each request carries its principal, so the node that serves the request authorizes it.
pub(crate) trait Clerks: Send + Sync {
    /// Returns the clerk for a principal. It may not be running.
    fn get(&self, principal: &Principal, purpose: Purpose) -> Port<InvokeAs>;
}

/// The settings and dependencies of a gateway.
pub(crate) struct GatewaySpec {
    pub(crate) keys: Keyspace,
    /// Which clients the port admits while authentication is disabled.
    pub(crate) policy: Policy,
    pub(crate) password_cost: u32,
    pub(crate) max_operations: usize,
    pub(crate) max_request_bytes: usize,
    pub(crate) progress_interval: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) router: Arc<Router>,
    pub(crate) clerks: Arc<dyn Clerks>,
    pub(crate) shortcut: Arc<Shortcut>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) monitor: Port<Detach>,
    pub(crate) revisions: Port<AskRevision>,
    pub(crate) renewer: Port<Renew>,
    /// The Raft peer, the KV server and the watch server of the replica on this node, if there is one.
    pub(crate) peer: Port<ObservePeer>,
    pub(crate) replica: Port<FollowLeader>,
    pub(crate) watches: Port<WatchMessage>,
    /// The applier of that replica, for snapshots in etcd's format, and whether the `Snapshot` call uses that format.
    pub(crate) freeze: Port<Freeze>,
    pub(crate) saves_etcd_format: bool,
    /// The watch server that the feed supplies.
    pub(crate) mirror: Port<WatchMessage>,
    /// Returns the URL of the port of a node, given the address at which other nodes reach it.
    pub(crate) client_url: Box<UrlOf>,
    /// What this node tells the cluster about itself.
    pub(crate) description: Description,
    /// Whether this is one of `etcd.ports`, whose URLs the members do not announce.
    pub(crate) is_further_port: bool,
    /// The version of etcd that the port reports.
    pub(crate) version: String,
    /// The metrics of the `/metrics` page.
    pub(crate) metrics: Arc<PortMetrics>,
    pub(crate) log_writes: Histogram,
    pub(crate) memory_used: fn() -> u64,
}

type UrlOf = dyn Fn(NodeId, &str) -> String + Send + Sync;

/// The state that all calls of an etcd port share.
pub(crate) struct Gateway {
    spec: GatewaySpec,
    monitored: MonitorState,
    /// The IDs of the cluster and of this member.
    ids: OnceLock<(u64, u64)>,
    restores: Restores,
    term: ReportedTerm,
    clean_ups: Unfinished,
    returned: Returned,
    /// The random generator for lease IDs.
    random: parking_lot::Mutex<fastrand::Rng>,
}

/// The gateway, with the keys and the identity for which it serves a call.
#[derive(Clone, Copy)]
struct CallContext<'a> {
    gateway: &'a Gateway,
    keys: &'a Keyspace,
    principal: &'a Principal,
    /// The client's credentials; `None` for the gateway's own requests.
    credentials: Option<&'a Credentials>,
    account: Option<&'a Arc<Account>>,
}

impl Gateway {
    pub(crate) fn new(seed: u64, spec: GatewaySpec) -> Arc<Gateway> {
        Arc::new(Gateway {
            spec,
            monitored: MonitorState::default(),
            ids: OnceLock::new(),
            restores: Restores::default(),
            term: ReportedTerm::default(),
            clean_ups: Unfinished::default(),
            returned: Returned::default(),
            random: fastrand::Rng::with_seed(seed).into(),
        })
    }

    /// Returns the context for the gateway's own requests, which have the rights of a node.
    fn own(&self) -> CallContext<'_> {
        CallContext {
            gateway: self,
            keys: &self.spec.keys,
            principal: &Principal::Node,
            credentials: None,
            account: None,
        }
    }

    /// Returns the IDs of the cluster and of this member. The cluster ID changes when the cluster is recovered.
    fn ids(&self) -> (u64, u64) {
        if let Some(ids) = self.ids.get() {
            return *ids;
        }
        let catalog = self.spec.router.catalog();
        let me = self.spec.router.me().node;
        let Some(map) = self.spec.router.map() else { return (0, me.0) };
        if catalog.is_awaited {
            return (0, me.0);
        }
        let mixed = |id: u64| xxh3_64([id, map.recovery].map(u64::to_be_bytes).as_flattened());
        let cluster_id = match catalog.cluster_id {
            0 => mixed(catalog.first_store(&map)),
            id if map.recovery == 0 => id,
            id => mixed(id),
        };
        *self.ids.get_or_init(|| (cluster_id, catalog.member_id(me)))
    }

    fn header(&self, revision: Revision) -> ResponseHeader {
        let (cluster_id, member_id) = self.ids();
        let raft_term = self.reported_term();
        ResponseHeader {
            cluster_id: cluster_id ^ self.restores.last(),
            member_id,
            // An empty etcd has revision 1, so a member that has no copy yet reports that.
            revision: revision.max(1) as i64,
            raft_term,
        }
    }

    /// Returns a header for an answer that needs no request to the store.
    fn last_header(&self) -> Option<ResponseHeader> {
        Some(self.header(self.returned.newest()))
    }

    /// Returns a linearizable read, for the replica of this node if it has one that is up to date.
    fn linearizable(&self, op: Op) -> Action {
        let node = self.uses_replica().then_some(self.spec.router.me().node);
        let consistency = if node.is_some() { Consistency::Replica } else { Consistency::Linearizable };
        Action::Read { op, consistency, wait_ms: 0, node }
    }

    /// Whether the cluster exists and serves clients, and this node knows its users.
    fn has_cluster(&self) -> bool {
        let router = &self.spec.router;
        router.has_risen() && router.rights_number() > 0 && !router.is_replaying()
    }

    async fn wait_for_cluster(&self) -> Result<(), Status> {
        let router = &self.spec.router;
        let wait = router.wait_until(|| self.has_cluster().then_some(()));
        timeout(REQUEST_TIMEOUT, wait).await.map_err(|_| Status::NO_LEADER)
    }

    async fn serve(&self, call: Call) -> Result<(), Status> {
        let Call { method, credentials, remote, usage, needs_leader, mut requests, responses } = call;
        // Rare steps are boxed, here and below, to keep the future small: it is allocated and copied for every call.
        if !self.has_cluster() {
            Box::pin(self.wait_for_cluster()).await?;
        }
        if method == Method::Authenticate {
            let response = Box::pin(self.authenticate(&remote, requests.only().await?)).await?;
            return responses.send(&response).await;
        }
        // A client asks this to find out whether it must log in.
        if method == Method::AuthStatus && credentials.token.is_empty() {
            return self.own().serve(method, Channel { requests, responses }).await;
        }
        let admitted = self.admit(&credentials, method.need()).await;
        if admitted.is_err() {
            Box::pin(requests.skip()).await;
            if method == Method::MemberList && credentials.token.is_empty() {
                return responses.send(&self.own().client_urls()).await;
            }
        }
        let principal = admitted.inspect_err(|status| {
            let known = self.principal(&credentials, &self.spec.router.rights());
            usage.account(&known.unwrap_or(Principal::Anonymous)).refuse(method.name(), &[], &status.message);
        })?;
        let principal = if method.has_time_limit() { principal } else { self.lasting(principal) };
        let account = &usage.account(&principal);
        requests.check_reserve(account)?;
        let client = CallContext {
            principal: &principal,
            credentials: Some(&credentials),
            account: Some(account),
            ..self.own()
        };
        let check_leader =
            || if needs_leader && self.monitored.is_leaderless() { Err(Status::NO_LEADER) } else { Ok(()) };
        let check = || client.verify().and_then(|()| self.check_not_replaced()).and_then(|()| check_leader());
        check_leader()?;
        if !method.asks_store() {
            Box::pin(self.check_restores(0)).await;
        }
        if method.has_time_limit() {
            let served = client.serve(method, Channel { requests, responses }).await;
            // The port refuses these requests itself, so no gate has counted or logged them.
            if let Err(status) = &served
                && [Status::TOO_LARGE, Status::TOO_MANY_OPS].contains(status)
            {
                account.refuse(method.name(), &[], &status.message);
            }
            return served;
        }
        let _open = account.hold(Holding::OpenCalls, 1);
        // A call without a time limit can outlive its rights, its store or the leader, so check before each poll.
        let mut work = pin!(client.serve(method, Channel { requests, responses }));
        let mut alarm = pin!(self.monitored.changed.notified());
        poll_fn(|cx| {
            while alarm.as_mut().poll(cx).is_ready() {
                alarm.set(self.monitored.changed.notified());
            }
            match check() {
                Ok(()) => work.as_mut().poll(cx),
                refusal => Poll::Ready(refusal),
            }
        })
        .await
        .map_err(|error| if method == Method::Watch { client.end_of_watches(error) } else { error })
    }
}

impl Service for Gateway {
    fn call(self: Arc<Self>, call: Call) -> LocalBoxFuture<'static, Result<(), Status>> {
        Box::pin(async move { self.serve(call).await })
    }

    fn version(&self) -> &str {
        &self.spec.version
    }

    fn clean_ups(&self) -> &Unfinished {
        &self.clean_ups
    }

    fn is_full(self: Arc<Self>) -> LocalBoxFuture<'static, bool> {
        Box::pin(async move { self.has_no_space().await })
    }

    fn metrics(self: Arc<Self>) -> LocalBoxFuture<'static, String> {
        Box::pin(async move {
            let spec = &self.spec;
            let health = measure_health(&spec.router, Some(spec.keys.shard)).await;
            let replica = self.local_status().await;
            let knows_leader = match &replica {
                Some(replica) => replica.leader.is_some(),
                None => !spec.peer.is_up() && self.has_cluster(),
            };
            let has_leader = knows_leader && !self.monitored.is_leaderless();
            let member = Member {
                version: &spec.version,
                store: self.local_store().await,
                has_leader,
                health,
                is_learner: self.is_learner_itself().await,
                leader_changes: self.monitored.leader_changes(),
                replica,
                log_writes: &spec.log_writes,
                memory_bytes: (spec.memory_used)(),
                router: &spec.router,
                port: &spec.metrics,
            };
            member.metrics()
        })
    }

    fn probe(self: Arc<Self>, check: Check) -> LocalBoxFuture<'static, Result<(), Unhealthy>> {
        Box::pin(async move { self.check(check).await })
    }
}

/// Returns the reply in an answer of the store.
fn reply_of(answer: Answer) -> Result<Reply, Status> {
    match answer {
        Answer::Kv(reply) => Ok(reply),
        Answer::Rejected(error) => Err(error.into()),
        Answer::Admin(_) | Answer::MapReduce(_) | Answer::ReadIndex { .. } => Err(Status::UNEXPECTED),
    }
}

/// Both directions of a call that was admitted.
struct Channel {
    requests: Requests,
    responses: Responses,
}

/// Serves a call with one request and one response.
fn unary<'a, Q: Message + Default + 'a, A: Message + 'a>(
    Channel { mut requests, responses }: Channel,
    handle: impl AsyncFnOnce(Q) -> Result<A, Status> + 'a,
) -> LocalBoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let response = handle(requests.only().await?).await?;
        responses.send(&response).await
    })
}

impl<'a> CallContext<'a> {
    /// Dispatches a call. Each method's future is boxed separately, so that a call allocates only the size that it
    /// needs.
    fn serve(self, method: Method, channel: Channel) -> LocalBoxFuture<'a, Result<(), Status>> {
        match method {
            Method::Range => Box::pin(self.range(channel)),
            Method::RangeStream => Box::pin(self.range_stream(channel)),
            Method::Put => unary(channel, move |request| self.put(request)),
            Method::DeleteRange => Box::pin(self.serve_delete(channel)),
            Method::Txn => Box::pin(self.serve_txn(channel)),
            Method::Compact => unary(channel, move |request| self.compact(request)),
            Method::Watch => Box::pin(self.watch(channel)),
            Method::LeaseGrant => unary(channel, move |request| self.grant(request)),
            Method::LeaseRevoke => unary(channel, move |request| self.revoke(request)),
            Method::LeaseKeepAlive => Box::pin(self.keep_alive(channel)),
            Method::LeaseTimeToLive => unary(channel, move |request| self.time_to_live(request)),
            Method::LeaseLeases => unary(channel, move |Empty {}| self.leases()),
            Method::MemberList => unary(channel, move |request| self.members(request)),
            Method::MemberAdd => unary(channel, move |request| self.add_member(request)),
            Method::MemberRemove => unary(channel, move |request| self.remove_member(request)),
            Method::MemberUpdate => unary(channel, move |request| self.update_member(request)),
            Method::MemberPromote => unary(channel, move |request| self.promote_member(request)),
            Method::Status => unary(channel, move |Empty {}| self.status()),
            Method::Alarm => unary(channel, move |request| self.alarm(request)),
            Method::Hash => unary(channel, move |Empty {}| self.current_hash()),
            Method::HashKv => unary(channel, move |request| self.hash(request)),
            Method::MoveLeader => unary(channel, move |request| self.move_leader(request)),
            Method::Snapshot => Box::pin(self.snapshot(channel)),
            Method::Defragment => {
                unary(channel, async move |Empty {}| Ok(Done { header: self.gateway.last_header() }))
            }
            Method::AuthStatus => unary(channel, move |Empty {}| self.auth_status()),
            Method::AuthEnable => unary(channel, move |Empty {}| self.change_accounts(AccountChange::Enable)),
            Method::AuthDisable => unary(channel, move |Empty {}| self.disable_logins()),
            Method::UserAdd => unary(channel, move |request| self.add_user(request)),
            Method::UserGet => unary(channel, move |request| self.get_user(request)),
            Method::UserList => unary(channel, move |Empty {}| self.list_users()),
            Method::UserDelete => unary(channel, move |NameRequest { name }| {
                self.change_accounts(AccountChange::RemoveUser { user: name })
            }),
            Method::UserChangePassword => unary(channel, move |request| self.change_password(request)),
            Method::UserGrantRole => unary(channel, move |UserRoleRequest { user, role }| {
                self.change_accounts(AccountChange::GrantRole { user, role })
            }),
            Method::UserRevokeRole => unary(channel, move |RevokeRoleRequest { name, role }| {
                self.change_accounts(AccountChange::RevokeRole { user: name, role })
            }),
            Method::RoleAdd => unary(channel, move |NameRequest { name }| {
                self.change_accounts(AccountChange::AddRole { role: name })
            }),
            Method::RoleGet => unary(channel, move |request| self.get_role(request)),
            Method::RoleList => unary(channel, move |Empty {}| self.list_roles()),
            Method::RoleDelete => unary(channel, move |RoleRequest { role }| {
                self.change_accounts(AccountChange::RemoveRole { role })
            }),
            Method::RoleGrantPermission => unary(channel, move |request| self.grant_permission(request)),
            Method::RoleRevokePermission => unary(channel, move |request| self.revoke_permission(request)),
            Method::Authenticate => unreachable!("it is served before the client is known"),
            Method::Lock => unary(channel, move |request| self.lock(request)),
            Method::Unlock => unary(channel, move |request| self.unlock(request)),
            Method::Campaign => unary(channel, move |request| self.campaign(request)),
            Method::Proclaim => unary(channel, move |request| self.proclaim(request)),
            Method::Leader => unary(channel, move |request| self.leader(request)),
            Method::Observe => Box::pin(self.observe(channel)),
            Method::Resign => unary(channel, move |request| self.resign(request)),
        }
    }

    fn header(self, revision: Revision) -> Option<ResponseHeader> {
        Some(self.gateway.header(revision))
    }

    /// Sends a request of this client. Dropping the future cancels it.
    async fn send(self, action: Action) -> Result<Outcome, Status> {
        self.check_at_named_port(&action)?;
        // The main port lets administrators write archive records, but an etcd client could not read them back.
        if matches!(&action, Action::Write(command) if command.ops().any(is_of_archive)) {
            return Err(ClerkError::Invalid(Refusal::ReservedKeys.to_string()).into());
        }
        match self.begin_short_read(&action) {
            Some(pending) => self.finish_short_read(pending, action).await,
            None => self.send_to_clerk(action, REQUEST_TIMEOUT).await,
        }
    }

    async fn send_to_clerk(self, action: Action, time_limit: Duration) -> Result<Outcome, Status> {
        let clerk = self.running_clerk().await?;
        let (reply, outcome) = oneshot::channel();
        let is_for_controller = matches!(
            action,
            Action::Admin {
                request: AdminRequest::ChangeCatalog { .. }
                    | AdminRequest::ChangeCluster(_)
                    | AdminRequest::ClusterAt { .. },
                ..
            }
        );
        let shard = if is_for_controller { None } else { Some(self.keys.shard) };
        let deadline = Some(time_limit);
        // The controller answers `Busy` until a removed member has left, so its requests must be retried.
        let fail_fast = !is_for_controller;
        // If the clerk is gone, the channel closes.
        let _ = clerk.tell(InvokeAs(Invoke { shard, action, deadline, fail_fast, reply }, self.asker()));
        outcome.await.map_err(|_| Status::TIMED_OUT)
    }

    fn asker(self) -> Asker {
        Asker { principal: self.principal.clone(), name: self.account.map(|account| account.name.clone()) }
    }

    fn clerk(self) -> Port<InvokeAs> {
        self.gateway.spec.clerks.get(self.principal, Purpose::Calls)
    }

    async fn running_clerk(self) -> Result<Port<InvokeAs>, Status> {
        self.verify()?;
        let mut clerk = self.clerk();
        if !clerk.is_up() {
            let start = async {
                while timeout(CLERK_TIMEOUT, clerk.up()).await.is_err() {
                    self.verify()?;
                    clerk = self.clerk();
                }
                Ok::<_, Status>(())
            };
            Box::pin(timeout(REQUEST_TIMEOUT, start)).await.map_err(|_| Status::TIMED_OUT)??;
        }
        Ok(clerk)
    }

    async fn call(self, action: Action) -> Result<Answer, Status> {
        self.send(action).await?.map_err(|error| match error {
            ClerkError::PermissionDenied(_) => self.denial(),
            error => error.into(),
        })
    }

    /// Sends an admin request to a node, or else to the leader.
    async fn admin(self, request: AdminRequest, node: Option<NodeId>) -> Result<AdminReply, Status> {
        match self.call(Action::Admin { request, node }).await? {
            Answer::Admin(reply) => Ok(*reply),
            _ => Err(Status::UNEXPECTED),
        }
    }

    async fn execute(self, action: Action) -> Result<Reply, Status> {
        let needs_leader = !matches!(action, Action::Read { consistency: Consistency::Stale, .. });
        let gateway = self.gateway;
        // No leader of an earlier term can answer a request that begins now.
        let led_term = gateway.monitored.led_term();
        let reply = reply_of(self.call(action).await?)?;
        let status = if let OpResult::LoadStatus(status) = &reply.result { Some(status) } else { None };
        if needs_leader {
            gateway.monitored.contact.note_answer();
        }
        if status.is_some_and(|status| !has_lasting_revision(status)) {
            return Ok(reply);
        }
        if needs_leader {
            gateway.returned.confirm(reply.revision);
            // A node that uses no replica hears of no election, so only the status tells it the term.
            let number = status.map_or(0, |status| status.numbered_term.number);
            gateway.note_term(led_term.max(number), reply.revision);
            if gateway.lacks_term_number() {
                Box::pin(gateway.await_term_number()).await;
            }
        }
        self.note_revision(reply.revision).await;
        Ok(reply)
    }

    /// Records the revision of a reply before a client gets it.
    async fn note_revision(self, revision: Revision) {
        self.gateway.returned.note(revision);
        if self.gateway.restores.is_due(revision) {
            Box::pin(self.gateway.check_restores(revision)).await;
        }
    }

    async fn write(self, command: Command) -> Result<Reply, Status> {
        self.check_writable(&command).await?;
        let outcome = self.execute(Action::Write(command)).await;
        if outcome.as_ref().is_err_and(|status| status.code == Code::Unavailable) {
            self.gateway.spec.metrics.count_failed_change();
        }
        outcome
    }

    async fn read(self, op: Op) -> Result<Reply, Status> {
        self.execute(self.gateway.linearizable(op)).await
    }

    /// Returns a read of an empty range, which yields only the revision. Unlike a get, it waits until the store's
    /// history has started.
    fn nothing(self) -> Op {
        let start = self.keys.all().start;
        Op::Select(Box::new(Range { end: start.clone(), start, ..Range::default() }.into()))
    }

    /// Returns the current revision, which every client may know.
    async fn revision(self) -> Result<Revision, Status> {
        Ok(self.gateway.own().read(self.nothing()).await?.revision)
    }

    /// Returns the revision of the replica on this node.
    async fn local_revision(self) -> Option<Revision> {
        Some(self.gateway.own().read_stale(self.nothing()).await.ok()?.revision)
    }
}
