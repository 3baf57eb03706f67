//! Restores a backup of format 3, with its versions, revisions and leases.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use xxhash_rust::xxh3::Xxh3;

use super::layout::Placed;
use super::placing::{Options, Placer};
use super::{BackupError, Contents, Reader, has_data, users};
use crate::client::{Client, Loader};
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{Lifetime, Range, Record, Revision};
use crate::maintenance::load::{self, Summary};
use crate::maintenance::plan::Plan;
use crate::maintenance::revisions::Calendar;

/// The shards that a load fills.
pub(super) struct Shards {
    /// The ID of the load. It is the same in each attempt with the same data and options.
    pub id: u64,
    /// Those that an earlier attempt has not opened.
    pub filled: BTreeSet<ShardId>,
    /// Whether a load of other data, or with other options, was given up. Its users may be left.
    pub had_other_load: bool,
}

impl Shards {
    /// Checks all shards before any is closed, so that a refusal leaves the cluster as it was. A shard that has opened
    /// with the copy of a read-only cluster (`is_copy`) is never loaded again.
    pub(super) async fn choose(
        client: &Client,
        contents: &Contents,
        id: u64,
        is_copy: bool,
    ) -> Result<Shards, BackupError> {
        let map = client.await_cluster().await?;
        let sharding = Sharding::new(map.shards);
        let wanted: Vec<ShardId> = sharding.all().filter(|shard| contents.fills(sharding, *shard)).collect();
        let statuses = load::statuses_to_fill(client, wanted.iter().copied()).await?;
        let is_repeated = statuses.iter().any(|status| status.closed && status.backup == id);
        let had_other_load = statuses.iter().any(|status| status.closed && ![0, id].contains(&status.backup));
        let mut filled = BTreeSet::new();
        for (shard, status) in wanted.into_iter().zip(statuses) {
            // An attempt that was interrupted at its very end has opened some shards.
            let has_opened = !status.closed && status.backup == id;
            if has_opened && (is_copy || (is_repeated && status.has_keys)) {
                continue;
            }
            if load::is_occupied(&status) {
                return Err(has_data(&map.cluster, &status.first_key));
            }
            filled.insert(shard);
        }
        Ok(Shards { id, filled, had_other_load })
    }
}

/// A shard that an earlier attempt has not completed.
struct Filling {
    loader: Loader,
    /// The sum of the digests of the records that were added.
    digest: u128,
}

/// Shards that have all their keys, and are still closed.
pub(super) struct Loaded<'a> {
    placer: Placer<'a>,
    fillings: BTreeMap<ShardId, Filling>,
    summary: Summary,
}

/// A restore whose plan has found no obstacle.
pub(super) struct Restore {
    shards: Shards,
    /// The plan before any key was added.
    empty_plan: Plan,
    /// What the restore will do.
    pub summary: Summary,
}

impl Restore {
    /// Reads a whole backup, and plans its restore.
    pub(super) async fn plan(
        client: &Client,
        reader: Reader<'_>,
        contents: &Contents,
        options: &Options,
    ) -> Result<Restore, BackupError> {
        let shards = Shards::choose(client, contents, reader.id ^ options.digest(), false).await?;
        let empty_plan = Plan::for_cluster(client).await?;
        let users = reader.count_users();
        let placer = Placer::new(Calendar::of(client), reader, empty_plan.clone(), options).skim()?;
        let mut warnings =
            placer.assess(client, &shards).await?.accept(true).map_err(BackupError::Refused)?;
        warnings.extend(advice(&placer));
        Ok(Restore { shards, empty_plan, summary: Summary { keys: placer.keys, users, warnings } })
    }

    /// Executes the plan. `reader` must have the same backup.
    pub(super) async fn run(
        self,
        client: &Client,
        reader: Reader<'_>,
        options: &Options,
        progress: &dyn Fn(u64),
    ) -> Result<Summary, BackupError> {
        restore(
            client,
            Placer::new(Calendar::of(client), reader, self.empty_plan, options),
            &self.shards,
            progress,
        )
        .await
    }
}

/// Restores a backup that can be read only once. What does not fit is found when the load reaches it.
pub(super) async fn restore_stream(
    client: &Client,
    reader: Reader<'_>,
    options: &Options,
    progress: &dyn Fn(u64),
) -> Result<Summary, BackupError> {
    let shards = Shards::choose(client, &Contents::default(), reader.id ^ options.digest(), false).await?;
    let placer = Placer::new(Calendar::of(client), reader, Plan::for_cluster(client).await?, options);
    placer.assess(client, &shards).await?.accept(true).map_err(BackupError::Refused)?;
    restore(client, placer, &shards, progress).await
}

async fn restore(
    client: &Client,
    placer: Placer<'_>,
    shards: &Shards,
    progress: &dyn Fn(u64),
) -> Result<Summary, BackupError> {
    let mut loaded = Loaded::fill(client, placer, shards, progress).await?;
    loaded.summary.warnings.extend(advice(&loaded.placer));
    loaded.add_users(client).await?;
    let after = loaded.opening_revision();
    loaded.open(client, after).await
}

