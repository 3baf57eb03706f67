//! The time after a sickness in which a node ranks below the healthy ones.
//!
//! Some faults show only while a node leads, so the node cannot know whether it is cured. It gets another try after a
//! time that doubles whenever the sickness returns.

use std::time::Duration;

const FIRST: Duration = Duration::from_secs(64);
const LONGEST: Duration = Duration::from_secs(1024);

/// A sickness that returns later than this after the end of its back-off counts as a new one.
const MEMORY: Duration = Duration::from_secs(3600);

/// How long the back-off lasts after a symptom. A node that shows its sickness as a follower needs no try as leader.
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
