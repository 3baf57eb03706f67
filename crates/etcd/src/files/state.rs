//! Builds the members and the store from the files: from a snapshot of the v2 store and a database, and then from the
//! entries that these lack.

use bytes::Bytes;
use prost::Message;

use super::entries::{EntryError, Request};
use super::members::{self, Members};
use super::replay::Store;
use super::snapshot::Snapshot;
use super::version::Version;
use super::{Error, damaged};
use crate::logic::proto::stored::{ClusterRequest, Entry, EntryKind, SnapshotFile, StoreRequest, V2Snapshot};

/// Returns the members in a file `TERM-INDEX.snap`.
pub fn read_members(bytes: Vec<u8>) -> Result<Members, Error> {
    let file = SnapshotFile::decode(Bytes::from(bytes)).ok();
    let Some(file) = file.filter(|file| file.checksum == crc32c::crc32c(&file.snapshot)) else {
        return damaged("its checksum does not match");
    };
    let members = V2Snapshot::decode(file.snapshot).ok().and_then(|it| Members::of_snapshot(&it.json));
    members.map_or_else(|| damaged("it does not list 1 to 31 members"), Ok)
}

/// Returns the members in a database of etcd 3.6 or later.
pub fn members_in(database: &mut Snapshot<'_>) -> Result<Members, Error> {
    let members = Members::of_buckets(&database.entries("members")?, &database.entries("members_removed")?);
    members.map_or_else(|| damaged("it has an invalid member, or more than 31"), Ok)
}

/// Returns the state that a database has.
pub fn load(database: &mut Snapshot<'_>, version: Version, members: &mut Members) -> Result<Store, Error> {
    let mut store = Store::default();
    store.version = version;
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
        Request::Cluster(ClusterRequest::V2(request)) => members::described_by(request).is_some(),
        Request::Cluster(ClusterRequest::SetAttributes(_) | ClusterRequest::Alarm(_))
        | Request::Store(_, StoreRequest::Grant(_) | StoreRequest::Revoke(_)) => true,
        _ => false,
    }
}

/// The last entries that the members and the store have, and the last one that is known to be committed.
#[derive(Clone, Copy)]
pub struct Indexes {
    pub members: u64,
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
    if entry.is(EntryKind::ChangeOfMembers) {
        if entry.index > indexes.members {
            return members.change(&entry.data, entry.index <= indexes.committed);
        }
        members.recall(&entry.data, store.version);
        return Ok(());
    }
    match Request::of(entry)? {
        // The alarms in a database of etcd 3.4 may be ahead of its consistent index.
        Request::Cluster(ClusterRequest::Alarm(change)) => store.change_alarm(&change),
        _ if entry.index <= indexes.members => {}
        Request::Cluster(ClusterRequest::V2(request)) => members.describe_v2(&request)?,
        Request::Cluster(ClusterRequest::SetAttributes(request)) => members.describe(request),
        _ if entry.index <= indexes.applied => {}
        Request::Store(header, request) => store.apply(&header, request, members.voters().len())?,
        Request::Account(header, request) => store.change_accounts(&header, request)?,
        Request::Cluster(_) | Request::Nothing => {}
    }
    Ok(())
}
