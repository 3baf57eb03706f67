//! What a shard knows of the transactions over several shards: as their home, and as a participant.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::STUCK_MS;
use super::claims::{Blocker, Claim};
use super::index::Claims;
use super::split::Split;
use super::step::{Attempt, Resolution, Step, TxnId};
use crate::ids::ShardId;
use crate::is_default;
use crate::kv::Sharding;
use crate::kv::limits::caps;
use crate::kv::op::{Label, LeaseId, Op, Txn};
use crate::kv::row::RECORD_OVERHEAD;
use crate::messagepack;

/// The replicated state of the transactions of a shard. A clone is cheap.
#[derive(Clone, Default)]
pub struct Transactions {
    /// The highest number of an attempt that the shard has seen.
    pub(super) clock: u64,
    /// The number of attempts of this home that were repeated.
    pub(super) conflicts: u64,
    /// The attempts of this home that some participant may not have finished, by number.
    pub(super) open: OrdMap<u64, Arc<Open>>,
    /// The parts that are prepared here.
    pub(super) held: OrdMap<TxnId, Arc<Held>>,
    /// For each other home, the number below which all its attempts are over in this shard.
    pub(super) over_below: OrdMap<ShardId, u64>,
    /// The finished attempts that `over_below` does not cover, and the undecided attempts of this home whose part in
    /// this shard was released.
    pub(super) finished: OrdSet<TxnId>,

    // The rest is derived.
    pub(super) claims: Claims<Attempt>,
    /// The leases under which the parts may put keys, each with one of these keys.
    pins: OrdMap<(LeaseId, Attempt), Bytes>,
    /// The age of each undecided transaction, by its session and sequence number.
    by_stamp: OrdMap<(LeaseId, u64), u64>,
    pub(super) undecided: usize,
    pub(super) open_bytes: u64,
    pub(super) held_bytes: u64,
}

/// An attempt at its home.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Open {
    pub(super) age: u64,
    /// The log time at which the transaction has begun.
    pub(super) since_ms: u64,
    /// The participants other than the home.
    pub(super) others: Vec<ShardId>,
    /// What the client has asked for; `None` once the attempt is decided.
    pub(super) request: Option<Request>,
    /// What the participants must do, once the attempt is decided.
    pub(super) branch: Resolution,
    /// The label for its changes in all shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) label: Option<Label>,
}

/// A transaction as its client has sent it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) txn: Txn,
    pub(super) shards: u32,
    pub(super) stamp: Option<(LeaseId, u64)>,
    pub(super) user: String,
    /// The participant that must be prepared before the others are asked.
    pub(super) first: Option<ShardId>,
    /// Whether a recovery may have lost a decision that some participants have applied. Such a transaction must not be
    /// retried.
    pub(super) is_in_doubt: bool,
    /// The time after which the parts of this attempt lapse; 0: never.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) lapse_ms: u64,
}

impl Request {
    pub(super) fn split(&self, home: ShardId) -> Split<'_> {
        Split { txn: &self.txn, sharding: Sharding::new(self.shards), home }
    }
}

/// A prepared part.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Held {
    pub(super) attempt: Attempt,
    /// The log time at which it was prepared.
    pub(super) since_ms: u64,
    pub(super) part: Txn,
    /// The number of milliseconds after which the leader releases the part; 0: never.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) lapse_ms: u64,
}

impl Held {
    /// Whether the part has been prepared for too long at this log time, and cannot lapse, so that only its home can
    /// end it.
    pub(super) fn is_stuck(&self, time_ms: u64) -> bool {
        self.lapse_ms == 0 && time_ms.saturating_sub(self.since_ms) >= STUCK_MS
    }
}

/// Whether the parts of a shard would exceed its limits, given their total `bytes`, the number of `ranges` already
/// reserved, and the new `claims`.
pub(super) fn exceeds_limits(bytes: u64, ranges: usize, claims: &[Claim]) -> bool {
    let ranges = ranges + claims.iter().filter(|claim| claim.is_range()).count();
    bytes > caps::OPEN_TXN_BYTES || ranges > caps::RESERVED_RANGES
}

/// Returns the memory of a transaction. It is at least what either branch adds to the records.
pub(super) fn footprint(txn: &Txn) -> u64 {
    txn.payload() as u64 + 2 * RECORD_OVERHEAD * txn.len() as u64
}

/// Returns the leases under which a transaction may put keys, with these keys.
pub(super) fn leases_of(txn: &Txn) -> impl Iterator<Item = (LeaseId, &Bytes)> {
    txn.ops().filter_map(|op| Some((op.lease()?, op.key())))
}

impl Transactions {
    /// Whether the shard has no open transaction and nothing reserved.
    pub fn is_idle(&self) -> bool {
        self.open.is_empty() && self.held.is_empty()
    }

