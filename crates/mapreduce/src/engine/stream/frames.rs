//! The input of a mapper that reads all files of its task, and needs to know the file of each line.
//!
//! ```text
//! frame   length of the path | space | length of the lines | LF | path | lines, each followed by LF
//! ```
//!
//! Lengths are decimal numbers of bytes. If the input has a name, a zero byte and the name follow the path.
//!
//! For `map_file`, the frames have the uncompressed bytes of whole files, and an empty frame ends each. The module
//! `python` describes the frames of tables and of reducers. Commands find the kind of their frames in [`VARIABLE`].
//!
//! In a job that 0.8.0 has planned, a range of a CSV file consists of up to three sequences of bytes:
//!
//! 1. JSON with the range's first `line` and the `malformed` rows of the file, or `null` for a whole file.
//! 2. The head of the file, unless the range begins at line 1.
//! 3. The bytes of the range.

use std::io::{self, Read, Write};

use crate::engine::decompress;
use crate::engine::input::{self, OpenInput};
use crate::engine::line_reader::{LineReader, cannot_read};
use crate::engine::table::by_lines;
use crate::engine::task::{Control, RunningTask};
use crate::logic::options::JobOptions;
use crate::logic::split::FileRange;

pub(super) const VARIABLE: &str = "quorate_framed_input";
/// A frame ends with the line that reaches this size, in bytes.
const FRAME_BYTES: usize = 64 << 10;

/// Returns the value of [`VARIABLE`].
pub(super) fn content(options: &JobOptions) -> &'static str {
    match (options.whole_bytes, &options.csv_split) {
        _ if options.python.is_some() => "objects",
        (true, Some(_)) => "parts",
        (true, None) => "bytes",
        (false, _) => "1",
    }
}

/// Returns how the frames of a file name it.
pub(crate) fn source(file: &str, options: &JobOptions) -> String {
    let path = input::absolute(file);
    match options.python.as_ref().and_then(|python| input::names::of_file(&python.named_inputs, file)) {
        Some(name) => format!("{path}\0{name}"),
        None => path,
    }
}

/// Writes the lines of a file or a part of it.
pub(super) fn write(
    range: &FileRange,
    records: &mut LineReader<'_>,
    options: &JobOptions,
    to: &mut dyn Write,
) -> io::Result<()> {
    let source = source(&range.file, options);
    let checks_quotes = by_lines::is_checked(options, &range.file, "csv");
    let mut lines = Vec::new();
    loop {
        while lines.len() < FRAME_BYTES
            && let Some((offset, line)) = records.next().map_err(io::Error::other)?
        {
            if checks_quotes && by_lines::opens_quote(line) {
                return Err(io::Error::other(records.failure_at(offset, by_lines::OPEN_QUOTE)));
            }
            lines.extend_from_slice(line);
            lines.push(b'\n');
        }
        if !lines.is_empty() {
            write_frame(&source, &[&lines], to)?;
        }
        if lines.len() < FRAME_BYTES {
            return Ok(());
        }
        lines.clear();
    }
}

/// Writes a frame whose content is these pieces.
pub(crate) fn write_frame(source: &str, pieces: &[&[u8]], to: &mut dyn Write) -> io::Result<()> {
    let length: usize = pieces.iter().map(|piece| piece.len()).sum();
    write!(to, "{} {length}\n{source}", source.len())?;
    pieces.iter().try_for_each(|piece| to.write_all(piece))
}

/// Writes a whole file or a part of a CSV file, and returns its uncompressed length. An error of the input contains a
/// [`TaskFailure`](crate::logic::failure::TaskFailure).
pub(crate) fn write_file(range: &FileRange, task: &RunningTask<'_>, to: &mut dyn Write) -> io::Result<u64> {
    let control = task.control;
    let path = source(&range.file, &task.options);
    if let Some(split) = &task.options.csv_split {
        let division = split.files.get(&range.file);
        let description = division.map(|division| {
            let start = division.starts.iter().find(|(offset, _)| *offset == range.offset);
            serde_json::json!({"line": start.map_or(1, |(_, line)| *line), "malformed": division.malformed})
        });
        write_frame(&path, &[description.unwrap_or_default().to_string().as_bytes()], to)?;
        write_frame(&path, &[], to)?;
        if let Some(division) = division.filter(|_| range.offset > 0) {
            let head = FileRange { offset: 0, length: division.head_bytes, ..range.clone() };
            write_bytes(&head, &path, control, &|_| (), to)?;
        }
    }
    let done_before = control.progress().bytes;
    write_bytes(
        range,
        &path,
        control,
        &|written| control.set_done(done_before + written.min(range.length)),
        to,
    )
}

fn write_bytes(
    range: &FileRange,
    path: &str,
    control: &Control,
    on_progress: &dyn Fn(u64),
    to: &mut dyn Write,
) -> io::Result<u64> {
    let unreadable =
        |read: u64, error| io::Error::other(cannot_read(&range.file, range.offset + read, &error));
    let mut written = 0;
    if range.length > 0 {
        let OpenInput { mut reader, changes } = input::open(range, control)
            .map_err(|error| io::Error::other(cannot_read(&range.file, 0, &error).of_this_worker()))?;
        let mut content = if range.offset == 0 {
            let content = decompress::open_any(&range.file, Box::new(reader.take(range.length)));
            content.map_err(|error| unreadable(0, error))?
        } else {
            // The reader begins one byte before the range.
            reader.read_exact(&mut [0]).map_err(|error| unreadable(0, error))?;
            Box::new(reader.take(range.length))
        };
        let mut frame = Vec::with_capacity(FRAME_BYTES);
        loop {
            frame.clear();
            let read = (&mut content).take(FRAME_BYTES as u64).read_to_end(&mut frame);
            if read.map_err(|error| unreadable(written, error))? == 0 {
                break;
            }
            write_frame(path, &[&frame], to)?;
            written += frame.len() as u64;
            control.step();
            on_progress(written);
        }
        if let Some(mut changes) = changes {
            changes.check().map_err(|error| unreadable(written, error))?;
        }
    }
    write_frame(path, &[], to)?;
    Ok(written)
}
