//! The input of a mapper that reads all files of its task, and needs to know the file of each line.
//!
//! ```text
//! frame   length of the path | space | length of the lines | LF | path | lines, each followed by LF
//! ```
//!
//! Lengths are decimal numbers of bytes. The mapper finds [`VARIABLE`] in its environment. Workers of earlier releases
//! do not set it: they start a mapper for each file, and send plain lines.

use std::io::{self, Write};

use crate::engine::input;
use crate::engine::line_reader::LineReader;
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
            write!(to, "{} {}\n{path}", path.len(), lines.len())?;
            to.write_all(&lines)?;
        }
        if lines.len() < FRAME_BYTES {
            return Ok(());
        }
        lines.clear();
    }
}
