//! Inputs on this machine: files, directories and patterns.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::fs::{self, DirEntry, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use glob::Pattern;

use super::exclude::{Exclusions, invalid_pattern};
use super::new_formats::is_new;
use super::{Found, OpenInput, WILDCARDS, is_hidden, local_path, unfinished_output, unsupported_format};
use crate::engine::output::{ATTEMPTS, REPLACEMENT, is_part};
use crate::logic::failure::TaskFailure;
use crate::logic::job::SUCCESS;
use crate::logic::split::{Compression, FileRange, FileVersion, Format, InputFile};

/// Why a path cannot be an input. The text follows the path.
#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("does not exist")]
    Missing,
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
    #[error("has a name that is not UTF-8; rename it")]
    NotUtf8,
    #[error("is neither a file nor a directory")]
    Special,
    #[error("is a link to a directory above it")]
    Link,
    #[error("{0}")]
    Format(String),
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::NotFound { Self::Missing } else { Self::Unreadable(error) }
    }
}

/// Adds the files that match an input, sorted by name.
pub(super) fn find(
    input: &str,
    exclusions: &Exclusions,
    any_format: bool,
    output: &str,
    found: &mut Found,
) -> Result<(), TaskFailure> {
    let path = Path::new(input);
    let output = fs::canonicalize(output).ok();
    let mut search =
        Search { exclusions, any_format, output, found, seen: None, root: fs::canonicalize(path).ok() };
    let (base, rest) = split_at_existing(input);
    if !path.exists() && rest.contains(WILDCARDS) {
        return search.add_matches(base, rest);
    }
    let unreadable = |problem| TaskFailure::permanent(format!("the input {} {problem}", path.display()));
    if path.is_dir() {
        let entries = sorted_entries(path).map_err(unreadable)?;
        return search.add_entries(&entries, "");
    }
    let (file, has_new_format) = inspect(path, any_format).map_err(unreadable)?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if exclusions.matches(&name) { Ok(()) } else { found.add(file, has_new_format) }
}

/// Divides an input after its leading directories that exist. Their names are no patterns, even if they look like
/// some, as that of the current directory may.
fn split_at_existing(input: &str) -> (&str, &str) {
    let ends = input.match_indices('/').map(|(at, _)| at + 1);
    input.split_at(ends.take_while(|end| Path::new(&input[..*end]).is_dir()).last().unwrap_or(0))
}

/// Searches an input. Methods return an error only if there are too many files, or unfinished output.
struct Search<'a> {
    exclusions: &'a Exclusions,
    any_format: bool,
    /// The output directory of the job itself, if it exists.
    output: Option<PathBuf>,
    found: &'a mut Found,
    /// The paths that a pattern has found so far. A pattern may match a directory and files in it.
    seen: Option<HashSet<PathBuf>>,
    /// The input without links, unless it is a pattern.
    root: Option<PathBuf>,
}

