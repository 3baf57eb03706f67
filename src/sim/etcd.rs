//! Clients of etcd's API. They speak gRPC to the real port, give up calls at random times, and repeat them at other
//! nodes. Each answer is checked against the committed state in the oracle.
//!
//! * `caller`: makes calls, and cancels some of them.
//! * `keys`, `leases`, `locks`, `watches`: what each client does at the same time, with its rules.

mod caller;
mod keys;
mod leases;
mod locks;
mod watches;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use self::caller::Caller;
use self::locks::{Holding, Locker};
use self::watches::Watcher;
use super::cluster::Cluster;
use super::faults::Fault;
use super::oracle::Oracle;
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::etcd::proto::{KeyValue, ResponseHeader};
use crate::logic::ids::NodeId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{Range, Revision};
pub use crate::net::etcd::EtcdClient;
use crate::node::config::{Config, ID_PLACEHOLDER};

/// How long leases may take to end, and watchers to catch up, in a cluster that has recovered.
const SETTLING: Duration = Duration::from_secs(30);

/// Makes the nodes serve etcd's API.
pub fn open_port(config: &mut Config) {
    config.etcd.address = format!("n{ID_PLACEHOLDER}:2379");
    config.etcd.name = if config.cluster.shards > 1 { "etcd".to_owned() } else { String::new() };
    config.etcd.progress_interval_ms = 700;
    config.security.insecure = true;
}

/// Returns the keys of the port.
pub(super) fn keyspace(config: &Config) -> Keyspace {
    Keyspace::new(&config.etcd.name, Sharding::new(config.cluster.shards))
}

/// Returns the address of the port of a node.
pub fn address(node: NodeId) -> String {
    format!("{node}:2379")
}

fn revision_of(header: &Option<ResponseHeader>) -> Revision {
    header.as_ref().map_or(0, |header| header.revision as Revision)
}

/// Returns the end of the range of the keys with a prefix.
pub(super) fn end_of(prefix: impl Into<Vec<u8>>) -> Bytes {
    Range::prefix(prefix).end
}

/// The clients of a run.
pub(super) struct EtcdClients(Rc<Shared>);

struct Shared {
    cluster: Cluster,
    keys: Keyspace,
    faults: Vec<Fault>,
    /// Whether the faults have ended.
    is_stopped: Rc<Cell<bool>>,
    /// The highest revision that a linearizable read has returned.
    read: Cell<Revision>,
    /// The client that was last told that it holds the lock, until it begins to release it.
    holder: RefCell<Option<Holding>>,
    /// The IDs of all leases that were granted.
    leases: RefCell<Vec<i64>>,
    /// For each watcher, the revision up to which it has all events; `None` while it has no start.
    watchers: RefCell<Vec<Rc<Cell<Option<Revision>>>>>,
    /// The tasks of the watchers and observers.
    streams: RefCell<Vec<JoinHandle<()>>>,
}

impl EtcdClients {
    pub(super) fn new(cluster: &Cluster, faults: &[Fault], is_stopped: Rc<Cell<bool>>) -> EtcdClients {
        EtcdClients(Rc::new(Shared {
            cluster: cluster.clone(),
            keys: keyspace(cluster.config()),
            faults: faults.to_vec(),
            is_stopped,
            read: Cell::new(0),
            holder: RefCell::default(),
            leases: RefCell::default(),
            watchers: RefCell::default(),
            streams: RefCell::default(),
        }))
    }

    /// Starts a client. After the last fault, the future ends when the client has read a key and held the lock
    /// once more. Its streams go on.
    pub(super) fn run(&self, number: u32, think: Duration) -> impl Future<Output = ()> + use<> {
        let caller = || Caller::new(self.0.clone(), number);
        let mut streams = self.0.streams.borrow_mut();
        streams.push(spawn_local(Watcher::new(caller()).run()));
        if number.is_multiple_of(2) {
            streams.push(spawn_local(locks::observe(caller())));
        }
        let keys = keys::run(caller(), think);
        let locks = Locker::new(caller()).run(caller());
        futures_util::future::join(keys, locks).map(drop)
    }

    /// Checks that the leases end, which no client renews any more, and that the watchers get all events.
    pub(super) async fn finish(&self) {
        let shared = &self.0;
        let living = || shared.leases.borrow().iter().copied().find(|lease| shared.has_lease(*lease));
        if let Some(lease) = settle(living).await {
            shared.violation(leases::RULE, format!("lease {lease:x} is not renewed, but does not end"));
        }
        let behind =
            || shared.watchers.borrow().iter().map(|at| at.get()).find(|at| !watches::has_all(shared, *at));
        if let Some(at) = settle(behind).await {
            shared.violation(watches::RULE, format!("a watcher stays at {at:?} of {}", shared.revision()));
        }
        shared.streams.take().iter().for_each(JoinHandle::abort);
    }
}

/// Waits until nothing is left to find. Returns what is still found after [`SETTLING`].
async fn settle<T>(find: impl Fn() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + SETTLING;
    while find().is_some() && Instant::now() < deadline {
        sleep(Duration::from_millis(100)).await;
    }
    find()
}

impl Shared {
    fn violation(&self, rule: &str, what: String) {
        self.cluster.watch().violation(rule, what);
    }

    fn has_any(&self, faults: &[Fault]) -> bool {
        faults.iter().any(|fault| self.faults.contains(fault))
    }

    fn oracle<T>(&self, look: impl FnOnce(&Oracle) -> T) -> T {
        self.cluster.watch().oracle(look)
    }

    /// Returns the newest committed revision.
    fn revision(&self) -> Revision {
        self.oracle(|oracle| oracle.revision(self.keys.shard))
    }

    fn has_lease(&self, id: i64) -> bool {
        self.oracle(|oracle| oracle.has_lease(self.keys.lease(id)))
    }

    fn range(&self, directory: &'static str) -> Range {
        self.keys.range(&directory.into(), &end_of(directory))
    }

    /// Returns the keys of a directory at a revision that a node has reported.
    fn records(&self, directory: &'static str, at: Revision) -> Result<Vec<KeyValue>, String> {
        let records = self.oracle(|oracle| oracle.records(self.keys.shard, &self.range(directory), at));
        Ok(self.keys.key_values(records.ok_or_else(|| format!("revision {at} is not committed"))?))
    }
}
