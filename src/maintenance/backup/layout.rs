//! Where the keys and leases of a backup belong in a cluster that may have another number of shards.
//!
//! Three things depend on that number: the shard in the ID of a lease, the name of the queue of a lock, and whether an
//! etcd port needs a name, which then precedes its keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_legacy::groups::split_group_prefix;

use super::port_move::{PortMove, tag_of};
use super::{BackupError, misplaced_part};
use crate::client::{Limited, SEPARATOR, queue_of_lock};
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{LeaseId, Lifetime, LoadedLease, Record};

/// The number of parted leases for which a key is kept as an example.
const EXAMPLES: usize = 5;

/// Why the keys of several shards cannot move into a port.
pub(super) const HAS_NAMES: &str =
    "--port is only for the data of a cluster with one shard; with several, each port has its name already";

/// What to load.
#[derive(Debug, Default)]
pub(super) struct Placed {
    pub leases: Vec<LoadedLease>,
    pub records: Vec<Record>,
}

/// What a change of the number of shards has done to the keys so far.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// The number of leases with a new ID, which their holders cannot renew.
    pub renamed_leases: u64,
    /// The number of leases whose keys no longer share one, and a key of the first few.
    pub parted_leases: u64,
    pub parted_examples: Vec<(LeaseId, Bytes)>,
    /// The names of the etcd ports that have got keys.
    pub filled_ports: BTreeSet<String>,
    /// A key that does not move to the port, but begins like those that do.
    pub intruder: Option<Bytes>,
}

/// Follows the parts of a backup in their order.
pub(super) struct Layout {
    pub sharding: Sharding,
    /// The sharding of the saved cluster, once a part has told it.
    pub saved_sharding: Sharding,
    /// The names of the etcd ports of the cluster, by the prefix of their keys.
    ports: BTreeMap<Bytes, String>,
    port_move: Option<PortMove>,
    /// The leases of the current shard of the backup, each with the IDs that it has got.
    leases: BTreeMap<LeaseId, (LoadedLease, Vec<LeaseId>)>,
    /// The number of the last new ID. It is above all old ones, which might otherwise name the lease of another client.
    pub last_lease: u64,
    pub effects: Effects,
    /// What the records of the current part have added so far.
    placed: Placed,
}

impl Layout {
    pub(super) fn new(
        sharding: Sharding,
        ports: &BTreeSet<String>,
        port_move: Option<PortMove>,
        last_lease: u64,
    ) -> Layout {
        let names =
            ports.iter().chain(port_move.as_ref().map(|port| &port.name)).filter(|name| !name.is_empty());
        Layout {
            sharding,
            saved_sharding: sharding,
            ports: names.map(|name| (tag_of(name).into(), name.clone())).collect(),
            port_move,
            leases: BTreeMap::new(),
            last_lease,
            effects: Effects::default(),
            placed: Placed::default(),
        }
    }

    /// Begins the next shard of a backup of this many shards.
    pub(super) fn begin_shard(&mut self, shards: u32) -> Result<Placed, BackupError> {
        let placed = self.end_shard();
        self.saved_sharding = Sharding::new(shards);
        if self.port_move.is_some() && !self.saved_sharding.is_single() {
            return Err(BackupError::Refused(HAS_NAMES.to_owned()));
        }
        Ok(placed)
    }

    /// Returns the leases without keys that a client of an etcd port may still use.
    pub(super) fn end_shard(&mut self) -> Placed {
        let mut placed = Placed::default();
        for (saved, _) in std::mem::take(&mut self.leases).into_values().filter(|(_, ids)| ids.is_empty()) {
            for tag in self.ports.keys().filter(|tag| self.saved_sharding.shard_of(tag) == saved.lease.shard)
            {
                let lease = LeaseId { shard: self.sharding.shard_of(tag), ..saved.lease };
                placed.leases.push(LoadedLease::new(lease, saved.ttl_ms, saved.owner.clone()));
            }
        }
        placed
    }

    pub(super) fn place_leases(&mut self, leases: Vec<LoadedLease>) -> Placed {
        if self.saved_sharding == self.sharding {
            return Placed { leases, records: Vec::new() };
        }
        // Their keys decide where they belong.
        self.leases.extend(leases.into_iter().map(|saved| (saved.lease, (saved, Vec::new()))));
        Placed::default()
    }

