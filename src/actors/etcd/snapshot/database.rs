//! `Snapshot` in etcd's own format. A thread sorts and encodes a copy of this node's replica, as fast as the client
//! reads.

use std::mem::take;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::Sender;
use crate::actors::etcd::{CallContext, REQUEST_TIMEOUT};
use crate::logic::access::Need;
use crate::logic::etcd::accounts;
use crate::logic::etcd::bolt::Stopped;
use crate::logic::etcd::database::{Database, LEASE_BYTES};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::kv::{ByRevision, Frozen};
use crate::messages::shard::{Freeze, ObservePeer};
use crate::net::etcd::Responses;
use crate::net::server::budget::Share;

/// What the thread passes on at once. One batch is being filled, one waits, and one is being sent.
const BATCH_BYTES: usize = 256 << 10;

/// The memory for sorting that a snapshot waits for. It takes more if the node has it.
const LEAST_SORT_BYTES: usize = 4 << 20;

/// How long a client may take for a batch. The copy keeps all data in memory that was replaced since it was taken.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a snapshot waits for a replica that has a full disk and applies nothing. Any other replica gets the whole
/// request timeout.
const FULL_DISK_PATIENCE: Duration = Duration::from_secs(1);

/// The interval at which a lagging replica is polled.
const LAG_INTERVAL: Duration = Duration::from_millis(20);

const NO_REPLICA: Status = Status::fixed(
    Code::FailedPrecondition,
    "a snapshot in etcd's format needs a node with a replica of the port's shard; `quorate status` lists those",
);
/// etcd's client retries an `Unavailable` snapshot forever, so use this error only if the replica can catch up.
const LAGGING: Status =
    Status::fixed(Code::Unavailable, "the replica of this node lags behind; try again, or ask another node");
const STALLED: Status = Status::fixed(Code::Unavailable, "the client has stopped reading the snapshot");
const BROKEN: Status = Status::fixed(Code::Internal, "the snapshot is incomplete; see the log of the node");

impl CallContext<'_> {
    pub(super) async fn send_database(self, responses: Responses) -> Result<(), Status> {
        let spec = &self.gateway.spec;
        // The database has the hashes of the passwords. Without them, a restored etcd would let everybody in.
        self.require(Need::Administer)?;
        let memory =
            self.reserve_for_snapshot(3 * BATCH_BYTES + 2 * spec.max_request_bytes + LEAST_SORT_BYTES).await;
        let store = self.freeze().await?;
        let (more_memory, sort_bytes) = self.more_memory(&store);
        timeout(REQUEST_TIMEOUT, spec.router.required_rights()).await.map_err(|_| LAGGING)?;
        self.require(Need::Administer)?;
        let map = spec.router.map().ok_or(Status::NO_LEADER)?;
        let keys = self.keys.clone();
        let catalog = spec.router.catalog();
        let accounts = accounts::export_port(&map.users, &catalog.accounts, &keys, spec.policy.has_users);
        let (report, measured) = oneshot::channel();
        let (batches, mut written) = mpsc::channel(1);
        drop(spawn_blocking(move || {
            // The thread may outlive the call.
            let _held = (memory, more_memory);
            let range = keys.all();
            match Database::new(&store, &keys, &range, &accounts, sort_bytes) {
                Ok(database) => write(database, report, &batches).unwrap_or_default(),
                Err(status) => report.send(Err(status)).unwrap_or_default(),
            }
        }));
        let mut sender =
            Sender::new(responses, measured.await.map_err(|_| BROKEN)??, &self.gateway.spec.version);
        while let Some(batch) = written.recv().await {
            timeout(STALL_TIMEOUT, sender.send(batch)).await.map_err(|_| STALLED)??;
        }
        if sender.remaining > 0 { Err(BROKEN) } else { sender.finish().await }
    }

    /// Returns a copy of the replica on this node. While there is a leader, it has all acknowledged writes.
    async fn freeze(self) -> Result<Frozen, Status> {
        let spec = &self.gateway.spec;
        let me = spec.router.me().node;
        if !spec.router.should_vote(self.keys.shard, me) && !spec.freeze.is_up() {
            return Err(NO_REPLICA);
        }
        let revision = self.revision_to_save().await?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        timeout(REQUEST_TIMEOUT, spec.freeze.up()).await.map_err(|_| LAGGING)?;
        // The revision of the replica, and when it reached that revision.
        let mut reached = (0, Instant::now());
        let mut has_advanced = false;
        loop {
            let store = spec.freeze.ask(Freeze, REQUEST_TIMEOUT).await.map_err(|_| LAGGING)?;
            if store.revision() >= revision {
                return Ok(store);
            }
            if store.revision() > reached.0 {
                has_advanced |= reached.0 > 0;
                reached = (store.revision(), Instant::now());
            }
            let is_over = Instant::now() >= deadline;
            if reached.1.elapsed() >= FULL_DISK_PATIENCE {
                let own = spec.peer.ask(ObservePeer, REQUEST_TIMEOUT).await.map_err(|_| LAGGING)?.status;
                if own.has_full_disk() || (is_over && !has_advanced) {
                    let text = format!(
                        "the replica of {me} lacks acknowledged writes, and does not catch up: {}, or save the \
                         snapshot at another node",
                        own.remedy_for_lag(me)
                    );
                    return Err(Status::new(Code::FailedPrecondition, text));
                }
            }
            // Without a leader, stop waiting: the client's retry saves the replica as it is.
            if is_over || self.gateway.own().read_while_led(self.nothing()).await.transpose()?.is_none() {
                return Err(LAGGING);
            }
            sleep(LAG_INTERVAL).await;
        }
    }

    /// Takes the memory for the leases, and as much for sorting as is useful and free. Returns it with the size for
    /// sorting.
    fn more_memory(self, store: &Frozen) -> (Share, usize) {
        let budget = &self.gateway.spec.memory.snapshots;
        let (keys, leases) = store.counts();
        let mut share = budget.overdraw(leases * LEASE_BYTES);
        let useful = ((keys + 1) * ByRevision::ENTRY_BYTES).saturating_sub(LEAST_SORT_BYTES);
        let mut more = useful.min(budget.limit() / 2);
        while more > 0 && share.resize(leases * LEASE_BYTES + more).is_err() {
            more /= 2;
        }
        (share, LEAST_SORT_BYTES + more)
    }
}

/// Reports the length of the database, and then sends its bytes. Blocks until they are taken.
fn write(
    mut database: Database<'_>,
    report: oneshot::Sender<Result<usize, Status>>,
    batches: &mpsc::Sender<Vec<u8>>,
) -> Result<(), Stopped> {
    let layout = database.write(&mut |_| if batches.is_closed() { Err(Stopped) } else { Ok(()) })?;
    report.send(Ok(layout.bytes())).map_err(|_| Stopped)?;
    let mut batch = layout.head();
    let again = database.write(&mut |mut bytes| {
        while let Some((first, rest)) = bytes.split_at_checked(BATCH_BYTES - batch.len()) {
            batch.extend_from_slice(first);
            batches.blocking_send(take(&mut batch)).map_err(|_| Stopped)?;
            batch.reserve_exact(BATCH_BYTES);
            bytes = rest;
        }
        batch.extend_from_slice(bytes);
        Ok(())
    })?;
    assert_eq!(again, layout, "a copy must give the same pages each time");
    batches.blocking_send(batch).map_err(|_| Stopped)
}
