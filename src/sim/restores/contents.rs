//! The keys, leases, users and roles of a run, and their comparison with a copy.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::failed;
use super::site::{PORT, Site};
use crate::client::Client;
use crate::logic::access::{Access, AccountChange, Need, Permission, Principal, Token, User};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{ClusterChange, RESERVED_KEYS};
use crate::logic::ids::NodeId;
use crate::logic::kv::limits::Exceeded;
use crate::logic::kv::op::{Command, Lifetime, Op, OpResult, Range, Record, Revision};
use crate::logic::kv::{RECORD_OVERHEAD, Sharding, quoted};
use crate::maintenance::backup::PortMove;
use crate::sim::run::Broken;

const SAME_KEYS: &str = "a copy has the same keys";
const SAME_RIGHTS: &str = "each user may do the same to each key of a copy";
const RISING: &str = "the revisions of a copy are higher, and have at most 14 digits";

/// What keys begin with, in their order. Permissions begin and end at these, too.
const DIRECTORIES: [&str; 8] = ["/", "/a/", "/b/", "app/", "z/", "{etcd}/a/", "{hot}/", "~/"];
const USERS: [&str; 4] = ["ann", "bob", "eve", "joe"];
const ROLES: [&str; 3] = ["red", "green", "blue"];
const LEASES: u64 = 3;

/// The number of puts at a time.
const PARALLEL: usize = 4;

/// The time in which a store gets its next share of the free space, and all nodes learn of a change of users.
const PROPAGATION_TIME: Duration = Duration::from_millis(1200);

/// An hour, which outlasts every run.
const TTL_MS: u64 = 3_600_000;

/// What the old cluster has.
pub(super) struct Contents {
    records: Vec<Record>,
    newest: Revision,
}

fn tag() -> String {
    format!("{{{PORT}}}")
}