impl Search<'_> {
    /// Adds the matches of a pattern in the directory `base`, which is empty or ends with a slash.
    fn add_matches(&mut self, base: &str, rest: &str) -> Result<(), TaskFailure> {
        let input = format!("{base}{rest}");
        let escaped = Pattern::escape(base);
        let pattern = format!("{escaped}{rest}");
        let (prefix, recursive) = without_trailing_stars(&pattern);
        let matches = glob::glob(prefix).map_err(|mut error| {
            error.pos = error.pos.saturating_sub(escaped.len() - base.len());
            TaskFailure::permanent(invalid_pattern("the input pattern", &input, &error))
        })?;
        self.seen = Some(HashSet::new());
        let mut has_matches = self.skip_matches_that_are_not_utf8(prefix, base);
        let mut checked = None;
        for path in matches {
            let path = match path {
                Ok(path) if recursive && !path.is_dir() => continue,
                Ok(path) => path,
                Err(error) => {
                    let path = error.path().to_owned();
                    self.skip(&path, io::Error::from(error).into());
                    has_matches = true;
                    continue;
                }
            };
            if matches_hidden(prefix, &path.to_string_lossy()) {
                continue;
            }
            has_matches = true;
            let relative = path.trim_prefix(base).to_string_lossy().into_owned();
            let has_part = path.file_name().is_some_and(|name| is_part(&name.to_string_lossy()));
            if has_part && path.parent() != checked.as_deref() && !self.exclusions.matches(&relative) {
                checked = path.parent().map(Path::to_owned);
                let parent = path.with_file_name(".");
                self.check_is_finished(&sorted_entries(&parent).unwrap_or_default())?;
            }
            self.add(&path, &relative)?;
        }
        if !has_matches {
            return Err(TaskFailure::permanent(format!("no file matches the input {input:?}")));
        }
        Ok(())
    }

    /// Lists the names that match the last part of a pattern, but that the crate `glob` passes over. Returns whether
    /// there are any.
    fn skip_matches_that_are_not_utf8(&mut self, pattern: &str, base: &str) -> bool {
        let (parents, last) = pattern.split_at(pattern.rfind('/').map_or(0, |at| at + 1));
        if !last.contains(WILDCARDS) {
            return false;
        }
        let Ok(parents) = glob::glob(if parents.is_empty() { "." } else { parents }) else { return false };
        let Ok(last) = Pattern::new(last) else { return false };
        let before = self.found.skipped.count;
        for entry in parents.flatten().filter_map(|parent| fs::read_dir(parent).ok()).flatten().flatten() {
            let Err(name) = entry.file_name().into_string() else { continue };
            let path = entry.path();
            let relative = path.trim_prefix(if base.is_empty() { "." } else { base });
            let relative = relative.to_string_lossy();
            let text = if base.is_empty() { relative.clone() } else { path.to_string_lossy() };
            let is_match = last.matches(&name.to_string_lossy()) && !matches_hidden(pattern, &text);
            if is_match && !self.exclusions.matches(&relative) && self.is_first_visit(&path) {
                self.skip(&path, Problem::NotUtf8);
            }
        }
        self.found.skipped.count > before
    }

    /// Fails if these are the entries of a directory in which another job has not completed its output.
    fn check_is_finished(&self, entries: &[DirEntry]) -> Result<(), TaskFailure> {
        let is_of_a_job = |entry: &&DirEntry| {
            let name = entry.file_name();
            name == ATTEMPTS || name.as_encoded_bytes().starts_with(REPLACEMENT.as_bytes())
        };
        let Some(mark) = entries.iter().find(is_of_a_job).map(DirEntry::path) else { return Ok(()) };
        let directory = mark.parent().expect("an entry is in a directory");
        let is_own = |path: &Path| self.output.is_some() && fs::canonicalize(path).ok() == self.output;
        if entries.iter().any(|entry| entry.file_name() == SUCCESS) || is_own(directory) || is_own(&mark) {
            return Ok(());
        }
        Err(TaskFailure::permanent(unfinished_output(&directory.display().to_string())))
    }

    fn add_entries(&mut self, entries: &[DirEntry], directory: &str) -> Result<(), TaskFailure> {
        self.check_is_finished(entries)?;
        for entry in entries {
            let name = entry.file_name();
            let path = entry.path();
            if is_hidden(&name.to_string_lossy()) {
                continue;
            }
            let relative = format!("{directory}/{}", name.to_string_lossy());
            let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
            let target = if is_link && path.is_dir() { fs::canonicalize(&path).ok() } else { None };
            let is_above = |target: &&PathBuf| {
                let mut parents = path.ancestors().skip(1).flat_map(fs::canonicalize);
                parents.any(|parent| parent.starts_with(target))
            };
            match target.as_ref().filter(is_above) {
                None => self.add(&path, &relative)?,
                // The search is already there.
                Some(target) if self.root.as_ref().is_some_and(|root| target.starts_with(root)) => {}
                Some(_) if self.exclusions.matches(&relative) => {}
                Some(_) => self.skip(&path, Problem::Link),
            }
        }
        Ok(())
    }

    /// Adds a file, or all files below a directory. `relative` is its path below the input.
    fn add(&mut self, path: &Path, relative: &str) -> Result<(), TaskFailure> {
        if !self.is_first_visit(path) || self.exclusions.matches(relative) {
            return Ok(());
        }
        if path.is_dir() {
            match sorted_entries(path) {
                Ok(entries) => return self.add_entries(&entries, relative),
                Err(problem) => self.skip(path, problem),
            }
        } else {
            match inspect(path, self.any_format) {
                Ok((file, has_new_format)) => return self.found.add(file, has_new_format),
                Err(problem) => self.skip(path, problem),
            }
        }
        Ok(())
    }

    fn is_first_visit(&mut self, path: &Path) -> bool {
        self.seen.as_mut().is_none_or(|seen| seen.insert(path.to_owned()))
    }

    fn skip(&mut self, path: &Path, problem: Problem) {
        self.found.skipped.add(format!("{} {problem}", path.display()));
    }
}

