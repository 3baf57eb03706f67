//! Saves what is readable in damaged data directories as a backup, or as a snapshot of etcd. It only reads them.
//!
//! `shard` rebuilds the store of one shard from all directories.

mod shard;

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

pub(crate) use self::shard::SalvagedShard;
use super::export::{check_new, publish, update_from_store, write_for_etcd};
use crate::logic::access::Roster;
use crate::logic::cluster::{Catalog, ClusterMap, all_shards, system_shard};
use crate::logic::features::NEWEST;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::Machine;
use crate::logic::kv::op::{Command, LogCommand, Range};
use crate::messages::admin::{AdminReply, AdminRequest};
use crate::messages::backup::{Part, ShardSaver, head};
use crate::node::exit::{DAMAGED, Failure, INTERNAL, REFUSED};
use crate::node::platform::compatibility::check_level;
use crate::node::platform::environment::NodeFiles;
use crate::node::platform::identity::{DataDir, LOCK_FILE, RealFiles};
use crate::storage::{LogRemains, ShardRemains, SnapshotRemains};

/// What to write.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    /// A snapshot of etcd instead of a backup.
    pub for_etcd: bool,
    /// Also the data after the first loss.
    pub past_gaps: bool,
}

/// The result of a salvage.
pub(crate) struct Salvaged {
    pub keys: u64,
    /// The damaged files.
    pub damage: Vec<String>,
    pub shards: Vec<SalvagedShard>,
}

/// What is left in one directory.
struct Source {
    dir: PathBuf,
    node: Option<NodeId>,
    map: Option<ClusterMap>,
    catalog: Option<Catalog>,
    log: LogRemains,
    snapshots: Vec<SnapshotRemains>,
    /// Keeps a node from starting meanwhile.
    _lock: Option<File>,
}

/// Changes the exit code of data that only a newer program can read. Here, that of damage says that a file was written.
fn refusal(failure: Failure) -> Failure {
    Failure { code: REFUSED, ..failure }
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::unavailable(format!("cannot read {}: {error}", path.display()))
}

/// Returns the contents of a small file, or notes its damage.
fn unless_damaged<T>(
    read: Result<T, Failure>,
    path: &Path,
    damage: &mut Vec<String>,
) -> Result<Option<T>, Failure> {
    match read {
        Ok(contents) => Ok(Some(contents)),
        Err(failure) if matches!(failure.code, DAMAGED | INTERNAL) => {
            damage.push(format!("{} is damaged", path.display()));
            damage.dedup();
            Ok(None)
        }
        Err(failure) => Err(failure),
    }
}

impl Source {
    fn read(dir: &Path, damage: &mut Vec<String>) -> Result<Source, Failure> {
        if !dir.join("log").exists() && !dir.join("snapshots").exists() {
            let text = format!(
                "{} has neither `log` nor `snapshots`; name the data directory of a node",
                dir.display()
            );
            return Err(Failure::usage(text));
        }
        let lock = File::open(dir.join(LOCK_FILE)).ok();
        if let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock_shared) {
            return Err(Failure::unavailable(format!(
                "{} is in use by another process. If its node serves, save its memory with `quorate backup --stale`; \
                 else stop it",
                dir.display()
            )));
        }
        let owner =
            unless_damaged(DataDir::node_and_store(dir), &dir.join("identity.toml"), damage)?.flatten();
        let files = RealFiles(dir.to_owned());
        let mut map = unless_damaged(files.read_map(), &dir.join("cluster-map"), damage)?.flatten();
        let catalog = unless_damaged(files.read_catalog(), &dir.join("cluster-map"), damage)?;
        if let Some((map, (node, store))) = map.as_mut().zip(owner) {
            check_level(map, NEWEST, node).map_err(refusal)?;
            if let Some(member) = map.nodes.get_mut(&node).filter(|member| member.store == 0) {
                member.store = store;
            }
        }
        let log = LogRemains::read(&dir.join("log")).map_err(unreadable(dir))?;
        damage.extend(log.findings.iter().map(|finding| format!("{}: {finding}", dir.display())));
        let snapshots = SnapshotRemains::list(&dir.join("snapshots")).map_err(unreadable(dir))?;
        let node = owner.map(|(node, _)| node);
        Ok(Source { dir: dir.to_owned(), node, map, catalog, log, snapshots, _lock: lock })
    }

    /// Whether the directory has had a replica of the shard since the cluster was created.
    fn has_founding_replica(&self, shard: ShardId) -> bool {
        let (Some(node), Some(map), Some(catalog)) = (self.node, &self.map, &self.catalog) else {
            return false;
        };
        catalog.is_first_voter(map, shard, node)
            && self.log.shards.get(&shard).is_none_or(ShardRemains::is_first_incarnation)
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.log.shards.keys().copied().chain(self.snapshots.iter().map(|snapshot| snapshot.shard))
    }
}

