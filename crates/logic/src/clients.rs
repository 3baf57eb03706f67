//! Per-client accounting: the names of clients, their resource usage, and the limits that they share.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::capacity::size_text;
use crate::ids::ShardId;

/// The period over which requests are counted.
pub const WINDOW: Duration = Duration::from_secs(5);

/// The maximum number of clients that a [`Top`] lists.
pub const TOP_ROWS: usize = 100;

/// Returns the usage below which a client counts as small, and may use the reserve beyond `limit`.
pub fn reserve_threshold(limit: u64) -> u64 {
    (limit / 16).min(64)
}

/// A user at a host. Either part is empty if there is none, or if it is not known.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientName {
    pub user: String,
    pub host: String,
}

impl ClientName {
    pub fn new(user: &str, host: &str) -> ClientName {
        ClientName { user: user.to_owned(), host: host.to_owned() }
    }

    /// Returns the *holder*: the name under which usage of a limit is summed. This is the user across all hosts, or the
    /// host if there is no user. The holder sorts before all other names that have the same holder.
    pub fn holder(&self) -> ClientName {
        if self.user.is_empty() { self.clone() } else { ClientName::new(&self.user, "") }
    }

    pub fn has_same_holder(&self, other: &ClientName) -> bool {
        self.user == other.user && (!self.user.is_empty() || self.host == other.host)
    }
}

/// Returns the host of an address such as `10.0.0.7:4711` or `[::1]:4711`.
pub fn host_of(address: &str) -> &str {
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    let host = address.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    // A dual-stack socket reports IPv4 addresses in this form.
    host.strip_prefix("::ffff:").filter(|rest| rest.contains('.')).unwrap_or(host)
}

/// Numbers of requests, and the size of their keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    pub reads: u64,
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub refusals: u64,
}

impl Requests {
    fn combine(self, other: Requests, with: impl Fn(u64, u64) -> u64) -> Requests {
        Requests {
            reads: with(self.reads, other.reads),
            writes: with(self.writes, other.writes),
            read_bytes: with(self.read_bytes, other.read_bytes),
            written_bytes: with(self.written_bytes, other.written_bytes),
            refusals: with(self.refusals, other.refusals),
        }
    }
}

impl AddAssign for Requests {
    fn add_assign(&mut self, other: Requests) {
        *self = self.combine(other, u64::saturating_add);
    }
}

/// Counts requests, both in total and over the last [`WINDOW`].
#[derive(Clone, Debug, Default)]
pub struct Counter {
    pub total: Requests,
    /// The number of the current period. Periods are as long as the window.
    period: u64,
    current: Requests,
    previous: Requests,
}

impl Counter {
    pub fn add(&mut self, requests: Requests, now: Duration) {
        self.pass_time(now);
        self.current += requests;
        self.total += requests;
    }

    /// Estimates the requests in the last window, assuming that the previous period's requests were evenly spread.
    pub fn recent(&mut self, now: Duration) -> Requests {
        self.pass_time(now);
        let passed = now.saturating_sub(Duration::from_secs(self.period * WINDOW.as_secs()));
        let part = 1.0 - passed.div_duration_f64(WINDOW);
        self.current
            .combine(self.previous, |current, previous| current + (previous as f64 * part).round() as u64)
    }

    fn pass_time(&mut self, now: Duration) {
        let period = now.as_secs() / WINDOW.as_secs();
        if period > self.period {
            let ended = std::mem::take(&mut self.current);
            self.previous = if period == self.period + 1 { ended } else { Requests::default() };
            self.period = period;
        }
    }
}

/// What a client holds in a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Held {
    pub leases: u64,
    pub sessions: u64,
    /// The size of the client's stored requests with an idempotency key, including their replies.
    pub remembered_bytes: u64,
}

impl AddAssign for Held {
    fn add_assign(&mut self, other: Held) {
        self.leases = self.leases.saturating_add(other.leases);
        self.sessions = self.sessions.saturating_add(other.sessions);
        self.remembered_bytes = self.remembered_bytes.saturating_add(other.remembered_bytes);
    }
}

/// The resource usage of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    /// The client's requests in the last [`WINDOW`].
    pub recent: Requests,
    pub connections: u64,
    pub watches: u64,
    /// The number of open streams, and of calls that wait for a lock.
    pub open_calls: u64,
    pub held: Held,
}

impl Load {
    /// Returns a rough score for ranking clients. One request per second, 4 KiB per second, and one held resource (such
    /// as a connection or a lease) count the same.
    pub fn weight(&self) -> u64 {
        const BYTES: u64 = 4 << 10;
        let sum = |parts: &[u64]| parts.iter().copied().fold(0, u64::saturating_add);
        let Requests { reads, writes, read_bytes, written_bytes, refusals } = self.recent;
        let Held { leases, sessions, remembered_bytes } = self.held;
        let held = sum(&[
            self.connections,
            self.watches,
            self.open_calls,
            leases,
            sessions,
            remembered_bytes / BYTES,
        ]);
        let held = held.saturating_mul(WINDOW.as_secs());
        sum(&[reads, writes, refusals, read_bytes / BYTES, written_bytes / BYTES, held])
    }
}

