//! Incoming client requests, and the obligation to answer them.

use std::collections::VecDeque;
use std::sync::Arc;

use actix::Message;
use actix_supervision::Port;
use prometheus::{Histogram, HistogramTimer};

use crate::logic::access::Users;
use crate::logic::kv::op::Op;
use crate::messages::client::{Answer, Response, ServerError};
use crate::net::router::{Ask, Responder, Sink};

/// Client requests that `net::gate` has accepted.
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

/// The obligation to answer one request.
///
/// Dropping it without an answer reports what is certain at that point: a read was not executed, a write may have been.
/// So when the actor that holds it panics, the client can retry immediately instead of waiting for a timeout.
pub(crate) struct Caller {
    reply: Option<Responder>,
    id: u64,
    kind: Kind,
    /// Measures the time to the answer.
    timer: Option<HistogramTimer>,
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
        Caller { reply: Some(reply), id, kind, timer: None }
    }

    /// Measures the time to the answer.
    pub(crate) fn timed(mut self, durations: &Histogram) -> Self {
        self.timer = Some(durations.start_timer());
        self
    }

    /// Returns a caller for commands that the server proposes itself, which need no answer.
    pub(crate) fn none() -> Self {
        Caller { reply: None, id: 0, kind: Kind::Stateless, timer: None }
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

    /// Returns a number that the callers of a connection share, and no other caller has; 0 without a connection.
    pub(crate) fn connection(&self) -> usize {
        match &self.reply {
            Some(Responder::Remote { open, .. }) => Arc::as_ptr(open).addr(),
            _ => 0,
        }
    }

    /// Checks that the user of a read that has waited still exists, and may still execute it.
    pub(crate) fn check_again(&self, users: &Users, op: impl FnOnce() -> Op) -> Result<(), ServerError> {
        let Some(Responder::Remote { outbound, .. }) = &self.reply else { return Ok(()) };
        let Some((name, token)) = outbound.login() else { return Ok(()) };
        let checked = match users.get(name).filter(|user| user.token == token) {
            Some(user) => user.access.check_op(&op()).map_err(|what| format!("may no longer {what}")),
            None => Err("was removed".to_owned()),
        };
        checked.map_err(|why| ServerError::PermissionDenied(format!("the user {name} {why}")))
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn answer(mut self, result: Result<Answer, ServerError>) {
        self.respond(result);
    }

    fn respond(&mut self, result: Result<Answer, ServerError>) {
        if let Some(reply) = self.reply.take() {
            // The client may have disconnected.
            let _ = reply.tell(Response { id: self.id, result });
            drop(self.timer.take());
        }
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
