//! The records of a job in `_attempts`: its claim of the output, and its open uploads.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::BucketOutput;
use crate::engine::input::{Folder, open_folder};
use crate::engine::output::{ATTEMPTS, is_part};
use crate::engine::task::Control;
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::job::SUCCESS;

/// The chunk size of an upload. One chunk is in memory. Chunks are larger only if a file would exceed `MAX_CHUNKS`.
const CHUNK_BYTES: u64 = 8 << 20;
const MAX_CHUNKS: u64 = 10_000;
/// The number of requests that a commit or a cleanup sends at once.
const PARALLEL_REQUESTS: usize = 16;

const CLAIM: &str = "claim";
pub(super) const UNFINISHED: &str = "_attempts/unfinished";

/// The name and the size of an object. The name of a directory ends with a slash.
pub(super) type Entry = (String, u64);

/// The state of the `_SUCCESS` object of a prefix.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Success {
    Missing,
    /// A worker or a client of 0.7.0 wrote it.
    Unlabelled,
    /// A client wrote it after copying the staged output of this job.
    Of(u64),
}

/// The record whose existence allows a job to write to the prefix. Only 0.7.0 needs its fields.
#[derive(Serialize, Deserialize)]
pub(super) struct PrefixClaim {
    /// An open upload of `_SUCCESS`, which a worker of 0.7.0 completes.
    pub(super) success: String,
    replaces: bool,
}

/// An open upload.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Upload {
    pub(super) name: String,
    pub(super) id: String,
    pub(super) tags: Vec<String>,
    pub(super) bytes: u64,
    pub(super) lines: u64,
    /// The column names, if the file is CSV and has a header.
    pub(super) header: Option<Vec<Vec<u8>>>,
}

/// Access to a job's output prefix, for the requests of one step of the job.
pub(super) struct Session<'a> {
    pub(super) url: String,
    pub(super) job: u64,
    pub(super) folder: Box<dyn Folder>,
    pub(super) control: &'a Control,
}

impl BucketOutput {
    pub(super) fn open<'a>(&self, control: &'a Control) -> Result<Session<'a>, TaskFailure> {
        #[cfg(test)]
        if let Some(folder) = super::tests::open_folder(&self.url) {
            return Ok(Session { url: self.url.clone(), job: self.job, folder, control });
        }
        let folder = open_folder(&self.url, &self.variables)?;
        Ok(Session { url: self.url.clone(), job: self.job, folder, control })
    }
}

