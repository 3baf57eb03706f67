//! Migrates the data directories of a stopped cluster from format 1.
//!
//! One node converts the most up-to-date data of a majority into a snapshot (`plan`), and each node replaces its data
//! with that snapshot (`directory`). `local` does this for directories on one machine. `remote` does it for one
//! directory, together with the same command on the other machines (`exchange`).

mod directory;
mod exchange;
mod local;
mod plan;
mod remote;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_legacy::format1::{self, FileError, Piece, Replay};
use thiserror::Error;

use self::directory::{Directory, OLD, SWITCHING, State, format_of};
use self::plan::{Inputs, Plan, Sources, Summary, new_store};
use crate::logic::cluster::{ClusterMap, Groups, Member};
use crate::logic::features::NEWEST;
use crate::logic::ids::{LogPosition, NodeId, ShardId};
use crate::logic::raft::entry::SnapshotMeta;
use crate::logic::raft::membership::Membership;
use crate::storage::{SnapshotStore, StorageError, write_first_snapshot};

/// Returns what to do with a data directory of this format, as the rest of a sentence about the directory; `None` if
/// it cannot be migrated.
pub(crate) fn remedy(format: i64) -> Option<String> {
    let problem = match format {
        OLD => "has format 1, which must be migrated: stop all nodes, and run",
        SWITCHING => "is partly migrated: repeat",
        _ => return None,
    };
    Some(format!(
        "{problem} `quorate migrate` on every machine, with the --config, --id and --data of its node (see \
         docs/upgrade.md)"
    ))
}

/// Whether a data directory must be migrated before its node can start.
pub(crate) fn is_needed(path: &Path) -> bool {
    matches!(format_of(path), Some(OLD | SWITCHING))
}

/// Why a migration has stopped. No data is lost, and it can be repeated.
#[derive(Debug, Error)]
pub(crate) enum Error {
    /// The command or the configuration does not fit the data.
    #[error("{0}")]
    Usage(String),
    /// A node, a directory or the disk is not available.
    #[error("{0}")]
    Unavailable(String),
    /// Data is damaged or lost.
    #[error("{0}")]
    Damaged(String),
    /// The cluster was migrated without a node.
    #[error("{0}")]
    LeftOut(String),
}

impl Error {
    fn of_old(node: NodeId, error: &FileError) -> Error {
        let path = error.path.display();
        let reason = &error.error;
        if error.is_damage() {
            Error::damaged(node, &format!("{path}: {reason}"))
        } else {
            Error::Unavailable(format!("cannot read {path}: {reason}"))
        }
    }

    fn damaged(node: NodeId, what: &str) -> Error {
        Error::Damaged(format!(
            "the data of {node} is damaged ({what}); move its data directory away and repeat the command. It then gets \
             a copy from the other nodes, if these are a majority"
        ))
    }

    fn foreign(path: &Path, cluster: &str, owner: NodeId, node: NodeId) -> Error {
        Error::Usage(format!(
            "data directory {} belongs to {owner} of cluster {cluster:?}, not to {node} of this cluster; check the \
             configuration. If the nodes run on separate machines, run the command on each, with --id",
            path.display()
        ))
    }

    /// `why` is the rest of a sentence about the node.
    fn left_out(node: NodeId, why: &str) -> Error {
        Error::LeftOut(format!(
            "{node} {why}; its data is unchanged. If a majority of the nodes is migrated, start them, and replace it: \
             `quorate node --join HOST:PORT --data NEW_DIR --replace {}`. Otherwise repeat the command on the other \
             nodes, and name the migrated ones with --without",
            node.0
        ))
    }
}

impl From<StorageError> for Error {
    fn from(error: StorageError) -> Error {
        Error::Unavailable(format!("cannot migrate: {error}; correct this, and repeat the command"))
    }
}

/// Writes the cluster map and the identity of a node into its data directory.
pub(crate) type Establish = fn(&Path, &ClusterMap, NodeId) -> Result<(), String>;

