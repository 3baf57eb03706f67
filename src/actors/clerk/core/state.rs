//! The clerk: inputs, outputs and timeouts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ClerkError;
use super::call::{Call, CallId, Destination, Stamping};
use super::contact::Contact;
use super::endpoints::relays::{RelayedDial, Search};
use super::endpoints::{EndpointId, Endpoints};
use super::pending::{Owner, Pending, State, parse_request_id};
use super::route::Route;
use super::session::Session;
use super::silence::Inquiry;
use crate::logic::access::Principal;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{LeaseId, Stamp};
use crate::messages::call::Outcome;
use crate::messages::client::{Request, Response, ServerError};
use crate::messages::wire::Welcome;

/// How long calls wait for a new token in the token file, after the cluster has rejected the old one.
const TOKEN_PATIENCE: Duration = Duration::from_secs(10);

/// Settings of a clerk.
#[derive(Clone, Debug)]
pub struct ClerkOptions {
    /// Addresses of some nodes; they report the others.
    pub endpoints: Vec<String>,
    /// The name of the cluster; nodes of another cluster are rejected. Empty: any cluster.
    pub cluster: String,
    /// Whether to work without sessions: the server stores nothing per client, and a lost reply may be reported as
    /// `Maybe`.
    pub stateless: bool,
    /// A request without a response after this time is retried.
    pub attempt_timeout: Duration,
    /// Maximum number of calls in progress, including waiting ones. The same number of long reads may be queued in
    /// addition.
    pub max_pending: usize,
    /// Maximum number of requests in flight per node; further calls wait in the clerk.
    pub max_in_flight: usize,
    /// The seed for the jitter.
    pub seed: u64,
}

impl Default for ClerkOptions {
    /// With sessions; attempts time out after 1 s, 16384 calls in progress, 1024 requests in
    /// flight per node; no endpoints.
    fn default() -> Self {
        ClerkOptions {
            endpoints: Vec::new(),
            cluster: String::new(),
            stateless: false,
            attempt_timeout: Duration::from_secs(1),
            max_pending: 16_384,
            max_in_flight: 1024,
            seed: 0,
        }
    }
}

/// An input of the clerk.
#[derive(Clone, Debug)]
pub enum Input {
    /// A new call, and on whose behalf it is made. [`Principal::Node`] has the full rights of the clerk's connections.
    Call(Call, Principal),
    /// Abandons calls, because their callers no longer wait. The IDs must be in ascending order.
    Abandon(Vec<CallId>),
    /// A response of a node.
    Response {
        /// The endpoint that sent it.
        from: EndpointId,
        /// The response.
        response: Response,
    },
    /// A connection was established, and the node has sent its welcome.
    LinkUp {
        /// The endpoint.
        endpoint: EndpointId,
        /// The welcome message.
        welcome: Welcome,
    },
    /// The current list of all nodes.
    Nodes(Vec<(NodeId, String)>),
    /// A connection was lost, or a connection attempt failed.
    LinkDown {
        /// The endpoint.
        endpoint: EndpointId,
        /// The reason.
        reason: String,
        /// Whether the node rejected the credentials of this client.
        is_rejection: bool,
    },
    /// The passing of time.
    Tick,
}

/// The actions to carry out. The clerk only appends to the lists; its user empties them.
#[derive(Debug, Default)]
pub struct Output {
    /// Requests to send, in this order. A request that cannot be sent is reported as a lost connection.
    pub send: Vec<(EndpointId, Request)>,
    /// The IDs of reads to [cancel](crate::messages::wire::Packet::Cancel).
    #[doc(hidden)]
    pub cancel: Vec<(EndpointId, u64)>,
    /// Addresses to connect to, once each. The result is reported as `LinkUp` or `LinkDown`.
    pub dial: Vec<(EndpointId, String)>,
    /// Connections to close, without a `LinkDown`.
    pub close: Vec<EndpointId>,
    /// Finished calls.
    pub done: Vec<(CallId, Outcome)>,
    /// The session and sequence number of each finished call that wants a receipt, and whose outcome is unknown.
    #[doc(hidden)]
    pub receipts: Vec<(CallId, (LeaseId, u64))>,
}

