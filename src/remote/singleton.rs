//! An actor that runs in only one of the processes that offer it.
//!
//! ```text
//! singleton-NAME ─┬─ campaign              waits for the lock, renews it, and starts and kills the tenure
//!                 └─ tenure ─┬─ actor      exists only while this process holds the lock
//!                            └─ expose     lists this process as the provider, under the lease of the lock
//! ```
//!
//! Children stop in reverse order. So at a shutdown the callers finish, the actor handles its mailbox, and only then
//! is the lock released. All this waits for the turn of the singleton, because later children may need the actor.

use std::fmt;
use std::future::pending;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context, Handler};
use actix_supervision::{AnyChild, Child, Exit, RestartPolicy, Tree, TreeRef};
use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::bridge::Shared;
use super::fences::Fences;
use super::names::{Name, RETRY_DELAY};
use super::places::Places;
use super::routes::{Routes, Target};
use super::service::provide;
use super::status::Readiness;
use super::task::{Signal, Stop, Task};
use super::{Reason, RemoteMessage};
use crate::client::{Fence, LeaseId, LockGuard};
use crate::net::backoff;

const TENURE: &str = "tenure";

/// A holder resigns if its actor needs more restarts than this within `RESTART_WINDOW`, or in a row.
const MAX_RESTARTS: u32 = 5;
const RESTART_WINDOW: Duration = Duration::from_secs(30);
/// The longest pause after a first resignation. It doubles with each consecutive resignation, up to `MAX_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// A resignation this long after the previous one resets the backoff.
const CALM_AFTER: Duration = Duration::from_secs(60);

type Configure<A> = Box<dyn Fn(Child<A>) -> Child<A> + Send + Sync>;
/// Returns the child for one tenure, which has a fresh mailbox.
type Build = Box<dyn Fn(Arc<Fences>) -> (AnyChild, Arc<dyn Target>) + Send + Sync>;

/// The offer to run a singleton; see [`Bridge::singleton`](super::Bridge::singleton). Add it to a supervision tree.
#[must_use = "a singleton is offered only while this is a child of a running tree"]
pub struct Singleton<A: Actor> {
    shared: Arc<Shared>,
    name: Name,
    factory: Arc<dyn Fn(Fence) -> A + Send + Sync>,
    configure: Configure<A>,
    routes: Routes<A>,
}

impl<A: Actor<Context = Context<A>>> Singleton<A> {
    pub(super) fn new(
        shared: Arc<Shared>,
        name: Name,
        factory: Arc<dyn Fn(Fence) -> A + Send + Sync>,
    ) -> Self {
        Singleton { shared, name, factory, configure: Box::new(|child| child), routes: Routes::new() }
    }

    /// Lets callers send messages of this type.
    ///
    /// # Panics
    /// If a message with the same [name](RemoteMessage::NAME) is already accepted.
    pub fn accept<M: RemoteMessage>(mut self) -> Singleton<A>
    where
        A: Handler<M>,
    {
        self.routes.add::<M>();
        self
    }

    /// Limits the unfinished handlers, as [`Exposed::max_unfinished`](super::Exposed::max_unfinished) does.
    ///
    /// # Panics
    /// If the limit is 0.
    pub fn max_unfinished(mut self, limit: usize) -> Singleton<A> {
        self.routes.places = Arc::new(Places::limited(limit));
        self
    }

    /// Sets the options of the actor's child in each tenure, such as its [capacity](Child::capacity) or its
    /// [hang timeout](Child::hang_timeout).
    pub fn configure(self, configure: impl Fn(Child<A>) -> Child<A> + Send + Sync + 'static) -> Singleton<A> {
        Singleton { configure: Box::new(configure), ..self }
    }
}

impl<A: Actor<Context = Context<A>>> From<Singleton<A>> for AnyChild {
    fn from(Singleton { shared, name, factory, configure, routes }: Singleton<A>) -> AnyChild {
        let build: Build = Box::new(move |fences| {
            let factory = factory.clone();
            let child = configure(Child::prepared("actor", move |_| {
                let factory = factory.clone();
                let fences = fences.clone();
                async move { fences.next().await.map(&*factory) }
            }));
            let target = routes.to(child.address());
            (child.into(), target)
        });
        let tree = Tree::new(name.child("singleton"));
        let readiness = Readiness::for_child(&shared, &name);
        let candidate = Arc::new(Candidate { shared, name, build, supervisor: tree.handle() });
        tree.child(Task::forewarned("campaign", move |stop| candidate.clone().campaign(readiness(), stop)))
            .into()
    }
}

impl<A: Actor> fmt::Debug for Singleton<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Singleton({})", self.name)
    }
}

struct Candidate {
    shared: Arc<Shared>,
    name: Name,
    build: Build,
    supervisor: TreeRef,
}

/// Why a candidate has left the queue of the lock.
enum End {
    /// It was stopped, or has lost the lock.
    Ordinary,
    Store(Reason),
    /// It has resigned, for this reason.
    Resigned(String),
}

