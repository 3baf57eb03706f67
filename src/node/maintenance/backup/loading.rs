//! Restores a backup of format 3, with its versions, revisions and leases.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use xxhash_rust::xxh3::Xxh3;

use super::layout::{Layout, Placed, PortMove};
use super::{
    BackupError, Contents, MARKER, Reader, has_data, is_backup_id, misplaced_part, unused_revision, users,
};
use crate::client::{Client, Loader};
use crate::logic::cluster::ClusterMap;
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::limits::caps;
use crate::logic::kv::op::{Lifetime, Range, Record};
use crate::messages::admin::ShardStatus;
use crate::messages::backup::Part;
use crate::node::maintenance::load::{self, Summary};
use crate::node::monitoring::cluster_status::{ask_statuses, shards};

/// How to restore a backup.
pub(crate) struct Options {
    pub port_move: Option<PortMove>,
    /// Whether the backup is the copy of a read-only cluster. All keys are then read back and compared before any shard
    /// opens, and a shard that has opened with this copy is never loaded again.
    pub is_copy: bool,
}

/// A shard that an earlier attempt has not completed.
struct Filling {
    loader: Loader,
    /// The sum of the digests of the records that were added.
    digest: u128,
}

pub(super) async fn restore(
    client: &Client,
    mut reader: Reader<'_>,
    contents: &Contents,
    options: &Options,
    progress: &dyn Fn(u64),
) -> Result<Summary, BackupError> {
    let map = client.cluster().await?;
    let sharding = Sharding::new(map.shards);
    let ports = etcd_ports(&replicas(client, &map).await);
    let mut layout = Layout::new(sharding, &ports, options.port_move.clone(), unused_revision());
    let filled = sharding.all().filter(|shard| contents.fills(sharding, *shard)).collect();
    let mut fillings = begin(client, &map.cluster, filled, reader.id, options.is_copy).await?;
    let mut summary = Summary::default();
    let mut newest = 0;
    while let Some(part) = reader.next()? {
        match part {
            Part::Shard { shards, revision } => {
                newest = revision.max(newest);
                add(&mut fillings, sharding, layout.begin_shard(shards)?).await?;
            }
            Part::Leases(leases) => add(&mut fillings, sharding, layout.place_leases(leases)).await?,
            Part::Keys(mut records) => {
                if let Some(marker) =
                    records.iter().position(|it| it.key == MARKER && is_backup_id(&it.value))
                {
                    records.remove(marker);
                    summary.warnings.push(super::HALF_RESTORED.to_owned());
                }
                summary.keys += records.len() as u64;
                add(&mut fillings, sharding, layout.place_records(records)?).await?;
                try_join_all(fillings.values_mut().map(|it| it.loader.flush())).await?;
                progress(reader.keys);
            }
            _ => return Err(misplaced_part()),
        }
    }
    add(&mut fillings, sharding, layout.end_shard()).await?;
    summary.warnings.extend(warnings(&layout));
    if !options.is_copy && summary.keys > 0 && layout.saved_sharding.is_single() {
        let empty = ports.difference(&layout.effects.filled_ports).filter(|name| !name.is_empty());
        summary.warnings.extend(empty.map(|name| {
            format!(
                "the etcd port {name} has none of the keys; if the saved cluster had a port without a name, restore to \
                 a new cluster with `--port {name}`"
            )
        }));
    }
    let mut after = unused_revision().max(layout.last_lease);
    if after <= newest {
        after = newest.saturating_add(caps::REVISION_GAP);
        let text = "the clock of this machine is behind the revisions of the backup; the cluster \
                    continues 10^9 above them";
        summary.warnings.push(text.to_owned());
    }
    try_join_all(fillings.values_mut().map(|it| it.loader.flush())).await?;
    if options.is_copy {
        try_join_all(fillings.iter_mut().map(|(shard, filling)| filling.verify(*shard))).await?;
    }
    users::restore(client, &reader.users, &reader.roster, &mut summary).await?;
    let loaders = fillings.into_values().map(|filling| filling.loader).collect();
    load::open(client, loaders, after, reader.roster.accounts.is_enabled, &mut summary.warnings).await?;
    Ok(summary)
}

