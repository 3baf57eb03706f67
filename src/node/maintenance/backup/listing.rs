//! Reads the keys of a backup without a cluster.

use std::io::Read;

use super::{BackupError, Reader, misplaced_part};
use crate::logic::kv::op::{Lifetime, Range, Record};
use crate::messages::backup::{Part, SavedKey};
use crate::node::maintenance::spool::Spool;

/// Returns the records of a range, once the whole backup has proved to be intact. Formats 1 and 2 have no versions and
/// revisions, so those are 0. `progress` gets the number of keys that were read.
pub(crate) fn list(
    from: Box<dyn Read + '_>,
    range: &Range,
    progress: &dyn Fn(u64),
) -> Result<Spool<Record>, BackupError> {
    let mut reader = Reader::new(from)?;
    let mut spool = Spool::new();
    while let Some(part) = reader.next()? {
        let records = match part {
            Part::Shard { .. } | Part::Leases(_) if reader.has_revisions => continue,
            Part::Keys(records) if reader.has_revisions => records,
            Part::Records(saved) if !reader.has_revisions => saved.into_iter().map(record_of).collect(),
            _ => return Err(misplaced_part()),
        };
        for record in records {
            if record.key >= range.start && (range.end.is_empty() || record.key < range.end) {
                spool.push(&record.key, &record).map_err(|error| BackupError::Io("sort", error))?;
            }
        }
        progress(reader.keys);
    }
    Ok(spool)
}

fn record_of(SavedKey(key, value, ttl_ms): SavedKey) -> Record {
    let lifetime = if ttl_ms == 0 { Lifetime::Forever } else { Lifetime::Ttl(ttl_ms) };
    Record { key, value, lifetime, ..Record::default() }
}
