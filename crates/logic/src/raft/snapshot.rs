//! Snapshots: compacting the log, sending a snapshot in chunks to a follower that needs compacted entries, and
//! receiving one (paper, section 7). Every reply names the next missing chunk, so a transfer resumes after lost
//! messages or a restart of the leader.

use super::entry::{Payload, SnapshotMeta};
use super::lineage::Lineage;
use super::membership_change::History;
use super::message::{Chunk, Message};
use super::output::StoreChunk;
use super::progress::{Mode, Progress, SnapshotTransfer};
use super::replica::{LIMIT, Raft, State};
use crate::ids::{Index, LogPosition, NodeId, Term};

/// A snapshot that this replica is receiving.
#[derive(Debug)]
pub(super) struct Incoming {
    transfer: u64,
    /// The sender. Chunks of different senders are never mixed, because they may divide the same state differently.
    source: NodeId,
    /// The latest term in which it sent a chunk.
    term: Term,
    meta: SnapshotMeta,
    /// The number of chunks passed to storage.
    received: u32,
    /// The number of chunks that are stored.
    stored: u32,
    /// The total number of chunks, known once the last one has arrived.
    total: Option<u32>,
}

/// Compaction.
impl Raft {
    pub(super) fn on_snapshot_taken(&mut self, position: LogPosition, keep_bytes: usize) {
        let newest = self.snapshot.as_ref().map_or(0, |meta| meta.last.index);
        let is_applied = position.index <= self.log.commit().min(self.log.applied());
        let is_own = self.log.position(position.index) == Some(position);
        self.config.keep_bytes = keep_bytes;
        // Taking a snapshot is slow, and one from the leader may have replaced the log in the meantime.
        if position.index > newest && is_applied && is_own {
            let Some(meta) = self.snapshot_meta(position.index) else { return };
            self.extend_lineage();
            self.snapshot = Some(meta);
            self.history.compact(position.index);
        }
        self.compact_log();
    }

    /// Compacts the log up to the latest snapshot, except for some entries that are kept for followers.
    pub(super) fn compact_log(&mut self) {
        if let Some(meta) = &self.snapshot {
            let point = self.log.compaction_point(meta.last.index, self.config.keep_bytes);
            self.compaction_target = self.compaction_target.max(point);
            self.continue_compaction();
        }
    }

    /// Compacts as far as currently possible. Entries that are not durable yet, or that a follower is about to need,
    /// are kept and compacted later. This must be retried: a full log does not grow, so no new snapshot would trigger
    /// it.
    pub(super) fn continue_compaction(&mut self) {
        if self.compaction_target <= self.log.base().index {
            return;
        }
        assert!(
            self.snapshot.as_ref().is_some_and(|meta| self.compaction_target <= meta.last.index),
            "only entries that a snapshot covers may be compacted"
        );
        let cut = self.compaction_target.min(self.log.durable()).min(self.needed_by_followers());
        if cut > self.log.base().index {
            self.output.garbage.append(&mut self.log.compact(cut));
            self.output.compact = Some(self.log.base());
        }
    }

    /// The index after which followers that are catching up still need the log. Compacting further would force
    /// another snapshot on them, and under sustained writes one after the other. Only a log that is nearly full takes
    /// precedence.
    fn needed_by_followers(&self) -> Index {
        let State::Leader(leading) = &self.state else { return Index::MAX };
        if self.log.bytes() > self.config.max_log_bytes / 10 * 9 {
            return Index::MAX;
        }
        let catching_up = leading.progress.values().filter(|progress| self.is_catching_up(progress));
        let needs = catching_up.map(|progress| match &progress.mode {
            Mode::Snapshot(transfer) => transfer.meta.last.index,
            _ => progress.matched,
        });
        needs.min().unwrap_or(Index::MAX)
    }

