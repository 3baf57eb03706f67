//! The working directories of isolated jobs, in which commands may change everything.
//!
//! Every mapper and reducer starts in a directory with fresh copies of its files. Copying them each time would cost
//! more than a small input file does, so a directory is used again, and only what has changed is put back.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use glob::Pattern;
use parking_lot::Mutex;

use super::job_files::JobFiles;
use super::mentions::Mentions;
use super::scratch::remove;
use super::stream::{make_runnable, wait_for_starts};
use super::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::job::Job;

/// The working directory of the commands, and their `TMPDIR`, in a workspace.
pub const WORK: &str = "work";
const TEMPORARY: &str = "tmp";
/// What is copied of an archive, and of the caller's directory. After a change, each entry is checked.
const COPIED: Size = Size { entries: 1000, bytes: 256 << 20 };
/// What is copied beyond that of the caller's directory, if the commands or their scripts name it.
const COPIED_IF_NAMED: Size = Size { entries: 100_000, bytes: 1 << 30 };
/// What is copied of an input or of HDFS in the caller's directory. Commands rarely open them by a relative path.
const COPIED_OF_DATA: Size = Size { entries: 100, bytes: 1 << 20 };
/// With more entries, it pays to let the kernel tell whether a command has changed anything.
const MAX_UNWATCHED_ENTRIES: usize = 32;
/// The time of all directories since 1970. A change within one tick of the clock would not change a current time.
const DIRECTORY_TIME: Duration = Duration::from_secs(1_000_000_000);

#[derive(Clone, Copy, Debug, Default)]
struct Size {
    entries: usize,
    bytes: u64,
}

impl Size {
    fn plus(self, other: Self) -> Self {
        Self { entries: self.entries + other.entries, bytes: self.bytes.saturating_add(other.bytes) }
    }

    fn fits(self, limit: Self) -> bool {
        self.entries <= limit.entries && self.bytes <= limit.bytes
    }
}

#[derive(Debug)]
enum Kind {
    /// With its mode.
    Directory(u32),
    /// A copy of this file.
    File(PathBuf),
    /// A link to this path.
    Link(PathBuf),
}

/// Paths in a workspace, each after its parent.
type Entries = Vec<(PathBuf, Kind)>;

/// What a workspace contains when a command starts.
#[derive(Debug)]
pub struct Layout {
    entries: Entries,
    /// Whether the files were shipped, and are not those of the caller's directory.
    is_shipped: bool,
    /// The names in the caller's directory that are too large to copy.
    pub left_out: Vec<String>,
}

impl Layout {
    fn new(is_shipped: bool) -> Self {
        let entries = ["", WORK, TEMPORARY].map(|name| (name.into(), Kind::Directory(0o755))).into();
        Self { entries, is_shipped, left_out: Vec::new() }
    }

    /// Returns the layout with the files and unpacked archives of a job.
    pub fn of_files(files: &JobFiles) -> Self {
        let mut layout = Self::new(true);
        let work = Path::new(WORK);
        layout.entries.extend(files.directories.iter().map(|name| (work.join(name), Kind::Directory(0o755))));
        for (name, source) in &files.files {
            let path = work.join(name);
            if !source.is_dir() {
                layout.entries.push((path, Kind::File(source.clone())));
            } else if let Some((entries, _)) =
                tree(&path, source, COPIED, &|_, link| fs::read_link(link).ok())
            {
                layout.entries.extend(entries);
            } else {
                layout.entries.push((path, Kind::Link(source.clone())));
            }
        }
        layout
    }

