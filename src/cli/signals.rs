//! The signals that stop a command.

use futures_util::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::node::exit::{self, Failure};

/// Receives SIGINT, SIGTERM and SIGHUP.
pub(super) struct Signals(Vec<Signal>);

impl Signals {
    /// Starts to receive the signals, which then no longer end the process. Panics outside a tokio runtime.
    pub(super) fn listen() -> Result<Self, Failure> {
        let mut signals = vec![watch(SignalKind::interrupt())?, watch(SignalKind::terminate())?];
        // A command that was started with `nohup` must survive its terminal.
        if !is_ignored(libc::SIGHUP) {
            signals.push(watch(SignalKind::hangup())?);
        }
        Ok(Signals(signals))
    }

    /// Waits for the next signal.
    pub(super) async fn any(&mut self) {
        select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    }

    /// Does some work until the next signal, which makes it fail with the message that `interrupted` returns.
    pub(super) async fn interruptible<T, M: Into<String>>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
        interrupted: impl FnOnce() -> M,
    ) -> Result<T, Failure> {
        tokio::select! {
            // If the work handles signals itself, its message is more precise.
            biased;
            result = work => result,
            () = self.any() => Err(Failure::new(exit::INTERRUPTED, interrupted())),
        }
    }
}

/// Starts to receive a signal, which then no longer ends the process.
pub(super) fn watch(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::internal(format!("cannot register a signal handler: {error}")))
}

pub(super) fn is_ignored(number: i32) -> bool {
    // SAFETY: all zeros is a valid value of this struct, and the call only writes to it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(number, std::ptr::null(), &mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
    }
}
