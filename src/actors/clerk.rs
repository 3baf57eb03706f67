//! The client as an actor: connects its core, the `Clerk`, to the network, a clock and its callers.
//!
//! A clerk keeps one connection to each node. It has no state that cannot be rebuilt: when it crashes, the reply
//! channels of its calls close, and after the restart it connects again.
//!
//! Calls have no timers of their own. One timer is set for the next deadline of the core, rounded up to 5 ms.

pub(crate) mod core;
pub(crate) mod renewer;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, Handler, Message, SpawnHandle};
use actix_supervision::Fair;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::core::{Call, CallId, Clerk, ClerkOptions, EndpointId, Input, Output};
use crate::logic::access::{Principal, Token};
use crate::logic::clients::ClientName;
use crate::logic::ids::NodeId;
use crate::logic::invariants::should_recount;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::LeaseId;
use crate::messages::call::{Action, Outcome};
use crate::messages::clerk::{
    Asker, InvokeAs, InvokeStamped, InvokeWithReceipt, KnownAddresses, Reports, Unsettled,
};
pub use crate::messages::clerk::{Invoke, KnownSharding, OpenSessions};
use crate::messages::client::{Request, Response, ServerError};
use crate::messages::wire::{Hello, Packet, Visitor, Welcome};
use crate::net::faults::LinkFaults;
use crate::net::handshake::client_hello;
use crate::net::opening::dial;
use crate::net::server::local::LocalConnection;
use crate::net::server::router::Router;
use crate::net::transport::Transport;
use crate::net::{NetSettings, Outbound, SendError, token_file};

/// The resolution of the timer.
const TIMER_RESOLUTION: Duration = Duration::from_millis(5);
/// How often the clerk looks for reads that their callers have abandoned, while any read is in progress.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// Messages to handle before the thread's other tasks run.
const MESSAGES_PER_TURN: NonZeroU32 = NonZeroU32::new(256).expect("256 is not zero");

/// The settings of a clerk.
#[derive(Clone)]
pub struct ClerkSettings {
    /// The settings of the core.
    pub clerk: ClerkOptions,
    /// Limits and timeouts of connections.
    pub net: NetSettings,
    /// The transport for connections.
    pub transport: Arc<dyn Transport>,
    /// Authenticates the client.
    pub token: Token,
}

/// The client actor.
pub struct ClerkActor {
    settings: ClerkSettings,
    /// The router of the node at the first endpoint, if that node runs in this process.
    node: Option<Arc<Router>>,
    /// The router of the node on behalf of whose clients this clerk makes requests; see [`Packet::Within`].
    relay: Option<Arc<Router>>,
    reports: Option<Arc<Reports>>,
    clerk: Clerk,
    out: Output,
    started: Instant,
    links: BTreeMap<EndpointId, Link>,
    /// Number of the next link. Messages from replaced links are ignored.
    next_link: u64,
    callers: Callers,
    timer: Option<(Duration, SpawnHandle)>,
    fair: Fair,
}

/// A connection to a node, or the attempt to open one. Dropping it closes the connection.
struct Link {
    number: u64,
    outbound: Option<Outbound>,
    /// The cluster map number and the principal that were last sent in a [`Packet::Within`].
    told: Option<(u64, Principal)>,
    /// The client host that was last sent in a [`Packet::From`].
    told_host: String,
    task: JoinHandle<()>,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// From a link's task to the clerk.
#[derive(Message)]
#[rtype(result = "()")]
struct FromLink {
    endpoint: EndpointId,
    number: u64,
    update: LinkUpdate,
}

enum LinkUpdate {
    Up(Welcome, Outbound),
    Responses(Vec<Response>),
    Nodes(Vec<(NodeId, String)>),
    Down { reason: String, is_rejection: bool },
}

/// Why a request was not sent.
enum Unsent {
    Queue(SendError),
    /// The principal cannot be passed to the remote node, which would otherwise serve the request with a node's rights.
    Refused(ServerError),
}

impl From<SendError> for Unsent {
    fn from(error: SendError) -> Unsent {
        Unsent::Queue(error)
    }
}

/// Converts a principal to its wire form.
fn visitor(principal: &Principal) -> Result<Option<Visitor>, ServerError> {
    match principal {
        Principal::Node => Ok(None),
        Principal::Anonymous if mutant!(LendsNodeRights) => Ok(None),
        Principal::Anonymous => Ok(Some(Visitor::Anonymous)),
        Principal::Certified => Ok(Some(Visitor::Certified)),
        Principal::User(login) => Ok(Some(Visitor::User {
            name: login.name.to_string(),
            seal: login.seal.to_string(),
            password: login.password.as_deref().map(str::to_owned),
        })),
        Principal::Unlisted | Principal::Newcomer => {
            Err(ServerError::PermissionDenied(format!("{principal} may not use the store")))
        }
    }
}

/// The callers that wait for a result. The index of a caller's slot is the ID of its call.
#[derive(Default)]
struct Callers {
    slots: Vec<Option<oneshot::Sender<Outcome>>>,
    /// For each slot, the name of the client on whose behalf the node makes the call.
    names: Vec<Option<Arc<ClientName>>>,
    free: Vec<usize>,
    /// Where to note the receipts of the callers that want one.
    unsettled: BTreeMap<CallId, Unsettled>,
}

impl Callers {
    fn insert(&mut self, reply: oneshot::Sender<Outcome>, name: Option<Arc<ClientName>>) -> CallId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.names.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(reply);
        self.names[slot] = name;
        CallId(slot as u64)
    }

