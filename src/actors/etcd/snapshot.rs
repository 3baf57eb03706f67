//! `Snapshot`: a backup of the keys of the port, in the envelope that etcdctl checks. `database` writes etcd's own
//! format instead.

mod database;

use std::time::Duration;

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use tokio::time::timeout;

use super::{CallContext, Channel};
use crate::logic::access::{Need, Roster};
use crate::logic::etcd::proto::{Empty, SnapshotResponse};
use crate::logic::etcd::status::Status;
use crate::logic::etcd::storage_version;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{Op, Range, Revision};
use crate::messages::backup::{Part, ShardSaver, head};
use crate::net::etcd::Responses;
use crate::net::server::budget::Share;

/// The size of a response. Clients accept 4 MiB by default.
const BLOB_BYTES: usize = 32 << 10;

/// The memory for the records of a page and their encoded form.
const PAGE_BYTES: usize = 4 << 20;

/// The padding unit of a snapshot. etcdctl detects the trailing hash from the file length modulo this size.
const BLOCK: usize = 512;

/// How long a snapshot waits for the replica of this node before it prefers the others.
const OWN_REPLICA_PATIENCE: Duration = Duration::from_secs(1);

/// A copy of the shard on `node`, with its first encoded parts and its total size.
struct Measured {
    node: NodeId,
    saver: ShardSaver,
    parts: Option<Vec<Part>>,
    bytes: usize,
    keys: u64,
}

/// Sends the bytes of a snapshot.
struct Sender {
    responses: Responses,
    hasher: Context,
    /// The number of bytes that follow, without the hash at the end.
    remaining: usize,
    version: String,
}

impl Sender {
    fn new(responses: Responses, length: usize, version: &str) -> Sender {
        Sender {
            responses,
            hasher: Context::new(&SHA256),
            remaining: length,
            version: storage_version(version),
        }
    }

    /// Sends the hash.
    async fn finish(mut self) -> Result<(), Status> {
        self.send(self.hasher.clone().finish().as_ref().to_vec()).await
    }

    async fn send(&mut self, bytes: Vec<u8>) -> Result<(), Status> {
        let mut bytes = Bytes::from(bytes);
        let sending = async {
            while !bytes.is_empty() {
                let blob = bytes.split_to(bytes.len().min(BLOB_BYTES));
                self.hasher.update(&blob);
                self.remaining = self.remaining.saturating_sub(blob.len());
                self.responses
                    .send(&SnapshotResponse {
                        remaining_bytes: self.remaining as u64,
                        blob,
                        version: self.version.clone(),
                    })
                    .await?;
            }
            Ok(())
        };
        self.responses.unless_overdue(&self.responses.memory().snapshots, sending).await
    }
}

impl CallContext<'_> {
    pub(super) async fn snapshot(self, mut channel: Channel) -> Result<(), Status> {
        let Empty {} = channel.requests.only().await?;
        if self.gateway.spec.saves_etcd_format {
            return self.send_database(channel.responses).await;
        }
        self.check(&Op::Range(self.keys.all()))?;
        let _memory = self.reserve_for_snapshot(PAGE_BYTES + self.gateway.spec.max_request_bytes).await;
        let router = &self.gateway.spec.router;
        let map = router.map().ok_or(Status::NO_LEADER)?;
        let revision = self.revision_to_save().await?;
        let me = router.me().node;
        let mut started = Err(Status::NO_LEADER);
        let mut nodes: Vec<NodeId> = map.replicas(self.keys.shard).filter(|node| *node != me).collect();
        // A replica that is stuck would take the whole time of a request to fail.
        let is_current = self.gateway.spec.peer.is_up()
            && timeout(OWN_REPLICA_PATIENCE, self.gateway.reaches(revision)).await == Ok(true);
        nodes.insert(if is_current { 0 } else { nodes.len() }, me);
        for node in nodes {
            let saver = ShardSaver::new(map.shards, self.keys.all(), revision);
            started = self.measure(node, saver).await;
            if started.is_ok() {
                break;
            }
        }
        let Measured { node, mut saver, mut parts, bytes, keys } = started?;
        self.check(&Op::Range(self.keys.all()))?;
        let map = router.map().ok_or(Status::NO_LEADER)?;
        // Permission to read all keys of a port does not extend to the hashes of tokens and passwords.
        let accounts = router.catalog().accounts.for_client(true);
        let is_admin = self.require(Need::Administer).is_ok();
        let roster = if is_admin && (self.principal.login().is_some() || !accounts.is_empty()) {
            Roster { users: map.users.clone(), accounts }
        } else {
            Roster::default()
        };
        let head = head(Part::Begin { id: fastrand::u64(1..), cluster: map.cluster.clone() }, roster);
        let mut tail = Part::End { keys }.encode();
        let length = (head.len() + bytes + tail.len()).next_multiple_of(BLOCK);
        tail.resize(length - head.len() - bytes, 0);
        let mut sender = Sender::new(channel.responses, length, &self.gateway.spec.version);
        sender.send(head).await?;
        while let Some(page) = parts {
            for encoded in page.into_iter().map(|part| part.encode()) {
                sender.send(encoded).await?;
            }
            parts = self.next_parts(node, &mut saver).await?;
        }
        sender.send(tail).await?;
        sender.finish().await
    }

    /// Waits for the memory for a snapshot. Each snapshot also holds a copy of the store, so at most four run at a
    /// time: each reserves at least a sixth of the budget, and reservations stop at three quarters.
    async fn reserve_for_snapshot(self, bytes: usize) -> Share {
        let budget = &self.gateway.spec.memory.snapshots;
        budget.reserve(bytes.max(budget.limit() / 6)).await
    }

    /// Returns the revision that a snapshot must have at least.
    async fn revision_to_save(self) -> Result<Revision, Status> {
        // Read the port's whole range, because a read waits only for the cross-shard transactions with keys in its
        // range.
        let any = Op::Range(Range { max_keys: 1, keys_only: true, ..self.keys.all() });
        let Some(reply) = self.gateway.own().read_while_led(any).await else {
            tracing::warn!("saving a snapshot without a leader; it may lack the latest writes");
            return Ok(0);
        };
        Ok(reply?.revision)
    }

    /// Asks `node` for a copy of the shard, and reads it once to measure its size, because each response must state the
    /// number of remaining bytes.
    async fn measure(self, node: NodeId, mut saver: ShardSaver) -> Result<Measured, Status> {
        let mut bytes = 0;
        while let Some(parts) = self.next_parts(node, &mut saver).await? {
            bytes += parts.iter().map(|part| part.encode().len()).sum::<usize>();
        }
        let keys = saver.keys;
        let mut saver = saver.restart(self.keys.all());
        let parts = self.next_parts(node, &mut saver).await?;
        Ok(Measured { node, saver, parts, bytes, keys })
    }

    async fn next_parts(self, node: NodeId, saver: &mut ShardSaver) -> Result<Option<Vec<Part>>, Status> {
        let Some(request) = saver.request() else { return Ok(None) };
        let reply = self.gateway.own().admin(request, Some(node)).await?;
        Ok(Some(saver.parts(reply)?))
    }
}
