//! Maps keys to shards.
//!
//! Every key has one of 16384 slots, computed as in Redis Cluster: the CRC-16 of its tag, which is the part between
//! the first `{` and the next `}`, or of the whole key if there is no tag. Each shard owns a contiguous range of
//! slots.

use bytes::Bytes;

use super::key::quoted;
use super::op::{Command, Compare, KvError, LoadStep, Op, Txn};
use super::two_phase::Split;
use crate::ids::ShardId;

/// The number of slots.
const SLOTS: u32 = 1 << 14;

/// The mapping of keys to the shards of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sharding {
    shards: u32,
}

/// Returns the slot of a key.
pub fn slot_of(key: &[u8]) -> u16 {
    crc16(tag(key).unwrap_or(key)) & (SLOTS - 1) as u16
}

/// Returns the tag of a key. Keys with the same tag have the same slot.
fn tag(key: &[u8]) -> Option<&[u8]> {
    let inside = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    let length = inside.iter().position(|byte| *byte == b'}')?;
    (length > 0).then(|| &inside[..length])
}

impl Sharding {
    /// Creates the mapping for this many data shards: at least one, and at most one per slot.
    pub fn new(shards: u32) -> Sharding {
        Sharding { shards: shards.clamp(1, SLOTS) }
    }

    /// Whether there is only one data shard.
    pub fn is_single(self) -> bool {
        self.shards == 1
    }

    pub(super) fn count(self) -> u32 {
        self.shards
    }

    /// Returns all data shards.
    pub fn all(self) -> impl Iterator<Item = ShardId> + Clone {
        (1..=self.shards).map(ShardId)
    }

    /// Returns the shard of a key.
    pub fn shard_of(self, key: &[u8]) -> ShardId {
        self.shard_of_slot(|| Some(slot_of(key))).expect("a key has one slot")
    }

    /// Returns the shard of a command, or `None` if the command contains neither keys nor leases. For a transaction
    /// over several shards, it is the shard of the first key.
    ///
    /// # Errors
    /// If a nested transaction concerns several shards, or a lease belongs to another shard than its key.
    #[doc(hidden)]
    pub fn shard_of_command(self, command: &Command) -> Result<Option<ShardId>, KvError> {
        match (self.only_shard_of(command), command.txn()) {
            (Err(KvError::CrossSlot { .. } | KvError::Malformed(_)), Some(txn)) => {
                let home = self.first_shard_of(txn).expect("a transaction over several shards has keys");
                Split { txn, sharding: self, home }.check().map(|()| Some(home))
            }
            (shard, _) => shard,
        }
    }

    /// Like [`shard_of_command`](Self::shard_of_command), but fails for a transaction over several shards.
    #[doc(hidden)]
    pub fn only_shard_of(self, command: &Command) -> Result<Option<ShardId>, KvError> {
        match command {
            Command::Renew { lease } | Command::Revoke { lease } => return Ok(Some(lease.shard)),
            Command::RenewMany { leases } if leases.windows(2).any(|pair| pair[0].shard != pair[1].shard) => {
                let text = "the leases belong to several shards; renew those of each shard separately";
                return Err(KvError::Malformed(text.to_owned()));
            }
            Command::RenewMany { leases } => return Ok(leases.first().map(|lease| lease.shard)),
            Command::Restricted { command, .. } | Command::Labeled(.., command) => {
                return self.only_shard_of(command);
            }
            Command::GrantWithId { lease, .. } => return Ok(Some(lease.shard)),
            Command::Grant { .. } | Command::Advance | Command::RaiseRevision { .. } => return Ok(None),
            Command::Step(_) | Command::RequireRights { .. } | Command::SetReadOnly { .. } => {
                return Ok(None);
            }
            Command::Compact { .. } | Command::LimitHistory { .. } | Command::UseLevel { .. } => {
                return Ok(None);
            }
            Command::Succession(_) | Command::NumberTerm { .. } => return Ok(None),
            Command::Load { step, .. } => return self.shard_of_load(step),
            Command::Do(_) if self.is_single() => return Ok(Some(ShardId(1))),
            // Each shard can be asked to delete its own keys of a range.
            Command::Do(op @ Op::DeleteRange { .. }) => return Ok(self.shard_of_read(op)),
            Command::Do(_) | Command::Txn(_) => {}
        }
        let mut leased = command.ops().filter_map(|op| op.lease().map(|lease| (op.key(), lease.shard)));
        if !self.is_single()
            && let Some((key, _)) = leased.find(|(key, shard)| self.shard_of(key) != *shard)
        {
            return Err(KvError::ForeignLease { key: key.clone() });
        }
        self.only_shard_among(command.conditions(), command.ops())
    }

