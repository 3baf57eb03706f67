//! Encodings and line ends of input files.
//!
//! Line ends are searched in the bytes of the file, and each line is decoded by itself. So offsets are those of the
//! file, and a file can be divided in every encoding.

use std::borrow::Cow;
use std::ops::Range;
use std::str::FromStr;

const LF: u32 = b'\n' as u32;
const CR: u32 = b'\r' as u32;

/// The byte order mark of UTF-8.
pub(crate) const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
/// The Encoding Standard, and so `encoding_rs`, has no UTF-32. It would take the first mark for that of UTF-16.
const UTF32_MARKS: [(&[u8], Encoding); 2] =
    [(b"\xff\xfe\0\0", Encoding::Utf32Le), (b"\0\0\xfe\xff", Encoding::Utf32Be)];

/// The encoding of an input file. Parse its name, such as `gbk`, to get one that has no variant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Encoding {
    /// UTF-8. Lines are passed on unchanged, so they can contain any bytes.
    #[default]
    Utf8,
    /// ISO 8859-1, with the additional characters of Windows-1252.
    Latin1,
    /// UTF-16, little-endian, as Windows writes it.
    Utf16Le,
    /// UTF-16, big-endian.
    Utf16Be,
    /// UTF-32, little-endian.
    Utf32Le,
    /// UTF-32, big-endian.
    Utf32Be,
    /// Any other encoding of the Encoding Standard.
    #[doc(hidden)]
    Other(&'static encoding_rs::Encoding),
}

impl Encoding {
    const NAMED: [Self; 6] =
        [Self::Utf8, Self::Latin1, Self::Utf16Le, Self::Utf16Be, Self::Utf32Le, Self::Utf32Be];

    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            Self::Utf8 => "utf-8",
            Self::Latin1 => "latin1",
            Self::Utf16Le => "utf-16le",
            Self::Utf16Be => "utf-16be",
            Self::Utf32Le => "utf-32le",
            Self::Utf32Be => "utf-32be",
            Self::Other(encoding) => encoding.name(),
        }
    }

    /// Returns the encoding in `encoding_rs`, unless it is UTF-32.
    fn standard(self) -> Option<&'static encoding_rs::Encoding> {
        match self {
            Self::Utf8 => Some(encoding_rs::UTF_8),
            Self::Latin1 => Some(encoding_rs::WINDOWS_1252),
            Self::Utf16Le => Some(encoding_rs::UTF_16LE),
            Self::Utf16Be => Some(encoding_rs::UTF_16BE),
            Self::Utf32Le | Self::Utf32Be => None,
            Self::Other(encoding) => Some(encoding),
        }
    }

    fn of_standard(encoding: &'static encoding_rs::Encoding) -> Self {
        Self::NAMED
            .into_iter()
            .find(|named| named.standard() == Some(encoding))
            .unwrap_or(Self::Other(encoding))
    }

    /// Returns the encoding that the byte order mark of a file names, and the length of the mark.
    #[doc(hidden)]
    pub fn of_mark(head: &[u8]) -> Option<(Self, usize)> {
        match UTF32_MARKS.into_iter().find(|(mark, _)| head.starts_with(mark)) {
            Some((mark, encoding)) => Some((encoding, mark.len())),
            None => {
                encoding_rs::Encoding::for_bom(head).map(|(found, length)| (Self::of_standard(found), length))
            }
        }
    }

    /// Returns the size of a code unit in bytes.
    #[doc(hidden)]
    pub fn width(self) -> usize {
        match self {
            Self::Utf8 | Self::Latin1 | Self::Other(_) => 1,
            Self::Utf16Le | Self::Utf16Be => 2,
            Self::Utf32Le | Self::Utf32Be => 4,
        }
    }

    /// Returns the code unit at an offset, if it is complete.
    fn unit(self, bytes: &[u8], at: usize) -> Option<u32> {
        let bytes = bytes.get(at..at + self.width())?.iter();
        let append = |unit: u32, byte: &u8| (unit << 8) | u32::from(*byte);
        Some(match self {
            Self::Utf16Le | Self::Utf32Le => bytes.rev().fold(0, append),
            _ => bytes.fold(0, append),
        })
    }

    /// Finds the first line end at or after `from`. `bytes` begin with a code unit; `is_last` tells whether the file
    /// ends with them. Without a line end, returns where to continue when there are more bytes.
    #[doc(hidden)]
    pub fn find_line_end(
        self,
        bytes: &[u8],
        mut from: usize,
        cr_ends_lines: bool,
        is_last: bool,
    ) -> Result<Range<usize>, usize> {
        let width = self.width();
        // Widths are powers of two.
        let start_of_unit = |at: usize| at & !(width - 1);
        let other = if cr_ends_lines { b'\r' } else { b'\n' };
        while let Some(found) = memchr::memchr2(b'\n', other, &bytes[from..]) {
            let at = start_of_unit(from + found);
            from = at + width;
            match self.unit(bytes, at) {
                None => break,
                Some(LF) => return Ok(at..from),
                Some(CR) if cr_ends_lines => {
                    return match self.unit(bytes, from) {
                        Some(LF) => Ok(at..from + width),
                        None if !is_last => Err(at),
                        _ => Ok(at..from),
                    };
                }
                // The byte is part of another character.
                Some(_) => {}
            }
        }
        Err(start_of_unit(bytes.len()))
    }

    /// Returns the text of a line, and whether it is valid. U+FFFD replaces what is not.
    #[doc(hidden)]
    pub fn decode(self, line: &[u8]) -> (Cow<'_, str>, bool) {
        if let Some(encoding) = self.standard() {
            let (text, has_errors) = encoding.decode_without_bom_handling(line);
            return (text, !has_errors);
        }
        let characters = (0..line.len()).step_by(4).map(|at| self.unit(line, at).and_then(char::from_u32));
        let text = characters.clone().map(|it| it.unwrap_or(char::REPLACEMENT_CHARACTER)).collect();
        (text, characters.into_iter().all(|it| it.is_some()))
    }
}

