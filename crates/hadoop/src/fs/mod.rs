//! hadoop fs: the commands for files that scripts and libraries use around their jobs.
//!
//! * `show.rs`: the commands that print files or describe them. `copy.rs`: those that copy or move files. `change.rs`:
//!   those that create, change or remove files. `trash.rs`: keeps removed files.

mod change;
mod copy;
mod show;
mod trash;

use std::io::{self, BufWriter, StdoutLock, Write};

use quorate_logic::terminal::{Keep, printable};

use super::options::Options;
use super::paths::{Entry, FileSystem, HDFS};
use super::properties::Properties;
use super::site::Site;
use crate::{Error, FAILED, UNKNOWN};

type Outcome = Result<(), Error>;
type Run = fn(&mut Shell<'_>, &[&str]) -> Outcome;
/// Does the work of a command for one file or directory.
type Visit<'a> = &'a mut dyn FnMut(&mut Shell<'_>, &Entry) -> Outcome;

const ANY: usize = usize::MAX;
const PUT_FLAGS: &str = "-f -p -l -d -t= -q=";
const GET_FLAGS: &str = "-f -p -crc -ignoreCrc -t= -q=";

/// Each command with its flags, and its minimum and maximum number of arguments. A flag with `=` takes a value.
const COMMANDS: [(&str, &str, usize, usize, Run); 33] = [
    ("appendToFile", "-n", 2, ANY, copy::append),
    ("cat", "-ignoreCrc", 1, ANY, show::cat),
    ("chgrp", "-R", 2, ANY, change::owner),
    ("chmod", "-R", 2, ANY, change::mode),
    ("chown", "-R", 2, ANY, change::owner),
    ("copyFromLocal", PUT_FLAGS, 1, ANY, copy::put),
    ("copyToLocal", GET_FLAGS, 1, ANY, copy::get),
    ("count", "-q -u -h -v -x", 1, ANY, show::count),
    ("cp", "-f -p -d -t= -q=", 2, ANY, copy::copy),
    ("df", "-h", 0, ANY, show::free),
    ("du", "-s -h -v -x", 0, ANY, show::usage),
    ("dus", "-h", 0, ANY, show::usage),
    ("expunge", "-immediate -fs=", 0, 0, trash::expunge),
    ("find", "-H", 1, ANY, show::find),
    ("get", GET_FLAGS, 1, ANY, copy::get),
    ("getmerge", "-nl -skip-empty-file", 2, ANY, copy::merge),
    ("head", "", 1, 1, show::head),
    ("ls", "-R -d -C -h -t -S -r -u", 0, ANY, show::list),
    ("lsr", "-d -C -h -t -S -r -u", 0, ANY, show::list),
    ("mkdir", "-p", 1, ANY, change::create_directory),
    ("moveFromLocal", "-f -p -l -d", 1, ANY, copy::put),
    ("mv", "", 2, ANY, copy::rename),
    ("put", PUT_FLAGS, 1, ANY, copy::put),
    ("rm", "-r -R -f -skipTrash -safely", 1, ANY, change::remove),
    ("rmdir", "--ignore-fail-on-non-empty", 1, ANY, change::remove_empty),
    ("rmr", "-r -R -f -skipTrash -safely", 1, ANY, change::remove),
    ("setrep", "-R -w", 2, ANY, change::replicas),
    ("stat", "-R", 1, ANY, show::status),
    ("tail", "-f -s=", 1, 1, show::tail),
    ("test", "-e -d -f -s -z -r -w", 1, ANY, show::test),
    ("text", "-ignoreCrc", 1, ANY, show::text),
    ("touch", "-a -m -c -t=", 1, ANY, change::touch),
    ("touchz", "", 1, ANY, change::create_empty),
];

/// Runs a command or prints `help`, and returns the exit code. It prints the errors about arguments and paths itself.
pub fn run(site: &Site, words: &[&str], help: &str) -> Result<u8, Error> {
    let (generic, words) = words.split_at(Options::count_generic(words));
    let word = words.first().copied().unwrap_or_default();
    if ["-help", "-usage"].contains(&word) {
        io::stdout().write_all(format!("{help}\n").as_bytes()).map_err(Error::Output)?;
        return Ok(0);
    }
    match execute(site, generic, word, words.get(1..).unwrap_or_default()) {
        Err(error @ Error::Usage(_)) => {
            print_error(word, &error);
            Ok(UNKNOWN)
        }
        result => result,
    }
}

fn execute(site: &Site, generic: &[&str], word: &str, words: &[&str]) -> Result<u8, Error> {
    let Some((name, known, min, max, run)) =
        COMMANDS.into_iter().find(|(name, ..)| word.strip_prefix('-') == Some(name))
    else {
        let names = COMMANDS.map(|(name, ..)| format!("-{name}")).join(", ");
        return Err(Error::Usage(format!("Unknown command\nThe commands are {names}")));
    };
    let (flags, arguments) = split_flags(name, known, words)?;
    let count = arguments.len();
    if count < min {
        return Err(Error::Usage(format!("Not enough arguments: expected {min} but got {count}")));
    } else if count > max {
        return Err(Error::Usage(format!("Too many arguments: expected {max} but got {count}")));
    } else if arguments.contains(&"") {
        // An unset variable in a script must not stand for the home directory.
        return Err(Error::Usage("Can not create a Path from an empty string".to_owned()));
    }
    let mut file_system = site.file_system()?;
    if !site.is_standalone {
        // A script that removes its input from HDFS before it puts it there must not remove the original.
        HDFS.clone_into(&mut file_system.default);
    }
    let mut properties =
        Options::parse(&site.before(generic)).map_err(|error| Error::Usage(error.to_string()))?.properties;
    file_system.set_default(&mut properties)?;
    let out = Output(BufWriter::new(io::stdout().lock()));
    let mut shell = Shell { name, flags, file_system, properties, out, errors: 0 };
    let result = run(&mut shell, arguments);
    shell.report(result)?;
    shell.out.flush()?;
    Ok(if shell.errors == 0 { 0 } else { FAILED })
}

/// The flags of a command line, each with its value, if it takes one.
type Flags<'a> = Vec<(&'a str, &'a str)>;

/// Returns the flags at the start of the words, and the other words.
fn split_flags<'a>(
    name: &str,
    known: &str,
    mut words: &'a [&'a str],
) -> Result<(Flags<'a>, &'a [&'a str]), Error> {
    let mut flags = Vec::new();
    while let [word, rest @ ..] = words
        && word.starts_with('-')
        && *word != "-"
    {
        // Letters after this flag select what is preserved.
        let flag = if name == "cp" && word.starts_with("-p") { "-p" } else { *word };
        let (value, rest) = match (known.split(' ').find(|known| known.trim_end_matches('=') == flag), rest) {
            (None, _) if flag == "--" => return Ok((flags, rest)),
            // A mode such as `-w`, and an expression.
            (None, _) if ["chmod", "find"].contains(&name) => break,
            (None, _) => return Err(Error::Usage(format!("Illegal option {word}"))),
            (Some(known), [value, rest @ ..]) if known.ends_with('=') => (*value, rest),
            _ => ("", rest),
        };
        flags.push((flag, value));
        words = rest;
    }
    Ok((flags, words))
}

fn print_error(command: &str, error: &Error) {
    // The exit code tells of the error, too.
    let _ = writeln!(io::stderr(), "{}", printable(&format!("{command}: {error}"), Keep::Lines));
}

/// Returns an error in the form that libraries recognize.
fn problem(path: &str, what: &str) -> Error {
    Error::Path(format!("`{path}': {what}"))
}

fn at(path: &str) -> impl Fn(io::Error) -> Error {
    move |error| problem(path, error.to_string().split(" (os error").next().unwrap_or_default())
}

/// Returns the matches of a path or pattern, of which there must be one.
fn existing(file_system: &FileSystem, text: &str) -> Result<Vec<Entry>, Error> {
    let found = file_system.glob(text)?;
    if found.is_empty() { Err(problem(text, "No such file or directory")) } else { Ok(found) }
}

/// Like [`existing`], but a path without wildcards need not exist.
fn existing_or_new(file_system: &FileSystem, text: &str) -> Result<Vec<Entry>, Error> {
    let found = file_system.glob_or_new(text)?;
    if found.is_empty() { Err(problem(text, "No such file or directory")) } else { Ok(found) }
}

/// Standard output, locked and buffered.
struct Output(BufWriter<StdoutLock<'static>>);

impl Output {
    fn raw(&mut self, bytes: &[u8]) -> Outcome {
        self.0.write_all(bytes).map_err(Error::Output)
    }

    fn line(&mut self, text: impl std::fmt::Display) -> Outcome {
        writeln!(self.0, "{text}").map_err(Error::Output)
    }

    fn flush(&mut self) -> Outcome {
        self.0.flush().map_err(Error::Output)
    }
}

/// A command that is running.
struct Shell<'a> {
    name: &'a str,
    flags: Flags<'a>,
    file_system: FileSystem,
    properties: Properties,
    out: Output,
    /// The number of paths for which it has failed.
    errors: usize,
}

impl<'a> Shell<'a> {
    fn value(&self, flag: &str) -> Option<&'a str> {
        self.flags.iter().find(|(other, _)| *other == flag).map(|(_, value)| *value)
    }

    fn has(&self, flag: &str) -> bool {
        self.value(flag).is_some()
    }

    /// Prints an error about one path, after which the command continues with the next.
    fn report(&mut self, result: Outcome) -> Outcome {
        match result {
            Err(error @ (Error::Invalid(_) | Error::Path(_))) => {
                print_error(self.name, &error);
                self.errors += 1;
                Ok(())
            }
            other => other,
        }
    }

    /// Returns the matches of paths and patterns, and reports those that have none.
    fn expand(&mut self, file_system: &FileSystem, texts: &[&str]) -> Result<Vec<Entry>, Error> {
        let mut all = Vec::new();
        for text in texts {
            self.report(existing(file_system, text).map(|found| all.extend(found)))?;
        }
        Ok(all)
    }

    /// Visits the matches of paths and patterns, or else the home directory.
    fn each(&mut self, texts: &[&str], visit: Visit<'_>) -> Outcome {
        self.walk(texts, false, visit)
    }

    /// Like [`each`](Self::each). If `is_recursive`, it also visits all below a directory, after the directory.
    fn walk(&mut self, texts: &[&str], is_recursive: bool, visit: Visit<'_>) -> Outcome {
        let texts = if texts.is_empty() { &["."] } else { texts };
        let mut pending = self.expand(&self.file_system.clone(), texts)?;
        pending.reverse();
        while let Some(entry) = pending.pop() {
            let result = visit(self, &entry).and_then(|()| {
                if is_recursive && entry.is_plain_directory() {
                    pending.extend(entry.children().map_err(at(&entry.shown))?.into_iter().rev());
                }
                Ok(())
            });
            self.report(result)?;
        }
        Ok(())
    }

    /// Visits the matches of patterns, and paths that need not exist, to change them or what they link to.
    fn each_new(&mut self, texts: &[&str], visit: Visit<'_>) -> Outcome {
        for text in texts {
            let mut entries = Vec::new();
            self.report(existing_or_new(&self.file_system, text).map(|found| entries = found))?;
            for entry in entries {
                let result = self.file_system.check_inside(&entry, true).and_then(|()| visit(self, &entry));
                self.report(result)?;
            }
        }
        Ok(())
    }
}
