//! An actor with each kind of response that actix has, behind one name of a message.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorResponse, AsyncContext, AtomicResponse, Context, Handler, Message,
    MessageResult, Response, ResponseActFuture, ResponseFuture, Running, WrapFuture,
};
use actix_supervision::{AnyChild, Child, Fail};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::panics::INJECTED_PANIC;
use crate::net::wait::Unfinished;
use crate::remote::{Bridge, RemoteMessage};

/// The number of kinds of handlers that answer.
pub const KINDS: u8 = 6;
/// The kind of handler that ends its actor.
pub const FAILS: u8 = KINDS;
/// The kind of provider whose reply the caller cannot decode.
pub const OTHER_REPLY: u8 = KINDS + 1;
/// The kind of provider that cannot decode the message.
pub const OUTDATED: u8 = KINDS + 2;
/// The number of handlers that can make progress at once.
pub const CONNECTIONS: usize = 10;

/// Occupies a connection of the [`Database`] for this many milliseconds. `KIND` selects the provider's handler.
#[derive(Serialize, Deserialize)]
pub struct Query<const KIND: u8 = 0>(pub u64);

impl<const KIND: u8> Message for Query<KIND> {
    type Result = ();
}

impl<const KIND: u8> RemoteMessage for Query<KIND> {
    const NAME: &'static str = "query";
}

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "()")]
struct OldQuery(String);

impl RemoteMessage for OldQuery {
    const NAME: &str = "query";
}

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "String")]
struct OtherQuery(u64);

impl RemoteMessage for OtherQuery {
    const NAME: &str = "query";
}

/// The actor. Clones share their connections and counts.
#[derive(Clone)]
pub struct Database {
    connections: Arc<Semaphore>,
    unfinished: Arc<Unfinished>,
    peak: Arc<AtomicUsize>,
}

impl Default for Database {
    fn default() -> Database {
        Database {
            connections: Arc::new(Semaphore::new(CONNECTIONS)),
            unfinished: Arc::default(),
            peak: Arc::default(),
        }
    }
}

impl Actor for Database {
    type Context = Context<Database>;
}

impl Database {
    /// Returns the highest number of handlers that were unfinished at once.
    pub fn peak(&self) -> usize {
        self.peak.load(Ordering::Relaxed)
    }

    /// Returns the children that provide a name with this kind of handler.
    pub fn children(&self, bridge: &Bridge, name: &str, kind: u8, limit: Option<usize>) -> [AnyChild; 2] {
        let database = self.clone();
        let actor = Child::new(name, move |_| database.clone());
        let mut exposed = bridge.expose(name, &actor.address());
        if let Some(limit) = limit {
            exposed = exposed.max_unfinished(limit);
        }
        let exposed = match kind {
            0 => exposed.accept::<Query<0>>(),
            1 => exposed.accept::<Query<1>>(),
            2 => exposed.accept::<Query<2>>(),
            3 => exposed.accept::<Query<3>>(),
            4 => exposed.accept::<Query<4>>(),
            5 => exposed.accept::<Query<5>>(),
            FAILS => exposed.accept::<Query<FAILS>>(),
            OTHER_REPLY => exposed.accept::<OtherQuery>(),
            OUTDATED => exposed.accept::<OldQuery>(),
            _ => panic!("there is no handler of kind {kind}"),
        };
        [actor.into(), exposed.into()]
    }

    fn run(&self, ms: u64) -> impl Future<Output = ()> + use<> {
        let counted = self.unfinished.begin();
        self.peak.fetch_max(self.unfinished.count(), Ordering::Relaxed);
        let connections = self.connections.clone();
        async move {
            let _connection = connections.acquire().await;
            sleep(Duration::from_millis(ms)).await;
            drop(counted);
        }
    }
}

impl Handler<Query<0>> for Database {
    type Result = MessageResult<Query<0>>;

    fn handle(&mut self, Query(ms): Query<0>, context: &mut Context<Database>) -> Self::Result {
        context.wait(self.run(ms).into_actor(self));
        MessageResult(())
    }
}

impl Handler<Query<1>> for Database {
    type Result = AtomicResponse<Database, ()>;

    fn handle(&mut self, Query(ms): Query<1>, _: &mut Context<Database>) -> Self::Result {
        AtomicResponse::new(Box::pin(self.run(ms).into_actor(self)))
    }
}

impl Handler<Query<2>> for Database {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, Query(ms): Query<2>, _: &mut Context<Database>) -> Self::Result {
        Box::pin(self.run(ms))
    }
}

impl Handler<Query<3>> for Database {
    type Result = ResponseActFuture<Database, ()>;

    fn handle(&mut self, Query(ms): Query<3>, _: &mut Context<Database>) -> Self::Result {
        Box::pin(self.run(ms).into_actor(self))
    }
}

impl Handler<Query<4>> for Database {
    type Result = Response<()>;

    fn handle(&mut self, Query(ms): Query<4>, _: &mut Context<Database>) -> Self::Result {
        Response::fut(self.run(ms))
    }
}

impl Handler<Query<5>> for Database {
    type Result = ActorResponse<Database, ()>;

    fn handle(&mut self, Query(ms): Query<5>, _: &mut Context<Database>) -> Self::Result {
        ActorResponse::r#async(self.run(ms).into_actor(self))
    }
}

impl Handler<Query<FAILS>> for Database {
    type Result = ResponseActFuture<Database, ()>;

    fn handle(&mut self, _: Query<FAILS>, context: &mut Context<Database>) -> Self::Result {
        context.fail(INJECTED_PANIC);
        Box::pin(pending().into_actor(self))
    }
}

impl Handler<OldQuery> for Database {
    type Result = ();

    fn handle(&mut self, _: OldQuery, _: &mut Context<Database>) {}
}

impl Handler<OtherQuery> for Database {
    type Result = String;

    fn handle(&mut self, OtherQuery(ms): OtherQuery, _: &mut Context<Database>) -> String {
        ms.to_string()
    }
}

/// Returns a child that takes this long to stop.
pub fn slow_sibling(duration: Duration) -> AnyChild {
    Child::new("sibling", move |_| Sibling(Some(duration))).shutdown_timeout(Duration::MAX).into()
}

struct Sibling(Option<Duration>);

impl Actor for Sibling {
    type Context = Context<Sibling>;

    fn stopping(&mut self, context: &mut Context<Sibling>) -> Running {
        let Some(duration) = self.0.take() else { return Running::Stop };
        context.run_later(duration, |_, context| context.stop());
        Running::Continue
    }
}
