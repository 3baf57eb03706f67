//! Rebuilds the store of a shard: the newest intact snapshot, and then the entries of the most up-to-date log.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use serde::Serialize;

use super::{Source, unreadable};
use crate::logic::ids::{Index, LogPosition, ShardId, Term};
use crate::logic::kv::op::{Command, LeaseId, LogCommand};
use crate::logic::kv::{Machine, Restorer, quoted};
use crate::logic::raft::entry::{Entry, Payload};
use crate::node::exit::Failure;
use crate::storage::{ShardRemains, SnapshotRemains};

/// What was saved of a shard.
#[derive(Serialize)]
pub(crate) struct SalvagedShard {
    pub shard: ShardId,
    /// The last entry that took effect, and the directory that has it.
    pub term: Term,
    pub index: Index,
    pub dir: Option<String>,
    /// What the directories had, and the file lacks.
    pub missing: Vec<String>,
    /// Whether data after a gap is readable, but was left out.
    pub has_more: bool,
}

/// The order in which Raft prefers logs.
fn rank(position: LogPosition) -> (Term, Index) {
    (position.term, position.index)
}

/// The log of the shard in a directory.
type Log<'a> = (&'a Path, &'a ShardRemains);

struct Rebuild<'a> {
    shard: ShardId,
    logs: Vec<Log<'a>>,
    machine: Machine,
    last: LogPosition,
    /// Whether `last` is from a log, and so may not be committed.
    is_past_snapshot: bool,
    dir: Option<&'a Path>,
    missing: Vec<String>,
    /// The commands of sessions so far.
    executed: BTreeSet<(LeaseId, u64)>,
    /// The number of commands that have failed after a loss.
    failed: u64,
    /// Whether to go on after an entry that cannot be decoded.
    past_gaps: bool,
    /// Whether such an entry has ended the rebuild.
    is_stuck: bool,
}

/// Returns the store and its description. Adds the damaged snapshots to `damage`.
pub(super) fn rebuild(
    shard: ShardId,
    sources: &[Source],
    past_gaps: bool,
    damage: &mut Vec<String>,
) -> Result<(Machine, SalvagedShard), Failure> {
    let logs =
        sources.iter().filter_map(|source| Some((source.dir.as_path(), source.log.shards.get(&shard)?)));
    let mut rebuild = Rebuild {
        shard,
        logs: logs.filter(|(_, log)| log.last().index > 0).collect(),
        machine: Machine::new(shard),
        last: LogPosition::default(),
        is_past_snapshot: false,
        dir: None,
        missing: Vec::new(),
        executed: BTreeSet::new(),
        failed: 0,
        past_gaps,
        is_stuck: false,
    };
    let snapshots =
        sources.iter().flat_map(|source| source.snapshots.iter().map(move |it| (source.dir.as_path(), it)));
    let mut snapshots: Vec<_> = snapshots.filter(|(_, snapshot)| snapshot.shard == shard).collect();
    snapshots.sort_by_key(|(_, snapshot)| Reverse(snapshot.last.index));
    for (dir, snapshot) in &snapshots {
        if rebuild.load(dir, snapshot)? {
            break;
        }
        damage.push(format!("{} is damaged", snapshot.path.display()));
    }
    rebuild.follow_logs();
    let newer = snapshots.first().filter(|(_, snapshot)| snapshot.last.index > rebuild.last.index);
    let has_more = !past_gaps && (newer.is_some() || rebuild.next_after_gap().is_some());
    if past_gaps {
        if let Some((dir, snapshot)) = newer {
            rebuild.load_parts(dir, snapshot)?;
            rebuild.follow_logs();
        }
        while let Some((dir, entry)) = rebuild.next_after_gap() {
            rebuild.jump_to(entry);
            rebuild.apply(dir, entry);
            rebuild.follow_logs();
        }
    }
    // A shard has no entries until its first election, while other shards may already accept writes.
    let is_unwritten = rebuild.logs.is_empty()
        && snapshots.is_empty()
        && sources.iter().any(|source| source.has_founding_replica(shard))
        && sources.iter().all(|source| source.log.findings.is_empty());
    if !is_unwritten {
        rebuild.note_end(newer.map(|(_, snapshot)| snapshot.last));
    }
    let Rebuild { machine, last, dir, missing, .. } = rebuild;
    let dir = dir.map(|dir| dir.display().to_string());
    Ok((machine, SalvagedShard { shard, term: last.term, index: last.index, dir, missing, has_more }))
}

