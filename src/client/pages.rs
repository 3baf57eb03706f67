//! Ranges of keys. The size of a response is limited, so a range is returned in pages.

use bytes::Bytes;
use futures_util::future::join_all;

use super::moment::Moment;
use super::select::Selected;
use super::{Client, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::ids::ShardId;
use crate::logic::kv::lock_keys::is_asked_for;
use crate::logic::kv::op::{LockKeys, Op, OpResult, Range, Record, Revision, Select};

/// One page of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys, in byte order.
    pub records: Vec<Record>,
    /// The `start` of the next page, or `None` after the last page.
    pub next: Option<Bytes>,
}

/// A shard whose current keys were read.
struct Current {
    shard: ShardId,
    revision: Revision,
}

impl Client {
    /// Returns a clone of this client whose listings, counts and watches include the keys of locks and of their jobs.
    /// By default, they do only if their range lies within the prefix `NAME//` or `NAME/once`.
    pub fn including_locks(&self) -> Client {
        Client { includes_locks: true, ..self.clone() }
    }

    /// Returns the range with which this client lists, counts or watches keys.
    pub(crate) fn listed(&self, mut range: Range) -> Range {
        if !self.includes_locks && !is_asked_for(&range.start, &range.end) {
            range.lock_keys = LockKeys::Excluded;
        }
        range
    }

    /// Returns an iterator over the pages of a range. Together they show one state, unless the client is
    /// [non-atomic](Self::non_atomic) or its reads are stale.
    pub fn pages(&self, range: Range) -> Pages {
        Pages {
            client: self.clone(),
            range: self.listed(range),
            done: false,
            hides_reserved: false,
            revisions: Moment::new(),
            is_consistent: true,
        }
    }

    /// Returns one page of a range, merged from all shards that may have keys of the range.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn range(&self, range: Range) -> Result<Page, ClerkError> {
        let mut moment = self.moment_of(&range).await?;
        self.page_at(self.listed(range), &mut moment).await
    }

    /// Returns a page at a moment. If the client reads one state, this adds the shards that the moment lacks.
    pub(super) async fn page_at(&self, range: Range, moment: &mut Moment) -> Result<Page, ClerkError> {
        let (page, current) = self.range_at(range, moment).await?;
        if self.reads_one_state()? {
            moment.extend(current.iter().map(|current| (current.shard, current.revision)));
        }
        Ok(page)
    }

    /// Like [`range`](Self::range), but reads shards at these revisions if possible. Also returns the shards whose
    /// current keys were read.
    async fn range_at(&self, range: Range, revisions: &Moment) -> Result<(Page, Vec<Current>), ClerkError> {
        let read = |shard: ShardId, range: Range| async move {
            let client = self.with_shard(shard);
            if let Some(at) = revisions.get(&shard) {
                match client.past_page(range.clone(), *at).await {
                    Ok(page) => return Ok((page, None)),
                    // The system shard has no history.
                    Err(ClerkError::Invalid(_)) if shard == ShardId::SYSTEM => {}
                    Err(error) if error.is_history_lost() && !self.reads_one_state()? => {}
                    Err(error) => return Err(error),
                }
            }
            let (page, revision) = client.current_page(range).await?;
            Ok::<_, ClerkError>((page, Some(Current { shard, revision })))
        };
        let shards = self.shards_of_range(&Op::Range(range.clone())).await?;
        if let [shard] = shards[..] {
            let (page, current) = read(shard, range).await?;
            return Ok((page, Vec::from_iter(current)));
        }
        let whole =
            Range { max_bytes: if range.max_bytes == 0 { MERGED_BYTES } else { range.max_bytes }, ..range };
        let share = Range { max_bytes: share_of(whole.max_bytes, shards.len()), ..whole.clone() };
        let asked = join_all(shards.into_iter().map(|shard| read(shard, share.clone()))).await;
        let (pages, current): (Vec<Page>, Vec<_>) = asked.into_iter().collect::<Result<_, ClerkError>>()?;
        Ok((merge(pages, &whole), current.into_iter().flatten().collect()))
    }

    async fn current_page(&self, range: Range) -> Result<(Page, Revision), ClerkError> {
        let reply = self.read(Op::Range(range)).await?;
        match reply.result {
            OpResult::Records { records, next } => {
                Ok((Page { records, next: Some(next).filter(|next| !next.is_empty()) }, reply.revision))
            }
            _ => Err(unexpected_response()),
        }
    }

    async fn past_page(&self, range: Range, at: Revision) -> Result<Page, ClerkError> {
        let Selected { records, rest, .. } = self.select_once(&Select { at, ..range.into() }).await?;
        Ok(Page { records, next: rest.map(|rest| rest.range.start) })
    }
}

