//! What a caller knows of a name: its providers, and the registration that lets this process call them.

use std::cell::RefCell;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::join;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Reason;
use super::bridge::Shared;
use super::members::{Listing, Members};
use super::names::{Name, RETRY_DELAY, Registration};
use crate::client::LeaseId;
use crate::logic::clerk_error::ClerkError;

/// Keeps its knowledge up to date until it is dropped. All links to one name share a view.
pub(super) struct View {
    pub known: Rc<Known>,
    task: JoinSet<(Infallible, Infallible)>,
}

pub(super) struct Known {
    pub listing: RefCell<Result<Listing, Reason>>,
    /// The lease under which this process is registered as a caller.
    pub caller: RefCell<Result<LeaseId, Reason>>,
    pub changed: Notify,
    registration: Registration,
}

impl View {
    pub fn open(shared: Arc<Shared>, name: Name) -> View {
        let unknown = Reason::Store(ClerkError::Unavailable("it has not answered yet".to_owned()));
        let key = shared.identity.public_key.clone();
        let known = Rc::new(Known {
            listing: RefCell::new(Err(unknown.clone())),
            caller: RefCell::new(Err(unknown)),
            changed: Notify::new(),
            registration: Registration::new(shared.client.clone(), name.callers(), key, shared.ttl),
        });
        let updated = known.clone();
        let mut task = JoinSet::new();
        task.spawn_local(async move {
            let _counted = shared.tasks.begin();
            join(updated.follow(&shared, &name), updated.register(&shared)).await
        });
        View { known, task }
    }

    /// Ends the registration.
    pub async fn close(mut self) {
        self.task.shutdown().await;
        self.known.registration.withdraw().await;
    }
}

impl Known {
    /// Returns why this process must not call the name, if so.
    pub fn denial(&self) -> Option<Reason> {
        let listing = self.listing.borrow();
        let caller = self.caller.borrow();
        listing.as_ref().err().into_iter().chain(caller.as_ref().err()).find(|it| it.is_permanent()).cloned()
    }

    async fn follow(&self, shared: &Shared, name: &Name) -> Infallible {
        loop {
            let Err(reason) = self.follow_until_failure(shared, name).await;
            let pause = if reason.is_permanent() { shared.ttl / 3 } else { RETRY_DELAY };
            *self.listing.borrow_mut() = Err(reason);
            self.changed.notify_waiters();
            sleep(pause).await;
        }
    }

    async fn follow_until_failure(&self, shared: &Shared, name: &Name) -> Result<Infallible, Reason> {
        let mut members = Members::follow(&shared.client, name).await?;
        loop {
            let listing = members.next_listing().await?;
            *self.listing.borrow_mut() = Ok(listing);
            self.changed.notify_waiters();
        }
    }

    async fn register(&self, shared: &Shared) -> Infallible {
        loop {
            let outcome = self.registration.refresh().await.map_err(Reason::of);
            let is_passing = outcome.as_ref().is_err_and(|reason| !reason.is_permanent());
            // Without a majority the key stays, and so do the connections.
            if !is_passing || self.caller.borrow().is_err() {
                *self.caller.borrow_mut() = outcome;
                self.changed.notify_waiters();
            }
            sleep(if is_passing { RETRY_DELAY } else { shared.ttl / 3 }).await;
        }
    }
}
