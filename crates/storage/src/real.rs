//! The [`Disk`] implementation for a directory of the operating system.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustix::fs::OFlags;

use super::directory::create_durably;
use super::disk::Disk;
use super::error::StorageError;
use super::faults::DiskFaults;
use super::open_dir::OpenDir;

/// The file that is locked while the directory is in use. [`Disk::list`] omits it.
const LOCK_FILE: &str = "LOCK";

/// The offset, length and memory address of a direct write must be multiples of this. No common device has larger
/// blocks.
pub(super) const DIRECT_ALIGN: usize = 4096;
/// Longer writes go through the page cache: they are rare, and would need an aligned buffer of the same size.
const DIRECT_MAX: usize = 1 << 20;

/// Files are read once, from their start to their end. So a read that reaches the end of such a step drops it from the
/// page cache, whose pages then serve for the next one.
const READ_STEP: u64 = 4 << 20;

/// The flags for direct writes. Other systems use a write and a sync: on macOS, `O_DSYNC` leaves the data in the cache
/// of the drive, while [`File::sync_data`] flushes it (`F_FULLFSYNC`).
#[cfg(target_os = "linux")]
const DIRECT_FLAGS: Option<i32> = Some(libc::O_DIRECT | libc::O_DSYNC);
#[cfg(not(target_os = "linux"))]
const DIRECT_FLAGS: Option<i32> = None;

thread_local! {
    /// The aligned buffer for direct writes.
    static ALIGNED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A directory that is locked against other processes while this value exists.
pub struct RealDisk {
    directory: OpenDir,
    /// It is changed by single inserts and removals, so a panic elsewhere cannot leave it inconsistent.
    files: Mutex<HashMap<String, Arc<Open>>>,
    /// Whether the file system has rejected a direct write.
    no_direct: AtomicBool,
    faults: DiskFaults,
    /// Held open for its lock.
    _lock: File,
}

/// An open file.
struct Open {
    file: File,
    /// The same file for direct writes, each of which is durable when it returns; `None` if the file system does not
    /// support that.
    direct: OnceLock<Option<File>>,
}

impl Open {
    fn new(file: File) -> Arc<Open> {
        Arc::new(Open { file, direct: OnceLock::new() })
    }
}

impl RealDisk {
    /// Opens and locks a directory, creating it if necessary.
    ///
    /// # Errors
    /// `Locked` if another process (or another `RealDisk` of this one) uses the directory, else `Failed`.
    pub fn open(path: impl Into<PathBuf>) -> Result<RealDisk, StorageError> {
        let path = path.into();
        let shown = path.display().to_string();
        let failed = |call, error| StorageError::failed(call, &shown, &error);
        create_durably(&path).map_err(|error| failed("create", error))?;
        let directory = OpenDir::open(&path).map_err(|error| failed("open", error))?;
        let lock = directory
            .file(LOCK_FILE, OFlags::WRONLY | OFlags::CREATE)
            .map_err(|error| failed("create the lock file in", error))?;
        match super::lock::lock(&lock) {
            Ok(()) => {
                let files = Mutex::default();
                let no_direct = AtomicBool::new(false);
                let faults = DiskFaults::default();
                Ok(RealDisk { directory, files, no_direct, faults, _lock: lock })
            }
            Err(TryLockError::WouldBlock) => Err(StorageError::Locked { directory: shown }),
            Err(TryLockError::Error(error)) => Err(failed("lock", error)),
        }
    }

    /// Lets `faults` control the faults of this disk.
    #[must_use]
    pub fn with_faults(self, faults: DiskFaults) -> RealDisk {
        RealDisk { faults, ..self }
    }

    fn file(&self, name: &str) -> io::Result<Arc<Open>> {
        let mut files = self.files.lock();
        if let Some(open) = files.get(name) {
            return Ok(Arc::clone(open));
        }
        let open = Open::new(self.directory.file(name, OFlags::RDWR)?);
        files.insert(name.to_owned(), Arc::clone(&open));
        Ok(open)
    }

    /// Writes data durably, bypassing the page cache. Returns false if the file system or the size of the data does not
    /// allow it. A direct write of 8 to 16 KiB takes 40% less CPU time and 25% less time than a cached one.
    fn write_direct(&self, name: &str, open: &Open, offset: u64, data: &[u8]) -> io::Result<bool> {
        let fits = data.len() <= DIRECT_MAX
            && data.len().is_multiple_of(DIRECT_ALIGN)
            && offset.is_multiple_of(DIRECT_ALIGN as u64);
        if !fits || self.no_direct.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let reopen = || {
            let direct = OFlags::from_bits_retain(DIRECT_FLAGS?.cast_unsigned());
            self.directory.file(name, OFlags::WRONLY | direct).ok()
        };
        let Some(direct) = open.direct.get_or_init(reopen) else { return Ok(false) };
        let written = ALIGNED.with_borrow_mut(|memory| {
            if data.as_ptr().addr().is_multiple_of(DIRECT_ALIGN) {
                return direct.write_all_at(data, offset);
            }
            let start = aligned(memory, data.len());
            let aligned = &mut memory[start..start + data.len()];
            aligned.copy_from_slice(data);
            direct.write_all_at(aligned, offset)
        });
        match written {
            // The device needs another alignment, or the file system does not support such writes. The caller writes
            // all data again.
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP | libc::ENOSYS)) =>
            {
                self.no_direct.store(true, Ordering::Relaxed);
                Ok(false)
            }
            written => written.map(|()| true),
        }
    }
}

