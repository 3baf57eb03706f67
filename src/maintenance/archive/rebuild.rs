//! Builds an ordinary backup of a cut by merging a base with the changes after it. So everything that reads backups can
//! also read the archive, and every file is verified before a restore writes anything.
//!
//! The changes are sorted by key in a temporary file, and the last change of each key replaces its record in the base.
//! No command is replayed, so a lease that has expired in the meantime cannot make a change fail.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::format::{Block, Point, common_prefix};
use super::line::Line;
use super::target::{self, Cut, Target};
use super::{ArchiveError, Damage};
use crate::logic::access::Roster;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{LeaseId, Lifetime, LoadedLease, Range, Record, Revision};
use crate::maintenance::backup::series::Totals;
use crate::maintenance::backup::{BackupError, Reader, misplaced_part, trailer};
use crate::maintenance::load::temporary_file;
use crate::maintenance::spool::{Items, Spool};
use crate::messages::backup::{PART_BYTES, Part, head, id_of, stand_in};

/// The changes are sorted in memory in batches of this size.
const BATCH_BYTES: usize = 16 << 20;

/// The most leases or keys in one part of the backup.
const PART_ITEMS: usize = 4096;

/// A backup of one state, in a temporary file.
pub(crate) struct Rebuilt {
    file: File,
    /// The time of the state, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The revision of each shard.
    pub revisions: Vec<Revision>,
    /// The number of keys in the backup, and in its base.
    pub keys: u64,
    pub base_keys: u64,
    /// Whether the line has later changes that lack a base.
    pub is_short: bool,
    /// The damaged files that were bypassed by reading other files with the same data.
    pub avoided: Vec<Damage>,
}

impl Rebuilt {
    /// Opens the backup from its start. All readers share one file offset, so only the newest reader may be used.
    pub(crate) fn open(&self) -> io::Result<Box<dyn Read>> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        Ok(Box::new(BufReader::new(file)))
    }
}

/// Builds a backup of the keys in `range` at `target`. `progress` receives the archive bytes read so far and the total.
pub(crate) fn rebuild(
    line: &mut Line,
    target: &Target,
    range: &Range,
    progress: &dyn Fn(u64, u64),
) -> Result<Rebuilt, ArchiveError> {
    let mut rebuilt = line.avoiding_damage(|line| {
        let cut = target::find(line, target)?;
        let all = cut.base.bytes + cut.files.iter().map(|file| file.bytes).sum::<u64>();
        let mut overlay = Overlay::new(&cut, range);
        let prefix = common_prefix(&range.start, &range.end);
        let mut done = 0;
        for file in &cut.files {
            progress(done, all);
            let mut points = line.read(*file)?;
            while let Some(point) = points.next()?.filter(|point| overlay.needs(point)) {
                overlay.begin(&point);
                // A merged file can begin long before the base, which contains those changes already.
                let wanted = (point.position().sum > cut.base.at.sum).then_some(&prefix[..]);
                while let Some(block) = points.block_for(wanted)? {
                    overlay.add(&point, block).map_err(ArchiveError::Temporary)?;
                }
                // What follows may be damaged, or belong to another follower's file.
                if point.position() >= cut.position {
                    break;
                }
            }
            done += file.bytes;
        }
        merge(line, overlay, &|bytes| progress(all.min(done + bytes), all))
    })?;
    rebuilt.avoided = line.damage().cloned().collect();
    Ok(rebuilt)
}

fn contains(range: &Range, key: &Bytes) -> bool {
    *key >= range.start && (range.end.is_empty() || *key < range.end)
}

/// Converts a record's TTL, which was read at `read_ms`, to the time remaining at `now_ms`, but at least 1 ms.
fn aged(mut record: Record, read_ms: u64, now_ms: u64) -> Record {
    if let Lifetime::Ttl(left_ms) = &mut record.lifetime {
        *left_ms = left_ms.saturating_add(read_ms).saturating_sub(now_ms).max(1);
    }
    record
}

