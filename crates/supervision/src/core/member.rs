//! The core's state of one child.

use std::time::Duration;

use super::SLOW_START;
use crate::child::ChildOptions;
use crate::restart::Streak;

/// The phase of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Not running, but started again if it should run.
    Down,
    Starting,
    Up,
    Stopping,
    Killing,
    /// Ended for good.
    Done,
}

/// A child, with its current and its desired state.
#[derive(Debug)]
pub(super) struct Member {
    pub options: ChildOptions,
    /// Added at run time. Dynamic members stop together, and are removed when they end for good.
    pub dynamic: bool,
    pub phase: Phase,
    pub generation: u64,
    pub should_run: bool,
    /// To be stopped and started again, on request or with its group.
    pub restarting: bool,
    /// It has not yet started, failed or exceeded the time for a start. Later siblings wait for it.
    pub first_start: bool,
    pub up_since: Duration,
    pub not_before: Duration,
    /// When a stop becomes a kill, or a slow start is reported.
    pub deadline: Option<Duration>,
    pub streak: Streak,
    /// Its current incarnation has taken a message from its address.
    pub took_message: bool,
    /// Its last incarnation stopped itself.
    pub stopped_itself: bool,
}

impl Member {
    pub fn new(options: ChildOptions, dynamic: bool, generation: u64, streak: Streak) -> Self {
        Self {
            options,
            dynamic,
            phase: Phase::Down,
            generation,
            should_run: true,
            restarting: false,
            first_start: true,
            up_since: Duration::ZERO,
            not_before: Duration::ZERO,
            deadline: None,
            streak,
            took_message: false,
            stopped_itself: false,
        }
    }

    /// Begins the next incarnation, and returns its generation. A stop that is in progress keeps its deadline.
    pub fn start(&mut self, now: Duration) -> u64 {
        if self.phase != Phase::Stopping {
            self.phase = Phase::Starting;
            self.deadline = Some(now.saturating_add(SLOW_START));
        }
        self.took_message = false;
        self.generation += 1;
        self.generation
    }

    /// Whether the end of its incarnation is put down to a message: a tolerated failure, or a worker of a pool that
    /// stops itself to get a new state.
    pub fn blames_message(&self, failed: bool) -> bool {
        let is_expected =
            if failed { self.options.tolerates_bad_messages } else { self.options.has_own_thread };
        self.took_message && is_expected
    }

    pub fn alive(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Up | Phase::Stopping | Phase::Killing)
    }

    /// Whether it is in its desired state.
    pub fn settled(&self) -> bool {
        self.phase == Phase::Done || (self.phase == Phase::Up && self.should_run && !self.restarting)
    }
}
