//! undo: reverts changes of keys.

use bytes::Bytes;
use serde_json::{Value, json};

use super::archived::{self, LineLocation};
use super::cluster::ClusterArgs;
use super::execution::{Consent, Execution, failure_of};
use super::output::{note, warn};
use super::progress::Progress;
use super::selection::{Keys, SelectionArgs, command_line, gaps_text, words_of};
use super::text::{counted, option, shell_word};
use super::times;
use crate::client::Client;
use crate::maintenance::undo::{self, Archived, Gap, Plan, Selection, Tally, UndoError};
use crate::node::exit::{self, Failure};

/// The number of authors that a plan names.
const SHOWN_AUTHORS: usize = 5;

/// Take changes of keys back, while the applications keep running.
///
/// Selects changes as `quorate history` does, and takes back those at the end of each key's history. A key stays as it
/// is if a later change is not selected, also one that is made while the command runs. With only a KEY, it takes back
/// the last change of that key, and skips writes that only repeated its value.
///
/// The command shows what it has selected and its plan, and writes only after a confirmation or with --yes. It warns if
/// the history of a shard may have lost a part of the selection, or if --revision names only a part of a deletion. A
/// plan that fits into one transaction is atomic. An undo is an ordinary write, so it can be undone, and a second
/// `undo KEY` takes the first one back. With a KEY, the exit code is 1 if that key has to stay as it is.
///
/// Locks, keys with a lease, the records of --once-per, and the keys of machines, actors and jobs are left out. An
/// expiry is never taken back, and a key with a time to live expires when it would have. For what the history has lost,
/// use --backup with an archive of this cluster, or see `quorate restore --prefix`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate undo app/db/host                              its last change
  quorate undo --prefix app/ --since 15m --by alice
  quorate undo --match '/registry/*/shop/*' --match /registry/namespaces/shop --since 15m
  quorate undo --prefix app/ --since 5d --by alice --backup s3://bucket/db/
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

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let keys = match self.selection.keys()? {
            Some(keys) if keys.are_all() && !self.all => {
                return Err(Failure::usage("the prefix is empty; to select all keys, add --all"));
            }
            Some(keys) => keys,
            None if self.all => Keys::prefix(Bytes::new()),
            None => return Err(Failure::usage("name a KEY or a --prefix; to select all keys, add --all")),
        };
        let selection = self.selection.selection(&keys)?;
        if !self.takes_last_change(&keys) && !self.selection.names_a_mistake() {
            return Err(Failure::usage(
                "say which changes to take back with --since, --by or --revision; `quorate history` shows them",
            ));
        }
        let opened = self
            .selection
            .backup
            .as_ref()
            .map(|path| LineLocation::open(path, &selection, &self.cluster, true));
        let (place, line) = opened.transpose()?.unzip();
        self.cluster.run(async |client| {
            let mut undo = Undo { args: &self, client, keys: &keys, place, restored_ms: None };
            let progress = Progress::waiting("reading the history".to_owned());
            let mut archived = None;
            if let Some(line) = line {
                archived = Some(Archived::open(client, line).await.map_err(|error| undo.failure(error))?);
            }
            undo.restored_ms = archived.as_ref().and_then(Archived::restored_ms);
            undo.run(archived, selection, progress).await
        })
    }

    fn takes_last_change(&self, keys: &Keys) -> bool {
        matches!(keys, Keys::One(_)) && !self.selection.has_filter()
    }
}

/// A running `undo` command, with its connection to the cluster.
struct Undo<'a> {
    args: &'a Args,
    client: &'a Client,
    keys: &'a Keys,
    /// The archive of `--backup`. If the cluster was restored from it, `restored_ms` is the time of the restored state.
    place: Option<LineLocation>,
    restored_ms: Option<u64>,
}