impl AddAssign for Load {
    fn add_assign(&mut self, other: Load) {
        self.recent += other.recent;
        self.connections = self.connections.saturating_add(other.connections);
        self.watches = self.watches.saturating_add(other.watches);
        self.open_calls = self.open_calls.saturating_add(other.open_calls);
        self.held += other.held;
    }
}

/// A client with its load, or with a part of it.
pub type ClientLoad = (Arc<ClientName>, Load);

/// The busiest clients in descending order of load, and the total load of all other clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Top {
    pub clients: Vec<(ClientName, Load)>,
    pub others: Load,
}

impl Top {
    /// Adds up the loads of each client, and names at most `rows` clients.
    pub fn of(loads: impl IntoIterator<Item = ClientLoad>, mut others: Load, rows: usize) -> Top {
        let mut sums: BTreeMap<Arc<ClientName>, Load> = BTreeMap::new();
        for (name, load) in loads.into_iter().filter(|(_, load)| *load != Load::default()) {
            *sums.entry(name).or_default() += load;
        }
        let mut ranked = Vec::from_iter(sums);
        ranked.sort_by_cached_key(|(_, load)| Reverse(load.weight()));
        for (_, load) in ranked.split_off(rows.min(ranked.len())) {
            others += load;
        }
        Top {
            clients: ranked.into_iter().map(|(name, load)| (ClientName::clone(&name), load)).collect(),
            others,
        }
    }

    /// Adds up the tables of several nodes.
    pub fn merge(tables: impl IntoIterator<Item = Top>, rows: usize) -> Top {
        let mut loads = Vec::new();
        let mut others = Load::default();
        for table in tables {
            loads.extend(table.clients.into_iter().map(|(name, load)| (Arc::new(name), load)));
            others += table.others;
        }
        Top::of(loads, others, rows)
    }
}

/// A resource whose limit all clients share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// Leases and sessions.
    Leases,
    /// The memory for requests with an idempotency key.
    RememberedRequests,
    Connections,
    Watches,
    /// Clients that wait for a lock.
    Waiters,
    /// The memory for the watchers and streams of etcd's clients.
    WatchMemory,
}

impl Resource {
    /// Returns the name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Resource::Leases => "leases",
            Resource::RememberedRequests => "remembered_requests",
            Resource::Connections => "connections",
            Resource::Watches => "watches",
            Resource::Waiters => "waiters",
            Resource::WatchMemory => "watch_memory",
        }
    }

    /// Whether the resource is part of a replicated store, rather than local to a node.
    pub fn is_replicated(self) -> bool {
        matches!(self, Resource::Leases | Resource::RememberedRequests)
    }

    fn amount(self, load: &Load) -> u64 {
        match self {
            Resource::Leases => load.held.leases + load.held.sessions,
            Resource::RememberedRequests => load.held.remembered_bytes,
            Resource::Connections => load.connections,
            Resource::Watches => load.watches,
            Resource::Waiters => load.open_calls,
            Resource::WatchMemory => load.watches + load.open_calls,
        }
    }
}

/// The part of a node that a limit applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Node,
    Shard(ShardId),
    /// A port, by its name in metrics.
    Port(String),
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scope::Node => f.write_str("node"),
            Scope::Shard(shard) => shard.fmt(f),
            Scope::Port(name) => f.write_str(name),
        }
    }
}

/// How much of a shared limit is in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedLimit {
    pub resource: Resource,
    pub scope: Scope,
    pub used: u64,
    pub max: u64,
}

/// The warning of a limit that is nearly used up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitWarning {
    /// A description of the limit and its usage, worded to follow the name of the node: "has 8 of at most 10 ...".
    pub text: String,
    /// The largest holder and the remedy. Only administrators see this text.
    pub holder: Option<String>,
}

impl fmt::Display for LimitWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}; {}",
            self.text,
            self.holder.as_deref().unwrap_or("`quorate top` shows administrators who holds them")
        )
    }
}

impl SharedLimit {
    pub fn is_near(&self) -> bool {
        self.used as f64 >= 0.8 * self.max as f64
    }

    /// Returns the warning, given the loads of all clients in the scope of the limit.
    pub fn warning(&self, loads: &[ClientLoad]) -> LimitWarning {
        let SharedLimit { resource, used, max, .. } = *self;
        let in_bytes = || format!("{} of at most {}", size_text(used), size_text(max));
        let what = match resource {
            Resource::Leases => format!("{used} of at most {max} leases and sessions"),
            Resource::RememberedRequests => format!("{} of requests with an Idempotency-Key", in_bytes()),
            Resource::Connections => format!("{used} of at most {max} connections"),
            Resource::Watches => format!("{used} of at most {max} watches"),
            Resource::Waiters => format!("{used} of at most {max} waiters for locks"),
            Resource::WatchMemory => format!("{} of watchers and streams", in_bytes()),
        };
        let text = match &self.scope {
            Scope::Node => format!("has {what}"),
            Scope::Shard(shard) => format!("has {what} in {shard}"),
            Scope::Port(name) => format!("has {what} at its {name} port"),
        };
        LimitWarning { text, holder: largest_holder(resource, loads).map(|found| self.advice(found)) }
    }

