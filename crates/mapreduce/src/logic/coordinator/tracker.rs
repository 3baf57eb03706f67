//! Tracks the progress of a job's attempts, to find stalled ones and stragglers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::logic::job::{Attempt, Phase};
use crate::logic::report::Progress;

/// The number of recent durations to keep for each phase.
const MAX_DURATIONS: usize = 101;
/// The number of finished tasks that are needed to know how long a task of the phase takes.
const MIN_DURATIONS: usize = 3;
/// A straggler has run for this many times the median duration.
const STRAGGLER_FACTOR: u32 = 3;

/// The progress of a job's attempts.
#[derive(Clone, Debug, Default)]
pub(super) struct ProgressTracker {
    running: BTreeMap<Attempt, TrackedAttempt>,
    /// How long the last finished tasks of each phase took.
    finished: [VecDeque<Duration>; Phase::ALL.len()],
}

/// The progress of an attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct TrackedAttempt {
    pub(super) started: Duration,
    pub(super) progress: Progress,
    last_progress: Duration,
}

impl ProgressTracker {
    /// Tracks an attempt from now on. It may have started under an earlier coordinator.
    pub(super) fn start(&mut self, attempt: Attempt, now: Duration) {
        self.running.insert(
            attempt,
            TrackedAttempt { started: now, progress: Progress::default(), last_progress: now },
        );
    }

    pub(super) fn update(&mut self, attempt: Attempt, progress: Progress, now: Duration) {
        if let Some(tracked) = self.running.get_mut(&attempt) {
            if progress.steps != tracked.progress.steps {
                tracked.last_progress = now;
            }
            tracked.progress = progress;
        }
    }

    pub(super) fn finish(&mut self, attempt: Attempt, now: Duration) {
        if let Some(tracked) = self.running.remove(&attempt) {
            let durations = &mut self.finished[attempt.task.phase as usize];
            if durations.len() == MAX_DURATIONS {
                durations.pop_front();
            }
            durations.push_back(now.saturating_sub(tracked.started));
        }
    }

    /// Stops tracking an attempt that did not finish.
    pub(super) fn remove(&mut self, attempt: Attempt) {
        self.running.remove(&attempt);
    }

    /// Ignores a pause in which the coordinator received no reports.
    pub(super) fn extend_deadlines(&mut self, pause: Duration) {
        for tracked in self.running.values_mut() {
            tracked.started += pause;
            tracked.last_progress += pause;
        }
    }

    /// Returns the attempts without progress for at least `limit`.
    pub(super) fn stalled(&self, now: Duration, limit: Duration) -> impl Iterator<Item = Attempt> {
        let stalled = self
            .running
            .iter()
            .filter(move |(_, tracked)| now.saturating_sub(tracked.last_progress) >= limit);
        stalled.map(|(attempt, _)| *attempt)
    }

    /// Restarts the stall timer of an attempt, because it could not make progress.
    pub(super) fn reset_stall_timer(&mut self, attempt: Attempt, now: Duration) {
        if let Some(tracked) = self.running.get_mut(&attempt) {
            tracked.last_progress = now;
        }
    }

    pub(super) fn get(&self, attempt: Attempt) -> Option<TrackedAttempt> {
        self.running.get(&attempt).copied()
    }

    /// Returns the stragglers of a phase that have run for at least `min_runtime`, slowest first.
    pub(super) fn stragglers(&self, phase: Phase, now: Duration, min_runtime: Duration) -> Vec<Attempt> {
        let running_long = |(attempt, tracked): (&Attempt, &TrackedAttempt)| {
            let runtime = now.saturating_sub(tracked.started);
            (attempt.task.phase == phase && runtime >= min_runtime).then_some((runtime, *attempt))
        };
        let mut slow: Vec<(Duration, Attempt)> = self.running.iter().filter_map(running_long).collect();
        let durations = &self.finished[phase as usize];
        if durations.len() < MIN_DURATIONS || slow.is_empty() {
            return Vec::new();
        }
        let mut durations: Vec<Duration> = durations.iter().copied().collect();
        durations.sort_unstable();
        let limit = durations[durations.len() / 2] * STRAGGLER_FACTOR;
        slow.retain(|(runtime, _)| *runtime >= limit);
        slow.sort_unstable_by_key(|(runtime, attempt)| (Reverse(*runtime), *attempt));
        slow.into_iter().map(|(_, attempt)| attempt).collect()
    }
}
