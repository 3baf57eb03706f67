//! The mappers, reducers and jobs that come with Quorate.

use std::collections::BTreeSet;

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

use super::function::{Emit, FunctionResult, Functions, Mapper, Record, Reducer, Values, number};
use super::line_reader::Content;
use crate::logic::job::{Function, Job};
use crate::logic::partition::Partitioning;
use quorate_logic::kv::quoted;

/// The names that [`job`] accepts.
pub const APPLICATIONS: [&str; 4] = ["wc", "indexer", "grep", "sort"];

/// Returns a job that comes with Quorate: `wc` counts words, `indexer` lists the files that contain each word,
/// `grep PATTERN` finds lines that match a regular expression, `sort` sorts lines by their bytes.
///
/// # Errors
/// If the name is unknown or the arguments are invalid. The message is for the user.
pub fn job(name: &str, args: &[String], inputs: Vec<String>, output: &str) -> Result<Job, String> {
    let mapper = Function::builtin(name, args.to_vec());
    let builtin = |name: &str| Function::builtin(name, Vec::new());
    let new_job = |reducer: Function| Job::new(name, inputs, mapper, reducer, output);
    match name {
        "grep" => {
            Grep::new(args)?;
            let partitioning = Partitioning::Fields { separator: 0, first: 1 };
            Ok(Job { partitioning, ..new_job(builtin("values")) })
        }
        _ if !APPLICATIONS.contains(&name) => {
            Err(format!("unknown job {name:?}; the available jobs are {}", APPLICATIONS.join(", ")))
        }
        _ if !args.is_empty() => Err(format!(
            "{name} takes no arguments, but got {}; to read several files, repeat --input, or quote their pattern",
            args.join(" ")
        )),
        "wc" => Ok(Job { combiner: Some(builtin("sum")), ..new_job(builtin("sum")) }),
        "indexer" => Ok(new_job(builtin("indexer"))),
        _ => Ok(Job { partitioning: Partitioning::Range, ..new_job(builtin("pairs")) }),
    }
}

/// Wraps the constructor of a function that takes no arguments.
fn without_arguments<F>(
    make: impl Fn() -> F + Send + Sync,
) -> impl Fn(&[String]) -> Result<F, String> + Send + Sync {
    move |args| match args {
        [] => Ok(make()),
        _ => Err(format!("the function takes no arguments, but got {}", args.join(" "))),
    }
}

pub(super) fn register(functions: &mut Functions) {
    functions.mapper("wc", without_arguments(|| WordCount));
    functions.mapper("indexer", without_arguments(Indexer::default));
    functions.mapper("sort", without_arguments(|| Lines));
    functions.mapper("grep", |args: &[String]| Grep::new(args));
    functions.reducer("sum", without_arguments(|| Sum));
    functions.reducer("indexer", without_arguments(|| IndexerReducer));
    functions.reducer("values", without_arguments(|| ValuesReducer));
    functions.reducer("pairs", without_arguments(|| Pairs));
}

/// Returns what a mapper needs of its lines.
pub(super) fn content(mapper: &str, args: &[String]) -> Content {
    match mapper {
        "grep" if args.iter().all(|pattern| pattern.is_ascii()) => Content::Ascii,
        "wc" | "indexer" | "grep" => Content::Utf8,
        _ => Content::Bytes,
    }
}

/// Calls `each` for each word, which is a maximal sequence of letters with their combining marks. Bytes that are not
/// valid UTF-8 are not letters.
#[inline]
fn words<'a>(line: &'a [u8], mut each: impl FnMut(&'a [u8])) {
    let mut at = 0;
    while at < line.len() {
        let start = at;
        while let Some(length) = letter(line, start, at) {
            at += length;
        }
        if at > start {
            each(&line[start..at]);
        }
        at += 1;
    }
}

/// Returns the length of the character at `at` if it belongs to the word that begins at `start`.
#[inline]
fn letter(line: &[u8], start: usize, at: usize) -> Option<usize> {
    let first = *line.get(at)?;
    if first < 0x80 { first.is_ascii_alphabetic().then_some(1) } else { non_ascii_letter(line, start, at) }
}

#[cold]
fn non_ascii_letter(line: &[u8], start: usize, at: usize) -> Option<usize> {
    let chunk = line[at..line.len().min(at + 4)].utf8_chunks().next()?;
    let character = chunk.valid().chars().next()?;
    let is_mark = || character.general_category_group() == GeneralCategoryGroup::Mark;
    (character.is_alphabetic() || (at > start && is_mark())).then_some(character.len_utf8())
}

/// Emits each word with the number 1.
struct WordCount;

impl Mapper for WordCount {
    fn map(&mut self, record: &Record<'_>, out: &mut dyn Emit) -> FunctionResult {
        words(record.line, |word| out.emit_number(word, 1));
        Ok(())
    }
}

/// Emits the sum of the values, which must be numbers.
struct Sum;

impl Reducer for Sum {
    fn reduce(&mut self, key: &[u8], values: &mut dyn Values, out: &mut dyn Emit) -> FunctionResult {
        let mut sum = 0u64;
        while let Some(value) = values.next() {
            let number = number(value).ok_or_else(|| format!("{} is not a number", quoted(value)))?;
            sum = sum.saturating_add(number);
        }
        out.emit_number(key, sum);
        Ok(())
    }

