//! A shard of replicas with a network that holds every message and disks that hold every write until the test
//! releases them. Every step is checked against the guarantees of Raft.

mod disk;
mod oracle;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_logic::ids::{Index, LogPosition, NodeId, ShardId, Term};
use quorate_logic::raft::entry::SnapshotMeta;
use quorate_logic::raft::membership::Membership;
use quorate_logic::raft::message::{Chunk, Envelope};
use quorate_logic::raft::{Config, Input, Output, Raft, Restored, Role};

pub use disk::{Disk, Machine, State, Write};
pub use oracle::Oracle;

/// A node: its process and its disk.
pub struct Node<S = Machine> {
    pub config: Config,
    pub raft: Option<Raft>,
    pub machine: S,
    /// Writes that are not on the disk yet.
    pub pending_writes: VecDeque<Write<S>>,
    pub disk: Disk<S>,
    /// How often the node was started.
    pub incarnation: u32,
    /// The time since its last tick.
    pub elapsed: Duration,
    commit: Index,
    /// Whether the replica was removed and not added again.
    pub was_removed: bool,
}

/// The shard.
pub struct Cluster<S = Machine> {
    pub nodes: BTreeMap<NodeId, Node<S>>,
    /// Messages in flight, oldest first.
    pub network: VecDeque<Envelope>,
    /// The latest answers of leaders to reads, which may be on their way to followers.
    pub read_indexes: VecDeque<LogPosition>,
    /// See [`Raft::announce_commits`]. It applies to replicas that start later.
    pub announce_delay: Option<Duration>,
    pub oracle: Oracle,
    pub bootstrap: Membership,
    next_request: u64,
}

impl<S: State> Cluster<S> {
    /// Starts a node for each id in `nodes`. Those in `bootstrap` know the initial membership; the others wait to be
    /// added.
    pub fn new(
        nodes: impl IntoIterator<Item = u64>,
        bootstrap: Membership,
        tune: impl Fn(&mut Config),
    ) -> Self {
        let mut cluster = Cluster {
            nodes: BTreeMap::new(),
            network: VecDeque::new(),
            read_indexes: VecDeque::new(),
            announce_delay: None,
            oracle: Oracle::default(),
            bootstrap,
            next_request: 0,
        };
        for id in nodes {
            let mut config = Config::new(ShardId(1), NodeId(id), id);
            // The scripts let time pass in steps of 50 ms.
            config.timeouts.heartbeat = Duration::from_millis(50);
            config.timeouts.idle_heartbeat = config.timeouts.heartbeat;
            tune(&mut config);
            let node = Node {
                config,
                raft: None,
                machine: S::default(),
                pending_writes: VecDeque::new(),
                disk: Disk::default(),
                incarnation: 0,
                elapsed: Duration::ZERO,
                commit: 0,
                was_removed: false,
            };
            cluster.nodes.insert(NodeId(id), node);
            cluster.start(NodeId(id), 0, None);
        }
        cluster
    }

    pub fn node(&self, id: NodeId) -> &Node<S> {
        &self.nodes[&id]
    }

    pub fn node_mut(&mut self, id: NodeId) -> &mut Node<S> {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    pub fn is_up(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.raft.is_some())
    }

    /// Returns the leader of the highest term.
    pub fn leader(&self) -> Option<NodeId> {
        let rafts = self.nodes.iter().filter_map(|(id, node)| Some((id, node.raft.as_ref()?)));
        let leaders = rafts.filter(|(_, raft)| raft.role() == Role::Leader);
        leaders.max_by_key(|(_, raft)| raft.term()).map(|(id, _)| *id)
    }

    /// Returns a new request id.
    pub fn request(&mut self) -> u64 {
        self.next_request += 1;
        self.next_request
    }

    /// Passes an input to a node; [`Cluster::flush`] collects the resulting actions. A message for a newer
    /// incarnation replaces the replica with an empty one, as in the product.
    pub fn step(&mut self, id: NodeId, input: Input) {
        if let Input::Message(envelope) = &input {
            let node = self.node(id);
            let birth = envelope.births.to;
            if birth.is_later_than(node.config.birth) && (node.raft.is_some() || node.was_removed) {
                self.reset(id, birth);
                self.start(id, 0, None);
            }
        }
        if let Some(raft) = &mut self.nodes.get_mut(&id).expect("the node exists").raft {
            if let Input::Read { id: read, .. } = &input {
                self.oracle.read_begins(*read);
            }
            raft.step(input);
        }
    }

