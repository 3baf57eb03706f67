//! Recognizes compressed files and archives by their names and first bytes.

use super::Compression;

/// File name suffixes of formats that are not supported.
pub(super) const UNSUPPORTED: [&str; 16] = [
    ".lzma",
    ".lzo",
    ".lzo_deflate",
    ".Z",
    ".zip",
    ".7z",
    ".tar",
    ".tgz",
    ".tbz",
    ".tbz2",
    ".txz",
    ".tzst",
    ".tar.gz",
    ".tar.zst",
    ".tar.bz2",
    ".tar.xz",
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

/// The first bytes of binary formats for records, and the names of the formats.
const BINARY_RECORDS: [(&[u8], &str); 12] = [
    (b"PAR1", "Parquet"),
    (b"PARE", "Parquet"),
    (b"ORC", "ORC"),
    (b"Obj\x01", "Avro"),
    (b"SEQ\x04", "SequenceFile"),
    (b"SEQ\x05", "SequenceFile"),
    (b"SEQ\x06", "SequenceFile"),
    (b"RCF\x01", "RCFile"),
    (b"ARROW1", "Arrow"),
    (b"SQLite format 3", "SQLite"),
    (b"\x89HDF\r\n", "HDF5"),
    (b"\x93NUMPY", "NumPy"),
];

/// The maximum size of a chunk of Hadoop's Snappy and LZ4, compressed or not. By default, Hadoop writes 256 KiB.
pub(crate) const MAX_CHUNK_BYTES: usize = 64 << 20;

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
    /// The blocks of Hadoop's `SnappyCodec`. Only the name of a file tells this format.
    Snappy,
    /// The blocks of Hadoop's `Lz4Codec`, likewise.
    Lz4,
}

impl Format {
    /// Returns the format of a file by its name and its first [`Compression::HEAD`] bytes, or `None` if it is not
    /// supported. A file that is named like a compressed one is never plain: it may be damaged.
    pub(crate) fn of(path: &str, head: &[u8]) -> Option<Self> {
        match (Self::of_name(path), Self::of_head(head)) {
            _ if Compression::is_unsupported(path) => None,
            (Self::Plain, found) => found,
            (_, Some(found)) if found != Self::Plain => Some(found),
            (named @ (Self::Snappy | Self::Lz4), _) => begins_with_block(head).then_some(named),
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
            Some((_, "snappy")) => Self::Snappy,
            Some((_, "lz4")) => Self::Lz4,
            _ => Self::Plain,
        }
    }

    /// Returns whether a file is named like the blocks of Hadoop, which workers below feature level 7 cannot read.
    pub(crate) fn is_named_as_blocks(path: &str) -> bool {
        matches!(Self::of_name(path), Self::Snappy | Self::Lz4)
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
            _ if Self::binary_records(head).is_some() => None,
            _ => Some(Self::Plain),
        }
    }

    /// Returns the name of the format, if a file with these first bytes contains binary records instead of lines.
    pub(crate) fn binary_records(head: &[u8]) -> Option<&'static str> {
        let (_, name) = BINARY_RECORDS.iter().find(|(start, _)| head.starts_with(start))?;
        // A text may begin with the same letters, but has no zero bytes. Avro begins with its schema, which is text.
        (head.contains(&0) || memchr::memmem::find(head, b"\x16avro.schema").is_some()).then_some(name)
    }

    /// Returns what the plan of a job records.
    pub(crate) fn compression(self) -> Compression {
        match self {
            Self::Plain => Compression::Plain,
            Self::Zstd => Compression::Zstd,
            _ => Compression::Gzip,
        }
    }
}

/// Returns whether a file begins as Hadoop's blocks do. The tools of Snappy and LZ4 use the same suffixes for frames.
fn begins_with_block(head: &[u8]) -> bool {
    const LEGACY_LZ4: i32 = 0x0221_4c18;
    let number = |at: usize| head.get(at..)?.first_chunk().map(|bytes| i32::from_be_bytes(*bytes));
    match (number(0), number(4)) {
        (Some(0), _) => true,
        (Some(LEGACY_LZ4), _) => false,
        (Some(1..), Some(chunk @ 1..)) => chunk.unsigned_abs() as usize <= MAX_CHUNK_BYTES,
        _ => head.is_empty(),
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
            ("a", b"PAR1\x15\x04\x15\x10\x4c\x15\x02\x15\0", None),
            ("a", b"PAR1,PAR2\n", Some(Format::Plain)),
            ("a", b"ORCL\x0112.5\n", Some(Format::Plain)),
            ("a.gz", b"text", Some(Format::Gzip)),
            ("a.gz", b"\x28\xb5\x2f\xfd", Some(Format::Zstd)),
            ("a.deflate", b"x\x01y", Some(Format::Zlib)),
            ("a.deflate", b"KL", Some(Format::Deflate)),
            ("a.snappy", b"\0\0\0\x02\0\0\0\x04\x02\x04b\n", Some(Format::Snappy)),
            ("a.snappy", b"\xff\x06\0\0sNaPpY", None),
            ("a.lz4", b"\0\0\0\0", Some(Format::Lz4)),
            ("a.lz4", b"\x04\x22\x4d\x18\x64\x40\xa7\x02", None),
            ("a.tar.xz", b"\xfd7zXZ\0", None),
        ] {
            assert_eq!(Format::of(path, head), format, "{path} {head:?}");
        }
    }
}
