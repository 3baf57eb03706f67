//! Reads and converts the data of etcd as a takeover does, and keeps only a summary. It writes nothing.

use std::path::Path;

use quorate_etcd::files::data::Data;
use quorate_etcd::files::version::Version;

use super::files::{Files, read_saved};
use super::{Places, directory};
use crate::logic::kv::op::Revision;
use crate::node::exit::Failure;

/// How often the files of a running etcd are read. It may overwrite a page or extend its log during an attempt.
const ATTEMPTS: usize = 3;

/// What a takeover would start with.
pub(crate) struct Forecast {
    pub(crate) version: Version,
    pub(crate) keys: u64,
    /// The size of the store, as its limit counts it.
    pub(crate) bytes: u64,
    pub(crate) revision: Revision,
    pub(crate) warnings: Vec<String>,
}

impl Forecast {
    fn of(data: Data) -> Forecast {
        let stats = data.machine.stats();
        Forecast {
            version: data.version,
            keys: stats.keys,
            bytes: stats.bytes,
            revision: stats.revision,
            warnings: data.warnings,
        }
    }

    /// Reads a file of `etcdctl snapshot save`.
    ///
    /// # Errors
    /// The refusal of a takeover of this data.
    pub(crate) fn of_snapshot(file: &Path) -> Result<Forecast, Failure> {
        read_saved(file).map(Forecast::of)
    }

    /// Reads the files of a member, which may be running. Returns `None` if there is nothing to take over.
    ///
    /// # Errors
    /// The refusal of a takeover of these files.
    pub(crate) fn of_member(places: &Places) -> Result<Option<Forecast>, Failure> {
        let Some(files) = directory::still_to_take_over(&places.own_dir, Files::find(places))? else {
            return Ok(None);
        };
        let mut attempts = 1;
        loop {
            match files.read() {
                Ok(data) => return Ok(Some(Forecast::of(data))),
                Err(failure) if !files.is_in_use() => return Err(failure),
                Err(Failure { code, message }) if attempts == ATTEMPTS => {
                    let text = format!(
                        "{message}. etcd is running, so a file that seems damaged may only have changed while it was \
                         read; to be sure, check a snapshot"
                    );
                    return Err(Failure::new(code, text));
                }
                Err(_) => attempts += 1,
            }
        }
    }
}
