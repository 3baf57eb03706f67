//! The MapReduce jobs in the store of group 1.
//!
//! Today's coordinator cannot continue them, because they lack the versions of their input files and the checksums of
//! their output. It lists them as unreadable, and keeps their files until they are cancelled.

use std::collections::BTreeMap;

use quorate_logic::messagepack;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::store::Store;

/// The keys of a job are this, its number with ten digits, and `/head`, `/plan/N` or `/log/N`.
const PREFIX: &[u8] = b"_quorate/mapreduce/job/";

/// A record in the log of a job.
#[derive(Deserialize)]
enum Event {
    Started(IgnoredAny),
    Done(IgnoredAny),
    Failed(IgnoredAny),
    Lost(IgnoredAny),
    Reopened(IgnoredAny),
    Cancelled,
    Collected,
}

/// Deletes the jobs that were collected or cancelled, of which only the history is left. Returns the other jobs.
pub fn forget_closed_jobs(store: &mut Store) -> Vec<u64> {
    let mut is_closed = BTreeMap::new();
    for (key, row) in &store.rows {
        let Some((job, name)) = parse(key) else { continue };
        let closed = is_closed.entry(job).or_insert(false);
        if name.starts_with(b"/log/") {
            let events: Vec<(u64, Event)> = messagepack::from_slice(&row.value).unwrap_or_default();
            *closed |= events.iter().any(|(_, event)| matches!(event, Event::Cancelled | Event::Collected));
        }
    }
    store.rows.retain(|key, _| parse(key).is_none_or(|(job, _)| !is_closed[&job]));
    is_closed.into_iter().filter(|(_, closed)| !closed).map(|(job, _)| job).collect()
}

/// Returns the job of a key, and the rest of the key.
fn parse(key: &[u8]) -> Option<(u64, &[u8])> {
    let (number, name) = key.strip_prefix(PREFIX)?.split_at_checked(10)?;
    Some((std::str::from_utf8(number).ok()?.parse().ok()?, name))
}