    pub(super) fn place_records(&mut self, records: Vec<Record>) -> Result<Placed, BackupError> {
        for record in records {
            match lock_of(&record) {
                Some((name, lease)) if self.saved_sharding != self.sharding => {
                    self.place_lock_entry(&name, lease, &record)?;
                }
                Some(_) => self.placed.records.push(record),
                None => self.place_record(record)?,
            }
        }
        Ok(std::mem::take(&mut self.placed))
    }

    fn place_record(&mut self, mut record: Record) -> Result<(), BackupError> {
        if let Some(port) = &self.port_move {
            let tag = tag_of(&port.name);
            if port.moves(&record.key) {
                record.key = [tag.as_bytes(), &record.key[..]].concat().into();
            } else if record.key.starts_with(tag.as_bytes()) {
                self.effects.intruder.get_or_insert_with(|| record.key.clone());
            }
        }
        let port = self.ports.iter().find(|(tag, _)| record.key.starts_with(tag)).map(|(_, name)| name);
        let is_of_port = port.is_some();
        if let Some(name) = port
            && !self.effects.filled_ports.contains(name)
        {
            self.effects.filled_ports.insert(name.clone());
        }
        if let Lifetime::Lease(saved) = record.lifetime
            && self.saved_sharding != self.sharding
        {
            record.lifetime = Lifetime::Lease(self.lease_for(saved, &record.key, is_of_port)?);
        }
        self.placed.records.push(record);
        Ok(())
    }

    /// Puts an entry into the queue that clients of the new cluster use. It keeps its token, and the end of its key.
    fn place_lock_entry(&mut self, name: &[u8], saved: LeaseId, entry: &Record) -> Result<(), BackupError> {
        let suffix = &entry.key[name.len() + SEPARATOR.len()..];
        // A lock that was migrated from a group of the first release has the group's prefix, also before braces.
        let (group, name) = split_group_prefix(name);
        let mut queues = vec![queue_of_lock(name, self.sharding)];
        // With several shards, the locks `a` and `{a}` share a queue. With one, the entry must block both.
        if let Some(inner) = name.strip_prefix(b"{").and_then(|rest| rest.strip_suffix(b"}"))
            && queue_of_lock(inner, self.saved_sharding) == queue_of_lock(name, self.saved_sharding)
        {
            queues.push(queue_of_lock(inner, self.sharding));
            queues.dedup();
        }
        if mutant!(LeavesLockEntries) {
            queues = vec![[name, SEPARATOR].concat().into()];
        }
        for queue in queues {
            let key = [group, &queue, suffix].concat().into();
            let lease = self.lease_for(saved, &key, false)?;
            self.placed.records.push(Record { key, lifetime: Lifetime::Lease(lease), ..entry.clone() });
        }
        Ok(())
    }

    /// Returns the lease that stands for a saved one in the shard of a key, and adds it if it is new.
    fn lease_for(&mut self, saved: LeaseId, key: &Bytes, is_of_port: bool) -> Result<LeaseId, BackupError> {
        let shard: ShardId = self.sharding.shard_of(key);
        let (loaded, ids) = self.leases.get_mut(&saved).ok_or_else(misplaced_part)?;
        // Clients of etcd know only the number of a lease, so they keep theirs if that stays.
        let kept = LeaseId { shard, revision: saved.revision };
        if let Some(known) = ids.iter().find(|id| id.shard == shard && (**id == kept) == is_of_port) {
            return Ok(*known);
        }
        let mut lease = kept;
        if !is_of_port {
            self.last_lease += 1;
            lease.revision = self.last_lease;
            self.effects.renamed_leases += u64::from(ids.is_empty());
        }
        if ids.len() == 1 {
            self.effects.parted_leases += 1;
            if self.effects.parted_examples.len() < EXAMPLES {
                self.effects.parted_examples.push((saved, key.clone()));
            }
        }
        ids.push(lease);
        self.placed.leases.push(LoadedLease::new(lease, loaded.ttl_ms, loaded.owner.clone()));
        Ok(lease)
    }
}

