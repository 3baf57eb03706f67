//! Takes a backup, verifies it, and records it in the cluster.

use std::cell::Cell;
use std::io::{self, BufWriter, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::json;

use super::directory::Found;
use super::housekeeping::{Housekeeping, Outcome};
use super::{contents, directory, names, place, spared, warn};
use crate::cli::cluster::ClusterArgs;
use crate::cli::output;
use crate::cli::progress::Progress;
use crate::cli::signals::Signals;
use crate::cli::text::counted;
use crate::client::Client;
use crate::maintenance::backup::series::{self, Entry, Label, Taking, Totals};
use crate::maintenance::backup::{self, BackupError, MAX_ATTEMPTS, Target, record, trailer};
use crate::maintenance::load::Summary;
use crate::maintenance::origin::Origin;
use crate::maintenance::publish::name_is_taken;
use crate::maintenance::store::{self, Interruptible, ROOT, Store, is_url};
use crate::mapreduce::task::Control;
use crate::messages::client::Consistency;
use crate::node::exit::{self, Failure};

const INTERRUPTED: &str = "interrupted; no backup was verified, and none was deleted";
/// The number of names that a backup tries, if other commands write to its directory at the same time.
const MAX_NAMES: usize = 20;
/// What other tools take as a subcommand in the place of the file.
const VERBS: [&str; 7] = ["check", "create", "list", "ls", "restore", "status", "verify"];

/// Writes a backup to standard output. It cannot be read back, so it does not count as verified.
pub(super) fn to_stdout(consistency: Consistency, cluster: &ClusterArgs) -> Result<u8, Failure> {
    let progress = Progress::bar("saving", 0);
    let report = |keys: u64, all: u64| progress.set_of(keys, all, format!("{keys} keys"));
    crate::cli::output::make_private();
    let mut out = Target::Stream(Box::new(BufWriter::new(io::stdout())));
    let saved = cluster.run(async |client| {
        let client = client.with_consistency(consistency);
        Ok(backup::save_with_summary(&client, &mut out, Some(SystemTime::now()), &report).await?)
    })?;
    drop(progress);
    warn(&saved);
    Ok(exit::OK)
}

pub(super) fn to_file(file: &Path, consistency: Consistency, cluster: &ClusterArgs) -> Result<u8, Failure> {
    if let Some(word) = file.to_str().filter(|name| VERBS.contains(name) && !file.exists()) {
        return Err(Failure::usage(format!(
            "`quorate backup` takes the name of a file, and no subcommand; see `quorate backup DIR/ --list`, `quorate \
             check` and `quorate restore`. For a file of this name, write ./{word}"
        )));
    }
    let control = Arc::default();
    let store = store::open(file, &control)?;
    let earlier_size = store.check_file().map_err(|error| place::cannot_create(&*store, file, &error))?;
    // An empty file has nothing to lose, and `mktemp` makes one.
    let earlier =
        earlier_size.filter(|size| *size > 0).map(|size| describe(&*store, file, size)).transpose()?;
    let place = BackupLocation::Named { earlier: earlier.as_ref() };
    let run = Run { store: &*store, control, name: ROOT, file, date: SystemTime::now(), place };
    let saved = run.execute(consistency, cluster)?;
    let Saved { summary, .. } =
        saved.ok_or_else(|| run.failure(BackupError::Io("write", name_is_taken())))?;
    warn(&summary);
    let mut text = format!("saved {} to {}", contents(&summary), file.display());
    let mut value = to_json(&summary, file);
    if earlier_size.is_some() && is_url(file) {
        text += "\nreplaced the earlier object of that name; to keep each backup, end the URL with a slash";
        value["replaced"] = json!(true);
    }
    output::print(cluster.json, text, &value)
}

/// Returns the totals of the backup that a new one would replace. Fails if the file is something else.
fn describe(store: &dyn Store, file: &Path, size: u64) -> Result<Totals, Failure> {
    match trailer::describe(size, |offset| store.read(ROOT, offset)) {
        Ok((totals, _)) => Ok(totals),
        Err(BackupError::Io(action, error)) => Err(place::failure(store, action, file, &error)),
        Err(_) => Err(Failure::new(
            exit::REFUSED,
            format!(
                "{} exists and is not a complete backup, so it was not replaced; choose another name, or move it",
                file.display()
            ),
        )),
    }
}

pub(super) fn to_directory(
    path: &Path,
    keep: Option<usize>,
    consistency: Consistency,
    cluster: &ClusterArgs,
) -> Result<u8, Failure> {
    let control: Arc<Control> = Arc::default();
    let store = store::open(path, &control)?;
    let _lock = place::claim(&*store, path)?;
    let mut date = 0;
    for _ in 0..MAX_NAMES {
        // The earlier backups are needed only for deleting, so a failure to read them does not stop the new one.
        let found = match directory::read(&*store, path) {
            // Some servers would create a mistyped bucket at the first write.
            Err(failure) if failure.code == exit::USAGE => return Err(failure),
            found => found,
        };
        let earlier = found.as_deref().unwrap_or_default();
        date = free_date(earlier, date + 1);
        let name = names::of(date);
        let file = path.join(&name);
        let mut entries = directory::entries(earlier);
        let has_unreadable = directory::unreadable(earlier).next().is_some();
        let place = BackupLocation::Dated { others: found.is_ok().then_some(&entries), has_unreadable };
        let time = UNIX_EPOCH + Duration::from_secs(date);
        let run =
            Run { store: &*store, control: control.clone(), name: &name, file: &file, date: time, place };
        let Some(Saved { summary, totals, label }) = run.execute(consistency, cluster)? else { continue };
        entries.push(Entry { name, date, totals, label });
        let housekeeping =
            Housekeeping { store: &*store, control: &control, cluster, directory: path, file: &file, keep };
        let mut summary = summary;
        let outcome = housekeeping.run(&found, &entries, &mut summary.warnings);
        warn(&summary);
        let Outcome { deleted, falls } = outcome?;
        let mut lines = vec![format!("saved {} to {}", contents(&summary), file.display())];
        lines.push(format!("verified {}", file.display()));
        lines.extend(deleted.iter().map(|old| format!("deleted {}", old.display())));
        for (entry, reason) in spared::reasons(&falls) {
            lines.push(format!("spared {}: {reason}", path.join(&entry.name).display()));
        }
        let mut value = to_json(&summary, &file);
        value["spared"] = spared::files(path, &falls);
        value["deleted"] = deleted.iter().map(|old| old.to_string_lossy()).collect();
        return output::print(cluster.json, lines.join("\n"), &value);
    }
    let text = format!(
        "other commands have taken all {MAX_NAMES} names that this backup tried in {}; give each cluster its own path",
        path.display()
    );
    Err(Failure::new(exit::REFUSED, text))
}

/// Returns the date for the name of a new backup.
fn free_date(found: &[Found], earliest: u64) -> u64 {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    // Backups within the same second take the following seconds, so that their names still sort by time.
    let recent = found.iter().filter_map(|found| found.date).filter(|date| (now..now + 60).contains(date));
    let after = recent.max().map_or(now, |date| date + 1).max(earliest);
    (after..).find(|date| found.iter().all(|it| it.date != Some(*date))).expect("the list is finite")
}

fn to_json(summary: &Summary, file: &Path) -> serde_json::Value {
    let Summary { keys, users, warnings } = summary;
    json!({"keys": keys, "users": users, "warnings": warnings, "file": file.to_string_lossy()})
}

/// A backup to a file or object, which is verified by reading it back.
struct Run<'a> {
    store: &'a dyn Store,
    /// Cancelled by a signal, which interrupts the work that blocks the thread.
    control: Arc<Control>,
    /// The path of `file` in the store.
    name: &'a str,
    file: &'a Path,
    date: SystemTime,
    place: BackupLocation<'a>,
}

