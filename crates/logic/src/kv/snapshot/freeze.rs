//! Takes and encodes snapshots.

use std::hint::black_box;
use std::iter;
use std::sync::Arc;

use arrayvec::ArrayVec;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::{
    ABSENT, CHANGE, CHECKSUM_BYTES, END, FORMAT, HEADER, HISTORY, ITEM_PREFIX, LABEL, LEASE, LEVEL, LINEAGE,
    MAGIC, PREFIX, REACH, RECORD, REPLY, SUCCESSION, TXN, WHOLE,
};
use crate::clients::ClientLoad;
use crate::ids::Index;
use crate::kv::PREFETCH_KEYS;
use crate::kv::history::History;
use crate::kv::holdings::Holdings;
use crate::kv::journal::{Change, State};
use crate::kv::label::Mark;
use crate::kv::lease::{Lease, LeaseTable};
use crate::kv::load::LastLoad;
use crate::kv::lock_keys::LockIndex;
use crate::kv::machine::{Machine, Scalars, Stats};
use crate::kv::op::{KvError, LeaseId, Outcome, Range, Reply, Revision, Select, Txn};
use crate::kv::read::list_leases;
use crate::kv::row::Row;
use crate::kv::select::{Source, Stop};
use crate::kv::sorting::Sortings;
use crate::kv::state_hash::StateHash;
use crate::kv::succession::Successor;
use crate::kv::term::NumberedTerm;
use crate::kv::tree::Tree;
use crate::kv::two_phase::Transactions;
use crate::raft::lineage::Lineage;

/// A copy of the replicated state at one applied index. It shares memory with the machine until the machine changes
/// it. Dropping the last copy of a large state takes a while, so drop it on the thread that writes it.
#[derive(Clone)]
pub struct Frozen {
    state: Scalars,
    rows: Tree,
    locks: LockIndex,
    rows_digest: u128,
    leases: LeaseTable,
    holdings: Holdings,
    history: History,
    transactions: Transactions,
    successor: Option<Successor>,
    puts: u64,
    stats: Stats,
    lineage: Option<Lineage>,
}

impl Machine {
    /// Returns a copy of the replicated state, which another thread can write as a snapshot. It takes about a
    /// microsecond, whatever the size; afterwards, the first change to each shared node of the map copies that node.
    pub fn freeze(&self) -> Frozen {
        Frozen {
            state: self.state,
            rows: self.rows.map().clone(),
            locks: self.rows.locks().clone(),
            rows_digest: self.rows.digest(),
            leases: self.leases.table().clone(),
            holdings: self.leases.holdings().clone(),
            history: self.history.clone(),
            transactions: self.transactions.clone(),
            successor: self.successor.clone(),
            puts: self.puts,
            stats: self.stats(),
            lineage: None,
        }
    }

    /// Returns the lineage in the snapshot that this machine was restored from.
    #[doc(hidden)]
    pub fn restored_lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref()
    }
}

impl Frozen {
    /// Adds the lineage of the log to the chunks.
    #[doc(hidden)]
    pub fn with_lineage(self, lineage: Lineage) -> Self {
        Frozen { lineage: Some(lineage), ..self }
    }

    /// The index of the last applied entry.
    #[doc(hidden)]
    pub fn applied(&self) -> Index {
        self.state.applied
    }

    /// The number of puts that the machine has executed since it was created or restored.
    #[doc(hidden)]
    pub fn puts(&self) -> u64 {
        self.puts
    }

    /// Returns the value of [`Machine::stats`] at the time of the copy.
    #[doc(hidden)]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Returns the revision of the copy.
    pub fn revision(&self) -> Revision {
        self.state.revision
    }

    /// Returns the number of keys, and that of leases and sessions.
    #[doc(hidden)]
    pub fn counts(&self) -> (usize, usize) {
        (self.rows.len(), self.leases.len())
    }

    /// Returns the leases, sessions and remembered requests of each client.
    #[doc(hidden)]
    pub fn holdings(&self) -> impl Iterator<Item = ClientLoad> {
        self.holdings.loads()
    }

    /// Reads a range from the copy, like [`Machine::read`].
    pub fn range(&self, range: &Range) -> Reply {
        Reply { revision: self.state.revision, result: self.source().range(range) }
    }