    /// Returns the layout with the content of the current directory, for a job that ships nothing.
    pub fn of_caller(job: &Job) -> Self {
        let mut layout = Self::new(false);
        // In a directory that cannot be listed, commands find nothing.
        let Ok(caller) = std::env::current_dir() else { return layout };
        let data = data_paths(job);
        let output = fs::canonicalize(&job.output.directory).ok();
        let patterns =
            data.iter().filter_map(|path| path.to_str()).filter(|path| path.contains(['*', '?', '[']));
        let patterns: Vec<Pattern> = patterns.filter_map(|path| Pattern::new(path).ok()).collect();
        // The names in the caller's directory that are or contain such paths.
        let data: HashSet<&OsStr> =
            data.iter().filter_map(|path| path.strip_prefix(&caller).ok()?.iter().next()).collect();
        let commands = Mentions::of_commands(job);
        let target = |path: &Path, link: &Path| link_target(&caller, path, link);
        let mut trees = Vec::new();
        let mut large = Vec::new();
        for entry in fs::read_dir(&caller).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let source = entry.path();
            if Some(&source) == output.as_ref() {
                continue;
            }
            let is_data =
                data.contains(&*name) || patterns.iter().any(|pattern| pattern.matches_path(&source));
            let is_data = is_data && !commands.names(&name);
            let limit = if is_data { COPIED_OF_DATA } else { COPIED };
            match tree(&Path::new(WORK).join(&name), &source, limit, &target) {
                Some((entries, size)) => trees.push((is_data, size, name, entries)),
                None if is_data => {}
                None => large.push(name),
            }
        }
        // Scripts come first.
        trees.sort_by_key(|(is_data, size, name, _)| (*is_data, size.entries, size.bytes, name.clone()));
        let mut total = Size::default();
        for (is_data, size, name, entries) in trees {
            if total.plus(size).fits(COPIED) {
                total = total.plus(size);
                layout.entries.extend(entries);
            } else if !is_data {
                large.push(name);
            }
        }
        if large.is_empty() {
            return layout;
        }
        // A link to the original would let commands change it.
        let scripts = commands.with_variables(job).with_scripts(&caller);
        let mut total = Size::default();
        large.sort();
        for name in large {
            let copy = Path::new(WORK).join(&name);
            if scripts.names(&name)
                && let Some((entries, size)) = tree(&copy, &caller.join(&name), COPIED_IF_NAMED, &target)
                && total.plus(size).fits(COPIED_IF_NAMED)
            {
                total = total.plus(size);
                layout.entries.extend(entries);
            } else {
                layout.left_out.push(name.to_string_lossy().into_owned());
            }
        }
        layout
    }
}

/// Returns the inputs of a job, which may be patterns, and the directory for HDFS.
fn data_paths(job: &Job) -> Vec<PathBuf> {
    let root = job.options.streaming.as_ref().and_then(|rules| rules.root.as_ref());
    job.inputs.iter().chain(root).filter_map(|path| std::path::absolute(path).ok()).collect()
}

/// Returns the target for the copy at `path` of a link. If it leads into the caller's directory, it leads to the copy.
fn link_target(caller: &Path, path: &Path, link: &Path) -> Option<PathBuf> {
    let target = fs::canonicalize(link).ok()?;
    let Ok(below) = target.strip_prefix(caller) else { return Some(target) };
    let up: PathBuf = path.iter().skip(1).map(|_| "..").collect();
    Some(up.join(WORK).join(below))
}

/// Returns the entries for a copy of `source` at `path`, or `None` if they exceed the limit. `target` gets the path of
/// the copy of a link, and the link. What cannot be read is left out, as are devices and pipes.
fn tree(
    path: &Path,
    source: &Path,
    limit: Size,
    target: &dyn Fn(&Path, &Path) -> Option<PathBuf>,
) -> Option<(Entries, Size)> {
    let mut entries = Entries::new();
    let mut size = Size { entries: 1, bytes: 0 };
    let mut pending = vec![(path.to_owned(), source.to_owned(), source.metadata())];
    while let Some((path, source, found)) = pending.pop() {
        let Ok(found) = found else { continue };
        if found.is_dir() {
            for child in fs::read_dir(&source).into_iter().flatten().flatten().take(limit.entries) {
                size.entries += 1;
                pending.push((path.join(child.file_name()), child.path(), child.metadata()));
            }
            entries.push((path, Kind::Directory(found.mode() & 0o777 | 0o700)));
        } else if found.is_symlink() {
            entries.extend(target(&path, &source).map(|target| (path, Kind::Link(target))));
        } else if found.is_file() && File::open(&source).is_ok() {
            size.bytes = size.bytes.saturating_add(found.len());
            entries.push((path, Kind::File(source)));
        }
        if !size.fits(limit) {
            return None;
        }
    }
    Some((entries, size))
}

/// Where the commands of a job run.
#[derive(Debug)]
pub enum Directories {
    /// In the working directory of this process.
    Current,
    /// In a directory for each attempt, with links to these files.
    Linked(Arc<JobFiles>),
    Isolated(Arc<Workspaces>),
}

