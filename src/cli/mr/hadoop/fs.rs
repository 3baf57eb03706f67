//! hadoop fs: the commands for files that scripts and libraries use around their jobs.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::paths::{Entry, FileSystem, user_name};
use super::{FAILED, HELP, UNKNOWN, print_text};
use crate::cli::output::Output;
use crate::cli::text::size_text;
use crate::node::exit::{self, Failure};

/// Each command with its flags, and its minimum number of paths.
const COMMANDS: [(&str, &[&str], usize); 14] = [
    ("cat", &[], 1),
    ("copyFromLocal", &["-f"], 1),
    ("copyToLocal", &["-f"], 1),
    ("du", &["-s", "-h"], 0),
    ("get", &["-f"], 1),
    ("getmerge", &[], 2),
    ("ls", &["-R", "-d", "-C", "-h"], 0),
    ("lsr", &[], 0),
    ("mkdir", &["-p"], 1),
    ("put", &["-f"], 1),
    ("rm", &["-r", "-R", "-f", "-skipTrash"], 1),
    ("rmr", &["-skipTrash"], 1),
    ("test", &["-e", "-d", "-f", "-s", "-z"], 1),
    ("touchz", &[], 1),
];

/// Runs a command, and returns its exit code.
pub(super) fn run(words: &[&str]) -> Result<u8, Failure> {
    let word = words.first().copied().unwrap_or_default();
    if word == "-help" {
        return print_text(HELP);
    }
    let Some((name, known, min_paths)) =
        COMMANDS.into_iter().find(|(name, ..)| word.strip_prefix('-') == Some(name))
    else {
        let names = COMMANDS.map(|(name, ..)| format!("-{name}")).join(", ");
        return Err(Failure::new(
            UNKNOWN,
            format!("{word:?} is not a supported command; those of `fs` are {names}"),
        ));
    };
    let flags = words[1..].iter().take_while(|word| word.starts_with('-') && **word != "-").count();
    let (flags, paths) = words[1..].split_at(flags);
    if let Some(flag) = flags.iter().find(|flag| !known.contains(flag)) {
        return Err(Failure::new(UNKNOWN, format!("{word} does not support the option {flag:?}")));
    }
    // An unset variable in a script must not stand for the home directory.
    if paths.len() < min_paths || paths.contains(&"") {
        return Err(Failure::new(UNKNOWN, format!("{word} lacks a path")));
    }
    // A script that removes its input from HDFS before it puts it there must not remove the original.
    let file_system = FileSystem { is_local: false, ..FileSystem::from_environment().map_err(failed)? };
    let mut shell = Shell { name, flags, file_system, out: Output::new(false), code: exit::OK };
    let result = shell.execute(if paths.is_empty() { &["."] } else { paths });
    shell.report(result)?;
    shell.out.flush()?;
    Ok(shell.code)
}

fn failed(text: String) -> Failure {
    Failure::new(FAILED, text)
}

/// Returns an error in the form that libraries recognize.
fn problem(path: &str, what: &str) -> Failure {
    failed(format!("`{path}': {what}"))
}

fn at(path: &str) -> impl Fn(io::Error) -> Failure {
    move |error| problem(path, error.to_string().split(" (os error").next().unwrap_or_default())
}

struct Shell<'a> {
    name: &'a str,
    flags: &'a [&'a str],
    file_system: FileSystem,
    out: Output,
    code: u8,
}

