//! Divides inputs into splits, one for each map task.
//!
//! A split is a part of a large file, or several small files. A part is a range of bytes, chosen without reading the
//! file. It contains the lines that *start* in the range. Its reader starts after the first line end at or after
//! `offset - 1`, and reads beyond the end of the range to finish the last line. So every line belongs to exactly one
//! split.

pub(crate) mod encoding;
mod format;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::encoding::{FileRanges, InvalidSplit};
pub(crate) use self::format::Format;
#[cfg(feature = "engine")]
pub(crate) use self::format::MAX_CHUNK_BYTES;

/// The maximum size of a split, unless there would be too many. Its pairs should fit into the memory of a task, so that
/// they are sorted only once.
const MAX_SPLIT: u64 = 64 << 20;
/// The number of splits at which they become larger. More tasks would need a larger plan, and divide the map output
/// into smaller pieces for the reducers.
const MANY_SPLITS: u64 = 20_000;
/// The minimum size of a split, because every task has a fixed cost.
const MIN_SPLIT: u64 = 1 << 20;
/// The number of tasks for each slot. With more than one, slots finish at about the same time.
const TASKS_PER_SLOT: u64 = 4;
/// The last split of a file may be longer by this fraction, which avoids a tiny split at the end.
const SLACK: u64 = 10;
/// The input size that justifies another reducer.
const MIN_BYTES_PER_REDUCER: u64 = 32 << 20;
/// The same for a job of functions, in which each record costs more.
const MIN_BYTES_PER_FUNCTION_REDUCER: u64 = 4 << 20;
/// The maximum input size of a reducer.
const MAX_BYTES_PER_REDUCER: u64 = 1 << 30;

/// The maximum number of files that the description of a split names.
const MAX_NAMED: usize = 5;

/// The compression of a file. Compressed files cannot be split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compression {
    /// Not compressed.
    Plain,
    /// `.gz`. It also stands for `.bz2`, `.xz`, `.deflate`, `.snappy` and `.lz4`, which a reader tells apart.
    Gzip,
    /// `.zst`
    Zstd,
}

impl Compression {
    /// Returns the compression that a file name suggests.
    pub fn of(path: &str) -> Self {
        Format::of_name(path).compression()
    }

    /// Returns whether a file name suggests an unsupported format.
    pub fn is_unsupported(path: &str) -> bool {
        format::UNSUPPORTED.iter().any(|end| path.ends_with(end))
    }

    /// The number of bytes at the start of a file that identify its format.
    pub const HEAD: u64 = 262;

    /// Returns the compression of a file by its first [`HEAD`](Self::HEAD) bytes, or `None` if the format is not
    /// supported.
    pub fn of_head(head: &[u8]) -> Option<Self> {
        Format::of_head(head).map(Format::compression)
    }
}

/// Returns whether an input is an object in an object store (`s3://bucket/key`) rather than a path.
pub fn is_url(input: &str) -> bool {
    input.split_once("://").is_some_and(|(scheme, _)| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    })
}

/// An input file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InputFile {
    /// Its path, or the URL of an object.
    pub path: String,
    /// How it is compressed.
    pub compression: Compression,
    /// Its size, and what identifies its content.
    pub version: FileVersion,
}

/// Identifies the content of a file, to detect changes while a job runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileVersion {
    /// The size in bytes.
    pub size: u64,
    /// A hash of the first and last bytes of a file, or of the tag (`ETag`) of an object. 0 if unknown. 16 bits are
    /// enough together with the size, and keep the plan of a job small.
    pub fingerprint: u16,
}

/// A file that a map task reads, or a part of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileRange {
    /// The path of the file, or the URL of an object.
    pub file: String,
    /// The offset of the first byte.
    pub offset: u64,
    /// The length in bytes.
    pub length: u64,
    /// The compression of the file. A compressed file is not divided.
    pub compression: Compression,
    /// The version of the file when the job was planned.
    pub version: FileVersion,
}

/// The whole file.
impl From<InputFile> for FileRange {
    fn from(InputFile { path, compression, version }: InputFile) -> Self {
        Self { file: path, offset: 0, length: version.size, compression, version }
    }
}

impl fmt::Display for FileRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, bytes {} to {}", self.file, self.offset, self.offset.saturating_add(self.length))
    }
}

/// The input of a map task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// The total length of its ranges in bytes.
    pub length: u64,
    /// The encoded ranges.
    ranges: Bytes,
}

impl Split {
    /// Creates a split. The ranges are read in this order.
    pub fn new(ranges: &[FileRange]) -> Self {
        let length = ranges.iter().fold(0, |sum: u64, range| sum.saturating_add(range.length));
        Self { length, ranges: encoding::encode(ranges).into() }
    }

    /// Returns the files and parts of files to read, in order.
    pub fn ranges(&self) -> FileRanges<'_> {
        FileRanges::new(&self.ranges)
    }

    /// Returns the size of the encoded ranges in bytes.
    pub fn encoded_len(&self) -> usize {
        self.ranges.len()
    }
}

