//! Progress of long operations, shown only on a terminal.

use std::borrow::Cow;
use std::io::Write;
use std::sync::OnceLock;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// The interval at which a waiting line is redrawn.
const TICK: Duration = Duration::from_millis(200);

/// Gets the messages instead of the terminal, for a command whose standard error is a log.
pub(super) static LOG: OnceLock<fn(&str)> = OnceLock::new();

/// A progress line on standard error, which is erased when it is dropped.
pub(super) struct Progress(ProgressBar);

impl Progress {
    /// Shows a bar that is full after `length` steps.
    pub(super) fn bar(what: impl Into<Cow<'static, str>>, length: u64) -> Self {
        let style = ProgressStyle::with_template("{prefix} [{bar:30}] {msg}").expect("a correct template");
        Self(ProgressBar::with_draw_target(Some(length), target()).with_style(style).with_prefix(what))
    }

    /// Shows a line with a message and the time since now.
    pub(super) fn waiting(what: String) -> Self {
        let style = ProgressStyle::with_template("{spinner} {msg} {elapsed}").expect("a correct template");
        let bar = ProgressBar::with_draw_target(None, target()).with_style(style).with_message(what);
        bar.enable_steady_tick(TICK);
        Self(bar)
    }

    /// Like [`set`](Self::set), for work whose number of steps was not known at its start.
    pub(super) fn set_of(&self, position: u64, length: u64, message: String) {
        self.0.set_length(length);
        self.set(position, message);
    }

    /// Sets the number of finished steps, and the message.
    pub(super) fn set(&self, position: u64, message: String) {
        LOG.get().inspect(|log| log(&message));
        self.0.set_message(message);
        self.0.set_position(position);
    }

    /// Prints a line on standard error, above the progress line. Also prints it if standard error is not a terminal.
    pub(super) fn print(&self, text: &str) {
        // A failure to print must not stop the work.
        self.0.suspend(|| drop(writeln!(std::io::stderr(), "{text}")));
    }
}

fn target() -> ProgressDrawTarget {
    // indicatif draws only on a terminal, and clears a bar when it is dropped.
    if LOG.get().is_none() { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() }
}
