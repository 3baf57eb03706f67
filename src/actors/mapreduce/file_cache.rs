//! Fetches the files of jobs from the coordinator, once for each job, into the directory of the worker, and unpacks
//! their archives.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};

use super::worker::CallCoordinator;
use crate::logic::mapreduce::failure::TaskFailure;
use crate::logic::mapreduce::job::Setup;
use crate::logic::mapreduce::record::JobId;
use crate::logic::mapreduce::shipped::{Archive, ShippedFile, ShippedFiles};
use crate::mapreduce::checksum::ChecksumWriter;
use crate::mapreduce::job_files::JobFiles;
use crate::mapreduce::run_file::cannot_write;
use crate::mapreduce::task::Control;
use crate::mapreduce::workspace::{Directories, Layout, Workspaces};
use crate::messages::mapreduce::{MapReduceReply, MapReduceRequest};

/// The interval at which an attempt checks whether another one has fetched the files.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The delay after a request that did not reach the coordinator.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The files of all jobs of a worker.
#[derive(Clone)]
pub struct FileCache {
    call: CallCoordinator,
    jobs: Arc<Mutex<BTreeMap<JobId, Arc<FetchedFiles>>>>,
}

/// The files of a job.
#[derive(Default)]
struct FetchedFiles {
    /// The fetched files; `None` until they are in the worker's directory. Locked while an attempt fetches them.
    files: Mutex<Option<Arc<JobFiles>>>,
    /// The number of chunks fetched or unpacked so far. Attempts that wait for the files count it as their own
    /// progress.
    chunks: AtomicU64,
    /// The working directories of an isolated job.
    workspaces: Mutex<Option<Arc<Workspaces>>>,
}

impl FileCache {
    /// Creates an empty cache.
    pub fn new(call: CallCoordinator) -> Self {
        FileCache { call, jobs: Arc::default() }
    }

    /// Returns the files of a job. Fetches them into `directory`, unless another attempt does this or has done it.
    /// Blocks the thread.
    ///
    /// # Errors
    /// If the attempt was cancelled, or the files could not be fetched. The next attempt tries it again.
    pub fn get(
        &self,
        job: JobId,
        shipped: &ShippedFiles,
        directory: &Path,
        control: &Control,
    ) -> Result<Arc<JobFiles>, TaskFailure> {
        self.get_unpacked(job, shipped, &[], directory, control)
    }

    /// Fetches the files of a job like [`get`](Self::get), and returns the directories in which its commands run.
    pub(super) fn directories(
        &self,
        job: JobId,
        setup: &Setup,
        directory: &Path,
        control: &Control,
    ) -> Result<Directories, TaskFailure> {
        let options = &setup.job.options;
        if !setup.job.runs_commands() || options.worker_directory {
            return Ok(Directories::Current);
        }
        let files = self.get_unpacked(job, &setup.shipped, &options.archives, directory, control)?;
        if !options.isolated {
            return Ok(Directories::Linked(files));
        }
        let fetched = self.jobs.lock().entry(job).or_default().clone();
        let create = || Arc::new(Workspaces::new(Layout::of_files(&files), directory));
        Ok(Directories::Isolated(fetched.workspaces.lock().get_or_insert_with(create).clone()))
    }

    /// Like [`get`](Self::get), for a job that may have archives.
    fn get_unpacked(
        &self,
        job: JobId,
        shipped: &ShippedFiles,
        archives: &[Archive],
        directory: &Path,
        control: &Control,
    ) -> Result<Arc<JobFiles>, TaskFailure> {
        if shipped.is_empty() && archives.is_empty() {
            return Ok(Arc::default());
        }
        let fetched = self.jobs.lock().entry(job).or_default().clone();
        let mut seen = 0;
        let mut files = loop {
            if let Some(files) = fetched.files.try_lock() {
                break files;
            }
            let chunks = fetched.chunks.load(Ordering::Relaxed);
            if chunks != seen {
                seen = chunks;
                control.step();
            }
            control.check()?;
            std::thread::sleep(POLL_INTERVAL);
        };
        // Fetch the files again if they were deleted, for example by a program that cleans up old files.
        let existing = files.take().filter(|files| files.files.iter().all(|(_, source)| source.exists()));
        let found = match existing {
            Some(found) => found,
            None => {
                let mut found = self.fetch(shipped, directory, control, &fetched.chunks)?;
                found.unpack(archives, directory, &|| {
                    fetched.chunks.fetch_add(1, Ordering::Relaxed);
                    control.step();
                    control.check()
                })?;
                Arc::new(found)
            }
        };
        Ok(files.insert(found).clone())
    }

