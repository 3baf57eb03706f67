//! Injects faults into the processes of a cluster, their disks and the network between them.

use std::cell::RefCell;
use std::time::Duration;

use fastrand::Rng;
use quorate::Client;
use quorate::internal::messages::admin::Chaos;
use quorate::logic::ids::NodeId;

use super::wait::{wait_until, with_details};
use super::{Cluster, tail};

/// The time limit of a `chaos` request. It is short, because the node may be down.
const CHAOS_TIMEOUT: Duration = Duration::from_secs(1);

/// A fault that lasts until it is healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A minority is cut off from the other nodes, in both directions.
    Partition,
    /// Nothing that one node sends arrives.
    Mute,
    /// Nothing that is sent to one node arrives.
    Deaf,
    /// The nodes are split into two halves. Only one node reaches both.
    Bridge,
    /// Every node reaches a majority, but each a different one.
    Ring,
    /// All links delay messages and drop some.
    Lossy,
    /// One process is killed with SIGKILL.
    Kill,
    /// The leader's process is killed.
    KillLeader,
    /// All processes are killed at once.
    KillAll,
    /// One process is paused with SIGSTOP.
    Stop,
    /// The leader's process is paused.
    StopLeader,
    /// The disk of a node is full.
    FullDisk,
    /// The disk of a node is slow.
    SlowDisk,
    /// The disk of a node hangs for a while.
    HungDisk,
    /// One actor of a node panics.
    Panic,
}

impl Fault {
    pub const ALL: [Fault; 15] = [
        Fault::Partition,
        Fault::Mute,
        Fault::Deaf,
        Fault::Bridge,
        Fault::Ring,
        Fault::Lossy,
        Fault::Kill,
        Fault::KillLeader,
        Fault::KillAll,
        Fault::Stop,
        Fault::StopLeader,
        Fault::FullDisk,
        Fault::SlowDisk,
        Fault::HungDisk,
        Fault::Panic,
    ];
}

/// Cuts links between nodes, and restores them.
#[allow(async_fn_in_trait, reason = "no test needs these futures to be `Send`")]
pub trait NetworkFaults {
    /// Drops everything that `from` sends to `to`.
    async fn cut(&self, from: NodeId, to: NodeId);
    /// Restores all links.
    async fn restore_links(&self);
}

/// Cuts links by `chaos` requests to the nodes, which drop messages themselves. Works on every machine.
pub struct InjectedNetworkFaults<'a> {
    pub cluster: &'a Cluster,
    pub admin: &'a Client,
}

impl NetworkFaults for InjectedNetworkFaults<'_> {
    async fn cut(&self, from: NodeId, to: NodeId) {
        // Ignore errors: a node that is down sends nothing anyway.
        let fault = Chaos::LinkDrop { peer: to, permille: 1000 };
        let _ = self.admin.with_deadline(CHAOS_TIMEOUT).chaos(from, fault).await;
    }

    /// Does nothing: [`Nemesis::heal`] resets the faults of all nodes.
    async fn restore_links(&self) {}
}

/// Injects faults into a cluster, and heals them.
pub struct Nemesis<'a, W> {
    pub cluster: &'a Cluster,
    pub admin: &'a Client,
    pub network: W,
}

