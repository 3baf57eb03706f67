//! Point-in-time copies of stores, from which backups are read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::Port;
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{ShardPorts, TIMEOUT};
use crate::actors::common::caller::AdminResult;
use crate::logic::ids::ShardId;
use crate::logic::kv::Frozen;
use crate::logic::kv::op::{LeaseId, OpResult, Outcome, Range, Reply, Revision, Select};
use crate::messages::admin::AdminReply;
use crate::messages::client::ServerError;
use crate::messages::shard::Freeze;

/// How long to keep a copy that is not read. Also the interval between checks.
pub(super) const KEEP_FOR: Duration = Duration::from_secs(60);
/// Maximum number of copies; those with the same number count as one. Each keeps the data in memory that was replaced
/// since it was taken.
const MAX_COPIES: usize = 16;
/// How long a copy may stay unread while another backup needs its place.
const STALL: Duration = Duration::from_secs(3);

/// Copies by number and shard. Clones share the same copies.
#[derive(Clone)]
pub(super) struct Copies {
    all: Arc<Mutex<BTreeMap<(u64, ShardId), Copy>>>,
    /// Whether copies are read and dropped on other threads, which a simulation forbids.
    uses_threads: bool,
}

struct Copy {
    store: Arc<Store>,
    read_at: Instant,
    /// Whether the latest read was of the last page. The client may repeat it, or start over.
    is_complete: bool,
}

/// The contents of a copy.
pub(super) struct Store {
    frozen: Frozen,
    /// The revision that it shows, if that is not simply its newest.
    at: Option<Revision>,
}

impl Store {
    pub(super) fn range(&self, range: Range) -> Outcome {
        let Some(at) = self.at else { return Ok(self.frozen.range(&range)) };
        let OpResult::Selected { records, more, .. } =
            self.frozen.select(&Select { at, ..range.into() })?.result
        else {
            unreachable!("that is the result of a selection")
        };
        let next = match records.last() {
            Some(last) if more => [&last.key[..], b"\0"].concat().into(),
            _ => Bytes::new(),
        };
        Ok(Reply { revision: at, result: OpResult::Records { records, next } })
    }

    pub(super) fn leases_after(&self, after: Option<LeaseId>) -> Outcome {
        let reply = self.frozen.leases_after(after)?;
        Ok(Reply { revision: self.at.unwrap_or(reply.revision), ..reply })
    }
}

impl Copies {
    pub(super) fn new(uses_threads: bool) -> Copies {
        Copies { all: Arc::default(), uses_threads }
    }

    /// Reads from a copy, or from a new one if `copy` is 0.
    pub(super) async fn read(
        self,
        ports: Option<ShardPorts>,
        copy: u64,
        revision: Revision,
        read: impl FnOnce(&Store) -> Outcome + Send + 'static,
    ) -> AdminResult {
        let ports = ports.ok_or(ServerError::NoSuchShard)?;
        let (copy, store) = match copy {
            0 => self.take(&ports, revision).await?,
            copy => (copy, self.find(ports.shard, copy)?),
        };
        // Reading a page takes milliseconds, which would delay the other actors of this thread.
        let read = move || read(&store);
        let read = if self.uses_threads { spawn_blocking(read).await } else { Ok(read()) };
        let reply =
            read.map_err(|error| ServerError::Invalid(format!("the copy cannot be read: {error}")))?;
        let reply = reply.map_err(ServerError::of_store)?;
        if let Some(read) = self.all.lock().get_mut(&(copy, ports.shard)) {
            read.is_complete = matches!(&reply.result, OpResult::Records { next, .. } if next.is_empty());
        }
        Ok(AdminReply::Backup { copy, reply })
    }

    /// Keeps copies of exactly these shards under a number, each for reading at its revision. Answers with the shards
    /// whose replicas had that revision.
    pub(super) async fn hold(
        self,
        number: u64,
        wanted: BTreeMap<ShardId, (Port<Freeze>, Revision)>,
    ) -> AdminResult {
        self.drop_if(|(of, shard), _| *of == number && !wanted.contains_key(shard));
        if !wanted.is_empty() {
            self.make_room(number)?;
        }
        let copies = &self;
        let hold = |(shard, (freeze, at)): (ShardId, (Port<Freeze>, Revision))| async move {
            if copies.find(shard, number).is_err() {
                let store = Store { frozen: freeze.ask(Freeze, TIMEOUT).await.ok()?, at: Some(at) };
                // Any read fails if the history does not have the revision.
                store.range(Range::version_of(&Bytes::new())).ok()?;
                copies.insert(number, shard, store);
            }
            Some(shard)
        };
        let held = join_all(wanted.into_iter().map(hold)).await.into_iter().flatten().collect();
        Ok(AdminReply::Held(held))
    }

    async fn take(&self, ports: &ShardPorts, revision: Revision) -> Result<(u64, Arc<Store>), ServerError> {
        let number = fastrand::u64(1..);
        self.make_room(number)?;
        let frozen = ports.freeze.ask(Freeze, TIMEOUT).await;
        let frozen = frozen.map_err(|_| ServerError::busy("backups while the replica restarts"))?;
        if frozen.revision() < revision {
            return Err(ServerError::busy("backups while the replica lags behind"));
        }
        Ok((number, self.insert(number, ports.shard, Store { frozen, at: None })))
    }

    /// Checks that there may be copies with this number.
    fn make_room(&self, number: u64) -> Result<(), ServerError> {
        // A backup of many shards may take one copy after the other.
        self.drop_unused();
        let others: BTreeSet<u64> =
            self.all.lock().keys().map(|(of, _)| *of).filter(|of| *of != number).collect();
        if others.len() < MAX_COPIES {
            return Ok(());
        }
        let stalled = self.stalled().ok_or_else(|| ServerError::busy("concurrent backups"))?;
        self.drop_if(|(of, _), _| *of == stalled);
        Ok(())
    }

    /// Returns the number of the copy whose client has stopped reading first. A held copy may only wait for its turn.
    fn stalled(&self) -> Option<u64> {
        let copies = self.all.lock();
        let unread =
            copies.iter().filter(|(_, copy)| copy.store.at.is_none() && copy.read_at.elapsed() >= STALL);
        unread.min_by_key(|(_, copy)| copy.read_at).map(|((number, _), _)| *number)
    }

    fn insert(&self, number: u64, shard: ShardId, store: Store) -> Arc<Store> {
        let store = Arc::new(store);
        let copy = Copy { store: store.clone(), read_at: Instant::now(), is_complete: false };
        self.all.lock().insert((number, shard), copy);
        store
    }

    fn find(&self, shard: ShardId, number: u64) -> Result<Arc<Store>, ServerError> {
        let mut copies = self.all.lock();
        let gone = "the copy no longer exists: the node was restarted, or the backup paused for too long";
        let copy = copies.get_mut(&(number, shard)).ok_or_else(|| ServerError::Invalid(gone.to_owned()))?;
        copy.read_at = Instant::now();
        Ok(copy.store.clone())
    }

    pub(super) fn drop_unused(&self) {
        self.drop_if(|_, copy| copy.is_complete || copy.read_at.elapsed() >= KEEP_FOR);
    }

    fn drop_if(&self, is_unwanted: impl FnMut(&(u64, ShardId), &mut Copy) -> bool) {
        let old: Vec<_> = self.all.lock().extract_if(.., is_unwanted).collect();
        if self.uses_threads && !old.is_empty() {
            // Dropping a large copy takes a while.
            drop(spawn_blocking(move || drop(old)));
        }
    }
}
