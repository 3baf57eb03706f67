//! Encodings and line ends of input files.
//!
//! Line ends are searched in the bytes of the file, and each line is decoded by itself. So offsets are those of the
//! file, and a file can be divided in every encoding.

use std::ops::Range;
use std::str::FromStr;

const LF: u32 = b'\n' as u32;
const CR: u32 = b'\r' as u32;

/// The byte order mark of UTF-8.
pub(crate) const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
/// The mark of UTF-32LE begins with that of UTF-16LE, so it comes first.
const MARKS: [(&[u8], Encoding); 5] = [
    (UTF8_MARK, Encoding::Utf8),
    (b"\xff\xfe\0\0", Encoding::Utf32Le),
    (b"\0\0\xfe\xff", Encoding::Utf32Be),
    (b"\xff\xfe", Encoding::Utf16Le),
    (b"\xfe\xff", Encoding::Utf16Be),
];
/// The characters of the bytes 0x80 to 0x9f in Windows-1252. All other bytes equal their code points.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}', '\u{90}',
    '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

/// The encoding of an input file.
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
}

impl Encoding {
    const ALL: [Self; 6] =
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
        }
    }

    /// Returns the encoding that the byte order mark of a file names, and the length of the mark.
    #[doc(hidden)]
    pub fn of_mark(head: &[u8]) -> Option<(Self, usize)> {
        let found = MARKS.into_iter().find(|(mark, _)| head.starts_with(mark));
        found.map(|(mark, encoding)| (encoding, mark.len()))
    }

    /// Returns the size of a code unit in bytes.
    #[doc(hidden)]
    pub fn width(self) -> usize {
        match self {
            Self::Utf8 | Self::Latin1 => 1,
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

    /// Appends a line in UTF-8. Returns whether it is valid; U+FFFD replaces what is not.
    #[doc(hidden)]
    pub fn decode(self, line: &[u8], out: &mut Vec<u8>) -> bool {
        let units = (0..line.len()).step_by(self.width()).filter_map(|at| self.unit(line, at));
        let mut is_valid = true;
        let mut push = |character: Option<char>| {
            is_valid &= character.is_some();
            let character = character.unwrap_or(char::REPLACEMENT_CHARACTER);
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        };
        match self {
            Self::Utf8 => {
                out.extend_from_slice(line);
                return true;
            }
            Self::Latin1 => line.iter().for_each(|byte| match byte {
                0x80..0xa0 => push(Some(WINDOWS_1252[usize::from(byte - 0x80)])),
                _ => push(Some(char::from(*byte))),
            }),
            Self::Utf16Le | Self::Utf16Be => {
                char::decode_utf16(units.map(|unit| unit as u16)).for_each(|decoded| push(decoded.ok()));
            }
            Self::Utf32Le | Self::Utf32Be => units.for_each(|unit| push(char::from_u32(unit))),
        }
        if !line.len().is_multiple_of(self.width()) {
            push(None);
        }
        is_valid
    }
}

/// Accepts the usual names, in any case, with or without dashes.
impl FromStr for Encoding {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let simple = |name: &str| name.to_ascii_lowercase().replace(['-', '_'], "");
        match simple(name).as_str() {
            "iso88591" | "windows1252" | "cp1252" => Ok(Self::Latin1),
            wanted => Self::ALL.into_iter().find(|known| simple(known.name()) == wanted).ok_or_else(|| {
                let all = Self::ALL.map(Self::name).join(", ");
                format!("unknown encoding {name:?}; choose one of {all}, or convert the input with iconv")
            }),
        }
    }
}

/// Returns whether most of the first bytes of a file are those of ASCII characters in UTF-16.
pub(crate) fn looks_like_utf16(head: &[u8]) -> bool {
    let (units, _) = head.as_chunks::<2>();
    let is_ascii = |unit: u16| matches!(unit, 9 | 10 | 13 | 0x20..0x7f);
    let count = |read: fn([u8; 2]) -> u16| units.iter().filter(|unit| is_ascii(read(**unit))).count();
    units.len() > 1 && 2 * count(u16::from_le_bytes).max(count(u16::from_be_bytes)) > units.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_characters_are_replaced_and_reported() {
        for (encoding, line, expected, is_valid) in [
            (Encoding::Latin1, &b"\x9cuvre \x80 \xe9"[..], "œuvre € é", true),
            (Encoding::Utf16Be, b"\xd8\x3d\xde\x00", "😀", true),
            (Encoding::Utf16Be, b"\xd8\x3d\0a", "\u{fffd}a", false),
            (Encoding::Utf16Le, b"a\0b", "a\u{fffd}", false),
            (Encoding::Utf32Le, b"a\0\0\0\0\0\x11\0", "a\u{fffd}", false),
        ] {
            let mut out = Vec::new();
            assert_eq!((encoding.decode(line, &mut out), &out[..]), (is_valid, expected.as_bytes()));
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
