//! Counts what each client of a node uses.
//!
//! A client is one user at one host, and has an [`Account`]. The requests of all interfaces pass a
//! [`Gate`](super::gate::Gate), which gives each request a [`Ticket`]. The ticket counts the request in the account,
//! and decides whether it is logged. The ports count long-lived resources, such as connections and watches, with a
//! [`Hold`].

mod limits;
mod operation;
mod request_log;
#[cfg(test)]
mod tests;
mod ticket;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use self::limits::{Gauge, SharedLimits};
pub(crate) use self::request_log::{RequestLog, Thresholds};
pub(crate) use self::ticket::Ticket;
use crate::logic::access::Principal;
use crate::logic::clients::{ClientLoad, ClientName, Counter, Load, Requests, host_of, reserve_threshold};

/// The number of accounts that are kept although their clients have nothing open. The busiest are kept.
const IDLE_ACCOUNTS: usize = 512;

/// The most users that have metrics of their own.
const USERS_IN_METRICS: usize = 256;

/// The accounts of a node's clients. Memory grows with the open connections, not with the number of past clients.
pub(crate) struct Clients {
    table: Mutex<Table>,
    started: Instant,
    pub(crate) log: Arc<RequestLog>,
    pub(crate) limits: SharedLimits,
}

#[derive(Default)]
struct Table {
    accounts: BTreeMap<Arc<ClientName>, Arc<Account>>,
    /// The number of accounts after the last sweep.
    kept: usize,
    /// The recent requests of the removed accounts.
    removed: Counter,
    /// The total requests of the removed accounts: by user for the first `USERS_IN_METRICS` users, and in
    /// `of_other_users` for the rest.
    of_users: BTreeMap<String, Requests>,
    of_other_users: Requests,
}

/// The requests and open resources of one user at one host, on this node.
pub(crate) struct Account {
    pub(crate) name: Arc<ClientName>,
    counter: Mutex<Counter>,
    held: [AtomicU64; 4],
    started: Instant,
    log: Arc<RequestLog>,
    clients: Weak<Clients>,
}

/// What a client can keep open at a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holding {
    Connections,
    Watches,
    /// Streams, and calls that wait for a lock.
    OpenCalls,
    /// The connections of a host, whatever their users. A port must decide on a connection before it knows the user.
    Sockets,
}

/// Counts open resources of one kind in an account, until it is dropped.
pub(crate) struct Hold {
    account: Arc<Account>,
    holding: Holding,
    count: u64,
}

/// The accounting of one accepted connection, which is attributed to the user of its latest request.
pub(crate) struct ConnectionUsage {
    clients: Arc<Clients>,
    socket: Hold,
    connection: Mutex<Hold>,
}

impl Clients {
    pub(crate) fn new() -> Arc<Clients> {
        Arc::new(Clients {
            table: Mutex::default(),
            started: Instant::now(),
            log: Arc::default(),
            limits: SharedLimits::default(),
        })
    }

    /// Returns the account of a principal at a host.
    pub(crate) fn account(self: &Arc<Self>, principal: &Principal, host: &str) -> Arc<Account> {
        let name = ClientName::new(user_of(principal), host);
        let mut table = self.table.lock();
        if let Some(account) = table.accounts.get(&name) {
            return account.clone();
        }
        if table.accounts.len() >= 2 * table.kept.max(IDLE_ACCOUNTS) {
            table.sweep(self.started.elapsed());
        }
        if table.of_users.len() < USERS_IN_METRICS {
            table.of_users.entry(name.user.clone()).or_default();
        }
        let account = Arc::new(Account {
            name: Arc::new(name),
            counter: Mutex::default(),
            held: Default::default(),
            started: self.started,
            log: self.log.clone(),
            clients: Arc::downgrade(self),
        });
        table.accounts.insert(account.name.clone(), account.clone());
        account
    }

    /// Counts a connection from this address.
    pub(crate) fn count_connection(self: &Arc<Self>, remote: &str) -> ConnectionUsage {
        let account = self.account(&Principal::Anonymous, host_of(remote));
        let connection = Mutex::new(account.hold(Holding::Connections, 1));
        ConnectionUsage { clients: self.clone(), socket: account.hold(Holding::Sockets, 1), connection }
    }

    /// Returns the load of each client that has an account, and the combined load of the removed accounts.
    pub(crate) fn loads(&self) -> (Vec<ClientLoad>, Load) {
        let now = self.started.elapsed();
        let mut table = self.table.lock();
        let others = Load { recent: table.removed.recent(now), ..Load::default() };
        let accounts = Vec::from_iter(table.accounts.values().cloned());
        drop(table);
        (accounts.iter().map(|account| (account.name.clone(), account.load(now))).collect(), others)
    }

    /// Returns the request totals since the start: by user for the first `USERS_IN_METRICS` users, and the sum for the
    /// rest.
    pub(crate) fn totals(&self) -> (BTreeMap<String, Requests>, Requests) {
        let table = self.table.lock();
        let mut users = table.of_users.clone();
        let mut others = table.of_other_users;
        for (name, account) in &table.accounts {
            *users.get_mut(&name.user).unwrap_or(&mut others) += account.counter.lock().total;
        }
        (users, others)
    }
}

