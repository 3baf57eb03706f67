//! Compares a state that was rebuilt from the archive with the committed logs, and with the calls of the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use bytes::Bytes;

use super::clients::{ACCOUNTS, Call, call_of, user};
use super::{Clocks, LEASES, ORDER, Run, SKEW_MS, STATE, TIME, USERS, WHOLE, WRONG_CLOCKS};
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Changes, Event, LeaseId, Lifetime, Range, Record, Revision};
use crate::logic::messagepack;
use crate::maintenance::archive::Rebuilt;
use crate::messages::backup::{FORMAT_3, PART_HEADER_BYTES, Part, stand_in};
use crate::sim::run::Broken;

/// How much older than its target a state may be: the interval between two points, plus the time to save a point. With
/// faults, the follower records a gap only after three seconds, and retakes a consistent snapshot only after half of
/// that time.
const CALM_LAG_MS: u64 = 1500;
const LAG_MS: u64 = 4600;

/// What a backup contains.
pub(super) struct State {
    pub unix_ms: u64,
    pub revisions: Vec<Revision>,
    pub records: BTreeMap<Bytes, Record>,
    /// The leases, each with its time to live.
    pub leases: BTreeMap<LeaseId, u64>,
    pub users: Vec<String>,
}

impl State {
    /// Decodes the backup without the product's reader.
    pub(super) fn of(rebuilt: &Rebuilt) -> State {
        let mut bytes = Vec::new();
        rebuilt
            .open()
            .and_then(|mut from| from.read_to_end(&mut bytes))
            .expect("a temporary file can be read");
        let mut state = State {
            unix_ms: rebuilt.unix_ms,
            revisions: Vec::new(),
            records: BTreeMap::new(),
            leases: BTreeMap::new(),
            users: Vec::new(),
        };
        let mut rest = &bytes[FORMAT_3.len()..];
        while let Some(length) = rest.first_chunk().copied().map(u32::from_le_bytes) {
            let body;
            (body, rest) = rest[PART_HEADER_BYTES..].split_at(length as usize);
            match messagepack::from_slice(body).expect("a rebuilt backup is valid") {
                Part::Shard { revision, .. } => state.revisions.push(revision),
                Part::Leases(leases) => state.leases.extend(leases.iter().map(|it| (it.lease, it.ttl_ms))),
                Part::Keys(records) => {
                    state.records.extend(records.into_iter().map(|it| (it.key.clone(), it)))
                }
                Part::Roster(roster) => state.users = roster.accounts.users.into_keys().collect(),
                Part::Begin { .. } | Part::Users(_) | Part::Records(_) => {}
                Part::End { .. } => break,
            }
        }
        assert_eq!(state.revisions, rebuilt.revisions, "a backup must have the revisions that are reported");
        assert_eq!(state.records.len() as u64, rebuilt.keys, "a backup must have each key once");
        state
    }
}

/// Returns a record without its remaining time to live, which depends on the time of the read.
pub(super) fn timeless(record: &Record) -> Record {
    let lifetime = if let Lifetime::Ttl(_) = record.lifetime { Lifetime::Ttl(0) } else { record.lifetime };
    Record { lifetime, ..record.clone() }
}

/// A range with all keys of the clients.
pub(super) fn all_keys() -> Range {
    Range { start: "a".into(), end: "z".into(), ..Range::default() }
}

/// The calls, split in two: index 0 has the calls that a state contains, and index 1 the calls that it lacks.
pub(super) struct Division {
    writes: [Vec<Call>; 2],
    users: [Vec<Call>; 2],
}

fn last_beginning(calls: &[Call]) -> u64 {
    calls.iter().map(|call| call.began_ms).max().unwrap_or(0)
}

fn first_end(calls: &[Call]) -> u64 {
    calls.iter().filter_map(|call| call.acknowledged_ms).min().unwrap_or(u64::MAX)
}

impl Run {
    pub(super) fn committed(&self, shard: ShardId, after: Revision, upto: Revision) -> Vec<Event> {
        let request = Changes { previous: true, ..Changes::of(&all_keys(), after) };
        self.cluster.watch().oracle(|oracle| oracle.changes(shard, &request, upto))
    }

    /// Returns the revision that a shard had at a true time.
    pub(super) fn revision_at(&self, shard: ShardId, unix_ms: u64) -> Revision {
        self.cluster.watch().oracle(|oracle| oracle.revision_when(shard, |at| self.unix_ms(at) <= unix_ms))
    }

    pub(super) fn lag_ms(&self) -> u64 {
        if self.is_calm { CALM_LAG_MS } else { LAG_MS }
    }

