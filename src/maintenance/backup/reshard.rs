//! Copies a cluster into a new one with another number of shards.
//!
//! It is a backup and a restore, with the old cluster read-only from before the moment on. That cluster no longer
//! changes, so each attempt makes the same copy, and needs no state of its own: the load of the new cluster has an ID
//! that follows from the revisions of the old one. The old cluster learns its successor before the new one opens.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, BufWriter, Seek};

use futures_util::future::try_join_all;

use super::layout::Layout;
use super::loading::{Loaded, Shards};
use super::placing::{Options, Placer};
use super::port_move::{PortMove, tag_of};
use super::{BackupError, Contents, Reader, Target, has_data, save_with_summary, unwritable};
use crate::client::Client;
use crate::logic::cluster::ClusterMap;
use crate::logic::kv::op::{LoadStatus, Revision};
use crate::logic::kv::{Sharding, Succession, Successor, quoted};
use crate::maintenance::load::{Summary, is_occupied, statuses_to_fill};
use crate::maintenance::plan::{Plan, etcd_ports, replicas};
use crate::maintenance::revisions::Calendar;
use crate::messages::backup::Part;

/// The number of the new cluster's addresses that the old one tells its clients.
const TOLD_ADDRESSES: usize = 7;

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

/// What a reshard has done, or would do.
#[derive(Debug)]
pub(crate) struct Copied {
    pub summary: Summary,
    /// Whether an earlier command has made the same copy, so that nothing is left to do.
    pub was_complete: bool,
}

/// The two clusters, as they are before the copy.
struct Clusters {
    old: ClusterMap,
    new: ClusterMap,
    old_ports: BTreeSet<String>,
    empty_plan: Plan,
    calendar: Calendar,
    /// The number of old shards that are read-only.
    read_only: usize,
    /// The ID of the copy, if all old shards know it already.
    known_copy: Option<u64>,
}

/// The plan for the copy of one moment.
struct Survey {
    shards: Shards,
    summary: Summary,
    opening_revision: Revision,
    /// Why the copy cannot be made, if it cannot.
    refusal: Option<String>,
}

impl Survey {
    fn accepted(self) -> Result<Survey, BackupError> {
        match self.refusal {
            Some(text) => refused(text),
            None => Ok(self),
        }
    }
}

fn refused<T>(text: String) -> Result<T, BackupError> {
    Err(BackupError::Refused(text))
}

fn addresses(map: &ClusterMap) -> impl Iterator<Item = &String> {
    map.members().map(|(_, member)| &member.address)
}

