//! Tells the limits of the store apart.

use super::{MAX_STORE_BYTES, SESSION_WINDOW, caps};

/// A limit that has a key. [`KvError::Limit`](crate::kv::op::KvError::Limit) names it by this key, which is a value of
/// the protocol and never changes.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    KeyBytes,
    ValueBytes,
    KeyTtl,
    TxnOps,
    TxnDepth,
    TxnBytes,
    TxnEffort,
    ReplyBytes,
    StoreBytes,
    SessionWindow,
    Leases,
    LeaseKeys,
    LeaseTtl,
    TxnParts,
    TxnReplyBytes,
}

/// Each limit with its key and its cap, in the order of the variants.
const LIMITS: [(Limit, &str, u64); 15] = [
    (Limit::KeyBytes, "max_key_bytes", caps::KEY_BYTES),
    (Limit::ValueBytes, "max_value_bytes", caps::VALUE_BYTES),
    (Limit::KeyTtl, "max_key_ttl_ms", u64::MAX),
    (Limit::TxnOps, "max_txn_ops", caps::TXN_OPS),
    (Limit::TxnDepth, "max_txn_depth", caps::TXN_DEPTH),
    (Limit::TxnBytes, "max_txn_bytes", caps::TXN_BYTES),
    (Limit::TxnEffort, "max_txn_effort", caps::TXN_EFFORT),
    (Limit::ReplyBytes, "max_reply_bytes", caps::REPLY_BYTES),
    (Limit::StoreBytes, MAX_STORE_BYTES, u64::MAX),
    (Limit::SessionWindow, SESSION_WINDOW, caps::SESSION_WINDOW as u64),
    (Limit::Leases, "max_leases", caps::LEASES),
    (Limit::LeaseKeys, "max_lease_keys", caps::LEASE_KEYS),
    (Limit::LeaseTtl, "max_lease_ttl_ms", u64::MAX),
    (Limit::TxnParts, "max_txn_parts", caps::TXN_OPS),
    (Limit::TxnReplyBytes, "max_txn_reply_bytes", caps::TXN_REPLY_BYTES),
];

impl Limit {
    /// Returns the key. If the limit is configurable, it is also the key in the section `limits`.
    pub fn key(self) -> &'static str {
        LIMITS[self as usize].1
    }

    /// Returns the value that no configuration can exceed.
    pub fn cap(self) -> u64 {
        LIMITS[self as usize].2
    }
}

/// What a request has exceeded.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exceeded {
    /// A limit that has a key.
    Limit(Limit),
    /// The size of the store that the disk or the memory of a node allows. This is the only limit without a key: the
    /// error has a [description](crate::capacity::StoreLimit::name) in its place, which is only for people.
    Capacity,
    /// A limit that a later release has added.
    Unknown,
}

impl Exceeded {
    /// Reads the field `limit` of an error.
    pub fn of(limit: &str) -> Exceeded {
        let is_key = || limit.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        match LIMITS.iter().find(|(_, key, _)| *key == limit) {
            Some((limit, ..)) => Exceeded::Limit(*limit),
            None if is_key() => Exceeded::Unknown,
            None => Exceeded::Capacity,
        }
    }

    /// Whether the store is full, whatever limits its size.
    pub fn is_store_size(self) -> bool {
        matches!(self, Exceeded::Limit(Limit::StoreBytes) | Exceeded::Capacity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capacity::{Bound, StoreLimit};
    use crate::ids::NodeId;

    #[test]
    fn each_limit_is_found_by_its_key() {
        for (limit, key, cap) in LIMITS {
            assert_eq!((limit.key(), limit.cap()), (key, cap));
            assert_eq!(Exceeded::of(key), Exceeded::Limit(limit));
        }
        assert_eq!(Exceeded::of("max_s3_watchers"), Exceeded::Unknown);
    }

    #[test]
    fn the_size_of_the_store_is_recognized_whatever_limits_it() {
        for bound in [Bound::Configuration, Bound::Disk, Bound::Memory] {
            let exceeded = Exceeded::of(&StoreLimit::new(1, bound).name(NodeId(2)));
            assert!(exceeded.is_store_size(), "{bound:?}");
            assert_eq!(exceeded == Exceeded::Capacity, bound != Bound::Configuration, "{bound:?}");
        }
        assert_eq!(Exceeded::of("in other words"), Exceeded::Capacity);
    }
}