/// Returns the warnings of a restore that a reshard has no need for, because it can ask the old cluster.
fn advice(placer: &Placer<'_>) -> Vec<String> {
    let mut warnings = Vec::from_iter(placer.reader.expiry_warning());
    if placer.keys > 0 && placer.layout.saved_sharding.is_single() {
        let empty =
            placer.plan.ports.difference(&placer.layout.effects.filled_ports).filter(|it| !it.is_empty());
        warnings.extend(empty.map(|name| {
            format!(
                "the etcd port {name} has none of the keys; if the saved cluster had a port without a name, restore to \
                 a new cluster with `--port {name}`"
            )
        }));
    }
    if placer.is_ahead_of_clock() {
        let text = "the clock of this machine is behind the revisions of the backup; the cluster continues 10^9 above \
                    them. If clients have seen higher ones, restore to a new cluster with --above-revision";
        warnings.push(text.to_owned());
    }
    warnings
}

impl<'a> Loaded<'a> {
    /// Closes the shards, and writes all keys and leases.
    pub(super) async fn fill(
        client: &Client,
        mut placer: Placer<'a>,
        shards: &Shards,
        progress: &dyn Fn(u64),
    ) -> Result<Loaded<'a>, BackupError> {
        let loaders =
            try_join_all(shards.filled.iter().map(|shard| client.begin_load(*shard, shards.id))).await?;
        let fillings = loaders.into_iter().map(|loader| Filling { loader, digest: 0 });
        let mut fillings: BTreeMap<ShardId, Filling> = shards.filled.iter().copied().zip(fillings).collect();
        while let Some(placed) = placer.next()? {
            if let Some(obstacle) = placer.assess_data(shards).obstacles.first() {
                return Err(BackupError::Refused(format!(
                    "the backup was loaded in part, so the cluster stays closed: {obstacle}. Then repeat the command, \
                     or run `quorate import --cancel`"
                )));
            }
            let has_records = !placed.records.is_empty();
            add(&mut fillings, placer.plan.sharding, placed).await?;
            if has_records {
                try_join_all(fillings.values_mut().map(|it| it.loader.flush())).await?;
                progress(placer.reader.keys);
            }
        }
        try_join_all(fillings.values_mut().map(|it| it.loader.flush())).await?;
        let warnings = placer.assess_data(shards).accept(true).map_err(BackupError::Refused)?;
        let summary = Summary { keys: placer.keys, users: 0, warnings };
        Ok(Loaded { placer, fillings, summary })
    }

    /// Reads all keys back, and compares them with those that were added.
    pub(super) async fn verify(&mut self) -> Result<(), BackupError> {
        try_join_all(self.fillings.iter_mut().map(|(shard, filling)| filling.verify(*shard))).await.map(drop)
    }

    pub(super) async fn add_users(&mut self, client: &Client) -> Result<(), BackupError> {
        let Reader { users: saved, roster, .. } = &self.placer.reader;
        Ok(users::restore(client, saved, roster, &mut self.summary).await?)
    }

    pub(super) fn opening_revision(&self) -> Revision {
        self.placer.opening_revision()
    }

    /// Lets the shards serve clients from the revision after this one.
    pub(super) async fn open(mut self, client: &Client, after: Revision) -> Result<Summary, BackupError> {
        let loaders = self.fillings.into_values().map(|filling| filling.loader).collect();
        let has_logins = self.placer.reader.roster.accounts.is_enabled;
        load::open(
            client,
            loaders,
            after,
            self.placer.reader.source(),
            has_logins,
            &mut self.summary.warnings,
        )
        .await?;
        Ok(self.summary)
    }
}

async fn add(
    fillings: &mut BTreeMap<ShardId, Filling>,
    sharding: Sharding,
    placed: Placed,
) -> Result<(), BackupError> {
    for lease in placed.leases {
        if let Some(filling) = fillings.get_mut(&lease.lease.shard) {
            filling.loader.add_lease(lease).await?;
        }
    }
    for record in placed.records {
        if let Some(filling) = fillings.get_mut(&sharding.shard_of(&record.key)) {
            filling.digest = filling.digest.wrapping_add(digest(&record));
            filling.loader.add_record(record).await?;
        }
    }
    Ok(())
}

impl Filling {
    async fn verify(&mut self, shard: ShardId) -> Result<(), BackupError> {
        let mut found = 0_u128;
        let mut rest = Some(Range::default());
        while let Some(records) = self.loader.read(&mut rest).await? {
            for record in &records {
                found = found.wrapping_add(digest(record));
            }
        }
        if found != self.digest {
            return Err(BackupError::Refused(format!(
                "the keys of {shard} differ from those that were copied, so the new cluster stays closed; repeat the \
                 command"
            )));
        }
        Ok(())
    }
}

/// Returns a hash of all that a load keeps of a record. A time to live goes on running, so its length does not count.
fn digest(record: &Record) -> u128 {
    let lifetime = match record.lifetime {
        Lifetime::Forever => [0, 0],
        Lifetime::Ttl(_) => [1, 0],
        Lifetime::Lease(lease) => [2, lease.revision],
    };
    let numbers = [record.key.len() as u64, record.version, record.created, record.modified];
    let mut hasher = Xxh3::new();
    numbers.iter().chain(&lifetime).for_each(|number| hasher.update(&number.to_le_bytes()));
    hasher.update(&record.key);
    hasher.update(&record.value);
    hasher.digest128()
}
