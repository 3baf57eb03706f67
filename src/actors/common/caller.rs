//! Incoming client requests, and the obligation to answer them.

use std::collections::VecDeque;
use std::sync::Arc;

use actix::Message;
use actix_supervision::Port;
use prometheus::{Histogram, IntCounter};
use tokio::time::Instant;

use crate::logic::access::Principal;
use crate::logic::kv::limits::Exceeded;
use crate::logic::kv::op::{KvError, Outcome};
use crate::messages::admin::AdminReply;
use crate::messages::client::{Answer, Response, ServerError};
use crate::net::server::clients::Account;
use crate::net::server::router::{Ask, AuthContext, Responder, Sink};

/// Client requests that `net::server::gate` has accepted.
///
/// Requests that remain when this is dropped, because the receiver ended or is restarting, are answered with "not the
/// leader". They were not executed, and the client can retry immediately instead of waiting for a timeout.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Incoming(pub VecDeque<Ask>);

impl Incoming {
    /// Returns the function with which the router passes requests to an actor.
    pub fn sink(actor: Port<Incoming>) -> Sink<Ask> {
        Arc::new(move |asks| {
            // The requests are answered when they are dropped.
            let _ = actor.tell(Incoming(asks.into()));
        })
    }

    /// Removes the next request. The others still get an answer if handling it panics.
    pub(crate) fn take(&mut self) -> Option<Ask> {
        self.0.pop_front()
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        for ask in self.0.drain(..) {
            ask.refuse(ServerError::NotLeader { leader: None });
        }
    }
}

/// The result of an admin request.
pub(crate) type AdminResult = Result<AdminReply, ServerError>;

/// The obligation to answer one request.
///
/// Dropping it without an answer reports what is certain at that point: a read was not executed, a write may have been.
/// So when the actor that holds it panics, the client can retry immediately instead of waiting for a timeout.
pub(crate) struct Caller {
    reply: Option<Responder>,
    id: u64,
    kind: Kind,
    /// Measures the time to the answer, or counts a failure.
    timer: Option<(Instant, Arc<Meter>)>,
    /// Whether its command may delete a range.
    pub(crate) deletes_range: bool,
}

/// The latency histogram and the failure counter for one kind of request.
pub(crate) struct Meter {
    durations: Histogram,
    failures: IntCounter,
}

impl Meter {
    pub(crate) fn new(durations: &Histogram, failures: &IntCounter) -> Arc<Meter> {
        Arc::new(Meter { durations: durations.clone(), failures: failures.clone() })
    }
}

/// The kind of a request, which determines the answer when its caller is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A query, which can be repeated.
    Read,
    /// A read that waits up to this many milliseconds for its key to be deleted, or for changes.
    Wait(u32),
    /// A command that the client can retry safely: it belongs to a session, or only renews leases.
    Stamped,
    /// A command without a session: the client waits as long as the outcome may still become known.
    Stateless,
}

impl Caller {
    pub(crate) fn new(reply: Responder, id: u64, kind: Kind) -> Self {
        Caller { reply: Some(reply), id, kind, timer: None, deletes_range: false }
    }

    /// Measures the time to the answer, or counts a failure.
    pub(crate) fn timed(mut self, meter: &Arc<Meter>) -> Self {
        let arrival = match &self.reply {
            Some(Responder::Remote { outbound, .. }) => outbound.arrival(),
            _ => None,
        };
        self.timer = Some((arrival.unwrap_or_else(Instant::now), meter.clone()));
        self
    }

    /// Returns a caller for commands that the server proposes itself, which need no answer.
    pub(crate) fn none() -> Self {
        Caller { reply: None, id: 0, kind: Kind::Stateless, timer: None, deletes_range: false }
    }

    /// Returns whether no answer is needed: this is [`Caller::none`], or was answered.
    pub(crate) fn is_none(&self) -> bool {
        self.reply.is_none()
    }

    /// Notes that the request was not executed, so that dropping the caller reports this.
    pub(crate) fn not_executed(self) -> Self {
        self.of_kind(Kind::Read)
    }

    pub(crate) fn of_kind(mut self, kind: Kind) -> Self {
        self.kind = kind;
        self
    }

    /// See [`Responder::user`].
    pub(crate) fn user(&self) -> Option<&str> {
        self.reply.as_ref()?.user()
    }

    /// Returns whether the client can no longer receive an answer.
    pub(crate) fn is_disconnected(&self) -> bool {
        match &self.reply {
            Some(Responder::Local(client)) => client.is_closed(),
            Some(Responder::Remote { outbound, .. }) => outbound.is_closed(),
            None => true,
        }
    }

