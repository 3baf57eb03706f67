//! Imports the keys and leases of etcd, with their versions, revisions and IDs. See `docs/etcd-import.md`.
//!
//! * `live`: from a running etcd.
//! * `file`: from a snapshot.
//! * `accounts`: the users and roles.

mod accounts;
mod file;
mod live;

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use self::accounts::Added;
pub use self::file::verify_snapshot;
pub(crate) use self::file::{check_file, from_file, open_snapshot};
pub(crate) use self::live::{Ending, check_running, from_running};
use super::backup::users;
use super::load::{self, Summary};
use super::plan::{Plan, size_of};
use crate::client::{Client, Loader};
use crate::logic::access::Users;
use crate::logic::cluster::Source;
use crate::logic::etcd::accounts::{Stored, roster};
use crate::logic::etcd::keyspace::{Keyspace, lease_id, record};
use crate::logic::etcd::proto::KeyValue;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Lifetime, LoadedLease, Range, Revision};
use crate::logic::kv::{Sharding, quoted};
use crate::node::exit::{self, Failure};

/// The time to live of a lease that keys have, but that etcd has lost, in seconds.
const LOST_LEASE_TTL: i64 = 3600;

/// What an import is doing.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    /// The number of copied records, and of all.
    Copying(u64, u64),
    /// Waits for the writers to stop, and has the changes up to this revision.
    Following(Revision),
    /// The number of compared keys, and of all.
    Comparing(u64, u64),
}

/// What an import has done.
#[derive(Debug)]
pub(crate) struct Imported {
    pub summary: Summary,
    pub leases: u64,
    /// The revision of etcd, and the first one that the cluster serves.
    pub source_revision: Revision,
    pub revision: Revision,
}

/// The times to live of leases in seconds, by their IDs in etcd.
type Leases = BTreeMap<i64, i64>;

/// The plan of an import.
struct Preview<'a> {
    keys: &'a Keyspace,
    plan: Plan,
    /// The size of each record by the hash of its key, if later changes may replace it.
    sizes: BTreeMap<u64, u64>,
    /// The number of keys.
    count: u64,
}

impl<'a> Preview<'a> {
    async fn new(client: &Client, keys: &'a Keyspace) -> Result<Self, Failure> {
        Ok(Preview { keys, plan: Plan::for_cluster(client).await?, sizes: BTreeMap::new(), count: 0 })
    }

    /// Adds a key that is not added again.
    fn add(&mut self, kv: KeyValue) {
        self.plan.add_record(&record(self.keys, kv), 0);
        self.count += 1;
    }

    /// Adds, replaces or deletes a key.
    fn change(&mut self, kv: KeyValue) {
        let record = record(self.keys, kv);
        let hash = xxh3_64(&record.key);
        let replaced = match size_of(&record) {
            0 => self.sizes.remove(&hash),
            size => self.sizes.insert(hash, size),
        };
        self.plan.add_record(&record, replaced.unwrap_or(0));
        self.count = self.sizes.len() as u64;
    }

    /// Fails if the keys so far do not fit.
    fn check(&self) -> Result<(), Failure> {
        let obstacle = self.plan.assess(&[self.keys.shard].into()).obstacles.into_iter().next();
        obstacle.map_or(Ok(()), |text| Err(Failure::new(exit::REFUSED, text)))
    }

    /// Adds the leases and users, and returns what the import would do.
    async fn finish(mut self, client: &Client, leases: u64, stored: &Stored) -> Result<Summary, Failure> {
        self.plan.add_leases(self.keys.shard, leases);
        let mut findings = self.plan.assess(&[self.keys.shard].into());
        let saved = roster(stored, self.keys).map_err(|error| Failure::damaged(error.to_string()))?;
        users::assess(client, &Users::new(), &saved, false, &mut findings).await?;
        let warnings = findings.accept(true).map_err(|text| Failure::new(exit::REFUSED, text))?;
        Ok(Summary { keys: self.count, users: saved.users.len() as u64, warnings })
    }
}

