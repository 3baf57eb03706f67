//! range: lists keys in order, page by page.

use clap::builder::RangedU64ValueParser;
use serde_json::Value;

use super::cluster::ClusterArgs;
use super::kv::ReadArgs;
use super::output::Output;
use super::text::{self, Keep, escape};
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::kv::op::{Range, Record};
use crate::node::exit::{self, Failure};

/// List keys and their values in byte order.
///
/// Prints one line per key: the key, a tab and the value, with tabs, newlines and unprintable bytes escaped. With
/// --json, prints one object per line, in a format that `quorate batch` accepts.
///
/// Keys are fetched in pages. Each page is a consistent snapshot, but the whole listing is not: keys that change while
/// it runs may appear with their old or new value.
///
/// The keys of the cluster itself are listed only if START or PREFIX begins with _quorate/.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate range                       all keys
  quorate range user:a user:n         from user:a up to, but not including, user:n
  quorate range --prefix user: --limit 10
  quorate range --prefix user: --keys-only | wc -l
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
    /// Read START, END and PREFIX as hexadecimal
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let bytes = |text: &Option<String>| text::parse_bytes(text.as_deref().unwrap_or_default(), self.hex);
        let mut range = match &self.prefix {
            Some(_) => Range::prefix(bytes(&self.prefix)?),
            None => Range { start: bytes(&self.start)?, end: bytes(&self.end)?, ..Range::default() },
        };
        let mut out = Output::new(self.cluster.json);
        let mut remaining = self.limit.unwrap_or(usize::MAX);
        range.keys_only = self.keys_only;
        range.max_keys = u32::try_from(remaining).unwrap_or(u32::MAX);
        self.cluster.run(async |client| {
            for part in without_reserved_keys(range) {
                let mut pages = self.read.apply(client)?.pages(part);
                while remaining > 0
                    && let Some(records) = pages.next().await?
                {
                    records.iter().take(remaining).try_for_each(|record| self.print(record, &mut out))?;
                    remaining = remaining.saturating_sub(records.len());
                    out.flush()?;
                }
            }
            Ok(exit::OK)
        })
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

/// Returns the parts of a range before and after the reserved keys, unless it begins among them.
fn without_reserved_keys(range: Range) -> Vec<Range> {
    let reserved = Range::prefix(RESERVED_KEYS);
    let reaches = |key: bytes::Bytes| range.end.is_empty() || range.end > key;
    if range.start >= reserved.start || !reaches(reserved.start.clone()) {
        return vec![range];
    }
    let after = reaches(reserved.end.clone()).then(|| Range { start: reserved.end, ..range.clone() });
    [Range { end: reserved.start, ..range }].into_iter().chain(after).collect()
}
