//! The Raft groups of the first release, each of which had keys of its own, as parts of a single shard.
//!
//! Group 1, which most clusters had alone, is unchanged. The keys of each other group get a prefix, and its leases and
//! sessions a range of revisions.

use bytes::Bytes;
use quorate_logic::kv::op::Revision;

/// The highest number of a group.
pub const MAX_GROUP: u32 = 1024;

/// The start of the prefixes of all groups but the first.
const PREFIX: &str = "_quorate-group-";

/// The number of revisions for each group. No log had as many entries, and all groups together stay below the revision
/// that a restore or a recovery sets.
const REVISIONS: u64 = 1 << 40;

/// Splits a key of the store into the prefix of its group, which may be empty, and the key in that group.
pub fn split_group_prefix(key: &[u8]) -> (&[u8], &[u8]) {
    let Some(rest) = key.strip_prefix(PREFIX.as_bytes()) else { return (&[], key) };
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    if digits == 0 || rest.get(digits) != Some(&b'/') {
        return (&[], key);
    }
    key.split_at(PREFIX.len() + digits + 1)
}

/// A group, numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group(pub u32);

impl Group {
    /// Returns the prefix of the keys of this group.
    pub fn prefix(self) -> String {
        if self.0 == 1 { String::new() } else { format!("{PREFIX}{}/", self.0) }
    }

    /// Returns the key in the store for a key of this group.
    pub fn key(self, key: Bytes) -> Bytes {
        if self.0 == 1 { key } else { [self.prefix().as_bytes(), &key].concat().into() }
    }

    /// Returns the revision for an index in the log of this group.
    pub fn revision(self, index: u64) -> Revision {
        u64::from(self.0.wrapping_sub(1)).saturating_mul(REVISIONS).saturating_add(index)
    }
}