    fn host_of(&self, call: CallId) -> Option<&str> {
        Some(&self.names.get(usize::try_from(call.0).ok()?)?.as_ref()?.host)
    }

    fn remove(&mut self, call: CallId) -> Option<oneshot::Sender<Outcome>> {
        let slot = usize::try_from(call.0).ok()?;
        let reply = self.slots.get_mut(slot)?.take()?;
        self.free.push(slot);
        self.unsettled.remove(&call);
        Some(reply)
    }

    /// Removes and returns the calls whose callers no longer wait.
    fn take_closed(&mut self) -> Vec<CallId> {
        let closed = |reply: &Option<oneshot::Sender<Outcome>>| reply.as_ref().is_some_and(|r| r.is_closed());
        let slots = self.slots.iter().enumerate().filter(|(_, reply)| closed(reply));
        let calls: Vec<CallId> = slots.map(|(slot, _)| CallId(slot as u64)).collect();
        calls.iter().for_each(|&call| drop(self.remove(call)));
        calls
    }
}

impl ClerkActor {
    /// Creates a clerk. It connects when it starts.
    pub fn new(settings: ClerkSettings) -> Self {
        let mut clerk = Clerk::new(settings.clerk.clone());
        clerk.lets_sessions_expire = true;
        ClerkActor {
            clerk,
            settings,
            node: None,
            relay: None,
            reports: None,
            out: Output::default(),
            started: Instant::now(),
            links: BTreeMap::new(),
            next_link: 0,
            callers: Callers::default(),
            timer: None,
            fair: Fair::every(MESSAGES_PER_TURN),
        }
    }

    /// Makes the clerk reach its first endpoint, which must be the node of this router, without the network.
    pub(crate) fn within_node(self, router: Arc<Router>) -> Self {
        ClerkActor { node: Some(router), ..self }
    }

    /// Makes the clerk send requests on behalf of this node's clients. The clerk then gets an answer only after this
    /// node has learned the access rights that apply to the answer.
    pub(crate) fn relaying(self, router: Arc<Router>) -> Self {
        ClerkActor { relay: Some(router), ..self }
    }

    /// Makes the clerk publish its notices and its `Continuity` in `reports`. A restart counts as a gap in the
    /// continuity, because the new clerk does not remember the nodes' data directories.
    pub(crate) fn reporting(mut self, reports: Arc<Reports>) -> Self {
        reports.continuity.lock().gaps += 1;
        self.clerk.contact.continuity = *reports.continuity.lock();
        ClerkActor { reports: Some(reports), ..self }
    }

    /// Rereads the token file. If the token has changed, closes all connections, so that they reopen with the new
    /// token.
    fn refresh_token(&mut self) {
        let token = token_file::current(&self.settings.token);
        if token == self.settings.token {
            return;
        }
        self.settings.token = token;
        for endpoint in std::mem::take(&mut self.links).into_keys() {
            let reason = "the token file has changed".to_owned();
            self.step(Input::LinkDown { endpoint, reason, is_rejection: false });
        }
        self.clerk.note_new_token();
    }

