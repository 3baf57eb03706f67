//! Merges sorted pairs from many sources within a memory budget.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;

use super::block;
use super::groups::Pairs;
use super::run_file::{RunWriter, Source};
use super::task::{Control, open_file_limit};
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::key_fields::Order;
use crate::logic::loser_tree::LoserTree;

/// Merging more sources at once costs more in seeks and comparisons than another pass.
const MAX_FAN_IN: usize = 512;
/// The memory of a source besides its blocks, in bytes.
const SOURCE_OVERHEAD: usize = 4 << 10;

/// Reads the pairs of a source.
struct Cursor {
    from: io::Take<File>,
    /// The map task that wrote the source; see [`Source::map`].
    map: Option<u32>,
    raw: Vec<u8>,
    compressed: Vec<u8>,
    max_block: usize,
    key: Range<usize>,
    value: Range<usize>,
    order: Order,
    /// The [prefix](Order::prefix) of the key, which decides most comparisons.
    prefix: u64,
    exhausted: bool,
}

impl Cursor {
    fn open(Source { map, path, extent }: &Source, order: &Order) -> Result<Self, TaskFailure> {
        let opened = File::open(path).and_then(|mut file| {
            file.seek(SeekFrom::Start(extent.offset))?;
            Ok(file.take(extent.length))
        });
        let from = opened.map_err(|error| match error.raw_os_error() {
            // The file exists, but this process has too many open files.
            Some(libc::EMFILE | libc::ENFILE) => TaskFailure::machine(format!(
                "cannot open {}: {error}; increase the limit of open files (ulimit -n)",
                path.display()
            )),
            _ => lost(*map, &error),
        })?;
        let mut cursor = Self {
            from,
            map: *map,
            raw: Vec::new(),
            compressed: Vec::new(),
            max_block: extent.block_capacity(),
            key: 0..0,
            value: 0..0,
            order: order.clone(),
            prefix: 0,
            exhausted: false,
        };
        cursor.advance()?;
        Ok(cursor)
    }

    #[inline]
    fn key(&self) -> &[u8] {
        &self.raw[self.key.clone()]
    }

    #[inline]
    fn value(&self) -> &[u8] {
        &self.raw[self.value.clone()]
    }

    /// Moves on to the next pair. Returns the number of bytes that were read from the source.
    #[inline]
    fn advance(&mut self) -> Result<u64, TaskFailure> {
        let mut read = 0;
        if self.value.end == self.raw.len() {
            if self.from.limit() == 0 {
                self.exhausted = true;
                return Ok(0);
            }
            read = self.next_block()?;
        }
        (self.key, self.value) =
            block::pair(&self.raw, self.value.end).map_err(|error| lost(self.map, &error))?;
        self.prefix = self.order.prefix(self.key());
        Ok(read)
    }

    fn next_block(&mut self) -> Result<u64, TaskFailure> {
        self.value = 0..0;
        block::read_block(&mut self.from, &mut self.raw, &mut self.compressed, self.max_block)
            .map_err(|error| lost(self.map, &error))
    }
}

/// Returns the failure for a source that cannot be read.
fn lost(map: Option<u32>, error: &io::Error) -> TaskFailure {
    match map {
        Some(map) => TaskFailure::lost(map, format!("cannot read the output of map-{map}: {error}")),
        None => TaskFailure::machine(format!("cannot read a temporary file of this task: {error}")),
    }
}

/// Reads all sources to the end. Returns the map tasks whose output is missing or damaged.
///
/// # Errors
/// If the check cannot be completed.
pub(super) fn unreadable_sources(sources: &[Source], control: &Control) -> Result<Vec<u32>, TaskFailure> {
    let mut lost = Vec::new();
    for source in sources.iter().filter(|source| source.extent.pairs > 0) {
        let opened = Merge::open(std::slice::from_ref(source), &Order::Bytes, control);
        let read = opened.and_then(|mut merge| merge.drain(|_, _| Ok(())));
        match read {
            Err(TaskFailure { cause: Cause::Lost { maps }, .. }) => lost.extend(maps),
            other => other?,
        }
    }
    Ok(lost)
}

/// Merges sources by key. Pairs with equal keys keep the order of the sources. Reading updates the progress, and checks
/// whether the task was cancelled.
pub(super) struct Merge<'a> {
    cursors: Vec<Cursor>,
    tree: LoserTree,
    control: &'a Control,
    /// The number of pairs that were read.
    pub(super) pairs: u64,
}

