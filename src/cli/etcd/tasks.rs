//! The tasks around a swap. Each is a word before etcd's flags, so that it finds the files as the member does.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::given::Given;
use super::translate::places_of;
use super::unit::{Unit, purge_warning};
use super::{dry_run, print_text};
use crate::cli::output;
use crate::maintenance::{export, takeover};
use crate::node::exit::Failure;

pub(super) enum Task {
    /// With a snapshot to check instead of the data directory.
    DryRun(Option<PathBuf>),
    CleanUp,
    Export(PathBuf),
}

impl Task {
    /// Returns the task that the first words name, and the flags after them.
    pub(super) fn split(words: &[String]) -> Result<(Option<Task>, &[String]), Failure> {
        let file = words.get(1).filter(|word| !word.starts_with('-')).map(PathBuf::from);
        let (task, length) = match (words.first().map(String::as_str), file) {
            (Some("dry-run"), None) => (Task::DryRun(None), 1),
            (Some("dry-run"), file) => (Task::DryRun(file), 2),
            (Some("clean-up"), _) => (Task::CleanUp, 1),
            (Some("export"), Some(file)) => (Task::Export(file), 2),
            (Some("export"), None) => {
                return Err(Failure::usage("name the file to write: etcd export FILE --data-dir DIR"));
            }
            _ => return Ok((None, words)),
        };
        Ok((Some(task), &words[length..]))
    }

    /// Returns the arguments for this task, with absolute paths so that they work in any directory.
    fn words(&self) -> Vec<OsString> {
        let absolute = |file: &Path| std::path::absolute(file).unwrap_or_else(|_| file.to_owned()).into();
        match self {
            Task::DryRun(None) => vec!["dry-run".into()],
            Task::DryRun(Some(file)) => vec!["dry-run".into(), absolute(file)],
            Task::CleanUp => vec!["clean-up".into()],
            Task::Export(file) => vec!["export".into(), absolute(file)],
        }
    }

    pub(super) fn run(self, given: Given) -> Result<u8, Failure> {
        let unit = match self {
            // A snapshot may be unrelated to this machine, and can be checked without the systemd unit.
            Task::DryRun(Some(_)) if given.effective().next().is_none() => None,
            Task::DryRun(Some(_)) => Unit::completing(&given).unwrap_or(None),
            _ => Unit::completing(&given)?,
        };
        if let Some(unit) = unit {
            return Err(unit.run(self.words()));
        }
        let places = places_of(&given)?;
        match self {
            Task::DryRun(snapshot) => report(dry_run::run(given, &places, snapshot.as_deref())),
            Task::CleanUp => {
                let had_files = takeover::clean_up(&places)?;
                purge_warning(&places.data_dir).into_iter().for_each(output::warn);
                let done = if had_files { "deleted the" } else { "found no" };
                print_text(&format!("{done} files of etcd in {}", places.data_dir.display()))
            }
            Task::Export(file) => {
                let (last, revision) = export::export(&places.own_dir, &file)?;
                print_text(&format!(
                    "wrote {} at revision {revision}, up to term {} and entry {}. If members differ, restore the file \
                     with the highest term, and among those the highest entry. The revision does not tell which has \
                     all acknowledged writes",
                    file.display(),
                    last.term,
                    last.index
                ))
            }
        }
    }
}

/// Prints what a dry run finds. The exit code is that of the first refusal.
fn report(dry_run::Report { mut lines, refusals }: dry_run::Report) -> Result<u8, Failure> {
    let reasons = refusals.iter().flat_map(|refusal| refusal.message.lines());
    lines.extend(reasons.map(|reason| format!("refused: {reason}")));
    let outcome = if refusals.is_empty() { "can" } else { "cannot" };
    lines.push(format!("Quorate {outcome} take over. Nothing was changed."));
    let success = print_text(&lines.join("\n"))?;
    Ok(refusals.first().map_or(success, |refusal| refusal.code))
}
