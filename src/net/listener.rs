//! Accepts connections, up to a limit.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use super::log_limiter::LogLimiter;
use super::server::clients::{ConnectionUsage, SharedLimits};
use super::settings::NetSettings;
use super::transport::{Acceptor, Arrival, Transport};
use crate::logic::clients::{Resource, Scope};

/// The number of connections accepted beyond the limit, only to refuse them with a reason.
const REFUSAL_SLOTS: usize = 64;

/// How many of the `REFUSAL_SLOTS` may instead serve hosts that have few connections.
const RESERVE_SLOTS: usize = 32;

/// The pause after an error of `accept`, for example because too many files are open.
const PAUSE: Duration = Duration::from_millis(50);

/// The most connections that [`Slots::except_reserve`] leaves to others.
const RESERVED_SLOTS: usize = 1024;

/// A bound address.
pub struct Listener {
    acceptor: Box<dyn Acceptor>,
    own: Slots,
    shared: Slots,
}

/// A limit of open connections. Clones count together.
#[derive(Clone, Debug)]
pub(crate) struct Slots {
    open: Arc<AtomicUsize>,
    limit: usize,
}

impl Slots {
    pub(crate) fn new(limit: usize) -> Slots {
        Slots { open: Arc::default(), limit }
    }

    /// Returns the same slots for a port that must leave some of them to the others.
    pub(crate) fn except_reserve(&self) -> Slots {
        Slots { open: self.open.clone(), limit: self.limit - RESERVED_SLOTS.min(self.limit / 8) }
    }

    /// Takes one of these slots and one of the shared ones, if both have room.
    #[cfg(feature = "server")]
    pub(crate) fn try_take(&self, shared: &Slots) -> Option<Permit> {
        let permit = Permit([self.open.clone(), shared.open.clone()]);
        self.take().or(shared.take()).is_none().then_some(permit)
    }

    /// Returns the same slots for a port that also has this many connections of its own, which need files, too.
    #[cfg(feature = "server")]
    pub(crate) fn beside(&self, own: usize) -> Slots {
        Slots { open: self.open.clone(), limit: self.limit - own.min(self.limit / 2) }
    }

    /// Whether three quarters of the slots are taken.
    #[cfg(feature = "server")]
    pub(crate) fn is_crowded(&self) -> bool {
        self.open.load(Ordering::Relaxed) >= self.limit - self.limit / 4
    }

    /// Returns the number of open connections, and the limit.
    pub(crate) fn usage(&self) -> (u64, u64) {
        (self.open.load(Ordering::Relaxed) as u64, self.limit as u64)
    }

    /// Counts a connection. Returns the limit and the number of earlier connections beyond it, if it is reached.
    fn take(&self) -> Option<(usize, usize)> {
        Some((self.limit, self.open.fetch_add(1, Ordering::Relaxed).checked_sub(self.limit)?))
    }
}

/// An accepted connection before its handshake.
#[derive(Debug)]
pub struct NewConnection {
    /// The byte stream.
    pub arrival: Arrival,
    /// The connection limit if it is exceeded, so that this connection must be refused.
    pub(crate) over_limit: Option<usize>,
    /// Whether this is one of the first `RESERVE_SLOTS` connections beyond the limit.
    pub(crate) is_in_reserve: bool,
    /// Counts the connection as open until it is dropped.
    pub(crate) permit: Permit,
}

impl NewConnection {
    /// Returns the exceeded limit if the connection must be refused; `None` if it is within the limit, or may use the
    /// reserve.
    pub(crate) fn limit_for(&self, usage: &ConnectionUsage) -> Option<usize> {
        self.over_limit.filter(|limit| !(self.is_in_reserve && usage.has_few_connections(*limit)))
    }
}

/// A slot among the open connections; released on drop.
#[derive(Debug)]
pub struct Permit([Arc<AtomicUsize>; 2]);

impl Permit {
    /// Counts one more connection, even beyond the limit.
    pub(super) fn another(&self) -> Permit {
        for open in &self.0 {
            open.fetch_add(1, Ordering::Relaxed);
        }
        Permit(self.0.clone())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        for open in &self.0 {
            open.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Listener {
    /// Listens on `address`. The operating system chooses the port if it is 0.
    ///
    /// # Errors
    /// When the address is in use or invalid.
    pub async fn bind(transport: &dyn Transport, address: &str, settings: &NetSettings) -> io::Result<Self> {
        let acceptor = transport.bind(address).await?;
        Ok(Listener { acceptor, own: Slots::new(settings.max_connections), shared: Slots::new(usize::MAX) })
    }

    /// Also counts its connections for a limit that it shares with other listeners.
    pub(crate) fn sharing(self, shared: Slots) -> Listener {
        Listener { shared, ..self }
    }

    /// Registers the connection limit in `limits`: the listener's own or the shared one, whichever has fewer free
    /// slots.
    #[cfg(feature = "server")]
    pub(crate) fn reporting(self, limits: &SharedLimits, port: &str) -> Listener {
        let all = [self.own.clone(), self.shared.clone()];
        let measure =
            move || all.iter().map(Slots::usage).min_by_key(|(open, limit)| limit.saturating_sub(*open));
        limits.add(Resource::Connections, Scope::Port(port.to_owned()), measure);
        self
    }

    /// Returns the address that it listens on, with the actual port.
    pub fn local_address(&self) -> String {
        self.acceptor.local_address()
    }

    /// Accepts connections until the future is dropped, and passes each to `on`. `on` is called on the current thread
    /// and must not block.
    pub async fn accept_all(mut self, mut on: impl FnMut(NewConnection)) -> Infallible {
        let log = LogLimiter::default();
        loop {
            match self.acceptor.accept_with_admission().await {
                Ok(arrival) => {
                    if let Some(accepted) = self.admit(arrival, &log) {
                        on(accepted);
                    }
                }
                Err(error) => {
                    if let Some(repeats) = log.admit(&error.to_string()) {
                        tracing::warn!(
                            %error,
                            repeats,
                            "cannot accept connections; retrying. If too many files are open, raise `ulimit -Hn`"
                        );
                    }
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Counts the connection. Drops it when even the slots for refusals are taken.
    fn admit(&self, arrival: Arrival, log: &LogLimiter) -> Option<NewConnection> {
        let reached = self.own.take().into_iter().chain(self.shared.take()).max_by_key(|(_, excess)| *excess);
        let permit = Permit([self.own.open.clone(), self.shared.open.clone()]);
        let Some((limit, REFUSAL_SLOTS..)) = reached else {
            let over_limit = reached.map(|(limit, _)| limit);
            let is_in_reserve = reached.is_some_and(|(_, excess)| excess < RESERVE_SLOTS);
            return Some(NewConnection { arrival, over_limit, is_in_reserve, permit });
        };
        if let Some(repeats) = log.admit_as("limit", "") {
            tracing::warn!(
                remote = %arrival.remote,
                repeats,
                "dropped a connection: all {limit} are in use; close some, or raise limits.max_connections and the \
                 limits of the node's open files and memory"
            );
        }
        None
    }
}
