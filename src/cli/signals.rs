//! The signals that stop a command.

use std::future::pending;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::node::exit::{self, Failure};

/// Receives SIGINT, SIGTERM and SIGHUP.
pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None`: the command was started with `nohup`, so it must survive its terminal.
    hangup: Option<Signal>,
}

impl Signals {
    /// Starts to receive the signals, which then no longer end the process. Panics outside a tokio runtime.
    pub(super) fn listen() -> Result<Self, Failure> {
        let hangup = if is_ignored(libc::SIGHUP) { None } else { Some(watch(SignalKind::hangup())?) };
        Ok(Signals {
            interrupt: watch(SignalKind::interrupt())?,
            terminate: watch(SignalKind::terminate())?,
            hangup,
        })
    }

    /// Waits for the next signal and returns its number.
    pub(super) async fn any(&mut self) -> i32 {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => libc::SIGINT,
            _ = self.terminate.recv() => libc::SIGTERM,
            _ = hangup => libc::SIGHUP,
        }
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
            _ = self.any() => Err(Failure::new(exit::INTERRUPTED, interrupted())),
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