impl Directories {
    /// Returns the directories of a job on the machine of the user. Its workspaces will be in `parent`, which the
    /// caller must remove.
    pub(crate) fn local(job: &Job, files: JobFiles, is_isolated: bool, parent: &Path) -> Self {
        let has_files = !files.files.is_empty() || !files.directories.is_empty();
        if !is_isolated {
            return if has_files { Self::Linked(Arc::new(files)) } else { Self::Current };
        }
        let layout = if has_files { Layout::of_files(&files) } else { Layout::of_caller(job) };
        Self::Isolated(Arc::new(Workspaces::new(layout, parent)))
    }

    /// Runs an attempt. If it needs a directory with links, this is created at `linked`, and the caller must remove it.
    pub fn run<T, E: From<TaskFailure>>(
        &self,
        linked: &Path,
        control: &Control,
        attempt: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        match self {
            Self::Current => attempt(),
            Self::Linked(files) => {
                files.create_directory(linked, control)?;
                attempt()
            }
            Self::Isolated(workspaces) => workspaces.run(control, attempt),
        }
    }
}

/// The workspaces of a job on this machine. There are as many as attempts have run at the same time.
#[derive(Debug)]
pub struct Workspaces {
    layout: Arc<Layout>,
    directory: PathBuf,
    free: Mutex<Vec<Workspace>>,
}

impl Workspaces {
    /// They will be in `directory`, which the caller must remove.
    pub fn new(layout: Layout, directory: &Path) -> Self {
        let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
        Self { layout: Arc::new(layout), directory, free: Mutex::default() }
    }

    /// Runs an attempt whose commands use a workspace.
    fn run<T, E>(&self, control: &Control, attempt: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let workspace = self.free.lock().pop().unwrap_or_else(|| Workspace {
            path: self.directory.join(format!("workspace-{:016x}", fastrand::u64(..))),
            stamps: vec![None; self.layout.entries.len()],
            layout: self.layout.clone(),
            changes: None,
        });
        *control.workspace.lock() = Some(workspace);
        let result = attempt();
        let workspace = control.workspace.lock().take();
        // After a failure, processes that are being killed may still write there.
        if result.is_ok() {
            self.free.lock().extend(workspace);
        }
        result
    }
}

/// Changes with every change of a file: its inode, mode, size, and the times of its content and its inode.
type Stamp = (u64, u32, u64, [i64; 4]);

fn stamp(path: &Path) -> Option<Stamp> {
    let found = path.symlink_metadata().ok()?;
    let times = [found.mtime(), found.mtime_nsec(), found.ctime(), found.ctime_nsec()];
    Some((found.ino(), found.mode(), found.len(), times))
}

/// Where a command runs.
pub(crate) struct CommandLocation {
    /// `None`: in the working directory of this process.
    pub(crate) directory: Option<PathBuf>,
    /// Whether the files in the directory were shipped with the job.
    pub(crate) is_shipped: bool,
    pub(crate) temporary: Option<PathBuf>,
}

/// The directories of one attempt at a time. They are removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Workspace {
    path: PathBuf,
    layout: Arc<Layout>,
    /// For each entry of the layout, from when it was last put in place.
    stamps: Vec<Option<Stamp>>,
    /// Reports changes in all its directories. Without it, every entry is checked before every command.
    changes: Option<OwnedFd>,
}

impl Workspace {
    pub(crate) fn place(&self) -> CommandLocation {
        let temporary = Some(self.path.join(TEMPORARY));
        CommandLocation {
            directory: Some(self.path.join(WORK)),
            is_shipped: self.layout.is_shipped,
            temporary,
        }
    }

    /// Creates the content, or undoes what commands have done to it.
    pub(crate) fn restore(&mut self, control: &Control) -> Result<(), TaskFailure> {
        if self.changes.as_ref().is_some_and(|changes| !take_changes(changes)) {
            return Ok(());
        }
        let changes = self.changes.take();
        self.restore_entries(control)?;
        if self.layout.entries.len() > MAX_UNWATCHED_ENTRIES {
            self.changes = self.watch(changes);
        }
        Ok(())
    }

