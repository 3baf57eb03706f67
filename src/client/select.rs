//! Reads with more options than a range: of the past, counted, filtered or sorted.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::future::join_all;

use super::moment::Moment;
use super::pages::{MERGED_BYTES, key_after, share_of};
use super::{Client, IntoBytes, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{Op, OpResult, Order, Range, Record, Reply, Revision, Revisions, Select};

impl Client {
    /// Returns a key as it was at a revision of its shard, or `None` if it did not exist then. Revision 0 means now.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn get_at<K>(
        &self,
        key: impl IntoBytes<K>,
        at: Revision,
    ) -> Result<Option<Record>, ClerkError> {
        let select = key_at(key.into_bytes(), at);
        self.shards_of_select(&select).await?;
        Ok(self.select_once(&select).await?.records.pop())
    }

    /// Returns the number of keys in a range at a revision; 0 means now. Keys of the cluster itself are not counted.
    ///
    /// # Errors
    /// As for [`Selection::next`].
    pub async fn count(&self, range: Range, at: Revision) -> Result<u64, ClerkError> {
        let select = Select { at, ..range.into() };
        self.shards_of_select(&select).await?;
        let moment = self.moment_of(&select.range).await?;
        self.count_at(select, &moment).await
    }

    /// Counts the keys of a selection, in the shards of a moment at their revisions.
    pub(crate) async fn count_at(&self, select: Select, moment: &Moment) -> Result<u64, ClerkError> {
        let select = &Select { range: self.listed(select.range.clone()), count_only: true, ..select };
        let shards = self.shards_of_select(select).await?;
        let count = |shard| async move {
            let count = self.with_shard(shard).select_once(&at_moment(select, moment, shard)).await?.count;
            count.ok_or_else(unexpected_response)
        };
        join_all(shards.into_iter().map(count)).await.into_iter().sum()
    }

    /// Returns an iterator over the pages of a selection, merged from all shards that may have its keys. The limits of
    /// `select.range` apply to each request. For `count` and `count_only`, use [`count`](Self::count).
    ///
    /// ```no_run
    /// use quorate::client::{Range, Select};
    ///
    /// # async fn demo(client: quorate::Client) -> Result<(), quorate::Error> {
    /// let backwards = Select { reverse: true, ..Range::prefix("log/").into() };
    /// let records = client.select(backwards).all().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn select(&self, select: Select) -> Selection {
        let select =
            Select { range: self.listed(select.range.clone()), count: false, count_only: false, ..select };
        Selection { client: self.clone(), select, moment: None, cursors: None }
    }

    /// Like [`select`](Self::select), at a revision for each shard of the range.
    #[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only commands name several revisions"))]
    pub(crate) fn select_at(&self, select: Select, moment: Moment) -> Selection {
        Selection { moment: Some(moment), ..self.select(select) }
    }

    /// Returns the shards that may have keys for an operation on a range.
    pub(crate) async fn shards_of_range(&self, op: &Op) -> Result<Vec<ShardId>, ClerkError> {
        if let Some(shard) = self.shard {
            return Ok(vec![shard]);
        }
        let sharding = self.sharding().await?;
        Ok(sharding.shard_of_read(op).map_or_else(|| sharding.all().collect(), |shard| vec![shard]))
    }

    /// Like [`shards_of_range`](Self::shards_of_range). Rejects a selection whose result would be misleading.
    async fn shards_of_select(&self, select: &Select) -> Result<Vec<ShardId>, ClerkError> {
        if select.range.start.starts_with(RESERVED_KEYS.as_bytes()) {
            return Err(ClerkError::Invalid(format!(
                "keys that start with {RESERVED_KEYS} have no history, and cannot be counted or sorted; read them \
                 without these options"
            )));
        }
        let shards = self.shards_of_range(&Op::Range(select.range.clone())).await?;
        let names_revisions = select.at != 0
            || matches!(select.order, Order::Created | Order::Modified)
            || [select.created, select.modified] != [Revisions::default(); 2];
        if shards.len() > 1 && names_revisions {
            let text = "each shard has revisions of its own, and these keys are in several shards; choose one with \
                        `--shard N`, or use a prefix that includes a part in braces, such as {user7}/";
            return Err(ClerkError::Invalid(text.to_owned()));
        }
        Ok(shards)
    }

    /// Sends a selection to one shard.
    pub(super) async fn select_once(&self, select: &Select) -> Result<Selected, ClerkError> {
        let Reply { revision, result } = self.read(Op::Select(Box::new(select.clone()))).await?;
        let OpResult::Selected { records, more, count } = result else {
            return Err(unexpected_response());
        };
        let at = if select.at == 0 { revision } else { select.at };
        let rest = if more { rest_after(Select { at, ..select.clone() }, &records) } else { None };
        Ok(Selected { records, rest, count, at, revision })
    }
}

/// Returns the selection that continues after a page; `None` if the page is empty.
fn rest_after(mut rest: Select, page: &[Record]) -> Option<Select> {
    let last = page.last()?;
    // A smaller range is cheaper for the server than a larger offset.
    match (rest.order, rest.reverse) {
        (Order::Key, false) => (rest.range.start, rest.offset) = (key_after(&last.key), 0),
        (Order::Key, true) => (rest.range.end, rest.offset) = (last.key.clone(), 0),
        _ => rest.offset += page.len() as u64,
    }
    Some(rest)
}

/// Returns the selection of one key at a revision.
pub(crate) fn key_at(key: Bytes, at: Revision) -> Select {
    Select { range: Range { end: key_after(&key), start: key, ..Range::default() }, at, ..Select::default() }
}

