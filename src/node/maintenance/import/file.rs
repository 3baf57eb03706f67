//! Imports a snapshot of etcd, or the database of a stopped member.
//!
//! The bucket `key` has every change since the last compaction, by revision, so replaying it gives the keys without
//! holding them in memory. `lease` has the leases, `meta` the revision of that compaction, `auth` whether clients
//! must log in, and `authUsers` and `authRoles` who they are.

use std::io::{Read, Seek, SeekFrom};

use bytes::Bytes;
use prost::Message;
use quorate_etcd::files::bolt::{Bolt, Cursor};
use quorate_etcd::files::{Error, damaged};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use super::{Destination, Imported, Leases, Stage, accounts, unfinished};
use crate::client::Client;
use crate::logic::etcd::accounts::Stored;
use crate::logic::etcd::database::StoredLease;
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::etcd::proto::KeyValue;
use crate::logic::kv::limits::caps;
use crate::logic::kv::op::Revision;
use crate::messages::backup::ANY_FORMAT;
use crate::node::exit::{self, Failure};
use crate::node::maintenance::backup::REVISION_GAP;

/// The warning for a file without a hash. Only the log of the member, which has another format, shows what it lacks.
const NOT_A_SNAPSHOT: &str = "the file is the database of a member, not a snapshot. If the member was killed, is \
    still running or lagged behind, the last acknowledged writes are missing. To be sure, start etcd again, run \
    `etcdctl snapshot save`, and import that file into an empty cluster";

/// The maximum memory for the entries of a bucket other than `key` and `lease`.
const MAX_BUCKET_BYTES: usize = 64 << 20;

/// A snapshot that has been checked.
pub(crate) struct Snapshot<R> {
    bolt: Bolt<R>,
    pub(in crate::node::maintenance) leases: Leases,
    accounts: Stored,
    /// The number of changes, and the revision after them.
    changes: u64,
    pub(in crate::node::maintenance) revision: Revision,
    warnings: Vec<String>,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let text = match error {
            Error::Io(error) => {
                return Failure::new(exit::UNAVAILABLE, format!("cannot read the snapshot: {error}"));
            }
            Error::Foreign => {
                "it was not written by etcd; if it is compressed, decompress it first".to_owned()
            }
            Error::Damaged(text) => format!("{text}; take a new one with `etcdctl snapshot save`"),
        };
        Failure::new(exit::DAMAGED, format!("invalid snapshot: {text}"))
    }
}

/// Checks that a snapshot of etcd is complete and undamaged, without a cluster. Returns its revision.
///
/// # Errors
/// What is wrong with it.
pub fn verify_snapshot(file: impl Read + Seek) -> Result<Revision, Failure> {
    Ok(Snapshot::open(file)?.revision)
}

/// Parses the place of a change: its revision, `_`, its position in the revision, and `t` for a deletion.
fn place(bytes: &[u8]) -> Result<(Revision, bool), Error> {
    match bytes.split_first_chunk().map(|(revision, rest)| (Revision::from_be_bytes(*revision), rest)) {
        Some((revision, [b'_', _, _, _, _, _, _, _, _, mark @ ..]))
            if matches!(mark, [] | [b't']) && revision < caps::LOADED_REVISION - REVISION_GAP =>
        {
            Ok((revision, !mark.is_empty()))
        }
        _ => damaged("it has an invalid revision"),
    }
}

/// Checks the SHA-256 that follows the database in a snapshot.
fn check_hash(file: &mut (impl Read + Seek), length: u64) -> Result<(), Error> {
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

impl<R: Read + Seek> Snapshot<R> {
    /// Reads the whole file, so that a damaged one is not imported in part.
    pub(crate) fn open(mut file: R) -> Result<Snapshot<R>, Failure> {
        let mut start = Vec::new();
        (&mut file).take(ANY_FORMAT.len() as u64).read_to_end(&mut start).map_err(Error::Io)?;
        if start == ANY_FORMAT {
            return Err(Failure::usage("this file is a backup of Quorate; use `quorate restore`"));
        }
        Ok(Snapshot::check(file)?)
    }

    /// Returns the revision of the snapshot, and what an import would warn of.
    pub(crate) fn summary(&self) -> (Revision, &[String]) {
        (self.revision, &self.warnings)
    }

    /// Returns the users and roles.
    pub(crate) fn accounts(&self) -> Stored {
        self.accounts.clone()
    }

    pub(in crate::node::maintenance) fn check(mut file: R) -> Result<Snapshot<R>, Error> {
        let length = file.seek(SeekFrom::End(0))?;
        // Says first what else is wrong with the file.
        Bolt::open(&mut file, length)?;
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

    pub(in crate::node::maintenance) fn changes(&mut self) -> Result<Cursor, Error> {
        self.bolt.bucket("key")?.ok_or(Error::Foreign)
    }

    /// Returns the next change. That of a deletion has version 0.
    pub(in crate::node::maintenance) fn next_change(
        &mut self,
        cursor: &mut Cursor,
    ) -> Result<Option<KeyValue>, Error> {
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
    pub(in crate::node::maintenance) fn entries(
        &mut self,
        bucket: &str,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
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

    /// Returns the number with which the value of a key begins.
    pub(in crate::node::maintenance) fn number(
        &mut self,
        bucket: &str,
        key: &str,
    ) -> Result<Option<u64>, Error> {
        let Some((_, value)) = self.entries(bucket)?.into_iter().find(|(found, _)| found == key) else {
            return Ok(None);
        };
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

/// Imports a snapshot. Clients may have seen later revisions, so the shard opens far above it.
pub(crate) async fn from_file(
    client: &Client,
    keys: &Keyspace,
    mut snapshot: Snapshot<impl Read + Seek>,
    progress: &dyn Fn(Stage),
) -> Result<Imported, Failure> {
    let mut destination = Destination::begin(client, keys).await?;
    let copy = async {
        let added = accounts::add(client, keys, &snapshot.accounts()).await?;
        let mut changes = snapshot.changes()?;
        let mut copied = 0;
        while let Some(change) = snapshot.next_change(&mut changes)? {
            destination.add(change).await?;
            copied += 1;
            if copied % 1024 == 1 {
                progress(Stage::Copying(copied, snapshot.changes));
            }
        }
        let after = snapshot.revision + REVISION_GAP - 1;
        let mut imported = destination.finish(snapshot.leases, snapshot.revision, after, &added).await?;
        imported.warnings.extend(snapshot.warnings);
        added.report(&mut imported);
        Ok(imported)
    };
    copy.await.map_err(unfinished)
}
