//! Decides which backups in a directory belong together, which of them may be deleted, and which is the latest.
//!
//! A *history* consists of the backups of one cluster, for as long as its revisions do not go back. Only a newer backup
//! of the same history can supersede a backup, and `falls` spares some even then. The cluster's name does not identify
//! a history, because a cluster that is founded again has the same name. So each backup records its [`Origin`].
//!
//! A history is split into *series* wherever the cluster lost all its keys. "The latest backup" is then ambiguous, and
//! the user must choose. Release 0.7.0 knows only series, and deletes no backup of an earlier series.
//!
//! A backup that was taken without a listing has no [`Label`]. The next one *adopts* it into its series.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::falls::{self, Counts, Fall, Sequel, is_fall};
use crate::logic::cluster::Identity;
use crate::logic::is_default;
use crate::logic::kv::op::Revision;
use crate::maintenance::origin::Origin;

/// The summary figures of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Totals {
    /// The name of the cluster.
    pub cluster: String,
    #[serde(skip_serializing_if = "is_default")]
    pub identity: Identity,
    /// See [`Source::archived`](crate::logic::cluster::Source::archived).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archived: Option<(String, u64)>,
    pub keys: u64,
    /// The number of keys without a lease or a TTL. Running programs rewrite the other keys by themselves, so only
    /// permanent keys show that a cluster still has its data.
    pub permanent_keys: u64,
    /// The revision of each shard. Without a trailer, only the first is known.
    pub revisions: Vec<Revision>,
    /// For each shard, the revision that created its oldest permanent key. It is known only while the backup is taken.
    #[serde(skip)]
    pub oldest_keys: Vec<Option<Revision>>,
}

impl Totals {
    /// Whether this can be a later state of the same data.
    fn continues(&self, earlier: &Totals) -> bool {
        self.is_later_than(earlier) && !self.has_lost_all_of(earlier)
    }

    /// Whether this can be a later state of the same cluster.
    pub(crate) fn is_later_than(&self, earlier: &Totals) -> bool {
        let is_set_back = self.revisions.iter().zip(&earlier.revisions).any(|(now, then)| now < then);
        let ids = self.identity.id().zip(earlier.identity.id());
        ids.map_or(self.cluster == earlier.cluster, |(own, earlier)| own == earlier) && !is_set_back
    }

    /// Whether none of the permanent keys of `earlier` survives, and their number has at least halved. The number need
    /// not be 0, because programs may have written a few keys since the loss. If about as many new keys have replaced
    /// the old ones, that is no loss: the cluster may be a queue, or get new keys with each deployment.
    fn has_lost_all_of(&self, earlier: &Totals) -> bool {
        let mut shards = self.oldest_keys.iter().zip(&earlier.revisions);
        let has_survivor = shards.any(|(oldest, then)| oldest.is_some_and(|created| created <= *then));
        is_fall(earlier.permanent_keys, self.permanent_keys) && !has_survivor
    }
}

/// The place of a backup in its series.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Label {
    /// The IDs of the data directories of the members.
    pub stores: BTreeSet<u64>,
    /// The last recovery of the cluster.
    pub recovery: u64,
    pub series: u64,
    /// The backup's position in its history. It grows with each backup regardless of the clocks, or is [`BEHIND`].
    pub sequence: u64,
    /// The range of dates in which unlabelled backups with the same cluster name belong to this series.
    pub adopts: (u64, u64),
    /// The first series of the history, if it differs from `series`.
    pub origin: Option<u64>,
    /// The highest counts since the last fall.
    pub peak: Counts,
    /// The date of the last backup before each fall whose backups are spared.
    pub falls: Vec<u64>,
}

/// The sequence of a stale backup that lacks writes which the previous backup has. Every release sorts it as the
/// oldest.
const BEHIND: u64 = 0;

/// A backup in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub name: String,
    /// The date in its name, in seconds since 1970.
    pub date: u64,
    pub totals: Totals,
    pub label: Option<Label>,
}

