//! Keeps the standard error of a command in the directory for the logs of its job, while it runs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::command::Command;
use crate::logic::options::{EARLIER_LOG, LOG_BYTES};

/// The log of an attempt. It has a file only once there is something in it.
#[derive(Default)]
pub(super) struct Log {
    /// `None` if the job keeps no logs.
    path: Option<PathBuf>,
    pending: Vec<u8>,
}

impl Log {
    pub(super) fn of(command: &Command<'_>) -> Self {
        let directory = command.task.options.log_directory.as_deref().map(Path::new);
        Self { path: directory.map(|directory| directory.join(command.log_name())), pending: Vec::new() }
    }

    pub(super) fn add(&mut self, line: &[u8]) {
        self.pending.extend(line);
    }

    pub(super) fn flush(&mut self) {
        if let Some(path) = &self.path
            && !self.pending.is_empty()
        {
            // A log is no reason to fail a task, and a worker may not have the directory.
            let _ = append(path, &self.pending);
        }
        self.pending.clear();
    }
}

fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().append(true).create(true).open(path)?;
    file.write_all(bytes)?;
    if file.metadata()?.len() >= LOG_BYTES {
        fs::rename(path, path.with_extension(EARLIER_LOG))?;
    }
    Ok(())
}