impl Candidate {
    async fn campaign(self: Arc<Self>, readiness: Readiness, stop: Stop) -> Result<(), String> {
        self.name.check().map_err(|reason| reason.to_string())?;
        let name = &*self.name.0;
        // The actor must not outlive the renewals of its lock.
        let _kills = DropGuard::new((), |()| drop(self.supervisor.kill_subtree(TENURE)));
        let last_lease = Arc::default();
        let mut random = fastrand::Rng::with_seed(self.shared.client.random());
        let mut resignations = 0;
        let mut last_resignation = Instant::now();
        while !stop.now.is_raised() && !stop.soon.is_raised() {
            match self.contend(&last_lease, &readiness, &stop).await {
                End::Ordinary => {}
                End::Store(reason) if reason.is_permanent() => {
                    return Err(format!("cannot offer {name:?}: {reason}"));
                }
                End::Store(reason) => {
                    readiness.set(false);
                    self.shared.report_delay(&self.name, &reason);
                    let _ = timeout(RETRY_DELAY, stop.now.raised()).await;
                }
                // A resignation does not count as a failure of the campaign. Otherwise an actor that cannot start would
                // end every process that offers it, along with everything else that the process serves.
                End::Resigned(reason) => {
                    resignations = if last_resignation.elapsed() < CALM_AFTER { resignations + 1 } else { 1 };
                    last_resignation = Instant::now();
                    tracing::error!(name, reason, resignations, "singleton resigned; queueing again");
                    readiness.set(false);
                    let pause = backoff::pause(FIRST_PAUSE, MAX_PAUSE, resignations - 1, &mut random);
                    let _ = timeout(pause, stop.now.raised()).await;
                }
            }
        }
        Ok(())
    }

    /// Waits for the lock, holds it, and releases it.
    async fn contend(
        self: &Arc<Self>,
        last_lease: &Arc<Mutex<Option<LeaseId>>>,
        readiness: &Readiness,
        stop: &Stop,
    ) -> End {
        let Shared { client, ttl, address, .. } = &*self.shared;
        let lock = client.lock(self.name.lock()).with_ttl(*ttl).with_owner(&**address);
        // The keeper runs on this thread instead of the client's. So a process whose actors hang loses the lock.
        let prepare = async {
            // This shows that the store answers, and admits this user.
            client.get(self.name.lock()).await?;
            lock.prepare(true, last_lease.clone()).await
        };
        let prepared = tokio::select! {
            biased;
            () = stop.now.raised() => return End::Ordinary,
            prepared = prepare => prepared,
        };
        let (keeper, acquired) = match prepared {
            Ok(claim) => claim,
            Err(error) => return End::Store(Reason::of(error)),
        };
        readiness.set(true);
        let hold = async {
            let guard = tokio::select! {
                biased;
                () = stop.now.raised() => return End::Ordinary,
                () = stop.soon.raised() => return End::Ordinary,
                guard = acquired => guard,
            };
            match guard {
                Ok(guard) => self.hold(&guard.expect("a claim that waits gets the lock"), stop).await,
                Err(error) => End::Store(Reason::of(error)),
            }
        };
        match select(Box::pin(keeper), pin!(hold)).await {
            Either::Left(((), hold)) => hold.await,
            Either::Right((end, keeper)) => {
                self.shared.clean_up(keeper).await;
                end
            }
        }
    }

    /// Runs the actor until the lock is lost or should be released.
    async fn hold(self: &Arc<Self>, guard: &LockGuard, stop: &Stop) -> End {
        let name = &*self.name.0;
        // The tenure of an earlier campaign may not have ended yet.
        let _ = self.supervisor.kill_subtree(TENURE).await;
        let (resign, mut resigned) = mpsc::unbounded_channel();
        // This fails only if the supervisor is stopping, which then stops this campaign, too.
        drop(self.supervisor.start_child(self.tenure(guard.fence(), resign.clone())));
        tracing::info!(name, token = guard.token(), "singleton started");
        let end = tokio::select! {
            biased;
            () = stop.now.raised() => End::Ordinary,
            () = guard.lost() => {
                tracing::warn!(name, token = guard.token(), "singleton lost its lock; killing the actor");
                End::Ordinary
            }
            Some(reason) = resigned.recv() => End::Resigned(reason),
        };
        let _ = self.supervisor.kill_subtree(TENURE).await;
        end
    }

    fn tenure(self: &Arc<Self>, fence: Fence, resign: mpsc::UnboundedSender<String>) -> Tree {
        let Shared { client, address, .. } = &*self.shared;
        let fences = Arc::new(Fences::new(client.clone(), fence, address.clone().into()));
        let (actor, target) = (self.build)(fences.clone());
        let offer = self.shared.next_number();
        let expose = {
            let candidate = self.clone();
            let resign = resign.clone();
            Task::child("expose", move |stop| {
                let provided = candidate.clone().provide(fences.clone(), offer, target.clone(), stop);
                let resign = resign.clone();
                async move {
                    if let Err(reason) = provided.await {
                        let _ = resign.send(reason);
                    }
                    Ok(())
                }
            })
        };
        let supervisor = self.supervisor.clone();
        let give_up = move |exit: &Exit| {
            // The supervisor gets this request before the exit, and so does not restart the tenure.
            drop(supervisor.kill_subtree(TENURE));
            let _ = resign.send(exit.to_string());
        };
        let policy = RestartPolicy::intensity(MAX_RESTARTS, RESTART_WINDOW);
        Tree::new(TENURE).policy(policy).on_give_up(give_up).child(actor).child(expose)
    }

    /// Serves callers until `stop`. An error says why the holder should resign.
    async fn provide(
        self: Arc<Self>,
        fences: Arc<Fences>,
        offer: u64,
        target: Arc<dyn Target>,
        stop: Signal,
    ) -> Result<(), String> {
        let Candidate { shared, name, .. } = &*self;
        let contact = shared.contact(offer);
        let publish = async || fences.publish(&name.providers(), &contact).await;
        let readiness = Readiness::new(shared, name);
        // The candidate has started already, and must not fail a probe when it takes over.
        readiness.end_start();
        let advertise = shared.repeat(name, &readiness, publish);
        let outcome = provide(shared, name, offer, target, &stop, pending(), advertise).await;
        outcome.map_err(|reason| reason.to_string())?;
        if stop.is_raised() { Ok(()) } else { Err("the actor has ended for good".to_owned()) }
    }
}
