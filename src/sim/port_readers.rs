//! Reads at the etcd port of every member, and checks that no member goes back in time, whatever happens to it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::etcd::{EtcdClient, address, keyspace};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{
    Operation, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use crate::logic::etcd::status::Status;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{Op, OpResult, Reply, Revision};

const MONOTONIC: &str = "a member never returns an older revision than before";
const TERM: &str = "a member never labels old data with a newer term";
pub(super) const CHECKS: &[&str] = &[MONOTONIC, TERM];

const HOST: &str = "readers";

/// The longest pause between two reads at a member.
const PAUSE_MS: u64 = 1500;

/// The timeout of a read. It is longer than a member waits for a leader before falling back to its own replica.
const PATIENCE: Duration = Duration::from_secs(6);

/// The readers, which stop when this is dropped.
pub(super) struct PortReaders(Vec<JoinHandle<()>>);

/// For each term, as numbered by the etcd port, the highest revision that the store is known to have had in that term.
type Terms = Rc<RefCell<BTreeMap<u64, Revision>>>;

impl PortReaders {
    /// Starts a reader for each node of a cluster whose [etcd port is open](super::etcd::open_port).
    pub(super) fn start(cluster: &Cluster) -> PortReaders {
        let terms = Terms::default();
        let readers = cluster.nodes().into_iter().map(|node| {
            spawn_local(Reader { cluster: cluster.clone(), node, terms: terms.clone(), returned: 0 }.run())
        });
        let mut tasks = Vec::from_iter(readers);
        tasks.push(spawn_local(sample_terms(cluster.clone(), terms)));
        PortReaders(tasks)
    }
}

impl Drop for PortReaders {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

async fn sample_terms(cluster: Cluster, terms: Terms) {
    let client = cluster.start_client(HOST, |options| options.stateless = true).await;
    let client = client.with_shard(keyspace(cluster.config()).shard).with_deadline(PATIENCE);
    loop {
        if let Ok(Reply { revision, result: OpResult::LoadStatus(status) }) =
            client.read(Op::LoadStatus).await
            && status.numbered_term.number > 0
        {
            terms.borrow_mut().insert(status.numbered_term.number, revision);
        }
        sleep(Duration::from_millis(PAUSE_MS / 2)).await;
    }
}

struct Reader {
    cluster: Cluster,
    node: NodeId,
    terms: Terms,
    /// The highest revision that the member has returned, in any of its processes.
    returned: Revision,
}

impl Reader {
    async fn run(mut self) {
        let mut random = fastrand::Rng::with_seed(self.cluster.random());
        let mut connection = None;
        loop {
            sleep(Duration::from_millis(random.u64(1..PAUSE_MS))).await;
            // Some reads are linearizable, because those can return a revision that the member's replica lacks.
            let range =
                RangeRequest { key: "~read".into(), serializable: random.u8(..4) > 0, ..Default::default() };
            let earlier = self.terms.borrow().clone();
            if let Ok(Ok(Some(header))) =
                timeout(PATIENCE, self.read(&mut connection, range, random.bool())).await
            {
                self.check(&header, &earlier);
            }
        }
    }

    /// Keeps the connection only after a success; [`super::etcd`] says why.
    async fn read(
        &self,
        connection: &mut Option<EtcdClient>,
        range: RangeRequest,
        in_txn: bool,
    ) -> Result<Option<ResponseHeader>, Status> {
        let client = match connection.take() {
            Some(client) => client,
            None => EtcdClient::dial(&*self.cluster.network().host(HOST), &address(self.node)).await?,
        };
        let header = if in_txn {
            let txn =
                TxnRequest { success: vec![RequestOp::from(Operation::Range(range))], ..Default::default() };
            client.call::<TxnResponse>(Method::Txn, &txn).await?.header
        } else {
            client.call::<RangeResponse>(Method::Range, &range).await?.header
        };
        *connection = Some(client);
        Ok(header)
    }

    /// Checks the revision and term of a response. `earlier` is a copy of `terms` from before the read began.
    fn check(&mut self, header: &ResponseHeader, earlier: &BTreeMap<u64, Revision>) {
        let Reader { node, returned, .. } = *self;
        let watch = self.cluster.watch();
        let revision = header.revision as Revision;
        watch.coverage().reach(MONOTONIC);
        if revision < returned {
            watch.violation(MONOTONIC, format!("{node} returns revision {revision} after {returned}"));
        }
        self.returned = revision;
        let term = header.raft_term;
        if let Some((before, reached)) = earlier.range(..term).next_back() {
            watch.coverage().reach(TERM);
            if revision < *reached {
                let what =
                    format!("{node} returns revision {revision} in term {term}; term {before} had {reached}");
                watch.violation(TERM, what);
            }
        }
    }
}
