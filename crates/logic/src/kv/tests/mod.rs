//! Tests of the whole machine: each rule, and random logs compared with the model in `verify`.

pub(super) mod arbitrary;
mod audits;
mod clients;
mod deletions;
pub(super) mod encoding;
mod history;
mod load;
mod model;
mod reads;
mod restrictions;
mod rights;
mod selections;
mod sessions;
mod time;
mod writes;

use bytes::Bytes;

use super::machine::Machine;
use super::op::*;
use super::snapshot::Restorer;
use crate::ids::ShardId;

pub(super) const SHARD: ShardId = ShardId(7);

impl Command {
    /// Creates a [`Command::UseLevel`] that leaves the store open.
    pub(crate) fn use_level(level: crate::features::Level) -> Command {
        Command::UseLevel { level, closed: false }
    }
}

/// A machine, and the time and user of the next command.
pub(super) struct Rig {
    pub(super) machine: Machine,
    pub(super) now_ms: u64,
    pub(super) user: Option<&'static str>,
}

/// The result of a command, without its revision.
pub(super) type CommandResult = Result<OpResult, KvError>;

impl Rig {
    pub(super) fn new() -> Rig {
        Rig { machine: Machine::new(SHARD), now_ms: 1000, user: None }
    }

    /// Applies a command after encoding and decoding it, as the log does.
    pub(super) fn log(&mut self, stamp: Option<Stamp>, command: Command) -> CommandResult {
        let user = self.user.map(String::from);
        let encoded = LogCommand { user, ..LogCommand::new(self.now_ms, stamp, command) }.encode();
        let command = LogCommand::decode(&encoded).expect("the command was just encoded");
        self.machine.apply(self.machine.applied() + 1, command).map(|reply| reply.result)
    }

    pub(super) fn run(&mut self, command: Command) -> CommandResult {
        self.log(None, command)
    }

    pub(super) fn op(&mut self, op: Op) -> CommandResult {
        self.run(Command::Do(op))
    }

    pub(super) fn txn(&mut self, compare: Vec<Compare>, then: Vec<Op>) -> CommandResult {
        self.run(Command::Txn(Txn { compare, then, or_else: Vec::new() }))
    }

    pub(super) fn advance(&mut self, by_ms: u64) {
        self.now_ms += by_ms;
        assert_eq!(self.run(Command::Advance), Ok(OpResult::Done));
    }

    pub(super) fn record(&self, key: &str) -> Option<Record> {
        match self.machine.read(&Op::Get { key: bytes(key) }).expect("a read").result {
            OpResult::Record(record) => record,
            other => panic!("unexpected result of a get: {other:?}"),
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<(String, Version)> {
        let found = self.record(key)?;
        Some((String::from_utf8(found.value.to_vec()).expect("tests store text"), found.version))
    }

    /// Grants a lease, or opens a session.
    pub(super) fn grant(&mut self, ttl_ms: u64, window: u32) -> LeaseId {
        match self.run(Command::Grant { ttl_ms, window }) {
            Ok(OpResult::Lease { lease, .. }) => lease,
            other => panic!("unexpected result of a grant: {other:?}"),
        }
    }

    /// Replaces the machine with one that is restored from its snapshot.
    pub(super) fn restart_from_snapshot(&mut self, chunk_bytes: usize) {
        self.machine = restored(&self.machine, chunk_bytes);
    }
}

pub(super) fn restored(machine: &Machine, chunk_bytes: usize) -> Machine {
    let mut restorer = Restorer::new(machine.state.shard);
    for chunk in machine.freeze().chunks(chunk_bytes) {
        restorer = restorer.chunk(&chunk).expect("the chunk is valid");
    }
    restorer.finish().expect("the snapshot is complete")
}

/// Reads changes up to the current revision, in as many replies as the limits need.
pub(super) fn all_changes(machine: &Machine, mut request: Changes) -> Result<Vec<Event>, KvError> {
    let mut all = Vec::new();
    loop {
        let reply = machine.read(&Op::Changes(Box::new(request.clone())))?;
        let OpResult::Changes { events, upto, skip } = reply.result else { panic!("unexpected {reply:?}") };
        assert!(
            events.iter().all(|event| event.revision() <= upto + u64::from(skip > 0)),
            "{events:?} {upto}"
        );
        all.extend(events);
        if upto == reply.revision {
            return Ok(all);
        }
        assert!((upto, skip) > (request.after, request.skip), "each reply makes progress");
        (request.after, request.skip) = (upto, skip);
    }
}

pub(super) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(super) fn put(key: &str, value: &str) -> Op {
    put_for(key, value, Lifetime::Forever)
}

pub(super) fn put_for(key: &str, value: &str, lifetime: Lifetime) -> Op {
    Op::Put { key: bytes(key), value: bytes(value), lifetime }
}

pub(super) fn append(key: &str, value: &str) -> Op {
    Op::Append { key: bytes(key), value: bytes(value) }
}

pub(super) fn delete(key: &str) -> Op {
    Op::Delete { key: bytes(key) }
}

pub(super) fn version(version: Version) -> CommandResult {
    Ok(OpResult::Version(version))
}

pub(super) fn value(text: &str, version: Version) -> Option<(String, Version)> {
    Some((text.to_owned(), version))
}
