//! What a job leaves for the commands in other shells that list it, kill it or read its logs.
//!
//! Each job has a directory, named after its ID. The process of the job holds a lock on a file there, so that a job
//! whose process has died does not seem to run. It is killed with a file, too: a process ID may have been reused.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_logic::terminal::field;
use quorate_mapreduce::logic::coordinator::JobStatus;
use quorate_mapreduce::logic::job::Job;
use quorate_mapreduce::logic::record::JobId;
use serde::{Deserialize, Serialize};

use super::log;
use super::paths::{FileSystem, STATE_DIRECTORY};

const RECORD: &str = "job.json";
const LOCK: &str = "lock";
const KILL: &str = "kill";
const LOGS: &str = "logs";
/// The number of ended jobs that are kept.
const MAX_ENDED: usize = 100;
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    #[default]
    Running,
    Succeeded,
    Failed,
    Killed,
}

/// What is known about a job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The ID without `job_`: a time in milliseconds, `_`, and a number.
    pub id: String,
    pub name: String,
    pub user: String,
    pub output: String,
    pub state: State,
    /// The completed shares of the map tasks and of the reduce tasks, in thousandths.
    pub permille: [u16; 2],
    /// Its number, if it was submitted to a cluster.
    pub number: Option<JobId>,
    /// Whether it is being submitted to a cluster, which may list it before its number is recorded here.
    pub is_submitting: bool,
    /// Its last known status, with the counters once it has ended. `None` in the records of earlier releases.
    pub status: Option<JobStatus>,
    /// Why it has failed.
    pub failure: Option<String>,
}

impl State {
    /// Returns the state of the job, that of its application, and the final state of the application.
    pub fn names(self) -> [&'static str; 3] {
        match self {
            Self::Running => ["RUNNING", "RUNNING", "UNDEFINED"],
            Self::Succeeded => ["SUCCEEDED", "FINISHED", "SUCCEEDED"],
            Self::Failed => ["FAILED", "FINISHED", "FAILED"],
            Self::Killed => ["KILLED"; 3],
        }
    }
}

impl Record {
    pub fn start_ms(&self) -> &str {
        self.id.split('_').next().unwrap_or_default()
    }

    /// Returns its name and its user, each for a part of a line.
    pub fn name_and_user(&self) -> [String; 2] {
        [&self.name, &self.user].map(|text| if text.is_empty() { "N/A".to_owned() } else { field(text) })
    }

    pub fn percent(&self) -> String {
        format!("{}%", self.permille.map(u32::from).iter().sum::<u32>() / 20)
    }
}

/// Returns the directory with the jobs. In the root of HDFS, the workers of a cluster find it, too.
pub fn directory(file_system: &FileSystem) -> Option<PathBuf> {
    if let Some(root) = &file_system.root {
        return Some(root.join(STATE_DIRECTORY).join("jobs"));
    }
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let state = state.or_else(|| std::path::absolute(std::env::home_dir()?.join(".local/state")).ok())?;
    Some(state.join("quorate/jobs"))
}

/// The directory of a job.
pub struct Registered(PathBuf);

impl Registered {
    /// Returns the jobs, oldest first.
    pub fn all(directory: &Path) -> Vec<Self> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        paths.into_iter().map(Self).collect()
    }

    /// Returns `None` if the job has not started, or the user may not see it.
    pub fn record(&self) -> Option<Record> {
        // Before the record is read, because the process writes its last one before it ends.
        let is_alive = self.is_alive();
        let mut record: Record = serde_json::from_slice(&fs::read(self.0.join(RECORD)).ok()?).ok()?;
        if record.state == State::Running && !is_alive {
            record.state = State::Failed;
            record.failure = Some("the process that ran the job has ended unexpectedly".to_owned());
        }
        Some(record)
    }

    fn is_alive(&self) -> bool {
        let lock = File::open(self.0.join(LOCK));
        lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    /// Asks the process of a job on this machine to cancel it.
    pub fn kill(&self) -> io::Result<()> {
        File::create(self.0.join(KILL)).map(drop)
    }

    pub fn logs(&self) -> PathBuf {
        self.0.join(LOGS)
    }
}