/// Accepts the labels of the Encoding Standard, and the names of the variants with or without dashes.
impl FromStr for Encoding {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let simple = |name: &str| name.to_ascii_lowercase().replace(['-', '_'], "").replace("8sig", "8");
        let labels =
            [name.to_owned(), name.replace('_', "-"), simple(name), simple(name).replace("windows", "cp")];
        let standard =
            labels.iter().find_map(|label| encoding_rs::Encoding::for_label_no_replacement(label.as_bytes()));
        let named = Self::NAMED.into_iter().find(|known| simple(known.name()) == simple(name));
        named.or(standard.map(Self::of_standard)).ok_or_else(|| {
            format!(
                "unknown encoding {name:?}; use a name such as utf-8, latin1, utf-16le, windows-1251, gbk or \
                 shift_jis, or convert the input with iconv"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_characters_are_replaced_and_reported() {
        for (encoding, line, expected, is_valid) in [
            (Encoding::Latin1, &b"\x9cuvre \x80 \xe9"[..], "œuvre € é", true),
            ("GBK".parse().expect("known"), b"\xd6\xd0\xce\xc4", "中文", true),
            ("cp1251".parse().expect("known"), b"\xe4\xe0", "да", true),
            ("Shift-JIS".parse().expect("known"), b"\x83\x7c\x83", "ポ\u{fffd}", false),
            (Encoding::Utf16Be, b"\xd8\x3d\xde\x00", "😀", true),
            (Encoding::Utf16Be, b"\xd8\x3d\0a", "\u{fffd}a", false),
            (Encoding::Utf16Le, b"a\0b", "a\u{fffd}", false),
            (Encoding::Utf32Le, b"a\0\0\0\0\0\x11\0", "a\u{fffd}", false),
        ] {
            assert_eq!(encoding.decode(line), (expected.into(), is_valid));
        }
    }

    #[test]
    fn a_line_end_is_found_only_when_it_is_complete() {
        assert_eq!(Encoding::Utf8.find_line_end(b"ab\r", 0, true, false), Err(2));
        assert_eq!(Encoding::Utf8.find_line_end(b"ab\r", 2, true, true), Ok(2..3));
        assert_eq!(Encoding::Utf8.find_line_end(b"ab\r\n", 2, true, false), Ok(2..4));
        assert_eq!(Encoding::Utf16Le.find_line_end(b"a\0\n", 0, false, false), Err(2));
        assert_eq!(Encoding::Utf16Le.find_line_end(b"a\0\r\0\n", 0, true, false), Err(2));
    }
}
