//! Private directories for the temporary files of jobs.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::stream::{SHELL, spawn};
use super::task::PROCESS_MARK;

/// The mode of a directory that other users cannot enter. Jobs copy files out of directories that protect them.
pub const PRIVATE: u32 = 0o700;

/// Waits for the end of its input, and removes a directory. It retries, because commands that are being killed may
/// still write there. It changes the modes of directories only, because a file may be a hard link to the user's file.
const GUARD: &str = r#"# quorate: removes the temporary files of a MapReduce job when its process was killed
trap '' HUP INT TERM
read -r nothing
for attempt in 1 2 3; do
    rm -rf -- "$1" && break
    find "$1" -type d ! -perm -700 -exec chmod u+rwx {} \;
    sleep 1
done"#;

/// A private directory, which is removed when this value is dropped, or when the process is killed.
#[derive(Debug)]
pub struct ScratchDirectory {
    path: PathBuf,
    /// The process that runs [`GUARD`]. `None` if it could not be started, which is no reason to refuse a job.
    guard: Option<Child>,
}

impl ScratchDirectory {
    /// Creates a directory in `parent`, with a name that begins with `prefix`.
    ///
    /// # Errors
    /// Those of the file system, with the path in the message.
    pub fn create(parent: &Path, prefix: &str) -> io::Result<Self> {
        let path = parent.join(format!("{prefix}-{:016x}", fastrand::u64(..)));
        let created = fs::create_dir_all(parent).and_then(|()| DirBuilder::new().mode(PRIVATE).create(&path));
        created.map_err(|error| {
            let text = format!("cannot create the scratch directory {}: {error}", path.display());
            io::Error::new(error.kind(), text)
        })?;
        Ok(Self { guard: start_guard(&path).ok(), path })
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ScratchDirectory {
    fn drop(&mut self) {
        // This can fail if a thread hangs and still writes to the directory.
        let _ = remove(&self.path);
        if let Some(guard) = &mut self.guard {
            let _ = guard.kill().and_then(|()| guard.wait());
        }
    }
}

fn start_guard(directory: &Path) -> io::Result<Child> {
    let mut shell = Command::new(SHELL);
    shell.args(["-c", GUARD, "sh"]).arg(std::path::absolute(directory)?).current_dir("/");
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    // It must survive what kills this process: a signal to its group, or the end of a task that has started it.
    shell.process_group(0).env_remove(PROCESS_MARK);
    spawn(&mut shell)
}

/// Removes whatever is at a path, even if a command has taken the rights to its directories.
///
/// # Errors
/// Those of the file system.
pub fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path).or_else(|_| {
            fs::set_permissions(path, Permissions::from_mode(PRIVATE))?;
            fs::read_dir(path)?.try_for_each(|child| remove(&child?.path()))?;
            fs::remove_dir(path)
        }),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}
