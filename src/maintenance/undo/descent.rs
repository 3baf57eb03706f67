//! Determines whether a line of an archive contains the past of a given cluster. Keys and revisions are no proof: two
//! clusters that were filled by the same script have identical keys and revisions.

use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Audit, AuditPage, Revision, Revisions};
use crate::maintenance::archive::{About, Line, Point, claim, is_rebuilt_from};
use crate::messages::backup::date_of;

/// How a cluster descends from a line.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Descent {
    /// The cluster wrote the line.
    Same,
    /// The cluster was restored from the line, to a state within the second that ends at this time.
    Restored { unix_ms: u64 },
}

/// Converts a permission error to `None`.
fn if_allowed<T>(result: Result<T, ClerkError>) -> Result<Option<T>, ClerkError> {
    match result {
        Err(ClerkError::PermissionDenied(_)) => Ok(None),
        result => result.map(Some),
    }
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
        let backup = if_allowed(client.load_status(ShardId(1)).await)?.map_or(0, |load| load.backup);
        let end_ms = line.index.runs.last().map_or(0, |run| run.to.unix_ms);
        if let Some(unix_ms) = date_of(backup).filter(|it| *it <= end_ms && is_rebuilt_from(backup, line)) {
            return Ok(Some(Descent::Restored { unix_ms: unix_ms + 999 }));
        }
        if client.sharding().await?.all().count() != last.shards.len() {
            return Ok(None);
        }
        let mut is_shown = false;
        for (shard, id) in last.shards.iter().zip(1..).filter(|(shard, _)| shard.label_ms != 0) {
            let found_ms = match page_at(client, ShardId(id), shard.revision).await {
                Ok(page) if page.oldest > shard.revision => continue,
                Ok(page) if page.oldest == shard.revision => page.since_ms.and_then(|it| it.checked_sub(1)),
                Ok(page) => page.entries.first().and_then(|entry| Some(entry.label.as_ref()?.unix_ms)),
                Err(ClerkError::FutureRevision { .. }) => None,
                Err(ClerkError::PermissionDenied(_)) => break,
                Err(error) => return Err(error),
            };
            // The histories differ. That can happen even on the same machines, if all their disks were rolled back.
            if found_ms != Some(shard.label_ms) {
                return Ok(None);
            }
            is_shown = true;
        }
        if !is_shown && let Some(map) = if_allowed(client.cluster_at(u64::MAX).await)? {
            is_shown = map.members().any(|(_, member)| about.stores.contains(&member.store));
        }
        if !is_shown && let Some(claims) = if_allowed(claim::all(client).await)? {
            is_shown = claims.iter().any(|(_, claim)| claim.line == line.name);
        }
        Ok(is_shown.then_some(Descent::Same))
    }

    /// Whether a shard's history continues the line without a hole. The history contains the changes after `oldest`,
    /// and the line was read up to `reached`.
    pub(super) async fn is_continued(
        self,
        client: &Client,
        shard: ShardId,
        reached: Revision,
        oldest: Revision,
    ) -> Result<bool, ClerkError> {
        if self == Descent::Same {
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
