//! The period in which a node ranks below healthy nodes, after it was *sick*: slow, or with a full or stalled disk.
//!
//! Some faults show only while a node leads, so a follower cannot know whether it has recovered. The node may lead
//! again after a period that doubles whenever the fault returns. The back-off belongs to the node, because a back-off
//! of the shard would keep its current leader even if that leader is sick.

use std::time::Duration;

const FIRST: Duration = Duration::from_secs(64);
const LONGEST: Duration = Duration::from_secs(1024);

/// A fault that returns more than this long after the end of its back-off counts as a new fault.
const MEMORY: Duration = Duration::from_secs(3600);

/// How long the back-off lasts after each symptom. It need not double: a fault that shows on a follower can be observed
/// without letting the node lead.
const AFTER_SYMPTOM: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct BackOff {
    /// The length of the back-off after the last hand-over, and its end.
    last: Option<(Duration, Duration)>,
    until: Duration,
}

impl BackOff {
    pub fn is_on(&self, now: Duration) -> bool {
        now < self.until
    }

    pub fn note_symptom(&mut self, now: Duration) {
        self.until = self.until.max(now + AFTER_SYMPTOM);
    }

    pub fn note_hand_over(&mut self, now: Duration) {
        let length = match self.last {
            // The node hands over each of its shards, and may need several attempts.
            Some((length, end)) if now < end => length,
            Some((length, end)) if now < end + MEMORY => LONGEST.min(2 * length),
            _ => FIRST,
        };
        self.last = Some((length, now + length));
        self.until = self.until.max(now + length);
    }
}
