//! Shows the plan of `undo` or `restore --prefix`, asks for confirmation, and executes the plan.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};

use serde_json::{Value, json};

use super::difference::{quoted_pair, quoted_value};
use super::history::explain;
use super::output::{Output, note, print, warn};
use super::progress::Progress;
use super::selection::{Keys, gaps_text};
use super::signals::Signals;
use super::text::{Keep, age_text, counted, escape};
use super::times;
use crate::client::Client;
use crate::client::level::json_of_name;
use crate::logic::kv::quoted;
use crate::maintenance::undo::{Action, Kept, Plan, Step, Tally, UndoError, Writer, author};
use crate::node::exit::{self, Failure};

/// The number of lines of each kind that a plan shows, unless all are asked for.
const SHOWN_LINES: u64 = 40;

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

/// Explains why a plan cannot be made or finished.
pub(super) fn failure_of(error: UndoError, keys: &Keys) -> Failure {
    let from_backup = keys.backup_advice();
    let text = match error {
        UndoError::Cluster(error) => return explain(error).into(),
        UndoError::Spool(_) => return Failure::unavailable(error.to_string()),
        UndoError::Archive(_) | UndoError::Foreign => error.to_string(),
        UndoError::Holes(ref gaps) => {
            format!(
                "{error}: {}. Select only changes outside of that time, or {from_backup}",
                gaps_text(gaps)
            )
        }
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

/// The context in which `undo` or `restore --prefix` executes a plan.
pub(super) struct Execution<'a> {
    pub client: &'a Client,
    pub keys: &'a Keys,
    pub consent: Consent,
    /// The command that resumes the plan: it plans again, without the writes that are done.
    pub again: String,
    pub json: bool,
    /// What is selected, as the first line of the plan.
    pub heading: String,
    /// The fields of the JSON result that depend on the command, among them `selected`.
    pub fields: Value,
    /// The warnings that depend on the command.
    pub doubts: Vec<String>,
    /// The beginning of the warning about a prefix or pattern that selects nothing.
    pub lacks: &'static str,
}

impl Execution<'_> {
    /// Shows, confirms and executes the plan. Returns what was done.
    pub(super) async fn run(&self, plan: &mut Plan) -> Result<Tally, Failure> {
        self.show(plan)?;
        self.warnings(plan).iter().for_each(warn);
        if plan.writes() == 0 {
            return self.report(plan, &Tally::default(), "nothing to write");
        }
        if self.consent.dry_run {
            return self.report(plan, &Tally::default(), &format!("would {}", describe_action(plan)));
        }
        let can_ask = io::stdin().is_terminal() && io::stderr().is_terminal();
        if !self.consent.yes && !can_ask {
            let text = format!(
                "nothing was changed, because no terminal can confirm; to {}, add --yes",
                describe_action(plan)
            );
            return Err(Failure::new(exit::REFUSED, text));
        }
        let waiting = Progress::waiting("checking the plan".to_owned());
        let mut writer = Writer::prepare(self.client, plan).await.map_err(|error| {
            let Failure { code, message } = failure_of(error, self.keys);
            // Preparing the writer changes nothing, even if a request goes unanswered, so the outcome is known.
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
        if !self.consent.yes && !confirm(describe_action(plan)).await {
            return Err(Failure::new(exit::REFUSED, "nothing was changed"));
        }

        let all = plan.writes();
        let progress = Progress::bar("writing", all);
        let show = |done| progress.set(done, format!("{done} of {}", counted(all, "key")));
        let write = async { writer.run(plan, &show).await.map_err(|error| failure_of(error, self.keys)) };
        let outcome = Signals::listen()?.interruptible(write, || "interrupted").await;
        drop(progress);
        let tally = &writer.tally;
        if let Some(text) = tally.warning() {
            warn(text);
        }
        if let Err(Failure { code, message }) = outcome {
            // Discard the receipts: rerunning the command is safe whether or not the last write applied.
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

    /// Returns the reasons why a plan may not do all that the user expects.
    fn warnings(&self, plan: &Plan) -> Vec<String> {
        let mut warnings = Vec::new();
        if !plan.gaps.is_empty() {
            warnings.push(format!("the plan may be incomplete: {}", self.keys.explain_gaps(&plan.gaps)));
        }
        warnings.extend(self.doubts.iter().cloned());
        for keys in unmatched(plan) {
            warnings.push(format!("{} that `{keys}` names", self.lacks));
        }
        if plan.undated > 0 {
            warnings.push(format!(
                "the backup has no date, so {} may have expired since; each gets the time to live that it had then",
                counted(plan.undated, "key")
            ));
        }
        if plan.writes() == 0 && plan.counts.same == 0 && plan.already_restored == 0 {
            warnings.push("no key is restored, because each selected key is kept or left out".to_owned());
        }
        warnings
    }

    fn show(&self, plan: &mut Plan) -> Result<(), Failure> {
        let mut out = Output::new(self.json);
        let most = if self.consent.dry_run || self.json { u64::MAX } else { SHOWN_LINES };
        let mut counts = BTreeMap::<String, u64>::new();
        let unreadable = |error: io::Error| failure_of(error.into(), self.keys);
        let mut steps = plan.steps.items().map_err(unreadable)?;
        let mut replaced = plan.replaced.items().map_err(unreadable)?;
        let mut next_replaced = replaced.next().map_err(unreadable)?;
        let mut rows = Vec::new();
        if !self.json {
            out.line(&self.heading)?;
        }
        while let Some(step) = steps.next().map_err(unreadable)? {
            let present = next_replaced.take_if(|(key, _)| *key == step.key);
            if present.is_some() {
                next_replaced = replaced.next().map_err(unreadable)?;
            }
            // Lines for keys that are already restored would bury the keys that another writer has changed.
            if !self.json && matches!(step.action, Action::Keep(Kept::Restored(_))) {
                continue;
            }
            // A comparison of long values takes time, so it is only made for lines that are shown.
            let is_compared = !self.json && counts.get("restore").is_none_or(|count| *count < most);
            let present = present.as_ref().filter(|_| is_compared).map(|(_, value)| &value[..]);
            let [verb, key, detail] = cells_of(&step, present, matches!(self.keys, Keys::One(_)));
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
                (plan.already_restored, "already restored"),
                (counts.same, "that would not change"),
                (counts.expired, "expired"),
                (counts.leased, "with a lease, such as locks"),
                (counts.once, "of jobs with --once-per"),
                (counts.managed, "of machines or actors; only a restore of a whole backup brings those back"),
            ] {
                if count > 0 {
                    out.line(format_args!("left out: {} {why}", counted(count, "key")))?;
                }
            }
        }
        out.flush()
    }

    fn report(&self, plan: &Plan, tally: &Tally, text: &str) -> Result<Tally, Failure> {
        let mut object = self.fields.clone();
        object["selected"]["unmatched"] = unmatched(plan).into();
        object["plan"] = json!(plan.counts);
        object["written"] = tally.written.into();
        object["changed_meanwhile"] = tally.changed.into();
        object["incomplete"] = json!(plan.gaps);
        object["warnings"] = self.warnings(plan).into();
        object["unchecked"] = tally.unchecked.into();
        let mut text = text.to_owned();
        if plan.already_restored > 0 {
            text += &format!("; {} already restored", counted(plan.already_restored, "key"));
        }
        if plan.other_parts.keys > 0 {
            text += &format!(
                "; --revision leaves out {} in other shards",
                counted(plan.other_parts.keys, "deleted key")
            );
        }
        let doubt = match &plan.gaps[..] {
            [] => String::new(),
            [gap, ..] if gap.hole.is_some() => {
                "; this may be incomplete, because the archive lacks changes".into()
            }
            [gap] => format!("; this may be incomplete, because the history of {} is too short", gap.shard),
            gaps => format!(
                "; this may be incomplete, because the histories of {} shards are too short",
                gaps.len()
            ),
        };
        print(self.json, format_args!("{text}{doubt}"), &object)?;
        Ok(tally.clone())
    }
}

/// Returns the options that have selected no key.
fn unmatched(plan: &Plan) -> Vec<String> {
    plan.unmatched.iter().map(|pattern| Keys::Matching(vec![pattern.clone()]).names().join(" ")).collect()
}

fn print_rows(out: &mut Output, rows: &mut Vec<[String; 3]>) -> Result<(), Failure> {
    /// One long key must not push all values off the screen.
    const WIDEST: usize = 48;
    let width = rows.iter().map(|[_, key, _]| key.chars().count()).filter(|width| *width <= WIDEST).max();
    let width = width.unwrap_or(0);
    rows.drain(..)
        .try_for_each(|[verb, key, detail]| out.line(format!("{verb:7}  {key:width$}  {detail}").trim_end()))
}

/// Quotes the value to restore. Adds the current value if a single key is selected, or if either value is too long to
/// be shown whole.
fn value_text(value: &[u8], present: Option<&[u8]>, is_single: bool) -> String {
    let Some(present) = present else {
        return quoted_value(value) + if is_single { "  (now absent)" } else { "" };
    };
    let pair = quoted_pair(value, present);
    let [wanted, now] = &pair;
    if is_single || pair != [value, present].map(quoted_value) {
        format!("{wanted}  (now {now})")
    } else {
        quoted_value(value)
    }
}

fn cells_of(Step { key, action, .. }: &Step, present: Option<&[u8]>, is_single: bool) -> [String; 3] {
    let (verb, detail) = match action {
        Action::Restore { value, ttl_ms } => {
            let expiry = ttl_ms.map_or(String::new(), |ttl_ms| format!(", expires in {}", age_text(ttl_ms)));
            ("restore", value_text(value, present, is_single) + &expiry)
        }
        Action::Delete => {
            let now = present.filter(|_| is_single).map(|present| format!("(now {})", quoted_value(present)));
            ("delete", now.unwrap_or_default())
        }
        Action::Keep(Kept::ChangedLater(Some(label)) | Kept::Restored(Some(label))) if label.is_expiry => {
            ("keep", "expired later".to_owned())
        }
        Action::Keep(Kept::ChangedLater(label) | Kept::Restored(label)) => {
            ("keep", format!("changed later by {}", author(label.as_ref())))
        }
        Action::Keep(Kept::Unproven) => ("keep", "may have changed later; the archive has a gap".to_owned()),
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
        Action::Keep(kept) => {
            object["reason"] = detail.into();
            if matches!(kept, Kept::Restored(_)) {
                object["already_restored"] = true.into();
            }
        }
    }
    object
}

/// Says what a plan does, such as `restore 2 keys and delete 1 key`.
fn describe_action(plan: &Plan) -> String {
    let parts = [("restore", plan.counts.restore), ("delete", plan.counts.delete)];
    let parts = parts.into_iter().filter(|(_, count)| *count > 0);
    Vec::from_iter(parts.map(|(verb, count)| format!("{verb} {}", counted(count, "key")))).join(" and ")
}

/// Asks for confirmation on the terminal. Blocks another thread, so that the connections stay alive.
pub(super) async fn confirm(action: String) -> bool {
    let ask = move || {
        let (first, rest) = action.split_at(1);
        write!(io::stderr(), "{}{rest}? [y/N] ", first.to_uppercase()).ok()?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer).ok()?;
        Some(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
    };
    matches!(tokio::task::spawn_blocking(ask).await, Ok(Some(true)))
}
