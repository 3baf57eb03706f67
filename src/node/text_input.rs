//! Reads text as people save it: UTF-8 or UTF-16, with or without a byte order mark, and with any line ends.
//!
//! Other encodings cannot be told apart, so they are reported with their line instead of being guessed.

use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};

/// The longest line, in bytes of UTF-8 or units of UTF-16.
pub(crate) const MAX_LINE: usize = 64 << 20;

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

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    /// With the function that reads a unit.
    Utf16(fn([u8; 2]) -> u16),
}

/// The lines of a text. They continue after one that cannot be decoded, and end after any other error.
pub(crate) struct Lines<R> {
    input: BufReader<Chain<Cursor<Vec<u8>>, R>>,
    /// `None` after the end.
    encoding: Option<Encoding>,
    number: usize,
    /// The unit of UTF-16 that was read to see whether a line feed follows a carriage return.
    peeked: Option<u16>,
}

/// Returns a whole text with line feeds as line ends.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, TextError> {
    Lines::new(bytes)?.map(|line| Ok(line?.text + "\n")).collect()
}

impl<R: Read> Lines<R> {
    /// Waits for the first bytes, which show the encoding.
    pub(crate) fn new(mut input: R) -> Result<Self, TextError> {
        let mut head = Vec::new();
        input.by_ref().take(4).read_to_end(&mut head)?;
        // Without a byte order mark, UTF-16 shows by the zeros in its first characters, which are ASCII.
        let encoding = match head[..] {
            [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] => {
                let cause = "the text is in UTF-32; save it as UTF-8".to_owned();
                return Err(TextError::Line { number: 1, cause });
            }
            [0xff, 0xfe, ..] | [1..=255, 0, 1..=255, 0] => Encoding::Utf16(u16::from_le_bytes),
            [0xfe, 0xff, ..] | [0, 1..=255, 0, 1..=255] => Encoding::Utf16(u16::from_be_bytes),
            _ => Encoding::Utf8,
        };
        let input = BufReader::with_capacity(1 << 16, Cursor::new(head).chain(input));
        Ok(Lines { input, encoding: Some(encoding), number: 0, peeked: None })
    }

    fn problem(&self, cause: impl Into<String>) -> TextError {
        TextError::Line { number: self.number, cause: cause.into() }
    }

    fn check_length(&self, length: usize) -> Result<(), TextError> {
        if length < MAX_LINE { Ok(()) } else { Err(self.problem(format!("longer than {MAX_LINE} bytes"))) }
    }

    /// Returns the next bytes without consuming them; none at the end.
    fn available(&mut self) -> io::Result<&[u8]> {
        while let Err(error) = self.input.fill_buf() {
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
        }
        Ok(self.input.buffer())
    }

    /// Reads a line of UTF-8, and the last character of its end if it has one.
    fn utf8_line(&mut self) -> Result<(Result<String, String>, Option<u8>), TextError> {
        let mut bytes = Vec::new();
        let mut end = loop {
            let available = self.available()?;
            let length = memchr::memchr2(b'\n', b'\r', available).unwrap_or(available.len());
            let (end, is_last) = (available.get(length).copied(), available.is_empty());
            bytes.extend_from_slice(&available[..length]);
            self.input.consume(length + usize::from(end.is_some()));
            self.check_length(bytes.len())?;
            if end.is_some() || is_last {
                break end;
            }
        };
        if end == Some(b'\r') && self.available()?.starts_with(b"\n") {
            self.input.consume(1);
            end = Some(b'\n');
        }
        let text = String::from_utf8(bytes).or_else(|error| {
            let lossy = String::from_utf8_lossy(error.as_bytes());
            // In all formats this is a comment, whose encoding does not matter.
            if lossy.trim_start().starts_with('#') {
                return Ok(lossy.into_owned());
            }
            let byte = error.as_bytes()[error.utf8_error().valid_up_to()];
            Err(format!(
                "invalid UTF-8 (the byte {byte:#04x}); if the text is in Latin-1 or Windows-1252, save it as UTF-8, \
                 or convert it with `iconv -f windows-1252 -t utf-8`"
            ))
        });
        Ok((text, end))
    }

    fn utf16_unit(&mut self, unit: fn([u8; 2]) -> u16) -> Result<Option<u16>, TextError> {
        if self.peeked.is_some() || self.available()?.is_empty() {
            return Ok(self.peeked.take());
        }
        let mut bytes = [0; 2];
        match self.input.read_exact(&mut bytes) {
            Ok(()) => Ok(Some(unit(bytes))),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.problem("the text is in UTF-16, but ends in the middle of a character"))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Like [`utf8_line`](Self::utf8_line), for UTF-16.
    fn utf16_line(
        &mut self,
        unit: fn([u8; 2]) -> u16,
    ) -> Result<(Result<String, String>, Option<u8>), TextError> {
        let mut units = Vec::new();
        let end = loop {
            match self.utf16_unit(unit)? {
                None => break None,
                Some(0x0a) => break Some(b'\n'),
                Some(0x0d) => match self.utf16_unit(unit)? {
                    Some(0x0a) => break Some(b'\n'),
                    next => {
                        self.peeked = next;
                        break Some(b'\r');
                    }
                },
                Some(other) => units.push(other),
            }
            self.check_length(units.len())?;
        };
        Ok((String::from_utf16(&units).map_err(|_| "invalid UTF-16; save the text as UTF-8".to_owned()), end))
    }
}

impl<R: Read> Iterator for Lines<R> {
    type Item = Result<Line, TextError>;

    fn next(&mut self) -> Option<Self::Item> {
        let encoding = self.encoding.take()?;
        self.number += 1;
        let read = match encoding {
            Encoding::Utf8 => self.utf8_line(),
            Encoding::Utf16(unit) => self.utf16_line(unit),
        };
        let (text, end) = match read {
            Ok((Ok(text), None)) if text.is_empty() => return None,
            Ok(line) => line,
            Err(error) => return Some(Err(error)),
        };
        self.encoding = end.map(|_| encoding);
        Some(text.map_err(|cause| self.problem(cause)).map(|mut text| {
            // Files that were joined have byte order marks in the middle.
            text.drain(..text.len() - text.trim_start_matches('\u{feff}').len());
            Line { number: self.number, text, ends_with_cr: end == Some(b'\r') }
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
