//! The Raft interface of the labs on top of the Raft core: start, state, snapshot, apply.
//!
//! # Indexes
//! A new leader of Quorate appends a no-op, which takes an index, but the labs only know commands. The index that a
//! scenario sees is therefore the number of commands up to that entry: the first command has index 1, whatever no-ops
//! precede it.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_logic::ids::Index;
use quorate_logic::raft::Output;
use quorate_logic::raft::entry::{Entry, Payload};

use crate::cluster::{Machine, Node, State};

/// A command of a scenario.
pub type Value = Bytes;

/// The service on top of Raft. It stores all commands and takes a snapshot after every tenth.
#[derive(Clone, Default)]
pub struct Service {
    /// Command 1, 2, ...
    pub values: Vec<Value>,
    machine: Machine,
    pub snapshots: bool,
    /// Snapshots taken by the service while it applied entries, not yet passed to Raft.
    pub pending_snapshots: Vec<Service>,
}

impl State for Service {
    const CHUNK_BYTES: usize = 512;

    fn apply(&mut self, entry: &Entry) {
        self.machine.apply(entry);
        if let Payload::Command(value) = &entry.payload {
            self.values.push(value.clone());
            if self.snapshots && (self.values.len() + 1).is_multiple_of(10) {
                let copy = Service { pending_snapshots: Vec::new(), ..self.clone() };
                self.pending_snapshots.push(copy);
            }
        }
    }

    fn applied(&self) -> Index {
        self.machine.applied()
    }

    fn digest(&self) -> u64 {
        self.machine.digest()
    }

    fn bytes(&self) -> Vec<u8> {
        let machine = Bytes::from(self.machine.bytes());
        rmp_serde::to_vec(&(machine, &self.values)).expect("values can be encoded")
    }

    fn from_bytes(bytes: &[u8]) -> Self {
        let (machine, values): (Bytes, Vec<Value>) =
            rmp_serde::from_slice(bytes).expect("the snapshot can be decoded");
        Service {
            values,
            machine: Machine::from_bytes(&machine),
            snapshots: true,
            pending_snapshots: Vec::new(),
        }
    }
}

/// The tester's record of a server.
#[derive(Default)]
pub struct Server {
    /// When the core received its last tick.
    pub last_tick: Duration,
    /// When the core's next tick is due.
    pub timer: Option<Duration>,
    /// The number of writes being synced.
    pub syncing: usize,
    /// The command at each lab index that the server has applied or received in a snapshot.
    pub record: Vec<Value>,
    /// The number of commands applied since the last start.
    pub applied: usize,
    /// The start of the log, as an entry index and as a number of commands.
    base: (Index, usize),
    /// The entries after it that are not commands.
    non_commands: BTreeSet<Index>,
}

impl Server {
    /// The server was started from its disk. Loads its snapshot before Raft runs.
    pub fn started(&mut self, node: &Node<Service>, now: Duration) {
        self.last_tick = now;
        self.syncing = 0;
        self.rebase(&node.machine);
        self.record_non_commands(&node.disk.entries);
        self.load_snapshot(&node.machine);
    }

    fn rebase(&mut self, service: &Service) {
        self.base = (service.applied(), service.values.len());
        self.non_commands.clear();
    }

    fn record_non_commands(&mut self, entries: &[Entry]) {
        let non_commands = entries.iter().filter(|entry| !matches!(entry.payload, Payload::Command(_)));
        self.non_commands.extend(non_commands.map(|entry| entry.index).filter(|index| *index > self.base.0));
    }

    /// Converts a log index to the index that the lab expects.
    pub fn lab_index(&self, index: Index) -> usize {
        let entries = (index - self.base.0) as usize;
        self.base.1 + entries - self.non_commands.range(..=index).count()
    }

    /// Records changes of the log.
    pub fn update_log(&mut self, output: &Output, node: &Node<Service>) {
        if output.load.is_some() {
            let (_, service) = node.disk.received.as_ref().expect("a snapshot was received");
            self.rebase(service);
            self.load_snapshot(service);
        }
        let Some(persist) = &output.persist else { return };
        if let Some(first) = persist.entries.first() {
            self.non_commands.split_off(&first.index);
        }
        self.record_non_commands(&persist.entries);
    }

    fn load_snapshot(&mut self, service: &Service) {
        let shared = self.record.len().min(service.values.len());
        assert_eq!(
            self.record[..shared],
            service.values[..shared],
            "the snapshot differs from the applied commands"
        );
        if service.values.len() > shared {
            self.record = service.values.clone();
        }
        self.applied = service.values.len();
    }

    /// Records applied commands, and checks that each is applied once, in order, and never replaced by another.
    pub fn deliver(&mut self, output: &Output, service: &Service) {
        for entry in &output.committed {
            let Payload::Command(value) = &entry.payload else { continue };
            self.applied += 1;
            assert_eq!(self.lab_index(entry.index), self.applied, "commands must be applied in order");
            match self.record.get(self.applied - 1) {
                Some(known) => {
                    assert_eq!(known, value, "a different command was applied at index {}", self.applied)
                }
                None => self.record.push(value.clone()),
            }
        }
        assert_eq!(
            self.applied,
            service.values.len(),
            "the service must have applied all delivered commands"
        );
    }
}
