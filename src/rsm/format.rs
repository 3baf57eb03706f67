//! The keys and values of a machine in the store. They are a stored format: `docs/reference/rsm-format.md` describes
//! it, and a test has its bytes.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::error::Reason;
use super::identity::Description;
use crate::logic::kv::op::{Op, Range, Record, Revision};

/// The first byte of each entry, of the manifest and of the description.
const FORMAT: u8 = 1;

/// The longest name of a machine. Each of its keys has the name twice.
pub(super) const MAX_NAME_BYTES: usize = 1024;

/// What the store needs for an entry besides its value, roughly.
pub(super) const ENTRY_OVERHEAD_BYTES: u64 = 200;

/// The keys of one machine.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    prefix: String,
}

impl Keys {
    /// The name comes first for the sake of permissions, and again as a hash tag to keep all keys in one shard.
    pub fn new(name: &str) -> Keys {
        assert!(Keys::is_valid(name), "the name must be a valid hash tag");
        Keys { prefix: format!("{name}/{{{name}}}/") }
    }

    pub fn is_valid(name: &str) -> bool {
        (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(['{', '}'])
    }

    /// Returns the name of the machine whose head this key is.
    pub fn name_in_head(key: &[u8]) -> Option<&str> {
        let (name, tag) = std::str::from_utf8(key.strip_suffix(b"}/head")?).ok()?.split_once("/{")?;
        (name == tag && Keys::is_valid(name)).then_some(name)
    }

    fn key(&self, rest: &str) -> Bytes {
        format!("{}{rest}", self.prefix).into()
    }

    /// The number of entries that were ever written.
    pub fn head(&self) -> Bytes {
        self.key("head")
    }

    /// The number of the segment to which entries are written. Each snapshot begins a new one.
    pub fn segment(&self) -> Bytes {
        self.key("segment")
    }

    /// The [`Manifest`] of the snapshot.
    pub fn manifest(&self) -> Bytes {
        self.key("snapshot")
    }

    /// The [`Description`] of the machine.
    pub fn description(&self) -> Bytes {
        self.key("type")
    }

    /// Without this key, a copy of 0.8.0 refuses to write values that need the exact encoding.
    pub fn exact(&self) -> Bytes {
        self.key("is-exact")
    }

    /// Returns the write that sets a flag for the snapshot of this segment. The next snapshot outdates it, whichever
    /// release writes that.
    pub fn flag(&self, flag: Flag, segment: u64) -> Op {
        Op::put(self.key(flag.suffix()), segment.to_string())
    }

    /// Exists while a copy writes a snapshot.
    pub fn claim(&self) -> Bytes {
        self.key("writing")
    }

    pub fn entry(&self, segment: u64, id: EntryId) -> Bytes {
        self.key(&format!("log/{segment:016x}/{:016x}{:016x}", id.writer, id.number))
    }

    pub fn chunk(&self, segment: u64, offset: u64) -> Bytes {
        self.key(&format!("chunk/{segment:016x}/{offset:016x}"))
    }

    pub fn chunks(&self, segment: u64) -> Range {
        Range::prefix(self.key(&format!("chunk/{segment:016x}/")))
    }

    /// Returns the deletion of the entries of some segments.
    pub fn delete_entries(&self, segments: std::ops::Range<u64>) -> Op {
        self.delete("log", segments)
    }

    /// Returns the deletion of the chunks of some segments.
    pub fn delete_chunks(&self, segments: std::ops::Range<u64>) -> Op {
        self.delete("chunk", segments)
    }

    fn delete(&self, kind: &str, segments: std::ops::Range<u64>) -> Op {
        let bound = |segment: u64| self.key(&format!("{kind}/{segment:016x}"));
        Op::DeleteRange { start: bound(segments.start), end: bound(segments.end) }
    }

    /// All keys but the chunks, which come first.
    pub fn followed(&self) -> Range {
        Range { start: self.head(), ..self.all() }
    }

    pub fn all(&self) -> Range {
        Range::prefix(self.prefix.clone())
    }

    /// Returns what follows the prefix of the machine in a key. It is empty for a key without that prefix.
    pub fn suffix<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        key.strip_prefix(self.prefix.as_bytes()).unwrap_or_default()
    }

