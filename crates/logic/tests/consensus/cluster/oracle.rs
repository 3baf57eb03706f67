//! Checks the guarantees of Raft (paper, figure 3) and those about disks and reads at every step.

use std::collections::{BTreeMap, HashMap};

use quorate_logic::ids::{Index, NodeId, Term};
use quorate_logic::raft::entry::{Entry, Payload, SnapshotMeta};
use quorate_logic::raft::message::{AppendOutcome, Envelope, Message};
use quorate_logic::raft::{Persist, Raft, Role, RoleChange};

use super::disk::{Disk, State};

/// The history so far.
#[derive(Default)]
pub struct Oracle {
    /// The leader of each term, and its incarnation.
    leaders: BTreeMap<Term, (NodeId, u32)>,
    /// Every entry that was ever written: its payload and the term of the previous entry.
    written: HashMap<(Index, Term), (Payload, Term)>,
    /// The entries applied at index 1, 2, ...: the term, and the digest of the state after it.
    applied: Vec<(Term, u64)>,
    /// The highest index committed by a leader.
    committed: Index,
    /// For each pending read, the highest committed index when it began.
    reads: HashMap<u64, Index>,
}

impl Oracle {
    /// Checks election safety and leader completeness.
    pub fn role_changed(&mut self, raft: &Raft, change: RoleChange, node: NodeId, incarnation: u32) {
        if change.role != Role::Leader {
            return;
        }
        let first = *self.leaders.entry(change.term).or_insert((node, incarnation));
        assert_eq!(first, (node, incarnation), "two leaders in term {}", change.term);
        let Some((term, _)) = self.applied.last() else { return };
        let index = self.applied.len() as Index;
        let base = raft.status().base.index;
        let has_it = index < base || raft.position(index).is_some_and(|position| position.term == *term);
        assert!(
            has_it,
            "{node} became leader in term {} without the committed entry {index}@{term}",
            change.term
        );
    }

    /// Checks log matching: entries with the same index and term have the same content and the same predecessors in
    /// all logs.
    pub fn entries_written(&mut self, raft: &Raft, persist: &Persist) {
        let Some(first) = persist.entries.first() else { return };
        let before = raft.position(first.index - 1).expect("the previous entry is in the log");
        let mut previous_term = before.term;
        for entry in &persist.entries {
            let known = self
                .written
                .entry((entry.index, entry.term))
                .or_insert((entry.payload.clone(), previous_term));
            assert_eq!(
                (&known.0, known.1),
                (&entry.payload, previous_term),
                "two logs differ at {}",
                entry.position()
            );
            previous_term = entry.term;
        }
    }

    /// Checks that no message that promises durability is sent before the data is on disk.
    pub fn message_sent<S: State>(&self, raft: &Raft, disk: &Disk<S>, envelope: &Envelope) {
        let Envelope { term, to, from, body, .. } = envelope;
        let voted_for = |candidate| {
            let stored = disk.hard_state;
            stored.term > *term || (stored.term == *term && stored.vote == Some(candidate))
        };
        match body {
            Message::VoteReply { pre: false, granted: true } => {
                assert!(voted_for(*to), "{from} votes for {to} in term {term} before the vote is durable");
            }
            Message::RequestVote { pre: false, .. } => {
                assert!(
                    voted_for(*from),
                    "{from} starts an election in term {term} before the term is durable"
                );
            }
            Message::AppendReply { outcome: AppendOutcome::Accepted { matched }, .. } if *matched > 0 => {
                assert!(
                    disk.hard_state.term >= *term,
                    "{from} acknowledges entries before its term is durable"
                );
                if *term == raft.term()
                    && let Some(position) = raft.position(*matched)
                {
                    assert!(disk.holds(position), "{from} acknowledges {position} before it is durable");
                }
            }
            Message::SnapshotReply { last, installed: true, .. } if *term == raft.term() => {
                assert!(disk.holds(*last), "{from} acknowledges the snapshot {last} before it is durable");
            }
            _ => {}
        }
    }

    /// Checks state machine safety.
    pub fn applied(&mut self, entry: &Entry, digest: u64) {
        let at = entry.index as usize - 1;
        assert!(at <= self.applied.len(), "entry {} was applied out of order", entry.position());
        if at == self.applied.len() {
            self.applied.push((entry.term, digest));
        }
        assert_eq!(
            self.applied[at],
            (entry.term, digest),
            "different entries were applied at index {}",
            entry.index
        );
    }

    /// Checks that a snapshot contains the same state as applying the entries.
    pub fn snapshot_loaded(&self, meta: &SnapshotMeta, digest: u64) {
        let known = self.applied.get(meta.last.index as usize - 1);
        assert_eq!(known, Some(&(meta.last.term, digest)), "the snapshot {} has the wrong state", meta.last);
    }

    pub fn committed(&self) -> Index {
        self.committed
    }

    pub fn commit_reached(&mut self, index: Index) {
        self.committed = self.committed.max(index);
    }

    /// Records what a read must see: everything that was committed, and possibly acknowledged, before it began.
    pub fn read_begins(&mut self, read: u64) {
        self.reads.insert(read, self.committed.max(self.applied.len() as Index));
    }

    pub fn read_answered(&mut self, read: u64, index: Index) {
        let required = self.reads.remove(&read).expect("a read must be answered only once");
        assert!(index >= required, "read {read} sees {index}, but {required} was committed before it began");
    }
}
