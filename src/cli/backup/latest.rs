//! Decides whether the latest state of a directory is in its archive, or in an ordinary backup.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use super::archive::{self, lines, word};
use super::directory::{self, Found, Latest};
use crate::cli::cluster::ClusterArgs;
use crate::maintenance::archive::{About, ArchiveError, Line, Target};
use crate::maintenance::backup::series::{self, Entry};
use crate::maintenance::store;
use crate::node::exit::{self, Failure};

/// The tolerated clock skew. The date of a backup and the times in an archive come from different clocks.
const CLOCK_SLACK_MS: u64 = 60_000;

pub(super) enum Choice {
    Backup(Latest),
    Line(Box<Line>, Latest),
}

/// How the newest backup of a series relates to a line of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    /// The backup is from the same cluster, and the line contains its state or a later one.
    Earlier,
    /// The backup is from the same cluster, and was taken after the line's last change.
    Later,
    /// The backup is from an earlier cluster, and is superseded: the line's cluster was restored in its place, or the
    /// backup has no keys.
    Replaced,
    /// The backup is from another cluster, or from a cluster that was rolled back.
    Other,
}

/// Returns the latest state of a directory. Fails if that is ambiguous, so that the user must choose.
pub(super) fn choose(path: &Path, cluster: Option<&ClusterArgs>) -> Result<Choice, Failure> {
    let explain = |error| archive::explain(error, path);
    let is_line = archive::line_of(path).is_some();
    let only_backups = |warning: Option<String>| {
        let mut latest = directory::latest(path, cluster)?;
        latest.warnings.extend(warning);
        Ok(Choice::Backup(latest))
    };
    let archive = match archive::find(path)? {
        Ok(archive) if archive.lines.is_empty() => return only_backups(None),
        Ok(archive) => archive,
        // Credentials that predate archives may grant access only to the backups.
        Err(ArchiveError::Store { action, file, error }) if error.kind() == ErrorKind::PermissionDenied => {
            let warning = format!(
                "if `quorate backup --follow` writes to this directory, it may have saved a later state: cannot \
                 {action} {file}: {error}"
            );
            return only_backups(Some(warning)).map_err(|failure| match failure.code {
                exit::REFUSED if !failure.message.contains(&error.to_string()) => Failure::new(
                    exit::REFUSED,
                    format!("{failure}. It may have an archive: cannot {action} {file}: {error}"),
                ),
                _ => failure,
            });
        }
        Err(error) => return Err(explain(error)),
    };
    let count = archive.lines.len();
    let line = archive.choose(&Target::Latest).map_err(explain)?;
    let mut choice = Latest::of_line(path, &line, count);
    let found =
        if is_line { Vec::new() } else { directory::read(&*store::open(path, &Arc::default())?, path)? };
    if found.iter().all(|found| found.date.is_none()) {
        return Ok(Choice::Line(Box::new(line), choice));
    }
    let Some((_, last_ms)) = line.index.reach_ms() else {
        return only_backups(Some(format!(
            "{} has no complete base, so its changes cannot be restored; `quorate check {}` shows why",
            line.place(),
            word(path)
        )));
    };
    let about = line.about().map_err(explain)?;
    let entries = directory::entries(&found);
    let mut candidates =
        Vec::from_iter(series::candidates(&entries).into_iter().map(|it| (it, relation(it, &line, &about))));
    candidates.retain(|(_, relation)| *relation != Relation::Replaced);
    let is_doubtful =
        |found: &Found| found.contents.is_err() && found.date.is_some_and(|it| it * 1000 > last_ms);
    let why = match candidates[..] {
        _ if found.iter().any(is_doubtful) => "a backup that is newer than the archive cannot be read",
        _ if candidates.iter().any(|(_, relation)| *relation == Relation::Other) => {
            "the archive and a backup are of different clusters, as after a cluster was founded again"
        }
        [(only, Relation::Later)] => {
            let mut latest = Latest::new(path, &found, &entries, only, cluster);
            latest.notes.push(format!("it is later than the last change in {}", line.place()));
            return Ok(Choice::Backup(latest));
        }
        [.., (_, Relation::Later)] => "the cluster has lost its keys between two backups",
        _ => {
            // Even after the archive has a new base, the backups still show a fall in the number of keys.
            if let Some(((newest, _), earlier)) = candidates.split_last() {
                let Latest { warnings, spared, .. } = Latest::new(path, &found, &entries, newest, cluster);
                choice.warnings.extend(warnings);
                choice.warnings.extend(earlier.iter().map(|(entry, _)| {
                    let file = path.join(&entry.name);
                    format!("the cluster lost all its keys after {}, which may have more", file.display())
                }));
                choice.spared = spared;
            }
            return Ok(Choice::Line(Box::new(line), choice));
        }
    };
    let is_choice =
        |found: &Found| is_doubtful(found) || candidates.iter().any(|(it, _)| it.name == found.name);
    let text = format!(
        "the latest state in {} is not clear: {why}. Name one of these files instead of --latest:\n{}\nor this line, \
         with --latest:\n{}\n`quorate backup {} --list` shows all backups and periods.",
        path.display(),
        directory::table_of(&found, is_choice),
        lines::table(std::slice::from_ref(&line)).map_err(explain)?,
        word(path)
    );
    let had_outage = found.iter().any(|found| is_doubtful(found) && found.had_outage);
    Err(Failure::new(if had_outage { exit::UNAVAILABLE } else { exit::REFUSED }, text))
}

