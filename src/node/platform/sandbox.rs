//! The sandbox of a systemd unit, in which a directory can be read-only although its user may write to it.

use std::io;

/// Whether systemd has started this process, or one of its ancestors.
pub(crate) fn is_under_systemd() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
}

/// Returns the text of an error, with the remedy if the sandbox may have caused the error.
pub(crate) fn explain(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem && is_under_systemd() {
        format!(
            "{error}; if the sandbox of the systemd unit forbids it, create the directory, and add \
             ReadWritePaths=DIRECTORY to [Service] with `systemctl edit`"
        )
    } else {
        error.to_string()
    }
}
