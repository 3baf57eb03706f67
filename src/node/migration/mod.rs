//! Migrates the data directories of a stopped cluster from format 1.
//!
//! One node converts the most up-to-date data of a majority into a snapshot (`plan`), and each node replaces its data
//! with that snapshot (`directory`). `local` does this for directories on one machine. `remote` does it for one
//! directory, together with the same command on the other machines (`exchange`).
//!
//! A migration that fails loses no data, and can be repeated.

mod directory;
mod exchange;
mod local;
mod plan;
mod remote;

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use quorate_legacy::format1::{self, FileError, Piece, Replay};

use self::directory::{Directory, OLD, SWITCHING, State, format_of};
use self::plan::{Inputs, Plan, Sources, Summary, new_store};
use crate::logic::cluster::{ClusterMap, Member};
use crate::logic::features::NEWEST;
use crate::logic::ids::{LogPosition, NodeId, ShardId};
use crate::logic::raft::entry::SnapshotMeta;
use crate::logic::raft::membership::Membership;
use crate::node::config::Config;
use crate::node::exit::Failure;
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

fn unreadable(node: NodeId, error: &FileError) -> Failure {
    if error.is_damage() {
        damaged(node, &error.to_string())
    } else {
        Failure::unavailable(format!("cannot read {error}"))
    }
}

fn damaged(node: NodeId, what: &str) -> Failure {
    Failure::damaged(format!(
        "the data of {node} is damaged ({what}); move its data directory away and repeat the command. It then gets \
         a copy from the other nodes, if these are a majority"
    ))
}

fn foreign(path: &Path, cluster: &str, owner: NodeId, node: NodeId) -> Failure {
    Failure::usage(format!(
        "data directory {} belongs to {owner} of cluster {cluster:?}, not to {node} of this cluster; check the \
         configuration. If the nodes run on separate machines, run the command on each, with --id",
        path.display()
    ))
}

/// `why` is the rest of a sentence about the node.
fn left_out(node: NodeId, why: &str) -> Failure {
    Failure::damaged(format!(
        "{node} {why}; its data is unchanged. If a majority of the nodes is migrated, start them, and replace it: \
         `quorate node --join HOST:PORT --data NEW_DIR --replace {}`. Otherwise repeat the command on the other \
         nodes, and name the migrated ones with --without",
        node.0
    ))
}

fn cannot_migrate(error: StorageError) -> Failure {
    Failure::unavailable(format!("cannot migrate: {error}; correct this, and repeat the command"))
}

/// Tells the operator what happens.
pub(crate) trait Report {
    /// A step begins.
    fn step(&self, text: &str);
    /// The step has processed this many bytes so far.
    fn progress(&self, bytes: u64);
}

/// A migration of one cluster.
pub(crate) struct Migration<'a> {
    pub config: &'a Config,
    /// The nodes that do not take part. They must be replaced afterwards.
    pub without: BTreeSet<NodeId>,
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
    /// Why a directory on this machine could not join the migrated ones. These may still be a majority.
    pub left_out: Option<Failure>,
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
        let notes = left_out.map(note).chain(jobs).collect();
        Migrated { nodes, keys: Some(plan.keys), notes, left_out: None }
    }
}

/// Passes the data of a group, up to this position, from a node to a function, until that returns `false`.
type ReadGroup<'a> =
    dyn Fn(NodeId, u32, LogPosition, &mut dyn FnMut(Piece) -> bool) -> Result<(), Failure> + 'a;

impl Migration<'_> {
    fn nodes(&self) -> BTreeSet<NodeId> {
        self.config.cluster.nodes.iter().map(|node| node.id).collect()
    }

    fn address(&self, node: NodeId) -> &str {
        &self.config.cluster_node(node).expect("only configured nodes take part").address
    }

    /// Opens the directory of a node, and checks that it belongs to this configuration.
    fn open(&self, node: NodeId) -> Result<Directory, Failure> {
        let path = &self.config.data_dir(node);
        if is_needed(path) {
            self.report.step(&format!("reading {}", path.display()));
        }
        let directory = Directory::open(node, path)?;
        let State::Old(old) = &directory.state else { return Ok(directory) };
        if (old.node, &old.cluster) != (node, &self.config.cluster.id) {
            return Err(foreign(path, &old.cluster, old.node, node));
        }
        // Otherwise a minority of the real nodes could count as a majority.
        if let Some(members) = old.members.as_ref().filter(|members| **members != self.nodes()) {
            return Err(Failure::usage(format!(
                "the configuration has the nodes {}, but the cluster in {} has {}; migrate with these, and change \
                 them afterwards",
                names(&self.nodes()),
                path.display(),
                names(members)
            )));
        }
        if self.config.cluster.shards != 1 || self.config.founding_groups().len() != 1 {
            let text = "a migrated cluster has one shard and one replica group; remove cluster.shards and the \
                        groups of the nodes from the configuration. For more shards, restore a backup to a new \
                        cluster afterwards";
            return Err(Failure::usage(text.to_owned()));
        }
        Ok(directory)
    }

    fn choose(&self, inputs: &Inputs) -> Result<Sources, Failure> {
        let members = self.config.cluster.nodes.len();
        Sources::choose(inputs, members).map_err(|with_data| {
            Failure::damaged(format!(
                "the migration needs the data of at least {} of the {} nodes, because fewer can lack acknowledged \
                 writes, but found that of {}; check the data directories. If the nodes run on separate machines, run \
                 the command on each, with --id",
                members / 2 + 1,
                members,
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
    ) -> Result<Plan, Failure> {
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
            let mut store = store.map_err(|why| damaged(node, &format!("group {group}, {why}")))?;
            if group == 1 {
                jobs = format1::forget_closed_jobs(&mut store);
            }
            stores.push(store);
        }
        let last = sources.position();
        let machine =
            format1::convert(stores, last.index).map_err(|error| Failure::damaged(error.to_string()))?;
        let membership = Membership::of_voters(self.nodes());
        let writer =
            staged.create(SnapshotMeta { shard: ShardId(1), last, membership }).map_err(cannot_migrate)?;
        self.report.step("writing the new snapshot");
        let mark = write_first_snapshot(writer, &machine, &|bytes| self.report.progress(bytes))
            .map_err(cannot_migrate)?;
        let member = |node| {
            let address = self.address(node).to_owned();
            (node, Member { address, store: new_store(&inputs, node), removed: false })
        };
        let founders = self.nodes().into_iter().map(member).collect();
        let groups = self.config.founding_groups();
        let map = ClusterMap::initial(&self.config.cluster.id, 1, NEWEST, founders, groups);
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
        read: impl FnOnce(&mut dyn FnMut(Bytes) -> bool) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        admit(directory, plan)?;
        self.report.step(&format!("copying the new snapshot to {}", directory.path.display()));
        let staged = directory.stage()?;
        let mut writer = staged.receive(plan.mark().meta).map_err(cannot_migrate)?;
        let mut bytes = 0;
        let mut written = Ok(());
        read(&mut |chunk| {
            bytes += chunk.len() as u64;
            self.report.progress(bytes);
            written = writer.push_stored(&chunk);
            written.is_ok()
        })?;
        written.and_then(|()| writer.finish()).map_err(cannot_migrate)?;
        directory.switch(staged, plan.clone())
    }
}

/// Checks that the snapshot of the plan may replace the data of a directory.
fn admit(directory: &Directory, plan: &Plan) -> Result<(), Failure> {
    plan.admit(directory.node, summary(directory).as_ref()).map_err(|why| left_out(directory.node, why))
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
