//! Reads what a directory of backups contains, for `--list`, `--latest` and `--keep`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use serde_json::{Value, json};

use super::archive::{self, lines, word};
use super::{names, place, spared};
use crate::cli::cluster::ClusterArgs;
use crate::cli::progress::Progress;
use crate::cli::text::{Keep, aligned, counted, printable, shell_word, size_text};
use crate::cli::{output, times};
use crate::maintenance::archive::{ArchiveError, Line};
use crate::maintenance::backup::falls::Sequel;
use crate::maintenance::backup::series::{self, Entry, Label, Totals};
use crate::maintenance::backup::{BackupError, falls, trailer, unix_ms_of};
use crate::maintenance::store::{self, Store};
use crate::node::exit::{self, Failure};

/// The number of files that are read at the same time. In a bucket, each takes a round trip.
const READERS: usize = 8;

/// A file with the `.backup` extension in a backup directory.
pub(super) struct Found {
    pub name: String,
    size: u64,
    /// The date in the file name, in Unix seconds. A manually named backup has no date, and belongs to no series.
    pub date: Option<u64>,
    /// The totals and the label of the backup, or the error from reading them.
    pub contents: Result<(Totals, Option<Label>), String>,
    /// Whether `contents` is an error because the store did not answer.
    pub had_outage: bool,
}

/// Returns the backups in a directory, sorted by name. A file that cannot be read is no error, unless the store does
/// not answer for any file.
pub(super) fn read(store: &dyn Store, directory: &Path) -> Result<Vec<Found>, Failure> {
    let progress = Progress::waiting(format!("listing {}", directory.display()));
    let files = place::backups(store, directory)?;
    let next = AtomicUsize::new(0);
    // Requests to an unresponsive store are slow to fail, so stop reading after the first such failure.
    let outage = OnceLock::new();
    let describe = |(name, size): &(String, u64)| {
        let path = directory.join(name);
        let described =
            outage.get().is_none().then(|| trailer::describe(*size, |offset| store.read(name, offset)));
        let (contents, had_outage) = match described {
            Some(Err(BackupError::Io(_, error))) if store.is_outage(&error) => {
                outage.get_or_init(|| place::failure(store, "read", &path, &error));
                (Err(format!("cannot read it: {error}")), true)
            }
            Some(described) => (described.map_err(|error| error.to_string()), false),
            None => (Err("it was not read, because the store did not answer".to_owned()), true),
        };
        Found { name: name.clone(), size: *size, date: names::date(name), contents, had_outage }
    };
    let read_some =
        || iter::from_fn(|| files.get(next.fetch_add(1, Ordering::Relaxed))).map(describe).collect();
    let shares: Vec<Vec<Found>> = std::thread::scope(|scope| {
        let readers: Vec<_> = (0..READERS.min(files.len())).map(|_| scope.spawn(read_some)).collect();
        readers.into_iter().map(|reader| reader.join().expect("it does not panic")).collect()
    });
    drop(progress);
    let mut found: Vec<Found> = shares.into_iter().flatten().collect();
    found.sort_by(|a, b| a.name.cmp(&b.name));
    match outage.into_inner() {
        Some(failure) if found.iter().all(|found| found.had_outage) => Err(failure),
        _ => Ok(found),
    }
}

/// Returns the name and the error of each dated backup that could not be read.
pub(super) fn unreadable(found: &[Found]) -> impl Iterator<Item = (&str, &String)> {
    let dated = found.iter().filter(|found| found.date.is_some());
    dated.filter_map(|found| Some((found.name.as_str(), found.contents.as_ref().err()?)))
}

/// Returns the dated, readable backups, which are the input of the `series` module.
pub(super) fn entries(found: &[Found]) -> Vec<Entry> {
    let entry = |found: &Found| {
        let (totals, label) = found.contents.clone().ok()?;
        Some(Entry { name: found.name.clone(), date: found.date?, totals, label })
    };
    found.iter().filter_map(entry).collect()
}

/// Returns the entry of one backup in a directory, whatever its name is, unless it cannot be read or has no date.
pub(super) fn entry_of(store: &dyn Store, directory: &Path, file: &Path) -> Result<Option<Entry>, Failure> {
    let files = store::files(store).map_err(|error| place::failure(store, "list", directory, &error))?;
    let entry = files.into_iter().find(|(name, _)| file.file_name() == Some(name.as_ref())).and_then(
        |(name, size)| {
            let (totals, label) = trailer::describe(size, |offset| store.read(&name, offset)).ok()?;
            let date = names::date(&name).or_else(|| Some(unix_ms_of(store.read(&name, 0).ok()?)? / 1000))?;
            Some(Entry { name, date, totals, label })
        },
    );
    Ok(entry)
}

