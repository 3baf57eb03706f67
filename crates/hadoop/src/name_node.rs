//! Remembers which name node the directory for HDFS stands for, and refuses all others.
//!
//! If two name nodes were one directory, a script that replaces its backup would remove the original.

use std::fs;
use std::io;
use std::path::Path;

use super::paths::{ROOT_VARIABLE, STATE_DIRECTORY};
use crate::Error;

/// The file with the names of the name node, one on each line.
const NAMES: &str = "name-node";
const DEFAULT_PORT: u16 = 8020;

/// Checks the `HOST:PORT` of a URL. The first one that a command names becomes that of the directory.
pub(super) fn check(root: &Path, host: &str) -> Result<(), Error> {
    if host.is_empty() {
        return Ok(());
    }
    if !host.chars().all(|c| c.is_alphanumeric() || "-._:@[]".contains(c)) {
        return Err(Error::Path(format!(
            "{host:?} is not a valid name node; write hdfs://HOST:PORT/PATH or hdfs:///PATH"
        )));
    }
    let file = root.join(STATE_DIRECTORY).join(NAMES);
    if !file.exists() {
        // Another command may have been first, and a user who may only read HDFS must still be able to.
        let _ = record(&file, host);
    }
    let names = match fs::read_to_string(&file) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Error::Path(format!("cannot read {}: {error}", file.display()))),
    };
    if names.split_whitespace().any(|name| with_port(name) == with_port(host)) {
        return Ok(());
    }
    Err(Error::Path(format!(
        "hdfs://{host} is a second name node: {ROOT_VARIABLE} stands for hdfs://{}; use another directory for it, or \
         if both are the same, add the line {host} to {}",
        names.split_whitespace().next().unwrap_or_default(),
        file.display()
    )))
}

/// Creates the file with its content in one step, unless it exists.
fn record(file: &Path, host: &str) -> io::Result<()> {
    fs::create_dir_all(file.parent().expect("the file is in a directory"))?;
    let temporary = file.with_extension(format!("{:016x}", fastrand::u64(..)));
    fs::write(&temporary, format!("{host}\n"))?;
    let linked = fs::hard_link(&temporary, file);
    fs::remove_file(temporary).and(linked)
}

fn with_port(host: &str) -> String {
    let host = host.to_lowercase();
    if host.contains(':') { host } else { format!("{host}:{DEFAULT_PORT}") }
}
