//! The bridge of a process, and the state that all its parts share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, ThreadId};
use std::time::Duration;
use std::{fmt, io};

use actix::{Actor, Context};
use actix_supervision::{Address, AnyChild};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::frame::to_bytes;
use super::members::Contact;
use super::names::{MAX_TTL, Name, RETRY_DELAY};
use super::outbox::{Destination, Outbox};
use super::service::Service;
use super::status::{Counters, Readiness};
use super::task::{Stop, Task};
use super::tls::Identity;
use super::{Exposed, Members, Reason, Remote, RemoteMessage, Singleton, Status, threads};
use crate::client::{Client, Consistency, Fence};
use crate::net::listener::Listener;
use crate::net::transport::Transport;
use crate::net::wait::Unfinished;
use crate::net::{LogLimiter, NetSettings};

/// The shortest lease that a cluster grants.
const MIN_TTL: Duration = Duration::from_millis(500);
/// The deadline of each request to the store.
const STORE_DEADLINE: Duration = Duration::from_secs(5);
const SLOW_CLEAN_UP: Duration = Duration::from_secs(1);

/// The options of a [`Bridge`]. Begin with the default, and set the fields that you need.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BridgeOptions {
    /// The address (`host:port`) at which this process listens for callers. Default: a free port of loopback.
    pub listen: String,
    /// The address (`host:port`) that callers dial, if it differs from `listen`, as behind NAT or in a container. Port
    /// 0 stands for the port of the listener.
    pub advertise: Option<String>,
    /// The time to live of the leases of this process, from 500 ms to 60 s. This long after the process has died, hung
    /// or lost the cluster, its names are no longer listed, and its singletons move. Default: 10 s.
    pub ttl: Duration,
    /// The network. The bridge adds its own TLS. Default: the transport of the client, without the cluster's TLS.
    pub transport: Option<Arc<dyn Transport>>,
}

impl Default for BridgeOptions {
    fn default() -> BridgeOptions {
        let listen = "127.0.0.1:0".to_owned();
        BridgeOptions { listen, advertise: None, ttl: Duration::from_secs(10), transport: None }
    }
}

/// Connects the actors of this process with those of others. Clones refer to the same bridge, and work on any thread.
///
/// No message moves until its [`child`](Self::child) runs in a supervision tree.
#[derive(Clone)]
pub struct Bridge {
    pub(super) shared: Arc<Shared>,
}

/// The state of a bridge, which outlives the restarts of its child.
pub(super) struct Shared {
    pub client: Client,
    pub transport: Arc<dyn Transport>,
    pub identity: Identity,
    pub ttl: Duration,
    /// The address that callers dial.
    pub address: String,
    /// The actors that this process serves, by the numbers of their offers.
    pub services: Mutex<BTreeMap<u64, Arc<Service>>>,
    /// Counts the tasks of links, views and connections.
    pub tasks: Unfinished,
    pub clean_ups: Unfinished,
    /// Counts the names that have not been registered yet.
    pub starts: Unfinished,
    /// Counts the names that hold up a stop, because they wait for their callers.
    pub drains: Unfinished,
    /// Counts the bridge's own thread.
    pub threads: Unfinished,
    /// Present while the child runs.
    pub running: Mutex<Option<Stop>>,
    /// The names that are not registered, or will not be from some time on.
    pub unregistered: Mutex<BTreeMap<(Name, u64), Option<Instant>>>,
    pub counters: Arc<Counters>,
    bound_on: ThreadId,
    /// The address of the listener, and the listener until the first incarnation of the child takes it.
    local_address: String,
    listener: Mutex<Option<Listener>>,
    outboxes: Mutex<Outboxes>,
    pub has_new_outbox: Notify,
    last_number: AtomicU64,
    log: LogLimiter,
}

#[derive(Default)]
struct Outboxes {
    all: BTreeMap<Destination, Arc<Outbox>>,
    /// Those that have no link yet.
    new: Vec<Arc<Outbox>>,
}

impl Bridge {
    /// Creates the key pair of this process, and listens for callers. It sends no request to the store.
    ///
    /// # Errors
    /// If the address is in use, or an option is not valid.
    pub async fn bind(client: &Client, options: BridgeOptions) -> io::Result<Bridge> {
        let BridgeOptions { listen, advertise, ttl, transport } = options;
        if !(MIN_TTL..=MAX_TTL).contains(&ttl) {
            return Err(invalid(format!(
                "the time to live {ttl:?} is not between {MIN_TTL:?} and {MAX_TTL:?}"
            )));
        }
        let transport = transport.or_else(|| client.transport.without_tls());
        let transport = transport.unwrap_or_else(|| client.transport.clone());
        let listener = self::listen(&*transport, &listen).await?;
        let local_address = listener.local_address();
        let mut secret = [0; 32];
        for word in secret.chunks_mut(8) {
            word.copy_from_slice(&client.random().to_le_bytes());
        }
        let shared = Shared {
            client: client.with_consistency(Consistency::Linearizable).with_deadline(STORE_DEADLINE),
            transport,
            identity: Identity::new(secret),
            ttl,
            address: advertised(&local_address, advertise)?,
            services: Mutex::default(),
            tasks: Unfinished::default(),
            clean_ups: Unfinished::default(),
            starts: Unfinished::default(),
            drains: Unfinished::default(),
            threads: Unfinished::default(),
            running: Mutex::default(),
            unregistered: Mutex::default(),
            counters: Arc::default(),
            bound_on: thread::current().id(),
            local_address,
            listener: Mutex::new(Some(listener)),
            outboxes: Mutex::default(),
            has_new_outbox: Notify::new(),
            last_number: AtomicU64::new(0),
            log: LogLimiter::default(),
        };
        Ok(Bridge { shared: Arc::new(shared) })
    }

