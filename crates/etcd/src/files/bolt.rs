//! Reads the buckets of a bbolt database, in bounded time and memory whatever the file contains.
//!
//! ```text
//! page   := id(u64) flags(u16) count(u16) further pages(u32) element...
//! meta   := page header, magic(u32) version(u32) page size(u32) flags(u32) bucket freelist(u64) pages(u64)
//!           transaction(u64) checksum(u64, FNV-1a)                                       pages 0 and 1
//! branch := position(u32) key length(u32) child(u64)                                     an element
//! leaf   := flags(u32) position(u32) key length(u32) value length(u32)                   an element
//! bucket := root page(u64) sequence(u64) [page]                 a value; the page follows if the root is 0
//! ```
//!
//! Numbers are little-endian, as on all common machines. A position counts from its element.

use std::io::{Read, Seek, SeekFrom};

use super::{Error, damaged};
use crate::logic::bolt::{BRANCH, IS_BUCKET, LEAF, MAGIC, VERSION, fnv};

/// The size of the header of a page, of an element, and of the header of a bucket.
const HEADER: u64 = 16;
const META: usize = 64;

/// A tree of this depth would have billions of keys.
const MAX_DEPTH: usize = 32;
const MAX_KEY_BYTES: u32 = 32 << 10;
/// Twice the largest value of the store.
const MAX_VALUE_BYTES: u64 = 16 << 20;

/// The place of some bytes in the file.
#[derive(Clone, Copy, Debug)]
struct Extent {
    start: u64,
    length: u64,
}

/// A file, or bytes in memory.
pub trait Source: Read + Seek {}

impl<T: Read + Seek> Source for T {}

pub(super) struct Bolt<'a> {
    file: Box<dyn Source + 'a>,
    page_size: u64,
    pages: u64,
    root: u64,
}

/// An entry of a bucket.
pub(super) struct Entry {
    pub key: Vec<u8>,
    value: Extent,
    is_bucket: bool,
}

/// A position in a bucket.
pub struct Cursor {
    /// The pages from the root to the current leaf.
    path: Vec<Page>,
    /// The number of pages that it may still visit. A tree has no page twice.
    budget: u64,
    last_key: Option<Vec<u8>>,
}

struct Page {
    extent: Extent,
    is_leaf: bool,
    elements: Vec<u8>,
    /// The position of the next element in `elements`.
    next: usize,
    /// The position in the page up to which its bytes are taken. Entries that overlap could repeat a large value.
    used: u64,
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("the field is within its structure")
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(field(bytes, at))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(field(bytes, at))
}

impl<'a> Bolt<'a> {
    /// Finds the last transaction in a file of this length.
    pub fn open(file: Box<dyn Source + 'a>, length: u64) -> Result<Bolt<'a>, Error> {
        let mut bolt = Bolt { file, page_size: 0, pages: 0, root: 0 };
        let mut newest = None;
        // The first meta page may be incomplete after a crash, so the place of the second is not known.
        for start in [0].into_iter().chain((9..=16).map(|bits| 1 << bits)) {
            if start + HEADER + META as u64 > length {
                break;
            }
            let meta = bolt.read(Extent { start: start + HEADER, length: META as u64 })?;
            let page_size = u64::from(u32_at(&meta, 8));
            let transaction = Some(u64_at(&meta, 48));
            let is_valid = (u32_at(&meta, 0), u32_at(&meta, 4)) == (MAGIC, VERSION)
                && u64_at(&meta, 56) == fnv(&meta[..56])
                && page_size >= 512
                && (start == 0 || start == page_size);
            if is_valid && transaction > newest {
                newest = transaction;
                bolt.page_size = page_size;
                bolt.root = u64_at(&meta, 16);
                bolt.pages = u64_at(&meta, 40);
            }
        }
        match bolt.pages.saturating_mul(bolt.page_size) {
            _ if newest.is_none() => Err(Error::Foreign),
            needed if needed > length => {
                damaged(format!("it is truncated: it has {length} of {needed} bytes"))
            }
            _ => Ok(bolt),
        }
    }

    fn read(&mut self, Extent { start, length }: Extent) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; length as usize];
        self.file.seek(SeekFrom::Start(start))?;
        self.file.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads a page of the file, and takes it from the budget.
    fn page(&mut self, id: u64, budget: &mut u64) -> Result<Page, Error> {
        if id < 2 || id >= self.pages {
            return damaged(format!("it refers to page {id}, but has {} pages", self.pages));
        }
        let start = id * self.page_size;
        let header = self.read(Extent { start, length: HEADER })?;
        let pages = 1 + u64::from(u32_at(&header, 12));
        if u64_at(&header, 0) != id || pages > self.pages - id {
            return damaged(format!("page {id} has an invalid header"));
        }
        let Some(left) = budget.checked_sub(pages) else {
            return damaged(format!("page {id} is part of a cycle"));
        };
        *budget = left;
        self.elements(Extent { start, length: pages * self.page_size })
    }

