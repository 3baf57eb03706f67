//! One moment of several shards: a revision for each, such that every transaction is in all of them or in none.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;

use super::{Client, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Audit, Command, Op, OpResult, Range, Revision, Revisions, Txn};

/// The revision at which to read each shard.
pub(crate) type Moment = BTreeMap<ShardId, Revision>;

impl Client {
    /// Returns a clone of this client whose calls on several keys are atomic, which is the default unless its reads are
    /// stale. With stale reads, this clone's calls fail instead.
    pub fn atomic(&self) -> Client {
        Client { atomicity: Some(true), ..self.clone() }
    }

    /// Returns a clone of this client whose calls on several keys are cheaper, but may show or make only a part of a
    /// change.
    ///
    /// By default, [`pages`](Self::pages), [`range`](Self::range), [`select`](Self::select), [`count`](Self::count) and
    /// [`get_many`](Self::get_many) show one state of all shards or fail, and [`delete_range`](Self::delete_range)
    /// deletes all keys or none. With this clone, each shard acts at a moment of its own, and `pages` continues with
    /// the current keys if the history loses the revision of its first page.
    pub fn non_atomic(&self) -> Client {
        Client { atomicity: Some(false), ..self.clone() }
    }

    /// Whether a read of several keys must show one state.
    pub(super) fn reads_one_state(&self) -> Result<bool, ClerkError> {
        if self.atomicity == Some(true) && self.reads_stale() {
            let text = "stale reads cannot show one moment; choose another consistency";
            return Err(ClerkError::Invalid(text.to_owned()));
        }
        Ok(self.atomicity.unwrap_or(!self.reads_stale()))
    }

    /// Returns the revisions at which this client must read a range. There are none unless it reads one state, and the
    /// range is in several shards.
    pub(crate) async fn moment_of(&self, range: &Range) -> Result<Moment, ClerkError> {
        // The keys of the cluster have no history.
        if !self.reads_one_state()? || range.start.starts_with(RESERVED_KEYS.as_bytes()) {
            return Ok(Moment::new());
        }
        let shards = self.shards_of_range(&Op::Range(range.clone())).await?;
        if shards.len() == 1 {
            return Ok(Moment::new());
        }
        // Boxed, so that the futures of reads in one shard stay small.
        Box::pin(async {
            match self.quiet_moment(range, &shards).await? {
                Some(moment) => Ok(moment),
                None => self.take_moment(range).await,
            }
        })
        .await
    }

    /// Finds a moment with two rounds of reads, which delay no write. Returns `None` if the range changes meanwhile.
    ///
    /// The first round learns a revision of each shard. The second waits for the transactions that have reserved keys
    /// of the range, and finds no later change. So between the rounds, the range was as it is at these revisions.
    async fn quiet_moment(&self, range: &Range, shards: &[ShardId]) -> Result<Option<Moment>, ClerkError> {
        let changes_after = |shard: ShardId, after: Revision| async move {
            let request = Audit {
                start: range.start.clone(),
                end: range.end.clone(),
                revisions: Revisions { min: after.saturating_add(1), max: 0 },
                max_changes: 1,
                ..Audit::default()
            };
            let reply = self.with_shard(shard).read(Op::Audit(Box::new(request))).await?;
            let OpResult::Audit(page) = reply.result else { return Err(unexpected_response()) };
            Ok((reply.revision, page.entries.is_empty() && page.next.is_none() && page.oldest <= after))
        };
        let first = try_join_all(shards.iter().map(|shard| changes_after(*shard, Revision::MAX))).await?;
        let moment =
            Moment::from_iter(shards.iter().copied().zip(first.into_iter().map(|(revision, _)| revision)));
        let second = try_join_all(moment.iter().map(|(shard, after)| changes_after(*shard, *after))).await?;
        let is_quiet = second.into_iter().all(|(_, is_quiet)| is_quiet);
        Ok((is_quiet || mutant!(TrustsFirstRevisions)).then_some(moment))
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