/// Returns what precedes the separator in an entry of the queue of a lock, and the lease of the entry.
fn lock_of(record: &Record) -> Option<(Bytes, LeaseId)> {
    let Lifetime::Lease(lease) = record.lifetime else { return None };
    let length = record.key.windows(SEPARATOR.len()).rposition(|bytes| bytes == SEPARATOR)?;
    // After an earlier restore, the key may name the former ID of its lease.
    std::str::from_utf8(&record.key[length + SEPARATOR.len()..]).ok()?.parse::<LeaseId>().ok()?;
    // The queues of a lock with a limit lie within the queue of its name, and move with that.
    let length = Limited::parse(&record.key).map_or(length, |limited| limited.name_length);
    (length > 0).then(|| (record.key.slice(..length), lease))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(shard: u32, revision: u64) -> LeaseId {
        LeaseId { shard: ShardId(shard), revision }
    }

    /// Places keys, each with the number of its lease in shard 1. Returns the new keys with their leases.
    fn place(layout: &mut Layout, shards: u32, keys: &[(&str, u64)]) -> Vec<(String, Lifetime)> {
        layout.begin_shard(shards).expect("it fits");
        layout.place_leases((1..=3).map(|number| LoadedLease::new(id(1, number), 1000, None)).collect());
        let record = |(key, lease): &(&str, u64)| Record {
            key: key.to_string().into(),
            lifetime: Lifetime::Lease(id(1, *lease)),
            ..Record::default()
        };
        let placed = layout.place_records(keys.iter().map(record).collect()).expect("the leases exist");
        placed
            .records
            .into_iter()
            .map(|it| (String::from_utf8_lossy(&it.key).into_owned(), it.lifetime))
            .collect()
    }

    #[test]
    fn the_entries_of_a_lock_move_to_the_queue_that_clients_use() {
        let mut more = Layout::new(Sharding::new(8), &BTreeSet::new(), None, 100);
        let shard = Sharding::new(8).shard_of(b"a").0;
        let expected = [1, 2].map(|it| (format!("{{a}}//1:{it}"), Lifetime::Lease(id(shard, 100 + it))));
        assert_eq!(place(&mut more, 1, &[("a//1:1", 1), ("{a}//1:2", 2)]), expected);

        let mut fewer = Layout::new(Sharding::new(1), &BTreeSet::new(), None, 100);
        let expected = ["{a}//1:1", "a//1:1"].map(|key| (key.to_owned(), Lifetime::Lease(id(1, 101))));
        assert_eq!(place(&mut fewer, 8, &[("{a}//1:1", 1)]), expected);
        assert_eq!(fewer.effects.parted_leases, 0);
    }

    #[test]
    fn the_slots_of_a_lock_with_a_limit_move_with_its_queue() {
        let mut more = Layout::new(Sharding::new(8), &BTreeSet::new(), None, 100);
        assert_eq!(place(&mut more, 1, &[("a//limit=3/2//1:1", 1)])[0].0, "{a}//limit=3/2//1:1");
        let mut fewer = Layout::new(Sharding::new(1), &BTreeSet::new(), None, 100);
        assert_eq!(place(&mut fewer, 8, &[("{a}//limit=3/gate//1:1", 1)])[1].0, "a//limit=3/gate//1:1");
    }

    #[test]
    fn the_prefix_of_a_group_stays_before_the_queue_of_its_lock() {
        let mut more = Layout::new(Sharding::new(8), &BTreeSet::new(), None, 100);
        let lease = Lifetime::Lease(id(Sharding::new(8).shard_of(b"a").0, 101));
        let expected = [("_quorate-group-2/{a}//1:1".to_owned(), lease)];
        assert_eq!(place(&mut more, 1, &[("_quorate-group-2/a//1:1", 1)]), expected);

        let mut fewer = Layout::new(Sharding::new(1), &BTreeSet::new(), None, 100);
        let placed = place(&mut fewer, 8, &[("_quorate-group-2/{a}//1:1", 1)]);
        assert_eq!(placed[1].0, "_quorate-group-2/a//1:1");
    }

    #[test]
    fn a_port_keeps_its_keys_and_the_numbers_of_its_leases() {
        let port = PortMove { name: "k8s".to_owned(), prefixes: vec!["/".to_owned()] };
        let mut layout = Layout::new(Sharding::new(8), &BTreeSet::new(), Some(port), 100);
        let shard = Sharding::new(8).shard_of(b"k8s").0;
        let placed = place(&mut layout, 1, &[("/a", 1), ("/b", 1), ("a", 2), ("b", 2)]);
        let of_port = ["{k8s}/a", "{k8s}/b"].map(|key| (key.to_owned(), Lifetime::Lease(id(shard, 1))));
        assert_eq!(placed[..2], of_port);
        assert_eq!(layout.effects.parted_examples, [(id(1, 2), "b".into())]);
        assert_eq!(layout.end_shard().leases, [LoadedLease::new(id(shard, 3), 1000, None)]);
    }
}
