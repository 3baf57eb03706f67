//! The providers of a name, as the store lists them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::Reason;
use super::names::{Folder, Name};
use crate::client::{Client, LeaseId, ListAndWatch, Record, Revision, Update, WatchOptions};
use crate::logic::clerk_error::ClerkError;
use crate::logic::messagepack;

/// The providers are listed again this often. A watch alone would not notice that another cluster, with lower
/// revisions, has taken over the addresses of the nodes.
const LISTING_INTERVAL: Duration = Duration::from_secs(10);

/// The value of the key of a provider.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Contact {
    pub address: String,
    pub public_key: Bytes,
    /// Tells the actors of one bridge apart.
    pub offer: u64,
}

/// One provider of a name. A process that registers again, for example after its lease has ended, is another member.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// The revision that created its key.
    pub(super) created: Revision,
    pub(super) lease: LeaseId,
    pub(super) contact: Contact,
}

impl Member {
    /// Returns the address at which its process listens.
    pub fn address(&self) -> &str {
        &self.contact.address
    }

    pub(super) fn of(folder: &Folder, record: &Record) -> Option<Member> {
        let lease = folder.lease_of(record)?;
        Some(Member { created: record.created, lease, contact: messagepack::from_slice(&record.value).ok()? })
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("address", &self.address()).field("lease", &self.lease).finish()
    }
}

/// The providers of a name at one revision, oldest first.
pub(super) struct Listing {
    pub members: Vec<Member>,
    pub revision: Revision,
}

/// Follows the providers of a name; see [`Bridge::members`](super::Bridge::members).
#[derive(Debug)]
pub struct Members {
    client: Client,
    folder: Folder,
    updates: ListAndWatch,
    relist_at: Instant,
    keys: BTreeMap<Bytes, Record>,
    last: Option<Vec<Member>>,
}

impl Members {
    pub(super) async fn follow(client: &Client, name: &Name) -> Result<Members, Reason> {
        name.check()?;
        let folder = name.providers();
        let updates = list_and_watch(client, &folder).await?;
        let relist_at = Instant::now() + LISTING_INTERVAL;
        Ok(Members { client: client.clone(), folder, updates, relist_at, keys: BTreeMap::new(), last: None })
    }

    /// Returns the current providers, oldest first, at the first call. Later calls wait until they have changed.
    /// Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`Reason::Denied`] if the user may no longer read the providers. While the cluster is unavailable, it waits.
    pub async fn next(&mut self) -> Result<Vec<Member>, Reason> {
        loop {
            let Listing { members, .. } = self.next_listing().await?;
            if self.last.as_ref() != Some(&members) {
                return Ok(self.last.insert(members).clone());
            }
        }
    }

    pub(super) async fn next_listing(&mut self) -> Result<Listing, Reason> {
        loop {
            let ended = || Reason::Store(ClerkError::Unavailable("the watch has ended".to_owned()));
            let Ok(update) = timeout_at(self.relist_at, self.updates.next()).await else {
                // While the cluster is unavailable, the old watch keeps waiting for it.
                if let Ok(updates) = list_and_watch(&self.client, &self.folder).await {
                    self.updates = updates;
                }
                self.relist_at = Instant::now() + LISTING_INTERVAL;
                continue;
            };
            let update = update.ok_or_else(ended)?.map_err(Reason::of)?;
            let is_complete = match &update {
                Update::Synced => true,
                Update::Changed(batch) => !batch.is_partial,
                Update::Reset | Update::Listed(_) => false,
            };
            update.apply(&mut self.keys);
            if is_complete {
                return Ok(self.listing());
            }
        }
    }

    fn listing(&self) -> Listing {
        let mut members: Vec<Member> =
            self.keys.values().filter_map(|record| Member::of(&self.folder, record)).collect();
        members.sort_unstable();
        let position = self.updates.cursor().and_then(|cursor| cursor.revisions().next());
        let (_, revision) = position.expect("a complete listing has the revision of its shard");
        Listing { members, revision }
    }
}

async fn list_and_watch(client: &Client, folder: &Folder) -> Result<ListAndWatch, Reason> {
    client.list_and_watch(WatchOptions::prefix(&*folder.0)).await.map_err(Reason::of)
}
