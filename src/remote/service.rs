//! A name that this process provides: its actor, and the callers that are connected to it.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Reason;
use super::bridge::Shared;
use super::frame::{Failure, Hello};
use super::inbound::FAREWELL_TIMEOUT;
use super::names::{Folder, Name, is_short_lived};
use super::routes::Target;
use super::task::Signal;
use crate::client::{Client, LeaseId, Range, Revision};
use crate::logic::clerk_error::ClerkError;
use crate::net::LogLimiter;
use crate::net::wait::{Piece, Unfinished};

/// How often a provider checks that its connected callers are still registered.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A provider warns while this many of its handlers run for callers that have gone.
const MANY_ABANDONED: usize = 100;

pub(super) struct Service {
    pub target: Arc<dyn Target>,
    pub name: Name,
    /// Raised when the provider begins to stop. It then admits no caller from another process.
    closing: Signal,
    /// The same for its own process, whose later children may need this actor until they have stopped.
    closing_locally: Signal,
    client: Client,
    folder: Folder,
    /// By the public key of the caller and the number of its outbox.
    callers: Mutex<BTreeMap<(Bytes, u64), Caller>>,
    connections: Unfinished,
}

#[derive(Clone)]
struct Caller {
    connection: u64,
    /// The lease that names its key, and the revision that created the key.
    lease: LeaseId,
    registered: Revision,
    evicted: Signal,
}

/// The permission of one connection to deliver messages.
pub(super) struct Admission {
    pub service: Arc<Service>,
    /// Raised when the connection must deliver nothing more.
    pub evicted: Signal,
    /// Raised when the caller should end its stream.
    pub closing: Signal,
    caller: (Bytes, u64),
    connection: u64,
    _open: Piece,
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut callers = self.service.callers.lock();
        if callers.get(&self.caller).is_some_and(|caller| caller.connection == self.connection) {
            callers.remove(&self.caller);
        }
    }
}

/// Serves an actor under the number `offer` while `advertise` keeps its key in the store.
///
/// After `stop`, or the end of the actor, this lets the callers finish and returns `Ok`. If it fails or is dropped, the
/// connections are closed at once. The callers in other processes already leave when `may_close_early` returns.
pub(super) async fn provide(
    shared: &Shared,
    name: &Name,
    offer: u64,
    target: Arc<dyn Target>,
    stop: &Signal,
    may_close_early: impl Future<Output = ()>,
    advertise: impl Future<Output = Reason>,
) -> Result<(), Reason> {
    let mut events = target.monitor();
    let service = Arc::new(Service {
        target,
        name: name.clone(),
        closing: Signal::default(),
        closing_locally: Signal::default(),
        client: shared.client.clone(),
        folder: name.callers(),
        callers: Mutex::default(),
        connections: Unfinished::default(),
    });
    shared.services.lock().insert(offer, service.clone());
    let _evicts = DropGuard::new((), |()| {
        shared.services.lock().remove(&offer);
        service.closing.raise();
        service.closing_locally.raise();
        service.evict_all();
    });
    let drain = async {
        let mut turn = pin!(async {
            tokio::select! {
                biased;
                () = stop.raised() => {}
                () = async { while events.recv().await.is_some() {} } => {}
            }
        });
        let is_early = tokio::select! {
            biased;
            () = &mut turn => false,
            () = may_close_early => true,
        };
        let began = Instant::now();
        service.closing.raise();
        if is_early {
            turn.await;
        }
        service.closing_locally.raise();
        let _counted = shared.drains.begin();
        let limit = service.target.shutdown_timeout();
        let has_local_caller =
            service.callers.lock().keys().any(|(key, _)| *key == shared.identity.public_key);
        let left = if has_local_caller { limit } else { limit.saturating_sub(began.elapsed()) };
        if timeout(left, service.connections.ended()).await.is_err() {
            tracing::warn!(
                name = &*name.0,
                ?limit,
                "callers have not finished within the actor's shutdown_timeout"
            );
            // The process may end right after this, so wait until the callers know what has not started.
            service.evict_all();
            let _ = timeout(FAREWELL_TIMEOUT, service.connections.ended()).await;
        }
    };
    // The key stays during the drain, because callers leave a provider that is not listed.
    tokio::select! {
        biased;
        () = drain => Ok(()),
        reason = advertise => Err(reason),
        Err(reason) = service.check_callers() => Err(reason),
        never = service.report_backlog() => match never {},
    }
}

