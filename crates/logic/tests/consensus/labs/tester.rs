//! The functions of the course's tester: faults, proposals, and checks.

use std::time::Duration;

use bytes::Bytes;
use quorate_logic::ids::Term;
use quorate_logic::raft::entry::Entry;
use quorate_logic::raft::{Input, Role};
use serde::Serialize;

use super::server::Value;
use super::tasks::Lab;
use super::world::node;

/// The time after which an election has certainly finished, in milliseconds.
pub const ELECTION_TIMEOUT: u64 = 1000;

/// The year of a scenario. The two courses restart servers differently.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Course {
    /// A restarted server remains disconnected until it is connected.
    Y2022,
    /// A restart connects all servers, even those that the scenario disconnected.
    Y2025,
}

/// Returns a command that contains a number.
pub fn number(value: u64) -> Value {
    Bytes::copy_from_slice(&value.to_le_bytes())
}

/// Faults and the network.
impl Lab {
    pub fn servers(&self) -> usize {
        self.with(|world| world.servers.len())
    }

    pub fn is_up(&self, at: usize) -> bool {
        self.with(|world| world.is_up(at))
    }

    pub fn is_connected(&self, at: usize) -> bool {
        self.with(|world| world.network.connected[at])
    }

    pub fn disconnect(&self, at: usize) {
        self.with(|world| world.network.connected[at] = false);
    }

    pub fn connect(&self, at: usize) {
        self.with(|world| world.network.connected[at] = true);
    }

    /// Returns the servers at these offsets from `from`, modulo the number of servers.
    pub fn ring(&self, from: usize, offsets: impl IntoIterator<Item = usize>) -> Vec<usize> {
        offsets.into_iter().map(|offset| (from + offset) % self.servers()).collect()
    }

    pub fn crash(&self, at: usize) {
        self.disconnect(at);
        self.with(|world| world.crash(at));
    }

    /// Starts a server from its disk, after a crash if it is running, and connects it.
    pub fn restart(&self, at: usize, course: Course) {
        self.with(|world| {
            if course == Course::Y2025 {
                world.servers[at].record.clear();
                world.network.connected.fill(true);
            }
            world.crash(at);
            world.restart(at);
        });
        self.connect(at);
    }

    pub fn set_reliable(&self, reliable: bool) {
        self.with(|world| world.network.reliable = reliable);
    }

    /// Returns a random number below `bound`.
    pub fn random(&self, bound: u64) -> u64 {
        self.with(|world| world.rng.u64(0..bound))
    }

    /// Returns a random command.
    pub fn any_value(&self) -> Value {
        number(self.random(1 << 63))
    }
}

/// The interface of Raft.
impl Lab {
    /// Proposes a command to a server. Returns its index and term if the server is the leader.
    pub fn start(&self, at: usize, value: &Value) -> Option<(usize, Term)> {
        self.with(|world| {
            let id = world.cluster.request();
            let output = world.step(at, Some(Input::Propose { id, command: value.clone() }));
            let (_, position) = output.accepted.into_iter().find(|(accepted, _)| *accepted == id)?;
            Some((world.servers[at].lab_index(position.index), position.term))
        })
    }

    /// Returns the server's term and whether it believes to be the leader.
    pub fn state(&self, at: usize) -> Option<(Term, bool)> {
        self.with(|world| {
            let raft = world.cluster.node(node(at)).raft.as_ref()?;
            Some((raft.term(), raft.role() == Role::Leader))
        })
    }

    /// The largest stored state of any server in bytes, without its snapshot.
    pub fn log_size(&self) -> usize {
        fn encoded(value: &impl Serialize) -> usize {
            rmp_serde::to_vec(value).expect("stored data can be encoded").len()
        }
        self.with(|world| {
            let disks = world.cluster.nodes.values().map(|node| &node.disk);
            let size = |entry: &Entry| encoded(entry);
            let sizes =
                disks.map(|disk| encoded(&disk.hard_state) + disk.entries.iter().map(size).sum::<usize>());
            sizes.max().unwrap_or_default()
        })
    }
}

