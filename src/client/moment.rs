//! One moment of several shards: a revision for each, such that every transaction is in all of them or in none.

use std::collections::BTreeMap;

use super::{Client, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, Op, OpResult, Range, Revision, Txn};

/// The revision at which to read each shard.
pub(crate) type Moment = BTreeMap<ShardId, Revision>;

impl Client {
    /// Returns a clone of this client whose calls on a range are atomic across shards, at the cost of one transaction
    /// over all shards of the range. [`pages`](Self::pages), [`range`](Self::range), [`select`](Self::select) and
    /// [`count`](Self::count) show one moment, and [`delete_range`](Self::delete_range) deletes all keys or none.
    ///
    /// A call that cannot keep this promise fails: if the history loses the moment before the last page, and with
    /// stale reads.
    pub fn atomic(&self) -> Client {
        Client { is_atomic: true, ..self.clone() }
    }

    /// Returns the revisions at which this client must read a range. There are none unless it is atomic and the range
    /// is in several shards.
    pub(super) async fn moment_of(&self, range: &Range) -> Result<Moment, ClerkError> {
        if self.is_atomic && self.reads_stale() {
            let text = "stale reads cannot show one moment; choose another consistency";
            return Err(ClerkError::Invalid(text.to_owned()));
        }
        if !self.is_atomic || self.shards_of_range(&Op::Range(range.clone())).await?.len() == 1 {
            return Ok(Moment::new());
        }
        self.take_moment(range).await
    }

    /// Returns the revisions of all shards at one moment.
    pub(crate) async fn moment_of_cluster(&self) -> Result<Moment, ClerkError> {
        Client { shard: None, ..self.clone() }.take_moment(&Range::default()).await
    }

    pub(crate) async fn take_moment(&self, range: &Range) -> Result<Moment, ClerkError> {
        self.take_moment_of_ranges(std::slice::from_ref(range)).await
    }

    /// Returns one moment of the shards of several ranges. It needs no right to the keys between them.
    pub(crate) async fn take_moment_of_ranges(&self, ranges: &[Range]) -> Result<Moment, ClerkError> {
        let moment_of = |range: &Range| Op::Moment { start: range.start.clone(), end: range.end.clone() };
        let then = ranges.iter().map(moment_of).collect();
        let reply = self.write(Command::Txn(Txn { then, ..Txn::default() })).await?;
        let OpResult::Txn { results, .. } = reply.result else { return Err(unexpected_response()) };
        let mut moment = Moment::new();
        for result in results {
            let OpResult::Moment(revisions) = result else { return Err(unexpected_response()) };
            moment.extend(revisions);
        }
        if moment.is_empty() { Err(unexpected_response()) } else { Ok(moment) }
    }
}
