//! history: shows who has changed which keys, and when.

use clap::builder::RangedU64ValueParser;

use super::cluster::ClusterArgs;
use super::output::{Output, note, printable_json, warn};
use super::progress::Progress;
use super::selection::{Keys, SelectionArgs};
use super::text::{Keep, counted, escape};
use super::times;
use crate::client::{Audits, json_of_change};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{AuditEntry, AuditPage, Label, Lifetime};
use crate::logic::kv::quoted;
use crate::logic::terminal::field;
use crate::node::exit::{self, Failure};

/// Show who has changed keys, and when.
///
/// Prints one line for each change, the oldest first: the time in UTC, the user, the operation, the key, and the
/// beginning of the value. In a cluster without users, the host of the client stands for the user. With --json, prints
/// one object per line, with the whole records before and after the change.
///
/// The history has a limited size; `quorate status` says how far back it reaches. `quorate undo` takes the same
/// options, and takes the changes back.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate history app/db/host
  quorate history --prefix app/ --since 1h
  quorate history --prefix app/ --since 14:00 --until 14:30 --by alice
  quorate history --limit 20 --verbose    the last changes of any key, with revisions and replaced values")]
pub(super) struct Args {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Show only the last N changes
    #[arg(long, short = 'n', value_name = "N", value_parser = RangedU64ValueParser::<usize>::from(1..))]
    limit: Option<usize>,
    /// Also show the shard and revision of each change, and the value that it has replaced
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A change, without the values that are not shown.
struct Line {
    unix_ms: Option<u64>,
    by: String,
    /// The whole line if the output is JSON.
    rest: String,
}

/// Returns the name for the author of a change.
pub(super) fn author(label: Option<&Label>) -> String {
    match label {
        None => "unknown".to_owned(),
        Some(label) if label.is_expiry => "(expiry)".to_owned(),
        Some(label) if label.by.is_empty() => "(cluster)".to_owned(),
        Some(label) => field(&label.by),
    }
}

/// Explains a refusal to read a history.
pub(super) fn explain(error: ClerkError) -> ClerkError {
    match error {
        ClerkError::PermissionDenied(text) => ClerkError::PermissionDenied(format!(
            "{text}; name a key or a --prefix within the rights of this user"
        )),
        error => error,
    }
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let keys = self.selection.keys()?.unwrap_or(Keys::Prefix(Default::default()));
        let mut request = self.selection.request(&keys)?;
        request.max_changes = self.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(0);
        let asked_ms = request.since_ms;
        let mut shards = Vec::new();
        // The time from which on all shards that were read to their end have all changes.
        let mut since_ms = 0;
        self.cluster.run(async |client| {
            let progress = Progress::waiting("reading the history".to_owned());
            let selection = self.selection.resolve(client, request).await?;
            for mut reader in selection.readers(client).await? {
                let (lines, last_page) = self.read(&mut reader, &progress).await.map_err(explain)?;
                let is_cut =
                    |page: &AuditPage| page.next.is_none() && reader.request.revisions.min <= page.oldest;
                since_ms = since_ms.max(last_page.filter(is_cut).and_then(|page| page.since_ms).unwrap_or(0));
                shards.push(lines);
            }
            Ok(())
        })?;
        let lines = merge(shards);
        let lines = &lines[lines.len().saturating_sub(self.limit.unwrap_or(usize::MAX))..];
        self.print(lines)?;
        if asked_ms.is_some_and(|asked_ms| asked_ms < since_ms) {
            warn(format_args!("earlier changes may be missing: the history {}", times::reach_text(since_ms)));
        } else if lines.is_empty() {
            let reach = if asked_ms.is_some() {
                String::new()
            } else {
                format!("; it {}", times::reach_text(since_ms))
            };
            note(format_args!("the history has no such change{reach}{}", keys.other_spellings()));
        }
        Ok(exit::OK)
    }

    /// Returns the changes of a shard, the newest first, and its last page without them.
    async fn read(
        &self,
        reader: &mut Audits,
        progress: &Progress,
    ) -> Result<(Vec<Line>, Option<AuditPage>), ClerkError> {
        let mut lines = Vec::new();
        let mut last_page = None;
        while lines.len() < self.limit.unwrap_or(usize::MAX)
            && let Some(mut page) = reader.next().await?
        {
            lines.extend(page.entries.drain(..).map(|entry| self.line(reader.shard, &entry)));
            progress.set(0, format!("read {} of {}", counted(lines.len() as u64, "change"), reader.shard));
            last_page = Some(page);
        }
        Ok((lines, last_page))
    }

    fn line(&self, shard: ShardId, entry: &AuditEntry) -> Line {
        let AuditEntry { event, label, .. } = entry;
        let unix_ms = label.as_ref().map(|label| label.unix_ms);
        if self.cluster.json {
            let mut object = json_of_change(shard, entry);
            object["time"] = unix_ms.map(times::exact).into();
            return Line { unix_ms, by: String::new(), rest: printable_json(object.to_string()) };
        }
        let key = escape(&event.record.key, Keep::Nothing);
        let mut rest = if event.is_deletion() {
            format!("del  {key}")
        } else {
            let lifetime = match event.record.lifetime {
                Lifetime::Forever => "",
                Lifetime::Ttl(_) => "  with a time to live",
                Lifetime::Lease(_) => "  with a lease",
            };
            format!("put  {key}  {}{lifetime}", quoted(&event.record.value))
        };
        if self.verbose {
            let before = event.previous.as_ref().map_or("absent".to_owned(), |record| quoted(&record.value));
            rest = format!("{}:{}  {rest}  (was {before})", shard.0, event.revision());
        }
        Line { unix_ms, by: author(label.as_ref()), rest }
    }

    fn print(&self, lines: &[Line]) -> Result<(), Failure> {
        let mut out = Output::new(self.cluster.json);
        let width = lines.iter().map(|line| line.by.chars().count()).max().unwrap_or(0);
        for Line { unix_ms, by, rest } in lines {
            if out.json {
                out.line(rest)?;
            } else {
                let time = unix_ms.map_or("unknown".to_owned(), times::text);
                out.line(format_args!("{time:20}  {by:width$}  {rest}"))?;
            }
        }
        out.flush()
    }
}

/// Merges the lines of shards by their times, the oldest first. Those of one shard keep the order of their revisions,
/// whatever the clocks have said.
fn merge(mut shards: Vec<Vec<Line>>) -> Vec<Line> {
    let mut merged = Vec::new();
    shards.retain(|lines| !lines.is_empty());
    while let Some(oldest) = (0..shards.len()).min_by_key(|at| shards[*at].last().map(|line| line.unix_ms)) {
        merged.extend(shards[oldest].pop());
        if shards[oldest].is_empty() {
            shards.remove(oldest);
        }
    }
    merged
}