    /// Tells a node, rightly or not, that the process of another has ended.
    pub fn suspect(&mut self, id: NodeId, other: NodeId) {
        if let Some(raft) = &mut self.node_mut(id).raft {
            raft.suspect(other);
        }
    }

    /// Passes a read index to a node. Unless it leads or lacks the entry, it must apply that without another message.
    pub fn learn_commit(&mut self, id: NodeId, position: LogPosition) {
        let Some(raft) = &mut self.node_mut(id).raft else { return };
        raft.learn_commit(position);
        let must_apply = raft.role() != Role::Leader && raft.position(position.index) == Some(position);
        let has_stopped = self.flush(id).removed;
        let applied = self.node(id).machine.applied();
        assert!(!must_apply || has_stopped || applied >= position.index, "{id} does not apply {position}");
    }

    /// Takes a node's output, carries it out, checks it, and returns it.
    pub fn flush(&mut self, id: NodeId) -> Output {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        let Some(raft) = &mut node.raft else { return Output::default() };
        // The output may include a commit followed by a membership change.
        let membership = raft.membership().clone();
        let output = raft.ready();
        assert!(
            output.loss.is_none() || node.disk.damaged,
            "{id} reports lost entries, but its disk is intact: {:?}",
            output.loss
        );
        if output.removed {
            let birth = node.config.birth;
            self.reset(id, birth);
            self.node_mut(id).was_removed = true;
            return output;
        }
        let done = output.clone();
        if let Some(persist) = output.persist {
            self.oracle.entries_written(raft, &persist);
            node.pending_writes.push_back(Write::Persist(persist));
        }
        node.pending_writes.extend(output.store_chunks.into_iter().map(Write::Chunk));
        for envelope in &output.send {
            self.oracle.message_sent(raft, &node.disk, envelope);
        }
        self.network.extend(output.send);
        if let Some(meta) = output.load {
            let (snapshot, machine) = node.disk.received.clone().expect("a snapshot was received");
            assert_eq!(snapshot, meta, "the loaded snapshot is not the received one");
            self.oracle.snapshot_loaded(&snapshot, machine.digest());
            node.machine = machine;
        }
        for entry in &output.committed {
            node.machine.apply(entry);
            self.oracle.applied(entry, node.machine.digest());
        }
        for (read, index) in &output.reads {
            self.oracle.read_answered(*read, *index);
            self.read_indexes.truncate(7);
            self.read_indexes.push_front(LogPosition { index: *index, term: raft.term() });
        }
        if let Some(position) = output.compact {
            node.pending_writes.push_back(Write::Compact(position));
        }
        for wanted in output.entries_wanted {
            let entries = node.disk.read(wanted.first, wanted.max_bytes);
            assert_eq!(
                entries.first().map(|entry| entry.index),
                Some(wanted.first),
                "the entries are on disk"
            );
            raft.step(Input::EntriesRead { to: wanted.to, entries });
        }
        for wanted in output.snapshot_wanted {
            let answer = match node.disk.read_chunk(wanted.snapshot, wanted.number) {
                Some((meta, data, last)) => {
                    let chunk = Chunk { meta, number: wanted.number, last, data };
                    Input::ChunkRead { to: wanted.to, chunk }
                }
                // The chunk was requested before the number of chunks was known.
                None if node.disk.has_snapshot(wanted.snapshot) => continue,
                None => Input::ChunkUnavailable { to: wanted.to, snapshot: wanted.snapshot },
            };
            raft.step(answer);
        }
        if let Some(change) = output.role {
            self.oracle.role_changed(raft, change, id, node.incarnation);
        }
        let commit = raft.commit();
        assert!(commit >= node.commit, "{id}: the commit index decreased from {} to {commit}", node.commit);
        node.commit = commit;
        if done.role.is_some() || !done.committed.is_empty() || !done.send.is_empty() {
            self.check_commit(id, &membership);
        }
        done
    }

