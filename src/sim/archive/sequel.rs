//! The last phase of a run, after the archive has caught up: a state is restored into another cluster, and then the
//! data of the original cluster is replaced while the followers keep running.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::clients::{LONG_TTL_MS, SHORT_TTL_MS};
use super::followers::Followers;
use super::reads::{open, read};
use super::states::{State, all_keys, timeless};
use super::{Clocks, IDENTITY, LONG_HISTORY, NEW_LINE, RESTORES, Run, SECOND, failed};
use crate::client::Client;
use crate::logic::kv::op::{Lifetime, Record};
use crate::maintenance::archive::{ArchiveError, Rebuilt, Target};
use crate::maintenance::backup::{self, BackupError, Options};
use crate::sim::cluster::Cluster;
use crate::sim::faults::Fault;
use crate::sim::nemesis::Nemesis;
use crate::sim::returns::recoveries::recover;
use crate::sim::run::{Broken, RECOVERY};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disaster {
    /// All disks are lost, and the new cluster is restored from the archive. With `Founding`, it gets new data instead.
    Restore,
    Founding,
    /// All machines are rolled back to snapshots of their volumes.
    Rollback,
    /// The cluster is recovered from the data of one node.
    Recovery,
}

pub(super) async fn restore(client: &Client, rebuilt: &Rebuilt) -> Result<(), BackupError> {
    let read = || rebuilt.open().map_err(|error| BackupError::Io("read", error));
    let options = Options { seen_revision: Some(0), ..Options::default() };
    let contents = backup::survey(read()?)?;
    backup::plan_restore(client, read()?, &contents, &options).await?.run(read()?, &|_| {}).await.map(drop)
}

async fn read_keys(client: &Client) -> Result<BTreeMap<Bytes, Record>, Broken> {
    let records = client.pages(all_keys()).all().await.map_err(failed)?;
    Ok(records.iter().map(|record| (record.key.clone(), timeless(record))).collect())
}

/// Overwrites keys of all shards.
async fn overwrite(client: &Client, value: &str, count: u32) -> Result<(), Broken> {
    for number in 0..count {
        let key = format!("sequel/{}", number % 24);
        client.put(key, value.to_owned()).await.map_err(failed)?;
    }
    Ok(())
}

impl Run {
    fn draw_state(&self, random: &mut Rng) -> Result<Rebuilt, Broken> {
        let mut line = self.present_line()?;
        let target = self.draw_target(&line, random);
        let drawn = self.check_target(&mut line, &target)?;
        drawn.map_or_else(|| read(&mut line, &Target::Latest).map_err(failed), Ok)
    }

    pub(super) async fn restore_elsewhere(&self, random: &mut Rng) -> Result<(), Broken> {
        let rebuilt = self.draw_state(random)?;
        let mut options = self.plan.cluster_options(random.u64(..), 1);
        options.config.cluster.shards = self.cluster.config().cluster.shards;
        options.config.restore.start_closed = random.bool();
        let other = Cluster::start_unobserved(options);
        let result =
            self.check_restore(&other.client_with_deadline("operator", RECOVERY).await, &rebuilt).await;
        other.crash_all();
        result
    }