/// Maximum bytes of a page from several shards, unless the caller sets a limit.
pub(super) const MERGED_BYTES: u32 = 1 << 20;
/// Minimum bytes that are requested from each shard. Keys are distributed evenly, so each shard has about the same
/// part of a page.
const MIN_SHARD_BYTES: u32 = 16 << 10;

/// Returns the bytes to request from each shard for a page of this size.
pub(super) fn share_of(bytes: u32, shards: usize) -> u32 {
    (bytes / u32::try_from(shards).unwrap_or(u32::MAX)).max(MIN_SHARD_BYTES).min(bytes)
}

/// Returns the smallest key that is larger than this one.
pub(super) fn key_after(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// Merges the pages of all shards. The result ends where the first of these pages ends.
fn merge(pages: Vec<Page>, range: &Range) -> Page {
    let ends = pages.iter().filter_map(|page| page.next.clone());
    let mut next = if mutant!(PagesSkipKeys) { ends.max() } else { ends.min() };
    let is_within = |record: &Record| next.as_ref().is_none_or(|next| record.key < next);
    let mut records: Vec<Record> =
        pages.into_iter().flat_map(|page| page.records).filter(is_within).collect();
    records.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    let mut bytes = 0;
    let mut fits = |record: &Record| {
        bytes += record.payload();
        bytes <= range.max_bytes as usize
    };
    let most = if range.max_keys == 0 { usize::MAX } else { range.max_keys as usize };
    // A page has at least one record.
    let count = records.iter().take_while(|record| fits(record)).count().max(1).min(most);
    if count < records.len() {
        next = Some(records[count].key.clone());
        records.truncate(count);
    }
    Page { records, next }
}

/// The pages of a range.
#[derive(Debug)]
pub struct Pages {
    client: Client,
    range: Range,
    done: bool,
    hides_reserved: bool,
    /// The revision at which each shard is read; empty before the first page.
    revisions: Moment,
    is_consistent: bool,
}

impl Pages {
    /// Leaves out the keys of the cluster itself.
    #[doc(hidden)]
    pub fn without_reserved_keys(self) -> Pages {
        Pages { hides_reserved: true, ..self }
    }

    /// Reads the remaining pages without values.
    pub(crate) fn omit_values(&mut self) {
        self.range.keys_only = true;
    }

    /// Whether the pages so far show each shard at one revision. By default they do, or the listing fails. That of a
    /// [non-atomic](Client::non_atomic) client, or with stale reads, continues with the current keys if it cannot read
    /// the past, each of them still once and in order. The keys of the cluster itself are always current.
    pub fn is_consistent(&self) -> bool {
        self.is_consistent
    }

    /// Returns the next records, which may be empty, or `None` after the last page. After an error, call it again to
    /// retry the same page.
    ///
    /// # Errors
    /// See [`ClerkError`]. [`Compacted`](ClerkError::Compacted) if the history loses the state of the first page before
    /// the last one is read; list the keys again.
    pub async fn next(&mut self) -> Result<Option<Vec<Record>>, ClerkError> {
        let reserved = Range::prefix(RESERVED_KEYS);
        if self.hides_reserved && self.range.start.starts_with(&reserved.start) {
            self.done |= !self.reaches(&reserved.end);
            self.range.start = reserved.end.clone();
        }
        if self.done {
            return Ok(None);
        }
        if self.revisions.is_empty() {
            self.revisions = self.client.moment_of(&self.range).await?;
        }
        let is_first = self.revisions.is_empty();
        let is_reserved = self.range.start.starts_with(&reserved.start);
        // A read of the past omits the reserved keys, so they get pages of their own. With several shards, the first
        // read must cover the whole range: it waits only for the transactions on its own keys. So the records of
        // archives, the only reserved keys of these shards, are removed afterwards.
        let may_cut = !is_first || (self.hides_reserved && self.client.sharding().await?.is_single());
        let boundary = Some(if is_reserved { reserved.end } else { reserved.start })
            .filter(|key| may_cut && *key > self.range.start && self.reaches(key));
        let range = Range { end: boundary.as_ref().unwrap_or(&self.range.end).clone(), ..self.range.clone() };
        // The next stale read may go to a replica that has not reached the revision.
        let reads_past = !is_reserved && !self.client.reads_stale();
        let none = Moment::new();
        let (mut page, current) =
            self.client.range_at(range, if reads_past { &self.revisions } else { &none }).await?;
        if is_first || !is_reserved {
            self.is_consistent &= is_first || current.is_empty();
            self.revisions.extend(current.iter().map(|current| (current.shard, current.revision)));
        }
        match page.next.or(boundary) {
            Some(next) => self.range.start = next,
            None => self.done = true,
        }
        if self.hides_reserved {
            page.records.retain(|record| !record.key.starts_with(RESERVED_KEYS.as_bytes()));
        }
        Ok(Some(page.records))
    }

    /// Whether the range ends after this key.
    fn reaches(&self, key: &Bytes) -> bool {
        self.range.end.is_empty() || self.range.end > *key
    }

    /// Collects all remaining records.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn all(mut self) -> Result<Vec<Record>, ClerkError> {
        let mut all = Vec::new();
        while let Some(records) = self.next().await? {
            all.extend(records);
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn record(key: &str) -> Record {
        Record {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::from_static(b"1234567"),
            ..Record::default()
        }
    }

    /// Returns the page of a shard with these keys.
    fn page(keys: &BTreeSet<String>, from: &str, limit: usize) -> Page {
        let wanted: Vec<&String> = keys.iter().filter(|key| key.as_str() >= from).collect();
        let (given, left) = wanted.split_at(limit.min(wanted.len()));
        let next = left.first().map(|key| Bytes::copy_from_slice(key.as_bytes()));
        Page { records: given.iter().map(|key| record(key)).collect(), next }
    }

    proptest! {
        /// For any distribution of keys over shards, the pages contain each key once and in order.
        #[test]
        fn merged_pages_skip_and_repeat_nothing(
            shards in prop::collection::vec(prop::collection::btree_set("[a-c]{1,4}", 0..20), 1..5),
            limit in 1_usize..6,
            max_keys in 0_u32..8,
            max_bytes in prop_oneof![Just(1_u32), Just(40), Just(10_000)],
        ) {
            let mut all = BTreeSet::new();
            let mut first = |keys: BTreeSet<String>| keys.into_iter().filter(|key| all.insert(key.clone())).collect();
            let shards: Vec<BTreeSet<String>> = shards.into_iter().map(&mut first).collect();
            let mut found = Vec::new();
            let mut from = String::new();
            loop {
                let pages = shards.iter().map(|keys| page(keys, &from, limit)).collect();
                let Page { records, next } = merge(pages, &Range { max_keys, max_bytes, ..Range::default() });
                prop_assert!(max_keys == 0 || records.len() <= max_keys as usize);
                found.extend(records.into_iter().map(|record| String::from_utf8(record.key.to_vec()).expect("text")));
                match next {
                    Some(next) => from = String::from_utf8(next.to_vec()).expect("text"),
                    None => break,
                }
            }
            prop_assert_eq!(found, all.into_iter().collect::<Vec<_>>());
        }
    }
}
