//! Point-in-time copies of stores, from which backups are read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::Port;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::TIMEOUT;
use crate::logic::ids::ShardId;
use crate::logic::kv::Frozen;
use crate::logic::kv::op::{OpResult, Outcome, Revision};
use crate::messages::admin::AdminReply;
use crate::messages::client::{Answer, ServerError};
use crate::messages::shard::Freeze;

/// How long to keep a copy that is not read. Also the interval between checks.
pub(super) const KEEP_FOR: Duration = Duration::from_secs(60);
/// Maximum number of copies. Each keeps the data in memory that was replaced since it was taken.
const MAX_COPIES: usize = 16;

/// Copies by number. Clones share the same copies.
#[derive(Clone, Default)]
pub(super) struct Copies(Arc<Mutex<BTreeMap<u64, Copy>>>);

struct Copy {
    shard: ShardId,
    store: Arc<Frozen>,
    read_at: Instant,
    /// Whether the latest read was of the last page. The client may repeat it, or start over.
    is_complete: bool,
}

impl Copies {
    /// Reads from a copy, or from a new one if `copy` is 0.
    pub(super) async fn read(
        self,
        freeze: Port<Freeze>,
        shard: ShardId,
        copy: u64,
        revision: Revision,
        read: impl FnOnce(&Frozen) -> Outcome + Send + 'static,
    ) -> Result<Answer, ServerError> {
        let (copy, store) = match copy {
            0 => self.take(freeze, shard, revision).await?,
            copy => (copy, self.find(shard, copy)?),
        };
        // Reading a page takes milliseconds, which would delay the other actors of this thread.
        let read = spawn_blocking(move || read(&store)).await;
        let reply =
            read.map_err(|error| ServerError::Invalid(format!("the copy cannot be read: {error}")))?;
        let reply = reply.map_err(ServerError::of_store)?;
        if let Some(read) = self.0.lock().get_mut(&copy) {
            read.is_complete = matches!(&reply.result, OpResult::Records { next, .. } if next.is_empty());
        }
        Ok(Answer::Admin(Box::new(AdminReply::Backup { copy, reply })))
    }

    async fn take(
        &self,
        freeze: Port<Freeze>,
        shard: ShardId,
        revision: Revision,
    ) -> Result<(u64, Arc<Frozen>), ServerError> {
        // A backup of many shards takes one copy after the other.
        self.drop_unused();
        let busy = |limit: &str| ServerError::Busy { limit: limit.to_owned() };
        if self.0.lock().len() >= MAX_COPIES {
            return Err(busy("concurrent backups"));
        }
        let frozen =
            freeze.ask(Freeze, TIMEOUT).await.map_err(|_| busy("backups while the replica restarts"))?;
        if frozen.revision() < revision {
            return Err(busy("backups while the replica lags behind"));
        }
        let (number, store) = (fastrand::u64(1..), Arc::new(frozen));
        let copy = Copy { shard, store: store.clone(), read_at: Instant::now(), is_complete: false };
        self.0.lock().insert(number, copy);
        Ok((number, store))
    }

    fn find(&self, shard: ShardId, number: u64) -> Result<Arc<Frozen>, ServerError> {
        let mut copies = self.0.lock();
        let known = copies.get_mut(&number).filter(|copy| copy.shard == shard);
        let gone = "the copy no longer exists: the node was restarted, or the backup paused for a minute";
        let copy = known.ok_or_else(|| ServerError::Invalid(gone.to_owned()))?;
        copy.read_at = Instant::now();
        Ok(copy.store.clone())
    }

    pub(super) fn drop_unused(&self) {
        let old: Vec<Copy> = self
            .0
            .lock()
            .extract_if(.., |_, copy| copy.is_complete || copy.read_at.elapsed() >= KEEP_FOR)
            .map(|(_, copy)| copy)
            .collect();
        if !old.is_empty() {
            // Dropping a large copy takes a while.
            drop(spawn_blocking(move || drop(old)));
        }
    }
}