    fn elements(&mut self, extent: Extent) -> Result<Page, Error> {
        let header = self.read(Extent { length: HEADER, ..extent })?;
        let flags = u16::from_le_bytes(field(&header, 8));
        let count = u16::from_le_bytes(field(&header, 10));
        let used = HEADER * (1 + u64::from(count));
        if !matches!(flags, BRANCH | LEAF) || used > extent.length {
            return damaged(format!("the page at byte {} is not part of a tree", extent.start));
        }
        let elements = self.read(Extent { start: extent.start + HEADER, length: used - HEADER })?;
        Ok(Page { extent, is_leaf: flags == LEAF, elements, next: 0, used })
    }

    fn cursor(&mut self, root: u64) -> Result<Cursor, Error> {
        let mut budget = self.pages;
        Ok(Cursor { path: vec![self.page(root, &mut budget)?], budget, last_key: None })
    }

    /// Returns a cursor for a bucket of the top level, if it exists.
    pub fn bucket(&mut self, name: &str) -> Result<Option<Cursor>, Error> {
        let mut top = self.cursor(self.root)?;
        while let Some(Entry { key, value, is_bucket }) = self.next(&mut top)? {
            if key != name.as_bytes() {
                continue;
            }
            if !is_bucket || value.length < HEADER {
                return damaged(format!("{name:?} is not a bucket"));
            }
            let inline = Extent { start: value.start + HEADER, length: value.length - HEADER };
            return match u64_at(&self.read(Extent { length: HEADER, ..value })?, 0) {
                0 if inline.length < HEADER => damaged(format!("the bucket {name:?} has no page")),
                // It has no children.
                0 => Ok(Some(Cursor { path: vec![self.elements(inline)?], budget: 0, last_key: None })),
                root => self.cursor(root).map(Some),
            };
        }
        Ok(None)
    }

    /// Returns the next entry, in the order of the keys.
    pub fn next(&mut self, cursor: &mut Cursor) -> Result<Option<Entry>, Error> {
        while let Some(page) = cursor.path.last_mut() {
            let at = page.next;
            let Some(element) = page.elements.get(at..at + HEADER as usize) else {
                cursor.path.pop();
                continue;
            };
            page.next += HEADER as usize;
            if !page.is_leaf {
                let child = u64_at(element, 8);
                if cursor.path.len() == MAX_DEPTH {
                    return damaged(format!("page {child} is part of a cycle"));
                }
                cursor.path.push(self.page(child, &mut cursor.budget)?);
                continue;
            }
            let [flags, position, key_bytes, value_bytes] = [0, 4, 8, 12].map(|at| u32_at(element, at));
            let start = HEADER + at as u64 + u64::from(position);
            let end = start + u64::from(key_bytes) + u64::from(value_bytes);
            if start < page.used || end > page.extent.length || key_bytes > MAX_KEY_BYTES {
                return damaged(format!("the page at byte {} has an invalid entry", page.extent.start));
            }
            page.used = end;
            let key = Extent { start: page.extent.start + start, length: key_bytes.into() };
            let value = Extent { start: key.start + key.length, length: value_bytes.into() };
            let key = self.read(key)?;
            if cursor.last_key.replace(key.clone()).is_some_and(|last| last >= key) {
                return damaged(format!("the keys at byte {} are out of order, or repeated", value.start));
            }
            return Ok(Some(Entry { key, value, is_bucket: flags & IS_BUCKET != 0 }));
        }
        Ok(None)
    }

    pub fn value(&mut self, entry: &Entry) -> Result<Vec<u8>, Error> {
        if entry.is_bucket || entry.value.length > MAX_VALUE_BYTES {
            return damaged(format!(
                "the value at byte {} is a bucket, or exceeds 16 MiB",
                entry.value.start
            ));
        }
        self.read(entry.value)
    }
}
