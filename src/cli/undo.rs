//! undo: takes changes of keys back.

use bytes::Bytes;
use serde_json::{Value, json};

use super::cluster::ClusterArgs;
use super::execution::{Consent, Execution, failure_of};
use super::output::{note, warn};
use super::progress::Progress;
use super::selection::{Keys, SelectionArgs, command_line, words_of};
use super::text::counted;
use super::times;
use crate::node::exit::{self, Failure};
use crate::node::maintenance::undo::{self, Plan, Selection};

/// The number of authors that a plan names.
const SHOWN_AUTHORS: usize = 5;

/// Take changes of keys back, while the applications keep running.
///
/// Selects changes as `quorate history` does, and takes back those at the end of each key's history. A key stays as it
/// is if a later change is not selected, also one that is made while the command runs. With only a KEY, it takes back
/// the last change of that key, and skips writes that only repeated its value.
///
/// The command shows what it has selected and its plan, and writes only after a confirmation or with --yes. It warns if
/// the history of a shard may have lost a part of the selection. A plan that fits into one transaction is atomic. An
/// undo is an ordinary write, so it can be undone. With a KEY, the exit code is 1 if that key has to stay as it is.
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
            if self.takes_last_change(&keys) {
                let last =
                    undo::last_change(client, &selection).await.map_err(|error| failure_of(error, &keys))?;
                selection = last.ok_or_else(|| self.no_such_change(&keys, &selection))?;
            }
            let show = |changes| progress.set(changes, format!("read {}", counted(changes, "change")));
            let planned = undo::from_history(client, &selection, &show).await;
            let mut plan = planned.map_err(|error| failure_of(error, &keys))?;
            drop(progress);
            if plan.is_empty() {
                if !plan.gaps.is_empty() {
                    warn(format_args!("earlier changes may be missing: {}", keys.explain_gaps(&plan.gaps)));
                }
                return Err(self.no_such_change(&keys, &selection));
            }
            let rest = Selection { revisions: plan.revisions.clone(), ..selection };
            let execution = Execution {
                client,
                keys: &keys,
                consent: self.consent,
                again: command_line("undo", words_of(&keys, &rest), &self.cluster),
                json: self.cluster.json,
                heading: heading(&plan),
                selected: json_of_selected(&plan),
                lacks: "the selection has no change of a key",
            };
            let written = execution.run(&mut plan).await?;
            self.conclude(&keys, &plan, written)
        })
    }

    fn takes_last_change(&self, keys: &Keys) -> bool {
        matches!(keys, Keys::One(_)) && !self.selection.has_filter()
    }

    fn no_such_change(&self, keys: &Keys, selection: &Selection) -> Failure {
        let since = selection.request.since_ms.map(|since_ms| format!(" since {}", times::text(since_ms)));
        let text = format!(
            "the history has no such change{}; see `{}`{}",
            since.unwrap_or_default(),
            command_line("history", keys.names(), &self.cluster),
            keys.other_spellings()
        );
        Failure::new(exit::REFUSED, text)
    }

    /// Says how to go on if the plan is probably not what the user has meant.
    fn conclude(&self, keys: &Keys, plan: &Plan, written: u64) -> Result<u8, Failure> {
        let words = [keys.names(), vec!["--verbose".to_owned()]].concat();
        let history = command_line("history", words, &self.cluster);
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
        } else if plan.came_and_went > 0 && !self.cluster.json {
            note(format_args!(
                "A key that was created and then deleted within the selection stays absent. To take back only the \
                 deletion, select it with --revision or a later --since; see `{history}`"
            ));
        } else if plan.counts.same > 0 && plan.writes() == 0 && !self.cluster.json {
            note(format_args!(
                "{} the same value before the selected changes. To go back further, also select the change that \
                 wrote this value; see `{history}`",
                if is_one { "The key had" } else { "The keys that would not change had" }
            ));
        }
        if is_one && written == 0 && plan.counts.same == 0 && !self.consent.dry_run {
            let text = format!(
                "the change was not taken back. `{history}` shows the revisions of the key, and `quorate get --at` \
                 reads an earlier value"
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

fn json_of_selected(plan: &Plan) -> Value {
    let summary = &plan.summary;
    let authors = summary.authors();
    let shown =
        authors.iter().take(SHOWN_AUTHORS).map(|(name, count)| json!({"name": name, "changes": count}));
    json!({
        "changes": summary.changes, "keys": plan.keys(),
        "first_time": summary.times_ms.map(|(first_ms, _)| times::instant(first_ms)),
        "last_time": summary.times_ms.map(|(_, last_ms)| times::instant(last_ms)),
        "by": Vec::from_iter(shown), "authors": authors.len(),
    })
}