fn is_moved(key: &[u8], port: &PortMove) -> bool {
    port.prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

fn at_port(key: &[u8]) -> Bytes {
    [tag().as_bytes(), key].concat().into()
}

async fn read_all(client: &Client) -> Result<Vec<Record>, Broken> {
    let mut records = client.including_locks().pages(Range::default()).all().await.map_err(failed)?;
    records.retain(|record| !record.key.starts_with(RESERVED_KEYS.as_bytes()));
    Ok(records)
}

/// Returns the revision of each shard.
async fn revisions(site: &Site) -> Result<Vec<Revision>, Broken> {
    let revision = async |shard| {
        Ok::<_, Broken>(site.client.with_shard(shard).read(Op::LoadStatus).await.map_err(failed)?.revision)
    };
    join_all(Sharding::new(site.settings.shards).all().map(revision)).await.into_iter().collect()
}

impl Contents {
    pub(super) async fn create(site: &Site, random: &mut fastrand::Rng) -> Result<Contents, Broken> {
        add_users(&site.client, random).await.map_err(failed)?;
        fill(site, random).await?;
        let newest = revisions(site).await?.into_iter().max().unwrap_or(0);
        Ok(Contents { records: read_all(&site.client).await?, newest })
    }

    /// Returns the size of all keys in a store, if each of them moves to a port.
    pub(super) fn bytes(&self) -> u64 {
        self.records.iter().map(|record| (record.payload() + tag().len()) as u64 + RECORD_OVERHEAD).sum()
    }

    /// Whether a cluster has space for all keys, however they are distributed, and no key is in the way of the port.
    pub(super) async fn must_fit(&self, site: &Site, port: Option<&PortMove>) -> Result<bool, Broken> {
        let capacity = site.capacity().await?;
        let fits = |record: &Record| {
            (record.key.len() + tag().len()) as u64 <= capacity.max_key_bytes
                && record.value.len() as u64 <= capacity.max_value_bytes
                && port.is_none_or(|port| {
                    is_moved(&record.key, port) || !record.key.starts_with(tag().as_bytes())
                })
        };
        Ok(self.bytes() <= capacity.total.bytes.min(capacity.max_store_bytes)
            && LEASES <= capacity.max_leases
            && self.records.iter().all(fits))
    }

    pub(super) async fn compare(
        &self,
        old: &Site,
        new: &Site,
        port: Option<&PortMove>,
    ) -> Result<(), Broken> {
        let kept = |record: &Record| {
            (record.value.clone(), record.version, record.modified, std::mem::discriminant(&record.lifetime))
        };
        let new_key = |key: &Bytes| {
            if port.is_some_and(|port| is_moved(key, port)) { at_port(key) } else { key.clone() }
        };
        let wanted: BTreeMap<_, _> = self.records.iter().map(|it| (new_key(&it.key), kept(it))).collect();
        let found: BTreeMap<_, _> =
            read_all(&new.client).await?.iter().map(|it| (it.key.clone(), kept(it))).collect();
        if let Some(key) = wanted.keys().chain(found.keys()).find(|key| wanted.get(*key) != found.get(*key)) {
            return Err((SAME_KEYS, format!("the key {} differs", quoted(key))));
        }
        if let Some(revision) =
            revisions(new).await?.into_iter().find(|it| *it <= self.newest || it.ilog10() >= 14)
        {
            return Err((RISING, format!("revision {revision} follows {}", self.newest)));
        }
        sleep(PROPAGATION_TIME).await;
        compare_rights(old, new, port)
    }
}

/// Asks a node of each cluster what each user may do to the keys in and around each directory.
fn compare_rights(old: &Site, new: &Site, port: Option<&PortMove>) -> Result<(), Broken> {
    let near = |directory: &str| {
        let name = &directory[..directory.len() - 1];
        [
            format!("{name}!"),
            directory.to_owned(),
            format!("{directory}k"),
            format!("{directory}k1"),
            format!("{name}0"),
        ]
    };
    // Each key of the old cluster, with what stands for it in the new one: at the port, and outside of it.
    let mut pairs: Vec<(Bytes, Bytes)> = Vec::new();
    for key in DIRECTORIES.into_iter().flat_map(near).map(Bytes::from) {
        if port.is_some() {
            pairs.push((key.clone(), at_port(&key)));
        }
        if port.is_none() || !key.starts_with(tag().as_bytes()) {
            pairs.push((key.clone(), key));
        }
    }
    let allowed = |site: &Site, user: &str, key: &Bytes| {
        let rights = site.cluster.router(NodeId(1))?.rights();
        let principal = Principal::User(rights.user(user)?.clone());
        let ops = [Op::Get { key: key.clone() }, Op::put(key.clone(), "")];
        Some(ops.map(|op| rights.decide(&principal, Need::Op(&op)).is_ok()))
    };
    for user in USERS {
        for (old_key, new_key) in &pairs {
            let before = allowed(old, user, old_key);
            let after = allowed(new, user, new_key);
            if before.is_none() || before != after {
                let what = format!("{} to {}", quoted(old_key), quoted(new_key));
                return Err((
                    SAME_RIGHTS,
                    format!("reading and writing by {user}: from {before:?} to {after:?} with {what}"),
                ));
            }
        }
    }
    Ok(())
}

fn draw_directory(random: &mut fastrand::Rng) -> &'static str {
    DIRECTORIES[random.usize(..DIRECTORIES.len())]
}

fn draw_permission(random: &mut fastrand::Rng) -> Permission {
    let all = || Bytes::from_static(&[0]);
    let directory = Range::prefix(draw_directory(random));
    let later = Range::prefix(draw_directory(random)).end.max(directory.end.clone());
    let (key, range_end) = match random.u8(..10) {
        0 => (all(), all()),
        1 => (all(), directory.end),
        2 | 3 => (directory.start, all()),
        4 => ([&directory.start[..], b"k"].concat().into(), Bytes::new()),
        5 | 6 => (directory.start, later),
        _ => (directory.start, directory.end),
    };
    let (read, write) = [(true, false), (false, true), (true, true)][random.usize(..3)];
    Permission { read, write, key, range_end }
}