    /// Forgets a job. The caller deletes its files.
    pub fn forget(&self, job: JobId) {
        let Some(fetched) = self.jobs.lock().remove(&job) else { return };
        if fetched.workspaces.lock().is_some() {
            // Dropping the workspaces removes their directories, which must not block the caller.
            let _ = std::thread::Builder::new().name("workspaces".into()).spawn(move || drop(fetched));
        }
    }

    fn fetch(
        &self,
        shipped: &ShippedFiles,
        directory: &Path,
        control: &Control,
        fetched: &AtomicU64,
    ) -> Result<JobFiles, TaskFailure> {
        shipped.check().map_err(TaskFailure::permanent)?;
        let runtime = Builder::new_current_thread().build();
        let runtime = runtime
            .map_err(|error| TaskFailure::machine(format!("cannot connect to the coordinator: {error}")))?;
        let failed = |error: io::Error| cannot_write(directory, &error);
        match fs::remove_dir_all(directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => fs::create_dir_all(directory).map_err(failed)?,
        }
        let upload = shipped.upload;
        let mut chunks =
            Chunks { call: &self.call, upload, control, fetched, runtime, next: 0, rest: Bytes::new() };
        let mut files = Vec::new();
        for (file, number) in shipped.files.iter().zip(0_u32..) {
            let path = directory.join(number.to_string());
            chunks.write_file(file, &path)?;
            files.push((file.path.clone(), path));
        }
        Ok(JobFiles { directories: shipped.directories.clone(), files })
    }
}

/// Reads the contents of an upload from the coordinator.
struct Chunks<'a> {
    call: &'a CallCoordinator,
    upload: u64,
    control: &'a Control,
    /// The job's counter of fetched chunks.
    fetched: &'a AtomicU64,
    runtime: Runtime,
    next: u32,
    /// The part of the last chunk that has not been written.
    rest: Bytes,
}

