//! The supervised child that provides an actor under a name.

use std::fmt;
use std::sync::Arc;

use actix::{Actor, Context, Handler};
use actix_supervision::{Address, AnyChild};

use super::bridge::Shared;
use super::names::{Name, Registration};
use super::routes::{Routes, Target};
use super::service::provide;
use super::status::Readiness;
use super::task::{Stop, Task};
use super::{Reason, RemoteMessage};

/// An actor under a name; see [`Bridge::expose`](super::Bridge::expose). Add it to a supervision tree.
#[must_use = "a name is provided only while this is a child of a running tree"]
pub struct Exposed<A: Actor> {
    shared: Arc<Shared>,
    name: Name,
    address: Address<A>,
    routes: Routes<A>,
}

impl<A: Actor<Context = Context<A>>> Exposed<A> {
    pub(super) fn new(shared: Arc<Shared>, name: Name, address: Address<A>) -> Exposed<A> {
        Exposed { shared, name, address, routes: Routes::new() }
    }

    /// Lets callers send messages of this type.
    ///
    /// # Panics
    /// If a message with the same [name](RemoteMessage::NAME) is already accepted.
    pub fn accept<M: RemoteMessage>(mut self) -> Exposed<A>
    where
        A: Handler<M>,
    {
        self.routes.add::<M>();
        self
    }
}

impl<A: Actor<Context = Context<A>>> From<Exposed<A>> for AnyChild {
    fn from(Exposed { shared, name, address, routes }: Exposed<A>) -> AnyChild {
        let target = routes.to(address);
        Task::forewarned(name.child("expose"), move |stop| {
            run(shared.clone(), name.clone(), target.clone(), Readiness::new(&shared, &name), stop)
        })
    }
}

impl<A: Actor> fmt::Debug for Exposed<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Exposed({})", self.name)
    }
}

async fn run(
    shared: Arc<Shared>,
    name: Name,
    target: Arc<dyn Target>,
    readiness: Readiness,
    stop: Stop,
) -> Result<(), String> {
    name.check().map_err(|reason| reason.to_string())?;
    let offer = shared.next_number();
    let registration =
        Registration::new(shared.client.clone(), name.providers(), shared.contact(offer), shared.ttl);
    // The lease is renewed on this thread. So if the thread is blocked, the name is no longer listed.
    let advertise =
        shared.repeat(&name, &readiness, async || registration.refresh().await.map(drop).map_err(Reason::of));
    let outcome = provide(&shared, &name, offer, target, &stop, advertise).await;
    shared.clean_up(async move { registration.withdraw().await }).await;
    outcome.map_err(|reason| format!("cannot provide {:?}: {reason}", name.0))
}
