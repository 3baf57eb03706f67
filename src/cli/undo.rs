//! undo and `restore --prefix`: show a plan, ask, and carry it out. Also the hint after `del --prefix`.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::path::Path;

use bytes::Bytes;
use serde_json::{Value, json};

use super::cluster::ClusterArgs;
use super::history::{author, explain};
use super::output::{Output, note, print, warn};
use super::progress::Progress;
use super::selection::{Keys, SelectionArgs, words_of};
use super::signals::Signals;
use super::text::{Keep, age_text, counted, escape, shell_word};
use super::{backup, times};
use crate::client::level::json_of_name;
use crate::client::{Client, Moment, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Audit, Changes, Op, OpResult, Range, Record, Revision, Revisions};
use crate::logic::kv::quoted;
use crate::node::exit::{self, Failure};
use crate::node::maintenance::undo::{self, Action, Kept, Plan, Selection, Step, Tally, UndoError, Writer};

/// The number of lines of each kind that a plan shows, unless all are asked for.
const SHOWN_LINES: u64 = 40;

/// Take changes of keys back, while the applications keep running.
///
/// Selects changes as `quorate history` does, and takes back those at the end of each key's history. A key stays as it
/// is if a later change is not selected, also one that is made while the command runs. With only a KEY, it takes back
/// the last change of that key.
///
/// The command shows its plan, and writes only after a confirmation or with --yes. A plan that fits into one
/// transaction is atomic. An undo is an ordinary write, so it can be undone. With a KEY, the exit code is 1 if that key
/// has to stay as it is.
///
/// Locks, keys with a lease, and the keys of machines, actors and jobs are left out. An expiry is never taken back, and
/// a key with a time to live expires when it would have. For what the history has lost, see `quorate restore --prefix`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate undo app/db/host                              its last change
  quorate undo --prefix app/ --since 15m --by alice
  quorate undo --prefix app/ --since 15m --dry-run      only show the plan
  quorate undo --prefix app/ --revision 1:42 --yes      one change, as `quorate history --verbose` names it")]
pub(super) struct Args {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Allow an empty prefix, which selects all keys
    #[arg(long, conflicts_with = "key")]
    all: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    cluster: ClusterArgs,
}

// Whether a plan is carried out.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Consent {
    /// Write without asking
    #[arg(long, short)]
    pub(super) yes: bool,
    /// Only show the whole plan
    #[arg(long, conflicts_with = "yes")]
    pub(super) dry_run: bool,
}

fn command_line(name: &str, words: Vec<String>, cluster: &ClusterArgs) -> String {
    format!("quorate {name} {}", [words, cluster.words()].concat().join(" "))
}

