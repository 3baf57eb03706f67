//! The commands of `hadoop fs` that copy or move files.

use std::fs::{self, File, FileTimes};
use std::io::{self, Read, Write};
use std::path::Path;

use super::change::remove_all;
use super::{Outcome, Shell, at, existing, existing_or_new, problem};
use crate::Error;
use crate::paths::{Entry, FileSystem};

pub(super) fn put(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let (sources, target) = split_target(paths);
    let hdfs = shell.file_system.clone();
    if sources == ["-"] {
        let target = destination(&hdfs, target)?;
        check_new(shell, &target)?;
        return write_with(&target.path, &mut |to| io::copy(&mut io::stdin(), to).map(drop))
            .map_err(at(&target.shown));
    }
    for (source, target) in pairs(shell, sources, &hdfs.local(), &destination(&hdfs, target)?)? {
        let moves = shell.name == "moveFromLocal";
        if moves && target.path.is_dir() {
            shell.report(Err(problem(&target.shown, "File exists")))?;
            continue;
        }
        let errors = shell.errors;
        copy_tree(shell, &source, &target)?;
        if moves && shell.errors == errors {
            let result = remove_all(shell, &source);
            shell.report(result)?;
        }
    }
    Ok(())
}

pub(super) fn get(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let (sources, target) = split_target(paths);
    copy_to(shell, sources, &shell.file_system.local().entry(target)?)
}

pub(super) fn copy(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let (sources, target) = split_target(paths);
    copy_to(shell, sources, &destination(&shell.file_system, target)?)
}

fn copy_to(shell: &mut Shell<'_>, sources: &[&str], target: &Entry) -> Outcome {
    let pairs = pairs(shell, sources, &shell.file_system.clone(), target)?;
    pairs.iter().try_for_each(|(source, target)| copy_tree(shell, source, target))
}

pub(super) fn rename(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let (sources, text) = split_target(paths);
    let hdfs = shell.file_system.clone();
    let rename = |source: &Entry, target: &Entry| {
        for entry in [source, target] {
            hdfs.check_inside(entry, false)?;
        }
        if hdfs.is_in_hdfs(&source.path) != hdfs.is_in_hdfs(&target.path) {
            return Err(problem(&source.shown, "Does not match target filesystem"));
        }
        if target.path.symlink_metadata().is_ok() {
            return Err(problem(&target.shown, "File exists"));
        }
        check_outside(source, target)?;
        match target.path.parent() {
            Some(home) if text == "." => fs::create_dir_all(home).map_err(at(text))?,
            Some(parent) if parent.is_dir() => {}
            _ => return Err(problem(text, "No such file or directory")),
        }
        fs::rename(&source.path, &target.path).map_err(at(&source.shown))
    };
    let pairs = pairs(shell, sources, &hdfs, &destination(&hdfs, text)?)?;
    pairs.iter().try_for_each(|(source, target)| shell.report(rename(source, target)))
}