    /// Returns the child `bridge`, which runs all connections. Add it to a tree before the children that use the
    /// bridge, so that it stops after them. When it is stopped, it first delivers the queued messages, for up to 4 s,
    /// and waits up to 30 s for the replies that callers still want.
    pub fn child(&self) -> AnyChild {
        let shared = self.shared.clone();
        Task::forewarned("bridge", move |stop| threads::run(shared.clone(), stop))
    }

    /// Returns the child `expose-NAME`, which provides an actor under a name. Add it to a tree after that actor, and
    /// name the messages that it [accepts](Exposed::accept). Several processes may provide the same name.
    ///
    /// The child fails if the name is not valid or the user lacks the permission. While the cluster is unavailable,
    /// it waits. When it is stopped, it first handles the messages that are under way, within the actor's
    /// shutdown timeout.
    pub fn expose<A: Actor<Context = Context<A>>>(&self, name: &str, address: &Address<A>) -> Exposed<A> {
        Exposed::new(self.shared.clone(), Name(name.into()), address.clone())
    }

    /// Returns the child `singleton-NAME`. Of all processes that offer this name, one runs an actor from the factory,
    /// and provides it under the name. When that process dies, hangs or loses the cluster, another takes over.
    ///
    /// A holder that was paused may briefly run alongside its successor, and the futures of a failed actor keep running
    /// alongside the restarted actor. So make the actor's writes with [`Client::fenced`]: the store starts rejecting an
    /// actor's fence before the factory builds the next actor. Pass the fencing token to other systems that the actor
    /// changes. The token increases when the singleton moves, and stays the same when its actor restarts.
    pub fn singleton<A, F>(&self, name: &str, factory: F) -> Singleton<A>
    where
        A: Actor<Context = Context<A>>,
        F: Fn(Fence) -> A + Send + Sync + 'static,
    {
        Singleton::new(self.shared.clone(), Name(name.into()), Arc::new(factory))
    }

    /// Returns a handle to the actor with this name, which may be in any process, or not have started yet. If the name
    /// has several providers, all such handles of this bridge use the same one until it fails.
    pub fn remote<M: RemoteMessage>(&self, name: &str) -> Remote<M> {
        Remote::new(
            self.shared.clone(),
            Destination { name: Name(name.into()), member: None, is_balanced: false },
        )
    }

    /// Follows the providers of a name. [`Remote::to`] sends to one of them.
    ///
    /// # Errors
    /// If the name is not valid, the user may not read its providers, or the cluster does not answer.
    pub async fn members(&self, name: &str) -> Result<Members, Reason> {
        Members::follow(&self.shared.client, &Name(name.into())).await
    }

    /// Returns the address that callers dial.
    pub fn address(&self) -> &str {
        &self.shared.address
    }

    /// Returns the readiness and the counters of this bridge.
    pub fn status(&self) -> Status {
        let Shared { running, unregistered, counters, threads, outboxes, .. } = &*self.shared;
        let now = Some(Instant::now());
        let mut unregistered: Vec<String> = unregistered
            .lock()
            .iter()
            .filter(|(_, from)| **from <= now)
            .map(|((name, _), _)| name.to_string())
            .collect();
        unregistered.dedup();
        let is_running =
            running.lock().as_ref().is_some_and(|stop| !stop.soon.is_raised() && !stop.now.is_raised());
        let mut status = Status {
            is_ready: is_running && unregistered.is_empty(),
            is_serving: is_running && self.shared.starts.count() == 0,
            unregistered,
            has_own_thread: threads.count() > 0,
            sent: counters.sent.load(Ordering::Relaxed),
            failed: counters.failed.load(Ordering::Relaxed),
            received: counters.received.load(Ordering::Relaxed),
            abandoned: counters.abandoned.load(Ordering::Relaxed),
            dropped: counters.dropped.load(Ordering::Relaxed),
            ..Status::default()
        };
        outboxes.lock().all.values().for_each(|outbox| outbox.add_to(&mut status));
        status
    }

    /// Returns the number of tasks of links, names and connections, so that tests can see that none is left.
    #[doc(hidden)]
    pub fn tasks(&self) -> usize {
        self.shared.tasks.count()
    }
}

