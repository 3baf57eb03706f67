//! The state of all replicas of a shard, as observed from outside. The invariants check it.

use std::collections::{BTreeMap, VecDeque};

use xxhash_rust::xxh3::xxh3_64;

use crate::actors::shard::observer::Observation;
use crate::logic::ids::{Index, LogPosition, NodeId, Term};
use crate::logic::kv::TxnStatus;
use crate::logic::raft::entry::{Entry, HardState, Payload};
use crate::logic::raft::membership::Membership;
use crate::logic::raft::{Output, Persist, Restored, Role};

/// The term of a log entry and a digest of its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryMark {
    /// The term of the entry.
    pub term: Term,
    /// The digest of the payload.
    pub digest: u64,
}

impl EntryMark {
    /// Summarizes an entry.
    pub fn of(entry: &Entry) -> EntryMark {
        let digest = match &entry.payload {
            Payload::Noop => 1,
            Payload::Command(command) => xxh3_64(command),
            Payload::Membership(membership) => xxh3_64(&membership.to_bytes()),
        };
        EntryMark { term: entry.term, digest }
    }
}

fn marks(entries: &[Entry]) -> impl Iterator<Item = (Index, EntryMark)> {
    entries.iter().map(|entry| (entry.index, EntryMark::of(entry)))
}

/// A log with the term and vote.
#[derive(Clone, Debug, Default)]
pub struct LogState {
    /// The term and vote.
    pub hard_state: HardState,
    /// The last position that the snapshot covers.
    pub base: LogPosition,
    /// The observed entries, including those that the snapshot covers.
    pub entries: BTreeMap<Index, EntryMark>,
}

impl LogState {
    fn of(restored: &Restored) -> LogState {
        LogState {
            hard_state: restored.hard_state,
            base: restored.snapshot.as_ref().map_or(LogPosition::default(), |meta| meta.last),
            entries: marks(&restored.entries).collect(),
        }
    }

    /// Applies a write.
    pub fn write(&mut self, change: &Persist) {
        if let Some(last) = change.snapshot.as_ref().map(|meta| meta.last) {
            if self.entries.get(&last.index).is_none_or(|entry| entry.term != last.term) {
                self.entries.clear();
            }
            self.base = last;
        }
        if let Some(hard_state) = change.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(first) = change.entries.first() {
            self.entries.split_off(&first.index);
            self.entries.extend(marks(&change.entries));
        }
    }

    /// Whether the log contains this entry, or a snapshot that covers it.
    pub fn holds(&self, index: Index, term: Term) -> bool {
        index <= self.base.index || self.entries.get(&index).is_some_and(|entry| entry.term == term)
    }

    /// The term of the entry at `index`, if known.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.entries.get(&index).map(|entry| entry.term)
    }
}

/// The observed state of a replica.
#[derive(Debug, Default)]
pub struct Replica {
    /// The position of the entry that added this replica; 0@0 for a founder.
    pub birth: LogPosition,
    /// The memberships in its log, by index. The last one is in effect.
    memberships: BTreeMap<Index, Membership>,
    /// The previous membership, if the current step changed it.
    replaced: Option<Membership>,
    /// The log in memory.
    pub log: LogState,
    /// The log that is reported to be durable.
    pub durable: LogState,
    /// Writes that are not yet reported to be durable.
    pub pending: VecDeque<Persist>,
    /// The durable log and the pending writes before the last restart; `None` after the first step.
    pub before_restart: Option<(LogState, VecDeque<Persist>)>,
    /// Its role.
    pub role: Option<Role>,
    /// Its term.
    pub term: Term,
    /// The leader that it follows.
    pub leader: Option<NodeId>,
    /// Its commit index.
    pub commit: Index,
    /// The index of the last entry that it applied.
    pub applied: Index,
    /// Its transactions over several shards after that entry.
    pub transactions: TxnStatus,
}

