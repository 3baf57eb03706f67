//! Converts the state of a member of etcd into the first state of a cluster. No I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_logic::cluster::{Catalog, ClusterMap, Member, Profile, RESERVED_KEYS, address_of};
use quorate_logic::features::NEWEST;
use quorate_logic::ids::{GroupId, LogPosition, NodeId, ShardId};
use quorate_logic::kv::limits::caps;
use quorate_logic::kv::op::{OpResult, Range, Record};
use quorate_logic::kv::{Machine, Seed, quoted};
use quorate_logic::raft::entry::{SnapshotMark, SnapshotMeta};
use quorate_logic::raft::membership::Membership;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::agreement::{Progress, Quorum};
use super::members::Members;
use super::replay::Store;
use super::version::Version;
use super::wal::Wal;
use crate::logic::accounts::{self, StoredError};
use crate::logic::keyspace::{Keyspace, record};

pub const SHARD: ShardId = ShardId(1);

const V2_KEYS: &str =
    "etcd has had keys of the v2 API, which Quorate does not serve; they stay in etcd's files";

/// What etcd has, and a cluster cannot have.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    #[error("it has raised the alarm CORRUPT, so its members may have different data")]
    Corrupt,
    #[error("the peer URL of its member {0:x} does not have the form http://HOST:PORT or https://HOST:PORT")]
    PeerUrl(u64),
    #[error("it has more than {} leases", caps::LEASES)]
    TooManyLeases,
    #[error("its key {} begins with {RESERVED_KEYS}, which is reserved", quoted(.0))]
    ReservedKey(Bytes),
    #[error("its key {} exceeds 64 KiB, or the value 8 MiB", quoted(.0))]
    TooLarge(Bytes),
    #[error(transparent)]
    Accounts(#[from] StoredError),
}

/// A cluster that can take the place of etcd, without its store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cluster {
    pub quorum: Quorum,
    /// Its name is new at each conversion, so nodes with different data never accept each other.
    pub map: ClusterMap,
    pub catalog: Catalog,
}

/// What the members agree on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    pub cluster: Cluster,
    /// The snapshot of the store: its position and members, its file name and its digest.
    pub snapshot: (SnapshotMeta, String, u32),
}

impl Plan {
    pub fn mark(&self) -> SnapshotMark {
        let (meta, name, digest) = self.snapshot.clone();
        SnapshotMark { meta, name, digest }
    }
}

/// The converted data of one member.
pub struct Data {
    pub member: u64,
    pub version: Version,
    pub progress: Progress,
    /// A hash of the keys, with their values, versions and revisions.
    pub digest: u64,
    /// The last entry that the member knows to be committed.
    pub committed: LogPosition,
    /// The number of entries that were only in the log.
    pub replayed: u64,
    pub cluster: Cluster,
    pub machine: Machine,
    pub meta: SnapshotMeta,
    pub warnings: Vec<String>,
}

impl Data {
    pub fn convert(
        wal: &Wal,
        committed: LogPosition,
        replayed: u64,
        members: &Members,
        store: Store,
    ) -> Result<Data, ConvertError> {
        assert!(committed.index <= wal.last.index, "the log must have every committed entry");
        if store.is_corrupt() {
            return Err(ConvertError::Corrupt);
        }
        let mut cluster = cluster_of(wal, members)?;
        accounts::import(&store.accounts, &mut cluster.map, &mut cluster.catalog)?;
        let progress =
            Progress { term: wal.last.term, index: wal.last.index, revision: store.revision as u64 };
        // Some clients take a node with a lower term than they have seen for an outdated one.
        let last = LogPosition { index: wal.last.index.max(1), term: wal.term.max(wal.last.term).max(1) };
        let membership = Membership::of_voters(cluster.map.first_voters(SHARD));
        let meta = SnapshotMeta { shard: SHARD, last, membership };
        let mut warnings = Vec::from_iter(members.has_v2_keys.then(|| V2_KEYS.to_owned()));
        warnings.extend(store.disputed.map(|revision| {
            format!(
                "revision {revision} is a transaction whose client got an error for a read in it. Before 3.7, etcd \
                 executes its writes on the other members and after a restart, so they are kept; check its keys"
            )
        }));
        let version = store.version;
        let machine = machine_of(store, last.index, &mut warnings)?;
        Ok(Data {
            member: wal.member,
            version,
            progress,
            digest: digest_of(&machine),
            committed,
            replayed,
            cluster,
            machine,
            meta,
            warnings,
        })
    }
}

