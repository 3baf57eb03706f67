//! Recognizes compressed files and archives by their names and first bytes.

use super::Compression;

/// File name suffixes of formats that are not supported.
const UNSUPPORTED: [&str; 17] = [
    ".lzma", ".lz4", ".lzo", ".snappy", ".Z", ".zip", ".7z", ".tar", ".tgz", ".tbz", ".tbz2", ".txz",
    ".tzst", ".tar.gz", ".tar.zst", ".tar.bz2", ".tar.xz",
];
/// The first bytes of zip, 7z, lz4, lzop, snappy and compress.
const UNSUPPORTED_STARTS: [&[u8]; 6] = [
    b"PK\x03\x04",
    b"7z\xbc\xaf\x27\x1c",
    b"\x04\x22\x4d\x18",
    b"\x89LZO\0",
    b"\xff\x06\0\0sNaPpY",
    b"\x1f\x9d\x90",
];

/// How a file is compressed. The plan of a job has only the coarser [`Compression`], so tasks find this out again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Plain,
    Gzip,
    Zstd,
    Bzip2,
    Xz,
    /// Deflate with a header and a checksum, which Hadoop writes to `.deflate` files.
    Zlib,
    /// Deflate without them, which other programs write to such files.
    Deflate,
}

impl Format {
    /// Returns the format of a file by its name and its first [`Compression::HEAD`] bytes, or `None` if it is not
    /// supported. A file that is named like a compressed one is never plain: it may be damaged.
    pub(crate) fn of(path: &str, head: &[u8]) -> Option<Self> {
        match (Self::of_name(path), Self::of_head(head)) {
            _ if Self::is_unsupported(path) => None,
            (Self::Plain, found) => found,
            (_, Some(found)) if found != Self::Plain => Some(found),
            (Self::Zlib, _) if !is_zlib(head) => Some(Self::Deflate),
            (named, _) => Some(named),
        }
    }

    pub(crate) fn of_name(path: &str) -> Self {
        match path.rsplit_once('.') {
            Some((_, "gz")) => Self::Gzip,
            Some((_, "zst")) => Self::Zstd,
            Some((_, "bz2")) => Self::Bzip2,
            Some((_, "xz")) => Self::Xz,
            Some((_, "deflate" | "zz")) => Self::Zlib,
            _ => Self::Plain,
        }
    }

    pub(super) fn is_unsupported(path: &str) -> bool {
        UNSUPPORTED.iter().any(|end| path.ends_with(end))
    }

    pub(crate) fn of_head(head: &[u8]) -> Option<Self> {
        // The mark of a block, or that of the end.
        let has_bzip2_mark = matches!(head.get(4..10), Some(b"1AY&SY" | b"\x17rE8P\x90"));
        // A text may have "mustard" there, but no zero bytes before it.
        let is_tar = head.get(257..262) == Some(b"ustar") && head[..257].contains(&0);
        match head {
            [0x1f, 0x8b, 8, ..] => Some(Self::Gzip),
            // The second is a skippable frame, which `pzstd` writes first.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Self::Zstd),
            [b'B', b'Z', b'h', ..] if has_bzip2_mark => Some(Self::Bzip2),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            // The headers of the other levels of zlib can also be the start of a text.
            [0x78, 0x9c, ..] => Some(Self::Zlib),
            _ if is_tar || UNSUPPORTED_STARTS.iter().any(|start| head.starts_with(start)) => None,
            _ => Some(Self::Plain),
        }
    }

    /// Returns what the plan of a job records.
    pub(crate) fn compression(self) -> Compression {
        match self {
            Self::Plain => Compression::Plain,
            Self::Zstd => Compression::Zstd,
            Self::Gzip | Self::Bzip2 | Self::Xz | Self::Zlib | Self::Deflate => Compression::Gzip,
        }
    }
}

/// Checks the method, the size of the window, and the check bits of a header (RFC 1950).
fn is_zlib(head: &[u8]) -> bool {
    head.first_chunk().is_some_and(|header| header[0] & 0x8f == 8 && u16::from_be_bytes(*header) % 31 == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_bytes_decide_unless_they_look_plain() {
        let mustard = [&[b' '; 256][..], b"mustard"].concat();
        for (path, head, format) in [
            ("a", &b"text"[..], Some(Format::Plain)),
            ("a", b"x\x01y", Some(Format::Plain)),
            ("a", b"BZh, a word", Some(Format::Plain)),
            ("a", &mustard, Some(Format::Plain)),
            ("a", b"BZh9\x17rE8P\x90\0\0\0\0", Some(Format::Bzip2)),
            ("a", b"\x04\x22\x4d\x18", None),
            ("a.gz", b"text", Some(Format::Gzip)),
            ("a.gz", b"\x28\xb5\x2f\xfd", Some(Format::Zstd)),
            ("a.deflate", b"x\x01y", Some(Format::Zlib)),
            ("a.deflate", b"KL", Some(Format::Deflate)),
            ("a.tar.xz", b"\xfd7zXZ\0", None),
        ] {
            assert_eq!(Format::of(path, head), format, "{path} {head:?}");
        }
    }
}