/// Whether a line has later states of the cluster of a backup, or of a cluster that was restored in its place.
pub(super) fn continues(line: &Line, backup: &Entry) -> Result<bool, ArchiveError> {
    let Some((_, last_ms)) = line.index.reach_ms() else { return Ok(false) };
    let about = line.about()?;
    // Keeping a revocation is the safe side, so the name must do for a backup that records no more.
    if backup.label.is_none() && backup.totals.identity.id().is_none() {
        return Ok(about.origin.cluster == backup.totals.cluster && last_ms >= (backup.date + 1) * 1000);
    }
    Ok(match relation(backup, line, &about) {
        // The date of a backup has whole seconds. A line that ends within that second may have earlier users.
        Relation::Earlier => last_ms >= (backup.date + 1) * 1000,
        Relation::Replaced => about.succeeds(&backup.origin()),
        Relation::Later | Relation::Other => false,
    })
}

/// Compares a backup with a line that has a base.
fn relation(backup: &Entry, line: &Line, about: &About) -> Relation {
    let runs = &line.index.runs;
    let first = runs.first().expect("the line has a base").from;
    let last = runs.iter().rfind(|run| !run.bases.is_empty()).expect("the line has a base").to;
    let date_ms = backup.date * 1000;
    // A backup without a trailer has only the revision of its first shard.
    let is_complete = backup.label.is_some() || backup.totals.revisions.len() == about.shards as usize;
    let sum = is_complete.then(|| backup.totals.revisions.iter().copied().map(u128::from).sum::<u128>());
    let is_set_back = match sum {
        Some(sum) if sum < last.sum => date_ms > last.unix_ms + CLOCK_SLACK_MS && !backup.is_behind(),
        Some(sum) if sum > last.sum => date_ms + CLOCK_SLACK_MS < last.unix_ms,
        _ => false,
    };
    if about.origin.is_same(&backup.origin()) && !is_set_back {
        // With equal revisions, leases and users may still differ.
        let is_later = (sum.unwrap_or(last.sum), date_ms) > (last.sum, last.unix_ms);
        return if is_later { Relation::Later } else { Relation::Earlier };
    }
    let is_replaced =
        date_ms <= first.unix_ms && (about.succeeds(&backup.origin()) || backup.totals.keys == 0);
    if is_replaced { Relation::Replaced } else { Relation::Other }
}