/// Returns whether a wildcard has matched the leading `.` or `_` of a name: the path then has more such names than the
/// pattern. The crate `glob` has an option for dots, but then it does not find `.a` with the pattern `.*` either.
fn matches_hidden(pattern: &str, path: &str) -> bool {
    let count = |text: &str, first: char, is_special: bool| {
        let hidden = text.split('/').filter(|name| name.starts_with(first) && is_hidden(name));
        hidden.filter(|name| matches!(*name, "." | "..") == is_special).count()
    };
    let mut kinds = ['.', '_'].into_iter().flat_map(|first| [(first, false), (first, true)]);
    kinds.any(|(first, is_special)| count(path, first, is_special) > count(pattern, first, is_special))
}

/// Removes `/**` from the end of a pattern, and returns whether there was one. The crate `glob` would find only
/// directories there, but it should match everything below the directories that match the rest.
fn without_trailing_stars(pattern: &str) -> (&str, bool) {
    let mut rest = pattern.trim_end_matches('/');
    while let Some(prefix) = rest.strip_suffix("/**") {
        rest = prefix;
    }
    match rest {
        "**" => (".", true),
        "" => ("/", true),
        _ if rest == pattern.trim_end_matches('/') => (pattern, false),
        _ => (rest, true),
    }
}

/// Returns what identifies the entry of an input in its directory and, if it is a link, the entry of its target.
pub(super) fn place(input: &str) -> (PathBuf, Option<PathBuf>) {
    let Some(path) = local_path(input).map(Path::new) else { return (input.into(), None) };
    let directory = fs::canonicalize(path.with_file_name(".")).ok();
    let entry =
        directory.zip(path.file_name()).map_or_else(|| path.into(), |(directory, name)| directory.join(name));
    (entry, path.is_symlink().then(|| fs::canonicalize(path).ok()).flatten())
}

/// Returns the entries of a directory, or the problem if it cannot be read.
fn sorted_entries(path: &Path) -> Result<Vec<DirEntry>, Problem> {
    let mut entries = fs::read_dir(path)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(DirEntry::file_name);
    Ok(entries)
}

/// Checks that a file can be read. Returns it and whether its format is new, or the problem if it cannot be an input.
fn inspect(path: &Path, any_format: bool) -> Result<(InputFile, bool), Problem> {
    // Opening a named pipe would wait for a writer.
    if !fs::metadata(path)?.is_file() {
        return Err(Problem::Special);
    }
    let name = path.to_str().ok_or(Problem::NotUtf8)?;
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    let sample = sample(&file, metadata.len())?;
    let format = Format::of(name, &sample).or(any_format.then_some(Format::Plain));
    let format = format.ok_or_else(|| Problem::Format(unsupported_format(&sample)))?;
    let has_new_format = !sample.is_empty() && is_new(format, &sample, file);
    let version = FileVersion { size: metadata.len(), fingerprint: fingerprint(&sample) };
    let file = InputFile { path: name.to_string(), compression: format.compression(), version };
    Ok((file, has_new_format))
}

/// Returns the first and last bytes of a file with this size.
fn sample(file: &File, size: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(size.min(2 * Compression::HEAD)).expect("a small number")];
    let head = bytes.len().min(Compression::HEAD as usize);
    let (head, tail) = bytes.split_at_mut(head);
    file.read_exact_at(head, 0)?;
    file.read_exact_at(tail, size - tail.len() as u64)?;
    Ok(bytes)
}