impl Undo<'_> {
    async fn run(
        &self,
        mut archived: Option<Archived>,
        selection: Selection,
        progress: Progress,
    ) -> Result<u8, Failure> {
        let Undo { args, client, keys, .. } = *self;
        let mut selection = match &archived {
            Some(archived) => args.selection.resolve_in(archived.sharding, selection)?,
            None => args.selection.resolve(client, selection).await?,
        };
        let mut has_no_change = false;
        if args.takes_last_change(keys) {
            let last = match &mut archived {
                Some(archived) => archived.last_change(client, &selection).await,
                None => undo::last_change(client, &selection).await,
            };
            match last.map_err(|error| self.failure(error))? {
                Some(last) => selection = last,
                // The plan still tells whether the history is too short.
                None => has_no_change = true,
            }
        }
        let show = |changes| progress.set(changes, format!("read {}", counted(changes, "change")));
        let planned = match &mut archived {
            Some(archived) => archived.plan(client, &selection, &show).await,
            None => undo::from_history(client, &selection, &show).await,
        };
        let mut plan = match planned {
            Ok(plan) => plan,
            Err(error) => return Err(self.refusal(&selection, error).await),
        };
        drop(progress);
        if has_no_change || plan.is_empty() {
            return Err(self.no_such_change(&selection, &plan.gaps).await);
        }
        let mut rest = selection.clone();
        if plan.revisions.is_empty() {
            // The cluster's shards differ from the archive's, so only a time limit can exclude the undo's own writes.
            rest.request.until_ms = plan.summary.times_ms.map(|(_, last_ms)| last_ms);
        } else {
            rest.revisions = plan.revisions.clone();
        }
        let mut whole = selection.clone();
        whole.revisions.extend(&plan.other_parts.revisions);
        let whole = self.command(&whole);
        let mut doubts = self.doubts(&plan, &whole);
        if selection.request.since_ms.is_some() || !plan.gaps.is_empty() {
            doubts.extend(self.other_sources(&selection, &plan.gaps).await);
        }
        let execution = Execution {
            client,
            keys,
            consent: args.consent,
            again: self.command(&rest),
            json: args.cluster.json,
            heading: heading(&plan),
            fields: json_fields(&plan, &whole),
            doubts,
            lacks: "the selection has no change of a key",
        };
        let tally = execution.run(&mut plan).await?;
        self.conclude(&selection, &plan, &tally).await
    }

    /// Returns a command for the same cluster and the same archive.
    fn command_line(&self, name: &str, mut words: Vec<String>) -> String {
        words.extend(self.place.as_ref().map(LineLocation::option));
        command_line(name, words, &self.args.cluster)
    }

    fn command(&self, selection: &Selection) -> String {
        self.command_line("undo", words_of(self.keys, selection))
    }

    fn verbose_history(&self) -> String {
        self.command_line("history", [self.keys.names(), vec!["--verbose".to_owned()]].concat())
    }

    /// Returns the command that restores the keys to their state in the archive at `time`.
    fn restore_command(&self, place: &LineLocation, time: &str) -> String {
        let keys = Keys::Matching(self.keys.patterns()).words();
        let words = [vec![shell_word(&place.name), option("at", time)], keys].concat();
        command_line("restore", words, &self.args.cluster)
    }

    /// Returns the advice to use an archive.
    async fn advice(&self, selection: &Selection) -> String {
        let is_last = self.args.takes_last_change(self.keys);
        let words = if is_last { self.keys.words() } else { words_of(self.keys, selection) };
        archived::advice(self.client, "undo", words, &self.args.cluster).await
    }

    /// Returns warnings that name other places that may contain selected changes.
    async fn other_sources(&self, selection: &Selection, gaps: &[Gap]) -> Vec<String> {
        match &self.place {
            // Skip the lines after a restore: the cluster's own history contains their changes.
            Some(place) => place.other_lines(0, self.restored_ms.unwrap_or(u64::MAX)),
            None if gaps.is_empty() => Vec::new(),
            None => vec![format!("the history is too short. {}", self.advice(selection).await)],
        }
    }

    fn failure(&self, error: UndoError) -> Failure {
        let Some(place) = &self.place else { return failure_of(error, self.keys) };
        let restore = self.restore_command(place, "TIME");
        let mut text = match error {
            UndoError::Archive(error) => return place.explain(error),
            UndoError::Foreign => format!(
                "the archive in {} is of another cluster: nothing shows that this one has written it, or was restored \
                 from it. Check the endpoints; to copy keys from one cluster to another, use `{restore}`",
                place.name
            ),
            UndoError::Holes(ref gaps) => format!(
                "{error}: {}. Select only changes outside of that time with --since or --until, or take the keys of \
                 one time with `{restore}`",
                gaps_text(gaps)
            ),
            error => return failure_of(error, self.keys),
        };
        place.other_lines(0, u64::MAX).iter().for_each(|other| text += &format!(". Also, {other}"));
        Failure::new(exit::REFUSED, text)
    }

    /// Explains why there is no plan. If only some shards' histories are too short, suggests the command for the other
    /// shards.
    async fn refusal(&self, selection: &Selection, error: UndoError) -> Failure {
        let is_lost = matches!(error, UndoError::TimeLost { .. } | UndoError::RevisionLost { .. });
        let mut failure = self.failure(error);
        if is_lost {
            failure.message += &format!(". {}", self.advice(selection).await);
            if let Ok(Some(rest)) = undo::remainder(self.client, selection).await {
                failure.message += &format!(
                    ". To take back only the part in the other shards, run: {}",
                    self.command(&rest)
                );
            }
        }
        failure
    }

    async fn no_such_change(&self, selection: &Selection, gaps: &[Gap]) -> Failure {
        let keys = self.keys;
        let source = if self.place.is_some() { "archive" } else { "history" };
        let mut since =
            selection.request.since_ms.map_or(String::new(), |it| format!(" since {}", times::text(it)));
        if let Some(restored_ms) = self.restored_ms {
            since += &format!(" up to {}, to which this cluster was restored", times::text(restored_ms));
        }
        let finding = if gaps.is_empty() {
            format!("the {source} has no such change{since};")
        } else {
            format!("the {source} may have lost the change: {}. For what it has,", keys.explain_gaps(gaps))
        };
        let history = self.command_line("history", keys.names());
        let mut text = format!("{finding} see `{history}`{}", keys.other_spellings());
        match &self.place {
            Some(place) => {
                place.other_lines(0, u64::MAX).iter().for_each(|it| text += &format!(". Also, {it}"))
            }
            None if gaps.is_empty() => {}
            None => text += &format!(". {}", self.advice(selection).await),
        }
        Failure::new(exit::REFUSED, text)
    }

    /// Returns the warnings about deleted keys that stay deleted. `whole` is the command that also selects the parts of
    /// the deletion in other shards.
    fn doubts(&self, plan: &Plan, whole: &str) -> Vec<String> {
        let mut doubts = Vec::new();
        let others = &plan.other_parts;
        if others.keys > 0 {
            doubts.push(format!(
                "--revision may name only a part of a deletion: at about the same time, the same user deleted {} in \
                 {}. For all parts, run: {whole}",
                counted(others.keys, "more key"),
                counted(others.revisions.len() as u64, "other shard")
            ));
        }
        if plan.came_and_went > 0 {
            doubts.push(format!(
                "the plan does not restore {} that the selected changes created and then deleted. To take back only \
                 the deletion, select it with --revision or a later --since; see `{}`",
                counted(plan.came_and_went, "key"),
                self.verbose_history()
            ));
        }
        if let Some(place) = self.place.as_ref().filter(|_| plan.unproven > 0) {
            doubts.push(format!(
                "the plan does not restore {}, because later changes are missing, and may have created and deleted \
                 them again. To bring back all keys that are missing since the first selected change, run `{}`",
                counted(plan.unproven, "deleted key"),
                self.restore_command(place, &time_before(plan))
            ));
        }
        doubts
    }

    /// Returns the exit code, with advice if the plan is probably not what the user meant.
    async fn conclude(&self, selection: &Selection, plan: &Plan, tally: &Tally) -> Result<u8, Failure> {
        let Undo { args, keys, .. } = *self;
        let history = self.verbose_history();
        let is_one = matches!(keys, Keys::One(_));
        if args.takes_last_change(keys) && plan.counts.same > 0 {
            let mut text = format!(
                "all changes of the key that the {} still has wrote the value that it has now; for an earlier value, \
                 {} and --overwrite",
                if self.place.is_some() { "archive" } else { "history" },
                keys.backup_advice()
            );
            if self.place.is_none() {
                text += &format!(". {}", self.advice(selection).await);
            }
            if !args.consent.dry_run {
                return Err(Failure::new(exit::REFUSED, text));
            }
            warn(text);
        } else if plan.counts.same > 0 && plan.came_and_went == 0 && plan.writes() == 0 && !args.cluster.json
        {
            note(format_args!(
                "{} the same value before the selected changes. To go back further, also select the change that \
                 wrote this value; see `{history}`",
                if is_one { "The key had" } else { "The keys that would not change had" }
            ));
        }
        if is_one && tally.written + plan.counts.same + plan.already_restored == 0 && !args.consent.dry_run {
            let before =
                selection.revisions.iter().next().map(|(shard, it)| format!("{}:{}", shard.0, it.min - 1));
            let before = if self.place.is_some() { Some(time_before(plan)) } else { before };
            let at = option("at", before.as_deref().unwrap_or("REVISION"));
            let text = format!(
                "the change was not taken back. `{history}` shows the revisions of the key, and `{}` reads its \
                 earlier value",
                self.command_line("get", [keys.names(), vec![at]].concat())
            );
            return Err(Failure::new(exit::REFUSED, text));
        }
        let is_complete =
            plan.gaps.is_empty() && plan.unproven == 0 && plan.other_parts.keys == 0 && tally.unchecked == 0;
        Ok(if is_complete { exit::OK } else { exit::INCOMPLETE })
    }
}

