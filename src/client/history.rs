//! Who has changed a key, and when.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{Client, IntoBytes, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Audit, AuditEntry, AuditPage, Event, Op, OpResult, Range, Revision};

/// A change in the history of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyChange {
    /// The records before and after the change.
    pub event: Event,
    /// The time on the clock of the leader. `None` if the change is from before feature level 13.
    pub time: Option<SystemTime>,
    /// The user that has made the change, or the host of a client without a user. `None` for an expiry, for a change by
    /// the cluster itself, and if the change is from before feature level 13.
    pub by: Option<String>,
    /// Whether the key was deleted because it or its lease expired.
    pub is_expiry: bool,
}

impl KeyChange {
    fn of(AuditEntry { event, label, .. }: AuditEntry) -> KeyChange {
        KeyChange {
            event,
            time: label
                .as_ref()
                .and_then(|label| UNIX_EPOCH.checked_add(Duration::from_millis(label.unix_ms))),
            is_expiry: label.as_ref().is_some_and(|label| label.is_expiry),
            by: label.map(|label| label.by).filter(|by| !by.is_empty()),
        }
    }
}

impl Client {
    /// Returns the last `limit` changes of a key, the newest first. The history of a shard has a limited size, so older
    /// changes may be missing.
    ///
    /// # Errors
    /// See [`ClerkError`].
    ///
    /// ```no_run
    /// # async fn show(client: quorate::Client) -> Result<(), quorate::client::Error> {
    /// for change in client.history("app/db/host", 10).await? {
    ///     println!("{:?} {:?} {:?}", change.time, change.by, change.event.record.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn history<K>(
        &self,
        key: impl IntoBytes<K>,
        limit: usize,
    ) -> Result<Vec<KeyChange>, ClerkError> {
        let Range { start, end, .. } = Range::version_of(&key.into_bytes());
        let max_changes = u32::try_from(limit).unwrap_or(0);
        let mut changes = Vec::new();
        for mut audits in self.audits(Audit { start, end, max_changes, ..Audit::default() }).await? {
            while changes.len() < limit
                && let Some(page) = audits.next().await?
            {
                changes.extend(page.entries.into_iter().map(KeyChange::of));
            }
        }
        changes.truncate(limit);
        Ok(changes)
    }

    /// Returns a reader for each shard that may have keys of the request.
    pub(crate) async fn audits(&self, request: Audit) -> Result<Vec<Audits>, ClerkError> {
        let shards = self.shards_of_range(&Op::Audit(Box::new(request.clone()))).await?;
        let reader = |shard| Audits {
            client: self.with_shard(shard),
            shard,
            request: request.clone(),
            revision: 0,
            is_done: false,
        };
        Ok(shards.into_iter().map(reader).collect())
    }
}

/// Reads the changes of one shard page by page, the newest first.
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only commands read several shards"))]
pub(crate) struct Audits {
    client: Client,
    pub shard: ShardId,
    /// What is left to read.
    pub request: Audit,
    /// The revision of the shard when the last page was read.
    pub revision: Revision,
    is_done: bool,
}

impl Audits {
    pub(crate) async fn next(&mut self) -> Result<Option<AuditPage>, ClerkError> {
        if self.is_done {
            return Ok(None);
        }
        let reply = self.client.read(Op::Audit(Box::new(self.request.clone()))).await?;
        let OpResult::Audit(page) = reply.result else { return Err(unexpected_response()) };
        self.revision = reply.revision;
        match page.next {
            Some(next) => (self.request.revisions.max, self.request.skip) = next,
            None => self.is_done = true,
        }
        Ok(Some(*page))
    }

    /// Returns a page without changes, which only says how far back the history reaches.
    #[cfg(feature = "server")]
    pub(crate) async fn reach(&self) -> Result<AuditPage, ClerkError> {
        let mut none =
            Audit { start: self.request.start.clone(), end: self.request.end.clone(), ..Audit::default() };
        none.revisions.min = Revision::MAX;
        match self.client.read(Op::Audit(Box::new(none))).await?.result {
            OpResult::Audit(page) => Ok(*page),
            _ => Err(unexpected_response()),
        }
    }
}

/// Returns a change as commands and the HTTP API show it.
#[cfg(feature = "server")]
pub(crate) fn json_of_change(shard: ShardId, entry: &AuditEntry) -> serde_json::Value {
    let AuditEntry { event, label, .. } = entry;
    let op = match label {
        _ if !event.is_deletion() => "put",
        Some(label) if label.is_expiry => "expire",
        _ => "del",
    };
    serde_json::json!({
        "key": super::level::json_of_name(&event.record.key), "op": op, "shard": shard, "revision": event.revision(),
        "unix_ms": label.as_ref().map(|label| label.unix_ms),
        "by": label.as_ref().map(|label| &label.by).filter(|by| !by.is_empty()),
        "record": (!event.is_deletion()).then_some(&event.record), "previous": event.previous,
    })
}
