//! history: shows who has changed which keys, and when.

use clap::builder::RangedU64ValueParser;

use super::cluster::ClusterArgs;
use super::difference::{quoted_pair, quoted_value};
use super::output::{Output, note, printable_json, warn};
use super::progress::Progress;
use super::selection::{Keys, SelectionArgs, gaps_text};
use super::text::{Keep, counted, escape};
use super::times;
use crate::client::{Audits, json_of_change};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{AuditEntry, Lifetime, Revision};
use crate::node::exit::{self, Failure};
use crate::node::maintenance::undo::{Coverage, Gap, Selection, Start, author};

/// Show who has changed keys, and when.
///
/// Prints one line for each change, the oldest first: the time (local on a terminal, otherwise UTC), the user, the
/// operation, the key, and the beginning of the value. In a cluster without users, the host of the client stands for
/// the user. With --json, prints one object per line, with the whole records before and after the change.
///
/// The history has a limited size; `quorate status` says how far back it reaches. The command warns if that of one
/// shard ends after changes that it shows from others. `quorate undo` takes the same options, and takes the changes
/// back.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate history app/db/host
  quorate history --prefix app/ --since 1h
  quorate history --prefix app/ --since 14:00 --until 14:30 --by alice
  quorate history --prefix app/ --match 'teams/*/config'
  quorate history --limit 20 --verbose    the last changes of any key, with revisions and replaced values")]
pub(super) struct Args {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Show only the last N changes
    #[arg(long, short = 'n', value_name = "N", value_parser = RangedU64ValueParser::<usize>::from(1..))]
    limit: Option<usize>,
    /// Also show the shard and revision of each change, and the value that it has replaced, or where a long one differs
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A change, without the values that are not shown.
struct Line {
    shard: ShardId,
    revision: Revision,
    unix_ms: Option<u64>,
    /// Whether a client has deleted the key.
    is_deletion: bool,
    by: String,
    /// The whole line if the output is JSON.
    rest: String,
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
        let keys = self.selection.keys()?.unwrap_or_else(|| Keys::prefix(Default::default()));
        let mut selection = self.selection.selection(&keys)?;
        // Pages of a few changes would be slow if a pattern drops most of them.
        if selection.patterns.iter().all(|it| it.as_prefix().is_some() || it.parts().len() == 1) {
            selection.request.max_changes = self.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(0);
        }
        let mut shards = Vec::new();
        let (selection, mut coverage) = self.cluster.run(async |client| {
            let progress = Progress::waiting("reading the history".to_owned());
            let selection = self.selection.resolve(client, selection).await?;
            let (readers, mut coverage) = selection.readers(client).await?;
            for readers in readers.into_values() {
                let mut lines = Vec::new();
                for reader in readers {
                    lines.extend(
                        self.read(reader, &selection, &mut coverage, &progress).await.map_err(explain)?,
                    );
                }
                lines.sort_by_key(|line| std::cmp::Reverse(line.revision));
                shards.push(lines);
            }
            Ok((selection, coverage))
        })?;
        let lines = merge(shards);
        let lines = &lines[lines.len().saturating_sub(self.limit.unwrap_or(usize::MAX))..];
        for line in lines {
            if let Some(unix_ms) = line.unix_ms {
                coverage.note_time(line.shard, unix_ms, line.is_deletion);
            }
        }
        let has_start = selection.request.since_ms.is_some() || !selection.revisions.is_empty();
        let start =
            if has_start && self.limit != Some(lines.len()) { selection.start() } else { Start::FirstShown };
        let gaps = coverage.gaps(start, &selection.revisions);
        self.print(lines, &gaps)?;
        if !gaps.is_empty() {
            // A look at all keys is no reason to advise restoring all of them.
            let text = if keys.are_all() { gaps_text(&gaps) } else { keys.explain_gaps(&gaps) };
            warn(format_args!("earlier changes may be missing: {text}"));
        } else if lines.is_empty() {
            let reach = if has_start {
                String::new()
            } else {
                format!("; it {}", times::reach_text(coverage.since_ms()))
            };
            note(format_args!("the history has no such change{reach}{}", keys.other_spellings()));
        }
        Ok(exit::OK)
    }

    /// Returns the selected changes of a range in a shard, the newest first.
    async fn read(
        &self,
        mut reader: Audits,
        selection: &Selection,
        coverage: &mut Coverage,
        progress: &Progress,
    ) -> Result<Vec<Line>, ClerkError> {
        let mut lines = Vec::new();
        while lines.len() < self.limit.unwrap_or(usize::MAX)
            && let Some(page) = reader.next().await?
        {
            coverage.note_page(reader.shard, &page);
            let selected = page.entries.iter().filter(|entry| selection.selects(&entry.event.record.key));
            lines.extend(selected.map(|entry| self.line(reader.shard, entry)));
            progress.set(0, format!("read {} of {}", counted(lines.len() as u64, "change"), reader.shard));
        }
        Ok(lines)
    }

    fn line(&self, shard: ShardId, entry: &AuditEntry) -> Line {
        let AuditEntry { event, label, .. } = entry;
        let unix_ms = label.as_ref().map(|label| label.unix_ms);
        let is_deletion = event.is_deletion() && label.as_ref().is_none_or(|label| !label.is_expiry);
        let line = |by, rest| Line { shard, revision: event.revision(), unix_ms, is_deletion, by, rest };
        if self.cluster.json {
            let mut object = json_of_change(shard, entry);
            object["time"] = unix_ms.map(times::instant).into();
            return line(String::new(), printable_json(object.to_string()));
        }
        let [value, before] = match event.previous.as_ref().filter(|_| self.verbose) {
            Some(previous) if event.is_deletion() => [String::new(), quoted_value(&previous.value)],
            Some(previous) => quoted_pair(&event.record.value, &previous.value),
            None => [quoted_value(&event.record.value), "absent".to_owned()],
        };
        let key = escape(&event.record.key, Keep::Nothing);
        let mut rest = if event.is_deletion() {
            format!("del  {key}")
        } else {
            let lifetime = match event.record.lifetime {
                Lifetime::Forever => "",
                Lifetime::Ttl(_) => "  with a time to live",
                Lifetime::Lease(_) => "  with a lease",
            };
            format!("put  {key}  {value}{lifetime}")
        };
        if self.verbose {
            rest = format!("{}:{}  {rest}  (was {before})", shard.0, event.revision());
        }
        line(author(label.as_ref()), rest)
    }

    fn print(&self, lines: &[Line], gaps: &[Gap]) -> Result<(), Failure> {
        let mut out = Output::new(self.cluster.json);
        let width = lines.iter().map(|line| line.by.chars().count()).max().unwrap_or(0);
        let times = lines.iter().filter(|_| !out.json).filter_map(|line| line.unix_ms);
        let time_width = times.map(|unix_ms| times::text(unix_ms).len()).max().unwrap_or(0);
        let incomplete = serde_json::to_string(gaps).expect("plain data can be serialized");
        for Line { unix_ms, by, rest, .. } in lines {
            if !out.json {
                let time = unix_ms.map_or("unknown".to_owned(), times::text);
                out.line(format_args!("{time:time_width$}  {by:width$}  {rest}"))?;
            } else if gaps.is_empty() {
                out.line(rest)?;
            } else {
                // Programs take every line for a change, so the gaps cannot have one of their own.
                let fields = rest.strip_suffix('}').expect("a change is an object");
                out.line(format_args!(r#"{fields},"incomplete":{incomplete}}}"#))?;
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
