//! Writes a bbolt database from sorted entries, from the first page to the last. `files::bolt` describes the format.
//!
//! A page is written as soon as it is full, so children precede their parents, and only one page of each level is in
//! memory. The meta pages at the start name the root and the length. So a database is written twice: once to learn its
//! [`Layout`], and once behind the [`head`](Layout::head) for that.

use std::mem::take;

const PAGE_BYTES: usize = 4096;
/// The size of the header of a page, and of an element.
const HEADER_BYTES: usize = 16;

pub(crate) const MAGIC: u32 = 0xed0c_daed;
pub const VERSION: u32 = 2;

/// The kinds of pages.
pub(crate) const BRANCH: u16 = 0x01;
pub(crate) const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREELIST: u16 = 0x10;

/// The flag of an element whose value is a bucket.
pub(crate) const IS_BUCKET: u32 = 1;

/// The page after the two meta pages. It lists the free pages, of which there are none.
const FREELIST_PAGE: u64 = 2;

/// The receiver of the pages wants no more.
#[derive(Debug)]
pub struct Stopped;

/// Takes the pages that follow the head.
pub type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), Stopped>;

/// What the meta pages say about the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    /// Returns the length of the database, with its head.
    pub fn bytes(self) -> usize {
        self.pages as usize * PAGE_BYTES
    }

    /// Returns the meta pages and the list of free pages.
    pub fn head(self) -> Vec<u8> {
        let mut head = Vec::new();
        for page in 0..FREELIST_PAGE {
            let mut meta = [MAGIC, VERSION, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat();
            // Transactions take turns at the meta pages, so the number of the page serves as that of its transaction.
            meta.extend([self.root, 0, FREELIST_PAGE, self.pages, page].map(u64::to_le_bytes).concat());
            meta.extend(fnv(&meta).to_le_bytes());
            head.extend(header(page, META, 0, 1));
            head.extend(meta);
            head.resize(head.len().next_multiple_of(PAGE_BYTES), 0);
        }
        head.extend(header(FREELIST_PAGE, FREELIST, 0, 1));
        head.resize(head.len().next_multiple_of(PAGE_BYTES), 0);
        head
    }
}

/// Returns the checksum of a meta page: FNV-1a.
pub(crate) fn fnv(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

fn header(page: u64, kind: u16, elements: usize, pages: usize) -> Vec<u8> {
    let elements = u16::try_from(elements).expect("a node is closed before it has so many elements");
    let further = pages as u32 - 1;
    [&page.to_le_bytes()[..], &kind.to_le_bytes(), &elements.to_le_bytes(), &further.to_le_bytes()].concat()
}

/// A key with its value in a leaf, or with its child in a branch.
struct Entry {
    key: Vec<u8>,
    value: Vec<u8>,
    child: u64,
}

impl Entry {
    fn bytes(&self) -> usize {
        HEADER_BYTES + self.key.len() + self.value.len()
    }
}

/// The entries of a page, which may continue on further pages.
#[derive(Default)]
struct Node {
    entries: Vec<Entry>,
    bytes: usize,
}

impl Node {
    fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes();
        self.entries.push(entry);
    }

    fn pop(&mut self) -> Option<Entry> {
        self.entries.pop().inspect(|entry| self.bytes -= entry.bytes())
    }

    /// Whether the node should end before this entry. It rather takes another page than leave more than an eighth
    /// unused: values of just over half a page would double the file, which counts for etcd's quota.
    fn is_full(&self, next: &Entry) -> bool {
        let used = HEADER_BYTES + self.bytes;
        let size = used.next_multiple_of(PAGE_BYTES);
        used + next.bytes() > size && size - used <= size / 8
    }
}

/// Writes the buckets of a database, one after the other.
pub struct Writer<'a> {
    sink: Sink<'a>,
    next_page: u64,
    /// The last node of each level of the current bucket, from the leaf upwards.
    levels: Vec<Node>,
    /// The finished buckets.
    buckets: Node,
}