fn entries(first: Index, last: Index) -> String {
    if first == last { format!("entry {first}") } else { format!("entries {first} to {last}") }
}

impl<'a> Rebuild<'a> {
    /// Starts from a snapshot. Returns false if it is damaged.
    fn load(&mut self, dir: &'a Path, snapshot: &SnapshotRemains) -> Result<bool, Failure> {
        let chunks = snapshot.chunks().map_err(unreadable(&snapshot.path))?;
        let restorer =
            chunks.iter().try_fold(Restorer::new(self.shard), |restorer, chunk| restorer.chunk(chunk));
        let machine = restorer.and_then(Restorer::finish).ok();
        let Some(machine) = machine.filter(|it| it.applied() == snapshot.last.index) else {
            return Ok(false);
        };
        self.machine = machine;
        self.last = snapshot.last;
        self.dir = Some(dir);
        Ok(true)
    }

    /// Starts from the intact chunks of a snapshot, if it has any.
    fn load_parts(&mut self, dir: &'a Path, snapshot: &SnapshotRemains) -> Result<(), Failure> {
        let chunks = snapshot.chunks().map_err(unreadable(&snapshot.path))?;
        if chunks.is_empty() {
            return Ok(());
        }
        let (machine, gaps) = Restorer::new(self.shard).salvage(snapshot.last.index, &chunks);
        let bound = |key: &Option<Bytes>, end: &str| {
            key.as_ref().map_or(end.to_owned(), |key| quoted(key).to_string())
        };
        for [after, before] in gaps {
            let leases = if after.is_none() { ", and leases with their keys" } else { "" };
            let after = bound(&after, "the start");
            let before = bound(&before, "the end");
            self.missing.push(format!("the keys of the snapshot between {after} and {before}{leases}"));
        }
        self.is_past_snapshot = false;
        self.machine = machine;
        self.last = snapshot.last;
        self.dir = Some(dir);
        Ok(())
    }

    /// Returns the entries of a log that continue the store without a gap.
    fn continuation(&self, log: &'a ShardRemains) -> Vec<&'a Entry> {
        let mut last = self.last;
        if log.entries.get(&last.index).is_some_and(|entry| entry.term != last.term) {
            return Vec::new();
        }
        let later = log.entries.range(last.index + 1..).map(|(_, entry)| entry);
        let follows = |entry: &&Entry| {
            let before = std::mem::replace(&mut last, entry.position());
            entry.index == before.index + 1 && entry.term >= before.term && !self.is_replaced(entry, log)
        };
        later.take_while(follows).collect()
    }

    /// Whether a more up-to-date log shows that an entry was never committed.
    fn is_replaced(&self, entry: &Entry, own: &ShardRemains) -> bool {
        let mut better = self.logs.iter().filter(|(_, log)| rank(log.last()) > rank(own.last()));
        better.any(|(_, log)| {
            let below = log.entries.range(..=entry.index).next_back().map(|(_, other)| other);
            let differs = |other: &Entry| {
                other.term > entry.term || (other.index == entry.index && other.term < entry.term)
            };
            entry.index > log.last().index || below.is_some_and(differs)
        })
    }

    /// Applies entries as long as a directory has the next one. So one log can fill the gaps of another.
    fn follow_logs(&mut self) {
        while !self.is_stuck {
            let runs = self.logs.iter().map(|(dir, log)| (*dir, self.continuation(log)));
            let best = runs.max_by_key(|(_, run)| run.last().map(|entry| rank(entry.position())));
            let Some((dir, run)) = best.filter(|(_, run)| !run.is_empty()) else { return };
            self.note_doubt(dir, run[0]);
            for entry in run {
                self.apply(dir, entry);
                if self.is_stuck {
                    break;
                }
            }
        }
    }

    /// Reports a change to a log whose previous entry is lost, if that entry may have been another one.
    fn note_doubt(&mut self, dir: &Path, next: &Entry) {
        let has_last = |log: &ShardRemains| log.entries.contains_key(&self.last.index);
        let is_linked = self.logs.iter().any(|(of, log)| *of == dir && has_last(log));
        if self.is_past_snapshot && !is_linked && next.term != self.last.term {
            self.missing
                .push(format!("possibly entries up to {} that a later leader wrote", self.last.index));
        }
    }

    /// Returns the index of the first entry that is neither applied nor reported as unreadable.
    fn next_index(&self) -> Index {
        self.last.index + 1 + Index::from(self.is_stuck)
    }

    fn next_after_gap(&self) -> Option<(&'a Path, &'a Entry)> {
        let next = |&(dir, log): &Log<'a>| {
            let mut later = log.entries.range(self.next_index()..).map(|(_, entry)| entry);
            Some((dir, later.find(|entry| entry.term >= self.last.term && !self.is_replaced(entry, log))?))
        };
        self.logs.iter().filter_map(next).min_by_key(|(_, entry)| entry.index)
    }

