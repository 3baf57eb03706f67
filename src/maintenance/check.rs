//! Checks the data directory of a stopped node by reading its log and snapshots completely. A starting node applies
//! the same rules.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;

use super::takeover::{self, Places};
use crate::actors::shard::restore::{RestoreError, restore};
use crate::logic::cluster::ClusterMap;
use crate::logic::features::NEWEST;
use crate::logic::ids::{Index, NodeId, ShardId};
use crate::logic::kv::Machine;
use crate::logic::kv::op::LogCommand;
use crate::logic::raft::entry::{Entry, Payload};
use crate::logic::raft::membership::Membership;
use crate::logic::raft::{Raft, Restored};
use crate::node::config::{Config, settings};
use crate::node::exit::{DAMAGED, Failure, REFUSED};
use crate::node::platform::compatibility::{check_level, check_replicas};
use crate::node::platform::disk::storage_failure;
use crate::node::platform::environment::NodeFiles;
use crate::node::platform::identity::{DataDir, SET_ASIDE, check_unused};
use crate::storage::{
    Disk, Log, LogOptions, REPLACE_NODE, RealDisk, Recovered, RecoveredShard, SnapshotStore,
};

/// The data directory of the node within that of `quorate etcd`.
const OWN_DIR: &str = "quorate";

/// The result of a check.
pub struct Checked {
    /// The node that owns the directory.
    pub node: NodeId,
    /// Harmless findings, such as a truncated last write.
    pub notes: Vec<String>,
    /// The replicas.
    pub replicas: Vec<CheckedReplica>,
}

/// A replica on disk.
#[derive(Serialize)]
pub struct CheckedReplica {
    /// The shard.
    pub shard: ShardId,
    /// Keys in its snapshot.
    pub keys: u64,
    /// Log entries after the snapshot.
    pub entries: usize,
    /// What is damaged, and what to do about it.
    pub problem: Option<String>,
}

/// The data of a stopped node.
pub(crate) struct NodeData {
    pub(super) node: NodeId,
    /// `None` if the node has not joined its cluster yet. Then it has no replica.
    pub(super) map: Option<ClusterMap>,
    pub(crate) recovered: Recovered,
    pub(super) log: Log,
    pub(super) files: Arc<dyn NodeFiles>,
    snapshots: Arc<dyn Disk>,
    /// Locks the directory; `None` in a simulation.
    pub(super) dir: Option<DataDir>,
}

impl NodeData {
    /// Opens the directory of a node without changing its data.
    ///
    /// # Errors
    /// If the directory is in use, does not belong to a node, or the node would not start with it.
    pub(super) fn open(path: &Path) -> Result<NodeData, Failure> {
        let Some((cluster, node)) = DataDir::owner(path)? else {
            return Err(match check_unused(path) {
                Err(failure) if failure.code == DAMAGED => failure,
                _ => Failure::usage(format!("{} is not the data directory of a node", path.display())),
            });
        };
        let dir = DataDir::open(path, &cluster, node)?;
        let disk = |name| RealDisk::open(path.join(name)).map(Arc::new).map_err(storage_failure);
        let data = NodeData::read(node, Arc::new(dir.files()), disk("log")?, disk("snapshots")?)?;
        Ok(NodeData { dir: Some(dir), ..data })
    }

    /// Like [`open`](Self::open), on any disks.
    pub(crate) fn read(
        node: NodeId,
        files: Arc<dyn NodeFiles>,
        log: Arc<dyn Disk>,
        snapshots: Arc<dyn Disk>,
    ) -> Result<NodeData, Failure> {
        let map = files.read_map()?;
        files.read_catalog()?;
        let must_exist = files.has_log()?;
        if let Some(map) = &map {
            check_level(map, NEWEST, node)?;
        }
        let options = LogOptions::new(node);
        // Shorter spare files would be deleted, and this node may have a small disk.
        let segment_bytes = options.block.into();
        let opened = Log::open(log, LogOptions { segment_bytes, must_exist, ..options });
        let (log, recovered) = opened.map_err(storage_failure)?;
        check_replicas(map.as_ref(), &recovered)?;
        Ok(NodeData { node, map, recovered, log, files, snapshots, dir: None })
    }

    /// Returns the store of a shard after the last entry of its log. The commit index on disk lags behind the
    /// acknowledged writes, so entries after it take effect, too.
    ///
    /// # Errors
    /// If the node has no such replica, or its snapshot or an entry cannot be read.
    pub(super) fn replay(&self, shard: ShardId) -> Result<Machine, Failure> {
        self.replay_to(shard, Index::MAX)
    }

