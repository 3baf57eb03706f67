//! Standard output: text for people, JSON for programs.

use std::fs::{File, Permissions};
use std::io::{self, IsTerminal, StdoutLock, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use serde::Serialize;
use serde_json::Value;
use tracing::Level;

use super::text::{Keep, counted, escape, printable};
use crate::logic::kv::op::OpResult;
use crate::node::exit::{self, Failure};
use crate::node::platform::sandbox;
use crate::node::process::journal;

/// Keeps other users from reading standard output, if the shell has redirected it to a file that all of them may read.
pub(super) fn make_private() {
    let Ok(file) = io::stdout().as_fd().try_clone_to_owned().map(File::from) else { return };
    if file.metadata().is_ok_and(|found| found.is_file() && found.mode() & 0o007 != 0)
        && let Err(error) = file.set_permissions(Permissions::from_mode(0o600))
    {
        // The file belongs to another user, or its file system has no modes.
        warn(format_args!("cannot make the file of standard output private: {error}"));
    }
}

/// Standard output, locked and buffered.
pub(super) struct Output {
    out: io::BufWriter<StdoutLock<'static>>,
    /// Whether results are written as JSON.
    pub(super) json: bool,
    /// Whether standard output is a terminal.
    pub(super) terminal: bool,
}

impl Output {
    pub(super) fn new(json: bool) -> Self {
        let stdout = io::stdout();
        let terminal = stdout.is_terminal();
        Self { out: io::BufWriter::new(stdout.lock()), json, terminal }
    }

    /// Writes bytes unchanged.
    pub(super) fn raw(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.out.write_all(bytes).map_err(failed)
    }

    /// Writes a line of text.
    pub(super) fn line(&mut self, text: impl std::fmt::Display) -> Result<(), Failure> {
        writeln!(self.out, "{text}").map_err(failed)
    }

    /// Writes a value as one line of JSON.
    pub(super) fn value<T: Serialize>(&mut self, value: &T) -> Result<(), Failure> {
        let line = serde_json::to_string(value).expect("plain data can be serialized");
        self.line(printable_json(line))
    }

    /// Writes the result of an operation.
    pub(super) fn result(&mut self, result: &OpResult) -> Result<(), Failure> {
        let text = match result {
            OpResult::Version(version) => format!("version {version}"),
            OpResult::Deleted(true) => "deleted".to_owned(),
            OpResult::Deleted(false) => "not found".to_owned(),
            OpResult::DeletedRange(count) => format!("deleted {}", counted(*count, "key")),
            OpResult::Record(Some(record)) => escape(&record.value, Keep::Nothing),
            OpResult::Record(None) => "no such key".to_owned(),
            other => return self.value(other),
        };
        if self.json { self.value(result) } else { self.line(text) }
    }

    /// Writes `value` if the output is JSON, else `text`.
    pub(super) fn either(&mut self, text: impl std::fmt::Display, value: &Value) -> Result<(), Failure> {
        if self.json { self.value(value) } else { self.line(text) }
    }

    /// Writes out everything that is buffered.
    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        self.out.flush().map_err(failed)
    }

    /// Writes out everything that is buffered, and returns the exit code of a successful command.
    pub(super) fn finish(mut self) -> Result<u8, Failure> {
        self.flush()?;
        Ok(exit::OK)
    }
}

/// Prints the result of a command: `value` if the output is JSON, else `text`. Returns the exit code.
pub(super) fn print(json: bool, text: impl std::fmt::Display, value: &Value) -> Result<u8, Failure> {
    let mut out = Output::new(json);
    out.either(text, value)?;
    out.finish()
}

/// Like [`print()`], for a command without `--json`.
pub(super) fn print_text(text: &str) -> Result<u8, Failure> {
    print(false, text, &Value::Null)
}

/// Escapes the control characters that JSON allows in strings: DEL, and U+0080 to U+009F.
pub(super) fn printable_json(json: String) -> String {
    // In UTF-8, each of them begins with one of these bytes.
    if memchr::memchr2(0x7f, 0xc2, json.as_bytes()).is_none() {
        return json;
    }
    let escape = |c: char| if c.is_control() { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    json.chars().map(escape).collect()
}

/// Prints a warning.
pub(super) fn warn(text: impl std::fmt::Display) {
    // A failure to print must not fail the command.
    let _ = journal::print(Level::WARN, &format!("warning: {}", printable(&text.to_string(), Keep::Lines)));
}

/// Prints a remark beside the results.
pub(super) fn note(text: impl std::fmt::Display) {
    let _ = writeln!(io::stderr(), "{}", printable(&text.to_string(), Keep::Lines));
}

/// The failure to write a file or directory.
pub(super) fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::unavailable(format!("cannot write {}: {}", path.display(), sandbox::explain(error)))
}

/// Converts an error of standard output. A closed pipe (`| head`) gets its own exit code, which is not reported.
pub(super) fn failed(error: io::Error) -> Failure {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return Failure::new(exit::STDOUT_CLOSED, "standard output was closed");
    }
    Failure::internal(format!("cannot write to standard output: {error}"))
}
