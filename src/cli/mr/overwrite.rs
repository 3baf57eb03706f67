//! --overwrite: a job writes beside the output of an earlier one, and takes its place when it has succeeded.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::logic::mapreduce::job::{Job, SUCCESS};
use crate::mapreduce::input;
use crate::node::exit::{self, Failure};

pub(super) struct Replacement {
    old: PathBuf,
    /// The output directory of the running job.
    pub(super) new: String,
}

impl Replacement {
    /// Returns `None` if there is nothing to replace.
    pub(super) fn prepare(job: &Job) -> Result<Option<Self>, Failure> {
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
        let new = format!("{}.new-{:08x}", old.display(), fastrand::u32(..));
        Ok(Some(Self { old, new }))
    }

    pub(super) fn complete(&self) -> Result<(), Failure> {
        let Self { old, new } = self;
        let kept =
            |problem: String| Failure::new(exit::REFUSED, format!("{problem}; the new output is in {new}"));
        // The user may have put files there while the job ran.
        check_is_output(old).map_err(|failure| kept(failure.message))?;
        let aside = format!("{new}.replaced");
        let swapped = fs::rename(old, &aside).and_then(|()| fs::rename(new, old));
        swapped.map_err(|error| kept(format!("cannot replace {}: {error}", old.display())))?;
        // The old files go only when a power failure can no longer bring their directory back.
        let synced = fs::File::open(old.join("..")).and_then(|parent| parent.sync_all());
        if let Err(error) = synced.and_then(|()| fs::remove_dir_all(&aside)) {
            crate::cli::output::warn(format_args!("cannot remove the earlier output in {aside}: {error}"));
        }
        Ok(())
    }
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
    let entries: io::Result<Vec<_>> = fs::read_dir(directory).and_then(Iterator::collect);
    let entries = entries.map_err(|error| refusal(format!("cannot be listed ({error})")))?;
    for entry in &entries {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name != SUCCESS && name != "_attempts" && !(is_part(&name) && entry.path().is_file()) {
            return Err(refusal(format!("contains {name:?}")));
        }
    }
    if !entries.is_empty() && !directory.join(SUCCESS).exists() {
        return Err(refusal(format!("has no {SUCCESS}, so a job may still write there")));
    }
    Ok(())
}

fn is_part(name: &str) -> bool {
    let stem =
        [".gz", ".deflate", ".bz2", ".zst"].iter().find_map(|it| name.strip_suffix(it)).unwrap_or(name);
    let start = stem.trim_end_matches(|c: char| c.is_ascii_digit());
    start != stem && ["part-r-", "part-m-", "part-", "mr-out-"].contains(&start)
}