    fn jump_to(&mut self, entry: &Entry) {
        let first = self.last.index + 1;
        self.missing.push(entries(first.min(entry.index - 1), entry.index - 1));
        (first..entry.index).for_each(|index| self.machine.skip(index));
    }

    fn apply(&mut self, dir: &'a Path, entry: &Entry) {
        let command = match &entry.payload {
            Payload::Command(bytes) => LogCommand::decode(bytes).map(Some),
            _ => Ok(None),
        };
        if let Err(error) = &command {
            self.missing.push(format!("entry {}, which this version cannot read ({error})", entry.index));
            if !self.past_gaps {
                self.is_stuck = true;
                return;
            }
        }
        self.last = entry.position();
        self.dir = Some(dir);
        self.is_past_snapshot = true;
        let Ok(Some(command)) = command else { return self.machine.skip(entry.index) };
        // These take no sequence number.
        let is_repeatable = matches!(command.command, Command::Renew { .. } | Command::Revoke { .. });
        let stamp = if is_repeatable { None } else { command.stamp.map(|stamp| (stamp.session, stamp.seq)) };
        let outcome = if self.missing.is_empty() {
            self.machine.apply(entry.index, command)
        } else if stamp.is_some_and(|stamp| self.executed.contains(&stamp)) {
            return self.machine.skip(entry.index);
        } else {
            // The session may be among what is lost, and the store would then refuse all its commands.
            let outcome = self.machine.apply(entry.index, LogCommand { stamp: None, ..command });
            self.failed += u64::from(outcome.is_err() && !is_repeatable);
            outcome
        };
        if outcome.is_ok() {
            self.executed.extend(stamp);
        }
    }

    /// Reports what is missing after the last entry. `snapshot` is the position of a damaged snapshot.
    fn note_end(&mut self, snapshot: Option<LogPosition>) {
        if self.failed > 0 {
            self.missing
                .push(format!("possibly the effect of later commands, of which {} have failed", self.failed));
        }
        let ends = self.logs.iter().map(|(_, log)| log.last()).chain(snapshot);
        let end = ends.fold(self.last, |best, end| std::cmp::max_by_key(best, end, |it| rank(*it)));
        let first = self.next_index();
        if end != self.last && !(self.is_stuck && end.index < first) {
            self.missing.push(entries(end.index.min(first), end.index));
        }
        if end.index == 0 {
            self.missing.push("everything: none of the directories has a replica".to_owned());
        } else if self.logs.is_empty() || self.logs.iter().any(|(_, log)| log.may_continue) {
            self.missing
                .push(format!("possibly entries after {}: the end of a log is unreadable", end.index));
        }
    }
}