fn fingerprint(sample: &[u8]) -> u16 {
    // 0 means unknown.
    (crc32fast::hash(sample) as u16).max(1)
}

/// Opens a file one byte before a range, or at its beginning.
pub(super) fn open(range: &FileRange) -> io::Result<OpenInput<'static>> {
    let mut file = Arc::new(File::open(local_path(&range.file).unwrap_or(&range.file))?);
    let path = range.file.clone();
    let version = range.version;
    let mut changes = ChangeDetector { file: file.clone(), path, version, modified: None };
    changes.check()?;
    file.seek(SeekFrom::Start(range.offset.saturating_sub(1)))?;
    let reader: Box<dyn Read + Send> = match range.compression {
        Compression::Plain => Box::new(file),
        _ => Box::new(file.take(range.length)),
    };
    Ok(OpenInput { reader, changes: Some(changes) })
}

/// Notices when an open file is not the one that the job was planned with.
#[derive(Debug)]
pub(crate) struct ChangeDetector {
    file: Arc<File>,
    path: String,
    version: FileVersion,
    /// The modification time at the last check.
    modified: Option<SystemTime>,
}

impl ChangeDetector {
    /// Returns an error if the content that the job was planned with has changed. Appending to a file, such as a log,
    /// is not an error: the job reads the lines that existed when it was planned.
    pub(crate) fn check(&mut self) -> io::Result<()> {
        let metadata = self.file.metadata()?;
        let expected = self.version;
        let modified = Some(metadata.modified()?);
        if modified == self.modified {
            return Ok(());
        }
        let may_be_equal = match metadata.len().cmp(&expected.size) {
            Ordering::Less => false,
            Ordering::Equal => self.modified.is_none(),
            Ordering::Greater => true,
        };
        if !may_be_equal
            || ![0, fingerprint(&sample(&self.file, expected.size)?)].contains(&expected.fingerprint)
        {
            return Err(io::Error::other(TaskFailure::permanent(format!(
                "{} changed during the job; run the job again, and do not change its inputs while it runs",
                self.path
            ))));
        }
        self.modified = modified;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::input::UNSUPPORTED_FORMAT;
    use crate::engine::input::find;
    use crate::logic::problems::FileProblems;

    fn tree() -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(dir.path().join("d/deep")).expect("created");
        for name in ["b.txt", "a.txt", "c.log", "d/deep/e.txt", "d/.hidden", "d/_SUCCESS", "d/f"] {
            fs::write(dir.path().join(name), name).expect("written");
        }
        dir
    }

    fn names(dir: &Path, inputs: &[&str]) -> Result<Vec<String>, String> {
        let root = dir.to_str().expect("UTF-8");
        let inputs: Vec<String> = inputs.iter().map(|input| format!("{root}/{input}")).collect();
        let found = find(&inputs, &[]).map_err(|error| error.replace(root, ""))?;
        assert_eq!(found.skipped, FileProblems::default());
        Ok(found.files.into_iter().map(|file| file.path[root.len() + 1..].to_string()).collect())
    }

    #[test]
    fn files_directories_and_patterns_are_found_in_order() {
        let dir = tree();
        assert_eq!(names(dir.path(), &["*.txt"]).expect("found"), ["a.txt", "b.txt"]);
        assert_eq!(names(dir.path(), &["d", "a.txt"]).expect("found"), ["d/deep/e.txt", "d/f", "a.txt"]);
        assert_eq!(names(dir.path(), &["**/e.txt"]).expect("found"), ["d/deep/e.txt"]);
        fs::write(dir.path().join("odd[1].txt"), "x").expect("written");
        assert_eq!(
            names(dir.path(), &["odd[1].txt"]).expect("found"),
            ["odd[1].txt"],
            "an existing name is not a pattern"
        );
    }