    /// Returns the segment of an entry, and `None` for any other key.
    pub fn segment_of_entry(&self, key: &[u8]) -> Option<u64> {
        let digits = self.suffix(key).strip_prefix(b"log/")?.get(..16)?;
        u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    }
}

/// A fact about one snapshot.
#[derive(Clone, Copy)]
pub(super) enum Flag {
    /// Its writer had a later `VERSION` than the machine.
    Early,
    /// A copy cannot replace it, because that would erase data.
    Blocked,
    /// An operator allows that.
    MayDrop,
}

impl Flag {
    const ALL: [Flag; 3] = [Flag::Early, Flag::Blocked, Flag::MayDrop];

    fn suffix(self) -> &'static str {
        match self {
            Flag::Early => "is-early",
            Flag::Blocked => "is-blocked",
            Flag::MayDrop => "may-drop",
        }
    }
}

/// An encoded entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    pub segment: u64,
    pub bytes: Bytes,
}

/// Identifies an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct EntryId {
    /// A random number for each incarnation of a copy.
    pub writer: u64,
    pub number: u64,
}

/// The commands that a copy has written at once. `C` is `Bytes` for writing, and a slice for reading.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Entry<C> {
    pub id: EntryId,
    /// The number of entries that the writer had applied. It reveals a log whose order was lost.
    pub after: u64,
    pub time_ms: u64,
    /// The version of the writer's code.
    pub version: u32,
    /// `None` raises the machine to `version`.
    pub commands: Vec<Option<C>>,
}

/// What a copy has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    pub entries: u64,
    /// The last of the entries.
    pub last: EntryId,
    /// The size of all these entries, with [`ENTRY_OVERHEAD_BYTES`] each.
    pub log_bytes: u64,
    /// The position of the last command.
    pub position: u64,
    pub time_ms: u64,
    /// 0 before the first entry.
    pub version: u32,
}

/// Describes the snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The segment of its chunks. The entries of earlier segments are deleted.
    pub segment: u64,
    /// The number of these entries. The snapshot has them all, and may have later ones.
    pub freed: u64,
    pub bytes: u64,
    /// The CRC-32 of its chunks.
    pub checksum: u32,
    pub progress: Progress,
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    let mut bytes = vec![FORMAT];
    rmp_serde::encode::write(&mut bytes, value).expect("numbers and bytes can be encoded");
    bytes.into()
}

/// Decodes an entry, the manifest or the description. `what` names it in an error.
pub(super) fn decode<'a, T: Deserialize<'a>>(what: &str, bytes: &'a [u8]) -> Result<T, Reason> {
    let problem = match bytes.split_first() {
        Some((&FORMAT, rest)) => match crate::logic::messagepack::from_slice(rest) {
            Ok(value) => return Ok(value),
            Err(error) => error.to_string(),
        },
        Some((format, _)) => format!("it has format {format}, and this release reads {FORMAT}"),
        None => "it is empty".to_owned(),
    };
    Err(Reason::Damaged(format!("{what} cannot be read: {problem}")))
}

/// Returns the decimal number in the head or the segment. An absent key has 0.
pub(super) fn number(record: Option<&Record>) -> Result<u64, Reason> {
    let Some(Record { key, value, .. }) = record else { return Ok(0) };
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse::<i64>().ok());
    let number = number.and_then(|number| u64::try_from(number).ok());
    number.ok_or_else(|| Reason::Damaged(format!("the key {:?} has no number", String::from_utf8_lossy(key))))
}

/// The keys of a machine besides its entries and chunks.
#[derive(Clone, Debug, Default)]
pub(super) struct Marks {
    pub head: u64,
    /// The revision that created the head; 0 if there is none.
    pub created: Revision,
    pub segment: u64,
    /// Has only zeros if there is no snapshot.
    pub manifest: Manifest,
    /// The revision that wrote the manifest; 0 if there is none.
    pub manifest_revision: Revision,
    pub is_claimed: bool,
    pub description: Option<Arc<Description>>,
    /// The segment for which each flag was last set.
    pub flags: [Option<u64>; Flag::ALL.len()],
}

