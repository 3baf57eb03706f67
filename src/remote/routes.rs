//! Turns bytes into the messages that an actor accepts, and its results into bytes.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context, Handler};
use actix_supervision::{Address, Events, RemoteScope};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use tokio::sync::oneshot;
use tracing::Span;

use super::frame::{Envelope, Failure, Mode, brief};
use super::places::{Places, Share};
use super::ticket::StartPermit;
use super::{RemoteMessage, value};

/// Waits for the encoded result of a handler. Dropping it withdraws a message that is still in the mailbox.
pub(super) type Answer = LocalBoxFuture<'static, Result<Bytes, Failure>>;
/// Waits for a place and for room in the mailbox, and puts a message there. Only an ask has an answer.
pub(super) type Delivery = LocalBoxFuture<'static, Result<Option<Answer>, Failure>>;

/// What the connection adds to a message.
pub(super) struct Origin {
    pub span: Span,
    pub ticket: Arc<StartPermit>,
    pub share: Arc<Share>,
}

/// An actor with its type erased.
pub(super) trait Target: Send + Sync {
    fn deliver(&self, envelope: &Envelope, origin: Origin) -> Delivery;
    /// Returns the name of the accepted message with this label.
    fn kind(&self, label: &[u8]) -> Option<&'static [u8]>;
    fn places(&self) -> &Arc<Places>;
    /// Returns the number of messages in the mailbox.
    fn queued(&self) -> usize;
    fn shutdown_timeout(&self) -> Duration;
    /// Returns a stream that ends when the actor has ended for good.
    fn monitor(&self) -> Events;
}

type Route<A> = fn(&Address<A>, &Envelope, Origin) -> Delivery;

/// How messages reach an actor.
pub(super) struct Routes<A: Actor> {
    /// The messages that the actor accepts, by their names. No other type is ever decoded.
    accepted: BTreeMap<&'static [u8], Route<A>>,
    /// These outlive restarts and tenures, because a `ResponseFuture` does.
    pub places: Arc<Places>,
}

impl<A: Actor<Context = Context<A>>> Routes<A> {
    pub fn new() -> Routes<A> {
        Routes { accepted: BTreeMap::new(), places: Arc::default() }
    }

    pub fn add<M: RemoteMessage>(&mut self)
    where
        A: Handler<M>,
    {
        let earlier = self.accepted.insert(M::NAME.as_bytes(), deliver::<A, M>);
        assert!(earlier.is_none(), "two accepted messages have the name {:?}", M::NAME);
    }

    pub fn to(&self, address: Address<A>) -> Arc<dyn Target> {
        Arc::new((Routes { accepted: self.accepted.clone(), places: self.places.clone() }, address))
    }
}

impl<A: Actor<Context = Context<A>>> Target for (Routes<A>, Address<A>) {
    fn deliver(&self, envelope: &Envelope, origin: Origin) -> Delivery {
        let (routes, address) = self;
        match routes.accepted.get(&*envelope.label) {
            Some(route) => route(address, envelope, origin),
            None => refuse(Failure::UnknownMessage(String::from_utf8_lossy(&envelope.label).into_owned())),
        }
    }

    fn kind(&self, label: &[u8]) -> Option<&'static [u8]> {
        self.0.accepted.get_key_value(label).map(|(kind, _)| *kind)
    }

    fn places(&self) -> &Arc<Places> {
        &self.0.places
    }

    fn queued(&self) -> usize {
        self.1.metrics().queued
    }

    fn shutdown_timeout(&self) -> Duration {
        self.1.shutdown_timeout()
    }

    fn monitor(&self) -> Events {
        self.1.monitor()
    }
}

fn refuse(failure: Failure) -> Delivery {
    Box::pin(ready(Err(failure)))
}

fn deliver<A, M>(address: &Address<A>, envelope: &Envelope, origin: Origin) -> Delivery
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: RemoteMessage,
{
    let message: M = match value::decode(&envelope.body) {
        Ok(message) => message,
        Err(problem) => {
            let text = format!("the provider cannot decode {:?}: {problem}", M::NAME);
            return refuse(Failure::BadMessage(brief(&text)));
        }
    };
    let address = address.clone();
    let mode = envelope.mode;
    Box::pin(async move {
        let Origin { span, ticket, share } = origin;
        let place = share.take(mode).await;
        let start = {
            let ticket = ticket.clone();
            move || Some(Box::new((ticket.start()?, place)) as Box<dyn Send>)
        };
        let scope = RemoteScope { span, start: Box::new(start) };
        if mode != Mode::Ask {
            return address.send_in(scope, message, None).await.map(|()| None).map_err(|_| Failure::Closed);
        }
        let (reply, result) = oneshot::channel();
        let awaited = share.places.await_ask();
        address.send_in(scope, message, Some(reply)).await.map_err(|_| Failure::Closed)?;
        let answer: Answer = Box::pin(async move {
            let result = result.await.map_err(|_| ticket.refuse(Failure::Closed).unwrap_or(Failure::Lost))?;
            drop(awaited);
            value::encode(&result).map_err(|problem| {
                Failure::BadReply(brief(&format!("the reply to {:?} cannot be sent: {problem}", M::NAME)))
            })
        });
        Ok(Some(answer))
    })
}
