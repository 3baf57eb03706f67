//! Determines whether a line of an archive contains the past of a given cluster.

use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Audit, AuditPage, Revision, Revisions};
use crate::maintenance::archive::{About, Line, Point};
use crate::maintenance::origin::Origin;

/// How a cluster descends from a line.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Descent {
    /// The cluster wrote the line.
    Same,
    /// The cluster was restored from the line, to the state of this time and these revisions.
    Restored { unix_ms: u64, revisions: Vec<Revision> },
}

/// Reads a change of any key with this revision.
async fn page_at(client: &Client, shard: ShardId, revision: Revision) -> Result<AuditPage, ClerkError> {
    let revisions = Revisions { min: revision, max: revision };
    let request = Audit { revisions, max_changes: 1, ..Audit::default() };
    let mut reader = client.with_shard(shard).audits(request).await?.remove(0);
    Ok(reader.next().await?.expect("a reader has a first page"))
}

impl Descent {
    /// Returns how the cluster descends from `line`, or `None` if it is unrelated or no relation can be proven. `last`
    /// is the line's last point.
    pub(super) async fn find(
        client: &Client,
        line: &Line,
        about: &About,
        last: &Point,
    ) -> Result<Option<Descent>, ClerkError> {
        let cluster = Origin::of(client, &client.await_cluster().await?).await?;
        if let Some((unix_ms, revisions)) = line.restored_state(&cluster) {
            return Ok(Some(Descent::Restored { unix_ms, revisions: revisions.to_vec() }));
        }
        if !cluster.is_same(&about.origin) || client.sharding().await?.all().count() != last.shards.len() {
            return Ok(None);
        }
        for (shard, id) in last.shards.iter().zip(1..).filter(|(shard, _)| shard.label_ms != 0) {
            let found_ms = match page_at(client, ShardId(id), shard.revision).await {
                Ok(page) if page.oldest > shard.revision => continue,
                Ok(page) if page.oldest == shard.revision => page.since_ms.and_then(|it| it.checked_sub(1)),
                Ok(page) => page.entries.first().and_then(|entry| Some(entry.label.as_ref()?.unix_ms)),
                Err(ClerkError::FutureRevision { .. }) => None,
                Err(ClerkError::PermissionDenied(_)) => break,
                Err(error) => return Err(error),
            };
            // The histories differ, because all disks were rolled back.
            if found_ms != Some(shard.label_ms) {
                return Ok(None);
            }
        }
        Ok(Some(Descent::Same))
    }

    /// Whether a change of the line has happened in the cluster.
    pub(super) fn includes(&self, shard: ShardId, revision: Revision) -> bool {
        match self {
            Descent::Same => true,
            Descent::Restored { revisions, .. } => {
                revisions.get(shard.0 as usize - 1).is_some_and(|it| revision <= *it)
            }
        }
    }

    /// Whether a shard's history continues the line without a hole. The history contains the changes after `oldest`,
    /// and the line was read up to `reached`.
    pub(super) async fn is_continued(
        &self,
        client: &Client,
        shard: ShardId,
        reached: Revision,
        oldest: Revision,
    ) -> Result<bool, ClerkError> {
        if *self == Descent::Same {
            return Ok(oldest <= reached);
        }
        // After a restore, a shard's history begins with an empty revision. A recovery has the same effect, so rule it
        // out.
        match page_at(client, shard, oldest + 1).await {
            Ok(page) if page.oldest == oldest && page.entries.is_empty() => {
                Ok(client.cluster_at(u64::MAX).await?.recovery == 0)
            }
            Ok(_) | Err(ClerkError::FutureRevision { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