    /// Checks what holds for every state, whatever its target.
    pub(super) fn check_state(&self, state: &State) -> Result<Division, Broken> {
        let mut expected = Vec::new();
        let mut shards_of_calls: BTreeMap<usize, BTreeSet<ShardId>> = BTreeMap::new();
        for (shard, &revision) in self.shards().zip(&state.revisions) {
            let records = self.cluster.watch().oracle(|oracle| oracle.records(shard, &all_keys(), revision));
            expected.extend(records.ok_or((STATE, format!("{shard} has never had revision {revision}")))?);
            for number in self.committed(shard, 0, revision).iter().filter_map(|it| call_of(&it.record)) {
                shards_of_calls.entry(number).or_default().insert(shard);
            }
        }
        let expected = BTreeMap::from_iter(expected.iter().map(|it| (&it.key, timeless(it))));
        let found = BTreeMap::from_iter(state.records.iter().map(|(key, it)| (key, timeless(it))));
        let differing = expected.keys().chain(found.keys()).find(|key| expected.get(*key) != found.get(*key));
        self.require(STATE, differing.is_none(), || {
            let [found, expected] =
                [&found, &expected].map(|records| differing.and_then(|key| records.get(key)));
            format!("it has {found:?}, expected {expected:?}")
        })?;

        let accounts = state.records.values().filter(|record| record.key.starts_with(ACCOUNTS.as_bytes()));
        let sum: Option<i64> = accounts.map(|it| str::from_utf8(&it.value).ok()?.parse::<i64>().ok()).sum();
        self.require(WHOLE, sum == Some(0), || format!("its accounts sum to {sum:?}"))?;
        let calls = self.calls.borrow();
        let split = shards_of_calls.iter().find(|(number, shards)| calls.writes[**number].shards != **shards);
        self.require(WHOLE, split.is_none(), || format!("it has only this part of a call: {split:?}"))?;

        let count = state.users.len();
        let are_first = count <= calls.users.len() && state.users.iter().cloned().eq((0..count).map(user));
        self.require(USERS, are_first, || format!("it has {:?}", state.users))?;
        self.check_leases(state)?;
        let mut writes = [Vec::new(), Vec::new()];
        for (number, call) in calls.writes.iter().enumerate() {
            writes[usize::from(!shards_of_calls.contains_key(&number))].push(call.clone());
        }
        Ok(Division { writes, users: [calls.users[..count].to_vec(), calls.users[count..].to_vec()] })
    }

    fn check_leases(&self, state: &State) -> Result<(), Broken> {
        let calls = self.calls.borrow();
        for record in state.records.values() {
            match record.lifetime {
                Lifetime::Lease(id) => {
                    let ttl_ms = state.leases.get(&id).copied();
                    // Leases have no history, so the follower misses a lease that ends before it is read.
                    let was_soon = |ended_ms: &u64| *ended_ms <= state.unix_ms + 2 * CALM_LAG_MS;
                    let has_ended = !self.cluster.watch().oracle(|oracle| oracle.has_lease(id))
                        && (!self.is_calm || calls.ended_leases.get(&id).is_none_or(was_soon));
                    let is_right = ttl_ms == calls.leases.get(&id).copied()
                        || (has_ended && ttl_ms == Some(stand_in(id).ttl_ms));
                    self.require(LEASES, is_right, || format!("the lease of {record:?} has {ttl_ms:?} ms"))?;
                }
                Lifetime::Ttl(left_ms) if self.is_calm => {
                    let call = &calls.writes[call_of(record).expect("only puts have a time to live")];
                    let expected_ms = (call.began_ms + call.ttl_ms).saturating_sub(state.unix_ms);
                    // A replica's time advances only with its log, so a base of an idle shard overstates the time left.
                    let shard = self.sharding.shard_of(&record.key);
                    let revision = state.revisions[shard.0 as usize - 1];
                    let changed = self.cluster.watch().oracle(|oracle| oracle.commit_of(shard, revision));
                    let idle_ms = changed.map_or(0, |at| state.unix_ms.saturating_sub(self.unix_ms(at)));
                    let is_right = expected_ms <= left_ms + CALM_LAG_MS
                        && left_ms <= expected_ms + idle_ms + CALM_LAG_MS;
                    self.require(STATE, is_right, || {
                        format!("{record:?} should have {expected_ms} ms left")
                    })?;
                }
                Lifetime::Ttl(_) | Lifetime::Forever => {}
            }
        }
        Ok(())
    }

    /// Checks that the cluster could have been in this state at a single instant.
    pub(super) fn check_order(&self, division: &Division, with_users: bool) -> Result<(), Broken> {
        let Division { writes: [written, unwritten], users: [added, unadded] } = division;
        let (began_ms, ended_ms) = (last_beginning(written), first_end(unwritten));
        self.require(ORDER, began_ms <= ended_ms, || {
            format!("it has a write that began at {began_ms}, and lacks one that ended at {ended_ms}")
        })?;
        let (added_ms, unadded_ms) = (last_beginning(added), first_end(unadded));
        let fits = !with_users || (added_ms <= ended_ms && began_ms <= unadded_ms);
        self.require(USERS, fits, || {
            format!("its keys fit {began_ms}..{ended_ms}, and its users {added_ms}..{unadded_ms}")
        })
    }

    /// Checks that a state contains no call that began after `upto_ms`, and every call that ended before `from_ms`.
    pub(super) fn check_times(&self, division: &Division, upto_ms: u64, from_ms: u64) -> Result<(), Broken> {
        let skew_ms = match self.clocks {
            Clocks::Exact => 1,
            Clocks::Skewed => 2 * SKEW_MS as u64,
            Clocks::Jumping => {
                self.cluster.watch().coverage().excuse(WRONG_CLOCKS);
                return Ok(());
            }
        };
        for (rule, [included, excluded]) in [(TIME, &division.writes), (USERS, &division.users)] {
            let (began_ms, ended_ms) = (last_beginning(included), first_end(excluded));
            self.require(rule, began_ms <= upto_ms.saturating_add(skew_ms), || {
                format!("it has a call that began at {began_ms}, after {upto_ms}")
            })?;
            self.require(rule, ended_ms >= from_ms.saturating_sub(skew_ms), || {
                format!("it lacks a call that ended at {ended_ms}, before {from_ms}")
            })?;
        }
        Ok(())
    }
}
