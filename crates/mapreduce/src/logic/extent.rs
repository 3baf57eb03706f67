//! Where the output of a task is in its file.

use serde::{Deserialize, Serialize};

/// The location and size of a partition in a map output file, or of a whole output, which has no pairs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The offset of its first block in bytes.
    pub offset: u64,
    /// The total length of its blocks in bytes.
    pub length: u64,
    /// The number of key-value pairs.
    pub pairs: u64,
    /// The size of the pairs in bytes before compression.
    pub raw_bytes: u64,
    /// The largest uncompressed size of a block in bytes.
    pub longest_block: u64,
}
