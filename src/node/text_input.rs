//! Reads text as people save it: UTF-8 or UTF-16, with or without a byte order mark, and with any line ends.
//!
//! Other encodings cannot be told apart, so they are reported with their line instead of being guessed.

use std::io::{self, Read};
use std::ops::Range;

use crate::logic::mapreduce::text::Encoding;

/// The longest line, in bytes of UTF-8 or units of UTF-16.
pub(crate) const MAX_LINE: usize = 64 << 20;

/// The size of one read.
const READ_BYTES: usize = 64 << 10;

/// Why text cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TextError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("line {number}: {cause}")]
    Line { number: usize, cause: String },
}

/// A line without its end.
#[derive(Debug, Default)]
pub(crate) struct Line {
    /// Counted from 1.
    pub(crate) number: usize,
    pub(crate) text: String,
    /// Whether a carriage return alone has ended it.
    pub(crate) ends_with_cr: bool,
}

/// The lines of a text. They continue after one that cannot be decoded, and end after any other error.
pub(crate) struct Lines<R> {
    input: R,
    /// What was read of the input. The next line begins at `start`.
    buffer: Vec<u8>,
    start: usize,
    /// Whether the input ends with the buffer.
    is_last: bool,
    /// `None` after the end.
    encoding: Option<Encoding>,
    number: usize,
}

/// Returns a whole text with line feeds as line ends.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, TextError> {
    Lines::new(bytes)?.map(|line| Ok(line?.text + "\n")).collect()
}

impl<R: Read> Lines<R> {
    /// Waits for the first bytes, which show the encoding.
    pub(crate) fn new(mut input: R) -> Result<Self, TextError> {
        let mut buffer = Vec::new();
        input.by_ref().take(4).read_to_end(&mut buffer)?;
        let encoding = match (Encoding::of_mark(&buffer), &buffer[..]) {
            (Some((Encoding::Utf32Le | Encoding::Utf32Be, _)), _) => {
                let cause = "the text is in UTF-32; save it as UTF-8".to_owned();
                return Err(TextError::Line { number: 1, cause });
            }
            (Some((encoding, _)), _) => encoding,
            // Without a byte order mark, UTF-16 shows by the zeros in its first characters, which are ASCII.
            (None, [1..=255, 0, 1..=255, 0]) => Encoding::Utf16Le,
            (None, [0, 1..=255, 0, 1..=255]) => Encoding::Utf16Be,
            (None, _) => Encoding::Utf8,
        };
        Ok(Lines { input, buffer, start: 0, is_last: false, encoding: Some(encoding), number: 0 })
    }

    fn problem(&self, cause: impl Into<String>) -> TextError {
        TextError::Line { number: self.number, cause: cause.into() }
    }

    /// Drops the lines that were returned, and waits for more bytes.
    fn read_more(&mut self) -> io::Result<()> {
        self.buffer.drain(..std::mem::take(&mut self.start));
        let filled = self.buffer.len();
        self.buffer.resize(filled + READ_BYTES, 0);
        let read = loop {
            match self.input.read(&mut self.buffer[filled..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read?,
            }
        };
        self.buffer.truncate(filled + read);
        self.is_last = read == 0;
        Ok(())
    }

    /// Reads up to the end of the next line, and returns that end, counted from `start`. It is empty if the text ends
    /// without one.
    fn find_line_end(&mut self, encoding: Encoding) -> Result<Range<usize>, TextError> {
        let mut from = 0;
        loop {
            let rest = &self.buffer[self.start..];
            let found = encoding.find_line_end(rest, from, true, self.is_last);
            let (Ok(Range { start: length, .. }) | Err(length)) = found;
            if length / encoding.width() >= MAX_LINE {
                return Err(self.problem(format!("longer than {MAX_LINE} bytes")));
            }
            match found {
                Ok(end) => return Ok(end),
                Err(_) if !self.is_last => self.read_more()?,
                Err(_) if length == rest.len() => return Ok(length..length),
                Err(_) => {
                    return Err(self.problem("the text is in UTF-16, but ends in the middle of a character"));
                }
            }
            from = length;
        }
    }
}

/// Returns the text of a line, or why it is invalid.
fn decode_line(encoding: Encoding, number: usize, line: &[u8]) -> Result<String, TextError> {
    let (text, is_valid) = encoding.decode(line);
    let cause = match str::from_utf8(line) {
        _ if is_valid => return Ok(text.into_owned()),
        // In all formats this is a comment, whose encoding does not matter.
        _ if text.trim_start().starts_with('#') => return Ok(text.into_owned()),
        Err(error) if encoding == Encoding::Utf8 => format!(
            "invalid UTF-8 (the byte {:#04x}); if the text is in Latin-1 or Windows-1252, save it as UTF-8, or convert \
             it with `iconv -f windows-1252 -t utf-8`",
            line[error.valid_up_to()]
        ),
        _ => "invalid UTF-16; save the text as UTF-8".to_owned(),
    };
    Err(TextError::Line { number, cause })
}

impl<R: Read> Iterator for Lines<R> {
    type Item = Result<Line, TextError>;

