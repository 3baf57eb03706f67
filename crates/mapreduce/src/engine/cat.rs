//! Reads the lines of inputs, as mappers do.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::Path;

use super::input::{Found, find};
use super::line_reader::{LineReader, LineRules};
use super::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::job::Limits;
use crate::logic::options::JobOptions;
use crate::logic::split::{Compression, FileRange};

/// Calls `line` for each line of the inputs, without its line ending. `bytes` selects the lines that begin in this
/// range. The inputs must then be exactly one file, and the range refers to its uncompressed content.
///
/// # Errors
/// Errors of `line`, and errors about the inputs, which `to_error` converts.
pub fn cat<E>(
    inputs: &[String],
    bytes: Option<Range<u64>>,
    to_error: impl Fn(String) -> E,
    line: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    cat_with(inputs, bytes, JobOptions::default(), to_error, line)
}

/// Like [`cat`], with the options of a job.
#[doc(hidden)]
pub fn cat_with<E>(
    inputs: &[String],
    bytes: Option<Range<u64>>,
    options: JobOptions,
    to_error: impl Fn(String) -> E,
    mut line: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let failed = |failure: TaskFailure| to_error(failure.message);
    let mut found = find(inputs, &[]).map_err(&to_error)?;
    let control = Control::default();
    found.check_readable("name the other files").map_err(&to_error)?;
    if bytes.is_some() {
        if found.files.len() != 1 {
            return Err(to_error(format!(
                "a byte range requires exactly one input file, but there are {}",
                found.files.len()
            )));
        }
        found.inspect_objects(0, &control).map_err(failed)?;
    }
    let Found { files, has_new_formats, .. } = found;
    let options = JobOptions { has_new_formats, ..options };
    let rules = LineRules::new(&options, *Limits::RECORD_BYTES.end());
    let bytes = bytes.unwrap_or(0..u64::MAX);
    for file in files {
        let mut range = FileRange::from(file);
        if range.compression == Compression::Plain {
            range.offset = bytes.start;
            range.length = bytes.end.min(range.version.size).saturating_sub(bytes.start);
        }
        if range.length == 0 {
            continue;
        }
        let mut records = LineReader::open(&range, rules, &control).map_err(failed)?;
        records.repeat_header().map_err(failed)?;
        while let Some((at, text)) = records.next().map_err(failed)? {
            if at >= bytes.end {
                break;
            }
            if at >= bytes.start || (at == 0 && options.header) {
                line(text)?;
            }
        }
        if let Some(damage) = records.finish().map_err(failed)? {
            return Err(to_error(damage));
        }
    }
    Ok(())
}

/// Returns the uncompressed bytes of a file.
#[doc(hidden)]
pub fn decompressed(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    let file = File::open(path)?;
    if file.metadata()?.len() == 0 {
        return Ok(Box::new(file));
    }
    Ok(super::decompress::open(&path.to_string_lossy(), Box::new(file))?.1)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn lines(inputs: &[String], bytes: Option<Range<u64>>) -> Result<Vec<String>, String> {
        let mut found = Vec::new();
        cat(
            inputs,
            bytes,
            |text| text,
            |line| {
                found.push(String::from_utf8_lossy(line).into_owned());
                Ok(())
            },
        )?;
        Ok(found)
    }

    #[test]
    fn a_compressed_file_is_recognized_without_its_suffix() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("part-0");
        let file = std::fs::File::create(&path).expect("created");
        let mut compressed = flate2::write::GzEncoder::new(file, flate2::Compression::default());
        compressed.write_all(b"one\ntwo\n").and_then(|()| compressed.finish()).expect("written");
        let inputs = [path.to_str().expect("UTF-8").to_owned()];
        assert_eq!(lines(&inputs, None), Ok(vec!["one".to_owned(), "two".to_owned()]));
    }

    #[test]
    fn a_byte_range_selects_the_lines_that_begin_in_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = b"one\ntwo\nthree";
        let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_string();
        std::fs::write(path("a.txt"), text).expect("written");
        let mut compressed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        compressed.write_all(text).expect("no I/O error in memory");
        std::fs::write(path("b.gz"), compressed.finish().expect("no I/O error in memory")).expect("written");
        std::fs::write(path("c.txt"), "").expect("written");
        for name in ["a.txt", "b.gz"] {
            let input = [path(name)];
            for (bytes, expected) in [
                (0..13, &["one", "two", "three"][..]),
                (0..4, &["one"]),
                (1..5, &["two"]),
                (5..8, &[]),
                (8..9, &["three"]),
                (9..99, &[]),
                (50..99, &[]),
            ] {
                assert_eq!(
                    lines(&input, Some(bytes.clone())).expect("readable"),
                    expected,
                    "{name} {bytes:?}"
                );
            }
        }
        let all = [path("a.txt"), path("*.gz"), path("c.txt")];
        assert_eq!(lines(&all, None).expect("readable").len(), 6);
        let error = lines(&all, Some(0..5)).expect_err("three files");
        assert_eq!(error, "a byte range requires exactly one input file, but there are 3");
        assert!(lines(&[path("d")], None).expect_err("nothing").ends_with("does not exist"));
    }
}
