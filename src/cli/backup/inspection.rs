//! `check DIR/`: reads every backup of a directory, and every file of its archive.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use serde_json::{Value, json};

use super::archive::{self, lines};
use super::open_etcd_snapshot;
use super::place;
use crate::cli::output;
use crate::cli::progress::Progress;
use crate::cli::text::{Keep, counted, printable, size_text};
use crate::maintenance::archive::{ArchiveError, Checked, Line, check};
use crate::maintenance::backup::{self, BackupError};
use crate::maintenance::store::{self, Store};
use crate::node::exit::{self, Failure};

/// The result of checking one backup or one line of the archive.
struct Finding {
    text: String,
    value: Value,
    bad_files: u64,
}

pub(super) fn run(path: &Path, json: bool) -> Result<u8, Failure> {
    let store = store::open(path, &Arc::default())?;
    let mut files = match archive::line_of(path) {
        Some(_) => Vec::new(),
        None => place::backups(&*store, path)?,
    };
    files.sort();
    let explain = |error| archive::explain(error, path);
    let mut archive = archive::find(path)?.map_err(explain)?;
    let mut backups = Vec::new();
    for (name, _) in files {
        backups.extend(check_backup(&*store, &name, &path.join(&name))?);
    }
    let lines: Vec<_> =
        archive.lines.iter_mut().map(check_line).collect::<Result<_, _>>().map_err(explain)?;
    if backups.is_empty() && lines.is_empty() {
        return Err(Failure::new(
            exit::REFUSED,
            format!("{} has no backups; check the path", path.display()),
        ));
    }
    let all = || backups.iter().chain(&lines);
    let bad_files: u64 = all().map(|finding| finding.bad_files).sum();
    let mut text = Vec::from_iter(all().map(|finding| printable(&finding.text, Keep::Lines)));
    // If the cluster has been idle since its base, no other file refers to that base. Only this check notices its loss.
    let lacks_base = archive.lines.last().is_some_and(|line| line.index.bases().next().is_none());
    let is_shared = archive.is_shared();
    text.push(match bad_files {
        0 if is_shared => format!(
            "{}: two clusters have written to the archive at the same time, so a restore needs the name of a line; \
             move the line of the other cluster to a place of its own",
            path.display()
        ),
        0 if lacks_base => format!(
            "{}: the archive has no base; let `quorate backup --follow` run until it reports one",
            path.display()
        ),
        0 => format!("{}: all files are good", path.display()),
        _ => format!(
            "{}: {} cannot be used; put good copies in their place. The good backups, and the times after \
             `restores`, can still be restored",
            path.display(),
            counted(bad_files, "file")
        ),
    });
    let values = |findings: &[Finding]| findings.iter().map(|it| it.value.clone()).collect::<Value>();
    let value = json!({
        "good": bad_files == 0 && !lacks_base && !is_shared, "format": "directory", "backups": values(&backups),
        "lines": values(&lines), "notes": [],
    });
    output::print(json, text.join("\n"), &value)?;
    Ok(match bad_files {
        0 if lacks_base || is_shared => exit::REFUSED,
        0 => exit::OK,
        _ => exit::DAMAGED,
    })
}

/// Returns `None` if `--keep` has deleted the file since the listing.
fn check_backup(store: &dyn Store, name: &str, file: &Path) -> Result<Option<Finding>, Failure> {
    let waiting = Progress::waiting(format!("checking {}", file.display()));
    let from = store.read(name, 0).map_err(|error| BackupError::Io("read", error));
    let surveyed = from.and_then(backup::survey);
    drop(waiting);
    let (keys, problem) = match surveyed {
        Ok(contents) => (Some(contents.keys), None),
        Err(BackupError::Io(_, error)) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(BackupError::Io(_, error))
            if store.is_outage(&error) || error.kind() == ErrorKind::PermissionDenied =>
        {
            return Err(place::failure(store, "read", file, &error));
        }
        Err(error) => match open_etcd_snapshot(file) {
            Ok(Some(_)) => (None, None),
            _ => (None, Some(error.to_string())),
        },
    };
    let what = keys.map_or("a snapshot in etcd's format".to_owned(), |it| {
        format!("a backup with {}", counted(it, "key"))
    });
    Ok(Some(Finding {
        text: format!("{}: {}", file.display(), problem.clone().unwrap_or(format!("good; {what}"))),
        value: json!({"file": file.to_string_lossy(), "good": problem.is_none(), "keys": keys, "problem": problem}),
        bad_files: problem.is_some().into(),
    }))
}

fn check_line(line: &mut Line) -> Result<Finding, ArchiveError> {
    let progress = Progress::bar(format!("checking {}", line.name), 0);
    let Checked { bases, files, changes, damage } =
        check(line, &|done, all| progress.set_of(done, all, size_text(done)))?;
    drop(progress);
    let mut text: String = damage.iter().map(|damage| format!("{damage}\n")).collect();
    text += &format!(
        "{}: {} {}, and {} with {}\n{}",
        line.place(),
        if damage.is_empty() { "good;" } else { "damaged; it still has" },
        counted(bases, "base"),
        counted(files, "file"),
        counted(changes, "change"),
        lines::timeline(line)
    );
    let (_, mut value) = lines::describe(line)?;
    value["good"] = json!(damage.is_empty());
    value["changes"] = json!(changes);
    value["damage"] = damage.iter().map(|it| json!({"file": it.file, "problem": it.problem})).collect();
    Ok(Finding { text, value, bad_files: damage.len() as u64 })
}
