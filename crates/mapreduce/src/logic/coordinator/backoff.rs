//! Delays the next attempt of a task after a failure that may be transient, such as an outage of the input.
//!
//! The delay applies to all workers, because they share the input. A failure of a function has no delay, so a job with
//! a bug fails quickly.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::logic::failure::Cause;
use crate::logic::job::TaskId;
use crate::logic::record::JobEvent;
use crate::logic::table::Table;

/// The delays after the first failures of a task.
const FIRST_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];
/// The delay after further failures, and before the last attempt. So a job with retries survives any shorter outage.
const LONG_DELAY: Duration = Duration::from_secs(10);

/// The earliest times for the next attempts of a job's tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct Backoff(BTreeMap<TaskId, Duration>);

impl Backoff {
    /// Takes note of an event that `table` has just applied.
    pub(super) fn observe(&mut self, record: &JobEvent, table: &Table, max_failures: u32, now: Duration) {
        match record {
            JobEvent::Failed { attempt, failure } if failure.cause == Cause::Machine => {
                let failures = table.task(attempt.task).expect("the table has applied the event").failures;
                let is_last_attempt = failures + 1 >= max_failures;
                let short = FIRST_DELAYS.get(failures as usize - 1).filter(|_| !is_last_attempt);
                self.0.insert(attempt.task, now + *short.unwrap_or(&LONG_DELAY));
            }
            JobEvent::Started { attempt, .. } | JobEvent::Done { attempt, .. } => {
                self.0.remove(&attempt.task);
            }
            _ => {}
        }
    }

    /// Returns whether the next attempt of a task must wait.
    pub(super) fn delays(&self, task: TaskId, now: Duration) -> bool {
        self.0.get(&task).is_some_and(|earliest| now < *earliest)
    }
}