    /// Watches the directories, some of which may be new. Returns `None` at a limit of the system.
    #[cfg(target_os = "linux")]
    fn watch(&self, changes: Option<OwnedFd>) -> Option<OwnedFd> {
        use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

        let changes = changes.or_else(|| inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok())?;
        let reads = WatchFlags::ACCESS | WatchFlags::OPEN | WatchFlags::CLOSE_NOWRITE;
        for (name, _) in self.layout.entries.iter().filter(|(_, kind)| matches!(kind, Kind::Directory(_))) {
            inotify::add_watch(&changes, self.path.join(name), WatchFlags::ALL_EVENTS - reads).ok()?;
        }
        take_changes(&changes);
        Some(changes)
    }

    /// Only Linux has inotify.
    #[cfg(not(target_os = "linux"))]
    fn watch(&self, _: Option<OwnedFd>) -> Option<OwnedFd> {
        None
    }

    fn restore_entries(&mut self, control: &Control) -> Result<(), TaskFailure> {
        let entries = &self.layout.entries;
        let mut known: Option<HashSet<PathBuf>> = None;
        for ((name, kind), last) in entries.iter().zip(&mut self.stamps) {
            let path = self.path.join(name);
            if last.is_some() && stamp(&path) == *last {
                continue;
            }
            let known =
                known.get_or_insert_with(|| entries.iter().map(|(name, _)| self.path.join(name)).collect());
            put_back(&path, kind, known, self.layout.is_shipped)
                .map_err(|error| cannot_create(&path, &error))?;
            *last = stamp(&path);
            control.step();
            control.check()?;
        }
        if known.is_none() {
            return Ok(());
        }
        // Putting an entry back has changed its directory.
        for ((name, kind), last) in entries.iter().zip(&mut self.stamps) {
            if matches!(kind, Kind::Directory(_)) {
                let path = self.path.join(name);
                set_time(&path, UNIX_EPOCH + DIRECTORY_TIME).map_err(|error| cannot_create(&path, &error))?;
                *last = stamp(&path);
            }
        }
        wait_for_starts();
        Ok(())
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        // What is left is removed with the directory above.
        let _ = remove(&self.path);
    }
}

/// Discards the reports of changes. Returns false if there was certainly none.
fn take_changes(changes: &OwnedFd) -> bool {
    let mut buffer = [0_u8; 4096];
    let mut has_changed = false;
    loop {
        match rustix::io::read(changes, &mut buffer) {
            Ok(1..) => has_changed = true,
            end => return has_changed || end != Err(rustix::io::Errno::AGAIN),
        }
    }
}

fn cannot_create(path: &Path, error: &io::Error) -> TaskFailure {
    TaskFailure::machine(format!("cannot prepare {} for a command: {error}", path.display()))
}

/// Makes an entry what the layout says. A directory keeps the entries that are `known`.
fn put_back(path: &Path, kind: &Kind, known: &HashSet<PathBuf>, is_shipped: bool) -> io::Result<()> {
    match kind {
        Kind::Directory(mode) => {
            // Removing `path/` would follow a link.
            let path = path.components().as_path();
            if !path.symlink_metadata().is_ok_and(|found| found.is_dir()) {
                remove(path)?;
                fs::create_dir_all(path)?;
            }
            fs::set_permissions(path, Permissions::from_mode(*mode))?;
            for child in fs::read_dir(path)? {
                let child = child?.path();
                if !known.contains(&child) {
                    remove(&child)?;
                }
            }
            Ok(())
        }
        Kind::Link(target) => remove(path).and_then(|()| symlink(target, path)),
        Kind::File(source) => {
            remove(path)?;
            match source.metadata() {
                // Other programs may be at work in the caller's directory.
                Err(_) if !is_shipped => Ok(()),
                found => copy(source, &found?, path, is_shipped),
            }
        }
    }
}

fn copy(source: &Path, found: &Metadata, path: &Path, is_shipped: bool) -> io::Result<()> {
    fs::copy(source, path)?;
    fs::set_permissions(path, Permissions::from_mode(found.mode() & 0o777 | 0o600))?;
    if is_shipped {
        make_runnable(path)?;
    }
    // Python compares this time with that in its compiled files. It is also earlier than any write of a command.
    set_time(path, found.modified()?)
}

fn set_time(path: &Path, time: SystemTime) -> io::Result<()> {
    File::open(path)?.set_modified(time)
}