/// The accumulated changes of the points up to a cut, to be laid over the base.
struct Overlay<'a> {
    cut: &'a Cut,
    range: &'a Range,
    /// The last change of each key in the current batch. A deletion has version 0.
    batch: BTreeMap<(ShardId, Bytes), Record>,
    batch_bytes: usize,
    earlier_batches: Spool<(ShardId, Record)>,
    revisions: Vec<Revision>,
    users: Option<Roster>,
    leases: Leases,
}

#[derive(Default)]
struct Leases {
    /// Whether `live` is a complete list, which supersedes the leases of the base.
    is_complete: bool,
    live: BTreeMap<LeaseId, LoadedLease>,
    /// The leases that have ended, and must be dropped from the base. Not needed once `is_complete` is set.
    ended: BTreeSet<LeaseId>,
    /// Leases that are not live, but to which keys of the cut may be attached. This happens because the follower reads
    /// the leases slightly after it takes a cut.
    recent: BTreeMap<LeaseId, LoadedLease>,
}

impl<'a> Overlay<'a> {
    fn new(cut: &'a Cut, range: &'a Range) -> Self {
        Overlay {
            cut,
            range,
            batch: BTreeMap::new(),
            batch_bytes: 0,
            earlier_batches: Spool::new(),
            revisions: Vec::new(),
            users: None,
            leases: Leases::default(),
        }
    }

    fn limit(&self, shard: usize) -> Revision {
        self.cut
            .revisions
            .as_ref()
            .and_then(|revisions| revisions.get(shard))
            .copied()
            .unwrap_or(Revision::MAX)
    }

    /// Whether a point belongs to the cut, or has changes that do.
    fn needs(&self, point: &Point) -> bool {
        let after: u128 = point.shards.iter().map(|shard| u128::from(shard.after)).sum();
        point.position() <= self.cut.position || after < self.cut.position.sum
    }

    fn begin(&mut self, point: &Point) {
        self.revisions.resize(point.shards.len(), 0);
        for (shard, of_point) in point.shards.iter().enumerate() {
            self.revisions[shard] = self.revisions[shard].max(of_point.revision.min(self.limit(shard)));
        }
        if point.position() <= self.cut.position {
            self.leases.recent.clear();
        }
    }

    fn add(&mut self, point: &Point, block: Block) -> io::Result<()> {
        let is_within = point.position() <= self.cut.position;
        let leases = &mut self.leases;
        match block {
            Block::Changes(shard, changes) => {
                let limit = self.limit(shard.0 as usize - 1);
                for record in changes.into_iter().map(|change| change.event.record) {
                    if record.modified <= limit && contains(self.range, &record.key) {
                        self.add_record(shard, aged(record, point.unix_ms, self.cut.position.unix_ms))?;
                    }
                }
            }
            Block::Granted(granted) => {
                let table = if is_within { &mut leases.live } else { &mut leases.recent };
                table.extend(granted.into_iter().map(|lease| (lease.lease, lease)));
            }
            Block::AllLeasesEnded if is_within => {
                *leases = Leases {
                    is_complete: true,
                    recent: std::mem::take(&mut leases.live),
                    ..Leases::default()
                };
            }
            Block::Ended(ended) if is_within => {
                leases.recent.extend(ended.iter().filter_map(|id| leases.live.remove_entry(id)));
                leases.ended.extend(ended.into_iter().filter(|_| !leases.is_complete));
            }
            Block::Users(users) if is_within => self.users = Some(*users),
            Block::AllLeasesEnded | Block::Ended(_) | Block::Users(_) | Block::Base(_) => {}
        }
        Ok(())
    }

    fn add_record(&mut self, shard: ShardId, record: Record) -> io::Result<()> {
        let size = |record: &Record| 2 * size_of::<Record>() + record.payload();
        let key = (shard, record.key.clone());
        if self.batch.get(&key).is_some_and(|newer| newer.modified >= record.modified) {
            return Ok(());
        }
        self.batch_bytes += size(&record);
        self.batch_bytes -= self.batch.insert(key, record).as_ref().map_or(0, size);
        if self.batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.batch_bytes = 0;
        for ((shard, key), record) in std::mem::take(&mut self.batch) {
            self.earlier_batches.push(&[&shard.0.to_be_bytes(), &key[..]].concat(), &(shard, record))?;
        }
        Ok(())
    }
}