/// Prints the backups of a directory, and the lines of its archive.
pub(super) fn list(directory: &Path, json: bool) -> Result<u8, Failure> {
    let found = match archive::line_of(directory) {
        Some(_) => Vec::new(),
        None => read(&*store::open(directory, &Arc::default())?, directory)?,
    };
    let described = archive::find(directory)?
        .and_then(|archive| archive.lines.iter().map(lines::describe).collect::<Result<Vec<_>, _>>());
    let mut warnings = Vec::new();
    let (mut texts, lines): (Vec<_>, Vec<_>) = match described {
        // Credentials that predate archives may grant access only to the backups.
        Err(ArchiveError::Store { action, file, error }) if error.kind() == ErrorKind::PermissionDenied => {
            warnings.push(format!("an archive would not be shown: cannot {action} {file}: {error}"));
            Default::default()
        }
        described => described.map_err(|error| archive::explain(error, directory))?.into_iter().unzip(),
    };
    super::print_warnings(&warnings);
    let rows = rows(&found);
    let objects = rows.iter().map(|Row { found, series, spared }| {
        let totals = found.contents.as_ref().ok().map(|(totals, _)| totals);
        json!({
            "name": found.name, "file": directory.join(&found.name).to_string_lossy(), "bytes": found.size,
            "time": found.date.map(|date| times::exact(date * 1000)), "series": series,
            "cluster": totals.map(|it| &it.cluster), "keys": totals.map(|it| it.keys),
            "error": found.contents.as_ref().err(), "spared": spared.is_some(),
        })
    });
    if !rows.is_empty() {
        texts.insert(0, table(&rows));
    }
    if texts.is_empty() {
        texts.push(format!("{} has no backups", directory.display()));
    }
    let value = json!({"backups": objects.collect::<Value>(), "lines": lines, "warnings": warnings});
    output::print(json, texts.join("\n\n"), &value)
}

/// Returns the error for an option that needs an archive where there is none. The message lists the backups that the
/// user can choose instead.
pub(super) fn without_archive(directory: &Path, option: &str) -> Failure {
    let backups = match store::open(directory, &Arc::default()).and_then(|store| read(&*store, directory)) {
        Ok(found) if found.is_empty() => "It has no backups either; check the path".to_owned(),
        Ok(found) => format!("Name one of its backups instead:\n{}", table_of(&found, |_| true)),
        Err(failure) => return failure,
    };
    let text = format!(
        "{} has no archive, which {option} needs and `quorate backup --follow` writes. {backups}",
        directory.display()
    );
    Failure::new(exit::REFUSED, text)
}

/// Returns a table of some of the backups.
pub(super) fn table_of(found: &[Found], is_shown: impl Fn(&Found) -> bool) -> String {
    table(&Vec::from_iter(rows(found).into_iter().filter(|row| is_shown(row.found))))
}

/// A backup in a list.
struct Row<'a> {
    found: &'a Found,
    /// The number of its series.
    series: Option<usize>,
    /// Why `--keep` spares the backup, if it does.
    spared: Option<String>,
}

fn rows(found: &[Found]) -> Vec<Row<'_>> {
    let entries = entries(found);
    let mut numbers = BTreeMap::new();
    for (number, series) in (1..).zip(series::all(&entries)) {
        numbers.extend(series.into_iter().map(|entry| (&entry.name, number)));
    }
    let falls = series::all_falls(&entries);
    let mut reasons: BTreeMap<_, _> =
        spared::reasons(&falls).map(|(entry, why)| (&entry.name, why)).collect();
    let rows = found.iter().map(|found| Row {
        found,
        series: numbers.get(&found.name).copied(),
        spared: reasons.remove(&found.name),
    });
    rows.collect()
}

