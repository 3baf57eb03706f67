//! Decides when the history of a port is compacted automatically, and up to which revision.
//!
//! Every replica keeps a [`Compactor`], and only that of the leader is obeyed. So a new leader continues on time.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_logic::kv::op::Revision;

/// As in etcd. Between two compactions, slow watchers can catch up even if few revisions are kept.
const REVISIONS_INTERVAL: Duration = Duration::from_secs(300);
/// The longest time between two compactions by age.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// How often the revision is sampled between two compactions by age, and the shortest time between two samples.
const SAMPLES: u32 = 10;
const MIN_STEP: Duration = Duration::from_millis(50);

/// The part of the history that automatic compaction keeps.
#[derive(Clone, Copy, Debug)]
pub enum Retention {
    Time(Duration),
    Revisions(u64),
}

pub struct Compactor {
    retention: Retention,
    /// Revisions with the time at which they were first seen, the oldest first.
    samples: VecDeque<(Duration, Revision)>,
    /// The time and the revision of the last compaction by this node.
    last: Option<(Duration, Revision)>,
}

impl Compactor {
    pub fn new(retention: Retention) -> Compactor {
        Compactor { retention, samples: VecDeque::new(), last: None }
    }

    /// Returns the time between two calls of [`observe`](Self::observe).
    pub fn step(&self) -> Duration {
        match self.retention {
            Retention::Time(time) => (time.min(MAX_INTERVAL) / SAMPLES).max(MIN_STEP),
            Retention::Revisions(_) => REVISIONS_INTERVAL,
        }
    }

    /// Takes a revision that the store has reached by `now`. Returns the one at which a leader should compact.
    pub fn observe(&mut self, now: Duration, revision: Revision) -> Option<Revision> {
        let target = match self.retention {
            Retention::Revisions(count) => revision.saturating_sub(count),
            Retention::Time(time) => {
                // A replica that restarts goes back for a while.
                if self.samples.back().is_none_or(|(_, newest)| *newest < revision) {
                    self.samples.push_back((now, revision));
                }
                let is_old = |(seen, _): &(Duration, Revision)| *seen + time <= now;
                while self.samples.get(1).is_some_and(is_old) {
                    self.samples.pop_front();
                }
                let is_due = self.last.is_none_or(|(at, _)| at + time.min(MAX_INTERVAL) <= now);
                self.samples.front().filter(|sample| is_due && is_old(sample))?.1
            }
        };
        // Nothing precedes revision 1.
        (target > self.last.map_or(1, |(_, done)| done)).then_some(target)
    }

    /// Records that the history begins at `revision` or later.
    pub fn compacted(&mut self, now: Duration, revision: Revision) {
        self.last = Some((now, revision));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minutes and revisions of the compactions. The revision is 100 times the minute, until minute 40.
    fn compactions(retention: Retention, leads_from: u64) -> Vec<(u64, Revision)> {
        let mut compactor = Compactor::new(retention);
        let step = compactor.step().as_secs() / 60;
        let minutes = (step..100).step_by(step as usize);
        let compact = |minute: u64| {
            let now = Duration::from_secs(minute * 60);
            let target = compactor.observe(now, minute.min(40) * 100).filter(|_| minute >= leads_from)?;
            compactor.compacted(now, target);
            Some((minute, target))
        };
        minutes.filter_map(compact).collect()
    }

    #[test]
    fn the_retention_is_kept_and_a_new_leader_starts_at_once() {
        let time = Retention::Time(Duration::from_secs(20 * 60));
        assert_eq!(compactions(time, 0), [(22, 200), (42, 2200), (62, 4000)]);
        assert_eq!(compactions(time, 30), [(30, 1000), (50, 3000), (70, 4000)]);
        assert_eq!(compactions(Retention::Revisions(3000), 0), [(35, 500), (40, 1000)]);
    }
}
