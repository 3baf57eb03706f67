//! Copies a cluster into a new one with another number of shards.
//!
//! It is a backup and a restore, with the old cluster read-only from before the moment on. That cluster no longer
//! changes, so each attempt makes the same copy, and needs no state of its own: the load of the new cluster has an ID
//! that follows from the revisions of the old one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, BufWriter, Seek};

use xxhash_rust::xxh3::Xxh3;

use super::layout::{Layout, Placed, PortMove};
use super::loading::{self, Options, etcd_ports, replicas};
use super::{BackupError, Contents, Reader, Target, has_data, save_with_summary, unwritable};
use crate::client::Client;
use crate::logic::cluster::ClusterMap;
use crate::logic::features::PROGRESS;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::LoadStatus;
use crate::logic::kv::{RECORD_OVERHEAD, Sharding, quoted};
use crate::messages::admin::ShardStatus;
use crate::messages::backup::Part;
use crate::node::maintenance::load::{Summary, is_occupied};

/// What is being done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Reading the old cluster while it still accepts writes.
    Checking,
    /// Reading the old cluster, which is read-only from now on.
    Reading,
    /// Writing the new cluster, and reading it back.
    Writing,
}

/// A copy from one cluster to another.
pub(crate) struct Reshard<'a> {
    pub old: &'a Client,
    pub new: &'a Client,
    pub port_move: Option<PortMove>,
    /// Whether to go on although leases are parted, or a port loses its keys.
    pub accepts_losses: bool,
    /// A temporary file for all keys.
    pub file: File,
    /// Is called with the number of keys that are done, and an estimate of all.
    pub progress: &'a dyn Fn(Stage, u64, u64),
}

/// The two clusters, as they are before the copy.
struct Clusters {
    old: ClusterMap,
    new: ClusterMap,
    old_ports: BTreeSet<String>,
    new_replicas: Vec<ShardStatus>,
    new_loads: Vec<LoadStatus>,
    /// The number of old shards that are read-only.
    read_only: usize,
}

/// What the copy of one moment has.
struct Survey {
    /// The ID of its load.
    id: u64,
    summary: Summary,
    /// Why the copy cannot be made, if it cannot.
    accepted: Result<(), BackupError>,
}

fn refused<T>(text: String) -> Result<T, BackupError> {
    Err(BackupError::Refused(text))
}

