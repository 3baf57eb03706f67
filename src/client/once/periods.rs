//! Decides whether a call runs its job. All times are Unix times in milliseconds.
//!
//! The rule: a job succeeds once in each period of the local clock, and the repeat of a failed run counts for the
//! period of that run. Whatever the clock says, a call is skipped for 35% of a period after a successful run began, and
//! runs after 65% of a period without any call.
//!
//! The 35% and 65% rule alone handles a schedule with one call in each period, wherever the period boundaries are.
//! Nothing older than the last successful run has any effect, so a one-off event cannot shift a schedule permanently.

use super::calendar::{Zone, end_of_period};
use super::record::{Schedule, Success};

/// The longest period. Adding a few such periods to a time from a record cannot overflow.
pub(super) const LONGEST_MS: u64 = 100 * 366 * super::calendar::DAY_MS;
/// All calls are skipped for this percentage of a period after a successful run began (the *rest*). After the remaining
/// percentage without any call (the *pause*), the next call runs the job.
///
/// Because rest and pause add up to one period, two crontab lines yield one run. For a period of a day, neither is a
/// whole or half hour, at which jitter would decide. For a period of three hours, a gap of two hours counts as a pause.
const REST_PERCENT: u64 = 35;
/// A run is early if less than this percentage of a period has passed. February is longer than 90% of 31 days.
const EARLY_PERCENT: u64 = 90;
/// The number of consecutive early runs that cannot be explained by daylight saving time or a manual call.
const EARLY_RUNS: u64 = 3;
/// Calls within this percentage of a period after a run's start count as the same cron entry on other machines.
const SEPARATE_PERCENT: u64 = 2;
/// A run is late if more than this percentage of a period has passed since the last one.
const LATE_PERCENT: u64 = 150;
/// The number of consecutive late runs that cannot be explained by a weekend or an outage.
const LATE_RUNS: u64 = 2;
/// Calls that are this percentage of a period apart are lines of their own, and not a poll.
const SPARSE_PERCENT: u64 = 25;

/// How a schedule fails to run its job once in each period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Misfit {
    /// The calls come a little less than a period apart, so that each of them runs the job.
    TooOften,
    /// Calls are skipped, although other periods have none.
    TooRarely,
    /// A call that looks like the retry of the last run has fallen into the next period.
    RetryRuns,
}

/// The period of a caller, and its time zone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rule {
    period_ms: u64,
    zone: Zone,
}

/// When the next call runs the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Due {
    /// The time from which a call runs the job, if no other call comes before then.
    pub at_ms: u64,
    /// The time from which a call runs the job, however many calls come before then.
    pub latest_ms: u64,
}

impl Rule {
    pub fn new(period_ms: u64, zone: Zone) -> Option<Rule> {
        (1..=LONGEST_MS).contains(&period_ms).then_some(Rule { period_ms, zone })
    }

    pub fn due(self, last: &Success) -> Due {
        let Some(schedule) = last.schedule else {
            let at_ms = last.due_in_0_7(self.period_ms);
            return Due { at_ms, latest_ms: at_ms };
        };
        let rested_ms = last.began_ms + self.rest_ms();
        let latest_ms = self.end_ms(schedule).max(rested_ms);
        Due { at_ms: (schedule.seen_ms + self.pause_ms()).clamp(rested_ms, latest_ms), latest_ms }
    }

    /// Whether a call runs the job. A call never runs it if a successful run began while the call waited for the lock.
    pub fn is_due(self, last: Option<&Success>, called_ms: u64) -> bool {
        last.is_none_or(|last| called_ms >= self.due(last).at_ms)
    }

