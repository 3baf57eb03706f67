//! Locking files against other processes.

use std::fs::{File, TryLockError};
use std::time::{Duration, Instant};

/// Locks a file, retrying for half a second. A lock may outlive its owner briefly: a forked child holds it until it
/// calls exec, and a killed process until it is gone.
///
/// # Errors
/// `WouldBlock` if another process (or another handle of this one) still holds the lock.
#[doc(hidden)]
pub fn lock(file: &File) -> Result<(), TryLockError> {
    const TIMEOUT: Duration = Duration::from_millis(500);
    let start = Instant::now();
    loop {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) if start.elapsed() < TIMEOUT => {
                std::thread::sleep(Duration::from_millis(5));
            }
            result => return result,
        }
    }
}