/// Returns the sources and the target, which is by default the working directory.
fn split_target<'a>(paths: &'a [&'a str]) -> (&'a [&'a str], &'a str) {
    match paths {
        [sources @ .., target] if !sources.is_empty() => (sources, target),
        _ => (paths, "."),
    }
}

/// Returns the target of a command. As in Hadoop, a pattern must have one match.
fn destination(file_system: &FileSystem, text: &str) -> Result<Entry, Error> {
    let found = <[Entry; 1]>::try_from(existing_or_new(file_system, text)?);
    found.map(|[entry]| entry).map_err(|_| problem(text, "Too many matches"))
}

/// Returns each source with its new path: in the target if that is a directory, and otherwise the target itself.
fn pairs(
    shell: &mut Shell<'_>,
    sources: &[&str],
    from: &FileSystem,
    target: &Entry,
) -> Result<Vec<(Entry, Entry)>, Error> {
    let text = target.shown.as_str();
    let sources = shell.expand(from, sources)?;
    // The home directory exists in HDFS, even if nothing was put there yet.
    let is_directory = target.path.is_dir() || text == "." || text.ends_with('/');
    if sources.len() > 1 && !is_directory {
        return Err(problem(
            text,
            if target.path.exists() { "Is not a directory" } else { "No such file or directory" },
        ));
    }
    let pair = |source: Entry| {
        let target = if is_directory { target.child(&source.name()) } else { target.clone() };
        (source, target)
    };
    Ok(sources.into_iter().map(pair).collect())
}

fn check_new(shell: &Shell<'_>, target: &Entry) -> Outcome {
    // A link to a file is replaced, and a link to a directory is followed.
    shell.file_system.check_inside(target, target.path.is_dir())?;
    if target.path.is_file() && !shell.has("-f") {
        Err(problem(&target.shown, "File exists"))
    } else {
        Ok(())
    }
}

/// Refuses a target that is the source, or is in it, also through links.
fn check_outside(source: &Entry, target: &Entry) -> Outcome {
    // A pipe has no such path.
    let Ok(from) = fs::canonicalize(&source.path) else { return Ok(()) };
    let mut ancestors = target.path.ancestors().enumerate();
    let nearest = ancestors.find_map(|(up, path)| Some((up, fs::canonicalize(path).ok()?)));
    let what = match nearest {
        Some((0, to)) if to == from => "are identical",
        Some((_, to)) if to.starts_with(&from) => "is a subdirectory of itself",
        _ => return Ok(()),
    };
    Err(Error::Path(format!("`{}' to `{}': {what}", source.shown, target.shown)))
}

/// Copies a file, or a directory with all that is in it.
fn copy_tree(shell: &mut Shell<'_>, source: &Entry, target: &Entry) -> Outcome {
    let result = copy_entry(shell, source, target);
    shell.report(result)
}

fn copy_entry(shell: &mut Shell<'_>, source: &Entry, target: &Entry) -> Outcome {
    check_new(shell, target)?;
    check_outside(source, target)?;
    let found = source.path.metadata().map_err(at(&source.shown))?;
    if found.is_dir() {
        fs::create_dir_all(&target.path).map_err(at(&target.shown))?;
        for child in source.children().map_err(at(&source.shown))? {
            copy_tree(shell, &child, &target.child(&child.name()))?;
        }
    } else {
        let mut file = File::open(&source.path).map_err(at(&source.shown))?;
        write_with(&target.path, &mut |to| io::copy(&mut file, to).map(drop)).map_err(at(&target.shown))?;
    }
    let preserve = || {
        if shell.has("-p") {
            let times = FileTimes::new().set_accessed(found.accessed()?).set_modified(found.modified()?);
            File::open(&target.path)?.set_times(times)?;
        }
        // Not for a device, such as /dev/stdout.
        let takes_mode = target.path.symlink_metadata()?.is_file() || found.is_dir() && shell.has("-p");
        if takes_mode { fs::set_permissions(&target.path, found.permissions()) } else { Ok(()) }
    };
    preserve().map_err(at(&target.shown))
}

/// Concatenates files, and the files in directories, into a file on this machine.
pub(super) fn merge(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let (sources, target) = split_target(paths);
    let mut files = Vec::new();
    for source in sources {
        for entry in existing(&shell.file_system, source)? {
            files.extend(if entry.path.is_dir() {
                entry.children().map_err(at(source))?
            } else {
                vec![entry]
            });
        }
    }
    let mut append = |to: &mut File| {
        files.iter().filter(|entry| !entry.path.is_dir()).try_for_each(|file| {
            let is_empty = io::copy(&mut File::open(&file.path)?, to)? == 0;
            let ends_line = shell.has("-nl") && !(is_empty && shell.has("-skip-empty-file"));
            to.write_all(if ends_line { b"\n" } else { b"" })
        })
    };
    let path = shell.file_system.local().path(target)?;
    // Only here does Hadoop write through a link.
    let path = if is_stream(&path) { path } else { fs::canonicalize(&path).unwrap_or(path) };
    write_with(&path, &mut append).map_err(at(target))
}

pub(super) fn append(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let (sources, text) = split_target(paths);
    let target = destination(&shell.file_system, text)?;
    shell.file_system.check_inside(&target, true)?;
    let path = target.path;
    let open = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        File::options().append(true).create(true).open(&path)
    };
    if sources == ["-"] {
        return open().and_then(|mut to| io::copy(&mut io::stdin(), &mut to)).map(drop).map_err(at(text));
    }
    let local = shell.file_system.local();
    let sources = sources.iter().map(|source| existing(&local, source)).collect::<Result<Vec<_>, _>>()?;
    let mut to = open().map_err(at(text))?;
    for Entry { shown, path, .. } in sources.concat() {
        let from = File::open(path).map_err(at(&shown))?;
        let found = from.metadata().map_err(at(&shown))?;
        // A file that is appended to itself would have no end.
        let length = if found.is_file() { found.len() } else { u64::MAX };
        io::copy(&mut from.take(length), &mut to).map_err(at(&shown))?;
    }
    Ok(())
}

/// Whether a path stands for a device or an open file, such as `/dev/stdout`, which a rename would replace.
fn is_stream(path: &Path) -> bool {
    let is_special = path.metadata().is_ok_and(|found| !found.is_file());
    is_special || path.is_symlink() && (path.starts_with("/dev") || path.starts_with("/proc"))
}

/// Creates a file and its directories. It has a hidden name until it is complete, so that no job reads a part of it.
/// It replaces a link to a file.
pub(super) fn write_with(path: &Path, write: &mut dyn FnMut(&mut File) -> io::Result<()>) -> io::Result<()> {
    let directory = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
    if is_stream(path) {
        return write(&mut File::create(path)?);
    }
    fs::create_dir_all(directory)?;
    let temporary = directory.join(format!(".{:016x}._COPYING_", fastrand::u64(..)));
    let mut file = File::create_new(&temporary)?;
    let written = write(&mut file).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&temporary, path));
    written.inspect_err(|_| drop(fs::remove_file(&temporary)))
}