impl Shell<'_> {
    fn has(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    /// Prints an error about one path, after which the command continues with the next.
    fn report(&mut self, result: Result<(), Failure>) -> Result<(), Failure> {
        match result {
            Err(failure) if failure.code == FAILED => {
                // The exit code tells of the error, too.
                let _ = writeln!(io::stderr(), "{}: {}", self.name, failure.message);
                self.code = FAILED;
                Ok(())
            }
            other => other,
        }
    }

    fn execute(&mut self, paths: &[&str]) -> Result<(), Failure> {
        let (hdfs, local) = (self.file_system.clone(), self.file_system.local());
        let (sources, target) = match paths {
            [sources @ .., target] if !sources.is_empty() => (sources, *target),
            _ => (paths, "."),
        };
        match self.name {
            "put" | "copyFromLocal" => self.copy(sources, &local, target, &hdfs),
            "get" | "copyToLocal" => self.copy(sources, &hdfs, target, &local),
            "getmerge" => merge(sources, &hdfs, target),
            _ => paths.iter().try_for_each(|path| {
                let result = self.execute_on(path);
                self.report(result)
            }),
        }
    }

    fn execute_on(&mut self, text: &str) -> Result<(), Failure> {
        match self.name {
            "mkdir" | "touchz" => return self.create(text),
            "test" => return self.test(text),
            "rm" if self.has("-f") && self.file_system.glob(text).map_err(failed)?.is_empty() => {
                return Ok(());
            }
            _ => {}
        }
        for entry in existing(&self.file_system, text)? {
            let result = match self.name {
                "cat" => self.cat(&entry),
                "du" => self.usage(&entry),
                "ls" | "lsr" => self.list(&entry),
                _ => self.remove(&entry),
            };
            self.report(result)?;
        }
        Ok(())
    }

    fn create(&self, text: &str) -> Result<(), Failure> {
        let path = self.file_system.path(text).map_err(failed)?;
        match (self.name, path.metadata()) {
            ("mkdir", Ok(_)) if !self.has("-p") => Err(problem(text, "File exists")),
            ("mkdir", _) => fs::create_dir_all(path).map_err(at(text)),
            (_, Ok(found)) if found.is_dir() || found.len() > 0 => {
                Err(problem(text, "Not a zero-length file"))
            }
            _ => write_file(&path, &mut io::empty()).map_err(at(text)),
        }
    }

    fn test(&mut self, text: &str) -> Result<(), Failure> {
        let [flag] = self.flags else {
            return Err(Failure::new(UNKNOWN, "-test needs one of -e, -d, -f, -s and -z"));
        };
        let holds = |entry: &Entry| {
            entry.path.metadata().is_ok_and(|found| match *flag {
                "-d" => found.is_dir(),
                "-f" => found.is_file(),
                "-s" => found.is_file() && found.len() > 0,
                "-z" => found.is_dir() || found.len() == 0,
                _ => true,
            })
        };
        let found = self.file_system.glob(text).map_err(failed)?;
        if found.is_empty() || !found.iter().all(holds) {
            self.code = FAILED;
        }
        Ok(())
    }

    fn cat(&mut self, entry: &Entry) -> Result<(), Failure> {
        let mut file = BufReader::with_capacity(1 << 16, File::open(&entry.path).map_err(at(&entry.shown))?);
        loop {
            let bytes = file.fill_buf().map_err(at(&entry.shown))?;
            if bytes.is_empty() {
                return Ok(());
            }
            self.out.raw(bytes)?;
            let length = bytes.len();
            file.consume(length);
        }
    }

    fn size(&self, bytes: u64) -> String {
        if self.has("-h") { size_text(bytes) } else { bytes.to_string() }
    }

    fn usage(&mut self, entry: &Entry) -> Result<(), Failure> {
        let is_listed = entry.path.is_dir() && !self.has("-s");
        for entry in if is_listed { entry.children().map_err(at(&entry.shown))? } else { vec![entry.clone()] }
        {
            let size = self.size(total_bytes(&entry.path).map_err(at(&entry.shown))?);
            // The second number includes replicas.
            self.out.line(format_args!("{size}  {size}  {}", entry.shown))?;
        }
        Ok(())
    }

    fn list(&mut self, entry: &Entry) -> Result<(), Failure> {
        if !entry.path.is_dir() || self.has("-d") {
            return self.describe(entry);
        }
        let is_recursive = self.name == "lsr" || self.has("-R");
        let children = entry.children().map_err(at(&entry.shown))?;
        if !is_recursive && !self.has("-C") && !children.is_empty() {
            self.out.line(format_args!("Found {} items", children.len()))?;
        }
        for child in children {
            self.describe(&child)?;
            if is_recursive && child.path.is_dir() && !child.path.is_symlink() {
                self.list(&child)?;
            }
        }
        Ok(())
    }

    fn describe(&mut self, Entry { shown, path }: &Entry) -> Result<(), Failure> {
        let shown = shown.strip_prefix("./").unwrap_or(shown);
        if self.has("-C") {
            return self.out.line(shown);
        }
        let found = path.metadata().map_err(at(shown))?;
        let (kind, replicas, bytes) = if found.is_dir() { ('d', '-', 0) } else { ('-', '1', found.len()) };
        let permission = |(bit, c): (usize, char)| if found.mode() & (0o400 >> bit) == 0 { '-' } else { c };
        let mode: String = "rwxrwxrwx".chars().enumerate().map(permission).collect();
        let seconds = std::time::Duration::from_secs(u32::try_from(found.mtime()).unwrap_or(0).into());
        let time =
            humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + seconds).to_string().replace('T', " ");
        let (owner, size, minute) = (user_name(found.uid()), self.size(bytes), &time[..16]);
        self.out
            .line(format_args!("{kind}{mode}   {replicas} {owner} supergroup {size:>10} {minute} {shown}"))
    }

    fn remove(&mut self, Entry { shown, path }: &Entry) -> Result<(), Failure> {
        let removed = if path.is_symlink() || !path.is_dir() {
            fs::remove_file(path)
        } else if self.name == "rm" && !self.has("-r") && !self.has("-R") {
            return Err(problem(shown, "Is a directory"));
        } else if path.parent().is_none() || Some(path) == self.file_system.root.as_ref() {
            return Err(problem(shown, "The root directory cannot be removed"));
        } else {
            fs::remove_dir_all(path)
        };
        removed.map_err(at(shown))?;
        self.out.line(format_args!("Deleted {shown}"))
    }

    /// Copies files and directories into a directory, or one of them to a new name. The source `-` is standard input.
    fn copy(
        &mut self,
        sources: &[&str],
        from: &FileSystem,
        text: &str,
        to: &FileSystem,
    ) -> Result<(), Failure> {
        let target = Entry { shown: text.to_owned(), path: to.path(text).map_err(failed)? };
        let check_new = |target: &Entry, overwrites: bool| match target.path.is_file() && !overwrites {
            true => Err(problem(&target.shown, "File exists")),
            false => Ok(()),
        };
        if sources == ["-"] {
            check_new(&target, self.has("-f"))?;
            return write_file(&target.path, &mut io::stdin()).map_err(at(text));
        }
        let sources =
            sources.iter().map(|source| existing(from, source)).collect::<Result<Vec<_>, _>>()?.concat();
        // The home directory exists in HDFS, even if nothing was put there yet.
        let is_directory = target.path.is_dir() || text == "." || text.ends_with('/');
        if sources.len() > 1 && !is_directory {
            return Err(problem(text, "Is not a directory"));
        }
        let name = |entry: &Entry| entry.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let into = |source: Entry| {
            (if is_directory { target.child(&name(&source)) } else { target.clone() }, source)
        };
        let mut pending: Vec<(Entry, Entry)> = sources.into_iter().map(into).collect();
        while let Some((target, source)) = pending.pop() {
            let result = check_new(&target, self.has("-f")).and_then(|()| {
                if !source.path.is_dir() {
                    let mut file = File::open(&source.path).map_err(at(&source.shown))?;
                    let permissions = file.metadata().map_err(at(&source.shown))?.permissions();
                    let written = write_file(&target.path, &mut file);
                    return written
                        .and_then(|()| fs::set_permissions(&target.path, permissions))
                        .map_err(at(text));
                }
                if target.path.starts_with(&source.path) {
                    return Err(problem(&source.shown, "Cannot be copied into itself"));
                }
                fs::create_dir_all(&target.path).map_err(at(&target.shown))?;
                let children = source.children().map_err(at(&source.shown))?;
                pending.extend(children.into_iter().map(|child| (target.child(&name(&child)), child)));
                Ok(())
            });
            self.report(result)?;
        }
        Ok(())
    }
}