/// Compares more than the names, because many clusters have the default name.
fn have_same_history(map: &ClusterMap, other: &ClusterMap) -> bool {
    if (&map.cluster, map.shards, map.recovery) != (&other.cluster, other.shards, other.recovery) {
        return false;
    }
    let common = || map.nodes.iter().filter_map(|(node, member)| Some((member, other.nodes.get(node)?)));
    if common().any(|(ours, theirs)| ours.store != 0 && ours.store == theirs.store) {
        return true;
    }
    // Founders enter their directories into the map only after their start, so early maps may share none.
    common().next().is_some()
        && common()
            .all(|(ours, theirs)| ours.address == theirs.address && (ours.store == 0 || theirs.store == 0))
}

/// Checks that equal terms and indexes mean equal entries in all directories.
fn check_same_history(sources: &[Source]) -> Result<(), Failure> {
    let maps: Vec<_> =
        sources.iter().filter_map(|source| Some((&source.dir, source.map.as_ref()?))).collect();
    for (dir, map) in &maps {
        if let Some((other_dir, _)) = maps.iter().find(|(_, other)| !have_same_history(map, other)) {
            return Err(Failure::usage(format!(
                "{} and {} belong to different clusters, or a recovery has separated them; salvage each by itself",
                dir.display(),
                other_dir.display()
            )));
        }
    }
    Ok(())
}

/// Writes the newest data of these directories of one cluster to a new file.
///
/// # Errors
/// If a directory is in use or none has data, or the file exists or cannot be written.
pub(crate) fn salvage(dirs: &[PathBuf], file: &Path, options: Options) -> Result<Salvaged, Failure> {
    check_new(file)?;
    let mut damage = Vec::new();
    let sources = dirs.iter().map(|dir| Source::read(dir, &mut damage)).collect::<Result<Vec<_>, _>>()?;
    check_same_history(&sources)?;
    let Some(highest) = sources.iter().flat_map(Source::shards).max() else {
        let text =
            "no entry and no snapshot is readable; name the directories of other nodes, or restore a backup";
        return Err(Failure::new(REFUSED, text));
    };
    let mut map = sources.iter().filter_map(|source| source.map.clone()).max_by_key(|map| map.number);
    let catalogs = sources.iter().filter_map(|source| source.catalog.clone());
    let catalog = catalogs.reduce(|best, next| if next.supersedes(&best) { next } else { best });
    let has_files = map.is_some() && catalog.is_some();
    let mut catalog = catalog.unwrap_or_default();

    let has_system = sources.iter().flat_map(Source::shards).any(|shard| shard == ShardId::SYSTEM);
    let guess = map.as_ref().map_or(highest.0.max(1 + u32::from(has_system)), |map| map.shards);
    let system = system_shard(guess);
    let (machine, mut report) = shard::rebuild(system, &sources, options.past_gaps, &mut damage)?;
    update_from_store(&mut map, &mut catalog, &machine);
    if catalog.is_awaited || (!has_files && !report.missing.is_empty()) {
        report.missing.push("possibly users and roles; check them after the restore".to_owned());
    }
    let shards = map.as_ref().map_or(guess, |map| map.shards);
    let mut stores = BTreeMap::from([(system, machine)]);
    let mut reports = vec![report];
    for shard in all_shards(shards).filter(|shard| *shard != system) {
        let (machine, report) = shard::rebuild(shard, &sources, options.past_gaps, &mut damage)?;
        stores.insert(shard, machine);
        reports.push(report);
    }
    if stores.values().any(|store| store.stats().is_closed) {
        let text = "the readable data ends within a restore or an import; repeat that with a new cluster";
        return Err(Failure::new(REFUSED, text));
    }
    finish_transactions(&mut stores);

    let users = map.as_ref().map(|map| map.users.clone()).unwrap_or_default();
    let keys = if options.for_etcd {
        write_for_etcd(file, &stores[&system], shards, &users, &catalog)?;
        write_shard(&stores[&system], shards, &mut io::sink()).map_err(unreadable(file))?
    } else {
        let begin =
            Part::Begin { id: fastrand::u64(1..), cluster: map.map(|map| map.cluster).unwrap_or_default() };
        let head = head(begin, Roster { users, accounts: catalog.accounts.for_client(true) });
        publish(file, |output| {
            let mut output = BufWriter::new(output);
            output.write_all(&head)?;
            let mut keys = 0;
            for shard in (1..=shards).map(ShardId) {
                keys += write_shard(&stores[&shard], shards, &mut output)?;
            }
            output.write_all(&Part::End { keys }.encode())?;
            output.flush().map(|()| keys)
        })?
    };
    Ok(Salvaged { keys, damage, shards: reports })
}