impl Entry {
    pub(crate) fn origin(&self) -> Origin {
        let Label { stores, recovery, .. } = self.label.clone().unwrap_or_default();
        Origin {
            cluster: self.totals.cluster.clone(),
            identity: self.totals.identity.clone(),
            stores,
            recovery,
        }
    }

    /// Whether this is a stale backup that lacks writes which the previous backup has.
    pub(crate) fn is_behind(&self) -> bool {
        self.label.as_ref().is_some_and(|label| label.sequence == BEHIND)
    }
}

/// How a new backup was taken.
#[derive(Clone, Debug, Default)]
pub(crate) struct Taking {
    pub origin: Origin,
    /// Whether it uses stale reads. A lower revision then does not prove that the cluster was rolled back.
    pub is_stale: bool,
    /// Whether the directory has backups that could not be read.
    pub has_unreadable: bool,
}

/// Returns the label of a new backup.
pub(crate) fn label(entries: &[Entry], taking: &Taking, totals: &Totals, date: u64) -> Label {
    let label = place(entries, taking, totals, date);
    if label.sequence == BEHIND {
        return label;
    }
    let new = Entry { name: String::new(), date, totals: totals.clone(), label: Some(label.clone()) };
    let entries = [entries, &[new]].concat();
    let (falls, peak) = falls::find(&history_of(&entries, ""));
    Label { peak, falls: falls.iter().map(|fall| fall.last.date).collect(), ..label }
}

/// Returns the part of a label that places a new backup in a series.
fn place(entries: &[Entry], taking: &Taking, totals: &Totals, date: u64) -> Label {
    let Taking { origin: cluster, is_stale, has_unreadable } = taking;
    let own = entries.iter().filter_map(|entry| Some((entry, entry.label.as_ref()?)));
    let last =
        own.filter(|(entry, _)| cluster.is_same(&entry.origin())).max_by_key(|(_, label)| label.sequence);
    let new = Label {
        stores: cluster.stores.clone(),
        recovery: cluster.recovery,
        // Using the date sorts the new backup after currently unreadable backups, in case they become readable.
        sequence: last.map_or(0, |(_, last)| last.sequence).saturating_add(1).max(date),
        adopts: (date, date),
        ..Label::default()
    };
    // Series IDs are deterministic, so that two concurrent commands choose the same one.
    let Some((entry, last)) = last else {
        // The new backup must not join a series with which it was not compared.
        let unique = (cluster.stores.is_empty() || *has_unreadable).then_some(date);
        let ids = cluster.stores.iter().copied().chain([cluster.recovery]).chain(cluster.identity.id());
        let series = hash(ids.chain(unique));
        return Label { series, adopts: (first_to_adopt(entries, cluster, totals, date), date), ..new };
    };
    let next = hash([last.series, last.sequence]);
    let origin = origin_of(entries, last.series);
    if totals.continues(&entry.totals) {
        Label { series: last.series, origin, adopts: (last.adopts.0, date), ..new }
    } else if totals.is_later_than(&entry.totals) {
        Label { series: next, origin: origin.or(Some(last.series)), ..new }
    } else if *is_stale {
        Label { series: last.series, origin, sequence: BEHIND, ..new }
    } else {
        Label { series: next, ..new }
    }
}

/// Returns the first series of the history that contains `series`, if that is a different series. Searches all labels
/// of the series, because release 0.7.0 does not copy the origin into new labels.
fn origin_of(entries: &[Entry], series: u64) -> Option<u64> {
    let labels = entries.iter().filter_map(|entry| entry.label.as_ref());
    labels.filter(|label| label.series == series).find_map(|label| label.origin)
}

fn hash(numbers: impl IntoIterator<Item = u64>) -> u64 {
    xxh3_64(&numbers.into_iter().flat_map(u64::to_le_bytes).collect::<Vec<_>>())
}

