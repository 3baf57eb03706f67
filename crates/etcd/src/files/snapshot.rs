//! Reads a snapshot of etcd, or the database of a member.
//!
//! The bucket `key` has every change since the last compaction, by revision, so replaying it gives the keys without
//! holding them in memory. `lease` has the leases, `meta` the revision of that compaction, `auth` whether clients
//! must log in, and `authUsers` and `authRoles` who they are.

use std::collections::BTreeMap;
use std::io::SeekFrom;

use bytes::Bytes;
use prost::Message;
use quorate_logic::kv::limits::caps;
use quorate_logic::kv::op::Revision;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use super::bolt::{Bolt, Cursor, Source};
use super::{Error, damaged};
use crate::logic::accounts::Stored;
use crate::logic::proto::KeyValue;
use crate::logic::proto::stored::StoredLease;

/// The warning for a file without a hash. Only the log of the member, which has another format, shows what it lacks.
const NOT_A_SNAPSHOT: &str = "the file is the database of a member, not a snapshot. If the member was killed, is \
    still running or lagged behind, the last acknowledged writes are missing. To be sure, start etcd again, run \
    `etcdctl snapshot save`, and import that file into an empty cluster";

/// The maximum memory for the entries of a bucket other than `key` and `lease`.
const MAX_BUCKET_BYTES: usize = 64 << 20;

/// A snapshot that has been checked.
pub struct Snapshot<'a> {
    bolt: Bolt<'a>,
    /// The times to live in seconds, by the IDs of the leases.
    pub leases: BTreeMap<i64, i64>,
    pub accounts: Stored,
    /// The number of changes, and the revision after them.
    pub changes: u64,
    pub revision: Revision,
    pub warnings: Vec<String>,
}

/// Parses the place of a change: its revision, `_`, its position in the revision, and `t` for a deletion.
fn place(bytes: &[u8]) -> Result<(Revision, bool), Error> {
    match bytes.split_first_chunk().map(|(revision, rest)| (Revision::from_be_bytes(*revision), rest)) {
        Some((revision, [b'_', _, _, _, _, _, _, _, _, mark @ ..]))
            if matches!(mark, [] | [b't']) && revision < caps::LOADED_REVISION - caps::REVISION_GAP =>
        {
            Ok((revision, !mark.is_empty()))
        }
        _ => damaged("it has an invalid revision"),
    }
}

/// Checks the SHA-256 that follows the database in a snapshot.
fn check_hash(file: &mut dyn Source, length: u64) -> Result<(), Error> {
    file.rewind()?;
    let mut hasher = Context::new(&SHA256);
    let mut buffer = vec![0; 64 << 10];
    let mut left = length;
    while left > 0 {
        let part = &mut buffer[..left.min(64 << 10) as usize];
        file.read_exact(part)?;
        hasher.update(part);
        left -= part.len() as u64;
    }
    let mut stored = [0; SHA256_OUTPUT_LEN];
    file.read_exact(&mut stored)?;
    if hasher.finish().as_ref() == stored { Ok(()) } else { damaged("its SHA-256 does not match") }
}