    fn advice(&self, (ClientName { user, host }, amount): (ClientName, u64)) -> String {
        let (kind, name) = if user.is_empty() { ("host", host) } else { ("user", user) };
        let amount = if self.resource == Resource::RememberedRequests {
            size_text(amount)
        } else {
            amount.to_string()
        };
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.:@/".contains(c);
        // The command must be safe to paste into a shell.
        let is_word = name.starts_with(is_plain) && name.chars().all(|c| is_plain(c) || c == '-');
        let remedy = match self.resource {
            Resource::Leases if is_word => format!("`quorate lease list --owner {name}` shows its leases"),
            Resource::Leases => "`quorate lease list --owner NAME` shows its leases".to_owned(),
            Resource::RememberedRequests => "it should send fewer requests with that header".to_owned(),
            _ => "it should close those that it no longer uses".to_owned(),
        };
        format!("the {kind} {} holds the most ({amount}): {remedy}", name.escape_debug())
    }
}

fn largest_holder(resource: Resource, loads: &[ClientLoad]) -> Option<(ClientName, u64)> {
    let mut sums: BTreeMap<ClientName, u64> = BTreeMap::new();
    for (name, load) in loads.iter().filter(|(_, load)| resource.amount(load) > 0) {
        *sums.entry(name.holder()).or_default() += resource.amount(load);
    }
    // Naming a small holder beside a large unknown one would blame the wrong client.
    sums.into_iter().max_by_key(|(_, amount)| *amount).filter(|(name, _)| *name != ClientName::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_leases(user: &str, host: &str, leases: u64) -> ClientLoad {
        (
            Arc::new(ClientName::new(user, host)),
            Load { held: Held { leases, ..Held::default() }, ..Load::default() },
        )
    }

    #[test]
    fn hosts_have_no_port() {
        let addresses =
            ["10.0.0.7:4711", "[::1]:4711", "[::ffff:10.0.0.7]:1", "unix:/run/etcd", "client", ""];
        assert_eq!(addresses.map(host_of), ["10.0.0.7", "::1", "10.0.0.7", "unix:/run/etcd", "client", ""]);
    }

    #[test]
    fn a_steady_rate_is_steady_at_any_moment_and_is_then_forgotten() {
        let mut counter = Counter::default();
        let at = |tenths: u64| Duration::from_millis(100 * tenths);
        for tenth in 0..200 {
            if tenth >= 50 {
                assert_eq!(counter.recent(at(tenth)).reads, 50, "at {tenth}");
            }
            counter.add(Requests { reads: 1, ..Requests::default() }, at(tenth));
        }
        assert_eq!((counter.recent(at(250)).reads, counter.total.reads), (0, 200));
    }

    #[test]
    fn a_table_names_the_busiest_and_loses_nothing() {
        let crowd = || (0..100_000).map(|number| with_leases("", &format!("h{number}"), 1));
        let of_node = || Top::of(crowd().chain([with_leases("bob", "h7", 5)]), Load::default(), TOP_ROWS);
        let top = Top::merge([of_node(), of_node()], 3);
        assert_eq!((top.clients.len(), &top.clients[0].0), (3, &ClientName::new("bob", "h7")));
        let named: u64 = top.clients.iter().map(|(_, load)| load.held.leases).sum();
        assert_eq!(named + top.others.held.leases, 200_010);
    }

    #[test]
    fn a_warning_adds_up_the_hosts_of_a_user_and_never_blames_a_small_holder() {
        let limit =
            SharedLimit { resource: Resource::Leases, scope: Scope::Shard(ShardId(2)), used: 8, max: 10 };
        assert!(limit.is_near() && !SharedLimit { used: 7, ..limit.clone() }.is_near());
        let mut loads = vec![with_leases("bob", "a", 2), with_leases("bob", "b", 2), with_leases("", "c", 3)];
        assert_eq!(
            limit.warning(&loads).to_string(),
            "has 8 of at most 10 leases and sessions in s2; the user bob holds the most (4): `quorate lease list \
             --owner bob` shows its leases"
        );
        loads.push(with_leases("$(x)\n", "a", 5));
        let text = limit.warning(&loads).to_string();
        assert!(text.contains("--owner NAME") && !text.contains('\n'), "{text}");
        loads.push(with_leases("", "", 6));
        assert_eq!(limit.warning(&loads).holder, None);
    }
}
