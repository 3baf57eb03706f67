//! Makes shipped scripts run as their author means them to: without the execute bit, with the line ends of Windows, and
//! with the name of a system command.
//!
//! A file in a working directory may be a hard link to the original, so only copies are changed.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path};
use std::process::Child;

use parking_lot::RwLock;

use crate::logic::text::UTF8_MARK;

/// The shell, with a path, because a shipped file may have its name.
pub(crate) const SHELL: &str = "/bin/sh";
/// Where programs are searched if there is no `PATH`.
const DEFAULT_PATH: &str = "/usr/local/bin:/usr/bin:/bin";
/// Commands that shells run without searching `PATH`, and whose names a script may have.
const BUILT_IN: [&str; 14] = [
    "echo", "eval", "false", "hash", "help", "history", "jobs", "kill", "local", "printf", "read", "test",
    "times", "type",
];
/// Words before the program of a command.
const PREFIXES: [&str; 12] =
    ["if", "then", "else", "elif", "while", "until", "do", "{", "!", "exec", "env", "nice"];
/// The part of a file that is searched for the end of its first line, in bytes.
const HEAD_BYTES: u64 = 512;
/// A larger script in an archive keeps its line ends, because it is converted in memory.
const MAX_SCRIPT_BYTES: u64 = 16 << 20;

/// Shared while a process is started.
static STARTING: RwLock<()> = RwLock::new(());

/// Starts a process; see [`wait_for_starts`].
pub(crate) fn spawn(command: &mut std::process::Command) -> io::Result<Child> {
    let _starting = STARTING.read();
    command.spawn()
}

/// Waits until files that were written and closed can be executed. A process that another thread is starting has all
/// files open that were open at its fork, and a file that is open for writing is "busy".
pub(crate) fn wait_for_starts() {
    drop(STARTING.write());
}

/// What the beginning of a file tells about it.
struct Head {
    is_executable: bool,
    /// It has a `#!` line, or is a binary program.
    is_program: bool,
    /// It has a byte order mark, or its first line ends with CRLF.
    is_from_windows: bool,
}

impl Head {
    fn read(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let mut bytes = Vec::new();
        let is_executable = file.metadata()?.permissions().mode() & 0o111 != 0;
        file.take(HEAD_BYTES).read_to_end(&mut bytes)?;
        let text = bytes.trim_prefix(UTF8_MARK);
        let line = text.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
        Ok(Self {
            is_executable,
            is_program: text.starts_with(b"#!") || bytes.starts_with(b"\x7fELF"),
            is_from_windows: !line.contains(&0) && (text.len() < bytes.len() || line.ends_with(b"\r\n")),
        })
    }

    fn runs(&self) -> bool {
        self.is_executable && !self.is_from_windows
    }
}

/// Puts a shipped file into a working directory. A script or a program can then be executed. Data stays as it is.
pub(crate) fn add_file(source: &Path, target: &Path) -> io::Result<()> {
    let head = Head::read(source)?;
    if head.is_program && !head.runs() {
        return copy_program(source, target, &head);
    }
    // The file may be on another file system, or belong to another user.
    fs::hard_link(source, target).or_else(|_| fs::copy(source, target).map(drop))
}

/// Like [`add_file`], for a file that was unpacked from an archive, and so may be changed.
pub(crate) fn make_runnable(path: &Path) -> io::Result<()> {
    let head = Head::read(path)?;
    if !head.is_program || head.runs() {
        return Ok(());
    }
    let metadata = fs::metadata(path)?;
    let mode = metadata.permissions().mode();
    if head.is_from_windows && metadata.len() <= MAX_SCRIPT_BYTES {
        let script = for_unix(&fs::read(path)?);
        fs::remove_file(path)?;
        fs::write(path, script)?;
    }
    // Those who may read it may execute it.
    fs::set_permissions(path, Permissions::from_mode(mode | (mode & 0o444) >> 2))
}

/// Makes the shipped files executable that a command line names as programs. They need no `#!` line.
pub(super) fn prepare(directory: &Path, line: &str) -> io::Result<()> {
    let is_inside = |name: &&str| {
        Path::new(name).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
    };
    let names = programs(line).filter(is_inside).filter(|name| !leaves_archive(directory, Path::new(name)));
    for path in names.map(|name| directory.join(name)).filter(|path| path.is_file()) {
        let head = Head::read(&path)?;
        if !head.runs() {
            let copy = directory.join(format!(".quorate-{:016x}", fastrand::u64(..)));
            copy_program(&path, &copy, &head)?;
            fs::rename(&copy, &path)?;
            wait_for_starts();
        }
    }
    Ok(())
}

