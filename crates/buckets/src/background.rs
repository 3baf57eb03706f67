//! Runs requests on a background thread, and waits for their results.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::task::AbortHandle;

use crate::error::{Error, Kind, Result};

/// The interval at which a waiting thread checks whether its caller has cancelled the request.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running request. It is aborted when this value is dropped.
pub struct Pending<T> {
    response: Receiver<Result<T>>,
    task: AbortHandle,
}

/// Starts a request on the background thread.
pub(crate) fn start<T: Send + 'static>(
    request: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<Pending<T>> {
    let (sender, response) = channel();
    let no_thread = |error| Error::new(Kind::Unavailable, format!("cannot start a thread: {error}"));
    let task = runtime_handle().map_err(no_thread)?.spawn(async move {
        // Sending fails if the caller no longer waits.
        let _ = sender.send(request.await);
    });
    Ok(Pending { response, task: task.abort_handle() })
}

impl<T> Pending<T> {
    /// Waits for the response, or until `proceed` returns false.
    pub(crate) fn wait(self, proceed: &dyn Fn() -> bool) -> Result<T> {
        loop {
            match self.response.recv_timeout(POLL_INTERVAL) {
                Ok(response) => return response,
                Err(RecvTimeoutError::Timeout) if proceed() => {}
                Err(RecvTimeoutError::Timeout) => return Err(Error::cancelled()),
                // The request panicked because of a bug in the client. The panic message is in the log.
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Error::new(Kind::Unavailable, "the store client panicked"));
                }
            }
        }
    }
}

impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns the runtime of the background thread, which is started by the first call.
fn runtime_handle() -> io::Result<Handle> {
    static RUNNING: Mutex<Option<Handle>> = Mutex::new(None);
    let mut running = RUNNING.lock();
    if let Some(handle) = &*running {
        return Ok(handle.clone());
    }
    let runtime = Builder::new_current_thread().enable_all().thread_name("objects-file").build()?;
    let handle = runtime.handle().clone();
    let serve = move || runtime.block_on(std::future::pending::<()>());
    std::thread::Builder::new().name("objects".into()).spawn(serve)?;
    Ok(running.insert(handle).clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancelling_ends_the_wait() {
        let pending = start(std::future::pending::<Result<()>>()).expect("a thread");
        assert_eq!(pending.wait(&|| false).expect_err("no response").kind(), Kind::Cancelled);
    }

    #[test]
    fn a_panic_fails_only_its_own_request() {
        let broken: Pending<()> = start(async { panic!("injected panic") }).expect("a thread");
        assert_eq!(broken.wait(&|| true).expect_err("a panic").kind(), Kind::Unavailable);
        let next = start(async { Ok(7) }).expect("a thread");
        assert!(matches!(next.wait(&|| true), Ok(7)));
    }
}
