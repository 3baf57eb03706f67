//! The commands of `hadoop fs` that print files or describe them.

use std::cmp::Reverse;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use glob::{MatchOptions, Pattern};
use quorate_mapreduce::cat::decompressed;
use rustix::fs::Access;

use super::{Outcome, Shell, at, problem};
use crate::BLOCK_BYTES;
use crate::Error;
use crate::paths::{Entry, STATE_DIRECTORY, user_name};
use crate::patterns::name_patterns;

/// What `-head` and `-tail` print, in bytes.
const END_BYTES: u64 = 1024;
/// The interval at which `-tail -f` looks for more, in milliseconds.
const FOLLOW_INTERVAL_MS: u64 = 5000;
/// The group of all files.
const GROUP: &str = "supergroup";

fn open(entry: &Entry) -> Result<File, Error> {
    if entry.path.is_dir() {
        return Err(problem(&entry.shown, "Is a directory"));
    }
    File::open(&entry.path).map_err(at(&entry.shown))
}

fn print(shell: &mut Shell<'_>, entry: &Entry, content: &mut dyn Read) -> Outcome {
    let mut buffer = vec![0; 1 << 16];
    loop {
        match content.read(&mut buffer).map_err(at(&entry.shown))? {
            0 => return Ok(()),
            read => shell.out.raw(&buffer[..read])?,
        }
    }
}

pub(super) fn cat(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    shell.each(paths, &mut |shell, entry| print(shell, entry, &mut open(entry)?))
}

pub(super) fn text(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    shell.each(paths, &mut |shell, entry| {
        let mut head = Vec::new();
        open(entry)?.take(4).read_to_end(&mut head).map_err(at(&entry.shown))?;
        if matches!(head[..], [b'S', b'E', b'Q', 1..=6] | [b'O', b'b', b'j', 1]) {
            return Err(problem(&entry.shown, "Sequence files and Avro are not supported"));
        }
        print(shell, entry, &mut decompressed(&entry.path).map_err(at(&entry.shown))?)
    })
}

pub(super) fn head(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    shell.each(paths, &mut |shell, entry| print(shell, entry, &mut open(entry)?.take(END_BYTES)))
}

pub(super) fn tail(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let interval = shell.value("-s").map_or(Ok(FOLLOW_INTERVAL_MS), str::parse);
    let interval = interval.map_err(|_| Error::Usage("-s takes a number of milliseconds".to_owned()))?;
    shell.each(paths, &mut |shell, entry| {
        let mut file = open(entry)?;
        let start = file.metadata().map_err(at(&entry.shown))?.len().saturating_sub(END_BYTES);
        file.seek(SeekFrom::Start(start)).map_err(at(&entry.shown))?;
        print(shell, entry, &mut file)?;
        while shell.has("-f") {
            shell.out.flush()?;
            std::thread::sleep(Duration::from_millis(interval));
            print(shell, entry, &mut file)?;
        }
        Ok(())
    })
}

pub(super) fn test(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let flag = match shell.flags[..] {
        [] => return Err(Error::Usage("No test flag given".to_owned())),
        [(flag, _)] => flag,
        _ => return Err(Error::Usage("Only one test flag is allowed".to_owned())),
    };
    let holds = |entry: &Entry| {
        entry.path.metadata().is_ok_and(|found| match flag {
            "-d" => found.is_dir(),
            "-f" => found.is_file(),
            "-s" => length(&found) > 0,
            "-z" => length(&found) == 0,
            "-r" => rustix::fs::access(&entry.path, Access::READ_OK).is_ok(),
            "-w" => rustix::fs::access(&entry.path, Access::WRITE_OK).is_ok(),
            _ => true,
        })
    };
    for text in paths {
        let found = shell.file_system.glob(text)?;
        shell.errors += usize::from(found.is_empty() || !found.iter().all(holds));
    }
    Ok(())
}

/// In HDFS, a directory has no length.
fn length(found: &Metadata) -> u64 {
    if found.is_dir() { 0 } else { found.len() }
}

/// Formats a number, with `-h` as `1.5 K`.
fn size(shell: &Shell<'_>, number: u64) -> String {
    if number < 1024 || !shell.has("-h") {
        return number.to_string();
    }
    let mut power = number.ilog(1024);
    let unit = |power: u32| char::from(b"KMGTPE"[power as usize - 1]);
    let scaled = |power: u32| (number as f64 / 1024_u64.pow(power) as f64 * 10.0).round() / 10.0;
    if number.is_multiple_of(1024_u64.pow(power)) {
        return format!("{} {}", scaled(power), unit(power));
    }
    power += u32::from(scaled(power) >= 1024.0);
    format!("{:.1} {}", scaled(power), unit(power))
}

/// Formats a time as `2024-01-31 23:59:59`, in UTC.
fn time_text(seconds: i64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(u32::try_from(seconds).unwrap_or(0).into());
    humantime::format_rfc3339_seconds(time).to_string().replace('T', " ").replace('Z', "")
}