    /// Like [`replay`](Self::replay), but leaves out the entries after `last`.
    pub(crate) fn replay_to(&self, shard: ShardId, last: Index) -> Result<Machine, Failure> {
        let found = self.recovered.shards.get(&shard);
        let Some(found) = found.filter(|it| !it.incarnation.removed && it.last().index > 0) else {
            return Err(Failure::new(REFUSED, format!("{} has no replica; choose another node", self.node)));
        };
        let store = SnapshotStore::open(self.snapshots.clone(), None).map_err(storage_failure)?;
        let state = restore(shard, &store, found.snapshot.as_ref(), Membership::default())
            .map_err(|error| Failure::damaged(with_remedy(&error)))?;
        let mut machine = state.machine;
        for entry in
            found.entries.iter().filter(|entry| state.last.index < entry.index && entry.index <= last)
        {
            match command_of(entry)? {
                // A command that fails is a part of the history like any other.
                Some(command) => drop(machine.apply(entry.index, command)),
                None => machine.skip(entry.index),
            }
        }
        Ok(machine)
    }
}

/// Returns the data directory of the node, if `path` is the `--data-dir` of `quorate etcd`.
pub(crate) fn own_dir_of_member(path: &Path) -> Option<PathBuf> {
    let own = path.join(OWN_DIR);
    (own.is_dir() && !path.join("snapshots").exists()).then_some(own)
}

/// Whether this is a folder in which a member of etcd has set its files aside.
pub(crate) fn is_set_aside_by_member(path: &Path) -> bool {
    let path = path.canonicalize().unwrap_or_default();
    path.parent().is_some_and(|all| all.ends_with(Path::new(OWN_DIR).join(SET_ASIDE)))
        && path.ancestors().nth(3).is_some_and(takeover::Fence::is_in)
}

/// Checks a data directory. This changes nothing: the node can be started afterwards.
///
/// # Errors
/// If the directory is in use or does not belong to a node, or if the node would not start with it.
pub fn check(path: &Path) -> Result<Checked, Failure> {
    let own_dir = own_dir_of_member(path).unwrap_or_else(|| path.to_owned());
    let data = NodeData::open(&own_dir)?;
    data.files.check_trusted()?;
    if data.map.as_ref().is_some_and(|map| !map.nodes.contains_key(&data.node)) {
        let text = format!("the file cluster-map does not list {}; restore it from a copy", data.node);
        return Err(Failure::damaged(text));
    }
    if own_dir.ends_with(OWN_DIR) {
        takeover::check_files(&Places { data_dir: own_dir.with_file_name("."), wal_dir: None, own_dir })?;
    }
    let store = SnapshotStore::open(data.snapshots, None).map_err(storage_failure)?;
    let replicas = data.recovered.shards.into_iter().filter(|(_, shard)| !shard.incarnation.removed);
    let replicas = replicas.map(|(shard, found)| check_replica(data.node, shard, &found, &store)).collect();
    Ok(Checked { node: data.node, notes: data.recovered.notes, replicas })
}

fn with_remedy(error: &RestoreError) -> String {
    match error {
        RestoreError::Gone(_) => format!("{error}. Restore the file; if it is lost, {REPLACE_NODE}"),
        _ => error.to_string(),
    }
}

/// Returns the command of an entry; `None` for an entry of Raft itself.
fn command_of(entry: &Entry) -> Result<Option<LogCommand>, Failure> {
    let Payload::Command(bytes) = &entry.payload else { return Ok(None) };
    LogCommand::decode(bytes).map(Some).map_err(|error| {
        Failure::damaged(format!(
            "the log entry {} cannot be read by this version: {error}. Use the version that the other nodes run",
            entry.index
        ))
    })
}

/// Returns why Raft would refuse to start with a state.
fn inconsistency(node: NodeId, shard: ShardId, found: &RecoveredShard) -> Option<String> {
    let restored = Restored {
        hard_state: found.hard_state,
        snapshot: found.snapshot.as_ref().map(|mark| mark.meta.clone()),
        entries: found.entries.clone(),
        commit: found.commit,
        ..Restored::default()
    };
    Raft::new(settings::raft(&Config::default(), shard, node, 0), restored).err()
}

fn check_replica(
    node: NodeId,
    shard: ShardId,
    found: &RecoveredShard,
    store: &SnapshotStore,
) -> CheckedReplica {
    let restored = restore(shard, store, found.snapshot.as_ref(), Membership::default());
    let keys = restored.as_ref().map_or(0, |state| state.machine.stats().keys);
    let problem = match restored {
        Err(error) => Some(with_remedy(&error)),
        Ok(_) => {
            found.entries.iter().find_map(|entry| command_of(entry).err()).map(|failure| failure.message)
        }
    };
    let problem = problem.or_else(|| inconsistency(node, shard, found));
    CheckedReplica { shard, keys, entries: found.entries.len(), problem }
}