impl Marks {
    pub fn has(&self, flag: Flag) -> bool {
        self.flags[flag as usize] == Some(self.manifest.segment)
    }

    pub fn is_early(&self) -> bool {
        self.has(Flag::Early)
    }

    /// Takes note of the key with this [suffix](Keys::suffix) as it is now. `None`: it was deleted.
    pub fn note(&mut self, suffix: &[u8], record: Option<&Record>) -> Result<(), Reason> {
        match suffix {
            b"head" => {
                self.head = number(record)?;
                self.created = record.map_or(0, |record| record.created);
            }
            b"type" => {
                let description = record.map(|record| decode("the type of the machine", &record.value));
                self.description = description.transpose()?.map(Arc::new);
            }
            b"segment" => self.segment = number(record)?,
            b"writing" => self.is_claimed = record.is_some(),
            b"snapshot" => {
                let manifest = record.map(|record| decode("the manifest of the snapshot", &record.value));
                self.manifest = manifest.transpose()?.unwrap_or_default();
                self.manifest_revision = record.map_or(0, |record| record.modified);
            }
            _ if let Some(flag) = Flag::ALL.into_iter().find(|flag| flag.suffix().as_bytes() == suffix) => {
                self.flags[flag as usize] = record.and(number(record).ok());
            }
            _ => {}
        }
        Ok(())
    }
}

/// The followed keys at one revision.
#[derive(Debug)]
pub(super) struct Log {
    pub marks: Marks,
    /// The entries after `marks.manifest.freed`, in order.
    entries: Vec<Stored>,
}

impl Log {
    /// Orders the entries, and checks that none is missing.
    pub fn parse(keys: &Keys, mut records: Vec<Record>) -> Result<Log, Reason> {
        records.sort_unstable_by_key(|record| record.created);
        let mut marks = Marks::default();
        let mut entries = Vec::new();
        for record in records {
            marks.note(keys.suffix(&record.key), Some(&record))?;
            if let Some(segment) = keys.segment_of_entry(&record.key) {
                entries.push(Stored { segment, bytes: record.value });
            }
        }
        let Manifest { freed, progress, .. } = marks.manifest;
        let has_all = marks.head.checked_sub(freed) == Some(entries.len() as u64);
        if !has_all || !(freed..=marks.head).contains(&progress.entries) {
            return Err(Reason::Damaged(format!(
                "the log has {} entries, but {} were written and {freed} freed",
                entries.len(),
                marks.head
            )));
        }
        Ok(Log { marks, entries })
    }

    /// Whether a copy with this progress can go on without the snapshot. After a restore of the store, it may have
    /// applied other entries than the log has.
    pub fn continues(&self, progress: &Progress) -> bool {
        let Some(offset) = progress.entries.checked_sub(self.marks.manifest.freed + 1) else {
            return *progress == self.marks.manifest.progress;
        };
        let last =
            self.entries.get(offset as usize).map(|last| decode::<Entry<&[u8]>>("an entry", &last.bytes));
        last.is_some_and(|entry| entry.is_ok_and(|entry| entry.id == progress.last))
    }

    /// Whether the log cannot be that of which a copy has applied this much. `created` is the revision of its head.
    pub fn contradicts(&self, progress: &Progress, created: Revision) -> bool {
        let Manifest { freed, progress: snapshot, .. } = self.marks.manifest;
        let can_tell = progress.entries > freed || progress.entries == snapshot.entries;
        progress.entries > 0 && (created != self.marks.created || (can_tell && !self.continues(progress)))
    }

    /// Returns the entries after the first `applied`.
    pub fn after(&self, applied: u64) -> &[Stored] {
        &self.entries[(applied - self.marks.manifest.freed) as usize..]
    }
}
