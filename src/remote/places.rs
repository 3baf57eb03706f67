//! Bounds the unfinished handlers of a name.
//!
//! An asynchronous handler leaves the mailbox when it starts, so the mailbox cannot bound them. Instead, a message
//! takes a *place* before it enters the mailbox, and keeps it until its handler has finished, even without a caller.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::frame::{MAX_OPEN_ASKS, Mode};
use super::triage::Triage;
use crate::net::wait::{Piece, Unfinished};

/// The places of one name.
#[derive(Default)]
pub(super) struct Places {
    /// For the messages of all callers, if the program has set a limit.
    limited: Option<Arc<Semaphore>>,
    pub limit: Option<usize>,
    /// The places of closed connections that have left handlers behind. New connections take them over, so that
    /// callers that restart do not add to a backlog.
    inherited: Mutex<Vec<Arc<Semaphore>>>,
    /// Counts the asks that have a place, and those of them whose callers still wait.
    asks: Unfinished,
    awaited: Unfinished,
    /// Counts the awaited asks that have begun since it was last taken.
    recent: Mutex<Unfinished>,
    pub triage: Arc<Mutex<Triage>>,
}

impl Places {
    pub fn limited(limit: usize) -> Places {
        assert!(limit > 0, "max_unfinished must be at least 1");
        let limited = Semaphore::new(limit.min(Semaphore::MAX_PERMITS));
        Places { limited: Some(Arc::new(limited)), limit: Some(limit), ..Places::default() }
    }

    pub fn for_connection(self: &Arc<Self>) -> Arc<Share> {
        let inherited = self.inherited.lock().pop();
        let asks = inherited.unwrap_or_else(|| Arc::new(Semaphore::new(MAX_OPEN_ASKS)));
        Arc::new(Share { places: self.clone(), asks })
    }

    /// Counts an ask as awaited by its caller, until the result is dropped.
    pub fn await_ask(&self) -> [Piece; 2] {
        [self.awaited.begin(), self.recent.lock().begin()]
    }

    /// Returns a count of the awaited asks that have begun since the last call. It falls as they end.
    pub fn take_recent_asks(&self) -> Unfinished {
        std::mem::take(&mut self.recent.lock())
    }

    /// Returns the number of asks that have a place, but no caller.
    pub fn abandoned(&self) -> usize {
        self.asks.count().saturating_sub(self.awaited.count())
    }
}

/// The places of one connection.
pub(super) struct Share {
    pub places: Arc<Places>,
    asks: Arc<Semaphore>,
}

/// Frees a place when it is dropped.
pub(super) struct PlaceGuard {
    _of_connection: Option<OwnedSemaphorePermit>,
    _of_name: Option<OwnedSemaphorePermit>,
    _counted: Option<Piece>,
}

impl Share {
    /// Waits for a place. Connections get places in the order in which they began to wait.
    pub async fn take(&self, mode: Mode) -> PlaceGuard {
        let is_ask = mode == Mode::Ask;
        PlaceGuard {
            _of_connection: acquire(is_ask.then_some(&self.asks)).await,
            _of_name: acquire(self.places.limited.as_ref()).await,
            _counted: is_ask.then(|| self.places.asks.begin()),
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.asks.available_permits() < MAX_OPEN_ASKS {
            self.places.inherited.lock().push(self.asks.clone());
        }
    }
}

async fn acquire(semaphore: Option<&Arc<Semaphore>>) -> Option<OwnedSemaphorePermit> {
    Some(semaphore?.clone().acquire_owned().await.expect("it is never closed"))
}
