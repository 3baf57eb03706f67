//! The environment and the result of a task, and its control.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getrlimit, kill_process, kill_process_group, setrlimit,
};

use super::function::Functions;
use super::run_file::Index;
use super::stream::{Remarks, UnreadInput};
use super::workspace::Workspace;
use crate::logic::failure::TaskFailure;
use crate::logic::job::{Attempt, Setup};
use crate::logic::key_fields::Order;
use crate::logic::options::JobOptions;
use crate::logic::partition::Partitions;
use crate::logic::record::{TaskResult, WorkerId};
use crate::logic::report::Progress;
use crate::logic::split::{Compression, FileRange};
use crate::logic::stores::StoreVariables;

/// An attempt of a task.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Task {
    /// The settings that all tasks of the job share.
    pub setup: Arc<Setup>,
    /// The task and the number of this attempt.
    pub attempt: Attempt,
    /// The worker that runs the task. `None` on the machine that planned the job. Mounts, copies, network routes and
    /// credentials differ between workers, so another worker may be able to open an input that this one cannot open.
    pub worker: Option<WorkerId>,
}

/// A [`Task`] as the engine runs it, with the options of its job and what all its steps need.
pub(crate) struct RunningTask<'a> {
    pub(crate) setup: Arc<Setup>,
    pub(crate) attempt: Attempt,
    /// See [`Task::worker`].
    pub(crate) worker: Option<WorkerId>,
    pub(crate) functions: &'a Functions,
    pub(crate) control: &'a Control,
    pub(crate) options: JobOptions,
    /// The order of keys.
    pub(crate) order: Order,
    /// Set when the combiner has failed, so that the error does not name the mapper.
    pub(crate) has_combiner_failed: AtomicBool,
    /// While keys are sampled: until when files that cannot be split are read, to take lines from all over them.
    pub(crate) sample_deadline: Option<Instant>,
}

impl<'a> RunningTask<'a> {
    /// Fails if the job has an invalid option.
    pub(crate) fn new(
        task: &Task,
        functions: &'a Functions,
        control: &'a Control,
    ) -> Result<Self, TaskFailure> {
        let Task { setup, attempt, worker } = task.clone();
        let options = setup.job.options.clone();
        let order = Order::of(&setup.job, &options);
        control.stores.get_or_init(|| StoreVariables::of(&setup.job));
        let has_combiner_failed = AtomicBool::new(false);
        Ok(Self {
            setup,
            attempt,
            worker,
            functions,
            control,
            options,
            order,
            has_combiner_failed,
            sample_deadline: None,
        })
    }

    /// Returns whether a mapper may begin in the middle of a file.
    pub(crate) fn can_split(&self, range: &FileRange) -> bool {
        range.compression == Compression::Plain && !self.options.whole_files && self.options.table().is_none()
    }

    pub(crate) fn partitions(&self) -> Partitions<'_> {
        Partitions::of(&self.setup, &self.options, &self.order)
    }
}

/// The environment of an attempt.
#[derive(Clone)]
#[doc(hidden)]
pub struct Env {
    /// The directory for temporary files and map output. Only this attempt uses it. The caller creates and removes it.
    pub scratch: PathBuf,
    /// The directory for files of the job's output that have not been accepted.
    pub attempts: PathBuf,
    /// The data memory of one task, in bytes; see [`memory_for_slot`].
    pub memory_bytes: usize,
    /// The functions that are compiled in.
    pub functions: Arc<Functions>,
}

/// The memory that a process needs besides task data: code, stacks, file buffers.
const RESERVED: usize = 40 << 20;
/// The minimum data memory of a task.
const MIN_TASK_MEMORY: usize = 8 << 20;

/// Returns each slot's share of a worker's memory, in bytes. It is at least 8 MiB, however small the worker's memory.
#[doc(hidden)]
pub fn memory_for_slot(worker_bytes: usize, slots: usize) -> usize {
    (worker_bytes.saturating_sub(RESERVED) / slots.max(1)).max(MIN_TASK_MEMORY)
}