    /// Lists the leases of the copy, like [`Machine::read`].
    ///
    /// # Errors
    /// [`KvError::Loading`] if the store was closed.
    pub fn leases_after(&self, after: Option<LeaseId>) -> Outcome {
        if self.state.last_load.is_closed() {
            return Err(KvError::Loading);
        }
        let result = list_leases(&self.leases, self.state.time_ms, after);
        Ok(Reply { revision: self.state.revision, result })
    }

    /// Executes a selection on the copy, like [`Machine::read`].
    ///
    /// # Errors
    /// If the history does not have its revision.
    pub fn select(&self, select: &Select) -> Outcome {
        self.select_with(select, &mut Sortings::default())
    }

    /// Like [`select`](Self::select), but sorts a long selection only once if all its pages get the same `sortings`.
    /// These must belong to one shard.
    #[doc(hidden)]
    pub fn select_with(&self, select: &Select, sortings: &mut Sortings) -> Outcome {
        match sortings.select(self.source(), select) {
            Ok(result) => Ok(Reply { revision: self.state.revision, result }),
            Err(Stop::Rejected(error)) => Err(error),
            Err(Stop::TooLong) => unreachable!("no read takes that long"),
        }
    }

    /// Executes a transaction that only reads, and is too slow for [`Machine::read_txn`].
    #[doc(hidden)]
    pub fn read_txn(&self, txn: &Txn) -> Outcome {
        Ok(Reply { revision: self.state.revision, result: self.source().read_txn(txn)? })
    }

    pub(in crate::kv) fn source(&self) -> Source<'_> {
        Source { rows: &self.rows, locks: &self.locks, history: &self.history, time_ms: self.state.time_ms }
    }

    /// Returns the hash of the state, which is that of [`Machine::hash`] when the copy was taken.
    pub fn hash(&self) -> StateHash {
        let mut hasher = Xxh3::new();
        let mut item = Vec::new();
        put_header(&mut item, self);
        if self.state.has_history {
            put_history(&mut item, self);
            item.extend_from_slice(&self.history.digest().to_le_bytes());
        }
        if self.state.level > 0 {
            put_level(&mut item, self);
        }
        if self.history.since_ms > 0 {
            put_reach(&mut item, self);
        }
        if self.has_succession() {
            put_succession(&mut item, self);
        }
        hasher.update(&item);
        self.transactions.items().for_each(|item| hasher.update(&item));
        hasher.update(&(self.rows.len() as u64).to_le_bytes());
        hasher.update(&self.rows_digest.to_le_bytes());
        for (id, lease) in self.leases() {
            item.clear();
            put_lease(&mut item, *id, lease);
            for (seq, outcome) in replies(lease) {
                put_reply(&mut item, *seq, outcome);
            }
            hasher.update(&(item.len() as u64).to_le_bytes());
            hasher.update(&item);
        }
        StateHash(hasher.digest128())
    }

    fn has_succession(&self) -> bool {
        self.state.last_load.is_unused || self.successor.is_some()
    }

    fn leases(&self) -> impl Iterator<Item = (&LeaseId, &Arc<Lease>)> {
        self.leases.iter().filter(|(_, lease)| lease.window == 0 || !mutant!(SnapshotWithoutSessions))
    }

    /// Returns the items of the snapshot in order.
    fn items(&self) -> impl Iterator<Item = Item<'_>> {
        let leases = self.leases().flat_map(|(id, lease)| {
            let replies = replies(lease).map(|(seq, outcome)| Item::Reply(*seq, outcome));
            iter::once(Item::Lease(*id, lease)).chain(replies)
        });
        let encoded = |tag, put: fn(&mut Vec<u8>, &Frozen)| {
            let mut body = Vec::new();
            put(&mut body, self);
            Item::Encoded(tag, body)
        };
        let lineage =
            self.lineage.iter().map(|it| rmp_serde::to_vec_named(it).expect("a lineage is plain data"));
        let mut last: Option<&Mark> = None;
        let journal = &self.history.journal().changes;
        let old_rows = journal.iter().map(|change| match &change.old {
            State::Whole(row) | State::Prefix(row, _) => Some(row),
            State::Absent => None,
        });
        let changes = prefetching(journal.iter(), old_rows).flat_map(move |change| {
            let is_same = *last.replace(&change.mark).unwrap_or(&Mark::default()) == change.mark;
            (!is_same).then_some(Item::Label(&change.mark)).into_iter().chain([Item::Change(change)])
        });
        iter::once(encoded(HEADER, put_header))
            .chain(lineage.map(|body| Item::Encoded(LINEAGE, body)))
            .chain(self.state.has_history.then(|| encoded(HISTORY, put_history)))
            .chain((self.state.level > 0).then(|| encoded(LEVEL, put_level)))
            .chain((self.history.since_ms > 0).then(|| encoded(REACH, put_reach)))
            .chain(self.has_succession().then(|| encoded(SUCCESSION, put_succession)))
            .chain(self.transactions.items().map(|body| Item::Encoded(TXN, body)))
            .chain(leases)
            .chain(prefetching(self.rows.values(), self.rows.values().map(Some)).map(Item::Record))
            .chain(changes)
            .chain(iter::once_with(|| Item::Encoded(END, self.hash().to_bytes().into())))
    }

    /// Returns the state as chunks of at most `max_chunk_bytes`, or of one larger item. Each chunk is encoded when it
    /// is requested.
    pub fn chunks(&self, max_chunk_bytes: usize) -> impl Iterator<Item = Vec<u8>> {
        let mut items = self.items().peekable();
        (0_u32..).map_while(move |number| {
            items.peek()?;
            // The last item is encoded before it turns out not to fit.
            let mut chunk = Vec::with_capacity(max_chunk_bytes.min(super::DEFAULT_CHUNK_BYTES) / 16 * 17);
            chunk.extend_from_slice(&[0; CHECKSUM_BYTES]);
            chunk.extend_from_slice(&number.to_le_bytes());
            let empty = chunk.len();
            while let Some(item) = items.peek() {
                let start = chunk.len();
                item.encode(&mut chunk);
                // The first item always fits.
                if chunk.len() > max_chunk_bytes && start > empty {
                    chunk.truncate(start);
                    break;
                }
                items.next();
            }
            let checksum = xxh3_64(&chunk[CHECKSUM_BYTES..]);
            chunk[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
            Some(chunk)
        })
    }
}

