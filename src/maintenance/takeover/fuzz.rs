//! Entry points for the fuzz targets in `fuzz/`. Each reads any bytes as a takeover does, up to the converted store.
//! Not part of the API.

use std::io::Cursor;

use quorate_etcd::files::data::Data;
use quorate_etcd::files::members::Members;
use quorate_etcd::files::replay::Store;
use quorate_etcd::files::state::{Indexes, apply};
use quorate_etcd::files::version::Version;
use quorate_etcd::files::wal::Wal;

use super::files::convert_saved;
use crate::logic::ids::LogPosition;

/// Reads a database. Returns whether it can be taken over.
pub fn database(file: &[u8]) -> bool {
    convert_saved(Cursor::new(file)).is_ok()
}

/// Reads a log of one segment, beside an empty database. Returns whether it can be taken over.
pub fn log(segment: &[u8]) -> bool {
    let mut wal = Wal::default();
    let read = wal.read_segment(segment, segment.len() as u64, true, &mut |_| true);
    if read.and_then(|()| wal.start_after(LogPosition::default())).is_err() {
        return false;
    }
    let committed = wal.position(wal.commit);
    let indexes = Indexes { members: 0, applied: 0, committed: committed.index };
    let mut members = Members::default();
    let mut store = Store::default();
    let Ok(version) = Version::of_log(&wal, 0) else { return false };
    store.version = version;
    wal.entries.iter().all(|entry| apply(entry, indexes, &mut members, &mut store).is_ok())
        && Data::convert(&wal, committed, wal.last.index, &members, store).is_ok()
}