impl Session<'_> {
    /// Lists what is right below the prefix.
    pub(super) fn entries(&self) -> Result<Vec<Entry>, TaskFailure> {
        self.folder.list("", self.control)
    }

    pub(super) fn part_urls(&self) -> Result<Vec<String>, TaskFailure> {
        Ok(parts(&self.entries()?).iter().map(|(name, _)| format!("{}/{name}", self.url)).collect())
    }

    pub(super) fn exists(&self, name: &str) -> Result<bool, TaskFailure> {
        Ok(self.folder.size(name, self.control)?.is_some())
    }

    pub(super) fn delete(&self, name: &str) -> Result<(), TaskFailure> {
        self.folder.delete(name, self.control)
    }

    /// Returns whether the prefix has a `_SUCCESS`, and which job its label names.
    pub(super) fn success(&self) -> Result<Success, TaskFailure> {
        let Some(label) = self.folder.label(SUCCESS, self.control)? else { return Ok(Success::Missing) };
        Ok(u64::from_str_radix(&label, 16).map_or(Success::Unlabelled, Success::Of))
    }

    /// Fails if the URL names an object. A job that used the URL as its input would read that object, not the parts.
    pub(super) fn check_is_prefix(&self) -> Result<(), TaskFailure> {
        if self.folder.size("", self.control)?.is_some_and(|size| size > 0) {
            return Err(TaskFailure::permanent(format!(
                "the output {} already exists (it is an object); remove it or choose another one",
                self.url
            )));
        }
        Ok(())
    }

    pub(super) fn is_marked_unfinished(&self) -> Result<bool, TaskFailure> {
        self.exists(UNFINISHED)
    }

    /// Returns the name of the object with a record of this job.
    pub(super) fn record(&self, name: &str) -> String {
        format!("{ATTEMPTS}/{:016x}-{name}", self.job)
    }

    /// Returns the job and the name of each record.
    pub(super) fn records(&self) -> Result<Vec<(u64, String)>, TaskFailure> {
        let parse = |(name, _): Entry| {
            let (job, name) = name.split_once('-')?;
            Some((u64::from_str_radix(job, 16).ok()?, name.to_owned()))
        };
        Ok(self.folder.list(ATTEMPTS, self.control)?.into_iter().filter_map(parse).collect())
    }

    /// Reads a record of this job. A record that cannot be parsed counts as missing.
    pub(super) fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, TaskFailure> {
        let content = self.folder.get(&self.record(name), self.control)?;
        Ok(content.and_then(|content| serde_json::from_slice(&content).ok()))
    }

    pub(super) fn write(&self, name: &str, value: &impl Serialize) -> Result<(), TaskFailure> {
        let content = serde_json::to_vec(value).expect("plain data can be written");
        self.folder.put(&self.record(name), content, self.control)
    }

    pub(super) fn write_claim(&self) -> Result<(), TaskFailure> {
        let claim = PrefixClaim { success: self.folder.begin(SUCCESS, self.control)?, replaces: false };
        self.write(CLAIM, &claim)
    }

    /// Reads the job's claim. Fails if the claim is gone, which means that the job may no longer write.
    pub(super) fn claim(&self) -> Result<PrefixClaim, TaskFailure> {
        self.read(CLAIM)?.ok_or_else(|| self.revoked())
    }

    /// Returns the failure for missing records. Its cause lets other workers try, because this worker may only be
    /// configured with the wrong endpoint.
    pub(super) fn revoked(&self) -> TaskFailure {
        let text = format!(
            "the uploads of the job to {} are gone: a job with --overwrite has taken over, they were deleted, or this \
             machine uses another store; check that, and run the job again",
            self.url
        );
        TaskFailure::new(Cause::Unsuitable, text)
    }

    /// Begins an upload that a cleanup will find, and adds its ID to `upload`.
    pub(super) fn begin_upload(&self, record: &str, upload: &mut Upload) -> Result<(), TaskFailure> {
        upload.id = self.folder.begin(&upload.name, self.control)?;
        self.write(record, upload)?;
        self.claim().map(drop)
    }

    /// Sends a file, and adds the ID, the tags and the size to `upload`.
    pub(super) fn upload_file(
        &self,
        record: &str,
        path: &Path,
        upload: &mut Upload,
    ) -> Result<(), TaskFailure> {
        let unreadable =
            |error: io::Error| TaskFailure::machine(format!("cannot read {}: {error}", path.display()));
        let mut file = File::open(path).map_err(unreadable)?;
        upload.bytes = file.metadata().map_err(unreadable)?.len();
        self.begin_upload(record, upload)?;
        let chunk_bytes = CHUNK_BYTES.max(upload.bytes.div_ceil(MAX_CHUNKS));
        for (index, start) in (0..upload.bytes).step_by(chunk_bytes as usize).enumerate() {
            let mut chunk = vec![0; chunk_bytes.min(upload.bytes - start) as usize];
            file.read_exact(&mut chunk).map_err(unreadable)?;
            upload.tags.push(self.folder.add(&upload.name, &upload.id, index, chunk, self.control)?);
        }
        self.write(record, upload)?;
        self.claim().map(drop)
    }

    pub(super) fn discard(&self, record: &str, upload: &Upload) -> Result<(), TaskFailure> {
        self.folder.abort(&upload.name, &upload.id, self.control)?;
        self.delete(&self.record(record))
    }

    /// Deletes the job's records except its claim, and aborts their uploads unless the record is in `completed`.
    pub(super) fn remove_records(&self, completed: &BTreeSet<String>) -> Result<(), TaskFailure> {
        let mut records = self.records()?;
        records.retain(|(job, name)| *job == self.job && name != CLAIM);
        let remove = |(_, name): &(u64, String)| match if completed.contains(name) {
            None
        } else {
            self.read::<Upload>(name)?
        } {
            Some(upload) => self.discard(name, &upload),
            None => self.delete(&self.record(name)),
        };
        in_parallel(&records, remove).map(drop)
    }

    /// Aborts the uploads of the job, and deletes all its records. After that, the job cannot change the prefix.
    pub(super) fn clean_up(&self) -> Result<(), TaskFailure> {
        if let Some(claim) = self.read::<PrefixClaim>(CLAIM)? {
            self.folder.abort(SUCCESS, &claim.success, self.control)?;
            self.remove_records(&BTreeSet::new())?;
            let entries = self.entries()?;
            let is_complete = entries.iter().any(|(name, _)| name == SUCCESS);
            if !is_complete && entries.iter().any(|(name, _)| is_part(name)) {
                self.folder.put(UNFINISHED, Vec::new(), self.control)?;
            }
            self.delete(&self.record(CLAIM))?;
        }
        self.remove_records(&BTreeSet::new())
    }
}

pub(super) fn parts(entries: &[Entry]) -> Vec<Entry> {
    entries.iter().filter(|(name, _)| is_part(name)).cloned().collect()
}

pub(super) fn is_attempts(entry: &str) -> bool {
    entry.strip_suffix('/') == Some(ATTEMPTS)
}

/// Returns the results of `work` in the order of the items.
pub(super) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R, TaskFailure> + Sync,
) -> Result<Vec<R>, TaskFailure> {
    let work = &work;
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for share in items.chunks(items.len().div_ceil(PARALLEL_REQUESTS).max(1)) {
            let run = move || share.iter().map(work).collect::<Result<Vec<R>, _>>();
            let thread = std::thread::Builder::new().name("requests".into()).spawn_scoped(scope, run);
            threads.push(
                thread.map_err(|error| TaskFailure::machine(format!("cannot start a thread: {error}")))?,
            );
        }
        let mut results = Vec::new();
        for thread in threads {
            results.extend(thread.join().expect("a request does not panic")?);
        }
        Ok(results)
    })
}