impl Replica {
    fn start(&mut self, birth: LogPosition, restored: &Restored) {
        let log = LogState::of(restored);
        let previous = std::mem::take(self);
        let mut memberships = BTreeMap::from([(0, restored.bootstrap.clone())]);
        memberships.extend(restored.snapshot.iter().map(|meta| (meta.last.index, meta.membership.clone())));
        memberships.extend(
            restored.entries.iter().filter(|entry| entry.index > log.base.index).filter_map(membership_of),
        );
        *self = Replica {
            birth,
            memberships,
            durable: log.clone(),
            // A replica that was removed and added again starts empty.
            before_restart: (birth == previous.birth).then_some((previous.durable, previous.pending)),
            role: Some(Role::Follower),
            term: restored.hard_state.term,
            log,
            applied: previous.applied,
            transactions: previous.transactions,
            ..Replica::default()
        };
    }

    /// The membership in effect.
    pub fn membership(&self) -> Membership {
        self.memberships.last_key_value().map(|(_, membership)| membership.clone()).unwrap_or_default()
    }

    /// Whether it has neither an open transaction over several shards nor a reserved key.
    pub fn is_idle(&self) -> bool {
        self.transactions.open + self.transactions.reserving == 0
    }

    /// The index of the last membership that it knows to be committed.
    pub(super) fn committed_membership(&self) -> Index {
        self.memberships.range(..=self.commit).next_back().map_or(0, |(index, _)| *index)
    }

    /// The memberships in its log from this index on.
    pub(super) fn memberships_since(&self, index: Index) -> Vec<Membership> {
        self.memberships.range(index..).map(|(_, membership)| membership.clone()).collect()
    }

    /// The memberships that may have decided what the current step commits: the step can begin or revert a membership
    /// change and commit by the result.
    pub fn deciding(&self) -> Vec<Membership> {
        self.replaced.iter().cloned().chain([self.membership()]).collect()
    }

    fn note_memberships(&mut self, persist: &Persist) {
        let old = self.membership();
        if let Some(meta) = &persist.snapshot {
            self.memberships = BTreeMap::from([(meta.last.index, meta.membership.clone())]);
        }
        if let Some(first) = persist.entries.first() {
            self.memberships.split_off(&first.index);
            self.memberships.extend(persist.entries.iter().filter_map(membership_of));
        }
        self.replaced = (self.membership() != old).then_some(old);
    }

    fn step(&mut self, commit: Index, output: &Output) {
        self.before_restart = None;
        self.replaced = None;
        if let Some(persist) = &output.persist {
            self.note_memberships(persist);
            self.log.write(persist);
            self.pending.push_back(persist.clone());
        }
        self.commit = commit;
        if let Some(change) = output.role {
            self.role = Some(change.role);
            self.term = change.term;
            self.leader = change.leader;
        }
    }

    fn persisted(&mut self, ticket: u64) {
        while let Some(change) = self.pending.pop_front_if(|change| change.ticket <= ticket) {
            self.durable.write(&change);
        }
    }
}

fn membership_of(entry: &Entry) -> Option<(Index, Membership)> {
    match &entry.payload {
        Payload::Membership(membership) => Some((entry.index, membership.clone())),
        Payload::Noop | Payload::Command(_) => None,
    }
}

/// The observed state of all replicas of a shard.
#[derive(Debug, Default)]
pub struct ShardView {
    /// The replicas by node.
    pub replicas: BTreeMap<NodeId, Replica>,
    /// All committed entries.
    pub committed: BTreeMap<Index, EntryMark>,
}

impl ShardView {
    /// Records an event of a replica.
    pub fn note(&mut self, node: NodeId, seen: &Observation<'_>) {
        let replica = self.replicas.entry(node).or_default();
        match seen {
            Observation::PeerStarts { birth, restored, .. } => replica.start(*birth, restored),
            Observation::Output { commit, output } => replica.step(*commit, output),
            Observation::Durable { ticket } => replica.persisted(*ticket),
            Observation::Loaded { last: position, machine } | Observation::Applied { position, machine } => {
                replica.applied = position.index;
                replica.transactions = machine.transactions().status(machine.stats().time_ms, Vec::new());
            }
        }
    }

    /// Records committed entries. Call this after the invariants have checked them.
    pub fn note_committed(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.committed.entry(entry.index).or_insert_with(|| EntryMark::of(entry));
        }
    }

    /// Records that the process of a node has ended.
    pub fn note_down(&mut self, node: NodeId) {
        if let Some(replica) = self.replicas.get_mut(&node) {
            replica.role = None;
            replica.leader = None;
        }
    }
}