impl fmt::Display for Split {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut ranges = self.ranges().flatten();
        let first: Vec<FileRange> = ranges.by_ref().take(MAX_NAMED).collect();
        match (first.as_slice(), ranges.last()) {
            ([], _) => f.write_str("none"),
            ([range], _) => range.fmt(f),
            (files, None) => {
                let names: Vec<&str> = files.iter().map(|range| range.file.as_str()).collect();
                write!(f, "one of {}", names.join(", "))
            }
            ([first, ..], Some(last)) => {
                write!(f, "one of {} files, from {} to {}", self.ranges().count(), first.file, last.file)
            }
        }
    }
}

/// Returns the size of splits for this amount of input and number of slots.
pub fn split_bytes(input_bytes: u64, slots: u32) -> u64 {
    piece_bytes(input_bytes, u64::from(slots.max(1)) * TASKS_PER_SLOT)
}

/// Like [`split_bytes`], for a job of functions. Each of its tasks starts a process, which may load a model.
pub(crate) fn function_split_bytes(input_bytes: u64, slots: u32) -> u64 {
    piece_bytes(input_bytes, u64::from(slots.max(1)))
}

fn piece_bytes(input_bytes: u64, pieces: u64) -> u64 {
    input_bytes.div_ceil(pieces).clamp(MIN_SPLIT, MAX_SPLIT).max(input_bytes.div_ceil(MANY_SPLITS))
}

/// Returns the number of reducers for this amount of input and number of slots: one for small inputs, one per slot for
/// larger ones, and more if a reducer would otherwise get too much.
pub fn reducers(input_bytes: u64, slots: u32) -> u32 {
    reducers_of_size(input_bytes, slots, MIN_BYTES_PER_REDUCER)
}

/// Like [`reducers`], for a job of functions.
pub(crate) fn function_reducers(input_bytes: u64, slots: u32) -> u32 {
    reducers_of_size(input_bytes, slots, MIN_BYTES_PER_FUNCTION_REDUCER)
}

fn reducers_of_size(input_bytes: u64, slots: u32, min_bytes: u64) -> u32 {
    let worthwhile = input_bytes.div_ceil(min_bytes).max(1);
    let needed = input_bytes.div_ceil(MAX_BYTES_PER_REDUCER).max(u64::from(slots.max(1)));
    let most = u64::from(super::job::MAX_REDUCERS);
    u32::try_from(worthwhile.min(needed).min(most)).expect("at most MAX_REDUCERS")
}

/// Divides files into splits of about `split_bytes`. An empty file has no splits.
///
/// Small files that follow each other share a split, but only as many that there are still enough tasks for all slots.
pub fn cut(files: &[InputFile], split_bytes: u64, slots: u32) -> Vec<Split> {
    group(files, split_bytes, split_bytes, slots)
}

/// Like [`cut`], but large files are divided into ranges of about `range_bytes`.
pub(crate) fn group(files: &[InputFile], range_bytes: u64, split_bytes: u64, slots: u32) -> Vec<Split> {
    let tasks = u64::from(slots.max(1)) * TASKS_PER_SLOT;
    let max_files = (files.len() as u64).div_ceil(tasks);
    join(files.iter().flat_map(|file| ranges(file, range_bytes.max(1))), &|ranges, bytes, next| {
        ranges.len() as u64 >= max_files || next.length > split_bytes.saturating_sub(bytes)
    })
}

/// Divides files into ranges of about `range_bytes`, and joins these as Hadoop's `CombineTextInputFormat` does: a split
/// ends when it has at least `split_bytes`. It also ends when it has `max_files`.
pub(crate) fn combine(
    files: &[InputFile],
    range_bytes: u64,
    split_bytes: u64,
    max_files: usize,
) -> Vec<Split> {
    combine_whole(files.iter().flat_map(|file| ranges(file, range_bytes.max(1))), split_bytes, max_files)
}

/// Like [`combine`], but divides no range, and keeps the empty ones.
pub(crate) fn combine_whole(
    ranges: impl IntoIterator<Item = FileRange>,
    split_bytes: u64,
    max_files: usize,
) -> Vec<Split> {
    join(ranges.into_iter(), &|ranges, bytes, _| bytes >= split_bytes || ranges.len() >= max_files)
}

/// Returns whether a split with these ranges and this length ends before the next range.
type IsFull<'a> = &'a dyn Fn(&[FileRange], u64, &FileRange) -> bool;

/// Joins ranges to splits.
fn join(all: impl Iterator<Item = FileRange>, is_full: IsFull<'_>) -> Vec<Split> {
    let mut splits = Vec::new();
    let mut pending: Vec<FileRange> = Vec::new();
    let mut pending_bytes: u64 = 0;
    for range in all {
        if !pending.is_empty() && is_full(&pending, pending_bytes, &range) {
            splits.push(Split::new(&pending));
            pending.clear();
            pending_bytes = 0;
        }
        pending_bytes = pending_bytes.saturating_add(range.length);
        pending.push(range);
    }
    if !pending.is_empty() {
        splits.push(Split::new(&pending));
    }
    splits
}

