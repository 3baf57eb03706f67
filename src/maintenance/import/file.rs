//! Imports a snapshot of etcd, or the database of a stopped member.

use std::io::{Read, Seek};

use quorate_etcd::files::Error;
use quorate_etcd::files::snapshot::Snapshot;
use quorate_etcd::files::version::Version;

use super::{Destination, Imported, Preview, Stage, accounts, unfinished};
use crate::client::Client;
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::kv::limits::caps;
use crate::logic::kv::op::Revision;
use crate::maintenance::load::Summary;
use crate::messages::backup::ANY_FORMAT;
use crate::node::exit::Failure;

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let text = match error {
            Error::Io(error) => return Failure::unavailable(format!("cannot read the snapshot: {error}")),
            Error::UnknownVersion(version) => {
                return Failure::damaged(format!(
                    "the data has the version \"{version}\" of etcd, and this program knows only those up to {}. \
                     Nothing was changed. Use a newer release of Quorate, or first downgrade etcd",
                    Version::NEWEST
                ));
            }
            Error::Foreign => {
                "it was not written by etcd; if it is compressed, decompress it first".to_owned()
            }
            Error::Damaged(text) => format!("{text}; take a new one with `etcdctl snapshot save`"),
        };
        Failure::damaged(format!("invalid snapshot: {text}"))
    }
}

/// Checks that a snapshot of etcd is complete and undamaged, without a cluster. Returns its revision.
///
/// # Errors
/// What is wrong with it.
pub fn verify_snapshot(file: impl Read + Seek) -> Result<Revision, Failure> {
    Ok(open_snapshot(file)?.revision)
}

/// Opens a file that an operator has named, and checks all of it.
pub(crate) fn open_snapshot<'a>(mut file: impl Read + Seek + 'a) -> Result<Snapshot<'a>, Failure> {
    let mut start = Vec::new();
    (&mut file).take(ANY_FORMAT.len() as u64).read_to_end(&mut start).map_err(Error::Io)?;
    if start == ANY_FORMAT {
        return Err(Failure::usage("this file is a backup of Quorate; use `quorate restore`"));
    }
    Ok(Snapshot::check(Box::new(file))?)
}

/// Checks that the cluster can take a snapshot, and changes nothing. Returns what an import would do.
pub(crate) async fn check_file(
    client: &Client,
    keys: &Keyspace,
    snapshot: &mut Snapshot<'_>,
) -> Result<Summary, Failure> {
    let mut preview = Preview::new(client, keys).await?;
    let mut changes = snapshot.changes()?;
    while let Some(change) = snapshot.next_change(&mut changes)? {
        preview.change(change);
    }
    let mut summary = preview.finish(client, snapshot.leases.len() as u64, &snapshot.accounts).await?;
    summary.warnings.extend(snapshot.warnings.iter().cloned());
    Ok(summary)
}

/// Imports a snapshot. Clients may have seen later revisions, so the shard opens far above it.
pub(crate) async fn from_file(
    client: &Client,
    keys: &Keyspace,
    mut snapshot: Snapshot<'_>,
    progress: &dyn Fn(Stage),
) -> Result<Imported, Failure> {
    let mut planned = check_file(client, keys, &mut snapshot).await?.warnings;
    let mut destination = Destination::begin(client, keys).await?;
    let copy = async {
        let added = accounts::add(client, keys, &snapshot.accounts).await?;
        let mut changes = snapshot.changes()?;
        let mut copied = 0;
        while let Some(change) = snapshot.next_change(&mut changes)? {
            destination.add(change).await?;
            copied += 1;
            if copied % 1024 == 1 {
                progress(Stage::Copying(copied, snapshot.changes));
            }
        }
        let after = snapshot.revision + caps::REVISION_GAP - 1;
        let mut imported = destination.finish(snapshot.leases, snapshot.revision, after, &added).await?;
        added.report(&mut imported);
        planned.retain(|warning| !imported.summary.warnings.contains(warning));
        imported.summary.warnings.append(&mut planned);
        Ok(imported)
    };
    copy.await.map_err(unfinished)
}
