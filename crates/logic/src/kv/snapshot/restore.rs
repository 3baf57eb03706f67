//! Restores a state machine from a snapshot.

use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    ABSENT, CHANGE, CHECKSUM_BYTES, END, FORMAT, HEADER, HISTORY, LABEL, LEASE, LEVEL, LINEAGE, MAGIC,
    PREFIX, REACH, RECORD, REPLY, SUCCESSION, TXN, WHOLE,
};
use crate::features::{NEWEST, STORE_LEVELS};
use crate::ids::{Index, ShardId};
use crate::kv::history::History;
use crate::kv::journal::{Change, State};
use crate::kv::key::Key;
use crate::kv::label::{Label, Mark};
use crate::kv::lease::Lease;
use crate::kv::load::LastLoad;
use crate::kv::machine::Machine;
use crate::kv::op::LeaseId;
use crate::kv::row::Row;
use crate::kv::state_hash::StateHash;
use crate::kv::term::NumberedTerm;
use crate::messagepack;

/// The MessagePack marker of a two-element array.
const PAIR: u8 = 0x92;

/// Why a snapshot cannot be restored. Fetch it again, or use another one.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct RestoreError(String);

/// Restores a machine from the chunks of a snapshot, in order.
pub struct Restorer {
    machine: Machine,
    /// The number of the next chunk.
    number: u32,
    previous: Previous,
    /// The changes so far. Their new states are known only at the end.
    changes: Vec<Change>,
    /// The key and the position of each of these changes.
    changed: Vec<(Key, usize)>,
    /// The label of the next changes.
    mark: Mark,
}

/// The previous item, which determines what may follow.
enum Previous {
    Nothing,
    Header,
    History,
    /// A lease, and the sequence number of its last reply so far.
    Lease(LeaseId, Option<u64>),
    Record(Row),
    Change,
    End(StateHash),
}

impl Restorer {
    /// Starts to restore the store of `shard`.
    pub fn new(shard: ShardId) -> Restorer {
        Restorer {
            machine: Machine::new(shard),
            number: 0,
            previous: Previous::Nothing,
            changes: Vec::new(),
            changed: Vec::new(),
            mark: Mark::default(),
        }
    }

    /// Returns the machine after the last chunk.
    ///
    /// # Errors
    /// A [`RestoreError`] if chunks are missing or the state differs from the saved one.
    pub fn finish(mut self) -> Result<Machine, RestoreError> {
        let Previous::End(expected) = self.previous else {
            return Err(RestoreError("the snapshot is incomplete".to_owned()));
        };
        self.restore_history()?;
        // The checksums show that the chunks are intact. The hash shows that they add up to the state that was saved.
        let actual = self.machine.hash();
        if actual != expected {
            return Err(RestoreError(format!("the restored state has hash {actual}, expected {expected}")));
        }
        Ok(self.machine)
    }

    /// Restores what the intact chunks of a damaged snapshot contain, without the history. Also returns the keys before
    /// and after each gap; `None` stands for an end of the store.
    #[doc(hidden)]
    pub fn salvage(mut self, applied: Index, chunks: &[Bytes]) -> (Machine, Vec<[Option<Bytes>; 2]>) {
        let mut gaps = Vec::new();
        let mut last: Option<Row> = None;
        let key_of = |row: Option<&Row>| row.map(|row| Bytes::copy_from_slice(row.key()));
        let mut is_in_gap = false;
        let mut is_past_keys = false;
        for chunk in chunks {
            let mut reader = Reader(chunk.get(CHECKSUM_BYTES..).unwrap_or_default());
            let Ok(number) = reader.u32() else { continue };
            is_in_gap |= number != self.number && !is_past_keys;
            self.number = number.saturating_add(1);
            if is_in_gap && matches!(self.previous, Previous::Nothing) {
                self.machine.state.has_history = true;
                self.machine.state.level = NEWEST;
                self.machine.state.revision = 1;
                self.previous = Previous::History;
            }
            while let Ok((tag, body)) = reader.item() {
                is_past_keys |= matches!(tag, LABEL | CHANGE | END);
                // After a gap, a reply would be given to the wrong session.
                if is_past_keys || (tag == REPLY && is_in_gap) {
                    continue;
                }
                if self.item(tag, body).is_err() {
                    is_in_gap = true;
                } else if let Previous::Record(row) = &self.previous {
                    if std::mem::take(&mut is_in_gap) {
                        gaps.push([key_of(last.as_ref()), key_of(Some(row))]);
                    }
                    self.machine.state.revision = self.machine.state.revision.max(row.modified());
                    last = Some(row.clone());
                }
            }
        }
        if is_in_gap || !is_past_keys {
            gaps.push([key_of(last.as_ref()), None]);
        }
        self.machine.state.applied = applied;
        self.machine.forget_history();
        (self.machine, gaps)
    }