/// Divides a file into ranges of about `range_bytes`.
pub(crate) fn ranges(file: &InputFile, range_bytes: u64) -> impl Iterator<Item = FileRange> {
    let InputFile { path, compression, version } = file;
    let step = if *compression == Compression::Plain { range_bytes } else { version.size.max(1) };
    let mut offset = 0;
    std::iter::from_fn(move || {
        let left = version.size - offset;
        let length = if left <= step.saturating_add(step / SLACK) { left } else { step };
        let range =
            FileRange { file: path.clone(), offset, length, compression: *compression, version: *version };
        offset += length;
        (length > 0).then_some(range)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(path: &str, size: u64) -> InputFile {
        let version = FileVersion { size, fingerprint: 7 };
        InputFile { path: path.into(), compression: Compression::of(path), version }
    }

    /// Returns the files and lengths of all ranges, by split.
    fn lengths(splits: &[Split]) -> Vec<Vec<(String, u64)>> {
        let range = |range: Result<FileRange, InvalidSplit>| range.map(|range| (range.file, range.length));
        splits
            .iter()
            .map(|split| split.ranges().map(range).collect::<Result<_, _>>().expect("valid"))
            .collect()
    }

    proptest! {
        #[test]
        fn splits_cover_each_file_once_and_in_order(
            sizes in proptest::collection::vec(0u64..5000, 0..20),
            split_bytes in 0u64..700,
            slots in 0u32..4,
        ) {
            let files: Vec<_> = sizes.iter().enumerate().map(|(i, size)| file(&format!("f{i}"), *size)).collect();
            let splits = cut(&files, split_bytes, slots);
            let most = split_bytes.max(1) + split_bytes / 10;
            prop_assert!(splits.iter().all(|split| (1..=most).contains(&split.length)));
            let ranges: Vec<FileRange> =
                splits.iter().flat_map(|split| split.ranges()).collect::<Result<_, _>>().expect("valid");
            let mut ranges = ranges.into_iter().peekable();
            for file in &files {
                let mut next = 0;
                while let Some(range) = ranges.next_if(|range| range.file == file.path) {
                    prop_assert_eq!((range.offset, range.version), (next, file.version));
                    next += range.length;
                }
                prop_assert_eq!(next, file.version.size);
            }
            prop_assert!(ranges.next().is_none());
        }
    }

    #[test]
    fn a_compressed_file_is_not_divided() {
        let splits = cut(&[file("a.gz", 1000), file("b.zst", 1000), file("c.txt", 1000)], 300, 1);
        let c = |length| vec![("c.txt".to_string(), length)];
        let expected =
            [vec![("a.gz".into(), 1000)], vec![("b.zst".into(), 1000)], c(300), c(300), c(300), c(100)];
        assert_eq!(lengths(&splits), expected);
    }

    #[test]
    fn small_files_share_a_split_if_there_are_enough_tasks() {
        let files = |count: u64| (0..count).map(|n| file(&format!("{n}"), 10)).collect::<Vec<_>>();
        let counts =
            |splits: Vec<Split>| splits.iter().map(|split| split.ranges().count()).collect::<Vec<_>>();
        assert_eq!(counts(cut(&files(8), 1000, 2)), [1; 8], "four tasks for each slot");
        assert_eq!(counts(cut(&files(80), 1000, 2)), [10; 8]);
        assert_eq!(counts(cut(&files(80), 50, 2)), [5; 16], "a split has at most 50 bytes");
    }

    #[test]
    fn the_description_of_a_split_names_its_files() {
        let all = |count: usize| {
            let files = (0..count).map(|n| FileRange::from(file(&format!("f{n}"), 10)));
            Split::new(&files.collect::<Vec<_>>()).to_string()
        };
        assert_eq!(all(1), "f0, bytes 0 to 10");
        assert_eq!(all(3), "one of f0, f1, f2");
        assert_eq!(all(60), "one of 60 files, from f0 to f59");
    }

    #[test]
    fn the_number_of_splits_and_reducers_depends_on_the_input_size() {
        const MIB: u64 = 1 << 20;
        assert_eq!((split_bytes(10, 2), reducers(10, 2)), (MIB, 1));
        assert_eq!((split_bytes(0, 0), reducers(0, 0)), (MIB, 1));
        assert_eq!((split_bytes(80 * MIB, 2), reducers(80 * MIB, 2)), (10 * MIB, 2));
        assert_eq!((split_bytes(10_240 * MIB, 2), reducers(10_240 * MIB, 2)), (64 * MIB, 10));
        const TIB: u64 = MIB << 20;
        assert_eq!((split_bytes(TIB, 800), reducers(TIB, 800)), (64 * MIB, 1024));
        assert_eq!(20 * TIB / split_bytes(20 * TIB, 800), MANY_SPLITS - 1);
        assert_eq!(reducers(u64::MAX, 2), super::super::job::MAX_REDUCERS);
    }
}
