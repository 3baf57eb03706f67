//! The specification of a child: how to build it, where to run it, and when to restart it.

use std::fmt::{self, Display};
use std::future::{Future, ready};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actix::{Actor, ArbiterHandle, Context};
use futures_util::future::{FutureExt, LocalBoxFuture};

use super::address::Address;
use super::current::ActorId;
use super::delivery::{Delivery, Pump};
use super::future::FutureActor;
use super::incarnation::{Building, Incarnation, SupervisorLink, start_actor};
use super::mailbox::{Mailbox, MailboxClaim};
use super::port::ActorSlot;
use super::tree::Tree;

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
    /// A failure after it has taken a message leads to a restart at once, and is not counted.
    pub tolerates_bad_messages: bool,
    /// It has an address, and handles the messages there before it is stopped for good.
    pub drains: bool,
    /// Each incarnation has a thread of its own, which it may block. This replaces `place`.
    pub has_own_thread: bool,
    /// `None`: that of its supervisor.
    pub start_timeout: Option<Duration>,
    /// `None`: that of its supervisor.
    pub hang_timeout: Option<Duration>,
}

/// A child of a supervisor: an actor or another supervisor, type-erased.
#[derive(Clone)]
pub struct AnyChild {
    pub(crate) name: Arc<str>,
    pub(crate) options: ChildOptions,
    /// The claim to its mailbox, if it is an actor that has an [`Address`].
    pub(crate) claim: Option<Arc<MailboxClaim>>,
    /// The static children of a supervisor.
    pub(crate) below: Arc<[AnyChild]>,
    pub(crate) on_leave: Option<Arc<dyn Fn() + Send + Sync>>,
    /// Returns the future that runs an incarnation.
    pub(crate) run: Arc<dyn Fn(SupervisorLink) -> LocalBoxFuture<'static, ()> + Send + Sync>,
}

impl AnyChild {
    /// Calls `notice` as soon as this child is certain to be stopped for good, which may be long before its turn.
    #[doc(hidden)]
    pub fn on_leave(self, notice: impl Fn() + Send + Sync + 'static) -> Self {
        AnyChild { on_leave: Some(Arc::new(notice)), ..self }
    }

    /// Lets the mailboxes of this child and of all below it accept messages.
    pub(crate) fn open_mailboxes(&self) {
        self.claim.iter().for_each(|claim| claim.open());
        self.below.iter().for_each(Self::open_mailboxes);
    }

    /// Notes that this child and all below it will be stopped for good.
    pub(crate) fn leave_mailboxes(&self) {
        self.claim.iter().for_each(|claim| claim.leave());
        self.on_leave.iter().for_each(|notice| notice());
        self.below.iter().for_each(Self::leave_mailboxes);
    }

    /// Closes and empties the mailboxes of this child and of all below it, unless other children use them.
    pub(crate) fn close_mailboxes(&self, path: &str) {
        let messages = self.claim.as_deref().map_or(0, MailboxClaim::release);
        if messages > 0 && self.options.drains {
            tracing::warn!(actor = path, messages, "actor ended, dropping its waiting messages");
        }
        for child in self.below.iter() {
            child.close_mailboxes(&format!("{path}/{}", child.name));
        }
    }

    /// Whether the name can be a part of a path.
    pub(crate) fn has_valid_name(&self) -> bool {
        !self.name.is_empty() && !self.name.contains('/')
    }
}

impl fmt::Debug for AnyChild {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AnyChild({})", self.name)
    }
}

/// How to build an actor and how to supervise it. Every incarnation starts with a new actor from the factory.
#[must_use = "a child runs only as part of a tree"]
pub struct Child<A: Actor> {
    name: Arc<str>,
    build: Box<dyn Fn(Arc<ActorId>) -> Building<A> + Send + Sync>,
    options: ChildOptions,
    slot: Option<ActorSlot<A>>,
    mailbox: Arc<Mailbox<A>>,
    claim: MailboxClaim,
    drain: bool,
}

impl<A: Actor<Context = Context<A>>> Child<A> {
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
    /// the child's thread. It is dropped if the child is stopped or exceeds its [start timeout](Self::start_timeout).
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
        let mailbox = Arc::<Mailbox<A>>::default();
        let claim = MailboxClaim::new(mailbox.clone());
        Self { name: name.into(), build: Box::new(build), options, slot: None, mailbox, claim, drain: true }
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

    /// Returns the address of this child. It can be used at once: messages wait in the mailbox until the actor is up,
    /// and while it restarts.
    pub fn address(&self) -> Address<A> {
        Address::new(self.name.clone(), self.mailbox.clone())
    }

    /// Gives this child an address from [`Address::vacant`]. Call it before [`address`](Self::address) and
    /// [`capacity`](Self::capacity): an address that was taken earlier is closed. Children with the same address
    /// share its messages, and the last one that ends closes it.
    pub fn at(mut self, address: &Address<A>) -> Self {
        if !Arc::ptr_eq(&self.mailbox, &address.mailbox) {
            self.mailbox = address.mailbox.clone();
            self.claim = MailboxClaim::new(address.mailbox.clone());
        }
        self
    }

    /// Sets how many messages may wait behind its [`address`](Self::address). The default is 1024.
    ///
    /// # Panics
    /// If `messages` is zero.
    pub fn capacity(mut self, messages: usize) -> Self {
        assert!(messages > 0, "the mailbox of {} needs a capacity of at least 1", self.name);
        self.claim.set_capacity(messages);
        self
    }

