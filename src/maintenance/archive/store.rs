//! The storage of an archive's files: a directory, a bucket, or the memory of a simulation.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use super::ArchiveError;

/// A file or a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub name: String,
    /// `None` for a directory.
    pub bytes: Option<u64>,
}

/// The directory `archive` within a directory of backups. Paths are relative to it, and all methods block.
pub(crate) trait Store: Send + Sync {
    /// Lists a directory in any order. A missing directory is listed as empty.
    fn list(&self, directory: &str) -> io::Result<Vec<Listed>>;

    /// Opens a file. Fails with `NotFound` if it does not exist.
    fn read(&self, file: &str) -> io::Result<Box<dyn Read>>;

    /// Writes a file of `bytes` bytes atomically and durably, and creates its directory if necessary.
    fn write(&self, file: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()>;

    /// Writes a short file, unless it exists.
    fn write_once(&self, file: &str, content: &[u8]) -> io::Result<()>;

    /// Deletes a file, if it exists.
    fn delete(&self, file: &str) -> io::Result<()>;

    /// Returns the path or the URL of a file, for messages.
    fn locate(&self, file: &str) -> String;

    /// Whether each request costs money.
    fn is_metered(&self) -> bool {
        false
    }

    /// Whether a deleted file has remained as an earlier version.
    fn keeps_versions(&self) -> bool {
        false
    }

    /// Returns how long the next piece of work takes in virtual time, if the store is simulated.
    fn simulated_delay(&self) -> Option<Duration> {
        None
    }
}

impl dyn Store {
    /// Returns the shortest time between two markers of idle time.
    pub(crate) fn idle_interval(&self) -> Duration {
        Duration::from_secs(if self.is_metered() { 10 } else { 1 })
    }

    /// Returns a function that converts the error of an action such as `"read"`.
    pub(super) fn failure<'a>(
        &'a self,
        action: &'static str,
        file: &'a str,
    ) -> impl Fn(io::Error) -> ArchiveError + 'a {
        move |error| ArchiveError::Store { action, file: self.locate(file), error }
    }

    pub(super) fn write_bytes(&self, file: &str, content: &[u8]) -> Result<(), ArchiveError> {
        self.write(file, &mut &*content, content.len() as u64).map_err(self.failure("write", file))
    }

    /// Returns the first kilobytes of a file, if it exists.
    pub(super) fn read_short(&self, file: &str) -> Result<Option<Vec<u8>>, ArchiveError> {
        let mut content = Vec::new();
        match self.read(file).and_then(|from| from.take(64 << 10).read_to_end(&mut content)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(|_| Some(content)).map_err(self.failure("read", file)),
        }
    }
}

/// Runs work that uses the store on another thread, so that a slow store does not stop the other actors.
pub(crate) async fn offload<T: Send + 'static>(
    store: &Arc<dyn Store>,
    work: impl FnOnce(Arc<dyn Store>) -> T + Send + 'static,
) -> T {
    let store = store.clone();
    if let Some(delay) = store.simulated_delay() {
        tokio::time::sleep(delay).await;
        return work(store);
    }
    let done = tokio::task::spawn_blocking(move || work(store)).await;
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