    /// Whether the follower is far behind, answers, and makes progress.
    fn is_catching_up(&self, progress: &Progress) -> bool {
        let timeouts = &self.config.timeouts;
        let is_within = |time, timeout| self.now.saturating_sub(time) < timeout;
        is_within(progress.contact, timeouts.follower_contact)
            && progress.behind.is_some_and(|at| is_within(at, timeouts.catch_up))
    }

    /// Returns the oldest snapshot that is being sent to a follower. It must not be deleted yet.
    pub fn snapshot_in_use(&self) -> Option<LogPosition> {
        let State::Leader(leading) = &self.state else { return None };
        let transfers = leading.progress.values().filter_map(|progress| match &progress.mode {
            Mode::Snapshot(transfer) if self.is_catching_up(progress) => Some(transfer.meta.last),
            _ => None,
        });
        transfers.min_by_key(|last| last.index)
    }
}

/// The leader's side.
impl Raft {
    fn transfer_to(&mut self, node: NodeId, snapshot: LogPosition) -> Option<&mut SnapshotTransfer> {
        let State::Leader(leading) = &mut self.state else { return None };
        match &mut leading.progress.get_mut(&node)?.mode {
            Mode::Snapshot(transfer) if transfer.meta.last == snapshot => Some(transfer),
            _ => None,
        }
    }

    pub(super) fn on_chunk_read(&mut self, to: NodeId, chunk: Chunk) {
        let Some(transfer) = self.transfer_to(to, chunk.meta.last) else { return };
        if chunk.last {
            transfer.total = Some(chunk.number.saturating_add(1));
        }
        self.send(to, Message::SnapshotChunk(Box::new(chunk)));
    }

    /// The snapshot cannot be read. Continues with the latest one if it is different. Otherwise the caller must take
    /// a new snapshot, and it must have another position: the same state may be divided into chunks differently, and
    /// the follower may already have some of the old ones.
    pub(super) fn on_chunk_unavailable(&mut self, to: NodeId, snapshot: LogPosition) {
        let newest = self.snapshot.clone();
        let now = self.now;
        let Some(transfer) = self.transfer_to(to, snapshot) else { return };
        if let Some(meta) = newest.filter(|meta| meta.last != snapshot) {
            transfer.switch_to(meta, now);
        } else if self.log.last() == snapshot {
            self.append_own(Payload::Noop);
        }
    }

    pub(super) fn on_snapshot_reply(&mut self, from: NodeId, last: LogPosition, next: u32, installed: bool) {
        let now = self.now;
        let min_pause = self.config.timeouts.snapshot_retry;
        let State::Leader(leading) = &mut self.state else { return };
        let Some(progress) = leading.progress.get_mut(&from) else { return };
        progress.heard(now);
        match &mut progress.mode {
            Mode::Snapshot(transfer) if transfer.meta.last == last => {
                // A follower that lacks only the last chunk is loading the state into memory, which takes a while.
                let is_restoring = transfer.total.is_some_and(|total| next == total - 1);
                if installed || next > transfer.stored || is_restoring {
                    progress.behind = Some(now);
                }
                if installed {
                    progress.accept(last.index);
                    progress.probe_from(last.index + 1);
                } else {
                    transfer.on_reply(next, now, min_pause);
                }
            }
            _ => {}
        }
    }
}

