//! What an operator can learn about machines without their code.

use serde::Serialize;

use super::error::Reason;
use super::format::{self, ENTRY_OVERHEAD_BYTES, Entry, Flag, Keys, Log};
use super::store::{Failure, Store};
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::Range;

/// A machine as the store has it.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Summary {
    pub name: String,
    /// `None` if only release 0.3.0 has written to it.
    #[serde(rename = "type")]
    pub identity: Option<String>,
    pub version: u32,
    pub position: u64,
    pub time_ms: u64,
    /// The entries after the snapshot.
    pub log_entries: u64,
    pub log_bytes: u64,
    pub snapshot_position: Option<u64>,
    pub snapshot_bytes: u64,
    pub is_writing_snapshot: bool,
    /// Whether an attempt since the last snapshot has failed or was abandoned.
    pub has_failed_snapshot: bool,
    /// Whether a copy has reported that its overdue snapshot would erase data.
    pub has_blocked_snapshots: bool,
    /// Why its keys cannot be read. The other fields are then empty.
    pub damage: Option<String>,
}

/// Returns the sorted names of the machines that begin with a prefix. It lists all keys with that prefix.
pub(crate) async fn names(client: &Client, prefix: &str) -> Result<Vec<String>, ClerkError> {
    let mut names = Vec::new();
    let mut pages = client.non_atomic().pages(Range { keys_only: true, ..Range::prefix(prefix) });
    while let Some(records) = pages.next().await? {
        names.extend(records.iter().filter_map(|record| Keys::name_in_head(&record.key)).map(str::to_owned));
    }
    names.sort_unstable();
    Ok(names)
}

/// Returns `None` if the machine does not exist. Damage to the snapshot is found only if `reads_snapshot` is set.
pub(crate) async fn summary(
    client: &Client,
    name: &str,
    reads_snapshot: bool,
) -> Result<Option<Summary>, ClerkError> {
    let store = Store::new(client, name)?;
    let read = async {
        let log = store.log().await?;
        if reads_snapshot {
            store.read_snapshot(&log.marks).await?;
        }
        Ok(log)
    };
    let summary = match read.await {
        Ok(log) if log.marks.head == 0 => return Ok(None),
        Ok(log) => summarize(&log),
        Err(Failure::Stop(reason)) => Err(reason),
        Err(Failure::Store(error)) => return Err(error),
    };
    let summary =
        summary.unwrap_or_else(|reason| Summary { damage: Some(reason.to_string()), ..Summary::default() });
    Ok(Some(Summary { name: name.to_owned(), ..summary }))
}

fn summarize(log: &Log) -> Result<Summary, Reason> {
    let marks = &log.marks;
    let progress = marks.manifest.progress;
    let mut summary = Summary {
        identity: marks.description.as_ref().map(|description| description.identity.text()),
        version: progress.version,
        position: progress.position,
        time_ms: progress.time_ms,
        snapshot_position: (marks.manifest_revision > 0).then_some(progress.position),
        snapshot_bytes: marks.manifest.bytes,
        is_writing_snapshot: marks.is_claimed,
        has_failed_snapshot: marks.segment.saturating_sub(marks.manifest.segment)
            > u64::from(marks.is_claimed),
        has_blocked_snapshots: marks.has(Flag::Blocked) && !marks.has(Flag::MayDrop),
        ..Summary::default()
    };
    for stored in log.after(progress.entries) {
        let entry: Entry<&[u8]> = format::decode("an entry of the log", &stored.bytes)?;
        if summary.position == 0 || entry.commands.contains(&None) {
            summary.version = summary.version.max(entry.version);
        }
        summary.position = summary.position.saturating_add(entry.commands.len() as u64);
        summary.time_ms = summary.time_ms.max(entry.time_ms);
        summary.log_entries += 1;
        summary.log_bytes += stored.bytes.len() as u64 + ENTRY_OVERHEAD_BYTES;
    }
    Ok(summary)
}

/// Lets the next snapshot erase the data that its writer does not know. Returns false if no snapshot is blocked.
pub(crate) async fn drop_unknown(client: &Client, name: &str) -> Result<bool, ClerkError> {
    let store = Store::new(client, name)?;
    match store.log().await {
        Ok(log) if log.marks.has(Flag::Blocked) => store.set_flag(&log.marks, Flag::MayDrop).await,
        Err(Failure::Store(error)) => Err(error),
        Ok(_) | Err(Failure::Stop(_)) => Ok(false),
    }
}

/// Deletes all keys of a machine at once, and returns their number.
pub(crate) async fn delete(client: &Client, name: &str) -> Result<u64, ClerkError> {
    client.delete_range(Store::new(client, name)?.keys.all()).await
}
