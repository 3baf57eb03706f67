//! The record that a cluster has of each archive: which follower works, and how far it has come.
//!
//! The key is reserved. So its changes take no revision and never reach the archive, no backup has it, and it does not
//! keep a restore from a new cluster, as a lock would. It only avoids duplicate work: two followers are safe.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::client::{Client, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Op, OpResult, Range, Txn, Version};
pub(crate) use crate::messages::admin::ARCHIVE_KEYS;

/// How often the follower at work writes the record.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);

/// Another follower takes over when it has seen the same record for this long.
const TAKEOVER: Duration = Duration::from_secs(5);

/// The value of a key below [`ARCHIVE_KEYS`], as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Claim {
    /// The path or the URL of the archive.
    pub place: String,
    /// A random ID of the follower at work. It is empty after a clean stop.
    pub follower: String,
    /// The name of the line, and a digest of the cluster's restores and recoveries when that line began.
    pub line: String,
    pub origin: String,
    /// The time up to which all changes can be restored, in milliseconds since 1970. It advances while none are made.
    pub saved_unix_ms: Option<u64>,
    /// The time between two files of changes.
    pub interval_ms: u64,
    /// The clock for pruning: how long followers have worked. No wall clock can advance it.
    pub followed_ms: u64,
}

/// Returns the records of all archives of the cluster, each with its key.
pub(crate) async fn all(client: &Client) -> Result<Vec<(String, Claim)>, ClerkError> {
    // A plain listing leaves them out.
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

/// The record of one archive, as one follower sees it.
#[derive(Clone)]
pub(super) struct Claimant {
    client: Client,
    key: String,
    pub id: String,
}

impl Claimant {
    /// `archive` is the ID in the store, so that all names of one directory lead to the same record.
    pub(super) fn new(client: Client, archive: &str) -> Claimant {
        Claimant {
            client,
            key: format!("{ARCHIVE_KEYS}{archive}"),
            id: format!("{:016x}", fastrand::u64(..)),
        }
    }

    async fn read(&self) -> Result<(Version, Claim), ClerkError> {
        let record = self.client.get(self.key.clone()).await?;
        let claim = record.as_ref().and_then(|record| serde_json::from_slice(&record.value).ok());
        Ok((record.map_or(0, |record| record.version), claim.unwrap_or_default()))
    }

    /// Returns whether the record still had this version.
    async fn write(&self, claim: &Claim, version: Version) -> Result<bool, ClerkError> {
        let value = serde_json::to_vec(claim).expect("plain data can be serialized");
        match self.client.put_if(self.key.clone(), value, version).await {
            Err(ClerkError::VersionMismatch { .. } | ClerkError::NotFound { .. }) => Ok(false),
            written => written.map(|_| true),
        }
    }

    /// Waits until no other follower works, and takes the record. `waits` is called if another follower has it.
    pub(super) async fn acquire(
        &self,
        place: &str,
        interval: Duration,
        waits: impl Fn(),
    ) -> Result<(), ClerkError> {
        let mut seen = None;
        loop {
            let (version, claim) = self.read().await?;
            let (_, since) =
                *seen.insert(seen.filter(|(it, _)| *it == version).unwrap_or((version, Instant::now())));
            if claim.follower.is_empty() || claim.follower == self.id || since.elapsed() >= TAKEOVER {
                let interval_ms = interval.as_millis() as u64;
                let own = Claim { follower: self.id.clone(), place: place.to_owned(), interval_ms, ..claim };
                if self.write(&own, version).await? {
                    return Ok(());
                }
            } else {
                waits();
                sleep(HEARTBEAT / 2).await;
            }
        }
    }

    /// Returns the record, if this follower has it.
    pub(super) async fn own(&self) -> Result<Option<Claim>, ClerkError> {
        Ok(Some(self.read().await?.1).filter(|claim| claim.follower == self.id))
    }

    /// Changes the record. Returns whether this follower has it.
    pub(super) async fn update(&self, change: impl Fn(&mut Claim)) -> Result<bool, ClerkError> {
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