    async fn check_restore(&self, client: &Client, rebuilt: &Rebuilt) -> Result<(), Broken> {
        restore(client, rebuilt).await.map_err(|error| (RESTORES, error.to_string()))?;
        let state = State::of(rebuilt);
        let found = read_keys(client).await?;
        let may_expire = |record: &Record| match record.lifetime {
            Lifetime::Forever => false,
            Lifetime::Ttl(left_ms) => left_ms <= SHORT_TTL_MS || self.clocks == Clocks::Jumping,
            Lifetime::Lease(id) => state.leases[&id] < LONG_TTL_MS,
        };
        for key in state.records.keys().chain(found.keys()) {
            let (saved, found) = (state.records.get(key), found.get(key));
            let is_right =
                found == saved.map(timeless).as_ref() || (found.is_none() && saved.is_some_and(may_expire));
            self.require(RESTORES, is_right, || format!("{saved:?} is restored as {found:?}"))?;
        }
        for (id, _) in state.leases.iter().filter(|(_, ttl_ms)| **ttl_ms == LONG_TTL_MS) {
            let found = client.lease_status(*id).await.map_err(failed)?.map(|status| status.ttl_ms);
            self.require(RESTORES, found == Some(LONG_TTL_MS), || format!("{id} has {found:?} ms"))?;
        }
        let users = Vec::from_iter(client.roster(false).await.map_err(failed)?.accounts.users.into_keys());
        self.require(RESTORES, users == state.users, || {
            format!("{:?} are restored as {users:?}", state.users)
        })
    }

    fn draw_disaster(&self, nemesis: &Nemesis, random: &mut Rng) -> Disaster {
        let config = self.cluster.config();
        let is_whole =
            nemesis.lost().is_empty() && nemesis.damaged().is_empty() && !nemesis.injects(Fault::Replace);
        let mut possible = vec![Disaster::Restore, Disaster::Founding];
        // A follower can distinguish a rollback from a gap only while the cluster still has the history.
        if is_whole && config.history.max_bytes == LONG_HISTORY {
            possible.extend([Disaster::Rollback; 3]);
        }
        if is_whole && BTreeSet::from_iter(config.cluster.nodes.iter().map(|node| node.group)).len() == 1 {
            possible.push(Disaster::Recovery);
        }
        possible[random.usize(..possible.len())]
    }

    pub(super) async fn replace_data(
        &self,
        nemesis: &Nemesis,
        followers: &Followers,
        random: &mut Rng,
    ) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let disaster = self.draw_disaster(nemesis, random);
        self.note(format!("the sequel is a {disaster:?}"));
        nemesis.dismiss();
        let old = self.present_line()?.name;
        let before = self.operator().await.identity().await.map_err(failed)?;
        let rebuilt = self.draw_state(random)?;
        let mut nodes = Vec::from_iter(cluster.nodes().into_iter().filter(|node| cluster.is_founder(*node)));
        let mut volumes = Vec::new();
        if disaster == Disaster::Rollback {
            cluster.crash_all();
            volumes.extend(nodes.iter().map(|node| cluster.machine(*node).copy_volume()));
            nodes.iter().for_each(|node| cluster.start_node(*node));
            let client = self.operator().await;
            overwrite(&client, "rolled back", 24).await?;
            self.await_line(&client, |name| name == old).await?;
        }
        let last = State::of(&read(&mut self.present_line()?, &Target::Latest).map_err(failed)?);

        cluster.crash_all();
        cluster.watch().stop_checking_replicas();
        // A paused follower resumes when the cluster's revisions have already passed the last revisions that it saw.
        let are_paused = random.bool();
        for process in followers.processes().filter(|_| are_paused) {
            process.pause().await;
        }
        sleep(SECOND * random.u32(4..12)).await;
        match disaster {
            Disaster::Restore | Disaster::Founding => {
                self.machines().for_each(|node| cluster.machine(node).wipe())
            }
            Disaster::Rollback => {
                nodes.iter().zip(&volumes).for_each(|(node, it)| cluster.machine(*node).restore_volume(it));
            }
            Disaster::Recovery => {
                nodes = vec![nodes[random.usize(..nodes.len())]];
                recover(cluster, cluster.machine(nodes[0]), nodes[0])?;
            }
        }
        nodes.iter().for_each(|node| cluster.start_node(*node));
        let client = self.operator().await;
        if disaster == Disaster::Restore {
            // The followers find the empty cluster first.
            sleep(SECOND * random.u32(..12)).await;
            self.check_restore(&client, &rebuilt).await?;
        }
        overwrite(&client, "new", [24, 72][random.usize(..2)]).await?;
        for process in followers.processes() {
            process.resume().await;
        }
        let new = self.await_line(&client, |name| name != old).await?;
        self.check_old_line(&old, &last, &client).await?;
        let after = client.identity().await.map_err(failed)?;
        let is_restored_state = after.source.as_ref().is_some_and(|it| it.revisions == rebuilt.revisions);
        let is_right = match disaster {
            Disaster::Rollback => after == before,
            Disaster::Founding => after.id != before.id && after.source.is_none(),
            Disaster::Recovery => after.id != before.id && after.ancestors() == [before.id],
            Disaster::Restore => {
                after.id != before.id && after.ancestors() == [before.id] && is_restored_state
            }
        };
        self.require(IDENTITY, is_right, || format!("{before:?} has become {after:?}"))?;

