//! The commands of `hadoop fs` that create, change or remove files.

use std::fs::{self, File, FileTimes, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Command;
use std::time::SystemTime;

use super::copy::write_with;
use super::{Outcome, Shell, at, problem, trash};
use crate::Error;
use crate::paths::Entry;

pub(super) fn create_directory(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    shell.each_new(paths, &mut |shell, Entry { shown, path, .. }| match path.metadata() {
        Ok(found) if !found.is_dir() => Err(problem(shown, "Is not a directory")),
        Ok(_) if !shell.has("-p") => Err(problem(shown, "File exists")),
        _ => fs::create_dir_all(path).map_err(at(shown)),
    })
}

pub(super) fn create_empty(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    shell.each_new(paths, &mut |_, Entry { shown, path, .. }| match path.metadata() {
        Ok(found) if found.is_dir() => Err(problem(shown, "Is a directory")),
        Ok(found) if found.len() > 0 => Err(problem(shown, "Not a zero-length file")),
        _ => write_with(path, &mut |_| Ok(())).map_err(at(shown)),
    })
}

pub(super) fn touch(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let time = match shell.value("-t") {
        None => SystemTime::now(),
        Some(text) => parse_time(text).ok_or_else(|| {
            Error::Usage(format!(
                "Unable to parse the specified timestamp {text}. The expected format is yyyyMMdd:HHmmss"
            ))
        })?,
    };
    let times = match (shell.has("-a"), shell.has("-m")) {
        (true, false) => FileTimes::new().set_accessed(time),
        (false, true) => FileTimes::new().set_modified(time),
        _ => FileTimes::new().set_accessed(time).set_modified(time),
    };
    for text in paths {
        if shell.has("-c") && shell.file_system.glob(text).is_ok_and(|found| found.is_empty()) {
            continue;
        }
        shell.each_new(&[text], &mut |_, entry| {
            if !entry.path.exists() {
                write_with(&entry.path, &mut |_| Ok(())).map_err(at(text))?;
            }
            File::open(&entry.path).and_then(|file| file.set_times(times)).map_err(at(&entry.shown))
        })?;
    }
    Ok(())
}

/// Parses `yyyyMMdd:HHmmss`, in UTC.
pub(super) fn parse_time(text: &str) -> Option<SystemTime> {
    if text.len() != 15 || !text.is_ascii() || &text[8..9] != ":" {
        return None;
    }
    let [month, day, hour, minute, second] = [4, 6, 9, 11, 13].map(|at| &text[at..at + 2]);
    humantime::parse_rfc3339(&format!("{}-{month}-{day}T{hour}:{minute}:{second}Z", &text[..4])).ok()
}

pub(super) fn remove(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let is_recursive = shell.name == "rmr" || shell.has("-r") || shell.has("-R");
    for text in paths {
        if shell.has("-f") && shell.file_system.glob(text).is_ok_and(|found| found.is_empty()) {
            continue;
        }
        shell.each(&[text], &mut |shell, entry| {
            if entry.path.is_dir() && !is_recursive {
                return Err(problem(&entry.shown, "Is a directory"));
            }
            check_removable(shell, entry)?;
            if !shell.has("-skipTrash") && trash::keep(shell, entry)? {
                return Ok(());
            }
            remove_all(shell, entry)?;
            shell.out.line(format_args!("Deleted {}", entry.shown))
        })?;
    }
    Ok(())
}

fn check_removable(shell: &Shell<'_>, entry: &Entry) -> Outcome {
    let Entry { shown, path, .. } = entry;
    if path.parent().is_none() || Some(path) == shell.file_system.root.as_ref() {
        return Err(problem(shown, "The root directory cannot be removed"));
    }
    shell.file_system.check_inside(entry, false)
}

/// Removes a file, a link, or a directory with all that is in it.
pub(super) fn remove_all(shell: &Shell<'_>, entry: &Entry) -> Outcome {
    check_removable(shell, entry)?;
    let Entry { shown, path, .. } = entry;
    if entry.is_plain_directory() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
        .map_err(at(shown))
}

pub(super) fn remove_empty(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    shell.each(paths, &mut |shell, entry @ Entry { shown, path, .. }| {
        check_removable(shell, entry)?;
        fs::remove_dir(path).or_else(|error| match error.kind() {
            io::ErrorKind::DirectoryNotEmpty if shell.has("--ignore-fail-on-non-empty") => Ok(()),
            io::ErrorKind::DirectoryNotEmpty => Err(problem(shown, "Directory is not empty")),
            io::ErrorKind::NotADirectory => Err(problem(shown, "Is not a directory")),
            _ => Err(at(shown)(error)),
        })
    })
}

/// Only prints what Hadoop prints: there is one copy of each file.
pub(super) fn replicas(shell: &mut Shell<'_>, arguments: &[&str]) -> Outcome {
    let Ok(count @ 1..) = arguments[0].parse::<i16>() else {
        return Err(Error::Usage("Illegal replication, a positive integer expected".to_owned()));
    };
    let mut awaited = Vec::new();
    shell.walk(&arguments[1..], true, &mut |shell, Entry { shown, path, .. }| {
        if path.is_dir() {
            return Ok(());
        }
        awaited.extend(shell.has("-w").then(|| shown.clone()));
        shell.out.line(format_args!("Replication {count} set: {shown}"))
    })?;
    awaited.iter().try_for_each(|shown| shell.out.line(format_args!("Waiting for {shown} ... done")))
}

/// Changes nothing in HDFS, whose users and groups need not exist on this machine. Like Hadoop, it leaves other files
/// to the command of the system.
pub(super) fn owner(shell: &mut Shell<'_>, arguments: &[&str]) -> Outcome {
    let names = arguments[0];
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-+_./@:".contains(c);
    if names == ":"
        || !names.chars().all(is_valid)
        || names.matches(':').count() > usize::from(shell.name == "chown")
    {
        return Err(Error::Usage(format!("'{names}' does not match expected pattern for [owner][:group].")));
    }
    shell.each(&arguments[1..], &mut |shell, Entry { shown, path, .. }| {
        if shell.file_system.is_in_hdfs(path) {
            return Ok(());
        }
        let mut command = Command::new(shell.name);
        let status = command.args(shell.has("-R").then_some("-R")).args(["--", names]).arg(path).status();
        shell.errors += usize::from(!status.map_err(at(shown))?.success());
        Ok(())
    })
}

pub(super) fn mode(shell: &mut Shell<'_>, arguments: &[&str]) -> Outcome {
    let text = arguments[0];
    if changed_mode(text, 0, false).is_none() {
        return Err(Error::Usage(format!("chmod : mode '{text}' does not match the expected pattern.")));
    }
    shell.walk(&arguments[1..], shell.has("-R"), &mut |shell, entry @ Entry { shown, path, .. }| {
        // A link below a directory may lead anywhere.
        if shell.has("-R") && path.is_symlink() {
            return Ok(());
        }
        shell.file_system.check_inside(entry, true)?;
        let found = path.metadata().map_err(at(shown))?;
        let mode = changed_mode(text, found.mode() & 0o7777, found.is_dir()).expect("the text was checked");
        fs::set_permissions(path, Permissions::from_mode(mode)).map_err(at(shown))
    })
}

/// Applies a text such as `755` or `u+x,go=r` to a mode. Returns `None` if the text is invalid.
fn changed_mode(text: &str, old: u32, is_directory: bool) -> Option<u32> {
    if let Ok(mode) = u32::from_str_radix(text, 8) {
        return (mode <= 0o1777 && (3..=4).contains(&text.trim_start_matches('+').len())).then_some(mode);
    }
    text.split(',').try_fold(old, |mode, clause| {
        let (who, rest) = clause.split_at(clause.find(['+', '-', '='])?);
        let class = |c| Some([0o700, 0o070, 0o007, 0o777]["ugoa".find(c)?]);
        let who =
            if who.is_empty() { 0o777 } else { who.chars().try_fold(0, |all, c| Some(all | class(c)?))? };
        let executes = if is_directory || old & 0o111 != 0 { 0o111 } else { 0 };
        let permission =
            |c| Some([0o444 & who, 0o222 & who, 0o111 & who, executes & who, 0o1000]["rwxXt".find(c)?]);
        let bits: u32 = rest[1..].chars().try_fold(0, |all, c| Some(all | permission(c)?))?;
        Some(match &rest[..1] {
            "+" => mode | bits,
            "-" => mode & !bits,
            _ => mode & !who | bits,
        })
    })
}
