//! Restores a backup of format 3, with its versions, revisions and leases.

use std::collections::BTreeMap;
use std::io::Read;

use futures_util::future::try_join_all;

use super::{
    BackupError, Contents, MARKER, Reader, Summary, check_count, closed_shards, has_data, is_backup_id,
    misplaced_part, unused_revision, users,
};
use crate::client::{Client, Loader};
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{LeaseId, Lifetime, LoadedLease, Record, Revision};
use crate::messages::backup::Part;

/// More revisions than a cluster can be expected to have made since its last backup.
pub(crate) const REVISION_GAP: Revision = 1_000_000_000;

struct Restore {
    sharding: Sharding,
    /// The shards that an earlier attempt has not completed.
    loaders: BTreeMap<ShardId, Loader>,
    /// Whether the cluster has as many shards as the saved one. Otherwise the keys of a lease may be in several shards,
    /// and an old ID might name the lease of another client. So each shard gets leases with new IDs for its keys.
    keeps_ids: bool,
    /// If it has not, the leases of the current shard of the backup, and their new IDs.
    saved: BTreeMap<LeaseId, LoadedLease>,
    renamed: BTreeMap<(LeaseId, ShardId), LeaseId>,
    /// The number of the last new ID.
    last_lease: u64,
}

pub(super) async fn restore(
    client: &Client,
    mut reader: Reader<impl Read>,
    contents: &Contents,
    progress: &dyn Fn(u64),
) -> Result<Summary, BackupError> {
    let map = client.cluster().await?;
    let (sharding, first_lease) = (Sharding::new(map.shards), unused_revision());
    let filled = sharding.all().filter(|shard| contents.fills(sharding, *shard)).collect();
    let loaders = begin(client, &map.cluster, filled, reader.id).await?;
    let (saved, renamed) = (BTreeMap::new(), BTreeMap::new());
    let mut restore = Restore { sharding, loaders, keeps_ids: true, saved, renamed, last_lease: first_lease };
    let (mut summary, mut read, mut newest) = (Summary::default(), 0, 0);
    loop {
        match reader.part()? {
            Part::Begin { .. } | Part::Users(_) | Part::Roster(_) | Part::Records(_) => {
                return Err(misplaced_part());
            }
            Part::Shard { shards, revision } => {
                (restore.keeps_ids, newest) = (shards == map.shards, revision.max(newest));
                restore.saved.clear();
                restore.renamed.clear();
            }
            Part::Leases(leases) => restore.add_leases(leases).await?,
            Part::Keys(records) => {
                read += records.len() as u64;
                for record in records {
                    if record.key == MARKER && is_backup_id(&record.value) {
                        summary.warnings.push(super::HALF_RESTORED.to_owned());
                    } else {
                        restore.add_record(record).await?;
                        summary.keys += 1;
                    }
                }
                try_join_all(restore.loaders.values_mut().map(Loader::flush)).await?;
                progress(read);
            }
            Part::End { keys } => {
                check_count(read, keys)?;
                break;
            }
        }
    }
    if restore.last_lease > first_lease {
        let text =
            "the cluster has another number of shards, so leases have new IDs, and their keys will expire";
        summary.warnings.push(text.to_owned());
    }
    let mut after = unused_revision().max(restore.last_lease);
    if after <= newest {
        after = newest.saturating_add(REVISION_GAP);
        let text = "the clock of this machine is behind the revisions of the backup; the cluster \
                    continues 10^9 above them";
        summary.warnings.push(text.to_owned());
    }
    users::restore(client, &reader.users, &reader.roster, &mut summary).await?;
    try_join_all(restore.loaders.values_mut().map(Loader::flush)).await?;
    let open = async |client: &Client| {
        try_join_all(restore.loaders.into_values().map(|loader| loader.continued_by(client).open(after)))
            .await?;
        Ok::<_, BackupError>(closed_shards(client).await)
    };
    let closed =
        users::behind_logins(client, reader.roster.accounts.is_enabled, &mut summary.warnings, open).await?;
    summary.warnings.extend(closed);
    Ok(summary)
}

/// Checks all shards before it closes any, so that a refusal leaves the cluster as it was.
async fn begin(
    client: &Client,
    cluster: &str,
    filled: Vec<ShardId>,
    backup: u64,
) -> Result<BTreeMap<ShardId, Loader>, BackupError> {
    let statuses = try_join_all(filled.iter().map(|shard| client.load_status(*shard))).await?;
    let is_repeated = statuses.iter().any(|status| status.closed && status.backup == backup);
    let mut shards = Vec::new();
    for (shard, status) in filled.into_iter().zip(statuses) {
        if status.closed || !status.has_keys {
            shards.push(shard);
        // An attempt that was interrupted at its very end has opened some shards.
        } else if !is_repeated || status.backup != backup {
            return Err(has_data(cluster, &status.first_key));
        }
    }
    let loaders = try_join_all(shards.iter().map(|shard| client.begin_load(*shard, backup))).await?;
    Ok(shards.into_iter().zip(loaders).collect())
}

impl Restore {
    async fn add_leases(&mut self, leases: Vec<LoadedLease>) -> Result<(), BackupError> {
        for lease in leases {
            if !self.keeps_ids {
                self.saved.insert(lease.lease, lease);
            } else if let Some(loader) = self.loaders.get_mut(&lease.lease.shard) {
                loader.add_lease(lease).await?;
            }
        }
        Ok(())
    }

    async fn add_record(&mut self, mut record: Record) -> Result<(), BackupError> {
        let shard = self.sharding.shard_of(&record.key);
        let Some(loader) = self.loaders.get_mut(&shard) else { return Ok(()) };
        if let (Lifetime::Lease(lease), false) = (&mut record.lifetime, self.keeps_ids) {
            if !self.renamed.contains_key(&(*lease, shard)) {
                let mut new = self.saved.get(lease).ok_or_else(misplaced_part)?.clone();
                self.last_lease += 1;
                new.lease = LeaseId { shard, revision: self.last_lease };
                self.renamed.insert((*lease, shard), new.lease);
                loader.add_lease(new).await?;
            }
            *lease = self.renamed[&(*lease, shard)];
        }
        Ok(loader.add_record(record).await?)
    }
}
