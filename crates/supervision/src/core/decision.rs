//! The decisions of the core.

use std::time::Duration;

use super::ChildId;

/// An action for the runner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Start {
        child: ChildId,
        generation: u64,
    },
    Stop(ChildId),
    Kill(ChildId),
    /// Report that the child is still starting. Its start timeout, if it has one, is kept by its incarnation.
    ReportSlowStart(ChildId),
}

/// What follows from an exit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Nothing: the exit is that of an earlier incarnation.
    Stale,
    /// Nothing: the child was being stopped.
    Expected,
    /// The child ended by itself and is not restarted.
    NotRestarted,
    /// The child, or its group, is restarted after this delay.
    Restart(Duration),
    /// The restart limit is reached, and the supervisor ends.
    GiveUp,
}