    #[test]
    fn a_pattern_finds_each_file_once() {
        let dir = tree();
        fs::create_dir_all(dir.path().join("d/deep/deeper")).expect("created");
        fs::write(dir.path().join("d/deep/deeper/g"), "g").expect("written");
        let all = ["d/deep/deeper/g", "d/deep/e.txt", "d/f"];
        for pattern in ["d/**", "d/**/", "d/**/**", "?/**", "d/[df]*"] {
            assert_eq!(names(dir.path(), &[pattern]).expect("found"), all, "{pattern}");
        }
        assert_eq!(names(dir.path(), &["d/**/*"]).expect("found"), all);
        assert_eq!(
            names(dir.path(), &["d/f", "d/**"]).expect("found").len(),
            4,
            "only duplicates within an input are removed"
        );
        assert_eq!(names(dir.path(), &["*.txt/**"]), Err("no file matches the input \"/*.txt/**\"".into()));
    }

    #[test]
    fn wildcards_do_not_match_a_leading_dot() {
        let dir = tree();
        fs::create_dir_all(dir.path().join(".git")).expect("created");
        fs::write(dir.path().join(".git/f"), "f").expect("written");
        assert_eq!(names(dir.path(), &["d/*[nf]"]).expect("found"), ["d/f"]);
        assert_eq!(names(dir.path(), &["**/f"]).expect("found"), ["d/f"]);
        assert_eq!(names(dir.path(), &["d/.*"]).expect("found"), ["d/.hidden"], "not `d/.` and `d/..`");
        assert_eq!(names(dir.path(), &[".git/*"]).expect("found"), [".git/f"]);
        assert_eq!(names(dir.path(), &["d/*en"]), Err("no file matches the input \"/d/*en\"".into()));
    }

    #[test]
    fn partitions_and_linked_directories_are_read_and_each_file_only_once() {
        use std::os::unix::fs::symlink;
        let dir = tree();
        let path = |name: &str| dir.path().join(name);
        for directory in ["d/_year=2020", "other"] {
            fs::create_dir(path(directory)).expect("created");
            fs::write(path(directory).join("p"), "p").expect("written");
        }
        for (target, link) in [
            ("f", "d/current"),
            ("../other", "d/linked"),
            ("deep", "d/same"),
            (".", "d/self"),
            ("../d", "other/back"),
            ("../c.log", "d/x"),
            ("../c.log", "d/y"),
        ] {
            symlink(target, path(link)).expect("linked");
        }
        let inputs = ["d", "d/f", "d/../d/f", "other/p"].map(|input| path(input).display().to_string());
        let mut found = find(&inputs, &[]).expect("found");
        found.remove_repeated();
        let names: Vec<&str> = found.files.iter().map(|file| &file.path[inputs[0].len()..]).collect();
        assert_eq!(names, ["/_year=2020/p", "/deep/e.txt", "/f", "/linked/p", "/x", "/y"]);
        assert_eq!(found.skipped.count, 0);
        assert_eq!(self::names(dir.path(), &["d/*2020"]).expect("found"), ["d/_year=2020/p"]);
    }

    #[test]
    fn a_named_input_must_be_readable() {
        let dir = tree();
        let error = |input: &str| names(dir.path(), &["a.txt", input]).expect_err(input);
        assert_eq!(error("nothing.txt"), "the input /nothing.txt does not exist");
        assert_eq!(error("*.pdf"), "no file matches the input \"/*.pdf\"");
        assert!(error("[.txt").contains("is invalid at character"));
        let mut tar = vec![0; 1024];
        tar[257..262].copy_from_slice(b"ustar");
        for (name, bytes) in [
            ("tar", &tar[..]),
            ("zip", b"PK\x03\x04..."),
            ("old.lz4", b"text"),
            ("x.tgz", b""),
            ("y.tar.gz", b""),
        ] {
            fs::write(dir.path().join(name), bytes).expect("written");
            assert_eq!(error(name), format!("the input /{name} {UNSUPPORTED_FORMAT}"));
        }
        let fifo = std::process::Command::new("mkfifo").arg(dir.path().join("fifo")).status();
        assert!(fifo.expect("mkfifo runs").success());
        assert_eq!(error("fifo"), "the input /fifo is neither a file nor a directory");
    }

