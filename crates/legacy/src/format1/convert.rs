//! Converts the stores of all groups into today's store.

use quorate_logic::ids::ShardId;
use quorate_logic::kv::op::{LeaseId, Lifetime, Record, Reply, Revision};
use quorate_logic::kv::{Machine, Seed, SeedSession};

use super::reader::{DecodeError, Decoded, invalid};
use super::store::{Expiry, Row, Store};
use crate::groups::Group;
use crate::types::{Id, wrap_outcome};

/// Returns the store of shard 1 with everything that has not expired, as of the entry `applied`.
///
/// The revision continues after the last index of every group, so lease IDs do not repeat and fencing tokens increase.
/// The first release kept no revisions of keys, so all keys get this one.
pub fn convert(stores: Vec<Store>, applied: u64) -> Decoded<Machine> {
    let revisions = stores.iter().map(|store| Group(store.group).revision(store.applied));
    let revision = revisions.fold(applied, u64::max);
    let time_ms = stores.iter().map(|store| store.time_ms).max().unwrap_or(0);
    let mut seed = Seed::new(ShardId(1), applied, revision, time_ms);
    for store in stores {
        add(store, revision, &mut seed)?;
    }
    Ok(seed.finish())
}

fn add(mut store: Store, revision: Revision, seed: &mut Seed) -> Decoded<()> {
    let group = Group(store.group);
    let now_ms = store.time_ms;
    let is_own = |id: &Id| id.group == store.group && id.index <= store.applied;
    let is_twice = |id: &Id| store.sessions.contains_key(id);
    if !store.leases.keys().chain(store.sessions.keys()).all(is_own) || store.leases.keys().any(is_twice) {
        return Err(invalid("a lease or session has an impossible ID"));
    }
    let mut add_record = |record: Record| {
        if seed.add_record(&record) { Ok(()) } else { Err(DecodeError::DuplicateKey(record.key)) }
    };
    // Each record is freed as soon as it is converted.
    for (key, row) in std::mem::take(&mut store.rows) {
        if store.is_live(&row) {
            let Row { value, version, expiry } = row;
            let lifetime = match expiry {
                Expiry::Never => Lifetime::Forever,
                Expiry::At(deadline_ms) => Lifetime::Ttl(deadline_ms - now_ms),
                Expiry::Lease(lease) => Lifetime::Lease(lease.into()),
            };
            let key = group.key(key);
            add_record(Record { key, value, version, created: revision, modified: revision, lifetime })?;
        }
    }
    store.leases.retain(|_, lease| lease.deadline_ms > now_ms);
    for (id, lease) in &store.leases {
        // An entry in the queue of a lock, as `Client::lock` writes it. Its revision is the fencing token.
        if let Some((lock, owner)) = &lease.claim {
            let id = LeaseId::from(*id);
            let key = group.key([&lock[..], format!("//{id}").as_bytes()].concat().into());
            let created = id.revision;
            let lifetime = Lifetime::Lease(id);
            add_record(Record {
                key,
                value: owner.clone(),
                version: 1,
                created,
                modified: created,
                lifetime,
            })?;
        }
    }
    for (id, lease) in store.leases {
        seed.add_lease(id.into(), lease.ttl_ms, lease.deadline_ms - now_ms, None);
    }
    for (id, session) in store.sessions.into_iter().filter(|(_, session)| session.deadline_ms > now_ms) {
        let stored = |(seq, outcome)| (seq, Ok(Reply { revision, result: wrap_outcome(&outcome) }));
        let replies = session.replies.into_iter().map(stored).collect();
        let stored = SeedSession { window: session.window, acked_below: session.acked_below, replies };
        seed.add_lease(id.into(), session.ttl_ms, session.deadline_ms - now_ms, Some(stored));
    }
    Ok(())
}
