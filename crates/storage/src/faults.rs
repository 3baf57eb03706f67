//! Fault injection for real disks: slow writes, a hang, a failing sync, a full disk.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Controls the faults of a disk, which has none at first. Clones control the same disk, from any thread, while it is
/// in use.
#[derive(Clone, Debug, Default)]
pub struct DiskFaults(Arc<Mutex<Planned>>);

#[derive(Debug, Default)]
struct Planned {
    /// The delay of every write, and an additional one of the next write.
    delay: Duration,
    hang: Duration,
    fail_sync: bool,
    /// The free space in bytes; `None`: no limit.
    free: Option<u64>,
}

impl DiskFaults {
    /// Delays every write by `by`; zero restores the disk.
    pub fn delay_writes(&self, by: Duration) {
        self.0.lock().delay = by;
    }

    /// Makes the next write hang for `time`.
    pub fn hang_once(&self, time: Duration) {
        self.0.lock().hang = time;
    }

    /// Makes the next sync fail, after its data was written.
    pub fn fail_next_sync(&self) {
        self.0.lock().fail_sync = true;
    }

    /// Makes the disk full after `bytes` more bytes; `None` restores it.
    pub fn limit_space(&self, bytes: Option<u64>) {
        self.0.lock().free = bytes;
    }

    /// Returns the free space in bytes; `u64::MAX` without a limit.
    pub fn space(&self) -> u64 {
        self.0.lock().free.unwrap_or(u64::MAX)
    }

    /// Delays a write that ends at offset `end` of a file, and subtracts the bytes by which it extends the file from
    /// the free space.
    pub(super) fn before_write(&self, file: &File, end: u64) -> io::Result<()> {
        let mut planned = self.0.lock();
        let wait = planned.delay + std::mem::take(&mut planned.hang);
        drop(planned);
        if !wait.is_zero() {
            std::thread::sleep(wait);
        }
        if let Some(free) = &mut self.0.lock().free {
            let more = end.saturating_sub(file.metadata()?.len());
            *free = free.checked_sub(more).ok_or(io::ErrorKind::StorageFull)?;
        }
        Ok(())
    }

    pub(super) fn before_sync(&self) -> io::Result<()> {
        if std::mem::take(&mut self.0.lock().fail_sync) {
            Err(io::Error::other("injected sync error"))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk, RealDisk};

    fn disk() -> (tempfile::TempDir, RealDisk, DiskFaults) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let faults = DiskFaults::default();
        let disk = RealDisk::open(directory.path()).expect("a free directory").with_faults(faults.clone());
        disk.create("f").expect("a new file");
        (directory, disk, faults)
    }

    #[test]
    fn a_full_disk_refuses_only_what_extends_a_file() {
        let (_directory, disk, faults) = disk();
        disk.write("f", 0, &[1; 100]).expect("no limit yet");
        faults.limit_space(Some(50));
        assert_eq!(disk.available().expect("known"), 50);
        disk.write("f", 20, &[2; 80]).expect("nothing new is needed");
        disk.write("f", 100, &[2; 50]).expect("just enough");
        let error = disk.write("f", 150, &[2; 1]).expect_err("full");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        faults.limit_space(None);
        disk.write("f", 150, &[2; 1]).expect("space again");
    }

    #[test]
    fn a_sync_fails_once() {
        let (_directory, disk, faults) = disk();
        faults.fail_next_sync();
        disk.write_durable("f", 0, &[1]).expect_err("injected fault");
        disk.write_durable("f", 0, &[1]).expect("once only");
    }
}
