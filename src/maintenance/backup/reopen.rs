//! Makes a cluster writable again. If a copy has replaced it, that copy is closed first.
//!
//! Each step can be repeated, and at no time do both clusters accept writes:
//!
//! 1. The shards of the copy that are still closed are emptied, which stops a command that is about to open them.
//! 2. Its other shards become read-only. If none of them was used until then, they are emptied and closed, too.
//! 3. The old shards forget their successor, unless a later attempt has announced itself, and accept writes.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::sleep;

use super::BackupError;
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, LoadStatus};
use crate::logic::kv::{Succession, Successor};
use crate::maintenance::revisions::{Calendar, after_copy};

/// How often a shard that does not become read-only is asked whether it has closed.
const CLOSED_INTERVAL: Duration = Duration::from_millis(200);

const USED: &str = "clients may have written keys or taken locks in the new cluster";

/// A cluster that is about to become writable.
pub(crate) struct Reopening<'a> {
    old: &'a Client,
    /// The shards that have a successor.
    replaced: Vec<(ShardId, Successor)>,
}

impl<'a> Reopening<'a> {
    /// Finds out whether the cluster was replaced.
    pub(crate) async fn begin(old: &'a Client) -> Result<Reopening<'a>, ClerkError> {
        // A shard that is down must not keep the others read-only. If it has a successor, it refuses the switch itself.
        let successor = async |shard| Some((shard, old.load_status(shard).await.ok()?.successor?));
        let replaced = join_all(old.sharding().await?.all().map(successor)).await;
        Ok(Reopening { old, replaced: replaced.into_iter().flatten().collect() })
    }

    pub(crate) fn successor(&self) -> Option<&Successor> {
        self.replaced.first().map(|(_, successor)| successor)
    }

    /// Empties and closes the successor, unless clients have used it, and makes the old cluster writable.
    pub(crate) async fn instead_of(self, new: &Client) -> Result<(), BackupError> {
        if let Some(successor) = self.successor() {
            retract(new, successor.copy).await?;
        }
        Ok(self.finish().await?)
    }

    /// Makes the old cluster writable, whatever has become of its successor.
    pub(crate) async fn regardless(self) -> Result<(), ClerkError> {
        if let Some(successor) = self.successor() {
            // The successor may have issued fencing tokens.
            let to = after_copy(successor.revision, Calendar::of(self.old).now_us());
            let raise = async |shard| self.old.with_shard(shard).write(Command::RaiseRevision { to }).await;
            try_join_all(self.old.sharding().await?.all().map(raise)).await?;
        }
        self.finish().await
    }

    async fn finish(&self) -> Result<(), ClerkError> {
        let reclaim = |(shard, successor): &(ShardId, Successor)| {
            self.old.hand_over(*shard, Succession::Reclaim { attempt: successor.attempt })
        };
        try_join_all(self.replaced.iter().map(reclaim)).await?;
        self.old.set_read_only(false).await
    }
}

/// Empties and closes all shards that have a copy, or else none that serves clients.
async fn retract(new: &Client, copy: u64) -> Result<(), BackupError> {
    let is_unused = |statuses: &[LoadStatus]| {
        statuses.iter().all(|status| status.closed || (status.backup == copy && status.unused))
    };
    let retract_all = async |shards: Vec<ShardId>| {
        try_join_all(shards.into_iter().map(|shard| new.hand_over(shard, Succession::Retract { copy }))).await
    };
    let statuses = new.load_statuses().await?;
    if !is_unused(&statuses) {
        // An interrupted attempt may have stopped the writes just after the first one.
        let is_stopped = statuses.iter().any(|status| status.read_only && status.successor.is_none());
        let note =
            if is_stopped { ", which is read-only until you run `quorate read-only off` on it" } else { "" };
        return Err(BackupError::Refused(format!("{USED}{note}")));
    }
    let shards_if = |condition: &dyn Fn(&LoadStatus) -> bool| -> Vec<ShardId> {
        (1..)
            .map(ShardId)
            .zip(&statuses)
            .filter(|(_, status)| condition(status))
            .map(|(shard, _)| shard)
            .collect()
    };
    retract_all(shards_if(&|status| status.closed && status.backup == copy)).await?;

    let open = shards_if(&|status| !status.closed);
    try_join_all(open.iter().map(|shard| stop_writes(new, *shard))).await?;
    if !is_unused(&new.load_statuses().await?) {
        new.set_read_only_at(open, false).await?;
        return Err(BackupError::Refused(USED.to_owned()));
    }
    retract_all(open).await?;
    Ok(())
}

/// Makes a shard read-only, unless it closes. The last request of an interrupted attempt may still close it, and the
/// switch would then wait until its timeout.
async fn stop_writes(new: &Client, shard: ShardId) -> Result<(), ClerkError> {
    let closing = async {
        loop {
            sleep(CLOSED_INTERVAL).await;
            if new.load_status(shard).await.is_ok_and(|status| status.closed) {
                return Ok(());
            }
        }
    };
    tokio::select! {
        biased;
        outcome = new.set_read_only_at(vec![shard], true) => outcome,
        outcome = closing => outcome,
    }
}
