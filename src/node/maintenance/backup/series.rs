//! Decides which backups of a directory belong together, which of them may be deleted, and which is the latest.
//!
//! A *series* is the backups of one cluster, as long as each continues the one before it. Only a backup of the same
//! series proves that an older one is no longer needed. The name of a cluster proves nothing, because a cluster that is
//! founded again has the same name. So each backup gets a [`Label`] with the IDs of the data directories of its nodes.
//!
//! Earlier releases wrote no labels. The first label of a cluster adopts their backups if the cluster is old enough to
//! have made them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::logic::kv::op::Revision;

/// What a backup has, in numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Totals {
    /// The name of the cluster.
    pub cluster: String,
    pub keys: u64,
    /// The keys without a lease or a time to live. Running programs write the others again by themselves, so those do
    /// not show that a cluster still has its data.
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
        self.cluster == earlier.cluster && !is_set_back
    }

    /// Programs may have written a few keys since the loss. But a cluster in which about as many have taken the place
    /// of the old ones may be a queue, or get its keys with each deployment, and its backups must not pile up.
    fn has_lost_all_of(&self, earlier: &Totals) -> bool {
        let mut shards = self.oldest_keys.iter().zip(&earlier.revisions);
        let has_survivor = shards.any(|(oldest, then)| oldest.is_some_and(|created| created <= *then));
        earlier.permanent_keys > 0 && self.permanent_keys <= earlier.permanent_keys / 2 && !has_survivor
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
    /// It grows with each backup of the cluster, whatever the clocks say.
    pub sequence: u64,
    /// The first and the last date of the backups without labels that belong to the series, if their cluster has the
    /// same name.
    pub adopts: (u64, u64),
}

/// A backup in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub name: String,
    /// The date in its name, in seconds since 1970.
    pub date: u64,
    pub totals: Totals,
    pub label: Option<Label>,
}

/// What tells a cluster from others of its name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identity {
    /// The IDs of the data directories of the members.
    pub stores: BTreeSet<u64>,
    /// Those of the nodes that were removed.
    pub former_stores: BTreeSet<u64>,
    pub recovery: u64,
    /// It has existed for at least this many seconds.
    pub age: u64,
}

impl Identity {
    fn has_made(&self, label: &Label) -> bool {
        let is_known = |store| self.stores.contains(store) || self.former_stores.contains(store);
        label.recovery == self.recovery && label.stores.iter().any(is_known)
    }
}

/// Returns the label of a new backup. `has_unreadable`: the directory has backups that are not among the entries.
pub(crate) fn label(
    entries: &[Entry],
    has_unreadable: bool,
    cluster: &Identity,
    totals: &Totals,
    date: u64,
) -> Label {
    let own = entries.iter().filter_map(|entry| Some((entry, entry.label.as_ref()?)));
    let last = own.filter(|(_, label)| cluster.has_made(label)).max_by_key(|(_, label)| label.sequence);
    // The date puts the new backup after those that cannot be read now, in case they can be later.
    let sequence = last.map_or(0, |(_, last)| last.sequence).saturating_add(1).max(date);
    // Series are named without chance, so that two commands that run at the same time agree.
    let (series, first_adopted) = match last {
        Some((entry, last)) if totals.continues(&entry.totals) => (last.series, last.adopts.0),
        Some((_, last)) => (hash([last.series, last.sequence]), date),
        None => {
            // The new backup must not join a series with which it was not compared.
            let unique = (cluster.stores.is_empty() || has_unreadable).then_some(date);
            let series = hash(cluster.stores.iter().copied().chain([cluster.recovery]).chain(unique));
            (series, first_to_adopt(entries, cluster, totals, date))
        }
    };
    let stores = cluster.stores.clone();
    Label { stores, recovery: cluster.recovery, series, sequence, adopts: (first_adopted, date) }
}

fn hash(numbers: impl IntoIterator<Item = u64>) -> u64 {
    xxh3_64(&numbers.into_iter().flat_map(u64::to_le_bytes).collect::<Vec<_>>())
}

/// Returns the date of the oldest backup without a label from which an unbroken line leads to the new backup.
fn first_to_adopt(entries: &[Entry], cluster: &Identity, totals: &Totals, date: u64) -> u64 {
    // A recovery may have lost writes, and the age does not show when it happened.
    let recovered = cluster.recovery.div_ceil(1_000_000);
    let founded = date.saturating_sub(cluster.age).max(recovered);
    let mut earlier = by_date(entries);
    earlier.retain(|entry| entry.totals.cluster == totals.cluster && entry.date < date);
    let mut first = (date, totals);
    for entry in earlier.into_iter().rev() {
        if entry.label.is_some() || entry.date <= founded || !first.1.continues(&entry.totals) {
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
            other.totals.cluster == entry.totals.cluster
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

/// The outcome of a new backup for the others.
pub(crate) struct Pruning<'a> {
    /// The backups to delete, oldest first.
    pub surplus: Vec<&'a Entry>,
    /// The number of backups of other series.
    pub foreign: usize,
}

/// Decides which backups the verified one with this name replaces, if `keep` of its series stay.
pub(crate) fn prune<'a>(entries: &'a [Entry], verified: &str, keep: usize) -> Pruning<'a> {
    assert!(keep > 0, "the new backup stays");
    let own = all(entries).into_iter().find(|series| series.iter().any(|entry| entry.name == verified));
    let mut surplus = own.expect("the new backup is in the directory");
    let foreign = entries.len() - surplus.len();
    surplus.retain(|entry| entry.name != verified);
    surplus.truncate(surplus.len().saturating_sub(keep - 1));
    Pruning { surplus, foreign }
}

/// Returns the newest backup of each series that someone who asks for the latest backup may mean, oldest first.
pub(crate) fn candidates(entries: &[Entry]) -> Vec<&Entry> {
    let mut candidates: Vec<&Entry> = all(entries).iter().map(|series| newest(series)).collect();
    let last = candidates.pop();
    // An empty backup that another series has followed is nothing to miss.
    candidates.retain(|entry| entry.totals.permanent_keys > 0);
    candidates.extend(last);
    candidates
}

#[cfg(test)]
mod tests;