/// Checks.
impl Lab {
    /// Waits up to about five seconds for a leader among the connected servers. Returns the one with the highest
    /// term.
    pub async fn check_one_leader(&self) -> usize {
        for _ in 0..10 {
            self.sleep(450 + self.random(100)).await;
            let connected = (0..self.servers()).filter(|at| self.is_connected(*at));
            let mut leaders: Vec<(Term, usize)> = connected
                .filter_map(|at| self.state(at).filter(|(_, leads)| *leads).map(|(term, _)| (term, at)))
                .collect();
            leaders.sort_unstable();
            assert!(
                leaders.windows(2).all(|pair| pair[0].0 != pair[1].0),
                "two leaders in a term: {leaders:?}"
            );
            if let Some((_, leader)) = leaders.last() {
                return *leader;
            }
        }
        panic!("found no leader in ten attempts");
    }

    /// Returns the term, which must be the same on all connected servers.
    pub fn check_terms(&self) -> Term {
        let connected = (0..self.servers()).filter(|at| self.is_connected(*at));
        let terms: Vec<Term> = connected.filter_map(|at| Some(self.state(at)?.0)).collect();
        assert!(
            terms.windows(2).all(|pair| pair[0] == pair[1]),
            "connected servers have different terms: {terms:?}"
        );
        *terms.first().expect("a server is connected")
    }

    /// Checks that no connected server claims to be the leader.
    pub fn check_no_leader(&self) {
        for at in (0..self.servers()).filter(|at| self.is_connected(*at)) {
            let leads = self.state(at).is_some_and(|(_, leads)| leads);
            assert!(!leads, "expected no leader, but server {at} claims to lead");
        }
    }

    /// Returns how many servers have applied a command at `index`, and the command, which must be the same on all.
    pub fn committed(&self, index: usize) -> (usize, Option<Value>) {
        self.with(|world| {
            let mut found = world.servers.iter().filter_map(|server| server.record.get(index - 1));
            let Some(first) = found.next() else { return (0, None) };
            let mut count = 1;
            for other in found {
                assert_eq!(first, other, "servers have applied different commands at index {index}");
                count += 1;
            }
            (count, Some(first.clone()))
        })
    }

    pub fn check_no_agreement(&self, index: usize) {
        let (count, _) = self.committed(index);
        assert_eq!(count, 0, "{count} servers have applied index {index} without a majority");
    }

    /// Proposes a command until `count` servers have applied it. Returns its index.
    pub async fn agree(&self, value: &Value, count: usize) -> usize {
        self.agreement(value, count, true).await
    }

    /// The same, but the first proposal that is accepted must succeed.
    pub async fn agree_without_retry(&self, value: &Value, count: usize) -> usize {
        self.agreement(value, count, false).await
    }

    async fn agreement(&self, value: &Value, count: usize, retry: bool) -> usize {
        let deadline = self.now() + Duration::from_secs(10);
        let mut at = 0;
        while self.now() < deadline {
            let accepted = (0..self.servers()).find_map(|_| {
                at = (at + 1) % self.servers();
                if self.is_connected(at) { self.start(at, value) } else { None }
            });
            let Some((index, _)) = accepted else {
                self.sleep(50).await;
                continue;
            };
            let retry_at = self.now() + Duration::from_secs(2);
            while self.now() < retry_at {
                let (applied, what) = self.committed(index);
                if applied >= count && what.as_ref() == Some(value) {
                    return index;
                }
                self.sleep(20).await;
            }
            assert!(
                retry,
                "the command accepted at index {index} was not applied by {count} servers within 2 s"
            );
        }
        panic!("{count} servers have not agreed within 10 s");
    }

    /// Waits up to about 31 s until `count` servers have applied `index`. Returns `None` if a server leaves `term`
    /// first.
    pub async fn wait(&self, index: usize, count: usize, term: Option<Term>) -> Option<Value> {
        let mut pause = 10;
        for _ in 0..30 {
            if self.committed(index).0 >= count {
                break;
            }
            self.sleep(pause).await;
            pause = (pause * 2).min(1280);
            let has_moved_on =
                |at| self.state(at).is_some_and(|(now, _)| term.is_some_and(|term| now > term));
            if (0..self.servers()).any(has_moved_on) {
                return None;
            }
        }
        let (applied, value) = self.committed(index);
        assert!(applied >= count, "{applied} servers have applied index {index}, expected {count}");
        value
    }
}