    /// Returns the updated record after a skipped call, or `None` if the update would change neither when the job is
    /// due nor its [misfit](Self::misfit).
    pub fn after_skip(self, last: &Success, called_ms: u64) -> Option<Success> {
        let schedule = last.schedule?;
        // Callers in different time zones use the latest end of the period. Otherwise each zone would run the job once.
        let end_ms = self.end_ms(schedule).max(end_of_period(schedule.first_ms, self.period_ms, self.zone));
        let seen_ms = schedule.seen_ms.max(called_ms);
        let schedule = Some(Schedule { period_ms: self.period_ms, end_ms, seen_ms, ..schedule });
        let next = self.with_start(Success { schedule, ..last.clone() });
        let matters = self.due(&next) != self.due(last) || self.has_skipped(&next) != self.has_skipped(last);
        matters.then_some(next)
    }

    fn percent_ms(self, percent: u64) -> u64 {
        self.period_ms * percent / 100
    }

    /// Whether a separate call was skipped after this success.
    fn has_skipped(self, success: &Success) -> bool {
        success.schedule.is_some_and(|it| it.seen_ms > success.began_ms + self.percent_ms(SEPARATE_PERCENT))
    }

    /// Returns what a run with this schedule shows to be wrong with the calls.
    pub fn misfit(self, last: Option<&Success>, run: Schedule) -> Option<Misfit> {
        let is_retry = |before: Schedule| {
            run.first_ms < before.first_ms + self.pause_ms()
                && run.first_ms >= before.seen_ms + self.percent_ms(SPARSE_PERCENT)
        };
        if run.early_runs >= EARLY_RUNS {
            Some(Misfit::TooOften)
        } else if run.late_runs >= LATE_RUNS {
            Some(Misfit::TooRarely)
        } else {
            last?.schedule.is_some_and(is_retry).then_some(Misfit::RetryRuns)
        }
    }

    /// Returns the record of a run that begins at `now_ms`. `tried_ms` is the first call of an earlier, failed run.
    pub fn run(self, last: Option<&Success>, tried_ms: Option<u64>, called_ms: u64, now_ms: u64) -> Success {
        assert!(self.is_due(last, called_ms), "only a call that is due runs the job");
        let began_ms = now_ms.max(called_ms);
        let is_open = |first_ms: &u64| {
            *first_ms <= began_ms
                && began_ms - first_ms < self.pause_ms()
                && last.is_none_or(|last| last.began_ms < *first_ms)
        };
        let first_ms = tried_ms.into_iter().chain([called_ms]).find(is_open).unwrap_or(began_ms);
        let is_early = |before: &Schedule| {
            called_ms >= before.seen_ms + self.pause_ms()
                && first_ms < before.first_ms + self.period_ms * EARLY_PERCENT / 100
        };
        let before = last.and_then(|last| last.schedule).filter(is_early);
        let is_late = |before: &Schedule| first_ms > before.first_ms + self.percent_ms(LATE_PERCENT);
        let late_after =
            last.filter(|last| self.has_skipped(last)).and_then(|last| last.schedule).filter(is_late);
        let schedule = Schedule {
            period_ms: self.period_ms,
            late_runs: late_after.map_or(0, |before| before.late_runs + 1),
            first_ms,
            end_ms: end_of_period(first_ms, self.period_ms, self.zone),
            seen_ms: began_ms,
            early_runs: before.map_or(0, |before| before.early_runs + 1),
        };
        self.with_start(Success { began_ms, schedule: Some(schedule), ..Success::default() })
    }

    fn rest_ms(self) -> u64 {
        (self.period_ms * REST_PERCENT).div_ceil(100)
    }

    fn pause_ms(self) -> u64 {
        self.period_ms - self.rest_ms()
    }

    fn end_ms(self, schedule: Schedule) -> u64 {
        if schedule.period_ms == self.period_ms {
            schedule.end_ms
        } else {
            end_of_period(schedule.first_ms, self.period_ms, self.zone)
        }
    }

    /// Sets `start_ms` so that callers of 0.7.0 find the job due at the same time as this release does.
    fn with_start(self, success: Success) -> Success {
        let due_ms = self.due(&success).at_ms;
        success.with_due_in_0_7(due_ms, self.period_ms)
    }
}

#[cfg(test)]
mod tests;
