//! history: shows who has changed which keys, and when.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

use clap::builder::RangedU64ValueParser;

use super::archived::{self, LineLocation};
use super::cluster::ClusterArgs;
use super::difference::{quoted_pair, quoted_value};
use super::output::{Output, note, printable_json, warn};
use super::progress::Progress;
use super::selection::{Keys, SelectionArgs, filter_words, gaps_text};
use super::text::{Keep, counted, escape};
use super::times;
use crate::client::{Audits, json_of_change};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{AuditEntry, Lifetime, Revision, Revisions};
use crate::maintenance::archive::{self, ArchiveError, Change, Found, Walk};
use crate::maintenance::undo::{Coverage, Gap, Selection, Start, author};
use crate::node::exit::{self, Failure};

/// Show who has changed keys, and when.
///
/// Prints one line for each change, the oldest first: the time (local on a terminal, otherwise UTC), the user, the
/// operation, the key, and the beginning of the value. In a cluster without users, the host of the client stands for
/// the user. With --json, prints one object per line, with the whole records before and after the change.
///
/// The history has a limited size; `quorate status` says how far back it reaches. The command warns if that of one
/// shard ends after changes that it shows from others. `quorate undo` takes the same options, and takes the changes
/// back. With --backup, the changes come from an archive, which reaches back further and needs no cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate history app/db/host
  quorate history --prefix app/ --since 1h
  quorate history --prefix app/ --since 14:00 --until 14:30 --by alice
  quorate history --prefix app/ --match 'teams/*/config'
  quorate history --prefix app/ --since 5d --backup s3://bucket/db/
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
    /// The columns after the author, or the whole line if the output is JSON.
    rest: String,
}

/// Adds advice to a permission error from reading the history.
pub(super) fn explain(error: ClerkError) -> ClerkError {
    match error {
        ClerkError::PermissionDenied(text) => ClerkError::PermissionDenied(format!(
            "{text}; name a key or a --prefix within the rights of this user"
        )),
        error => error,
    }
}