    fn restore_history(&mut self) -> Result<(), RestoreError> {
        // In this order, the next change of a key follows, and the lookups stay in the cache.
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        for (at, (key, position)) in changed.iter().enumerate() {
            let next = changed.get(at + 1).filter(|(other, _)| other == key);
            let new = match next.map(|(_, next)| &self.changes[*next].old) {
                Some(State::Whole(row)) => State::of(row),
                Some(state) => state.clone(),
                None => self.machine.rows.get(key.as_slice()).map_or(State::Absent, State::of),
            };
            let change = &mut self.changes[*position];
            if change.old.head().or(new.head()).is_none() {
                return Err(RestoreError("the history has a change of a key that never existed".to_owned()));
            }
            change.new = new;
        }
        self.machine.history.extend(std::mem::take(&mut self.changes));
        Ok(())
    }

    /// Reads the next chunk. After an error, the restore cannot be continued.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub fn chunk(mut self, chunk: &[u8]) -> Result<Self, RestoreError> {
        let number = self.number;
        let is_intact =
            |parts: &(&[u8; CHECKSUM_BYTES], &[u8])| u64::from_le_bytes(*parts.0) == xxh3_64(parts.1);
        let Some((_, items)) = chunk.split_first_chunk().filter(is_intact) else {
            return Err(RestoreError(format!("chunk {number} of the snapshot is damaged")));
        };
        self.items(Reader(items))
            .map_err(|why| RestoreError(format!("chunk {number} of the snapshot is malformed: {why}")))?;
        self.number = number.saturating_add(1);
        Ok(self)
    }

    fn items(&mut self, mut reader: Reader<'_>) -> Result<(), String> {
        let found = reader.u32()?;
        if found != self.number {
            return Err(format!("it has the number {found}"));
        }
        while !reader.0.is_empty() {
            let (tag, body) = reader.item()?;
            self.item(tag, body)?;
        }
        Ok(())
    }

    fn item(&mut self, tag: u8, mut body: Reader<'_>) -> Result<(), String> {
        let machine = &mut self.machine;
        self.previous = match (tag, &self.previous) {
            (_, Previous::End(_)) => return Err("items after the end".to_owned()),
            (HEADER, Previous::Nothing) => {
                if body.array()? != MAGIC {
                    return Err("not a snapshot of the store".to_owned());
                }
                if body.u32()? != FORMAT {
                    return Err("an unsupported format version".to_owned());
                }
                let shard = ShardId(body.u32()?);
                if shard != machine.state.shard {
                    return Err(format!("it belongs to shard {shard}, not to {}", machine.state.shard));
                }
                machine.state.applied = body.u64()?;
                machine.state.time_ms = body.u64()?;
                machine.state.revision = if body.0.is_empty() { machine.state.applied } else { body.u64()? };
                machine.forget_history();
                Previous::Header
            }
            (_, Previous::Nothing) => return Err("the header is missing".to_owned()),
            (LINEAGE, Previous::Header) => {
                let lineage = messagepack::from_slice(std::mem::take(&mut body.0));
                machine.lineage = Some(lineage.map_err(|_| "an invalid lineage")?);
                Previous::Header
            }
            (HISTORY, Previous::Header) => {
                let last_lease = body.u64()?;
                let floor = body.u64()?;
                let oldest = body.u64()?;
                if floor > oldest || oldest == 0 || oldest > machine.state.revision {
                    return Err("a history outside the revisions".to_owned());
                }
                machine.state.has_history = true;
                machine.state.last_lease = last_lease;
                machine.history = History::new(floor, oldest, machine.state.revision);
                if !body.0.is_empty() {
                    machine.state.last_load = LastLoad {
                        attempt: body.u64()?,
                        backup: body.u64()?,
                        next_write: body.u64()?,
                        is_unused: false,
                    };
                }
                Previous::History
            }
            (LEVEL, Previous::History) if machine.state.level == 0 => {
                machine.state.level = body.u32()?;
                if !(STORE_LEVELS..=NEWEST).contains(&machine.state.level) {
                    return Err(format!("it has the unsupported feature level {}", machine.state.level));
                }
                if !body.0.is_empty() {
                    machine.state.rights = body.u64()?;
                }
                if !body.0.is_empty() {
                    machine.state.is_read_only = body.u32()? != 0;
                }
                if !body.0.is_empty() {
                    machine.state.numbered_term = NumberedTerm { term: body.u64()?, number: body.u64()? };
                }
                Previous::History
            }
            (REACH, Previous::History) => {
                machine.history.since_ms = body.u64()?;
                Previous::History
            }
            (LABEL, _) if machine.state.has_history => {
                self.mark = machine.authors.mark(body.label()?.as_ref());
                Previous::Change
            }
            (SUCCESSION, Previous::History) => {
                let state = messagepack::from_slice(std::mem::take(&mut body.0));
                (machine.state.last_load.is_unused, machine.successor) =
                    state.map_err(|_| "an invalid successor")?;
                Previous::History
            }
            (TXN, Previous::History) => {
                machine.transactions.restore(std::mem::take(&mut body.0)).ok_or("an invalid transaction")?;
                Previous::History
            }
            (CHANGE, _) if machine.state.has_history => {
                let revision = body.u64()?;
                let first = machine.history.journal().floor().saturating_add(1);
                let lowest = self.changes.last().map_or(first, |last| last.revision);
                if revision < lowest || revision > machine.state.revision {
                    return Err("the changes are out of order".to_owned());
                }
                let (key, old) = body.state()?;
                self.changed.push((key, self.changes.len()));
                self.changes
                    .push(Change { mark: self.mark.clone(), ..Change::new(revision, old, State::Absent) });
                Previous::Change
            }
            (RECORD, Previous::Change) => return Err("a record after the changes".to_owned()),
            (LEASE, previous @ (Previous::Header | Previous::History | Previous::Lease(..))) => {
                let id = LeaseId { shard: ShardId(body.u32()?), revision: body.u64()? };
                // Without a history, the IDs of this shard contain its revision, so none can exceed the current one.
                let is_ahead = id.shard == machine.state.shard && id.revision > machine.state.revision;
                if is_ahead && !machine.state.has_history {
                    return Err("a lease ID above the revision".to_owned());
                }
                // This also rules out a duplicate, which `Leases::add` would take for a bug.
                if matches!(previous, Previous::Lease(before, _) if *before >= id) {
                    return Err("the leases are out of order".to_owned());
                }
                let ttl_ms = body.u64()?;
                let renewed_ms = body.u64()?;
                let mut lease = Lease::new(ttl_ms, body.u32()?, renewed_ms);
                lease.acked_below = body.u64()?;
                if body.0.first() == Some(&PAIR) {
                    let names = messagepack::from_slice(std::mem::take(&mut body.0));
                    let (owner, client) = names.map_err(|_| "an invalid owner or client")?;
                    lease.owner = owner;
                    lease.client = Some(Arc::new(client));
                } else if !body.0.is_empty() {
                    let owner = messagepack::from_slice(std::mem::take(&mut body.0));
                    lease.owner = Some(owner.map_err(|_| "an invalid owner")?);
                }
                machine.leases.add(id, lease);
                Previous::Lease(id, None)
            }
            (REPLY, Previous::Lease(lease, before)) => {
                let lease = *lease;
                let seq = body.u64()?;
                if before.is_some_and(|before| before >= seq) {
                    return Err("the replies are out of order".to_owned());
                }
                let outcome = messagepack::from_slice(std::mem::take(&mut body.0));
                machine.leases.remember(lease, seq, outcome.map_err(|_| "an invalid reply")?);
                Previous::Lease(lease, Some(seq))
            }
            (REPLY, _) => return Err("a reply without a lease".to_owned()),
            (RECORD, previous) => {
                let row = Row::from_body(std::mem::take(&mut body.0)).ok_or("an invalid record")?;
                // The tree appends the record without a search, and relies on this order.
                if matches!(previous, Previous::Record(before) if before.key() >= row.key()) {
                    return Err("the records are out of order".to_owned());
                }
                machine.rows.push(row.clone());
                Previous::Record(row)
            }
            (END, _) => Previous::End(StateHash::from_bytes(body.array()?)),
            _ => return Err("an unknown or misplaced item".to_owned()),
        };
        if body.0.is_empty() { Ok(()) } else { Err("unexpected bytes in an item".to_owned()) }
    }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn item(&mut self) -> Result<(u8, Self), &'static str> {
        let [tag] = self.array()?;
        let length = self.u32()? as usize;
        Ok((tag, Reader(self.0.split_off(..length).ok_or("a truncated item")?)))
    }

    fn label(&mut self) -> Result<Option<Label>, &'static str> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let unix_ms = self.u64()?;
        let is_expiry = self.array()? != [0];
        let by = str::from_utf8(std::mem::take(&mut self.0)).map_err(|_| "an invalid author")?;
        Ok(Some(Label { unix_ms, by: by.to_owned(), is_expiry }))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], &'static str> {
        let (array, rest) = self.0.split_first_chunk::<N>().ok_or("a truncated item")?;
        self.0 = rest;
        Ok(*array)
    }

    fn u32(&mut self) -> Result<u32, &'static str> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, &'static str> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads the rest as the state of a key before a change.
    fn state(&mut self) -> Result<(Key, State), &'static str> {
        let length = match self.array()? {
            [ABSENT] => return Ok((Key::new(std::mem::take(&mut self.0)), State::Absent)),
            [WHOLE] => None,
            [PREFIX] => Some(self.u32()?),
            _ => return Err("an unknown kind of change"),
        };
        let row = Row::from_body(std::mem::take(&mut self.0)).ok_or("an invalid record")?;
        let key = Key::new(row.key());
        Ok((key, if let Some(length) = length { State::Prefix(row, length) } else { State::Whole(row) }))
    }
}