        let chosen = |target| open(&self.bucket.exact()).choose(&target).map(|line| line.name);
        let latest = chosen(Target::Latest);
        let is_right = match disaster {
            Disaster::Restore | Disaster::Recovery => latest.as_ref().is_ok_and(|name| *name == new),
            // No operator has chosen this data, and the old line may contain more, so the latest state is ambiguous.
            Disaster::Founding | Disaster::Rollback => matches!(latest, Err(ArchiveError::Ambiguous(_))),
        };
        let earlier = chosen(Target::At(last.unix_ms));
        let is_right = is_right && earlier.as_ref().is_ok_and(|name| *name == old);
        self.require(NEW_LINE, is_right || self.clocks == Clocks::Jumping, || {
            format!("the latest state is in {latest:?}, and the last old one in {earlier:?}")
        })
    }

    /// Waits until a line has the keys of the cluster, and returns its name.
    async fn await_line(&self, client: &Client, is_wanted: impl Fn(&str) -> bool) -> Result<String, Broken> {
        let deadline = Instant::now() + RECOVERY;
        while Instant::now() < deadline {
            let keys = read_keys(client).await?;
            for mut line in open(&self.bucket.exact()).lines.into_iter().filter(|line| is_wanted(&line.name))
            {
                let state = read(&mut line, &Target::Latest).map(|rebuilt| State::of(&rebuilt));
                if state.is_ok_and(|state| state.records.values().map(timeless).eq(keys.values().cloned())) {
                    return self.check_files(&mut line).map(|()| line.name);
                }
            }
            sleep(SECOND).await;
        }
        Err((NEW_LINE, format!("no such line has the keys of the cluster: {:?}", self.bucket.files())))
    }

    /// Checks that the old line still ends at `last`, and loses no file while the new line is pruned.
    async fn check_old_line(&self, name: &str, last: &State, client: &Client) -> Result<(), Broken> {
        let files = || Vec::from_iter(self.bucket.files().into_iter().filter(|file| file.starts_with(name)));
        let before = files();
        for _ in 0..self.settings.keep_for.map_or(0, |keep_for| keep_for.as_secs().min(6) + 3) {
            overwrite(client, "later", 1).await?;
            sleep(2 * SECOND).await;
        }
        self.require(NEW_LINE, before == files(), || format!("{before:?} have become {:?}", files()))?;
        let line = open(&self.bucket.exact()).lines.into_iter().find(|line| line.name == name);
        let mut line = line.ok_or((NEW_LINE, "the old line is gone".to_owned()))?;
        self.check_files(&mut line)?;
        let state = State::of(&read(&mut line, &Target::Latest).map_err(failed)?);
        let is_same = state.records.values().map(timeless).eq(last.records.values().map(timeless));
        self.require(NEW_LINE, is_same && state.revisions == last.revisions, || {
            let other = state
                .records
                .values()
                .find(|it| last.records.get(&it.key).map(timeless) != Some(timeless(it)));
            format!(
                "the old line ended at {:?}, and now ends at {:?} with {other:?}",
                last.revisions, state.revisions
            )
        })
    }
}