    /// Checks that entries committed by a leader are durable on a quorum of the membership that was in force.
    fn check_commit(&mut self, id: NodeId, membership: &Membership) {
        let Some(raft) = &self.nodes[&id].raft else { return };
        let commit = raft.commit();
        if raft.role() == Role::Leader
            && commit > self.oracle.committed()
            && let Some(position) = raft.position(commit)
        {
            let has_it = |voter: &NodeId| self.nodes.get(voter).is_some_and(|node| node.disk.holds(position));
            for voters in [&membership.voters, &membership.outgoing] {
                let count = voters.iter().filter(|voter| has_it(voter)).count();
                assert!(
                    voters.is_empty() || count > voters.len() / 2,
                    "{id} committed {position}, which is on {count} disks of {voters:?}"
                );
            }
            self.oracle.commit_reached(commit);
        }
    }

    /// Completes the next disk write of a node and passes the result to its replica. Returns `false` if there is
    /// none.
    pub fn persist_one(&mut self, id: NodeId) -> bool {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        let Some(write) = node.pending_writes.pop_front() else { return false };
        if let (Some(input), Some(raft)) = (node.disk.write(write), &mut node.raft) {
            raft.step(input);
        }
        true
    }

    /// Starts writing a snapshot of the node's current state.
    pub fn take_snapshot(&mut self, id: NodeId) -> Option<LogPosition> {
        let machine = self.node(id).machine.clone();
        self.write_snapshot(id, machine)
    }

    /// Starts writing a snapshot of an earlier state of the node.
    pub fn write_snapshot(&mut self, id: NodeId, machine: S) -> Option<LogPosition> {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        let meta: SnapshotMeta = node.raft.as_ref()?.snapshot_meta(machine.applied())?;
        let position = meta.last;
        node.pending_writes.push_back(Write::Snapshot(meta, machine, node.config.keep_bytes));
        Some(position)
    }

    /// Deletes everything except the birth of the replica.
    fn reset(&mut self, id: NodeId, birth: LogPosition) {
        self.crash(id);
        let node = self.node_mut(id);
        node.disk = Disk::default();
        node.config.birth = birth;
        node.was_removed = false;
    }

    /// Stops the process. Unwritten data is lost.
    pub fn crash(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        node.raft = None;
        node.pending_writes.clear();
        node.machine = S::default();
    }

    /// Starts the process from its disk.
    pub fn restart(&mut self, id: NodeId) {
        self.crash(id);
        if self.node(id).was_removed {
            return;
        }
        let machine = self.node(id).disk.snapshot.as_ref().map(|(_, machine)| machine.clone());
        self.node_mut(id).machine = machine.unwrap_or_default();
        self.start(id, 0, None);
    }

    /// Restarts only the replica: the disk completes its writes, and the state machine keeps running.
    pub fn rebuild(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        let led = node.raft.as_ref().filter(|raft| raft.role() == Role::Leader).map(Raft::term);
        node.raft = None;
        while self.persist_one(id) {}
        let applied = self.node(id).machine.applied();
        self.start(id, applied, led);
        if self.node(id).disk.hard_state.vote == Some(id) {
            self.step(id, Input::Campaign);
        }
    }

    fn start(&mut self, id: NodeId, applied: Index, led: Option<Term>) {
        let is_founder = self.node(id).config.birth == LogPosition::default();
        let knows = is_founder && self.bootstrap.birth(id).is_some();
        let bootstrap = if knows { self.bootstrap.clone() } else { Membership::default() };
        let node = self.nodes.get_mut(&id).expect("the node exists");
        node.incarnation += 1;
        node.commit = 0;
        node.elapsed = Duration::ZERO;
        node.disk.incoming = None;
        let restored = Restored {
            hard_state: node.disk.hard_state,
            snapshot: node.disk.snapshot.as_ref().map(|(meta, _)| meta.clone()),
            entries: node.disk.entries.clone(),
            commit: node.disk.commit,
            applied,
            bootstrap,
            led,
            ..Restored::default()
        };
        let mut config = node.config.clone();
        config.seed = config.seed.wrapping_add(u64::from(node.incarnation) << 32);
        let raft = node.raft.insert(Raft::new(config, restored).expect("the stored state can be restored"));
        if let Some(delay) = self.announce_delay {
            raft.announce_commits(delay);
        }
    }
}

/// Returns a command for the test state machine.
pub fn command(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