/// Returns the date of the oldest unlabelled backup from which each later backup, up to the new one, continues the
/// previous backup's data.
fn first_to_adopt(entries: &[Entry], cluster: &Origin, totals: &Totals, date: u64) -> u64 {
    let mut earlier = by_date(entries);
    earlier.retain(|entry| entry.totals.cluster == totals.cluster && entry.date < date);
    let mut first = (date, totals);
    for entry in earlier.into_iter().rev() {
        if entry.label.is_some() || !cluster.is_same(&entry.origin()) || !first.1.continues(&entry.totals) {
            break;
        }
        first = (entry.date, &entry.totals);
    }
    first.0
}

fn by_date(entries: &[Entry]) -> Vec<&Entry> {
    let mut sorted: Vec<&Entry> = entries.iter().collect();
    sorted.sort_by_key(|entry| entry.date);
    sorted
}

/// Returns all series, each from its oldest backup to its newest.
pub(crate) fn all(entries: &[Entry]) -> Vec<Vec<&Entry>> {
    let mut labelled: Vec<_> =
        entries.iter().filter_map(|entry| Some((entry, entry.label.as_ref()?))).collect();
    labelled.sort_by_key(|(_, label)| label.sequence);
    let adopter = |entry: &Entry| {
        let adopts = |(other, label): &&(&Entry, &Label)| {
            let ids = other.totals.identity.id().zip(entry.totals.identity.id());
            ids.map_or(other.totals.cluster == entry.totals.cluster, |(one, other)| one == other)
                && (label.adopts.0..label.adopts.1).contains(&entry.date)
        };
        labelled.iter().find(adopts).map(|(_, label)| *label)
    };
    let mut named: BTreeMap<u64, Vec<(u64, &Entry)>> = BTreeMap::new();
    let mut unnamed: Vec<Vec<&Entry>> = Vec::new();
    for entry in by_date(entries) {
        if let Some(label) = entry.label.as_ref().or_else(|| adopter(entry)) {
            named.entry(label.series).or_default().push((label.sequence, entry));
            continue;
        }
        let of_cluster =
            unnamed.iter_mut().rfind(|series| newest(series).totals.cluster == entry.totals.cluster);
        match of_cluster {
            Some(series) if entry.totals.continues(&newest(series).totals) => series.push(entry),
            _ => unnamed.push(vec![entry]),
        }
    }
    for mut series in named.into_values() {
        series.sort_by_key(|(sequence, entry)| (*sequence, entry.label.is_some()));
        unnamed.push(series.into_iter().map(|(_, entry)| entry).collect());
    }
    unnamed.sort_by_key(|series| newest(series).date);
    unnamed
}

fn newest<'a>(series: &[&'a Entry]) -> &'a Entry {
    series.last().expect("a series has a backup")
}

/// Returns all histories, each from its oldest backup to its newest.
fn histories(entries: &[Entry]) -> Vec<Vec<&Entry>> {
    let mut all = all(entries);
    all.sort_by_key(|series| newest(series).label.as_ref().map(|label| label.sequence));
    let mut named: BTreeMap<u64, Vec<&Entry>> = BTreeMap::new();
    let mut unnamed = Vec::new();
    for series in all {
        match &newest(&series).label {
            Some(label) => {
                let origin = origin_of(entries, label.series).unwrap_or(label.series);
                named.entry(origin).or_default().extend(series);
            }
            None => unnamed.push(series),
        }
    }
    named.values_mut().for_each(|history| history.sort_by_key(|entry| !entry.is_behind()));
    unnamed.into_iter().chain(named.into_values()).collect()
}

/// Returns the history that has the backup with this name.
pub(crate) fn history_of<'a>(entries: &'a [Entry], name: &str) -> Vec<&'a Entry> {
    let own = histories(entries).into_iter().find(|history| history.iter().any(|entry| entry.name == name));
    own.expect("the backup is in the directory")
}

/// Returns the falls of all histories.
pub(crate) fn all_falls(entries: &[Entry]) -> Vec<Fall<'_>> {
    histories(entries).iter().flat_map(|history| falls::find(history).0).collect()
}

