//! --overwrite: a job writes to a directory within the output of an earlier one, and replaces the earlier files when it
//! has succeeded. The output directory itself stays, so it keeps its owner and permissions, and can be a mount point.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use crate::logic::mapreduce::job::{Job, SUCCESS};
use crate::logic::mapreduce::split::is_url;
use crate::mapreduce::output::{ATTEMPTS, REPLACEMENT, is_part, parts_in};
use crate::mapreduce::{csv_output, input};
use crate::node::exit::{self, Failure};
use crate::node::remedies::shell_word;

/// The subdirectory of the new output that receives the earlier files. It is renamed to `MOVED_OUT` once it has all of
/// them, so that a command that resumes after a crash knows which files are new.
const MOVING_OUT: &str = "_replacing";
const MOVED_OUT: &str = "_replaced";

pub(crate) struct Replacement {
    pub(crate) old: PathBuf,
    /// The output directory of the running job.
    pub(crate) new: String,
}

impl Replacement {
    /// Returns `None` if there is nothing to replace.
    pub(crate) fn prepare(job: &Job) -> Result<Option<Self>, Failure> {
        let Ok(old) = fs::canonicalize(&job.output.directory) else { return Ok(None) };
        check_is_output(&old)?;
        // An input may name the old output, but a parent directory or a pattern must not include it by accident.
        let is_inside =
            |path: &str| Path::new(path).ancestors().flat_map(fs::canonicalize).any(|it| it == old);
        for input in job.inputs.iter().filter(|input| !input.contains("://") && !is_inside(input)) {
            // The planner reports what is wrong with an input.
            let found = input::find(std::slice::from_ref(input), &job.exclude).unwrap_or_default();
            if found
                .files
                .iter()
                .any(|file| fs::canonicalize(&file.path).is_ok_and(|it| it.starts_with(&old)))
            {
                let text =
                    format!("the input {input} contains the earlier output; choose an output outside of it");
                return Err(Failure::new(exit::REFUSED, text));
            }
        }
        let new = format!("{}/{REPLACEMENT}{:08x}", old.display(), fastrand::u32(..));
        Ok(Some(Self { old, new }))
    }

    /// Returns the replacement that a job with this output directory has begun, if any.
    pub(crate) fn resume(directory: &str) -> Option<Self> {
        let (old, name) = directory.rsplit_once('/')?;
        (is_new_output(name) && !is_url(directory))
            .then(|| Self { old: old.into(), new: directory.to_owned() })
    }

    /// Returns the replacements whose new output is staged within the directory `old`.
    fn all_in(old: &Path) -> Vec<Self> {
        let entries = fs::read_dir(old).into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::resume(entry.path().to_str()?)).collect()
    }

    /// Completes the replacement that was interrupted while it moved the files, and returns their paths.
    pub(crate) fn finish(old: &Path, warn: impl Fn(String)) -> Result<Vec<PathBuf>, Failure> {
        let is_complete = old.join(SUCCESS).exists();
        if let Some(replacement) = Self::all_in(old).iter().find(|it| !is_complete && it.has_begun()) {
            return replacement.complete(0, warn);
        }
        let state = if is_complete { "a complete output" } else { "no complete output" };
        let text = format!("no replacement is pending in {}, which has {state}", old.display());
        Err(Failure::new(exit::REFUSED, text))
    }

    fn inside(&self, name: &str) -> PathBuf {
        Path::new(&self.new).join(name)
    }

    /// Returns whether the replacement has started to move files, and has not finished.
    fn has_begun(&self) -> bool {
        self.is_ready() && [MOVING_OUT, MOVED_OUT].iter().any(|name| self.inside(name).exists())
    }

    /// Returns whether the new output is complete.
    pub(crate) fn is_ready(&self) -> bool {
        self.inside(SUCCESS).exists()
    }

    /// Replaces the earlier files by those of a job with this much input, and returns their paths.
    pub(crate) fn complete(&self, input_bytes: u64, warn: impl Fn(String)) -> Result<Vec<PathBuf>, Failure> {
        let Self { old, new } = self;
        let shown = old.display();
        let kept =
            |problem: String| Failure::new(exit::REFUSED, format!("{problem}; the new output is in {new}"));
        let failed = |error: io::Error| {
            let mut failure = kept(format!("cannot replace {shown}: {error}"));
            if self.has_begun() && !old.join(SUCCESS).exists() {
                failure.message += &format!("; {} puts it in place", finishing_command(old));
            }
            failure
        };
        let directory = File::open(old).map_err(failed)?;
        // Two jobs must not mix their files. Where directories have no locks, the missing `_SUCCESS` stops the second.
        let _ = directory.lock();
        if self.has_begun() && !old.join(SUCCESS).exists() {
            return self.move_files(&directory, &warn).and_then(|()| parts_in(old)).map_err(failed);
        }
        // The user may have put files there while the job ran.
        check_is_output(old).map_err(|failure| kept(failure.message))?;
        let earlier = parts_in(old).map_err(failed)?;
        let parts = parts_in(new.as_ref()).map_err(failed)?;
        if are_empty(&parts) && !are_empty(&earlier) {
            if input_bytes == 0 {
                fs::remove_dir_all(new).map_err(failed)?;
                let text =
                    format!("the input is empty, so {shown} was kept; check --input, or remove the output");
                return Err(Failure::new(exit::REFUSED, text));
            }
            warn(format!("the job has written nothing, so the files in {shown} are now empty"));
        }
        if let Some(Err(error)) = earlier.first().map(|model| copy_access(model, &parts)) {
            warn(format!("the files in {shown} cannot keep their permissions and their group: {error}"));
        }
        fs::create_dir_all(self.inside(MOVING_OUT)).map_err(failed)?;
        self.move_files(&directory, &warn).and_then(|()| parts_in(old)).map_err(failed)
    }

    /// Moves the earlier files out and the new files in. Even after a power failure, the directory contains `_SUCCESS`
    /// only together with all files of one job, and the move can be resumed.
    fn move_files(&self, directory: &File, warn: impl Fn(String)) -> io::Result<()> {
        let new = File::open(&self.new)?;
        let move_to = |files: Vec<PathBuf>, target: &Path| {
            files
                .iter()
                .try_for_each(|file| fs::rename(file, target.join(file.file_name().unwrap_or_default())))?;
            directory.sync_all()
        };
        let success = self.old.join(SUCCESS);
        if self.inside(MOVING_OUT).exists() {
            new.sync_all()?;
            if success.exists() {
                fs::remove_file(&success)?;
                directory.sync_all()?;
            }
            // Deleting large files takes long, so that waits until the output is complete again.
            move_to(parts_in(&self.old)?, &self.inside(MOVING_OUT))?;
            fs::rename(self.inside(MOVING_OUT), self.inside(MOVED_OUT))?;
            new.sync_all()?;
        }
        // Commands may have added files and directories of their own.
        let written: io::Result<Vec<_>> = fs::read_dir(&self.new)?.map(|entry| Ok(entry?.path())).collect();
        let mut written = written?;
        written.retain(|path| ![SUCCESS, ATTEMPTS, MOVED_OUT].iter().any(|name| path.ends_with(name)));
        move_to(written, &self.old)?;
        move_to(vec![self.inside(SUCCESS)], &self.old)?;
        if let Err(error) = fs::remove_dir_all(&self.new) {
            warn(format!("cannot remove the earlier output in {}: {error}", self.new));
        }
        Ok(())
    }
}