    /// Returns whether the client has cancelled its read, or can no longer receive an answer.
    pub(crate) fn has_gone(&self) -> bool {
        match &self.reply {
            Some(Responder::Remote { outbound, .. }) => outbound.is_abandoned(self.id),
            _ => self.is_disconnected(),
        }
    }

    /// Returns an ID of the caller's connection; 0 if the caller has no connection.
    pub(crate) fn connection(&self) -> usize {
        match &self.reply {
            Some(Responder::Remote { open, .. }) => Arc::as_ptr(open).addr(),
            _ => 0,
        }
    }

    /// Returns the authorization context of the request; `None` if an actor of this node made the request.
    pub(crate) fn auth(&self) -> Option<&AuthContext> {
        let Some(Responder::Remote { outbound, .. }) = &self.reply else { return None };
        outbound.auth()
    }

    /// Returns the account of the client; `None` if a node has made the request for itself.
    pub(crate) fn account(&self) -> Option<&Arc<Account>> {
        let Some(Responder::Remote { outbound, .. }) = &self.reply else { return None };
        outbound.account()
    }

    /// Whether the caller may join `waiting` other waiters. Beyond `limit`, a reserve of one sixteenth is open to
    /// clients that have few watches and open calls.
    pub(crate) fn may_wait(&self, waiting: usize, limit: usize) -> bool {
        let has_reserve = waiting < limit.saturating_add(limit / 16);
        waiting < limit
            || (has_reserve && self.account().is_some_and(|account| account.may_use_reserve(limit)))
    }

    pub(crate) fn principal(&self) -> Principal {
        self.auth().map_or(Principal::Node, |auth| auth.principal.clone())
    }

    /// Whether rights have changed since the request was allowed.
    pub(crate) fn is_outdated(&self) -> bool {
        self.auth().is_some_and(AuthContext::is_outdated)
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn answer(mut self, result: Result<Answer, ServerError>) {
        self.respond(result);
    }

    pub(crate) fn answer_admin(self, result: AdminResult) {
        self.answer(result.map(|reply| Answer::Admin(Box::new(reply))));
    }

    /// Answers with what the store has returned.
    pub(crate) fn answer_outcome(self, outcome: Outcome) {
        self.answer(outcome.map(Answer::Kv).map_err(ServerError::of_store));
    }

    fn respond(&mut self, mut result: Result<Answer, ServerError>) {
        // Reject a read that was authorized under outdated rights. The check is reliable because a replica raises the
        // required cluster map number before it answers from any later entry. Writes are checked when they are applied.
        let is_read = matches!(self.kind, Kind::Read | Kind::Wait(_));
        if is_read && result.as_ref().is_ok_and(shows_data) && self.is_outdated() {
            result = Err(ServerError::rights_have_changed());
        }
        if let Some((arrival, meter)) = self.timer.take() {
            record(&result, arrival, &meter);
        }
        if let Some(reply) = self.reply.take() {
            // The client may have disconnected.
            let _ = reply.tell(Response { id: self.id, result });
        }
    }
}

/// Records the latency of a request, or counts a failure. Only answers of the store are timed: refusals are quick and
/// are retried, so timing them would make an outage look like fast service.
fn record(result: &Result<Answer, ServerError>, arrival: Instant, Meter { durations, failures }: &Meter) {
    match result {
        Err(ServerError::Refused(KvError::Limit { limit, .. })) if Exceeded::of(limit).is_store_size() => {
            failures.inc()
        }
        Err(ServerError::NotLeader { leader: None } | ServerError::Busy { .. } | ServerError::Unknown) => {
            failures.inc()
        }
        Ok(_) | Err(ServerError::Refused(_)) => durations.observe(arrival.elapsed().as_secs_f64()),
        // A redirection, or the fault of the client.
        Err(_) => {}
    }
}

/// Whether an answer reveals keys or users.
fn shows_data(answer: &Answer) -> bool {
    match answer {
        Answer::Kv(_) => true,
        Answer::Admin(reply) => matches!(**reply, AdminReply::Backup { .. } | AdminReply::Roster(_)),
        Answer::MapReduce(_) | Answer::Rejected(_) | Answer::ReadIndex { .. } => false,
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        let error = match self.kind {
            Kind::Read | Kind::Wait(_) => ServerError::NotLeader { leader: None },
            Kind::Stamped | Kind::Stateless => ServerError::Unknown,
        };
        self.respond(Err(error));
    }
}