    fn next(&mut self) -> Option<Self::Item> {
        let encoding = self.encoding.take()?;
        self.number += 1;
        let end = match self.find_line_end(encoding) {
            Ok(end) if end.end == 0 => return None,
            Ok(end) => end,
            Err(error) => return Some(Err(error)),
        };
        let (line, line_end) = self.buffer[self.start..][..end.end].split_at(end.start);
        self.start += end.end;
        self.encoding = (!line_end.is_empty()).then_some(encoding);
        let ends_with_cr = !line_end.is_empty() && !line_end.contains(&b'\n');
        Some(decode_line(encoding, self.number, line).map(|mut text| {
            // Files that were joined have byte order marks in the middle.
            text.drain(..text.len() - text.trim_start_matches('\u{feff}').len());
            Line { number: self.number, text, ends_with_cr }
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns one byte at a time, as a slow pipe may.
    struct Trickle<'a>(&'a [u8]);

    impl Read for Trickle<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(&mut buffer[..1])
        }
    }

    proptest! {
        #[test]
        fn every_encoding_and_line_end_gives_the_same_lines(
            lines in prop::collection::vec("[a-z]{2}[a-z é\u{a0d}\u{d0a}😀]{0,4}", 1..5),
            end in prop::sample::select(vec!["\n", "\r\n", "\r"]),
            mark in prop::sample::select(vec!["", "\u{feff}"]),
            ends_last_line: bool,
        ) {
            let text = format!("{mark}{}{}", lines.join(end), if ends_last_line { end } else { "" });
            let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
            for bytes in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                prop_assert_eq!(decode(&bytes).expect("valid"), lines.join("\n") + "\n");
                let read = Lines::new(Trickle(&bytes)).expect("valid").map(|line| line.expect("valid").text);
                prop_assert_eq!(&read.collect::<Vec<_>>(), &lines);
            }
        }
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        for (bytes, expected) in [
            (
                &b"# caf\xe9\r\n\r\ncaf\xe9"[..],
                "line 3: invalid UTF-8 (the byte 0xe9); if the text is in Latin-1",
            ),
            (b"\xff\xfea\0\n\0b", "line 2: the text is in UTF-16, but ends in the middle"),
            (b"\xff\xfe\0\xd8a\0", "line 1: invalid UTF-16"),
            (b"\xff\xfe\0\0a\0\0\0", "line 1: the text is in UTF-32"),
        ] {
            let found = decode(bytes).expect_err("invalid").to_string();
            assert!(found.starts_with(expected), "{found}");
        }
        let mut endless = Lines::new(io::repeat(b'a')).expect("UTF-8");
        assert!(matches!(endless.next(), Some(Err(TextError::Line { number: 1, .. }))));
        assert!(endless.next().is_none());
    }
}