impl<'a> Merge<'a> {
    /// Opens all sources. There must be at least one, and they must be sorted in this order.
    pub(super) fn open(sources: &[Source], order: &Order, control: &'a Control) -> Result<Self, TaskFailure> {
        let cursors = sources.iter().map(|source| Cursor::open(source, order));
        let cursors = cursors.collect::<Result<Vec<_>, _>>()?;
        let tree = LoserTree::new(cursors.len(), |a, b| precedes(&cursors, a, b));
        Ok(Self { cursors, tree, control, pairs: 0 })
    }
}

#[inline]
fn precedes(cursors: &[Cursor], a: usize, b: usize) -> bool {
    let x = &cursors[a];
    let y = &cursors[b];
    if x.exhausted || y.exhausted {
        return (x.exhausted, a) < (y.exhausted, b);
    }
    if x.prefix != y.prefix {
        return x.prefix < y.prefix;
    }
    match x.order.compare(x.key(), y.key()) {
        Ordering::Equal => a < b,
        order => order.is_lt(),
    }
}

impl Pairs for Merge<'_> {
    #[inline]
    fn peek(&self) -> Option<(&[u8], &[u8])> {
        let cursor = &self.cursors[self.tree.winner()];
        if cursor.exhausted { None } else { Some((cursor.key(), cursor.value())) }
    }

    #[inline]
    fn advance(&mut self) -> Result<(), TaskFailure> {
        let winner = self.tree.winner();
        let read = self.cursors[winner].advance()?;
        if read > 0 {
            self.control.add_done(read);
            self.control.check()?;
        }
        self.pairs += 1;
        let cursors = &self.cursors;
        self.tree.replay(|a, b| precedes(cursors, a, b));
        Ok(())
    }
}

/// Returns how many files a merge may open. Merges in all slots, usually one for each processor, then use at most half
/// of the files that the process may open.
fn max_open_sources(open_files: u64, processors: usize) -> usize {
    let share = usize::try_from(open_files).unwrap_or(usize::MAX) / 2 / processors;
    share.clamp(2, MAX_FAN_IN)
}

/// Returns how many of these sources can be merged at once within `memory` bytes, but at least two.
fn fan_in(sources: &[Source], memory: usize) -> usize {
    // A compressed block needs a second buffer.
    let memory_of = |source: &Source| 2 * source.extent.block_capacity() + SOURCE_OVERHEAD;
    let max_memory = sources.iter().map(memory_of).max().unwrap_or(1);
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    (memory / max_memory).clamp(2, max_open_sources(open_file_limit(), processors))
}

