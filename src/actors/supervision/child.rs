//! The specification of a child: how to build it, where to run it, and when to restart it.

use std::fmt::Display;
use std::future::{Future, ready};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actix::{Actor, ArbiterHandle, Context};
use futures_util::future::LocalBoxFuture;

use super::current::ActorId;
use super::incarnation::{Incarnation, SupervisorLink};
use super::port::ActorSlot;

/// When a child is restarted after it ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Restart {
    /// Always, even if it stopped itself.
    #[default]
    Permanent,
    /// Only after a failure ([`Exit::is_failure`](super::Exit::is_failure)).
    Transient,
    /// Never, not even when its siblings restart as a group.
    Temporary,
}

/// The thread on which a supervisor and its actors run.
#[derive(Clone, Debug, Default)]
pub enum Place {
    /// The thread and task set of the parent supervisor. This needs no actix `System`, so simulations use it.
    #[default]
    Here,
    /// An existing arbiter.
    On(ArbiterHandle),
}

/// The options that actors and supervisors share as children.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChildOptions {
    pub restart: Restart,
    pub place: Place,
    /// How long stopping may take before the child is killed; `None`: no limit.
    pub shutdown: Option<Duration>,
    /// The supervisor restarts it without a limit.
    pub unlimited_restarts: bool,
}

/// A child of a supervisor: an actor or another supervisor, type-erased.
#[derive(Clone)]
pub struct Child {
    pub(crate) name: Arc<str>,
    pub(crate) options: ChildOptions,
    /// Returns the future that runs an incarnation.
    pub(crate) run: Arc<dyn Fn(SupervisorLink) -> LocalBoxFuture<'static, ()> + Send + Sync>,
}

impl Child {
    pub(crate) fn new<F: Future<Output = ()> + 'static>(
        name: Arc<str>,
        options: ChildOptions,
        run: impl Fn(SupervisorLink) -> F + Send + Sync + 'static,
    ) -> Self {
        Self { name, options, run: Arc::new(move |link| Box::pin(run(link))) }
    }

    /// Whether the name can be a part of a path.
    pub(crate) fn has_valid_name(&self) -> bool {
        !self.name.is_empty() && !self.name.contains('/')
    }
}

/// The future that builds an actor.
pub(crate) type Building<A> = LocalBoxFuture<'static, Result<A, String>>;

/// How to build an actor and how to supervise it. Every incarnation starts with a new actor from the factory.
pub struct ChildSpec<A: Actor> {
    name: Arc<str>,
    build: Box<dyn Fn(Arc<ActorId>) -> Building<A> + Send + Sync>,
    options: ChildOptions,
    slot: Option<ActorSlot<A>>,
}

impl<A: Actor<Context = Context<A>>> ChildSpec<A> {
    /// A child with an infallible factory. A panic in the factory is caught and counts as a failure.
    pub fn new<F>(name: impl Into<Arc<str>>, factory: F) -> Self
    where
        F: Fn(&ActorId) -> A + Send + Sync + 'static,
    {
        Self::fallible(name, move |actor| Ok::<_, String>(factory(actor)))
    }

    /// A child with a fallible factory. An error counts as a failure.
    pub fn fallible<F, E>(name: impl Into<Arc<str>>, factory: F) -> Self
    where
        F: Fn(&ActorId) -> Result<A, E> + Send + Sync + 'static,
        E: Display + 'static,
    {
        Self::prepared(name, move |actor| ready(factory(&actor)))
    }

    /// A child with an asynchronous factory, which may for example read its state from disk first. The future runs on
    /// the child's thread and is dropped if the child is stopped.
    pub fn prepared<F, R, E>(name: impl Into<Arc<str>>, factory: F) -> Self
    where
        F: Fn(Arc<ActorId>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<A, E>> + 'static,
        E: Display,
    {
        let factory = Arc::new(factory);
        let build = move |actor| {
            let factory = factory.clone();
            // The factory is called when this is polled, because panics are caught there.
            Box::pin(async move { factory(actor).await.map_err(|error| error.to_string()) }) as Building<A>
        };
        let options = ChildOptions { shutdown: Some(Duration::from_secs(5)), ..ChildOptions::default() };
        Self { name: name.into(), build: Box::new(build), options, slot: None }
    }

    /// A child that can be built only once, because its factory consumes something, such as an accepted connection.
    /// It is [`Temporary`](Restart::Temporary).
    pub fn once<F>(name: impl Into<Arc<str>>, factory: F) -> Self
    where
        F: FnOnce(&ActorId) -> A + Send + 'static,
    {
        let factory = Mutex::new(Some(factory));
        let build = move |actor: &ActorId| {
            let factory = factory.lock().unwrap_or_else(PoisonError::into_inner).take();
            factory.map(|build| build(actor)).ok_or("this child can be started only once")
        };
        Self::fallible(name, build).restart(Restart::Temporary)
    }

    /// Sets when the child is restarted. The default is [`Restart::Permanent`].
    pub fn restart(mut self, restart: Restart) -> Self {
        self.options.restart = restart;
        self
    }

    /// Sets the thread on which the actor runs.
    pub fn place(mut self, place: Place) -> Self {
        self.options.place = place;
        self
    }

    /// Sets how long stopping may take before the actor is killed. The default is five seconds. An actor whose
    /// `stopping` hook returns `Continue` runs until then.
    pub fn shutdown_timeout(mut self, timeout: Duration) -> Self {
        self.options.shutdown = Some(timeout);
        self
    }

    /// Restarts the child without a limit. However often it fails, its supervisor does not give up, but retries with
    /// delays that grow up to the policy's maximum.
    pub fn unlimited_restarts(mut self) -> Self {
        self.options.unlimited_restarts = true;
        self
    }

    /// Sets the slot that holds the address of the current incarnation.
    pub fn slot(mut self, slot: &ActorSlot<A>) -> Self {
        self.slot = Some(slot.clone());
        self
    }
}

impl<A: Actor<Context = Context<A>>> From<ChildSpec<A>> for Child {
    fn from(spec: ChildSpec<A>) -> Self {
        let ChildSpec { name, build, options, slot } = spec;
        Child::new(name, options, move |link| Incarnation::new(build(link.actor.clone()), slot.clone(), link))
    }
}