fn user_of(principal: &Principal) -> &str {
    principal.login().map_or("", |login| &login.name)
}

impl Table {
    /// Removes the accounts that nothing uses, except for the busiest.
    fn sweep(&mut self, now: Duration) {
        let unused = self.accounts.values().filter(|account| Arc::strong_count(account) == 1);
        let mut unused = Vec::from_iter(unused.map(|account| (account.load(now), account.name.clone())));
        unused.sort_by_cached_key(|(load, _)| Reverse(load.weight()));
        for (load, name) in unused.into_iter().skip(IDLE_ACCOUNTS) {
            let account = self.accounts.remove(&name).expect("it was just listed");
            self.removed.add(load.recent, now);
            *self.of_users.get_mut(&name.user).unwrap_or(&mut self.of_other_users) +=
                account.counter.lock().total;
        }
        self.kept = self.accounts.len();
    }
}

impl Account {
    pub(crate) fn count(&self, requests: Requests) {
        self.count_at(requests, Instant::now());
    }

    fn count_at(&self, requests: Requests, now: Instant) {
        self.counter.lock().add(requests, now.saturating_duration_since(self.started));
    }

    /// Counts and logs a request that a port has refused before it reached a gate.
    pub(crate) fn refuse(self: &Arc<Self>, operation: &str, key: &[u8], reason: &str) {
        Ticket::of_port(self.clone(), operation, key).refuse(reason, true, Instant::now());
    }

    pub(crate) fn hold(self: &Arc<Self>, holding: Holding, count: u64) -> Hold {
        let mut hold = Hold { account: self.clone(), holding, count: 0 };
        hold.set(count);
        hold
    }

    fn held(&self, holding: Holding) -> u64 {
        self.held[holding as usize].load(Ordering::Relaxed)
    }

    fn holds_nothing(&self) -> bool {
        self.held.iter().all(|held| held.load(Ordering::Relaxed) == 0)
    }

    fn load(&self, now: Duration) -> Load {
        Load {
            recent: self.counter.lock().recent(now),
            connections: self.held(Holding::Connections),
            watches: self.held(Holding::Watches),
            open_calls: self.held(Holding::OpenCalls),
            ..Load::default()
        }
    }

    /// Whether this client has so few watches and open calls that it may use the reserve beyond `limit`. Usage is
    /// summed by user, or by host if the client has no user.
    pub(crate) fn may_use_reserve(&self, limit: usize) -> bool {
        let Some(clients) = self.clients.upgrade() else { return false };
        let table = clients.table.lock();
        let mut left = reserve_threshold(limit as u64);
        let from_first = table.accounts.range::<ClientName, _>(self.name.holder()..);
        for (_, account) in from_first.take_while(|(name, _)| name.has_same_holder(&self.name)) {
            left = left.saturating_sub(account.held(Holding::Watches) + account.held(Holding::OpenCalls));
            if left == 0 {
                return false;
            }
        }
        true
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        debug_assert!(
            self.holds_nothing() || std::thread::panicking(),
            "an account must return to zero with its last hold"
        );
    }
}

impl Hold {
    pub(crate) fn set(&mut self, count: u64) {
        let before = std::mem::replace(&mut self.count, count);
        let held = &self.account.held[self.holding as usize];
        let total = held.fetch_add(count.wrapping_sub(before), Ordering::Relaxed);
        assert!(total >= before, "an account must include each of its holds");
    }

    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl ConnectionUsage {
    pub(crate) fn host(&self) -> &str {
        &self.socket.account.name.host
    }

    /// Returns the account for a request of this connection.
    pub(crate) fn account(&self, principal: &Principal) -> Arc<Account> {
        let mut connection = self.connection.lock();
        let (before, now) = (connection.account.name.user.as_str(), user_of(principal));
        // Avoid comparing empty strings: glibc's `memcmp` takes about 100 ns on their dangling pointers.
        if !(before.is_empty() && now.is_empty()) && before != now {
            *connection =
                self.clients.account(principal, self.host()).hold(Holding::Connections, connection.count);
        }
        connection.account.clone()
    }

    /// Returns the account of the latest request.
    pub(crate) fn last_account(&self) -> Arc<Account> {
        self.connection.lock().account.clone()
    }

    /// Stops counting this connection as a client's, because it comes from a node.
    pub(crate) fn mark_as_node(&self) {
        self.connection.lock().set(0);
    }

    /// Whether the host has so few connections that it may use the reserve of this limit.
    pub(crate) fn has_few_connections(&self, limit: usize) -> bool {
        self.socket.account.held(Holding::Sockets) <= reserve_threshold(limit as u64)
    }
}

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Account").field("name", &self.name).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for ConnectionUsage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Visit").field("host", &self.host()).finish_non_exhaustive()
    }
}