/// Returns whether a link in an unpacked archive leads a path to a directory outside of it.
fn leaves_archive(directory: &Path, path: &Path) -> bool {
    let resolve = |path: &Path| fs::canonicalize(directory.join(path)).ok();
    let parent = path.parent().unwrap_or(path);
    let Some(first) = parent.components().find(|part| *part != Component::CurDir) else { return false };
    resolve(parent).zip(resolve(first.as_ref())).is_none_or(|(parent, archive)| !parent.starts_with(archive))
}

fn copy_program(source: &Path, target: &Path, head: &Head) -> io::Result<()> {
    if head.is_from_windows {
        fs::write(target, for_unix(&fs::read(source)?))?;
    } else {
        fs::copy(source, target)?;
    }
    fs::set_permissions(target, Permissions::from_mode(0o555))
}

/// Removes the byte order mark of a script, and the CR of its line ends, which shells take for a part of the last word.
/// If an archive follows the first line, as in a Python application, it stays as it is.
fn for_unix(script: &[u8]) -> Vec<u8> {
    let script = script.trim_prefix(UTF8_MARK);
    let is_text = !script.contains(&0);
    let mut converted = Vec::with_capacity(script.len());
    for (number, line) in script.split_inclusive(|byte| *byte == b'\n').enumerate() {
        match line.strip_suffix(b"\r\n") {
            Some(line) if is_text || number == 0 => converted.extend(line.iter().chain(b"\n")),
            _ => converted.extend(line),
        }
    }
    converted
}

/// Returns the programs of the commands in a line. Operators in quotes are part of a word.
fn programs(line: &str) -> impl Iterator<Item = &str> {
    let mut quote = None;
    let commands = line.split(move |c| {
        match quote {
            None if c == '\'' || c == '"' => quote = Some(c),
            Some(open) if c == open => quote = None,
            _ => {}
        }
        quote.is_none() && "|&;(`\n".contains(c)
    });
    commands.filter_map(|command| {
        let mut words = command.split(|c: char| c.is_whitespace() || "<>)".contains(c));
        let program =
            words.find(|word| !word.is_empty() && !word.contains('=') && !PREFIXES.contains(word))?;
        Some(program.trim_matches(['\'', '"']))
    })
}

/// Returns the `PATH` of a command whose working directory comes before the places in `path`.
pub(super) fn search_path(directory: &Path, path: Option<OsString>) -> OsString {
    // `PATH` cannot have a directory with a colon.
    let mut all = std::env::join_paths([directory]).unwrap_or_else(|_| ".".into());
    all.push(":");
    all.push(path.unwrap_or_else(|| DEFAULT_PATH.into()));
    all
}

/// Returns lines that let the shipped programs of a command line also come before the built-in commands of the shell.
pub(super) fn aliases(directory: &Path, line: &str) -> String {
    let is_shipped = |name: &&str| BUILT_IN.contains(name) && directory.join(name).is_file();
    programs(line).filter(is_shipped).map(|name| format!("alias {name}=./{name}\n")).collect()
}

/// Returns why the shell may be unable to run a script that a command line names, and the remedy. `option` ships
/// files.
pub(super) fn obstacle(directory: &Path, line: &str, option: &str) -> Option<String> {
    programs(line).filter(|name| name.contains('/') && directory.join(name).is_file()).find_map(|name| {
        let head = Head::read(&directory.join(name)).ok()?;
        if head.is_from_windows {
            Some(format!(
                "{name} has the line ends (CRLF) or the byte order mark of Windows; convert it with dos2unix, or ship \
                 it with {option}"
            ))
        } else {
            (!head.is_executable)
                .then(|| format!("{name} is not executable; run chmod +x on it, or ship it with {option}"))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_programs_of_a_line_are_found() {
        for (line, expected) in [
            ("./m.py data", &["./m.py"][..]),
            ("LANG=C sort|'sum'>out; if test x; then (a && b); fi", &["sort", "sum", "test", "a", "b", "fi"]),
            ("awk '{a; words}' \"|data\"\nlast", &["awk", "last"]),
        ] {
            assert_eq!(programs(line).collect::<Vec<_>>(), expected, "{line}");
        }
    }

    #[test]
    fn only_the_line_ends_of_text_are_converted() {
        assert_eq!(for_unix(b"\xef\xbb\xbf#!/bin/sh\r\na\rb\r\nc"), b"#!/bin/sh\na\rb\nc");
        assert_eq!(for_unix(b"#!/bin/sh\r\nPK\0\r\n"), b"#!/bin/sh\nPK\0\r\n");
    }
}