    /// Returns the steps that finish the decided attempts of this home, each with its participant.
    #[doc(hidden)]
    pub fn last_steps(&self, home: ShardId) -> Vec<(ShardId, Step)> {
        let mut steps = Vec::new();
        for (&number, open) in self.open.iter().filter(|(_, open)| open.request.is_none()) {
            let id = TxnId { home, number };
            let finish =
                || Step::Finish { id, branch: open.branch, over_below: 0, label: open.label.clone() };
            steps.extend(open.others.iter().map(|participant| (*participant, finish())));
        }
        steps
    }

    /// Whether any part is prepared.
    pub fn has_parts(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether a prepared part may delete a range.
    #[doc(hidden)]
    pub fn deletes_range(&self) -> bool {
        self.held.values().flat_map(|held| held.part.ops()).any(|op| matches!(op, Op::DeleteRange { .. }))
    }

    /// Returns the memory of the transactions and parts. It counts towards the size of the store, which reserves the
    /// space that the parts need when they commit.
    pub(in crate::kv) fn bytes(&self) -> u64 {
        self.open_bytes + self.held_bytes
    }

    /// Returns the age that the next transaction of this home gets, unless the shard sees another attempt first.
    pub fn next_age(&self) -> u64 {
        self.clock.saturating_add(1)
    }

    /// Returns the age of an open attempt of this home.
    pub fn age_of(&self, number: u64) -> Option<u64> {
        self.open.get(&number).map(|open| open.age)
    }

    pub(super) fn age_of_stamp(&self, session: LeaseId, seq: u64) -> Option<u64> {
        self.by_stamp.get(&(session, seq)).copied()
    }

    /// Makes later attempts of this home younger than the one with this number.
    pub(super) fn observe(&mut self, number: u64) {
        // This leaves enough numbers for all later attempts.
        self.clock = self.clock.max(number.min(u64::MAX / 2));
    }

    /// Notes that the last entries may have been lost, and that their attempts have numbers below this one.
    pub(in crate::kv) fn recover(&mut self, number: u64) {
        self.observe(number);
        for (number, open) in self.open.clone() {
            let request = open.request.clone().map(|request| Request { is_in_doubt: true, ..request });
            self.add_open(
                number,
                Open { request, others: open.others.clone(), label: open.label.clone(), ..*open },
            );
        }
    }

    /// Returns a reservation that conflicts with these claims.
    pub fn blocker(&self, claims: &[Claim]) -> Option<Blocker> {
        self.claims.conflict(claims, None).map(Blocker::from)
    }

    /// Whether no other request could write any key of this part.
    pub(super) fn has_reserved(&self, part: &Txn) -> bool {
        Claim::of_txn(part)
            .into_iter()
            .all(|claim| self.blocker(&[Claim { writes: true, ..claim }]).is_some())
    }

    /// Whether an attempt has a part here that is stuck at this log time.
    pub(super) fn is_stuck(&self, id: TxnId, time_ms: u64) -> bool {
        self.held.get(&id).is_some_and(|held| held.is_stuck(time_ms))
    }

    /// Returns a reservation of any attempt for which a condition holds.
    pub(super) fn any_claim_of(&self, is_wanted: &dyn Fn(TxnId) -> bool) -> Option<Blocker> {
        let mut wanted = self.held.values().filter(|held| is_wanted(held.attempt.id));
        wanted
            .find_map(|held| Some(Blocker { claim: Claim::of_txn(&held.part).pop()?, attempt: held.attempt }))
    }

    /// Returns a reservation of a key that may be put under this lease.
    pub(super) fn pin_of(&self, lease: LeaseId) -> Option<Blocker> {
        let ((found, attempt), key) = self.pins.range((lease, Attempt::OLDEST)..).next()?;
        (*found == lease).then(|| Blocker { claim: Claim::of_key(key.clone(), true), attempt: *attempt })
    }

    /// Whether an attempt must not be prepared at the shard `here` any more.
    pub(super) fn is_over(&self, id: TxnId, here: ShardId) -> bool {
        if self.finished.contains(&id) {
            return true;
        }
        if id.home == here {
            return self.open.get(&id.number).is_none_or(|open| open.request.is_none());
        }
        self.over_below.get(&id.home).is_some_and(|below| id.number < *below)
    }

    /// Notes that an attempt is finished, and that all attempts of its home below `over_below` are over. Returns the
    /// attempts below that bound that are still prepared.
    pub(super) fn note_finished(&mut self, id: TxnId, over_below: u64) -> Vec<TxnId> {
        self.finished.insert(id);
        let below = self.over_below.entry(id.home).or_default();
        // The bound only rises, because steps can be reordered. It replaces the IDs below it, which keeps `finished`
        // small without letting a late `Prepare` through.
        *below = over_below.max(*below);
        let over = TxnId { number: 0, ..id }..TxnId { number: *below, ..id };
        for id in self.finished.range(over.clone()).copied().collect::<Vec<_>>() {
            self.finished.remove(&id);
        }
        debug_assert!(
            self.finished.contains(&id) || over.contains(&id),
            "a finished attempt must be remembered"
        );
        self.held.range(over).map(|(id, _)| *id).collect()
    }

    pub(super) fn add_open(&mut self, number: u64, open: Open) {
        self.remove_open(number);
        if let Some(request) = &open.request {
            self.undecided += 1;
            self.open_bytes += footprint(&request.txn);
            self.by_stamp.extend(request.stamp.map(|stamp| (stamp, open.age)));
        }
        self.open.insert(number, Arc::new(open));
        assert!(self.undecided <= self.open.len(), "every undecided attempt must be open");
    }

    pub(super) fn remove_open(&mut self, number: u64) {
        let Some(open) = self.open.remove(&number) else { return };
        if let Some(request) = &open.request {
            assert!(self.undecided > 0, "an undecided attempt must have been counted");
            self.undecided -= 1;
            self.open_bytes -= footprint(&request.txn);
            if let Some(stamp) = &request.stamp {
                self.by_stamp.remove(stamp);
            }
            assert!(self.undecided > 0 || self.open_bytes == 0, "only undecided attempts take space");
            assert!(
                self.undecided > 0 || self.by_stamp.is_empty(),
                "retries may only join undecided attempts"
            );
        }
    }

    /// Reserves the claims of a part.
    pub(super) fn hold(&mut self, held: Held, claims: &[Claim]) {
        assert!(!self.held.contains_key(&held.attempt.id), "an attempt has one part in a shard");
        debug_assert!(
            claims == Claim::of_txn(&held.part),
            "a part must reserve the claims that it later releases"
        );
        self.claims.add(held.attempt, claims);
        self.pins.extend(leases_of(&held.part).map(|(lease, key)| ((lease, held.attempt), key.clone())));
        self.held_bytes += footprint(&held.part);
        self.held.insert(held.attempt.id, Arc::new(held));
    }

    pub(super) fn release(&mut self, id: TxnId) -> Option<Arc<Held>> {
        let held = self.held.remove(&id)?;
        self.claims.remove(held.attempt, &Claim::of_txn(&held.part));
        for (lease, _) in leases_of(&held.part) {
            self.pins.remove(&(lease, held.attempt));
        }
        self.held_bytes -= footprint(&held.part);
        if self.held.is_empty() {
            assert!(self.claims.oldest().is_none(), "only parts reserve keys");
            assert_eq!(self.claims.ranges(), 0, "only parts reserve ranges");
            assert!(self.pins.is_empty() && self.held_bytes == 0, "only parts keep leases and space");
        }
        Some(held)
    }
}

/// The kinds of items in a snapshot.
const COUNTERS: u8 = 0;
const OPEN: u8 = 1;
const HELD: u8 = 2;
const OVER_BELOW: u8 = 3;
const FINISHED: u8 = 4;

fn item(kind: u8, contents: &impl Serialize) -> Vec<u8> {
    let mut item = vec![kind];
    rmp_serde::encode::write(&mut item, contents).expect("plain data can be encoded");
    item
}

/// Snapshots and the hash of the state.
impl Transactions {
    /// Returns the state as items: a kind, and MessagePack. A shard that has never had a transaction has none.
    pub(in crate::kv) fn items(&self) -> impl Iterator<Item = Vec<u8>> {
        let counters = Some((self.clock, self.conflicts)).filter(|counters| *counters != (0, 0));
        (counters.into_iter().map(|counters| item(COUNTERS, &counters)))
            .chain(self.open.iter().map(|(number, open)| item(OPEN, &(*number, &**open))))
            .chain(self.held.values().map(|held| item(HELD, &**held)))
            .chain(self.over_below.iter().map(|(home, below)| item(OVER_BELOW, &(u64::from(home.0), *below))))
            .chain(self.finished.iter().map(|id| item(FINISHED, id)))
    }

