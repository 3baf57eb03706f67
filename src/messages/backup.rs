//! The format of a backup, and the requests that read a shard for one. `docs/reference/backup-format.md` describes the
//! format.
//!
//! A line names the format. Each new one makes a release that would omit its contents reject the backup: format 2 adds
//! the users, format 3 versions, revisions and leases, and format 4 passwords and roles.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::admin::{AdminReply, AdminRequest};
use crate::logic::access::{Roster, Users};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::kv::op::{LeaseId, Lifetime, LoadedLease, OpResult, Range, Record, Reply, Revision};

/// The first line of a backup.
pub(crate) const FORMAT_1: &[u8] = b"quorate backup 1\n";
pub(crate) const FORMAT_2: &[u8] = b"quorate backup 2\n";
pub(crate) const FORMAT_3: &[u8] = b"quorate backup 3\n";
pub(crate) const FORMAT_4: &[u8] = b"quorate backup 4\n";
/// What that line begins with in every format.
pub(crate) const ANY_FORMAT: &[u8] = b"quorate backup ";

/// Bytes of keys and values per part.
pub(crate) const PART_BYTES: u32 = 1 << 20;

/// The size of the header that precedes the body of a part: a length and a hash.
pub(crate) const PART_HEADER_BYTES: usize = 12;

/// The time to live of a lease that has ended between the moment of a backup and the copy of its shard.
const ENDED_LEASE_TTL_MS: u64 = 500;

/// The top 16 bits of a backup ID that contains a date.
const DATED: u64 = 0xda7e;

/// Returns the ID of a new backup: [`DATED`], 32 bits of seconds since 1970, and 16 random bits. The date is part of
/// the ID because earlier releases would reject an additional field. Without a date, all bits are random.
pub(crate) fn new_id(date: Option<SystemTime>) -> u64 {
    let random = fastrand::u64(1..);
    date.map_or(random, |date| id_of(date, random))
}

/// Like [`new_id`], with these bits in place of the random ones.
pub(crate) fn id_of(date: SystemTime, bits: u64) -> u64 {
    let seconds = date.duration_since(UNIX_EPOCH).ok().and_then(|since| u32::try_from(since.as_secs()).ok());
    seconds.map_or(bits, |seconds| DATED << 48 | u64::from(seconds) << 16 | bits & 0xffff)
}

/// Returns a placeholder for a lease that has ended since the revision at which its key was saved. After a restore, the
/// placeholder expires almost at once.
pub(crate) fn stand_in(lease: LeaseId) -> LoadedLease {
    LoadedLease::new(lease, ENDED_LEASE_TTL_MS, Some(String::new()))
}

/// Returns the date in the ID of a backup, in milliseconds since 1970.
pub(crate) fn date_of(id: u64) -> Option<u64> {
    (id >> 48 == DATED).then_some((id >> 16 & u64::from(u32::MAX)) * 1000)
}

/// A part of a backup.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Part {
    /// The first part: an ID from [`new_id`], and the name of the cluster.
    Begin { id: u64, cluster: String },
    /// In formats 1 and 2: keys with their values.
    Records(Vec<SavedKey>),
    /// The last part. It has the number of keys, so that a truncated backup is detected.
    End { keys: u64 },
    /// The second part from format 2 on: the users, with the hashes of their tokens.
    Users(Users),
    /// In format 3, begins a shard: the number of shards of the cluster, and the revision of this one.
    Shard { shards: u32, revision: Revision },
    /// Leases of that shard. They precede their keys.
    Leases(Vec<LoadedLease>),
    /// Keys of that shard.
    Keys(Vec<Record>),
    /// In format 4, the third part: all users with their passwords and roles. The second has only those with tokens.
    Roster(Roster),
}

/// Returns all that precedes the shards, in format 4 if it needs that, and else in format 3.
pub(crate) fn head(begin: Part, roster: Roster) -> Vec<u8> {
    let users = Part::Users(roster.accounts.users_with_tokens(&roster.users)).encode();
    if roster.accounts.is_empty() {
        [FORMAT_3, &begin.encode(), &users].concat()
    } else {
        [FORMAT_4, &begin.encode(), &users, &Part::Roster(roster).encode()].concat()
    }
}

/// Key, value, and remaining time to live in milliseconds (0: unlimited).
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedKey(pub(crate) Bytes, pub(crate) Bytes, pub(crate) u64);

impl SavedKey {
    /// Returns what formats 1 and 2 keep of a record, if anything.
    pub(crate) fn of(record: Record) -> Option<SavedKey> {
        let ttl_ms = match record.lifetime {
            Lifetime::Forever => 0,
            Lifetime::Ttl(left) => left.max(1),
            Lifetime::Lease(_) => return None,
        };
        Some(SavedKey(record.key, record.value, ttl_ms))
    }
}

impl Part {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let body = match self {
            // Permissions omit their empty fields, so the others need names.
            Part::Users(_) | Part::Roster(_) => rmp_serde::to_vec_named(self),
            _ => rmp_serde::to_vec(self),
        };
        frame(&body.expect("plain data has a MessagePack form"))
    }
}

/// Frames `body`: prefixes it with its length (u32) and its XXH3 hash (u64), both little-endian.
pub(crate) fn frame(body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).expect("a part is short");
    [&length.to_le_bytes()[..], &xxh3_64(body).to_le_bytes(), body].concat()
}

