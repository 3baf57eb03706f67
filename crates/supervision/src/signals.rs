//! Control signals from a supervisor to an incarnation of a child. They bypass the mailbox, so that they also reach
//! an actor that is overloaded or waiting.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// Stop gracefully, with all hooks.
    Stop,
    /// Like `Stop`, but no restart will follow: handle the waiting messages first. Earlier incarnations have used
    /// this much of the shutdown timeout.
    Drain(Duration),
    /// Drop the actor immediately, without hooks.
    Kill,
    /// Panic with this message.
    Crash(String),
    /// Block the thread.
    Block(Duration),
    /// Pause, without blocking the thread.
    Stall(Duration),
}

thread_local! {
    /// The number of messages that the actors of this thread have taken from their addresses.
    static THREAD_MESSAGES: Arc<AtomicU64> = Arc::default();
}

/// The signals to one incarnation. Every incarnation has its own, so that a late signal cannot reach the wrong one.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    pending: AtomicBool,
    inner: Mutex<Inner>,
    /// Odd while the actor is being polled. Only its own thread writes this.
    polls: AtomicU64,
    has_taken_message: AtomicBool,
    /// The count of its thread, once it has one.
    thread_messages: OnceLock<Arc<AtomicU64>>,
    /// It is a worker of a pool, whose thread ends with it.
    has_own_thread: AtomicBool,
    is_killed: AtomicBool,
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
        if signal == Signal::Kill {
            self.is_killed.store(true, Ordering::Relaxed);
        }
        let mut inner = self.inner();
        inner.queue.push_back(signal);
        self.pending.store(true, Ordering::Release);
        drop(inner);
        self.request_poll();
    }

    /// Causes a poll, which takes the signals, and lets [`Signals::polls`] show whether the thread is blocked.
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
        self.has_taken_message.store(true, Ordering::Relaxed);
        if let Some(count) = self.thread_messages.get() {
            count.store(count.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
        }
    }

    pub fn has_taken_message(&self) -> bool {
        self.has_taken_message.load(Ordering::Relaxed)
    }

    /// Notes that the incarnation runs on the current thread.
    pub fn enter_thread(&self) {
        self.thread_messages.get_or_init(|| THREAD_MESSAGES.with(Arc::clone));
    }

    /// The number of messages that any actor has taken on the thread of the incarnation.
    pub fn thread_messages(&self) -> u64 {
        self.thread_messages.get().map_or(0, |count| count.load(Ordering::Relaxed))
    }

    pub fn note_own_thread(&self) {
        self.has_own_thread.store(true, Ordering::Relaxed);
    }

    pub fn has_own_thread(&self) -> bool {
        self.has_own_thread.load(Ordering::Relaxed)
    }

    /// Whether the watchdog leaves it alone.
    pub fn may_block(&self) -> bool {
        self.has_own_thread() && !self.is_killed.load(Ordering::Relaxed)
    }

    /// The number of times that a poll began or ended.
    pub fn polls(&self) -> u64 {
        self.polls.load(Ordering::Acquire)
    }
}
