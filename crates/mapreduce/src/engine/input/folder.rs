//! The object store operations that a job's output needs. Only builds with the `object-store` feature implement them.

use std::io::Write;

use crate::engine::task::Control;
use crate::logic::failure::TaskFailure;

/// The objects below a prefix. Names are relative to it. All methods block, and outlast a short outage of the store.
pub(crate) trait Folder: Send + Sync {
    /// Returns the names and sizes of the direct children of `directory`. Pass an empty string for the folder itself.
    /// The name of a subdirectory ends with a slash. Only subdirectories that contain an object are listed.
    fn list(&self, directory: &str, control: &Control) -> Result<Vec<(String, u64)>, TaskFailure>;

    /// Returns the size of an object, if it exists. The empty name is the prefix itself, which counts as missing if the
    /// credentials do not cover it.
    fn size(&self, name: &str, control: &Control) -> Result<Option<u64>, TaskFailure>;

    /// Returns a small object, if it exists.
    fn get(&self, name: &str, control: &Control) -> Result<Option<Vec<u8>>, TaskFailure>;

    /// Copies one version of an object of any size.
    fn download(&self, name: &str, to: &mut dyn Write, control: &Control) -> Result<(), TaskFailure>;

    /// Writes a small object.
    fn put(&self, name: &str, content: Vec<u8>, control: &Control) -> Result<(), TaskFailure>;

    /// Writes an empty object with a label in its metadata.
    fn put_label(&self, name: &str, label: &str, control: &Control) -> Result<(), TaskFailure>;

    /// Returns the label of an object, or `None` if the object does not exist. An unlabelled object has an empty label.
    fn label(&self, name: &str, control: &Control) -> Result<Option<String>, TaskFailure>;

    /// Replaces `to` with a copy of `from`, which must have this size. Returns false if `from` does not exist. The
    /// store makes the copy if it can. Otherwise the content passes through this process, in bounded memory. The
    /// replacement is atomic, with the exceptions that `Bucket::copy` describes.
    fn copy(&self, from: &str, to: &str, size: u64, control: &Control) -> Result<bool, TaskFailure>;

    /// Deletes an object, if it exists.
    fn delete(&self, name: &str, control: &Control) -> Result<(), TaskFailure>;

    /// Begins a multipart upload, and returns its ID. Any process can continue it.
    fn begin(&self, name: &str, control: &Control) -> Result<String, TaskFailure>;

    /// Adds a chunk to an upload, and returns its tag.
    fn add(
        &self,
        name: &str,
        upload: &str,
        index: usize,
        chunk: Vec<u8>,
        control: &Control,
    ) -> Result<String, TaskFailure>;

    /// Makes the object of an upload appear. Returns false if the upload is gone: it has expired, was aborted, or was
    /// already completed, perhaps by this call, whose first reply was lost.
    fn complete(
        &self,
        name: &str,
        upload: &str,
        tags: &[String],
        control: &Control,
    ) -> Result<bool, TaskFailure>;

    /// Aborts an upload, unless it was already completed or aborted.
    fn abort(&self, name: &str, upload: &str, control: &Control) -> Result<(), TaskFailure>;
}