/// The follower's side.
impl Raft {
    pub(super) fn on_chunk(&mut self, from: NodeId, chunk: Chunk) {
        let meta = &chunk.meta;
        let LogPosition { index, term } = meta.last;
        let is_valid = meta.shard == self.config.shard
            && (1..=LIMIT).contains(&index)
            && (1..=self.hard_state.term).contains(&term)
            && !meta.membership.voters.is_empty();
        if !is_valid || !self.follow(from) || self.is_not_needed(from, meta) {
            return;
        }
        let now_in = self.hard_state.term;
        match self.incoming.as_mut().filter(|incoming| incoming.source == from) {
            // A delayed chunk of an older snapshot. In a later term it is not delayed: a restarted leader may have
            // lost a snapshot that was not durable.
            Some(incoming)
                if incoming.meta.last.index > index
                    && (incoming.term == now_in || mutant!(NewerSnapshotOfTheDead)) =>
            {
                return;
            }
            Some(incoming) if incoming.meta == *meta => incoming.term = now_in,
            _ if chunk.number == 0 => {
                self.transfers += 1;
                self.incoming = Some(Incoming {
                    transfer: self.transfers,
                    source: from,
                    term: now_in,
                    meta: meta.clone(),
                    received: 0,
                    stored: 0,
                    total: None,
                });
            }
            _ => {
                let last = meta.last;
                return self.send(from, Message::SnapshotReply { last, next: 0, installed: false });
            }
        }
        let Some(incoming) = &mut self.incoming else { return };
        if chunk.number == incoming.received && incoming.total.is_none() {
            incoming.received += 1;
            incoming.total = chunk.last.then_some(incoming.received);
            self.output.store_chunks.push(StoreChunk { transfer: incoming.transfer, chunk });
        } else {
            let reply =
                Message::SnapshotReply { last: incoming.meta.last, next: incoming.stored, installed: false };
            self.send(from, reply);
        }
    }

    /// If this replica already has all entries of the snapshot, tells the leader so and keeps its log.
    fn is_not_needed(&mut self, from: NodeId, meta: &SnapshotMeta) -> bool {
        let last = meta.last;
        if last.index > self.log.commit() {
            let has_tail = mutant!(SnapshotKeepsTail) && self.log.last().index >= last.index;
            if self.log.position(last.index) != Some(last) && !has_tail {
                return false;
            }
            // A snapshot covers only committed entries, and logs that agree at one position agree before it (paper,
            // section 5.3). The entries after it stay, because this replica may have acknowledged them (section 7).
            self.log.commit_to(last.index);
        }
        self.send_when_durable(from, Message::SnapshotReply { last, next: 0, installed: true });
        true
    }

    pub(super) fn on_chunk_stored(&mut self, transfer: u64, number: u32) {
        let Some(incoming) = &mut self.incoming else { return };
        if incoming.transfer != transfer || incoming.stored != number {
            return;
        }
        incoming.stored += 1;
        let source = incoming.source;
        let last = incoming.meta.last;
        let next = incoming.stored;
        if incoming.total == Some(next) {
            self.install();
        } else if self.leader == Some(source) {
            self.send(source, Message::SnapshotReply { last, next, installed: false });
        }
    }

    pub(super) fn on_snapshot_failed(&mut self, transfer: u64) {
        if let Some(incoming) = self.incoming.take_if(|incoming| incoming.transfer == transfer)
            && self.leader == Some(incoming.source)
        {
            let last = incoming.meta.last;
            self.send(incoming.source, Message::SnapshotReply { last, next: 0, installed: false });
        }
    }

    /// The snapshot is complete and replaces the whole log. The log has no matching entry at the snapshot's last
    /// position, otherwise the snapshot would not be needed; so all remaining entries conflict with it (paper, figure
    /// 13).
    fn install(&mut self) {
        let Some(Incoming { source, meta, .. }) = self.incoming.take() else { return };
        // Appends may have brought the entries while the chunks were being stored.
        if self.is_not_needed(source, &meta) {
            return;
        }
        let last = meta.last;
        // A state machine that kept running while this replica restarted may be ahead, and must not go back.
        if last.index > self.log.applied() {
            self.output.load = Some(meta.clone());
        }
        self.log.reset(last);
        self.lineage = Lineage::starting_at(last, &meta.membership);
        self.history = History::new(last.index, meta.membership.clone());
        self.snapshot = Some(meta.clone());
        self.disk.install = Some(meta);
        if mutant!(SnapshotAcknowledgedBeforeSync) {
            return self.send(source, Message::SnapshotReply { last, next: 0, installed: true });
        }
        // The leader takes this reply as an acknowledgement of all entries up to `last`.
        self.send_when_durable(source, Message::SnapshotReply { last, next: 0, installed: true });
    }
}
