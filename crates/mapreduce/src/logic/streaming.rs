//! The rules of Hadoop Streaming for a job that was written for it, where they differ from those of other jobs.
//!
//! Hadoop divides every line that a command writes into key and value, and joins them again with a separator of its
//! own, even if the value is empty.

use serde::{Deserialize, Serialize};

use super::key_fields::find;

/// The lines, partitions and variables of a job of Hadoop Streaming.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Streaming {
    /// The ID that commands see: a time, `_`, and a number.
    pub id: String,
    /// The directory that stands for `hdfs:///`.
    pub root: Option<String>,
    /// The key and value of a line of input.
    pub record: RecordKey,
    /// The separator between them for a mapper command. `None`: it reads only the value.
    pub map_input: Option<String>,
    pub map_output: Cut,
    /// The separator that combiners and reducers read.
    pub reduce_input: String,
    pub reduce_output: Cut,
    /// The separator in the files of the output.
    pub output: String,
    /// Selects the reducer, unless the job is partitioned by fields.
    pub hash: Hash,
}

/// The key of a line of input.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordKey {
    /// Its offset in the file. The line is the value.
    Offset,
    /// The text before this separator.
    Before(String),
}

/// Divides a line after a number of fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    pub separator: String,
    pub key_fields: u32,
}

impl Cut {
    /// Returns key and value. A line with too few fields is a key with an empty value.
    pub fn cut<'a>(&self, line: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        cut(line, self.separator.as_bytes(), self.key_fields)
    }
}

/// Divides a line at the separator after `key_fields` fields.
pub fn cut<'a>(line: &'a [u8], separator: &[u8], key_fields: u32) -> (&'a [u8], &'a [u8]) {
    let next = |at: usize, _| Some(at + find(&line[at..], separator)? + separator.len());
    match (0..key_fields.max(1)).try_fold(0, next) {
        Some(value) => (&line[..value - separator.len()], &line[value..]),
        None => (line, &[]),
    }
}

/// The `hashCode` of a Java class, for a whole key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hash {
    /// That of Hadoop's `Text`, over bytes.
    Text,
    /// That of `String`, over UTF-16.
    String,
    /// That of Hadoop's `LongWritable`: the lower half of the number.
    Long,
}

impl Hash {
    pub(super) fn of(self, key: &[u8]) -> u32 {
        match self {
            Self::Text => hash_bytes(1, key),
            Self::String => String::from_utf8_lossy(key).encode_utf16().map(u32::from).fold(0, hash_step),
            Self::Long => String::from_utf8_lossy(key).parse::<u64>().unwrap_or(0) as u32,
        }
    }
}

/// Continues a hash as Hadoop does. Bytes are signed in Java.
pub(super) fn hash_bytes(hash: u32, bytes: &[u8]) -> u32 {
    bytes.iter().map(|byte| i32::from(byte.cast_signed()).cast_unsigned()).fold(hash, hash_step)
}

fn hash_step(hash: u32, next: u32) -> u32 {
    hash.wrapping_mul(31).wrapping_add(next)
}

impl Streaming {
    /// Returns how the lines of a combiner are divided.
    ///
    /// Hadoop divides them like those of the reducer. That shortens keys of several fields, and so ruins a secondary
    /// sort if the combiner happens to run. With the mapper's number of fields, the result does not depend on that.
    pub fn combine_output(&self) -> &Cut {
        let is_alike = self.map_output.separator == self.reduce_output.separator;
        if is_alike { &self.map_output } else { &self.reduce_output }
    }

    /// Divides a line of a combiner, which may be written like the lines of the reducer, or like those that the
    /// combiner has read. The shorter key counts.
    pub fn cut_combined<'a>(&self, line: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let separator = self.reduce_input.as_bytes();
        let fields =
            if self.reduce_input == self.map_output.separator { self.map_output.key_fields } else { 1 };
        let written = self.combine_output().cut(line);
        let read = cut(line, separator, fields);
        match if read.0.len() <= written.0.len() { read } else { written } {
            // A key with too few fields was followed by the separator, too.
            (key, value) if key.len() == line.len() => (key.trim_suffix(separator), value),
            pair => pair,
        }
    }

    /// Returns the URL under which Hadoop knows a file, given its absolute path.
    pub fn url(&self, path: &str) -> String {
        let below = self.root.as_ref().and_then(|root| path.strip_prefix(root.trim_end_matches('/')));
        match below {
            Some(rest) if rest.starts_with('/') => format!("hdfs://{rest}"),
            _ if path.starts_with('/') => format!("file:{path}"),
            _ => path.to_owned(),
        }
    }
}