/// Grows `memory` to hold `length` aligned bytes, and returns the offset where they begin.
fn aligned(memory: &mut Vec<u8>, length: usize) -> usize {
    if memory.len() < length + DIRECT_ALIGN {
        memory.resize(length + DIRECT_ALIGN, 0);
    }
    let address = memory.as_ptr().addr();
    address.next_multiple_of(DIRECT_ALIGN) - address
}

/// Returns the free space in the file system of an existing directory, in bytes.
#[doc(hidden)]
pub fn free_bytes(directory: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(directory)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Drops the clean cached pages of the [`READ_STEP`] with this number, if the system can.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
fn drop_cached_step(file: &File, step: u64) {
    #[cfg(target_os = "linux")]
    let _ =
        rustix::fs::fadvise(file, step * READ_STEP, READ_STEP.try_into().ok(), rustix::fs::Advice::DontNeed);
}

/// Drops the clean cached pages of a file.
#[cfg(target_os = "linux")]
fn drop_cached_pages(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

#[cfg(not(target_os = "linux"))]
use invalidate_mapping as drop_cached_pages;

/// Drops the cached pages of a file in the way that POSIX offers.
#[cfg(any(test, not(target_os = "linux")))]
fn invalidate_mapping(file: &File) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    if length == 0 {
        return Ok(());
    }
    // SAFETY: the mapping is new, is never accessed, and is removed with the same address and length.
    unsafe {
        let start =
            libc::mmap(std::ptr::null_mut(), length, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), 0);
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let result = match libc::msync(start, length, libc::MS_SYNC | libc::MS_INVALIDATE) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        };
        libc::munmap(start, length);
        result
    }
}