/// Yields the last change of each key, by shard and key.
struct LastChanges<'a> {
    items: Items<'a, (ShardId, Record)>,
    next: Option<(ShardId, Record)>,
}

impl LastChanges<'_> {
    /// Returns the next change of a shard, unless its key comes after `upto`.
    fn next_upto(&mut self, shard: ShardId, upto: Option<&Bytes>) -> io::Result<Option<Record>> {
        let is_due =
            |(of, record): &mut (ShardId, Record)| *of == shard && upto.is_none_or(|it| record.key <= *it);
        let Some((_, mut last)) = self.next.take_if(is_due) else { return Ok(None) };
        loop {
            self.next = self.items.next()?;
            match self.next.take_if(|(of, record)| *of == shard && record.key == last.key) {
                Some((_, other)) if other.modified > last.modified => last = other,
                Some(_) => {}
                None => return Ok(Some(last)),
            }
        }
    }
}

/// Writes the shards of the new backup.
struct Output<'a> {
    out: BufWriter<File>,
    changes: LastChanges<'a>,
    leases: Leases,
    /// The shard that is being written, and its revision in the base.
    shard: ShardId,
    base_revision: Revision,
    written_leases: BTreeSet<LeaseId>,
    new_leases: Vec<LoadedLease>,
    records: Vec<Record>,
    record_bytes: usize,
    keys: u64,
}

impl Output<'_> {
    fn begin_shard(&mut self, shards: u32, base_revision: Revision, revision: Revision) -> io::Result<()> {
        self.end_shard()?;
        self.shard.0 += 1;
        self.base_revision = base_revision;
        self.out.write_all(&Part::Shard { shards, revision }.encode())?;
        let next = LeaseId { shard: ShardId(self.shard.0 + 1), revision: 0 };
        let later = self.leases.live.split_off(&next);
        std::mem::replace(&mut self.leases.live, later).into_values().try_for_each(|lease| self.lease(lease))
    }

    fn base_lease(&mut self, lease: LoadedLease) -> io::Result<()> {
        if self.leases.is_complete || self.leases.ended.contains(&lease.lease) {
            self.leases.recent.entry(lease.lease).or_insert(lease);
            return Ok(());
        }
        self.lease(lease)
    }

    fn lease(&mut self, lease: LoadedLease) -> io::Result<()> {
        if self.written_leases.insert(lease.lease) {
            self.new_leases.push(lease);
        }
        if self.new_leases.len() >= PART_ITEMS { self.flush() } else { Ok(()) }
    }

    /// Writes the changes up to the key of the base record `record`, and then `record` unless a change replaces it.
    /// `None` writes the shard's remaining changes.
    fn base_record(&mut self, record: Option<Record>) -> io::Result<()> {
        let mut is_replaced = false;
        while let Some(change) = self.changes.next_upto(self.shard, record.as_ref().map(|it| &it.key))? {
            // A file may begin before the base, so skip changes that the base already includes.
            if change.modified > self.base_revision {
                is_replaced = record.as_ref().is_some_and(|record| record.key == change.key);
                if change.version > 0 {
                    self.record(change)?;
                }
            }
        }
        record.filter(|_| !is_replaced).map_or(Ok(()), |record| self.record(record))
    }

    fn record(&mut self, record: Record) -> io::Result<()> {
        if let Lifetime::Lease(id) = record.lifetime
            && !self.written_leases.contains(&id)
        {
            let lease = self.leases.recent.remove(&id).unwrap_or_else(|| stand_in(id));
            self.lease(lease)?;
        }
        self.keys += 1;
        self.record_bytes += record.payload();
        self.records.push(record);
        let is_full = self.record_bytes >= PART_BYTES as usize || self.records.len() >= PART_ITEMS;
        if is_full { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.record_bytes = 0;
        if !self.new_leases.is_empty() {
            self.out.write_all(&Part::Leases(std::mem::take(&mut self.new_leases)).encode())?;
        }
        if !self.records.is_empty() {
            self.out.write_all(&Part::Keys(std::mem::take(&mut self.records)).encode())?;
        }
        Ok(())
    }

    fn end_shard(&mut self) -> io::Result<()> {
        self.base_record(None)?;
        self.written_leases.clear();
        self.flush()
    }
}