    fn step(&mut self, input: Input) {
        self.clerk.step(self.started.elapsed(), input, &mut self.out);
    }

    /// Carries out the output of the core, and sets the timer.
    fn carry_out(&mut self, ctx: &mut Context<Self>) {
        if !self.out.dial.is_empty() {
            self.refresh_token();
        }
        if let Some(reports) = &self.reports {
            self.clerk.contact.notices.drain(..).for_each(|notice| reports.notify(notice));
        }
        loop {
            for (call, stamp) in self.out.receipts.drain(..) {
                if let Some(unsettled) = self.callers.unsettled.get(&call) {
                    unsettled.push(stamp);
                }
            }
            for (call, outcome) in self.out.done.drain(..) {
                if let Some(reply) = self.callers.remove(call) {
                    // The caller may no longer wait.
                    let _ = reply.send(outcome);
                }
            }
            for (endpoint, id) in self.out.cancel.drain(..) {
                if let Some(outbound) = self.links.get(&endpoint).and_then(|link| link.outbound.as_ref()) {
                    // If this fails, the node only does needless work.
                    let _ = outbound.try_send(Packet::Cancel(id));
                }
            }
            for endpoint in self.out.close.drain(..) {
                self.links.remove(&endpoint);
            }
            for (endpoint, address) in std::mem::take(&mut self.out.dial) {
                self.open(endpoint, address, None, ctx);
            }
            for dial in self.clerk.take_relayed_dials() {
                self.open(dial.endpoint, dial.via, Some(dial.to), ctx);
            }
            if self.out.send.is_empty() {
                break;
            }
            // Sending rarely produces more requests, so the allocation can be reused.
            let mut requests = std::mem::take(&mut self.out.send);
            for (endpoint, request) in requests.drain(..) {
                self.send(endpoint, request);
            }
            if self.out.send.is_empty() {
                self.out.send = requests;
            }
        }
        self.set_timer(ctx);
        let callers = self.callers.slots.len() - self.callers.free.len();
        if should_recount(callers) {
            assert_eq!(callers, self.clerk.calls(), "each waiting caller must have one call in the core");
        }
    }

    fn send(&mut self, endpoint: EndpointId, request: Request) {
        let id = request.id;
        let error = match self.try_send(endpoint, request) {
            Ok(()) => return,
            Err(Unsent::Refused(error)) => error,
            Err(Unsent::Queue(SendError::TooLarge)) => {
                self.clerk.refuse_oversized(id, self.settings.net.max_frame)
            }
            Err(Unsent::Queue(SendError::Full)) => {
                ServerError::Busy { limit: "bytes queued on the connection".to_owned() }
            }
            Err(Unsent::Queue(reason @ (SendError::Closed | SendError::Down))) => {
                self.links.remove(&endpoint);
                let reason = reason.to_string();
                return self.step(Input::LinkDown { endpoint, reason, is_rejection: false });
            }
        };
        // The request was not sent, so an error response is accurate.
        let response = Response { id, result: Err(error) };
        self.step(Input::Response { from: endpoint, response });
    }

    fn try_send(&mut self, endpoint: EndpointId, request: Request) -> Result<(), Unsent> {
        let link = self.links.get_mut(&endpoint).ok_or(SendError::Closed)?;
        let outbound = link.outbound.as_ref().ok_or(SendError::Closed)?;
        if let Some(router) = &self.relay {
            let Some(principal) = self.clerk.principal_of(&request) else { return Ok(()) };
            let map = router.rights_number();
            if link.told.as_ref().is_none_or(|(told_map, told)| *told_map != map || told != principal) {
                let visitor = visitor(principal).map_err(Unsent::Refused)?;
                outbound.try_send(Packet::Within { map, visitor })?;
                link.told = Some((map, principal.clone()));
            }
            let host =
                self.clerk.call_of(&request).and_then(|call| self.callers.host_of(call)).unwrap_or_default();
            if link.told_host != host {
                outbound.try_send(Packet::From { host: host.to_owned() })?;
                host.clone_into(&mut link.told_host);
            }
        }
        Ok(outbound.try_send(request)?)
    }

