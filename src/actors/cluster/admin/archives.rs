//! Reads the progress that archive followers (`quorate backup --follow`) record in the store.
//!
//! The records come from this node's own replica, so a status request needs neither a leader nor permission to read
//! these keys.

use serde::Deserialize;

use super::{ShardPorts, TIMEOUT};
use crate::logic::kv::op::{OpResult, Range, Record};
use crate::messages::admin::{ARCHIVE_KEYS, ArchiveStatus};
use crate::messages::shard::Freeze;

/// Administrators can write anything to the archive keys, so these limits keep the status and the metric labels small.
const MAX_ARCHIVES: u32 = 64;
const MAX_READ_BYTES: u32 = 256 << 10;
const MAX_ID_BYTES: usize = 32;
const MAX_PLACE_CHARS: usize = 256;

/// The fields of an archive follower's record that the status shows.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Noted {
    place: String,
    follower: String,
    saved_unix_ms: Option<u64>,
    interval_ms: u64,
}

/// Returns the archives in the store of a shard, or `None` if the store does not answer.
pub(super) async fn read(ports: &ShardPorts) -> Option<Vec<ArchiveStatus>> {
    let store = ports.freeze.ask(Freeze, TIMEOUT).await.ok()?;
    let range = Range { max_keys: MAX_ARCHIVES, max_bytes: MAX_READ_BYTES, ..Range::prefix(ARCHIVE_KEYS) };
    let OpResult::Records { records, .. } = store.range(&range).result else {
        unreachable!("a range returns records")
    };
    Some(records.iter().filter_map(parse).collect())
}

/// Returns `None` for a key that is not a valid archive record. IDs are alphanumeric, so they need no quoting in a
/// command or a metric label.
fn parse(record: &Record) -> Option<ArchiveStatus> {
    let id = str::from_utf8(record.key.strip_prefix(ARCHIVE_KEYS.as_bytes())?).ok()?;
    if !(1..=MAX_ID_BYTES).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return None;
    }
    // A record that cannot be read must not look like a retired archive.
    let noted: Noted = serde_json::from_slice(&record.value).unwrap_or_default();
    Some(ArchiveStatus {
        id: id.to_owned(),
        place: noted.place.chars().take(MAX_PLACE_CHARS).collect(),
        is_released: noted.follower.is_empty(),
        saved_unix_ms: noted.saved_unix_ms,
        interval_ms: noted.interval_ms,
    })
}
