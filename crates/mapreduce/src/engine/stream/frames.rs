//! The input of a mapper that reads all files of its task, and needs to know the file of each line.
//!
//! ```text
//! frame   length of the path | space | length of the lines | LF | path | lines, each followed by LF
//! ```
//!
//! Lengths are decimal numbers of bytes. The mapper finds [`VARIABLE`] in its environment. Workers of earlier releases
//! do not set it: they start a mapper for each file, and send plain lines.
//!
//! If the variable is `bytes`, the frames have the uncompressed bytes of whole files, and an empty frame ends each.

use std::io::{self, Read, Write};

use crate::engine::decompress;
use crate::engine::input::{self, OpenInput};
use crate::engine::line_reader::{LineReader, cannot_read};
use crate::engine::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::split::FileRange;

pub(super) const VARIABLE: &str = "quorate_framed_input";
/// A frame ends with the line that reaches this size, in bytes.
const FRAME_BYTES: usize = 32 << 10;

/// Writes the lines of a file or a part of it.
pub(super) fn write(range: &FileRange, records: &mut LineReader<'_>, to: &mut dyn Write) -> io::Result<()> {
    let path = input::absolute(&range.file);
    let mut lines = Vec::new();
    loop {
        while lines.len() < FRAME_BYTES
            && let Some((_, line)) = records.next().map_err(io::Error::other)?
        {
            lines.extend_from_slice(line);
            lines.push(b'\n');
        }
        if !lines.is_empty() {
            records.doubt_records(&lines);
            write_frame(&path, &lines, to)?;
        }
        if lines.len() < FRAME_BYTES {
            return Ok(());
        }
        lines.clear();
    }
}

fn write_frame(path: &str, data: &[u8], to: &mut dyn Write) -> io::Result<()> {
    write!(to, "{} {}\n{path}", path.len(), data.len())?;
    to.write_all(data)
}

/// Writes the bytes of a whole file, and returns their number. An error of the input contains a [`TaskFailure`].
pub(crate) fn write_file(range: &FileRange, control: &Control, to: &mut dyn Write) -> io::Result<u64> {
    let path = input::absolute(&range.file);
    let unreadable = |offset, error| io::Error::other(cannot_read(&range.file, offset, &error));
    let done_before = control.progress().bytes;
    let mut written = 0;
    if range.length > 0 {
        // Another worker may have the file.
        let OpenInput { reader, changes } = input::open(range, control).map_err(|error| {
            io::Error::other(TaskFailure::machine(cannot_read(&range.file, 0, &error).message))
        })?;
        let content = decompress::open_any(&range.file, Box::new(reader.take(range.length)));
        let mut content = content.map_err(|error| unreadable(0, error))?;
        let mut frame = Vec::with_capacity(FRAME_BYTES);
        loop {
            frame.clear();
            let read = (&mut content).take(FRAME_BYTES as u64).read_to_end(&mut frame);
            if read.map_err(|error| unreadable(written, error))? == 0 {
                break;
            }
            write_frame(&path, &frame, to)?;
            written += frame.len() as u64;
            control.step();
            control.set_done(done_before + written.min(range.length));
        }
        if let Some(mut changes) = changes {
            changes.check().map_err(|error| unreadable(written, error))?;
        }
    }
    write_frame(&path, &[], to)?;
    Ok(written)
}