/// The state of a shard.
#[derive(Debug, Default)]
pub(super) struct Shard {
    pub(super) route: Route,
    pub(super) inquiry: Option<Inquiry>,
    pub(super) session: Option<Session>,
    /// Whether a session is being opened.
    pub(super) opening: bool,
    /// Whether the session is being renewed.
    pub(super) renewing: bool,
    /// Commands that wait for a sequence number in a session.
    pub(super) unstamped: BTreeSet<u64>,
    /// Calls that wait to be sent to the leader.
    pub(super) ready: BTreeSet<u64>,
    /// Long reads that wait for their turn.
    pub(super) queued: BTreeSet<u64>,
    /// The number of long reads that have their turn.
    pub(super) turns: usize,
    /// Nodes that did not serve a read, with the time at which they may be chosen again.
    pub(super) avoided: BTreeMap<EndpointId, Duration>,
}

impl Shard {
    /// Records that a call is no longer in flight, and will not be sent with this stamp again.
    pub(super) fn release(&mut self, serial: u64, stamp: Option<(LeaseId, u64)>) {
        self.route.ended(serial);
        if let (Some((id, seq)), Some(session)) = (stamp, &mut self.session)
            && id == session.id()
        {
            session.complete_seq(seq);
        }
    }
}

/// The state machine of the client.
///
/// # Guarantees
///
/// * **With a session** (the default), a change takes effect exactly once, however often it is sent. The caller gets
///   [`ClerkError::Maybe`] only if the outcome was unknown and either the session was lost, or a server limit
///   prevented a retry.
/// * **Without a session** (stateless), the server stores nothing per client, and lost replies are visible. For
///   example, a conditional put fails with `Maybe` if its condition does not hold and an earlier attempt may have
///   been executed.
/// * Every call with a deadline ends by then, and [`ClerkError::Timeout`] says whether the change may have taken
///   effect. Calls without a deadline are retried forever.
/// * If the cluster rejects the credentials of the client, all calls fail soon, even without a deadline. Before that,
///   all nodes are tried, because some may not know a new user yet. A client whose token file has worked also waits
///   for a new token.
/// * After a call has failed or was abandoned, its change is never sent again, and the next acknowledgement makes the
///   store reject copies that are still in flight.
/// * A scan is not sent again while its node runs, and is cancelled there when its call ends.
/// * No retry storms: one request at a time probes for the leader, pauses have jitter, and everything is bounded.
#[derive(Debug)]
pub struct Clerk {
    pub(super) options: ClerkOptions,
    pub(super) now: Duration,
    pub(super) rng: fastrand::Rng,
    pub(super) endpoints: Endpoints,
    pub(crate) contact: Contact,
    /// `None` until a node has reported the number of shards.
    pub(super) sharding: Option<Sharding>,
    /// Whether the last node that has answered belongs to a cluster with another number of shards.
    is_cluster_replaced: bool,
    /// Whether the token comes from a file, and has been accepted before. If such a token is rejected, it is probably
    /// being rotated, and the file may soon contain the new one.
    pub(crate) expects_new_token: bool,
    /// The sessions that were opened with an earlier token, which may have belonged to another user.
    pub(super) inherited_sessions: Vec<LeaseId>,
    /// Whether idle sessions may expire. Cleared once a caller has asked for the session IDs, because it may attach
    /// keys to the sessions.
    pub(crate) lets_sessions_expire: bool,
    pub(super) shards: BTreeMap<ShardId, Shard>,
    /// The calls in progress, by serial number, that is, in the order in which they were made.
    pub(super) pending: BTreeMap<u64, Box<Pending>>,
    pub(super) next_serial: u64,
    /// The number of reads in `pending`, excluding long polls.
    pub(super) reads: usize,
    /// The number of long reads that wait for their turn.
    pub(super) queued: usize,
    /// No timeout is due before this time. It may be too early, but never too late.
    pub(super) wake: Option<Duration>,
    /// The connections to open through other nodes; `None` if the user of the clerk does not open any.
    relayed_dials: Option<Vec<RelayedDial>>,
}