impl Disk for RealDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = self.directory.list()?;
        names.retain(|name| name != LOCK_FILE);
        names.sort_unstable();
        Ok(names)
    }

    fn is_in_place(&self, name: &str) -> io::Result<bool> {
        // The lock keeps a rename by this process from falling between the two calls.
        let files = self.files.lock();
        let named = match std::fs::metadata(self.directory.path().join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            named => named?,
        };
        files.get(name).map_or(Ok(true), |open| Ok(open.file.metadata()?.ino() == named.ino()))
    }

    fn size(&self, name: &str) -> io::Result<u64> {
        Ok(self.file(name)?.file.metadata()?.len())
    }

    fn create(&self, name: &str) -> io::Result<()> {
        let file = self.directory.create(name)?;
        self.files.lock().insert(name.to_owned(), Open::new(file));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.directory.remove(name)?;
        self.files.lock().remove(name);
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files.lock();
        self.directory.rename(from, to)?;
        files.remove(to);
        if let Some(file) = files.remove(from) {
            files.insert(to.to_owned(), file);
        }
        Ok(())
    }

    /// Syncs after shrinking a file. On a file system mounted with `discard`, the device releases the blocks when the
    /// journal commits, and every sync of the log waits for that. A commit per call keeps each wait short.
    fn truncate(&self, name: &str, length: u64) -> io::Result<()> {
        let file = &self.file(name)?.file;
        let before = file.metadata()?.len();
        file.set_len(length)?;
        if length < before { file.sync_data() } else { Ok(()) }
    }

    fn write(&self, name: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        let open = self.file(name)?;
        self.faults.before_write(&open.file, offset + data.len() as u64)?;
        open.file.write_all_at(data, offset)
    }

    fn read(&self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let open = self.file(name)?;
        let mut at = offset;
        for part in buffer.chunks_mut(READ_STEP as usize) {
            open.file.read_exact_at(part, at)?;
            let step = at / READ_STEP;
            at += part.len() as u64;
            if at / READ_STEP > step {
                drop_cached_step(&open.file, step);
            }
        }
        Ok(())
    }

    fn sync(&self, name: &str) -> io::Result<()> {
        self.faults.before_sync()?;
        self.file(name)?.file.sync_data()
    }

    /// Uses one call that bypasses the page cache, if the data is whole blocks and the system supports it.
    fn write_durable(&self, name: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        let open = self.file(name)?;
        self.faults.before_write(&open.file, offset + data.len() as u64)?;
        let injected = self.faults.before_sync();
        if injected.is_ok() && self.write_direct(name, &open, offset, data)? {
            return Ok(());
        }
        open.file.write_all_at(data, offset)?;
        injected?;
        open.file.sync_data()
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.directory.sync()
    }

    fn available(&self) -> io::Result<u64> {
        Ok(free_bytes(self.directory.path())?.min(self.faults.space()))
    }

    fn evict(&self, name: &str) -> io::Result<()> {
        drop_cached_pages(&self.file(name)?.file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_user_at_a_time() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("a/b");
        let first = RealDisk::open(&path).expect("a free directory");
        assert!(matches!(RealDisk::open(&path), Err(StorageError::Locked { .. })));
        drop(first);
        RealDisk::open(&path).expect("free again");
    }

    #[test]
    fn data_can_be_read_after_a_rename() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let disk = RealDisk::open(directory.path()).expect("a free directory");
        disk.create("a").expect("new");
        assert_eq!(disk.create("a").expect_err("exists").kind(), io::ErrorKind::AlreadyExists);
        disk.write("a", 3, b"later").expect("enough space");
        disk.write_durable("a", 0, b"now").expect("enough space");
        disk.rename("a", "b").expect("exists");
        disk.evict("b").expect("supported");
        invalidate_mapping(&disk.file("b").expect("exists").file).expect("supported");
        invalidate_mapping(&tempfile::tempfile().expect("a file")).expect("an empty file has no pages");
        let mut found = [0; 8];
        disk.read("b", 0, &mut found).expect("long enough");
        assert_eq!(&found, b"nowlater");
        assert_eq!(
            disk.read("b", 1, &mut found).expect_err("too short").kind(),
            io::ErrorKind::UnexpectedEof
        );
        assert_eq!((disk.size("b").expect("exists"), disk.list().expect("lists")), (8, vec!["b".to_owned()]));
        assert!(disk.available().expect("known") > 0);
        disk.truncate("b", 2).expect("exists");
        disk.remove("b").expect("exists");
        assert_eq!(disk.size("b").expect_err("gone").kind(), io::ErrorKind::NotFound);
    }
    #[test]
    fn cached_and_direct_writes_are_applied_in_order() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let disk = RealDisk::open(directory.path()).expect("a free directory");
        disk.create("a").expect("new");
        let mut expected = vec![0; 5 * DIRECT_ALIGN];
        let writes =
            [(0, 5 * DIRECT_ALIGN), (100, 50), (0, DIRECT_ALIGN), (4096, 8192), (5000, 4096), (8192, 4096)];
        for (fill, (at, length)) in (1..).zip(writes) {
            let data = vec![fill; length];
            // Alternate between cached and, for whole blocks, direct writes.
            match fill % 2 {
                0 => disk.write("a", at as u64, &data).expect("enough space"),
                _ => disk.write_durable("a", at as u64, &data).expect("enough space"),
            }
            expected[at..at + length].copy_from_slice(&data);
            let mut found = vec![0; expected.len()];
            disk.read("a", 0, &mut found).expect("long enough");
            assert!(found == expected, "after write {fill}");
        }
        let beyond = vec![9; DIRECT_MAX + DIRECT_ALIGN];
        disk.write_durable("a", 0, &beyond).expect("enough space");
        assert_eq!(disk.size("a").expect("exists"), beyond.len() as u64);
    }

    #[test]
    fn a_read_may_span_steps_and_keeps_unsynced_data() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let disk = RealDisk::open(directory.path()).expect("a free directory");
        let step = READ_STEP as usize;
        let data: Vec<u8> = (0..2 * step + 100).map(|at| (at % 251) as u8).collect();
        disk.create("a").expect("new");
        disk.write("a", 0, &data).expect("enough space");
        for range in [7..data.len(), step - 1..step + 1, 0..2 * step] {
            let mut found = vec![0; range.len()];
            disk.read("a", range.start as u64, &mut found).expect("long enough");
            assert!(found == data[range.clone()], "{range:?}");
        }
        let error = disk.read("a", 1, &mut vec![0; data.len()]).expect_err("too short");
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_file_that_another_program_replaces_or_deletes_is_not_in_place() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let disk = RealDisk::open(directory.path()).expect("a free directory");
        disk.create("a").and_then(|()| disk.create("b")).expect("new");
        let in_place = || ["a", "b"].map(|name| disk.is_in_place(name).expect("a directory"));
        assert_eq!(in_place(), [true, true]);
        std::fs::rename(directory.path().join("a"), directory.path().join("b")).expect("ours");
        assert_eq!(in_place(), [false, false]);
    }

    #[test]
    fn buffers_are_aligned() {
        for length in [DIRECT_ALIGN, 3 * DIRECT_ALIGN, DIRECT_ALIGN] {
            let mut memory = Vec::new();
            let start = aligned(&mut memory, length);
            assert!(memory[start..start + length].as_ptr().addr().is_multiple_of(DIRECT_ALIGN));
        }
    }
}
