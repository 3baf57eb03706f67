//! The timeouts that end an incarnation which makes no progress.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, sleep};

use super::child::ChildOptions;

/// The timeouts of an actor, or those that a supervisor passes on. `Duration::MAX`: no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub start: Duration,
    pub hang: Duration,
}

impl Timeouts {
    pub const DEFAULT: Self = Self { start: Duration::from_secs(60), hang: Duration::from_secs(60) };

    pub fn overridden_by(self, options: &ChildOptions) -> Self {
        Self {
            start: options.start_timeout.unwrap_or(self.start),
            hang: options.hang_timeout.unwrap_or(self.hang),
        }
    }
}

/// The number of intervals that make up a timeout.
const INTERVALS: u32 = 4;

/// Measures the time without progress by counting ticks, each of which is set when the previous one is seen. A process
/// that was suspended or starved for any time therefore loses one interval, and not the whole timeout.
pub(crate) struct HangTimer {
    limit: Duration,
    /// `None` before the first poll. Most factories never need one.
    sleep: Option<Pin<Box<Sleep>>>,
    /// The ticks since the last progress. The first of them only begins a whole interval.
    ticks: u32,
}

impl HangTimer {
    /// A timer whose first interval begins with its first poll. `None`: there is no limit.
    pub fn for_start(limit: Duration) -> Option<Self> {
        Self::for_waits(limit).map(|timer| Self { ticks: 1, ..timer })
    }

    /// A timer for waits, which may begin at any moment. `None`: there is no limit.
    pub fn for_waits(limit: Duration) -> Option<Self> {
        (limit != Duration::MAX).then_some(Self { limit, sleep: None, ticks: 0 })
    }

    /// Returns `Ready` once per interval. Between ticks this costs one atomic load, because the waker of a task does
    /// not change.
    pub fn poll_tick(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let tick = match &self.sleep {
            Some(sleep) if !sleep.is_elapsed() => return Poll::Pending,
            Some(_) => Poll::Ready(()),
            None => Poll::Pending,
        };
        let interval = (self.limit / INTERVALS).max(Duration::from_millis(1));
        let next = self.sleep.insert(Box::pin(sleep(interval)));
        // A task that has used up its budget would not register the timer.
        if pin!(unconstrained(next.as_mut())).poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        tick
    }

    /// Counts a tick. Returns the limit if it is exceeded.
    pub fn count_tick(&mut self) -> Option<Duration> {
        self.ticks += 1;
        (self.ticks > INTERVALS).then_some(self.limit)
    }

    pub fn note_progress(&mut self) {
        self.ticks = 0;
    }
}