impl Clerk {
    /// Creates a clerk. Its first `Tick` connects to the endpoints.
    pub fn new(options: ClerkOptions) -> Self {
        Clerk {
            now: Duration::ZERO,
            rng: fastrand::Rng::with_seed(options.seed),
            endpoints: Endpoints::new(&options.endpoints, options.max_in_flight.max(1)),
            contact: Contact::default(),
            sharding: None,
            is_cluster_replaced: false,
            expects_new_token: false,
            inherited_sessions: Vec::new(),
            lets_sessions_expire: false,
            shards: BTreeMap::new(),
            pending: BTreeMap::new(),
            next_serial: 1,
            reads: 0,
            queued: 0,
            wake: Some(Duration::ZERO),
            relayed_dials: None,
            options,
        }
    }

    /// Returns the connections to open through other nodes. Report their results as for [`Output::dial`]. The clerk
    /// plans no relayed connections until this function is first called.
    pub(crate) fn take_relayed_dials(&mut self) -> Vec<RelayedDial> {
        self.relayed_dials.replace(Vec::new()).unwrap_or_default()
    }

    /// Tries to reach a node through another one, unless it is connected.
    pub(super) fn seek(&mut self, node: NodeId) {
        let Some(dials) = &mut self.relayed_dials else { return };
        match self.endpoints.search(node, self.now, &mut self.rng) {
            Search::Dial(dial) => dials.push(dial),
            Search::PausedUntil(at) => self.wake_by(at),
            Search::InProgress | Search::Needless => {}
        }
    }

    /// Processes an input and adds the resulting actions to `out`. `now` is the time since the clerk was created,
    /// from a monotonic clock.
    pub fn step(&mut self, now: Duration, input: Input, out: &mut Output) {
        self.now = self.now.max(now);
        match input {
            Input::Call(call, principal) => self.on_call(call, principal, Stamping::Session, out),
            Input::Abandon(calls) => self.on_abandon(&calls, out),
            Input::Response { from, response } => self.on_response(from, response, out),
            Input::LinkUp { endpoint, welcome } => self.on_link_up(endpoint, &welcome, out),
            Input::Nodes(nodes) => {
                out.close.extend(self.endpoints.learn(&nodes, self.now));
                self.dial(out);
            }
            Input::LinkDown { endpoint, reason, is_rejection } => {
                self.on_link_down(endpoint, reason, is_rejection, out);
            }
            Input::Tick => self.on_tick(out),
        }
        self.check_invariants();
    }

    /// Starts a write with a stamp of a session that the caller has opened. If the store refuses it, the outcome is
    /// [`Answer::Rejected`](crate::messages::client::Answer::Rejected).
    pub(crate) fn call_stamped(
        &mut self,
        now: Duration,
        call: Call,
        stamp: Stamp,
        principal: Principal,
        out: &mut Output,
    ) {
        self.now = self.now.max(now);
        self.on_call(call, principal, Stamping::Own(stamp), out);
        self.check_invariants();
    }

    /// Starts a call that gets an entry in [`Output::receipts`] if its outcome stays unknown. The clerk never
    /// acknowledges such a change, so a late copy can take effect until the receipt is settled or expires.
    pub(crate) fn call_with_receipt(&mut self, now: Duration, call: Call, out: &mut Output) {
        self.now = self.now.max(now);
        self.on_call(call, Principal::Node, Stamping::WithReceipt, out);
        self.check_invariants();
    }

    /// Returns the principal of a request in [`Output::send`]; `None` if its call has ended since.
    pub(crate) fn principal_of(&self, request: &Request) -> Option<&Principal> {
        match parse_request_id(request.id) {
            // The clerk's own liveness test, or its inquiry about the leader.
            (0, _) => Some(&Principal::Node),
            (serial, _) => self.pending.get(&serial).map(|pending| &pending.principal),
        }
    }

    /// Returns the call to which a request in [`Output::send`] belongs; `None` if it is the clerk's own.
    pub(crate) fn call_of(&self, request: &Request) -> Option<CallId> {
        let (serial, _) = parse_request_id(request.id);
        if let Owner::Caller(call) = self.pending.get(&serial)?.owner { Some(call) } else { None }
    }