impl<'a> Snapshot<'a> {
    /// Reads the whole file, so that a damaged one is not imported in part.
    pub fn check(mut file: Box<dyn Source + 'a>) -> Result<Snapshot<'a>, Error> {
        let length = file.seek(SeekFrom::End(0))?;
        // Says first what else is wrong with the file.
        Bolt::open(Box::new(&mut file), length)?;
        let mut warnings = Vec::new();
        match length % 512 {
            0 => warnings.push(NOT_A_SNAPSHOT.to_owned()),
            32 => check_hash(&mut file, length - 32)?,
            _ => return damaged("it is truncated, or has further bytes at its end"),
        }
        let bolt = Bolt::open(file, length)?;
        let (leases, accounts) = Default::default();
        let mut snapshot = Snapshot { bolt, leases, accounts, changes: 0, revision: 1, warnings };
        let mut changes = snapshot.changes()?;
        while let Some(change) = snapshot.next_change(&mut changes)? {
            snapshot.changes += 1;
            snapshot.revision = change.mod_revision as Revision;
        }
        snapshot.read_compactions()?;
        snapshot.read_leases()?;
        snapshot.read_authentication()?;
        Ok(snapshot)
    }

    pub fn changes(&mut self) -> Result<Cursor, Error> {
        self.bolt.bucket("key")?.ok_or(Error::Foreign)
    }

    /// Returns the next change. That of a deletion has version 0.
    pub fn next_change(&mut self, cursor: &mut Cursor) -> Result<Option<KeyValue>, Error> {
        let Some(entry) = self.bolt.next(cursor)? else { return Ok(None) };
        let (revision, is_deletion) = place(&entry.key)?;
        let mod_revision = revision as i64;
        let value = Bytes::from(self.bolt.value(&entry)?);
        if value.is_empty() {
            // From `etcdutl snapshot restore --bump-revision`. It deletes the empty key, which etcd cannot have.
            return Ok(Some(KeyValue { mod_revision, ..KeyValue::default() }));
        }
        match KeyValue::decode(value).ok().filter(|kv| !kv.key.is_empty()) {
            Some(KeyValue { key, .. }) if is_deletion => {
                Ok(Some(KeyValue { key, mod_revision, ..KeyValue::default() }))
            }
            Some(kv)
                if kv.mod_revision == mod_revision
                    && kv.version > 0
                    && (1..=mod_revision).contains(&kv.create_revision) =>
            {
                Ok(Some(kv))
            }
            _ => damaged(format!("a change of revision {revision} is invalid")),
        }
    }

    /// Returns the keys and values of a small bucket; none if it does not exist.
    pub(super) fn entries(&mut self, bucket: &str) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let Some(mut cursor) = self.bolt.bucket(bucket)? else { return Ok(entries) };
        while let Some(entry) = self.bolt.next(&mut cursor)? {
            let value = self.bolt.value(&entry)?;
            bytes += entry.key.len() + value.len() + size_of::<(Bytes, Bytes)>();
            if bytes > MAX_BUCKET_BYTES {
                return damaged(format!("its bucket {bucket:?} exceeds 64 MiB"));
            }
            entries.push((entry.key.into(), value.into()));
        }
        Ok(entries)
    }

    /// Returns the value of a key in a small bucket.
    pub(super) fn value(&mut self, bucket: &str, key: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.entries(bucket)?.into_iter().find(|(found, _)| found == key).map(|(_, value)| value))
    }

    /// Returns the number with which the value of a key begins.
    pub fn number(&mut self, bucket: &str, key: &str) -> Result<Option<u64>, Error> {
        let Some(value) = self.value(bucket, key)? else { return Ok(None) };
        match value.first_chunk() {
            Some(number) => Ok(Some(u64::from_be_bytes(*number))),
            None => damaged(format!("its {key} is not a number")),
        }
    }

    /// A compaction removes deletions, which may have been the last changes.
    fn read_compactions(&mut self) -> Result<(), Error> {
        self.bolt.bucket("meta")?.ok_or(Error::Foreign)?;
        for (key, value) in self.entries("meta")? {
            if matches!(&key[..], b"finishedCompactRev" | b"scheduledCompactRev") {
                self.revision = self.revision.max(place(&value)?.0);
            }
        }
        Ok(())
    }

    fn read_authentication(&mut self) -> Result<(), Error> {
        let is_enabled =
            self.entries("auth")?.iter().any(|(key, value)| key == "authEnabled" && value[..] == [1]);
        self.accounts = Stored {
            is_enabled,
            revision: self.number("auth", "authRevision")?.unwrap_or(0),
            users: self.entries("authUsers")?,
            roles: self.entries("authRoles")?,
        };
        Ok(())
    }

    fn read_leases(&mut self) -> Result<(), Error> {
        let Some(mut cursor) = self.bolt.bucket("lease")? else { return Ok(()) };
        while let Some(entry) = self.bolt.next(&mut cursor)? {
            let lease = StoredLease::decode(&self.bolt.value(&entry)?[..]).ok();
            let Some(StoredLease { id, ttl }) = lease.filter(|lease| entry.key == lease.id.to_be_bytes())
            else {
                return damaged("it has an invalid lease");
            };
            if self.leases.len() as u64 == caps::LEASES {
                return damaged(format!(
                    "it has more than {} leases, which is the limit of a shard",
                    caps::LEASES
                ));
            }
            self.leases.insert(id, ttl);
        }
        Ok(())
    }
}