/// Adds users with and without tokens. Both kinds can have roles, and the first also prefixes.
async fn add_users(client: &Client, random: &mut fastrand::Rng) -> Result<(), ClerkError> {
    for role in ROLES.map(str::to_owned) {
        client.change_accounts(AccountChange::AddRole { role: role.clone() }).await?;
        for _ in 0..random.u8(1..3) {
            let permission = draw_permission(random);
            client.change_accounts(AccountChange::Grant { role: role.clone(), permission }).await?;
        }
    }
    for user in USERS.map(str::to_owned) {
        if random.bool() {
            let mut prefixes = || {
                let prefix = if random.u8(..8) == 0 { "" } else { draw_directory(random) };
                random.bool().then(|| prefix.to_owned()).into_iter().collect()
            };
            let access = Access { read: prefixes(), write: prefixes(), ..Access::default() };
            let added = User { token: Token::from(user.as_str()).digest(), access };
            client.change_cluster(ClusterChange::AddUser { name: user.clone(), user: added }).await?;
        } else {
            client.change_accounts(AccountChange::AddUser { user: user.clone(), password: None }).await?;
        }
        if let Some(role) = ROLES.get(random.usize(..=ROLES.len())) {
            client.change_accounts(AccountChange::GrantRole { user, role: role.to_string() }).await?;
        }
    }
    Ok(())
}

/// Writes keys until the cluster has a part of its capacity, or refuses more.
async fn fill(site: &Site, random: &mut fastrand::Rng) -> Result<(), Broken> {
    let client = &site.client;
    let capacity = site.capacity().await?;
    let space = capacity.total.bytes.min(capacity.max_store_bytes);
    let sharding = Sharding::new(site.settings.shards);
    for number in 0..LEASES {
        let key = format!("/a/leased{number}");
        let grant = Command::Grant { ttl_ms: TTL_MS, window: 0 };
        // The session of this client counts as a lease, so the limit may be reached.
        if let Ok(reply) = client.with_shard(sharding.shard_of(key.as_bytes())).write(grant).await
            && let OpResult::Lease { lease, .. } = reply.result
        {
            client.put_for(key, "", Lifetime::Lease(lease)).await.map_err(failed)?;
        }
    }
    client.put_for(format!("app/{}", "long".repeat(40)), "", Lifetime::Ttl(TTL_MS)).await.map_err(failed)?;

    let hot = if site.settings.has_port && !sharding.is_single() { "{etcd}/a/" } else { "{hot}/" };
    let hot_share = [0.0, 0.7, 1.0][random.usize(..3)];
    // Such a key keeps a port from getting its name.
    let has_intruders = random.u8(..10) == 0;
    let wanted =
        [space / 20, space / 10 * 6 * site.settings.groups, space / 20 * 19, u64::MAX][random.usize(..4)];
    // A large value is written first, and restored last, when the store gets only small shares of the free space.
    let mut written = random.u64(..space / 6).min(wanted);
    client.put(format!("{hot}~"), vec![b'v'; written as usize]).await.map_err(failed)?;
    let mut has_waited = false;
    for round in 0.. {
        let puts: Vec<(String, usize)> = (0..PARALLEL)
            .map(|number| {
                let directory = match draw_directory(random) {
                    drawn if random.f64() < hot_share || (drawn.starts_with(&tag()) && !has_intruders) => hot,
                    drawn => drawn,
                };
                (format!("{directory}k{round}.{number}"), random.usize(..space as usize / 100))
            })
            .collect();
        let answers =
            join_all(puts.iter().map(|(key, length)| client.put(key.clone(), vec![b'v'; *length]))).await;
        let before = written;
        for ((key, length), answer) in puts.iter().zip(answers) {
            let mut counts = site.cluster.watch().counts();
            counts.calls += 1;
            match answer {
                Ok(_) => {
                    counts.acknowledged += 1;
                    written += (key.len() + length) as u64 + RECORD_OVERHEAD;
                }
                Err(ClerkError::Limit { limit, .. }) if Exceeded::of(&limit).is_store_size() => {}
                Err(error) => return Err(failed(error)),
            }
        }
        if written >= wanted || (written == before && has_waited) {
            break;
        }
        has_waited = written == before;
        if has_waited {
            sleep(PROPAGATION_TIME).await;
        }
    }
    Ok(())
}
