//! The *claim*: a key in the cluster that records which follower writes an archive, and how far it has got.
//!
//! The key is reserved, so its updates consume no revision and never reach the archive or a backup. Unlike a lock, it
//! also does not block a restore into a new cluster. The claim only avoids duplicate work: two active followers are
//! safe.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::ArchiveError;
use crate::client::{Client, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Op, OpResult, Range, Txn, Version};
pub(crate) use crate::messages::admin::ARCHIVE_KEYS;

/// How often the active follower renews the claim.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);

/// A standby follower takes over once the claim has not changed for this long.
const TAKEOVER: Duration = Duration::from_secs(5);

/// The value of a key below [`ARCHIVE_KEYS`], as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ArchiveClaim {
    /// The path or the URL of the archive.
    pub place: String,
    /// The random ID of the active follower. Empty after a clean stop.
    pub follower: String,
    /// The name of the line that is being written.
    pub line: String,
    /// A digest of the cluster's restores and recoveries, taken when the line began.
    pub origin: String,
    /// The time up to which all changes can be restored, in milliseconds since 1970. It also advances while the cluster
    /// is idle.
    pub saved_unix_ms: Option<u64>,
    /// The path of the last file of changes. A standby that lacks it has a copy of the archive.
    pub last_file: String,
    /// The time between two files of changes.
    pub interval_ms: u64,
    /// The *pruning clock*: the total time for which followers have been active. Retention is measured with it, so that
    /// a wrong wall clock cannot expire files.
    pub followed_ms: u64,
}

/// Returns the claims of all archives of the cluster, each with its key.
pub(crate) async fn all(client: &Client) -> Result<Vec<(String, ArchiveClaim)>, ClerkError> {
    // A plain range read omits reserved keys.
    let listing = Txn { then: vec![Op::Range(Range::prefix(ARCHIVE_KEYS))], ..Txn::default() };
    let OpResult::Txn { results, .. } = client.read(Op::Txn(Box::new(listing))).await?.result else {
        return Err(unexpected_response());
    };
    let [OpResult::Records { records, .. }] = &results[..] else { return Err(unexpected_response()) };
    let claims = records.iter().filter_map(|record| {
        Some((String::from_utf8(record.key.to_vec()).ok()?, serde_json::from_slice(&record.value).ok()?))
    });
    Ok(claims.collect())
}

/// One follower's handle on the claim of an archive.
#[derive(Clone)]
pub(super) struct Claimant {
    client: Client,
    key: String,
    pub id: String,
}

impl Claimant {
    /// `archive` is the ID stored in the archive, so that all paths to one directory lead to the same claim.
    pub(super) fn new(client: Client, archive: &str) -> Claimant {
        Claimant {
            client,
            key: format!("{ARCHIVE_KEYS}{archive}"),
            id: format!("{:016x}", fastrand::u64(..)),
        }
    }

    pub(super) async fn read(&self) -> Result<(Version, ArchiveClaim), ClerkError> {
        let record = self.client.get(self.key.clone()).await?;
        let claim = record.as_ref().and_then(|record| serde_json::from_slice(&record.value).ok());
        Ok((record.map_or(0, |record| record.version), claim.unwrap_or_default()))
    }

    /// Writes the claim if it still has `version`. Returns whether it was written.
    async fn write(&self, claim: &ArchiveClaim, version: Version) -> Result<bool, ClerkError> {
        let value = serde_json::to_vec(claim).expect("plain data can be serialized");
        match self.client.put_if(self.key.clone(), value, version).await {
            Err(ClerkError::VersionMismatch { .. } | ClerkError::NotFound { .. }) => Ok(false),
            written => written.map(|_| true),
        }
    }

    /// Waits until no other follower is active, and takes the claim. Calls `waits` while another follower holds it.
    /// `probe` must succeed first, because a follower that cannot reach the archive would only displace another.
    pub(super) async fn acquire(
        &self,
        place: &str,
        interval: Duration,
        waits: impl Fn(),
        probe: impl AsyncFn() -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let mut seen = None;
        loop {
            let (version, claim) = self.read().await?;
            let (_, since) =
                *seen.insert(seen.filter(|(it, _)| *it == version).unwrap_or((version, Instant::now())));
            if claim.follower.is_empty() || claim.follower == self.id || since.elapsed() >= TAKEOVER {
                probe().await?;
                let interval_ms = interval.as_millis() as u64;
                let own =
                    ArchiveClaim { follower: self.id.clone(), place: place.to_owned(), interval_ms, ..claim };
                if self.write(&own, version).await? {
                    return Ok(());
                }
            } else {
                waits();
                sleep(HEARTBEAT / 2).await;
            }
        }
    }

    /// Returns the claim if this follower holds it.
    pub(super) async fn own(&self) -> Result<Option<ArchiveClaim>, ClerkError> {
        Ok(Some(self.read().await?.1).filter(|claim| claim.follower == self.id))
    }

    /// Applies `change` to the claim if this follower holds it, and returns whether it does.
    pub(super) async fn update(&self, change: impl Fn(&mut ArchiveClaim)) -> Result<bool, ClerkError> {
        loop {
            let (version, mut claim) = self.read().await?;
            if claim.follower != self.id {
                return Ok(false);
            }
            change(&mut claim);
            if self.write(&claim, version).await? {
                return Ok(true);
            }
        }
    }
}
