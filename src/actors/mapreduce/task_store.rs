//! The directory of a worker, which keeps the output of finished attempts until the job has ended.
//!
//! ```text
//! worker             the worker's ID, drawn when the directory was created
//! job-7/map-3.1      the output of a finished attempt
//! job-7/_reduce-0.1  the scratch directory of an attempt; deleted when the attempt ends or the worker restarts
//! job-7/_files       the files that were shipped with the job; deleted when the worker restarts
//! ```
//!
//! A restarted worker finds its output again, so finished tasks need not run again. Files are not synced: output that
//! was damaged by a power failure fails its checksums and is produced again.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::logic::mapreduce::job::Phase;
use crate::logic::mapreduce::record::{JobId, WorkerId};
use crate::logic::mapreduce::report::Work;
use crate::mapreduce::disk_reserve::DiskReserve;
use crate::mapreduce::run_file::Index;
use crate::mapreduce::scratch::{PRIVATE, remove};
use crate::messages::mapreduce::Extent;
use crate::storage::free_bytes;

/// The maximum number of map output indices to keep in memory.
const MAX_INDICES: usize = 256;
/// The cap on the disk space that a standalone worker leaves free. The worker reserves a quarter of the free space, in
/// case a node shares its disk.
const MAX_DEFAULT_RESERVE: u64 = 1 << 30;

/// The directory of a worker.
#[derive(Clone, Debug)]
pub struct TaskStore {
    dir: PathBuf,
    worker: WorkerId,
    indices: Arc<Mutex<BTreeMap<Work, Arc<Index>>>>,
    _lock: Arc<File>,
    _reserve: Option<DiskReserve>,
}

impl TaskStore {
    /// Opens or creates the directory.
    ///
    /// # Errors
    /// If the directory cannot be used, or another process uses it.
    pub fn open(dir: &Path) -> io::Result<TaskStore> {
        let shown = dir.display();
        let failed = |error: io::Error| {
            io::Error::new(error.kind(), format!("cannot use the worker's directory {shown}: {error}"))
        };
        fs::create_dir_all(dir).map_err(failed)?;
        // Commands run in another working directory, so the path must be absolute.
        let dir = fs::canonicalize(dir).map_err(failed)?;
        let path = dir.join("worker");
        let file = File::options().create(true).read(true).append(true).open(&path).map_err(failed)?;
        crate::storage::lock(&file).map_err(|_| {
            io::Error::other(format!("the worker's directory {shown} is used by another process"))
        })?;
        let worker = read_or_create_id(&path).map_err(failed)?;
        let store = TaskStore { dir, worker, indices: Arc::default(), _lock: Arc::new(file), _reserve: None };
        store.remove_scratch_dirs();
        Ok(store)
    }

    /// Makes tasks leave this reserve free for as long as the directory is open.
    pub(crate) fn with_reserve(self, reserve: DiskReserve) -> TaskStore {
        TaskStore { _reserve: Some(reserve), ..self }
    }

    /// Like [`with_reserve`](Self::with_reserve), for a worker outside a node.
    pub(crate) fn with_default_reserve(self) -> io::Result<TaskStore> {
        let bytes = (free_bytes(&self.dir)? / 4).min(MAX_DEFAULT_RESERVE);
        let reserve = DiskReserve::new(&self.dir, move || bytes)?;
        Ok(self.with_reserve(reserve))
    }

    /// Returns whether no other job has more data in the directory.
    pub(super) fn has_most_data(&self, job: JobId) -> bool {
        let own = bytes_below(&self.job_dir(job));
        self.jobs().into_iter().all(|other| other == job || bytes_below(&self.job_dir(other)) <= own)
    }

    /// Returns the ID of the worker that owns the directory.
    pub fn worker(&self) -> WorkerId {
        self.worker
    }

    /// Returns the jobs that have data in the directory.
    pub fn jobs(&self) -> Vec<JobId> {
        let Ok(entries) = fs::read_dir(&self.dir) else { return Vec::new() };
        let number = |name: &str| name.strip_prefix("job-")?.parse().ok().map(JobId);
        let mut jobs: Vec<JobId> =
            entries.flatten().filter_map(|entry| number(entry.file_name().to_str()?)).collect();
        jobs.sort_unstable();
        jobs
    }

    /// Creates an empty scratch directory for an attempt.
    ///
    /// # Errors
    /// If the file system fails.
    pub fn create_scratch_dir(&self, work: Work) -> io::Result<PathBuf> {
        let scratch = self.job_dir(work.job).join(format!("_{}", work.attempt));
        remove(&scratch)?;
        DirBuilder::new().recursive(true).mode(PRIVATE).create(&scratch)?;
        Ok(scratch)
    }

    /// Moves the output of an attempt to its final path.
    ///
    /// # Errors
    /// If the file system fails.
    pub fn commit(&self, work: Work, output: &Path) -> io::Result<()> {
        fs::rename(output, self.output_path(work))
    }

    /// Deletes the scratch directory of an attempt. If this fails, the next start of the worker deletes it.
    pub fn remove_scratch_dir(&self, work: Work) {
        let _ = remove(&self.job_dir(work.job).join(format!("_{}", work.attempt)));
    }