/// The shard that is being filled.
struct Destination<'a> {
    client: &'a Client,
    keys: &'a Keyspace,
    loader: Loader,
}

/// Returns the keys of the port with this name, after checking that its shard can take an import.
pub(crate) async fn prepare(client: &Client, port: &str) -> Result<Keyspace, Failure> {
    let map = client.await_cluster().await?;
    if map.shards > 1 && port.is_empty() {
        let text =
            format!("the cluster has {} shards; pass --port with the etcd.name of its nodes", map.shards);
        return Err(Failure::usage(text));
    }
    let keys = Keyspace::new(port, Sharding::new(map.shards));
    let status = load::statuses_to_fill(client, [keys.shard]).await?.remove(0);
    if load::is_occupied(&status) {
        let cluster = map.cluster;
        let key = quoted(&status.first_key);
        let text = match map.shards {
            1 => format!(
                "cluster {cluster:?} already has data, such as the key {key}; import into a new cluster, or delete \
                 all its keys with `quorate del --prefix '' --all`"
            ),
            _ => format!(
                "shard {} of cluster {cluster:?} already has data, such as the key {key}; import into a new cluster, \
                 or choose a port name that belongs to an empty shard",
                keys.shard.0
            ),
        };
        return Err(Failure::new(exit::REFUSED, text));
    }
    Ok(keys)
}

/// Removes what unfinished imports and restores have written, and opens their shards. Returns those.
pub(crate) async fn cancel(client: &Client) -> Result<Vec<ShardId>, Failure> {
    Ok(load::open_empty(client, client.await_cluster().await?.shards, |status| status.closed).await?)
}

/// Adds to an error what it means for the cluster, once the import has begun.
fn unfinished(Failure { message, code }: Failure) -> Failure {
    let advice = "The import is unfinished, and its shard serves no clients: repeat it, or run \
                  `quorate import --cancel`";
    Failure::new(code, format!("{message}. {advice}"))
}

impl<'a> Destination<'a> {
    async fn begin(client: &'a Client, keys: &'a Keyspace) -> Result<Self, Failure> {
        Ok(Destination { client, keys, loader: client.begin_load(keys.shard, 0).await? })
    }

    async fn add(&mut self, kv: KeyValue) -> Result<(), Failure> {
        Ok(self.loader.add_record(record(self.keys, kv)).await?)
    }

    /// Adds the leases, and opens the shard at the revision after `after`.
    async fn finish(
        mut self,
        leases: Leases,
        source_revision: Revision,
        after: Revision,
        added: &Added,
    ) -> Result<Imported, Failure> {
        let mut keys = 0;
        let mut lost = BTreeSet::new();
        let mut rest = Some(Range { keys_only: true, ..Range::default() });
        while let Some(page) = self.loader.read(&mut rest).await? {
            keys += page.len() as u64;
            lost.extend(page.iter().filter_map(|record| match record.lifetime {
                Lifetime::Lease(lease) => Some(lease_id(lease)).filter(|id| !leases.contains_key(id)),
                Lifetime::Forever | Lifetime::Ttl(_) => None,
            }));
        }
        let mut warnings = Vec::from_iter(lost.first().map(|first| {
            format!("etcd has keys whose lease does not exist, such as the lease {first:x}; they expire in an hour")
        }));
        let count = leases.len() as u64;
        for (id, ttl) in leases.into_iter().chain(lost.into_iter().map(|id| (id, LOST_LEASE_TTL))) {
            // In etcd, leases have no owners.
            let lease = LoadedLease::new(self.keys.lease(id), (ttl.max(1) as u64).saturating_mul(1000), None);
            self.loader.add_lease(lease).await?;
        }
        self.loader.flush().await?;
        let source = Source { revisions: vec![source_revision], ..Source::default() };
        let revisions =
            load::open(self.client, vec![self.loader], after, source, added.has_logins, &mut warnings)
                .await?;
        let summary = Summary { keys, users: 0, warnings };
        Ok(Imported { summary, leases: count, source_revision, revision: revisions[0] })
    }
}