    /// Like [`only_shard_of`](Self::only_shard_of), without a check of leases.
    #[doc(hidden)]
    pub fn only_shard_of_txn(self, txn: &Txn) -> Result<Option<ShardId>, KvError> {
        self.only_shard_among(txn.conditions(), txn.ops())
    }

    fn only_shard_among<'a>(
        self,
        conditions: impl Iterator<Item = &'a Compare>,
        ops: impl Iterator<Item = &'a Op>,
    ) -> Result<Option<ShardId>, KvError> {
        let compared = conditions.map(|compare| (&compare.key, self.shard_of_compare(compare)));
        let mut named = compared.chain(ops.map(|op| (op.key(), self.shard_of_slot(|| op.slot()))));
        let Some((first, shard)) = named.next() else { return Ok(None) };
        if self.is_single() {
            return Ok(shard);
        }
        for (key, other) in [(first, shard)].into_iter().chain(named) {
            if other.is_none() {
                return Err(KvError::Malformed(format!(
                    "the range from {} spans several slots, which needs a transaction that is not nested, and feature \
                     level 8; use a prefix that includes a part in braces, such as {{user7}}/",
                    quoted(key)
                )));
            }
            if other != shard {
                return Err(KvError::CrossSlot { first: first.clone(), second: key.clone() });
            }
        }
        Ok(shard)
    }

    /// Returns the shard of the first condition, or else of the first operation.
    pub(super) fn first_shard_of(self, txn: &Txn) -> Option<ShardId> {
        let compared = txn.conditions().map(|compare| &compare.key);
        compared.chain(txn.ops().map(Op::key)).next().map(|key| self.shard_of(key))
    }

    /// Returns the shard of a condition, or `None` if it concerns all shards.
    pub(super) fn shard_of_compare(self, compare: &Compare) -> Option<ShardId> {
        if compare.range_end.is_empty() {
            return Some(self.shard_of(&compare.key));
        }
        self.shard_of_slot(|| slot_between(&compare.key, &compare.range_end))
    }

    fn shard_of_slot(self, slot: impl FnOnce() -> Option<u16>) -> Option<ShardId> {
        let slot = if self.is_single() { 0 } else { slot()? };
        Some(ShardId(1 + u32::from(slot) * self.shards / SLOTS))
    }

    fn shard_of_load(self, step: &LoadStep) -> Result<Option<ShardId>, KvError> {
        let mut keys = step.contents().1.iter().map(|record| &record.key);
        let Some(first) = keys.next() else { return Ok(None) };
        let shard = self.shard_of(first);
        match keys.find(|key| self.shard_of(key) != shard) {
            Some(second) => Err(KvError::CrossSlot { first: first.clone(), second: second.clone() }),
            None => Ok(Some(shard)),
        }
    }

    /// Returns the shard of a read, or `None` if it concerns all shards.
    #[doc(hidden)]
    pub fn shard_of_read(self, op: &Op) -> Option<ShardId> {
        match op {
            Op::Lease { lease, .. } => Some(lease.shard),
            Op::Leases { .. } | Op::LoadStatus => self.is_single().then_some(ShardId(1)),
            _ => self.shard_of_slot(|| op.slot()),
        }
    }
}

impl Op {
    /// The slot of its keys; `None` when they may have several.
    fn slot(&self) -> Option<u16> {
        match self.bounds() {
            Some((start, end)) => slot_between(start, end),
            None => Some(slot_of(self.key())),
        }
    }
}

/// Returns the slot of all keys from `start` to before `end`, if they share one.
fn slot_between(start: &Bytes, end: &Bytes) -> Option<u16> {
    if end.strip_suffix(b"\0") == Some(&start[..]) {
        return Some(slot_of(start));
    }
    // All keys in the range have the common prefix of its ends.
    let common = start.iter().zip(end).take_while(|(one, other)| one == other).count();
    tag(&start[..common]).map(|_| slot_of(start))
}

/// CRC-16/XMODEM.
fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc, byte| crc << 8 ^ CRC_TABLE[usize::from((crc >> 8) as u8 ^ byte)])
}

