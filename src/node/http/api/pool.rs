//! Limits long-lived requests: watches, and waits for locks.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Call;
use super::error::Error;
use crate::logic::clients::{Resource, Scope};
use crate::net::server::clients::{Hold, Holding};
use crate::node::assembly::shared::Shared;
use crate::node::http::PORT;
use crate::node::http::connection::Room;

const MAX_REQUESTS: usize = 2048;

/// Extra slots for clients with few watches and open calls. The reserves of both pools together leave half of the
/// port's reserved connections free.
const RESERVE: usize = 64;

pub(super) struct Pool {
    resource: Resource,
    slots: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
}

/// A request's slot in a pool, which is released on drop.
pub(super) struct Slot {
    _permit: OwnedSemaphorePermit,
    _hold: Hold,
}

impl Pool {
    pub(super) fn new(shared: &Shared, resource: Resource) -> Pool {
        let slots = Arc::new(Semaphore::new(MAX_REQUESTS));
        let measured = slots.clone();
        let measure =
            move || Some(((MAX_REQUESTS - measured.available_permits()) as u64, MAX_REQUESTS as u64));
        shared.context().clients.limits.add(resource, Scope::Port(PORT.to_owned()), measure);
        Pool { resource, slots, reserve: Arc::new(Semaphore::new(RESERVE)) }
    }

    pub(super) fn take(&self, call: &Call) -> Result<Slot, Error> {
        let take = |slots: &Arc<Semaphore>| slots.clone().try_acquire_owned().ok();
        let shared = take(&self.slots).filter(|_| call.room == Room::Shared);
        let permit =
            shared.or_else(|| take(&self.reserve).filter(|_| call.account.may_use_reserve(MAX_REQUESTS)));
        let Some(_permit) = permit else {
            return Err(call.refuse(Error::busy(&format!("room for {}", self.resource.name()))));
        };
        let holding = if self.resource == Resource::Watches { Holding::Watches } else { Holding::OpenCalls };
        Ok(Slot { _permit, _hold: call.account.hold(holding, 1) })
    }
}
