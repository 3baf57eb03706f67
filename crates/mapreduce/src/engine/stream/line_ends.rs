//! Line ends and byte order marks in the output of commands.

use std::io::{self, Read};

use crate::logic::text::UTF8_MARK;

/// Returns a line that becomes a pair without what is not part of it: the CR of a CRLF, and a byte order mark before
/// the first line.
#[inline]
pub(super) fn trim(line: &[u8], is_first: bool) -> &[u8] {
    let line = if is_first { line.trim_prefix(UTF8_MARK) } else { line };
    line.trim_suffix(b"\r")
}

/// The output of a command. If a CR ends lines, CR and CRLF are replaced by LF.
pub(super) struct LineEnds<R> {
    from: R,
    cr_ends_lines: bool,
    /// Whether the last byte was a CR. Its LF may come with the next read.
    is_after_cr: bool,
}

impl<R> LineEnds<R> {
    pub(super) fn new(from: R, cr_ends_lines: bool) -> Self {
        Self { from, cr_ends_lines, is_after_cr: false }
    }
}

impl<R: Read> Read for LineEnds<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.from.read(buffer)?;
            let has_cr = || self.is_after_cr || memchr::memchr(b'\r', &buffer[..read]).is_some();
            if read == 0 || !self.cr_ends_lines || !has_cr() {
                return Ok(read);
            }
            let mut kept = 0;
            for at in 0..read {
                let byte = buffer[at];
                let is_after_cr = std::mem::replace(&mut self.is_after_cr, byte == b'\r');
                if !(is_after_cr && byte == b'\n') {
                    buffer[kept] = if byte == b'\r' { b'\n' } else { byte };
                    kept += 1;
                }
            }
            // 0 would mean the end.
            if kept > 0 {
                return Ok(kept);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crlf_is_one_line_end_even_if_it_comes_in_two_reads() {
        let output = b"a\r".chain(&b"\n"[..]).chain(&b"\nb\r\rc\r"[..]).chain(&b"\nd"[..]);
        let text = io::read_to_string(LineEnds::new(output, true)).expect("no I/O error in memory");
        assert_eq!(text, "a\n\nb\n\nc\nd");
    }
}