    /// Adds one of these items. Returns `None` if it is invalid.
    pub(in crate::kv) fn restore(&mut self, item: &[u8]) -> Option<()> {
        let (kind, contents) = item.split_first()?;
        match *kind {
            COUNTERS => {
                let (clock, conflicts) = messagepack::from_slice::<(u64, u64)>(contents).ok()?;
                self.clock = clock;
                self.conflicts = conflicts;
            }
            OPEN => {
                let (number, open) = messagepack::from_slice(contents).ok()?;
                self.add_open(number, open);
            }
            HELD => {
                let held: Held = messagepack::from_slice(contents).ok()?;
                if self.held.contains_key(&held.attempt.id) {
                    return None;
                }
                let claims = Claim::of_txn(&held.part);
                self.hold(held, &claims);
            }
            OVER_BELOW => {
                let (home, below) = messagepack::from_slice::<(u64, u64)>(contents).ok()?;
                self.over_below.insert(ShardId(home.try_into().ok()?), below);
            }
            FINISHED => drop(self.finished.insert(messagepack::from_slice(contents).ok()?)),
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::tests::encoding::check_as_array;

    #[test]
    fn each_item_of_a_snapshot_is_read_as_it_was_written() {
        check_as_array::<(u64, Open)>();
        check_as_array::<Held>();
    }
}