impl<W: NetworkFaults> Nemesis<'_, W> {
    /// Injects a fault. It lasts until [`heal`](Self::heal).
    pub async fn inject(&self, fault: Fault, rng: &mut Rng) {
        let mut nodes: Vec<NodeId> = self.cluster.nodes().collect();
        rng.shuffle(&mut nodes);
        let (victim, others) = nodes.split_first().expect("a cluster has nodes");
        match fault {
            Fault::Partition => {
                let (minority, majority) = nodes.split_at(rng.usize(1..=(nodes.len() - 1) / 2));
                self.partition(minority, majority).await;
            }
            Fault::Mute => self.cut_all(&[*victim], others).await,
            Fault::Deaf => self.cut_all(others, &[*victim]).await,
            Fault::Bridge => {
                let (one, other) = others.split_at(others.len() / 2);
                self.partition(one, other).await;
            }
            Fault::Ring => self.make_ring(&nodes).await,
            Fault::Lossy => self.make_lossy(rng).await,
            Fault::Kill => self.signal(*victim, libc::SIGKILL),
            Fault::KillLeader => self.signal(self.leader(*victim).await, libc::SIGKILL),
            Fault::KillAll => {
                for node in &nodes {
                    self.signal(*node, libc::SIGKILL);
                }
            }
            Fault::Stop => self.signal(*victim, libc::SIGSTOP),
            Fault::StopLeader => self.signal(self.leader(*victim).await, libc::SIGSTOP),
            Fault::FullDisk => {
                let after_bytes = Some(rng.u64(0..1 << 20));
                self.send(*victim, Chaos::DiskFull { after_bytes }).await;
            }
            Fault::SlowDisk => self.send(*victim, Chaos::DiskDelay { ms: rng.u64(5..100) }).await,
            Fault::HungDisk => self.send(*victim, Chaos::DiskHang { ms: rng.u64(500..3000) }).await,
            Fault::Panic => self.send(*victim, Chaos::Panic { actor: "*".into() }).await,
        }
    }

    /// Sends a signal to a node. Does nothing if the process is just being restarted.
    fn signal(&self, node: NodeId, signal: i32) {
        self.cluster.signal(node, signal);
    }

    async fn partition(&self, some: &[NodeId], others: &[NodeId]) {
        self.cut_all(some, others).await;
        self.cut_all(others, some).await;
    }

    async fn cut_all(&self, from: &[NodeId], to: &[NodeId]) {
        for from in from {
            for to in to {
                self.network.cut(*from, *to).await;
            }
        }
    }

    /// Arranges the nodes in a circle. Each keeps only the links to its neighbours, enough for a majority.
    async fn make_ring(&self, nodes: &[NodeId]) {
        let reach = nodes.len() / 4;
        for (at, from) in nodes.iter().enumerate() {
            for (there, to) in nodes.iter().enumerate() {
                let distance = at.abs_diff(there).min(nodes.len() - at.abs_diff(there));
                if distance > reach.max(1) {
                    self.network.cut(*from, *to).await;
                }
            }
        }
    }

    async fn make_lossy(&self, rng: &mut Rng) {
        let (ms, permille) = (rng.u64(1..150), rng.u16(10..200));
        for node in self.cluster.nodes() {
            for peer in self.cluster.nodes().filter(|peer| *peer != node) {
                self.send(node, Chaos::LinkDelay { peer, ms }).await;
                self.send(node, Chaos::LinkDrop { peer, permille }).await;
            }
        }
    }

    /// The leader according to any node that answers, or `default` if none knows a leader.
    async fn leader(&self, default: NodeId) -> NodeId {
        let status = self.admin.with_deadline(CHAOS_TIMEOUT).status(None).await;
        status.ok().and_then(|status| status.shards.first()?.leader).unwrap_or(default)
    }

    /// Asks a node to inject a fault. Ignores errors, because another fault may have made the node unreachable.
    async fn send(&self, node: NodeId, fault: Chaos) {
        let _ = self.admin.with_deadline(CHAOS_TIMEOUT).chaos(node, fault).await;
    }

    /// Heals all faults, and restarts nodes that have exited. Returns when every node has confirmed.
    ///
    /// # Panics
    /// If a node does not confirm within a minute.
    pub async fn heal(&self) {
        self.network.restore_links().await;
        for node in self.cluster.nodes() {
            self.cluster.signal(node, libc::SIGCONT);
        }
        for node in self.cluster.nodes() {
            let peers = self.cluster.nodes().filter(|peer| *peer != node);
            let links = peers
                .flat_map(|peer| [Chaos::LinkDelay { peer, ms: 0 }, Chaos::LinkDrop { peer, permille: 0 }]);
            let disk = [Chaos::DiskDelay { ms: 0 }, Chaos::DiskFull { after_bytes: None }];
            for reset in links.chain(disk) {
                self.send_until_confirmed(node, reset).await;
            }
        }
    }

    async fn send_until_confirmed(&self, node: NodeId, fault: Chaos) {
        let admin = self.admin.with_deadline(CHAOS_TIMEOUT);
        let last_error = RefCell::new(String::new());
        let details = || format!("{}\n{}", last_error.borrow(), tail(&self.cluster.log(), 60));
        wait_until(with_details(format!("{node} to accept {fault:?}"), details), async || {
            let Err(error) = admin.chaos(node, fault.clone()).await else { return true };
            self.cluster.restart_exited_nodes();
            last_error.replace(error.to_string());
            false
        })
        .await;
    }
}
