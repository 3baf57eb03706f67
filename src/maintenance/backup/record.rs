//! Records verified backups in the cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::CatalogChange;

/// The timeout for the system shard. It is short because the backup itself needs only the data shards.
const SYSTEM_TIMEOUT: Duration = Duration::from_secs(10);

/// Records in the cluster that the backup taken at `date` is verified.
pub(crate) async fn note(client: &Client, date: SystemTime) -> Result<(), ClerkError> {
    let client = client.with_deadline(SYSTEM_TIMEOUT);
    let unix_ms = date.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    client.change_catalog(fastrand::u64(1..), CatalogChange::NoteBackup { unix_ms }).await?;
    Ok(())
}