/// Makes the allocator return large freed buffers to the system at once. Processes that run tasks call this at their
/// start.
///
/// glibc raises its mmap threshold whenever such a buffer is freed, and then keeps freed memory in one arena for each
/// thread. This raised the peak of a worker with a budget of 64 MiB from 48 to 99 MiB. Setting the threshold disables
/// the adjustment. Other C libraries do not need this.
#[doc(hidden)]
pub fn return_freed_memory() {
    // SAFETY: it changes one setting of the allocator, which does its own locking.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 1 << 20);
    }
}

/// Lets a command use huge pages as the system is set up. It would otherwise inherit that the allocator of this process
/// has turned them off.
#[doc(hidden)]
pub fn allow_huge_pages(command: &mut std::process::Command) {
    // SAFETY: the closure makes one system call, which is allowed between fork and exec.
    #[cfg(target_os = "linux")]
    unsafe {
        std::os::unix::process::CommandExt::pre_exec(command, || {
            let zero: libc::c_ulong = 0;
            // If this fails, the command only runs more slowly.
            libc::prctl(libc::PR_SET_THP_DISABLE, zero, zero, zero, zero);
            Ok(())
        });
    }
    #[cfg(not(target_os = "linux"))]
    let _ = command;
}

/// Raises the limit of open files to the maximum that the system allows. Processes that run tasks call this at their
/// start.
///
/// A merge opens the output of many map tasks at once, and a node has a connection for each client. If the limit cannot
/// be raised, it stays as it is, and merges need more passes.
#[doc(hidden)]
pub fn raise_open_file_limit() {
    /// macOS starts processes with 256 files and no maximum, but may refuse a limit above its `OPEN_MAX`.
    const OPEN_MAX: u64 = 10_240;

    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    if raised.is_err() && open_file_limit() < OPEN_MAX {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(OPEN_MAX), maximum });
    }
}

/// Returns how many files this process may have open at once.
#[doc(hidden)]
pub fn open_file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The output of a successful attempt.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct TaskOutput {
    /// A file of the job's output in [`Env::attempts`], which is durable, or map output in [`Env::scratch`]. The caller
    /// moves it to its final place.
    pub path: PathBuf,
    /// The position of each partition in a map output. The file also ends with this index.
    pub index: Index,
    /// The result for the coordinator.
    pub result: TaskResult,
}

/// Cancels an attempt, observes its progress, and has the working directory of its commands. The task and its observers
/// share one value.
#[derive(Debug, Default)]
pub struct Control {
    cancelled: AtomicBool,
    total: AtomicU64,
    done: AtomicU64,
    steps: AtomicU64,
    /// Process groups of the task's commands.
    groups: Mutex<Vec<i32>>,
    /// See [`process_mark`](Self::process_mark).
    process_mark: OnceLock<String>,
    /// The working directory of the task's commands, set before any of them runs. By default, it is that of this
    /// process.
    pub(super) directory: OnceLock<PathBuf>,
    /// The variables with which the job reads objects, set before it opens any.
    pub(super) stores: OnceLock<StoreVariables>,
    /// Takes the place of `directory` in an isolated job.
    pub(super) workspace: Mutex<Option<Workspace>>,
    /// What the commands that have succeeded wrote to standard error.
    pub(super) remarks: Mutex<Remarks>,
    pub(super) unread: UnreadInput,
}

impl Control {
    /// Asks the task to stop. It fails soon with [`Cause::Cancelled`](crate::logic::failure::Cause), and
    /// leaves no files and no processes.
    pub fn cancel(&self) {
        if !self.cancelled.swap(true, Ordering::Relaxed) {
            self.start_killing();
        }
    }

    /// Returns whether the task was asked to stop.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    /// Returns the current progress.
    #[doc(hidden)]
    pub fn progress(&self) -> Progress {
        if self.unread.has_changed() {
            self.step();
        }
        let bytes = self.done.load(Ordering::Relaxed);
        let permille = bytes.saturating_mul(1000).checked_div(self.total.load(Ordering::Relaxed));
        Progress {
            steps: self.steps.load(Ordering::Relaxed),
            permille: u16::try_from(permille.unwrap_or(0).min(1000)).expect("at most 1000"),
            bytes,
        }
    }

