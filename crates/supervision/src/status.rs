//! What a tree reports about its members.

use std::fmt;

use super::exit::Exit;
use super::mailbox::MailboxMetrics;

/// The status of an actor, or of a supervisor and all below it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// Its name under its supervisor.
    pub name: String,
    /// What it is doing.
    pub state: State,
    /// The number of its latest incarnation.
    pub generation: u64,
    /// How often it was started again.
    pub restarts: u64,
    /// Why it last ended, if it did.
    pub last_exit: Option<Exit>,
    /// The mailbox of an actor that has an [`Address`](super::Address).
    pub mailbox: Option<MailboxMetrics>,
    /// The children of a supervisor, in start order.
    pub children: Vec<Status>,
}

/// The state of a child.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// It is being built, or waits for earlier siblings to start.
    #[default]
    Starting,
    /// It is up.
    Running,
    /// It failed, and is restarted after a delay.
    BackingOff,
    /// It is being stopped.
    Stopping,
    /// It ended for good.
    Stopped,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::BackingOff => "backing-off",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
        })
    }
}
