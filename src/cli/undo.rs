//! undo: takes changes of keys back.

use bytes::Bytes;
use serde_json::{Value, json};

use super::cluster::ClusterArgs;
use super::execution::{Consent, Execution, failure_of};
use super::output::{note, warn};
use super::progress::Progress;
use super::selection::{Keys, SelectionArgs, command_line, words_of};
use super::text::{counted, option};
use super::times;
use crate::client::Client;
use crate::node::exit::{self, Failure};
use crate::node::maintenance::undo::{self, Gap, Plan, Selection, UndoError};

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
/// see `quorate restore --prefix`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate undo app/db/host                              its last change
  quorate undo --prefix app/ --since 15m --by alice
  quorate undo --match '/registry/*/shop/*' --match /registry/namespaces/shop --since 15m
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
        self.cluster.run(async |client| {
            let mut selection = self.selection.resolve(client, selection).await?;
            let progress = Progress::waiting("reading the history".to_owned());
            let mut has_no_change = false;
            if self.takes_last_change(&keys) {
                match undo::last_change(client, &selection).await.map_err(|error| failure_of(error, &keys))? {
                    Some(last) => selection = last,
                    // The plan still tells whether the history is too short.
                    None => has_no_change = true,
                }
            }
            let show = |changes| progress.set(changes, format!("read {}", counted(changes, "change")));
            let mut plan = match undo::from_history(client, &selection, &show).await {
                Ok(plan) => plan,
                Err(error) => return Err(self.refusal(client, &keys, &selection, error).await),
            };
            drop(progress);
            if has_no_change || plan.is_empty() {
                return Err(self.no_such_change(&keys, &selection, &plan.gaps));
            }
            let rest = Selection { revisions: plan.revisions.clone(), ..selection.clone() };
            let mut whole = selection.clone();
            whole.revisions.extend(&plan.other_parts.revisions);
            let whole = self.command(&keys, &whole);
            let execution = Execution {
                client,
                keys: &keys,
                consent: self.consent,
                again: self.command(&keys, &rest),
                json: self.cluster.json,
                heading: heading(&plan),
                fields: json_fields(&plan, &whole),
                doubts: self.doubts(&keys, &plan, &whole),
                lacks: "the selection has no change of a key",
            };
            let written = execution.run(&mut plan).await?;
            self.conclude(&keys, &selection, &plan, written)
        })
    }

    fn takes_last_change(&self, keys: &Keys) -> bool {
        matches!(keys, Keys::One(_)) && !self.selection.has_filter()
    }

    fn command(&self, keys: &Keys, selection: &Selection) -> String {
        command_line("undo", words_of(keys, selection), &self.cluster)
    }

    fn verbose_history(&self, keys: &Keys) -> String {
        command_line("history", [keys.names(), vec!["--verbose".to_owned()]].concat(), &self.cluster)
    }

    /// Explains why there is no plan. If only some histories are too short, it names the command for the others.
    async fn refusal(
        &self,
        client: &Client,
        keys: &Keys,
        selection: &Selection,
        error: UndoError,
    ) -> Failure {
        let is_lost = matches!(error, UndoError::TimeLost { .. } | UndoError::RevisionLost { .. });
        let mut failure = failure_of(error, keys);
        if is_lost && let Ok(Some(rest)) = undo::remainder(client, selection).await {
            failure.message += &format!(
                ". To take back only the part in the other shards, run: {}",
                self.command(keys, &rest)
            );
        }
        failure
    }

    fn no_such_change(&self, keys: &Keys, selection: &Selection, gaps: &[Gap]) -> Failure {
        let since = selection.request.since_ms.map(|since_ms| format!(" since {}", times::text(since_ms)));
        let finding = if gaps.is_empty() {
            format!("the history has no such change{};", since.unwrap_or_default())
        } else {
            format!("the history may have lost the change: {}. For what it has,", keys.explain_gaps(gaps))
        };
        let history = command_line("history", keys.names(), &self.cluster);
        Failure::new(exit::REFUSED, format!("{finding} see `{history}`{}", keys.other_spellings()))
    }

    /// Returns the warnings about deleted keys that stay deleted. `whole` also selects the other parts.
    fn doubts(&self, keys: &Keys, plan: &Plan, whole: &str) -> Vec<String> {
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
                self.verbose_history(keys)
            ));
        }
        doubts
    }

    /// Says how to go on if the plan is probably not what the user has meant.
    fn conclude(&self, keys: &Keys, selection: &Selection, plan: &Plan, written: u64) -> Result<u8, Failure> {
        let history = self.verbose_history(keys);
        let is_one = matches!(keys, Keys::One(_));
        if self.takes_last_change(keys) && plan.counts.same > 0 {
            let text = format!(
                "all changes of the key that the history still has wrote the value that it has now; for an earlier \
                 value, {} and --overwrite",
                keys.backup_advice()
            );
            if !self.consent.dry_run {
                return Err(Failure::new(exit::REFUSED, text));
            }
            warn(text);
        } else if plan.counts.same > 0 && plan.came_and_went == 0 && plan.writes() == 0 && !self.cluster.json
        {
            note(format_args!(
                "{} the same value before the selected changes. To go back further, also select the change that \
                 wrote this value; see `{history}`",
                if is_one { "The key had" } else { "The keys that would not change had" }
            ));
        }
        if is_one && written + plan.counts.same + plan.already_restored == 0 && !self.consent.dry_run {
            let before =
                selection.revisions.iter().next().map(|(shard, it)| format!("{}:{}", shard.0, it.min - 1));
            let at = option("at", before.as_deref().unwrap_or("REVISION"));
            let text = format!(
                "the change was not taken back. `{history}` shows the revisions of the key, and `{}` reads its \
                 earlier value",
                command_line("get", [keys.names(), vec![at]].concat(), &self.cluster)
            );
            return Err(Failure::new(exit::REFUSED, text));
        }
        Ok(exit::OK)
    }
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

/// Returns the fields that only the result of `undo` has. `whole` also selects the other parts.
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
        "created_and_deleted": plan.came_and_went,
    })
}
