//! The reason why a supervised actor ended.

use std::fmt;
use std::time::Duration;

/// Why an incarnation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exit {
    /// The actor stopped itself.
    Normal,
    /// Its supervisor stopped it.
    Stopped,
    /// It was killed, on request or because it did not stop in time. Its hooks did not run.
    Killed,
    /// It panicked in a handler, hook, timer, future, factory or destructor.
    Panicked(String),
    /// Its factory returned this error, or exceeded its start timeout.
    StartFailed(String),
    /// It called [`fail`](super::Fail::fail), or its [future](super::Child::future) returned this error.
    Failed(String),
    /// It made no progress for this time, while it waited. Its hooks did not run.
    Hung(Duration),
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
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Normal => f.write_str("stopped itself"),
            Self::Stopped => f.write_str("stopped by its supervisor"),
            Self::Killed => f.write_str("killed"),
            Self::Panicked(text) => write!(f, "panicked: {text}"),
            Self::StartFailed(text) => write!(f, "failed to start: {text}"),
            Self::Failed(text) => write!(f, "failed: {text}"),
            Self::Hung(time) => write!(f, "hung: no progress for {time:?}"),
            Self::Lost => f.write_str("its thread terminated"),
            Self::GaveUp(text) => write!(f, "restart limit reached: {text}"),
        }
    }
}

/// So that `?` works with [`Tree::start`](super::Tree::start).
impl std::error::Error for Exit {}

/// Returns the message of a panic, if its payload is text.
pub fn panic_text(payload: &(dyn std::any::Any + Send)) -> String {
    if let Some(text) = payload.downcast_ref::<String>() {
        text.clone()
    } else if let Some(text) = payload.downcast_ref::<&str>() {
        (*text).to_owned()
    } else {
        "(no message)".to_owned()
    }
}
