//! Makes `fork` safe.
//!
//! A child has the memory of its parent, but not its threads. So it must not use or drop what it has inherited: it
//! would send a second command under a stamp of its parent, or release its parent's locks. It must not inherit a locked
//! global mutex of a library either, so a fork waits until the threads of the clients are between two polls.

use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use pyo3::prelude::*;

/// A thread may hang in a system call, which must not stop the program for good.
const MAX_DELAY: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_micros(50);

static GENERATION: AtomicU64 = AtomicU64::new(0);
// These two are a read-write lock that a child can reset.
static BUSY_THREADS: AtomicUsize = AtomicUsize::new(0);
static FORKS_IN_PROGRESS: AtomicUsize = AtomicUsize::new(0);

/// Returns the number of forks since the import. Unlike a process ID, it always differs from that of an ancestor.
#[pyfunction]
pub fn generation() -> u64 {
    GENERATION.load(SeqCst)
}

/// Unlike `os.register_at_fork`, this also notices servers that fork in C.
pub fn install_handlers() -> io::Result<()> {
    extern "C" fn before() {
        FORKS_IN_PROGRESS.fetch_add(1, SeqCst);
        let began = Instant::now();
        while BUSY_THREADS.load(SeqCst) > 0 && began.elapsed() < MAX_DELAY {
            std::thread::sleep(CHECK_INTERVAL);
        }
    }
    extern "C" fn in_parent() {
        FORKS_IN_PROGRESS.fetch_sub(1, SeqCst);
    }
    extern "C" fn in_child() {
        GENERATION.fetch_add(1, SeqCst);
        BUSY_THREADS.store(0, SeqCst);
        FORKS_IN_PROGRESS.store(0, SeqCst);
    }
    // SAFETY: the handlers only use atomics, the clock and sleep, and Python never unloads an extension.
    match unsafe { libc::pthread_atfork(Some(before), Some(in_parent), Some(in_child)) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Delays forks until it is dropped.
pub struct Busy(());

impl Busy {
    pub fn enter() -> Busy {
        loop {
            BUSY_THREADS.fetch_add(1, SeqCst);
            let busy = Busy(());
            if FORKS_IN_PROGRESS.load(SeqCst) == 0 {
                return busy;
            }
            drop(busy);
            std::thread::sleep(CHECK_INTERVAL);
        }
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        BUSY_THREADS.fetch_sub(1, SeqCst);
    }
}

/// A value that only the process that created it can use or drop.
pub struct OfProcess<T> {
    generation: u64,
    value: Option<T>,
}

impl<T> OfProcess<T> {
    pub fn new(value: T) -> Self {
        OfProcess { generation: generation(), value: Some(value) }
    }

    /// Returns the value even in a child, which must neither change it nor wait for its locks.
    pub fn peek(&self) -> Option<&T> {
        self.value.as_ref()
    }

    /// Returns `None` in a child.
    pub fn get(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.generation == generation())
    }
}

impl<T> Drop for OfProcess<T> {
    fn drop(&mut self) {
        if self.get().is_none() {
            std::mem::forget(self.value.take());
        }
    }
}
