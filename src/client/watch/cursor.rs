//! The position of a watch.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::logic::ids::ShardId;
use crate::logic::kv::op::Revision;

/// The position of a watch: for each of its shards, the last revision that it has passed.
///
/// As text it is `SHARD:REVISION` for each shard, separated by commas, and then the ID of the cluster's data:
/// `1:204,2:87@9f3c41d2`. Another cluster refuses it; without the ID, it applies to any cluster. Within a revision that
/// is delivered in parts, `+` and the number of passed changes follow: `1:204+16384`. A single number is a revision of
/// shard 1.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    positions: BTreeMap<ShardId, (Revision, u64)>,
    pub(in crate::client) data_id: Option<u32>,
}

impl Cursor {
    /// Returns the position after a revision of one shard. For several, collect pairs of a shard and a revision.
    pub fn at(shard: ShardId, revision: Revision) -> Cursor {
        Cursor::from_iter([(shard, revision)])
    }

    /// Returns the last revision of a shard that was passed completely.
    pub fn revision(&self, shard: ShardId) -> Option<Revision> {
        self.position(shard).map(|(revision, _)| revision)
    }

    /// Returns each shard with its [`revision`](Self::revision).
    pub fn revisions(&self) -> impl Iterator<Item = (ShardId, Revision)> {
        self.positions.iter().map(|(shard, (revision, _))| (*shard, *revision))
    }

    /// Returns the `after` and the `skip` of the next poll.
    pub(crate) fn position(&self, shard: ShardId) -> Option<(Revision, u64)> {
        self.positions.get(&shard).copied()
    }

    pub(crate) fn set(&mut self, shard: ShardId, revision: Revision, skip: u64) {
        self.positions.insert(shard, (revision, skip));
    }
}

impl FromIterator<(ShardId, Revision)> for Cursor {
    fn from_iter<I: IntoIterator<Item = (ShardId, Revision)>>(revisions: I) -> Cursor {
        let positions = revisions.into_iter().map(|(shard, revision)| (shard, (revision, 0))).collect();
        Cursor { positions, data_id: None }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (shard, (revision, skip))) in self.positions.iter().enumerate() {
            write!(f, "{}{}:{revision}", if index > 0 { "," } else { "" }, shard.0)?;
            if *skip > 0 {
                write!(f, "+{skip}")?;
            }
        }
        self.data_id.map_or(Ok(()), |id| write!(f, "@{id:08x}"))
    }
}

/// A text is not a [`Cursor`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0:?} is not a valid cursor; write SHARD:REVISION once for each shard, such as 1:204,2:87")]
pub struct CursorError(String);

impl FromStr for Cursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Cursor, CursorError> {
        let parse = |part: &str| {
            let (shard, position) = part.split_once(':').unwrap_or(("1", part));
            let (revision, skip) = position.split_once('+').unwrap_or((position, "0"));
            Some((ShardId(shard.parse().ok()?), (revision.parse().ok()?, skip.parse().ok()?)))
        };
        let invalid = || CursorError(text.to_owned());
        let (parts, data_id) = match text.trim().split_once('@') {
            Some((parts, id)) => (parts, Some(u32::from_str_radix(id, 16).map_err(|_| invalid())?)),
            None => (text.trim(), None),
        };
        let parts = parts.split(',');
        let positions: Option<BTreeMap<_, _>> = parts.clone().map(parse).collect();
        let positions = positions.filter(|positions| positions.len() == parts.count()).ok_or_else(invalid)?;
        Ok(Cursor { positions, data_id })
    }
}