/// Tells the operator what happens.
pub(crate) trait Report {
    /// A step begins.
    fn step(&self, text: &str);
    /// The step has processed this many bytes so far.
    fn progress(&self, bytes: u64);
}

/// A migration of one cluster.
pub(crate) struct Migration<'a> {
    /// The name of the cluster.
    pub cluster: String,
    /// The address and the data directory of each node.
    pub nodes: BTreeMap<NodeId, (String, PathBuf)>,
    /// The configured number of shards, and the replica groups.
    pub shards: u32,
    pub groups: Groups,
    /// The nodes that do not take part. They must be replaced afterwards.
    pub without: BTreeSet<NodeId>,
    pub establish: Establish,
    pub report: &'a dyn Report,
}

/// The result of a migration.
#[derive(Debug, Default)]
pub(crate) struct Migrated {
    /// The nodes whose directories this call has migrated.
    pub nodes: Vec<NodeId>,
    /// The number of keys of the migrated cluster; `None` if there was nothing to do.
    pub keys: Option<u64>,
    /// What the operator still has to do.
    pub notes: Vec<String>,
}

impl Migrated {
    fn of(plan: &Plan, nodes: Vec<NodeId>) -> Migrated {
        let left_out = plan.map.nodes.keys().filter(|node| !plan.inputs.contains_key(node));
        let note = |node: &NodeId| {
            format!(
                "{node} was left out; when the other nodes run, replace it: `quorate node --join HOST:PORT --data \
                 NEW_DIR --replace {}`",
                node.0
            )
        };
        let jobs = plan.jobs.iter().map(|job| {
            format!(
                "job {job} was not collected and cannot be continued; submit it again, and delete its files with \
                 `quorate mr cancel {job}`"
            )
        });
        Migrated { nodes, keys: Some(plan.keys), notes: left_out.map(note).chain(jobs).collect() }
    }
}

/// Passes the data of a group, up to this position, from a node to a function, until that returns `false`.
type ReadGroup<'a> =
    dyn Fn(NodeId, u32, LogPosition, &mut dyn FnMut(Piece) -> bool) -> Result<(), Error> + 'a;