/// Returns the replicas of all nodes that answer.
pub(super) async fn replicas(client: &Client, map: &ClusterMap) -> Vec<ShardStatus> {
    let asked = ask_statuses(&client.failing_fast(), map).await;
    shards(&asked).into_iter().map(|(_, status)| status.clone()).collect()
}

/// Returns the names of the etcd ports.
pub(super) fn etcd_ports(replicas: &[ShardStatus]) -> BTreeSet<String> {
    replicas.iter().filter_map(|replica| replica.etcd_port.clone()).collect()
}

/// Returns what the owners of leases must know.
pub(super) fn warnings(layout: &Layout) -> Option<String> {
    (layout.effects.renamed_leases > 0).then(|| {
        "the cluster has another number of shards, so leases have new IDs, and their keys will expire; a lock stays \
         taken until then"
            .to_owned()
    })
}

/// Checks all shards before it closes any, so that a refusal leaves the cluster as it was.
async fn begin(
    client: &Client,
    cluster: &str,
    filled: Vec<ShardId>,
    backup: u64,
    is_copy: bool,
) -> Result<BTreeMap<ShardId, Filling>, BackupError> {
    let statuses = try_join_all(filled.iter().map(|shard| client.load_status(*shard))).await?;
    let is_repeated = statuses.iter().any(|status| status.closed && status.backup == backup);
    let mut shards = Vec::new();
    for (shard, status) in filled.into_iter().zip(statuses) {
        // An attempt that was interrupted at its very end has opened some shards.
        let has_opened = !status.closed && status.backup == backup;
        if has_opened && (is_copy || (is_repeated && status.has_keys)) {
            continue;
        }
        if load::is_occupied(&status) {
            return Err(has_data(cluster, &status.first_key));
        }
        shards.push(shard);
    }
    let loaders = try_join_all(shards.iter().map(|shard| client.begin_load(*shard, backup))).await?;
    Ok(shards.into_iter().zip(loaders.into_iter().map(|loader| Filling { loader, digest: 0 })).collect())
}

async fn add(
    fillings: &mut BTreeMap<ShardId, Filling>,
    sharding: Sharding,
    placed: Placed,
) -> Result<(), BackupError> {
    for lease in placed.leases {
        if let Some(filling) = fillings.get_mut(&lease.lease.shard) {
            filling.loader.add_lease(lease).await?;
        }
    }
    for record in placed.records {
        if let Some(filling) = fillings.get_mut(&sharding.shard_of(&record.key)) {
            filling.digest = filling.digest.wrapping_add(digest(&record));
            filling.loader.add_record(record).await?;
        }
    }
    Ok(())
}

impl Filling {
    /// Reads all keys back, and compares them with those that were added.
    async fn verify(&mut self, shard: ShardId) -> Result<(), BackupError> {
        let mut found = 0_u128;
        let mut rest = Some(Range::default());
        while let Some(records) = self.loader.read(&mut rest).await? {
            for record in &records {
                found = found.wrapping_add(digest(record));
            }
        }
        if found != self.digest {
            return Err(BackupError::Refused(format!(
                "the keys of {shard} differ from those that were copied, so the new cluster stays closed; with --port, \
                 check that no other key begins with the name of the port in braces"
            )));
        }
        Ok(())
    }
}

/// Returns a hash of all that a load keeps of a record. A time to live goes on running, so its length does not count.
fn digest(record: &Record) -> u128 {
    let lifetime = match record.lifetime {
        Lifetime::Forever => [0, 0],
        Lifetime::Ttl(_) => [1, 0],
        Lifetime::Lease(lease) => [2, lease.revision],
    };
    let numbers = [record.key.len() as u64, record.version, record.created, record.modified];
    let mut hasher = Xxh3::new();
    numbers.iter().chain(&lifetime).for_each(|number| hasher.update(&number.to_le_bytes()));
    hasher.update(&record.key);
    hasher.update(&record.value);
    hasher.digest128()
}
