//! The disk space that jobs must leave free, so that a store on the same file system keeps accepting writes.
//!
//! A worker holds a [`DiskReserve`], which applies to all tasks of its process. The engine counts what it writes with a
//! [`Meter`], and stops before it would use the reserve. Nothing counts what commands write, so [`Reserves::watch`]
//! cancels them when they have used a part of it.
//!
//! Both look at the free space, not at the files of jobs. So they also account for other workers and other programs.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_logic::capacity::size_text;

use super::run_file::cannot_write;
use super::task::Control;
use crate::logic::failure::TaskFailure;

/// The bytes that are written to a file between two checks of the free space.
const CHECK_BYTES: u64 = 128 << 10;
/// The interval at which the free space is checked while commands run.
const WATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the current size of a reserve in bytes.
type Size = dyn Fn() -> u64 + Send + Sync;

/// The reserves of this process, each with the device of its file system.
static RESERVES: Mutex<Vec<(u64, Weak<Size>)>> = Mutex::new(Vec::new());

/// Space on a file system that tasks leave free for as long as this value or a clone of it exists.
#[derive(Clone)]
pub struct DiskReserve {
    size: Arc<Size>,
}

impl std::fmt::Debug for DiskReserve {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("DiskReserve").field(&(self.size)()).finish()
    }
}

impl DiskReserve {
    /// Reserves space on the file system of a directory. `bytes` is called at each check.
    ///
    /// # Errors
    /// If the directory does not exist.
    pub fn new(directory: &Path, bytes: impl Fn() -> u64 + Send + Sync + 'static) -> io::Result<Self> {
        let device = directory.metadata()?.dev();
        let size: Arc<Size> = Arc::new(bytes);
        let mut reserves = RESERVES.lock();
        reserves.retain(|(_, size)| size.strong_count() > 0);
        reserves.push((device, Arc::downgrade(&size)));
        Ok(Self { size })
    }
}

/// The reserves on the file system of a path. The largest one counts.
#[derive(Debug)]
pub struct Reserves {
    path: PathBuf,
    sizes: Vec<Weak<Size>>,
}

impl Reserves {
    /// Returns the reserves for an existing file or directory.
    pub fn of(path: &Path) -> Self {
        let all = RESERVES.lock().clone();
        let device = if all.is_empty() { None } else { path.metadata().ok().map(|found| found.dev()) };
        let sizes = all.into_iter().filter(|(other, _)| Some(*other) == device).map(|(_, size)| size);
        Self { path: path.to_owned(), sizes: sizes.collect() }
    }

    /// Checks that `bytes` more bytes fit beside the reserve.
    ///
    /// # Errors
    /// [`io::ErrorKind::StorageFull`] if they do not.
    pub fn check(&self, bytes: u64) -> io::Result<()> {
        self.require_free(|reserved| reserved.saturating_add(bytes))
    }

    /// Runs `work`, and cancels it if a quarter of the reserve is used. The engine stops earlier, so a job that fills
    /// the disk with its map output does not kill the commands of other jobs.
    ///
    /// # Errors
    /// Those of `work`, or else the lack of space.
    pub fn watch<T, E: From<TaskFailure>>(
        &self,
        control: &Control,
        work: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        std::thread::scope(|threads| {
            let (done, waiting) = channel::<()>();
            let watch = move || {
                while waiting.recv_timeout(WATCH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    self.require_free(|reserved| reserved / 4 * 3).inspect_err(|_| control.cancel())?;
                }
                Ok(())
            };
            let watcher = std::thread::Builder::new().name("disk-watch".into()).spawn_scoped(threads, watch);
            let watcher =
                watcher.map_err(|error| TaskFailure::machine(format!("cannot start a thread: {error}")))?;
            let result = work();
            drop(done);
            let watched: io::Result<()> = watcher.join().expect("checking the disk does not panic");
            watched.map_err(|error| cannot_write(&self.path, &error))?;
            result
        })
    }

    /// Fails if less space is free than `needed` returns for the size of the reserve.
    fn require_free(&self, needed: impl FnOnce(u64) -> u64) -> io::Result<()> {
        let Some(reserved) = self.sizes.iter().filter_map(Weak::upgrade).map(|size| size()).max() else {
            return Ok(());
        };
        // If the file system fails, the next write reports a better error.
        let Ok(found) = rustix::fs::statvfs(&self.path) else { return Ok(()) };
        let free = found.f_bavail.saturating_mul(found.f_frsize);
        // Some file systems report no size at all.
        if free >= needed(reserved) || found.f_blocks == 0 {
            return Ok(());
        }
        let text = format!(
            "No space left on device for jobs: {} are free, and {} are reserved for the store",
            size_text(free),
            size_text(reserved)
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }
}

/// Counts the bytes of a file before they are written.
#[derive(Debug)]
pub struct Meter {
    reserves: Reserves,
    /// The bytes that the last check still covers.
    allowed: u64,
}

impl Meter {
    /// Creates the meter of an existing file.
    pub fn new(path: &Path) -> Self {
        Self { reserves: Reserves::of(path), allowed: 0 }
    }

    /// Counts bytes that are about to be written.
    ///
    /// # Errors
    /// As for [`Reserves::check`].
    #[inline]
    pub fn add(&mut self, bytes: u64) -> io::Result<()> {
        if bytes > self.allowed {
            let allowed = bytes.max(CHECK_BYTES);
            self.reserves.check(allowed)?;
            self.allowed = allowed;
        }
        self.allowed -= bytes;
        Ok(())
    }
}
