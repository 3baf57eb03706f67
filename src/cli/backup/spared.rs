//! Messages about *spared* backups, which `--keep` does not delete because the number of keys fell after them.
//!
//! `maintenance::backup::falls` decides which backups are spared.

use std::path::Path;

use serde_json::Value;

use crate::cli::cluster::ClusterArgs;
use crate::cli::selection::command_line;
use crate::cli::text::{counted, shell_word};
use crate::cli::times;
use crate::maintenance::backup::falls::{Counts, Fall, Sequel, is_fall};
use crate::maintenance::backup::series::Entry;

/// Returns each spared backup with the reason.
pub(super) fn reasons<'a>(falls: &[Fall<'a>]) -> impl Iterator<Item = (&'a Entry, String)> {
    falls.iter().flat_map(|fall| {
        fall.spared().map(move |entry| {
            let which = if entry.name == fall.last.name { "last" } else { "fullest" };
            let peak = keys(fall.peak, fall.peak.permanent_keys != fall.peak.keys);
            let until = if fall.sequel == Sequel::Risen { ", until the next fall" } else { "" };
            (entry, format!("the {which} backup before a fall from {peak}{until}"))
        })
    })
}

/// Returns the paths of the spared backups as a JSON list.
pub(super) fn files(directory: &Path, falls: &[Fall<'_>]) -> Value {
    let spared = falls.iter().flat_map(Fall::spared);
    spared.map(|entry| directory.join(&entry.name).to_string_lossy().into_owned()).collect()
}

/// Returns a warning for each fall from which the number of keys had not recovered by the `later` backup.
pub(super) fn warnings(
    directory: &Path,
    falls: &[Fall<'_>],
    later: &Entry,
    cluster: Option<&ClusterArgs>,
) -> Vec<String> {
    let lasting = falls.iter().filter(|fall| fall.sequel == Sequel::Low);
    lasting.map(|fall| warning(directory, fall, later, cluster)).collect()
}

fn warning(directory: &Path, fall: &Fall<'_>, later: &Entry, cluster: Option<&ClusterArgs>) -> String {
    let now = Counts::of(&later.totals);
    let shows_permanent =
        !is_fall(fall.peak.keys, now.keys) && is_fall(fall.peak.permanent_keys, now.permanent_keys);
    let describe = |entry: &Entry| {
        let counts = keys(Counts::of(&entry.totals), shows_permanent);
        format!("{} with {counts}", directory.join(&entry.name).display())
    };
    let restore = |entry: &Entry| {
        let file = shell_word(&directory.join(&entry.name).to_string_lossy());
        let words = format!("{file} --prefix '' --all");
        match cluster {
            Some(cluster) => format!("`{}`", command_line("restore", vec![words], cluster)),
            None => format!("`quorate restore {words}`"),
        }
    };
    // These commands add only missing keys, so the newer backup must be restored first.
    let mut commands = Vec::from_iter(fall.spared().map(restore));
    commands.reverse();
    format!(
        "the number of keys fell to half or less before {}, so --keep spares {}. If that was a loss, add the missing \
         keys to the running cluster with {}. If it was intended, end this warning by moving {} and all earlier \
         backups to another directory",
        describe(later),
        fall.spared().map(describe).collect::<Vec<_>>().join(" and "),
        commands.join(" and then "),
        fall.last.name
    )
}

/// Describes a fall from which the number of keys has recovered. The text must not advise a restore: the user has
/// probably done one, and the spared backups lack all later writes.
pub(super) fn risen(directory: &Path, fall: &Fall<'_>) -> String {
    let files = Vec::from_iter(fall.spared().map(|entry| directory.join(&entry.name).display().to_string()));
    format!(
        "the number of keys fell to half or less after {}, and has risen again; --keep spares {} only until the next \
         fall",
        times::text(fall.last.date * 1000),
        files.join(" and ")
    )
}

fn keys(counts: Counts, shows_permanent: bool) -> String {
    let all = counted(counts.keys, "key");
    if shows_permanent { format!("{all} ({} permanent)", counts.permanent_keys) } else { all }
}
