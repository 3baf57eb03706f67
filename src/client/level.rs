//! Lists one level of keys, as a file system lists a directory.
//!
//! After the first key of a folder, the next read begins behind that folder. So a listing costs what it returns,
//! however many keys the folders have.

use bytes::Bytes;
use memchr::memmem::find;
use serde_json::{Value, json};

use super::pages::key_after;
use super::{Client, LeaseId, Limited, Moment, Page, Range, Record, SEPARATOR, Select};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::hex;

/// The keys that are read at first. Later reads take twice as many as the previous one has contributed.
const FIRST_READ: usize = 8;
/// One read of this many keys passes many small folders. Where folders are large, only every eighth read tries that.
const WIDE_READ: usize = 128;
const READS_PER_WIDE_READ: usize = 8;
/// A page ends when it has this many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// What to list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Level {
    pub prefix: Bytes,
    /// Ends the name of a folder. If it is empty, there are no folders.
    pub separator: Bytes,
    /// The last key or folder of the previous page.
    pub after: Option<Bytes>,
    pub limit: usize,
    pub keys_only: bool,
    /// The length in bytes to which values are truncated; 0 for whole values.
    pub value_bytes: u32,
    /// Whether a lock's queue is listed as one entry (its first key), in the folder that contains the lock's name.
    pub joins_queues: bool,
}

pub(crate) enum Entry {
    Key(Record),
    /// The prefix of its keys, with the separator.
    Folder(Bytes),
}

impl Entry {
    pub(crate) fn name(&self) -> &Bytes {
        let (Entry::Key(Record { key: name, .. }) | Entry::Folder(name)) = self;
        name
    }
}

impl Level {
    /// Returns the lock queue that a key represents at this level. A name in braces is never split into folders.
    pub(crate) fn queue_of(&self, key: &Bytes) -> Option<Bytes> {
        let queue = self.joins_queues.then(|| queue_of_entry(key)).flatten()?;
        let name = queue.slice(..queue.len() - SEPARATOR.len());
        let is_in_braces = name.starts_with(b"{") && name.ends_with(b"}");
        (is_in_braces || self.folder_of_name(&name).is_none()).then_some(queue)
    }

    fn folder_of(&self, key: &Bytes) -> Option<Bytes> {
        self.folder_of_name(key).filter(|_| self.queue_of(key).is_none())
    }

    fn folder_of_name(&self, key: &Bytes) -> Option<Bytes> {
        let rest = key.strip_prefix(&*self.prefix).filter(|_| !self.separator.is_empty())?;
        Some(key.slice(..self.prefix.len() + find(rest, &self.separator)? + self.separator.len()))
    }

    /// Returns the first possible key behind the entry of this one, if there is any.
    fn behind(&self, key: &Bytes) -> Option<Bytes> {
        let Some(folder) = self.queue_of(key).or_else(|| self.folder_of(key)) else {
            return Some(key_after(key));
        };
        Some(Range::prefix(folder).end).filter(|end| !end.is_empty())
    }

    /// Returns a page in byte order, without the keys of the cluster, and the `after` of the next page, if any.
    /// All pages that are read with the same `moment`, which is empty at first, show one state if the client does.
    pub(crate) async fn read(
        &self,
        client: &Client,
        moment: &mut Moment,
    ) -> Result<(Vec<Entry>, Option<Bytes>), ClerkError> {
        assert!(self.limit > 0, "a page must have room for an entry");
        let all = Range {
            keys_only: self.keys_only,
            max_bytes: PAGE_BYTES as u32,
            ..client.listed(Range::prefix(self.prefix.clone()))
        };
        if moment.is_empty() {
            *moment = client.moment_of(&all).await?;
        }
        let mut position = self.after.as_ref().map_or(Some(Bytes::new()), |after| self.behind(after));
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut wanted = if self.separator.is_empty() { usize::MAX } else { FIRST_READ };
        let mut reads = 0;
        let mut is_wide = false;
        while let Some(start) = position.clone().filter(|start| all.end.is_empty() || *start < all.end) {
            // One more tells whether there is another page.
            let max_keys =
                if is_wide { WIDE_READ } else { wanted.min(self.limit + 1 - entries.len()) } as u32;
            let Page { records, next } = self
                .read_range(
                    client,
                    Range { start: start.max(all.start.clone()), max_keys, ..all.clone() },
                    moment,
                )
                .await?;
            let before = entries.len();
            for record in records {
                if position.as_ref().is_none_or(|position| record.key < position) {
                    continue;
                }
                if record.key.starts_with(RESERVED_KEYS.as_bytes()) {
                    position = Some(Range::prefix(RESERVED_KEYS).end);
                    continue;
                }
                if entries.len() == self.limit || bytes >= PAGE_BYTES {
                    let last = entries.last().map(Entry::name).cloned();
                    return Ok((entries, last));
                }
                position = self.behind(&record.key);
                let folder = self.folder_of(&record.key);
                bytes += folder.as_ref().map_or(record.payload(), Bytes::len);
                entries.push(folder.map_or(Entry::Key(record), Entry::Folder));
            }
            wanted = (2 * (entries.len() - before)).max(2);
            reads += 1;
            let has_paid_off = is_wide && entries.len() - before > 2;
            is_wide = !self.separator.is_empty() && (has_paid_off || reads % READS_PER_WIDE_READ == 0);
            position = position.zip(next).map(|(position, next)| position.max(next));
        }
        Ok((entries, None))
    }

    async fn read_range(
        &self,
        client: &Client,
        range: Range,
        moment: &mut Moment,
    ) -> Result<Page, ClerkError> {
        if self.value_bytes == 0 {
            return client.page_at(range, moment).await;
        }
        let select = Select { value_bytes: self.value_bytes, ..range.into() };
        let records = client.select_at(select, moment.clone()).next().await?.unwrap_or_default();
        Ok(Page { next: records.last().map(|record| key_after(&record.key)), records })
    }

    /// Returns the JSON of a listed key. An empty value would be misleading if none was read.
    pub(crate) fn json_of(&self, record: &Record) -> Value {
        let mut object = json!(record);
        if self.keys_only {
            object.as_object_mut().expect("a record is an object").remove("value");
        }
        object
    }
}

/// Returns `NAME//` if a key is in the queue of a lock: `NAME//LEASE`, or `NAME//limit=N/PART//LEASE` with a limit.
fn queue_of_entry(key: &Bytes) -> Option<Bytes> {
    let length = find(key, SEPARATOR)? + SEPARATOR.len();
    let rest = str::from_utf8(&key[length..]).ok()?;
    let has_limit = Limited::parse(key).is_some_and(|entry| entry.name_length + SEPARATOR.len() == length);
    let lease = if has_limit { rest.split_once("//")?.1 } else { rest };
    lease.parse::<LeaseId>().is_ok().then(|| key.slice(..length))
}

/// Returns a name as the JSON of a record has its key.
pub(crate) fn json_of_name(name: &[u8]) -> Value {
    std::str::from_utf8(name).map_or_else(|_| json!({"hex": hex::write(name)}), Value::from)
}