impl Chunks<'_> {
    /// Writes the next file.
    fn write_file(&mut self, file: &ShippedFile, path: &Path) -> Result<(), TaskFailure> {
        let failed = |error: io::Error| cannot_write(path, &error);
        let mut out = ChecksumWriter::new(File::create(path).map_err(failed)?);
        let mut missing = file.size;
        while missing > 0 {
            if self.rest.is_empty() {
                self.rest = self.fetch()?;
            }
            let length = self.rest.len().min(usize::try_from(missing).unwrap_or(usize::MAX));
            out.write_all(&self.rest.split_to(length)).map_err(failed)?;
            missing -= length as u64;
        }
        if out.checksum() != file.checksum {
            let text = format!("the shipped file {} was damaged on the way to the worker", file.path);
            return Err(TaskFailure::machine(text));
        }
        // Read-only, because all attempts share it.
        let mode = if file.executable { 0o555 } else { 0o444 };
        fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed)
    }

    /// Fetches the next chunk, and waits while there is no coordinator. If that takes too long, the next coordinator
    /// ends the attempt.
    fn fetch(&mut self) -> Result<Bytes, TaskFailure> {
        let request = MapReduceRequest::Download { upload: self.upload, chunk: self.next };
        loop {
            self.control.check()?;
            match self.runtime.block_on((self.call)(request.clone())) {
                Ok(MapReduceReply::Downloaded { bytes }) if !bytes.is_empty() => {
                    self.next += 1;
                    self.control.step();
                    self.fetched.fetch_add(1, Ordering::Relaxed);
                    return Ok(bytes);
                }
                Ok(_) => {
                    let text = "the shipped files of the job are no longer in the store; submit it again";
                    return Err(TaskFailure::permanent(text));
                }
                Err(_) => std::thread::sleep(RETRY_DELAY),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::logic::mapreduce::failure::Cause;

    const CONTENTS: &[u8] = b"#!/bin/sh\nhelp\n";

    fn shipped() -> ShippedFiles {
        let file = |path: &str, offset: usize, size: usize| ShippedFile {
            path: path.into(),
            executable: offset == 0,
            offset: offset as u64,
            size: size as u64,
            checksum: xxh3_64(&CONTENTS[offset..offset + size]),
        };
        let files = vec![file("m.sh", 0, 10), file("lib/empty", 10, 0), file("lib/help", 10, 5)];
        ShippedFiles { upload: 7, directories: vec!["lib".into()], files }
    }

    /// Returns a cache whose coordinator sends chunks of four bytes, and the number of its requests. The first request
    /// gets no answer, and chunk 1 is damaged as long as there have been fewer than four requests.
    fn cache() -> (FileCache, Arc<AtomicUsize>) {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = requests.clone();
        let call: CallCoordinator = Arc::new(move |request| {
            let count = counter.fetch_add(1, Ordering::Relaxed);
            Box::pin(async move {
                let MapReduceRequest::Download { upload: 7, chunk } = request else { panic!("{request:?}") };
                let mut bytes = CONTENTS.chunks(4).nth(chunk as usize).expect("it exists").to_vec();
                if chunk == 1 && count < 4 {
                    bytes[0] ^= 1;
                }
                if count == 0 {
                    Err("no coordinator".into())
                } else {
                    Ok(MapReduceReply::Downloaded { bytes: bytes.into() })
                }
            })
        });
        (FileCache::new(call), requests)
    }

    #[test]
    fn files_are_fetched_once_and_again_after_a_failure() {
        let dir = tempfile::tempdir().expect("a directory");
        let (cache, requests) = cache();
        let (shipped, directory) = (shipped(), dir.path().join("files"));
        let get = || cache.get(JobId(1), &shipped, &directory, &Control::default());
        let damaged = get().expect_err("the checksum is wrong");
        assert!(damaged.cause == Cause::Machine && damaged.message.contains("m.sh was damaged"), "{damaged}");
        let before = requests.load(Ordering::Relaxed);
        let all = std::thread::scope(|threads| {
            let threads: Vec<_> = (0..8).map(|_| threads.spawn(get)).collect();
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect::<Vec<_>>()
        });
        assert_eq!(requests.load(Ordering::Relaxed) - before, 4, "each chunk is fetched once");
        for files in all {
            let files = files.expect("they are fetched");
            let read = |(path, source): &(String, _)| (path.clone(), fs::read(source).expect("readable"));
            let found: Vec<_> = files.files.iter().map(read).collect();
            let expected = [("m.sh", &CONTENTS[..10]), ("lib/empty", b""), ("lib/help", b"help\n")];
            assert_eq!(found, expected.map(|(path, text)| (path.to_owned(), text.to_vec())));
            let mode = fs::metadata(&files.files[0].1).expect("it exists").permissions().mode();
            assert_eq!(mode & 0o777, 0o555);
        }
    }

    #[test]
    fn waiting_for_an_attempt_that_hangs_does_not_count_as_progress() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = FileCache::new(Arc::new(|_| Box::pin(async { Err("no coordinator".into()) })));
        let (shipped, directory) = (shipped(), dir.path().join("files"));
        let controls = [Control::default(), Control::default()];
        let results = std::thread::scope(|threads| {
            let get = |control| cache.get(JobId(1), &shipped, &directory, control);
            let attempts = controls.each_ref().map(|control| threads.spawn(move || get(control)));
            std::thread::sleep(5 * POLL_INTERVAL);
            controls.iter().for_each(Control::cancel);
            attempts.map(|attempt| attempt.join().expect("no panic").expect_err("cancelled").cause)
        });
        assert_eq!(results, [Cause::Cancelled, Cause::Cancelled]);
        assert_eq!(controls.map(|control| control.progress().steps), [0, 0]);
    }
}