    /// Starts the task of a link, which connects and runs the connection until it ends. If `beyond` is set, the node at
    /// `address` relays the connection to the address `beyond`.
    fn open(
        &mut self,
        endpoint: EndpointId,
        address: String,
        beyond: Option<String>,
        ctx: &mut Context<Self>,
    ) {
        let number = self.next_link;
        self.next_link += 1;
        let settings = self.settings.clone();
        let clerk = ctx.address();
        let node = if settings.clerk.endpoints.first() == Some(&address) { self.node.clone() } else { None };
        let relay = self.relay.clone();
        let task = tokio::task::spawn_local(async move {
            let tell = |update| clerk.do_send(FromLink { endpoint, number, update });
            tell(run_link(&settings, &address, beyond, node, relay, tell).await);
        });
        self.links
            .insert(endpoint, Link { number, outbound: None, told: None, told_host: String::new(), task });
    }

    fn set_timer(&mut self, ctx: &mut Context<Self>) {
        let sweep = self.clerk.has_reads().then_some(self.clerk.now() + SWEEP_INTERVAL);
        let Some(wake) = [self.clerk.wake_at(), sweep].into_iter().flatten().min() else { return };
        if self.timer.as_ref().is_some_and(|(at, _)| *at <= wake + TIMER_RESOLUTION) {
            return;
        }
        if let Some((_, handle)) = self.timer.take() {
            ctx.cancel_future(handle);
        }
        let now = self.started.elapsed();
        let at = wake.max(now + TIMER_RESOLUTION);
        let handle = ctx.run_later(at - now, |clerk, ctx| {
            clerk.timer = None;
            let closed = clerk.callers.take_closed();
            if !closed.is_empty() {
                clerk.step(Input::Abandon(closed));
            }
            for (endpoint, link) in &clerk.links {
                if link.outbound.as_ref().is_some_and(Outbound::take_transfer) {
                    clerk.clerk.note_transfer(clerk.started.elapsed(), *endpoint);
                }
            }
            clerk.step(Input::Tick);
            clerk.carry_out(ctx);
        });
        self.timer = Some((at, handle));
    }
}

/// Opens and runs a connection. Returns [`LinkUpdate::Down`] when it has ended.
async fn run_link(
    settings: &ClerkSettings,
    address: &str,
    beyond: Option<String>,
    node: Option<Arc<Router>>,
    relay: Option<Arc<Router>>,
    tell: impl Fn(LinkUpdate),
) -> LinkUpdate {
    let hello = Hello {
        token: settings.token.clone(),
        address: beyond.unwrap_or_default(),
        ..client_hello(&settings.clerk.cluster)
    };
    let outbound = Outbound::new(&settings.net, true);
    let sink = |packets: Vec<Packet>| {
        let mut responses = Vec::with_capacity(packets.len());
        for packet in packets {
            match packet {
                Packet::Response(response) => responses.push(response),
                Packet::Nodes(nodes) => tell(LinkUpdate::Nodes(nodes)),
                _ => return Err("a client accepts only responses and node lists".to_owned()),
            }
        }
        tell(LinkUpdate::Responses(responses));
        Ok(())
    };
    let reason = match node {
        Some(router) => match LocalConnection::open(router, &hello, &settings.net) {
            Ok((connection, welcome)) => {
                tell(LinkUpdate::Up(welcome, outbound.clone()));
                connection.run(&outbound, sink).await
            }
            Err(error) => return LinkUpdate::Down { reason: error.to_string(), is_rejection: true },
        },
        None => match dial(&*settings.transport, address, &hello, None, &settings.net).await {
            Ok((_, welcome)) if relay.is_some_and(|router| !router.is_of_own_cluster(&welcome)) => {
                format!("the node at {address} is not known to belong to the cluster of this node")
            }
            Ok((connection, welcome)) => {
                tell(LinkUpdate::Up(welcome, outbound.clone()));
                connection.run(&outbound, &LinkFaults::new(0), sink).await.to_string()
            }
            Err(error) => {
                return LinkUpdate::Down { reason: error.for_client(), is_rejection: error.is_rejection() };
            }
        },
    };
    LinkUpdate::Down { reason, is_rejection: false }
}

impl Actor for ClerkActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.step(Input::Tick);
        self.carry_out(ctx);
    }
}

impl Handler<Invoke> for ClerkActor {
    type Result = ();