impl fmt::Debug for Bridge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bridge({})", self.address())
    }
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

async fn listen(transport: &dyn Transport, address: &str) -> io::Result<Listener> {
    let listener = Listener::bind(transport, address, &NetSettings::default()).await;
    listener.map_err(|error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}")))
}

/// Returns the address that callers dial.
fn advertised(local_address: &str, advertise: Option<String>) -> io::Result<String> {
    let address = advertise.unwrap_or_else(|| local_address.to_owned());
    if address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified()) {
        return Err(invalid(format!(
            "other processes cannot dial {address}; set `advertise` to a name or address of this machine"
        )));
    }
    let is_loopback = |address: &str| {
        address.starts_with("localhost:")
            || address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
    };
    // This is no error, because a proxy on this machine may pass the connections on.
    if is_loopback(local_address) && !is_loopback(&address) {
        tracing::warn!(
            "callers will dial {address}, but the bridge listens only on {local_address}; set `listen`"
        );
    }
    let port_of = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
    match (address.strip_suffix(":0"), port_of(local_address)) {
        (Some(host), Some(port)) => Ok(format!("{host}:{port}")),
        _ if port_of(&address).is_some() => Ok(address),
        _ => Err(invalid(format!(
            "{address:?} has no port; use HOST:PORT, or HOST:0 for the port of the listener"
        ))),
    }
}

impl Shared {
    /// Returns the listener that `bind` has opened, and later ones at the same address.
    pub async fn take_listener(&self) -> Result<Listener, String> {
        let first = self.listener.lock().take();
        // A socket stays with the runtime that has opened it, which may be blocked or gone.
        match first.filter(|_| self.bound_on == thread::current().id()) {
            Some(listener) => Ok(listener),
            None => listen(&*self.transport, &self.local_address).await.map_err(|error| error.to_string()),
        }
    }

    /// Lets all outboxes get new links, because theirs have ended.
    pub fn forget_links(&self) {
        let mut outboxes = self.outboxes.lock();
        outboxes.new = outboxes.all.values().cloned().collect();
    }

    pub fn request_link(&self, outbox: Arc<Outbox>) {
        self.outboxes.lock().new.push(outbox);
        self.has_new_outbox.notify_one();
    }

    pub fn take_unlinked(&self) -> Vec<Arc<Outbox>> {
        std::mem::take(&mut self.outboxes.lock().new)
    }

    /// Removes keys from the store. If that is slow, it continues beside the stops of other names, and the child of the
    /// bridge waits for all.
    pub async fn clean_up(&self, work: impl Future<Output = ()> + 'static) {
        let is_slow = self.clean_ups.count() > 0;
        let counted = self.clean_ups.begin();
        let task = spawn_local(async move {
            work.await;
            drop(counted);
        });
        if !is_slow {
            let _ = timeout(SLOW_CLEAN_UP, task).await;
        }
    }

    /// Returns a number that this bridge has not used before, and that is higher than those.
    pub fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns the value of the key of a provider.
    pub fn contact(&self, offer: u64) -> Bytes {
        let public_key = self.identity.public_key.clone();
        to_bytes(&Contact { address: self.address.clone(), public_key, offer }).into()
    }

    pub fn outbox(&self, destination: Destination) -> Arc<Outbox> {
        let mut outboxes = self.outboxes.lock();
        if let Some(outbox) = outboxes.all.get(&destination) {
            return outbox.clone();
        }
        let outbox = Arc::new(Outbox::new(destination.clone(), self.next_number(), self.counters.clone()));
        outboxes.all.insert(destination, outbox.clone());
        outboxes.new.push(outbox.clone());
        self.has_new_outbox.notify_one();
        outbox
    }

    /// Forgets an outbox that is no longer used. Returns whether it did.
    pub fn remove_if_idle(&self, outbox: &Arc<Outbox>) -> bool {
        // The lock keeps new handles away.
        let mut outboxes = self.outboxes.lock();
        outbox.is_idle() && outboxes.all.remove(&outbox.destination).is_some()
    }

    /// Refreshes the key of a provider three times in each time to live, until that fails for good.
    pub async fn repeat(
        &self,
        name: &Name,
        readiness: &Readiness,
        refresh: impl AsyncFn() -> Result<(), Reason>,
    ) -> Reason {
        loop {
            match refresh().await.inspect_err(|_| readiness.set(false)) {
                Ok(()) => {
                    readiness.set_until(Instant::now() + self.ttl);
                    sleep(self.ttl / 3).await;
                }
                Err(reason) if reason.is_permanent() => return reason,
                Err(reason) => {
                    self.report_delay(name, &reason);
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    pub fn report_delay(&self, name: &Name, reason: &Reason) {
        if let Some(repeats) = self.log.admit(&name.0) {
            tracing::warn!(name = &*name.0, %reason, repeats, "cannot register as a provider; retrying");
        }
    }
}