/// Merges the overlay into the cut's base. `progress` receives the approximate number of base bytes read so far.
fn merge(line: &Line, mut overlay: Overlay<'_>, progress: &dyn Fn(u64)) -> Result<Rebuilt, ArchiveError> {
    let temporary = ArchiveError::Temporary;
    overlay.flush().map_err(temporary)?;
    let Overlay { cut, range, mut earlier_batches, revisions: changed, users, leases, .. } = overlay;
    let unreadable = |error| line.unreadable(cut.base.name(), error);
    let mut base = Reader::new(line.open(cut.base.name())?).map_err(unreadable)?;
    let unix_ms = cut.position.unix_ms;
    // An interrupted restore of the same state is recognized by this ID.
    let id = id_of(
        UNIX_EPOCH + Duration::from_millis(unix_ms),
        xxh3_64(format!("{}/{}", line.name, cut.position).as_bytes()),
    );
    let begin = Part::Begin { id, cluster: base.cluster.clone() };
    let mut out = BufWriter::new(temporary_file(&std::env::temp_dir(), "archive").map_err(temporary)?);
    out.write_all(&head(begin, users.unwrap_or_else(|| base.whole_roster()))).map_err(temporary)?;
    let mut items = earlier_batches.items().map_err(temporary)?;
    let mut output = Output {
        out,
        changes: LastChanges { next: items.next().map_err(temporary)?, items },
        leases,
        shard: ShardId(0),
        base_revision: 0,
        written_leases: BTreeSet::new(),
        new_leases: Vec::new(),
        records: Vec::new(),
        record_bytes: 0,
        keys: 0,
    };
    let mut revisions = Vec::new();
    let mut base_sum = 0;
    let mut bytes = 0;
    while let Some(part) = base.next().map_err(unreadable)? {
        let written = match part {
            Part::Shard { shards, revision } => {
                let reached = changed.get(revisions.len()).map_or(revision, |changed| revision.max(*changed));
                revisions.push(reached);
                base_sum += u128::from(revision);
                output.begin_shard(shards, revision, reached)
            }
            Part::Leases(leases) => leases.into_iter().try_for_each(|lease| output.base_lease(lease)),
            Part::Keys(records) => {
                bytes += records.iter().map(Record::payload).sum::<usize>() as u64;
                progress(bytes);
                let wanted = records.into_iter().filter(|record| contains(range, &record.key));
                wanted
                    .map(|record| aged(record, cut.base.at.unix_ms, unix_ms))
                    .try_for_each(|record| output.base_record(Some(record)))
            }
            _ => return Err(unreadable(misplaced_part())),
        };
        written.map_err(temporary)?;
    }
    output.end_shard().map_err(temporary)?;
    if base_sum != cut.base.at.sum || output.changes.next.is_some() {
        return Err(unreadable(BackupError::Damaged("it has other revisions than its name says".to_owned())));
    }
    let Output { mut out, keys, .. } = output;
    out.write_all(&Part::End { keys }.encode()).map_err(temporary)?;
    // A restored cluster records this. A restore must not fail for lack of it.
    let identity = line.about().unwrap_or_default().origin.identity;
    let totals = Totals { identity, archived: Some((line.name.clone(), unix_ms)), ..Totals::default() };
    out.write_all(&trailer::encode(&totals, None)).map_err(temporary)?;
    let file = out.into_inner().map_err(|error| temporary(error.into_error()))?;
    Ok(Rebuilt {
        file,
        unix_ms,
        revisions,
        keys,
        base_keys: base.keys,
        is_short: cut.is_short,
        avoided: Vec::new(),
    })
}