    fn handle(&mut self, invoke: Invoke, ctx: &mut Context<Self>) {
        self.handle(InvokeAs(invoke, Principal::Node.into()), ctx);
    }
}

impl Handler<InvokeAs> for ClerkActor {
    type Result = ();

    fn handle(&mut self, InvokeAs(invoke, Asker { principal, name }): InvokeAs, ctx: &mut Context<Self>) {
        assert!(self.relay.is_some() || principal == Principal::Node, "only a node may ask for others");
        let Invoke { shard, action, deadline, fail_fast, reply } = invoke;
        if matches!(action, Action::Read { .. }) && reply.is_closed() {
            return;
        }
        let call = Call { id: self.callers.insert(reply, name), shard, action, deadline, fail_fast };
        self.clerk.step(self.started.elapsed(), Input::Call(call, principal), &mut self.out);
        self.carry_out(ctx);
        self.fair.handled(ctx);
    }
}

impl Handler<InvokeStamped> for ClerkActor {
    type Result = ();

    fn handle(&mut self, InvokeStamped(invoke, stamp, asker): InvokeStamped, ctx: &mut Context<Self>) {
        let Asker { principal, name } = asker;
        assert!(self.relay.is_some() || principal == Principal::Node, "only a node may ask for others");
        let Invoke { shard, action, deadline, fail_fast, reply } = invoke;
        let call = Call { id: self.callers.insert(reply, name), shard, action, deadline, fail_fast };
        self.clerk.call_stamped(self.started.elapsed(), call, stamp, principal, &mut self.out);
        self.carry_out(ctx);
        self.fair.handled(ctx);
    }
}

impl Handler<InvokeWithReceipt> for ClerkActor {
    type Result = ();

    fn handle(&mut self, InvokeWithReceipt(invoke, unsettled): InvokeWithReceipt, ctx: &mut Context<Self>) {
        let Invoke { shard, action, deadline, fail_fast, reply } = invoke;
        let call = Call { id: self.callers.insert(reply, None), shard, action, deadline, fail_fast };
        self.callers.unsettled.insert(call.id, unsettled);
        self.clerk.call_with_receipt(self.started.elapsed(), call, &mut self.out);
        self.carry_out(ctx);
        self.fair.handled(ctx);
    }
}

impl Handler<KnownSharding> for ClerkActor {
    type Result = Option<Sharding>;

    fn handle(&mut self, _: KnownSharding, _: &mut Context<Self>) -> Self::Result {
        self.clerk.sharding()
    }
}

impl Handler<KnownAddresses> for ClerkActor {
    type Result = Vec<String>;

    fn handle(&mut self, _: KnownAddresses, _: &mut Context<Self>) -> Self::Result {
        self.clerk.addresses()
    }
}

impl Handler<OpenSessions> for ClerkActor {
    type Result = Vec<LeaseId>;

    fn handle(&mut self, _: OpenSessions, _: &mut Context<Self>) -> Self::Result {
        self.clerk.lets_sessions_expire = false;
        self.clerk.sessions()
    }
}

impl Handler<FromLink> for ClerkActor {
    type Result = ();

    fn handle(&mut self, message: FromLink, ctx: &mut Context<Self>) {
        let FromLink { endpoint, number, update } = message;
        let Some(link) = self.links.get_mut(&endpoint).filter(|link| link.number == number) else { return };
        match update {
            LinkUpdate::Up(welcome, outbound) => {
                link.outbound = Some(outbound);
                self.clerk.expects_new_token = self.settings.token.file().is_some();
                tracing::debug!(node = %welcome.node, "connected");
                self.step(Input::LinkUp { endpoint, welcome });
                if let Some(reports) = &self.reports {
                    *reports.continuity.lock() = self.clerk.contact.continuity;
                }
            }
            LinkUpdate::Responses(responses) => {
                for response in responses {
                    self.step(Input::Response { from: endpoint, response });
                }
            }
            LinkUpdate::Nodes(nodes) => self.step(Input::Nodes(nodes)),
            LinkUpdate::Down { reason, is_rejection } => {
                tracing::debug!(%reason, "cannot reach a node");
                self.links.remove(&endpoint);
                self.step(Input::LinkDown { endpoint, reason, is_rejection });
            }
        }
        self.carry_out(ctx);
    }
}

#[cfg(test)]
pub(crate) mod tests;