/// Returns the matches of a path or pattern, of which there must be one.
fn existing(file_system: &FileSystem, text: &str) -> Result<Vec<Entry>, Failure> {
    let found = file_system.glob(text).map_err(failed)?;
    if found.is_empty() { Err(problem(text, "No such file or directory")) } else { Ok(found) }
}

/// Concatenates files, and the files in directories, into a file on this machine.
fn merge(sources: &[&str], file_system: &FileSystem, target: &str) -> Result<(), Failure> {
    let mut files = Vec::new();
    for source in sources {
        for entry in existing(file_system, source)? {
            files.extend(if entry.path.is_dir() {
                entry.children().map_err(at(source))?
            } else {
                vec![entry]
            });
        }
    }
    let path = file_system.local().path(target).map_err(failed)?;
    let mut files = files.iter().filter(|entry| entry.path.is_file());
    let append =
        |to: &mut File| files.try_for_each(|file| io::copy(&mut File::open(&file.path)?, to).map(drop));
    write_with(&path, append).map_err(at(target))
}

fn write_file(path: &Path, from: &mut impl io::Read) -> io::Result<()> {
    write_with(path, |to| io::copy(from, to).map(drop))
}

/// Creates a file and its directories. It has a hidden name until it is complete, so that no job reads a part of it.
fn write_with(path: &Path, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let directory = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        // Such as /dev/stdout, which a rename would replace.
        return write(&mut File::create(path)?);
    }
    fs::create_dir_all(directory)?;
    let temporary = directory.join(format!(".{:016x}._COPYING_", fastrand::u64(..)));
    let mut file = File::create_new(&temporary)?;
    let written = write(&mut file).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&temporary, path));
    written.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

fn total_bytes(path: &Path) -> io::Result<u64> {
    if !path.symlink_metadata()?.is_dir() {
        return Ok(path.metadata().map_or(0, |found| found.len()));
    }
    fs::read_dir(path)?.map(|entry| total_bytes(&entry?.path())).sum()
}
