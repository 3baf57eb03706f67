//! Snapshots: the replicated state as a sequence of chunks.
//!
//! A [`Frozen`] copy is taken between two commands in constant time. Another thread can write it while the machine
//! continues (`freeze`). Equal states give equal chunks. `restore` reads them.
//!
//! ```text
//! chunk    := checksum(u64, xxh3 of the rest) number(u32: 0, 1, ...) item ...
//! item     := tag(u8) length(u32) body
//! 1 HEADER := MAGIC(4) format(u32) shard(u32) applied(u64) time_ms(u64) [revision(u64)]         once, first
//! 11 LINEAGE := the lineage of the log (MessagePack)             once, from level 12 on; not part of the hash
//! 6 HISTORY := last lease(u64) floor(u64) oldest(u64)                      once, if the shard keeps a history
//!             [attempt(u64) backup(u64) next write(u64)]                                    if a load has begun
//! 8 LEVEL  := feature level(u32) [required map(u64) [read-only(u32) [term(u64) its number(u64)]]]
//!                                                                                  once, from level 7 on
//! 13 REACH := the time from which on the history is complete(u64)           once, if that is known and not 0
//! 10 SUCCESSION := is unused, successor (MessagePack)                          once, if either is set
//! 9 TXN    := kind(u8) contents(MessagePack): see `two_phase/state.rs`           transactions over several shards
//! 2 LEASE  := shard(u32) revision(u64) ttl_ms(u64) renewed_ms(u64) window(u32) acked_below(u64)
//!             [owner(MessagePack) | [owner or nil, client](MessagePack)]                       in order of IDs
//! 3 REPLY  := seq(u64) outcome(MessagePack)                          of the preceding lease, in order of seq
//! 4 RECORD := the body of a record: see `row.rs`                                               in order of keys
//! 12 LABEL := [unix_ms(u64) is expiry(u8) author]           of the following changes, which have none at first
//! 7 CHANGE := revision(u64) (0 key | 1 record | 2 length(u32) record without value)            in order of changes
//! 5 END    := state hash(16)                                                                   once, last
//! ```
//!
//! Numbers are little-endian. The revision is omitted if it equals the applied index. A chunk exceeds the requested
//! size only if it consists of a single large item.
//!
//! A change has only the state of its key before it. The state after it is that before the next change of the key, or
//! the current record. So each record is written once, and shared again after a restore.

mod freeze;
mod restore;

pub use freeze::Frozen;
pub use restore::{RestoreError, Restorer};

/// The default size of a chunk in bytes.
pub const DEFAULT_CHUNK_BYTES: usize = 1 << 20;

const MAGIC: [u8; 4] = *b"QKVS";
const FORMAT: u32 = 1;

const HEADER: u8 = 1;
const LEASE: u8 = 2;
const REPLY: u8 = 3;
const RECORD: u8 = 4;
const END: u8 = 5;
const HISTORY: u8 = 6;
const CHANGE: u8 = 7;
const LEVEL: u8 = 8;
const TXN: u8 = 9;
const SUCCESSION: u8 = 10;
const LINEAGE: u8 = 11;
const LABEL: u8 = 12;
const REACH: u8 = 13;

/// The kinds of the state before a change.
const ABSENT: u8 = 0;
const WHOLE: u8 = 1;
const PREFIX: u8 = 2;

const CHECKSUM_BYTES: usize = 8;
/// The size of the tag and the length of an item.
const ITEM_PREFIX: usize = 5;

#[cfg(test)]
mod tests;