/// The job of this process. It runs even if it cannot be registered.
pub struct Registration {
    record: Record,
    /// The directory and its lock.
    place: Option<(Registered, File)>,
    /// When the record was written. `None`: the job has not started.
    written: Option<Instant>,
}

impl Registration {
    /// Chooses an ID that no other job has.
    pub fn create(file_system: &FileSystem) -> Self {
        let mut time_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let place =
            directory(file_system).ok_or_else(|| "HOME is not set".to_owned()).and_then(|directory| {
                // Workers and other users of HDFS may have other accounts. The home directory is private.
                let mode = if file_system.root.is_some() { 0o777 } else { 0o700 };
                reserve(&directory, mode, &mut time_ms)
                    .map_err(|error| format!("cannot write to {}: {error}", directory.display()))
            });
        let place = place
            .inspect_err(|why| log::warn(format_args!("the job keeps no logs, and is not listed: {why}")));
        let record = Record { id: id(time_ms), user: file_system.user.clone(), ..Record::default() };
        Self { record, place: place.ok(), written: None }
    }

    pub fn id(&self) -> &str {
        &self.record.id
    }

    pub fn log_directory(&self) -> Option<String> {
        self.place.as_ref()?.0.logs().into_os_string().into_string().ok()
    }

    pub fn start(&mut self, job: &Job) {
        self.record.name.clone_from(&job.name);
        self.record.output.clone_from(&job.output.directory);
        self.write();
    }

    pub fn submitting(&mut self) {
        self.record.is_submitting = true;
        self.write();
    }

    pub fn submitted(&mut self, number: JobId) {
        self.record.is_submitting = false;
        self.record.number = Some(number);
        self.write();
    }

    pub fn report(&mut self, status: &JobStatus) {
        self.record.permille = [status.map.permille, status.reduce.permille];
        self.record.status = Some(status.clone());
        if self.written.is_some_and(|written| written.elapsed() >= REPORT_INTERVAL) {
            self.write();
        }
    }

    pub fn end(&mut self, state: State, failure: Option<String>) {
        self.record.failure = failure;
        self.record.state = state;
        if state == State::Succeeded {
            self.record.permille = [1000; 2];
        }
        self.write();
    }

    pub fn is_killed(&self) -> bool {
        self.place.as_ref().is_some_and(|(Registered(path), _)| path.join(KILL).exists())
    }

    fn write(&mut self) {
        self.written = Some(Instant::now());
        let Some((Registered(path), _)) = &self.place else { return };
        let new = path.join(RECORD).with_extension("new");
        let text = serde_json::to_vec(&self.record).expect("plain data can be written");
        // The job matters more than its entry in a list.
        let _ = fs::write(&new, text).and_then(|()| fs::rename(&new, path.join(RECORD)));
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some((Registered(path), _)) = &self.place
            && self.written.is_none()
        {
            // What is left is removed by a later job.
            let _ = fs::remove_dir_all(path);
        }
    }
}

fn id(time_ms: u128) -> String {
    format!("{time_ms}_0001")
}

/// Creates and locks the directory of a job, with a later time if its ID is taken. Removes the oldest ended jobs.
fn reserve(directory: &Path, mode: u32, time_ms: &mut u128) -> io::Result<(Registered, File)> {
    DirBuilder::new().recursive(true).mode(mode).create(directory)?;
    let ended = Registered::all(directory).into_iter().rev().filter(|job| !job.is_alive());
    for Registered(path) in ended.skip(MAX_ENDED) {
        // It may be that of another user.
        let _ = fs::remove_dir_all(path);
    }
    let path = loop {
        let path = directory.join(id(*time_ms));
        match fs::create_dir(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => *time_ms += 1,
            created => break created.map(|()| path)?,
        }
    };
    let lock = File::create(path.join(LOCK))?;
    lock.lock()?;
    fs::create_dir(path.join(LOGS))?;
    Ok((Registered(path), lock))
}