fn finishing_command(old: &Path) -> String {
    format!("`quorate mr collect {}`", shell_word(&old.to_string_lossy()))
}

fn is_new_output(name: &str) -> bool {
    name.strip_prefix(REPLACEMENT)
        .is_some_and(|number| number.len() == 8 && u32::from_str_radix(number, 16).is_ok())
}

fn are_empty(parts: &[PathBuf]) -> bool {
    parts.iter().all(|part| matches!(csv_output::content(part).and_then(|mut it| it.read(&mut [0])), Ok(0)))
}

/// Gives files the permissions and the group of `model`.
fn copy_access(model: &Path, files: &[PathBuf]) -> io::Result<()> {
    let model = model.metadata()?;
    let mut result = Ok(());
    for file in files {
        // Workers may own the file, so even a call that changes nothing could fail.
        let found = file.metadata()?;
        if found.mode() != model.mode() {
            result = result.and(fs::set_permissions(file, model.permissions()));
        }
        if found.gid() != model.gid() {
            result = result.and(chown(file, None, Some(model.gid())));
        }
    }
    result
}

/// Checks that a directory is empty, or contains the complete output of a job and nothing else.
fn check_is_output(directory: &Path) -> Result<(), Failure> {
    let refusal = |problem: String| {
        let text = format!(
            "--overwrite replaces only the output of a job, but {} {problem}; remove it or choose another output",
            directory.display()
        );
        Failure::new(exit::REFUSED, text)
    };
    if !directory.join(SUCCESS).exists() && Replacement::all_in(directory).iter().any(Replacement::has_begun)
    {
        let text = format!(
            "a job was interrupted while it replaced {}; {} completes that",
            directory.display(),
            finishing_command(directory)
        );
        return Err(Failure::new(exit::REFUSED, text));
    }
    let entries: io::Result<Vec<_>> = fs::read_dir(directory).and_then(Iterator::collect);
    let mut entries = entries.map_err(|error| refusal(format!("cannot be listed ({error})")))?;
    // The root of a file system has `lost+found`.
    entries.retain(|entry| {
        entry.file_name() != "lost+found" && !is_new_output(&entry.file_name().to_string_lossy())
    });
    for entry in &entries {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name != SUCCESS && name != ATTEMPTS && !(is_part(&name) && entry.path().is_file()) {
            return Err(refusal(format!("contains {name:?}")));
        }
    }
    if !entries.is_empty() && !directory.join(SUCCESS).exists() {
        return Err(refusal(format!("has no {SUCCESS}, so a job may still write there")));
    }
    Ok(())
}
