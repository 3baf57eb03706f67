//! The registry of a tree, with statuses in the form that nodes send, and its watchdog.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{self as engine, NoSuchActor};

use crate::messages::admin::ActorStatus;

/// The registry of one or more supervision trees. It is not global, so that every simulated node has its own.
#[derive(Debug)]
pub struct Registry(Arc<engine::Registry>);

impl Registry {
    /// Creates an empty registry. `seed` determines the jitter of all restart delays.
    pub fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self(engine::Registry::new(seed)))
    }

    /// Wraps a registry for a released signature.
    pub(crate) fn wrap(registry: &Arc<engine::Registry>) -> Arc<Self> {
        Arc::new(Self(registry.clone()))
    }

    /// Returns the registry that a released signature has passed.
    pub(crate) fn inner(&self) -> &Arc<engine::Registry> {
        &self.0
    }

    /// The number of restarts of all actors.
    pub fn total_restarts(&self) -> u64 {
        self.0.total_restarts()
    }

    /// The paths of all running actors that are not supervisors, sorted.
    pub fn actors(&self) -> Vec<String> {
        self.0.actors()
    }

    /// Returns the status of the subtree at a path, or `None` if there is none.
    pub fn status(&self, path: &str) -> Option<ActorStatus> {
        self.0.status(path).map(ActorStatus::of)
    }

    /// Makes an actor panic with this message, as if in a handler. If it is a supervisor, its children are killed.
    ///
    /// # Errors
    /// If no actor is running at this path.
    pub fn crash(&self, path: &str, text: impl Into<String>) -> Result<(), NoSuchActor> {
        self.0.crash(path, text)
    }

    /// Makes an actor block its thread for `duration` of real time.
    ///
    /// # Errors
    /// If no actor is running at this path.
    pub fn hang(&self, path: &str, duration: Duration) -> Result<(), NoSuchActor> {
        self.0.block(path, duration)
    }

    /// Pauses an actor for `duration` of the runtime's clock, without blocking its thread.
    ///
    /// # Errors
    /// If no actor is running at this path.
    pub fn stall(&self, path: &str, duration: Duration) -> Result<(), NoSuchActor> {
        self.0.stall(path, duration)
    }
}

/// Detects blocked threads of a registry until it is dropped. See [`actix_supervision::Watchdog`].
#[derive(Debug)]
pub struct Watchdog {
    _running: engine::Watchdog,
}

impl Watchdog {
    /// Starts the watchdog. It calls `on_hang` with the path of an actor that blocks its thread for `limit`, and again
    /// while the thread stays blocked.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn start(
        registry: &Arc<Registry>,
        limit: Duration,
        on_hang: impl Fn(&str) + Send + 'static,
    ) -> io::Result<Self> {
        Ok(Self { _running: engine::Watchdog::start(&registry.0, limit, on_hang)? })
    }
}
