//! Writes the data of a stopped node as a snapshot of etcd. That needs memory for the store, and no free space in the
//! data directory.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use serde::de::DeserializeOwned;

use super::check::NodeData;
use super::publish::Unfinished;
use crate::logic::access::Users;
use crate::logic::cluster::{CATALOG_KEY, Catalog, ClusterMap, MAP_KEY};
use crate::logic::etcd::accounts;
use crate::logic::etcd::bolt::Stopped;
use crate::logic::etcd::database::Database;
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::ids::LogPosition;
use crate::logic::kv::Machine;
use crate::logic::kv::op::{Op, OpResult, Revision};
use crate::logic::messagepack;
use crate::node::exit::{Failure, REFUSED};

/// The memory for sorting the keys by their revisions. With less, sorting takes more passes.
const SORT_BYTES: usize = 32 << 20;

/// Writes the snapshot to a new file, and returns the last entry of the log and the revision. `dir` is the data
/// directory of a member.
///
/// # Errors
/// If the node runs or has no data, or the file exists or cannot be written.
pub(crate) fn export(dir: &Path, file: &Path) -> Result<(LogPosition, Revision), Failure> {
    check_new(file)?;
    let data = NodeData::open(dir)?;
    let shard = Keyspace::plain().shard;
    let machine = data.replay(shard)?;
    let mut map = data.map.clone();
    let mut catalog = data.files.read_catalog()?;
    update_from_store(&mut map, &mut catalog, &machine);
    let map = map.expect("a node with a replica has a map");
    if catalog.is_awaited {
        return Err(Failure::new(REFUSED, "this member has not received the users yet; choose another one"));
    }
    write_for_etcd(file, &machine, map.shards, &map.users, &catalog)?;
    Ok((data.recovered.shards[&shard].last(), machine.freeze().revision()))
}

pub(super) fn check_new(file: &Path) -> Result<(), Failure> {
    if file.symlink_metadata().is_ok() {
        return Err(Failure::usage(format!("{} exists; choose another name", file.display())));
    }
    Ok(())
}

/// Takes the map and the catalog from the store of the system shard, if they are newer than those from the file.
pub(super) fn update_from_store(map: &mut Option<ClusterMap>, catalog: &mut Catalog, system: &Machine) {
    *map = stored::<ClusterMap>(system, MAP_KEY).into_iter().chain(map.take()).max_by_key(|it| it.number);
    if let Some(newer) = stored::<Catalog>(system, CATALOG_KEY).filter(|it| it.supersedes(catalog)) {
        *catalog = newer;
    }
}

/// Writes the store of a cluster with so many shards as a snapshot of etcd.
pub(super) fn write_for_etcd(
    file: &Path,
    machine: &Machine,
    shards: u32,
    users: &Users,
    catalog: &Catalog,
) -> Result<(), Failure> {
    if shards != 1 || machine.stats().is_closed {
        let text =
            "the cluster has several shards, or an unfinished restore, so no snapshot of etcd can hold it";
        return Err(Failure::new(REFUSED, text));
    }
    let keys = Keyspace::plain();
    let accounts = accounts::export_port(users, &catalog.accounts, &keys, false);
    let store = machine.freeze();
    let range = keys.all();
    let database = Database::new(&store, &keys, &range, &accounts, SORT_BYTES)
        .map_err(|status| Failure::internal(status.message.to_string()))?;
    publish(file, |output| write(database, output))
}

/// Creates a private file that appears when it is complete.
pub(super) fn publish<T>(file: &Path, write: impl FnOnce(&File) -> io::Result<T>) -> Result<T, Failure> {
    let written = Unfinished::create(file).and_then(|draft| {
        let result = write(&draft.file)?;
        draft.publish(false).map(|()| result)
    });
    written.map_err(|error| {
        let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let advice = if is_full { "; choose a place with enough space" } else { "" };
        Failure::unavailable(format!("cannot write {}: {error}{advice}", file.display()))
    })
}

fn stored<T: DeserializeOwned>(machine: &Machine, key: &'static str) -> Option<T> {
    match machine.read(&Op::Get { key: Bytes::from_static(key.as_bytes()) }).ok()?.result {
        OpResult::Record(record) => messagepack::from_slice(&record?.value).ok(),
        _ => None,
    }
}

/// Writes the database and the hash that etcd's tools check.
fn write(mut database: Database<'_>, file: &File) -> io::Result<()> {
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
    output.flush()
}