    /// Sets whether the actor handles the messages behind its [`address`](Self::address) before it is stopped for good.
    /// The default is true. The [shutdown timeout](Self::shutdown_timeout) includes this time. Asynchronous handlers
    /// get nine tenths of it, so that the hooks still run.
    pub fn drain(mut self, drain: bool) -> Self {
        self.drain = drain;
        self
    }

    /// Sets how long an asynchronous factory may take without calling [`progress`](super::progress). After that the
    /// start has failed. The default is that of the [tree](super::Tree::start_timeout). `Duration::MAX`: no limit.
    pub fn start_timeout(mut self, timeout: Duration) -> Self {
        self.options.start_timeout = Some(timeout);
        self
    }

    /// Sets how long the actor may stay in one `ctx.wait` or `AtomicResponse` without calling
    /// [`progress`](super::progress). After that, and at most a quarter of `timeout` later, it is dropped and ends with
    /// [`Exit::Hung`](super::Exit::Hung). An idle actor never hangs. The default is that of the
    /// [tree](super::Tree::hang_timeout). `Duration::MAX`: no limit.
    pub fn hang_timeout(mut self, timeout: Duration) -> Self {
        self.options.hang_timeout = Some(timeout);
        self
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

    /// Blames failures on the messages behind its [`address`](Self::address). An incarnation that fails after it has
    /// taken a message is restarted at once, and does not count towards the restart limit. So bad requests neither
    /// delay good ones nor end the tree or a [drain](Self::drain). A failure before the first message counts as usual.
    pub fn tolerate_bad_messages(mut self) -> Self {
        self.options.tolerates_bad_messages = true;
        self
    }

    /// Turns this child into a pool for blocking work: a tree of its name, with `workers` actors from its factory. Each
    /// has a thread of its own, and takes the next message behind the child's [`address`](Self::address) when it is
    /// free. Their names are `1`, `2` and so on.
    ///
    /// As in actix's `SyncArbiter`, the workers belong to the `System` of the program, and their factory, hooks and
    /// handlers may call `block_on`. A worker that stops itself after a message is replaced at once.
    ///
    /// A handler may block for any time. Only if it still blocks for the limit of the watchdog after its
    /// [shutdown timeout](Self::shutdown_timeout) does the process end.
    ///
    /// # Panics
    /// If `workers` is zero, or if the child has a [slot](Self::slot) or is not [`Permanent`](Restart::Permanent).
    pub fn pool(mut self, workers: usize) -> Tree {
        assert!(workers > 0, "the pool {} needs at least one worker", self.name);
        assert!(self.slot.is_none(), "a slot cannot lead to the workers of {}; use its address", self.name);
        // Otherwise the pool would shrink unnoticed.
        assert_eq!(
            self.options.restart,
            Restart::Permanent,
            "the workers of {} must be permanent",
            self.name
        );
        self.options.has_own_thread = true;
        let worker = AnyChild::from(self);
        let mut pool = Tree::new(worker.name.clone());
        for number in 1..=workers {
            let claim = worker.claim.as_ref().map(|claim| Arc::new(claim.for_sibling()));
            pool = pool.child(AnyChild { name: number.to_string().into(), claim, ..worker.clone() });
        }
        pool
    }

    /// Sets the slot that holds the address of the current incarnation.
    pub fn slot(mut self, slot: &ActorSlot<A>) -> Self {
        slot.bind();
        self.slot = Some(slot.clone());
        self
    }
}

impl Child<FutureActor> {
    /// A child that is a future. An error or a panic is a failure. The child is [`Transient`](Restart::Transient), so
    /// it has ended for good when it returns `Ok`. A stop drops the future.
    ///
    /// A future may wait for any time, so it does not inherit a hang timeout. With a
    /// [`hang_timeout`](Self::hang_timeout) of its own, it must call [`progress`](super::progress) that often.
    pub fn future<F, R, E>(name: impl Into<Arc<str>>, factory: F) -> Self
    where
        F: Fn(&ActorId) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), E>> + 'static,
        E: Display,
    {
        Self::new(name, move |actor| FutureActor::fallible(factory(actor)))
            .restart(Restart::Transient)
            .hang_timeout(Duration::MAX)
    }
}

impl<A: Actor> fmt::Debug for Child<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Child({})", self.name)
    }
}

impl<A: Actor<Context = Context<A>>> From<Child<A>> for AnyChild {
    fn from(child: Child<A>) -> Self {
        let Child { name, build, mut options, slot, mailbox, claim, drain } = child;
        mailbox.set_shutdown_timeout(options.shutdown.unwrap_or(Duration::MAX));
        // No address can be taken from here on, so an actor without one need not look at its mailbox.
        let mailbox = mailbox.has_address().then_some(mailbox);
        let claim = mailbox.is_some().then(|| Arc::new(claim));
        options.drains = drain && mailbox.is_some();
        let drain_for = drain.then(|| options.shutdown.map_or(Duration::MAX, |timeout| timeout / 10 * 9));
        let run = move |link: SupervisorLink| {
            let pump = mailbox.as_ref().map(|mailbox| {
                Pump(mailbox.clone(), Delivery::new(mailbox.clone(), drain_for, link.signals.clone()))
            });
            let delivery = pump.as_ref().map(|Pump(_, delivery)| delivery.clone());
            let starting = start_actor(build(link.actor.clone()), slot.clone(), pump);
            Incarnation::new(Box::pin(starting), delivery, link).boxed_local()
        };
        AnyChild { name, options, claim, below: Arc::new([]), on_leave: None, run: Arc::new(run) }
    }
}