/// Yields `items`, and prefetches their records in groups. `rows` yields the record of each item. Records are scattered
/// in memory, and the CPU fetches a group of them almost as quickly as one.
fn prefetching<'a, T>(
    items: impl Iterator<Item = T>,
    mut rows: impl Iterator<Item = Option<&'a Row>>,
) -> impl Iterator<Item = T> {
    items.enumerate().map(move |(number, item)| {
        if number % PREFETCH_KEYS == 0 {
            let group: ArrayVec<&Row, PREFETCH_KEYS> = rows.by_ref().take(PREFETCH_KEYS).flatten().collect();
            black_box(group.iter().fold(0, |sum, row| sum ^ row.touch()));
            black_box(group.iter().fold(0, |sum, row| sum ^ row.touch_value()));
        }
        item
    })
}

/// An item of a snapshot.
enum Item<'a> {
    /// The tag and the body of an item that is encoded already.
    Encoded(u8, Vec<u8>),
    Lease(LeaseId, &'a Lease),
    /// A stored reply of the preceding lease, and its sequence number.
    Reply(u64, &'a Outcome),
    Record(&'a Row),
    Label(&'a Mark),
    Change(&'a Change),
}

impl Item<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; ITEM_PREFIX]);
        out[start] = match self {
            Item::Encoded(tag, body) => {
                out.extend_from_slice(body);
                *tag
            }
            Item::Lease(id, lease) => {
                put_lease(out, *id, lease);
                LEASE
            }
            Item::Reply(seq, outcome) => {
                put_reply(out, *seq, outcome);
                REPLY
            }
            Item::Record(row) => {
                row.write_body(out);
                RECORD
            }
            Item::Label(mark) => {
                put_label(out, mark);
                LABEL
            }
            Item::Change(change) => {
                put_change(out, change);
                CHANGE
            }
        };
        let length = (out.len() - start - ITEM_PREFIX) as u32;
        out[start + 1..start + ITEM_PREFIX].copy_from_slice(&length.to_le_bytes());
    }
}

