//! Reads a copy of a volume, as the commands for stopped nodes do.

use std::collections::{BTreeMap, BTreeSet};

use super::{PREFIX, Rollbacks};
use crate::actors::shard::observer::ObserverHandle;
use crate::logic::ids::{Index, NodeId, ShardId};
use crate::logic::kv::op::{OpResult, Range};
use crate::logic::raft::entry::Payload;
use crate::logic::raft::membership::Membership;
use crate::maintenance::check::NodeData;
use crate::sim::machine::{Machine, Volume};

/// The state of a replica after some entry.
pub(super) struct State {
    pub keys: BTreeSet<String>,
    pub membership: Membership,
    /// The number of the placement under which the voters last changed. If the snapshot covers that change, this is the
    /// snapshot's placement.
    pub voters_since: u64,
}

pub(super) struct StoredReplica {
    /// After the entries that the disk records as committed.
    pub committed: State,
    /// After all entries.
    pub logged: State,
}

pub(super) type Stored = BTreeMap<ShardId, StoredReplica>;

impl Rollbacks {
    pub(super) fn read_disk(&self, node: NodeId) -> Stored {
        self.read_volume(node, &self.cluster.machine(node).copy_volume())
    }

    /// Returns the replicas that can be read.
    pub(super) fn read_volume(&self, node: NodeId, volume: &Volume) -> Stored {
        let copy = Machine::new(0, self.cluster.network().host("inspector"), ObserverHandle::default());
        copy.restore_volume(volume);
        let Ok(data) = NodeData::read(node, copy.files.clone(), copy.log.clone(), copy.snapshots.clone())
        else {
            return Stored::new();
        };
        let state = |shard: ShardId, last: Index| {
            let listed = data.replay_to(shard, last).ok()?.freeze().range(&Range::prefix(PREFIX));
            let OpResult::Records { records, next } = listed.result else {
                unreachable!("a range has records")
            };
            assert!(next.is_empty(), "the keys of a run must fit into one page");
            let keys =
                records.iter().map(|record| String::from_utf8_lossy(&record.key).into_owned()).collect();
            let replica = &data.recovered.shards[&shard];
            let mut membership = match &replica.snapshot {
                Some(mark) => mark.meta.membership.clone(),
                None => Membership::of_voters(copy.files.map()?.first_voters(shard)),
            };
            let mut voters_since = membership.placement;
            let covered = replica.snapshot.as_ref().map_or(0, |mark| mark.meta.last.index);
            for entry in replica.entries.iter().filter(|entry| covered < entry.index && entry.index <= last) {
                if let Payload::Membership(next) = &entry.payload {
                    if next.voters != membership.voters {
                        voters_since = next.placement;
                    }
                    membership.clone_from(next);
                }
            }
            Some(State { keys, membership, voters_since })
        };
        let replicas = data.recovered.shards.iter().filter_map(|(shard, replica)| {
            let committed = state(*shard, replica.commit)?;
            Some((*shard, StoredReplica { committed, logged: state(*shard, Index::MAX)? }))
        });
        // A founder has its replicas before it has written anything to them.
        let map = copy.files.map();
        let unwritten = map.iter().flat_map(|map| {
            let is_unwritten = |shard: &ShardId| {
                map.first_voters(*shard).contains(&node)
                    && map.replicas(*shard).any(|other| other == node)
                    && !data.recovered.shards.contains_key(shard)
            };
            map.all_shards().filter(is_unwritten).map(|shard| {
                let membership = || Membership::of_voters(map.first_voters(shard));
                let empty = || State { keys: BTreeSet::new(), membership: membership(), voters_since: 0 };
                (shard, StoredReplica { committed: empty(), logged: empty() })
            })
        });
        replicas.chain(unwritten).collect()
    }
}