const CRC_TABLE: [u16; 256] = {
    let mut table = [0; 256];
    let mut at = 0;
    while at < 256 {
        let mut crc = (at as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 { crc << 1 ^ 0x1021 } else { crc << 1 };
            bit += 1;
        }
        table[at] = crc;
        at += 1;
    }
    table
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::op::{LeaseId, Lifetime, Range};

    /// Examples from the Redis specification, and slots that its clients compute.
    #[test]
    fn slots_are_those_of_redis_cluster() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        for (key, slot) in [("", 0), ("foo", 12182), ("bar", 5061), ("somekey", 11058)] {
            assert_eq!(slot_of(key.as_bytes()), slot, "{key}");
        }
        let same = |one: &str, other: &str| slot_of(one.as_bytes()) == slot_of(other.as_bytes());
        assert!(same("{user1000}.following", "{user1000}.followers"));
        assert!(same("foo{{bar}}zap", "{bar") && same("foo{bar}{zap}", "bar"));
        assert_eq!(slot_of(b"foo{}{bar}"), crc16(b"foo{}{bar}") % 16384, "an empty tag is ignored");
        assert_eq!(slot_of(b"a{b"), crc16(b"a{b") % 16384);
    }

    #[test]
    fn keys_are_spread_evenly() {
        for shards in [1, 2, 3, 16, 100, 1024] {
            let sharding = Sharding::new(shards);
            let mut counts = vec![0_u32; shards as usize + 1];
            (0..40_000_u32).for_each(|n| counts[sharding.shard_of(&n.to_be_bytes()).0 as usize] += 1);
            assert_eq!(counts[0], 0);
            let fair = 40_000 / shards;
            assert!(
                counts[1..].iter().all(|count| *count > fair / 3 && *count < fair * 3),
                "{shards}: {counts:?}"
            );
        }
    }

    fn batch(then: Vec<Op>) -> Txn {
        Txn { then, ..Txn::default() }
    }

    #[test]
    fn a_transaction_goes_to_the_shard_of_its_first_key() {
        let sharding = Sharding::new(16);
        let (home, other) = (sharding.shard_of(b"a"), sharding.shard_of(b"b"));
        assert_ne!(home, other);
        let spanning = batch(vec![Op::put("{a}1", ""), Op::put("b", "")]);
        let guarded = Txn { compare: vec![Compare::version("b", 1)], ..spanning.clone() };
        assert_eq!(sharding.shard_of_command(&Command::Txn(spanning.clone())), Ok(Some(home)));
        assert_eq!(sharding.shard_of_command(&Command::Txn(guarded)), Ok(Some(other)));
        let error = Err(KvError::CrossSlot { first: "{a}1".into(), second: "b".into() });
        assert_eq!(sharding.only_shard_of(&Command::Txn(spanning.clone())), error);
        assert_eq!(sharding.shard_of_command(&Command::Txn(batch(vec![Op::Txn(Box::new(spanning))]))), error);
    }

    #[test]
    fn keys_of_one_shard_need_no_common_slot() {
        let sharding = Sharding::new(2);
        let keys =
            ["a", "b", "c", "d", "e"].into_iter().filter(|key| sharding.shard_of(key.as_bytes()).0 == 1);
        let puts: Vec<Op> = keys.map(|key| Op::put(key, "")).collect();
        assert!(puts.len() > 1);
        assert_eq!(sharding.only_shard_of(&Command::Txn(batch(puts))), Ok(Some(ShardId(1))));
    }

    #[test]
    fn a_key_needs_a_lease_of_its_own_shard() {
        let sharding = Sharding::new(16);
        let shard = |shard| {
            let lifetime = Lifetime::Lease(LeaseId { shard, revision: 7 });
            let put = Op::Put { key: "b".into(), value: "".into(), lifetime };
            sharding.shard_of_command(&Command::Txn(batch(vec![Op::put("a", ""), put])))
        };
        let home = sharding.shard_of(b"a");
        assert_eq!(shard(sharding.shard_of(b"b")), Ok(Some(home)));
        assert_eq!(shard(home), Err(KvError::ForeignLease { key: "b".into() }));
    }

    /// A single shard would answer from its own keys alone.
    #[test]
    fn a_range_without_a_tag_concerns_several_shards() {
        let read = |prefix| batch(vec![Op::Range(Range::prefix(prefix))]);
        let compare = |prefix| Txn { compare: vec![Compare::version(prefix, 0).every()], ..Txn::default() };
        let shard = |shards, txn| Sharding::new(shards).only_shard_of(&Command::Txn(txn));
        for txn in [read("a"), read(""), compare("a"), compare("")] {
            assert_eq!(shard(1, txn.clone()), Ok(Some(ShardId(1))));
            let error = shard(16, txn).expect_err("the range has no tag");
            assert!(error.to_string().contains("spans several slots"), "{error}");
        }
        assert!(shard(16, read("{a}/")).is_ok() && shard(16, compare("{a}/")).is_ok());
    }

    #[test]
    fn a_range_within_a_tag_belongs_to_one_shard() {
        let sharding = Sharding::new(16);
        let shard = |range| sharding.shard_of_read(&Op::Range(range));
        assert_eq!(shard(Range::prefix("cart:{u7}:")), Some(sharding.shard_of(b"u7")));
        assert_eq!(shard(Range::version_of(&"cart".into())), Some(sharding.shard_of(b"cart")));
        for prefix in ["cart:{u7", "cart:", ""] {
            assert_eq!(shard(Range::prefix(prefix)), None);
        }
    }
}