/// Returns the body, if these bytes are exactly one intact frame.
pub(crate) fn unframe(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(PART_HEADER_BYTES..).filter(|body| frame(body) == bytes)
}

/// Turns a copy of a shard into parts. All its requests must go to the same node, unless it reads a held copy.
#[derive(Default)]
pub(crate) struct ShardSaver {
    /// The number of shards.
    shards: u32,
    copy: u64,
    /// Whether the keys are those of an earlier revision than the leases.
    is_of_past: bool,
    has_begun: bool,
    revision: Revision,
    /// The keys that are left.
    range: Option<Range>,
    has_all_leases: bool,
    leases: BTreeSet<LeaseId>,
    /// The number of keys in the parts so far.
    pub(crate) keys: u64,
    /// The number of saved keys that have neither a lease nor a time to live.
    pub(crate) permanent_keys: u64,
    /// The creation revision of the oldest permanent key.
    pub(crate) oldest_permanent_key: Option<Revision>,
    /// The revision of the copy, once a reply has named it.
    pub(crate) saved_revision: Revision,
}

impl ShardSaver {
    /// Saves these keys as of this revision or a later one.
    pub(crate) fn new(shards: u32, range: Range, revision: Revision) -> ShardSaver {
        let range = Some(Range { max_bytes: PART_BYTES, ..range });
        ShardSaver { shards, revision, range, ..ShardSaver::default() }
    }

    /// Saves all keys of a copy that [`AdminRequest::HoldCopies`] has taken.
    pub(crate) fn of_held_copy(shards: u32, copy: u64) -> ShardSaver {
        ShardSaver { copy, is_of_past: true, ..ShardSaver::new(shards, Range::default(), 0) }
    }

    /// Returns a saver that reads the same copy again.
    pub(crate) fn restart(self, range: Range) -> ShardSaver {
        ShardSaver { copy: self.copy, ..ShardSaver::new(self.shards, range, self.revision) }
    }

    /// Returns the next request, unless the shard is complete.
    pub(crate) fn request(&self) -> Option<AdminRequest> {
        let copy = self.copy;
        let revision = self.revision;
        let range = self.range.clone()?;
        Some(if self.has_all_leases {
            AdminRequest::Backup { copy, revision, range }
        } else {
            AdminRequest::BackupLeases { copy, revision, after: self.leases.last().copied() }
        })
    }

    /// Returns the parts for the reply to that request.
    pub(crate) fn parts(&mut self, reply: AdminReply) -> Result<Vec<Part>, ClerkError> {
        let unexpected = || ClerkError::Invalid("unexpected response".to_owned());
        let AdminReply::Backup { copy, reply: Reply { revision, result } } = reply else {
            return Err(unexpected());
        };
        let mut parts = Vec::new();
        if !self.has_begun {
            parts.push(Part::Shard { shards: self.shards, revision });
            self.saved_revision = revision;
        }
        self.copy = copy;
        self.has_begun = true;
        match result {
            OpResult::Leases { leases, more } => {
                self.has_all_leases = !more;
                self.leases.extend(leases.iter().map(|status| status.lease));
                let leases = leases
                    .into_iter()
                    .map(|it| LoadedLease::new(it.lease, it.ttl_ms, (!it.unowned).then_some(it.owner)));
                parts.push(Part::Leases(leases.collect()));
            }
            OpResult::Records { mut records, next } => {
                self.range = match self.range.take() {
                    Some(range) if !next.is_empty() => Some(Range { start: next, ..range }),
                    _ => None,
                };
                if self.is_of_past {
                    parts.extend(self.ended_leases(&records));
                }
                // Sessions are not saved, and so neither are their keys.
                records.retain(|record| match record.lifetime {
                    _ if record.key.starts_with(RESERVED_KEYS.as_bytes()) => false,
                    Lifetime::Lease(lease) => self.leases.contains(&lease),
                    Lifetime::Forever | Lifetime::Ttl(_) => true,
                });
                self.keys += records.len() as u64;
                for record in records.iter().filter(|record| record.lifetime == Lifetime::Forever) {
                    self.permanent_keys += 1;
                    let oldest = self.oldest_permanent_key.get_or_insert(record.created);
                    *oldest = record.created.min(*oldest);
                }
                if !records.is_empty() {
                    parts.push(Part::Keys(records));
                }
            }
            _ => return Err(unexpected()),
        }
        Ok(parts)
    }

    /// Returns stand-ins for the missing leases of these records. Leases have no history, so one may have ended since
    /// the revision of its key.
    fn ended_leases(&mut self, records: &[Record]) -> Option<Part> {
        let ended = records.iter().filter_map(|record| match record.lifetime {
            Lifetime::Lease(lease) if self.leases.insert(lease) => Some(stand_in(lease)),
            _ => None,
        });
        let ended: Vec<_> = ended.collect();
        (!ended.is_empty()).then_some(Part::Leases(ended))
    }
}

#[cfg(test)]
mod tests {
    use seeds::values::check_round_trips;

    use super::*;
    use crate::logic::messagepack::from_slice;

    #[test]
    fn each_part_is_read_as_it_was_written() {
        check_round_trips(5000, |part: &Part| from_slice(&part.encode()[PART_HEADER_BYTES..]));
    }
}
