//! Reads the keys of a backup, or of a snapshot in etcd's format, without a cluster.

use std::collections::BTreeMap;
use std::io::{self, Read};

use bytes::Bytes;
use quorate_etcd::files::snapshot::Snapshot;

use super::{BackupError, Reader, misplaced_part};
use crate::logic::etcd::keyspace::{Keyspace, record};
use crate::logic::kv::op::{Lifetime, Range, Record};
use crate::maintenance::spool::Spool;
use crate::messages::backup::{Part, SavedKey, date_of};
use crate::node::exit::Failure;

/// The changes of a snapshot are sorted in memory in batches of this size.
const BATCH_BYTES: usize = 16 << 20;

/// The records of a range.
pub(crate) struct Listed {
    pub records: Spool<Record>,
    /// When the file was written, in milliseconds since 1970, if it says so.
    pub unix_ms: Option<u64>,
    /// Whether the file is a snapshot in etcd's format, which does not name the port of its keys.
    pub is_from_etcd: bool,
}

/// Verifies the whole backup, and returns its records in `range`. Formats 1 and 2 store no versions or revisions, so
/// these fields are 0. `progress` receives the number of keys read so far.
pub(crate) fn list(
    from: Box<dyn Read + '_>,
    range: &Range,
    progress: &dyn Fn(u64),
) -> Result<Listed, BackupError> {
    let mut reader = Reader::new(from)?;
    let mut spool = Spool::new();
    while let Some(part) = reader.next()? {
        let records = match part {
            Part::Shard { .. } | Part::Leases(_) if reader.has_revisions => continue,
            Part::Keys(records) if reader.has_revisions => records,
            Part::Records(saved) if !reader.has_revisions => saved.into_iter().map(record_of).collect(),
            _ => return Err(misplaced_part()),
        };
        for record in records.iter().filter(|record| contains(range, &record.key)) {
            spool.push(&record.key, record).map_err(unsortable)?;
        }
        progress(reader.keys);
    }
    Ok(Listed { records: spool, unix_ms: date_of(reader.id), is_from_etcd: false })
}

/// Like [`list`], but for a snapshot in etcd's format whose keys belong to `port`.
pub(crate) fn list_snapshot(
    snapshot: &mut Snapshot<'_>,
    port: &Keyspace,
    range: &Range,
) -> Result<Listed, Failure> {
    let failed = |error| Failure::unavailable(unsortable(error).to_string());
    let mut replay = Replay::new(BATCH_BYTES);
    let mut cursor = snapshot.changes()?;
    while let Some(change) = snapshot.next_change(&mut cursor)? {
        let change = record(port, change);
        if contains(range, &change.key) {
            replay.add(change).map_err(failed)?;
        }
    }
    Ok(Listed { records: replay.finish().map_err(failed)?, unix_ms: None, is_from_etcd: true })
}

fn contains(range: &Range, key: &Bytes) -> bool {
    *key >= range.start && (range.end.is_empty() || *key < range.end)
}

fn unsortable(error: io::Error) -> BackupError {
    BackupError::Io("sort", error)
}

fn record_of(SavedKey(key, value, ttl_ms): SavedKey) -> Record {
    let lifetime = if ttl_ms == 0 { Lifetime::Forever } else { Lifetime::Ttl(ttl_ms) };
    Record { key, value, lifetime, ..Record::default() }
}

/// Replays changes in revision order, and produces the resulting records in key order.
struct Replay {
    batch: BTreeMap<Bytes, Record>,
    bytes: usize,
    max_bytes: usize,
    /// The earlier batches. It yields the changes of one key in the order in which they were added.
    sorted: Spool<Record>,
}

impl Replay {
    fn new(max_bytes: usize) -> Replay {
        Replay { batch: BTreeMap::new(), bytes: 0, max_bytes, sorted: Spool::new() }
    }

    /// Adds a change. A deletion has version 0.
    fn add(&mut self, change: Record) -> io::Result<()> {
        self.bytes += size_of::<(Bytes, Record)>() + change.key.len() + change.value.len();
        self.batch.insert(change.key.clone(), change);
        if self.bytes >= self.max_bytes { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.bytes = 0;
        std::mem::take(&mut self.batch).iter().try_for_each(|(key, change)| self.sorted.push(key, change))
    }

    fn finish(mut self) -> io::Result<Spool<Record>> {
        self.flush()?;
        let mut records = Spool::new();
        let mut changes = self.sorted.items()?;
        let mut next = changes.next()?;
        while let Some(change) = next {
            next = changes.next()?;
            if change.version > 0 && next.as_ref().is_none_or(|next| next.key != change.key) {
                records.push(&change.key, &change)?;
            }
        }
        Ok(records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_leaves_the_last_change_of_each_key_whatever_the_size_of_its_batches() {
        for max_bytes in [1, 1000, BATCH_BYTES] {
            let mut random = fastrand::Rng::with_seed(1);
            let mut replay = Replay::new(max_bytes);
            let mut expected = BTreeMap::new();
            for modified in 1..500 {
                let key = Bytes::from(vec![random.u8(..40)]);
                let change = Record { key, version: random.u64(..3), modified, ..Record::default() };
                expected.insert(change.key.clone(), change.clone());
                replay.add(change).expect("it is written");
            }
            let mut records = replay.finish().expect("it is sorted");
            let mut records = records.items().expect("it is read");
            let found: Vec<_> = std::iter::from_fn(|| records.next().expect("it is read")).collect();
            assert_eq!(found, Vec::from_iter(expected.into_values().filter(|record| record.version > 0)));
        }
    }
}