/// Explains why a plan cannot be made or finished.
fn failure_of(error: UndoError, keys: &Keys) -> Failure {
    let (Keys::One(prefix) | Keys::Prefix(prefix)) = keys;
    let words = Keys::Prefix(prefix.clone()).words().join(" ");
    let from_backup = format!("take the keys from a backup with `quorate restore FILE {words}`");
    let text = match error {
        UndoError::Cluster(error) => return explain(error).into(),
        UndoError::Spool(_) => return Failure::unavailable(error.to_string()),
        UndoError::TimeLost { shard, since_ms: Some(since_ms) } => format!(
            "the history is too short: that of {shard} {}; choose a later --since, or {from_backup}",
            times::reach_text(since_ms)
        ),
        UndoError::TimeLost { .. } | UndoError::RevisionLost { .. } => {
            format!("{error}; `quorate history` shows what it has, or {from_backup}")
        }
    };
    Failure::new(exit::REFUSED, text)
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let keys = match self.selection.keys()? {
            Some(Keys::Prefix(prefix)) if prefix.is_empty() && !self.all => {
                return Err(Failure::usage("the prefix is empty; to select all keys, add --all"));
            }
            Some(keys) => keys,
            None if self.all => Keys::Prefix(Bytes::new()),
            None => return Err(Failure::usage("name a KEY or a --prefix; to select all keys, add --all")),
        };
        let mut request = self.selection.request(&keys)?;
        if matches!(keys, Keys::One(_)) && !self.selection.has_filter() {
            request.max_changes = 1;
        } else if !self.selection.names_a_mistake() {
            return Err(Failure::usage(
                "say which changes to take back with --since, --by or --revision; `quorate history` shows them",
            ));
        }
        self.cluster.run(async |client| {
            let selection = self.selection.resolve(client, request).await?;
            let progress = Progress::waiting("reading the history".to_owned());
            let show = |changes| progress.set(changes, format!("read {}", counted(changes, "change")));
            let planned = undo::from_history(client, &selection, &show).await;
            let mut plan = planned.map_err(|error| failure_of(error, &keys))?;
            drop(progress);
            if let Some(since_ms) = plan.partial_since_ms {
                warn(format_args!("earlier changes stay: the history {}", times::reach_text(since_ms)));
            }
            if plan.is_empty() {
                let since =
                    selection.request.since_ms.map(|since_ms| format!(" since {}", times::text(since_ms)));
                let words = keys.words().into_iter().filter(|word| word != "--all").collect();
                let text = format!(
                    "the history has no such change{}; see `{}`{}",
                    since.unwrap_or_default(),
                    command_line("history", words, &self.cluster),
                    keys.other_spellings()
                );
                return Err(Failure::new(exit::REFUSED, text));
            }
            let rest = Selection { revisions: plan.revisions.clone(), ..selection };
            let again = command_line("undo", words_of(&keys, &rest), &self.cluster);
            let execution =
                Execution { client, keys: &keys, consent: self.consent, again, json: self.cluster.json };
            let written = execution.run(&mut plan).await?;
            self.conclude(&keys, &plan, written)
        })
    }

    /// Says how to go on if the plan is probably not what the user has meant.
    fn conclude(&self, keys: &Keys, plan: &Plan, written: u64) -> Result<u8, Failure> {
        let words = keys.words().into_iter().filter(|word| word != "--all");
        let history = command_line("history", words.chain(["--verbose".to_owned()]).collect(), &self.cluster);
        if plan.counts.same > 0 && !self.cluster.json {
            note(format_args!(
                "A key that was created and then deleted within the selection stays absent. To take back only the \
                 deletion, select it with --revision or a later --since; see `{history}`"
            ));
        }
        if matches!(keys, Keys::One(_)) && written == 0 && plan.counts.same == 0 && !self.consent.dry_run {
            let text = format!(
                "the change was not taken back. `{history}` shows the revisions of the key, and `quorate get --at` \
                 reads an earlier value"
            );
            return Err(Failure::new(exit::REFUSED, text));
        }
        Ok(exit::OK)
    }
}

/// Restores the keys with a prefix from a backup into a running cluster.
pub(super) fn restore_prefix(
    file: &Path,
    prefix: Bytes,
    overwrites: bool,
    consent: Consent,
    cluster: &ClusterArgs,
) -> Result<u8, Failure> {
    let keys = Keys::Prefix(prefix.clone());
    let mut saved = backup::list(file, &keys.range())?;
    let name = shell_word(&file.display().to_string());
    if saved.count() == 0 {
        let text = format!(
            "the backup has no key that starts with {}; `quorate range --backup {name} --keys-only` lists its keys",
            quoted(&prefix)
        );
        return Err(Failure::new(exit::REFUSED, text));
    }
    let words =
        [vec![name], keys.words(), Vec::from_iter(overwrites.then(|| "--overwrite".to_owned()))].concat();
    let again = command_line("restore", words, cluster);
    cluster.run(async |client| {
        let progress = Progress::bar("comparing", saved.count());
        let show = |count| progress.set(count, counted(count, "key"));
        let planned = undo::from_backup(client, &mut saved, keys.range(), overwrites, &show).await;
        let mut plan = planned.map_err(|error| failure_of(error, &keys))?;
        drop(progress);
        Execution { client, keys: &keys, consent, again, json: cluster.json }.run(&mut plan).await?;
        Ok(exit::OK)
    })
}

/// What the two commands do with a plan.
struct Execution<'a> {
    client: &'a Client,
    keys: &'a Keys,
    consent: Consent,
    /// The command that makes the same plan again, without the writes that are done.
    again: String,
    json: bool,
}

