//! How an archive uses its [`Store`], whose root is the directory `archive` within a directory of backups.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use super::ArchiveError;
use crate::maintenance::store::Store;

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
        match self.read(file, 0).and_then(|from| from.take(64 << 10).read_to_end(&mut content)) {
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