    /// Returns the refusal of the request with this ID, which does not fit in a frame of `max_frame` bytes.
    pub(crate) fn refuse_oversized(&self, id: u64, max_frame: usize) -> ServerError {
        let (serial, _) = parse_request_id(id);
        match self.pending.get(&serial).and_then(|pending| pending.action.exceeded_cap()) {
            Some(error) => ServerError::Refused(error),
            None => ServerError::Invalid(format!(
                "the request exceeds the limit of {max_frame} bytes for a frame; split it into smaller requests"
            )),
        }
    }

    /// Returns the time by which the clerk needs its next `Tick`; `None`: not before another input. It changes with
    /// almost every input, so use a coarse timer.
    pub fn wake_at(&self) -> Option<Duration> {
        self.wake
    }

    /// Returns the time of the last input.
    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    /// Returns how keys are mapped to shards; `None` until a node has reported the number of shards.
    pub fn sharding(&self) -> Option<Sharding> {
        if self.is_cluster_replaced { None } else { self.sharding }
    }

    /// Returns the addresses of the known nodes.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.endpoints.addresses().map(str::to_owned).collect()
    }

    /// Returns the open sessions.
    pub fn sessions(&self) -> Vec<LeaseId> {
        self.shards.values().filter_map(|shard| Some(shard.session.as_ref()?.id())).collect()
    }

    /// Returns the serial numbers of the calls that match, in ascending order.
    pub(super) fn serials(&self, matches: impl Fn(&Pending) -> bool) -> Vec<u64> {
        self.pending.iter().filter(|(_, pending)| matches(pending)).map(|(serial, _)| *serial).collect()
    }

    fn on_abandon(&mut self, calls: &[CallId], out: &mut Output) {
        let abandoned =
            |p: &Pending| matches!(p.owner, Owner::Caller(call) if calls.binary_search(&call).is_ok());
        for serial in self.serials(abandoned) {
            self.give_up(serial, out);
            self.remove(serial);
        }
        self.flush_all(out);
    }

    /// Ends the attempt of a call that was abandoned or has timed out. The node's silence is accumulated across such
    /// calls. Otherwise a hung node would never be noticed if every call ended before its attempt timed out.
    fn give_up(&mut self, serial: u64, out: &mut Output) {
        self.cancel(serial, out);
        let Some(pending) = self.pending.get(&serial).filter(|it| it.server_wait.is_zero()) else { return };
        let State::Sent { to, at } = pending.state else { return };
        let timeout = self.options.attempt_timeout;
        if self.endpoints.unanswered(to, at).is_none_or(|since| self.now - since < timeout) {
            return;
        }
        let route = &mut self.shards.entry(pending.shard).or_default().route;
        if route.is_relevant(to, serial) && !route.heard_since(to, self.now.saturating_sub(timeout)) {
            route.lost(to, serial, self.now, &mut self.rng);
            route.ignore(to, self.now + timeout);
        }
        self.avoid(pending.shard, to);
    }

    fn on_link_up(&mut self, endpoint: EndpointId, welcome: &Welcome, out: &mut Output) {
        let expected = &self.options.cluster;
        if !expected.is_empty() && *expected != welcome.cluster {
            let reason = format!("it belongs to the cluster {:?}, not {expected:?}", welcome.cluster);
            out.close.push(endpoint);
            return self.on_link_down(endpoint, reason, false, out);
        }
        if let Some(known) = self.sharding
            && welcome.shards != 0
            && known != Sharding::new(welcome.shards)
        {
            let reason = format!(
                "the cluster was replaced: its number of shards has changed from {} to {}; start this client again",
                known.all().count(),
                welcome.shards
            );
            return self.refuse_other_sharding(endpoint, reason, out);
        }
        self.is_cluster_replaced = false;
        self.contact.connected(welcome, self.endpoints.up().next().is_none());
        if self.endpoints.is_of_new_cluster(welcome) {
            // The new cluster may have given the same session IDs to other clients.
            self.forget_sessions(out);
        }
        let stalled = self.endpoints.retire_stalled(welcome.node, endpoint, self.now);
        if let Some(retired) = stalled.or_else(|| self.endpoints.retire_relay(welcome.node, endpoint)) {
            for shard in self.shards.values_mut() {
                shard.route.change_connection(retired, endpoint);
            }
        }
        let closed = self.endpoints.link_up(endpoint, welcome, self.now);
        out.close.extend(closed);
        for shard in self.shards.values_mut() {
            shard.route.link_up(welcome.node);
        }
        if let Some(stalled) = stalled {
            self.leave_stalled(stalled, out);
        }
        self.dial(out);
        self.learn_sharding(welcome.shards, out);
        self.flush_all(out);
    }

    /// Records that the token has changed. The sessions continue, so that a token rotation leaves no write in flight
    /// with an unknown outcome. Only the store knows whether the new token belongs to the same user.
    pub(crate) fn note_new_token(&mut self) {
        self.inherited_sessions = self.sessions();
    }

    /// Gives up the sessions, and the calls that were sent in them.
    fn forget_sessions(&mut self, out: &mut Output) {
        for session in self.sessions() {
            self.end_session(session.shard, session, out);
        }
        for serial in self.serials(|pending| pending.last_ack.is_some()) {
            self.pending.entry(serial).and_modify(|pending| pending.wants_receipt = false);
            self.finish(serial, Err(ClerkError::Maybe), out);
        }
    }

    /// Rejects a node whose cluster has a different number of shards. The callers of this clerk have split their ranges
    /// and named their locks by the old number, so they would mistake a subset of the keys for all of them.
    fn refuse_other_sharding(&mut self, endpoint: EndpointId, reason: String, out: &mut Output) {
        out.close.push(endpoint);
        self.on_link_down(endpoint, reason.clone(), false, out);
        if self.endpoints.up().next().is_some() {
            return;
        }
        self.is_cluster_replaced = true;
        for serial in self.serials(|_| true) {
            self.on_final_error(serial, ClerkError::Invalid(reason.clone()), out);
        }
    }

    fn on_link_down(&mut self, endpoint: EndpointId, reason: String, is_rejection: bool, out: &mut Output) {
        self.endpoints.link_down(endpoint, reason, is_rejection, self.now, &mut self.rng);
        for shard in self.shards.values_mut() {
            shard.route.disconnected(endpoint);
        }
        for serial in self.serials(|p| matches!(p.state, State::Sent { to, .. } if to == endpoint)) {
            if let Some(shard) = self.pending.get(&serial).and_then(|p| self.shards.get_mut(&p.shard)) {
                shard.route.lost(endpoint, serial, self.now, &mut self.rng);
            }
            let error = format!("the connection to {} was lost", self.endpoints.name(endpoint));
            self.attempt_lost(serial, error, out);
        }
        if self.endpoints.unreachable(None).is_some() {
            self.contact.unreachable(&self.endpoints.unreachable_reason());
        }
        if let Some(reason) = self.endpoints.rejection(self.now) {
            self.contact.refused(&reason);
            let is_final =
                !self.expects_new_token || self.endpoints.is_rejected_for(TOKEN_PATIENCE, self.now);
            for serial in self.serials(|_| is_final) {
                self.on_final_error(serial, ClerkError::PermissionDenied(reason.clone()), out);
            }
        }
        self.dial(out);
        self.flush_all(out);
    }

    fn on_tick(&mut self, out: &mut Output) {
        if self.wake.is_none_or(|wake| self.now < wake) {
            return;
        }
        self.wake = None;
        self.dial(out);
        self.inquire(out);
        let mut due = Vec::new();
        for (&serial, pending) in &self.pending {
            match pending.due(self.options.attempt_timeout) {
                Some(at) if at <= self.now => due.push(serial),
                Some(at) => self.wake = Some(self.wake.map_or(at, |wake| wake.min(at))),
                None => {}
            }
        }
        for serial in due {
            self.on_due(serial, out);
            // The call may now wait for a node, and nothing else would set the timer for its deadline.
            if let Some(at) = self.pending.get(&serial).and_then(|pending| pending.deadline) {
                self.wake_by(at);
            }
        }
        self.flush_all(out);
    }

    /// Handles the end of a call's deadline, attempt timeout or pause.
    fn on_due(&mut self, serial: u64, out: &mut Output) {
        let Some(pending) = self.pending.get(&serial) else { return };
        if pending.deadline.is_some_and(|deadline| deadline <= self.now) {
            if let Some(reason) = self.endpoints.rejection(self.now).filter(|_| self.expects_new_token) {
                return self.on_final_error(serial, ClerkError::PermissionDenied(reason), out);
            }
            let maybe = pending.may_take_effect();
            let cause = self.cause(pending);
            self.give_up(serial, out);
            return self.finish(serial, Err(ClerkError::Timeout { maybe, cause }), out);
        }
        // The timeout of an earlier call may have ended this attempt.
        if pending.due(self.options.attempt_timeout).is_none_or(|due| due > self.now)
            || self.extends_attempt(serial)
            || self.keeps_waiting(serial, out)
        {
            return;
        }
        let Some(pending) = self.pending.get(&serial) else { return };
        match pending.state {
            State::Sent { to, at } => {
                let timeout = self.options.attempt_timeout;
                let overdue = pending.overdue + 1;
                let shard = self.shards.entry(pending.shard).or_default();
                let is_responsive = match pending.action.destination() {
                    Destination::Replica(_) => self.endpoints.heard_since(to, at),
                    _ => shard.route.heard_since(to, at),
                };
                if !is_responsive {
                    if shard.route.is_relevant(to, serial) {
                        shard.route.lost(to, serial, self.now, &mut self.rng);
                        shard.route.ignore(to, self.now + timeout);
                    }
                    self.stop_waiting_for(to, out);
                }
                self.no_response(serial, to, out);
                if is_responsive && let Some(pending) = self.pending.get_mut(&serial) {
                    pending.overdue = overdue;
                }
            }
            State::Pausing { .. } => self.enqueue(serial, out),
            State::Unrouted | State::Unstamped | State::Queued { .. } | State::Ready => {}
        }
    }

    /// Retries the requests to an unresponsive node that have longer timeouts than usual: long polls, and retries whose
    /// timeout was doubled. Scans have their own check.
    fn stop_waiting_for(&mut self, node: EndpointId, out: &mut Output) {
        let waits_longer = |p: &Pending| {
            matches!(p.state, State::Sent { to, .. } if to == node)
                && (p.server_wait > Duration::ZERO || p.overdue > 0)
                && !p.action.is_scan()
        };
        for serial in self.serials(waits_longer) {
            self.no_response(serial, node, out);
        }
    }

    pub(super) fn no_response(&mut self, serial: u64, node: EndpointId, out: &mut Output) {
        let error = format!("{} did not answer", self.endpoints.name(node));
        self.attempt_lost(serial, error, out);
    }

    /// Describes the problem that currently delays a call.
    fn cause(&self, pending: &Pending) -> String {
        let mut of_shard = self.pending.values().filter(|other| other.shard == pending.shard);
        // A command that waits for a session is delayed by the request that opens the session.
        if pending.state == State::Unstamped
            && let Some(opening) = of_shard.find(|other| other.owner == Owner::Open)
        {
            return self.cause(opening);
        }
        if let State::Queued { .. } = pending.state
            && let Some(running) = of_shard.find(|other| other.has_turn)
        {
            return format!("it waited for other reads of ranges: {}", self.cause(running));
        }
        if self.endpoints.up().next().is_none() {
            return self.endpoints.unreachable_reason();
        }
        match (pending.state, pending.action.destination()) {
            (State::Sent { to, .. }, _) if !pending.was_busy => {
                format!("{} has not answered yet", self.endpoints.name(to))
            }
            (_, Destination::Node(node)) if self.endpoints.of_node(node).is_none() => self
                .endpoints
                .describe_unreachable(node)
                .unwrap_or_else(|| format!("{node} cannot be reached")),
            _ if pending.last_error.is_empty() => format!("no leader of {} was found", pending.shard),
            _ => pending.last_error.clone(),
        }
    }

    pub(super) fn dial(&mut self, out: &mut Output) {
        out.close.extend(self.endpoints.drop_retired());
        self.endpoints.dials(self.now, &mut out.dial);
        if let Some(at) = self.endpoints.next_dial() {
            self.wake_by(at);
        }
    }

    /// Requests a `Tick` at `at` or earlier.
    pub(super) fn wake_by(&mut self, at: Duration) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }
}