    /// Deletes all data of a job.
    ///
    /// # Errors
    /// If the file system fails.
    pub fn remove_job(&self, job: JobId) -> io::Result<()> {
        self.indices.lock().retain(|work, _| work.job != job);
        match remove(&self.job_dir(job)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the directory for the files that were shipped with a job.
    pub fn files_dir(&self, job: JobId) -> PathBuf {
        self.job_dir(job).join("_files")
    }

    /// Returns the path of a finished attempt's output.
    pub fn output_path(&self, work: Work) -> PathBuf {
        self.job_dir(work.job).join(work.attempt.to_string())
    }

    /// Returns where a partition is in the output of a map attempt, or `None` if the output does not exist or is
    /// damaged. Without a partition, returns the length of the output of any attempt.
    pub fn extent(&self, work: Work, partition: Option<u32>) -> Option<Extent> {
        let Some(partition) = partition else {
            let length = fs::metadata(self.output_path(work)).ok()?.len();
            return Some(Extent { length, ..Extent::default() });
        };
        let cached = self.indices.lock().get(&work).cloned();
        let index = match cached {
            // Checks that the file still exists, so that all lost outputs are reported now and not one by one when they
            // are read.
            Some(index) if work.attempt.task.phase == Phase::Map && self.output_path(work).exists() => index,
            _ => self.read_index(work)?,
        };
        index.0.get(partition as usize).copied()
    }

    fn read_index(&self, work: Work) -> Option<Arc<Index>> {
        let index = Index::read(&self.output_path(work));
        let index = index
            .inspect_err(|error| tracing::warn!(attempt = %work.attempt, %error, "cannot read a map output"))
            .ok();
        let index = Arc::new(index?);
        let mut indices = self.indices.lock();
        if indices.len() >= MAX_INDICES {
            indices.pop_first();
        }
        indices.insert(work, index.clone());
        Some(index)
    }

    /// Appends a piece of the output of a finished attempt to `bytes`. Returns whether it exists.
    ///
    /// # Errors
    /// If the file system fails.
    pub fn read(&self, work: Work, offset: u64, length: u32, bytes: &mut Vec<u8>) -> io::Result<bool> {
        let mut file = match File::open(self.output_path(work)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error),
        };
        file.seek(SeekFrom::Start(offset))?;
        Ok(file.take(length.into()).read_to_end(bytes)? == length as usize)
    }

    fn job_dir(&self, job: JobId) -> PathBuf {
        self.dir.join(format!("job-{job}"))
    }

    /// Deletes the scratch directories of earlier incarnations.
    fn remove_scratch_dirs(&self) {
        for job in self.jobs() {
            let Ok(entries) = fs::read_dir(self.job_dir(job)) else { continue };
            for entry in
                entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with('_'))
            {
                if let Err(error) = remove(&entry.path()) {
                    tracing::warn!(path = %entry.path().display(), %error, "cannot remove an unfinished attempt");
                }
            }
        }
    }
}

/// Returns the size of all files below a directory. Does not follow links.
fn bytes_below(dir: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).fold(0, u64::saturating_add)
}

/// Reads the ID in this file. If there is none, draws and writes it.
fn read_or_create_id(path: &Path) -> io::Result<WorkerId> {
    let text = fs::read_to_string(path)?;
    if let Ok(id) = u64::from_str_radix(text.trim(), 16) {
        return Ok(WorkerId(id));
    }
    let id = fastrand::u64(1..);
    fs::write(path, format!("{id:016x}\n"))?;
    Ok(WorkerId(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::mapreduce::job::{Attempt, TaskId};

    fn work(job: u64) -> Work {
        Work { job: JobId(job), attempt: Attempt { task: TaskId::map(3), number: 1 } }
    }

    #[test]
    fn finished_output_survives_a_restart_and_unfinished_output_is_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = TaskStore::open(dir.path()).expect("an empty directory");
        assert!(
            TaskStore::open(dir.path()).is_err_and(|error| error.to_string().contains("another process"))
        );
        let scratch = store.create_scratch_dir(work(7)).expect("created");
        fs::write(scratch.join("x"), "hello").expect("written");
        store.commit(work(7), &scratch.join("x")).expect("committed");
        let unfinished = store.create_scratch_dir(work(8)).expect("created");
        let worker = store.worker();
        drop(store);
        let store = TaskStore::open(dir.path()).expect("the same directory");
        assert_eq!((store.worker(), store.jobs()), (worker, vec![JobId(7), JobId(8)]));
        assert!(!unfinished.exists() && !scratch.exists());
        let mut bytes = Vec::new();
        assert!(store.read(work(7), 1, 3, &mut bytes).expect("readable"));
        assert_eq!(bytes, b"ell");
        assert!(!store.read(work(7), 3, 3, &mut bytes).expect("readable"), "it is shorter");
        assert_eq!(store.extent(work(7), Some(0)), None, "not a map output");
        assert_eq!(store.extent(work(7), None).map(|extent| extent.length), Some(5));
        store.remove_job(JobId(7)).expect("removed");
        assert!(!store.read(work(7), 0, 1, &mut bytes).expect("readable"), "it does not exist");
        assert_eq!(store.extent(work(7), None), None);
        assert_eq!(store.jobs(), [JobId(8)]);
    }
}