    #[test]
    fn unreadable_files_in_directories_and_matches_are_listed() {
        use std::os::unix::ffi::OsStringExt;
        use std::os::unix::fs::symlink;
        let dir = tree();
        let path = |name: &str| dir.path().join("d").join(name);
        fs::write(path("old.lz4"), "text").expect("written");
        symlink("nowhere", path("dangling")).expect("linked");
        symlink("..", path("link")).expect("linked");
        fs::write(path("").join(std::ffi::OsString::from_vec(b"latin-\xe9".into())), "x").expect("written");
        assert!(std::process::Command::new("mkfifo").arg(path("pipe")).status().expect("it runs").success());
        let root = dir.path().to_str().expect("UTF-8");
        let found = |input: &str, exclude: &[&str]| {
            let exclude: Vec<String> = exclude.iter().map(ToString::to_string).collect();
            find(&[format!("{root}/{input}")], &exclude).map_err(|error| error.replace(root, ""))
        };
        let expected = [
            "/d/dangling does not exist",
            "/d/latin-\u{fffd} has a name that is not UTF-8; rename it",
            "/d/link is a link to a directory above it",
            &format!("/d/old.lz4 {UNSUPPORTED_FORMAT}"),
            "/d/pipe is neither a file nor a directory",
        ];
        for input in ["d", "?", "d/**"] {
            let found = found(input, &[]).expect("the other files are readable");
            assert_eq!(found.files.len(), 2, "{input}");
            let listed: Vec<String> = found.skipped.first.iter().map(|text| text.replace(root, "")).collect();
            assert_eq!((found.skipped.count, listed), (5, expected.map(ToString::to_string).to_vec()));
        }
        let found_without = found("d", &["*[!f]"]).expect("f is left");
        assert_eq!((found_without.files.len(), found_without.skipped.count), (1, 0));
        assert_eq!(found("d", &["*"]).expect_err("nothing"), "no input file is left; check --exclude");
        let error = found("d/*.lz4", &[]).expect_err("nothing is readable");
        assert_eq!(error, format!("no input file can be read: /d/old.lz4 {UNSUPPORTED_FORMAT}"));
    }

    /// Opens a file, and checks it after a change.
    fn check_changed(is_open: bool, change: impl FnOnce(&Path)) -> Result<(), String> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let text = "a line of text\n".repeat(1000);
        fs::write(&path, &text).expect("written");
        // The clock of file systems may be coarse.
        let time = SystemTime::now() - std::time::Duration::from_secs(10);
        File::options().append(true).open(&path).and_then(|file| file.set_modified(time)).expect("set");
        let range = inspect(&path, false).expect("readable").0.into();
        let opened = is_open.then(|| open(&range).expect("unchanged"));
        change(&path);
        let opened = opened.map_or_else(|| open(&range), Ok);
        let checked = opened.and_then(|opened| opened.changes.expect("a file has a detector").check());
        checked.map_err(|error| error.to_string())
    }

    #[test]
    fn changed_files_are_noticed_but_appended_lines_are_allowed() {
        use std::io::Write;
        let text = |line: &str| line.repeat(1000);
        for is_open in [false, true] {
            let unchanged = |result: Result<(), String>| assert_eq!(result, Ok(()), "{is_open}");
            unchanged(check_changed(is_open, |_| ()));
            unchanged(check_changed(is_open, |path| {
                let mut file = File::options().append(true).open(path).expect("open");
                file.write_all(b"another line\n").expect("written");
            }));
            let changed = |change: &dyn Fn(&Path)| {
                let error = check_changed(is_open, change).expect_err("it has changed");
                assert!(error.contains("log changed during the job"), "{error}");
            };
            changed(&|path| fs::write(path, "short").expect("written"));
            changed(&|path| fs::write(path, text("other lines and more\n")).expect("written"));
        }
        let replace = |path: &Path| {
            fs::write(path.with_extension("new"), text("A LINE OF TEXT\n")).expect("written");
            fs::rename(path.with_extension("new"), path).expect("renamed");
        };
        assert!(check_changed(false, replace).is_err());
        assert_eq!(check_changed(true, replace), Ok(()), "the old file is still open");
        // A change in the middle can be noticed only while the file is open.
        let middle = |path: &Path| {
            let file = File::options().write(true).open(path).expect("open");
            file.write_all_at(b"A LINE", 7500).expect("written");
        };
        assert!(check_changed(true, middle).is_err());
        assert_eq!(check_changed(false, middle), Ok(()));
    }
}
