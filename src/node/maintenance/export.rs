//! Writes the data of a stopped node as a snapshot of etcd. That needs memory for the store, and no free space in the
//! data directory.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use serde::de::DeserializeOwned;

use super::check::NodeData;
use crate::logic::cluster::{CATALOG_KEY, Catalog, ClusterMap, MAP_KEY};
use crate::logic::etcd::accounts;
use crate::logic::etcd::bolt::Stopped;
use crate::logic::etcd::database::Database;
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::kv::Machine;
use crate::logic::kv::op::{Op, OpResult, Revision};
use crate::logic::messagepack;
use crate::node::exit::{Failure, REFUSED};
use crate::storage::private_file;

/// The memory for sorting the keys by their revisions. With less, sorting takes more passes.
const SORT_BYTES: usize = 32 << 20;

/// Writes the snapshot to a new file, and returns its revision. `dir` is the data directory of a member.
///
/// # Errors
/// If the node runs or has no data, or the file exists or cannot be written.
pub(crate) fn export(dir: &Path, file: &Path) -> Result<Revision, Failure> {
    if file.symlink_metadata().is_ok() {
        return Err(Failure::usage(format!("{} exists; choose another name", file.display())));
    }
    let data = NodeData::open(dir)?;
    let keys = Keyspace::plain();
    let machine = data.replay(keys.shard)?;
    let mut map = data.map.clone().expect("a node with a replica has a map");
    if map.shards != 1 || machine.stats().is_closed {
        let text =
            "the cluster has several shards, or an unfinished restore, so no snapshot of etcd can hold it";
        return Err(Failure::new(REFUSED, text));
    }
    let mut catalog = data.files.read_catalog()?;
    // Either the log or the file of the map may have the later change of the users.
    if let Some(newer) = stored::<ClusterMap>(&machine, MAP_KEY).filter(|it| it.number > map.number) {
        map = newer;
    }
    if let Some(newer) = stored::<Catalog>(&machine, CATALOG_KEY).filter(|it| it.supersedes(&catalog)) {
        catalog = newer;
    }
    if catalog.is_awaited {
        return Err(Failure::new(REFUSED, "this member has not received the users yet; choose another one"));
    }
    let accounts = accounts::export_port(&map.users, &catalog.accounts, &keys, false);
    let store = machine.freeze();
    let range = keys.all();
    let database = Database::new(&store, &keys, &range, &accounts, SORT_BYTES)
        .map_err(|status| Failure::internal(status.message.to_string()))?;
    let partial = file.with_added_extension("part");
    let failed = |error| {
        let text = format!("cannot write {}: {error}; choose a place with enough space", partial.display());
        Failure::unavailable(text)
    };
    let output = private_file().create_new(true).open(&partial).map_err(failed)?;
    let written = write(database, output).and_then(|()| fs::rename(&partial, file));
    if written.is_err() {
        let _ = fs::remove_file(&partial);
    }
    written.map_err(failed)?;
    Ok(store.revision())
}

fn stored<T: DeserializeOwned>(machine: &Machine, key: &'static str) -> Option<T> {
    match machine.read(&Op::Get { key: Bytes::from_static(key.as_bytes()) }).ok()?.result {
        OpResult::Record(record) => messagepack::from_slice(&record?.value).ok(),
        _ => None,
    }
}

/// Writes the database and the hash that etcd's tools check.
fn write(mut database: Database<'_>, file: File) -> io::Result<()> {
    // The head names the last pages, so a first pass only counts them.
    let layout = database.write(&mut |_| Ok(())).map_err(|Stopped| io::ErrorKind::Other)?;
    let mut output = BufWriter::new(file);
    let mut hasher = Context::new(&SHA256);
    let mut result = Ok(());
    let mut sink = |bytes: &[u8]| {
        hasher.update(bytes);
        result = output.write_all(bytes);
        if result.is_ok() { Ok(()) } else { Err(Stopped) }
    };
    let again = sink(&layout.head()).and_then(|()| database.write(&mut sink));
    result?;
    assert_eq!(again.ok(), Some(layout), "a copy must give the same pages each time");
    output.write_all(hasher.finish().as_ref())?;
    output.into_inner()?.sync_all()
}
