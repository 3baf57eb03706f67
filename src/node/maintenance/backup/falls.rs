//! Decides which backups are spared because the number of keys fell after them.
//!
//! When the number of keys falls to half of its peak or less, the last backup before that fall is spared, and so is the
//! fullest one. They stay until the number has risen above half of that peak, and falls again.
//!
//! So each fall that stays has twice the peak of all later ones, in one of the two [`Counts`]. That bounds their
//! number, and a further fall among the few keys that a loss has left never displaces that loss.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::series::{Entry, Totals};

/// The numbers that can fall.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Counts {
    pub keys: u64,
    /// Running programs write the other keys again, and many of those would hide the loss of these.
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

/// What the number of keys has done since a fall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sequel {
    /// The number has stayed at half of the peak or below.
    Low,
    /// The number has risen above half of the peak. The lost keys may be back, or others may have come.
    Risen,
    /// The number has risen and fallen again, so the backups are no longer spared.
    Replaced,
}

/// A fall in the number of keys, and the backups from before it.
#[derive(Clone, Copy)]
pub(crate) struct Fall<'a> {
    pub sequel: Sequel,
    /// The highest counts since the fall before it.
    pub peak: Counts,
    /// The last backup before the fall.
    pub last: &'a Entry,
    /// The backup with the most keys since the fall before it. The last one may have been taken during the loss.
    fullest: &'a Entry,
}

impl<'a> Fall<'a> {
    /// Returns its one or two backups, oldest first.
    pub(crate) fn spared(&self) -> impl Iterator<Item = &'a Entry> + use<'a> {
        (self.fullest.name != self.last.name).then_some(self.fullest).into_iter().chain([self.last])
    }
}

/// Returns the falls whose backups are spared, and the peak since the last fall. Both lists begin with the oldest.
pub(crate) fn find<'a>(history: &[&'a Entry]) -> (Vec<Fall<'a>>, Counts) {
    let (mut falls, peak) = find_all(history);
    falls.retain(|fall| fall.sequel != Sequel::Replaced);
    (falls, peak)
}

/// Like [`find`], but also returns the falls that later ones have replaced.
pub(super) fn find_all<'a>(history: &[&'a Entry]) -> (Vec<Fall<'a>>, Counts) {
    let history: Vec<&Entry> = history.iter().copied().filter(|entry| !entry.is_behind()).collect();
    // The backups that have shown a fall or a peak may be gone, so later labels repeat what they showed.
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
            // Without a trailer, it is not known how many of its keys are permanent.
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

/// Whether the labels show a fall between two backups. The one that was the last before it may be damaged or gone.
fn has_fall_between(earlier: &Entry, later: &Entry) -> bool {
    let is_new =
        |date: &u64| *date > earlier.date && earlier.label.iter().all(|label| !label.falls.contains(date));
    later.label.iter().flat_map(|label| &label.falls).any(is_new)
}