/// What was read from an archive.
struct Archived {
    lines: Vec<Line>,
    /// The gaps in the files that were read.
    gaps: Vec<Gap>,
    /// The last revision of each shard in those files.
    reached: Vec<Revision>,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let keys = self.selection.keys()?.unwrap_or_else(|| Keys::prefix(Default::default()));
        let mut selection = self.selection.selection(&keys)?;
        if let Some(path) = &self.selection.backup {
            return self.run_with_archive(path, &keys, selection);
        }
        // Pages of a few changes would be slow if a pattern drops most of them.
        if selection.patterns.iter().all(|it| it.as_prefix().is_some() || it.parts().len() == 1) {
            selection.request.max_changes = self.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(0);
        }
        let (lines, gaps, reach_ms, advice) = self.cluster.run(async |client| {
            let progress = Progress::waiting("reading the history".to_owned());
            let selection = self.selection.resolve(client, selection).await?;
            let (readers, mut coverage) = selection.readers(client).await?;
            let mut shards = Vec::new();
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
            let lines = self.last_of(shards);
            for line in &lines {
                if let Some(unix_ms) = line.unix_ms {
                    coverage.note_time(line.shard, unix_ms, line.is_deletion);
                }
            }
            let is_cut = self.limit == Some(lines.len());
            let start = if selection.has_start() && !is_cut { selection.start() } else { Start::FirstShown };
            let gaps = coverage.gaps(start, &selection.revisions);
            let reach_ms = (!selection.has_start()).then(|| coverage.since_ms());
            let mut advice = String::new();
            if !gaps.is_empty() || (lines.is_empty() && reach_ms > Some(0)) {
                let words = self.words(&keys, &selection);
                advice = format!(". {}", archived::advice(client, "history", words, &self.cluster).await);
            }
            Ok((lines, gaps, reach_ms, advice))
        })?;
        self.print(&lines, &gaps)?;
        if !gaps.is_empty() {
            // If all keys are selected, omit the advice to restore them: the user is only browsing.
            let text = if keys.are_all() { gaps_text(&gaps) } else { keys.explain_gaps(&gaps) };
            warn(format_args!("earlier changes may be missing: {text}{advice}"));
        } else if lines.is_empty() {
            let reach = reach_ms.map_or(String::new(), |it| format!("; it {}", times::reach_text(it)));
            note(format_args!("the history has no such change{reach}{}{advice}", keys.other_spellings()));
        }
        Ok(if gaps.is_empty() { exit::OK } else { exit::INCOMPLETE })
    }

    /// Returns the options that show the same changes in the same way.
    fn words(&self, keys: &Keys, selection: &Selection) -> Vec<String> {
        let mut words = [keys.names(), filter_words(selection)].concat();
        words.extend(self.limit.map(|limit| format!("--limit {limit}")));
        words.extend(self.verbose.then(|| "--verbose".to_owned()));
        words
    }

    /// Returns the lines to show, oldest first. The lines of each shard in `shards` are newest first.
    fn last_of(&self, shards: Vec<Vec<Line>>) -> Vec<Line> {
        let mut lines = merge(shards);
        lines.drain(..lines.len().saturating_sub(self.limit.unwrap_or(usize::MAX)));
        lines
    }

    fn run_with_archive(&self, path: &Path, keys: &Keys, mut selection: Selection) -> Result<u8, Failure> {
        let (place, mut line) = LineLocation::open(path, &selection, &self.cluster, false)?;
        if self.selection.has_revisions() {
            let shards = line.shards().map_err(|error| place.explain(error))?;
            selection = self.selection.resolve_in(Sharding::new(shards), selection)?;
        }
        let Archived { lines, mut gaps, reached } =
            self.read_archive(&mut line, &selection).map_err(|error| place.explain(error))?;
        let is_cut = self.limit == Some(lines.len());
        if is_cut {
            gaps.retain(|gap| gap.since_ms > lines[0].unix_ms);
        } else if !selection.has_start() {
            // Every archive begins somewhere, and no earlier time was asked for.
            gaps.retain(|gap| gap.hole.as_ref().is_none_or(|hole| hole.cause != archive::Lack::Start));
        }
        gaps.sort_by_key(|gap| (gap.since_ms, gap.shard));
        self.print(&lines, &gaps)?;

        let (first_ms, last_ms) = line.changes_ms();
        if !gaps.is_empty() {
            warn(format_args!("changes may be missing: {}", gaps_text(&gaps)));
        } else if lines.is_empty() {
            let begins = format!("; it begins at {}", times::precise(first_ms));
            let begins = if selection.has_start() { "" } else { &begins };
            note(format_args!("the archive has no such change{begins}{}", keys.other_spellings()));
        }
        if selection.revisions.is_empty() || lines.is_empty() || !gaps.is_empty() {
            let shown_ms = if is_cut { lines[0].unix_ms.unwrap_or(0) } else { 0 };
            place.other_lines(shown_ms, u64::MAX).iter().for_each(warn);
        }
        let is_reached = |(shard, named): (&ShardId, &Revisions)| {
            reached.get(shard.0 as usize - 1).is_some_and(|reached| named.max <= *reached)
        };
        let has_all = selection.request.until_ms.is_some_and(|until_ms| until_ms <= last_ms)
            || (!selection.revisions.is_empty() && selection.revisions.iter().all(is_reached));
        if !has_all {
            note(format_args!(
                "the archive ends at {}; for later changes, leave out --backup",
                times::precise(last_ms)
            ));
        }
        Ok(if gaps.is_empty() { exit::OK } else { exit::INCOMPLETE })
    }

    fn read_archive(
        &self,
        line: &mut archive::Line,
        selection: &Selection,
    ) -> Result<Archived, ArchiveError> {
        let progress = Progress::waiting("reading the archive".to_owned());
        let times_ms = (selection.request.since_ms, selection.request.until_ms);
        let whole = Walk::new(line, times_ms, &selection.revisions, times::now_ms())?;
        let (start, end) = selection.bounds();
        let whole = whole.within(&start, &end);
        let is_wanted = selection.key_filter();
        let limit = self.limit.unwrap_or(usize::MAX);
        let mut shards = BTreeMap::<ShardId, Vec<Line>>::new();
        let mut gaps = Vec::new();
        let mut reached = Vec::new();
        let mut count = 0;
        // With `--limit`, read the files from newest to oldest until there are enough changes.
        let mut next = if self.limit.is_some() { whole.backwards(line, None) } else { Some(whole.clone()) };
        while let Some(mut walk) = next {
            let mut newest = BTreeMap::<ShardId, VecDeque<Line>>::new();
            let mut add = |found| match found {
                Found::Hole(hole) => gaps.extend(selection.gaps_of(&hole)),
                Found::Change(shard, Change { event, label }) => {
                    let entry = AuditEntry { event, label, ..AuditEntry::default() };
                    if selection.selects_change(shard, &entry) {
                        let lines = newest.entry(shard).or_default();
                        lines.truncate(limit - 1);
                        lines.push_front(self.line(shard, &entry));
                        count += 1;
                        if count % 1024 == 1 {
                            progress.set(0, format!("read {}", counted(count as u64, "change")));
                        }
                    }
                }
            };
            while walk.step(line, &is_wanted, &mut add)? {}
            newest.into_iter().for_each(|(shard, lines)| shards.entry(shard).or_default().extend(lines));
            if reached.is_empty() {
                reached = walk.reached().to_vec();
                gaps.extend(walk.last_hole(line).iter().flat_map(|hole| selection.gaps_of(hole)));
            }
            next = whole.backwards(line, Some(&walk)).filter(|_| count < limit);
        }
        Ok(Archived { lines: self.last_of(shards.into_values().collect()), gaps, reached })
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
                // Programs parse every line as a change, so the gaps are a field of each change rather than a line.
                let fields = rest.strip_suffix('}').expect("a change is an object");
                out.line(format_args!(r#"{fields},"incomplete":{incomplete}}}"#))?;
            }
        }
        out.flush()
    }
}

/// Merges the lines of all shards by time, oldest first. The lines of one shard stay in revision order, even if their
/// timestamps disagree.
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