impl Service {
    /// Checks that the store lists the owner of this public key as a caller.
    pub async fn admit(
        self: Arc<Self>,
        hello: Hello,
        is_local: bool,
        public_key: Bytes,
    ) -> Result<Admission, Failure> {
        let rejected = |text: &str| Failure::Rejected(text.to_owned());
        let registered = match self.look_up(hello, &public_key).await {
            Ok(registered) => {
                registered.ok_or_else(|| rejected("this process is not registered as a caller"))?
            }
            Err(_) => return Err(rejected("it cannot look up its callers in the store")),
        };
        let mut callers = self.callers.lock();
        let closing = if is_local { &self.closing_locally } else { &self.closing }.clone();
        // This check is under the lock, so that the end of the service cannot miss this caller.
        if closing.is_raised() {
            return Err(rejected("it is stopping"));
        }
        let caller = (public_key, hello.outbox);
        let connection = hello.connection;
        if let Some(earlier) = callers.get(&caller) {
            if earlier.connection >= connection {
                return Err(rejected("the caller has a newer connection"));
            }
            // Messages may still wait in the earlier connection. They must not follow those of this one.
            if !mutant!(KeepsEarlierConnections) {
                earlier.evicted.raise();
            }
        }
        let evicted = Signal::default();
        callers.insert(
            caller.clone(),
            Caller { connection, lease: hello.caller, registered, evicted: evicted.clone() },
        );
        let open = self.connections.begin();
        drop(callers);
        Ok(Admission { service: self, evicted, closing, caller, connection, _open: open })
    }

    fn evict_all(&self) {
        self.callers.lock().values().for_each(|caller| caller.evicted.raise());
    }

    /// Returns the revision that created the key of a caller, if that key is valid.
    async fn look_up(&self, hello: Hello, public_key: &Bytes) -> Result<Option<Revision>, ClerkError> {
        let Some(record) = self.client.get(self.folder.key(hello.caller)).await? else { return Ok(None) };
        let is_valid =
            self.folder.is_intact(&record, public_key) && is_short_lived(&self.client, hello.caller).await?;
        Ok(is_valid.then_some(record.created))
    }

    async fn report_backlog(&self) -> Infallible {
        let log = LogLimiter::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            // Abandoned asks that are still in the mailbox will not start.
            let places = self.target.places();
            let handlers = places.abandoned().saturating_sub(self.target.queued());
            let problem = if places.limit.is_some_and(|limit| handlers >= limit) {
                "take all places of `max_unfinished`; if this lasts, give them a timeout"
            } else if handlers >= MANY_ABANDONED {
                "are piling up; set or lower `max_unfinished` for this name"
            } else {
                continue;
            };
            if log.admit("backlog").is_some() {
                tracing::warn!(name = &*self.name.0, handlers, "handlers whose callers have gone {problem}");
            }
        }
    }

    /// Evicts the callers whose keys have disappeared. One listing for all costs less than the renewals of these keys.
    async fn check_callers(&self) -> Result<Infallible, Reason> {
        loop {
            sleep(CHECK_INTERVAL).await;
            // A caller that is admitted later may be missing from the listing.
            let connected: Vec<Caller> = self.callers.lock().values().cloned().collect();
            if connected.is_empty() {
                continue;
            }
            let keys = Range { keys_only: true, ..Range::prefix(&*self.folder.0) };
            let records = match self.client.pages(keys).all().await.map_err(Reason::of) {
                Ok(records) => records,
                Err(reason) if reason.is_permanent() => return Err(reason),
                // Without a majority, open connections continue.
                Err(_) => continue,
            };
            let listed: BTreeSet<(LeaseId, Revision)> = records
                .iter()
                .filter_map(|record| Some((self.folder.lease_of(record)?, record.created)))
                .collect();
            for Caller { lease, registered, evicted, .. } in connected {
                if !listed.contains(&(lease, registered)) {
                    evicted.raise();
                }
            }
        }
    }
}