impl Execution<'_> {
    /// Returns the number of keys that it has changed.
    async fn run(&self, plan: &mut Plan) -> Result<u64, Failure> {
        self.show(plan)?;
        if plan.writes() == 0 {
            return self.report(plan, &Tally::default(), "nothing to write");
        }
        if self.consent.dry_run {
            return self.report(plan, &Tally::default(), &format!("would {}", deed(plan)));
        }
        let can_ask = io::stdin().is_terminal() && io::stderr().is_terminal();
        if !self.consent.yes && !can_ask {
            let text =
                format!("nothing was changed, because no terminal can confirm; to {}, add --yes", deed(plan));
            return Err(Failure::new(exit::REFUSED, text));
        }
        let waiting = Progress::waiting("checking the plan".to_owned());
        let mut writer = Writer::prepare(self.client, plan).await.map_err(|error| {
            let Failure { code, message } = failure_of(error, self.keys);
            // A trial that has no answer has no effect either.
            Failure::new(
                if code == exit::MAYBE { exit::UNAVAILABLE } else { code },
                format!("{message}; no key was changed"),
            )
        })?;
        drop(waiting);
        let again = format!("{} --yes", self.again);
        if !writer.is_atomic {
            let text = "The plan is too large for one transaction, so applications may see a part of it. If it is \
                        interrupted, finish it with:";
            if self.json {
                print(true, "", &json!({"atomic": false, "finish": again}))?;
            } else {
                note(format_args!("{text}\n  {again}"));
            }
        }
        if !self.consent.yes && !confirm(deed(plan)).await {
            return Err(Failure::new(exit::REFUSED, "nothing was changed"));
        }

        let all = plan.writes();
        let progress = Progress::bar("writing", all);
        let show = |done| progress.set(done, format!("{done} of {}", counted(all, "key")));
        let write = async { writer.run(plan, &show).await.map_err(|error| failure_of(error, self.keys)) };
        let outcome = Signals::listen()?.interruptible(write, || "interrupted").await;
        drop(progress);
        let tally = &writer.tally;
        if let Err(Failure { code, message }) = outcome {
            // The command is easier than a receipt, and right whatever has become of the last write.
            self.client.take_receipts();
            let is_partial = tally.written > 0 && code != exit::INTERRUPTED;
            let text = format!(
                "{message}; {} of {all} keys are done, and the last request may have changed more. To finish, run: \
                 {again}",
                tally.written
            );
            return Err(Failure::new(if is_partial { exit::MAYBE } else { code }, text));
        }
        let mut text = format!("changed {}", counted(tally.written, "key"));
        if tally.changed > 0 {
            let examples = Vec::from_iter(tally.examples.iter().map(|key| quoted(key))).join(", ");
            let more = if tally.changed > tally.examples.len() as u64 { ", ..." } else { "" };
            text += &format!("; kept {} that changed meanwhile: {examples}{more}", tally.changed);
        }
        self.report(plan, tally, &text)
    }

    fn show(&self, plan: &mut Plan) -> Result<(), Failure> {
        let mut out = Output::new(self.json);
        let most = if self.consent.dry_run || self.json { u64::MAX } else { SHOWN_LINES };
        let mut counts = BTreeMap::new();
        let unreadable = |error: io::Error| failure_of(error.into(), self.keys);
        let mut steps = plan.steps.items().map_err(unreadable)?;
        let mut rows = Vec::new();
        while let Some(step) = steps.next().map_err(unreadable)? {
            let [verb, key, detail] = cells_of(&step);
            let count = counts.entry(verb.clone()).or_insert(0);
            *count += 1;
            if self.json {
                out.value(&json_of(&step, &verb, &detail))?;
            } else if *count <= most {
                rows.push([verb, key, detail]);
            }
            // Columns are aligned a screen at a time, so that a long plan is not kept in memory.
            if rows.len() as u64 == 3 * SHOWN_LINES {
                print_rows(&mut out, &mut rows)?;
            }
        }
        if !self.json {
            print_rows(&mut out, &mut rows)?;
            for (verb, count) in counts.into_iter().filter(|(_, count)| *count > most) {
                out.line(format_args!("{verb:7}  ... and {} more; --dry-run lists all", count - most))?;
            }
            let counts = plan.counts;
            for (count, why) in [
                (counts.same, "that would not change"),
                (counts.expired, "expired"),
                (counts.leased, "with a lease, such as locks"),
                (counts.managed, "of machines or actors; only a restore of a whole backup brings those back"),
            ] {
                if count > 0 {
                    out.line(format_args!("left out: {} {why}", counted(count, "key")))?;
                }
            }
        }
        out.flush()
    }

    fn report(&self, plan: &Plan, tally: &Tally, text: &str) -> Result<u64, Failure> {
        let object =
            json!({"plan": plan.counts, "written": tally.written, "changed_meanwhile": tally.changed});
        print(self.json, text, &object)?;
        Ok(tally.written)
    }
}

fn print_rows(out: &mut Output, rows: &mut Vec<[String; 3]>) -> Result<(), Failure> {
    /// One long key must not push all values off the screen.
    const WIDEST: usize = 48;
    let width = rows.iter().map(|[_, key, _]| key.chars().count()).filter(|width| *width <= WIDEST).max();
    let width = width.unwrap_or(0);
    rows.drain(..)
        .try_for_each(|[verb, key, detail]| out.line(format!("{verb:7}  {key:width$}  {detail}").trim_end()))
}