fn mode_text(mode: u32) -> String {
    let letter = |(bit, c): (usize, char)| match (mode & (0o400 >> bit) != 0, bit == 8 && mode & 0o1000 != 0)
    {
        (true, false) => c,
        (false, false) => '-',
        (true, true) => 't',
        (false, true) => 'T',
    };
    "rwxrwxrwx".chars().enumerate().map(letter).collect()
}

pub(super) fn list(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    shell.each(paths, &mut |shell, entry| {
        if entry.path.is_dir() && !shell.has("-d") {
            list_directory(shell, entry)
        } else {
            describe(shell, entry)
        }
    })
}

fn list_directory(shell: &mut Shell<'_>, entry: &Entry) -> Outcome {
    let is_recursive = shell.name == "lsr" || shell.has("-R");
    let mut children = entry.children().map_err(at(&entry.shown))?;
    if shell.has("-t") || shell.has("-S") {
        let key = |found: Metadata| match (shell.has("-t"), shell.has("-u")) {
            (true, false) => (found.mtime(), found.mtime_nsec()),
            (true, true) => (found.atime(), found.atime_nsec()),
            _ => (length(&found).cast_signed(), 0),
        };
        children.sort_by_cached_key(|child| Reverse(child.path.metadata().ok().map(key)));
    }
    if shell.has("-r") {
        children.reverse();
    }
    if !is_recursive && !shell.has("-C") && !children.is_empty() {
        shell.out.line(format_args!("Found {} items", children.len()))?;
    }
    for child in children {
        let mut result = describe(shell, &child);
        if is_recursive && child.is_plain_directory() {
            result = result.and_then(|()| list_directory(shell, &child));
        }
        shell.report(result)?;
    }
    Ok(())
}

fn describe(shell: &mut Shell<'_>, Entry { shown, path, .. }: &Entry) -> Outcome {
    let shown = shown.trim_prefix("./");
    if shell.has("-C") {
        return shell.out.line(shown);
    }
    let found = path.metadata().map_err(at(shown))?;
    let (kind, replicas) = if found.is_dir() { ('d', '-') } else { ('-', '1') };
    let time = time_text(if shell.has("-u") { found.atime() } else { found.mtime() });
    let mode = mode_text(found.mode());
    let owner = user_name(found.uid());
    let size = size(shell, length(&found));
    let minute = &time[..16];
    shell.out.line(format_args!("{kind}{mode}   {replicas} {owner} {GROUP} {size:>10} {minute} {shown}"))
}

pub(super) fn status(shell: &mut Shell<'_>, arguments: &[&str]) -> Outcome {
    let (format, paths) = match arguments {
        [format] if format.contains('%') => {
            return Err(Error::Usage("Not enough arguments: expected 1 but got 0".into()));
        }
        [format, paths @ ..] if format.contains('%') => (*format, paths),
        paths => ("%y", paths),
    };
    shell.walk(paths, shell.has("-R"), &mut |shell, entry| {
        let found = entry.path.metadata().map_err(at(&entry.shown))?;
        let milliseconds =
            |seconds: i64, nanoseconds: i64| seconds.saturating_mul(1000) + nanoseconds / 1_000_000;
        let field = |letter: char| match letter {
            'a' => format!("{:o}", found.mode() & 0o1777),
            'A' => mode_text(found.mode()),
            'b' => length(&found).to_string(),
            'F' => (if found.is_dir() { "directory" } else { "regular file" }).to_owned(),
            'g' => GROUP.to_owned(),
            'n' => entry.name(),
            'o' => (if found.is_dir() { 0 } else { BLOCK_BYTES }).to_string(),
            'r' => u8::from(!found.is_dir()).to_string(),
            'u' => user_name(found.uid()),
            'x' => time_text(found.atime()),
            'X' => milliseconds(found.atime(), found.atime_nsec()).to_string(),
            'y' => time_text(found.mtime()),
            'Y' => milliseconds(found.mtime(), found.mtime_nsec()).to_string(),
            other => other.to_string(),
        };
        let mut line = String::new();
        let mut chars = format.chars();
        while let Some(c) = chars.next() {
            if c == '%' { line.extend(chars.next().map(field)) } else { line.push(c) }
        }
        shell.out.line(line)
    })
}

/// Returns the number of directories, of files, and of their bytes.
fn totals(path: &Path, is_directory: bool) -> io::Result<[u64; 3]> {
    if !is_directory {
        return Ok([0, 1, path.metadata().map_or(0, |found| length(&found))]);
    }
    fs::read_dir(path)?.try_fold([1, 0, 0], |sum, entry| {
        let entry = entry?;
        if entry.file_name() == STATE_DIRECTORY {
            return Ok(sum);
        }
        let more = totals(&entry.path(), entry.file_type()?.is_dir())?;
        Ok([0, 1, 2].map(|at| sum[at] + more[at]))
    })
}

