//! Compresses a file of the job's output.

use std::io::{self, Write};

use crate::logic::naming::Codec;

/// The memory of the largest encoder, that of bzip2, in bytes.
pub(super) const ENCODER_MEMORY: usize = 8 << 20;

/// Compresses what is written to it, with the default level of the format's own tool.
pub(super) enum Encoder<W: Write> {
    Plain(W),
    Gzip(flate2::write::GzEncoder<W>),
    Deflate(flate2::write::ZlibEncoder<W>),
    Bzip2(bzip2::write::BzEncoder<W>),
    Zstd(::zstd::Encoder<'static, W>),
}

impl<W: Write> Encoder<W> {
    pub(super) fn new(to: W, codec: Option<Codec>) -> io::Result<Self> {
        let level = flate2::Compression::default();
        Ok(match codec {
            None => Self::Plain(to),
            Some(Codec::Gzip) => Self::Gzip(flate2::write::GzEncoder::new(to, level)),
            Some(Codec::Deflate) => Self::Deflate(flate2::write::ZlibEncoder::new(to, level)),
            Some(Codec::Bzip2) => Self::Bzip2(bzip2::write::BzEncoder::new(to, bzip2::Compression::best())),
            Some(Codec::Zstd) => {
                let mut encoder = ::zstd::Encoder::new(to, ::zstd::DEFAULT_COMPRESSION_LEVEL)?;
                encoder.include_checksum(true)?;
                Self::Zstd(encoder)
            }
        })
    }

    /// Writes the rest of the compressed data, and returns the destination. Nothing may be written afterwards.
    pub(super) fn finish(&mut self) -> io::Result<&W> {
        match self {
            Self::Plain(to) => Ok(to),
            Self::Gzip(encoder) => encoder.try_finish().map(|()| encoder.get_ref()),
            Self::Deflate(encoder) => encoder.try_finish().map(|()| encoder.get_ref()),
            Self::Bzip2(encoder) => encoder.try_finish().map(|()| encoder.get_ref()),
            Self::Zstd(encoder) => encoder.do_finish().map(|()| encoder.get_ref()),
        }
    }
}

impl<W: Write> Write for Encoder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(to) => to.write(bytes),
            Self::Gzip(encoder) => encoder.write(bytes),
            Self::Deflate(encoder) => encoder.write(bytes),
            Self::Bzip2(encoder) => encoder.write(bytes),
            Self::Zstd(encoder) => encoder.write(bytes),
        }
    }

    /// Does nothing: a file is only read after [`finish`](Self::finish), and a flush would end a compressed block.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the contents of an output file without lines.
pub fn empty_file(codec: Option<Codec>) -> io::Result<Vec<u8>> {
    let mut encoder = Encoder::new(Vec::new(), codec)?;
    encoder.finish().cloned()
}
