//! Decompresses input files. A file may consist of several compressed streams, with zero bytes after each, as tapes
//! and block devices pad them.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use super::codec_blocks::Blocks;
use super::input::unsupported_format;
use crate::logic::split::{Compression, Format};

/// The maximum window of zstd and xz, which is kept in memory. `zstd --ultra -22` and `zstd --long` need this much.
const MAX_WINDOW: u64 = 128 << 20;
/// The memory of an xz decoder besides its window.
const XZ_STATE: u64 = 1 << 20;
/// The size of a read request in bytes.
const READ_BYTES: usize = 128 << 10;

type Source<'a> = Box<dyn Read + Send + 'a>;
type Buffered<'a> = BufReader<Source<'a>>;

/// Returns the format of a file and its uncompressed content. `file` must be at its start.
pub(super) fn open<'a>(path: &str, mut file: Source<'a>) -> io::Result<(Format, Source<'a>)> {
    let head = read_head(&mut file)?;
    let format = Format::of(path, &head).ok_or_else(|| unsupported(&head))?;
    Ok((format, content(format, Box::new(Cursor::new(head).chain(file)), READ_BYTES)?))
}

/// Like [`open`], but returns a file of any other format as it is.
pub(super) fn open_any<'a>(path: &str, mut file: Source<'a>) -> io::Result<Source<'a>> {
    let head = read_head(&mut file)?;
    // Binary data may begin with the two bytes of zlib by chance.
    let is_certain = |format: &Format| *format != Format::Zlib || Format::of_name(path) == Format::Zlib;
    let format = Format::of(path, &head).filter(is_certain).unwrap_or(Format::Plain);
    content(format, Box::new(Cursor::new(head).chain(file)), READ_BYTES)
}

/// Returns the uncompressed content of a file, which is read in requests of `read_bytes`.
pub(super) fn content(format: Format, file: Source<'_>, read_bytes: usize) -> io::Result<Source<'_>> {
    if format == Format::Plain {
        return Ok(file);
    }
    let file = BufReader::with_capacity(read_bytes, file);
    if matches!(format, Format::Snappy | Format::Lz4) {
        return Ok(Box::new(Blocks::new(format, file)));
    }
    let stream = Stream::new(format, file)?;
    Ok(Box::new(Streams { format, stream: Some(stream) }))
}

/// Reads the bytes that identify the format of a file.
pub(super) fn read_head(file: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::with_capacity(Compression::HEAD as usize);
    file.take(Compression::HEAD).read_to_end(&mut head)?;
    Ok(head)
}

pub(super) fn unsupported(head: &[u8]) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, format!("it {}", unsupported_format(head)))
}

/// The concatenated content of all streams of a file.
struct Streams<'a> {
    format: Format,
    /// `None` at the end of the file.
    stream: Option<Stream<'a>>,
}

impl Read for Streams<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(stream) = &mut self.stream {
            let read = stream.read(buffer).map_err(explain_window)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            let mut rest = self.stream.take().expect("it was just read").into_rest();
            if skip_padding(&mut rest, self.format)? {
                self.stream = Some(Stream::new(self.format, rest)?);
            }
        }
        Ok(0)
    }
}

/// Skips zero bytes, and after bzip2 also white space, as Hadoop and `bzip2` do. Returns whether something follows.
fn skip_padding(file: &mut impl BufRead, format: Format) -> io::Result<bool> {
    let is_padding = |byte: &&u8| **byte == 0 || format == Format::Bzip2 && byte.is_ascii_whitespace();
    loop {
        let bytes = match file.fill_buf() {
            // The caller could not repeat this step, because its stream has ended.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            bytes => bytes?,
        };
        let padding = bytes.iter().take_while(is_padding).count();
        let all = bytes.len();
        file.consume(padding);
        if padding < all || all == 0 {
            return Ok(all > 0);
        }
    }
}

/// Keeps a file that needs too much memory from being called damaged.
fn explain_window(error: io::Error) -> io::Error {
    let of_xz = error.get_ref().and_then(|inner| inner.downcast_ref::<liblzma::stream::Error>());
    // The crate zstd passes on only the text of an error.
    if !matches!(of_xz, Some(liblzma::stream::Error::MemLimit))
        && !error.to_string().contains("requires too much memory")
    {
        return error;
    }
    let text = format!(
        "it needs a window of more than {} MiB; decompress it, or compress it with a smaller window",
        MAX_WINDOW >> 20
    );
    io::Error::new(io::ErrorKind::Unsupported, text)
}

/// Decodes one stream, and reads nothing beyond its end.
enum Stream<'a> {
    Gzip(Box<flate2::bufread::GzDecoder<Buffered<'a>>>),
    Zlib(flate2::bufread::ZlibDecoder<Buffered<'a>>),
    Deflate(flate2::bufread::DeflateDecoder<Buffered<'a>>),
    Zstd(zstd::Decoder<'static, Buffered<'a>>),
    Bzip2(bzip2::bufread::BzDecoder<Buffered<'a>>),
    Xz(Box<liblzma::bufread::XzDecoder<Buffered<'a>>>),
}

impl<'a> Stream<'a> {
    fn new(format: Format, file: Buffered<'a>) -> io::Result<Self> {
        Ok(match format {
            Format::Plain | Format::Snappy | Format::Lz4 => unreachable!("this format has no streams"),
            Format::Gzip => Self::Gzip(Box::new(flate2::bufread::GzDecoder::new(file))),
            Format::Zlib => Self::Zlib(flate2::bufread::ZlibDecoder::new(file)),
            Format::Deflate => Self::Deflate(flate2::bufread::DeflateDecoder::new(file)),
            Format::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(file)?.single_frame();
                decoder.window_log_max(MAX_WINDOW.ilog2())?;
                Self::Zstd(decoder)
            }
            Format::Bzip2 => Self::Bzip2(bzip2::bufread::BzDecoder::new(file)),
            Format::Xz => {
                let decoder = liblzma::stream::Stream::new_stream_decoder(MAX_WINDOW + XZ_STATE, 0)?;
                Self::Xz(Box::new(liblzma::bufread::XzDecoder::new_stream(file, decoder)))
            }
        })
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Gzip(decoder) => decoder.read(buffer),
            Self::Zlib(decoder) => decoder.read(buffer),
            Self::Deflate(decoder) => decoder.read(buffer),
            Self::Zstd(decoder) => decoder.read(buffer),
            Self::Bzip2(decoder) => decoder.read(buffer),
            Self::Xz(decoder) => decoder.read(buffer),
        }
    }

    fn into_rest(self) -> Buffered<'a> {
        match self {
            Self::Gzip(decoder) => decoder.into_inner(),
            Self::Zlib(decoder) => decoder.into_inner(),
            Self::Deflate(decoder) => decoder.into_inner(),
            Self::Zstd(decoder) => decoder.into_inner(),
            Self::Bzip2(decoder) => decoder.into_inner(),
            Self::Xz(decoder) => decoder.into_inner(),
        }
    }
}