impl Reshard<'_> {
    /// Finds out what cannot move, and changes nothing.
    pub(crate) async fn check(&self) -> Result<Copied, BackupError> {
        let survey = self.survey(&self.clusters().await?, Stage::Checking).await?.accepted()?;
        Ok(Copied { summary: survey.summary, was_complete: survey.shards.filled.is_empty() })
    }

    /// Makes the old cluster read-only, and fills and opens the new one. It can be repeated, also after a success.
    pub(crate) async fn run(&self) -> Result<Copied, BackupError> {
        let clusters = self.clusters().await?;
        if clusters.read_only < clusters.old.shards as usize {
            self.survey(&clusters, Stage::Checking).await?.accepted()?;
        }
        // From here on no transaction commits, and the moment waits for the parts of those that have.
        if !mutant!(CopiesWhileWritable) {
            self.old.set_read_only(true).await?;
        }
        let survey = self.survey(&clusters, Stage::Reading).await?;
        // Clients have added the cause since the first check. No earlier attempt relies on the switch.
        if survey.refusal.is_some() && clusters.read_only == 0 {
            self.old.set_read_only(false).await?;
        }
        let Survey { shards, summary: mut planned, opening_revision, .. } = survey.accepted()?;
        // The new cluster may demand logins by now, and its users may have changed. So nothing is done twice.
        if shards.filled.is_empty() {
            if clusters.known_copy.is_none() {
                self.announce_successor(&clusters, shards.id, opening_revision).await?;
            }
            return Ok(Copied { summary: planned, was_complete: true });
        }
        let progress = |keys| (self.progress)(Stage::Writing, keys, planned.keys);
        let mut loaded = Loaded::fill(self.new, self.placer(&clusters)?, &shards, &progress).await?;
        loaded.verify().await?;
        loaded.add_users(self.new).await?;
        let after = loaded.opening_revision();
        self.announce_successor(&clusters, shards.id, after).await?;
        let mut summary = loaded.open(self.new, after).await?;
        planned.warnings.retain(|warning| !summary.warnings.contains(warning));
        summary.warnings.append(&mut planned.warnings);
        Ok(Copied { summary, was_complete: false })
    }

    fn options(&self) -> Options {
        Options { port_move: self.port_move.clone(), seen_revision: Some(0), ..Options::default() }
    }

    /// Makes each old shard refuse its clients. That fails if the shard is writable again.
    async fn announce_successor(
        &self,
        clusters: &Clusters,
        copy: u64,
        revision: Revision,
    ) -> Result<(), BackupError> {
        if mutant!(OpensBesideOriginal) {
            return Ok(());
        }
        let successor = Successor {
            addresses: addresses(&clusters.new).take(TOLD_ADDRESSES).cloned().collect(),
            copy,
            options: self.options().digest(),
            attempt: fastrand::u64(1..),
            revision,
        };
        let replace = |shard| self.old.hand_over(shard, Succession::Replace(successor.clone()));
        try_join_all(Sharding::new(clusters.old.shards).all().map(replace)).await?;
        Ok(())
    }

    async fn clusters(&self) -> Result<Clusters, BackupError> {
        let old = self.old.await_cluster().await?;
        let new = self.new.await_cluster().await?;
        if old.shards == new.shards {
            return refused(format!(
                "both clusters have the same number of shards, {}; set cluster.shards before the new one first starts",
                old.shards
            ));
        }
        let old_loads = self.old.load_statuses().await?;
        let new_loads = statuses_to_fill(self.new, Sharding::new(new.shards).all()).await?;
        let successors: Vec<&Successor> = old_loads.iter().flat_map(|load| &load.successor).collect();
        if let Some(successor) = successors.first() {
            self.check_repetition(successor, &new, &new_loads)?;
        }
        let known_copy = successors.first().filter(|_| successors.len() == old_loads.len()).map(|it| it.copy);
        let read_only = old_loads.iter().filter(|load| load.read_only).count();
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
        let empty_plan = Plan::for_cluster(self.new).await?;
        Ok(Clusters {
            old,
            new,
            old_ports,
            empty_plan,
            calendar: Calendar::of(self.new),
            read_only,
            known_copy,
        })
    }

    /// Checks that the command is the one that has replaced the old cluster. Another would make a second copy.
    fn check_repetition(
        &self,
        successor: &Successor,
        new: &ClusterMap,
        new_loads: &[LoadStatus],
    ) -> Result<(), BackupError> {
        let is_same_cluster = new_loads.iter().any(|load| load.backup == successor.copy)
            || addresses(new).any(|address| successor.addresses.contains(address));
        let at = successor.addresses.join(",");
        if !is_same_cluster {
            return refused(format!(
                "nothing was copied, because the cluster at {at} has already replaced the old one; reshard that \
                 cluster, or first reopen the old one with `quorate read-only off`"
            ));
        }
        if successor.options != self.options().digest() {
            return refused(format!(
                "nothing was copied, because the cluster at {at} has a copy that was made with another --port or \
                 --port-prefix; pass the same options, or first give that copy up"
            ));
        }
        Ok(())
    }

    fn placer(&self, clusters: &Clusters) -> Result<Placer<'_>, BackupError> {
        (&self.file).rewind().map_err(unwritable)?;
        let reader = Reader::new(Box::new(BufReader::new(&self.file)))?;
        Ok(Placer::new(clusters.calendar, reader, clusters.empty_plan.clone(), &self.options()))
    }

    /// Saves one moment of the old cluster to the file, and plans its load.
    async fn survey(&self, clusters: &Clusters, stage: Stage) -> Result<Survey, BackupError> {
        self.file.set_len(0).and_then(|()| (&self.file).rewind()).map_err(unwritable)?;
        let mut out = Target::File(BufWriter::new(self.file.try_clone().map_err(unwritable)?));
        let progress = |keys, all| (self.progress)(stage, keys, all);
        let summary = save_with_summary(self.old, &mut out, None, &progress).await?;
        let placer = self.placer(clusters)?.skim()?;
        let id = clusters.known_copy.unwrap_or_else(|| self.id_of_copy(&clusters.old, &placer));
        let shards = Shards::choose(self.new, &Contents::default(), id, true).await?;
        let mut survey =
            Survey { shards, summary, opening_revision: placer.opening_revision(), refusal: None };
        if survey.shards.filled.is_empty() {
            return Ok(survey);
        }

        let mut findings = placer.assess(self.new, &survey.shards).await?;
        findings.losses.extend(parted_leases(&placer.layout));
        findings.losses.extend(self.lost_ports(&clusters.old_ports, &placer.plan.ports));
        if let Some(port) = self.port_move.as_ref().filter(|it| !placer.plan.ports.contains(&it.name)) {
            findings.obstacles.push(no_port(&port.name));
        }
        match findings.accept(self.accepts_losses) {
            Ok(warnings) => survey.summary.warnings.extend(warnings),
            Err(refusal) => survey.refusal = Some(refusal),
        }
        Ok(survey)
    }

    /// Returns an ID that is the same for two attempts exactly if they would load the same keys and users.
    fn id_of_copy(&self, old: &ClusterMap, placer: &Placer<'_>) -> u64 {
        let mut id = placer.revisions.clone();
        id.update(old.cluster.as_bytes());
        id.update(&placer.keys.to_le_bytes());
        id.update(&self.options().digest().to_le_bytes());
        id.update(&Part::Users(placer.reader.users.clone()).encode());
        id.update(&Part::Roster(placer.reader.roster.clone()).encode());
        id.digest().max(1)
    }

    fn lost_ports(&self, old: &BTreeSet<String>, new: &BTreeSet<String>) -> Vec<String> {
        let loss = |name: &String| {
            match &self.port_move {
            None if name.is_empty() && !new.contains(name) => Some(
                "the etcd port has no name, and needs one with several shards; set etcd.name on the new nodes, and \
                 pass it with --port"
                    .to_owned(),
            ),
            _ if name.is_empty() => None,
            Some(port) if port.moves(tag_of(name).as_bytes()) => Some(format!(
                "--port would rename the keys of the etcd port {name}, which has a name already; leave the option out"
            )),
            _ => (!new.contains(name)).then(|| no_port(name)),
        }
        };
        old.iter().filter_map(loss).collect()
    }
}

fn no_port(name: &str) -> String {
    format!("the new cluster has no etcd port {name}; set etcd.name on its nodes")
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
