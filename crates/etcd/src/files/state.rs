//! Builds the members and the store from the files: from a snapshot of the v2 store and a database, and then from the
//! entries that these lack.

use bytes::Bytes;
use prost::Message;

use super::entries::{CHANGE_OF_MEMBERS, EntryError, NORMAL, Request, field};
use super::members::{self, Members};
use super::replay::Store;
use super::snapshot::Snapshot;
use super::{Error, damaged};
use crate::logic::proto::stored::{Entry, SnapshotFile, V2Snapshot};

/// Returns the members in a file `TERM-INDEX.snap`.
pub fn read_members(bytes: Vec<u8>) -> Result<Members, Error> {
    let file = SnapshotFile::decode(Bytes::from(bytes)).ok();
    let Some(file) = file.filter(|file| file.checksum == crc32c::crc32c(&file.snapshot)) else {
        return damaged("its checksum does not match");
    };
    let members = V2Snapshot::decode(file.snapshot).ok().and_then(|it| Members::of_snapshot(&it.json));
    members.map_or_else(|| damaged("it does not list 1 to 31 members"), Ok)
}

/// Returns the state that a database has.
pub fn load(database: &mut Snapshot<'_>, members: &mut Members) -> Result<Store, Error> {
    let mut store = Store::default();
    store.revision = database.revision as i64;
    store.compacted = database.number("meta", "scheduledCompactRev")?.map_or(-1, |revision| revision as i64);
    store.leases = std::mem::take(&mut database.leases);
    store.accounts = database.accounts.clone();
    let mut changes = database.changes()?;
    while let Some(change) = database.next_change(&mut changes)? {
        store.set(change);
    }
    for (alarm, _) in database.entries("alarm")? {
        store.restore_alarm(&alarm).or_else(|_| damaged("it has an invalid alarm"))?;
    }
    for bucket in ["members", "members_removed"] {
        members
            .in_database
            .extend(database.entries(bucket)?.iter().filter_map(|(id, _)| members::parse_id(id)));
    }
    Ok(store)
}

/// Whether a request matters even if the database has it.
pub fn stays_important(request: &Request) -> bool {
    match request {
        Request::Nothing => false,
        Request::V2(request) => members::described_by(request).is_some(),
        Request::V3 { field, .. } => {
            matches!(*field, field::ATTRIBUTES | field::ALARM | field::GRANT | field::REVOKE)
        }
    }
}

/// The last entries that the members and the store have, and the last one that is known to be committed.
#[derive(Clone, Copy)]
pub struct Indexes {
    pub snapshot: u64,
    pub applied: u64,
    pub committed: u64,
}

/// Applies an entry to what lacks it.
pub fn apply(
    entry: &Entry,
    indexes: Indexes,
    members: &mut Members,
    store: &mut Store,
) -> Result<(), EntryError> {
    let request = match entry.kind {
        NORMAL => Request::parse(&entry.data)?,
        _ if entry.index <= indexes.snapshot => return Ok(()),
        CHANGE_OF_MEMBERS => return members.change(&entry.data, entry.index <= indexes.committed),
        _ => return Err(EntryError::Unreadable),
    };
    match request {
        // The alarms in a database of etcd 3.4 may be ahead of its consistent index.
        Request::V3 { field: field::ALARM, body, .. } => store.change_alarm(&body),
        _ if entry.index <= indexes.snapshot => Ok(()),
        Request::V2(request) => members.describe_v2(&request),
        Request::V3 { field: field::ATTRIBUTES, body, .. } => members.describe(&body),
        Request::V3 { header, field, body } if entry.index > indexes.applied => {
            store.apply(&header, field, &body)
        }
        Request::V3 { .. } | Request::Nothing => Ok(()),
    }
}
