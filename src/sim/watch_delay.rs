//! Bounds the delay of watches. Each node has a watch at its etcd port, and native clients have watches that are spread
//! over the replicas. While a majority commits, a watch that stays open must get each change once, and in time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::Cluster;
use super::etcd::{EtcdClient, address, keyspace};
use super::run::Broken;
use super::watch::Watch;
use crate::client::{Client, WatchOptions};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{WatchAction, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::Version;

pub(super) const RULE: &str = "a watch that stays open gets each change once and in time";

const KEY: &str = "~watched";

/// The size of each value. A few dozen values fill the files that a simulated log has reserved.
const VALUE_BYTES: usize = 4 << 10;

/// The number of native watchers. Each chooses a replica at random, so eight nearly always cover all three replicas.
const NATIVE_CLIENTS: usize = 8;

/// The time limit of a put, and of the start of a watch.
const PATIENCE: Duration = Duration::from_secs(4);

const STEP: Duration = Duration::from_millis(20);

/// The watches of a cluster whose [etcd port is open](super::etcd::open_port).
pub struct WatchDelays {
    cluster: Cluster,
    key: Bytes,
    writer: Client,
    watches: Vec<Open>,
    /// The number of watches that have ended.
    ended: usize,
}

struct Open {
    /// The node of an etcd port; `None` for a native watch.
    node: Option<NodeId>,
    seen: Seen,
    task: JoinHandle<()>,
}

/// The version of the key in the last event of a watch.
#[derive(Clone)]
struct Seen(Rc<Cell<Version>>, Watch);

impl Seen {
    fn note(&self, version: Version) {
        let before = self.0.replace(version);
        if before > 0 && version != before + 1 {
            self.1.violation(RULE, format!("version {version} of {KEY} follows version {before}"));
        }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl WatchDelays {
    /// Starts the watches in a working cluster.
    pub async fn start(cluster: &Cluster) -> WatchDelays {
        let key = keyspace(cluster.config()).key(&KEY.into());
        // The renewals of a session would keep the disks busy.
        let writer = cluster.start_client("watched", |options| options.stateless = true).await;
        let writer = writer.with_deadline(PATIENCE);
        let mut delays = WatchDelays { cluster: cluster.clone(), key, writer, watches: Vec::new(), ended: 0 };
        for number in 0..NATIVE_CLIENTS {
            let client = cluster.client_with_deadline(&format!("watcher{number}"), PATIENCE).await;
            let open = delays.open_native(client).await;
            delays.watches.extend(open);
        }
        delays.reopen(&cluster.nodes()).await;
        delays
    }

    fn seen(&self) -> Seen {
        Seen(Rc::default(), self.cluster.watch().clone())
    }

    async fn open_native(&self, client: Client) -> Option<Open> {
        let mut watch = client.watch(WatchOptions::key(self.key.clone())).await.ok()?;
        let seen = self.seen();
        let noted = seen.clone();
        let task = spawn_local(async move {
            let _client = client;
            while let Some(Ok(batch)) = watch.next().await {
                batch.events.iter().for_each(|event| noted.note(event.record.version));
            }
        });
        Some(Open { node: None, seen, task })
    }

    async fn open_at_port(&self, node: NodeId) -> Option<Open> {
        let client = EtcdClient::dial(&*self.cluster.network().host("watched"), &address(node)).await.ok()?;
        let create = WatchCreateRequest { key: KEY.into(), ..Default::default() };
        let request = WatchRequest::from(WatchAction::Create(create));
        let mut stream = client.stream(Method::Watch, &request).await.ok()?;
        let seen = self.seen();
        let noted = seen.clone();
        let task = spawn_local(async move {
            let _client = client;
            while let Ok(Some(WatchResponse { canceled: false, events, .. })) = stream.next().await {
                events.iter().flat_map(|event| &event.kv).for_each(|kv| noted.note(kv.version as Version));
            }
        });
        Some(Open { node: Some(node), seen, task })
    }

    /// Starts a watch at each of these ports that has none.
    async fn reopen(&mut self, nodes: &[NodeId]) {
        self.ended = self.ended();
        self.watches.retain(|watch| !watch.task.is_finished());
        for node in nodes {
            if self.watches.iter().all(|watch| watch.node != Some(*node)) {
                let open = timeout(PATIENCE, self.open_at_port(*node)).await;
                self.watches.extend(open.ok().flatten());
            }
        }
    }

    /// Returns how many watches have ended so far.
    pub fn ended(&self) -> usize {
        self.ended + self.watches.iter().filter(|watch| watch.task.is_finished()).count()
    }

    /// Changes the key, and waits until the native watches and those at the ports of `nodes` have the change. Returns
    /// whether the change was acknowledged; if not, nothing is checked.
    ///
    /// # Errors
    /// If a watch is still open without the change, `limit` after the acknowledgement.
    pub async fn check(&mut self, nodes: &[NodeId], limit: Duration) -> Result<bool, Broken> {
        self.reopen(nodes).await;
        let Ok(version) = self.writer.put(self.key.clone(), vec![b'v'; VALUE_BYTES]).await else {
            return Ok(false);
        };
        let deadline = Instant::now() + limit;
        let is_late = |watch: &&Open| {
            watch.node.is_none_or(|node| nodes.contains(&node))
                && !watch.task.is_finished()
                && watch.seen.0.get() < version
        };
        while let Some(late) = self.watches.iter().find(is_late) {
            if Instant::now() >= deadline {
                let name =
                    late.node.map_or("a native watch".to_owned(), |node| format!("the watch at {node}"));
                return Err((RULE, format!("{name} lacks version {version} of {KEY} after {limit:?}")));
            }
            sleep(STEP).await;
        }
        Ok(true)
    }
}