    fn fold(&self) -> Option<fn(u64, u64) -> u64> {
        Some(u64::saturating_add)
    }
}

/// Emits each word of a split once, with the path of the file. When too many words have been seen, it forgets them and
/// may emit duplicates, which the reducer removes.
#[derive(Default)]
struct Indexer {
    seen: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

/// The approximate memory limit of [`Indexer::seen`], in bytes.
const MAX_SEEN_BYTES: usize = 16 << 20;

impl Mapper for Indexer {
    fn map(&mut self, record: &Record<'_>, out: &mut dyn Emit) -> FunctionResult {
        words(record.line, |word| {
            if self.seen.contains(word) {
                return;
            }
            out.emit(word, record.file.as_bytes());
            if self.bytes > MAX_SEEN_BYTES {
                self.seen.clear();
                self.bytes = 0;
            }
            self.bytes += word.len() + 64;
            self.seen.insert(word.into());
        });
        Ok(())
    }
}

/// Writes the number of files that contain a word, and their names.
struct IndexerReducer;

impl Reducer for IndexerReducer {
    fn reduce(&mut self, key: &[u8], values: &mut dyn Values, out: &mut dyn Emit) -> FunctionResult {
        let mut files: BTreeSet<Box<[u8]>> = BTreeSet::new();
        while let Some(file) = values.next() {
            if !files.contains(file) {
                files.insert(file.into());
            }
        }
        let mut line = format!("{} ", files.len()).into_bytes();
        for (number, file) in files.iter().enumerate() {
            if number > 0 {
                line.push(b',');
            }
            line.extend_from_slice(file);
        }
        out.emit(key, &line);
        Ok(())
    }
}

/// Emits each line as a key without a value.
struct Lines;

impl Mapper for Lines {
    fn map(&mut self, record: &Record<'_>, out: &mut dyn Emit) -> FunctionResult {
        out.emit(record.line, b"");
        Ok(())
    }
}

/// Emits the lines that match, with the key path, zero byte, offset. It keeps them in the order of the file.
struct Grep {
    pattern: regex::bytes::Regex,
    key: Vec<u8>,
}

impl Grep {
    fn new(args: &[String]) -> Result<Self, String> {
        let [pattern] = args else {
            return Err("grep needs exactly one argument, a regular expression".into());
        };
        let pattern = regex::bytes::Regex::new(pattern).map_err(|error| error.to_string())?;
        Ok(Self { pattern, key: Vec::new() })
    }
}

impl Mapper for Grep {
    fn map(&mut self, record: &Record<'_>, out: &mut dyn Emit) -> FunctionResult {
        if self.pattern.is_match(record.line) {
            self.key.clear();
            self.key.extend_from_slice(record.file.as_bytes());
            self.key.push(0);
            self.key.extend_from_slice(&record.offset.to_be_bytes());
            out.emit(&self.key, record.line);
        }
        Ok(())
    }
}

/// Writes the values without the keys.
struct ValuesReducer;

impl Reducer for ValuesReducer {
    fn reduce(&mut self, _key: &[u8], values: &mut dyn Values, out: &mut dyn Emit) -> FunctionResult {
        while let Some(value) = values.next() {
            out.emit(value, b"");
        }
        Ok(())
    }
}

/// Writes every pair unchanged.
struct Pairs;

impl Reducer for Pairs {
    fn reduce(&mut self, key: &[u8], values: &mut dyn Values, out: &mut dyn Emit) -> FunctionResult {
        while let Some(value) = values.next() {
            out.emit(key, value);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words_of(line: &[u8]) -> Vec<String> {
        let mut found = Vec::new();
        words(line, |word| found.push(String::from_utf8(word.to_vec()).expect("letters are UTF-8")));
        found
    }

    #[test]
    fn words_are_maximal_sequences_of_letters() {
        assert_eq!(words_of(b"It's 4 o'clock, Ann--go!"), ["It", "s", "o", "clock", "Ann", "go"]);
        assert_eq!(
            words_of("Çà et là: naïve 日本語。x".as_bytes()),
            ["Çà", "et", "là", "naïve", "日本語", "x"]
        );
        assert_eq!(words_of(b"a\xffb\xc3 c\xe6\x97"), ["a", "b", "c"], "invalid UTF-8 separates words");
        assert_eq!(words_of(b""), Vec::<String>::new());
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        let refused = |name: &str, args: &[&str]| {
            let args: Vec<String> = args.iter().map(ToString::to_string).collect();
            job(name, &args, vec!["in".into()], "out").expect_err(name)
        };
        assert_eq!(refused("cw", &[]), "unknown job \"cw\"; the available jobs are wc, indexer, grep, sort");
        let text =
            "wc takes no arguments, but got x; to read several files, repeat --input, or quote their pattern";
        assert_eq!(refused("wc", &["x"]), text);
        assert!(refused("grep", &[]).contains("exactly one argument"));
        assert!(refused("grep", &["("]).contains("unclosed group"));
    }
}