impl<'a> Writer<'a> {
    pub fn new(sink: Sink<'a>) -> Writer<'a> {
        Writer { sink, next_page: FREELIST_PAGE + 1, levels: vec![Node::default()], buckets: Node::default() }
    }

    /// Adds an entry to the current bucket. Keys must ascend.
    pub fn put(&mut self, key: &[u8], value: Vec<u8>) -> Result<(), Stopped> {
        let last = self.levels[0].entries.last();
        assert!(last.is_none_or(|last| *last.key < *key), "the keys of a bucket must ascend");
        self.add(0, Entry { key: key.to_vec(), value, child: 0 })
    }

    /// Ends the current bucket, and gives it its name.
    pub fn end_bucket(&mut self, name: &str) -> Result<(), Stopped> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.close(level)?;
            level += 1;
        }
        let top = take(&mut self.levels[level]);
        self.levels.truncate(1);
        let root = self.write(&top, if level == 0 { LEAF } else { BRANCH }, 0)?;
        let value = [root, 0].map(u64::to_le_bytes).concat();
        self.buckets.push(Entry { key: name.into(), value, child: 0 });
        Ok(())
    }

    /// Writes the list of the buckets.
    pub fn finish(mut self) -> Result<Layout, Stopped> {
        let mut buckets = take(&mut self.buckets);
        buckets.entries.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let root = self.write(&buckets, LEAF, IS_BUCKET)?;
        Ok(Layout { root, pages: self.next_page })
    }

    fn add(&mut self, level: usize, entry: Entry) -> Result<(), Stopped> {
        if level == self.levels.len() {
            self.levels.push(Node::default());
        }
        let node = &mut self.levels[level];
        if node.is_full(&entry) && (level == 0 || node.entries.len() > 2) {
            // bbolt panics when it rebalances the only child of a branch. So the next branch begins with two.
            let moved = if level == 0 { None } else { node.pop() };
            self.close(level)?;
            if let Some(moved) = moved {
                self.levels[level].push(moved);
            }
        }
        self.levels[level].push(entry);
        Ok(())
    }

    /// Writes the last node of a level, and adds it to its parent.
    fn close(&mut self, level: usize) -> Result<(), Stopped> {
        let mut node = take(&mut self.levels[level]);
        let child = self.write(&node, if level == 0 { LEAF } else { BRANCH }, 0)?;
        let key = take(&mut node.entries[0].key);
        self.add(level + 1, Entry { key, value: Vec::new(), child })
    }

    /// Returns the number of the first page of the node. `flags` are those of the elements of a leaf.
    fn write(&mut self, node: &Node, kind: u16, flags: u32) -> Result<u64, Stopped> {
        let page = self.next_page;
        let used = HEADER_BYTES + node.bytes;
        let pages = used.div_ceil(PAGE_BYTES);
        self.next_page += pages as u64;
        let mut elements = header(page, kind, node.entries.len(), pages);
        let mut data_start = HEADER_BYTES * (1 + node.entries.len());
        for Entry { key, value, child } in &node.entries {
            let position = (data_start - elements.len()) as u32;
            if kind == LEAF {
                let fields = [flags, position, key.len() as u32, value.len() as u32];
                elements.extend_from_slice(fields.map(u32::to_le_bytes).as_flattened());
            } else {
                elements.extend_from_slice([position, key.len() as u32].map(u32::to_le_bytes).as_flattened());
                elements.extend_from_slice(&child.to_le_bytes());
            }
            data_start += key.len() + value.len();
        }
        (self.sink)(&elements)?;
        for entry in &node.entries {
            (self.sink)(&entry.key)?;
            (self.sink)(&entry.value)?;
        }
        (self.sink)(&[0; PAGE_BYTES][..pages * PAGE_BYTES - used])?;
        Ok(page)
    }
}