/// Returns the last time before the selected changes.
fn time_before(plan: &Plan) -> String {
    let first_ms = plan.summary.times_ms.map(|(first_ms, _)| first_ms);
    first_ms.map_or("TIME".to_owned(), |first_ms| times::instant(first_ms.saturating_sub(1)))
}

/// Says how many changes are selected, from when to when, and by whom.
fn heading(plan: &Plan) -> String {
    let summary = &plan.summary;
    let when = match summary.times_ms.map(|(first_ms, last_ms)| (times::text(first_ms), times::text(last_ms)))
    {
        None => "at an unknown time".to_owned(),
        Some((first, last)) if first == last => format!("at {first}"),
        Some((first, last)) => format!("from {first} to {last}"),
    };
    let authors = summary.authors();
    let mut by = match &authors[..] {
        [(only, _)] => (*only).to_owned(),
        _ => {
            let shown = authors.iter().take(SHOWN_AUTHORS).map(|(name, count)| format!("{name} ({count})"));
            Vec::from_iter(shown).join(", ")
        }
    };
    if authors.len() > SHOWN_AUTHORS {
        by += &format!(" and {} more", authors.len() - SHOWN_AUTHORS);
    }
    format!(
        "selected {} of {}, {when}, by {by}",
        counted(summary.changes, "change"),
        counted(plan.keys(), "key")
    )
}

/// Returns the JSON fields that are specific to `undo`. `whole` is the command that also selects the parts of the
/// deletion in other shards.
fn json_fields(plan: &Plan, whole: &str) -> Value {
    let summary = &plan.summary;
    let authors = summary.authors();
    let shown =
        authors.iter().take(SHOWN_AUTHORS).map(|(name, count)| json!({"name": name, "changes": count}));
    let selected = json!({
        "changes": summary.changes, "keys": plan.keys(),
        "first_time": summary.times_ms.map(|(first_ms, _)| times::instant(first_ms)),
        "last_time": summary.times_ms.map(|(_, last_ms)| times::instant(last_ms)),
        "by": Vec::from_iter(shown), "authors": authors.len(),
    });
    let others = &plan.other_parts;
    let shards = Vec::from_iter(others.revisions.keys());
    let other_parts =
        (others.keys > 0).then(|| json!({"keys": others.keys, "shards": shards, "command": whole}));
    json!({
        "selected": selected, "other_parts": other_parts, "already_restored": plan.already_restored,
        "created_and_deleted": plan.came_and_went, "unproven": plan.unproven,
    })
}
