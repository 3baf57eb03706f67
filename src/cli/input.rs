//! Input from files and standard input.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::node::exit::Failure;

/// The longest input that is read as a whole. The limits of the nodes are lower.
pub(super) const MAX_BYTES: u64 = 64 << 20;

/// Opens a file, or standard input if there is none or it is `-`. Also returns its name for messages.
pub(super) fn open(file: Option<&Path>) -> Result<(String, Box<dyn Read + Send>), Failure> {
    let Some(path) = file.filter(|path| *path != Path::new("-")) else {
        return Ok(("standard input".to_owned(), Box::new(io::stdin())));
    };
    let name = path.display().to_string();
    let file = File::open(path).map_err(|error| unreadable(&name, &error))?;
    Ok((name, Box::new(file)))
}

/// Reads a whole file, or standard input if there is none.
pub(super) fn read(file: Option<&Path>) -> Result<Vec<u8>, Failure> {
    let (name, input) = open(file)?;
    let mut bytes = Vec::new();
    input.take(MAX_BYTES + 1).read_to_end(&mut bytes).map_err(|error| unreadable(&name, &error))?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(Failure::usage(format!("{name} is too long: more than {MAX_BYTES} bytes")));
    }
    Ok(bytes)
}

pub(super) fn unreadable(name: &str, error: &io::Error) -> Failure {
    Failure::usage(format!("cannot read {name}: {error}"))
}