/// Merges adjacent sources into files in `scratch` until the remaining ones can be merged at once within `memory`
/// bytes. The next call overwrites these files.
pub(super) fn merge_to_fit(
    mut sources: Vec<Source>,
    order: &Order,
    memory: usize,
    compress: bool,
    scratch: &Path,
    control: &Control,
) -> Result<Vec<Source>, TaskFailure> {
    sources.retain(|source| source.extent.pairs > 0);
    let mut files = 0;
    let mut temporary = HashSet::new();
    loop {
        let max_sources = fan_in(&sources, memory);
        if sources.len() <= max_sources {
            return Ok(sources);
        }
        // One pass: merge only as many sources as necessary. They must be adjacent, so that pairs with equal keys keep
        // the order of the sources.
        let mut merged: Vec<Source> = Vec::new();
        while merged.len() + sources.len() > max_sources && sources.len() > 1 {
            let excess = merged.len() + sources.len() - max_sources;
            let rest = sources.split_off((excess + 1).min(max_sources).min(sources.len()));
            let group = std::mem::replace(&mut sources, rest);
            files += 1;
            let path = scratch.join(format!("merged-{files}"));
            let mut writer = RunWriter::create(path.clone(), 1, compress)?;
            writer.push_all(&mut Merge::open(&group, order, control)?)?;
            merged.push(writer.into_source()?);
            // Otherwise, each pass would need disk space for all pairs again.
            for Source { path, .. } in group.iter().filter(|source| temporary.remove(&source.path)) {
                let _ = fs::remove_file(path);
            }
            temporary.insert(path);
        }
        merged.append(&mut sources);
        sources = merged;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::extent::Extent;

    fn run(dir: &Path, map: u32, pairs: &[(Vec<u8>, Vec<u8>)]) -> Source {
        let mut writer =
            RunWriter::create(dir.join(format!("run-{map}")), 1, map.is_multiple_of(2)).expect("created");
        for (key, value) in pairs {
            writer.push(key, value).expect("written");
        }
        let (path, index) = writer.finish().expect("finished");
        Source { map: Some(map), path, extent: index.0[0] }
    }

    type Found = Vec<(Vec<u8>, Vec<u8>)>;

    fn contents(sources: &[Source]) -> Result<Found, TaskFailure> {
        let control = Control::default();
        let mut merge = Merge::open(sources, &Order::Bytes, &control)?;
        let mut found = Vec::new();
        while let Some((key, value)) = merge.peek() {
            found.push((key.to_vec(), value.to_vec()));
            merge.advance()?;
        }
        Ok(found)
    }

    #[test]
    fn sources_are_merged_in_several_passes_and_equal_keys_keep_their_order() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut random = fastrand::Rng::with_seed(3);
        let mut expected = Vec::new();
        let mut sources = Vec::new();
        for map in 0..37u32 {
            let mut keys: Vec<Vec<u8>> = (0..random.usize(0..400))
                .map(|_| (0..random.usize(0..11)).map(|_| random.u8(b'a'..=b'b')).collect())
                .collect();
            keys.sort();
            let value = |position: usize| format!("{map}.{position}").into_bytes();
            let pairs: Vec<_> =
                keys.into_iter().enumerate().map(|(position, key)| (key, value(position))).collect();
            expected.extend(pairs.iter().cloned().map(|(key, value)| (key, map, value)));
            sources.push(run(dir.path(), map, &pairs));
        }
        expected.sort_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
        let expected: Vec<_> = expected.into_iter().map(|(key, _, value)| (key, value)).collect();

        for memory in [0, 100_000, 1 << 30] {
            let (order, control) = (&Order::Bytes, Control::default());
            let scratch = tempfile::tempdir().expect("a directory");
            let merged = merge_to_fit(sources.clone(), order, memory, false, scratch.path(), &control);
            let merged = merged.expect("merged");
            assert!(merged.len() <= fan_in(&merged, memory));
            let files = fs::read_dir(scratch.path()).expect("readable").count();
            assert!(files <= merged.len(), "{files} files are left, also of earlier passes");
            assert_eq!(contents(&merged), Ok(expected.clone()), "{memory} bytes");
        }
    }

    #[test]
    fn the_merges_of_all_processors_leave_half_of_the_files_to_others() {
        let limits = [(1024, 2, 256), (1 << 20, 2, MAX_FAN_IN), (u64::MAX, 1, MAX_FAN_IN), (64, 64, 2)];
        for (open_files, processors, expected) in limits {
            assert_eq!(max_open_sources(open_files, processors), expected);
        }
    }

    #[test]
    fn the_error_of_a_missing_or_damaged_source_names_its_map_task() {
        let dir = tempfile::tempdir().expect("a directory");
        let pairs: Vec<_> = (0..10_000u32).map(|n| (n.to_be_bytes().to_vec(), vec![0; 10])).collect();
        let source = run(dir.path(), 7, &pairs);
        let extent = source.extent;
        let bytes = std::fs::read(&source.path).expect("readable");
        assert_eq!(contents(std::slice::from_ref(&source)), Ok(pairs));
        let mut flipped = bytes.clone();
        flipped[bytes.len() / 2] ^= 1;
        let longer = Extent { length: extent.length + 1, ..extent };
        let shorter = Extent { length: extent.length - 1, ..extent };
        let smaller = Extent { longest_block: 100, ..extent };
        for (bytes, extent) in [
            (None, extent),
            (Some(&bytes[..extent.length as usize - 1]), extent),
            (Some(&flipped[..]), extent),
            (Some(&bytes[..]), longer),
            (Some(&bytes[..]), shorter),
            (Some(&bytes[..]), smaller),
        ] {
            let path = dir.path().join("damaged");
            let _ = std::fs::remove_file(&path);
            bytes.into_iter().for_each(|bytes| std::fs::write(&path, bytes).expect("written"));
            let failure = contents(&[Source { map: Some(7), path, extent }]).expect_err("it is damaged");
            assert_eq!(failure.cause, Cause::Lost { maps: vec![7] });
        }
    }
}
