//! Revisions on a command line: a number, or `SHARD:REVISION` as `quorate history --verbose` prints it.

use bytes::Bytes;

use crate::client::{Client, Moment};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Op, Range, Revision};
use crate::logic::kv::quoted;
use crate::node::exit::Failure;

/// One revision, such as `6` or `2:6`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Named {
    pub(super) shard: Option<ShardId>,
    pub(super) revision: Revision,
}

impl Named {
    /// Parses a revision. Rejects 0, which in a request would mean the current revision.
    pub(super) fn parse(text: &str) -> Result<Named, Failure> {
        Named::parse_or_zero(text).ok().filter(|named| named.revision > 0).ok_or_else(|| invalid(text))
    }

    /// Parses the revision of a condition, in which 0 stands for an absent key.
    pub(super) fn parse_or_zero(text: &str) -> Result<Named, Failure> {
        let parse = || {
            let Some((shard, revision)) = text.split_once(':') else {
                return Some(Named { shard: None, revision: text.parse().ok()? });
            };
            let shard = shard.trim_prefix('s').parse().ok().filter(|shard| *shard > 0)?;
            Some(Named { shard: Some(ShardId(shard)), revision: revision.parse().ok()? })
        };
        parse().ok_or_else(|| invalid(text))
    }
}

fn invalid(text: &str) -> Failure {
    Failure::usage(format!(
        "{text:?} is not a revision; write a number above 0, such as `modified` in `quorate get KEY --json`, or \
         SHARD:REVISION as `quorate history --verbose` shows it"
    ))
}

/// A point in the history.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Point {
    /// A revision of the only shard that a command concerns, such as `6`.
    Plain(Revision),
    /// A revision for each of some shards, such as `2:6` or `1:7,2:12`.
    OfShards(Moment),
}

impl Point {
    pub(super) fn parse(text: &str) -> Result<Point, Failure> {
        let mut moment = Moment::new();
        for part in text.split(',') {
            let Named { shard, revision } = Named::parse(part.trim())?;
            let Some(shard) = shard else {
                return if text.contains(',') { Err(invalid(text)) } else { Ok(Point::Plain(revision)) };
            };
            if moment.insert(shard, revision).is_some() {
                return Err(Failure::usage(format!("{text:?} names shard {} twice; keep one", shard.0)));
            }
        }
        Ok(Point::OfShards(moment))
    }

    /// Returns the revision of the shard of a key.
    pub(super) async fn of_key(&self, client: &Client, key: &Bytes) -> Result<Revision, ClerkError> {
        match self {
            Point::Plain(revision) => Ok(*revision),
            Point::OfShards(moment) => {
                let shard = shard_of(client, key).await?;
                moment.get(&shard).copied().ok_or_else(|| other_shard(key, shard))
            }
        }
    }

    /// Returns the revisions of the shards that a range spans. Fails if one is missing, because a partial result could
    /// be mistaken for the whole range.
    pub(super) async fn of_range(&self, client: &Client, range: &Range) -> Result<Point, ClerkError> {
        let Point::OfShards(named) = self else { return Ok(self.clone()) };
        let shards = client.shards_of_range(&Op::Range(range.clone())).await?;
        let revision = |shard: &ShardId| {
            named.get(shard).copied().ok_or_else(|| {
                let other = if shards.len() > 1 { ", or read only one shard with `--shard N`" } else { "" };
                ClerkError::Invalid(format!(
                    "--at has no revision for shard {0}, in which these keys are read; add {0}:REVISION{other}",
                    shard.0
                ))
            })
        };
        if let [only] = &shards[..] {
            return revision(only).map(Point::Plain);
        }
        shards
            .iter()
            .map(|shard| Ok((*shard, revision(shard)?)))
            .collect::<Result<_, _>>()
            .map(Point::OfShards)
    }
}

/// Rejects a `SHARD:REVISION` whose shard does not own the key. Otherwise the number would be taken for an unrelated
/// revision of the key's shard.
pub(super) async fn check_shard(client: &Client, key: &Bytes, named: ShardId) -> Result<(), ClerkError> {
    let shard = shard_of(client, key).await?;
    if shard == named { Ok(()) } else { Err(other_shard(key, shard)) }
}

async fn shard_of(client: &Client, key: &Bytes) -> Result<ShardId, ClerkError> {
    let shards = client.shards_of_range(&Op::Get { key: key.clone() }).await?;
    Ok(*shards.first().expect("a key has a shard"))
}

fn other_shard(key: &[u8], shard: ShardId) -> ClerkError {
    ClerkError::Invalid(format!(
        "the key {} is read in shard {}, and the revision belongs to another shard; `quorate history KEY --verbose` \
         shows the revisions of a key",
        quoted(key),
        shard.0
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_is_a_number_or_has_one_revision_for_each_shard() {
        let of_shards = |pairs: &[(u32, u64)]| {
            Ok(Point::OfShards(pairs.iter().map(|(shard, revision)| (ShardId(*shard), *revision)).collect()))
        };
        assert_eq!(Point::parse("6"), Ok(Point::Plain(6)));
        assert_eq!(Point::parse("2:6"), of_shards(&[(2, 6)]));
        assert_eq!(Point::parse("s2:12, 1:7"), of_shards(&[(1, 7), (2, 12)]));
        for bad in
            ["", "0", "-1", "2:0", "0:6", "2:", ":6", "1:2:3", "6,7", "1:7,6", "1:7,", "1:7,1:8", "1:7..9"]
        {
            assert!(Point::parse(bad).is_err(), "{bad}");
        }
        assert_eq!(Named::parse_or_zero("0"), Ok(Named { shard: None, revision: 0 }));
    }
}