impl Reshard<'_> {
    /// Finds out what cannot move, and changes nothing.
    pub(crate) async fn check(&self) -> Result<Summary, BackupError> {
        let clusters = self.clusters().await?;
        let survey = self.save(&clusters, Stage::Checking).await?;
        survey.accepted?;
        Ok(survey.summary)
    }

    /// Makes the old cluster read-only, and fills and opens the new one. It can be repeated, also after a success.
    pub(crate) async fn run(&self) -> Result<Summary, BackupError> {
        let clusters = self.clusters().await?;
        if clusters.read_only < clusters.old.shards as usize {
            self.save(&clusters, Stage::Checking).await?.accepted?;
        }
        // From here on no transaction commits, and the moment waits for the parts of those that have.
        if !mutant!(CopiesWhileWritable) {
            self.old.set_read_only(true).await?;
        }
        let mut survey = self.save(&clusters, Stage::Reading).await?;
        if let Err(refusal) = survey.accepted {
            // Clients have added the cause since the first check. No earlier attempt relies on the switch.
            if clusters.read_only == 0 {
                self.old.set_read_only(false).await?;
            }
            return Err(refusal);
        }
        // The new cluster may demand logins by now, and its users may have changed. So nothing is done twice.
        if clusters.new_loads.iter().all(|load| !load.closed && load.backup == survey.id) {
            return Ok(survey.summary);
        }
        let mut reader = self.reader()?;
        reader.id = survey.id;
        let options = Options { port_move: self.port_move.clone(), is_copy: true };
        let progress = |keys| (self.progress)(Stage::Writing, keys, survey.summary.keys);
        let mut summary =
            loading::restore(self.new, reader, &Contents::default(), &options, &progress).await?;
        survey.summary.warnings.retain(|warning| !summary.warnings.contains(warning));
        summary.warnings.append(&mut survey.summary.warnings);
        Ok(summary)
    }

    async fn clusters(&self) -> Result<Clusters, BackupError> {
        let old = self.old.cluster().await?;
        let new = self.new.cluster().await?;
        if old.shards == new.shards {
            return refused(format!(
                "both clusters have the same number of shards, {}; set cluster.shards before the new one first starts",
                old.shards
            ));
        }
        if old.level < PROGRESS {
            return refused(format!(
                "the old cluster needs feature level {PROGRESS}, and uses {}; `quorate status` names the nodes with an \
                 older version",
                old.level
            ));
        }
        let read_only = self.old.load_statuses().await?.iter().filter(|status| status.read_only).count();
        let new_loads = self.new.load_statuses().await?;
        // Only an earlier attempt may have left keys, and that has left the old cluster read-only.
        let may_be_repeated = read_only == old.shards as usize;
        let is_taken = |load: &&LoadStatus| is_occupied(load) && !(may_be_repeated && load.backup != 0);
        if let Some(load) = new_loads.iter().find(is_taken) {
            return Err(has_data(&new.cluster, &load.first_key));
        }
        if new_loads.iter().any(|load| load.read_only) {
            return refused("the new cluster is read-only; run `quorate read-only off` on it".to_owned());
        }
        let old_ports = etcd_ports(&replicas(self.old, &old).await);
        let new_replicas = replicas(self.new, &new).await;
        Ok(Clusters { old, new, old_ports, new_replicas, new_loads, read_only })
    }

    fn reader(&self) -> Result<Reader<'_>, BackupError> {
        (&self.file).rewind().map_err(unwritable)?;
        Reader::new(Box::new(BufReader::new(&self.file)))
    }

    /// Saves one moment of the old cluster to the file, and places its keys without loading them.
    async fn save(&self, clusters: &Clusters, stage: Stage) -> Result<Survey, BackupError> {
        self.file.set_len(0).and_then(|()| (&self.file).rewind()).map_err(unwritable)?;
        let mut out = Target::File(BufWriter::new(self.file.try_clone().map_err(unwritable)?));
        let progress = |keys, all| (self.progress)(stage, keys, all);
        let mut summary = save_with_summary(self.old, &mut out, &progress).await?;

        let sharding = Sharding::new(clusters.new.shards);
        let new_ports = etcd_ports(&clusters.new_replicas);
        let mut layout = Layout::new(sharding, &new_ports, self.port_move.clone(), u64::MAX / 2);
        let mut id = Xxh3::new();
        id.update(clusters.old.cluster.as_bytes());
        id.update(&summary.keys.to_le_bytes());
        let mut sizes: BTreeMap<ShardId, u64> = BTreeMap::new();
        let mut reader = self.reader()?;
        while let Some(part) = reader.next()? {
            let placed = match part {
                Part::Shard { shards, revision } => {
                    id.update(&revision.to_le_bytes());
                    layout.begin_shard(shards)?
                }
                Part::Leases(leases) => layout.place_leases(leases),
                Part::Keys(records) => layout.place_records(records)?,
                _ => Placed::default(),
            };
            for record in placed.records {
                *sizes.entry(sharding.shard_of(&record.key)).or_default() +=
                    record.payload() as u64 + RECORD_OVERHEAD;
            }
        }

        summary.warnings.extend(loading::warnings(&layout));
        let mut losses = Vec::from_iter(parted_leases(&layout));
        losses.extend(self.lost_ports(&clusters.old_ports, &new_ports));
        let mut obstacles = Vec::from_iter(lack_of_space(&sizes, &clusters.new_replicas));
        if let Some(PortMove { name, .. }) =
            self.port_move.as_ref().filter(|it| !new_ports.contains(&it.name))
        {
            obstacles.push(format!("the new cluster has no etcd port {name}; set etcd.name on its nodes"));
        }
        if self.accepts_losses {
            summary.warnings.append(&mut losses);
        }
        Ok(Survey { id: id.digest().max(1), summary, accepted: accept(&obstacles, &losses) })
    }

    fn lost_ports(&self, old: &BTreeSet<String>, new: &BTreeSet<String>) -> Vec<String> {
        let mut losses = Vec::new();
        for name in old.difference(new) {
            if !name.is_empty() {
                losses.push(format!("the new cluster has no etcd port {name}; set etcd.name on its nodes"));
            } else if self.port_move.is_none() {
                let text = "the etcd port has no name, and needs one with several shards; set etcd.name on the new \
                            nodes, and pass it with --port";
                losses.push(text.to_owned());
            }
        }
        losses
    }
}

/// Fails unless all can move. The operator can accept `losses`, but not `obstacles`.
fn accept(obstacles: &[String], losses: &[String]) -> Result<(), BackupError> {
    let problems = [obstacles, losses].concat();
    if problems.is_empty() {
        return Ok(());
    }
    let remedy = if obstacles.is_empty() { "\nTo go on nevertheless, pass --force" } else { "" };
    refused(format!(
        "nothing was copied, because not everything can move:\n* {}{remedy}",
        problems.join("\n* ")
    ))
}

fn parted_leases(layout: &Layout) -> Option<String> {
    let effects = &layout.effects;
    let examples = effects.parted_examples.iter().map(|(lease, key)| format!("{lease} with {}", quoted(key)));
    let examples: Vec<String> = examples.collect();
    (effects.parted_leases > 0).then(|| {
        format!(
            "leases whose keys would part, and no longer end together: {}, such as {}; revoke them, or give their keys \
             a common part in braces",
            effects.parted_leases,
            examples.join(", ")
        )
    })
}

fn lack_of_space(sizes: &BTreeMap<ShardId, u64>, replicas: &[ShardStatus]) -> Option<String> {
    replicas.iter().find_map(|replica| {
        let needed = *sizes.get(&replica.shard)?;
        let limit = replica.limit?.bytes;
        (needed > limit).then(|| {
            format!(
                "{} needs {needed} bytes, and may have {limit}; give the new nodes more capacity",
                replica.shard
            )
        })
    })
}
