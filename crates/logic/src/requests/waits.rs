//! Clients that wait until a key is deleted.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

/// The waiting callers, by key.
pub struct Waits<C> {
    next: u64,
    /// The deadline of each caller, and the caller.
    waiting: BTreeMap<(Bytes, u64), (Duration, C)>,
}

impl<C> Default for Waits<C> {
    fn default() -> Self {
        Waits { next: 0, waiting: BTreeMap::new() }
    }
}

impl<C> Waits<C> {
    /// Returns the number of waiting callers.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether no caller waits.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds a caller that waits for `key` until `deadline`.
    pub fn add(&mut self, key: Bytes, deadline: Duration, caller: C) {
        self.next += 1;
        self.waiting.insert((key, self.next), (deadline, caller));
    }

    /// Removes and returns one of the callers that wait for this key.
    pub fn take(&mut self, key: &Bytes) -> Option<C> {
        let first = self.waiting.range((key.clone(), 0)..=(key.clone(), u64::MAX)).next()?.0.clone();
        self.waiting.remove(&first).map(|(_, caller)| caller)
    }

    /// Removes and returns the callers whose deadline has passed at `now`, with their keys.
    pub fn take_due(&mut self, now: Duration) -> Vec<(Bytes, C)> {
        let due = self.waiting.extract_if(.., |_, (deadline, _)| *deadline <= now);
        due.map(|((key, _), (_, caller))| (key, caller)).collect()
    }

    /// Removes and returns all callers.
    pub fn take_all(&mut self) -> impl Iterator<Item = C> {
        std::mem::take(&mut self.waiting).into_values().map(|(_, caller)| caller)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn every_caller_is_returned_once() {
        let mut waits = Waits::default();
        let (a, b) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"));
        for (key, deadline, name) in [(&a, 9, "one"), (&b, 5, "two"), (&b, 7, "three"), (&a, 6, "four")] {
            waits.add(key.clone(), s(deadline), name);
        }
        assert_eq!(waits.take_due(s(4)), []);
        assert_eq!(waits.take_due(s(5)), [(b.clone(), "two")]);
        assert_eq!(waits.take_due(s(5)), []);
        assert_eq!((waits.take(&b), waits.take(&b)), (Some("three"), None));
        assert_eq!((waits.take(&a), waits.len()), (Some("one"), 1));
        assert_eq!(waits.take_all().collect::<Vec<_>>(), ["four"]);
        assert!(waits.is_empty());
        assert_eq!(waits.take_due(s(99)), []);
    }
}