/// Returns the selection for one shard, at its revision if the moment has one.
fn at_moment(select: &Select, moment: &Moment, shard: ShardId) -> Select {
    Select { at: moment.get(&shard).copied().unwrap_or(select.at), ..select.clone() }
}

/// The reply of a shard to a selection.
pub(super) struct Selected {
    pub(super) records: Vec<Record>,
    /// The request for the next page; `None` after the last one.
    pub(super) rest: Option<Select>,
    count: Option<u64>,
    /// The revision that the records show.
    pub(super) at: Revision,
    /// The revision of the replica.
    pub(super) revision: Revision,
}

/// The pages of a selection. All pages show the given revision, or else the first page's state. For a
/// [non-atomic](Client::non_atomic) client, each shard has a moment of its own.
#[derive(Debug)]
pub struct Selection {
    client: Client,
    /// Its `offset` is the number of merged records that are still to be dropped.
    select: Select,
    /// The revisions that the caller has named.
    moment: Option<Moment>,
    /// `None` until the shards are known.
    cursors: Option<Vec<Cursor>>,
}

/// The position of a selection in one shard.
#[derive(Debug)]
struct Cursor {
    shard: ShardId,
    /// The request for the next page; `None` after the last one.
    rest: Option<Select>,
    /// The records that were read but not returned yet.
    records: VecDeque<Record>,
}

impl Selection {
    /// Returns the next records, which may be empty, or `None` after the last page. After an error, call it again to
    /// retry the same page.
    ///
    /// # Errors
    /// See [`ClerkError`]. [`Compacted`](ClerkError::Compacted) also if the history loses the revision before the
    /// last page. [`Invalid`](ClerkError::Invalid) if the keys are in several shards and the selection names or sorts
    /// by revisions.
    pub async fn next(&mut self) -> Result<Option<Vec<Record>>, ClerkError> {
        let sharding = self.client.sharding().await?;
        if self.cursors.is_none() {
            self.start().await?;
        }
        let Selection { client, select, cursors, .. } = self;
        let cursors = cursors.as_mut().expect("the selection has started");
        cursors.retain(|cursor| cursor.rest.is_some() || !cursor.records.is_empty());
        if cursors.is_empty() {
            return Ok(None);
        }
        let filled = join_all(cursors.iter_mut().map(|cursor| cursor.fill(client, sharding))).await;
        filled.into_iter().collect::<Result<(), ClerkError>>()?;
        let mut records = take_merged(cursors, select);
        let dropped = records.len().min(usize::try_from(select.offset).unwrap_or(usize::MAX));
        select.offset -= dropped as u64;
        records.drain(..dropped);
        if select.range.keys_only {
            records.iter_mut().for_each(|record| record.value.clear());
        }
        Ok(Some(records))
    }

    /// Collects all remaining records.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub async fn all(mut self) -> Result<Vec<Record>, ClerkError> {
        let mut all = Vec::new();
        while let Some(records) = self.next().await? {
            all.extend(records);
        }
        Ok(all)
    }

    async fn start(&mut self) -> Result<(), ClerkError> {
        let shards = self.client.shards_of_select(&self.select).await?;
        let moment = match &self.moment {
            Some(moment) => moment.clone(),
            None => self.client.moment_of(&self.select.range).await?,
        };
        let mut first = self.select.clone();
        if shards.len() == 1 {
            self.select.offset = 0;
        } else {
            let Range { max_bytes, keys_only, .. } = &mut first.range;
            *max_bytes = share_of(if *max_bytes == 0 { MERGED_BYTES } else { *max_bytes }, shards.len());
            // The merge needs the values to sort by them.
            *keys_only &= first.order != Order::Value;
            first.offset = 0;
        }
        let cursor =
            |shard| Cursor { shard, rest: Some(at_moment(&first, &moment, shard)), records: VecDeque::new() };
        self.cursors = Some(shards.into_iter().map(cursor).collect());
        Ok(())
    }
}

impl Cursor {
    /// Reads the next page if all records were returned.
    async fn fill(&mut self, client: &Client, sharding: Sharding) -> Result<(), ClerkError> {
        if !self.records.is_empty() {
            return Ok(());
        }
        let Some(select) = &self.rest else { return Ok(()) };
        let Selected { records, rest, .. } = client.with_shard(self.shard).select_once(select).await?;
        let only_shard = |rest: &Select| sharding.shard_of_read(&Op::Range(rest.range.clone()));
        self.rest = rest.filter(|rest| only_shard(rest).is_none_or(|shard| shard == self.shard));
        self.records = records.into();
        Ok(())
    }
}

/// Removes and returns, in order, the records before which no unread record of any shard can come.
fn take_merged(cursors: &mut [Cursor], select: &Select) -> Vec<Record> {
    if let [only] = cursors {
        return std::mem::take(&mut only.records).into();
    }
    let order = |one: &Record, other: &Record| select.compare(one, other);
    let ends =
        cursors.iter().filter(|cursor| cursor.rest.is_some()).filter_map(|cursor| cursor.records.back());
    let last = ends.min_by(|one, other| order(one, other)).cloned();
    let is_safe = |record: &Record| last.as_ref().is_none_or(|last| order(record, last).is_le());
    let mut merged = Vec::new();
    for Cursor { records, .. } in cursors {
        let count = records.partition_point(is_safe);
        merged.extend(records.drain(..count));
    }
    merged.sort_by(order);
    merged
}