fn table(rows: &[Row<'_>]) -> String {
    let mut table = vec![["DATE", "CLUSTER", "SERIES", "KEYS", "SIZE", "FILE"].map(str::to_owned)];
    let mut notes = Vec::new();
    for Row { found, series, spared } in rows {
        let totals = found.contents.as_ref().ok().map(|(totals, _)| totals);
        let name = printable(&found.name, Keep::Nothing);
        let cells = [
            found.date.map(|date| times::text(date * 1000)),
            totals.map(|totals| printable(&totals.cluster, Keep::Nothing)),
            series.map(|number| number.to_string()),
            totals.map(|totals| totals.keys.to_string()),
            Some(size_text(found.size)),
            Some(name.clone()),
        ];
        table.push(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
        notes.extend(found.contents.as_ref().err().map(|error| format!("\n{name}: {error}")));
        notes.extend(spared.as_ref().map(|reason| format!("\n{name} is spared: {reason}")));
    }
    aligned(&table) + &notes.concat()
}

/// The latest backup of a directory, or the line of its archive that a command has chosen.
pub(super) struct Latest {
    pub file: PathBuf,
    /// Reasons why the user may want a different backup or line.
    pub warnings: Vec<String>,
    /// Remarks on the choice, such as a fall in the number of keys from which the cluster has recovered.
    pub notes: Vec<String>,
    /// The backups that were spared because the number of keys fell, as a JSON list.
    pub spared: Value,
}

impl Latest {
    /// Describes the choice of `line` from an archive that has `lines` lines.
    pub(super) fn of_line(directory: &Path, line: &Line, lines: usize) -> Latest {
        let others = (lines > 1).then(|| {
            format!(
                "the archive also has {}, from before or after a cluster was restored or founded again; `quorate \
                 backup {} --list` shows their periods",
                counted(lines as u64 - 1, "other line"),
                word(directory)
            )
        });
        Latest {
            file: line.place().into(),
            warnings: Vec::from_iter(others),
            notes: Vec::new(),
            spared: json!([]),
        }
    }

    pub(super) fn new(
        directory: &Path,
        found: &[Found],
        entries: &[Entry],
        latest: &Entry,
        cluster: Option<&ClusterArgs>,
    ) -> Latest {
        let history = series::history_of(entries, &latest.name);
        let (falls, _) = falls::find(&history);
        let mut warnings = spared::warnings(directory, &falls, latest, cluster);
        let risen = falls.iter().filter(|fall| fall.sequel == Sequel::Risen);
        let notes = risen.map(|fall| spared::risen(directory, fall)).collect();
        for ahead in
            history.iter().filter(|entry| entry.is_behind() && !latest.totals.is_later_than(&entry.totals))
        {
            let file = directory.join(&ahead.name);
            warnings
                .push(format!("the stale {} is newer in some shards, and older in others", file.display()));
        }
        warnings.extend(unreadable(found).map(|(name, error)| {
            format!("the older {name} was not compared with the latest backup: {error}")
        }));
        Latest {
            file: directory.join(&latest.name),
            warnings,
            notes,
            spared: spared::files(directory, &falls),
        }
    }
}

/// Returns the latest backup of a directory. Fails if that is ambiguous, so that the user must choose.
pub(super) fn latest(directory: &Path, cluster: Option<&ClusterArgs>) -> Result<Latest, Failure> {
    let found = read(&*store::open(directory, &Arc::default())?, directory)?;
    let entries = entries(&found);
    let candidates = series::candidates(&entries);
    let newest = candidates.last().map_or(0, |entry| entry.date);
    let is_unreadable = |found: &Found| found.contents.is_err() && found.date > Some(newest);
    let all = series::all(&entries);
    let oldest_of_series = all.last().and_then(|series| series.iter().map(|entry| entry.date).min());
    let is_undelivered =
        |found: &Found| found.had_outage && found.date.is_some() && found.date < oldest_of_series;
    let why = match &candidates[..] {
        _ if found.iter().any(is_unreadable) => "the newest file cannot be read",
        // A file that the store failed to deliver may be the last backup of another series.
        _ if found.iter().any(is_undelivered) => "the store does not deliver all files",
        [only] => return Ok(Latest::new(directory, &found, &entries, only, cluster)),
        [] => "no backup has a name of the form quorate-TIME.backup",
        _ => {
            "the newest is not known to replace the others, as after a cluster was founded again or lost its keys"
        }
    };
    let place = directory.display();
    if found.is_empty() {
        return Err(Failure::new(exit::REFUSED, format!("{place} has no backups; check the path")));
    }
    let mut choices = rows(&found);
    if !candidates.is_empty() {
        choices.retain(|Row { found, spared, .. }| {
            let is_candidate = spared.is_some() || candidates.iter().any(|it| it.name == found.name);
            is_candidate || is_unreadable(found) || is_undelivered(found)
        });
    }
    // Nothing shows that a cluster has its keys back, so only the user can resolve the ambiguity.
    let remedy = match candidates[..] {
        [_, .., last] => format!(
            " If {} has all the data that you need, move the backups of the other series to another directory, and \
             --latest works again.",
            last.name
        ),
        _ => String::new(),
    };
    let text = format!(
        "the latest backup in {place} is not clear: {why}. Name one of these files instead of --latest:\n{}\n\
         `quorate backup {} --list` shows all backups.{remedy}",
        table(&choices),
        shell_word(&place.to_string())
    );
    let had_outage = choices.iter().any(|row| row.found.had_outage);
    Err(Failure::new(if had_outage { exit::UNAVAILABLE } else { exit::REFUSED }, text))
}