fn cells_of(Step { key, action, .. }: &Step) -> [String; 3] {
    let (verb, detail) = match action {
        Action::Restore { value, ttl_ms: None } => ("restore", quoted(value)),
        Action::Restore { value, ttl_ms: Some(ttl_ms) } => {
            ("restore", format!("{}, expires in {}", quoted(value), age_text(*ttl_ms)))
        }
        Action::Delete => ("delete", String::new()),
        Action::Keep(Kept::ChangedLater(Some(label))) if label.is_expiry => {
            ("keep", "expired later".to_owned())
        }
        Action::Keep(Kept::ChangedLater(label)) => {
            ("keep", format!("changed later by {}", author(label.as_ref())))
        }
        Action::Keep(_) => ("keep", "differs from the backup; --overwrite restores it".to_owned()),
    };
    [verb.to_owned(), escape(key, Keep::Nothing), detail]
}

fn json_of(Step { key, action, .. }: &Step, verb: &str, detail: &str) -> Value {
    let mut object = json!({"action": verb, "key": json_of_name(key)});
    match action {
        Action::Restore { value, ttl_ms } => {
            object["value"] = json_of_name(value);
            object["ttl_ms"] = json!(ttl_ms);
        }
        Action::Delete => {}
        Action::Keep(_) => object["reason"] = detail.into(),
    }
    object
}

/// Says what a plan does, such as `restore 2 keys and delete 1 key`.
fn deed(plan: &Plan) -> String {
    let parts = [("restore", plan.counts.restore), ("delete", plan.counts.delete)];
    let parts = parts.into_iter().filter(|(_, count)| *count > 0);
    Vec::from_iter(parts.map(|(verb, count)| format!("{verb} {}", counted(count, "key")))).join(" and ")
}

/// Asks on the terminal. The connections stay alive meanwhile.
async fn confirm(deed: String) -> bool {
    let ask = move || {
        let (first, rest) = deed.split_at(1);
        write!(io::stderr(), "{}{rest}? [y/N] ", first.to_uppercase()).ok()?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer).ok()?;
        Some(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
    };
    matches!(tokio::task::spawn_blocking(ask).await, Ok(Some(true)))
}

/// Deletes the keys with a prefix. Returns their number, and the command that takes exactly this deletion back, if
/// the user can read the history.
pub(super) async fn delete_prefix(
    client: &Client,
    prefix: Bytes,
    cluster: &ClusterArgs,
) -> Result<(u64, Option<String>), ClerkError> {
    let keys = Keys::Prefix(prefix);
    let range = keys.range();
    let request = Audit { start: range.start.clone(), end: range.end.clone(), ..Audit::default() };
    let is_readable = match client.audits(request.clone()).await?.first() {
        Some(reader) => reader.reach().await.is_ok(),
        None => false,
    };
    let deletion = client.delete_keys(range.clone(), is_readable).await?;
    if !is_readable || deletion.count == 0 {
        return Ok((deletion.count, None));
    }
    // The deletion is done, so a failure only costs the hint.
    let hint = selection_of(client, request, &range, &deletion.before).await.ok();
    let hint = hint.map(|selection| command_line("undo", words_of(&keys, &selection), cluster));
    Ok((deletion.count, hint))
}

/// Finds the revisions of a deletion that was the first change of its range after `before`.
async fn selection_of(
    client: &Client,
    request: Audit,
    range: &Range,
    before: &Moment,
) -> Result<Selection, ClerkError> {
    let mut revisions = BTreeMap::new();
    for reader in client.audits(request.clone()).await? {
        let Some(before) = before.get(&reader.shard) else { continue };
        // Unlike a read of changes, this waits until the shard has applied its part of a transaction.
        reader.reach().await?;
        // If the shard had no keys, its next change is that of another client, and creates one.
        let first = first_change(&client.with_shard(reader.shard), range, *before).await?;
        if let Some(Record { version: 0, modified, .. }) = first {
            revisions.insert(reader.shard, Revisions { min: modified, max: modified });
        }
    }
    if revisions.is_empty() { Err(unexpected_response()) } else { Ok(Selection { request, revisions }) }
}

async fn first_change(client: &Client, range: &Range, after: Revision) -> Result<Option<Record>, ClerkError> {
    let mut request = Changes { max_bytes: 1, ..Changes::of(range, after) };
    loop {
        let reply = client.read(Op::Changes(Box::new(request.clone()))).await?;
        let OpResult::Changes { events, upto, skip } = reply.result else {
            return Err(unexpected_response());
        };
        if !events.is_empty() || upto >= reply.revision {
            return Ok(events.into_iter().next().map(|event| event.record));
        }
        request.after = upto;
        request.skip = skip;
    }
}
