//! Reads the cluster's identity for the label of a backup, and records verified backups in the cluster.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::series::Identity;
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{CatalogChange, ClusterMap, MAP_KEY};
use crate::logic::kv::op::Range;
use crate::logic::messagepack;
use crate::messages::client::Consistency;
use crate::node::monitoring::cluster_status::{ask_statuses, shards};

/// The timeout for the system shard. It is short because the backup itself needs only the data shards.
const SYSTEM_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the identity that distinguishes this cluster from others with the same name.
pub(crate) async fn identity(client: &Client) -> Result<Identity, ClerkError> {
    let map = client.await_cluster().await?;
    // Log time starts at 0 and pauses while the cluster is down, so it is a lower bound of the cluster's age.
    let asked = ask_statuses(&client.failing_fast(), &map).await;
    let age_ms = shards(&asked).iter().map(|(_, replica)| replica.time_ms).max().unwrap_or(0);
    Ok(Identity {
        stores: map.members().map(|(_, member)| member.store).filter(|store| *store != 0).collect(),
        former_stores: former_stores(client, &map).await,
        recovery: map.recovery,
        age: age_ms / 1000,
        is_stale: client.reads_stale(),
    })
}

/// Returns the IDs of the cluster's past data directories. A healed node keeps its node ID, so only earlier cluster
/// maps name its old directory. Backups do not contain those maps, so a restored cluster does not inherit them.
///
/// If the maps cannot be read, the cluster may fail to recognize its own backups, and then deletes none.
async fn former_stores(client: &Client, map: &ClusterMap) -> BTreeSet<u64> {
    let removed = map.nodes.values().filter(|member| member.removed);
    let mut stores: BTreeSet<u64> = removed.map(|member| member.store).collect();
    let system = client.with_shard(map.system_shard()).with_consistency(Consistency::Stale);
    let mut pages = system.with_deadline(SYSTEM_TIMEOUT).pages(Range::prefix(format!("{MAP_KEY}/")));
    while let Ok(Some(records)) = pages.next().await {
        let maps =
            records.iter().filter_map(|record| messagepack::from_slice::<ClusterMap>(&record.value).ok());
        stores.extend(maps.flat_map(|map| map.nodes.into_values()).map(|member| member.store));
    }
    stores.remove(&0);
    stores
}

/// Records in the cluster that the backup taken at `date` is verified.
pub(crate) async fn note(client: &Client, date: SystemTime) -> Result<(), ClerkError> {
    let client = client.with_deadline(SYSTEM_TIMEOUT);
    let unix_ms = date.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    client.change_catalog(fastrand::u64(1..), CatalogChange::NoteBackup { unix_ms }).await?;
    Ok(())
}
