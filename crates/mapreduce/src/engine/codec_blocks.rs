//! Reads what Hadoop's `SnappyCodec` and `Lz4Codec` write. It is neither the framing of Snappy nor that of LZ4.
//!
//! ```text
//! file    block*
//! block   uncompressed length u32 | chunk* (until they have this length together)
//! chunk   compressed length u32 | a raw block of Snappy or LZ4
//! ```
//!
//! Numbers are big-endian. There are no checksums. Hadoop takes a file that ends within a block for complete; here that
//! is damage.

use std::io::{self, BufRead, Read};

use super::block::corrupt;
use crate::logic::split::{Format, MAX_CHUNK_BYTES};

/// No byte of Snappy or LZ4 stands for more uncompressed bytes than this.
const MAX_RATIO: usize = 255;

/// The uncompressed content of a file.
pub(super) struct Blocks<R> {
    format: Format,
    file: R,
    /// The uncompressed length of the chunks of the current block that have not been read.
    missing: usize,
    compressed: Vec<u8>,
    chunk: Vec<u8>,
    /// The part of `chunk` that has been returned.
    returned: usize,
}

impl<R: BufRead> Blocks<R> {
    pub(super) fn new(format: Format, file: R) -> Self {
        Self { format, file, missing: 0, compressed: Vec::new(), chunk: Vec::new(), returned: 0 }
    }

    fn read_length(&mut self) -> io::Result<usize> {
        let mut bytes = [0; 4];
        self.file.read_exact(&mut bytes)?;
        Ok(u32::from_be_bytes(bytes) as usize)
    }

    /// Decompresses the next chunk. Returns false at the end of the file.
    fn next_chunk(&mut self) -> io::Result<bool> {
        while self.missing == 0 {
            if self.file.fill_buf()?.is_empty() {
                return Ok(false);
            }
            self.missing = self.read_length()?;
        }
        let length = self.read_length()?;
        if length > MAX_CHUNK_BYTES {
            return Err(too_large(length));
        }
        self.compressed.clear();
        // The buffer grows with the bytes that exist, whatever the header claims.
        if (&mut self.file).take(length as u64).read_to_end(&mut self.compressed)? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let most = self.missing.min(length.saturating_mul(MAX_RATIO)).min(MAX_CHUNK_BYTES);
        self.returned = 0;
        let length = self.decompress(most).inspect_err(|_| self.chunk.clear())?;
        self.chunk.truncate(length);
        self.missing -= length;
        Ok(true)
    }

    /// Returns the uncompressed length of the chunk, which may be at most `most`.
    fn decompress(&mut self, most: usize) -> io::Result<usize> {
        if self.format == Format::Lz4 {
            self.chunk.resize(most, 0);
            let length = lz4_flex::block::decompress_into(&self.compressed, &mut self.chunk);
            return length.map_err(|error| corrupt(format!("invalid LZ4 block: {error}")));
        }
        let length = snap::raw::decompress_len(&self.compressed).map_err(corrupt)?;
        if length > most {
            return Err(too_large(length));
        }
        self.chunk.resize(length, 0);
        let length = snap::raw::Decoder::new().decompress(&self.compressed, &mut self.chunk);
        length.map_err(corrupt)
    }
}

fn too_large(length: usize) -> io::Error {
    corrupt(format!("a chunk claims {length} bytes, more than its block or {} MiB", MAX_CHUNK_BYTES >> 20))
}

impl<R: BufRead> Read for Blocks<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.returned == self.chunk.len() {
            if !self.next_chunk()? {
                return Ok(0);
            }
        }
        let read = (&self.chunk[self.returned..]).read(buffer)?;
        self.returned += read;
        Ok(read)
    }
}
