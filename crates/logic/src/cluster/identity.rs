//! The identity of a cluster's data. Names, addresses and revisions repeat when a cluster is founded again, so cursors,
//! backups and archives record this instead.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::op::Revision;

/// The number of ancestors that a cluster remembers.
const MAX_ANCESTORS: usize = 16;

/// Which data a cluster has, and where it came from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Identity {
    /// A random number, which only a recovery changes; 0 below the feature level that introduces it.
    pub id: u64,
    /// What the cluster was last filled from, if it did not begin empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
}

/// What a cluster was restored, recovered or imported from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    /// The ID of that cluster, and then those that it descends from. Empty for etcd, and for a file without an ID.
    pub ids: Vec<u64>,
    /// The revisions of its shards.
    pub revisions: Vec<Revision>,
    /// For a state of an archive: the name of its line, and its time in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archived: Option<(String, u64)>,
}

impl Identity {
    /// Returns the ID, if there is one.
    pub fn id(&self) -> Option<u64> {
        Some(self.id).filter(|id| *id != 0)
    }

    /// Returns the IDs of the clusters that this one descends from, the nearest first.
    pub fn ancestors(&self) -> &[u64] {
        self.source.as_ref().map_or(&[], |source| &source.ids)
    }

    /// Returns the source of a cluster that gets this one's data at these revisions.
    pub fn as_source(&self, revisions: Vec<Revision>) -> Source {
        let ids = self.id().into_iter().chain(self.ancestors().iter().copied()).take(MAX_ANCESTORS);
        Source { ids: ids.collect(), revisions, archived: None }
    }

    /// Returns the identity after the recovery at this time, which may have lost writes.
    pub fn recovered(&self, time_us: u64, revisions: Vec<Revision>) -> Identity {
        let Some(id) = self.id() else { return self.clone() };
        Identity { id: id_after(id, time_us), source: Some(self.as_source(revisions)) }
    }
}

/// Returns the ID that follows from a random number and the time of the last recovery.
pub(super) fn id_after(random: u64, recovery: u64) -> u64 {
    xxh3_64([random, recovery].map(u64::to_le_bytes).as_flattened()).max(1)
}

impl Source {
    /// Whether it is small enough for the catalog of a cluster.
    pub(super) fn is_plausible(&self) -> bool {
        self.ids.len() <= MAX_ANCESTORS
            && self.revisions.len() <= 4096
            && self.archived.as_ref().is_none_or(|(line, _)| line.len() <= 64)
    }
}
