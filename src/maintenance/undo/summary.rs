//! Summary statistics of the changes that a plan selects.

use std::collections::BTreeMap;

use crate::logic::kv::op::Label;
use crate::logic::terminal::field;

/// The selected changes.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub changes: u64,
    /// The earliest and the latest time, unless no change has one.
    pub times_ms: Option<(u64, u64)>,
    /// The number of changes of each author.
    authors: BTreeMap<String, u64>,
}

/// Returns the name for the author of a change.
pub(crate) fn author(label: Option<&Label>) -> String {
    match label {
        None => "unknown".to_owned(),
        Some(label) if label.is_expiry => "(expiry)".to_owned(),
        Some(label) if label.by.is_empty() => "(cluster)".to_owned(),
        Some(label) => field(&label.by),
    }
}

impl Summary {
    pub(super) fn add(&mut self, label: Option<&Label>) {
        self.changes += 1;
        *self.authors.entry(author(label)).or_default() += 1;
        if let Some(&Label { unix_ms, .. }) = label {
            let (first_ms, last_ms) = self.times_ms.unwrap_or((unix_ms, unix_ms));
            self.times_ms = Some((first_ms.min(unix_ms), last_ms.max(unix_ms)));
        }
    }

    /// Returns the authors with their numbers of changes, the highest first.
    pub(crate) fn authors(&self) -> Vec<(&str, u64)> {
        let mut authors = Vec::from_iter(self.authors.iter().map(|(name, count)| (name.as_str(), *count)));
        authors.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        authors
    }
}