/// Applies the prepared parts of the transactions over several shards that are decided, as their coordinators would.
fn finish_transactions(stores: &mut BTreeMap<ShardId, Machine>) {
    let steps: Vec<_> =
        stores.iter().flat_map(|(home, store)| store.transactions().last_steps(*home)).collect();
    for (participant, step) in steps {
        if let Some(store) = stores.get_mut(&participant) {
            // The step does nothing if the part is finished already.
            drop(store.apply(store.applied() + 1, LogCommand::new(0, None, Command::Step(Box::new(step)))));
        }
    }
}

/// Writes the parts of a backup for one store, and returns the number of keys.
fn write_shard(machine: &Machine, shards: u32, output: &mut dyn Write) -> io::Result<u64> {
    let store = machine.freeze();
    let mut saver = ShardSaver::new(shards, Range::default(), 0);
    while let Some(request) = saver.request() {
        let reply = match request {
            AdminRequest::Backup { range, .. } => store.range(&range),
            AdminRequest::BackupLeases { after, .. } => {
                store.leases_after(after).map_err(io::Error::other)?
            }
            _ => unreachable!("a saver only reads keys and leases"),
        };
        for part in saver.parts(AdminReply::Backup { copy: 0, reply }).map_err(io::Error::other)? {
            output.write_all(&part.encode())?;
        }
    }
    Ok(saver.keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::cluster::Member;
    use crate::logic::ids::GroupId;

    fn map(host: &str, stores: [u64; 3]) -> ClusterMap {
        let member =
            |(id, store)| (NodeId(id), Member { address: format!("{host}:{id}"), store, removed: false });
        let groups = [(GroupId(1), (1..=3).map(NodeId).collect())].into();
        ClusterMap::initial("quorate", 1, NEWEST, (1..).zip(stores).map(member).collect(), groups)
    }

    #[test]
    fn a_shard_before_its_first_election_has_lost_nothing() {
        let source = |node| Source {
            dir: PathBuf::new(),
            node: Some(NodeId(node)),
            map: Some(map("here", [11, 12, 13])),
            catalog: Some(Catalog::default()),
            log: LogRemains::default(),
            snapshots: Vec::new(),
            _lock: None,
        };
        let is_complete = |source: Source| {
            let (_, report) = shard::rebuild(ShardId(1), &[source], false, &mut Vec::new()).expect("rebuilt");
            report.missing.is_empty()
        };
        assert!(is_complete(source(1)));
        assert!(!is_complete(source(4)), "the replicas are on other nodes");
        assert!(!is_complete(Source { map: None, ..source(1) }), "the replicas may be on other nodes");
        let mut damaged = source(1);
        damaged.log.findings.push("the log is missing".to_owned());
        assert!(!is_complete(damaged));
    }

    #[test]
    fn founders_belong_together_before_they_know_the_directories_of_each_other() {
        let first = map("here", [11, 0, 0]);
        assert!(have_same_history(&first, &map("here", [0, 12, 0])));
        assert!(have_same_history(&first, &map("moved", [11, 12, 13])));
        assert!(!have_same_history(&first, &map("there", [0, 22, 0])));
        assert!(!have_same_history(&first, &map("here", [21, 22, 23])));
        assert!(!have_same_history(&first, &first.recover(NodeId(1), 5)));
    }
}