fn digest_of(machine: &Machine) -> u64 {
    let store = machine.freeze();
    let mut hasher = Xxh3::new();
    let mut range = Range { max_bytes: 1 << 20, ..Range::default() };
    while let OpResult::Records { records, next } = store.range(&range).result {
        for Record { key, value, version, created, modified, .. } in &records {
            let numbers = [key.len() as u64, value.len() as u64, *version, *created, *modified];
            [numbers.map(u64::to_le_bytes).as_flattened(), key, value]
                .iter()
                .for_each(|bytes| hasher.update(bytes));
        }
        if next.is_empty() {
            break;
        }
        range.start = next;
    }
    hasher.digest()
}

/// Every member gets a node, and every voter is a founder: one without a name may have started all the same.
fn cluster_of(wal: &Wal, members: &Members) -> Result<Cluster, ConvertError> {
    let mut sorted = Vec::from_iter(&members.by_id);
    sorted.sort_by_key(|&(_, member)| (member.name.is_empty(), &member.name));
    let mut catalog =
        Catalog { number: 1, cluster_id: wal.cluster, last_of_etcd: wal.last, ..Catalog::default() };
    let mut nodes = BTreeMap::new();
    for (node, (id, member)) in (1..).map(NodeId).zip(sorted) {
        // The first URL is the address of the node, so those that no node can dial come last.
        let mut peer_urls = member.peer_urls.clone();
        peer_urls.sort_by_key(|url| address_of(url).is_none());
        let Some(address) = peer_urls.first().and_then(|url| address_of(url)) else {
            return Err(ConvertError::PeerUrl(*id));
        };
        nodes.insert(node, Member { address, store: 0, removed: false });
        catalog.profiles.push(Profile {
            id: *id,
            node: Some(node),
            name: member.name.clone(),
            peer_urls,
            client_urls: member.client_urls.clone(),
            is_learner: member.is_learner,
        });
    }
    let voters = catalog.profiles.iter().filter(|it| !it.is_learner).filter_map(|it| it.node).collect();
    let name = format!("{:x}-{:08x}", wal.cluster, fastrand::u32(..));
    let map = ClusterMap::initial(&name, 1, NEWEST, nodes, [(GroupId(1), voters)].into());
    Ok(Cluster { quorum: members.quorum(), map, catalog })
}

fn machine_of(mut store: Store, applied: u64, warnings: &mut Vec<String>) -> Result<Machine, ConvertError> {
    let keys = Keyspace::plain();
    let mut seed = Seed::new(SHARD, applied, store.revision as u64, 0).with_history();
    if store.leases.len() as u64 > caps::LEASES {
        return Err(ConvertError::TooManyLeases);
    }
    for (id, ttl) in &store.leases {
        let ttl_ms = ((*ttl).max(1) as u64).saturating_mul(1000);
        seed.add_lease(keys.lease(*id), ttl_ms, ttl_ms, None);
    }
    let mut lost = None;
    // Each key is freed as soon as it is converted.
    for (key, mut kv) in std::mem::take(&mut store.keys) {
        if key.starts_with(RESERVED_KEYS.as_bytes()) {
            return Err(ConvertError::ReservedKey(key));
        }
        if key.len() as u64 > caps::KEY_BYTES || kv.value.len() as u64 > caps::VALUE_BYTES {
            return Err(ConvertError::TooLarge(key));
        }
        if kv.lease != 0 && !store.leases.contains_key(&kv.lease) {
            lost = Some(kv.lease);
            kv.lease = 0;
        }
        seed.add_record(&record(&keys, kv));
    }
    warnings.extend(lost.map(|lease| {
        format!(
            "etcd has keys whose lease does not exist, such as the lease {lease:x}; they still do not expire"
        )
    }));
    // Clients such as Patroni watch from the revision of a list, and not from the next one.
    let (revision, mut changed) = store.last_changes;
    changed.retain(|key| revision == store.revision && (1..=caps::KEY_BYTES).contains(&(key.len() as u64)));
    seed.add_last_changes(&changed);
    Ok(seed.finish())
}
