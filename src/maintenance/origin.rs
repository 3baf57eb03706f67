//! Which cluster a backup or a line of an archive belongs to. All commands that compare files with each other, or with
//! a cluster, decide by this.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{CatalogChange, ClusterMap, Identity, Source};
use crate::logic::features::IDENTITY;
use crate::logic::is_default;

/// How long a node may take to learn the ID. One that has just joined has not received it yet.
const ID_TIMEOUT: Duration = Duration::from_secs(1);
const ID_INTERVAL: Duration = Duration::from_millis(50);

/// A cluster, as a file records it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Origin {
    /// The name of the cluster.
    pub cluster: String,
    #[serde(skip_serializing_if = "is_default")]
    pub identity: Identity,
    /// The IDs of the members' data directories, and the last recovery. They stand in for an ID that a file lacks.
    pub stores: BTreeSet<u64>,
    pub recovery: u64,
}

impl Origin {
    /// Asks the cluster that has this map.
    pub(crate) async fn of(client: &Client, map: &ClusterMap) -> Result<Origin, ClerkError> {
        let began = Instant::now();
        let mut identity = client.identity().await?;
        while identity.id().is_none() && map.level >= IDENTITY && began.elapsed() < ID_TIMEOUT {
            sleep(ID_INTERVAL).await;
            identity = client.identity().await?;
        }
        Ok(Origin {
            cluster: map.cluster.clone(),
            identity,
            stores: map.members().map(|(_, member)| member.store).filter(|store| *store != 0).collect(),
            recovery: map.recovery,
        })
    }

    /// Whether both are known to be one cluster: they have the same ID or, if one has none, share a data directory.
    pub(crate) fn is_same(&self, other: &Origin) -> bool {
        match self.identity.id().zip(other.identity.id()) {
            Some((own, other)) => own == other,
            None => self.recovery == other.recovery && !self.stores.is_disjoint(&other.stores),
        }
    }

    /// Whether the data of this cluster can have come from `earlier`. Without both IDs, nothing speaks against that.
    pub(crate) fn may_descend_from(&self, earlier: &Origin) -> bool {
        let ids = self.identity.id().zip(earlier.identity.id());
        ids.is_none_or(|(own, earlier)| own == earlier || self.identity.ancestors().contains(&earlier))
    }
}

/// Records in the cluster what it is filled from, if its feature level allows that.
pub(super) async fn note_source(client: &Client, source: Source) -> Result<(), ClerkError> {
    if client.cluster_at(u64::MAX).await?.level >= IDENTITY {
        client.change_catalog(fastrand::u64(1..), CatalogChange::NoteSource(Box::new(source))).await?;
    }
    Ok(())
}
