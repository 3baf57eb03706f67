//! The reason why a supervised actor ended.

use std::time::Duration;

/// Why an incarnation ended. It is an error, so that `?` works with [`Tree::start`](super::Tree::start).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Exit {
    /// The actor stopped itself.
    #[error("stopped itself")]
    Normal,
    /// Its supervisor stopped it.
    #[error("stopped by its supervisor")]
    Stopped,
    /// It was killed, on request or because it did not stop in time. Its hooks did not run.
    #[error("killed")]
    Killed,
    /// It panicked in a handler, hook, timer, future, factory or destructor.
    #[error("panicked: {0}")]
    Panicked(String),
    /// Its factory returned this error, or exceeded its start timeout.
    #[error("failed to start: {0}")]
    StartFailed(String),
    /// It called [`fail`](super::Fail::fail), or its [future](super::Child::future) returned this error.
    #[error("failed: {0}")]
    Failed(String),
    /// It made no progress for this time, while it waited. Its hooks did not run.
    #[error("hung: no progress for {0:?}")]
    Hung(Duration),
    /// Its thread, arbiter or task set terminated.
    #[error("its thread terminated")]
    Lost,
    /// A supervisor reached its restart limit.
    #[error("restart limit reached: {0}")]
    GaveUp(String),
}

impl Exit {
    /// Whether this exit is a failure. Failures count towards the restart limit, and only they restart a
    /// [`Transient`](super::Restart::Transient) child.
    pub fn is_failure(&self) -> bool {
        !matches!(self, Self::Normal | Self::Stopped)
    }
}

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