fn put_header(out: &mut Vec<u8>, frozen: &Frozen) {
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&FORMAT.to_le_bytes());
    out.extend_from_slice(&frozen.state.shard.0.to_le_bytes());
    out.extend_from_slice(&frozen.state.applied.to_le_bytes());
    out.extend_from_slice(&frozen.state.time_ms.to_le_bytes());
    // Programs that do not know `RaiseRevision` expect no revision here.
    if frozen.state.revision != frozen.state.applied {
        out.extend_from_slice(&frozen.state.revision.to_le_bytes());
    }
}

fn put_level(out: &mut Vec<u8>, frozen: &Frozen) {
    out.extend_from_slice(&frozen.state.level.to_le_bytes());
    let NumberedTerm { term, number } = frozen.state.numbered_term;
    if frozen.state.rights > 0 || frozen.state.is_read_only || number > 0 {
        out.extend_from_slice(&frozen.state.rights.to_le_bytes());
    }
    if frozen.state.is_read_only || number > 0 {
        out.extend_from_slice(&u32::from(frozen.state.is_read_only).to_le_bytes());
    }
    if number > 0 {
        out.extend_from_slice([term, number].map(u64::to_le_bytes).as_flattened());
    }
}

fn put_succession(out: &mut Vec<u8>, frozen: &Frozen) {
    let state = (frozen.state.last_load.is_unused, &frozen.successor);
    rmp_serde::encode::write(out, &state).expect("plain data can be encoded");
}

fn put_history(out: &mut Vec<u8>, frozen: &Frozen) {
    for number in [frozen.state.last_lease, frozen.history.journal().floor(), frozen.history.oldest()] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    let LastLoad { attempt, backup, next_write, .. } = frozen.state.last_load;
    if attempt != 0 {
        out.extend_from_slice([attempt, backup, next_write].map(u64::to_le_bytes).as_flattened());
    }
}

fn put_reach(out: &mut Vec<u8>, frozen: &Frozen) {
    out.extend_from_slice(&frozen.history.since_ms.to_le_bytes());
}

fn put_label(out: &mut Vec<u8>, mark: &Mark) {
    let Some(unix_ms) = mark.unix_ms() else { return };
    out.extend_from_slice(&unix_ms.to_le_bytes());
    out.push(mark.by().is_none().into());
    out.extend_from_slice(mark.by().unwrap_or_default().as_bytes());
}

fn put_change(out: &mut Vec<u8>, change: &Change) {
    out.extend_from_slice(&change.revision.to_le_bytes());
    match &change.old {
        State::Absent => {
            out.push(ABSENT);
            out.extend_from_slice(change.key());
        }
        State::Whole(row) => {
            out.push(WHOLE);
            row.write_body(out);
        }
        State::Prefix(head, length) => {
            out.push(PREFIX);
            out.extend_from_slice(&length.to_le_bytes());
            head.write_body(out);
        }
    }
}

/// Returns the stored replies of a lease, by sequence number.
fn replies(lease: &Lease) -> impl Iterator<Item = (&u64, &Outcome)> {
    lease.replies.iter().filter(|_| !mutant!(SnapshotWithoutReplies)).map(|(seq, outcome)| (seq, &**outcome))
}

fn put_lease(out: &mut Vec<u8>, id: LeaseId, lease: &Lease) {
    out.extend_from_slice(&id.shard.0.to_le_bytes());
    out.extend_from_slice(&id.revision.to_le_bytes());
    out.extend_from_slice(&lease.ttl_ms.to_le_bytes());
    out.extend_from_slice(&lease.renewed_ms.to_le_bytes());
    out.extend_from_slice(&lease.window.to_le_bytes());
    out.extend_from_slice(&lease.acked_below.to_le_bytes());
    let owner = lease.owner.as_ref().filter(|_| !mutant!(SnapshotWithoutOwners));
    if let Some(client) = lease.client.as_deref() {
        rmp_serde::encode::write(out, &(owner, client)).expect("names can be encoded");
    } else if let Some(owner) = owner {
        rmp_serde::encode::write(out, owner).expect("a name can be encoded");
    }
}

fn put_reply(out: &mut Vec<u8>, seq: u64, outcome: &Outcome) {
    out.extend_from_slice(&seq.to_le_bytes());
    rmp_serde::encode::write(out, outcome).expect("an outcome can be encoded");
}
