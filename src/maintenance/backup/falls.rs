//! Decides which backups are *spared* from pruning because the number of keys fell after them. Without this, scheduled
//! backups would soon replace the last backup from before an accidental deletion.
//!
//! A *fall* is a drop in the number of keys to half of its peak or less. The last backup before the fall is spared, and
//! so is the backup with the most keys. Both stay until the number has risen above half of that peak and then falls
//! again.
//!
//! So each retained fall has at least twice the peak of all later falls, in one of the two [`Counts`]. That bounds the
//! number of spared backups. It also means that a further fall among the few keys that survived a loss never displaces
//! the backups from before that loss.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::series::{Entry, Totals};

/// The key counts that are watched for falls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Counts {
    pub keys: u64,
    /// The keys without a lease or a TTL. They are counted separately because running programs rewrite the other keys,
    /// which could mask a loss of permanent keys.
    pub permanent_keys: u64,
}

impl Counts {
    pub(crate) fn of(totals: &Totals) -> Counts {
        Counts { keys: totals.keys, permanent_keys: totals.permanent_keys }
    }

    pub(crate) fn has_fallen_from(self, peak: Counts) -> bool {
        is_fall(peak.keys, self.keys) || is_fall(peak.permanent_keys, self.permanent_keys)
    }

    fn max(self, other: Counts) -> Counts {
        Counts {
            keys: self.keys.max(other.keys),
            permanent_keys: self.permanent_keys.max(other.permanent_keys),
        }
    }
}

pub(crate) fn is_fall(from: u64, to: u64) -> bool {
    from > 0 && to <= from / 2
}

/// How the number of keys has developed since a fall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sequel {
    /// The number has stayed at half of the peak or below.
    Low,
    /// The number has risen above half of the peak. The lost keys may be back, or other keys may have been added.
    Risen,
    /// The number has risen and fallen again, so the backups are no longer spared.
    Replaced,
}

/// A fall in the number of keys, and the backups from before it.
#[derive(Clone, Copy)]
pub(crate) struct Fall<'a> {
    pub sequel: Sequel,
    /// The highest counts between the previous fall and this one.
    pub peak: Counts,
    /// The last backup before the fall.
    pub last: &'a Entry,
    /// The backup with the most keys since the previous fall. It is spared too, because `last` may have been taken
    /// while the keys were being lost.
    fullest: &'a Entry,
}

impl<'a> Fall<'a> {
    /// Returns the one or two backups that this fall spares, oldest first.
    pub(crate) fn spared(&self) -> impl Iterator<Item = &'a Entry> + use<'a> {
        (self.fullest.name != self.last.name).then_some(self.fullest).into_iter().chain([self.last])
    }
}

/// Returns the falls whose backups are spared, and the peak since the last fall. `history` and the result are ordered
/// oldest first.
pub(crate) fn find<'a>(history: &[&'a Entry]) -> (Vec<Fall<'a>>, Counts) {
    let (mut falls, peak) = find_all(history);
    falls.retain(|fall| fall.sequel != Sequel::Replaced);
    (falls, peak)
}

/// Like [`find`], but also returns the falls that later ones have replaced.
pub(super) fn find_all<'a>(history: &[&'a Entry]) -> (Vec<Fall<'a>>, Counts) {
    let history: Vec<&Entry> = history.iter().copied().filter(|entry| !entry.is_behind()).collect();
    // The backups that revealed a fall or a peak may have been deleted, so later labels carry that information forward.
    let labels = history.iter().filter_map(|entry| entry.label.as_ref());
    let known: BTreeSet<u64> = labels.flat_map(|label| label.falls.iter().copied()).collect();
    let mut falls = Vec::new();
    let mut peak = Counts::default();
    let mut start = 0;
    for (at, entry) in history.iter().enumerate() {
        let counts = Counts::of(&entry.totals);
        if let before @ [.., last] = &history[start..at]
            && (known.contains(&last.date) || has_fall_between(last, entry) || counts.has_fallen_from(peak))
        {
            let fullest = before.iter().max_by_key(|entry| entry.totals.keys).unwrap_or(last);
            falls.push(Fall { sequel: Sequel::Low, peak: std::mem::take(&mut peak), last, fullest });
            start = at;
        }
        peak = peak.max(match &entry.label {
            Some(label) => counts.max(label.peak),
            // Without a trailer, the backup's number of permanent keys is unknown.
            None => Counts { permanent_keys: 0, ..counts },
        });
    }
    let mut later = Counts::default();
    for fall in falls.iter_mut().rev() {
        if !later.has_fallen_from(fall.peak) {
            fall.sequel = Sequel::Replaced;
            continue;
        }
        if !later.max(peak).has_fallen_from(fall.peak) {
            fall.sequel = Sequel::Risen;
        }
        later = later.max(fall.peak);
    }
    (falls, peak)
}

/// Whether the labels record a fall between two backups. The last backup before that fall may be damaged or deleted.
fn has_fall_between(earlier: &Entry, later: &Entry) -> bool {
    let is_new =
        |date: &u64| *date > earlier.date && earlier.label.iter().all(|label| !label.falls.contains(date));
    later.label.iter().flat_map(|label| &label.falls).any(is_new)
}