enum BackupLocation<'a> {
    /// The user chose the file name. `earlier` describes the existing backup of that name, which only a backup of the
    /// same cluster may replace.
    Named { earlier: Option<&'a Totals> },
    /// The file is named after its date. `others` are the directory's other backups. If they could not be listed, the
    /// new backup gets no label, and so supersedes none of them. The next backup can adopt it into its series.
    Dated { others: Option<&'a [Entry]>, has_unreadable: bool },
}

struct Saved {
    summary: Summary,
    totals: Totals,
    label: Option<Label>,
}

impl Run<'_> {
    /// Returns `None` if the backup of another command has taken the name.
    fn execute(&self, consistency: Consistency, cluster: &ClusterArgs) -> Result<Option<Saved>, Failure> {
        cluster.run(async |client| {
            let mut signals = Signals::listen()?;
            cancel_at_signal(self.control.clone())?;
            let client = client.with_consistency(consistency);
            let saved = match signals.interruptible(self.save(&client), || INTERRUPTED).await {
                Err(_) if self.control.is_cancelled() => Err(Failure::new(exit::INTERRUPTED, INTERRUPTED)),
                saved => saved,
            };
            let Some(mut saved) = saved? else { return Ok(None) };
            // A stale backup may lack writes of any age.
            if consistency != Consistency::Stale
                && let Err(error) = record::note(&client, self.date).await
            {
                let text = format!("the backup is verified, but `quorate status` may not show it: {error}");
                saved.summary.warnings.push(text);
            }
            Ok(Some(saved))
        })
    }

    async fn save(&self, client: &Client) -> Result<Option<Saved>, Failure> {
        for attempt in 1.. {
            let has_earlier = matches!(self.place, BackupLocation::Named { earlier: Some(_) });
            let created = self.store.create(self.name, has_earlier);
            let (mut out, draft) =
                created.map_err(|error| place::cannot_create(self.store, self.file, &error))?;
            let progress = Progress::bar("saving", 0);
            let has_keys = Cell::new(false);
            let report = |keys: u64, all: u64| {
                has_keys.set(keys > 0);
                progress.set_of(keys, all, format!("{keys} keys"));
            };
            // An upload cannot be truncated, so it starts again if its replica fails.
            let can_repeat = matches!(out, Target::Stream(_)) && attempt < MAX_ATTEMPTS;
            let saved = match self.write(client, &mut out, &report).await {
                Err(BackupError::Cluster(_)) if can_repeat && has_keys.get() => continue,
                saved => saved.map_err(|error| self.failure(error))?,
            };
            drop((out, progress));
            self.check_replacement(&saved.totals)?;
            let _waiting = Progress::waiting(format!("verifying {}", self.file.display()));
            let verify =
                |stored: &mut dyn Read| backup::verify(Interruptible(stored, &self.control)).map(drop);
            return match draft.publish(matches!(self.place, BackupLocation::Named { .. }), &verify) {
                Ok(()) => Ok(Some(saved)),
                Err(BackupError::Io(_, error)) if error.kind() == io::ErrorKind::AlreadyExists => Ok(None),
                Err(error) => Err(self.failure(error)),
            };
        }
        unreachable!("the last attempt returns")
    }

    /// Refuses to replace what may be the only backup of a lost cluster, or of deleted keys.
    fn check_replacement(&self, totals: &Totals) -> Result<(), Failure> {
        let BackupLocation::Named { earlier: Some(earlier) } = self.place else { return Ok(()) };
        let why = if earlier.keys > 0 && !totals.is_later_than(earlier) {
            " of another cluster, or from before this one was founded again"
        } else if earlier.permanent_keys > 0 && totals.keys == 0 {
            ", and the cluster is now empty"
        } else {
            return Ok(());
        };
        let text = format!(
            "{0} is a backup with {1}{why}, so it was not replaced; restore it if this cluster lacks data. To back up \
             nevertheless, move it away, or name a directory, such as {0}-backups/",
            self.file.display(),
            counted(earlier.keys, "key"),
        );
        Err(Failure::new(exit::REFUSED, text))
    }

    async fn write(
        &self,
        client: &Client,
        out: &mut Target,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Saved, BackupError> {
        let origin = Origin::of(client, &client.await_cluster().await?).await?;
        let (summary, totals) =
            backup::save_with_totals(client, out, Some(self.date), &origin, progress).await?;
        let date = self.date.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let label = match self.place {
            BackupLocation::Dated { others: Some(others), has_unreadable } => {
                let taking = Taking { origin, is_stale: client.reads_stale(), has_unreadable };
                Some(series::label(others, &taking, &totals, date))
            }
            BackupLocation::Dated { others: None, .. } | BackupLocation::Named { .. } => None,
        };
        trailer::append(out, &totals, label.as_ref())?;
        Ok(Saved { summary, totals, label })
    }

    fn failure(&self, error: BackupError) -> Failure {
        match error {
            BackupError::Io(action, error) => place::failure(self.store, action, self.file, &error),
            BackupError::Damaged(why) => Failure::damaged(format!(
                "{} is damaged when it is read back: {why}; check its storage. No earlier backup was deleted",
                self.file.display(),
            )),
            error => error.into(),
        }
    }
}

/// Cancels `control` when a signal arrives. This needs its own thread, because the backup blocks the current one.
fn cancel_at_signal(control: Arc<Control>) -> Result<(), Failure> {
    let failed = |error| Failure::internal(format!("cannot start a thread: {error}"));
    let wait = move || {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_io().build() else { return };
        runtime.block_on(async {
            let Ok(mut signals) = Signals::listen() else { return };
            signals.any().await;
            control.cancel();
        });
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(wait).map(drop).map_err(failed)
}
