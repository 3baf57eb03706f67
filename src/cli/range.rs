//! range: lists keys in order, page by page.

use std::path::{Path, PathBuf};

use clap::builder::RangedU64ValueParser;
use serde_json::{Value, json};

use super::backup::{self, At};
use super::cluster::ClusterArgs;
use super::kv::ReadArgs;
use super::output::{Output, print};
use super::revisions::Point;
use super::text::{self, Keep, escape};
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::kv::lock_keys::{LockKey, is_asked_for};
use crate::logic::kv::op::{Order, Range, Record, Select};
use crate::node::exit::{self, Failure};

/// In requests, revision 0 means the current one.
const NOW: Point = Point::Plain(0);

/// List keys and their values in byte order.
///
/// Prints one line per key: the key, a tab and the value, with tabs, newlines and unprintable bytes escaped. With
/// --json, prints one object per line, in a format that `quorate batch` accepts.
///
/// The listing shows one state of all shards, although keys are fetched in pages. If the history loses that state
/// before the last page, the exit code is 6. With --no-atomic or --consistency stale, it may show only a part of a
/// transaction.
///
/// The cluster's maps are listed only for an administrator, if START or PREFIX begins with _quorate/. The keys of a
/// lock are listed only with --locks, or with the prefix NAME/once or NAME//. On several shards, write {NAME}// for
/// NAME//.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate range                       all keys
  quorate range user:a user:n         from user:a up to, but not including, user:n
  quorate range --prefix user: --limit 10
  quorate range --prefix user: --keys-only | wc -l
  quorate range --prefix user: --count
  quorate range --prefix user: --at 42                 the keys at revision 42
  quorate range --prefix user: --backup monday.backup  the keys in a backup; needs no cluster
  quorate range --backup backups/ --at 3d              the keys three days ago, from the archive
  quorate range --sort modified --reverse --limit 5    the keys that were changed last
  quorate range --prefix user: --json > users.jsonl    `quorate batch --no-atomic` imports this file")]
pub(super) struct Args {
    /// First key to list
    #[arg(conflicts_with = "prefix")]
    start: Option<String>,
    /// Key to stop before
    end: Option<String>,
    /// List only keys that start with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// List at most N keys
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::from(1..))]
    limit: Option<usize>,
    /// List keys without their values
    #[arg(long)]
    keys_only: bool,
    /// List the keys as they were at this revision; for keys in several shards, name one for each, as in 1:7,2:12
    ///
    /// With --backup, list them as they were at this time: 3d, 14:31 or '2027-01-04 14:31:20Z'.
    #[arg(long, value_name = "REV", value_parser = At::parse)]
    at: Option<At>,
    /// Names the default
    #[arg(long, hide = true)]
    atomic: bool,
    /// Read each shard at a moment of its own, and continue with the current keys after a compaction
    #[arg(long, conflicts_with = "atomic")]
    no_atomic: bool,
    /// Include the keys of locks, and the records of --once-per
    #[arg(long)]
    locks: bool,
    /// List the keys of this backup, or this directory of backups, instead of a cluster; `-` for standard input
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["atomic", "sort", "reverse", "consistency", "node", "shard"])]
    backup: Option<PathBuf>,
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["limit", "keys_only", "sort", "reverse"])]
    count: bool,
    /// Sort by this field, and equal ones by key; for created and modified, the keys must be in one shard
    #[arg(long, value_name = "FIELD", value_enum)]
    sort: Option<Field>,
    /// List the highest first
    #[arg(long)]
    reverse: bool,
    /// Read START, END and PREFIX as hexadecimal
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Field {
    Key,
    Value,
    Version,
    Created,
    Modified,
}

impl From<Field> for Order {
    fn from(field: Field) -> Order {
        match field {
            Field::Key => Order::Key,
            Field::Value => Order::Value,
            Field::Version => Order::Version,
            Field::Created => Order::Created,
            Field::Modified => Order::Modified,
        }
    }
}

async fn count(client: &Client, range: Range, at: Point) -> Result<u64, ClerkError> {
    match at {
        Point::Plain(at) => client.count(range, at).await,
        Point::OfShards(moment) => {
            let mut sum = 0;
            for (shard, at) in moment {
                sum += client.with_shard(shard).count(range.clone(), at).await?;
            }
            Ok(sum)
        }
    }
}