pub(super) fn count(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let print = |shell: &mut Shell<'_>, [a, b, c, d]: [&str; 4], [e, f, g]: [&str; 3], path: &str| {
        let quotas =
            (shell.has("-q") || shell.has("-u")).then(|| format!("{a:>12} {b:>15} {c:>15} {d:>15} "));
        let counts = (!shell.has("-u")).then(|| format!("{e:>12} {f:>12} {g:>18} "));
        shell.out.line(format_args!("{}{}{path}", quotas.unwrap_or_default(), counts.unwrap_or_default()))
    };
    if shell.has("-v") {
        let quotas = ["QUOTA", "REM_QUOTA", "SPACE_QUOTA", "REM_SPACE_QUOTA"];
        print(shell, quotas, ["DIR_COUNT", "FILE_COUNT", "CONTENT_SIZE"], "PATHNAME")?;
    }
    shell.each(paths, &mut |shell, entry| {
        let counts = totals(&entry.path, entry.path.is_dir()).map_err(at(&entry.shown))?;
        let counts = counts.map(|count| size(shell, count));
        print(shell, ["none", "inf", "none", "inf"], counts.each_ref().map(String::as_str), &entry.shown)
    })
}

pub(super) fn usage(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let header = ["SIZE", "DISK_SPACE_CONSUMED_WITH_ALL_REPLICAS", "FULL_PATH_NAME"];
    let mut rows = Vec::from_iter(shell.has("-v").then(|| header.map(str::to_owned).to_vec()));
    shell.each(paths, &mut |shell, entry| {
        let is_listed = entry.path.is_dir() && !shell.has("-s") && shell.name == "du";
        for entry in if is_listed { entry.children().map_err(at(&entry.shown))? } else { vec![entry.clone()] }
        {
            let [.., bytes] = totals(&entry.path, entry.path.is_dir()).map_err(at(&entry.shown))?;
            rows.push(vec![size(shell, bytes), size(shell, bytes), entry.shown]);
        }
        Ok(())
    })?;
    print_table(shell, &rows, false)
}

pub(super) fn free(shell: &mut Shell<'_>, paths: &[&str]) -> Outcome {
    let mut rows = vec![["Filesystem", "Size", "Used", "Available", "Use%"].map(str::to_owned).to_vec()];
    shell.each(if paths.is_empty() { &["/"] } else { paths }, &mut |shell, entry| {
        let found = rustix::fs::statvfs(&entry.path).map_err(|error| at(&entry.shown)(error.into()))?;
        let used = found.f_blocks.saturating_sub(found.f_bfree);
        let name = if shell.file_system.is_in_hdfs(&entry.path) { "hdfs:///" } else { "file:///" };
        let sizes = [found.f_blocks, used, found.f_bavail].map(|blocks| size(shell, blocks * found.f_frsize));
        let share = format!("{:.0}%", used as f64 * 100.0 / found.f_blocks.max(1) as f64);
        rows.push([name.to_owned()].into_iter().chain(sizes).chain([share]).collect());
        Ok(())
    })?;
    print_table(shell, &rows, true)
}

/// Prints rows of equal length. `aligns_right` applies to all columns but the first.
fn print_table(shell: &mut Shell<'_>, rows: &[Vec<String>], aligns_right: bool) -> Outcome {
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).map(width).collect();
    let cell = |(column, (text, &width)): (usize, (&String, &usize))| match column {
        1.. if aligns_right => format!("{text:>width$}"),
        _ if column + 1 == widths.len() => text.clone(),
        _ => format!("{text:<width$}"),
    };
    let line =
        |row: &Vec<String>| row.iter().zip(&widths).enumerate().map(cell).collect::<Vec<_>>().join("  ");
    rows.iter().try_for_each(|row| shell.out.line(line(row)))
}

/// A part of the expression of `-find`.
enum Expression {
    /// With whether case matters.
    Name(Vec<Pattern>, bool),
    /// With what follows the path.
    Print(&'static str),
}

pub(super) fn find(shell: &mut Shell<'_>, arguments: &[&str]) -> Outcome {
    let (paths, words) =
        arguments.split_at(arguments.iter().take_while(|word| !word.starts_with('-')).count());
    let mut expressions = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        expressions.push(match *word {
            "-a" | "-and" => continue,
            "-print" => Expression::Print("\n"),
            "-print0" => Expression::Print("\0"),
            "-name" | "-iname" => {
                let pattern =
                    words.next().ok_or_else(|| Error::Invalid(format!("{word} needs a pattern")))?;
                Expression::Name(name_patterns(pattern)?, *word == "-name")
            }
            _ => return Err(Error::Invalid(format!("Unexpected argument: {word}"))),
        });
    }
    if !expressions.iter().any(|expression| matches!(expression, Expression::Print(_))) {
        expressions.push(Expression::Print("\n"));
    }
    shell.walk(paths, true, &mut |shell, entry| {
        for expression in &expressions {
            match expression {
                Expression::Name(patterns, case_sensitive) => {
                    let options = MatchOptions { case_sensitive: *case_sensitive, ..MatchOptions::new() };
                    if !patterns.iter().any(|pattern| pattern.matches_with(&entry.name(), options)) {
                        break;
                    }
                }
                Expression::Print(end) => shell.out.raw(format!("{}{end}", entry.shown).as_bytes())?,
            }
        }
        Ok(())
    })
}
