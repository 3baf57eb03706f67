//! Names the backups that are spared because the number of keys fell after them.

use std::path::Path;

use serde_json::Value;

use crate::cli::text::counted;
use crate::node::maintenance::backup::falls::{Counts, Fall, is_fall};
use crate::node::maintenance::backup::series::Entry;

/// Returns each spared backup with the reason.
pub(super) fn reasons<'a>(falls: &[Fall<'a>]) -> impl Iterator<Item = (&'a Entry, String)> {
    falls.iter().flat_map(|fall| {
        fall.spared().map(move |entry| {
            let which = if entry.name == fall.last.name { "last" } else { "fullest" };
            let peak = keys(fall.peak, fall.peak.permanent_keys != fall.peak.keys);
            (entry, format!("the {which} backup before a fall from {peak}"))
        })
    })
}

/// Returns the paths of the spared backups as a JSON list.
pub(super) fn files(directory: &Path, falls: &[Fall<'_>]) -> Value {
    let spared = falls.iter().flat_map(Fall::spared);
    spared.map(|entry| directory.join(&entry.name).to_string_lossy().into_owned()).collect()
}

/// Returns the warning for a backup that was taken after a fall.
pub(super) fn warning(directory: &Path, fall: &Fall<'_>, later: &Entry) -> String {
    let now = Counts::of(&later.totals);
    let shows_permanent =
        !is_fall(fall.peak.keys, now.keys) && is_fall(fall.peak.permanent_keys, now.permanent_keys);
    let describe = |entry: &Entry| {
        let counts = keys(Counts::of(&entry.totals), shows_permanent);
        format!("{} with {counts}", directory.join(&entry.name).display())
    };
    format!(
        "the number of keys fell to half or less before {}. If that was a loss, restore {}, which --keep spares",
        describe(later),
        fall.spared().map(describe).collect::<Vec<_>>().join(" or ")
    )
}

fn keys(counts: Counts, shows_permanent: bool) -> String {
    let all = counted(counts.keys, "key");
    if shows_permanent { format!("{all} ({} permanent)", counts.permanent_keys) } else { all }
}
