//! The trash of `hadoop fs`: `.Trash` in the home directory of a file system.
//!
//! Removed files keep their paths below `Current`. `-expunge` renames that directory to a checkpoint, whose name is the
//! time, and deletes the checkpoints that are older than `fs.trash.interval`.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::change::{parse_time, remove_all};
use super::{Outcome, Shell, at, problem};
use crate::Error;
use crate::log;
use crate::paths::Entry;

const CURRENT: &str = "Current";

/// Returns for how long the trash keeps files. Zero: there is no trash.
fn interval(shell: &mut Shell<'_>) -> Result<Duration, Error> {
    let minutes: f64 = shell.properties.number("fs.trash.interval")?.unwrap_or(0.0);
    Ok(Duration::try_from_secs_f64(minutes.max(0.0) * 60.0).unwrap_or(Duration::MAX))
}

fn trash(shell: &Shell<'_>, is_local: bool) -> Result<Entry, Error> {
    let url = if is_local {
        let home = std::env::home_dir().filter(|home| home.is_absolute());
        let home =
            home.ok_or_else(|| Error::Path("the trash is in the home directory; set HOME".to_owned()))?;
        format!("file:{}/.Trash", home.display())
    } else {
        format!("hdfs:///user/{}/.Trash", shell.file_system.user)
    };
    shell.file_system.entry(&url)
}

/// Moves a file or directory to the trash. Returns false if there is none, or the entry is in it.
pub(super) fn keep(shell: &mut Shell<'_>, entry: &Entry) -> Result<bool, Error> {
    if interval(shell)?.is_zero() {
        return Ok(false);
    }
    let trash = trash(shell, entry.is_local)?;
    if entry.path.starts_with(&trash.path) {
        return Ok(false);
    }
    let refuse = |why: &str| {
        problem(&entry.shown, &format!("Failed to move to trash: {why}. Consider using -skipTrash option"))
    };
    if trash.path.starts_with(&entry.path) {
        return Err(refuse("it contains the trash"));
    }
    let root = match shell.file_system.root.as_deref() {
        Some(root) if !entry.is_local => root,
        _ => Path::new("/"),
    };
    let below = entry.path.strip_prefix(root).expect("an entry is below the root of its file system");
    let mut target = trash.child(CURRENT);
    let mut parts = below.iter().peekable();
    while let Some(part) = parts.next() {
        target = free_name(&target, &part.to_string_lossy(), parts.peek().is_some());
    }
    shell.file_system.check_inside(&target, false)?;
    let parent = target.path.parent().expect("it is in the trash");
    let created = DirBuilder::new().recursive(true).mode(0o700).create(parent);
    created
        .and_then(|()| fs::rename(&entry.path, &target.path))
        .map_err(|error| refuse(&error.to_string()))?;
    log::info_of(
        "fs.TrashPolicyDefault",
        format_args!("Moved: '{}' to trash at: {}", entry.shown, target.shown),
    );
    Ok(true)
}

/// Returns an entry with this name, followed by the time if an earlier one is in the way.
fn free_name(directory: &Entry, name: &str, may_be_directory: bool) -> Entry {
    let mut entry = directory.child(name);
    let mut now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    while entry.path.symlink_metadata().is_ok() && !(may_be_directory && entry.is_plain_directory()) {
        entry = directory.child(&format!("{name}{now_ms}"));
        now_ms += 1;
    }
    entry
}

pub(super) fn expunge(shell: &mut Shell<'_>, _: &[&str]) -> Outcome {
    let is_local = shell.file_system.entry(shell.value("-fs").unwrap_or("/"))?.is_local;
    let trash = trash(shell, is_local)?;
    if !trash.path.is_dir() {
        return Ok(());
    }
    shell.file_system.check_inside(&trash, true)?;
    let interval = interval(shell)?;
    let is_old = |time: SystemTime| time.elapsed().is_ok_and(|age| age > interval);
    for entry in trash.children().map_err(at(&trash.shown))? {
        let time = checkpoint_time(&entry.name());
        let is_known = time.is_some() || entry.name() == CURRENT;
        if is_known && shell.has("-immediate") || time.is_some_and(is_old) {
            remove_all(shell, &entry)?;
        }
    }
    let current = trash.child(CURRENT);
    if !current.path.exists() {
        return Ok(());
    }
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let name: String = now.chars().filter(char::is_ascii_digit).skip(2).collect();
    let mut checkpoint = trash.path.join(&name);
    let mut number = 0;
    while checkpoint.exists() {
        number += 1;
        checkpoint = trash.path.join(format!("{name}-{number}"));
    }
    fs::rename(&current.path, checkpoint).map_err(at(&current.shown))
}

/// Parses `yyMMddHHmmss`, which a dash and a number may follow.
fn checkpoint_time(name: &str) -> Option<SystemTime> {
    let (day, time) = name.split('-').next()?.split_at_checked(6)?;
    parse_time(&format!("20{day}:{time}"))
}
