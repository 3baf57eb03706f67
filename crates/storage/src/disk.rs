//! The file operations that storage needs, on one flat directory.

use std::io;

/// A directory of files with explicit durability. Changes become durable only by a sync: file contents and length by
/// [`Disk::sync`] or [`Disk::write_durable`], file names by [`Disk::sync_dir`].
///
/// A full disk is reported as `io::ErrorKind::StorageFull` or `QuotaExceeded`. After any other error the state of the
/// file is unknown.
pub trait Disk: Send + Sync {
    /// Returns the names of all files in ascending order.
    ///
    /// # Errors
    /// What the operating system reports.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Returns whether a name still leads to the file that this disk uses under it. An open file can be read
    /// and written even after another program has deleted or replaced it.
    ///
    /// # Errors
    /// What the operating system reports.
    #[doc(hidden)]
    fn is_in_place(&self, name: &str) -> io::Result<bool> {
        Ok(self.list()?.iter().any(|listed| listed == name))
    }

    /// Returns the length of a file in bytes.
    ///
    /// # Errors
    /// What the operating system reports.
    fn size(&self, name: &str) -> io::Result<u64>;

    /// Creates an empty file.
    ///
    /// # Errors
    /// `AlreadyExists`, or what the operating system reports.
    fn create(&self, name: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// What the operating system reports.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Renames a file, replacing an existing file of the new name.
    ///
    /// # Errors
    /// What the operating system reports.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Truncates a file to `length` bytes, or extends it with zeros.
    ///
    /// # Errors
    /// What the operating system reports.
    fn truncate(&self, name: &str, length: u64) -> io::Result<()>;

    /// Writes all of `data` at `offset`, extending the file if necessary.
    ///
    /// # Errors
    /// `StorageFull`, or what the operating system reports; part of the data may have been written.
    fn write(&self, name: &str, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Fills `buffer` from `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is shorter, or what the operating system reports.
    fn read(&self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Makes the contents and length of a file durable.
    ///
    /// # Errors
    /// What the operating system reports. Do not retry: after a failure the kernel marks the pages as clean, so a
    /// second call would report success although the data is lost.
    fn sync(&self, name: &str) -> io::Result<()>;

    /// Writes data and makes them durable, in one call if the disk supports it.
    ///
    /// # Errors
    /// As [`Disk::write`] and [`Disk::sync`].
    fn write_durable(&self, name: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write(name, offset, data)?;
        self.sync(name)
    }

    /// Makes all creations, renames and removals durable.
    ///
    /// # Errors
    /// What the operating system reports.
    fn sync_dir(&self) -> io::Result<()>;

    /// Returns the free space in bytes.
    ///
    /// # Errors
    /// What the operating system reports.
    fn available(&self) -> io::Result<u64>;

    /// Drops clean cached pages of a file, so that the next read returns what the device holds.
    ///
    /// # Errors
    /// What the operating system reports.
    fn evict(&self, name: &str) -> io::Result<()>;
}