/// Explains a listing that has lost its state. `advice` continues the remedy.
pub(super) fn cut_short(error: ClerkError, advice: &str) -> Failure {
    if !matches!(error, ClerkError::Compacted { .. }) {
        return error.into();
    }
    let text = format!(
        "the listing is incomplete, because the history was compacted before its last page; list the keys \
         again{advice}. A larger history.max_bytes gives a slow reader more time"
    );
    Failure::new(exit::INCOMPLETE, text)
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let bytes = |text: &Option<String>| text::parse_bytes(text.as_deref().unwrap_or_default(), self.hex);
        let mut range = match &self.prefix {
            Some(_) => Range::prefix(bytes(&self.prefix)?),
            None => Range { start: bytes(&self.start)?, end: bytes(&self.end)?, ..Range::default() },
        };
        range.keys_only = self.keys_only;
        range.max_keys = u32::try_from(self.limit.unwrap_or(usize::MAX)).unwrap_or(u32::MAX);
        if let Some(file) = &self.backup {
            return self.list_backup(file, &range);
        }
        let at = self.at.as_ref().map_or(Ok(NOW), At::point)?;
        self.cluster.run(async |client| {
            let client = match (self.atomic, self.no_atomic) {
                (true, _) => client.atomic(),
                (_, true) => client.non_atomic(),
                _ => client.clone(),
            };
            let client = self.read.apply(&if self.locks { client.including_locks() } else { client })?;
            let at = at.of_range(&client, &range).await?;
            if self.atomic && matches!(at, Point::OfShards(_)) {
                return Err(Failure::usage(
                    "--atomic chooses the revisions of the shards itself; leave out --at",
                ));
            }
            if !self.count {
                return self.list(&client, range, at).await;
            }
            let count = count(&client, range, at).await?;
            print(self.cluster.json, count, &json!({"count": count}))
        })
    }

    fn list_backup(&self, file: &Path, range: &Range) -> Result<u8, Failure> {
        // Only its value shows that a key is the record of a job.
        let with_values = Range { keys_only: false, ..range.clone() };
        let mut saved = backup::list(file, self.at.as_ref(), &with_values, &self.cluster)?;
        let includes_locks = self.locks || is_asked_for(&range.start, &range.end);
        let mut out = Output::new(self.cluster.json);
        let mut records = saved.items().map_err(backup::unsortable)?;
        let mut count = 0;
        while count < self.limit.unwrap_or(usize::MAX)
            && let Some(record) = records.next().map_err(backup::unsortable)?
        {
            if includes_locks || LockKey::of(&record).is_none() {
                count += 1;
                if !self.count {
                    self.print(&record, &mut out)?;
                }
            }
        }
        if self.count { print(self.cluster.json, count, &json!({"count": count})) } else { out.finish() }
    }

    async fn list(&self, client: &Client, range: Range, at: Point) -> Result<u8, Failure> {
        let mut out = Output::new(self.cluster.json);
        let mut remaining = self.limit.unwrap_or(usize::MAX);
        // Returns whether more records are wanted.
        let mut print_page = |page: Option<Vec<Record>>| -> Result<bool, Failure> {
            let Some(records) = page else { return Ok(false) };
            records.iter().take(remaining).try_for_each(|record| self.print(record, &mut out))?;
            remaining = remaining.saturating_sub(records.len());
            out.flush()?;
            Ok(remaining > 0)
        };
        let order = self.sort.map_or(Order::Key, Order::from);
        if at != NOW || order != Order::Key || self.reverse {
            let select = Select { order, reverse: self.reverse, ..range.into() };
            let mut selection = match at {
                Point::Plain(at) => client.select(Select { at, ..select }),
                Point::OfShards(moment) => client.select_at(select, moment),
            };
            let mut page = selection.next().await?;
            while print_page(page)? {
                page = selection.next().await.map_err(|error| cut_short(error, ""))?;
            }
            return out.finish();
        }
        let mut pages = if range.start.starts_with(RESERVED_KEYS.as_bytes()) {
            client.pages(range)
        } else {
            client.pages(range).without_reserved_keys()
        };
        let advice = ", or add --no-atomic";
        while print_page(pages.next().await.map_err(|error| cut_short(error, advice))?)? {}
        out.finish()
    }

    fn print(&self, record: &Record, out: &mut Output) -> Result<(), Failure> {
        let key = escape(&record.key, Keep::Nothing);
        match (out.json, self.keys_only) {
            (true, false) => out.value(record),
            (true, true) => {
                // The record has an empty value here, which would be misleading.
                let mut object = serde_json::to_value(record).expect("a record is plain data");
                object.as_object_mut().and_then(|object| object.remove("value"));
                out.value::<Value>(&object)
            }
            (false, false) => out.line(format_args!("{key}\t{}", escape(&record.value, Keep::Nothing))),
            (false, true) => out.line(key),
        }
    }
}
