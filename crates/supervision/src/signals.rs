//! Control signals from a supervisor to an incarnation of a child. They bypass the mailbox, so that they also reach
//! an actor that is overloaded or waiting.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// Stop gracefully, with all hooks.
    Stop,
    /// Like `Stop`, but no restart will follow: handle the waiting messages first.
    Drain,
    /// Drop the actor immediately, without hooks.
    Kill,
    /// Panic with this message.
    Crash(String),
    /// Block the thread.
    Block(Duration),
    /// Pause, without blocking the thread.
    Stall(Duration),
}

/// The signals to one incarnation. Every incarnation has its own, so that a late signal cannot reach the wrong one.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    pending: AtomicBool,
    inner: Mutex<Inner>,
    /// Odd while the actor is being polled. Only its own thread writes this.
    polls: AtomicU64,
}

#[derive(Debug, Default)]
struct Inner {
    queue: VecDeque<Signal>,
    waker: Option<Waker>,
}

impl Signals {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn send(&self, signal: Signal) {
        let waker = {
            let mut inner = self.inner();
            inner.queue.push_back(signal);
            self.pending.store(true, Ordering::Release);
            inner.waker.clone()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Causes a poll, so that [`Signals::polls`] shows whether the thread is blocked.
    pub fn request_poll(&self) {
        let waker = self.inner().waker.clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Must be called before [`Signals::take`], or a signal sent in between goes unnoticed.
    pub fn set_waker(&self, waker: &Waker) {
        self.inner().waker = Some(waker.clone());
    }

    /// Returns the next signal, if any. Costs one atomic load if there is none.
    pub fn take(&self) -> Option<Signal> {
        if !self.pending.load(Ordering::Acquire) {
            return None;
        }
        let mut inner = self.inner();
        let signal = inner.queue.pop_front();
        self.pending.store(!inner.queue.is_empty(), Ordering::Release);
        signal
    }

    /// Waits for the next signal.
    pub async fn next(&self) -> Signal {
        poll_fn(|cx: &mut Context<'_>| {
            self.set_waker(cx.waker());
            self.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    pub fn poll_begins(&self) {
        self.polls.store(self.polls.load(Ordering::Relaxed).wrapping_add(1), Ordering::Release);
    }

    pub fn poll_ends(&self) {
        self.poll_begins();
    }

    /// Counts as the end of a poll and the beginning of the next, so that many slow messages are not one long poll.
    pub fn poll_advances(&self) {
        self.polls.store(self.polls.load(Ordering::Relaxed).wrapping_add(2), Ordering::Release);
    }

    /// The number of times that a poll began or ended.
    pub fn polls(&self) -> u64 {
        self.polls.load(Ordering::Acquire)
    }
}
