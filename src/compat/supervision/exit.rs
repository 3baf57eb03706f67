//! The released enums. They cannot gain variants, and those of the crate can.

use std::fmt;

use actix_supervision as engine;

/// Why an incarnation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The actor stopped itself.
    Normal,
    /// Its supervisor stopped it.
    Stopped,
    /// It was killed: on request, because it did not stop in time, or because it hung. Its hooks did not run.
    Killed,
    /// It panicked in a handler, hook, timer, future, factory or destructor.
    Panicked(String),
    /// Its factory returned this error, or it failed with it.
    Failed(String),
    /// Its thread, arbiter or task set terminated.
    Lost,
    /// A supervisor reached its restart limit.
    GaveUp(String),
}

impl Exit {
    /// Whether this exit is a failure. Failures count towards the restart limit, and only they restart a
    /// [`Transient`](super::Restart::Transient) child.
    pub fn is_failure(&self) -> bool {
        !matches!(self, Self::Normal | Self::Stopped)
    }

    pub(super) fn of(exit: engine::Exit) -> Self {
        match exit {
            engine::Exit::Normal => Self::Normal,
            engine::Exit::Stopped => Self::Stopped,
            engine::Exit::Killed | engine::Exit::Hung(_) => Self::Killed,
            engine::Exit::Panicked(text) => Self::Panicked(text),
            engine::Exit::StartFailed(text) | engine::Exit::Failed(text) => Self::Failed(text),
            engine::Exit::Lost => Self::Lost,
            engine::Exit::GaveUp(text) => Self::GaveUp(text),
            other => Self::Failed(other.to_string()),
        }
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exit = match self.clone() {
            Self::Normal => engine::Exit::Normal,
            Self::Stopped => engine::Exit::Stopped,
            Self::Killed => engine::Exit::Killed,
            Self::Panicked(text) => engine::Exit::Panicked(text),
            Self::Failed(text) => engine::Exit::StartFailed(text),
            Self::Lost => engine::Exit::Lost,
            Self::GaveUp(text) => engine::Exit::GaveUp(text),
        };
        fmt::Display::fmt(&exit, f)
    }
}

/// So that `?` works with [`SupervisorRef::ready`](super::SupervisorRef::ready).
impl std::error::Error for Exit {}

/// Why a request to a supervisor failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChildError {
    /// The supervisor is not running, or is shutting down.
    #[error("the supervisor is not running")]
    SupervisorGone,
    /// A child of this name is running.
    #[error("there already is a child named {0}")]
    Duplicate(String),
    /// There is no child of this name.
    #[error("there is no child named {0}")]
    Unknown(String),
    /// The name is empty or contains a `/`.
    #[error("{0:?} is not a valid name for a child")]
    BadName(String),
    /// The child ended before it was up. It may be restarted, depending on its [`Restart`](super::Restart).
    #[error("the child did not start: {0}")]
    NotStarted(Exit),
}

impl ChildError {
    pub(super) fn of(error: engine::ChildError) -> Self {
        match error {
            engine::ChildError::SupervisorGone => Self::SupervisorGone,
            engine::ChildError::Duplicate(name) => Self::Duplicate(name),
            engine::ChildError::Unknown(name) => Self::Unknown(name),
            engine::ChildError::BadName(name) => Self::BadName(name),
            engine::ChildError::NotStarted(exit) => Self::NotStarted(Exit::of(exit)),
            other => Self::NotStarted(Exit::Failed(other.to_string())),
        }
    }
}