/// The effect of a new backup on the existing backups.
pub(crate) struct Pruning<'a> {
    /// The backups to delete, oldest first.
    pub surplus: Vec<&'a Entry>,
    /// The falls whose backups are spared, oldest first.
    pub falls: Vec<Fall<'a>>,
    /// The falls after which the number of keys first recovered with the new backup. The next fall replaces them.
    pub risen: Vec<Fall<'a>>,
    /// The backups to delete that were once spared.
    pub released: Vec<&'a Entry>,
    /// The number of backups of other histories.
    pub foreign: usize,
}

/// Decides which backups the `verified` backup supersedes, keeping the newest `keep` backups of its history.
///
/// A spared backup supersedes other backups from before its fall only if `is_intact` confirms that it is readable. A
/// damaged backup is left in place, and another backup is spared instead.
pub(crate) fn prune<'a>(
    entries: &'a [Entry],
    verified: &Entry,
    keep: usize,
    mut is_intact: impl FnMut(&Entry) -> bool,
) -> Pruning<'a> {
    assert!(keep > 0, "the new backup stays");
    let mut history = history_of(entries, &verified.name);
    let foreign = entries.len() - history.len();
    let mut intact = vec![&verified.name];
    loop {
        let pruning = prune_history(&history, verified, keep);
        let unread = needing_proof(&history, &pruning).into_iter().find(|it| !intact.contains(&&it.name));
        match unread {
            Some(entry) if is_intact(entry) => intact.push(&entry.name),
            Some(entry) => history.retain(|other| other.name != entry.name),
            None => return Pruning { foreign, ..pruning },
        }
    }
}

fn prune_history<'a>(history: &[&'a Entry], verified: &Entry, keep: usize) -> Pruning<'a> {
    let (replaced, falls): (Vec<_>, Vec<_>) =
        falls::find_all(history).0.into_iter().partition(|fall| fall.sequel == Sequel::Replaced);
    let stays: BTreeSet<&str> =
        falls.iter().flat_map(Fall::spared).map(|it| &*it.name).chain([&*verified.name]).collect();
    let mut surplus = history[..history.len().saturating_sub(keep)].to_vec();
    surplus.retain(|entry| !stays.contains(&*entry.name) && verified.totals.is_later_than(&entry.totals));
    let released = replaced.iter().flat_map(Fall::spared).filter(|entry| surplus.contains(entry)).collect();
    let earlier = Vec::from_iter(history.iter().copied().filter(|entry| entry.name != verified.name));
    let (before, _) = falls::find(&earlier);
    let was_low =
        |fall: &Fall<'_>| before.iter().any(|it| it.sequel == Sequel::Low && it.last.name == fall.last.name);
    let risen = falls.iter().copied().filter(|fall| fall.sequel == Sequel::Risen && was_low(fall)).collect();
    Pruning { surplus, falls, risen, released, foreign: 0 }
}

/// Returns the spared backups that must be verified: those of the first fall after each backup that is to be deleted.
fn needing_proof<'a>(history: &[&'a Entry], pruning: &Pruning<'a>) -> Vec<&'a Entry> {
    let mut rest = history.iter().filter(|entry| !entry.is_behind());
    let mut needed = Vec::new();
    for fall in &pruning.falls {
        let before = rest.by_ref().take_while(|entry| entry.name != fall.last.name);
        if before.filter(|entry| pruning.surplus.contains(entry)).count() > 0 {
            needed.extend(fall.spared());
        }
    }
    needed
}

/// Returns the backups that "the latest backup" may refer to, oldest first: the newest backup of each series.
pub(crate) fn candidates(entries: &[Entry]) -> Vec<&Entry> {
    let mut candidates: Vec<&Entry> = all(entries).iter().map(|series| newest(series)).collect();
    let last = candidates.pop();
    // Ignore an empty backup unless its series is the newest, because it holds no data that the user could miss.
    candidates.retain(|entry| entry.totals.keys > 0);
    candidates.extend(last);
    candidates
}

#[cfg(test)]
mod tests;
