//! The checksum of an output file, computed while the file is written.

use std::io::{self, Write};

use xxhash_rust::xxh3::Xxh3Default;

/// Computes the XXH3 checksum (64 bits) of all bytes that are written to `inner`.
pub struct ChecksumWriter<W> {
    /// The destination.
    pub inner: W,
    hasher: Xxh3Default,
}

impl<W: Write> ChecksumWriter<W> {
    /// Creates a writer.
    pub fn new(inner: W) -> Self {
        Self { inner, hasher: Xxh3Default::new() }
    }

    /// Returns the checksum of the bytes that were written so far.
    pub fn checksum(&self) -> u64 {
        self.hasher.digest()
    }
}

impl<W: Write> Write for ChecksumWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