impl Migration<'_> {
    /// Opens the directory of a node, and checks that it belongs to this configuration.
    fn open(&self, node: NodeId) -> Result<Directory, Error> {
        let path = &self.nodes[&node].1;
        if is_needed(path) {
            self.report.step(&format!("reading {}", path.display()));
        }
        let directory = Directory::open(node, path, self.establish)?;
        let State::Old(old) = &directory.state else { return Ok(directory) };
        if (old.node, &old.cluster) != (node, &self.cluster) {
            return Err(Error::foreign(path, &old.cluster, old.node, node));
        }
        // Otherwise a minority of the real nodes could count as a majority.
        if let Some(members) = old.members.as_ref().filter(|members| !members.iter().eq(self.nodes.keys())) {
            return Err(Error::Usage(format!(
                "the configuration has the nodes {}, but the cluster in {} has {}; migrate with these, and change \
                 them afterwards",
                names(self.nodes.keys()),
                path.display(),
                names(members)
            )));
        }
        if self.shards != 1 || self.groups.len() != 1 {
            let text = "a migrated cluster has one shard and one replica group; remove cluster.shards and the \
                        groups of the nodes from the configuration. For more shards, restore a backup to a new \
                        cluster afterwards";
            return Err(Error::Usage(text.to_owned()));
        }
        Ok(directory)
    }

    fn choose(&self, inputs: &Inputs) -> Result<Sources, Error> {
        Sources::choose(inputs, self.nodes.len()).map_err(|with_data| {
            Error::Damaged(format!(
                "the migration needs the data of at least {} of the {} nodes, because fewer can lack acknowledged \
                 writes, but found that of {}; check the data directories. If the nodes run on separate machines, run \
                 the command on each, with --id",
                self.nodes.len() / 2 + 1,
                self.nodes.len(),
                if with_data.is_empty() { "none".to_owned() } else { names(&with_data) }
            ))
        })
    }

    /// Converts the data of the sources, and writes the new snapshot to `staged`.
    fn convert(
        &self,
        inputs: Inputs,
        sources: &Sources,
        read: &ReadGroup<'_>,
        staged: &SnapshotStore,
    ) -> Result<Plan, Error> {
        let mut stores = Vec::new();
        let mut jobs = Vec::new();
        for (&group, &(node, last)) in &sources.groups {
            self.report.step(&format!("converting group {group} from {node}, which has the newest log"));
            let mut replay = Replay::new(group);
            let mut bytes = 0;
            let mut added = Ok(());
            read(node, group, last, &mut |piece| {
                bytes += piece.bytes() as u64;
                self.report.progress(bytes);
                added = replay.add(piece);
                added.is_ok()
            })?;
            let store = added.and_then(|()| replay.finish(last.index));
            let mut store = store.map_err(|why| Error::damaged(node, &format!("group {group}, {why}")))?;
            if group == 1 {
                jobs = format1::forget_closed_jobs(&mut store);
            }
            stores.push(store);
        }
        let last = sources.position();
        let machine =
            format1::convert(stores, last.index).map_err(|error| Error::Damaged(error.to_string()))?;
        let membership = Membership::of_voters(self.nodes.keys().copied());
        let writer = staged.create(SnapshotMeta { shard: ShardId(1), last, membership })?;
        self.report.step("writing the new snapshot");
        let mark = write_first_snapshot(writer, &machine, &|bytes| self.report.progress(bytes))?;
        let member = |(node, (address, _)): (&NodeId, &(String, PathBuf))| {
            (*node, Member { address: address.clone(), store: new_store(&inputs, *node), removed: false })
        };
        let founders = self.nodes.iter().map(member).collect();
        let map = ClusterMap::initial(&self.cluster, 1, NEWEST, founders, self.groups.clone());
        Ok(Plan {
            inputs,
            map,
            snapshot: (mark.meta, mark.name, mark.digest),
            keys: machine.stats().keys,
            jobs,
        })
    }

    /// Migrates a directory with a copy of the snapshot of another node. `read` passes its chunks, as they are stored,
    /// to a function, until that returns `false`.
    fn adopt(
        &self,
        directory: &mut Directory,
        plan: &Plan,
        read: impl FnOnce(&mut dyn FnMut(Bytes) -> bool) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let node = directory.node;
        plan.admit(node, summary(directory).as_ref()).map_err(|why| Error::left_out(node, why))?;
        self.report.step(&format!("copying the new snapshot to {}", directory.path.display()));
        let staged = directory.stage()?;
        let mut writer = staged.receive(plan.mark().meta)?;
        let mut bytes = 0;
        let mut written = Ok(());
        read(&mut |chunk| {
            bytes += chunk.len() as u64;
            self.report.progress(bytes);
            written = writer.push_stored(&chunk);
            written.is_ok()
        })?;
        written.and_then(|()| writer.finish())?;
        directory.switch(staged, plan.clone(), self.establish)
    }
}

fn summary(directory: &Directory) -> Option<Summary> {
    let State::Old(old) = &directory.state else { return None };
    Some(Summary { store: old.store, peers: old.peers.clone(), last: old.last() })
}

/// Passes the chunks of the new snapshot, as they are stored, to `each`, until it returns `false`.
fn read_chunks(
    snapshots: &SnapshotStore,
    plan: &Plan,
    mut each: impl FnMut(Bytes) -> bool,
) -> Result<(), StorageError> {
    let reader = snapshots.read(&plan.mark())?;
    for number in 0..reader.chunk_count() {
        if !each(reader.stored_chunk(number)?) {
            break;
        }
    }
    Ok(())
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}