    /// Returns an error if the task was asked to stop.
    ///
    /// # Errors
    /// With [`Cause::Cancelled`](crate::logic::failure::Cause).
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), TaskFailure> {
        if self.is_cancelled() { Err(TaskFailure::cancelled()) } else { Ok(()) }
    }

    /// Starts to count processed bytes. Before, the share of the work that is done is unknown.
    pub(super) fn expect_bytes(&self, total: u64) {
        self.total.store(total, Ordering::Relaxed);
        self.set_done(0);
    }

    pub(super) fn set_done(&self, bytes: u64) {
        self.done.store(bytes, Ordering::Relaxed);
        self.step();
    }

    pub(super) fn add_done(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
        self.step();
    }

    /// Records a step. Two concurrent calls may count as one.
    #[inline]
    #[doc(hidden)]
    pub fn step(&self) {
        self.steps.store(self.steps.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
    }

    /// Registers the process group of a command, which is killed when the task is cancelled, or at once if it already
    /// is. Call [`remove_group`](Self::remove_group) before reaping its leader, because the id may be reused then.
    pub(super) fn add_group(&self, group: i32) {
        self.groups.lock().push(group);
        if self.is_cancelled() {
            self.start_killing();
        }
    }

    pub(super) fn remove_group(&self, group: i32) {
        self.groups.lock().retain(|other| *other != group);
    }

    /// Returns the value of [`PROCESS_MARK`] for the task's commands.
    pub(super) fn process_mark(&self) -> &str {
        self.process_mark.get_or_init(|| format!("{:016x}", fastrand::u64(..)))
    }

    /// Kills all processes of the running commands.
    pub(super) fn kill_commands(&self) {
        if self.kill_groups() {
            kill_marked(self.process_mark());
        }
    }

    /// Like [`kill_commands`](Self::kill_commands), but does not block. If there is no thread, the task kills the rest
    /// when its commands have closed their pipes.
    fn start_killing(&self) {
        if self.kill_groups() {
            let mark = self.process_mark().to_owned();
            let _ = std::thread::Builder::new().name("kill".into()).spawn(move || kill_marked(&mark));
        }
    }

    /// Kills the process groups of the running commands. Returns false if there are none.
    fn kill_groups(&self) -> bool {
        let groups = self.groups.lock();
        groups.iter().for_each(|group| kill_group(*group));
        !groups.is_empty()
    }
}

/// Cancels a task when it is dropped.
#[derive(Debug)]
#[doc(hidden)]
pub struct CancelOnDrop(pub Arc<Control>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Runs an attempt. Built-in functions may panic, which is a failure like any other.
///
/// # Errors
/// Those of `attempt`, and panics.
#[doc(hidden)]
pub fn catch_panics<T, E: From<TaskFailure>>(attempt: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    catch(attempt).map_err(|panic| TaskFailure::function(format!("the function {panic}")))?
}

/// A panic with its message.
#[derive(Debug, thiserror::Error)]
#[error("panicked: {0}")]
pub(super) struct Panic(String);

/// Runs `work`, and returns its panic as an error.
pub(super) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().copied();
        let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        Panic(text.unwrap_or("no message").to_owned())
    })
}

/// Kills all processes of a group, if any are left.
pub(super) fn kill_group(group: i32) {
    // This process created the group and has not reaped its leader, so the id is still its own.
    let _ = kill_process_group(Pid::from_raw(group).expect("a process id is positive"), Signal::KILL);
}

/// The environment variable that identifies the processes of a task's commands. Process groups are not enough, because
/// programs such as `timeout` and `setsid` leave them, and a parent may exit before its children.
pub(super) const PROCESS_MARK: &str = "quorate_process_mark";
/// The maximum number of searches for marked processes. A killed process can survive while it waits for a disk.
const MAX_SEARCHES: usize = 20;

/// Kills the processes with this mark. Does nothing on systems without `/proc`.
pub(super) fn kill_marked(mark: &str) {
    let variable = format!("{PROCESS_MARK}={mark}");
    // Repeats the search, because a process may have started others in the meantime.
    for _ in 0..MAX_SEARCHES {
        let mut found = false;
        for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
            let Some(process) = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?))
            else {
                continue;
            };
            // Empty if the process has ended.
            let environment = std::fs::read(entry.path().join("environ")).unwrap_or_default();
            if environment.split(|byte| *byte == 0).any(|other| other == variable.as_bytes()) {
                found = true;
                let _ = kill_process(process, Signal::KILL);
            }
        }
        if !found {
            return;
        }
    }
}
